//! Encrypt, Decrypt, MAC, MAC Verify, RNG Retrieve and Hash (§4.29 to §4.37). Only single-part operations are supported.

use crate::attributes::{self, PARAMETERS};
use crate::failure::{KmipFailure, Result, ResultReason};
use crate::oaep;
use crate::operations::{BatchContext, PayloadResult, unique_identifier_item};
use crate::tags::Tag;
use crate::ttlv::TtlvItem;
use claviger_core::algorithm::HashAlgorithm;
use claviger_core::crypto::TAG_BYTES;
use claviger_core::crypto::raw::{self, CipherInput, CipherMode, MacInput};
use claviger_core::error::InvalidRequest;
use claviger_core::object::{AES, ObjectRecord};
use claviger_core::secret::SecretBytes;
use claviger_server::service::RANDOM_BYTES_MAX;
use claviger_server::{ServiceError, call};

pub async fn encrypt(batch: &BatchContext<'_>, req: &TtlvItem) -> PayloadResult {
    let id = batch.requested_id_or_placeholder(req)?;
    let parameters = given_or_stored_crypto_parameters(batch, req).await?;
    if oaep::asks_for_rsa(&parameters) {
        // Boxed, so that the futures of other calls stay small.
        return Box::pin(oaep::encrypt(batch, id, oaep::parse_input(req, &parameters)?)).await;
    }

    let input = parse_cipher_input(req, &parameters)?;
    check_iv_parameters(&parameters, &input)?;

    let mode = input.mode;
    let draws_iv = input.iv.is_empty();
    let (mut output, _) = call!(batch.session, EncryptRaw, |service, ctx| {
        service.encrypt_raw(ctx, batch.object_path_in_callers_tenant(ctx, id).await?, input).await
    })?;

    // Before KMIP 1.4, the authentication tag has no field of its own and is appended to the data.
    let tag = (mode == CipherMode::Gcm && batch.minor >= 4)
        .then(|| output.ciphertext.split_off(output.ciphertext.len() - TAG_BYTES));
    let mut answer = vec![unique_identifier_item(id), Tag::Data.bytes(output.ciphertext)];
    if draws_iv {
        answer.push(Tag::IvCounterNonce.bytes(output.iv));
    }
    if let Some(tag) = tag {
        answer.push(Tag::AuthenticatedEncryptionTag.bytes(tag));
    }
    Ok(answer)
}

pub async fn decrypt(batch: &BatchContext<'_>, req: &TtlvItem) -> PayloadResult {
    let id = batch.requested_id_or_placeholder(req)?;
    let parameters = given_or_stored_crypto_parameters(batch, req).await?;
    if oaep::asks_for_rsa(&parameters) {
        return Box::pin(oaep::decrypt(batch, id, oaep::parse_input(req, &parameters)?)).await;
    }

    let mut input = parse_cipher_input(req, &parameters)?;
    if input.iv.is_empty() {
        return Err(KmipFailure::invalid_message("Decrypt needs the IvCounterNonce that the encryption used"));
    }
    if let Some(tag) = req.optional_field(Tag::AuthenticatedEncryptionTag, TtlvItem::to_bytes)? {
        if input.mode != CipherMode::Gcm && !tag.is_empty() {
            return Err(
                ResultReason::InvalidField.with_message("CBC cannot check an AuthenticatedEncryptionTag: choose GCM")
            );
        }
        input.data = SecretBytes::from_vec([input.data.expose(), &tag].concat());
    }

    let (plaintext, _) = call!(batch.session, DecryptRaw, |service, ctx| {
        service.decrypt_raw(ctx, batch.object_path_in_callers_tenant(ctx, id).await?, input).await
    })?;
    Ok(vec![unique_identifier_item(id), Tag::Data.bytes(plaintext.expose_owned())])
}

