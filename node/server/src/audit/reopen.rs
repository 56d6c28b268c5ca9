//! Reopens the audit log at a start: repairs what a crash cut off, and refuses what was changed.
//!
//! An audit record is durable once a sync has covered all files up to it. A crash before that may truncate a file and
//! leave the next one in place. The data after the truncation was then never durable, and is removed. If more than one
//! signed head follows the truncation, the audit log is refused: there is a sync between two heads, so a crash cannot
//! have caused it.

use super::{AuditLogFailed, PREFIX, keep};
use claviger_core::audit::{
    AuditLogBroken, AuditLogReader, AuditLogSummary, AuditLogWhy, AuditRecord, Head, OutcomeWord, Position,
};
use claviger_core::crypto::SigningKey;
use claviger_core::name::Digest;
use claviger_env::disk::{AppendFile, Disk};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// Bytes read at once.
const CHUNK_BYTES: usize = 1 << 20;
/// Most files that are read, counted from the newest. Fewer than this are created between two syncs.
const FILES_MAX: usize = 16;
/// A file of this size was synced many times before the next was begun, so the files before it need not be read.
const LONG_BYTES: u64 = 1 << 20;

/// The end of the audit log, where writing continues.
pub struct Ended {
    pub file: Arc<dyn AppendFile>,
    pub file_number: u64,
    pub bytes: u64,
    pub at: Position,
    /// Number of the last audit record that a head covers. Without a head, the number before the first audit record
    /// read.
    pub signed: u64,
    /// Number and hash of the audit record that the newest head in these files covers.
    pub head: Option<(u64, Digest)>,
    pub last: VecDeque<Arc<AuditRecord>>,
    pub intents: BTreeSet<Digest>,
}

/// One file, read to its end.
struct Read {
    name: String,
    file: Arc<dyn AppendFile>,
    summary: AuditLogSummary,
    pages: VecDeque<AuditRecord>,
    intents: BTreeSet<Digest>,
}

/// Reads the end of the audit log. None if there is no audit log yet.
pub fn reopen(disk: &dyn Disk, key: &SigningKey) -> Result<Option<Ended>, AuditLogFailed> {
    let mut files = VecDeque::new();
    let mut names = names(disk)?;
    while let Some(name) = names.pop() {
        files.push_front(Read::all(disk, name, AuditLogReader::new(key.public(), None))?);
        let looked_far = files.len() > 1 && files[0].summary.whole_bytes >= LONG_BYTES;
        if looked_far || files.len() == FILES_MAX {
            break;
        }
    }
    let whole = whole(&files)?;
    let gone: Vec<Read> = files.drain(whole..).collect();
    if gone.iter().map(|file| file.summary.heads).sum::<u64>() > 1 {
        return Err(broken(files.back(), AuditLogWhy::TornInside));
    }
    for Read { name, file, .. } in gone.into_iter().rev() {
        tracing::warn!(file = name, "removed an audit file, as a crash had cut off the one before it");
        // The file must be closed before it can be removed.
        drop(file);
        disk.remove(&name)?;
    }
    ended(files)
}

/// Names of the audit log's files, oldest first.
pub fn names(disk: &dyn Disk) -> Result<Vec<String>, AuditLogFailed> {
    let mut names: Vec<String> = disk.files()?.into_iter().filter(|name| number(name).is_some()).collect();
    names.sort_unstable();
    Ok(names)
}

/// Numbers of the audit log's files, in ascending order.
pub fn numbers(disk: &dyn Disk) -> Result<Vec<u64>, AuditLogFailed> {
    Ok(names(disk)?.iter().filter_map(|name| number(name)).collect())
}

