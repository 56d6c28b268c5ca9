//! The node's audit log: append-only files of chained audit records, with signed heads between.
//!
//! Must not contain: the meaning of audit records (core).

mod allowance;
mod flood;
mod group_commit;
mod manager;
mod outage;
mod reopen;
mod retention;
mod search;
mod tags;
#[cfg(test)]
mod tests;

pub(crate) use manager::{AuditManager, Closed, NamedRecord, SearchRequest, Searched, Tail, TailRequest, about_key};
pub use search::{FoundRecords, SearchPlace};
pub(crate) use tags::{TagNames, Tags};

use claviger_core::audit::{AuditLogBroken, AuditLogWriter, AuditRecord, Head, Position, SignedHead};
use claviger_core::buggify;
use claviger_core::crypto::SigningKey;
use claviger_core::name::{Digest, Lineage, NodeId, TxnId};
use claviger_core::time::UnixMs;
use claviger_env::disk::{AppendFile, Disk, DiskFailed};
use claviger_env::{runtime, watch};
use claviger_ledger::Env;
use flood::Flood;
use futures_util::future::join_all;
use group_commit::GroupCommit;
use outage::Outage;
use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;

/// Number of the newest audit records that stay in memory, for readers that tail the audit log.
pub const RECORDS_KEPT: usize = 1_000;
/// A new file is begun at this size.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// Initial size of the buffer for an audit record: enough for a record about one key.
const FRAME_BYTES: usize = 512;
/// The audit log's files are named `audit-` and ten digits.
const PREFIX: &str = "audit-";

/// Why the audit log cannot be used.
#[derive(Clone, Debug)]
pub enum AuditLogFailed {
    Disk(DiskFailed),
    Broken(AuditLogBroken),
}

impl fmt::Display for AuditLogFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AuditLogFailed::Disk(why) => why.fmt(f),
            AuditLogFailed::Broken(why) => write!(f, "{why}; keep the file, and find out what changed it"),
        }
    }
}

impl std::error::Error for AuditLogFailed {}

impl From<DiskFailed> for AuditLogFailed {
    fn from(why: DiskFailed) -> Self {
        AuditLogFailed::Disk(why)
    }
}

pub struct AuditLog {
    disk: Arc<dyn Disk>,
    writing: Mutex<Writing>,
    newest: watch::Sender<u64>,
    /// Changes when the result of [`AuditLog::is_unwritable`] does.
    usable: watch::Sender<()>,
    group_commit: GroupCommit,
    flood: Flood,
    allowance: allowance::RecordAllowance,
    pub(crate) closed: Mutex<manager::ClosedRecords>,
    /// Caches the last search of the files for a head: the number and hash of its audit record, and whether the files
    /// had it.
    searched: Mutex<Option<((u64, Digest), bool)>>,
}

struct Writing {
    writer: AuditLogWriter,
    file: Arc<dyn AppendFile>,
    /// Files that became full and may not be durable yet.
    full: Vec<Arc<dyn AppendFile>>,
    file_number: u64,
    bytes: u64,
    dirty: bool,
    signed: u64,
    /// Number and hash of the last audit record that a signed head covers.
    head: Option<(u64, Digest)>,
    /// Set by a failed sync. The contents of the disk are then unknown, so nothing is written until the node restarts.
    failed: Option<DiskFailed>,
    /// Set by a failed write that left nothing on the disk. The write is tried again.
    outage: Option<Outage>,
    /// The newest audit records, [`RECENT_RECORDS_MAX`] at most.
    last: VecDeque<Arc<AuditRecord>>,
    intents: BTreeSet<Digest>,
}

impl AuditLog {
    /// Opens the audit log at its end. Cuts off what a crash left incomplete, and refuses files that were changed.
    pub fn open(env: &Env, node: NodeId, key: &SigningKey) -> Result<AuditLog, AuditLogFailed> {
        AuditLog::on(env.disk.clone(), node, key)
    }

