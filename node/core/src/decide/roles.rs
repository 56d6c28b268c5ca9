//! Sets, deletes and lists roles; denies and allows certificates.

use super::draft::TxnDraft;
use super::grants::{self, GRANT_BYTES_MAX, GRANT_RECORDS};
use super::names::keep_former_name;
use super::security_keys::remove_security_keys_of_former_admin;
use super::{Decision, LIST_PAGE_BYTES_MAX, TxnContext, TxnMetadata};
use crate::cluster::member_list::Custodians;
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto::sha256;
use crate::custody::resharing::PendingResharing;
use crate::decide::subject;
use crate::drbg::Drbg;
use crate::encrypted_records;
use crate::encrypted_records::undecodable_record_error;
use crate::error::{Error, InternalError, InvalidRequest};
use crate::feature_level::FeatureLevel;
use crate::name::{Digest, Identity, KeyHash};
use crate::policy::{
    Action, AllowCertificate, DeleteRole, DeniedRecord, DenyCertificate, GrantRecord, KeyGrant, Permit, RoleBinding,
    RoleKind, RoleSet, SetRole, UseSet,
};
use crate::record::{Collection, RecordKey, RecordView, Table, TenantTag, Version};
use crate::spiffe::Grantee;
use crate::time::UnixMs;
use crate::txn::Precondition;

/// Maximum number of denied certificates.
pub const DENIED_MAX: usize = 4_096;
/// Maximum number of certificates that one administrator can deny.
const DENIED_BY_ONE_MAX: usize = DENIED_MAX / 4;
/// How many role bindings are read per batch when searching for another administrator.
const ROLE_BINDINGS_AT_ONCE: usize = 64;

/// All rights of one grantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallerRoles {
    pub grantee: Grantee,
    /// Contains `KeyUser` if and only if there are grants.
    pub kinds: RoleSet,
    /// At most [`GRANTS_MAX`](crate::policy::GRANTS_MAX), each key once.
    pub grants: Vec<KeyGrant>,
}

impl CallerRoles {
    fn validate(&self) -> Result<(), InvalidRequest> {
        if self.kinds.is_empty() {
            return Err(InvalidRequest::BadRequest(
                "the request has no role; give at least one, or remove all roles with `claviger role delete`",
            ));
        }

        let is_key_user = self.kinds.contains(RoleKind::KeyUser);
        if is_key_user && self.grants.is_empty() {
            return Err(InvalidRequest::BadRequest("a key user needs at least one key; add a grant"));
        }
        if !is_key_user && !self.grants.is_empty() {
            return Err(InvalidRequest::BadRequest(
                "only a key user can have keys; add the role key_user, or remove the keys",
            ));
        }
        if is_key_user && self.kinds.contains(RoleKind::Administrator) {
            return Err(InvalidRequest::RolesExclude);
        }

        if self.grantee.as_identity().is_none() && !self.roles_except_key_user().is_empty() {
            return Err(grants::ROLE_FOR_WORKLOAD);
        }
        grants::check_each_resource_once(&self.grants)
    }

    fn new(grantee: Grantee, roles: RoleSet, grants: Vec<KeyGrant>) -> CallerRoles {
        let kinds = if grants.is_empty() { roles } else { roles.with(RoleKind::KeyUser) };
        CallerRoles { grantee, kinds, grants }
    }

    /// Returns the rights that `GetRole` and `ListRoles` show. This omits `reencrypt` and `administer`, because those calls have no
    /// fields for them. Returns None if no rights remain.
    pub fn without_rights_unknown_to_roles(&self) -> Option<CallerRoles> {
        let known = |grant: &KeyGrant| grant.with_uses(grant.uses.difference(UseSet::UNKNOWN_TO_ROLES));
        let grants = self.grants.iter().filter_map(known).collect();
        let role = CallerRoles::new(self.grantee.clone(), self.roles_except_key_user(), grants);
        (!role.kinds.is_empty()).then_some(role)
    }

    fn roles_except_key_user(&self) -> RoleSet {
        self.kinds.without(RoleKind::KeyUser)
    }
}

