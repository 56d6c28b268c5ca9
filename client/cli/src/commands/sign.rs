//! `claviger sign`, `verify` and `decapsulate`.

mod formats;
mod rsa_padding;
mod scheme;

pub use formats::hash_name;

use crate::commands::key::{fetch_algorithm, read_public_key};
use crate::confirm::confirm_only_if_interactive;
use crate::failure::Failure;
use crate::files::{self, ReadableBy};
use crate::input::InputSource;
use crate::output::CommandReport;
use crate::settings::CliSettings;
use crate::{display, text_encoding};
use clap::{Args, ValueEnum};
use claviger_client::{Client, Error, message, v1};
use claviger_core::algorithm::{Algorithm, Family, HashAlgorithm, Purpose};
use claviger_core::crypto::private::DATA_BYTES_MAX;
use data_encoding::{BASE64, BASE64URL_NOPAD};
use serde_json::json;
use std::path::{Path, PathBuf};

pub const SIGN_EXAMPLES: &str = "\
With ECDSA and RSA keys, the file can have any size, and it stays on this machine. Ed25519, ML-DSA and HMAC keys \
accept up to 64 KiB.

Examples:
  claviger sign --key releases app.tar -o app.sig
  claviger sign --key firmware --version 1 image -o image.sig
  claviger sign --key tokens --version 3 --format jws header.payload
  claviger sign --key installers --padding pkcs1 --hash sha512 app.tar -o app.sig
  claviger sign --key releases --digest app.tar.sha256
  claviger sign --key releases app.tar --output json";
pub const VERIFY_EXAMPLES: &str = "\
The command exits 0 only if the signature is valid.

Examples:
  claviger verify --key releases --signature app.sig app.tar
  claviger verify --key releases --signature app.sig --version 1 app.tar";
pub const DECAPSULATE_EXAMPLES: &str = "\
Prints the shared secret in Base64.

Examples:
  claviger decapsulate --key exchange theirs.pem
  claviger decapsulate --key exchange --version 2 encapsulation.bin --output json";

/// Data, and the key for it.
#[derive(Args)]
struct SignedDataArgs {
    /// The file to read. Omit it or use `-` for standard input.
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// The key's name, such as `releases` or tenants/acme/keys/releases.
    #[arg(long, short, env = "CLAVIGER_KEY", hide_env_values = true, value_name = "KEY")]
    key: Option<String>,
    /// For ECDSA and RSA keys: use this digest instead of FILE. Pass it in hexadecimal or Base64, or pass a file that
    /// contains it. Use `-` for standard input.
    #[arg(long, value_name = "DIGEST", conflicts_with = "file", allow_hyphen_values = true)]
    digest: Option<String>,
    #[command(flatten)]
    scheme: scheme::SchemeArgs,
}

/// What to sign.
#[derive(Args)]
#[command(disable_version_flag = true)]
pub struct SignDataArgs {
    #[command(flatten)]
    data: SignedDataArgs,
    /// Write the signature to this file. By default, the command prints it in Base64.
    #[arg(long, short, value_name = "FILE")]
    out: Option<PathBuf>,
    /// The key version to sign with. It must be able to verify, and must not be newer than the primary version
    /// [default: the primary version].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    version: Option<u32>,
    /// The format of the signature.
    #[arg(long, value_name = "FORMAT", default_value = "der")]
    format: SignatureFormatArg,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum SignatureFormatArg {
    /// The format that `openssl` reads.
    Der,
    /// The format that JWTs use, in Base64url.
    Jws,
}

/// What to verify.
#[derive(Args)]
#[command(disable_version_flag = true)]
pub struct VerifySignatureArgs {
    #[command(flatten)]
    data: SignedDataArgs,
    /// The signature file. It can hold a DER or JWS signature as raw bytes, hexadecimal or Base64. It can also hold the
    /// JSON output of `claviger sign`.
    #[arg(long, short, value_name = "FILE")]
    signature: PathBuf,
    /// The key version that signed [default: the primary version].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    version: Option<u32>,
}

/// What to decapsulate.
#[derive(Args)]
#[command(disable_version_flag = true)]
pub struct DecapsulateArgs {
    /// The file with the encapsulation. For ECDH, pass the other party's public key (PEM, DER, JWK or raw). The file
    /// can also be in Base64 or hexadecimal.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The key's name, such as `exchange` or tenants/acme/keys/exchange.
    #[arg(long, short, env = "CLAVIGER_KEY", hide_env_values = true, value_name = "KEY")]
    key: Option<String>,
    /// The key version whose public key the other party used. Required if the key has more than one version.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    version: Option<u32>,
}

/// Bytes read at a time while a file is hashed.
const PIECE_BYTES: usize = 1 << 20;

/// The hint uses `<` so that `sha256sum` does not print the file's path. The verifier may have the file under a different path.
const HASH_AS_DATA_HINT: &str =
    "sign and verify the output of `sha256sum < FILE` as the data, or use an ECDSA or RSA key";

/// Reads a digest. `given` is either the digest itself, or the name of a file that contains the digest.
async fn read_digest_from_arg_or_file(
    given: &str,
    algorithm: Algorithm,
    hash: Option<HashAlgorithm>,
) -> Result<Vec<u8>, Failure> {
    let name = display::algorithm_label(algorithm as i32);
    let Some(hash) = hash else {
        return Err(Failure::new(format!("--digest is only for ECDSA and RSA keys: {name} signs the data itself"))
            .with_next_step(HASH_AS_DATA_HINT));
    };

    let wanted = formats::digest_len(hash);
    let mut digest = formats::parse_digest(given);
    // Check for a file first, because many paths are also valid Base64.
    if given == "-" || Path::new(given).exists() {
        if given.len() == 2 * wanted && given.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(Failure::new("--digest is both a digest and the name of a file")
                .with_next_step(format!("write {}:DIGEST for the digest, or ./FILE for the file", hash_name(hash))));
        }
        let content = InputSource::open(Some(Path::new(given)))?.read_up_to(formats::FILE_BYTES_MAX).await?;
        let is_raw = content.len() == wanted && text_encoding::to_text_if_ascii(&content).is_none();
        digest = if is_raw {
            Some(content.to_vec())
        } else {
            formats::parse_digest(&text_encoding::keep_only_ascii_chars(&content))
        };
    }

