//! Deterministic entropy. Each start of each node has its own seed.

use claviger_core::mutation;
use claviger_env::entropy::Entropy;
use parking_lot::Mutex;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

/// A seeded stream of bytes.
pub struct SeededEntropy(Mutex<ChaCha8Rng>);

impl SeededEntropy {
    /// The stream for `seed`.
    pub fn new(seed: u64) -> Self {
        SeededEntropy(Mutex::new(ChaCha8Rng::seed_from_u64(seed)))
    }
}

impl Entropy for SeededEntropy {
    fn fill(&self, out: &mut [u8]) {
        self.0.lock().fill_bytes(out);
        // The nonces of messages have 12 bytes.
        if out.len() == 12 && mutation!(NonceRepeated) {
            out.fill(0);
        }
    }
}