/// Returns a digest of a rights change. It covers the grantee, its cluster roles, and the rights that it gains and loses. Unchanged
/// grants are left out, because any team can change them while the call waits for approvals.
pub fn digest_rights_change(before: Option<&CallerRoles>, after: &CallerRoles) -> Digest {
    let mut texts = subject::changed_right_texts(before, Some(after));
    texts.extend(after.roles_except_key_user().iter().map(|kind| kind.as_str().to_owned()));
    texts.sort_unstable();

    let mut w = Writer::default();
    w.len_prefixed(after.grantee.to_string().as_bytes());
    for text in texts {
        w.len_prefixed(text.as_bytes());
    }
    sha256(&[b"claviger/v1/rights-change\0", w.as_slice()])
}

pub(crate) fn has_role(view: &dyn RecordView, identity: &Identity, kind: RoleKind) -> Result<bool, InternalError> {
    let role_binding = encrypted_records::read_clear::<RoleBinding>(view, &RoleBinding::record_key(identity))?;
    Ok(role_binding.is_some_and(|(role_binding, _)| role_binding.roles.contains(kind)))
}

/// Replaces the roles and grants of a grantee. The request cannot name `reencrypt` and `administer`, so the grantee keeps those
/// rights unless it becomes an administrator. The outcome is all of the grantee's rights after the change.
///
/// # Errors
/// `Denied`, `BadRequest`, `RolesExclude`, `TooManyInRequest`, `LastAdministrator`, `TooFewCustodians`.
pub fn set_role(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<SetRole>,
    role: CallerRoles,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<CallerRoles>, Error> {
    let role = if permit.has_role(RoleKind::Administrator) { role } else { role_of_appointee(txn_ctx, &permit, role)? };
    role.validate()?;

    let before = grants::read_grants_of(txn_ctx, &role.grantee)?;
    let kept = if role.kinds.contains(RoleKind::Administrator) { Vec::new() } else { rights_unknown_to_roles(&before) };
    let after =
        CallerRoles::new(role.grantee.clone(), role.roles_except_key_user(), grants::add_up(&role.grants, &kept));

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    let has_same_grants = before.len() == after.grants.len() && after.grants.iter().all(|grant| before.contains(grant));
    let (roles_before, _) = read_cluster_roles(txn_ctx.view, &role.grantee)?;
    draft.changes_nothing = has_same_grants && roles_before == after.roles_except_key_user();

    write_roles_and_grants(txn_ctx, &mut draft, &permit, &before, &after, drbg)?;
    Ok(draft.finish_into_decision(metadata, &[], after, drbg))
}

/// A share holder may request only one change: to make an identity an administrator. The identity keeps its other roles.
/// `enforce_approvals_and_confirmation` makes the call wait for a threshold of signatures.
fn role_of_appointee(
    txn_ctx: &TxnContext<'_>,
    permit: &Permit<SetRole>,
    asked: CallerRoles,
) -> Result<CallerRoles, Error> {
    let requester = permit.caller().identity()?;
    let custodians =
        encrypted_records::read_clear::<Custodians>(txn_ctx.view, &RecordKey::singleton(Table::Custodians))?;
    let holds_share =
        custodians.is_some_and(|(all, _)| all.holders.iter().any(|holder| holder.keys.identity == *requester));
    if !holds_share || asked.kinds != RoleSet::from_kinds(&[RoleKind::Administrator]) || !asked.grants.is_empty() {
        return Err(Error::Denied);
    }
    txn_ctx.require_feature_level(FeatureLevel::APPOINTMENTS)?;

    let before = read_roles_and_grants(txn_ctx, &asked.grantee)?;
    let before = before.and_then(|(role, _)| role.without_rights_unknown_to_roles());
    let Some(before) = before else { return Ok(asked) };
    if before.kinds.contains(RoleKind::Administrator) {
        return Err(InvalidRequest::FailedPrecondition("this identity is an administrator already").into());
    }
    Ok(CallerRoles { kinds: before.kinds.with(RoleKind::Administrator), ..before })
}

fn rights_unknown_to_roles(grants: &[KeyGrant]) -> Vec<KeyGrant> {
    grants.iter().filter_map(|grant| grant.with_uses(grant.uses.intersection(UseSet::UNKNOWN_TO_ROLES))).collect()
}

/// Which rights `DeleteRole` removes from a grantee.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleDeletion {
    Everything,
    /// Removes only the rights that `GetRole` shows, and keeps the other rights. A program may delete a role to remove the last right
    /// that it can see, without knowing that the grantee has other rights.
    RightsKnownToRoles,
}

