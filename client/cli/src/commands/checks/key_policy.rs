//! Finds the keys and KMIP objects that break a rule of the key policy. Nodes refuse to create such keys, so a violation means
//! that the key is older than the rule or must be rotated manually.

use super::objects::{is_object_in_use, object_age_ms};
use super::rotation_age::{RotationAge, rotation_age};
use super::transit_move::is_convergent;
use crate::commands::key::confirm_backup_command;
use crate::display::{is_in_hsm, pluralize, primary_version, shell_quote, to_unix_ms};
use crate::{key_rules, period};
use claviger_client::v1;
use claviger_core::algorithm::{Algorithm, Purpose};
use claviger_core::crypto::hsm_key::HsmKeyType;
use claviger_core::error::BrokenRule;
use claviger_core::keys::rules::{KeyProperties, KeyRules, ObjectProperties};
use claviger_core::object::ObjectKind;
use claviger_core::time::{DAY_MS, UnixMs};

pub struct RuleViolation {
    pub rule: &'static str,
    /// A clause about the key, such as "it is exportable".
    pub problem: String,
    /// The shell command that is suggested as a fix.
    pub fix: String,
}

/// Returns the rules that the key violates. Only keys that are in use are checked, because a disabled key protects no new data.
pub fn find_key_violations(key: &v1::Key, rules: KeyRules, now: UnixMs) -> Vec<RuleViolation> {
    let Some(algorithm) = Algorithm::from_number(key.algorithm).filter(|_| rotation_age(key, rules, now).is_some())
    else {
        return Vec::new();
    };

    let is_attached = key.hsm_objects.iter().any(|object| object.attached && object.version == key.primary_version);
    let properties = KeyProperties {
        algorithm,
        is_exportable: key.exportable || key.hsm_objects.iter().any(|object| object.exportable_under_wrap),
        is_imported: is_attached || primary_version(key).is_some_and(|primary| primary.imported),
        is_in_hsm: is_in_hsm(key),
    };

    let describe = |rule: BrokenRule| RuleViolation {
        rule: rule.name(),
        problem: describe_property(rule).into(),
        fix: if rule == BrokenRule::Import {
            suggest_rotation_with_risks(key)
        } else {
            suggest_replacement(key, algorithm, rules)
        },
    };
    rules.find_rules_broken_by_key(properties).map(describe).chain(find_rotation_violation(key, rules, now)).collect()
}

fn describe_property(rule: BrokenRule) -> &'static str {
    match rule {
        BrokenRule::Exportable => "it is exportable",
        BrokenRule::Import => "its primary version came from outside",
        BrokenRule::Hsm => "it is not in an HSM",
        _ => "its algorithm is not allowed",
    }
}

/// Returns true if the rule `max_rotation_period` gives this key a schedule. This mirrors `can_rotate_by_rule` in the nodes.
pub fn is_rotated_by_rule(key: &v1::Key) -> bool {
    let is_only_here = !is_in_hsm(key) && !key.exportable && key.versions.iter().all(|version| !version.imported);
    let encrypts = key.state() == v1::KeyState::Enabled
        && primary_version(key).is_some_and(|primary| primary.state() == v1::KeyVersionState::Enabled);

    key.algorithm() == v1::Algorithm::Aes256Gcm && is_only_here && encrypts && key.exempt_time.is_none()
}

/// Returns a clause that says that callers still sign with an old version of the key.
pub(super) fn describe_old_signer(age: &RotationAge) -> String {
    format!("callers still sign with version {}, which is {} old", age.version, pluralize(age.ms / DAY_MS, "day"))
}

pub(super) fn suggest_search_for_old_signers(key: &v1::Key) -> String {
    format!(
        "claviger audit search --key {}  # shows who signs with which version; the AWS API always uses version 1, so give its callers a \
         new key",
        shell_quote(&key.name)
    )
}

fn has_next_version(key: &v1::Key) -> bool {
    let newest = key.versions.last();
    newest.is_some_and(|newest| newest.number > key.primary_version && newest.state() == v1::KeyVersionState::Enabled)
}

fn find_rotation_violation(key: &v1::Key, rules: KeyRules, now: UnixMs) -> Option<RuleViolation> {
    let max_ms = Some(key_rules::for_key(rules, key).rotation_period_max_ms).filter(|ms| *ms > 0)?;
    let age = rotation_age(key, rules, now)?;
    let set_period =
        format!("claviger key update {} --rotate-every {}", shell_quote(&key.name), period::to_argument(max_ms));
    let newest = to_unix_ms(key.versions.last()?.create_time.as_ref());

    let (problem, fix) = match key.rotation_period {
        None if is_rotated_by_rule(key) => ("it has no rotation schedule".to_owned(), set_period),
        Some(own) if period::to_ms(Some(own)) > max_ms => {
            (format!("it rotates only every {}", period::to_text(own)), set_period)
        }
        _ if age.ms > max_ms && age.version < key.primary_version => {
            (describe_old_signer(&age), suggest_search_for_old_signers(key))
        }
        _ if age.ms > max_ms && age.is_overdue => (
            format!("its primary version is {} old", pluralize(age.ms / DAY_MS, "day")),
            suggest_exemption_for_lookups(key).unwrap_or_else(|| suggest_rotation_with_risks(key)),
        ),
        Some(_) if to_unix_ms(key.next_rotation_time.as_ref()) > newest.plus_ms(max_ms + DAY_MS).max(now) => {
            ("its next rotation is too late".to_owned(), set_period)
        }
        _ => return None,
    };
    Some(RuleViolation { rule: BrokenRule::RotationPeriod { max_ms }.name(), problem, fix })
}

