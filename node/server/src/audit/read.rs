//! Reads the synced records of the audit log, starting at the end of a frame. Unsynced records are not read, because a power failure may
//! lose them, and their numbers would then be reused.

use super::cursor::{FileOffset, FrameEnd};
use super::query::{RecordQuery, ResultPage};
use super::scan::{FilePart, read_start_frame};
use super::{AuditLog, AuditLogFailed, reopen};
use claviger_core::audit::{AuditLogPosition, AuditRecord};
use claviger_core::crypto::SigningKey;
use claviger_core::mutation;
use claviger_core::name::Digest;
use claviger_core::time::UnixMs;
use claviger_env::disk::AppendFile;
use std::ops::RangeInclusive;
use std::sync::Arc;

const FRAME_HASH_BYTES: usize = 32;

/// How far the audit log is written, or synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogEnd {
    pub offset: FileOffset,
    pub position: AuditLogPosition,
}

#[derive(Debug)]
pub(crate) enum ReadFailed {
    /// The frame that the reader names is not in the files, because the log was replaced or rolled back.
    NotInLog,
    Log(AuditLogFailed),
}

impl<E: Into<AuditLogFailed>> From<E> for ReadFailed {
    fn from(error: E) -> Self {
        ReadFailed::Log(error.into())
    }
}

/// The result of reading a bounded part of the log.
#[derive(Debug)]
pub(crate) struct LogPart {
    /// The numbers of the removed records before `records`.
    pub gap: Option<RangeInclusive<u64>>,
    pub records: Vec<AuditRecord>,
    pub after: FrameEnd,
    /// True if no later record can match.
    pub is_past_end: bool,
}

impl AuditLog {
    /// Syncs the records that are written so far, and returns how far the log may then be read.
    pub(crate) async fn sync_for_reading(&self) -> Result<LogEnd, AuditLogFailed> {
        let written = self.state.lock().written_end();
        if let Some(end) = self.readable_end().filter(|end| end.offset >= written.offset) {
            return Ok(end);
        }

        self.sync().await?;
        match &self.state.lock().sync_failure {
            Some(failure) => Err(failure.clone().into()),
            None => Ok(written),
        }
    }

    /// Returns None before the first sync since the node started.
    pub(crate) fn readable_end(&self) -> Option<LogEnd> {
        if mutation!(UnsyncedRecordsSent) {
            return Some(self.state.lock().written_end());
        }
        *self.synced.borrow()
    }

    /// Returns the start of the oldest file that may contain records with a time of `since` or later.
    pub(crate) async fn find_start_by_time(
        &self,
        since: Option<UnixMs>,
        end: LogEnd,
        key: &SigningKey,
    ) -> Result<FrameEnd, ReadFailed> {
        let first = self.first_file_since(since, key).await?;
        self.find_first_file_from(first.min(end.offset.file), key)
    }

    /// Finds a position at least `count` records before `end`, or the beginning of the log if the log is shorter.
    pub(crate) fn find_start_by_count(
        &self,
        count: u64,
        end: LogEnd,
        key: &SigningKey,
    ) -> Result<FrameEnd, ReadFailed> {
        if count == 0 {
            let file = self.open_existing_file(end.offset.file)?.ok_or(ReadFailed::NotInLog)?;
            return frame_end_in(&*file, end.offset, end.position);
        }

        let files = reopen::list_audit_file_numbers(&*self.disk)?;
        for number in files.into_iter().rev().filter(|number| *number <= end.offset.file) {
            let start = self.find_first_file_from(number, key)?;
            if start.position.next.saturating_add(count) <= end.position.next {
                return Ok(start);
            }
        }
        self.find_first_file_from(0, key)
    }

