//! Checks that a version number always names the same key material, and that a version encrypts only after it is
//! committed. A signing key's new version signs only after it has been the next one.

use super::{Invariant, Violations};
use claviger_core::keys::key::KeyRecord;
use claviger_core::name::{KeyId, MaterialId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Remembers every key version that any response has shown.
pub struct KeyVersionChecker {
    violations: Arc<Violations>,
    known: Mutex<KnownVersions>,
}

#[derive(Default)]
struct KnownVersions {
    /// The id of each key of the run, and the key of each id.
    ids: BTreeMap<u64, KeyId>,
    keys: BTreeMap<KeyId, u64>,
    /// The material of each version, and the version of each material.
    materials: BTreeMap<(KeyId, u32), MaterialId>,
    versions: BTreeMap<MaterialId, (KeyId, u32)>,
}

impl KeyVersionChecker {
    /// A checker that has observed nothing yet.
    pub fn new(violations: Arc<Violations>) -> Self {
        KeyVersionChecker { violations, known: Mutex::default() }
    }

    /// Checks a key record from a response. `key` is the key's number in this run.
    pub fn check_key_record_versions_consistent(&self, key: u64, record: &KeyRecord) {
        let mut problems = self.known.lock().record_versions_and_find_conflicts(key, record);
        if !record.versions.is_sorted_by(|a, b| a.number < b.number) {
            problems.push("its version numbers do not ascend".into());
        }
        if record.versions.last().map(|version| version.number) != Some(record.primary) {
            problems.push(format!("its primary, {}, is not its newest version", record.primary));
        }
        self.count_check_and_report_problems(key, &problems);
    }

    /// Checks a key whose newest version may be only prepared, and whose earlier versions may have been lost in a recovery.
    pub fn check_numbers_keep_their_material(&self, key: u64, record: &KeyRecord) {
        let problems = self.known.lock().record_versions_and_find_conflicts(key, record);
        self.count_check_and_report_problems(key, &problems);
    }

    /// Checks an encryption. `committed` is the key in the responding node's applied state, at the moment of the
    /// response.
    pub fn check_encrypted_with_committed_version(
        &self,
        key: u64,
        id: KeyId,
        version: u32,
        material: MaterialId,
        committed: Option<&KeyRecord>,
    ) {
        let mut problems = Vec::new();
        problems.extend(self.known.lock().record_version_and_find_conflict(key, id, version, material));
        match committed.map(|record| (record.id == id, record.find_version(version), record.primary)) {
            None => problems.push(format!("version {version} encrypted, but no key is committed")),
            Some((false, ..)) => problems.push(format!("{id} encrypted, but another key is committed")),
            Some((true, None, primary)) => {
                problems.push(format!("version {version} encrypted, but {primary} is the newest that is committed"));
            }
            Some((true, Some(committed), primary)) => {
                if committed.material != material || version > primary {
                    problems.push(format!("version {version} encrypted with {material}, committed is {committed:?}"));
                }
            }
        }
        self.count_check_and_report_problems(key, &problems);
    }

    /// Checks one rotation of a signing key that has a next version.
    pub fn check_next_version_became_primary(&self, before: &KeyRecord, after: &KeyRecord) {
        let (next, newest) = (before.versions.last(), after.versions.last().map_or(0, |newest| newest.number));
        let holds = after.find_version(after.primary) == next && newest > after.primary;
        self.violations.report_unless(Invariant::UniqueVersions, holds, || {
            format!("a rotation makes version {} of {newest} primary, but the next one was {next:?}", after.primary)
        });
    }

    /// Checks the version of a signature. `key` is current, and `requested` is 0 for its primary version.
    pub fn check_signed_with_allowed_version(&self, key: &KeyRecord, requested: u32, signed: u32) {
        let holds = signed <= key.primary && signed == if requested == 0 { key.primary } else { requested };
        self.violations.report_unless(Invariant::UniqueVersions, holds, || {
            format!("version {signed} signs a request for version {requested}, and the primary is {}", key.primary)
        });
    }

    fn count_check_and_report_problems(&self, key: u64, problems: &[String]) {
        self.violations.report_unless(Invariant::UniqueVersions, problems.is_empty(), || {
            format!("key {key}: {}", problems.join("; "))
        });
    }
}

impl KnownVersions {
    fn record_versions_and_find_conflicts(&mut self, key: u64, record: &KeyRecord) -> Vec<String> {
        let versions = record.versions.iter();
        versions
            .filter_map(|version| {
                self.record_version_and_find_conflict(key, record.id, version.number, version.material)
            })
            .collect()
    }

    /// Records a version. Returns the problem if it contradicts an earlier observation.
    fn record_version_and_find_conflict(
        &mut self,
        key: u64,
        id: KeyId,
        version: u32,
        material: MaterialId,
    ) -> Option<String> {
        let (first_id, first_key) = (*self.ids.entry(key).or_insert(id), *self.keys.entry(id).or_insert(key));
        if (first_id, first_key) != (id, key) {
            return Some(format!("its id is {id}; it was {first_id}, and {id} was of key {first_key}"));
        }
        let first = *self.materials.entry((id, version)).or_insert(material);
        if first != material {
            return Some(format!("version {version} has material {material}, but had {first}"));
        }
        let (other, number) = *self.versions.entry(material).or_insert((id, version));
        ((other, number) != (id, version))
            .then(|| format!("version {version} has material {material}, which is that of version {number} of {other}"))
    }
}

#[cfg(test)]
mod tests {
    use super::super::linearizable::fixtures::key_record;
    use super::super::run_with_empty_violations;
    use super::*;
    use claviger_core::keys::key::KeyVersion;

    /// The number of violations after a valid history of two keys, followed by `then`.
    fn count_violations_after(then: impl FnOnce(&KeyVersionChecker)) -> usize {
        run_with_empty_violations(|violations| {
            let versions = KeyVersionChecker::new(violations.clone());
            [(1, key_record(1, 1, 0)), (1, key_record(1, 2, 0)), (2, key_record(2, 1, 0))].iter().for_each(
                |(key, record)| {
                    versions.check_key_record_versions_consistent(*key, record);
                },
            );
            then(&versions);
            assert!(violations.to_vec().iter().all(|b| b.invariant == Invariant::UniqueVersions));
            assert!(violations.check_counts()[&Invariant::UniqueVersions] >= 3);
            violations.to_vec().len()
        })
    }

    fn key_record_with_edited_versions(change: impl FnOnce(&mut Vec<KeyVersion>)) -> KeyRecord {
        let mut record = key_record(1, 3, 0);
        change(&mut record.versions);
        record
    }

    #[test]
    fn version_number_must_keep_its_material() {
        assert_eq!(
            count_violations_after(
                |v| v.check_key_record_versions_consistent(1, &key_record_with_edited_versions(|_| ()))
            ),
            0
        );
        let other = MaterialId([0xee; 8]);
        assert_eq!(
            count_violations_after(|v| v.check_key_record_versions_consistent(
                1,
                &key_record_with_edited_versions(|list| list[1].material = other)
            )),
            1,
            "another material"
        );
        assert_eq!(
            count_violations_after(|v| v.check_key_record_versions_consistent(
                1,
                &key_record_with_edited_versions(|list| list[2].material = list[0].material)
            )),
            1,
            "a shared one"
        );
        assert_eq!(
            count_violations_after(
                |v| v.check_key_record_versions_consistent(1, &key_record_with_edited_versions(|list| list.swap(0, 1)))
            ),
            1,
            "out of order"
        );
        assert_eq!(
            count_violations_after(|v| v.check_key_record_versions_consistent(
                1,
                &KeyRecord { primary: 2, ..key_record_with_edited_versions(|_| ()) }
            )),
            1,
            "an old primary"
        );
        assert_eq!(
            count_violations_after(|v| v.check_key_record_versions_consistent(2, &key_record(1, 2, 0))),
            1,
            "another key's id"
        );
    }

    #[test]
    fn only_a_committed_version_encrypts() {
        let key = key_record(1, 2, 0);
        let (id, material) = (key.id, key.versions[1].material);
        assert_eq!(
            count_violations_after(|v| v.check_encrypted_with_committed_version(1, id, 2, material, Some(&key))),
            0
        );
        assert_eq!(
            count_violations_after(|v| v.check_encrypted_with_committed_version(
                1,
                id,
                2,
                material,
                Some(&key_record(1, 3, 0))
            )),
            0,
            "it was rotated meanwhile"
        );
        assert_eq!(
            count_violations_after(|v| v.check_encrypted_with_committed_version(
                1,
                id,
                2,
                material,
                Some(&key_record(1, 1, 0))
            )),
            1,
            "before it is committed"
        );
        assert_eq!(
            count_violations_after(|v| v.check_encrypted_with_committed_version(1, id, 2, material, None)),
            1,
            "no key"
        );
        assert_eq!(
            count_violations_after(|v| v.check_encrypted_with_committed_version(
                1,
                id,
                2,
                key.versions[0].material,
                Some(&key)
            )),
            1,
            "another's material"
        );
        assert_eq!(
            count_violations_after(|v| v.check_encrypted_with_committed_version(
                1,
                id,
                2,
                material,
                Some(&key_record(2, 2, 0))
            )),
            1,
            "another key"
        );
    }

    #[test]
    fn version_that_signs_before_it_was_the_next_one_is_a_violation() {
        let prepared = |primary| KeyRecord { primary, ..key_record(1, primary + 1, 0) };
        for (after, violations) in [(prepared(2), 0), (key_record(1, 3, 0), 1), (key_record(1, 2, 0), 1)] {
            let check = |versions: &KeyVersionChecker| versions.check_next_version_became_primary(&prepared(1), &after);
            assert_eq!(count_violations_after(check), violations, "{after:?}");
        }
        for (requested, signed, violations) in [(0, 2, 0), (1, 1, 0), (3, 3, 1), (0, 3, 1), (1, 2, 1)] {
            let check = |versions: &KeyVersionChecker| {
                versions.check_signed_with_allowed_version(&prepared(2), requested, signed)
            };
            assert_eq!(count_violations_after(check), violations, "{requested} {signed}");
        }
    }
}
