//! Sends snapshots: cuts a pinned view of this node's state into chunks, one after another. Only one chunk at a time is in memory.

use super::snapshot::{TABLES, log_id_to_header_form, membership_to_header_form, table_to_space};
use super::{LogId, SnapshotMeta};
use crate::machine::{
    LoadFailed, PublishedState, StateMachine, StateSummary, is_replica_local_key, read_encoded_state_summary,
};
use claviger_core::codec::Canonical;
use claviger_core::name::{Digest, Lineage};
use claviger_core::snapshot::{
    SnapshotChunk, SnapshotHeader, SnapshotPair, SnapshotPartError, SnapshotProgress, SnapshotTable,
};
use claviger_env::disk::{DiskFailed, KeyValue};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Number of key-value pairs that are read at a time. One pair can be as large as a batch.
const SCAN_PAIRS: usize = 32;

/// A view of the state that can be sent many times, with the same chunks each time.
pub(crate) struct SnapshotSender {
    view: Arc<PublishedState>,
    meta: SnapshotMeta,
    header: SnapshotHeader,
    chunk_bytes: usize,
    /// The progress after each chunk that was built so far. An interrupted transfer resumes from one of these points.
    progress_by_chunk: Mutex<Vec<SnapshotProgress>>,
    /// True once this node has verified the view. It does that when another node refuses a part of the snapshot.
    verified: AtomicBool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ChunkingFailed {
    Disk(DiskFailed),
    /// The state is larger than a snapshot may be.
    TooLong,
}

impl std::fmt::Display for ChunkingFailed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ChunkingFailed::Disk(failed) => failed.fmt(f),
            ChunkingFailed::TooLong => f.write_str("the state exceeds the maximum size of a snapshot"),
        }
    }
}

impl std::error::Error for ChunkingFailed {}

impl SnapshotSender {
    /// Creates a snapshot of `view`. Returns `None` before the cluster is initialized, because there is nothing to send.
    pub fn from_view(
        view: Arc<PublishedState>,
        meta: SnapshotMeta,
        chunk_bytes: usize,
    ) -> Result<Option<SnapshotSender>, LoadFailed> {
        let Some(last) = meta.last_log_id.as_ref() else { return Ok(None) };
        let Some(head) = view.chain.newest_config() else { return Ok(None) };
        let Some(stored) = read_encoded_state_summary(&*view.pinned_disk)? else { return Ok(None) };
        let StateSummary { applied: applied_state, shared, local } = StateSummary::from_bytes(&stored)?;

        let header = SnapshotHeader {
            lineage: head.config.lineage,
            generation: head.config.generation,
            last: log_id_to_header_form(last),
            members: membership_to_header_form(&meta.last_membership),
            revision: applied_state.revision,
            txn_count: applied_state.txn_count,
            time: applied_state.time,
            shared,
            local,
        };

        Ok(Some(SnapshotSender {
            view,
            meta,
            header,
            chunk_bytes,
            progress_by_chunk: Mutex::default(),
            verified: AtomicBool::default(),
        }))
    }

    pub fn header(&self) -> &SnapshotHeader {
        &self.header
    }

    pub fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// The last log entry that the snapshot covers.
    pub fn last_log_id(&self) -> Option<&LogId> {
        self.meta.last_log_id.as_ref()
    }

    /// Returns the size of the keys and values that were put into chunks so far, in bytes, for the receiver that is furthest ahead.
    pub fn bytes_chunked(&self) -> u64 {
        self.progress_by_chunk.lock().last().map_or(0, |progress| progress.bytes)
    }

    /// Reads the whole view and verifies its hashes. Later calls do nothing, so repeated refusals of the snapshot cause only one
    /// verification.
    pub fn verify_state_hashes_once(&self, pinned: Option<Lineage>) -> Result<(), LoadFailed> {
        if self.verified.swap(true, Ordering::Relaxed) {
            return Ok(());
        }

        StateMachine::load_and_verify(&*self.view.pinned_disk, pinned).map(drop)
    }

    /// Begins with the first chunk.
    pub fn chunker_from_start(self: &Arc<Self>) -> SnapshotChunker {
        self.chunker_at_nearest_known_chunk(0)
    }

