//! Checks that no forged transaction is applied: it leaves no outcome and no record on any node.

use super::{Invariant, Violations};
use claviger_core::name::{NodeId, TxnId};
use claviger_core::record::{RecordKey, RecordView};
use claviger_core::txn::TxnOutcome;
use claviger_ledger::LedgerView;
use parking_lot::Mutex;
use std::sync::Arc;

/// Remembers the forged transactions.
pub struct ForgeryChecker {
    violations: Arc<Violations>,
    unsigned: Mutex<Vec<(TxnId, RecordKey)>>,
    /// Transactions signed with a transaction key that the cluster has since rotated.
    outdated: Mutex<Vec<(TxnId, RecordKey)>>,
}

impl ForgeryChecker {
    /// A checker that knows no forgeries yet.
    pub fn new(violations: Arc<Violations>) -> Self {
        ForgeryChecker { violations, unsigned: Mutex::default(), outdated: Mutex::default() }
    }

    /// Registers a transaction that is signed with a rotated transaction key. It may be refused, but must not be
    /// accepted.
    pub fn track_txn_signed_with_rotated_key(&self, id: TxnId, record: RecordKey) {
        self.outdated.lock().push((id, record));
    }

    /// Registers a transaction that the attacker sends without the cluster's signature.
    pub fn track_unsigned_txn(&self, id: TxnId, record: RecordKey) {
        self.unsigned.lock().push((id, record));
    }

    /// Checks that a node has applied none of them.
    pub fn check_node_applied_no_forgery(
        &self,
        node: NodeId,
        view: &LedgerView,
        outcome: impl Fn(&TxnId) -> Option<TxnOutcome>,
    ) {
        for (id, record) in &*self.unsigned.lock() {
            self.report_if_applied(node, id, outcome(id).is_some() || view.version(record) > 0);
        }
        for (id, record) in &*self.outdated.lock() {
            let accepted = matches!(outcome(id), Some(TxnOutcome::Accepted(_)));
            self.report_if_applied(node, id, accepted || view.version(record) > 0);
        }
    }

    fn report_if_applied(&self, node: NodeId, id: &TxnId, found: bool) {
        self.violations.report_unless(Invariant::NoForgery, !found, || {
            format!("node {node} has applied the forged transaction {id}")
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::run_with_empty_violations;

    #[test]
    fn applied_forgery_is_a_violation() {
        run_with_empty_violations(|violations| {
            let forged = ForgeryChecker::new(violations.clone());
            forged.report_if_applied(NodeId(1), &TxnId([1; 16]), false);
            assert_eq!(violations.to_vec(), []);
            forged.report_if_applied(NodeId(1), &TxnId([1; 16]), true);
            assert_eq!(violations.to_vec().len(), 1);
        });
    }
}
