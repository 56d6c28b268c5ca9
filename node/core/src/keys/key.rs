//! A key: its versions, its state, and which versions encrypt and decrypt.

mod last_use;
mod lifecycle;
mod tenant;

pub use last_use::{LastUse, UseKind};
pub(super) use lifecycle::CLOCKS_APART_MS_MAX;
pub use lifecycle::{DESTROY_WAIT_MS, KeyPolicy, RotationSchedule, VersionState};
pub use tenant::{KEYS_MAX, TenantPolicy, TransitMove};

use crate::codec::{Canonical, Malformed, Reader, Writer, labeled_enum};
use crate::crypto::hsm_key::HsmKeyType;
use crate::error::InvalidRequest;
use crate::keys::material::Origin;
use crate::mutation;
use crate::name::{KeyId, KeyName, MaterialId, Segment};
use crate::time::UnixMs;
use std::collections::BTreeMap;

pub use crate::keys::material::Algorithm;

pub const VERSIONS_MAX: usize = 4_096;
/// Users are warned about the version limit once a key has this many versions. At one rotation per day, the warning comes more than
/// a year before the key reaches the limit.
pub const VERSIONS_MANY: usize = VERSIONS_MAX / 8 * 7;
pub const LABELS_MAX: usize = 32;
/// The label that holds Transit's `min_encryption_version`.
pub const MIN_ENCRYPTION_LABEL: &str = "transit-min-encryption-version";
/// The label that holds Transit's `key_size` for an imported HMAC key, unless the size is 32. It is stored only so that clients can
/// read it back.
pub const KEY_SIZE_LABEL: &str = "transit-key-size";

const FORMAT: u16 = 1;
/// Adds the policy, and the origin and state of each version.
const FORMAT_WITH_POLICY: u16 = 2;
/// Adds whether each version awaits a backup of the HSM.
const FORMAT_WITH_HSM_BACKUPS: u16 = 3;
/// Adds the time of the exemption from rotation.
const FORMAT_WITH_EXEMPTION: u16 = 4;

pub(crate) const AWAITS_HSM_BACKUP: InvalidRequest = InvalidRequest::FailedPrecondition(
    "a new version of this key exists only in the HSM, and may not encrypt yet: back up the HSM, and then have a cluster \
     administrator run `claviger key confirm-backup`",
);

/// A key's labels. Each name and each value is a valid segment.
pub type Labels = BTreeMap<Segment, Segment>;

labeled_enum! {
    /// The state of a key (NIST SP 800-57 part 1 §7: active, suspended).
    KeyState {
        Enabled = 1 "enabled",
        /// The key neither encrypts nor decrypts until it is enabled again.
        Disabled = 2 "disabled",
    }
}

/// One version of a key. Its material is a separate record, so that listing or disabling keys does not touch it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyVersion {
    /// The version number. It starts at 1, and each rotation increments it.
    pub number: u32,
    pub material: MaterialId,
    /// Cluster time when the version was created.
    pub created: UnixMs,
    pub origin: Origin,
    pub state: VersionState,
    /// True if this version of an encryption key is in an HSM, and no administrator has confirmed a backup of its HSM object yet.
    /// Such a version decrypts, but does not encrypt.
    pub awaits_hsm_backup: bool,
}

impl KeyVersion {
    /// Returns an enabled version whose material was generated in this cluster.
    pub fn new(number: u32, material: MaterialId, created: UnixMs) -> Self {
        KeyVersion {
            number,
            material,
            created,
            origin: Origin::Generated,
            state: VersionState::Enabled,
            awaits_hsm_backup: false,
        }
    }
}

/// Encodes only the fields of a version that all record formats share.
impl Canonical for KeyVersion {
    fn write(&self, w: &mut Writer) {
        w.u32(self.number).raw(&self.material.0).u64(self.created.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(KeyVersion::new(r.u32()?, MaterialId::read(r)?, UnixMs(r.u64()?)))
    }
}

/// The metadata of a key, without its material: the plaintext of a record in the key table.
///
/// `versions` is ascending and contains `primary`, and `1 <= min_decrypt <= primary`. Either all versions are in an HSM, or none.
/// A key in an HSM is an AES key or an asymmetric signing key that is not exportable and has no rotation schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRecord {
    /// Never changes.
    pub id: KeyId,
    pub name: KeyName,
    pub algorithm: Algorithm,
    pub state: KeyState,
    /// The version that encrypts.
    pub primary: u32,
    /// The lowest version that decrypts.
    pub min_decrypt: u32,
    /// The key has 1 to [`VERSIONS_MAX`] versions.
    pub versions: Vec<KeyVersion>,
    /// At most [`LABELS_MAX`].
    pub labels: Labels,
    /// Cluster time when the key was created.
    pub created: UnixMs,
    /// Cluster time of the last change.
    pub updated: UnixMs,
    pub policy: KeyPolicy,
}

