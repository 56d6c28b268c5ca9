//! A simulated disk that guarantees only what the `Disk` trait promises. Unsynced data may be lost in a crash, writes
//! and syncs may fail, the disk may be full, slow or hung, compactions may fail, and its contents may be corrupted
//! while the node is down.
//!
//! Must not contain: anything that tells a node that it is simulated. The checkers read the disk through `faults`.

mod compaction;
mod faults;
mod files;
mod storage;

pub use compaction::RemovalClaim;
pub use faults::{DiskCorruption, DiskImage, RollbackScope, SyncedFile};
pub(crate) use files::AUDIT_FILE_PREFIX;

use crate::prng::Prng;
use crate::trace::Trace;
use bytes::Bytes;
use claviger_env::disk::{
    AppendFile, Batch, BoxFuture, CompactionFailed, Disk, DiskFailed, DiskReader, KeyValue, Space,
};
use claviger_env::runtime;
use files::SimFile;
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use storage::DiskStorage;
use tokio::sync::oneshot;

/// A disk that outlives the processes of its node. Clones share the same disk.
#[derive(Clone)]
pub struct SimDisk {
    storage: Arc<Mutex<DiskStorage>>,
    prngs: Arc<DiskPrngs>,
    trace: Arc<Trace>,
    durability: DiskDurability,
}

/// Whether the disk acknowledges a batch only once it is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskDurability {
    /// An acknowledged batch is durable, as the `Disk` trait requires.
    Honest,
    /// A planted bug: a batch is visible and acknowledged some time before it is durable.
    Lying,
}

/// The disk's latency and stalls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskFaultOptions {
    /// How long a batch or a sync takes, in microseconds.
    pub latency_us: Range<u64>,
    /// One write in this many stalls for up to `stall_us_max`. 0 means never.
    pub stall_once_in: u64,
    /// The longest stall, in microseconds.
    pub stall_us_max: u64,
}

impl Default for DiskFaultOptions {
    fn default() -> Self {
        DiskFaultOptions { latency_us: 50..4_000, stall_once_in: 50, stall_us_max: 40_000 }
    }
}

/// One generator for each kind of disk fault, so that disabling one kind does not shift the others.
struct DiskPrngs {
    latency: Prng,
    crash: Prng,
    failure: Prng,
    damage: Prng,
}

impl DiskPrngs {
    fn new(seed: u64) -> DiskPrngs {
        let prng = |purpose| Prng::new(seed, purpose);
        DiskPrngs {
            latency: prng("disk latency"),
            crash: prng("disk crash"),
            failure: prng("disk failure"),
            damage: prng("disk damage"),
        }
    }
}

impl SimDisk {
    /// An empty disk, seeded from the trace's generator.
    pub fn new(trace: Arc<Trace>, durability: DiskDurability) -> Self {
        let seed = trace.random_in_range(0..u64::MAX);
        SimDisk { durability, ..SimDisk::with_seed(trace, seed) }
    }

    /// An empty disk that does not lie, with the given seed.
    pub fn with_seed(trace: Arc<Trace>, seed: u64) -> Self {
        SimDisk {
            storage: Arc::default(),
            prngs: Arc::new(DiskPrngs::new(seed)),
            trace,
            durability: DiskDurability::Honest,
        }
    }

    /// Sets latency and stalls, from the next write on.
    pub fn set_latency_and_stalls(&self, fault_options: DiskFaultOptions) {
        self.storage.lock().fault_options = fault_options;
    }

    /// Adds a fixed latency, in microseconds, to every batch and sync, on top of the fault options. This models a disk
    /// that is always slow.
    pub fn set_extra_latency(&self, us: u64) {
        self.storage.lock().extra_latency_us = us;
    }

    /// Completes when the disk does not hang.
    async fn wait_while_hung(&self) {
        while self.storage.lock().hung {
            runtime::sleep(HANG_POLL_INTERVAL).await;
        }
    }

