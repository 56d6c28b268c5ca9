//! Raft's calls to other nodes, as frames. Every call has a deadline.

use super::common_prefix::CommonPrefix;
use super::log::{Log, entry_bytes};
use super::snapshot::Image;
use super::snapshot_sender::{Cutter, SnapshotSender};
use super::store::SharedState;
use super::wire::{Unreadable, Wire, need};
use super::{LogId, Snapshot, Types, Vote, ballot, position};
use crate::peers::Peers;
use crate::rollback_check::Memory;
use bytes::Bytes;
use claviger_core::codec::Canonical;
use claviger_core::name::{Digest, NodeId};
use claviger_core::snapshot::CHUNKS_MAX;
use claviger_env::network::CallFailed;
use claviger_proto::peer::v1 as pb;
use claviger_proto::peer::v1::{raft_reply, raft_request};
use futures_util::future::{Either, select};
use openraft::errors::{RPCError, RemoteError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{AnyError, EmptyNode, OptionalSend};
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// Longest wait for the answer to an append, in milliseconds, without the time to transfer its bytes. It allows for a round trip to another
/// continent and the syncs of a slow disk. openraft sends nothing else to that node meanwhile.
const APPEND_CALL_MS: u64 = 1_000;
/// Throughput that a link needs for a node to follow the log, in bytes per millisecond: 4 Mbit/s.
const LINK_BYTES_PER_MS_MIN: u64 = 500;
/// Longest wait for the answer to the end of a snapshot, in milliseconds. The other node verifies and installs the snapshot meanwhile.
const SNAPSHOT_CALL_MS: u64 = 30_000;
/// Longest wait until a chunk is durable on the other node, in milliseconds. After that, the transfer continues where it was interrupted.
const CHUNK_CALL_MS: u64 = 5_000;
/// The leader's guess at the log that it has in common with a follower, and the follower's correction.
const PREFIXES_TRIED_MAX: usize = 2;
const UNREADABLE: &str = "the peer's answer cannot be read";

/// Creates Raft's clients for other nodes. Heartbeats and snapshots have clients of their own, so that none of them
/// waits for the calls of another.
pub(crate) struct Links {
    pub peers: Arc<Peers>,
    pub log: Log,
    pub shared_state: Arc<SharedState>,
    /// Records what other nodes acknowledge.
    pub memory: Arc<Memory>,
}

impl RaftNetworkFactory<Types> for Links {
    type Network = Link;

    async fn new_client(&mut self, target: u64, _: &EmptyNode) -> Link {
        Link { prefix: CommonPrefix::expect_applied(&self.log), ..self.link(target) }
    }

    async fn new_heartbeat_client(&mut self, target: u64, _: &EmptyNode) -> Link {
        self.link(target)
    }
}

impl Links {
    fn link(&self, target: u64) -> Link {
        let (peers, shared_state, memory) = (self.peers.clone(), self.shared_state.clone(), self.memory.clone());
        Link { peers, shared_state, memory, target: NodeId(target), misfit: None, prefix: None }
    }
}

pub(crate) struct Link {
    peers: Arc<Peers>,
    shared_state: Arc<SharedState>,
    memory: Arc<Memory>,
    target: NodeId,
    /// A snapshot of which the other node has a part that does not match. The transfer begins again from the start.
    misfit: Option<Digest>,
    /// `None` for heartbeats, and if no common prefix was found.
    prefix: Option<CommonPrefix>,
}

type Failed = RPCError<Types>;

impl Link {
    async fn call(
        &self,
        action: RPCTypes,
        body: raft_request::Body,
        deadline: Duration,
    ) -> Result<raft_reply::Body, Failed> {
        self.ask(body, deadline).await.map_err(|failed| self.failed(action, deadline, failed))
    }

    async fn ask(&self, body: raft_request::Body, deadline: Duration) -> Result<raft_reply::Body, CallFailed> {
        let request = pb::RaftRequest { envelope: None, body: Some(body) };
        let reply: pb::RaftReply = self.peers.call(self.target, request, deadline).await?;
        reply.body.ok_or_else(|| CallFailed::Refused(UNREADABLE.to_owned()))
    }

    fn failed(&self, action: RPCTypes, timeout: Duration, failed: CallFailed) -> Failed {
        match failed {
            CallFailed::Late => {
                let (id, target) = (self.peers.node().0, self.target.0);
                RPCError::Timeout(Timeout { action, id, target, timeout })
            }
            CallFailed::Unreachable | CallFailed::Refused(_) => RPCError::Unreachable(Unreachable::new(&failed)),
        }
    }

    /// With a conflict, also returns the last entry that the other node has applied.
    async fn append(
        &self,
        request: AppendEntriesRequest<Types>,
    ) -> Result<(AppendEntriesResponse<Types>, Option<LogId>), Failed> {
        let (vote, previous) = (request.vote, request.prev_log_id);
        let end = last_entry(&request);
        self.shared_state.told.note(request.leader_commit);
        // openraft's own limit is shorter than a heartbeat interval. It is meant only for heartbeats, where openraft enforces it itself.
        let deadline = append_deadline(request.entries.iter().map(entry_bytes).sum());
        let body = raft_request::Body::Append(request.to_wire());
        let (answer, applied) = match self.call(RPCTypes::AppendEntries, body, deadline).await? {
            raft_reply::Body::Append(reply) => (read(Some(reply))?, read(reply.applied).ok()),
            _ => return Err(unreadable()),
        };
        match &answer {
            AppendEntriesResponse::Success => self.acknowledges(&vote, end.as_ref()),
            AppendEntriesResponse::PartialSuccess(matched) => self.acknowledges(&vote, matched.as_ref()),
            AppendEntriesResponse::Conflict if self.has_lost(&vote, previous.as_ref()) => return Err(rolled_back()),
            AppendEntriesResponse::Conflict | AppendEntriesResponse::HigherVote(_) => {}
        }
        Ok((answer, applied))
    }

    /// Records that the peer follows this leader and holds the log up to `upto`.
    fn acknowledges(&self, vote: &Vote, upto: Option<&LogId>) {
        match upto {
            Some(upto) => self.memory.acknowledged(self.target, ballot(vote), position(upto)),
            None => self.memory.voted(self.target, ballot(vote)),
        }
    }

    /// True if the peer lacks entries that it has acknowledged to this leader. Raft must not learn of that: it would never bring that node up to
    /// date, or would stop. The node itself halts when the rollback check tells it what it held.
    fn has_lost(&self, vote: &Vote, missing: Option<&LogId>) -> bool {
        let acknowledged = self.memory.of(self.target).acknowledged;
        let held = acknowledged.filter(|(to, _)| *to == ballot(vote)).map(|(_, held)| held.index);
        let lost = missing.is_some_and(|missing| held >= Some(missing.index));
        if lost {
            tracing::error!(node = self.target.0, "a node has lost log entries that it had acknowledged");
        }
        lost
    }

    /// Sends what the other node lacks of a snapshot, and waits until it has installed the snapshot.
    async fn send_snapshot(&mut self, vote: Vote, snapshot: Snapshot) -> Result<SnapshotResponse<Types>, Failed> {
        let Image::Own(snapshot_sender) = snapshot.snapshot else { return Err(unreadable()) };
        *self.shared_state.sending.lock() = Some(snapshot_sender.clone());
        let image = snapshot_sender.header().image();
        let offer = self.offer(vote, &snapshot_sender, self.misfit == Some(image)).await?;
        let theirs: Vote = read(offer.vote)?;
        if theirs > vote {
            return Ok(SnapshotResponse::new(theirs));
        }
        if offer.held {
            self.sent(&snapshot_sender);
            return Ok(SnapshotResponse::new(theirs));
        }
        let cutter = resume(&snapshot_sender, &offer).await?;
        self.misfit = cutter.is_none().then_some(image);
        let theirs = self.send_parts(vote, &snapshot_sender, cutter.ok_or_else(unreadable)?).await?;
        self.sent(&snapshot_sender);
        Ok(SnapshotResponse::new(theirs))
    }

    async fn offer(
        &self,
        vote: Vote,
        snapshot_sender: &SnapshotSender,
        anew: bool,
    ) -> Result<pb::SnapshotReply, Failed> {
        let header = Bytes::from(snapshot_sender.header().to_bytes());
        let offer = pb::SnapshotOffer { vote: Some(vote.to_wire()), header, anew };
        let answer = self.snapshot_call(raft_request::Body::Offer(offer), CHUNK_CALL_MS).await;
        answer.map_err(|failed| self.not_sent(CHUNK_CALL_MS, failed))
    }

    /// Sends the chunks and the end, one after another. Each is durable on the other node before the next one is cut.
    async fn send_parts(
        &self,
        vote: Vote,
        snapshot_sender: &SnapshotSender,
        mut cutter: Cutter,
    ) -> Result<Vote, Failed> {
        let (mut theirs, image) = (vote, snapshot_sender.header().image());
        while let Some((part, digest)) = cutter.part().map_err(|failed| unreachable(&failed))? {
            let limit = if cutter.is_over() { SNAPSHOT_CALL_MS } else { CHUNK_CALL_MS };
            let part = pb::SnapshotPart {
                vote: Some(vote.to_wire()),
                image: Bytes::copy_from_slice(&image.0),
                part: part.into(),
                digest: Bytes::copy_from_slice(&digest.0),
            };
            let answer = self.snapshot_call(raft_request::Body::Snapshot(part), limit).await;
            if matches!(answer, Err(CallFailed::Refused(_))) {
                self.look_back(snapshot_sender);
            }
            theirs = read(answer.map_err(|failed| self.not_sent(limit, failed))?.vote)?;
            if theirs > vote {
                break;
            }
        }
        Ok(theirs)
    }

    /// The other node may have refused a part because this node's own state is damaged. This node then checks that, and halts if so. If it
    /// continued to lead, others would refuse its snapshots for ever.
    fn look_back(&self, snapshot_sender: &SnapshotSender) {
        if let Err(failed) = snapshot_sender.look_back(self.peers.lineage()) {
            self.shared_state.halt.halt(failed.into());
        }
    }

    async fn snapshot_call(&self, body: raft_request::Body, limit_ms: u64) -> Result<pb::SnapshotReply, CallFailed> {
        match self.ask(body, Duration::from_millis(limit_ms)).await? {
            raft_reply::Body::Snapshot(reply) => Ok(reply),
            _ => Err(CallFailed::Refused(UNREADABLE.to_owned())),
        }
    }

    fn not_sent(&self, limit_ms: u64, failed: CallFailed) -> Failed {
        self.failed(RPCTypes::InstallSnapshot, Duration::from_millis(limit_ms), failed)
    }

    /// Drops a snapshot that was sent, unless it is also being sent to another node. So the next node that needs one gets a newer one.
    fn sent(&self, snapshot_sender: &Arc<SnapshotSender>) {
        let alone =
            |sending: &Arc<SnapshotSender>| Arc::ptr_eq(sending, snapshot_sender) && Arc::strong_count(sending) == 2;
        self.shared_state.sending.lock().take_if(|sending| alone(sending));
    }
}

/// Continues after the chunks that the other node already has. `None` if they do not match this snapshot.
async fn resume(snapshot_sender: &Arc<SnapshotSender>, offer: &pb::SnapshotReply) -> Result<Option<Cutter>, Failed> {
    let digest = offer.digest[..].try_into().map(Digest).map_err(|_| unreadable())?;
    if offer.next > CHUNKS_MAX {
        return Err(unreadable());
    }
    snapshot_sender.resume(offer.next, &digest).await.map_err(|failed| unreachable(&failed))
}

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = Image;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, Failed> {
        for _ in 0..PREFIXES_TRIED_MAX {
            let Some(later) = self.prefix.as_ref().and_then(|prefix| prefix.skip(&request)) else { break };
            let last = last_entry(&later);
            let (answer, applied) = self.append(later).await?;
            let prefix = self.prefix.take();
            match answer {
                AppendEntriesResponse::Success => {
                    self.prefix = prefix.zip(last).map(|(prefix, last)| prefix.extend_to(last));
                    return Ok(answer);
                }
                AppendEntriesResponse::HigherVote(_) => return Ok(answer),
                AppendEntriesResponse::Conflict | AppendEntriesResponse::PartialSuccess(_) => {
                    self.prefix = prefix.zip(applied).and_then(|(prefix, applied)| prefix.shorten_to(applied));
                }
            }
        }
        Ok(self.append(request).await?.0)
    }

    async fn vote(&mut self, request: VoteRequest<Types>, option: RPCOption) -> Result<VoteResponse<Types>, Failed> {
        let vote = request.vote;
        let body = raft_request::Body::Vote(request.to_wire());
        // As long as openraft waits, because a voter syncs its disk twice before it answers.
        let answer: VoteResponse<Types> = match self.call(RPCTypes::Vote, body, option.hard_ttl()).await? {
            raft_reply::Body::Vote(reply) => read(Some(reply))?,
            _ => return Err(unreadable()),
        };
        if answer.vote_granted && answer.vote == vote {
            self.memory.voted(self.target, ballot(&vote));
        }
        Ok(answer)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, Failed> {
        let body = raft_request::Body::PreVote(request.to_wire());
        match self.call(RPCTypes::Vote, body, option.soft_ttl()).await? {
            raft_reply::Body::Vote(reply) => read(Some(reply)),
            _ => Err(unreadable()),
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
                    self.acknowledges(&vote, last.as_ref());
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
    ) -> Result<TransferLeaderResponse<Types>, Failed> {
        let expected = request.last_log_id().copied();
        let body = raft_request::Body::Transfer(request.to_wire());
        match self.call(RPCTypes::TransferLeader, body, option.soft_ttl()).await? {
            raft_reply::Body::Transfer(reply) if reply.accepted => Ok(Ok(())),
            raft_reply::Body::Transfer(_) => Ok(Err(TransferLeaderError::LogNotFlushed { expected, actual: None })),
            _ => Err(unreadable()),
        }
    }
}

/// The entry up to which a follower that accepts this request has the leader's log.
fn last_entry(request: &AppendEntriesRequest<Types>) -> Option<LogId> {
    request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id)
}

/// Longest wait for the answer to an append of this size.
fn append_deadline(bytes: usize) -> Duration {
    Duration::from_millis(APPEND_CALL_MS + bytes as u64 / LINK_BYTES_PER_MS_MIN)
}

fn read<T: Wire>(field: Option<T::Message>) -> Result<T, Failed> {
    need(field).map_err(|Unreadable| unreadable())
}

fn unreachable<E: std::error::Error + 'static>(failed: &E) -> Failed {
    RPCError::Unreachable(Unreachable::new(failed))
}

fn rolled_back() -> Failed {
    RPCError::Unreachable(Unreachable::new(&AnyError::error("the peer has lost log entries that it had acknowledged")))
}

fn unreadable() -> Failed {
    RPCError::Unreachable(Unreachable::new(&AnyError::error(UNREADABLE)))
}
