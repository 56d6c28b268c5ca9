//! Durable watermarks, in a small file of their own: how far log and vote are durable. A watermark is written after
//! them, so it never claims more than there is. A vote's watermark is durable before any other node learns of the vote.
//! A truncation's watermark is durable before the log is truncated. An append's watermark follows within
//! [`MARK_MS_MAX`], and no append waits for it.
//!
//! Only one watermark at a time is written and synced. So a crash can damage only the last one: if another one cannot
//! be read, the file is damaged.

use crate::rolled_back::{log_lost, vote_lost};
use crate::{Forgotten, RolledBack, StartFailed};
use claviger_core::codec::Canonical;
use claviger_core::mutation;
use claviger_core::name::DiskId;
use claviger_core::watermark::{Ballot, DurableWatermark, MARK_BYTES, Position};
use claviger_env::disk::{AppendFile, Disk, DiskFailed};
use std::sync::Arc;
use tokio::sync::Mutex;

/// Longest delay of the watermark of an append, in milliseconds, if the disk is not slower than that.
pub(crate) const MARK_MS_MAX: u64 = 250;
/// Length at which the other file is used for the next watermark, in bytes.
const FILE_BYTES_MAX: usize = 600 * MARK_BYTES;
/// One file holds the watermarks. The other one exists only during the change from one to the other.
const NAMES: [&str; 2] = ["mark-1", "mark-2"];

/// The vote and the last log position of a watermark.
pub(crate) type Reach = (Option<Ballot>, Option<Position>);

/// How urgent a watermark is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    /// The caller cannot continue without it.
    Now,
    /// If it cannot be written, a later one is enough.
    Soon,
}

pub(crate) struct WatermarkWriter {
    disk: Arc<dyn Disk>,
    found: Option<DurableWatermark>,
    book: Mutex<WrittenMarks>,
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
    place: usize,
    file: Arc<dyn AppendFile>,
    /// Length of its complete watermarks, in bytes.
    length: usize,
}

impl WatermarkWriter {
    /// Reads the files, and writes nothing.
    pub fn open(disk: Arc<dyn Disk>) -> Result<WatermarkWriter, StartFailed> {
        let names = disk.files().map_err(StartFailed::Disk)?;
        let mut newest: Option<(DurableWatermark, WatermarkFile)> = None;
        for (place, mine) in NAMES.iter().enumerate() {
            if !names.iter().any(|name| name == mine) {
                continue;
            }
            let (mark, watermark_file) = read(&*disk, place)?;
            let number = newest.as_ref().map(|(mark, _)| mark.number);
            if let Some(mark) = mark.filter(|mark| Some(mark.number) > number) {
                newest = Some((mark, watermark_file));
            }
        }
        let (found, watermark_file) = newest.unzip();
        Ok(WatermarkWriter {
            disk,
            found,
            book: Mutex::new(WrittenMarks { watermark_file, mark: found, synced: true }),
        })
    }

    /// The last watermark from before this start.
    pub fn found(&self) -> Option<DurableWatermark> {
        self.found
    }

    /// Creates the file, or removes an incomplete watermark at its end. `blank`: the tables are new, or are about to be cleared.
    pub async fn prepare(&self, disk: DiskId, blank: bool) -> Result<(), DiskFailed> {
        let mut book = self.book.lock().await;
        match &book.watermark_file {
            Some(watermark_file) => watermark_file.file.cut(watermark_file.length as u64)?,
            None => book.watermark_file = Some(self.empty(0)?),
        }
        let other = NAMES[1 - book.watermark_file.as_ref().map_or(0, |watermark_file| watermark_file.place)];
        if self.disk.files()?.iter().any(|name| name == other) {
            self.disk.remove(other)?;
        }
        if blank {
            self.add(&mut book, DurableWatermark::blank(disk))?;
        }
        self.settle(&mut book).await
    }

    /// Records the number of this node's start on the disk.
    pub async fn begin(&self, incarnation: u64, reach: Reach) -> Result<(), DiskFailed> {
        let mut book = self.book.lock().await;
        if let Some(mark) = book.mark {
            self.add(&mut book, DurableWatermark { incarnation, vote: reach.0, last: reach.1, ..mark })?;
        }
        self.settle(&mut book).await
    }

    /// Writes how far log and vote are durable. Calls `progress` when it is this watermark's turn. Returns when the
    /// watermark is durable.
    pub async fn record(&self, need: Need, reach: impl FnOnce() -> Reach + Send) -> Result<(), DiskFailed> {
        let mut book = self.book.lock().await;
        let Some(mark) = book.mark else { return Ok(()) };
        let (vote, last) = reach();
        if (vote, last) != (mark.vote, mark.last) {
            let written = self.add(&mut book, DurableWatermark { vote, last, ..mark });
            match (written, need) {
                (Ok(()), _) => {}
                (Err(failed), Need::Now) => return Err(failed),
                (Err(failed), Need::Soon) => {
                    tracing::warn!(%failed, "the mark of the log could not be written yet");
                    return Ok(());
                }
            }
        }
        self.settle(&mut book).await
    }

