use super::*;
use crate::decide::test_cluster::{
    self, ADMIN, TestCluster, metadata_with_idempotency_key, parse_identity, signing_key_from_seed,
};
use crate::error::InvalidRequestKind;
use crate::name::DiskId;
use crate::policy::Cluster;
use crate::txn::Conflict;

fn test_learner(n: u8) -> Member {
    Member {
        node: NodeId(n.into()),
        key: signing_key_from_seed(n).public_key(),
        disk: DiskId([n; 16]),
        role: MemberRole::Learner,
    }
}

fn issue_ticket(cluster: &mut TestCluster, node: u64) -> Secret32 {
    let mut drbg = cluster.fork_drbg();
    let req = JoinTicketRequest { node: NodeId(node), good_for_ms: 1_000, is_for_witness: false };
    let decision =
        create_join_ticket(&cluster.txn_ctx(), cluster.admin_permit(Cluster), &req, TxnMetadata::default(), &mut drbg)
            .unwrap();
    cluster.apply(&decision.txn).unwrap();
    decision.outcome.secret().unwrap()
}

fn join_with_ticket(cluster: &mut TestCluster, secret: &Secret32, member: &Member) -> Result<bool, Error> {
    let mut drbg = cluster.fork_drbg();
    match redeem_join_ticket(&cluster.txn_ctx(), secret, member, &mut drbg)? {
        JoinDecision::AlreadyJoined => Ok(false),
        JoinDecision::Propose(txn, record) => {
            assert_eq!(record.issued_by, parse_identity(ADMIN));
            cluster.apply(&txn).unwrap();
            Ok(true)
        }
    }
}

fn set_node_role(
    cluster: &mut TestCluster,
    node: u64,
    role: MemberRole,
    in_place_of: Option<u64>,
) -> Result<u64, Error> {
    apply_role_request(cluster, &MemberRoleRequest::for_one_node(NodeId(node), role, in_place_of.map(NodeId)))
}

fn apply_role_request(cluster: &mut TestCluster, req: &MemberRoleRequest) -> Result<u64, Error> {
    let mut drbg = cluster.fork_drbg();
    let seen = read_member_list(&cluster.records)?.epoch;
    let decision = set_member_role(
        &cluster.txn_ctx(),
        cluster.admin_permit(Cluster),
        req,
        seen,
        TxnMetadata::default(),
        &mut drbg,
    )?;
    cluster.apply(&decision.txn).unwrap();
    Ok(decision.outcome)
}

