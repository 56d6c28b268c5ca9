//! Permits, and the function that issues them.

use super::caller::Caller;
use super::grant::{GrantRecord, GrantUse, KeyGrant, KeySelector};
use super::matrix::{AccessRule, AllowedCallers, NodeSealState};
use super::operation::action::{GetCaller, ReEncrypt};
use super::operation::{Action, Scope};
use super::rights::Rights;
use super::role::{RoleKind, RoleSet};
use crate::error::{Error, InvalidRequest, TokenRefused, UnavailableReason};
use crate::name::{KeyName, Segment};
use crate::txn::Precondition;
use std::marker::PhantomData;

/// Permission to do `A` once. Only [`authorize`] makes it, and doing `A` consumes it.
///
/// It cannot be built by hand:
/// ```compile_fail,E0451
/// use claviger_core::{name::KeyName, policy::{Permit, Rights, action::Encrypt}};
/// fn forge(rights: Rights, on: KeyName) -> Permit<Encrypt> {
///     Permit { rights, on, action: std::marker::PhantomData }
/// }
/// ```
/// It cannot be used twice:
/// ```compile_fail,E0382
/// use claviger_core::policy::{Permit, action::Encrypt};
/// fn spend(permit: Permit<Encrypt>) {}
/// fn twice(permit: Permit<Encrypt>) {
///     spend(permit);
///     spend(permit);
/// }
/// ```
/// It cannot be cloned:
/// ```compile_fail,E0599
/// use claviger_core::policy::{Permit, action::Encrypt};
/// fn double(permit: Permit<Encrypt>) -> (Permit<Encrypt>, Permit<Encrypt>) {
///     (permit.clone(), permit)
/// }
/// ```
/// A permit to decrypt does not allow encryption:
/// ```compile_fail,E0308
/// use claviger_core::policy::{Permit, action::{Decrypt, Encrypt}};
/// fn encrypt(permit: Permit<Encrypt>) {}
/// fn swap(permit: Permit<Decrypt>) {
///     encrypt(permit)
/// }
/// ```
#[must_use]
pub struct Permit<A: Action> {
    rights: Rights,
    on: A::On,
    action: PhantomData<fn() -> A>,
}

impl<A: Action> Permit<A> {
    pub fn caller(&self) -> &Caller {
        self.rights.caller()
    }

    /// Returns the cluster, tenant or key that the permit covers.
    pub fn scope(&self) -> &A::On {
        &self.on
    }

    /// Returns the preconditions under which the caller's rights are valid. Every transaction made with this permit includes them.
    pub fn preconditions(&self) -> &[Precondition] {
        self.rights.preconditions()
    }

    pub fn into_scope(self) -> A::On {
        self.on
    }

    /// True if the caller has any role other than `KeyUser`.
    pub fn has_cluster_role(&self) -> bool {
        RoleKind::ALL.iter().any(|kind| *kind != RoleKind::KeyUser && self.rights.has_role(*kind))
    }

    pub fn has_role(&self, kind: RoleKind) -> bool {
        self.rights.has_role(kind)
    }

    /// Returns true if the caller has the permit only as a tenant administrator. Such a permit covers only the caller's own calls
    /// that wait for approval.
    pub fn is_limited_to_own_requests(&self) -> bool {
        match AccessRule::for_operation(A::OPERATION).map(|rule| rule.callers) {
            Some(AllowedCallers::ClusterRolesAndRequesters(kinds)) => !kinds.iter().any(|kind| self.has_role(*kind)),
            _ => false,
        }
    }

    pub fn is_held_by_custodian(&self) -> bool {
        self.rights.has_role(RoleKind::Custodian)
    }

    /// True for administrators of the cluster, and of the tenant that the permit covers.
    pub fn is_held_by_administrator_of_scope(&self) -> bool {
        self.rights.administers(self.on.tenant_and_key().0)
    }
}

impl<A: Action<On = Segment>> Permit<A> {
    /// The keys of the tenant whose existence the caller may learn. Lists leave out other keys.
    pub fn visible_keys(&self) -> Vec<KeySelector> {
        self.rights.visible_keys(&self.on)
    }
}

impl<A: Action> Permit<A> {
    /// Returns true if the caller may decrypt or sign with this key, but not with every key of the tenant. Such a caller could read
    /// or forge the data of other callers by redirecting them to this key.
    pub fn gains_by_redirecting_to(&self, key: &KeyName) -> bool {
        let gains =
            |usage| self.rights.can_use_key(key, usage) && !self.rights.has_grant_for_all_keys(&key.tenant, usage);
        gains(GrantUse::Decrypt) || gains(GrantUse::Sign)
    }
}

impl Permit<ReEncrypt> {
    /// True if the caller has the right `reencrypt`, which is enough to re-encrypt under the same key and the same context.
    pub fn allows_same_key_and_context(&self) -> bool {
        self.rights.can_use_key(&self.on, GrantUse::Reencrypt)
    }
}

impl Permit<GetCaller> {
    /// Returns the caller's roles and grants. The caller's own grants come first, followed by the grants of the patterns that cover
    /// the caller.
    pub fn roles_and_grants(&self) -> (RoleSet, Vec<GrantRecord>) {
        (self.rights.roles(), self.rights.grant_records().to_vec())
    }
}

impl<A: Action<On = KeyName>> Permit<A> {
    /// True if the caller could point an alias to this key.
    pub fn may_redirect_here(&self) -> bool {
        let rights = &self.rights;
        let tenant = &self.on.tenant;
        let manages_all = rights.administers(Some(tenant)) || rights.has_grant_for_all_keys(tenant, GrantUse::Manage);
        manages_all && !self.gains_by_redirecting_to(&self.on)
    }

