//! Reports which nodes and periods an audit log search did not cover.

use crate::display::{format_timestamp, to_unix_ms};
use crate::failure::Failure;
use claviger_client::v1;
use claviger_core::time::UnixMs;
use std::collections::BTreeMap;

/// The nodes and periods that a search of the audit logs did not cover.
#[derive(Default)]
pub struct SearchGaps {
    /// A sentence about nodes that have left the cluster, if there are any.
    pub retired: Option<String>,
    /// Reasons why records of current members are missing. Empty if no records are missing.
    pub missing: Vec<String>,
    /// The start of each node's log, but only for the logs that begin later than the searched period does.
    pub late_starts: BTreeMap<u64, v1::AuditLogStart>,
    /// A sentence that names the nodes that did not report where their logs begin.
    pub unknown_starts: Option<String>,
}

impl SearchGaps {
    /// Fails if records of a member are missing.
    pub fn check_complete(&self) -> Result<(), Failure> {
        if self.missing.is_empty() {
            return Ok(());
        }
        Err(Failure::new(format!("this answer is incomplete: {}", self.missing.join("; ")))
            .with_next_step("name every member in --addr or CLAVIGER_ADDR; ask again when all of them answer"))
    }

    /// Returns notes about records that no member has any longer. Such gaps are not a failure, because operators routinely delete old
    /// records and replace nodes.
    pub fn notes(&self, since: UnixMs) -> Vec<String> {
        self.describe_cut_logs(since).chain(self.unknown_starts.clone()).chain(self.retired.clone()).collect()
    }

    /// Returns one sentence for each log that may have lost records written after `since`.
    pub fn describe_cut_logs(&self, since: UnixMs) -> impl Iterator<Item = String> {
        let later = self.late_starts.iter().filter(move |(_, start)| to_unix_ms(start.time.as_ref()) > since);
        later.filter_map(|(node, start)| describe_cut_log(*node, start))
    }
}

/// Returns a sentence that says that the oldest records of a node's log are missing. Returns None if the log still has its first
/// record.
pub fn describe_cut_log(node: u64, start: &v1::AuditLogStart) -> Option<String> {
    (start.number > 1).then(|| {
        format!(
            "the log of node {node} begins at {}, with record {}; earlier records are missing, because `keep_days` or \
             `keep_bytes` has deleted them or their audit-* files were moved or compressed",
            format_timestamp(start.time.as_ref()),
            start.number
        )
    })
}
