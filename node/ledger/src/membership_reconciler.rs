//! Changes Raft's membership to match the member list. The leader does this one step at a time. A node becomes a voter only after it
//! has caught up, and a leaving voter is replaced in the same step. So no change makes the cluster lose its quorum.

use crate::peers::Peers;
use crate::raft::shared_state::SharedState;
use crate::raft::{LeaderId, Raft};
use crate::successor::Replication;
use crate::timers::{MEMBERSHIP_RETRY_PAUSE_MAX, RETRY_PAUSE, SLOW_DISKS_WAIT, VOTER_CHANGE_PAUSE};
use claviger_core::cluster::member_list::MemberList;
use claviger_core::name::NodeId;
use claviger_env::runtime;
use openraft::raft::Precondition;
use openraft::{ChangeMembers, EmptyNode};
use openraft_rt::WatchReceiver;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(crate) struct MembershipReconciler {
    pub raft: Raft,
    pub shared_state: Arc<SharedState>,
    pub peers: Arc<Peers>,
}

/// One change that brings Raft's membership closer to the member list.
#[derive(Clone, Debug, PartialEq, Eq)]
enum MembershipStep {
    Add(NodeId),
    Vote(BTreeSet<NodeId>),
    HandOver(NodeId),
    Drop(BTreeSet<NodeId>),
}

impl MembershipReconciler {
    pub async fn reconcile_forever(self: Arc<Self>) {
        let mut wait = RETRY_PAUSE;
        loop {
            runtime::sleep(wait).await;
            wait = match self.reconcile_once().await {
                // Take the next step almost at once after the voters have changed. If the new voters are in another region, the
                // leader must hand over quickly, because until it does, every write crosses the link between the regions twice.
                Ok(Some(MembershipStep::Vote(_))) => VOTER_CHANGE_PAUSE,
                Ok(_) => RETRY_PAUSE,
                Err(why) => {
                    tracing::warn!(why, "a change of Raft's membership failed, and is tried again");
                    (wait * 2).clamp(RETRY_PAUSE, MEMBERSHIP_RETRY_PAUSE_MAX)
                }
            };
        }
    }

    /// Makes the next change that brings Raft's membership closer to the member list. Returns that change, or `None` if no change was
    /// made.
    async fn reconcile_once(&self) -> Result<Option<MembershipStep>, String> {
        // In recovery mode, the node votes alone. It must add no other node until the mandate is in the config chain.
        if !self.raft.is_leader() || self.peers.pending_mandate().is_some() {
            return Ok(None);
        }

        // Until a leader has applied an entry of its own term, its member list may be outdated.
        let lead = self.raft.metrics().borrow_watched().vote.leader_id;
        if self.raft.metrics().borrow_watched().last_applied.is_none_or(|last| last.leader_id != lead) {
            return Ok(None);
        }

        let member_list = self.shared_state.view.read().member_list().cloned();
        let Some(member_list) = member_list else { return Ok(None) };
        let Some(replication) = Replication::from_metrics(&self.raft.metrics().borrow_watched()) else {
            return Ok(None);
        };
        let Some(step) = next_membership_step(&member_list, &replication) else { return Ok(None) };

        tracing::info!(?step, "changing Raft's membership to match the member list");
        let taken = runtime::timeout(SLOW_DISKS_WAIT, self.execute_step(step.clone(), lead)).await;
        taken.map_err(|_| "the change was not confirmed before the timeout")?.map(|()| Some(step))
    }

