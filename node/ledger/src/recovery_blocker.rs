//! Checks that must pass before a node recovers the cluster without a majority. The node asks every known node for the state of the
//! cluster once more, even if it has lost contact with them. The answers are not verified. That is safe, because an answer can only
//! block a recovery.

use crate::discovery::{Discovery, LeaderSighting, NodeStanding};
use crate::peers::PeerReply;
use crate::raft::snapshot::log_id_from_header_form;
use crate::timers::{ANSWER_WAIT, LEADER_SILENCE};
use claviger_core::cluster::config_chain::ConfigChain;
use claviger_core::cluster::member_list::{MemberList, MemberRole};
use claviger_core::custody::mandate::{Mandate, RecoverySource, SnapshotLogId};
use claviger_core::name::{Lineage, NodeId, VerifyingKey};
use claviger_env::network::{FrameKind, PeerCallFailed, PeerCertificate, PortState};
use claviger_proto::peer::v1 as pb;
use futures_util::future::{join, join_all};
use std::collections::BTreeSet;
use std::time::Duration;

/// Why a node must not recover the cluster alone from a config chain: another node has already recovered the cluster, or could keep it
/// running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryBlocker {
    /// A majority of the voters in the member list answers.
    MajorityReachable,
    /// The named node is a better survivor than this node. This node is not a voter, because it was restored from a snapshot or was
    /// still joining. The named node is reachable, and is either a voter or a node that joined later. It still has its disk, with at
    /// least as much data as this node.
    BetterSurvivor(NodeId),
    /// This node has a mandate, but the named voter has come back after being absent when the mandate was signed. That voter may be in
    /// contact with other voters that this node cannot reach.
    VoterReturned(NodeId),
    /// The named node has log entries that this node lacks. The recovery would lose these entries.
    LongerLog(NodeId),
    /// The named node has a mandate for the generation that this node would begin, or for a later generation.
    OtherMandate(NodeId),
    /// The named node reports a later generation.
    LaterGeneration(NodeId),
    /// The named node is listed to stay in the cluster, but does not answer.
    StayingNodeSilent(NodeId),
    /// The named member answers, but the request does not list it among the nodes that stay.
    UnlistedMember(NodeId),
    /// The cluster may still have a leader. The named node is the leader, or has recently heard from a leader that this node cannot
    /// reach, or started too recently to know whether there is a leader.
    LeaderAlive(NodeId),
    /// The named node is listed to stay in the cluster, and has configs that this node's chain lacks.
    LongerChain(NodeId),
    /// A TLS server listens at the named member's address, but this node cannot query it. The server may be the member itself, if the
    /// two nodes use different CAs or one of their certificates has expired.
    UnverifiedTlsListener(NodeId),
}

/// What was found at the address of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberAnswer {
    pub node: NodeId,
    pub address: String,
    pub found: MemberProbeResult,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberProbeResult {
    /// The named node answers, and belongs to this cluster.
    Node(NodeId),
    /// A node answers, but it is empty or belongs to another cluster.
    ForeignNode,
    NoAnswer(PortState),
}

/// A node's answer about the state of the cluster.
#[derive(Clone, PartialEq, Eq)]
struct ClusterStateReport {
    from: PeerCertificate,
    generation: u64,
    mandated: u64,
    /// Length of the answering node's config chain.
    length: u64,
    log_end: SnapshotLogId,
    /// True if this node's log contains the last entry of the answering node's log, and therefore all earlier entries too.
    held: bool,
    /// The leader that the answering node heard from recently, and that may therefore still be the leader. The id is 0 if the answering
    /// node has just started and has not heard from a leader yet.
    leader: Option<NodeId>,
}

/// The result of probing one address of a node.
struct MemberProbe {
    answer: MemberAnswer,
    report: Option<ClusterStateReport>,
}