pub async fn compute_or_verify_mac(
    batch: &BatchContext<'_>,
    req: &TtlvItem,
    expected: Option<Vec<u8>>,
) -> PayloadResult {
    const VALID: u32 = 1;
    const INVALID: u32 = 2;

    let parameters = given_or_stored_crypto_parameters(batch, req).await?;
    let hash = parse_mac_hash(&parameters)?;
    let id = batch.requested_id_or_placeholder(req)?;
    let verifies = expected.is_some();
    let input = MacInput { hash, data: single_part_data(req)?, expected };

    let output = call!(batch.session, MacRaw, |service, ctx| {
        service.mac_raw(ctx, batch.object_path_in_callers_tenant(ctx, id).await?, input).await
    });

    let result = match output {
        Ok(_) if verifies => Tag::ValidityIndicator.enumeration(VALID),
        Err(failed) if failed.error == InvalidRequest::BadSignature.into() => {
            Tag::ValidityIndicator.enumeration(INVALID)
        }
        output => Tag::MacData.bytes(output?.0),
    };
    Ok(vec![unique_identifier_item(id), result])
}

pub async fn rng_retrieve(batch: &BatchContext<'_>, req: &TtlvItem) -> PayloadResult {
    let length = req.required_field(Tag::DataLength)?;
    let bytes @ 1..=RANDOM_BYTES_MAX = length.as_integer()? as usize else {
        return Err(length.invalid_field_error("from 1 to 1,024"));
    };

    let random =
        call!(batch.session, GenerateRandomBytes, |service, ctx| service.generate_random_bytes(ctx, bytes).await)?;
    Ok(vec![Tag::Data.bytes(random.expose_owned())])
}

pub fn hash(req: &TtlvItem) -> PayloadResult {
    let parameters = req.required_field(Tag::CryptographicParameters)?;
    let hash = parse_hashing_algorithm(parameters.required_field(Tag::HashingAlgorithm)?)?;
    Ok(vec![Tag::Data.bytes(raw::hash(hash, &single_part_data(req)?))])
}

/// Returns the hash that the request selects for a MAC. None means that the object's own algorithm determines the hash.
fn parse_mac_hash(parameters: &TtlvItem) -> Result<Option<HashAlgorithm>> {
    let named = parameters.optional_field(Tag::HashingAlgorithm, parse_hashing_algorithm)?;
    let Some(algorithm) = parameters.optional_field(Tag::CryptographicAlgorithm, TtlvItem::as_enumeration)? else {
        return Ok(named);
    };

    let implied = raw::hash_of_kmip_hmac_algorithm(algorithm).ok_or(ServiceError::from(raw::NOT_HMAC))?;
    if named.is_some_and(|named| named != implied) {
        return Err(ResultReason::InvalidField
            .with_message("CryptographicAlgorithm and HashingAlgorithm name different hashes: send only one"));
    }

    Ok(Some(implied))
}

fn parse_hashing_algorithm(item: &TtlvItem) -> Result<HashAlgorithm> {
    const SHA_256: u32 = 6;
    const SHA_384: u32 = 7;
    const SHA_512: u32 = 8;

    match item.as_enumeration()? {
        SHA_256 => Ok(HashAlgorithm::Sha256),
        SHA_384 => Ok(HashAlgorithm::Sha384),
        SHA_512 => Ok(HashAlgorithm::Sha512),
        _ => Err(item.invalid_field_error("SHA-256, SHA-384 or SHA-512")),
    }
}

fn single_part_data(req: &TtlvItem) -> Result<Vec<u8>> {
    req.required_field(Tag::Data)?.to_bytes()
}

/// Returns the request's Cryptographic Parameters. If the request has none, returns the parameters stored with the object.
async fn given_or_stored_crypto_parameters(batch: &BatchContext<'_>, req: &TtlvItem) -> Result<TtlvItem> {
    if let Some(given) = req.find_field(Tag::CryptographicParameters) {
        return given.as_structure().cloned();
    }

    let id = batch.requested_id_or_placeholder(req)?;
    let find_parameters = |object: &ObjectRecord| {
        let attributes = attributes::all_attributes(object, batch.minor);
        attributes.into_iter().find(|one| one.name == PARAMETERS).map(|one| one.value)
    };

    let (object, _) = call!(batch.session, GetObject, |service, ctx| {
        let path = batch.object_path_in_callers_tenant(ctx, id).await?;
        service.get_object_before_use(ctx, path, |object| find_parameters(object).is_some()).await
    })?;
    let stored = find_parameters(&object);
    Ok(Tag::CryptographicParameters.structure(stored.iter().flat_map(|value| value.fields()).cloned()))
}

