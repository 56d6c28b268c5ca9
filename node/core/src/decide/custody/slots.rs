//! Adds and removes HSM slots, which exist in addition to the custodians' slot. After a seal-all, re-arms the HSM slots once
//! custodians have unsealed the cluster.

use super::root_key::{
    KeyringUpdate, NextRootKey, check_room_for_optional_rotation, read_slots, reseal_slots_for_new_root,
    slots_collection,
};
use super::seal::{config_record_key, newest_config, unchanged_successor_config};
use crate::cluster::config::ClusterConfig;
use crate::cluster::member_list::MemberList;
use crate::codec::Canonical;
use crate::custody::key_slot::{KeySlot, RootKey, SLOTS_MAX, SlotKind, slots_digest};
use crate::custody::resharing::PendingResharing;
use crate::decide::draft::{TxnDraft, build_background_txn};
use crate::decide::members::read_member_list;
use crate::decide::{Decision, TxnContext, TxnMetadata};
use crate::drbg::Drbg;
use crate::encrypted_records::read_clear;
use crate::error::{Error, InternalError, InvalidRequest, UnavailableReason};
use crate::keyring::SlotPublic;
use crate::mutation;
use crate::name::NodeId;
use crate::policy::{AddSlot, Permit, RemoveSlot, RequireSlots};
use crate::record::{RecordKey, RecordView, Table};
use crate::txn::{Precondition, Put, Txn};
use std::collections::BTreeSet;

/// Returns the next free slot number. The result also differs from the slot number of the last resharing. Each share file names its
/// slot, so a holder of two share files can tell them apart.
///
/// # Errors
/// `TooMany`.
pub fn next_slot_number(view: &dyn RecordView) -> Result<u32, Error> {
    let slots = read_slots(view)?;
    if slots.len() >= SLOTS_MAX {
        return Err(InvalidRequest::TooMany(
            "there are too many slots; a cluster can have up to 16, so remove one first",
        )
        .into());
    }

    let dealt = read_clear::<PendingResharing>(view, &RecordKey::singleton(Table::Resharing))?;
    let last = slots.last().map_or(0, |slot| slot.number).max(dealt.map_or(0, |(one, _)| one.resharing().slot.number));
    last.checked_add(1).ok_or(
        InvalidRequest::TooMany("there are too many slots; a cluster can have up to 16, so remove one first").into(),
    )
}

/// If unsealing needs both custodians and an HSM, at least this many nodes must have HSM slots. If the last HSM were lost, the
/// cluster could never be unsealed again.
const HSM_NODES_MIN: usize = 2;

/// Number of members with HSM slots.
fn count_hsm_nodes(slots: &[KeySlot], member_list: &MemberList) -> usize {
    let present = member_list.voters_and_learners();
    let hsm_node = |slot: &KeySlot| match slot.kind {
        SlotKind::Hsm { node, .. } => present.contains(&node).then_some(node),
        SlotKind::Custodians { .. } | SlotKind::Static => None,
    };
    slots.iter().filter_map(hsm_node).collect::<BTreeSet<NodeId>>().len()
}

/// Refuses to remove slots if too few HSMs would remain for unsealing. `all` lists the current slots, and `remaining` those that stay.
pub(crate) fn check_enough_hsms_remain(
    all: &[KeySlot],
    remaining: &[KeySlot],
    member_list: &MemberList,
) -> Result<(), InvalidRequest> {
    let before = count_hsm_nodes(all, member_list);
    let after = count_hsm_nodes(remaining, member_list);
    let too_few = requires_custodians_and_hsm(remaining) && after < HSM_NODES_MIN && after < before;
    if too_few { Err(InvalidRequest::LastHsm) } else { Ok(()) }
}

/// True if two nodes have separate HSMs: each node's HSM unlocks a slot of that node, and no slot of the other node. An HSM that
/// two nodes share counts as one. `unlocked` lists, for each node, the numbers of the slots that its HSM unlocks.
pub fn has_two_separate_hsms(slots: &[KeySlot], unlocked: &[(NodeId, Vec<u32>)]) -> bool {
    let unlocks_slot_of = |numbers: &[u32], owner: NodeId| {
        let theirs = |slot: &&KeySlot| matches!(slot.kind, SlotKind::Hsm { node, .. } if node == owner);
        slots.iter().filter(theirs).any(|slot| numbers.contains(&slot.number))
    };
    let working: Vec<_> = unlocked.iter().filter(|(node, numbers)| unlocks_slot_of(numbers, *node)).collect();

    working.iter().any(|(one, of_one)| {
        working.iter().any(|(other, of_other)| !unlocks_slot_of(of_one, *other) && !unlocks_slot_of(of_other, *one))
    })
}

