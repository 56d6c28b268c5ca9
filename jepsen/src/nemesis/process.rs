//! Faults of the nodes' processes: SIGKILL and SIGSTOP.

use super::Nemesis;
use super::runner::{FaultRunner, format_nodes};
use crate::lab::cluster::LabCluster;
use crate::run_folder::{FaultClass, NodeId};
use claviger_harness::{Result, process};
use rustix::process::Signal;

pub(super) fn kill_and_restart(runner: &mut FaultRunner) -> Result<()> {
    let victims = choose_victims_and_begin_fault(runner, FaultClass::MinorityKilled, "SIGKILL");
    runner.cluster.kill_nodes(&victims)?;
    runner.hold_fault()?;
    runner.cluster.start_nodes(&victims)?;
    runner.end_fault(true)
}

pub(super) fn pause_and_resume(runner: &mut FaultRunner) -> Result<()> {
    let victims = choose_victims_and_begin_fault(runner, FaultClass::MinorityPaused, "SIGSTOP");
    signal_nodes(runner.cluster, &victims, Signal::STOP)?;
    runner.hold_fault()?;
    let mut all_stopped = true;
    for id in &victims {
        let status = std::fs::read_to_string(format!("/proc/{}/status", runner.cluster.process(*id)?.pid()))?;
        all_stopped &= status.contains("State:\tT");
    }
    signal_nodes(runner.cluster, &victims, Signal::CONT)?;
    runner.end_fault(all_stopped)
}

pub(super) fn signal_nodes(cluster: &mut LabCluster, nodes: &[NodeId], signal: Signal) -> Result<()> {
    nodes.iter().try_for_each(|id| process::send_signal(cluster.process(*id)?.pid(), signal))
}

/// Chooses the victims, and returns them.
fn choose_victims_and_begin_fault(runner: &mut FaultRunner, minority_class: FaultClass, signal: &str) -> Vec<NodeId> {
    let (class, victims) = match runner.planned.nemesis {
        Nemesis::KillLeader | Nemesis::PauseLeader => (minority_class, vec![runner.leader]),
        Nemesis::KillMinority | Nemesis::PauseMinority => (minority_class, runner.pick_minority()),
        _ => (FaultClass::NoMajority, runner.members()),
    };
    let description = format!("{signal} for {}; the leader is {}", format_nodes(&victims), runner.leader);
    runner.begin_fault(class, &victims, description);
    victims
}
