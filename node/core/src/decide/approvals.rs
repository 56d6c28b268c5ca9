//! Calls that need custodians' approval. The first call is stored as a pending approval. After enough custodians have approved, the
//! caller repeats the call, and only then is it executed. The last approval does not execute the call. So the call is decided with
//! the state and the caller's rights at the time it is repeated.

mod rules;

use self::rules::{
    always_requires_approval, has_custodians, is_appointment, is_cluster_administrator, loosens_policy, may_approve,
    policy_covers_call, required_approvals,
};
use super::draft::{TxnDraft, build_background_txn};
use super::security_keys::check_security_key_confirmation;
use super::{Decision, IdempotencyKey, TxnContext, TxnMetadata, newest_config};
use crate::approval::{APPROVAL_BYTES_MAX, Approval, ApprovalPolicy, ApprovalRecord, PendingApproval};
use crate::cluster::member_list::Custodians;
use crate::codec::Canonical;
use crate::crypto::sha256;
use crate::decide::custody::reshare::{pending_or_agreed_resharing, read_custodians};
use crate::drbg::Drbg;
use crate::encrypted_records::read_clear;
use crate::error::{Error, InternalError, InvalidRequest};
use crate::feature_level::FeatureLevel;
use crate::mutation;
use crate::name::{Digest, RequestId, Signature};
use crate::policy::{
    Action, ApproveRequest, DeniedRecord, Operation, Permit, RoleBinding, RoleKind, Safeguard, SetApprovalPolicy,
    WithdrawRequest,
};
use crate::record::{Collection, RecordKey, Table, TenantTag, Version};
use crate::security_key::{Confirmation, SecurityKeys};
use crate::spiffe::SpiffeId;
use crate::txn::{Precondition, Txn, WRITES_MAX};

/// How long a call waits for approvals, in milliseconds of cluster time.
pub const APPROVAL_MS: u64 = 24 * 60 * 60 * 1_000;
/// An executed call is kept for up to `DONE_MS` milliseconds of cluster time. Only the newest `DONE_MAX` executed calls are kept.
const DONE_MS: u64 = 90 * APPROVAL_MS;
const DONE_MAX: usize = 256;
/// Maximum number of calls that wait for approval at the same time.
const WAITING_MAX: usize = 512;
/// Maximum number of waiting calls per cluster administrator. It allows 128 new service accounts, each with a grant and a credential.
const WAITING_OF_ADMINISTRATOR_MAX: usize = 256;
/// Limits on the waiting calls of requesters who are not cluster administrators. The first limit applies to each requester, and the
/// second to all of them together. The second limit is needed because one team can have any number of requesters.
const WAITING_OF_OTHER_MAX: usize = 16;
const WAITING_OF_ALL_OTHERS_MAX: usize = 192;

const PENDING_APPROVALS: Collection = Collection { table: Table::PendingApproval, tenant: TenantTag([0; 16]) };
const TICKETS: Collection = Collection { table: Table::Ticket, tenant: TenantTag([0; 16]) };
pub(crate) const POLICY_KEY: fn() -> RecordKey = || RecordKey::singleton(Table::ApprovalPolicy);

pub const TOO_MANY_OWN_REQUESTS: InvalidRequest = InvalidRequest::TooMany(
    "you have too many requests that wait for approval (the limit is 256 for a cluster administrator, and 16 for \
     others), so this one was not stored; finish some of them, or remove some with `claviger approval withdraw`",
);
pub const TOO_MANY_REQUESTS: InvalidRequest = InvalidRequest::TooMany(
    "there are too many requests that wait for approval in this cluster, so this one was not stored; an administrator \
     can remove some with `claviger approval withdraw`",
);

/// The error for a call that needs approval but came through a protocol that cannot repeat the call.
pub const APPROVAL_NEEDS_REQUEST_ID: InvalidRequest = InvalidRequest::BadField(
    "this change",
    "needs the approval of custodians: use `claviger`, or set request_id and repeat the call after they approve",
);

/// The call that asks for a change.
#[derive(Clone, Copy)]
pub struct ChangeRequest<'a> {
    pub requester: &'a SpiffeId,
    pub operation: Operation,
    /// None if the caller cannot repeat the call.
    pub idempotency_key: Option<&'a IdempotencyKey>,
    /// The signature of a security key, if one came with the call.
    pub confirmation: Option<&'a Confirmation>,
    /// A digest of what the call changes. It is set if the request body also contains values that others may change while the call
    /// waits. A repeated call with the same effect counts as the same call.
    pub effect: Option<Digest>,
}

