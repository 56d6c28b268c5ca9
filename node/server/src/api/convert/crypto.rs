//! Encryption, decryption and re-encryption, one by one, in batches and in streams.

use super::{
    ConvertResult, KeyNameParser, bad_request, parse_encryption_context, parse_key_name, parse_optional_name,
    parse_read_options,
};
use crate::api::status;
use crate::key_cache::{DecryptOutput, EncryptOutput, ReEncryptOutput};
use crate::service::{
    BatchRequest, BatchResponse, DecryptRequest, DecryptStreamRequest, EncryptRequest, EncryptStreamRequest,
    PIECE_BYTES_MAX, PipelineItem, PipelineItemAnswer, PipelineOutput, PipelineRequest, ReEncryptRequest, StreamInput,
};
use claviger_core::crypto::PLAINTEXT_BYTES_MAX;
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::keys::ciphertext::{OVERHEAD_BYTES, StreamHeader};
use claviger_core::name::Revision;
use claviger_core::policy::Operation;
use claviger_core::secret::SecretBytes;
use claviger_proto::v1;
use claviger_proto::v1::{
    batch_decrypt_result, batch_encrypt_result, batch_re_encrypt_result, decrypt_stream_request,
    decrypt_stream_response, encrypt_stream_request, encrypt_stream_response, pipeline_request, pipeline_response,
};

pub(in crate::api) fn parse_encrypt(req: v1::EncryptRequest) -> ConvertResult<EncryptRequest> {
    parse_encrypt_item(req, &mut KeyNameParser::default())
}

fn parse_encrypt_item(req: v1::EncryptRequest, names: &mut KeyNameParser) -> ConvertResult<EncryptRequest> {
    if req.plaintext.len() > PLAINTEXT_BYTES_MAX {
        return Err(InvalidRequest::TooLong(
            "the plaintext is too long; send up to 65,536 bytes, or use EncryptStream",
        )
        .into());
    }

    let plaintext = SecretBytes::from_vec(req.plaintext.into());
    Ok(EncryptRequest {
        name: names.parse(&req.name)?,
        version: 0,
        plaintext,
        context: parse_encryption_context(&req.context)?,
        read: parse_read_options(req.read),
    })
}

pub(in crate::api) fn encrypt_response(encrypted: EncryptOutput, revision: Revision) -> v1::EncryptResponse {
    v1::EncryptResponse { ciphertext: encrypted.ciphertext.into(), version: encrypted.version, revision: revision.0 }
}

pub(in crate::api) fn parse_decrypt(req: v1::DecryptRequest) -> ConvertResult<DecryptRequest> {
    parse_decrypt_item(req, &mut KeyNameParser::default())
}

fn parse_decrypt_item(req: v1::DecryptRequest, names: &mut KeyNameParser) -> ConvertResult<DecryptRequest> {
    let name = names.parse(&req.name)?;
    let context = parse_encryption_context(&req.context)?;
    Ok(DecryptRequest {
        name,
        version: req.version,
        ciphertext: check_ciphertext_length(req.ciphertext.into())?,
        context,
        read: parse_read_options(req.read),
    })
}

fn check_ciphertext_length(bytes: Vec<u8>) -> ConvertResult<Vec<u8>> {
    if bytes.len() > PLAINTEXT_BYTES_MAX + OVERHEAD_BYTES {
        return Err(InvalidRequest::TooLong(
            "the ciphertext is too long; send up to 65,664 bytes, or use DecryptStream for a stream",
        )
        .into());
    }
    Ok(bytes)
}

pub(in crate::api) fn decrypt_response(decrypted: DecryptOutput, revision: Revision) -> v1::DecryptResponse {
    v1::DecryptResponse {
        plaintext: decrypted.plaintext.expose_owned().into(),
        version: decrypted.version,
        revision: revision.0,
    }
}

pub(in crate::api) fn parse_re_encrypt(req: v1::ReEncryptRequest) -> ConvertResult<ReEncryptRequest> {
    parse_re_encrypt_item(req, &mut KeyNameParser::default())
}

fn parse_re_encrypt_item(req: v1::ReEncryptRequest, names: &mut KeyNameParser) -> ConvertResult<ReEncryptRequest> {
    Ok(ReEncryptRequest {
        name: names.parse(&req.name)?,
        new_version: 0,
        ciphertext: check_ciphertext_length(req.ciphertext.into())?,
        context: parse_encryption_context(&req.context)?,
        version: req.source_version,
        destination: parse_optional_name("destination", &req.destination)?,
        new_context: req.new_context.map(|new| parse_encryption_context(&new.pairs)).transpose()?,
        read: parse_read_options(req.read),
    })
}

