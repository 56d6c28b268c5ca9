//! Remembers the outcome of each transaction for as long as a caller may still ask for it.

use claviger_core::name::TxnId;
use claviger_core::txn::TxnOutcome;
use std::collections::VecDeque;
use std::collections::btree_map::{BTreeMap, Entry};

#[derive(Clone, Default)]
pub(super) struct TxnOutcomes {
    by_id: BTreeMap<TxnId, TxnOutcome>,
    /// The transaction ids, ordered by the `txn_count` at which each outcome was decided.
    by_txn_count: VecDeque<(u64, TxnId)>,
}

pub(super) struct DecidedTxn {
    pub txn_count: u64,
    pub id: TxnId,
    pub outcome: TxnOutcome,
}

impl TxnOutcomes {
    pub fn find(&self, id: &TxnId) -> Option<&TxnOutcome> {
        self.by_id.get(id)
    }

    /// Remembers an outcome. Returns false, and changes nothing, if this id already has one.
    #[must_use]
    pub fn insert(&mut self, txn_count: u64, id: TxnId, outcome: TxnOutcome) -> bool {
        let Entry::Vacant(entry) = self.by_id.entry(id) else { return false };

        entry.insert(outcome);
        self.by_txn_count.push_back((txn_count, id));
        true
    }

    /// Removes the oldest outcome if it was decided before `horizon`.
    pub fn pop_oldest_if_before(&mut self, horizon: u64) -> Option<DecidedTxn> {
        let (txn_count, id) = *self.by_txn_count.front().filter(|(txn_count, _)| *txn_count < horizon)?;
        self.by_txn_count.pop_front();

        let outcome = self.by_id.remove(&id).expect("both maps hold the same ids");
        Some(DecidedTxn { txn_count, id, outcome })
    }
}
