//! Holds the state machine's batches in memory, so that they can share a disk sync with the next write to the log. This is safe because
//! Raft's log already holds their entries, which are applied again after a crash.
//!
//! A held batch is readable at once, and goes to the disk as the first part of the next write of any kind. So the disk still gets all
//! changes in their order, in synced batches, and a crash loses only the newest held ones.

use crate::timers::HELD_MAX;
use crate::{FatalError, HaltHandle};
use bytes::Bytes;
use claviger_core::mutation;
use claviger_env::disk::{
    AppendFile, Batch, BoxFuture, CompactionFailed, Disk, DiskChange, DiskFailed, DiskReader, KeyValue, Space,
};
use claviger_env::runtime::{self, Instant};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;

/// Maximum number of batches in memory. The limit is low because each read must search all of them.
const LAYERS_MAX: usize = 4;

/// The changes of one batch. `None` deletes the key.
type Layer = BTreeMap<(Space, Bytes), Option<Bytes>>;

pub(crate) struct WriteBehindDisk {
    disk: Arc<dyn Disk>,
    layers: Arc<Mutex<Layers>>,
    held_notify: Notify,
    /// Each pinned view holds a clone of this token, so its reference count shows whether those views still exist.
    view_token: Mutex<Arc<()>>,
}

/// The views that were pinned during one period. The disk keeps all values that these views show.
pub(crate) struct PinnedViews(Weak<()>);

impl PinnedViews {
    pub fn are_released(&self) -> bool {
        self.0.strong_count() == 0
    }
}

/// The batches that the disk has not confirmed yet, oldest first. They are numbered from 0.
#[derive(Default)]
struct Layers {
    unconfirmed: Vec<Arc<Layer>>,
    /// Sequence number of the first batch in `unconfirmed`.
    first: usize,
    /// Sequence number of the first batch that has not been passed to the disk yet.
    first_held: usize,
    /// When the batch `first_held` arrived.
    held_since: Option<Instant>,
}

impl WriteBehindDisk {
    pub fn new(disk: Arc<dyn Disk>) -> WriteBehindDisk {
        WriteBehindDisk { disk, layers: Arc::default(), held_notify: Notify::new(), view_token: Mutex::default() }
    }

    /// The views that were pinned since the last call.
    pub fn take_pinned_views(&self) -> PinnedViews {
        PinnedViews(Arc::downgrade(&std::mem::take(&mut *self.view_token.lock())))
    }

    /// Makes `batch` readable now, and durable with the next write. If too many batches are in memory, returns the batch, and the
    /// caller must write it. Do not call this while a write of the same keys is in flight.
    ///
    /// # Panics
    /// If the batch deletes a range.
    pub fn try_hold(&self, batch: Batch) -> Result<(), Batch> {
        if self.layers.lock().unconfirmed.len() >= LAYERS_MAX {
            return Err(batch);
        }

        let mut layer = Layer::new();
        for change in batch.0 {
            match change {
                DiskChange::Put(space, key, value) => layer.insert((space, key), Some(value)),
                DiskChange::Delete(space, key) => layer.insert((space, key), None),
                DiskChange::DeleteRange(..) => panic!("the state machine deletes no ranges"),
            };
        }

        let mut layers = self.layers.lock();
        layers.unconfirmed.push(Arc::new(layer));
        layers.held_since.get_or_insert_with(runtime::now);
        self.held_notify.notify_one();
        Ok(())
    }

