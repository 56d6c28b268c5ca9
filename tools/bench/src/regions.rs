//! Measures a second region at several latencies: the lag of its nodes, how fast one catches up, how long a switch
//! pauses writes, and what remote nodes cost the writes of the first region.

use super::far_calls::measure_far_calls;
use super::meter::{ServerPids, summarize_into_sample};
use super::table::BenchResults;
use super::writes::create_key_case;
use super::{BenchPlan, BenchTarget, measure_alternately};
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::{ErrorContext, HarnessError, Result};
use claviger_harness::load::{new_client, spawn_create_key_worker};
use claviger_harness::metrics::read_metric;
use claviger_harness::narrator::print_line;
use claviger_harness::process::LOOK_EVERY;
use claviger_harness::regions::{Regions, SimulatedRegion, move_votes_and_measure_write_gap};
use claviger_proto::v1::{CreateKeyRequest, keys_client::KeysClient};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tonic::transport::Channel;

/// Round-trip times between the regions, in milliseconds, each with the name of its ratio of measured to allowed lag.
const ROUND_TRIPS_MS: [(u64, &str); 3] =
    [(0, "lag_vs_allowed_at_0_ms"), (20, "lag_vs_allowed_at_20_ms"), (80, "lag_vs_allowed_at_80_ms")];
/// The round-trip time at which catching up is measured, in milliseconds.
const CATCH_UP_ROUND_TRIP_MS: u64 = 20;
/// The lag allowed for a remote node on top of one round trip, in milliseconds.
const ALLOWED_LAG_MS: u64 = 250;
/// How long the lag is sampled, while one key is created per millisecond if the machine can keep up.
const STEADY_DURATION: Duration = Duration::from_secs(10);
/// Time between two samples of the lag. Each costs the nodes CPU time.
const LAG_SAMPLE_INTERVAL: Duration = Duration::from_millis(25);
/// Key creations in flight, at most.
const IN_FLIGHT_MAX: usize = 256;
/// The remote node whose lag is measured, and which is stopped for a while.
const REMOTE_NODE: u64 = 4;
/// How long it is down while keys are created at full speed.
const DOWNTIME: Duration = Duration::from_secs(6);
/// Longest that it may take to catch up.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(120);
/// Key creations in flight, for measuring latency and rate.
const IN_FLIGHT: [usize; 2] = [1, 64];

/// Runs all measurements with remote nodes.
pub async fn measure_remote_nodes(plan: &BenchPlan, results: &mut BenchResults) -> Result<()> {
    let environment = vec![("CLAVIGERD_LIMITS_THREADS".to_owned(), plan.threads.to_string())];
    print_line(format_args!("bench: calls through other protocols on a remote node"));
    measure_far_calls(plan, environment.clone(), results).await?;

    let (mut cluster, mut regions) =
        Regions::start_cluster_in_first_region("bench-regions", environment.clone()).await?;
    // Measure the lag with only one remote node. All nodes run on this machine, so more of them would wait for its
    // CPUs rather than for each other.
    regions.join_and_open_learners(&mut cluster, SimulatedRegion::Second, &[REMOTE_NODE]).await?;
    for (round_trip_ms, ratio) in ROUND_TRIPS_MS {
        print_line(format_args!("bench: a remote node, {round_trip_ms} ms away"));
        regions.link.set_round_trip_ms(round_trip_ms);
        let lag_ms = measure_steady_lag_ms(&cluster, round_trip_ms, results).await?;
        results.add_ratio(ratio, Some(lag_ms), Some((ALLOWED_LAG_MS + round_trip_ms) as f64), 1.0, 2.0);
    }

    regions.join_and_open_learners(&mut cluster, SimulatedRegion::Second, &[5, 6]).await?;
    let mut pauses_ms = Vec::new();
    for (round_trip_ms, _) in ROUND_TRIPS_MS {
        print_line(format_args!("bench: a second region, {round_trip_ms} ms away"));
        regions.link.set_round_trip_ms(round_trip_ms);
        if round_trip_ms == CATCH_UP_ROUND_TRIP_MS {
            measure_catch_up(&mut cluster, results).await?;
        }
        pauses_ms.push(measure_region_switch_write_pauses(&cluster, round_trip_ms, results).await?);
    }

    let longest_ms = pauses_ms.into_iter().fold(0.0, f64::max);
    results.add_ratio("switch_vs_a_second", Some(longest_ms), Some(1_000.0), 1.0, 3.0);
    measure_write_cost_of_remote_nodes(plan, &cluster, environment, results).await
}

