//! Keys that stay in an HSM: `claviger key attach` and `key confirm-backup`, and what other commands say about such keys.

use super::sample::SampleArgs;
use super::{KeyNameArgs, algorithm_parser, collect_unique_labels, full_key_name, key_report, read_public_key};
use crate::confirm::confirm_only_if_interactive;
use crate::display::{is_in_hsm, shell_quote};
use crate::failure::Failure;
use crate::output::{CommandReport, format_table, warn};
use crate::pairs::parse_name_value_pair;
use crate::settings::CliSettings;
use crate::{files, tenant_typo};
use clap::{Args, ValueEnum};
use claviger_client::{message, v1};
use claviger_core::algorithm::Algorithm;
use claviger_core::crypto::hsm_key::HsmKeyType;
use claviger_core::keys::ciphertext::CiphertextSample;
use std::path::{Path, PathBuf};

pub const ATTACH_EXAMPLES: &str = "\
Use this command for a key that you generated in the HSM yourself, or that is newer than a restored snapshot. The object \
must be sensitive and not extractable, and must not need the PIN for each use. Most voters must be able to use it. If \
KEY is already a key in the HSM, the object becomes its next version, and `claviger key rotate` makes that primary.

For aes_256_gcm, the object is a secret key of at least 32 bytes that can compute HMAC-SHA256. If a restore has lost a \
version of such a key, pass one of its ciphertexts with --sample. The command then finds the object that the cluster \
generated, and tests it before it changes anything.

Examples:
  claviger key attach root-ca --hsm-id 0a1b2c --algorithm ec_sign_p384_sha384
  claviger key attach root-ca --hsm-id 0a1b2c -a ec_sign_p384_sha384 --public-key ca.crt
  claviger key attach cards -a aes_256_gcm --sample card.clav";
pub const CONFIRM_EXAMPLES: &str = "\
Snapshots do not hold a key that is in an HSM. If you lose the HSM and its backups, you lose all data that the key has \
encrypted. So first back up the HSM with the vendor's tools, and check that the backup holds the object that `claviger \
key get` shows. The cluster cannot check that. Only a cluster administrator can run this command.

Examples:
  claviger key confirm-backup cards --version 1";

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ProtectionLevel {
    /// The nodes store the key, and use it in their memory.
    Software,
    /// The key never leaves the HSM that the nodes share. Snapshots do not hold it.
    Hsm,
}

/// An object in the HSM, and its name in the cluster.
#[derive(Args)]
#[command(disable_version_flag = true)]
pub struct KeyAttachArgs {
    #[command(flatten)]
    key: KeyNameArgs,
    /// The CKA_ID of the private or secret key, in hexadecimal [default: the material ID of --sample].
    #[arg(long, value_name = "ID", required_unless_present = "sample", value_parser = parse_object_id)]
    hsm_id: Option<::std::vec::Vec<u8>>,
    /// The key's algorithm: aes_256_gcm, or one of the ec_sign or rsa_sign algorithms.
    #[arg(long, short, value_name = "ALGORITHM", ignore_case = true, value_parser = algorithm_parser())]
    algorithm: Algorithm,
    /// The public key or certificate that the object must match [default: the public key in the token].
    #[arg(long, value_name = "FILE")]
    public_key: Option<PathBuf>,
    /// The number that this version had before a recovery lost it [default: the next number].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    version: Option<u32>,
    #[command(flatten)]
    sample: SampleArgs,
    /// Accept a key that the HSM can export under wrap. A YubiHSM can back up no other keys. If someone has the PIN and
    /// can use a wrap key of their own, they can copy such a key.
    #[arg(long)]
    exportable_under_wrap: bool,
    /// A label for the key. Can be used up to 32 times.
    #[arg(long = "label", value_name = "NAME=VALUE", value_parser = parse_name_value_pair)]
    labels: Vec<(String, String)>,
}

/// A version whose object is backed up.
#[derive(Args)]
#[command(disable_version_flag = true)]
pub struct ConfirmBackupArgs {
    #[command(flatten)]
    key: KeyNameArgs,
    /// The version whose object the backup holds.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    version: u32,
    /// Do not ask for confirmation. The command asks only on a terminal.
    #[arg(long)]
    yes: bool,
}

/// Parses a hex-encoded object ID. Also accepts the forms that p11tool (`0a:1b`) and PKCS #11 URIs (`%0a%1b`) use.
fn parse_object_id(text: &str) -> Result<Vec<u8>, &'static str> {
    let id = hex::decode(text.trim().replace([':', '%'], "")).ok().filter(|id| !id.is_empty());
    id.ok_or("write two hexadecimal digits for each byte, as `pkcs11-tool --list-objects` shows the ID")
}

