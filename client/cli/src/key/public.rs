//! `claviger key public`: the public key, as PEM or as a JSON Web Key.

use super::{Named, full};
use crate::display;
use crate::failure::Failure;
use crate::output::Report;
use crate::settings::Settings;
use clap::{Args, ValueEnum};
use claviger_client::v1;
use claviger_core::algorithm::{Algorithm, Curve, Family, Hash, RsaScheme};
use data_encoding::BASE64URL_NOPAD;
use serde_json::{Value, json};
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};
use x509_parser::public_key::PublicKey;

pub const EXAMPLES: &str = "\
Examples:
  claviger key public releases > releases.pem
  claviger key public releases --version 1 --format jwk";

/// Which public key.
#[derive(Args)]
#[command(disable_version_flag = true)]
pub struct Public {
    #[command(flatten)]
    key: Named,
    /// The version [default: the primary one].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    version: Option<u32>,
    /// How to write it.
    #[arg(long, value_name = "FORMAT", default_value = "pem")]
    format: KeyFormat,
}

#[derive(Clone, Copy, ValueEnum)]
enum KeyFormat {
    Pem,
    Jwk,
}

pub async fn run(ask: Public, settings: &Settings) -> Result<Report, Failure> {
    let name = full(&ask.key, settings)?;
    let key = settings.client()?.get_public_key(&name, ask.version.unwrap_or(0)).await?;
    let (jwk, algorithm) = (jwk(&name, &key), display::algorithm(key.algorithm));
    let text = match (ask.format, &jwk) {
        (KeyFormat::Pem, _) => key.pem.trim_end().to_owned(),
        (KeyFormat::Jwk, Some(jwk)) => jwk.to_string(),
        (KeyFormat::Jwk, None) => {
            return Err(Failure::new(format!("claviger writes no JWK for {algorithm}")).next("use --format pem"));
        }
    };
    Ok(Report::new(
        json!({ "pem": key.pem, "jwk": jwk, "algorithm": algorithm, "version": key.version, "revision": key.revision }),
        text,
    ))
}

/// RFC 7518 §6 and RFC 8037 §2.
fn jwk(name: &str, key: &v1::GetPublicKeyResponse) -> Option<Value> {
    let (family, der) = (Algorithm::from_number(key.algorithm)?.family(), pem::parse(&key.pem).ok()?);
    let (_, info) = SubjectPublicKeyInfo::from_der(der.contents()).ok()?;
    let (raw, text) = (&info.subject_public_key.data[..], |bytes: &[u8]| BASE64URL_NOPAD.encode(bytes));
    let mut jwk = match (family, info.parsed().ok()?) {
        (Family::Ed25519, _) => json!({ "kty": "OKP", "crv": "Ed25519", "x": text(raw) }),
        (Family::X25519, _) => json!({ "kty": "OKP", "crv": "X25519", "x": text(raw) }),
        (Family::Ecdsa(curve) | Family::Ecdh(curve), _) => {
            let (x, y) = raw.strip_prefix(&[4])?.split_at_checked(raw.len() / 2)?;
            json!({ "kty": "EC", "crv": if curve == Curve::P256 { "P-256" } else { "P-384" }, "x": text(x), "y": text(y) })
        }
        (_, PublicKey::RSA(rsa)) => {
            let [n, e] = [rsa.modulus, rsa.exponent].map(|number| text(number.strip_prefix(&[0]).unwrap_or(number)));
            json!({ "kty": "RSA", "n": n, "e": e })
        }
        _ => return None,
    };
    jwk["kid"] = format!("{name}/versions/{}", key.version).into();
    if let Some(alg) = jws_name(family) {
        (jwk["alg"], jwk["use"]) = (alg.into(), "sig".into());
    }
    Some(jwk)
}

fn jws_name(family: Family) -> Option<&'static str> {
    Some(match family {
        Family::Ed25519 => "EdDSA",
        Family::Ecdsa(Curve::P256) => "ES256",
        Family::Ecdsa(Curve::P384) => "ES384",
        Family::Rsa(RsaScheme::Pss, _, Hash::Sha256) => "PS256",
        Family::Rsa(RsaScheme::Pss, _, Hash::Sha512) => "PS512",
        Family::Rsa(RsaScheme::Pkcs1, _, Hash::Sha256) => "RS256",
        Family::Rsa(RsaScheme::Pkcs1, _, Hash::Sha512) => "RS512",
        _ => return None,
    })
}
