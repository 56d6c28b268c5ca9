//! Checks that must pass before a node continues without a majority. The node asks every known node once more for the
//! state of the cluster, even if it has no contact with others. The answers are not proven, but they can only prevent a
//! recovery.

use crate::discovery::{ANSWER_WAIT, Discovery};
use crate::leaders::LEADER_SILENCE;
use crate::raft::snapshot::id_of;
use claviger_core::config_chain::ConfigChain;
use claviger_core::custody::recovery_grant::{Ground, RecoveryGrant};
use claviger_core::member_list::{MemberList, Role};
use claviger_core::name::{Lineage, NodeId, VerifyingKey};
use claviger_core::snapshot::LogPlace;
use claviger_env::network::{CallFailed, FrameKind, PeerCertificate, PortState};
use claviger_proto::peer::v1 as pb;
use futures_util::future::{join, join_all};
use std::collections::BTreeSet;
use std::time::Duration;

/// Why a node must not continue alone from a config chain: another node does so already, or could.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryBlocker {
    /// Most voters of its member list answer.
    Voters,
    /// That node answers, and this one does not vote: it was restored from a snapshot, or was still joining. The other node votes, or has
    /// joined since. It still has its disk, with no less data than this one.
    Survivor(NodeId),
    /// This node has a mandate, but that voter, which was absent when the mandate was signed, is back. It may have
    /// found other voters that this node cannot reach.
    Back(NodeId),
    /// That node has log entries that this node lacks. They would be lost.
    Longer(NodeId),
    /// That node has a mandate for the generation that this node would begin, or for a later one.
    Granted(NodeId),
    /// That node reports a later generation.
    Later(NodeId),
    /// That node would stay in the cluster, but does not answer.
    Silent(NodeId),
    /// That member answers, but the request does not list it among the nodes that stay.
    Unnamed(NodeId),
    /// That node leads, has recently heard a leader that this node cannot ask, or has just started and would not know.
    Led(NodeId),
    /// That node would stay in the cluster, and knows configs of the chain that this node lacks.
    Ahead(NodeId),
    /// Something speaks TLS at the address of that member, but cannot be asked. It may be the member, with another authority or an
    /// expired certificate on either side.
    Unasked(NodeId),
}

/// What was found at the address of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberAnswer {
    pub node: NodeId,
    pub address: String,
    pub found: MemberFound,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberFound {
    /// This node of the cluster answers.
    Node(NodeId),
    /// A node answers that is empty, or of another cluster.
    Stranger,
    NoAnswer(PortState),
}

/// A node's answer about the state of the cluster.
#[derive(Clone, PartialEq, Eq)]
struct Said {
    from: PeerCertificate,
    generation: u64,
    mandated: u64,
    /// Length of its config chain.
    length: u64,
    log_end: LogPlace,
    /// True if this node's log contains the last entry of that log, and so everything before it.
    held: bool,
    /// A leader that may still lead. Node 0 if the answering node has just started.
    leader: Option<NodeId>,
}

/// The node that wants to continue, and what it knows.
struct Asking<'a> {
    node: NodeId,
    /// Its own answers, from before and after it asked the others.
    own: [Said; 2],
    generation: u64,
    /// Length of the config chain from which it would continue.
    length: u64,
    /// The end of its log, if it would continue with that.
    end: Option<LogPlace>,
    roster: &'a MemberList,
    /// The mandate that it has carried out. Since then it votes alone.
    alone: Option<&'a RecoveryGrant>,
    /// Members that would continue with it.
    stay: &'a BTreeSet<NodeId>,
}