    let found = match digest {
        Some(digest) if digest.len() == wanted => return Ok(digest),
        Some(digest) if digest.len() >= 16 => format!("has {} bytes", digest.len()),
        _ => "is neither a digest nor a file with one digest".into(),
    };
    Err(Failure::new(format!("the value of --digest {found}, but {name} needs a digest of {wanted} bytes"))
        .with_next_step(format!("give the output of `{}sum FILE`", hash_name(hash))))
}

impl SignedDataArgs {
    /// Builds the request with the digest of the data if the algorithm allows that, and otherwise with the data itself.
    async fn build_sign_request(
        &self,
        client: &Client,
        settings: &CliSettings,
    ) -> Result<(v1::SignRequest, Algorithm), Failure> {
        let name = settings.full_key_name_or_default(self.key.as_deref())?;
        let mut source = InputSource::open(self.file.as_deref())?;
        let algorithm = fetch_algorithm(client, &name).await?;
        algorithm.check_purpose(Purpose::Sign).map_err(|error| Failure::new(format!("{name}: {error}")))?;
        let hash = self.scheme.hash_for(algorithm);

        if let Some(given) = &self.digest {
            let digest = Some(read_digest_from_arg_or_file(given, algorithm, hash).await?.into());
            return Ok((v1::SignRequest { name, digest, ..Default::default() }, algorithm));
        }

        let mut piece = source.read_up_to(DATA_BYTES_MAX + 1).await?;
        let Some(hash) = hash else {
            if piece.len() > DATA_BYTES_MAX {
                let long = Failure::new(format!(
                    "{}: is larger than 64 KiB, which is the most that {} can sign",
                    source.name,
                    algorithm.as_str()
                ));
                return Err(long.with_next_step(HASH_AS_DATA_HINT));
            }
            return Ok((v1::SignRequest { name, data: Some(piece.to_vec().into()), ..Default::default() }, algorithm));
        };

        let mut digest = hash.start_incremental_hash();
        while !piece.is_empty() {
            digest.update(&piece);
            piece = source.read_up_to(PIECE_BYTES).await?;
        }
        let digest = Some(digest.finish().as_ref().to_vec().into());
        Ok((v1::SignRequest { name, digest, ..Default::default() }, algorithm))
    }
}

pub async fn sign(args: SignDataArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let out = args.out.as_deref().filter(|out| *out != Path::new("-"));
    let file = args.data.file.as_deref().or(args.data.digest.as_deref().map(Path::new));
    match out.map(|out| (out, std::fs::metadata(out))) {
        None => crate::input::check_stdout_is_not_input(file)?,
        Some((out, _)) if crate::input::is_input_file(file, claviger_host::os::FileId::of_path(out)) => {
            return Err(files::file_error(out, "is the file to sign, and the signature would replace it")
                .with_next_step("name another file after -o"));
        }
        Some((out, Ok(existing))) if existing.is_file() => {
            confirm_only_if_interactive(&format!("{} exists already.", out.display()), "replace it")?
        }
        Some(_) => {}
    }

    let client = settings.new_client()?;
    let (request, _) = args.data.build_sign_request(&client, settings).await?;
    let (format, encoding) = match args.format {
        SignatureFormatArg::Der => (v1::SignatureFormat::Der, BASE64),
        SignatureFormatArg::Jws => (v1::SignatureFormat::Jws, BASE64URL_NOPAD),
    };

    let scheme = args.data.scheme.to_proto();
    // Nodes of 0.2.0 have only `Sign`.
    let signed = if scheme.is_none() && args.version.is_none() && args.format == SignatureFormatArg::Der {
        client.sign_with(request).await?
    } else {
        let v1::SignRequest { name, data, digest, read } = request;
        let version = args.version.unwrap_or(0);
        let request = v1::SignVersionRequest { name, data, digest, version, format: format.into(), read };
        match scheme {
            None => client.sign_version(request).await?,
            Some(_) => {
                let request = message!(v1::SignWithOptionsRequest { request: Some(request), scheme });
                client.sign_with_options(request).await?
            }
        }
    };

    let text = encoding.encode(&signed.signature);
    let json = json!({ "signature": text, "version": signed.version, "revision": signed.revision });
    let Some(out) = out else { return Ok(CommandReport::new(json, text)) };
    let written = if args.format == SignatureFormatArg::Jws { text.as_bytes() } else { &signed.signature[..] };
    files::write_atomically(out, written, ReadableBy::Anyone)?;
    Ok(CommandReport::new(json, format!("{} holds the signature of version {}", out.display(), signed.version)))
}

