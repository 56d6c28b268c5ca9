use super::*;
use crate::decide::test_cluster::{self, ADMIN, TestCluster, request, seeded, who};
use crate::error::InvalidRequestKind;
use crate::name::DiskId;
use crate::policy::Cluster;
use crate::txn::Conflict;

fn line(n: u8) -> Member {
    Member { node: NodeId(n.into()), key: seeded(n).public(), disk: DiskId([n; 16]), role: Role::Learner }
}

fn given(cluster: &mut TestCluster, node: u64) -> Secret32 {
    let mut luck = cluster.luck();
    let req = JoinTicketRequest { node: NodeId(node), good_for_ms: 1_000 };
    let decision =
        create_join_ticket(&cluster.txn_ctx(), cluster.permit(Cluster), &req, TxnMetadata::default(), &mut luck)
            .unwrap();
    cluster.apply(&decision.txn).unwrap();
    decision.outcome.secret().unwrap()
}

fn joins(cluster: &mut TestCluster, secret: &Secret32, line: &Member) -> Result<bool, Error> {
    let mut luck = cluster.luck();
    match join(&cluster.txn_ctx(), secret, line, &mut luck)? {
        Joining::Joined => Ok(false),
        Joining::Joins(txn, record) => {
            assert_eq!(record.by, who(ADMIN));
            cluster.apply(&txn).unwrap();
            Ok(true)
        }
    }
}

fn becomes(cluster: &mut TestCluster, node: u64, role: Role, in_place_of: Option<u64>) -> Result<u64, Error> {
    turns(cluster, &MemberRoleRequest::one(NodeId(node), role, in_place_of.map(NodeId)))
}

fn turns(cluster: &mut TestCluster, req: &MemberRoleRequest) -> Result<u64, Error> {
    let mut luck = cluster.luck();
    let seen = roster(&cluster.records)?.epoch;
    let decision =
        set_member_role(&cluster.txn_ctx(), cluster.permit(Cluster), (req, seen), TxnMetadata::default(), &mut luck)?;
    cluster.apply(&decision.txn).unwrap();
    Ok(decision.outcome)
}

#[test]
fn a_node_joins_votes_in_the_place_of_another_and_that_one_is_retired() {
    let mut cluster = TestCluster::founded();
    let ticket = given(&mut cluster, 2);
    assert!(joins(&mut cluster, &ticket, &line(2)).unwrap());
    assert_eq!(becomes(&mut cluster, 2, Role::Voter, Some(1)).unwrap(), 3);
    let now = roster(&cluster.records).unwrap();
    assert_eq!((now.voters(), now.before.clone()), ([NodeId(2)].into(), [NodeId(1)].into()));
    let (before, old) = (cluster.keyring.txn_key(), cluster.chain().head().unwrap().header.clone());
    let kept = slots(&cluster.records).unwrap()[0].unlock(&cluster.slot_kek(1), &cluster.lineage, &old.root_commitment);
    let root = Root::new(2, Secret32::copy_from(&[7; 32]).unwrap());
    let mut luck = cluster.luck();
    let mut retires = |cluster: &TestCluster, holder: u64| {
        let next = Next { root: root.copy(), holders: BTreeSet::from([NodeId(holder)]) };
        retire_member(&cluster.txn_ctx(), cluster.permit(Cluster), NodeId(1), &next, request(1, "retire"), &mut luck)
    };
    let had = retires(&cluster, 1).map(|decision| decision.outcome);
    assert_eq!(had, Err(UnavailableReason::Contended.into()), "the retiring node must not hold the next root key");
    let decision = retires(&cluster, 2).unwrap();
    assert_eq!(decision.outcome, 4);
    cluster.apply(&decision.txn).unwrap();
    let head = cluster.chain().head().unwrap().header.clone();
    assert_eq!(head.txn_key.number, before.number + 1, "the chain follows, and names another transaction key");
    let sealed = cluster.records.record(&RecordKey::only(Table::Keyring)).unwrap().value;
    let renewed = crate::keyring::Keyring::open(&root, &cluster.lineage, &sealed).unwrap();
    assert_eq!((renewed.txn_key(), sha256(&[&sealed])), (head.txn_key, head.keyring));
    let opened = crate::keyring::Keyring::open(&kept.unwrap(), &cluster.lineage, &sealed);
    assert!(opened.is_none(), "the retired node receives this entry, but cannot decrypt it");
    assert_ne!(renewed.audit_tag(b"x").0, cluster.keyring.audit_tag(b"x").0);
    assert_eq!(
        renewed.key_record(&crate::decide::test_cluster::name("a")),
        cluster.keyring.key_record(&crate::decide::test_cluster::name("a"))
    );
    assert_eq!(roster(&cluster.records).unwrap().member(NodeId(1)).map(|m| m.role), Some(Role::Retired));
}

