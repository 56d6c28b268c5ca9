//! Receives snapshots. Before a chunk is acknowledged, it is durable in the unused copy of the state, together with the progress of
//! the transfer. So a broken connection, or a restart of either node, costs only one chunk. The end part is acknowledged only after
//! the whole state was read back, hashed again, and found to match the header and this cluster.
//!
//! Must not contain: when a snapshot is handed to Raft (`install.rs`), how it becomes the current state (`store.rs`).

use super::shared_state::SharedState;
use super::snapshot::{
    ReceivedSnapshot, SnapshotContent, log_id_from_header_form, snapshot_meta_from_header, table_to_space,
};
use super::store::StoredLogPosition;
use super::wire::{InvalidMessage, decode_required};
use super::{LogId, SnapshotMeta, Vote};
use crate::FatalError;
use crate::machine::{LoadFailed, LoadedState, StateMachine, is_replicated_state_key};
use crate::peers::FrameRejection;
use crate::state_copy::StateCopy;
use bytes::Bytes;
use claviger_core::codec::{Canonical, Malformed, Reader, Writer};
use claviger_core::name::{Digest, Lineage, NodeId};
use claviger_core::snapshot::{HEADER_BYTES_MAX, SnapshotChunk, SnapshotHeader, SnapshotPart, SnapshotProgress};
use claviger_env::disk::{Batch, Disk, DiskFailed, DiskReader, Space};
use claviger_env::runtime;
use claviger_proto::peer::v1 as pb;
use std::sync::Arc;
use tokio::sync::{Mutex, OwnedMutexGuard};

/// In `Space::Raft`: the snapshot that is being received, and its progress.
const STAGED_KEY: &[u8] = b"staged";
const FORMAT: u16 = 1;

/// Receives snapshots, one at a time. Cheap to clone.
#[derive(Clone)]
pub(crate) struct SnapshotReceiver(Arc<ReceiverState>);

struct ReceiverState {
    disk: Arc<dyn Disk>,
    shared_state: Arc<SharedState>,
    /// Guards the unused copy of the state. Each writer holds this lock. A verified snapshot also holds it until the snapshot is
    /// installed or dropped.
    staging: Arc<Mutex<SnapshotStaging>>,
}

/// The snapshot in the unused copy of the state. Only one snapshot is staged at a time: the snapshot from the leader with the
/// highest vote.
#[derive(Default)]
pub(crate) struct SnapshotStaging {
    /// The vote of the leader that last offered a snapshot, or `None` if there was no offer since this node started.
    vote: Option<Vote>,
    staged: Option<StagedSnapshot>,
}

impl SnapshotStaging {
    /// Call this when the staged snapshot becomes the current state.
    pub fn clear_staged_snapshot(&mut self, writes: &mut Batch) {
        self.staged = None;
        writes.delete(Space::Raft, STAGED_KEY);
    }

    /// Call this when the other copy of the state contains a whole snapshot.
    pub fn set_staged(&mut self, staged: StagedSnapshot) {
        self.staged = Some(staged);
    }
}

/// A snapshot that was received partly or completely. It is stored as `FORMAT`, then the length-prefixed header, then the progress.
#[derive(Clone)]
pub(crate) struct StagedSnapshot {
    pub header: SnapshotHeader,
    progress: SnapshotProgress,
}

impl StagedSnapshot {
    pub fn new(header: SnapshotHeader, progress: SnapshotProgress) -> StagedSnapshot {
        StagedSnapshot { header, progress }
    }

    fn position(&self) -> TransferPosition {
        TransferPosition { chunks: self.progress.chunks, digest: self.progress.digest }
    }

    /// Stores which snapshot is being received, and its progress, as a part of `writes`.
    pub fn add_progress_write_to_batch(&self, writes: &mut Batch) {
        writes.put(Space::Raft, STAGED_KEY, self.to_bytes());
    }
}

