//! Receives snapshots. Each chunk is durable in the copy of the state that is not in use before it is acknowledged, together with the
//! progress of the transfer: a broken connection, or a restart of either node, costs one chunk. The end is acknowledged only after the
//! whole state was read back and hashed again, and matches the header and this cluster.
//!
//! Must not contain: when a snapshot is handed to Raft (`install.rs`), how it becomes the current state (`store.rs`).

use super::snapshot::{Image, VerifiedSnapshot, id_of, meta_of, space_of};
use super::store::{Position, SharedState};
use super::wire::{Unreadable, need};
use super::{LogId, SnapshotMeta, Vote};
use crate::Fatal;
use crate::machine::{LoadFailed, Machine, is_of_state};
use crate::peers::Turned;
use crate::state_copy::StateCopy;
use bytes::Bytes;
use claviger_core::codec::{Canonical, Malformed, Reader, Writer};
use claviger_core::name::{Digest, Lineage, NodeId};
use claviger_core::snapshot::{HEADER_BYTES_MAX, Part, Progress, SnapshotChunk, SnapshotHeader};
use claviger_env::disk::{Batch, Disk, DiskFailed, Reading, Space};
use claviger_env::runtime;
use claviger_proto::peer::v1 as pb;
use std::sync::Arc;
use tokio::sync::{Mutex, OwnedMutexGuard};

/// In `Space::Raft`: the snapshot that is being received, and its progress.
const STAGED: &[u8] = b"staged";
const FORMAT: u16 = 1;

/// Receives snapshots, one at a time. Cheap to clone.
#[derive(Clone)]
pub(crate) struct SnapshotReceiver(Arc<Shared>);

struct Shared {
    disk: Arc<dyn Disk>,
    shared_state: Arc<SharedState>,
    /// Held by each writer to the other copy of the state, and by a verified snapshot until it is installed or dropped.
    staging: Arc<Mutex<SnapshotStaging>>,
}

/// The snapshot in the other copy of the state. There is only one: that of the leader with the highest vote.
#[derive(Default)]
pub(crate) struct SnapshotStaging {
    /// The vote of the last offer since this node's start.
    vote: Option<Vote>,
    staged: Option<Staged>,
}

impl SnapshotStaging {
    /// Call this when the staged snapshot becomes the current state.
    pub fn installed(&mut self, writes: &mut Batch) {
        self.staged = None;
        writes.delete(Space::Raft, STAGED);
    }

    /// Call this when the other copy of the state contains a whole snapshot.
    pub fn keep(&mut self, staged: Staged) {
        self.staged = Some(staged);
    }
}

/// A snapshot that was received at least in part. Stored as: `FORMAT`, LP(header), progress.
#[derive(Clone)]
pub(crate) struct Staged {
    pub header: SnapshotHeader,
    progress: Progress,
}

impl Staged {
    pub fn new(header: SnapshotHeader, progress: Progress) -> Staged {
        Staged { header, progress }
    }

    /// Stores which snapshot is being received, and its progress, as a part of `writes`.
    pub fn put(&self, writes: &mut Batch) {
        writes.put(Space::Raft, STAGED, self.to_bytes());
    }
}

/// The snapshot that was staged before this start. Data that cannot be read is from another release, and counts as absent.
pub(crate) fn staged(disk: &dyn Reading) -> Result<Option<Staged>, DiskFailed> {
    Ok(disk.read(Space::Raft, STAGED)?.and_then(|bytes| Staged::from_bytes(&bytes).ok()))
}

impl Canonical for Staged {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).lp(&self.header.to_bytes());
        self.progress.write(w);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown);
        }
        Ok(Staged { header: SnapshotHeader::from_bytes(r.lp(HEADER_BYTES_MAX)?)?, progress: Progress::read(r)? })
    }
}

/// The result of taking a part.
pub(crate) enum Taken {
    /// More parts must follow: from this chunk on, after this digest.
    More(u64, Digest),
    /// The snapshot is complete and verified.
    Whole { vote: Vote, meta: SnapshotMeta, image: Image },
}

/// A received part, and the snapshot to which it belongs.
struct Piece {
    vote: Vote,
    image: Digest,
    part: Bytes,
    digest: Digest,
}

