//! Tests of resharing, with a threshold of three of five custodians.

use super::*;
use crate::crypto::sign;
use crate::custody::key_slot::SlotKek;
use crate::decide::test_cluster::{
    ADMIN, CUSTODIANS, TestCluster, custodian_identity, custodian_signing_key, metadata_with_idempotency_key,
    next_root_on_node_1,
};
use crate::decide::{RoleDeletion, delete_role, rotate_root};
use crate::error::{ShareRefusalReason, ShareRefused};
use crate::policy::Cluster;

pub(super) fn test_root(number: u32) -> RootKey {
    RootKey::new(number, Secret32::copy_from(&[number as u8; 32]).unwrap())
}

pub(crate) fn apply_begin_resharing(
    cluster: &mut TestCluster,
    threshold: u8,
    names: &[&str],
) -> Result<BegunResharing, Error> {
    let keys = |name: &&str| {
        CustodianKeys::with_signed_duties(
            custodian_identity(name),
            format!("age1{name}"),
            &custodian_signing_key(&custodian_identity(name)),
        )
    };
    let mut drbg = cluster.fork_drbg();
    let req = ReshareRequest { threshold, custodians: names.iter().map(keys).collect(), allow_few_spares: true };
    let decision =
        begin_resharing(&cluster.txn_ctx(), cluster.admin_permit(Cluster), &req, TxnMetadata::default(), &mut drbg)?;
    cluster.apply(&decision.txn).unwrap();
    Ok(decision.outcome)
}

fn sign_consent(subject: &Digest, dealt: &DealtShare) -> Consent {
    Consent::sign(subject, &dealt.share, &dealt.holder.identity, |message| {
        sign(&custodian_signing_key(&dealt.holder.identity), message)
    })
}

/// Sends a custodian's signatures.
fn submit_signatures(
    cluster: &mut TestCluster,
    who: &Identity,
    digest: &Digest,
    [proven, consent]: [Option<Consent>; 2],
) -> Result<PendingResharing, Error> {
    let mut drbg = cluster.fork_drbg();
    let req = AgreeRequest { resharing: *digest, proven, consent };
    let permit = cluster.try_permit_for(&who.to_string(), Cluster).unwrap();
    let decision = add_resharing_proof_or_consent(
        &cluster.txn_ctx(),
        permit,
        &req,
        metadata_with_idempotency_key(1, &who.to_string()),
        &mut drbg,
    )?;
    cluster.apply(&decision.txn).unwrap();
    Ok(decision.outcome)
}

pub(super) fn prove_new_share(cluster: &mut TestCluster, digest: &Digest, dealt: &DealtShare) -> PendingResharing {
    submit_signatures(cluster, &dealt.holder.identity, digest, [Some(sign_consent(digest, dealt)), None]).unwrap()
}

pub(super) fn agree_with_old_share(
    cluster: &mut TestCluster,
    digest: &Digest,
    old: usize,
) -> Result<PendingResharing, Error> {
    let who = cluster.dealt_shares[old].holder.identity.clone();
    let consent = sign_consent(digest, &cluster.dealt_shares[old]);
    submit_signatures(cluster, &who, digest, [None, Some(consent)])
}

/// All custodians verify their new shares, and three agree.
pub(crate) fn prove_all_new_shares_and_agree(cluster: &mut TestCluster, reshared: &BegunResharing) -> Digest {
    let digest = reshared.pending.resharing().digest();
    reshared.shares.iter().for_each(|dealt| _ = prove_new_share(cluster, &digest, dealt));
    for old in [0, 2, 3] {
        agree_with_old_share(cluster, &digest, old).unwrap();
    }
    digest
}

fn finishing_txn_if_complete(cluster: &mut TestCluster, next: &RootKey) -> Option<Txn> {
    let mut drbg = cluster.fork_drbg();
    finish_resharing_if_complete(&cluster.txn_ctx(), &next_root_on_node_1(next), &mut drbg).unwrap()
}

