//! Exports the current state as a snapshot, to be stored outside of the cluster.

use crate::Ledger;
use crate::machine::LoadFailed;
use crate::raft::snapshot_sender::{ChunkingFailed, SnapshotChunker, SnapshotSender};
use crate::raft::store::StoredLogPosition;
use claviger_core::name::Digest;
use claviger_core::snapshot::{CHUNK_BYTES, SnapshotHeader};
use std::sync::Arc;

/// A pinned view of the state. Later writes do not change it. While it exists, the disk keeps the old versions of its data.
pub struct SnapshotExport {
    header: SnapshotHeader,
    chunker: SnapshotChunker,
}

impl SnapshotExport {
    pub fn header(&self) -> &SnapshotHeader {
        &self.header
    }

    /// Returns the next part in its canonical form, with its digest. The chunks come first, then the end part, and then `None`.
    ///
    /// # Errors
    /// If the state cannot be read. The text is for the log.
    pub fn next_part(&mut self) -> Result<Option<(Vec<u8>, Digest)>, String> {
        self.chunker.next_part().map_err(|failed: ChunkingFailed| failed.to_string())
    }
}

impl Ledger {
    /// A snapshot of the current state. `None` before the cluster init.
    ///
    /// # Errors
    /// If the state cannot be read. The text is for the log.
    pub fn export_snapshot(&self) -> Result<Option<SnapshotExport>, String> {
        let view = self.view().0;
        let describe = |failed: LoadFailed| format!("{failed:?}");
        let meta = StoredLogPosition::read(&*view.pinned_disk).map_err(describe)?.to_snapshot_meta();

        let snapshot_sender = SnapshotSender::from_view(view, meta, CHUNK_BYTES).map_err(describe)?.map(Arc::new);
        Ok(snapshot_sender.map(|snapshot_sender| SnapshotExport {
            header: snapshot_sender.header().clone(),
            chunker: snapshot_sender.chunker_from_start(),
        }))
    }
}
