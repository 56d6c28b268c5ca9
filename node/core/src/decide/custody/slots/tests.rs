//! Tests of HSM slots. The HSMs are fake: a key that is mixed with the context.

use super::*;
use crate::cluster::member_list::CustodianKeys;
use crate::crypto::sha256;
use crate::custody::key_slot::UnfinishedSlot;
use crate::decide::test_cluster::{
    TestCluster, custodian_identity, custodian_signing_key, metadata_with_idempotency_key, next_root_on_node_1,
};
use crate::decide::{
    ReshareRequest, begin_resharing, finish_resharing_if_complete, retire_learner_and_rotate_root, rotate_root,
    seal_all_nodes,
};
use crate::keyring::Keyring;
use crate::policy::Cluster;
use crate::secret::Secret32;

const NODE: NodeId = NodeId(1);

fn fake_hsm_xor(key: u8, bytes: &[u8], context: &[u8]) -> Vec<u8> {
    let mask = sha256(&[&[key], context]).0;
    bytes.iter().zip(mask).map(|(byte, mask)| byte ^ mask).collect()
}

/// The root key, as custodians unlock it.
fn unlock_root_with_shares(cluster: &TestCluster) -> RootKey {
    let head = cluster.config_chain().newest_config().unwrap().config.clone();
    let slot = read_slots(&cluster.records)
        .unwrap()
        .into_iter()
        .find(|s| matches!(s.kind, SlotKind::Custodians { .. }))
        .unwrap();
    slot.unlock_root_key(&cluster.slot_kek_from_three_shares(slot.number), &cluster.lineage, &head.root_commitment)
        .unwrap()
}

fn new_local_hsm_slot(cluster: &mut TestCluster, key: u8) -> KeySlot {
    new_hsm_slot(cluster, NODE, key)
}

fn new_hsm_slot(cluster: &mut TestCluster, node: NodeId, key: u8) -> KeySlot {
    let root = unlock_root_with_shares(cluster);
    new_hsm_slot_for_root(cluster, node, key, &root)
}

fn new_hsm_slot_for_root(cluster: &mut TestCluster, node: NodeId, key: u8, root: &RootKey) -> KeySlot {
    let mut drbg = cluster.fork_drbg();
    let seal_epoch = cluster.config_chain().newest_config().unwrap().config.seal_epoch;
    let kind = SlotKind::Hsm { node, seal_epoch };
    let new = UnfinishedSlot::generate(next_slot_number(&cluster.records).unwrap(), kind, &mut drbg);
    let locked = fake_hsm_xor(key, new.seed().expose(), &new.lock_context_bytes(&cluster.lineage));
    new.into_key_slot(locked, root, &cluster.lineage, &mut drbg)
}

fn apply_add_slot(cluster: &mut TestCluster, slot: &KeySlot) -> Result<u64, Error> {
    let mut drbg = cluster.fork_drbg();
    let root = unlock_root_with_shares(cluster);
    let decision = add_hsm_slot(
        &cluster.txn_ctx(),
        cluster.admin_permit(Cluster),
        slot,
        &root,
        metadata_with_idempotency_key(1, "add"),
        &mut drbg,
    )?;
    assert_chain_accepts_and_apply(cluster, &decision.txn);
    reload_keyring(cluster, &root);
    Ok(decision.outcome)
}

fn assert_chain_accepts_and_apply(cluster: &mut TestCluster, txn: &Txn) {
    assert!(cluster.config_chain().with_txn(txn).is_some(), "the state machine takes it");
    cluster.apply(txn).unwrap();
}

/// Switches the node to the newest keyring.
fn reload_keyring(cluster: &mut TestCluster, root: &RootKey) {
    let sealed = cluster.records.record(&RecordKey::singleton(Table::Keyring)).unwrap().value;
    cluster.keyring = Keyring::open(root, &cluster.lineage, &sealed).unwrap();
}

