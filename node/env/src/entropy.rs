//! The source of random bytes.

use claviger_core::drbg::{Drbg, Fresh};

pub trait Entropy: Send + Sync + 'static {
    /// Fills `out` with new random bytes.
    fn fill(&self, out: &mut [u8]);
}

pub fn draw_fresh<const N: usize>(entropy: &dyn Entropy) -> Fresh<N> {
    Fresh::drawn_by(|bytes| entropy.fill(bytes))
}

/// Returns a freshly seeded random generator, to be used for a single decision.
pub fn new_drbg(entropy: &dyn Entropy) -> Drbg {
    Drbg::from_seed(draw_fresh(entropy))
}
