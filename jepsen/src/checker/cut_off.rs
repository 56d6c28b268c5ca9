//! The checker `cut-off`: a cut-off learner answers for as long as the rule `serve_cut_off` allows, and no longer. A revocation holds on
//! every node that its command has not warned about.

use super::{CheckerVerdict, group_by};
use crate::history::{Call, ClientKind, History, MILLISECOND, Outcome, SECOND, format_duration};
use crate::run_folder::{CommandRevocation, CutOffResult, Fault, Nanos};
use crate::workload::cut_off::KEPT_KEY;

/// A learner may stop this much before the rule's time is over. It counts from its last confirmed round, and keeps two seconds for
/// sending an answer.
const EARLY_STOP_MAX: Nanos = 5 * SECOND;

pub fn check(history: &History) -> CheckerVerdict {
    let mut verdict = CheckerVerdict::default();
    let mut oldest_answers = Vec::new();
    let mut revoked_calls = 0;

    for fault in &history.faults {
        let Some(result) = &fault.cut_off else { continue };

        let age = check_age_of_answers(history, fault, result, &mut verdict);
        oldest_answers.push(format!("{} with a rule of {} s", format_duration(age), result.rule_seconds));

        if result.rule_seconds > 0 {
            check_learners_answer(history, fault, result, &mut verdict);
        }
        for revocation in &result.revocations {
            revoked_calls += check_revocation_holds(history, fault, revocation, &mut verdict);
        }
    }

    if revoked_calls == 0 {
        verdict.add_unknown("No call followed a revocation.".into());
    }
    verdict.summary = format!("{revoked_calls} calls had to fail; oldest answers: {}", oldest_answers.join(", "));
    verdict
}

/// Nothing reaches a learner during the cut, so its answer is at least as old as the cut. Returns the highest age.
fn check_age_of_answers(
    history: &History,
    fault: &Fault,
    result: &CutOffResult,
    verdict: &mut CheckerVerdict,
) -> Nanos {
    let answers = history.calls_of(ClientKind::CutOff).filter(|call| {
        matches!(call.outcome, Outcome::Ok | Outcome::Refused)
            && result.cut.contains(&call.began)
            && result.cut.contains(&call.ended)
    });

    let mut age_max = 0;
    for &node in &fault.nodes {
        let Some(last) = answers.clone().filter(|call| call.node == Some(node)).last() else { continue };
        let age = last.began - result.cut.start;
        let limit = (result.rule_seconds * SECOND).max(u64::from(last.allow_stale_ms) * MILLISECOND);

        if age > limit {
            verdict.add_violation(format!(
                "Node {node} answered {} after it was cut off, but the limit is {}. That was at {}.",
                format_duration(age),
                format_duration(limit),
                history.describe_time(last.ended),
            ));
        }
        age_max = age_max.max(age);
    }
    age_max
}

/// No call may fail, not even while the learner finds out that it is cut off.
fn check_learners_answer(history: &History, fault: &Fault, result: &CutOffResult, verdict: &mut CheckerVerdict) {
    let promised = result.cut.start..result.cut.start + result.rule_seconds * SECOND - EARLY_STOP_MAX;
    let calls =
        history.calls_of(ClientKind::CutOff).filter(|call| call.key == KEPT_KEY && promised.contains(&call.began));
    let calls = group_by(calls, |call| call.node);

    for &node in &fault.nodes {
        let Some(calls) = calls.get(&Some(node)) else {
            verdict.add_unknown(format!("No call to node {node} began while the rule applied."));
            continue;
        };

        if let Some(failed) = calls.iter().find(|call| call.outcome != Outcome::Ok) {
            verdict.add_violation(format!(
                "Node {node} failed a call that the rule allows, at {}: {}{}",
                history.describe_time(failed.ended),
                failed.reason.trim(),
                history.describe_cpu_pressure(&(failed.began..failed.ended)),
            ));
        }
    }
}

