//! Durable watermarks, which record in a small separate file how far the log and the vote are durable. A watermark is written after
//! the data that it describes, so it never claims too much. A vote's watermark is durable before any other node learns of the vote.
//! A truncation's watermark is durable before the log is truncated. An append's watermark follows within `WATERMARK_DELAY_MAX`, and
//! no append waits for it.
//!
//! Only one watermark at a time is written and synced, so a crash can damage only the last watermark. If an earlier watermark cannot
//! be read, the file is damaged.

use crate::node_files::FolderIdentity;
use crate::rolled_back::{find_log_loss, find_vote_loss};
use crate::{DiskRollback, RollbackLoss, StartFailed};
use claviger_core::cluster::watermark::{Ballot, DurableWatermark, WATERMARK_BYTES, WatermarkPosition};
use claviger_core::codec::Canonical;
use claviger_core::mutation;
use claviger_core::name::DiskId;
use claviger_env::disk::{AppendFile, Disk, DiskFailed};
use claviger_env::runtime;
use std::sync::Arc;
use tokio::sync::Mutex;

/// When a file reaches this length, in bytes, the next watermark goes to the other file.
const FILE_BYTES_MAX: usize = 600 * WATERMARK_BYTES;
/// The two watermark files. Normally only one of them exists. Both exist only during a rotation.
const FILE_NAMES: [&str; 2] = ["mark-1", "mark-2"];

/// The vote and the last log position of a watermark.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogProgress {
    pub vote: Option<Ballot>,
    pub last: Option<WatermarkPosition>,
}

impl LogProgress {
    fn of_watermark(mark: &DurableWatermark) -> LogProgress {
        LogProgress { vote: mark.vote, last: mark.last }
    }
}

/// How urgent a watermark is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WatermarkUrgency {
    /// The caller cannot continue unless the watermark is written.
    Now,
    /// The caller continues even if the watermark cannot be appended, because a later watermark can replace it.
    Soon,
}

pub(crate) struct WatermarkWriter {
    disk: Arc<dyn Disk>,
    last_before_start: Option<DurableWatermark>,
    written_marks: Mutex<WrittenMarks>,
}

#[derive(Default)]
struct WrittenMarks {
    watermark_file: Option<WatermarkFile>,
    /// The last watermark that was written.
    mark: Option<DurableWatermark>,
    /// True if that watermark is durable.
    synced: bool,
}

struct WatermarkFile {
    file_index: usize,
    file: Arc<dyn AppendFile>,
    /// Total length of the complete watermarks in the file, in bytes.
    length: usize,
}

/// The complete watermarks in a file.
struct WatermarkScan {
    last: Option<DurableWatermark>,
    count: usize,
}

impl WatermarkWriter {
    /// Reads the files, and writes nothing.
    pub fn open(disk: Arc<dyn Disk>) -> Result<WatermarkWriter, StartFailed> {
        let names = disk.list_files().map_err(StartFailed::Disk)?;
        let mut newest: Option<(DurableWatermark, WatermarkFile)> = None;
        for (file_index, mine) in FILE_NAMES.iter().enumerate() {
            if !names.iter().any(|name| name == mine) {
                continue;
            }

            let file = disk.open_file(mine).map_err(StartFailed::Disk)?;
            let scan = read_watermark_file(&*file, mine)?;

            let number = newest.as_ref().map(|(mark, _)| mark.number);
            if let Some(mark) = scan.last.filter(|mark| Some(mark.number) > number) {
                newest = Some((mark, WatermarkFile { file_index, file, length: scan.count * WATERMARK_BYTES }));
            }
        }

        let (last_before_start, watermark_file) = newest.unzip();
        Ok(WatermarkWriter {
            disk,
            last_before_start,
            written_marks: Mutex::new(WrittenMarks { watermark_file, mark: last_before_start, synced: true }),
        })
    }

    /// Returns the last watermark that was written before this process started.
    pub fn last_before_start(&self) -> Option<DurableWatermark> {
        self.last_before_start
    }