impl Discovery {
    /// Why this node, with identity key `own`, must not continue from `chain` with only the nodes that `stay`. `end`: the end of its log.
    pub async fn recovery_blocker(
        &self,
        chain: &ConfigChain,
        own: VerifyingKey,
        end: Option<LogPlace>,
        stay: &BTreeSet<NodeId>,
    ) -> Option<RecoveryBlocker> {
        let (lineage, before) = (chain.lineage()?, self.said(own));
        let everybody = self
            .peers
            .anybody()
            .into_iter()
            .flat_map(|node| self.peers.places(node).into_iter().map(move |at| (node, at)));
        let (said, mut answers): (Vec<_>, Vec<_>) =
            join_all(everybody.map(|place| self.examine(place, lineage))).await.into_iter().unzip();
        let present = chain.roster()?.present();
        answers.retain(|answer| present.contains(&answer.node));
        let unasked = answers
            .iter()
            .find(|answer| answer.found == MemberFound::NoAnswer(PortState::Tls))
            .map(|answer| answer.node);
        *self.member_answers.lock() = answers;
        let alone = self.peers.recovery_grant().map(|signed| &signed.mandate);
        let (generation, length) = (chain.generation(), chain.length());
        let (node, own) = (self.peers.node(), [before, self.said(own)]);
        let asking = Asking { node, own, generation, length, end, roster: chain.roster()?, alone, stay };
        // Once custodians have signed, another program at an old address must not keep the cluster down.
        judge(&asking, said.into_iter().flatten().collect())
            .or(unasked.filter(|_| alone.is_none()).map(RecoveryBlocker::Unasked))
    }

    async fn examine(&self, (node, address): (NodeId, String), lineage: Lineage) -> (Option<Said>, MemberAnswer) {
        let (said, port) = join(self.look_at(&address, lineage), self.peers.probe(&address, ANSWER_WAIT)).await;
        let found = match &said {
            Ok(said) => MemberFound::Node(said.from.claims),
            Err(CallFailed::Refused(_)) => MemberFound::Stranger,
            Err(CallFailed::Unreachable | CallFailed::Late) => MemberFound::NoAnswer(port),
        };
        (said.ok(), MemberAnswer { node, address, found })
    }

    /// A reachable node of this cluster, if there is one. In that case no restore can be rehearsed.
    pub async fn living(&self, lineage: Lineage) -> Option<NodeId> {
        let everybody = self.peers.anybody().into_iter().flat_map(|node| self.peers.places(node));
        let found = join_all(everybody.map(|address| self.living_at(address, lineage))).await;
        found.into_iter().flatten().next().map(|from| from.claims)
    }

    /// The node of this cluster that answers at `address`. The request tells it nothing about this node.
    pub async fn living_at(&self, address: String, lineage: Lineage) -> Option<PeerCertificate> {
        self.look_at(&address, lineage).await.ok().map(|said| said.from)
    }

    /// This node's own answer to the question that it asks others. `own`: its identity key.
    fn said(&self, own: VerifyingKey) -> Said {
        let (chain, mandated, log_end) = self.stands();
        let from = PeerCertificate { key: own, claims: self.peers.node() };
        let (held, leader) = (self.log.holds_entry(&id_of(&log_end)), lately(self.leader()));
        Said { from, generation: chain.generation(), mandated, length: chain.length(), log_end, held, leader }
    }

    async fn look_at(&self, address: &str, lineage: Lineage) -> Result<Said, CallFailed> {
        // With `u64::MAX`, the other node sends no configs, as if this node had them all.
        let request = pb::AcquaintRequest { lineage: lineage.0.to_vec().into(), links: u64::MAX, ..Default::default() };
        let answer: Result<(_, pb::AcquaintReply), _> =
            self.peers.call_plain(address, FrameKind::Discovery, &request, ANSWER_WAIT).await;
        let (from, reply) = answer?;
        let log_end =
            LogPlace { term: reply.last_log_term, leader: reply.last_log_leader, index: reply.last_log_index };
        let pb::AcquaintReply { generation, mandated, length, leader, leader_ms_ago, committed_index, .. } = reply;
        if self.peers.member(from.claims).is_some_and(|line| line.key == from.key) {
            self.leaders.learn(committed_index);
        }
        let (held, leader) = (self.log.holds_entry(&id_of(&log_end)), lately((leader, leader_ms_ago)));
        Ok(Said { from, generation, mandated, length, log_end, held, leader })
    }
}

