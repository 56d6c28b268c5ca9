//! `claviger key import` and `key export`.

use super::key_file::{read_key_to_import, read_rsa_key_of_export_recipient};
use super::sample::SampleArgs;
use super::secret_file::SecretFormat;
use super::{KeyNameArgs, algorithm_parser, collect_unique_labels, full_key_name, key_report};
use crate::failure::Failure;
use crate::files::{self, ReadableBy};
use crate::output::{CommandReport, warn};
use crate::pairs::parse_name_value_pair;
use crate::settings::CliSettings;
use crate::{display, random};
use clap::Args;
use claviger_client::{Client, Detail, Error, v1};
use claviger_core::algorithm::{Algorithm, Purpose};
use claviger_core::codec::Canonical;
use claviger_core::crypto::key_wrap::WrapRecipient;
use claviger_core::crypto::private::VALUE_BYTES_MAX;
use claviger_core::decide::VersionId;
use claviger_core::name::{KeyId, KeyName};
use claviger_core::secret::SecretBytes;
use serde_json::json;
use std::path::PathBuf;

pub const IMPORT_EXAMPLES: &str = "\
FILE can contain a private key in PEM, DER or JWK format. It can also contain an AES or HMAC key as raw bytes, as a \
JWK, or in the encoding set by --format. The command wraps the key on this machine, so that only a node can read it. \
If you import to the name of a previously imported key, the command adds a version to that key. It changes nothing if \
the key already holds this secret.

If a recovery has lost an imported AES key, import it again with --sample. It then decrypts its old ciphertexts.

Examples:
  claviger key create wrapper --algorithm rsa_oaep_4096_sha256_aes_256
  claviger key import releases private.pem --algorithm ec_sign_p256_sha256 --wrapping-key wrapper
  claviger key import releases v7.pem --version 7 -a ec_sign_p256_sha256 --wrapping-key wrapper
  claviger key import hooks key.hex --format hex -a hmac_sha256 --wrapping-key wrapper
  claviger key import wages wages.key --sample wages.clav -a aes_256_gcm --wrapping-key wrapper";
pub const EXPORT_EXAMPLES: &str = "\
Custodians must approve each export. To move a key to another cluster, create a wrapping key in that cluster, and pass \
its public key with --to.

Examples:
  claviger key export archive --version 1 --to wrapper.pem -o archive.wrapped";

/// What to import.
#[derive(Args)]
#[command(disable_version_flag = true)]
pub struct KeyImportArgs {
    #[command(flatten)]
    key: KeyNameArgs,
    /// The file that contains the key.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The key's algorithm, which also determines what the key can do.
    #[arg(long, short, value_name = "ALGORITHM", ignore_case = true, value_parser = algorithm_parser())]
    algorithm: Algorithm,
    /// A key in the same tenant that has the algorithm rsa_oaep_4096_sha256_aes_256.
    #[arg(long, value_name = "KEY")]
    wrapping_key: String,
    /// The encoding of a bare key in FILE. Required for an AES or HMAC key in text form, and for a seed or a scalar.
    #[arg(long, value_name = "FORMAT", conflicts_with = "wrapped")]
    format: Option<SecretFormat>,
    /// FILE is already wrapped, by `key export` or by an HSM.
    #[arg(long)]
    wrapped: bool,
    /// The number that the version had in the old system [default: the next number].
    #[arg(long, value_name = "N", conflicts_with = "version_id", value_parser = clap::value_parser!(u32).range(1..))]
    version: Option<u32>,
    /// The version ID that `key export` printed. An AES key needs this ID to decrypt its existing ciphertexts.
    #[arg(long, value_name = "VERSION_ID", conflicts_with = "sample")]
    version_id: Option<String>,
    #[command(flatten)]
    sample: SampleArgs,
    /// A label for the key. Can be used up to 32 times.
    #[arg(long = "label", value_name = "NAME=VALUE", value_parser = parse_name_value_pair)]
    labels: Vec<(String, String)>,
}

/// What to export.
#[derive(Args)]
#[command(disable_version_flag = true)]
pub struct KeyExportArgs {
    #[command(flatten)]
    key: KeyNameArgs,
    /// The key version to export.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    version: u32,
    /// The recipient's RSA public key (at least 3072 bits), or a certificate that contains it.
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
    /// The file to write.
    #[arg(long, short, value_name = "FILE")]
    out: PathBuf,
    /// Replace an existing file.
    #[arg(long)]
    force: bool,
}