    pub fn key_name(&self) -> &KeyName {
        &self.on
    }
}

/// Why a call is denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DenialReason {
    /// The certificate's key or the credential is on the deny list.
    Certificate,
    /// The credential was deleted after the caller's token was checked.
    CredentialDeleted,
    /// The issuers have changed since the caller's token was checked. A repeated call is authenticated again.
    IssuersChanged,
    /// The caller used a token, but needs a certificate because its identity has a cluster role or administers a tenant.
    NeedsCertificate,
    /// No role or grant of the caller allows it.
    Role,
    /// The node is sealed.
    Sealed,
    NotInitialized,
    /// The cluster is initialized already.
    Initialized,
}

impl From<DenialReason> for Error {
    /// Reasons about the seal status are returned, because every caller may see that status. A denied certificate, a missing certificate
    /// and a missing role all become `Denied`, without details.
    fn from(reason: DenialReason) -> Self {
        match reason {
            DenialReason::Certificate | DenialReason::NeedsCertificate | DenialReason::Role => Error::Denied,
            DenialReason::CredentialDeleted => TokenRefused::Invalid.into(),
            DenialReason::IssuersChanged => Error::Unavailable(UnavailableReason::Contended),
            DenialReason::Sealed => Error::Unavailable(UnavailableReason::Sealed),
            DenialReason::NotInitialized => Error::Unavailable(UnavailableReason::NotInitialized),
            DenialReason::Initialized => Error::InvalidRequest(InvalidRequest::AlreadyInitialized),
        }
    }
}

/// Returns a permit for action `A` on the resource `on`, if the matrix allows the action for these rights in this seal state.
pub fn authorize<A: Action>(rights: &Rights, on: A::On, seal: NodeSealState) -> Result<Permit<A>, DenialReason> {
    let rule = AccessRule::for_operation(A::OPERATION).ok_or(DenialReason::Role)?;
    if let Some(reason) = rights.barred_reason() {
        return Err(reason);
    }
    rule.check_allowed_in_seal_state(seal)?;

    if !is_among_allowed_callers(rule.callers, rights, &on) {
        return Err(DenialReason::Role);
    }
    Ok(Permit { rights: rights.clone(), on, action: PhantomData })
}

fn is_among_allowed_callers(callers: AllowedCallers, rights: &Rights, on: &impl Scope) -> bool {
    let (tenant, key) = on.tenant_and_key();
    let has_one_of = |kinds: &[RoleKind]| kinds.iter().any(|kind| rights.has_role(*kind));
    let can_use = |usage| key.is_some_and(|key| rights.can_use_key(key, usage));
    let is_for_these_objects = |grant: &KeyGrant| grant.is_for_objects() && tenant == Some(&grant.tenant);

    match callers {
        AllowedCallers::Anyone => !rights.caller().has_token(),
        AllowedCallers::AnyToken => rights.caller().has_token(),
        AllowedCallers::AnyCertificateOrToken => true,
        AllowedCallers::Founders => rights.is_founder(),
        AllowedCallers::ClusterRoles(kinds) => has_one_of(kinds),
        AllowedCallers::ClusterRolesAndFounders(kinds) => rights.is_founder() || has_one_of(kinds),
        AllowedCallers::ClusterRolesAndKeyUsers(kinds) => has_one_of(kinds) || has_grant_in_scope(rights, on),
        AllowedCallers::ClusterRolesAndTenantAdministrators(kinds) => {
            has_one_of(kinds) || tenant.is_some_and(|tenant| rights.is_tenant_administrator(tenant))
        }
        AllowedCallers::ClusterRolesAndRequesters(kinds) => {
            has_one_of(kinds) || rights.grants().any(|grant| grant.allows(GrantUse::Administer))
        }
        AllowedCallers::Users(usage) => can_use(usage),
        AllowedCallers::ReEncrypters => can_use(GrantUse::Decrypt) || can_use(GrantUse::Reencrypt),
        AllowedCallers::KeyUsers => !rights.has_role(RoleKind::Administrator) && rights.grants().next().is_some(),
        AllowedCallers::KeyManagers => rights.administers(tenant) || can_use(GrantUse::Manage),
        AllowedCallers::ManagersOfAllKeys => {
            rights.administers(tenant)
                || tenant.is_some_and(|tenant| rights.has_grant_for_all_keys(tenant, GrantUse::Manage))
        }
        AllowedCallers::ObjectUsers(usage) => {
            !rights.administers(tenant)
                && rights.grants().any(|grant| is_for_these_objects(grant) && grant.allows(usage))
        }
        AllowedCallers::ObjectRevokers => {
            rights.administers(tenant)
                || rights.grants().any(|grant| is_for_these_objects(grant) && grant.allows(GrantUse::DestroyObjects))
        }
        AllowedCallers::ObjectReaders => {
            rights.administers(tenant)
                || rights.has_role(RoleKind::Auditor)
                || rights.grants().any(is_for_these_objects)
        }
    }
}

/// Returns true if a grant covers the key that `on` names. If `on` is a tenant, a grant on any of its keys is enough.
fn has_grant_in_scope(rights: &Rights, on: &impl Scope) -> bool {
    match on.tenant_and_key() {
        (_, Some(key)) => rights.grants().any(|g| g.covers_key(key)),
        (Some(tenant), None) => rights.grants().any(|g| g.tenant == *tenant && !g.is_for_objects()),
        (None, None) => false,
    }
}
