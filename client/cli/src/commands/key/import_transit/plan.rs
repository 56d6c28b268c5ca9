//! Uses metadata to decide how a key of the old server is imported, or why it cannot be imported.

use super::drift::{is_destroyed, is_taken_back, list_missing_versions};
use super::mark::has_imported_version;
use crate::display::{algorithm_label, quote_unless_plain};
use claviger_client::v1;
use claviger_core::algorithm::{Algorithm, Family, RsaScheme, TransitCipher, TransitMode};
use claviger_core::codec::Canonical;
use claviger_core::decide::VersionId;
use claviger_core::keys::key::VERSIONS_MAX;
use claviger_core::keys::rules::{KeyProperties, KeyRules};
use claviger_core::name::{KeyId, KeyName};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

const NAME_TAKEN: &str = "another key has this name here; copy it into another --tenant";

/// A key's metadata, as the old server returns it for the path `keys/KEY`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct OldKey {
    #[serde(rename = "type")]
    pub key_type: String,
    pub derived: bool,
    kdf: String,
    pub convergent_encryption: bool,
    /// The version of the convergent encryption scheme. The old server reports -1 for keys that were created with version 3.
    convergent_encryption_version: i32,
    exportable: bool,
    pub allow_plaintext_backup: bool,
    /// Set only for a key that was imported into the old server.
    pub imported_key_allow_rotation: Option<bool>,
    pub restore_info: Option<RestoreInfo>,
    pub soft_deleted: bool,
    pub deletion_allowed: bool,
    pub latest_version: u32,
    pub min_available_version: u32,
    pub min_decryption_version: u32,
    pub min_encryption_version: u32,
    /// In seconds.
    pub auto_rotate_period: u64,
    pub key_size: u32,
    /// Maps each version number to its metadata: the creation time in seconds for a symmetric key, or a JSON object for an asymmetric
    /// key. Keys of the type `hmac` do not have this field.
    keys: Option<BTreeMap<u32, Value>>,
    /// Only Claviger sends this field. If it is present, the "old server" is in fact a Claviger node.
    protection_level: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct RestoreInfo {
    /// The latest version in the backup.
    pub version: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RsaUse {
    Sign,
    Decrypt,
}

pub struct KeyPlan {
    pub name: KeyName,
    pub algorithm: Algorithm,
    pub id: KeyId,
    /// The key that an earlier run has created.
    pub existing: Option<v1::Key>,
}

/// Why a key cannot move.
#[derive(Debug, PartialEq, Eq)]
pub struct Obstacle {
    pub reason: String,
    /// True if the user must make the key exportable on the old server. False if the key could not be imported even then: making a key
    /// exportable cannot be undone, so the user must not be asked to do it in vain.
    pub needs_exportable: bool,
    /// The algorithm that the key will have here once it is exportable. None if that is not known.
    pub algorithm: Option<Algorithm>,
}

impl RsaUse {
    pub fn flag(self) -> &'static str {
        match self {
            RsaUse::Sign => "--rsa-sign",
            RsaUse::Decrypt => "--rsa-decrypt",
        }
    }

    fn of_algorithm(algorithm: Algorithm) -> Option<RsaUse> {
        match algorithm.family() {
            Family::Rsa(RsaScheme::Oaep, ..) => Some(RsaUse::Decrypt),
            Family::Rsa(..) => Some(RsaUse::Sign),
            _ => None,
        }
    }
}

impl OldKey {
    pub fn is_from_claviger(&self) -> bool {
        self.protection_level.is_some()
    }

    /// Returns the range of versions that still decrypt. The old server does not export versions below this range.
    pub fn usable_versions(&self) -> RangeInclusive<u32> {
        self.min_decryption_version.max(1)..=self.latest_version
    }

    /// Returns true if the version is in the usable range and exists. A restored key can have gaps in its version numbers.
    pub fn has_usable_version(&self, number: u32) -> bool {
        self.usable_versions().contains(&number) && self.keys.as_ref().is_none_or(|keys| keys.contains_key(&number))
    }

    /// Returns the versions in ascending order. Truncates the list for an HMAC key that has too many versions to move.
    pub fn list_usable_versions(&self) -> Vec<u32> {
        match &self.keys {
            Some(keys) => keys.keys().copied().filter(|number| self.has_usable_version(*number)).collect(),
            None => self.usable_versions().take(VERSIONS_MAX).collect(),
        }
    }

