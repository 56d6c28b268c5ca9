//! Tests of approvals: two of five custodians must approve.

use super::*;
use crate::crypto::sign;
use crate::custody::decide::reshare::tests::{agreed, begins, swaps};
use crate::custody::key_slot::Root;
use crate::decide::test_cluster::{ADMIN, TestCluster, caller, custodian, request, seeded, who};
use crate::decide::{JoinTicketRequest, Role, create_join_ticket, delete_role, deny_certificate, set_role};
use crate::name::KeyHash;
use crate::policy::{Cluster, RoleSet};
use crate::secret::Secret32;
use crate::time::UnixMs;

const SECOND: &str = "spiffe://example.org/claviger/operator/second";

fn role(uri: &str, kinds: &[RoleKind]) -> Role {
    Role { identity: who(uri), kinds: RoleSet::of(kinds), grants: Vec::new() }
}

/// Handles a decision as the server does.
fn settles<T>(
    cluster: &mut TestCluster,
    (by, operation): (&str, Operation),
    metadata: &TxnMetadata,
    decided: Decision<T>,
) -> Result<(), Error> {
    let (by, mut luck) = (who(by), cluster.luck());
    let requested = Requested { by: &by, operation, asked: metadata.request.as_ref(), confirmation: None };
    match approved(&cluster.txn_ctx(), &requested, decided, &mut luck)? {
        Verdict::Go(decision) => {
            cluster.apply(&decision.txn).map(drop).map_err(|_| crate::error::UnavailableReason::Contended.into())
        }
        Verdict::NeedsApproval(txn, why) => {
            cluster.apply(&txn).unwrap();
            Err(why.into())
        }
    }
}

fn wants(cluster: &mut TestCluster, policy: &ApprovalPolicy) -> Result<(), Error> {
    let (mut luck, metadata) = (cluster.luck(), request(1, &format!("{policy:?}")));
    let decided =
        set_approval_policy(&cluster.txn_ctx(), cluster.permit(Cluster), policy, metadata.clone(), &mut luck)?;
    settles(cluster, (ADMIN, Operation::SetApprovalPolicy), &metadata, decided)
}

#[test]
fn the_last_slot_beside_the_custodians_goes_with_their_approval_alone() {
    let mut cluster = TestCluster::founded();
    // `kept`: number of slots beside the custodians' slot.
    let removes = |cluster: &mut TestCluster, kept: usize| {
        let (mut luck, metadata) = (cluster.luck(), request(1, "remove"));
        (1..=kept).for_each(|n| cluster.copy_slot(1, 1 + n as u32));
        let decided = nothing(&cluster.txn_ctx(), &cluster.permit::<crate::policy::RemoveSlot>(Cluster), &mut luck);
        let requested = Requested {
            by: &who(ADMIN),
            operation: Operation::RemoveSlot,
            asked: metadata.request.as_ref(),
            confirmation: None,
        };
        match approved(&cluster.txn_ctx(), &requested, decided, &mut luck).unwrap() {
            Verdict::Go(_) => 0,
            Verdict::NeedsApproval(_, InvalidRequest::Unapproved(missing, _)) => missing,
            Verdict::NeedsApproval(_, other) => panic!("{other:?}"),
        }
    };
    assert_eq!(removes(&mut cluster, 1), 3, "as many as open the cluster");
    assert_eq!(removes(&mut cluster, 2), 0, "another one stays");
}

#[test]
fn an_administrators_word_for_those_who_cannot_prove_their_share_waits_and_a_custodians_own_does_not() {
    let mut cluster = TestCluster::founded();
    let mut says = |metadata: TxnMetadata| {
        let mut luck = cluster.luck();
        let permit = cluster.permit::<crate::policy::ConsentToResharing>(Cluster);
        let decided = nothing(&cluster.txn_ctx(), &permit, &mut luck);
        missing(settles(&mut cluster, (ADMIN, Operation::ConsentToResharing), &metadata, decided))
    };
    assert_eq!(says(request(1, "without dave")), 3, "as many as open the cluster, whatever the policy says");
    assert_eq!(says(TxnMetadata::default()), 0);
}

/// `by` asks to make `name` an operator.
fn asks(cluster: &mut TestCluster, by: &str, name: &str) -> Result<(), Error> {
    // Each call has its own request id.
    let (mut luck, id) = (cluster.luck(), cluster.luck().fresh::<1>().spend()[0]);
    let (metadata, permit) = (request(id, name), cluster.judged(by, Cluster).unwrap());
    let role = role(&format!("spiffe://example.org/claviger/operator/{name}"), &[RoleKind::Operator]);
    let decided = set_role(&cluster.txn_ctx(), permit, role, metadata.clone(), &mut luck)?;
    settles(cluster, (by, Operation::SetRole), &metadata, decided)
}

