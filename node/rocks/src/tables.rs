//! The tables: one RocksDB with a column family for each space. Its options suit small machines, and never lose a
//! synced write.

use crate::folder::{LockedFolder, OpenFailed, system_error};
use crate::torn_write;
use bytes::Bytes;
use claviger_env::disk::{Batch, DiskChange, DiskFailed, KeyValue, Space};
use rocksdb::{
    BlockBasedOptions, BoundColumnFamily, Cache, ColumnFamilyDescriptor, DBCompressionType, DBRecoveryMode,
    DBWithThreadMode, Direction, ErrorKind, IteratorMode, LogLevel, MultiThreaded, Options, ReadOptions, WriteBatch,
    WriteOptions,
};
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

/// The multi-threaded mode allows column families to be added while the database is open.
pub(crate) type DB = DBWithThreadMode<MultiThreaded>;

/// Cache of uncompressed blocks, in bytes.
pub(crate) const BLOCK_CACHE_BYTES_MAX: usize = 64 << 20;
/// Makes RocksDB always evict the blocks of a deleted table file from the cache. By default, these blocks stay until the cache is
/// full, so even a node with little data would use more and more memory for hours. The option is a string because the bindings have
/// no setter for it.
const UNCACHE_DELETED_FILES: &str = "uncache_aggressiveness=10000";
/// Maximum total size of the unflushed writes of all spaces, in bytes.
pub(crate) const MEMTABLES_BYTES_MAX: usize = 64 << 20;
/// Maximum size of the unflushed writes of one space, in bytes. Beyond this size, they are flushed.
const MEMTABLE_BYTES_MAX: usize = 16 << 20;
/// When the write-ahead log reaches this many bytes, all spaces are flushed. This limits how much of the log a restart must replay.
const WAL_BYTES_MAX: u64 = 128 << 20;
const OPEN_FILES_MAX: i32 = 512;
/// Format of the table files. RocksDB 8.6 and later can read it, so packaged tools can read the folder. The next format
/// adds only compression, which is not used here.
const TABLE_FORMAT: i32 = 6;
/// Name prefix of the empty column families that mark a feature level. RocksDB refuses to open a database unless it is given the
/// names of all column families. So a release that does not know about these marks cannot open the database, and RocksDB's error
/// lists the missing names, including the mark.
const LEVEL_MARK: &str = "feature-level-";

/// The database and its folder. The folder is unlocked after the database is closed.
pub(crate) struct Tables {
    db: DB,
    /// The open folder `tables/`. Its link count shows whether the folder was deleted or only moved.
    tables_folder: File,
    _folder: LockedFolder,
}

impl Tables {
    /// Opens the database in `tables/`, or creates it.
    pub(crate) fn open(folder: LockedFolder) -> Result<Tables, OpenFailed> {
        let path = folder.create_subfolder("tables")?;
        let tables_folder = File::open(&path).map_err(|e| system_error(&path, "cannot open", &e))?;
        let opened = match DB::open_cf_descriptors(&database_options(), &path, column_family_descriptors(&path)) {
            Err(e) if e.kind() == ErrorKind::Corruption && has_only_torn_last_write(&path) => {
                DB::open_cf_descriptors(&point_in_time_recovery_options(), &path, column_family_descriptors(&path))
            }
            opened => opened,
        };

        match opened {
            Ok(db) => Ok(Tables { db, tables_folder, _folder: folder }),
            Err(e) => Err(to_open_error(&folder, &e)),
        }
    }

    pub(crate) fn db(&self) -> &DB {
        &self.db
    }

    /// Writes all batches in order as one atomic write, and returns after the write-ahead log is synced.
    pub(crate) fn write_batches_and_sync(&self, group: &[Batch]) -> Result<(), DiskFailed> {
        let mut all = WriteBatch::default();
        for change in group.iter().flat_map(|b| &b.0) {
            match change {
                DiskChange::Put(space, key, value) => all.put_cf(&self.column_family(*space), key, value),
                DiskChange::Delete(space, key) => all.delete_cf(&self.column_family(*space), key),
                // Treat a reversed range as empty, and skip it. RocksDB would refuse the whole batch.
                DiskChange::DeleteRange(_, from, to) if from >= to => {}
                DiskChange::DeleteRange(space, from, to) => all.delete_range_cf(&self.column_family(*space), from, to),
            }
        }

        let mut durably = WriteOptions::default();
        durably.set_sync(true);
        self.db.write_opt(all, &durably).map_err(|e| to_disk_error("writing a batch", &e))
    }