    /// Writes the held batches now, if there are any.
    pub fn flush(&self) -> BoxFuture<'static, Result<(), DiskFailed>> {
        let holds_any = self.layers.lock().held_since.is_some();
        if holds_any { self.write(Batch::default()) } else { Box::pin(async { Ok(()) }) }
    }

    pub async fn flush_when_idle_forever(self: Arc<Self>, halt: HaltHandle) {
        loop {
            let held_since = self.layers.lock().held_since;
            match held_since.map(|since| (since + HELD_MAX).remaining()) {
                None => self.held_notify.notified().await,
                Some(Duration::ZERO) => {
                    if let Err(failed) = self.flush().await {
                        return halt.halt(FatalError::Disk(failed));
                    }
                }
                Some(remaining) => runtime::sleep(remaining).await,
            }
        }
    }

    fn with_layers(&self, below: Arc<dyn DiskReader>) -> LayeredView {
        LayeredView { layers: self.layers.lock().unconfirmed.clone(), below, _view_token: None }
    }
}

impl Disk for WriteBehindDisk {
    fn write(&self, batch: Batch) -> BoxFuture<'static, Result<(), DiskFailed>> {
        // Hold the lock until the disk has queued the batch, so that two writes cannot be reordered.
        let mut layers = self.layers.lock();
        if layers.unconfirmed.is_empty() {
            return self.disk.write(batch);
        }

        let held = &layers.unconfirmed[layers.first_held - layers.first..];
        let dropped = if held.len() > 1 && mutation!(HeldBatchDropped) { held.len() - 1 } else { 0 };
        let held = held[dropped..].iter().flat_map(|layer| layer.iter());
        let to_change = |((space, key), value): (&(Space, Bytes), &Option<Bytes>)| match value {
            Some(value) => DiskChange::Put(*space, key.clone(), value.clone()),
            None => DiskChange::Delete(*space, key.clone()),
        };
        let written = self.disk.write(Batch(held.map(to_change).chain(batch.0).collect()));

        let end = layers.first + layers.unconfirmed.len();
        let shared = self.layers.clone();
        layers.first_held = end;
        layers.held_since = None;

        Box::pin(async move {
            written.await?;
            let mut layers = shared.lock();
            let confirmed = end.saturating_sub(layers.first);
            layers.unconfirmed.drain(..confirmed);
            layers.first += confirmed;
            Ok(())
        })
    }

    /// Pins a view that also includes the held batches, which are not durable yet. The batches are copied before the disk is pinned, so
    /// that the view cannot miss a batch that moves from memory to disk between the two steps.
    fn pin_view(&self) -> Arc<dyn DiskReader> {
        let layers = self.layers.lock().unconfirmed.clone();
        let view_token = self.view_token.lock().clone();
        Arc::new(LayeredView { layers, below: self.disk.pin_view(), _view_token: Some(view_token) })
    }

    fn compact(&self) -> BoxFuture<'static, Result<(), CompactionFailed>> {
        let flushed = self.flush();
        let disk = self.disk.clone();
        Box::pin(async move {
            flushed.await?;
            disk.compact().await
        })
    }

    fn mark_feature_level(&self, level: u32) -> BoxFuture<'static, Result<(), DiskFailed>> {
        self.disk.mark_feature_level(level)
    }

    fn open_file(&self, name: &str) -> Result<Arc<dyn AppendFile>, DiskFailed> {
        self.disk.open_file(name)
    }

    fn open_existing_file(&self, name: &str) -> Result<Option<Arc<dyn AppendFile>>, DiskFailed> {
        self.disk.open_existing_file(name)
    }

    fn list_files(&self) -> Result<Vec<String>, DiskFailed> {
        self.disk.list_files()
    }

    fn remove_file(&self, name: &str) -> Result<(), DiskFailed> {
        self.disk.remove_file(name)
    }
}

