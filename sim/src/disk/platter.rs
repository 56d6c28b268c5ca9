//! The contents of a simulated disk: all versions of each key that a view can still see, the queued batches, the files,
//! and the injected faults.

use super::files::FileBytes;
use super::{DiskWeather, IO_ERROR, NO_SPACE, failed};
use bytes::Bytes;
use claviger_env::disk::{Batch, Change, DiskFailed, Pair, Space};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

pub(super) type Key = (Space, Bytes);

#[derive(Default)]
pub(super) struct Platter {
    /// The values of each key, oldest first, each with the version that wrote it.
    pub(super) values: BTreeMap<Key, Vec<(u64, Option<Bytes>)>>,
    /// The value before the last write, for keys in spaces that the node hashes itself.
    pub(super) previous: BTreeMap<Key, Option<Bytes>>,
    /// Pairs that no longer match their checksum.
    pub(super) mismatched: BTreeSet<Key>,
    /// Bit flips in a staged snapshot: the key, the corrupt value, and the correct value.
    pub(super) flipped: Vec<(Key, Bytes, Bytes)>,
    /// The disk's version. Each applied batch increments it.
    pub(super) stamp: u64,
    /// The last version that survives a crash. It equals `version` unless the disk lies.
    pub(super) durable: u64,
    /// The number of pinned views at each version.
    pins: BTreeMap<u64, usize>,
    /// Keys to garbage-collect once no view is pinned before their version.
    stale: VecDeque<(u64, Key)>,
    waiting: VecDeque<(u64, Batch)>,
    next_write: u64,
    /// The first write that failed since the last crash, and its error. As in RocksDB, all later writes fail too.
    broken: Option<(u64, DiskFailed)>,
    pub(super) files: BTreeMap<String, FileBytes>,
    pub(super) weather: DiskWeather,
    /// Extra latency of every batch and sync, in microseconds.
    pub(super) sync_us: u64,
    pub(super) full: bool,
    pub(super) fail_next: bool,
    pub(super) lost_batches: u64,
}

impl Platter {
    /// Queues a batch, and returns its number.
    pub(super) fn queue(&mut self, batch: Batch) -> u64 {
        self.next_write += 1;
        if self.broken.is_none() {
            self.waiting.push_back((self.next_write, batch));
        }
        self.next_write
    }

    /// Applies all queued batches up to number `write`. Returns the error if this call causes the first failure.
    pub(super) fn settle(&mut self, write: u64) -> Option<DiskFailed> {
        while self.broken.is_none() {
            let (number, grows) = match self.waiting.front() {
                Some((number, batch)) if *number <= write => (*number, grows(batch)),
                Some(_) | None => return None,
            };
            if let Some(why) = self.obstacle(grows) {
                self.broken = Some((number, why.clone()));
                return Some(why);
            }
            self.settle_one();
        }
        None
    }

    /// The result of a batch, after [`DiskStorage::apply_up_to`] was called for it.
    pub(super) fn verdict(&self, write: u64) -> Result<(), DiskFailed> {
        match &self.broken {
            Some((first, why)) if *first <= write => Err(why.clone()),
            Some(_) | None => Ok(()),
        }
    }

    /// The injected error for the next batch, if any. A full disk drops the queued batches. After an I/O error, their
    /// fate is unknown until the next start.
    fn obstacle(&mut self, grows: bool) -> Option<DiskFailed> {
        if self.full && grows {
            self.waiting.clear();
            return Some(failed(WRITING, NO_SPACE));
        }
        std::mem::take(&mut self.fail_next).then(|| failed(WRITING, IO_ERROR))
    }

    fn settle_one(&mut self) {
        let Some((_, batch)) = self.waiting.pop_front() else { return };
        self.stamp += 1;
        if batch.0.iter().any(ends_taking_in) {
            self.heal();
        }
        for change in batch.0 {
            match change {
                Change::Put(space, key, value) => self.set((space, key), Some(value)),
                Change::Delete(space, key) => self.set((space, key), None),
                Change::DeleteRange(_, from, to) if from >= to => (),
                Change::DeleteRange(space, from, to) => {
                    let range = (Bound::Included((space, from)), Bound::Excluded((space, to)));
                    let keys: Vec<Key> = self.values.range(range).map(|(key, _)| key.clone()).collect();
                    keys.into_iter().for_each(|key| self.set(key, None));
                }
            }
        }
        self.sweep();
    }

    fn set(&mut self, key: Key, value: Option<Bytes>) {
        let stamp = self.stamp;
        let held = self.values.entry(key.clone()).or_default();
        if is_raw(key.0) {
            match &value {
                Some(_) => self.previous.insert(key.clone(), as_of(held, stamp - 1)),
                None => self.previous.remove(&key),
            };
        }
        held.push((stamp, value));
        self.mismatched.remove(&key);
        self.stale.push_back((stamp, key));
    }

