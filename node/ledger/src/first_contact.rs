//! Detects when the other voters can reach this voter again after its restart.
//!
//! A restarted voter calls the other voters at once, and can then serve reads. But the other voters may still dial its old address. In
//! Kubernetes, this lasts until their DNS records expire. If the restarted voter counted as healthy during that time, a rolling restart
//! would stop the next voter too early.

use crate::timers::FIRST_CONTACT_WAIT;
use claviger_core::name::NodeId;
use claviger_env::runtime::Instant;
use std::collections::BTreeSet;

pub(crate) struct FirstContact {
    started_at: Instant,
    callers: BTreeSet<NodeId>,
    state: State,
}

enum State {
    /// No voter has responded yet.
    Asking,
    /// The voters that are running, and that must still call this node.
    Awaiting(BTreeSet<NodeId>),
    /// The wait is over. This state is final, so a link that breaks later does not fail the health check.
    Complete,
}

impl FirstContact {
    pub fn new(now: Instant) -> FirstContact {
        FirstContact { started_at: now, callers: BTreeSet::new(), state: State::Asking }
    }

    pub fn is_complete(&self) -> bool {
        matches!(self.state, State::Complete)
    }

    /// Skips the wait for calls from other voters. Use this if no majority depends on this node.
    pub fn skip(&mut self) {
        self.state = State::Complete;
    }

    pub fn record_call(&mut self, from: NodeId) {
        self.callers.insert(from);

        if matches!(&self.state, State::Awaiting(voters) if voters.is_subset(&self.callers)) {
            self.state = State::Complete;
        }
    }

    /// Records a round of pings. `running` holds the other voters that are running, or None if no voter has responded. A link between
    /// two followers may be broken permanently, so after `FIRST_CONTACT_WAIT` this node waits only for the leader's call.
    pub fn record_round(&mut self, running: Option<BTreeSet<NodeId>>, leader: Option<NodeId>, now: Instant) {
        let is_overdue = now - self.started_at > FIRST_CONTACT_WAIT;
        if self.is_complete() || (running.is_none() && !is_overdue) {
            return;
        }

        let mut awaited = running.unwrap_or_default();
        awaited.retain(|voter| !self.callers.contains(voter) && (!is_overdue || Some(*voter) == leader));
        self.state = if awaited.is_empty() { State::Complete } else { State::Awaiting(awaited) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::successor::tests::node_set;
    use claviger_env::runtime;

    const LEADER: NodeId = NodeId(1);

    #[tokio::test]
    async fn every_running_voter_must_call() {
        let now = runtime::now();
        let mut contact = FirstContact::new(now);

        contact.record_call(LEADER);
        contact.record_round(None, Some(LEADER), now);
        assert!(!contact.is_complete(), "nothing is known about the others");

        contact.record_round(Some(node_set(&[1, 2])), Some(LEADER), now);
        assert!(!contact.is_complete());

        contact.record_call(NodeId(2));
        assert!(contact.is_complete());

        contact.record_round(Some(node_set(&[1, 2, 4])), Some(LEADER), now);
        assert!(contact.is_complete(), "a voter that starts later does not count");
    }

    #[tokio::test]
    async fn only_the_leader_is_awaited_without_a_limit() {
        let now = runtime::now();
        let mut contact = FirstContact::new(now);

        contact.record_round(Some(node_set(&[1, 2])), Some(LEADER), now + 2 * FIRST_CONTACT_WAIT);
        assert!(!contact.is_complete());

        contact.record_call(LEADER);
        assert!(contact.is_complete());
    }
}
