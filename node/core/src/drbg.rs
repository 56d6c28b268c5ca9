//! Passes randomness as a value. The node's entropy source generates the bytes, the caller passes them in, and each use consumes them.

use crate::secret::{Secret, StackUse, with_wiped_stack};
use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng, TryCryptoRng, TryRng};
use std::convert::Infallible;
use zeroize::optimization_barrier;

/// `N` random bytes for one use. The type is neither Copy nor Clone, so a second use does not compile. The bytes stay on the heap,
/// because they may become a key.
///
/// ```compile_fail
/// use claviger_core::drbg::Fresh;
/// let nonce = Fresh::<12>::from_entropy([7; 12]);
/// let first = nonce.into_bytes();
/// let second = nonce.into_bytes(); // used up
/// ```
#[must_use]
pub struct Fresh<const N: usize>(Secret<N>);

impl<const N: usize> Fresh<N> {
    /// Wraps bytes that an entropy source has just generated. The function has a distinctive name so that its callers are easy to find.
    pub fn from_entropy(bytes: [u8; N]) -> Self {
        Fresh::drawn_by(|own| *own = bytes)
    }

    /// Like [`Fresh::from_entropy`], but `draw` writes the bytes directly to the heap, so that no copy is left on the stack.
    pub fn drawn_by(draw: impl FnOnce(&mut [u8; N])) -> Self {
        Fresh(Secret::filled_by(draw))
    }

    /// Returns the bytes for use as a nonce, a salt or an ID. To make a key, use [`Secret::from_fresh`] instead.
    pub fn into_bytes(self) -> [u8; N] {
        *self.0.expose()
    }
}

impl<const N: usize> Secret<N> {
    pub fn from_fresh(draw: Fresh<N>) -> Self {
        draw.0
    }
}

/// A private stream of random bytes for one decision, generated from one seed (ChaCha20, RFC 8439 §2.3).
///
/// `decide` gets the generator as an argument, and so stays a pure function. The generator's buffer keeps bytes that it has already
/// returned, which may be keys. So the generator stays at a fixed address on the heap, and is wiped when dropped.
pub struct Drbg(Box<ChaCha20Rng>);

impl Drbg {
    pub fn from_seed(seed: Fresh<32>) -> Self {
        with_wiped_stack(StackUse::Small, || Drbg(Box::new(ChaCha20Rng::from_seed(seed.into_bytes()))))
    }

    pub fn fresh<const N: usize>(&mut self) -> Fresh<N> {
        with_wiped_stack(StackUse::Small, || Fresh::drawn_by(|bytes| self.0.fill_bytes(bytes)))
    }
}

impl Drop for Drbg {
    fn drop(&mut self) {
        *self.0 = ChaCha20Rng::from_seed([0; 32]);
        optimization_barrier(&*self.0);
    }
}

impl TryRng for Drbg {
    type Error = Infallible;
    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok(self.0.next_u32())
    }
    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(self.0.next_u64())
    }
    fn try_fill_bytes(&mut self, out: &mut [u8]) -> Result<(), Infallible> {
        self.0.fill_bytes(out);
        Ok(())
    }
}

impl TryCryptoRng for Drbg {}
