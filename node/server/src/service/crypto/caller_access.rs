//! One caller's use of keys with one read view. Each use is authorized on its own, but the caller's rights are looked
//! up only once, since a read view does not change.

use crate::authorizer::CallerRights;
use crate::key_cache::{HsmMessageKeys, KeyAccess};
use crate::service::{ReadView, Service};
use claviger_core::error::Error;
use claviger_core::policy::{Action, Caller, Permit, Scope};

/// The rights of a caller, and access to the keys.
pub struct CallerAccess<'a> {
    service: &'a Service,
    read_view: &'a ReadView,
    rights: Result<CallerRights, Error>,
    key_access: Result<KeyAccess<'a>, Error>,
}

impl<'a> CallerAccess<'a> {
    /// Succeeds even on a sealed node. Each use of a key then fails with the error `Sealed`.
    pub(in crate::service) fn new(
        service: &'a Service,
        caller: &Caller,
        read_view: &'a ReadView,
        hsm_keys: &'a HsmMessageKeys,
    ) -> Self {
        let rights = service.authorizer.rights_of(caller, &read_view.ledger, read_view.opened.as_deref());
        CallerAccess { service, read_view, rights, key_access: service.key_access(read_view, hsm_keys) }
    }

    pub(super) fn allowing_slow_operations(self) -> Self {
        CallerAccess { key_access: self.key_access.map(KeyAccess::allowing_slow_operations), ..self }
    }

    /// Runs `work`. Returns None if `work` reached a slow operation and must be repeated on a worker thread.
    pub(super) fn run_inline_unless_slow<T>(self, work: impl FnOnce(&Self) -> T) -> Option<T> {
        let output = work(&self);
        let is_slow = self.key_access.is_ok_and(|keys| keys.must_repeat_on_worker_thread());
        if is_slow { None } else { Some(output) }
    }

    pub(in crate::service) fn authorize<A: Action>(&self, on: A::On) -> Result<Permit<A>, Error> {
        let permit = self.rights.as_ref().map_err(Clone::clone)?.authorize::<A>(on)?;
        self.service.check_tenant_allows_view(permit.scope().tenant_and_key().0, self.read_view)?;
        Ok(permit)
    }

    /// Returns access to the keys, or the error `Sealed` if the node is sealed.
    pub(in crate::service) fn key_access(&self) -> Result<&KeyAccess<'a>, Error> {
        self.key_access.as_ref().map_err(Clone::clone)
    }
}