    fn on(disk: Arc<dyn Disk>, node: NodeId, key: &SigningKey) -> Result<AuditLog, AuditLogFailed> {
        let writing = match reopen::reopen(&*disk, key)? {
            Some(ended) => Writing::go_on(ended),
            None => Writing::begin(&*disk, Position::first(node, None), 1)?,
        };
        Ok(AuditLog {
            disk,
            newest: watch::channel(writing.writer.position().next - 1).0,
            writing: Mutex::new(writing),
            usable: watch::channel(()).0,
            group_commit: GroupCommit::default(),
            flood: Flood::default(),
            allowance: Default::default(),
            closed: Mutex::default(),
            searched: Mutex::default(),
        })
    }

    /// Binds the audit log to a cluster, if it is not bound yet: begins a new file that names the cluster.
    pub fn belong(&self, lineage: Lineage) -> Result<(), AuditLogFailed> {
        let mut writing = self.writing.lock();
        let at = *writing.writer.position();
        if at.lineage.is_some() {
            return Ok(());
        }
        writing.turn_over(&*self.disk, Position { lineage: Some(lineage), ..at })?;
        Ok(())
    }

    /// Writes an audit record. It is durable after the next sync.
    pub fn write(&self, page: AuditRecord) -> Result<(), AuditLogFailed> {
        self.write_all([page])
    }

    /// Writes audit records in a single append. If the append fails, the caller gets the error, and the records are
    /// kept for [`AuditLog::retry_unwritten`].
    pub fn write_all(&self, pages: impl IntoIterator<Item = AuditRecord>) -> Result<(), AuditLogFailed> {
        let mut writing = self.writing.lock();
        let worked = writing.outage.is_none();
        let written = writing.append(pages);
        let stops = worked && writing.outage.is_some();
        if written.is_ok() && (writing.bytes >= FILE_BYTES_MAX || buggify!("an audit file is turned over early")) {
            let at = *writing.writer.position();
            if let Err(why) = writing.turn_over(&*self.disk, at) {
                tracing::debug!(%why, "the audit book goes on in the same file");
            }
        }
        drop(writing);
        match written {
            Ok(number) => self.newest.replace(number),
            Err(_) if stops => self.usable.replace(()),
            Err(_) => {}
        }
        written.map(|_| ())
    }

    /// Tries again to write the audit records of an outage. Returns the accepted transactions whose outcome it has
    /// thereby written.
    pub fn write_again(&self) -> Vec<TxnId> {
        let mut writing = self.writing.lock();
        let Some(mut outage) = writing.outage.take() else { return Vec::new() };
        let written = writing.append_whole(&mut outage.pages);
        let Ok(number) = written else {
            writing.outage = Some(outage);
            return Vec::new();
        };
        let closed = outage.closed();
        tracing::info!(pages = outage.pages.len(), "the audit book can be written again: calls are answered");
        outage.pages.into_iter().for_each(|page| keep(&mut writing.last, Arc::new(page)));
        drop(writing);
        self.newest.replace(number);
        self.usable.replace(());
        closed
    }

    /// Notifies when the result of [`AuditLog::is_unwritable`] changes.
    pub fn follow_usable(&self) -> watch::Receiver<()> {
        self.usable.subscribe()
    }

    /// Writes the newest file again if it was removed. Returns its name in that case.
    ///
    /// # Errors
    /// The file's name and the reason: another file has that name now, or another program changed the file's length.
    pub fn restore_if_removed(&self) -> Result<Option<String>, (String, DiskFailed)> {
        let (file, name) = {
            let writing = self.writing.lock();
            (writing.file.clone(), name(writing.file_number))
        };
        match file.restore_if_removed() {
            Ok(removed) => Ok(removed.then_some(name)),
            Err(why) => Err((name, why)),
        }
    }

    /// Writes audit records in a single append with those of other requests that end at the same time. They are written
    /// even if the caller stops waiting.
    pub async fn write_together(&self, pages: Vec<AuditRecord>) -> Result<(), AuditLogFailed> {
        let pending = self.group_commit.join(self, pages);
        runtime::yield_now().await;
        pending.written()
    }

    /// True if audit records wait in [`AuditLog::write_with_group_commit`]. Their responses follow right after the
    /// write.
    pub fn responses_pending(&self) -> bool {
        self.group_commit.is_joined()
    }

