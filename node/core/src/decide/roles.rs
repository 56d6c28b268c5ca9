//! Sets, deletes and lists roles; denies and allows certificates.

use super::draft::TxnDraft;
use super::security_keys::remove_security_keys_of_former_admin;
use super::{Decision, LIST_PAGE_BYTES_MAX, TxnContext, TxnMetadata};
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::custody::resharing::PendingResharing;
use crate::drbg::Drbg;
use crate::error::{Error, InternalError, InvalidRequest};
use crate::member_list::Custodians;
use crate::name::{Identity, KeyHash};
use crate::policy::{
    Action, AllowCertificate, DeleteRole, DeniedRecord, DenyCertificate, GRANTS_MAX, GrantRecord, KeyGrant, Permit,
    RoleBinding, RoleKind, RoleSet, SetRole,
};
use crate::record::{Collection, RecordKey, RecordView, Table, TenantTag, Version};
use crate::sealed_records;
use crate::time::UnixMs;
use crate::txn::Precondition;

/// Denied certificates, at most.
pub const DENIED_MAX: usize = 4_096;
/// Certificates that one administrator can deny, at most.
const DENIED_BY_ONE_MAX: usize = DENIED_MAX / 4;
/// Longest grant in an answer, in bytes: two names of 63 bytes, and their encoding.
const GRANT_BYTES_MAX: usize = 160;
/// Role bindings that one read returns in the search for another administrator.
const ROLE_BINDINGS_AT_ONCE: usize = 64;

/// All rights of one identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallerRoles {
    pub identity: Identity,
    /// Contains `KeyUser` if and only if there are grants.
    pub kinds: RoleSet,
    /// At most [`GRANTS_MAX`], each key once.
    pub grants: Vec<KeyGrant>,
}

impl CallerRoles {
    fn validate(&self) -> Result<(), InvalidRequest> {
        let user = self.kinds.contains(RoleKind::KeyUser);
        if self.kinds.is_empty() {
            return Err(InvalidRequest::BadRequest("at least one role; to take all away, delete the role"));
        }
        if user == self.grants.is_empty() {
            return Err(InvalidRequest::BadRequest("keys only for a key user, and at least one for each"));
        }
        if user && self.kinds.contains(RoleKind::Administrator) {
            return Err(InvalidRequest::RolesExclude);
        }
        self.check_grants()
    }

    fn check_grants(&self) -> Result<(), InvalidRequest> {
        if self.grants.len() > GRANTS_MAX {
            return Err(InvalidRequest::TooManyInRequest("keys of one key user"));
        }
        let mut keys: Vec<_> = self.grants.iter().map(|g| (&g.tenant, &g.key, g.is_for_objects())).collect();
        keys.sort_unstable();
        let useful = self.grants.iter().all(|g| !g.uses.is_empty());
        let once = keys.is_sorted_by(|a, b| a < b);
        if useful && once { Ok(()) } else { Err(InvalidRequest::BadRequest("each key once, with at least one right")) }
    }

    fn roles_except_key_user(&self) -> RoleSet {
        self.kinds.without(RoleKind::KeyUser)
    }
}

pub(crate) fn has_role(view: &dyn RecordView, identity: &Identity, kind: RoleKind) -> Result<bool, InternalError> {
    let role_binding = sealed_records::read_clear::<RoleBinding>(view, &RoleBinding::record_key(identity))?;
    Ok(role_binding.is_some_and(|(role_binding, _)| role_binding.roles.contains(kind)))
}

