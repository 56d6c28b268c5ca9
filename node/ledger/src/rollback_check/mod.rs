//! The rollback check at each start. Before a node votes or acknowledges anything, it asks the other nodes what they know about its disk. A
//! majority of voters, itself included, must have answered. If one of them knows something that the disk does not hold, the disk was rolled
//! back, and the node halts. This needs no leader: each node answers from what it has seen and stored, even during its own check.
//!
//! Once a second, the leader tells the other nodes what it knows about the disks. These facts are not in Raft's log, because nothing can
//! be written to the log while all nodes are sealed. So the check has two limits. A disk that loses only its last second of writes may
//! pass, if the node that knew of those writes is gone. And a rollback of all disks together always goes unnoticed.

mod disk_facts;
mod facts_store;

pub(crate) use facts_store::{DiskFactsStore, delete_disk_facts};

use crate::peers::{FrameRejection, Peers};
use crate::raft::log::RaftLog;
use crate::raft::wire::{WireFormat, decode_required};
use crate::raft::{Raft, StoredMembership, Types, log_id_to_watermark_position, vote_to_ballot};
use crate::timers::{BACKGROUND_INTERVAL, CALL_WAIT, RETRY_PAUSE, ROLLBACK_QUERY_INTERVAL};
use crate::watermark::LogProgress;
use crate::{DiskRollback, FatalError, HaltHandle};
use claviger_core::cluster::member_list::{ACTIVE_MEMBERS_MAX, MemberList};
use claviger_core::mutation;
use claviger_core::name::NodeId;
use claviger_env::disk::DiskFailed;
use claviger_env::runtime;
use claviger_env::watch;
use claviger_proto::peer::v1 as pb;
use claviger_proto::peer::v1::recall_request;
use disk_facts::DiskState;
pub(crate) use disk_facts::{DiskFacts, NodeStart};
use futures_util::{StreamExt, stream::FuturesUnordered};
use openraft::RaftState;
use openraft_rt::WatchReceiver;
use std::collections::BTreeSet;
use std::sync::Arc;

pub(crate) struct RollbackCheck {
    pub peers: Arc<Peers>,
    pub raft: Raft,
    pub log: RaftLog,
    pub memory: Arc<DiskFactsStore>,
    pub halt: HaltHandle,
    pub start: NodeStart,
    /// True once enough nodes have answered.
    pub passed: watch::Sender<bool>,
}

/// A member's answer about this node's disk.
struct DiskReport {
    from: NodeId,
    known: DiskFacts,
    /// Raft's membership, as the answering member knows it.
    membership: StoredMembership,
}

impl RollbackCheck {
    /// True if this node may vote and acknowledge.
    pub fn has_passed(&self) -> bool {
        (*self.passed.borrow() && !self.halt.is_halted()) || mutation!(HandshakeSkipped)
    }

    /// Queries the members until all of them have answered, so that each member learns that this node has started. This node takes part
    /// in Raft as soon as enough members have answered. The node halts if any answer, even a late one, shows that its disk was rolled
    /// back.
    pub async fn query_members_and_check_own_disk(self: Arc<Self>) {
        let mut heard = BTreeSet::from([self.peers.own_node_id().0]);
        let Ok(mut membership) = self.effective_raft_membership().await else { return };
        let mut generation = self.peers.newest_chain().generation();

        loop {
            // If the generation has changed, discard the earlier answers. A recovery may have replaced the voters, and only answers
            // from after the recovery name the new voters.
            if self.peers.newest_chain().generation() != generation {
                generation = self.peers.newest_chain().generation();
                heard = BTreeSet::from([self.peers.own_node_id().0]);
            }

            // Without a cluster, no other node can know anything about this disk.
            if self.peers.lineage().is_none()
                || self.has_majority_answered(&membership, &heard)
                || mutation!(HandshakeSkipped)
            {
                self.allow_participation();
            }

            let unheard: Vec<_> =
                self.peers.other_members().into_iter().filter(|node| !heard.contains(&node.0)).collect();
            if unheard.is_empty() && *self.passed.borrow() {
                return;
            }

            let mut answers: FuturesUnordered<_> =
                unheard.into_iter().map(|node| self.ask_member_about_own_disk(node)).collect();
            while let Some(answer) = answers.next().await {
                let Some(report) = answer else { continue };
                if !self.check_own_disk_or_halt(Some(report.from), &report.known) {
                    return;
                }

                heard.insert(report.from.0);
                membership = newer_membership(membership, report.membership);
                if self.has_majority_answered(&membership, &heard) {
                    self.allow_participation();
                }
            }

            runtime::sleep(if *self.passed.borrow() { ROLLBACK_QUERY_INTERVAL } else { RETRY_PAUSE }).await;
        }
    }