    pub(crate) fn read(&self, options: &ReadOptions, space: Space, key: &[u8]) -> Result<Option<Bytes>, DiskFailed> {
        let value = self.db.get_pinned_cf_opt(&self.column_family(space), key, options);
        Ok(value.map_err(|e| to_disk_error("reading a value", &e))?.map(|v| Bytes::copy_from_slice(&v)))
    }

    /// Up to `limit` pairs in `from..to`.
    pub(crate) fn scan(
        &self,
        mut options: ReadOptions,
        space: Space,
        from: &[u8],
        to: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<KeyValue>, DiskFailed> {
        match to {
            Some(to) if to <= from => return Ok(Vec::new()),
            Some(to) => options.set_iterate_upper_bound(to),
            None => {}
        }

        let pairs =
            self.db.iterator_cf_opt(&self.column_family(space), options, IteratorMode::From(from, Direction::Forward));
        let pairs = pairs.take(limit).map(|pair| pair.map(|(key, value)| (Bytes::from(key), Bytes::from(value))));
        pairs.collect::<Result<_, _>>().map_err(|e| to_disk_error("scanning a space", &e))
    }

    /// Marks the database, so that releases that do not support feature level `level` refuse to open it.
    pub(crate) fn mark_feature_level(&self, level: u32) -> Result<(), DiskFailed> {
        let name = format!("{LEVEL_MARK}{level}");
        // Skip a deleted database: it cannot be marked, and no release can open it. Do not return an error, because that would stop the
        // node. The deleted files that the node still has open may hold the only copy of the keys.
        let is_deleted = self.tables_folder.metadata().is_ok_and(|folder| folder.nlink() == 0);
        if is_deleted || self.db.cf_handle(&name).is_some() {
            return Ok(());
        }
        self.db.create_cf(name, &Options::default()).map_err(|e| to_disk_error("marking the feature level", &e))
    }

    pub(crate) fn column_family(&self, space: Space) -> Arc<BoundColumnFamily<'_>> {
        self.db.cf_handle(family_name(space)).expect("every space was opened with the database")
    }
}

/// Returns true if the only damage is that a power cut has torn the last write. This check opens the database read-only, because
/// opening it for writing would make RocksDB delete everything after the damage.
fn has_only_torn_last_write(path: &Path) -> bool {
    let before = DB::open_cf_descriptors_read_only(
        &point_in_time_recovery_options(),
        path,
        column_family_descriptors(path),
        false,
    );
    before
        .is_ok_and(|db| torn_write::wal_has_no_write_after_torn_one(path, db.latest_sequence_number()).unwrap_or(false))
}

/// Returns the column families of all spaces, and those that mark feature levels. All marks are accepted here. The code that reads
/// the records checks whether a level is too high.
fn column_family_descriptors(path: &Path) -> Vec<ColumnFamilyDescriptor> {
    let cache = Cache::new_lru_cache(BLOCK_CACHE_BYTES_MAX);
    // The list is empty for a new database. Damage is reported when the database is opened.
    let there = DB::list_cf(&database_options(), path).unwrap_or_default();
    let marks = there.into_iter().filter(|name| name.starts_with(LEVEL_MARK));
    let marks = marks.map(|name| ColumnFamilyDescriptor::new(name, Options::default()));
    let names = std::iter::once("default").chain(Space::ALL.map(family_name));
    names.map(|name| ColumnFamilyDescriptor::new(name, family_options(&cache))).chain(marks).collect()
}

/// The column family of a space. Never change these names.
fn family_name(space: Space) -> &'static str {
    match space {
        Space::Node => "node",
        Space::Log => "log",
        Space::Raft => "raft",
        Space::Records => "records",
        Space::Machine => "machine",
        Space::RecordsOdd => "records-odd",
        Space::MachineOdd => "machine-odd",
    }
}

