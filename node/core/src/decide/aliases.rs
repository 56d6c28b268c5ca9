//! Creates, changes, deletes and lists aliases. An alias of a destroyed key counts as absent.
//!
//! A key and an alias never have the same name. Otherwise a program with the grant `orders*=manage` could create a key named
//! `orders`, and that key would receive the calls meant for `alias/orders`.

use super::annotations::{read_annotations, write_annotations};
use super::draft::TxnDraft;
use super::names::{GRANTED_NAMES_MAX, charge_granted_names, keep_former_name};
use super::{Decision, TxnContext, TxnMetadata, read_key, read_tenant_policy};
use crate::codec::Canonical;
use crate::drbg::Drbg;
use crate::error::{Error, InternalError, InvalidRequest};
use crate::keys::alias::AliasRecord;
use crate::keys::annotations::ALIASES_PER_KEY_MAX;
use crate::keys::key::{KeyRecord, VersionState};
use crate::mutation;
use crate::name::{AliasName, KeyName, Segment, ShortAliasName, ShortKeyName};
use crate::policy::{Action, CreateAlias, DeleteAlias, ListAliases, Permit, UpdateAlias};
use crate::record::{Collection, Table, TenantTag};
use std::collections::BTreeMap;

/// Reads the alias's record. Returns the record even if the key that the alias points to is destroyed.
pub fn read_alias(txn_ctx: &TxnContext<'_>, name: &AliasName) -> Result<Option<AliasRecord>, InternalError> {
    let record_key = txn_ctx.keyring.alias_record_key(name);
    match txn_ctx.encrypted_records().read_and_decrypt::<AliasRecord>(txn_ctx.view, &record_key)? {
        Some((alias, _)) if alias.name != *name => Err(InternalError("an alias record is stored under the wrong name")),
        found => Ok(found.map(|(alias, _)| alias)),
    }
}

fn read_undestroyed_key(txn_ctx: &TxnContext<'_>, name: &KeyName) -> Result<Option<KeyRecord>, InternalError> {
    Ok(read_key(txn_ctx, name)?.map(|(key, _)| key).filter(|key| !key.is_destroyed()))
}

fn has_had_aliases(txn_ctx: &TxnContext<'_>, tenant: TenantTag) -> bool {
    txn_ctx.view.collection_version(&Collection { table: Table::Alias, tenant }) > 0
}

/// Adds a precondition to the creation of a key: no alias has the key's name.
///
/// Nodes below feature level 8 cannot read a precondition on an alias, so the precondition is added only if the tenant has ever had
/// an alias. If the tenant's first alias is created concurrently, the conflict is still detected. Creating that alias rewrites the
/// tenant's policy record, and every key creation has a precondition on that record.
pub(super) fn reserve_name_for_key<A: Action<On = KeyName>>(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    permit: &Permit<A>,
    tenant: TenantTag,
    drbg: &mut Drbg,
) -> Result<(), Error> {
    if !has_had_aliases(txn_ctx, tenant) {
        return Ok(());
    }
    let Some(name) = AliasName::of_key_name(permit.key_name()) else { return Ok(()) };

    let record_key = txn_ctx.keyring.alias_record_key(&name);
    let is_released = release_name(txn_ctx, draft, &name, drbg)?;

    // If an alias once had this name, programs that still use the alias would now reach the new key.
    let was_alias =
        is_released || draft.require_unchanged(&txn_ctx.keyring.former_name_record_key(&name.to_string())) > 0;
    if was_alias && !permit.may_redirect_here() {
        return Err(InvalidRequest::BadField(
            "name",
            "was used by an alias before: choose another name, or ask an administrator to create the key",
        )
        .into());
    }

    if is_released {
        draft.delete(record_key);
        keep_former_name(txn_ctx, draft, name.to_string(), drbg);
    } else if !mutation!(AliasNameNotWatched) {
        draft.require_unchanged(&record_key);
    }
    Ok(())
}

/// Fails if an alias has this name. Returns true if the name belongs to the alias of a destroyed key. The caller must then replace
/// or delete that alias record.
fn release_name(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    name: &AliasName,
    drbg: &mut Drbg,
) -> Result<bool, Error> {
    let Some(old) = read_alias(txn_ctx, name)? else { return Ok(false) };
    if read_undestroyed_key(txn_ctx, &old.target())?.is_some() {
        return Err(InvalidRequest::AlreadyExists.into());
    }

    draft.require_unchanged(&txn_ctx.keyring.key_record_key(&old.target()));
    remove_from_target(txn_ctx, draft, &old, drbg)?;
    Ok(true)
}

