//! Planned work of operators, by the commands of the runbooks: members, the seal, restarts, and the switch of regions.

use super::Nemesis;
use super::network::disturb;
use super::schedule::CALM;
use super::turn::{Turn, name_nodes};
use crate::lab::cluster::Cluster;
use crate::lab::interrupt::{self, retry};
use crate::lab::operator::{ADMINISTRATOR, PATIENCE};
use crate::lab::{join_ids, without};
use crate::run_folder::{FaultClass, Members, NodeId};
use claviger_harness::{About, Result};
use rand::RngExt;
use std::time::Duration;

/// The faults that may interfere with an operator's work.
const DISTURBANCES: [Nemesis; 4] =
    [Nemesis::PartitionLeader, Nemesis::PartitionFollower, Nemesis::PacketLoss, Nemesis::PacketReset];
/// What the systemd unit allows a node for stopping.
const STOP_TIME_MAX: Duration = Duration::from_secs(45);
/// Makes a command give up before it would be killed. The command is then run again.
const WAIT: &str = "--wait 30";

/// `lost-node.md`. In half of the cases the old node still runs.
pub(super) fn replace_member(turn: &mut Turn) -> Result<()> {
    let (old, new) = (turn.pick_voter(), *turn.cluster.list_spares().first().about("no spare node is left")?);
    // A second fault beside a lost node could take the majority away.
    let is_lost = !turn.card.is_disturbed && turn.rng.random();
    let (class, state) =
        if is_lost { (FaultClass::MinorityKilled, "killed") } else { (FaultClass::PlannedChange, "running") };
    let description = format!("node {new} replaces the {state} node {old}; the leader is {}", turn.leader);
    let fault = turn.begin_fault(class, &[old], description);
    (fault.added, fault.retired) = (vec![new], vec![old]);
    disturb(turn, &DISTURBANCES, |cluster| {
        if is_lost {
            cluster.kill_nodes(&[old])?;
        }
        cluster.join_node(new)?;
        let line = format!("operator replace {old} --with {new} --ticket node{new}.ticket --yes {WAIT}");
        cluster.operator.administer(&cluster.members().all(), &line)?;
        record_votes(cluster, &[new], &[])?;
        record_retirement(cluster, old)
    })?;
    turn.end_fault(true)
}

/// `grow-to-five.md` and `remove-node.md`: from three voters to five and back, or the other way round.
pub(super) fn resize_cluster(turn: &mut Turn) -> Result<()> {
    let [first, second] =
        if turn.voters().len() == 3 { [grow_cluster, shrink_cluster] } else { [shrink_cluster, grow_cluster] };
    first(turn)?;
    interrupt::sleep(CALM)?;
    turn.leader = turn.cluster.await_whole()?;
    second(turn)
}

fn grow_cluster(turn: &mut Turn) -> Result<()> {
    let new: Vec<NodeId> = turn.cluster.list_spares().into_iter().take(2).collect();
    turn.begin_fault(FaultClass::PlannedChange, &new, format!("{} join and vote", name_nodes(&new))).added =
        new.clone();
    disturb(turn, &DISTURBANCES, |cluster| {
        new.iter().try_for_each(|id| {
            cluster.join_node(*id)?;
            cluster.operator.administer(&cluster.members().all(), &format!("operator promote {id} {WAIT}"))?;
            record_votes(cluster, &[*id], &[])
        })
    })?;
    turn.end_fault(true)
}

fn shrink_cluster(turn: &mut Turn) -> Result<()> {
    let old = turn.pick(&turn.voters(), 2);
    let description = format!("{} are removed; the leader is {}", name_nodes(&old), turn.leader);
    turn.begin_fault(FaultClass::PlannedChange, &old, description).retired = old.clone();
    disturb(turn, &DISTURBANCES, |cluster| {
        old.iter().try_for_each(|id| {
            cluster.operator.administer(&cluster.members().all(), &format!("operator remove {id} --yes {WAIT}"))?;
            record_retirement(cluster, *id)
        })
    })?;
    turn.end_fault(true)
}

