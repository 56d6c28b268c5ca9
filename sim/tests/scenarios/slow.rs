//! Slow syncs, links with little bandwidth, and a node in another region, also behind a lossy link.

use claviger_core::name::{NodeId, TxnId};
use claviger_core::record::View;
use claviger_core::txn::{Effect, Outcome, Precondition, Put, Txn};
use claviger_ledger::{Ledger, Timings};
use claviger_sim::bare::cluster::{Cluster, NODES, register};
use claviger_sim::disk::Honesty;
use claviger_sim::network::Weather;
use claviger_sim::trace::Trace;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(60);
/// How often a condition is polled.
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// An initialized cluster with default timings, this sync latency and this bandwidth.
async fn founded(seed: u64, sync_us: u64, bytes_per_ms: u64) -> Cluster {
    founded_with(Timings::default(), seed, sync_us, bytes_per_ms).await
}

async fn founded_with(timings: Timings, seed: u64, sync_us: u64, bytes_per_ms: u64) -> Cluster {
    let trace = Arc::new(Trace::new(seed, None));
    let mut cluster = Cluster::new(seed, timings, trace, Weather::FAIR, Honesty::Honest);
    cluster.nodes.values().for_each(|node| node.disk.delay_syncs(sync_us));
    cluster.hub.narrow(bytes_per_ms);
    for n in 1..=NODES {
        cluster.start(NodeId(n)).await.unwrap();
    }
    assert_eq!(cluster.init().await, Outcome::Accepted(1));
    cluster
}

/// Waits until the condition holds, and returns how long that took.
async fn until(mut holds: impl FnMut() -> bool) -> Duration {
    let since = tokio::time::Instant::now();
    while !holds() {
        assert!(since.elapsed() < LIMIT, "not within {LIMIT:?}");
        tokio::time::sleep(LOOK_EVERY).await;
    }
    since.elapsed()
}

fn simulate<T>(story: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).build().unwrap().block_on(story)
}

fn three_records(ledger: &Ledger, number: u8, bytes: usize) -> Txn {
    let (revision, keys) = (ledger.revision(), (0..3).map(|n| register(2 * n)));
    Txn {
        id: TxnId([number; 16]),
        txn_count: revision.txn_count,
        decided_at: revision.cluster_time,
        preconditions: keys.clone().map(|key| Precondition::Exact(key, ledger.view().version(&key))).collect(),
        puts: keys.map(|key| Put { key, value: vec![number; bytes] }).collect(),
        deletes: vec![],
        effect: Effect::Records,
    }
}

/// Writes as much as one batch holds.
async fn write_large(cluster: &Cluster, number: u8) -> Duration {
    write(cluster, number, 1_000_000).await
}

async fn write(cluster: &Cluster, number: u8, bytes: usize) -> Duration {
    let (leader, since) = (cluster.leader().expect("it has one"), tokio::time::Instant::now());
    let ledger = cluster.ledger(leader).expect("running");
    let done =
        cluster.run_on(leader, async move { ledger.propose(three_records(&ledger, number, bytes), LIMIT).await }).await;
    assert!(matches!(done, Some(Ok(Outcome::Accepted(_)))), "{done:?}");
    since.elapsed()
}

/// Crashes the leader, and returns the time until another node leads.
async fn lose_leader(cluster: &mut Cluster) -> Duration {
    until(|| cluster.leader().is_some()).await;
    let leader = cluster.leader().expect("just seen");
    cluster.crash(leader).await;
    until(|| cluster.leader().is_some()).await
}

#[test]
fn a_leader_is_replaced_where_every_sync_takes_long() {
    for (sync_ms, within_ms) in [(0, 700), (50, 1_200), (80, 10_000)] {
        let took = simulate(async { lose_leader(&mut founded(1, sync_ms * 1_000, 0).await).await });
        assert!(took < Duration::from_millis(within_ms), "with syncs of {sync_ms} ms: {took:?}");
    }
}

#[test]
fn the_largest_batch_passes_a_thin_link_and_a_node_that_was_down_catches_up_over_it() {
    simulate(async {
        let mut cluster = founded(2, 0, 1_000).await;
        let took = write_large(&cluster, 1).await;
        assert!(took < Duration::from_secs(10), "{took:?}");
        let away = (1..=NODES).map(NodeId).find(|n| Some(*n) != cluster.leader()).expect("two follow");
        cluster.crash(away).await;
        for number in 2..8 {
            write_large(&cluster, number).await;
        }
        cluster.start(away).await.unwrap();
        let behind = cluster.ledger(away).expect("running");
        let leader = cluster.leader().and_then(|leader| cluster.ledger(leader)).expect("it has one");
        until(|| behind.status().applied_index >= leader.status().applied_index).await;
        assert_eq!(behind.status().installed_index, None, "by the log");
    });
}

