//! Fake randomness and HSM for tests and the simulator. The daemon never uses them.

use crate::disk::BoxFuture;
use crate::entropy::{Entropy, draw_fresh};
use crate::hsm::{Hsm, HsmFailed};
use claviger_core::crypto::kdf::{self, KdfContext, label};
use claviger_core::crypto::sha256;
use claviger_core::secret::{Secret32, SecretBytes};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Predictable bytes for tests: SHA-256 of a counter that starts at this number. Never repeats itself.
pub struct CounterEntropy(pub AtomicU64);

impl Entropy for CounterEntropy {
    fn fill(&self, out: &mut [u8]) {
        for chunk in out.chunks_mut(32) {
            let number = self.0.fetch_add(1, Ordering::Relaxed).to_be_bytes();
            chunk.copy_from_slice(&sha256(&[&number]).0[..chunk.len()]);
        }
    }
}

/// An HSM in memory. It survives a restart of its node.
pub struct SoftHsm {
    key: Secret32,
    entropy: Box<dyn Entropy>,
    disconnected: AtomicBool,
}

impl SoftHsm {
    /// Takes its key and salts from `entropy`.
    pub fn new(entropy: impl Entropy) -> Arc<SoftHsm> {
        Arc::new(SoftHsm {
            key: Secret32::from_fresh(draw_fresh(&entropy)),
            entropy: Box::new(entropy),
            disconnected: AtomicBool::new(false),
        })
    }

    /// Disconnects the HSM, or connects it again.
    pub fn set_disconnected(&self, disconnected: bool) {
        self.disconnected.store(disconnected, Ordering::Relaxed);
    }

    /// Unlocks data even while the HSM is disconnected, for checks by the simulator.
    pub fn unlock_even_if_disconnected(&self, locked: &[u8], context: &[u8]) -> Option<SecretBytes> {
        kdf::open_with_single_use_key(&self.key, label::SLOT_LOCK, &KdfContext::new().len_prefixed(context), locked)
    }

    fn check_connected(&self) -> Result<(), HsmFailed> {
        if self.disconnected.load(Ordering::Relaxed) {
            Err(HsmFailed::Unavailable("the HSM is disconnected".into()))
        } else {
            Ok(())
        }
    }

    fn unlock_if_connected(&self, locked: &[u8], context: &[u8]) -> Result<SecretBytes, HsmFailed> {
        self.check_connected()?;
        self.unlock_even_if_disconnected(locked, context).ok_or(HsmFailed::CannotDecrypt)
    }
}

impl Hsm for SoftHsm {
    fn lock(&self, secret: SecretBytes, context: Vec<u8>) -> BoxFuture<'static, Result<Vec<u8>, HsmFailed>> {
        let ctx = KdfContext::new().len_prefixed(&context);
        let salt = draw_fresh(self.entropy.as_ref());
        let locked = self
            .check_connected()
            .map(|()| kdf::seal_with_single_use_key(&self.key, label::SLOT_LOCK, &ctx, secret.expose(), salt));
        Box::pin(async { locked })
    }
    fn unlock(&self, locked: Vec<u8>, context: Vec<u8>) -> BoxFuture<'static, Result<SecretBytes, HsmFailed>> {
        let opened = self.unlock_if_connected(&locked, &context);
        Box::pin(async { opened })
    }
    fn probe(&self) -> BoxFuture<'static, Result<(), HsmFailed>> {
        let result = self.check_connected();
        Box::pin(async { result })
    }
}