fn remove_from_target(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    alias: &AliasRecord,
    drbg: &mut Drbg,
) -> Result<(), Error> {
    let mut annotations = read_annotations(txn_ctx, &alias.target())?;
    annotations.aliases.remove(&alias.name.alias);
    write_annotations(txn_ctx, draft, &alias.target(), &annotations, drbg)
}

/// Writes the alias, and adds it to the annotations of the key that it points to. Returns that key.
fn write_alias<A: Action<On = Segment>>(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    permit: &Permit<A>,
    alias: &AliasRecord,
    drbg: &mut Drbg,
) -> Result<KeyRecord, Error> {
    let target = alias.target();
    if permit.gains_by_redirecting_to(&target) {
        return Err(Error::Denied);
    }

    let key = read_undestroyed_key(txn_ctx, &target)?.ok_or(InvalidRequest::NotFound)?;
    if let Some(VersionState::DestroyScheduled(time)) = key.find_version(key.primary).map(|primary| primary.state) {
        return Err(InvalidRequest::DestroyScheduled(time).into());
    }
    draft.require_unchanged(&txn_ctx.keyring.key_record_key(&target));

    let mut annotations = read_annotations(txn_ctx, &target)?;
    if annotations.aliases.insert(alias.name.alias.clone()) {
        if annotations.aliases.len() > ALIASES_PER_KEY_MAX {
            return Err(InvalidRequest::TooMany(
                "this key has too many aliases; it can have up to 50, so delete one first",
            )
            .into());
        }
        write_annotations(txn_ctx, draft, &target, &annotations, drbg)?;
    }

    draft.put_sealed(txn_ctx.keyring.alias_record_key(&alias.name), &alias.to_bytes(), drbg);
    Ok(key)
}