/// Number of the root key that the HSM with `key` unlocks, if it may.
fn root_number_unlocked_by_hsm(cluster: &TestCluster, key: u8) -> Option<u32> {
    let head = cluster.config_chain().newest_config().unwrap().config.clone();
    hsm_slots_allowed_to_unseal(&cluster.records, NODE).unwrap().iter().find_map(|slot| {
        let (locked, context) = slot.locked_seed_and_context(&cluster.lineage);
        let root = slot.unlock_root_key_with_seed(
            &fake_hsm_xor(key, &locked, &context),
            &cluster.lineage,
            &head.root_commitment,
        );
        root.map(|root| root.number())
    })
}

#[test]
fn hsm_slot_unlocks_the_root_key_before_and_after_rotation() {
    let mut cluster = TestCluster::new();
    let slot = new_local_hsm_slot(&mut cluster, 7);
    assert_eq!(
        (
            apply_add_slot(&mut cluster, &slot),
            root_number_unlocked_by_hsm(&cluster, 7),
            root_number_unlocked_by_hsm(&cluster, 8)
        ),
        (Ok(2), Some(1), None)
    );
    assert_eq!(KeySlot::from_bytes(&slot.to_bytes()), Ok(slot));
    let mut drbg = cluster.fork_drbg();
    let next = RootKey::new(2, Secret32::copy_from(&[2; 32]).unwrap());
    let next = next_root_on_node_1(&next);
    let rotated =
        rotate_root(&cluster.txn_ctx(), cluster.admin_permit(Cluster), &next, TxnMetadata::default(), &mut drbg)
            .unwrap();
    assert_chain_accepts_and_apply(&mut cluster, &rotated.txn);
    assert_eq!((root_number_unlocked_by_hsm(&cluster, 7), unlock_root_with_shares(&cluster).number()), (Some(2), 2));
}

#[test]
fn add_slot_is_contended_if_the_slots_changed_meanwhile() {
    let mut cluster = TestCluster::new();
    let one = new_local_hsm_slot(&mut cluster, 7);
    let other = new_local_hsm_slot(&mut cluster, 8);
    assert_eq!(apply_add_slot(&mut cluster, &one), Ok(2));
    assert_eq!(apply_add_slot(&mut cluster, &other), Err(UnavailableReason::Contended.into()));
    let other = new_local_hsm_slot(&mut cluster, 8);
    assert_eq!((apply_add_slot(&mut cluster, &other), root_number_unlocked_by_hsm(&cluster, 8)), (Ok(3), Some(1)));
}

#[test]
fn after_a_seal_all_no_hsm_opens_before_custodians_have() {
    let mut cluster = TestCluster::new();
    let slot = new_local_hsm_slot(&mut cluster, 7);
    apply_add_slot(&mut cluster, &slot).unwrap();
    let mut drbg = cluster.fork_drbg();
    assert!(rearm_hsm_slots_after_seal_all(&cluster.txn_ctx(), &mut drbg).unwrap().is_none(), "nothing to do");
    let sealed =
        seal_all_nodes(&cluster.txn_ctx(), cluster.admin_permit(Cluster), TxnMetadata::default(), &mut drbg).unwrap();
    assert_chain_accepts_and_apply(&mut cluster, &sealed.txn);
    assert_eq!(root_number_unlocked_by_hsm(&cluster, 7), None);
    let armed = rearm_hsm_slots_after_seal_all(&cluster.txn_ctx(), &mut drbg)
        .unwrap()
        .expect("a node that custodians have opened arms the slots");
    assert_chain_accepts_and_apply(&mut cluster, &armed);
    assert_eq!(
        (
            root_number_unlocked_by_hsm(&cluster, 7),
            rearm_hsm_slots_after_seal_all(&cluster.txn_ctx(), &mut drbg).unwrap().is_none()
        ),
        (Some(1), true)
    );
}

