//! Encryption, data keys, random bytes and shared secrets.
//!
//! Clients decrypt without naming the key, so the ciphertext blob of a symmetric key is the key's name followed by our ciphertext.
//! The blob of an RSA key is a plain OAEP ciphertext, because anyone with the public key can also create such a blob.

use crate::fields::{CIPHERTEXT_BYTES_MAX, PLAINTEXT_BYTES_MAX, RequestFields, describe_undecoded_value};
use crate::key_id::{CallScope, KeyArn, KeyId};
use crate::key_spec::{KeyUsage, ONLY_VERSION, SYMMETRIC, parse_oaep_hash, run_if_key_fits};
use crate::key_state::prefer_pending_deletion;
use crate::reply::{ErrorCode, Refusal};
use claviger_core::crypto::private::VALUE_BYTES_MAX;
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::keys::aws::{split_blob, wrap_ciphertext};
use claviger_core::name::KeyName;
use claviger_core::secret::SecretBytes;
use claviger_server::service::{
    DATA_KEY_BYTES_MIN, DataKeyRequest, DecapsulateRequest, DecryptRequest, EncryptRequest, KeyVersionRef,
    RANDOM_BYTES_MAX, ReEncryptRequest,
};
use claviger_server::{ServiceError, call};
use data_encoding::BASE64;

