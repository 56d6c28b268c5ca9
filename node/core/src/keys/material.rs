//! Key material, and the bucket keys that it is sealed under. After a bucket's key is replaced and the epoch key is deleted too,
//! every copy of the material that was sealed under the old bucket key is unreadable.

use crate::algorithm::{Family, Purpose};
use crate::codec::{Canonical, Malformed, Reader, Writer, labeled_enum};
use crate::crypto::hsm_key::HsmKey;
use crate::crypto::kdf::{self, KdfContext, SALT_BYTES, SU_BYTES, label};
use crate::drbg::{Drbg, Fresh};
use crate::error::InternalError;
use crate::keyring::Keyring;
use crate::name::{KeyId, Lineage, MaterialId};
use crate::object::ObjectRecord;
use crate::record::TenantTag;
use crate::secret::{Secret32, SecretBytes};

/// Number of bucket keys in a cluster. The first 12 bits of a material ID select the bucket key.
pub const BUCKETS: usize = 4_096;

const FORMAT: u16 = 1;
const WRAPPED_BYTES: usize = 32 + SU_BYTES;

pub use crate::algorithm::Algorithm;

/// Cryptographic usage mask (KMIP 2.1 §11.14).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UsageMask(u32);

impl UsageMask {
    /// Encrypt and Decrypt.
    pub const ENCRYPT_DECRYPT: UsageMask = UsageMask(0x0000_000C);

    pub fn for_algorithm(algorithm: Algorithm) -> UsageMask {
        let bits = |purpose: &Purpose| match purpose {
            Purpose::Encrypt => UsageMask::ENCRYPT_DECRYPT.0,
            Purpose::Sign if matches!(algorithm.family(), Family::Hmac(_)) || algorithm.is_transit() => 0x180,
            Purpose::Sign => 0x3,
            Purpose::Unwrap => 0x20,
            Purpose::Decapsulate => 0x800,
            Purpose::Envelope | Purpose::PublicKey => 0,
        };
        UsageMask(algorithm.purposes().iter().map(bits).sum())
    }

    pub fn bits(self) -> u32 {
        self.0
    }

    /// Accepts only a mask that this release knows.
    pub fn from_bits(bits: u32) -> Result<Self, Malformed> {
        Algorithm::ALL
            .iter()
            .copied()
            .map(UsageMask::for_algorithm)
            .find(|usage| usage.0 == bits)
            .ok_or(Malformed::Unknown("key material has an unknown usage mask"))
    }
}

labeled_enum! {
    Origin {
        /// Generated at random by a node of this cluster.
        Generated = 1 "generated",
        Imported = 2 "imported",
        /// Generated in an HSM at this cluster's request. The stored material is only a reference to the HSM object.
        GeneratedInHsm = 3 "generated_in_hsm",
        /// Like `GeneratedInHsm`, but the key already existed in the HSM.
        AttachedInHsm = 4 "attached_in_hsm",
    }
}

impl Origin {
    pub fn is_in_hsm(self) -> bool {
        match self {
            Origin::Generated | Origin::Imported => false,
            Origin::GeneratedInHsm | Origin::AttachedInHsm => true,
        }
    }
}

/// A piece of material is bound to all of these fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MaterialContext {
    pub tenant: TenantTag,
    pub key: KeyId,
    /// The key version, counted from 1.
    pub version: u32,
    /// The first 12 bits of this ID select the bucket key.
    pub material: MaterialId,
    pub algorithm: Algorithm,
    pub usage: UsageMask,
    /// True if the material may leave the cluster.
    pub exportable: bool,
    pub origin: Origin,
}

impl MaterialContext {
    /// True if the same material can be in another cluster too.
    pub fn is_exportable_or_imported(&self) -> bool {
        self.exportable || self.origin == Origin::Imported
    }

    fn to_kdf_context(self) -> KdfContext {
        let ids = KdfContext::new()
            .fixed_width(&self.tenant.0)
            .fixed_width(&self.key.0)
            .u32(self.version)
            .fixed_width(&self.material.0);
        ids.u8(self.algorithm as u8).u32(self.usage.0).u8(u8::from(self.exportable)).u8(self.origin as u8)
    }
}

