//! The newest part of Raft's log, in memory, and how much of it is durable.

use super::append_times::AppendTimes;
use super::log_size::LogSize;
use super::{Entry, LogId, Proposal, Vote};
use bytes::Bytes;
use claviger_core::buggify;
use openraft::entry::EntryPayload;
use std::collections::BTreeMap;

/// Size of the durable entries that stay in memory, in bytes.
const TAIL_BYTES_MAX: usize = 32 << 20;

#[derive(Default)]
pub(super) struct LogCache {
    pub entries: BTreeMap<u64, (Entry, usize)>,
    pub bytes: usize,
    /// One more than the last durable index.
    pub durable_end: u64,
    /// The last durable entry.
    pub durable: Option<LogId>,
    /// The last applied entry. Either the entry is durable in the log, or its effects are durable in the state. The second case occurs
    /// because a committed entry may be applied before this node's own log has stored it.
    pub applied: Option<LogId>,
    /// Incremented by every truncation. An append from before a truncation must not mark the replacement entries as durable.
    pub truncation_count: u64,
    pub last: Option<LogId>,
    pub purged: Option<LogId>,
    pub vote: Option<Vote>,
    /// Index of the first entry that holds a batch. All earlier entries are blank entries or membership entries.
    pub first_batch: Option<u64>,
    /// Size of the whole log, on disk and in memory.
    pub log_size: LogSize,
    pub append_times: AppendTimes,
    /// If set, nothing may be appended.
    pub closed: bool,
}

impl LogCache {
    /// Adds an entry of `size` bytes. The entry's batch is copied, because it may be a small slice of a large receive buffer, and would
    /// keep that whole buffer in memory.
    pub fn push(&mut self, mut entry: Entry, size: usize) {
        if let EntryPayload::Normal(Proposal(batch)) = &mut entry.payload {
            *batch = Bytes::copy_from_slice(batch);
        }

        self.last = Some(entry.log_id);
        self.bytes += size;
        self.log_size.push(entry.log_id.index, size);

        if matches!(entry.payload, EntryPayload::Normal(_)) {
            self.first_batch.get_or_insert(entry.log_id.index);
        }
        self.entries.insert(entry.log_id.index, (entry, size));
    }

    /// Counts everything before `end` as durable, and drops the oldest durable entries from memory.
    pub fn mark_durable_and_evict(&mut self, end: u64, truncation_count: u64) {
        if truncation_count != self.truncation_count {
            return;
        }

        if end > self.durable_end {
            self.durable_end = end;
            self.durable = self.entries.get(&(end - 1)).map(|(entry, _)| entry.log_id).or(self.durable);
        }

        let kept = if buggify!("the log's tail is dropped") { 0 } else { TAIL_BYTES_MAX };
        while self.bytes > kept {
            let Some(first) = self.entries.first_entry().filter(|e| *e.key() + 1 < self.durable_end) else { return };
            self.bytes -= first.remove().1;
        }
    }

    /// Removes everything after `last`.
    pub fn truncate_after(&mut self, last: Option<LogId>) {
        let index = last.map_or(0, |l| l.index + 1);
        self.last = last.or(self.purged);
        self.truncation_count += 1;
        self.log_size.truncate_from(index);
        self.append_times.truncate_from(index);

        if self.durable_end > index {
            self.durable = self.last;
        }

        let gone = self.entries.split_off(&index);
        self.bytes -= gone.values().map(|(_, size)| size).sum::<usize>();
        self.durable_end = self.durable_end.min(index);
        self.first_batch = self.first_batch.filter(|first| *first < index);
    }

    /// Records that a durable snapshot covers everything up to `upto`.
    pub fn set_covered_by_snapshot(&mut self, upto: LogId) {
        self.durable_end = self.durable_end.max(upto.index + 1);
        self.durable = self.durable.max(Some(upto));
    }

    /// Records that the state machine has applied everything up to `last`.
    pub fn set_applied(&mut self, last: LogId) {
        self.applied = self.applied.max(Some(last));
    }

    /// Returns the last entry that this node has either stored in its log or applied to its state.
    pub fn last_durable_or_applied(&self) -> Option<LogId> {
        self.durable.max(self.applied)
    }

    /// Removes everything before `end`.
    pub fn purge_before(&mut self, end: u64) {
        self.log_size.purge_before(end);
        let kept = self.entries.split_off(&end);
        self.bytes = kept.values().map(|(_, size)| size).sum();
        self.entries = kept;
    }
}

#[cfg(test)]
mod tests {
    use super::super::LeaderId;
    use super::*;

    fn log_id(index: u64) -> LogId {
        openraft::LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index }
    }

    #[test]
    fn cached_entry_does_not_keep_the_receive_buffer_alive() {
        let mut cache = LogCache::default();
        let read = Bytes::from(vec![7; 1 << 20]);
        cache.push(Entry { log_id: log_id(1), payload: EntryPayload::Normal(Proposal(read.slice(..8))) }, 8);
        assert!(read.is_unique(), "the receive buffer can be freed");
        let kept = &cache.entries[&1].0.payload;
        assert!(matches!(kept, EntryPayload::Normal(Proposal(batch)) if batch[..] == [7; 8]), "{kept:?}");
    }

    #[test]
    fn entry_applied_before_it_is_logged_counts_as_held_but_not_durable() {
        let mut cache = LogCache::default();
        (1..=3).for_each(|index| cache.push(Entry { log_id: log_id(index), payload: EntryPayload::Blank }, 1));
        cache.mark_durable_and_evict(2, 0);
        cache.set_applied(log_id(3));
        assert_eq!((cache.durable, cache.last_durable_or_applied()), (Some(log_id(1)), Some(log_id(3))));
        cache.mark_durable_and_evict(4, 0);
        assert_eq!((cache.durable, cache.last_durable_or_applied()), (Some(log_id(3)), Some(log_id(3))));
        cache.truncate_after(Some(log_id(3)));
        cache.push(Entry { log_id: log_id(4), payload: EntryPayload::Blank }, 1);
        assert_eq!(cache.last_durable_or_applied(), Some(log_id(3)), "the append is not durable yet");
        cache.mark_durable_and_evict(5, 0);
        assert_eq!(
            cache.last_durable_or_applied(),
            Some(log_id(3)),
            "an append from before the truncation does not count"
        );
        cache.mark_durable_and_evict(5, 1);
        assert_eq!(cache.last_durable_or_applied(), Some(log_id(4)));
    }
}
