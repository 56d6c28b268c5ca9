//! Changes Raft's membership to match the member list. The leader does so, one step at a time. A node becomes a voter only when it has
//! caught up, and a voter that leaves is replaced in the same step, so that no change costs the majority.

use crate::peers::Peers;
use crate::raft::store::SharedState;
use crate::raft::{LeaderId, LogId, Raft, Vote};
use claviger_core::member_list::MemberList;
use claviger_core::name::NodeId;
use claviger_env::runtime;
use openraft::raft::Precondition;
use openraft::{ChangeMembers, EmptyNode};
use openraft_rt::WatchReceiver;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How often the leader compares Raft's membership with the member list.
const LOOK_EACH: Duration = Duration::from_millis(250);
/// Pause after the voters have changed, in which Raft's metrics catch up with the change.
const AFTER_VOTE: Duration = Duration::from_millis(5);
/// Longest pause before a failed step is tried again.
const LOOK_AGAIN_MAX: Duration = Duration::from_secs(2);
/// Longest wait for one step. After that, the membership is compared again.
const PATIENCE: Duration = Duration::from_secs(10);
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
    by_log: Vec<NodeId>,
}

/// The next step towards the member list.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    Add(NodeId),
    Vote(BTreeSet<NodeId>),
    HandOver(NodeId),
    Drop(BTreeSet<NodeId>),
}

impl MembershipReconciler {
    pub async fn run(self: Arc<Self>) {
        let mut wait = LOOK_EACH;
        loop {
            runtime::sleep(wait).await;
            wait = match self.look().await {
                // A leader that has given its vote to another region hands over at once: until then every write crosses the link twice.
                Ok(Some(Step::Vote(_))) => AFTER_VOTE,
                Ok(_) => LOOK_EACH,
                Err(why) => {
                    tracing::warn!(why, "a change of Raft's membership failed, and is tried again");
                    (wait * 2).clamp(LOOK_EACH, LOOK_AGAIN_MAX)
                }
            };
        }
    }

    /// Takes the next step towards the member list, if there is one, and returns it.
    async fn look(&self) -> Result<Option<Step>, String> {
        // In recovery mode, the node votes alone. It must add no other node until the mandate is in the config chain.
        if !self.raft.is_leader() || self.peers.recovery_grant().is_some() {
            return Ok(None);
        }
        let Some(lead) = self.lead() else { return Ok(None) };
        let roster = self.shared_state.view.read().roster().cloned();
        let Some(step) = roster.and_then(|roster| next(&roster, &self.seated(), self.peers.node())) else {
            return Ok(None);
        };
        tracing::info!(?step, "changing Raft's membership to match the roster");
        let taken = runtime::timeout(PATIENCE, self.take(step.clone(), lead)).await;
        taken.map_err(|_| "it has not been confirmed yet")?.map(|()| Some(step))
    }

    /// The leader id under which this node may change the membership.
    fn lead(&self) -> Option<LeaderId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        committed_lead(&metrics.vote, metrics.cluster_committed.as_ref())
    }

    fn seated(&self) -> CurrentMembership {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let last = metrics.last_log_index.unwrap_or(0);
        let membership = metrics.membership_config.membership();
        let set = |ids: &BTreeSet<u64>| ids.iter().copied().map(NodeId).collect();
        let near = |(node, matched): (u64, Option<u64>)| {
            matched.filter(|at| at + CAUGHT_UP_WITHIN >= last).map(|_| NodeId(node))
        };
        let matched: BTreeMap<u64, _> = metrics.replication.unwrap_or_default();
        let mut by_log: Vec<u64> = matched.keys().copied().filter(|node| *node != self.peers.node().0).collect();
        by_log.sort_by_key(|node| std::cmp::Reverse(matched[node]));
        CurrentMembership {
            voters: membership.get_joint_config().iter().map(set).collect(),
            nodes: membership.nodes().map(|(id, _)| NodeId(*id)).collect(),
            by_log: by_log.into_iter().map(NodeId).collect(),
            caught_up: matched.iter().filter_map(|(node, at)| near((*node, at.map(|at| at.index)))).collect(),
        }
    }

    /// If a step fails, the leader takes it again after a pause.
    async fn take(&self, step: Step, lead: LeaderId) -> Result<(), String> {
        let ids = |nodes: BTreeSet<NodeId>| nodes.iter().map(|node| node.0).collect::<BTreeSet<u64>>();
        let change = match step {
            Step::Add(node) => ChangeMembers::AddNodes(BTreeMap::from([(node.0, EmptyNode {})])),
            Step::Vote(voters) => ChangeMembers::ReplaceAllVoters(ids(voters)),
            Step::Drop(nodes) => ChangeMembers::RemoveNodes(ids(nodes)),
            Step::HandOver(successor) => {
                let handed = self.raft.trigger().transfer_leader(successor.0).await;
                return handed.map_err(|why| why.to_string());
            }
        };
        let still = [Precondition::CommittedLeaderId { committed_leader_id: lead }];
        self.raft.change_membership_if(change, true, still).await.map(drop).map_err(|why| why.to_string())
    }
}

