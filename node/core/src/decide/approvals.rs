//! Calls that need custodians' approval. The first call is stored as a pending approval; when enough custodians have
//! approved, the caller repeats the call, and it is carried out. The last approval does not carry it out: the call is
//! decided on the state at the time of the repetition, with the rights that its caller has then.

use super::draft::{Draft, unasked};
use super::security_keys::{ALSO_DANGEROUS, check_confirmation, needs_custodians};
use super::{Decision, IdempotencyKey, TxnContext, TxnMetadata, newest_header};
use crate::approval::{APPROVAL_BYTES_MAX, Approval, ApprovalPolicy, ApprovalRecord, CAN_WAIT, PendingApproval};
use crate::codec::Canonical;
use crate::crypto::sha256;
use crate::custody::decide::reshare::{custodians, dealt};
use crate::custody::decide::root_key::slots;
use crate::custody::decide::slots::takes_both;
use crate::drbg::Drbg;
use crate::error::{Error, InternalError, InvalidRequest};
use crate::feature_level::FeatureLevel;
use crate::member_list::Custodians;
use crate::mutation;
use crate::name::{Digest, Identity, RequestId, Signature};
use crate::policy::{
    Action, ApproveRequest, DeniedRecord, Operation, Permit, RoleBinding, RoleKind, SetApprovalPolicy, WithdrawRequest,
};
use crate::record::{Collection, RecordKey, Table, TenantTag, Version};
use crate::sealed_records::read_open;
use crate::security_key::{Confirmation, SecurityKeys};
use crate::txn::{Precondition, Put, Txn};

/// How long a call waits for approvals, in milliseconds of cluster time.
pub const APPROVAL_MS: u64 = 24 * 60 * 60 * 1_000;
/// How long an approved call is kept after it was carried out, in milliseconds of cluster time; and how many, at most.
const DONE_MS: u64 = 90 * APPROVAL_MS;
const DONE_MAX: usize = 256;
/// Calls that wait at the same time: in total, and of one requester.
const WAITING_MAX: usize = 256;
const WAITING_OF_ONE_MAX: usize = 16;

const PENDING_APPROVALS: Collection = Collection { table: Table::PendingApproval, tenant: TenantTag([0; 16]) };
const TICKETS: Collection = Collection { table: Table::Ticket, tenant: TenantTag([0; 16]) };
pub(crate) const POLICY: fn() -> RecordKey = || RecordKey::only(Table::ApprovalPolicy);

/// The call that asks for a change.
#[derive(Clone, Copy)]
pub struct Requested<'a> {
    pub by: &'a Identity,
    pub operation: Operation,
    /// None if the caller cannot repeat the call.
    pub asked: Option<&'a IdempotencyKey>,
    /// The signature of a security key, if one came with the call.
    pub confirmation: Option<&'a Confirmation>,
}

/// Whether a decided change needs approvals.
pub enum Verdict<T> {
    /// Propose the change.
    Go(Decision<T>),
    /// Propose this transaction instead, which stores the pending approval, and answer with the error.
    NeedsApproval(Txn, InvalidRequest),
}

