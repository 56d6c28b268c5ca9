//! Authenticates callers by their certificates, and decides what they may do.
//!
//! Must not contain: key states, secrets, waiting. The calling code makes sure first that the view is fresh enough.

mod certificate;

pub use certificate::{Leaf, read_leaf};

use crate::seal::Opened;
use claviger_core::error::Error;
use claviger_core::name::{Identity, KeyHash, Segment};
use claviger_core::policy::{Action, Caller, Permit, Rights, SealView, Unauthenticated, authorize};
use claviger_core::{buggify, mutation};
use claviger_ledger::LedgerView;
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

/// Callers whose rights are cached, at most.
const RIGHTS_KEPT_MAX: usize = 4_096;

/// The hash of the certificate's key, and whether the node was open when the rights were read.
type Asker = (KeyHash, bool);

/// Cached rights, and the newest revision at which they were current. Each revision identifies one state.
struct Kept {
    rights: Rights,
    seen_at: AtomicU64,
}

pub struct CallerRights {
    rights: Rights,
    seal: SealView,
}

impl CallerRights {
    pub fn authorise<A: Action>(&self, on: A::On) -> Result<Permit<A>, Error> {
        Ok(authorize(&self.rights, on, self.seal)?)
    }

    pub fn object_tenants(&self) -> Vec<Segment> {
        self.rights.object_tenants()
    }

    /// True if the caller has a role or rights to keys.
    pub fn has_a_role(&self) -> bool {
        self.rights.has_any()
    }
}

pub struct Authorizer {
    founders: Vec<Identity>,
    kept: RwLock<BTreeMap<Asker, Kept>>,
}

impl Authorizer {
    /// Before the cluster is initialized, only `founders` have rights.
    pub fn new(founders: Vec<Identity>) -> Self {
        Authorizer { founders, kept: RwLock::default() }
    }

    pub fn authorise<A: Action>(
        &self,
        caller: &Caller,
        on: A::On,
        view: &LedgerView,
        opened: Option<&Opened>,
    ) -> Result<Permit<A>, Error> {
        self.standing(caller, view, opened)?.authorise(on)
    }

    pub fn standing(&self, caller: &Caller, view: &LedgerView, opened: Option<&Opened>) -> Result<CallerRights, Error> {
        let seal = match (view.head(), opened) {
            (None, _) => SealView::Uninitialized,
            (Some(_), None) => SealView::Sealed,
            (Some(_), Some(_)) => SealView::Open,
        };
        let rights = match seal {
            SealView::Uninitialized => Rights::before_init(&self.founders, caller),
            SealView::Sealed | SealView::Open => self.rights(caller, view, opened)?,
        };
        Ok(CallerRights { rights, seal })
    }

    /// Drops all cached rights. Needed when a snapshot has replaced the records.
    pub fn forget_all(&self) {
        self.kept.write().clear();
    }

    /// Uses cached rights while every record that they were read from still has the same version.
    fn rights(&self, caller: &Caller, view: &LedgerView, opened: Option<&Opened>) -> Result<Rights, Error> {
        let asker = (*caller.key_hash(), opened.is_some());
        if let Some(kept) = self.kept.read().get(&asker)
            && kept.rights.caller() == caller
            && kept.counts(view)
        {
            return Ok(kept.rights.clone());
        }
        let sealed_records = opened.map(Opened::sealed_records);
        let rights = Rights::read(view, sealed_records.as_ref(), caller)?;
        let mut kept = self.kept.write();
        if kept.len() >= RIGHTS_KEPT_MAX {
            kept.pop_first();
        }
        let seen_at = AtomicU64::new(view.revision().sequence);
        kept.insert(asker, Kept { rights: rights.clone(), seen_at });
        Ok(rights)
    }
}

/// `leaf_der`: the leaf certificate in DER whose key the client proved in the TLS handshake.
pub fn authenticate(leaf_der: Option<&[u8]>) -> Result<Caller, Unauthenticated> {
    let leaf = leaf_der.ok_or(Unauthenticated::NoCertificate)?;
    let leaf = read_leaf(leaf).ok_or(Unauthenticated::BadCertificate)?;
    Caller::authenticate(&leaf.uris, leaf.key_hash)
}

impl Kept {
    /// True if the cached rights may be used: their records have not changed.
    fn counts(&self, view: &LedgerView) -> bool {
        self.current(view) && !buggify!("kept rights are read anew")
    }

    /// Compares the records only once for each revision: every accepted transaction has a new revision.
    fn current(&self, view: &LedgerView) -> bool {
        let sequence = view.revision().sequence;
        if self.seen_at.load(Ordering::Relaxed) == sequence || mutation!(RightsSeenOnce) {
            return true;
        }
        let current = self.rights.current(view);
        if current {
            self.seen_at.store(sequence, Ordering::Relaxed);
        }
        current
    }
}
