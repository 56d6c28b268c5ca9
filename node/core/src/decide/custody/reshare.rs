//! Resharing. New shares are dealt, verified and agreed to while the old shares still unseal the cluster. One transaction then
//! replaces all old shares with the new shares.

mod unproven;

pub use unproven::{
    UnprovenSharesRequest, check_can_finish_with_unproven_shares, finish_resharing_with_unproven_shares,
};

use super::init::{DealtSharing, SharingPlan, check_spare_shares};
use super::root_key::{KeyringUpdate, NextRootKey, read_slots, slots_collection};
use super::slots::next_slot_number;
use super::verify_share::read_share_status;
use crate::cluster::config::ClusterConfig;
use crate::cluster::member_list::{CustodianKeys, Custodians, ShareHolder, SignedGenesis};
use crate::codec::Canonical;
use crate::crypto::sha256;
use crate::custody::consent::{self, Consent, ConsentArrival};
use crate::custody::key_slot::{KeySlot, RootKey, SlotKind};
use crate::custody::resharing::{PendingResharing, RESHARING_MS, Resharing, SignedResharing};
use crate::custody::share_verification::ShareVerification;
use crate::decide::draft::{TxnDraft, build_background_txn};
use crate::decide::roles::has_role;
use crate::decide::{DealtShare, Decision, TxnContext, TxnMetadata, newest_config};
use crate::drbg::Drbg;
use crate::encrypted_records::read_clear;
use crate::error::{Error, InternalError, InvalidRequest, ShareRefusalReason};
use crate::keyring::{Keyring, SlotPublic};
use crate::name::{Digest, Identity};
use crate::policy::{BeginResharing, ConsentToResharing, Permit, RoleBinding, RoleKind, RoleSet};
use crate::record::{RecordKey, RecordView, Table};
use crate::secret::Secret32;
use crate::time::UnixMs;
use crate::txn::{Precondition, Put, Txn};
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReshareRequest {
    /// The new threshold, or 0 to keep the current threshold.
    pub threshold: u8,
    /// The new holders, in the order of their share indices. An empty list keeps the current holders.
    pub custodians: Vec<CustodianKeys>,
    /// True to allow fewer spare shares than `SPARES_MIN`.
    pub allow_few_spares: bool,
}

pub struct BegunResharing {
    pub pending: PendingResharing,
    /// The new shares, sorted by index. They are not stored anywhere.
    pub shares: Vec<DealtShare>,
}

