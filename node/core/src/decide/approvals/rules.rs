//! Determines which calls need the approval of custodians, how many approvals they need, and who may approve.

use super::{POLICY_KEY, read_approval_policy};
use crate::approval::{ApprovalPolicy, PendingApproval};
use crate::cluster::member_list::Custodians;
use crate::codec::Canonical;
use crate::decide::TxnContext;
use crate::decide::custody::root_key::read_slots;
use crate::decide::custody::slots::requires_custodians_and_hsm;
use crate::decide::roles::has_role;
use crate::decide::security_keys::needs_custodians_in_place_of_key;
use crate::error::InternalError;
use crate::mutation;
use crate::name::Identity;
use crate::policy::{Operation, RoleKind, Safeguard};
use crate::record::{RecordKey, Table};
use crate::spiffe::SpiffeId;
use crate::txn::Txn;

/// True if the policy lists the operation, or if the operation could bypass a listed one. For example, a cluster administrator
/// could use `AddGrants` instead of `SetRole`. `AddGrants` by a tenant administrator is not a bypass: tenant administrators cannot
/// call `SetRole`, and the custodians have already approved their right to add grants.
pub(super) fn policy_covers_call(
    txn_ctx: &TxnContext<'_>,
    policy: &ApprovalPolicy,
    requester: &SpiffeId,
    operation: Operation,
) -> Result<bool, InternalError> {
    if policy.requires_approval(operation) {
        return Ok(true);
    }

    let is_implied = operation == Operation::AddGrants
        && policy.requires_approval(Operation::SetRole)
        && !mutation!(AddGrantsNotImplied);
    Ok(is_implied && is_cluster_administrator(txn_ctx, requester)?)
}

pub(super) fn is_cluster_administrator(txn_ctx: &TxnContext<'_>, caller: &SpiffeId) -> Result<bool, InternalError> {
    caller.as_identity().map_or(Ok(false), |identity| has_role(txn_ctx.view, identity, RoleKind::Administrator))
}

/// True if custodians use this call to appoint an administrator. Such a call needs as many signatures as the share threshold. That
/// many custodians gain no new power, because they could read every key anyway. The requester may be one of the signers.
pub(super) fn is_appointment(
    txn_ctx: &TxnContext<'_>,
    requester: &SpiffeId,
    operation: Operation,
) -> Result<bool, InternalError> {
    Ok(operation == Operation::SetRole && !is_cluster_administrator(txn_ctx, requester)?)
}

pub(super) fn may_approve(
    txn_ctx: &TxnContext<'_>,
    custodian: &Identity,
    pending: &PendingApproval,
) -> Result<bool, InternalError> {
    Ok(pending.requester != *custodian || is_appointment(txn_ctx, &pending.requester, pending.operation)?)
}

/// True if the transaction writes a looser approval policy, regardless of which call produced the transaction.
pub(super) fn loosens_policy(policy: &ApprovalPolicy, txn: &Txn) -> bool {
    let Some(put) = txn.puts.iter().find(|put| put.key == POLICY_KEY()) else { return false };
    ApprovalPolicy::from_bytes(&put.value).map_or(true, |next| policy.is_stricter_than(&next))
}

/// True if a call needs approvals regardless of the policy. This includes two calls that could leave the cluster unable to unseal.
/// Removing a slot removes the fallback that is needed if too few custodians remain. Requiring an HSM in addition to the shares
/// makes the shares useless if that HSM is lost. Also true for calls in which custodians' approval replaces a security key.
pub(super) fn always_requires_approval(txn_ctx: &TxnContext<'_>, operation: Operation) -> Result<bool, InternalError> {
    let waits = match operation {
        _ if operation.safeguard() == Safeguard::AlwaysApproved => true,
        Operation::ConsentToResharing => true,
        Operation::RemoveSlot => {
            let slots = read_slots(txn_ctx.view)?;
            requires_custodians_and_hsm(&slots) || slots.len() <= SLOTS_FREELY_REMOVED
        }
        // Retiring a node also removes its HSM slots, but must not wait for approvals: the node may be stolen.
        other => needs_custodians_in_place_of_key(txn_ctx.view, other)?,
    };
    Ok(waits && has_custodians(txn_ctx))
}

pub(super) fn has_custodians(txn_ctx: &TxnContext<'_>) -> bool {
    txn_ctx.view.record(&RecordKey::singleton(Table::Custodians)).is_some()
}

/// If the cluster has this many slots or fewer, removing a slot needs approvals, because fewer than two slots would be left.
const SLOTS_FREELY_REMOVED: usize = 2;

/// Returns how many approvals a call needs. The result never exceeds the share threshold, which a resharing may have lowered since
/// the policy was set. If a call needs approvals regardless of the policy, the result is the threshold or the number of other
/// custodians, whichever is smaller.
pub(super) fn required_approvals(
    txn_ctx: &TxnContext<'_>,
    requester: &SpiffeId,
    operation: Operation,
    holders: &Custodians,
) -> Result<usize, InternalError> {
    if is_appointment(txn_ctx, requester, operation)? {
        return Ok(holders.threshold.into());
    }

    let by_policy = match read_approval_policy(txn_ctx)? {
        Some(policy)
            if operation == Operation::SetApprovalPolicy
                || policy_covers_call(txn_ctx, &policy, requester, operation)? =>
        {
            usize::from(policy.required_approvals())
        }
        Some(_) | None => 0,
    };

    let threshold = usize::from(holders.threshold);
    let others = holders.holders.len().saturating_sub(1);
    // Every waiting change of the key policy needs a threshold of approvals. Even if the change does not loosen the current policy,
    // it may loosen the policy that is in force when the change is executed.
    let needs_threshold = operation == Operation::UpdateKeyPolicy || always_requires_approval(txn_ctx, operation)?;
    let always = if needs_threshold { threshold.min(others) } else { 0 };
    Ok(by_policy.min(threshold).min(others).max(always))
}
