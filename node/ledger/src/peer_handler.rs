//! Handles frames from other nodes. Each frame is checked against the member list, and then passed to Raft, to the read index, or to
//! the log.

use crate::connectivity::Connectivity;
use crate::corruption_checker::CorruptionChecker;
use crate::discovery::Discovery;
use crate::divergence::{DivergenceSign, contradicts};
use crate::install::SnapshotInstaller;
use crate::leader_exit::LeaderExitWatch;
use crate::peers::{FrameRejection, Peers};
use crate::raft::network::last_log_id_of_request;
use crate::raft::snapshot_receiver::{ReceiveOutcome, SnapshotReceiver, TransferPosition, offered_last_log_id};
use crate::raft::wire::{AppendReply, InvalidMessage, WireFormat, decode_required};
use crate::raft::{LogId, Membership, Proposal, Raft, Snapshot, SnapshotMeta, Types, Vote, vote_to_ballot};
use crate::read_index::ReadIndex;
use crate::rollback_check::RollbackCheck;
use crate::timers::SLOW_DISKS_WAIT;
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
use openraft::raft::{AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest};
use openraft_rt::WatchReceiver;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tracing::Instrument;

/// A node that belongs to no cluster logs an error after it has received this many Raft frames. A few such frames are normal, because a
/// joining node receives them before it has the genesis.
const UNINITIALIZED_FRAMES_BEFORE_ERROR: u64 = 100;
/// Maximum number of terms by which a peer may be ahead of this node. Even nonstop elections would need months to use that many terms.
const TERMS_AHEAD_MAX: u64 = 1 << 24;

const EMPTY_DISK_MESSAGE: &str = "another node says that this node belongs to its cluster, but this disk holds no data of a \
                      cluster. If this node is not just joining, its disk was wiped, or another disk is mounted: mount \
                      the right disk, or replace this node by one with a new number (deploy/runbooks/lost-node.md)";

pub(crate) struct LedgerFrameHandler {
    pub peers: Arc<Peers>,
    pub raft: Raft,
    pub installer: SnapshotInstaller,
    pub read_index: Arc<ReadIndex>,
    pub corruption_checker: Arc<CorruptionChecker>,
    pub rollback_check: Arc<RollbackCheck>,
    pub snapshot_receiver: SnapshotReceiver,
    pub discovery: Arc<Discovery>,
    pub connectivity: Arc<Connectivity>,
    pub leader_exit: Arc<LeaderExitWatch>,
    /// Number of Raft frames that came while this node belongs to no cluster.
    pub frames_while_uninitialized: AtomicU64,
}

impl LedgerFrameHandler {
    /// Answers one frame, or returns the reason for a refusal.
    pub async fn handle_frame(self: Arc<Self>, from: PeerCertificate, frame: Frame) -> Result<Bytes, String> {
        // Until the rollback check is complete, this node must not vote, acknowledge or confirm anything. It still answers the
        // rollback checks of other nodes, because nodes that start together would otherwise wait for each other. It also answers
        // discovery frames, whose content can be verified on its own. So a retired node learns of its retirement even if there is no
        // leader.
        let always = matches!(frame.kind, FrameKind::RollbackCheck | FrameKind::Discovery);
        if frame.kind != FrameKind::Discovery && self.peers.pending_mandate().is_some() {
            return Err(FrameRejection::InRecovery.to_string());
        }
        if !always && !self.rollback_check.has_passed() {
            return Err(FrameRejection::RollbackCheckPending.to_string());
        }

        let answer = match frame.kind {
            FrameKind::RollbackCheck => self.handle_rollback_check(from, frame.body).await,
            FrameKind::Raft => self.handle_raft_frame(from, frame.body).await,
            FrameKind::Propose => self.handle_proposal(from, frame.body).await,
            FrameKind::ReadIndex => self.handle_read_index(from, frame.body).await,
            FrameKind::Compare => self.handle_state_compare_request(from, frame.body).await,
            FrameKind::Connectivity => self.handle_connectivity_ping(from, frame.body),
            FrameKind::Discovery => {
                self.discovery.halt_if_reported_split_is_proven(&from, &frame.body).await;
                if let Some(address) = self.discovery.address_of_unknown_node_with_longer_chain(&from, &frame.body) {
                    let discovery = self.discovery.clone();
                    drop(runtime::spawn(async move { discovery.sync_from_unknown_node(&address).await }));
                }
                self.discovery.handle_discovery_request(frame.body)
            }
            FrameKind::Init | FrameKind::Ceremony | FrameKind::Root | FrameKind::Status | FrameKind::Join => {
                Err(FrameRejection::Unreadable)
            }
        };

        answer.map_err(|rejection| rejection.to_string())
    }