/// The leader id of `vote`, if an entry of its own term is committed. Before that, a membership change of an earlier leader could still be
/// committed beside a new one, by a majority that shares no node with the other: acknowledged writes would be lost. openraft checks this
/// itself from 0.10.2 on.
fn committed_lead(vote: &Vote, committed: Option<&LogId>) -> Option<LeaderId> {
    let own = committed.is_some_and(|last| last.leader_id == vote.leader_id);
    (vote.committed && own).then_some(vote.leader_id)
}

/// The next step towards the member list. `None` if the membership matches it, or a new voter has not caught up yet.
fn next(roster: &MemberList, now: &CurrentMembership, leader: NodeId) -> Option<Step> {
    let (wanted, present) = (roster.voters(), roster.present());
    if let Some(node) = present.difference(&now.nodes).next() {
        return Some(Step::Add(*node));
    }
    let seated = now.voters.iter().all(|voters| *voters == wanted);
    if !seated {
        let old = now.voters.iter().flatten().collect::<BTreeSet<_>>();
        let ready = wanted.iter().all(|node| old.contains(node) || now.caught_up.contains(node));
        // A node that is down cannot take over the lead: writes would wait for an election, and the next leader might do the same.
        let may_lead = |node: &&NodeId| {
            now.caught_up.contains(node) && now.voters.iter().chain([&wanted]).all(|voters| voters.contains(node))
        };
        let successor = now.by_log.iter().find(may_lead);
        return match successor {
            // A leader that will not be a voter any more hands over first, so that writes need not wait for an election.
            Some(successor) if !wanted.contains(&leader) => Some(Step::HandOver(*successor)),
            Some(_) | None => ready.then_some(Step::Vote(wanted)),
        };
    }
    // All voters were replaced in one step, the leader too. openraft would let it continue to lead as a learner.
    let voter = now.by_log.iter().find(|node| wanted.contains(node)).filter(|_| !wanted.contains(&leader));
    if let Some(successor) = voter {
        return Some(Step::HandOver(*successor));
    }
    let gone: BTreeSet<NodeId> = now.nodes.difference(&present).copied().collect();
    (!gone.is_empty()).then_some(Step::Drop(gone))
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_core::member_list::{Member, Role};
    use claviger_core::name::{DiskId, VerifyingKey};

    fn roster(lines: &[(u64, Role)]) -> MemberList {
        let line = |(n, role): &(u64, Role)| {
            let byte = *n as u8;
            Member { node: NodeId(*n), key: VerifyingKey([byte; 32]), disk: DiskId([byte; 16]), role: *role }
        };
        MemberList { epoch: 2, members: lines.iter().map(line).collect(), before: set(&[1]) }
    }

    fn set(nodes: &[u64]) -> BTreeSet<NodeId> {
        nodes.iter().copied().map(NodeId).collect()
    }

    fn seated(voters: &[&[u64]], nodes: &[u64], caught_up: &[u64]) -> CurrentMembership {
        let voters = voters.iter().map(|v| set(v)).collect();
        let by_log = caught_up.iter().copied().map(NodeId).collect();
        CurrentMembership { voters, nodes: set(nodes), caught_up: set(caught_up), by_log }
    }

    #[test]
    fn refuses_to_change_the_membership_before_an_entry_of_its_own_term_is_committed() {
        let at = |term, index| LogId::new(LeaderId { term, node_id: 1 }, index);
        let leads = Vote::new_committed(3, 1);
        assert_eq!([None, Some(at(2, 9))].map(|last| committed_lead(&leads, last.as_ref())), [None, None]);
        assert_eq!(committed_lead(&leads, Some(&at(3, 10))), Some(leads.leader_id));
        assert_eq!(committed_lead(&Vote::new(3, 1), Some(&at(3, 10))), None, "it is a candidate");
    }

    #[test]
    fn a_node_joins_as_learner_and_votes_when_it_has_caught_up() {
        use Role::{Learner, Voter};
        let joined = roster(&[(1, Voter), (2, Voter), (3, Voter), (4, Learner)]);
        let three = seated(&[&[1, 2, 3]], &[1, 2, 3], &[1, 2, 3]);
        assert_eq!(next(&joined, &three, NodeId(1)), Some(Step::Add(NodeId(4))));
        let learns = seated(&[&[1, 2, 3]], &[1, 2, 3, 4], &[1, 2, 3]);
        assert_eq!(next(&joined, &learns, NodeId(1)), None);
        let promoted = roster(&[(1, Voter), (2, Voter), (3, Voter), (4, Voter)]);
        assert_eq!(next(&promoted, &learns, NodeId(1)), None, "it has not caught up");
        let caught_up = CurrentMembership { caught_up: set(&[1, 2, 3, 4]), ..learns };
        assert_eq!(next(&promoted, &caught_up, NodeId(1)), Some(Step::Vote(set(&[1, 2, 3, 4]))));
        let between = seated(&[&[1, 2, 3], &[1, 2, 3, 4]], &[1, 2, 3, 4], &[1, 2, 3]);
        assert_eq!(
            next(&promoted, &between, NodeId(1)),
            Some(Step::Vote(set(&[1, 2, 3, 4]))),
            "it completes the joint consensus"
        );
    }

    #[test]
    fn a_dead_voter_is_replaced_in_one_step_and_dropped_when_it_is_retired() {
        use Role::{Learner, Retired, Voter};
        let swapped = roster(&[(1, Voter), (2, Voter), (3, Learner), (4, Voter)]);
        let now = seated(&[&[1, 2, 3]], &[1, 2, 3, 4], &[1, 2, 4]);
        assert_eq!(next(&swapped, &now, NodeId(1)), Some(Step::Vote(set(&[1, 2, 4]))));
        let done = seated(&[&[1, 2, 4]], &[1, 2, 3, 4], &[1, 2, 4]);
        assert_eq!(next(&swapped, &done, NodeId(1)), None, "a learner may stay");
        let retired = roster(&[(1, Voter), (2, Voter), (3, Retired), (4, Voter)]);
        assert_eq!(next(&retired, &done, NodeId(1)), Some(Step::Drop(set(&[3]))));
    }

    #[test]
    fn all_votes_move_in_one_step_and_the_lead_follows_them() {
        use Role::{Learner, Voter};
        let moved = roster(&[(1, Learner), (2, Learner), (3, Voter), (4, Voter)]);
        let now = seated(&[&[1, 2]], &[1, 2, 3, 4], &[1, 2, 3]);
        assert_eq!(next(&moved, &now, NodeId(1)), None, "one has not caught up");
        let now = seated(&[&[1, 2]], &[1, 2, 3, 4], &[1, 2, 3, 4]);
        assert_eq!(next(&moved, &now, NodeId(1)), Some(Step::Vote(set(&[3, 4]))));
        let done = seated(&[&[3, 4]], &[1, 2, 3, 4], &[1, 2, 4, 3]);
        assert_eq!(next(&moved, &done, NodeId(1)), Some(Step::HandOver(NodeId(4))));
        assert_eq!(next(&moved, &done, NodeId(4)), None);
    }

    #[test]
    fn a_dead_voter_does_not_get_the_lead_when_the_others_give_their_votes_away() {
        use Role::{Learner, Voter};
        let moved = roster(&[(1, Learner), (2, Learner), (3, Voter), (4, Voter), (5, Voter)]);
        let now =
            CurrentMembership { by_log: vec![NodeId(3)], ..seated(&[&[1, 2, 3]], &[1, 2, 3, 4, 5], &[1, 2, 4, 5]) };
        assert_eq!(next(&moved, &now, NodeId(1)), Some(Step::Vote(set(&[3, 4, 5]))));
    }

    #[test]
    fn a_leader_that_is_to_go_hands_over_first() {
        use Role::{Learner, Voter};
        let without = roster(&[(1, Learner), (2, Voter), (3, Voter)]);
        let now = seated(&[&[1, 2, 3]], &[1, 2, 3], &[1, 2, 3]);
        assert_eq!(next(&without, &now, NodeId(1)), Some(Step::HandOver(NodeId(2))));
        assert_eq!(next(&without, &now, NodeId(2)), Some(Step::Vote(set(&[2, 3]))));
        let one_is_off = seated(&[&[1, 2, 3]], &[1, 2, 3], &[1, 3, 2]);
        assert_eq!(
            next(&without, &one_is_off, NodeId(1)),
            Some(Step::HandOver(NodeId(3))),
            "not to a node that lacks entries"
        );
    }
}
