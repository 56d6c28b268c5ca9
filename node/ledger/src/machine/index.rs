//! An in-memory index of the version at each key. The state machine checks preconditions against it, and it saves readers many disk
//! reads.

use super::AppliedState;
use claviger_core::name::Digest;
use claviger_core::record::{RecordKey, Version};
use claviger_core::sharded_map::ShardedMap;
use parking_lot::RwLock;

/// The record or tombstone at a key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct IndexSlot {
    /// Version of the transaction that wrote or deleted the record.
    pub version: Version,
    pub content: SlotContent,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SlotContent {
    /// A record whose value has this SHA-256.
    Record(Digest),
    /// A tombstone, and the `txn_count` at which it was written.
    Tombstone(u64),
}

/// The slots of all keys. Only the state machine writes to the index, and the index is slightly ahead of the readers' views. So a
/// reader must treat a slot as unknown if the slot is newer than the reader's revision.
#[derive(Default)]
pub(crate) struct VersionIndex(RwLock<IndexSlots>);

#[derive(Default)]
struct IndexSlots {
    by_key: ShardedMap<Box<(RecordKey, PackedSlot)>>,
    /// The `txn_count` at which a tombstone was last removed. In a state older than that count, a key may have had a slot that is now
    /// gone.
    tombstone_removed_at: u64,
}

/// An [`IndexSlot`] without padding. Together with its key it takes 90 bytes instead of 104, so the allocator uses 96 bytes instead
/// of 112.
#[derive(Clone, Copy)]
struct PackedSlot {
    version: [u8; 8],
    content: PackedContent,
}

#[derive(Clone, Copy)]
enum PackedContent {
    Record(Digest),
    Tombstone([u8; 8]),
}

impl PackedSlot {
    fn pack(IndexSlot { version, content }: IndexSlot) -> PackedSlot {
        let content = match content {
            SlotContent::Record(digest) => PackedContent::Record(digest),
            SlotContent::Tombstone(txn_count) => PackedContent::Tombstone(txn_count.to_ne_bytes()),
        };
        PackedSlot { version: version.to_ne_bytes(), content }
    }

    fn unpack(self) -> IndexSlot {
        let content = match self.content {
            PackedContent::Record(digest) => SlotContent::Record(digest),
            PackedContent::Tombstone(txn_count) => SlotContent::Tombstone(u64::from_ne_bytes(txn_count)),
        };
        IndexSlot { version: u64::from_ne_bytes(self.version), content }
    }
}

/// Slots that one thread has collected for [`VersionIndex::add_all`].
#[derive(Default)]
#[allow(clippy::vec_box, reason = "the index takes over the boxes")]
pub(super) struct NewSlots(Vec<Box<(RecordKey, PackedSlot)>>);

impl NewSlots {
    pub fn push(&mut self, key: RecordKey, slot: IndexSlot) {
        self.0.push(Box::new((key, PackedSlot::pack(slot))));
    }
}

/// The result of an index lookup for a reader, whose state may be older than the index.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IndexLookup {
    /// The key had this slot.
    Slot(IndexSlot),
    /// The key had neither a record nor a tombstone.
    Nothing,
    /// The key may have changed since the reader's state, so the reader must read it from the disk.
    Changed,
}

impl VersionIndex {
    pub fn slot(&self, key: &RecordKey) -> Option<IndexSlot> {
        self.0.read().by_key.get(key).map(|entry| entry.1.unpack())
    }

    /// The version of the record or tombstone at `key`, or 0.
    pub fn version(&self, key: &RecordKey) -> Version {
        self.slot(key).map_or(0, |slot| slot.version)
    }

    /// Returns what `key` held in the state `at`. `at` must not be newer than the state machine's current state.
    pub fn lookup_at_state(&self, key: &RecordKey, at: &AppliedState) -> IndexLookup {
        let slots = self.0.read();
        match slots.by_key.get(key).map(|entry| entry.1.unpack()) {
            Some(slot) if slot.version <= at.revision => IndexLookup::Slot(slot),
            None if slots.tombstone_removed_at <= at.txn_count => IndexLookup::Nothing,
            Some(_) | None => IndexLookup::Changed,
        }
    }

    pub(super) fn set(&self, key: RecordKey, slot: IndexSlot) -> Option<IndexSlot> {
        self.0.write().by_key.insert(Box::new((key, PackedSlot::pack(slot)))).map(|old| old.1.unpack())
    }

    /// Returns false if one of the keys already had a slot.
    pub(super) fn add_all(&self, parts: Vec<NewSlots>) -> bool {
        let mut slots = self.0.write();
        slots.by_key.reserve(parts.iter().map(|part| part.0.len()).sum());
        parts.into_iter().flat_map(|part| part.0).all(|entry| slots.by_key.insert(entry).is_none())
    }

    pub(super) fn remove_tombstone(&self, key: &RecordKey, txn_count: u64) {
        let mut slots = self.0.write();
        slots.by_key.remove(key);
        slots.tombstone_removed_at = txn_count;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_core::record::Table;
    use claviger_core::time::UnixMs;

    fn applied_state(revision: Version, txn_count: u64) -> AppliedState {
        AppliedState { revision, txn_count, time: UnixMs(0) }
    }

    #[test]
    fn lookup_at_older_state_never_returns_newer_slots() {
        let index = VersionIndex::default();
        let key = RecordKey::from_number(Table::AuditHead, 1);
        let other = RecordKey::from_number(Table::AuditHead, 2);
        let record = IndexSlot { version: 5, content: SlotContent::Record(Digest([0; 32])) };
        index.set(key, record);
        assert!(
            index.lookup_at_state(&key, &applied_state(4, 9)) == IndexLookup::Changed,
            "only the disk knows the earlier slot"
        );
        assert!(index.lookup_at_state(&key, &applied_state(5, 10)) == IndexLookup::Slot(record));
        assert!(index.lookup_at_state(&other, &applied_state(4, 9)) == IndexLookup::Nothing);
        index.set(key, IndexSlot { version: 6, content: SlotContent::Tombstone(11) });
        index.remove_tombstone(&key, 12);
        assert!(
            index.lookup_at_state(&key, &applied_state(6, 11)) == IndexLookup::Changed,
            "its tombstone still existed then"
        );
        assert!(index.lookup_at_state(&key, &applied_state(6, 12)) == IndexLookup::Nothing);
    }
}
