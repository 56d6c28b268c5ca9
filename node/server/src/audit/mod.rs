//! The node's audit log: append-only files of hash-chained audit records, interleaved with signed heads.
//!
//! Must not contain: the meaning of audit records (core).

pub(crate) mod cursor;
mod flood;
mod group_commit;
mod growth;
mod merge;
mod outage;
pub(crate) mod query;
mod rate_limit;
pub(crate) mod read;
mod reopen;
mod reserve;
mod resolved_intents;
mod retention;
mod scan;
mod search;
mod summary;
mod tags;
#[cfg(test)]
mod tests;
mod top_caller;

pub use cursor::AuditCursor;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) use cursor::fuzz::{cursor_seed, fuzz_cursor};
pub(crate) use growth::GrowthHistory;
pub use reserve::DiskUsage;
pub(crate) use resolved_intents::{ResolvedIntent, ResolvedIntents};
pub use retention::LogStart;
pub(crate) use retention::{LogFile, RetentionClock, select_old_files};
pub use search::{FoundRecords, SearchCursor};
pub use summary::{SUMMARY_LIMITS, SummaryLimits};
pub(crate) use tags::{TagCache, TagNames};
pub(crate) use top_caller::CallerVolumes;

use claviger_core::audit::{AuditLogError, AuditLogHead, AuditLogPosition, AuditLogWriter, AuditRecord, SignedHead};
use claviger_core::buggify;
use claviger_core::crypto::SigningKey;
use claviger_core::name::{Digest, Lineage, NodeId, TxnId};
use claviger_core::time::UnixMs;
use claviger_env::disk::{AppendFile, Disk, DiskFailed};
use claviger_env::{runtime, watch};
use cursor::FileOffset;
use flood::FloodBuffer;
use futures_util::future::join_all;
use group_commit::GroupCommit;
use outage::Outage;
use parking_lot::Mutex;
use read::LogEnd;
use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;
use summary::Summaries;

/// Number of the newest audit records that stay in memory, for readers that tail the audit log.
pub const RECENT_RECORDS_MAX: usize = 1_000;
/// A new file is begun at this size.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// Initial size of the buffer for an audit record: enough for a record about one key.
const FRAME_BYTES: usize = 512;
/// The audit log's files are named `audit-` and ten digits.
const FILE_NAME_PREFIX: &str = "audit-";
const FILE_NUMBER_DIGITS: usize = 10;
/// Limits the search for a record to merge with. If a new record is probably unique, it is compared only with this many of the newest
/// records in the batch.
const UNIQUE_RECORD_COMPARISONS: usize = 8;

/// Why the audit log cannot be used.
#[derive(Clone, Debug)]
pub enum AuditLogFailed {
    Disk(DiskFailed),
    Broken(AuditLogError),
}

impl fmt::Display for AuditLogFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AuditLogFailed::Disk(error) => error.fmt(f),
            AuditLogFailed::Broken(error) => write!(f, "{error}; keep the file, and find out what changed it"),
        }
    }
}

impl std::error::Error for AuditLogFailed {}

impl From<DiskFailed> for AuditLogFailed {
    fn from(error: DiskFailed) -> Self {
        AuditLogFailed::Disk(error)
    }
}

pub struct AuditLog {
    disk: Arc<dyn Disk>,
    state: Mutex<WriterState>,
    newest: watch::Sender<u64>,
    /// How far the log is durable. None before the first sync: a process that was killed may have left unsynced records.
    pub(crate) synced: watch::Sender<Option<LogEnd>>,
    /// Held while old files are removed or opened, because an open file cannot be removed.
    old_files_lock: Mutex<()>,
    pub(crate) summaries: Summaries,
    /// Signals each change in the result of [`AuditLog::is_unwritable`] or [`AuditLog::is_reserve_in_use`].
    writability_changed: watch::Sender<()>,
    group_commit: GroupCommit,
    flood: FloodBuffer,
    reserve: reserve::Reserve,
    rate_limiter: rate_limit::RecordRateLimiter,
    pub(crate) resolved_intents: Mutex<ResolvedIntents>,
    /// Caches the last search for a head in the files: the number and hash of the head's audit record, and whether the record was found.
    last_head_lookup: Mutex<Option<((u64, Digest), bool)>>,
}

