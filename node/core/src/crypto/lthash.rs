//! The state hash: LtHash16 (Bellare and Micciancio's homomorphic hash over lattices) with 1,024 lanes. A replica keeps one hash
//! of its whole state and updates it record by record, in any order.
//!
//! An element is expanded to 2,048 bytes by SHAKE128("claviger/v1/lthash" 00 element) (FIPS 202), read as 1,024
//! big-endian u16, and added lane by lane modulo 2^16.

mod shake_x4;

use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto::kdf::label;
use crate::crypto::sha256;
use crate::name::Digest;
use shake::{ExtendableOutput, Shake128, Update, XofReader};
use shake_x4::{MESSAGES, RATE_BYTES};
use std::collections::BTreeMap;
use std::fmt;

/// Each lane has 16 bits.
pub const LANES: usize = 1_024;
pub const LTHASH_BYTES: usize = 2 * LANES;

/// Maximum number of elements that wait to be expanded.
const PENDING_MAX: usize = 256;

/// The sum of all elements that were added and not removed.
#[derive(Clone)]
pub struct LtHash {
    lanes: Box<[u16; LANES]>,
    /// SHAKE inputs that are not in `lanes` yet, each with its count modulo 2^16. They are expanded several at a time. An element
    /// that is added and removed again before the expansion costs nothing.
    pending: BTreeMap<Vec<u8>, u16>,
}

impl LtHash {
    pub fn new() -> Self {
        LtHash { lanes: Box::new([0; LANES]), pending: BTreeMap::new() }
    }

    pub fn add(&mut self, element: &[u8]) {
        self.count_element(element, 1);
    }

    /// Removes an element from the hash. The element must have been added before.
    pub fn remove(&mut self, element: &[u8]) {
        self.count_element(element, 1_u16.wrapping_neg());
    }

    /// Adds all elements of `other`.
    pub fn merge(&mut self, mut other: LtHash) {
        other.flush();
        self.lanes.iter_mut().zip(*other.lanes).for_each(|(lane, theirs)| *lane = lane.wrapping_add(theirs));
    }

    /// SHA-256 of the byte form.
    pub fn digest(&self) -> Digest {
        sha256(&[&self.to_bytes()])
    }

    /// Does the work that `add` and `remove` have deferred, so that copies and digests need not repeat it. The hash value does not
    /// change.
    pub fn flush(&mut self) {
        let pending = std::mem::take(&mut self.pending).into_iter().filter(|(_, count)| *count != 0);
        let (short, long): (Vec<_>, Vec<_>) = pending.partition(|(input, _)| input.len() < RATE_BYTES);

        let mut expansions = [[0; LTHASH_BYTES]; MESSAGES];
        for group in short.chunks(MESSAGES) {
            let inputs = std::array::from_fn(|at| group.get(at).map_or(&[][..], |(input, _)| input));
            shake_x4::shake128(inputs, &mut expansions);
            for ((_, count), expansion) in group.iter().zip(&expansions) {
                self.add_expansion(expansion, *count);
            }
        }

        for (input, count) in long {
            Shake128::default().chain(input).finalize_xof().read(&mut expansions[0]);
            self.add_expansion(&expansions[0], count);
        }
    }

    fn count_element(&mut self, element: &[u8], change: u16) {
        let count = self.pending.entry([label::LTHASH.as_str().as_bytes(), &[0], element].concat()).or_default();
        *count = count.wrapping_add(change);
        if self.pending.len() >= PENDING_MAX {
            self.flush();
        }
    }

    fn add_expansion(&mut self, expansion: &[u8; LTHASH_BYTES], count: u16) {
        for (lane, bytes) in self.lanes.iter_mut().zip(expansion.as_chunks::<2>().0) {
            *lane = lane.wrapping_add(u16::from_be_bytes(*bytes).wrapping_mul(count));
        }
    }

    fn flushed_lanes(&self) -> Box<[u16; LANES]> {
        let mut copy = self.clone();
        copy.flush();
        copy.lanes
    }
}

impl PartialEq for LtHash {
    fn eq(&self, other: &LtHash) -> bool {
        self.flushed_lanes() == other.flushed_lanes()
    }
}

impl Eq for LtHash {}

impl Default for LtHash {
    fn default() -> Self {
        LtHash::new()
    }
}

impl fmt::Debug for LtHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LtHash({})", self.digest())
    }
}

impl Canonical for LtHash {
    fn write(&self, w: &mut Writer) {
        let mut bytes = [0; LTHASH_BYTES];
        for (to, lane) in bytes.as_chunks_mut::<2>().0.iter_mut().zip(self.flushed_lanes().iter()) {
            *to = lane.to_be_bytes();
        }
        w.raw(&bytes);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut hash = LtHash::new();
        for lane in hash.lanes.iter_mut() {
            *lane = r.u16()?;
        }
        Ok(hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn hash_elements(elements: &[Vec<u8>]) -> LtHash {
        let mut hash = LtHash::new();
        elements.iter().for_each(|e| hash.add(e));
        hash
    }

    proptest! {
        #[test]
        fn lthash_ignores_element_order(elements: Vec<Vec<u8>>, seed: prop::sample::Index) {
            let mut turned = elements.clone();
            if !turned.is_empty() {
                turned.rotate_left(seed.index(elements.len()));
                turned.reverse();
            }
            prop_assert_eq!(hash_elements(&elements), hash_elements(&turned));
        }

        #[test]
        fn lthash_remove_undoes_add(base: Vec<Vec<u8>>, element: Vec<u8>) {
            let before = hash_elements(&base);
            let mut hash = before.clone();
            hash.add(&element);
            prop_assert_ne!(hash.digest(), before.digest());
            hash.remove(&element);
            prop_assert_eq!(&hash, &before);
            prop_assert_eq!(LtHash::from_bytes(&hash.to_bytes()), Ok(hash));
        }
    }

    #[test]
    fn lthash_is_the_sum_of_the_expansions_however_it_is_flushed_and_merged() {
        let elements: Vec<Vec<u8>> = (0..3 * PENDING_MAX).map(|n| vec![(n % 7) as u8; n % 200]).collect();
        let mut expected = LtHash::new();
        for element in &elements {
            let mut expansion = [0; LTHASH_BYTES];
            Shake128::default().chain(b"claviger/v1/lthash\0").chain(element).finalize_xof().read(&mut expansion);
            expected.add_expansion(&expansion, 1);
        }
        let (mut first, second) = (hash_elements(&elements[..5]), hash_elements(&elements[5..]));
        first.merge(second);
        assert_eq!((&first, &hash_elements(&elements)), (&expected, &expected));
    }

    #[test]
    fn lthash_counts_duplicate_elements() {
        let (once, twice) = (hash_elements(&[b"a".to_vec()]), hash_elements(&[b"a".to_vec(), b"a".to_vec()]));
        assert_ne!(once, twice);
        assert_ne!(twice, LtHash::new());
    }

    #[test]
    fn refuses_a_hash_of_another_width() {
        assert_eq!(LtHash::from_bytes(&[0; LTHASH_BYTES - 1]), Err(Malformed::Short));
        assert_eq!(LtHash::from_bytes(&[0; LTHASH_BYTES + 1]), Err(Malformed::Trailing));
    }
}
