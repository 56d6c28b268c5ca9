use super::*;
use porcupine_rs::{Model, Operation, check_operations};
use std::fmt::Debug;
use std::marker::PhantomData;

const STEPS: u64 = 10_000_000;

fn completed_call(key: u64, began: u64, ended: u64, op: RegisterOp) -> HistoryCall {
    HistoryCall { key, began, ended: Some(ended), op }
}

#[test]
fn read_that_overlaps_a_write_may_return_either_value() {
    for seen in [0, 7] {
        let history = [completed_call(1, 1, 4, RegisterOp::Write(7)), completed_call(1, 2, 3, RegisterOp::Read(seen))];
        assert_eq!(check_linearizable(&history, STEPS), Linearizability::Linearizable);
    }
}

#[test]
fn refuses_a_read_from_before_an_acknowledged_write() {
    let history = [completed_call(1, 1, 2, RegisterOp::Write(7)), completed_call(1, 3, 4, RegisterOp::Read(0))];
    assert_eq!(check_linearizable(&history, STEPS), Linearizability::Violated { key: 1 });
}

#[test]
fn refuses_two_reads_that_go_back_in_time() {
    let history = [
        completed_call(4, 1, 9, RegisterOp::Write(7)),
        completed_call(4, 2, 3, RegisterOp::Read(7)),
        completed_call(4, 4, 5, RegisterOp::Read(0)),
    ];
    assert_eq!(check_linearizable(&history, STEPS), Linearizability::Violated { key: 4 });
}

#[test]
fn an_unknown_write_may_come_late_or_never_but_not_twice() {
    let unknown = HistoryCall { key: 1, began: 1, ended: None, op: RegisterOp::Write(5) };
    let late = [unknown, completed_call(1, 2, 3, RegisterOp::Read(0)), completed_call(1, 4, 5, RegisterOp::Read(5))];
    assert_eq!(check_linearizable(&late, STEPS), Linearizability::Linearizable);
    assert_eq!(check_linearizable(&late[..2], STEPS), Linearizability::Linearizable);
    let again = [
        late[0],
        late[1],
        late[2],
        completed_call(1, 6, 7, RegisterOp::Write(9)),
        completed_call(1, 8, 9, RegisterOp::Read(5)),
    ];
    assert_eq!(check_linearizable(&again, STEPS), Linearizability::Violated { key: 1 });
}

#[test]
fn two_swaps_of_one_value_cannot_both_succeed() {
    let swap = |new, swapped| RegisterOp::Cas { expected: 0, new, swapped: Some(swapped) };
    let both = [completed_call(1, 1, 5, swap(1, true)), completed_call(1, 2, 6, swap(2, true))];
    assert_eq!(check_linearizable(&both, STEPS), Linearizability::Violated { key: 1 });
    let one = [completed_call(1, 1, 5, swap(1, true)), completed_call(1, 2, 6, swap(2, false))];
    assert_eq!(check_linearizable(&one, STEPS), Linearizability::Linearizable);
}

#[test]
fn gives_up_when_it_was_given_too_few_steps() {
    let history: Vec<HistoryCall> = (0..9).map(|n| completed_call(3, 1 + n, 100 + n, RegisterOp::Write(n))).collect();
    assert_eq!(check_linearizable(&history, 3), Linearizability::GaveUp { key: 3 });
}

#[derive(Clone)]
struct PorcupineModel<O>(PhantomData<O>);

#[derive(Clone, Debug)]
struct PorcupineOp<O>(O);

impl<O: ModelStep + Debug + Send + Sync> Model for PorcupineModel<O> {
    type State = u64;
    type Op = PorcupineOp<O>;
    type Metadata = ();

    fn init() -> u64 {
        0
    }

    fn step(state: &u64, op: &PorcupineOp<O>) -> (bool, u64) {
        op.0.next_state_if_legal(*state).map_or((false, *state), |after| (true, after))
    }
}

fn is_linearizable_by_porcupine<O: ModelStep + Debug + Send + Sync>(history: &[HistoryCall<O>]) -> bool {
    let operation = |call: &HistoryCall<O>| Operation::<PorcupineModel<O>> {
        client_id: None,
        call_time: call.began as i64,
        return_time: call.ended.map_or(i64::MAX, |t| t as i64),
        op: PorcupineOp(call.op),
        metadata: None,
    };
    check_operations(&history.iter().map(operation).collect::<Vec<_>>())
}

/// A small generator, so that the comparison below is the same each time.
struct HistoryGenerator(u64);

impl HistoryGenerator {
    fn random_below(&mut self, below: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % below
    }