impl DiskReader for WriteBehindDisk {
    fn read(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, DiskFailed> {
        self.with_layers(self.disk.clone()).read(space, key)
    }

    fn scan(&self, space: Space, from: &[u8], to: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>, DiskFailed> {
        self.with_layers(self.disk.clone()).scan(space, from, to, limit)
    }
}

/// A view of the disk with in-memory batches layered on top. The disk may already contain some of these batches.
struct LayeredView {
    layers: Vec<Arc<Layer>>,
    below: Arc<dyn DiskReader>,
    /// This field must be last, because fields are dropped in order, and the view must count as pinned until `below` is dropped.
    _view_token: Option<Arc<()>>,
}

impl DiskReader for LayeredView {
    fn read(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, DiskFailed> {
        let place = (space, Bytes::copy_from_slice(key));
        match self.layers.iter().rev().find_map(|layer| layer.get(&place)) {
            Some(value) => Ok(value.clone()),
            None => self.below.read(space, key),
        }
    }

    fn scan(&self, space: Space, from: &[u8], to: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>, DiskFailed> {
        let mut changes = BTreeMap::new();
        for layer in &self.layers {
            let after = layer.range((space, Bytes::copy_from_slice(from))..);
            let inside = after.take_while(|((found, key), _)| *found == space && to.is_none_or(|to| key[..] < *to));
            changes.extend(inside.map(|((_, key), value)| (key.clone(), value.clone())));
        }

        // Read one extra pair for each deletion, so that `limit` pairs remain after the deletions. This also ensures that the result
        // has no in-memory change beyond the last pair that was read from disk.
        let deletions = changes.values().filter(|value| value.is_none()).count();
        let stored = self.below.scan(space, from, to, limit.saturating_add(deletions))?;
        if changes.is_empty() {
            return Ok(stored);
        }

        let mut merged: BTreeMap<_, _> = stored.into_iter().map(|(key, value)| (key, Some(value))).collect();
        merged.append(&mut changes);
        Ok(merged.into_iter().filter_map(|(key, value)| Some((key, value?))).take(limit).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_env::memory_disk::{MemoryDisk, MemoryPairs};

    /// A few puts and deletions of twelve keys in two spaces.
    fn numbered_batch(number: u64) -> Batch {
        let mut batch = Batch::default();
        for step in 0..5 {
            let mixed = (number * 5 + step).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
            let space = [Space::Records, Space::Machine][mixed as usize % 2];
            let key = vec![(mixed / 2 % 12) as u8];
            match mixed / 24 % 3 {
                0 => batch.delete(space, key),
                _ => batch.put(space, key, mixed.to_be_bytes().to_vec()),
            };
        }
        batch
    }

    fn assert_same_content(found: &dyn DiskReader, expected: &MemoryPairs) {
        for (space, key) in [Space::Records, Space::Machine].into_iter().flat_map(|s| (0..12).map(move |k| (s, k))) {
            assert_eq!(found.read(space, &[key]), expected.read(space, &[key]));
            for (to, limit) in [(None, 1), (None, 3), (Some(&[9][..]), 2), (Some(&[9][..]), usize::MAX)] {
                assert_eq!(found.scan(space, &[key], to, limit), expected.scan(space, &[key], to, limit));
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn held_batches_are_readable_at_once_and_reach_the_disk_before_the_next_write() {
        let memory = Arc::new(MemoryDisk::default());
        let disk = WriteBehindDisk::new(memory.clone());
        let mut expected = MemoryPairs::default();
        let mut views = vec![];
        for number in 0..200 {
            let batch = numbered_batch(number);
            let stored_before = memory.pairs.lock().clone();
            expected.apply(batch.clone());
            match if number % 7 == 6 { Err(batch) } else { disk.try_hold(batch) } {
                Ok(()) => assert_same_content(&*memory, &stored_before),
                Err(batch) => {
                    disk.write(batch).await.unwrap();
                    assert_same_content(&*memory, &expected);
                }
            }
            if number % 11 == 10 {
                drop(disk.write(Batch::default()));
                assert_same_content(&*memory, &expected);
            }
            assert_same_content(&disk, &expected);
            assert!(disk.layers.lock().unconfirmed.len() <= LAYERS_MAX);
            views.push((disk.pin_view(), expected.clone()));
        }
        views.iter().for_each(|(view, then)| assert_same_content(&**view, then));
    }
}
