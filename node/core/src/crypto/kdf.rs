//! Key derivation (KDF) and single-use encryption (SU). Every format is built from these two constructions.
//!
//! `KDF(K, label, ctx, n)` = HKDF-Expand-SHA256(K, label 00 ctx u32(8n)).
//!
//! `SU(K, label; ctx)` is the single-use AEAD. It generates a fresh 32-byte salt and derives key = KDF(K, label, ctx salt, 32). It
//! then encrypts with AES-256-GCM, an all-zero nonce, and AAD = ctx salt. The fixed nonce is safe because each derived key is used
//! only once. A key repeats only if two random 32-byte salts are equal.

use crate::crypto::{Algorithms, CUSTODY, DEFAULT, NONCE_BYTES, TAG_BYTES, hkdf_expand};
use crate::drbg::Fresh;
use crate::secret::{Secret, Secret32, SecretBytes};
use zeroize::Zeroizing;

/// Every label that separates one use of a key from another. `docs/formats.md` lists each with its test vector.
pub mod label {
    /// A label is ASCII text without zero bytes, so the 00 byte that follows it marks its end unambiguously.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Label(pub(crate) &'static str);

    impl Label {
        pub fn as_str(self) -> &'static str {
            self.0
        }
    }

    /// Label for deriving the key-encryption key (L) of a custodian slot from the unsealing secret (U).
    pub const LOCKER: Label = Label("claviger/v1/locker");
    /// Label for sealing a slot's private KEM key with the slot's key-encryption key (L).
    pub const SLOT_LOCK: Label = Label("claviger/v1/slot-lock");
    /// Label for sealing the root key to a slot's public key.
    pub const SLOT_ROOT: Label = Label("claviger/v1/slot-root");
    /// Label for deriving the commitment to the root key (C_R).
    pub const ROOT_COMMIT: Label = Label("claviger/v1/root-commit");
    /// Label for deriving the keyring's encryption key from the root key.
    pub const KEYRING_KEY: Label = Label("claviger/v1/keyring-key");
    /// Label for sealing the keyring record.
    pub const KEYRING: Label = Label("claviger/v1/keyring");
    /// Label for sealing a record of a sealed table with a barrier key (`B[t]`).
    pub const RECORD: Label = Label("claviger/v1/record");
    /// Label for sealing a bucket key with an epoch key (`E[j]`).
    pub const BUCKET: Label = Label("claviger/v1/bucket");
    /// Label for sealing key material with a bucket key (`G[b]`).
    pub const MATERIAL: Label = Label("claviger/v1/material");
    /// Label for deriving a message's key and commitment from key material.
    pub const MESSAGE: Label = Label("claviger/v1/message");
    /// Like `MESSAGE`, for a stream whose key depends on the context.
    pub const BOUND_MESSAGE: Label = Label("claviger/v1/bound-message");
    /// The prefix of a message's associated data.
    pub const AAD: Label = Label("claviger/v1/aad");
    /// The prefix of the bytes that are hashed to get a share's digest (d_i).
    pub const SHARE: Label = Label("claviger/v1/share");
    /// Label for deriving the seed of a share's proof key, which proves possession of the share.
    pub const SHARE_PROOF_KEY: Label = Label("claviger/v1/share-proof-key");
    /// The prefix of the message that is signed to prove possession of a share.
    pub const SHARE_PROOF: Label = Label("claviger/v1/share-proof");
    /// Label for deriving a tenant's tag with the index key (I).
    pub const TENANT_TAG: Label = Label("claviger/v1/tenant-tag");
    /// Label for deriving a record's tag with the index key (I).
    pub const RECORD_TAG: Label = Label("claviger/v1/record-tag");
    /// Derives the tag that replaces a sensitive string in an audit record.
    pub const AUDIT_TAG: Label = Label("claviger/v1/audit-tag");
    /// Seals a share on its way to a ceremony's host.
    pub const SHARE_TRANSIT: Label = Label("claviger/v1/share-transit");
    /// Seals the root key on its way to a verified peer.
    pub const ROOT_TRANSIT: Label = Label("claviger/v1/root-transit");
    /// Label for deriving a proof key from the root key. A node uses the proof key to show that it has or had that root key.
    pub const ROOT_HOLDER: Label = Label("claviger/v1/root-holder");
    /// Expands an element of the state hash.
    pub const LTHASH: Label = Label("claviger/v1/lthash");
    /// Derives the check value of an encryption key in an HSM.
    pub const HSM_CHECK: Label = Label("claviger/v1/hsm-check");

    pub const ALL: [Label; 23] = [
        LOCKER,
        SLOT_LOCK,
        SLOT_ROOT,
        ROOT_COMMIT,
        KEYRING_KEY,
        KEYRING,
        RECORD,
        BUCKET,
        MATERIAL,
        MESSAGE,
        BOUND_MESSAGE,
        AAD,
        SHARE,
        SHARE_PROOF_KEY,
        SHARE_PROOF,
        TENANT_TAG,
        RECORD_TAG,
        AUDIT_TAG,
        SHARE_TRANSIT,
        ROOT_TRANSIT,
        ROOT_HOLDER,
        LTHASH,
        HSM_CHECK,
    ];
}

