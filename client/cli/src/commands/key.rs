//! `claviger key`: keys and their life cycle.

mod algorithm;
mod alias;
mod annotations;
mod der;
mod hsm;
mod import_transit;
mod jwk;
mod key_file;
mod list;
mod openssh;
mod policy;
mod public;
mod rotation;
mod sample;
mod secret_file;
mod transfer;
mod version_ranges;
mod version_states;
mod versions;

pub use alias::{TenantAliases, list_all_aliases, parse_alias_name};
pub use hsm::{confirm_backup_command, warn_to_back_up};
pub use import_transit::{format_share_command, has_imported_version, is_import_wrapping_key};
pub use key_file::read_public_key;
pub use list::{TenantKeys, describe_unreadable};

use crate::display::{KEY_COLUMNS, key_json, key_row};
use crate::failure::Failure;
use crate::output::{CommandReport, format_table, warn};
use crate::pairs::parse_name_value_pair;
use crate::period;
use crate::revocation;
use crate::rights::resource_covers;
use crate::settings::CliSettings;
use crate::tenant_typo;
use algorithm::algorithm_parser;
use clap::{ArgGroup, Args, Subcommand};
use claviger_client::{Client, Error, message, v1};
use claviger_core::algorithm::{Algorithm, Family};
use claviger_core::keys::aws;
use claviger_core::keys::key::{VERSIONS_MANY, VERSIONS_MAX};
use claviger_core::name::KeyName;
use prost_types::Duration;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

pub const EXAMPLES: &str = "\
A short key name refers to the tenant in --tenant or CLAVIGER_TENANT. By default, `invoices` means \
tenants/default/keys/invoices.

Examples:
  claviger key create invoices
  claviger key list
  claviger key rotate invoices";

const CREATE_EXAMPLES: &str = "\
Examples:
  claviger key create invoices
  claviger key create payments --rotate-every 90 --protected
  claviger key create releases --algorithm ec_sign_p256_sha256
  claviger key create cards --protection hsm
  claviger key create firmware --algorithm ec_sign_p384_sha384 --protection hsm
  claviger key create tenants/acme/keys/backup --label owner=ops --label env=prod";
const GET_EXAMPLES: &str = "Examples:\n  claviger key get invoices\n  claviger key get invoices --output json";
const LIST_EXAMPLES: &str = "Examples:\n  claviger key list\n  claviger key list --tenant acme --output json";
const UPDATE_EXAMPLES: &str = "\
Use one command for the description and the tags, and a separate command for the other settings.

Examples:
  claviger key update invoices --description Invoices --tag Team=Finance --remove-tag Draft
  claviger key update invoices --label owner=finance
  claviger key update invoices --no-labels
  claviger key update invoices --rotate-every never --protected=false
  claviger key update invoices --min-decrypt-version 3 --expected-revision 118";
const ENABLE_EXAMPLES: &str = "Examples:\n  claviger key enable invoices\n  claviger key enable invoices --version 2\n  claviger key enable invoices --all";
const DISABLE_EXAMPLES: &str = "\
After this command succeeds without a warning, every node refuses to use the key.

Examples:
  claviger key disable invoices
  claviger key disable invoices --version 2";

/// Keys per page of a list.
const PAGE_SIZE: u32 = 256;

