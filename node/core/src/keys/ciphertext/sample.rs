//! A sample is the start of a ciphertext whose key version was lost. It contains the version's IDs, and its commitment shows
//! whether a secret is the right one. It reveals no plaintext.
//!
//! A sample consists of bytes 0..112 of the ciphertext. For a stream whose key depends on its context, the SHA-256 of that context
//! follows.

use super::{
    CiphertextHeader, EncryptionContext, HEADER_BYTES, KeyDerivation, StreamHeader, StreamKeyBinding, Suite,
    Undecryptable,
};
use crate::codec::Malformed;
use crate::keys::material::{Algorithm, Material, MaterialContext, Origin, UsageMask};
use crate::name::Digest;
use crate::record::TenantTag;
use crate::secret::SecretBytes;

#[derive(Clone, Copy)]
pub struct CiphertextSample {
    pub header: CiphertextHeader,
    suite: Suite,
    context_digest: Option<Digest>,
}

impl CiphertextSample {
    /// Builds the sample of a ciphertext. For a long file, it is enough to pass the start of the file.
    pub fn encode(ciphertext: &[u8], context: &EncryptionContext) -> Result<Vec<u8>, Malformed> {
        let head = ciphertext.first_chunk::<HEADER_BYTES>().ok_or(Malformed::Short)?;
        let (_, binding) = parse_header(head)?;

        let mut sample = head.to_vec();
        if let Some(digest) = binding.context_digest(context) {
            sample.extend(digest.0);
        }
        Ok(sample)
    }

    pub fn parse(bytes: &[u8]) -> Result<CiphertextSample, Malformed> {
        let (head, rest) = bytes.split_first_chunk::<HEADER_BYTES>().ok_or(Malformed::Short)?;
        let (header, binding) = parse_header(head)?;
        let suite = Suite::detect(head).unwrap_or(Suite::Message);

        let context_digest = match binding {
            StreamKeyBinding::None if rest.is_empty() => None,
            StreamKeyBinding::None => return Err(Malformed::Trailing),
            StreamKeyBinding::Context => Some(Digest(rest.try_into().map_err(|_| Malformed::Short)?)),
        };
        Ok(CiphertextSample { header, suite, context_digest })
    }

    /// True if an imported key with this secret would decrypt the ciphertext. `secret` must be an AES key.
    pub fn is_from_secret(&self, secret: &SecretBytes) -> bool {
        // The ciphertexts of imported keys do not depend on the tenant.
        let context = self.material_context(TenantTag::default(), Origin::Imported);
        let material = Material::new(context, SecretBytes::from_vec(secret.expose().to_vec()));

        self.derivation(&context).and_then(|derivation| derivation.run_in_software(&material)).is_ok()
    }

    /// Returns the derivation with which to test an HSM object. It succeeds only if the ciphertext was made with that object and
    /// for this tenant.
    pub fn derivation_for_hsm(&self, tenant: TenantTag) -> Result<KeyDerivation, Undecryptable> {
        self.derivation(&self.material_context(tenant, Origin::AttachedInHsm))
    }

    fn derivation(&self, material: &MaterialContext) -> Result<KeyDerivation, Undecryptable> {
        KeyDerivation::for_header(material, &self.header, self.suite, self.context_digest)
    }

    fn material_context(&self, tenant: TenantTag, origin: Origin) -> MaterialContext {
        MaterialContext {
            tenant,
            key: self.header.key,
            version: self.header.version,
            material: self.header.material,
            algorithm: Algorithm::Aes256Gcm,
            usage: UsageMask::ENCRYPT_DECRYPT,
            exportable: false,
            origin,
        }
    }
}

fn parse_header(head: &[u8; HEADER_BYTES]) -> Result<(CiphertextHeader, StreamKeyBinding), Malformed> {
    let (header, binding) = match Suite::detect(head) {
        Some(Suite::Stream) => StreamHeader::parse(head).map(|stream| (*stream.header(), stream.binding))?,
        _ => (CiphertextHeader::read(head, Suite::Message)?, StreamKeyBinding::None),
    };

    if header.version == 0 {
        return Err(Malformed::Invalid("a ciphertext names version 0"));
    }
    Ok((header, binding))
}
