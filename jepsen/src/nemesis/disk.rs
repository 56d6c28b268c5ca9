//! Faults of the nodes' disks: power cuts, damaged files, slow or hanging syncs, and too little space.

use super::process::signal_nodes;
use super::runner::{FaultRunner, format_nodes};
use crate::lab::interrupt::{self, retry};
use crate::lab::operator::RETRY_TIME_MAX;
use crate::power::damage::{DamageTarget, flip_bit_at, random_early_offset};
use crate::power::prng::Prng;
use crate::power::testbed::find_disk_fault_line;
use crate::power::volume;
use crate::run_folder::{FaultClass, NodeId};
use claviger_harness::disk::SlowDisk;
use claviger_harness::{ErrorContext, Result};
use rand::RngExt;
use rand::seq::IndexedRandom;
use rustix::process::Signal;
use std::fs;
use std::time::Duration;

/// A node reads these files whole when it starts, so it must notice any damage.
const DAMAGE_TARGETS: [DamageTarget; 3] = [DamageTarget::WriteAhead, DamageTarget::Manifest, DamageTarget::Watermark];
const SLOW_SYNC_MS: [u32; 3] = [150, 400, 1_000];
/// Longer than any gap that the checker allows on slow disks.
const SLOW_TIME: Duration = Duration::from_secs(25);
/// Longer than any gap that the checker allows for an election on slow disks.
const SLOW_ELECTION_TIME: Duration = Duration::from_secs(35);
/// How long a node may take to end after a write has failed.
const EXIT_TIME_MAX: Duration = Duration::from_secs(2);
/// Enough for the writes of some minutes, but less than the 32 MiB that a node wants before it rewrites its database.
const LITTLE_SPACE_BYTES: u64 = 24 << 20;
/// A node begins a rewrite after a whole minute without a new keyring. A new root key brings two: the second drops the old barrier key.
pub const REWRITE_DELAY_MAX: Duration = Duration::from_secs(200);

/// The victims lose every write that they have not synced.
pub(super) fn cut_power(runner: &mut FaultRunner) -> Result<()> {
    // Only a cut of most voters can lose an acknowledged write, so that is the usual case.
    let (class, victims) = match runner.prng.random_range(0..4) {
        0 => (FaultClass::MinorityKilled, runner.pick_minority()),
        1 => (FaultClass::NoMajority, runner.pick_majority()),
        _ => (FaultClass::NoMajority, runner.members()),
    };
    let affected = if class == FaultClass::NoMajority { runner.members() } else { victims.clone() };
    runner.begin_fault(class, &affected, format!("power cut at {}", format_nodes(&victims))).lost_power =
        victims.clone();
    // A sync can succeed while its file system shuts down. A node without power could not report that, so it stops first.
    signal_nodes(runner.cluster, &victims, Signal::STOP)?;
    volume::cut_power(&victims.iter().map(|id| runner.cluster.volume(*id)).collect::<Result<Vec<_>>>()?)?;
    runner.cluster.kill_nodes(&victims)?;
    runner.hold_fault()?;
    for id in &victims {
        let volume = runner.cluster.volume(*id)?;
        volume.unmount()?;
        volume.mount()?;
    }
    runner.cluster.start_nodes(&victims)?;
    runner.end_fault(true)
}

/// A node is started with a flipped bit, and must refuse. Then it gets the right file back.
pub(super) fn damage_file(runner: &mut FaultRunner) -> Result<()> {
    let (victim, target) =
        (runner.pick_voter(), *DAMAGE_TARGETS.choose(&mut runner.prng).context("no file to damage")?);
    let description = format!("node {victim} is killed, and started with a flipped bit in its {target:?} file");
    runner.begin_fault(FaultClass::MinorityKilled, &[victim], description);
    runner.cluster.kill_nodes(&[victim])?;
    let file = target.largest_file(&runner.cluster.run.node(victim)?.data)?;
    let offset = random_early_offset(&file, &mut Prng::new(runner.prng.random()))?;
    flip_bit_at(&file, offset)?;
    let log_start = runner.cluster.read_log(victim)?.len();
    runner.cluster.start_nodes(&[victim])?;
    runner.hold_fault()?;
    let has_ended = runner.cluster.process(victim)?.exit_status()?.is_some();
    let has_refused = has_ended && find_disk_fault_line(&runner.cluster.read_log(victim)?[log_start..]).is_some();
    has_refused
        .then_some(())
        .context(format!("node {victim} did not refuse {}, damaged at {offset}", file.display()))?;
    flip_bit_at(&file, offset)?;
    runner.cluster.start_nodes(&[victim])?;
    runner.end_fault(true)
}

/// A node's disk is full for a while. The node resumes by itself, or it has ended and is started again.
pub(super) fn fill_disk(runner: &mut FaultRunner) -> Result<()> {
    let victim = runner.pick_voter();
    let description = format!("the disk of node {victim} is full; the leader is {}", runner.leader);
    runner.begin_fault(FaultClass::MinorityKilled, &[victim], description);
    let log_start = runner.cluster.read_log(victim)?.len();
    runner.cluster.volume(victim)?.fill()?;
    runner.hold_fault()?;
    runner.cluster.volume(victim)?.free()?;
    interrupt::sleep(EXIT_TIME_MAX)?;

    let log = runner.cluster.read_log(victim)?.split_off(log_start);
    let has_failed = find_disk_fault_line(&log).is_some();
    if has_failed && runner.cluster.process(victim)?.exit_status()?.is_some() {
        runner.cluster.start_nodes(&[victim])?;
    }
    runner.end_fault(has_failed || log.contains("the disk is full except for its reserve"))
}