    /// Stops taking part in Raft until the rollback check has passed again ([`RollbackCheck::query_members_and_check_own_disk`]). This
    /// is called when the node joins a cluster, because the node may have been a member of that cluster before.
    pub fn suspend_participation(&self) {
        self.raft.runtime_config().elect(false);
        self.passed.replace(false);
    }

    pub fn may_stand_for_election(&self) -> bool {
        self.has_passed() && !self.halt.is_halted()
    }

    /// From now on this node votes, acknowledges, and may stand for election.
    fn allow_participation(&self) {
        if !*self.passed.borrow() && !self.halt.is_halted() {
            self.raft.runtime_config().elect(true);
            self.passed.replace(true);
        }
    }

    /// Every second, stores the known facts about disks. The leader also sends these facts to the other nodes.
    pub async fn save_and_broadcast_facts_forever(self: Arc<Self>) {
        loop {
            runtime::sleep(BACKGROUND_INTERVAL).await;
            let leads = self.record_commits_if_leader();
            if let Err(failed) = self.memory.save_changed_facts().await {
                return self.halt.halt(FatalError::Disk(failed));
            }

            if leads {
                self.broadcast_disk_facts().await;
            }
        }
    }

    /// Returns true if this node leads. A leader also records that other nodes hold the entries that they acknowledged, once those
    /// entries are committed.
    fn record_commits_if_leader(&self) -> bool {
        let metrics = self.raft.metrics().borrow_watched().clone();
        if metrics.current_leader != Some(self.peers.own_node_id().0) {
            return false;
        }

        if let Some(applied) = &metrics.last_applied {
            self.memory
                .mark_acknowledged_as_committed(vote_to_ballot(&metrics.vote), log_id_to_watermark_position(applied));
        }
        true
    }

    async fn broadcast_disk_facts(&self) {
        let present = self.peers.member_list().map(|member_list| member_list.voters_and_learners()).unwrap_or_default();
        let known = self.memory.all_facts().into_iter().filter(|(node, _)| present.contains(node));
        let known: Vec<_> = known.map(|(node, known)| known.to_wire(node)).collect();

        let tell = || recall_request::Body::Tell(pb::RecallTell { known: known.clone() });
        let calls = self.peers.other_members().into_iter().map(|node| self.send_request_to_member(node, tell()));
        // Ignore failures: the facts are sent again in a second.
        drop(futures_util::future::join_all(calls).await);
    }

    async fn send_request_to_member(&self, to: NodeId, body: recall_request::Body) -> Option<pb::RecallReply> {
        let request = pb::RecallRequest { envelope: None, body: Some(body) };
        self.peers.call_member(to, request, CALL_WAIT).await.ok()
    }

    async fn ask_member_about_own_disk(&self, node: NodeId) -> Option<DiskReport> {
        let request = recall_request::Body::Ask(self.own_disk_state().to_wire());
        let reply = self.send_request_to_member(node, request).await?;

        let (subject, known) = DiskFacts::from_wire(reply.known?).ok()?;
        if subject != self.peers.own_node_id() {
            return None;
        }

        Some(DiskReport { from: node, known, membership: decode_required(reply.membership).ok()? })
    }

    fn own_disk_state(&self) -> DiskState {
        let LogProgress { vote, last } = self.log.progress_in_log_or_state();
        DiskState { start: self.start, vote, last }
    }

