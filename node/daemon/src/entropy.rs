//! The machine's random generator. Each thread has its own generator, which is frequently reseeded from the operating system.
//!
//! The generator is ChaCha20 with fast key erasure. Each refill first replaces the key, and bytes are wiped from the buffer when they
//! are handed out, so a stolen memory image does not reveal earlier output. A seed is used for up to two seconds, so two clones of a
//! virtual machine produce different output after two seconds at the latest. The generator does not detect forks, because checking
//! the process ID on each call would cost more than generating a nonce. A forked process could continue with a copy of the generator,
//! but a fork without exec needs unsafe code, which our crates forbid.

use claviger_core::secret::{StackUse, with_wiped_stack};
use claviger_env::entropy::Entropy;
use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};
use rustix::{
    rand::{GetRandomFlags, getrandom},
    time::{ClockId, clock_gettime},
};
use std::cell::RefCell;
use zeroize::Zeroize;

/// The maximum bytes drawn from one seed.
const RESEED_BYTES_MAX: u64 = 1 << 20;
/// Maximum age of a seed, in whole seconds of [`CLOCK`]. The real age can be up to one second more.
const RESEED_SECONDS_MAX: i64 = 1;
/// The clock that measures the age of a seed. It is read for each nonce and must be cheap, so it is the wall clock at the resolution
/// of the kernel's tick. It keeps counting while the machine is suspended. Setting it forward or back causes a reseed.
const CLOCK: ClockId = ClockId::RealtimeCoarse;
const KEY_BYTES: usize = 32;
const BUFFER_BYTES: usize = 1_024;

pub struct MachineEntropy;

impl Entropy for MachineEntropy {
    fn fill(&self, out: &mut [u8]) {
        GENERATOR.with_borrow_mut(|generator| generator.fill(out));
    }
}

thread_local! {
    static GENERATOR: RefCell<ThreadRng> = RefCell::new(ThreadRng::unseeded());
}

struct ThreadRng {
    key: [u8; KEY_BYTES],
    buffer: [u8; BUFFER_BYTES],
    /// Offset of the first byte in `buffer` that has not been handed out yet. All bytes before this offset are zero.
    unused: usize,
    drawn_bytes: u64,
    /// The time of the last reseed, in seconds of [`CLOCK`]. None before the first seed.
    seeded_at: Option<i64>,
}

impl ThreadRng {
    fn unseeded() -> Self {
        ThreadRng {
            key: [0; KEY_BYTES],
            buffer: [0; BUFFER_BYTES],
            unused: BUFFER_BYTES,
            drawn_bytes: 0,
            seeded_at: None,
        }
    }

    fn fill(&mut self, out: &mut [u8]) {
        let now = clock_gettime(CLOCK).tv_sec;
        if self.needs_reseed(now) {
            self.reseed(now);
        }
        for piece in out.chunks_mut(BUFFER_BYTES) {
            self.take_and_wipe_buffered_bytes(piece);
        }
    }

    fn needs_reseed(&self, now: i64) -> bool {
        let fresh = self.seeded_at.is_some_and(|at| now.abs_diff(at) <= RESEED_SECONDS_MAX as u64);
        !fresh || self.drawn_bytes >= RESEED_BYTES_MAX
    }

    /// Mixes 32 bytes from the system into the key, and wipes the output of the old key.
    fn reseed(&mut self, now: i64) {
        let mut fresh = [0; KEY_BYTES];
        fill_from_getrandom(&mut fresh);
        for (key_byte, fresh_byte) in self.key.iter_mut().zip(&fresh) {
            *key_byte ^= fresh_byte;
        }
        fresh.zeroize();

        self.buffer.zeroize();
        self.unused = BUFFER_BYTES;
        self.drawn_bytes = 0;
        self.seeded_at = Some(now);
    }

