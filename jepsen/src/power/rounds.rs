//! Rounds of power cuts under load. Each round cuts randomly chosen nodes, and then runs all checks.

use super::check::Verdict;
use super::grounds::Grounds;
use super::history::Wrong;
use super::lots::Lots;
use claviger_harness::error::{HarnessError, Result};
use claviger_harness::tale::say;
use std::time::{Duration, Instant};

/// How long the writers run before a cut, in milliseconds: the minimum, and the most that is added at random.
const BEFORE_MS: u64 = 700;
const BEFORE_MS_MORE: u64 = 2_500;
/// How long the writers go on after the cut, against the remaining nodes.
const AFTER: Duration = Duration::from_millis(800);
/// Calls that must have been acknowledged before a cut: a cut of an idle cluster proves nothing.
const ACKNOWLEDGED_MIN: u64 = 20;
/// Most anomalies that are printed.
const WRONGS_TOLD: usize = 5;
const WRITES_WITHIN: Duration = Duration::from_secs(60);

/// What a round did and found.
pub struct Round {
    /// The nodes whose power was cut.
    pub cut: Vec<u64>,
    /// How long the writers ran before the cut, in milliseconds.
    pub written_ms: u64,
    /// Calls that were acknowledged in this round.
    pub acknowledged: u64,
    /// Calls of this round that failed, or whose outcome is not known.
    pub failed: u64,
    /// The result of the checks.
    pub verdict: Verdict,
}

/// Runs one round: writes, cuts the power, goes on writing where possible, restarts the nodes, and checks them.
pub async fn round(grounds: &mut Grounds, cut: Vec<u64>, lots: &mut Lots) -> Result<Round> {
    let written_ms = BEFORE_MS + lots.below(BEFORE_MS_MORE);
    let before = grounds.told();
    let crew = grounds.write()?;
    tokio::time::sleep(Duration::from_millis(written_ms)).await;
    let started = Instant::now();
    while crew.acknowledged() < ACKNOWLEDGED_MIN {
        if started.elapsed() > WRITES_WITHIN {
            return Err(HarnessError::new("the writers get nothing done before the cut"));
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    grounds.cut(&cut)?;
    tokio::time::sleep(AFTER).await;
    grounds.rest(crew).await?;
    let after = grounds.told();
    grounds.remount(&cut)?;
    let verdict = grounds.come_back(&cut).await?;
    Ok(Round { cut, written_ms, acknowledged: after.0 - before.0, failed: after.1 - before.1, verdict })
}

/// Chooses one, two or all three nodes at random.
pub fn draw(lots: &mut Lots) -> Vec<u64> {
    let count = 1 + lots.index(3);
    lots.some(count, 3)
}

impl Round {
    /// Prints one line for the round, and one for each anomaly.
    pub fn tell(&self, number: u64) {
        let Round { written_ms, acknowledged, failed, verdict, .. } = self;
        let Verdict { versions, ciphertexts, pages, wrongs } = verdict;
        let outcome = if wrongs.is_empty() { "good" } else { "NOT GOOD" };
        say(format_args!(
            "cut {number:>3}: {} after {written_ms} ms of writing; acknowledged {acknowledged}, failed {failed}; \
             verified {versions} versions at 3 nodes, {ciphertexts} ciphertexts, {pages} audit records; {outcome}",
            self.victims(),
        ));
        tell_wrongs(wrongs);
    }

    fn victims(&self) -> String {
        let names: Vec<_> = self.cut.iter().map(u64::to_string).collect();
        let share = ["nobody", "a minority", "a majority", "all"][self.cut.len().min(3)];
        format!("node {} ({share})", names.join("+"))
    }
}

/// Prints only the first anomalies: one loss usually causes many.
pub fn tell_wrongs(wrongs: &[Wrong]) {
    for wrong in wrongs.iter().take(WRONGS_TOLD) {
        say(format_args!("         {wrong}"));
    }
    if wrongs.len() > WRONGS_TOLD {
        say(format_args!("         and {} more", wrongs.len() - WRONGS_TOLD));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everybody_and_every_number_is_drawn() {
        let mut lots = Lots::new(3);
        let drawn: std::collections::BTreeSet<_> = (0..200).map(|_| draw(&mut lots)).collect();
        assert_eq!(drawn.len(), 7, "{drawn:?}");
    }
}
