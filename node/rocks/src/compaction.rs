//! Rewrites all tables, so that no file contains outdated values any more.
//!
//! This module checks the free space before a compaction, because RocksDB would start even if the compaction fills the disk and stops
//! the node from writing its log. It checks the folder afterwards, because RocksDB's C API does not report whether a compaction has
//! failed.

use crate::tables::{Tables, to_disk_error};
use claviger_env::disk::{CompactionFailed, DiskFailed, Space};
use rocksdb::{BottommostLevelCompaction, CompactOptions, FlushOptions, properties};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io, thread};

/// Space that a compaction leaves for other writes, in bytes. A new write-ahead log alone reserves 18 MiB.
const RESERVE_BYTES: u64 = 32 << 20;
/// How many times to pause while waiting for replaced files to be deleted. RocksDB deletes such a file on another thread, and only
/// after the last scan that uses the file has ended.
const DELETION_PAUSES: usize = 20;
const DELETION_PAUSE: Duration = Duration::from_millis(100);

/// The size of one key space (column family), in bytes.
struct SpaceSize {
    in_files: u64,
    in_memory: u64,
}

impl SpaceSize {
    fn total(&self) -> u64 {
        self.in_files + self.in_memory
    }
}

/// The size of all tables, in bytes, including writes that are not in a table file yet.
pub(crate) fn database_bytes(tables: &Tables) -> Result<u64, DiskFailed> {
    Ok(measure_spaces(tables)?.iter().map(SpaceSize::total).sum())
}

/// Compacts all tables. Succeeds only if every file that held data before the call has been deleted.
pub(crate) fn compact(tables: &Tables, free_bytes: u64) -> Result<(), CompactionFailed> {
    let needed_bytes = bytes_needed(&measure_spaces(tables)?);
    if free_bytes < needed_bytes {
        return Err(CompactionFailed::NoRoom { free_bytes, needed_bytes });
    }

    let db = tables.db();
    let families = Space::ALL.map(|space| tables.column_family(space));

    // Flushing allows RocksDB to delete the write-ahead log, which contains old values too.
    let mut old_files = list_files_with_data(db.path(), "log")?;
    let flushed = db.flush_cfs_opt(&families.each_ref(), &FlushOptions::default());
    flushed.map_err(|e| to_disk_error("flushing the tables", &e))?;
    old_files.extend(list_files_with_data(db.path(), "sst")?);

    let mut all = CompactOptions::default();
    // Compact the bottommost level too. Otherwise it would keep values that were overwritten while a view was pinned.
    all.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
    all.set_exclusive_manual_compaction(false);
    for family in &families {
        db.compact_range_cf_opt(family, None::<&[u8]>, None::<&[u8]>, &all);
    }

    // Toggling file deletions makes RocksDB search its folder for unused files now. Otherwise RocksDB would retry a failed deletion
    // only after six hours.
    let searched = db.disable_file_deletions().and_then(|()| db.enable_file_deletions());
    searched.map_err(|e| to_disk_error("deleting old files", &e))?;
    wait_until_deleted(old_files)
}

/// Returns the free bytes that a compaction needs. The compaction first flushes all column families, and then rewrites them one at a
/// time. The old files of a column family are deleted only after its rewrite, so the largest column family must fit on the disk twice.
fn bytes_needed(spaces: &[SpaceSize]) -> u64 {
    let flushed: u64 = spaces.iter().map(|space| space.in_memory).sum();
    flushed + spaces.iter().map(SpaceSize::total).max().unwrap_or(0) + RESERVE_BYTES
}

fn measure_spaces(tables: &Tables) -> Result<Vec<SpaceSize>, DiskFailed> {
    let measure = |space| {
        let property = |name: &properties::PropName| {
            let bytes = tables.db().property_int_value_cf(&tables.column_family(space), name);
            bytes.map(Option::unwrap_or_default).map_err(|e| to_disk_error("measuring the tables", &e))
        };
        Ok(SpaceSize {
            in_files: property(properties::LIVE_SST_FILES_SIZE)?,
            in_memory: property(properties::CUR_SIZE_ALL_MEM_TABLES)?,
        })
    };
    Space::ALL.into_iter().map(measure).collect()
}

/// Lists the non-empty files with this extension. Empty files are skipped, because a flush does not replace an empty write-ahead log.
fn list_files_with_data(folder: &Path, extension: &str) -> Result<Vec<PathBuf>, DiskFailed> {
    let listed: io::Result<Vec<PathBuf>> =
        fs::read_dir(folder).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut files = listed.map_err(|e| DiskFailed { operation: "listing the tables", cause: e.to_string() })?;
    let is_empty = |file: &Path| fs::metadata(file).is_ok_and(|metadata| metadata.len() == 0);
    files.retain(|file| file.extension().is_some_and(|end| end == extension) && !is_empty(file));
    Ok(files)
}

fn wait_until_deleted(mut files: Vec<PathBuf>) -> Result<(), CompactionFailed> {
    for _ in 0..DELETION_PAUSES {
        files.retain(|file| file.try_exists().unwrap_or(true));
        if files.is_empty() {
            return Ok(());
        }
        thread::sleep(DELETION_PAUSE);
    }
    Err(CompactionFailed::OldFilesRemain(files.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::folder::LockedFolder;
    use claviger_env::disk::Batch;

    const VALUE_BYTES: u64 = 4 << 20;

    fn tables_with_one_value(folder: &Path) -> Tables {
        let tables = Tables::open(LockedFolder::create_and_lock(folder).unwrap()).unwrap();
        let mut batch = Batch::default();
        batch.put(Space::Records, "key", vec![7; VALUE_BYTES as usize]);
        tables.write_batches_and_sync(&[batch]).unwrap();
        tables
    }

    #[test]
    fn refuses_to_begin_without_room_for_a_second_copy() {
        let folder = tempfile::tempdir().unwrap();
        let tables = tables_with_one_value(folder.path());
        let table_files = || list_files_with_data(tables.db().path(), "sst").unwrap();
        // The value is in memory at first, and in a file the second time.
        for copies in [2, 1] {
            assert_eq!(database_bytes(&tables).unwrap() / VALUE_BYTES, 1);
            let before = table_files();
            let Err(CompactionFailed::NoRoom { needed_bytes, .. }) = compact(&tables, RESERVE_BYTES) else {
                panic!("there is no room");
            };
            assert_eq!(((needed_bytes - RESERVE_BYTES) / VALUE_BYTES, table_files()), (copies, before));
            assert_eq!(compact(&tables, needed_bytes), Ok(()));
        }
    }

    #[test]
    fn fails_while_an_old_file_remains() {
        let folder = tempfile::tempdir().unwrap();
        let tables = tables_with_one_value(folder.path());
        compact(&tables, u64::MAX).unwrap();
        let family = tables.column_family(Space::Records);
        let scan = tables.db().raw_iterator_cf(&family);
        assert_eq!(compact(&tables, u64::MAX), Err(CompactionFailed::OldFilesRemain(1)));
        drop(scan);
        assert_eq!(compact(&tables, u64::MAX), Ok(()));
    }
}
