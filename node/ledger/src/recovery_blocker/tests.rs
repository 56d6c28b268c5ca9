use super::*;
use claviger_core::cluster::member_list::{Member, MemberRole};
use claviger_core::name::{Digest, DiskId};
use claviger_core::time::UnixMs;

fn voter(node: u64) -> Member {
    let key = VerifyingKey([node as u8; 32]);
    Member { node: NodeId(node), key, disk: DiskId([node as u8; 16]), role: MemberRole::Voter }
}

fn report_from(node: u64, index: u64) -> ClusterStateReport {
    let from = PeerCertificate { key: voter(node).key, claimed_id: NodeId(node) };
    let log_end = SnapshotLogId { term: 1, leader: 1, index };
    ClusterStateReport { from, generation: 1, mandated: 0, length: 4, log_end, held: false, leader: None }
}

/// What blocks node 1 of three, whose log ends at entry 10.
fn blocker_for_node_1(mandated: bool, reports: &[ClusterStateReport]) -> Option<RecoveryBlocker> {
    blocker_in_three_node_cluster(1, mandated, reports)
}

/// What blocks `node` in a cluster of nodes 1 to 3.
fn blocker_in_three_node_cluster(node: u64, mandated: bool, reports: &[ClusterStateReport]) -> Option<RecoveryBlocker> {
    blocker_in_cluster(&[1, 2, 3], node, mandated, reports)
}

fn blocker_in_cluster(
    members: &[u64],
    node: u64,
    mandated: bool,
    reports: &[ClusterStateReport],
) -> Option<RecoveryBlocker> {
    let member_list = MemberList::initial(members.iter().copied().map(voter).collect());
    // A node that is not a member has only a snapshot, and no log.
    let end = members.contains(&node).then_some(SnapshotLogId { term: 1, leader: 1, index: 10 });
    let mandate = Mandate {
        lineage: Lineage([1; 32]),
        generation: 2,
        survivor: voter(node),
        source: end.map_or(RecoverySource::Restored(Digest([1; 32])), RecoverySource::Survivor),
        head: Digest([1; 32]),
        nonce: [1; 16],
        expires: UnixMs(1),
        opener: "spiffe://test/claviger/operator/root".parse().unwrap(),
        stay: BTreeSet::new(),
    };

    let active_mandate = mandated.then_some(&mandate);
    let own = ClusterStateReport { mandated: if mandated { 2 } else { 0 }, ..report_from(node, 10) };
    let own = [own.clone(), own];
    let stay = &mandate.stay;
    let candidate = RecoveryCandidate {
        node: NodeId(node),
        own,
        generation: 1,
        length: 4,
        end,
        member_list: &member_list,
        active_mandate,
        stay,
    };

    find_blocker_in_reports(&candidate, reports.to_vec())
}

/// What blocks learner 4 from continuing with learners 5 and 6, after voters 1 to 3 were lost. Its log ends at entry 10.
fn blocker_for_learner_region(mandated: bool, reports: &[ClusterStateReport]) -> Option<RecoveryBlocker> {
    let mut members: Vec<Member> = (1..=6).map(voter).collect();
    members[3..].iter_mut().for_each(|member| member.role = MemberRole::Learner);
    blocker_for_region_with_member_list(&MemberList::initial(members), mandated, reports)
}

fn blocker_for_region_with_member_list(
    member_list: &MemberList,
    mandated: bool,
    reports: &[ClusterStateReport],
) -> Option<RecoveryBlocker> {
    let end = SnapshotLogId { term: 1, leader: 1, index: 10 };
    let mandate = Mandate {
        lineage: Lineage([1; 32]),
        generation: 2,
        survivor: voter(4),
        source: RecoverySource::Survivor(end),
        head: Digest([1; 32]),
        nonce: [1; 16],
        expires: UnixMs(1),
        opener: "spiffe://test/claviger/operator/root".parse().unwrap(),
        stay: [5, 6].map(NodeId).into(),
    };
    let own = ClusterStateReport { mandated: if mandated { 2 } else { 0 }, ..report_from(4, 10) };
    let candidate = RecoveryCandidate {
        node: NodeId(4),
        own: [own.clone(), own],
        generation: 1,
        length: 4,
        end: Some(end),
        member_list,
        active_mandate: mandated.then_some(&mandate),
        stay: &mandate.stay,
    };
    find_blocker_in_reports(&candidate, reports.to_vec())
}

