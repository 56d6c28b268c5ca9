//! `claviger key rotate` and `key prepare`, and what each means for the users of the key.

use super::{KeyNameArgs, full_key_name, key_report, version_limit_warning};
use crate::clock;
use crate::display::{primary_version, to_unix_ms};
use crate::failure::Failure;
use crate::output::{CommandReport, warn};
use crate::settings::CliSettings;
use claviger_client::v1;
use claviger_core::algorithm::{Algorithm, Purpose};
use claviger_core::time::UnixMs;

pub const ROTATE_EXAMPLES: &str = "\
Adds a new primary version, which encrypts and signs from now on. Older versions still decrypt and verify. To sign \
with an older version, use `claviger sign --version`.

If a signing key has a next version from `claviger key prepare`, that version becomes the primary version. The cluster \
then prepares another next version. A key in an HSM needs `claviger key prepare` before each rotation.

The AWS API always uses version 1 of an asymmetric or HMAC key. For AWS clients, create a new key instead of rotating.

Examples:
  claviger key rotate invoices";
pub const PREPARE_EXAMPLES: &str = "\
The next version does not sign yet, so you have time to distribute its public key to all verifiers. From now on, each \
rotation makes the next version the primary version and prepares another one. You can then also rotate the key on a \
schedule. A key in an HSM has no schedule, and needs this command before each rotation.

Examples:
  claviger key prepare tokens
  claviger key public tokens --format jwks > jwks.json
  claviger key update tokens --rotate-every 30";

/// Verifiers commonly keep a key set for up to this long, in milliseconds.
const KEY_SET_CACHED_MS: u64 = 3_600_000;

pub async fn rotate(args: &KeyNameArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let answer = settings.client_for_slow_calls()?.rotate_key(&full_key_name(args, settings)?).await?;
    if let Some(key) = &answer.key {
        [version_limit_warning(key), signing_key_rotation_warning(key, clock::now())]
            .into_iter()
            .flatten()
            .for_each(|line| warn(&line));
    }
    key_report(answer.key, answer.revision)
}

pub async fn prepare_next_signing_version(
    args: &KeyNameArgs,
    settings: &CliSettings,
) -> Result<CommandReport, Failure> {
    let answer = settings.client_for_slow_calls()?.prepare_key_version(&full_key_name(args, settings)?).await?;
    super::hsm::warn_to_back_up(answer.key.as_ref());
    let next = answer.key.as_ref().and_then(|key| key.versions.last()).map_or(0, |newest| newest.number);
    let mut report = key_report(answer.key, answer.revision)?;
    report.json["next_version"] = next.into();
    report.text +=
        &format!("\nversion {next} signs after the next rotation: give its public key to all verifiers before that");
    Ok(report)
}

/// For a signing key that was just rotated: a warning if its primary version has not changed, or if verifiers may not know it.
fn signing_key_rotation_warning(key: &v1::Key, now: UnixMs) -> Option<String> {
    Algorithm::from_number(key.algorithm)?.check_purpose(Purpose::Sign).ok()?;
    let (primary, newest) = (primary_version(key)?, key.versions.last()?.number);
    if newest > primary.number.saturating_add(1) {
        return Some(format!(
            "version {} is still the primary one, because the next version was not enabled. Version {newest} is the next one now: \
             publish it, then rotate again",
            primary.number
        ));
    }
    (now.ms_since(to_unix_ms(primary.create_time.as_ref())) < KEY_SET_CACHED_MS).then(|| {
        format!(
            "version {} signs from now on, and is less than an hour old. Until all verifiers know it, sign with an older one: \
             `claviger sign --version N`",
            primary.number
        )
    })
}
