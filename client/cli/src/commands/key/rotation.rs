//! `claviger key rotate` and `key prepare`, and what each means for the users of the key.

use super::{KeyNameArgs, full_key_name, key_report, version_limit_warning};
use crate::backup_status::{BackupGap, is_second_region_behind, rotates_after_backup};
use crate::clock;
use crate::display::{describe_missing_hsm_keys, is_in_hsm, primary_version, to_unix_ms};
use crate::failure::Failure;
use crate::output::{CommandReport, warn};
use crate::settings::CliSettings;
use clap::Args;
use claviger_client::{Client, Error, v1};
use claviger_core::algorithm::{Algorithm, Purpose};
use claviger_core::time::UnixMs;
use std::time::Duration;

pub const ROTATE_EXAMPLES: &str = "\
Adds a new primary version, which encrypts and signs from now on. Older versions still decrypt and verify. To sign \
with an older version, use `claviger sign --version`.

Under the rule rotate_after_backup of `claviger key policy`, the command first waits until a backup holds the new version.

If a signing key has a next version from `claviger key prepare`, that version becomes the primary version. The cluster \
then prepares another next version. A key in an HSM needs `claviger key prepare` before each rotation.

The AWS API always uses version 1 of an asymmetric or HMAC key. For AWS clients, create a new key instead of rotating.

Examples:
  claviger key rotate invoices";
pub const PREPARE_EXAMPLES: &str = "\
The next version does not sign yet, so you have time to distribute its public key to all verifiers. From now on, each \
rotation makes the next version the primary version and prepares another one. You can then also rotate the key on a \
schedule. Under the rule max_rotation_period, the nodes set that schedule themselves. A key in an HSM has no schedule, \
and needs this command before each rotation. For an AES key in an HSM, then back up the HSM, and run `claviger key \
confirm-backup`.

Examples:
  claviger key prepare tokens
  claviger key public tokens --format jwks > jwks.json
  claviger key update tokens --rotate-every 30";

/// The longest time for which verifiers commonly cache a JWK Set, in milliseconds.
const KEY_SET_CACHED_MS: u64 = 3_600_000;

/// How long to wait for a running backup program before warning that no backup contains a rotation.
const BACKUP_WAIT: Duration = Duration::from_secs(5);

/// What to rotate.
#[derive(Args)]
pub struct KeyRotateArgs {
    #[command(flatten)]
    key: KeyNameArgs,
    /// Override rotate_after_backup after a leak: do not wait for a backup or the second region. Only for cluster administrators.
    #[arg(long)]
    force: bool,
}

pub async fn rotate(args: &KeyRotateArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let client = settings.client_for_slow_calls()?;
    let name = full_key_name(&args.key, settings)?;
    let status = client.backup_status().await?;
    let has_rule = status.as_ref().is_some_and(rotates_after_backup);
    let before = if has_rule { client.get_key(&name).await.ok().and_then(|found| found.key) } else { None };

    let answer = match args.force && status.is_some() {
        true => client.force_rotate_key(&name).await?,
        false => client.rotate_key(&name).await.map_err(|error| suggest_override(error.into(), &name))?,
    };
    let key = answer.key.clone().unwrap_or_default();

    let mut warnings = vec![version_limit_warning(&key), signing_key_rotation_warning(&key, clock::now())];
    if before.is_some_and(|before| {
        before.primary_version == key.primary_version && before.versions.len() == key.versions.len()
    }) {
        warnings.push(Some(format!(
            "your earlier call has already made version {} primary; to rotate once more, run the command again",
            key.primary_version
        )));
    }
    if let Some(status) = status.filter(|_| args.force || !has_rule) {
        let missing = find_missing_copies(&client, status, answer.revision).await;
        warnings.push(
            missing
                .unwrap_or_else(|error| Some(format!("the key is rotated, but its backup was not checked: {error}"))),
        );
    }
    if is_in_hsm(&key) {
        warnings.extend(list_hsms_with_missing_keys(&client).await.into_iter().map(Some));
    }

    for warning in warnings.into_iter().flatten() {
        warn(&warning);
    }
    key_report(answer.key, answer.revision)
}

