//! Wipes the copies of a secret that a computation leaves on its thread's stack.
//!
//! Every move of a value may copy it, and a type that wipes itself wipes only the last copy. The compiler decides how many other
//! copies remain. So secrets live on the heap, and code that passes a secret to a library runs in [`with_wiped_stack`]. The exception
//! is the encryption of single messages under a derived key, which happens too often to wipe the stack each time.

use zeroize::zeroize_stack;

/// Returns the stack size for this build in bytes. Debug builds need more, because unoptimized code has larger frames.
const fn choose_bytes(release_kib: usize, debug_kib: usize) -> usize {
    (if cfg!(debug_assertions) { debug_kib } else { release_kib }) << 10
}

/// How much stack a computation uses. Wiping more than that would slow the fast algorithms down. `make test` checks the sizes
/// of debug builds, and `make test-wiping` checks them for release builds.
#[derive(Clone, Copy)]
pub enum StackUse {
    /// AES, ChaCha20, SHA-2, HMAC and HKDF in aws-lc, and the random generators.
    Small,
    /// Elliptic curves, RSA, and the algorithms of RustCrypto.
    Medium,
    /// ML-KEM, ML-DSA, and rare calls into code that we have not measured, such as the library of an HSM.
    Large,
}

/// Runs `work`, and then overwrites the stack that it used. The result must hold secrets only on the heap.
pub fn with_wiped_stack<T>(stack_use: StackUse, work: impl FnOnce() -> T) -> T {
    let output = run_in_own_frame(work);

    match stack_use {
        StackUse::Small => zeroize_stack::<{ choose_bytes(16, 32) }>(),
        StackUse::Medium => zeroize_stack::<{ choose_bytes(32, 128) }>(),
        StackUse::Large => zeroize_stack::<{ choose_bytes(192, 384) }>(),
    }
    output
}

/// This must not be inlined: `work` would then keep its values in the caller's frame, which is not wiped.
#[inline(never)]
fn run_in_own_frame<T>(work: impl FnOnce() -> T) -> T {
    work()
}