    /// Returns the versions below `lowest_copied` that still exist on the old server, but no longer decrypt.
    pub fn retired_versions_below(&self, lowest_copied: Option<u32>) -> RangeInclusive<u32> {
        let end = self.min_decryption_version.min(lowest_copied.unwrap_or(u32::MAX));
        self.min_available_version.max(1)..=end.saturating_sub(1)
    }

    /// Returns seconds since 1970, or None if the old server shows no date.
    pub fn creation_seconds(&self, number: u32) -> Option<u64> {
        let version = self.keys.as_ref()?.get(&number)?;
        let seconds = match version["creation_time"].as_str() {
            Some(date) => date.parse::<prost_types::Timestamp>().ok()?.seconds.try_into().ok(),
            None => version.as_u64(),
        };
        seconds.filter(|seconds| *seconds > 0)
    }

    pub fn public_key(&self, number: u32) -> Option<&str> {
        self.keys.as_ref()?.get(&number)?["public_key"].as_str()
    }

    pub fn has_certificate_chain(&self) -> bool {
        let has_chain = |version: &Value| version["certificate_chain"].as_str().is_some_and(|chain| !chain.is_empty());
        self.keys.iter().flat_map(BTreeMap::values).any(has_chain)
    }

    /// True for a key that Claviger generated and that custodians restored on the old server. Nothing can be imported into such a
    /// key.
    pub fn is_copy_of_generated_key(&self, here: &v1::Key) -> bool {
        let mut shared = here.versions.iter().filter(|version| self.has_usable_version(version.number));
        let has_algorithm =
            |rsa_use| self.choose_algorithm(rsa_use).is_ok_and(|chosen| chosen as i32 == here.algorithm);

        !has_imported_version(here)
            && (has_algorithm(RsaUse::Sign) || has_algorithm(RsaUse::Decrypt))
            && self.restore_info.is_some()
            && list_missing_versions(self, Some(here)).is_empty()
            && shared.all(|version| is_taken_back(self, version))
    }

    pub fn is_asymmetric(&self) -> bool {
        self.is_rsa() || self.key_type == "ed25519" || self.key_type.starts_with("ecdsa-")
    }

    pub fn is_rsa(&self) -> bool {
        self.key_type.starts_with("rsa-")
    }

    fn choose_algorithm(&self, rsa_use: RsaUse) -> Result<Algorithm, String> {
        let algorithm = match (self.key_type.as_str(), rsa_use) {
            ("aes128-gcm96", _) => return self.choose_mode(TransitCipher::Aes128Gcm),
            ("aes256-gcm96", _) => return self.choose_mode(TransitCipher::Aes256Gcm),
            ("chacha20-poly1305", _) => return self.choose_mode(TransitCipher::ChaCha20Poly1305),
            ("hmac", _) => Algorithm::TransitHmac,
            ("ed25519", _) => Algorithm::EcSignEd25519,
            ("ecdsa-p256", _) => Algorithm::EcSignP256Sha256,
            ("ecdsa-p384", _) => Algorithm::EcSignP384Sha384,
            ("ecdsa-p521", _) => Algorithm::EcSignP521Sha512,
            ("rsa-2048", RsaUse::Sign) => Algorithm::RsaSign2048,
            ("rsa-3072", RsaUse::Sign) => Algorithm::RsaSign3072,
            ("rsa-4096", RsaUse::Sign) => Algorithm::RsaSign4096,
            ("rsa-2048", RsaUse::Decrypt) => Algorithm::RsaDecryptOaep2048Sha256,
            ("rsa-3072", RsaUse::Decrypt) => Algorithm::RsaDecryptOaep3072Sha256,
            ("rsa-4096", RsaUse::Decrypt) => Algorithm::RsaDecryptOaep4096Sha256,
            ("managed_key" | "external-key", _) => {
                return Err(
                    "it is stored outside the old server; for a signing key in an HSM, see `claviger key attach`"
                        .into(),
                );
            }
            (other, _) => {
                return Err(format!("the type {} is not supported; re-encrypt its data", quote_unless_plain(other)));
            }
        };

        if self.derived {
            return Err("derived signing keys are not supported; create one key for each context".into());
        }
        Ok(algorithm)
    }