#[test]
fn new_node_replaces_voter_and_retirement_rotates_keys() {
    let mut cluster = TestCluster::new();
    let ticket = issue_ticket(&mut cluster, 2);
    assert!(join_with_ticket(&mut cluster, &ticket, &test_learner(2)).unwrap());
    assert_eq!(set_node_role(&mut cluster, 2, MemberRole::Voter, Some(1)).unwrap(), 3);

    let now = read_member_list(&cluster.records).unwrap();
    assert_eq!((now.voters(), now.previous_voters.clone()), ([NodeId(2)].into(), [NodeId(1)].into()));

    let before = cluster.keyring.public_txn_key();
    let old = cluster.config_chain().newest_config().unwrap().config.clone();
    let kept = read_slots(&cluster.records).unwrap()[0].unlock_root_key(
        &cluster.slot_kek_from_three_shares(1),
        &cluster.lineage,
        &old.root_commitment,
    );
    let root = RootKey::new(2, Secret32::copy_from(&[7; 32]).unwrap());
    let mut drbg = cluster.fork_drbg();
    let mut retires = |cluster: &TestCluster, holder: u64| {
        let next = NextRootKey { root: root.copy(), holders: BTreeSet::from([NodeId(holder)]) };
        retire_learner_and_rotate_root(
            &cluster.txn_ctx(),
            cluster.admin_permit(Cluster),
            NodeId(1),
            &next,
            metadata_with_idempotency_key(1, "retire"),
            &mut drbg,
        )
    };
    let had = retires(&cluster, 1).map(|decision| decision.outcome);
    assert_eq!(had, Err(UnavailableReason::Contended.into()), "the retiring node must not hold the next root key");

    let decision = retires(&cluster, 2).unwrap();
    assert_eq!(decision.outcome, 4);

    cluster.apply(&decision.txn).unwrap();
    let head = cluster.config_chain().newest_config().unwrap().config.clone();
    assert_eq!(head.txn_key.number, before.number + 1, "the chain follows, and names another transaction key");

    let sealed = cluster.records.record(&RecordKey::singleton(Table::Keyring)).unwrap().value;
    let renewed = crate::keyring::Keyring::open(&root, &cluster.lineage, &sealed).unwrap();
    assert_eq!((renewed.public_txn_key(), sha256(&[&sealed])), (head.txn_key, head.keyring));

    let opened = crate::keyring::Keyring::open(&kept.unwrap(), &cluster.lineage, &sealed);
    assert!(opened.is_none(), "the retired node receives this entry, but cannot decrypt it");
    assert_ne!(renewed.audit_tag(b"x").0, cluster.keyring.audit_tag(b"x").0);
    assert_eq!(
        renewed.key_record_key(&crate::decide::test_cluster::acme_key_name("a")),
        cluster.keyring.key_record_key(&crate::decide::test_cluster::acme_key_name("a"))
    );
    assert_eq!(
        read_member_list(&cluster.records).unwrap().member(NodeId(1)).map(|m| m.role),
        Some(MemberRole::Retired)
    );
}

#[test]
fn refuses_tickets_that_are_used_expired_or_for_another_node() {
    let mut cluster = TestCluster::new();
    let ticket = issue_ticket(&mut cluster, 2);
    let nobody = Secret32::copy_from(&[1; 32]).unwrap();
    assert_eq!(join_with_ticket(&mut cluster, &nobody, &test_learner(2)), Err(InvalidRequest::NotFound.into()));
    assert_eq!(
        join_with_ticket(&mut cluster, &ticket, &test_learner(3)),
        Err(InvalidRequest::NotFound.into()),
        "another number"
    );

    let thief = Member { key: signing_key_from_seed(1).public_key(), ..test_learner(2) };
    assert!(
        matches!(
            join_with_ticket(&mut cluster, &ticket, &thief),
            Err(Error::InvalidRequest(InvalidRequest::FailedPrecondition(_)))
        ),
        "a known key"
    );

    let late = cluster.now;
    cluster.now = late.plus_ms(1_000);
    assert_eq!(
        join_with_ticket(&mut cluster, &ticket, &test_learner(2)),
        Err(InvalidRequest::NotFound.into()),
        "expired"
    );

    cluster.now = late;
    assert_eq!(
        (
            join_with_ticket(&mut cluster, &ticket, &test_learner(2)),
            join_with_ticket(&mut cluster, &ticket, &test_learner(2))
        ),
        (Ok(true), Ok(false))
    );

    let other_disk = Member { disk: DiskId([9; 16]), ..test_learner(2) };
    assert_eq!(join_with_ticket(&mut cluster, &ticket, &other_disk), Err(InvalidRequest::NotFound.into()), "spent");
}

#[test]
fn creating_ticket_deletes_expired_tickets() {
    let mut cluster = TestCluster::new();
    let unused = issue_ticket(&mut cluster, 2);
    let kept = |cluster: &TestCluster, ticket: &Secret32| {
        cluster.records.record(&cluster.keyring.ticket_record_key(&digest_of_ticket_secret(ticket))).is_some()
    };
    let second = issue_ticket(&mut cluster, 3);
    assert!(kept(&cluster, &unused) && kept(&cluster, &second), "both are good");
    cluster.now = cluster.now.plus_ms(1_000);
    let third = issue_ticket(&mut cluster, 2);
    assert!(!kept(&cluster, &unused) && !kept(&cluster, &second) && kept(&cluster, &third));
}

