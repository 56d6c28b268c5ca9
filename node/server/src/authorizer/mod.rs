//! Authenticates callers by their certificates, and decides what they may do.
//!
//! Must not contain: key states, secrets, waiting. The calling code makes sure first that the view is fresh enough.

mod certificate;

pub use certificate::{LeafCertificate, parse_leaf_certificate};

use crate::seal::UnsealedKeys;
use claviger_core::error::Error;
use claviger_core::name::{Identity, KeyHash, Segment};
use claviger_core::policy::{Action, Caller, DenialReason, NodeSealState, Permit, Rights, authorize};
use claviger_core::{buggify, mutation};
use claviger_ledger::LedgerView;
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

/// Maximum number of callers whose rights are cached.
const CACHED_RIGHTS_MAX: usize = 16_384;

/// The hash of the certificate's key, and whether the node was open when the rights were read.
type RightsCacheKey = (KeyHash, bool);

/// Cached rights, and the newest revision at which they were current. Each revision identifies one state.
struct CachedRights {
    rights: Rights,
    current_at_revision: AtomicU64,
}

pub struct CallerRights {
    rights: Rights,
    seal: NodeSealState,
}

impl CallerRights {
    pub fn authorize<A: Action>(&self, on: A::On) -> Result<Permit<A>, Error> {
        Ok(authorize(&self.rights, on, self.seal)?)
    }

    pub fn tenants_with_object_rights(&self) -> Vec<Segment> {
        self.rights.tenants_with_object_rights()
    }

    pub fn tenants_in_grants(&self) -> Vec<Segment> {
        self.rights.tenants_in_grants()
    }

    /// Returns the reason if the caller is barred from all calls.
    pub fn barred_reason(&self) -> Option<DenialReason> {
        self.rights.barred_reason()
    }

    /// Returns true if the caller has a role or rights to keys.
    pub fn has_any_rights(&self) -> bool {
        self.rights.has_any_right()
    }

    /// Returns true if the caller has a cluster role, or is a founder of a cluster that is not initialized.
    pub fn has_cluster_role(&self) -> bool {
        self.rights.has_cluster_role()
    }
}

pub struct Authorizer {
    founders: Vec<Identity>,
    cache: RwLock<BTreeMap<RightsCacheKey, CachedRights>>,
}

impl Authorizer {
    /// Before the cluster is initialized, only `founders` have rights.
    pub fn new(founders: Vec<Identity>) -> Self {
        Authorizer { founders, cache: RwLock::default() }
    }

    pub fn authorize<A: Action>(
        &self,
        caller: &Caller,
        on: A::On,
        view: &LedgerView,
        opened: Option<&UnsealedKeys>,
    ) -> Result<Permit<A>, Error> {
        self.rights_of(caller, view, opened)?.authorize(on)
    }

    pub fn rights_of(
        &self,
        caller: &Caller,
        view: &LedgerView,
        opened: Option<&UnsealedKeys>,
    ) -> Result<CallerRights, Error> {
        let seal = match (view.newest_config(), opened) {
            (None, _) => NodeSealState::Uninitialized,
            (Some(_), None) => NodeSealState::Sealed,
            (Some(_), Some(_)) => NodeSealState::Open,
        };
        let rights = match seal {
            NodeSealState::Uninitialized => Rights::for_uninitialized_cluster(&self.founders, caller),
            NodeSealState::Sealed | NodeSealState::Open => self.cached_or_read_rights(caller, view, opened)?,
        };
        Ok(CallerRights { rights, seal })
    }

    /// Drops all cached rights. Needed when a snapshot has replaced the records.
    pub fn clear_cache(&self) {
        self.cache.write().clear();
    }

    /// Uses cached rights while every record that they were read from still has the same version.
    fn cached_or_read_rights(
        &self,
        caller: &Caller,
        view: &LedgerView,
        opened: Option<&UnsealedKeys>,
    ) -> Result<Rights, Error> {
        let cache_key = (*caller.key_hash(), opened.is_some());
        if let Some(cached) = self.cache.read().get(&cache_key)
            && cached.rights.caller() == caller
            && cached.is_usable(view)
        {
            return Ok(cached.rights.clone());
        }

        let encrypted_records = opened.map(UnsealedKeys::encrypted_record_reader);
        let rights = Rights::read(view, encrypted_records.as_ref(), caller)?;

        let mut cache = self.cache.write();
        // Clear the whole cache when it is full. Pods change their keys often, so if only one entry were evicted, most of the cache
        // would hold keys that are no longer used.
        if cache.len() >= CACHED_RIGHTS_MAX {
            cache.clear();
        }
        let current_at_revision = AtomicU64::new(view.applied_position().revision.0);
        cache.insert(cache_key, CachedRights { rights: rights.clone(), current_at_revision });
        Ok(rights)
    }
}

impl CachedRights {
    /// Returns true if the cached rights may be used: their records have not changed.
    fn is_usable(&self, view: &LedgerView) -> bool {
        self.is_current(view) && !buggify!("kept rights are read anew")
    }

    /// Returns true if the records behind the cached rights are unchanged. They are compared only once per revision, which is enough
    /// because every accepted transaction creates a new revision.
    fn is_current(&self, view: &LedgerView) -> bool {
        let revision = view.applied_position().revision.0;
        if self.current_at_revision.load(Ordering::Relaxed) == revision || mutation!(RightsSeenOnce) {
            return true;
        }

        let current = self.rights.is_current(view);
        if current {
            self.current_at_revision.store(revision, Ordering::Relaxed);
        }
        current
    }
}
