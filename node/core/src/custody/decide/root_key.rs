//! The slots that lock the root key, and rotation of the root key. Rotation needs no custodians: it seals the new key
//! to the public half of each slot.

use super::seal::{following, newest_header, place};
use crate::cluster_config::ClusterConfig;
use crate::codec::Canonical;
use crate::crypto::sha256;
use crate::custody::key_slot::{Halves, KeySlot, Root, SLOTS_MAX, slots_digest};
use crate::decide::draft::Draft;
use crate::decide::members::roster;
use crate::decide::{Decision, TxnContext, TxnMetadata};
use crate::drbg::Drbg;
use crate::error::{Error, InternalError, InvalidRequest, UnavailableReason};
use crate::keyring::Keyring;
use crate::name::NodeId;
use crate::policy::{Permit, RotateRoot};
use crate::record::{Collection, RecordKey, Table, View};
use crate::txn::{Precondition, Put};
use std::collections::BTreeSet;

/// The next root key.
pub struct Next {
    pub root: Root,
    /// Nodes to which it was sent, or may have been. If one of them is no longer a member, the rotation fails: a node
    /// that left must not have the new key.
    pub holders: BTreeSet<NodeId>,
}

/// Every slot, in order of number.
pub fn slots(view: &dyn View) -> Result<Vec<KeySlot>, InternalError> {
    let records = view.members(&all_slots(), None, SLOTS_MAX);
    let read = records.iter().map(|(_, record)| KeySlot::from_bytes(&record.value)).collect::<Result<_, _>>();
    read.map_err(|_| InternalError("a slot record cannot be read"))
}

