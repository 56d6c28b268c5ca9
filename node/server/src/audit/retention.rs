//! Finds and removes files of the audit log that exceed its limits of age and size.

use super::{AuditLog, AuditLogFailed, file_name, reopen};
use crate::config::AuditRetention;
use claviger_core::audit::{AuditLogReader, AuditRecord};
use claviger_core::crypto::SigningKey;
use claviger_core::time::{DAY_MS, UnixMs};
use claviger_env::disk::AppendFile;
use std::sync::Arc;

/// Bytes read to find the first audit record of a file. Only a start frame and at most one head come before it.
const BEGINNING_BYTES: usize = 4 << 10;

/// A log at its size limit has at least this many files, so that removing one file loses little history.
const FILES_AT_LIMIT: u64 = 16;

type NumberedFile = (u64, Arc<dyn AppendFile>);

/// Files that can be removed, oldest first.
pub struct OldFiles {
    numbers: Vec<u64>,
    /// Number of the last audit record in these files. Numbers begin at 1, so once these files are removed, this is also the total number
    /// of removed records.
    pub last_record: u64,
}

/// The oldest record that a reader can find.
#[derive(Clone, Copy, Debug)]
pub struct LogStart {
    pub number: u64,
    pub time: UnixMs,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct LogFile {
    pub number: u64,
    pub bytes: u64,
    /// None if the file has no record, or cannot be read.
    pub start: Option<LogStart>,
}

#[derive(Clone, Copy)]
pub(crate) struct RetentionClock {
    /// The node's own clock. A record with a later time must have been written while the clock was wrong.
    pub now: UnixMs,
    /// The earliest time that any time source shows. Ages are measured against it, so that one wrong clock cannot remove recent records.
    pub earliest: UnixMs,
}

/// Selects the files that `retention` does not keep. Never selects the newest file, or a file with a record numbered `head` or higher.
pub(crate) fn select_old_files(
    files: &[LogFile],
    retention: AuditRetention,
    clock: RetentionClock,
    head: u64,
) -> Option<OldFiles> {
    let count_older_than = |days| count_files_older_than(files, days, clock);
    let expired = retention.keep_days.map_or(0, count_older_than);
    let excess = retention.keep_bytes.map_or(0, |bytes| count_files_above_limit(files, bytes));
    let count_max = expired.max(excess).min(count_older_than(retention.keep_days_min));

    // The oldest remaining file must have a known first record, because the audit record of the removal must say where the remaining log
    // begins.
    (1..=count_max).rev().find_map(|count| {
        let rest = files[count].start.filter(|start| (2..=head).contains(&start.number))?;
        Some(OldFiles {
            numbers: files[..count].iter().map(|file| file.number).collect(),
            last_record: rest.number - 1,
        })
    })
}

/// Counts the files that are older than `days`. All records in a file are older than the first record of any later file, so a file is
/// dated by that later record. Ignores timestamps that are in the future or that go backwards.
fn count_files_older_than(files: &[LogFile], days: u64, clock: RetentionClock) -> usize {
    let mut count = 0;
    let mut latest = UnixMs(0);

    for (index, file) in files.iter().enumerate() {
        let Some(start) = file.start.filter(|start| (latest..=clock.now).contains(&start.time)) else { continue };
        if clock.earliest.ms_since(start.time) < days * DAY_MS {
            break;
        }
        count = index;
        latest = start.time;
    }
    count
}

fn count_files_above_limit(files: &[LogFile], bytes_max: u64) -> usize {
    let mut bytes = 0;
    let newest_excess = files.iter().rposition(|file| {
        bytes += file.bytes;
        bytes > bytes_max
    });
    newest_excess.map_or(0, |index| index + 1)
}

impl AuditLog {
    /// Finds the oldest record of the log. Checks the files on disk, because other programs may have moved some of them. If the log has
    /// no records, its start time is `now`.
    pub(crate) fn find_log_start(&self, now: UnixMs, key: &SigningKey) -> Result<LogStart, AuditLogFailed> {
        let next_number = self.position().next;
        let mut wanted = 0;

        while let Some((file_number, _)) = self.open_file_from(wanted)? {
            match self.read_first_record(file_number, key) {
                Ok(Some(record)) => return Ok(LogStart { number: record.number, time: record.time }),
                // Skip a damaged old file, so that searches that do not need it still work.
                Ok(None) | Err(AuditLogFailed::Broken(_)) => wanted = file_number + 1,
                Err(other) => return Err(other),
            }
        }
        Ok(LogStart { number: next_number, time: now })
    }

    /// Lists all files, oldest first. A long log has many thousands of files, so finished files in the `previous` result are not read
    /// again.
    pub(crate) fn list_files(&self, previous: &[LogFile], key: &SigningKey) -> Result<Vec<LogFile>, AuditLogFailed> {
        let finished = &previous[..previous.len().saturating_sub(1)];
        let describe = |number| match finished.binary_search_by_key(&number, |file| file.number) {
            Ok(index) if finished[index].start.is_some() => finished[index],
            Ok(_) | Err(_) => self.describe_file(number, key),
        };
        Ok(reopen::list_audit_file_numbers(&*self.disk)?.into_iter().map(describe).collect())
    }