/// The bucket of a material id: its first 12 bits.
pub fn bucket_index(material: &MaterialId) -> usize {
    usize::from(u16::from_be_bytes([material.0[0], material.0[1]]) >> 4)
}

/// Key material, and the context that it is bound to. This type implements neither Debug nor Clone.
pub struct Material {
    context: MaterialContext,
    secret: SecretBytes,
}

impl Material {
    pub fn generate(context: MaterialContext, draw: Fresh<32>) -> Self {
        Material::new(context, SecretBytes::from_vec(Secret32::from_fresh(draw).expose().to_vec()))
    }

    pub fn new(context: MaterialContext, secret: SecretBytes) -> Self {
        Material { context, secret }
    }

    /// Returns the secret bytes. Fails for a key in an HSM, so that the reference to the HSM object is never mistaken for a private
    /// key.
    pub fn secret(&self) -> Result<&SecretBytes, InternalError> {
        if self.context.origin.is_in_hsm() {
            return Err(InternalError("cannot read the secret of a key that is in an HSM"));
        }
        Ok(&self.secret)
    }

    pub fn hsm_key(&self) -> Result<HsmKey, InternalError> {
        let key = self.context.origin.is_in_hsm().then(|| HsmKey::from_bytes(self.secret.expose()).ok());
        key.flatten().ok_or(InternalError(
            "expected a key in an HSM, but the material of the key is not a reference to an HSM object",
        ))
    }

    pub fn context(&self) -> &MaterialContext {
        &self.context
    }

    /// Returns a copy with another version number, to decrypt ciphertexts that were made when the material had that number.
    #[must_use]
    pub fn with_version(&self, version: u32) -> Material {
        Material::new(MaterialContext { version, ..self.context }, SecretBytes::from_vec(self.secret.expose().to_vec()))
    }

    /// The key from which ciphertexts derive their message keys.
    pub(crate) fn aes_key(&self) -> Secret32 {
        let secret = self.secret().ok().filter(|_| self.context.algorithm == Algorithm::Aes256Gcm);
        secret.and_then(|secret| Secret32::copy_from(secret.expose())).expect("an AES key in software")
    }
}

/// The decrypted bucket keys. This type implements neither Debug nor Clone.
pub struct WrappingKeys(SecretBytes);

impl WrappingKeys {
    pub fn generate(drbg: &mut Drbg) -> Self {
        let mut keys = Vec::with_capacity(BUCKETS * 32);
        for _ in 0..BUCKETS {
            keys.extend_from_slice(Secret32::from_fresh(drbg.fresh()).expose());
        }
        WrappingKeys(SecretBytes::from_vec(keys))
    }

    /// Returns the plaintext of the bucket record: the format (u16), the epoch number (u32), and each bucket key. Each bucket key
    /// is encrypted with SU (see `kdf`) under the epoch key, and is bound to the lineage, the epoch number and the bucket number.
    pub fn seal(&self, keyring: &Keyring, lineage: &Lineage, drbg: &mut Drbg) -> Vec<u8> {
        let (epoch, wrapping) = keyring.current_wrapping_epoch_and_key();
        let mut w = Writer::with_capacity(6 + BUCKETS * WRAPPED_BYTES);
        w.u16(FORMAT).u32(epoch);
        let mut out = w.into_bytes();

        for (bucket, key) in self.0.expose().as_chunks::<32>().0.iter().enumerate() {
            let ctx = bucket_kdf_context(lineage, epoch, bucket);
            kdf::seal_and_append_to(&mut out, wrapping, label::BUCKET, &ctx, key, drbg.fresh());
        }
        out
    }

    /// Decrypts the output of [`WrappingKeys::seal`]. Returns None for any other input.
    pub fn open(bytes: &[u8], keyring: &Keyring, lineage: &Lineage) -> Option<Self> {
        let (epoch, wrapped) = parse_wrapped_bucket_keys(bytes).ok()?;
        let wrapping = keyring.key_of_wrapping_epoch(epoch)?;

        let mut keys = Vec::with_capacity(BUCKETS * 32);
        for (bucket, wrapped) in wrapped.iter().enumerate() {
            let ctx = bucket_kdf_context(lineage, epoch, bucket);
            let key = kdf::open_with_single_use_key(wrapping, label::BUCKET, &ctx, wrapped)?;
            keys.extend_from_slice(key.expose());
        }
        Some(WrappingKeys(SecretBytes::from_vec(keys)))
    }