/// The 99th percentile of the remote node's lag while keys are created at a steady rate.
async fn measure_steady_lag_ms(
    cluster: &ProcessCluster,
    round_trip_ms: u64,
    results: &mut BenchResults,
) -> Result<f64> {
    let (leader, term) = cluster.wait_for_leader(None).await?;
    let channel = cluster.connect(leader, &cluster.administrator).await?.channel();

    let writing = tokio::spawn(create_keys_at_steady_rate(channel, round_trip_ms));
    let began = Instant::now();
    let mut seen = Vec::new();
    while !writing.is_finished() {
        // Query only the leader, because each query costs CPU time. A new leader does not know the node's progress yet,
        // and counts the lag from its own start.
        let lag = read_remote_lag_if_leader(cluster, leader, "seconds").map(Duration::from_secs_f64);
        seen.extend(lag.filter(|lag| *lag <= began.elapsed()));
        tokio::time::sleep(LAG_SAMPLE_INTERVAL).await;
    }

    let rate = writing.await.context("the writes")??;
    let lag_ms = summarize_into_sample(seen, began.elapsed(), &[]).p99_us / 1e3;
    results.add_figure(format!("{round_trip_ms} ms away: new keys"), rate, "per second");
    results.add_figure(format!("{round_trip_ms} ms away: lag meanwhile, p99"), lag_ms, "ms");

    let elections = cluster.wait_for_leader(None).await?.1 - term;
    results.add_figure(format!("{round_trip_ms} ms away: elections meanwhile"), elections as f64, "");
    Ok(lag_ms)
}

/// The remote node's lag by the leader's metrics, in `seconds` or in log `entries`. `None` while there is no leader.
fn read_remote_lag_from_leader(cluster: &ProcessCluster, unit: &str) -> Option<f64> {
    cluster.nodes.iter().find_map(|node| read_remote_lag_if_leader(cluster, node.id(), unit))
}

/// None if that node does not lead.
fn read_remote_lag_if_leader(cluster: &ProcessCluster, node: u64, unit: &str) -> Option<f64> {
    read_metric(cluster, node, &format!("claviger_raft_peer_lag_{unit}{{peer=\"{REMOTE_NODE}\"}}")).ok().flatten()
}

/// Starts one key creation per millisecond. Returns the achieved rate per second.
async fn create_keys_at_steady_rate(channel: Channel, round_trip_ms: u64) -> Result<f64> {
    let mut in_flight = JoinSet::new();
    let mut next = tokio::time::interval(Duration::from_millis(1));
    let began = Instant::now();
    let mut number = 0_u32;

    while began.elapsed() < STEADY_DURATION {
        next.tick().await;
        if in_flight.len() >= IN_FLIGHT_MAX {
            wait_for_one_creation(&mut in_flight).await?;
        }

        let name = format!("tenants/bench/keys/steady-{round_trip_ms}-{number}");
        let channel = channel.clone();
        in_flight.spawn(async move {
            KeysClient::new(channel).create_key(CreateKeyRequest { name, ..Default::default() }).await?;
            Result::Ok(())
        });
        number += 1;
    }

    while !in_flight.is_empty() {
        wait_for_one_creation(&mut in_flight).await?;
    }
    Ok(f64::from(number) / began.elapsed().as_secs_f64())
}

/// Waits for one creation to finish.
async fn wait_for_one_creation(in_flight: &mut JoinSet<Result<()>>) -> Result<()> {
    in_flight.join_next().await.context("no creation is in flight")?.context("a creation")?
}