/// Finishes the resharing, and returns the key that unlocks the new slot.
pub(crate) fn apply_share_swap(cluster: &mut TestCluster, reshared: BegunResharing, next: &RootKey) -> SlotKek {
    let txn = finishing_txn_if_complete(cluster, next).expect("no signature is missing");
    assert!(cluster.config_chain().with_txn(&txn).is_some(), "the state machine takes it");
    cluster.apply(&txn).unwrap();
    let sealed = cluster.records.record(&RecordKey::singleton(Table::Keyring)).unwrap().value;
    cluster.keyring = Keyring::open(next, &cluster.lineage, &sealed).unwrap();
    let slot = reshared.pending.resharing().slot.number;
    cluster.dealt_shares = reshared.shares;
    cluster.slot_kek_from_three_shares(slot)
}

#[test]
fn new_shares_replace_old_ones_once_all_are_verified_and_enough_agree() {
    let mut cluster = TestCluster::new();
    let old = cluster.slot_kek_from_three_shares(1);
    let before = cluster.config_chain().newest_config().unwrap().config.clone();
    let reshared = apply_begin_resharing(&mut cluster, 0, &[]).unwrap();
    let digest = reshared.pending.resharing().digest();
    for dealt in &reshared.shares[1..] {
        prove_new_share(&mut cluster, &digest, dealt);
    }
    for who in [0, 1, 4] {
        agree_with_old_share(&mut cluster, &digest, who).unwrap();
    }
    assert!(finishing_txn_if_complete(&mut cluster, &test_root(2)).is_none(), "one new share is not verified");

    let pending = prove_new_share(&mut cluster, &digest, &reshared.shares[0]);
    let agreed = pending.old_holders_consent_tally();
    assert_eq!((pending.new_holders_proof_tally().missing.len(), agreed.signed.len(), agreed.missing.len()), (0, 3, 2));

    let last = (&pending.resharing().next.holders[0].keys.identity, cluster.txn_ctx().display_time());
    assert_eq!(pending.new_holders_proof_tally().signed.last(), Some(&last), "in the order of arrival");

    let new = apply_share_swap(&mut cluster, reshared, &test_root(2));
    let head = cluster.config_chain().newest_config().unwrap().config.clone();
    assert_eq!((head.root, head.generation), (2, before.generation));

    let [slot] = &read_slots(&cluster.records).unwrap()[..] else { panic!("the old slot is gone") };
    let opened = slot.unlock_root_key(&new, &cluster.lineage, &head.root_commitment).unwrap();
    assert_eq!(opened.secret().expose(), test_root(2).secret().expose());
    assert!(
        slot.unlock_root_key(&old, &cluster.lineage, &head.root_commitment).is_none(),
        "the old shares open nothing any more"
    );
    assert_eq!(
        (read_custodians(&cluster.records).unwrap().epoch, cluster.count_live_records(Table::Resharing)),
        (2, 0)
    );

    let mut drbg = cluster.fork_drbg();
    let next = next_root_on_node_1(&test_root(3));
    let rotated =
        rotate_root(&cluster.txn_ctx(), cluster.admin_permit(Cluster), &next, TxnMetadata::default(), &mut drbg)
            .unwrap();
    cluster.apply(&rotated.txn).unwrap();
    assert!(
        cluster.config_chain().newest_config().unwrap().config.resharing.is_none(),
        "a config names only its own resharing"
    );
}

#[test]
fn new_shares_cannot_unlock_the_root_key_before_the_swap() {
    let mut cluster = TestCluster::new();
    let reshared = apply_begin_resharing(&mut cluster, 2, &["mallory", "oscar"]).unwrap();
    let head = cluster.config_chain();
    let slot = reshared.pending.resharing().slot.clone();
    let next = &reshared.pending.resharing().next;
    let context = crate::custody::share::ShareContext::from_custodians(cluster.lineage, next).unwrap();
    let all: Vec<_> = reshared.shares.into_iter().map(|dealt| dealt.share).collect();
    let unsealing = crate::custody::share::combine(&all, &context, &next.holders).unwrap();
    let slot_kek = SlotKek::from_unsealing_secret(&unsealing, &context, slot.number);
    assert!(
        slot.unlock_root_key(&slot_kek, &cluster.lineage, &head.newest_config().unwrap().config.root_commitment)
            .is_none()
    );
}