    async fn handle_raft_frame(self: &Arc<Self>, from: PeerCertificate, body: Bytes) -> Result<Bytes, FrameRejection> {
        let sender = from.claimed_id;
        let opened = self.peers.verify_envelope_and_decode::<pb::RaftRequest>(from, body);
        let (from, request) = opened.inspect_err(|rejection| self.log_if_disk_seems_wiped(sender, rejection))?;

        let body = match request.body.ok_or(FrameRejection::Unreadable)? {
            raft_request::Body::Append(append) => raft_reply::Body::Append(self.handle_append(from, append).await?),
            raft_request::Body::Vote(vote) => {
                raft_reply::Body::Vote(self.handle_vote_request(from, vote, false).await?)
            }
            raft_request::Body::PreVote(vote) => {
                raft_reply::Body::Vote(self.handle_vote_request(from, vote, true).await?)
            }
            raft_request::Body::Offer(offer) => {
                raft_reply::Body::Snapshot(self.handle_snapshot_offer(from, offer).await?)
            }
            raft_request::Body::Snapshot(part) => {
                raft_reply::Body::Snapshot(self.handle_snapshot_part(from, part).await?)
            }
            raft_request::Body::Transfer(transfer) => {
                raft_reply::Body::Transfer(self.handle_leader_transfer(from, transfer).await?)
            }
        };

        self.peers.encode_enveloped(from, pb::RaftReply { envelope: None, body: Some(body) })
    }

    /// Logs once that other nodes treat this node as a member, although its disk belongs to no cluster.
    fn log_if_disk_seems_wiped(&self, by: NodeId, rejection: &FrameRejection) {
        let uninitialized = matches!(rejection, FrameRejection::NotInitialized);
        if uninitialized
            && self.frames_while_uninitialized.fetch_add(1, Ordering::Relaxed) + 1 == UNINITIALIZED_FRAMES_BEFORE_ERROR
        {
            tracing::error!(by = by.0, "{EMPTY_DISK_MESSAGE}");
        }
    }

    async fn handle_append(&self, from: NodeId, append: pb::RaftAppend) -> Result<pb::RaftAppendReply, FrameRejection> {
        let mut request = AppendEntriesRequest::<Types>::from_wire(append).map_err(to_unreadable_rejection)?;
        self.check_vote_is_plausible(from, &request.vote)?;
        let entries = request.entries.iter().map(|entry| entry.log_id);
        self.check_against_committed(from, &request.vote, request.leader_commit, entries.chain(request.prev_log_id))?;

        self.discovery.leaders.record_leader_message(from, request.leader_commit.map(|last| last.index));
        if let Some(commit) = request.leader_commit {
            self.discovery.log.election_backoff().record_commit(commit);
        }

        for entry in &request.entries {
            if let EntryPayload::Membership(membership) = &entry.payload {
                // Treat entries from earlier leaders as decided, because they were checked when they were proposed. Waiting for their
                // commit could deadlock: a new leader reports no commit until an entry of its own term is committed, and that commit
                // may need this node's acknowledgement.
                let inherited = entry.log_id.leader_id != request.vote.leader_id;
                let decided = inherited || request.leader_commit.is_some_and(|commit| commit >= entry.log_id);
                let known = self.peers.is_membership_allowed(membership, decided)
                    || self.installer.contains_entry(entry.log_id).await?;
                if !known {
                    self.sync_chain_and_check_membership(from, membership, decided).await?;
                }
            }
        }

        if mutation!(TruncationKeepsApplied) {
            request.leader_commit = request.leader_commit.max(request.entries.last().map(|entry| entry.log_id));
        }
        self.rollback_check.memory.record_vote(from, vote_to_ballot(&request.vote));

        let last = last_log_id_of_request(&request);
        let reply = match self.installer.submit_append_in_order(request).await? {
            Ok(stored) if stored == last => AppendReply::Success,
            Ok(stored) => AppendReply::Partial(stored),
            Err(AppendError::Conflict { .. }) => AppendReply::Conflict(self.discovery.log.last_applied()),
            Err(AppendError::HigherVote(vote)) => AppendReply::HigherVote(vote),
        };
        Ok(reply.to_wire())
    }