struct WriterState {
    writer: AuditLogWriter,
    file: Arc<dyn AppendFile>,
    /// Files that became full and might not be durable yet.
    unsynced_full_files: Vec<Arc<dyn AppendFile>>,
    file_number: u64,
    bytes: u64,
    /// The size of the files that this process has finished.
    finished_bytes: u64,
    dirty: bool,
    last_signed_number: u64,
    /// Number and hash of the last audit record that a signed head covers.
    head: Option<(u64, Digest)>,
    /// Set by a failed sync. The contents of the disk are then unknown, so nothing is written until the node restarts.
    sync_failure: Option<DiskFailed>,
    /// Set after a write has failed without leaving any data on the disk. Such a write is retried.
    outage: Option<Outage>,
    /// The newest audit records, [`RECENT_RECORDS_MAX`] at most.
    recent: VecDeque<Arc<AuditRecord>>,
    intents: BTreeSet<Digest>,
}

impl AuditLog {
    /// Opens the audit log for appending. Removes incomplete data that a crash left behind, and refuses files that were modified.
    pub fn open(
        disk: Arc<dyn Disk>,
        node: NodeId,
        key: &SigningKey,
        summary_limits: SummaryLimits,
    ) -> Result<AuditLog, AuditLogFailed> {
        let state = match reopen::recover_log_end(&*disk, key)? {
            Some(log_end) => WriterState::from_recovered_log_end(log_end),
            None => WriterState::start_in_new_file(&*disk, AuditLogPosition::first(node, None), 1)?,
        };

        Ok(AuditLog {
            summaries: Summaries::open(disk.clone(), state.file_number, summary_limits),
            disk,
            newest: watch::channel(state.writer.position().next - 1).0,
            state: Mutex::new(state),
            synced: watch::channel(None).0,
            old_files_lock: Mutex::default(),
            writability_changed: watch::channel(()).0,
            group_commit: GroupCommit::default(),
            flood: FloodBuffer::default(),
            reserve: Default::default(),
            rate_limiter: Default::default(),
            resolved_intents: Mutex::default(),
            last_head_lookup: Mutex::default(),
        })
    }

    #[cfg(test)]
    fn open_on_disk(disk: Arc<dyn Disk>, node: NodeId, key: &SigningKey) -> Result<AuditLog, AuditLogFailed> {
        AuditLog::open(disk, node, key, SUMMARY_LIMITS)
    }

    /// Binds the audit log to a cluster, if it is not bound yet: begins a new file that names the cluster.
    pub fn bind_to_cluster(&self, lineage: Lineage) -> Result<(), AuditLogFailed> {
        let mut state = self.state.lock();
        let position = *state.writer.position();
        if position.lineage.is_some() {
            return Ok(());
        }

        self.begin_next_file(&mut state, AuditLogPosition { lineage: Some(lineage), ..position })
    }

    fn begin_next_file(&self, state: &mut WriterState, position: AuditLogPosition) -> Result<(), AuditLogFailed> {
        let number = state.file_number;
        let bytes = state.bytes;
        state.rotate_file(&*self.disk, position)?;
        self.summaries.note_finished_file(number, bytes);
        Ok(())
    }

    /// Writes an audit record. It is durable after the next sync.
    pub fn append_record(&self, record: AuditRecord) -> Result<(), AuditLogFailed> {
        self.append_records([record])
    }

    /// Writes audit records in a single append. If the append fails, the caller gets the error, and the records are
    /// kept for [`AuditLog::retry_unwritten_records`].
    pub fn append_records(&self, records: impl IntoIterator<Item = AuditRecord>) -> Result<(), AuditLogFailed> {
        let mut state = self.state.lock();
        let was_writable = state.outage.is_none();
        let written = state.append_or_keep_for_retry(records);
        let outage_began = was_writable && state.outage.is_some();

        if written.is_ok() && (state.bytes >= FILE_BYTES_MAX || buggify!("an audit file is turned over early")) {
            let position = *state.writer.position();
            if let Err(why) = self.begin_next_file(&mut state, position) {
                tracing::debug!(%why, "cannot start a new audit file; the audit log continues in the current file");
            }
        }
        drop(state);

        match written {
            Ok(number) => self.newest.replace(number),
            Err(_) if outage_began => self.writability_changed.replace(()),
            Err(_) => {}
        }
        written.map(|_| ())
    }