/// What to do with keys.
#[derive(Subcommand)]
pub enum KeyVerb {
    /// Create a key with its first version.
    #[command(after_help = CREATE_EXAMPLES)]
    Create(KeyCreateArgs),
    /// Show a key and its versions, without secret material.
    #[command(after_help = GET_EXAMPLES)]
    Get(KeyNameArgs),
    /// List the keys that you may see in a tenant.
    #[command(after_help = LIST_EXAMPLES)]
    List,
    /// Manage the aliases that the AWS KMS API uses for keys.
    #[command(subcommand, after_help = alias::EXAMPLES)]
    Alias(alias::AliasVerb),
    /// Change a key's description, tags, labels, rotation schedule, protection, or minimum decryption version.
    #[command(after_help = UPDATE_EXAMPLES)]
    Update(KeyUpdateArgs),
    /// Add a new version, and make it the primary version.
    #[command(after_help = rotation::ROTATE_EXAMPLES)]
    Rotate(rotation::KeyRotateArgs),
    /// Show or change the rules for the keys of the cluster, or of one tenant.
    #[command(after_help = policy::EXAMPLES)]
    Policy(policy::KeyPolicyArgs),
    /// Add a next version to a signing key or a key in an HSM, so that you can publish it or back it up first.
    #[command(after_help = rotation::PREPARE_EXAMPLES)]
    Prepare(KeyNameArgs),
    /// Enable a disabled key, or some of its versions.
    #[command(after_help = ENABLE_EXAMPLES)]
    Enable(version_states::KeyEnableArgs),
    /// Disable a key, or some of its versions, on every node.
    #[command(after_help = DISABLE_EXAMPLES)]
    Disable(version_states::KeyOrVersionArgs),
    /// Disable versions now, and delete their key material after a waiting period.
    #[command(after_help = version_states::DESTROY_EXAMPLES)]
    Destroy(version_states::KeyDestroyArgs),
    /// Cancel a scheduled destruction.
    #[command(after_help = version_states::RESTORE_EXAMPLES)]
    Restore(version_states::KeyRestoreArgs),
    /// Print the public key.
    #[command(after_help = public::EXAMPLES)]
    Public(public::PublicKeyArgs),
    /// Import a key that was created elsewhere.
    #[command(after_help = transfer::IMPORT_EXAMPLES)]
    Import(transfer::KeyImportArgs),
    /// Copy the keys of a Transit mount from Vault or OpenBao, so that their ciphertexts keep working.
    #[command(after_help = import_transit::EXAMPLES)]
    ImportTransit(import_transit::ImportTransitArgs),
    /// Use a key that already exists in the nodes' HSM.
    #[command(after_help = hsm::ATTACH_EXAMPLES)]
    Attach(hsm::KeyAttachArgs),
    /// Let a new version of an AES key in an HSM encrypt, once you have backed up the HSM.
    #[command(after_help = hsm::CONFIRM_EXAMPLES)]
    ConfirmBackup(hsm::ConfirmBackupArgs),
    /// Write a version of an exportable key to a file, wrapped with an RSA public key.
    #[command(after_help = transfer::EXPORT_EXAMPLES)]
    Export(transfer::KeyExportArgs),
}

/// One key.
#[derive(Args)]
pub struct KeyNameArgs {
    /// The key's name, such as `invoices` or tenants/acme/keys/invoices.
    #[arg(value_name = "KEY")]
    name: String,
}

/// A new key.
#[derive(Args)]
pub struct KeyCreateArgs {
    /// The key's name, such as `invoices` or tenants/acme/keys/invoices.
    #[arg(value_name = "KEY")]
    name: String,
    /// A label for the key. Can be used up to 32 times.
    #[arg(long = "label", value_name = "NAME=VALUE", value_parser = parse_name_value_pair)]
    labels: Vec<(String, String)>,
    /// The key's algorithm, which also determines what the key can do.
    #[arg(long, short, value_name = "ALGORITHM", default_value = "aes_256_gcm", ignore_case = true, value_parser = algorithm_parser())]
    algorithm: Algorithm,
    /// Rotate the key at this interval, or `never`. This works only for AES keys. For signing keys, see `key prepare`
    /// [default: the tenant's setting, or the longest period that the key policy allows].
    #[arg(long, value_name = "DAYS", value_parser = period::parse_or_never)]
    rotate_every: Option<Duration>,
    /// The waiting period in which you can undo `key destroy`. You cannot change it later
    /// [default: the tenant's setting, or 30].
    #[arg(long, value_name = "DAYS", value_parser = period::parse)]
    destroy_after: Option<Duration>,
    /// Where the key is kept. `hsm` works for aes_256_gcm, and for the ec_sign and rsa_sign algorithms. You cannot change this later.
    #[arg(long, value_name = "LEVEL", default_value = "software", ignore_case = true)]
    protection: hsm::ProtectionLevel,
    /// Refuse `key destroy` until `key update --protected=false`.
    #[arg(long)]
    protected: bool,
    /// Allow `key export`. You cannot change this later.
    #[arg(long)]
    exportable: bool,
    #[command(flatten)]
    annotations: annotations::AnnotationArgs,
}