/// The node that wants to recover the cluster, and what that node knows.
struct RecoveryCandidate<'a> {
    node: NodeId,
    /// The candidate's own reports, from before and after it asked the other nodes.
    own: [ClusterStateReport; 2],
    generation: u64,
    /// Length of the config chain from which the candidate would recover the cluster.
    length: u64,
    /// The end of the candidate's log, if the recovery would use that log.
    end: Option<SnapshotLogId>,
    member_list: &'a MemberList,
    /// The mandate that the candidate has already carried out, which has made it the only voter.
    active_mandate: Option<&'a Mandate>,
    /// The members that would stay in the cluster with the candidate.
    stay: &'a BTreeSet<NodeId>,
}

impl Discovery {
    /// Returns a reason why this node must not continue from `chain` with only the nodes in `stay`. `own` is this node's identity
    /// key, and `end` is the end of its log.
    pub async fn find_recovery_blocker(
        &self,
        chain: &ConfigChain,
        own: VerifyingKey,
        end: Option<SnapshotLogId>,
        stay: &BTreeSet<NodeId>,
    ) -> Option<RecoveryBlocker> {
        let lineage = chain.lineage()?;
        let before = self.own_cluster_state_report(own);

        let probes = self.peers.nodes_with_known_address().into_iter().flat_map(|node| {
            let addresses = self.peers.candidate_addresses(node).into_iter();
            addresses.map(move |address| self.probe_member(node, address, lineage))
        });
        let mut answers = Vec::new();
        let mut reports = Vec::new();
        for probe in join_all(probes).await {
            answers.push(probe.answer);
            reports.extend(probe.report);
        }

        let member_list = chain.member_list()?;
        let present = member_list.voters_and_learners();
        answers.retain(|answer| present.contains(&answer.node));
        let unasked = answers
            .iter()
            .find(|answer| answer.found == MemberProbeResult::NoAnswer(PortState::Tls))
            .map(|answer| answer.node);
        *self.member_answers.lock() = answers;

        let active_mandate = self.peers.pending_mandate().map(|signed| &signed.mandate);
        let candidate = RecoveryCandidate {
            node: self.peers.own_node_id(),
            own: [before, self.own_cluster_state_report(own)],
            generation: chain.generation(),
            length: chain.config_count(),
            end,
            member_list,
            active_mandate,
            stay,
        };
        if let Some(blocker) = find_blocker_in_reports(&candidate, reports) {
            return Some(blocker);
        }

        // An unidentified TLS server blocks the recovery only until custodians have signed. After that, an unrelated program at an old
        // address must not keep the cluster down.
        unasked.filter(|_| active_mandate.is_none()).map(RecoveryBlocker::UnverifiedTlsListener)
    }

    async fn probe_member(&self, node: NodeId, address: String, lineage: Lineage) -> MemberProbe {
        let (report, port) =
            join(self.fetch_cluster_state_report(&address, lineage), self.peers.probe_port(&address, ANSWER_WAIT))
                .await;

        let found = match &report {
            Ok(report) => MemberProbeResult::Node(report.from.claimed_id),
            Err(PeerCallFailed::Refused(_)) => MemberProbeResult::ForeignNode,
            Err(PeerCallFailed::Unreachable | PeerCallFailed::TimedOut) => MemberProbeResult::NoAnswer(port),
        };
        MemberProbe { answer: MemberAnswer { node, address, found }, report: report.ok() }
    }

    /// Returns a reachable node of this cluster, if there is one. A restore cannot be rehearsed while such a node exists.
    pub async fn find_reachable_node(&self, lineage: Lineage) -> Option<NodeId> {
        let addresses =
            self.peers.nodes_with_known_address().into_iter().flat_map(|node| self.peers.candidate_addresses(node));
        let found = join_all(addresses.map(|address| self.cluster_node_at_address(address, lineage))).await;
        found.into_iter().flatten().next().map(|from| from.claimed_id)
    }

