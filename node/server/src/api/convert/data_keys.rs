//! Data keys, message keys of files, random bytes.

use super::{Parsed, context, key_name, read};
use crate::service::{DATA_KEY_BYTES_MIN, DataKey, DataKeyRequest, MessageKeyRequest, RANDOM_BYTES_MAX};
use claviger_core::ciphertext::StreamMessageKey;
use claviger_core::error::InvalidRequest;
use claviger_core::secret::SecretBytes;
use claviger_proto::v1;

/// Length of a data key if the caller names none, in bytes.
const DATA_KEY_BYTES: usize = 32;

pub(in crate::api) fn generate_data_key(req: v1::GenerateDataKeyRequest) -> Parsed<DataKeyRequest> {
    let length_bytes = match req.length_bytes as usize {
        0 => DATA_KEY_BYTES,
        length @ DATA_KEY_BYTES_MIN..=RANDOM_BYTES_MAX => length,
        _ => return Err(InvalidRequest::BadRequest("length_bytes from 16 to 1,024").into()),
    };
    Ok(DataKeyRequest {
        name: key_name(&req.name)?,
        context: context(&req.context)?,
        length_bytes,
        without_plaintext: req.without_plaintext,
        read: read(req.read),
    })
}

pub(in crate::api) fn generate_data_key_done((made, revision): (DataKey, u64)) -> v1::GenerateDataKeyResponse {
    let DataKey { plaintext, sealed } = made;
    v1::GenerateDataKeyResponse {
        plaintext: plaintext.map(SecretBytes::expose_owned).unwrap_or_default().into(),
        ciphertext: sealed.ciphertext.into(),
        version: sealed.version,
        revision,
    }
}

pub(in crate::api) fn generate_random_bytes(req: v1::GenerateRandomBytesRequest) -> Parsed<usize> {
    match req.length_bytes as usize {
        length @ 1..=RANDOM_BYTES_MAX => Ok(length),
        _ => Err(InvalidRequest::BadRequest("length_bytes from 1 to 1,024").into()),
    }
}

pub(in crate::api) fn generate_random_bytes_done(bytes: SecretBytes) -> v1::GenerateRandomBytesResponse {
    v1::GenerateRandomBytesResponse { data: bytes.expose_owned().into() }
}

pub(in crate::api) fn generate_message_key(req: v1::GenerateMessageKeyRequest) -> Parsed<MessageKeyRequest> {
    let (name, context) = (key_name(&req.name)?, context(&req.context)?);
    Ok(MessageKeyRequest { name, context, header: None, read: read(req.read) })
}

pub(in crate::api) fn generate_message_key_done(
    (made, revision): (StreamMessageKey, u64),
) -> v1::GenerateMessageKeyResponse {
    v1::GenerateMessageKeyResponse {
        header: made.header.as_bytes().to_vec().into(),
        message_key: made.key.expose().to_vec().into(),
        associated_data: made.aad.0.to_vec().into(),
        version: made.header.header().version,
        revision,
    }
}

pub(in crate::api) fn generate_file_key(req: v1::GenerateFileKeyRequest) -> Parsed<MessageKeyRequest> {
    generate_message_key(v1::GenerateMessageKeyRequest { name: req.name, context: req.context, read: req.read })
}

pub(in crate::api) fn generate_file_key_done(made: (StreamMessageKey, u64)) -> v1::GenerateFileKeyResponse {
    let v1::GenerateMessageKeyResponse { header, message_key, associated_data, version, revision } =
        generate_message_key_done(made);
    v1::GenerateFileKeyResponse { header, message_key, associated_data, version, revision }
}

pub(in crate::api) fn open_message_key(req: v1::OpenMessageKeyRequest) -> Parsed<MessageKeyRequest> {
    let (name, context) = (key_name(&req.name)?, context(&req.context)?);
    Ok(MessageKeyRequest { name, context, header: Some(req.header.into()), read: read(req.read) })
}

pub(in crate::api) fn open_message_key_done((made, revision): (StreamMessageKey, u64)) -> v1::OpenMessageKeyResponse {
    v1::OpenMessageKeyResponse {
        message_key: made.key.expose().to_vec().into(),
        associated_data: made.aad.0.to_vec().into(),
        version: made.header.header().version,
        revision,
    }
}
