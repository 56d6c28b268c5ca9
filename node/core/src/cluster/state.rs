//! The state as it is stored and hashed: key-value pairs of two tables, and two homomorphic hashes over them. Every replica and
//! every reader of a snapshot computes the same hashes from the same pairs.

use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto;
use crate::crypto::lthash::LtHash;
use crate::name::{Digest, TxnId};
use crate::record::{Collection, RecordKey, Version};
use crate::time::UnixMs;
use crate::txn::{Checkpoint, TxnOutcome};

/// The key under which the [`StateSummary`] is stored. It is in the state machine's own table, which is separate from the records.
pub const STATE_KEY: &[u8] = b"a";
const COLLECTION: u8 = b'c';
const OUTCOME: u8 = b'o';
const TOMBSTONE: u8 = b't';
const FORMAT: u16 = 1;

/// How far a replica has applied the log. These values are themselves part of the replicated state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppliedState {
    /// Transactions accepted in this lineage.
    pub revision: Version,
    /// Transactions applied in this region, accepted or refused.
    pub txn_count: u64,
    /// Cluster time.
    pub time: UnixMs,
}

/// The applied state and its hashes: the value at [`STATE_KEY`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateSummary {
    pub applied: AppliedState,
    /// Hash of the records that are the same in every region.
    pub shared: Digest,
    /// Hash of everything else, including `txn_count` and `time`.
    pub local: Digest,
}

impl Canonical for StateSummary {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).u64(self.applied.revision).u64(self.applied.txn_count).u64(self.applied.time.0);
        w.raw(&self.shared.0).raw(&self.local.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("a state summary has an unknown format"));
        }
        let applied = AppliedState { revision: r.u64()?, txn_count: r.u64()?, time: UnixMs(r.u64()?) };
        Ok(StateSummary { applied, shared: Digest::read(r)?, local: Digest::read(r)? })
    }
}

/// A key-value pair from the state machine's own table, which is separate from the records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MachineEntry {
    /// A collection's version.
    Collection(Collection, Version),
    /// A transaction's `txn_count`, id and outcome.
    Outcome(u64, TxnId, TxnOutcome),
    /// A deleted record: its key, the version that deleted it, and the `txn_count` of the deletion.
    Tombstone(RecordKey, Version, u64),
    State(StateSummary),
    /// An entry that is not part of the replicated state, such as the position in Raft's log or data about this replica.
    NotInState,
}

impl MachineEntry {
    /// Parses a key-value pair. The key determines the kind of entry.
    ///
    /// # Errors
    /// If the pair does not have the right format.
    pub fn parse_pair(key: &[u8], value: &[u8]) -> Result<MachineEntry, Malformed> {
        if key == STATE_KEY {
            return Ok(MachineEntry::State(StateSummary::from_bytes(value)?));
        }

        let mut key = Reader::new(key);
        let mut value = Reader::new(value);
        let entry = match key.u8()? {
            COLLECTION => MachineEntry::Collection(Collection::read(&mut key)?, value.u64()?),
            OUTCOME => MachineEntry::Outcome(key.u64()?, TxnId::read(&mut key)?, TxnOutcome::read(&mut value)?),
            TOMBSTONE => MachineEntry::Tombstone(RecordKey::read(&mut key)?, value.u64()?, value.u64()?),
            _ => return Ok(MachineEntry::NotInState),
        };

        key.expect_end()?;
        value.expect_end()?;
        Ok(entry)
    }

    /// Returns the element that this entry adds to the state hashes, or None if it is not hashed.
    pub fn hash_element(&self) -> Option<HashElement<'_>> {
        match self {
            MachineEntry::Collection(collection, version) => {
                Some(HashElement::Collection { collection, version: *version })
            }
            MachineEntry::Outcome(txn_count, id, outcome) => {
                Some(HashElement::Outcome { txn_count: *txn_count, id, outcome })
            }
            MachineEntry::Tombstone(key, version, txn_count) => {
                Some(HashElement::Tombstone { key, version: *version, txn_count: *txn_count })
            }
            MachineEntry::State(_) | MachineEntry::NotInState => None,
        }
    }
}

/// True if a pair with this key is part of the state.
pub fn is_state_entry_key(key: &[u8]) -> bool {
    let long = |what: usize| key.len() == 1 + what;
    match key.first() {
        Some(&COLLECTION) => long(Collection::BYTES),
        Some(&OUTCOME) => long(8 + 16),
        Some(&TOMBSTONE) => long(RecordKey::BYTES),
        Some(_) | None => key == STATE_KEY,
    }
}

pub fn storage_key_of_tombstone(key: &RecordKey) -> Vec<u8> {
    [&[TOMBSTONE][..], &key.to_array()].concat()
}

pub fn storage_key_of_collection_version(collection: &Collection) -> Vec<u8> {
    [&[COLLECTION][..], &collection.key_prefix_bytes()].concat()
}

pub fn storage_key_of_txn_outcome(txn_count: u64, id: &TxnId) -> Vec<u8> {
    [&[OUTCOME][..], &txn_count.to_be_bytes(), &id.0].concat()
}