/// Loads the snapshot that was staged before the node restarted. A record that cannot be decoded comes from another release, and is
/// treated as absent.
pub(crate) fn load_staged_snapshot(disk: &dyn DiskReader) -> Result<Option<StagedSnapshot>, DiskFailed> {
    Ok(disk.read(Space::Raft, STAGED_KEY)?.and_then(|bytes| StagedSnapshot::from_bytes(&bytes).ok()))
}

impl Canonical for StagedSnapshot {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).len_prefixed(&self.header.to_bytes());
        self.progress.write(w);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("the record of a partly received snapshot has an unknown format"));
        }
        Ok(StagedSnapshot {
            header: SnapshotHeader::from_bytes(r.len_prefixed(HEADER_BYTES_MAX)?)?,
            progress: SnapshotProgress::read(r)?,
        })
    }
}

/// The number of snapshot chunks that this node has received, and the digest after the last of these chunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TransferPosition {
    pub chunks: u64,
    pub digest: Digest,
}

/// The result of receiving one part of a snapshot.
pub(crate) enum ReceiveOutcome {
    /// More parts must follow, from this position on.
    NeedsMore(TransferPosition),
    /// The snapshot is complete and verified.
    Complete { vote: Vote, meta: SnapshotMeta, image: SnapshotContent },
}

/// A received part, and the snapshot to which it belongs.
struct ReceivedPart {
    vote: Vote,
    image: Digest,
    part: Bytes,
    digest: Digest,
}

impl SnapshotReceiver {
    /// Resumes the snapshot that was staged before the node restarted, or deletes it if it is no longer useful.
    pub async fn open(disk: Arc<dyn Disk>, shared_state: Arc<SharedState>) -> Result<SnapshotReceiver, DiskFailed> {
        let stored = disk.read(Space::Raft, STAGED_KEY)?;
        let staged = load_staged_snapshot(&*disk)?;
        let applied = shared_state.view.read().0.applied_index;
        let staged = staged.filter(|staged| staged.header.last.index > applied);

        let other = shared_state.state_copies.current().other_copy();
        if staged.is_none() && (stored.is_some() || !other.is_empty(&*disk)?) {
            let mut writes = Batch::default();
            other.clear(&mut writes);
            writes.delete(Space::Raft, STAGED_KEY);
            disk.write(writes).await?;
        }

        let staging = Arc::new(Mutex::new(SnapshotStaging { vote: None, staged }));
        Ok(SnapshotReceiver(Arc::new(ReceiverState { disk, shared_state, staging })))
    }

    /// Handles a leader's offer. Returns how much of the snapshot this node already has.
    pub async fn handle_offer(
        &self,
        offer: pb::SnapshotOffer,
        pinned: Option<Lineage>,
    ) -> Result<TransferPosition, FrameRejection> {
        let vote: Vote = decode_required(offer.vote).map_err(to_unreadable_rejection)?;
        let header = parse_snapshot_header(&offer.header)?;
        if pinned != Some(header.lineage) {
            return Err(FrameRejection::OtherCluster);
        }

        let staging = self.try_lock_staging()?;
        let snapshot_receiver = self.clone();
        run_uncancellable(
            async move { snapshot_receiver.begin_or_resume_transfer(staging, vote, header, offer.anew).await },
        )
        .await
    }

    /// Receives one part of the most recently offered snapshot.
    pub async fn receive_part(
        &self,
        part: pb::SnapshotPart,
        pinned: Option<Lineage>,
    ) -> Result<ReceiveOutcome, FrameRejection> {
        let received = ReceivedPart::from_proto(part).map_err(to_unreadable_rejection)?;
        let staging = self.try_lock_staging()?;
        let snapshot_receiver = self.clone();
        run_uncancellable(async move { snapshot_receiver.store_chunk_or_verify_end(staging, received, pinned).await })
            .await
    }

    /// Deletes the staged snapshot if this node has already applied the snapshot's last entry.
    pub async fn delete_staged_snapshot_if_outdated(&self) {
        let applied = self.0.shared_state.view.read().0.applied_index;
        let Ok(mut staging) = self.try_lock_staging() else { return };
        if staging.staged.as_ref().is_some_and(|staged| staged.header.last.index <= applied) {
            // Ignore an error here: the failure has already halted the node.
            let _ = self.delete_staged_snapshot(&mut staging).await;
        }
    }