    /// Returns the certificate of the node at `address`, if that node belongs to this cluster. The request reveals nothing about this
    /// node.
    pub async fn cluster_node_at_address(&self, address: String, lineage: Lineage) -> Option<PeerCertificate> {
        self.fetch_cluster_state_report(&address, lineage).await.ok().map(|report| report.from)
    }

    /// Builds the same report about this node that it requests from other nodes. `own` is this node's identity key.
    fn own_cluster_state_report(&self, own: VerifyingKey) -> ClusterStateReport {
        let NodeStanding { chain, mandated, log_end } = self.own_standing();
        let from = PeerCertificate { key: own, claimed_id: self.peers.own_node_id() };
        let held = self.log.contains_entry(&log_id_from_header_form(&log_end));
        let leader = recently_heard_leader(self.last_heard_leader());

        ClusterStateReport {
            from,
            generation: chain.generation(),
            mandated,
            length: chain.config_count(),
            log_end,
            held,
            leader,
        }
    }

    async fn fetch_cluster_state_report(
        &self,
        address: &str,
        lineage: Lineage,
    ) -> Result<ClusterStateReport, PeerCallFailed> {
        // Claim to have `u64::MAX` configs, so that the other node sends no configs.
        let request = pb::AcquaintRequest { lineage: lineage.0.to_vec().into(), links: u64::MAX, ..Default::default() };
        let PeerReply { from, reply }: PeerReply<pb::AcquaintReply> =
            self.peers.call_without_envelope(address, FrameKind::Discovery, &request, ANSWER_WAIT).await?;

        let log_end =
            SnapshotLogId { term: reply.last_log_term, leader: reply.last_log_leader, index: reply.last_log_index };
        let pb::AcquaintReply { generation, mandated, length, leader, leader_ms_ago, committed_index, .. } = reply;
        if self.peers.member(from.claimed_id).is_some_and(|member| member.key == from.key) {
            // A witness cannot be the survivor, so a recovery loses the entries that only the witness has. Count these entries as
            // committed, because they may have been.
            let lost_with_witness = if self.peers.is_witness(from.claimed_id) { log_end.index } else { 0 };
            self.leaders.record_committed_index(committed_index.max(lost_with_witness));
        }

        let held = self.log.contains_entry(&log_id_from_header_form(&log_end));
        let leader = recently_heard_leader(LeaderSighting { leader, ms_ago: leader_ms_ago });
        Ok(ClusterStateReport { from, generation, mandated, length, log_end, held, leader })
    }
}

/// Returns the leader if it was last heard less than `LEADER_SILENCE` ago. Such a leader may still be active.
fn recently_heard_leader(sighting: LeaderSighting) -> Option<NodeId> {
    (Duration::from_millis(sighting.ms_ago) < LEADER_SILENCE).then_some(NodeId(sighting.leader))
}

fn find_blocker_in_reports(
    candidate: &RecoveryCandidate<'_>,
    mut reports: Vec<ClusterStateReport>,
) -> Option<RecoveryBlocker> {
    let generation = candidate.generation;

    // Ignore this node's own answer, which it gets if it now listens at another node's former address. An answer from a clone of this
    // node still counts if it differs from this node's own report.
    reports.retain(|report| !candidate.own.contains(report));
    if let Some(later) = reports.iter().find(|report| report.generation > generation) {
        return Some(RecoveryBlocker::LaterGeneration(later.from.claimed_id));
    }
    if let Some(survivor) = reports.iter().find(|report| report.mandated > generation) {
        return Some(RecoveryBlocker::OtherMandate(survivor.from.claimed_id));
    }

    if candidate.stay.is_empty() {
        find_blocker_for_lone_survivor(candidate, &reports)
    } else {
        find_blocker_with_staying_nodes(candidate, &reports)
    }
}