    /// Creates the file, or removes an incomplete watermark at its end. `blank` is true if the tables are new, or are about to be
    /// cleared.
    pub async fn create_or_repair_file(&self, disk: DiskId, blank: bool) -> Result<(), DiskFailed> {
        let mut written_marks = self.written_marks.lock().await;
        match &written_marks.watermark_file {
            Some(watermark_file) => watermark_file.file.truncate(watermark_file.length as u64)?,
            None => written_marks.watermark_file = Some(self.create_empty_file(0)?),
        }

        let other =
            FILE_NAMES[1 - written_marks.watermark_file.as_ref().map_or(0, |watermark_file| watermark_file.file_index)];
        if self.disk.list_files()?.iter().any(|name| name == other) {
            self.disk.remove_file(other)?;
        }

        if blank {
            self.append_watermark(&mut written_marks, DurableWatermark::blank(disk))?;
        }
        self.sync_and_remove_old_file(&mut written_marks).await
    }

    /// Records the number of this node's start on the disk.
    pub async fn record_start(&self, incarnation: u64, progress: LogProgress) -> Result<(), DiskFailed> {
        let mut written_marks = self.written_marks.lock().await;
        if let Some(mark) = written_marks.mark {
            let mark = DurableWatermark { incarnation, vote: progress.vote, last: progress.last, ..mark };
            self.append_watermark(&mut written_marks, mark)?;
        }
        self.sync_and_remove_old_file(&mut written_marks).await
    }

    /// Writes a watermark that records how far the log and the vote are durable. Calls `progress` only after earlier watermark writes
    /// have finished. Returns when the watermark is durable.
    pub async fn record_progress(
        &self,
        urgency: WatermarkUrgency,
        progress: impl FnOnce() -> LogProgress + Send,
    ) -> Result<(), DiskFailed> {
        let mut written_marks = self.written_marks.lock().await;
        let Some(mark) = written_marks.mark else { return Ok(()) };

        let progress = progress();
        if progress != LogProgress::of_watermark(&mark) {
            let mark = DurableWatermark { vote: progress.vote, last: progress.last, ..mark };
            let written = self.append_watermark(&mut written_marks, mark);
            match (written, urgency) {
                (Ok(()), _) => {}
                (Err(failed), WatermarkUrgency::Now) => return Err(failed),
                (Err(failed), WatermarkUrgency::Soon) => {
                    tracing::warn!(%failed, "the log's watermark could not be written yet");
                    return Ok(());
                }
            }
        }

        self.sync_and_remove_old_file(&mut written_marks).await
    }

    fn append_watermark(&self, written_marks: &mut WrittenMarks, mark: DurableWatermark) -> Result<(), DiskFailed> {
        self.rotate_file_if_full(written_marks)?;
        written_marks.append_with_next_number(mark)
    }

    async fn sync_and_remove_old_file(&self, written_marks: &mut WrittenMarks) -> Result<(), DiskFailed> {
        written_marks.sync().await?;
        self.remove_old_file(written_marks).await
    }

    /// Switches to the other file if the current file is full.
    fn rotate_file_if_full(&self, written_marks: &mut WrittenMarks) -> Result<(), DiskFailed> {
        let Some(watermark_file) =
            written_marks.watermark_file.as_ref().filter(|watermark_file| watermark_file.length >= FILE_BYTES_MAX)
        else {
            return Ok(());
        };

        written_marks.watermark_file = Some(self.create_empty_file(1 - watermark_file.file_index)?);
        Ok(())
    }

    /// Deletes the previous watermark file as soon as the current file has a durable watermark.
    async fn remove_old_file(&self, written_marks: &WrittenMarks) -> Result<(), DiskFailed> {
        let Some(current) = written_marks.watermark_file.as_ref().filter(|file| file.length == WATERMARK_BYTES) else {
            return Ok(());
        };

        let old = FILE_NAMES[1 - current.file_index];
        if !self.disk.list_files()?.iter().any(|name| name == old) {
            return Ok(());
        }

        let disk = self.disk.clone();
        runtime::run_blocking(move || disk.remove_file(old)).await
    }