    /// Applies and acknowledges a batch at once, but makes it durable only 100 to 900 ms later.
    fn acknowledge_before_durable(&self, write: u64) -> BoxFuture<'static, Result<(), DiskFailed>> {
        let (storage, lag) = (self.storage.clone(), self.prngs.latency.in_range(100..900));
        let (version, result) = {
            let mut storage = storage.lock();
            let result = self.apply_queued_writes_up_to(&mut storage, write);
            (storage.version, result)
        };
        runtime::spawn(async move {
            runtime::sleep(Duration::from_millis(lag)).await;
            let mut storage = storage.lock();
            storage.durable_version = storage.durable_version.max(version.min(storage.version));
        });
        Box::pin(async { result })
    }

    /// Applies all queued batches up to number `write`, and returns the result of that one.
    fn apply_queued_writes_up_to(&self, storage: &mut DiskStorage, write: u64) -> Result<(), DiskFailed> {
        let failure = storage.apply_queued_batches_up_to(write);
        if let Some(error) = failure {
            self.log_disk_failure(&error);
        }
        storage.result_of_write(write)
    }

    /// Adds a disk failure to the trace.
    fn log_disk_failure(&self, error: &DiskFailed) {
        self.trace.add_line(runtime::current_context().map_or(0, |node| node.id()), &error.to_string());
    }

    fn random_latency(&self) -> Duration {
        let (fault_options, extra_us) = {
            let storage = self.storage.lock();
            (storage.fault_options.clone(), storage.extra_latency_us)
        };
        let prng = &self.prngs.latency;
        let stall = if prng.is_true_once_in(fault_options.stall_once_in) {
            prng.in_range(0..fault_options.stall_us_max + 1)
        } else {
            0
        };
        let Range { start, end } = fault_options.latency_us;
        Duration::from_micros(prng.in_range(start..end.max(start + 1)) + stall + extra_us)
    }
}

impl DiskReader for SimDisk {
    fn read(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, DiskFailed> {
        self.storage.lock().read(LATEST_VERSION, space, key)
    }

    fn scan(&self, space: Space, from: &[u8], to: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>, DiskFailed> {
        self.storage.lock().scan(LATEST_VERSION, space, from, to, limit)
    }
}

impl Disk for SimDisk {
    fn write(&self, batch: Batch) -> BoxFuture<'static, Result<(), DiskFailed>> {
        let latency = self.random_latency();
        let write = self.storage.lock().enqueue_batch(batch);
        if self.durability == DiskDurability::Lying {
            return self.acknowledge_before_durable(write);
        }
        let (disk, (tx, rx)) = (self.clone(), oneshot::channel());
        runtime::spawn(async move {
            runtime::sleep(latency).await;
            disk.wait_while_hung().await;
            let mut storage = disk.storage.lock();
            let result = disk.apply_queued_writes_up_to(&mut storage, write);
            storage.durable_version = storage.version;
            // The send fails if the caller has dropped the future.
            let _ = tx.send(result);
        });
        Box::pin(async { rx.await.unwrap_or_else(|_| Err(disk_error("writing", "the node is gone"))) })
    }

    fn pin_view(&self) -> Arc<dyn DiskReader> {
        let mut storage = self.storage.lock();
        let version = storage.pin_current_version();
        Arc::new(PinnedDiskView { storage: self.storage.clone(), version, _pin: storage.compaction.pin(version) })
    }

    fn compact(&self) -> BoxFuture<'static, Result<(), CompactionFailed>> {
        let (disk, version) = (self.clone(), self.storage.lock().version);
        Box::pin(async move {
            disk.wait_while_hung().await;
            disk.storage.lock().compaction.compact(version)
        })
    }

    fn open_file(&self, name: &str) -> Result<Arc<dyn AppendFile>, DiskFailed> {
        Ok(Arc::new(SimFile::new(self.clone(), name)))
    }

    fn list_files(&self) -> Result<Vec<String>, DiskFailed> {
        Ok(self.storage.lock().files.keys().cloned().collect())
    }

    fn remove_file(&self, name: &str) -> Result<(), DiskFailed> {
        let mut storage = self.storage.lock();
        if storage.files.get(name).is_some_and(files::SimFileState::is_open) {
            return Err(disk_error("removing a file", "it is open"));
        }
        storage.files.remove(name);
        Ok(())
    }
}

/// A view of the disk at one version.
struct PinnedDiskView {
    storage: Arc<Mutex<DiskStorage>>,
    version: u64,
    _pin: Arc<u64>,
}

impl Drop for PinnedDiskView {
    fn drop(&mut self) {
        self.storage.lock().unpin_version(self.version);
    }
}

impl DiskReader for PinnedDiskView {
    fn read(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, DiskFailed> {
        self.storage.lock().read(self.version, space, key)
    }

    fn scan(&self, space: Space, from: &[u8], to: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>, DiskFailed> {
        self.storage.lock().scan(self.version, space, from, to, limit)
    }
}

fn disk_error(operation: &'static str, cause: &str) -> DiskFailed {
    DiskFailed { operation, cause: cause.into() }
}

/// How often a write checks whether the disk still hangs.
const HANG_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The version that sees all writes.
const LATEST_VERSION: u64 = u64::MAX;
/// The operating system's message for ENOSPC.
const NO_SPACE: &str = "no space left on device";
/// The operating system's message for EIO.
const IO_ERROR: &str = "input/output error";