fn database_options() -> Options {
    let mut o = Options::default();
    o.create_if_missing(true);
    o.create_missing_column_families(true);

    // Accept a log that is cut off in the middle of its last write, and refuse all other damage. A last write can also be torn without
    // being cut off. `point_in_time_recovery_options` handles that case.
    o.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    o.set_track_and_verify_wals_in_manifest(true);
    // Do not recycle log files. In a recycled log, old records after the end look like new records, so a torn last write could not be
    // recognized.
    o.set_recycle_log_file_num(0);
    o.set_paranoid_checks(true);
    o.set_atomic_flush(true);

    o.set_db_write_buffer_size(MEMTABLES_BYTES_MAX);
    o.set_max_total_wal_size(WAL_BYTES_MAX);
    // By default, the manifest grows to 1 GiB, which is more than the disk's reserve.
    o.set_max_manifest_file_size(16 << 20);
    o.set_max_open_files(OPEN_FILES_MAX);

    o.set_max_background_jobs(2);
    o.set_skip_stats_update_on_db_open(true);

    o.set_stats_dump_period_sec(0);
    o.set_log_level(LogLevel::Warn);
    o.set_keep_log_file_num(4);
    o.set_max_log_file_size(4 << 20);
    o
}

/// Like `database_options`, but RocksDB discards everything after the first damage in the write-ahead log.
fn point_in_time_recovery_options() -> Options {
    let mut o = database_options();
    o.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    o
}

fn family_options(cache: &Cache) -> Options {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_bloom_filter(10.0, false);
    blocks.set_format_version(TABLE_FORMAT);

    let mut o = Options::default().get_options_from_string(UNCACHE_DELETED_FILES).expect("RocksDB has this option");
    o.set_block_based_table_factory(&blocks);
    o.set_write_buffer_size(MEMTABLE_BYTES_MAX);
    o.set_max_write_buffer_number(2);
    // Ciphertext does not compress.
    o.set_compression_type(DBCompressionType::None);
    o
}

fn to_open_error(folder: &LockedFolder, cause: &rocksdb::Error) -> OpenFailed {
    let path = folder.path().to_owned();
    let kind = cause.kind();
    let cause = cause.to_string();

    match kind {
        ErrorKind::Corruption | ErrorKind::InvalidArgument | ErrorKind::NotSupported => {
            OpenFailed::Damaged { folder: path, cause }
        }
        // The folder exists, so "No such file" means that a file of the database is missing.
        ErrorKind::IOError if cause.contains("No such file") => OpenFailed::Damaged { folder: path, cause },
        _ => OpenFailed::System { path, operation: "cannot open the database in", cause },
    }
}

pub(crate) fn to_disk_error(operation: &'static str, cause: &rocksdb::Error) -> DiskFailed {
    DiskFailed { operation, cause: cause.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compaction::compact;
    use rocksdb::properties::BLOCK_CACHE_USAGE;

    #[test]
    fn the_blocks_of_deleted_files_leave_the_cache() {
        let folder = tempfile::tempdir().unwrap();
        let tables = Tables::open(LockedFolder::create_and_lock(folder.path()).unwrap()).unwrap();
        let cached_bytes = || tables.db().property_int_value(BLOCK_CACHE_USAGE).unwrap().unwrap();

        let mut batch = Batch::default();
        for number in 0..5_000_u32 {
            batch.put(Space::Records, number.to_be_bytes().to_vec(), vec![7; 4_000]);
        }
        tables.write_batches_and_sync(&[batch]).unwrap();
        compact(&tables, u64::MAX).unwrap();

        // Only a few blocks, because RocksDB may stop looking for cached blocks if it finds few.
        for number in (0..5_000_u32).step_by(50) {
            tables.read(&ReadOptions::default(), Space::Records, &number.to_be_bytes()).unwrap().unwrap();
        }
        let before = cached_bytes();

        compact(&tables, u64::MAX).unwrap();
        assert!(cached_bytes() + 100 * 4_000 <= before, "from {before} to {} bytes", cached_bytes());
    }
}