    fn create_empty_file(&self, file_index: usize) -> Result<WatermarkFile, DiskFailed> {
        let file = self.disk.open_file(FILE_NAMES[file_index])?;
        file.truncate(0)?;
        Ok(WatermarkFile { file_index, file, length: 0 })
    }
}

impl WrittenMarks {
    /// Appends a watermark with the next number.
    fn append_with_next_number(&mut self, mark: DurableWatermark) -> Result<(), DiskFailed> {
        let mark = DurableWatermark { number: self.mark.map_or(1, |last| last.number + 1), ..mark };
        if let Some(watermark_file) = &mut self.watermark_file {
            watermark_file.file.append(&mark.to_bytes())?;
            watermark_file.length += WATERMARK_BYTES;
            self.mark = Some(mark);
            self.synced = false;
        }
        Ok(())
    }

    async fn sync(&mut self) -> Result<(), DiskFailed> {
        if let Some(watermark_file) = self.watermark_file.as_ref().filter(|_| !self.synced) {
            watermark_file.file.sync().await?;
            self.synced = true;
        }
        Ok(())
    }
}

/// Compares the data found at startup with the watermark. `identity` is `None` if the folder is new.
pub(crate) fn check_disk_against_watermark(
    identity: Option<&FolderIdentity>,
    mark: Option<DurableWatermark>,
    held: LogProgress,
) -> Result<(), StartFailed> {
    if mutation!(MarkNotRead) {
        return Ok(());
    }

    let (mark, starts) = match (identity, mark) {
        (None, None) => return Ok(()),
        (None, Some(mark)) if mark.is_blank() => return Ok(()), // the first start was interrupted
        (None, Some(_)) => {
            return Err(StartFailed::Damaged("its tables are missing, but its watermark files exist".into()));
        }
        (Some(_), None) => return Err(StartFailed::Damaged("the log's watermark files (mark-*) are missing".into())),
        (Some(identity), Some(mark)) if mark.disk != identity.disk => {
            return Err(StartFailed::Damaged("the watermark files (mark-*) belong to another disk".into()));
        }
        (Some(identity), Some(mark)) => (mark, identity.incarnation),
    };

    let start = (mark.incarnation > starts).then_some(RollbackLoss::Start { held: starts, known: mark.incarnation });
    match start.or(find_vote_loss(held.vote, mark.vote)).or(find_log_loss(held.last, mark.last)) {
        Some(lost) => Err(StartFailed::RolledBack(DiskRollback { known_by: None, lost })),
        None => Ok(()),
    }
}

fn read_watermark_file(file: &dyn AppendFile, name: &str) -> Result<WatermarkScan, StartFailed> {
    let bytes = file.read_at(0, FILE_BYTES_MAX + 2 * WATERMARK_BYTES).map_err(StartFailed::Disk)?;
    parse_watermarks(&bytes)
        .ok_or_else(|| StartFailed::Damaged(format!("the watermarks in the file {name} cannot be decoded")))
}

/// Parses a watermark file. Returns `None` if the file is damaged: all watermarks except the last must be readable, and must have
/// consecutive numbers.
fn parse_watermarks(bytes: &[u8]) -> Option<WatermarkScan> {
    if bytes.len() > FILE_BYTES_MAX + WATERMARK_BYTES {
        return None;
    }

    let mut last = None::<DurableWatermark>;
    let mut whole = 0;
    for piece in bytes.chunks(WATERMARK_BYTES) {
        let Ok(mark) = DurableWatermark::from_bytes(piece) else { break };
        if last.is_some_and(|last| last.number + 1 != mark.number) {
            break;
        }
        last = Some(mark);
        whole += 1;
    }

    let torn = bytes.len() - whole * WATERMARK_BYTES;
    if torn > WATERMARK_BYTES {
        return None;
    }
    if torn > 0 {
        tracing::warn!(torn, "the log's last watermark is incomplete, and is ignored");
    }

    Some(WatermarkScan { last, count: whole })
}

#[cfg(test)]
mod tests;
