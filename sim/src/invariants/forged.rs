//! Checks that no forged transaction is applied: it leaves no outcome and no record on any node.

use super::{Board, Invariant};
use claviger_core::name::{NodeId, TxnId};
use claviger_core::record::{RecordKey, View};
use claviger_core::txn::Outcome;
use claviger_ledger::LedgerView;
use parking_lot::Mutex;
use std::sync::Arc;

/// Remembers the forged transactions.
pub struct Forged {
    board: Arc<Board>,
    made_up: Mutex<Vec<(TxnId, RecordKey)>>,
    /// Transactions signed with a transaction key that the cluster has since rotated.
    outdated: Mutex<Vec<(TxnId, RecordKey)>>,
}

impl Forged {
    /// A checker that knows no forgeries yet.
    pub fn new(board: Arc<Board>) -> Self {
        Forged { board, made_up: Mutex::default(), outdated: Mutex::default() }
    }

    /// Registers a transaction that is signed with a rotated transaction key. It may be refused, but must not be
    /// accepted.
    pub fn outdated(&self, id: TxnId, record: RecordKey) {
        self.outdated.lock().push((id, record));
    }

    /// Registers a transaction that the attacker sends without the cluster's signature.
    pub fn made_up(&self, id: TxnId, record: RecordKey) {
        self.made_up.lock().push((id, record));
    }

    /// Checks that a node has applied none of them.
    pub fn look(&self, node: NodeId, view: &LedgerView, outcome: impl Fn(&TxnId) -> Option<Outcome>) {
        for (id, record) in &*self.made_up.lock() {
            self.found(node, id, outcome(id).is_some() || view.version(record) > 0);
        }
        for (id, record) in &*self.outdated.lock() {
            let accepted = matches!(outcome(id), Some(Outcome::Accepted(_)));
            self.found(node, id, accepted || view.version(record) > 0);
        }
    }

    fn found(&self, node: NodeId, id: &TxnId, found: bool) {
        self.board.expect(Invariant::Forged, !found, || format!("node {node} has applied the forged transaction {id}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::on_a_board;

    #[test]
    fn a_forgery_that_is_found_is_told() {
        on_a_board(|board| {
            let forged = Forged::new(board.clone());
            forged.found(NodeId(1), &TxnId([1; 16]), false);
            assert_eq!(board.broken(), []);
            forged.found(NodeId(1), &TxnId([1; 16]), true);
            assert_eq!(board.broken().len(), 1);
        });
    }
}