/// True if the files have the audit record that `head` covers, with the same hash, and all audit records after it.
pub fn holds(disk: &dyn Disk, key: &SigningKey, head: &Head) -> Result<bool, AuditLogFailed> {
    let (mut names, mut after) = (names(disk)?, None::<Position>);
    while let Some(name) = names.pop() {
        let reader = AuditLogReader::new(key.public(), None).seeking(head.number);
        let AuditLogSummary { position, begins, first, found, .. } = Read::all(disk, name, reader)?.summary;
        let place = |at: Position| (at.next, at.hash);
        if after.is_some() && position.map(place) != after.map(place) {
            return Ok(false);
        }
        if found.is_some() || first <= head.number {
            return Ok(found == Some(head.hash));
        }
        after = begins;
    }
    Ok(false)
}

/// The ten digits in a file's name. None if the file does not belong to the audit log.
fn number(name: &str) -> Option<u64> {
    let digits = name.strip_prefix(PREFIX).filter(|rest| rest.len() == 10)?;
    digits.bytes().all(|b| b.is_ascii_digit()).then(|| digits.parse().ok()).flatten()
}

/// Number of files, from the oldest on, that follow each other without a cut.
fn whole(files: &VecDeque<Read>) -> Result<usize, AuditLogFailed> {
    for (n, file) in files.iter().enumerate() {
        let Some(end) = file.summary.position else { return Ok(n) };
        let Some(next) = files.get(n + 1) else { return Ok(n + 1) };
        let Some(start) = next.summary.begins else { return Ok(n + 1) };
        if file.summary.torn || start.next > end.next {
            return Ok(n + 1);
        }
        if (start.next, start.hash) != (end.next, end.hash) {
            return Err(broken(Some(next), AuditLogWhy::Gap));
        }
    }
    Ok(files.len())
}

fn broken(file: Option<&Read>, why: AuditLogWhy) -> AuditLogFailed {
    let page = file.and_then(|file| file.summary.position).map_or(1, |at| at.next);
    AuditLogFailed::Broken(AuditLogBroken { page, byte: file.map_or(0, |file| file.summary.whole_bytes), why })
}

fn ended(mut files: VecDeque<Read>) -> Result<Option<Ended>, AuditLogFailed> {
    let (mut last, mut intents) = (VecDeque::new(), BTreeSet::new());
    // The audit records before the first file read were signed long ago.
    let mut signed = files.front().map_or(0, |file| file.summary.first - 1);
    let mut head = None;
    for file in &mut files {
        file.pages.drain(..).for_each(|page| keep(&mut last, Arc::new(page)));
        intents.append(&mut file.intents);
        signed = file.summary.head.map_or(signed, |head| head.head.number);
        head = file.summary.head.map(|signed| (signed.head.number, signed.head.hash)).or(head);
    }
    let Some(Read { name, file, summary, .. }) = files.pop_back() else { return Ok(None) };
    let Some(at) = summary.position else { return Ok(None) };
    if summary.torn {
        tracing::warn!(
            file = name,
            left_bytes = summary.whole_bytes,
            "removed an incomplete record at the end of the audit book"
        );
        file.cut(summary.whole_bytes)?;
    }
    let file_number = number(&name).expect("only such names were taken");
    Ok(Some(Ended { file, file_number, bytes: summary.whole_bytes, at, signed, head, last, intents }))
}

impl Read {
    fn all(disk: &dyn Disk, name: String, mut reader: AuditLogReader) -> Result<Read, AuditLogFailed> {
        let file = disk.open(&name)?;
        let (mut pages, mut intents) = (VecDeque::new(), BTreeSet::new());
        let mut each = |page: AuditRecord| {
            // Only the outcome `ok` is final. A change that was answered with an error may still have been accepted
            // later.
            intents.extend(page.intent.filter(|_| page.outcome == OutcomeWord::Ok));
            keep(&mut pages, page);
        };
        let mut offset = 0;
        loop {
            let chunk = file.read_at(offset, CHUNK_BYTES)?;
            if chunk.is_empty() {
                break;
            }
            offset += chunk.len() as u64;
            reader.feed(&chunk, &mut each).map_err(AuditLogFailed::Broken)?;
        }
        let summary = reader.finish();
        Ok(Read { name, file, summary, pages, intents })
    }
}
