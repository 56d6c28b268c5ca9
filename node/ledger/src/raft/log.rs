//! Raft's log and vote on the node's disk. Entries can be read from memory at once, and count as stored when the disk has confirmed them.
//! Writes are never retried: a failed write halts the node.

use super::election_backoff::ElectionBackoff;
use super::log_cache::LogCache;
use super::log_size::LogSize;
use super::wire::{WireFormat, decode, encode};
use super::{Entry, LeaderId, LogId, Membership, Types, Vote, log_id_to_watermark_position, vote_to_ballot};
use crate::timers::WATERMARK_DELAY_MAX;
use crate::watermark::{LogProgress, WatermarkUrgency, WatermarkWriter};
use crate::{FatalError, HaltHandle};
use bytes::Bytes;
use claviger_core::mutation;
use claviger_core::name::NodeId;
use claviger_core::txn::BATCH_BYTES_MAX;
use claviger_env::disk::{Batch, Disk, DiskFailed, Space};
use claviger_env::runtime;
use futures_util::{Stream, StreamExt, stream};
use openraft::entry::EntryPayload;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{LogId as RaftLogId, OptionalSend};
use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

const VOTE_KEY: &[u8] = b"vote";
const PURGED_KEY: &[u8] = b"purged";
/// Maximum bytes of entries in one append to a peer, or in one read by the state machine. It is a frame's size minus its overhead.
const READ_BYTES_MAX: usize = BATCH_BYTES_MAX + (512 << 10);
/// Number of entries that are read at a time during startup.
const OPEN_PAIRS: usize = 16;

/// The log, shared by its writer and all its readers.
#[derive(Clone)]
pub(crate) struct RaftLog(Arc<RaftLogState>);

struct RaftLogState {
    disk: Arc<dyn Disk>,
    halt: HaltHandle,
    watermarks: Arc<WatermarkWriter>,
    cache: Mutex<LogCache>,
    election_backoff: Mutex<ElectionBackoff>,
    /// One more than the last applied index. Applied entries must never be truncated.
    applied_end: AtomicU64,
    /// Notified when more entries have become durable.
    durable_notify: Notify,
    /// Notified when a new watermark may need to be written.
    watermark_notify: Notify,
}

impl RaftLog {
    /// Reads log and vote from the disk.
    pub fn open(
        disk: Arc<dyn Disk>,
        watermarks: Arc<WatermarkWriter>,
        halt: HaltHandle,
    ) -> Result<RaftLog, FatalError> {
        let read = |key| disk.read(Space::Raft, key).map_err(FatalError::Disk);
        let purged = read(PURGED_KEY)?.map(decode::<LogId>).transpose();
        let purged = purged
            .map_err(|cause| FatalError::Damaged(format!("the start of the Raft log cannot be decoded: {cause}")))?;
        let vote = read(VOTE_KEY)?.map(decode::<Vote>).transpose();
        let vote = vote.map_err(|cause| FatalError::Damaged(format!("the Raft vote cannot be decoded: {cause}")))?;

        let LogScan { last, first_batch, log_size } = scan_whole_log(&*disk, purged)?;
        let durable_end = last.map_or(0, |l| l.index + 1);
        let mut cache =
            LogCache { durable_end, durable: last, last, purged, vote, first_batch, log_size, ..LogCache::default() };
        // Append times are not stored on disk, so the age of existing entries is counted from now.
        if let Some(last) = last {
            cache.append_times.record_append(last.index, runtime::now());
        }

        Ok(RaftLog(Arc::new(RaftLogState {
            disk,
            halt,
            watermarks,
            cache: Mutex::new(cache),
            election_backoff: Mutex::default(),
            applied_end: AtomicU64::new(0),
            durable_notify: Notify::new(),
            watermark_notify: Notify::new(),
        })))
    }

    /// The durable vote, and the last entry that is durable in the log.
    pub fn durable_progress(&self) -> LogProgress {
        let cache = self.0.cache.lock();
        LogProgress {
            vote: cache.vote.as_ref().map(vote_to_ballot),
            last: cache.durable.as_ref().map(log_id_to_watermark_position),
        }
    }

