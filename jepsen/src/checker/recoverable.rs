//! The checker `recoverable`: under the rule `rotate_after_backup`, a restore or a takeover loses no version that has encrypted.
//! Unlike `durable`, it also covers the ciphertexts that are newer than the recovered state.

use super::CheckerVerdict;
use crate::history::{ClientKind, History, Outcome};
use std::collections::BTreeSet;

pub fn check(history: &History) -> CheckerVerdict {
    let mut verdict = CheckerVerdict::default();
    let encryptions = history.calls_of(ClientKind::SafeRotation).filter(|call| call.outcome == Outcome::Ok);

    for (node, state) in history.final_nodes() {
        let lost = encryptions.clone().filter_map(|call| Some((call, state.undecryptable.get(&call.ciphertext)?)));
        if let Some((first, error)) = lost.clone().next() {
            verdict.add_violation(format!(
                "Node {node} cannot decrypt {} ciphertexts. The first is of version {} of the key {}, from {}: {error}",
                lost.count(),
                first.version,
                first.key,
                history.describe_time(first.ended),
            ));
        }
    }

    let at_risk = encryptions.clone().filter(|call| call.version > 1 && history.is_lost_by_recovery(call)).count();
    if at_risk == 0 {
        verdict.add_unknown("No rotated key has encrypted at a revision that a recovery lost.".into());
    }
    if history.final_nodes().next().is_none() {
        verdict.add_unknown("The final state was not read.".into());
    }

    let versions = BTreeSet::from_iter(encryptions.clone().map(|call| (&call.key, call.version))).len();
    verdict.summary =
        format!("{} ciphertexts of {versions} versions, {at_risk} at lost revisions", encryptions.count());
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::{Validity, fixtures::*};
    use crate::history::{Call, NodeState, Operation};

    /// `version` encrypts at revision 9.
    fn check_recovery(version: u32, kept_revision: u64, state: NodeState) -> CheckerVerdict {
        let call = successful_call(ClientKind::SafeRotation, Operation::Encrypt, 0);
        let mut history = single_node_history([Call { ciphertext: "c1".into(), version, revision: 9, ..call }], state);
        history.faults = vec![recovery_fault(kept_revision, 1_000..2_000)];
        check(&history)
    }

    #[test]
    fn ciphertext_newer_than_the_recovered_state_must_decrypt() {
        assert_valid(&check_recovery(2, 8, NodeState::default()));

        let undecryptable = [("c1".to_owned(), "lost".to_owned())].into();
        assert_violation(&check_recovery(2, 8, NodeState { undecryptable, ..Default::default() }), "version 2");
    }

    #[test]
    fn run_without_a_rotation_or_a_loss_is_unknown() {
        assert_eq!(check_recovery(1, 8, NodeState::default()).validity, Validity::Unknown);
        assert_eq!(check_recovery(2, 9, NodeState::default()).validity, Validity::Unknown);
    }
}
