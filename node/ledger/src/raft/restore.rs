//! Restores a snapshot from a file on a node that belongs to no cluster. The content is verified while it is read, and written to
//! the unused copy of the state. That copy becomes the current state only with a mandate from the cluster's custodians
//! (`recovery.rs`). At that point, the copy is read back and verified again.

use super::LogId;
use super::shared_state::SharedState;
use super::snapshot::table_to_space;
use super::snapshot_receiver::{
    SnapshotStaging, StagedSnapshot, VerifiedState, load_staged_snapshot, verify_staged_snapshot,
};
use super::store::StoredLogPosition;
use crate::machine::is_replicated_state_key;
use crate::state_copy::StateCopy;
use crate::{FatalError, StartFailed};
use claviger_core::audit::SignedHead;
use claviger_core::cluster::config::SignedConfig;
use claviger_core::cluster::config_chain::ConfigChain;
use claviger_core::cluster::member_list::Custodians;
use claviger_core::custody::key_slot::KeySlot;
use claviger_core::custody::mandate::SignedMandate;
use claviger_core::name::Digest;
use claviger_core::snapshot::file::{SnapshotFileError, SnapshotFileReader, VerifiedSnapshotFile};
use claviger_core::snapshot::{SnapshotChunk, SnapshotHeader};
use claviger_env::disk::{Batch, Disk, DiskFailed, Space};
use std::fmt;
use std::sync::Arc;
use tokio::sync::OwnedMutexGuard;

/// A restored snapshot that waits for a mandate.
#[derive(Clone)]
pub struct RestoredSnapshot {
    pub header: SnapshotHeader,
    pub chain: ConfigChain,
    /// All configs of that chain.
    pub configs: Vec<SignedConfig>,
    /// The custodians who can sign the mandate.
    pub custodians: Custodians,
    /// The key slots that hold its root key.
    pub slots: Vec<KeySlot>,
    /// The newest head of each node's audit log.
    pub audit_heads: Vec<SignedHead>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestoreFailed {
    /// The node belongs to a cluster, or is already receiving a snapshot.
    NotEmpty,
    /// The file is not valid.
    Broken(SnapshotFileError),
    /// This node is configured for another cluster or region.
    OtherCluster,
    /// The snapshot's cluster has no custodians who could sign a mandate, because the cluster is unsealed with a file.
    NoCustodians,
    Disk(DiskFailed),
}

impl fmt::Display for RestoreFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RestoreFailed::NotEmpty => f.write_str("the node belongs to a cluster, or is receiving a snapshot already"),
            RestoreFailed::Broken(why) => why.fmt(f),
            RestoreFailed::OtherCluster => f.write_str("the node is configured for another cluster or region"),
            RestoreFailed::NoCustodians => {
                f.write_str("the snapshot's cluster has no custodians who could sign a mandate")
            }
            RestoreFailed::Disk(failed) => failed.fmt(f),
        }
    }
}

impl std::error::Error for RestoreFailed {}

impl From<SnapshotFileError> for RestoreFailed {
    fn from(why: SnapshotFileError) -> Self {
        RestoreFailed::Broken(why)
    }
}

/// A restore in progress.
pub struct SnapshotRestore {
    disk: Arc<dyn Disk>,
    shared_state: Arc<SharedState>,
    /// This lock prevents other writes to the unused copy of the state during the restore.
    staging: OwnedMutexGuard<SnapshotStaging>,
    state_copy: StateCopy,
    reader: SnapshotFileReader,
}

impl SnapshotRestore {
    /// Clears the copy of the state that is not in use.
    pub(crate) async fn begin(
        disk: Arc<dyn Disk>,
        shared_state: Arc<SharedState>,
        mut staging: OwnedMutexGuard<SnapshotStaging>,
    ) -> Result<SnapshotRestore, RestoreFailed> {
        let state_copy = shared_state.state_copies.current().other_copy();
        let mut writes = Batch::default();
        state_copy.clear(&mut writes);
        staging.clear_staged_snapshot(&mut writes);

        let restore =
            SnapshotRestore { disk, shared_state, staging, state_copy, reader: SnapshotFileReader::default() };
        restore.write_to_disk_or_halt(writes).await?;
        Ok(restore)
    }