    /// Ignores errors, because one bad file must not stop the removal of all others. `audit verify` reports such a file.
    fn describe_file(&self, number: u64, key: &SigningKey) -> LogFile {
        let file = self.open_existing_file(number).ok().flatten();
        let first = self.read_first_record(number, key).ok().flatten();
        LogFile {
            number,
            bytes: file.and_then(|file| file.len().ok()).unwrap_or(0),
            start: first.map(|record| LogStart { number: record.number, time: record.time }),
        }
    }

    /// Removes files, oldest first, so that a failure leaves no gap between the others.
    pub fn remove_old_files(&self, old: &OldFiles) -> Result<(), AuditLogFailed> {
        let _no_reader_opens = self.old_files_lock.lock();
        for number in &old.numbers {
            self.summaries.remove(*number);
            self.disk.remove_file(&file_name(*number))?;
        }
        Ok(())
    }

    /// Returns None if the file was removed.
    pub(super) fn open_existing_file(&self, number: u64) -> Result<Option<Arc<dyn AppendFile>>, AuditLogFailed> {
        if let Some(state) = Some(self.state.lock()).filter(|state| state.file_number == number) {
            return Ok(Some(state.file.clone()));
        }
        let _no_removal = self.old_files_lock.lock();
        Ok(self.disk.open_existing_file(&file_name(number))?)
    }

    /// Opens file number `first`, or the next file that exists. A long log has many thousands of files, so they are listed only if that
    /// file is missing.
    pub(super) fn open_file_from(&self, first: u64) -> Result<Option<NumberedFile>, AuditLogFailed> {
        if let Some(file) = self.open_existing_file(first)? {
            return Ok(Some((first, file)));
        }
        for number in reopen::list_audit_file_numbers(&*self.disk)?.into_iter().filter(|number| *number > first) {
            if let Some(file) = self.open_existing_file(number)? {
                return Ok(Some((number, file)));
            }
        }
        Ok(None)
    }

    /// Starts a new file if the newest file is a day old, or is large compared with the size limit. Retention can remove only whole
    /// files.
    pub(crate) fn rotate_file_when_due(
        &self,
        newest: &LogFile,
        retention: AuditRetention,
        now: UnixMs,
    ) -> Result<(), AuditLogFailed> {
        let is_old = newest.start.is_some_and(|start| now.ms_since(start.time) >= DAY_MS);
        let is_large = retention.keep_bytes.is_some_and(|bytes| newest.bytes >= bytes / FILES_AT_LIMIT);

        let mut state = self.state.lock();
        if (is_old || is_large) && state.file_number == newest.number {
            let position = *state.writer.position();
            self.begin_next_file(&mut state, position)?;
        }
        Ok(())
    }

    /// Returns None if the file has no record yet, or was removed.
    pub(super) fn read_first_record(
        &self,
        number: u64,
        key: &SigningKey,
    ) -> Result<Option<AuditRecord>, AuditLogFailed> {
        let Some(file) = self.open_existing_file(number)? else { return Ok(None) };

        let mut reader = AuditLogReader::new(key.public_key(), None);
        let mut first = None;
        let read = reader.feed(&file.read_at(0, BEGINNING_BYTES)?, &mut |record| {
            first.get_or_insert(record);
        });
        read.map_err(AuditLogFailed::Broken)?;
        Ok(first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: AuditRetention = AuditRetention { keep_days: None, keep_bytes: Some(250), keep_days_min: 3 };

    /// How many files are removed on day 100. Each has 100 bytes, and begins on the given day. Day 0 stands for a damaged file.
    fn count_removed(days: [u64; 5], retention: AuditRetention) -> usize {
        let file = |(number, day)| {
            let start = (day > 0).then_some(LogStart { number, time: UnixMs(day * DAY_MS) });
            LogFile { number, bytes: 100, start }
        };
        let files = Vec::from_iter((1..).zip(days).map(file));
        let now = UnixMs(100 * DAY_MS);

        select_old_files(&files, retention, RetentionClock { now, earliest: now }, 9).map_or(0, |old| old.numbers.len())
    }

    #[test]
    fn each_limit_removes_only_its_excess() {
        let days = [10, 20, 30, 40, 50];
        assert_eq!(count_removed(days, AuditRetention::default()), 0);
        assert_eq!(count_removed(days, LIMIT), 3);
        assert_eq!(count_removed(days, AuditRetention { keep_bytes: Some(500), ..LIMIT }), 0);
        assert_eq!(count_removed(days, AuditRetention { keep_days: Some(50), ..LIMIT }), 4);
    }

    #[test]
    fn minimum_age_beats_both_limits() {
        assert_eq!(count_removed([10, 97, 98, 99, 100], AuditRetention { keep_days: Some(1), ..LIMIT }), 1);
    }

    #[test]
    fn bad_file_or_time_neither_blocks_nor_hastens_removal() {
        assert_eq!(count_removed([10, 0, 30, 40, 50], LIMIT), 3);
        assert_eq!(count_removed([10, 9_000, 30, 40, 50], LIMIT), 3);
        assert_eq!(count_removed([97, 1, 2, 3, 100], LIMIT), 0);
    }
}
