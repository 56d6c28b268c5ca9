//! Finds a stored backup that holds changes which the cluster has lost, because its disks were rolled back.
//!
//! After a rollback, the cluster reuses revision numbers for other changes. Once the cluster has passed the backup's revision, the file
//! names no longer reveal the rollback. New backups would then replace the only copy of a lost key.

use crate::destination::{Destination, StoredBackup};
use crate::failure::BackupFailure;
use crate::name::BackupName;
use claviger_client::v1::GetBackupStatusResponse;
use claviger_core::cluster::state::{MachineEntry, STATE_KEY, StateSummary, split_version_and_value};
use claviger_core::codec::Canonical;
use claviger_core::record::{RecordKey, Table, Version};
use claviger_core::snapshot::file::SnapshotFileReader;
use claviger_core::snapshot::{SnapshotChunk, SnapshotPair, SnapshotTable};
use claviger_core::txn::OUTCOME_RETENTION_TXNS;
use futures_util::StreamExt;
use std::collections::HashMap;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read, Seek};

const PIECE_BYTES: usize = 1 << 20;

/// The last backup in a destination, if it is not the one that the cluster has recorded.
pub struct UnprovenBackup {
    pub name: BackupName,
    /// True if the cluster has not reached the backup's revision.
    is_ahead: bool,
    /// True if the cluster has recorded neither this backup nor a later one.
    is_unrecorded: bool,
}

impl UnprovenBackup {
    /// Fetch `status` after listing `stored`, because another program may add a backup at any time.
    pub fn find(stored: &[StoredBackup], status: &GetBackupStatusResponse) -> Option<UnprovenBackup> {
        let last = stored.iter().rfind(|backup| backup.name.generation == status.generation && !backup.unchecked)?;
        if last.has_lost_changes || status.confirmed == Some(last.name.point()) {
            return None;
        }

        Some(UnprovenBackup {
            name: last.name.clone(),
            is_ahead: last.name.revision > status.revision,
            is_unrecorded: status.confirmed.is_none_or(|point| point.revision < last.name.revision),
        })
    }

    /// Compares this backup with the verified snapshot `new`, whose bytes are in `spool`.
    pub async fn has_lost_changes(
        &self,
        destination: &Destination,
        new: &BackupName,
        spool: &File,
    ) -> Result<bool, BackupFailure> {
        if self.is_ahead {
            return Ok(true);
        }
        // The backup cannot be compared with the new snapshot if the snapshot comes from a lagging node, or was taken after a recovery.
        if new.generation != self.name.generation || new.revision < self.name.revision {
            return Ok(false);
        }

        let versions =
            RecordVersions::read(spool).map_err(|error| BackupFailure::new("the snapshot on this host", error))?;
        // If the backup cannot be fetched now, treat an unrecorded backup as holding lost changes: it may have the only copy of a key.
        Ok(self.differs_from_history(destination, &versions).await.unwrap_or(self.is_unrecorded))
    }

    /// Returns true if this backup is not an earlier state of the new snapshot. Without a rollback, a record's version only rises. So if
    /// a record in the new snapshot was last changed before this backup's revision, this backup must contain the same record.
    async fn differs_from_history(
        &self,
        destination: &Destination,
        new: &RecordVersions,
    ) -> Result<bool, BackupFailure> {
        let revision = self.name.revision;
        let mut unmatched = new.by_hash.values().filter(|version| **version < revision).count();

        let mut txn_count = 0;
        let mut misses_material = false;

        let mut reader = SnapshotFileReader::accepting_unknown_tables();
        let mut pieces = destination.download_backup(&self.name).await?;
        while let Some(piece) = pieces.next().await {
            // A damaged backup cannot restore anything, so it does not need protection.
            let Ok(chunks) = reader.feed(&piece?) else { return Ok(false) };

            txn_count = find_txn_count(&chunks).unwrap_or(txn_count);
            for old in list_entries(chunks) {
                match new.find(&old.key) {
                    Some(version) if version < old.version => return Ok(true),
                    Some(version) if version == old.version && version < revision => {
                        unmatched = unmatched.saturating_sub(1)
                    }
                    // Key records are never deleted, so a missing key record proves a rollback.
                    None if old.key.table == Table::Key => return Ok(true),
                    None if old.key.table == Table::Material && !old.is_tombstone => misses_material = true,
                    Some(_) | None => {}
                }
            }
        }

        // Destroying key material leaves a tombstone, so material that is missing and has no tombstone was lost. But tombstones expire.
        // If some may have expired, missing material counts as lost only if the cluster has not recorded this backup.
        let has_all_tombstones = new.txn_count.saturating_sub(txn_count) < OUTCOME_RETENTION_TXNS;
        let has_lost_material = misses_material && (has_all_tombstones || self.is_unrecorded);
        Ok((unmatched > 0 || has_lost_material) && reader.finish_and_verify().is_ok())
    }
}

/// The version of each record and tombstone of a snapshot. The map is keyed by hashes, so a million records take under 40 MB.
struct RecordVersions {
    hasher: RandomState,
    by_hash: HashMap<u64, Version>,
    txn_count: u64,
}

impl RecordVersions {
    fn read(mut file: &File) -> io::Result<RecordVersions> {
        let mut versions = RecordVersions { hasher: RandomState::new(), by_hash: HashMap::new(), txn_count: 0 };
        let mut reader = SnapshotFileReader::accepting_unknown_tables();
        let mut piece = vec![0; PIECE_BYTES];

        file.rewind()?;
        loop {
            let count = file.read(&mut piece)?;
            if count == 0 {
                return Ok(versions);
            }

            let chunks = reader.feed(&piece[..count]).map_err(io::Error::other)?;
            versions.txn_count = find_txn_count(&chunks).unwrap_or(versions.txn_count);
            for entry in list_entries(chunks) {
                versions.by_hash.insert(versions.hasher.hash_one(entry.key), entry.version);
            }
        }
    }

    fn find(&self, key: &RecordKey) -> Option<Version> {
        self.by_hash.get(&self.hasher.hash_one(key)).copied()
    }
}

struct VersionedKey {
    key: RecordKey,
    version: Version,
    is_tombstone: bool,
}

fn find_txn_count(chunks: &[SnapshotChunk]) -> Option<u64> {
    let is_summary = |pair: &&SnapshotPair| pair.table == SnapshotTable::Machine && pair.key == STATE_KEY;
    let pair = chunks.iter().flat_map(|chunk| &chunk.pairs).find(is_summary)?;

    Some(StateSummary::from_bytes(&pair.value).ok()?.applied.txn_count)
}

/// Lists the entries in these chunks. Skips tables that only newer releases know.
fn list_entries(chunks: Vec<SnapshotChunk>) -> impl Iterator<Item = VersionedKey> {
    chunks.into_iter().flat_map(|chunk| chunk.pairs).filter_map(|pair| parse_entry(&pair))
}

fn parse_entry(pair: &SnapshotPair) -> Option<VersionedKey> {
    match pair.table {
        SnapshotTable::Records => {
            let (version, _) = split_version_and_value(&pair.value).ok()?;
            Some(VersionedKey { key: RecordKey::from_bytes(&pair.key).ok()?, version, is_tombstone: false })
        }
        SnapshotTable::Machine => match MachineEntry::parse_pair(&pair.key, &pair.value).ok()? {
            MachineEntry::Tombstone(key, version, _) => Some(VersionedKey { key, version, is_tombstone: true }),
            _ => None,
        },
    }
}