/// True if unsealing needs custodians and an HSM together, false if either is enough.
pub fn requires_custodians_and_hsm(slots: &[KeySlot]) -> bool {
    slots.iter().any(|slot| slot.holds_half)
}

/// Adds a slot that an HSM locks, with the current root key. The outcome is its number.
///
/// # Errors
/// `Contended` if slots or root key have changed since the slot was made; `TooMany`.
pub fn add_hsm_slot(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<AddSlot>,
    slot: &KeySlot,
    root: &RootKey,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<u64>, Error> {
    if slot.root != root.number() || slot.number != next_slot_number(txn_ctx.view)? {
        return Err(UnavailableReason::Contended.into());
    }

    let mut all = read_slots(txn_ctx.view)?;
    let mut known = txn_ctx.keyring.slot_public_keys().to_vec();
    if all.len() >= SLOTS_MAX - 1 {
        // Keep one slot free, because a resharing adds its new slot while the old slots still exist.
        return Err(InvalidRequest::TooMany(
            "there are too many slots; a cluster can have up to 15, plus one for new shares, so remove one first",
        )
        .into());
    }

    known.push(SlotPublic { number: slot.number, public: slot.public.clone() });
    all.push(slot.clone());
    let keyring = txn_ctx.keyring.with_slots(known);
    let mut changed = vec![slot.clone()];

    if requires_custodians_and_hsm(&all) {
        // The new slot needs a half of the root key. The node does not keep the existing halves, so all slots get new halves.
        all = reseal_slots_for_new_root(txn_ctx, root, &keyring, &all, drbg)?;
        changed.clone_from(&all);
    }

    let update_config = |config: &mut ClusterConfig| config.slots = slots_digest(&all);
    let update = KeyringUpdate::with_same_root(txn_ctx, root, &keyring, update_config, drbg)?;

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    update.write_to_draft(&mut draft);
    draft.add_precondition(Precondition::Members(
        slots_collection(),
        txn_ctx.view.collection_version(&slots_collection()),
    ));
    draft.require_unchanged(&RecordKey::singleton(Table::Resharing));
    for slot in &changed {
        draft.put_clear(slot.record_key(), slot);
    }

    Ok(draft.finish_with_number_outcome(metadata, slot.number.into(), drbg))
}

/// Returns slot `number`, if it is locked by the HSM of `node`.
///
/// # Errors
/// `NotFound`; `BadRequest` if the slot belongs to the custodians or to another node.
pub fn find_hsm_slot(view: &dyn RecordView, number: u32, node: NodeId) -> Result<KeySlot, Error> {
    let slot = read_slots(view)?.into_iter().find(|slot| slot.number == number).ok_or(InvalidRequest::NotFound)?;
    match slot.kind {
        SlotKind::Hsm { node: owner, .. } if owner == node => Ok(slot),
        SlotKind::Hsm { .. } => {
            Err(InvalidRequest::BadRequest("this slot belongs to another node's HSM; send the call to that node")
                .into())
        }
        SlotKind::Custodians { .. } | SlotKind::Static => {
            Err(InvalidRequest::BadRequest("this is not an HSM slot; to replace the custodians' slot, deal new shares")
                .into())
        }
    }
}

/// Removes an HSM slot of the given node. Also rotates the root key, because the HSM may have unlocked the current root key. The
/// outcome is the slot's number.
///
/// # Errors
/// `NotFound`; `BadRequest` for the custodians' slot; `LastHsm` if too few HSMs would be left; any error of `rotate_root`.
pub fn remove_hsm_slot_and_rotate_root(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<RemoveSlot>,
    number: u32,
    node: NodeId,
    next: &NextRootKey,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<u64>, Error> {
    let all = read_slots(txn_ctx.view)?;
    let removed = find_hsm_slot(txn_ctx.view, number, node)?;
    let remaining: Vec<KeySlot> = all.iter().filter(|slot| slot.number != number).cloned().collect();
    check_enough_hsms_remain(&all, &remaining, &read_member_list(txn_ctx.view)?)?;

    let known = txn_ctx.keyring.slot_public_keys().iter().filter(|slot| slot.number != number).cloned().collect();
    let update =
        KeyringUpdate::with_new_root(txn_ctx, next, &txn_ctx.keyring.with_slots(known), &remaining, |_| {}, drbg)?;

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    update.write_to_draft(&mut draft);
    draft.delete(removed.record_key());
    Ok(draft.finish_with_number_outcome(metadata, number.into(), drbg))
}

/// Sets whether unsealing needs custodians and an HSM together, or only one of them. Also rotates the root key, because old copies
/// of the slots still unlock the old root key under the old setting. The outcome is the number of the new root key.
///
/// # Errors
/// `BadRequest` without custodians; `LastHsm` with too few HSMs; as for `rotate_root`.
pub fn set_custodians_and_hsm_required(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<RequireSlots>,
    both: bool,
    next: &NextRootKey,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<u64>, Error> {
    let mut slots = read_slots(txn_ctx.view)?;
    if slots.iter().any(|slot| slot.kind == SlotKind::Static) {
        return Err(InvalidRequest::BadRequest(
            "this cluster has a static slot and no custodians, so this call does not apply to it",
        )
        .into());
    }
    check_room_for_optional_rotation(txn_ctx)?;

    for slot in &mut slots {
        slot.holds_half = both;
    }
    if both && count_hsm_nodes(&slots, &read_member_list(txn_ctx.view)?) < HSM_NODES_MIN {
        return Err(InvalidRequest::LastHsm.into());
    }

    let update = KeyringUpdate::with_new_root(txn_ctx, next, txn_ctx.keyring, &slots, |_| {}, drbg)?;
    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    update.write_to_draft(&mut draft);
    Ok(draft.finish_with_number_outcome(metadata, next.root.number().into(), drbg))
}

/// Lets HSMs unseal nodes again after a seal-all. Returns None if all slots are already armed. This cannot bypass the custodians:
/// only an unsealed node can sign this transaction, and after a seal-all only custodians can unseal the first node.
pub fn rearm_hsm_slots_after_seal_all(txn_ctx: &TxnContext<'_>, drbg: &mut Drbg) -> Result<Option<Txn>, Error> {
    let (newest, _) = newest_config(txn_ctx.view)?.ok_or(InternalError("an open node has no cluster config"))?;

    let mut all = read_slots(txn_ctx.view)?;
    let mut puts = Vec::new();
    for slot in &mut all {
        if let Some(armed) = slot.rearmed_for_seal_epoch(newest.config.seal_epoch) {
            puts.push(Put { key: armed.record_key(), value: armed.to_bytes() });
            *slot = armed;
        }
    }

    if puts.is_empty() {
        return Ok(None);
    }

    let config = ClusterConfig { slots: slots_digest(&all), ..unchanged_successor_config(&newest) };
    puts.push(Put { key: config_record_key(config.number), value: txn_ctx.keyring.sign_config(config).to_bytes() });

    let before = config_record_key(newest.config.number);
    let preconditions = vec![
        Precondition::Members(slots_collection(), txn_ctx.view.collection_version(&slots_collection())),
        Precondition::Exact(before, txn_ctx.view.version(&before)),
    ];
    Ok(Some(build_background_txn(txn_ctx, preconditions, puts, Vec::new(), drbg)))
}

/// True if a seal-all has disarmed HSM slots.
pub fn has_hsm_slots_disarmed_by_seal_all(view: &dyn RecordView) -> Result<bool, InternalError> {
    let Some((newest, _)) = newest_config(view)? else { return Ok(false) };
    Ok(read_slots(view)?.iter().any(|slot| slot.rearmed_for_seal_epoch(newest.config.seal_epoch).is_some()))
}

/// Returns the slots with which an HSM may now unseal a node without custodians. This node's slots come first.
pub fn hsm_slots_allowed_to_unseal(view: &dyn RecordView, own: NodeId) -> Result<Vec<KeySlot>, InternalError> {
    let now = newest_config(view)?.map(|(newest, _)| newest.config.seal_epoch);
    let armed =
        |slot: &KeySlot, seal_epoch| !slot.holds_half && (Some(seal_epoch) == now || mutation!(SealAllForgotten));
    Ok(filter_hsm_slots_own_first(read_slots(view)?, own, armed))
}

/// Returns the HSM slots that unsealing needs in addition to the custodians' shares. This node's slots come first. The list is
/// empty if shares are enough.
pub fn hsm_slots_holding_half_of_root(slots: Vec<KeySlot>, own: NodeId) -> Vec<KeySlot> {
    filter_hsm_slots_own_first(slots, own, |slot, _| slot.holds_half)
}

/// Returns the HSM slots that `wanted` accepts, with this node's slots first. `wanted` gets each slot and the slot's seal epoch.
fn filter_hsm_slots_own_first(
    mut slots: Vec<KeySlot>,
    own: NodeId,
    wanted: impl Fn(&KeySlot, u64) -> bool,
) -> Vec<KeySlot> {
    slots.retain(|slot| match slot.kind {
        SlotKind::Hsm { seal_epoch, .. } => wanted(slot, seal_epoch),
        SlotKind::Custodians { .. } | SlotKind::Static => false,
    });
    slots.sort_by_key(|slot| !matches!(slot.kind, SlotKind::Hsm { node, .. } if node == own));
    slots
}

#[cfg(test)]
mod tests;