    /// Like [`RaftLog::durable_progress`], but also counts entries whose effects are durable in the state. Nothing is lost if the
    /// log ends before the state: after the next start, the log begins where the state ends. Watermarks use `durable_progress`,
    /// because they describe only the log.
    pub fn progress_in_log_or_state(&self) -> LogProgress {
        let cache = self.0.cache.lock();
        LogProgress {
            vote: cache.vote.as_ref().map(vote_to_ballot),
            last: cache.last_durable_or_applied().as_ref().map(log_id_to_watermark_position),
        }
    }

    pub fn last_log_id(&self) -> Option<LogId> {
        self.0.cache.lock().last
    }

    /// Adds writes to `batch` that make `node` the only voter. Call this before Raft starts. The writes are a membership entry after
    /// `last`, in a new term in which the node leads, and the vote for that term. If `log_reaches_last` is false, the log is cleared
    /// and begins after `last`.
    pub fn force_single_voter(
        last: LogId,
        log_reaches_last: bool,
        vote: Option<Vote>,
        node: NodeId,
        batch: &mut Batch,
    ) {
        let term = last.leader_id.term.max(vote.map_or(0, |vote| vote.leader_id.term)) + 1;
        let leader_id = LeaderId { term, node_id: node.0 };
        let index = last.index + 1;
        let alone = Membership::new_with_defaults(vec![BTreeSet::from([node.0])], []);
        let entry = Entry { log_id: RaftLogId { leader_id, index }, payload: EntryPayload::Membership(alone) };

        if !log_reaches_last {
            batch.delete_range(Space::Log, entry_key(0), entry_key(u64::MAX));
            batch.put(Space::Raft, PURGED_KEY, encode(&last));
        }

        batch.put(Space::Log, entry_key(index), encode(&entry));
        batch.put(Space::Raft, VOTE_KEY, encode(&Vote { leader_id, committed: true }));
    }

    /// True if the entry at `index` is one that [`RaftLog::force_single_voter`] writes for `node`.
    pub fn makes_single_voter(&self, index: u64, node: NodeId) -> bool {
        self.read_entry(index).is_some_and(
            |entry| matches!(&entry.payload, EntryPayload::Membership(members) if members.voter_ids().eq([node.0])),
        )
    }

    /// Writes a watermark when more entries have become durable, at most every `WATERMARK_DELAY_MAX`.
    pub async fn write_watermarks_forever(self) {
        loop {
            self.0.watermark_notify.notified().await;
            if self.write_watermark(WatermarkUrgency::Soon).await.is_err() {
                return;
            }
            runtime::sleep(WATERMARK_DELAY_MAX).await;
        }
    }

    async fn write_watermark(&self, urgency: WatermarkUrgency) -> Result<(), io::Error> {
        let written = self.0.watermarks.record_progress(urgency, || self.durable_progress()).await;
        written.map_err(|failed| self.halt_on_disk_error(failed))
    }

    /// Records that the state machine has applied all entries up to `last`, and that these entries are durable in the log or in the
    /// state.
    pub fn set_applied(&self, last: LogId) {
        self.0.applied_end.fetch_max(last.index + 1, Ordering::Relaxed);
        self.0.cache.lock().set_applied(last);
        self.election_backoff().record_commit(last);
        self.0.durable_notify.notify_waiters();
    }

    pub fn last_applied(&self) -> Option<LogId> {
        self.0.cache.lock().applied
    }

    /// Records that a durable snapshot covers everything up to `upto`.
    pub fn set_covered_by_snapshot(&self, upto: LogId) {
        self.0.cache.lock().set_covered_by_snapshot(upto);
        self.0.watermark_notify.notify_one();
    }

    /// Waits until all entries up to `id` are durable on this node: either the log stores them, or the state stores their effects.
    pub async fn wait_until_durable(&self, id: LogId) {
        loop {
            let mut durable_notify = pin!(self.0.durable_notify.notified());
            durable_notify.as_mut().enable();
            if self.is_durable(&id) {
                return;
            }
            durable_notify.await;
        }
    }

    pub fn is_durable(&self, id: &LogId) -> bool {
        if id.index < self.0.applied_end.load(Ordering::Relaxed) {
            return true;
        }
        if id.index >= self.0.cache.lock().durable_end {
            return false;
        }

        self.contains_entry(id)
    }

    /// True if the log contains exactly this entry. False if a snapshot has replaced it.
    pub fn contains_entry(&self, id: &LogId) -> bool {
        self.read_entry(id.index).is_some_and(|entry| entry.log_id == *id)
    }