    /// Locks the staging area. Fails while another snapshot is being processed. The sender then tries again later.
    pub fn try_lock_staging(&self) -> Result<OwnedMutexGuard<SnapshotStaging>, FrameRejection> {
        self.0.staging.clone().try_lock_owned().map_err(|_| FrameRejection::BusyWithSnapshot)
    }

    fn unused_state_copy(&self) -> StateCopy {
        self.0.shared_state.state_copies.current().other_copy()
    }

    async fn begin_or_resume_transfer(
        &self,
        mut staging: OwnedMutexGuard<SnapshotStaging>,
        vote: Vote,
        header: SnapshotHeader,
        anew: bool,
    ) -> Result<TransferPosition, FrameRejection> {
        let older = |staged: &StagedSnapshot| staged.header.last.index > header.last.index;
        let stale = staging.vote == Some(vote) && staging.staged.as_ref().is_some_and(older);
        if staging.vote.is_some_and(|heard| heard > vote) || stale {
            return Err(FrameRejection::BusyWithSnapshot);
        }

        staging.vote = Some(vote);
        if let Some(staged) = staging.staged.as_ref().filter(|staged| staged.header == header && !anew) {
            if staged.progress.chunks > 0 {
                self.0.shared_state.counters.count_snapshot_resumed();
            }
            let index = staged.header.last.index;
            let chunks = staged.progress.chunks;
            tracing::info!(index, chunks, "receiving a snapshot, resuming an interrupted transfer");
            return Ok(staged.position());
        }

        tracing::info!(index = header.last.index, anew, "receiving a snapshot");
        let progress = SnapshotProgress::new(header.snapshot_id());
        let staged = StagedSnapshot { header, progress };

        let mut writes = Batch::default();
        self.unused_state_copy().clear(&mut writes);
        staged.add_progress_write_to_batch(&mut writes);
        staging.staged = None;
        self.write_to_disk_or_halt(writes).await?;

        let position = staged.position();
        staging.staged = Some(staged);
        Ok(position)
    }

    async fn store_chunk_or_verify_end(
        &self,
        staging: OwnedMutexGuard<SnapshotStaging>,
        received: ReceivedPart,
        pinned: Option<Lineage>,
    ) -> Result<ReceiveOutcome, FrameRejection> {
        let staged = staging.staged.as_ref().ok_or(FrameRejection::Unreadable)?;
        if staging.vote != Some(received.vote) || staged.header.snapshot_id() != received.image {
            return Err(FrameRejection::Unreadable);
        }

        let mut progress = staged.progress.clone();
        let taken = progress.verify_and_count_part(&received.part, &received.digest);
        match taken {
            Ok(SnapshotPart::Chunk(chunk)) => self.store_chunk(staging, progress, chunk).await,
            Ok(SnapshotPart::End(_)) => self.verify_complete_snapshot(staging, received.vote, pinned).await,
            Err(_) if is_end_part(&staged.progress, &received.part) => {
                self.delete_invalid_snapshot_and_fail(staging, "its end part does not match the chunks received").await
            }
            // A chunk that this node already has was sent again, because its sender got no answer.
            Err(_) if is_repeated_chunk(&staged.progress, &received.part) => {
                Ok(ReceiveOutcome::NeedsMore(staged.position()))
            }
            Err(_) => Err(FrameRejection::Unreadable),
        }
    }

    async fn store_chunk(
        &self,
        mut staging: OwnedMutexGuard<SnapshotStaging>,
        progress: SnapshotProgress,
        chunk: SnapshotChunk,
    ) -> Result<ReceiveOutcome, FrameRejection> {
        let Some(mut staged) = staging.staged.clone() else { return Err(FrameRejection::Unreadable) };

        let mut writes = Batch::default();
        for pair in chunk.pairs {
            let space = table_to_space(pair.table);
            let position = space == Space::Machine && StoredLogPosition::is_position_key(&pair.key);
            if !position && !is_replicated_state_key(space, &pair.key) {
                return self
                    .delete_invalid_snapshot_and_fail(staging, "it contains an entry that is not allowed in a state")
                    .await;
            }
            writes.put(space, pair.key, pair.value);
        }

        staged.progress = progress;
        let mut writes = self.unused_state_copy().redirect_batch(writes);
        staged.add_progress_write_to_batch(&mut writes);
        self.write_to_disk_or_halt(writes).await?;

        let answer = ReceiveOutcome::NeedsMore(staged.position());
        staging.staged = Some(staged);
        Ok(answer)
    }

