//! Signs, verifies, decapsulates, and wraps keys. In all of these, version 0 means the primary one.

use super::{Decrypted, KeyAccess};
use claviger_core::algorithm::{Algorithm, Purpose};
use claviger_core::crypto::key_encoding;
use claviger_core::crypto::key_wrap::{self, WrapRecipient};
use claviger_core::crypto::private::SignInput;
use claviger_core::decide::VersionId;
use claviger_core::error::{Error, InternalError, InvalidRequest};
use claviger_core::policy::{Decapsulate, ExportKeyVersion, GetPublicKey, ImportKey, Permit, Sign, Verify};
use claviger_core::secret::SecretBytes;
use claviger_env::entropy;

pub struct Signed {
    pub signature: Vec<u8>,
    pub version: u32,
}

pub struct PublicKey {
    /// A SubjectPublicKeyInfo.
    pub der: Vec<u8>,
    pub algorithm: Algorithm,
    pub version: u32,
}

pub struct Exported {
    pub wrapped: Vec<u8>,
    pub algorithm: Algorithm,
    pub id: VersionId,
}

pub fn sign(access: &KeyAccess<'_>, permit: Permit<Sign>, input: &SignInput) -> Result<Signed, Error> {
    let key = access.key(permit.key(), Purpose::Sign)?;
    let version = key.record.encrypting()?.number;
    Ok(Signed { signature: key.use_private(access, version)?.sign(input)?, version })
}

/// Returns the version that has verified.
pub fn verify(
    access: &KeyAccess<'_>,
    permit: Permit<Verify>,
    input: &SignInput,
    signed: &Signed,
) -> Result<u32, Error> {
    let key = access.key(permit.key(), Purpose::Sign)?;
    let version = key.enabled(signed.version)?.number;
    key.use_private(access, version)?.verify(input, &signed.signature).map(|()| version)
}

pub fn decapsulate(
    access: &KeyAccess<'_>,
    permit: Permit<Decapsulate>,
    ciphertext: &[u8],
    version: u32,
) -> Result<Decrypted, Error> {
    let key = access.key(permit.key(), Purpose::Decapsulate)?;
    let version = key.enabled(version)?.number;
    Ok(Decrypted {
        plaintext: key.use_private(access, version)?.decapsulate(ciphertext)?,
        version,
        is_primary: version == key.record.primary,
    })
}

pub fn public_key(access: &KeyAccess<'_>, permit: Permit<GetPublicKey>, version: u32) -> Result<PublicKey, Error> {
    let key = access.key(permit.key(), Purpose::PublicKey)?;
    let version = key.enabled(version)?.number;
    Ok(PublicKey { der: key.private(access, version)?.public_key().to_vec(), algorithm: key.record.algorithm, version })
}

/// The secret to store for an imported key. The permit names the wrapping key.
pub fn unwrap_key(
    access: &KeyAccess<'_>,
    permit: Permit<ImportKey>,
    algorithm: Algorithm,
    wrapped: &[u8],
) -> Result<SecretBytes, Error> {
    let unfit = InvalidRequest::BadField(
        "wrapping_key",
        "must be an enabled key with the algorithm RSA_OAEP_4096_SHA256_AES_256",
    );
    let key = match access.key(permit.key(), Purpose::Unwrap) {
        Err(Error::InvalidRequest(_)) => return Err(unfit.into()),
        key => key?,
    };
    let wrapping_key = key.use_private(access, key.record.encrypting().map_err(|_| unfit)?.number)?;
    let encoded = key_wrap::unwrap(&wrapping_key, wrapped).ok_or("is damaged, or was wrapped for another wrapping key");
    let secret = encoded.and_then(|encoded| key_encoding::decode(algorithm, &encoded));
    Ok(secret.map_err(|why| InvalidRequest::BadField("wrapped_key", why))?)
}

/// Only after the transaction of the export was accepted.
pub fn export(
    access: &KeyAccess<'_>,
    permit: Permit<ExportKeyVersion>,
    number: u32,
    to: &WrapRecipient,
) -> Result<Exported, Error> {
    access.allow_slow_work()?;
    let key = access.any_key(permit.key())?;
    let id = VersionId { key: key.record.id, number, material: key.record.decrypting(number)?.material };
    let (algorithm, material) = (key.record.algorithm, key.use_material(access, number)?);
    let encoded = key_encoding::encode(algorithm, material.secret()).filter(|_| material.context().exportable);
    let encoded = encoded.ok_or(InternalError("the material of this key cannot be exported"))?;
    Ok(Exported { wrapped: to.wrap(&encoded, entropy::fresh(access.entropy))?, algorithm, id })
}