/// Splits a stored record: version u64, then the value.
///
/// # Errors
/// If it is too short for a version.
pub fn split_version_and_value(stored: &[u8]) -> Result<(Version, &[u8]), Malformed> {
    let (version, value) = stored.split_first_chunk::<8>().ok_or(Malformed::Short)?;
    Ok((u64::from_be_bytes(*version), value))
}

/// One element of the state hashes.
pub enum HashElement<'a> {
    /// A record, represented by the SHA-256 of its value.
    Record {
        key: &'a RecordKey,
        version: Version,
        /// SHA-256 of the record's value.
        digest: &'a Digest,
    },
    /// A deleted record.
    Tombstone {
        key: &'a RecordKey,
        /// The version that deleted the record.
        version: Version,
        /// The `txn_count` of the deletion.
        txn_count: u64,
    },
    Collection {
        collection: &'a Collection,
        version: Version,
    },
    Outcome {
        txn_count: u64,
        id: &'a TxnId,
        outcome: &'a TxnOutcome,
    },
}

impl HashElement<'_> {
    fn is_shared_across_regions(&self) -> bool {
        matches!(self, HashElement::Record { key, .. } if !key.table.is_regional())
    }

    fn to_bytes(&self) -> Vec<u8> {
        const RECORD_TAG: u8 = 1;
        const TOMBSTONE_TAG: u8 = 2;
        const COLLECTION_TAG: u8 = 3;
        const OUTCOME_TAG: u8 = 4;

        let mut w = Writer::default();
        match self {
            HashElement::Record { key, version, digest } => {
                w.u8(RECORD_TAG).raw(&key.to_array()).u64(*version).raw(&digest.0);
            }
            HashElement::Tombstone { key, version, txn_count } => {
                w.u8(TOMBSTONE_TAG).raw(&key.to_array()).u64(*version).u64(*txn_count);
            }
            HashElement::Collection { collection, version } => {
                w.u8(COLLECTION_TAG).raw(&collection.key_prefix_bytes()).u64(*version);
            }
            HashElement::Outcome { txn_count, id, outcome } => {
                w.u8(OUTCOME_TAG).u64(*txn_count).raw(&id.0);
                outcome.write(&mut w);
            }
        }
        w.into_bytes()
    }
}

/// The two running state hashes. [`StateSummary`] holds their final digests.
#[derive(Clone, Default)]
pub struct StateHashes {
    shared: LtHash,
    local: LtHash,
}

impl StateHashes {
    pub fn add(&mut self, element: HashElement<'_>) {
        self.shared_or_local_hash_for(&element).add(&element.to_bytes());
    }

    /// Adds a record from a table that only a later release knows. It goes into the shared hash, because such tables are never regional.
    pub fn add_unknown_record(&mut self, key: &[u8], version: Version, digest: &Digest) {
        self.shared.add(&[&[1], key, &version.to_be_bytes(), &digest.0].concat());
    }

    /// Adds a tombstone, a collection's version or a transaction's outcome. The entry is not decoded, because it may refer to a table that
    /// only a later release knows.
    pub fn add_unknown_entry(&mut self, key: &[u8], value: &[u8]) -> Result<(), Malformed> {
        let element_kind = match key.first() {
            Some(&TOMBSTONE) => 2,
            Some(&COLLECTION) => 3,
            Some(&OUTCOME) => 4,
            Some(_) | None => return Err(Malformed::Unknown("a state entry has an unknown kind")),
        };
        self.local.add(&[&[element_kind], &key[1..], value].concat());
        Ok(())
    }

    pub fn remove(&mut self, element: HashElement<'_>) {
        self.shared_or_local_hash_for(&element).remove(&element.to_bytes());
    }

    /// Adds all elements of `other`.
    pub fn merge(&mut self, other: StateHashes) {
        self.shared.merge(other.shared);
        self.local.merge(other.local);
    }

    /// See [`LtHash::flush`].
    pub fn flush(&mut self) {
        self.shared.flush();
        self.local.flush();
    }

    /// Returns the checkpoint at log index `index`. The checkpoint's `local` hash also covers `txn_count` and `time`.
    pub fn checkpoint(&self, index: u64, applied: &AppliedState) -> Checkpoint {
        let txn_count = applied.txn_count.to_be_bytes();
        let time = applied.time.0.to_be_bytes();
        let local = crypto::sha256(&[&self.local.digest().0, &txn_count, &time]);
        Checkpoint { index, revision: applied.revision, shared: self.shared.digest(), local }
    }

    /// The applied state together with these hashes.
    pub fn summarize(&self, applied: AppliedState) -> StateSummary {
        let Checkpoint { shared, local, .. } = self.checkpoint(0, &applied);
        StateSummary { applied, shared, local }
    }

    fn shared_or_local_hash_for(&mut self, element: &HashElement<'_>) -> &mut LtHash {
        if element.is_shared_across_regions() { &mut self.shared } else { &mut self.local }
    }
}
