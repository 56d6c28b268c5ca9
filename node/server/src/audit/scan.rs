//! Reads the matches of one audit file into a page of results. With a summary, it reads only the parts that can match.

use super::query::ResultPage;
use super::{AuditLog, AuditLogFailed};
use claviger_core::audit::{AuditLogError, AuditLogErrorKind, AuditLogPosition, AuditLogReader};
use claviger_core::name::VerifyingKey;
use claviger_env::disk::{AppendFile, DiskFailed};
use claviger_env::runtime;

/// Bytes that are read before other tasks get a turn.
const PIECE_BYTES: usize = 64 << 10;
/// Size of the longest start frame, in bytes: 9 for the header, 83 for the position, 32 for the hash.
const START_FRAME_BYTES_MAX: usize = 124;

/// The end of a frame: the position in the log, and the offset in the file in bytes.
pub(super) type ResumePoint = (AuditLogPosition, u64);

/// The part of an audit file that a reader has not seen yet.
pub(super) struct FilePart<'a> {
    pub number: u64,
    pub file: &'a dyn AppendFile,
    pub from: ResumePoint,
    pub end_byte: u64,
}

/// Consecutive frames that must be read.
pub(super) struct FrameRange {
    pub from: ResumePoint,
    pub end_byte: u64,
    /// The log position that must be reached at the end of these frames, if the file's summary provides it.
    pub end_position: Option<AuditLogPosition>,
}

pub(super) struct ScanEnd {
    pub after: ResumePoint,
    /// False if the page was complete before the end of the part.
    pub is_part_done: bool,
    /// True if the scan reached the end of the part, and used a summary to select the frames to read.
    pub has_skipped_to_end: bool,
}

impl ScanEnd {
    /// Fails if the part was read to its end, and that end is inside a frame.
    pub fn check_whole_frames(&self, part: &FilePart<'_>) -> Result<(), AuditLogFailed> {
        let (_, byte) = self.after;
        let is_torn = self.is_part_done && byte != part.end_byte;
        if is_torn { Err(damage_at(self.after, AuditLogErrorKind::TornInside)) } else { Ok(()) }
    }
}

impl AuditLog {
    pub(super) async fn scan_file(
        &self,
        part: &FilePart<'_>,
        page: &mut ResultPage<'_>,
        key: VerifyingKey,
    ) -> Result<ScanEnd, AuditLogFailed> {
        let Some(plan) = self.summaries.plan_scan(part, page, &key) else {
            let rest = FrameRange { from: part.from, end_byte: part.end_byte, end_position: None };
            return scan_range(part.file, &rest, page, key).await;
        };

        for range in &plan.ranges {
            let end = scan_range(part.file, range, page, key).await?;
            if !end.is_part_done {
                return Ok(end);
            }
        }

        // Charge the cost of the plan only after the scan. Otherwise that cost could exhaust the page's byte limit before the search
        // has made any progress.
        page.count_bytes_read(plan.cost_bytes);
        page.note_time(plan.latest_time);
        runtime::yield_now().await;
        Ok(ScanEnd { after: (plan.end_position, part.end_byte), is_part_done: true, has_skipped_to_end: true })
    }
}

async fn scan_range(
    file: &dyn AppendFile,
    range: &FrameRange,
    page: &mut ResultPage<'_>,
    key: VerifyingKey,
) -> Result<ScanEnd, AuditLogFailed> {
    let mut reader = AuditLogReader::resume(key, range.from);
    let (_, mut byte) = range.from;

    while byte < range.end_byte && !page.is_complete() {
        let piece_bytes = PIECE_BYTES.min(page.bytes_left).min((range.end_byte - byte) as usize);
        let piece = file.read_at(byte, piece_bytes)?;
        if piece.is_empty() {
            return Err(
                DiskFailed { operation: "reading a file", cause: "the file is shorter than expected".into() }.into()
            );
        }

        byte += piece.len() as u64;
        page.count_bytes_read(piece.len());
        reader.feed(&piece, &mut |record| page.offer(record)).map_err(AuditLogFailed::Broken)?;
        runtime::yield_now().await;
    }

    let after = reader.resume_point().unwrap_or(range.from);
    let is_part_done = byte >= range.end_byte;
    if is_part_done && range.end_position.is_some_and(|position| after != (position, range.end_byte)) {
        return Err(damage_at(after, AuditLogErrorKind::Changed));
    }
    Ok(ScanEnd { after, is_part_done, has_skipped_to_end: false })
}

/// The end of the file's start frame. Returns None if the file is shorter than that frame.
///
/// # Errors
/// Fails if the frame is damaged, or if it does not continue the log at `previous`, which is the end of the previous file.
pub(super) fn read_start_frame(
    file: &dyn AppendFile,
    previous: Option<ResumePoint>,
    key: VerifyingKey,
) -> Result<Option<ResumePoint>, AuditLogFailed> {
    let mut reader = AuditLogReader::new(key, None);
    if let Some(previous) = previous {
        reader = AuditLogReader::resume(key, previous);
        reader.begin_next_file().map_err(AuditLogFailed::Broken)?;
    }

    // This read never includes a whole record, so no record is skipped. Even the shortest start frame and the shortest record together are
    // longer than `START_FRAME_BYTES_MAX`.
    reader.feed(&file.read_at(0, START_FRAME_BYTES_MAX)?, &mut |_| {}).map_err(AuditLogFailed::Broken)?;
    Ok(reader.resume_point())
}

pub(super) fn damage_at((position, offset): ResumePoint, kind: AuditLogErrorKind) -> AuditLogFailed {
    AuditLogFailed::Broken(AuditLogError { record: position.next, offset, kind })
}