impl KeyRecord {
    pub fn find_version(&self, number: u32) -> Option<&KeyVersion> {
        let at = self.versions.binary_search_by_key(&number, |v| v.number).ok()?;
        self.versions.get(at)
    }

    /// Finds the version that made a ciphertext with this version number and material ID. If a recovery lost a version, importing
    /// it again gives it a new number but keeps its material ID.
    pub fn find_version_of_ciphertext(&self, number: u32, material: MaterialId) -> Option<&KeyVersion> {
        let is_imported_again =
            |version: &&KeyVersion| version.origin == Origin::Imported && version.material == material;

        let same_number = self.find_version(number).filter(|version| version.material == material);
        same_number.or_else(|| self.versions.iter().rfind(is_imported_again))
    }

    /// Returns the primary version, which encrypts and signs. Fails if the key or that version is not enabled, or if the version
    /// still waits for a backup of the HSM.
    pub fn version_for_encryption(&self) -> Result<&KeyVersion, InvalidRequest> {
        let version = self.version_for_decryption(self.primary)?;
        if version.awaits_hsm_backup { Err(AWAITS_HSM_BACKUP) } else { Ok(version) }
    }

    /// Returns the version that the next rotation of a signing key will make primary. Verifiers can fetch its public key before it
    /// signs.
    pub fn prepared_next_version(&self) -> Option<&KeyVersion> {
        self.versions.last().filter(|newest| newest.number > self.primary)
    }

    /// Returns this version if it may sign: it must be able to verify, and must not be newer than the primary version.
    pub fn version_for_signing(&self, number: u32) -> Result<&KeyVersion, InvalidRequest> {
        let version = self.version_for_decryption(number)?;
        if number > self.primary {
            return Err(InvalidRequest::FailedPrecondition(
                "this version signs only after a rotation has made it the primary version",
            ));
        }
        Ok(version)
    }

    /// Returns this version if Transit's rules let it encrypt and make HMACs. Number 0 means the primary version. Older versions
    /// are allowed because callers need them to look up convergent ciphertexts and HMACs.
    pub fn version_for_transit_output(&self, number: u32) -> Result<&KeyVersion, InvalidRequest> {
        if number == 0 || number == self.primary {
            return self.version_for_encryption();
        }
        if number > self.primary {
            return Err(InvalidRequest::BadField("key_version", "is above the key's latest_version"));
        }
        if number < self.number_in_label(MIN_ENCRYPTION_LABEL).unwrap_or(0) {
            return Err(InvalidRequest::BadField("key_version", "is below the key's min_encryption_version"));
        }

        self.version_for_decryption(number)
    }

    /// Returns the value of a label as a number. Returns None if the key has no such label, or if the value is not a number.
    pub fn number_in_label(&self, label: &str) -> Option<u32> {
        self.labels.iter().find(|(name, _)| name.as_str() == label)?.1.as_str().parse().ok()
    }

    /// The version with this number, if it may decrypt and verify.
    ///
    /// # Errors
    /// Returns `Disabled` if the key is disabled, `BadVersion` if there is no such version, and `BelowMinimum` if the version is
    /// too old. If the version is not enabled, the error names its state.
    pub fn version_for_decryption(&self, number: u32) -> Result<&KeyVersion, InvalidRequest> {
        let version = self.require_enabled()?.find_version(number).ok_or(InvalidRequest::BadVersion)?;
        version.state.check_enabled()?;
        if number < self.min_decrypt { Err(InvalidRequest::BelowMinimum) } else { Ok(version) }
    }

    /// True if the secrets are in an HSM. A key keeps this property for all its versions.
    pub fn is_in_hsm(&self) -> bool {
        self.versions.first().is_some_and(|version| version.origin.is_in_hsm())
    }

    /// True if an import created the key. Later versions may have been generated here.
    pub fn is_imported(&self) -> bool {
        self.versions.iter().any(|version| version.origin == Origin::Imported)
    }