#[test]
fn refuses_tickets_that_are_spent_over_or_for_somebody_else() {
    let mut cluster = TestCluster::founded();
    let ticket = given(&mut cluster, 2);
    let nobody = Secret32::copy_from(&[1; 32]).unwrap();
    assert_eq!(joins(&mut cluster, &nobody, &line(2)), Err(InvalidRequest::NotFound.into()));
    assert_eq!(joins(&mut cluster, &ticket, &line(3)), Err(InvalidRequest::NotFound.into()), "another number");
    let thief = Member { key: seeded(1).public(), ..line(2) };
    assert!(
        matches!(joins(&mut cluster, &ticket, &thief), Err(Error::InvalidRequest(InvalidRequest::Unmet(_)))),
        "a known key"
    );
    let late = cluster.now;
    cluster.now = late.plus_ms(1_000);
    assert_eq!(joins(&mut cluster, &ticket, &line(2)), Err(InvalidRequest::NotFound.into()), "expired");
    cluster.now = late;
    assert_eq!((joins(&mut cluster, &ticket, &line(2)), joins(&mut cluster, &ticket, &line(2))), (Ok(true), Ok(false)));
    let other_disk = Member { disk: DiskId([9; 16]), ..line(2) };
    assert_eq!(joins(&mut cluster, &ticket, &other_disk), Err(InvalidRequest::NotFound.into()), "spent");
}

#[test]
fn a_ticket_that_nobody_used_is_cleared_away_when_another_one_is_given() {
    let mut cluster = TestCluster::founded();
    let unused = given(&mut cluster, 2);
    let kept = |cluster: &TestCluster, ticket: &Secret32| {
        cluster.records.record(&cluster.keyring.ticket_record(&ticket_digest(ticket))).is_some()
    };
    let second = given(&mut cluster, 3);
    assert!(kept(&cluster, &unused) && kept(&cluster, &second), "both are good");
    cluster.now = cluster.now.plus_ms(1_000);
    let third = given(&mut cluster, 2);
    assert!(!kept(&cluster, &unused) && !kept(&cluster, &second) && kept(&cluster, &third));
}

#[test]
fn no_more_tickets_are_open_than_one_transaction_takes_back() {
    let mut cluster = TestCluster::founded();
    for _ in 0..TICKETS_MAX {
        given(&mut cluster, 2);
    }
    let one_more = |cluster: &mut TestCluster| {
        let (mut luck, req) = (cluster.luck(), JoinTicketRequest { node: NodeId(2), good_for_ms: 1_000 });
        create_join_ticket(&cluster.txn_ctx(), cluster.permit(Cluster), &req, TxnMetadata::default(), &mut luck)
            .map(drop)
    };
    assert_eq!(one_more(&mut cluster), Err(InvalidRequest::TooMany("open tickets").into()));
    cluster.now = cluster.now.plus_ms(1_000);
    assert_eq!(one_more(&mut cluster), Ok(()), "the others have expired");
}

#[test]
fn refuses_changes_that_change_nothing_or_leave_nobody_to_vote() {
    let mut cluster = TestCluster::founded();
    let is_bad =
        |why: &Error| matches!(why, Error::InvalidRequest(why) if why.kind() == InvalidRequestKind::BadRequest);
    let bad = |done: Result<u64, Error>| done.is_err_and(|why| is_bad(&why));
    assert!(bad(becomes(&mut cluster, 1, Role::Voter, None)) && bad(becomes(&mut cluster, 1, Role::Learner, None)));
    assert_eq!(becomes(&mut cluster, 9, Role::Voter, None), Err(InvalidRequest::NotFound.into()));
    let mut luck = cluster.luck();
    let next = test_cluster::given(&Root::new(2, Secret32::copy_from(&[7; 32]).unwrap()));
    let retired =
        retire_member(&cluster.txn_ctx(), cluster.permit(Cluster), NodeId(1), &next, TxnMetadata::default(), &mut luck);
    assert!(bad(retired.map(|decision| decision.outcome)), "a voter becomes a learner first");
    for req in
        [JoinTicketRequest { node: NodeId(1), good_for_ms: 1 }, JoinTicketRequest { node: NodeId(2), good_for_ms: 0 }]
    {
        let given =
            create_join_ticket(&cluster.txn_ctx(), cluster.permit(Cluster), &req, TxnMetadata::default(), &mut luck);
        assert!(bad(given.map(|_| 0)), "{req:?}");
    }
}

