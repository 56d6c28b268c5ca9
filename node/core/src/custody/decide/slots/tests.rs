//! Tests of HSM slots. The HSMs are fake: a key that is mixed with the context.

use super::*;
use crate::crypto::sha256;
use crate::custody::key_slot::NewSlot;
use crate::decide::test_cluster::{TestCluster, custodian, given, own_key, request};
use crate::decide::{ReshareRequest, begin_resharing, finish_resharing, retire_member, rotate_root, seal_all};
use crate::keyring::Keyring;
use crate::member_list::CustodianKeys;
use crate::policy::Cluster;
use crate::secret::Secret32;

const NODE: NodeId = NodeId(1);

fn hsm(key: u8, bytes: &[u8], context: &[u8]) -> Vec<u8> {
    let mask = sha256(&[&[key], context]).0;
    bytes.iter().zip(mask).map(|(byte, mask)| byte ^ mask).collect()
}

/// The root key, as custodians unlock it.
fn root(cluster: &TestCluster) -> Root {
    let head = cluster.chain().head().unwrap().header.clone();
    let slot =
        slots(&cluster.records).unwrap().into_iter().find(|s| matches!(s.kind, SlotKind::Custodians { .. })).unwrap();
    slot.unlock(&cluster.slot_kek(slot.number), &cluster.lineage, &head.root_commitment).unwrap()
}

fn made(cluster: &mut TestCluster, key: u8) -> KeySlot {
    made_by(cluster, NODE, key)
}

fn made_by(cluster: &mut TestCluster, node: NodeId, key: u8) -> KeySlot {
    let root = root(cluster);
    new_slot(cluster, node, key, &root)
}

fn new_slot(cluster: &mut TestCluster, node: NodeId, key: u8, root: &Root) -> KeySlot {
    let mut luck = cluster.luck();
    let seal_epoch = cluster.chain().head().unwrap().header.seal_epoch;
    let kind = SlotKind::Hsm { node, seal_epoch };
    let new = NewSlot::generate(free_slot(&cluster.records).unwrap(), kind, &mut luck);
    let locked = hsm(key, new.seed().expose(), &new.context(&cluster.lineage));
    new.locked(locked, root, &cluster.lineage, &mut luck)
}

fn adds(cluster: &mut TestCluster, slot: &KeySlot) -> Result<u64, Error> {
    let (mut luck, root) = (cluster.luck(), root(cluster));
    let decision = add_slot(&cluster.txn_ctx(), cluster.permit(Cluster), (slot, &root), request(1, "add"), &mut luck)?;
    takes(cluster, &decision.txn);
    renews(cluster, &root);
    Ok(decision.outcome)
}

fn takes(cluster: &mut TestCluster, txn: &Txn) {
    assert!(cluster.chain().with(txn).is_some(), "the state machine takes it");
    cluster.apply(txn).unwrap();
}

/// Switches the node to the newest keyring.
fn renews(cluster: &mut TestCluster, root: &Root) {
    let sealed = cluster.records.record(&RecordKey::only(Table::Keyring)).unwrap().value;
    cluster.keyring = Keyring::open(root, &cluster.lineage, &sealed).unwrap();
}

/// Number of the root key that the HSM with `key` unlocks, if it may.
fn opens(cluster: &TestCluster, key: u8) -> Option<u32> {
    let head = cluster.chain().head().unwrap().header.clone();
    armed_slots(&cluster.records, NODE).unwrap().iter().find_map(|slot| {
        let (locked, context) = slot.lock(&cluster.lineage);
        let root = slot.unlock_with(&hsm(key, &locked, &context), &cluster.lineage, &head.root_commitment);
        root.map(|root| root.number())
    })
}