    /// Refuses a leader whose log contradicts the entries that this node has committed. Without this check, Raft would assume that the
    /// two logs are equal.
    ///
    /// `entries` are ignored if the leader is known to be replaced, because the next leader may have overwritten them.
    fn check_against_committed(
        &self,
        from: NodeId,
        vote: &Vote,
        leader_commit: Option<LogId>,
        entries: impl Iterator<Item = LogId>,
    ) -> Result<(), FrameRejection> {
        let (own_vote, committed) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.vote, metrics.local_committed)
        };
        let Some(committed) = committed else { return Ok(()) };

        // The metrics report the vote that is stored on disk, which can be older than the last committed entry. So compare the sender
        // with both the stored vote and the leader of that entry.
        let is_current = vote.leader_id >= own_vote.leader_id.max(committed.leader_id);
        let mut named = entries.filter(|_| is_current).chain(leader_commit);
        if !named.any(|entry| contradicts(&entry, &committed)) || mutation!(GenerationsMatched) {
            return Ok(());
        }

        let sign = DivergenceSign { index: committed.index, witness: Some(from), suggests_later_generation: true };
        self.discovery.shared_state.divergence.record(sign);
        Err(FrameRejection::OtherHistory)
    }

    /// Checks a membership entry before it is appended. The entry must name only nodes of the member list. Its voters must match the
    /// current or the previous epoch, unless a majority has already committed the entry. This node's member list may be outdated, so
    /// this node first asks the sender for a newer list.
    ///
    /// The caller skips this check for entries that are already in this node's log. Those entries were checked before, and a new leader
    /// may send them again without knowing that they are committed.
    async fn sync_chain_and_check_membership(
        &self,
        from: NodeId,
        membership: &Membership,
        decided: bool,
    ) -> Result<(), FrameRejection> {
        if let Err(failed) = self.discovery.sync_from_node(from).await {
            tracing::debug!(%failed, from = from.0, "could not fetch the config chain from a node that sent an unexpected membership");
        }

        if !self.peers.is_membership_allowed(membership, decided) {
            return Err(FrameRejection::UnexpectedMembership);
        }
        Ok(())
    }

    fn check_vote_is_plausible(&self, from: NodeId, vote: &Vote) -> Result<(), FrameRejection> {
        if is_plausible_vote(from, vote, &self.own_vote()) { Ok(()) } else { Err(FrameRejection::ImplausibleVote) }
    }

    async fn handle_vote_request(
        &self,
        from: NodeId,
        vote: pb::RaftVoteRequest,
        is_pre_vote: bool,
    ) -> Result<pb::RaftVoteReply, FrameRejection> {
        let mut request = VoteRequest::<Types>::from_wire(vote).map_err(to_unreadable_rejection)?;
        self.check_vote_is_plausible(from, &request.vote)?;

        if !is_pre_vote {
            // A leadership transfer overrides the lease of this node's current leader, unless that leader was elected after the
            // transfer began.
            let earlier_vote = Some(self.own_vote()).filter(|own| own.leader_id.term < request.vote.leader_id.term);
            request.leadership_transfer_from = request.leadership_transfer_from.and(earlier_vote);
            let candidate = request.vote.leader_id;

            let response = self.raft.vote(request).await.map_err(to_stopped_rejection)?;
            if !response.vote_granted {
                self.discovery.log.election_backoff().record_refusal(candidate);
            }
            return Ok(response.to_wire());
        }

        let mut response = self.raft.pre_vote(request.clone()).await.map_err(to_stopped_rejection)?;
        response.vote_granted &= !self.discovery.log.election_backoff().is_pausing();
        response.vote_granted |= self.leader_exit.overrides_refusal(&request, &response);
        Ok(response.to_wire())
    }

    async fn handle_snapshot_offer(
        &self,
        from: NodeId,
        offer: pb::SnapshotOffer,
    ) -> Result<pb::SnapshotReply, FrameRejection> {
        let vote: Vote = decode_required(offer.vote).map_err(to_unreadable_rejection)?;
        if !self.is_current_leaders_vote(from, &vote)? {
            return Ok(self.newer_vote_reply());
        }

        let last = offered_last_log_id(&offer)?;
        let lineage = self.peers.lineage();
        self.check_against_committed(from, &vote, Some(last), std::iter::empty())?;

        if self.installer.is_snapshot_already_durable(vote, last).await? {
            return Ok(pb::SnapshotReply { vote: Some(vote.to_wire()), held: true, ..Default::default() });
        }

        let position = self.snapshot_receiver.handle_offer(offer, lineage).await?;
        Ok(more_parts_reply(&vote, position))
    }

    /// Returns true if this node follows the leader that `vote` names, and false if a newer leader has replaced that leader. Fails if
    /// this node does not know the leader yet: the leader must send a heartbeat first. Without that rule, this node could keep a vote
    /// that no election produced, even after the sender is gone.
    fn is_current_leaders_vote(&self, from: NodeId, vote: &Vote) -> Result<bool, FrameRejection> {
        self.check_vote_is_plausible(from, vote)?;
        let own = self.own_vote();
        if *vote > own { Err(FrameRejection::BusyWithSnapshot) } else { Ok(*vote == own) }
    }

    /// Receives one part of a snapshot. Verification and installation may take longer than the call's deadline, so they continue in
    /// the background. The leader learns that they have succeeded when it offers the snapshot again.
    async fn handle_snapshot_part(
        self: &Arc<Self>,
        from: NodeId,
        part: pb::SnapshotPart,
    ) -> Result<pb::SnapshotReply, FrameRejection> {
        let vote: Vote = decode_required(part.vote).map_err(to_unreadable_rejection)?;
        if !self.is_current_leaders_vote(from, &vote)? {
            return Ok(self.newer_vote_reply());
        }

        let handler = self.clone();
        let span = tracing::error_span!("peer", node = from.0, kind = %"Snapshot");
        let receiving =
            runtime::spawn(async move { handler.receive_part_and_install(vote, part).await }.instrument(span));
        receiving.await.map_err(|_| FrameRejection::Stopped)?
    }

    async fn receive_part_and_install(
        &self,
        vote: Vote,
        part: pb::SnapshotPart,
    ) -> Result<pb::SnapshotReply, FrameRejection> {
        let vote = match self.snapshot_receiver.receive_part(part, self.peers.lineage()).await? {
            ReceiveOutcome::NeedsMore(position) => return Ok(more_parts_reply(&vote, position)),
            ReceiveOutcome::Complete { vote, .. } if vote < self.own_vote() => self.own_vote(),
            ReceiveOutcome::Complete { vote, meta, image } => {
                check_snapshot_term(&vote, &meta)?;
                let snapshot = Snapshot { meta, snapshot: image };
                self.installer.install(vote, snapshot).await?
            }
        };

        Ok(pb::SnapshotReply { vote: Some(vote.to_wire()), ..Default::default() })
    }

    /// Builds the reply to a leader that was replaced. The reply names the newer vote.
    fn newer_vote_reply(&self) -> pb::SnapshotReply {
        pb::SnapshotReply { vote: Some(self.own_vote().to_wire()), ..Default::default() }
    }

    fn own_vote(&self) -> Vote {
        self.raft.server_metrics().borrow_watched().vote
    }

    async fn handle_leader_transfer(
        &self,
        from: NodeId,
        transfer: pb::RaftTransfer,
    ) -> Result<pb::RaftTransferReply, FrameRejection> {
        let request = TransferLeaderRequest::<Types>::from_wire(transfer).map_err(to_unreadable_rejection)?;
        self.check_vote_is_plausible(from, request.from_leader())?;

        let accepted = self.raft.handle_transfer_leader(request).await.map_err(to_stopped_rejection)?.is_ok();
        Ok(pb::RaftTransferReply { accepted })
    }

    async fn handle_proposal(&self, from: PeerCertificate, body: Bytes) -> Result<Bytes, FrameRejection> {
        let (from, request) = self.peers.verify_envelope_and_decode::<pb::ProposeRequest>(from, body)?;
        if request.batch.len() > BATCH_BYTES_MAX {
            return Err(FrameRejection::Unreadable);
        }

        let signed = SignedBatch::from_bytes(&request.batch).map_err(|_| FrameRejection::Unreadable)?;
        if !self.peers.is_batch_admissible(&signed) {
            return Err(FrameRejection::Unsigned);
        }

        let limit = SLOW_DISKS_WAIT + self.peers.transfer_time_max(request.batch.len());
        let (verdict, leader) = match propose_batch_to_local_raft(&self.raft, request.batch, limit).await {
            WriteOutcome::Applied => (propose_reply::Verdict::Applied, None),
            WriteOutcome::NotLeader(leader) => (propose_reply::Verdict::NotLeader, leader),
            WriteOutcome::Unknown => (propose_reply::Verdict::Unknown, None),
        };

        let leader = leader.map_or(0, |node| node.0);
        self.peers.encode_enveloped(from, pb::ProposeReply { envelope: None, verdict: verdict.into(), leader })
    }

    async fn handle_state_compare_request(&self, from: PeerCertificate, body: Bytes) -> Result<Bytes, FrameRejection> {
        let (from, request) = self.peers.verify_envelope_and_decode::<pb::CompareRequest>(from, body)?;
        self.peers.encode_enveloped(from, self.corruption_checker.handle_compare_request(request.index).await)
    }

    fn handle_connectivity_ping(&self, from: PeerCertificate, body: Bytes) -> Result<Bytes, FrameRejection> {
        let (from, _) = self.peers.verify_envelope_and_decode::<pb::ConnectivityRequest>(from, body)?;
        self.peers.encode_enveloped(from, self.connectivity.handle_ping(from))
    }

    async fn handle_rollback_check(&self, from: PeerCertificate, body: Bytes) -> Result<Bytes, FrameRejection> {
        let (from, request) = self.peers.verify_envelope_and_decode::<pb::RecallRequest>(from, body)?;
        let body = request.body.ok_or(FrameRejection::Unreadable)?;

        let reply = self.rollback_check.handle_query_or_broadcast(from, body).await?;
        self.peers.encode_enveloped(from, reply)
    }

    async fn handle_read_index(&self, from: PeerCertificate, body: Bytes) -> Result<Bytes, FrameRejection> {
        let (from, request) = self.peers.verify_envelope_and_decode::<pb::BarrierRequest>(from, body)?;
        if let Some(leads) = request.leads {
            return self.answer_whether_following_leader(from, leads);
        }

        let leader = self.read_index.leader();
        let mut reply = pb::BarrierReply { leader: leader.map_or(0, |node| node.0), ..Default::default() };

        if leader != Some(self.peers.own_node_id()) {
            reply.set_verdict(barrier_reply::Verdict::NotLeader);
        } else if !self.discovery.shared_state.divergence.is_member_diverged(from)
            && let Ok(confirmed) = self.read_index.join_and_await_next_round().await
        {
            reply.set_verdict(barrier_reply::Verdict::Confirmed);
            reply.index = confirmed.end.index;
            reply.audit_head_entries = confirmed.end.audit_head_entries;
        } else {
            reply.set_verdict(barrier_reply::Verdict::NoQuorum);
        }

        self.peers.encode_enveloped(from, reply)
    }

    /// Tells a leader whether this node still follows it. The node follows the leader until it votes for a newer leader.
    fn answer_whether_following_leader(&self, from: NodeId, leads: pb::RaftVote) -> Result<Bytes, FrameRejection> {
        let vote = Vote::from_wire(leads).map_err(to_unreadable_rejection)?;
        self.check_vote_is_plausible(from, &vote)?;

        let follows = self.read_index.is_stored_vote_for_leader(&vote);
        let verdict = if follows { barrier_reply::Verdict::Follows } else { barrier_reply::Verdict::NotLeader };
        self.peers.encode_enveloped(from, pb::BarrierReply { verdict: verdict.into(), ..Default::default() })
    }
}

