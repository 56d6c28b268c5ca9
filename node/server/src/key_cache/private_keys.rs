//! Signs, verifies, decapsulates, and wraps keys. In all of these operations, version 0 means the primary version.

use super::{DecryptOutput, KeyAccess};
use claviger_core::algorithm::{Algorithm, Purpose};
use claviger_core::crypto::hsm_key::HsmSignRequest;
use claviger_core::crypto::key_wrap::{self, WrapRecipient};
use claviger_core::crypto::private::SignInput;
use claviger_core::crypto::scheme::SignatureScheme;
use claviger_core::crypto::{jose, key_encoding};
use claviger_core::decide::VersionId;
use claviger_core::error::{Error, InternalError, InvalidRequest};
use claviger_core::keys::key::KeyRecord;
use claviger_core::name::KeyName;
use claviger_core::policy::{
    Decapsulate, ExportKeyVersion, GetPublicKey, GetPublicKeySet, ImportKey, Permit, Sign, SignVersion, Verify,
};
use claviger_core::secret::SecretBytes;
use claviger_env::entropy;

/// Maximum number of versions in a public key set. Verifiers fetch the set often, and an RSA key is slow to open.
const KEY_SET_VERSIONS_MAX: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SignatureEncoding {
    Der,
    Jws,
}

impl SignatureEncoding {
    pub fn encode(self, algorithm: Algorithm, der: Vec<u8>) -> Result<Vec<u8>, InternalError> {
        match self {
            SignatureEncoding::Der => Ok(der),
            SignatureEncoding::Jws => {
                jose::signature_to_jws(algorithm, &der).ok_or(InternalError("a signature is not in DER"))
            }
        }
    }
}

pub struct PublicKeySet {
    /// JSON (RFC 7517 §5).
    pub jwks: String,
    pub primary: u32,
}

#[derive(Clone)]
pub struct VersionedSignature {
    pub signature: Vec<u8>,
    pub version: u32,
}

pub struct PublicKey {
    /// A SubjectPublicKeyInfo.
    pub der: Vec<u8>,
    pub algorithm: Algorithm,
    pub version: u32,
}

pub struct ExportedKeyVersion {
    pub wrapped: Vec<u8>,
    pub algorithm: Algorithm,
    pub id: VersionId,
}

pub struct Signing {
    pub algorithm: Algorithm,
    pub version: u32,
    pub state: SigningState,
}

pub enum SigningState {
    /// ECDSA signatures are in DER.
    Signed(Vec<u8>),
    /// The request is valid and the key may sign, but the HSM must make the signature.
    NeedsHsm(KeyName, Box<HsmSignRequest>),
}

pub fn sign_with_primary_version(
    access: &KeyAccess<'_>,
    permit: Permit<Sign>,
    input: &SignInput,
    scheme: SignatureScheme,
) -> Result<Signing, Error> {
    sign(access, permit.key_name(), input, scheme, 0)
}

pub fn sign_with_chosen_version(
    access: &KeyAccess<'_>,
    permit: Permit<SignVersion>,
    input: &SignInput,
    scheme: SignatureScheme,
    version: u32,
) -> Result<Signing, Error> {
    sign(access, permit.key_name(), input, scheme, version)
}

/// Signs an item of a batch. Refuses keys in an HSM, because the items of a batch cannot wait for the HSM one by one.
pub fn sign_without_hsm(
    access: &KeyAccess<'_>,
    permit: Permit<SignVersion>,
    input: &SignInput,
    scheme: SignatureScheme,
    version: u32,
    encoding: SignatureEncoding,
) -> Result<VersionedSignature, Error> {
    const IN_HSM: InvalidRequest =
        InvalidRequest::FailedPrecondition("a batch cannot sign with a key in an HSM; call Sign for each message");

    // Checked first, so that the refusal does not count as a use of the key.
    if access.key_for_purpose(permit.key_name(), Purpose::Sign)?.record.is_in_hsm() {
        return Err(IN_HSM.into());
    }

    let Signing { algorithm, version, state } = sign(access, permit.key_name(), input, scheme, version)?;
    match state {
        SigningState::Signed(der) => Ok(VersionedSignature { signature: encoding.encode(algorithm, der)?, version }),
        SigningState::NeedsHsm(..) => Err(IN_HSM.into()),
    }
}