/// What to change.
#[derive(Args)]
#[command(group(ArgGroup::new("change").required(true).multiple(true).args(["labels", "no_labels", "min_decrypt_version", "rotate_every", "protected", "description", "tags", "remove_tags"])))]
// Annotations are changed by a call of their own, and one command must not succeed by half.
#[command(group(ArgGroup::new("annotation").multiple(true).args(["description", "tags", "remove_tags"])
    .conflicts_with_all(["labels", "no_labels", "min_decrypt_version", "rotate_every", "protected", "expected_revision"])))]
pub struct KeyUpdateArgs {
    /// The key's name, such as `invoices` or tenants/acme/keys/invoices.
    #[arg(value_name = "KEY")]
    name: String,
    /// A label for the key. Can be repeated. The new labels replace all existing labels.
    #[arg(long = "label", value_name = "NAME=VALUE", value_parser = parse_name_value_pair)]
    labels: Vec<(String, String)>,
    /// Remove all labels.
    #[arg(long, conflicts_with = "labels")]
    no_labels: bool,
    /// Refuse to decrypt with versions below this one.
    #[arg(long, value_name = "N")]
    min_decrypt_version: Option<u32>,
    /// Go ahead even if a cut-off learner may still encrypt with a lower version. That data can become unreadable.
    #[arg(long, requires = "min_decrypt_version")]
    leaked: bool,
    /// Rotate the key at this interval, counted from the last rotation, or `never`.
    #[arg(long, value_name = "DAYS", value_parser = period::parse_or_never)]
    rotate_every: Option<Duration>,
    /// Refuse `key destroy`. Use --protected=false to allow it again.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    protected: Option<bool>,
    /// Apply the change only if the key is still at this revision.
    #[arg(long, value_name = "REVISION", default_value_t = 0, hide_default_value = true)]
    expected_revision: u64,
    #[command(flatten)]
    annotations: annotations::AnnotationArgs,
    /// Remove this tag. Can be repeated.
    #[arg(long = "remove-tag", value_name = "NAME")]
    remove_tags: Vec<String>,
}

/// Collects the pairs in a map. Fails if a name appears twice: one value would be lost.
fn collect_unique_labels(pairs: Vec<(String, String)>) -> Result<BTreeMap<String, String>, Failure> {
    let mut map = BTreeMap::new();
    for (name, value) in pairs {
        if map.insert(name, value).is_some() {
            return Err(Failure::new("a label is given twice"));
        }
    }
    Ok(map)
}

/// Returns true only if the cluster says that the key does not exist. Returns false for any other refusal, because the key may exist even
/// though the caller is not allowed to look it up.
pub async fn is_key_missing(client: &Client, name: &str) -> bool {
    matches!(client.get_key(name).await, Err(Error::Refused { reason, .. }) if reason == "not_found")
}

/// Warns about each of `names` that is not a key of the tenant. Tries `ListKeys` before `GetKey`, because calling `GetKey` for a missing
/// key would add a refusal to the audit log.
pub async fn warn_about_missing_keys(client: &Client, tenant: &str, names: BTreeSet<&str>) {
    if names.is_empty() {
        return;
    }

    let request =
        v1::ListKeysRequest { parent: format!("tenants/{tenant}"), page_size: PAGE_SIZE, ..Default::default() };
    let Ok(page) = client.list_keys(request).await else { return };
    for name in names.into_iter().filter(|name| page.keys.iter().all(|key| !resource_covers(name, &key.name))) {
        let is_complete = page.next_page_token.is_empty();
        if is_complete || (!name.ends_with('*') && is_key_missing(client, name).await) {
            warn(&format!("there is no key {name} yet"));
        }
    }
}