    /// Completes when every audit record written so far is durable, in all files.
    pub async fn sync(&self) -> Result<(), AuditLogFailed> {
        let (full, current) = {
            let mut writing = self.writing.lock();
            writing.dirty = false;
            (writing.full.clone(), writing.file.clone())
        };
        let synced = join_all(full.iter().chain([&current]).map(|file| file.sync())).await;
        let synced = synced.into_iter().collect::<Result<(), DiskFailed>>();
        let mut writing = self.writing.lock();
        match &synced {
            // Removes only the files that were full before the sync: others may have been written to since. Compares
            // the files themselves, not their places in the list: another sync may have shortened it.
            Ok(()) => writing.full.retain(|file| !full.iter().any(|known| Arc::ptr_eq(known, file))),
            Err(why) if writing.failed.is_none() => {
                tracing::error!(%why, "the audit book cannot be written: calls are refused until this node is restarted");
                writing.failed = Some(why.clone());
                drop(writing);
                self.usable.replace(());
            }
            Err(_) => {}
        }
        Ok(synced?)
    }

    /// True if nothing can be written now.
    pub fn failed(&self) -> bool {
        let writing = self.writing.lock();
        writing.failed.is_some() || writing.outage.is_some()
    }

    /// True if nothing can be written until the node restarts.
    pub fn needs_restart(&self) -> bool {
        self.writing.lock().failed.is_some()
    }

    /// True if something was written since the last sync began.
    pub fn dirty(&self) -> bool {
        self.writing.lock().dirty
    }

    /// Signs a head over the newest audit record. None if a head covers it already.
    pub fn sign(&self, key: &SigningKey, now: UnixMs) -> Result<Option<SignedHead>, AuditLogFailed> {
        let mut writing = self.writing.lock();
        let newest = writing.writer.position().next - 1;
        if newest == writing.signed {
            return Ok(None);
        }
        let mut frame = Vec::new();
        let head = writing.writer.sign(key, now, &mut frame);
        writing.put(&frame)?;
        (writing.signed, writing.head) = (newest, Some((newest, head.head.hash)));
        Ok(Some(head))
    }

    /// True if the audit log has the audit record that `head` covers, with the same hash. The hash differs if the audit
    /// log was replaced by a new one. Reads the files unless `head` is the newest head.
    pub fn holds(&self, head: &Head, key: &SigningKey) -> Result<bool, AuditLogFailed> {
        let (newest, next) = {
            let writing = self.writing.lock();
            (writing.head, writing.writer.position().next)
        };
        let wanted = (head.number, head.hash);
        Ok(head.number < next && (newest == Some(wanted) || self.is_in_the_files(wanted, key, head)?))
    }

    fn is_in_the_files(&self, wanted: (u64, Digest), key: &SigningKey, head: &Head) -> Result<bool, AuditLogFailed> {
        let mut searched = self.searched.lock();
        if let Some((_, found)) = searched.filter(|(of, _)| *of == wanted) {
            return Ok(found);
        }
        let found = reopen::holds(&*self.disk, key, head)?;
        *searched = Some((wanted, found));
        Ok(found)
    }

    pub fn position(&self) -> Position {
        *self.writing.lock().writer.position()
    }

    /// Hashes of the intents that the files read at startup show as accepted.
    pub fn intents(&self) -> BTreeSet<Digest> {
        self.writing.lock().intents.clone()
    }

    /// Number of audit records that no signed head covers yet.
    pub fn unsigned(&self) -> u64 {
        let writing = self.writing.lock();
        writing.writer.position().next - 1 - writing.signed
    }

    /// Notifies with the number of the newest audit record.
    pub fn follow(&self) -> watch::Receiver<u64> {
        self.newest.subscribe()
    }

    /// Audit records in memory from number `from` on, in order. The first may have a higher number: older ones are only
    /// in the files.
    pub fn last(&self, from: u64) -> Vec<Arc<AuditRecord>> {
        self.writing.lock().last.iter().filter(|page| page.number >= from).cloned().collect()
    }
}

