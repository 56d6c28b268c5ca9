//! Changes the root key, barrier term, shares or slots under load, and cuts the power at each step: at once, a moment
//! later, and so on until the change completes first. The same for the re-encryption of records after a new barrier
//! term. Each time the cluster must open again, keep its invariants, and complete the change when it is requested
//! again.

use claviger_sim::run::{
    CustodyChange, EVENT_CUT_AFTER_CHANGE, EVENT_REENCRYPTION_WRITE, Interruption, PowerCutTarget, RunOptions,
    RunReport, run,
};
use std::time::Duration;

/// More cut points than any change has.
const CUTS_MAX: u32 = 300;
/// How long before a write the power is cut, in milliseconds. A write takes a few to reach all nodes.
const BEFORE_MS: [u64; 2] = [0, 2];

fn run_with_power_cut_and_assert_clean(change: CustodyChange, target: PowerCutTarget, after: Duration) -> RunReport {
    let interrupt = Interruption { change, target, after };
    let report = run(&RunOptions { seed: 1, interrupt: Some(interrupt), ..RunOptions::default() });
    assert!(report.violations.is_empty(), "{interrupt:?}: {:?}", report.violations);
    report
}

/// The times of the trace events with this text, since the start of the run.
fn times_of_events_with_message(report: &RunReport, what: &str) -> Vec<Duration> {
    report.events.iter().filter(|event| event.message == what).map(|event| event.at).collect()
}

fn cut_power_at_growing_delays(change: CustodyChange, step: Duration, powers: &[PowerCutTarget]) {
    for &power in powers {
        let is_over = |cut: &u32| {
            !times_of_events_with_message(
                &run_with_power_cut_and_assert_clean(change, power, step * *cut),
                EVENT_CUT_AFTER_CHANGE,
            )
            .is_empty()
        };
        let cuts = (0..CUTS_MAX).find(is_over).expect("the change completes");
        assert!(cuts >= 5, "{change:?} was interrupted {cuts} times");
    }
}

#[test]
fn root_key_rotation_survives_a_power_cut_at_every_step() {
    cut_power_at_growing_delays(CustodyChange::RootKey, Duration::from_millis(2), &PowerCutTarget::ALL);
}

#[test]
fn barrier_rotation_survives_a_power_cut_at_every_step() {
    cut_power_at_growing_delays(CustodyChange::BarrierTerm, Duration::from_millis(3), &PowerCutTarget::ALL);
}

#[test]
fn resharing_survives_a_power_cut_at_every_step() {
    cut_power_at_growing_delays(CustodyChange::Shares, Duration::from_millis(10), &[PowerCutTarget::AllNodes]);
    cut_power_at_growing_delays(
        CustodyChange::Shares,
        Duration::from_millis(30),
        &[PowerCutTarget::CalledNode, PowerCutTarget::Leader],
    );
}

#[test]
fn hsm_slot_change_survives_a_power_cut_at_every_step() {
    cut_power_at_growing_delays(
        CustodyChange::Slots,
        Duration::from_millis(3),
        &[PowerCutTarget::AllNodes, PowerCutTarget::Leader],
    );
}

#[test]
fn unseal_requirement_change_survives_a_power_cut_at_every_step() {
    cut_power_at_growing_delays(
        CustodyChange::UnsealRequirement,
        Duration::from_millis(10),
        &[PowerCutTarget::AllNodes, PowerCutTarget::Leader],
    );
}

/// Re-encryption takes minutes, and writes only a few times. The power is cut around each of those writes.
#[test]
fn record_reencryption_survives_a_power_cut_at_every_step() {
    let whole = Duration::from_secs(500);
    let quiet = run_with_power_cut_and_assert_clean(CustodyChange::Reencryption, PowerCutTarget::AllNodes, whole);
    let [over] = times_of_events_with_message(&quiet, EVENT_CUT_AFTER_CHANGE)[..] else {
        panic!("re-encryption has not finished after {whole:?}")
    };
    let steps = times_of_events_with_message(&quiet, EVENT_REENCRYPTION_WRITE).into_iter().map(|at| at + whole - over);
    let moments: Vec<Duration> = steps.flat_map(|at| BEFORE_MS.map(|ms| at - Duration::from_millis(ms))).collect();
    assert!(moments.len() >= 2 * BEFORE_MS.len(), "records are re-encrypted, and an old term is removed");
    for after in moments {
        for power in [PowerCutTarget::AllNodes, PowerCutTarget::Leader] {
            run_with_power_cut_and_assert_clean(CustodyChange::Reencryption, power, after);
        }
    }
}
