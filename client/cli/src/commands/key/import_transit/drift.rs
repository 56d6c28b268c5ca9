//! Compares one key on both servers, version by version, and says how to bring the two copies back in sync.

use super::mark::has_imported_version;
use super::plan::OldKey;
use crate::display::{shell_quote, version_state_label};
use claviger_client::v1;
use claviger_core::keys::key::MIN_ENCRYPTION_LABEL;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const TAKE_BACK: &str = "take the key back as docs/migrating.md says under \"Roll back\"";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DriftKind {
    MissingHere,
    RetiredThere,
    OnlyHere,
    OtherMaterial,
    ErasedThere,
    DisabledThere,
    RetiredHere,
    DisabledHere,
    DestroyedHere,
}

/// One difference in how the old server and this cluster handle the same key.
#[derive(Debug)]
pub struct Drift {
    pub kind: DriftKind,
    pub versions: Vec<u32>,
    /// Describes the difference, and tells the user how to fix it.
    pub message: String,
}

/// Maps a version number to true if both servers hold the same secret. The result comes from an import or from comparing public keys.
/// Versions without an entry are compared by their dates and origins.
pub type MaterialMatches = BTreeMap<u32, bool>;

impl DriftKind {
    pub fn is_fixed_by_import(self) -> bool {
        matches!(self, DriftKind::MissingHere | DriftKind::RetiredThere)
    }

    /// Returns the name of this kind of drift. Do not change the names: scripts rely on them.
    fn label(self) -> &'static str {
        match self {
            DriftKind::MissingHere => "missing_here",
            DriftKind::RetiredThere => "retired_there",
            DriftKind::OnlyHere => "only_here",
            DriftKind::OtherMaterial => "other_material",
            DriftKind::ErasedThere => "erased_there",
            DriftKind::DisabledThere => "disabled_there",
            DriftKind::RetiredHere => "retired_here",
            DriftKind::DisabledHere => "disabled_here",
            DriftKind::DestroyedHere => "destroyed_here",
        }
    }

    /// Returns None if `versions` is empty. `describe` receives the versions as text, such as "versions 1-3".
    fn for_versions(self, versions: Vec<u32>, describe: impl FnOnce(String) -> String) -> Option<Drift> {
        (!versions.is_empty()).then(|| Drift { kind: self, message: describe(name_versions(&versions)), versions })
    }
}

impl Drift {
    pub fn to_json(&self) -> Value {
        json!({ "kind": self.kind.label(), "versions": self.versions, "message": self.message })
    }
}

/// Returns the versions that are usable on the old server, but were never copied to this cluster.
pub fn list_missing_versions(old: &OldKey, here: Option<&v1::Key>) -> Vec<u32> {
    let mut missing = old.list_usable_versions();
    missing.retain(|number| here.is_none_or(|key| key.versions.iter().all(|version| version.number != *number)));
    missing
}

pub fn find_missing_versions(old: &OldKey, here: Option<&v1::Key>) -> Option<Drift> {
    DriftKind::MissingHere.for_versions(list_missing_versions(old, here), |versions| {
        format!("Claviger lacks {versions}, and cannot read values that the old server wrote with them; import the key with --yes")
    })
}

/// Returns the drift for a key that the old server does not have.
pub fn find_key_only_here(here: &v1::Key) -> Option<Drift> {
    let name = shell_quote(&here.name);
    let stored = select_versions(here, |version| !is_erased(version));

    if has_imported_version(here) {
        return DriftKind::ErasedThere.for_versions(stored, |_| {
            format!(
                "the key was erased on the old server, or came from elsewhere, and still exists here; if its data must become \
                 unreadable, run {}; otherwise {TAKE_BACK}",
                suggest_destruction(here, "--all")
            )
        });
    }

    DriftKind::OnlyHere.for_versions(stored, |_| {
        format!(
            "the key exists only here, so the old server cannot read its values; keep its programs on Claviger and list only the \
             other keys in this command, or run `claviger key disable {name}`"
        )
    })
    .filter(|_| is_enabled_key(here))
}

pub fn compare_key(old: &OldKey, here: &v1::Key, matches: &MaterialMatches) -> Vec<Drift> {
    // The other comparisons mean nothing for two different keys.
    if let Some(drift) = find_other_material(old, here, matches) {
        return vec![drift];
    }
    if old.soft_deleted {
        return Vec::from_iter(find_soft_deletion(here));
    }

    let found = [
        find_missing_versions(old, Some(here)),
        find_versions_only_here(old, here),
        find_trimmed_versions(old, here),
        find_versions_retired_there(old, here),
        find_raised_encryption_minimum(old, here),
        find_versions_retired_here(old, here),
        find_disabled_versions(old, here),
        find_scheduled_destruction(old, here),
        find_destroyed_versions(old, here),
    ];
    found.into_iter().flatten().collect()
}