/// The syncs of one voter, usually the leader, do not return for a while.
pub(super) fn hang_syncs(runner: &mut FaultRunner) -> Result<()> {
    let victim = if runner.prng.random_ratio(2, 3) { runner.leader } else { runner.pick_follower() };
    let description = format!("the syncs of node {victim} hang; the leader is {}", runner.leader);
    runner.begin_fault(FaultClass::DiskHangs, &[victim], description);
    let file = runner.cluster.hang_file(victim);
    fs::write(&file, "")?;
    runner.hold_fault()?;
    let hung_syncs = fs::metadata(&file)?.len();
    fs::remove_file(&file)?;
    runner.end_fault(hung_syncs > 0)
}

pub(super) fn slow_down_all(runner: &mut FaultRunner) -> Result<()> {
    let sync_ms = *SLOW_SYNC_MS.choose(&mut runner.prng).context("no sync time")?;
    runner.begin_fault(FaultClass::SlowDisks, &runner.members(), format!("every sync takes {sync_ms} ms"));

    delay_syncs(runner, sync_ms)?;
    interrupt::sleep(SLOW_TIME)?;
    let took_effect = end_sync_delay(runner)?;
    runner.end_fault(took_effect)
}

pub(super) fn slow_down_all_and_kill_leader(runner: &mut FaultRunner) -> Result<()> {
    let sync_ms = *SLOW_SYNC_MS.choose(&mut runner.prng).context("no sync time")?;
    let leader = runner.leader;
    runner.begin_fault(
        FaultClass::SlowElection,
        &[leader],
        format!("every sync takes {sync_ms} ms, and leader {leader} is killed"),
    );

    delay_syncs(runner, sync_ms)?;
    runner.cluster.kill_nodes(&[leader])?;
    interrupt::sleep(SLOW_ELECTION_TIME)?;

    let took_effect = end_sync_delay(runner)?;
    runner.cluster.start_nodes(&[leader])?;
    runner.end_fault(took_effect)
}

/// The syncs of one voter, in half of the cases the leader, are slow.
pub(super) fn slow_down_one(runner: &mut FaultRunner) -> Result<()> {
    let sync_ms = *SLOW_SYNC_MS.choose(&mut runner.prng).context("no sync time")?;
    let victim = if runner.prng.random() { runner.leader } else { runner.pick_follower() };
    let description = format!("the syncs of node {victim} take {sync_ms} ms; the leader is {}", runner.leader);
    runner.begin_fault(FaultClass::OneSlowDisk, &[victim], description);

    let disk = disk_of(runner, victim);
    disk.set_sync_ms(sync_ms)?;
    interrupt::sleep(SLOW_TIME)?;

    let took_effect = disk.has_delayed_a_sync()?;
    disk.repair()?;
    runner.end_fault(took_effect)
}

fn disk_of(runner: &FaultRunner, node: NodeId) -> SlowDisk {
    SlowDisk::controlled_by(runner.cluster.hang_file(node))
}

fn delay_syncs(runner: &FaultRunner, sync_ms: u32) -> Result<()> {
    runner.members().into_iter().try_for_each(|node| disk_of(runner, node).set_sync_ms(sync_ms))
}

/// True if most members had a sync delayed.
fn end_sync_delay(runner: &FaultRunner) -> Result<bool> {
    let mut delayed = 0;
    for node in runner.members() {
        let disk = disk_of(runner, node);
        delayed += usize::from(disk.has_delayed_a_sync()?);
        disk.repair()?;
    }
    Ok(delayed > runner.members().len() / 2)
}

/// A new root key makes the nodes rewrite their databases, but one of them has too little space for that. It must stay up.
pub(super) fn leave_little_space(runner: &mut FaultRunner) -> Result<()> {
    // The nodes take turns in the order of their numbers, so this member is the first.
    let victim = runner.members().into_iter().min().context("no member")?;
    let description = format!("node {victim} has little space for a rewrite; the leader is {}", runner.leader);
    runner.begin_fault(FaultClass::LittleSpace, &[victim], description);
    let cluster = &*runner.cluster;
    let log_start = cluster.read_log(victim)?.len();
    cluster.volume(victim)?.fill_except(LITTLE_SPACE_BYTES)?;
    retry(RETRY_TIME_MAX, || cluster.operator.rotate_root_unless_recent(&runner.members(), Duration::ZERO))?;
    let has_postponed = retry(REWRITE_DELAY_MAX, || {
        cluster.read_log(victim)?[log_start..].find("old keys are still on this disk").context("no warning")
    });
    runner.hold_fault()?;
    cluster.volume(victim)?.free()?;
    runner.end_fault(has_postponed.is_ok())
}
