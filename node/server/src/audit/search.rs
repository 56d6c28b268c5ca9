//! Searches the files of the audit log. Each call reads a bounded part of them, and returns a cursor for the next call.

use super::retention::first_record;
use super::{AuditLog, AuditLogFailed, name, reopen};
use claviger_core::audit::{AuditLogReader, AuditRecord, Position, RecordFilter};
use claviger_core::codec::{Canonical, Malformed, Reader, Writer};
use claviger_core::crypto::SigningKey;
use claviger_core::name::NodeId;
use claviger_core::time::UnixMs;
use claviger_env::disk::Disk;
use claviger_env::runtime;

/// A page of results ends after this many records, or a few more: it includes all matches of the last piece read.
const RECORDS_FOUND_MAX: usize = 1_000;
/// Most bytes read for one page of results.
const BYTES_READ_MAX: usize = 16 << 20;
const PIECE_BYTES: usize = 64 << 10;
/// Records are ordered by when they were written, not by their timestamps: a node's clock may have been set back. A
/// search tolerates a step back of this many milliseconds at most.
const SET_BACK_MS: u64 = 86_400_000;

/// Where a search continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SearchPlace {
    file: u64,
    /// The position after the last record read, and its offset in the file in bytes. None at the beginning of the file.
    inside: Option<(Position, u64)>,
}

impl SearchPlace {
    /// True if this cursor can belong to the audit log of `node`.
    pub fn is_of(&self, node: NodeId) -> bool {
        self.inside.is_none_or(|(at, _)| at.node == node)
    }
}

impl Canonical for SearchPlace {
    fn write(&self, w: &mut Writer) {
        w.u64(self.file);
        let Some((at, byte)) = &self.inside else { return };
        at.write(w.u64(*byte));
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let file = r.u64()?;
        let inside = match r.u64() {
            Ok(byte) => Some((Position::read(r)?, byte)),
            Err(_) => None,
        };
        Ok(SearchPlace { file, inside })
    }
}

#[derive(Debug, Default)]
pub struct FoundRecords {
    pub records: Vec<AuditRecord>,
    /// Number of records read, matching or not.
    pub looked_at: u64,
    /// Where to continue. None if the search is complete.
    pub next: Option<SearchPlace>,
}

impl AuditLog {
    /// Finds the next records that match, from `cursor` on.
    ///
    /// # Errors
    /// If a file cannot be read or was changed.
    pub async fn search(
        &self,
        filter: &RecordFilter,
        place: Option<SearchPlace>,
        key: &SigningKey,
    ) -> Result<FoundRecords, AuditLogFailed> {
        let disk = &*self.disk;
        let files = reopen::numbers(disk)?;
        let newest = files.last().copied();
        let mut place = match place {
            Some(place) => place,
            None => SearchPlace { file: first_file(disk, filter.since, key)?, inside: None },
        };
        let ends = filter.until.map(|until| until.plus_ms(SET_BACK_MS));
        let (mut found, mut left) = (FoundRecords::default(), BYTES_READ_MAX);
        let mut before = None;
        for number in files {
            // If retention has removed the file of `cursor`, the search continues in the next one.
            if number < place.file {
                continue;
            }
            let inside = place.inside.take().filter(|_| number == place.file);
            let file = disk.open(&name(number))?;
            let mut reader = match (inside, before.take()) {
                (Some(inside), _) => AuditLogReader::resume(key.public(), inside),
                // Fails if this file does not follow the one before.
                (None, Some(reader)) => reader,
                (None, None) => AuditLogReader::new(key.public(), None),
            };
            let mut byte = inside.map_or(0, |(_, byte)| byte);
            loop {
                if found.records.len() >= RECORDS_FOUND_MAX || left == 0 {
                    found.next = Some(SearchPlace { file: number, inside: reader.place() });
                    return Ok(found);
                }
                let piece = file.read_at(byte, PIECE_BYTES.min(left))?;
                if piece.is_empty() {
                    break;
                }
                byte += piece.len() as u64;
                left -= piece.len();
                let (mut over, FoundRecords { records, looked_at, .. }) = (false, &mut found);
                let mut each = |record: AuditRecord| {
                    *looked_at += 1;
                    over |= ends.is_some_and(|ends| record.time >= ends);
                    if filter.matches(&record) {
                        records.push(record);
                    }
                };
                reader.feed(&piece, &mut each).map_err(AuditLogFailed::Broken)?;
                if over {
                    return Ok(found);
                }
                runtime::yield_now().await;
            }
            // The newest file may end inside a record that is being written. All others must be complete.
            if Some(&number) != newest.as_ref() {
                reader.next_file().map_err(AuditLogFailed::Broken)?;
                before = Some(reader);
            }
        }
        Ok(found)
    }
}

/// The first file that may have records from `since` on.
fn first_file(disk: &dyn Disk, since: Option<UnixMs>, key: &SigningKey) -> Result<u64, AuditLogFailed> {
    let Some(since) = since else { return Ok(0) };
    let since = UnixMs(since.0.saturating_sub(SET_BACK_MS));
    for number in reopen::numbers(disk)?.into_iter().rev() {
        if first_record(disk, &name(number), key)?.is_some_and(|page| page.time <= since) {
            return Ok(number);
        }
    }
    Ok(0)
}