/// Deletes the roles and grants of a grantee. The outcome is the rights that the grantee keeps.
///
/// # Errors
/// `NotFound`, `LastAdministrator`, `TooFewCustodians`.
pub fn delete_role(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<DeleteRole>,
    grantee: &Grantee,
    deletion: RoleDeletion,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<CallerRoles>, Error> {
    let (before, _) = read_roles_and_grants(txn_ctx, grantee)?.ok_or(InvalidRequest::NotFound)?;
    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);

    let kept = match deletion {
        RoleDeletion::Everything => Vec::new(),
        RoleDeletion::RightsKnownToRoles => rights_unknown_to_roles(&before.grants),
    };
    let after = CallerRoles::new(grantee.clone(), RoleSet::default(), kept);
    if after == before {
        return Err(InvalidRequest::NotFound.into());
    }

    write_roles_and_grants(txn_ctx, &mut draft, &permit, &before.grants, &after, drbg)?;
    Ok(draft.finish_into_decision(metadata, &[], after, drbg))
}

/// Gives a grantee the roles and grants of `after`, and handles the consequences of the rights that it loses.
pub(super) fn write_roles_and_grants<A: Action>(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    permit: &Permit<A>,
    grants_before: &[KeyGrant],
    after: &CallerRoles,
    drbg: &mut Drbg,
) -> Result<(), Error> {
    let record = GrantRecord { grantee: after.grantee.clone(), grants: after.grants.clone() };
    grants::write_grant_record(txn_ctx, draft, grants_before, &record, drbg)?;
    if after.kinds.is_empty() {
        keep_former_name(txn_ctx, draft, after.grantee.to_string(), drbg);
    }

    let Some(identity) = after.grantee.as_identity() else { return Ok(()) };
    let roles_before = read_cluster_roles(txn_ctx.view, &after.grantee)?.0;
    let roles = after.roles_except_key_user();
    check_and_clean_up_lost_roles(txn_ctx, draft, permit, identity, roles_before, roles)?;

    let administers =
        |roles: RoleSet, grants| roles.contains(RoleKind::Administrator) || grants::has_administer(grants);
    if administers(roles_before, grants_before) && !administers(roles, &after.grants) {
        remove_security_keys_of_former_admin(txn_ctx.view, draft, identity)?;
    }

    let record_key = RoleBinding::record_key(identity);
    // Write the role binding even if it is unchanged, because the role's revision must increase when its last grant is deleted.
    if roles.is_empty() {
        draft.delete(record_key);
    } else {
        draft.put_clear(record_key, &RoleBinding { identity: identity.clone(), roles });
    }
    Ok(())
}

/// Reads a grantee's cluster roles, and combines them with the given grants instead of the stored grants.
pub(super) fn read_roles_and_attach_grants(
    view: &dyn RecordView,
    grantee: &Grantee,
    grants: Vec<KeyGrant>,
) -> Result<CallerRoles, InternalError> {
    Ok(CallerRoles::new(grantee.clone(), read_cluster_roles(view, grantee)?.0, grants))
}

