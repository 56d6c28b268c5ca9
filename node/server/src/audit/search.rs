//! Searches the files of the audit log. Each call reads a bounded part of them, and returns a cursor for the next call.

use super::query::{CLOCK_SET_BACK_MS_MAX, RecordQuery, ResultPage};
use super::scan::{FilePart, ResumePoint, damage_at, read_start_frame};
use super::{AuditLog, AuditLogFailed};
use claviger_core::audit::{AuditLogErrorKind, AuditLogPosition, AuditRecord};
use claviger_core::codec::{Canonical, Malformed, Reader, Writer};
use claviger_core::crypto::SigningKey;
use claviger_core::name::NodeId;
use claviger_core::time::UnixMs;
use claviger_env::runtime;

/// The search reads the first record of this many files before it yields to other tasks.
const FILES_PER_TURN: u64 = 32;

/// Where a search continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SearchCursor {
    file: u64,
    /// The end of the last frame read. None at the beginning of the file.
    position_in_file: Option<ResumePoint>,
}

impl SearchCursor {
    /// Returns true if this cursor can belong to the audit log of `node`.
    pub fn may_belong_to_node(&self, node: NodeId) -> bool {
        self.position_in_file.is_none_or(|(at, _)| at.node == node)
    }
}

impl Canonical for SearchCursor {
    fn write(&self, w: &mut Writer) {
        w.u64(self.file);
        let Some((at, byte)) = &self.position_in_file else { return };
        at.write(w.u64(*byte));
    }

    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let file = r.u64()?;
        let position_in_file = match r.u64() {
            Ok(byte) => Some((AuditLogPosition::read(r)?, byte)),
            Err(_) => None,
        };
        Ok(SearchCursor { file, position_in_file })
    }
}

#[derive(Debug, Default)]
pub struct FoundRecords {
    pub records: Vec<AuditRecord>,
    /// Number of records in the searched part of the log, matching or not.
    pub records_scanned: u64,
    /// Where to continue. None if the search is complete.
    pub next: Option<SearchCursor>,
}

impl AuditLog {
    /// Finds the next matching records, starting at `cursor`. If `is_bulk` is set, one call returns more records.
    ///
    /// # Errors
    /// If a file cannot be read or was changed.
    pub(crate) async fn search(
        &self,
        query: RecordQuery<'_>,
        cursor: Option<SearchCursor>,
        is_bulk: bool,
        key: &SigningKey,
    ) -> Result<FoundRecords, AuditLogFailed> {
        let newest = self.state.lock().file_number;
        let cursor = match cursor {
            Some(cursor) => cursor,
            None => {
                SearchCursor { file: self.first_file_since(query.filter.since, key).await?, position_in_file: None }
            }
        };

        let mut page = ResultPage::for_stream(query, is_bulk);
        let mut records_scanned = 0;
        let mut next = None;
        let public_key = key.public_key();
        let mut wanted = cursor.file;
        let mut previous = None;

        while let Some((number, file)) = self.open_file_from(wanted)? {
            // Retention removes the oldest files first, and the search continues after them. Any other missing file is a gap.
            if number > wanted && wanted > 0 {
                let has_older_file = self.open_file_from(0)?.is_some_and(|(oldest, _)| oldest < wanted);
                previous = previous.or(cursor.position_in_file).filter(|_| has_older_file);
            }

            let is_newest = number >= newest;
            let from = match cursor.position_in_file.filter(|_| number == cursor.file) {
                Some(from) => Some(from),
                None => read_start_frame(&*file, previous, public_key)?,
            };
            let Some(from) = from else {
                if is_newest {
                    break;
                }
                let position = previous.map_or(AuditLogPosition::first(self.position().node, None), |(end, _)| end);
                return Err(damage_at((position, 0), AuditLogErrorKind::TornInside));
            };

            let part = FilePart { number, file: &*file, from, end_byte: file.len()? };
            let end = self.scan_file(&part, &mut page, public_key).await?;
            let (start_position, _) = from;
            let (end_position, _) = end.after;
            records_scanned += end_position.next.saturating_sub(start_position.next);

            // The newest file may end inside a record that is being written. All others must be complete.
            if page.is_past_end || (is_newest && end.is_part_done) {
                break;
            }
            end.check_whole_frames(&part)?;
            if page.is_complete() {
                next = Some(SearchCursor { file: number, position_in_file: Some(end.after) });
                break;
            }

            wanted = number + 1;
            previous = Some(end.after);
        }

        Ok(FoundRecords { records: page.into_records(), records_scanned, next })
    }

    /// Returns the first file that may contain records with a time of `since` or later.
    pub(super) async fn first_file_since(
        &self,
        since: Option<UnixMs>,
        key: &SigningKey,
    ) -> Result<u64, AuditLogFailed> {
        let Some(since) = since else { return Ok(0) };
        let since = UnixMs(since.0.saturating_sub(CLOCK_SET_BACK_MS_MAX));

        let newest = self.state.lock().file_number;
        for number in (1..=newest).rev() {
            match self.read_first_record(number, key)? {
                Some(record) if record.time <= since => return Ok(number),
                None if self.open_existing_file(number)?.is_none() => break,
                Some(_) | None => {}
            }
            if (newest - number + 1).is_multiple_of(FILES_PER_TURN) {
                runtime::yield_now().await;
            }
        }
        Ok(0)
    }
}