impl SnapshotReceiver {
    /// Continues with the snapshot that was staged before this start, or clears it if it is of no use any more.
    pub async fn open(disk: Arc<dyn Disk>, shared_state: Arc<SharedState>) -> Result<SnapshotReceiver, DiskFailed> {
        let (stored, staged) = (disk.read(Space::Raft, STAGED)?, staged(&*disk)?);
        let applied = shared_state.view.read().0.applied;
        let staged = staged.filter(|staged| staged.header.last.index > applied);
        let other = shared_state.banks.current().next();
        if staged.is_none() && (stored.is_some() || !other.is_empty(&*disk)?) {
            let mut writes = Batch::default();
            other.clear(&mut writes);
            writes.delete(Space::Raft, STAGED);
            disk.write(writes).await?;
        }
        let staging = Arc::new(Mutex::new(SnapshotStaging { vote: None, staged }));
        Ok(SnapshotReceiver(Arc::new(Shared { disk, shared_state, staging })))
    }

    /// Handles a leader's offer. Returns how many chunks this node already has, and the digest after them.
    pub async fn offer(&self, offer: pb::SnapshotOffer, pinned: Option<Lineage>) -> Result<(u64, Digest), Turned> {
        let vote: Vote = need(offer.vote).map_err(unreadable)?;
        let header = read_header(&offer.header)?;
        if pinned != Some(header.lineage) {
            return Err(Turned::OtherCluster);
        }
        let staging = self.staging()?;
        let snapshot_receiver = self.clone();
        detached(async move { snapshot_receiver.begin(staging, vote, header, offer.anew).await }).await
    }

    /// Takes a part of the snapshot that was offered last.
    pub async fn take(&self, part: pb::SnapshotPart, pinned: Option<Lineage>) -> Result<Taken, Turned> {
        let piece = Piece::read(part).map_err(unreadable)?;
        let staging = self.staging()?;
        let snapshot_receiver = self.clone();
        detached(async move { snapshot_receiver.put(staging, piece, pinned).await }).await
    }

    /// Drops a snapshot that this node's state has overtaken.
    pub async fn tidy(&self) {
        let applied = self.0.shared_state.view.read().0.applied;
        let Ok(mut staging) = self.staging() else { return };
        if staging.staged.as_ref().is_some_and(|staged| staged.header.last.index <= applied) {
            // If this fails, the node was already halted.
            let _ = self.drop_staged(&mut staging).await;
        }
    }

    /// Fails while another snapshot is handled. The sender tries again later.
    pub fn staging(&self) -> Result<OwnedMutexGuard<SnapshotStaging>, Turned> {
        self.0.staging.clone().try_lock_owned().map_err(|_| Turned::NotYet)
    }

    fn other_copy(&self) -> StateCopy {
        self.0.shared_state.banks.current().next()
    }

    async fn begin(
        &self,
        mut staging: OwnedMutexGuard<SnapshotStaging>,
        vote: Vote,
        header: SnapshotHeader,
        anew: bool,
    ) -> Result<(u64, Digest), Turned> {
        let older = |staged: &Staged| staged.header.last.index > header.last.index;
        let stale = staging.vote == Some(vote) && staging.staged.as_ref().is_some_and(older);
        if staging.vote.is_some_and(|heard| heard > vote) || stale {
            return Err(Turned::NotYet);
        }
        staging.vote = Some(vote);
        if let Some(staged) = staging.staged.as_ref().filter(|staged| staged.header == header && !anew) {
            if staged.progress.chunks > 0 {
                self.0.shared_state.counts.snapshot_resumed();
            }
            let (index, chunks) = (staged.header.last.index, staged.progress.chunks);
            tracing::info!(index, chunks, "receiving a snapshot, from where the transfer broke off");
            return Ok((staged.progress.chunks, staged.progress.digest));
        }
        tracing::info!(index = header.last.index, anew, "receiving a snapshot");
        let progress = Progress::begin(header.image());
        let staged = Staged { header, progress };
        let mut writes = Batch::default();
        self.other_copy().clear(&mut writes);
        staged.put(&mut writes);
        staging.staged = None;
        self.write(writes).await?;
        let answer = (staged.progress.chunks, staged.progress.digest);
        staging.staged = Some(staged);
        Ok(answer)
    }