pub use label::Label;

pub const SALT_BYTES: usize = 32;
/// The number of bytes that single-use encryption (SU) adds to a plaintext: the salt before it and the tag after it.
pub const SU_BYTES: usize = SALT_BYTES + TAG_BYTES;

/// A derivation context: one byte with the number of fields, followed by the fields. Integers are big-endian. Ids and hashes are
/// written unchanged. Everything else is encoded as `LP`.
#[derive(Clone)]
pub struct KdfContext(Vec<u8>);

impl KdfContext {
    pub fn new() -> Self {
        let mut bytes = Vec::with_capacity(128);
        bytes.push(0);
        KdfContext(bytes)
    }
    pub fn u8(self, x: u8) -> Self {
        self.fixed_width(&[x])
    }
    pub fn u16(self, x: u16) -> Self {
        self.fixed_width(&x.to_be_bytes())
    }
    pub fn u32(self, x: u32) -> Self {
        self.fixed_width(&x.to_be_bytes())
    }
    pub fn u64(self, x: u64) -> Self {
        self.fixed_width(&x.to_be_bytes())
    }
    /// A field of fixed width: an id, a hash, a key.
    pub fn fixed_width(mut self, x: &[u8]) -> Self {
        self.0[0] += 1;
        self.0.extend_from_slice(x);
        self
    }
    /// A field of variable width: `LP(x)`.
    pub fn len_prefixed(mut self, x: &[u8]) -> Self {
        let width = u32::try_from(x.len()).expect("a bounded value is shorter than 4 GiB");
        self.0.extend_from_slice(&width.to_be_bytes());
        self.fixed_width(x)
    }
    pub fn as_slice(&self) -> &[u8] {
        &self.0
    }
}

impl Default for KdfContext {
    fn default() -> Self {
        KdfContext::new()
    }
}

/// `KDF(K, label, ctx, N)`. `N` is at most 8,160 bytes.
pub fn derive<const N: usize>(key: &Secret32, label: Label, ctx: &KdfContext) -> Secret<N> {
    Secret::filled_by(|out| derive_into(key, label, ctx.as_slice(), out))
}

/// Computes `KDF` and writes the derived bytes to `out`.
pub(crate) fn derive_into(key: &Secret32, label: Label, ctx: &[u8], out: &mut [u8]) {
    let bits = u32::try_from(out.len() * 8).expect("at most 8,160 bytes are asked for").to_be_bytes();
    hkdf_expand(key, &[label.0.as_bytes(), &[0], ctx, &bits], out);
}

/// Like [`derive_into`], for a key that is accessible only through `hmac`. Calls `hmac` once per 32 bytes of `out` (RFC 5869 §2.3).
pub(crate) fn derive_with_hmac<E>(
    hmac: &impl Fn(&[u8]) -> Result<Secret32, E>,
    label: Label,
    ctx: &[u8],
    out: &mut [u8],
) -> Result<(), E> {
    let bits = u32::try_from(out.len() * 8).expect("at most 8,160 bytes are asked for").to_be_bytes();
    let mut previous: &[u8] = &[];

    for (block, counter) in out.chunks_mut(32).zip(1..=u8::MAX) {
        let input = Zeroizing::new([previous, label.0.as_bytes(), &[0], ctx, &bits, &[counter]].concat());
        let length = block.len();
        block.copy_from_slice(&hmac(&input)?.expose()[..length]);
        previous = block;
    }
    Ok(())
}

/// Encrypts the plaintext with single-use encryption, `SU(K, label; ctx)`. Returns the salt, the ciphertext and the tag, in that order.
pub fn seal_with_single_use_key(
    key: &Secret32,
    label: Label,
    ctx: &KdfContext,
    plaintext: &[u8],
    salt: Fresh<SALT_BYTES>,
) -> Vec<u8> {
    let mut sealed = Vec::with_capacity(plaintext.len() + SU_BYTES);
    seal_and_append_to(&mut sealed, key, label, ctx, plaintext, salt);
    sealed
}

