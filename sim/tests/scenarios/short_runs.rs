//! Runs that `UNTIL` or the shrinking of a failure has cut short.

use claviger_sim::prng::Prng;
use claviger_sim::run::{RunOptions, run};
use std::time::Duration;

#[test]
fn run_that_ends_before_its_snapshot_is_due_passes() {
    let saves_snapshot = |seed: &u64| Prng::new(*seed, "last file").is_true_once_in(3);
    let seed = (1..100).find(saves_snapshot).expect("a third of all seeds save a snapshot");

    let report = run(&RunOptions { seed, length: Some(Duration::from_secs(20)), ..RunOptions::default() });

    assert!(report.violations.is_empty(), "{:?}", report.violations);
}

/// In this seed, a workload begins with a pause of over three minutes.
#[test]
fn run_without_load_does_not_wait_for_a_paused_workload() {
    let report = run(&RunOptions { seed: 3, length: Some(Duration::ZERO), ..RunOptions::default() });

    assert!(report.violations.is_empty(), "{:?}", report.violations);
}
