//! Tests of which calls need a security key, and of what a signature is bound to.

use super::*;
use crate::codec::Canonical;
use crate::decide::test_cluster::{ADMIN, TestCluster, USER, request, who};
use crate::decide::{Role, Verdict, approved, delete_role, nothing, set_role};
use crate::name::{Digest, Lineage};
use crate::policy::{Cluster, GetSealStatus, RoleSet};
use crate::security_key::Confirmation;
use crate::security_key::ssh::tests::{TOUCH_AND_PIN, public, sign};
use crate::time::UnixMs;
use crate::txn::Precondition;

const SECOND: &str = "spiffe://example.org/claviger/operator/second";
const NOW: UnixMs = UnixMs(1_000_000_000);

/// Applies a decision without any confirmation.
macro_rules! apply {
    ($cluster:expr, $decide:ident, $request:expr) => {{
        let (mut luck, permit) = ($cluster.luck(), $cluster.permit(Cluster));
        let decided = $decide(&$cluster.txn_ctx(), permit, $request, TxnMetadata::default(), &mut luck);
        decided.map(|decided| _ = $cluster.apply(&decided.txn).unwrap())
    }};
}

/// The administrators `ADMIN` and `SECOND` have the keys of the seeds 1 and 2.
fn with_keys() -> TestCluster {
    let mut cluster = TestCluster::founded();
    cluster.now = NOW;
    cluster.put_open(FeatureLevel::key(), FeatureLevel::SECURITY_KEYS.to_bytes());
    let second = Role { identity: who(SECOND), kinds: RoleSet::of(&[RoleKind::Administrator]), grants: Vec::new() };
    apply!(cluster, set_role, second).unwrap();
    apply!(cluster, add_security_key, (&who(ADMIN), &public(1))).unwrap();
    apply!(cluster, add_security_key, (&who(SECOND), &public(2))).unwrap();
    cluster
}

fn strict() -> TestCluster {
    let mut cluster = with_keys();
    apply!(cluster, set_security_key_policy, true).unwrap();
    cluster
}

/// Returns the preconditions if the call may proceed, and the error if it needs approval or is refused.
fn call(
    cluster: &mut TestCluster,
    (by, operation): (&str, Operation),
    confirmation: Option<&Confirmation>,
) -> Result<Vec<Precondition>, Error> {
    let (mut luck, metadata) = (cluster.luck(), request(1, "body"));
    let decided = nothing(&cluster.txn_ctx(), &cluster.permit::<GetSealStatus>(Cluster), &mut luck);
    let requested = Requested { by: &who(by), operation, asked: metadata.request.as_ref(), confirmation };
    match approved(&cluster.txn_ctx(), &requested, decided, &mut luck)? {
        Verdict::Go(decision) => Ok(decision.txn.preconditions),
        Verdict::NeedsApproval(_, why) => Err(why.into()),
    }
}

