//! The message keys that one call needs from the HSM.
//!
//! Code in the key cache must never wait. So an operation records which message key it needs, and fails with [`WAITS_FOR_HSM`]. The
//! service fetches that key from the HSM and runs the operation again. The second run also rechecks the caller's right and the key's
//! state.

use claviger_core::crypto::hsm_key::HsmKey;
use claviger_core::error::{Error, InternalError};
use claviger_core::keys::ciphertext::{DerivedKey, KeyDerivation};
use claviger_core::keys::material::Material;
use claviger_core::name::{Digest, KeyName};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub const WAITS_FOR_HSM: Error = Error::Internal(InternalError("a message key was not fetched from the HSM"));

/// The message keys that one call has requested from the HSM, and the HSM's answers. Clones share their contents.
#[derive(Clone, Default)]
pub struct HsmMessageKeys(Arc<Mutex<Exchange>>);

/// Both maps are keyed by [`KeyDerivation::fingerprint`].
#[derive(Default)]
struct Exchange {
    requests: BTreeMap<Digest, DerivationRequest>,
    answers: BTreeMap<Digest, DerivationResult>,
}

pub struct DerivationRequest {
    pub name: KeyName,
    pub key: HsmKey,
    pub derivation: KeyDerivation,
}

pub type DerivationResult = Result<Arc<FetchedKey>, Error>;

/// A key that the HSM has derived. Several calls may have waited for it.
pub struct FetchedKey {
    pub(super) key: Arc<DerivedKey>,
    is_claimed: AtomicBool,
}

impl FetchedKey {
    pub fn new(key: DerivedKey) -> Arc<Self> {
        Arc::new(FetchedKey { key: Arc::new(key), is_claimed: AtomicBool::new(false) })
    }

    /// Returns true only on the first call, so that a slow request cannot put an old key back into the cache.
    pub(super) fn claim_for_cache(&self) -> bool {
        !self.is_claimed.swap(true, Ordering::Relaxed)
    }
}

impl HsmMessageKeys {
    pub(super) fn get_or_request(
        &self,
        name: &KeyName,
        material: &Material,
        derivation: KeyDerivation,
    ) -> DerivationResult {
        let fingerprint = derivation.fingerprint();
        let mut exchange = self.0.lock();
        if let Some(answer) = exchange.answers.get(&fingerprint) {
            return answer.clone();
        }

        let request = DerivationRequest { name: name.clone(), key: material.hsm_key()?, derivation };
        exchange.requests.insert(fingerprint, request);
        Err(WAITS_FOR_HSM)
    }

    pub fn has_requests(&self) -> bool {
        !self.0.lock().requests.is_empty()
    }

    pub fn take_requests(&self) -> BTreeMap<Digest, DerivationRequest> {
        std::mem::take(&mut self.0.lock().requests)
    }

    pub fn add_answer(&self, fingerprint: Digest, answer: DerivationResult) {
        self.0.lock().answers.insert(fingerprint, answer);
    }
}
