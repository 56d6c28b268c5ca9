//! What the report keeps of the audit records of its period. It reads them once, oldest first.

use crate::audit::search::RIGHTS_OPERATIONS;
use crate::display::{is_refusal_outcome, to_unix_ms};
use claviger_client::v1;
use claviger_core::policy::Operation;
use claviger_core::time::UnixMs;
use std::collections::{BTreeMap, BTreeSet};

/// `audit search --rights` leaves these out, because nodes of older releases refuse a search for them.
pub const SECURITY_KEY_CHANGES: [Operation; 4] = [
    Operation::AddSecurityKey,
    Operation::RemoveSecurityKey,
    Operation::ReplaceSecurityKeys,
    Operation::SetSecurityKeyPolicy,
];

#[derive(Default)]
pub struct AuditActivity {
    /// Identities that made a call which succeeded, or whose rights were set.
    pub active: BTreeSet<String>,
    /// The changes of rights that succeeded. A call that changes several has a record for each.
    pub rights: Vec<v1::AuditPage>,
    /// By caller and outcome: how many calls, and when the last one was.
    pub refusals: BTreeMap<(String, String), (u64, UnixMs)>,
    pub last_snapshot: Option<v1::AuditPage>,
}

impl AuditActivity {
    pub fn add_record(&mut self, record: &v1::AuditPage) {
        if is_refusal_outcome(&record.outcome) {
            let (count, last) = self.refusals.entry((record.caller.clone(), record.outcome.clone())).or_default();
            (*count, *last) = (*count + record.count, to_unix_ms(record.time.as_ref()));
        }
        if record.outcome != "ok" {
            return;
        }
        if !self.active.contains(&record.caller) {
            self.active.insert(record.caller.clone());
        }
        if RIGHTS_OPERATIONS.iter().chain(&SECURITY_KEY_CHANGES).any(|operation| operation.as_str() == record.operation)
        {
            self.active.insert(record.resource_name.clone());
            self.rights.push(record.clone());
        }
        if record.operation == Operation::SaveSnapshot.as_str() {
            self.last_snapshot = Some(record.clone());
        }
    }
}
