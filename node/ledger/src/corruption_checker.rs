//! Compares this node's state with the other voters' states before it writes a checkpoint: a majority must report the same hashes. A
//! replica can have a wrong state because of a flipped bit in memory, or because its release computes differently. Without the
//! comparison, the checkpoint of that replica would stop all other nodes. The comparison protects against faulty signers, but not
//! against malicious signers: a node that can sign a checkpoint can also sign a wrong checkpoint.

use crate::machine::{LoadFailed, RECENT_ENTRIES, StateMachine};
use crate::peers::Peers;
use crate::raft::Raft;
use crate::raft::shared_state::SharedState;
use crate::timers::APPLY_WAIT;
use claviger_core::codec::Canonical;
use claviger_core::name::NodeId;
use claviger_core::txn::Checkpoint;
use claviger_env::runtime;
use claviger_proto::peer::v1 as pb;
use futures_util::{StreamExt, stream::FuturesUnordered};
use openraft_rt::WatchReceiver;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Result of comparing this node's state with that of the voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StateVerdict {
    /// A majority has the same state.
    Agreed,
    /// A majority agrees on a different state, so this node's state is wrong.
    Outvoted,
    /// Some voters have a different state, but no state has a majority.
    Disputed,
    /// Too few voters have answered.
    Unclear,
}

/// A voter's state, and whether a checkpoint has confirmed that state since the voter last installed a snapshot. An unconfirmed
/// state may have the same error as the node that sent the snapshot.
#[derive(Clone, PartialEq, Eq)]
struct PeerStateHash {
    state: Checkpoint,
    proven: bool,
}

pub(crate) struct CorruptionChecker {
    pub peers: Arc<Peers>,
    pub raft: Raft,
    pub shared_state: Arc<SharedState>,
}

impl CorruptionChecker {
    /// Returns a checkpoint of this node's state at its last applied entry, or `None` if the node no longer remembers that entry.
    pub fn checkpoint_of_applied_state(&self) -> Option<Checkpoint> {
        let index = self.shared_state.view.read().applied_position().index;
        self.shared_state.machine.lock().checkpoint_at(index)
    }

    /// Compares this node's state with that of the voters.
    pub async fn compare_with_voters(&self, own: &Checkpoint, limit: Duration) -> StateVerdict {
        let voters = self.voters();
        let proven = self.shared_state.machine.lock().state_verification().is_proven();
        let mut tally = StateTally { majority: voters.len() / 2 + 1, own: own.clone(), proven, responses: Vec::new() };
        if voters.contains(&self.peers.own_node_id()) {
            tally.responses.push(PeerStateHash { state: own.clone(), proven });
        }

        let others = voters.into_iter().filter(|voter| *voter != self.peers.own_node_id());
        let mut requests: FuturesUnordered<_> =
            others.map(|voter| self.fetch_state_hash(voter, own.index, limit)).collect();
        let mut all_answered = false;
        while !all_answered && !matches!(tally.verdict(false), StateVerdict::Agreed | StateVerdict::Outvoted) {
            match requests.next().await {
                Some(response) => tally.responses.extend(response),
                None => all_answered = true,
            }
        }

        if tally.has_dissent() {
            self.shared_state.counters.count_state_dispute();
        }
        tally.verdict(all_answered)
    }

    /// Returns this node's state as of log entry `index`. Waits up to `APPLY_WAIT` for the entry to be applied. The reply is empty
    /// if this node no longer remembers the entry, or is too far behind it.
    pub async fn handle_compare_request(&self, index: u64) -> pb::CompareReply {
        let near =
            index <= self.shared_state.view.read().applied_position().index.saturating_add(RECENT_ENTRIES as u64);
        let mut position = self.shared_state.applied_position.subscribe();
        let applied = position.wait_for(|r| (r.index >= index).then_some(()));

        if !near || !matches!(runtime::timeout(APPLY_WAIT, applied).await, Ok(Ok(()))) {
            return pb::CompareReply::default();
        }

        let machine = self.shared_state.machine.lock();
        let state = machine.checkpoint_at(index).map(|state| state.to_bytes().into()).unwrap_or_default();
        pb::CompareReply { envelope: None, state, proven: machine.state_verification().is_proven() }
    }

    /// Reads all stored data of this node. Returns a description of the damage, if there is any.
    pub fn scan_for_damage(&self) -> Option<String> {
        let view = self.shared_state.view.read().clone();
        match StateMachine::load_and_verify(&*view.0.pinned_disk, self.peers.lineage()) {
            Err(LoadFailed::Damaged(what)) => Some(what),
            Ok(_) | Err(LoadFailed::Disk(_) | LoadFailed::NewerRelease(_)) => None,
        }
    }

