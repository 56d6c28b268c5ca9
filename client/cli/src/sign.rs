//! `claviger sign`, `verify` and `decapsulate`.

use crate::confirm::confirm_at_terminal;
use crate::failure::Failure;
use crate::files::{self, Readers};
use crate::key::{algorithm_of, der_or_raw};
use crate::output::Report;
use crate::settings::Settings;
use crate::stream::Source;
use clap::{Args, ValueEnum};
use claviger_client::{Client, v1};
use claviger_core::algorithm::{Algorithm, Purpose};
use claviger_core::crypto::jose;
use claviger_core::crypto::private::{DATA_BYTES_MAX, VALUE_BYTES_MAX};
use data_encoding::{BASE64, BASE64URL_NOPAD};
use serde_json::json;
use std::path::{Path, PathBuf};

pub const SIGN_EXAMPLES: &str = "\
With ECDSA and RSA keys the file can have any size, and stays on this machine. Ed25519, ML-DSA and HMAC keys take 64 KiB at most.

Examples:
  claviger sign --key releases app.tar -o app.sig
  claviger sign --key firmware --version 1 image -o image.sig
  claviger sign --key tokens --version 3 --format jws header.payload
  claviger sign --key releases app.tar --output json";
pub const VERIFY_EXAMPLES: &str = "\
Ends with 0 only if the signature is good.

Examples:
  claviger verify --key releases --signature app.sig app.tar
  claviger verify --key releases --signature app.sig --version 1 app.tar";
pub const DECAPSULATE_EXAMPLES: &str = "\
Prints the shared secret in Base64.

Examples:
  claviger decapsulate --key exchange theirs.pem
  claviger decapsulate --key exchange encapsulation.bin --output json";

/// Data, and the key for it.
#[derive(Args)]
struct Signable {
    /// The file to read; without one, or with `-`, the standard input.
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// The key: `releases`, or tenants/acme/keys/releases.
    #[arg(long, short, env = "CLAVIGER_KEY", hide_env_values = true, value_name = "KEY")]
    key: Option<String>,
}