/// Replaces the root key by `next`, and seals that to every slot. A holder of the old root key could read the keyring,
/// so the transaction key, the audit key and the barrier term change too. Keys and ciphertexts stay as they are. The
/// outcome is the number of the new root key.
///
/// # Errors
/// `Contended` if another rotation came first, or if a node that has `next` was retired; `TooMany`; an internal error
/// if the slots differ from those in the keyring.
pub fn rotate_root(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<RotateRoot>,
    next: &Next,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<u64>, Error> {
    at_will(txn_ctx)?;
    let turned = Turned::to(txn_ctx, next, txn_ctx.keyring, &slots(txn_ctx.view)?, |_| {}, drbg)?;
    let mut draft = Draft::by(txn_ctx, &permit);
    turned.write(&mut draft);
    Ok(draft.finish_numbered(metadata, next.root.number().into(), drbg))
}

/// Refuses a rotation that is not urgent while too many barrier terms are still in use.
pub(crate) fn at_will(txn_ctx: &TxnContext<'_>) -> Result<(), InvalidRequest> {
    if txn_ctx.keyring.has_room_at_will() { Ok(()) } else { Err(InvalidRequest::TooMany(TERMS)) }
}

const TERMS: &str = "root keys that records have yet to follow";

/// The writes for a new root key or keyring, with the cluster config that names it and the resealed slots.
pub(crate) struct Turned {
    pub puts: Vec<Put>,
    pub preconditions: Vec<Precondition>,
}

impl Turned {
    /// `keyring` must have the public halves of `slots`; `change` sets further fields of the cluster config.
    pub fn to(
        txn_ctx: &TxnContext<'_>,
        Next { root: next, holders }: &Next,
        keyring: &Keyring,
        slots: &[KeySlot],
        change: impl FnOnce(&mut ClusterConfig),
        drbg: &mut Drbg,
    ) -> Result<Turned, Error> {
        let (newest, _) = newest_header(txn_ctx.view)?.ok_or(InternalError("an open node has no header"))?;
        let stayed = holders.is_subset(&roster(txn_ctx.view)?.present());
        if Some(next.number()) != newest.header.root.checked_add(1) || !stayed {
            return Err(UnavailableReason::Contended.into());
        }
        if !keyring.has_room_for_a_term() {
            return Err(InvalidRequest::TooMany(TERMS).into());
        }
        let slots = relocked(txn_ctx, next, keyring, slots, drbg)?;
        let renewed = keyring.renewed(drbg).with_another_term(txn_ctx.now, drbg);
        let sealed = renewed.seal(next, &txn_ctx.lineage, drbg.fresh());
        let mut header = ClusterConfig {
            root: next.number(),
            txn_key: renewed.txn_key(),
            root_commitment: next.commitment(&txn_ctx.lineage),
            slots: slots_digest(&slots),
            keyring: sha256(&[&sealed]),
            ..following(&newest)
        };
        change(&mut header);
        let mut puts = vec![Put { key: RecordKey::only(Table::Keyring), value: sealed }];
        puts.push(Put { key: place(header.number), value: txn_ctx.keyring.sign_header(header).to_bytes() });
        puts.extend(slots.iter().map(|slot| Put { key: slot.key(), value: slot.to_bytes() }));
        let read = [place(newest.header.number), RecordKey::only(Table::MemberList)];
        let mut preconditions = read.map(|key| Precondition::Exact(key, txn_ctx.view.version(&key))).to_vec();
        preconditions.push(Precondition::Members(all_slots(), txn_ctx.view.members_version(&all_slots())));
        Ok(Turned { puts, preconditions })
    }

    /// Replaces the keyring, locked by the same root key. `change` sets further fields of the cluster config.
    pub fn under_the_same(
        txn_ctx: &TxnContext<'_>,
        root: &Root,
        keyring: &Keyring,
        change: impl FnOnce(&mut ClusterConfig),
        drbg: &mut Drbg,
    ) -> Result<Turned, Error> {
        let (newest, _) = newest_header(txn_ctx.view)?.ok_or(InternalError("an open node has no header"))?;
        if newest.header.root != root.number() {
            return Err(UnavailableReason::Contended.into());
        }
        let sealed = keyring.seal(root, &txn_ctx.lineage, drbg.fresh());
        let mut header = ClusterConfig { keyring: sha256(&[&sealed]), ..following(&newest) };
        change(&mut header);
        let read = place(newest.header.number);
        let puts = vec![
            Put { key: RecordKey::only(Table::Keyring), value: sealed },
            Put { key: place(header.number), value: txn_ctx.keyring.sign_header(header).to_bytes() },
        ];
        Ok(Turned { puts, preconditions: vec![Precondition::Exact(read, txn_ctx.view.version(&read))] })
    }

    pub fn write(self, draft: &mut Draft<'_, '_>) {
        self.preconditions.into_iter().for_each(|precondition| draft.also(precondition));
        self.puts.into_iter().for_each(|put| draft.put(put));
    }
}

/// Seals `next` to the public half of every slot, as remembered in the keyring. If the slots hold halves of the root
/// key, all of them get new halves.
pub(crate) fn relocked(
    txn_ctx: &TxnContext<'_>,
    next: &Root,
    keyring: &Keyring,
    slots: &[KeySlot],
    drbg: &mut Drbg,
) -> Result<Vec<KeySlot>, InternalError> {
    let (known, lineage) = (keyring.slots(), &txn_ctx.lineage);
    let same = slots.iter().map(|slot| slot.number).eq(known.iter().map(|slot| slot.number));
    let halves = slots.iter().any(|slot| slot.half).then(|| Halves::of(next, drbg));
    let anew = slots.iter().zip(known).map(|(slot, known)| match &halves {
        None => slot.reseal(&known.public, next, lineage, drbg),
        Some(halves) => slot.reseal_half(&known.public, halves, lineage, drbg),
    });
    let anew = if same { anew.collect::<Option<Vec<_>>>() } else { None };
    anew.ok_or(InternalError("the slots are not those that the keyring remembers"))
}

pub(crate) fn all_slots() -> Collection {
    RecordKey::numbered(Table::Slot, 0).collection()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::custody::key_slot::SlotKind;
    use crate::decide::test_cluster::{TestCluster, given, request};
    use crate::keyring::Keyring;
    use crate::policy::Cluster;
    use crate::secret::Secret32;

    fn root(number: u32) -> Root {
        Root::new(number, Secret32::copy_from(&[number as u8; 32]).unwrap())
    }

    fn rotates(cluster: &mut TestCluster, next: &Root) -> Result<u64, Error> {
        let mut luck = cluster.luck();
        let decision =
            rotate_root(&cluster.txn_ctx(), cluster.permit(Cluster), &given(next), request(1, "rotate"), &mut luck)?;
        cluster.apply(&decision.txn).unwrap();
        Ok(decision.outcome)
    }

    #[test]
    fn the_same_shares_open_another_root_key_and_everything_is_still_read() {
        let mut cluster = TestCluster::founded();
        let (old, slot_kek) = (slots(&cluster.records).unwrap(), cluster.slot_kek(1));
        assert_eq!(rotates(&mut cluster, &root(2)), Ok(2));
        let head = cluster.chain().head().unwrap().header.clone();
        let [slot] = &slots(&cluster.records).unwrap()[..] else { panic!("there is one slot") };
        let opened = slot.unlock(&slot_kek, &cluster.lineage, &head.root_commitment).unwrap();
        assert_eq!((opened.number(), opened.key().expose()), (2, root(2).key().expose()));
        assert!(
            old[0].unlock(&slot_kek, &cluster.lineage, &head.root_commitment).is_none(),
            "a copy holds the old one"
        );
        let sealed = cluster.records.record(&RecordKey::only(Table::Keyring)).unwrap().value;
        let keyring = Keyring::open(&opened, &cluster.lineage, &sealed).unwrap();
        let numbers = |keyring: &Keyring| [keyring.term().0, keyring.txn_key().number, keyring.audit_tag(b"x").0];
        assert_eq!(numbers(&keyring), numbers(&cluster.keyring).map(|number| number + 1));
        assert_eq!(keyring.txn_key(), head.txn_key);
        let wrapping_keys = keyring.buckets_record();
        let record = cluster.records.record(&wrapping_keys).unwrap();
        assert!(
            keyring.open_record(&cluster.lineage, &wrapping_keys, &record.value).is_ok(),
            "sealed under the term before"
        );
        cluster.keyring = keyring;
        assert_eq!(rotates(&mut cluster, &root(3)), Ok(3));
    }

    #[test]
    fn of_two_at_once_one_is_accepted() {
        let mut cluster = TestCluster::founded();
        let mut luck = cluster.luck();
        let next = given(&root(2));
        let one =
            rotate_root(&cluster.txn_ctx(), cluster.permit(Cluster), &next, TxnMetadata::default(), &mut luck).unwrap();
        assert_eq!(rotates(&mut cluster, &root(2)), Ok(2));
        assert!(cluster.apply(&one.txn).is_err());
        assert_eq!(rotates(&mut cluster, &root(2)), Err(UnavailableReason::Contended.into()), "that number is taken");
    }

    #[test]
    fn a_root_key_that_somebody_has_who_left_does_not_come() {
        let mut cluster = TestCluster::founded();
        let next = Next { root: root(2), holders: BTreeSet::from([NodeId(1), NodeId(4)]) };
        let mut luck = cluster.luck();
        let decided =
            rotate_root(&cluster.txn_ctx(), cluster.permit(Cluster), &next, TxnMetadata::default(), &mut luck);
        assert_eq!(decided.map(|decision| decision.outcome), Err(UnavailableReason::Contended.into()));
    }

    #[test]
    fn nothing_is_sealed_to_a_slot_that_somebody_has_swapped() {
        let mut cluster = TestCluster::founded();
        let (mut luck, file) = (cluster.luck(), Secret32::copy_from(&[5; 32]).unwrap());
        let slot_kek = crate::custody::key_slot::SlotKek::static_key(file);
        let theirs = KeySlot::make(1, SlotKind::Static, &slot_kek, &root(1), &cluster.lineage, &mut luck);
        cluster.put_open(theirs.key(), theirs.to_bytes());
        assert!(matches!(rotates(&mut cluster, &root(2)), Err(Error::Internal(_))));
        let added = KeySlot::make(2, SlotKind::Static, &slot_kek, &root(1), &cluster.lineage, &mut luck);
        let mut cluster = TestCluster::founded();
        cluster.put_open(added.key(), added.to_bytes());
        assert!(matches!(rotates(&mut cluster, &root(2)), Err(Error::Internal(_))), "an inserted slot");
    }
}
