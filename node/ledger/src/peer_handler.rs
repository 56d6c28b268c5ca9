//! Frames from other nodes: checked against the member list, then handed to Raft, to the read index, or into the log.

use crate::connectivity::Connectivity;
use crate::corruption_checker::CorruptionChecker;
use crate::discovery::Discovery;
use crate::install::Installer;
use crate::peers::{Peers, Turned};
use crate::raft::snapshot_receiver::{SnapshotReceiver, Taken, last_of};
use crate::raft::wire::{Unreadable, Wire, need};
use crate::raft::{Membership, Proposal, Raft, Snapshot, SnapshotMeta, Types, Vote, ballot};
use crate::read_index::ReadIndex;
use crate::rollback_check::RollbackCheck;
use bytes::Bytes;
use claviger_core::codec::Canonical;
use claviger_core::mutation;
use claviger_core::name::NodeId;
use claviger_core::txn::{BATCH_BYTES_MAX, SignedBatch};
use claviger_env::network::{Frame, FrameKind, PeerCertificate};
use claviger_env::runtime;
use claviger_proto::peer::v1 as pb;
use claviger_proto::peer::v1::{barrier_reply, propose_reply, raft_reply, raft_request};
use openraft::entry::EntryPayload;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Longest time for a forwarded proposal to be applied here. After that, its sender is told that the outcome is unknown.
const PROPOSAL_MS_MAX: u64 = 10_000;
/// Number of Raft frames after which a node without a cluster logs an error. A node that is just joining receives some before it has the
/// genesis.
const UNFOUNDED_FRAMES: u64 = 100;
/// Maximum number of terms that a peer may be ahead: elections without a pause would need months for that.
const TERMS_AHEAD_MAX: u64 = 1 << 24;

const MISSED: &str = "another node says that this node belongs to its cluster, but this disk holds no data of a \
                      cluster. If this node is not just joining, its disk was wiped, or another disk is mounted: mount \
                      the right disk, or replace this node by one with a new number (deploy/runbooks/lost-node.md)";

pub(crate) struct PeerHandler {
    pub peers: Arc<Peers>,
    pub raft: Raft,
    pub installer: Installer,
    pub read_index: Arc<ReadIndex>,
    pub corruption_checker: Arc<CorruptionChecker>,
    pub rollback_check: Arc<RollbackCheck>,
    pub snapshot_receiver: SnapshotReceiver,
    pub discovery: Arc<Discovery>,
    pub connectivity: Arc<Connectivity>,
    /// Number of Raft frames that came while this node belongs to no cluster.
    pub unfounded: AtomicU64,
}

impl PeerHandler {
    /// Answers one frame, or returns the reason for a refusal.
    pub async fn handle(self: Arc<Self>, from: PeerCertificate, frame: Frame) -> Result<Bytes, String> {
        // Until the rollback check is complete, this node must not vote, acknowledge or confirm anything. It still answers the rollback checks
        // of others, because nodes that start together would otherwise wait for each other. It also answers discovery frames, which prove
        // themselves, so that a retired node hears of its retirement even if there is no leader.
        let always = matches!(frame.kind, FrameKind::RollbackCheck | FrameKind::Discovery);
        if frame.kind != FrameKind::Discovery && self.peers.recovery_grant().is_some() {
            return Err(Turned::InRecovery.to_string());
        }
        if !always && !self.rollback_check.is_answered() {
            return Err(Turned::Asking.to_string());
        }
        let answer = match frame.kind {
            FrameKind::RollbackCheck => self.rollback_check(from, frame.body).await,
            FrameKind::Raft => self.raft(from, frame.body).await,
            FrameKind::Propose => self.propose(from, frame.body).await,
            FrameKind::ReadIndex => self.read_index(from, frame.body).await,
            FrameKind::Compare => self.compare(from, frame.body).await,
            FrameKind::Connectivity => self.connectivity(from, frame.body),
            FrameKind::Discovery => {
                self.discovery.look_back(&from, &frame.body).await;
                if let Some(address) = self.discovery.stranger_ahead(&from, &frame.body) {
                    let discovery = self.discovery.clone();
                    drop(runtime::spawn(async move { discovery.ask_back(&address).await }));
                }
                self.discovery.handle(frame.body)
            }
            FrameKind::Init | FrameKind::Ceremony | FrameKind::Root | FrameKind::Status | FrameKind::Join => {
                Err(Turned::Unreadable)
            }
        };
        answer.map_err(|turned| turned.to_string())
    }