    /// Returns the file and the position at which the log continues after `after`. If the file that `after` points to was read to its end,
    /// or was removed, the log continues in a later file.
    pub(crate) fn locate(
        &self,
        mut after: FrameEnd,
        end: LogEnd,
        key: &SigningKey,
    ) -> Result<(Arc<dyn AppendFile>, FrameEnd), ReadFailed> {
        while after.offset <= end.offset {
            if let Some(file) = self.open_existing_file(after.offset.file)? {
                if frame_end_in(&*file, after.offset, after.position)? != after {
                    break;
                }
                if after.offset.file == end.offset.file || after.offset.byte < file.len()? {
                    return Ok((file, after));
                }
            }

            let next = self.find_first_file_from(after.offset.file + 1, key)?;
            let old = after.position;
            if next.position.next <= old.next && (next.position.next, next.position.hash) != (old.next, old.hash) {
                break;
            }
            after = next;
        }
        Err(ReadFailed::NotInLog)
    }

    /// Reads from `after`, but not beyond `end`. Returns the records that match.
    pub(crate) async fn read_part(
        &self,
        after: FrameEnd,
        end: LogEnd,
        key: &SigningKey,
        query: RecordQuery<'_>,
    ) -> Result<LogPart, ReadFailed> {
        let (mut file, mut start) = self.locate(after, end, key)?;
        let gap = (start.position.next > after.position.next).then(|| after.position.next..=start.position.next - 1);
        let mut page = ResultPage::for_one_message(query);

        loop {
            let FileOffset { file: number, byte } = start.offset;
            let end_byte = if number == end.offset.file { end.offset.byte } else { file.len()? };
            let part = FilePart { number, file: &*file, from: (start.position, byte), end_byte };
            let scanned = self.scan_file(&part, &mut page, key.public_key()).await?;
            scanned.check_whole_frames(&part)?;

            let (position, byte) = scanned.after;
            let after = frame_end_in(&*file, FileOffset { file: number, byte }, position)?;

            // Combine several files into one part. Each part costs a round trip to the leader, which takes longer than reading many
            // file summaries.
            if scanned.has_skipped_to_end && after.offset != end.offset && page.wants_another_file() {
                (file, start) = self.locate(after, end, key)?;
                if start.position.next == position.next {
                    continue;
                }
            }
            return Ok(LogPart { gap, is_past_end: page.is_past_end, records: page.into_records(), after });
        }
    }

    /// Returns the end of the start frame of file number `first`. If that file is missing, uses the next file that exists.
    fn find_first_file_from(&self, mut first: u64, key: &SigningKey) -> Result<FrameEnd, ReadFailed> {
        while let Some((number, file)) = self.open_file_from(first)? {
            if let Some((position, byte)) = read_start_frame(&*file, None, key.public_key())? {
                return frame_end_in(&*file, FileOffset { file: number, byte }, position);
            }
            first = number + 1;
        }
        Err(ReadFailed::NotInLog)
    }
}

fn frame_end_in(file: &dyn AppendFile, offset: FileOffset, position: AuditLogPosition) -> Result<FrameEnd, ReadFailed> {
    let hash = file.read_at(offset.byte.saturating_sub(FRAME_HASH_BYTES as u64), FRAME_HASH_BYTES)?;
    Ok(FrameEnd { offset, position, frame_hash: Digest(hash.try_into().map_err(|_| ReadFailed::NotInLog)?) })
}

#[cfg(test)]
mod tests {
    use super::super::tests::test_signing_key;
    use super::*;
    use claviger_core::audit::{OutcomeCode, RecordFilter};
    use claviger_core::name::NodeId;
    use claviger_env::disk::Disk;
    use claviger_env::memory_disk::MemoryDisk;

    fn open_log(disk: MemoryDisk) -> (AuditLog, Arc<MemoryDisk>) {
        let disk = Arc::new(disk);
        (AuditLog::open_on_disk(disk.clone(), NodeId(1), &test_signing_key()).unwrap(), disk)
    }

    fn append(log: &AuditLog, count: usize, time: u64) {
        log.append_records(vec![AuditRecord::new(NodeId(1), UnixMs(time), OutcomeCode::Ok); count]).unwrap();
    }