    /// Calls of three clients on one register. A quarter of the histories may contain wrong reads.
    fn random_history_of_register(&mut self) -> Vec<HistoryCall> {
        let (mut state, is_faulty) = (0, self.random_below(4) == 0);
        self.random_overlapping_calls(|generator| {
            let op = match generator.random_below(4) {
                0 => RegisterOp::Write(1 + generator.random_below(4)),
                1 => {
                    let expected = generator.random_below(4);
                    RegisterOp::Cas { expected, new: 1 + generator.random_below(4), swapped: Some(expected == state) }
                }
                _ if is_faulty && generator.random_below(5) == 0 => RegisterOp::Read(generator.random_below(4)),
                _ => RegisterOp::Read(state),
            };
            state = op.next_state_if_legal(state).unwrap_or(state);
            (op, (!matches!(op, RegisterOp::Read(_))).then_some(op))
        })
    }

    /// Calls of three clients on one key, likewise.
    fn random_history_of_key(&mut self) -> Vec<HistoryCall<KeyOp>> {
        let (mut state, is_faulty) = (0, self.random_below(4) == 0);
        self.random_overlapping_calls(|generator| {
            let wrong = is_faulty && generator.random_below(6) == 0;
            let (op, unanswered) = generator.random_key_op(if wrong { 0 } else { state }, wrong);
            state = op.next_state_if_legal(state).unwrap_or(state);
            (op, unanswered)
        })
    }

    /// A random operation with the result for `state`, or probably a wrong result if `wrong`. For a change, also
    /// returns its form with an unknown outcome.
    fn random_key_op(&mut self, state: u64, wrong: bool) -> (KeyOp, Option<KeyOp>) {
        let some = KeyModel {
            enabled: self.random_below(2) == 0,
            primary: 1 + self.random_below(3) as u32,
            label: self.random_below(2) as u32,
        };
        let Some(key) = KeyModel::unpack_from_u64(state).or(wrong.then_some(some)) else {
            let made = KeyModel { enabled: true, primary: 1, label: 0 };
            return (KeyOp::Changed(KeyChange::Create(0), made), Some(KeyOp::Unknown(KeyChange::Create(0))));
        };
        let change = match self.random_below(9) {
            0 => KeyChange::Rotate,
            1 => KeyChange::Disable,
            2 => KeyChange::Enable,
            3 => KeyChange::Relabel(self.random_below(2) as u32),
            4 => KeyChange::Create(0),
            5 if key.enabled => return (KeyOp::Encrypted(key.primary), None),
            6 if key.enabled => return (KeyOp::Decrypted, None),
            5 | 6 => return (KeyOp::Refused(KeyRefusal::Disabled), None),
            _ => return (KeyOp::Read(key), None),
        };
        let made = match change.apply_to(Some(key)) {
            Some(after) => KeyOp::Changed(change, after),
            None if change == KeyChange::Rotate => KeyOp::Refused(KeyRefusal::Disabled),
            None => KeyOp::Refused(KeyRefusal::Exists),
        };
        (made, Some(KeyOp::Unknown(change)))
    }

    /// Up to fifteen overlapping calls. One in twelve loses its response: it then becomes the second value of `make`,
    /// if there is one.
    fn random_overlapping_calls<O>(
        &mut self,
        mut make: impl FnMut(&mut HistoryGenerator) -> (O, Option<O>),
    ) -> Vec<HistoryCall<O>> {
        let (mut calls, mut time) = (Vec::new(), 0);
        let mut free_at = [0; 3];
        for _ in 0..4 + self.random_below(12) {
            let client = self.random_below(3) as usize;
            let began = free_at[client] * 10 + client as u64 + 1;
            time = time.max(began) + 10;
            let (op, unanswered) = make(self);
            let lost = self.random_below(12) == 0;
            let ended = time * 10 + client as u64 + 5 + 10 * self.random_below(30);
            calls.push(match unanswered {
                Some(op) if lost => HistoryCall { key: 0, began, ended: None, op },
                Some(_) | None => HistoryCall { key: 0, began, ended: Some(ended), op },
            });
            free_at[client] = ended / 10 + 1;
        }
        calls
    }
}

fn assert_agrees_with_porcupine<O: ModelStep + Debug + Send + Sync>(mut history: impl FnMut() -> Vec<HistoryCall<O>>) {
    let (mut good, mut bad) = (0, 0);
    for _ in 0..4_000 {
        let history = history();
        let theirs = is_linearizable_by_porcupine(&history);
        let ours = check_linearizable(&history, STEPS);
        assert_eq!(ours == Linearizability::Linearizable, theirs, "{history:?}");
        *(if theirs { &mut good } else { &mut bad }) += 1;
    }
    assert!(good > 400 && bad > 400, "both kinds must occur: {good} good, {bad} bad");
}

#[test]
fn agrees_with_porcupine_on_four_thousand_histories_of_a_register() {
    let mut generator = HistoryGenerator(2024);
    assert_agrees_with_porcupine(|| generator.random_history_of_register());
}

#[test]
fn agrees_with_porcupine_on_four_thousand_histories_of_a_key() {
    let mut generator = HistoryGenerator(2025);
    assert_agrees_with_porcupine(|| generator.random_history_of_key());
}