/// Number of approvals that are missing.
fn missing(answer: Result<(), Error>) -> usize {
    match answer {
        Ok(()) => 0,
        Err(Error::InvalidRequest(InvalidRequest::Unapproved(missing, _))) => missing,
        Err(other) => panic!("{other:?}"),
    }
}

/// The newest call that waits with that request body.
fn found(cluster: &TestCluster, body: &str) -> PendingApproval {
    let all = petitions(&cluster.txn_ctx(), None, 99).unwrap().petitions.into_iter();
    let said = all.filter(|(one, _)| one.petition.body == body.as_bytes() && one.done.is_none());
    said.map(|(one, _)| one.petition).max_by_key(|one| one.expires).unwrap()
}

fn signs(cluster: &mut TestCluster, name: &str, petition: &PendingApproval) -> Result<ApprovalRecord, Error> {
    let signature = sign(&seeded(name.len() as u8), &petition.signed_bytes());
    gives(cluster, name, ApproveRequestRequest { id: petition.number(), signature })
}

fn gives(cluster: &mut TestCluster, name: &str, req: ApproveRequestRequest) -> Result<ApprovalRecord, Error> {
    let (mut luck, permit) = (cluster.luck(), cluster.judged(&custodian(name).to_string(), Cluster).unwrap());
    let decision = approve_request(&cluster.txn_ctx(), permit, &req, request(99, name), &mut luck)?;
    cluster.apply(&decision.txn).unwrap();
    Ok(decision.outcome.0)
}

/// A cluster in which changes of roles need two approvals.
fn careful() -> TestCluster {
    let mut cluster = TestCluster::founded();
    wants(&mut cluster, &ApprovalPolicy::new(2, vec![Operation::SetRole, Operation::DeleteRole]).unwrap()).unwrap();
    cluster
}

#[test]
fn a_call_waits_until_enough_have_approved_and_uses_that_up() {
    let mut cluster = careful();
    assert_eq!([0; 2].map(|_| missing(asks(&mut cluster, ADMIN, "new"))), [2, 2]);
    assert_eq!(cluster.live(Table::PendingApproval), 1, "it is the same call");
    let new = found(&cluster, "new");
    for _ in 0..2 {
        assert_eq!(signs(&mut cluster, "alice", &new).unwrap().approvals.len(), 1);
        assert_eq!(missing(asks(&mut cluster, ADMIN, "new")), 1, "a custodian who signs twice counts once");
    }
    signs(&mut cluster, "dave", &new).unwrap();
    assert_eq!(missing(asks(&mut cluster, ADMIN, "other")), 2, "another call");
    assert_eq!(asks(&mut cluster, ADMIN, "new"), Ok(()));
    assert_eq!(missing(asks(&mut cluster, ADMIN, "new")), 2, "once");
    assert_ne!(found(&cluster, "new").number(), new.number());
    let all = petitions(&cluster.txn_ctx(), None, 99).unwrap().petitions;
    let (kept, wanted) = all.iter().find(|(one, _)| one.petition == new).unwrap();
    assert_eq!(*wanted, None, "it needs no more");
    assert!(kept.done == Some(cluster.now) && kept.approvals.len() == 2, "the approvals are kept for verification");
    assert_eq!(signs(&mut cluster, "bob", &new).map(drop), Err(InvalidRequest::NotFound.into()));
}

#[test]
fn nobody_approves_for_another_or_what_they_ask_for() {
    let mut cluster = careful();
    let both = role(&custodian("alice").to_string(), &[RoleKind::Administrator, RoleKind::Custodian]);
    let mut luck = cluster.luck();
    let decided =
        set_role(&cluster.txn_ctx(), cluster.permit(Cluster), both, TxnMetadata::default(), &mut luck).unwrap();
    cluster.apply(&decided.txn).unwrap();
    let alice = custodian("alice").to_string();
    assert_eq!(missing(asks(&mut cluster, &alice, "new")), 2);
    let new = found(&cluster, "new");
    assert_eq!(signs(&mut cluster, "alice", &new).map(drop), Err(InvalidRequest::OwnRequest.into()));
    let wrong = ApproveRequestRequest { id: new.number(), signature: Signature([1; 64]) };
    assert!(matches!(gives(&mut cluster, "bob", wrong), Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))));
    let swapped = PendingApproval { body: b"other".to_vec(), ..new.clone() };
    assert_eq!(signs(&mut cluster, "bob", &swapped).map(drop), Err(InvalidRequest::NotFound.into()));
    signs(&mut cluster, "bob", &new).unwrap();
    signs(&mut cluster, "dave", &new).unwrap();
    assert_eq!(missing(asks(&mut cluster, ADMIN, "new")), 2, "somebody else asks");
    assert_eq!(asks(&mut cluster, &alice, "new"), Ok(()));
}