    fn take_and_wipe_buffered_bytes(&mut self, out: &mut [u8]) {
        let mut done = 0;
        while done < out.len() {
            if self.unused == BUFFER_BYTES {
                with_wiped_stack(StackUse::Small, || self.replace_key_and_refill_buffer());
            }

            let n = (out.len() - done).min(BUFFER_BYTES - self.unused);
            let source = &mut self.buffer[self.unused..self.unused + n];
            out[done..done + n].copy_from_slice(source);
            source.zeroize();
            self.unused += n;
            done += n;
        }
        self.drawn_bytes += out.len() as u64;
    }

    fn replace_key_and_refill_buffer(&mut self) {
        // The first 32 bytes of the key stream become the next key. The bytes after them fill the buffer.
        let mut stream = ChaCha20Rng::from_seed(self.key);
        stream.fill_bytes(&mut self.key);
        stream.fill_bytes(&mut self.buffer);
        self.unused = 0;
    }
}

impl Drop for ThreadRng {
    fn drop(&mut self) {
        self.key.zeroize();
        self.buffer.zeroize();
    }
}

/// Fills `out` from the system.
///
/// # Panics
/// Panics if the system provides no randomness, because a key store cannot work safely without it.
fn fill_from_getrandom(out: &mut [u8]) {
    let mut done = 0;
    while done < out.len() {
        match getrandom(&mut out[done..], GetRandomFlags::empty()) {
            Ok(n) => done += n,
            Err(rustix::io::Errno::INTR) => {}
            Err(e) => panic!("the system's random number generator failed: {e}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A generator that was just seeded, with a known key.
    fn generator_with_known_key() -> ThreadRng {
        let mut g = ThreadRng::unseeded();
        (g.key, g.seeded_at) = ([7; KEY_BYTES], Some(clock_gettime(CLOCK).tv_sec));
        g
    }

    #[test]
    fn output_does_not_depend_on_request_sizes() {
        let (mut whole, mut pieces) = ([0; 5_000], [0; 5_000]);
        generator_with_known_key().take_and_wipe_buffered_bytes(&mut whole);
        let mut g = generator_with_known_key();
        let mut rest = pieces.as_mut_slice();
        for n in [1, 12, 32, 1_000, 1_024, 1_025, 1_906] {
            let (piece, after) = rest.split_at_mut(n);
            g.take_and_wipe_buffered_bytes(piece);
            rest = after;
        }
        assert_eq!(whole, pieces);
        assert!(!whole.as_chunks().0.contains(&[0; 8]));
    }

    #[test]
    fn returned_bytes_are_wiped_and_the_key_is_replaced() {
        let mut g = generator_with_known_key();
        g.take_and_wipe_buffered_bytes(&mut [0; 100]);
        assert!(g.buffer[..100].iter().all(|b| *b == 0) && g.buffer[100..].iter().any(|b| *b != 0));
        assert_ne!(g.key, [7; KEY_BYTES]);
    }

    #[test]
    fn generator_reseeds_after_its_time_or_byte_limit() {
        let (g, at) = (generator_with_known_key(), 1_000);
        let seeded = |drawn_bytes| ThreadRng { seeded_at: Some(at), drawn_bytes, ..generator_with_known_key() };
        assert!(!g.needs_reseed(g.seeded_at.unwrap()) && !seeded(0).needs_reseed(at + RESEED_SECONDS_MAX));
        assert!(ThreadRng::unseeded().needs_reseed(0), "never seeded");
        assert!(seeded(0).needs_reseed(at + RESEED_SECONDS_MAX + 1));
        assert!(seeded(0).needs_reseed(at - RESEED_SECONDS_MAX - 1), "a clock of another machine");
        assert!(seeded(RESEED_BYTES_MAX).needs_reseed(at));
    }

    #[test]
    fn outputs_differ_within_and_across_threads() {
        let draw = || {
            let mut bytes = [0; 32];
            MachineEntropy.fill(&mut bytes);
            bytes
        };
        let elsewhere = std::thread::spawn(draw).join().unwrap();
        let here = [draw(), draw()];
        assert!(here[0] != here[1] && here[0] != elsewhere && here[1] != elsewhere);
    }
}
