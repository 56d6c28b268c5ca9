//! Checks for old KMIP keys, and for destroyed objects whose material will be deleted.

use super::finding::CheckFinding;
use super::finding::Severity::Note;
use super::keys::{UNSCHEDULED_MS, describe_due_time};
use crate::commands::object::quote_names;
use crate::display::{pluralize, shell_quote, to_unix_ms};
use claviger_client::v1;
use claviger_core::keys::rules::KeyRules;
use claviger_core::object::ObjectKind;
use claviger_core::time::{DAY_MS, UnixMs};

pub fn object_age_ms(object: &v1::Object, now: UnixMs) -> u64 {
    now.ms_since(to_unix_ms(object.create_time.as_ref()))
}

/// Some clients use their keys without activating them.
pub fn is_object_in_use(object: &v1::Object) -> bool {
    matches!(object.state(), v1::ObjectState::PreActive | v1::ObjectState::Active)
}

pub fn is_secret_key_in_use(object: &v1::Object) -> bool {
    is_object_in_use(object) && ObjectKind::from_number(object.kind.into()).is_some_and(ObjectKind::is_secret_key)
}

/// Without a rule, as for an AES key without a schedule.
pub fn is_object_overdue(object: &v1::Object, rules: KeyRules, now: UnixMs) -> bool {
    let allowed_ms = match rules.rotation_period_max_ms {
        0 if object.kind() == v1::ObjectKind::SymmetricKey => UNSCHEDULED_MS,
        0 => u64::MAX,
        max_ms => max_ms,
    };
    is_secret_key_in_use(object) && object_age_ms(object, now) > allowed_ms
}

pub(super) fn describe_object(object: &v1::Object) -> String {
    match object.names.is_empty() {
        true => object.name.clone(),
        false => format!("{} ({})", quote_names(object), object.name),
    }
}

pub fn find_old_object(object: &v1::Object, rules: KeyRules, now: UnixMs) -> Option<CheckFinding> {
    // Under a rule, the object is reported as a violation.
    (rules.rotation_period_max_ms == 0 && is_object_overdue(object, rules, now)).then(|| {
        let age = pluralize(object_age_ms(object, now) / DAY_MS, "day");
        let message =
            format!("The KMIP key {} is {age} old. Rotate it in the product that uses it, and then revoke it if the product allows.", describe_object(object));
        Note.finding(message, format!("claviger audit search --key {} --by caller", shell_quote(&object.name)))
    })
}

pub fn describe_pending_deletion(object: &v1::Object, due: UnixMs, now: UnixMs) -> CheckFinding {
    let message = format!(
        "The destroyed KMIP object {} will be deleted {}.",
        describe_object(object),
        describe_due_time(due, now)
    );
    Note.finding(message, format!("claviger object restore {}", shell_quote(&object.name))).due_at(due)
}