#[test]
fn copy_of_a_removed_slot_cannot_unlock_the_new_root_key() {
    let mut cluster = TestCluster::new();
    let slot = new_local_hsm_slot(&mut cluster, 7);
    apply_add_slot(&mut cluster, &slot).unwrap();
    let mut drbg = cluster.fork_drbg();
    let next = RootKey::new(2, Secret32::copy_from(&[2; 32]).unwrap());
    let mut remove = |cluster: &mut TestCluster, (number, node)| {
        let permit = cluster.admin_permit(Cluster);
        let next = next_root_on_node_1(&next);
        remove_hsm_slot_and_rotate_root(
            &cluster.txn_ctx(),
            permit,
            number,
            node,
            &next,
            TxnMetadata::default(),
            &mut drbg,
        )
        .map(|decision| decision.txn)
    };
    let [one, two, three] = [1, 2, 3].map(|number| (number, NODE));
    assert!(
        matches!(remove(&mut cluster, one), Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))),
        "the custodians'"
    );
    assert_eq!(remove(&mut cluster, three).map(drop), Err(InvalidRequest::NotFound.into()));

    let other = remove(&mut cluster, (2, NodeId(8))).map(drop);
    assert!(
        matches!(other, Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))),
        "the slot belongs to another node"
    );

    let txn = remove(&mut cluster, two).unwrap();
    assert_chain_accepts_and_apply(&mut cluster, &txn);

    reload_keyring(&mut cluster, &next);
    assert_eq!(
        (
            root_number_unlocked_by_hsm(&cluster, 7),
            read_slots(&cluster.records).unwrap().len(),
            cluster.keyring.slot_public_keys().len()
        ),
        (None, 1, 1)
    );

    cluster.put_clear(slot.record_key(), slot.to_bytes());
    assert_eq!(root_number_unlocked_by_hsm(&cluster, 7), None, "the root key was rotated");
    assert_eq!(unlock_root_with_shares(&cluster).number(), 2);
}

/// Number of the root key that custodians and the HSM with `key` unlock together.
fn root_number_unlocked_by_shares_and_hsm(cluster: &TestCluster, key: u8) -> Option<u32> {
    let head = cluster.config_chain().newest_config().unwrap().config.clone();
    let shares = read_slots(&cluster.records)
        .unwrap()
        .into_iter()
        .find(|slot| matches!(slot.kind, SlotKind::Custodians { .. }))?;
    let theirs = shares.unlock_root_key_half(&cluster.slot_kek_from_three_shares(shares.number), &cluster.lineage)?;
    hsm_slots_holding_half_of_root(read_slots(&cluster.records).unwrap(), NODE).iter().find_map(|slot| {
        let (locked, context) = slot.locked_seed_and_context(&cluster.lineage);
        let half = slot.unlock_half_with_seed(&fake_hsm_xor(key, &locked, &context), &cluster.lineage)?;
        theirs.combine(&half, &cluster.lineage, &head.root_commitment).map(|root| root.number())
    })
}

fn apply_slot_requirement(cluster: &mut TestCluster, both: bool, root: &RootKey) -> Result<u64, Error> {
    let mut drbg = cluster.fork_drbg();
    let permit = cluster.admin_permit(Cluster);
    let next = next_root_on_node_1(root);
    let decision =
        set_custodians_and_hsm_required(&cluster.txn_ctx(), permit, both, &next, TxnMetadata::default(), &mut drbg)?;
    assert_chain_accepts_and_apply(cluster, &decision.txn);
    reload_keyring(cluster, root);
    Ok(decision.outcome)
}

/// A cluster of two nodes with HSMs, in which unsealing needs custodians and an HSM.
fn cluster_requiring_custodians_and_hsm() -> (TestCluster, RootKey) {
    let mut cluster = TestCluster::new();
    cluster.add_learner(2);
    let slot = new_local_hsm_slot(&mut cluster, 7);
    apply_add_slot(&mut cluster, &slot).unwrap();
    let next = RootKey::new(2, Secret32::copy_from(&[2; 32]).unwrap());
    let alone = apply_slot_requirement(&mut cluster, true, &next);
    assert_eq!(alone, Err(InvalidRequest::LastHsm.into()), "losing the only HSM would lose all keys");
    let slot = new_hsm_slot(&mut cluster, NodeId(2), 8);
    apply_add_slot(&mut cluster, &slot).unwrap();
    assert_eq!(apply_slot_requirement(&mut cluster, true, &next), Ok(2));
    (cluster, next)
}

