//! The checker `durable`: every member has each acknowledged change at the end, and decrypts each ciphertext.

use super::CheckerVerdict;
use crate::history::{Call, History, NodeState, Outcome};
use std::collections::BTreeSet;

pub fn check(history: &History) -> CheckerVerdict {
    let mut verdict = CheckerVerdict::default();
    if history.final_state.nodes.is_empty() {
        verdict.add_unknown("The final state was not read.".into());
    }
    let kept = history.calls.iter().filter(|call| call.outcome == Outcome::Ok && !history.is_lost_by_recovery(call));
    let changes: Vec<&Call> = kept.clone().filter(|call| call.operation.is_change()).collect();
    let encryptions: Vec<&Call> = kept.filter(|call| !call.ciphertext.is_empty()).collect();
    for (node, state) in &history.final_state.nodes {
        let state = match state {
            Ok(state) => state,
            Err(error) => {
                verdict.add_unknown(format!("The final state of node {node} could not be read: {error}"));
                continue;
            }
        };
        let lost: Vec<_> = changes.iter().filter(|call| !has_change(state, call)).collect();
        if let Some(first) = lost.first() {
            verdict.add_violation(format!(
                "Node {node} lacks {} acknowledged changes of {} keys. The first is {:?} of {} with revision {}, at {}.",
                lost.len(),
                lost.iter().map(|call| &call.key).collect::<BTreeSet<_>>().len(),
                first.operation,
                first.key,
                first.revision,
                history.describe_time(first.ended),
            ));
        }
        let unreadable = encryptions.iter().filter_map(|call| Some((call, state.undecryptable.get(&call.ciphertext)?)));
        if let Some((first, error)) = unreadable.clone().next() {
            verdict.add_violation(format!(
                "Node {node} cannot decrypt {} ciphertexts. The first is of the key {}, from {}: {error}",
                unreadable.count(),
                first.key,
                history.describe_time(first.ended),
            ));
        }
    }
    for fault in &history.faults {
        for lost in &fault.lost_changes {
            verdict.add_violation(format!("After the fault at {}, {lost}.", history.describe_time(fault.began)));
        }
    }
    let nodes = history.final_nodes().count();
    verdict.summary = format!("{} changes and {} ciphertexts at {nodes} nodes", changes.len(), encryptions.len());
    verdict
}

/// True if the node has the key as the change left it, or a later state.
fn has_change(node: &NodeState, change: &Call) -> bool {
    let (Some(last), Some(acknowledged)) = (node.keys.get(&change.key), change.state) else { return false };
    *last == acknowledged || (last.revision > acknowledged.revision && last.primary >= acknowledged.primary)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::{Validity, fixtures::*};
    use crate::history::{ClientKind, KeyState, Operation};

    /// A key is created at revision 5, rotated at revision 9, and used.
    fn history_with_final_key(key: Option<KeyState>, decrypts: bool) -> History {
        let durable = |operation, began_ms| successful_call(ClientKind::Durable, operation, began_ms);
        let calls = [
            with_state(durable(Operation::CreateKey, 0), 1, 5),
            with_state(durable(Operation::RotateKey, 100), 2, 9),
            Call { ciphertext: "c1".into(), revision: 9, ..durable(Operation::Encrypt, 200) },
        ];
        let keys = key.map(|key| ("k".to_owned(), key)).into_iter().collect();
        let undecryptable = (!decrypts).then(|| ("c1".to_owned(), "bad_version".to_owned())).into_iter().collect();
        single_node_history(calls, NodeState { keys, undecryptable, ..Default::default() })
    }

    #[test]
    fn lost_key_version_or_ciphertext_is_invalid() {
        assert_valid(&check(&history_with_final_key(Some(key_state(2, 9)), true)));
        assert_violation(&check(&history_with_final_key(None, true)), "lacks 2 acknowledged changes");
        assert_violation(
            &check(&history_with_final_key(Some(key_state(1, 12)), true)),
            "RotateKey of k with revision 9",
        );
        assert_violation(&check(&history_with_final_key(Some(key_state(2, 9)), false)), "cannot decrypt 1 ciphertexts");
    }

    #[test]
    fn recovery_must_keep_changes_up_to_the_reported_revision() {
        let mut history = history_with_final_key(Some(key_state(1, 5)), false);
        history.faults = vec![recovery_fault(8, 1_000..2_000)];
        assert_valid(&check(&history));
        history.faults = vec![recovery_fault(9, 1_000..2_000)];
        assert_violation(&check(&history), "revision 9");
    }

    #[test]
    fn change_that_a_nemesis_found_undone_is_invalid() {
        let mut history = history_with_final_key(Some(key_state(2, 9)), true);
        history.faults = vec![recovery_fault(9, 1_000..2_000)];
        history.faults[0].lost_changes.push("node 1 encrypts".into());
        assert_violation(&check(&history), "node 1 encrypts");
    }

    #[test]
    fn unreadable_member_is_unknown() {
        let mut history = history_with_final_key(Some(key_state(2, 9)), true);
        history.final_state.nodes.insert(2, Err("sealed".into()));
        assert_eq!(check(&history).validity, Validity::Unknown);
    }
}
