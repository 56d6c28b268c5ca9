//! Checks that a restart takes back no record that a node reads without a leader: members, roles, slots, the keyring and audit heads.
//!
//! A crash may take the newest changes of sealed records from the state. The log still holds them, and no answer relies on a sealed
//! record without a read index.

use super::{Invariant, Violations};
use claviger_core::name::NodeId;
use claviger_core::record::{RecordKey, RecordView, Version};
use claviger_ledger::LedgerView;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The records of a node's state that are not sealed.
pub struct ClearRecords {
    applied_index: u64,
    versions: BTreeMap<RecordKey, Version>,
}

impl ClearRecords {
    pub fn read(view: &LedgerView) -> ClearRecords {
        let records = view.scan_all(None, usize::MAX).into_iter().filter(|(key, _)| !key.table.is_sealed());
        let versions = records.map(|(key, record)| (key, record.version)).collect();
        ClearRecords { applied_index: view.applied_position().index, versions }
    }
}

/// Compares each node's state at its start with the state at its last crash.
pub struct RestartChecker {
    violations: Arc<Violations>,
    at_crash: Mutex<BTreeMap<NodeId, ClearRecords>>,
}

impl RestartChecker {
    pub fn new(violations: Arc<Violations>) -> Self {
        RestartChecker { violations, at_crash: Mutex::default() }
    }

    pub fn record_crash(&self, node: NodeId, records: ClearRecords) {
        self.at_crash.lock().insert(node, records);
    }

    /// Forgets a node's crash, because a fault has changed its disk since.
    pub fn forget_node(&self, node: NodeId) {
        self.at_crash.lock().remove(&node);
    }

    pub fn check_start(&self, node: NodeId, now: &ClearRecords) {
        let Some(was) = self.at_crash.lock().remove(&node) else { return };
        let mut keys = was.versions.keys().chain(now.versions.keys());
        let changed = keys.find(|key| was.versions.get(key) != now.versions.get(key));
        let lost = changed.filter(|_| now.applied_index < was.applied_index).map(|key| key.table);
        self.violations.report_unless(Invariant::Durability, lost.is_none(), || {
            let (from, to) = (was.applied_index, now.applied_index);
            format!(
                "the restart of node {node} took back a change of {lost:?}: its state went from entry {from} to {to}"
            )
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::run_with_empty_violations;
    use claviger_core::record::Table;

    /// Each role is a number and a version. The node crashes at entry 10, with version 5 of role 1.
    fn count_violations(applied_index: u64, roles: &[(u64, Version)]) -> usize {
        let records = |applied_index, roles: &[(u64, Version)]| {
            let versions =
                roles.iter().map(|(role, version)| (RecordKey::from_number(Table::RoleBinding, *role), *version));
            ClearRecords { applied_index, versions: versions.collect() }
        };
        run_with_empty_violations(|violations| {
            let checker = RestartChecker::new(violations.clone());
            checker.record_crash(NodeId(1), records(10, &[(1, 5)]));
            checker.check_start(NodeId(1), &records(applied_index, roles));
            violations.to_vec().len()
        })
    }

    #[test]
    fn state_may_go_back_only_over_entries_that_change_no_clear_record() {
        assert_eq!(count_violations(8, &[(1, 5)]), 0);
        assert_eq!(count_violations(11, &[(1, 6)]), 0);
        assert_eq!(count_violations(8, &[(1, 4)]), 1, "an older role");
        assert_eq!(count_violations(8, &[]), 1, "a new role is gone");
        assert_eq!(count_violations(8, &[(1, 5), (2, 3)]), 1, "a deleted role is back");
    }
}
