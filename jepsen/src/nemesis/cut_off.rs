//! Cuts the learners off from the voters, first without the rule `serve_cut_off` and then with it. An administrator revokes rights
//! meanwhile, with the command line.

use super::network::partition_rules;
use super::runner::{FaultRunner, format_nodes};
use super::schedule::CALM_TIME;
use crate::lab::cluster::LabCluster;
use crate::lab::interrupt;
use crate::lab::operator::KEEPER;
use crate::run_folder::{CommandRevocation, CutOffResult, FaultClass, Members, NodeId, now};
use crate::workload::cut_off::{DISABLED_BEFORE_CUT, DISABLED_DURING_CUT, FORBIDDEN_DURING_CUT};
use claviger_harness::{ErrorContext, Result};
use serde::Deserialize;
use std::time::Duration;

const RULE_SECONDS: u64 = 20;
/// How long a cut lasts after the rule's time, and after the last revocation.
const OVERTIME: Duration = Duration::from_secs(5);

/// An entry of `unconfirmed_learners` in a command's JSON.
#[derive(Deserialize)]
struct UnconfirmedLearner {
    node: NodeId,
}

pub(super) fn cut_off_learners(runner: &mut FaultRunner) -> Result<()> {
    cut_and_revoke(runner, 0)?;
    interrupt::sleep(CALM_TIME)?;
    cut_and_revoke(runner, RULE_SECONDS)
}

fn cut_and_revoke(runner: &mut FaultRunner, rule_seconds: u64) -> Result<()> {
    let run = runner.cluster.run;
    let Members { voters, learners } = runner.cluster.members().clone();
    let right = format!("{} {FORBIDDEN_DURING_CUT}=encrypt", run.services[1].uri);

    set_rule(runner.cluster, rule_seconds)?;
    let description = format!("{} are cut off; serve_cut_off is {rule_seconds} s", format_nodes(&learners));
    runner.begin_fault(FaultClass::MinorityCutOff, &learners, description);
    let before = revoke(runner.cluster, DISABLED_BEFORE_CUT, &format!("key disable {DISABLED_BEFORE_CUT}"))?;

    let table = runner.network.add_rules(&partition_rules(run, &voters, &learners))?;
    let began = now();
    let during = revoke(runner.cluster, DISABLED_DURING_CUT, &format!("key disable {DISABLED_DURING_CUT}"))?;

    // The learners cannot hear of this, so the next command must still warn about them.
    set_rule(runner.cluster, 0)?;
    let after_rule = revoke(runner.cluster, FORBIDDEN_DURING_CUT, &format!("role revoke {right}"))?;

    let rule_time_left = Duration::from_secs(rule_seconds).saturating_sub(Duration::from_nanos(now() - began));
    interrupt::sleep(rule_time_left + OVERTIME)?;

    let revocations = vec![before, during, after_rule];
    runner.current_fault()?.cut_off = Some(CutOffResult { rule_seconds, cut: began..now(), revocations });
    let packets = runner.network.remove_rules(table)?;
    runner.end_fault(packets > 0)?;

    let enable = |key| format!("key enable {key}");
    for line in [enable(DISABLED_BEFORE_CUT), enable(DISABLED_DURING_CUT), format!("role grant {right}")] {
        runner.cluster.operator.run_as_expecting_success(KEEPER, &voters, &line)?;
    }
    Ok(())
}

fn set_rule(cluster: &LabCluster, seconds: u64) -> Result<()> {
    let line = format!("key policy --serve-cut-off {seconds}s");
    cluster.operator.run_as_admin_with_approvals(&cluster.members().voters, &line).map(drop)
}

/// Runs `line`, which must stop the use of `key`.
fn revoke(cluster: &LabCluster, key: &str, line: &str) -> Result<CommandRevocation> {
    let line = format!("{line} --output json");
    let ran = cluster.operator.run_as_expecting_success(KEEPER, &cluster.members().voters, &line)?;
    let returned = now();

    let learners = Vec::<UnconfirmedLearner>::deserialize(&ran.json()?["unconfirmed_learners"])
        .context(format!("`{line}` has not checked the nodes: {}", ran.stderr.trim()))?;
    let unconfirmed = learners.iter().map(|learner| learner.node).collect();
    Ok(CommandRevocation { key: key.into(), returned, unconfirmed })
}
