//! Simulated append-only files. Each tracks how much of it is synced, and whether its directory entry is durable.

use super::{IO_ERROR, NO_SPACE, SimDisk, disk_error};
use claviger_env::disk::{AppendFile, BoxFuture, DiskFailed};
use claviger_env::runtime;
use std::sync::Arc;

pub(crate) const AUDIT_FILE_PREFIX: &str = "audit-";

#[derive(Default)]
pub(super) struct SimFileState {
    pub(super) bytes: Vec<u8>,
    pub(super) synced: usize,
    /// True if the file is certain to exist after a crash: it was synced once, or has survived one.
    pub(super) is_linked: bool,
    /// Set when a sync fails, until the next crash. The file's contents are then unknown, and a second sync would prove
    /// nothing.
    sync_error: Option<DiskFailed>,
    /// Each open handle holds a clone.
    open_handles: Arc<()>,
}

impl SimFileState {
    /// A file whose contents are all durable.
    pub(super) fn new_durable(bytes: &[u8]) -> SimFileState {
        SimFileState { bytes: bytes.to_vec(), synced: bytes.len(), is_linked: true, ..SimFileState::default() }
    }

    /// True if a handle to the file is open.
    pub(super) fn is_open(&self) -> bool {
        Arc::strong_count(&self.open_handles) > 1
    }

    fn check_no_earlier_sync_error(&self) -> Result<(), DiskFailed> {
        self.sync_error.clone().map_or(Ok(()), Err)
    }

    fn has_unsynced_before(&self, length: usize) -> bool {
        length.min(self.bytes.len()) > self.synced
    }

    fn make_durable(&mut self, length: usize) {
        self.synced = self.synced.max(length.min(self.bytes.len()));
        self.is_linked = true;
    }

    /// Simulates a power cut: only `kept` bytes of the unsynced tail survive, so the last write may be torn.
    pub(super) fn truncate_unsynced_tail(&mut self, kept: usize) {
        self.bytes.truncate(self.synced + kept);
        (self.synced, self.is_linked, self.sync_error) = (self.bytes.len(), true, None);
        self.open_handles = Arc::default();
    }
}

pub(super) struct SimFile {
    disk: SimDisk,
    name: String,
    _open_handle: Arc<()>,
}

impl SimFile {
    pub(super) fn new(disk: SimDisk, name: &str) -> SimFile {
        let open_handles = disk.storage.lock().files.entry(name.to_owned()).or_default().open_handles.clone();
        SimFile { disk, name: name.to_owned(), _open_handle: open_handles }
    }

    fn with_state<R>(&self, doing: &'static str, f: impl FnOnce(&mut SimFileState) -> R) -> Result<R, DiskFailed> {
        let mut storage = self.disk.storage.lock();
        storage.files.get_mut(&self.name).map(f).ok_or_else(|| disk_error(doing, "the file was removed"))
    }

    /// Makes the first `length` bytes durable, or marks the file as failed.
    fn make_durable_or_inject_error(&self, length: usize) -> Result<(), DiskFailed> {
        let mut storage = self.disk.storage.lock();
        let (full, fails) = (storage.full, storage.fail_next);
        let file = storage.files.get_mut(&self.name).ok_or_else(|| disk_error(SYNCING, "the file was removed"))?;
        file.check_no_earlier_sync_error()?;
        let error = match (full && file.has_unsynced_before(length), fails) {
            (true, _) => disk_error(SYNCING, NO_SPACE),
            (false, true) => disk_error(SYNCING, IO_ERROR),
            (false, false) => {
                file.make_durable(length);
                return Ok(());
            }
        };
        // The data may have reached the disk although the sync failed.
        if error.cause == IO_ERROR && self.disk.prngs.failure.is_true_once_in(2) {
            file.make_durable(length);
        }
        file.sync_error = Some(error.clone());
        storage.fail_next &= error.cause != IO_ERROR;
        self.disk.log_disk_failure(&error);
        Err(error)
    }
}

impl AppendFile for SimFile {
    fn append(&self, bytes: &[u8]) -> Result<(), DiskFailed> {
        let full = self.disk.storage.lock().full;
        self.with_state(APPENDING, |file| {
            file.check_no_earlier_sync_error()?;
            if full && !bytes.is_empty() {
                return Err(disk_error(APPENDING, NO_SPACE));
            }
            file.bytes.extend_from_slice(bytes);
            Ok(())
        })?
    }

    fn sync(&self) -> BoxFuture<'static, Result<(), DiskFailed>> {
        let latency = self.disk.random_latency();
        let file = SimFile::new(self.disk.clone(), &self.name);
        let length = self.with_state(SYNCING, |file| file.bytes.len());
        Box::pin(async move {
            let length = length?;
            runtime::sleep(latency).await;
            file.disk.wait_while_hung().await;
            file.make_durable_or_inject_error(length)
        })
    }

    fn len(&self) -> Result<u64, DiskFailed> {
        self.with_state("measuring a file", |file| file.bytes.len() as u64)
    }

    fn read_at(&self, offset: u64, count: usize) -> Result<Vec<u8>, DiskFailed> {
        self.with_state("reading a file", |file| {
            let from = (offset as usize).min(file.bytes.len());
            let to = from.saturating_add(count).min(file.bytes.len());
            file.bytes[from..to].to_vec()
        })
    }

    fn truncate(&self, length: u64) -> Result<(), DiskFailed> {
        self.with_state("cutting a file", |file| {
            file.check_no_earlier_sync_error()?;
            file.bytes.truncate(length as usize);
            file.synced = file.synced.min(file.bytes.len());
            Ok(())
        })?
    }
}

const APPENDING: &str = "appending to a file";
const SYNCING: &str = "syncing a file";