/// `seal-everything.md`, then `restarted.md`.
pub(super) fn seal_cluster(turn: &mut Turn) -> Result<()> {
    let (members, hold) = (turn.members(), turn.card.hold);
    turn.begin_fault(FaultClass::NoMajority, &members, "all nodes are sealed".into());
    disturb(turn, &DISTURBANCES, |cluster| {
        cluster.expect_sealed(&members);
        let operator = &cluster.operator;
        // It fails if a node has not confirmed. Such a node is sealed at its own address.
        operator.run_as(ADMINISTRATOR, &members, "operator seal --all")?;
        retry(PATIENCE, || {
            let status = operator.read_status(&members)?;
            let sealed: Vec<NodeId> =
                status.seals().filter(|seal| seal.state == "sealed").map(|seal| seal.node).collect();
            let open = without(&members, &sealed);
            for id in &open {
                operator.run_as(ADMINISTRATOR, &[*id], "operator seal")?;
            }
            open.is_empty().then_some(()).about(format!("cannot seal {}", name_nodes(&open)))
        })?;
        interrupt::sleep(hold)
    })?;
    turn.end_fault(true)
}

/// The steps of `deploy/rolling-restart.sh`.
pub(super) fn restart_each_node(turn: &mut Turn) -> Result<()> {
    let members = turn.members();
    turn.begin_fault(FaultClass::PlannedChange, &members, format!("{} restart one by one", name_nodes(&members)));
    // A partition beside a stopped node would take the majority away.
    disturb(turn, &[Nemesis::PacketLoss, Nemesis::PacketReset], |cluster| {
        for id in &members {
            if cluster.await_whole()? == *id {
                cluster.operator.administer(&members, "operator transfer-leader")?;
            }
            let exit = cluster.process(*id)?.stop(STOP_TIME_MAX)?;
            exit.success().then_some(()).about(format!("node {id} did not stop cleanly: {exit}"))?;
            cluster.start_nodes(&[*id])?;
        }
        Ok(())
    })?;
    turn.end_fault(true)
}

/// `switch-region.md`: the votes move to the far region, and back.
pub(super) fn switch_regions(turn: &mut Turn) -> Result<()> {
    move_votes(turn)?;
    interrupt::sleep(CALM)?;
    turn.leader = turn.cluster.await_whole()?;
    move_votes(turn)
}

fn move_votes(turn: &mut Turn) -> Result<()> {
    let Members { voters, learners } = turn.cluster.members().clone();
    let description = format!("the votes move from {} to {}", name_nodes(&voters), name_nodes(&learners));
    turn.begin_fault(FaultClass::PlannedSwitch, &[], description);
    disturb(turn, &DISTURBANCES, |cluster| {
        let line = format!("operator promote {} --in-place-of {} {WAIT}", join_ids(&learners), join_ids(&voters));
        cluster.operator.administer(&cluster.members().all(), &line)?;
        record_votes(cluster, &learners, &voters)
    })?;
    turn.end_fault(true)
}

fn record_votes(cluster: &mut Cluster, promoted: &[NodeId], demoted: &[NodeId]) -> Result<()> {
    let Members { voters, learners } = cluster.members();
    cluster.set_members(Members {
        voters: [&without(voters, demoted), promoted].concat(),
        learners: [&without(learners, promoted), demoted].concat(),
    })
}

/// The node ends by itself once it hears of its removal. Its host is switched off in case it does not.
fn record_retirement(cluster: &mut Cluster, node: NodeId) -> Result<()> {
    let Members { voters, learners } = cluster.members();
    cluster.set_members(Members { voters: without(voters, &[node]), learners: without(learners, &[node]) })?;
    if cluster.process(node)?.wait(Duration::from_secs(2)).is_err() {
        cluster.kill_nodes(&[node])?;
    }
    Ok(())
}
