//! Signatures, MACs, key agreement and public keys.

use super::crypto::refuse_item_read_options;
use super::{ConvertResult, bad_field, parse_bounded_bytes, parse_key_name, parse_read_options};
use crate::api::status;
use crate::key_cache::{DecryptOutput, PublicKey, PublicKeySet, SignatureEncoding, VersionedSignature};
use crate::service::{
    BatchRequest, BatchResponse, DecapsulateRequest, KeyVersionRef, ReadOptions, SignRequest, SignVersionRequest,
};
use claviger_core::algorithm::HashAlgorithm;
use claviger_core::crypto::private::{DATA_BYTES_MAX, SignInput, VALUE_BYTES_MAX};
use claviger_core::crypto::scheme::{SignaturePadding, SignatureScheme};
use claviger_core::name::{KeyName, Revision};
use claviger_core::policy::Operation;
use claviger_proto::v1;
use pem::{EncodeConfig, LineEnding, Pem};

const DIGEST_BYTES_MAX: usize = 64;

pub(in crate::api) fn parse_sign(req: v1::SignRequest) -> ConvertResult<SignRequest> {
    let input = match (req.data, req.digest) {
        (Some(data), None) => SignInput::Data(parse_bounded_bytes("data", data, DATA_BYTES_MAX)?),
        (None, Some(digest)) => SignInput::Digest(parse_bounded_bytes("digest", digest, DIGEST_BYTES_MAX)?),
        (None, None) | (Some(_), Some(_)) => return Err(bad_field("data", "or digest must be given, but not both")),
    };

    Ok(SignRequest {
        name: parse_key_name(&req.name)?,
        input,
        scheme: SignatureScheme::default(),
        read: parse_read_options(req.read),
    })
}

pub(in crate::api) fn parse_sign_version(req: v1::SignVersionRequest) -> ConvertResult<SignVersionRequest> {
    let v1::SignVersionRequest { name, data, digest, version, format, read } = req;
    let format = match v1::SignatureFormat::try_from(format) {
        Ok(v1::SignatureFormat::Unspecified | v1::SignatureFormat::Der) => SignatureEncoding::Der,
        Ok(v1::SignatureFormat::Jws) => SignatureEncoding::Jws,
        Err(_) => return Err(bad_field("format", "must be DER or JWS")),
    };

    Ok(SignVersionRequest { sign: parse_sign(v1::SignRequest { name, data, digest, read })?, version, format })
}

pub(in crate::api) fn parse_sign_with_options(req: v1::SignWithOptionsRequest) -> ConvertResult<SignVersionRequest> {
    let mut parsed = parse_sign_version(req.request.ok_or(bad_field("request", "is missing"))?)?;
    parsed.sign.scheme = parse_scheme(req.scheme.unwrap_or_default())?;
    Ok(parsed)
}

pub(in crate::api) fn parse_verify_with_options(
    req: v1::VerifyWithOptionsRequest,
) -> ConvertResult<(SignRequest, VersionedSignature)> {
    let (parsed, signed) = parse_verify(req.request.ok_or(bad_field("request", "is missing"))?)?;
    Ok((SignRequest { scheme: parse_scheme(req.scheme.unwrap_or_default())?, ..parsed }, signed))
}

fn parse_scheme(scheme: v1::SignatureScheme) -> ConvertResult<SignatureScheme> {
    use v1::{SaltLength as Salt, SignaturePadding as Padding};
    let unknown = |_| bad_field("scheme", "has a value that this node does not know");

    let hash = match scheme.hash.try_into().map_err(unknown)? {
        v1::SignatureHash::Unspecified => None,
        v1::SignatureHash::Sha256 => Some(HashAlgorithm::Sha256),
        v1::SignatureHash::Sha384 => Some(HashAlgorithm::Sha384),
        v1::SignatureHash::Sha512 => Some(HashAlgorithm::Sha512),
    };

    let padding = match (scheme.padding.try_into().map_err(unknown)?, scheme.salt_length.try_into().map_err(unknown)?) {
        (Padding::Unspecified, Salt::Unspecified) => None,
        (Padding::Pkcs1, Salt::Unspecified) => Some(SignaturePadding::Pkcs1),
        (Padding::Pkcs1, Salt::Digest | Salt::Max) => {
            return Err(bad_field("scheme", "can have a salt length only with PSS"));
        }
        (Padding::Unspecified | Padding::Pss, Salt::Unspecified | Salt::Digest) => Some(SignaturePadding::Pss),
        (Padding::Unspecified | Padding::Pss, Salt::Max) => Some(SignaturePadding::PssMaxSalt),
    };

    Ok(SignatureScheme { hash, padding })
}