/// Deals new shares. Replaces an unfinished resharing of the same administrator.
///
/// # Errors
/// `FailedPrecondition` while a resharing of another administrator is in progress; `BadRequest`, `TooMany`.
pub fn begin_resharing(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<BeginResharing>,
    req: &ReshareRequest,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<BegunResharing>, Error> {
    let before = read_custodians(txn_ctx.view)?;
    check_no_resharing_by_another_admin(txn_ctx, permit.caller().identity()?)?;
    let (signed_genesis, _): (SignedGenesis, _) = read_clear(txn_ctx.view, &RecordKey::singleton(Table::Genesis))?
        .ok_or(InternalError("an open node has no genesis"))?;
    let (newest, _) = newest_config(txn_ctx.view)?.ok_or(InternalError("an open node has no cluster config"))?;

    let holders = if req.custodians.is_empty() {
        &holder_keys_if_all_still_custodians(txn_ctx.view, &before)?
    } else {
        &req.custodians
    };
    let threshold = if req.threshold == 0 { before.threshold } else { req.threshold };
    let same = threshold == before.threshold && holders.len() == before.holders.len();
    check_spare_shares(threshold, holders.len(), req.allow_few_spares || same)?;

    let sharing = SharingPlan {
        cluster: &signed_genesis.genesis.cluster,
        region: &before.region,
        epoch: before
            .epoch
            .checked_add(1)
            .ok_or(InvalidRequest::TooMany("cannot deal new shares: the share epoch has reached its maximum"))?,
        threshold,
        custodians: holders,
        slot: next_slot_number(txn_ctx.view)?,
    };

    // Lock a random placeholder instead of the real root key: the record is readable on every disk, and the custodians
    // have not agreed to these shares yet.
    let placeholder_root = RootKey::new(newest.config.root, Secret32::from_fresh(drbg.fresh()));
    let DealtSharing { slot, custodians: next, shares } =
        sharing.create_slot_and_deal_shares(&placeholder_root, txn_ctx.lineage, drbg)?;

    // Compute the deadline from the display time, because cluster time advances only once a minute. The precision matters because
    // transcripts use `expires` to work out when the shares were dealt.
    let expires = txn_ctx.display_time().max(txn_ctx.now).plus_ms(RESHARING_MS);
    let opener = permit.caller().identity()?.clone();
    let lineage = txn_ctx.lineage;
    let generation = newest.config.generation;
    let resharing = Resharing { lineage, generation, next, slot, expires, opener };
    let signed = SignedResharing { resharing, custodians: before, consents: Vec::new() };
    let pending = PendingResharing { signed, proven: Vec::new(), proven_at: Vec::new(), agreed_at: Vec::new() };

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    draft.require_unchanged(&RecordKey::singleton(Table::Custodians));
    for keys in holders {
        draft.require_unchanged(&RoleBinding::record_key(&keys.identity));
    }
    draft.add_precondition(Precondition::Members(
        slots_collection(),
        txn_ctx.view.collection_version(&slots_collection()),
    ));
    draft.put_clear(RecordKey::singleton(Table::Resharing), &pending);

    Ok(draft.finish_into_decision(metadata, &[], BegunResharing { pending, shares }, drbg))
}

/// Refuses to replace another administrator's resharing, which custodians may already have signed. Replacing it is allowed if that
/// administrator has lost the role. Only one resharing can be in progress, because two could end with different holders.
fn check_no_resharing_by_another_admin(txn_ctx: &TxnContext<'_>, caller: &Identity) -> Result<(), Error> {
    let Some(found) = pending_resharing(txn_ctx)? else { return Ok(()) };
    let opener = &found.resharing().opener;
    let is_administrator = has_role(txn_ctx.view, opener, RoleKind::Administrator)?;

    if is_administrator && opener != caller {
        Err(InvalidRequest::FailedPrecondition(RESHARING_BY_ANOTHER_ADMIN).into())
    } else {
        Ok(())
    }
}

const RESHARING_BY_ANOTHER_ADMIN: &str = "another administrator has dealt new shares (`claviger operator resharing` \
     says who); ask that person to replace the shares, wait until the shares expire, or remove that person's role";

const HOLDER_WITHOUT_ROLE: &str = "a person who holds a share no longer has the custodian's role: name the holders of the new \
                            shares with `claviger operator rekey`";

/// The current holders. Refuses if one of them has lost the custodian role.
fn holder_keys_if_all_still_custodians(
    view: &dyn RecordView,
    before: &Custodians,
) -> Result<Vec<CustodianKeys>, Error> {
    for ShareHolder { keys, .. } in &before.holders {
        if !has_role(view, &keys.identity, RoleKind::Custodian)? {
            return Err(InvalidRequest::FailedPrecondition(HOLDER_WITHOUT_ROLE).into());
        }
    }
    Ok(before.holders.iter().map(|holder| holder.keys.clone()).collect())
}

/// A custodian's signature with the new share, with the old one, or both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgreeRequest {
    /// Digest of the resharing.
    pub resharing: Digest,
    /// Signed with the new share, to prove that the custodian has it.
    pub proven: Option<Consent>,
    /// Signed with the old share: the custodian agrees to the resharing.
    pub consent: Option<Consent>,
}

