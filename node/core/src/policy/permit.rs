//! Permits, and the function that issues them.

use super::caller::Caller;
use super::matrix::{Rule, SealView, Who};
use super::operation::{Action, Scope};
use super::rights::Rights;
use super::role::{KeyGrant, RoleKind, Use};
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
    pub fn on(&self) -> &A::On {
        &self.on
    }

    /// The preconditions of the caller's rights. Every transaction made with this permit includes them.
    pub fn preconditions(&self) -> &[Precondition] {
        self.rights.preconditions()
    }

    pub fn spend(self) -> A::On {
        self.on
    }

    /// True if the caller has any role other than `KeyUser`.
    pub fn has_cluster_role(&self) -> bool {
        RoleKind::ALL.iter().any(|kind| *kind != RoleKind::KeyUser && self.rights.has(*kind))
    }

    pub fn has_role(&self, kind: RoleKind) -> bool {
        self.rights.has(kind)
    }

    pub fn is_a_custodians(&self) -> bool {
        self.rights.has(RoleKind::Custodian)
    }

    /// True if the caller may learn that the key exists. Lists leave out other keys.
    pub fn sees(&self, name: &KeyName) -> bool {
        self.rights.sees(name)
    }
}

impl<A: Action<On = KeyName>> Permit<A> {
    pub fn key(&self) -> &KeyName {
        &self.on
    }
}

/// Why a call is denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denied {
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

impl From<Denied> for Error {
    /// Every caller may see the seal status, so those reasons are given. The others are only `Denied`.
    fn from(why: Denied) -> Self {
        match why {
            Denied::Certificate | Denied::Role => Error::Denied,
            Denied::Sealed => Error::Unavailable(UnavailableReason::Sealed),
            Denied::NotInitialized => Error::Unavailable(UnavailableReason::NotInitialized),
            Denied::Initialized => Error::InvalidRequest(InvalidRequest::AlreadyInitialized),
        }
    }
}

/// Makes a permit to do `A` on `on`, if the matrix allows it for these rights in this seal state.
pub fn authorize<A: Action>(rights: &Rights, on: A::On, seal: SealView) -> Result<Permit<A>, Denied> {
    let rule = Rule::of(A::OPERATION).ok_or(Denied::Role)?;
    if rights.denied() {
        return Err(Denied::Certificate);
    }
    rule.answered(seal)?;
    if allowed(rule.who, rights, &on) {
        Ok(Permit { rights: rights.clone(), on, action: PhantomData })
    } else {
        Err(Denied::Role)
    }
}

fn allowed(who: Who, rights: &Rights, on: &impl Scope) -> bool {
    let to_objects = |grant: &&KeyGrant| grant.is_for_objects() && on.reach().0 == Some(&grant.tenant);
    let object_grant = || rights.grants().iter().find(to_objects);
    match who {
        Who::Anyone => true,
        Who::Founders => rights.founder(),
        Who::ClusterRoles(kinds) => kinds.iter().any(|kind| rights.has(*kind)),
        Who::ClusterRolesAndFounders(kinds) => rights.founder() || kinds.iter().any(|kind| rights.has(*kind)),
        Who::ClusterRolesAndKeyUsers(kinds) => kinds.iter().any(|kind| rights.has(*kind)) || known_to(rights, on),
        Who::Users(usage) => match on.reach() {
            (_, Some(key)) => !rights.has(RoleKind::Administrator) && rights.uses(key, usage),
            (_, None) => false,
        },
        Who::KeyUsers => !rights.has(RoleKind::Administrator) && !rights.grants().is_empty(),
        Who::KeyManagers => rights.has(RoleKind::Administrator) || allowed(Who::Users(Use::Manage), rights, on),
        Who::ObjectUsers(usage) => {
            !rights.has(RoleKind::Administrator) && object_grant().is_some_and(|grant| grant.allows(usage))
        }
        Who::ObjectReaders => {
            rights.has(RoleKind::Administrator) || rights.has(RoleKind::Auditor) || object_grant().is_some()
        }
    }
}

/// True if a grant covers that key, or any key of that tenant.
fn known_to(rights: &Rights, on: &impl Scope) -> bool {
    match on.reach() {
        (_, Some(key)) => rights.grants().iter().any(|g| g.reaches(key)),
        (Some(tenant), None) => rights.grants().iter().any(|g| g.tenant == *tenant && !g.is_for_objects()),
        (None, None) => false,
    }
}