    /// Retries writing the audit records that were kept during an outage. Returns the ids of the accepted transactions among the
    /// records that were written.
    pub fn retry_unwritten_records(&self) -> Vec<TxnId> {
        let mut state = self.state.lock();
        let Some(mut outage) = state.outage.take() else { return Vec::new() };
        let written = state.append_atomically(&mut outage.records);
        let Ok(number) = written else {
            state.outage = Some(outage);
            return Vec::new();
        };

        let accepted_txns = outage.accepted_txns();
        tracing::info!(pages = outage.records.len(), "the audit log can be written again: calls are answered");
        for record in outage.records {
            push_recent_dropping_oldest(&mut state.recent, Arc::new(record));
        }

        drop(state);
        self.newest.replace(number);
        self.writability_changed.replace(());
        accepted_txns
    }

    /// Notifies when the result of [`AuditLog::is_unwritable`] changes.
    pub fn subscribe_to_writability(&self) -> watch::Receiver<()> {
        self.writability_changed.subscribe()
    }

    /// Recreates the current audit file if it was removed from the disk. Returns the file's name if it was recreated.
    ///
    /// # Errors
    /// Returns the file's name and the reason if a different file now has that name, or if another program has changed the file's
    /// length.
    pub fn restore_current_file_if_removed(&self) -> Result<Option<String>, (String, DiskFailed)> {
        let (file, name) = {
            let state = self.state.lock();
            (state.file.clone(), file_name(state.file_number))
        };
        match file.restore_if_removed() {
            Ok(removed) => Ok(removed.then_some(name)),
            Err(error) => Err((name, error)),
        }
    }

    /// Writes audit records in a single append with those of other requests that end at the same time. They are written
    /// even if the caller stops waiting.
    pub async fn write_with_group_commit(&self, records: Vec<AuditRecord>) -> Result<(), AuditLogFailed> {
        let pending = self.group_commit.add_to_group(self, records);
        runtime::yield_now().await;
        pending.write_group_unless_written()
    }

    /// Returns true if audit records wait in [`AuditLog::write_with_group_commit`]. Their responses follow right after the write.
    pub fn has_pending_responses(&self) -> bool {
        self.group_commit.has_pending_writes()
    }

    /// Completes when every audit record written so far is durable, in all files.
    pub async fn sync(&self) -> Result<(), AuditLogFailed> {
        let (full, current, end) = {
            let mut state = self.state.lock();
            state.dirty = false;
            (state.unsynced_full_files.clone(), state.file.clone(), state.written_end())
        };

        let synced = join_all(full.iter().chain([&current]).map(|file| file.sync())).await;
        let synced = synced.into_iter().collect::<Result<(), DiskFailed>>();

        let mut state = self.state.lock();
        match &synced {
            // Remove from the list only the files that were full before the sync. A file that became full later can have unsynced writes.
            // Compare the files themselves, not their positions, because another sync may have shortened the list.
            Ok(()) => {
                state.unsynced_full_files.retain(|file| !full.iter().any(|known| Arc::ptr_eq(known, file)));
                if state.sync_failure.is_none() && self.synced.borrow().is_none_or(|old| old.offset < end.offset) {
                    self.synced.replace(Some(end));
                }
            }
            Err(why) if state.sync_failure.is_none() => {
                tracing::error!(%why, "the audit log cannot be written: calls are refused until this node is restarted");
                state.sync_failure = Some(why.clone());
                drop(state);
                self.writability_changed.replace(());
            }
            Err(_) => {}
        }

        Ok(synced?)
    }

    /// Returns true if nothing can be written now.
    pub fn is_unwritable(&self) -> bool {
        let state = self.state.lock();
        state.sync_failure.is_some() || state.outage.is_some()
    }

    /// Returns true if nothing can be written until the node restarts.
    pub fn needs_restart(&self) -> bool {
        self.state.lock().sync_failure.is_some()
    }

    /// Returns true if something was written since the last sync began.
    pub fn has_unsynced_writes(&self) -> bool {
        self.state.lock().dirty
    }

