//! A disk that applies its writes one after another, like RocksDB. It records whether each compaction could remove the old log.

use super::MemoryDisk;
use claviger_env::disk::{
    AppendFile, Batch, BoxFuture, CompactionFailed, Disk, DiskChange, DiskFailed, DiskReader, KeyValue, Space,
};
use claviger_env::runtime;
use futures_util::FutureExt;
use futures_util::future::Shared;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;

const WRITE_TIME: Duration = Duration::from_millis(30);
pub const PURGE_TIME: Duration = Duration::from_secs(1);
/// The log entry that stands for the old keys.
const OLD_ENTRY: [u8; 8] = 1_u64.to_be_bytes();

#[derive(Clone)]
pub(super) struct QueuedDisk(Arc<QueuedState>);

struct QueuedState {
    disk: Arc<MemoryDisk>,
    last_write: Mutex<Shared<BoxFuture<'static, Result<(), DiskFailed>>>>,
    views: Mutex<Vec<Weak<dyn DiskReader>>>,
    compactions: Mutex<Vec<bool>>,
    purge_began: Notify,
}

impl QueuedDisk {
    pub fn new(disk: Arc<MemoryDisk>) -> QueuedDisk {
        let last_write = Mutex::new(async { Ok(()) }.boxed().shared());
        QueuedDisk(Arc::new(QueuedState {
            disk,
            last_write,
            views: Mutex::default(),
            compactions: Mutex::default(),
            purge_began: Notify::new(),
        }))
    }

    pub async fn wait_for_purge(&self) {
        self.0.purge_began.notified().await;
    }

    /// For each compaction so far, whether the disk or a pinned view still had the old log.
    pub fn compactions_with_old_log(&self) -> Vec<bool> {
        self.0.compactions.lock().clone()
    }
}

impl DiskReader for QueuedDisk {
    fn read(&self, space: Space, key: &[u8]) -> Result<Option<bytes::Bytes>, DiskFailed> {
        self.0.disk.read(space, key)
    }
    fn scan(&self, space: Space, from: &[u8], to: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>, DiskFailed> {
        self.0.disk.scan(space, from, to, limit)
    }
}

impl Disk for QueuedDisk {
    fn write(&self, batch: Batch) -> BoxFuture<'static, Result<(), DiskFailed>> {
        let is_purge = batch.0.iter().any(|change| matches!(change, DiskChange::DeleteRange(Space::Log, ..)));
        if is_purge {
            self.0.purge_began.notify_one();
        }
        let mut last_write = self.0.last_write.lock();
        let earlier = last_write.clone();
        let disk = self.0.disk.clone();
        let write = async move {
            earlier.await?;
            runtime::sleep(if is_purge { PURGE_TIME } else { WRITE_TIME }).await;
            disk.write(batch).await
        };
        *last_write = write.boxed().shared();
        runtime::spawn(last_write.clone());
        last_write.clone().boxed()
    }
    fn pin_view(&self) -> Arc<dyn DiskReader> {
        let view = self.0.disk.pin_view();
        self.0.views.lock().push(Arc::downgrade(&view));
        view
    }
    fn compact(&self) -> BoxFuture<'static, Result<(), CompactionFailed>> {
        let views: Vec<_> =
            self.0.views.lock().iter().filter_map(Weak::upgrade).chain([self.0.disk.pin_view()]).collect();
        self.0.compactions.lock().push(views.iter().any(|view| view.read(Space::Log, &OLD_ENTRY).unwrap().is_some()));
        self.0.disk.compact()
    }
    fn open_file(&self, name: &str) -> Result<Arc<dyn AppendFile>, DiskFailed> {
        self.0.disk.open_file(name)
    }
    fn list_files(&self) -> Result<Vec<String>, DiskFailed> {
        self.0.disk.list_files()
    }
    fn remove_file(&self, name: &str) -> Result<(), DiskFailed> {
        self.0.disk.remove_file(name)
    }
}