    async fn raft(self: &Arc<Self>, from: PeerCertificate, body: Bytes) -> Result<Bytes, Turned> {
        let sender = from.claims;
        let opened = self.peers.open::<pb::RaftRequest>(from, body);
        let (from, request) = opened.inspect_err(|turned| self.is_missed(sender, turned))?;
        let body = match request.body.ok_or(Turned::Unreadable)? {
            raft_request::Body::Append(append) => raft_reply::Body::Append(self.append(from, append).await?),
            raft_request::Body::Vote(vote) => raft_reply::Body::Vote(self.vote(from, vote, false).await?),
            raft_request::Body::PreVote(vote) => raft_reply::Body::Vote(self.vote(from, vote, true).await?),
            raft_request::Body::Offer(offer) => raft_reply::Body::Snapshot(self.offer(from, offer).await?),
            raft_request::Body::Snapshot(part) => raft_reply::Body::Snapshot(self.snapshot(from, part).await?),
            raft_request::Body::Transfer(transfer) => raft_reply::Body::Transfer(self.transfer(from, transfer).await?),
        };
        self.peers.seal(from, pb::RaftReply { envelope: None, body: Some(body) })
    }

    /// Logs once that other nodes take this node for a member, although its disk belongs to no cluster.
    fn is_missed(&self, by: NodeId, turned: &Turned) {
        let unfounded = matches!(turned, Turned::NotInitialized);
        if unfounded && self.unfounded.fetch_add(1, Ordering::Relaxed) + 1 == UNFOUNDED_FRAMES {
            tracing::error!(by = by.0, "{MISSED}");
        }
    }

    async fn append(&self, from: NodeId, append: pb::RaftAppend) -> Result<pb::RaftAppendReply, Turned> {
        let mut request = AppendEntriesRequest::<Types>::from_wire(append).map_err(unreadable)?;
        self.speaks_for_itself(from, &request.vote)?;
        self.discovery.leaders.handle(from, request.leader_commit.map(|last| last.index));
        for entry in &request.entries {
            if let EntryPayload::Membership(membership) = &entry.payload {
                // Entries of earlier leaders were checked when they were proposed. A new leader reports no commit before the first one of its own
                // term, which may need this very node: so this node must not wait for it.
                let inherited = entry.log_id.leader_id != request.vote.leader_id;
                let decided = inherited || request.leader_commit.is_some_and(|commit| commit >= entry.log_id);
                let known = self.peers.seats(membership, decided) || self.installer.holds(entry.log_id).await?;
                if !known {
                    self.seated(from, membership, decided).await?;
                }
            }
        }
        if mutation!(TruncationKeepsApplied) {
            request.leader_commit = request.leader_commit.max(request.entries.last().map(|entry| entry.log_id));
        }
        self.rollback_check.memory.voted(from, ballot(&request.vote));
        let answer = self.installer.append(request).await?;
        let applied = self.discovery.log.last_applied().filter(|_| answer.is_conflict());
        Ok(pb::RaftAppendReply { applied: applied.map(|last| last.to_wire()), ..answer.to_wire() })
    }

    /// Checks a membership before it is appended: it may name only nodes of the member list, and its voters must be those of the current epoch
    /// or the one before, unless a majority has already committed it. This node's member list may be outdated, so it asks the sender first.
    /// Entries that are already in this node's log were checked before: a new leader may send them again without knowing that they are committed.
    async fn seated(&self, from: NodeId, membership: &Membership, decided: bool) -> Result<(), Turned> {
        if let Err(failed) = self.discovery.ask(from).await {
            tracing::debug!(%failed, from = from.0, "a node that speaks of another membership does not say why");
        }
        self.peers.seats(membership, decided).then_some(()).ok_or(Turned::StrangeMembership)
    }

    fn speaks_for_itself(&self, from: NodeId, vote: &Vote) -> Result<(), Turned> {
        believable(from, vote, &self.own_vote()).then_some(()).ok_or(Turned::StrangeVote)
    }

    async fn vote(&self, from: NodeId, vote: pb::RaftVoteRequest, before: bool) -> Result<pb::RaftVoteReply, Turned> {
        let request = VoteRequest::<Types>::from_wire(vote).map_err(unreadable)?;
        self.speaks_for_itself(from, &request.vote)?;
        let response = if before { self.raft.pre_vote(request).await } else { self.raft.vote(request).await };
        Ok(response.map_err(stopped)?.to_wire())
    }

    async fn offer(&self, from: NodeId, offer: pb::SnapshotOffer) -> Result<pb::SnapshotReply, Turned> {
        let vote: Vote = need(offer.vote).map_err(unreadable)?;
        if !self.follows(from, &vote)? {
            return Ok(self.outvoted());
        }
        let (last, lineage) = (last_of(&offer)?, self.peers.lineage());
        if self.installer.has(vote, last).await? {
            return Ok(pb::SnapshotReply { vote: Some(vote.to_wire()), held: true, ..Default::default() });
        }
        let (next, digest) = self.snapshot_receiver.offer(offer, lineage).await?;
        let digest = Bytes::copy_from_slice(&digest.0);
        Ok(pb::SnapshotReply { vote: Some(vote.to_wire()), next, digest, held: false })
    }

