//! The slots that lock the root key, and rotation of the root key. Rotation needs no custodians, because it seals the new root key
//! to each slot's public key.

use super::seal::{config_record_key, newest_config, unchanged_successor_config};
use crate::cluster::config::ClusterConfig;
use crate::codec::Canonical;
use crate::crypto::sha256;
use crate::custody::key_slot::{KeySlot, RootKey, RootKeyHalves, SLOTS_MAX, slots_digest};
use crate::decide::draft::TxnDraft;
use crate::decide::members::read_member_list;
use crate::decide::{Decision, TxnContext, TxnMetadata};
use crate::drbg::Drbg;
use crate::encrypted_records::undecodable_record_error;
use crate::error::{Error, InternalError, InvalidRequest, UnavailableReason};
use crate::keyring::Keyring;
use crate::name::NodeId;
use crate::policy::{Permit, RotateRoot};
use crate::record::{Collection, RecordKey, RecordView, Table};
use crate::txn::{Precondition, Put};
use std::collections::BTreeSet;

/// The next root key.
pub struct NextRootKey {
    pub root: RootKey,
    /// Nodes that have or may have received the key. The rotation fails if one of them is no longer a member, because a node that
    /// left must not have the new key.
    pub holders: BTreeSet<NodeId>,
}

/// Every slot, in order of number.
pub fn read_slots(view: &dyn RecordView) -> Result<Vec<KeySlot>, InternalError> {
    let records = view.scan_collection(&slots_collection(), None, SLOTS_MAX);
    let read = records.iter().map(|(_, record)| KeySlot::from_bytes(&record.value)).collect::<Result<_, _>>();
    read.map_err(undecodable_record_error)
}