/// Checks whether a change needs approvals. If it has them, the transaction that carries it out also marks them as
/// used. A call counts as the same if its caller, operation and body are the same; its request id may differ.
///
/// A security key, where one is required, must confirm the call when it is stored and when it is carried out, but not while it waits.
///
/// # Errors
/// `Unconfirmed`, `BadConfirmation`; `Unapproved` while approvals are missing; `BadRequest` for a call without a request id; `TooMany`, `TooLong`.
pub fn approved<T>(
    txn_ctx: &TxnContext<'_>,
    requested: &Requested<'_>,
    mut decision: Decision<T>,
    drbg: &mut Drbg,
) -> Result<Verdict<T>, Error> {
    let sets_policy = decision.txn.puts.iter().any(|put| put.key == POLICY());
    // Custodians sign a resharing with their shares, without a request id. Only an administrator's call on their behalf
    // has one.
    let for_holders = requested.operation == Operation::ConsentToResharing && requested.asked.is_some();
    let listed = CAN_WAIT.contains(&requested.operation) || ALSO_DANGEROUS.contains(&requested.operation);
    if !listed && !sets_policy && !for_holders {
        // Dealing new shares must not wait for a lost security key. But the shares that it discards may be the last that can open
        // the cluster.
        if requested.operation == Operation::BeginResharing && dealt(txn_ctx)?.is_some() {
            check_confirmation(txn_ctx, requested)?;
        }
        return Ok(Verdict::Go(decision));
    }
    // Members below that level cannot read a precondition on this table.
    if FeatureLevel::of(txn_ctx.view) >= FeatureLevel::SECURITY_KEYS {
        also(&mut decision.txn, exact(txn_ctx, SecurityKeys::key()));
    }
    let policy = policy(txn_ctx)?;
    also(&mut decision.txn, exact(txn_ctx, POLICY()));
    let wants = policy.as_ref().is_some_and(|policy| waits(policy, requested.operation, &decision.txn));
    if !(wants || always_waits(txn_ctx, requested.operation)?) || mutation!(ApprovalsNotCounted) {
        check_confirmation(txn_ctx, requested)?;
        return Ok(Verdict::Go(decision));
    }
    let asked = requested.asked.ok_or(InvalidRequest::BadRequest(
        "a request id, as the call must be repeated when it is approved by custodians: use `claviger`",
    ))?;
    let holders = custodians(txn_ctx.view)?;
    let Some((place, found)) = filed(txn_ctx, &holders, requested, asked)? else {
        check_confirmation(txn_ctx, requested)?;
        let (txn, number) = file(txn_ctx, requested, asked, &holders, drbg)?;
        return Ok(Verdict::NeedsApproval(
            txn,
            InvalidRequest::Unapproved(wanted(txn_ctx, requested.operation, &holders)?, number),
        ));
    };
    let wanted = wanted(txn_ctx, requested.operation, &holders)?;
    let missing = wanted.saturating_sub(count(txn_ctx, &holders, &found, &mut decision.txn)?);
    if missing > 0 {
        return Err(InvalidRequest::Unapproved(missing, found.petition.number()).into());
    }
    check_confirmation(txn_ctx, requested)?;
    let done = ApprovalRecord { done: Some(txn_ctx.date()), ..found };
    also(&mut decision.txn, exact(txn_ctx, place));
    also(&mut decision.txn, Precondition::Exact(RecordKey::only(Table::Keyring), txn_ctx.keyring_version));
    decision.txn.puts.push(txn_ctx.sealed_records().put(place, txn_ctx.view.version(&place), &done.to_bytes(), drbg));
    Ok(Verdict::Go(decision))
}

/// True if the policy lists the operation, or if the transaction loosens the policy, whichever call makes it.
fn waits(policy: &ApprovalPolicy, operation: Operation, txn: &Txn) -> bool {
    let next = txn.puts.iter().find(|put| put.key == POLICY());
    let loosens =
        |put: &Put| ApprovalPolicy::from_bytes(&put.value).map_or(true, |next| policy.is_stricter_than(&next));
    policy.covers(operation) || next.is_some_and(loosens)
}

/// True if a call needs approvals whatever the policy says, because the custodians' shares could become useless. If too
/// few custodians are left one day, only another slot can unseal the cluster; and if an HSM is required in addition to
/// the shares, that HSM can be lost. Also true if custodians approve in place of a security key.
fn always_waits(txn_ctx: &TxnContext<'_>, operation: Operation) -> Result<bool, InternalError> {
    let waits = match operation {
        Operation::RequireSlots | Operation::ConsentToResharing => true,
        // An exported key cannot be taken back.
        Operation::ExportKeyVersion => true,
        Operation::RemoveSlot => {
            let slots = slots(txn_ctx.view)?;
            takes_both(&slots) || slots.len() <= SLOTS_FREELY_REMOVED
        }
        // Retiring a node removes the slots of its HSM too. That must not wait: the node may be stolen.
        other => needs_custodians(txn_ctx.view, other)?,
    };
    Ok(waits && txn_ctx.view.record(&RecordKey::only(Table::Custodians)).is_some())
}

