//! `claviger key public`: the public key, as PEM or as a JSON Web Key; or all that verify, as a key set.

use super::{Named, full};
use crate::display;
use crate::failure::Failure;
use crate::output::Report;
use crate::settings::Settings;
use clap::{Args, ValueEnum};
use claviger_client::v1;
use claviger_core::algorithm::Algorithm;
use claviger_core::crypto::jose;
use claviger_core::name::KeyName;
use serde_json::{Value, json};

pub const EXAMPLES: &str = "\
Examples:
  claviger key public releases > releases.pem
  claviger key public releases --version 1 --format jwk
  claviger key public tokens --format jwks > jwks.json";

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

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum KeyFormat {
    Pem,
    Jwk,
    /// The newest 16 versions that verify, the next one included.
    Jwks,
}

pub async fn run(ask: Public, settings: &Settings) -> Result<Report, Failure> {
    if ask.format == KeyFormat::Jwks {
        return key_set(&ask, settings).await;
    }
    let name = settings.key_name(&ask.key.name)?;
    let key = settings.client()?.get_public_key(&name.to_string(), ask.version.unwrap_or(0)).await?;
    let (jwk, algorithm) = (jwk(&name, &key), display::algorithm(key.algorithm));
    let text = match (ask.format, &jwk) {
        (KeyFormat::Pem, _) => key.pem.trim_end().to_owned(),
        (KeyFormat::Jwk | KeyFormat::Jwks, Some(jwk)) => jwk.to_string(),
        (KeyFormat::Jwk | KeyFormat::Jwks, None) => {
            return Err(Failure::new(format!("claviger writes no JWK for {algorithm}")).next("use --format pem"));
        }
    };
    Ok(Report::new(
        json!({ "pem": key.pem, "jwk": jwk, "algorithm": algorithm, "version": key.version, "revision": key.revision }),
        text,
    ))
}

fn jwk(name: &KeyName, key: &v1::GetPublicKeyResponse) -> Option<Value> {
    let (algorithm, der) = (Algorithm::from_number(key.algorithm)?, pem::parse(&key.pem).ok()?);
    serde_json::from_str(&jose::jwk(name, key.version, algorithm, der.contents())?).ok()
}

async fn key_set(ask: &Public, settings: &Settings) -> Result<Report, Failure> {
    if ask.version.is_some() {
        return Err(
            Failure::new("a key set holds all versions that verify").next("leave out --version, or use --format jwk")
        );
    }
    let set = settings.client()?.get_public_key_set(&full(&ask.key, settings)?).await?;
    let jwks: Value = serde_json::from_str(&set.jwks).map_err(|_| Failure::new("the node's key set is not JSON"))?;
    Ok(Report::new(json!({ "jwks": jwks, "primary_version": set.primary_version, "revision": set.revision }), set.jwks))
}