    /// Handles a node's query about its own disk, or a broadcast of facts from the leader.
    pub async fn handle_query_or_broadcast(
        &self,
        from: NodeId,
        body: recall_request::Body,
    ) -> Result<pb::RecallReply, FrameRejection> {
        match body {
            recall_request::Body::Ask(req) => {
                let own = DiskState::from_wire(req).map_err(|_| FrameRejection::Unreadable)?;
                let recorded = self.memory.record_start_unless_rolled_back(from, &own).await;
                let known = recorded.map_err(|failed| self.halt_on_disk_error(failed))?;

                let membership = Some(self.effective_raft_membership().await?.to_wire());
                Ok(pb::RecallReply { envelope: None, known: Some(known.to_wire(from)), membership })
            }
            recall_request::Body::Tell(tell) => {
                self.handle_disk_facts_broadcast(from, tell)?;
                Ok(pb::RecallReply::default())
            }
        }
    }

    fn handle_disk_facts_broadcast(&self, from: NodeId, tell: pb::RecallTell) -> Result<(), FrameRejection> {
        if tell.known.len() > ACTIVE_MEMBERS_MAX {
            return Err(FrameRejection::Unreadable);
        }

        // Accept facts only from the current leader. An earlier leader has already sent what it knew, and a node that wrongly thinks
        // that it is the leader must be ignored.
        if self.raft.metrics().borrow_watched().current_leader != Some(from.0) {
            return Ok(());
        }

        for known in tell.known {
            let (node, known) = DiskFacts::from_wire(known).map_err(|_| FrameRejection::Unreadable)?;
            if node == self.peers.own_node_id() {
                self.check_own_disk_or_halt(Some(from), &known);
            } else if self.peers.are_all_members([node.0].into_iter()) {
                let LogProgress { vote, last } = self.log.progress_in_log_or_state();
                self.memory.merge_facts(node, &known.limited_to_own_progress(vote, last));
            }
        }
        Ok(())
    }

    /// Returns true if this node's disk has everything that it is known to have held. Otherwise halts the node.
    fn check_own_disk_or_halt(&self, known_by: Option<NodeId>, known: &DiskFacts) -> bool {
        let lost = known.find_rollback_loss(&self.own_disk_state()).filter(|_| !mutation!(HandshakeSkipped));
        let Some(lost) = lost else { return true };

        // Stopping can take a long time. During that time, the node must not lead or stand for election.
        self.raft.runtime_config().elect(false);
        self.raft.runtime_config().heartbeat(false);
        self.halt.halt(FatalError::RolledBack(DiskRollback { known_by, lost }));
        false
    }

    fn halt_on_disk_error(&self, failed: DiskFailed) -> FrameRejection {
        self.halt.halt(FatalError::Disk(failed));
        FrameRejection::Stopped
    }

    async fn effective_raft_membership(&self) -> Result<StoredMembership, FrameRejection> {
        let effective = |state: &RaftState<Types>| (**state.membership_state.effective()).clone();
        self.raft.with_raft_state(effective).await.map_err(|_| FrameRejection::Stopped)
    }

    fn has_majority_answered(&self, membership: &StoredMembership, heard: &BTreeSet<u64>) -> bool {
        has_majority_answered(membership, self.peers.member_list().as_ref(), heard)
    }
}

/// True if a majority of voters has answered. During joint consensus, both configurations need a majority. Before Raft has begun,
/// the voters of the genesis count. But if the member list has changed since the genesis, another node must first report the current
/// voters. The member list is not enough, because the voters that it names may not vote yet, or may soon stop voting.
fn has_majority_answered(
    membership: &StoredMembership,
    member_list: Option<&MemberList>,
    heard: &BTreeSet<u64>,
) -> bool {
    let most = |voters: &BTreeSet<u64>| voters.intersection(heard).count() > voters.len() / 2;
    let configurations = membership.membership().get_joint_config();

    if configurations.is_empty() {
        let first = member_list.filter(|member_list| member_list.epoch == 1);
        return first.is_some_and(|member_list| most(&member_list.voters().iter().map(|node| node.0).collect()));
    }
    configurations.iter().all(most)
}

