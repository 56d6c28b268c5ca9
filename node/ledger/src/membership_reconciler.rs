//! Changes Raft's membership to match the member list. The leader does so, one step at a time. A node becomes a voter only when it has
//! caught up, and a voter that leaves is replaced in the same step, so that no change costs the majority.

use crate::peers::Peers;
use crate::raft::shared_state::SharedState;
use crate::raft::{LeaderId, Raft};
use claviger_core::cluster::member_list::MemberList;
use claviger_core::name::NodeId;
use claviger_env::runtime;
use openraft::raft::Precondition;
use openraft::{ChangeMembers, EmptyNode};
use openraft_rt::WatchReceiver;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How often the leader compares Raft's membership with the member list.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Pause after the voters have changed, in which Raft's metrics catch up with the change.
const PAUSE_AFTER_VOTER_CHANGE: Duration = Duration::from_millis(5);
/// Longest pause before a failed step is tried again.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);
/// Longest wait for one step. After that, the membership is compared again.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// A learner has caught up when it is at most this many entries behind.
pub(crate) const CAUGHT_UP_WITHIN: u64 = 256;

pub(crate) struct MembershipReconciler {
    pub raft: Raft,
    pub shared_state: Arc<SharedState>,
    pub peers: Arc<Peers>,
}

/// Raft's membership, as the leader sees it.
#[derive(Clone, Debug, Default)]
struct CurrentMembership {
    /// Two sets during joint consensus.
    voters: Vec<BTreeSet<NodeId>>,
    /// Voters and learners.
    nodes: BTreeSet<NodeId>,
    /// Nodes that are at most `CAUGHT_UP_WITHIN` entries behind the leader.
    caught_up: BTreeSet<NodeId>,
    /// All nodes except the leader, the longest log first.
    by_log_length: Vec<NodeId>,
}

/// The next step towards the member list.
#[derive(Clone, Debug, PartialEq, Eq)]
enum MembershipStep {
    Add(NodeId),
    Vote(BTreeSet<NodeId>),
    HandOver(NodeId),
    Drop(BTreeSet<NodeId>),
}

impl MembershipReconciler {
    pub async fn reconcile_forever(self: Arc<Self>) {
        let mut wait = POLL_INTERVAL;
        loop {
            runtime::sleep(wait).await;
            wait = match self.reconcile_once().await {
                // A leader that has given its vote to another region hands over at once: until then every write crosses the link twice.
                Ok(Some(MembershipStep::Vote(_))) => PAUSE_AFTER_VOTER_CHANGE,
                Ok(_) => POLL_INTERVAL,
                Err(why) => {
                    tracing::warn!(why, "a change of Raft's membership failed, and is tried again");
                    (wait * 2).clamp(POLL_INTERVAL, RETRY_PAUSE_MAX)
                }
            };
        }
    }

    /// Takes the next step towards the member list, if there is one, and returns it.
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
        let Some(step) = next_membership_step(&member_list, &self.current_membership(), self.peers.own_node_id())
        else {
            return Ok(None);
        };

        tracing::info!(?step, "changing Raft's membership to match the member list");
        let taken = runtime::timeout(STEP_TIMEOUT, self.execute_step(step.clone(), lead)).await;
        taken.map_err(|_| "it has not been confirmed yet")?.map(|()| Some(step))
    }

    fn current_membership(&self) -> CurrentMembership {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let last = metrics.last_log_index.unwrap_or(0);
        let membership = metrics.membership_config.membership();

        let matched: BTreeMap<u64, _> = metrics.replication.unwrap_or_default();
        let caught_up = matched.iter().filter(|(_, at)| at.is_some_and(|at| at.index + CAUGHT_UP_WITHIN >= last));
        let mut by_log: Vec<u64> = matched.keys().copied().filter(|node| *node != self.peers.own_node_id().0).collect();
        by_log.sort_by_key(|node| std::cmp::Reverse(matched[node]));

        CurrentMembership {
            voters: membership.get_joint_config().iter().map(|ids| ids.iter().copied().map(NodeId).collect()).collect(),
            nodes: membership.nodes().map(|(id, _)| NodeId(*id)).collect(),
            by_log_length: by_log.into_iter().map(NodeId).collect(),
            caught_up: caught_up.map(|(node, _)| NodeId(*node)).collect(),
        }
    }

    /// If a step fails, the leader takes it again after a pause.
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

