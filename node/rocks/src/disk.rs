//! Implements the node's disk with tables, writer and files.

use crate::{
    ballast::{self, Ballast, DiskSpace},
    compaction,
    files::AppendFileFolder,
    folder::{LockedFolder, OpenFailed, SentinelFile, system_error},
    pin::RocksView,
    sync_times::SyncTimes,
    tables::Tables,
    writer::{BatchSink, FatalHook, GroupCommitWriter},
};
use bytes::Bytes;
use claviger_env::disk::{
    AppendFile, Batch, BoxFuture, CompactionFailed, Disk, DiskFailed, DiskReader, KeyValue, Space,
};
use rocksdb::ReadOptions;
use std::{io, path::Path, path::PathBuf, sync::Arc, thread};
use tokio::sync::oneshot;

/// The node's disk in one folder: `tables/` (RocksDB), `files/` (append-only), `lock`.
pub struct RocksDisk {
    // This field must come first, because fields are dropped in order, and the writer must finish its queue before the tables close.
    writer: GroupCommitWriter,
    tables: Arc<Tables>,
    files: AppendFileFolder,
    ballast: Arc<Ballast>,
    sync_times: Arc<SyncTimes>,
    path: PathBuf,
    sentinel_files: [SentinelFile; 2],
}

impl RocksDisk {
    /// Opens the folder, or creates it with mode 0700. `fatal` is called when a write has failed; every later write
    /// fails too.
    ///
    /// # Errors
    /// Returns `InUse` if another process uses the folder. Returns `Damaged` if the write-ahead log has any damage other than a torn
    /// last write.
    pub fn open(path: &Path, fatal: FatalHook) -> Result<RocksDisk, OpenFailed> {
        let folder = LockedFolder::create_and_lock(path)?;
        let ballast = Arc::new(Ballast::new(path));
        let sync_times = Arc::new(SyncTimes::default());
        let files = AppendFileFolder::new(folder.create_subfolder("files")?, ballast.clone(), sync_times.clone());

        let tables = Arc::new(Tables::open(folder)?);
        let writer =
            GroupCommitWriter::start(SyncedTables { tables: tables.clone(), times: sync_times.clone() }, fatal);
        let writer = writer.map_err(|e| system_error(path, "cannot start the writer thread for", &e))?;

        // These are our own lock file and RocksDB's lock file.
        let sentinel_files = [SentinelFile::new(path.join("lock"))?, SentinelFile::new(path.join("tables/LOCK"))?];
        Ok(RocksDisk { writer, tables, files, ballast, sync_times, path: path.to_owned(), sentinel_files })
    }

    /// Returns false if the folder was deleted, moved or covered by a mount, so that the open files are no longer at the folder's
    /// path. In that case writes still succeed, but are lost when the process ends.
    pub fn is_folder_still_at_its_path(&self) -> bool {
        self.sentinel_files.iter().all(SentinelFile::is_same_file_at_path)
    }

    pub fn sync_times(&self) -> &SyncTimes {
        &self.sync_times
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the free bytes on the data folder's file system. A metric exports this value, so that operators can act before the
    /// disk is full.
    pub fn free_bytes(&self) -> io::Result<u64> {
        free_bytes_at(&self.path)
    }

    /// Reserves some disk space while plenty is free, and releases that space when the disk is nearly full. Call this regularly.
    pub fn adjust_ballast(&self) -> io::Result<DiskSpace> {
        self.ballast.adjust()
    }

    /// Returns the size of the state and the Raft log, in bytes. The free space that is needed to remove old keys is proportional to
    /// this size.
    pub fn database_bytes(&self) -> Result<u64, DiskFailed> {
        compaction::database_bytes(&self.tables)
    }
}

fn free_bytes_at(path: &Path) -> io::Result<u64> {
    Ok(ballast::measure(path)?.free_bytes)
}

/// Runs a slow operation on its own thread, so that it does not delay the writer.
fn run_on_own_thread<E: From<DiskFailed> + Send + 'static>(
    operation: &'static str,
    work: impl FnOnce() -> Result<(), E> + Send + 'static,
) -> BoxFuture<'static, Result<(), E>> {
    let (done, receiver) = oneshot::channel();
    let thread = thread::Builder::new().name("disk-worker".into());
    // Ignore a failed send, because the caller may have dropped the future.
    let started = thread.spawn(move || _ = done.send(work()));

    Box::pin(async move {
        let failed = |cause: String| DiskFailed { operation, cause };
        started.map_err(|e| failed(e.to_string()))?;
        receiver.await.unwrap_or_else(|_| Err(failed("the disk worker thread has ended".into()).into()))
    })
}

struct SyncedTables {
    tables: Arc<Tables>,
    times: Arc<SyncTimes>,
}

impl BatchSink for SyncedTables {
    fn write(&mut self, group: &[Batch]) -> Result<(), DiskFailed> {
        self.times.measure(|| self.tables.write_batches_and_sync(group))
    }
}

impl DiskReader for RocksDisk {
    fn read(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, DiskFailed> {
        self.tables.read(&ReadOptions::default(), space, key)
    }

    fn scan(&self, space: Space, from: &[u8], to: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>, DiskFailed> {
        self.tables.scan(ReadOptions::default(), space, from, to, limit)
    }
}

impl Disk for RocksDisk {
    fn write(&self, batch: Batch) -> BoxFuture<'static, Result<(), DiskFailed>> {
        self.writer.write(batch)
    }

    fn pin_view(&self) -> Arc<dyn DiskReader> {
        Arc::new(RocksView::new(&self.tables))
    }

    fn compact(&self) -> BoxFuture<'static, Result<(), CompactionFailed>> {
        let tables = self.tables.clone();
        run_on_own_thread("compacting the tables", move || {
            let free_bytes = free_bytes_at(tables.db().path())
                .map_err(|e| DiskFailed { operation: "measuring the free space", cause: e.to_string() })?;
            compaction::compact(&tables, free_bytes)
        })
    }

    fn mark_feature_level(&self, level: u32) -> BoxFuture<'static, Result<(), DiskFailed>> {
        let tables = self.tables.clone();
        run_on_own_thread("marking the feature level", move || tables.mark_feature_level(level))
    }

    fn open_file(&self, name: &str) -> Result<Arc<dyn AppendFile>, DiskFailed> {
        Ok(self.files.open(name)?)
    }

    fn open_existing_file(&self, name: &str) -> Result<Option<Arc<dyn AppendFile>>, DiskFailed> {
        Ok(self.files.open_existing(name)?.map(|file| file as Arc<dyn AppendFile>))
    }

    fn list_files(&self) -> Result<Vec<String>, DiskFailed> {
        self.files.list_file_names()
    }

    fn remove_file(&self, name: &str) -> Result<(), DiskFailed> {
        self.files.remove(name)
    }
}