/// Returns the grantee's cluster roles and the version of their record. The version is 0 if there is no record.
fn read_cluster_roles(view: &dyn RecordView, grantee: &Grantee) -> Result<(RoleSet, Version), InternalError> {
    let Some(identity) = grantee.as_identity() else { return Ok((RoleSet::default(), 0)) };
    let role_binding = encrypted_records::read_clear::<RoleBinding>(view, &RoleBinding::record_key(identity))?;
    Ok(role_binding.map_or((RoleSet::default(), 0), |(record, version)| (record.roles, version)))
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
    let denied_by = permit.caller().identity()?.clone();
    let theirs = denied.iter().filter(|one| one.denied_by == denied_by).count();
    // Limit each administrator's denials, so that one administrator cannot fill the table. Freeing an entry may need approvals.
    if denied.len() >= DENIED_MAX || theirs >= DENIED_BY_ONE_MAX {
        return Err(InvalidRequest::TooMany(
            "too many certificates are denied (the limit is 1,024 for one administrator, and 4,096 in total); remove \
             expired ones with `claviger role allow`",
        )
        .into());
    }

    draft.add_precondition(Precondition::Members(DENIED, txn_ctx.view.collection_version(&DENIED)));
    let record = DeniedRecord { key_hash, denied_by, since: txn_ctx.display_time() };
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
    keep_former_name(txn_ctx, &mut draft, subject::for_certificate(&key_hash), drbg);
    Ok(draft.finish_into_decision(metadata, &[], (), drbg))
}

/// The roles and grants of a grantee, and the newest version among their records.
pub fn read_roles_and_grants(
    txn_ctx: &TxnContext<'_>,
    grantee: &Grantee,
) -> Result<Option<(CallerRoles, Version)>, InternalError> {
    let (roles, roles_version) = read_cluster_roles(txn_ctx.view, grantee)?;
    let grant = txn_ctx
        .encrypted_records()
        .read_and_decrypt::<GrantRecord>(txn_ctx.view, &txn_ctx.keyring.grant_record_key(grantee))?;
    let (grants, grants_version) = grant.map_or((Vec::new(), 0), |(record, version)| (record.grants, version));

    let role = CallerRoles::new(grantee.clone(), roles, grants);
    Ok((!role.kinds.is_empty()).then_some((role, roles_version.max(grants_version))))
}

/// A position in the list of roles. The list starts with the identities that have cluster roles, followed by those that are only
/// key users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleCursor {
    /// After this role binding.
    ClusterRoles([u8; 32]),
    /// After this key user. None means before the first key user.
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
            _ => Err(Malformed::Unknown("a page token has an unknown kind")),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleList {
    /// Each grantee's rights, with the newest version among the records that store those rights.
    pub roles: Vec<(CallerRoles, Version)>,
    /// Where the next page begins, if there may be one.
    pub next: Option<RoleCursor>,
}

/// Lists roles, starting after the cursor `after`. Reads up to `limit` records, and stops earlier if the response is full. The limit
/// counts records instead of listed roles, so a page may be empty although more pages follow.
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
        DeniedRecord::from_bytes(&record.value).map_err(undecodable_record_error)
    };
    view.scan_collection(&DENIED, None, DENIED_MAX).iter().map(read).collect()
}

const ROLE_BINDINGS: Collection = Collection { table: Table::RoleBinding, tenant: TenantTag([0; 16]) };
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
        roles.extend(read_roles_and_grants(txn_ctx, &role_binding.identity.into())?);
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
    let found = txn_ctx.view.scan_collection(&GRANT_RECORDS, after, limit);

    let mut roles = Vec::with_capacity(found.len());
    for (n, (record_key, record)) in found.iter().enumerate() {
        if let Some(user) = txn_ctx.decrypt_or_skip::<GrantRecord>(record_key, record)?
            && read_cluster_roles(txn_ctx.view, &user.grantee)?.0.is_empty()
        {
            roles.push((CallerRoles::new(user.grantee, RoleSet::default(), user.grants), record.version));
        }
        if n + 1 == limit || is_page_full(&roles) {
            return Ok(RoleList { roles, next: Some(RoleCursor::Users(Some(record_key.tag))) });
        }
    }

    Ok(RoleList { roles, next: None })
}

/// True if the response has no room for more roles. The estimate assumes that every name has the maximum length.
fn is_page_full(roles: &[(CallerRoles, Version)]) -> bool {
    roles.iter().map(|(role, _)| role.grants.len()).sum::<usize>() * GRANT_BYTES_MAX >= LIST_PAGE_BYTES_MAX
}

