//! Jumps of the nodes' clocks, through the library `clock.c`.

use super::Nemesis;
use super::network::{DISTURBANCE_DELAY_MAX, run_with_disturbance};
use super::runner::{FaultRunner, format_nodes};
use crate::lab::interrupt;
use crate::lab::operator::ADMINISTRATOR;
use crate::run_folder::{FaultClass, NodeId, Run};
use claviger_harness::disk::compile_preload_library;
use claviger_harness::folder::Folder;
use claviger_harness::{ErrorContext, Result};
use rand::seq::IndexedRandom;
use std::cell::Cell;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

/// All lie within the validity of the certificates, which begins five minutes before the run and lasts 90 days.
const OFFSETS_SECONDS: [i64; 6] = [-240, -30, 30, 600, 2 * 3_600, 30 * 86_400];

/// The number of the clock that the administrators and custodians share.
pub const PEOPLE: NodeId = 0;
/// A node looks for due keys once an hour.
pub const TIME_UNTIL_NEXT_SCAN: Duration = Duration::from_secs(3_700);
/// During a partition, a scan waits for the missing voter and for an election. An earlier skip would make it time out.
const SCAN_TIME: Duration = Duration::from_secs(3);
const HOUR: Duration = Duration::from_secs(3_600);
/// Ends the shortest waiting period of a destruction, and a node's distrust after a leap of its clock.
const DAY_AND_AN_HOUR: Duration = Duration::from_secs(25 * 3_600);

/// The clocks of the nodes. Each node has a file with three 64-bit numbers: the offset of its wall clock, how often it has read that
/// clock while it had an offset, and the seconds that all its clocks have skipped.
pub struct Clocks {
    /// The path for `LD_PRELOAD`.
    pub library: String,
    folder: PathBuf,
    nodes: Vec<NodeId>,
    skipped: Cell<Duration>,
}

impl Clocks {
    pub fn create(run: &Run, home: &Folder) -> Result<Clocks> {
        let clocks = Clocks {
            library: compile_preload_library(home, "clock", include_str!("clock.c"))?,
            folder: home.path().into(),
            nodes: run.nodes.iter().map(|node| node.id).collect(),
            skipped: Cell::default(),
        };
        clocks.nodes.iter().chain([&PEOPLE]).try_for_each(|id| fs::write(clocks.clock_file(*id), [0; 24]))?;
        Ok(clocks)
    }

    /// Moves all clocks of all nodes forward, as if their hosts had been suspended for that long. A node sees no leap in that, and its
    /// timers fire. Waiting periods of days can pass in no other way, because the nodes run their real programs.
    pub fn skip_time(&self, time: Duration) -> Result<()> {
        self.skipped.set(self.skipped.get() + time);
        // A custodian signs no mandate from the future.
        self.set_offset(PEOPLE, self.skipped.get().as_secs() as i64)?;
        let open = |node: &NodeId| File::options().write(true).open(self.clock_file(*node));
        let files = self.nodes.iter().map(open).collect::<Result<Vec<_>, _>>()?;
        Ok(files.iter().try_for_each(|file| file.write_all_at(&self.skipped.get().as_secs().to_ne_bytes(), 16))?)
    }

    pub fn clock_file(&self, node: NodeId) -> PathBuf {
        self.folder.join(format!("n{node}.clock"))
    }

    /// Returns how often the node has read a wrong time so far.
    fn set_offset(&self, node: NodeId, seconds: i64) -> Result<u64> {
        let file = File::options().read(true).write(true).open(self.clock_file(node))?;
        file.write_all_at(&seconds.to_ne_bytes(), 0)?;
        let mut reads = [0; 8];
        file.read_exact_at(&mut reads, 8)?;
        Ok(u64::from_ne_bytes(reads))
    }
}

/// Shifts the clocks of one voter or of a majority, and later shifts them back.
pub(super) fn jump_clocks(runner: &mut FaultRunner) -> Result<()> {
    let victims =
        if runner.planned.nemesis == Nemesis::ClockMost { runner.pick_majority() } else { vec![runner.pick_voter()] };
    let offset = *OFFSETS_SECONDS.choose(&mut runner.prng).context("no offset to choose from")?;
    runner.begin_fault(
        FaultClass::WrongClock,
        &victims,
        format!("the time jumps by {offset:+} s at {}", format_nodes(&victims)),
    );
    let clocks = runner.cluster.clocks()?;
    let set_offsets = |seconds| victims.iter().map(|id| clocks.set_offset(*id, seconds)).collect::<Result<Vec<_>>>();
    let reads_before = set_offsets(offset)?;
    runner.hold_fault()?;
    let reads_after = set_offsets(0)?;
    runner.end_fault(reads_before.iter().zip(reads_after).all(|(before, after)| after > *before))
}

/// Ends the waiting periods of the workload `irreversible` during a network fault, so that the nodes destroy keys then.
pub(super) fn skip_a_day(runner: &mut FaultRunner) -> Result<()> {
    let members = runner.members();
    runner.begin_fault(FaultClass::DayPasses, &members, "27 hours pass on all clocks of all nodes".into());

    // The first scan after a node has opened destroys nothing. Let it run now, because the network fault would delay it.
    runner.cluster.clocks()?.skip_time(TIME_UNTIL_NEXT_SCAN)?;
    runner.leader = runner.cluster.wait_until_healthy()?;

    runner.planned.is_disturbed = true;
    let disturbances = [Nemesis::PartitionLeader, Nemesis::PortLeaderIn, Nemesis::PacketLoss, Nemesis::PacketReset];
    run_with_disturbance(runner, &disturbances, |cluster| {
        interrupt::sleep(DISTURBANCE_DELAY_MAX)?;
        cluster.clocks()?.skip_time(DAY_AND_AN_HOUR)?;

        // A scan can fail during the fault, so the nodes get a second one.
        interrupt::sleep(SCAN_TIME)?;
        cluster.clocks()?.skip_time(TIME_UNTIL_NEXT_SCAN)
    })?;
    runner.await_recovery(false)?;
    let nodes_time = SystemTime::now() + runner.cluster.clocks()?.skipped.get();
    let [since, until] = [nodes_time - HOUR, nodes_time + HOUR].map(humantime::format_rfc3339_seconds);
    let line = format!("audit search --since {since} --until {until} --by caller --output json");
    let records = runner.cluster.operator.run_as(ADMINISTRATOR, &members, &line)?;
    runner.current_fault()?.took_effect = records.text().contains(ADMINISTRATOR);
    runner.record_faults(None)
}
