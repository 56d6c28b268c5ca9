//! Transfers leadership to another voter: on request, and when the leader's disk hangs or is much slower than the other disks.
//!
//! Raft keeps a leader whose disk hangs, because heartbeats need no disk. But such a leader applies nothing, so it answers no
//! caller, and changes made at other nodes never complete.
//!
//! The leader tests the other voters' disks with a blank log entry, which nodes of every release store. It hands over only after a
//! majority has stored the entry, and only to a voter that has stored it. So leadership never moves to a node whose disk hangs, and
//! it does not move if all disks are equally slow.

use crate::LedgerUnavailable;
use crate::install::SnapshotInstaller;
use crate::peers::Peers;
use crate::raft::{Raft, Types, vote_to_ballot};
use crate::successor::Replication;
use crate::timers::{
    CHECK_INTERVAL, HANGS_AFTER, LEADER_POLL_INTERVAL, RETRY_PAUSE, SLOW_AFTER, SLOW_ATTEMPT_PAUSE,
    SUCCESSOR_STORES_WITHIN,
};
use crate::write_behind::WriteBehindDisk;
use claviger_core::mutation;
use claviger_core::name::NodeId;
use claviger_env::disk::{Batch, Disk, Space};
use claviger_env::runtime;
use futures_util::future::{Either, select};
use openraft::RaftMetrics;
use openraft_rt::WatchReceiver;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// A test write to the disk deletes this key. The key never exists, so the write changes nothing.
const PROBE_KEY: &[u8] = b"probe";
const SLOW_PROBES: usize = 5;
/// To replace a slow leader, other voters must store an entry this many times faster than the leader's fastest test write. The factor
/// is this high because a test write may take two syncs.
const SUCCESSOR_SPEEDUP: u32 = 4;

pub(crate) struct HandOver {
    pub peers: Arc<Peers>,
    pub raft: Raft,
    pub disk: Arc<WriteBehindDisk>,
    pub installer: SnapshotInstaller,
}

impl HandOver {
    /// Returns a leader that has called this node, but that Raft does not report yet. Raft reports a new leader only after this node has
    /// stored the leader's vote. So while this node's disk hangs, Raft keeps reporting the old leader.
    pub fn unreported_leader(&self) -> Option<NodeId> {
        let reported = vote_to_ballot(&self.raft.server_metrics().borrow_watched().vote);
        self.installer.newest_leader().filter(|newest| *newest > reported).map(|newest| newest.node)
    }

    /// If this node is the leader, transfers leadership and waits until another node leads. Needs no write to this node's disk.
    pub async fn transfer_lead(&self, wanted: Option<NodeId>, limit: Duration) -> Result<(), LedgerUnavailable> {
        if !self.leads() {
            return Ok(());
        }
        if !self.has_other_voters() {
            return Err(LedgerUnavailable::NoQuorum);
        }

        let deadline = runtime::now() + limit;
        let mut changes = self.raft.server_metrics();
        let mut has_begun = false;
        while !self.does_another_node_lead() {
            if deadline.remaining().is_zero() {
                return Err(LedgerUnavailable::NoQuorum);
            }

            if !has_begun && let Some(successor) = self.find_successor(wanted, deadline.remaining()).await {
                self.raft.trigger().transfer_leader(successor).await.map_err(|_| LedgerUnavailable::Stopped)?;
                has_begun = true;
            }
            if let Ok(Err(_)) = runtime::timeout(LEADER_POLL_INTERVAL, changes.changed()).await {
                return Err(LedgerUnavailable::Stopped);
            }
        }

        Ok(())
    }

    pub async fn watch_own_disk_forever(self: Arc<Self>) {
        let mut slow_probes = Vec::new();
        let mut next_attempt = runtime::now();
        loop {
            runtime::sleep(CHECK_INTERVAL).await;
            let took = if self.leads() && self.has_other_voters() { self.probe_disk().await } else { Duration::ZERO };
            if took <= SLOW_AFTER || runtime::now() < next_attempt {
                slow_probes.clear();
                continue;
            }

            slow_probes.push(took);
            if slow_probes.len() == SLOW_PROBES {
                let best = slow_probes.drain(..).fold(took, Duration::min);
                self.transfer_to_voter_that_stores_within(best / SUCCESSOR_SPEEDUP).await;
                next_attempt = runtime::now() + SLOW_ATTEMPT_PAUSE;
            }
        }
    }