fn parse_role_binding(value: &[u8]) -> Result<RoleBinding, InternalError> {
    RoleBinding::from_bytes(value).map_err(undecodable_record_error)
}

/// Refuses a change that would leave the cluster without an administrator, or with too few custodians to unseal it. Also cleans up
/// state that depends on a role that the identity loses.
fn check_and_clean_up_lost_roles<A: Action>(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    permit: &Permit<A>,
    identity: &Identity,
    before: RoleSet,
    after: RoleSet,
) -> Result<(), Error> {
    let loses = |kind| before.contains(kind) && !after.contains(kind);

    // An administrator who removes another administrator's role is still an administrator afterwards: the permit's precondition
    // ensures that. So the search for another administrator is needed only if the caller removes their own role.
    if loses(RoleKind::Administrator) && permit.caller().id() == identity {
        draft.add_precondition(other_administrator_precondition(txn_ctx, identity)?);
    }

    if loses(RoleKind::Custodian) {
        check_enough_custodians_remain(txn_ctx, draft, identity)?;
        void_resharing_naming_holder(txn_ctx, draft, identity)?;
    }
    Ok(())
}

/// Voids a pending resharing if one of its new holders loses the custodian role. Otherwise, finishing the resharing would give the
/// role back to that identity.
fn void_resharing_naming_holder(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    identity: &Identity,
) -> Result<(), Error> {
    let record_key = RecordKey::singleton(Table::Resharing);
    draft.require_unchanged(&record_key);
    let Some((mut underway, _)) = encrypted_records::read_clear::<PendingResharing>(txn_ctx.view, &record_key)? else {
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

/// Returns a precondition that another administrator's role binding is unchanged. If two administrators remove themselves at the same
/// time, the precondition makes one of the two calls fail.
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

/// Fails unless the number of other holders with the custodian role exceeds the threshold. If it only equaled the threshold, losing
/// one more share would lock the cluster permanently. Adds preconditions on those holders' role bindings.
fn check_enough_custodians_remain(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    identity: &Identity,
) -> Result<(), Error> {
    let record_key = RecordKey::singleton(Table::Custodians);
    draft.require_unchanged(&record_key);
    let Some((custodians, _)) = encrypted_records::read_clear::<Custodians>(txn_ctx.view, &record_key)? else {
        return Ok(());
    };

    let holders = || custodians.holders.iter().map(|h| &h.keys.identity);
    if !holders().any(|holder| holder == identity) {
        return Ok(());
    }

    let mut able = 0;
    for holder in holders().filter(|holder| *holder != identity) {
        let record_key = RoleBinding::record_key(holder);
        let role_binding = encrypted_records::read_clear::<RoleBinding>(txn_ctx.view, &record_key)?;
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
    use crate::policy::{Cluster, GRANTS_MAX, KeySelector};

    #[test]
    fn list_roles_limits_page_size_in_bytes() {
        let mut cluster = TestCluster::new();
        let key = |n: usize| KeyGrant {
            tenant: "acme".parse().unwrap(),
            keys: KeySelector::Key(format!("k{n}").parse().unwrap()),
            uses: UseSet::from_encrypt_decrypt(true, true),
        };
        for n in 0..40 {
            let identity = parse_identity(&format!("spiffe://example.org/claviger/service/s{n}"));
            // Every second one is an auditor too: those are listed first.
            let kinds = match n % 2 {
                0 => RoleSet::from_kinds(&[RoleKind::KeyUser]),
                _ => RoleSet::from_kinds(&[RoleKind::KeyUser, RoleKind::Auditor]),
            };
            let role = CallerRoles { grantee: identity.into(), kinds, grants: (0..GRANTS_MAX).map(key).collect() };
            let permit = cluster.admin_permit(Cluster);
            let mut drbg = cluster.fork_drbg();
            let decision = set_role(&cluster.txn_ctx(), permit, role, TxnMetadata::default(), &mut drbg).unwrap();
            cluster.apply(&decision.txn).unwrap();
        }
        let mut long = 0;
        let mut after = None;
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