/// Whether a decided change needs approvals.
pub enum ApprovalVerdict<T> {
    /// Propose the change.
    Proceed(Decision<T>),
    /// Propose this transaction instead, which stores the pending approval, and answer with the error.
    NeedsApproval(Txn, InvalidRequest),
}

/// Checks whether a change needs approvals. If the change has enough approvals, its transaction also marks them as used. Two calls
/// count as the same if they have the same caller, operation and body, or the same caller and effect. Their request ids may differ.
///
/// A security key, where one is required, must confirm the call when it is stored and when it is carried out, but not while it waits.
///
/// # Errors
/// `Unconfirmed`, `BadConfirmation`; `Unapproved` while approvals are missing; `BadRequest` for a call without a request id; `TooMany`, `TooLong`.
pub fn enforce_approvals_and_confirmation<T>(
    txn_ctx: &TxnContext<'_>,
    request: &ChangeRequest<'_>,
    mut decision: Decision<T>,
    drbg: &mut Drbg,
) -> Result<ApprovalVerdict<T>, Error> {
    let sets_policy = decision.txn.puts.iter().any(|put| put.key == POLICY_KEY());
    // Detect an administrator who consents to a resharing on behalf of the holders. Only such a call has a request id: custodians
    // who sign with their own shares send none.
    let for_holders = request.operation == Operation::ConsentToResharing && request.idempotency_key.is_some();
    if request.operation.safeguard() == Safeguard::Unguarded && !sets_policy && !for_holders {
        // Dealing new shares normally needs no security key, so that a lost security key cannot block a resharing. The exception is a
        // call that discards the shares of an earlier resharing, because those may be the last shares that can open the cluster.
        let discards_shares =
            request.operation == Operation::BeginResharing && pending_or_agreed_resharing(txn_ctx)?.is_some();
        // `RemoveGrants` never waits for approval. But removing a person's `administer` right can also remove their security keys, and
        // in that case the call needs a security key confirmation.
        if discards_shares || decision.txn.puts.iter().any(|put| put.key == SecurityKeys::record_key()) {
            check_security_key_confirmation(txn_ctx, request)?;
        }
        return Ok(ApprovalVerdict::Proceed(decision));
    }

    // Nodes below this feature level cannot read a precondition on the security keys table.
    if FeatureLevel::from_view(txn_ctx.view) >= FeatureLevel::SECURITY_KEYS {
        add_precondition(&mut decision.txn, record_unchanged_precondition(txn_ctx, SecurityKeys::record_key()));
    }

    let policy = read_approval_policy(txn_ctx)?;
    add_precondition(&mut decision.txn, record_unchanged_precondition(txn_ctx, POLICY_KEY()));
    let ChangeRequest { requester, operation, .. } = *request;
    let is_covered_by_policy = match &policy {
        Some(policy) => {
            policy_covers_call(txn_ctx, policy, requester, operation)? || loosens_policy(policy, &decision.txn)
        }
        None => false,
    };
    let is_covered = is_covered_by_policy
        || (decision.loosens_key_policy && has_custodians(txn_ctx))
        || is_appointment(txn_ctx, requester, operation)?
        || always_requires_approval(txn_ctx, operation)?;
    if !is_covered || decision.changes_nothing || mutation!(ApprovalsNotCounted) {
        check_security_key_confirmation(txn_ctx, request)?;
        return Ok(ApprovalVerdict::Proceed(decision));
    }

    let idempotency_key = request.idempotency_key.ok_or(APPROVAL_NEEDS_REQUEST_ID)?;
    let holders = read_custodians(txn_ctx.view)?;
    let Some((record_key, found)) = find_pending_by_call(txn_ctx, &holders, request, idempotency_key)? else {
        check_security_key_confirmation(txn_ctx, request)?;
        let NewApproval { txn, number } = create_pending_approval(txn_ctx, request, idempotency_key, &holders, drbg)?;
        let wanted = required_approvals(txn_ctx, requester, operation, &holders)?;
        return Ok(ApprovalVerdict::NeedsApproval(txn, InvalidRequest::Unapproved(wanted, number)));
    };

    let wanted = required_approvals(txn_ctx, requester, operation, &holders)?;
    let given = count_approvals_and_add_preconditions(txn_ctx, &holders, &found, &mut decision.txn)?;
    let missing = wanted.saturating_sub(given);
    if missing > 0 {
        return Err(InvalidRequest::Unapproved(missing, found.pending.approval_id()).into());
    }
    check_security_key_confirmation(txn_ctx, request)?;

    let done = ApprovalRecord { executed_at: Some(txn_ctx.display_time()), ..found };
    add_precondition(&mut decision.txn, record_unchanged_precondition(txn_ctx, record_key));
    add_precondition(
        &mut decision.txn,
        Precondition::Exact(RecordKey::singleton(Table::Keyring), txn_ctx.keyring_version),
    );
    let replaces = txn_ctx.view.version(&record_key);
    decision.txn.puts.push(txn_ctx.encrypted_records().seal_into_put(record_key, replaces, &done.to_bytes(), drbg));
    Ok(ApprovalVerdict::Proceed(decision))
}

