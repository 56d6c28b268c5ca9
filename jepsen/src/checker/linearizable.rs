//! The checker `linearizable`: the calls on one key have one order. `sim/checker` and Porcupine both search for it.

use super::{CheckerVerdict, Validity, group_by};
use crate::history::{Call, ClientKind, History, KeyState, MILLISECOND, Operation, Outcome};
use crate::run_folder::Nanos;
use claviger_checker::{KeyChange, KeyModel, KeyOp, KeyRefusal};
use claviger_harness::{ErrorContext, HarnessError, Result};
use std::collections::BTreeMap;
use std::io::{Seek, Write};
use std::process::Command;

/// For one key. The search then ends as unknown.
const SEARCH_STEPS_MAX: u64 = 5_000_000;

pub fn check(history: &History) -> CheckerVerdict {
    let mut verdict = CheckerVerdict::default();
    let keys = register_calls_by_key(history);
    let porcupine = run_porcupine(&keys).unwrap_or_else(|error| {
        verdict.add_unknown(format!("Porcupine did not run: {error}"));
        BTreeMap::new()
    });
    for (key, calls) in &keys {
        let (ours, theirs) = (search_linearization(calls), porcupine.get(*key).copied());
        match (ours, theirs) {
            (Validity::Invalid, Some(Validity::Valid)) | (Validity::Valid, Some(Validity::Invalid)) => {
                let results = format!("sim/checker says {ours:?}, and Porcupine does not");
                verdict.add_violation(format!("The checkers disagree about the key {key}: {results}."));
            }
            (Validity::Invalid, _) => verdict.add_violation(explain_violation(history, key, calls)),
            (_, Some(Validity::Invalid)) => {
                verdict.add_violation(format!("Porcupine finds no order for the key {key}."))
            }
            (Validity::Unknown, _) | (_, Some(Validity::Unknown)) => {
                verdict.add_unknown(format!("The search for an order of the key {key} ran out of time."));
            }
            (Validity::Valid, _) => {}
        }
    }
    let calls = keys.values().flatten();
    let unknown = calls.clone().filter(|call| call.outcome == Outcome::Unknown).count();
    verdict.summary = format!("{} calls on {} keys, {unknown} of unknown outcome", calls.count(), keys.len());
    verdict
}

/// The calls that both searches get, by key.
fn register_calls_by_key(history: &History) -> BTreeMap<&str, Vec<Call>> {
    let calls = history.calls_of(ClientKind::Register).filter(|call| call.outcome != Outcome::Failed);
    let prepare = |calls: Vec<&Call>| {
        // A stale read may take effect that much before it began.
        let backdate = |call: &Call| call.began.saturating_sub(u64::from(call.allow_stale_ms) * MILLISECOND);
        let prepared: Vec<Call> = calls.iter().map(|call| Call { began: backdate(call), ..(*call).clone() }).collect();
        match history.recovery() {
            // A recovery may lose the last changes of a key. `durable` checks which ones.
            Some((fault, _)) if calls.iter().any(|call| call.began < fault.healed) => {
                calls_as_known_at(&prepared, fault.began)
            }
            _ => prepared,
        }
    };
    group_by(calls, |call| call.key.as_str()).into_iter().map(|(key, calls)| (key, prepare(calls))).collect()
}

/// The history as it was known at `time`.
fn calls_as_known_at(calls: &[Call], time: Nanos) -> Vec<Call> {
    let known = |call: &Call| match call.ended <= time {
        true => Some(call.clone()),
        false => call.operation.is_change().then(|| Call { outcome: Outcome::Unknown, ..call.clone() }),
    };
    calls.iter().filter(|call| call.began <= time).filter_map(known).collect()
}

fn search_linearization(calls: &[Call]) -> Validity {
    let convert = |call: &Call| {
        let ended = (call.outcome != Outcome::Unknown).then_some(call.ended);
        Some(claviger_checker::HistoryCall { key: 0, began: call.began, ended, op: to_key_op(call)? })
    };
    let Some(steps) = calls.iter().map(convert).collect::<Option<Vec<_>>>() else { return Validity::Invalid };
    match claviger_checker::check_linearizable(&steps, SEARCH_STEPS_MAX) {
        claviger_checker::Linearizability::Linearizable => Validity::Valid,
        claviger_checker::Linearizability::Violated { .. } => Validity::Invalid,
        claviger_checker::Linearizability::GaveUp { .. } => Validity::Unknown,
    }
}

/// `None` for an answer that no state of a key explains.
fn to_key_op(call: &Call) -> Option<KeyOp> {
    let change = match call.operation {
        Operation::CreateKey => Some(KeyChange::Create(call.label)),
        Operation::UpdateKey => Some(KeyChange::Relabel(call.label)),
        Operation::EnableKey => Some(KeyChange::Enable),
        Operation::DisableKey => Some(KeyChange::Disable),
        Operation::RotateKey => Some(KeyChange::Rotate),
        Operation::Encrypt | Operation::GetKey | Operation::ExportObject | Operation::DestroyKeyVersion => None,
    };
    let facts = call.state.map(|KeyState { enabled, primary, label, .. }| KeyModel { enabled, primary, label });
    Some(match (call.outcome, call.reason.as_str(), change) {
        (Outcome::Unknown, _, change) => KeyOp::Unknown(change?),
        (Outcome::Refused, "not_found", _) => KeyOp::Refused(KeyRefusal::NotFound),
        (Outcome::Refused, "already_exists", _) => KeyOp::Refused(KeyRefusal::Exists),
        (Outcome::Refused, "disabled", _) => KeyOp::Refused(KeyRefusal::Disabled),
        (Outcome::Refused | Outcome::Failed, ..) => return None,
        (Outcome::Ok, _, Some(change)) => KeyOp::Changed(change, facts?),
        (Outcome::Ok, ..) if call.operation == Operation::Encrypt => KeyOp::Encrypted(call.version),
        (Outcome::Ok, ..) => KeyOp::Read(facts?),
    })
}

