//! Finds and removes files of the audit log that hold only audit records past their retention time.

use super::{AuditLog, AuditLogFailed, reopen};
use claviger_core::audit::{AuditLogReader, AuditRecord};
use claviger_core::crypto::SigningKey;
use claviger_core::time::UnixMs;
use claviger_env::disk::{AppendFile, Disk};
use std::sync::Arc;

/// Bytes read to find the first audit record of a file. Only a start frame and at most one head come before it.
pub(super) const BEGINNING_BYTES: usize = 4 << 10;

/// Files that can be removed, oldest first.
pub struct OldFiles {
    names: Vec<String>,
    /// Number of the last audit record in these files. Numbers begin at 1, so this is also the total of removed records
    /// after the removal.
    pub last_record: u64,
}

impl AuditLog {
    /// Files whose audit records are all from `time` or before, and numbered below `head`. Never the newest file.
    pub fn find_files_past_retention(
        &self,
        time: UnixMs,
        head: u64,
        key: &SigningKey,
    ) -> Result<Option<OldFiles>, AuditLogFailed> {
        let names = reopen::list_audit_file_names(&*self.disk)?;
        let mut old = OldFiles { names: Vec::new(), last_record: 0 };
        for pair in names.windows(2) {
            // All audit records of a file are older than the first of the next file.
            match read_first_record(&*self.disk, &pair[1], key)? {
                Some(next) if next.time <= time && next.number <= head => {
                    old.names.push(pair[0].clone());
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
        old.names.iter().try_for_each(|name| self.disk.remove_file(name))?;
        Ok(())
    }

    /// None if the file was removed.
    pub(super) fn open_existing_file(&self, number: u64) -> Result<Option<Arc<dyn AppendFile>>, AuditLogFailed> {
        if let Some(state) = Some(self.state.lock()).filter(|state| state.file_number == number) {
            return Ok(Some(state.file.clone()));
        }
        let _no_removal = self.old_files_lock.lock();
        let exists = reopen::list_audit_file_numbers(&*self.disk)?.contains(&number);
        Ok(exists.then(|| self.disk.open_file(&super::file_name(number))).transpose()?)
    }

    /// Begins a new file if the newest has audit records from `time` or before: only whole files can be removed.
    pub fn rotate_file_if_older_than(&self, time: UnixMs, key: &SigningKey) -> Result<(), AuditLogFailed> {
        let newest = super::file_name(self.state.lock().file_number);
        if read_first_record(&*self.disk, &newest, key)?.is_some_and(|record| record.time <= time) {
            let mut state = self.state.lock();
            let position = *state.writer.position();
            state.rotate_file(&*self.disk, position)?;
        }
        Ok(())
    }
}

/// The first audit record of a file. None if it has none yet.
pub(super) fn read_first_record(
    disk: &dyn Disk,
    name: &str,
    key: &SigningKey,
) -> Result<Option<AuditRecord>, AuditLogFailed> {
    let beginning = disk.open_file(name)?.read_at(0, BEGINNING_BYTES)?;
    let (mut reader, mut first) = (AuditLogReader::new(key.public_key(), None), None);
    let read = reader.feed(&beginning, &mut |record| {
        first.get_or_insert(record);
    });
    read.map_err(AuditLogFailed::Broken)?;
    Ok(first)
}
