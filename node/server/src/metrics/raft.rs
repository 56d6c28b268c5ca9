//! Metrics of Raft and of the replicated state.

use super::{SecondsGauge, register_counter, register_gauge, to_gauge_value};
use claviger_ledger::LedgerMetrics;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::{counter::Counter, family::Family, gauge::Gauge};
use prometheus_client::registry::{Registry, Unit};
use std::sync::atomic::Ordering::Relaxed;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PeerLabel {
    peer: u64,
}

pub(super) struct RaftMetrics {
    is_leader: Gauge,
    is_voter: Gauge,
    leader: Gauge,
    term: Gauge,
    last_log_index: Gauge,
    purged_index: Gauge,
    applied_index: Gauge,
    founded: Gauge,
    peers_lag: Family<PeerLabel, Gauge>,
    peers_lag_time: Family<PeerLabel, SecondsGauge>,
    snapshots_taken: Counter,
    snapshots_installed: Counter,
    snapshots_resumed: Counter,
    snapshots_refused: Counter,
    disputes: Counter,
    old_keys_removal_blocked: Gauge,
}

impl RaftMetrics {
    pub fn register(r: &mut Registry) -> Self {
        let peers_lag = Family::default();
        let help = "Log entries that another member may lack; only the leader reports it";
        r.register("raft_peer_lag_entries", help, peers_lag.clone());

        let peers_lag_time = Family::default();
        let help = "Age of the oldest log entry that another member may lack; only the leader reports it";
        r.register_with_unit("raft_peer_lag", help, Unit::Seconds, peers_lag_time.clone());

        let leader_help = "The leader's number, as far as this node knows; 0 while it knows of none";
        let taken_help = "Snapshots that Raft has made of this node's state";
        let installed_help = "Snapshots of other nodes that have replaced this node's state";
        let resumed_help = "Snapshot transfers that continued where they had broken off";
        let refused_help = "Received snapshots that were not valid";
        let disputes_help = "Times that a voter reported another state than this node's as of the same log entry";
        let blocked_help = "1 while old keys stay on this disk because it lacks room, or their removal has failed";

        RaftMetrics {
            is_leader: register_gauge(r, "raft_is_leader", "1 while this node leads"),
            is_voter: register_gauge(r, "raft_is_voter", "1 while this node votes, 0 on a learner"),
            leader: register_gauge(r, "raft_leader_id", leader_help),
            term: register_gauge(r, "raft_term", "The newest term that this node knows"),
            last_log_index: register_gauge(r, "raft_last_log_index", "Log index of the last entry that this node has"),
            purged_index: register_gauge(r, "raft_purged_index", "Log index of the last entry that was removed"),
            applied_index: register_gauge(r, "raft_applied_index", "Log index of the last entry applied"),
            founded: register_gauge(r, "founded", "1 once the node has applied the initialization of its cluster"),
            peers_lag,
            peers_lag_time,
            snapshots_taken: register_counter(r, "snapshots_taken", taken_help),
            snapshots_installed: register_counter(r, "snapshots_installed", installed_help),
            snapshots_resumed: register_counter(r, "snapshots_resumed", resumed_help),
            snapshots_refused: register_counter(r, "snapshots_refused", refused_help),
            disputes: register_counter(r, "state_disputes", disputes_help),
            old_keys_removal_blocked: register_gauge(r, "old_keys_removal_blocked", blocked_help),
        }
    }

    pub fn update(&self, sample: &LedgerMetrics) {
        self.is_leader.set(i64::from(sample.is_leader));
        self.is_voter.set(i64::from(sample.is_voter));
        self.leader.set(sample.leader.map_or(0, |node| to_gauge_value(node.0)));
        self.term.set(to_gauge_value(sample.term));
        self.last_log_index.set(to_gauge_value(sample.last_log_index));
        self.purged_index.set(to_gauge_value(sample.purged_index));
        self.applied_index.set(to_gauge_value(sample.applied_index));
        self.founded.set(i64::from(sample.initialized));

        // Refill at each scrape. This drops removed members, and drops all members once this node is no longer the leader.
        self.peers_lag.clear();
        for (node, lag) in &sample.peers_lag {
            self.peers_lag.get_or_create(&PeerLabel { peer: node.0 }).set(to_gauge_value(*lag));
        }

        self.peers_lag_time.clear();
        for (node, lag) in &sample.peers_lag_time {
            self.peers_lag_time.get_or_create(&PeerLabel { peer: node.0 }).set(lag.as_secs_f64());
        }

        self.snapshots_taken.inner().store(sample.snapshots_taken, Relaxed);
        self.snapshots_installed.inner().store(sample.snapshots_installed, Relaxed);
        self.snapshots_resumed.inner().store(sample.snapshots_resumed, Relaxed);
        self.snapshots_refused.inner().store(sample.snapshots_refused, Relaxed);
        self.disputes.inner().store(sample.disputes, Relaxed);
        self.old_keys_removal_blocked.set(i64::from(sample.old_keys_removal_blocked));
    }
}
