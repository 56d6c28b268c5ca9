//! Seeded random generators, one for each purpose. A draw in one part of the simulation does not shift the draws of
//! another, so a run with one fault removed stays nearly the same.

use claviger_core::crypto;
use parking_lot::Mutex;
use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::ops::Range;

/// A deterministic random generator.
pub struct Prng(Mutex<ChaCha8Rng>);

impl Prng {
    /// The generator for `purpose` in the run with `seed`. Changing a purpose string changes the run of every seed.
    pub fn new(seed: u64, purpose: &str) -> Prng {
        Prng(Mutex::new(ChaCha8Rng::from_seed(derive_seed(seed, purpose))))
    }

    /// A uniform number in `range`, which must not be empty.
    pub fn in_range(&self, range: Range<u64>) -> u64 {
        self.0.lock().random_range(range)
    }

    /// True with probability `1 / times`. Never true if `times` is 0.
    pub fn is_true_once_in(&self, times: u64) -> bool {
        times > 0 && self.in_range(0..times) == 0
    }

    /// A uniformly chosen item. `None` if there are no items.
    pub fn pick<'a, T>(&self, items: &'a [T]) -> Option<&'a T> {
        if items.is_empty() {
            return None;
        }
        items.get(self.in_range(0..items.len() as u64) as usize)
    }

    /// Shuffles the items in place.
    pub fn shuffle<T>(&self, items: &mut [T]) {
        for end in (1..items.len()).rev() {
            items.swap(end, self.in_range(0..end as u64 + 1) as usize);
        }
    }

    /// A number in `from..=to`, roughly log-uniform: each power of two is equally likely.
    pub fn log_uniform(&self, from: u64, to: u64) -> u64 {
        let (low, high) = (from.max(1).ilog2(), to.max(1).ilog2());
        let octave = 1_u64 << self.in_range(u64::from(low)..u64::from(high) + 1);
        (octave + self.in_range(0..octave)).clamp(from, to)
    }

    /// `N` random bytes.
    pub fn bytes<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        self.0.lock().fill_bytes(&mut bytes);
        bytes
    }
}

/// Derives 32 bytes from a run's seed and a purpose.
pub fn derive_seed(seed: u64, purpose: &str) -> [u8; 32] {
    crypto::sha256(&[b"claviger-sim", &seed.to_be_bytes(), purpose.as_bytes()]).0
}

/// Derives a number from a run's seed and a purpose.
pub fn derive_u64(seed: u64, purpose: &str) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = derive_seed(seed, purpose);
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}
