//! `claviger key public`: prints a public key as PEM or as a JSON Web Key. It can also print a JWK Set with all versions that can verify
//! signatures.

use super::{KeyNameArgs, full_key_name};
use crate::display;
use crate::failure::Failure;
use crate::output::CommandReport;
use crate::settings::CliSettings;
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
pub struct PublicKeyArgs {
    #[command(flatten)]
    key: KeyNameArgs,
    /// The key version [default: the primary version].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    version: Option<u32>,
    /// The format of the public key.
    #[arg(long, value_name = "FORMAT", default_value = "pem")]
    format: KeyFormat,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum KeyFormat {
    Pem,
    Jwk,
    /// The newest 16 versions that can verify, including the next version.
    Jwks,
}

pub async fn run(args: PublicKeyArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    if args.format == KeyFormat::Jwks {
        return key_set_report(&args, settings).await;
    }

    let name = settings.to_full_key_name(&args.key.name)?;
    let key = settings.new_client()?.get_public_key(&name.to_string(), args.version.unwrap_or(0)).await?;

    let jwk = to_jwk(&name, &key);
    let algorithm = display::algorithm_label(key.algorithm);
    let text = match (args.format, &jwk) {
        (KeyFormat::Pem, _) => key.pem.trim_end().to_owned(),
        (KeyFormat::Jwk | KeyFormat::Jwks, Some(jwk)) => jwk.to_string(),
        (KeyFormat::Jwk | KeyFormat::Jwks, None) => {
            return Err(
                Failure::new(format!("claviger cannot write a JWK for {algorithm}")).with_next_step("use --format pem")
            );
        }
    };

    Ok(CommandReport::new(
        json!({ "pem": key.pem, "jwk": jwk, "algorithm": algorithm, "version": key.version, "revision": key.revision }),
        text,
    ))
}

fn to_jwk(name: &KeyName, key: &v1::GetPublicKeyResponse) -> Option<Value> {
    let algorithm = Algorithm::from_number(key.algorithm)?;
    let der = pem::parse(&key.pem).ok()?;
    serde_json::from_str(&jose::to_jwk(name, key.version, algorithm, der.contents())?).ok()
}

async fn key_set_report(args: &PublicKeyArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    if args.version.is_some() {
        return Err(Failure::new("a key set holds all versions that verify, so you cannot choose one version")
            .with_next_step("leave out --version, or use --format jwk"));
    }
    let set = settings.new_client()?.get_public_key_set(&full_key_name(&args.key, settings)?).await?;
    let jwks: Value = serde_json::from_str(&set.jwks).map_err(|_| Failure::new("the node's key set is not JSON"))?;
    Ok(CommandReport::new(
        json!({ "jwks": jwks, "primary_version": set.primary_version, "revision": set.revision }),
        set.jwks,
    ))
}
