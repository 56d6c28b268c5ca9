//! The node's disk: ordered tables with atomic, durable batches, and append-only files.

use bytes::Bytes;
use std::{fmt, future::Future, pin::Pin, sync::Arc};

pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Separate key spaces of the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Space {
    /// The node's identity: disk id, genesis, incarnation. Never part of a snapshot.
    Node = 0,
    /// Raft's log, by index.
    Log = 1,
    /// Raft's vote, and the committed and purged positions in the log.
    Raft = 2,
    /// The records, by record key. `Records` and `Machine` each exist in two copies, called even and odd. One copy holds the current
    /// state, while an incoming snapshot is written to the other copy. This variant is the even copy.
    Records = 3,
    /// The even copy of the state machine's internal data: applied position, outcomes, tombstones, collection versions and hashes.
    Machine = 4,
    /// The odd copy of `Records`.
    RecordsOdd = 5,
    /// The odd copy of `Machine`.
    MachineOdd = 6,
}

impl Space {
    pub const ALL: [Space; 7] =
        [Space::Node, Space::Log, Space::Raft, Space::Records, Space::Machine, Space::RecordsOdd, Space::MachineOdd];
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskChange {
    Put(Space, Bytes, Bytes),
    /// Deletes a key, which need not exist.
    Delete(Space, Bytes),
    /// Deletes every key in `from..to`.
    DeleteRange(Space, Bytes, Bytes),
}

/// A list of changes that are applied atomically and in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch(pub Vec<DiskChange>);

impl Batch {
    pub fn put(&mut self, space: Space, key: impl Into<Bytes>, value: impl Into<Bytes>) -> &mut Self {
        self.0.push(DiskChange::Put(space, key.into(), value.into()));
        self
    }
    pub fn delete(&mut self, space: Space, key: impl Into<Bytes>) -> &mut Self {
        self.0.push(DiskChange::Delete(space, key.into()));
        self
    }
    /// Deletes every key in `from..to`.
    pub fn delete_range(&mut self, space: Space, from: impl Into<Bytes>, to: impl Into<Bytes>) -> &mut Self {
        self.0.push(DiskChange::DeleteRange(space, from.into(), to.into()));
        self
    }
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The disk failed. Do not retry: the node must exit, and restart from what is durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskFailed {
    /// The operation that failed.
    pub operation: &'static str,
    /// The operating system's message.
    pub cause: String,
}

impl fmt::Display for DiskFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the disk failed while {}: {}", self.operation, self.cause)
    }
}

impl std::error::Error for DiskFailed {}

/// Why a compaction failed. Table files may then still contain outdated values, so the caller tries again later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompactionFailed {
    /// The compaction has not begun, because it could fill the disk.
    NoRoom {
        free_bytes: u64,
        needed_bytes: u64,
    },
    /// The number of files that the compaction should have replaced, but that are still on the disk.
    OldFilesRemain(usize),
    Disk(DiskFailed),
}

impl From<DiskFailed> for CompactionFailed {
    fn from(failed: DiskFailed) -> Self {
        CompactionFailed::Disk(failed)
    }
}

impl fmt::Display for CompactionFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CompactionFailed::NoRoom { free_bytes, needed_bytes } => {
                let free = free_bytes >> 20;
                let needed = needed_bytes.div_ceil(1 << 20);
                write!(
                    f,
                    "rewriting the tables needs {needed} MiB of free space, and the disk has {free} MiB: free some disk space"
                )
            }
            CompactionFailed::OldFilesRemain(count) => {
                write!(f, "{count} old files remain after a compaction: see tables/LOG in the data folder")
            }
            CompactionFailed::Disk(failed) => failed.fmt(f),
        }
    }
}

impl std::error::Error for CompactionFailed {}

pub type KeyValue = (Bytes, Bytes);