    /// Drops the versions that no view can see any more.
    fn sweep(&mut self) {
        let floor = self.pins.first_key_value().map_or(self.durable, |(stamp, _)| self.durable.min(*stamp));
        while self.stale.front().is_some_and(|(stamp, _)| *stamp <= floor) {
            let Some((_, key)) = self.stale.pop_front() else { return };
            let Some(held) = self.values.get_mut(&key) else { continue };
            let visible = held.iter().rposition(|(stamp, _)| *stamp <= floor).unwrap_or(0);
            held.drain(..visible);
            if matches!(held[..], [(stamp, None)] if stamp <= floor) {
                self.values.remove(&key);
            }
        }
    }

    /// The number of queued batches.
    pub(super) fn waiting(&self) -> u64 {
        self.waiting.len() as u64
    }

    /// Simulates a power cut: applies the first `kept` queued batches and drops the rest. Writes work again afterwards.
    pub(super) fn lose_waiting(&mut self, kept: u64) {
        self.lost_batches += self.waiting() - kept;
        (0..kept).for_each(|_| self.settle_one());
        self.waiting.clear();
        (self.broken, self.fail_next) = (None, false);
    }

    /// Discards all writes after version `kept`.
    pub(super) fn fall_back(&mut self, kept: u64) {
        if kept < self.stamp {
            self.lost_batches += self.stamp - kept;
            // After a lost write, the previous values are unknown.
            self.previous.clear();
            for held in self.values.values_mut() {
                held.retain(|(stamp, _)| *stamp <= kept);
            }
            self.values.retain(|_, held| !held.is_empty());
        }
        (self.stamp, self.durable) = (kept, kept);
    }

    /// Erases the disk. Versions keep counting, so an older view sees no new data.
    pub(super) fn wipe(&mut self) {
        self.lose_waiting(0);
        self.values.clear();
        self.previous.clear();
        self.mismatched.clear();
        self.flipped.clear();
        self.stale.clear();
        self.files.clear();
        self.durable = self.stamp;
    }

    /// Pins the current version for a view, and returns it.
    pub(super) fn pin(&mut self) -> u64 {
        *self.pins.entry(self.stamp).or_default() += 1;
        self.stamp
    }

    /// Releases a pinned view.
    pub(super) fn unpin(&mut self, stamp: u64) {
        let Some(count) = self.pins.get_mut(&stamp) else { return };
        *count -= 1;
        if *count == 0 {
            self.pins.remove(&stamp);
        }
    }

    /// The value at `version`. Fails if its checksum is bad.
    pub(super) fn read(&self, stamp: u64, space: Space, key: &[u8]) -> Result<Option<Bytes>, DiskFailed> {
        let key = (space, Bytes::copy_from_slice(key));
        let value = self.values.get(&key).and_then(|held| as_of(held, stamp));
        if value.is_some() && self.mismatched.contains(&key) {
            return Err(failed("reading a value", MISMATCH));
        }
        Ok(value)
    }

    /// The pairs at `version`. Fails if a checksum is bad.
    pub(super) fn scan(
        &self,
        stamp: u64,
        space: Space,
        from: &[u8],
        to: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Pair>, DiskFailed> {
        let pairs = self.pairs(stamp, space, from, to, limit);
        let bad = |(key, _): &Pair| self.mismatched.contains(&(space, key.clone()));
        if !self.mismatched.is_empty() && pairs.iter().any(bad) {
            return Err(failed("scanning a space", MISMATCH));
        }
        Ok(pairs)
    }

    /// The pairs at `version`, without checksum checks.
    pub(super) fn pairs(&self, stamp: u64, space: Space, from: &[u8], to: Option<&[u8]>, limit: usize) -> Vec<Pair> {
        let from = Bound::Included((space, Bytes::copy_from_slice(from)));
        let inside = |key: &Bytes| to.is_none_or(|to| key[..] < *to);
        let range = self.values.range((from, Bound::Unbounded)).take_while(|((s, k), _)| *s == space && inside(k));
        range.filter_map(|((_, k), held)| Some((k.clone(), as_of(held, stamp)?))).take(limit).collect()
    }
}

/// True if the node keeps its own hashes of this space. The other spaces have only RocksDB's checksums.
pub(super) fn is_raw(space: Space) -> bool {
    match space {
        Space::Records | Space::Machine | Space::RecordsOdd | Space::MachineOdd => true,
        Space::Node | Space::Log | Space::Raft => false,
    }
}

/// True if this change ends the staging of a snapshot, which was either installed or discarded.
fn ends_taking_in(change: &Change) -> bool {
    matches!(change, Change::Delete(Space::Raft, key) if key[..] == *b"staged")
}

/// True if the batch needs free space.
fn grows(batch: &Batch) -> bool {
    batch.0.iter().any(|change| matches!(change, Change::Put(..)))
}

fn as_of(held: &[(u64, Option<Bytes>)], stamp: u64) -> Option<Bytes> {
    held.iter().rev().find(|(s, _)| *s <= stamp)?.1.clone()
}

const WRITING: &str = "writing a batch";
const MISMATCH: &str = "checksum mismatch";
