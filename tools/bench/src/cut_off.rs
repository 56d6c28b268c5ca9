//! Measures the rule `serve_cut_off`: what it costs a learner that has a leader, and how fast a cut-off learner encrypts.
//!
//! Two processes of one program can differ by more than the rule may cost. So two clusters take turns with the rule.

use super::calls::{SMALL_BYTES, create_bench_key, encrypt_case, local_encrypt_case};
use super::table::BenchResults;
use super::{BenchPlan, BenchTarget, measure_alternately};
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::Result;
use claviger_harness::regions::{Regions, SimulatedRegion, allow_serving_when_cut_off};

const LEARNER: u64 = 2;
const IN_FLIGHT: usize = 64;

/// One voter, and a learner in another region.
struct LearnerCluster {
    cluster: ProcessCluster,
    regions: Regions,
    learner: BenchTarget,
}

/// None where the plan has left out a case.
struct TurnRatios {
    /// CPU per call with the rule, divided by CPU per call without it.
    rule_cpu: Option<f64>,
    /// The rate of a cut-off learner, divided by the rate of local answers.
    cut_off_rate: Option<f64>,
}

pub async fn measure_cut_off_rule(plan: &BenchPlan, results: &mut BenchResults) -> Result<()> {
    let one = start_cluster(plan).await?;
    let other = start_cluster(plan).await?;

    let first = measure_turn(plan, 1, &one, &other, results).await?;
    let second = measure_turn(plan, 2, &other, &one, results).await?;

    results.add_ratio("cut_off_rule_cpu", geometric_mean(first.rule_cpu, second.rule_cpu), Some(1.0), 1.02, 1.15);
    results.add_ratio("cut_off_vs_local", geometric_mean(first.cut_off_rate, second.cut_off_rate), Some(1.0), 1.0, 0.8);
    Ok(())
}

fn geometric_mean(first: Option<f64>, second: Option<f64>) -> Option<f64> {
    Some((first? * second?).sqrt())
}

async fn start_cluster(plan: &BenchPlan) -> Result<LearnerCluster> {
    let environment = vec![("CLAVIGERD_LIMITS_THREADS".to_owned(), plan.threads.to_string())];
    let (mut cluster, mut regions) =
        Regions::start_cluster("bench-cut-off", environment, [SimulatedRegion::First]).await?;
    regions.join_and_open_learners(&mut cluster, SimulatedRegion::Second, &[LEARNER]).await?;
    cluster.wait_for_newest_feature_level().await?;
    create_bench_key(&cluster).await?;

    let learner = BenchTarget::connect(&cluster, LEARNER, &cluster.service, plan.call_duration).await?;
    Ok(LearnerCluster { cluster, regions, learner })
}

/// Leaves both clusters connected, and without the rule.
async fn measure_turn(
    plan: &BenchPlan,
    turn: u32,
    with_rule: &LearnerCluster,
    without_rule: &LearnerCluster,
    results: &mut BenchResults,
) -> Result<TurnRatios> {
    let [on, off, cut_off, local] = ["rule on", "rule off", "cut off", "local answers"]
        .map(|state| format!("encrypt at a learner, {state}, turn {turn}"));
    let LearnerCluster { cluster, regions, learner } = with_rule;

    allow_serving_when_cut_off(cluster, "1").await?;
    let cases = vec![
        encrypt_case(learner, &on, SMALL_BYTES, IN_FLIGHT),
        encrypt_case(&without_rule.learner, &off, SMALL_BYTES, IN_FLIGHT),
    ];
    measure_alternately(plan, cases, results).await?;

    regions.cut_off(cluster, &[LEARNER]).await?;
    let cases = vec![
        encrypt_case(learner, &cut_off, SMALL_BYTES, IN_FLIGHT),
        local_encrypt_case(&without_rule.learner, &local, IN_FLIGHT),
    ];
    measure_alternately(plan, cases, results).await?;

    regions.reconnect(cluster, &[LEARNER]).await?;
    cluster.cli_as(&cluster.administrator).must_line("key policy --serve-cut-off 0")?;
    cluster.wait_for_node_statuses("no lease", |all| all.iter().all(|node| node.cut_off_time_left.is_none())).await?;

    Ok(TurnRatios {
        rule_cpu: results.median_ratio([&on, &off], |sample| sample.target_cpu_us),
        cut_off_rate: results.median_ratio([&cut_off, &local], |sample| sample.rate),
    })
}