    /// Makes a test write to the disk, and returns how long it took.
    async fn probe_disk(&self) -> Duration {
        let mut batch = Batch::default();
        batch.delete(Space::Node, PROBE_KEY);
        // Ignore the result. If this write fails, the next write to the log fails too, and halts the node.
        let began = runtime::now();
        let mut probe = self.disk.write(batch);
        if runtime::timeout(HANGS_AFTER, &mut probe).await.is_err() {
            tracing::warn!("the disk of this leader has not completed a write for {HANGS_AFTER:?}");
            select(probe, pin!(self.leave_lead_to_faster_voter())).await;
            tracing::info!(seconds = (runtime::now() - began).as_secs(), "the disk of this node responds again");
        }
        runtime::now() - began
    }

    /// Keeps trying to transfer leadership to a voter with a working disk. This future never completes.
    async fn leave_lead_to_faster_voter(&self) {
        while self.leads() && !self.transfer_to_voter_that_stores_within(SUCCESSOR_STORES_WITHIN).await {
            runtime::sleep(RETRY_PAUSE).await;
        }
        pending().await
    }

    /// Transfers leadership to a voter that stores a new entry within `limit`. Returns false if there is no such voter.
    async fn transfer_to_voter_that_stores_within(&self, limit: Duration) -> bool {
        if mutation!(HungLeaderStays) {
            return false;
        }
        let Some(successor) = self.find_successor(None, limit).await else { return false };

        tracing::warn!(successor, "transferring leadership, because the disk of this leader hangs or is slow");
        // This call fails only if Raft has stopped. If the transfer message is lost, the other voters still elect a leader, because
        // this node stops sending heartbeats.
        let _ = self.raft.trigger().transfer_leader(successor).await;
        true
    }

    /// Appends a blank entry, and waits until a majority of voters has stored it. Returns a voter that has stored the entry. If
    /// `wanted` is set, no other voter is returned.
    async fn find_successor(&self, wanted: Option<NodeId>, limit: Duration) -> Option<u64> {
        let mut metrics = self.raft.metrics();
        let index = metrics.borrow_watched().last_log_index? + 1;
        let rank = |voter| wanted.is_none_or(|wanted| wanted == voter).then(|| !self.peers.is_witness(voter));
        let choose = |now: &RaftMetrics<Types>| choose_voter_that_stored(now, index, rank);
        let stored = metrics.wait_until(|now| !now.state.is_leader() || choose(now).is_some());

        // Stop waiting if Raft refuses the blank entry. Do not wait for the proposal to succeed: that requires this node to apply the
        // entry, which is impossible while its disk hangs.
        let refused = async {
            if self.raft.write_blank().await.is_ok() {
                pending::<()>().await;
            }
        };

        match runtime::timeout(limit, select(pin!(stored), pin!(refused))).await {
            Ok(Either::Left((now, _))) => choose(&now.ok()?).map(|voter| voter.0),
            Ok(Either::Right(_)) | Err(_) => None,
        }
    }

    fn leads(&self) -> bool {
        self.raft.is_leader() && self.unreported_leader().is_none()
    }

    fn does_another_node_lead(&self) -> bool {
        let is_replaced = self.unreported_leader().is_some();
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        is_replaced || metrics.current_leader.is_some_and(|leader| leader != metrics.id)
    }

    fn has_other_voters(&self) -> bool {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().voter_ids().any(|voter| voter != metrics.id)
    }
}

/// Returns a voter that has stored the entry at `index`, but only once a majority has stored it. During joint consensus, each voter
/// set needs a majority.
fn choose_voter_that_stored(
    metrics: &RaftMetrics<Types>,
    index: u64,
    rank: impl Fn(NodeId) -> Option<bool>,
) -> Option<NodeId> {
    let replication = Replication::from_metrics(metrics)?;
    let has_stored = |voter: &&NodeId| replication.has_stored(**voter, index);
    if !replication.voter_sets.iter().all(|set| set.iter().filter(has_stored).count() > set.len() / 2) {
        return None;
    }

    replication.choose_successor(|voter| rank(voter).filter(|_| replication.has_stored(voter, index)))
}
