//! Compares one key with its entry in the file.

use super::file::{KeyEntry, Protection};
use super::step::Change;
use crate::commands::checks::key_policy::is_rotated_by_rule;
use crate::display::{algorithm_label, is_in_hsm, primary_version};
use crate::{key_rules, period};
use claviger_client::v1;
use claviger_core::algorithm::{Algorithm, Purpose};
use claviger_core::error::BrokenRule;
use claviger_core::keys::rules::{KeyProperties, KeyRules};

/// Returns true if an access file should list this key. Files do not list wrapping keys, which are used only for imports. They also
/// do not list deleted keys, which have nothing left but a name.
pub fn is_listable(key: &v1::Key) -> bool {
    !is_deleted(key) && !Algorithm::from_number(key.algorithm).is_some_and(Algorithm::is_wrapping_key)
}

fn is_deleted(key: &v1::Key) -> bool {
    let state = primary_version(key).map(v1::KeyVersion::state);
    matches!(state, Some(v1::KeyVersionState::DestroyScheduled | v1::KeyVersionState::Destroyed))
}

pub fn is_imported(key: &v1::Key) -> bool {
    key.versions.iter().any(|version| version.imported) || key.hsm_objects.iter().any(|object| object.attached)
}

/// Returns the changes that make the key match `entry`, each with a description. `name` is the key's full name. If `apply` cannot
/// make the key match, the error is a clause that gives the reason.
pub fn plan_key(
    name: &str,
    entry: &KeyEntry,
    current: Option<&v1::Key>,
    rules: KeyRules,
) -> Result<Vec<(Change, String)>, String> {
    let rules = current.map_or(rules, |key| key_rules::for_key(rules, key));
    let short = name.rsplit('/').next().unwrap_or_default();
    let listed = entry.algorithm.as_ref().map(|name| name.value.0);
    let algorithm =
        current.and_then(|key| Algorithm::from_number(key.algorithm)).or(listed).unwrap_or(Algorithm::Aes256Gcm);
    let is_signing_key = algorithm.purposes() == [Purpose::Sign, Purpose::PublicKey];

    let mut changes = Vec::new();
    let mut update = v1::UpdateKeyRequest { name: name.to_owned(), ..Default::default() };
    let old_period_ms = current.map(|key| period::to_ms(key.rotation_period));
    let new_period_ms = entry.rotate_every.map(|period| period.ms).filter(|ms| Some(*ms) != old_period_ms);

    if let Some(key) = current {
        check_fixed_settings(key, entry)?;
        // Check the rotation period even if it is unchanged. If the key policy forbids the period, the nodes would soon change the period.
        if let Some(period) = entry.rotate_every.filter(|_| is_rotated_by_rule(key)) {
            rules.check_rotation_period(period.ms).map_err(|rule| rule.to_string())?;
        }

        update.rotation_period = new_period_ms.map(period::from_ms);
        update.deletion_protected = entry.protected.filter(|wanted| *wanted != key.deletion_protected);
    } else {
        check_new_key(entry, algorithm, rules)?;
        let mut request = build_creation(name, entry, algorithm);
        // A signing key can get a rotation period only after it has a next version. So set the period in a later update.
        if is_signing_key {
            update.rotation_period = request.rotation_period.take().filter(|period| period.seconds > 0);
        }

        let in_hsm = entry.protection == Some(Protection::Hsm);
        let protection = if in_hsm { v1::ProtectionLevel::Hsm } else { v1::ProtectionLevel::Software };
        let description = format!("create the key {short} ({})", describe_new_key(&request, in_hsm));
        changes.push((Change::CreateKey(request, protection), description));
    }

    if let Some(period_ms) = new_period_ms.filter(|ms| *ms > 0) {
        let in_hsm = current.map_or(entry.protection == Some(Protection::Hsm), is_in_hsm);
        if in_hsm || !(is_signing_key || algorithm.names_version_in_outputs()) {
            return Err("this kind of key cannot rotate on a schedule; remove rotate_every".into());
        }
        rules.check_rotation_period(period_ms).map_err(|rule| rule.to_string())?;

        let has_next =
            current.is_some_and(|key| key.versions.iter().any(|version| version.number > key.primary_version));
        if is_signing_key && !has_next {
            changes.push((Change::PrepareKey(name.to_owned()), format!("give the key {short} a next version")));
        }
    }

    let settings = describe_settings(update.rotation_period, update.deletion_protected);
    if !settings.is_empty() {
        changes.push((Change::UpdateKey(update), format!("update the key {short} ({})", settings.join(", "))));
    }
    Ok(changes)
}