#[test]
fn all_votes_move_at_once_and_nodes_are_named_once_each() {
    let mut cluster = TestCluster::founded();
    for node in 2..=6 {
        let ticket = given(&mut cluster, node);
        joins(&mut cluster, &ticket, &line(node as u8)).unwrap();
    }
    let nodes = |numbers: &[u64]| numbers.iter().copied().map(NodeId).collect::<Vec<_>>();
    let req =
        |come: &[u64], go: &[u64]| MemberRoleRequest { nodes: nodes(come), role: Role::Voter, in_place_of: nodes(go) };
    turns(&mut cluster, &req(&[2, 3], &[])).unwrap();
    turns(&mut cluster, &req(&[4, 5, 6], &[1, 2, 3])).unwrap();
    let now = roster(&cluster.records).unwrap();
    assert_eq!(
        (now.voters(), now.before),
        (nodes(&[4, 5, 6]).into_iter().collect(), nodes(&[1, 2, 3]).into_iter().collect())
    );
    let twice = InvalidRequest::BadRequest("nodes that are named once each");
    for (come, go) in [(&[1, 1][..], &[4][..]), (&[1], &[4, 4]), (&[1], &[1]), (&[], &[4])] {
        assert_eq!(turns(&mut cluster, &req(come, go)), Err(twice.clone().into()), "{come:?} for {go:?}");
    }
    assert_eq!(turns(&mut cluster, &req(&[1, 9], &[4, 5])), Err(InvalidRequest::NotFound.into()));
    assert_eq!(roster(&cluster.records).unwrap().voters().len(), 3, "nothing was changed");
}

#[test]
fn the_ticket_of_who_is_no_administrator_any_more_lets_nobody_in() {
    let mut cluster = TestCluster::founded();
    let (ticket, giver) = (given(&mut cluster, 2), RoleBinding::key(&who(ADMIN)));
    let mut luck = cluster.luck();
    let Joining::Joins(late, _) = join(&cluster.txn_ctx(), &ticket, &line(2), &mut luck).unwrap() else { panic!() };
    let key_hash = *cluster.permit::<CreateJoinTicket>(Cluster).caller().key_hash();
    let denied = DeniedRecord { key_hash, by: who(ADMIN), since: cluster.now };
    cluster.put_open(DeniedRecord::key(&key_hash), denied.to_bytes());
    assert_eq!(joins(&mut cluster, &ticket, &line(2)), Err(InvalidRequest::NotFound.into()));
    let (mut role_binding, _) = sealed_records::read_open::<RoleBinding>(&cluster.records, &giver).unwrap().unwrap();
    role_binding.roles = [RoleKind::Auditor].into_iter().collect();
    cluster.put_open(giver, role_binding.to_bytes());
    assert_eq!(joins(&mut cluster, &ticket, &line(2)), Err(InvalidRequest::NotFound.into()));
    assert!(matches!(cluster.apply(&late), Err(Conflict::Record(..))), "it was taken away meanwhile");
}

/// Node 4 is down, so node 1 or node 2 can stop voting, but not both. After the first change, the check for enough
/// voters must be repeated.
#[test]
fn who_saw_enough_voters_in_another_roster_has_seen_nothing() {
    let mut cluster = TestCluster::founded();
    for node in [2, 3, 4] {
        let ticket = given(&mut cluster, node);
        joins(&mut cluster, &ticket, &line(node as u8)).unwrap();
        becomes(&mut cluster, node, Role::Voter, None).unwrap();
    }
    let seen = roster(&cluster.records).unwrap().epoch;
    becomes(&mut cluster, 1, Role::Learner, None).unwrap();
    let (mut luck, req) = (cluster.luck(), MemberRoleRequest::one(NodeId(2), Role::Learner, None));
    let late =
        set_member_role(&cluster.txn_ctx(), cluster.permit(Cluster), (&req, seen), TxnMetadata::default(), &mut luck);
    assert_eq!(late.map(|decision| decision.outcome), Err(UnavailableReason::Moving.into()));
    assert_eq!(roster(&cluster.records).unwrap().voters().len(), 3);
}

#[test]
fn of_two_changes_of_one_roster_one_is_accepted() {
    let mut cluster = TestCluster::founded();
    let (first, second) = (given(&mut cluster, 2), given(&mut cluster, 3));
    let mut luck = cluster.luck();
    let Joining::Joins(one, _) = join(&cluster.txn_ctx(), &first, &line(2), &mut luck).unwrap() else { panic!() };
    let Joining::Joins(other, _) = join(&cluster.txn_ctx(), &second, &line(3), &mut luck).unwrap() else { panic!() };
    cluster.apply(&one).unwrap();
    assert!(matches!(cluster.apply(&other), Err(Conflict::Record(..))));
}
