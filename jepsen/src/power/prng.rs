//! Random choices from one printed seed, so that a run can be repeated. The seed decides which nodes are cut and when.
//! It does not control the timing of real processes, so answers may differ.

/// SplitMix64 (Steele, Lea, Flood 2014): small, and good enough for these choices.
#[derive(Clone, Debug)]
pub struct Prng(u64);

impl Prng {
    /// A generator with this seed.
    pub fn new(seed: u64) -> Prng {
        Prng(seed)
    }

    /// A number below `end`, which is not 0.
    pub fn below(&mut self, end: u64) -> u64 {
        self.next_u64() % end
    }

    /// A random index into a slice of this length, which is not 0.
    pub fn index(&mut self, length: usize) -> usize {
        usize::try_from(self.below(length as u64)).unwrap_or(0)
    }

    /// A new generator, seeded from this one.
    pub fn fork(&mut self) -> Prng {
        Prng(self.next_u64())
    }

    /// `count` different numbers out of `1..=end`, in order.
    pub fn choose_subset(&mut self, count: usize, end: u64) -> Vec<u64> {
        let mut left: Vec<u64> = (1..=end).collect();
        while left.len() > count {
            left.remove(self.index(left.len()));
        }
        left
    }

    fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_seed_gives_same_numbers() {
        let (mut one, mut other) = (Prng::new(7), Prng::new(7));
        assert_eq!(one.fork().choose_subset(2, 3), other.fork().choose_subset(2, 3));
        // The first value of the reference implementation for seed 0.
        assert_eq!(Prng::new(0).next_u64(), 0xe220_a839_7b1d_cdaf);
    }

    #[test]
    fn subset_is_distinct_and_sorted() {
        let mut prng = Prng::new(1);
        for count in 1..=3 {
            let some = prng.choose_subset(count, 3);
            assert!(some.len() == count && some.is_sorted() && some.windows(2).all(|w| w[0] != w[1]), "{some:?}");
        }
    }
}