pub async fn attach(args: KeyAttachArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let client = settings.client_for_slow_calls()?;
    let name = full_key_name(&args.key, settings)?;
    let public_key = args.public_key.map(|path| read_expected_key(&path, args.algorithm)).transpose()?;
    let sample = args.sample.read(args.algorithm).await?.unwrap_or_default();
    // If the cluster generated the HSM object, the object's ID equals the material ID in the header of the sample ciphertext.
    let generated_id = CiphertextSample::parse(&sample).ok().map(|sample| sample.header.material.0.to_vec());

    let request = message!(v1::AttachKeyRequest {
        name: name.clone(),
        algorithm: args.algorithm as i32,
        labels: collect_unique_labels(args.labels)?,
        hsm_id: args.hsm_id.or(generated_id).unwrap_or_default().into(),
        sample: sample.into(),
        version: args.version.unwrap_or(0),
        public_key: public_key.unwrap_or_default(),
        exportable_under_wrap: args.exportable_under_wrap,
    });
    let answer = client.attach_key(request).await?;
    let newest = answer.key.as_ref().and_then(|key| key.versions.last()).map_or(1, |version| version.number);
    if newest == 1 {
        tenant_typo::warn_if_first_key_of_tenant(&client, &name).await;
    }
    warn_to_back_up(answer.key.as_ref());
    let has_next = answer.key.as_ref().is_some_and(|key| newest > key.primary_version);
    let mut report = key_report(answer.key, answer.revision)?;
    if has_next {
        report.json["next_version"] = newest.into();
        report.text += &format!("\nversion {newest} becomes primary at the next `claviger key rotate`");
    }
    Ok(report)
}

pub async fn confirm_backup(args: ConfirmBackupArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let client = settings.client_for_slow_calls()?;
    let name = full_key_name(&args.key, settings)?;
    let version = args.version;

    let key = client.get_key(&name).await?.key.unwrap_or_default();
    let waiting = key.hsm_objects.iter().find(|object| object.version == version && object.awaits_backup);
    if let Some(object) = waiting.filter(|_| !args.yes) {
        let warning = format!(
            "If the object {} is lost, all data that version {version} of {name} encrypts is lost too.",
            hex::encode(&object.id)
        );
        confirm_only_if_interactive(&warning, "confirm that a backup of the HSM holds this object")?;
    }

    let answer = client.confirm_hsm_backup(&name, version).await?;
    let mut report = key_report(answer.key, answer.revision)?;
    if version > key.primary_version {
        report.text += &format!("\nversion {version} encrypts after `claviger key rotate {}`", shell_quote(&name));
    }
    Ok(report)
}

/// Returns the `key confirm-backup` command to run. Returns None if neither the primary nor the next version is waiting for a backup.
pub fn confirm_backup_command(key: &v1::Key) -> Option<String> {
    let is_enabled =
        |number| key.versions.iter().any(|one| one.number == number && one.state() == v1::KeyVersionState::Enabled);
    let waiting = key
        .hsm_objects
        .iter()
        .rfind(|object| object.awaits_backup && object.version >= key.primary_version && is_enabled(object.version))?;
    Some(format!("claviger key confirm-backup {} --version {}", shell_quote(&key.name), waiting.version))
}

/// Returns the key in PEM.
fn read_expected_key(path: &Path, algorithm: Algorithm) -> Result<String, Failure> {
    let der = read_public_key(path)?;
    if HsmKeyType::for_algorithm(algorithm).is_ok_and(|key_type| !key_type.is_type_of(&der)) {
        return Err(files::file_error(path, format!("holds no public key for {}", algorithm.as_str().to_lowercase())));
    }
    Ok(pem::encode_config(
        &pem::Pem::new("PUBLIC KEY", der),
        pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF),
    ))
}

/// Reminds the user to back up the HSM. Call this after adding a version to a key in an HSM.
pub fn warn_to_back_up(key: Option<&v1::Key>) {
    let Some(key) = key.filter(|key| is_in_hsm(key)) else { return };
    let next_step = match confirm_backup_command(key) {
        Some(command) => format!("The new version encrypts only after you have made the backup and run `{command}`"),
        None => "`claviger operator status` shows the nodes whose HSM does not have the new version".to_owned(),
    };
    warn(&format!("back up the HSM now: snapshots do not hold this key. {next_step}"));
}

/// Describes the HSM object of each key version, for `key get`. Returns an empty string if the key is not in an HSM.
pub fn objects_text(key: &v1::Key) -> String {
    if !is_in_hsm(key) {
        return String::new();
    }

    let is_destroyed = |object: &v1::HsmObject| {
        key.versions
            .iter()
            .any(|version| version.number == object.version && version.state() == v1::KeyVersionState::Destroyed)
    };
    let or_dash = |text: String| if text.is_empty() { "-".into() } else { text };
    let row = |object: &v1::HsmObject| {
        let needed = if is_destroyed(object) { "no" } else { "yes" };
        vec![object.version.to_string(), or_dash(hex::encode(&object.id)), or_dash(object.label.clone()), needed.into()]
    };
    let table = format_table(
        &["version", "ID in the HSM", "label in the HSM", "used by this key"],
        &Vec::from_iter(key.hsm_objects.iter().map(row)),
    );

    let advice = "\nThe objects of destroyed versions are still in the HSM. Before you delete one, check that no other cluster \
         uses the token, and that `claviger key attach` has not given the object to another version or key.";
    let wrappable: String = (key.hsm_objects.iter().filter(|object| object.exportable_under_wrap))
        .map(|object| format!("\nThe HSM can export the object of version {} under wrap.", object.version))
        .collect();
    let waiting = confirm_backup_command(key)
        .map(|command| format!("\nA version may not encrypt yet. Back up the HSM, and then run `{command}`."))
        .unwrap_or_default();
    format!("\n\n{table}{wrappable}{waiting}{}", if key.hsm_objects.iter().any(is_destroyed) { advice } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_read_as_tools_print_it() {
        for text in ["0a1b", "0A:1B", "%0a%1b", " 0a1b\n"] {
            assert_eq!(parse_object_id(text), Ok(vec![0x0a, 0x1b]));
        }
        assert!(["", "a1b", "root-ca"].iter().all(|text| parse_object_id(text).is_err()));
    }
}