#[test]
fn hsm_shared_by_two_nodes_counts_once() {
    let (cluster, _) = cluster_requiring_custodians_and_hsm();
    let all = read_slots(&cluster.records).unwrap();
    let two = |first: &[u32], second: &[u32]| {
        has_two_separate_hsms(&all, &[(NODE, first.to_vec()), (NodeId(2), second.to_vec()), (NodeId(3), vec![])])
    };
    assert!(two(&[2], &[3]));
    assert!(!two(&[2, 3], &[2, 3]), "they share it");
    assert!(!two(&[2], &[]), "one of them does not unlock its slot any more");
    assert!(!two(&[3], &[2]), "each unlocks only the other node's slot");
}

#[test]
fn when_both_are_required_neither_custodians_nor_hsms_unlock_alone() {
    let (mut cluster, next) = cluster_requiring_custodians_and_hsm();
    let head = cluster.config_chain().newest_config().unwrap().config.clone();
    let custodians = read_slots(&cluster.records).unwrap().remove(0);
    assert!(
        custodians
            .unlock_root_key(&cluster.slot_kek_from_three_shares(1), &cluster.lineage, &head.root_commitment)
            .is_none()
    );
    assert_eq!((root_number_unlocked_by_hsm(&cluster, 7), root_number_unlocked_by_hsm(&cluster, 8)), (None, None));
    assert_eq!(
        (root_number_unlocked_by_shares_and_hsm(&cluster, 7), root_number_unlocked_by_shares_and_hsm(&cluster, 8)),
        (Some(2), Some(2))
    );
    assert_eq!(root_number_unlocked_by_shares_and_hsm(&cluster, 9), None);

    let mut drbg = cluster.fork_drbg();
    let third = new_hsm_slot_for_root(&mut cluster, NodeId(2), 9, &next);
    let added = add_hsm_slot(
        &cluster.txn_ctx(),
        cluster.admin_permit(Cluster),
        &third,
        &next,
        TxnMetadata::default(),
        &mut drbg,
    )
    .unwrap();
    assert_chain_accepts_and_apply(&mut cluster, &added.txn);

    reload_keyring(&mut cluster, &next);
    assert_eq!(
        [7, 8, 9].map(|key| root_number_unlocked_by_shares_and_hsm(&cluster, key)),
        [Some(2); 3],
        "an added slot gets a half too"
    );
    assert_eq!(root_number_unlocked_by_hsm(&cluster, 9), None);

    let last = RootKey::new(3, Secret32::copy_from(&[3; 32]).unwrap());
    assert_eq!(apply_slot_requirement(&mut cluster, false, &last), Ok(3));
    assert_eq!(
        ([7, 8, 9].map(|key| root_number_unlocked_by_hsm(&cluster, key)), unlock_root_with_shares(&cluster).number()),
        ([Some(3); 3], 3)
    );
}

#[test]
fn when_both_are_required_the_last_two_hsms_cannot_be_removed() {
    let (mut cluster, _) = cluster_requiring_custodians_and_hsm();
    let mut drbg = cluster.fork_drbg();
    let next = next_root_on_node_1(&RootKey::new(3, Secret32::copy_from(&[3; 32]).unwrap()));
    let is_last_hsm_error = |refused: Result<(), Error>| refused == Err(InvalidRequest::LastHsm.into());
    let removed = remove_hsm_slot_and_rotate_root(
        &cluster.txn_ctx(),
        cluster.admin_permit(Cluster),
        2,
        NODE,
        &next,
        TxnMetadata::default(),
        &mut drbg,
    )
    .map(drop);
    assert!(is_last_hsm_error(removed));
    let left = retire_learner_and_rotate_root(
        &cluster.txn_ctx(),
        cluster.admin_permit(Cluster),
        NodeId(2),
        &next,
        TxnMetadata::default(),
        &mut drbg,
    );
    assert!(is_last_hsm_error(left.map(drop)), "the HSM's node cannot be retired either");
}