/// Describes each node whose HSM is missing keys. The rule `rotate_after_backup` cannot check the HSMs, so the CLI checks them. Returns
/// an empty list if the caller is not allowed to read the cluster's status.
async fn list_hsms_with_missing_keys(client: &Client) -> Vec<String> {
    let nodes = client.cluster_status().await.map(|status| status.nodes).unwrap_or_default();
    nodes.iter().filter_map(describe_missing_hsm_keys).collect()
}

fn suggest_override(failure: Failure, name: &str) -> Failure {
    if &*failure.reason != "rotation_waiting" {
        return failure;
    }
    failure.with_next_step(format!(
        "if the key has leaked, a cluster administrator can run `claviger key rotate {name} --force`"
    ))
}

/// Returns a warning if a restore or a takeover would lose the rotation at `revision`. `status` was read before that rotation.
async fn find_missing_copies(
    client: &Client,
    status: v1::GetBackupStatusResponse,
    revision: u64,
) -> Result<Option<String>, Error> {
    // Do not wait if the backups were already behind: that would slow down every rotation in a script.
    let wait = if BackupGap::find(&status).is_none() { BACKUP_WAIT } else { Duration::ZERO };
    let status = v1::GetBackupStatusResponse { material_revision: revision, ..status };
    let lacks_backup = BackupGap::find_after_waiting(client, status, wait).await?.is_some();

    let missing = match (lacks_backup, is_second_region_behind(client, revision).await?) {
        (false, false) => return Ok(None),
        (true, false) => "is in no verified backup yet, so a restore",
        (false, true) => "has not reached the second region, so a takeover",
        (true, true) => "is neither in a verified backup nor in the second region, so a recovery",
    };
    Ok(Some(format!("the new version {missing} would lose it; check `claviger doctor` before you re-encrypt data")))
}

pub async fn prepare_next_signing_version(
    args: &KeyNameArgs,
    settings: &CliSettings,
) -> Result<CommandReport, Failure> {
    let answer = settings.client_for_slow_calls()?.prepare_key_version(&full_key_name(args, settings)?).await?;
    super::hsm::warn_to_back_up(answer.key.as_ref());
    let next = answer.key.as_ref().and_then(|key| key.versions.last()).map_or(0, |newest| newest.number);
    let effect = match answer.key.as_ref().map(v1::Key::algorithm) {
        Some(v1::Algorithm::Aes256Gcm) => "encrypts after the next rotation",
        _ => "signs after the next rotation: give its public key to all verifiers before that",
    };

    let mut report = key_report(answer.key, answer.revision)?;
    report.json["next_version"] = next.into();
    report.text += &format!("\nversion {next} {effect}");
    Ok(report)
}

/// Checks a signing key after a rotation. Returns a warning if the primary version did not change, or if it is so new that verifiers may
/// not know it yet.
fn signing_key_rotation_warning(key: &v1::Key, now: UnixMs) -> Option<String> {
    Algorithm::from_number(key.algorithm).filter(|known| !known.is_transit())?.check_purpose(Purpose::Sign).ok()?;
    let primary = primary_version(key)?;
    let newest = key.versions.last()?.number;

    if key.versions.iter().filter(|version| version.number > primary.number).count() > 1 {
        return Some(format!(
            "version {} is still the primary one, because the next version was not enabled. Version {newest} is now the next \
             version: publish its public key, then rotate again",
            primary.number
        ));
    }

    (now.ms_since(to_unix_ms(primary.create_time.as_ref())) < KEY_SET_CACHED_MS).then(|| {
        format!(
            "version {} signs from now on, and is less than an hour old. Until all verifiers know it, sign with an older version: \
             `claviger sign --version N`",
            primary.number
        )
    })
}