#[test]
fn resharing_adds_and_removes_custodian_roles() {
    let mut cluster = TestCluster::new();
    let reshared = apply_begin_resharing(&mut cluster, 2, &["alice", "frank", "grace"]).unwrap();
    prove_all_new_shares_and_agree(&mut cluster, &reshared);
    let slot_kek = apply_share_swap(&mut cluster, reshared, &test_root(2));
    let head = cluster.config_chain().newest_config().unwrap().config.clone();
    assert!(
        read_slots(&cluster.records).unwrap()[0]
            .unlock_root_key(&slot_kek, &cluster.lineage, &head.root_commitment)
            .is_some()
    );
    let holds = |name: &str| cluster.records.record(&RoleBinding::record_key(&custodian_identity(name))).is_some();
    assert_eq!(["alice", "frank", "grace"].map(holds), [true; 3]);
    assert_eq!(CUSTODIANS[1..].iter().filter(|name| holds(name)).count(), 0, "former holders lose the role");
}

#[test]
fn consent_counts_only_from_the_holder_and_for_the_current_resharing() {
    let mut cluster = TestCluster::new();
    let first = apply_begin_resharing(&mut cluster, 0, &[]).unwrap().pending.resharing().digest();
    let reshared = apply_begin_resharing(&mut cluster, 0, &[]).unwrap();
    let digest = reshared.pending.resharing().digest();
    assert_eq!(
        agree_with_old_share(&mut cluster, &first, 0).map(drop),
        Err(InvalidRequest::NoCeremony.into()),
        "others were dealt since"
    );

    let alice = custodian_identity("alice");
    let bob = custodian_identity("bob");
    let refusal_reason = |answer: Result<PendingResharing, Error>| match answer {
        Err(Error::InvalidRequest(InvalidRequest::Share(ShareRefused { reason, .. }))) => Some(reason),
        _ => None,
    };
    let new = sign_consent(&digest, &reshared.shares[0]);
    let old = sign_consent(&digest, &cluster.dealt_shares[0]);
    let mut submit = |who: &Identity, what| refusal_reason(submit_signatures(&mut cluster, who, &digest, what));
    assert_eq!(
        submit(&alice, [None, Some(new.clone())]),
        Some(ShareRefusalReason::WrongProof),
        "with the new share in place of the old"
    );
    assert_eq!(submit(&alice, [Some(old.clone()), None]), Some(ShareRefusalReason::WrongProof));
    assert_eq!(submit(&bob, [None, Some(old.clone())]), Some(ShareRefusalReason::NotTheHolder));
    assert_eq!(
        submit(&custodian_identity("mallory"), [Some(new.clone()), None]),
        Some(ShareRefusalReason::NotACustodian)
    );
    assert_eq!(submit(&alice, [Some(new.clone()), Some(old.clone())]), None);

    let record_key = RecordKey::singleton(Table::Resharing);
    let before = cluster.records.version(&record_key);
    let again = submit_signatures(&mut cluster, &alice, &digest, [Some(new), Some(old)]).unwrap();
    assert_eq!((again.proven.len(), again.signed.consents.len()), (1, 1), "sent twice, counted once");
    assert_eq!(cluster.records.version(&record_key), before, "a repeated signature does not rewrite the record");
}