/// The caller's right to the key must be checked first.
fn sign(
    access: &KeyAccess<'_>,
    name: &KeyName,
    input: &SignInput,
    scheme: SignatureScheme,
    version: u32,
) -> Result<Signing, Error> {
    let key = access.key_for_purpose(name, Purpose::Sign)?;
    let algorithm = key.record.algorithm;
    let version = if algorithm.is_transit() {
        key.record.version_for_transit_output(version)?.number
    } else {
        key.record.version_for_signing(if version == 0 { key.record.primary } else { version })?.number
    };

    let state = if key.record.is_in_hsm() {
        let hsm_key = key.load_material_and_record_use(access, version)?.hsm_key()?;
        SigningState::NeedsHsm(name.clone(), Box::new(HsmSignRequest::new(hsm_key, algorithm, (input, scheme))?))
    } else {
        SigningState::Signed(key.load_private_key_and_record_use(access, version)?.sign(input, scheme)?)
    };

    if version < key.record.primary {
        key.record_old_signature(access, version)?;
    }
    Ok(Signing { algorithm, version, state })
}

/// Returns the key version that verified the signature.
pub fn verify(
    access: &KeyAccess<'_>,
    permit: Permit<Verify>,
    input: &SignInput,
    scheme: SignatureScheme,
    signed: &VersionedSignature,
) -> Result<u32, Error> {
    let key = access.key_for_purpose(permit.key_name(), Purpose::Sign)?;
    let verify_with = |version| {
        if key.record.is_in_hsm() {
            if key.record.algorithm.is_slow() {
                access.require_worker_thread()?;
            }
            let hsm_key = key.load_material_and_record_use(access, version)?.hsm_key()?;
            return hsm_key.verify(key.record.algorithm, (input, scheme), &signed.signature).map(|()| version);
        }
        key.load_private_key_and_record_use(access, version)?.verify(input, scheme, &signed.signature).map(|()| version)
    };

    let verified = verify_with(key.usable_version(signed.version)?.number);
    access.retry_with_prepared_version(&key, signed.version, verified, verify_with)
}

pub fn decapsulate(
    access: &KeyAccess<'_>,
    permit: Permit<Decapsulate>,
    ciphertext: &[u8],
    version: u32,
) -> Result<DecryptOutput, Error> {
    let key = access.key_for_purpose(permit.key_name(), Purpose::Decapsulate)?;
    let version = access.version_for_bare_ciphertext(&key, version)?;
    Ok(DecryptOutput {
        plaintext: key.load_private_key_and_record_use(access, version)?.decapsulate(ciphertext)?,
        version,
        is_primary: version == key.record.primary,
    })
}

/// Returns true if the version's public key may be published. A prepared version of a signing key is published, because verifiers need it
/// early. Other prepared versions are not: senders would encrypt to a version that a restore can still lose.
fn may_publish(key: &KeyRecord, version: u32) -> bool {
    version <= key.primary || key.algorithm.check_purpose(Purpose::Sign).is_ok()
}

pub fn public_key(access: &KeyAccess<'_>, permit: Permit<GetPublicKey>, version: u32) -> Result<PublicKey, Error> {
    let key = access.key_for_purpose(permit.key_name(), Purpose::PublicKey)?;
    let version = key.usable_version(version)?.number;
    if !may_publish(&key.record, version) {
        return Err(
            InvalidRequest::FailedPrecondition("this version waits for a backup; use the primary version").into()
        );
    }

    Ok(PublicKey { der: key.load_public_key(access, version)?, algorithm: key.record.algorithm, version })
}

