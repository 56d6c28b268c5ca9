//! Reopens the audit log at startup. Repairs a log that a crash truncated, and refuses a log that was modified.
//!
//! An audit record is durable once a sync has covered all files up to it. A crash before that may truncate a file and
//! leave the next one in place. The data after the truncation was then never durable, and is removed. If more than one
//! signed head follows the truncation, the audit log is refused: there is a sync between two heads, so a crash cannot
//! have caused it.

use super::{AuditLogFailed, FILE_NAME_PREFIX, parse_file_number, push_recent_dropping_oldest};
use claviger_core::audit::{
    AuditLogError, AuditLogErrorKind, AuditLogHead, AuditLogPosition, AuditLogReader, AuditLogSummary, AuditRecord,
    OutcomeCode,
};
use claviger_core::crypto::SigningKey;
use claviger_core::name::Digest;
use claviger_env::disk::{AppendFile, Disk};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// Bytes read at once.
const CHUNK_BYTES: usize = 1 << 20;
/// At startup, the node reads files from newest to oldest until it has found this many signed heads. There is always a sync between two
/// heads, so all earlier files are durable. A limit on the size or the number of the files read would not give that guarantee.
const HEADS_MIN: u64 = 2;
/// The node also needs the outcomes of its last changes. So it keeps reading backwards until it reaches a long file, or has read this
/// many files.
const FILES_ENOUGH: usize = 16;
const LONG_FILE_BYTES: u64 = 1 << 20;

/// The end of the audit log, where writing continues.
pub struct AuditLogEnd {
    pub file: Arc<dyn AppendFile>,
    /// Earlier files that might be unsynced, because the process that wrote them may have been killed.
    pub earlier_files: Vec<Arc<dyn AppendFile>>,
    pub file_number: u64,
    pub bytes: u64,
    pub position: AuditLogPosition,
    /// Number of the last audit record that a head covers. If there is no head, this is one less than the number of the first record
    /// read.
    pub last_signed_number: u64,
    /// Number and hash of the audit record that the newest head in these files covers.
    pub head: Option<(u64, Digest)>,
    pub recent: VecDeque<Arc<AuditRecord>>,
    pub intents: BTreeSet<Digest>,
}

/// One file, read to its end.
struct ScannedFile {
    name: String,
    file: Arc<dyn AppendFile>,
    summary: AuditLogSummary,
    records: VecDeque<AuditRecord>,
    intents: BTreeSet<Digest>,
}

/// Reads the end of the audit log. Returns None if there is no audit log yet.
pub fn recover_log_end(disk: &dyn Disk, key: &SigningKey) -> Result<Option<AuditLogEnd>, AuditLogFailed> {
    let mut files = VecDeque::new();
    let mut names = list_audit_file_names(disk)?;
    let mut heads = 0;
    while let Some(name) = names.pop() {
        let file = ScannedFile::scan(disk, name, AuditLogReader::new(key.public_key(), None))?;
        let is_long_earlier_file = !files.is_empty() && file.summary.whole_bytes >= LONG_FILE_BYTES;
        heads += file.summary.heads;
        files.push_front(file);

        if heads >= HEADS_MIN && (is_long_earlier_file || files.len() >= FILES_ENOUGH) {
            break;
        }
    }

    let contiguous = count_contiguous_files(&files)?;
    let after_cut: Vec<ScannedFile> = files.drain(contiguous..).collect();
    if after_cut.iter().map(|file| file.summary.heads).sum::<u64>() > 1 {
        return Err(broken_log_error(files.back(), AuditLogErrorKind::TornInside));
    }
    for ScannedFile { name, file, .. } in after_cut.into_iter().rev() {
        tracing::warn!(file = name, "removed an audit file, because a crash had truncated the previous file");
        // The file must be closed before it can be removed.
        drop(file);
        disk.remove_file(&name)?;
    }
    truncate_torn_tail_and_build_log_end(files)
}

/// Names of the audit log's files, oldest first.
pub fn list_audit_file_names(disk: &dyn Disk) -> Result<Vec<String>, AuditLogFailed> {
    let mut names: Vec<String> =
        disk.list_files()?.into_iter().filter(|name| parse_file_number(FILE_NAME_PREFIX, name).is_some()).collect();
    names.sort_unstable();
    Ok(names)
}

/// Numbers of the audit log's files, in ascending order.
pub fn list_audit_file_numbers(disk: &dyn Disk) -> Result<Vec<u64>, AuditLogFailed> {
    Ok(list_audit_file_names(disk)?.iter().filter_map(|name| parse_file_number(FILE_NAME_PREFIX, name)).collect())
}

