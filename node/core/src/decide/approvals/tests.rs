//! Tests of approvals: two of five custodians must approve.

use super::*;
use crate::crypto::sign;
use crate::custody::key_slot::RootKey;
use crate::decide::custody::reshare::tests::{apply_begin_resharing, apply_share_swap, prove_all_new_shares_and_agree};
use crate::decide::roles::has_role;
use crate::decide::test_cluster::{
    ADMIN, TestCluster, custodian_identity, metadata_with_idempotency_key, parse_identity, signing_key_from_seed,
    test_caller,
};
use crate::decide::{
    CallerRoles, JoinTicketRequest, RoleDeletion, UpdateKeyPolicyRequest, create_join_ticket, delete_role,
    deny_certificate, set_role, update_key_policy,
};
use crate::name::KeyHash;
use crate::policy::{Cluster, RoleSet};
use crate::secret::Secret32;
use crate::time::UnixMs;

const SECOND: &str = "spiffe://example.org/claviger/operator/second";

fn make_role(uri: &str, kinds: &[RoleKind]) -> CallerRoles {
    CallerRoles { grantee: parse_identity(uri).into(), kinds: RoleSet::from_kinds(kinds), grants: Vec::new() }
}

/// Handles a decision as the server does.
fn enforce_approvals_and_apply<T>(
    cluster: &mut TestCluster,
    by: &str,
    operation: Operation,
    metadata: &TxnMetadata,
    decided: Decision<T>,
) -> Result<(), Error> {
    let by = parse_identity(by).into();
    let mut drbg = cluster.fork_drbg();
    let change = ChangeRequest {
        requester: &by,
        operation,
        idempotency_key: metadata.request.as_ref(),
        confirmation: None,
        effect: None,
    };
    match enforce_approvals_and_confirmation(&cluster.txn_ctx(), &change, decided, &mut drbg)? {
        ApprovalVerdict::Proceed(decision) => {
            cluster.apply(&decision.txn).map(drop).map_err(|_| crate::error::UnavailableReason::Contended.into())
        }
        ApprovalVerdict::NeedsApproval(txn, error) => {
            cluster.apply(&txn).unwrap();
            Err(error.into())
        }
    }
}

fn try_set_approval_policy(cluster: &mut TestCluster, policy: &ApprovalPolicy) -> Result<(), Error> {
    let mut drbg = cluster.fork_drbg();
    let metadata = metadata_with_idempotency_key(1, &format!("{policy:?}"));
    let decided =
        set_approval_policy(&cluster.txn_ctx(), cluster.admin_permit(Cluster), policy, metadata.clone(), &mut drbg)?;
    enforce_approvals_and_apply(cluster, ADMIN, Operation::SetApprovalPolicy, &metadata, decided)
}

#[test]
fn removing_last_non_custodian_slot_needs_approval() {
    let mut cluster = TestCluster::new();
    // `kept`: number of slots beside the custodians' slot.
    let removes = |cluster: &mut TestCluster, kept: usize| {
        let mut drbg = cluster.fork_drbg();
        let metadata = metadata_with_idempotency_key(1, "remove");
        (1..=kept).for_each(|n| cluster.copy_slot(1, 1 + n as u32));
        let decided =
            empty_decision(&cluster.txn_ctx(), &cluster.admin_permit::<crate::policy::RemoveSlot>(Cluster), &mut drbg);
        let change = ChangeRequest {
            requester: &parse_identity(ADMIN).into(),
            operation: Operation::RemoveSlot,
            idempotency_key: metadata.request.as_ref(),
            confirmation: None,
            effect: None,
        };
        match enforce_approvals_and_confirmation(&cluster.txn_ctx(), &change, decided, &mut drbg).unwrap() {
            ApprovalVerdict::Proceed(_) => 0,
            ApprovalVerdict::NeedsApproval(_, InvalidRequest::Unapproved(missing, _)) => missing,
            ApprovalVerdict::NeedsApproval(_, other) => panic!("{other:?}"),
        }
    };
    assert_eq!(removes(&mut cluster, 1), 3, "as many as open the cluster");
    assert_eq!(removes(&mut cluster, 2), 0, "another one stays");
}

