//! Data keys, message keys of files, random bytes.

use super::{ConvertResult, parse_encryption_context, parse_key_name, parse_read_options};
use crate::service::{DATA_KEY_BYTES_MIN, DataKeyRequest, GeneratedDataKey, MessageKeyRequest, RANDOM_BYTES_MAX};
use claviger_core::error::InvalidRequest;
use claviger_core::keys::ciphertext::StreamMessageKey;
use claviger_core::name::Revision;
use claviger_core::secret::SecretBytes;
use claviger_proto::v1;

/// Length of a data key if the caller names none, in bytes.
const DATA_KEY_BYTES_DEFAULT: usize = 32;

pub(in crate::api) fn parse_generate_data_key(req: v1::GenerateDataKeyRequest) -> ConvertResult<DataKeyRequest> {
    let length_bytes = match req.length_bytes as usize {
        0 => DATA_KEY_BYTES_DEFAULT,
        length @ DATA_KEY_BYTES_MIN..=RANDOM_BYTES_MAX => length,
        _ => return Err(InvalidRequest::BadRequest("length_bytes must be from 16 to 1,024").into()),
    };

    Ok(DataKeyRequest {
        name: parse_key_name(&req.name)?,
        transit_version: None,
        context: parse_encryption_context(&req.context)?,
        length_bytes,
        without_plaintext: req.without_plaintext,
        read: parse_read_options(req.read),
    })
}

pub(in crate::api) fn generate_data_key_response(
    data_key: GeneratedDataKey,
    revision: Revision,
) -> v1::GenerateDataKeyResponse {
    let GeneratedDataKey { plaintext, encrypted } = data_key;
    v1::GenerateDataKeyResponse {
        plaintext: plaintext.map(SecretBytes::expose_owned).unwrap_or_default().into(),
        ciphertext: encrypted.ciphertext.into(),
        version: encrypted.version,
        revision: revision.0,
    }
}

pub(in crate::api) fn parse_generate_random_bytes(req: v1::GenerateRandomBytesRequest) -> ConvertResult<usize> {
    match req.length_bytes as usize {
        length @ 1..=RANDOM_BYTES_MAX => Ok(length),
        _ => Err(InvalidRequest::BadRequest("length_bytes must be from 1 to 1,024").into()),
    }
}

pub(in crate::api) fn generate_random_bytes_response(bytes: SecretBytes) -> v1::GenerateRandomBytesResponse {
    v1::GenerateRandomBytesResponse { data: bytes.expose_owned().into() }
}

pub(in crate::api) fn parse_generate_message_key(
    req: v1::GenerateMessageKeyRequest,
) -> ConvertResult<MessageKeyRequest> {
    let name = parse_key_name(&req.name)?;
    let context = parse_encryption_context(&req.context)?;
    Ok(MessageKeyRequest { name, context, header: None, read: parse_read_options(req.read) })
}

pub(in crate::api) fn generate_message_key_response(
    stream_key: StreamMessageKey,
    revision: Revision,
) -> v1::GenerateMessageKeyResponse {
    v1::GenerateMessageKeyResponse {
        header: stream_key.header.as_bytes().to_vec().into(),
        message_key: stream_key.key.expose().to_vec().into(),
        associated_data: stream_key.aad.0.to_vec().into(),
        version: stream_key.header.header().version,
        revision: revision.0,
    }
}

pub(in crate::api) fn parse_generate_file_key(req: v1::GenerateFileKeyRequest) -> ConvertResult<MessageKeyRequest> {
    parse_generate_message_key(v1::GenerateMessageKeyRequest { name: req.name, context: req.context, read: req.read })
}

pub(in crate::api) fn generate_file_key_response(
    stream_key: StreamMessageKey,
    revision: Revision,
) -> v1::GenerateFileKeyResponse {
    let v1::GenerateMessageKeyResponse { header, message_key, associated_data, version, revision } =
        generate_message_key_response(stream_key, revision);
    v1::GenerateFileKeyResponse { header, message_key, associated_data, version, revision }
}

pub(in crate::api) fn parse_open_message_key(req: v1::OpenMessageKeyRequest) -> ConvertResult<MessageKeyRequest> {
    let name = parse_key_name(&req.name)?;
    let context = parse_encryption_context(&req.context)?;
    Ok(MessageKeyRequest { name, context, header: Some(req.header.into()), read: parse_read_options(req.read) })
}

pub(in crate::api) fn open_message_key_response(
    stream_key: StreamMessageKey,
    revision: Revision,
) -> v1::OpenMessageKeyResponse {
    v1::OpenMessageKeyResponse {
        message_key: stream_key.key.expose().to_vec().into(),
        associated_data: stream_key.aad.0.to_vec().into(),
        version: stream_key.header.header().version,
        revision: revision.0,
    }
}