#[test]
fn an_hsm_opens_beside_the_custodians_and_follows_another_root_key() {
    let mut cluster = TestCluster::founded();
    let slot = made(&mut cluster, 7);
    assert_eq!((adds(&mut cluster, &slot), opens(&cluster, 7), opens(&cluster, 8)), (Ok(2), Some(1), None));
    assert_eq!(KeySlot::from_bytes(&slot.to_bytes()), Ok(slot));
    let (mut luck, next) = (cluster.luck(), Root::new(2, Secret32::copy_from(&[2; 32]).unwrap()));
    let next = given(&next);
    let rotated =
        rotate_root(&cluster.txn_ctx(), cluster.permit(Cluster), &next, TxnMetadata::default(), &mut luck).unwrap();
    takes(&mut cluster, &rotated.txn);
    assert_eq!((opens(&cluster, 7), root(&cluster).number()), (Some(2), 2));
}

#[test]
fn a_slot_that_was_made_for_other_slots_is_made_again() {
    let mut cluster = TestCluster::founded();
    let (one, other) = (made(&mut cluster, 7), made(&mut cluster, 8));
    assert_eq!(adds(&mut cluster, &one), Ok(2));
    assert_eq!(adds(&mut cluster, &other), Err(UnavailableReason::Contended.into()));
    let other = made(&mut cluster, 8);
    assert_eq!((adds(&mut cluster, &other), opens(&cluster, 8)), (Ok(3), Some(1)));
}

#[test]
fn after_a_seal_all_no_hsm_opens_before_custodians_have() {
    let mut cluster = TestCluster::founded();
    let slot = made(&mut cluster, 7);
    adds(&mut cluster, &slot).unwrap();
    let mut luck = cluster.luck();
    assert!(arm_slots(&cluster.txn_ctx(), &mut luck).unwrap().is_none(), "nothing to do");
    let sealed = seal_all(&cluster.txn_ctx(), cluster.permit(Cluster), TxnMetadata::default(), &mut luck).unwrap();
    takes(&mut cluster, &sealed.txn);
    assert_eq!(opens(&cluster, 7), None);
    let armed =
        arm_slots(&cluster.txn_ctx(), &mut luck).unwrap().expect("a node that custodians have opened arms the slots");
    takes(&mut cluster, &armed);
    assert_eq!((opens(&cluster, 7), arm_slots(&cluster.txn_ctx(), &mut luck).unwrap().is_none()), (Some(1), true));
}

#[test]
fn who_is_removed_opens_the_new_root_key_with_no_copy_of_its_slot() {
    let mut cluster = TestCluster::founded();
    let slot = made(&mut cluster, 7);
    adds(&mut cluster, &slot).unwrap();
    let (mut luck, next) = (cluster.luck(), Root::new(2, Secret32::copy_from(&[2; 32]).unwrap()));
    let mut removes = |cluster: &mut TestCluster, number| {
        let permit = cluster.permit(Cluster);
        let next = given(&next);
        remove_slot(&cluster.txn_ctx(), permit, (number, &next), TxnMetadata::default(), &mut luck)
            .map(|decision| decision.txn)
    };
    let [one, two, three] = [1, 2, 3].map(|number| (number, NODE));
    assert!(
        matches!(removes(&mut cluster, one), Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))),
        "the custodians'"
    );
    assert_eq!(removes(&mut cluster, three).map(drop), Err(InvalidRequest::NotFound.into()));
    let other = removes(&mut cluster, (2, NodeId(8))).map(drop);
    assert!(
        matches!(other, Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))),
        "the slot belongs to another node"
    );
    let txn = removes(&mut cluster, two).unwrap();
    takes(&mut cluster, &txn);
    renews(&mut cluster, &next);
    assert_eq!(
        (opens(&cluster, 7), slots(&cluster.records).unwrap().len(), cluster.keyring.slots().len()),
        (None, 1, 1)
    );
    cluster.put_open(slot.key(), slot.to_bytes());
    assert_eq!(opens(&cluster, 7), None, "the root key was rotated");
    assert_eq!(root(&cluster).number(), 2);
}