    fn choose_mode(&self, cipher: TransitCipher) -> Result<Algorithm, String> {
        if self.derived && self.kdf != "hkdf_sha256" {
            return Err(format!("its kdf {} is not supported; re-encrypt its data", quote_unless_plain(&self.kdf)));
        }
        if self.convergent_encryption && ![-1, 3].contains(&self.convergent_encryption_version) {
            let version = self.convergent_encryption_version;
            return Err(format!("version {version} of convergent encryption is not supported; re-encrypt its data"));
        }

        let mode = match (self.derived, self.convergent_encryption) {
            (false, _) => TransitMode::Plain,
            (true, false) => TransitMode::Derived,
            (true, true) => TransitMode::Convergent,
        };
        let has_mode = |algorithm: &Algorithm| algorithm.family() == Family::Transit(cipher, mode);
        Ok(Algorithm::ALL.iter().copied().find(has_mode).expect("each cipher has an algorithm for each mode"))
    }

    fn check_can_be_exported(&self) -> Result<(), String> {
        if self.soft_deleted {
            return Err("it is soft-deleted; to copy it, call keys/KEY/soft-delete-restore on the old server".into());
        }

        let count = self.keys.as_ref().map_or(self.usable_versions().count(), BTreeMap::len);
        if count > VERSIONS_MAX {
            return Err(format!(
                "it has {count} versions, and the limit is 4,096; rewrap its data, and raise min_decryption_version"
            ));
        }
        Ok(())
    }
}

impl KeyPlan {
    pub fn new(
        name: KeyName,
        old: &OldKey,
        existing: Option<&v1::Key>,
        rsa_use: Option<RsaUse>,
        rules: KeyRules,
    ) -> Result<KeyPlan, Obstacle> {
        let lasting = |reason: String| Obstacle { reason, needs_exportable: false, algorithm: None };
        if let Some(rsa_use) = rsa_use.filter(|_| !old.is_rsa()) {
            return Err(lasting(format!("{} names this key, but it is not an RSA key", rsa_use.flag())));
        }

        let existing_algorithm = existing.and_then(|key| Algorithm::from_number(key.algorithm));
        let rsa_use = rsa_use.or(existing_algorithm.and_then(RsaUse::of_algorithm));
        let algorithm = old.choose_algorithm(rsa_use.unwrap_or(RsaUse::Sign)).map_err(lasting)?;
        old.check_can_be_exported().map_err(lasting)?;
        if let Some(existing) = existing {
            check_may_be_same_key(existing, algorithm, old).map_err(lasting)?;
        }

        let is_use_open = old.is_rsa() && rsa_use.is_none();
        if existing.is_none() {
            // The algorithm of an RSA key depends on its use. Until the user chooses a use, skip the rule that limits algorithms.
            let rules = if is_use_open { KeyRules { algorithms: None, ..rules } } else { rules };
            check_policy_allows(algorithm, rules).map_err(lasting)?;
        }

        if is_use_open {
            let reason = format!(
                "an RSA key has only one use in Claviger, so choose one: --rsa-sign {0} or --rsa-decrypt {0}",
                name.key
            );
            return Err(Obstacle { reason, needs_exportable: !old.exportable, algorithm: None });
        }
        if !old.exportable {
            return Err(Obstacle {
                reason: "it is not exportable".into(),
                needs_exportable: true,
                algorithm: Some(algorithm),
            });
        }

        // Prefer the ID of the existing key. If `key import` created that key without a version number, its ID is random, not derived.
        let id =
            existing.and_then(|key| KeyId::from_bytes(&key.id).ok()).unwrap_or(VersionId::from_number(&name, 1).key);
        Ok(KeyPlan { name, algorithm, id, existing: existing.cloned() })
    }

    pub fn find_existing_version(&self, number: u32) -> Option<&v1::KeyVersion> {
        self.existing.as_ref()?.versions.iter().find(|version| version.number == number)
    }
}

fn check_policy_allows(algorithm: Algorithm, rules: KeyRules) -> Result<(), String> {
    let properties = KeyProperties { algorithm, is_imported: true, is_exportable: false, is_in_hsm: false };

    match rules.find_rules_broken_by_key(properties).next() {
        Some(rule) => Err(format!("the key policy's rule {} refuses it; see `claviger key policy`", rule.name())),
        None => Ok(()),
    }
}

