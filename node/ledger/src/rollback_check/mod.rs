//! The rollback check at each start. Before a node votes or acknowledges anything, it asks the other nodes what they know about its disk. A
//! majority of voters, itself included, must have answered. If one of them knows something that the disk does not hold, the disk was rolled
//! back, and the node halts. This needs no leader: each node answers from what it has seen and stored, even during its own check.
//!
//! The leader tells the other nodes what it knows, once a second. That is not in Raft's log, because nothing can be written there while all
//! nodes are sealed. So the loss of the last second may go unnoticed if the node that knew better is gone, and a rollback of all disks
//! together always does.

mod known;
mod memory;

pub(crate) use memory::{Memory, forget};

use crate::peers::{Peers, Turned};
use crate::raft::log::Log;
use crate::raft::wire::{Wire, need};
use crate::raft::{Raft, StoredMembership, Types, ballot, position};
use crate::{Fatal, Halt, RolledBack};
use claviger_core::member_list::{MemberList, PRESENT_MAX};
use claviger_core::mutation;
use claviger_core::name::NodeId;
use claviger_env::disk::DiskFailed;
use claviger_env::runtime;
use claviger_env::watch;
use claviger_proto::peer::v1 as pb;
use claviger_proto::peer::v1::recall_request;
use futures_util::{StreamExt, stream::FuturesUnordered};
use known::Own;
pub(crate) use known::{Known, Life};
use openraft::RaftState;
use openraft_rt::WatchReceiver;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How often a leader tells the others what it knows, and every node stores what it knows.
const TELL_EVERY: Duration = Duration::from_secs(1);
/// Longest wait for one answer, before all nodes that have not answered are asked again.
const ANSWER_WAIT: Duration = Duration::from_secs(1);
/// Pause between two rounds of asking.
const ASK_EVERY: Duration = Duration::from_millis(200);
/// The same, after enough nodes have answered.
const ASK_LATER: Duration = Duration::from_secs(5);

pub(crate) struct RollbackCheck {
    pub peers: Arc<Peers>,
    pub raft: Raft,
    pub log: Log,
    pub memory: Arc<Memory>,
    pub halt: Halt,
    /// The number of this node's start on its disk, and the `StartNonce` of that start.
    pub start: (u64, Life),
    /// True once enough nodes have answered.
    pub answered: watch::Sender<bool>,
}

impl RollbackCheck {
    /// True if this node may vote and acknowledge.
    pub fn is_answered(&self) -> bool {
        (*self.answered.borrow() && !self.halt.halted()) || mutation!(HandshakeSkipped)
    }

    /// Asks until all members have answered, so that each of them learns of this start. Once enough have answered, this node takes part in Raft. It
    /// halts if an answer, even a late one, shows that the disk was rolled back.
    pub async fn ask(self: Arc<Self>) {
        let mut heard = BTreeSet::from([self.peers.node().0]);
        let Ok(mut membership) = self.membership().await else { return };
        let mut generation = self.peers.chain().generation();
        loop {
            // Custodians may have let other nodes continue without the previous voters. Only an answer from after that names the new ones.
            if self.peers.chain().generation() != generation {
                generation = self.peers.chain().generation();
                heard = BTreeSet::from([self.peers.node().0]);
            }
            // Without a cluster, no other node can know anything about this disk.
            if self.peers.lineage().is_none() || self.enough(&membership, &heard) || mutation!(HandshakeSkipped) {
                self.take_part();
            }
            let unheard: Vec<_> = self.peers.members().into_iter().filter(|node| !heard.contains(&node.0)).collect();
            if unheard.is_empty() && *self.answered.borrow() {
                return;
            }
            let mut answers: FuturesUnordered<_> = unheard.into_iter().map(|node| self.ask_one(node)).collect();
            while let Some(answer) = answers.next().await {
                let Some((node, known, theirs)) = answer else { continue };
                if !self.stands(Some(node), &known) {
                    return;
                }
                heard.insert(node.0);
                membership = newer(membership, theirs);
                if self.enough(&membership, &heard) {
                    self.take_part();
                }
            }
            runtime::sleep(if *self.answered.borrow() { ASK_LATER } else { ASK_EVERY }).await;
        }
    }

    /// Stops taking part in Raft until the node has asked again ([`RollbackCheck::query_members`]). Called when the
    /// node joins a cluster, because it may have belonged to it before.
    pub fn hold_back(&self) {
        self.raft.runtime_config().elect(false);
        self.answered.replace(false);
    }

    /// From now on this node votes, acknowledges, and may stand for election.
    fn take_part(&self) {
        if !*self.answered.borrow() && !self.halt.halted() {
            self.raft.runtime_config().elect(true);
            self.answered.replace(true);
        }
    }