/// The pending approval of the same call, if there is one.
fn find_pending_by_call(
    txn_ctx: &TxnContext<'_>,
    holders: &Custodians,
    request: &ChangeRequest<'_>,
    idempotency_key: &IdempotencyKey,
) -> Result<Option<(RecordKey, ApprovalRecord)>, InternalError> {
    for (record_key, entry) in read_all_approvals(txn_ctx)? {
        let PendingApproval { requester, operation, body, .. } = &entry.pending;
        let has_same_effect = request.effect.is_some() && entry.effect == request.effect;
        let has_same_body = *operation == request.operation && body[..] == idempotency_key.body[..];
        let is_same_call = requester == request.requester && (has_same_effect || has_same_body);

        if is_same_call && is_still_pending(txn_ctx, holders, &entry)? {
            return Ok(Some((record_key, entry)));
        }
    }
    Ok(None)
}

/// Finds the pending approval with this number. Ignores it if it can no longer be approved.
fn find_pending_by_id(
    txn_ctx: &TxnContext<'_>,
    holders: &Custodians,
    number: &RequestId,
) -> Result<Option<ApprovalRecord>, InternalError> {
    let record_key = txn_ctx.keyring.approval_record_key(number);
    match txn_ctx.encrypted_records().read_and_decrypt::<ApprovalRecord>(txn_ctx.view, &record_key)? {
        Some((found, _)) if is_still_pending(txn_ctx, holders, &found)? => Ok(Some(found)),
        Some(_) | None => Ok(None),
    }
}

/// True if the call can still be approved: it has not been executed, it has not expired, and neither the generation nor the
/// custodians have changed.
fn is_still_pending(
    txn_ctx: &TxnContext<'_>,
    holders: &Custodians,
    entry: &ApprovalRecord,
) -> Result<bool, InternalError> {
    let PendingApproval { generation, custodians, expires, .. } = &entry.pending;
    let same = *generation == current_generation(txn_ctx)? && *custodians == custodians_digest(holders);
    Ok(same && entry.executed_at.is_none() && txn_ctx.now < *expires)
}

/// Counts the approvals that are valid now, and adds their preconditions to the transaction.
fn count_approvals_and_add_preconditions(
    txn_ctx: &TxnContext<'_>,
    holders: &Custodians,
    found: &ApprovalRecord,
    txn: &mut Txn,
) -> Result<usize, InternalError> {
    add_precondition(txn, record_unchanged_precondition(txn_ctx, RecordKey::singleton(Table::Custodians)));

    let mut count = 0;
    for approval in &found.approvals {
        if is_valid_approval(txn_ctx, holders, &found.pending, approval)? {
            add_precondition(txn, record_unchanged_precondition(txn_ctx, RoleBinding::record_key(&approval.custodian)));
            add_precondition(txn, record_unchanged_precondition(txn_ctx, DeniedRecord::record_key(&approval.key)));
            count += 1;
        }
    }
    Ok(count)
}

/// True if the approval comes from a current custodian, and the certificate that sent it is not denied.
fn is_valid_approval(
    txn_ctx: &TxnContext<'_>,
    holders: &Custodians,
    pending: &PendingApproval,
    approval: &Approval,
) -> Result<bool, InternalError> {
    let role_binding = read_clear::<RoleBinding>(txn_ctx.view, &RoleBinding::record_key(&approval.custodian))?;
    let may = role_binding.is_some_and(|(role_binding, _)| role_binding.roles.contains(RoleKind::Custodian))
        && txn_ctx.view.record(&DeniedRecord::record_key(&approval.key)).is_none()
        && may_approve(txn_ctx, &approval.custodian, pending)?;
    Ok(may && holders.holders.iter().any(|holder| approval.is_signed_by(pending, &holder.keys)))
}