pub async fn import(args: KeyImportArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let client = settings.new_client()?;
    let wrapping_key = settings.to_full_key_name(&args.wrapping_key)?.to_string();
    let version_id = hex::decode(args.version_id.unwrap_or_default())
        .map_err(|_| Failure::new("--version-id must be the hexadecimal digits that `claviger key export` printed"))?;
    let sample = args.sample.read(args.algorithm).await?;
    let has_sample = sample.is_some();
    let version_id = sample.unwrap_or(version_id);

    let wrapped_key = if args.wrapped {
        files::read_file_up_to(&args.file, VALUE_BYTES_MAX)?.to_vec()
    } else {
        let key = read_key_to_import(&args.file, args.algorithm, args.format)?;
        wrap_key(&fetch_wrapping_key(&client, &wrapping_key).await?, &key)?
    };
    if args.wrapped && version_id.is_empty() && args.algorithm == Algorithm::Aes256Gcm {
        warn("without --version-id this key cannot decrypt data that another cluster has encrypted with it");
    }

    let name = settings.to_full_key_name(&args.key.name)?;
    let version_id = match args.version {
        Some(number) => choose_version_id(&client, &name, number).await?.to_bytes(),
        None => version_id,
    };
    let request = v1::ImportKeyRequest {
        name: name.to_string(),
        algorithm: args.algorithm as i32,
        labels: collect_unique_labels(args.labels)?,
        wrapping_key,
        wrapped_key: wrapped_key.into(),
        version_id: version_id.into(),
        ..Default::default()
    };
    let answer = client.import_key(request).await.map_err(Failure::from).map_err(|failure| match args.version {
        Some(number) => {
            Failure { message: failure.message.replace("version_id", &format!("--version {number}")), ..failure }
        }
        None if has_sample => explain_refused_sample(failure),
        None => failure,
    })?;

    let has_several = answer.key.as_ref().is_some_and(|key| key.versions.len() > 1);
    let is_numbered = args.version.is_some() || has_sample || answer.existing_version > 0;
    if has_several && !is_numbered && client.cluster_status().await.is_ok_and(|status| status.feature_level < 9) {
        warn("nodes before 0.5.0 add a version even if the key has this secret already; use --version to prevent that");
    }
    import_report(answer)
}

/// Explains a refused `--sample`. The request carries the sample in its `version_id` field, so the node's error names that field.
fn explain_refused_sample(failure: Failure) -> Failure {
    if !matches!(failure.detail(), Some(Detail::BadVersionId | Detail::OtherKeyMaterial)) {
        return failure;
    }
    Failure { message: failure.message.replace("version_id", "--sample"), ..failure }.with_next_step(
        "import to a new name: the new key decrypts the same ciphertexts. Nodes before 0.6.0 do not accept --sample",
    )
}

async fn choose_version_id(client: &Client, name: &KeyName, number: u32) -> Result<VersionId, Failure> {
    let mut id = VersionId::from_number(name, number);
    match client.get_key(&name.to_string()).await {
        // Use the ID of the existing key. If that key was first imported without a version number, its ID is random, not derived.
        Ok(found) => id.key = KeyId::from_bytes(&found.key.unwrap_or_default().id).unwrap_or(id.key),
        Err(Error::Refused { reason, .. }) if reason == "not_found" => {}
        Err(error) => return Err(error.into()),
    }
    Ok(id)
}

fn import_report(answer: v1::ImportKeyResponse) -> Result<CommandReport, Failure> {
    let mut versions = answer.key.iter().flat_map(|key| &key.versions);
    let existing = versions.find(|version| version.number == answer.existing_version).copied();

    let mut report = key_report(answer.key, answer.revision)?;
    report.json["existing_version"] = json!(existing.map(|version| version.number));
    if let Some(version) = existing {
        let state = display::version_state_label(&version);
        report.text +=
            &format!("\n\nVersion {} ({state}) already holds this secret. Nothing was changed.", version.number);
    }
    Ok(report)
}

/// Fetches the public key of `wrapping_key`, and fails if it is not a wrapping key. If an ordinary RSA key were used for wrapping, every
/// user of that RSA key could decrypt the wrapped key material.
pub(super) async fn fetch_wrapping_key(client: &Client, wrapping_key: &str) -> Result<WrapRecipient, Failure> {
    let unfit = || {
        Failure::new(format!("{wrapping_key} is not a wrapping key"))
            .with_next_step("create one: `claviger key create NAME --algorithm rsa_oaep_4096_sha256_aes_256`")
    };
    super::fetch_algorithm(client, wrapping_key).await?.check_purpose(Purpose::Unwrap).map_err(|_| unfit())?;
    let public = pem::parse(client.get_public_key(wrapping_key, 0).await?.pem).map_err(|_| unfit())?;
    WrapRecipient::parse(public.contents()).map_err(|_| unfit())
}

pub(super) fn wrap_key(recipient: &WrapRecipient, key: &SecretBytes) -> Result<Vec<u8>, Failure> {
    recipient.wrap(key, random::fresh_random_bytes()).map_err(|error| Failure::new(error.to_string()))
}

pub async fn export(args: KeyExportArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let name = full_key_name(&args.key, settings)?;
    let der = read_rsa_key_of_export_recipient(&args.to)?;

    // Check the output file before the call, because the call consumes the approvals.
    files::refuse_existing(&[&args.out], args.force)?;
    drop(files::TempFile::create(&args.out, ReadableBy::Owner)?);

    let public_key = pem::encode(&pem::Pem::new("PUBLIC KEY", der)).replace('\r', "");
    let answer = settings.new_client()?.export_key_version(&name, args.version, &public_key).await?;
    files::write_atomically(&args.out, &answer.wrapped_key, ReadableBy::Owner)?;

    let file = args.out.display();
    let algorithm = display::algorithm_label(answer.algorithm);
    let id = hex::encode(&answer.version_id);
    let text = format!(
        "{file} holds version {} of {name}. Keep this command with it, for another cluster:\n\
         claviger key import {name} {file} --wrapped --algorithm {algorithm} --version-id {id} --wrapping-key KEY",
        args.version
    );
    Ok(CommandReport::new(
        json!({ "file": file.to_string(), "algorithm": algorithm, "version_id": id, "revision": answer.revision }),
        text,
    ))
}
