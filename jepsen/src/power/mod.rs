//! Power cut tests. Three real nodes run under full load while the power of their file systems is cut. Afterwards
//! everything that was acknowledged must still be there. Two lying disks prove that the cuts can detect a loss. Further
//! tests use disks that fail or are corrupted. Needs root, for mounting.
//!
//! Must not contain: knowledge of what the nodes store. The checks use their API; only fault injection touches their
//! files.

pub mod check;
pub mod damage;
pub mod history;
pub mod lying_disk;
pub mod prerequisites;
pub mod prng;
pub mod rounds;
pub mod testbed;
pub mod volume;
pub mod writer;

use claviger_harness::error::Result;
use claviger_harness::narrator::print_line;
use lying_disk::LyingDisk;
use prng::Prng;
use rounds::{choose_victims, run_round};
use testbed::Testbed;

/// A part of the test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PowerTestPart {
    /// Cuts under nodes with honest disks.
    Cuts,
    /// Cuts under nodes whose disks acknowledge writes before they are durable.
    Liars,
    /// Disks that fail or are damaged.
    Damage,
}

/// The totals of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PowerTestSummary {
    /// Power cuts under honest nodes.
    pub cuts: u64,
    /// Anomalies found, plus lying disks that were not detected.
    pub violations: u64,
}

/// Runs these parts. Each starts its own generator from the seed, so a part makes the same choices when it runs alone.
pub async fn run(seed: u64, cuts: u64, parts: &[PowerTestPart]) -> Result<PowerTestSummary> {
    let mut summary = PowerTestSummary::default();
    for part in parts {
        let mut prng = Prng::new(seed);
        match part {
            PowerTestPart::Cuts => run_honest_cuts(seed, cuts, &mut prng, &mut summary).await?,
            PowerTestPart::Liars => run_lying_disk_cuts(&mut prng, &mut summary).await?,
            PowerTestPart::Damage => summary.violations += damage::run_all(&mut prng).await?.len() as u64,
        }
    }
    Ok(summary)
}

async fn run_honest_cuts(seed: u64, cuts: u64, prng: &mut Prng, summary: &mut PowerTestSummary) -> Result<()> {
    let mut testbed = Testbed::init(prng, |_| Ok(())).await?;
    let (mut acknowledged, mut failed) = (0, 0);
    for number in 1..=cuts {
        let victims = choose_victims(prng);
        let round = run_round(&mut testbed, victims, prng).await?;
        round.print(number);
        summary.cuts += 1;
        (acknowledged, failed) = (acknowledged + round.acknowledged, failed + round.failed);
        if !round.verdict.anomalies.is_empty() {
            summary.violations += round.verdict.anomalies.len() as u64;
            let evidence = std::env::temp_dir().join(format!("claviger-powercut-evidence-{seed}-{number}"));
            testbed.save_evidence(&evidence)?;
            print_line(format_args!("         logs and data of the nodes: {}", evidence.display()));
            testbed = Testbed::init(prng, |_| Ok(())).await?;
        }
    }
    print_line(format_args!("honest nodes: {cuts} cuts, {acknowledged} calls acknowledged, {failed} failed"));
    Ok(())
}

async fn run_lying_disk_cuts(prng: &mut Prng, summary: &mut PowerTestSummary) -> Result<()> {
    for liar in LyingDisk::ALL {
        print_line(format_args!("now {}, a majority cut each time; NOT GOOD is expected", liar.description()));
        if liar.cut_until_detected(prng).await?.is_none() {
            summary.violations += 1;
        }
    }
    Ok(())
}
