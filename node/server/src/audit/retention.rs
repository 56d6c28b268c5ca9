//! Finds and removes files of the audit log that hold only audit records past their retention time.

use super::{AuditLog, AuditLogFailed, file_name, reopen};
use claviger_core::audit::{AuditLogReader, AuditRecord};
use claviger_core::crypto::SigningKey;
use claviger_core::time::UnixMs;
use claviger_env::disk::AppendFile;
use std::sync::Arc;

/// Bytes read to find the first audit record of a file. Only a start frame and at most one head come before it.
const BEGINNING_BYTES: usize = 4 << 10;

type NumberedFile = (u64, Arc<dyn AppendFile>);

/// Files that can be removed, oldest first.
pub struct OldFiles {
    numbers: Vec<u64>,
    /// Number of the last audit record in these files. Numbers begin at 1, so this is also the total of removed records
    /// after the removal.
    pub last_record: u64,
}

/// The oldest record that a reader can find.
#[derive(Clone, Copy, Debug)]
pub struct LogStart {
    pub number: u64,
    pub time: UnixMs,
}

impl AuditLog {
    /// Looks at the files, because other programs may have moved some. A log without records begins `now`.
    pub(crate) fn find_log_start(&self, now: UnixMs, key: &SigningKey) -> Result<LogStart, AuditLogFailed> {
        let next_number = self.position().next;
        let mut wanted = 0;

        while let Some((file_number, _)) = self.open_file_from(wanted)? {
            match self.read_first_record(file_number, key) {
                Ok(Some(record)) => return Ok(LogStart { number: record.number, time: record.time }),
                // A damaged old file must not fail the searches that do not need it.
                Ok(None) | Err(AuditLogFailed::Broken(_)) => wanted = file_number + 1,
                Err(other) => return Err(other),
            }
        }
        Ok(LogStart { number: next_number, time: now })
    }

    /// Files whose audit records are all from `time` or before, and numbered below `head`. Never the newest file.
    pub fn find_files_past_retention(
        &self,
        time: UnixMs,
        head: u64,
        key: &SigningKey,
    ) -> Result<Option<OldFiles>, AuditLogFailed> {
        let numbers = reopen::list_audit_file_numbers(&*self.disk)?;
        let mut old = OldFiles { numbers: Vec::new(), last_record: 0 };
        for pair in numbers.windows(2) {
            // All audit records of a file are older than the first of the next file.
            match self.read_first_record(pair[1], key)? {
                Some(next) if next.time <= time && next.number <= head => {
                    old.numbers.push(pair[0]);
                    old.last_record = next.number - 1;
                }
                Some(_) | None => break,
            }
        }
        Ok((old.last_record > 0).then_some(old))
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

    /// None if the file was removed.
    pub(super) fn open_existing_file(&self, number: u64) -> Result<Option<Arc<dyn AppendFile>>, AuditLogFailed> {
        if let Some(state) = Some(self.state.lock()).filter(|state| state.file_number == number) {
            return Ok(Some(state.file.clone()));
        }
        let _no_removal = self.old_files_lock.lock();
        Ok(self.disk.open_existing_file(&file_name(number))?)
    }

    /// The file with this number, or else the next one that exists. A long log has many thousand files, so this lists them only if the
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

    /// Begins a new file if the newest has audit records from `time` or before: only whole files can be removed.
    pub fn rotate_file_if_older_than(&self, time: UnixMs, key: &SigningKey) -> Result<(), AuditLogFailed> {
        let newest = self.state.lock().file_number;
        if self.read_first_record(newest, key)?.is_some_and(|record| record.time <= time) {
            let mut state = self.state.lock();
            let position = *state.writer.position();
            self.begin_next_file(&mut state, position)?;
        }
        Ok(())
    }

    /// None if the file has no record yet, or was removed.
    pub(super) fn read_first_record(
        &self,
        number: u64,
        key: &SigningKey,
    ) -> Result<Option<AuditRecord>, AuditLogFailed> {
        let Some(file) = self.open_existing_file(number)? else { return Ok(None) };
        let (mut reader, mut first) = (AuditLogReader::new(key.public_key(), None), None);
        let read = reader.feed(&file.read_at(0, BEGINNING_BYTES)?, &mut |record| {
            first.get_or_insert(record);
        });
        read.map_err(AuditLogFailed::Broken)?;
        Ok(first)
    }
}
