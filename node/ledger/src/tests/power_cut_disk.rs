//! A disk whose power is cut before one of its writes. Nothing is written from then on, and data that was not synced may be lost.

use super::MemoryDisk;
use claviger_env::disk::{AppendFile, Batch, BoxFuture, Disk, DiskFailed, DiskReader, KeyValue, Space};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

/// The disk, and how many writes it still takes.
#[derive(Clone)]
pub(super) struct PowerCutDisk(Arc<PowerCutState>);

struct PowerCutState {
    disk: Arc<MemoryDisk>,
    writes_left: AtomicI64,
    /// Length of each file at its last sync.
    synced: Mutex<BTreeMap<String, u64>>,
}

impl PowerCutDisk {
    /// A disk that takes `writes_left` more writes, appends and syncs.
    pub fn new(disk: Arc<MemoryDisk>, writes_left: i64) -> PowerCutDisk {
        PowerCutDisk(Arc::new(PowerCutState {
            disk,
            writes_left: AtomicI64::new(writes_left),
            synced: Mutex::default(),
        }))
    }

    /// From now on, the disk takes `writes_left` more.
    pub fn set_writes_left(&self, writes_left: i64) {
        self.0.writes_left.store(writes_left, Ordering::SeqCst);
    }

    /// True if the power was cut.
    pub fn is_power_cut(&self) -> bool {
        self.0.writes_left.load(Ordering::SeqCst) < 0
    }

    /// Removes what was appended but not synced.
    pub fn discard_unsynced_appends(&self) {
        let files = self.0.disk.files.lock();
        for (name, synced) in &*self.0.synced.lock() {
            if let Some(file) = files.get(name) {
                file.bytes.lock().truncate(*synced as usize);
            }
        }
    }

    fn count_write_or_fail_if_cut(&self) -> Result<(), DiskFailed> {
        let writes_left = self.0.writes_left.fetch_sub(1, Ordering::SeqCst);
        let cut = DiskFailed { operation: "writing", cause: "the power is cut".into() };
        if writes_left > 0 { Ok(()) } else { Err(cut) }
    }
}

impl DiskReader for PowerCutDisk {
    fn read(&self, space: Space, key: &[u8]) -> Result<Option<bytes::Bytes>, DiskFailed> {
        self.0.disk.read(space, key)
    }
    fn scan(&self, space: Space, from: &[u8], to: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>, DiskFailed> {
        self.0.disk.scan(space, from, to, limit)
    }
}

impl Disk for PowerCutDisk {
    fn write(&self, batch: Batch) -> BoxFuture<'static, Result<(), DiskFailed>> {
        match self.count_write_or_fail_if_cut() {
            Ok(()) => self.0.disk.write(batch),
            Err(cut) => Box::pin(async { Err(cut) }),
        }
    }
    fn pin_view(&self) -> Arc<dyn DiskReader> {
        self.0.disk.pin_view()
    }
    fn open_file(&self, name: &str) -> Result<Arc<dyn AppendFile>, DiskFailed> {
        let file = self.0.disk.open_file(name)?;
        self.0.synced.lock().entry(name.to_owned()).or_insert(file.len()?);
        Ok(Arc::new(PowerCutFile { disk: self.clone(), name: name.to_owned(), file }))
    }
    fn list_files(&self) -> Result<Vec<String>, DiskFailed> {
        self.0.disk.list_files()
    }
    fn remove_file(&self, name: &str) -> Result<(), DiskFailed> {
        self.count_write_or_fail_if_cut()?;
        self.0.disk.remove_file(name)
    }
}

struct PowerCutFile {
    disk: PowerCutDisk,
    name: String,
    file: Arc<dyn AppendFile>,
}

impl AppendFile for PowerCutFile {
    fn append(&self, bytes: &[u8]) -> Result<(), DiskFailed> {
        self.disk.count_write_or_fail_if_cut()?;
        self.file.append(bytes)
    }
    fn sync(&self) -> BoxFuture<'static, Result<(), DiskFailed>> {
        if let Err(cut) = self.disk.count_write_or_fail_if_cut() {
            return Box::pin(async { Err(cut) });
        }
        let length = self.file.len().unwrap_or(0);
        self.disk.0.synced.lock().insert(self.name.clone(), length);
        self.file.sync()
    }
    fn len(&self) -> Result<u64, DiskFailed> {
        self.file.len()
    }
    fn read_at(&self, offset: u64, count: usize) -> Result<Vec<u8>, DiskFailed> {
        self.file.read_at(offset, count)
    }
    fn truncate(&self, length: u64) -> Result<(), DiskFailed> {
        self.disk.count_write_or_fail_if_cut()?;
        self.file.truncate(length)
    }
}