    /// Verifies the snapshot after all parts have arrived. Reads it back from the disk, because the stored data may differ from what
    /// was sent.
    async fn verify_complete_snapshot(
        &self,
        staging: OwnedMutexGuard<SnapshotStaging>,
        vote: Vote,
        pinned: Option<Lineage>,
    ) -> Result<ReceiveOutcome, FrameRejection> {
        let Some(staged) = staging.staged.clone() else { return Err(FrameRejection::Unreadable) };
        let disk: Arc<dyn DiskReader> = self.0.disk.clone();
        let staged_state = self.unused_state_copy().reader(disk);

        match runtime::run_blocking(move || verify_staged_snapshot(&staged_state, &staged, pinned)).await {
            Ok(VerifiedState { machine, meta }) => {
                let image = SnapshotContent::Verified(Box::new(ReceivedSnapshot { machine, staging }));
                Ok(ReceiveOutcome::Complete { vote, meta, image })
            }
            Err(LoadFailed::Disk(failed)) => {
                self.0.shared_state.halt.halt(FatalError::Disk(failed));
                Err(FrameRejection::Stopped)
            }
            Err(LoadFailed::Damaged(what)) => self.delete_invalid_snapshot_and_fail(staging, &what).await,
            Err(LoadFailed::NewerRelease(_)) => {
                self.delete_invalid_snapshot_and_fail(staging, "it has a feature level that this release does not read")
                    .await
            }
        }
    }

    /// Drops the whole snapshot. If it is offered again, the transfer begins from the start.
    async fn delete_invalid_snapshot_and_fail(
        &self,
        mut staging: OwnedMutexGuard<SnapshotStaging>,
        what: &str,
    ) -> Result<ReceiveOutcome, FrameRejection> {
        self.0.shared_state.counters.count_snapshot_refused();
        let index = staging.staged.as_ref().map(|staged| staged.header.last.index);
        tracing::warn!(what, index, "a received snapshot is not valid, and was deleted");

        self.delete_staged_snapshot(&mut staging).await?;
        Err(FrameRejection::Unreadable)
    }

    async fn delete_staged_snapshot(&self, staging: &mut SnapshotStaging) -> Result<(), FrameRejection> {
        staging.staged = None;
        let mut writes = Batch::default();
        self.unused_state_copy().clear(&mut writes);
        writes.delete(Space::Raft, STAGED_KEY);
        self.write_to_disk_or_halt(writes).await
    }

    async fn write_to_disk_or_halt(&self, writes: Batch) -> Result<(), FrameRejection> {
        self.0.disk.write(writes).await.map_err(|failed| {
            self.0.shared_state.halt.halt(FatalError::Disk(failed));
            FrameRejection::Stopped
        })
    }
}

impl ReceivedPart {
    fn from_proto(part: pb::SnapshotPart) -> Result<ReceivedPart, InvalidMessage> {
        let digest = |bytes: &[u8]| bytes.try_into().map(Digest).map_err(|_| InvalidMessage);
        Ok(ReceivedPart {
            vote: decode_required(part.vote)?,
            image: digest(&part.image)?,
            digest: digest(&part.digest)?,
            part: part.part,
        })
    }
}

/// Runs `work` in a task of its own, so that it completes even if the caller is dropped. Otherwise `SnapshotStaging`
/// could miss a write that the disk has stored.
async fn run_uncancellable<T: Send + 'static>(
    work: impl Future<Output = Result<T, FrameRejection>> + Send + 'static,
) -> Result<T, FrameRejection> {
    runtime::spawn(work).await.unwrap_or(Err(FrameRejection::Stopped))
}

