//! Decides whether a key is rotated on time. For a signing key, it checks the versions that callers actually sign with.

use crate::display::{primary_version, to_unix_ms, version_state_label};
use crate::{key_rules, period};
use claviger_client::v1;
use claviger_core::algorithm::{Algorithm, Family};
use claviger_core::keys::rules::KeyRules;
use claviger_core::time::{DAY_MS, UnixMs};

/// The standards let a key's owner choose its rotation period. For AES keys without a schedule, we assume one year.
pub(super) const UNSCHEDULED_MS: u64 = 365 * DAY_MS;
/// A scheduled rotation may be late by this much, for example because the cluster was sealed.
const SCHEDULE_SLACK_MS: u64 = DAY_MS;

/// The age of the primary version, or of an older version that callers still sign with.
pub struct RotationAge {
    pub version: u32,
    pub ms: u64,
    pub is_overdue: bool,
}

/// Returns the age of the key for the rotation checks. Returns None for a key that is not in use, and for a wrapping key, which
/// protects no data.
pub fn rotation_age(key: &v1::Key, rules: KeyRules, now: UnixMs) -> Option<RotationAge> {
    let primary = primary_version(key).filter(|primary| is_enabled(primary))?;
    if key.state() != v1::KeyState::Enabled
        || Algorithm::from_number(key.algorithm).is_some_and(Algorithm::is_wrapping_key)
    {
        return None;
    }

    let age_of = |version: &v1::KeyVersion| now.ms_since(creation_time(version));
    let Some(period_ms) = find_allowed_period_ms(key, rules) else {
        return Some(RotationAge { version: primary.number, ms: age_of(primary), is_overdue: false });
    };

    // Some callers sign rarely. So a version counts as still in use for one rotation period after its last signature.
    let signs_too_late = |version: &&v1::KeyVersion| {
        version.last_old_signature_time.map(|day| to_unix_ms(Some(&day))).is_some_and(|day| {
            now.ms_since(day) <= period_ms.saturating_add(DAY_MS)
                && day.ms_since(creation_time(version)) > lifetime_ms(key, version, period_ms)
        })
    };
    if let Some(old) = key.versions.iter().filter(|version| is_enabled(version)).find(signs_too_late) {
        return Some(RotationAge { version: old.number, ms: age_of(old), is_overdue: true });
    }

    let newest = key.versions.last()?;
    let is_schedule_late =
        key.rotation_period.is_some() && age_of(newest) > period_ms.saturating_add(SCHEDULE_SLACK_MS);
    let is_overdue = is_schedule_late || age_of(primary) > lifetime_ms(key, primary, period_ms);
    Some(RotationAge { version: primary.number, ms: age_of(primary), is_overdue })
}

pub(super) fn is_transit_cipher(key: &v1::Key) -> bool {
    Algorithm::from_number(key.algorithm).is_some_and(|known| matches!(known.family(), Family::Transit(..)))
}

fn is_cipher(key: &v1::Key) -> bool {
    matches!(key.algorithm(), v1::Algorithm::Aes256Gcm | v1::Algorithm::Unspecified) || is_transit_cipher(key)
}

fn is_enabled(version: &v1::KeyVersion) -> bool {
    version_state_label(version) == "enabled"
}

fn creation_time(version: &v1::KeyVersion) -> UnixMs {
    to_unix_ms(version.create_time.as_ref())
}

/// Returns the maximum time between rotations of the key. Returns None if only the key's owner can decide when to rotate, because an
/// unannounced rotation would break the programs that verify or encrypt with the key.
fn find_allowed_period_ms(key: &v1::Key, rules: KeyRules) -> Option<u64> {
    match key_rules::for_key(rules, key).limit_rotation_period(period::to_ms(key.rotation_period)) {
        0 => (is_cipher(key) && key.exempt_time.is_none()).then_some(UNSCHEDULED_MS),
        period_ms => Some(period_ms),
    }
}

/// Returns for how long after its creation a version may encrypt or sign, in milliseconds.
fn lifetime_ms(key: &v1::Key, version: &v1::KeyVersion, period_ms: u64) -> u64 {
    if key.rotation_period.is_none() {
        return period_ms;
    }

    // A signing version gets two periods, because the schedule publishes it one period before it starts to sign. A key's first
    // version gets only one period, because it signs from the start.
    let is_first = key.versions.first().is_some_and(|first| first.number == version.number);
    let periods = if is_cipher(key) || is_first { 1 } else { 2 };
    period_ms.saturating_mul(periods).saturating_add(SCHEDULE_SLACK_MS)
}
