//! Checks that all nodes have the same state at the same revision, across incarnations and snapshots.

use super::{Invariant, Violations};
use claviger_core::name::{Digest, NodeId};
use claviger_core::txn::Checkpoint;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Remembers every state that any node was in.
pub struct StateChecker {
    violations: Arc<Violations>,
    seen: Mutex<ObservedStates>,
}

#[derive(Default)]
struct ObservedStates {
    /// By log index: the first node that showed a state, and that state.
    by_index: BTreeMap<u64, (NodeId, Checkpoint)>,
    /// By revision: the first node that showed a shared hash, and that hash.
    by_revision: BTreeMap<u64, (NodeId, Digest)>,
    /// The newest state of each node, to skip repeats: nodes are checked more often than they change.
    newest: BTreeMap<NodeId, Checkpoint>,
}

impl StateChecker {
    /// A checker that has observed nothing yet.
    pub fn new(violations: Arc<Violations>) -> Self {
        StateChecker { violations, seen: Mutex::default() }
    }

    /// Compares a node's state with all that were observed at the same index or revision.
    pub fn check_state_agrees_with_all_seen(&self, node: NodeId, state: &Checkpoint) {
        let mut seen = self.seen.lock();
        if seen.newest.get(&node) == Some(state) {
            return;
        }
        seen.newest.insert(node, state.clone());
        let (first, was) = seen.by_index.entry(state.index).or_insert_with(|| (node, state.clone())).clone();
        let (other, shared) = *seen.by_revision.entry(state.revision).or_insert((node, state.shared));
        drop(seen);
        let good = was == *state && shared == state.shared;
        if !good || first != node || other != node {
            self.violations.report_unless(Invariant::StateAgreement, good, || match was == *state {
                false => format!("node {node} is in {state:?}, but node {first} was in {was:?}"),
                true => format!("node {node} is in {state:?}, but node {other} had {shared} at that revision"),
            });
        }
    }

    /// Checks the state from which a snapshot was saved.
    pub fn check_snapshot_matches_seen_state(&self, node: NodeId, revision: u64, shared: Digest) {
        let was = self.seen.lock().by_revision.get(&revision).copied();
        self.violations.report_unless(Invariant::StateAgreement, was.is_none_or(|(_, was)| was == shared), || {
            format!("node {node} has saved a state that no node was in at revision {revision}")
        });
    }

    /// Checks a node whose memory was corrupted after the entry `since`: it must agree with no later checkpoint.
    pub fn check_corrupted_node_disagrees(&self, node: NodeId, since: u64, agreed: Option<u64>) {
        self.violations.report_unless(Invariant::StateAgreement, agreed.is_none_or(|agreed| agreed <= since), || {
            format!("node {node} was corrupted after entry {since}, but agrees with a checkpoint of entry {agreed:?}")
        });
    }
}

#[cfg(test)]
mod tests {
    use super::super::run_with_empty_violations;
    use super::*;

    fn checkpoint(index: u64, revision: u64, shared: u8, local: u8) -> Checkpoint {
        Checkpoint { index, revision, shared: Digest([shared; 32]), local: Digest([local; 32]) }
    }

    /// The number of violations and of checks after these nodes showed these states.
    fn count_violations_and_checks(observations: &[(u64, Checkpoint)]) -> (usize, u64) {
        run_with_empty_violations(|violations| {
            let states = StateChecker::new(violations.clone());
            observations.iter().for_each(|(node, state)| states.check_state_agrees_with_all_seen(NodeId(*node), state));
            (violations.to_vec().len(), violations.check_counts().get(&Invariant::StateAgreement).copied().unwrap_or(0))
        })
    }

    #[test]
    fn diverging_replica_is_a_violation() {
        let honest = [
            (1, checkpoint(4, 2, 7, 7)),
            (1, checkpoint(4, 2, 7, 7)),
            (2, checkpoint(4, 2, 7, 7)),
            (2, checkpoint(5, 2, 7, 8)),
        ];
        assert_eq!(count_violations_and_checks(&honest), (0, 2));
        let wrong = [checkpoint(4, 2, 7, 9), checkpoint(4, 2, 9, 7), checkpoint(4, 3, 7, 7), checkpoint(6, 2, 9, 8)];
        for state in wrong {
            let observations: Vec<_> = honest.iter().cloned().chain([(3, state)]).collect();
            assert_eq!(count_violations_and_checks(&observations), (1, 3), "{observations:?}");
        }
        // A node must also agree with its own earlier states.
        assert_eq!(
            count_violations_and_checks(&[
                (1, checkpoint(4, 2, 7, 7)),
                (1, checkpoint(5, 3, 8, 8)),
                (1, checkpoint(4, 2, 6, 7))
            ]),
            (1, 1)
        );
    }

    #[test]
    fn corrupted_node_must_not_agree_with_later_checkpoints() {
        run_with_empty_violations(|violations| {
            let states = StateChecker::new(violations.clone());
            [None, Some(3), Some(7)]
                .into_iter()
                .for_each(|agreed| states.check_corrupted_node_disagrees(NodeId(2), 7, agreed));
            assert_eq!(violations.to_vec(), []);
            states.check_corrupted_node_disagrees(NodeId(2), 7, Some(8));
            assert_eq!(violations.to_vec()[0].invariant, Invariant::StateAgreement);
        });
    }
}