    /// Returns the plaintext of a material record: the format (u16), and the material, encrypted with SU (see `kdf`) under its
    /// bucket key. The encryption is bound to the tenant, key, version, material ID, algorithm, usage, export flag and origin.
    pub fn seal_material(&self, material: &Material, salt: Fresh<SALT_BYTES>) -> Vec<u8> {
        let mut w = Writer::with_capacity(2 + material.secret.size_bytes() + SU_BYTES);
        w.u16(FORMAT);
        let mut out = w.into_bytes();

        let context = &material.context;
        kdf::seal_and_append_to(
            &mut out,
            &self.bucket_key(&context.material),
            label::MATERIAL,
            &context.to_kdf_context(),
            material.secret.expose(),
            salt,
        );
        out
    }

    /// Decrypts the output of [`WrappingKeys::seal_material`]. Returns None unless it is bound to exactly `context`.
    pub fn open_material(&self, context: &MaterialContext, bytes: &[u8]) -> Option<Material> {
        let (format, sealed) = bytes.split_first_chunk::<2>()?;
        if *format != FORMAT.to_be_bytes() {
            return None;
        }

        let opened = kdf::open_with_single_use_key(
            &self.bucket_key(&context.material),
            label::MATERIAL,
            &context.to_kdf_context(),
            sealed,
        )?;
        Some(Material::new(*context, opened))
    }

    /// Returns the plaintext of an object's material record. The material is encrypted with SU (see `kdf`) under its bucket key,
    /// and is bound to the SHA-256 of the object's path and spec. This context cannot collide with a key's context, which never has
    /// the length of a digest.
    pub fn seal_object_material(
        &self,
        object: &ObjectRecord,
        material: &SecretBytes,
        salt: Fresh<SALT_BYTES>,
    ) -> Vec<u8> {
        let (key, ctx) = self.object_bucket_key_and_context(object);
        let mut out = Vec::with_capacity(material.size_bytes() + SU_BYTES);
        kdf::seal_and_append_to(&mut out, &key, label::MATERIAL, &ctx, material.expose(), salt);
        out
    }

    pub fn open_object_material(&self, object: &ObjectRecord, sealed: &[u8]) -> Option<SecretBytes> {
        let (key, ctx) = self.object_bucket_key_and_context(object);
        kdf::open_with_single_use_key(&key, label::MATERIAL, &ctx, sealed)
    }

    fn object_bucket_key_and_context(&self, object: &ObjectRecord) -> (Secret32, KdfContext) {
        let bound = crate::crypto::sha256(&[object.path.to_string().as_bytes(), &object.spec.to_bytes()]);
        (
            self.bucket_key(&MaterialId(*object.path.id.0.first_chunk().expect("half of an id"))),
            KdfContext::new().fixed_width(&bound.0),
        )
    }

    fn bucket_key(&self, material: &MaterialId) -> Secret32 {
        let keys = self.0.expose().as_chunks::<32>().0;
        Secret32::copy_from(&keys[bucket_index(material)]).expect("a bucket key has 32 bytes")
    }
}

/// Returns the epoch number and the wrapped bucket keys. Fails unless there is exactly one key for each bucket.
fn parse_wrapped_bucket_keys(bytes: &[u8]) -> Result<(u32, &[[u8; WRAPPED_BYTES]]), Malformed> {
    let mut r = Reader::new(bytes);
    if r.u16()? != FORMAT {
        return Err(Malformed::Unknown("the record of bucket keys has an unknown format"));
    }
    let epoch = r.u32()?;
    let wrapped = r.raw(BUCKETS * WRAPPED_BYTES)?.as_chunks::<WRAPPED_BYTES>().0;
    r.expect_end()?;
    Ok((epoch, wrapped))
}

fn bucket_kdf_context(lineage: &Lineage, epoch: u32, bucket: usize) -> KdfContext {
    let bucket = u16::try_from(bucket).expect("a bucket's number has 12 bits");
    KdfContext::new().fixed_width(&lineage.0).u32(epoch).u16(bucket)
}

#[cfg(test)]
mod tests;
