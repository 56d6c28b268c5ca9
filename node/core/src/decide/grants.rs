//! Adds, removes and lists the grants of one tenant. A grantee has one record for all tenants, and these calls change only the
//! entries of the tenant that their permit covers.

use super::draft::TxnDraft;
use super::names::{charge_granted_names, keep_former_name};
use super::roles::{CallerRoles, read_roles_and_attach_grants, write_roles_and_grants};
use super::{Decision, LIST_PAGE_BYTES_MAX, TxnContext, TxnMetadata};
use crate::codec::Canonical;
use crate::decide::subject;
use crate::drbg::Drbg;
use crate::error::{Error, InternalError, InvalidRequest};
use crate::mutation;
use crate::name::{KeyName, Segment};
use crate::policy::{
    Action, AddGrants, GRANTS_MAX, GrantRecord, GrantUse, KeyGrant, KeySelector, ListGrants, Permit, RemoveGrants,
    RoleKind, UseSet, read_grants,
};
use crate::record::{Collection, Table, TenantTag};
use crate::spiffe::Grantee;

/// Maximum number of grants that one tenant's administrators may give to one grantee. The limit leaves room for other tenants' grants.
const GRANTS_OF_TENANT_MAX: usize = GRANTS_MAX / 4;
/// Maximum size of one grant in a response, in bytes. It covers a tenant name, a key name, and their encoding overhead.
pub(super) const GRANT_BYTES_MAX: usize = 228;
/// Maximum number of records that are read for one page. Most of them may belong to other tenants.
const RECORDS_READ_MAX: usize = 2_048;
const RECORDS_AT_ONCE: usize = 128;

pub(super) const GRANT_RECORDS: Collection = Collection { table: Table::Grant, tenant: TenantTag([0; 16]) };

pub(super) const ROLE_FOR_WORKLOAD: InvalidRequest = InvalidRequest::BadRequest(
    "a workload or a pattern can have only rights to keys and objects; a role or `administer` needs a name such as \
     spiffe://example.org/claviger/operator/tina",
);

/// The rights to add or to remove.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrantChange {
    pub grantee: Grantee,
    /// From 1 to [`GRANTS_MAX`] grants. Each resource may appear only once.
    pub grants: Vec<KeyGrant>,
}

/// Adds grants. The outcome lists the grantee's grants in the tenant after the change, and may be empty.
///
/// # Errors
/// `Denied` if a tenant administrator tries to grant `administer`; `BadRequest`, `RolesExclude`, `TooMany`, `FailedPrecondition`.
pub fn add_grants(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<AddGrants>,
    change: &GrantChange,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<GrantRecord>, Error> {
    check_change(&permit, change)?;
    let before = read_grants_of(txn_ctx, &change.grantee)?;
    let after = add_up(&before, &change.grants);
    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);

    if !permit.has_role(RoleKind::Administrator) {
        let of_tenant = after.iter().filter(|grant| grant.tenant == *permit.scope()).count();
        if after.len() > before.len() && of_tenant > GRANTS_OF_TENANT_MAX {
            let limit =
                "this grantee has too many grants in this tenant (the limit is 64); use a prefix, such as orders-*";
            return Err(InvalidRequest::TooMany(limit).into());
        }

        let count_for_objects = |grants: &[KeyGrant]| grants.iter().filter(|grant| grant.is_for_objects()).count();
        if count_for_objects(&after) > count_for_objects(&before) {
            check_team_may_give_objects(txn_ctx, &mut draft, &change.grantee, permit.scope())?;
        }

        let mut names = resources_to_name(txn_ctx, &after, &before);
        if before.is_empty() {
            names.push(change.grantee.to_string());
        }
        charge_granted_names(txn_ctx, &mut draft, permit.scope(), names, drbg)?;
    }

    let after = read_roles_and_attach_grants(txn_ctx.view, &change.grantee, after)?;
    write_and_finish(txn_ctx, draft, &permit, &before, after, metadata, drbg)
}

