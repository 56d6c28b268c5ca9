//! Starts an election as soon as the leader's process has ended, instead of after the election timeout.
//!
//! The host of a process that ends closes its connections and refuses new ones. A voter that sees both drops the leader's lease and asks for
//! pre-votes. Voters that have not seen it still hold the lease and refuse, so a leader that has lost only a minority keeps its place. A
//! leader whose packets vanish is replaced after the timeout. Reads do not rely on the lease, so a mistake here costs at most an election.

use crate::peers::Peers;
use crate::raft::{Raft, Vote};
use crate::rollback_check::RollbackCheck;
use claviger_core::name::NodeId;
use claviger_env::network::PortState;
use claviger_env::runtime;
use futures_util::future::select;
use openraft::raft::TransferLeaderRequest;
use openraft_rt::WatchReceiver;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// The pauses before each probe of the leader's port. The host may close a process's connections before its listener.
const PROBE_PAUSES_MS: [u64; 3] = [0, 5, 20];
const PROBE_TIMEOUT: Duration = Duration::from_millis(250);
/// Voters ask one after another, this far apart: about the time of an election within a region. Two candidates can depose each other.
const TURN: Duration = Duration::from_millis(20);
/// How often each voter asks. Its first request can arrive before the others have noticed the exit.
const ROUNDS: u32 = 3;
/// The pause before a leader is watched again that has not ended, or has not been replaced.
const WATCH_PAUSE: Duration = Duration::from_millis(500);

pub(crate) struct LeaderExitWatch {
    pub peers: Arc<Peers>,
    pub raft: Raft,
    pub rollback_check: Arc<RollbackCheck>,
}

impl LeaderExitWatch {
    /// Runs until Raft stops.
    pub async fn campaign_after_each_exit(self) {
        let mut metrics = self.raft.server_metrics();
        loop {
            let vote = metrics.borrow_and_update().vote;
            let (replaced, watch) = (pin!(metrics.wait_until(move |now| now.vote != vote)), pin!(self.watch(vote)));
            if select(replaced, watch).await.factor_first().0.is_err() {
                return;
            }
        }
    }

    /// Never completes.
    async fn watch<T>(&self, vote: Vote) -> T {
        let leader = NodeId(vote.leader_id.node_id);
        if !vote.committed || leader == self.peers.own_node_id() {
            return std::future::pending().await;
        }
        let mut has_campaigned = false;
        while !has_campaigned {
            if let Some(address) = self.peers.address(leader) {
                self.peers.wait_until_disconnected(&address).await;
                has_campaigned = self.is_port_closed(&address).await && self.campaign(vote).await;
            }
            runtime::sleep(WATCH_PAUSE).await;
        }
        std::future::pending().await
    }

    async fn is_port_closed(&self, address: &str) -> bool {
        for pause_ms in PROBE_PAUSES_MS {
            runtime::sleep(Duration::from_millis(pause_ms)).await;
            match self.peers.probe_port(address, PROBE_TIMEOUT).await {
                PortState::NoListener => return true,
                PortState::Tls => return false,
                PortState::Silent | PortState::NoTls => {}
            }
        }
        false
    }

    /// False if this node may not stand for election.
    async fn campaign(&self, vote: Vote) -> bool {
        let (me, leader) = (self.peers.own_node_id(), NodeId(vote.leader_id.node_id));
        let mut voters = self.peers.member_list().map(|member_list| member_list.voters()).unwrap_or_default();
        voters.remove(&leader);
        // The highest number goes first: within one term, openraft prefers its vote.
        let Some(turn) = voters.iter().rev().position(|voter| *voter == me) else { return false };
        if !self.rollback_check.may_stand_for_election() {
            return false;
        }
        tracing::info!(leader = leader.0, "the leader's host refuses connections: this node asks for an election");
        // A transfer to another node only ends the lease here. These calls fail only if Raft has stopped.
        let _ = self.raft.handle_transfer_leader(TransferLeaderRequest::new(vote, leader.0, None)).await;
        runtime::sleep(TURN * turn as u32).await;
        for _ in 0..ROUNDS {
            if self.rollback_check.may_stand_for_election() {
                let _ = self.raft.trigger().elect(true).await;
            }
            runtime::sleep(TURN * voters.len() as u32).await;
        }
        true
    }
}