    /// Signs a head that covers the newest audit record. Returns None if a head already covers that record.
    pub fn append_signed_head_if_new_records(
        &self,
        key: &SigningKey,
        now: UnixMs,
    ) -> Result<Option<SignedHead>, AuditLogFailed> {
        let mut state = self.state.lock();
        let newest = state.writer.position().next - 1;
        if newest == state.last_signed_number {
            return Ok(None);
        }

        let mut frame = Vec::new();
        let head = state.writer.append_signed_head(key, now, &mut frame);
        state.append_frames(&frame)?;
        state.last_signed_number = newest;
        state.head = Some((newest, head.head.hash));
        Ok(Some(head))
    }

    /// Returns true if the audit log has the audit record that `head` covers, with the same hash. The hash differs if the audit log was
    /// replaced by a new one. Reads the files unless `head` is the newest head.
    pub fn contains_head(&self, head: &AuditLogHead, key: &SigningKey) -> Result<bool, AuditLogFailed> {
        let (newest, next) = {
            let state = self.state.lock();
            (state.head, state.writer.position().next)
        };
        let wanted = (head.number, head.hash);
        Ok(head.number < next && (newest == Some(wanted) || self.files_contain_head_cached(wanted, key, head)?))
    }

    fn files_contain_head_cached(
        &self,
        wanted: (u64, Digest),
        key: &SigningKey,
        head: &AuditLogHead,
    ) -> Result<bool, AuditLogFailed> {
        let mut last_lookup = self.last_head_lookup.lock();
        if let Some((_, found)) = last_lookup.filter(|(cached, _)| *cached == wanted) {
            return Ok(found);
        }

        let found = reopen::files_contain_head(&*self.disk, key, head)?;
        *last_lookup = Some((wanted, found));
        Ok(found)
    }

    pub fn position(&self) -> AuditLogPosition {
        *self.state.lock().writer.position()
    }

    /// A counter that grows with every write and never shrinks. Only the difference between two readings is meaningful.
    pub fn written_bytes(&self) -> u64 {
        let state = self.state.lock();
        state.finished_bytes + state.bytes
    }

    /// Returns the hashes of the intents that are logged as accepted in the audit files that were read at startup.
    pub fn intents_found_accepted_at_startup(&self) -> BTreeSet<Digest> {
        self.state.lock().intents.clone()
    }

    /// Number of audit records that no signed head covers yet.
    pub fn unsigned_record_count(&self) -> u64 {
        let state = self.state.lock();
        state.writer.position().next - 1 - state.last_signed_number
    }

    /// Notifies with the number of the newest audit record.
    pub fn subscribe_to_newest_record_number(&self) -> watch::Receiver<u64> {
        self.newest.subscribe()
    }

    /// Returns the audit records in memory, in order, starting at number `from`. The first record may have a higher number than `from`,
    /// because older records are only in the files.
    pub fn in_memory_records_from(&self, from: u64) -> Vec<Arc<AuditRecord>> {
        self.state.lock().recent.iter().filter(|record| record.number >= from).cloned().collect()
    }
}

impl WriterState {
    fn start_in_new_file(
        disk: &dyn Disk,
        position: AuditLogPosition,
        file_number: u64,
    ) -> Result<Self, AuditLogFailed> {
        let name = file_name(file_number);
        let file = disk.open_file(&name)?;
        let mut frame = Vec::new();
        let writer = AuditLogWriter::begin_file(position, &mut frame);
        if let Err(error) = file.append(&frame) {
            // Remove the new file, because an empty file would be mistaken for the end of the audit log.
            drop(file);
            disk.remove_file(&name)?;
            return Err(error.into());
        }

        Ok(WriterState {
            writer,
            file,
            unsynced_full_files: Vec::new(),
            file_number,
            bytes: frame.len() as u64,
            finished_bytes: 0,
            dirty: true,
            last_signed_number: position.next - 1,
            head: None,
            sync_failure: None,
            outage: None,
            recent: VecDeque::new(),
            intents: BTreeSet::new(),
        })
    }

    fn from_recovered_log_end(log_end: reopen::AuditLogEnd) -> Self {
        WriterState {
            writer: AuditLogWriter::resume(log_end.position),
            file: log_end.file,
            unsynced_full_files: log_end.earlier_files,
            file_number: log_end.file_number,
            bytes: log_end.bytes,
            finished_bytes: 0,
            dirty: false,
            last_signed_number: log_end.last_signed_number,
            head: log_end.head,
            sync_failure: None,
            outage: None,
            recent: log_end.recent,
            intents: log_end.intents,
        }
    }

