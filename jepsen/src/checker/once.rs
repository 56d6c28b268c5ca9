//! The checker `once`: a repeated `request_id` makes one change, and always gets the same answer.

use super::{CheckerVerdict, group_by};
use crate::history::{Call, ClientKind, History, Outcome};
use crate::run_folder::FaultClass;
use std::collections::BTreeSet;

pub fn check(history: &History) -> CheckerVerdict {
    let mut verdict = CheckerVerdict::default();
    let rotations = history.calls_of(ClientKind::Once).filter(|call| call.request.is_some());
    let rotations = group_by(rotations, |call| &call.key).into_values().filter(|calls| !spans_a_day(history, calls));
    let rotations = rotations.flatten().collect::<Vec<_>>().into_iter();
    let answers = rotations.clone().filter(|call| call.outcome == Outcome::Ok && !history.is_lost_by_recovery(call));
    let describe = |call: &Call| {
        let (node, version) = (call.node.unwrap_or(0), call.state.map_or(0, |state| state.primary));
        format!("node {node} answered version {version} at {}", history.describe_time(call.ended))
    };
    let by_request = group_by(answers.clone(), |call| call.request);
    for calls in by_request.values() {
        let first = calls[0];
        if let Some(other) = calls.iter().find(|call| (call.state, call.revision) != (first.state, first.revision)) {
            let (key, first, other) = (&first.key, describe(first), describe(other));
            verdict.add_violation(format!("One request rotated {key} twice: {first}, and {other}."));
        }
    }
    for ((key, _), calls) in group_by(answers.clone(), |call| (&call.key, call.state.map(|state| state.primary))) {
        if let Some(other) = calls.iter().find(|call| call.request != calls[0].request) {
            let (first, other) = (describe(calls[0]), describe(other));
            verdict.add_violation(format!("Two requests made the same version of {key}: {first}, and {other}."));
        }
    }
    // This finds second rotations whose answers were lost.
    for (key, calls) in group_by(rotations, |call| &call.key) {
        let requests = calls.iter().map(|call| call.request).collect::<BTreeSet<_>>().len();
        let versions = history.final_nodes().filter_map(|(_, node)| node.keys.get(key)).map(|key| key.versions).max();
        if let Some(versions) = versions.filter(|versions| *versions as usize > requests + 1) {
            verdict.add_violation(format!("The key {key} has {versions} versions after only {requests} request ids."));
        }
    }
    verdict.summary = format!("{} answers to {} request ids", answers.count(), by_request.len());
    verdict
}

/// The cluster remembers a request for one day.
fn spans_a_day(history: &History, calls: &[&Call]) -> bool {
    let mut days = history.faults.iter().filter(|fault| fault.class == FaultClass::DayPasses);
    days.any(|day| calls.iter().any(|call| call.began < day.healed) && calls.iter().any(|call| call.ended > day.began))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::fixtures::*;
    use crate::history::{KeyState, NodeState, Operation};

    /// Each answer is a request id and the version that it made.
    fn check_with_answers(answers: &[(u32, u32)], final_version: u32) -> CheckerVerdict {
        let rotate = |&(request, version): &(u32, u32)| {
            let call = Call { request: Some(request), ..successful_call(ClientKind::Once, Operation::RotateKey, 0) };
            with_state(call, version, version.into())
        };
        let keys = [("k".to_owned(), key_state(final_version, 9))].into();
        check(&single_node_history(answers.iter().map(rotate), NodeState { keys, ..Default::default() }))
    }

    #[test]
    fn repetitions_with_the_same_answer_are_valid() {
        assert_valid(&check_with_answers(&[(1, 2), (1, 2), (2, 3), (1, 2)], 3));
    }

    #[test]
    fn second_effect_of_a_request_is_invalid() {
        assert_violation(&check_with_answers(&[(1, 2), (1, 3)], 2), "rotated k twice");
        assert_violation(&check_with_answers(&[(1, 2), (2, 3)], 4), "4 versions after only 2 request ids");
    }

    #[test]
    fn gap_in_version_numbers_is_valid() {
        let state = KeyState { versions: 2, ..key_state(10_001, 9) };
        let call =
            Call { request: Some(1), state: Some(state), ..successful_call(ClientKind::Once, Operation::RotateKey, 0) };

        let keys = [("k".to_owned(), state)].into();
        assert_valid(&check(&single_node_history([call], NodeState { keys, ..Default::default() })));
    }

    #[test]
    fn request_without_its_own_effect_is_invalid() {
        assert_violation(&check_with_answers(&[(1, 2), (2, 2)], 2), "the same version");
    }
}
