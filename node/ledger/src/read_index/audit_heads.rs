//! Finds the entries at the end of the log that key operations do not have to wait for.
//!
//! Each busy node commits an audit head every second. If reads waited for these entries, they would wait for this node's disk all the
//! time, although no key changes.

use crate::raft::Entry;
use crate::raft::log::RaftLog;
use crate::timers::SKIPPED_HEAD_AGE_MAX;
use claviger_core::codec::Canonical;
use claviger_core::record::Table;
use claviger_core::txn::{Effect, SignedBatch, Txn};
use openraft::entry::EntryPayload;
use parking_lot::Mutex;

/// Larger batches are not decoded. A batch that holds only an audit head, and deletes the audit records that the head covers, is always
/// smaller than this.
const BATCH_BYTES_MAX: usize = 64 << 10;

/// Counts the audit head entries at the end of the log. It caches the last log index and the count for it, because many rounds ask
/// about the same index.
#[derive(Default)]
pub(super) struct AuditHeadCounter(Mutex<(u64, u64)>);

impl AuditHeadCounter {
    /// Counts backwards from `committed` the consecutive recent entries that change only audit heads.
    pub fn count_entries_up_to(&self, committed: u64, log: &RaftLog) -> u64 {
        let (last_index, last_count) = *self.0.lock();
        let is_recent = |index: u64| log.entry_age(index) < SKIPPED_HEAD_AGE_MAX;
        if last_index == committed && (last_count == 0 || is_recent(committed + 1 - last_count)) {
            return last_count;
        }

        let is_skipped = |index: &u64| {
            is_recent(*index) && log.read_entry(*index).is_some_and(|entry| changes_only_audit_heads(&entry))
        };
        let count = (1..=committed).rev().take_while(is_skipped).count() as u64;

        *self.0.lock() = (committed, count);
        count
    }
}

fn changes_only_audit_heads(entry: &Entry) -> bool {
    match &entry.payload {
        EntryPayload::Blank => true,
        EntryPayload::Normal(proposal) if proposal.0.len() <= BATCH_BYTES_MAX => {
            SignedBatch::from_bytes(&proposal.0).is_ok_and(|signed| signed.batch.txns.iter().all(is_audit_head))
        }
        EntryPayload::Normal(_) | EntryPayload::Membership(_) => false,
    }
}

/// Returns true if the transaction only stores audit heads and deletes audit records. A head's transaction deletes the records that the
/// head covers.
fn is_audit_head(txn: &Txn) -> bool {
    txn.effect == Effect::Records
        && txn.puts.iter().all(|put| put.key.table == Table::AuditHead)
        && txn.deletes.iter().all(|key| key.table == Table::AuditRecord)
}
