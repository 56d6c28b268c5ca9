//! Reads and changes the policies of tenants.

use super::draft::TxnDraft;
use super::key_policy::rely_on_key_rules;
use super::{Decision, TxnContext, TxnMetadata};
use crate::codec::Canonical;
use crate::drbg::Drbg;
use crate::error::{Error, InternalError, InvalidRequest};
use crate::feature_level::FeatureLevel;
use crate::keys::key::{KEYS_MAX, TenantPolicy};
use crate::name::Segment;
use crate::policy::{Permit, SetObjectQuota, UpdateTenant};
use crate::record::{Collection, Table};
use crate::txn::Precondition;

/// Live and restorable objects together are limited to the tenant's object quota multiplied by this factor.
const STORED_OBJECTS_PER_QUOTA: u32 = 10;

/// A change to a tenant's settings. For each field, None keeps the setting, and 0 removes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UpdateTenantRequest {
    pub rotation_period_ms: Option<u64>,
    pub destroy_wait_ms: Option<u64>,
    pub keys_max: Option<u32>,
}

pub fn read_tenant_policy(txn_ctx: &TxnContext<'_>, tenant: &Segment) -> Result<TenantPolicy, InternalError> {
    let found = txn_ctx
        .encrypted_records()
        .read_and_decrypt(txn_ctx.view, &txn_ctx.keyring.tenant_policy_record_key(tenant))?;
    Ok(found.map(|(policy, _)| policy).unwrap_or_default())
}

/// True if the tenant has a policy, or ever had a key or an object.
pub fn tenant_exists(txn_ctx: &TxnContext<'_>, tenant: &Segment) -> bool {
    let had =
        |table| txn_ctx.view.collection_version(&Collection { table, tenant: txn_ctx.keyring.tenant_tag(tenant) }) > 0;
    had(Table::Key)
        || had(Table::Material)
        || txn_ctx.view.record(&txn_ctx.keyring.tenant_policy_record_key(tenant)).is_some()
}