    /// True if the key has Vault's format, or may have been imported from Vault.
    pub fn answers_like_vault(&self) -> bool {
        self.algorithm.is_transit() || (self.is_imported() && self.algorithm.exists_in_vault())
    }

    /// True if no version has material any more.
    pub fn is_destroyed(&self) -> bool {
        self.versions.iter().rev().all(|version| version.state.is_destroyed())
    }

    /// True if the first release can read the record.
    pub fn is_readable_at_first_feature_level(&self) -> bool {
        self.algorithm == Algorithm::Aes256Gcm && self.lowest_format_that_fits() == FORMAT
    }

    /// Returns the lowest format number that can represent this record.
    fn lowest_format_that_fits(&self) -> u16 {
        if self.policy.exempt_since.is_some() {
            return FORMAT_WITH_EXEMPTION;
        }
        if self.versions.iter().any(|version| version.awaits_hsm_backup) {
            return FORMAT_WITH_HSM_BACKUPS;
        }

        let plain =
            |version: &KeyVersion| (version.origin, version.state) == (Origin::Generated, VersionState::Enabled);
        if self.policy == KeyPolicy::default() && self.versions.iter().all(plain) { FORMAT } else { FORMAT_WITH_POLICY }
    }

    pub(crate) fn require_enabled(&self) -> Result<&Self, InvalidRequest> {
        match self.state {
            KeyState::Enabled => Ok(self),
            KeyState::Disabled => Err(InvalidRequest::Disabled),
        }
    }

    /// Checks the invariants in the documentation of `KeyRecord`. Decoding rejects a record that breaks any of them.
    fn is_valid(&self) -> bool {
        self.has_ascending_versions()
            && self.has_one_protection_level()
            && self.find_version(self.primary).is_some()
            && (1..=self.primary).contains(&self.min_decrypt)
    }

    pub(crate) fn has_one_protection_level(&self) -> bool {
        let in_hsm = self.is_in_hsm();
        let suits_hsm = || {
            HsmKeyType::for_algorithm(self.algorithm).is_ok()
                && !self.policy.exportable
                && self.policy.rotation.is_none()
        };
        let is_mixed = self.versions.iter().any(|version| version.origin.is_in_hsm() != in_hsm);
        (!is_mixed || mutation!(HsmKeyRotatedInSoftware)) && (!in_hsm || suits_hsm())
    }

    /// Equal version numbers are allowed only under the planted bug `VersionReused`. A search by number then finds the last such
    /// version.
    fn has_ascending_versions(&self) -> bool {
        let strictly = self.versions.is_sorted_by(|a, b| a.number < b.number);
        strictly || (mutation!(VersionReused) && self.versions.is_sorted_by(|a, b| a.number <= b.number))
    }
}

