//! claviger-checker: checks whether a history of calls is linearizable, with one object per key, such as a register.
//!
//! Wing and Gong's search with Lowe's memoization (Lowe, "Testing for linearizability", 2017). It checks one key at a
//! time, which is sound because linearizability is local (Herlihy and Wing, 1990). A call with an unknown outcome stays
//! open: it may take effect at any time after it began, or never. This crate has no dependencies.

mod event_list;
mod key;

pub use key::{KeyChange, KeyModel, KeyOp, KeyRefusal};

use event_list::EventList;
use std::collections::{BTreeMap, BTreeSet};

/// An operation with its result, as a step of the sequential model. The initial state is 0.
pub trait ModelStep: Copy {
    /// The state after this operation. None if the model cannot give this result in `state`.
    fn next_state_if_legal(self, state: u64) -> Option<u64>;
}

/// An operation on a register, with its result. The initial value is 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegisterOp {
    /// A read that returned this value.
    Read(u64),
    /// A write of this value.
    Write(u64),
    /// Compare-and-swap: writes `new` if the value is `expected`.
    Cas {
        /// The value to compare with.
        expected: u64,
        /// The value to write.
        new: u64,
        /// Whether it swapped. None if the outcome is unknown.
        swapped: Option<bool>,
    },
}

impl ModelStep for RegisterOp {
    fn next_state_if_legal(self, state: u64) -> Option<u64> {
        match self {
            RegisterOp::Read(value) => (value == state).then_some(state),
            RegisterOp::Write(value) => Some(value),
            RegisterOp::Cas { expected, new, swapped: Some(true) } => (expected == state).then_some(new),
            RegisterOp::Cas { expected, swapped: Some(false), .. } => (expected != state).then_some(state),
            RegisterOp::Cas { expected, new, swapped: None } => Some(if expected == state { new } else { state }),
        }
    }
}

/// One operation as its client saw it. All times come from one clock, and are distinct.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryCall<O = RegisterOp> {
    /// The key of the object.
    pub key: u64,
    /// When it was invoked.
    pub began: u64,
    /// When it completed. None if the outcome is unknown.
    pub ended: Option<u64>,
    /// The operation and its result.
    pub op: O,
}

/// The result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Linearizability {
    /// The history of every key is linearizable.
    Linearizable,
    /// The history of this key is not linearizable.
    Violated {
        /// Which object.
        key: u64,
    },
    /// The search for this key reached its step limit.
    GaveUp {
        /// Which object.
        key: u64,
    },
}

/// Checks a history, key by key, with at most `steps_max` steps of search for each.
pub fn check_linearizable<O: ModelStep>(history: &[HistoryCall<O>], steps_max: u64) -> Linearizability {
    let mut by_key: BTreeMap<u64, Vec<HistoryCall<O>>> = BTreeMap::new();
    for call in history {
        by_key.entry(call.key).or_default().push(*call);
    }
    let verdicts = by_key
        .into_iter()
        .map(|(key, calls)| LinearizationSearch::new(&calls).search_for_linearization(key, steps_max));
    verdicts.into_iter().find(|v| *v != Linearizability::Linearizable).unwrap_or(Linearizability::Linearizable)
}

/// The search over one key: the calls that are linearized so far, their order, and the resulting state.
struct LinearizationSearch<'a, O> {
    calls: &'a [HistoryCall<O>],
    events: EventList,
    linearized: Vec<u64>,
    state: u64,
    /// Calls that took effect, each with the state before it.
    path: Vec<(usize, u64)>,
    /// The sets of linearized calls, each with its state, that the search has already visited.
    visited: BTreeSet<(Vec<u64>, u64)>,
}

impl<'a, O: ModelStep> LinearizationSearch<'a, O> {
    fn new(calls: &'a [HistoryCall<O>]) -> Self {
        let linearized = vec![0; calls.len().div_ceil(64)];
        LinearizationSearch {
            calls,
            events: EventList::new(calls),
            linearized,
            state: 0,
            path: Vec::new(),
            visited: BTreeSet::new(),
        }
    }

    fn search_for_linearization(mut self, key: u64, steps_max: u64) -> Linearizability {
        let mut at = self.events.first_remaining_event();
        for _ in 0..steps_max {
            let Some(event) = at else { return Linearizability::Linearizable };
            at = match self.events.call_beginning_at(event) {
                Some(call) if self.try_linearize_call_next(call) => self.events.first_remaining_event(),
                Some(_) => self.events.next_after(event),
                // A completed call must be linearized before its end. An open call need not be.
                None if self.events.is_end_of_unfinished_call(event) => return Linearizability::Linearizable,
                None => match self.undo_last_linearized_call() {
                    Some(next) => next,
                    None => return Linearizability::Violated { key },
                },
            };
        }
        Linearizability::GaveUp { key }
    }

    /// Linearizes a call next. False if its result does not fit, or if the search has been at this point before.
    fn try_linearize_call_next(&mut self, call: usize) -> bool {
        let Some(after) = self.calls[call].op.next_state_if_legal(self.state) else { return false };
        // Skip an open call that changes nothing here: it may still take effect later.
        if self.calls[call].ended.is_none() && after == self.state {
            return false;
        }
        self.toggle_linearized(call);
        if !self.visited.insert((self.linearized.clone(), after)) {
            self.toggle_linearized(call);
            return false;
        }
        self.path.push((call, self.state));
        self.state = after;
        self.events.unlink_call(call);
        true
    }

    /// Undoes the last linearized call, and returns the event to try next. The outer None means that no call was left
    /// to undo.
    fn undo_last_linearized_call(&mut self) -> Option<Option<usize>> {
        let (call, before) = self.path.pop()?;
        self.state = before;
        self.toggle_linearized(call);
        Some(self.events.relink_call(call))
    }

    fn toggle_linearized(&mut self, call: usize) {
        self.linearized[call / 64] ^= 1 << (call % 64);
    }
}

#[cfg(test)]
mod tests;
