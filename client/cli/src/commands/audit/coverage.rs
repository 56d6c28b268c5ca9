//! Says which nodes and times an answer from the audit logs does not cover.

use crate::display::{format_timestamp, to_unix_ms};
use crate::failure::Failure;
use claviger_client::v1;
use claviger_core::time::UnixMs;
use std::collections::BTreeMap;

/// What a search has not covered.
#[derive(Default)]
pub struct SearchGaps {
    /// A sentence about nodes that have left the cluster, if there are any.
    pub retired: Option<String>,
    /// Why records of present members are missing; empty if none are.
    pub missing: Vec<String>,
    /// By node, the logs that begin later than the searched period.
    pub late_starts: BTreeMap<u64, v1::AuditLogStart>,
    /// A sentence about nodes that do not say where their logs begin.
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

    /// Sentences about the records that no member has. They are no failure, because retention and the replacement of nodes are routine.
    pub fn notes(&self, since: UnixMs) -> Vec<String> {
        self.describe_cut_logs(since).chain(self.unknown_starts.clone()).chain(self.retired.clone()).collect()
    }

    /// One sentence for each log that may have lost records from `since` on.
    pub fn describe_cut_logs(&self, since: UnixMs) -> impl Iterator<Item = String> {
        let later = self.late_starts.iter().filter(move |(_, start)| to_unix_ms(start.time.as_ref()) > since);
        later.filter_map(|(node, start)| describe_cut_log(*node, start))
    }
}

/// None if the log still has its first record.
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