pub async fn fetch_algorithm(client: &Client, name: &str) -> Result<Algorithm, Failure> {
    let number = client.get_key(name).await?.key.unwrap_or_default().algorithm;
    Algorithm::from_number(number)
        .ok_or_else(|| Failure::new("this release of claviger does not know the key's algorithm"))
}

pub async fn run(verb: KeyVerb, settings: &CliSettings) -> Result<CommandReport, Failure> {
    match verb {
        KeyVerb::Create(args) => create(args, settings).await,
        KeyVerb::Get(args) => show(&settings.new_client()?, &full_key_name(&args, settings)?).await,
        KeyVerb::Alias(verb) => alias::run(verb, settings).await,
        KeyVerb::List => list::run(settings).await,
        KeyVerb::Update(args) if !args.annotations.is_empty() || !args.remove_tags.is_empty() => {
            update_annotations(args, settings).await
        }
        KeyVerb::Update(args) => update(args, settings).await,
        KeyVerb::Rotate(args) => rotation::rotate(&args, settings).await,
        KeyVerb::Policy(args) => policy::run(&args, settings).await,
        KeyVerb::Prepare(args) => rotation::prepare_next_signing_version(&args, settings).await,
        KeyVerb::Enable(args) => version_states::enable(args, settings).await,
        KeyVerb::Disable(args) => version_states::disable(args, settings).await,
        KeyVerb::Destroy(args) => version_states::destroy(args, settings).await,
        KeyVerb::Restore(args) => version_states::restore(args, settings).await,
        KeyVerb::Public(args) => public::run(args, settings).await,
        KeyVerb::Import(args) => transfer::import(args, settings).await,
        KeyVerb::ImportTransit(args) => import_transit::run(args, settings).await,
        KeyVerb::Attach(args) => hsm::attach(args, settings).await,
        KeyVerb::ConfirmBackup(args) => hsm::confirm_backup(args, settings).await,
        KeyVerb::Export(args) => transfer::export(args, settings).await,
    }
}

async fn show(client: &Client, name: &str) -> Result<CommandReport, Failure> {
    let answer = client.get_key(name).await?;
    let arn = answer.key.as_ref().and_then(|key| format_aws_arn(&key.name)).unwrap_or_default();

    let mut report = versions::detailed_key_report(answer.key, answer.revision)?;
    report.text = format!("{}\n\nAWS ARN      {arn}", report.text.trim_end());
    report.json["aws_arn"] = arn.into();
    Ok(annotations::add_to_report(report, answer.annotations))
}

/// Returns the key's AWS ARN. Its region is always us-east-1: nodes ignore the region, but AWS SDKs require a region that they know.
fn format_aws_arn(name: &str) -> Option<String> {
    let name: KeyName = name.parse().ok()?;
    let account = aws::account_of(&name.tenant);
    Some(format!("arn:aws:kms:us-east-1:{account}:key/{}", name.key))
}

async fn update_annotations(args: KeyUpdateArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let client = settings.new_client()?;
    let name = settings.to_full_key_name(&args.name)?.to_string();

    let request = message!(v1::UpdateKeyAnnotationsRequest {
        name: name.clone(),
        set_tags: args.annotations.unique_tags()?,
        remove_tags: args.remove_tags,
        description: args.annotations.description,
    });
    client.update_key_annotations(request).await?;
    show(&client, &name).await
}

fn full_key_name(args: &KeyNameArgs, settings: &CliSettings) -> Result<String, Failure> {
    Ok(settings.to_full_key_name(&args.name)?.to_string())
}

fn key_report(key: Option<v1::Key>, revision: u64) -> Result<CommandReport, Failure> {
    let key = key.ok_or_else(|| Failure::new("the node's response contains no key"))?;
    Ok(CommandReport::new(
        json!({ "key": key_json(&key), "revision": revision }),
        format_table(&KEY_COLUMNS, &[key_row(&key)]),
    ))
}

