//! Planned work of operators, by the commands of the runbooks: members, the seal, restarts, and the switch of regions.

use super::Nemesis;
use super::network::run_with_disturbance;
use super::runner::{FaultRunner, format_nodes};
use super::schedule::CALM_TIME;
use crate::lab::cluster::LabCluster;
use crate::lab::interrupt::{self, retry};
use crate::lab::operator::{ADMINISTRATOR, RETRY_TIME_MAX};
use crate::lab::{ids_except, join_ids};
use crate::run_folder::{Drain, FaultClass, Members, NodeId, now};
use claviger_core::feature_level::FeatureLevel;
use claviger_harness::{ErrorContext, Result};
use rand::RngExt;
use std::time::Duration;

/// The faults that may interfere with an operator's work.
const DISTURBANCES: [Nemesis; 4] =
    [Nemesis::PartitionLeader, Nemesis::PartitionFollower, Nemesis::PacketLoss, Nemesis::PacketReset];
/// What the systemd unit allows a node for stopping.
const STOP_TIME_MAX: Duration = Duration::from_secs(45);
/// How long the cluster serves after each step of an upgrade.
const MIXED_RELEASES_TIME: Duration = Duration::from_secs(3);
/// Makes a command give up before it would be killed. The command is then run again.
const WAIT_OPTION: &str = "--wait 30";

/// `lost-node.md`. In half of the cases the old node still runs.
pub(super) fn replace_member(runner: &mut FaultRunner) -> Result<()> {
    let (old, new) = (runner.pick_voter(), *runner.cluster.list_spares().first().context("no spare node is left")?);
    // A second fault beside a lost node could take the majority away.
    let is_lost = !runner.planned.is_disturbed && runner.prng.random();
    let (class, state) =
        if is_lost { (FaultClass::MinorityKilled, "killed") } else { (FaultClass::PlannedChange, "running") };
    let description = format!("node {new} replaces the {state} node {old}; the leader is {}", runner.leader);
    let fault = runner.begin_fault(class, &[old], description);
    (fault.added, fault.retired) = (vec![new], vec![old]);
    run_with_disturbance(runner, &DISTURBANCES, |cluster| {
        if is_lost {
            cluster.kill_nodes(&[old])?;
        }
        cluster.join_node(new)?;
        let line = format!("operator replace {old} --with {new} --ticket node{new}.ticket --yes {WAIT_OPTION}");
        cluster.operator.run_as_admin_with_approvals(&cluster.members().all(), &line)?;
        record_role_changes(cluster, &[new], &[])?;
        record_retirement(cluster, old)
    })?;
    runner.end_fault(true)
}

/// `grow-to-five.md` and `remove-node.md`: from three voters to five and back, or the other way round.
pub(super) fn resize_cluster(runner: &mut FaultRunner) -> Result<()> {
    let [first, second] =
        if runner.voters().len() == 3 { [grow_cluster, shrink_cluster] } else { [shrink_cluster, grow_cluster] };
    first(runner)?;
    interrupt::sleep(CALM_TIME)?;
    runner.leader = runner.cluster.wait_until_healthy()?;
    second(runner)
}

fn grow_cluster(runner: &mut FaultRunner) -> Result<()> {
    let new: Vec<NodeId> = runner.cluster.list_spares().into_iter().take(2).collect();
    runner.begin_fault(FaultClass::PlannedChange, &new, format!("{} join and vote", format_nodes(&new))).added =
        new.clone();
    run_with_disturbance(runner, &DISTURBANCES, |cluster| {
        new.iter().try_for_each(|id| {
            cluster.join_node(*id)?;
            cluster.operator.run_as_admin_with_approvals(
                &cluster.members().all(),
                &format!("operator promote {id} {WAIT_OPTION}"),
            )?;
            record_role_changes(cluster, &[*id], &[])
        })
    })?;
    runner.end_fault(true)
}

fn shrink_cluster(runner: &mut FaultRunner) -> Result<()> {
    let old = runner.pick_nodes(&runner.voters(), 2);
    let description = format!("{} are removed; the leader is {}", format_nodes(&old), runner.leader);
    runner.begin_fault(FaultClass::PlannedChange, &old, description).retired = old.clone();
    run_with_disturbance(runner, &DISTURBANCES, |cluster| {
        old.iter().try_for_each(|id| {
            cluster.operator.run_as_admin_with_approvals(
                &cluster.members().all(),
                &format!("operator remove {id} --yes {WAIT_OPTION}"),
            )?;
            record_retirement(cluster, *id)
        })
    })?;
    runner.end_fault(true)
}