/// Number of the root key that custodians and the HSM with `key` unlock together.
fn opens_with_custodians(cluster: &TestCluster, key: u8) -> Option<u32> {
    let head = cluster.chain().head().unwrap().header.clone();
    let shares =
        slots(&cluster.records).unwrap().into_iter().find(|slot| matches!(slot.kind, SlotKind::Custodians { .. }))?;
    let theirs = shares.unlock_half(&cluster.slot_kek(shares.number), &cluster.lineage)?;
    slots_beside_custodians(slots(&cluster.records).unwrap(), NODE).iter().find_map(|slot| {
        let (locked, context) = slot.lock(&cluster.lineage);
        let half = slot.unlock_half_with(&hsm(key, &locked, &context), &cluster.lineage)?;
        theirs.with(&half, &cluster.lineage, &head.root_commitment).map(|root| root.number())
    })
}

fn requires(cluster: &mut TestCluster, both: bool, root: &Root) -> Result<u64, Error> {
    let (mut luck, permit, next) = (cluster.luck(), cluster.permit(Cluster), given(root));
    let decision = require_slots(&cluster.txn_ctx(), permit, (both, &next), TxnMetadata::default(), &mut luck)?;
    takes(cluster, &decision.txn);
    renews(cluster, root);
    Ok(decision.outcome)
}

/// A cluster of two nodes with HSMs, in which unsealing needs custodians and an HSM.
fn together() -> (TestCluster, Root) {
    let mut cluster = TestCluster::founded();
    cluster.grow(2);
    let slot = made(&mut cluster, 7);
    adds(&mut cluster, &slot).unwrap();
    let next = Root::new(2, Secret32::copy_from(&[2; 32]).unwrap());
    let alone = requires(&mut cluster, true, &next);
    assert_eq!(alone, Err(InvalidRequest::LastHsm.into()), "losing the only HSM would lose all keys");
    let slot = made_by(&mut cluster, NodeId(2), 8);
    adds(&mut cluster, &slot).unwrap();
    assert_eq!(requires(&mut cluster, true, &next), Ok(2));
    (cluster, next)
}

#[test]
fn one_hsm_of_two_nodes_is_one() {
    let (cluster, _) = together();
    let all = slots(&cluster.records).unwrap();
    let two = |first: &[u32], second: &[u32]| {
        has_two_hsms(&all, &[(NODE, first.to_vec()), (NodeId(2), second.to_vec()), (NodeId(3), vec![])])
    };
    assert!(two(&[2], &[3]));
    assert!(!two(&[2, 3], &[2, 3]), "they share it");
    assert!(!two(&[2], &[]), "one of them does not unlock its slot any more");
    assert!(!two(&[3], &[2]), "each unlocks only the other node's slot");
}

#[test]
fn where_it_takes_both_neither_custodians_nor_hsms_open_alone() {
    let (mut cluster, next) = together();
    let head = cluster.chain().head().unwrap().header.clone();
    let custodians = slots(&cluster.records).unwrap().remove(0);
    assert!(custodians.unlock(&cluster.slot_kek(1), &cluster.lineage, &head.root_commitment).is_none());
    assert_eq!((opens(&cluster, 7), opens(&cluster, 8)), (None, None));
    assert_eq!((opens_with_custodians(&cluster, 7), opens_with_custodians(&cluster, 8)), (Some(2), Some(2)));
    assert_eq!(opens_with_custodians(&cluster, 9), None);
    let mut luck = cluster.luck();
    let third = new_slot(&mut cluster, NodeId(2), 9, &next);
    let added =
        add_slot(&cluster.txn_ctx(), cluster.permit(Cluster), (&third, &next), TxnMetadata::default(), &mut luck)
            .unwrap();
    takes(&mut cluster, &added.txn);
    renews(&mut cluster, &next);
    assert_eq!(
        [7, 8, 9].map(|key| opens_with_custodians(&cluster, key)),
        [Some(2); 3],
        "an added slot gets a half too"
    );
    assert_eq!(opens(&cluster, 9), None);
    let last = Root::new(3, Secret32::copy_from(&[3; 32]).unwrap());
    assert_eq!(requires(&mut cluster, false, &last), Ok(3));
    assert_eq!(([7, 8, 9].map(|key| opens(&cluster, key)), root(&cluster).number()), ([Some(3); 3], 3));
}

