//! Derives the key of a message or a stream from a key version's secret. Software and an HSM derive the same key.
//!
//! The 64 bytes of KDF(secret, "claviger/v1/message", ctx(header bytes 0..68, 16-byte tenant tag), 64) are the key and its
//! commitment. A key that is bound to an encryption context uses a different label, and has the context's digest as an extra last
//! field.

use super::{CiphertextHeader, PREFIX_BYTES, Suite, Undecryptable};
use crate::codec::Writer;
use crate::crypto::hsm_key::{HsmKey, compute_check_value};
use crate::crypto::kdf::{self, KdfContext, Label, SALT_BYTES, label};
use crate::crypto::{constant_time_eq, sha256};
use crate::drbg::Fresh;
use crate::keys::material::{Material, MaterialContext};
use crate::mutation;
use crate::name::Digest;
use crate::record::TenantTag;
use crate::secret::Secret32;
use zeroize::Zeroizing;

/// The public inputs for deriving one key from a key version's secret. This type is not Clone, because a new salt must be used only
/// once.
pub struct KeyDerivation {
    suite: Suite,
    prefix: [u8; PREFIX_BYTES],
    /// The tenant's tag. It is None in ciphertext format 2, which is not bound to a tenant.
    tenant: Option<TenantTag>,
    /// SHA-256 of the context, if the key depends on it.
    context_digest: Option<Digest>,
    /// The key commitment from the header of an existing ciphertext. It is None for a new ciphertext.
    commitment: Option<[u8; 32]>,
}

/// The derived AES key and its commitment, for one material, suite and salt. This type implements neither Debug nor Clone.
pub struct DerivedKey {
    pub(super) secret: Secret32,
    pub(super) commitment: [u8; 32],
    pub(super) prefix: [u8; PREFIX_BYTES],
    pub(super) tenant: Option<TenantTag>,
}

/// The outcome of a derivation in an HSM.
pub enum HsmDerived {
    Key(DerivedKey),
    /// The HSM object is the right one, so the ciphertext must be invalid.
    Undecryptable,
    /// The HSM object does not hold the secret of this key version.
    WrongObject,
    /// The device gave two different answers to the same input.
    Unreliable,
}

impl KeyDerivation {
    pub fn for_new_message(material: &MaterialContext, salt: Fresh<32>) -> Self {
        KeyDerivation::new(material, &salt.into_bytes(), Suite::Message, None)
    }

    /// Fails if the header names different material.
    pub fn for_message(material: &MaterialContext, header: &CiphertextHeader) -> Result<Self, Undecryptable> {
        KeyDerivation::for_header(material, header, Suite::Message, None)
    }

    pub(super) fn new(
        material: &MaterialContext,
        salt: &[u8; 32],
        suite: Suite,
        context_digest: Option<Digest>,
    ) -> Self {
        let mut w = Writer::with_capacity(PREFIX_BYTES);
        w.raw(&suite.magic_bytes(ciphertext_format(material))).raw(&material.key.0);
        w.u32(material.version).raw(&material.material.0).raw(salt);
        let prefix = w.into_bytes().try_into().expect("8 and 28 and 32 bytes");

        KeyDerivation { suite, prefix, tenant: bound_tenant_tag(material), context_digest, commitment: None }
    }

    pub(super) fn for_header(
        material: &MaterialContext,
        header: &CiphertextHeader,
        suite: Suite,
        context_digest: Option<Digest>,
    ) -> Result<Self, Undecryptable> {
        let ours = (ciphertext_format(material), material.key, material.version, material.material);
        if (header.format, header.key, header.version, header.material) != ours {
            return Err(Undecryptable);
        }

        let derivation = KeyDerivation::new(material, &header.salt, suite, context_digest);
        Ok(KeyDerivation { commitment: Some(header.commitment), ..derivation })
    }

    /// Returns true if the key is for encrypting new messages. Many callers may share such a key, because each message gets a
    /// full-length random nonce.
    pub fn is_for_new_message(&self) -> bool {
        self.suite == Suite::Message && self.commitment.is_none()
    }

