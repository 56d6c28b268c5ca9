//! Audit records that could not be written to the disk. They stay in memory until a write succeeds.

use super::gather;
use claviger_core::audit::{AuditRecord, OutcomeWord};
use claviger_core::error::UnavailableKind;
use claviger_core::name::TxnId;
use claviger_env::disk::DiskFailed;

/// Once this many audit records are waiting, the records of calls refused as `AuditLogFull` are dropped. All others are
/// still kept: there are few, as calls are refused.
const UNWRITTEN_MAX: usize = 4_096;

/// A period in which the audit log cannot be written.
pub(super) struct Outage {
    /// The first error of the disk.
    pub why: DiskFailed,
    /// Audit records that still have to be written, in order.
    pub pages: Vec<AuditRecord>,
}

impl Outage {
    pub fn begin(why: DiskFailed, pages: Vec<AuditRecord>) -> Self {
        Outage { why, pages }
    }

    /// Keeps one more audit record. Those that differ only in time become one with a count.
    pub fn keep(&mut self, page: AuditRecord) {
        let refused = page.outcome == OutcomeWord::Unavailable(UnavailableKind::AuditLogFull);
        if !refused || self.pages.len() < UNWRITTEN_MAX {
            gather(&mut self.pages, page);
        }
    }

    /// The accepted transactions whose outcome is in these audit records.
    pub fn closed(&self) -> Vec<TxnId> {
        let done = |page: &&AuditRecord| page.outcome == OutcomeWord::Ok && page.intent.is_some();
        self.pages.iter().filter(done).filter_map(|page| page.txn).collect()
    }
}