pub fn suggest_rotation(key: &v1::Key) -> String {
    let name = shell_quote(&key.name);
    let purposes = Algorithm::from_number(key.algorithm).map_or(&[][..], Algorithm::purposes);

    if is_in_hsm(key) && key.algorithm() == v1::Algorithm::Aes256Gcm && !has_next_version(key) {
        return format!(
            "claviger key prepare {name}  # back up the HSM, confirm that, then: claviger key rotate {name}"
        );
    }
    if let Some(confirm) = confirm_backup_command(key) {
        return format!("{confirm}  # after a backup of the HSM; then: claviger key rotate {name}");
    }
    if purposes == [Purpose::Sign, Purpose::PublicKey] && !has_next_version(key) {
        let backup = if is_in_hsm(key) { "back up the HSM, " } else { "" };
        return format!(
            "claviger key prepare {name}  # {backup}give verifiers the new public key, then: claviger key rotate {name}"
        );
    }
    format!("claviger key rotate {name}")
}

/// Suggests a command that exempts a Transit key from rotation, if the key makes HMACs or convergent ciphertexts. Programs typically
/// use such values to look up rows, and would no longer find the stored rows after a rotation.
pub(super) fn suggest_exemption_for_lookups(key: &v1::Key) -> Option<String> {
    let is_looked_up = is_convergent(key) || key.algorithm == Algorithm::TransitHmac as i32;

    is_looked_up.then(|| {
        format!(
            "claviger key policy --exempt {}  # a rotation breaks lookups by HMAC or convergent ciphertext, unless programs send key_version",
            shell_quote(&key.name)
        )
    })
}

fn suggest_rotation_with_risks(key: &v1::Key) -> String {
    let command = suggest_rotation(key);
    if Algorithm::from_number(key.algorithm).is_some_and(Algorithm::is_transit) {
        return format!(
            "{command}  # only after the old server has stopped serving it; lookups by HMAC or convergent ciphertext must first send key_version"
        );
    }

    if Algorithm::from_number(key.algorithm).is_none_or(Algorithm::names_version_in_outputs) {
        return command;
    }
    format!("{command}  # the AWS API always uses version 1, so give its callers a new key instead")
}

fn suggest_replacement(key: &v1::Key, algorithm: Algorithm, rules: KeyRules) -> String {
    let tenant = key.name.rsplit_once('/').map_or("", |(parent, _)| parent);
    if rules.require_hsm && HsmKeyType::for_algorithm(algorithm).is_err() {
        let name = shell_quote(&key.name);
        return format!(
            "claviger key disable {name}  # an HSM cannot hold this algorithm; or set require_hsm only for other tenants"
        );
    }

    let can_keep_algorithm =
        !algorithm.is_transit() && rules.algorithms.is_none_or(|allowed| allowed.contains(algorithm));
    let algorithm = if can_keep_algorithm { algorithm.as_str().to_lowercase() } else { "ALGORITHM".to_owned() };
    let protection = if rules.require_hsm { " --protection hsm" } else { "" };

    format!(
        "claviger key create {} --algorithm {algorithm}{protection}  # move the data and the users, then: claviger key disable {}",
        shell_quote(&format!("{tenant}/NEW_KEY")),
        shell_quote(&key.name)
    )
}

/// Returns the rules that a KMIP object violates. `forbid_import` is not checked, because an object does not record whether a client
/// imported it with Register.
pub fn find_object_violations(object: &v1::Object, rules: KeyRules, now: UnixMs) -> Vec<RuleViolation> {
    let Some(kind) = ObjectKind::from_number(object.kind.into()).filter(|_| is_object_in_use(object)) else {
        return Vec::new();
    };
    let properties =
        ObjectProperties { kind, algorithm: object.algorithm, length_bits: object.length_bits, is_imported: false };
    let mut problems = Vec::from_iter(
        rules.find_rules_broken_by_object(properties).map(|rule| (rule, describe_property(rule).to_owned())),
    );

    let max_ms = rules.rotation_period_max_ms;
    let age_ms = object_age_ms(object, now);
    if kind.is_secret_key() && max_ms > 0 && age_ms > max_ms {
        problems
            .push((BrokenRule::RotationPeriod { max_ms }, format!("it is {} old", pluralize(age_ms / DAY_MS, "day"))));
    }

    let fix =
        format!("claviger object revoke {}  # after the product that uses it has a new key", shell_quote(&object.name));
    problems.into_iter().map(|(rule, problem)| RuleViolation { rule: rule.name(), problem, fix: fix.clone() }).collect()
}
