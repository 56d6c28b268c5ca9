//! Encrypt, Decrypt, MAC, MAC Verify, RNG Retrieve and Hash (§4.29 to §4.37), each in one part.

use crate::attributes::{self, PARAMETERS};
use crate::failure::{Result, ResultReason};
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
    let (id, input) = (
        batch.requested_id_or_placeholder(req)?,
        parse_cipher_input(req, &given_or_stored_crypto_parameters(batch, req).await?)?,
    );
    let (mode, draws_iv) = (input.mode, input.iv.is_empty());
    let (mut output, _) = call!(batch.session, EncryptRaw, |service, ctx| {
        service.encrypt_raw(ctx, (batch.object_path_in_callers_tenant(ctx, id).await?, input)).await
    })?;
    // Before 1.4 the tag has no field, and follows the data.
    let tag = (mode == CipherMode::Gcm && batch.minor >= 4)
        .then(|| output.ciphertext.split_off(output.ciphertext.len() - TAG_BYTES));
    let mut answer = vec![unique_identifier_item(id), Tag::Data.bytes(output.ciphertext)];
    answer.extend(draws_iv.then(|| Tag::IvCounterNonce.bytes(output.iv)));
    answer.extend(tag.map(|tag| Tag::AuthenticatedEncryptionTag.bytes(tag)));
    Ok(answer)
}

pub async fn decrypt(batch: &BatchContext<'_>, req: &TtlvItem) -> PayloadResult {
    let (id, mut input) = (
        batch.requested_id_or_placeholder(req)?,
        parse_cipher_input(req, &given_or_stored_crypto_parameters(batch, req).await?)?,
    );
    if let Some(tag) = req.optional_field(Tag::AuthenticatedEncryptionTag, TtlvItem::to_bytes)? {
        input.data = SecretBytes::from_vec([input.data.expose(), &tag].concat());
    }
    let (plaintext, _) = call!(batch.session, DecryptRaw, |service, ctx| {
        service.decrypt_raw(ctx, (batch.object_path_in_callers_tenant(ctx, id).await?, input)).await
    })?;
    Ok(vec![unique_identifier_item(id), Tag::Data.bytes(plaintext.expose_owned())])
}

pub async fn compute_or_verify_mac(
    batch: &BatchContext<'_>,
    req: &TtlvItem,
    expected: Option<Vec<u8>>,
) -> PayloadResult {
    let parameters = given_or_stored_crypto_parameters(batch, req).await?;
    let hash = match parameters.optional_field(Tag::CryptographicAlgorithm, TtlvItem::as_enumeration)? {
        Some(algorithm) => Some(raw::hash_of_kmip_hmac_algorithm(algorithm).ok_or(ServiceError::from(raw::NOT_HMAC))?),
        None => parameters.optional_field(Tag::HashingAlgorithm, parse_hashing_algorithm)?,
    };
    let (id, verifies, input) = (
        batch.requested_id_or_placeholder(req)?,
        expected.is_some(),
        MacInput { hash, data: single_part_data(req)?, expected },
    );
    let output = call!(batch.session, MacRaw, |service, ctx| {
        service.mac_raw(ctx, (batch.object_path_in_callers_tenant(ctx, id).await?, input)).await
    });
    let result = match output {
        Ok(_) if verifies => Tag::ValidityIndicator.enumeration(1),
        Err(failed) if failed.error == InvalidRequest::BadSignature.into() => Tag::ValidityIndicator.enumeration(2),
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
    let hash = parse_hashing_algorithm(
        req.required_field(Tag::CryptographicParameters)?.required_field(Tag::HashingAlgorithm)?,
    )?;
    Ok(vec![Tag::Data.bytes(raw::hash(hash, &single_part_data(req)?))])
}

fn parse_hashing_algorithm(item: &TtlvItem) -> Result<HashAlgorithm> {
    match item.as_enumeration()? {
        6 => Ok(HashAlgorithm::Sha256),
        7 => Ok(HashAlgorithm::Sha384),
        8 => Ok(HashAlgorithm::Sha512),
        _ => Err(item.invalid_field_error("SHA-256, SHA-384 or SHA-512")),
    }
}

fn single_part_data(req: &TtlvItem) -> Result<Vec<u8>> {
    req.refuse_unsupported_fields(&[Tag::CorrelationValue, Tag::InitIndicator, Tag::FinalIndicator])?;
    req.required_field(Tag::Data)?.to_bytes()
}

/// The Cryptographic Parameters of the request, or else those stored with the object.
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
    let mode = match (algorithm, parameters.required_field(Tag::BlockCipherMode)?.as_enumeration()?, padding) {
        (AES, GCM, NO_PADDING) if tag_bytes == TAG_BYTES => CipherMode::Gcm,
        (AES, CBC, PKCS5) => CipherMode::CbcPkcs7,
        (AES, CBC, NO_PADDING) => CipherMode::Cbc,
        _ => {
            return Err(ResultReason::FeatureNotSupported
                .with_message("choose AES-GCM with a tag of 16 bytes, or AES-CBC with PKCS5 or no padding"));
        }
    };
    Ok(CipherInput {
        mode,
        iv: req.optional_field(Tag::IvCounterNonce, TtlvItem::to_bytes)?.unwrap_or_default(),
        associated_data: req
            .optional_field(Tag::AuthenticatedEncryptionAdditionalData, TtlvItem::to_bytes)?
            .unwrap_or_default(),
        data: SecretBytes::from_vec(single_part_data(req)?),
    })
}
