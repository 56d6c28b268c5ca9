//! Disks that acknowledge a write before it is durable. They prove that the power cuts can detect a loss.

use super::grounds::Grounds;
use super::history::Wrong;
use super::lots::Lots;
use super::rounds::round;
use super::volume::Volume;
use claviger_harness::cluster::Cluster;
use claviger_harness::disk::compile;
use claviger_harness::error::Result;
use claviger_harness::tale::say;

/// A lying disk must be detected within this many cuts of a majority.
pub const CUTS_MAX: u64 = 20;
const LYING_SYNC: &str = include_str!("lying_sync.c");

/// The layer that lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Liar {
    /// The operating system: every sync succeeds and does nothing.
    Sync,
    /// The node's storage layer: it acknowledges a batch before it is synced.
    Early,
}

impl Liar {
    /// Both.
    pub const ALL: [Liar; 2] = [Liar::Sync, Liar::Early];

    /// A description for the report.
    pub fn name(self) -> &'static str {
        match self {
            Liar::Sync => "a system whose syncs do nothing",
            Liar::Early => "a disk that acknowledges before it has synced",
        }
    }

    /// Installs it under every node of a cluster that has not started yet.
    fn settle(self, cluster: &mut Cluster) -> Result<()> {
        match self {
            Liar::Sync => {
                let library = compile(&cluster.folder, "lying_sync", LYING_SYNC)?;
                for node in &mut cluster.nodes {
                    node.environment.push(("LD_PRELOAD".into(), library.clone()));
                }
            }
            Liar::Early => {
                for node in &mut cluster.nodes {
                    node.program = "claviger-planted".into();
                    node.environment.push(("PLANTED_BUG".into(), "answer-before-sync".into()));
                }
            }
        }
        Ok(())
    }

    /// Cuts the power of majorities until a loss is detected. Returns the number of cuts, or None if none was detected.
    pub async fn hunt(self, lots: &mut Lots) -> Result<Option<u64>> {
        let mut grounds = Grounds::init(lots, |cluster| self.settle(cluster)).await?;
        for number in 1..=CUTS_MAX {
            // Flush old writes, as the kernel would. Otherwise the first cut would erase the initialization, and an
            // uninitialized cluster cannot show what it has lost.
            grounds.volumes.iter().try_for_each(Volume::settle)?;
            let cut = lots.some(2, 3);
            let round = round(&mut grounds, cut, lots).await?;
            round.tell(number);
            let wrongs = &round.verdict.wrongs;
            let lost = wrongs.iter().find(|wrong| matches!(wrong, Wrong::Lost(_)));
            if let Some(proof) = lost.or_else(|| wrongs.iter().find(|wrong| wrong.proves())) {
                say(format_args!("detected at cut {number}: {}: {proof}", self.name()));
                return Ok(Some(number));
            }
            if !wrongs.is_empty() {
                // The cluster hangs, which proves nothing. It will not recover, so start a new one.
                grounds = Grounds::init(lots, |cluster| self.settle(cluster)).await?;
            }
        }
        say(format_args!("NOT detected in {CUTS_MAX} cuts: {}", self.name()));
        Ok(None)
    }
}