    pub fn read_entry(&self, index: u64) -> Option<Entry> {
        self.read_entries_up_to_byte_limit(index, index.saturating_add(1)).ok()?.pop()
    }

    pub fn with_log_size<T>(&self, read: impl FnOnce(&LogSize) -> T) -> T {
        read(&self.0.cache.lock().log_size)
    }

    /// Returns the age of the entry at `index`, capped at this node's uptime. Zero if there is no such entry yet.
    pub fn entry_age(&self, index: u64) -> Duration {
        self.0.cache.lock().append_times.age(index, runtime::now())
    }

    /// The last purged entry. A snapshot covers it.
    pub fn last_purged(&self) -> Option<LogId> {
        self.0.cache.lock().purged
    }

    /// Adds a purge up to `last` to the batch that installs a snapshot, so that a crash cannot leave a gap between
    /// snapshot and log.
    pub fn add_purge_for_snapshot(&self, last: &LogId, batch: &mut Batch) {
        if self.last_purged().as_ref() < Some(last) {
            add_purge_to_batch(last, batch);
        }
    }

    /// The last durable vote. No leader or candidate learns of a vote before it is stored here.
    pub fn durable_vote(&self) -> Option<Vote> {
        self.0.cache.lock().vote
    }

    pub fn election_backoff(&self) -> MutexGuard<'_, ElectionBackoff> {
        self.0.election_backoff.lock()
    }

    /// True if nothing was ever appended.
    pub fn is_empty(&self) -> bool {
        self.0.cache.lock().last.is_none()
    }

    /// True if the log contains a batch.
    pub fn contains_txn_batch(&self) -> bool {
        self.0.cache.lock().first_batch.is_some()
    }

    /// Refuses all appends from now on, unless the log already contains a batch. Returns true if appends are refused.
    pub fn close_for_appends_unless_has_batch(&self) -> bool {
        let mut cache = self.0.cache.lock();
        cache.closed |= cache.first_batch.is_none();
        cache.closed
    }

    pub fn reopen_for_appends(&self) {
        self.0.cache.lock().closed = false;
    }

    pub fn is_closed_for_appends(&self) -> bool {
        self.0.cache.lock().closed
    }

    fn mark_durable(&self, end: u64, truncation_count: u64) {
        self.0.cache.lock().mark_durable_and_evict(end, truncation_count);
        self.0.durable_notify.notify_waiters();
        self.0.watermark_notify.notify_one();
    }

    async fn write_to_disk_or_halt(&self, batch: Batch) -> Result<(), io::Error> {
        self.0.disk.write(batch).await.map_err(|failed| self.halt_on_disk_error(failed))
    }

    fn halt_on_disk_error(&self, failed: DiskFailed) -> io::Error {
        let error = io::Error::other(failed.to_string());
        self.0.halt.halt(FatalError::Disk(failed));
        error
    }

    /// Reads entries from the range `from..to`, up to a total of `READ_BYTES_MAX`. Returns at least one entry if the range has any. Old
    /// entries come from disk, and newer entries from memory.
    pub(super) fn read_entries_up_to_byte_limit(&self, from: u64, to: u64) -> Result<Vec<Entry>, io::Error> {
        let cache = self.0.cache.lock();
        let in_memory = cache.entries.first_key_value().map_or(cache.durable_end, |(first, _)| *first);
        if from < in_memory {
            drop(cache);
            return self.read_entries_from_disk(from, to.min(in_memory));
        }

        let mut entries = Vec::new();
        let mut bytes = 0;
        for (_, (entry, size)) in cache.entries.range(from..to) {
            let is_first = bytes == 0;
            bytes += size;
            if !is_first && bytes > READ_BYTES_MAX {
                break;
            }
            entries.push(entry.clone());
        }

        Ok(entries)
    }

    fn read_entries_from_disk(&self, from: u64, to: u64) -> Result<Vec<Entry>, io::Error> {
        let mut entries = Vec::new();
        let mut next = from;
        let mut bytes = 0;

        while next < to && bytes <= READ_BYTES_MAX / 2 {
            let start = next.to_be_bytes();
            let end = to.to_be_bytes();
            let pairs = self.0.disk.scan(Space::Log, &start, Some(&end), 16).map_err(|f| self.halt_on_disk_error(f))?;
            if pairs.is_empty() {
                break;
            }

            for (_, stored) in pairs {
                bytes += stored.len();
                if bytes > READ_BYTES_MAX && !entries.is_empty() {
                    return Ok(entries);
                }
                entries.push(
                    decode(stored).map_err(|cause| io::Error::other(describe_undecodable_log_entry(next, &cause)))?,
                );
                next += 1;
            }
        }

        Ok(entries)
    }
}

