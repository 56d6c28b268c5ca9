//! Checks that all nodes have the same state at the same revision, across incarnations and snapshots.

use super::{Board, Invariant};
use claviger_core::name::{Digest, NodeId};
use claviger_core::txn::Checkpoint;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Remembers every state that any node was in.
pub struct States {
    board: Arc<Board>,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    /// By log index: the first node that showed a state, and that state.
    by_index: BTreeMap<u64, (NodeId, Checkpoint)>,
    /// By revision: the first node that showed a shared hash, and that hash.
    by_sequence: BTreeMap<u64, (NodeId, Digest)>,
    /// The newest state of each node, to skip repeats: nodes are checked more often than they change.
    newest: BTreeMap<NodeId, Checkpoint>,
}

impl States {
    /// A checker that has observed nothing yet.
    pub fn new(board: Arc<Board>) -> Self {
        States { board, seen: Mutex::default() }
    }

    /// Compares a node's state with all that were observed at the same index or revision.
    pub fn observed(&self, node: NodeId, state: &Checkpoint) {
        let mut seen = self.seen.lock();
        if seen.newest.get(&node) == Some(state) {
            return;
        }
        seen.newest.insert(node, state.clone());
        let (first, was) = seen.by_index.entry(state.index).or_insert_with(|| (node, state.clone())).clone();
        let (other, shared) = *seen.by_sequence.entry(state.sequence).or_insert((node, state.shared));
        drop(seen);
        let good = was == *state && shared == state.shared;
        if !good || first != node || other != node {
            self.board.expect(Invariant::States, good, || match was == *state {
                false => format!("node {node} is in {state:?}, but node {first} was in {was:?}"),
                true => format!("node {node} is in {state:?}, but node {other} had {shared} at that revision"),
            });
        }
    }

    /// Checks the state from which a snapshot was saved.
    pub fn kept(&self, node: NodeId, sequence: u64, shared: Digest) {
        let was = self.seen.lock().by_sequence.get(&sequence).copied();
        self.board.expect(Invariant::States, was.is_none_or(|(_, was)| was == shared), || {
            format!("node {node} has saved a state that no node was in at revision {sequence}")
        });
    }

    /// Checks a node whose memory was corrupted after the entry `since`: it must agree with no later checkpoint.
    pub fn astray(&self, node: NodeId, since: u64, agreed: Option<u64>) {
        self.board.expect(Invariant::States, agreed.is_none_or(|agreed| agreed <= since), || {
            format!("node {node} was corrupted after entry {since}, but agrees with a checkpoint of entry {agreed:?}")
        });
    }
}

#[cfg(test)]
mod tests {
    use super::super::on_a_board;
    use super::*;

    fn state(index: u64, sequence: u64, shared: u8, local: u8) -> Checkpoint {
        Checkpoint { index, sequence, shared: Digest([shared; 32]), local: Digest([local; 32]) }
    }

    /// The number of violations and of checks after these nodes showed these states.
    fn after(looks: &[(u64, Checkpoint)]) -> (usize, u64) {
        on_a_board(|board| {
            let states = States::new(board.clone());
            looks.iter().for_each(|(node, state)| states.observed(NodeId(*node), state));
            (board.broken().len(), board.counts().get(&Invariant::States).copied().unwrap_or(0))
        })
    }

    #[test]
    fn replicas_agree_or_are_found_out() {
        let honest = [(1, state(4, 2, 7, 7)), (1, state(4, 2, 7, 7)), (2, state(4, 2, 7, 7)), (2, state(5, 2, 7, 8))];
        assert_eq!(after(&honest), (0, 2));
        let wrong = [state(4, 2, 7, 9), state(4, 2, 9, 7), state(4, 3, 7, 7), state(6, 2, 9, 8)];
        for state in wrong {
            let looks: Vec<_> = honest.iter().cloned().chain([(3, state)]).collect();
            assert_eq!(after(&looks), (1, 3), "{looks:?}");
        }
        // A node must also agree with its own earlier states.
        assert_eq!(after(&[(1, state(4, 2, 7, 7)), (1, state(5, 3, 8, 8)), (1, state(4, 2, 6, 7))]), (1, 1));
    }

    #[test]
    fn a_node_that_went_astray_agrees_with_nobody() {
        on_a_board(|board| {
            let states = States::new(board.clone());
            [None, Some(3), Some(7)].into_iter().for_each(|agreed| states.astray(NodeId(2), 7, agreed));
            assert_eq!(board.broken(), []);
            states.astray(NodeId(2), 7, Some(8));
            assert_eq!(board.broken()[0].invariant, Invariant::States);
        });
    }
}
