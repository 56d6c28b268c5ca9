//! Checks for how long a node without a leader uses keys, and that a revocation holds wherever its command gave no warning.

use super::revocation::{FRESH_FOR, SLACK, add_ten_percent_for_clock_drift};
use super::{Invariant, Violations};
use claviger_core::name::NodeId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// One attempt to use a key. The times count from the start of the run.
#[derive(Clone, Copy, Debug)]
pub struct KeyUse {
    pub node: NodeId,
    pub received: Duration,
    /// When the node sent a successful answer, if it did.
    pub served: Option<Duration>,
}

/// The learners that a revoking command warns about, and for how long each may still use keys.
pub type LearnerWarnings = BTreeMap<NodeId, Duration>;

pub struct CutOffChecker {
    violations: Arc<Violations>,
    cuts: Mutex<BTreeMap<NodeId, Cut>>,
    /// The calls that arrive in these periods must succeed.
    promised: Mutex<BTreeMap<NodeId, Range<Duration>>>,
    /// When the revoking command returned.
    revocation: Mutex<Option<(Duration, LearnerWarnings)>>,
}

#[derive(Clone, Copy)]
struct Cut {
    since: Duration,
    allowed: Duration,
}

impl CutOffChecker {
    pub fn new(violations: Arc<Violations>) -> Self {
        CutOffChecker { violations, cuts: Mutex::default(), promised: Mutex::default(), revocation: Mutex::default() }
    }

    /// `allowed` is the rule's time for an open learner, and zero for other nodes.
    pub fn record_cut(&self, node: NodeId, since: Duration, allowed: Duration) {
        self.cuts.lock().insert(node, Cut { since, allowed });
    }

    pub fn record_reconnection(&self, node: NodeId) {
        self.cuts.lock().remove(&node);
    }

    pub fn expect_answers(&self, node: NodeId, period: Range<Duration>) {
        self.promised.lock().insert(node, period);
    }

    pub fn record_revocation(&self, returned: Duration, warnings: LearnerWarnings) {
        *self.revocation.lock() = Some((returned, warnings));
    }

    /// For a key that is never revoked.
    pub fn check_use(&self, KeyUse { node, received, served }: KeyUse) {
        if self.promised.lock().get(&node).is_some_and(|period| period.contains(&received)) {
            self.violations.report_unless(Invariant::Liveness, served.is_some(), || {
                format!("learner {node} is cut off under the rule, and fails a call that arrived at {received:?}")
            });
        }

        let Some(Cut { since, allowed }) = self.cuts.lock().get(&node).copied() else { return };
        let end = since + add_ten_percent_for_clock_drift(allowed.max(FRESH_FOR)) + SLACK;
        if served.unwrap_or(received) > end {
            self.violations.report_unless(Invariant::Revocation, served.is_none(), || {
                let age = served.unwrap_or_default() - since;
                format!("node {node} uses a key {age:?} after it was cut off, but may do so for {allowed:?}")
            });
        }
    }

    pub fn check_use_of_revoked_key(&self, KeyUse { node, received, served }: KeyUse) {
        let revocation = self.revocation.lock();
        let Some((returned, warnings)) = &*revocation else { return };

        let warned = warnings.get(&node).copied();
        if received > *returned + add_ten_percent_for_clock_drift(warned.unwrap_or_default()) {
            self.violations.report_unless(Invariant::Revocation, served.is_none(), || {
                let delay = received - *returned;
                format!("node {node} uses a key {delay:?} after its revocation, whose warning was {warned:?}")
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::run_with_empty_violations;

    const LEARNER: NodeId = NodeId(4);
    const VOTER: NodeId = NodeId(1);

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    fn served(node: NodeId, second: u64) -> KeyUse {
        KeyUse { node, received: seconds(second), served: Some(seconds(second)) }
    }

    fn failed(node: NodeId, second: u64) -> KeyUse {
        KeyUse { served: None, ..served(node, second) }
    }

    fn violated_invariants(violations: &Violations) -> Vec<Invariant> {
        violations.to_vec().iter().map(|violation| violation.invariant).collect()
    }

    #[test]
    fn cut_off_learner_must_answer_for_its_time_and_no_longer() {
        run_with_empty_violations(|violations| {
            let checker = CutOffChecker::new(violations.clone());
            checker.record_cut(LEARNER, seconds(100), seconds(30));
            checker.expect_answers(LEARNER, seconds(100)..seconds(120));

            checker.check_use(served(LEARNER, 129));
            checker.check_use(failed(LEARNER, 121));
            assert_eq!(violated_invariants(&violations), []);

            checker.check_use(failed(LEARNER, 110));
            checker.check_use(served(LEARNER, 135));
            assert_eq!(violated_invariants(&violations), [Invariant::Liveness, Invariant::Revocation]);
        });
    }

    #[test]
    fn revoked_key_works_only_where_and_while_the_warning_says() {
        run_with_empty_violations(|violations| {
            let checker = CutOffChecker::new(violations.clone());
            checker.record_revocation(seconds(100), [(LEARNER, seconds(30))].into());

            checker.check_use_of_revoked_key(served(LEARNER, 129));
            checker.check_use_of_revoked_key(served(VOTER, 99));
            checker.check_use_of_revoked_key(failed(VOTER, 101));
            assert_eq!(violated_invariants(&violations), []);

            checker.check_use_of_revoked_key(served(LEARNER, 135));
            checker.check_use_of_revoked_key(served(VOTER, 101));
            assert_eq!(violated_invariants(&violations), [Invariant::Revocation; 2]);
        });
    }
}
