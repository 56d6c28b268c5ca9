//! One caller's use of keys with one read view. Each use is authorized on its own, but the caller's rights are looked
//! up only once, since a read view does not change.

use super::{Reading, Service};
use crate::authorizer::CallerRights;
use crate::key_cache::KeyAccess;
use claviger_core::error::Error;
use claviger_core::policy::{Action, Caller, Permit};

/// The rights of a caller, and access to the keys.
pub struct CallerAccess<'a> {
    standing: Result<CallerRights, Error>,
    key_access: Result<KeyAccess<'a>, Error>,
}

impl<'a> CallerAccess<'a> {
    /// If the node is sealed, each use of a key returns that error.
    pub(super) fn new(service: &'a Service, caller: &Caller, reading: &'a Reading) -> Self {
        let standing = service.authorizer.standing(caller, &reading.view, reading.opened.as_deref());
        CallerAccess { standing, key_access: service.key_access(reading) }
    }

    pub(super) fn on_worker(self) -> Self {
        CallerAccess { key_access: self.key_access.map(KeyAccess::on_worker), ..self }
    }

    /// Runs `work`. None if it met a slow operation, and must be repeated on a worker.
    pub(super) fn if_fast<T>(self, work: impl FnOnce(&Self) -> T) -> Option<T> {
        let done = work(&self);
        (!self.key_access.is_ok_and(|keys| keys.wants_worker())).then_some(done)
    }

    /// Authorizes `A`.
    pub(super) fn permit<A: Action>(&self, on: A::On) -> Result<Permit<A>, Error> {
        self.standing.as_ref().map_err(Clone::clone)?.authorise(on)
    }

    /// The keys; `Sealed` if the node is sealed.
    pub(super) fn key_access(&self) -> Result<&KeyAccess<'a>, Error> {
        self.key_access.as_ref().map_err(Clone::clone)
    }
}