/// `seal-everything.md`, then `restarted.md`.
pub(super) fn seal_cluster(runner: &mut FaultRunner) -> Result<()> {
    let (members, hold) = (runner.members(), runner.planned.hold);
    runner.begin_fault(FaultClass::NoMajority, &members, "all nodes are sealed".into());
    run_with_disturbance(runner, &DISTURBANCES, |cluster| {
        cluster.allow_sealed(&members);
        let operator = &cluster.operator;
        // It fails if a node has not confirmed. Such a node is sealed at its own address.
        operator.run_as(ADMINISTRATOR, &members, "operator seal --all")?;
        retry(RETRY_TIME_MAX, || {
            let status = operator.read_status(&members)?;
            let sealed: Vec<NodeId> =
                status.seal_statuses().filter(|seal| seal.state == "sealed").map(|seal| seal.node).collect();
            let open = ids_except(&members, &sealed);
            for id in &open {
                operator.run_as(ADMINISTRATOR, &[*id], "operator seal")?;
            }
            open.is_empty().then_some(()).context(format!("cannot seal {}", format_nodes(&open)))
        })?;
        interrupt::sleep(hold)
    })?;
    runner.end_fault(true)
}

pub(super) fn restart_each_node(runner: &mut FaultRunner) -> Result<()> {
    restart_one_by_one(runner, "restart")?;
    runner.end_fault(true)
}

/// `docs/members.md`: the nodes of the last release restart with the new program. The cluster must then reach the newest
/// feature level.
pub(super) fn upgrade_each_node(runner: &mut FaultRunner) -> Result<()> {
    let (operator, members) = (runner.cluster.operator.clone(), runner.members());
    restart_one_by_one(runner, "are upgraded")?;
    runner.cluster.wait_until_healthy()?;

    let reached = retry(RETRY_TIME_MAX, || {
        let level = operator.read_status(&members)?.cluster.context("no node knows the cluster")?.feature_level;
        (level == FeatureLevel::SUPPORTED.0).then_some(()).context("the level is not the newest")
    });
    runner.end_fault(reached.is_ok())
}

/// The steps of `deploy/rolling-restart.sh`. Each node starts with the new program.
fn restart_one_by_one(runner: &mut FaultRunner, verb: &str) -> Result<()> {
    let members = runner.members();
    runner.begin_fault(FaultClass::PlannedChange, &members, format!("{} {verb} one by one", format_nodes(&members)));

    let mut drains = Vec::new();
    // A partition beside a stopped node would take the majority away.
    let result = run_with_disturbance(runner, &[Nemesis::PacketLoss, Nemesis::PacketReset], |cluster| {
        for id in &members {
            if cluster.wait_until_healthy()? == *id {
                cluster.operator.run_as_admin_with_approvals(&members, "operator transfer-leader")?;
            }

            let signalled = now();
            let exit = cluster.process(*id)?.stop(STOP_TIME_MAX)?;
            drains.push(Drain { node: *id, time: signalled..now() });
            exit.success().then_some(()).context(format!("node {id} did not stop cleanly: {exit}"))?;

            let was_old = cluster.old_nodes.remove(id);
            cluster.start_nodes(&[*id])?;
            if was_old {
                cluster.wait_until_healthy()?;
                interrupt::sleep(MIXED_RELEASES_TIME)?;
            }
        }
        Ok(())
    });

    runner.current_fault()?.drains = drains;
    result
}

/// `switch-region.md`: the votes move to the far region, and back.
pub(super) fn switch_regions(runner: &mut FaultRunner) -> Result<()> {
    move_votes(runner)?;
    interrupt::sleep(CALM_TIME)?;
    runner.leader = runner.cluster.wait_until_healthy()?;
    move_votes(runner)
}

fn move_votes(runner: &mut FaultRunner) -> Result<()> {
    let Members { voters, learners } = runner.cluster.members().clone();
    let description = format!("the votes move from {} to {}", format_nodes(&voters), format_nodes(&learners));
    runner.begin_fault(FaultClass::PlannedSwitch, &[], description);
    run_with_disturbance(runner, &DISTURBANCES, |cluster| {
        let line =
            format!("operator promote {} --in-place-of {} {WAIT_OPTION}", join_ids(&learners), join_ids(&voters));
        cluster.operator.run_as_admin_with_approvals(&cluster.members().all(), &line)?;
        record_role_changes(cluster, &learners, &voters)
    })?;
    runner.end_fault(true)
}

fn record_role_changes(cluster: &mut LabCluster, promoted: &[NodeId], demoted: &[NodeId]) -> Result<()> {
    let Members { voters, learners } = cluster.members();
    cluster.set_members(Members {
        voters: [&ids_except(voters, demoted), promoted].concat(),
        learners: [&ids_except(learners, promoted), demoted].concat(),
    })
}

/// The node ends by itself once it hears of its removal. Its host is switched off in case it does not.
fn record_retirement(cluster: &mut LabCluster, node: NodeId) -> Result<()> {
    let Members { voters, learners } = cluster.members();
    cluster.set_members(Members { voters: ids_except(voters, &[node]), learners: ids_except(learners, &[node]) })?;
    if cluster.process(node)?.wait(Duration::from_secs(2)).is_err() {
        cluster.kill_nodes(&[node])?;
    }
    Ok(())
}
