//! Checks that each change which took effect has a record with the outcome `ok`, even if its caller got no answer, and that no log has
//! that record twice.

use crate::checker::{CheckerVerdict, group_by};
use crate::history::{Call, History, ObservedAuditRecord, Operation, Outcome};
use std::collections::BTreeSet;

/// Returns how many changes were checked.
pub fn check(history: &History, verdict: &mut CheckerVerdict) -> usize {
    let records = history.audit_records().filter(|(_, record)| record.outcome == "ok" && !record.intent.is_empty());
    for ((node, _), same) in group_by(records.clone(), |(node, record)| (*node, &record.intent)) {
        if same.iter().map(|(_, record)| record.count).sum::<u64>() > 1 {
            let ObservedAuditRecord { number, operation, key, .. } = same[0].1;
            verdict.add_violation(format!(
                "Node {node} logged one {operation:?} of {key} twice, first as record {number}."
            ));
        }
    }
    let records = group_by(records.map(|(_, record)| record), |record| (record.key.as_str(), record.operation));
    let mut checked = 0;
    for (key, calls) in group_by(history.calls.iter(), |call| call.key.as_str()) {
        let attempts = calls.iter().copied().filter(|call| matches!(call.outcome, Outcome::Ok | Outcome::Unknown));
        for (operation, attempts) in group_by(attempts.filter(|call| call.operation.is_change()), |call| call.operation)
        {
            let exempt = attempts.iter().filter(|call| may_be_lost_with_its_record(history, call)).count();
            let effects = count_effects(history, key, operation, &calls).saturating_sub(exempt);
            let recorded = records.get(&(key, operation)).into_iter().flatten();
            let recorded = recorded.map(|record| &record.intent).collect::<BTreeSet<_>>().len();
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
        Operation::RotateKey => states.iter().map(|state| state.versions.saturating_sub(1)).max().unwrap_or(0) as usize,
        Operation::UpdateKey => {
            let labels: BTreeSet<u32> = states.iter().map(|state| state.label).collect();
            attempts.filter(|call| labels.contains(&call.label)).count()
        }
        _ => {
            attempts.filter(|call| call.outcome == Outcome::Ok).map(|call| call.revision).collect::<BTreeSet<_>>().len()
        }
    }
}

/// A recovery may drop a change that its node had not logged yet. The copy of the record in the state is then gone too.
fn may_be_lost_with_its_record(history: &History, call: &Call) -> bool {
    let during_recovery =
        history.recovery().is_some_and(|(fault, _)| fault.began <= call.ended && call.began < fault.healed);
    during_recovery && call.outcome == Outcome::Unknown
}
