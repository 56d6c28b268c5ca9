//! Power cut tests. Three real nodes run under full load while the power of their file systems is cut. Afterwards
//! everything that was acknowledged must still be there. Two lying disks prove that the cuts can detect a loss. Further
//! tests use disks that fail or are corrupted. Needs root, for mounting.
//!
//! Must not contain: knowledge of what the nodes store. The checks use their API; only fault injection touches their
//! files.

pub mod check;
pub mod damage;
pub mod grounds;
pub mod history;
pub mod liar;
pub mod lots;
pub mod rights;
pub mod rounds;
pub mod volume;
pub mod writer;

use claviger_harness::error::Result;
use claviger_harness::tale::say;
use grounds::Grounds;
use liar::Liar;
use lots::Lots;
use rounds::{draw, round};

/// A part of the test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// Cuts under nodes with honest disks.
    Cuts,
    /// Cuts under nodes whose disks acknowledge writes before they are durable.
    Liars,
    /// Disks that fail or are damaged.
    Damage,
}

/// The totals of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Power cuts under honest nodes.
    pub cuts: u64,
    /// Anomalies found, plus lying disks that were not detected.
    pub violations: u64,
}

/// Runs these parts. Each starts its own generator from the seed, so a part makes the same choices when it runs alone.
pub async fn run(seed: u64, cuts: u64, parts: &[Part]) -> Result<Tally> {
    let mut tally = Tally::default();
    for part in parts {
        let mut lots = Lots::new(seed);
        match part {
            Part::Cuts => honest(seed, cuts, &mut lots, &mut tally).await?,
            Part::Liars => liars(&mut lots, &mut tally).await?,
            Part::Damage => tally.violations += damage::all(&mut lots).await?.len() as u64,
        }
    }
    Ok(tally)
}

async fn honest(seed: u64, cuts: u64, lots: &mut Lots, tally: &mut Tally) -> Result<()> {
    let mut grounds = Grounds::init(lots, |_| Ok(())).await?;
    let (mut acknowledged, mut failed) = (0, 0);
    for number in 1..=cuts {
        let victims = draw(lots);
        let round = round(&mut grounds, victims, lots).await?;
        round.tell(number);
        tally.cuts += 1;
        (acknowledged, failed) = (acknowledged + round.acknowledged, failed + round.failed);
        if !round.verdict.wrongs.is_empty() {
            tally.violations += round.verdict.wrongs.len() as u64;
            let evidence = std::env::temp_dir().join(format!("claviger-powercut-evidence-{seed}-{number}"));
            grounds.save_evidence(&evidence)?;
            say(format_args!("         logs and data of the nodes: {}", evidence.display()));
            grounds = Grounds::init(lots, |_| Ok(())).await?;
        }
    }
    say(format_args!("honest nodes: {cuts} cuts, {acknowledged} calls acknowledged, {failed} failed"));
    Ok(())
}

async fn liars(lots: &mut Lots, tally: &mut Tally) -> Result<()> {
    for liar in Liar::ALL {
        say(format_args!("now {}, a majority cut each time; NOT GOOD is expected", liar.name()));
        if liar.hunt(lots).await?.is_none() {
            tally.violations += 1;
        }
    }
    Ok(())
}