struct NewApproval {
    /// The transaction that stores the call as a pending approval.
    txn: Txn,
    number: RequestId,
}

fn create_pending_approval(
    txn_ctx: &TxnContext<'_>,
    request: &ChangeRequest<'_>,
    idempotency_key: &IdempotencyKey,
    holders: &Custodians,
    drbg: &mut Drbg,
) -> Result<NewApproval, Error> {
    if idempotency_key.body.len() > APPROVAL_BYTES_MAX {
        return Err(
            InvalidRequest::TooLong("the request is too long to wait for approval; keep it within 64 KiB").into()
        );
    }
    check_room_for_request(txn_ctx, holders, request.requester)?;

    let pending = PendingApproval {
        lineage: txn_ctx.lineage,
        generation: current_generation(txn_ctx)?,
        custodians: custodians_digest(holders),
        nonce: drbg.fresh().into_bytes(),
        requester: request.requester.clone(),
        operation: request.operation,
        body: idempotency_key.body.to_vec(),
        expires: txn_ctx.now.plus_ms(APPROVAL_MS),
    };
    let number = pending.approval_id();
    let effect = request.effect.filter(|_| txn_ctx.require_feature_level(FeatureLevel::APPROVED_EFFECTS).is_ok());
    let filed = ApprovalRecord { pending, approvals: Vec::new(), executed_at: None, effect };

    let record_key = txn_ctx.keyring.approval_record_key(&number);
    let put = txn_ctx.encrypted_records().seal_into_put(
        record_key,
        txn_ctx.view.version(&record_key),
        &filed.to_bytes(),
        drbg,
    );

    let preconditions = vec![
        record_unchanged_precondition(txn_ctx, RecordKey::singleton(Table::Custodians)),
        record_unchanged_precondition(txn_ctx, POLICY_KEY()),
        approvals_unchanged_precondition(txn_ctx),
    ];
    let txn = build_background_txn(txn_ctx, preconditions, vec![put], Vec::new(), drbg);
    Ok(NewApproval { txn, number })
}

