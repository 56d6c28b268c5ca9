//! Signatures, MACs, key agreement and public keys.

use super::{Parsed, bad_field, bounded, key_name, read};
use crate::key_cache::{Decrypted, PublicKey, PublicKeySet, SignatureFormat, Signed};
use crate::service::{DecapsulateRequest, KeyVersionRef, ReadOptions, SignRequest, SignVersionRequest};
use claviger_core::crypto::private::{DATA_BYTES_MAX, SignInput, VALUE_BYTES_MAX};
use claviger_core::name::KeyName;
use claviger_proto::v1;
use pem::{EncodeConfig, LineEnding, Pem};

const DIGEST_BYTES_MAX: usize = 64;

pub(in crate::api) fn sign(req: v1::SignRequest) -> Parsed<SignRequest> {
    let input = match (req.data, req.digest) {
        (Some(data), None) => SignInput::Data(bounded("data", data, DATA_BYTES_MAX)?),
        (None, Some(digest)) => SignInput::Digest(bounded("digest", digest, DIGEST_BYTES_MAX)?),
        (None, None) | (Some(_), Some(_)) => return Err(bad_field("data", "or digest must be given, but not both")),
    };
    Ok(SignRequest { name: key_name(&req.name)?, input, read: read(req.read) })
}

pub(in crate::api) fn sign_version(req: v1::SignVersionRequest) -> Parsed<SignVersionRequest> {
    let v1::SignVersionRequest { name, data, digest, version, format, read } = req;
    let format = match v1::SignatureFormat::try_from(format) {
        Ok(v1::SignatureFormat::Unspecified | v1::SignatureFormat::Der) => SignatureFormat::Der,
        Ok(v1::SignatureFormat::Jws) => SignatureFormat::Jws,
        Err(_) => return Err(bad_field("format", "must be DER or JWS")),
    };
    Ok(SignVersionRequest { sign: sign(v1::SignRequest { name, data, digest, read })?, version, format })
}

pub(in crate::api) fn sign_done((signed, revision): (Signed, u64)) -> v1::SignResponse {
    v1::SignResponse { signature: signed.signature.into(), version: signed.version, revision }
}

pub(in crate::api) fn verify(req: v1::VerifyRequest) -> Parsed<(SignRequest, Signed)> {
    let v1::VerifyRequest { name, data, digest, signature, version, read } = req;
    let signed = Signed { signature: bounded("signature", signature, VALUE_BYTES_MAX)?, version };
    Ok((sign(v1::SignRequest { name, data, digest, read })?, signed))
}

pub(in crate::api) fn verify_done((version, revision): (u32, u64)) -> v1::VerifyResponse {
    v1::VerifyResponse { version, revision }
}

pub(in crate::api) fn decapsulate(req: v1::DecapsulateRequest) -> Parsed<DecapsulateRequest> {
    let key = KeyVersionRef { name: key_name(&req.name)?, version: req.version, read: read(req.read) };
    Ok(DecapsulateRequest { key, ciphertext: bounded("ciphertext", req.ciphertext, VALUE_BYTES_MAX)? })
}

pub(in crate::api) fn decapsulate_done((shared, revision): (Decrypted, u64)) -> v1::DecapsulateResponse {
    v1::DecapsulateResponse { shared_secret: shared.plaintext.expose_owned().into(), version: shared.version, revision }
}

pub(in crate::api) fn get_public_key(req: v1::GetPublicKeyRequest) -> Parsed<KeyVersionRef> {
    Ok(KeyVersionRef { name: key_name(&req.name)?, version: req.version, read: read(req.read) })
}

pub(in crate::api) fn get_public_key_done((key, revision): (PublicKey, u64)) -> v1::GetPublicKeyResponse {
    let pem = pem::encode_config(&Pem::new("PUBLIC KEY", key.der), EncodeConfig::new().set_line_ending(LineEnding::LF));
    v1::GetPublicKeyResponse { pem, algorithm: key.algorithm as i32, version: key.version, revision }
}

pub(in crate::api) fn get_public_key_set(req: v1::GetPublicKeySetRequest) -> Parsed<(KeyName, ReadOptions)> {
    Ok((key_name(&req.name)?, read(req.read)))
}

pub(in crate::api) fn get_public_key_set_done((set, revision): (PublicKeySet, u64)) -> v1::GetPublicKeySetResponse {
    v1::GetPublicKeySetResponse { jwks: set.jwks, primary_version: set.primary, revision }
}