#[test]
fn open_tickets_are_limited_to_tickets_max() {
    let mut cluster = TestCluster::new();
    for _ in 0..TICKETS_MAX {
        issue_ticket(&mut cluster, 2);
    }
    let one_more = |cluster: &mut TestCluster| {
        let mut drbg = cluster.fork_drbg();
        let req = JoinTicketRequest { node: NodeId(2), good_for_ms: 1_000, is_for_witness: false };
        create_join_ticket(&cluster.txn_ctx(), cluster.admin_permit(Cluster), &req, TxnMetadata::default(), &mut drbg)
            .map(drop)
    };
    assert_eq!(
        one_more(&mut cluster),
        Err(InvalidRequest::TooMany(
            "there are too many unused join tickets (the limit is 256); wait until some expire"
        )
        .into())
    );
    cluster.now = cluster.now.plus_ms(1_000);
    assert_eq!(one_more(&mut cluster), Ok(()), "the others have expired");
}

#[test]
fn refuses_member_changes_that_do_nothing_or_leave_no_voter() {
    let mut cluster = TestCluster::new();
    let is_bad =
        |error: &Error| matches!(error, Error::InvalidRequest(error) if error.kind() == InvalidRequestKind::BadRequest);
    let bad = |done: Result<u64, Error>| done.is_err_and(|error| is_bad(&error));
    assert!(
        bad(set_node_role(&mut cluster, 1, MemberRole::Voter, None))
            && bad(set_node_role(&mut cluster, 1, MemberRole::Learner, None))
    );
    assert_eq!(set_node_role(&mut cluster, 9, MemberRole::Voter, None), Err(InvalidRequest::NotFound.into()));

    let mut drbg = cluster.fork_drbg();
    let next = test_cluster::next_root_on_node_1(&RootKey::new(2, Secret32::copy_from(&[7; 32]).unwrap()));
    let retired = retire_learner_and_rotate_root(
        &cluster.txn_ctx(),
        cluster.admin_permit(Cluster),
        NodeId(1),
        &next,
        TxnMetadata::default(),
        &mut drbg,
    );
    assert!(bad(retired.map(|decision| decision.outcome)), "a voter becomes a learner first");

    for req in [
        JoinTicketRequest { node: NodeId(1), good_for_ms: 1, is_for_witness: false },
        JoinTicketRequest { node: NodeId(2), good_for_ms: 0, is_for_witness: false },
    ] {
        let given = create_join_ticket(
            &cluster.txn_ctx(),
            cluster.admin_permit(Cluster),
            &req,
            TxnMetadata::default(),
            &mut drbg,
        );
        assert!(bad(given.map(|_| 0)), "{req:?}");
    }
}

#[test]
fn role_change_replaces_voters_atomically_and_rejects_duplicates() {
    let mut cluster = TestCluster::new();
    for node in 2..=6 {
        let ticket = issue_ticket(&mut cluster, node);
        join_with_ticket(&mut cluster, &ticket, &test_learner(node as u8)).unwrap();
    }
    let nodes = |numbers: &[u64]| numbers.iter().copied().map(NodeId).collect::<Vec<_>>();
    let req = |come: &[u64], go: &[u64]| MemberRoleRequest {
        nodes: nodes(come),
        role: MemberRole::Voter,
        in_place_of: nodes(go),
    };
    apply_role_request(&mut cluster, &req(&[2, 3], &[])).unwrap();
    apply_role_request(&mut cluster, &req(&[4, 5, 6], &[1, 2, 3])).unwrap();
    let now = read_member_list(&cluster.records).unwrap();
    assert_eq!(
        (now.voters(), now.previous_voters),
        (nodes(&[4, 5, 6]).into_iter().collect(), nodes(&[1, 2, 3]).into_iter().collect())
    );
    let twice = InvalidRequest::BadRequest("the request names no node, or names a node twice; name each node once");
    for (come, go) in [(&[1, 1][..], &[4][..]), (&[1], &[4, 4]), (&[1], &[1]), (&[], &[4])] {
        assert_eq!(apply_role_request(&mut cluster, &req(come, go)), Err(twice.clone().into()), "{come:?} for {go:?}");
    }
    assert_eq!(apply_role_request(&mut cluster, &req(&[1, 9], &[4, 5])), Err(InvalidRequest::NotFound.into()));
    assert_eq!(read_member_list(&cluster.records).unwrap().voters().len(), 3, "nothing was changed");
}