/// Returns a warning if the key will soon reach the maximum number of versions.
fn version_limit_warning(key: &v1::Key) -> Option<String> {
    let name = &key.name;
    let count = key.versions.iter().filter(|version| version.state() != v1::KeyVersionState::Destroyed).count();
    if count < VERSIONS_MANY {
        return None;
    }

    Some(format!(
        "{name} has {count} of {VERSIONS_MAX} versions. At the limit it cannot be rotated: re-encrypt your data, and destroy old versions \
         (`claviger reencrypt --help`)"
    ))
}

async fn create(args: KeyCreateArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let name = settings.to_full_key_name(&args.name)?.to_string();
    let labels = collect_unique_labels(args.labels)?;
    let request = v1::CreateKeyRequest {
        name: name.clone(),
        algorithm: args.algorithm as i32,
        labels,
        rotation_period: args.rotate_every,
        destroy_scheduled_duration: args.destroy_after,
        deletion_protected: args.protected,
        exportable: args.exportable,
        ..Default::default()
    };

    let in_hsm = args.protection == hsm::ProtectionLevel::Hsm;
    let takes_seconds = in_hsm || matches!(args.algorithm.family(), Family::Rsa(..));
    let client = if takes_seconds { settings.client_for_slow_calls()? } else { settings.new_client()? };

    // Nodes of 0.3.0 have only `CreateKey`.
    let answer = if args.annotations.is_empty() && !in_hsm {
        client.create_key(request).await?
    } else {
        let tags = args.annotations.unique_tags()?;
        let description = args.annotations.description.unwrap_or_default();
        let protection_level = if in_hsm { v1::ProtectionLevel::Hsm } else { v1::ProtectionLevel::Unspecified };
        let request = message!(v1::CreateKeyWithOptionsRequest {
            key: Some(request),
            description,
            tags,
            protection_level: protection_level.into(),
        });
        client.create_key_with_options(request).await?
    };

    tenant_typo::warn_if_first_key_of_tenant(&client, &name).await;
    hsm::warn_to_back_up(answer.key.as_ref());

    let sets_policy = args.rotate_every.is_some() || args.destroy_after.is_some() || args.protected || args.exportable;
    check_node_applied_key_policy(&answer.key, sets_policy)?;
    key_report(answer.key, answer.revision)
}

/// Fails if the node has ignored the requested policy fields. A node of an older release ignores them and omits them from its response.
fn check_node_applied_key_policy(key: &Option<v1::Key>, is_requested: bool) -> Result<(), Failure> {
    if is_requested && key.as_ref().is_some_and(|key| key.destroy_scheduled_duration.is_none()) {
        let message = "the key was saved without rotation, protection or export: the node's release does not support these settings";
        return Err(Failure::new(message).with_next_step("install this release on every node"));
    }
    Ok(())
}

async fn update(args: KeyUpdateArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let replaces_labels = args.no_labels || !args.labels.is_empty();
    let labels = if replaces_labels { Some(collect_unique_labels(args.labels)?) } else { None };
    let request = v1::UpdateKeyRequest {
        name: settings.to_full_key_name(&args.name)?.to_string(),
        labels: labels.map(|labels| v1::Labels { labels }),
        min_decrypt_version: args.min_decrypt_version,
        rotation_period: args.rotate_every,
        deletion_protected: args.protected,
        expected_revision: args.expected_revision,
        ..Default::default()
    };

    let client = if args.leaked { settings.new_client()?.for_leaked_versions() } else { settings.new_client()? };
    let answer = client.update_key(request).await?;
    check_node_applied_key_policy(&answer.key, args.rotate_every.is_some() || args.protected.is_some())?;

    let report = key_report(answer.key, answer.revision)?;
    Ok(if args.min_decrypt_version.is_some() { revocation::await_all_nodes(&client, report).await } else { report })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_limit_warning_comes_well_before_the_limit() {
        let with = |count: usize| {
            let versions = vec![v1::KeyVersion::default(); count];
            version_limit_warning(&v1::Key { name: "tenants/a/keys/b".into(), versions, ..Default::default() })
        };
        assert_eq!(with(VERSIONS_MANY - 1), None);
        assert!(with(3_600).unwrap().starts_with("tenants/a/keys/b has 3600 of 4096 versions"));
    }
}
