//! Tests of which calls need a security key, and of what a signature is bound to.

use super::*;
use crate::codec::Canonical;
use crate::decide::RoleDeletion;
use crate::decide::test_cluster::{ADMIN, TestCluster, USER, metadata_with_idempotency_key, parse_identity};
use crate::decide::{
    ApprovalVerdict, CallerRoles, delete_role, empty_decision, enforce_approvals_and_confirmation, set_role,
};
use crate::name::{Digest, Lineage};
use crate::policy::{Cluster, GetSealStatus, RoleSet};
use crate::security_key::Confirmation;
use crate::security_key::ssh::tests::{TOUCH_AND_PIN, make_ssh_signature, test_public_key};
use crate::time::UnixMs;
use crate::txn::Precondition;

const SECOND: &str = "spiffe://example.org/claviger/operator/second";
const NOW: UnixMs = UnixMs(1_000_000_000);

/// Applies a decision without any confirmation.
macro_rules! apply {
    ($cluster:expr, $decide:ident, $($argument:expr),+) => {{
        let mut luck = $cluster.fork_drbg();
        let permit = $cluster.admin_permit(Cluster);
        let decided = $decide(&$cluster.txn_ctx(), permit, $($argument),+, TxnMetadata::default(), &mut luck);
        decided.map(|decided| _ = $cluster.apply(&decided.txn).unwrap())
    }};
}

/// The administrators `ADMIN` and `SECOND` have the keys of the seeds 1 and 2.
fn cluster_with_security_keys() -> TestCluster {
    let mut cluster = TestCluster::new();
    cluster.now = NOW;
    cluster.put_clear(FeatureLevel::record_key(), FeatureLevel::SECURITY_KEYS.to_bytes());
    let second = CallerRoles {
        grantee: parse_identity(SECOND).into(),
        kinds: RoleSet::from_kinds(&[RoleKind::Administrator]),
        grants: Vec::new(),
    };
    apply!(cluster, set_role, second).unwrap();
    apply!(cluster, add_security_key, &parse_identity(ADMIN), &test_public_key(1)).unwrap();
    apply!(cluster, add_security_key, &parse_identity(SECOND), &test_public_key(2)).unwrap();
    cluster
}

fn cluster_requiring_security_keys() -> TestCluster {
    let mut cluster = cluster_with_security_keys();
    apply!(cluster, set_security_key_policy, true).unwrap();
    cluster
}

/// Returns the preconditions if the call may proceed, and the error if it needs approval or is refused.
fn preconditions_if_call_may_proceed(
    cluster: &mut TestCluster,
    by: &str,
    operation: Operation,
    confirmation: Option<&Confirmation>,
) -> Result<Vec<Precondition>, Error> {
    let mut drbg = cluster.fork_drbg();
    let metadata = metadata_with_idempotency_key(1, "body");
    let decided = empty_decision(&cluster.txn_ctx(), &cluster.admin_permit::<GetSealStatus>(Cluster), &mut drbg);
    let change = ChangeRequest {
        requester: &parse_identity(by).into(),
        operation,
        idempotency_key: metadata.request.as_ref(),
        confirmation,
        effect: None,
    };
    match enforce_approvals_and_confirmation(&cluster.txn_ctx(), &change, decided, &mut drbg)? {
        ApprovalVerdict::Proceed(decision) => Ok(decision.txn.preconditions),
        ApprovalVerdict::NeedsApproval(_, error) => Err(error.into()),
    }
}

