//! openraft, and everything that depends on it: its types, runtime, log, state machine and network.

mod append_times;
pub(crate) mod election_backoff;
pub(crate) mod log;
mod log_cache;
pub(crate) mod log_size;
pub(crate) mod network;
pub(crate) mod quorum_watch;
pub(crate) mod restore;
mod runtime;
pub(crate) mod shared_state;
pub(crate) mod snapshot;
pub(crate) mod snapshot_receiver;
pub(crate) mod snapshot_sender;
pub(crate) mod store;
pub(crate) mod unapplied;
pub(crate) mod wire;

use bytes::Bytes;
use claviger_core::cluster::watermark::{Ballot, WatermarkPosition};
use claviger_core::name::NodeId;
use futures_util::future::{Either, select};
use openraft::type_config::alias;
use openraft_rt::WatchReceiver;
use std::fmt;
use std::pin::pin;
use std::time::Duration;

openraft::declare_raft_types!(
    /// The types that this cluster's Raft runs on.
    pub(crate) Types:
        D = Proposal,
        R = (),
        NodeId = u64,
        Node = openraft::EmptyNode,
        AsyncRuntime = runtime::RaftRuntime,
);

/// A signed batch in its canonical form. Raft does not decode it.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Proposal(pub Bytes);

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

pub(crate) type Raft = openraft::Raft<Types, store::StateMachineStore>;
pub(crate) type Watch = runtime::FairWatch;
pub(crate) type Entry = alias::EntryOf<Types>;
pub(crate) type LogId = alias::LogIdOf<Types>;
pub(crate) type Vote = alias::VoteOf<Types>;
pub(crate) type LeaderId = alias::LeaderIdOf<Types>;
pub(crate) type Membership = openraft::Membership<u64, openraft::EmptyNode>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<Types>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<Types>;
pub(crate) type Snapshot = alias::SnapshotOf<Types, snapshot::SnapshotContent>;

/// This function and the following ones convert between openraft's types and the types of the stored formats.
pub(crate) fn vote_to_ballot(vote: &Vote) -> Ballot {
    leader_id_to_ballot(&vote.leader_id)
}

pub(crate) fn leader_id_to_ballot(id: &LeaderId) -> Ballot {
    Ballot { term: id.term, node: NodeId(id.node_id) }
}

pub(crate) fn ballot_to_leader_id(ballot: Ballot) -> LeaderId {
    LeaderId { term: ballot.term, node_id: ballot.node.0 }
}

pub(crate) fn log_id_to_watermark_position(id: &LogId) -> WatermarkPosition {
    WatermarkPosition { leader: leader_id_to_ballot(&id.leader_id), index: id.index }
}

/// Returns how long ago this leader sent the newest message that a majority has answered. Returns `None` if this node is not the
/// leader, or if no majority has answered yet.
pub(crate) fn quorum_answer_age(raft: &Raft) -> Option<Duration> {
    let sent_at = raft.metrics().borrow_watched().last_quorum_acked?;
    Some(openraft_rt::Instant::elapsed(&*sent_at))
}

/// Runs a call to `leader`, and cancels the call as soon as another leader is known. This is needed because a leader that is cut off or
/// paused never answers.
pub(crate) async fn run_unless_leader_changes<T>(
    raft: &Raft,
    leader: NodeId,
    call: impl Future<Output = T>,
) -> Option<T> {
    let mut metrics = raft.server_metrics();
    let replaced = metrics.wait_until(move |now| now.current_leader.is_some_and(|current| current != leader.0));
    match select(pin!(call), pin!(replaced)).await {
        Either::Left((answer, _)) => Some(answer),
        Either::Right(_) => None,
    }
}