#[test]
fn reshare_consent_needs_approval_from_admin_but_not_from_custodian() {
    let mut cluster = TestCluster::new();
    let mut consent = |metadata: TxnMetadata| {
        let mut drbg = cluster.fork_drbg();
        let permit = cluster.admin_permit::<crate::policy::ConsentToResharing>(Cluster);
        let decided = empty_decision(&cluster.txn_ctx(), &permit, &mut drbg);
        missing_approval_count_in_answer(enforce_approvals_and_apply(
            &mut cluster,
            ADMIN,
            Operation::ConsentToResharing,
            &metadata,
            decided,
        ))
    };
    assert_eq!(
        consent(metadata_with_idempotency_key(1, "without dave")),
        3,
        "as many as open the cluster, whatever the policy says"
    );
    assert_eq!(consent(TxnMetadata::default()), 0);
}

/// `by` asks to make `name` an operator.
fn try_grant_operator_role(cluster: &mut TestCluster, by: &str, name: &str) -> Result<(), Error> {
    // Each call has its own request id.
    let mut drbg = cluster.fork_drbg();
    let id = cluster.fork_drbg().fresh::<1>().into_bytes()[0];
    let metadata = metadata_with_idempotency_key(id, name);
    let permit = cluster.try_permit_for(by, Cluster).unwrap();
    let role = make_role(&format!("spiffe://example.org/claviger/operator/{name}"), &[RoleKind::Operator]);
    let decided = set_role(&cluster.txn_ctx(), permit, role, metadata.clone(), &mut drbg)?;
    enforce_approvals_and_apply(cluster, by, Operation::SetRole, &metadata, decided)
}

/// Number of approvals that are missing.
fn missing_approval_count_in_answer(answer: Result<(), Error>) -> usize {
    match answer {
        Ok(()) => 0,
        Err(Error::InvalidRequest(InvalidRequest::Unapproved(missing, _))) => missing,
        Err(other) => panic!("{other:?}"),
    }
}

/// The newest call that waits with that request body.
fn newest_pending_call_with_body(cluster: &TestCluster, body: &str) -> PendingApproval {
    let all = list_approvals(&cluster.txn_ctx(), None, WAITING_MAX).unwrap().entries.into_iter();
    let matching = all.filter(|(one, _)| one.pending.body == body.as_bytes() && one.executed_at.is_none());
    matching.map(|(one, _)| one.pending).max_by_key(|one| one.expires).unwrap()
}

fn sign_and_approve(cluster: &mut TestCluster, name: &str, pending: &PendingApproval) -> Result<ApprovalRecord, Error> {
    let signature = sign(&signing_key_from_seed(name.len() as u8), &pending.signed_bytes());
    submit_approval(cluster, name, ApproveRequestRequest { id: pending.approval_id(), signature })
}

fn submit_approval(cluster: &mut TestCluster, name: &str, req: ApproveRequestRequest) -> Result<ApprovalRecord, Error> {
    let mut drbg = cluster.fork_drbg();
    let permit = cluster.try_permit_for(&custodian_identity(name).to_string(), Cluster).unwrap();
    let decision =
        add_custodian_approval(&cluster.txn_ctx(), permit, &req, metadata_with_idempotency_key(99, name), &mut drbg)?;
    cluster.apply(&decision.txn).unwrap();
    Ok(decision.outcome.0)
}

/// A cluster in which changes of roles need two approvals.
fn cluster_with_role_approvals() -> TestCluster {
    let mut cluster = TestCluster::new();
    try_set_approval_policy(
        &mut cluster,
        &ApprovalPolicy::new(2, vec![Operation::SetRole, Operation::DeleteRole]).unwrap(),
    )
    .unwrap();
    cluster
}