    /// Executes one membership change. If it fails, the leader tries again after a pause.
    async fn execute_step(&self, step: MembershipStep, lead: LeaderId) -> Result<(), String> {
        let ids = |nodes: BTreeSet<NodeId>| nodes.iter().map(|node| node.0).collect::<BTreeSet<u64>>();
        let change = match step {
            MembershipStep::Add(node) => ChangeMembers::AddNodes(BTreeMap::from([(node.0, EmptyNode {})])),
            MembershipStep::Vote(voters) => ChangeMembers::ReplaceAllVoters(ids(voters)),
            MembershipStep::Drop(nodes) => ChangeMembers::RemoveNodes(ids(nodes)),
            MembershipStep::HandOver(successor) => {
                let handed = self.raft.trigger().transfer_leader(successor.0).await;
                return handed.map_err(|why| why.to_string());
            }
        };

        let still = [Precondition::CommittedLeaderId { committed_leader_id: lead }];
        self.raft.change_membership_if(change, true, still).await.map(drop).map_err(|why| why.to_string())
    }
}

/// Returns the next change that brings Raft's membership closer to the member list. Returns `None` if they already match, or if a new
/// voter has not caught up yet.
fn next_membership_step(member_list: &MemberList, replication: &Replication) -> Option<MembershipStep> {
    let wanted = member_list.voters();
    let present = member_list.voters_and_learners();
    let nodes: BTreeSet<NodeId> = replication.log_ends.keys().copied().collect();
    if let Some(node) = present.difference(&nodes).next() {
        return Some(MembershipStep::Add(*node));
    }

    // A leader that will not be a voter any more hands over first, so that writes need not wait for an election.
    let voter_sets = &replication.voter_sets;
    let must_hand_over = !wanted.contains(&replication.leader);
    let stays_voter = |node| (wanted.contains(&node) && voter_sets.iter().all(|set| set.contains(&node))).then_some(());
    if must_hand_over && let Some(successor) = replication.choose_successor(stays_voter) {
        return Some(MembershipStep::HandOver(successor));
    }

    if voter_sets.iter().any(|set| *set != wanted) {
        let is_ready =
            |node: &NodeId| replication.has_caught_up(*node) || voter_sets.iter().any(|set| set.contains(node));
        return wanted.iter().all(is_ready).then_some(MembershipStep::Vote(wanted));
    }

    // If all voters were replaced in one step, openraft lets the leader continue as a learner. Do not remove any node until that leader
    // has a successor.
    let gone: BTreeSet<NodeId> = nodes.difference(&present).copied().collect();
    (!gone.is_empty() && !must_hand_over).then_some(MembershipStep::Drop(gone))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::successor::tests::{node_set, replication};
    use claviger_core::cluster::member_list::{Member, MemberRole};
    use claviger_core::name::{DiskId, VerifyingKey};

    fn member_list_with_roles(roles: &[(u64, MemberRole)]) -> MemberList {
        let member = |(n, role): &(u64, MemberRole)| {
            let byte = *n as u8;
            Member { node: NodeId(*n), key: VerifyingKey([byte; 32]), disk: DiskId([byte; 16]), role: *role }
        };
        MemberList { epoch: 2, members: roles.iter().map(member).collect(), previous_voters: node_set(&[1]) }
    }

    fn step_of_leader(member_list: &MemberList, replication: &Replication, leader: u64) -> Option<MembershipStep> {
        next_membership_step(member_list, &Replication { leader: NodeId(leader), ..replication.clone() })
    }

    #[test]
    fn a_node_joins_as_learner_and_votes_when_it_has_caught_up() {
        use MemberRole::{Learner, Voter};
        let joined = member_list_with_roles(&[(1, Voter), (2, Voter), (3, Voter), (4, Learner)]);
        let three = replication(&[&[1, 2, 3]], &[1, 2, 3], &[1, 2, 3]);
        assert_eq!(step_of_leader(&joined, &three, 1), Some(MembershipStep::Add(NodeId(4))));
        let learns = replication(&[&[1, 2, 3]], &[1, 2, 3, 4], &[1, 2, 3]);
        assert_eq!(step_of_leader(&joined, &learns, 1), None);
        let promoted = member_list_with_roles(&[(1, Voter), (2, Voter), (3, Voter), (4, Voter)]);
        assert_eq!(step_of_leader(&promoted, &learns, 1), None, "it has not caught up");
        let caught_up = replication(&[&[1, 2, 3]], &[1, 2, 3, 4], &[1, 2, 3, 4]);
        assert_eq!(step_of_leader(&promoted, &caught_up, 1), Some(MembershipStep::Vote(node_set(&[1, 2, 3, 4]))));
        let between = replication(&[&[1, 2, 3], &[1, 2, 3, 4]], &[1, 2, 3, 4], &[1, 2, 3]);
        assert_eq!(
            step_of_leader(&promoted, &between, 1),
            Some(MembershipStep::Vote(node_set(&[1, 2, 3, 4]))),
            "it completes the joint consensus"
        );
    }

    #[test]
    fn a_dead_voter_is_replaced_in_one_step_and_dropped_when_it_is_retired() {
        use MemberRole::{Learner, Retired, Voter};
        let swapped = member_list_with_roles(&[(1, Voter), (2, Voter), (3, Learner), (4, Voter)]);
        let now = replication(&[&[1, 2, 3]], &[1, 2, 3, 4], &[1, 2, 4]);
        assert_eq!(step_of_leader(&swapped, &now, 1), Some(MembershipStep::Vote(node_set(&[1, 2, 4]))));
        let done = replication(&[&[1, 2, 4]], &[1, 2, 3, 4], &[1, 2, 4]);
        assert_eq!(step_of_leader(&swapped, &done, 1), None, "a learner may stay");
        let retired = member_list_with_roles(&[(1, Voter), (2, Voter), (3, Retired), (4, Voter)]);
        assert_eq!(step_of_leader(&retired, &done, 1), Some(MembershipStep::Drop(node_set(&[3]))));
    }

    #[test]
    fn all_voters_are_replaced_in_one_step_then_leadership_moves() {
        use MemberRole::{Learner, Voter};
        let moved = member_list_with_roles(&[(1, Learner), (2, Learner), (3, Voter), (4, Voter)]);
        let now = replication(&[&[1, 2]], &[1, 2, 3, 4], &[1, 2, 3]);
        assert_eq!(step_of_leader(&moved, &now, 1), None, "one has not caught up");
        let now = replication(&[&[1, 2]], &[1, 2, 3, 4], &[1, 2, 3, 4]);
        assert_eq!(step_of_leader(&moved, &now, 1), Some(MembershipStep::Vote(node_set(&[3, 4]))));
        let done = replication(&[&[3, 4]], &[1, 2, 3, 4], &[1, 2, 4, 3]);
        assert_eq!(step_of_leader(&moved, &done, 1), Some(MembershipStep::HandOver(NodeId(4))));
        assert_eq!(step_of_leader(&moved, &done, 4), None);
    }

    #[test]
    fn dead_voter_does_not_become_leader_when_the_others_are_demoted() {
        use MemberRole::{Learner, Voter};
        let moved = member_list_with_roles(&[(1, Learner), (2, Learner), (3, Voter), (4, Voter), (5, Voter)]);
        let now = replication(&[&[1, 2, 3]], &[1, 2, 3, 4, 5], &[1, 2, 4, 5]);
        assert_eq!(step_of_leader(&moved, &now, 1), Some(MembershipStep::Vote(node_set(&[3, 4, 5]))));
    }

    #[test]
    fn demoted_leader_transfers_leadership_first() {
        use MemberRole::{Learner, Voter};
        let without = member_list_with_roles(&[(1, Learner), (2, Voter), (3, Voter)]);
        let now = replication(&[&[1, 2, 3]], &[1, 2, 3], &[1, 2, 3]);
        assert_eq!(step_of_leader(&without, &now, 1), Some(MembershipStep::HandOver(NodeId(2))));
        assert_eq!(step_of_leader(&without, &now, 2), Some(MembershipStep::Vote(node_set(&[2, 3]))));
        let one_is_off = replication(&[&[1, 2, 3]], &[1, 2, 3], &[1, 3, 2]);
        assert_eq!(
            step_of_leader(&without, &one_is_off, 1),
            Some(MembershipStep::HandOver(NodeId(3))),
            "not to a node that lacks entries"
        );
    }
}
