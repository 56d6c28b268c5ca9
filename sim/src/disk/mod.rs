//! A simulated disk that guarantees only what the `Disk` trait promises. Unsynced data may be lost in a crash, writes
//! and syncs may fail, the disk may be full or slow, and its contents may be corrupted while the node is down.
//!
//! Must not contain: anything that tells a node that it is simulated. The checkers read the disk through `faults`.

mod faults;
mod files;
mod platter;

pub use faults::{Copy, Damage, Extent, Synced};

use crate::dice::Dice;
use crate::trace::Trace;
use bytes::Bytes;
use claviger_env::disk::{AppendFile, Batch, BoxFuture, Disk, DiskFailed, Pair, Reading, Space};
use claviger_env::runtime;
use files::SimFile;
use parking_lot::Mutex;
use platter::Platter;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// A disk that outlives the processes of its node. Clones share the same disk.
#[derive(Clone)]
pub struct SimDisk {
    platter: Arc<Mutex<Platter>>,
    chances: Arc<Chances>,
    trace: Arc<Trace>,
    honesty: Honesty,
}

/// Whether the disk acknowledges a batch only once it is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Honesty {
    /// An acknowledged batch is durable, as the `Disk` trait requires.
    Honest,
    /// A planted bug: a batch is visible and acknowledged some time before it is durable.
    Lying,
}

/// The disk's latency and stalls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskWeather {
    /// How long a batch or a sync takes, in microseconds.
    pub latency_us: Range<u64>,
    /// One write in this many stalls for up to `stall_us_max`. 0 means never.
    pub stall_once_in: u64,
    /// The longest stall, in microseconds.
    pub stall_us_max: u64,
}

impl Default for DiskWeather {
    fn default() -> Self {
        DiskWeather { latency_us: 50..4_000, stall_once_in: 50, stall_us_max: 40_000 }
    }
}

/// One generator for each kind of disk fault, so that disabling one kind does not shift the others.
struct Chances {
    latency: Dice,
    crash: Dice,
    failure: Dice,
    damage: Dice,
}

impl Chances {
    fn new(seed: u64) -> Chances {
        let dice = |purpose| Dice::of(seed, purpose);
        Chances {
            latency: dice("disk latency"),
            crash: dice("disk crash"),
            failure: dice("disk failure"),
            damage: dice("disk damage"),
        }
    }
}

impl SimDisk {
    /// An empty disk, seeded from the trace's generator.
    pub fn new(trace: Arc<Trace>, honesty: Honesty) -> Self {
        let seed = trace.roll(0..u64::MAX);
        SimDisk { honesty, ..SimDisk::seeded(trace, seed) }
    }

    /// An empty disk that does not lie, with the given seed.
    pub fn seeded(trace: Arc<Trace>, seed: u64) -> Self {
        SimDisk { platter: Arc::default(), chances: Arc::new(Chances::new(seed)), trace, honesty: Honesty::Honest }
    }

    /// Sets latency and stalls, from the next write on.
    pub fn weather(&self, weather: DiskWeather) {
        self.platter.lock().weather = weather;
    }

    /// Adds a fixed latency, in microseconds, to every batch and sync, on top of the fault options. This models a disk
    /// that is always slow.
    pub fn delay_syncs(&self, us: u64) {
        self.platter.lock().sync_us = us;
    }