impl RaftLogReader<Types> for RaftLog {
    async fn try_get_log_entries<R>(&mut self, range: R) -> Result<Vec<Entry>, io::Error>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let Range { start: mut next, end } = to_half_open_range(&range);
        let mut entries = Vec::new();
        loop {
            let more = self.read_entries_up_to_byte_limit(next, end)?;
            let Some(last) = more.last() else { return Ok(entries) };
            next = last.log_id.index + 1;
            entries.extend(more);
        }
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        self.read_entries_up_to_byte_limit(start, end)
    }

    async fn entries_stream<R>(&mut self, range: R) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let Range { start, end } = to_half_open_range(&range);
        let log = self.clone();

        let parts = stream::unfold(start, move |next| {
            let part = log.read_entries_up_to_byte_limit(next, end);
            let after = part.as_ref().ok().and_then(|p| p.last()).map_or(end, |last| last.log_id.index + 1);
            let over = next >= end || part.as_ref().is_ok_and(Vec::is_empty);
            async move { (!over).then_some((part, after)) }
        });

        let flat = parts.flat_map(|part| {
            stream::iter(match part {
                Ok(entries) => entries.into_iter().map(Ok).collect::<Vec<_>>(),
                Err(failed) => vec![Err(failed)],
            })
        });
        Box::pin(flat)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.0.cache.lock().vote)
    }
}

impl RaftLogStorage<Types> for RaftLog {
    type LogReader = RaftLog;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let cache = self.0.cache.lock();
        Ok(LogState { last_purged_log_id: cache.purged, last_log_id: cache.last })
    }

    async fn get_log_reader(&mut self) -> RaftLog {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        if mutation!(VoteNotPersisted) {
            self.0.cache.lock().vote = Some(*vote);
            return Ok(());
        }

        let began = runtime::now();
        let mut batch = Batch::default();
        batch.put(Space::Raft, VOTE_KEY, encode(vote));
        self.write_to_disk_or_halt(batch).await?;
        self.0.cache.lock().vote = Some(*vote);
        self.write_watermark(WatermarkUrgency::Now).await?;

        self.election_backoff().record_vote(*vote, runtime::now() - began);
        Ok(())
    }

    // `committed` is not saved: after a restart, reads wait for a read index, and the leader says what is committed.

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut batch = Batch::default();
        let mut end = 0;
        let (stored, truncation_count) = {
            let mut cache = self.0.cache.lock();
            if cache.closed {
                return Err(io::Error::other("cannot append: the cluster init is being abandoned"));
            }
            for entry in entries {
                let bytes = encode(&entry);
                end = entry.log_id.index + 1;
                batch.put(Space::Log, entry_key(entry.log_id.index), bytes.clone());
                cache.push(entry, bytes.len());
            }
            cache.append_times.record_append(end.saturating_sub(1), runtime::now());
            (self.0.disk.write(batch), cache.truncation_count)
        };

        let log = self.clone();
        if mutation!(AckBeforeSync) {
            // Mutation: the batch is only queued, and not durable.
            callback.io_completed(Ok(()));
            runtime::spawn(async move {
                if stored.await.map_err(|failed| log.halt_on_disk_error(failed)).is_ok() {
                    log.mark_durable(end, truncation_count);
                }
            });
            return Ok(());
        }

        runtime::spawn(async move {
            let done = stored.await.map_err(|failed| log.halt_on_disk_error(failed));
            if done.is_ok() {
                log.mark_durable(end, truncation_count);
            }
            callback.io_completed(done);
        });
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let from = last.map_or(0, |l| l.index + 1);
        if from < self.0.applied_end.load(Ordering::Relaxed) && !mutation!(TruncationKeepsApplied) {
            self.0.halt.halt(FatalError::TruncatedApplied { index: from });
            return Err(io::Error::other("Raft tried to truncate log entries that are already applied"));
        }

        let truncation_count = {
            let mut cache = self.0.cache.lock();
            cache.truncate_after(last);
            cache.truncation_count
        };

        // Write the watermark before truncating, because the watermark must never claim more than the log contains.
        self.write_watermark(WatermarkUrgency::Now).await?;
        let mut batch = Batch::default();
        batch.delete_range(Space::Log, entry_key(from), entry_key(u64::MAX));
        self.write_to_disk_or_halt(batch).await?;

        // All earlier writes are durable now too, because the disk keeps their order.
        self.mark_durable(from, truncation_count);
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        let end = upto.index + 1;
        let only_frees_space = self.last_applied() >= Some(upto) && self.0.cache.lock().durable >= Some(upto);

        let mut batch = Batch::default();
        add_purge_to_batch(&upto, &mut batch);
        let written = {
            let mut cache = self.0.cache.lock();
            cache.purge_before(end);
            cache.purged = Some(upto);
            cache.last = cache.last.max(Some(upto));
            self.0.disk.write(batch)
        };

        // Do not wait for a write that only frees space, because Raft neither sends nor answers heartbeats until this call returns.
        if only_frees_space {
            let log = self.clone();
            runtime::spawn(async move { written.await.map_err(|failed| log.halt_on_disk_error(failed)) });
            return Ok(());
        }

        written.await.map_err(|failed| self.halt_on_disk_error(failed))?;
        self.set_covered_by_snapshot(upto);
        Ok(())
    }
}