pub(in crate::api) fn re_encrypt_response(encrypted: ReEncryptOutput, revision: Revision) -> v1::ReEncryptResponse {
    let ReEncryptOutput { ciphertext, version, source_version } = encrypted;
    v1::ReEncryptResponse { ciphertext: ciphertext.into(), version, source_version, revision: revision.0 }
}

/// Refuses read options on a single item, because they can be set only for the whole batch.
pub(super) fn refuse_item_read_options(read: Option<v1::ReadOptions>) -> ConvertResult<()> {
    match read {
        None => Ok(()),
        Some(_) => Err(bad_request("an item has read options; set them on the batch instead")),
    }
}

pub(in crate::api) fn parse_batch_encrypt(req: v1::BatchEncryptRequest) -> ConvertResult<BatchRequest<EncryptRequest>> {
    let mut names = KeyNameParser::default();
    let item = |item: v1::EncryptRequest| {
        refuse_item_read_options(item.read)?;
        parse_encrypt_item(item, &mut names)
    };
    BatchRequest::new(req.requests.into_iter().map(item), parse_read_options(req.read))
}

pub(in crate::api) fn batch_encrypt_response(output: BatchResponse<EncryptOutput>) -> v1::BatchEncryptResponse {
    use batch_encrypt_result::Outcome;
    let revision = output.revision;

    let outcome = |answer: Result<EncryptOutput, Error>| match answer {
        Ok(encrypted) => Outcome::Response(encrypt_response(encrypted, revision)),
        Err(error) => Outcome::Error(status::to_batch_or_stream_item_error(error, Operation::Encrypt)),
    };

    let result = |answer| v1::BatchEncryptResult { outcome: Some(outcome(answer)) };
    v1::BatchEncryptResponse { results: output.answers.into_iter().map(result).collect(), revision: revision.0 }
}

pub(in crate::api) fn parse_batch_decrypt(req: v1::BatchDecryptRequest) -> ConvertResult<BatchRequest<DecryptRequest>> {
    let mut names = KeyNameParser::default();
    let item = |item: v1::DecryptRequest| {
        refuse_item_read_options(item.read)?;
        parse_decrypt_item(item, &mut names)
    };
    BatchRequest::new(req.requests.into_iter().map(item), parse_read_options(req.read))
}

pub(in crate::api) fn batch_decrypt_response(output: BatchResponse<DecryptOutput>) -> v1::BatchDecryptResponse {
    use batch_decrypt_result::Outcome;
    let revision = output.revision;

    let outcome = |answer: Result<DecryptOutput, Error>| match answer {
        Ok(decrypted) => Outcome::Response(decrypt_response(decrypted, revision)),
        Err(error) => Outcome::Error(status::to_batch_or_stream_item_error(error, Operation::Decrypt)),
    };

    let result = |answer| v1::BatchDecryptResult { outcome: Some(outcome(answer)) };
    v1::BatchDecryptResponse { results: output.answers.into_iter().map(result).collect(), revision: revision.0 }
}

pub(in crate::api) fn parse_batch_re_encrypt(
    req: v1::BatchReEncryptRequest,
) -> ConvertResult<BatchRequest<ReEncryptRequest>> {
    let mut names = KeyNameParser::default();
    let item = |item: v1::ReEncryptRequest| {
        refuse_item_read_options(item.read)?;
        parse_re_encrypt_item(item, &mut names)
    };
    BatchRequest::new(req.requests.into_iter().map(item), parse_read_options(req.read))
}

pub(in crate::api) fn batch_re_encrypt_response(output: BatchResponse<ReEncryptOutput>) -> v1::BatchReEncryptResponse {
    use batch_re_encrypt_result::Outcome;
    let revision = output.revision;

    let outcome = |answer: Result<ReEncryptOutput, Error>| match answer {
        Ok(encrypted) => Outcome::Response(re_encrypt_response(encrypted, revision)),
        Err(error) => Outcome::Error(status::to_batch_or_stream_item_error(error, Operation::ReEncrypt)),
    };

    let result = |answer| v1::BatchReEncryptResult { outcome: Some(outcome(answer)) };
    v1::BatchReEncryptResponse { results: output.answers.into_iter().map(result).collect(), revision: revision.0 }
}

