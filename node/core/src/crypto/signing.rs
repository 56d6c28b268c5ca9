//! Signatures. The cluster's own signatures use Ed25519, and sign a domain label followed by the content.

use super::{CUSTODY, DEFAULT, aws_lc};
use crate::name::{Signature, VerifyingKey};
use crate::secret::Secret32;
use crate::txn::{SignedBatch, TxnBatch, TxnKey};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED, Ed25519KeyPair, UnparsedPublicKey};

/// An Ed25519 private key, ready to sign. No Debug, no Clone.
pub struct SigningKey {
    seed: Secret32,
    pair: Ed25519KeyPair,
}

impl SigningKey {
    /// Derives the key from a seed (RFC 8032 §5.1.5). Any 32 uniformly random bytes are a valid seed.
    pub fn from_seed(seed: Secret32) -> Self {
        let pair = aws_lc::ed25519_key_pair(seed.expose());
        SigningKey { seed, pair }
    }

    pub fn public_key(&self) -> VerifyingKey {
        VerifyingKey(aws_lc::ed25519_public_key(&self.pair))
    }

    /// Returns the seed, so that the key can be stored in sealed form.
    pub fn seed(&self) -> &Secret32 {
        &self.seed
    }
}

/// Signs `message`, which must start with the domain label for that kind of message.
pub fn sign(key: &SigningKey, message: &[u8]) -> Signature {
    Signature((CUSTODY.ed25519_sign)(key.seed.expose(), message))
}

/// Verifies a signature strictly. Its scalar s must be reduced (RFC 8032 §5.1.7). The public key and the signature's point R must
/// be canonically encoded and must not have small order. With these rules, two implementations never disagree about a signature,
/// and no signature is valid for two messages.
pub fn verify(key: &VerifyingKey, message: &[u8], signature: &Signature) -> bool {
    (CUSTODY.ed25519_verify)(&key.0, message, &signature.0)
}

/// ECDSA with P-256 and SHA-256, for security keys that have no Ed25519. `key` is an uncompressed point; `signature` is r, then s.
pub fn verify_p256(key: &[u8; 65], message: &[u8], signature: &[u8; 64]) -> bool {
    UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, key).verify(message, signature).is_ok()
}

/// Signs a batch with the transaction key T.
pub fn sign_batch(key: &SigningKey, batch: TxnBatch) -> SignedBatch {
    let signature = Signature(aws_lc::ed25519_sign(&key.pair, &batch.signed_bytes()));
    SignedBatch { batch, signature }
}

/// True if the batch names this transaction key and is signed with it.
pub fn verify_batch(signed: &SignedBatch, key: &TxnKey) -> bool {
    signed.batch.signer == key.number
        && (DEFAULT.ed25519_verify)(&key.public.0, &signed.batch.signed_bytes(), &signed.signature.0)
}

/// True if the 32 bytes encode a y coordinate that is below the field's prime and does not belong to a point of small order. This
/// function does not check that the point is on the curve, because the signature library does.
pub(super) fn is_canonical_and_not_small_order(bytes: &[u8; 32]) -> bool {
    let mut y = *bytes;
    y[31] &= 0x7f;
    let reduced = y.iter().rev().lt(PRIME.iter().rev());
    reduced && !SMALL_ORDER.contains(&y)
}

/// p = 2^255 - 19, little-endian.
const PRIME: [u8; 32] = all_ones_with_end_bytes(0xed, 0x7f);

/// The y coordinates of the eight points whose order divides 8, without the sign bit of x. The values are 0 (order 4), 1 (order 1),
/// p-1 (order 2), and two values for the points of order 8.
const SMALL_ORDER: [[u8; 32]; 5] = [
    [0; 32],
    little_endian_one(),
    all_ones_with_end_bytes(0xec, 0x7f),
    [
        0xc7, 0x17, 0x6a, 0x70, 0x3d, 0x4d, 0xd8, 0x4f, 0xba, 0x3c, 0x0b, 0x76, 0x0d, 0x10, 0x67, 0x0f, 0x2a, 0x20,
        0x53, 0xfa, 0x2c, 0x39, 0xcc, 0xc6, 0x4e, 0xc7, 0xfd, 0x77, 0x92, 0xac, 0x03, 0x7a,
    ],
    [
        0x26, 0xe8, 0x95, 0x8f, 0xc2, 0xb2, 0x27, 0xb0, 0x45, 0xc3, 0xf4, 0x89, 0xf2, 0xef, 0x98, 0xf0, 0xd5, 0xdf,
        0xac, 0x05, 0xd3, 0xc6, 0x33, 0x39, 0xb1, 0x38, 0x02, 0x88, 0x6d, 0x53, 0xfc, 0x05,
    ],
];

const fn all_ones_with_end_bytes(first: u8, last: u8) -> [u8; 32] {
    let mut bytes = [0xff; 32];
    bytes[0] = first;
    bytes[31] = last;
    bytes
}

const fn little_endian_one() -> [u8; 32] {
    let mut bytes = [0; 32];
    bytes[0] = 1;
    bytes
}