/// With this many slots or fewer, removing one needs approvals: fewer than two would be left.
const SLOTS_FREELY_REMOVED: usize = 2;

/// How many approvals a call needs. Never more than the threshold: custodians may have agreed to new shares with a
/// lower one since the policy was set. A call that always needs approvals needs as many as the threshold, or all other
/// custodians if there are fewer.
fn wanted(txn_ctx: &TxnContext<'_>, operation: Operation, holders: &Custodians) -> Result<usize, InternalError> {
    let listed = |policy: &ApprovalPolicy| operation == Operation::SetApprovalPolicy || policy.covers(operation);
    let by_policy = policy(txn_ctx)?.filter(listed).map_or(0, |policy| usize::from(policy.approvals()));
    let (threshold, others) = (usize::from(holders.threshold), holders.holders.len().saturating_sub(1));
    let always = if always_waits(txn_ctx, operation)? { threshold.min(others) } else { 0 };
    Ok(by_policy.min(threshold).min(others).max(always))
}

/// The pending approval of the same call, if there is one.
fn filed(
    txn_ctx: &TxnContext<'_>,
    holders: &Custodians,
    requested: &Requested<'_>,
    asked: &IdempotencyKey,
) -> Result<Option<(RecordKey, ApprovalRecord)>, InternalError> {
    let wanted = (requested.by, requested.operation, &asked.body[..]);
    for (place, one) in all(txn_ctx)? {
        let PendingApproval { requester, operation, body, .. } = &one.petition;
        if (requester, *operation, &body[..]) == wanted && stands(txn_ctx, holders, &one)? {
            return Ok(Some((place, one)));
        }
    }
    Ok(None)
}

/// The pending approval of that number, if it can still be approved.
fn waiting(
    txn_ctx: &TxnContext<'_>,
    holders: &Custodians,
    number: &RequestId,
) -> Result<Option<ApprovalRecord>, InternalError> {
    let found =
        txn_ctx.sealed_records().read::<ApprovalRecord>(txn_ctx.view, &txn_ctx.keyring.approval_record(number))?;
    let Some((found, _)) = found else { return Ok(None) };
    let stands = stands(txn_ctx, holders, &found)?;
    Ok(Some(found).filter(|_| stands))
}

/// True if it can still be approved: it was not carried out and has not expired, and generation and custodians are the
/// same.
fn stands(txn_ctx: &TxnContext<'_>, holders: &Custodians, one: &ApprovalRecord) -> Result<bool, InternalError> {
    let PendingApproval { generation, custodians, expires, .. } = &one.petition;
    let same = (*generation, *custodians) == (self::generation(txn_ctx)?, digest(holders));
    Ok(same && one.done.is_none() && txn_ctx.now < *expires)
}

/// Counts the approvals that are valid now, and adds their preconditions to the transaction.
fn count(
    txn_ctx: &TxnContext<'_>,
    holders: &Custodians,
    found: &ApprovalRecord,
    txn: &mut Txn,
) -> Result<usize, InternalError> {
    also(txn, exact(txn_ctx, RecordKey::only(Table::Custodians)));
    let mut count = 0;
    for approval in &found.approvals {
        if counts(txn_ctx, holders, &found.petition, approval)? {
            also(txn, exact(txn_ctx, RoleBinding::key(&approval.custodian)));
            also(txn, exact(txn_ctx, DeniedRecord::key(&approval.key)));
            count += 1;
        }
    }
    Ok(count)
}

