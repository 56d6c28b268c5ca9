//! The node's metrics for Prometheus: names begin with `claviger_`, units are base units.

mod backups;
mod credentials;
mod durations;
mod raft;
mod state;

pub(crate) use credentials::CredentialMetricsSample;

use claviger_core::audit::OutcomeCode;
use claviger_core::policy::Operation;
use claviger_core::time::UnixMs;
use claviger_ledger::LedgerMetrics;
use credentials::CredentialMetrics;
use durations::{DurationHistograms, OPERATION_ARRAY_LEN};
use prometheus_client::encoding::{EncodeLabelSet, text};
use prometheus_client::metrics::{counter::Counter, family::Family, gauge::Gauge};
use prometheus_client::registry::{Registry, Unit};
use raft::RaftMetrics;
use state::StateMetrics;
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

const PREFIX: &str = "claviger";

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    operation: &'static str,
    outcome: String,
}

type SecondsGauge = Gauge<f64, AtomicU64>;

pub struct Metrics {
    registry: Mutex<Registry>,
    requests: Family<RequestLabels, Counter>,
    /// The `requests` counters for the outcome `ok`, indexed by operation number, so that they can be found without a lock.
    ok_counters: [OnceLock<Counter>; OPERATION_ARRAY_LEN],
    durations: DurationHistograms,
    /// Counts how often this node has sent the root key to a peer that asked for it.
    pub peers_reopened: Counter,
    pub rotation_overdue: Gauge,
    pub rotations_waiting: Gauge,
    pub keys_unreadable: Gauge,
    pub records_unreadable: Gauge,
    pub uses_waiting: Gauge,
    pub objects_exported: Counter,
    pub(crate) credentials: CredentialMetrics,
    pub(crate) backups: backups::CoverageMetrics,
    raft: RaftMetrics,
    state: StateMetrics,
}

/// The state of a node at a scrape.
pub(crate) struct NodeMetricsSample {
    pub ledger: LedgerMetrics,
    /// True if the node holds the root key.
    pub open: bool,
    /// True if the node can answer calls that use keys.
    pub serving: bool,
    /// How much longer the node may use keys without a leader. None unless the node is doing so now.
    pub cut_off_time_left: Option<Duration>,
    pub is_witness: bool,
    /// Shares received by the ceremony that this node hosts. None if it hosts none.
    pub ceremony_shares: Option<usize>,
    /// Number of audit records in the audit log.
    pub audit_records: u64,
    /// Number of audit records that no signed head covers yet.
    pub audit_unsigned_records: u64,
    /// True if the audit log cannot be written.
    pub audit_log_failed: bool,
    /// True if the node's HSM could use its key at the last check. None without an HSM.
    pub hsm_up: Option<bool>,
    /// True if the node's HSM would open the node at the next start. None if the node has neither an HSM nor a slot.
    pub hsm_opens_node: Option<bool>,
    /// Number of key versions that the node's HSM lacks. None while the node is sealed, and before its first check.
    pub hsm_keys_missing: Option<u32>,
    /// The shares that open the cluster, and when each was last proven. Empty if custodians do not open the cluster.
    pub shares: Vec<(u8, Option<UnixMs>)>,
    /// The cluster time, or 0 before the cluster is initialized.
    pub cluster_time: UnixMs,
    /// True for a day after this node's clock has jumped.
    pub clock_leapt: bool,
    /// Barrier terms in the keyring; 0 while the node is sealed.
    pub barrier_terms: usize,
    /// Time since the last confirmed read index round began. None if no round was confirmed yet.
    pub barrier_age: Option<Duration>,
}

impl Metrics {
    pub(crate) fn set_clock_offset_ms(&self, offset_ms: Option<i64>) {
        *self.state.clock_offset.0.lock() = offset_ms.map(|ms| ms as f64 / 1e3);
    }