impl Canonical for KeyRecord {
    fn write(&self, w: &mut Writer) {
        let format = self.lowest_format_that_fits();
        w.u16(format).raw(&self.id.0);
        self.name.write(w);
        self.algorithm.write(w);
        self.state.write(w);
        w.u32(self.primary).u32(self.min_decrypt).u64(self.created.0).u64(self.updated.0);
        w.list(&self.versions);
        write_labels(&self.labels, w);

        if format >= FORMAT_WITH_POLICY {
            self.policy.write(w);
            for version in &self.versions {
                version.origin.write(w);
                version.state.write(w);
            }
        }
        if format >= FORMAT_WITH_HSM_BACKUPS {
            for version in &self.versions {
                w.bool(version.awaits_hsm_backup);
            }
        }
        if let Some(since) = self.policy.exempt_since {
            since.write(w);
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let format = r.u16()?;
        if !(FORMAT..=FORMAT_WITH_EXEMPTION).contains(&format) {
            return Err(Malformed::Unknown("a key record has an unknown format"));
        }

        let id = KeyId::read(r)?;
        let name = KeyName::read(r)?;
        let algorithm = Algorithm::read(r)?;
        let state = KeyState::read(r)?;
        let primary = r.u32()?;
        let min_decrypt = r.u32()?;
        let created = UnixMs(r.u64()?);
        let updated = UnixMs(r.u64()?);
        let mut versions = r.list::<KeyVersion>(VERSIONS_MAX)?;
        let labels = read_labels(r)?;

        let mut policy = KeyPolicy::default();
        if format >= FORMAT_WITH_POLICY {
            policy = KeyPolicy::read(r)?;
            for version in &mut versions {
                version.origin = Origin::read(r)?;
                version.state = VersionState::read(r)?;
            }
        }
        if format >= FORMAT_WITH_HSM_BACKUPS {
            for version in &mut versions {
                version.awaits_hsm_backup = r.bool()?;
            }
        }
        if format >= FORMAT_WITH_EXEMPTION {
            policy.exempt_since = Some(UnixMs::read(r)?);
        }

        let record =
            KeyRecord { id, name, algorithm, state, primary, min_decrypt, versions, labels, created, updated, policy };
        if !record.is_valid() || record.lowest_format_that_fits() != format {
            return Err(Malformed::Invalid("a key record has inconsistent fields"));
        }
        Ok(record)
    }
}

/// Names are ascending and unique, so that equal labels have equal bytes.
fn write_labels(labels: &Labels, w: &mut Writer) {
    w.u32(u32::try_from(labels.len()).expect("labels are bounded"));
    for (name, value) in labels {
        name.write(w);
        value.write(w);
    }
}

fn read_labels(r: &mut Reader<'_>) -> Result<Labels, Malformed> {
    let count = r.u32()? as usize;
    if count > LABELS_MAX {
        return Err(Malformed::Oversize);
    }

    let mut labels = Labels::new();
    for _ in 0..count {
        let name = Segment::read(r)?;
        let value = Segment::read(r)?;
        if labels.last_key_value().is_some_and(|(last, _)| *last >= name) {
            return Err(Malformed::Invalid("a key's labels are not sorted"));
        }
        labels.insert(name, value);
    }
    Ok(labels)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn test_key_record(versions: u32, primary: u32, min_decrypt: u32) -> KeyRecord {
        let version = |number| KeyVersion::new(number, MaterialId([number as u8; 8]), UnixMs(5));
        KeyRecord {
            id: KeyId([1; 16]),
            name: "tenants/acme/keys/invoices".parse().unwrap(),
            algorithm: Algorithm::Aes256Gcm,
            state: KeyState::Enabled,
            primary,
            min_decrypt,
            versions: (1..=versions).map(version).collect(),
            labels: Labels::from([("env".parse().unwrap(), "prod".parse().unwrap())]),
            created: UnixMs(5),
            updated: UnixMs(6),
            policy: Default::default(),
        }
    }

    #[test]
    fn a_version_decrypts_from_the_minimum_on() {
        let mut key = test_key_record(3, 3, 2);
        assert_eq!(key.version_for_encryption().map(|v| v.number), Ok(3));
        assert_eq!(key.version_for_decryption(2).map(|v| v.number), Ok(2));
        assert_eq!(key.version_for_decryption(1), Err(InvalidRequest::BelowMinimum));
        assert_eq!(key.version_for_decryption(4), Err(InvalidRequest::BadVersion));
        key.state = KeyState::Disabled;
        assert_eq!(key.version_for_encryption(), Err(InvalidRequest::Disabled));
        assert_eq!(key.version_for_decryption(4), Err(InvalidRequest::Disabled));
    }

    #[test]
    fn refuses_records_that_contradict_themselves() {
        for bad in
            [test_key_record(3, 4, 1), test_key_record(3, 3, 0), test_key_record(3, 2, 3), test_key_record(0, 0, 0)]
        {
            assert_eq!(
                KeyRecord::from_bytes(&bad.to_bytes()),
                Err(Malformed::Invalid("a key record has inconsistent fields"))
            );
        }
        let mut swapped = test_key_record(3, 3, 1);
        swapped.versions.swap(0, 1);
        assert_eq!(
            KeyRecord::from_bytes(&swapped.to_bytes()),
            Err(Malformed::Invalid("a key record has inconsistent fields"))
        );
    }

    proptest! {
        #[test]
        fn key_record_round_trips(n in 1u32..40, cut in 1usize..50) {
            let key = test_key_record(n, n, 1);
            let bytes = key.to_bytes();
            prop_assert_eq!(KeyRecord::from_bytes(&bytes[..bytes.len() - cut]).ok(), None);
            prop_assert_eq!(KeyRecord::from_bytes(&bytes), Ok(key));
        }

        #[test]
        fn key_record_decoder_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
            if let Ok(key) = KeyRecord::from_bytes(&bytes) {
                prop_assert_eq!(key.to_bytes(), bytes);
            }
        }
    }
}