impl Writing {
    fn begin(disk: &dyn Disk, at: Position, file_number: u64) -> Result<Self, AuditLogFailed> {
        let name = name(file_number);
        let file = disk.open(&name)?;
        let mut frame = Vec::new();
        let writer = AuditLogWriter::begin(at, &mut frame);
        if let Err(why) = file.append(&frame) {
            // An empty file would be taken for the end of the audit log.
            drop(file);
            disk.remove(&name)?;
            return Err(why.into());
        }
        let (bytes, last) = (frame.len() as u64, VecDeque::new());
        let (signed, failed, intents) = (at.next - 1, None, BTreeSet::new());
        let (full, head) = (Vec::new(), None);
        let outage = None;
        Ok(Writing { writer, file, full, file_number, bytes, dirty: true, signed, head, failed, outage, last, intents })
    }

    fn go_on(ended: reopen::Ended) -> Self {
        Writing {
            writer: AuditLogWriter::resume(ended.at),
            file: ended.file,
            full: Vec::new(),
            file_number: ended.file_number,
            bytes: ended.bytes,
            dirty: false,
            signed: ended.signed,
            head: ended.head,
            failed: None,
            outage: None,
            last: ended.last,
            intents: ended.intents,
        }
    }

    /// Appends audit records and returns the number of the last. If the append fails, they wait for
    /// [`AuditLog::retry_unwritten`].
    fn append(&mut self, pages: impl IntoIterator<Item = AuditRecord>) -> Result<u64, AuditLogFailed> {
        if let Some(outage) = &mut self.outage {
            pages.into_iter().for_each(|page| outage.keep(page));
            return Err(outage.why.clone().into());
        }
        let mut pages: Vec<AuditRecord> = pages.into_iter().collect();
        let written = self.append_whole(&mut pages);
        match &written {
            Ok(_) => pages.into_iter().for_each(|page| keep(&mut self.last, Arc::new(page))),
            Err(_) if self.failed.is_some() => {}
            Err(why) => {
                tracing::error!(%why, "the audit book cannot be written, so calls are refused: make room on the disk of the data \
                    folder, and they are answered again");
                self.outage = Some(Outage::begin(why.clone(), pages));
            }
        }
        Ok(written?)
    }

    /// Numbers and appends audit records: all of them, or none.
    fn append_whole(&mut self, pages: &mut [AuditRecord]) -> Result<u64, DiskFailed> {
        let (before, mut frames) = (self.writer.clone(), Vec::with_capacity(FRAME_BYTES));
        pages.iter_mut().for_each(|page| self.writer.append(page, &mut frames));
        if let Err(why) = self.put(&frames) {
            self.writer = before;
            return Err(why);
        }
        Ok(self.writer.position().next - 1)
    }

    fn put(&mut self, frame: &[u8]) -> Result<(), DiskFailed> {
        if let Some(why) = &self.failed {
            return Err(why.clone());
        }
        self.file.append(frame)?;
        self.bytes += frame.len() as u64;
        self.dirty = true;
        Ok(())
    }

    fn turn_over(&mut self, disk: &dyn Disk, at: Position) -> Result<(), AuditLogFailed> {
        let next = Writing::begin(disk, at, self.file_number + 1)?;
        let mut full = std::mem::take(&mut self.full);
        full.push(self.file.clone());
        let (last, intents) = (std::mem::take(&mut self.last), std::mem::take(&mut self.intents));
        let (failed, outage) = (self.failed.take(), self.outage.take());
        *self = Writing { last, intents, full, failed, outage, signed: self.signed, head: self.head, ..next };
        Ok(())
    }
}

fn name(file_number: u64) -> String {
    format!("{PREFIX}{file_number:010}")
}

/// Adds an audit record to a batch. Records that differ only in time are merged into one with a count.
fn gather(pages: &mut Vec<AuditRecord>, page: AuditRecord) {
    match pages.iter_mut().rev().find(|other| other.is_like(&page)) {
        Some(other) => other.count += page.count,
        None => pages.push(page),
    }
}

fn keep<P>(last: &mut VecDeque<P>, page: P) {
    if last.len() == RECORDS_KEPT {
        last.pop_front();
    }
    last.push_back(page);
}