/// True if the approval is of a current custodian, and the certificate that it came with is not denied.
fn counts(
    txn_ctx: &TxnContext<'_>,
    holders: &Custodians,
    petition: &PendingApproval,
    approval: &Approval,
) -> Result<bool, InternalError> {
    let role_binding = read_open::<RoleBinding>(txn_ctx.view, &RoleBinding::key(&approval.custodian))?;
    let may = role_binding.is_some_and(|(role_binding, _)| role_binding.roles.has(RoleKind::Custodian))
        && txn_ctx.view.record(&DeniedRecord::key(&approval.key)).is_none();
    Ok(may && holders.holders.iter().any(|holder| approval.counts(petition, &holder.keys)))
}

/// Stores the call as a pending approval, and returns its number.
fn file(
    txn_ctx: &TxnContext<'_>,
    requested: &Requested<'_>,
    asked: &IdempotencyKey,
    holders: &Custodians,
    drbg: &mut Drbg,
) -> Result<(Txn, RequestId), Error> {
    if asked.body.len() > APPROVAL_BYTES_MAX {
        return Err(InvalidRequest::TooLong("a call that waits for approvals").into());
    }
    let gone = room(txn_ctx, holders, requested.by)?;
    let petition = PendingApproval {
        lineage: txn_ctx.lineage,
        generation: generation(txn_ctx)?,
        custodians: digest(holders),
        nonce: drbg.fresh().spend(),
        requester: requested.by.clone(),
        operation: requested.operation,
        body: asked.body.to_vec(),
        expires: txn_ctx.now.plus_ms(APPROVAL_MS),
    };
    let number = petition.number();
    let filed = ApprovalRecord { petition, approvals: Vec::new(), done: None };
    let place = txn_ctx.keyring.approval_record(&number);
    let put = txn_ctx.sealed_records().put(place, txn_ctx.view.version(&place), &filed.to_bytes(), drbg);
    let preconditions =
        vec![exact(txn_ctx, RecordKey::only(Table::Custodians)), exact(txn_ctx, POLICY()), members(txn_ctx)];
    Ok((unasked(txn_ctx, preconditions, vec![put], gone.into_iter().collect(), drbg), number))
}

