//! Rounds of power cuts under load. Each round cuts randomly chosen nodes, and then runs all checks.

use super::check::CheckReport;
use super::history::PowerCutAnomaly;
use super::prng::Prng;
use super::testbed::Testbed;
use claviger_harness::error::{HarnessError, Result};
use claviger_harness::narrator::print_line;
use std::time::{Duration, Instant};

/// How long the writers run before a cut, in milliseconds: the minimum, and the most that is added at random.
const WRITE_MS_MIN: u64 = 700;
const WRITE_MS_EXTRA: u64 = 2_500;
/// How long the writers go on after the cut, against the remaining nodes.
const WRITE_AFTER_CUT: Duration = Duration::from_millis(800);
/// Calls that must have been acknowledged before a cut: a cut of an idle cluster proves nothing.
const ACKNOWLEDGED_MIN: u64 = 20;
/// Most anomalies that are printed.
const ANOMALIES_PRINTED_MAX: usize = 5;
const WRITES_WITHIN: Duration = Duration::from_secs(60);

/// What a round did and found.
pub struct RoundReport {
    /// The nodes whose power was cut.
    pub cut: Vec<u64>,
    /// How long the writers ran before the cut, in milliseconds.
    pub written_ms: u64,
    /// Calls that were acknowledged in this round.
    pub acknowledged: u64,
    /// Calls of this round that failed, or whose outcome is not known.
    pub failed: u64,
    /// The result of the checks.
    pub verdict: CheckReport,
}

/// Runs one round: writes, cuts the power, goes on writing where possible, restarts the nodes, and checks them.
pub async fn run_round(testbed: &mut Testbed, cut: Vec<u64>, prng: &mut Prng) -> Result<RoundReport> {
    let written_ms = WRITE_MS_MIN + prng.below(WRITE_MS_EXTRA);
    let before = testbed.call_counts();
    let writer_pool = testbed.start_writers()?;
    tokio::time::sleep(Duration::from_millis(written_ms)).await;
    let started = Instant::now();
    while writer_pool.acknowledged() < ACKNOWLEDGED_MIN {
        if started.elapsed() > WRITES_WITHIN {
            return Err(HarnessError::new("the writers get nothing done before the cut"));
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    testbed.cut_power(&cut)?;
    tokio::time::sleep(WRITE_AFTER_CUT).await;
    testbed.stop_writers(writer_pool).await?;
    let after = testbed.call_counts();
    testbed.remount(&cut)?;
    let verdict = testbed.restart_and_check(&cut).await?;
    Ok(RoundReport { cut, written_ms, acknowledged: after.0 - before.0, failed: after.1 - before.1, verdict })
}

/// Chooses one, two or all three nodes at random.
pub fn choose_victims(prng: &mut Prng) -> Vec<u64> {
    let count = 1 + prng.index(3);
    prng.choose_subset(count, 3)
}

impl RoundReport {
    /// Prints one line for the round, and one for each anomaly.
    pub fn print(&self, number: u64) {
        let RoundReport { written_ms, acknowledged, failed, verdict, .. } = self;
        let CheckReport { versions, ciphertexts, audit_records, anomalies } = verdict;
        let outcome = if anomalies.is_empty() { "good" } else { "NOT GOOD" };
        print_line(format_args!(
            "cut {number:>3}: {} after {written_ms} ms of writing; acknowledged {acknowledged}, failed {failed}; \
             verified {versions} versions at 3 nodes, {ciphertexts} ciphertexts, {audit_records} audit records; {outcome}",
            self.describe_victims(),
        ));
        print_anomalies(anomalies);
    }

    fn describe_victims(&self) -> String {
        let names: Vec<_> = self.cut.iter().map(u64::to_string).collect();
        let share = ["nobody", "a minority", "a majority", "all"][self.cut.len().min(3)];
        format!("node {} ({share})", names.join("+"))
    }
}

/// Prints only the first anomalies: one loss usually causes many.
pub fn print_anomalies(anomalies: &[PowerCutAnomaly]) {
    for anomaly in anomalies.iter().take(ANOMALIES_PRINTED_MAX) {
        print_line(format_args!("         {anomaly}"));
    }
    if anomalies.len() > ANOMALIES_PRINTED_MAX {
        print_line(format_args!("         and {} more", anomalies.len() - ANOMALIES_PRINTED_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_subset_of_nodes_is_chosen() {
        let mut prng = Prng::new(3);
        let drawn: std::collections::BTreeSet<_> = (0..200).map(|_| choose_victims(&mut prng)).collect();
        assert_eq!(drawn.len(), 7, "{drawn:?}");
    }
}
