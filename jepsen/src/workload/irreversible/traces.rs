//! Remembers how encrypted key material, keyrings and slots look in the backups, and searches a node's files for them.
//!
//! A record has other bytes after each change of the root key, so every backup adds its own.

use crate::history::FileSearch;
use crate::workload::final_state::read_each_file;
use claviger_core::record::Table;
use claviger_core::snapshot::SnapshotTable;
use claviger_core::snapshot::file::SnapshotFileReader;
use claviger_harness::{ErrorContext, Result};
use memchr::memmem;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The end of a record's value, which is part of a ciphertext.
type Trace = [u8; 32];
/// The bytes of a record's key. The first is its table.
type RecordKey = Vec<u8>;

const TABLES: [Table; 3] = [Table::Material, Table::Keyring, Table::Slot];
/// How many current records of material the search must also look for. If it cannot find those, it proves nothing.
const CONTROLS: usize = 20;

#[derive(Default)]
pub struct Traces {
    all: BTreeMap<Trace, RecordKey>,
    newest: BTreeMap<RecordKey, Trace>,
}

impl Traces {
    pub fn add_snapshot(&mut self, file: &Path) -> Result<()> {
        let chunks = SnapshotFileReader::default().feed(&std::fs::read(file)?).context(file.display())?;
        let pairs = chunks.into_iter().flat_map(|chunk| chunk.pairs);
        let records = pairs.filter(|pair| pair.table == SnapshotTable::Records);
        let records = records.filter(|pair| TABLES.iter().any(|table| pair.key.first() == Some(&(*table as u8))));
        self.newest = records.filter_map(|pair| Some((pair.key, *pair.value.last_chunk()?))).collect();
        self.all.extend(self.newest.iter().map(|(key, trace)| (*trace, key.clone())));
        Ok(())
    }

    /// The traces of material that the newest backup lacks, and of the keyrings and slots before its own.
    fn obsolete(&self) -> impl Iterator<Item = (&Trace, &RecordKey)> {
        self.all.iter().filter(|(trace, key)| match self.newest.get(*key) {
            Some(newest) => !is_material(key) && newest != *trace,
            None => true,
        })
    }

    /// The number of deleted records of material, and the number of replaced keyrings and slots.
    pub fn count_deleted_and_replaced(&self) -> (usize, usize) {
        let deleted: BTreeSet<&RecordKey> =
            self.obsolete().map(|(_, key)| key).filter(|key| is_material(key)).collect();
        (deleted.len(), self.obsolete().filter(|(_, key)| !is_material(key)).count())
    }

    pub fn search(&self, folder: &Path) -> Result<FileSearch> {
        let (mut leftovers, mut found_current_records) = (BTreeSet::new(), false);
        read_each_file(folder, &mut |path, content| {
            let is_found = |trace: &Trace| memmem::find(content, trace).is_some();
            for (_, key) in self.obsolete().filter(|(trace, _)| is_found(trace)) {
                let what = if is_material(key) { "destroyed key material" } else { "a replaced keyring or slot" };
                leftovers.insert(format!("{what} in {}", path.strip_prefix(folder).unwrap_or(path).display()));
            }
            found_current_records |=
                self.newest.iter().filter(|(key, _)| is_material(key)).take(CONTROLS).any(|(_, trace)| is_found(trace));
        })?;
        Ok(FileSearch { leftovers: leftovers.into_iter().collect(), found_current_records })
    }
}

fn is_material(key: &RecordKey) -> bool {
    key.first() == Some(&(Table::Material as u8))
}
