//! The version at each key, in memory. Preconditions are compared with it, and readers need the disk less often.

use super::AppliedState;
use claviger_core::name::Digest;
use claviger_core::record::{RecordKey, Version};
use claviger_core::sharded_map::ShardedMap;
use parking_lot::RwLock;

/// The record or tombstone at a key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Slot {
    /// Version of the transaction that wrote or deleted the record.
    pub version: Version,
    pub stands: Stands,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stands {
    /// A record whose value has this SHA-256.
    Record(Digest),
    /// A tombstone, and the `txn_count` at which it was written.
    Tombstone(u64),
}

/// All slots. Only the state machine writes them, slightly ahead of what readers see: a reader at an older revision must treat a newer slot
/// as unknown.
#[derive(Default)]
pub(crate) struct Index(RwLock<Slots>);

#[derive(Default)]
struct Slots {
    by_key: ShardedMap<RecordKey, Slot>,
    /// The `txn_count` at which the last tombstone was removed. Before that count, a key without a slot may have had one.
    buried_at: u64,
}

/// What the index knows of a key, for a reader at an earlier state.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Known {
    /// The key had this slot.
    Slot(Slot),
    /// The key had neither a record nor a tombstone.
    Nothing,
    /// The key may have changed since: the reader must ask the disk.
    Changed,
}

impl Index {
    pub fn slot(&self, key: &RecordKey) -> Option<Slot> {
        self.0.read().by_key.get(key).copied()
    }

    /// The version of the record or tombstone at `key`, or 0.
    pub fn version(&self, key: &RecordKey) -> Version {
        self.slot(key).map_or(0, |slot| slot.version)
    }

    /// What was at `key` in the state `at`, which must not be newer than the state machine's.
    pub fn known(&self, key: &RecordKey, at: &AppliedState) -> Known {
        let slots = self.0.read();
        match slots.by_key.get(key) {
            Some(slot) if slot.version <= at.sequence => Known::Slot(*slot),
            None if slots.buried_at <= at.txn_count => Known::Nothing,
            Some(_) | None => Known::Changed,
        }
    }

    pub(super) fn set(&self, key: RecordKey, slot: Slot) -> Option<Slot> {
        self.0.write().by_key.insert(key, slot)
    }

    /// Removes a tombstone.
    pub(super) fn bury(&self, key: &RecordKey, txn_count: u64) {
        let mut slots = self.0.write();
        slots.by_key.remove(key);
        slots.buried_at = txn_count;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_core::record::Table;
    use claviger_core::time::UnixMs;

    fn at(sequence: Version, txn_count: u64) -> AppliedState {
        AppliedState { sequence, txn_count, time: UnixMs(0) }
    }

    #[test]
    fn a_reader_in_the_past_hears_of_nothing_that_came_later() {
        let (index, key, other) =
            (Index::default(), RecordKey::numbered(Table::AuditHead, 1), RecordKey::numbered(Table::AuditHead, 2));
        let record = Slot { version: 5, stands: Stands::Record(Digest([0; 32])) };
        index.set(key, record);
        assert!(index.known(&key, &at(4, 9)) == Known::Changed, "only the disk knows the earlier slot");
        assert!(index.known(&key, &at(5, 10)) == Known::Slot(record));
        assert!(index.known(&other, &at(4, 9)) == Known::Nothing);
        index.set(key, Slot { version: 6, stands: Stands::Tombstone(11) });
        index.bury(&key, 12);
        assert!(index.known(&key, &at(6, 11)) == Known::Changed, "its tombstone still existed then");
        assert!(index.known(&key, &at(6, 12)) == Known::Nothing);
    }
}
