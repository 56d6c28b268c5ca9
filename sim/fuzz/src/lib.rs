//! Inputs for fuzzing parsers: seeds from the format vectors, and a small mutator that needs only a stable compiler.
//! The targets are in `fuzz.rs` of the crates whose parsers they test, where `cargo test` runs them. `make fuzz` runs
//! `src/main.rs` under libFuzzer, for a longer, coverage-guided search.
//!
//! Must not contain: knowledge of any format.

use std::panic::{AssertUnwindSafe, catch_unwind};

/// A fuzz target: its name, and a function that panics if an input violates its property.
pub type FuzzTarget = (&'static str, fn(&[u8]));

/// Longest input that is tried, in bytes.
pub const INPUT_BYTES_MAX: usize = 1 << 16;
/// Most mutations that are applied to one input.
const MUTATIONS_MAX: u64 = 4;
/// Boundary values for lengths and counts.
const BOUNDARY_VALUES: [u64; 12] =
    [0, 1, 2, 0x7f, 0x80, 0xff, 0xffff, 0x0001_0000, 0x7fff_ffff, 0xffff_ffff, 1 << 62, u64::MAX];

/// Seed inputs from `docs/vectors/v1.json`: every string, the bytes of every hexadecimal string, and each of those
/// followed by the next one, as a signature follows the signed bytes.
pub fn seeds_from_vectors() -> Vec<Vec<u8>> {
    let texts = || include_str!("../../../docs/vectors/v1.json").split('"').skip(1).step_by(2);
    let bytes: Vec<Vec<u8>> =
        texts().filter(|text| !text.is_empty()).filter_map(|text| hex::decode(text).ok()).collect();
    let pairs = bytes.windows(2).map(|two| two.concat());
    let mut seeds: Vec<Vec<u8>> = texts().map(|text| text.as_bytes().to_vec()).chain(pairs).collect();
    seeds.extend(bytes);
    seeds.sort();
    seeds.dedup();
    seeds.retain(|seed| seed.len() <= INPUT_BYTES_MAX);
    seeds
}

/// Runs each target on every seed, and on `mutants` mutated inputs. The inputs are the same in every run.
///
/// # Panics
/// If a target panics. The message contains the input in hexadecimal.
pub fn run_targets_on_seeds_and_mutations(targets: &[FuzzTarget], seeds: &[Vec<u8>], mutants: usize) {
    for (name, target) in targets {
        let mut prng = MutatorPrng(0x636c_6176_6967_6572);
        let mutated = (0..mutants).map(|_| mutate_random_seed(seeds, &mut prng));
        for input in seeds.iter().cloned().chain(mutated) {
            let result = catch_unwind(AssertUnwindSafe(|| target(&input)));
            assert!(result.is_ok(), "target {name} panicked on the input {}", hex::encode(&input));
        }
    }
}

/// SplitMix64: small, and the same on every machine.
struct MutatorPrng(u64);

impl MutatorPrng {
    fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ z >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ z >> 31
    }

    /// A number below `end`, or 0 if `end` is 0.
    fn random_below(&mut self, end: usize) -> usize {
        (self.next_u64() % (end as u64).max(1)) as usize
    }
}

fn mutate_random_seed(seeds: &[Vec<u8>], prng: &mut MutatorPrng) -> Vec<u8> {
    let empty = Vec::new();
    let pick = |prng: &mut MutatorPrng| seeds.get(prng.random_below(seeds.len())).unwrap_or(&empty).clone();
    let mut input = pick(prng);
    for _ in 0..=prng.next_u64() % MUTATIONS_MAX {
        let at = prng.random_below(input.len() + 1);
        match prng.next_u64() % 7 {
            0 => flip_bit(&mut input, prng),
            1 => input.truncate(at),
            2 => write_boundary_value(&mut input, at, prng),
            3 => drop(input.splice(at..at, [prng.next_u64() as u8])),
            4 => drop(input.drain(at..(at + 1 + prng.random_below(8)).min(input.len()).max(at))),
            5 => replace_tail_with_random_suffix(&mut input, at, &pick(prng), prng),
            _ => duplicate_range(&mut input, at, prng),
        }
        input.truncate(INPUT_BYTES_MAX);
    }
    input
}

fn flip_bit(input: &mut [u8], prng: &mut MutatorPrng) {
    let at = prng.random_below(input.len());
    if let Some(byte) = input.get_mut(at) {
        *byte ^= 1 << prng.random_below(8);
    }
}

/// Writes a boundary value at a position that may hold a length or a count.
fn write_boundary_value(input: &mut [u8], at: usize, prng: &mut MutatorPrng) {
    let number = BOUNDARY_VALUES[prng.random_below(BOUNDARY_VALUES.len())].to_be_bytes();
    let width = [1, 2, 4, 8][prng.random_below(4)];
    for (byte, new) in input.iter_mut().skip(at).zip(&number[8 - width..]) {
        *byte = *new;
    }
}

fn replace_tail_with_random_suffix(input: &mut Vec<u8>, at: usize, other: &[u8], prng: &mut MutatorPrng) {
    input.truncate(at);
    input.extend_from_slice(&other[prng.random_below(other.len())..]);
}

fn duplicate_range(input: &mut Vec<u8>, at: usize, prng: &mut MutatorPrng) {
    let end = (at + prng.random_below(64)).min(input.len());
    let again = input[at..end].to_vec();
    drop(input.splice(at..at, again));
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    #[test]
    fn seeds_from_vectors_include_decoded_bytes_and_texts() {
        let seeds = seeds_from_vectors();
        assert!(seeds.iter().any(|seed| seed.starts_with(b"CLAV\x01\x01")), "a ciphertext");
        assert!(seeds.iter().any(|seed| seed == b"eu-west"), "a name");
        assert!(seeds.len() > 100, "{}", seeds.len());
    }

    #[test]
    fn failing_target_is_reported_with_its_input() {
        let target: FuzzTarget = ("no-second-c", |input| assert!(input.get(1) != Some(&b'c')));
        run_targets_on_seeds_and_mutations(&[target], &[b"ab".to_vec()], 0);
        let panic = catch_unwind(|| run_targets_on_seeds_and_mutations(&[target], &[b"ac".to_vec()], 0)).unwrap_err();
        let message = panic.downcast_ref::<String>().unwrap();
        assert!(message.contains("no-second-c") && message.ends_with(" 6163"), "{message}");
    }

    #[test]
    fn mutated_inputs_differ_from_the_seed_and_are_deterministic() {
        static SUM: AtomicUsize = AtomicUsize::new(0);
        let sum: FuzzTarget = ("sum", |input| {
            SUM.fetch_add(input.iter().map(|b| usize::from(*b)).sum(), Relaxed);
        });
        let run = || {
            SUM.store(0, Relaxed);
            run_targets_on_seeds_and_mutations(&[sum], &[vec![7; 40]], 500);
            SUM.load(Relaxed)
        };
        let first = run();
        assert_eq!(first, run());
        assert_ne!(first, 501 * 280, "all were like the seed");
    }
}