    pub fn new(started: UnixMs) -> Self {
        let mut all = Registry::default();
        let process_start = SecondsGauge::default();
        process_start.set(started.0 as f64 / 1e3);
        // This metric has no `claviger_` prefix, because every process exports it under the same name.
        let help = "When the process started, by its clock, since 1970";
        all.register_with_unit("process_start_time", help, Unit::Seconds, process_start);

        let registry = all.sub_registry_with_prefix(PREFIX);
        let requests = Family::default();
        let durations = DurationHistograms::default();
        let help = "Requests, and items of batches and streams, answered, by operation and outcome";
        registry.register("requests", help, requests.clone());
        let help = "From a request's arrival to its answer, for a stream to its opening, by operation";
        registry.register_with_unit("request_duration", help, Unit::Seconds, durations.clone());

        let help = "Nodes that this node has opened because they asked for the root key, without custodians";
        let peers_reopened = register_counter(registry, "peers_reopened", help);

        let help = "Keys whose rotation by schedule was more than a day late when this node last looked";
        let rotation_overdue = register_gauge(registry, "keys_rotation_overdue", help);

        let help = "Keys that the schedule skipped when this node last looked, as their records cannot be read";
        let keys_unreadable = register_gauge(registry, "keys_unreadable", help);

        let help =
            "Records that lists or the resealing have skipped since this node was opened, as they cannot be read";
        let records_unreadable = register_gauge(registry, "records_unreadable", help);

        let help = "Key versions whose first use of a day is not stored yet";
        let uses_waiting = register_gauge(registry, "keys_last_use_waiting", help);

        let help = "Managed objects whose material was sent to a caller";
        let objects_exported = register_counter(registry, "objects_exported", help);

        let raft = RaftMetrics::register(registry);
        let state = StateMetrics::register(registry);
        let credentials = CredentialMetrics::register(registry);
        let backups = backups::CoverageMetrics::register(registry);

        let help = "Keys whose new version waits for a backup or for the second region";
        let rotations_waiting = register_gauge(registry, "keys_rotation_waiting", help);

        let ok_counters = std::array::from_fn(|_| OnceLock::new());
        Metrics {
            registry: Mutex::new(all),
            requests,
            ok_counters,
            durations,
            peers_reopened,
            rotation_overdue,
            rotations_waiting,
            backups,
            keys_unreadable,
            records_unreadable,
            uses_waiting,
            objects_exported,
            credentials,
            raft,
            state,
        }
    }

    /// Counts `count` answers with the same outcome.
    pub fn count_responses(&self, operation: Operation, outcome: OutcomeCode, count: u64) {
        if outcome == OutcomeCode::Ok {
            self.ok_counters[operation as usize].get_or_init(|| self.request_counter(operation, outcome)).inc_by(count);
        } else {
            self.request_counter(operation, outcome).inc_by(count);
        }
    }

    fn request_counter(&self, operation: Operation, outcome: OutcomeCode) -> Counter {
        let operation = operation.as_str();
        let outcome = outcome.to_string();
        self.requests.get_or_create_owned(&RequestLabels { operation, outcome })
    }

    pub fn observe_duration(&self, operation: Operation, time: Duration) {
        self.durations.observe(operation, time);
    }

    /// Lets another module register its metrics under the same prefix.
    pub fn with_prefixed_registry<T>(&self, add: impl FnOnce(&mut Registry) -> T) -> T {
        let mut registry = self.registry.lock().expect("no metric panics while it is registered");
        add(registry.sub_registry_with_prefix(PREFIX))
    }

    /// All metrics in the OpenMetrics text format. Holds the lock, so that concurrent scrapes do not mix their values.
    pub(crate) fn encode_text(&self, sample: &NodeMetricsSample) -> String {
        let mut out = String::new();
        let registry = self.registry.lock().expect("no metric panics while it is registered");
        self.raft.update(&sample.ledger);
        self.state.update(sample);
        text::encode(&mut out, &registry).expect("writing to a string does not fail");
        out
    }
}

fn register_gauge(registry: &mut Registry, name: &str, help: &str) -> Gauge {
    let gauge = Gauge::default();
    registry.register(name, help, gauge.clone());
    gauge
}

