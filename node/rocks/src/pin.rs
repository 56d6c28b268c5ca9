//! A view that never changes: a RocksDB snapshot that keeps its database open.

use crate::tables::{DB, Tables};
use bytes::Bytes;
use claviger_env::disk::{DiskFailed, DiskReader, KeyValue, Space};
use rocksdb::{ReadOptions, SnapshotWithThreadMode};
use std::sync::Arc;

/// The tables at one moment. RocksDB shows a write only after it is synced, so everything in the view is durable.
pub(crate) struct RocksView {
    // This field must come first, because fields are dropped in order, and the snapshot must be released before its database.
    snapshot: SnapshotWithThreadMode<'static, DB>,
    tables: Arc<Tables>,
}

impl RocksView {
    pub(crate) fn new(tables: &Arc<Tables>) -> RocksView {
        RocksView { snapshot: db_with_static_lifetime(tables).snapshot(), tables: tables.clone() }
    }

    fn snapshot_read_options(&self) -> ReadOptions {
        let mut options = ReadOptions::default();
        options.set_snapshot(&self.snapshot);
        options
    }
}

impl DiskReader for RocksView {
    fn read(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, DiskFailed> {
        self.tables.read(&self.snapshot_read_options(), space, key)
    }

    fn scan(&self, space: Space, from: &[u8], to: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>, DiskFailed> {
        let mut options = self.snapshot_read_options();
        // These scans read each value only once, and must not displace useful blocks from the cache.
        options.fill_cache(false);
        self.tables.scan(options, space, from, to, limit)
    }
}

#[allow(unsafe_code, reason = "a snapshot borrows its database; safe Rust cannot say that both live in one value")]
fn db_with_static_lifetime(tables: &Arc<Tables>) -> &'static DB {
    let db: *const DB = tables.db();
    // SAFETY: the database does not move, because it is behind the Arc. `RocksView` holds that Arc. Only the snapshot holds this
    // reference, and `RocksView` drops the snapshot before the Arc. The reference never leaves `RocksView`.
    unsafe { &*db }
}
