//! The limits that a real cluster would take days or gigabytes to reach. `tests/e2e` plants the other faults.

use super::Severity::{Critical, Note, Warning};
use super::*;
use crate::display::to_timestamp;
use claviger_core::keys::rules::KeyRules;
use claviger_core::time::{DAY_MS, UnixMs};

const NOW: UnixMs = UnixMs(1_000 * DAY_MS);

fn day(number: u64) -> Option<prost_types::Timestamp> {
    Some(to_timestamp(UnixMs(number * DAY_MS)))
}

fn severities(findings: impl IntoIterator<Item = CheckFinding>) -> Vec<Severity> {
    findings.into_iter().map(|finding| finding.severity).collect()
}

#[test]
fn old_proofs_are_critical_once_no_proven_share_is_spare() {
    let judge = |days: [u64; 5], barred: bool| {
        let mut shares = days.map(|proven| v1::Share { proven_time: day(proven), ..Default::default() });
        shares[0].barred = barred;
        severities(custody::find_share_risks(&shares, 3, NOW))
    };
    assert_eq!(judge([635; 5], false), []);
    assert_eq!(judge([634, 999, 999, 999, 999], false), [Warning]);
    assert_eq!(judge([634, 634, 999, 999, 999], false), [Critical, Critical]);
    assert_eq!(judge([999; 5], true), [Note, Warning]);
    // Nodes refuse to remove the holder of the last spare share, so `tests/e2e` does not plant this.
    let proven = v1::Share { proven_time: day(999), ..Default::default() };
    assert_eq!(severities(custody::find_share_risks(&vec![proven; 3], 3, NOW)), [Critical]);
}

#[test]
fn only_a_recent_confirmation_counts_as_a_backup() {
    let judge = |records: &[(&str, &str, u64)], gap: Option<&str>| {
        let mut history = backups::BackupHistory::default();
        for (operation, outcome, time) in records.iter().copied() {
            let (operation, outcome) = (operation.into(), outcome.into());
            history.add_record(&v1::AuditPage { operation, outcome, time: day(time), ..Default::default() });
        }
        let result = backups::judge_backups(&history, gap.map(Into::into), &[], NOW);
        (severities(result.findings), result.unchecked.is_some())
    };
    assert_eq!(judge(&[("ConfirmSnapshot", "ok", 998), ("ConfirmSnapshot", "ok", 994)], Some("gap")), (vec![], false));
    assert_eq!(judge(&[("ConfirmSnapshot", "ok", 997), ("SaveSnapshot", "ok", 1_000)], None), (vec![Warning], false));
    assert_eq!(judge(&[("ConfirmSnapshot", "denied", 1_000)], None), (vec![Critical], false));
    assert_eq!(judge(&[], Some("gap")), (vec![], true));
}

#[test]
fn versions_of_unreachable_nodes_do_not_count() {
    let node = |version: &str| v1::NodeStatus {
        version: version.into(),
        reachable: !version.is_empty(),
        ..Default::default()
    };
    assert_eq!(severities(nodes::check_versions(&["0.4.0", "0.4.0", ""].map(node), None).findings), []);
    assert_eq!(severities(nodes::check_versions(&["0.4.0", "0.3.0"].map(node), None).findings), [Warning]);
}

#[test]
fn expiring_credential_is_only_a_note_once_it_has_a_successor() {
    let judge = |ends: &[u64]| {
        let all = Vec::from_iter(ends.iter().map(|end| v1::Credential {
            create_time: day(990),
            expire_time: day(*end),
            ..Default::default()
        }));
        severities(access::find_credential_risk(&all[0], &all, NOW))
    };
    assert_eq!([judge(&[1_014]), judge(&[1_013, 1_005]), judge(&[1_013, 1_090])], [vec![], vec![Warning], vec![Note]]);
}

#[test]
fn credential_is_unused_90_days_after_its_last_use_or_creation() {
    let is_unused_on_day_100 = |create_time, last_use_time, expire_time| {
        access::is_unused(
            &v1::Credential { create_time, last_use_time, expire_time, ..Default::default() },
            UnixMs(100 * DAY_MS),
        )
    };
    assert!(is_unused_on_day_100(day(1), None, None) && is_unused_on_day_100(day(1), day(9), day(101)));
    assert!(!is_unused_on_day_100(day(10), None, None) && !is_unused_on_day_100(day(1), day(10), None));
    assert!(!is_unused_on_day_100(day(1), None, day(91)), "it has expired");
}