/// Tells a leader where the transfer of its snapshot continues.
fn more_parts_reply(vote: &Vote, position: TransferPosition) -> pb::SnapshotReply {
    let digest = Bytes::copy_from_slice(&position.digest.0);
    pb::SnapshotReply { vote: Some(vote.to_wire()), next: position.chunks, digest, held: false }
}

/// A node may lead or stand for election only in its own name, and only in a term that honest elections can reach. If a node could
/// claim the highest possible term, no further election could take place.
fn is_plausible_vote(from: NodeId, theirs: &Vote, own: &Vote) -> bool {
    let near = theirs.leader_id.term <= own.leader_id.term.saturating_add(TERMS_AHEAD_MAX);
    theirs.leader_id.node_id == from.0 && near
}

/// A snapshot must not end in a later term than its leader's term. The snapshot's membership was already checked against its member
/// list during verification.
fn check_snapshot_term(vote: &Vote, meta: &SnapshotMeta) -> Result<(), FrameRejection> {
    let later = meta.last_log_id.is_none_or(|last| last.leader_id > vote.leader_id);
    if later { Err(FrameRejection::ImplausibleVote) } else { Ok(()) }
}

/// The result of handing a batch to this node's Raft.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum WriteOutcome {
    /// The batch is in the log, and applied on this node.
    Applied,
    /// The batch is not in the log: this node does not lead.
    NotLeader(Option<NodeId>),
    /// The batch may be in the log, or may still get there.
    Unknown,
}