/// The leader, if it was heard less than `LEADER_SILENCE` ago, so that it may still lead.
fn lately((leader, ms_ago): (u64, u64)) -> Option<NodeId> {
    (Duration::from_millis(ms_ago) < LEADER_SILENCE).then_some(NodeId(leader))
}

fn judge(asking: &Asking<'_>, mut said: Vec<Said>) -> Option<RecoveryBlocker> {
    let Asking { node, generation, length, roster, alone, .. } = *asking;
    // This node may now listen at the former address of another one. Its own answer does not count. A copy of this node may answer differently,
    // and then counts.
    said.retain(|said| !asking.own.contains(said));
    if let Some(later) = said.iter().find(|said| said.generation > generation) {
        return Some(RecoveryBlocker::Later(later.from.claims));
    }
    if let Some(survivor) = said.iter().find(|said| said.mandated > generation) {
        return Some(RecoveryBlocker::Granted(survivor.from.claims));
    }
    if !asking.stay.is_empty() {
        return judge_beside(asking, &said);
    }
    let themselves = |said: &&Said| roster.member(said.from.claims).is_some_and(|line| line.key == said.from.key);
    let (voters, reached) = (roster.voters(), said.iter().filter(themselves).map(|said| said.from.claims));
    let reached: BTreeSet<NodeId> = voters.intersection(&reached.collect()).copied().filter(|n| *n != node).collect();
    let is_most = |count: usize| count > voters.len() / 2;
    let with_this_one = reached.len() + usize::from(voters.contains(&node));
    if is_most(reached.len()) {
        return Some(RecoveryBlocker::Voters);
    }
    let newer = said.iter().find(|said| said.length > length).map(|said| said.from.claims);
    let end = alone.map_or(asking.end, ended);
    // Of a voter and a learner, the one with the longer log continues. If both are equal, the voter does.
    let has_as_much = |said: &&Said| end.is_none_or(|end| said.log_end >= end);
    let survivor = said.iter().filter(has_as_much).map(|said| said.from.claims).find(|from| reached.contains(from));
    // A node that was restored from a snapshot gives way to every member that still has its disk, even to a learner.
    let present = roster.present();
    let mut stores = said.iter().filter(|_| end.is_none()).filter(themselves).map(|said| said.from.claims);
    let stores = stores.find(|from| present.contains(from));
    if let Some(survivor) = survivor.or(newer).or(stores).filter(|_| !voters.contains(&node)) {
        return Some(RecoveryBlocker::Survivor(survivor));
    }
    // A node that has carried out its recovery grant votes alone, so it no longer counts towards a majority.
    if alone.is_none() && is_most(with_this_one) {
        return Some(RecoveryBlocker::Voters);
    }
    let longer = |end| said.iter().filter(themselves).find(|said| said.log_end > end);
    if let Some(longer) = end.and_then(longer) {
        return Some(RecoveryBlocker::Longer(longer.from.claims));
    }
    if let Some(back) = reached.first().filter(|_| is_most(with_this_one)) {
        return Some(RecoveryBlocker::Back(*back));
    }
    // The cluster is alive, and this node is cut off from it. A leader that answers, or this node itself, does not count: it has lost its majority.
    let answers = |node: NodeId| said.iter().any(|said| said.from.claims == node);
    let leads_on = |leader: NodeId| leader != NodeId(0) && leader != node && !answers(leader);
    let led = said.iter().filter(themselves).find(|said| said.leader.is_some_and(leads_on));
    led.map(|led| RecoveryBlocker::Led(led.from.claims))
}

