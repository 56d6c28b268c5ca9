//! Encrypt, Decrypt, MAC, MAC Verify, RNG Retrieve and Hash (§4.29 to §4.37), each in one part.

use crate::attributes::{self, PARAMETERS};
use crate::failure::{Reason, Result};
use crate::operations::{Batch, Payload, identifier};
use crate::tags::Tag;
use crate::ttlv::Item;
use claviger_core::algorithm::Hash;
use claviger_core::crypto::TAG_BYTES;
use claviger_core::crypto::raw::{self, CipherInput, CipherMode, MacInput};
use claviger_core::error::InvalidRequest;
use claviger_core::object::AES;
use claviger_core::secret::SecretBytes;
use claviger_server::service::RANDOM_BYTES_MAX;
use claviger_server::{CallFailed, call};

pub async fn encrypt(batch: &Batch<'_>, req: &Item) -> Payload {
    let (id, input) = (batch.id(req)?, cipher_input(req, &parameters(batch, req).await?)?);
    let (mode, draws_iv) = (input.mode, input.iv.is_empty());
    let (mut made, _) = call!(batch.session, EncryptRaw, |service, ctx| {
        service.encrypt_raw(ctx, (batch.path(ctx, id).await?, input)).await
    })?;
    // Before 1.4 the tag has no field, and follows the data.
    let tag = (mode == CipherMode::Gcm && batch.minor >= 4)
        .then(|| made.ciphertext.split_off(made.ciphertext.len() - TAG_BYTES));
    let mut answer = vec![identifier(id), Tag::Data.bytes(made.ciphertext)];
    answer.extend(draws_iv.then(|| Tag::IvCounterNonce.bytes(made.iv)));
    answer.extend(tag.map(|tag| Tag::AuthenticatedEncryptionTag.bytes(tag)));
    Ok(answer)
}

pub async fn decrypt(batch: &Batch<'_>, req: &Item) -> Payload {
    let (id, mut input) = (batch.id(req)?, cipher_input(req, &parameters(batch, req).await?)?);
    if let Some(tag) = req.optional(Tag::AuthenticatedEncryptionTag, Item::bytes)? {
        input.data = SecretBytes::take([input.data.expose(), &tag].concat());
    }
    let (plaintext, _) = call!(batch.session, DecryptRaw, |service, ctx| {
        service.decrypt_raw(ctx, (batch.path(ctx, id).await?, input)).await
    })?;
    Ok(vec![identifier(id), Tag::Data.bytes(plaintext.expose_owned())])
}

pub async fn mac(batch: &Batch<'_>, req: &Item, expected: Option<Vec<u8>>) -> Payload {
    let parameters = parameters(batch, req).await?;
    let hash = match parameters.optional(Tag::CryptographicAlgorithm, Item::enumeration)? {
        Some(algorithm) => Some(raw::hash_of_hmac(algorithm).ok_or(CallFailed::from(raw::NOT_HMAC))?),
        None => parameters.optional(Tag::HashingAlgorithm, hashing_algorithm)?,
    };
    let (id, verifies, input) = (batch.id(req)?, expected.is_some(), MacInput { hash, data: data(req)?, expected });
    let made = call!(batch.session, MacRaw, |service, ctx| {
        service.mac_raw(ctx, (batch.path(ctx, id).await?, input)).await
    });
    let result = match made {
        Ok(_) if verifies => Tag::ValidityIndicator.enumeration(1),
        Err(failed) if failed.error == InvalidRequest::BadSignature.into() => Tag::ValidityIndicator.enumeration(2),
        made => Tag::MacData.bytes(made?.0),
    };
    Ok(vec![identifier(id), result])
}

pub async fn random(batch: &Batch<'_>, req: &Item) -> Payload {
    let length = req.field(Tag::DataLength)?;
    let bytes @ 1..=RANDOM_BYTES_MAX = length.integer()? as usize else {
        return Err(length.must_be("from 1 to 1,024"));
    };
    let random =
        call!(batch.session, GenerateRandomBytes, |service, ctx| service.generate_random_bytes(ctx, bytes).await)?;
    Ok(vec![Tag::Data.bytes(random.expose_owned())])
}

pub fn hash(req: &Item) -> Payload {
    let hash = hashing_algorithm(req.field(Tag::CryptographicParameters)?.field(Tag::HashingAlgorithm)?)?;
    Ok(vec![Tag::Data.bytes(raw::hash(hash, &data(req)?))])
}

fn hashing_algorithm(item: &Item) -> Result<Hash> {
    match item.enumeration()? {
        6 => Ok(Hash::Sha256),
        7 => Ok(Hash::Sha384),
        8 => Ok(Hash::Sha512),
        _ => Err(item.must_be("SHA-256, SHA-384 or SHA-512")),
    }
}

fn data(req: &Item) -> Result<Vec<u8>> {
    req.refuse(&[Tag::CorrelationValue, Tag::InitIndicator, Tag::FinalIndicator])?;
    req.field(Tag::Data)?.bytes()
}

/// The Cryptographic Parameters of the request, or else those stored with the object.
async fn parameters(batch: &Batch<'_>, req: &Item) -> Result<Item> {
    if let Some(given) = req.find(Tag::CryptographicParameters) {
        return given.structure().cloned();
    }
    let object = batch.object(req).await?;
    let stored = attributes::of(&object, batch.minor).into_iter().find(|one| one.name == PARAMETERS);
    Ok(Tag::CryptographicParameters.structure(stored.iter().flat_map(|one| one.value.fields()).cloned()))
}

pub fn cipher_input(req: &Item, parameters: &Item) -> Result<CipherInput> {
    const CBC: u32 = 1;
    const GCM: u32 = 9;
    const NO_PADDING: u32 = 1;
    const PKCS5: u32 = 3;
    let algorithm = parameters.optional(Tag::CryptographicAlgorithm, Item::enumeration)?.unwrap_or(AES);
    let padding = parameters.optional(Tag::PaddingMethod, Item::enumeration)?.unwrap_or(NO_PADDING);
    let tag_bytes = parameters.optional(Tag::TagLength, Item::integer)?.map_or(TAG_BYTES, |bytes| bytes as usize);
    let mode = match (algorithm, parameters.field(Tag::BlockCipherMode)?.enumeration()?, padding) {
        (AES, GCM, NO_PADDING) if tag_bytes == TAG_BYTES => CipherMode::Gcm,
        (AES, CBC, PKCS5) => CipherMode::CbcPkcs7,
        (AES, CBC, NO_PADDING) => CipherMode::Cbc,
        _ => {
            return Err(Reason::FeatureNotSupported
                .because("choose AES-GCM with a tag of 16 bytes, or AES-CBC with PKCS5 or no padding"));
        }
    };
    Ok(CipherInput {
        mode,
        iv: req.optional(Tag::IvCounterNonce, Item::bytes)?.unwrap_or_default(),
        associated_data: req.optional(Tag::AuthenticatedEncryptionAdditionalData, Item::bytes)?.unwrap_or_default(),
        data: SecretBytes::take(data(req)?),
    })
}