pub(in crate::api) fn sign_response(signed: VersionedSignature, revision: Revision) -> v1::SignResponse {
    v1::SignResponse { signature: signed.signature.into(), version: signed.version, revision: revision.0 }
}

pub(in crate::api) fn parse_batch_sign(req: v1::BatchSignRequest) -> ConvertResult<BatchRequest<SignVersionRequest>> {
    let parse_item = |item: v1::SignVersionRequest| {
        refuse_item_read_options(item.read)?;
        parse_sign_version(item)
    };
    BatchRequest::new(req.requests.into_iter().map(parse_item), parse_read_options(req.read))
}

pub(in crate::api) fn batch_sign_response(output: BatchResponse<VersionedSignature>) -> v1::BatchSignResponse {
    use v1::batch_sign_result::Outcome;
    let revision = output.revision;

    let to_result = |answer| {
        let outcome = match answer {
            Ok(signed) => Outcome::Response(sign_response(signed, revision)),
            Err(error) => Outcome::Error(status::to_batch_or_stream_item_error(error, Operation::Sign)),
        };
        v1::BatchSignResult { outcome: Some(outcome) }
    };

    v1::BatchSignResponse { results: output.answers.into_iter().map(to_result).collect(), revision: revision.0 }
}

pub(in crate::api) fn parse_verify(req: v1::VerifyRequest) -> ConvertResult<(SignRequest, VersionedSignature)> {
    let v1::VerifyRequest { name, data, digest, signature, version, read } = req;
    let signed =
        VersionedSignature { signature: parse_bounded_bytes("signature", signature, VALUE_BYTES_MAX)?, version };
    Ok((parse_sign(v1::SignRequest { name, data, digest, read })?, signed))
}

pub(in crate::api) fn verify_response(version: u32, revision: Revision) -> v1::VerifyResponse {
    v1::VerifyResponse { version, revision: revision.0 }
}

pub(in crate::api) fn parse_decapsulate(req: v1::DecapsulateRequest) -> ConvertResult<DecapsulateRequest> {
    let key =
        KeyVersionRef { name: parse_key_name(&req.name)?, version: req.version, read: parse_read_options(req.read) };
    Ok(DecapsulateRequest { key, ciphertext: parse_bounded_bytes("ciphertext", req.ciphertext, VALUE_BYTES_MAX)? })
}

pub(in crate::api) fn decapsulate_response(shared: DecryptOutput, revision: Revision) -> v1::DecapsulateResponse {
    v1::DecapsulateResponse {
        shared_secret: shared.plaintext.expose_owned().into(),
        version: shared.version,
        revision: revision.0,
    }
}

pub(in crate::api) fn parse_get_public_key(req: v1::GetPublicKeyRequest) -> ConvertResult<KeyVersionRef> {
    Ok(KeyVersionRef { name: parse_key_name(&req.name)?, version: req.version, read: parse_read_options(req.read) })
}

pub(in crate::api) fn get_public_key_response(key: PublicKey, revision: Revision) -> v1::GetPublicKeyResponse {
    let pem = pem::encode_config(&Pem::new("PUBLIC KEY", key.der), EncodeConfig::new().set_line_ending(LineEnding::LF));
    v1::GetPublicKeyResponse { pem, algorithm: key.algorithm as i32, version: key.version, revision: revision.0 }
}

pub(in crate::api) fn parse_get_public_key_set(
    req: v1::GetPublicKeySetRequest,
) -> ConvertResult<(KeyName, ReadOptions)> {
    Ok((parse_key_name(&req.name)?, parse_read_options(req.read)))
}

pub(in crate::api) fn get_public_key_set_response(
    set: PublicKeySet,
    revision: Revision,
) -> v1::GetPublicKeySetResponse {
    v1::GetPublicKeySetResponse { jwks: set.jwks, primary_version: set.primary, revision: revision.0 }
}