#[test]
fn ticket_is_invalid_once_its_issuer_loses_rights() {
    let mut cluster = TestCluster::new();
    let ticket = issue_ticket(&mut cluster, 2);
    let giver = RoleBinding::record_key(&parse_identity(ADMIN));
    let mut drbg = cluster.fork_drbg();
    let JoinDecision::Propose(late, _) =
        redeem_join_ticket(&cluster.txn_ctx(), &ticket, &test_learner(2), &mut drbg).unwrap()
    else {
        panic!()
    };
    let key_hash = *cluster.admin_permit::<CreateJoinTicket>(Cluster).caller().key_hash();
    let denied = DeniedRecord { key_hash, denied_by: parse_identity(ADMIN), since: cluster.now };
    cluster.put_clear(DeniedRecord::record_key(&key_hash), denied.to_bytes());
    assert_eq!(join_with_ticket(&mut cluster, &ticket, &test_learner(2)), Err(InvalidRequest::NotFound.into()));
    let (mut role_binding, _) =
        encrypted_records::read_clear::<RoleBinding>(&cluster.records, &giver).unwrap().unwrap();
    role_binding.roles = [RoleKind::Auditor].into_iter().collect();
    cluster.put_clear(giver, role_binding.to_bytes());
    assert_eq!(join_with_ticket(&mut cluster, &ticket, &test_learner(2)), Err(InvalidRequest::NotFound.into()));
    assert!(matches!(cluster.apply(&late), Err(Conflict::Record(..))), "it was taken away meanwhile");
}

/// Node 4 is down, so node 1 or node 2 can stop voting, but not both. After the first change, the check for enough
/// voters must be repeated.
#[test]
fn role_change_fails_if_member_list_changed_since_quorum_check() {
    let mut cluster = TestCluster::new();
    for node in [2, 3, 4] {
        let ticket = issue_ticket(&mut cluster, node);
        join_with_ticket(&mut cluster, &ticket, &test_learner(node as u8)).unwrap();
        set_node_role(&mut cluster, node, MemberRole::Voter, None).unwrap();
    }
    let seen = read_member_list(&cluster.records).unwrap().epoch;
    set_node_role(&mut cluster, 1, MemberRole::Learner, None).unwrap();
    let mut drbg = cluster.fork_drbg();
    let req = MemberRoleRequest::for_one_node(NodeId(2), MemberRole::Learner, None);
    let late = set_member_role(
        &cluster.txn_ctx(),
        cluster.admin_permit(Cluster),
        &req,
        seen,
        TxnMetadata::default(),
        &mut drbg,
    );
    assert_eq!(late.map(|decision| decision.outcome), Err(UnavailableReason::MembersChanging.into()));
    assert_eq!(read_member_list(&cluster.records).unwrap().voters().len(), 3);
}

#[test]
fn only_one_of_two_concurrent_joins_is_accepted() {
    let mut cluster = TestCluster::new();
    let first = issue_ticket(&mut cluster, 2);
    let second = issue_ticket(&mut cluster, 3);
    let mut drbg = cluster.fork_drbg();
    let JoinDecision::Propose(one, _) =
        redeem_join_ticket(&cluster.txn_ctx(), &first, &test_learner(2), &mut drbg).unwrap()
    else {
        panic!()
    };
    let JoinDecision::Propose(other, _) =
        redeem_join_ticket(&cluster.txn_ctx(), &second, &test_learner(3), &mut drbg).unwrap()
    else {
        panic!()
    };
    cluster.apply(&one).unwrap();
    assert!(matches!(cluster.apply(&other), Err(Conflict::Record(..))));
}
