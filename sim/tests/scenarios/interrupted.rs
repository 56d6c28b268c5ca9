//! Root key, barrier term, shares and slots are changed while clients work, and power is cut at once, a moment later, and so on,
//! until nothing is left to interrupt; and records that follow a barrier term, at each step. Each time the cluster is opened
//! again, keeps its promises, and makes the same change when it is asked again.

use claviger_sim::run::{A_STEP, Change, Interrupt, Power, Report, TOO_LATE, Wish, run};
use std::time::Duration;

/// More moments than any change lasts.
const CUTS_MAX: u32 = 300;
/// How long before something is written, in milliseconds: it takes a few to write it on all nodes.
const BEFORE_MS: [u64; 2] = [0, 2];

fn interrupted(change: Change, power: Power, after: Duration) -> Report {
    let interrupt = Interrupt { change, power, after };
    let report = run(&Wish { seed: 1, interrupt: Some(interrupt), ..Wish::default() });
    assert!(report.broken.is_empty(), "{interrupt:?}: {:?}", report.broken);
    report
}

/// When that was told, since the start of the run.
fn told(report: &Report, what: &str) -> Vec<Duration> {
    report.tales.iter().filter(|tale| tale.what == what).map(|tale| tale.at).collect()
}

fn is_interrupted_everywhere(change: Change, step: Duration, powers: &[Power]) {
    for &power in powers {
        let is_over = |cut: &u32| !told(&interrupted(change, power, step * *cut), TOO_LATE).is_empty();
        let cuts = (0..CUTS_MAX).find(is_over).expect("a change comes to its end");
        assert!(cuts >= 5, "{change:?} was interrupted {cuts} times");
    }
}

#[test]
fn another_root_key_is_interrupted_at_every_step() {
    is_interrupted_everywhere(Change::RootKey, Duration::from_millis(2), &Power::ALL);
}

#[test]
fn another_barrier_term_is_interrupted_at_every_step() {
    is_interrupted_everywhere(Change::BarrierTerm, Duration::from_millis(3), &Power::ALL);
}

#[test]
fn new_shares_are_interrupted_at_every_step() {
    is_interrupted_everywhere(Change::Shares, Duration::from_millis(10), &[Power::Everybodys]);
    is_interrupted_everywhere(Change::Shares, Duration::from_millis(30), &[Power::Asked, Power::Leaders]);
}

#[test]
fn slots_of_hsms_are_interrupted_at_every_step() {
    is_interrupted_everywhere(Change::Slots, Duration::from_millis(3), &[Power::Everybodys, Power::Leaders]);
}

#[test]
fn that_it_takes_both_is_interrupted_at_every_step() {
    is_interrupted_everywhere(Change::Both, Duration::from_millis(10), &[Power::Everybodys, Power::Leaders]);
}

/// Records follow for minutes, and something is written a few times in them: power is cut around each of those.
#[test]
fn records_that_follow_a_barrier_term_are_interrupted_at_every_step() {
    let whole = Duration::from_secs(500);
    let quiet = interrupted(Change::Records, Power::Everybodys, whole);
    let [over] = told(&quiet, TOO_LATE)[..] else { panic!("records have not followed after {whole:?}") };
    let steps = told(&quiet, A_STEP).into_iter().map(|at| at + whole - over);
    let moments: Vec<Duration> = steps.flat_map(|at| BEFORE_MS.map(|ms| at - Duration::from_millis(ms))).collect();
    assert!(moments.len() >= 2 * BEFORE_MS.len(), "records are sealed anew, and a term is forgotten");
    for after in moments {
        for power in [Power::Everybodys, Power::Leaders] {
            interrupted(Change::Records, power, after);
        }
    }
}