#[test]
fn call_waits_for_enough_approvals_and_consumes_them() {
    let mut cluster = cluster_with_role_approvals();
    assert_eq!(
        [0; 2].map(|_| missing_approval_count_in_answer(try_grant_operator_role(&mut cluster, ADMIN, "new"))),
        [2, 2]
    );
    assert_eq!(cluster.count_live_records(Table::PendingApproval), 1, "it is the same call");
    let new = newest_pending_call_with_body(&cluster, "new");
    for _ in 0..2 {
        assert_eq!(sign_and_approve(&mut cluster, "alice", &new).unwrap().approvals.len(), 1);
        assert_eq!(
            missing_approval_count_in_answer(try_grant_operator_role(&mut cluster, ADMIN, "new")),
            1,
            "a custodian who signs twice counts once"
        );
    }
    sign_and_approve(&mut cluster, "dave", &new).unwrap();
    assert_eq!(
        missing_approval_count_in_answer(try_grant_operator_role(&mut cluster, ADMIN, "other")),
        2,
        "another call"
    );
    assert_eq!(try_grant_operator_role(&mut cluster, ADMIN, "new"), Ok(()));

    // The same call needs approval again only if it changes something.
    let mut drbg = cluster.fork_drbg();
    let auditor = make_role("spiffe://example.org/claviger/operator/new", &[RoleKind::Auditor]);
    let replaced =
        set_role(&cluster.txn_ctx(), cluster.admin_permit(Cluster), auditor, TxnMetadata::default(), &mut drbg);
    cluster.apply(&replaced.unwrap().txn).unwrap();
    assert_eq!(missing_approval_count_in_answer(try_grant_operator_role(&mut cluster, ADMIN, "new")), 2, "once");
    assert_ne!(newest_pending_call_with_body(&cluster, "new").approval_id(), new.approval_id());
    let all = list_approvals(&cluster.txn_ctx(), None, 99).unwrap().entries;
    let (kept, wanted) = all.iter().find(|(one, _)| one.pending == new).unwrap();
    assert_eq!(*wanted, None, "it needs no more");
    assert!(
        kept.executed_at == Some(cluster.now) && kept.approvals.len() == 2,
        "the approvals are kept for verification"
    );
    assert_eq!(sign_and_approve(&mut cluster, "bob", &new).map(drop), Err(InvalidRequest::NotFound.into()));
}

#[test]
fn approval_rejects_own_request_bad_signature_and_other_requester() {
    let mut cluster = cluster_with_role_approvals();
    let both = make_role(&custodian_identity("alice").to_string(), &[RoleKind::Administrator, RoleKind::Custodian]);
    let mut drbg = cluster.fork_drbg();
    let decided =
        set_role(&cluster.txn_ctx(), cluster.admin_permit(Cluster), both, TxnMetadata::default(), &mut drbg).unwrap();
    cluster.apply(&decided.txn).unwrap();
    let alice = custodian_identity("alice").to_string();
    assert_eq!(missing_approval_count_in_answer(try_grant_operator_role(&mut cluster, &alice, "new")), 2);

    let new = newest_pending_call_with_body(&cluster, "new");
    assert_eq!(sign_and_approve(&mut cluster, "alice", &new).map(drop), Err(InvalidRequest::OwnRequest.into()));

    let wrong = ApproveRequestRequest { id: new.approval_id(), signature: Signature([1; 64]) };
    assert!(matches!(
        submit_approval(&mut cluster, "bob", wrong),
        Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))
    ));

    let swapped = PendingApproval { body: b"other".to_vec(), ..new.clone() };
    assert_eq!(sign_and_approve(&mut cluster, "bob", &swapped).map(drop), Err(InvalidRequest::NotFound.into()));

    sign_and_approve(&mut cluster, "bob", &new).unwrap();
    sign_and_approve(&mut cluster, "dave", &new).unwrap();
    assert_eq!(
        missing_approval_count_in_answer(try_grant_operator_role(&mut cluster, ADMIN, "new")),
        2,
        "somebody else asks"
    );
    assert_eq!(try_grant_operator_role(&mut cluster, &alice, "new"), Ok(()));
}