    /// Returns a digest that is equal for two derivations if their keys are interchangeable. For new ciphertexts, the digest omits
    /// the salt, because any fresh salt will do.
    pub fn fingerprint(&self) -> Digest {
        let (version, salt) = self.prefix.split_at(PREFIX_BYTES - SALT_BYTES);
        let existing = self.commitment.map_or_else(Vec::new, |commitment| [salt, &commitment].concat());

        let fields = KdfContext::new()
            .fixed_width(version)
            .len_prefixed(self.tenant.as_ref().map_or(&[], |tenant| &tenant.0))
            .len_prefixed(self.context_digest.as_ref().map_or(&[], |digest| &digest.0))
            .len_prefixed(&existing);
        sha256(&[fields.as_slice()])
    }

    /// Fails if the ciphertext commits to another key.
    ///
    /// # Panics
    /// If the material is not an AES key in software.
    pub(super) fn run_in_software(&self, material: &Material) -> Result<DerivedKey, Undecryptable> {
        let okm = kdf::derive(&material.aes_key(), self.label(), &self.kdf_context());
        self.accept_output(okm.expose())
    }

    /// Derives the key in an HSM. `hmac` computes HMAC-SHA256 with the HSM object that is expected to be `key`. For a valid ciphertext,
    /// `hmac` is called twice, and the matching commitment proves that the object is the right one. If there is no matching commitment,
    /// one more call computes the object's check value, which is compared with the stored check value.
    ///
    /// For a new ciphertext, the key is derived twice and the results are compared. If the HSM gave a wrong answer unnoticed, the
    /// key could never be derived again to decrypt the ciphertext.
    pub fn run_in_hsm<E>(&self, key: &HsmKey, hmac: impl Fn(&[u8]) -> Result<Secret32, E>) -> Result<HsmDerived, E> {
        let derive = || {
            let mut okm = Zeroizing::new([0; 64]);
            kdf::derive_with_hmac(&hmac, self.label(), self.kdf_context().as_slice(), okm.as_mut()).map(|()| okm)
        };

        let okm = derive()?;
        if self.commitment.is_none() && !constant_time_eq(okm.as_ref(), derive()?.as_ref()) {
            return Ok(HsmDerived::Unreliable);
        }
        let derived = self.accept_output(&okm);

        let is_proven = self.commitment.is_some() && derived.is_ok();
        if !is_proven && !mutation!(HsmObjectNotChecked) && compute_check_value(&hmac)? != key.public_key {
            return Ok(HsmDerived::WrongObject);
        }
        Ok(derived.map_or(HsmDerived::Undecryptable, HsmDerived::Key))
    }

    fn label(&self) -> Label {
        if self.context_digest.is_some() { label::BOUND_MESSAGE } else { label::MESSAGE }
    }

    fn kdf_context(&self) -> KdfContext {
        let mut ctx = KdfContext::new().fixed_width(&self.prefix);
        if let Some(tenant) = &self.tenant {
            ctx = ctx.fixed_width(&tenant.0);
        }
        if let Some(digest) = &self.context_digest {
            ctx = ctx.fixed_width(&digest.0);
        }
        ctx
    }

    fn accept_output(&self, okm: &[u8; 64]) -> Result<DerivedKey, Undecryptable> {
        let (secret, commitment) = okm.split_at(32);
        if self.commitment.is_some_and(|expected| !constant_time_eq(&expected, commitment)) {
            return Err(Undecryptable);
        }

        Ok(DerivedKey {
            secret: Secret32::copy_from(secret).expect("half of 64 bytes"),
            commitment: commitment.try_into().expect("half of 64 bytes"),
            prefix: self.prefix,
            tenant: self.tenant,
        })
    }
}

fn ciphertext_format(material: &MaterialContext) -> u8 {
    if material.is_exportable_or_imported() { 2 } else { 1 }
}

pub(super) fn bound_tenant_tag(material: &MaterialContext) -> Option<TenantTag> {
    (ciphertext_format(material) == 1).then_some(material.tenant)
}