/// # Errors
/// `AlreadyExists` for the name of a key or an alias; `NotFound` and `DestroyScheduled` for the key; `Denied`, `TooMany`.
pub fn create_alias(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<CreateAlias>,
    alias: ShortAliasName,
    key: ShortKeyName,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<AliasRecord>, Error> {
    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    let now = txn_ctx.display_time();
    let name = AliasName { tenant: permit.scope().clone(), alias };

    if name.to_key_name().is_some_and(|same| draft.require_unchanged(&txn_ctx.keyring.key_record_key(&same)) > 0) {
        return Err(InvalidRequest::AlreadyExists.into());
    }
    release_name(txn_ctx, &mut draft, &name, drbg)?;

    let policy = read_tenant_policy(txn_ctx, &name.tenant)?;
    if !has_had_aliases(txn_ctx, txn_ctx.keyring.tenant_tag(&name.tenant)) {
        // Rewrite the unchanged policy, so that a concurrent key creation fails its precondition: see `reserve_name_for_key`.
        draft.put_sealed(txn_ctx.keyring.tenant_policy_record_key(&name.tenant), &policy.to_bytes(), drbg);
    } else if policy.keys_max > 0 {
        // Count alias names against the tenant's name limit. The names of deleted aliases are kept forever for the audit log, and a tenant
        // with a quota must not grow without bound. Half of the limit is reserved for grants.
        let is_new = txn_ctx.view.version(&txn_ctx.keyring.former_name_record_key(&name.to_string())) == 0;
        if is_new && policy.granted_names >= GRANTED_NAMES_MAX / 2 {
            let limit = "this tenant has too many alias names (the limit is 32,768, including deleted ones); reuse the \
                 name of a deleted alias";
            return Err(InvalidRequest::TooMany(limit).into());
        }
        charge_granted_names(txn_ctx, &mut draft, &name.tenant, vec![name.to_string()], drbg)?;
    }

    let alias = AliasRecord { name, key, created: now, updated: now };
    write_alias(txn_ctx, &mut draft, &permit, &alias, drbg)?;
    Ok(draft.finish_into_decision(metadata, &alias.to_bytes(), alias, drbg))
}

struct ResolvedAlias {
    alias: AliasRecord,
    key: KeyRecord,
}

fn read_existing_alias(txn_ctx: &TxnContext<'_>, name: &AliasName) -> Result<ResolvedAlias, Error> {
    if name.to_key_name().is_some_and(|same| txn_ctx.view.version(&txn_ctx.keyring.key_record_key(&same)) > 0) {
        return Err(
            InvalidRequest::BadField("the alias", "is the name of a key, so it cannot be moved or deleted").into()
        );
    }

    let alias = read_alias(txn_ctx, name)?.ok_or(InvalidRequest::NotFound)?;
    let key = read_undestroyed_key(txn_ctx, &alias.target())?.ok_or(InvalidRequest::NotFound)?;
    Ok(ResolvedAlias { alias, key })
}

/// # Errors
/// As for [`create_alias`]. Also `BadField` if the name belongs to a key, or if the new key supports different operations than the
/// old key.
pub fn update_alias(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<UpdateAlias>,
    alias: ShortAliasName,
    key: ShortKeyName,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<AliasRecord>, Error> {
    let name = AliasName { tenant: permit.scope().clone(), alias };
    let ResolvedAlias { alias: old, key: old_key } = read_existing_alias(txn_ctx, &name)?;

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    draft.changes_nothing = old.key == key;
    if old.key != key {
        remove_from_target(txn_ctx, &mut draft, &old, drbg)?;
    }

    let alias = AliasRecord { key, updated: txn_ctx.display_time().max(old.updated.plus_ms(1)), ..old };
    let new_key = write_alias(txn_ctx, &mut draft, &permit, &alias, drbg)?;
    if new_key.algorithm.purposes() != old_key.algorithm.purposes() {
        return Err(InvalidRequest::BadField(
            "the new key",
            "must have the same type and usage as the alias's current key",
        )
        .into());
    }

    Ok(draft.finish_into_decision(metadata, &alias.to_bytes(), alias, drbg))
}

/// Deletes an alias. The outcome is the record of the deleted alias.
pub fn delete_alias(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<DeleteAlias>,
    alias: ShortAliasName,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<AliasRecord>, Error> {
    let old = read_existing_alias(txn_ctx, &AliasName { tenant: permit.scope().clone(), alias })?.alias;

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    remove_from_target(txn_ctx, &mut draft, &old, drbg)?;
    draft.delete(txn_ctx.keyring.alias_record_key(&old.name));
    keep_former_name(txn_ctx, &mut draft, old.name.to_string(), drbg);

    Ok(draft.finish_into_decision(metadata, &old.to_bytes(), old, drbg))
}

/// Which aliases of a tenant to list.
pub enum AliasQuery {
    /// The aliases of one key. They all fit on one page.
    OfKey(ShortKeyName),
    /// Reads `limit` records after the end of the previous page.
    Page { after: Option<[u8; 32]>, limit: usize },
}

#[derive(Default)]
pub struct AliasList {
    /// Only aliases of keys that the caller may see. A page can be empty although more pages follow.
    pub aliases: Vec<AliasRecord>,
    pub next: Option<[u8; 32]>,
}

pub fn list_aliases(
    txn_ctx: &TxnContext<'_>,
    permit: &Permit<ListAliases>,
    query: AliasQuery,
) -> Result<AliasList, Error> {
    let tenant = permit.scope();
    let visible = permit.visible_keys();
    let mut list = AliasList::default();

    match query {
        AliasQuery::OfKey(key) => {
            for alias in read_annotations(txn_ctx, &KeyName { tenant: tenant.clone(), key })?.aliases {
                list.aliases.extend(read_alias(txn_ctx, &AliasName { tenant: tenant.clone(), alias })?);
            }
        }
        AliasQuery::Page { after, limit } => {
            let all = Collection { table: Table::Alias, tenant: txn_ctx.keyring.tenant_tag(tenant) };
            let found = txn_ctx.view.scan_collection(&all, after, limit + 1);
            for (record_key, record) in found.iter().take(limit) {
                list.aliases.extend(txn_ctx.decrypt_or_skip::<AliasRecord>(record_key, record)?);
                list.next = (found.len() > limit).then_some(record_key.tag);
            }
        }
    }

    let mut is_listed = BTreeMap::new();
    list.aliases.retain(|alias| {
        // Keep an alias in the list even if its key's record cannot be read.
        let decide = || {
            visible.iter().any(|keys| keys.matches(&alias.key))
                && !matches!(read_undestroyed_key(txn_ctx, &alias.target()), Ok(None))
        };
        *is_listed.entry(alias.key.clone()).or_insert_with(decide)
    });
    Ok(list)
}
