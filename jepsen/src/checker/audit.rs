//! The checker `audit`: each answer has its record, and each change that took effect has one with `ok`.
//!
//! The exceptions are those of `SECURITY.md` and `docs/audit.md`: a power cut may lose the last 100 ms, but no change; and the
//! log of a node leaves the cluster with that node. A kill loses nothing.

use super::{CheckerVerdict, group_by};
use crate::history::{Call, History, MILLISECOND, Operation, Outcome};
use crate::run_folder::{Nanos, NodeId};
use std::collections::{BTreeMap, BTreeSet};

const UNSYNCED_MAX: Nanos = 100 * MILLISECOND;

/// The fields that the audit record of an answer must have. `None` matches any value.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct RecordPattern<'a> {
    node: Option<NodeId>,
    operation: String,
    outcome: &'a str,
    key: Option<&'a str>,
    revision: Option<u64>,
}

pub fn check(history: &History) -> CheckerVerdict {
    let mut verdict = CheckerVerdict::default();
    let (answers, without_log) = check_answers(history, &mut verdict);
    let changes = check_changes(history, &mut verdict);
    let exempt = format!("{without_log} more answers were not checked, because a log was lost or may be short");
    verdict.summary = format!("{answers} answers and {changes} changes; {exempt}");
    verdict
}

/// Returns how many answers were checked, and how many were not.
fn check_answers(history: &History, verdict: &mut CheckerVerdict) -> (usize, usize) {
    let mut records: BTreeMap<RecordPattern<'_>, u64> = BTreeMap::new();
    for (node, state) in history.final_nodes() {
        for record in &state.audit {
            let (key, revision) = (Some(record.key.as_str()), Some(record.revision));
            for node in [Some(node), None] {
                for (key, revision) in [(key, revision), (key, None), (None, None)] {
                    let (operation, outcome) = (record.operation.clone(), record.outcome.as_str());
                    *records.entry(RecordPattern { node, operation, outcome, key, revision }).or_default() +=
                        record.count;
                }
            }
        }
    }
    let answers = history.calls.iter().filter(|call| matches!(call.outcome, Outcome::Ok | Outcome::Refused));
    let (exempt, checked): (Vec<&Call>, Vec<&Call>) =
        answers.partition(|call| may_be_in_lost_log(history, call) || may_be_unsynced(history, call));
    let mut missing = Vec::new();
    for &call in &checked {
        match records.get_mut(&record_pattern(call)) {
            Some(left) if *left > 0 => *left -= 1,
            _ => missing.push(call),
        }
    }
    for ((node, operation), calls) in group_by(missing.into_iter(), |call| (call.node, call.operation)) {
        verdict.add_violation(format!(
            "{} no record for {} answers to {operation:?}. One is on the key {}, with revision {}, at {}.",
            node.map_or("The audit logs have".into(), |node| format!("The audit log of node {node} has")),
            calls.len(),
            calls[0].key,
            calls[0].revision,
            history.describe_time(calls[0].ended),
        ));
    }
    (checked.len(), exempt.len())
}

fn record_pattern(call: &Call) -> RecordPattern<'_> {
    let (node, operation) = (call.node, format!("{:?}", call.operation));
    if call.outcome == Outcome::Refused {
        // The log cannot name a key that never existed.
        return RecordPattern { node, operation, outcome: &call.reason, key: None, revision: None };
    }
    let revision = Some(call.revision).filter(|revision| *revision != 0);
    RecordPattern { node, operation, outcome: "ok", key: Some(&call.key), revision }
}

/// Returns how many changes were checked.
fn check_changes(history: &History, verdict: &mut CheckerVerdict) -> usize {
    let records = history.final_nodes().flat_map(|(_, node)| &node.audit).filter(|record| record.outcome == "ok");
    let records = group_by(records, |record| (record.key.as_str(), record.operation.clone()));
    let mut checked = 0;
    for (key, calls) in group_by(history.calls.iter(), |call| call.key.as_str()) {
        let attempts = calls.iter().copied().filter(|call| matches!(call.outcome, Outcome::Ok | Outcome::Unknown));
        for (operation, attempts) in group_by(attempts.filter(|call| call.operation.is_change()), |call| call.operation)
        {
            let exempt = attempts.iter().filter(|call| may_be_in_lost_log(history, call)).count();
            let effects = count_effects(history, key, operation, &calls).saturating_sub(exempt);
            let recorded = records.get(&(key, format!("{operation:?}"))).into_iter().flatten();
            let recorded = recorded.map(|record| record.revision).collect::<BTreeSet<_>>().len();
            checked += effects;
            if recorded < effects {
                let suspect = attempts.iter().find(|call| call.outcome == Outcome::Unknown);
                let hint = |call: &&Call| format!(" One call had no answer at {}.", history.describe_time(call.ended));
                verdict.add_violation(format!(
                    "{operation:?} took effect on the key {key} {effects} times, but only {recorded} records say `ok`.{}",
                    suspect.map(hint).unwrap_or_default(),
                ));
            }
        }
    }
    checked
}

