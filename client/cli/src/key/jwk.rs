//! Reads JSON Web Keys (RFC 7518 §6, RFC 8037 §2).

use super::der;
use crate::failure::Failure;
use crate::text::{self, WipedBytes};
use claviger_core::algorithm::Algorithm;
use serde::Deserialize;
use zeroize::Zeroizing;

/// A key, or a set of keys. The members are borrowed, so that no copy of a secret is left in memory.
#[derive(Deserialize)]
pub struct Jwk<'a> {
    #[serde(borrow)]
    keys: Option<Vec<Jwk<'a>>>,
    kty: Option<&'a str>,
    crv: Option<&'a str>,
    k: Option<&'a str>,
    x: Option<&'a str>,
    y: Option<&'a str>,
    n: Option<&'a str>,
    e: Option<&'a str>,
    d: Option<&'a str>,
    p: Option<&'a str>,
    q: Option<&'a str>,
    dp: Option<&'a str>,
    dq: Option<&'a str>,
    qi: Option<&'a str>,
}

impl<'a> Jwk<'a> {
    /// Also takes a set of one key.
    pub fn parse(json: &'a str) -> Result<Jwk<'a>, Failure> {
        // The parser's own error could quote the key.
        let other = || Failure::new("is JSON, but not a JWK");
        let mut jwk: Jwk<'a> = serde_json::from_str(json).map_err(|_| other())?;
        if let Some(keys) = jwk.keys.take() {
            [jwk] = <[Jwk<'a>; 1]>::try_from(keys).map_err(|keys| {
                Failure::new(format!("is a set of {} JWKs, and must hold one key", keys.len()))
                    .next("choose one: give it as <(jq '.keys[0]' FILE)")
            })?;
        }
        if jwk.kty.is_some() { Ok(jwk) } else { Err(other()) }
    }

    /// The bytes of an AES or HMAC key.
    pub fn secret_key(&self) -> Result<WipedBytes, Failure> {
        if self.kty == Some("oct") { member("k", self.k) } else { Err(self.unfit()) }
    }

    /// In PKCS #1 or PKCS #8.
    pub fn private_key(&self) -> Result<WipedBytes, Failure> {
        let (algorithm, width) = match (self.kty, self.crv) {
            (Some("RSA" | "EC" | "OKP"), _) if self.d.is_none() => {
                return Err(Failure::new("is the JWK of a public key, not of a private key"));
            }
            (Some("RSA"), _) => {
                let (n, e, d) = (member("n", self.n)?, member("e", self.e)?, member("d", self.d)?);
                let (p, q) = (member("p", self.p)?, member("q", self.q)?);
                let (dp, dq, qi) = (member("dp", self.dp)?, member("dq", self.dq)?, member("qi", self.qi)?);
                return der::integers([&[0], &n, &e, &d, &p, &q, &dp, &dq, &qi]).ok_or_else(|| self.unfit());
            }
            (Some("EC"), Some("P-256")) => (Algorithm::EcdhP256, 32),
            (Some("EC"), Some("P-384")) => (Algorithm::EcdhP384, 48),
            (Some("OKP"), Some("Ed25519")) => (Algorithm::EcSignEd25519, 0),
            (Some("OKP"), Some("X25519")) => (Algorithm::EcdhX25519, 0),
            _ => return Err(self.unfit()),
        };
        let public = if self.kty == Some("OKP") { member("x", self.x)?.to_vec() } else { self.point(width)? };
        der::private_key_info(algorithm, &widen(&member("d", self.d)?, width), &public)
    }

    /// A SubjectPublicKeyInfo for RSA; the raw key for the curves of ECDH.
    pub fn public_key(&self) -> Result<Vec<u8>, Failure> {
        match (self.kty, self.crv) {
            (Some("RSA"), _) => der::integers([&member("n", self.n)?, &member("e", self.e)?])
                .and_then(|key| der::rsa_public_key_info(&key))
                .ok_or_else(|| self.unfit()),
            (Some("EC"), Some("P-256")) => self.point(32),
            (Some("EC"), Some("P-384")) => self.point(48),
            (Some("OKP"), Some("X25519")) => Ok(member("x", self.x)?.to_vec()),
            _ => Err(self.unfit()),
        }
    }

    /// Uncompressed (SEC 1 §2.3.3).
    fn point(&self, width: usize) -> Result<Vec<u8>, Failure> {
        Ok([&[4][..], &widen(&member("x", self.x)?, width), &widen(&member("y", self.y)?, width)].concat())
    }

    fn unfit(&self) -> Failure {
        let kind = self.crv.or(self.kty).unwrap_or_default();
        Failure::new(format!("is a JWK of the type {kind}, which does not fit this algorithm"))
    }
}

fn member(name: &str, value: Option<&str>) -> Result<WipedBytes, Failure> {
    value.and_then(text::from_base64).ok_or_else(|| Failure::new(format!("is a JWK without \"{name}\" in Base64url")))
}

/// Some libraries leave out the leading zeros of a number.
fn widen(number: &[u8], width: usize) -> WipedBytes {
    Zeroizing::new([&vec![0; width.saturating_sub(number.len())][..], number].concat())
}
