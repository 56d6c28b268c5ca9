//! Permits, and the function that issues them.

use super::caller::Caller;
use super::matrix::{AccessRule, AllowedCallers, NodeSealState};
use super::operation::{Action, Scope};
use super::rights::Rights;
use super::role::{GrantUse, KeyGrant, RoleKind};
use crate::error::{Error, InvalidRequest, UnavailableReason};
use crate::name::KeyName;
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

    /// The cluster, tenant or key that it covers.
    pub fn scope(&self) -> &A::On {
        &self.on
    }

    /// The preconditions of the caller's rights. Every transaction made with this permit includes them.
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

    pub fn is_held_by_custodian(&self) -> bool {
        self.rights.has_role(RoleKind::Custodian)
    }

    /// True if the caller may learn that the key exists. Lists leave out other keys.
    pub fn can_see_key(&self, name: &KeyName) -> bool {
        self.rights.can_see_key(name)
    }
}

impl<A: Action<On = KeyName>> Permit<A> {
    pub fn key_name(&self) -> &KeyName {
        &self.on
    }
}

/// Why a call is denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DenialReason {
    /// The key of the certificate is denied.
    Certificate,
    /// No role or grant of the caller allows it.
    Role,
    /// The node is sealed.
    Sealed,
    NotInitialized,
    /// The cluster is initialized already.
    Initialized,
}

impl From<DenialReason> for Error {
    /// Every caller may see the seal status, so those reasons are given. The others are only `Denied`.
    fn from(reason: DenialReason) -> Self {
        match reason {
            DenialReason::Certificate | DenialReason::Role => Error::Denied,
            DenialReason::Sealed => Error::Unavailable(UnavailableReason::Sealed),
            DenialReason::NotInitialized => Error::Unavailable(UnavailableReason::NotInitialized),
            DenialReason::Initialized => Error::InvalidRequest(InvalidRequest::AlreadyInitialized),
        }
    }
}

/// Makes a permit to do `A` on `on`, if the matrix allows it for these rights in this seal state.
pub fn authorize<A: Action>(rights: &Rights, on: A::On, seal: NodeSealState) -> Result<Permit<A>, DenialReason> {
    let rule = AccessRule::for_operation(A::OPERATION).ok_or(DenialReason::Role)?;
    if rights.is_certificate_denied() {
        return Err(DenialReason::Certificate);
    }
    rule.check_allowed_in_seal_state(seal)?;
    if is_among_allowed_callers(rule.callers, rights, &on) {
        Ok(Permit { rights: rights.clone(), on, action: PhantomData })
    } else {
        Err(DenialReason::Role)
    }
}

fn is_among_allowed_callers(callers: AllowedCallers, rights: &Rights, on: &impl Scope) -> bool {
    let to_objects = |grant: &&KeyGrant| grant.is_for_objects() && on.tenant_and_key().0 == Some(&grant.tenant);
    let object_grant = || rights.grants().iter().find(to_objects);
    match callers {
        AllowedCallers::Anyone => true,
        AllowedCallers::Founders => rights.is_founder(),
        AllowedCallers::ClusterRoles(kinds) => kinds.iter().any(|kind| rights.has_role(*kind)),
        AllowedCallers::ClusterRolesAndFounders(kinds) => {
            rights.is_founder() || kinds.iter().any(|kind| rights.has_role(*kind))
        }
        AllowedCallers::ClusterRolesAndKeyUsers(kinds) => {
            kinds.iter().any(|kind| rights.has_role(*kind)) || has_grant_in_scope(rights, on)
        }
        AllowedCallers::Users(usage) => match on.tenant_and_key() {
            (_, Some(key)) => !rights.has_role(RoleKind::Administrator) && rights.can_use_key(key, usage),
            (_, None) => false,
        },
        AllowedCallers::KeyUsers => !rights.has_role(RoleKind::Administrator) && !rights.grants().is_empty(),
        AllowedCallers::KeyManagers => {
            rights.has_role(RoleKind::Administrator)
                || is_among_allowed_callers(AllowedCallers::Users(GrantUse::Manage), rights, on)
        }
        AllowedCallers::ObjectUsers(usage) => {
            !rights.has_role(RoleKind::Administrator) && object_grant().is_some_and(|grant| grant.allows(usage))
        }
        AllowedCallers::ObjectReaders => {
            rights.has_role(RoleKind::Administrator) || rights.has_role(RoleKind::Auditor) || object_grant().is_some()
        }
    }
}

/// True if a grant covers that key, or any key of that tenant.
fn has_grant_in_scope(rights: &Rights, on: &impl Scope) -> bool {
    match on.tenant_and_key() {
        (_, Some(key)) => rights.grants().iter().any(|g| g.covers_key(key)),
        (Some(tenant), None) => rights.grants().iter().any(|g| g.tenant == *tenant && !g.is_for_objects()),
        (None, None) => false,
    }
}