#[test]
fn wrong_clock_is_named_and_a_slow_answer_is_no_offset() {
    let find = |seconds_ahead: [u64; 3], call_seconds: u64| {
        let times = (1..).zip(seconds_ahead.map(|seconds| NOW.plus_ms(seconds * 1_000))).collect();
        let findings = clocks::find_wrong_clocks(&times, NOW..=NOW.plus_ms(call_seconds * 1_000));
        Vec::from_iter(findings.iter().map(|finding| finding.message.split('.').next().unwrap().to_owned()))
    };
    assert!(find([0, 30, 0], 0).is_empty());
    assert!(find([50, 50, 50], 60).is_empty());
    assert_eq!(find([420, 0, 0], 0), ["The clock of node 1 is 7 minutes ahead of node 2"]);
    assert_eq!(find([420, 420, 0], 0).len(), 2);
}

#[test]
fn certificate_is_judged_by_its_lifetime() {
    let judge = |lifetime_days: Option<u64>, hours_left: u64| {
        let end = NOW.plus_ms(hours_left * DAY_MS / 24);
        certificate_expiry::judge_expiry(lifetime_days.map(|days| UnixMs(end.0 - days * DAY_MS)), end, 60 * DAY_MS, NOW)
    };
    assert_eq!([23, 3, 0].map(|hours| judge(Some(1), hours)), [None, Some(Warning), Some(Critical)]);
    assert_eq!([16, 13, 1].map(|days| judge(Some(90), days * 24)), [None, Some(Warning), Some(Critical)]);
    for lifetime in [Some(825), None] {
        assert_eq!([61, 59, 1].map(|days| judge(lifetime, days * 24)), [None, Some(Warning), Some(Critical)]);
    }
}

#[test]
fn long_lived_credential_is_reported_60_days_ahead() {
    let judge = |end| {
        let credential = v1::Credential {
            create_time: day(200),
            last_use_time: day(999),
            expire_time: day(end),
            ..Default::default()
        };
        severities(access::find_credential_risk(&credential, &[], NOW))
    };
    assert_eq!([1_061, 1_059].map(judge), [vec![], vec![Warning]]);
}

#[test]
fn replacement_counts_only_after_the_program_has_used_it() {
    let old = v1::Credential {
        create_time: day(200),
        last_use_time: day(999),
        expire_time: day(1_025),
        ..Default::default()
    };
    assert!(access::find_credential_risk(&old, &[], NOW).unwrap().fix.contains("--expires 825"));

    let judge = |last_use_time| {
        let new =
            v1::Credential { create_time: day(990), last_use_time, expire_time: day(1_815), ..Default::default() };
        severities(access::find_credential_risk(&old, &[new], NOW))
    };
    assert_eq!([None, day(999)].map(judge), [[Warning], [Note]]);
}

/// `versions`: for each, the day of its creation, and of its last signature while it was not primary.
fn signing_key(versions: &[(u64, Option<u64>)], primary_version: u32, period_days: Option<u64>) -> v1::Key {
    let to_version = |(number, (created, signed)): (u32, &(u64, Option<u64>))| v1::KeyVersion {
        number,
        state: v1::KeyVersionState::Enabled.into(),
        create_time: day(*created),
        last_old_signature_time: signed.and_then(day),
        ..Default::default()
    };
    v1::Key {
        algorithm: v1::Algorithm::EcSignP256Sha256.into(),
        state: v1::KeyState::Enabled.into(),
        versions: (1..).zip(versions).map(to_version).collect(),
        primary_version,
        rotation_period: period_days.map(|days| crate::period::from_ms(days * DAY_MS)),
        ..Default::default()
    }
}

fn rule_of_90_days() -> KeyRules {
    KeyRules { rotation_period_max_ms: 90 * DAY_MS, ..Default::default() }
}

