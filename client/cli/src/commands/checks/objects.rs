//! Checks for old KMIP keys.

use super::finding::Severity::{Note, Warning};
use super::finding::{CheckFinding, choose_severity_before_breach, describe_due_time};
use super::rotation_age::UNSCHEDULED_MS;
use crate::commands::object::quote_names;
use crate::display::{pluralize, shell_quote, to_unix_ms};
use claviger_client::v1;
use claviger_core::keys::rules::KeyRules;
use claviger_core::object::ObjectKind;
use claviger_core::time::{DAY_MS, UnixMs};

pub fn object_age_ms(object: &v1::Object, now: UnixMs) -> u64 {
    now.ms_since(to_unix_ms(object.create_time.as_ref()))
}

/// Pre-active objects count as in use, because some clients use their keys without activating them.
pub fn is_object_in_use(object: &v1::Object) -> bool {
    matches!(object.state(), v1::ObjectState::PreActive | v1::ObjectState::Active)
}

pub fn is_secret_key_in_use(object: &v1::Object) -> bool {
    is_object_in_use(object) && ObjectKind::from_number(object.kind.into()).is_some_and(ObjectKind::is_secret_key)
}

/// Returns true if the KMIP key is older than allowed. If no rule sets a limit, a symmetric key gets the same limit as an AES key
/// without a rotation schedule.
pub fn is_object_overdue(object: &v1::Object, rules: KeyRules, now: UnixMs) -> bool {
    let allowed_ms = match rules.rotation_period_max_ms {
        0 if object.kind() == v1::ObjectKind::SymmetricKey => UNSCHEDULED_MS,
        0 => u64::MAX,
        max_ms => max_ms,
    };
    is_secret_key_in_use(object) && object_age_ms(object, now) > allowed_ms
}

pub(super) fn describe_object(object: &v1::Object) -> String {
    if object.names.is_empty() { object.name.clone() } else { format!("{} ({})", quote_names(object), object.name) }
}

/// Reports an old KMIP key. Call this only for an object that does not break the rule `max_rotation_period`.
pub fn find_old_object(object: &v1::Object, rules: KeyRules, now: UnixMs) -> Option<CheckFinding> {
    const ADVICE: &str = "Rotate it in the product that uses it, and then revoke it if the product allows.";

    let age_ms = object_age_ms(object, now);
    let max_ms = rules.rotation_period_max_ms;
    let find_users = || format!("claviger audit search --key {} --by caller", shell_quote(&object.name));

    if max_ms == 0 {
        let age = pluralize(age_ms / DAY_MS, "day");
        return is_object_overdue(object, rules, now).then(|| {
            Note.finding(format!("The KMIP key {} is {age} old. {ADVICE}", describe_object(object)), find_users())
        });
    }

    let due = now.plus_ms(max_ms.checked_sub(age_ms)?);
    let is_soon = choose_severity_before_breach(due, max_ms, now) == Warning;
    (is_soon && is_secret_key_in_use(object)).then(|| {
        let when = describe_due_time(due, now);
        let message = format!(
            "The KMIP key {} will break the rule max_rotation_period {when}. {ADVICE}",
            describe_object(object)
        );
        Warning.finding(message, find_users()).due_at(due)
    })
}