    fn rotate(log: &AuditLog) {
        crate::audit::tests::begin_next_file(log);
    }

    /// The gaps and the records up to `end`, and where they end.
    async fn read_to(log: &AuditLog, mut after: FrameEnd, end: LogEnd) -> Result<(String, FrameEnd), ReadFailed> {
        let (mut found, filter) = (Vec::new(), RecordFilter::default());
        loop {
            let query = RecordQuery { filter: &filter, tenant: None, merge_period_ms: None };
            let part = log.read_part(after, end, &test_signing_key(), query).await?;
            found.extend(part.gap.map(|gap| format!("{gap:?}")));
            found.extend(part.records.iter().map(|record| record.number.to_string()));
            after = part.after;
            if after.offset == end.offset {
                return Ok((found.join(" "), after));
            }
        }
    }

    async fn read_all(log: &AuditLog, after: Option<FrameEnd>) -> Result<(String, FrameEnd), ReadFailed> {
        let end = log.sync_for_reading().await?;
        let oldest = log.find_start_by_time(None, end, &test_signing_key()).await?;
        read_to(log, after.unwrap_or(oldest), end).await
    }

    #[tokio::test]
    async fn reads_across_heads_and_files_but_only_what_is_synced() {
        let (log, _) = open_log(MemoryDisk::default());
        append(&log, 2, 1);
        log.append_signed_head_if_new_records(&test_signing_key(), UnixMs(1)).unwrap();
        let (found, after) = read_all(&log, None).await.unwrap();
        assert_eq!(found, "1 2");
        append(&log, 1, 1);
        rotate(&log);
        append(&log, 1, 1);
        assert_eq!(read_to(&log, after, log.readable_end().unwrap()).await.unwrap().0, "");
        log.sync().await.unwrap();
        assert_eq!(read_to(&log, after, log.readable_end().unwrap()).await.unwrap().0, "3 4");
    }

    #[tokio::test]
    async fn reports_a_gap_only_if_unread_records_were_removed() {
        let (log, disk) = open_log(MemoryDisk::default());
        let mut saved = Vec::new();
        for _ in 0..3 {
            append(&log, 2, 1);
            saved.push(read_all(&log, None).await.unwrap().1);
            rotate(&log);
        }
        log.sync().await.unwrap();
        disk.list_files().unwrap()[..2].iter().for_each(|name| disk.remove_file(name).unwrap());
        assert_eq!(read_all(&log, Some(saved[0])).await.unwrap().0, "3..=4 5 6");
        assert_eq!(read_all(&log, Some(saved[1])).await.unwrap().0, "5 6");
        assert_eq!(read_all(&log, None).await.unwrap().0, "5 6");
        assert_eq!(disk.list_files().unwrap().len(), 2, "reading creates no file");
    }

    #[tokio::test]
    async fn refuses_a_position_beyond_or_beside_the_log() {
        let (log, disk) = open_log(MemoryDisk::default());
        append(&log, 2, 1);
        let old_disk = disk.file_contents_by_name();
        append(&log, 2, 1);
        let after = Some(read_all(&log, None).await.unwrap().1);
        let (restarted, _) = open_log(MemoryDisk::from_files(disk.file_contents_by_name()));
        assert_eq!(restarted.readable_end(), None, "a killed node may have left records that are not synced");
        assert_eq!(read_all(&restarted, after).await.unwrap().0, "");

        let (rolled_back, _) = open_log(MemoryDisk::from_files(old_disk));
        for grow in [|_: &AuditLog| (), rotate, |log: &AuditLog| append(log, 9, 2)] {
            grow(&rolled_back);
            assert!(matches!(read_all(&rolled_back, after).await, Err(ReadFailed::NotInLog)));
        }
        let (replaced, _) = open_log(MemoryDisk::default());
        append(&replaced, 9, 2);
        assert!(matches!(read_all(&replaced, after).await, Err(ReadFailed::NotInLog)));
    }
}