    async fn put(
        &self,
        staging: OwnedMutexGuard<SnapshotStaging>,
        piece: Piece,
        pinned: Option<Lineage>,
    ) -> Result<Taken, Turned> {
        let staged = staging.staged.as_ref().ok_or(Turned::Unreadable)?;
        if staging.vote != Some(piece.vote) || staged.header.image() != piece.image {
            return Err(Turned::Unreadable);
        }
        let mut progress = staged.progress.clone();
        let taken = progress.take(&piece.part, &piece.digest);
        match taken {
            Ok(Part::Chunk(chunk)) => self.store(staging, progress, chunk).await,
            Ok(Part::End(_)) => self.close(staging, piece.vote, pinned).await,
            Err(_) if ends(&staged.progress, &piece.part) => {
                self.refuse(staging, "its end does not fit what came before it").await
            }
            // A chunk that this node already has was sent again, because its sender got no answer.
            Err(_) if repeats(&staged.progress, &piece.part) => {
                Ok(Taken::More(staged.progress.chunks, staged.progress.digest))
            }
            Err(_) => Err(Turned::Unreadable),
        }
    }

    async fn store(
        &self,
        mut staging: OwnedMutexGuard<SnapshotStaging>,
        progress: Progress,
        chunk: SnapshotChunk,
    ) -> Result<Taken, Turned> {
        let Some(mut staged) = staging.staged.clone() else { return Err(Turned::Unreadable) };
        let mut writes = Batch::default();
        for pair in chunk.pairs {
            let space = space_of(pair.table);
            let position = space == Space::Machine && Position::lies_at(&pair.key);
            if !position && !is_of_state(space, &pair.key) {
                return self.refuse(staging, "it holds an entry that no state can have").await;
            }
            writes.put(space, pair.key, pair.value);
        }
        staged.progress = progress;
        let mut writes = self.other_copy().place(writes);
        staged.put(&mut writes);
        self.write(writes).await?;
        let answer = Taken::More(staged.progress.chunks, staged.progress.digest);
        staging.staged = Some(staged);
        Ok(answer)
    }

    /// All parts have arrived. From here on, only the content of the disk counts: it may differ from what was sent.
    async fn close(
        &self,
        staging: OwnedMutexGuard<SnapshotStaging>,
        vote: Vote,
        pinned: Option<Lineage>,
    ) -> Result<Taken, Turned> {
        let Some(staged) = staging.staged.clone() else { return Err(Turned::Unreadable) };
        let disk: Arc<dyn Reading> = self.0.disk.clone();
        let lying = self.other_copy().of(disk);
        match prove(&lying, &staged, pinned) {
            Ok((machine, meta)) => {
                let image = Image::Proven(Box::new(VerifiedSnapshot { machine, staging }));
                Ok(Taken::Whole { vote, meta, image })
            }
            Err(LoadFailed::Disk(failed)) => {
                self.0.shared_state.halt.halt(Fatal::Disk(failed));
                Err(Turned::Stopped)
            }
            Err(LoadFailed::Damaged(what)) => self.refuse(staging, what).await,
            Err(LoadFailed::NewerRelease(_)) => {
                self.refuse(staging, "it has a feature level that this release does not read").await
            }
        }
    }

    /// Drops the whole snapshot. If it is offered again, the transfer begins from the start.
    async fn refuse(&self, mut staging: OwnedMutexGuard<SnapshotStaging>, what: &'static str) -> Result<Taken, Turned> {
        self.0.shared_state.counts.snapshot_refused();
        let index = staging.staged.as_ref().map(|staged| staged.header.last.index);
        tracing::warn!(what, index, "a received snapshot is not valid, and was deleted");
        self.drop_staged(&mut staging).await?;
        Err(Turned::Unreadable)
    }

    async fn drop_staged(&self, staging: &mut SnapshotStaging) -> Result<(), Turned> {
        staging.staged = None;
        let mut writes = Batch::default();
        self.other_copy().clear(&mut writes);
        writes.delete(Space::Raft, STAGED);
        self.write(writes).await
    }

