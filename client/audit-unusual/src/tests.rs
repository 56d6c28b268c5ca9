//! The rules at their edges.

use super::*;

const ROUND: Limits = Limits { factor: 3, decryptions_min: 1_000, refusals_min: 50, signatures_min: 10 };
const TODAY: Hour = 40 * 24;

fn use_event(key: &str, decryptions: u64) -> UsageEvent<'_> {
    UsageEvent::Used { caller: "app", key, decryptions }
}

/// What is found today after these events, in a log of 40 days. Compacting must not change it.
fn findings_today(events: &[(Hour, UsageEvent<'_>)]) -> Vec<(Rule, Hour, u64, u64)> {
    let mut usage = Usage::default();
    usage.record_event(0, UsageEvent::Other);
    events.iter().for_each(|(hour, event)| usage.record_event(*hour, *event));
    let findings = usage.find_unusual_use(&ROUND, TODAY);
    usage.drop_counts_not_needed_from_day(TODAY / 24);
    assert_eq!(usage.find_unusual_use(&ROUND, TODAY), findings);
    findings.iter().map(|one| (one.rule, one.hour - TODAY, one.count, one.most_before)).collect()
}

#[test]
fn an_hour_must_exceed_both_the_factor_and_the_minimum() {
    let after = |most, today| {
        findings_today(&[
            (TODAY - 30, use_event("k", 1)),
            (TODAY - 29, use_event("k", most)),
            (TODAY + 2, use_event("k", today)),
        ])
    };
    assert_eq!(after(500, 1_500), []);
    assert_eq!(after(500, 1_501), [(Rule::ManyDecryptions, 2, 1_501, 500)]);
    assert_eq!(after(10, 1_000), []);
    assert_eq!(after(10, 1_001), [(Rule::ManyDecryptions, 2, 1_001, 10)]);
    let refused = |calls| findings_today(&[(TODAY, UsageEvent::Refused { caller: "app", calls })]);
    assert_eq!((refused(50), refused(51)), (vec![], vec![(Rule::ManyRefusals, 0, 51, 0)]));
}

#[test]
fn a_rise_hour_by_hour_is_found_once() {
    let rising = [(TODAY - 1, 1_000), (TODAY, 2_900), (TODAY + 1, 8_000), (TODAY + 2, 99_000)];
    assert_eq!(
        findings_today(&rising.map(|(hour, count)| (hour, use_event("k", count)))),
        [(Rule::ManyDecryptions, 1, 8_000, 1_000)]
    );
}

#[test]
fn a_use_counts_as_the_first_after_28_days_without_any() {
    let after = |hour| findings_today(&[(hour, use_event("k", 0)), (TODAY + 5, use_event("k", 2))]);
    assert_eq!(after(TODAY - 28 * 24), []);
    assert_eq!(after(TODAY - 28 * 24 - 1), [(Rule::FirstUse, 5, 2, 0)]);
    assert_eq!(findings_today(&[(TODAY, use_event("k", 0))]), [], "it has only encrypted");
}

#[test]
fn new_rights_and_keys_excuse_only_new_use() {
    for change in [UsageEvent::RightsChanged { identity: "app" }, UsageEvent::KeyCreated { key: "k" }] {
        assert_eq!(findings_today(&[(TODAY - 7 * 24, change), (TODAY, use_event("k", 5_000))]), []);
        assert_eq!(findings_today(&[(TODAY - 7 * 24 - 1, change), (TODAY, use_event("k", 5_000))]).len(), 2);
        assert_eq!(
            findings_today(&[(TODAY - 9 * 24, use_event("k", 5)), (TODAY, change), (TODAY, use_event("k", 5_000))])
                .len(),
            1
        );
    }
}

#[test]
fn nothing_is_found_in_the_first_week_of_a_log() {
    let mut usage = Usage::default();
    usage.record_event(100, UsageEvent::Other);
    usage.record_event(100 + 7 * 24 - 1, use_event("k", 5_000));
    usage.record_event(100 + 7 * 24, use_event("l", 1));
    assert_eq!(usage.find_unusual_use(&ROUND, 0).iter().map(|one| one.key.as_deref()).collect::<Vec<_>>(), [Some("l")]);
}

#[test]
fn a_new_right_of_a_pattern_excuses_the_workloads_below_it() {
    let first_use = UsageEvent::Used { caller: "spiffe://d/ns/shop/sa/api", key: "k", decryptions: 1 };
    let after =
        |identity| findings_today(&[(TODAY - 1, UsageEvent::RightsChanged { identity }), (TODAY, first_use)]).len();
    assert_eq!(["spiffe://d/ns/shop/*", "spiffe://d/ns/*", "spiffe://d/ns/sh/*"].map(after), [0, 0, 1]);
}

fn sign_event(signatures: u64) -> UsageEvent<'static> {
    UsageEvent::Signed { caller: "app", key: "release", signatures }
}

#[test]
fn a_few_dozen_signatures_with_a_quiet_key_are_found() {
    let after = |most, today| findings_today(&[(TODAY - 7 * 24, sign_event(most)), (TODAY + 3, sign_event(today))]);
    assert_eq!(after(2, 10), []);
    assert_eq!(after(2, 11), [(Rule::ManySignatures, 3, 11, 2)]);
    assert_eq!(after(500, 1_500), []);
}

#[test]
fn a_first_signature_is_found_unless_the_key_is_new() {
    assert_eq!(findings_today(&[(TODAY, sign_event(1))]), [(Rule::FirstSignature, 0, 1, 0)]);
    assert_eq!(findings_today(&[(TODAY - 24, UsageEvent::KeyCreated { key: "release" }), (TODAY, sign_event(1))]), []);
}

#[test]
fn counts_from_before_signatures_were_counted_learn_for_another_week() {
    let mut usage = Usage { began: Some(0), ..Usage::default() };
    usage.record_event(TODAY, sign_event(5));
    usage.record_event(TODAY + 7 * 24, sign_event(16));

    let found = Vec::from_iter(usage.find_unusual_use(&ROUND, 0).iter().map(|one| (one.rule, one.count)));
    assert_eq!(found, [(Rule::ManySignatures, 16)]);
}