#[test]
fn an_approval_counts_no_more_when_the_certificate_is_denied_that_it_came_with() {
    let mut cluster = careful();
    assert_eq!(missing(asks(&mut cluster, ADMIN, "new")), 2);
    let (new, mut luck) = (found(&cluster, "new"), cluster.luck());
    signs(&mut cluster, "alice", &new).unwrap();
    signs(&mut cluster, "bob", &new).unwrap();
    let stolen = *caller(&custodian("alice").to_string()).key_hash();
    let denied =
        deny_certificate(&cluster.txn_ctx(), cluster.permit(Cluster), stolen, TxnMetadata::default(), &mut luck)
            .unwrap();
    cluster.apply(&denied.txn).unwrap();
    assert_eq!(missing(asks(&mut cluster, ADMIN, "new")), 1);
    let listed = petitions(&cluster.txn_ctx(), None, 99).unwrap().petitions.remove(0).0;
    assert_eq!(listed.approvals.len(), 1, "what does not count is not shown");
    // The custodian approves again with another certificate.
    let mut again = ApprovalRecord { approvals: listed.approvals, ..listed };
    for key in [stolen, KeyHash([9; 32])] {
        let (custodian, time) = (custodian("alice"), UnixMs(1));
        again = again.with(Approval { custodian, signature: Signature([1; 64]), time, key });
    }
    assert_eq!(again.approvals[0].key, KeyHash([9; 32]));
    signs(&mut cluster, "dave", &new).unwrap();
    assert_eq!(asks(&mut cluster, ADMIN, "new"), Ok(()));
}

#[test]
fn approvals_count_of_those_who_are_custodians_when_it_happens() {
    let mut cluster = careful();
    assert_eq!(missing(asks(&mut cluster, ADMIN, "new")), 2);
    let new = found(&cluster, "new");
    signs(&mut cluster, "alice", &new).unwrap();
    signs(&mut cluster, "bob", &new).unwrap();
    let mut luck = cluster.luck();
    let decided =
        delete_role(&cluster.txn_ctx(), cluster.permit(Cluster), &custodian("bob"), TxnMetadata::default(), &mut luck)
            .unwrap();
    cluster.apply(&decided.txn).unwrap();
    assert_eq!(missing(asks(&mut cluster, ADMIN, "new")), 1);
    let reshared = begins(&mut cluster, 2, &["alice", "carol", "dave"]).unwrap();
    agreed(&mut cluster, &reshared);
    let next = Root::new(2, Secret32::of(cluster.luck().fresh()));
    swaps(&mut cluster, reshared, &next);
    assert_eq!(missing(asks(&mut cluster, ADMIN, "new")), 2, "new custodians must approve from the start");
}

#[test]
fn one_may_tighten_the_policy_and_only_a_quorum_loosens_it() {
    let mut cluster = careful();
    let policy = |approvals, operations: &[Operation]| ApprovalPolicy::new(approvals, operations.to_vec()).unwrap();
    assert_eq!(
        wants(&mut cluster, &policy(3, &[Operation::SetRole, Operation::DeleteRole, Operation::AddSlot])),
        Ok(())
    );
    assert!(
        matches!(wants(&mut cluster, &policy(5, &[])), Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))),
        "of five"
    );
    let looser = policy(1, &[Operation::AddSlot]);
    assert_eq!(missing(wants(&mut cluster, &looser)), 3);
    let asked = found(&cluster, &format!("{looser:?}"));
    for name in ["alice", "bob", "erin"] {
        signs(&mut cluster, name, &asked).unwrap();
    }
    assert_eq!(wants(&mut cluster, &looser), Ok(()));
    assert_eq!(asks(&mut cluster, ADMIN, "new"), Ok(()), "roles wait no more");
}

