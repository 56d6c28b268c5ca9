//! The checker `audit`: answers and audit records match one to one, every change has its record, and every log verifies.
//!
//! `SECURITY.md` allows one exception: a power cut may lose the records of the last 100 ms, but not the record of a change. A kill or a
//! full disk may lose nothing.

mod changes;
mod matching;

use super::CheckerVerdict;
use crate::history::History;

/// If fewer answers could be checked, the run says too little about the audit log.
const CHECKED_PERCENT_MIN: usize = 90;

pub fn check(history: &History) -> CheckerVerdict {
    let mut verdict = CheckerVerdict::default();
    for (node, log) in &history.final_state.audit_logs {
        for problem in &log.problems {
            verdict.add_violation(format!("The audit log of node {node} {problem}"));
        }
    }
    if history.final_state.audit_logs.is_empty() {
        verdict.add_unknown("The audit logs were not read.".into());
        return verdict;
    }
    let matching::Counts { answers, checked, records } = matching::check(history, &mut verdict);
    let changes = changes::check(history, &mut verdict);
    if checked * 100 < answers * CHECKED_PERCENT_MIN {
        verdict.add_unknown(format!("Only {checked} of {answers} answers could be compared with the audit logs."));
    }
    let logs = history.final_state.audit_logs.len();
    verdict.summary =
        format!("{checked} of {answers} answers, {records} recorded calls and {changes} changes, in {logs} logs");
    verdict
}

#[cfg(test)]
mod tests;