    /// Applies and acknowledges a batch at once, but makes it durable only 100 to 900 ms later.
    fn lie(&self, write: u64) -> BoxFuture<'static, Result<(), DiskFailed>> {
        let (platter, lag) = (self.platter.clone(), self.chances.latency.roll(100..900));
        let (stamp, result) = {
            let mut platter = platter.lock();
            let result = self.settle(&mut platter, write);
            (platter.stamp, result)
        };
        runtime::spawn(async move {
            runtime::sleep(Duration::from_millis(lag)).await;
            let mut platter = platter.lock();
            platter.durable = platter.durable.max(stamp.min(platter.stamp));
        });
        Box::pin(async { result })
    }

    /// Applies all queued batches up to number `write`, and returns the result of that one.
    fn settle(&self, platter: &mut Platter, write: u64) -> Result<(), DiskFailed> {
        let broke = platter.settle(write);
        if let Some(why) = broke {
            self.tell(&why);
        }
        platter.verdict(write)
    }

    /// Adds a disk failure to the trace.
    fn tell(&self, why: &DiskFailed) {
        self.trace.note(runtime::here().map_or(0, |node| node.id()), &why.to_string());
    }

    fn latency(&self) -> Duration {
        let (weather, always) = {
            let platter = self.platter.lock();
            (platter.weather.clone(), platter.sync_us)
        };
        let dice = &self.chances.latency;
        let stall = if dice.once_in(weather.stall_once_in) { dice.roll(0..weather.stall_us_max + 1) } else { 0 };
        let Range { start, end } = weather.latency_us;
        Duration::from_micros(dice.roll(start..end.max(start + 1)) + stall + always)
    }
}

impl Reading for SimDisk {
    fn read(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, DiskFailed> {
        self.platter.lock().read(NEWEST, space, key)
    }

    fn scan(&self, space: Space, from: &[u8], to: Option<&[u8]>, limit: usize) -> Result<Vec<Pair>, DiskFailed> {
        self.platter.lock().scan(NEWEST, space, from, to, limit)
    }
}

impl Disk for SimDisk {
    fn write(&self, batch: Batch) -> BoxFuture<'static, Result<(), DiskFailed>> {
        let latency = self.latency();
        let write = self.platter.lock().queue(batch);
        if self.honesty == Honesty::Lying {
            return self.lie(write);
        }
        let (disk, (tx, rx)) = (self.clone(), oneshot::channel());
        runtime::spawn(async move {
            runtime::sleep(latency).await;
            let mut platter = disk.platter.lock();
            let result = disk.settle(&mut platter, write);
            platter.durable = platter.stamp;
            // The send fails if the caller has dropped the future.
            let _ = tx.send(result);
        });
        Box::pin(async { rx.await.unwrap_or_else(|_| Err(failed("writing", "the node is gone"))) })
    }

    fn pin(&self) -> Arc<dyn Reading> {
        let stamp = self.platter.lock().pin();
        Arc::new(Pin { platter: self.platter.clone(), stamp })
    }

    fn open(&self, name: &str) -> Result<Arc<dyn AppendFile>, DiskFailed> {
        Ok(Arc::new(SimFile::new(self.clone(), name)))
    }

    fn files(&self) -> Result<Vec<String>, DiskFailed> {
        Ok(self.platter.lock().files.keys().cloned().collect())
    }

    fn remove(&self, name: &str) -> Result<(), DiskFailed> {
        let mut platter = self.platter.lock();
        if platter.files.get(name).is_some_and(files::FileBytes::is_held) {
            return Err(failed("removing a file", "it is open"));
        }
        platter.files.remove(name);
        Ok(())
    }
}

/// A view of the disk at one version.
struct Pin {
    platter: Arc<Mutex<Platter>>,
    stamp: u64,
}

impl Drop for Pin {
    fn drop(&mut self) {
        self.platter.lock().unpin(self.stamp);
    }
}

impl Reading for Pin {
    fn read(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, DiskFailed> {
        self.platter.lock().read(self.stamp, space, key)
    }

    fn scan(&self, space: Space, from: &[u8], to: Option<&[u8]>, limit: usize) -> Result<Vec<Pair>, DiskFailed> {
        self.platter.lock().scan(self.stamp, space, from, to, limit)
    }
}

fn failed(doing: &'static str, cause: &str) -> DiskFailed {
    DiskFailed { doing, cause: cause.into() }
}

/// The version that sees all writes.
const NEWEST: u64 = u64::MAX;
/// The operating system's message for ENOSPC.
const NO_SPACE: &str = "no space left on device";
/// The operating system's message for EIO.
const IO_ERROR: &str = "input/output error";
