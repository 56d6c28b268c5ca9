//! Restores a snapshot from a file on a node that belongs to no cluster. The content is verified while it is read, and
//! written to the copy of the state that is not in use. Only a mandate of its custodians makes that the current state
//! (`recovery.rs`): then it is read back and verified again.

use super::LogId;
use super::snapshot::space_of;
use super::snapshot_receiver::{SnapshotStaging, Staged, prove, staged};
use super::store::{Position, SharedState};
use crate::machine::is_of_state;
use crate::state_copy::StateCopy;
use crate::{Fatal, StartFailed};
use claviger_core::audit::SignedHead;
use claviger_core::cluster_config::SignedConfig;
use claviger_core::config_chain::ConfigChain;
use claviger_core::custody::key_slot::KeySlot;
use claviger_core::custody::recovery_grant::SignedRecoveryGrant;
use claviger_core::member_list::Custodians;
use claviger_core::name::Digest;
use claviger_core::snapshot::file::{FileBroken, FileReader, Inspected};
use claviger_core::snapshot::{SnapshotChunk, SnapshotHeader};
use claviger_env::disk::{Batch, Disk, DiskFailed, Space};
use std::fmt;
use std::sync::Arc;
use tokio::sync::OwnedMutexGuard;

/// A restored snapshot that waits for a mandate.
#[derive(Clone)]
pub struct Restored {
    pub header: SnapshotHeader,
    pub chain: ConfigChain,
    /// All configs of that chain.
    pub links: Vec<SignedConfig>,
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
    Broken(FileBroken),
    /// This node is configured for another cluster or region.
    OtherCluster,
    /// That cluster has no custodians who could sign a mandate: a file opens its root key.
    NoCustodians,
    Disk(DiskFailed),
}

impl fmt::Display for RestoreFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RestoreFailed::NotEmpty => f.write_str("the node belongs to a cluster, or is receiving a snapshot already"),
            RestoreFailed::Broken(why) => why.fmt(f),
            RestoreFailed::OtherCluster => f.write_str("the node is configured for another cluster or region"),
            RestoreFailed::NoCustodians => f.write_str("that cluster has no custodians who could give a mandate"),
            RestoreFailed::Disk(failed) => failed.fmt(f),
        }
    }
}

impl std::error::Error for RestoreFailed {}

impl From<FileBroken> for RestoreFailed {
    fn from(why: FileBroken) -> Self {
        RestoreFailed::Broken(why)
    }
}

/// A restore in progress.
pub struct Restoring {
    disk: Arc<dyn Disk>,
    shared_state: Arc<SharedState>,
    /// Held so that nothing else is written to that copy of the state.
    staging: OwnedMutexGuard<SnapshotStaging>,
    bank: StateCopy,
    reader: FileReader,
}

impl Restoring {
    /// Clears the copy of the state that is not in use.
    pub(crate) async fn begin(
        disk: Arc<dyn Disk>,
        shared_state: Arc<SharedState>,
        mut staging: OwnedMutexGuard<SnapshotStaging>,
    ) -> Result<Restoring, RestoreFailed> {
        let bank = shared_state.banks.current().next();
        let mut writes = Batch::default();
        bank.clear(&mut writes);
        staging.installed(&mut writes);
        let restoring = Restoring { disk, shared_state, staging, bank, reader: FileReader::default() };
        restoring.write(writes).await?;
        Ok(restoring)
    }

    /// Takes the next bytes of the file, in pieces of any length. Returns when their content is durable.
    ///
    /// # Errors
    /// If the file is not valid. It must not be fed any further then.
    pub async fn feed(&mut self, bytes: &[u8]) -> Result<(), RestoreFailed> {
        for chunk in self.reader.feed(bytes)? {
            let writes = self.bank.place(pairs(chunk)?);
            self.write(writes).await?;
        }
        Ok(())
    }

    /// Call this after the last byte. The verified snapshot then waits for its mandate, as long as the node runs.
    ///
    /// # Errors
    /// If the file ends too early, or its content does not match its header.
    pub async fn finish(mut self) -> Result<Restored, RestoreFailed> {
        let Inspected { header, progress, chain, links, custodians, slots, audit_heads, .. } =
            std::mem::take(&mut self.reader).finish()?;
        let custodians = custodians.ok_or(RestoreFailed::NoCustodians)?;
        let staged = Staged::new(header.clone(), progress);
        let mut writes = Batch::default();
        staged.put(&mut writes);
        self.write(writes).await?;
        self.staging.keep(staged);
        Ok(Restored { header, chain, links, custodians, slots, audit_heads })
    }

    async fn write(&self, writes: Batch) -> Result<(), RestoreFailed> {
        self.disk.write(writes).await.map_err(|failed| {
            self.shared_state.halt.halt(Fatal::Disk(failed.clone()));
            RestoreFailed::Disk(failed)
        })
    }
}

fn pairs(chunk: SnapshotChunk) -> Result<Batch, FileBroken> {
    let mut writes = Batch::default();
    for pair in chunk.pairs {
        let space = space_of(pair.table);
        let position = space == Space::Machine && Position::lies_at(&pair.key);
        if !position && !is_of_state(space, &pair.key) {
            return Err(FileBroken::Unreadable);
        }
        writes.put(space, pair.key, pair.value);
    }
    Ok(writes)
}

/// Makes the restored snapshot `image` the current state, as a part of `batch`. Before that, reads it back from the
/// disk and verifies it and the mandate again. Returns the last entry that the snapshot covers, or `None` if it is not
/// there.
pub(crate) fn make_current(
    disk: &Arc<dyn Disk>,
    image: &Digest,
    mandate: &SignedRecoveryGrant,
    batch: &mut Batch,
) -> Result<Option<LogId>, StartFailed> {
    let damaged = StartFailed::Damaged;
    let staged = staged(&**disk).map_err(StartFailed::Disk)?.filter(|staged| staged.header.image() == *image);
    let Some(staged) = staged else { return Ok(None) };
    let old = StateCopy::current(&**disk).map_err(crate::ledger::not_loaded)?;
    let new = old.next();
    let lying = new.of(disk.clone());
    let (mut machine, meta) = prove(&lying, &staged, Some(staged.header.lineage)).map_err(crate::ledger::not_loaded)?;
    if !mandate.follows(machine.chain()) {
        return Err(damaged("the custodians' mandate is not for the restored snapshot"));
    }
    let founding = machine.chain().signed_genesis().cloned().ok_or(damaged("the restored snapshot has no founding"))?;
    let position = Position { last: meta.last_log_id, membership: meta.last_membership };
    let last = position.last.ok_or(damaged("the restored snapshot ends nowhere"))?;
    let mut writes = Batch::default();
    // The custodians have accepted this state with their mandate, so it counts as confirmed.
    let state = machine.store_installed(last.index, Some(last.index), &mut writes);
    position.write(&state, &mut writes);
    batch.0.extend(new.place(writes).0);
    new.select(batch);
    old.clear(batch);
    SnapshotStaging::default().installed(batch);
    crate::node_files::pin_restored(&founding.genesis, batch);
    Ok(Some(last))
}
