//! Measures encryptions and new keys on slow disks, against the same calls on fast disks.

use super::calls::create_bench_key;
use super::paced::{Latencies, measure_paced_encryptions};
use super::table::BenchResults;
use super::writes::create_key_case;
use super::{BenchPlan, BenchTarget, prepare_cluster};
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::disk::SlowDisk;
use claviger_harness::error::Result;
use futures_util::future::try_join_all;
use std::collections::BTreeMap;
use std::time::Duration;

/// Each node commits an audit head every second, so a measurement must last for several.
const DURATION: Duration = Duration::from_secs(6);
const NODES: [u64; 3] = [1, 2, 3];

pub async fn measure_slow_disks(plan: &BenchPlan, results: &mut BenchResults) -> Result<()> {
    let mut cluster = prepare_cluster(3, &plan.clavigerd, plan.threads)?;
    let mut disks = BTreeMap::new();
    for node in &mut cluster.nodes {
        disks.insert(node.id(), SlowDisk::install(node, &cluster.folder)?);
    }
    cluster.start_open_and_grant_roles().await?;
    create_bench_key(&cluster).await?;
    let fast = encrypt_at_every_node(&cluster).await?;

    for disk in disks.values() {
        disk.set_sync_ms(100)?;
    }
    let all_slow = encrypt_at_every_node(&cluster).await?;
    for disk in disks.values() {
        disk.repair()?;
    }
    let worst_p90_ms =
        |nodes: &BTreeMap<u64, Latencies>| nodes.values().map(|one| one.percentile_ms(90)).fold(0.0, f64::max);
    results.add_figure("fast disks: an encryption, p90", worst_p90_ms(&fast), "ms");
    results.add_ratio("slow_disks_p90_vs_fast", Some(worst_p90_ms(&all_slow)), Some(worst_p90_ms(&fast)), 1.5, 3.0);

    let (leader, _) = cluster.wait_for_leader(None).await?;
    let follower = leader % 3 + 1;
    disks[&follower].set_sync_ms(400)?;
    let one_slow = encrypt_at_every_node(&cluster).await?;
    let median_ms = |nodes: &BTreeMap<u64, Latencies>| Some(nodes[&follower].percentile_ms(50));
    results.add_ratio("slow_follower_p50_vs_fast", median_ms(&one_slow), median_ms(&fast), 2.0, 4.0);

    disks[&follower].set_sync_ms(600)?;
    let with_slow_follower_ms = measure_new_key_ms(&cluster, leader, "follower").await?;
    disks[&follower].repair()?;

    disks[&leader].set_sync_ms(600)?;
    let (successor, _) = cluster.wait_for_leader(Some(leader)).await?;
    let after_hand_over_ms = measure_new_key_ms(&cluster, successor, "leader").await?;
    results.add_figure("one slow follower: a new key, p50", with_slow_follower_ms, "ms");
    results.add_ratio("slow_leader_vs_slow_follower", Some(after_hand_over_ms), Some(with_slow_follower_ms), 2.0, 4.0);

    disks[&leader].repair()
}

async fn encrypt_at_every_node(cluster: &ProcessCluster) -> Result<BTreeMap<u64, Latencies>> {
    let latencies = try_join_all(NODES.map(|node| measure_paced_encryptions(cluster, node, DURATION))).await?;
    Ok(NODES.into_iter().zip(latencies).collect())
}

async fn measure_new_key_ms(cluster: &ProcessCluster, node: u64, prefix: &str) -> Result<f64> {
    let target = BenchTarget::connect(cluster, node, &cluster.administrator, DURATION).await?;
    let sample = (create_key_case("new keys", prefix, 1, &target).run)().await?;
    Ok(sample.p50_us / 1e3)
}