    fn written_end(&self) -> LogEnd {
        LogEnd { offset: FileOffset { file: self.file_number, byte: self.bytes }, position: *self.writer.position() }
    }

    /// Appends audit records, and returns the number of the last record. If the append fails, the records are kept for
    /// [`AuditLog::retry_unwritten_records`].
    fn append_or_keep_for_retry(
        &mut self,
        records: impl IntoIterator<Item = AuditRecord>,
    ) -> Result<u64, AuditLogFailed> {
        if let Some(outage) = &mut self.outage {
            for record in records {
                outage.queue_unwritten_record(record);
            }
            return Err(outage.error.clone().into());
        }

        let mut records: Vec<AuditRecord> = records.into_iter().collect();
        let written = self.append_atomically(&mut records);
        match &written {
            Ok(_) => {
                for record in records {
                    push_recent_dropping_oldest(&mut self.recent, Arc::new(record));
                }
            }
            Err(_) if self.sync_failure.is_some() => {}
            Err(why) => {
                tracing::error!(%why, "the audit log cannot be written, so calls are refused: make room on the disk of the data \
                    folder; the node then answers calls again");
                self.outage = Some(Outage::new(why.clone(), records));
            }
        }
        Ok(written?)
    }

    /// Assigns numbers to the audit records and appends them. Either all records are appended, or none.
    fn append_atomically(&mut self, records: &mut [AuditRecord]) -> Result<u64, DiskFailed> {
        let before = self.writer.clone();
        let mut frames = Vec::with_capacity(FRAME_BYTES);
        for record in records {
            self.writer.append(record, &mut frames);
        }

        if let Err(error) = self.append_frames(&frames) {
            self.writer = before;
            return Err(error);
        }
        Ok(self.writer.position().next - 1)
    }

    fn append_frames(&mut self, frame: &[u8]) -> Result<(), DiskFailed> {
        if let Some(error) = &self.sync_failure {
            return Err(error.clone());
        }
        self.file.append(frame)?;
        self.bytes += frame.len() as u64;
        self.dirty = true;
        Ok(())
    }

    fn rotate_file(&mut self, disk: &dyn Disk, position: AuditLogPosition) -> Result<(), AuditLogFailed> {
        let next = WriterState::start_in_new_file(disk, position, self.file_number + 1)?;
        let mut unsynced_full_files = std::mem::take(&mut self.unsynced_full_files);
        unsynced_full_files.push(self.file.clone());

        *self = WriterState {
            recent: std::mem::take(&mut self.recent),
            intents: std::mem::take(&mut self.intents),
            unsynced_full_files,
            sync_failure: self.sync_failure.take(),
            outage: self.outage.take(),
            last_signed_number: self.last_signed_number,
            head: self.head,
            finished_bytes: self.finished_bytes + self.bytes,
            ..next
        };
        Ok(())
    }
}

fn file_name(file_number: u64) -> String {
    format!("{FILE_NAME_PREFIX}{file_number:010}")
}

/// Parses the ten digits after the prefix of a file name. Returns None if the name has a different form.
fn parse_file_number(prefix: &str, name: &str) -> Option<u64> {
    let digits = name.strip_prefix(prefix).filter(|rest| rest.len() == FILE_NUMBER_DIGITS)?;
    if digits.bytes().all(|b| b.is_ascii_digit()) { digits.parse().ok() } else { None }
}

/// Adds an audit record to a batch. Records that differ only in time are merged into one with a count.
fn merge_or_push(records: &mut Vec<AuditRecord>, record: AuditRecord) {
    // A record with a request id or a context is usually unique. Searching the whole batch for each such record would take quadratic time.
    let is_likely_unique = record.details.request_id.is_some() || record.details.context.is_some();
    let searched = if is_likely_unique { UNIQUE_RECORD_COMPARISONS } else { records.len() };
    match records.iter_mut().rev().take(searched).find(|other| other.can_merge_with(&record)) {
        Some(other) => other.count += record.count,
        None => records.push(record),
    }
}

fn push_recent_dropping_oldest<P>(recent: &mut VecDeque<P>, record: P) {
    if recent.len() == RECENT_RECORDS_MAX {
        recent.pop_front();
    }
    recent.push_back(record);
}