#[test]
fn retiring_a_member_removes_its_hsm_slots() {
    let mut cluster = TestCluster::new();
    cluster.add_learner(2);
    for (node, key) in [(NODE, 7), (NodeId(2), 8)] {
        let slot = new_hsm_slot(&mut cluster, node, key);
        apply_add_slot(&mut cluster, &slot).unwrap();
    }
    let mut drbg = cluster.fork_drbg();
    let root = RootKey::new(2, Secret32::copy_from(&[2; 32]).unwrap());
    let left = retire_learner_and_rotate_root(
        &cluster.txn_ctx(),
        cluster.admin_permit(Cluster),
        NodeId(2),
        &next_root_on_node_1(&root),
        TxnMetadata::default(),
        &mut drbg,
    );
    assert_chain_accepts_and_apply(&mut cluster, &left.unwrap().txn);

    reload_keyring(&mut cluster, &root);
    assert_eq!(
        (
            root_number_unlocked_by_hsm(&cluster, 7),
            root_number_unlocked_by_hsm(&cluster, 8),
            cluster.keyring.slot_public_keys().len()
        ),
        (Some(2), None, 2)
    );
}

#[test]
fn resharing_keeps_half_slots_when_both_are_required() {
    let (mut cluster, _) = cluster_requiring_custodians_and_hsm();
    let mut drbg = cluster.fork_drbg();
    let req = ReshareRequest {
        threshold: 2,
        custodians: vec![custodian_keys("alice"), custodian_keys("bob")],
        allow_few_spares: true,
    };
    let begun =
        begin_resharing(&cluster.txn_ctx(), cluster.admin_permit(Cluster), &req, TxnMetadata::default(), &mut drbg)
            .unwrap();
    cluster.apply(&begun.txn).unwrap();
    super::super::reshare::tests::prove_all_new_shares_and_agree(&mut cluster, &begun.outcome);
    let next = RootKey::new(3, Secret32::copy_from(&[3; 32]).unwrap());
    let txn = finish_resharing_if_complete(&cluster.txn_ctx(), &next_root_on_node_1(&next), &mut drbg)
        .unwrap()
        .expect("no signature is missing");
    assert_chain_accepts_and_apply(&mut cluster, &txn);
    assert!(read_slots(&cluster.records).unwrap().iter().all(|slot| slot.holds_half));
}

#[test]
fn hsm_slot_can_be_added_during_a_resharing() {
    let mut cluster = TestCluster::new();
    let mut drbg = cluster.fork_drbg();
    let req = ReshareRequest {
        threshold: 2,
        custodians: vec![custodian_keys("alice"), custodian_keys("bob")],
        allow_few_spares: true,
    };
    let begun =
        begin_resharing(&cluster.txn_ctx(), cluster.admin_permit(Cluster), &req, TxnMetadata::default(), &mut drbg)
            .unwrap();
    cluster.apply(&begun.txn).unwrap();
    let slot = new_local_hsm_slot(&mut cluster, 7);
    assert_eq!(apply_add_slot(&mut cluster, &slot), Ok(3), "2 is that of the new shares");
    super::super::reshare::tests::prove_all_new_shares_and_agree(&mut cluster, &begun.outcome);
    let next = RootKey::new(2, Secret32::copy_from(&[2; 32]).unwrap());
    let txn = finish_resharing_if_complete(&cluster.txn_ctx(), &next_root_on_node_1(&next), &mut drbg)
        .unwrap()
        .expect("no signature is missing");
    assert_chain_accepts_and_apply(&mut cluster, &txn);
    reload_keyring(&mut cluster, &next);
    let numbers = read_slots(&cluster.records).unwrap().iter().map(|slot| slot.number).collect::<Vec<_>>();
    assert_eq!((numbers, root_number_unlocked_by_hsm(&cluster, 7)), (vec![2, 3], Some(2)));
}

fn custodian_keys(name: &str) -> CustodianKeys {
    CustodianKeys::with_signed_duties(
        custodian_identity(name),
        format!("age1{name}"),
        &custodian_signing_key(&custodian_identity(name)),
    )
}
