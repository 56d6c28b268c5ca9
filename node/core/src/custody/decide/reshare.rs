//! Resharing: new shares are dealt, verified and agreed to while the old ones still unseal the cluster. Then they
//! replace the old ones, all in one transaction.

mod unproven;

pub use unproven::{UnprovenSharesRequest, finish_unproven, may_finish_unproven};

use super::init::{Sharing, enough_spares};
use super::root_key::{Next, Turned, all_slots, slots};
use super::slots::free_slot;
use super::verify_share::shares;
use crate::cluster_config::ClusterConfig;
use crate::codec::Canonical;
use crate::crypto::sha256;
use crate::custody::ceremony::ShareWhy;
use crate::custody::consent::{self, Came, Consent};
use crate::custody::key_slot::{KeySlot, Root, SlotKind};
use crate::custody::resharing::{RESHARING_MS, Resharing, SignedResharing, Underway};
use crate::custody::share_verification::ShareVerification;
use crate::decide::draft::{Draft, unasked};
use crate::decide::roles::has_role;
use crate::decide::{Dealt, Decision, TxnContext, TxnMetadata, newest_header};
use crate::drbg::Drbg;
use crate::error::{Error, InternalError, InvalidRequest};
use crate::keyring::{Keyring, SlotPublic};
use crate::member_list::{CustodianKeys, Custodians, Holder, SignedGenesis};
use crate::name::{Digest, Identity};
use crate::policy::{BeginResharing, ConsentToResharing, Permit, RoleBinding, RoleKind, RoleSet};
use crate::record::{RecordKey, Table, View};
use crate::sealed_records::read_open;
use crate::secret::Secret32;
use crate::time::UnixMs;
use crate::txn::{Precondition, Put, Txn};
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReshareRequest {
    /// 0 for the same threshold as now.
    pub threshold: u8,
    /// In order of index. Empty for the same holders as now.
    pub custodians: Vec<CustodianKeys>,
    /// True to allow fewer spare shares than `SPARES_MIN`.
    pub few_spares: bool,
}

pub struct Reshared {
    pub underway: Underway,
    /// In order of index. They are not stored anywhere.
    pub shares: Vec<Dealt>,
}

/// Deals new shares. Replaces an unfinished resharing of the same administrator.
///
/// # Errors
/// `Unmet` while a resharing of another administrator is under way; `BadRequest`, `TooMany`.
pub fn begin_resharing(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<BeginResharing>,
    req: &ReshareRequest,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<Reshared>, Error> {
    let before = custodians(txn_ctx.view)?;
    nobody_elses(txn_ctx, permit.caller().identity())?;
    let (founding, _): (SignedGenesis, _) = read_open(txn_ctx.view, &RecordKey::only(Table::Genesis))?
        .ok_or(InternalError("an open node has no genesis"))?;
    let (newest, _) = newest_header(txn_ctx.view)?.ok_or(InternalError("an open node has no header"))?;
    let holders = if req.custodians.is_empty() { &same_again(txn_ctx.view, &before)? } else { &req.custodians };
    let threshold = if req.threshold == 0 { before.threshold } else { req.threshold };
    let same = (threshold, holders.len()) == (before.threshold, before.holders.len());
    enough_spares(threshold, holders.len(), req.few_spares || same)?;
    let sharing = Sharing {
        cluster: &founding.genesis.cluster,
        region: &before.region,
        epoch: before.epoch.checked_add(1).ok_or(InvalidRequest::TooMany("share epochs"))?,
        threshold,
        custodians: holders,
        slot: free_slot(txn_ctx.view)?,
    };
    // Lock a random placeholder instead of the real root key: the record is readable on every disk, and the custodians
    // have not agreed to these shares yet.
    let nothing = Root::new(newest.header.root, Secret32::of(drbg.fresh()));
    let (slot, next, shares) = sharing.deal(&nothing, txn_ctx.lineage, drbg)?;
    // Counted from the displayed date, not from cluster time, which advances only once a minute: transcripts show it as
    // the time of dealing.
    let (expires, opener) = (txn_ctx.date().max(txn_ctx.now).plus_ms(RESHARING_MS), permit.caller().identity().clone());
    let (lineage, generation) = (txn_ctx.lineage, newest.header.generation);
    let resharing = Resharing { lineage, generation, next, slot, expires, opener };
    let signed = SignedResharing { resharing, custodians: before, consents: Vec::new() };
    let underway = Underway { signed, proven: Vec::new(), proven_at: Vec::new(), agreed_at: Vec::new() };
    let mut draft = Draft::by(txn_ctx, &permit);
    draft.rely(&RecordKey::only(Table::Custodians));
    holders.iter().for_each(|keys| _ = draft.rely(&RoleBinding::key(&keys.identity)));
    draft.also(Precondition::Members(all_slots(), txn_ctx.view.members_version(&all_slots())));
    draft.put_open(RecordKey::only(Table::Resharing), &underway);
    Ok(draft.finish(metadata, &[], Reshared { underway, shares }, drbg))
}

/// Refuses to replace a resharing of another administrator, which custodians may have signed, unless that person has
/// lost the role. Only one resharing can be under way: two could end with different holders.
fn nobody_elses(txn_ctx: &TxnContext<'_>, own: &Identity) -> Result<(), Error> {
    let Some(found) = underway(txn_ctx)? else { return Ok(()) };
    let opener = &found.resharing().opener;
    let may = has_role(txn_ctx.view, opener, RoleKind::Administrator)?;
    if may && opener != own { Err(InvalidRequest::Unmet(SOMEBODY_ELSES).into()) } else { Ok(()) }
}

const SOMEBODY_ELSES: &str = "another administrator has dealt new shares (`claviger operator resharing` says who): \
                              until these expire, only that person can deal others, unless you take their role away";

const WITHOUT_ROLE: &str = "a person who holds a share no longer has the custodian's role: name the holders of the new \
                            shares with `claviger operator rekey`";

/// The current holders. Refuses if one of them has lost the custodian role.
fn same_again(view: &dyn View, before: &Custodians) -> Result<Vec<CustodianKeys>, Error> {
    for Holder { keys, .. } in &before.holders {
        if !has_role(view, &keys.identity, RoleKind::Custodian)? {
            return Err(InvalidRequest::Unmet(WITHOUT_ROLE).into());
        }
    }
    Ok(before.holders.iter().map(|holder| holder.keys.clone()).collect())
}

/// A custodian's signature with the new share, with the old one, or both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgreeRequest {
    /// Digest of the resharing.
    pub resharing: Digest,
    /// Signed with the new share: the custodian has it.
    pub proven: Option<Consent>,
    /// Signed with the old share: the custodian agrees to the resharing.
    pub consent: Option<Consent>,
}