/// The same checks if other members stay. Those answer as expected, so their number says nothing. Instead, before custodians sign, each of
/// them must answer, and no other member may. None of them may still have a leader, or know more than this node.
fn judge_beside(asking: &Asking<'_>, said: &[Said]) -> Option<RecoveryBlocker> {
    let Asking { node, length, roster, alone, stay, .. } = *asking;
    let is_member = |said: &&Said| {
        let line = roster.member(said.from.claims).filter(|line| line.role != Role::Retired);
        said.from.claims != node && line.is_some_and(|line| line.key == said.from.key)
    };
    let said: Vec<&Said> = said.iter().filter(is_member).collect();
    let answers = |node: NodeId| said.iter().any(|said| said.from.claims == node);
    // A node that is lost after custodians have signed must not prevent the others from continuing.
    if let Some(silent) = stay.iter().find(|node| alone.is_none() && !answers(**node)) {
        return Some(RecoveryBlocker::Silent(*silent));
    }
    // After custodians have signed, only voters that come back count. These include the previous voters, because Raft may still be changing
    // from them to the current ones.
    let votes = |node: &NodeId| roster.voters().contains(node) || roster.before.contains(node);
    let in_the_way = |node: &NodeId| !stay.contains(node) && (alone.is_none() || votes(node));
    if let Some(unnamed) = said.iter().map(|said| said.from.claims).find(in_the_way) {
        return Some(if alone.is_some() { RecoveryBlocker::Back(unnamed) } else { RecoveryBlocker::Unnamed(unnamed) });
    }
    // A leader that answers is asked itself.
    let leads_on = |leader: NodeId| leader != node && !answers(leader);
    if alone.is_none() && asking.own[1].leader.is_some_and(leads_on) {
        return Some(RecoveryBlocker::Led(node));
    }
    let has_leader = |said: &&&Said| {
        // A node that has just started does not know of a leader. That counts only before custodians have signed.
        let leader = said.leader.filter(|leader| *leader != NodeId(0) || alone.is_none());
        leader.is_some_and(|leader| leader == said.from.claims || leads_on(leader))
    };
    if let Some(led) = said.iter().find(has_leader) {
        return Some(RecoveryBlocker::Led(led.from.claims));
    }
    let end = alone.map_or(asking.end, ended);
    let longer = |said: &&&Said| end.is_some_and(|end| said.log_end > end) && !said.held;
    if let Some(longer) = said.iter().find(longer) {
        return Some(RecoveryBlocker::Longer(longer.from.claims));
    }
    said.iter().find(|said| said.length > length).map(|said| RecoveryBlocker::Ahead(said.from.claims))
}