#[test]
fn a_call_that_nobody_can_repeat_does_not_wait() {
    let mut cluster = careful();
    let (mut luck, operator) = (cluster.luck(), role(SECOND, &[RoleKind::Operator]));
    let decided =
        set_role(&cluster.txn_ctx(), cluster.permit(Cluster), operator, TxnMetadata::default(), &mut luck).unwrap();
    let refused = settles(&mut cluster, (ADMIN, Operation::SetRole), &TxnMetadata::default(), decided);
    assert!(matches!(refused, Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))));
}

#[test]
fn what_waits_is_bounded_and_forgotten_in_time() {
    let mut cluster = careful();
    let calls: Vec<String> = (0..=WAITING_OF_ONE_MAX).map(|n| format!("new{n}")).collect();
    let mut filed = Vec::new();
    for name in &calls[..WAITING_OF_ONE_MAX] {
        cluster.now = cluster.now.plus_ms(1);
        assert_eq!(missing(asks(&mut cluster, ADMIN, name)), 2);
        filed.push(found(&cluster, name));
    }
    signs(&mut cluster, "alice", &filed[0]).unwrap();
    assert_eq!(missing(asks(&mut cluster, ADMIN, &calls[WAITING_OF_ONE_MAX])), 2);
    assert_eq!(cluster.live(Table::PendingApproval), WAITING_OF_ONE_MAX, "the oldest that nobody has approved went");
    assert_eq!(signs(&mut cluster, "bob", &filed[1]).map(drop), Err(InvalidRequest::NotFound.into()));
    let expires = |cluster: &mut TestCluster| {
        let mut luck = cluster.luck();
        let txn = expire_approvals(&cluster.txn_ctx(), &mut luck).unwrap();
        txn.map(|txn| cluster.apply(&txn).unwrap());
        cluster.live(Table::PendingApproval)
    };
    signs(&mut cluster, "bob", &filed[0]).unwrap();
    assert_eq!((asks(&mut cluster, ADMIN, &calls[0]), expires(&mut cluster)), (Ok(()), WAITING_OF_ONE_MAX));
    cluster.now = cluster.now.plus_ms(APPROVAL_MS);
    assert_eq!(signs(&mut cluster, "alice", &filed[2]).map(drop), Err(InvalidRequest::NotFound.into()), "too late");
    assert_eq!(expires(&mut cluster), 1, "what was carried out is kept");
    cluster.now = cluster.now.plus_ms(DONE_MS);
    assert_eq!(expires(&mut cluster), 0);
}

#[test]
fn a_call_that_waits_is_taken_back_with_what_was_said_of_it() {
    let mut cluster = careful();
    assert_eq!(missing(asks(&mut cluster, ADMIN, "new")), 2);
    let new = found(&cluster, "new");
    signs(&mut cluster, "alice", &new).unwrap();
    signs(&mut cluster, "bob", &new).unwrap();
    let withdraws = |cluster: &mut TestCluster| {
        let (mut luck, permit) = (cluster.luck(), cluster.judged(&custodian("dave").to_string(), Cluster).unwrap());
        let decided = withdraw_request(&cluster.txn_ctx(), permit, new.number(), request(98, "back"), &mut luck)?;
        cluster.apply(&decided.txn).map(drop).map_err(|_| Error::from(crate::error::UnavailableReason::Contended))
    };
    assert_eq!(withdraws(&mut cluster), Ok(()));
    assert_eq!(withdraws(&mut cluster), Err(InvalidRequest::NotFound.into()));
    assert_eq!(missing(asks(&mut cluster, ADMIN, "new")), 2, "from the beginning");
    assert_eq!(
        signs(&mut cluster, "alice", &new).map(drop),
        Err(InvalidRequest::NotFound.into()),
        "the withdrawn call cannot be approved"
    );
}

#[test]
fn leave_to_join_that_was_given_alone_ends_when_it_has_to_wait() {
    let mut cluster = TestCluster::founded();
    let req = JoinTicketRequest { node: crate::name::NodeId(9), good_for_ms: 1_000 };
    let mut luck = cluster.luck();
    let given =
        create_join_ticket(&cluster.txn_ctx(), cluster.permit(Cluster), &req, TxnMetadata::default(), &mut luck)
            .unwrap();
    cluster.apply(&given.txn).unwrap();
    wants(&mut cluster, &ApprovalPolicy::new(1, vec![Operation::AddSlot]).unwrap()).unwrap();
    assert_eq!(cluster.live(Table::Ticket), 1);
    wants(&mut cluster, &ApprovalPolicy::new(1, vec![Operation::AddSlot, Operation::CreateJoinTicket]).unwrap())
        .unwrap();
    assert_eq!(cluster.live(Table::Ticket), 0);
}
