//! Measures a second region at several latencies: the lag of its nodes, how fast one catches up, how long a switch
//! pauses writes, and what remote nodes cost the writes of the first region.

use super::meter::{Servers, sample};
use super::table::Results;
use super::writes::creations;
use super::{Plan, Target, in_turns};
use claviger_harness::cluster::Cluster;
use claviger_harness::error::{About, HarnessError, Result};
use claviger_harness::load::{client, keep_creating};
use claviger_harness::metrics::metric;
use claviger_harness::process::LOOK_EVERY;
use claviger_harness::regions::{Region, Regions, switch};
use claviger_harness::tale::say;
use claviger_proto::v1::{CreateKeyRequest, keys_client::KeysClient};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tonic::transport::Channel;

/// Round-trip times between the regions, in milliseconds, each with the name of its ratio of measured to allowed lag.
const ROUND_TRIPS_MS: [(u64, &str); 3] =
    [(0, "lag_vs_allowed_at_0_ms"), (20, "lag_vs_allowed_at_20_ms"), (80, "lag_vs_allowed_at_80_ms")];
/// The round-trip time at which catching up is measured, in milliseconds.
const CATCH_UP_MS: u64 = 20;
/// The lag allowed for a remote node on top of one round trip, in milliseconds.
const LAG_MS: u64 = 250;
/// How long the lag is sampled, while one key is created per millisecond if the machine can keep up.
const STEADY: Duration = Duration::from_secs(10);
/// Time between two samples of the lag. Each costs the nodes CPU time.
const LAG_EVERY: Duration = Duration::from_millis(25);
/// Key creations in flight, at most.
const UNDER_WAY_MAX: usize = 256;
/// The remote node whose lag is measured, and which is stopped for a while.
const FAR: u64 = 4;
/// How long it is down while keys are created at full speed.
const AWAY: Duration = Duration::from_secs(6);
/// Longest that it may take to catch up.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(120);
/// Key creations in flight, for measuring latency and rate.
const IN_FLIGHT: [usize; 2] = [1, 64];

/// Runs all measurements with remote nodes.
pub async fn far_nodes(plan: &Plan, results: &mut Results) -> Result<()> {
    let environment = vec![("CLAVIGERD_LIMITS_THREADS".to_owned(), plan.threads.to_string())];
    let (mut cluster, mut regions) = Regions::start("bench-regions", environment.clone()).await?;
    // Measure the lag with only one remote node. All nodes run on this machine, so more of them would wait for its
    // processors rather than for each other.
    regions.join(&mut cluster, Region::Second, &[FAR]).await?;
    for (round_trip_ms, ratio) in ROUND_TRIPS_MS {
        say(format_args!("bench: a remote node, {round_trip_ms} ms away"));
        regions.distance.set_round_trip_ms(round_trip_ms);
        let lag_ms = steady_lag_ms(&cluster, round_trip_ms, results).await?;
        results.ratio(ratio, Some(lag_ms), Some((LAG_MS + round_trip_ms) as f64), 1.0, 2.0);
    }
    regions.join(&mut cluster, Region::Second, &[5, 6]).await?;
    let mut pauses_ms = Vec::new();
    for (round_trip_ms, _) in ROUND_TRIPS_MS {
        say(format_args!("bench: a second region, {round_trip_ms} ms away"));
        regions.distance.set_round_trip_ms(round_trip_ms);
        if round_trip_ms == CATCH_UP_MS {
            catch_up(&mut cluster, results).await?;
        }
        pauses_ms.push(switches(&cluster, round_trip_ms, results).await?);
    }
    let longest_ms = pauses_ms.into_iter().fold(0.0, f64::max);
    results.ratio("switch_vs_a_second", Some(longest_ms), Some(1_000.0), 1.0, 3.0);
    near_writes(plan, &cluster, environment, results).await
}

/// The 99th percentile of the remote node's lag while keys are created at a steady rate.
async fn steady_lag_ms(cluster: &Cluster, round_trip_ms: u64, results: &mut Results) -> Result<f64> {
    let (leader, term) = cluster.leader(None).await?;
    let channel = cluster.line(leader, &cluster.administrator).await?.channel();
    let (writing, began) = (tokio::spawn(write_steadily(channel, round_trip_ms)), Instant::now());
    let mut seen = Vec::new();
    while !writing.is_finished() {
        // Query only the leader, because each query costs CPU time. A new leader does not know the node's progress yet,
        // and counts the lag from its own start.
        let lag = lag_at(cluster, leader, "seconds").map(Duration::from_secs_f64);
        seen.extend(lag.filter(|lag| *lag <= began.elapsed()));
        tokio::time::sleep(LAG_EVERY).await;
    }
    let rate = writing.await.about("the writes")??;
    let lag_ms = sample(seen, began.elapsed(), &[]).p99_us / 1e3;
    results.figure(format!("{round_trip_ms} ms away: new keys"), rate, "a second");
    results.figure(format!("{round_trip_ms} ms away: lag meanwhile, p99"), lag_ms, "ms");
    let elections = cluster.leader(None).await?.1 - term;
    results.figure(format!("{round_trip_ms} ms away: elections meanwhile"), elections as f64, "");
    Ok(lag_ms)
}

/// The remote node's lag by the leader's metrics, in `seconds` or in log `entries`. `None` while there is no leader.
fn lag(cluster: &Cluster, unit: &str) -> Option<f64> {
    cluster.nodes.iter().find_map(|node| lag_at(cluster, node.id(), unit))
}