fn register_counter(registry: &mut Registry, name: &str, help: &str) -> Counter {
    let counter = Counter::default();
    registry.register(name, help, counter.clone());
    counter
}

/// Converts a value for a gauge, capping it at `i64::MAX`.
fn to_gauge_value(value: u64) -> i64 {
    value.try_into().unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_core::name::NodeId;

    fn example_metrics_sample(peers_lag: &[(u64, u64)], barrier_age: Option<Duration>) -> NodeMetricsSample {
        let peers_lag_time = peers_lag.iter().map(|(node, lag)| (NodeId(*node), Duration::from_millis(*lag))).collect();
        let peers_lag = peers_lag.iter().map(|(node, lag)| (NodeId(*node), *lag)).collect();
        let ledger = LedgerMetrics {
            leader: Some(NodeId(2)),
            last_log_index: 9,
            purged_index: 0,
            applied_index: 8,
            peers_lag,
            peers_lag_time,
            snapshots_taken: 3,
            snapshots_resumed: 5,
            snapshots_refused: 6,
            disputes: 1,
            ..LedgerMetrics::default()
        };
        NodeMetricsSample {
            ledger,
            open: true,
            serving: false,
            cut_off_time_left: Some(Duration::from_secs(60)),
            is_witness: false,
            ceremony_shares: Some(2),
            audit_records: 40,
            audit_unsigned_records: 4,
            audit_log_failed: false,
            hsm_up: Some(true),
            hsm_opens_node: Some(false),
            hsm_keys_missing: Some(2),
            shares: vec![(1, None), (2, Some(UnixMs(2_500)))],
            cluster_time: UnixMs(4_500),
            clock_leapt: true,
            barrier_terms: 1,
            barrier_age,
        }
    }

    /// The lines that are neither comments nor zeros.
    fn nonzero_lines(metrics: &Metrics, sample: &NodeMetricsSample) -> Vec<String> {
        let text = metrics.encode_text(sample);
        text.lines().filter(|line| !line.starts_with('#') && !line.ends_with(" 0")).map(str::to_owned).collect()
    }

    #[test]
    fn metrics_text_reports_the_sampled_state() {
        let metrics = Metrics::new(UnixMs(1_500));
        let age = Some(Duration::from_millis(250));
        let lines = nonzero_lines(&metrics, &example_metrics_sample(&[(1, 0), (3, 7)], age));
        for line in [
            "process_start_time_seconds 1.5",
            "claviger_raft_leader_id 2",
            "claviger_raft_last_log_index 9",
            "claviger_raft_applied_index 8",
            "claviger_raft_peer_lag_entries{peer=\"3\"} 7",
            "claviger_raft_peer_lag_seconds{peer=\"3\"} 0.007",
            "claviger_snapshots_taken_total 3",
            "claviger_snapshots_resumed_total 5",
            "claviger_snapshots_refused_total 6",
            "claviger_state_disputes_total 1",
            "claviger_ceremony_open 1",
            "claviger_ceremony_shares 2",
            "claviger_audit_unsigned_pages 4",
            "claviger_barrier_age_seconds 0.25",
            "claviger_hsm_up 1.0",
            "claviger_hsm_opens_node 0.0",
            "claviger_hsm_keys_missing 2.0",
            "claviger_cluster_time_seconds 4.5",
            "claviger_clock_leapt 1",
            "claviger_share_proven_time_seconds{share=\"1\"} 0.0",
            "claviger_share_proven_time_seconds{share=\"2\"} 2.5",
        ] {
            assert!(lines.iter().any(|l| l == line), "{line} is not in {lines:#?}");
        }
    }

    #[test]
    fn metrics_without_a_value_are_omitted() {
        let metrics = Metrics::new(UnixMs(0));
        assert!(
            nonzero_lines(&metrics, &example_metrics_sample(&[(3, 7)], None))
                .iter()
                .all(|line| !line.contains("barrier_age"))
        );
        let follows = nonzero_lines(&metrics, &example_metrics_sample(&[], None));
        assert!(follows.iter().all(|line| !line.contains("peer_lag")), "{follows:#?}");
    }
}