#[test]
fn approval_is_void_once_its_certificate_is_denied() {
    let mut cluster = cluster_with_role_approvals();
    assert_eq!(missing_approval_count_in_answer(try_grant_operator_role(&mut cluster, ADMIN, "new")), 2);
    let new = newest_pending_call_with_body(&cluster, "new");
    let mut drbg = cluster.fork_drbg();
    sign_and_approve(&mut cluster, "alice", &new).unwrap();
    sign_and_approve(&mut cluster, "bob", &new).unwrap();
    let stolen = *test_caller(&custodian_identity("alice").to_string()).key_hash();
    let denied =
        deny_certificate(&cluster.txn_ctx(), cluster.admin_permit(Cluster), stolen, TxnMetadata::default(), &mut drbg)
            .unwrap();
    cluster.apply(&denied.txn).unwrap();
    assert_eq!(missing_approval_count_in_answer(try_grant_operator_role(&mut cluster, ADMIN, "new")), 1);
    let listed = list_approvals(&cluster.txn_ctx(), None, 99).unwrap().entries.remove(0).0;
    assert_eq!(listed.approvals.len(), 1, "what does not count is not shown");
    // The custodian approves again with another certificate.
    let mut again = ApprovalRecord { approvals: listed.approvals, ..listed };
    for key in [stolen, KeyHash([9; 32])] {
        let custodian = custodian_identity("alice");
        let time = UnixMs(1);
        again = again.with_approval(Approval { custodian, signature: Signature([1; 64]), time, key });
    }
    assert_eq!(again.approvals[0].key, KeyHash([9; 32]));
    sign_and_approve(&mut cluster, "dave", &new).unwrap();
    assert_eq!(try_grant_operator_role(&mut cluster, ADMIN, "new"), Ok(()));
}

#[test]
fn only_approvals_of_current_custodians_count() {
    let mut cluster = cluster_with_role_approvals();
    assert_eq!(missing_approval_count_in_answer(try_grant_operator_role(&mut cluster, ADMIN, "new")), 2);

    let new = newest_pending_call_with_body(&cluster, "new");
    sign_and_approve(&mut cluster, "alice", &new).unwrap();
    sign_and_approve(&mut cluster, "bob", &new).unwrap();
    let mut drbg = cluster.fork_drbg();
    let decided = delete_role(
        &cluster.txn_ctx(),
        cluster.admin_permit(Cluster),
        &custodian_identity("bob").into(),
        RoleDeletion::Everything,
        TxnMetadata::default(),
        &mut drbg,
    )
    .unwrap();
    cluster.apply(&decided.txn).unwrap();
    assert_eq!(missing_approval_count_in_answer(try_grant_operator_role(&mut cluster, ADMIN, "new")), 1);

    let reshared = apply_begin_resharing(&mut cluster, 2, &["alice", "carol", "dave"]).unwrap();
    prove_all_new_shares_and_agree(&mut cluster, &reshared);
    let next = RootKey::new(2, Secret32::from_fresh(cluster.fork_drbg().fresh()));
    apply_share_swap(&mut cluster, reshared, &next);
    assert_eq!(
        missing_approval_count_in_answer(try_grant_operator_role(&mut cluster, ADMIN, "new")),
        2,
        "new custodians must approve from the start"
    );
}