#[test]
fn only_dangerous_administrator_calls_need_security_key() {
    let unconfirmed = |cluster: &mut TestCluster, by| {
        let asks = |operation: &&Operation| {
            preconditions_if_call_may_proceed(cluster, by, **operation, None) == Err(InvalidRequest::Unconfirmed.into())
        };
        Operation::ALL.iter().filter(asks).map(|operation| operation.as_str()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(unconfirmed(&mut cluster_with_security_keys(), ADMIN), "SetSecurityKeyPolicy");
    assert_eq!(unconfirmed(&mut cluster_requiring_security_keys(), USER), "");
    assert_eq!(
        unconfirmed(&mut cluster_requiring_security_keys(), ADMIN),
        "UpdateKey EnableKey SetRole DeleteRole AllowCertificate CreateJoinTicket SetMemberRole RetireMember RotateRoot AddSlot \
         RemoveSlot SetApprovalPolicy RequireSlots RotateBarrier EnableKeyVersion DestroyKeyVersion ImportKey ExportKeyVersion UpdateTenant \
         AddSecurityKey RemoveSecurityKey RestoreObject AddGrants CreateCredential SetIssuer UpdateAlias DeleteAlias AttachKey \
         UpdateKeyPolicy ForceRotateKey"
    );
}

#[test]
fn custodian_approval_replaces_lost_security_key() {
    for operation in [Operation::ReplaceSecurityKeys, Operation::SetSecurityKeyPolicy] {
        let answer = preconditions_if_call_may_proceed(&mut cluster_requiring_security_keys(), ADMIN, operation, None);
        assert!(matches!(answer, Err(Error::InvalidRequest(InvalidRequest::Unapproved(3, _)))), "{operation:?}");
    }
}

#[test]
fn refuses_a_signature_for_another_call_cluster_time_or_person() {
    use ConfirmationRefused::*;
    let mut cluster = cluster_requiring_security_keys();
    let lineage = cluster.lineage;
    let generation = current_generation(&cluster.txn_ctx()).unwrap();
    let enable = Operation::EnableKey;
    let sent = Confirmation { request: Digest([1; 32]), time: NOW, signature: Vec::new() };
    let statement = |of: &Confirmation| of.statement_to_sign(&lineage, generation, &parse_identity(ADMIN), enable);
    let signed =
        |seed, flags, text: &str| Confirmation { signature: make_ssh_signature(seed, flags, text), ..sent.clone() };
    let own = |text: String| signed(1, TOUCH_AND_PIN, &text);
    let at =
        |ms| Confirmation { time: UnixMs(ms), ..own(statement(&Confirmation { time: UnixMs(ms), ..sent.clone() })) };
    let refused = [
        (OtherCall, own(sent.statement_to_sign(&lineage, generation, &parse_identity(ADMIN), Operation::DisableKey))),
        (OtherCall, own(statement(&Confirmation { request: Digest([2; 32]), ..sent.clone() }))),
        (OtherCall, own(sent.statement_to_sign(&Lineage([0; 32]), generation, &parse_identity(ADMIN), enable))),
        (OtherCall, own(sent.statement_to_sign(&lineage, generation + 1, &parse_identity(ADMIN), enable))),
        (OtherCall, own(sent.statement_to_sign(&lineage, generation, &parse_identity(SECOND), enable))),
        (OtherCall, Confirmation { time: NOW, ..at(NOW.0 - 1) }),
        (OtherTime, at(NOW.0 - CONFIRMATION_MS_MAX - 1)),
        (OtherTime, at(NOW.0 + CONFIRMATION_MS_MAX + 1)),
        (UnknownKey, signed(2, TOUCH_AND_PIN, &statement(&sent))),
        (NoTouch, signed(1, 0x04, &statement(&sent))),
        (NoPin, signed(1, 0x01, &statement(&sent))),
        (Unreadable, sent.clone()),
    ];
    for (n, (reason, confirmation)) in refused.iter().enumerate() {
        assert_eq!(
            preconditions_if_call_may_proceed(&mut cluster, ADMIN, enable, Some(confirmation)),
            Err((*reason).into()),
            "case {n}"
        );
    }
    let relied_on =
        preconditions_if_call_may_proceed(&mut cluster, ADMIN, enable, Some(&at(NOW.0 - CONFIRMATION_MS_MAX))).unwrap();
    assert!(relied_on.contains(&Precondition::Exact(
        SecurityKeys::record_key(),
        cluster.records.version(&SecurityKeys::record_key())
    )));

    let idempotency_key = metadata_with_idempotency_key(1, "body").request;
    let change = ChangeRequest {
        requester: &parse_identity(ADMIN).into(),
        operation: enable,
        idempotency_key: idempotency_key.as_ref(),
        confirmation: Some(&at(NOW.0)),
        effect: None,
    };
    let ahead = |hours: u64| {
        check_security_key_confirmation(
            &TxnContext { now: NOW.plus_ms(hours * 3_600_000), ..cluster.txn_ctx() },
            &change,
        )
    };
    assert_eq!(ahead(48), Ok(()), "cluster time that ran ahead of the clocks");

    let change = ChangeRequest {
        requester: &parse_identity(ADMIN).into(),
        operation: enable,
        idempotency_key: None,
        confirmation: Some(&at(NOW.0)),
        effect: None,
    };
    let without_id = check_security_key_confirmation(&cluster.txn_ctx(), &change);
    assert_eq!(without_id, Err(crate::decide::SECURITY_KEY_NEEDS_REQUEST_ID.into()), "it could be replayed");
}

#[test]
fn security_key_table_is_unused_below_its_feature_level() {
    let mut cluster = TestCluster::new();
    assert_eq!(
        apply!(cluster, add_security_key, &parse_identity(ADMIN), &test_public_key(1)),
        Err(InvalidRequest::NeedsUpgrade.into())
    );
    assert_eq!(apply!(cluster, set_security_key_policy, true), Err(InvalidRequest::NeedsUpgrade.into()));
    let relied_on = preconditions_if_call_may_proceed(&mut cluster, ADMIN, Operation::SetRole, None).unwrap();
    assert!(!relied_on.contains(&Precondition::Exact(SecurityKeys::record_key(), 0)));
}

#[test]
fn security_key_has_one_administrator_and_is_removed_with_role() {
    let mut cluster = cluster_requiring_security_keys();
    let is_unmet = |answer| matches!(answer, Err(Error::InvalidRequest(InvalidRequest::FailedPrecondition(_))));
    assert!(is_unmet(apply!(cluster, add_security_key, &parse_identity(USER), &test_public_key(3))));
    assert!(is_unmet(apply!(cluster, add_security_key, &parse_identity(SECOND), &test_public_key(1))));
    assert!(
        is_unmet(apply!(cluster, remove_security_key, &parse_identity(ADMIN), &test_public_key(1).fingerprint())),
        "the last own one"
    );
    for seed in 11..18 {
        apply!(cluster, add_security_key, &parse_identity(ADMIN), &test_public_key(seed)).unwrap();
    }
    let ninth = apply!(cluster, add_security_key, &parse_identity(ADMIN), &test_public_key(18));
    assert!(matches!(ninth, Err(Error::InvalidRequest(InvalidRequest::TooMany(_)))));
    apply!(cluster, replace_security_keys, &parse_identity(ADMIN), &test_public_key(18)).unwrap();
    apply!(cluster, delete_role, &parse_identity(SECOND).into(), RoleDeletion::Everything).unwrap();
    let only = SecurityKey {
        holder: parse_identity(ADMIN),
        public: test_public_key(18),
        added_by: parse_identity(ADMIN),
        added: NOW,
    };
    assert_eq!(read_security_keys(&cluster.records).unwrap(), SecurityKeys { required: Some(NOW), keys: vec![only] });
}