/// What to sign.
#[derive(Args)]
#[command(disable_version_flag = true)]
pub struct Sign {
    #[command(flatten)]
    data: Signable,
    /// Write the signature to this file, as `openssl` reads it; without one, it is printed in Base64.
    #[arg(long, short, value_name = "FILE")]
    out: Option<PathBuf>,
    /// The version that signs, from the lowest that verifies to the primary one [default: the primary one].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    version: Option<u32>,
    /// The form of the signature.
    #[arg(long, value_name = "FORMAT", default_value = "der")]
    format: SignatureFormat,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum SignatureFormat {
    /// As `openssl` reads it.
    Der,
    /// As in a JWT, in Base64url.
    Jws,
}

/// What to verify.
#[derive(Args)]
#[command(disable_version_flag = true)]
pub struct Verify {
    #[command(flatten)]
    data: Signable,
    /// The file with the signature, in DER or as in a JWT: as bytes, in Base64 or in Base64url.
    #[arg(long, short, value_name = "FILE")]
    signature: PathBuf,
    /// The version that signed [default: the primary one].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    version: Option<u32>,
}

/// What to decapsulate.
#[derive(Args)]
#[command(disable_version_flag = true)]
pub struct Decapsulate {
    /// The encapsulation; for ECDH the other party's public key, in PEM, DER or raw.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The key: `exchange`, or tenants/acme/keys/exchange.
    #[arg(long, short, env = "CLAVIGER_KEY", hide_env_values = true, value_name = "KEY")]
    key: Option<String>,
    /// The version [default: the primary one].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    version: Option<u32>,
}

impl Signable {
    /// With the digest of the data where the algorithm allows that, else with the data.
    async fn request(&self, client: &Client, settings: &Settings) -> Result<(v1::SignRequest, Algorithm), Failure> {
        let (name, mut source) = (settings.key_or_default(self.key.as_deref())?, Source::open(self.file.as_deref())?);
        let algorithm = algorithm_of(client, &name).await?;
        algorithm.check(Purpose::Sign).map_err(|why| Failure::new(format!("{name}: {why}")))?;
        let mut piece = source.head(DATA_BYTES_MAX + 1).await?;
        let Some(hash) = algorithm.prehash() else {
            if piece.len() > DATA_BYTES_MAX {
                let long = Failure::new(format!(
                    "{}: has more than 64 KiB, the most that {} signs",
                    source.name,
                    algorithm.word()
                ));
                return Err(long.next("sign the output of `sha256sum FILE`, or use an ECDSA or RSA key"));
            }
            return Ok((v1::SignRequest { name, data: Some(piece.to_vec().into()), ..Default::default() }, algorithm));
        };
        let mut digest = hash.begin();
        while !piece.is_empty() {
            digest.update(&piece);
            piece = source.head(1 << 20).await?;
        }
        Ok((
            v1::SignRequest { name, digest: Some(digest.finish().as_ref().to_vec().into()), ..Default::default() },
            algorithm,
        ))
    }
}

pub async fn sign(ask: Sign, settings: &Settings) -> Result<Report, Failure> {
    let (out, file) = (ask.out.as_deref().filter(|out| *out != Path::new("-")), ask.data.file.as_deref());
    match out.map(|out| (out, std::fs::metadata(out))) {
        None => crate::crypt::check_redirection(file)?,
        Some((out, Ok(there))) if crate::crypt::is_input(file, &there) => {
            return Err(files::at(out, "is the file to sign, and the signature would replace it")
                .next("name another file after -o"));
        }
        Some((out, Ok(there))) if there.is_file() => {
            confirm_at_terminal(&format!("{} exists already.", out.display()), "replace it")?
        }
        Some(_) => {}
    }
    let client = settings.client()?;
    let (request, _) = ask.data.request(&client, settings).await?;
    let (format, encoding) = match ask.format {
        SignatureFormat::Der => (v1::SignatureFormat::Der, BASE64),
        SignatureFormat::Jws => (v1::SignatureFormat::Jws, BASE64URL_NOPAD),
    };
    // Nodes of 0.2.0 have only `Sign`.
    let signed = if ask.version.is_none() && ask.format == SignatureFormat::Der {
        client.sign_with(request).await?
    } else {
        let (v1::SignRequest { name, data, digest, read }, version) = (request, ask.version.unwrap_or(0));
        client.sign_version(v1::SignVersionRequest { name, data, digest, version, format: format.into(), read }).await?
    };
    let text = encoding.encode(&signed.signature);
    let json = json!({ "signature": text, "version": signed.version, "revision": signed.revision });
    let Some(out) = out else { return Ok(Report::new(json, text)) };
    let written = if ask.format == SignatureFormat::Jws { text.as_bytes() } else { &signed.signature[..] };
    files::replace(out, written, Readers::Anyone)?;
    Ok(Report::new(json, format!("{} holds the signature of version {}", out.display(), signed.version)))
}

pub async fn verify(ask: Verify, settings: &Settings) -> Result<Report, Failure> {
    let bytes = files::read(&ask.signature, VALUE_BYTES_MAX)?;
    // 32 or more random bytes practically never look like Base64.
    let mut text = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&bytes).to_vec();
    text.retain(|byte| !byte.is_ascii_whitespace());
    let signature = BASE64.decode(&text).or_else(|_| BASE64URL_NOPAD.decode(&text)).unwrap_or_else(|_| bytes.to_vec());
    let client = settings.client()?;
    let (v1::SignRequest { name, data, digest, read }, algorithm) = ask.data.request(&client, settings).await?;
    let signature = jose::signature_from_jws(algorithm, &signature).unwrap_or(signature).into();
    let good = client
        .verify_with(v1::VerifyRequest { name, data, digest, signature, version: ask.version.unwrap_or(0), read })
        .await?;
    Ok(Report::new(
        json!({ "version": good.version, "revision": good.revision }),
        format!("good signature of version {}", good.version),
    ))
}

pub async fn decapsulate(ask: Decapsulate, settings: &Settings) -> Result<Report, Failure> {
    let (name, theirs) = (settings.key_or_default(ask.key.as_deref())?, der_or_raw(&ask.file, "PUBLIC KEY")?);
    let shared = settings.client()?.decapsulate(&name, ask.version.unwrap_or(0), theirs.to_vec()).await?;
    let text = BASE64.encode(&shared.shared_secret);
    Ok(Report::new(json!({ "shared_secret": text, "version": shared.version, "revision": shared.revision }), text))
}