/// Returns true if custodians have restored this version on the old server from a backup. The creation dates must match, because such a
/// backup preserves them.
pub fn is_taken_back(old: &OldKey, version: &v1::KeyVersion) -> bool {
    let is_in_backup = old.restore_info.as_ref().is_some_and(|restored| version.number <= restored.version);
    is_in_backup && old.creation_seconds(version.number).is_none_or(|there| there == creation_seconds(version))
}

pub fn creation_seconds(version: &v1::KeyVersion) -> u64 {
    version.create_time.and_then(|time| time.seconds.try_into().ok()).unwrap_or(0)
}

/// Returns the message for `versions` that exist on both servers, but with different secrets.
pub fn describe_conflict(versions: &str, is_imported: bool) -> String {
    if is_imported {
        return format!(
            "another key has this name here: the secret of {versions} differs, so the old server may have created the key again; \
             copy it into another --tenant"
        );
    }
    format!(
        "both servers have rotated this key, so the secret of {versions} differs; stop encrypting on the old server, and copy \
         the key into another --tenant to decrypt the old server's ciphertexts"
    )
}

fn find_other_material(old: &OldKey, here: &v1::Key, matches: &MaterialMatches) -> Option<Drift> {
    let differs = |version: &&v1::KeyVersion| match matches.get(&version.number) {
        Some(is_same) => !is_same,
        // An imported version counts as different only if its creation date is later on the old server. A later date in this cluster is
        // normal, because release 0.5.0 gave each imported version the date of the import.
        None if version.imported => {
            old.creation_seconds(version.number).is_some_and(|there| there > creation_seconds(version))
        }
        None => !is_taken_back(old, version),
    };
    let shared = here.versions.iter().filter(|version| old.has_usable_version(version.number));
    let different = Vec::from_iter(shared.filter(differs));

    let is_imported = different.iter().any(|version| version.imported);
    let numbers = Vec::from_iter(different.iter().map(|version| version.number));
    DriftKind::OtherMaterial.for_versions(numbers, |versions| describe_conflict(&versions, is_imported))
}

fn find_soft_deletion(here: &v1::Key) -> Option<Drift> {
    let working = select_versions(here, |version| is_working(here, version));

    DriftKind::DisabledThere.for_versions(working, |_| {
        format!(
            "the key is soft-deleted on the old server, but works here; restore it there, or run `claviger key disable {}`",
            shell_quote(&here.name)
        )
    })
}

fn find_versions_only_here(old: &OldKey, here: &v1::Key) -> Option<Drift> {
    let is_unknown_there = |number| number >= old.min_decryption_version && !old.has_usable_version(number);
    let only_here = select_versions(here, |version| is_unknown_there(version.number) && is_enabled(version));

    DriftKind::OnlyHere.for_versions(only_here, |versions| {
        format!(
            "the old server lacks {versions}, and cannot read values that Claviger wrote with them; do not rotate the key there; \
             move all its programs to Claviger, or {TAKE_BACK}"
        )
    })
}

fn find_trimmed_versions(old: &OldKey, here: &v1::Key) -> Option<Drift> {
    let trimmed = select_versions(here, |version| version.number < old.min_available_version && !is_erased(version));
    let destroy = suggest_destruction(here, &format_version_option(&trimmed));

    DriftKind::ErasedThere.for_versions(trimmed, |versions| {
        format!("the old server has trimmed {versions}, which Claviger still holds; to erase such data here too, run {destroy}")
    })
}

fn find_versions_retired_there(old: &OldKey, here: &v1::Key) -> Option<Drift> {
    let lowest = old.min_decryption_version;
    let retired = select_versions(here, |version| version.number < lowest && is_working(here, version));

    DriftKind::RetiredThere.for_versions(retired, |versions| match here.primary_version < lowest {
        true => format!(
            "the old server refuses every value that Claviger creates, because its min_decryption_version is {lowest}; lower that \
             setting to {}, and import the key with --yes",
            here.primary_version
        ),
        false => format!(
            "the old server refuses {versions}, because its min_decryption_version is {lowest}; an import with --yes sets the \
             same minimum here"
        ),
    })
}