/// Returns true if the files have the audit record that `head` covers, with the same hash, and all audit records after it.
pub fn files_contain_head(disk: &dyn Disk, key: &SigningKey, head: &AuditLogHead) -> Result<bool, AuditLogFailed> {
    let mut names = list_audit_file_names(disk)?;
    let mut after: Option<AuditLogPosition> = None;

    while let Some(name) = names.pop() {
        let reader = AuditLogReader::new(key.public_key(), None).with_sought_record(head.number);
        let AuditLogSummary { position, start_position, first, sought_hash, .. } =
            ScannedFile::scan(disk, name, reader)?.summary;

        let chain_point = |at: AuditLogPosition| (at.next, at.hash);
        if after.is_some() && position.map(chain_point) != after.map(chain_point) {
            return Ok(false);
        }
        if sought_hash.is_some() || first <= head.number {
            return Ok(sought_hash == Some(head.hash));
        }
        after = start_position;
    }
    Ok(false)
}

/// Counts the files, starting with the oldest, that follow each other without a truncation.
fn count_contiguous_files(files: &VecDeque<ScannedFile>) -> Result<usize, AuditLogFailed> {
    for (n, file) in files.iter().enumerate() {
        let Some(end) = file.summary.position else { return Ok(n) };
        let Some(next) = files.get(n + 1) else { return Ok(n + 1) };
        let Some(start) = next.summary.start_position else { return Ok(n + 1) };
        if file.summary.torn || start.next > end.next {
            return Ok(n + 1);
        }
        if (start.next, start.hash) != (end.next, end.hash) {
            return Err(broken_log_error(Some(next), AuditLogErrorKind::Gap));
        }
    }
    Ok(files.len())
}

fn broken_log_error(file: Option<&ScannedFile>, reason: AuditLogErrorKind) -> AuditLogFailed {
    let record_number = file.and_then(|file| file.summary.position).map_or(1, |at| at.next);
    AuditLogFailed::Broken(AuditLogError {
        record: record_number,
        offset: file.map_or(0, |file| file.summary.whole_bytes),
        kind: reason,
    })
}

fn truncate_torn_tail_and_build_log_end(
    mut files: VecDeque<ScannedFile>,
) -> Result<Option<AuditLogEnd>, AuditLogFailed> {
    let mut recent = VecDeque::new();
    let mut intents = BTreeSet::new();
    // Assume that the audit records before the first scanned file were signed long ago.
    let mut last_signed_number = files.front().map_or(0, |file| file.summary.first - 1);
    let mut head = None;

    for file in &mut files {
        for record in file.records.drain(..) {
            push_recent_dropping_oldest(&mut recent, Arc::new(record));
        }
        intents.append(&mut file.intents);
        last_signed_number = file.summary.head.map_or(last_signed_number, |head| head.head.number);
        head = file.summary.head.map(|signed| (signed.head.number, signed.head.hash)).or(head);
    }

    let Some(ScannedFile { name, file, summary, .. }) = files.pop_back() else { return Ok(None) };
    let Some(position) = summary.position else { return Ok(None) };
    if summary.torn {
        tracing::warn!(
            file = name,
            left_bytes = summary.whole_bytes,
            "removed an incomplete record at the end of the audit log"
        );
        file.truncate(summary.whole_bytes)?;
    }

    let file_number = parse_file_number(FILE_NAME_PREFIX, &name).expect("only such names were taken");
    Ok(Some(AuditLogEnd {
        file,
        earlier_files: files.into_iter().map(|earlier| earlier.file).collect(),
        file_number,
        bytes: summary.whole_bytes,
        position,
        last_signed_number,
        head,
        recent,
        intents,
    }))
}

impl ScannedFile {
    fn scan(disk: &dyn Disk, name: String, mut reader: AuditLogReader) -> Result<ScannedFile, AuditLogFailed> {
        let file = disk.open_file(&name)?;
        let mut records = VecDeque::new();
        let mut intents = BTreeSet::new();
        let mut on_record = |record: AuditRecord| {
            // Only the outcome `ok` is final. A change that was answered with an error may still have been accepted
            // later.
            intents.extend(record.intent.filter(|_| record.outcome == OutcomeCode::Ok));
            push_recent_dropping_oldest(&mut records, record);
        };

        let mut offset = 0;
        loop {
            let chunk = file.read_at(offset, CHUNK_BYTES)?;
            if chunk.is_empty() {
                break;
            }
            offset += chunk.len() as u64;
            reader
                .feed(&chunk, &mut on_record)
                .inspect_err(|why| tracing::error!(file = %name, %why, "an audit file is damaged"))
                .map_err(AuditLogFailed::Broken)?;
        }

        let summary = reader.finish();
        Ok(ScannedFile { name, file, summary, records, intents })
    }
}
