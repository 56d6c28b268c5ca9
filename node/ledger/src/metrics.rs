//! Metrics of the ledger, for monitoring.
//!
//! Must not contain: anything on which a decision depends.

use crate::raft::Types;
use claviger_core::name::NodeId;
use openraft::RaftMetrics;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Counts events since the process started.
#[derive(Default)]
pub(crate) struct LedgerCounters {
    snapshots_taken: AtomicU64,
    snapshots_installed: AtomicU64,
    snapshots_resumed: AtomicU64,
    snapshots_refused: AtomicU64,
    disputes: AtomicU64,
    old_keys_removal_blocked: AtomicBool,
}

impl LedgerCounters {
    pub fn count_snapshot_taken(&self) {
        self.snapshots_taken.fetch_add(1, Relaxed);
    }

    pub fn count_snapshot_installed(&self) {
        self.snapshots_installed.fetch_add(1, Relaxed);
    }

    /// Counts a snapshot transfer that has resumed after an interruption.
    pub fn count_snapshot_resumed(&self) {
        self.snapshots_resumed.fetch_add(1, Relaxed);
    }

    /// Counts a snapshot that was received completely, but was not valid.
    pub fn count_snapshot_refused(&self) {
        self.snapshots_refused.fetch_add(1, Relaxed);
    }

    /// Counts a case in which a voter has reported a state that differs from this node's state.
    pub fn count_state_dispute(&self) {
        self.disputes.fetch_add(1, Relaxed);
    }

    pub fn set_old_keys_removal_blocked(&self, is_blocked: bool) {
        self.old_keys_removal_blocked.store(is_blocked, Relaxed);
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LedgerMetrics {
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
    /// True if this node leads.
    pub is_leader: bool,
    /// True if this node is a voter, according to the newest membership in its log.
    pub is_voter: bool,
    /// The newest term that this node knows.
    pub term: u64,
    pub last_log_index: u64,
    /// Log index of the last purged entry. A node that lacks any purged entry needs a snapshot.
    pub purged_index: u64,
    pub applied_index: u64,
    /// For each other member, the number of log entries that it is not known to have. Only the leader reports this.
    pub peers_lag: BTreeMap<NodeId, u64>,
    /// The age of the oldest entry that each member lacks, capped at this node's uptime. Zero if the member lacks no entry.
    pub peers_lag_time: BTreeMap<NodeId, Duration>,
    /// Snapshots that Raft has taken of this node's state, since the process started.
    pub snapshots_taken: u64,
    /// Snapshots of other nodes that have replaced this node's state, since the process started.
    pub snapshots_installed: u64,
    /// Snapshot transfers that continued where they were interrupted, since the process started.
    pub snapshots_resumed: u64,
    /// Number of snapshots that were received completely but were not valid, since the process started. Each case means that this
    /// node's disk or the sender's disk is faulty.
    pub snapshots_refused: u64,
    /// Number of comparisons in which another voter's state differed from this node's state at the same entry, since the process
    /// started. Each case is a fault.
    pub disputes: u64,
    /// True after an attempt to remove old keys from the disk has failed, until a later attempt succeeds.
    pub old_keys_removal_blocked: bool,
    /// True if the cluster is initialized.
    pub initialized: bool,
}

impl LedgerMetrics {
    /// `age` returns how long ago the log entry at an index was appended.
    pub(crate) fn from_raft_metrics(
        raft: &RaftMetrics<Types>,
        counts: &LedgerCounters,
        applied_index: u64,
        initialized: bool,
        age: impl Fn(u64) -> Duration,
    ) -> LedgerMetrics {
        let last_log_index = raft.last_log_index.unwrap_or(0);
        let peers = raft.replication.iter().flatten().filter(|(node, _)| **node != raft.id);
        let peers = peers.map(|(node, matched)| (NodeId(*node), matched.map_or(0, |matched| matched.index)));

        LedgerMetrics {
            leader: raft.current_leader.map(NodeId),
            is_leader: raft.state.is_leader(),
            is_voter: raft.membership_config.membership().voter_ids().any(|node| node == raft.id),
            term: raft.current_term,
            last_log_index,
            purged_index: raft.purged.map_or(0, |last| last.index),
            applied_index,
            peers_lag: peers.clone().map(|(node, matched)| (node, last_log_index.saturating_sub(matched))).collect(),
            peers_lag_time: peers.map(|(node, matched)| (node, age(matched + 1))).collect(),
            snapshots_taken: counts.snapshots_taken.load(Relaxed),
            snapshots_installed: counts.snapshots_installed.load(Relaxed),
            snapshots_resumed: counts.snapshots_resumed.load(Relaxed),
            snapshots_refused: counts.snapshots_refused.load(Relaxed),
            disputes: counts.disputes.load(Relaxed),
            old_keys_removal_blocked: counts.old_keys_removal_blocked.load(Relaxed),
            initialized,
        }
    }
}