/// Replaces the roles and grants of an identity.
///
/// # Errors
/// `BadRequest`, `RolesExclude`, `TooManyInRequest`, `LastAdministrator`, `TooFewCustodians`.
pub fn set_role(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<SetRole>,
    role: CallerRoles,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<CallerRoles>, Error> {
    role.validate()?;
    role.grants.iter().try_for_each(|grant| txn_ctx.require_feature_level(grant.uses.required_feature_level()))?;
    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    check_and_clean_up_lost_roles(txn_ctx, &mut draft, &permit, &role.identity, role.roles_except_key_user())?;
    write_role_binding(&mut draft, &role);
    write_grants(txn_ctx, &mut draft, &role, drbg);
    Ok(draft.finish_into_decision(metadata, &[], role, drbg))
}

/// Deletes all roles and grants of an identity.
///
/// # Errors
/// `NotFound`, `LastAdministrator`, `TooFewCustodians`.
pub fn delete_role(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<DeleteRole>,
    identity: &Identity,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<()>, Error> {
    read_roles_and_grants(txn_ctx, identity)?.ok_or(InvalidRequest::NotFound)?;
    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    check_and_clean_up_lost_roles(txn_ctx, &mut draft, &permit, identity, RoleSet::default())?;
    draft.delete(RoleBinding::record_key(identity));
    draft.delete(txn_ctx.keyring.grant_record_key(identity));
    Ok(draft.finish_into_decision(metadata, &[], (), drbg))
}

/// Denies all certificates with that key.
///
/// # Errors
/// `OwnCertificate`, `TooMany`.
pub fn deny_certificate(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<DenyCertificate>,
    key_hash: KeyHash,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<()>, Error> {
    if key_hash == *permit.caller().key_hash() {
        return Err(InvalidRequest::OwnCertificate.into());
    }
    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    let denied = list_denied_certificates(txn_ctx.view)?;
    let theirs = denied.iter().filter(|one| one.denied_by == *permit.caller().identity()).count();
    // Allowing a certificate again may need approvals, so one administrator alone must not be able to fill the table.
    if denied.len() >= DENIED_MAX || theirs >= DENIED_BY_ONE_MAX {
        return Err(InvalidRequest::TooMany("denied certificates").into());
    }
    draft.add_precondition(Precondition::Members(DENIED, txn_ctx.view.collection_version(&DENIED)));
    let record =
        DeniedRecord { key_hash, denied_by: permit.caller().identity().clone(), since: txn_ctx.display_time() };
    draft.put_clear(DeniedRecord::record_key(&key_hash), &record);
    Ok(draft.finish_into_decision(metadata, &[], (), drbg))
}

/// # Errors
/// `NotFound`.
pub fn lift_certificate_denial(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<AllowCertificate>,
    key_hash: KeyHash,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<()>, Error> {
    let record_key = DeniedRecord::record_key(&key_hash);
    txn_ctx.view.record(&record_key).ok_or(InvalidRequest::NotFound)?;
    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    draft.delete(record_key);
    Ok(draft.finish_into_decision(metadata, &[], (), drbg))
}

/// The roles and grants of an identity, and the newest version among their records.
pub fn read_roles_and_grants(
    txn_ctx: &TxnContext<'_>,
    identity: &Identity,
) -> Result<Option<(CallerRoles, Version)>, InternalError> {
    let role_binding = sealed_records::read_clear::<RoleBinding>(txn_ctx.view, &RoleBinding::record_key(identity))?;
    let grant = txn_ctx
        .sealed_records()
        .read_and_decrypt::<GrantRecord>(txn_ctx.view, &txn_ctx.keyring.grant_record_key(identity))?;
    if role_binding.is_none() && grant.is_none() {
        return Ok(None);
    }
    let (roles, first) = role_binding.map_or((RoleSet::default(), 0), |(record, version)| (record.roles, version));
    let (grants, second) = grant.map_or((Vec::new(), 0), |(record, version)| (record.grants, version));
    let kinds = if grants.is_empty() { roles } else { roles.with(RoleKind::KeyUser) };
    Ok(Some((CallerRoles { identity: identity.clone(), kinds, grants }, first.max(second))))
}

/// Position in the list of roles: first identities with cluster roles, then those that are only key users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleCursor {
    /// After this role binding.
    ClusterRoles([u8; 32]),
    /// After this key user; none: before the first.
    Users(Option<[u8; 32]>),
}

impl Canonical for RoleCursor {
    fn write(&self, w: &mut Writer) {
        match self {
            RoleCursor::ClusterRoles(tag) => w.u8(1).raw(tag),
            RoleCursor::Users(Some(tag)) => w.u8(2).raw(tag),
            RoleCursor::Users(None) => w.u8(3),
        };
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        match r.u8()? {
            1 => Ok(RoleCursor::ClusterRoles(r.array()?)),
            2 => Ok(RoleCursor::Users(Some(r.array()?))),
            3 => Ok(RoleCursor::Users(None)),
            _ => Err(Malformed::Unknown),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleList {
    /// Each with the newest version among its records.
    pub roles: Vec<(CallerRoles, Version)>,
    /// Where the next page begins, if there may be one.
    pub next: Option<RoleCursor>,
}

/// Roles after `after`. Reads at most `limit` records, or as many as fit into an answer. So a page may be empty
/// although more pages follow.
pub fn list_roles(
    txn_ctx: &TxnContext<'_>,
    after: Option<RoleCursor>,
    limit: usize,
) -> Result<RoleList, InternalError> {
    match after {
        None => list_holders_of_cluster_roles(txn_ctx, None, limit),
        Some(RoleCursor::ClusterRoles(tag)) => list_holders_of_cluster_roles(txn_ctx, Some(tag), limit),
        Some(RoleCursor::Users(tag)) => list_key_users_without_cluster_role(txn_ctx, tag, limit),
    }
}

pub fn list_denied_certificates(view: &dyn RecordView) -> Result<Vec<DeniedRecord>, InternalError> {
    let read = |(_, record): &(RecordKey, crate::record::Record)| {
        DeniedRecord::from_bytes(&record.value).map_err(|_| InternalError("a denied record cannot be read"))
    };
    view.scan_collection(&DENIED, None, DENIED_MAX).iter().map(read).collect()
}

const ROLE_BINDINGS: Collection = Collection { table: Table::RoleBinding, tenant: TenantTag([0; 16]) };
const USERS: Collection = Collection { table: Table::Grant, tenant: TenantTag([0; 16]) };
const DENIED: Collection = Collection { table: Table::Denied, tenant: TenantTag([0; 16]) };

fn list_holders_of_cluster_roles(
    txn_ctx: &TxnContext<'_>,
    after: Option<[u8; 32]>,
    limit: usize,
) -> Result<RoleList, InternalError> {
    let found = txn_ctx.view.scan_collection(&ROLE_BINDINGS, after, limit);
    let mut roles = Vec::with_capacity(found.len());
    for (n, (record_key, record)) in found.iter().enumerate() {
        let role_binding = parse_role_binding(&record.value)?;
        roles.extend(read_roles_and_grants(txn_ctx, &role_binding.identity)?);
        if n + 1 == limit || is_page_full(&roles) {
            return Ok(RoleList { roles, next: Some(RoleCursor::ClusterRoles(record_key.tag)) });
        }
    }
    Ok(RoleList { roles, next: Some(RoleCursor::Users(None)) })
}

fn list_key_users_without_cluster_role(
    txn_ctx: &TxnContext<'_>,
    after: Option<[u8; 32]>,
    limit: usize,
) -> Result<RoleList, InternalError> {
    let found = txn_ctx.view.scan_collection(&USERS, after, limit);
    let mut roles = Vec::with_capacity(found.len());
    for (n, (record_key, record)) in found.iter().enumerate() {
        let user: GrantRecord = txn_ctx.sealed_records().decrypt_and_parse(record_key, record)?;
        if txn_ctx.view.record(&RoleBinding::record_key(&user.identity)).is_none() {
            roles.extend(read_roles_and_grants(txn_ctx, &user.identity)?);
        }
        if n + 1 == limit || is_page_full(&roles) {
            return Ok(RoleList { roles, next: Some(RoleCursor::Users(Some(record_key.tag))) });
        }
    }
    Ok(RoleList { roles, next: None })
}

/// True if an answer should hold no more roles. Assumes names of the greatest length.
fn is_page_full(roles: &[(CallerRoles, Version)]) -> bool {
    roles.iter().map(|(role, _)| role.grants.len()).sum::<usize>() * GRANT_BYTES_MAX >= LIST_PAGE_BYTES_MAX
}

fn parse_role_binding(value: &[u8]) -> Result<RoleBinding, InternalError> {
    RoleBinding::from_bytes(value).map_err(|_| InternalError("a steward record cannot be read"))
}

fn write_role_binding(draft: &mut TxnDraft<'_, '_>, role: &CallerRoles) {
    let record_key = RoleBinding::record_key(&role.identity);
    match role.roles_except_key_user() {
        none if none.is_empty() => draft.delete(record_key),
        roles => draft.put_clear(record_key, &RoleBinding { identity: role.identity.clone(), roles }),
    }
}

fn write_grants(txn_ctx: &TxnContext<'_>, draft: &mut TxnDraft<'_, '_>, role: &CallerRoles, drbg: &mut Drbg) {
    let record_key = txn_ctx.keyring.grant_record_key(&role.identity);
    if role.grants.is_empty() {
        return draft.delete(record_key);
    }
    let record = GrantRecord { identity: role.identity.clone(), grants: role.grants.clone() };
    draft.put_sealed(record_key, &record.to_bytes(), drbg);
}

/// Refuses a change that would leave the cluster without an administrator, or with too few custodians to unseal it.
/// Removes what belonged to a role that is lost.
fn check_and_clean_up_lost_roles<A: Action>(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    permit: &Permit<A>,
    identity: &Identity,
    roles: RoleSet,
) -> Result<(), Error> {
    let before = sealed_records::read_clear::<RoleBinding>(txn_ctx.view, &RoleBinding::record_key(identity))?;
    let before = before.map_or(RoleSet::default(), |(record, _)| record.roles);
    let loses = |kind| before.contains(kind) && !roles.contains(kind);
    // An administrator who removes another's role remains one, because the permit has that precondition. So another
    // administrator must exist only if the caller removes their own role.
    if loses(RoleKind::Administrator) && identity == permit.caller().identity() {
        draft.add_precondition(other_administrator_precondition(txn_ctx, identity)?);
    }
    if loses(RoleKind::Administrator) {
        remove_security_keys_of_former_admin(txn_ctx.view, draft, identity)?;
    }
    if loses(RoleKind::Custodian) {
        check_enough_custodians_remain(txn_ctx, draft, identity)?;
        void_resharing_naming_holder(txn_ctx, draft, identity)?;
    }
    Ok(())
}

/// Voids a resharing that names an identity as new holder after it has lost the custodian role: otherwise the resharing
/// would give the role back.
fn void_resharing_naming_holder(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    identity: &Identity,
) -> Result<(), Error> {
    let record_key = RecordKey::singleton(Table::Resharing);
    draft.require_unchanged(&record_key);
    let Some((mut underway, _)) = sealed_records::read_clear::<PendingResharing>(txn_ctx.view, &record_key)? else {
        return Ok(());
    };
    let resharing = &mut underway.signed.resharing;
    if resharing.next.holders.iter().any(|holder| holder.keys.identity == *identity) {
        // The record stays, so that no later resharing uses the same slot number.
        resharing.expires = UnixMs(0);
        draft.put_clear(record_key, &underway);
    }
    Ok(())
}

/// A precondition on some other administrator's record: if two administrators remove themselves at the same time, one
/// of them fails.
fn other_administrator_precondition(txn_ctx: &TxnContext<'_>, identity: &Identity) -> Result<Precondition, Error> {
    let mut after = None;
    loop {
        let found = txn_ctx.view.scan_collection(&ROLE_BINDINGS, after, ROLE_BINDINGS_AT_ONCE);
        for (record_key, record) in &found {
            let role_binding = parse_role_binding(&record.value)?;
            if role_binding.roles.contains(RoleKind::Administrator) && role_binding.identity != *identity {
                return Ok(Precondition::Exact(*record_key, record.version));
            }
        }
        let Some((last, _)) = found.last() else { return Err(InvalidRequest::LastAdministrator.into()) };
        after = Some(last.tag);
    }
}

/// Refuses unless the other holders with the custodian role number more than the threshold: with exactly the threshold,
/// the next loss would be final. Adds their role bindings as preconditions.
fn check_enough_custodians_remain(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    identity: &Identity,
) -> Result<(), Error> {
    let record_key = RecordKey::singleton(Table::Custodians);
    draft.require_unchanged(&record_key);
    let Some((custodians, _)) = sealed_records::read_clear::<Custodians>(txn_ctx.view, &record_key)? else {
        return Ok(());
    };
    let holders = || custodians.holders.iter().map(|h| &h.keys.identity);
    if !holders().any(|holder| holder == identity) {
        return Ok(());
    }
    let mut able = 0;
    for holder in holders().filter(|holder| *holder != identity) {
        let record_key = RoleBinding::record_key(holder);
        let role_binding = sealed_records::read_clear::<RoleBinding>(txn_ctx.view, &record_key)?;
        if role_binding.is_some_and(|(record, _)| record.roles.contains(RoleKind::Custodian)) {
            draft.require_unchanged(&record_key);
            able += 1;
        }
    }
    if able <= usize::from(custodians.threshold) { Err(InvalidRequest::TooFewCustodians.into()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::super::test_cluster::{TestCluster, parse_identity};
    use super::*;
    use crate::policy::Cluster;
    use crate::policy::UseSet;

    #[test]
    fn list_roles_limits_page_size_in_bytes() {
        let mut cluster = TestCluster::new();
        let key = |n: usize| KeyGrant {
            tenant: "acme".parse().unwrap(),
            key: Some(format!("k{n}").parse().unwrap()),
            uses: UseSet::from_encrypt_decrypt(true, true),
        };
        for n in 0..40 {
            let identity = parse_identity(&format!("spiffe://example.org/claviger/service/s{n}"));
            // Every second one is an auditor too: those are listed first.
            let kinds = match n % 2 {
                0 => RoleSet::from_kinds(&[RoleKind::KeyUser]),
                _ => RoleSet::from_kinds(&[RoleKind::KeyUser, RoleKind::Auditor]),
            };
            let role = CallerRoles { identity, kinds, grants: (0..GRANTS_MAX).map(key).collect() };
            let (permit, mut drbg) = (cluster.admin_permit(Cluster), cluster.fork_drbg());
            let decision = set_role(&cluster.txn_ctx(), permit, role, TxnMetadata::default(), &mut drbg).unwrap();
            cluster.apply(&decision.txn).unwrap();
        }
        let (mut long, mut after) = (0, None);
        loop {
            let page = list_roles(&cluster.txn_ctx(), after, 256).unwrap();
            let grants: usize = page.roles.iter().map(|(role, _)| role.grants.len()).sum();
            assert!(grants * GRANT_BYTES_MAX < 2 * LIST_PAGE_BYTES_MAX, "{grants} grants");
            long += page.roles.iter().filter(|(role, _)| role.grants.len() == GRANTS_MAX).count();
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        assert_eq!(long, 40);
    }
}
