//! Tracks resolved intents until they can be removed from the ledger. An intent is resolved once its outcome is in the audit log, and
//! can be removed once a signed head covers that outcome.

use claviger_core::audit::SignedHead;
use claviger_core::keyring::Keyring;
use claviger_core::name::{Digest, TxnId};
use claviger_core::record::RecordKey;
use std::collections::{BTreeSet, VecDeque};

/// Maximum number of resolved intents that wait for a signed head.
const RESOLVED_INTENTS_MAX: usize = 65_536;

/// An audit record that was stored with a transaction, and whose outcome is now in the audit log.
pub(crate) enum ResolvedIntent {
    /// The intent was stored with this transaction.
    ByTxn(TxnId),
    /// The intent is stored under this key in the ledger.
    ByRecordKey(RecordKey),
}

impl ResolvedIntent {
    pub(crate) fn record_key(&self, keyring: &Keyring) -> RecordKey {
        match self {
            ResolvedIntent::ByTxn(txn) => keyring.record_key_of_audit_record(&txn.0),
            ResolvedIntent::ByRecordKey(record_key) => *record_key,
        }
    }
}

/// Resolved intents that wait until a signed head covers their outcomes. Then they are removed from the ledger.
#[derive(Default)]
pub(crate) struct ResolvedIntents {
    pub intents: VecDeque<ResolvedIntent>,
    /// A signed head that could not be stored yet.
    pub head: Option<SignedHead>,
    /// Hashes of the intents that this process has proposed. They are kept until the leftover intents of earlier processes are resolved.
    pub own: BTreeSet<Digest>,
    pub are_leftovers_resolved: bool,
}

impl ResolvedIntents {
    /// Marks an intent whose outcome this process logs itself, so that the search for leftover intents skips it.
    pub(crate) fn note_own_intent(&mut self, intent: Digest) {
        if !self.are_leftovers_resolved && self.own.len() < RESOLVED_INTENTS_MAX {
            self.own.insert(intent);
        }
    }

    /// Adds an intent. If the queue is full, the oldest intent is dropped from it. A dropped intent stays in the ledger until the node
    /// is next unsealed.
    pub(crate) fn add(&mut self, intent: ResolvedIntent) {
        if self.intents.len() == RESOLVED_INTENTS_MAX {
            self.intents.pop_front();
        }
        self.intents.push_back(intent);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.intents.is_empty()
    }

    pub(crate) fn take_oldest(&mut self, count: usize) -> Vec<ResolvedIntent> {
        let count = count.min(self.intents.len());
        self.intents.drain(..count).collect()
    }

    pub(crate) fn put_back_unstored_intents_and_head(
        &mut self,
        intents: Vec<ResolvedIntent>,
        head: Option<SignedHead>,
    ) {
        self.head = head;
        for intent in intents.into_iter().rev() {
            self.intents.push_front(intent);
        }
    }
}