    /// Returns all voters. During joint consensus, this includes the voters of both configurations.
    fn voters(&self) -> BTreeSet<NodeId> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        metrics.membership_config.membership().voter_ids().map(NodeId).collect()
    }

    async fn fetch_state_hash(&self, voter: NodeId, index: u64, limit: Duration) -> Option<PeerStateHash> {
        let request = pb::CompareRequest { envelope: None, index };
        let reply: pb::CompareReply = self.peers.call_member(voter, request, limit).await.ok()?;

        let state = Checkpoint::from_bytes(&reply.state).ok().filter(|state| state.index == index)?;
        Some(PeerStateHash { state, proven: reply.proven })
    }
}

/// The states that the voters have reported so far.
struct StateTally {
    majority: usize,
    own: Checkpoint,
    proven: bool,
    responses: Vec<PeerStateHash>,
}

impl StateTally {
    /// Returns true if any voter has reported a state that differs from this node's state, regardless of the verdict.
    fn has_dissent(&self) -> bool {
        self.responses.iter().any(|response| response.state != self.own)
    }

    /// Decides whether this node's state is correct. A state is unproven if no checkpoint has confirmed it since a snapshot was
    /// installed. Unproven states can confirm a proven state, but they never outvote another state. Unproven states confirm each other
    /// only if the requests to all voters have ended (`all_answered`) and no voter disagrees. If they could never confirm each other, a
    /// cluster that has lost every proven state could never write a checkpoint again.
    fn verdict(&self, all_answered: bool) -> StateVerdict {
        let has_majority = |state: &Checkpoint, count_unproven: bool| {
            let counted = self.responses.iter().filter(|response| count_unproven || response.proven);
            counted.filter(|response| response.state == *state).count() >= self.majority
        };
        let others: Vec<&Checkpoint> =
            self.responses.iter().map(|response| &response.state).filter(|s| **s != self.own).collect();
        let undisputed = all_answered && others.is_empty();

        if has_majority(&self.own, self.proven || undisputed) {
            StateVerdict::Agreed
        } else if others.iter().any(|state| has_majority(state, false)) {
            StateVerdict::Outvoted
        } else if others.is_empty() {
            StateVerdict::Unclear
        } else {
            StateVerdict::Disputed
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_core::name::Digest;

    fn checkpoint_with_hash(shared: u8) -> Checkpoint {
        Checkpoint { index: 7, revision: 3, shared: Digest([shared; 32]), local: Digest([0; 32]) }
    }

    /// This node's own state is 1. In `responses`, states above 100 are not proven.
    fn verdict_for_responses(voters: usize, proven: bool, all: bool, responses: &[u8]) -> StateVerdict {
        tally_from_responses(voters, proven, responses).verdict(all)
    }

    fn tally_from_responses(voters: usize, proven: bool, responses: &[u8]) -> StateTally {
        let response = |n: &u8| PeerStateHash { state: checkpoint_with_hash(n % 100), proven: *n < 100 };
        let responses = responses.iter().map(response).collect();
        StateTally { majority: voters / 2 + 1, own: checkpoint_with_hash(1), proven, responses }
    }

    #[test]
    fn one_differing_voter_counts_as_dissent_whatever_the_verdict() {
        let dissents = [&[1, 1][..], &[1, 2, 1], &[1, 2, 2], &[1, 102], &[1]]
            .map(|responses| tally_from_responses(3, true, responses).has_dissent());
        assert_eq!(dissents, [false, true, true, true, false]);
    }

    #[test]
    fn verdict_needs_a_majority_with_the_same_state() {
        use StateVerdict::*;
        let verdict_for = |voters, responses: &[u8]| verdict_for_responses(voters, true, false, responses);
        assert_eq!(verdict_for(1, &[1]), Agreed);
        assert_eq!(
            [verdict_for(3, &[1]), verdict_for(3, &[1, 1]), verdict_for(3, &[1, 2, 1])],
            [Unclear, Agreed, Agreed]
        );
        assert_eq!(
            [verdict_for(3, &[1, 2]), verdict_for(3, &[1, 2, 3]), verdict_for(3, &[1, 2, 2])],
            [Disputed, Disputed, Outvoted]
        );
        assert_eq!(
            [verdict_for(4, &[1, 1]), verdict_for(4, &[1, 2, 2]), verdict_for(5, &[1, 1, 1])],
            [Unclear, Disputed, Agreed]
        );
    }

    #[test]
    fn unproven_state_from_snapshot_cannot_outvote_others() {
        use StateVerdict::*;
        let proven = |all, responses: &[u8]| verdict_for_responses(3, true, all, responses);
        assert_eq!(proven(true, &[1, 2, 102]), Disputed, "one sent the other its state");
        assert_eq!(proven(false, &[1, 101]), Agreed);
        let unproven = |all, responses: &[u8]| verdict_for_responses(3, false, all, responses);
        assert_eq!([unproven(false, &[101, 1]), unproven(false, &[101, 1, 1])], [Unclear, Agreed]);
        assert_eq!([unproven(true, &[101, 101]), unproven(true, &[101, 101, 2])], [Agreed, Disputed]);
        assert_eq!(unproven(false, &[101, 2, 2]), Outvoted);
    }
}
