//! Decrypts the keys in a snapshot using only the custodians' shares. This is for the case that the whole cluster is lost.

use super::file::VerifiedSnapshotFile;
use super::{SnapshotChunk, SnapshotTable};
use crate::cluster::state::split_version_and_value;
use crate::codec::Canonical;
use crate::custody::key_slot::{SlotKek, SlotKind};
use crate::custody::share::{Share, ShareContext, ShareError, combine};
use crate::decide::fetch_and_decrypt_material;
use crate::encrypted_records::EncryptedRecords;
use crate::error::InternalError;
use crate::keyring::Keyring;
use crate::keys::ciphertext::CiphertextHeader;
use crate::keys::key::{Algorithm, KeyRecord};
use crate::keys::material::{Material, WrappingKeys};
use crate::name::{KeyId, Lineage};
use crate::record::{Record, RecordKey, Table};
use std::collections::BTreeMap;
use std::fmt;

/// The sealed records that are needed to open keys.
#[derive(Default)]
pub struct EncryptedKeys(BTreeMap<RecordKey, Record>);

impl EncryptedKeys {
    /// Keeps those records of a chunk that are needed to open keys. Skips unknown tables. Damaged records are reported when the
    /// file is verified.
    pub fn keep_key_records_of_chunk(&mut self, chunk: SnapshotChunk) {
        for pair in chunk.pairs.into_iter().filter(|pair| pair.table == SnapshotTable::Records) {
            let Ok(key) = RecordKey::from_bytes(&pair.key) else { continue };
            let Ok((version, value)) = split_version_and_value(&pair.value) else { continue };
            if matches!(key.table, Table::Keyring | Table::Key | Table::Material | Table::WrappingKeys) {
                self.0.insert(key, Record { version, value: value.to_vec() });
            }
        }
    }
}

/// Why shares do not open a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenSnapshotError {
    /// The snapshot has no custodians, so only a key file can open it.
    NoCustodians,
    /// Opening needs the shares and the HSM of a node.
    WantsHsm,
    /// Wrong shares, or too few.
    Shares(ShareError),
    /// The snapshot is damaged.
    Broken(InternalError),
}

impl fmt::Display for OpenSnapshotError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OpenSnapshotError::NoCustodians => {
                f.write_str("this snapshot can be opened only with a key file, not with shares")
            }
            OpenSnapshotError::WantsHsm => f.write_str(
                "shares are not enough for this snapshot: to open it, you also need the HSM of one of the cluster's nodes",
            ),
            OpenSnapshotError::Shares(error) => error.fmt(f),
            OpenSnapshotError::Broken(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for OpenSnapshotError {}

impl From<InternalError> for OpenSnapshotError {
    fn from(error: InternalError) -> Self {
        OpenSnapshotError::Broken(error)
    }
}

/// An opened snapshot. Neither `Debug` nor `Clone`, as it holds keys.
pub struct OpenedSnapshot {
    sealed: EncryptedKeys,
    keyring: Keyring,
    wrapping_keys: WrappingKeys,
    lineage: Lineage,
    /// Each key ID maps to a list, because an imported key may have the same ID as another key.
    keys: BTreeMap<KeyId, Vec<KeyRecord>>,
}

impl OpenedSnapshot {
    /// Opens a verified snapshot. `shares` must belong to the snapshot's share epoch, and their number must reach the threshold.
    pub fn open_with_shares(
        snapshot: &VerifiedSnapshotFile,
        sealed: EncryptedKeys,
        shares: &[Share],
    ) -> Result<OpenedSnapshot, OpenSnapshotError> {
        let lineage = snapshot.header.lineage;
        let custodians = snapshot.custodians.as_ref().ok_or(OpenSnapshotError::NoCustodians)?;
        let sharing = ShareContext::from_custodians(lineage, custodians).map_err(OpenSnapshotError::Shares)?;
        let secret = combine(shares, &sharing, &custodians.holders).map_err(OpenSnapshotError::Shares)?;

        let kind = SlotKind::Custodians { epoch: custodians.epoch };
        let slot = snapshot
            .slots
            .iter()
            .find(|slot| slot.kind == kind)
            .ok_or(InternalError("the snapshot has no key slot for the custodians' shares"))?;
        if slot.holds_half {
            return Err(OpenSnapshotError::WantsHsm);
        }

        let head = &snapshot.chain.newest_config().ok_or(InternalError("the snapshot's config chain is empty"))?.config;
        let slot_kek = SlotKek::from_unsealing_secret(&secret, &sharing, slot.number);
        let root = slot.unlock_root_key(&slot_kek, &lineage, &head.root_commitment);
        let root =
            root.ok_or(InternalError("the shares are valid, but the snapshot's key slot cannot be decrypted"))?;

        let require_record = |key: &RecordKey| sealed.0.get(key).ok_or(InternalError("a required record is missing"));
        let keyring = Keyring::open(&root, &lineage, &require_record(&RecordKey::singleton(Table::Keyring))?.value);
        let keyring = keyring.ok_or(InternalError("the snapshot's keyring cannot be decrypted"))?;

        let encrypted_records = EncryptedRecords { keyring: &keyring, lineage };
        let record_key = keyring.wrapping_keys_record_key();
        let wrapping_keys = WrappingKeys::open(
            encrypted_records.decrypt(&record_key, require_record(&record_key)?)?.expose(),
            &keyring,
            &lineage,
        );
        let wrapping_keys = wrapping_keys.ok_or(InternalError("the snapshot's bucket keys cannot be decrypted"))?;

        let mut keys = BTreeMap::<_, Vec<_>>::new();
        for (record_key, record) in sealed.0.iter().filter(|(record_key, _)| record_key.table == Table::Key) {
            let key: KeyRecord = encrypted_records.decrypt_and_parse(record_key, record)?;
            keys.entry(key.id).or_default().push(key);
        }
        Ok(OpenedSnapshot { sealed, keyring, wrapping_keys, lineage, keys })
    }

    /// All keys, in every state.
    pub fn keys(&self) -> impl Iterator<Item = &KeyRecord> {
        self.keys.values().flatten()
    }

    /// Returns the key that made a ciphertext, and the material of the key version. Returns None if the snapshot has no such key or
    /// version, or if the version was already destroyed.
    pub fn find_key_and_material_for_ciphertext(
        &self,
        ciphertext: &CiphertextHeader,
    ) -> Result<Option<(&KeyRecord, Material)>, InternalError> {
        let found = self.keys.get(&ciphertext.key).into_iter().flatten().find_map(|key| {
            let version = key.find_version_of_ciphertext(ciphertext.version, ciphertext.material)?;
            (key.algorithm == Algorithm::Aes256Gcm && !version.state.is_destroyed()).then_some((key, version.number))
        });
        let Some((key, number)) = found else { return Ok(None) };

        let encrypted_records = EncryptedRecords { keyring: &self.keyring, lineage: self.lineage };
        let record = |record_key: &RecordKey| self.sealed.0.get(record_key).cloned();
        let material = fetch_and_decrypt_material(encrypted_records, &self.wrapping_keys, key, number, record)?;
        Ok(Some((key, material.with_version(ciphertext.version))))
    }
}