#[test]
fn where_it_takes_both_the_hsms_of_two_nodes_stay() {
    let (mut cluster, _) = together();
    let (mut luck, next) = (cluster.luck(), given(&Root::new(3, Secret32::copy_from(&[3; 32]).unwrap())));
    let few = |refused: Result<(), Error>| refused == Err(InvalidRequest::LastHsm.into());
    let removed =
        remove_slot(&cluster.txn_ctx(), cluster.permit(Cluster), ((2, NODE), &next), TxnMetadata::default(), &mut luck)
            .map(drop);
    assert!(few(removed));
    let left =
        retire_member(&cluster.txn_ctx(), cluster.permit(Cluster), NodeId(2), &next, TxnMetadata::default(), &mut luck);
    assert!(few(left.map(drop)), "the HSM's node cannot be retired either");
}

#[test]
fn who_leaves_takes_the_slots_of_its_hsm_along() {
    let mut cluster = TestCluster::founded();
    cluster.grow(2);
    for (node, key) in [(NODE, 7), (NodeId(2), 8)] {
        let slot = made_by(&mut cluster, node, key);
        adds(&mut cluster, &slot).unwrap();
    }
    let (mut luck, root) = (cluster.luck(), Root::new(2, Secret32::copy_from(&[2; 32]).unwrap()));
    let left = retire_member(
        &cluster.txn_ctx(),
        cluster.permit(Cluster),
        NodeId(2),
        &given(&root),
        TxnMetadata::default(),
        &mut luck,
    );
    takes(&mut cluster, &left.unwrap().txn);
    renews(&mut cluster, &root);
    assert_eq!((opens(&cluster, 7), opens(&cluster, 8), cluster.keyring.slots().len()), (Some(2), None, 2));
}

#[test]
fn new_shares_open_with_an_hsm_too_where_it_takes_both() {
    let (mut cluster, _) = together();
    let (mut luck, req) = (
        cluster.luck(),
        ReshareRequest { threshold: 2, custodians: vec![keys("alice"), keys("bob")], few_spares: true },
    );
    let begun =
        begin_resharing(&cluster.txn_ctx(), cluster.permit(Cluster), &req, TxnMetadata::default(), &mut luck).unwrap();
    cluster.apply(&begun.txn).unwrap();
    super::super::reshare::tests::agreed(&mut cluster, &begun.outcome);
    let next = Root::new(3, Secret32::copy_from(&[3; 32]).unwrap());
    let txn = finish_resharing(&cluster.txn_ctx(), &given(&next), &mut luck).unwrap().expect("no signature is missing");
    takes(&mut cluster, &txn);
    assert!(slots(&cluster.records).unwrap().iter().all(|slot| slot.half));
}

#[test]
fn an_hsm_may_come_while_new_shares_are_on_their_way() {
    let mut cluster = TestCluster::founded();
    let (mut luck, req) = (
        cluster.luck(),
        ReshareRequest { threshold: 2, custodians: vec![keys("alice"), keys("bob")], few_spares: true },
    );
    let begun =
        begin_resharing(&cluster.txn_ctx(), cluster.permit(Cluster), &req, TxnMetadata::default(), &mut luck).unwrap();
    cluster.apply(&begun.txn).unwrap();
    let slot = made(&mut cluster, 7);
    assert_eq!(adds(&mut cluster, &slot), Ok(3), "2 is that of the new shares");
    super::super::reshare::tests::agreed(&mut cluster, &begun.outcome);
    let next = Root::new(2, Secret32::copy_from(&[2; 32]).unwrap());
    let txn = finish_resharing(&cluster.txn_ctx(), &given(&next), &mut luck).unwrap().expect("no signature is missing");
    takes(&mut cluster, &txn);
    renews(&mut cluster, &next);
    let numbers = slots(&cluster.records).unwrap().iter().map(|slot| slot.number).collect::<Vec<_>>();
    assert_eq!((numbers, opens(&cluster, 7)), (vec![2, 3], Some(2)));
}

fn keys(name: &str) -> CustodianKeys {
    CustodianKeys::sworn(custodian(name), format!("age1{name}"), &own_key(&custodian(name)))
}