pub async fn encrypt(scope: &CallScope<'_>, mut fields: RequestFields) -> Result<String, Refusal> {
    let key = KeyId::take(&mut fields, "KeyId")?;
    let plaintext = SecretBytes::from_vec(fields.take_required_bytes("Plaintext", PLAINTEXT_BYTES_MAX)?);
    let context = fields.take_context("EncryptionContext")?;
    let asked = fields.take_text("EncryptionAlgorithm")?;
    fields.refuse_remaining()?;

    let arn = scope.resolve(key).await?;
    let algorithm = asked.as_deref().unwrap_or(SYMMETRIC);
    let req = EncryptRequest { name: arn.name.clone(), version: 0, plaintext, context, read: arn.read };

    let blob = call!(scope.session, Encrypt, |service, ctx| {
        let work = service.encrypt_with_oaep(ctx, req, parse_oaep_hash(algorithm));
        let (done, _) = run_if_key_fits(service, ctx, &arn.name, KeyUsage::Encrypt, algorithm, work).await?;
        encode_blob(&arn.name, algorithm, &done.ciphertext, done.version)
    })?;

    Ok(format!(r#"{{"CiphertextBlob":"{blob}","KeyId":"{arn}","EncryptionAlgorithm":"{algorithm}"}}"#))
}

pub async fn decrypt(scope: &CallScope<'_>, mut fields: RequestFields) -> Result<String, Refusal> {
    let source = CiphertextSource::take(&mut fields, "KeyId", "EncryptionAlgorithm")?;
    let context = fields.take_context("EncryptionContext")?;
    fields.refuse_remaining()?;

    let arn = source.key.resolve(scope).await?;
    let algorithm = source.algorithm.as_deref().unwrap_or(SYMMETRIC);
    let req = DecryptRequest {
        name: arn.name.clone(),
        ciphertext: source.ciphertext,
        version: version_for_decryption(algorithm),
        context,
        read: arn.read,
    };

    let (done, _) = call!(scope.session, Decrypt, |service, ctx| {
        let work = service.decrypt_with_oaep(ctx, req, parse_oaep_hash(algorithm));
        run_if_key_fits(service, ctx, &arn.name, KeyUsage::Encrypt, algorithm, work).await
    })
    .map_err(refuse_decryption)?;

    let plaintext = BASE64.encode(done.plaintext.expose());
    Ok(format!(r#"{{"Plaintext":"{plaintext}","KeyId":"{arn}","EncryptionAlgorithm":"{algorithm}"}}"#))
}

pub async fn re_encrypt(scope: &CallScope<'_>, mut fields: RequestFields) -> Result<String, Refusal> {
    let source = CiphertextSource::take(&mut fields, "SourceKeyId", "SourceEncryptionAlgorithm")?;
    let context = fields.take_context("SourceEncryptionContext")?;
    let destination = KeyId::take(&mut fields, "DestinationKeyId")?;
    let new_context = Some(fields.take_context("DestinationEncryptionContext")?);
    let asked = fields.take_text("DestinationEncryptionAlgorithm")?;
    fields.refuse_remaining()?;

    let from = source.key.resolve(scope).await?;
    let old_algorithm = source.algorithm.as_deref().unwrap_or(SYMMETRIC);
    let to = scope.resolve(destination).await?;
    let new_algorithm = asked.as_deref().unwrap_or(SYMMETRIC);
    let req = ReEncryptRequest {
        name: from.name.clone(),
        new_version: 0,
        ciphertext: source.ciphertext,
        version: version_for_decryption(old_algorithm),
        context,
        destination: Some(to.name.clone()),
        new_context,
        read: to.read,
    };

    let blob = call!(scope.session, ReEncrypt, |service, ctx| {
        let work = service.re_encrypt_with_oaep(ctx, req, [old_algorithm, new_algorithm].map(parse_oaep_hash));
        let work = run_if_key_fits(service, ctx, &to.name, KeyUsage::Encrypt, new_algorithm, work);
        let (done, _) = run_if_key_fits(service, ctx, &from.name, KeyUsage::Encrypt, old_algorithm, work).await?;
        encode_blob(&to.name, new_algorithm, &done.ciphertext, done.version)
    })
    .map_err(refuse_decryption)?;

    let algorithms =
        format!(r#""SourceEncryptionAlgorithm":"{old_algorithm}","DestinationEncryptionAlgorithm":"{new_algorithm}""#);
    Ok(format!(r#"{{"CiphertextBlob":"{blob}","SourceKeyId":"{from}","KeyId":"{to}",{algorithms}}}"#))
}

pub async fn generate_data_key(
    scope: &CallScope<'_>,
    mut fields: RequestFields,
    without_plaintext: bool,
) -> Result<String, Refusal> {
    let key = KeyId::take(&mut fields, "KeyId")?;
    let context = fields.take_context("EncryptionContext")?;
    let number = fields.take_number("NumberOfBytes", DATA_KEY_BYTES_MIN..=RANDOM_BYTES_MAX)?;
    let length_bytes = match (fields.take_text("KeySpec")?.as_deref(), number) {
        (Some("AES_256"), None) => 32,
        (Some("AES_128"), None) => 16,
        (None, Some(number)) => number,
        _ => {
            let problem = "must be AES_256 or AES_128; for another length, set NumberOfBytes instead";
            return Err(Refusal::invalid_field("KeySpec", problem));
        }
    };
    fields.refuse_remaining()?;

    let arn = scope.resolve(key).await?;
    let req = DataKeyRequest {
        name: arn.name.clone(),
        transit_version: None,
        context,
        length_bytes,
        without_plaintext,
        read: arn.read,
    };

    let (key, _) = call!(scope.session, GenerateDataKey, |service, ctx| {
        prefer_pending_deletion(service, ctx, &arn.name, service.generate_data_key(ctx, req).await).await
    })?;

    let blob = encode_blob(&arn.name, SYMMETRIC, &key.encrypted.ciphertext, key.encrypted.version)?;
    let plaintext = key.plaintext.map(|plaintext| format!(r#","Plaintext":"{}""#, BASE64.encode(plaintext.expose())));
    Ok(format!(r#"{{"CiphertextBlob":"{blob}","KeyId":"{arn}"{}}}"#, plaintext.unwrap_or_default()))
}

pub async fn generate_random(scope: &CallScope<'_>, mut fields: RequestFields) -> Result<String, Refusal> {
    let number = fields.take_number("NumberOfBytes", 1..=RANDOM_BYTES_MAX)?;
    fields.refuse_remaining()?;
    let number = number.ok_or_else(|| Refusal::invalid_field("NumberOfBytes", "is missing"))?;

    let bytes =
        call!(scope.session, GenerateRandomBytes, |service, ctx| service.generate_random_bytes(ctx, number).await)?;
    Ok(format!(r#"{{"Plaintext":"{}"}}"#, BASE64.encode(bytes.expose())))
}

pub async fn derive_shared_secret(scope: &CallScope<'_>, mut fields: RequestFields) -> Result<String, Refusal> {
    let key = KeyId::take(&mut fields, "KeyId")?;
    let algorithm = fields.take_required_text("KeyAgreementAlgorithm")?;
    let ciphertext = fields.take_required_bytes("PublicKey", VALUE_BYTES_MAX)?;
    fields.refuse_remaining()?;

    let arn = scope.resolve(key).await?;
    let key = KeyVersionRef { name: arn.name.clone(), version: ONLY_VERSION, read: arn.read };
    let (done, _) = call!(scope.session, Decapsulate, |service, ctx| {
        let work = service.decapsulate(ctx, DecapsulateRequest { key, ciphertext });
        run_if_key_fits(service, ctx, &arn.name, KeyUsage::Agree, &algorithm, work).await
    })?;

    let secret = BASE64.encode(done.plaintext.expose());
    Ok(format!(
        r#"{{"SharedSecret":"{secret}","KeyId":"{arn}","KeyAgreementAlgorithm":"{algorithm}","KeyOrigin":"AWS_KMS"}}"#
    ))
}

/// Builds the ciphertext blob. The key version is checked after the encryption, so a concurrent rotation cannot bypass the check.
fn encode_blob(name: &KeyName, algorithm: &str, ciphertext: &[u8], version: u32) -> Result<String, Error> {
    match (algorithm, version) {
        (SYMMETRIC, _) => Ok(BASE64.encode(&wrap_ciphertext(name, ciphertext))),
        (_, ONLY_VERSION) => Ok(BASE64.encode(ciphertext)),
        _ => Err(InvalidRequest::FailedPrecondition(
            "the key was rotated, and this API uses only version 1 of an RSA key: encrypt with a new key",
        )
        .into()),
    }
}

/// Returns 0 for a symmetric key, because a symmetric ciphertext already contains its key version.
fn version_for_decryption(algorithm: &str) -> u32 {
    if algorithm == SYMMETRIC { 0 } else { ONLY_VERSION }
}

fn refuse_decryption(failed: ServiceError) -> Refusal {
    match failed.error {
        // The key version is retired, or the ciphertext is in Claviger's streaming format.
        Error::InvalidRequest(InvalidRequest::BelowMinimum | InvalidRequest::BadRequest(_)) => {
            Refusal::from(failed).with_code(ErrorCode::InvalidCiphertextException)
        }
        _ => failed.into(),
    }
}

/// The ciphertext that a request asks to decrypt.
pub struct CiphertextSource {
    key: SourceKey,
    algorithm: Option<String>,
    /// The ciphertext, without the key name prefix.
    pub ciphertext: Vec<u8>,
}

enum SourceKey {
    InBlob(KeyName),
    /// The request names the key. The second value is the key name in the blob, if the blob has one.
    InRequest(KeyId, Option<KeyName>),
}

impl CiphertextSource {
    pub fn take(fields: &mut RequestFields, key_field: &str, algorithm_field: &str) -> Result<Self, Refusal> {
        let blob = fields.take_required_bytes("CiphertextBlob", CIPHERTEXT_BYTES_MAX)?;
        if let Some(message) = describe_undecoded_value("CiphertextBlob", &blob) {
            return Err(Refusal::new(ErrorCode::InvalidCiphertextException, message));
        }

        let given = fields.take_text(key_field)?.map(|text| KeyId::parse(key_field, &text)).transpose()?;
        let algorithm = fields.take_text(algorithm_field)?;

        let (named, ciphertext) = match split_blob(&blob) {
            Some((name, ciphertext)) => (Some(name), ciphertext.to_vec()),
            None => (None, blob),
        };
        let key = match (given, named) {
            (Some(given), named) => SourceKey::InRequest(given, named),
            (None, Some(named)) => SourceKey::InBlob(named),
            (None, None) => {
                let message = format!(
                    "CiphertextBlob names no key: give {key_field} if it was made with an RSA key or through another \
                     Claviger API; ciphertexts of Amazon's KMS cannot be decrypted here"
                );
                return Err(Refusal::new(ErrorCode::InvalidCiphertextException, message));
            }
        };
        Ok(CiphertextSource { key, algorithm, ciphertext })
    }
}

impl SourceKey {
    async fn resolve(self, scope: &CallScope<'_>) -> Result<KeyArn, Refusal> {
        let (arn, named) = match self {
            SourceKey::InBlob(name) => return Ok(scope.arn_of(name)),
            SourceKey::InRequest(given, named) => (scope.resolve(given).await?, named),
        };
        match named.filter(|named| *named != arn.name) {
            None => Ok(arn),
            Some(named) => {
                let message = format!("CiphertextBlob was made with the key {named}, not with {}", arn.name);
                Err(Refusal::new(ErrorCode::IncorrectKeyException, message))
            }
        }
    }
}