/// Adds a custodian's signatures. A repeated signature counts once and does not write the resharing record again, so
/// that it cannot conflict with other custodians' calls. The outcome is the state of the resharing.
///
/// # Errors
/// `NoCeremony` if the resharing is no longer in progress. If a signature is refused, the error says why.
pub fn add_resharing_proof_or_consent(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<ConsentToResharing>,
    req: &AgreeRequest,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<PendingResharing>, Error> {
    let found = pending_resharing(txn_ctx)?.filter(|one| one.resharing().digest() == req.resharing);
    let found = found.ok_or(InvalidRequest::NoCeremony)?;

    let PendingResharing { mut signed, mut proven, mut proven_at, mut agreed_at } = found.clone();
    let bearer = permit.caller().identity()?;
    let arrival = |given: &Consent| ConsentArrival { index: given.index, time: txn_ctx.display_time() };
    if let Some(given) = &req.proven
        && consent::verify_and_add_if_new(&req.resharing, &signed.resharing.next, &mut proven, bearer, given.clone())?
    {
        proven_at.push(arrival(given));
    }

    if let Some(given) = &req.consent {
        if !permit.is_held_by_custodian() {
            return Err(consent::build_share_refusal(
                &signed.custodians.holders,
                given.index,
                bearer,
                ShareRefusalReason::NotACustodian,
            )
            .into());
        }
        if consent::verify_and_add_if_new(
            &req.resharing,
            &signed.custodians,
            &mut signed.consents,
            bearer,
            given.clone(),
        )? {
            agreed_at.push(arrival(given));
        }
    }

    let pending = PendingResharing { signed, proven, proven_at, agreed_at };
    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    if pending != found {
        draft.put_clear(RecordKey::singleton(Table::Resharing), &pending);
    }
    Ok(draft.finish_into_decision(metadata, &[], pending, drbg))
}

/// Returns the resharing in progress. Ignores a resharing that has expired or belongs to another generation.
pub fn pending_resharing(txn_ctx: &TxnContext<'_>) -> Result<Option<PendingResharing>, InternalError> {
    Ok(pending_or_agreed_resharing(txn_ctx)?.filter(|found| txn_ctx.now < found.resharing().expires))
}

/// Like [`pending_resharing`], but also returns an expired resharing if enough old holders agreed to it. Such a resharing still
/// matters, because those holders may have destroyed their old shares.
pub fn pending_or_agreed_resharing(txn_ctx: &TxnContext<'_>) -> Result<Option<PendingResharing>, InternalError> {
    let Some((found, _)) = read_clear::<PendingResharing>(txn_ctx.view, &RecordKey::singleton(Table::Resharing))?
    else {
        return Ok(None);
    };

    let generation = newest_config(txn_ctx.view)?.map(|(newest, _)| newest.config.generation);
    let Resharing { expires, generation: resharing_generation, .. } = found.resharing();
    // `expires` is 0 if a new holder has lost the custodian role since the shares were dealt.
    let counts = *expires > UnixMs(0) && (txn_ctx.now < *expires || found.signed.has_enough_consents());
    let counts = counts && generation == Some(*resharing_generation);
    Ok(counts.then_some(found))
}

/// Replaces the old shares with the new ones, and rotates the root key. Returns None until all new shares are verified and enough
/// old holders agree.
///
/// # Errors
/// As for `rotate_root`.
pub fn finish_resharing_if_complete(
    txn_ctx: &TxnContext<'_>,
    next: &NextRootKey,
    drbg: &mut Drbg,
) -> Result<Option<Txn>, Error> {
    let Some(found) = pending_resharing(txn_ctx)?.filter(PendingResharing::has_all_proofs_and_enough_consents) else {
        return Ok(None);
    };

    let ShareSwap { update: KeyringUpdate { puts, preconditions }, deletes } =
        ShareSwap::new(txn_ctx, found, next, drbg)?;
    Ok(Some(build_background_txn(txn_ctx, preconditions, puts, deletes, drbg)))
}

/// The writes that replace the old shares by the new ones.
struct ShareSwap {
    update: KeyringUpdate,
    deletes: Vec<RecordKey>,
}

impl ShareSwap {
    /// Builds the writes. After the swap, the new shares unlock the root key `next`.
    fn new(
        txn_ctx: &TxnContext<'_>,
        found: PendingResharing,
        next: &NextRootKey,
        drbg: &mut Drbg,
    ) -> Result<ShareSwap, Error> {
        let PendingResharing { signed, proven_at, .. } = found;
        let before = signed.custodians.clone();
        let after = signed.resharing.next.clone();

        let SlotsAfterSwap { keyring, slots, removed } = SlotsAfterSwap::new(txn_ctx, &signed.resharing.slot)?;
        let update_config = |config: &mut ClusterConfig| {
            config.custodians = sha256(&[&after.to_bytes()]);
            config.resharing = Some(Box::new(signed));
        };
        let mut update = KeyringUpdate::with_new_root(txn_ctx, next, &keyring, &slots, update_config, drbg)?;
        update.puts.push(Put { key: RecordKey::singleton(Table::Custodians), value: after.to_bytes() });

        let waived = read_share_status(txn_ctx.view)?.proven.allow_unverified_shares;
        let mut proven = ShareVerification { epoch: after.epoch, allow_unverified_shares: waived, shares: Vec::new() };
        for arrival in &proven_at {
            proven = proven.with_shares_proven_at([arrival.index], arrival.time);
        }
        update.puts.push(Put { key: RecordKey::singleton(Table::Proven), value: proven.to_bytes() });

        let mut deletes = removed;
        deletes.push(RecordKey::singleton(Table::Resharing));
        for (key, role_binding) in changed_role_bindings(txn_ctx, &before, &after)? {
            match role_binding {
                Some(role_binding) => update.puts.push(Put { key, value: role_binding.to_bytes() }),
                None => deletes.push(key),
            }
        }

        Ok(ShareSwap { update, deletes })
    }
}

/// The slots after the swap: the slot of the new shares replaces the custodians' old slots.
struct SlotsAfterSwap {
    /// The keyring, updated to hold the public keys of `slots`.
    keyring: Keyring,
    slots: Vec<KeySlot>,
    removed: Vec<RecordKey>,
}

impl SlotsAfterSwap {
    fn new(txn_ctx: &TxnContext<'_>, new: &KeySlot) -> Result<SlotsAfterSwap, Error> {
        let (removed, mut slots): (Vec<KeySlot>, Vec<KeySlot>) =
            read_slots(txn_ctx.view)?.into_iter().partition(|slot| matches!(slot.kind, SlotKind::Custodians { .. }));
        let stays = |known: &&SlotPublic| slots.iter().any(|slot| slot.number == known.number);
        let mut publics: Vec<SlotPublic> = txn_ctx.keyring.slot_public_keys().iter().filter(stays).cloned().collect();

        if slots.iter().any(|slot| slot.number == new.number) {
            return Err(InternalError("another slot already has the number of the new shares' slot").into());
        }
        publics.push(SlotPublic { number: new.number, public: new.public.clone() });
        slots.push(new.clone());

        // Sort, because the new slot does not always have the highest number: an HSM slot may have been added since the shares were dealt.
        publics.sort_by_key(|slot| slot.number);
        slots.sort_by_key(|slot| slot.number);

        let removed = removed.iter().map(KeySlot::record_key).collect();
        Ok(SlotsAfterSwap { keyring: txn_ctx.keyring.with_slots(publics), slots, removed })
    }
}

pub(crate) fn read_custodians(view: &dyn RecordView) -> Result<Custodians, Error> {
    let found = read_clear::<Custodians>(view, &RecordKey::singleton(Table::Custodians))?;
    let no_custodians = InvalidRequest::BadRequest(
        "this cluster has a static slot and no custodians, so this call does not apply to it",
    );
    found.map(|(custodians, _)| custodians).ok_or(no_custodians.into())
}

/// Returns the changed role bindings of old and new holders. None means that the record must be deleted.
fn changed_role_bindings(
    txn_ctx: &TxnContext<'_>,
    before: &Custodians,
    after: &Custodians,
) -> Result<BTreeMap<RecordKey, Option<RoleBinding>>, InternalError> {
    let is_in = |custodians: &Custodians, who: &Identity| custodians.holders.iter().any(|h| h.keys.identity == *who);

    let mut changed = BTreeMap::new();
    let all = before.holders.iter().chain(&after.holders);
    for ShareHolder { keys: CustodianKeys { identity, .. }, .. } in all {
        let key = RoleBinding::record_key(identity);
        let holds = is_in(after, identity);
        let found = read_clear::<RoleBinding>(txn_ctx.view, &key)?.map(|(role_binding, _)| role_binding.roles);
        let had = found.unwrap_or_default();
        let roles: RoleSet = if holds { had.with(RoleKind::Custodian) } else { had.without(RoleKind::Custodian) };

        if roles != had {
            let role_binding = RoleBinding { identity: identity.clone(), roles };
            changed.insert(key, (!roles.is_empty()).then_some(role_binding));
        }
    }
    Ok(changed)
}

#[cfg(test)]
pub(crate) mod tests;