/// Removes grants, and ignores rights that the grantee does not have. The outcome is the same as for [`add_grants`].
///
/// # Errors
/// `Denied` if a tenant administrator tries to remove `administer`; `BadRequest`.
pub fn remove_grants(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<RemoveGrants>,
    change: &GrantChange,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<GrantRecord>, Error> {
    check_change(&permit, change)?;
    let before = read_grants_of(txn_ctx, &change.grantee)?;

    let reduce = |grant: &KeyGrant| {
        let removed = change.grants.iter().find(|removed| removed.resource() == grant.resource());
        grant.with_uses(grant.uses.difference(removed.map_or(UseSet::default(), |removed| removed.uses)))
    };
    let after = before.iter().filter_map(reduce).collect();

    let draft = TxnDraft::from_permit(txn_ctx, &permit);
    let after = read_roles_and_attach_grants(txn_ctx.view, &change.grantee, after)?;
    write_and_finish(txn_ctx, draft, &permit, &before, after, metadata, drbg)
}

fn check_change<A: Action<On = Segment>>(permit: &Permit<A>, change: &GrantChange) -> Result<(), Error> {
    let is_cluster_administrator = permit.has_role(RoleKind::Administrator);
    if change.grants.iter().any(|grant| grant.tenant != *permit.scope()) && !mutation!(GrantTenantNotChecked) {
        let refusal = InvalidRequest::BadRequest(
            "a grant is for a different tenant than the request; send one request for each tenant",
        );
        return Err(if is_cluster_administrator { refusal.into() } else { Error::Denied });
    }
    if has_administer(&change.grants) && !is_cluster_administrator {
        return Err(Error::Denied);
    }

    if change.grants.is_empty() {
        return Err(InvalidRequest::BadRequest("the request has no grants; give at least one").into());
    }
    Ok(check_each_resource_once(&change.grants)?)
}

fn write_and_finish<A: Action<On = Segment>>(
    txn_ctx: &TxnContext<'_>,
    mut draft: TxnDraft<'_, '_>,
    permit: &Permit<A>,
    before: &[KeyGrant],
    after: CallerRoles,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<GrantRecord>, Error> {
    if after.kinds.contains(RoleKind::Administrator) && !after.grants.is_empty() {
        return Err(InvalidRequest::RolesExclude.into());
    }

    if after.grants == before {
        draft.changes_nothing = true;
        draft.require_unchanged(&txn_ctx.keyring.grant_record_key(&after.grantee));
    } else {
        write_roles_and_grants(txn_ctx, &mut draft, permit, before, &after, drbg)?;
    }

    let outcome = keep_tenant(GrantRecord { grantee: after.grantee, grants: after.grants }, Some(permit.scope()));
    Ok(draft.finish_into_decision(metadata, &outcome.to_bytes(), outcome, drbg))
}

/// Stops one team from giving object rights to another team's KMIP clients. A KMIP client that names no tenant uses the one tenant
/// in which it has object rights. If the client already has such a tenant, rights in a second tenant would break the client. If the
/// client has no such tenant yet, it would store its keys in the granting tenant. A grant to a pattern could capture the keys of
/// all future clients in this way.
fn check_team_may_give_objects(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    grantee: &Grantee,
    tenant: &Segment,
) -> Result<(), Error> {
    if let Grantee::Pattern(_) = grantee {
        let reason = "only a cluster administrator can give a pattern its first right to objects; grant the right to \
             each KMIP client by name instead";
        return Err(InvalidRequest::FailedPrecondition(reason).into());
    }

    for record in read_grants_with_patterns_above(txn_ctx, grantee)? {
        draft.require_unchanged(&txn_ctx.keyring.grant_record_key(&record.grantee));
        if record.grants.iter().any(|grant| grant.is_for_objects() && grant.tenant != *tenant) {
            let reason = "this caller has rights to objects in another tenant, and as a KMIP client it would no longer find \
                          those objects: name another caller, or ask an administrator of the cluster";
            return Err(InvalidRequest::FailedPrecondition(reason).into());
        }
    }
    Ok(())
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrantList {
    /// Each record has at least one grant, and contains only grants of the requested tenant.
    pub records: Vec<GrantRecord>,
    /// Where the next page begins, if there may be one.
    pub next: Option<[u8; 32]>,
}

/// Up to `limit` grantees after `after`. A page may be empty although more pages follow.
pub fn list_grants(
    txn_ctx: &TxnContext<'_>,
    permit: &Permit<ListGrants>,
    mut after: Option<[u8; 32]>,
    limit: usize,
) -> Result<GrantList, InternalError> {
    let mut records = Vec::new();
    let mut bytes_read = 0;
    let mut grants = 0;

    for _ in 0..RECORDS_READ_MAX / RECORDS_AT_ONCE {
        let found = txn_ctx.view.scan_collection(&GRANT_RECORDS, after, RECORDS_AT_ONCE);
        for (record_key, sealed) in &found {
            after = Some(record_key.tag);
            let Some(record) = txn_ctx.decrypt_or_skip(record_key, sealed)? else { continue };

            let record = keep_tenant(record, permit.scope().as_ref());
            bytes_read += sealed.value.len();
            grants += record.grants.len();
            if !record.grants.is_empty() {
                records.push(record);
            }

            if records.len() == limit || bytes_read.max(grants * GRANT_BYTES_MAX) >= LIST_PAGE_BYTES_MAX {
                return Ok(GrantList { records, next: after });
            }
        }

        if found.len() < RECORDS_AT_ONCE {
            return Ok(GrantList { records, next: None });
        }
    }
    Ok(GrantList { records, next: after })
}

/// Lists the grantee's own grants, followed by the grants of the patterns that match the grantee.
pub fn list_grants_of_grantee(
    txn_ctx: &TxnContext<'_>,
    permit: &Permit<ListGrants>,
    grantee: &Grantee,
) -> Result<GrantList, InternalError> {
    let all = read_grants_with_patterns_above(txn_ctx, grantee)?.into_iter();
    let visible = all.map(|record| keep_tenant(record, permit.scope().as_ref()));
    Ok(GrantList { records: visible.filter(|record| !record.grants.is_empty()).collect(), next: None })
}

fn keep_tenant(mut record: GrantRecord, tenant: Option<&Segment>) -> GrantRecord {
    record.grants.retain(|grant| tenant.is_none_or(|tenant| grant.tenant == *tenant));
    record
}

/// Returns one record for the grantee and one for each pattern that covers it, including records without grants.
pub fn read_grants_with_patterns_above(
    txn_ctx: &TxnContext<'_>,
    grantee: &Grantee,
) -> Result<Vec<GrantRecord>, InternalError> {
    let read = |grantee| Ok(GrantRecord { grants: read_grants_of(txn_ctx, &grantee)?, grantee });
    grantee.with_patterns_above().into_iter().map(read).collect()
}

/// Reads the grants in the grantee's own record, across all tenants.
pub fn read_grants_of(txn_ctx: &TxnContext<'_>, grantee: &Grantee) -> Result<Vec<KeyGrant>, InternalError> {
    read_grants(&txn_ctx.encrypted_records(), txn_ctx.view, &txn_ctx.keyring.grant_record_key(grantee), grantee)
}

pub(super) fn has_administer(grants: &[KeyGrant]) -> bool {
    grants.iter().any(|grant| grant.allows(GrantUse::Administer))
}

/// Merges two lists of grants into one list with one entry per resource.
pub(super) fn add_up(grants: &[KeyGrant], more: &[KeyGrant]) -> Vec<KeyGrant> {
    let mut sum = grants.to_vec();
    for grant in more {
        match sum.iter_mut().find(|entry| entry.resource() == grant.resource()) {
            Some(entry) => entry.uses = entry.uses.union(grant.uses),
            None => sum.push(grant.clone()),
        }
    }
    sum
}

pub(super) fn check_each_resource_once(grants: &[KeyGrant]) -> Result<(), InvalidRequest> {
    if grants.len() > GRANTS_MAX {
        return Err(InvalidRequest::TooManyInRequest(
            "the request has too many keys for one identity (the limit is 256); use a prefix, such as orders-*",
        ));
    }

    let mut resources: Vec<_> = grants.iter().map(KeyGrant::resource).collect();
    resources.sort_unstable();
    let is_valid = grants.iter().all(|grant| !grant.uses.is_empty()) && resources.is_sorted_by(|a, b| a < b);
    if is_valid {
        Ok(())
    } else {
        Err(InvalidRequest::BadRequest(
            "a key is listed twice, or has no rights; list each key once, with at least one right",
        ))
    }
}

/// Checks and writes a grantee's record, or deletes the record if it is empty. Stores the names of removed resources as former
/// names.
pub(super) fn write_grant_record(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    before: &[KeyGrant],
    record: &GrantRecord,
    drbg: &mut Drbg,
) -> Result<(), Error> {
    txn_ctx.require_feature_level(record.required_feature_level())?;
    if record.grants.len() > GRANTS_MAX {
        return Err(InvalidRequest::TooMany(
            "this grantee has too many grants across all tenants (the limit is 256); use a prefix, such as orders-*",
        )
        .into());
    }
    check_tenant_administrator(record)?;

    for lost in resources_to_name(txn_ctx, before, &record.grants) {
        keep_former_name(txn_ctx, draft, lost, drbg);
    }

    let record_key = txn_ctx.keyring.grant_record_key(&record.grantee);
    if record.grants.is_empty() {
        draft.delete(record_key);
    } else {
        draft.put_sealed(record_key, &record.to_bytes(), drbg);
    }
    Ok(())
}

/// Returns the resources that are in `grants` but not in `others`, as text. Skips resources that are existing keys. A key's record is
/// never deleted, so the key's name does not have to be preserved separately.
fn resources_to_name(txn_ctx: &TxnContext<'_>, grants: &[KeyGrant], others: &[KeyGrant]) -> Vec<String> {
    let is_existing_key = |grant: &KeyGrant| match &grant.keys {
        KeySelector::Key(key) => {
            let name = KeyName { tenant: grant.tenant.clone(), key: key.clone() };
            txn_ctx.view.version(&txn_ctx.keyring.key_record_key(&name)) != 0
        }
        KeySelector::All | KeySelector::Prefix(_) => false,
    };

    let only_here = grants.iter().filter(|grant| others.iter().all(|other| other.resource() != grant.resource()));
    only_here.filter(|grant| !is_existing_key(grant)).map(subject::for_grant_scope).collect()
}

/// Refuses a record that gives a tenant's administrator a grant to use that tenant's keys. Such a grant would have no effect, because
/// authorization never lets administrators use their own tenant's keys.
fn check_tenant_administrator(record: &GrantRecord) -> Result<(), InvalidRequest> {
    let allowed = UseSet::from_uses(&[GrantUse::Administer, GrantUse::Manage]);
    for administered in record.grants.iter().filter(|grant| grant.allows(GrantUse::Administer)) {
        if record.grantee.as_identity().is_none() {
            return Err(ROLE_FOR_WORKLOAD);
        }

        let mut of_tenant = record.grants.iter().filter(|grant| grant.tenant == administered.tenant);
        if of_tenant.any(|grant| !grant.uses.difference(allowed).is_empty()) {
            return Err(InvalidRequest::FailedPrecondition(
                "an administrator of a tenant cannot use its keys or objects as well: give those rights to another identity",
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
