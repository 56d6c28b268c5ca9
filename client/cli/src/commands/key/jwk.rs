//! Reads JSON Web Keys (RFC 7518 §6, RFC 8037 §2).

use super::der;
use crate::failure::Failure;
use crate::text_encoding::{self, WipedBytes};
use claviger_core::algorithm::Algorithm;
use serde::Deserialize;
use zeroize::Zeroizing;

/// A JSON Web Key, or a set of such keys. The fields borrow from the input, so that no copy of a secret is left in memory.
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
    /// Parses a JWK. Also accepts a key set that contains a single key.
    pub fn parse(json: &'a str) -> Result<Jwk<'a>, Failure> {
        // Do not report the JSON parser's error, because it could contain key material.
        let other = || Failure::new("is JSON, but not a JWK");
        let mut jwk: Jwk<'a> = serde_json::from_str(json).map_err(|_| other())?;
        if let Some(keys) = jwk.keys.take() {
            [jwk] = <[Jwk<'a>; 1]>::try_from(keys).map_err(|keys| {
                Failure::new(format!("is a set of {} JWKs, and must hold one key", keys.len()))
                    .with_next_step("choose one: give it as <(jq '.keys[0]' FILE)")
            })?;
        }
        if jwk.kty.is_some() { Ok(jwk) } else { Err(other()) }
    }

    /// The bytes of an AES or HMAC key.
    pub fn symmetric_key_bytes(&self) -> Result<WipedBytes, Failure> {
        if self.kty == Some("oct") { decode_base64url_field("k", self.k) } else { Err(self.wrong_type_error()) }
    }

    /// Returns the private key in PKCS #1 or PKCS #8.
    pub fn to_private_key_der(&self) -> Result<WipedBytes, Failure> {
        let (algorithm, width) = match (self.kty, self.crv) {
            (Some("RSA" | "EC" | "OKP"), _) if self.d.is_none() => {
                return Err(Failure::new("is the JWK of a public key, not of a private key"));
            }
            (Some("RSA"), _) => {
                let n = decode_base64url_field("n", self.n)?;
                let e = decode_base64url_field("e", self.e)?;
                let d = decode_base64url_field("d", self.d)?;
                let p = decode_base64url_field("p", self.p)?;
                let q = decode_base64url_field("q", self.q)?;
                let dp = decode_base64url_field("dp", self.dp)?;
                let dq = decode_base64url_field("dq", self.dq)?;
                let qi = decode_base64url_field("qi", self.qi)?;

                return der::encode_integer_sequence([&[0], &n, &e, &d, &p, &q, &dp, &dq, &qi])
                    .ok_or_else(|| self.wrong_type_error());
            }
            (Some("EC"), Some("P-256")) => (Algorithm::EcdhP256, 32),
            (Some("EC"), Some("P-384")) => (Algorithm::EcdhP384, 48),
            (Some("EC"), Some("P-521")) => (Algorithm::EcSignP521Sha512, 66),
            (Some("EC"), Some("secp256k1")) => (Algorithm::EcSignSecp256k1Sha256, 32),
            (Some("OKP"), Some("Ed25519")) => (Algorithm::EcSignEd25519, 0),
            (Some("OKP"), Some("X25519")) => (Algorithm::EcdhX25519, 0),
            _ => return Err(self.wrong_type_error()),
        };

        let public = if self.kty == Some("OKP") {
            decode_base64url_field("x", self.x)?.to_vec()
        } else {
            self.uncompressed_point(width)?
        };
        der::encode_pkcs8_if_public_key_matches(
            algorithm,
            &left_pad(&decode_base64url_field("d", self.d)?, width),
            &public,
        )
    }

    /// Returns a SubjectPublicKeyInfo for an RSA key, and the raw public key for an ECDH key.
    pub fn to_public_key_bytes(&self) -> Result<Vec<u8>, Failure> {
        match (self.kty, self.crv) {
            (Some("RSA"), _) => der::encode_integer_sequence([
                &decode_base64url_field("n", self.n)?,
                &decode_base64url_field("e", self.e)?,
            ])
            .and_then(|key| der::rsa_public_key_info(&key))
            .ok_or_else(|| self.wrong_type_error()),
            (Some("EC"), Some("P-256")) => self.uncompressed_point(32),
            (Some("EC"), Some("P-384")) => self.uncompressed_point(48),
            (Some("OKP"), Some("X25519")) => Ok(decode_base64url_field("x", self.x)?.to_vec()),
            _ => Err(self.wrong_type_error()),
        }
    }

    /// Returns the point in uncompressed form (SEC 1 §2.3.3).
    fn uncompressed_point(&self, width: usize) -> Result<Vec<u8>, Failure> {
        Ok([
            &[4][..],
            &left_pad(&decode_base64url_field("x", self.x)?, width),
            &left_pad(&decode_base64url_field("y", self.y)?, width),
        ]
        .concat())
    }

    fn wrong_type_error(&self) -> Failure {
        let kind = self.crv.or(self.kty).unwrap_or_default();
        Failure::new(format!("is a JWK of the type {kind}, which does not fit this algorithm"))
    }
}

fn decode_base64url_field(name: &str, value: Option<&str>) -> Result<WipedBytes, Failure> {
    value
        .and_then(text_encoding::from_base64)
        .ok_or_else(|| Failure::new(format!("is a JWK without \"{name}\" in Base64url")))
}

/// Pads `number` with leading zeros to `width` bytes. This is needed because some libraries omit leading zeros.
fn left_pad(number: &[u8], width: usize) -> WipedBytes {
    Zeroizing::new([&vec![0; width.saturating_sub(number.len())][..], number].concat())
}