    /// Stores what is known every second, and tells it to the others while this node leads.
    pub async fn remember(self: Arc<Self>) {
        loop {
            runtime::sleep(TELL_EVERY).await;
            let leads = self.review();
            if let Err(failed) = self.memory.save().await {
                return self.halt.halt(Fatal::Disk(failed));
            }
            if leads {
                self.tell().await;
            }
        }
    }

    /// Returns true if this node leads. Then what others have acknowledged counts as held once it is committed.
    fn review(&self) -> bool {
        let metrics = self.raft.metrics().borrow_watched().clone();
        if metrics.current_leader != Some(self.peers.node().0) {
            return false;
        }
        if let Some(applied) = &metrics.last_applied {
            self.memory.committed(ballot(&metrics.vote), position(applied));
        }
        true
    }

    async fn tell(&self) {
        let present = self.peers.roster().map(|roster| roster.present()).unwrap_or_default();
        let known = self.memory.all().into_iter().filter(|(node, _)| present.contains(node));
        let known: Vec<_> = known.map(|(node, known)| known.to_wire(node)).collect();
        let tell = || recall_request::Body::Tell(pb::RecallTell { known: known.clone() });
        let told = self.peers.members().into_iter().map(|node| self.call(node, tell()));
        // A node that cannot be reached is told again in a second.
        drop(futures_util::future::join_all(told).await);
    }

    async fn call(&self, to: NodeId, body: recall_request::Body) -> Option<pb::RecallReply> {
        let request = pb::RecallRequest { envelope: None, body: Some(body) };
        self.peers.call(to, request, ANSWER_WAIT).await.ok()
    }

    async fn ask_one(&self, node: NodeId) -> Option<(NodeId, Known, StoredMembership)> {
        let (incarnation, life) = self.start;
        let (vote, last) = self.log.holds();
        let req = Own { start: (incarnation, life), vote, last }.to_wire();
        let reply = self.call(node, recall_request::Body::Ask(req)).await?;
        let (of, known) = Known::from_wire(reply.known?).ok()?;
        (of == self.peers.node()).then_some((node, known, need(reply.membership).ok()?))
    }

    /// Answers a node that asks, or learns from the leader.
    pub async fn handle(&self, from: NodeId, body: recall_request::Body) -> Result<pb::RecallReply, Turned> {
        match body {
            recall_request::Body::Ask(req) => {
                let own = Own::from_wire(req).map_err(|_| Turned::Unreadable)?;
                let known = self.memory.started(from, &own).await.map_err(|f| self.failed(f))?;
                let membership = Some(self.membership().await?.to_wire());
                Ok(pb::RecallReply { envelope: None, known: Some(known.to_wire(from)), membership })
            }
            recall_request::Body::Tell(tell) => {
                self.told(from, tell)?;
                Ok(pb::RecallReply::default())
            }
        }
    }

    fn told(&self, from: NodeId, tell: pb::RecallTell) -> Result<(), Turned> {
        if tell.known.len() > PRESENT_MAX {
            return Err(Turned::Unreadable);
        }
        // Only the current leader counts: an earlier one has already sent what it knew, and a node that only thinks
        // that it leads is ignored.
        if self.raft.metrics().borrow_watched().current_leader != Some(from.0) {
            return Ok(());
        }
        for known in tell.known {
            let (node, known) = Known::from_wire(known).map_err(|_| Turned::Unreadable)?;
            if node == self.peers.node() {
                self.stands(Some(from), &known);
            } else if self.peers.knows_all([node.0].into_iter()) {
                let (vote, last) = self.log.holds();
                self.memory.learn(node, &known.within(vote, last));
            }
        }
        Ok(())
    }

    /// True if this disk holds everything that is known about it. Otherwise the node halts.
    fn stands(&self, known_by: Option<NodeId>, known: &Known) -> bool {
        let (vote, last) = self.log.holds();
        let lost = known.lost_by(&Own { start: self.start, vote, last }).filter(|_| !mutation!(HandshakeSkipped));
        if let Some(lost) = lost {
            // The node must not lead or stand for election any more, however long it takes to stop.
            self.raft.runtime_config().elect(false);
            self.raft.runtime_config().heartbeat(false);
            self.halt.halt(Fatal::RolledBack(RolledBack { known_by, lost }));
        }
        lost.is_none()
    }

    fn failed(&self, failed: DiskFailed) -> Turned {
        self.halt.halt(Fatal::Disk(failed));
        Turned::Stopped
    }

    async fn membership(&self) -> Result<StoredMembership, Turned> {
        let effective = |state: &RaftState<Types>| (**state.membership_state.effective()).clone();
        self.raft.with_raft_state(effective).await.map_err(|_| Turned::Stopped)
    }

