//! The ciphertext format. A ciphertext is 128 bytes longer than its plaintext. It names its key, version and material in clear,
//! commits to its message key, and is bound to the caller's context.
//!
//! `CLAV`, format, suite 1, flags u16 0 | key id 16, version u32, material id 8 | salt 32 | nonce 12 | commitment 32
//! | ciphertext, tag 16. Longer plaintexts are streams, suite 2.
//!
//! The key material determines the format. Format 1 is bound to the tenant's tag, and therefore to one cluster. Format 2 is for
//! exportable or imported material, and has no tenant tag. It also hashes the associated data, so that a holder of the material
//! cannot make a ciphertext that opens under two contexts. All other keys use format 1, which older command-line clients recognize.

mod context;
mod derivation;
mod sample;
mod stream;

pub use context::{CONTEXT_BYTES_MAX, CONTEXT_PAIRS_MAX, ContextError, EncryptionContext};
pub use derivation::{DerivedKey, HsmDerived, KeyDerivation};
pub use sample::CiphertextSample;
pub use stream::{
    CHUNK_BYTES, ChunkSealError, Chunker, NONCE_PREFIX_BYTES, SEALED_CHUNK_BYTES, STREAM_HEADER_BYTES, StreamHeader,
    StreamKeyBinding, StreamMessageKey, StreamOpener, StreamSealer,
};

use crate::codec::{Malformed, Reader};
use crate::crypto::kdf::label;
use crate::crypto::{AeadKey, NONCE_BYTES, PLAINTEXT_BYTES_MAX, TAG_BYTES, constant_time_eq, sha256};
use crate::drbg::Fresh;
use crate::keys::material::Material;
use crate::name::{KeyId, MaterialId};
use crate::record::TenantTag;
use crate::secret::SecretBytes;
use std::fmt;

/// How much longer a ciphertext is than its plaintext, in bytes.
pub const OVERHEAD_BYTES: usize = HEADER_BYTES + TAG_BYTES;

const FORMATS: [u8; 2] = [1, 2];
const HEADER_BYTES: usize = 112;
/// Length of the header up to the end of the salt. These bytes are an input to the derivation of the message key.
const PREFIX_BYTES: usize = 68;
/// Associated data up to this length is assembled on the stack.
const AAD_SHORT_BYTES: usize = 256;

/// The kind of data that follows a ciphertext header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suite {
    /// One ciphertext and its tag (suite 1).
    Message,
    /// A sequence of encrypted chunks (suite 2).
    Stream,
}

impl Suite {
    /// Returns the first bytes of a header: `CLAV`, the format, the suite, and the flags, which are 0.
    const fn magic_bytes(self, format: u8) -> [u8; 8] {
        let suite = match self {
            Suite::Message => 1,
            Suite::Stream => 2,
        };
        [b'C', b'L', b'A', b'V', format, suite, 0, 0]
    }

    /// Recognizes a ciphertext by its first bytes. A caller that mixes up messages and streams gets a precise error.
    pub fn detect(bytes: &[u8]) -> Option<Suite> {
        [Suite::Message, Suite::Stream]
            .into_iter()
            .find(|suite| FORMATS.iter().any(|format| bytes.starts_with(&suite.magic_bytes(*format))))
    }
}

/// Decryption failed. The key or the context is wrong, or the ciphertext was changed. These causes cannot be told apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Undecryptable;

impl fmt::Display for Undecryptable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the ciphertext cannot be decrypted with this key and context")
    }
}

impl std::error::Error for Undecryptable {}

/// The unencrypted header of a ciphertext. Do not trust it until the ciphertext has been decrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CiphertextHeader {
    pub format: u8,
    pub key: KeyId,
    /// The key version, counted from 1.
    pub version: u32,
    pub material: MaterialId,
    /// The message key is derived with this salt.
    pub salt: [u8; 32],
    /// The AES-GCM nonce.
    pub nonce: [u8; 12],
    /// The commitment to the message key.
    pub commitment: [u8; 32],
}

impl CiphertextHeader {
    fn read(head: &[u8; HEADER_BYTES], suite: Suite) -> Result<Self, Malformed> {
        let mut r = Reader::new(head);
        let magic: [u8; 8] = r.array()?;
        if Suite::detect(&magic) != Some(suite) {
            return Err(Malformed::Unknown("a ciphertext has an unknown format"));
        }

        Ok(CiphertextHeader {
            format: magic[4],
            key: KeyId(r.array()?),
            version: r.u32()?,
            material: MaterialId(r.array()?),
            salt: r.array()?,
            nonce: r.array()?,
            commitment: r.array()?,
        })
    }
}

/// A ciphertext with a valid header and length. It is not authenticated yet.
#[derive(Clone, Copy)]
pub struct Ciphertext<'a> {
    header: CiphertextHeader,
    head: &'a [u8; HEADER_BYTES],
    body: &'a [u8],
}

impl<'a> Ciphertext<'a> {
    pub fn parse(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let (head, body) = bytes.split_first_chunk::<HEADER_BYTES>().ok_or(Malformed::Short)?;
        let header = CiphertextHeader::read(head, Suite::Message)?;

        if body.len() < TAG_BYTES {
            return Err(Malformed::Short);
        }
        if body.len() > PLAINTEXT_BYTES_MAX + TAG_BYTES {
            return Err(Malformed::Oversize);
        }
        Ok(Ciphertext { header, head, body })
    }