/// Proposes a batch to this node's Raft. The timeout `limit` is necessary because openraft may never answer after the leader has lost
/// its lease.
pub(crate) async fn propose_batch_to_local_raft(raft: &Raft, batch: Bytes, limit: Duration) -> WriteOutcome {
    match runtime::timeout(limit, raft.client_write(Proposal(batch))).await {
        Ok(done) => to_write_outcome(done.map(drop)),
        Err(_) => WriteOutcome::Unknown,
    }
}

/// Converts Raft's result. Only a refusal before the append proves that no node's log has the batch. If this node appended the entry and
/// discarded it later, other nodes may still have the entry.
fn to_write_outcome(result: Result<(), RaftError<Types, ClientWriteError<Types>>>) -> WriteOutcome {
    match result {
        Ok(()) => WriteOutcome::Applied,
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
            WriteOutcome::NotLeader(to.leader_id.map(NodeId))
        }
        Err(RaftError::APIError(_) | RaftError::Fatal(_)) => WriteOutcome::Unknown,
    }
}

fn to_unreadable_rejection(_: InvalidMessage) -> FrameRejection {
    FrameRejection::Unreadable
}

fn to_stopped_rejection<E>(_: E) -> FrameRejection {
    FrameRejection::Stopped
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::EmptyNode;
    use openraft::errors::ForwardToLeader;

    #[test]
    fn vote_must_name_its_sender_and_have_a_reachable_term() {
        let own = Vote::new_committed(7, 1);
        let is_plausible = |vote: Vote| is_plausible_vote(NodeId(2), &vote, &own);
        assert!(is_plausible(Vote::new_committed(8, 2)) && is_plausible(Vote::new(7 + TERMS_AHEAD_MAX, 2)));
        assert!(is_plausible(Vote::new(3, 2)), "Raft itself refuses an older vote");
        assert!(
            !is_plausible(Vote::new_committed(8, 3)) && !is_plausible(Vote::new_committed(7, 1)),
            "the vote names another node"
        );
        assert!(!is_plausible(Vote::new(8 + TERMS_AHEAD_MAX, 2)) && !is_plausible(Vote::new(u64::MAX, 2)));
    }

    #[test]
    fn discarded_entry_has_an_unknown_outcome() {
        let to = || ForwardToLeader::<Types>::new(2, EmptyNode {});
        let failed = |error| to_write_outcome(Err(RaftError::APIError(error)));
        assert_eq!(failed(ClientWriteError::ForwardToLeader(to())), WriteOutcome::NotLeader(Some(NodeId(2))));
        assert_eq!(failed(ClientWriteError::LogEntryDiscarded(to())), WriteOutcome::Unknown);
        assert_eq!(to_write_outcome(Ok(())), WriteOutcome::Applied);
    }
}