/// The checks for a node that would continue without any other member.
fn find_blocker_for_lone_survivor(
    candidate: &RecoveryCandidate<'_>,
    reports: &[ClusterStateReport],
) -> Option<RecoveryBlocker> {
    let RecoveryCandidate { node, length, member_list, active_mandate, .. } = *candidate;
    let is_verified_member = |report: &&ClusterStateReport| {
        member_list.member(report.from.claimed_id).is_some_and(|member| member.key == report.from.key)
    };

    let voters = member_list.voters();
    let reached = reports.iter().filter(is_verified_member).map(|report| report.from.claimed_id);
    let reached: BTreeSet<NodeId> = voters.intersection(&reached.collect()).copied().filter(|n| *n != node).collect();
    let is_most = |count: usize| count > voters.len() / 2;
    let with_this_one = reached.len() + usize::from(voters.contains(&node));
    if is_most(reached.len()) {
        return Some(RecoveryBlocker::MajorityReachable);
    }

    // Ignore witnesses: a witness cannot be the survivor, no matter how much data it has.
    let rivals = || reports.iter().filter(|report| !member_list.is_witness(report.from.claimed_id));
    let newer = rivals().find(|report| report.length > length).map(|report| report.from.claimed_id);
    let end = active_mandate.map_or(candidate.end, survivor_log_end);
    // If the choice is between a voter and a learner, the node with the longer log is the survivor. If the logs are equal, the voter is
    // the survivor.
    let has_as_much = |report: &&ClusterStateReport| end.is_none_or(|end| report.log_end >= end);
    let survivor =
        rivals().filter(has_as_much).map(|report| report.from.claimed_id).find(|from| reached.contains(from));

    // If this node was restored from a snapshot, any member that still has its disk is a better survivor, even a learner.
    let present = member_list.voters_and_learners();
    let mut stores = rivals().filter(|_| end.is_none()).filter(is_verified_member).map(|report| report.from.claimed_id);
    let stores = stores.find(|from| present.contains(from));
    if let Some(survivor) = survivor.or(newer).or(stores).filter(|_| !voters.contains(&node)) {
        return Some(RecoveryBlocker::BetterSurvivor(survivor));
    }

    // After this node has carried out its mandate, it is the only voter of its own cluster, so it no longer counts towards the old
    // majority.
    if active_mandate.is_none() && is_most(with_this_one) {
        return Some(RecoveryBlocker::MajorityReachable);
    }

    let longer = |end| rivals().filter(is_verified_member).find(|report| report.log_end > end);
    if let Some(longer) = end.and_then(longer) {
        return Some(RecoveryBlocker::LongerLog(longer.from.claimed_id));
    }
    if let Some(back) = reached.first().filter(|_| is_most(with_this_one)) {
        return Some(RecoveryBlocker::VoterReturned(*back));
    }

    // If a member still hears from a leader that this node cannot reach, the cluster is alive and this node is cut off. Ignore a leader
    // that has answered this node, or that is this node. In both cases, that leader has lost its majority.
    let answers = |node: NodeId| reports.iter().any(|report| report.from.claimed_id == node);
    let leads_on = |leader: NodeId| leader != NodeId(0) && leader != node && !answers(leader);
    let led = reports.iter().filter(is_verified_member).find(|report| report.leader.is_some_and(leads_on));
    led.map(|led| RecoveryBlocker::LeaderAlive(led.from.claimed_id))
}