pub fn parse_cipher_input(req: &TtlvItem, parameters: &TtlvItem) -> Result<CipherInput> {
    const CBC: u32 = 1;
    const GCM: u32 = 9;
    const NO_PADDING: u32 = 1;
    const PKCS5: u32 = 3;

    let algorithm = parameters.optional_field(Tag::CryptographicAlgorithm, TtlvItem::as_enumeration)?.unwrap_or(AES);
    let padding = parameters.optional_field(Tag::PaddingMethod, TtlvItem::as_enumeration)?.unwrap_or(NO_PADDING);
    let tag_bytes =
        parameters.optional_field(Tag::TagLength, TtlvItem::as_integer)?.map_or(TAG_BYTES, |bytes| bytes as usize);
    let mode = parameters.optional_field(Tag::BlockCipherMode, TtlvItem::as_enumeration)?.ok_or_else(|| {
        ResultReason::MissingData
            .with_message("CryptographicParameters lacks the field BlockCipherMode for AES, or PaddingMethod for RSA")
    })?;

    let mode = match (algorithm, mode, padding) {
        (AES, GCM, NO_PADDING) if tag_bytes == TAG_BYTES => CipherMode::Gcm,
        (AES, CBC, PKCS5) => CipherMode::CbcPkcs7,
        (AES, CBC, NO_PADDING) => CipherMode::Cbc,
        _ => {
            return Err(ResultReason::FeatureNotSupported
                .with_message("choose AES-GCM with a tag of 16 bytes, or AES-CBC with PKCS5 or no padding"));
        }
    };
    if mode == CipherMode::Gcm {
        require_one_of(parameters, Tag::CounterLength, &[32], "32 for GCM")?;
        require_one_of(parameters, Tag::InitialCounterValue, &[1], "1 for GCM")?;
    }

    Ok(CipherInput {
        mode,
        iv: req.optional_field(Tag::IvCounterNonce, TtlvItem::to_bytes)?.unwrap_or_default(),
        associated_data: req
            .optional_field(Tag::AuthenticatedEncryptionAdditionalData, TtlvItem::to_bytes)?
            .unwrap_or_default(),
        data: SecretBytes::from_vec(single_part_data(req)?),
    })
}

/// Rejects IV parameters that do not match the IV that this encryption would use.
fn check_iv_parameters(parameters: &TtlvItem, input: &CipherInput) -> Result<()> {
    if !input.iv.is_empty() {
        return match parameters.optional_field(Tag::RandomIv, TtlvItem::as_boolean)? {
            Some(true) => Err(ResultReason::InvalidField
                .with_message("RandomIv is true, but the request has an IV: send only one of them")),
            Some(false) | None => Ok(()),
        };
    }

    // The standard gives the IV length in bits. Accept bytes too, because such a value is unambiguous.
    let bytes = input.mode.iv_length() as u32;
    require_one_of(parameters, Tag::IvLength, &[8 * bytes, bytes], "96 for GCM, or 128 for CBC")?;
    require_one_of(parameters, Tag::FixedFieldLength, &[], "left out, because the whole IV is random")?;
    require_one_of(parameters, Tag::InvocationFieldLength, &[8 * bytes], "left out, because the whole IV is random")
}

/// Fails unless the field `tag` is absent, is 0, or has one of the `allowed` values.
fn require_one_of(parameters: &TtlvItem, tag: Tag, allowed: &[u32], expected: &str) -> Result<()> {
    let Some(field) = parameters.find_field(tag) else { return Ok(()) };
    let value = field.as_integer()?;

    if value == 0 || allowed.contains(&value) { Ok(()) } else { Err(field.invalid_field_error(expected)) }
}
