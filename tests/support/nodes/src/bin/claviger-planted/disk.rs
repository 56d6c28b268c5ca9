//! A disk that acknowledges a batch before it is durable. The batch is readable at once and reaches the real disk a
//! little later, like the periodic sync option of many databases. Append-only files are not affected.

use bytes::Bytes;
use claviger_env::disk::{AppendFile, Batch, BoxFuture, Disk, DiskChange, DiskFailed, DiskReader, KeyValue, Space};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How long a batch that was acknowledged may wait for its sync.
const SYNC_EVERY: Duration = Duration::from_millis(50);

/// The node's real disk, and the acknowledged writes that have not reached it.
pub struct DelayedSyncDisk {
    inner: Arc<dyn Disk>,
    pending: Arc<Mutex<PendingWrites>>,
}

/// Acknowledged writes that have not reached the real disk.
#[derive(Default)]
struct PendingWrites {
    batches: Vec<Batch>,
    written: u64,
    changes: PendingChanges,
}

/// The newest value of each key that changed (nothing for a removal), and the number of the batch that brought it.
type PendingChanges = BTreeMap<(Space, Bytes), (u64, Option<Bytes>)>;

impl DelayedSyncDisk {
    /// Wraps a disk. Must be called inside the node's runtime.
    pub fn wrap(inner: Arc<dyn Disk>) -> Arc<dyn Disk> {
        let pending = Arc::new(Mutex::new(PendingWrites::default()));
        tokio::spawn(flush_periodically(inner.clone(), pending.clone()));
        Arc::new(DelayedSyncDisk { inner, pending })
    }

    fn queue_batch_for_later_sync(&self, batch: Batch) -> Result<(), DiskFailed> {
        let mut pending = lock(&self.pending);
        pending.written += 1;
        let number = pending.written;
        for change in &batch.0 {
            match change {
                DiskChange::Put(space, key, value) => {
                    pending.changes.insert((*space, key.clone()), (number, Some(value.clone())));
                }
                DiskChange::Delete(space, key) => _ = pending.changes.insert((*space, key.clone()), (number, None)),
                DiskChange::DeleteRange(space, from, to) => {
                    for (key, _) in
                        scan_with_changes(&*self.inner, &pending.changes, *space, from, Some(to), usize::MAX)?
                    {
                        pending.changes.insert((*space, key), (number, None));
                    }
                }
            }
        }
        pending.batches.push(batch);
        Ok(())
    }
}

/// Writes the pending batches periodically. If a write fails, the real disk's own hook ends the process.
async fn flush_periodically(inner: Arc<dyn Disk>, pending: Arc<Mutex<PendingWrites>>) {
    loop {
        tokio::time::sleep(SYNC_EVERY).await;
        let (batches, upto) = {
            let mut pending = lock(&pending);
            (std::mem::take(&mut pending.batches), pending.written)
        };
        // All are queued before the first is awaited, so that they share a sync.
        let writes: Vec<_> = batches.into_iter().map(|batch| inner.write(batch)).collect();
        for write in writes {
            if write.await.is_err() {
                return;
            }
        }
        lock(&pending).changes.retain(|_, (number, _)| *number > upto);
    }
}

impl DiskReader for DelayedSyncDisk {
    fn read(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, DiskFailed> {
        read_with_changes(&*self.inner, &lock(&self.pending).changes, space, key)
    }

    fn scan(&self, space: Space, from: &[u8], to: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>, DiskFailed> {
        scan_with_changes(&*self.inner, &lock(&self.pending).changes, space, from, to, limit)
    }
}

impl Disk for DelayedSyncDisk {
    fn write(&self, batch: Batch) -> BoxFuture<'static, Result<(), DiskFailed>> {
        let done = self.queue_batch_for_later_sync(batch);
        Box::pin(async move { done })
    }

    fn pin_view(&self) -> Arc<dyn DiskReader> {
        let pending = lock(&self.pending);
        Arc::new(DelayedSyncView { inner: self.inner.pin_view(), changes: pending.changes.clone() })
    }

    fn open_file(&self, name: &str) -> Result<Arc<dyn AppendFile>, DiskFailed> {
        self.inner.open_file(name)
    }

    fn list_files(&self) -> Result<Vec<String>, DiskFailed> {
        self.inner.list_files()
    }

    fn remove_file(&self, name: &str) -> Result<(), DiskFailed> {
        self.inner.remove_file(name)
    }
}

/// A point-in-time view of the real disk and the pending changes.
struct DelayedSyncView {
    inner: Arc<dyn DiskReader>,
    changes: PendingChanges,
}

impl DiskReader for DelayedSyncView {
    fn read(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, DiskFailed> {
        read_with_changes(&*self.inner, &self.changes, space, key)
    }

    fn scan(&self, space: Space, from: &[u8], to: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>, DiskFailed> {
        scan_with_changes(&*self.inner, &self.changes, space, from, to, limit)
    }
}

fn read_with_changes(
    inner: &dyn DiskReader,
    changes: &PendingChanges,
    space: Space,
    key: &[u8],
) -> Result<Option<Bytes>, DiskFailed> {
    match changes.get(&(space, Bytes::copy_from_slice(key))) {
        Some((_, value)) => Ok(value.clone()),
        None => inner.read(space, key),
    }
}

/// Scans `inner` with `changes` applied. Reads one extra pair per change, because each change may delete one.
fn scan_with_changes(
    inner: &dyn DiskReader,
    changes: &PendingChanges,
    space: Space,
    from: &[u8],
    to: Option<&[u8]>,
    limit: usize,
) -> Result<Vec<KeyValue>, DiskFailed> {
    let here = |key: &(Space, Bytes)| key.0 == space && to.is_none_or(|to| key.1 < to);
    let begin = (space, Bytes::copy_from_slice(from));
    let changed: Vec<_> = changes.range(begin..).take_while(|(key, _)| here(key)).collect();
    let mut pairs: BTreeMap<Bytes, Bytes> =
        inner.scan(space, from, to, limit.saturating_add(changed.len()))?.into_iter().collect();
    for ((_, key), (_, value)) in changed {
        match value {
            Some(value) => _ = pairs.insert(key.clone(), value.clone()),
            None => _ = pairs.remove(key),
        }
    }
    Ok(pairs.into_iter().take(limit).collect())
}

/// Ignores poisoning: the guarded data is consistent after every step.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