/// Encrypts with single-use encryption (`SU`), and appends the result to `out`.
pub(crate) fn seal_and_append_to(
    out: &mut Vec<u8>,
    key: &Secret32,
    label: Label,
    ctx: &KdfContext,
    plaintext: &[u8],
    salt: Fresh<SALT_BYTES>,
) {
    out.reserve_exact(plaintext.len() + SU_BYTES); // Reserve first: growing later would leave a copy of the plaintext in memory.
    let (key, aad, salt) = derive_single_use_key(key, label, ctx, salt.into_bytes());
    out.extend_from_slice(&salt);
    let start = out.len();
    out.extend_from_slice(plaintext);
    let tag = (implementation_for(label).aead_seal)(key.expose(), &[0; NONCE_BYTES], &aad, &mut out[start..]);
    out.extend_from_slice(&tag);
}

/// Decrypts the output of [`seal_with_single_use_key`]. Returns None if the data, key, label or context differs.
pub fn open_with_single_use_key(key: &Secret32, label: Label, ctx: &KdfContext, sealed: &[u8]) -> Option<SecretBytes> {
    let (salt, body) = sealed.split_first_chunk::<SALT_BYTES>()?;
    let (key, aad, _) = derive_single_use_key(key, label, ctx, *salt);
    (implementation_for(label).aead_open)(key.expose(), &[0; NONCE_BYTES], &aad, body)
}

fn implementation_for(label: Label) -> &'static Algorithms {
    match label {
        label::RECORD | label::BUCKET | label::MATERIAL => DEFAULT,
        _ => CUSTODY,
    }
}

/// Returns the key for one salt, and its AAD, which is the context followed by the salt.
fn derive_single_use_key(
    key: &Secret32,
    label: Label,
    ctx: &KdfContext,
    salt: [u8; 32],
) -> (Secret32, Vec<u8>, [u8; 32]) {
    let mut aad = Vec::with_capacity(ctx.0.len() + SALT_BYTES);
    aad.extend_from_slice(&ctx.0);
    aad.extend_from_slice(&salt);
    let derived = Secret::filled_by(|out| derive_into(key, label, &aad, out));
    (derived, aad, salt)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn test_key(byte: u8) -> Secret32 {
        Secret32::copy_from(&[byte; 32]).unwrap()
    }

    #[test]
    fn labels_are_distinct_and_contain_no_zero_byte() {
        let texts: BTreeSet<&str> = label::ALL.iter().map(|l| l.as_str()).collect();
        assert_eq!(texts.len(), label::ALL.len());
        assert!(texts.iter().all(|t| t.starts_with("claviger/v1/") && t.is_ascii() && !t.contains('\0')));
    }

    #[test]
    fn derived_key_depends_on_output_length() {
        let wide = derive::<64>(&test_key(1), label::MESSAGE, &KdfContext::new());
        let narrow = derive::<32>(&test_key(1), label::MESSAGE, &KdfContext::new());
        assert_ne!(wide.expose()[..32], narrow.expose()[..]);
    }

    #[test]
    fn kdf_context_starts_with_field_count() {
        assert_eq!(KdfContext::new().as_slice(), [0]);
        assert_eq!(KdfContext::new().u8(1).u16(2).len_prefixed(b"x").as_slice(), [3, 1, 0, 2, 0, 0, 0, 1, b'x']);
        assert_ne!(KdfContext::new().u16(0x0102).as_slice(), KdfContext::new().u8(1).u8(2).as_slice());
    }

    #[test]
    fn refuses_another_key_label_context_and_every_flipped_bit() {
        let ctx = KdfContext::new().u32(1);
        let sealed =
            seal_with_single_use_key(&test_key(1), label::RECORD, &ctx, b"plaintext", Fresh::from_entropy([2; 32]));
        assert_eq!(sealed.len(), 9 + SU_BYTES);
        assert_eq!(sealed.len(), sealed.capacity());
        assert_eq!(
            open_with_single_use_key(&test_key(1), label::RECORD, &ctx, &sealed).unwrap().expose(),
            b"plaintext"
        );
        assert!(open_with_single_use_key(&test_key(2), label::RECORD, &ctx, &sealed).is_none());
        assert!(open_with_single_use_key(&test_key(1), label::BUCKET, &ctx, &sealed).is_none());
        assert!(open_with_single_use_key(&test_key(1), label::RECORD, &KdfContext::new().u32(2), &sealed).is_none());
        for bit in 0..sealed.len() * 8 {
            let mut changed = sealed.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(open_with_single_use_key(&test_key(1), label::RECORD, &ctx, &changed).is_none(), "bit {bit}");
        }
        assert!(
            (0..sealed.len())
                .all(|n| open_with_single_use_key(&test_key(1), label::RECORD, &ctx, &sealed[..n]).is_none())
        );
    }
}
