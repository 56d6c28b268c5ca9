//! Derives the key of a message or a stream from a version's secret, in software or in an HSM. Both give the same bytes.
//!
//! okm64 = KDF(secret, "claviger/v1/message", ctx(bytes 0..68, tenant16), 64) yields the key and its commitment. A key that is
//! bound to a context uses a different label, and has the context's digest as an extra last field.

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

/// The public input from which a version's secret derives one key. No Clone, because a new salt must be used only once.
pub struct KeyDerivation {
    suite: Suite,
    prefix: [u8; PREFIX_BYTES],
    /// None in format 2.
    tenant: Option<TenantTag>,
    /// SHA-256 of the context, if the key depends on it.
    context_digest: Option<Digest>,
    /// From the header of an existing ciphertext. None for a new one.
    commitment: Option<[u8; 32]>,
}

/// The AES key and its commitment, for one material, suite and salt. No Debug, no Clone.
pub struct DerivedKey {
    pub(super) secret: Secret32,
    pub(super) commitment: [u8; 32],
    pub(super) prefix: [u8; PREFIX_BYTES],
    pub(super) tenant: Option<TenantTag>,
}

/// The outcome of a derivation in an HSM.
pub enum HsmDerived {
    Key(DerivedKey),
    /// The object is the right one, so the ciphertext is at fault.
    Undecryptable,
    /// The object is not the version's secret.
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

    /// True if many callers may encrypt with the key, because each message has a random nonce of full length.
    pub fn is_for_new_message(&self) -> bool {
        self.suite == Suite::Message && self.commitment.is_none()
    }

    /// Two derivations have the same fingerprint if their keys are interchangeable. For new ciphertexts, all fresh salts are
    /// equivalent.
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

    /// `hmac` computes HMAC-SHA256 with the HSM object that is expected to be `key`. For a valid ciphertext, `hmac` is called
    /// twice, and the matching commitment proves that the object is the right one. Otherwise a third call compares the check value.
    ///
    /// The key of a new ciphertext is derived twice. If the device gave a wrong answer once, that key could never be derived again.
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