/// Returns how many calls had to fail. The nemesis undoes the revocation when the cluster has recovered.
fn check_revocation_holds(
    history: &History,
    fault: &Fault,
    revocation: &CommandRevocation,
    verdict: &mut CheckerVerdict,
) -> usize {
    let CommandRevocation { key, returned, unconfirmed } = revocation;
    let undone = fault.recovered.unwrap_or(Nanos::MAX);
    let must_fail = |call: &&Call| {
        let is_excused = call.node.is_some_and(|node| unconfirmed.contains(&node));
        call.key == *key && *returned < call.began && call.ended < undone && !is_excused
    };
    let calls = history.calls_of(ClientKind::CutOff).filter(must_fail);

    let successes = calls.clone().filter(|call| call.outcome == Outcome::Ok);
    for (node, uses) in group_by(successes, |call| call.node.unwrap_or(0)) {
        verdict.add_violation(format!(
            "Node {node} used the key {key} {} times after its revocation had returned without a warning about that node, first at {}.",
            uses.len(),
            history.describe_time(uses[0].ended),
        ));
    }
    calls.count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::{Validity, fixtures::*};
    use crate::history::Operation;
    use crate::run_folder::{FaultClass, NodeId};

    const REVOKED_KEY: &str = "revoked";

    fn call(key: &str, began_ms: u64, outcome: Outcome) -> Call {
        let call = successful_call(ClientKind::CutOff, Operation::Encrypt, began_ms);
        Call { key: key.into(), allow_stale_ms: 2_000, outcome, ..call }
    }

    /// Node 1 is cut off from 10 s to 40 s, and a revocation returns at 13 s.
    fn check_calls(rule_seconds: u64, unconfirmed: &[NodeId], calls: impl IntoIterator<Item = Call>) -> CheckerVerdict {
        let revocation =
            CommandRevocation { key: REVOKED_KEY.into(), returned: 13 * SECOND, unconfirmed: unconfirmed.to_vec() };
        let cut_off = Some(CutOffResult { rule_seconds, cut: 10 * SECOND..40 * SECOND, revocations: vec![revocation] });

        let mut history = single_node_history(calls, Default::default());
        history.faults = vec![Fault { cut_off, ..fault_of_node_1(FaultClass::MinorityCutOff, 9_000..41_000) }];
        check(&history)
    }

    /// Adds `call` to a history that is valid.
    fn check_call(rule_seconds: u64, unconfirmed: &[NodeId], added: Call) -> CheckerVerdict {
        let refused_by_voter = Call { node: Some(2), ..call(REVOKED_KEY, 14_000, Outcome::Refused) };
        check_calls(rule_seconds, unconfirmed, [call(KEPT_KEY, 10_100, Outcome::Ok), refused_by_voter, added])
    }

    #[test]
    fn without_the_rule_a_learner_answers_only_within_allow_stale_ms() {
        assert_valid(&check_call(0, &[], call(KEPT_KEY, 11_990, Outcome::Ok)));
        assert_valid(&check_call(0, &[], call(KEPT_KEY, 12_010, Outcome::Failed)));
        assert_violation(&check_call(0, &[], call(KEPT_KEY, 12_010, Outcome::Ok)), "2.01 s after it was cut off");
        assert_violation(&check_call(0, &[], call(KEPT_KEY, 12_010, Outcome::Refused)), "the limit is 2.00 s");
    }

    #[test]
    fn with_the_rule_a_learner_answers_only_within_its_time() {
        assert_valid(&check_call(20, &[], call(KEPT_KEY, 29_990, Outcome::Ok)));
        assert_violation(&check_call(20, &[], call(KEPT_KEY, 30_010, Outcome::Ok)), "the limit is 20.00 s");
    }

    #[test]
    fn answer_of_a_voter_or_after_the_cut_is_not_old() {
        assert_valid(&check_call(0, &[], Call { node: Some(2), ..call(KEPT_KEY, 35_000, Outcome::Ok) }));
        assert_valid(&check_call(0, &[], call(KEPT_KEY, 39_995, Outcome::Ok)));
    }

    #[test]
    fn with_the_rule_no_call_fails_until_shortly_before_its_end() {
        assert_violation(&check_call(20, &[], call(KEPT_KEY, 12_000, Outcome::Failed)), "that the rule allows");
        assert_violation(&check_call(20, &[], call(KEPT_KEY, 24_990, Outcome::Failed)), "that the rule allows");
        assert_valid(&check_call(20, &[], call(KEPT_KEY, 25_010, Outcome::Failed)));
    }

    #[test]
    fn revocation_holds_on_each_node_that_its_warning_omits() {
        let late_use = || call(REVOKED_KEY, 13_010, Outcome::Ok);
        assert_violation(&check_call(20, &[], late_use()), "without a warning");
        assert_violation(&check_call(20, &[3], late_use()), "without a warning");
        assert_valid(&check_call(20, &[1], late_use()));
    }

    #[test]
    fn revocation_holds_from_its_return_until_the_recovery() {
        assert_valid(&check_call(20, &[], call(REVOKED_KEY, 12_995, Outcome::Ok)));
        assert_violation(&check_call(20, &[], call(REVOKED_KEY, 40_500, Outcome::Ok)), "without a warning");
        assert_valid(&check_call(20, &[], call(REVOKED_KEY, 40_995, Outcome::Ok)));
    }

    #[test]
    fn run_without_the_calls_to_judge_is_unknown() {
        assert_eq!(check_calls(20, &[], [call(KEPT_KEY, 10_100, Outcome::Ok)]).validity, Validity::Unknown);
        assert_eq!(check_calls(20, &[], [call(REVOKED_KEY, 14_000, Outcome::Failed)]).validity, Validity::Unknown);
    }
}
