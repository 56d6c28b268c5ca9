//! The two copies of the state, each with its own pair of tables. One is the current state. The other receives a snapshot, chunk by chunk,
//! until one small batch makes it the current state.
//!
//! The state machine knows only `Space::Records` and `Space::Machine`. This module maps them to the tables of a copy.

use crate::machine::LoadFailed;
use bytes::Bytes;
use claviger_env::disk::{Batch, DiskChange, DiskFailed, DiskReader, KeyValue, Space};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Key in `Space::Raft` of the number of snapshots that have become the current state. The key is absent if that number is 0.
const SWITCH_COUNT_KEY: &[u8] = b"bank";
/// A key that sorts after every key in the tables, and after every key that a snapshot could contain.
pub(crate) const AFTER_ALL_KEYS: [u8; 160] = [0xff; 160];

/// Identifies one of the two copies of the state. The number increases each time a snapshot becomes the current state. Even numbers use
/// one pair of tables, and odd numbers use the other pair.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StateCopy(u64);

impl StateCopy {
    /// The copy that is the current state on this disk.
    pub fn read_current_from_disk(disk: &dyn DiskReader) -> Result<StateCopy, LoadFailed> {
        let Some(stored) = disk.read(Space::Raft, SWITCH_COUNT_KEY)? else { return Ok(StateCopy(0)) };
        let count = stored[..].try_into().map_err(|_| {
            LoadFailed::Damaged(format!("the number of the current state copy has {} bytes instead of 8", stored.len()))
        })?;
        Ok(StateCopy(u64::from_be_bytes(count)))
    }

    /// Returns the other copy, with the number that it will have when it becomes the current state.
    pub fn other_copy(self) -> StateCopy {
        StateCopy(self.0.wrapping_add(1))
    }

    /// Makes this copy the current state, as a part of `batch`.
    pub fn make_current(self, batch: &mut Batch) {
        batch.put(Space::Raft, SWITCH_COUNT_KEY, self.0.to_be_bytes().to_vec());
    }

    /// Deletes everything in this copy, as a part of `batch`.
    pub fn clear(self, batch: &mut Batch) {
        for space in [self.map_space(Space::Records), self.map_space(Space::Machine)] {
            batch.delete_range(space, &[][..], &AFTER_ALL_KEYS[..]);
        }
    }

    /// Maps a space of the state machine to the table of this copy. Other spaces are returned unchanged.
    pub fn map_space(self, space: Space) -> Space {
        match (space, self.0 % 2) {
            (Space::Records, 1) => Space::RecordsOdd,
            (Space::Machine, 1) => Space::MachineOdd,
            (other, _) => other,
        }
    }

    /// Redirects a batch of the state machine to the tables of this copy.
    pub fn redirect_batch(self, batch: Batch) -> Batch {
        let placed = |change| match change {
            DiskChange::Put(space, key, value) => DiskChange::Put(self.map_space(space), key, value),
            DiskChange::Delete(space, key) => DiskChange::Delete(self.map_space(space), key),
            DiskChange::DeleteRange(space, from, to) => DiskChange::DeleteRange(self.map_space(space), from, to),
        };
        Batch(batch.0.into_iter().map(placed).collect())
    }

    /// Returns a reader for this copy on a disk or a view. The reader maps the state machine's spaces to this copy's tables.
    pub fn reader(self, disk_reader: Arc<dyn DiskReader>) -> CopyReader {
        CopyReader { state_copy: self, disk_reader }
    }

    pub fn is_empty(self, disk: &dyn DiskReader) -> Result<bool, DiskFailed> {
        for space in [Space::Records, Space::Machine] {
            if !disk.scan(self.map_space(space), &[], None, 1)?.is_empty() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

pub(crate) struct CopyReader {
    state_copy: StateCopy,
    disk_reader: Arc<dyn DiskReader>,
}

impl DiskReader for CopyReader {
    fn read(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, DiskFailed> {
        self.disk_reader.read(self.state_copy.map_space(space), key)
    }

    fn scan(&self, space: Space, from: &[u8], to: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>, DiskFailed> {
        self.disk_reader.scan(self.state_copy.map_space(space), from, to, limit)
    }
}

/// Tracks which copy is the current state while the node runs.
pub(crate) struct StateCopies(AtomicU64);

impl StateCopies {
    pub fn new(current: StateCopy) -> StateCopies {
        StateCopies(AtomicU64::new(current.0))
    }

    pub fn current(&self) -> StateCopy {
        StateCopy(self.0.load(Ordering::SeqCst))
    }

    /// Call this only when the disk already says that `to` is the current state.
    pub fn set_current(&self, to: StateCopy) {
        self.0.store(to.0, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_env::memory_disk::MemoryPairs;

    fn batch_with_record(value: &'static [u8]) -> Batch {
        let mut batch = Batch::default();
        batch.put(Space::Records, &b"key"[..], value).put(Space::Log, &b"key"[..], &b"entry"[..]);
        batch
    }

    #[test]
    fn state_copies_alternate_and_are_separate() {
        let mut disk = MemoryPairs::default();
        let old = StateCopy::read_current_from_disk(&disk).unwrap();
        let new = old.other_copy();
        disk.apply(old.redirect_batch(batch_with_record(b"old")));
        disk.apply(new.redirect_batch(batch_with_record(b"new")));
        assert_eq!((new.other_copy().map_space(Space::Records), old), (Space::Records, StateCopy(0)));
        let read = |state_copy: StateCopy, disk: &MemoryPairs| {
            state_copy
                .reader(Arc::new(MemoryPairs(disk.0.clone())))
                .read(Space::Records, b"key")
                .unwrap()
                .map(|v| v.to_vec())
        };
        assert_eq!((read(old, &disk), read(new, &disk)), (Some(b"old".to_vec()), Some(b"new".to_vec())));
        let mut switch = Batch::default();
        new.make_current(&mut switch);
        old.clear(&mut switch);
        disk.apply(switch);
        assert_eq!(StateCopy::read_current_from_disk(&disk), Ok(new));
        assert_eq!((read(old, &disk), read(new, &disk)), (None, Some(b"new".to_vec())));
        assert_eq!((old.is_empty(&disk), new.is_empty(&disk)), (Ok(true), Ok(false)));
        assert!(disk.read(Space::Log, b"key").unwrap().is_some(), "other spaces belong to neither copy");
    }
}