/// Replaces the root key with `next`, and seals the new key to every slot. The transaction key, the audit key and the barrier term
/// change too, because a holder of the old root key could read the keyring. Users' keys and ciphertexts do not change. The outcome
/// is the number of the new root key.
///
/// # Errors
/// `Contended` if another rotation came first, or if a node that has `next` was retired; `TooMany`; an internal error
/// if the slots differ from those in the keyring.
pub fn rotate_root(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<RotateRoot>,
    next: &NextRootKey,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<u64>, Error> {
    check_room_for_optional_rotation(txn_ctx)?;
    let update =
        KeyringUpdate::with_new_root(txn_ctx, next, txn_ctx.keyring, &read_slots(txn_ctx.view)?, |_| {}, drbg)?;

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    update.write_to_draft(&mut draft);
    Ok(draft.finish_with_number_outcome(metadata, next.root.number().into(), drbg))
}

/// Refuses a rotation that is not urgent while too many barrier terms are still in use.
pub(crate) fn check_room_for_optional_rotation(txn_ctx: &TxnContext<'_>) -> Result<(), InvalidRequest> {
    if txn_ctx.keyring.has_room_for_optional_term() { Ok(()) } else { Err(InvalidRequest::TooMany(TOO_MANY_TERMS)) }
}

const TOO_MANY_TERMS: &str = "the root key was rotated too many times in a row; wait until the cluster has \
     re-encrypted its records, and try again";

/// The writes that install a new root key or keyring. They include the new cluster config and any resealed slots.
pub(crate) struct KeyringUpdate {
    pub puts: Vec<Put>,
    pub preconditions: Vec<Precondition>,
}

impl KeyringUpdate {
    /// Builds the writes for a new root key. `keyring` must hold the public keys of `slots`. `change` sets further fields of the
    /// cluster config.
    pub fn with_new_root(
        txn_ctx: &TxnContext<'_>,
        NextRootKey { root: next, holders }: &NextRootKey,
        keyring: &Keyring,
        slots: &[KeySlot],
        change: impl FnOnce(&mut ClusterConfig),
        drbg: &mut Drbg,
    ) -> Result<KeyringUpdate, Error> {
        let (newest, _) = newest_config(txn_ctx.view)?.ok_or(InternalError("an open node has no cluster config"))?;
        let holders_are_members = holders.is_subset(&read_member_list(txn_ctx.view)?.voters_and_learners());
        if Some(next.number()) != newest.config.root.checked_add(1) || !holders_are_members {
            return Err(UnavailableReason::Contended.into());
        }
        if !keyring.has_room_for_a_term() {
            return Err(InvalidRequest::TooMany(TOO_MANY_TERMS).into());
        }

        let slots = reseal_slots_for_new_root(txn_ctx, next, keyring, slots, drbg)?;
        let renewed = keyring.with_new_txn_and_audit_keys(drbg).with_new_barrier_term(txn_ctx.now, drbg);
        let sealed = renewed.seal(next, &txn_ctx.lineage, drbg.fresh());

        let mut config = ClusterConfig {
            root: next.number(),
            txn_key: renewed.public_txn_key(),
            root_commitment: next.commitment(&txn_ctx.lineage),
            slots: slots_digest(&slots),
            keyring: sha256(&[&sealed]),
            ..unchanged_successor_config(&newest)
        };
        change(&mut config);

        let mut puts = vec![Put { key: RecordKey::singleton(Table::Keyring), value: sealed }];
        puts.push(Put { key: config_record_key(config.number), value: txn_ctx.keyring.sign_config(config).to_bytes() });
        puts.extend(slots.iter().map(|slot| Put { key: slot.record_key(), value: slot.to_bytes() }));

        let read = [config_record_key(newest.config.number), RecordKey::singleton(Table::MemberList)];
        let mut preconditions = read.map(|key| Precondition::Exact(key, txn_ctx.view.version(&key))).to_vec();
        preconditions
            .push(Precondition::Members(slots_collection(), txn_ctx.view.collection_version(&slots_collection())));
        Ok(KeyringUpdate { puts, preconditions })
    }

    /// Replaces the keyring, and keeps the current root key. `change` sets further fields of the cluster config.
    pub fn with_same_root(
        txn_ctx: &TxnContext<'_>,
        root: &RootKey,
        keyring: &Keyring,
        change: impl FnOnce(&mut ClusterConfig),
        drbg: &mut Drbg,
    ) -> Result<KeyringUpdate, Error> {
        let (newest, _) = newest_config(txn_ctx.view)?.ok_or(InternalError("an open node has no cluster config"))?;
        if newest.config.root != root.number() {
            return Err(UnavailableReason::Contended.into());
        }

        let sealed = keyring.seal(root, &txn_ctx.lineage, drbg.fresh());
        let mut config = ClusterConfig { keyring: sha256(&[&sealed]), ..unchanged_successor_config(&newest) };
        change(&mut config);

        let read = config_record_key(newest.config.number);
        let puts = vec![
            Put { key: RecordKey::singleton(Table::Keyring), value: sealed },
            Put { key: config_record_key(config.number), value: txn_ctx.keyring.sign_config(config).to_bytes() },
        ];
        Ok(KeyringUpdate { puts, preconditions: vec![Precondition::Exact(read, txn_ctx.view.version(&read))] })
    }

    pub fn write_to_draft(self, draft: &mut TxnDraft<'_, '_>) {
        for precondition in self.preconditions {
            draft.add_precondition(precondition);
        }
        for put in self.puts {
            draft.put_encoded_clear(put);
        }
    }
}

/// Seals the root key `next` to every slot, using the slots' public keys from the keyring. If the slots hold halves of the root key,
/// all slots get new halves.
pub(crate) fn reseal_slots_for_new_root(
    txn_ctx: &TxnContext<'_>,
    next: &RootKey,
    keyring: &Keyring,
    slots: &[KeySlot],
    drbg: &mut Drbg,
) -> Result<Vec<KeySlot>, InternalError> {
    let known = keyring.slot_public_keys();
    let lineage = &txn_ctx.lineage;
    let same = slots.iter().map(|slot| slot.number).eq(known.iter().map(|slot| slot.number));

    let halves = slots.iter().any(|slot| slot.holds_half).then(|| RootKeyHalves::split(next, drbg));
    let resealed = slots.iter().zip(known).map(|(slot, known)| match &halves {
        None => slot.resealed_with_new_root(&known.public, next, lineage, drbg),
        Some(halves) => slot.resealed_with_half_of_root(&known.public, halves, lineage, drbg),
    });
    let resealed = if same { resealed.collect::<Option<Vec<_>>>() } else { None };
    resealed.ok_or(InternalError("the stored slots do not match the keyring"))
}

pub(crate) fn slots_collection() -> Collection {
    RecordKey::from_number(Table::Slot, 0).collection()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::custody::key_slot::SlotKind;
    use crate::decide::test_cluster::{TestCluster, metadata_with_idempotency_key, next_root_on_node_1};
    use crate::keyring::Keyring;
    use crate::policy::Cluster;
    use crate::secret::Secret32;

    fn test_root(number: u32) -> RootKey {
        RootKey::new(number, Secret32::copy_from(&[number as u8; 32]).unwrap())
    }

    fn apply_root_rotation(cluster: &mut TestCluster, next: &RootKey) -> Result<u64, Error> {
        let mut drbg = cluster.fork_drbg();
        let decision = rotate_root(
            &cluster.txn_ctx(),
            cluster.admin_permit(Cluster),
            &next_root_on_node_1(next),
            metadata_with_idempotency_key(1, "rotate"),
            &mut drbg,
        )?;
        cluster.apply(&decision.txn).unwrap();
        Ok(decision.outcome)
    }

    #[test]
    fn after_root_rotation_old_shares_unlock_and_old_records_open() {
        let mut cluster = TestCluster::new();
        let old = read_slots(&cluster.records).unwrap();
        let slot_kek = cluster.slot_kek_from_three_shares(1);
        assert_eq!(apply_root_rotation(&mut cluster, &test_root(2)), Ok(2));

        let head = cluster.config_chain().newest_config().unwrap().config.clone();
        let [slot] = &read_slots(&cluster.records).unwrap()[..] else { panic!("there is one slot") };
        let opened = slot.unlock_root_key(&slot_kek, &cluster.lineage, &head.root_commitment).unwrap();
        assert_eq!((opened.number(), opened.secret().expose()), (2, test_root(2).secret().expose()));
        assert!(
            old[0].unlock_root_key(&slot_kek, &cluster.lineage, &head.root_commitment).is_none(),
            "a copy holds the old one"
        );

        let sealed = cluster.records.record(&RecordKey::singleton(Table::Keyring)).unwrap().value;
        let keyring = Keyring::open(&opened, &cluster.lineage, &sealed).unwrap();
        let numbers = |keyring: &Keyring| {
            [keyring.current_barrier_term_and_key().0, keyring.public_txn_key().number, keyring.audit_tag(b"x").0]
        };
        assert_eq!(numbers(&keyring), numbers(&cluster.keyring).map(|number| number + 1));
        assert_eq!(keyring.public_txn_key(), head.txn_key);

        let wrapping_keys = keyring.wrapping_keys_record_key();
        let record = cluster.records.record(&wrapping_keys).unwrap();
        assert!(
            keyring.open_record(&cluster.lineage, &wrapping_keys, &record.value).is_ok(),
            "sealed under the term before"
        );

        cluster.keyring = keyring;
        assert_eq!(apply_root_rotation(&mut cluster, &test_root(3)), Ok(3));
    }

    #[test]
    fn only_one_of_two_concurrent_rotations_is_accepted() {
        let mut cluster = TestCluster::new();
        let mut drbg = cluster.fork_drbg();
        let next = next_root_on_node_1(&test_root(2));
        let one =
            rotate_root(&cluster.txn_ctx(), cluster.admin_permit(Cluster), &next, TxnMetadata::default(), &mut drbg)
                .unwrap();
        assert_eq!(apply_root_rotation(&mut cluster, &test_root(2)), Ok(2));
        assert!(cluster.apply(&one.txn).is_err());
        assert_eq!(
            apply_root_rotation(&mut cluster, &test_root(2)),
            Err(UnavailableReason::Contended.into()),
            "that number is taken"
        );
    }

    #[test]
    fn rotation_fails_if_a_non_member_holds_the_next_root_key() {
        let mut cluster = TestCluster::new();
        let next = NextRootKey { root: test_root(2), holders: BTreeSet::from([NodeId(1), NodeId(4)]) };
        let mut drbg = cluster.fork_drbg();
        let decided =
            rotate_root(&cluster.txn_ctx(), cluster.admin_permit(Cluster), &next, TxnMetadata::default(), &mut drbg);
        assert_eq!(decided.map(|decision| decision.outcome), Err(UnavailableReason::Contended.into()));
    }

    #[test]
    fn rotation_fails_if_a_slot_was_swapped_or_inserted() {
        let mut cluster = TestCluster::new();
        let mut drbg = cluster.fork_drbg();
        let file = Secret32::copy_from(&[5; 32]).unwrap();
        let slot_kek = crate::custody::key_slot::SlotKek::from_static_key(file);
        let swapped = KeySlot::generate(1, SlotKind::Static, &slot_kek, &test_root(1), &cluster.lineage, &mut drbg);
        cluster.put_clear(swapped.record_key(), swapped.to_bytes());
        assert!(matches!(apply_root_rotation(&mut cluster, &test_root(2)), Err(Error::Internal(_))));
        let added = KeySlot::generate(2, SlotKind::Static, &slot_kek, &test_root(1), &cluster.lineage, &mut drbg);
        let mut cluster = TestCluster::new();
        cluster.put_clear(added.record_key(), added.to_bytes());
        assert!(
            matches!(apply_root_rotation(&mut cluster, &test_root(2)), Err(Error::Internal(_))),
            "an inserted slot"
        );
    }
}
