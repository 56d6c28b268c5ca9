use super::*;
use crate::checker::{Validity, fixtures::*};
use crate::history::{Call, ClientKind, NodeState, ObservedAuditLog, ObservedAuditRecord, Operation, Outcome};
use crate::run_folder::{Fault, FaultClass};

/// One call per second, for a minute. Each has the next revision, from 1 on.
fn encryptions() -> impl Iterator<Item = Call> {
    (1..=60).map(|second| Call {
        revision: second,
        ..successful_call(ClientKind::Probe, Operation::Encrypt, second * 1_000)
    })
}

fn record_of(call: &Call) -> ObservedAuditRecord {
    ObservedAuditRecord {
        caller: call.caller().into(),
        operation: call.operation,
        outcome: "ok".into(),
        key: call.key.clone(),
        revision: call.revision,
        count: 1,
        ..Default::default()
    }
}

/// Node 1 has a record of each call, until `tamper` changes them.
fn history_with_records(tamper: impl FnOnce(&mut Vec<ObservedAuditRecord>)) -> History {
    let mut history = single_node_history(encryptions(), NodeState::default());
    let mut records = history.calls.iter().map(record_of).collect();
    tamper(&mut records);
    history.final_state.audit_logs.insert(1, ObservedAuditLog { records, problems: Vec::new() });
    history
}

#[test]
fn missing_doubled_invented_and_misattributed_records_are_invalid() {
    let check_with = |tamper: fn(&mut Vec<ObservedAuditRecord>)| check(&history_with_records(tamper));
    assert_valid(&check_with(|_| {}));
    assert_violation(&check_with(|records| drop(records.remove(9))), "node 1 has no record for 1 answers to Encrypt");
    assert_violation(&check_with(|records| records[9].count = 2), "more Encrypt calls than were made");
    let invent = |records: &mut Vec<ObservedAuditRecord>| {
        records.push(ObservedAuditRecord { key: "other".into(), ..records[9].clone() });
    };
    assert_violation(&check_with(invent), "key other");
    assert_violation(&check_with(|records| records[9].caller = "root".into()), "no record");
    assert_violation(&check_with(|records| records[9].host = "n2".into()), "no record");
}

#[test]
fn unanswered_call_explains_only_a_record_of_its_own_time() {
    let check_with_doubled = |index: usize| {
        let mut history = history_with_records(|records| records[index].count = 2);
        history.calls.insert(10, Call { outcome: Outcome::Failed, revision: 0, ..history.calls[10].clone() });
        check(&history)
    };
    assert_valid(&check_with_doubled(11));
    assert_violation(&check_with_doubled(2), "revision 3");
    assert_violation(&check_with_doubled(55), "revision 56");
}

#[test]
fn record_may_be_ahead_of_later_reads_for_five_seconds() {
    let check_with_revision = |revision| {
        let mut history = history_with_records(|records| records[9].revision = revision);
        history.calls[9].revision = 0;
        check(&history)
    };
    assert_valid(&check_with_revision(15));
    assert_violation(&check_with_revision(17), "no record");
}

#[test]
fn calls_around_a_recovery_explain_no_earlier_record() {
    let mut history = history_with_records(|records| records[2].count = 2);
    history.calls.push(Call { outcome: Outcome::Failed, revision: 0, ..history.calls[59].clone() });
    history.faults.push(recovery_fault(58, 59_500..70_000));
    assert_violation(&check(&history), "revision 3");
}

#[test]
fn power_cut_may_lose_last_100_ms_of_records_but_other_faults_may_not() {
    let with_fault = |lost_power, began_ms| {
        let mut history = history_with_records(|records| drop(records.remove(0)));
        history.faults.push(Fault { lost_power, ..fault_of_node_1(FaultClass::MinorityKilled, began_ms..5_000) });
        check(&history)
    };
    assert_valid(&with_fault(vec![1], 1_100));
    assert_violation(&with_fault(vec![1], 1_200), "no record");
    assert_violation(&with_fault(vec![], 1_100), "no record");
}

#[test]
fn run_with_too_many_excused_answers_is_unknown() {
    let mut history = history_with_records(|_| {});
    for began_ms in (1..=7).map(|second| second * 2_000 + 50) {
        let fault = fault_of_node_1(FaultClass::MinorityKilled, began_ms..began_ms + 1);
        history.faults.push(Fault { lost_power: vec![1], ..fault });
    }
    assert_eq!(check(&history).validity, Validity::Unknown);
}

#[test]
fn log_that_does_not_verify_is_invalid() {
    let mut history = history_with_records(|_| {});
    history.final_state.audit_logs.entry(2).or_default().problems.push("does not verify".into());
    assert_violation(&check(&history), "node 2 does not verify");
}

#[test]
fn unanswered_change_that_took_effect_needs_exactly_one_record_with_ok() {
    let with_outcomes = |outcomes: &[&str]| {
        let rotate = Call { outcome: Outcome::Unknown, ..successful_call(ClientKind::Once, Operation::RotateKey, 0) };
        let record = |outcome: &&str| ObservedAuditRecord {
            outcome: (*outcome).into(),
            intent: "intent".into(),
            ..record_of(&rotate)
        };
        let log = ObservedAuditLog { records: outcomes.iter().map(record).collect(), problems: Vec::new() };
        let keys = [("k".to_owned(), key_state(2, 7))].into();
        let mut history = single_node_history([rotate], NodeState { keys, ..Default::default() });
        history.final_state.audit_logs.insert(1, log);
        check(&history)
    };
    assert_valid(&with_outcomes(&["deadline", "ok"]));
    assert_violation(&with_outcomes(&["deadline"]), "RotateKey took effect on the key k 1 times");
    assert_violation(&with_outcomes(&["ok", "ok"]), "logged one RotateKey of k twice");
}