fn check_fixed_settings(key: &v1::Key, entry: &KeyEntry) -> Result<(), String> {
    if is_deleted(key) {
        return Err(
            "it was destroyed, or is scheduled for destruction; remove it from the file, or see `claviger key \
             restore`"
                .into(),
        );
    }

    let wait_ms = period::to_ms(key.destroy_scheduled_duration);
    let protection = if is_in_hsm(key) { Protection::Hsm } else { Protection::Software };
    let actual = if entry.algorithm.as_ref().is_some_and(|name| name.value.0 as i32 != key.algorithm) {
        format!("algorithm = {:?}", algorithm_label(key.algorithm))
    } else if entry.protection.is_some_and(|wanted| wanted != protection) {
        format!("protection = {:?}", if is_in_hsm(key) { "hsm" } else { "software" })
    } else if entry.exportable.is_some_and(|wanted| wanted != key.exportable) {
        format!("exportable = {}", key.exportable)
    } else if entry.imported.is_some_and(|wanted| wanted != is_imported(key)) {
        format!("imported = {}", is_imported(key))
    } else if entry.destroy_after.is_some_and(|wanted| wanted.ms != wait_ms) {
        format!("destroy_after = {}", period::to_toml(wait_ms))
    } else {
        return Ok(());
    };
    Err(format!("it has {actual}, which cannot change; correct the file, or add a key with another name"))
}

/// Checks that `apply` can create the key, and that the key policy allows the key. The nodes check the policy too, but this check
/// lets `diff` show the refusal before the change to the file is merged.
fn check_new_key(entry: &KeyEntry, algorithm: Algorithm, rules: KeyRules) -> Result<(), String> {
    if entry.imported == Some(true) || algorithm.is_transit() {
        return Err("it does not exist, and `apply` cannot import it; see `claviger key import`".into());
    }

    let properties = KeyProperties {
        algorithm,
        is_exportable: entry.exportable == Some(true),
        is_imported: false,
        is_in_hsm: entry.protection == Some(Protection::Hsm),
    };
    let period = entry.rotate_every.filter(|_| algorithm == Algorithm::Aes256Gcm);
    let broken: Option<BrokenRule> = (rules.find_rules_broken_by_key(properties).next())
        .or_else(|| rules.check_rotation_period(period?.ms).err())
        .or_else(|| rules.check_destroy_wait(entry.destroy_after?.ms).err());
    broken.map_or(Ok(()), |rule| Err(rule.to_string()))
}

fn build_creation(name: &str, entry: &KeyEntry, algorithm: Algorithm) -> v1::CreateKeyRequest {
    v1::CreateKeyRequest {
        name: name.to_owned(),
        algorithm: algorithm as i32,
        rotation_period: entry.rotate_every.map(|period| period::from_ms(period.ms)),
        destroy_scheduled_duration: entry.destroy_after.map(|wait| period::from_ms(wait.ms)),
        deletion_protected: entry.protected == Some(true),
        exportable: entry.exportable == Some(true),
        ..Default::default()
    }
}

fn describe_new_key(request: &v1::CreateKeyRequest, in_hsm: bool) -> String {
    let mut parts = vec![algorithm_label(request.algorithm)];
    parts.extend(in_hsm.then(|| "in the HSM".to_owned()));
    parts.extend(request.exportable.then(|| "exportable".to_owned()));
    parts.extend(request.destroy_scheduled_duration.map(|wait| format!("destroy after {}", period::to_text(wait))));
    parts.extend(describe_settings(request.rotation_period, request.deletion_protected.then_some(true)));
    parts.join(", ")
}

fn describe_settings(rotation_period: Option<prost_types::Duration>, is_protected: Option<bool>) -> Vec<String> {
    let rotation = rotation_period.map(|period| match period.seconds {
        0 => "no rotation".to_owned(),
        _ => format!("rotate every {}", period::to_text(period)),
    });
    let protection = is_protected.map(|is_on| if is_on { "protected" } else { "not protected" }.to_owned());
    rotation.into_iter().chain(protection).collect()
}