    async fn write(&self, writes: Batch) -> Result<(), Turned> {
        self.0.disk.write(writes).await.map_err(|failed| {
            self.0.shared_state.halt.halt(Fatal::Disk(failed));
            Turned::Stopped
        })
    }
}

impl Piece {
    fn read(part: pb::SnapshotPart) -> Result<Piece, Unreadable> {
        let digest = |bytes: &[u8]| bytes.try_into().map(Digest).map_err(|_| Unreadable);
        Ok(Piece {
            vote: need(part.vote)?,
            image: digest(&part.image)?,
            digest: digest(&part.digest)?,
            part: part.part,
        })
    }
}

/// Runs `work` in a task of its own, so that it completes even if the caller is dropped. Otherwise `SnapshotStaging`
/// could miss a write that the disk has stored.
async fn detached<T: Send + 'static>(
    doing: impl Future<Output = Result<T, Turned>> + Send + 'static,
) -> Result<T, Turned> {
    runtime::spawn(doing).await.unwrap_or(Err(Turned::Stopped))
}

/// Reads the whole received state back, and compares it with the header and with this node's lineage.
pub(crate) fn prove(
    lying: &dyn Reading,
    staged: &Staged,
    pinned: Option<Lineage>,
) -> Result<(Machine, SnapshotMeta), LoadFailed> {
    let header = &staged.header;
    let meta = meta_of(&header.last, &header.members).map_err(|_| LoadFailed::Damaged("the header's membership"))?;
    let position = Position::read(lying)?;
    let (machine, sound) = Machine::gather(lying, pinned)?;
    let sum = machine.sum();
    let checks = [
        (sound, "its state's hash is another"),
        (position.last == meta.last_log_id, "it ends at another entry than its header says"),
        (position.membership == meta.last_membership, "it has other members than its header says"),
        (sum.place.sequence == header.sequence && sum.place.txn_count == header.txn_count, "it is of another place"),
        (sum.place.time == header.time, "it is of another time"),
        ((sum.shared, sum.local) == (header.shared, header.local), "its header names another state hash"),
        (machine.chain().head().is_some_and(|h| h.header.generation == header.generation), "its generation is another"),
        (pairs(lying)? == staged.progress.pairs, "there are more pairs, or fewer, than were sent"),
    ];
    if let Some((_, what)) = checks.into_iter().find(|(good, _)| !good) {
        return Err(LoadFailed::Damaged(what));
    }
    let roster = machine.chain().roster();
    // Use the member list of the snapshot: this node's own may be older or newer.
    let known = |id: &u64| roster.is_some_and(|roster| roster.member(NodeId(*id)).is_some());
    if !header.members.nodes.0.iter().all(known) {
        return Err(LoadFailed::Damaged("its members are not in its roster"));
    }
    Ok((machine, meta))
}

fn pairs(lying: &dyn Reading) -> Result<u64, LoadFailed> {
    let mut pairs = 0;
    for space in [Space::Records, Space::Machine] {
        crate::machine::scan_all(lying, space, |_| {
            pairs += 1;
            Ok(())
        })?;
    }
    Ok(pairs)
}

/// True if the part is a chunk that was taken before.
fn repeats(progress: &Progress, part: &[u8]) -> bool {
    matches!(Part::from_bytes(part), Ok(Part::Chunk(chunk)) if chunk.number < progress.chunks)
}

/// True if the part is the end, and follows exactly the chunks that this node has.
fn ends(progress: &Progress, part: &[u8]) -> bool {
    matches!(Part::from_bytes(part), Ok(Part::End(end)) if end.chunks == progress.chunks)
}

/// The last log entry that an offered snapshot covers.
pub(crate) fn last_of(offer: &pb::SnapshotOffer) -> Result<LogId, Turned> {
    Ok(id_of(&read_header(&offer.header)?.last))
}

fn read_header(bytes: &[u8]) -> Result<SnapshotHeader, Turned> {
    if bytes.len() > HEADER_BYTES_MAX {
        return Err(Turned::Unreadable);
    }
    SnapshotHeader::from_bytes(bytes).map_err(|_| Turned::Unreadable)
}

fn unreadable(_: Unreadable) -> Turned {
    Turned::Unreadable
}