/// Fails if the frame has no item. An invalid item does not fail the stream: only that item gets an error.
pub(in crate::api) fn parse_pipeline_item(
    frame: v1::PipelineRequest,
    names: &mut KeyNameParser,
) -> ConvertResult<PipelineItem> {
    use pipeline_request::Ask;

    let ask = frame.ask.ok_or(bad_request("a frame is empty; set encrypt, decrypt or re_encrypt in every frame"))?;
    let req = match ask {
        Ask::Encrypt(req) => PipelineRequest::Encrypt(parse_encrypt_item(req, names)),
        Ask::Decrypt(req) => PipelineRequest::Decrypt(parse_decrypt_item(req, names)),
        Ask::ReEncrypt(req) => PipelineRequest::ReEncrypt(parse_re_encrypt_item(req, names)),
    };
    Ok(PipelineItem { id: frame.id, req })
}

pub(in crate::api) fn pipeline_response(answer: PipelineItemAnswer) -> v1::PipelineResponse {
    use pipeline_response::Outcome;

    let cut_off = answer.outcome.is_cut_off();
    let outcome = match answer.outcome.into_inner() {
        Ok((PipelineOutput::Encrypted(output), revision)) => Outcome::Encrypt(encrypt_response(output, revision)),
        Ok((PipelineOutput::Decrypted(output), revision)) => Outcome::Decrypt(decrypt_response(output, revision)),
        Ok((PipelineOutput::ReEncrypted(output), revision)) => {
            Outcome::ReEncrypt(re_encrypt_response(output, revision))
        }
        Err(error) => Outcome::Error(status::to_batch_or_stream_item_error(error, answer.operation)),
    };
    v1::PipelineResponse { id: answer.id, outcome: Some(outcome), cut_off }
}

pub(in crate::api) fn parse_encrypt_stream_frame(
    frame: v1::EncryptStreamRequest,
) -> ConvertResult<StreamInput<EncryptStreamRequest>> {
    use encrypt_stream_request::Part;
    match frame.part.ok_or(bad_request("a frame is empty; set start or plaintext in every frame"))? {
        Part::Plaintext(bytes) => Ok(StreamInput::Bytes(parse_bounded_frame_bytes(bytes.into())?)),
        Part::Start(v1::EncryptStreamStart { name, context: pairs, min_revision }) => {
            let name = parse_key_name(&name)?;
            let context = parse_encryption_context(&pairs)?;
            Ok(StreamInput::Start(EncryptStreamRequest { name, context, min_revision: Revision(min_revision) }))
        }
    }
}

pub(in crate::api) fn parse_decrypt_stream_frame(
    frame: v1::DecryptStreamRequest,
) -> ConvertResult<StreamInput<DecryptStreamRequest>> {
    use decrypt_stream_request::Part;
    match frame.part.ok_or(bad_request("a frame is empty; set start or ciphertext in every frame"))? {
        Part::Ciphertext(bytes) => Ok(StreamInput::Bytes(parse_bounded_frame_bytes(bytes.into())?)),
        Part::Start(v1::DecryptStreamStart { name, context: pairs, header, min_revision }) => {
            let name = parse_key_name(&name)?;
            let context = parse_encryption_context(&pairs)?;
            Ok(StreamInput::Start(DecryptStreamRequest {
                name,
                context,
                header: header.into(),
                min_revision: Revision(min_revision),
            }))
        }
    }
}

fn parse_bounded_frame_bytes(bytes: Vec<u8>) -> ConvertResult<SecretBytes> {
    if bytes.is_empty() || bytes.len() > PIECE_BYTES_MAX {
        return Err(bad_request("a frame must have 1 to 131,072 bytes"));
    }
    Ok(SecretBytes::from_vec(bytes))
}

pub(in crate::api) fn encrypt_stream_started_response(
    header: &StreamHeader,
    revision: Revision,
) -> v1::EncryptStreamResponse {
    let version = header.header().version;
    let header = header.as_bytes().to_vec().into();
    let started = v1::EncryptStreamStarted { header, version, revision: revision.0 };
    v1::EncryptStreamResponse { part: Some(encrypt_stream_response::Part::Started(started)) }
}

pub(in crate::api) fn decrypt_stream_started_response(
    header: &StreamHeader,
    revision: Revision,
) -> v1::DecryptStreamResponse {
    let started = v1::DecryptStreamStarted { version: header.header().version, revision: revision.0 };
    v1::DecryptStreamResponse { part: Some(decrypt_stream_response::Part::Started(started)) }
}

pub(in crate::api) fn encrypted_chunk_response(chunk: SecretBytes) -> v1::EncryptStreamResponse {
    v1::EncryptStreamResponse { part: Some(encrypt_stream_response::Part::Ciphertext(chunk.expose_owned().into())) }
}

pub(in crate::api) fn decrypted_chunk_response(chunk: SecretBytes) -> v1::DecryptStreamResponse {
    v1::DecryptStreamResponse { part: Some(decrypt_stream_response::Part::Plaintext(chunk.expose_owned().into())) }
}