/// The end of the survivor's log. `None` if the mandate is for a snapshot.
fn ended(mandate: &RecoveryGrant) -> Option<LogPlace> {
    match mandate.ground {
        Ground::Survivor(end) => Some(end),
        Ground::Restored(_) | Ground::Rehearsed(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_core::member_list::{Member, Role};
    use claviger_core::name::{Digest, DiskId};
    use claviger_core::time::UnixMs;

    fn member(node: u64) -> Member {
        let key = VerifyingKey([node as u8; 32]);
        Member { node: NodeId(node), key, disk: DiskId([node as u8; 16]), role: Role::Voter }
    }

    fn says(node: u64, index: u64) -> Said {
        let from = PeerCertificate { key: member(node).key, claims: NodeId(node) };
        let log_end = LogPlace { term: 1, leader: 1, index };
        Said { from, generation: 1, mandated: 0, length: 4, log_end, held: false, leader: None }
    }

    /// What blocks node 1 of three, whose log ends at entry 10.
    fn kept(mandated: bool, said: &[Said]) -> Option<RecoveryBlocker> {
        keeps(1, mandated, said)
    }

    /// What blocks `node` in a cluster of nodes 1 to 3.
    fn keeps(node: u64, mandated: bool, said: &[Said]) -> Option<RecoveryBlocker> {
        keeps_of(&[1, 2, 3], node, mandated, said)
    }

    fn keeps_of(members: &[u64], node: u64, mandated: bool, said: &[Said]) -> Option<RecoveryBlocker> {
        let roster = MemberList::first(members.iter().copied().map(member).collect());
        // A node that is not a member has only a snapshot, and no log.
        let end = members.contains(&node).then_some(LogPlace { term: 1, leader: 1, index: 10 });
        let mandate = RecoveryGrant {
            lineage: Lineage([1; 32]),
            generation: 2,
            survivor: member(node),
            ground: end.map_or(Ground::Restored(Digest([1; 32])), Ground::Survivor),
            head: Digest([1; 32]),
            nonce: [1; 16],
            expires: UnixMs(1),
            opener: "spiffe://test/claviger/operator/root".parse().unwrap(),
            stay: BTreeSet::new(),
        };
        let alone = mandated.then_some(&mandate);
        let own = Said { mandated: if mandated { 2 } else { 0 }, ..says(node, 10) };
        let own = [own.clone(), own];
        let stay = &mandate.stay;
        let asking = Asking { node: NodeId(node), own, generation: 1, length: 4, end, roster: &roster, alone, stay };
        judge(&asking, said.to_vec())
    }

    /// What blocks learner 4 from continuing with learners 5 and 6, after voters 1 to 3 were lost. Its log ends at entry 10.
    fn keeps_region(mandated: bool, said: &[Said]) -> Option<RecoveryBlocker> {
        let mut members: Vec<Member> = (1..=6).map(member).collect();
        members[3..].iter_mut().for_each(|line| line.role = Role::Learner);
        keeps_of_region(&MemberList::first(members), mandated, said)
    }

    fn keeps_of_region(roster: &MemberList, mandated: bool, said: &[Said]) -> Option<RecoveryBlocker> {
        let end = LogPlace { term: 1, leader: 1, index: 10 };
        let mandate = RecoveryGrant {
            lineage: Lineage([1; 32]),
            generation: 2,
            survivor: member(4),
            ground: Ground::Survivor(end),
            head: Digest([1; 32]),
            nonce: [1; 16],
            expires: UnixMs(1),
            opener: "spiffe://test/claviger/operator/root".parse().unwrap(),
            stay: [5, 6].map(NodeId).into(),
        };
        let own = Said { mandated: if mandated { 2 } else { 0 }, ..says(4, 10) };
        let asking = Asking {
            node: NodeId(4),
            own: [own.clone(), own],
            generation: 1,
            length: 4,
            end: Some(end),
            roster,
            alone: mandated.then_some(&mandate),
            stay: &mandate.stay,
        };
        judge(&asking, said.to_vec())
    }

    #[test]
    fn a_region_goes_on_when_each_of_its_nodes_answers_and_none_has_more() {
        let (five, six) = (says(5, 10), says(6, 9));
        assert_eq!(keeps_region(false, &[five.clone(), six.clone()]), None);
        assert_eq!(keeps_region(false, std::slice::from_ref(&five)), Some(RecoveryBlocker::Silent(NodeId(6))));
        assert_eq!(
            keeps_region(true, std::slice::from_ref(&five)),
            None,
            "node 6 was lost after custodians had signed"
        );
        for mandated in [false, true] {
            let keeps = |six: Said| keeps_region(mandated, &[five.clone(), six]);
            assert_eq!(keeps(says(6, 11)), Some(RecoveryBlocker::Longer(NodeId(6))));
            assert_eq!(keeps(Said { held: true, ..says(6, 11) }), None, "node 4 has had the same since");
            assert_eq!(keeps(Said { length: 5, ..six.clone() }), Some(RecoveryBlocker::Ahead(NodeId(6))));
        }
    }

    #[test]
    fn refuses_a_region_while_another_voter_answers_or_a_leader_was_just_heard() {
        let with = |mandated: bool, six: Said, more: &[Said]| {
            keeps_region(mandated, &[&[says(5, 10), six][..], more].concat())
        };
        assert_eq!(with(false, says(6, 10), &[says(1, 1)]), Some(RecoveryBlocker::Unnamed(NodeId(1))));
        assert_eq!(with(true, says(6, 10), &[says(1, 1)]), Some(RecoveryBlocker::Back(NodeId(1))));
        let heard = |leader| Said { leader: Some(NodeId(leader)), ..says(6, 10) };
        for mandated in [false, true] {
            assert_eq!(with(mandated, heard(1), &[]), Some(RecoveryBlocker::Led(NodeId(6))), "node 4 cannot ask it");
            assert_eq!(with(mandated, heard(6), &[]), Some(RecoveryBlocker::Led(NodeId(6))), "it leads");
            assert_eq!(with(mandated, heard(5), &[]), None, "node 5 answers, and leads no more");
            assert_eq!(with(mandated, heard(4), &[]), None, "this node itself");
        }
        assert_eq!(with(false, heard(0), &[]), Some(RecoveryBlocker::Led(NodeId(6))), "it has just started");
        assert_eq!(with(true, heard(0), &[]), None);
    }

    /// The member list already names 4 to 6 as voters, but Raft still needs 1 to 3.
    #[test]
    fn a_region_that_was_lost_in_the_middle_of_a_switch_leaves_the_other_one_to_go_on() {
        let mut members: Vec<Member> = (1..=6).map(member).collect();
        members[..3].iter_mut().for_each(|line| line.role = Role::Learner);
        let roster = MemberList { epoch: 2, members, before: [1, 2, 3].map(NodeId).into() };
        let both = [says(5, 10), says(6, 10)];
        assert_eq!(keeps_of_region(&roster, false, &both), None);
        let back = [&both[..], &[says(2, 10)]].concat();
        assert_eq!(
            keeps_of_region(&roster, true, &back),
            Some(RecoveryBlocker::Back(NodeId(2))),
            "it may vote with 5 and 6"
        );
    }

    #[test]
    fn a_voter_that_comes_back_keeps_the_survivor_from_going_on() {
        assert_eq!(kept(false, &[]), None);
        assert_eq!(kept(false, &[says(2, 10)]), Some(RecoveryBlocker::Voters), "the two can go on together");
        assert_eq!(kept(true, &[]), None);
        assert_eq!(kept(true, &[says(2, 10)]), Some(RecoveryBlocker::Back(NodeId(2))), "it may have found node 3");
        assert_eq!(kept(true, &[says(2, 10), says(3, 9)]), Some(RecoveryBlocker::Voters), "these two can go on");
    }

    /// Nodes 4 and 5 are learners.
    #[test]
    fn refuses_a_node_alone_while_another_one_still_hears_a_leader() {
        let mut members: Vec<Member> = (1..=5).map(member).collect();
        members[3..].iter_mut().for_each(|line| line.role = Role::Learner);
        let (roster, end, stay) = (MemberList::first(members), Some(says(4, 10).log_end), BTreeSet::new());
        let keeps = |leader| {
            let own = [says(4, 10), says(4, 10)];
            let (node, roster, stay) = (NodeId(4), &roster, &stay);
            let asking = Asking { node, own, generation: 1, length: 4, end, roster, alone: None, stay };
            judge(&asking, vec![Said { leader, ..says(5, 10) }])
        };
        assert_eq!(keeps(Some(NodeId(1))), Some(RecoveryBlocker::Led(NodeId(5))), "node 4 cannot ask it");
        for other in [None, Some(NodeId(0)), Some(NodeId(4)), Some(NodeId(5))] {
            assert_eq!(keeps(other), None, "{other:?}");
        }
    }

    #[test]
    fn who_comes_back_with_more_keeps_the_survivor_from_going_on() {
        assert_eq!(kept(true, &[says(2, 11)]), Some(RecoveryBlocker::Longer(NodeId(2))));
        let stranger = Said { from: PeerCertificate { key: VerifyingKey([9; 32]), claims: NodeId(2) }, ..says(2, 11) };
        assert_eq!(kept(true, &[stranger]), None, "its key is not the member's");
        let newcomer = Said { length: 5, ..says(5, 12) };
        assert_eq!(kept(true, &[newcomer]), None, "a survivor hears of it by the chain, and follows");
    }

    #[test]
    fn who_has_nothing_but_a_snapshot_gives_way_to_any_voter() {
        for mandated in [false, true] {
            assert_eq!(keeps(4, mandated, &[]), None);
            assert_eq!(keeps(4, mandated, &[says(5, 10)]), None, "node 5 is not a member");
            assert_eq!(keeps(4, mandated, &[says(3, 1)]), Some(RecoveryBlocker::Survivor(NodeId(3))));
            assert_eq!(keeps(4, mandated, &[says(3, 1), says(2, 1)]), Some(RecoveryBlocker::Voters));
            let joined_since = Said { length: 5, ..says(5, 12) };
            assert_eq!(keeps(4, mandated, &[joined_since]), Some(RecoveryBlocker::Survivor(NodeId(5))));
        }
    }

    #[test]
    fn who_has_nothing_but_a_snapshot_gives_way_to_a_member_that_only_follows() {
        let mut members = [1, 2, 3, 4].map(member);
        members[3].role = Role::Learner;
        let (roster, stay) = (MemberList::first(members.into()), BTreeSet::new());
        let (node, own) = (NodeId(9), [says(9, 0), says(9, 0)]);
        let asking =
            Asking { node, own, generation: 1, length: 4, end: None, roster: &roster, alone: None, stay: &stay };
        assert_eq!(judge(&asking, vec![says(4, 10)]), Some(RecoveryBlocker::Survivor(NodeId(4))));
        assert_eq!(judge(&asking, vec![says(5, 10)]), None, "node 5 is not a member");
    }

    #[test]
    fn a_node_that_listens_where_another_one_did_is_no_company_to_itself() {
        let own = Said { mandated: 2, ..says(1, 10) };
        assert_eq!(kept(true, std::slice::from_ref(&own)), None);
        assert_eq!(kept(true, &[own, says(2, 9)]), Some(RecoveryBlocker::Back(NodeId(2))), "the others count");
        let namesake =
            Said { mandated: 2, from: PeerCertificate { key: VerifyingKey([9; 32]), ..says(1, 1).from }, ..says(1, 1) };
        assert_eq!(
            kept(true, &[namesake]),
            Some(RecoveryBlocker::Granted(NodeId(1))),
            "it has the number, and is another one"
        );
        let copy = Said { generation: 2, mandated: 0, ..says(1, 12) };
        assert_eq!(
            kept(true, &[copy]),
            Some(RecoveryBlocker::Later(NodeId(1))),
            "it has the key too, and has gone on before"
        );
    }

    /// One of three voters is left, and a learner.
    #[test]
    fn of_a_voter_and_a_learner_that_are_left_exactly_one_goes_on() {
        let mut members = [1, 2, 3, 4].map(member);
        members[3].role = Role::Learner;
        let roster = MemberList::first(members.into());
        let keeps = |node: u64, own: u64, other: Said| {
            let (said, end) = (says(node, own), Some(LogPlace { term: 1, leader: 1, index: own }));
            let own = [said.clone(), said];
            let (roster, stay) = (&roster, &BTreeSet::new());
            let asking = Asking { node: NodeId(node), own, generation: 1, length: 4, end, roster, alone: None, stay };
            judge(&asking, vec![other])
        };
        for (voter, learner) in [(10, 9), (10, 10), (10, 11)] {
            let (one, four) = (keeps(1, voter, says(4, learner)), keeps(4, learner, says(1, voter)));
            let expected = if learner > voter {
                (Some(RecoveryBlocker::Longer(NodeId(4))), None)
            } else {
                (None, Some(RecoveryBlocker::Survivor(NodeId(1))))
            };
            assert_eq!((one, four), expected, "{voter} and {learner}");
        }
    }

    #[test]
    fn of_two_survivors_the_one_with_more_is_asked_before_there_is_a_recovery_grant() {
        let five = |said: &[Said]| keeps_of(&[1, 2, 3, 4, 5], 1, false, said);
        assert_eq!(five(&[says(2, 10)]), None);
        assert_eq!(five(&[says(2, 11)]), Some(RecoveryBlocker::Longer(NodeId(2))));
        assert_eq!(five(&[says(2, 11), says(3, 1)]), Some(RecoveryBlocker::Voters), "they can go on together");
    }

    #[test]
    fn another_survivor_and_a_later_generation_count_from_anybody() {
        let survivor = Said { mandated: 2, ..says(7, 1) };
        assert_eq!(kept(true, &[survivor]), Some(RecoveryBlocker::Granted(NodeId(7))));
        let later = Said { generation: 2, ..says(7, 1) };
        assert_eq!(kept(true, &[later]), Some(RecoveryBlocker::Later(NodeId(7))));
    }
}