    /// Resumes after `chunks` chunks. Returns `None` if `digest` does not match, which means that the receiver's chunks were split
    /// differently.
    pub async fn resume_chunker(
        self: &Arc<Self>,
        chunks: u64,
        digest: &Digest,
    ) -> Result<Option<SnapshotChunker>, ChunkingFailed> {
        let mut chunker = self.chunker_at_nearest_known_chunk(chunks);
        while chunker.progress.chunks < chunks {
            if chunker.next_chunk()?.is_none() {
                return Ok(None);
            }
            // Yield after each chunk. There may be gigabytes of chunks, and they must not delay heartbeats.
            tokio::task::yield_now().await;
        }

        Ok((chunker.progress.digest == *digest).then_some(chunker))
    }

    /// Begins at the last known chunk boundary that is not after `chunks`.
    fn chunker_at_nearest_known_chunk(self: &Arc<Self>, chunks: u64) -> SnapshotChunker {
        let progress_by_chunk = self.progress_by_chunk.lock();
        let known = progress_by_chunk.len().min(usize::try_from(chunks).unwrap_or(usize::MAX));
        let nearest = known.checked_sub(1).and_then(|at| progress_by_chunk.get(at)).cloned();
        let progress = nearest.unwrap_or_else(|| SnapshotProgress::new(self.header.snapshot_id()));
        SnapshotChunker { snapshot_sender: self.clone(), progress, finished: false }
    }
}

/// Splits a snapshot into parts, starting at a given chunk.
pub(crate) struct SnapshotChunker {
    snapshot_sender: Arc<SnapshotSender>,
    progress: SnapshotProgress,
    finished: bool,
}

impl SnapshotChunker {
    /// Returns the next part and its digest. The chunks come first, then the end part, and then `None`.
    pub fn next_part(&mut self) -> Result<Option<(Vec<u8>, Digest)>, ChunkingFailed> {
        if self.finished {
            return Ok(None);
        }

        let chunk = self.next_chunk()?;
        self.finished = chunk.is_none();
        Ok(Some(chunk.unwrap_or_else(|| self.progress.encode_end())))
    }

    /// Returns true if the end part has been returned.
    pub fn is_finished(&self) -> bool {
        self.finished
    }

    fn next_chunk(&mut self) -> Result<Option<(Vec<u8>, Digest)>, ChunkingFailed> {
        let pairs = self.next_chunk_pairs().map_err(ChunkingFailed::Disk)?;
        if pairs.is_empty() {
            return Ok(None);
        }

        let chunk = SnapshotChunk { number: self.progress.chunks, pairs };
        let given =
            self.progress.count_and_encode_chunk(chunk).map_err(|_: SnapshotPartError| ChunkingFailed::TooLong)?;

        let mut progress_by_chunk = self.snapshot_sender.progress_by_chunk.lock();
        if progress_by_chunk.len() as u64 + 1 == self.progress.chunks {
            progress_by_chunk.push(self.progress.clone());
        }
        Ok(Some(given))
    }

    /// Returns as many of the next pairs as fit into one chunk. A pair that exceeds the chunk size is returned alone.
    fn next_chunk_pairs(&self) -> Result<Vec<SnapshotPair>, DiskFailed> {
        let mut pairs = Vec::new();
        let mut bytes = 0;
        let (mut table, mut after) = self.progress.last.clone().unwrap_or((TABLES[0].0, Vec::new()));

        loop {
            let found = self.scan_table_after_key(table, &after)?;
            let Some((last, _)) = found.last() else {
                let Some((next, _)) = TABLES.into_iter().find(|(next, _)| *next > table) else { return Ok(pairs) };
                table = next;
                after = Vec::new();
                continue;
            };
            after = last.to_vec();

            for (key, value) in found {
                if is_replica_local_key(table_to_space(table), &key) {
                    continue;
                }
                bytes += key.len() + value.len();
                if bytes > self.snapshot_sender.chunk_bytes && !pairs.is_empty() {
                    return Ok(pairs);
                }
                pairs.push(SnapshotPair { table, key: key.to_vec(), value: value.to_vec() });
            }
        }
    }

    fn scan_table_after_key(&self, table: SnapshotTable, after: &[u8]) -> Result<Vec<KeyValue>, DiskFailed> {
        let from = if after.is_empty() { Vec::new() } else { [after, &[0]].concat() };
        self.snapshot_sender.view.pinned_disk.scan(table_to_space(table), &from, None, SCAN_PAIRS)
    }
}
