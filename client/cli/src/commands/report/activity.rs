//! Summarizes the audit records of the report's period. The records are read once, oldest first.

use crate::commands::audit::search::is_idle_refresh;
use crate::commands::checks::backups::BackupHistory;
use crate::display::{is_refusal_outcome, to_unix_ms};
use crate::rights::resource_covers;
use claviger_client::v1;
use claviger_core::policy::AuditCategory;
use claviger_core::time::UnixMs;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct AuditActivity {
    /// Identities that made a call which succeeded.
    pub callers: BTreeSet<String>,
    /// Identities and patterns whose rights were changed.
    pub changed_grantees: BTreeSet<String>,
    /// The successful changes of rights. A call that changes several rights has one record per right.
    pub rights: Vec<v1::AuditPage>,
    /// The refused calls, grouped by caller and outcome.
    pub refusals: BTreeMap<(String, String), RefusalCount>,
    pub backups: BackupHistory,
}

#[derive(Default)]
pub struct RefusalCount {
    pub calls: u64,
    pub last_time: UnixMs,
}

impl AuditActivity {
    /// Returns true if the grantee made a call, or if its rights were changed. For a pattern, a call by any matching workload counts.
    pub fn is_active(&self, grantee: &str) -> bool {
        // In sorted order, the workloads that match a pattern come directly after the pattern's prefix (its text without the `*`).
        let next_caller = self.callers.range(grantee.trim_end_matches('*').to_owned()..).next();
        self.changed_grantees.contains(grantee) || next_caller.is_some_and(|caller| resource_covers(grantee, caller))
    }

    pub fn add_record(&mut self, record: &v1::AuditPage) {
        if is_refusal_outcome(&record.outcome) {
            let count = self.refusals.entry((record.caller.clone(), record.outcome.clone())).or_default();
            count.calls += record.count;
            count.last_time = to_unix_ms(record.time.as_ref());
        }
        if record.outcome != "ok" {
            return;
        }

        if !self.callers.contains(&record.caller) {
            self.callers.insert(record.caller.clone());
        }
        if AuditCategory::of_name(&record.operation).changes_access() && !is_idle_refresh(record) {
            self.changed_grantees.insert(record.resource_name.clone());
            self.rights.push(record.clone());
        }
        self.backups.add_record(record);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_is_active_if_a_workload_below_it_has_called() {
        let mut activity = AuditActivity::default();
        for caller in ["spiffe://d/ns/hr-old/sa/api", "spiffe://d/ns/shop/sa/api"] {
            activity.add_record(&v1::AuditPage { caller: caller.into(), outcome: "ok".into(), ..Default::default() });
        }
        let is_active = |path: &str| activity.is_active(&format!("spiffe://d/ns/{path}"));
        assert!(is_active("shop/*") && is_active("shop/sa/api"));
        assert!(!is_active("hr/*") && !is_active("shop/sa/ap"));
    }
}