    fn enough(&self, membership: &StoredMembership, heard: &BTreeSet<u64>) -> bool {
        enough(membership, self.peers.roster().as_ref(), heard)
    }
}

/// True if a majority has answered: of both configurations during joint consensus, and of the genesis's voters before Raft has begun. If the
/// member list has changed since the genesis, another node must first say who votes now: the voters that a member list wants may not vote yet,
/// or not for long.
fn enough(membership: &StoredMembership, roster: Option<&MemberList>, heard: &BTreeSet<u64>) -> bool {
    let most = |voters: &BTreeSet<u64>| voters.intersection(heard).count() > voters.len() / 2;
    let configurations = membership.membership().get_joint_config();
    if configurations.is_empty() {
        let first = roster.filter(|roster| roster.epoch == 1);
        return first.is_some_and(|roster| most(&roster.voters().iter().map(|node| node.0).collect()));
    }
    configurations.iter().all(most)
}

/// The newer of two memberships. A node that was away for long may know only one whose members have all left. If the newer one names nodes that
/// this node does not know, it learns of them by the config chain, and then asks them.
fn newer(own: StoredMembership, theirs: StoredMembership) -> StoredMembership {
    if theirs.log_id() > own.log_id() { theirs } else { own }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{LeaderId, Membership};
    use claviger_core::member_list::{Member, Role};
    use claviger_core::name::{DiskId, VerifyingKey};
    use openraft::{EmptyNode, LogId};
    use std::collections::BTreeMap;

    fn roster(epoch: u64, lines: &[(u64, Role)]) -> MemberList {
        let line = |(n, role): &(u64, Role)| {
            let byte = *n as u8;
            Member { node: NodeId(*n), key: VerifyingKey([byte; 32]), disk: DiskId([byte; 16]), role: *role }
        };
        MemberList { epoch, members: lines.iter().map(line).collect(), before: BTreeSet::new() }
    }

    /// Raft's membership as of the entry at `index`.
    fn seated(index: u64, voters: &[&[u64]]) -> StoredMembership {
        let nodes: BTreeMap<u64, EmptyNode> = voters.concat().into_iter().map(|node| (node, EmptyNode {})).collect();
        let sets = voters.iter().map(|set| set.iter().copied().collect()).collect();
        let at = LogId { leader_id: LeaderId { term: 2, node_id: 1 }, index };
        StoredMembership::new(Some(at), Membership::new(sets, nodes).unwrap())
    }

    fn told(membership: &StoredMembership, roster: &MemberList, heard: &[u64]) -> bool {
        enough(membership, Some(roster), &heard.iter().copied().collect())
    }

    #[test]
    fn before_raft_has_begun_a_majority_of_the_genesis_is_enough() {
        let (unknown, three) = (StoredMembership::default(), roster(1, &[1, 2, 3].map(|n| (n, Role::Voter))));
        assert_eq!([told(&unknown, &three, &[1]), told(&unknown, &three, &[1, 3])], [false, true]);
        assert!(told(&unknown, &roster(1, &[(1, Role::Voter)]), &[1]), "a node alone in its cluster");
        assert!(!enough(&unknown, None, &BTreeSet::from([1])), "without a member list there is no majority");
    }

    #[test]
    fn who_has_joined_hears_first_who_votes_and_then_most_of_them() {
        let unknown = StoredMembership::default();
        let joined = roster(2, &[(1, Role::Voter), (2, Role::Voter), (3, Role::Voter), (4, Role::Learner)]);
        assert!(!told(&unknown, &joined, &[1, 2, 4]));
        let three = seated(5, &[&[1, 2, 3]]);
        assert_eq!([told(&three, &joined, &[1, 4]), told(&three, &joined, &[1, 2, 4])], [false, true]);
        let alone = roster(3, &[(1, Role::Learner), (4, Role::Voter)]);
        assert!(!told(&unknown, &alone, &[4]), "it is wanted as the only voter, and is none yet");
    }

    #[test]
    fn in_between_a_majority_of_both_is_needed_and_the_newer_membership_counts() {
        let swapped = roster(2, &[(1, Role::Voter), (2, Role::Voter), (3, Role::Learner), (4, Role::Voter)]);
        let (old, joint) = (seated(5, &[&[1, 2, 3]]), seated(9, &[&[1, 2, 3], &[1, 2, 4]]));
        assert_eq!([told(&joint, &swapped, &[1, 3]), told(&joint, &swapped, &[1, 2])], [false, true]);
        assert_eq!((newer(old.clone(), joint.clone()), newer(joint.clone(), old.clone())), (joint.clone(), joint));
        assert_eq!(newer(StoredMembership::default(), old.clone()), old);
    }
}