/// Finds versions that can encrypt in this cluster, but are below the old server's `min_encryption_version`. Skips the versions that no
/// longer decrypt on the old server, because they are already reported as retired.
fn find_raised_encryption_minimum(old: &OldKey, here: &v1::Key) -> Option<Drift> {
    let lowest_here: u32 = here.labels.get(MIN_ENCRYPTION_LABEL).and_then(|value| value.parse().ok()).unwrap_or(0);
    let refused = lowest_here.max(old.min_decryption_version)..old.min_encryption_version;
    let versions = select_versions(here, |version| refused.contains(&version.number) && is_working(here, version));

    DriftKind::RetiredThere.for_versions(versions, |versions| {
        format!(
            "the old server no longer writes with {versions}, because its min_encryption_version is {}; an import with --yes sets \
             the same minimum here",
            old.min_encryption_version
        )
    })
}

fn find_versions_retired_here(old: &OldKey, here: &v1::Key) -> Option<Drift> {
    let mut retired = old.list_usable_versions();
    retired.retain(|number| *number < here.min_decrypt_version);

    DriftKind::RetiredHere.for_versions(retired, |versions| {
        let writes_refused = here.min_decrypt_version > old.latest_version;
        format!(
            "Claviger refuses {versions}, which the old server still {}; run `claviger key update {} --min-decrypt-version {}`{}",
            if writes_refused { "writes" } else { "reads" },
            shell_quote(&here.name),
            old.usable_versions().start(),
            if writes_refused { "" } else { ", or raise min_decryption_version there" },
        )
    })
}

fn find_disabled_versions(old: &OldKey, here: &v1::Key) -> Option<Drift> {
    let is_usable = |version: &v1::KeyVersion| is_enabled_key(here) && is_enabled(version);
    let is_disabled = |version: &v1::KeyVersion| !is_usable(version) && !is_erased(version);
    let disabled = select_versions(here, |version| old.has_usable_version(version.number) && is_disabled(version));
    let option = if is_enabled_key(here) { format!(" {}", format_version_option(&disabled)) } else { String::new() };

    DriftKind::DisabledHere.for_versions(disabled, |versions| {
        format!(
            "Claviger has disabled {versions}, which the old server still serves; run `claviger key enable {}{option}`, or stop \
             using the same versions on the old server",
            shell_quote(&here.name)
        )
    })
}

fn find_scheduled_destruction(old: &OldKey, here: &v1::Key) -> Option<Drift> {
    let is_scheduled = |version: &v1::KeyVersion| version.state() == v1::KeyVersionState::DestroyScheduled;
    let scheduled = select_versions(here, |version| old.has_usable_version(version.number) && is_scheduled(version));
    let option =
        if scheduled.len() == here.versions.len() { "--all".into() } else { format_version_option(&scheduled) };

    DriftKind::DestroyedHere.for_versions(scheduled, |versions| {
        format!(
            "Claviger will destroy {versions}, which the old server still serves; run `claviger key restore {} {option} \
             --enable`, or trim or delete the key there too",
            shell_quote(&here.name)
        )
    })
}

fn find_destroyed_versions(old: &OldKey, here: &v1::Key) -> Option<Drift> {
    let destroyed = select_versions(here, |version| old.has_usable_version(version.number) && is_destroyed(version));

    DriftKind::DestroyedHere.for_versions(destroyed, |versions| {
        format!(
            "Claviger has destroyed {versions}, which the old server still serves; trim or delete the key there too, or copy it \
             into another --tenant"
        )
    })
}

fn suggest_destruction(key: &v1::Key, option: &str) -> String {
    let name = shell_quote(&key.name);
    let destroy = format!("`claviger key destroy {name} {option}`");
    if key.deletion_protected {
        format!("`claviger key update {name} --protected=false` and {destroy}")
    } else {
        destroy
    }
}

fn select_versions(key: &v1::Key, is_wanted: impl Fn(&v1::KeyVersion) -> bool) -> Vec<u32> {
    key.versions.iter().filter(|version| is_wanted(version)).map(|version| version.number).collect()
}

pub fn is_working(key: &v1::Key, version: &v1::KeyVersion) -> bool {
    is_enabled_key(key) && is_enabled(version) && version.number >= key.min_decrypt_version
}

fn is_enabled_key(key: &v1::Key) -> bool {
    key.state() != v1::KeyState::Disabled
}

fn is_enabled(version: &v1::KeyVersion) -> bool {
    version_state_label(version) == "enabled"
}

