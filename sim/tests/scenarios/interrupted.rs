//! Changes the root key, barrier term, shares or slots under load, and cuts the power at each step: at once, a moment
//! later, and so on until the change completes first. The same for the re-encryption of records after a new barrier
//! term. Each time the cluster must open again, keep its invariants, and complete the change when it is requested
//! again.

use claviger_sim::run::{A_STEP, Change, Interrupt, Power, Report, TOO_LATE, Wish, run};
use std::time::Duration;

/// More cut points than any change has.
const CUTS_MAX: u32 = 300;
/// How long before a write the power is cut, in milliseconds. A write takes a few to reach all nodes.
const BEFORE_MS: [u64; 2] = [0, 2];

fn interrupted(change: Change, power: Power, after: Duration) -> Report {
    let interrupt = Interrupt { change, power, after };
    let report = run(&Wish { seed: 1, interrupt: Some(interrupt), ..Wish::default() });
    assert!(report.broken.is_empty(), "{interrupt:?}: {:?}", report.broken);
    report
}

/// The times of the trace events with this text, since the start of the run.
fn told(report: &Report, what: &str) -> Vec<Duration> {
    report.tales.iter().filter(|tale| tale.what == what).map(|tale| tale.at).collect()
}

fn is_interrupted_everywhere(change: Change, step: Duration, powers: &[Power]) {
    for &power in powers {
        let is_over = |cut: &u32| !told(&interrupted(change, power, step * *cut), TOO_LATE).is_empty();
        let cuts = (0..CUTS_MAX).find(is_over).expect("the change completes");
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

/// Re-encryption takes minutes, and writes only a few times. The power is cut around each of those writes.
#[test]
fn records_that_follow_a_barrier_term_are_interrupted_at_every_step() {
    let whole = Duration::from_secs(500);
    let quiet = interrupted(Change::Records, Power::Everybodys, whole);
    let [over] = told(&quiet, TOO_LATE)[..] else { panic!("re-encryption has not finished after {whole:?}") };
    let steps = told(&quiet, A_STEP).into_iter().map(|at| at + whole - over);
    let moments: Vec<Duration> = steps.flat_map(|at| BEFORE_MS.map(|ms| at - Duration::from_millis(ms))).collect();
    assert!(moments.len() >= 2 * BEFORE_MS.len(), "records are re-encrypted, and an old term is removed");
    for after in moments {
        for power in [Power::Everybodys, Power::Leaders] {
            interrupted(Change::Records, power, after);
        }
    }
}