#[test]
fn region_may_recover_if_all_its_nodes_answer_and_none_is_ahead() {
    let five = report_from(5, 10);
    let six = report_from(6, 9);
    assert_eq!(blocker_for_learner_region(false, &[five.clone(), six.clone()]), None);
    assert_eq!(
        blocker_for_learner_region(false, std::slice::from_ref(&five)),
        Some(RecoveryBlocker::StayingNodeSilent(NodeId(6)))
    );
    assert_eq!(
        blocker_for_learner_region(true, std::slice::from_ref(&five)),
        None,
        "node 6 was lost after custodians had signed"
    );

    for mandated in [false, true] {
        let blocker = |six: ClusterStateReport| blocker_for_learner_region(mandated, &[five.clone(), six]);
        assert_eq!(blocker(report_from(6, 11)), Some(RecoveryBlocker::LongerLog(NodeId(6))));
        assert_eq!(
            blocker(ClusterStateReport { held: true, ..report_from(6, 11) }),
            None,
            "node 4 has had the same since"
        );
        assert_eq!(
            blocker(ClusterStateReport { length: 5, ..six.clone() }),
            Some(RecoveryBlocker::LongerChain(NodeId(6)))
        );
    }
}

#[test]
fn refuses_a_region_while_another_voter_answers_or_a_leader_was_just_heard() {
    let with = |mandated: bool, six: ClusterStateReport, more: &[ClusterStateReport]| {
        blocker_for_learner_region(mandated, &[&[report_from(5, 10), six][..], more].concat())
    };
    assert_eq!(with(false, report_from(6, 10), &[report_from(1, 1)]), Some(RecoveryBlocker::UnlistedMember(NodeId(1))));
    assert_eq!(with(true, report_from(6, 10), &[report_from(1, 1)]), Some(RecoveryBlocker::VoterReturned(NodeId(1))));
    let heard = |leader| ClusterStateReport { leader: Some(NodeId(leader)), ..report_from(6, 10) };
    for mandated in [false, true] {
        assert_eq!(
            with(mandated, heard(1), &[]),
            Some(RecoveryBlocker::LeaderAlive(NodeId(6))),
            "node 4 cannot ask it"
        );
        assert_eq!(with(mandated, heard(6), &[]), Some(RecoveryBlocker::LeaderAlive(NodeId(6))), "it leads");
        let log_end = SnapshotLogId { term: 0, leader: 6, index: 12 };
        let replaced = ClusterStateReport { log_end, ..heard(6) };
        assert_eq!(with(mandated, replaced, &[]), None, "node 4 has an entry of a later leader");
        assert_eq!(with(mandated, heard(5), &[]), None, "node 5 answers, and leads no more");
        assert_eq!(with(mandated, heard(4), &[]), None, "this node itself");
    }
    assert_eq!(with(false, heard(0), &[]), Some(RecoveryBlocker::LeaderAlive(NodeId(6))), "it has just started");
    assert_eq!(with(true, heard(0), &[]), None);
}

/// The member list already names 4 to 6 as voters, but Raft still needs 1 to 3.
#[test]
fn region_may_recover_if_the_other_was_lost_during_a_voter_switch() {
    let mut members: Vec<Member> = (1..=6).map(voter).collect();
    members[..3].iter_mut().for_each(|member| member.role = MemberRole::Learner);
    let member_list = MemberList { epoch: 2, members, previous_voters: [1, 2, 3].map(NodeId).into() };
    let both = [report_from(5, 10), report_from(6, 10)];
    assert_eq!(blocker_for_region_with_member_list(&member_list, false, &both), None);
    let back = [&both[..], &[report_from(2, 10)]].concat();
    assert_eq!(
        blocker_for_region_with_member_list(&member_list, true, &back),
        Some(RecoveryBlocker::VoterReturned(NodeId(2))),
        "it may vote with 5 and 6"
    );
}

