//! Raft's calls to other nodes, as frames. Every call has a deadline.

use super::log::{RaftLog, entry_size_in_bytes};
use super::shared_state::SharedState;
use super::snapshot::SnapshotContent;
use super::snapshot_sender::{SnapshotChunker, SnapshotSender};
use super::wire::{AppendReply, InvalidMessage, WireFormat, decode_required};
use super::{LogId, Snapshot, Types, Vote, log_id_to_watermark_position, vote_to_ballot};
use crate::peers::{FrameRejection, Peers};
use crate::rollback_check::DiskFactsStore;
use crate::timers::{CALL_WAIT, CHUNK_WAIT, SLOW_APPEND_WAIT, SLOW_DISKS_WAIT, SNAPSHOT_INSTALL_WAIT};
use bytes::Bytes;
use claviger_core::codec::Canonical;
use claviger_core::name::{Digest, NodeId};
use claviger_core::snapshot::CHUNKS_MAX;
use claviger_env::network::PeerCallFailed;
use claviger_env::runtime;
use claviger_proto::peer::v1 as pb;
use claviger_proto::peer::v1::{raft_reply, raft_request};
use futures_util::future::{Either, select};
use openraft::errors::{RPCError, RemoteError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, ConflictHint, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{AnyError, EmptyNode, OptionalSend};
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Timeout for the answer to a heartbeat, in heartbeat intervals. While openraft waits for the answer, it sends no other heartbeat to
/// that node.
const HEARTBEAT_CALL_INTERVALS: u32 = 2;
const UNREADABLE: &str = "the peer's answer cannot be read";

/// Creates Raft's clients for other nodes. Heartbeats and snapshots each use a separate client, so that one kind of call does not wait
/// for another kind.
pub(crate) struct RaftClientFactory {
    pub peers: Arc<Peers>,
    pub log: RaftLog,
    pub shared_state: Arc<SharedState>,
    /// Records what other nodes acknowledge.
    pub memory: Arc<DiskFactsStore>,
    pub missed_heartbeats: BTreeMap<u64, Arc<AtomicU64>>,
}

impl RaftNetworkFactory<Types> for RaftClientFactory {
    type Network = RaftClient;

    async fn new_client(&mut self, target: u64, _: &EmptyNode) -> RaftClient {
        self.client_for(target)
    }

    async fn new_heartbeat_client(&mut self, target: u64, _: &EmptyNode) -> RaftClient {
        RaftClient { sends_heartbeats: true, ..self.client_for(target) }
    }
}

impl RaftClientFactory {
    fn client_for(&mut self, target: u64) -> RaftClient {
        RaftClient {
            peers: self.peers.clone(),
            shared_state: self.shared_state.clone(),
            memory: self.memory.clone(),
            target: NodeId(target),
            mismatched_snapshot: None,
            log: self.log.clone(),
            sends_heartbeats: false,
            missed_heartbeats: self.missed_heartbeats.entry(target).or_default().clone(),
        }
    }
}

pub(crate) struct RaftClient {
    peers: Arc<Peers>,
    shared_state: Arc<SharedState>,
    memory: Arc<DiskFactsStore>,
    target: NodeId,
    /// Identifies a snapshot whose partial copy on the other node does not match this node's data. The transfer of this snapshot
    /// restarts from the beginning.
    mismatched_snapshot: Option<Digest>,
    log: RaftLog,
    sends_heartbeats: bool,
    /// Heartbeats that the target has not answered in time. All clients for one target share the count.
    missed_heartbeats: Arc<AtomicU64>,
}

type RaftRpcError = RPCError<Types>;

impl RaftClient {
    async fn send_request_as_rpc(
        &self,
        action: RPCTypes,
        body: raft_request::Body,
        deadline: Duration,
    ) -> Result<raft_reply::Body, RaftRpcError> {
        self.send_request(body, deadline).await.map_err(|failed| self.to_rpc_error(action, deadline, failed))
    }

    async fn send_request(
        &self,
        body: raft_request::Body,
        deadline: Duration,
    ) -> Result<raft_reply::Body, PeerCallFailed> {
        let request = pb::RaftRequest { envelope: None, body: Some(body) };
        let reply: Result<pb::RaftReply, _> = self.peers.call_member(self.target, request, deadline).await;
        if matches!(&reply, Err(PeerCallFailed::Refused(why)) if *why == FrameRejection::OtherHistory.to_string()) {
            self.shared_state.divergence.record_diverged_member(self.target);
        }
        reply?.body.ok_or_else(|| PeerCallFailed::Refused(UNREADABLE.to_owned()))
    }

    fn to_rpc_error(&self, action: RPCTypes, timeout: Duration, failed: PeerCallFailed) -> RaftRpcError {
        match failed {
            PeerCallFailed::TimedOut => {
                RPCError::Timeout(Timeout { action, id: self.peers.own_node_id().0, target: self.target.0, timeout })
            }
            PeerCallFailed::Unreachable | PeerCallFailed::Refused(_) => {
                RPCError::Unreachable(Unreachable::new(&failed))
            }
        }
    }

    async fn send_heartbeat(
        &self,
        body: raft_request::Body,
        interval: Duration,
    ) -> Result<raft_reply::Body, RaftRpcError> {
        let limit = interval * HEARTBEAT_CALL_INTERVALS;
        let reply = self.send_request_as_rpc(RPCTypes::AppendEntries, body, limit).await;
        self.missed_heartbeats.fetch_add(reply.is_err().into(), Relaxed);
        reply
    }

    async fn send_entries(&self, body: raft_request::Body, bytes: usize) -> Result<raft_reply::Body, RaftRpcError> {
        let limit = CALL_WAIT + self.peers.transfer_time_max(bytes);
        let missed_before = self.missed_heartbeats.load(Relaxed);
        let mut call = pin!(self.send_request_as_rpc(RPCTypes::AppendEntries, body, limit + SLOW_APPEND_WAIT));

        match runtime::timeout(limit, &mut call).await {
            Ok(reply) => reply,
            Err(_) if bytes > 0 && self.missed_heartbeats.load(Relaxed) == missed_before => call.await,
            Err(_) => Err(self.to_rpc_error(RPCTypes::AppendEntries, limit, PeerCallFailed::TimedOut)),
        }
    }

    /// Records what the peer has acknowledged, and translates its reply for openraft.
    fn accept_append_reply(
        &self,
        request: &AppendEntriesRequest<Types>,
        reply: AppendReply,
    ) -> Result<AppendResult<Types>, RaftRpcError> {
        let sent = request.prev_log_id..=last_log_id_of_request(request);
        let stored = match reply {
            AppendReply::Success => *sent.end(),
            AppendReply::Partial(stored) if sent.contains(&stored) => stored,
            AppendReply::Partial(_) => return Err(unreadable_reply_error()),
            AppendReply::HigherVote(vote) => return Ok(Err(AppendError::HigherVote(vote))),
            AppendReply::Conflict(applied) => {
                let log_id = request.prev_log_id.ok_or_else(unreadable_reply_error)?;
                if self.has_lost_acknowledged_entries(&request.vote, &log_id) {
                    return Err(peer_rolled_back_error());
                }

                // With this hint, openraft continues after the peer's applied entry. Without it, openraft bisects the log, at one
                // round trip per step. Do not use a purged entry as the hint: it would cause a snapshot, although the peer's log may
                // reach further.
                let hint = applied
                    .filter(|_| applied >= self.log.last_purged())
                    .map(|applied| ConflictHint::new(vec![applied]));
                return Ok(Err(AppendError::Conflict { log_id, hint }));
            }
        };

        self.record_acknowledgement(&request.vote, stored.as_ref());
        Ok(Ok(stored))
    }

    /// Records that the peer follows this leader and holds the log up to `upto`.
    fn record_acknowledgement(&self, vote: &Vote, upto: Option<&LogId>) {
        match upto {
            Some(upto) => self.memory.record_acknowledgement(
                self.target,
                vote_to_ballot(vote),
                log_id_to_watermark_position(upto),
            ),
            None => self.memory.record_vote(self.target, vote_to_ballot(vote)),
        }
    }

    /// True if the peer lacks entries that it has acknowledged to this leader. Raft must not see such a reply: Raft would either
    /// stop, or never bring the peer up to date. The peer halts by itself once the rollback check shows that its disk has lost entries.
    fn has_lost_acknowledged_entries(&self, vote: &Vote, missing: &LogId) -> bool {
        let acknowledged = self.memory.facts_about(self.target).acknowledged;
        let held = acknowledged.filter(|(to, _)| *to == vote_to_ballot(vote)).map(|(_, held)| held.index);
        let lost = held >= Some(missing.index);
        if lost {
            tracing::error!(node = self.target.0, "a node has lost log entries that it had acknowledged");
        }
        lost
    }

    /// Sends the parts of a snapshot that the other node lacks, and waits until that node has installed the snapshot.
    async fn send_snapshot(&mut self, vote: Vote, snapshot: Snapshot) -> Result<SnapshotResponse<Types>, RaftRpcError> {
        let SnapshotContent::Own(snapshot_sender) = snapshot.snapshot else { return Err(unreadable_reply_error()) };
        *self.shared_state.outgoing_snapshot.lock() = Some(snapshot_sender.clone());

        let image = snapshot_sender.header().snapshot_id();
        let offer = self.send_snapshot_offer(vote, &snapshot_sender, self.mismatched_snapshot == Some(image)).await?;

        let theirs: Vote = decode_reply_field(offer.vote)?;
        if theirs > vote {
            return Ok(SnapshotResponse::new(theirs));
        }
        if offer.held {
            self.release_sent_snapshot(&snapshot_sender);
            return Ok(SnapshotResponse::new(theirs));
        }

        let chunker = chunker_to_resume_transfer(&snapshot_sender, &offer).await?;
        self.mismatched_snapshot = chunker.is_none().then_some(image);
        let chunker = chunker.ok_or_else(unreadable_reply_error)?;

        let theirs = self.send_snapshot_parts(vote, &snapshot_sender, chunker).await?;

        self.release_sent_snapshot(&snapshot_sender);
        Ok(SnapshotResponse::new(theirs))
    }

    async fn send_snapshot_offer(
        &self,
        vote: Vote,
        snapshot_sender: &SnapshotSender,
        restart: bool,
    ) -> Result<pb::SnapshotReply, RaftRpcError> {
        let header = Bytes::from(snapshot_sender.header().to_bytes());
        let offer = pb::SnapshotOffer { vote: Some(vote.to_wire()), header, anew: restart };
        let answer = self.send_snapshot_request(raft_request::Body::Offer(offer), CHUNK_WAIT).await;
        answer.map_err(|failed| self.snapshot_rpc_error(CHUNK_WAIT, failed))
    }

    /// Sends the chunks and then the end part. Each part is durable on the other node before the next part is built.
    async fn send_snapshot_parts(
        &self,
        vote: Vote,
        snapshot_sender: &Arc<SnapshotSender>,
        mut chunker: SnapshotChunker,
    ) -> Result<Vote, RaftRpcError> {
        let mut theirs = vote;
        let image = snapshot_sender.header().snapshot_id();

        while let Some((part, digest)) = chunker.next_part().map_err(|failed| to_unreachable_error(&failed))? {
            let work = if chunker.is_finished() { SNAPSHOT_INSTALL_WAIT } else { CHUNK_WAIT };
            let limit = work + self.peers.transfer_time_max(part.len());
            let part = pb::SnapshotPart {
                vote: Some(vote.to_wire()),
                image: Bytes::copy_from_slice(&image.0),
                part: part.into(),
                digest: Bytes::copy_from_slice(&digest.0),
            };

            let answer = self.send_snapshot_request(raft_request::Body::Snapshot(part), limit).await;
            if matches!(answer, Err(PeerCallFailed::Refused(_))) {
                self.verify_own_snapshot_or_halt(snapshot_sender.clone()).await;
            }

            let reply = answer.map_err(|failed| self.snapshot_rpc_error(limit, failed))?;
            theirs = decode_reply_field(reply.vote)?;
            if theirs > vote {
                break;
            }
        }

        Ok(theirs)
    }

    /// The other node may have refused a part because this node's own state is damaged. So this node verifies its state, and halts
    /// if the state is damaged. If it continued to lead, other nodes would refuse its snapshots forever.
    async fn verify_own_snapshot_or_halt(&self, snapshot_sender: Arc<SnapshotSender>) {
        let lineage = self.peers.lineage();
        let halt = self.shared_state.halt.clone();

        let verify = move || {
            if let Err(failed) = snapshot_sender.verify_state_hashes_once(lineage) {
                halt.halt(failed.into());
            }
        };
        runtime::run_blocking(verify).await;
    }

    async fn send_snapshot_request(
        &self,
        body: raft_request::Body,
        limit: Duration,
    ) -> Result<pb::SnapshotReply, PeerCallFailed> {
        match self.send_request(body, limit).await? {
            raft_reply::Body::Snapshot(reply) => Ok(reply),
            _ => Err(PeerCallFailed::Refused(UNREADABLE.to_owned())),
        }
    }

    fn snapshot_rpc_error(&self, limit: Duration, failed: PeerCallFailed) -> RaftRpcError {
        self.to_rpc_error(RPCTypes::InstallSnapshot, limit, failed)
    }

    /// Drops a snapshot that was sent, unless it is also being sent to another node. The next node that needs a snapshot then gets a
    /// newer one.
    fn release_sent_snapshot(&self, snapshot_sender: &Arc<SnapshotSender>) {
        let mut outgoing = self.shared_state.outgoing_snapshot.lock();
        outgoing.take_if(|sending| Arc::ptr_eq(sending, snapshot_sender) && Arc::strong_count(sending) == 2);
    }
}

/// Returns a chunker that continues after the chunks that the other node already has. Returns `None` if those chunks do not match this
/// snapshot.
async fn chunker_to_resume_transfer(
    snapshot_sender: &Arc<SnapshotSender>,
    offer: &pb::SnapshotReply,
) -> Result<Option<SnapshotChunker>, RaftRpcError> {
    let digest = offer.digest[..].try_into().map(Digest).map_err(|_| unreadable_reply_error())?;
    if offer.next > CHUNKS_MAX {
        return Err(unreadable_reply_error());
    }
    snapshot_sender.resume_chunker(offer.next, &digest).await.map_err(|failed| to_unreachable_error(&failed))
}

impl RaftNetworkV2<Types> for RaftClient {
    type SnapshotData = SnapshotContent;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RaftRpcError> {
        if self.shared_state.quorum_watch.is_quiet(&request.vote) {
            return Err(held_back_error());
        }

        self.shared_state.announced_commit.record(request.leader_commit);
        let body = raft_request::Body::Append(request.to_wire());
        let reply = if self.sends_heartbeats {
            self.send_heartbeat(body, option.hard_ttl()).await?
        } else {
            self.send_entries(body, request.entries.iter().map(entry_size_in_bytes).sum()).await?
        };

        let raft_reply::Body::Append(reply) = reply else { return Err(unreadable_reply_error()) };
        self.accept_append_reply(&request, decode_reply_field(Some(reply))?)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RaftRpcError> {
        let vote = request.vote;
        let body = raft_request::Body::Vote(request.to_wire());
        let reply = self.send_request_as_rpc(RPCTypes::Vote, body, option.hard_ttl().max(SLOW_DISKS_WAIT)).await?;
        let raft_reply::Body::Vote(reply) = reply else { return Err(unreadable_reply_error()) };
        let answer: VoteResponse<Types> = decode_reply_field(Some(reply))?;

        if answer.vote_granted && answer.vote == vote {
            self.memory.record_vote(self.target, vote_to_ballot(&vote));
        }
        Ok(answer)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RaftRpcError> {
        if !self.log.election_backoff().may_campaign() {
            return Err(held_back_error());
        }

        let body = raft_request::Body::PreVote(request.to_wire());
        match self.send_request_as_rpc(RPCTypes::Vote, body, option.hard_ttl()).await? {
            raft_reply::Body::Vote(reply) => decode_reply_field(Some(reply)),
            _ => Err(unreadable_reply_error()),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let last = snapshot.meta.last_log_id;
        let sent = {
            let sending = pin!(self.send_snapshot(vote, snapshot));
            match select(pin!(cancel), sending).await {
                Either::Left((closed, _)) => return Err(StreamingError::Closed(closed)),
                Either::Right((sent, _)) => sent,
            }
        };

        match sent {
            Ok(response) => {
                if response.vote == vote {
                    self.record_acknowledgement(&vote, last.as_ref());
                }
                Ok(response)
            }
            Err(RPCError::Timeout(late)) => Err(StreamingError::Timeout(late)),
            Err(RPCError::Unreachable(failed)) => Err(StreamingError::Unreachable(failed)),
            Err(RPCError::Network(failed)) => Err(StreamingError::Network(failed)),
            Err(RPCError::RemoteError(RemoteError { source, .. })) => match source {},
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RaftRpcError> {
        self.log.election_backoff().record_transfer();

        let expected = request.last_log_id().copied();
        let body = raft_request::Body::Transfer(request.to_wire());
        match self.send_request_as_rpc(RPCTypes::TransferLeader, body, option.soft_ttl()).await? {
            raft_reply::Body::Transfer(reply) if reply.accepted => Ok(Ok(())),
            raft_reply::Body::Transfer(_) => Ok(Err(TransferLeaderError::LogNotFlushed { expected, actual: None })),
            _ => Err(unreadable_reply_error()),
        }
    }
}

/// Returns the last entry that a follower is known to share with the leader after the follower accepts this request.
pub(crate) fn last_log_id_of_request(request: &AppendEntriesRequest<Types>) -> Option<LogId> {
    request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id)
}

fn decode_reply_field<T: WireFormat>(field: Option<T::Message>) -> Result<T, RaftRpcError> {
    decode_required(field).map_err(|InvalidMessage| unreadable_reply_error())
}

fn to_unreachable_error<E: std::error::Error + 'static>(failed: &E) -> RaftRpcError {
    RPCError::Unreachable(Unreachable::new(failed))
}

fn held_back_error() -> RaftRpcError {
    RPCError::Unreachable(Unreachable::new(&AnyError::error("the message was not sent, to let an election finish")))
}

fn peer_rolled_back_error() -> RaftRpcError {
    RPCError::Unreachable(Unreachable::new(&AnyError::error("the peer has lost log entries that it had acknowledged")))
}

fn unreadable_reply_error() -> RaftRpcError {
    RPCError::Unreachable(Unreachable::new(&AnyError::error(UNREADABLE)))
}
