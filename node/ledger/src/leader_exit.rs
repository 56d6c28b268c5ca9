//! Starts an election as soon as the leader's process has ended, instead of after the election timeout.
//!
//! When a process exits, its host closes its connections and refuses new connections. A voter that sees both signs asks for
//! pre-votes. For a short time, it also grants pre-votes in spite of the leader's lease. Voters that have seen neither sign refuse,
//! so a leader that has lost only a minority stays leader. A leader whose packets are dropped is replaced after the timeout. Reads
//! do not rely on the lease, so a mistake costs at most an election.
//!
//! openraft's own pre-vote cannot be used for this. It would require turning the leader's lease off, and the lease would then stay off
//! for the rest of the term.

use crate::peers::Peers;
use crate::raft::log::RaftLog;
use crate::raft::wire::WireFormat;
use crate::raft::{Raft, Types, Vote};
use crate::rollback_check::RollbackCheck;
use crate::timers::{CAMPAIGN_TURN, CHECK_INTERVAL, EXIT_CALL_WAIT, PROBE_PAUSES_MS};
use claviger_core::mutation;
use claviger_core::name::NodeId;
use claviger_env::network::PortState;
use claviger_env::runtime;
use claviger_proto::peer::v1::{self as pb, raft_reply, raft_request};
use futures_util::StreamExt;
use futures_util::future::select;
use futures_util::stream::FuturesUnordered;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use openraft_rt::WatchReceiver;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// How many times each voter asks for pre-votes. Its first request can arrive before the other voters have noticed the exit.
const ROUNDS: u32 = 4;

pub(crate) struct LeaderExitWatch {
    pub peers: Arc<Peers>,
    pub raft: Raft,
    pub log: RaftLog,
    pub rollback_check: Arc<RollbackCheck>,
    /// The leader whose port this node has just found closed.
    pub exited: Mutex<Option<Vote>>,
}

impl LeaderExitWatch {
    /// Returns true if the lease of a leader that has exited is the only possible reason why Raft refused this pre-vote.
    pub fn overrides_refusal(&self, request: &VoteRequest<Types>, refusal: &VoteResponse<Types>) -> bool {
        *self.exited.lock() == Some(refusal.vote)
            && request.vote.leader_id > refusal.vote.leader_id
            && request.last_log_id >= refusal.last_log_id
    }

    /// Campaigns for leadership each time the leader's process exits. Runs until Raft stops.
    pub async fn campaign_after_each_exit(self: Arc<Self>) {
        let mut metrics = self.raft.server_metrics();
        loop {
            let vote = metrics.borrow_and_update().vote;
            let replaced = pin!(metrics.wait_until(move |now| now.vote != vote));
            let watch = pin!(self.watch(vote));

            if select(replaced, watch).await.factor_first().0.is_err() {
                return;
            }
        }
    }

    /// Watches the leader that `vote` names, and campaigns if its process exits. This future never completes.
    async fn watch<T>(&self, vote: Vote) -> T {
        let leader = NodeId(vote.leader_id.node_id);
        if !vote.committed || leader == self.peers.own_node_id() {
            return std::future::pending().await;
        }

        loop {
            if let Some(address) = self.peers.address(leader) {
                self.peers.wait_until_disconnected(&address).await;
                if self.is_port_closed(&address).await {
                    *self.exited.lock() = Some(vote);
                    self.campaign(vote).await;
                    *self.exited.lock() = None;
                }
            }
            runtime::sleep(CHECK_INTERVAL).await;
        }
    }

    async fn is_port_closed(&self, address: &str) -> bool {
        for pause_ms in PROBE_PAUSES_MS {
            runtime::sleep(Duration::from_millis(pause_ms)).await;
            match self.peers.probe_port(address, EXIT_CALL_WAIT).await {
                PortState::NoListener => return true,
                PortState::Tls => return false,
                PortState::UnknownName | PortState::Silent | PortState::NoTls => {}
            }
        }

        false
    }

    async fn campaign(&self, vote: Vote) {
        let me = self.peers.own_node_id().0;
        let leader = vote.leader_id.node_id;
        let sets =
            self.raft.server_metrics().borrow_watched().membership_config.membership().get_joint_config().clone();
        let voters: BTreeSet<u64> = sets.iter().flatten().copied().filter(|voter| *voter != leader).collect();

        // The voter with the highest node number campaigns first, because within one term openraft prefers the candidate with the
        // highest number.
        let Some(turn) = voters.iter().rev().position(|voter| *voter == me) else { return };
        runtime::sleep(CAMPAIGN_TURN * turn as u32).await;

        for _ in 0..ROUNDS {
            if self.rollback_check.may_stand_for_election()
                && (mutation!(CampaignWithoutPreVote) || self.wins_pre_vote(vote, &voters, &sets).await)
            {
                tracing::info!(leader, "the leader's host refuses connections: this node stands for election");
                // Campaign as in a leadership transfer, because voters then ignore the leader's lease. Raft drops the request if this
                // node's vote has changed in the meantime. The call fails only if Raft has stopped.
                let _ = self.raft.handle_transfer_leader(TransferLeaderRequest::new(vote, me, None)).await;
                return;
            }
            runtime::sleep(CAMPAIGN_TURN * voters.len() as u32).await;
        }
    }

    /// Returns true if a majority of each voter set would vote for this node.
    async fn wins_pre_vote(&self, vote: Vote, voters: &BTreeSet<u64>, sets: &[BTreeSet<u64>]) -> bool {
        let me = self.peers.own_node_id().0;
        let request = VoteRequest::<Types>::new(Vote::new(vote.leader_id.term + 1, me), self.log.last_log_id());
        let request = pb::RaftRequest { envelope: None, body: Some(raft_request::Body::PreVote(request.to_wire())) };

        let ask = async |voter: u64| {
            let reply: pb::RaftReply =
                self.peers.call_member(NodeId(voter), request.clone(), EXIT_CALL_WAIT).await.ok()?;
            let Some(raft_reply::Body::Vote(reply)) = reply.body else { return None };
            VoteResponse::<Types>::from_wire(reply).ok()?.vote_granted.then_some(voter)
        };
        let mut answers = FuturesUnordered::new();
        for voter in voters.iter().filter(|voter| **voter != me) {
            answers.push(ask(*voter));
        }

        let mut granted = BTreeSet::from([me]);
        while !sets.iter().all(|set| set.intersection(&granted).count() > set.len() / 2) {
            let Some(answer) = answers.next().await else { return false };
            granted.extend(answer);
        }

        self.rollback_check.may_stand_for_election()
    }
}