#[test]
fn loosening_policy_needs_approvals_but_tightening_does_not() {
    let mut cluster = cluster_with_role_approvals();
    let policy = |approvals, operations: &[Operation]| ApprovalPolicy::new(approvals, operations.to_vec()).unwrap();
    assert_eq!(
        try_set_approval_policy(
            &mut cluster,
            &policy(3, &[Operation::SetRole, Operation::DeleteRole, Operation::AddSlot])
        ),
        Ok(())
    );
    assert!(
        matches!(
            try_set_approval_policy(&mut cluster, &policy(5, &[])),
            Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))
        ),
        "of five"
    );
    let looser = policy(1, &[Operation::AddSlot]);
    assert_eq!(missing_approval_count_in_answer(try_set_approval_policy(&mut cluster, &looser)), 3);
    let pending = newest_pending_call_with_body(&cluster, &format!("{looser:?}"));
    for name in ["alice", "bob", "erin"] {
        sign_and_approve(&mut cluster, name, &pending).unwrap();
    }
    assert_eq!(try_set_approval_policy(&mut cluster, &looser), Ok(()));
    assert_eq!(try_grant_operator_role(&mut cluster, ADMIN, "new"), Ok(()), "roles wait no more");
}

#[test]
fn call_that_needs_approval_is_rejected_without_request_id() {
    let mut cluster = cluster_with_role_approvals();
    let mut drbg = cluster.fork_drbg();
    let operator = make_role(SECOND, &[RoleKind::Operator]);
    let decided =
        set_role(&cluster.txn_ctx(), cluster.admin_permit(Cluster), operator, TxnMetadata::default(), &mut drbg)
            .unwrap();
    let refused =
        enforce_approvals_and_apply(&mut cluster, ADMIN, Operation::SetRole, &TxnMetadata::default(), decided);
    assert_eq!(refused.err(), Some(crate::decide::APPROVAL_NEEDS_REQUEST_ID.into()));
}

#[test]
fn pending_approvals_are_bounded_and_expire() {
    let mut cluster = cluster_with_role_approvals();
    let calls: Vec<String> = (0..=WAITING_OF_ADMINISTRATOR_MAX).map(|n| format!("new{n}")).collect();
    let mut filed = Vec::new();
    for name in &calls[..WAITING_OF_ADMINISTRATOR_MAX] {
        cluster.now = cluster.now.plus_ms(1);
        assert_eq!(missing_approval_count_in_answer(try_grant_operator_role(&mut cluster, ADMIN, name)), 2);
        filed.push(newest_pending_call_with_body(&cluster, name));
    }
    sign_and_approve(&mut cluster, "alice", &filed[0]).unwrap();
    let refused = try_grant_operator_role(&mut cluster, ADMIN, &calls[WAITING_OF_ADMINISTRATOR_MAX]);
    assert!(matches!(refused, Err(Error::InvalidRequest(InvalidRequest::TooMany(_)))), "{refused:?}");
    assert_eq!(cluster.count_live_records(Table::PendingApproval), WAITING_OF_ADMINISTRATOR_MAX);

    sign_and_approve(&mut cluster, "bob", &filed[1]).expect("the oldest request without an approval still waits");
    let expires = |cluster: &mut TestCluster| {
        let mut drbg = cluster.fork_drbg();
        let txn = delete_expired_and_old_approvals(&cluster.txn_ctx(), &mut drbg).unwrap();
        txn.map(|txn| cluster.apply(&txn).unwrap());
        cluster.count_live_records(Table::PendingApproval)
    };
    sign_and_approve(&mut cluster, "bob", &filed[0]).unwrap();
    assert_eq!(
        (try_grant_operator_role(&mut cluster, ADMIN, &calls[0]), expires(&mut cluster)),
        (Ok(()), WAITING_OF_ADMINISTRATOR_MAX)
    );

    cluster.now = cluster.now.plus_ms(APPROVAL_MS);
    assert_eq!(
        sign_and_approve(&mut cluster, "alice", &filed[2]).map(drop),
        Err(InvalidRequest::NotFound.into()),
        "too late"
    );
    assert_eq!(expires(&mut cluster), 1, "what was carried out is kept");

    cluster.now = cluster.now.plus_ms(DONE_MS);
    assert_eq!(expires(&mut cluster), 0);
}