/// Returns the newer of two memberships. A node that was away for a long time may know only a membership whose members have all
/// left. If the newer membership names unknown nodes, this node learns about them from the config chain, and then asks them.
fn newer_membership(own: StoredMembership, theirs: StoredMembership) -> StoredMembership {
    if theirs.log_id() > own.log_id() { theirs } else { own }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{LeaderId, Membership};
    use claviger_core::cluster::member_list::{Member, MemberRole};
    use claviger_core::name::{DiskId, VerifyingKey};
    use openraft::{EmptyNode, LogId};
    use std::collections::BTreeMap;

    fn member_list_with_roles(epoch: u64, roles: &[(u64, MemberRole)]) -> MemberList {
        let member = |(n, role): &(u64, MemberRole)| {
            let byte = *n as u8;
            Member { node: NodeId(*n), key: VerifyingKey([byte; 32]), disk: DiskId([byte; 16]), role: *role }
        };
        MemberList { epoch, members: roles.iter().map(member).collect(), previous_voters: BTreeSet::new() }
    }

    /// Raft's membership as of the entry at `index`.
    fn membership_at(index: u64, voters: &[&[u64]]) -> StoredMembership {
        let nodes: BTreeMap<u64, EmptyNode> = voters.concat().into_iter().map(|node| (node, EmptyNode {})).collect();
        let sets = voters.iter().map(|set| set.iter().copied().collect()).collect();
        let at = LogId { leader_id: LeaderId { term: 2, node_id: 1 }, index };
        StoredMembership::new(Some(at), Membership::new(sets, nodes).unwrap())
    }

    fn is_majority(membership: &StoredMembership, member_list: &MemberList, heard: &[u64]) -> bool {
        has_majority_answered(membership, Some(member_list), &heard.iter().copied().collect())
    }

    #[test]
    fn before_raft_has_begun_a_majority_of_the_genesis_is_enough() {
        let unknown = StoredMembership::default();
        let three = member_list_with_roles(1, &[1, 2, 3].map(|n| (n, MemberRole::Voter)));
        assert_eq!([is_majority(&unknown, &three, &[1]), is_majority(&unknown, &three, &[1, 3])], [false, true]);
        assert!(
            is_majority(&unknown, &member_list_with_roles(1, &[(1, MemberRole::Voter)]), &[1]),
            "a node alone in its cluster"
        );
        assert!(
            !has_majority_answered(&unknown, None, &BTreeSet::from([1])),
            "without a member list there is no majority"
        );
    }

    #[test]
    fn joined_node_must_learn_the_voters_and_then_hear_a_majority() {
        let unknown = StoredMembership::default();
        let joined = member_list_with_roles(
            2,
            &[(1, MemberRole::Voter), (2, MemberRole::Voter), (3, MemberRole::Voter), (4, MemberRole::Learner)],
        );
        assert!(!is_majority(&unknown, &joined, &[1, 2, 4]));
        let three = membership_at(5, &[&[1, 2, 3]]);
        assert_eq!([is_majority(&three, &joined, &[1, 4]), is_majority(&three, &joined, &[1, 2, 4])], [false, true]);
        let alone = member_list_with_roles(3, &[(1, MemberRole::Learner), (4, MemberRole::Voter)]);
        assert!(!is_majority(&unknown, &alone, &[4]), "it is wanted as the only voter, and is none yet");
    }

    #[test]
    fn joint_consensus_needs_both_majorities_and_newer_membership_wins() {
        let swapped = member_list_with_roles(
            2,
            &[(1, MemberRole::Voter), (2, MemberRole::Voter), (3, MemberRole::Learner), (4, MemberRole::Voter)],
        );
        let old = membership_at(5, &[&[1, 2, 3]]);
        let joint = membership_at(9, &[&[1, 2, 3], &[1, 2, 4]]);
        assert_eq!([is_majority(&joint, &swapped, &[1, 3]), is_majority(&joint, &swapped, &[1, 2])], [false, true]);
        assert_eq!(
            (newer_membership(old.clone(), joint.clone()), newer_membership(joint.clone(), old.clone())),
            (joint.clone(), joint)
        );
        assert_eq!(newer_membership(StoredMembership::default(), old.clone()), old);
    }
}