/// None if that node does not lead.
fn lag_at(cluster: &Cluster, node: u64, unit: &str) -> Option<f64> {
    metric(cluster, node, &format!("claviger_raft_peer_lag_{unit}{{peer=\"{FAR}\"}}")).ok().flatten()
}

/// Starts one key creation per millisecond. Returns the achieved rate per second.
async fn write_steadily(channel: Channel, round_trip_ms: u64) -> Result<f64> {
    let (mut under_way, mut next, began) =
        (JoinSet::new(), tokio::time::interval(Duration::from_millis(1)), Instant::now());
    let mut number = 0_u32;
    while began.elapsed() < STEADY {
        next.tick().await;
        if under_way.len() >= UNDER_WAY_MAX {
            created(&mut under_way).await?;
        }
        let (name, channel) = (format!("tenants/bench/keys/steady-{round_trip_ms}-{number}"), channel.clone());
        under_way.spawn(async move {
            KeysClient::new(channel).create_key(CreateKeyRequest { name, ..Default::default() }).await?;
            Result::Ok(())
        });
        number += 1;
    }
    while !under_way.is_empty() {
        created(&mut under_way).await?;
    }
    Ok(f64::from(number) / began.elapsed().as_secs_f64())
}

/// Waits for one creation to finish.
async fn created(under_way: &mut JoinSet<Result<()>>) -> Result<()> {
    under_way.join_next().await.about("no creation is under way")?.about("a creation")?
}

/// A remote node is down while keys are created at full speed. Then the writes stop, and it catches up.
async fn catch_up(cluster: &mut Cluster, results: &mut Results) -> Result<()> {
    let (leader, _) = cluster.leader(None).await?;
    let channel = cluster.line(leader, &cluster.administrator).await?.channel();
    cluster.node_mut(FAR)?.kill()?;
    let target = Target { channel, servers: Servers(Vec::new()), lasts: AWAY };
    let made = (creations("new keys", "away", IN_FLIGHT[1], &target).run)().await?;
    let missed = lag(cluster, "entries").about("no node leads")?;
    cluster.restart(FAR).await?;
    let (behind, began) = (lag(cluster, "entries").about("no node leads")?, Instant::now());
    while lag(cluster, "entries").is_none_or(|entries| entries > 0.0) {
        if began.elapsed() > CAUGHT_UP_WITHIN {
            return Err(HarnessError::new(format!("node {FAR} has not caught up after {CAUGHT_UP_WITHIN:?}")));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    // One log entry may hold many keys. Entries that the node received before it answered are not counted.
    let keys = made.rate * AWAY.as_secs_f64() * behind / missed.max(1.0);
    let caught_up = keys / began.elapsed().as_secs_f64();
    results.figure(format!("{CATCH_UP_MS} ms away: new keys while a far node is off"), made.rate, "a second");
    results.figure(format!("{CATCH_UP_MS} ms away: keys that it catches up with"), caught_up, "a second");
    results.ratio("catch_up_vs_new_keys", Some(caught_up), Some(made.rate), 1.5, 1.0);
    cluster.open().await
}

/// Moves the votes to the second region and back. Returns the longer of the two write pauses, in milliseconds.
async fn switches(cluster: &Cluster, round_trip_ms: u64, results: &mut Results) -> Result<f64> {
    let (creator, name) = (client(cluster, &cluster.administrator)?, format!("switch-{round_trip_ms}"));
    let journal = cluster.folder.join(format!("logs/{name}.jsonl"));
    let writer = keep_creating(creator, &format!("tenants/default/keys/{name}-"), &journal)?;
    let there_ms = switch(cluster, &writer, "4,5,6", "1,2,3").await?;
    let back_ms = switch(cluster, &writer, "1,2,3", "4,5,6").await?;
    writer.stop().await?;
    results.figure(format!("{round_trip_ms} ms away: writes pause for a switch there"), there_ms, "ms");
    results.figure(format!("{round_trip_ms} ms away: writes pause for a switch back"), back_ms, "ms");
    Ok(there_ms.max(back_ms))
}

/// Measures writes at the leader against a cluster without remote nodes. It compares the leader's CPU time, because the
/// remote nodes run on the same machine and their CPU use delays every write.
async fn near_writes(
    plan: &Plan,
    with_far: &Cluster,
    environment: Vec<(String, String)>,
    results: &mut Results,
) -> Result<()> {
    let (alone, _relays) = Regions::start("bench-region", environment).await?;
    let mut cases = Vec::new();
    for in_flight in IN_FLIGHT {
        for (nodes, cluster) in [("no far nodes", &alone), ("three far nodes", with_far)] {
            let (leader, _) = cluster.leader(None).await?;
            let target = Target::node(cluster, leader, &cluster.administrator, plan.writes_last).await?;
            let name = format!("create key, {nodes}, {in_flight}");
            cases.push(creations(&name, &format!("near-{in_flight}"), in_flight, &target));
        }
    }
    in_turns(plan, cases, results).await?;
    let leader_us = |name| results.sample(name).map(|sample| sample.target_cpu_us);
    let (with, without) = (leader_us("create key, three far nodes, 64"), leader_us("create key, no far nodes, 64"));
    results.ratio("write_with_far_nodes", with, without, 1.05, 1.5);
    Ok(())
}