/// Reads by key and in key order.
pub trait DiskReader: Send + Sync {
    fn read(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, DiskFailed>;

    /// Returns up to `limit` pairs with `from <= key < to`, in key order. If `to` is None, scans to the end of the space.
    fn scan(&self, space: Space, from: &[u8], to: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>, DiskFailed>;
}

/// The node's disk.
///
/// [`contract`](crate::contract) tests these guarantees. A batch is applied completely or not at all, even after a crash. Batches are
/// applied in the order in which `write` was called, regardless of when their futures are first polled. A batch is durable and
/// readable when its future completes. A pinned view never changes.
pub trait Disk: DiskReader + 'static {
    /// Queues a batch immediately. The future completes when the batch is durable; dropping it does not cancel the
    /// batch.
    fn write(&self, batch: Batch) -> BoxFuture<'static, Result<(), DiskFailed>>;

    /// A view of everything that is durable now.
    fn pin_view(&self) -> Arc<dyn DiskReader>;

    /// Succeeds once the table files no longer contain any value that was replaced or deleted before the call. Values in a pinned
    /// view may remain. A disk that keeps no old values need not implement this.
    fn compact(&self) -> BoxFuture<'static, Result<(), CompactionFailed>> {
        Box::pin(async { Ok(()) })
    }

    /// Durably marks the disk with a feature level. A release that does not support this level then refuses to open the disk, even if
    /// the release predates feature levels. Marking the same level again is allowed. An implementation may omit this method if no
    /// other release ever opens its disk.
    fn mark_feature_level(&self, _: u32) -> BoxFuture<'static, Result<(), DiskFailed>> {
        Box::pin(async { Ok(()) })
    }

    /// Opens an append-only file, and creates it if it does not exist. Names match `[a-z0-9._-]+`.
    fn open_file(&self, name: &str) -> Result<Arc<dyn AppendFile>, DiskFailed>;

    /// Opens an append-only file. None if it does not exist.
    fn open_existing_file(&self, name: &str) -> Result<Option<Arc<dyn AppendFile>>, DiskFailed> {
        self.list_files()?.iter().any(|listed| listed == name).then(|| self.open_file(name)).transpose()
    }

    /// Names of all append-only files, in order.
    fn list_files(&self) -> Result<Vec<String>, DiskFailed>;

    /// Deletes an append-only file, and waits for the disk. The file must not be open.
    ///
    /// Make recurring calls in [`crate::runtime::run_blocking`]. A call from a task moves the runtime's worker to another thread. The
    /// old thread then keeps megabytes of free memory, because an allocator's thread returns its pages only while it is busy.
    fn remove_file(&self, name: &str) -> Result<(), DiskFailed>;
}

pub trait AppendFile: Send + Sync {
    /// Appends bytes, in the order of the calls. A failed call appends nothing. If a partial write cannot be undone, every later
    /// call fails too. The bytes are durable only after a later `sync`.
    fn append(&self, bytes: &[u8]) -> Result<(), DiskFailed>;

    /// Completes when everything that was appended before the call is durable.
    fn sync(&self) -> BoxFuture<'static, Result<(), DiskFailed>>;

    /// Length in bytes, including bytes that are not synced yet.
    fn len(&self) -> Result<u64, DiskFailed>;

    fn is_empty(&self) -> Result<bool, DiskFailed> {
        Ok(self.len()? == 0)
    }

    /// Reads up to `count` bytes at `offset`. Returns fewer bytes only at the end of the file.
    fn read_at(&self, offset: u64, count: usize) -> Result<Vec<u8>, DiskFailed>;

    /// Truncates the file to `length`. Use this only to remove a torn write that was found at startup.
    fn truncate(&self, length: u64) -> Result<(), DiskFailed>;

    /// Restores this open file if it was deleted from the disk, by writing all of it again durably. Returns true if the file was
    /// restored.
    ///
    /// # Errors
    /// Fails if a different file now exists under the same name, or if another program has changed the file's length.
    fn restore_if_removed(&self) -> Result<bool, DiskFailed> {
        Ok(false)
    }
}
