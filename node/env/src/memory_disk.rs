//! An in-memory disk for tests. It can be full or slow, and its compactions can fail. For all other disk faults, use the simulator's
//! disk.

use crate::disk::{
    AppendFile, Batch, BoxFuture, CompactionFailed, Disk, DiskChange, DiskFailed, DiskReader, KeyValue, Space,
};
use crate::runtime;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The keys and values of a disk.
#[derive(Clone, Default)]
pub struct MemoryPairs(pub BTreeMap<(Space, Bytes), Bytes>);

impl MemoryPairs {
    pub fn apply(&mut self, batch: Batch) {
        for change in batch.0 {
            match change {
                DiskChange::Put(space, key, value) => drop(self.0.insert((space, key), value)),
                DiskChange::Delete(space, key) => drop(self.0.remove(&(space, key))),
                DiskChange::DeleteRange(space, from, to) => {
                    self.0.retain(|(s, key), _| *s != space || *key < from || *key >= to);
                }
            }
        }
    }
}

impl DiskReader for MemoryPairs {
    fn read(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, DiskFailed> {
        Ok(self.0.get(&(space, Bytes::copy_from_slice(key))).cloned())
    }
    fn scan(&self, space: Space, from: &[u8], to: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>, DiskFailed> {
        let is_inside = |key: &Bytes| to.is_none_or(|to| key[..] < *to);
        let pairs = self.0.range((space, Bytes::copy_from_slice(from))..);
        let pairs = pairs.take_while(|((s, key), _)| *s == space && is_inside(key));
        Ok(pairs.take(limit).map(|((_, key), value)| (key.clone(), value.clone())).collect())
    }
}

/// Each batch write and each file sync takes a millisecond. The stored data is in public fields, so that a test can corrupt it.
#[derive(Default)]
pub struct MemoryDisk {
    pub pairs: Mutex<MemoryPairs>,
    pub files: Mutex<BTreeMap<String, Arc<MemoryFile>>>,
    /// If set, every compaction fails with this error.
    pub compaction_failure: Mutex<Option<CompactionFailed>>,
    is_full: Arc<AtomicBool>,
    sync_delay: Arc<Mutex<Duration>>,
}

impl MemoryDisk {
    /// A disk with only these files.
    pub fn from_files(files: BTreeMap<String, Vec<u8>>) -> MemoryDisk {
        let disk = MemoryDisk::default();
        for (name, bytes) in files {
            *disk.get_or_create_file(&name).bytes.lock() = bytes;
        }
        disk
    }

    /// Creates the file if it does not exist.
    pub fn get_or_create_file(&self, name: &str) -> Arc<MemoryFile> {
        let is_disk_full = self.is_full.clone();
        let sync_delay = self.sync_delay.clone();
        let new = || Arc::new(MemoryFile { bytes: Mutex::default(), is_disk_full, sync_delay });
        self.files.lock().entry(name.to_owned()).or_insert_with(new).clone()
    }

    /// While the disk is full, appending to a file fails.
    pub fn set_full(&self, is_full: bool) {
        self.is_full.store(is_full, Ordering::Relaxed);
    }

    /// Sets how long writes and syncs take, including those in flight. With `Duration::MAX` the disk hangs.
    pub fn set_sync_delay(&self, delay: Duration) {
        *self.sync_delay.lock() = delay;
    }

    /// The content of each file, by name.
    pub fn file_contents_by_name(&self) -> BTreeMap<String, Vec<u8>> {
        self.files.lock().iter().map(|(name, file)| (name.clone(), file.bytes.lock().clone())).collect()
    }
}

impl DiskReader for MemoryDisk {
    fn read(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, DiskFailed> {
        self.pairs.lock().read(space, key)
    }
    fn scan(&self, space: Space, from: &[u8], to: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>, DiskFailed> {
        self.pairs.lock().scan(space, from, to, limit)
    }
}

impl Disk for MemoryDisk {
    fn write(&self, batch: Batch) -> BoxFuture<'static, Result<(), DiskFailed>> {
        self.pairs.lock().apply(batch);
        Box::pin(sleep_for_sync_latency(self.sync_delay.clone()))
    }
    fn pin_view(&self) -> Arc<dyn DiskReader> {
        Arc::new(self.pairs.lock().clone())
    }
    fn compact(&self) -> BoxFuture<'static, Result<(), CompactionFailed>> {
        Box::pin(std::future::ready(self.compaction_failure.lock().clone().map_or(Ok(()), Err)))
    }
    fn open_file(&self, name: &str) -> Result<Arc<dyn AppendFile>, DiskFailed> {
        Ok(self.get_or_create_file(name))
    }
    fn list_files(&self) -> Result<Vec<String>, DiskFailed> {
        Ok(self.files.lock().keys().cloned().collect())
    }
    fn remove_file(&self, name: &str) -> Result<(), DiskFailed> {
        let removed = self.files.lock().remove(name);
        assert!(removed.is_none_or(|file| Arc::strong_count(&file) == 1), "{name} is removed while it is open");
        Ok(())
    }
}

pub struct MemoryFile {
    pub bytes: Mutex<Vec<u8>>,
    is_disk_full: Arc<AtomicBool>,
    sync_delay: Arc<Mutex<Duration>>,
}

impl AppendFile for MemoryFile {
    fn append(&self, bytes: &[u8]) -> Result<(), DiskFailed> {
        if self.is_disk_full.load(Ordering::Relaxed) {
            return Err(DiskFailed { operation: "appending", cause: "no room".into() });
        }
        self.bytes.lock().extend_from_slice(bytes);
        Ok(())
    }
    fn sync(&self) -> BoxFuture<'static, Result<(), DiskFailed>> {
        Box::pin(sleep_for_sync_latency(self.sync_delay.clone()))
    }
    fn len(&self) -> Result<u64, DiskFailed> {
        Ok(self.bytes.lock().len() as u64)
    }
    fn read_at(&self, offset: u64, count: usize) -> Result<Vec<u8>, DiskFailed> {
        let bytes = self.bytes.lock();
        let rest = bytes.get(offset as usize..).unwrap_or_default();
        Ok(rest[..count.min(rest.len())].to_vec())
    }
    fn truncate(&self, length: u64) -> Result<(), DiskFailed> {
        self.bytes.lock().truncate(length as usize);
        Ok(())
    }
}

async fn sleep_for_sync_latency(delay: Arc<Mutex<Duration>>) -> Result<(), DiskFailed> {
    let began = runtime::now();
    runtime::sleep(Duration::from_millis(1)).await;
    let is_delayed = || runtime::now() - began < *delay.lock();
    while is_delayed() {
        runtime::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}
