//! Registers the security keys of administrators, and decides which calls must be confirmed with one.

use super::approvals::{ChangeRequest, current_generation};
use super::draft::TxnDraft;
use super::grants::{has_administer, read_grants_of};
use super::roles::has_role;
use super::{Decision, TxnContext, TxnMetadata};
use crate::drbg::Drbg;
use crate::encrypted_records::read_clear;
use crate::error::{ConfirmationRefused, Error, InternalError, InvalidRequest};
use crate::feature_level::FeatureLevel;
use crate::name::Identity;
use crate::policy::{
    Action, AddSecurityKey, Operation, Permit, RemoveSecurityKey, ReplaceSecurityKeys, RoleBinding, RoleKind,
    SetSecurityKeyPolicy,
};
use crate::record::{RecordKey, RecordView, Table};
use crate::security_key::{
    CONFIRMATION_MS_MAX, SECURITY_KEYS_BEFORE_TEAMS_MAX, SECURITY_KEYS_MAX, SECURITY_KEYS_PER_HOLDER_MAX, SecurityKey,
    SecurityKeys, SshPublicKey,
};

/// The error for a call that needs a security key but came through a protocol that cannot carry the signature.
pub const SECURITY_KEY_NEEDS_REQUEST_ID: InvalidRequest =
    InvalidRequest::BadField("this change", "needs your security key and a request_id: use `claviger`");

pub fn read_security_keys(view: &dyn RecordView) -> Result<SecurityKeys, InternalError> {
    Ok(read_clear(view, &SecurityKeys::record_key())?.map(|(record, _)| record).unwrap_or_default())
}