#[test]
fn returning_voter_blocks_recovery() {
    assert_eq!(blocker_for_node_1(false, &[]), None);
    assert_eq!(
        blocker_for_node_1(false, &[report_from(2, 10)]),
        Some(RecoveryBlocker::MajorityReachable),
        "the two can go on together"
    );
    assert_eq!(blocker_for_node_1(true, &[]), None);
    assert_eq!(
        blocker_for_node_1(true, &[report_from(2, 10)]),
        Some(RecoveryBlocker::VoterReturned(NodeId(2))),
        "it may have found node 3"
    );
    assert_eq!(
        blocker_for_node_1(true, &[report_from(2, 10), report_from(3, 9)]),
        Some(RecoveryBlocker::MajorityReachable),
        "these two can go on"
    );
}

/// Nodes 4 and 5 are learners.
#[test]
fn refuses_recovery_while_another_node_still_hears_a_leader() {
    let mut members: Vec<Member> = (1..=5).map(voter).collect();
    members[3..].iter_mut().for_each(|member| member.role = MemberRole::Learner);
    let member_list = MemberList::initial(members);
    let end = Some(report_from(4, 10).log_end);
    let stay = BTreeSet::new();
    let blocker = |leader| {
        let own = [report_from(4, 10), report_from(4, 10)];
        let node = NodeId(4);
        let member_list = &member_list;
        let stay = &stay;
        let candidate =
            RecoveryCandidate { node, own, generation: 1, length: 4, end, member_list, active_mandate: None, stay };
        find_blocker_in_reports(&candidate, vec![ClusterStateReport { leader, ..report_from(5, 10) }])
    };
    assert_eq!(blocker(Some(NodeId(1))), Some(RecoveryBlocker::LeaderAlive(NodeId(5))), "node 4 cannot ask it");
    for other in [None, Some(NodeId(0)), Some(NodeId(4)), Some(NodeId(5))] {
        assert_eq!(blocker(other), None, "{other:?}");
    }
}

#[test]
fn returning_member_with_longer_log_blocks_recovery() {
    assert_eq!(blocker_for_node_1(true, &[report_from(2, 11)]), Some(RecoveryBlocker::LongerLog(NodeId(2))));
    let stranger = ClusterStateReport {
        from: PeerCertificate { key: VerifyingKey([9; 32]), claimed_id: NodeId(2) },
        ..report_from(2, 11)
    };
    assert_eq!(blocker_for_node_1(true, &[stranger]), None, "its key is not the member's");
    let newcomer = ClusterStateReport { length: 5, ..report_from(5, 12) };
    assert_eq!(blocker_for_node_1(true, &[newcomer]), None, "a survivor hears of it by the chain, and follows");
}

#[test]
fn any_reachable_voter_blocks_recovery_from_a_snapshot() {
    for mandated in [false, true] {
        assert_eq!(blocker_in_three_node_cluster(4, mandated, &[]), None);
        assert_eq!(blocker_in_three_node_cluster(4, mandated, &[report_from(5, 10)]), None, "node 5 is not a member");
        assert_eq!(
            blocker_in_three_node_cluster(4, mandated, &[report_from(3, 1)]),
            Some(RecoveryBlocker::BetterSurvivor(NodeId(3)))
        );
        assert_eq!(
            blocker_in_three_node_cluster(4, mandated, &[report_from(3, 1), report_from(2, 1)]),
            Some(RecoveryBlocker::MajorityReachable)
        );
        let joined_since = ClusterStateReport { length: 5, ..report_from(5, 12) };
        assert_eq!(
            blocker_in_three_node_cluster(4, mandated, &[joined_since]),
            Some(RecoveryBlocker::BetterSurvivor(NodeId(5)))
        );
    }
}

