//! Checks that time never goes back. Cluster time is the same function of the revision on every node, and never
//! decreases. No response is older than the revision that its request required.

use super::{Invariant, Violations};
use claviger_core::name::NodeId;
use claviger_core::time::UnixMs;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Remembers every cluster time that any node showed.
pub struct TimeChecker {
    violations: Arc<Violations>,
    observed: Mutex<ObservedTimes>,
}

#[derive(Default)]
struct ObservedTimes {
    /// Cluster time by revision, over all nodes.
    by_revision: BTreeMap<u64, UnixMs>,
    /// The newest revision and time of each node in each incarnation.
    newest: BTreeMap<(NodeId, u64), (u64, UnixMs)>,
}

impl TimeChecker {
    /// A checker that has observed nothing yet.
    pub fn new(violations: Arc<Violations>) -> Self {
        TimeChecker { violations, observed: Mutex::default() }
    }

    /// Checks the revision and cluster time that a node shows in this incarnation.
    pub fn check_time_monotonic_and_agreed(&self, node: NodeId, incarnation: u64, revision: u64, cluster_time: UnixMs) {
        let problem = self.observed.lock().record_time_and_find_conflict(node, incarnation, revision, cluster_time);
        if let Some(problem) = problem {
            self.violations.report_unless(Invariant::MonotonicTime, problem.is_empty(), || {
                format!("node {node}, incarnation {incarnation}: {problem}")
            });
        }
    }

    /// Checks the revision of a response against the request's minimum, which is 0 for any.
    pub fn check_response_meets_min_revision(&self, client: u64, asked_min_revision: u64, revision: u64) {
        if asked_min_revision > 0 {
            self.violations.report_unless(Invariant::MonotonicTime, revision >= asked_min_revision, || {
                format!("client {client} asked for revision {asked_min_revision} and was answered at {revision}")
            });
        }
    }
}

impl ObservedTimes {
    /// Records an observation. Returns the problem, an empty text if there is none, or None if there was nothing to
    /// compare with.
    fn record_time_and_find_conflict(
        &mut self,
        node: NodeId,
        incarnation: u64,
        revision: u64,
        time: UnixMs,
    ) -> Option<String> {
        let now = (revision, time);
        let before = self.newest.insert((node, incarnation), now);
        if before == Some(now) {
            return None;
        }
        let same = self.by_revision.get(&revision).copied();
        let earlier = self.by_revision.range(..revision).next_back().map(|(s, t)| (*s, *t));
        let later = self.by_revision.range(revision + 1..).next().map(|(s, t)| (*s, *t));
        self.by_revision.entry(revision).or_insert(time);
        if let Some((s, t)) = before.filter(|(s, t)| *s > revision || *t > time) {
            return Some(format!("it showed revision {s} at {t}, and then {revision} at {time}"));
        }
        if let Some(other) = same.filter(|other| *other != time) {
            return Some(format!("revision {revision} is at {time} here and at {other} elsewhere"));
        }
        if let Some((s, t)) = earlier.filter(|(_, t)| *t > time) {
            return Some(format!("revision {revision} is at {time}, and {s}, before it, at {t}"));
        }
        if let Some((s, t)) = later.filter(|(_, t)| *t < time) {
            return Some(format!("revision {revision} is at {time}, and {s}, after it, at {t}"));
        }
        (same.is_some() || earlier.is_some() || later.is_some()).then(String::new)
    }
}

#[cfg(test)]
mod tests {
    use super::super::run_with_empty_violations;
    use super::*;

    type TimeObservation = (u64, u64, u64, u64);

    /// The number of violations after these observations of node, incarnation, revision and time.
    fn count_violations(observations: &[TimeObservation]) -> usize {
        run_with_empty_violations(|violations| {
            let time = TimeChecker::new(violations.clone());
            observations.iter().for_each(|(node, incarnation, s, ms)| {
                time.check_time_monotonic_and_agreed(NodeId(*node), *incarnation, *s, UnixMs(*ms))
            });
            assert!(violations.to_vec().iter().all(|b| b.invariant == Invariant::MonotonicTime));
            assert!(violations.check_counts()[&Invariant::MonotonicTime] > 0);
            violations.to_vec().len()
        })
    }

    const HONEST: [TimeObservation; 5] =
        [(1, 1, 5, 100), (2, 1, 3, 100), (2, 1, 5, 100), (1, 1, 8, 160), (1, 2, 7, 100)];

    #[test]
    fn cluster_time_may_stall_but_not_decrease_or_differ() {
        assert_eq!(count_violations(&HONEST), 0);
        let wrong = [(2, 1, 9, 159), (2, 1, 8, 161), (2, 1, 4, 101), (1, 2, 6, 100), (3, 1, 2, 101)];
        for observation in wrong {
            let observations: Vec<TimeObservation> = HONEST.into_iter().chain([observation]).collect();
            assert_eq!(count_violations(&observations), 1, "{observation:?}");
        }
    }

    #[test]
    fn response_below_min_revision_is_a_violation() {
        run_with_empty_violations(|violations| {
            let time = TimeChecker::new(violations.clone());
            time.check_response_meets_min_revision(1, 0, 0);
            time.check_response_meets_min_revision(1, 7, 7);
            assert_eq!((violations.to_vec().len(), violations.check_counts()[&Invariant::MonotonicTime]), (0, 1));
            time.check_response_meets_min_revision(1, 8, 7);
            assert_eq!((violations.to_vec().len(), violations.check_counts()[&Invariant::MonotonicTime]), (1, 2));
        });
    }
}