#[test]
fn withdrawing_pending_call_discards_its_approvals() {
    let mut cluster = cluster_with_role_approvals();
    assert_eq!(missing_approval_count_in_answer(try_grant_operator_role(&mut cluster, ADMIN, "new")), 2);

    let new = newest_pending_call_with_body(&cluster, "new");
    sign_and_approve(&mut cluster, "alice", &new).unwrap();
    sign_and_approve(&mut cluster, "bob", &new).unwrap();
    let withdraws = |cluster: &mut TestCluster| {
        let mut drbg = cluster.fork_drbg();
        let permit = cluster.try_permit_for(&custodian_identity("dave").to_string(), Cluster).unwrap();
        let decided = withdraw_pending_approval(
            &cluster.txn_ctx(),
            permit,
            new.approval_id(),
            metadata_with_idempotency_key(98, "back"),
            &mut drbg,
        )?;
        cluster.apply(&decided.txn).map(drop).map_err(|_| Error::from(crate::error::UnavailableReason::Contended))
    };
    assert_eq!(withdraws(&mut cluster), Ok(()));
    assert_eq!(withdraws(&mut cluster), Err(InvalidRequest::NotFound.into()));
    assert_eq!(
        missing_approval_count_in_answer(try_grant_operator_role(&mut cluster, ADMIN, "new")),
        2,
        "from the beginning"
    );
    assert_eq!(
        sign_and_approve(&mut cluster, "alice", &new).map(drop),
        Err(InvalidRequest::NotFound.into()),
        "the withdrawn call cannot be approved"
    );
}

#[test]
fn requiring_approval_for_join_tickets_deletes_existing_tickets() {
    let mut cluster = TestCluster::new();
    let req = JoinTicketRequest { node: crate::name::NodeId(9), good_for_ms: 1_000, is_for_witness: false };
    let mut drbg = cluster.fork_drbg();
    let given =
        create_join_ticket(&cluster.txn_ctx(), cluster.admin_permit(Cluster), &req, TxnMetadata::default(), &mut drbg)
            .unwrap();
    cluster.apply(&given.txn).unwrap();
    try_set_approval_policy(&mut cluster, &ApprovalPolicy::new(1, vec![Operation::AddSlot]).unwrap()).unwrap();
    assert_eq!(cluster.count_live_records(Table::Ticket), 1);
    try_set_approval_policy(
        &mut cluster,
        &ApprovalPolicy::new(1, vec![Operation::AddSlot, Operation::CreateJoinTicket]).unwrap(),
    )
    .unwrap();
    assert_eq!(cluster.count_live_records(Table::Ticket), 0);
}

/// The body of the call is "appoint".
fn try_set_role_as(cluster: &mut TestCluster, by: &str, role: CallerRoles) -> Result<(), Error> {
    let mut drbg = cluster.fork_drbg();
    let metadata = metadata_with_idempotency_key(drbg.fresh::<1>().into_bytes()[0], "appoint");
    let permit = cluster.try_permit_for(by, Cluster)?;
    let decided = set_role(&cluster.txn_ctx(), permit, role, metadata.clone(), &mut drbg)?;
    enforce_approvals_and_apply(cluster, by, Operation::SetRole, &metadata, decided)
}

#[test]
fn appointment_needs_the_threshold_whatever_the_policy_says_and_keeps_other_roles() {
    let alice = custodian_identity("alice");
    let appoint = |cluster: &mut TestCluster| {
        let role = make_role(&alice.to_string(), &[RoleKind::Administrator]);
        missing_approval_count_in_answer(try_set_role_as(cluster, &alice.to_string(), role))
    };

    for mut cluster in [TestCluster::new(), cluster_with_role_approvals()] {
        cluster.put_clear(FeatureLevel::record_key(), FeatureLevel::APPOINTMENTS.to_bytes());
        assert_eq!(appoint(&mut cluster), 3);

        let pending = newest_pending_call_with_body(&cluster, "appoint");
        for (name, missing) in [("alice", 2), ("alice", 2), ("bob", 1), ("dave", 0)] {
            sign_and_approve(&mut cluster, name, &pending).unwrap();
            assert_eq!(appoint(&mut cluster), missing);
        }
        for kind in [RoleKind::Administrator, RoleKind::Custodian] {
            assert!(has_role(cluster.txn_ctx().view, &alice, kind).unwrap());
        }
    }
}