    /// True if this node follows that leader, false if a newer one has overtaken it. A leader that this node does not know yet must send a
    /// heartbeat first: a vote that no election has produced must not outlast its sender here.
    fn follows(&self, from: NodeId, vote: &Vote) -> Result<bool, Turned> {
        self.speaks_for_itself(from, vote)?;
        let own = self.own_vote();
        if *vote > own { Err(Turned::NotYet) } else { Ok(*vote == own) }
    }

    /// Takes one part of a snapshot. Verification and installation continue after the deadline of the call, because they may take longer. The
    /// leader learns at its next offer that they have succeeded.
    async fn snapshot(self: &Arc<Self>, from: NodeId, part: pb::SnapshotPart) -> Result<pb::SnapshotReply, Turned> {
        let vote: Vote = need(part.vote).map_err(unreadable)?;
        if !self.follows(from, &vote)? {
            return Ok(self.outvoted());
        }
        let handler = self.clone();
        runtime::spawn(async move { handler.take_part(vote, part).await }).await.map_err(|_| Turned::Stopped)?
    }

    async fn take_part(&self, vote: Vote, part: pb::SnapshotPart) -> Result<pb::SnapshotReply, Turned> {
        let vote = match self.snapshot_receiver.take(part, self.peers.lineage()).await? {
            Taken::More(next, digest) => {
                let digest = Bytes::copy_from_slice(&digest.0);
                return Ok(pb::SnapshotReply { vote: Some(vote.to_wire()), next, digest, held: false });
            }
            Taken::Whole { vote, .. } if vote < self.own_vote() => self.own_vote(),
            Taken::Whole { vote, meta, image } => {
                proper(&vote, &meta)?;
                let snapshot = Snapshot { meta, snapshot: image };
                self.installer.install(vote, snapshot).await?
            }
        };
        Ok(pb::SnapshotReply { vote: Some(vote.to_wire()), ..Default::default() })
    }

    /// The answer to a leader that was overtaken: it names the newer vote.
    fn outvoted(&self) -> pb::SnapshotReply {
        pb::SnapshotReply { vote: Some(self.own_vote().to_wire()), ..Default::default() }
    }

    fn own_vote(&self) -> Vote {
        use openraft_rt::WatchReceiver;
        self.raft.server_metrics().borrow_watched().vote
    }

    async fn transfer(&self, from: NodeId, transfer: pb::RaftTransfer) -> Result<pb::RaftTransferReply, Turned> {
        let request = TransferLeaderRequest::<Types>::from_wire(transfer).map_err(unreadable)?;
        self.speaks_for_itself(from, request.from_leader())?;
        let accepted = self.raft.handle_transfer_leader(request).await.map_err(stopped)?.is_ok();
        Ok(pb::RaftTransferReply { accepted })
    }

    async fn propose(&self, from: PeerCertificate, body: Bytes) -> Result<Bytes, Turned> {
        let (from, request) = self.peers.open::<pb::ProposeRequest>(from, body)?;
        if request.batch.len() > BATCH_BYTES_MAX {
            return Err(Turned::Unreadable);
        }
        let signed = SignedBatch::from_bytes(&request.batch).map_err(|_| Turned::Unreadable)?;
        if !self.peers.admits(&signed) {
            return Err(Turned::Unsigned);
        }
        let limit = Duration::from_millis(PROPOSAL_MS_MAX);
        let (verdict, leader) = match write_local(&self.raft, request.batch, limit).await {
            Written::Applied => (propose_reply::Verdict::Applied, None),
            Written::NotLeader(leader) => (propose_reply::Verdict::NotLeader, leader),
            Written::Unknown => (propose_reply::Verdict::Unknown, None),
        };
        let leader = leader.map_or(0, |node| node.0);
        self.peers.seal(from, pb::ProposeReply { envelope: None, verdict: verdict.into(), leader })
    }

    async fn compare(&self, from: PeerCertificate, body: Bytes) -> Result<Bytes, Turned> {
        let (from, request) = self.peers.open::<pb::CompareRequest>(from, body)?;
        self.peers.seal(from, self.corruption_checker.testify(request.index).await)
    }

    fn connectivity(&self, from: PeerCertificate, body: Bytes) -> Result<Bytes, Turned> {
        let (from, _) = self.peers.open::<pb::ConnectivityRequest>(from, body)?;
        self.peers.seal(from, self.connectivity.answer(from))
    }

    async fn rollback_check(&self, from: PeerCertificate, body: Bytes) -> Result<Bytes, Turned> {
        let (from, request) = self.peers.open::<pb::RecallRequest>(from, body)?;
        let reply = self.rollback_check.handle(from, request.body.ok_or(Turned::Unreadable)?).await?;
        self.peers.seal(from, reply)
    }