    /// Takes the next bytes of the file, in pieces of any length. Returns when their content is durable.
    ///
    /// # Errors
    /// If the file is not valid. Do not pass more bytes after an error.
    pub async fn verify_and_stage_bytes(&mut self, bytes: &[u8]) -> Result<(), RestoreFailed> {
        for chunk in self.reader.feed(bytes)? {
            let writes = self.state_copy.redirect_batch(chunk_to_batch(chunk)?);
            self.write_to_disk_or_halt(writes).await?;
        }
        Ok(())
    }

    /// Call this after the last byte. The verified snapshot then waits for a mandate until the node stops.
    ///
    /// # Errors
    /// If the file ends too early, or its content does not match its header.
    pub async fn verify_and_finish_staging(mut self) -> Result<RestoredSnapshot, RestoreFailed> {
        let VerifiedSnapshotFile { header, progress, chain, configs, custodians, slots, audit_heads, .. } =
            std::mem::take(&mut self.reader).finish_and_verify()?;
        let custodians = custodians.ok_or(RestoreFailed::NoCustodians)?;

        let staged = StagedSnapshot::new(header.clone(), progress);
        let mut writes = Batch::default();
        staged.add_progress_write_to_batch(&mut writes);
        self.write_to_disk_or_halt(writes).await?;

        self.staging.set_staged(staged);
        Ok(RestoredSnapshot { header, chain, configs, custodians, slots, audit_heads })
    }

    async fn write_to_disk_or_halt(&self, writes: Batch) -> Result<(), RestoreFailed> {
        self.disk.write(writes).await.map_err(|failed| {
            self.shared_state.halt.halt(FatalError::Disk(failed.clone()));
            RestoreFailed::Disk(failed)
        })
    }
}

fn chunk_to_batch(chunk: SnapshotChunk) -> Result<Batch, SnapshotFileError> {
    let mut writes = Batch::default();
    for pair in chunk.pairs {
        let space = table_to_space(pair.table);
        let position = space == Space::Machine && StoredLogPosition::is_position_key(&pair.key);
        if !position && !is_replicated_state_key(space, &pair.key) {
            return Err(SnapshotFileError::ForeignEntry);
        }

        writes.put(space, pair.key, pair.value);
    }
    Ok(writes)
}

/// Makes the restored snapshot `image` the current state, as a part of `batch`. First reads the snapshot back from the disk, and
/// verifies the snapshot and the mandate again. Returns the last entry that the snapshot covers, or `None` if the snapshot is not on
/// the disk.
pub(crate) fn activate_restored_snapshot(
    disk: &Arc<dyn Disk>,
    image: &Digest,
    mandate: &SignedMandate,
    batch: &mut Batch,
) -> Result<Option<LogId>, StartFailed> {
    let damaged = |problem: &str| StartFailed::Damaged(problem.into());
    let staged = load_staged_snapshot(&**disk)
        .map_err(StartFailed::Disk)?
        .filter(|staged| staged.header.snapshot_id() == *image);
    let Some(staged) = staged else { return Ok(None) };

    let old = StateCopy::read_current_from_disk(&**disk).map_err(crate::ledger::load_error_to_start_error)?;
    let new = old.other_copy();
    let staged_state = new.reader(disk.clone());
    let VerifiedState { mut machine, meta } =
        verify_staged_snapshot(&staged_state, &staged, Some(staged.header.lineage))
            .map_err(crate::ledger::load_error_to_start_error)?;
    if !mandate.is_valid_for_chain(machine.config_chain()) {
        return Err(damaged("the custodians' mandate is not for the restored snapshot"));
    }

    let signed_genesis = machine
        .config_chain()
        .signed_genesis()
        .cloned()
        .ok_or_else(|| damaged("the restored snapshot has no genesis"))?;
    let position = StoredLogPosition { last: meta.last_log_id, membership: meta.last_membership };
    let last = position.last.ok_or_else(|| damaged("the restored snapshot has no last log entry"))?;

    let mut writes = Batch::default();
    // The custodians have accepted this state with their mandate, so it counts as confirmed.
    let state = machine.mark_snapshot_installed(last.index, Some(last.index), &mut writes);
    position.write_bound_to_state(&state, &mut writes);
    batch.0.extend(new.redirect_batch(writes).0);

    new.make_current(batch);
    old.clear(batch);
    SnapshotStaging::default().clear_staged_snapshot(batch);
    crate::node_files::pin_restored_genesis(&signed_genesis.genesis, batch);

    Ok(Some(last))
}