#[test]
fn only_the_holder_of_a_share_appoints_and_only_an_administrator() {
    let mut cluster = TestCluster::new();
    let alice = custodian_identity("alice").to_string();
    for kinds in [&[RoleKind::Auditor][..], &[RoleKind::Administrator, RoleKind::Auditor], &[]] {
        assert_eq!(try_set_role_as(&mut cluster, &alice, make_role(SECOND, kinds)), Err(Error::Denied));
    }

    try_set_role_as(&mut cluster, ADMIN, make_role(SECOND, &[RoleKind::Custodian])).unwrap();
    assert_eq!(
        try_set_role_as(&mut cluster, SECOND, make_role(SECOND, &[RoleKind::Administrator])),
        Err(Error::Denied)
    );
}

#[test]
fn loosening_the_key_policy_needs_the_threshold_under_any_approval_policy() {
    let mut cluster = cluster_with_role_approvals();
    cluster.put_clear(FeatureLevel::record_key(), FeatureLevel::KEY_POLICY.to_bytes());
    let set_rule = |cluster: &mut TestCluster, is_on: bool| {
        let mut drbg = cluster.fork_drbg();
        let metadata = metadata_with_idempotency_key(drbg.fresh::<1>().into_bytes()[0], &is_on.to_string());
        let req = UpdateKeyPolicyRequest { rotate_after_backup: Some(is_on), ..Default::default() };

        let decided =
            update_key_policy(&cluster.txn_ctx(), cluster.admin_permit(Cluster), &req, metadata.clone(), &mut drbg);
        missing_approval_count_in_answer(enforce_approvals_and_apply(
            cluster,
            ADMIN,
            Operation::UpdateKeyPolicy,
            &metadata,
            decided.unwrap(),
        ))
    };

    assert_eq!(set_rule(&mut cluster, true), 0);
    assert_eq!(set_rule(&mut cluster, false), 3);

    let request = newest_pending_call_with_body(&cluster, "false");
    for (name, missing) in [("alice", 2), ("bob", 1), ("dave", 0)] {
        sign_and_approve(&mut cluster, name, &request).unwrap();
        assert_eq!(set_rule(&mut cluster, false), missing);
    }
}

#[test]
fn teams_and_administrators_cannot_take_each_others_places() {
    let mut cluster = cluster_with_role_approvals();
    let request = |cluster: &mut TestCluster, by: &str, number: usize| {
        let mut drbg = cluster.fork_drbg();
        let decided =
            empty_decision(&cluster.txn_ctx(), &cluster.admin_permit::<crate::policy::DeleteRole>(Cluster), &mut drbg);
        let metadata = metadata_with_idempotency_key(1, &number.to_string());
        let answer = enforce_approvals_and_apply(cluster, by, Operation::DeleteRole, &metadata, decided);
        matches!(answer, Err(Error::InvalidRequest(InvalidRequest::Unapproved(..))))
    };
    let count_stored =
        |cluster: &mut TestCluster, by: &str, tries| (0..tries).filter(|n| request(cluster, by, *n)).count();

    assert_eq!(count_stored(&mut cluster, ADMIN, 200), 200);
    let teams = (0..13).map(|team| count_stored(&mut cluster, &format!("{SECOND}-{team}"), 17));
    assert_eq!(Vec::from_iter(teams), [[WAITING_OF_OTHER_MAX; 12].as_slice(), &[0]].concat());
    assert!(request(&mut cluster, ADMIN, 200));
}
