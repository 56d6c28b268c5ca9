//! Jumps of the nodes' wall clocks, through the library `clock.c`.

use super::Nemesis;
use super::runner::{FaultRunner, format_nodes};
use crate::run_folder::{FaultClass, NodeId, Run};
use claviger_harness::disk::compile_preload_library;
use claviger_harness::folder::Folder;
use claviger_harness::{ErrorContext, Result};
use rand::seq::IndexedRandom;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

/// All lie within the validity of the certificates, which begins five minutes before the run and lasts 90 days.
const OFFSETS_SECONDS: [i64; 6] = [-240, -30, 30, 600, 2 * 3_600, 30 * 86_400];

/// The wall clocks of the nodes. Each has a file with two 64-bit numbers: the clock's offset, and how often the node
/// has read the clock while it had an offset.
pub struct Clocks {
    library: String,
    folder: PathBuf,
}

impl Clocks {
    pub fn create(run: &Run, home: &Folder) -> Result<Clocks> {
        let clocks = Clocks {
            library: compile_preload_library(home, "clock", include_str!("clock.c"))?,
            folder: home.path().into(),
        };
        run.nodes.iter().try_for_each(|node| fs::write(clocks.clock_file(node.id), [0; 16]))?;
        Ok(clocks)
    }

    /// The variables that a node is started with, as `NAME=VALUE`.
    pub fn env_variables(&self, node: NodeId) -> [String; 2] {
        [format!("LD_PRELOAD={}", self.library), format!("JEPSEN_CLOCK_FILE={}", self.clock_file(node).display())]
    }

    fn clock_file(&self, node: NodeId) -> PathBuf {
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
        if runner.planned.nemesis == Nemesis::ClockOne { vec![runner.pick_voter()] } else { runner.pick_majority() };
    let offset = *OFFSETS_SECONDS.choose(&mut runner.prng).context("no offset to choose from")?;
    runner.begin_fault(
        FaultClass::WrongClock,
        &victims,
        format!("the time jumps by {offset:+} s at {}", format_nodes(&victims)),
    );
    let clocks = runner.cluster.clocks.as_ref().context("the nodes run without the library for wrong clocks")?;
    let set_offsets = |seconds| victims.iter().map(|id| clocks.set_offset(*id, seconds)).collect::<Result<Vec<_>>>();
    let reads_before = set_offsets(offset)?;
    runner.hold_fault()?;
    let reads_after = set_offsets(0)?;
    runner.end_fault(reads_before.iter().zip(reads_after).all(|(before, after)| after > *before))
}