#[test]
fn a_node_150_ms_away_follows_the_log_and_its_lag_is_told() {
    simulate(async {
        let cluster = founded(3, 0, 0).await;
        let leader = cluster.leader().expect("it has one");
        let far = (1..=NODES).map(NodeId).find(|n| *n != leader).expect("two follow");
        cluster.hub.part(BTreeSet::from([far]), 150_000);
        let (leading, following) = (cluster.ledger(leader).expect("running"), cluster.ledger(far).expect("running"));
        let lag = || {
            let leading = leading.clone();
            cluster.run_on(leader, async move { leading.metrics().peers_lag_time[&far] })
        };
        let took = write_large(&cluster, 1).await;
        assert!(took < Duration::from_millis(100), "the majority is near: {took:?}");
        let behind = lag().await.expect("alive");
        assert!(behind > Duration::ZERO && behind < Duration::from_millis(400), "{behind:?}");
        let took = until(|| following.status().applied_index >= leading.status().applied_index).await;
        assert!(took < Duration::from_secs(1), "{took:?}");
        assert_eq!(following.status().installed_index, None, "by the log");
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(lag().await, Some(Duration::ZERO));
        assert_eq!(cluster.leader(), Some(leader), "it does not ask for votes");
    });
}

/// A cluster that keeps a short log, and its node that is 75 ms away.
async fn with_a_far_node(seed: u64) -> (Cluster, NodeId) {
    let timings = Timings { snapshot_entries: 20, log_entries_kept: 10, log_entries_max: 60, ..Timings::default() };
    let cluster = founded_with(timings, seed, 0, 0).await;
    let far = (1..=NODES).map(NodeId).find(|n| Some(*n) != cluster.leader()).expect("two follow");
    cluster.hub.part(BTreeSet::from([far]), 75_000);
    (cluster, far)
}

fn cut_off(cluster: &Cluster, far: NodeId) {
    for near in (1..=NODES).map(NodeId).filter(|node| *node != far) {
        cluster.hub.cut(near, far);
        cluster.hub.cut(far, near);
    }
}

async fn until_it_has(cluster: &Cluster, far: NodeId, number: u8) {
    let ledger = cluster.ledger(far).expect("running");
    until(|| ledger.view().record(&register(0)).is_some_and(|record| record.value[..] == [number])).await;
    assert_eq!(cluster.fatal(), []);
}

#[test]
fn a_far_node_that_is_cut_off_every_other_minute_catches_up_each_time_and_delays_no_write() {
    simulate(async {
        let (cluster, far) = with_a_far_node(4).await;
        let leader = cluster.leader();
        for number in 1..=10 {
            cut_off(&cluster, far);
            assert!(write(&cluster, number, 1).await < Duration::from_millis(50));
            tokio::time::sleep(LIMIT).await;
            cluster.hub.mend();
            until_it_has(&cluster, far, number).await;
            tokio::time::sleep(LIMIT).await;
            assert_eq!(cluster.leader(), leader);
        }
    });
}

#[test]
fn a_far_node_that_was_cut_off_for_half_an_hour_catches_up_by_a_snapshot() {
    catches_up_after(Duration::from_secs(1_800));
}

#[test]
#[ignore = "takes minutes"]
fn a_far_node_that_was_cut_off_for_a_day_catches_up_by_a_snapshot() {
    catches_up_after(Duration::from_secs(86_400));
}

fn catches_up_after(absence: Duration) {
    simulate(async {
        let (cluster, far) = with_a_far_node(5).await;
        cut_off(&cluster, far);
        // More entries than the leader keeps for a node that lags.
        for number in 1..=200 {
            write(&cluster, number, 1).await;
            tokio::time::sleep(absence / 200).await;
        }
        cluster.hub.mend();
        until_it_has(&cluster, far, 200).await;
        assert!(cluster.ledger(far).expect("running").status().installed_index.is_some());
    });
}

#[test]
fn a_far_node_follows_where_two_frames_in_a_hundred_are_lost() {
    simulate(async {
        let (cluster, far) = with_a_far_node(6).await;
        cluster.hub.weather(Weather { lost_once_in: 50, ..Weather::FAIR });
        for number in 1..=200 {
            until(|| cluster.leader().is_some()).await;
            write(&cluster, number, 1).await;
            until_it_has(&cluster, far, number).await;
        }
    });
}