/// An administrator deletes the role of `who`.
pub(crate) fn remove_custodian_role(cluster: &mut TestCluster, who: &str) {
    let mut drbg = cluster.fork_drbg();
    let permit = cluster.admin_permit(Cluster);
    let taken = delete_role(
        &cluster.txn_ctx(),
        permit,
        &custodian_identity(who).into(),
        RoleDeletion::Everything,
        TxnMetadata::default(),
        &mut drbg,
    )
    .unwrap();
    cluster.apply(&taken.txn).unwrap();
}

#[test]
fn holder_without_role_cannot_consent_and_gets_no_share_by_default() {
    let mut cluster = TestCluster::new();
    remove_custodian_role(&mut cluster, "alice");
    assert!(matches!(
        apply_begin_resharing(&mut cluster, 0, &[]),
        Err(Error::InvalidRequest(InvalidRequest::FailedPrecondition(HOLDER_WITHOUT_ROLE)))
    ));
    let digest = apply_begin_resharing(&mut cluster, 2, &["alice", "bob"]).unwrap().pending.resharing().digest();
    let refusal_reason = |answer| match answer {
        Err(Error::InvalidRequest(InvalidRequest::Share(ShareRefused { reason, .. }))) => Some(reason),
        _ => None,
    };
    assert_eq!(
        refusal_reason(agree_with_old_share(&mut cluster, &digest, 0)),
        Some(ShareRefusalReason::NotACustodian),
        "although they get a new share"
    );
    assert!(agree_with_old_share(&mut cluster, &digest, 1).is_ok());
}

#[test]
fn pending_resharing_does_not_restore_a_deleted_role() {
    let mut cluster = TestCluster::new();
    let reshared = apply_begin_resharing(&mut cluster, 0, &[]).unwrap();
    let digest = prove_all_new_shares_and_agree(&mut cluster, &reshared);
    remove_custodian_role(&mut cluster, "alice");
    assert!(finishing_txn_if_complete(&mut cluster, &test_root(2)).is_none());
    assert_eq!(agree_with_old_share(&mut cluster, &digest, 1).map(drop), Err(InvalidRequest::NoCeremony.into()));
    let others = apply_begin_resharing(&mut cluster, 2, &["bob", "carol"]).unwrap();
    assert_eq!(others.pending.resharing().slot.number, reshared.pending.resharing().slot.number + 1);
}

#[test]
fn each_resharing_gets_a_new_slot_number() {
    let mut cluster = TestCluster::new();
    let slots = [(); 3].map(|()| apply_begin_resharing(&mut cluster, 0, &[]).unwrap().pending.resharing().slot.number);
    assert_eq!(slots, [2, 3, 4]);
}

#[test]
fn resharing_expires_and_invalid_thresholds_are_refused() {
    let mut cluster = TestCluster::new();
    let reshared = apply_begin_resharing(&mut cluster, 0, &[]).unwrap();
    prove_all_new_shares_and_agree(&mut cluster, &reshared);
    cluster.now = cluster.now.plus_ms(RESHARING_MS);
    assert!(finishing_txn_if_complete(&mut cluster, &test_root(2)).is_none());
    for (threshold, names) in [(4, &["alice", "bob", "carol"][..]), (1, &["alice", "bob"]), (2, &["alice"])] {
        assert!(matches!(
            apply_begin_resharing(&mut cluster, threshold, names),
            Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))
        ));
    }
}