pub async fn verify(args: VerifySignatureArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let content = files::read_file_up_to(&args.signature, formats::FILE_BYTES_MAX)?;
    let client = settings.new_client()?;
    let (v1::SignRequest { name, data, digest, read }, algorithm) =
        args.data.build_sign_request(&client, settings).await?;
    let signature = formats::parse_signature(&args.signature, &content, algorithm)?;
    let version = args.version.unwrap_or(0);
    let request = v1::VerifyRequest { name, data, digest, signature: signature.bytes.into(), version, read };

    let send = async |request| match args.data.scheme.to_proto() {
        None => client.verify_with(request).await,
        scheme => {
            client.verify_with_options(message!(v1::VerifyWithOptionsRequest { request: Some(request), scheme })).await
        }
    };
    let answer = send(request.clone()).await;
    if matches!(&answer, Err(Error::Refused { reason, .. }) if reason == "bad_signature") {
        // The version in the signature file is used only to explain the error, never to accept the signature. An attacker who has stolen
        // an older key version could have written that file.
        if let Some(version) = signature.version
            && send(v1::VerifyRequest { version, ..request.clone() }).await.is_ok()
        {
            return Err(files::file_error(
                &args.signature,
                format!("was signed by version {version} of the key, and not by the version that this command checked"),
            )
            .with_next_step(format!("if you trust that version, give --version {version}")));
        }
        if algorithm.has_several_schemes()
            && let Err(error) = answer
        {
            let next = "check the data and --version, and pass the signer's --hash, --padding and --salt-length";
            return Err(Failure::from(error).with_next_step(next));
        }
        if let Some(failure) = diagnose_rsa_padding_failure(&client, &request, algorithm).await {
            return Err(failure);
        }
    }

    let good = answer?;
    Ok(CommandReport::new(
        json!({ "version": good.version, "revision": good.revision }),
        format!("good signature of version {}", good.version),
    ))
}

async fn diagnose_rsa_padding_failure(
    client: &Client,
    request: &v1::VerifyRequest,
    algorithm: Algorithm,
) -> Option<Failure> {
    let Family::Rsa(scheme, _, hash) = algorithm.family() else { return None };
    let public_key = pem::parse(client.get_public_key(&request.name, request.version).await.ok()?.pem).ok()?;
    rsa_padding::explain_padding_mismatch(
        scheme,
        hash,
        public_key.contents(),
        request.digest.as_ref()?,
        &request.signature,
    )
}

/// Fails if the key has several versions. Never guess the version: decapsulating with the wrong version silently gives a wrong secret.
async fn require_single_key_version(client: &Client, name: &str) -> Result<u32, Failure> {
    let key = client.get_key(name).await?.key.unwrap_or_default();
    let decapsulates =
        Algorithm::from_number(key.algorithm).is_none_or(|known| known.check_purpose(Purpose::Decapsulate).is_ok());
    if decapsulates && key.versions.len() > 1 {
        let message = format!(
            "{name} has {} versions, and decapsulating with the wrong version would give a wrong secret",
            key.versions.len()
        );
        return Err(Failure::new(message).with_next_step(format!(
            "name the version whose public key the other party has used: --version N; the primary one is {}",
            key.primary_version
        )));
    }
    Ok(key.primary_version)
}

pub async fn decapsulate(args: DecapsulateArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let name = settings.full_key_name_or_default(args.key.as_deref())?;
    let theirs = read_public_key(&args.file)?;
    let client = settings.new_client()?;

    let version = match args.version {
        Some(version) => version,
        None => require_single_key_version(&client, &name).await?,
    };
    let shared = client.decapsulate(&name, version, theirs).await?;

    let text = BASE64.encode(&shared.shared_secret);
    Ok(CommandReport::new(
        json!({ "shared_secret": text, "version": shared.version, "revision": shared.revision }),
        text,
    ))
}