/// A staged state that matches its header and this node's lineage.
pub(crate) struct VerifiedState {
    pub machine: StateMachine,
    pub meta: SnapshotMeta,
}

/// Reads the whole received state back, and compares it with the header and with this node's lineage.
pub(crate) fn verify_staged_snapshot(
    staged_state: &dyn DiskReader,
    staged: &StagedSnapshot,
    pinned: Option<Lineage>,
) -> Result<VerifiedState, LoadFailed> {
    let header = &staged.header;
    let meta = snapshot_meta_from_header(&header.last, &header.members)
        .map_err(|_| LoadFailed::Damaged("the membership in its header is not valid".into()))?;
    let position = StoredLogPosition::read(staged_state)?;
    let LoadedState { machine, hashes_match } = StateMachine::read_state_and_compare_hashes(staged_state, pinned)?;
    let sum = machine.state_summary();

    let checks = [
        (hashes_match, "its state does not match its hash"),
        (position.last == meta.last_log_id, "its last log entry does not match its header"),
        (position.membership == meta.last_membership, "its members do not match its header"),
        (
            sum.applied.revision == header.revision && sum.applied.txn_count == header.txn_count,
            "its revision or transaction count does not match its header",
        ),
        (sum.applied.time == header.time, "its time does not match its header"),
        ((sum.shared, sum.local) == (header.shared, header.local), "its state hash does not match its header"),
        (
            machine.config_chain().newest_config().is_some_and(|h| h.config.generation == header.generation),
            "its generation does not match its header",
        ),
        (
            count_pairs(staged_state)? == staged.progress.pairs,
            "the number of stored entries differs from the number sent",
        ),
    ];
    if let Some((_, what)) = checks.into_iter().find(|(good, _)| !good) {
        return Err(LoadFailed::Damaged(what.into()));
    }

    let member_list = machine.config_chain().member_list();
    // Check against the snapshot's own member list, because this node's member list may be older or newer.
    let known = |id: &u64| member_list.is_some_and(|member_list| member_list.member(NodeId(*id)).is_some());
    if !header.members.nodes.0.iter().all(known) {
        return Err(LoadFailed::Damaged("its Raft membership does not match its member list".into()));
    }

    Ok(VerifiedState { machine, meta })
}

fn count_pairs(staged_state: &dyn DiskReader) -> Result<u64, LoadFailed> {
    let mut pairs = 0;
    for space in [Space::Records, Space::Machine] {
        crate::machine::for_each_pair_in_space(staged_state, space, |_| {
            pairs += 1;
            Ok(())
        })?;
    }
    Ok(pairs)
}

/// Returns true if the part is a chunk that this node has already received.
fn is_repeated_chunk(progress: &SnapshotProgress, part: &[u8]) -> bool {
    matches!(SnapshotPart::from_bytes(part), Ok(SnapshotPart::Chunk(chunk)) if chunk.number < progress.chunks)
}

/// Returns true if the part is the snapshot's end part, and this node has exactly the chunks that precede it.
fn is_end_part(progress: &SnapshotProgress, part: &[u8]) -> bool {
    matches!(SnapshotPart::from_bytes(part), Ok(SnapshotPart::End(end)) if end.chunks == progress.chunks)
}

/// The last log entry that an offered snapshot covers.
pub(crate) fn offered_last_log_id(offer: &pb::SnapshotOffer) -> Result<LogId, FrameRejection> {
    Ok(log_id_from_header_form(&parse_snapshot_header(&offer.header)?.last))
}

fn parse_snapshot_header(bytes: &[u8]) -> Result<SnapshotHeader, FrameRejection> {
    if bytes.len() > HEADER_BYTES_MAX {
        return Err(FrameRejection::Unreadable);
    }
    SnapshotHeader::from_bytes(bytes).map_err(|_| FrameRejection::Unreadable)
}

fn to_unreadable_rejection(_: InvalidMessage) -> FrameRejection {
    FrameRejection::Unreadable
}