/// Fails if too many requests are waiting. A waiting request is never dropped to make room, because its requester has already given
/// the request number to the custodians.
fn check_room_for_request(txn_ctx: &TxnContext<'_>, holders: &Custodians, requester: &SpiffeId) -> Result<(), Error> {
    let mut waiting = 0;
    let mut of_requester = 0;
    let mut of_others = 0;
    for (_, entry) in read_all_approvals(txn_ctx)? {
        if is_still_pending(txn_ctx, holders, &entry)? {
            waiting += 1;
            of_requester += usize::from(entry.pending.requester == *requester);
            of_others += usize::from(!is_cluster_administrator(txn_ctx, &entry.pending.requester)?);
        }
    }

    let is_administrator = is_cluster_administrator(txn_ctx, requester)?;
    let own_max = if is_administrator { WAITING_OF_ADMINISTRATOR_MAX } else { WAITING_OF_OTHER_MAX };
    if of_requester >= own_max {
        return Err(TOO_MANY_OWN_REQUESTS.into());
    }
    if waiting >= WAITING_MAX || (!is_administrator && of_others >= WAITING_OF_ALL_OTHERS_MAX) {
        return Err(TOO_MANY_REQUESTS.into());
    }
    Ok(())
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApproveRequestRequest {
    /// Number of the pending approval.
    pub id: RequestId,
    /// Made with the custodian's own key, over [`PendingApproval::signed_bytes`].
    pub signature: Signature,
}

/// Adds a custodian's approval. Two approvals by the same custodian count as one. The outcome is the pending approval, and the
/// number of approvals that it needs.
///
/// # Errors
/// `NotFound` if no such call is waiting; `OwnRequest`; `BadRequest` if the custodian did not make the signature, or signed
/// different data.
pub fn add_custodian_approval(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<ApproveRequest>,
    req: &ApproveRequestRequest,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<(ApprovalRecord, usize)>, Error> {
    let holders = read_custodians(txn_ctx.view)?;
    let bearer = permit.caller().identity()?.clone();
    let found = find_pending_by_id(txn_ctx, &holders, &req.id)?.ok_or(InvalidRequest::NotFound)?;

    if !may_approve(txn_ctx, &bearer, &found.pending)? {
        return Err(InvalidRequest::OwnRequest.into());
    }

    let key = *permit.caller().key_hash();
    let approval = Approval { custodian: bearer, signature: req.signature, time: txn_ctx.display_time(), key };
    if !holders.holders.iter().any(|holder| approval.is_signed_by(&found.pending, &holder.keys)) {
        return Err(InvalidRequest::BadRequest(
            "the approval is not signed by a current custodian, or is for another request; sign with the private file \
             that belongs to your share",
        )
        .into());
    }

    let after = found.clone().with_approval(approval);
    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    draft.require_unchanged(&RecordKey::singleton(Table::Custodians));
    if after != found {
        draft.put_sealed(txn_ctx.keyring.approval_record_key(&req.id), &after.to_bytes(), drbg);
    }

    let wanted = required_approvals(txn_ctx, &found.pending.requester, found.pending.operation, &holders)?;
    Ok(draft.finish_into_decision(metadata, &[], (after, wanted), drbg))
}

/// Withdraws a pending approval. This never needs approvals itself.
///
/// # Errors
/// `NotFound` if no such call is waiting, or if a tenant administrator tries to withdraw another caller's request.
pub fn withdraw_pending_approval(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<WithdrawRequest>,
    id: RequestId,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<()>, Error> {
    let record_key = txn_ctx.keyring.approval_record_key(&id);
    let found = txn_ctx
        .encrypted_records()
        .read_and_decrypt::<ApprovalRecord>(txn_ctx.view, &record_key)?
        .filter(|(entry, _)| entry.executed_at.is_none())
        .filter(|(entry, _)| !permit.is_limited_to_own_requests() || entry.pending.requester == *permit.caller().id());
    found.ok_or(InvalidRequest::NotFound)?;

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    draft.delete(record_key);
    Ok(draft.finish_into_decision(metadata, &[], (), drbg))
}

/// Returns a decision that changes nothing. Pass it to [`enforce_approvals_and_confirmation`] to learn whether a call needs
/// approvals before you do the expensive work for the real decision.
pub fn empty_decision<A: Action>(txn_ctx: &TxnContext<'_>, permit: &Permit<A>, drbg: &mut Drbg) -> Decision<()> {
    TxnDraft::from_permit(txn_ctx, permit).finish_into_decision(TxnMetadata::default(), &[], (), drbg)
}

/// Sets which calls need approvals, and how many. [`enforce_approvals_and_confirmation`] decides whether this change needs approvals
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
    let holders = read_custodians(txn_ctx.view)?;
    policy.check_satisfiable(holders.threshold, holders.holders.len())?;
    for operation in policy.operations() {
        txn_ctx.require_feature_level(operation.feature_level())?;
    }

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    draft.require_unchanged(&RecordKey::singleton(Table::Custodians));
    draft.put_clear(POLICY_KEY(), policy);

    let lists = |policy: &ApprovalPolicy| policy.operations().contains(&Operation::CreateJoinTicket);
    if lists(policy) && !read_approval_policy(txn_ctx)?.as_ref().is_some_and(lists) {
        // Invalidate the join tickets that an administrator created without approval.
        draft.add_precondition(Precondition::Members(TICKETS, txn_ctx.view.collection_version(&TICKETS)));
        for (ticket, _) in txn_ctx.view.scan_collection(&TICKETS, None, usize::MAX) {
            draft.delete(ticket);
        }
    }

    Ok(draft.finish_into_decision(metadata, &[], (), drbg))
}

/// One page of pending approvals, and of calls that were carried out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApprovalListPage {
    /// The approval policy, or None if the cluster has none.
    pub policy: Option<ApprovalPolicy>,
    /// Each call with the number of approvals that it needs, or None if it can no longer be executed. For a waiting call, only the
    /// valid approvals are listed.
    pub entries: Vec<(ApprovalRecord, Option<usize>)>,
    /// Where the next page begins, if there may be one.
    pub next: Option<[u8; 32]>,
}

/// Lists up to `limit` pending approvals and executed calls, starting after the cursor `after`.
pub fn list_approvals(
    txn_ctx: &TxnContext<'_>,
    after: Option<[u8; 32]>,
    limit: usize,
) -> Result<ApprovalListPage, InternalError> {
    let found = txn_ctx.view.scan_collection(&PENDING_APPROVALS, after, limit);
    let next = found.last().filter(|_| found.len() == limit).map(|(record_key, _)| record_key.tag);
    let policy = read_approval_policy(txn_ctx)?;
    // Without custodians there are no pending approvals.
    let holders = read_custodians(txn_ctx.view).ok();

    let mut entries = Vec::with_capacity(found.len());
    for (_, mut entry) in decrypt_readable_approvals(txn_ctx, &found)? {
        let needs = match &holders {
            Some(holders) if is_still_pending(txn_ctx, holders, &entry)? => {
                let needs = required_approvals(txn_ctx, &entry.pending.requester, entry.pending.operation, holders)?;
                drop_invalid_approvals(txn_ctx, holders, &mut entry)?;
                Some(needs)
            }
            Some(_) | None => None,
        };
        entries.push((entry, needs));
    }

    Ok(ApprovalListPage { policy, entries, next })
}

fn drop_invalid_approvals(
    txn_ctx: &TxnContext<'_>,
    holders: &Custodians,
    entry: &mut ApprovalRecord,
) -> Result<(), InternalError> {
    for approval in std::mem::take(&mut entry.approvals) {
        if is_valid_approval(txn_ctx, holders, &entry.pending, &approval)? {
            entry.approvals.push(approval);
        }
    }
    Ok(())
}

/// Deletes expired pending approvals. Also deletes executed calls that are older than `DONE_MS` or are not among the newest
/// `DONE_MAX`. Returns None if there is nothing to delete.
pub fn delete_expired_and_old_approvals(
    txn_ctx: &TxnContext<'_>,
    drbg: &mut Drbg,
) -> Result<Option<Txn>, InternalError> {
    let (mut done, waited): (Vec<_>, Vec<_>) =
        read_all_approvals(txn_ctx)?.into_iter().partition(|(_, entry)| entry.executed_at.is_some());
    done.sort_unstable_by_key(|(_, entry)| std::cmp::Reverse(entry.executed_at));

    let mut deletes = Vec::new();
    for (record_key, entry) in waited {
        if entry.pending.expires <= txn_ctx.now {
            deletes.push(record_key);
        }
    }
    for (rank, (record_key, entry)) in done.into_iter().enumerate() {
        let age_ms = entry.executed_at.map_or(0, |done| txn_ctx.now.ms_since(done));
        if rank >= DONE_MAX || age_ms >= DONE_MS {
            deletes.push(record_key);
        }
    }
    deletes.truncate(WRITES_MAX);

    if deletes.is_empty() {
        return Ok(None);
    }
    Ok(Some(build_background_txn(txn_ctx, vec![Precondition::AtLeast(txn_ctx.now)], Vec::new(), deletes, drbg)))
}

fn read_all_approvals(txn_ctx: &TxnContext<'_>) -> Result<Vec<(RecordKey, ApprovalRecord)>, InternalError> {
    decrypt_readable_approvals(txn_ctx, &txn_ctx.view.scan_collection(&PENDING_APPROVALS, None, usize::MAX))
}

fn decrypt_readable_approvals(
    txn_ctx: &TxnContext<'_>,
    found: &[(RecordKey, crate::record::Record)],
) -> Result<Vec<(RecordKey, ApprovalRecord)>, InternalError> {
    let mut readable = Vec::with_capacity(found.len());
    for (record_key, record) in found {
        readable.extend(txn_ctx.decrypt_or_skip(record_key, record)?.map(|entry| (*record_key, entry)));
    }
    Ok(readable)
}

pub(super) fn read_approval_policy(txn_ctx: &TxnContext<'_>) -> Result<Option<ApprovalPolicy>, InternalError> {
    Ok(read_clear(txn_ctx.view, &POLICY_KEY())?.map(|(policy, _): (_, Version)| policy))
}

pub(super) fn current_generation(txn_ctx: &TxnContext<'_>) -> Result<u64, InternalError> {
    let (newest, _) = newest_config(txn_ctx.view)?.ok_or(InternalError("an open node has no cluster config"))?;
    Ok(newest.config.generation)
}

fn custodians_digest(custodians: &Custodians) -> Digest {
    sha256(&[&custodians.to_bytes()])
}

fn record_unchanged_precondition(txn_ctx: &TxnContext<'_>, record_key: RecordKey) -> Precondition {
    Precondition::Exact(record_key, txn_ctx.view.version(&record_key))
}

fn approvals_unchanged_precondition(txn_ctx: &TxnContext<'_>) -> Precondition {
    Precondition::Members(PENDING_APPROVALS, txn_ctx.view.collection_version(&PENDING_APPROVALS))
}

fn add_precondition(txn: &mut Txn, precondition: Precondition) {
    if !txn.preconditions.contains(&precondition) {
        txn.preconditions.push(precondition);
    }
}

#[cfg(test)]
mod tests;