#[test]
fn reachable_learner_blocks_recovery_from_a_snapshot() {
    let mut members = [1, 2, 3, 4].map(voter);
    members[3].role = MemberRole::Learner;
    let member_list = MemberList::initial(members.into());
    let stay = BTreeSet::new();
    let node = NodeId(9);
    let own = [report_from(9, 0), report_from(9, 0)];
    let candidate = RecoveryCandidate {
        node,
        own,
        generation: 1,
        length: 4,
        end: None,
        member_list: &member_list,
        active_mandate: None,
        stay: &stay,
    };
    assert_eq!(
        find_blocker_in_reports(&candidate, vec![report_from(4, 10)]),
        Some(RecoveryBlocker::BetterSurvivor(NodeId(4)))
    );
    assert_eq!(find_blocker_in_reports(&candidate, vec![report_from(5, 10)]), None, "node 5 is not a member");
}

#[test]
fn own_report_from_another_nodes_old_address_is_ignored() {
    let own = ClusterStateReport { mandated: 2, ..report_from(1, 10) };
    assert_eq!(blocker_for_node_1(true, std::slice::from_ref(&own)), None);
    assert_eq!(
        blocker_for_node_1(true, &[own, report_from(2, 9)]),
        Some(RecoveryBlocker::VoterReturned(NodeId(2))),
        "the others count"
    );
    let namesake = ClusterStateReport {
        mandated: 2,
        from: PeerCertificate { key: VerifyingKey([9; 32]), ..report_from(1, 1).from },
        ..report_from(1, 1)
    };
    assert_eq!(
        blocker_for_node_1(true, &[namesake]),
        Some(RecoveryBlocker::OtherMandate(NodeId(1))),
        "it has the number, and is another one"
    );
    let copy = ClusterStateReport { generation: 2, mandated: 0, ..report_from(1, 12) };
    assert_eq!(
        blocker_for_node_1(true, &[copy]),
        Some(RecoveryBlocker::LaterGeneration(NodeId(1))),
        "it has the key too, and has gone on before"
    );
}

/// One of three voters is left, and a learner.
#[test]
fn exactly_one_of_a_surviving_voter_and_learner_may_recover() {
    let mut members = [1, 2, 3, 4].map(voter);
    members[3].role = MemberRole::Learner;
    let member_list = MemberList::initial(members.into());

    let blocker = |node: u64, own: u64, other: ClusterStateReport| {
        let report = report_from(node, own);
        let end = Some(SnapshotLogId { term: 1, leader: 1, index: own });
        let own = [report.clone(), report];
        let member_list = &member_list;
        let stay = &BTreeSet::new();
        let candidate = RecoveryCandidate {
            node: NodeId(node),
            own,
            generation: 1,
            length: 4,
            end,
            member_list,
            active_mandate: None,
            stay,
        };
        find_blocker_in_reports(&candidate, vec![other])
    };

    for (voter, learner) in [(10, 9), (10, 10), (10, 11)] {
        let one = blocker(1, voter, report_from(4, learner));
        let four = blocker(4, learner, report_from(1, voter));
        let expected = if learner > voter {
            (Some(RecoveryBlocker::LongerLog(NodeId(4))), None)
        } else {
            (None, Some(RecoveryBlocker::BetterSurvivor(NodeId(1))))
        };
        assert_eq!((one, four), expected, "{voter} and {learner}");
    }
}

#[test]
fn survivor_with_longer_log_blocks_recovery_before_the_mandate() {
    let five = |reports: &[ClusterStateReport]| blocker_in_cluster(&[1, 2, 3, 4, 5], 1, false, reports);
    assert_eq!(five(&[report_from(2, 10)]), None);
    assert_eq!(five(&[report_from(2, 11)]), Some(RecoveryBlocker::LongerLog(NodeId(2))));
    assert_eq!(
        five(&[report_from(2, 11), report_from(3, 1)]),
        Some(RecoveryBlocker::MajorityReachable),
        "they can go on together"
    );
}

#[test]
fn other_mandate_or_later_generation_blocks_even_from_a_non_member() {
    let survivor = ClusterStateReport { mandated: 2, ..report_from(7, 1) };
    assert_eq!(blocker_for_node_1(true, &[survivor]), Some(RecoveryBlocker::OtherMandate(NodeId(7))));
    let later = ClusterStateReport { generation: 2, ..report_from(7, 1) };
    assert_eq!(blocker_for_node_1(true, &[later]), Some(RecoveryBlocker::LaterGeneration(NodeId(7))));
}