/// A remote node is down while keys are created at full speed. Then the writes stop, and it catches up.
async fn measure_catch_up(cluster: &mut ProcessCluster, results: &mut BenchResults) -> Result<()> {
    let (leader, _) = cluster.wait_for_leader(None).await?;
    let channel = cluster.connect(leader, &cluster.administrator).await?.channel();

    cluster.node_mut(REMOTE_NODE)?.kill()?;
    let target = BenchTarget { channel, servers: ServerPids(Vec::new()), duration: DOWNTIME };
    let made = (create_key_case("new keys", "away", IN_FLIGHT[1], &target).run)().await?;
    let missed = read_remote_lag_from_leader(cluster, "entries").context("no node leads")?;

    cluster.start_stopped_node(REMOTE_NODE).await?;
    let behind = read_remote_lag_from_leader(cluster, "entries").context("no node leads")?;
    let began = Instant::now();
    while read_remote_lag_from_leader(cluster, "entries").is_none_or(|entries| entries > 0.0) {
        if began.elapsed() > CAUGHT_UP_WITHIN {
            return Err(HarnessError::new(format!("node {REMOTE_NODE} has not caught up after {CAUGHT_UP_WITHIN:?}")));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }

    // One log entry may hold many keys. Entries that the node received before it answered are not counted.
    let keys = made.rate * DOWNTIME.as_secs_f64() * behind / missed.max(1.0);
    let caught_up = keys / began.elapsed().as_secs_f64();

    results.add_figure(
        format!("{CATCH_UP_ROUND_TRIP_MS} ms away: new keys while a far node is off"),
        made.rate,
        "per second",
    );
    results.add_figure(
        format!("{CATCH_UP_ROUND_TRIP_MS} ms away: keys that it catches up with"),
        caught_up,
        "per second",
    );
    results.add_ratio("catch_up_vs_new_keys", Some(caught_up), Some(made.rate), 1.5, 1.0);

    cluster.open_with_shares().await
}

/// Moves the votes to the second region and back. Returns the longer of the two write pauses, in milliseconds.
async fn measure_region_switch_write_pauses(
    cluster: &ProcessCluster,
    round_trip_ms: u64,
    results: &mut BenchResults,
) -> Result<f64> {
    let creator = new_client(cluster, &cluster.administrator)?;
    let name = format!("switch-{round_trip_ms}");
    let journal = cluster.folder.join(format!("logs/{name}.jsonl"));
    let writer = spawn_create_key_worker(creator, &format!("tenants/default/keys/{name}-"), &journal)?;

    let there_ms = move_votes_and_measure_write_gap(cluster, &writer, "4,5,6", "1,2,3").await?;
    let back_ms = move_votes_and_measure_write_gap(cluster, &writer, "1,2,3", "4,5,6").await?;
    writer.stop_and_get_journal_path().await?;

    results.add_figure(format!("{round_trip_ms} ms away: writes pause for a switch there"), there_ms, "ms");
    results.add_figure(format!("{round_trip_ms} ms away: writes pause for a switch back"), back_ms, "ms");
    Ok(there_ms.max(back_ms))
}

/// Measures writes at the leader against a cluster without remote nodes. It compares the leader's CPU time, because the
/// remote nodes run on the same machine and their CPU use delays every write.
async fn measure_write_cost_of_remote_nodes(
    plan: &BenchPlan,
    with_far: &ProcessCluster,
    environment: Vec<(String, String)>,
    results: &mut BenchResults,
) -> Result<()> {
    let (alone, _relays) = Regions::start_cluster_in_first_region("bench-region", environment).await?;

    let mut cases = Vec::new();
    for in_flight in IN_FLIGHT {
        for (nodes, cluster) in [("no far nodes", &alone), ("three far nodes", with_far)] {
            let (leader, _) = cluster.wait_for_leader(None).await?;
            let target = BenchTarget::connect(cluster, leader, &cluster.administrator, plan.write_duration).await?;
            let name = format!("create key, {nodes}, {in_flight}");
            cases.push(create_key_case(&name, &format!("near-{in_flight}"), in_flight, &target));
        }
    }
    measure_alternately(plan, cases, results).await?;

    let cases = ["create key, three far nodes, 64", "create key, no far nodes, 64"];
    results.add_ratio(
        "write_with_far_nodes",
        results.median_ratio(cases, |sample| sample.target_cpu_us),
        Some(1.0),
        1.05,
        1.5,
    );
    Ok(())
}