pub fn is_destroyed(version: &v1::KeyVersion) -> bool {
    version.state() == v1::KeyVersionState::Destroyed
}

fn is_erased(version: &v1::KeyVersion) -> bool {
    is_destroyed(version) || version.state() == v1::KeyVersionState::DestroyScheduled
}

/// Formats consecutive numbers as ranges, such as "1-3" and "7". `numbers` must be in ascending order.
pub fn format_runs(numbers: &[u32]) -> Vec<String> {
    let format_run = |run: &[u32]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    };
    numbers.chunk_by(|lower, higher| higher - lower == 1).map(format_run).collect()
}

pub fn name_versions(numbers: &[u32]) -> String {
    let noun = if numbers.len() == 1 { "version" } else { "versions" };
    format!("{noun} {}", format_runs(numbers).join(", "))
}

/// Formats only the first range, because the option accepts one range. The next run of the command shows the next range.
fn format_version_option(numbers: &[u32]) -> String {
    format!("--version {}", format_runs(numbers).first().map_or("", String::as_str))
}

#[cfg(test)]
mod tests {
    use super::DriftKind::*;
    use super::*;

    const DATE: i64 = 1_600_000_000;

    /// With two versions, unless `fields` say otherwise.
    fn old_key(fields: Value) -> OldKey {
        let mut metadata =
            json!({ "latest_version": 2, "min_decryption_version": 1, "keys": { "1": DATE, "2": DATE } });
        metadata.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        serde_json::from_value(metadata).unwrap()
    }

    fn key_here(change: impl FnOnce(&mut v1::Key)) -> v1::Key {
        let create_time = Some(prost_types::Timestamp { seconds: DATE, nanos: 0 });
        let version = |number| v1::KeyVersion { number, create_time, imported: true, ..Default::default() };
        let mut key = v1::Key { versions: vec![version(1), version(2)], primary_version: 2, ..Default::default() };
        change(&mut key);
        key
    }

    fn compare(old: Value, here: &v1::Key) -> Vec<(DriftKind, Vec<u32>)> {
        let found = compare_key(&old_key(old), here, &MaterialMatches::new());
        found.into_iter().map(|drift| (drift.kind, drift.versions)).collect()
    }

    #[test]
    fn only_a_later_date_on_the_old_server_means_another_key() {
        let here = key_here(|_| {});

        assert_eq!(compare(json!({ "keys": { "1": DATE - 500, "2": DATE } }), &here), []);
        assert_eq!(compare(json!({ "keys": { "1": DATE + 1, "2": DATE } }), &here), [(OtherMaterial, vec![1])]);
    }

    #[test]
    fn a_comparison_of_the_secrets_overrules_the_dates() {
        let old = old_key(json!({ "keys": { "1": DATE + 1, "2": DATE } }));
        let found = compare_key(&old, &key_here(|_| {}), &[(1, true), (2, false)].into());

        assert_eq!(found[0].versions, [2]);
    }

    #[test]
    fn a_version_that_was_generated_here_is_the_same_only_after_a_restore() {
        let here = key_here(|key| key.versions[1].imported = false);
        let other = [(OtherMaterial, vec![2])];

        assert_eq!(compare(json!({}), &here), other);
        assert_eq!(compare(json!({ "restore_info": { "version": 1 } }), &here), other);
        assert_eq!(
            compare(json!({ "restore_info": { "version": 2 }, "keys": { "1": DATE, "2": DATE - 1 } }), &here),
            other
        );
        assert_eq!(compare(json!({ "restore_info": { "version": 2 } }), &here), []);
    }

    #[test]
    fn a_gap_in_the_numbers_is_no_missing_version() {
        let here = key_here(|key| key.versions[1].number = 54_301);

        assert_eq!(compare(json!({ "latest_version": 54_301, "keys": { "1": DATE, "54301": DATE } }), &here), []);
    }

    #[test]
    fn a_destroyed_version_is_drift_until_the_old_server_retires_it() {
        let here = key_here(|key| key.versions[0].set_state(v1::KeyVersionState::Destroyed));

        assert_eq!(compare(json!({}), &here), [(DestroyedHere, vec![1])]);
        assert_eq!(compare(json!({ "min_decryption_version": 2, "min_available_version": 2 }), &here), []);
    }

    #[test]
    fn names_runs_of_versions() {
        assert_eq!(name_versions(&[4]), "version 4");
        assert_eq!(name_versions(&[1, 2, 3, 7, 9, 10]), "versions 1-3, 7, 9-10");
    }
}
