//! Disks that acknowledge a write before it is durable. They prove that the power cuts can detect a loss.

use super::history::PowerCutAnomaly;
use super::prng::Prng;
use super::rounds::run_round;
use super::testbed::Testbed;
use super::volume::Volume;
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::disk::compile_preload_library;
use claviger_harness::error::Result;
use claviger_harness::narrator::print_line;

/// A lying disk must be detected within this many cuts of a majority.
pub const CUTS_MAX: u64 = 20;
const LYING_SYNC: &str = include_str!("lying_sync.c");

/// The layer that lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LyingDisk {
    /// The operating system: every sync succeeds and does nothing.
    NoOpSync,
    /// The node's storage layer: it acknowledges a batch before it is synced.
    AckBeforeSync,
}

impl LyingDisk {
    /// Both.
    pub const ALL: [LyingDisk; 2] = [LyingDisk::NoOpSync, LyingDisk::AckBeforeSync];

    /// A description for the report.
    pub fn description(self) -> &'static str {
        match self {
            LyingDisk::NoOpSync => "a system whose syncs do nothing",
            LyingDisk::AckBeforeSync => "a disk that acknowledges before it has synced",
        }
    }

    /// Installs it under every node of a cluster that has not started yet.
    fn install(self, cluster: &mut ProcessCluster) -> Result<()> {
        match self {
            LyingDisk::NoOpSync => {
                let library = compile_preload_library(&cluster.folder, "lying_sync", LYING_SYNC)?;
                for node in &mut cluster.nodes {
                    node.environment.push(("LD_PRELOAD".into(), library.clone()));
                }
            }
            LyingDisk::AckBeforeSync => {
                for node in &mut cluster.nodes {
                    node.program = "claviger-planted".into();
                    node.environment.push(("PLANTED_BUG".into(), "answer-before-sync".into()));
                }
            }
        }
        Ok(())
    }

    /// Cuts the power of majorities until a loss is detected. Returns the number of cuts, or None if none was detected.
    pub async fn cut_until_detected(self, prng: &mut Prng) -> Result<Option<u64>> {
        let mut testbed = Testbed::init(prng, |cluster| self.install(cluster)).await?;
        for number in 1..=CUTS_MAX {
            // Flush old writes, as the kernel would. Otherwise the first cut would erase the initialization, and an
            // uninitialized cluster cannot show what it has lost.
            testbed.volumes.iter().try_for_each(Volume::sync_all)?;
            let cut = prng.choose_subset(2, 3);
            let round = run_round(&mut testbed, cut, prng).await?;
            round.print(number);
            let anomalies = &round.verdict.anomalies;
            let lost = anomalies.iter().find(|anomaly| matches!(anomaly, PowerCutAnomaly::Lost(_)));
            if let Some(proof) = lost.or_else(|| anomalies.iter().find(|anomaly| anomaly.proves_data_loss())) {
                print_line(format_args!("detected at cut {number}: {}: {proof}", self.description()));
                return Ok(Some(number));
            }
            if !anomalies.is_empty() {
                // The cluster hangs, which proves nothing. It will not recover, so start a new one.
                testbed = Testbed::init(prng, |cluster| self.install(cluster)).await?;
            }
        }
        print_line(format_args!("NOT detected in {CUTS_MAX} cuts: {}", self.description()));
        Ok(None)
    }
}
