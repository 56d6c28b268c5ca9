//! Computes the revision that would result from log entries, without applying them to the replica's state.

use super::{AppliedState, StateMachine, VersionIndex, VoterSets};
use bytes::Bytes;
use claviger_core::codec::Canonical;
use claviger_core::txn::{Precondition, SignedBatch};
use claviger_env::disk;
use std::collections::VecDeque;
use std::sync::Arc;

/// A log entry that is not applied yet.
pub(crate) enum UnappliedEntry {
    /// A batch and its log index.
    Batch(u64, Bytes),
    Membership(VoterSets),
}

impl StateMachine {
    /// Returns the revision and cluster time that would result from these entries. An entry that was already applied in the meantime
    /// has no second effect, because the outcomes of its transactions are remembered.
    pub fn preview_applied_state(&self, entries: Vec<UnappliedEntry>) -> AppliedState {
        let mut copy = self.copy_for_entries(&entries);
        for entry in entries {
            match entry {
                // The copy remembers no states, so it skips checkpoints and cannot diverge.
                UnappliedEntry::Batch(index, bytes) => _ = copy.apply_entry(index, &bytes, &mut disk::Batch::default()),
                UnappliedEntry::Membership(voter_sets) => copy.set_voter_sets(voter_sets),
            }
        }
        copy.applied_state
    }

    /// Copies only the records that the entries rely on, because a state may have millions of records. The copy's hashes are
    /// meaningless.
    fn copy_for_entries(&self, entries: &[UnappliedEntry]) -> StateMachine {
        let batches = entries.iter().filter_map(|entry| match entry {
            UnappliedEntry::Batch(_, bytes) => SignedBatch::from_bytes(bytes).ok(),
            UnappliedEntry::Membership(_) => None,
        });

        let index = VersionIndex::default();
        // The preconditions name every record that is needed: a transaction is accepted only if it has a precondition for each record
        // that it writes.
        for precondition in batches.flat_map(|signed| signed.batch.txns).flat_map(|txn| txn.preconditions) {
            if let Precondition::Exact(key, _) = precondition
                && let Some(slot) = self.index.slot(&key)
            {
                index.set(key, slot);
            }
        }

        StateMachine {
            pinned_lineage: self.pinned_lineage,
            applied_state: self.applied_state,
            index: Arc::new(index),
            collections: self.collections.clone(),
            tombstones: self.tombstones.clone(),
            outcomes: self.outcomes.clone(),
            chain: self.chain.clone(),
            feature_level: self.feature_level,
            hashes: self.hashes.clone(),
            recent: VecDeque::new(),
            verification: self.verification,
            voter_sets: self.voter_sets.clone(),
        }
    }
}