#[test]
fn signing_key_is_judged_by_the_versions_that_sign() {
    for (case, versions, primary, overdue_version) in [
        ("rotated", &[(600, None), (850, None), (940, None)][..], 2, None),
        ("only prepared", &[(900, None), (999, None)], 1, Some(1)),
        ("a caller stays with version 1", &[(600, Some(999)), (850, None), (940, None)], 2, Some(1)),
        ("that caller has moved", &[(600, Some(900)), (850, None), (940, None)], 2, None),
        ("a caller was a day late", &[(600, None), (760, Some(941)), (850, None), (940, None)], 3, None),
        ("the schedule is late", &[(600, None), (850, None), (900, None)], 2, Some(2)),
    ] {
        let age =
            rotation_age::rotation_age(&signing_key(versions, primary, Some(90)), rule_of_90_days(), NOW).unwrap();
        assert_eq!(age.is_overdue.then_some(age.version), overdue_version, "{case}");
    }
}

#[test]
fn doctor_warns_two_weeks_before_a_key_breaks_the_rule_unless_it_is_exempt() {
    let judge = |key: &v1::Key| {
        severities(keys::find_key_risks(key, "k", rule_of_90_days(), v1::TransitMove::Unspecified, NOW))
    };
    let of_age = |days: u64| signing_key(&[(1_000 - days, None)], 1, None);
    assert_eq!([75, 76, 91].map(|days| judge(&of_age(days))), [[Note], [Warning], [Warning]]);
    assert_eq!(judge(&v1::Key { exempt_time: day(999), ..of_age(400) }), []);

    let judge_object = |days: u64| {
        let object = v1::Object {
            kind: v1::ObjectKind::SymmetricKey.into(),
            state: v1::ObjectState::Active.into(),
            create_time: day(1_000 - days),
            ..Default::default()
        };
        severities(objects::find_old_object(&object, rule_of_90_days(), NOW))
    };
    assert_eq!([75, 76].map(judge_object), [vec![], vec![Warning]]);
}

#[test]
fn doctor_advises_no_rotation_that_breaks_lookups_or_that_the_nodes_refuse() {
    use v1::Algorithm::{TransitAes256Gcm, TransitAes256GcmConvergent, TransitHmac};
    use v1::TransitMove::{Finished, Shared};

    let list_fixes = |algorithm: v1::Algorithm, period_days, rules, transit_move| {
        let mut key = signing_key(&[(100, None)], 1, period_days);
        key.name = "tenants/a/keys/k".into();
        key.set_algorithm(algorithm);
        key.versions[0].imported = true;

        let findings = keys::find_key_risks(&key, "k", rules, transit_move, NOW);
        Vec::from_iter(findings.map(|finding| finding.fix.split("  #").next().unwrap().to_owned()))
    };
    let no_rules = KeyRules::default();
    let end_sharing = ["claviger key policy --tenant a --shared-with-old-server=false"];
    let exempt = ["claviger key policy --exempt tenants/a/keys/k"];

    assert_eq!(list_fixes(TransitAes256Gcm, None, no_rules, Finished), ["claviger key rotate tenants/a/keys/k"]);
    assert!(list_fixes(TransitAes256GcmConvergent, None, no_rules, Finished).is_empty());
    assert_eq!(list_fixes(TransitAes256GcmConvergent, None, rule_of_90_days(), Finished), exempt);
    assert_eq!(list_fixes(TransitHmac, None, rule_of_90_days(), Finished), exempt);

    assert!(list_fixes(TransitAes256Gcm, None, no_rules, Shared).is_empty());
    assert_eq!(list_fixes(TransitAes256Gcm, Some(30), no_rules, Shared), end_sharing);
    assert_eq!(list_fixes(TransitAes256Gcm, None, rule_of_90_days(), Shared), end_sharing);
}

#[test]
fn destruction_is_a_warning_in_its_last_two_days() {
    let judge = |hours: u64| {
        let pending =
            destructions::PendingDestruction::for_object(&v1::Object::default(), NOW.plus_ms(hours * DAY_MS / 24));
        pending.to_finding(&Default::default(), NOW).severity
    };
    assert_eq!([49, 48, 23].map(judge), [Note, Warning, Warning]);
}