    pub fn header(&self) -> &CiphertextHeader {
        &self.header
    }
}

/// The key for all messages with the same material and salt. One node may reuse the key for up to 2^16 messages or one second. This
/// type implements neither Debug nor Clone.
pub struct MessageKey {
    key: AeadKey,
    commitment: [u8; 32],
    prefix: [u8; PREFIX_BYTES],
    /// The tenant's tag. It is None in ciphertext format 2, which is not bound to a tenant.
    tenant: Option<TenantTag>,
}

impl MessageKey {
    pub fn new(derived: &DerivedKey) -> Self {
        let DerivedKey { ref secret, commitment, prefix, tenant } = *derived;
        MessageKey { key: AeadKey::new(secret), commitment, prefix, tenant }
    }

    /// Derives a key to encrypt with. The material must be in software.
    pub fn for_encryption(material: &Material, salt: Fresh<32>) -> Self {
        let derived = KeyDerivation::for_new_message(material.context(), salt).run_in_software(material);
        MessageKey::new(&derived.expect("a new message has no commitment yet"))
    }

    /// Derives the key for a ciphertext with this header. Fails if the header names different material, or commits to a different
    /// key. The material must be in software.
    pub fn for_decryption(material: &Material, header: &CiphertextHeader) -> Result<Self, Undecryptable> {
        let derived = KeyDerivation::for_message(material.context(), header)?.run_in_software(material)?;
        Ok(MessageKey::new(&derived))
    }

    /// Encrypts one message of at most [`PLAINTEXT_BYTES_MAX`] bytes, under its own fresh nonce.
    pub fn seal(
        &self,
        plaintext: &[u8],
        context: &EncryptionContext,
        nonce: Fresh<NONCE_BYTES>,
    ) -> Result<Vec<u8>, Malformed> {
        if plaintext.len() > PLAINTEXT_BYTES_MAX {
            return Err(Malformed::Oversize);
        }

        let nonce = nonce.into_bytes();
        let mut out = Vec::with_capacity(plaintext.len() + OVERHEAD_BYTES);
        out.extend_from_slice(&self.prefix);
        out.extend_from_slice(&nonce);
        out.extend_from_slice(&self.commitment);
        out.extend_from_slice(plaintext);

        let (head, body) = out.split_at_mut(HEADER_BYTES);
        let tag = with_aad(head, &self.tenant, context, |aad| self.key.seal_in_place(&nonce, aad, body));
        out.extend_from_slice(&tag);
        Ok(out)
    }

    /// Opens a ciphertext that was made with this key. The commitment is compared first, in constant time.
    pub fn open(&self, ciphertext: &Ciphertext<'_>, context: &EncryptionContext) -> Result<SecretBytes, Undecryptable> {
        let head = ciphertext.head;
        let key_matches = constant_time_eq(&head[..PREFIX_BYTES], &self.prefix)
            & constant_time_eq(&ciphertext.header.commitment, &self.commitment);
        if !key_matches {
            return Err(Undecryptable);
        }
        let open = |aad: &[u8]| self.key.open(&ciphertext.header.nonce, aad, ciphertext.body);
        with_aad(head, &self.tenant, context, open).ok_or(Undecryptable)
    }
}

/// Encrypts one message under its own salt.
pub fn encrypt(
    material: &Material,
    plaintext: &[u8],
    context: &EncryptionContext,
    salt: Fresh<32>,
    nonce: Fresh<NONCE_BYTES>,
) -> Result<Vec<u8>, Malformed> {
    MessageKey::for_encryption(material, salt).seal(plaintext, context, nonce)
}

pub fn decrypt(
    material: &Material,
    ciphertext: &Ciphertext<'_>,
    context: &EncryptionContext,
) -> Result<SecretBytes, Undecryptable> {
    MessageKey::for_decryption(material, ciphertext.header())?.open(ciphertext, context)
}

/// Returns the parts of the associated data: "claviger/v1/aad" 00, header bytes 0..112, the 16-byte tenant tag (only in format 1),
/// and the context.
fn aad_parts<'a>(head: &'a [u8], tenant: &'a Option<TenantTag>, context: &'a EncryptionContext) -> [&'a [u8]; 5] {
    [label::AAD.as_str().as_bytes(), &[0], head, tenant.as_ref().map_or(&[], |tenant| &tenant.0), context.encoded()]
}

/// Passes the associated data of a message to `consume` as one slice. Allocates nothing if the context is short, as
/// most are.
fn with_aad<T>(
    head: &[u8],
    tenant: &Option<TenantTag>,
    context: &EncryptionContext,
    consume: impl FnOnce(&[u8]) -> T,
) -> T {
    let parts = aad_parts(head, tenant, context);
    if tenant.is_none() {
        return consume(&sha256(&parts).0);
    }

    let length = parts.iter().map(|part| part.len()).sum();
    let mut short = [0; AAD_SHORT_BYTES];
    let Some(aad) = short.get_mut(..length) else { return consume(&parts.concat()) };

    let mut rest = &mut *aad;
    for part in parts {
        let (target, behind) = rest.split_at_mut(part.len());
        target.copy_from_slice(part);
        rest = behind;
    }
    consume(aad)
}

#[cfg(test)]
mod tests;