/// # Errors
/// `FailedPrecondition` unless `holder` is an administrator and the key is new; `TooMany`.
pub fn add_security_key(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<AddSecurityKey>,
    holder: &Identity,
    public: &SshPublicKey,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<()>, Error> {
    let record = read_security_keys(txn_ctx.view)?;
    append_security_key_and_finish(txn_ctx, &permit, record, holder, public, metadata, drbg)
}

/// Like [`add_security_key`], but the new key replaces all keys of `holder`. Custodians must approve this.
pub fn replace_security_keys(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<ReplaceSecurityKeys>,
    holder: &Identity,
    public: &SshPublicKey,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<()>, Error> {
    let mut record = read_security_keys(txn_ctx.view)?;
    record.keys.retain(|key| key.holder != *holder);
    append_security_key_and_finish(txn_ctx, &permit, record, holder, public, metadata, drbg)
}

fn append_security_key_and_finish<A: Action>(
    txn_ctx: &TxnContext<'_>,
    permit: &Permit<A>,
    mut record: SecurityKeys,
    holder: &Identity,
    public: &SshPublicKey,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<()>, Error> {
    txn_ctx.require_feature_level(FeatureLevel::SECURITY_KEYS)?;
    if !is_cluster_or_tenant_administrator(txn_ctx, holder)? {
        let reason = "only administrators have security keys: give that role first, or `administer` in a tenant";
        return Err(InvalidRequest::FailedPrecondition(reason).into());
    }

    if record.keys.iter().any(|key| key.public == *public) {
        return Err(InvalidRequest::FailedPrecondition("this security key is registered already").into());
    }
    if record.keys.len() >= SECURITY_KEYS_MAX || record.keys_of_holder(holder).count() >= SECURITY_KEYS_PER_HOLDER_MAX {
        return Err(InvalidRequest::TooMany(
            "there are too many security keys (the limit is 8 for each administrator, and 1,024 in total); remove one \
             first",
        )
        .into());
    }
    if record.keys.len() >= SECURITY_KEYS_BEFORE_TEAMS_MAX {
        txn_ctx.require_feature_level(FeatureLevel::TEAMS)?;
    }

    let added_by = permit.caller().identity()?.clone();
    let added = txn_ctx.display_time();
    record.keys.push(SecurityKey { holder: holder.clone(), public: public.clone(), added_by, added });

    let mut draft = TxnDraft::from_permit(txn_ctx, permit);
    draft.require_unchanged(&RoleBinding::record_key(holder));
    draft.require_unchanged(&txn_ctx.keyring.grant_record_key(&holder.clone().into()));
    draft.put_clear(SecurityKeys::record_key(), &record);
    Ok(draft.finish_into_decision(metadata, &[], (), drbg))
}

/// # Errors
/// `NotFound`; `FailedPrecondition` for the caller's own last key while keys are required.
pub fn remove_security_key(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<RemoveSecurityKey>,
    holder: &Identity,
    fingerprint: &str,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<()>, Error> {
    let mut record = read_security_keys(txn_ctx.view)?;
    let is_named = |key: &SecurityKey| key.holder == *holder && key.public.fingerprint() == fingerprint;
    let index = record.keys.iter().position(is_named).ok_or(InvalidRequest::NotFound)?;
    record.keys.remove(index);

    if record.required.is_some() && permit.caller().id() == holder && record.keys_of_holder(holder).next().is_none() {
        return Err(InvalidRequest::FailedPrecondition("this is your last security key: add another one first").into());
    }

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    draft.put_clear(SecurityKeys::record_key(), &record);
    Ok(draft.finish_into_decision(metadata, &[], (), drbg))
}

/// # Errors
/// `FailedPrecondition` if nothing would change, and in a cluster without custodians.
pub fn set_security_key_policy(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<SetSecurityKeyPolicy>,
    required: bool,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<()>, Error> {
    txn_ctx.require_feature_level(FeatureLevel::SECURITY_KEYS)?;
    let record = read_security_keys(txn_ctx.view)?;
    if record.required.is_some() == required {
        let sentence = if required { "security keys are required already" } else { "security keys are not required" };
        return Err(InvalidRequest::FailedPrecondition(sentence).into());
    }
    if txn_ctx.view.record(&RecordKey::singleton(Table::Custodians)).is_none() {
        let sentence = "this cluster cannot require security keys, because it has no custodians to approve the \
             replacement of a lost key";
        return Err(InvalidRequest::FailedPrecondition(sentence).into());
    }

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    draft.put_clear(
        SecurityKeys::record_key(),
        &SecurityKeys { required: required.then(|| txn_ctx.display_time()), ..record },
    );
    Ok(draft.finish_into_decision(metadata, &[], (), drbg))
}

/// Removes the security keys of an identity that stops being an administrator. Otherwise the keys would become valid again if another
/// person got the same name and role.
pub(super) fn remove_security_keys_of_former_admin(
    view: &dyn RecordView,
    draft: &mut TxnDraft<'_, '_>,
    holder: &Identity,
) -> Result<(), InternalError> {
    // Nodes below this feature level cannot read a precondition on the security keys table.
    if FeatureLevel::from_view(view) >= FeatureLevel::SECURITY_KEYS {
        draft.require_unchanged(&SecurityKeys::record_key());
    }

    let mut record = read_security_keys(view)?;
    if record.keys_of_holder(holder).next().is_some() {
        record.keys.retain(|key| key.holder != *holder);
        draft.put_clear(SecurityKeys::record_key(), &record);
    }
    Ok(())
}

fn is_cluster_or_tenant_administrator(txn_ctx: &TxnContext<'_>, identity: &Identity) -> Result<bool, InternalError> {
    Ok(has_role(txn_ctx.view, identity, RoleKind::Administrator)?
        || has_administer(&read_grants_of(txn_ctx, &identity.clone().into())?))
}

/// True if the call needs custodians' approval instead of a security key confirmation, because the security key may have been lost.
pub(super) fn needs_custodians_in_place_of_key(
    view: &dyn RecordView,
    operation: Operation,
) -> Result<bool, InternalError> {
    Ok(match operation {
        Operation::ReplaceSecurityKeys => true,
        // While security keys are required, the only possible change is to stop requiring them.
        Operation::SetSecurityKeyPolicy => read_security_keys(view)?.required.is_some(),
        _ => false,
    })
}

/// Checks the security key confirmation of a dangerous call, if the call needs one. Programs with the right to manage keys need no
/// confirmation, because an administrator confirmed the grant of that right.
pub(super) fn check_security_key_confirmation(
    txn_ctx: &TxnContext<'_>,
    request: &ChangeRequest<'_>,
) -> Result<(), Error> {
    let record = read_security_keys(txn_ctx.view)?;
    let ChangeRequest { requester, operation, idempotency_key, confirmation, .. } = *request;

    // The call that turns on the requirement must be confirmed too. This proves that its caller has a working security key.
    let required = record.required.is_some() || operation == Operation::SetSecurityKeyPolicy;
    // Custodians agree to new shares by signing with their old shares. A lost security key must not delay their consent.
    let by_custodians =
        operation == Operation::ConsentToResharing || needs_custodians_in_place_of_key(txn_ctx.view, operation)?;
    let Some(requester) = requester.as_identity().filter(|_| required && !by_custodians) else { return Ok(()) };
    if !is_cluster_or_tenant_administrator(txn_ctx, requester)? {
        return Ok(());
    }

    if record.keys_of_holder(requester).next().is_none() {
        return Err(ConfirmationRefused::NoKey.into());
    }
    // Without a request id, one signature could be replayed to repeat the change. The resharing request is exempt: it has no id
    // field.
    if idempotency_key.is_none() && operation != Operation::BeginResharing {
        return Err(SECURITY_KEY_NEEDS_REQUEST_ID.into());
    }

    let confirmation = confirmation.ok_or(InvalidRequest::Unconfirmed)?;
    // Compare with the node's clock instead of cluster time, because cluster time may have run ahead.
    if confirmation.time.0.abs_diff(txn_ctx.clock.0) > CONFIRMATION_MS_MAX {
        return Err(ConfirmationRefused::OtherTime.into());
    }

    let statement =
        confirmation.statement_to_sign(&txn_ctx.lineage, current_generation(txn_ctx)?, requester, operation);
    Ok(SshPublicKey::verify_signed_by_any_with_touch_and_pin(
        record.keys_of_holder(requester),
        statement.as_bytes(),
        &confirmation.signature,
    )?)
}

#[cfg(test)]
mod tests;