    fn add(&self, book: &mut WrittenMarks, mark: DurableWatermark) -> Result<(), DiskFailed> {
        self.turn_over(book)?;
        book.write(mark)
    }

    async fn settle(&self, book: &mut WrittenMarks) -> Result<(), DiskFailed> {
        book.sync().await?;
        self.drop_old(book)
    }

    /// Changes to the other file if this one is long enough.
    fn turn_over(&self, book: &mut WrittenMarks) -> Result<(), DiskFailed> {
        let Some(watermark_file) =
            book.watermark_file.as_ref().filter(|watermark_file| watermark_file.length >= FILE_BYTES_MAX)
        else {
            return Ok(());
        };
        book.watermark_file = Some(self.empty(1 - watermark_file.place)?);
        Ok(())
    }

    /// Deletes the other file as soon as this one has a durable watermark.
    fn drop_old(&self, book: &WrittenMarks) -> Result<(), DiskFailed> {
        match &book.watermark_file {
            Some(watermark_file) if watermark_file.length == MARK_BYTES => {
                let old = NAMES[1 - watermark_file.place];
                let there = self.disk.files()?.iter().any(|name| name == old);
                if there { self.disk.remove(old) } else { Ok(()) }
            }
            Some(_) | None => Ok(()),
        }
    }

    fn empty(&self, place: usize) -> Result<WatermarkFile, DiskFailed> {
        let file = self.disk.open(NAMES[place])?;
        file.cut(0)?;
        Ok(WatermarkFile { place, file, length: 0 })
    }
}

impl WrittenMarks {
    /// Appends a watermark with the next number.
    fn write(&mut self, mark: DurableWatermark) -> Result<(), DiskFailed> {
        let mark = DurableWatermark { number: self.mark.map_or(1, |last| last.number + 1), ..mark };
        if let Some(watermark_file) = &mut self.watermark_file {
            watermark_file.file.append(&mark.to_bytes())?;
            watermark_file.length += MARK_BYTES;
            (self.mark, self.synced) = (Some(mark), false);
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

/// Compares what a start has found with the watermark. `disk`: the disk's id, and how often the node has started on it.
pub(crate) fn compare(
    disk: Option<(DiskId, u64)>,
    mark: Option<DurableWatermark>,
    held: Reach,
) -> Result<(), StartFailed> {
    if mutation!(MarkNotRead) {
        return Ok(());
    }
    let (mark, starts) = match (disk, mark) {
        (None, None) => return Ok(()),
        (None, Some(mark)) if mark.is_blank() => return Ok(()), // the first start was interrupted
        (None, Some(_)) => return Err(StartFailed::Damaged("its tables are missing, but their mark exists")),
        (Some(_), None) => return Err(StartFailed::Damaged("the mark of the log is gone")),
        (Some((disk, _)), Some(mark)) if mark.disk != disk => {
            return Err(StartFailed::Damaged("the mark belongs to another disk"));
        }
        (Some((_, starts)), Some(mark)) => (mark, starts),
    };
    let start = (mark.incarnation > starts).then_some(Forgotten::Start { held: starts, known: mark.incarnation });
    let lost = start.or(vote_lost(held.0, mark.vote)).or(log_lost(held.1, mark.last));
    lost.map_or(Ok(()), |lost| Err(StartFailed::RolledBack(RolledBack { known_by: None, lost })))
}

fn read(disk: &dyn Disk, place: usize) -> Result<(Option<DurableWatermark>, WatermarkFile), StartFailed> {
    let file = disk.open(NAMES[place]).map_err(StartFailed::Disk)?;
    let bytes = file.read_at(0, FILE_BYTES_MAX + 2 * MARK_BYTES).map_err(StartFailed::Disk)?;
    let (mark, whole) = last_of(&bytes).ok_or(StartFailed::Damaged("the marks of the log"))?;
    Ok((mark, WatermarkFile { place, file, length: whole * MARK_BYTES }))
}

/// The last watermark, and how many there are. `None` if one is damaged: all except the last must be readable, with consecutive numbers.
fn last_of(bytes: &[u8]) -> Option<(Option<DurableWatermark>, usize)> {
    if bytes.len() > FILE_BYTES_MAX + MARK_BYTES {
        return None;
    }
    let (mut last, mut whole) = (None::<DurableWatermark>, 0);
    for piece in bytes.chunks(MARK_BYTES) {
        let mark = DurableWatermark::from_bytes(piece).ok();
        let follows = |mark: &DurableWatermark| last.is_none_or(|last| last.number + 1 == mark.number);
        match mark.filter(follows) {
            Some(mark) => (last, whole) = (Some(mark), whole + 1),
            None => break,
        }
    }
    let torn = bytes.len() - whole * MARK_BYTES;
    if torn > 0 && torn <= MARK_BYTES {
        tracing::warn!(torn, "the last mark of the log was written only in part, and is ignored");
    }
    (torn <= MARK_BYTES).then_some((last, whole))
}

#[cfg(test)]
mod tests;