/// Adds a custodian's signatures. A repeated signature counts once and does not write the resharing record again, so
/// that it cannot conflict with other custodians' calls. The outcome is the state of the resharing.
///
/// # Errors
/// `NoCeremony` if that resharing is not under way any more; the reason if a signature does not count.
pub fn agree_to_resharing(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<ConsentToResharing>,
    req: &AgreeRequest,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<Underway>, Error> {
    let found = underway(txn_ctx)?.filter(|one| one.resharing().digest() == req.resharing);
    let found = found.ok_or(InvalidRequest::NoCeremony)?;
    let Underway { mut signed, mut proven, mut proven_at, mut agreed_at } = found.clone();
    let bearer = permit.caller().identity();
    let came = |given: &Consent| Came { index: given.index, time: txn_ctx.date() };
    if let Some(given) = &req.proven
        && consent::add_once(&req.resharing, &signed.resharing.next, &mut proven, bearer, given.clone())?
    {
        proven_at.push(came(given));
    }
    if let Some(given) = &req.consent {
        if !permit.is_a_custodians() {
            return Err(
                consent::refusal(&signed.custodians.holders, given.index, bearer, ShareWhy::NotACustodian).into()
            );
        }
        if consent::add_once(&req.resharing, &signed.custodians, &mut signed.consents, bearer, given.clone())? {
            agreed_at.push(came(given));
        }
    }
    let underway = Underway { signed, proven, proven_at, agreed_at };
    let mut draft = Draft::by(txn_ctx, &permit);
    if underway != found {
        draft.put_open(RecordKey::only(Table::Resharing), &underway);
    }
    Ok(draft.finish(metadata, &[], underway, drbg))
}

/// The resharing that is under way: not expired, and of this generation.
pub fn underway(txn_ctx: &TxnContext<'_>) -> Result<Option<Underway>, InternalError> {
    Ok(dealt(txn_ctx)?.filter(|found| txn_ctx.now < found.resharing().expires))
}

/// Like [`pending_resharing`], but also returns an expired resharing to which enough old holders agreed: they may have
/// destroyed their old shares.
pub fn dealt(txn_ctx: &TxnContext<'_>) -> Result<Option<Underway>, InternalError> {
    let Some((found, _)) = read_open::<Underway>(txn_ctx.view, &RecordKey::only(Table::Resharing))? else {
        return Ok(None);
    };
    let generation = newest_header(txn_ctx.view)?.map(|(newest, _)| newest.header.generation);
    let Resharing { expires, generation: of, .. } = found.resharing();
    // `expires` is 0 if one of the new holders has lost the role since the shares were dealt.
    let counts = *expires > UnixMs(0) && (txn_ctx.now < *expires || found.signed.is_agreed());
    let counts = counts && generation == Some(*of);
    Ok(Some(found).filter(|_| counts))
}

/// Replaces the old shares by the new ones, and rotates the root key. None until all new shares are verified and enough
/// old holders agree.
///
/// # Errors
/// As for `rotate_root`.
pub fn finish_resharing(txn_ctx: &TxnContext<'_>, next: &Next, drbg: &mut Drbg) -> Result<Option<Txn>, Error> {
    let Some(found) = underway(txn_ctx)?.filter(Underway::is_complete) else { return Ok(None) };
    let Swap { turned: Turned { puts, preconditions }, deletes } = Swap::to(txn_ctx, found, next, drbg)?;
    Ok(Some(unasked(txn_ctx, preconditions, puts, deletes, drbg)))
}

/// The writes that replace the old shares by the new ones.
struct Swap {
    turned: Turned,
    deletes: Vec<RecordKey>,
}

impl Swap {
    /// The new shares unlock `next`.
    fn to(txn_ctx: &TxnContext<'_>, found: Underway, next: &Next, drbg: &mut Drbg) -> Result<Swap, Error> {
        let Underway { signed, proven_at, .. } = found;
        let (before, after) = (signed.custodians.clone(), signed.resharing.next.clone());
        let Slots { keyring, slots, gone } = Slots::with(txn_ctx, &signed.resharing.slot)?;
        let name = |header: &mut ClusterConfig| {
            header.custodians = sha256(&[&after.to_bytes()]);
            header.resharing = Some(Box::new(signed));
        };
        let mut turned = Turned::to(txn_ctx, next, &keyring, &slots, name, drbg)?;
        turned.puts.push(Put { key: RecordKey::only(Table::Custodians), value: after.to_bytes() });
        let waived = shares(txn_ctx.view)?.proven.unproven;
        let never = ShareVerification { epoch: after.epoch, unproven: waived, shares: Vec::new() };
        let proven = proven_at.iter().fold(never, |proven, came| proven.with([came.index], came.time));
        turned.puts.push(Put { key: RecordKey::only(Table::Proven), value: proven.to_bytes() });
        let mut deletes = gone;
        deletes.push(RecordKey::only(Table::Resharing));
        for (key, role_binding) in role_bindings(txn_ctx, &before, &after)? {
            match role_binding {
                Some(role_binding) => turned.puts.push(Put { key, value: role_binding.to_bytes() }),
                None => deletes.push(key),
            }
        }
        Ok(Swap { turned, deletes })
    }
}

/// The slots after the swap: the slot of the new shares replaces the custodians' old slots.
struct Slots {
    /// Has the public halves of `slots`.
    keyring: Keyring,
    slots: Vec<KeySlot>,
    gone: Vec<RecordKey>,
}

impl Slots {
    fn with(txn_ctx: &TxnContext<'_>, new: &KeySlot) -> Result<Slots, Error> {
        let (gone, mut slots): (Vec<KeySlot>, Vec<KeySlot>) =
            slots(txn_ctx.view)?.into_iter().partition(|slot| matches!(slot.kind, SlotKind::Custodians { .. }));
        let stays = |known: &&SlotPublic| slots.iter().any(|slot| slot.number == known.number);
        let mut publics: Vec<SlotPublic> = txn_ctx.keyring.slots().iter().filter(stays).cloned().collect();
        if slots.iter().any(|slot| slot.number == new.number) {
            return Err(InternalError("the number of the new shares' slot was given away").into());
        }
        publics.push(SlotPublic { number: new.number, public: new.public.clone() });
        slots.push(new.clone());
        // An HSM slot may have been added since the shares were dealt.
        publics.sort_by_key(|slot| slot.number);
        slots.sort_by_key(|slot| slot.number);
        let gone = gone.iter().map(KeySlot::key).collect();
        Ok(Slots { keyring: txn_ctx.keyring.with_slots(publics), slots, gone })
    }
}

pub(crate) fn custodians(view: &dyn View) -> Result<Custodians, Error> {
    let found = read_open::<Custodians>(view, &RecordKey::only(Table::Custodians))?;
    let nobody = InvalidRequest::BadRequest("a cluster that custodians open; this one has a static slot");
    found.map(|(custodians, _)| custodians).ok_or(nobody.into())
}

/// The changed role bindings of old and new holders. None: delete the record.
fn role_bindings(
    txn_ctx: &TxnContext<'_>,
    before: &Custodians,
    after: &Custodians,
) -> Result<BTreeMap<RecordKey, Option<RoleBinding>>, InternalError> {
    let is_in = |custodians: &Custodians, who: &Identity| custodians.holders.iter().any(|h| h.keys.identity == *who);
    let (mut changed, all) = (BTreeMap::new(), before.holders.iter().chain(&after.holders));
    for Holder { keys: CustodianKeys { identity, .. }, .. } in all {
        let (key, holds) = (RoleBinding::key(identity), is_in(after, identity));
        let found = read_open::<RoleBinding>(txn_ctx.view, &key)?.map(|(role_binding, _)| role_binding.roles);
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
