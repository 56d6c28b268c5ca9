//! Wipes the copies of a secret that a computation leaves on its thread's stack.
//!
//! Every move of a value may copy it, and a type that wipes itself wipes only the last copy. The compiler decides how many other
//! copies remain. So secrets live on the heap, and all code that hands one to a library runs in [`with_wiped_stack`].

use zeroize::zeroize_stack;

/// Unoptimized code has larger frames.
const KIB: usize = if cfg!(debug_assertions) { 4 << 10 } else { 1 << 10 };

/// How much stack a computation uses. Wiping more than that would slow the fast algorithms down. `stack_tests.rs` checks the sizes.
#[derive(Clone, Copy)]
pub enum StackUse {
    /// AES, ChaCha20, SHA-2, HMAC and HKDF in aws-lc, and the random generators.
    Small,
    /// Elliptic curves, RSA, and the algorithms of RustCrypto.
    Medium,
    /// ML-KEM and ML-DSA.
    Large,
}

/// Runs `work`, and then overwrites the stack that it used. The result must hold secrets only on the heap.
pub fn with_wiped_stack<T>(stack_use: StackUse, work: impl FnOnce() -> T) -> T {
    let output = run_in_own_frame(work);

    match stack_use {
        StackUse::Small => zeroize_stack::<{ 8 * KIB }>(),
        StackUse::Medium => zeroize_stack::<{ 32 * KIB }>(),
        StackUse::Large => zeroize_stack::<{ 128 * KIB }>(),
    }
    output
}

/// Inlined, `work` would keep its values in the caller's frame, which is not wiped.
#[inline(never)]
fn run_in_own_frame<T>(work: impl FnOnce() -> T) -> T {
    work()
}