/// A compromised unsealed node could sign a cluster config that names other custodians.
#[test]
fn config_chain_rejects_new_custodians_without_consent_of_the_old_ones() {
    let mut cluster = TestCluster::new();
    let reshared = apply_begin_resharing(&mut cluster, 2, &["mallory", "oscar"]).unwrap();
    prove_all_new_shares_and_agree(&mut cluster, &reshared);
    let txn = finishing_txn_if_complete(&mut cluster, &test_root(2)).unwrap();
    let forge = |change: &dyn Fn(&mut ClusterConfig)| {
        let mut forged = txn.clone();
        let config_put = forged.puts.iter_mut().find(|put| put.key.table == Table::ClusterConfig).unwrap();
        let mut config = crate::cluster::config::SignedConfig::from_bytes(&config_put.value).unwrap().config;
        change(&mut config);
        config_put.value = cluster.keyring.sign_config(config).to_bytes();
        cluster.config_chain().with_txn(&forged).is_some()
    };
    let edit_resharing =
        |config: &mut ClusterConfig, change: &dyn Fn(&mut SignedResharing)| change(config.resharing.as_mut().unwrap());
    assert!(forge(&|_| {}));
    assert!(!forge(&|config| config.resharing = None), "no consents");
    assert!(!forge(&|config| edit_resharing(config, &|signed| _ = signed.consents.pop())), "two of three");
    assert!(
        !forge(&|config| edit_resharing(config, &|signed| signed.consents[1] = signed.consents[0].clone())),
        "one twice"
    );
    assert!(!forge(&|config| edit_resharing(config, &|signed| signed.custodians = signed.resharing.next.clone())));
    assert!(!forge(&|config| edit_resharing(config, &|signed| signed.resharing.next.threshold = 1)));
    assert!(!forge(&|config| config.custodians = Digest([7; 32])), "others than were agreed to");
    assert!(!forge(&|config| config.generation += 1));
    assert!(!forge(&|config| config.root -= 1), "the old root key stays");
}

#[test]
fn administrator_cannot_replace_the_resharing_of_another() {
    let mut cluster = TestCluster::new();
    let other: Identity = "spiffe://example.org/claviger/operator/other".parse().unwrap();
    let set_roles = |cluster: &mut TestCluster, roles| {
        let role_binding = RoleBinding { identity: other.clone(), roles };
        cluster.put_clear(RoleBinding::record_key(&other), role_binding.to_bytes());
    };
    let begin_as = |cluster: &mut TestCluster, who: &str| {
        let mut drbg = cluster.fork_drbg();
        let permit = cluster.try_permit_for(who, Cluster).unwrap();
        let req = ReshareRequest { threshold: 0, custodians: Vec::new(), allow_few_spares: false };
        let dealt = begin_resharing(&cluster.txn_ctx(), permit, &req, TxnMetadata::default(), &mut drbg)?;
        cluster.apply(&dealt.txn).unwrap();
        Ok::<_, Error>(())
    };
    set_roles(&mut cluster, RoleSet::default().with(RoleKind::Administrator));
    assert_eq!(begin_as(&mut cluster, &other.to_string()), Ok(()));
    assert_eq!(
        begin_as(&mut cluster, ADMIN),
        Err(InvalidRequest::FailedPrecondition(RESHARING_BY_ANOTHER_ADMIN).into())
    );
    assert_eq!(begin_as(&mut cluster, &other.to_string()), Ok(()), "they may replace their own");

    set_roles(&mut cluster, RoleSet::default().with(RoleKind::Auditor));
    assert_eq!(begin_as(&mut cluster, ADMIN), Ok(()), "a former administrator's resharing does not block");

    set_roles(&mut cluster, RoleSet::default().with(RoleKind::Administrator));
    cluster.now = cluster.now.plus_ms(RESHARING_MS);
    assert_eq!(begin_as(&mut cluster, &other.to_string()), Ok(()), "an expired resharing does not block");
}

#[test]
fn resharing_needs_two_spare_shares_unless_fewer_are_allowed() {
    let mut cluster = TestCluster::new();
    let mut begin = |threshold, allow_few_spares| {
        let mut drbg = cluster.fork_drbg();
        let permit = cluster.admin_permit(Cluster);
        let req = ReshareRequest { threshold, custodians: Vec::new(), allow_few_spares };
        begin_resharing(&cluster.txn_ctx(), permit, &req, TxnMetadata::default(), &mut drbg).map(drop)
    };
    assert_eq!((begin(0, false), begin(3, false), begin(4, true)), (Ok(()), Ok(()), Ok(())));
    assert!(matches!(begin(4, false), Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))));
}