/// Names the first answer that fits no order, and the newest change that was acknowledged before that call.
fn explain_violation(history: &History, key: &str, calls: &[Call]) -> String {
    let mut answers: Vec<&Call> = calls.iter().filter(|call| call.outcome != Outcome::Unknown).collect();
    answers.sort_by_key(|call| call.ended);
    let first_wrong = answers
        .partition_point(|call| search_linearization(&calls_as_known_at(calls, call.ended)) != Validity::Invalid);
    let Some(wrong) = answers.get(first_wrong) else { return format!("The calls on the key {key} have no order.") };
    let changes = answers.iter().filter(|call| call.operation.is_change() && call.outcome == Outcome::Ok);
    let before = changes.filter(|call| call.ended < wrong.began).max_by_key(|call| call.revision);
    format!(
        "The calls on the key {key} have no order: at {}, {}.{}",
        history.describe_time(wrong.ended),
        describe_answer(wrong),
        before.map_or(String::new(), |call| format!(
            " At {}, {}.",
            history.format_time(call.ended),
            describe_answer(call)
        )),
    )
}

fn describe_answer(call: &Call) -> String {
    let answer = match call.state {
        Some(KeyState { enabled, primary, label, .. }) => {
            format!("{}, version {primary}, label {label}", if enabled { "enabled" } else { "disabled" })
        }
        None if call.outcome == Outcome::Ok => format!("version {}", call.version),
        None => call.reason.clone(),
    };
    let stale = if call.allow_stale_ms > 0 { "a stale " } else { "" };
    format!("node {} answered {stale}{:?} with \"{answer}\"", call.node.unwrap_or(0), call.operation)
}

fn run_porcupine(keys: &BTreeMap<&str, Vec<Call>>) -> Result<BTreeMap<String, Validity>> {
    let mut input = tempfile::tempfile()?;
    input.write_all(&serde_json::to_vec(keys)?)?;
    input.rewind()?;
    let mut go = Command::new("go");
    go.args(["run", "."]).current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/porcupine")).stdin(input);
    let output = go.output().context("go")?;
    if !output.status.success() {
        return Err(HarnessError::new(String::from_utf8_lossy(&output.stderr).trim()));
    }
    let results: BTreeMap<String, String> = serde_json::from_slice(&output.stdout)?;
    let validity = |key: &str| match results.get(key).map(String::as_str) {
        Some("Ok") => Validity::Valid,
        Some("Illegal") => Validity::Invalid,
        _ => Validity::Unknown,
    };
    Ok(keys.keys().map(|key| ((*key).to_owned(), validity(key))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::fixtures::*;

    fn register_call(operation: Operation, began_ms: u64, primary: u32) -> Call {
        with_state(successful_call(ClientKind::Register, operation, began_ms), primary, primary.into())
    }

    /// The key is created at 3 s, and has version 2 from 4 s on.
    fn history_after_rotation(calls: impl IntoIterator<Item = Call>) -> History {
        let changes = [register_call(Operation::CreateKey, 3_000, 1), register_call(Operation::RotateKey, 4_000, 2)];
        single_node_history(changes.into_iter().chain(calls), Default::default())
    }

    #[test]
    fn read_of_an_older_version_is_invalid_for_both_checkers() {
        if claviger_needs::skip_without("go") {
            return;
        }

        assert_valid(&check(&history_after_rotation([register_call(Operation::GetKey, 5_000, 2)])));
        let verdict =
            check(&history_after_rotation([Call { node: Some(3), ..register_call(Operation::GetKey, 5_000, 1) }]));
        assert_violation(&verdict, "node 3 answered GetKey with \"enabled, version 1, label 0\". At 1.01 s");
        assert_eq!(verdict.unknowns, [""; 0]);
    }

    #[test]
    fn stale_read_may_be_two_seconds_old() {
        if claviger_needs::skip_without("go") {
            return;
        }

        let stale = |began_ms| Call { allow_stale_ms: 2_000, ..register_call(Operation::GetKey, began_ms, 1) };
        assert_valid(&check(&history_after_rotation([stale(5_900)])));
        assert_violation(&check(&history_after_rotation([stale(6_100)])), "a stale GetKey");
    }

    #[test]
    fn unknown_change_may_take_effect_late_and_failed_change_may_not() {
        if claviger_needs::skip_without("go") {
            return;
        }

        let with_disable = |outcome| {
            let disable = Call { outcome, ..successful_call(ClientKind::Register, Operation::DisableKey, 5_000) };
            let encrypt = |began_ms| successful_call(ClientKind::Register, Operation::Encrypt, began_ms);
            let refused = Call { outcome: Outcome::Refused, reason: "disabled".into(), ..encrypt(7_000) };
            check(&history_after_rotation([disable, Call { version: 2, ..encrypt(6_000) }, refused]))
        };
        assert_valid(&with_disable(Outcome::Unknown));
        assert_violation(&with_disable(Outcome::Failed), "answered Encrypt with \"disabled\"");
    }

    #[test]
    fn recovery_may_lose_the_last_change() {
        if claviger_needs::skip_without("go") {
            return;
        }

        let mut history = history_after_rotation([register_call(Operation::GetKey, 9_000, 1)]);
        history.faults.push(recovery_fault(1, 5_000..8_000));
        assert_valid(&check(&history));
    }
}