    async fn read_index(&self, from: PeerCertificate, body: Bytes) -> Result<Bytes, Turned> {
        let (from, request) = self.peers.open::<pb::BarrierRequest>(from, body)?;
        if let Some(leads) = request.leads {
            return self.confirm(from, leads);
        }
        let leader = self.read_index.leader();
        let (verdict, index) = if leader != Some(self.peers.node()) {
            (barrier_reply::Verdict::NotLeader, 0)
        } else {
            match self.read_index.join().await {
                Ok(confirmed) => (barrier_reply::Verdict::Confirmed, confirmed.index),
                Err(_) => (barrier_reply::Verdict::NoQuorum, 0),
            }
        };
        let leader = leader.map_or(0, |node| node.0);
        self.peers.seal(from, pb::BarrierReply { envelope: None, verdict: verdict.into(), index, leader })
    }

    /// Tells a leader whether this node still follows it, that is, has not voted for a newer one.
    fn confirm(&self, from: NodeId, leads: pb::RaftVote) -> Result<Bytes, Turned> {
        let vote = Vote::from_wire(leads).map_err(unreadable)?;
        self.speaks_for_itself(from, &vote)?;
        let follows = self.read_index.follows(&vote);
        let verdict = if follows { barrier_reply::Verdict::Follows } else { barrier_reply::Verdict::NotLeader };
        self.peers.seal(from, pb::BarrierReply { verdict: verdict.into(), ..Default::default() })
    }
}

/// A node may lead or stand for election only in its own name, and only in a term that honest elections can reach: after the highest
/// possible term, there could be no further election.
fn believable(from: NodeId, theirs: &Vote, own: &Vote) -> bool {
    let near = theirs.leader_id.term <= own.leader_id.term.saturating_add(TERMS_AHEAD_MAX);
    theirs.leader_id.node_id == from.0 && near
}

/// A snapshot must not end in a later term than its leader's. Its members were compared with its member list when it was verified.
fn proper(vote: &Vote, meta: &SnapshotMeta) -> Result<(), Turned> {
    let later = meta.last_log_id.is_none_or(|last| last.leader_id > vote.leader_id);
    if later { Err(Turned::StrangeVote) } else { Ok(()) }
}

/// The result of handing a batch to this node's Raft.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Written {
    /// The batch is in the log, and applied on this node.
    Applied,
    /// The batch is not in the log: this node does not lead.
    NotLeader(Option<NodeId>),
    /// The batch may be in the log, or may still get there.
    Unknown,
}

/// Hands a batch to this node's Raft. The limit is necessary because openraft may never answer after it has lost its lease.
pub(crate) async fn write_local(raft: &Raft, batch: Bytes, limit: Duration) -> Written {
    match runtime::timeout(limit, raft.client_write(Proposal(batch))).await {
        Ok(done) => written(done.map(drop)),
        Err(_) => Written::Unknown,
    }
}

/// Only a refusal before the append is certain. An entry that was discarded later may be in the logs of other nodes.
fn written(done: Result<(), RaftError<Types, ClientWriteError<Types>>>) -> Written {
    match done {
        Ok(()) => Written::Applied,
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => Written::NotLeader(to.leader_id.map(NodeId)),
        Err(RaftError::APIError(_) | RaftError::Fatal(_)) => Written::Unknown,
    }
}

fn unreadable(_: Unreadable) -> Turned {
    Turned::Unreadable
}

fn stopped<E>(_: E) -> Turned {
    Turned::Stopped
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::EmptyNode;
    use openraft::errors::ForwardToLeader;

    #[test]
    fn a_node_speaks_in_its_own_name_and_in_a_term_that_elections_reach() {
        let own = Vote::new_committed(7, 1);
        let believed = |vote: Vote| believable(NodeId(2), &vote, &own);
        assert!(believed(Vote::new_committed(8, 2)) && believed(Vote::new(7 + TERMS_AHEAD_MAX, 2)));
        assert!(believed(Vote::new(3, 2)), "Raft itself refuses an older vote");
        assert!(
            !believed(Vote::new_committed(8, 3)) && !believed(Vote::new_committed(7, 1)),
            "the vote names another node"
        );
        assert!(!believed(Vote::new(8 + TERMS_AHEAD_MAX, 2)) && !believed(Vote::new(u64::MAX, 2)));
    }

    #[test]
    fn an_entry_that_was_discarded_may_still_happen() {
        let to = || ForwardToLeader::<Types>::new(2, EmptyNode {});
        let failed = |error| written(Err(RaftError::APIError(error)));
        assert_eq!(failed(ClientWriteError::ForwardToLeader(to())), Written::NotLeader(Some(NodeId(2))));
        assert_eq!(failed(ClientWriteError::LogEntryDiscarded(to())), Written::Unknown);
        assert_eq!(written(Ok(())), Written::Applied);
    }
}