/// Picks the pending approval to delete to make room for a new one: the requester's oldest that has no approval.
/// Otherwise a stolen certificate could fill the limit and block the real requester.
fn room(txn_ctx: &TxnContext<'_>, holders: &Custodians, by: &Identity) -> Result<Option<RecordKey>, Error> {
    let (mut waiting, mut theirs) = (0, Vec::new());
    for (place, one) in all(txn_ctx)? {
        if stands(txn_ctx, holders, &one)? {
            waiting += 1;
            theirs.extend((one.petition.requester == *by).then_some((place, one)));
        }
    }
    if theirs.len() < WAITING_OF_ONE_MAX && waiting < WAITING_MAX {
        return Ok(None);
    }
    let unseen = theirs.iter().filter(|(_, one)| one.approvals.is_empty());
    let oldest = unseen.min_by_key(|(_, one)| one.petition.expires).map(|(place, _)| *place);
    oldest.map(Some).ok_or(InvalidRequest::TooMany("calls that wait for approvals").into())
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApproveRequestRequest {
    /// Number of the pending approval.
    pub id: RequestId,
    /// Made with the custodian's own key, over [`PendingApproval::signed_bytes`].
    pub signature: Signature,
}

/// Adds a custodian's approval. Two of the same custodian count as one. The outcome is the pending approval, and how
/// many approvals it needs.
///
/// # Errors
/// `NotFound` if no such call is waiting; `OwnRequest`; `BadRequest` if the signature is not the custodian's, or is
/// over other data.
pub fn approve_request(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<ApproveRequest>,
    req: &ApproveRequestRequest,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<(ApprovalRecord, usize)>, Error> {
    let (holders, bearer) = (custodians(txn_ctx.view)?, permit.caller().identity().clone());
    let found = waiting(txn_ctx, &holders, &req.id)?.ok_or(InvalidRequest::NotFound)?;
    if found.petition.requester == bearer {
        return Err(InvalidRequest::OwnRequest.into());
    }
    let key = *permit.caller().key_hash();
    let approval = Approval { custodian: bearer, signature: req.signature, time: txn_ctx.date(), key };
    if !holders.holders.iter().any(|holder| approval.counts(&found.petition, &holder.keys)) {
        return Err(InvalidRequest::BadRequest("a signature of this call by a custodian who holds a share").into());
    }
    let after = found.clone().with(approval);
    let mut draft = Draft::by(txn_ctx, &permit);
    draft.rely(&RecordKey::only(Table::Custodians));
    if after != found {
        draft.put_sealed(txn_ctx.keyring.approval_record(&req.id), &after.to_bytes(), drbg);
    }
    let wanted = wanted(txn_ctx, found.petition.operation, &holders)?;
    Ok(draft.finish(metadata, &[], (after, wanted), drbg))
}

/// Withdraws a pending approval. This never needs approvals itself.
///
/// # Errors
/// `NotFound` if no such call is waiting.
pub fn withdraw_request(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<WithdrawRequest>,
    id: RequestId,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<()>, Error> {
    let place = txn_ctx.keyring.approval_record(&id);
    let found =
        txn_ctx.sealed_records().read::<ApprovalRecord>(txn_ctx.view, &place)?.filter(|(one, _)| one.done.is_none());
    found.ok_or(InvalidRequest::NotFound)?;
    let mut draft = Draft::by(txn_ctx, &permit);
    draft.delete(place);
    Ok(draft.finish(metadata, &[], (), drbg))
}

/// A decision that changes nothing. Pass it to [`check_approvals`] to learn whether a call needs approvals, before the
/// costly work for the real decision.
pub fn nothing<A: Action>(txn_ctx: &TxnContext<'_>, permit: &Permit<A>, drbg: &mut Drbg) -> Decision<()> {
    Draft::by(txn_ctx, permit).finish(TxnMetadata::default(), &[], (), drbg)
}

/// Sets which calls need approvals, and how many. [`check_approvals`] decides whether this change needs approvals
/// itself.
///
/// # Errors
/// `BadRequest` for more approvals than the threshold.
pub fn set_approval_policy(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<SetApprovalPolicy>,
    policy: &ApprovalPolicy,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<()>, Error> {
    let holders = custodians(txn_ctx.view)?;
    policy.suits(holders.threshold, holders.holders.len())?;
    policy.operations().iter().try_for_each(|operation| txn_ctx.needs(operation.feature_level()))?;
    let mut draft = Draft::by(txn_ctx, &permit);
    draft.rely(&RecordKey::only(Table::Custodians));
    draft.put_open(POLICY(), policy);
    let lists = |policy: &ApprovalPolicy| policy.operations().contains(&Operation::CreateJoinTicket);
    if lists(policy) && !self::policy(txn_ctx)?.as_ref().is_some_and(lists) {
        // Join tickets that one administrator created alone are no longer valid.
        draft.also(Precondition::Members(TICKETS, txn_ctx.view.members_version(&TICKETS)));
        txn_ctx.view.members(&TICKETS, None, usize::MAX).into_iter().for_each(|(ticket, _)| draft.delete(ticket));
    }
    Ok(draft.finish(metadata, &[], (), drbg))
}

/// One page of pending approvals, and of calls that were carried out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingApprovals {
    /// None: no call needs approvals.
    pub policy: Option<ApprovalPolicy>,
    /// Each with the number of approvals that it needs; none if it cannot be carried out any more. A waiting call has
    /// only its valid approvals.
    pub petitions: Vec<(ApprovalRecord, Option<usize>)>,
    /// Where the next page begins, if there may be one.
    pub next: Option<[u8; 32]>,
}

/// Up to `limit` pending approvals and calls that were carried out, after `after`.
pub fn petitions(
    txn_ctx: &TxnContext<'_>,
    after: Option<[u8; 32]>,
    limit: usize,
) -> Result<PendingApprovals, InternalError> {
    let found = txn_ctx.view.members(&PENDING_APPROVALS, after, limit);
    let next = found.last().filter(|_| found.len() == limit).map(|(place, _)| place.tag);
    let policy = policy(txn_ctx)?;
    // Without custodians there are no pending approvals.
    let holders = custodians(txn_ctx.view).ok();
    let read = |(place, record): &(RecordKey, _)| {
        let one = txn_ctx.sealed_records().value::<ApprovalRecord>(place, record)?;
        match &holders {
            Some(holders) if stands(txn_ctx, holders, &one)? => {
                let needs = wanted(txn_ctx, one.petition.operation, holders)?;
                let ApprovalRecord { petition, approvals, done } = one;
                let counted = approvals.into_iter().map(|one| Ok((counts(txn_ctx, holders, &petition, &one)?, one)));
                let counted = counted.collect::<Result<Vec<_>, InternalError>>()?;
                let approvals = counted.into_iter().filter(|(counts, _)| *counts).map(|(_, one)| one).collect();
                Ok((ApprovalRecord { petition, approvals, done }, Some(needs)))
            }
            Some(_) | None => Ok((one, None)),
        }
    };
    let petitions = found.iter().map(read).collect::<Result<_, InternalError>>()?;
    Ok(PendingApprovals { policy, petitions, next })
}

/// Deletes pending approvals that have expired, and calls that were carried out `DONE_MS` ago or are not among the
/// newest `DONE_MAX`. None if there is nothing to delete.
pub fn expire_approvals(txn_ctx: &TxnContext<'_>, drbg: &mut Drbg) -> Result<Option<Txn>, InternalError> {
    let (mut done, waited): (Vec<_>, Vec<_>) = all(txn_ctx)?.into_iter().partition(|(_, one)| one.done.is_some());
    done.sort_unstable_by_key(|(_, one)| std::cmp::Reverse(one.done));
    let old = |(at, (place, one)): (usize, (RecordKey, ApprovalRecord))| {
        let since = one.done.map_or(0, |done| txn_ctx.now.since_ms(done));
        (at >= DONE_MAX || since >= DONE_MS).then_some(place)
    };
    let vain = waited.into_iter().filter(|(_, one)| one.petition.expires <= txn_ctx.now).map(|(place, _)| place);
    let gone: Vec<RecordKey> = vain.chain(done.into_iter().enumerate().filter_map(old)).collect();
    Ok((!gone.is_empty()).then(|| unasked(txn_ctx, vec![Precondition::AtLeast(txn_ctx.now)], Vec::new(), gone, drbg)))
}

fn all(txn_ctx: &TxnContext<'_>) -> Result<Vec<(RecordKey, ApprovalRecord)>, InternalError> {
    let found = txn_ctx.view.members(&PENDING_APPROVALS, None, usize::MAX);
    found.iter().map(|(place, record)| Ok((*place, txn_ctx.sealed_records().value(place, record)?))).collect()
}

fn policy(txn_ctx: &TxnContext<'_>) -> Result<Option<ApprovalPolicy>, InternalError> {
    Ok(read_open(txn_ctx.view, &POLICY())?.map(|(policy, _): (_, Version)| policy))
}

pub(super) fn generation(txn_ctx: &TxnContext<'_>) -> Result<u64, InternalError> {
    let (newest, _) = newest_header(txn_ctx.view)?.ok_or(InternalError("an open node has no header"))?;
    Ok(newest.header.generation)
}

fn digest(custodians: &Custodians) -> Digest {
    sha256(&[&custodians.to_bytes()])
}

fn exact(txn_ctx: &TxnContext<'_>, place: RecordKey) -> Precondition {
    Precondition::Exact(place, txn_ctx.view.version(&place))
}

fn members(txn_ctx: &TxnContext<'_>) -> Precondition {
    Precondition::Members(PENDING_APPROVALS, txn_ctx.view.members_version(&PENDING_APPROVALS))
}

fn also(txn: &mut Txn, precondition: Precondition) {
    if !txn.preconditions.contains(&precondition) {
        txn.preconditions.push(precondition);
    }
}

#[cfg(test)]
mod tests;
