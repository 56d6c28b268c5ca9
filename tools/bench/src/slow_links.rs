//! Measures a cluster with a distant voter, with learners behind a narrow link, and after a network outage.

use super::BenchPlan;
use super::calls::create_bench_key;
use super::growth::create_numbered_keys;
use super::meter::median;
use super::paced::{PACE, encrypt_request, measure_paced_encryptions};
use super::table::BenchResults;
use claviger_harness::cluster::{ProcessCluster, SETTLED_WITHIN};
use claviger_harness::connection::with_deadline;
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::metrics::read_metric;
use claviger_harness::regions::{Regions, SimulatedRegion};
use std::time::{Duration, Instant};

const ROUND_TRIP_MS: u64 = 40;
const DURATION: Duration = Duration::from_secs(6);
/// The only voter in the second region.
const FAR_VOTER: u64 = 3;
const OUTAGE: Duration = Duration::from_secs(4);
const OUTAGES: usize = 3;
/// A call that waits through the outage would hide how long a new call has to wait.
const CALL_DEADLINE: Duration = Duration::from_millis(200);
const LEARNERS: [u64; 3] = [4, 5, 6];
/// 4 Mbit/s.
const NARROW_BYTES_PER_SECOND: u64 = 500_000;
/// About 2 MB of log for each learner.
const MISSED_KEYS: u64 = 1_500;
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(120);
const LOOK_EVERY: Duration = Duration::from_millis(100);

pub async fn measure_slow_links(plan: &BenchPlan, results: &mut BenchResults) -> Result<()> {
    let environment = vec![("CLAVIGERD_LIMITS_THREADS".to_owned(), plan.threads.to_string())];
    measure_far_voter(environment.clone(), results).await?;
    measure_narrow_link(environment, results).await
}

async fn measure_far_voter(environment: Vec<(String, String)>, results: &mut BenchResults) -> Result<()> {
    let places = [SimulatedRegion::First, SimulatedRegion::First, SimulatedRegion::Second];
    let (cluster, regions) = Regions::start_cluster("bench-far-voter", environment, places).await?;
    create_bench_key(&cluster).await?;
    move_lead_to_far_voter(&cluster).await?;

    regions.link.set_round_trip_ms(ROUND_TRIP_MS);
    let median_ms = measure_paced_encryptions(&cluster, FAR_VOTER, DURATION).await?.percentile_ms(50);
    results.add_ratio("far_voters_p50_vs_round_trip", Some(median_ms), Some(ROUND_TRIP_MS as f64), 1.1, 1.5);

    cluster.cli_as(&cluster.operator).must(&["operator", "transfer-leader"])?;
    let (near_leader, _) = cluster.wait_for_leader(Some(FAR_VOTER)).await?;
    let latencies = measure_paced_encryptions(&cluster, near_leader, DURATION).await?;
    let waiting_percent = latencies.percent_above(Duration::from_millis(ROUND_TRIP_MS));
    results.add_ratio("percent_waiting_for_far_voter", Some(waiting_percent), Some(1.0), 1.0, 5.0);

    let mut delays = Vec::new();
    for _ in 0..OUTAGES {
        regions.link.set_outage(true);
        tokio::time::sleep(OUTAGE).await;
        regions.link.set_outage(false);
        delays.push(time_until_node_encrypts(&cluster, FAR_VOTER).await?.as_secs_f64());
        measure_paced_encryptions(&cluster, FAR_VOTER, OUTAGE).await?;
    }
    results.add_ratio("seconds_to_resume_after_outage", Some(median(&delays)), Some(1.0), 1.2, 2.0);
    Ok(())
}

/// A transfer cannot name its target, so both other voters may have to hand over.
async fn move_lead_to_far_voter(cluster: &ProcessCluster) -> Result<()> {
    let began = Instant::now();
    while cluster.wait_for_leader(None).await?.0 != FAR_VOTER {
        (began.elapsed() < SETTLED_WITHIN).then_some(()).context("the far voter does not get the lead")?;
        cluster.cli_as(&cluster.operator).must(&["operator", "transfer-leader"])?;
    }
    Ok(())
}

async fn time_until_node_encrypts(cluster: &ProcessCluster, node: u64) -> Result<Duration> {
    let began = Instant::now();
    let mut client = cluster.connect(node, &cluster.service).await?.crypto();

    while let Err(status) = client.encrypt(with_deadline(encrypt_request(), CALL_DEADLINE)).await {
        (began.elapsed() < SETTLED_WITHIN).then_some(()).context(status)?;
        tokio::time::sleep(PACE).await;
    }
    Ok(began.elapsed())
}

/// The backlog is what the same learners receive for as many keys over a fast link.
async fn measure_narrow_link(environment: Vec<(String, String)>, results: &mut BenchResults) -> Result<()> {
    let (mut cluster, mut regions) = Regions::start_cluster_in_first_region("bench-narrow-link", environment).await?;
    regions.join_and_open_learners(&mut cluster, SimulatedRegion::Second, &LEARNERS).await?;
    regions.link.set_round_trip_ms(2 * ROUND_TRIP_MS);

    let backlog = count_bytes_to_catch_up(&mut cluster, &regions, 0).await?;
    regions.link.set_bytes_per_second(NARROW_BYTES_PER_SECOND);
    let sent = count_bytes_to_catch_up(&mut cluster, &regions, MISSED_KEYS).await?;

    results.add_figure("three learners: their backlog", backlog / 1e6, "MB");
    results.add_ratio("narrow_link_bytes_vs_backlog", Some(sent), Some(backlog), 1.5, 2.0);
    Ok(())
}

async fn count_bytes_to_catch_up(cluster: &mut ProcessCluster, regions: &Regions, first_key: u64) -> Result<f64> {
    for learner in LEARNERS {
        cluster.node_mut(learner)?.kill()?;
    }
    create_numbered_keys(cluster, first_key, first_key + MISSED_KEYS).await?;
    let (leader, _) = cluster.wait_for_leader(None).await?;
    let wanted = read_applied_index(cluster, leader)?;

    let before = regions.link.relayed_bytes();
    let began = Instant::now();
    for learner in LEARNERS {
        cluster.start_stopped_node(learner).await?;
    }
    for learner in LEARNERS {
        while read_applied_index(cluster, learner)? < wanted {
            (began.elapsed() < CAUGHT_UP_WITHIN).then_some(()).context(format!("node {learner} does not catch up"))?;
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    Ok((regions.link.relayed_bytes() - before) as f64)
}

fn read_applied_index(cluster: &ProcessCluster, node: u64) -> Result<f64> {
    read_metric(cluster, node, "claviger_raft_applied_index")?.context("the applied index")
}