/// A lower bound on how often `operation` has changed the key, derived from all observed states of the key.
fn count_effects(history: &History, key: &str, operation: Operation, calls: &[&Call]) -> usize {
    let final_states = history.final_nodes().filter_map(|(_, node)| node.keys.get(key).copied());
    let states: Vec<_> = calls.iter().filter_map(|call| call.state).chain(final_states).collect();
    let attempts = calls.iter().filter(|call| call.operation == operation);
    match operation {
        Operation::CreateKey => usize::from(!states.is_empty()),
        Operation::RotateKey => states.iter().map(|state| state.primary.saturating_sub(1)).max().unwrap_or(0) as usize,
        Operation::UpdateKey => {
            let labels: BTreeSet<u32> = states.iter().map(|state| state.label).collect();
            attempts.filter(|call| labels.contains(&call.label)).count()
        }
        _ => {
            attempts.filter(|call| call.outcome == Outcome::Ok).map(|call| call.revision).collect::<BTreeSet<_>>().len()
        }
    }
}

/// True if the node that got the call may be one whose log could not be read at the end.
fn may_be_in_lost_log(history: &History, call: &Call) -> bool {
    let nodes = &history.final_state.nodes;
    match call.node {
        Some(node) => !matches!(nodes.get(&node), Some(Ok(_))),
        None => {
            let mut later_faults =
                history.faults.iter().filter(|fault| fault.recovered.is_none_or(|end| call.began < end));
            nodes.is_empty()
                || nodes.values().any(Result::is_err)
                || later_faults.any(|fault| !fault.retired.is_empty())
        }
    }
}

fn may_be_unsynced(history: &History, call: &Call) -> bool {
    history.faults.iter().any(|fault| {
        let hits_node = fault.disks.iter().any(|disk| call.node.is_none_or(|node| node == *disk));
        hits_node && fault.began <= call.ended + UNSYNCED_MAX && call.began <= fault.healed
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::fixtures::*;
    use crate::history::{ClientKind, NodeState, ObservedAuditRecord};
    use crate::run_folder::{Fault, FaultClass};

    fn audit_record(operation: &str, outcome: &str, count: u64) -> ObservedAuditRecord {
        ObservedAuditRecord {
            operation: operation.into(),
            outcome: outcome.into(),
            key: "k".into(),
            revision: 7,
            count,
        }
    }

    fn history_with_two_encryptions(recorded: u64) -> History {
        let encrypt =
            |began_ms| Call { revision: 7, ..successful_call(ClientKind::Probe, Operation::Encrypt, began_ms) };
        let audit = vec![audit_record("Encrypt", "ok", recorded)];
        single_node_history([encrypt(0), encrypt(1_000)], NodeState { audit, ..Default::default() })
    }

    #[test]
    fn answer_without_its_own_record_is_invalid() {
        assert_valid(&check(&history_with_two_encryptions(2)));
        assert_violation(&check(&history_with_two_encryptions(1)), "node 1 has no record for 1 answers to Encrypt");
    }

    #[test]
    fn power_cut_may_lose_last_100_ms_of_records_but_kill_may_not() {
        let with_fault = |disks, began_ms| {
            let mut history = history_with_two_encryptions(1);
            history.faults.push(Fault { disks, ..fault_of_node_1(FaultClass::MinorityKilled, began_ms..5_000) });
            check(&history)
        };
        assert_valid(&with_fault(vec![1], 1_100));
        assert_violation(&with_fault(vec![1], 1_200), "no record");
        assert_violation(&with_fault(vec![], 1_100), "no record");
    }

    #[test]
    fn unanswered_change_that_took_effect_needs_a_record_with_ok() {
        let with_outcome = |outcome| {
            let rotate =
                Call { outcome: Outcome::Unknown, ..successful_call(ClientKind::Once, Operation::RotateKey, 0) };
            let (keys, audit) =
                ([("k".to_owned(), key_state(2, 7))].into(), vec![audit_record("RotateKey", outcome, 1)]);
            check(&single_node_history([rotate], NodeState { keys, audit, ..Default::default() }))
        };
        assert_valid(&with_outcome("ok"));
        assert_violation(&with_outcome("deadline"), "RotateKey took effect on the key k 1 times");
    }
}