/// Sets the tenant's object quota. A value of 0 removes the quota.
pub fn set_object_quota(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<SetObjectQuota>,
    most: u32,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<TenantPolicy>, Error> {
    txn_ctx.require_feature_level(FeatureLevel::RESTORABLE_OBJECTS)?;
    if most > KEYS_MAX {
        return Err(InvalidRequest::BadField("objects_max", "must be up to 100,000, or 0 for no quota").into());
    }

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    let mut policy = read_tenant_policy(txn_ctx, permit.scope())?;
    if most == 0 {
        policy.objects = 0;
        policy.restorable_objects = None;
    } else if policy.objects_max == 0 {
        let objects = Collection { table: Table::Material, tenant: txn_ctx.keyring.tenant_tag(permit.scope()) };
        draft.add_precondition(Precondition::Members(objects, txn_ctx.view.collection_version(&objects)));
        policy.objects = count_records_until_over_limit(txn_ctx, &objects, most);
    }

    policy.objects_max = most;
    if policy.objects > most {
        return Err(
            InvalidRequest::BadField("objects_max", "is below the number of objects that the tenant has").into()
        );
    }

    let bytes = policy.to_bytes();
    draft.put_sealed(txn_ctx.keyring.tenant_policy_record_key(permit.scope()), &bytes, drbg);
    Ok(draft.finish_into_decision(metadata, &bytes, policy, drbg))
}

/// Counts new objects against the tenant's quota, if it has one. Call this only once per transaction.
pub(super) fn charge_object_quota(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    tenant: &Segment,
    count: u32,
    drbg: &mut Drbg,
) -> Result<(), Error> {
    let record_key = txn_ctx.keyring.tenant_policy_record_key(tenant);
    let mut policy = read_tenant_policy(txn_ctx, tenant)?;
    draft.require_unchanged(&record_key);
    if policy.objects_max == 0 {
        return Ok(());
    }
    if policy.objects + count > policy.objects_max {
        return Err(InvalidRequest::TooMany(
            "there are too many objects in this tenant; destroy some, or ask an administrator to raise its quota",
        )
        .into());
    }

    let stored_max = policy.objects_max * STORED_OBJECTS_PER_QUOTA;
    if policy.restorable_objects.is_none() && txn_ctx.require_feature_level(FeatureLevel::TENANT_COUNTS).is_ok() {
        let restorable = Collection { table: Table::RestorableObject, tenant: txn_ctx.keyring.tenant_tag(tenant) };
        draft.add_precondition(Precondition::Members(restorable, txn_ctx.view.collection_version(&restorable)));
        // Counting stops early above the limit. Such an incomplete count is never stored, because the check below then fails.
        policy.restorable_objects = Some(count_records_until_over_limit(txn_ctx, &restorable, stored_max));
    }

    if policy.objects + policy.restorable_objects.unwrap_or(0) + count > stored_max {
        let limit = "there are too many objects in this tenant (the limit is ten times its quota, including destroyed \
             objects that can still be restored); wait until their material is deleted, or ask an administrator to \
             raise the quota";
        return Err(InvalidRequest::TooMany(limit).into());
    }

    draft.put_sealed(record_key, &TenantPolicy { objects: policy.objects + count, ..policy }.to_bytes(), drbg);
    Ok(())
}

pub(super) struct ObjectCountChange {
    pub live: i32,
    pub restorable: i32,
}

/// Adds to the tenant's counts of live and restorable objects, if those counts are kept. Returns the policy as it was before.
pub(super) fn adjust_object_counts(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    tenant: &Segment,
    change: ObjectCountChange,
    drbg: &mut Drbg,
) -> Result<TenantPolicy, InternalError> {
    let record_key = txn_ctx.keyring.tenant_policy_record_key(tenant);
    let before = read_tenant_policy(txn_ctx, tenant)?;
    draft.require_unchanged(&record_key);

    let after = TenantPolicy {
        objects: before.objects.saturating_add_signed(change.live),
        restorable_objects: before.restorable_objects.map(|count| count.saturating_add_signed(change.restorable)),
        ..before
    };
    if before.objects_max > 0 && after != before {
        draft.put_sealed(record_key, &after.to_bytes(), drbg);
    }
    Ok(before)
}

pub fn update_tenant_policy(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<UpdateTenant>,
    req: UpdateTenantRequest,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<TenantPolicy>, Error> {
    if req == UpdateTenantRequest::default() {
        return Err(InvalidRequest::BadRequest(
            "the request changes nothing; set rotation_period, destroy_scheduled_duration or keys_max",
        )
        .into());
    }

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    let mut policy = read_tenant_policy(txn_ctx, permit.scope())?;
    let before = policy;
    policy.rotation_period_ms = req.rotation_period_ms.unwrap_or(policy.rotation_period_ms);
    policy.destroy_wait_ms = req.destroy_wait_ms.unwrap_or(policy.destroy_wait_ms);

    // Check only the defaults that change. An unchanged default may have been set before the key policy rule existed.
    let rules = rely_on_key_rules(txn_ctx, &mut draft, permit.scope())?;
    if ![0, before.rotation_period_ms].contains(&policy.rotation_period_ms) {
        rules.check_rotation_period(policy.rotation_period_ms)?;
    }
    if ![0, before.destroy_wait_ms].contains(&policy.destroy_wait_ms) {
        rules.check_destroy_wait(policy.destroy_wait_ms)?;
    }

    match req.keys_max {
        None => {}
        Some(0) => {
            policy.keys_max = 0;
            policy.keys = 0;
        }
        Some(most @ 1..=KEYS_MAX) if policy.keys_max > 0 => policy.keys_max = most,
        Some(most @ 1..=KEYS_MAX) => {
            let keys = Collection { table: Table::Key, tenant: txn_ctx.keyring.tenant_tag(permit.scope()) };
            draft.add_precondition(Precondition::Members(keys, txn_ctx.view.collection_version(&keys)));
            policy.keys_max = most;
            policy.keys = count_records_until_over_limit(txn_ctx, &keys, most);
        }
        Some(_) => {
            return Err(InvalidRequest::BadField("keys_max", "must be up to 100,000, or 0 for no quota").into());
        }
    }
    if policy.keys > policy.keys_max {
        return Err(InvalidRequest::BadField("keys_max", "is below the number of keys that the tenant has").into());
    }

    draft.changes_nothing = policy == before;
    let bytes = policy.to_bytes();
    draft.put_sealed(txn_ctx.keyring.tenant_policy_record_key(permit.scope()), &bytes, drbg);
    Ok(draft.finish_into_decision(metadata, &bytes, policy, drbg))
}

/// Counts the records of a collection. Stops soon after the count exceeds `most`, so a result above `most` may be too low.
fn count_records_until_over_limit(txn_ctx: &TxnContext<'_>, keys: &Collection, most: u32) -> u32 {
    const PAGE_RECORDS: usize = 256;

    let mut count = 0;
    let mut after = None;
    while count <= most {
        let page = txn_ctx.view.scan_collection(keys, after, PAGE_RECORDS);
        let Some((last, _)) = page.last() else { break };
        count += page.len() as u32;
        after = Some(last.tag);
    }
    count
}

/// Counts a new key against the tenant's quota, if it has one. Returns the tenant's policy.
pub(super) fn charge_key_quota(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    tenant: &Segment,
    drbg: &mut Drbg,
) -> Result<TenantPolicy, Error> {
    let record_key = txn_ctx.keyring.tenant_policy_record_key(tenant);
    let policy = read_tenant_policy(txn_ctx, tenant)?;
    draft.require_unchanged(&record_key);

    if policy.keys_max > 0 {
        if policy.keys >= policy.keys_max {
            return Err(InvalidRequest::TooMany(
                "there are too many keys in this tenant; ask an administrator to raise its quota, keys_max",
            )
            .into());
        }
        draft.put_sealed(record_key, &TenantPolicy { keys: policy.keys + 1, ..policy }.to_bytes(), drbg);
    }
    Ok(policy)
}