#[test]
fn dangerous_calls_of_administrators_need_a_key_and_no_others() {
    let unconfirmed = |cluster: &mut TestCluster, by| {
        let asks =
            |operation: &&Operation| call(cluster, (by, **operation), None) == Err(InvalidRequest::Unconfirmed.into());
        Operation::ALL.iter().filter(asks).map(|operation| operation.word()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(unconfirmed(&mut with_keys(), ADMIN), "SetSecurityKeyPolicy");
    assert_eq!(unconfirmed(&mut strict(), USER), "");
    assert_eq!(
        unconfirmed(&mut strict(), ADMIN),
        "UpdateKey EnableKey SetRole DeleteRole AllowCertificate CreateJoinTicket SetMemberRole RetireMember RotateRoot AddSlot \
         RemoveSlot SetApprovalPolicy RequireSlots RotateBarrier EnableKeyVersion DestroyKeyVersion ImportKey ExportKeyVersion UpdateTenant \
         AddSecurityKey RemoveSecurityKey RestoreObject"
    );
}

#[test]
fn custodians_stand_in_for_a_lost_key() {
    for operation in [Operation::ReplaceSecurityKeys, Operation::SetSecurityKeyPolicy] {
        let answer = call(&mut strict(), (ADMIN, operation), None);
        assert!(matches!(answer, Err(Error::InvalidRequest(InvalidRequest::Unapproved(3, _)))), "{operation:?}");
    }
}

#[test]
fn refuses_a_signature_for_another_call_cluster_time_or_person() {
    use ConfirmationRefused::*;
    let mut cluster = strict();
    let (lineage, generation, enable) =
        (cluster.lineage, generation(&cluster.txn_ctx()).unwrap(), Operation::EnableKey);
    let sent = Confirmation { request: Digest([1; 32]), time: NOW, signature: Vec::new() };
    let statement = |of: &Confirmation| of.statement(&lineage, generation, &who(ADMIN), enable);
    let signed = |seed, flags, text: &str| Confirmation { signature: sign(seed, flags, text), ..sent.clone() };
    let own = |text: String| signed(1, TOUCH_AND_PIN, &text);
    let at =
        |ms| Confirmation { time: UnixMs(ms), ..own(statement(&Confirmation { time: UnixMs(ms), ..sent.clone() })) };
    let refused = [
        (OtherCall, own(sent.statement(&lineage, generation, &who(ADMIN), Operation::DisableKey))),
        (OtherCall, own(statement(&Confirmation { request: Digest([2; 32]), ..sent.clone() }))),
        (OtherCall, own(sent.statement(&Lineage([0; 32]), generation, &who(ADMIN), enable))),
        (OtherCall, own(sent.statement(&lineage, generation + 1, &who(ADMIN), enable))),
        (OtherCall, own(sent.statement(&lineage, generation, &who(SECOND), enable))),
        (OtherCall, Confirmation { time: NOW, ..at(NOW.0 - 1) }),
        (OtherTime, at(NOW.0 - CONFIRMATION_MS_MAX - 1)),
        (OtherTime, at(NOW.0 + CONFIRMATION_MS_MAX + 1)),
        (UnknownKey, signed(2, TOUCH_AND_PIN, &statement(&sent))),
        (NoTouch, signed(1, 0x04, &statement(&sent))),
        (NoPin, signed(1, 0x01, &statement(&sent))),
        (Unreadable, sent.clone()),
    ];
    for (n, (why, confirmation)) in refused.iter().enumerate() {
        assert_eq!(call(&mut cluster, (ADMIN, enable), Some(confirmation)), Err((*why).into()), "case {n}");
    }
    let relied_on = call(&mut cluster, (ADMIN, enable), Some(&at(NOW.0 - CONFIRMATION_MS_MAX))).unwrap();
    assert!(
        relied_on.contains(&Precondition::Exact(SecurityKeys::key(), cluster.records.version(&SecurityKeys::key())))
    );

    let asked = request(1, "body").request;
    let requested =
        Requested { by: &who(ADMIN), operation: enable, asked: asked.as_ref(), confirmation: Some(&at(NOW.0)) };
    let ahead = |hours: u64| {
        check_confirmation(&TxnContext { now: NOW.plus_ms(hours * 3_600_000), ..cluster.txn_ctx() }, &requested)
    };
    assert_eq!(ahead(48), Ok(()), "cluster time that ran ahead of the clocks");

    let requested = Requested { by: &who(ADMIN), operation: enable, asked: None, confirmation: Some(&at(NOW.0)) };
    let without_id = check_confirmation(&cluster.txn_ctx(), &requested);
    assert!(matches!(without_id, Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))), "it could be replayed");
}

#[test]
fn older_members_see_nothing_of_the_table() {
    let mut cluster = TestCluster::founded();
    assert_eq!(apply!(cluster, add_security_key, (&who(ADMIN), &public(1))), Err(InvalidRequest::NeedsUpgrade.into()));
    assert_eq!(apply!(cluster, set_security_key_policy, true), Err(InvalidRequest::NeedsUpgrade.into()));
    let relied_on = call(&mut cluster, (ADMIN, Operation::SetRole), None).unwrap();
    assert!(!relied_on.contains(&Precondition::Exact(SecurityKeys::key(), 0)));
}

#[test]
fn a_key_belongs_to_one_administrator_and_goes_with_the_role() {
    let mut cluster = strict();
    let is_unmet = |answer| matches!(answer, Err(Error::InvalidRequest(InvalidRequest::Unmet(_))));
    assert!(is_unmet(apply!(cluster, add_security_key, (&who(USER), &public(3)))));
    assert!(is_unmet(apply!(cluster, add_security_key, (&who(SECOND), &public(1)))));
    assert!(
        is_unmet(apply!(cluster, remove_security_key, (&who(ADMIN), &public(1).fingerprint()))),
        "the last own one"
    );
    for seed in 11..18 {
        apply!(cluster, add_security_key, (&who(ADMIN), &public(seed))).unwrap();
    }
    let ninth = apply!(cluster, add_security_key, (&who(ADMIN), &public(18)));
    assert!(matches!(ninth, Err(Error::InvalidRequest(InvalidRequest::TooMany(_)))));
    apply!(cluster, replace_security_keys, (&who(ADMIN), &public(18))).unwrap();
    apply!(cluster, delete_role, &who(SECOND)).unwrap();
    let only = SecurityKey { holder: who(ADMIN), public: public(18), added_by: who(ADMIN), added: NOW };
    assert_eq!(security_keys(&cluster.records).unwrap(), SecurityKeys { required: Some(NOW), keys: vec![only] });
}
