//! Slow syncs, links with little bandwidth, and a node in another region, also behind a lossy link.

use claviger_core::name::{NodeId, Revision, TxnId};
use claviger_core::record::RecordView;
use claviger_core::txn::{Effect, Precondition, Put, Txn, TxnOutcome};
use claviger_ledger::{Ledger, LedgerTimings, ReadScope};
use claviger_sim::disk::DiskDurability;
use claviger_sim::ledger_only::cluster::{LedgerCluster, NODES, record_key_of_register};
use claviger_sim::network::NetworkFaultOptions;
use claviger_sim::trace::Trace;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(60);
/// How often a condition is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// An initialized cluster with default timings, this sync latency and this bandwidth.
async fn start_cluster_with_io_limits(seed: u64, sync_us: u64, bytes_per_ms: u64) -> LedgerCluster {
    start_cluster_with_timings_and_io_limits(LedgerTimings::default(), seed, sync_us, bytes_per_ms).await
}

async fn start_cluster_with_timings_and_io_limits(
    timings: LedgerTimings,
    seed: u64,
    sync_us: u64,
    bytes_per_ms: u64,
) -> LedgerCluster {
    let trace = Arc::new(Trace::new(seed, None));
    let mut cluster = LedgerCluster::new(seed, timings, trace, NetworkFaultOptions::NO_FAULTS, DiskDurability::Honest);
    cluster.nodes.values().for_each(|node| node.disk.set_extra_latency(sync_us));
    cluster.network.set_bandwidth(bytes_per_ms);
    for n in 1..=NODES {
        cluster.start_node(NodeId(n)).await.unwrap();
    }
    assert_eq!(cluster.initialize_with_genesis().await, TxnOutcome::Accepted(1));
    cluster
}