/// The next step towards the member list. `None` if the membership matches it, or a new voter has not caught up yet.
fn next_membership_step(
    member_list: &MemberList,
    current: &CurrentMembership,
    leader: NodeId,
) -> Option<MembershipStep> {
    let wanted = member_list.voters();
    let present = member_list.voters_and_learners();
    if let Some(node) = present.difference(&current.nodes).next() {
        return Some(MembershipStep::Add(*node));
    }

    let voters_match = current.voters.iter().all(|voters| *voters == wanted);
    if !voters_match {
        let old = current.voters.iter().flatten().collect::<BTreeSet<_>>();
        let ready = wanted.iter().all(|node| old.contains(node) || current.caught_up.contains(node));
        // A node that is down cannot take over the lead: writes would wait for an election, and the next leader might do the same.
        let may_lead = |node: &&NodeId| {
            current.caught_up.contains(node)
                && current.voters.iter().chain([&wanted]).all(|voters| voters.contains(node))
        };
        let successor = current.by_log_length.iter().find(may_lead);

        return match successor {
            // A leader that will not be a voter any more hands over first, so that writes need not wait for an election.
            Some(successor) if !wanted.contains(&leader) => Some(MembershipStep::HandOver(*successor)),
            Some(_) | None => ready.then_some(MembershipStep::Vote(wanted)),
        };
    }

    // All voters were replaced in one step, the leader too. openraft would let it continue to lead as a learner.
    let voter = current.by_log_length.iter().find(|node| wanted.contains(node)).filter(|_| !wanted.contains(&leader));
    if let Some(successor) = voter {
        return Some(MembershipStep::HandOver(*successor));
    }

    let gone: BTreeSet<NodeId> = current.nodes.difference(&present).copied().collect();
    (!gone.is_empty()).then_some(MembershipStep::Drop(gone))
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_core::cluster::member_list::{Member, MemberRole};
    use claviger_core::name::{DiskId, VerifyingKey};

    fn member_list_with_roles(roles: &[(u64, MemberRole)]) -> MemberList {
        let member = |(n, role): &(u64, MemberRole)| {
            let byte = *n as u8;
            Member { node: NodeId(*n), key: VerifyingKey([byte; 32]), disk: DiskId([byte; 16]), role: *role }
        };
        MemberList { epoch: 2, members: roles.iter().map(member).collect(), previous_voters: node_set(&[1]) }
    }

    fn node_set(nodes: &[u64]) -> BTreeSet<NodeId> {
        nodes.iter().copied().map(NodeId).collect()
    }

    fn membership(voters: &[&[u64]], nodes: &[u64], caught_up: &[u64]) -> CurrentMembership {
        let voters = voters.iter().map(|v| node_set(v)).collect();
        let by_log_length = caught_up.iter().copied().map(NodeId).collect();
        CurrentMembership { voters, nodes: node_set(nodes), caught_up: node_set(caught_up), by_log_length }
    }

    #[test]
    fn a_node_joins_as_learner_and_votes_when_it_has_caught_up() {
        use MemberRole::{Learner, Voter};
        let joined = member_list_with_roles(&[(1, Voter), (2, Voter), (3, Voter), (4, Learner)]);
        let three = membership(&[&[1, 2, 3]], &[1, 2, 3], &[1, 2, 3]);
        assert_eq!(next_membership_step(&joined, &three, NodeId(1)), Some(MembershipStep::Add(NodeId(4))));
        let learns = membership(&[&[1, 2, 3]], &[1, 2, 3, 4], &[1, 2, 3]);
        assert_eq!(next_membership_step(&joined, &learns, NodeId(1)), None);
        let promoted = member_list_with_roles(&[(1, Voter), (2, Voter), (3, Voter), (4, Voter)]);
        assert_eq!(next_membership_step(&promoted, &learns, NodeId(1)), None, "it has not caught up");
        let caught_up = CurrentMembership { caught_up: node_set(&[1, 2, 3, 4]), ..learns };
        assert_eq!(
            next_membership_step(&promoted, &caught_up, NodeId(1)),
            Some(MembershipStep::Vote(node_set(&[1, 2, 3, 4])))
        );
        let between = membership(&[&[1, 2, 3], &[1, 2, 3, 4]], &[1, 2, 3, 4], &[1, 2, 3]);
        assert_eq!(
            next_membership_step(&promoted, &between, NodeId(1)),
            Some(MembershipStep::Vote(node_set(&[1, 2, 3, 4]))),
            "it completes the joint consensus"
        );
    }

    #[test]
    fn a_dead_voter_is_replaced_in_one_step_and_dropped_when_it_is_retired() {
        use MemberRole::{Learner, Retired, Voter};
        let swapped = member_list_with_roles(&[(1, Voter), (2, Voter), (3, Learner), (4, Voter)]);
        let now = membership(&[&[1, 2, 3]], &[1, 2, 3, 4], &[1, 2, 4]);
        assert_eq!(next_membership_step(&swapped, &now, NodeId(1)), Some(MembershipStep::Vote(node_set(&[1, 2, 4]))));
        let done = membership(&[&[1, 2, 4]], &[1, 2, 3, 4], &[1, 2, 4]);
        assert_eq!(next_membership_step(&swapped, &done, NodeId(1)), None, "a learner may stay");
        let retired = member_list_with_roles(&[(1, Voter), (2, Voter), (3, Retired), (4, Voter)]);
        assert_eq!(next_membership_step(&retired, &done, NodeId(1)), Some(MembershipStep::Drop(node_set(&[3]))));
    }

    #[test]
    fn all_voters_are_replaced_in_one_step_then_leadership_moves() {
        use MemberRole::{Learner, Voter};
        let moved = member_list_with_roles(&[(1, Learner), (2, Learner), (3, Voter), (4, Voter)]);
        let now = membership(&[&[1, 2]], &[1, 2, 3, 4], &[1, 2, 3]);
        assert_eq!(next_membership_step(&moved, &now, NodeId(1)), None, "one has not caught up");
        let now = membership(&[&[1, 2]], &[1, 2, 3, 4], &[1, 2, 3, 4]);
        assert_eq!(next_membership_step(&moved, &now, NodeId(1)), Some(MembershipStep::Vote(node_set(&[3, 4]))));
        let done = membership(&[&[3, 4]], &[1, 2, 3, 4], &[1, 2, 4, 3]);
        assert_eq!(next_membership_step(&moved, &done, NodeId(1)), Some(MembershipStep::HandOver(NodeId(4))));
        assert_eq!(next_membership_step(&moved, &done, NodeId(4)), None);
    }

    #[test]
    fn dead_voter_does_not_become_leader_when_the_others_are_demoted() {
        use MemberRole::{Learner, Voter};
        let moved = member_list_with_roles(&[(1, Learner), (2, Learner), (3, Voter), (4, Voter), (5, Voter)]);
        let now = CurrentMembership {
            by_log_length: vec![NodeId(3)],
            ..membership(&[&[1, 2, 3]], &[1, 2, 3, 4, 5], &[1, 2, 4, 5])
        };
        assert_eq!(next_membership_step(&moved, &now, NodeId(1)), Some(MembershipStep::Vote(node_set(&[3, 4, 5]))));
    }

    #[test]
    fn demoted_leader_transfers_leadership_first() {
        use MemberRole::{Learner, Voter};
        let without = member_list_with_roles(&[(1, Learner), (2, Voter), (3, Voter)]);
        let now = membership(&[&[1, 2, 3]], &[1, 2, 3], &[1, 2, 3]);
        assert_eq!(next_membership_step(&without, &now, NodeId(1)), Some(MembershipStep::HandOver(NodeId(2))));
        assert_eq!(next_membership_step(&without, &now, NodeId(2)), Some(MembershipStep::Vote(node_set(&[2, 3]))));
        let one_is_off = membership(&[&[1, 2, 3]], &[1, 2, 3], &[1, 3, 2]);
        assert_eq!(
            next_membership_step(&without, &one_is_off, NodeId(1)),
            Some(MembershipStep::HandOver(NodeId(3))),
            "not to a node that lacks entries"
        );
    }
}
