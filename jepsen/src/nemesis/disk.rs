//! Faults of the nodes' disks: power cuts, damaged files, and full disks.

use super::process::signal_nodes;
use super::turn::{Turn, name_nodes};
use crate::lab::interrupt;
use crate::power::damage::{DamageTarget, flip_at, somewhere_early};
use crate::power::grounds::named;
use crate::power::lots::Lots;
use crate::power::volume;
use crate::run_folder::FaultClass;
use claviger_harness::{About, Result};
use rand::RngExt;
use rand::seq::IndexedRandom;
use rustix::process::Signal;
use std::time::Duration;

/// A node reads these files whole when it starts, so it must notice any damage.
const DAMAGE_TARGETS: [DamageTarget; 3] = [DamageTarget::WriteAhead, DamageTarget::Manifest, DamageTarget::Mark];
/// How long a node may take to end after a write has failed.
const EXIT_TIME_MAX: Duration = Duration::from_secs(2);

/// The victims lose every write that they have not synced.
pub(super) fn cut_power(turn: &mut Turn) -> Result<()> {
    // Only a cut of most voters can lose an acknowledged write, so that is the usual case.
    let (class, victims) = match turn.rng.random_range(0..4) {
        0 => (FaultClass::MinorityKilled, turn.pick_minority()),
        1 => (FaultClass::NoMajority, turn.pick_majority()),
        _ => (FaultClass::NoMajority, turn.members()),
    };
    let affected = if class == FaultClass::NoMajority { turn.members() } else { victims.clone() };
    turn.begin_fault(class, &affected, format!("power cut at {}", name_nodes(&victims))).disks = victims.clone();
    // A sync can succeed while its file system shuts down. A node without power could not report that, so it stops first.
    signal_nodes(turn.cluster, &victims, Signal::STOP)?;
    volume::cut(&victims.iter().map(|id| turn.cluster.volume(*id)).collect::<Result<Vec<_>>>()?)?;
    turn.cluster.kill_nodes(&victims)?;
    turn.hold_fault()?;
    for id in &victims {
        let volume = turn.cluster.volume(*id)?;
        volume.unmount()?;
        volume.mount()?;
    }
    turn.cluster.start_nodes(&victims)?;
    turn.end_fault(true)
}

/// A node is started with a flipped bit, and must refuse. Then it gets the right file back.
pub(super) fn damage_file(turn: &mut Turn) -> Result<()> {
    let (victim, target) = (turn.pick_voter(), *DAMAGE_TARGETS.choose(&mut turn.rng).about("no file to damage")?);
    let description = format!("node {victim} is killed, and started with a flipped bit in its {target:?} file");
    turn.begin_fault(FaultClass::MinorityKilled, &[victim], description).disks = vec![victim];
    turn.cluster.kill_nodes(&[victim])?;
    let file = target.file(&turn.cluster.run.node(victim)?.data)?;
    let offset = somewhere_early(&file, &mut Lots::new(turn.rng.random()))?;
    flip_at(&file, offset)?;
    let log_start = turn.cluster.read_log(victim)?.len();
    turn.cluster.start_nodes(&[victim])?;
    turn.hold_fault()?;
    let has_ended = turn.cluster.process(victim)?.ended()?.is_some();
    let has_refused = has_ended && named(&turn.cluster.read_log(victim)?[log_start..]).is_some();
    has_refused.then_some(()).about(format!("node {victim} did not refuse {}, damaged at {offset}", file.display()))?;
    flip_at(&file, offset)?;
    turn.cluster.start_nodes(&[victim])?;
    turn.end_fault(true)
}

/// A node's disk is full for a while. The node resumes by itself, or it has ended and is started again.
pub(super) fn fill_disk(turn: &mut Turn) -> Result<()> {
    let victim = turn.pick_voter();
    let description = format!("the disk of node {victim} is full; the leader is {}", turn.leader);
    turn.begin_fault(FaultClass::MinorityKilled, &[victim], description).disks = vec![victim];
    let log_start = turn.cluster.read_log(victim)?.len();
    turn.cluster.volume(victim)?.fill()?;
    turn.hold_fault()?;
    turn.cluster.volume(victim)?.free()?;
    interrupt::sleep(EXIT_TIME_MAX)?;
    let has_noticed = named(&turn.cluster.read_log(victim)?[log_start..]).is_some();
    if has_noticed && turn.cluster.process(victim)?.ended()?.is_some() {
        turn.cluster.start_nodes(&[victim])?;
    }
    turn.end_fault(has_noticed)
}
