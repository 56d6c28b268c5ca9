//! Faults of the nodes' processes: SIGKILL and SIGSTOP.

use super::Nemesis;
use super::turn::{Turn, name_nodes};
use crate::lab::cluster::Cluster;
use crate::run_folder::{FaultClass, NodeId};
use claviger_harness::{Result, process};
use rustix::process::Signal;

pub(super) fn kill(turn: &mut Turn) -> Result<()> {
    let victims = begin_fault(turn, FaultClass::MinorityKilled, "SIGKILL");
    turn.cluster.kill_nodes(&victims)?;
    turn.hold_fault()?;
    turn.cluster.start_nodes(&victims)?;
    turn.end_fault(true)
}

pub(super) fn pause(turn: &mut Turn) -> Result<()> {
    let victims = begin_fault(turn, FaultClass::MinorityPaused, "SIGSTOP");
    signal_nodes(turn.cluster, &victims, Signal::STOP)?;
    turn.hold_fault()?;
    let mut all_stopped = true;
    for id in &victims {
        let status = std::fs::read_to_string(format!("/proc/{}/status", turn.cluster.process(*id)?.pid()))?;
        all_stopped &= status.contains("State:\tT");
    }
    signal_nodes(turn.cluster, &victims, Signal::CONT)?;
    turn.end_fault(all_stopped)
}

pub(super) fn signal_nodes(cluster: &mut Cluster, nodes: &[NodeId], signal: Signal) -> Result<()> {
    nodes.iter().try_for_each(|id| process::kill(cluster.process(*id)?.pid(), signal))
}

/// Chooses the victims, and returns them.
fn begin_fault(turn: &mut Turn, minority_class: FaultClass, signal: &str) -> Vec<NodeId> {
    let (class, victims) = match turn.card.nemesis {
        Nemesis::KillLeader | Nemesis::PauseLeader => (minority_class, vec![turn.leader]),
        Nemesis::KillMinority | Nemesis::PauseMinority => (minority_class, turn.pick_minority()),
        _ => (FaultClass::NoMajority, turn.members()),
    };
    let description = format!("{signal} for {}; the leader is {}", name_nodes(&victims), turn.leader);
    turn.begin_fault(class, &victims, description);
    victims
}