/// The checks for a recovery in which other members stay. Those members are expected to answer, so a majority of answers does not block
/// the recovery. Instead, before custodians sign, the recovery is blocked if a staying member does not answer, or if any other member
/// except a witness answers. It is also blocked if a staying member still has a leader, or knows more than this node.
fn find_blocker_with_staying_nodes(
    candidate: &RecoveryCandidate<'_>,
    reports: &[ClusterStateReport],
) -> Option<RecoveryBlocker> {
    let RecoveryCandidate { node, length, member_list, active_mandate, stay, .. } = *candidate;
    let is_member = |report: &&ClusterStateReport| {
        let member = member_list.member(report.from.claimed_id).filter(|member| member.role != MemberRole::Retired);
        report.from.claimed_id != node && member.is_some_and(|member| member.key == report.from.key)
    };
    let reports: Vec<&ClusterStateReport> = reports.iter().filter(is_member).collect();
    let answers = |node: NodeId| reports.iter().any(|report| report.from.claimed_id == node);

    // A node that is lost after custodians have signed must not prevent the others from continuing.
    if let Some(silent) = stay.iter().find(|node| active_mandate.is_none() && !answers(**node)) {
        return Some(RecoveryBlocker::StayingNodeSilent(*silent));
    }

    // After custodians have signed, an unlisted node blocks the recovery only if it is a voter. Previous voters count too, because Raft
    // may still be switching from the previous voters to the current voters.
    let votes = |node: &NodeId| member_list.voters().contains(node) || member_list.previous_voters.contains(node);
    // A witness that answers does not block the recovery, even if it is not in `stay`. It is not always possible to list the witness,
    // because a witness that has the longest log cannot stay.
    let is_unlisted = |node: &NodeId| !stay.contains(node) && !member_list.is_witness(*node);
    let in_the_way = |node: &NodeId| is_unlisted(node) && (active_mandate.is_none() || votes(node));
    if let Some(unnamed) = reports.iter().map(|report| report.from.claimed_id).find(in_the_way) {
        return Some(if active_mandate.is_some() {
            RecoveryBlocker::VoterReturned(unnamed)
        } else {
            RecoveryBlocker::UnlistedMember(unnamed)
        });
    }

    // Consider only unreachable leaders here. A leader that answers is checked below, by its own report.
    let leads_on = |leader: NodeId| leader != node && !answers(leader);
    if active_mandate.is_none() && candidate.own[1].leader.is_some_and(leads_on) {
        return Some(RecoveryBlocker::LeaderAlive(node));
    }

    let end = active_mandate.map_or(candidate.end, survivor_log_end);
    // A node that reports itself as leader was replaced if the survivor's log has an entry of a later term. That node can be unaware of
    // the later term: a leader stops its heartbeats during a leadership transfer, and then learns of a later term only from a new leader.
    let is_replaced = |report: &ClusterStateReport| end.is_some_and(|end| end.term > report.log_end.term);
    let has_leader = |report: &&&ClusterStateReport| {
        // A node that has just started cannot know whether there is a leader. This blocks the recovery only before custodians have
        // signed.
        let leader = report.leader.filter(|leader| *leader != NodeId(0) || active_mandate.is_none());
        match leader {
            Some(leader) if leader == report.from.claimed_id => !is_replaced(report),
            Some(leader) => leads_on(leader),
            None => false,
        }
    };
    if let Some(led) = reports.iter().find(has_leader) {
        return Some(RecoveryBlocker::LeaderAlive(led.from.claimed_id));
    }

    let leaves_as_witness = |node: NodeId| member_list.is_witness(node) && !stay.contains(&node);
    let rivals = || reports.iter().filter(|report| !leaves_as_witness(report.from.claimed_id));
    let longer = |report: &&&ClusterStateReport| end.is_some_and(|end| report.log_end > end) && !report.held;
    if let Some(longer) = rivals().find(longer) {
        return Some(RecoveryBlocker::LongerLog(longer.from.claimed_id));
    }

    let longer_chain = rivals().find(|report| report.length > length)?;
    Some(RecoveryBlocker::LongerChain(longer_chain.from.claimed_id))
}

/// The end of the survivor's log. `None` if the mandate is for a snapshot.
fn survivor_log_end(mandate: &Mandate) -> Option<SnapshotLogId> {
    match mandate.source {
        RecoverySource::Survivor(end) => Some(end),
        RecoverySource::Restored(_) | RecoverySource::Rehearsed(_) => None,
    }
}

#[cfg(test)]
mod tests;
