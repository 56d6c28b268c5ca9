//! Secret bytes, which cannot be printed, copied, compared or sent, and are wiped when dropped.

mod stack;

pub use stack::{StackUse, with_wiped_stack};

use zeroize::{Zeroize, ZeroizeOnDrop, optimization_barrier};

/// `N` secret bytes on the heap, wiped when dropped.
///
/// ```compile_fail
/// let s = claviger_core::secret::Secret::<32>::filled_by(|bytes| bytes.fill(1));
/// println!("{s:?}"); // a secret has no Debug
/// ```
/// ```compile_fail
/// let s = claviger_core::secret::Secret::<32>::filled_by(|bytes| bytes.fill(1));
/// let t = s.clone(); // and no Clone
/// ```
/// ```compile_fail
/// let s = claviger_core::secret::Secret::<32>::filled_by(|bytes| bytes.fill(1));
/// let same = s == s; // nor can it be compared
/// ```
#[derive(Zeroize, ZeroizeOnDrop)]
pub struct Secret<const N: usize>(Box<[u8; N]>);

pub type Secret32 = Secret<32>;

impl<const N: usize> Secret<N> {
    /// Lets `fill` write the secret directly into its heap buffer, so that no copy passes through the stack.
    pub fn filled_by(fill: impl FnOnce(&mut [u8; N])) -> Self {
        let mut secret = Secret(Box::new([0; N]));
        fill(&mut secret.0);
        secret
    }

    /// Copies a secret from a slice of exactly `N` bytes. None for any other length. The slice's owner must still wipe it.
    pub fn copy_from(bytes: &[u8]) -> Option<Self> {
        (bytes.len() == N).then(|| Secret::filled_by(|own| own.copy_from_slice(bytes)))
    }

    /// The only access to the bytes.
    pub fn expose(&self) -> &[u8; N] {
        &self.0
    }
}

/// Secret bytes of any length: a plaintext, a decoded record. Wiped when dropped.
pub struct SecretBytes(Vec<u8>);

impl SecretBytes {
    /// Takes ownership of the buffer. The buffer must not have grown since the secret was written to it, because growing leaves a
    /// copy behind.
    pub fn from_vec(bytes: Vec<u8>) -> Self {
        SecretBytes(bytes)
    }

    pub fn size_bytes(&self) -> usize {
        self.0.len()
    }

    /// The only access to the bytes.
    pub fn expose(&self) -> &[u8] {
        &self.0
    }

    /// Returns the buffer, for a library that needs to own it. The new owner must wipe the buffer.
    pub fn expose_owned(mut self) -> Vec<u8> {
        std::mem::take(&mut self.0)
    }
}

impl Zeroize for SecretBytes {
    /// Wipes the whole buffer, including its spare capacity, because a library may have moved the bytes within it. Wipes it in
    /// bulk: `Vec`'s own `zeroize` goes byte by byte, which for 64 KiB took longer than the encryption.
    fn zeroize(&mut self) {
        let room = self.0.capacity();
        self.0.fill(0);
        self.0.resize(room, 0);
        optimization_barrier(&self.0[..]);
        self.0.clear();
    }
}

impl Drop for SecretBytes {
    fn drop(&mut self) {
        self.zeroize();
    }
}

impl ZeroizeOnDrop for SecretBytes {}