/// Waits until the condition holds, and returns how long that took.
async fn measure_wait_until(mut holds: impl FnMut() -> bool) -> Duration {
    let since = tokio::time::Instant::now();
    while !holds() {
        assert!(since.elapsed() < LIMIT, "not within {LIMIT:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    since.elapsed()
}

fn block_on_with_simulated_time<T>(scenario: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).build().unwrap().block_on(scenario)
}

fn three_record_txn(ledger: &Ledger, number: u8, bytes: usize) -> Txn {
    let (position, keys) = (ledger.applied_position(), (0..3).map(|n| record_key_of_register(2 * n)));
    Txn {
        id: TxnId([number; 16]),
        txn_count: position.txn_count,
        decided_at: position.cluster_time,
        preconditions: keys.clone().map(|key| Precondition::Exact(key, ledger.view().version(&key))).collect(),
        puts: keys.map(|key| Put { key, value: vec![number; bytes] }).collect(),
        deletes: vec![],
        effect: Effect::Records,
    }
}

/// Writes as much as one batch holds.
async fn timed_large_write(cluster: &LedgerCluster, number: u8) -> Duration {
    timed_write(cluster, number, 1_000_000).await
}

async fn timed_write(cluster: &LedgerCluster, number: u8, bytes: usize) -> Duration {
    let (leader, since) = (cluster.leader().expect("it has one"), tokio::time::Instant::now());
    let ledger = cluster.ledger_of_node(leader).expect("running");
    let done = cluster
        .run_on_node(leader, async move { ledger.propose(three_record_txn(&ledger, number, bytes), LIMIT).await })
        .await;
    assert!(matches!(done, Some(Ok(TxnOutcome::Accepted(_)))), "{done:?}");
    since.elapsed()
}

/// Crashes the leader, and returns the time until another node leads.
async fn crash_leader_and_time_failover(cluster: &mut LedgerCluster) -> Duration {
    measure_wait_until(|| cluster.leader().is_some()).await;
    let leader = cluster.leader().expect("just seen");
    cluster.crash_node(leader).await;
    measure_wait_until(|| cluster.leader().is_some()).await
}

#[test]
fn failover_completes_with_slow_syncs() {
    for (sync_ms, within_ms) in [(0, 700), (50, 1_200), (80, 1_500), (400, 4_000), (1_000, 8_000)] {
        let took = block_on_with_simulated_time(async {
            crash_leader_and_time_failover(&mut start_cluster_with_io_limits(1, sync_ms * 1_000, 0).await).await
        });
        assert!(took < Duration::from_millis(within_ms), "with syncs of {sync_ms} ms: {took:?}");
    }
}

#[test]
fn largest_batch_and_catch_up_work_over_a_narrow_link() {
    block_on_with_simulated_time(async {
        let mut cluster = start_cluster_with_io_limits(2, 0, 1_000).await;
        let took = timed_large_write(&cluster, 1).await;
        assert!(took < Duration::from_secs(10), "{took:?}");
        let away = (1..=NODES).map(NodeId).find(|n| Some(*n) != cluster.leader()).expect("two follow");
        cluster.crash_node(away).await;
        for number in 2..8 {
            timed_large_write(&cluster, number).await;
        }
        cluster.start_node(away).await.unwrap();
        let behind = cluster.ledger_of_node(away).expect("running");
        let leader = cluster.leader().and_then(|leader| cluster.ledger_of_node(leader)).expect("it has one");
        measure_wait_until(|| behind.status().applied_index >= leader.status().applied_index).await;
        assert_eq!(behind.status().installed_index, None, "by the log");
    });
}

#[test]
fn largest_batches_reach_both_followers_over_one_shared_link() {
    block_on_with_simulated_time(async {
        let cluster = start_cluster_with_io_limits(2, 0, 0).await;
        let leader = cluster.leader().unwrap();
        cluster.network.share_narrow_link(leader, 500);

        // Sending 3 MB to each follower once takes 12 s.
        for number in 1..=3 {
            let took = timed_large_write(&cluster, number).await;
            assert!(took < Duration::from_secs(13), "{took:?}");
        }
        assert_eq!(cluster.leader(), Some(leader));
    });
}

#[test]
fn node_150_ms_away_replicates_and_its_lag_is_reported() {
    block_on_with_simulated_time(async {
        let cluster = start_cluster_with_io_limits(3, 0, 0).await;
        let leader = cluster.leader().expect("it has one");
        let far = (1..=NODES).map(NodeId).find(|n| *n != leader).expect("two follow");
        cluster.network.set_remote_region(BTreeSet::from([far]), 150_000);
        let (leading, following) =
            (cluster.ledger_of_node(leader).expect("running"), cluster.ledger_of_node(far).expect("running"));
        let lag = || {
            let leading = leading.clone();
            cluster.run_on_node(leader, async move { leading.metrics().peers_lag_time[&far] })
        };
        let took = timed_large_write(&cluster, 1).await;
        assert!(took < Duration::from_millis(100), "the majority is near: {took:?}");
        let behind = lag().await.expect("alive");
        assert!(behind > Duration::ZERO && behind < Duration::from_millis(400), "{behind:?}");
        let took = measure_wait_until(|| following.status().applied_index >= leading.status().applied_index).await;
        assert!(took < Duration::from_secs(1), "{took:?}");
        assert_eq!(following.status().installed_index, None, "by the log");
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(lag().await, Some(Duration::ZERO));
        assert_eq!(cluster.leader(), Some(leader), "it does not ask for votes");
    });
}

/// A cluster that keeps a short log, and its node that is 75 ms away.
async fn start_short_log_cluster_with_far_node(seed: u64) -> (LedgerCluster, NodeId) {
    let timings =
        LedgerTimings { snapshot_entries: 20, log_entries_kept: 10, log_entries_max: 60, ..LedgerTimings::default() };
    let cluster = start_cluster_with_timings_and_io_limits(timings, seed, 0, 0).await;
    let far = (1..=NODES).map(NodeId).find(|n| Some(*n) != cluster.leader()).expect("two follow");
    cluster.network.set_remote_region(BTreeSet::from([far]), 75_000);
    (cluster, far)
}

fn isolate_node(cluster: &LedgerCluster, far: NodeId) {
    for near in (1..=NODES).map(NodeId).filter(|node| *node != far) {
        cluster.network.cut_link(near, far);
        cluster.network.cut_link(far, near);
    }
}

async fn wait_until_replicated(cluster: &LedgerCluster, far: NodeId, number: u8) {
    let ledger = cluster.ledger_of_node(far).expect("running");
    measure_wait_until(|| {
        ledger.view().record(&record_key_of_register(0)).is_some_and(|record| record.value[..] == [number])
    })
    .await;
    assert_eq!(cluster.fatal_errors(), []);
}

#[test]
fn flapping_far_node_catches_up_and_delays_no_write() {
    block_on_with_simulated_time(async {
        let (cluster, far) = start_short_log_cluster_with_far_node(4).await;
        let leader = cluster.leader();
        for number in 1..=10 {
            isolate_node(&cluster, far);
            assert!(timed_write(&cluster, number, 1).await < Duration::from_millis(50));
            tokio::time::sleep(LIMIT).await;
            cluster.network.heal_partitions();
            wait_until_replicated(&cluster, far, number).await;
            tokio::time::sleep(LIMIT).await;
            assert_eq!(cluster.leader(), leader);
        }
    });
}

#[test]
fn a_far_node_that_was_cut_off_for_half_an_hour_catches_up_by_a_snapshot() {
    assert_catches_up_by_snapshot(Duration::from_secs(1_800));
}

#[test]
#[ignore = "takes minutes"]
fn a_far_node_that_was_cut_off_for_a_day_catches_up_by_a_snapshot() {
    assert_catches_up_by_snapshot(Duration::from_secs(86_400));
}

fn assert_catches_up_by_snapshot(absence: Duration) {
    block_on_with_simulated_time(async {
        let (cluster, far) = start_short_log_cluster_with_far_node(5).await;
        isolate_node(&cluster, far);
        // More entries than the leader keeps for a node that lags.
        for number in 1..=200 {
            timed_write(&cluster, number, 1).await;
            tokio::time::sleep(absence / 200).await;
        }
        cluster.network.heal_partitions();
        wait_until_replicated(&cluster, far, 200).await;
        assert!(cluster.ledger_of_node(far).expect("running").status().installed_index.is_some());
    });
}

#[test]
fn far_node_replicates_every_write_despite_two_percent_frame_loss() {
    block_on_with_simulated_time(async {
        let (cluster, far) = start_short_log_cluster_with_far_node(6).await;
        cluster.network.set_fault_options(NetworkFaultOptions { lost_once_in: 50, ..NetworkFaultOptions::NO_FAULTS });
        for number in 1..=200 {
            measure_wait_until(|| cluster.leader().is_some()).await;
            timed_write(&cluster, number, 1).await;
            wait_until_replicated(&cluster, far, number).await;
        }
    });
}

#[test]
fn leader_that_pauses_for_less_than_the_election_timeout_stays() {
    block_on_with_simulated_time(async {
        let cluster = start_cluster_with_io_limits(7, 0, 0).await;
        let leader = cluster.leader().unwrap();
        let ledger = cluster.ledger_of_node(leader).unwrap();
        let context = cluster.runtime_context_of_node(leader).unwrap();
        let term = ledger.status().term;

        for _ in 0..10 {
            tokio::time::sleep(Duration::from_millis(2_017)).await;
            context.suspend();
            tokio::time::sleep(Duration::from_millis(300)).await;
            context.resume();
        }

        assert_eq!(ledger.status().term, term);
    });
}

/// Pauses the leader of a cluster on slow disks. Returns the time until a read succeeds at a leader again.
async fn time_outage_after_pause(seed: u64, pause: Duration) -> Duration {
    let cluster = start_cluster_with_io_limits(seed, 300_000, 0).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    let context = cluster.runtime_context_of_node(cluster.leader().unwrap()).unwrap();

    let began = tokio::time::Instant::now();
    context.suspend();
    tokio::time::sleep(pause).await;
    context.resume();

    let mut last_failure = tokio::time::Instant::now();
    while began.elapsed() < Duration::from_secs(8) {
        if !can_read_at_leader(&cluster).await {
            last_failure = tokio::time::Instant::now();
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    last_failure - began
}

async fn can_read_at_leader(cluster: &LedgerCluster) -> bool {
    let Some(leader) = cluster.leader() else { return false };
    let ledger = cluster.ledger_of_node(leader).unwrap();
    let limit = Duration::from_millis(50);
    let scope = ReadScope::WithoutAuditHeadsAfter(Revision::ZERO);

    let read = async move { ledger.wait_for_read_index_or_stall(scope, limit, limit).await };
    matches!(cluster.run_on_node(leader, read).await, Some(Ok(_)))
}

/// The leader resumes while a candidate stores its vote. It renews its lease at the third node, which then refuses the candidate.
#[test]
fn election_that_cannot_succeed_does_not_delay_the_next_one() {
    for seed in 1..=8 {
        let outage = block_on_with_simulated_time(time_outage_after_pause(seed, Duration::from_millis(900)));
        // One election takes 2.5 s on these disks, and the pause after a vote 3 s.
        assert!(outage < Duration::from_millis(4_500), "seed {seed}: {outage:?}");
    }
}
