//! Audit records that could not be written to the disk. They stay in memory until a write succeeds.

use super::merge_or_push;
use claviger_core::audit::{AuditRecord, OutcomeCode};
use claviger_core::error::UnavailableKind;
use claviger_core::name::TxnId;
use claviger_env::disk::DiskFailed;

/// Once this many audit records are waiting, further records of refused calls are dropped. All other records are still kept. They are
/// few, because the node refuses calls during an outage.
const UNWRITTEN_MAX: usize = 4_096;

/// A period in which the audit log cannot be written.
pub(super) struct Outage {
    /// The first error of the disk.
    pub error: DiskFailed,
    /// Audit records that still have to be written, in order.
    pub records: Vec<AuditRecord>,
}

impl Outage {
    pub fn new(error: DiskFailed, records: Vec<AuditRecord>) -> Self {
        Outage { error, records }
    }

    /// Queues an audit record. Records that differ only in time are merged into one record with a count.
    pub fn queue_unwritten_record(&mut self, record: AuditRecord) {
        let refused =
            record.outcome == OutcomeCode::Unavailable(UnavailableKind::AuditLogFull) || record.outcome.is_refusal();
        if !refused || self.records.len() < UNWRITTEN_MAX {
            merge_or_push(&mut self.records, record);
        }
    }

    /// Returns the ids of the transactions that the waiting audit records report as accepted.
    pub fn accepted_txns(&self) -> Vec<TxnId> {
        let is_accepted = |record: &&AuditRecord| record.outcome == OutcomeCode::Ok && record.intent.is_some();
        self.records.iter().filter(is_accepted).filter_map(|record| record.txn).collect()
    }
}
