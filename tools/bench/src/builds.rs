//! Compares the CPU time of an encryption in two builds of the node. Each runs a cluster of three, and the two
//! leaders are called in turns.

use super::{BenchPlan, BenchResults, BenchTarget, calls, prepare_cluster};
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::{ErrorContext, Result};

pub async fn measure_against_other_build(plan: &BenchPlan, results: &mut BenchResults) -> Result<()> {
    let other_program = plan.other_clavigerd.as_ref().context("name the other build with --against")?;
    let (_this_cluster, this) = start_cluster_and_connect(plan, &plan.clavigerd).await?;
    let (_other_cluster, other) = start_cluster_and_connect(plan, other_program).await?;
    let [call, item] =
        calls::compare_encryption_cost(plan, [("this build", &this), ("other build", &other)], results).await?;
    results.add_ratio("encrypt_unary_vs_other_build", call, Some(1.0), 1.0, 1.05);
    results.add_ratio("encrypt_stream_vs_other_build", item, Some(1.0), 1.0, 1.1);
    Ok(())
}

async fn start_cluster_and_connect(plan: &BenchPlan, program: &str) -> Result<(ProcessCluster, BenchTarget)> {
    let mut cluster = prepare_cluster(3, program, plan.threads)?;
    cluster.start_open_and_grant_roles().await.context(program)?;
    // The level decides the format of audit records. The other build may know no level as high as ours.
    if program == plan.clavigerd {
        cluster.wait_for_newest_feature_level().await?;
    }
    calls::create_bench_key(&cluster).await?;
    let (leader, _) = cluster.wait_for_leader(None).await?;
    let target = BenchTarget::connect(&cluster, leader, &cluster.service, plan.call_duration).await?;
    Ok((cluster, target))
}