/// Fails if `existing` cannot be shown to be the same key as `old`. The only proof is to import a version that both keys have.
fn check_may_be_same_key(existing: &v1::Key, algorithm: Algorithm, old: &OldKey) -> Result<(), String> {
    if !has_imported_version(existing) {
        return Err(NAME_TAKEN.into());
    }
    if existing.algorithm != algorithm as i32 {
        return Err(format!(
            "the key here has the algorithm {}; copy it into another --tenant",
            algorithm_label(existing.algorithm)
        ));
    }

    let is_shared =
        |version: &v1::KeyVersion| old.usable_versions().contains(&version.number) && !is_destroyed(version);
    if !existing.versions.iter().any(is_shared) {
        return Err(
            "it shares no version with Claviger's key of the same name; if they are the same key, lower its min_decryption_version \
             on the old server".into()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn plan_key(fields: Value) -> Result<Algorithm, Obstacle> {
        plan_key_under(KeyRules::default(), fields)
    }

    fn plan_key_under(rules: KeyRules, fields: Value) -> Result<Algorithm, Obstacle> {
        let mut metadata =
            json!({ "type": "aes256-gcm96", "exportable": true, "latest_version": 1, "min_decryption_version": 1 });
        metadata.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        let old = serde_json::from_value(metadata).unwrap();
        KeyPlan::new("tenants/transit/keys/a".parse().unwrap(), &old, None, None, rules).map(|plan| plan.algorithm)
    }

    #[test]
    fn refuses_what_the_key_policy_forbids_without_asking_for_exportable() {
        let rules = KeyRules { forbid_import: true, ..KeyRules::default() };

        for key_type in ["aes256-gcm96", "rsa-2048"] {
            let obstacle = plan_key_under(rules, json!({ "type": key_type, "exportable": false })).unwrap_err();

            assert!(obstacle.reason.contains("forbid_import"), "{obstacle:?}");
            assert!(!obstacle.needs_exportable);
        }
    }

    #[test]
    fn reads_the_date_of_each_kind_of_version() {
        let keys = json!({
            "1": 1_600_000_000, "2": { "creation_time": "2020-09-13T14:26:40.999999999+02:00" },
            "3": 0, "4": { "creation_time": "0001-01-01T00:00:00Z" }, "5": "the name of an external key",
        });
        let old: OldKey = serde_json::from_value(json!({ "keys": keys })).unwrap();

        let dates = [1, 2, 3, 4, 5, 6].map(|number| old.creation_seconds(number));
        assert_eq!(dates, [Some(1_600_000_000), Some(1_600_000_000), None, None, None, None]);
    }

    #[test]
    fn a_key_that_was_generated_here_is_recognized_only_after_a_restore() {
        let create_time = Some(prost_types::Timestamp { seconds: 500, nanos: 7 });
        let here = v1::Key {
            algorithm: Algorithm::TransitAes256Gcm as i32,
            versions: vec![v1::KeyVersion { number: 1, create_time, ..Default::default() }],
            ..Default::default()
        };
        let is_copy = |key_type: &str, date: u64, restore_info: Value| {
            let metadata =
                json!({ "type": key_type, "latest_version": 1, "keys": { "1": date }, "restore_info": restore_info });
            serde_json::from_value::<OldKey>(metadata).unwrap().is_copy_of_generated_key(&here)
        };

        assert!(is_copy("aes256-gcm96", 500, json!({ "version": 1 })));
        assert!(!is_copy("aes256-gcm96", 500, Value::Null));
        assert!(!is_copy("aes256-gcm96", 499, json!({ "version": 1 })));
        assert!(!is_copy("aes128-gcm96", 500, json!({ "version": 1 })));
    }

    /// OpenBao can no longer create most of these keys.
    #[test]
    fn refuses_old_and_foreign_formats_without_asking_for_exportable() {
        let convergent = |version| json!({ "derived": true, "kdf": "hkdf_sha256", "convergent_encryption": true, "convergent_encryption_version": version });
        assert_eq!(plan_key(convergent(-1)), Ok(Algorithm::TransitAes256GcmConvergent));
        assert_eq!(
            plan_key(json!({ "type": "hmac", "latest_version": 4096, "keys": null })),
            Ok(Algorithm::TransitHmac)
        );

        for (mut fields, reason) in [
            (convergent(0), "version 0 of convergent"),
            (convergent(1), "version 1 of convergent"),
            (convergent(2), "version 2 of convergent"),
            (json!({ "derived": true, "kdf": "hmac-sha256-counter" }), "kdf hmac-sha256-counter"),
            (json!({ "type": "managed_key" }), "outside the old server"),
            (json!({ "type": "aes256-cmac\u{1b}" }), r#"type "aes256-cmac\u{1b}""#),
            (json!({ "type": "hmac", "latest_version": 4097 }), "4097 versions"),
        ] {
            fields["exportable"] = false.into();
            let obstacle = plan_key(fields).unwrap_err();
            assert!(obstacle.reason.contains(reason), "{obstacle:?}");
            assert!(!obstacle.needs_exportable);
        }
    }
}