/// Adds writes to `batch` that remove all log entries up to `upto`, and that record `upto` as the last purged entry.
fn add_purge_to_batch(upto: &LogId, batch: &mut Batch) {
    batch.delete_range(Space::Log, entry_key(0), entry_key(upto.index + 1)).put(Space::Raft, PURGED_KEY, encode(upto));
}

/// The result of reading the whole log at startup. The scan finds a damaged entry early, and not only when a peer needs that entry.
struct LogScan {
    last: Option<LogId>,
    /// Index of the first batch.
    first_batch: Option<u64>,
    log_size: LogSize,
}

fn scan_whole_log(disk: &dyn Disk, purged: Option<LogId>) -> Result<LogScan, FatalError> {
    let log_size = LogSize::starting_at(purged.map_or(0, |last| last.index + 1));
    let mut scan = LogScan { last: purged, first_batch: None, log_size };

    let mut from = entry_key(0);
    loop {
        let pairs = disk.scan(Space::Log, &from, None, OPEN_PAIRS).map_err(FatalError::Disk)?;
        let Some((last, _)) = pairs.last() else { return Ok(scan) };
        from = Bytes::from([last, &[0][..]].concat());

        for (at, stored) in pairs {
            scan.add_entry(&at, stored)?;
        }
    }
}

impl LogScan {
    /// Adds the next entry, which must follow the previous one.
    fn add_entry(&mut self, at: &[u8], stored: Bytes) -> Result<(), FatalError> {
        let bytes = stored.len();
        let expected = self.last.map_or(0, |last| last.index + 1);
        let entry: Entry =
            decode(stored).map_err(|cause| FatalError::Damaged(describe_undecodable_log_entry(expected, &cause)))?;
        let id = entry.log_id;

        let is_in_place = at == &entry_key(id.index)[..] && id.index == expected;
        if !is_in_place || Some(id.leader_id) < self.last.map(|last| last.leader_id) {
            return Err(FatalError::Damaged(format!(
                "Raft log entry {expected} is missing or out of order; the next stored entry has index {} and term {}",
                id.index, id.leader_id.term
            )));
        }

        if matches!(entry.payload, EntryPayload::Normal(_)) {
            self.first_batch.get_or_insert(id.index);
        }
        self.log_size.push(id.index, bytes);
        self.last = Some(id);
        Ok(())
    }
}

fn entry_key(index: u64) -> Bytes {
    Bytes::copy_from_slice(&index.to_be_bytes())
}

fn describe_undecodable_log_entry(index: u64, cause: &str) -> String {
    format!("Raft log entry {index} cannot be decoded: {cause}")
}

fn to_half_open_range(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(i) => *i,
        Bound::Excluded(i) => i + 1,
        Bound::Unbounded => 0,
    };

    let end = match range.end_bound() {
        Bound::Included(i) => i + 1,
        Bound::Excluded(i) => *i,
        Bound::Unbounded => u64::MAX,
    };

    start..end
}

/// Returns the size of a log entry in bytes. For an entry that holds a batch, the few bytes of framing are not counted.
pub(crate) fn entry_size_in_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(proposal) => proposal.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => entry.to_wire().encoded_len(),
    }
}
