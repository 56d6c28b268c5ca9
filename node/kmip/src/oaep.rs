//! Encrypt and Decrypt with RSA keys.

use crate::failure::{Result, ResultReason};
use crate::known_fields::CRYPTOGRAPHIC_PARAMETERS;
use crate::operations::{BatchContext, PayloadResult, unique_identifier_item};
use crate::tags::Tag;
use crate::ttlv::{TtlvItem, TtlvValue};
use claviger_core::crypto::raw_rsa::{OaepDigest, OaepInput};
use claviger_core::name::ObjectId;
use claviger_core::object::RSA;
use claviger_core::secret::SecretBytes;
use claviger_server::call;

/// Padding Methods.
const OAEP: u32 = 2;
const PKCS1_V1_5: u32 = 8;
const MGF1: u32 = 1;

/// Returns true if the parameters select RSA. A client may omit the algorithm, and then an RSA padding method alone selects RSA.
pub fn asks_for_rsa(parameters: &TtlvItem) -> bool {
    let enumeration = |tag| parameters.find_field(tag).and_then(|field| field.as_enumeration().ok());

    match enumeration(Tag::CryptographicAlgorithm) {
        Some(algorithm) => algorithm == RSA,
        None => matches!(enumeration(Tag::PaddingMethod), Some(OAEP | PKCS1_V1_5)),
    }
}

pub async fn encrypt(batch: &BatchContext<'_>, id: ObjectId, input: OaepInput) -> PayloadResult {
    let (ciphertext, _) = call!(batch.session, EncryptRaw, |service, ctx| {
        service.encrypt_with_rsa_object(ctx, batch.object_path_in_callers_tenant(ctx, id).await?, input).await
    })?;
    Ok(vec![unique_identifier_item(id), Tag::Data.bytes(ciphertext)])
}

pub async fn decrypt(batch: &BatchContext<'_>, id: ObjectId, input: OaepInput) -> PayloadResult {
    let (plaintext, _) = call!(batch.session, DecryptRaw, |service, ctx| {
        service.decrypt_with_rsa_object(ctx, batch.object_path_in_callers_tenant(ctx, id).await?, input).await
    })?;
    Ok(vec![unique_identifier_item(id), Tag::Data.bytes(plaintext.expose_owned())])
}

pub fn parse_input(req: &TtlvItem, parameters: &TtlvItem) -> Result<OaepInput> {
    parameters.refuse_unknown_fields(CRYPTOGRAPHIC_PARAMETERS)?;
    if parameters.optional_field(Tag::PaddingMethod, TtlvItem::as_enumeration)? != Some(OAEP) {
        return Err(ResultReason::FeatureNotSupported.with_message(
            "RSA needs the PaddingMethod OAEP: with PKCS #1 v1.5 or no padding, error responses would help an attacker decrypt data",
        ));
    }

    for tag in [Tag::IvCounterNonce, Tag::AuthenticatedEncryptionAdditionalData, Tag::AuthenticatedEncryptionTag] {
        if let Some(field) = req.find_field(tag).filter(|field| field.value != TtlvValue::Bytes(Vec::new())) {
            return Err(field.invalid_field_error("left out for RSA"));
        }
    }

    Ok(OaepInput {
        digest: parse_digest(parameters)?,
        label: parameters.optional_field(Tag::PSource, TtlvItem::to_bytes)?.unwrap_or_default(),
        data: SecretBytes::from_vec(req.required_field(Tag::Data)?.to_bytes()?),
    })
}

/// Returns the OAEP hash. If the request has no MGF1 hash, MGF1 uses the OAEP hash too. Clients cannot send an MGF1 hash before KMIP
/// 1.4, and PyKMIP never sends one.
fn parse_digest(parameters: &TtlvItem) -> Result<OaepDigest> {
    // SHA-1 is the default in RFC 8017 §A.2.1.
    let digest = parameters.optional_field(Tag::HashingAlgorithm, parse_hash)?.unwrap_or(OaepDigest::Sha1);
    let mask_digest = parameters.optional_field(Tag::MaskGeneratorHashingAlgorithm, parse_hash)?.unwrap_or(digest);
    let generator = parameters.optional_field(Tag::MaskGenerator, TtlvItem::as_enumeration)?.unwrap_or(MGF1);

    if generator != MGF1 || mask_digest != digest {
        return Err(ResultReason::FeatureNotSupported.with_message(
            "OAEP needs MGF1, with the same hash in HashingAlgorithm and MaskGeneratorHashingAlgorithm",
        ));
    }
    Ok(digest)
}

fn parse_hash(item: &TtlvItem) -> Result<OaepDigest> {
    match item.as_enumeration()? {
        4 => Ok(OaepDigest::Sha1),
        6 => Ok(OaepDigest::Sha256),
        7 => Ok(OaepDigest::Sha384),
        8 => Ok(OaepDigest::Sha512),
        _ => Err(item.invalid_field_error("SHA-1, SHA-256, SHA-384 or SHA-512")),
    }
}
