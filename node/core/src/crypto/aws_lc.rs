//! Implements the algorithms with aws-lc-rs. This implementation is used for callers' data, records and transactions.

use super::{Algorithms, TAG_BYTES, signing::is_canonical_and_not_small_order};
use crate::secret::{Secret32, SecretBytes, StackUse, with_wiped_stack};
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use aws_lc_rs::{digest, hkdf, hmac};

pub static AWS_LC: Algorithms = Algorithms {
    name: "aws-lc-rs",
    aead_seal: |key, nonce, aad, in_out| {
        with_wiped_stack(StackUse::Small, || AeadKey::from_bytes(key).seal_in_place(nonce, aad, in_out))
    },
    aead_open: |key, nonce, aad, sealed| {
        with_wiped_stack(StackUse::Small, || AeadKey::from_bytes(key).open(nonce, aad, sealed))
    },
    ed25519_public: |seed| ed25519_public_key(&ed25519_key_pair(seed)),
    ed25519_sign: |seed, message| ed25519_sign(&ed25519_key_pair(seed), message),
    ed25519_verify: ed25519_verify_strictly,
    hmac_sha256: |key, parts| with_wiped_stack(StackUse::Small, || hmac_sha256(key, parts)),
    sha256,
    hkdf_expand: |key, info, out| with_wiped_stack(StackUse::Small, || hkdf_expand(key, info, out)),
};

/// An AES-256-GCM key with its key schedule, for more than one message. The key schedule is on the heap.
pub struct AeadKey(LessSafeKey);

impl AeadKey {
    pub fn new(key: &Secret32) -> Self {
        with_wiped_stack(StackUse::Small, || AeadKey::from_bytes(key.expose()))
    }

    fn from_bytes(key: &[u8; 32]) -> Self {
        AeadKey(LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).expect("an AES-256 key has 32 bytes")))
    }

    /// Encrypts in place and returns the tag. A nonce must never be used twice with one key.
    ///
    /// # Panics
    /// If the plaintext has more than 64 GiB. All our plaintexts are limited to less.
    pub fn seal_in_place(&self, nonce: &[u8; 12], aad: &[u8], in_out: &mut [u8]) -> [u8; TAG_BYTES] {
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let tag = self.0.seal_in_place_separate_tag(nonce, Aad::from(aad), in_out).expect("plaintexts are bounded");
        tag.as_ref().try_into().expect("a GCM tag has 16 bytes")
    }

    /// Decrypts `sealed`. Returns None if the tag does not verify.
    pub fn open(&self, nonce: &[u8; 12], aad: &[u8], sealed: &[u8]) -> Option<SecretBytes> {
        let (ciphertext, tag) = sealed.split_last_chunk::<TAG_BYTES>()?;
        let mut plaintext = vec![0; ciphertext.len()];
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let opened = self.0.open_separate_gather(nonce, Aad::from(aad), ciphertext, tag, &mut plaintext);
        let plaintext = SecretBytes::from_vec(plaintext);
        opened.ok().map(|()| plaintext)
    }
}

/// Derives the key pair from a seed. Keep the result if you sign more than once.
pub(super) fn ed25519_key_pair(seed: &[u8; 32]) -> Ed25519KeyPair {
    with_wiped_stack(StackUse::Medium, || Ed25519KeyPair::from_seed_unchecked(seed))
        .expect("an Ed25519 seed is any 32 bytes")
}

pub(super) fn ed25519_public_key(pair: &Ed25519KeyPair) -> [u8; 32] {
    pair.public_key().as_ref().try_into().expect("an Ed25519 public key has 32 bytes")
}

pub(super) fn ed25519_sign(pair: &Ed25519KeyPair, message: &[u8]) -> [u8; 64] {
    with_wiped_stack(StackUse::Medium, || {
        pair.sign(message).as_ref().try_into().expect("an Ed25519 signature has 64 bytes")
    })
}

fn ed25519_verify_strictly(key: &[u8; 32], message: &[u8], signature: &[u8; 64]) -> bool {
    let strict =
        is_canonical_and_not_small_order(key) && signature.first_chunk().is_some_and(is_canonical_and_not_small_order);
    strict && UnparsedPublicKey::new(&ED25519, key).verify(message, signature).is_ok()
}

pub(super) fn hmac_sha256(key: &[u8], parts: &[&[u8]]) -> [u8; 32] {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
    parts.iter().for_each(|part| context.update(part));
    context.sign().as_ref().try_into().expect("an HMAC-SHA256 has 32 bytes")
}

fn sha256(parts: &[&[u8]]) -> [u8; 32] {
    let mut context = digest::Context::new(&digest::SHA256);
    parts.iter().for_each(|part| context.update(part));
    context.finish().as_ref().try_into().expect("a SHA-256 has 32 bytes")
}

fn hkdf_expand(key: &[u8; 32], info: &[&[u8]], out: &mut [u8]) {
    let key = hkdf::Prk::new_less_safe(hkdf::HKDF_SHA256, key);
    let okm = key.expand(info, OutputLength(out.len())).expect("at most 8,160 bytes are asked for");
    okm.fill(out).expect("the width is that of the buffer");
}

/// Output length of HKDF-Expand, in bytes.
pub(super) struct OutputLength(pub usize);

impl hkdf::KeyType for OutputLength {
    fn len(&self) -> usize {
        self.0
    }
}