pub fn build_jwks_of_usable_versions(
    access: &KeyAccess<'_>,
    permit: Permit<GetPublicKeySet>,
) -> Result<PublicKeySet, Error> {
    let key = access.key_for_purpose(permit.key_name(), Purpose::PublicKey)?;
    let record = &key.record;
    let usable = record.versions.iter().rev().filter(|version| record.version_for_decryption(version.number).is_ok());

    let mut keys = Vec::new();
    for version in usable.filter(|version| may_publish(record, version.number)).take(KEY_SET_VERSIONS_MAX) {
        let public_key = key.load_public_key(access, version.number)?;
        let jwk = jose::to_jwk(&record.name, version.number, record.algorithm, &public_key);
        keys.push(jwk.ok_or(InvalidRequest::FailedPrecondition(
            "the algorithm of this key has no JWK; ask for the public key in PEM",
        ))?);
    }

    if keys.is_empty() {
        // Return the reason why the primary version cannot be used.
        record.version_for_encryption()?;
    }
    Ok(PublicKeySet { jwks: format!("{{\"keys\":[{}]}}", keys.join(",")), primary: record.primary })
}

/// Unwraps an imported key, and returns the secret to store. The permit names the wrapping key.
pub fn unwrap_imported_key(
    access: &KeyAccess<'_>,
    permit: Permit<ImportKey>,
    algorithm: Algorithm,
    wrapped: &[u8],
) -> Result<SecretBytes, Error> {
    let bad_wrapping_key = InvalidRequest::BadField(
        "wrapping_key",
        "must be an enabled key with the algorithm RSA_OAEP_4096_SHA256_AES_256",
    );
    let key = match access.key_for_purpose(permit.key_name(), Purpose::Unwrap) {
        Err(Error::InvalidRequest(_)) => return Err(bad_wrapping_key.into()),
        key => key?,
    };

    // A wrapped key does not say which version of the wrapping key was used, and it may have been wrapped before a rotation.
    let versions = key.record.versions.iter().rev().map(|version| version.number);
    let mut enabled = versions.filter(|number| key.record.version_for_decryption(*number).is_ok()).peekable();
    enabled.peek().ok_or(bad_wrapping_key)?;

    let mut encoded = Err("is damaged, or was wrapped for another wrapping key, or for a version that is not enabled");
    for number in enabled {
        if let Some(unwrapped) =
            key_wrap::unwrap(&*key.load_private_key_without_recording_use(access, number)?, wrapped)
        {
            key.load_material_and_record_use(access, number)?;
            encoded = Ok(unwrapped);
            break;
        }
    }

    let secret = encoded.and_then(|encoded| key_encoding::decode(algorithm, &encoded));
    Ok(secret.map_err(|reason| InvalidRequest::BadField("wrapped_key", reason))?)
}

/// Call this only after the transaction of the export was accepted.
pub fn export_key_version(
    access: &KeyAccess<'_>,
    permit: Permit<ExportKeyVersion>,
    number: u32,
    recipient: &WrapRecipient,
) -> Result<ExportedKeyVersion, Error> {
    access.require_worker_thread()?;
    let key = access.key_by_name(permit.key_name())?;
    let id = VersionId {
        key: key.record.id,
        number,
        material: key.record.version_for_decryption(number)?.material,
        check: None,
    };

    let algorithm = key.record.algorithm;
    let material = key.load_material_and_record_use(access, number)?;
    let encoded = key_encoding::encode(algorithm, material.secret()?).filter(|_| material.context().exportable);
    let encoded = encoded.ok_or(InternalError("the material of this key cannot be exported"))?;

    Ok(ExportedKeyVersion {
        wrapped: recipient.wrap(&encoded, entropy::draw_fresh(access.entropy))?,
        algorithm,
        id: id.with_check_value(algorithm, material.secret()?),
    })
}
