//! The cryptographic algorithms, as a table of functions. The table has two implementations, which must give the same results. All
//! other code encrypts, signs and hashes through this module, except that `credential::jws` verifies JWTs itself.
//!
//! The table's functions always take keys of 32 uniformly random bytes, and never generate randomness. The additional algorithms
//! for users' keys are in [`private`].

mod aws_lc;
pub mod hsm_key;
pub mod jose;
pub mod kdf;
pub mod kem;
pub mod key_encoding;
pub mod key_wrap;
mod low_s;
pub mod lthash;
pub mod private;
pub mod raw;
pub mod raw_rsa;
mod rust_crypto;
pub mod scheme;
mod signing;
#[cfg(test)]
mod tests;
pub mod transit;
#[cfg(test)]
mod wycheproof_tests;

pub use aws_lc::{AWS_LC, AeadKey};
pub use rust_crypto::RUST_CRYPTO;
pub use signing::{SigningKey, sign, sign_batch, verify, verify_batch, verify_p256};

use crate::name::Digest;
use crate::secret::{Secret32, SecretBytes, StackUse, with_wiped_stack};
use subtle::ConstantTimeEq;

pub const NONCE_BYTES: usize = 12;
pub const TAG_BYTES: usize = 16;
/// The first byte of an elliptic curve point that has both coordinates (SEC 1 §2.3.3).
const UNCOMPRESSED_POINT_TAG: u8 = 4;

/// A table with one function for each algorithm. There are two such tables, and tests compare their results.
pub struct Algorithms {
    pub name: &'static str,
    /// AES-256-GCM (SP 800-38D): encrypts in place and returns the tag.
    pub aead_seal: AeadSeal,
    /// AES-256-GCM: returns None if the tag does not verify.
    pub aead_open: AeadOpen,
    /// Ed25519 (RFC 8032 §5.1.5): the public key of a seed.
    pub ed25519_public: fn(seed: &[u8; 32]) -> [u8; 32],
    /// Ed25519 (RFC 8032 §5.1.6).
    pub ed25519_sign: fn(seed: &[u8; 32], message: &[u8]) -> [u8; 64],
    /// Ed25519 (RFC 8032 §5.1.7), with stricter checks: see [`verify`].
    pub ed25519_verify: fn(public: &[u8; 32], message: &[u8], signature: &[u8; 64]) -> bool,
    /// HMAC-SHA256 (RFC 2104) over the concatenated parts.
    pub hmac_sha256: fn(key: &[u8; 32], parts: &[&[u8]]) -> [u8; 32],
    /// SHA-256 (FIPS 180-4) over the concatenated parts.
    pub sha256: fn(parts: &[&[u8]]) -> [u8; 32],
    /// HKDF-Expand with SHA-256 (RFC 5869 §2.3). `info` is concatenated; `out` has at most 8,160 bytes.
    pub hkdf_expand: fn(key: &[u8; 32], info: &[&[u8]], out: &mut [u8]),
}

/// Encrypts `in_out` in place and returns the tag.
pub type AeadSeal = fn(key: &[u8; 32], nonce: &[u8; 12], aad: &[u8], in_out: &mut [u8]) -> [u8; TAG_BYTES];
/// Decrypts `sealed`, which is the ciphertext followed by its tag.
pub type AeadOpen = fn(key: &[u8; 32], nonce: &[u8; 12], aad: &[u8], sealed: &[u8]) -> Option<SecretBytes>;

/// Used for callers' data, records, transactions and all hashes, because it is the faster implementation.
const DEFAULT: &Algorithms = &AWS_LC;
/// Encrypts slots, the keyring, and shares and root keys in transit. Makes and verifies the signatures of configs, custodians and nodes.
const CUSTODY: &Algorithms = &RUST_CRYPTO;

/// SHA-256 over the concatenated parts. The caller must make sure that two different lists of parts never concatenate to the same bytes.
pub fn sha256(parts: &[&[u8]]) -> Digest {
    Digest((DEFAULT.sha256)(parts))
}

/// Like [`sha256`], for input that contains a secret. Wipes the stack afterwards, because the hash function leaves its last block there.
pub fn sha256_of_secret(parts: &[&[u8]]) -> Digest {
    with_wiped_stack(StackUse::Small, || sha256(parts))
}

/// HMAC-SHA256 over the concatenated parts.
pub fn hmac_sha256(key: &Secret32, parts: &[&[u8]]) -> [u8; 32] {
    (DEFAULT.hmac_sha256)(key.expose(), parts)
}

/// Like [`hmac_sha256`], but takes a key of any length and returns a secret. It is for protocols that derive a key from a text key.
pub(crate) fn hmac_sha256_with_any_key(key: &[u8], parts: &[&[u8]]) -> Secret32 {
    with_wiped_stack(StackUse::Small, || Secret32::filled_by(|mac| *mac = aws_lc::hmac_sha256(key, parts)))
}

/// HKDF-Expand-SHA256. The key must be 32 uniform bytes.
pub(crate) fn hkdf_expand(key: &Secret32, info: &[&[u8]], out: &mut [u8]) {
    (DEFAULT.hkdf_expand)(key.expose(), info, out);
}

/// Compares in time that depends only on the lengths.
pub fn constant_time_eq(a: &[u8], b: &[u8]) -> bool {
    a.ct_eq(b).into()
}

/// Longest plaintext of one message, in bytes. Longer plaintexts must use a stream.
pub const PLAINTEXT_BYTES_MAX: usize = 65_536;
