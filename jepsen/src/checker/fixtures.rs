//! Small histories for the checkers' tests. Times are in milliseconds.

use super::{CheckerVerdict, Validity};
use crate::history::{Call, ClientKind, History, KeyState, MILLISECOND, NodeState, Operation, Outcome};
use crate::run_folder::{Fault, FaultClass, Members, NodeId, RecoveryResult};
use std::ops::Range;

/// A successful call on the key `k` at node 1, which takes 10 ms.
pub fn successful_call(client: ClientKind, operation: Operation, began_ms: u64) -> Call {
    let (began, ended) = (began_ms * MILLISECOND, (began_ms + 10) * MILLISECOND);
    Call { client, node: Some(1), began, ended, operation, key: "k".into(), ..Call::default() }
}

pub fn with_state(call: Call, primary: u32, revision: u64) -> Call {
    Call { state: Some(key_state(primary, revision)), revision, ..call }
}

pub fn key_state(primary: u32, revision: u64) -> KeyState {
    KeyState { enabled: true, primary, versions: primary, label: 0, revision }
}

/// Two minutes of probes at one node, which fail during `outage_ms`.
pub fn probe_calls(node: NodeId, outage_ms: Range<u64>) -> impl Iterator<Item = Call> {
    (0..120_000).step_by(500).map(move |time| {
        let outcome = if outage_ms.contains(&time) { Outcome::Failed } else { Outcome::Ok };
        Call { node: Some(node), outcome, ..successful_call(ClientKind::Probe, Operation::Encrypt, time) }
    })
}

/// A fault of node 1 in a cluster of three voters.
pub fn fault_of_node_1(class: FaultClass, during_ms: Range<u64>) -> Fault {
    Fault {
        nemesis: "nemesis".into(),
        description: "node 1".into(),
        class,
        nodes: vec![1],
        clients: Vec::new(),
        leader: None,
        began: during_ms.start * MILLISECOND,
        healed: during_ms.end * MILLISECOND,
        recovered: Some(during_ms.end * MILLISECOND),
        took_effect: true,
        members: Members { voters: vec![1, 2, 3], learners: Vec::new() },
        lost_power: Vec::new(),
        lost_changes: Vec::new(),
        added: Vec::new(),
        retired: Vec::new(),
        recovery: None,
        cut_off: None,
        drains: Vec::new(),
    }
}

/// A recovery into generation 2 that keeps the changes up to `revision`.
pub fn recovery_fault(revision: u64, during_ms: Range<u64>) -> Fault {
    let recovery = Some(RecoveryResult { revision, generation: 2, open_generations: vec![2], straggler_fault: None });
    Fault { recovery, ..fault_of_node_1(FaultClass::NoMajority, during_ms) }
}

/// `state` is the final state of node 1, the only member.
pub fn single_node_history(calls: impl IntoIterator<Item = Call>, state: NodeState) -> History {
    let mut history = History { calls: calls.into_iter().collect(), ..History::default() };
    history.calls.sort_by_key(|call| call.began);
    history.final_state.nodes.insert(1, Ok(state));
    history
}

#[track_caller]
pub fn assert_valid(verdict: &CheckerVerdict) {
    assert_eq!(verdict.validity, Validity::Valid, "{verdict:#?}");
}

#[track_caller]
pub fn assert_violation(verdict: &CheckerVerdict, text: &str) {
    assert_eq!(verdict.validity, Validity::Invalid, "{verdict:#?}");
    assert!(verdict.violations.iter().any(|violation| violation.contains(text)), "{verdict:#?}");
}
