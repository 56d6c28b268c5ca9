//! A read-only view of the records at one revision. It combines a pinned view of the disk with the in-memory index, which avoids most
//! disk reads.

use super::index::{IndexLookup, IndexSlot, SlotContent};
use super::stored::describe_undecodable_entry;
use super::{AppliedState, ConfigChain, VersionIndex};
use crate::{AppliedPosition, FatalError, HaltHandle};
use bytes::Bytes;
use claviger_core::cluster::config::SignedConfig;
use claviger_core::cluster::member_list::{MemberList, SignedGenesis};
use claviger_core::cluster::state::{
    split_version_and_value, storage_key_of_collection_version, storage_key_of_tombstone,
};
use claviger_core::codec::{Canonical, Malformed};
use claviger_core::crypto::sha256;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::Revision;
use claviger_core::record::{Collection, Record, RecordKey, RecordView, Version};
use claviger_env::disk::{DiskFailed, DiskReader, Space};
use std::sync::Arc;
use std::time::Duration;

/// What the state machine publishes after each batch.
pub(crate) struct PublishedState {
    pub applied_state: AppliedState,
    /// Log index of the last applied entry.
    pub applied_index: u64,
    /// The disk, pinned at this revision.
    pub pinned_disk: Arc<dyn DiskReader>,
    /// The in-memory version index. It may already contain changes that are newer than this revision.
    pub index: Arc<VersionIndex>,
    pub chain: Arc<ConfigChain>,
    pub feature_level: FeatureLevel,
    /// Halts the node if the disk fails.
    pub halt: HaltHandle,
}

/// A view of the records at one revision. It is cheap to clone. Do not hold a view for long, because the disk must keep old versions of
/// the data while the view exists.
///
/// # Panics
/// If the disk fails, a read tells the node to stop and then panics. Reporting the record as absent instead could allow an operation
/// that the record forbids.
#[derive(Clone)]
pub struct LedgerView(pub(crate) Arc<PublishedState>);

impl LedgerView {
    /// Returns the position of this view. `started_at` is always zero, because a view does not know how fresh it is.
    pub fn applied_position(&self) -> AppliedPosition {
        let AppliedState { revision, txn_count, time } = self.0.applied_state;
        AppliedPosition {
            revision: Revision(revision),
            index: self.0.applied_index,
            txn_count,
            cluster_time: time,
            started_at: Duration::ZERO,
        }
    }

    /// The newest config of the chain. `None` before the cluster init.
    pub fn newest_config(&self) -> Option<&SignedConfig> {
        self.0.chain.newest_config()
    }

    pub fn feature_level(&self) -> FeatureLevel {
        self.0.feature_level
    }

    /// The newest member list. `None` before the cluster init.
    pub fn member_list(&self) -> Option<&MemberList> {
        self.0.chain.member_list()
    }

    /// The genesis with its countersignatures. `None` before the cluster init.
    pub fn signed_genesis(&self) -> Option<&SignedGenesis> {
        self.0.chain.signed_genesis()
    }

    /// True if `record`, read from this view, still has the hash that the state machine computed when writing the record. False if
    /// this node's copy is damaged, or if the record was replaced or resealed since.
    pub fn is_record_intact(&self, key: &RecordKey, record: &Record) -> bool {
        let content = SlotContent::Record(sha256(&[&record.value]));
        matches!(self.lookup_in_index(key), IndexLookup::Slot(slot) if slot.content == content)
    }

    /// Looks up `key` in the index, as of this view's revision. The index covers all records and tombstones.
    fn lookup_in_index(&self, key: &RecordKey) -> IndexLookup {
        self.0.index.lookup_at_state(key, &self.0.applied_state)
    }

    fn read_from_pinned_disk(&self, space: Space, key: &[u8]) -> Option<Bytes> {
        self.unwrap_or_halt_on_disk_error(self.0.pinned_disk.read(space, key))
    }

    fn unwrap_or_halt_on_disk_error<T>(&self, read: Result<T, DiskFailed>) -> T {
        read.unwrap_or_else(|failed| {
            self.0.halt.halt(FatalError::Disk(failed));
            panic!("the disk failed while a record was read; the node stops");
        })
    }

    fn scan_record_range(&self, from: &[u8], to: Option<&[u8]>, limit: usize) -> Vec<(RecordKey, Record)> {
        let pairs = self.unwrap_or_halt_on_disk_error(self.0.pinned_disk.scan(Space::Records, from, to, limit));
        pairs
            .iter()
            .map(|(key, stored)| {
                (self.unwrap_or_halt_on_damage(key, RecordKey::from_bytes(key)), self.parse_record(key, stored))
            })
            .collect()
    }

    fn parse_record(&self, key: &[u8], stored: &[u8]) -> Record {
        let parsed = split_version_and_value(stored).map(|(version, value)| Record { version, value: value.to_vec() });
        self.unwrap_or_halt_on_damage(key, parsed)
    }

    fn unwrap_or_halt_on_damage<T>(&self, key: &[u8], parsed: Result<T, Malformed>) -> T {
        parsed.unwrap_or_else(|cause| {
            self.0.halt.halt(FatalError::Damaged(describe_undecodable_entry(key, cause)));
            panic!("a stored record is damaged; the node stops");
        })
    }
}

impl RecordView for LedgerView {
    fn record(&self, key: &RecordKey) -> Option<Record> {
        match self.lookup_in_index(key) {
            IndexLookup::Nothing | IndexLookup::Slot(IndexSlot { content: SlotContent::Tombstone(_), .. }) => None,
            IndexLookup::Changed | IndexLookup::Slot(IndexSlot { content: SlotContent::Record(_), .. }) => self
                .read_from_pinned_disk(Space::Records, &key.to_array())
                .map(|stored| self.parse_record(&key.to_array(), &stored)),
        }
    }

    fn version(&self, key: &RecordKey) -> Version {
        match self.lookup_in_index(key) {
            IndexLookup::Slot(slot) => return slot.version,
            IndexLookup::Nothing => return 0,
            IndexLookup::Changed => {}
        }

        let stored = self.read_from_pinned_disk(Space::Records, &key.to_array());
        match stored.or_else(|| self.read_from_pinned_disk(Space::Machine, &storage_key_of_tombstone(key))) {
            Some(stored) => self.parse_record(&key.to_array(), &stored).version,
            None => 0,
        }
    }

    fn collection_version(&self, collection: &Collection) -> Version {
        let key = storage_key_of_collection_version(collection);
        let stored = self.read_from_pinned_disk(Space::Machine, &key);
        stored.map_or(0, |stored| self.parse_record(&key, &stored).version)
    }

    fn scan_collection(
        &self,
        collection: &Collection,
        after: Option<[u8; 32]>,
        limit: usize,
    ) -> Vec<(RecordKey, Record)> {
        let prefix = collection.key_prefix_bytes();
        let from = match after {
            Some(tag) => [&prefix[..], &tag, &[0]].concat(),
            None => prefix.to_vec(),
        };

        self.scan_record_range(&from, Some(&[&prefix[..], &[0xff; 33]].concat()), limit)
    }

    fn scan_all(&self, after: Option<&RecordKey>, limit: usize) -> Vec<(RecordKey, Record)> {
        let from = after.map_or_else(Vec::new, |after| [&after.to_array()[..], &[0]].concat());
        self.scan_record_range(&from, None, limit)
    }
}
