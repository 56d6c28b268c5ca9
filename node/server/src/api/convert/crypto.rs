//! Encryption, decryption and re-encryption, one by one, in batches and in streams.

use super::{Names, Parsed, context, key_name, named, read, wanted};
use crate::api::status;
use crate::key_cache::{Decrypted, Encrypted, ReEncrypted};
use crate::service::{
    BatchRequest, Batched, DecryptRequest, DecryptStreamRequest, EncryptRequest, EncryptStreamRequest, PIECE_BYTES_MAX,
    Piece, PipelineAnswer, PipelineDone, PipelineItem, PipelineRequest, ReEncryptRequest,
};
use claviger_core::ciphertext::{OVERHEAD_BYTES, PLAINTEXT_BYTES_MAX, StreamHeader};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::name::KeyName;
use claviger_core::policy::Operation;
use claviger_core::secret::SecretBytes;
use claviger_proto::v1;
use claviger_proto::v1::{
    batch_decrypt_result, batch_encrypt_result, batch_re_encrypt_result, decrypt_stream_request,
    decrypt_stream_response, encrypt_stream_request, encrypt_stream_response, pipeline_request, pipeline_response,
};

pub(in crate::api) fn encrypt(req: v1::EncryptRequest) -> Parsed<EncryptRequest> {
    encrypt_item(req, &mut Names::default())
}

fn encrypt_item(req: v1::EncryptRequest, names: &mut Names) -> Parsed<EncryptRequest> {
    if req.plaintext.len() > PLAINTEXT_BYTES_MAX {
        return Err(InvalidRequest::TooLong("a plaintext of more than 65,536 bytes").into());
    }
    let plaintext = SecretBytes::take(req.plaintext.into());
    Ok(EncryptRequest {
        name: names.read(&req.name)?,
        plaintext,
        context: context(&req.context)?,
        read: read(req.read),
    })
}

pub(in crate::api) fn encrypt_done((sealed, revision): (Encrypted, u64)) -> v1::EncryptResponse {
    v1::EncryptResponse { ciphertext: sealed.ciphertext.into(), version: sealed.version, revision }
}

pub(in crate::api) fn decrypt(req: v1::DecryptRequest) -> Parsed<DecryptRequest> {
    decrypt_item(req, &mut Names::default())
}

fn decrypt_item(req: v1::DecryptRequest, names: &mut Names) -> Parsed<DecryptRequest> {
    let (name, context) = (names.read(&req.name)?, context(&req.context)?);
    Ok(DecryptRequest {
        name,
        version: req.version,
        ciphertext: ciphertext(req.ciphertext.into())?,
        context,
        read: read(req.read),
    })
}

fn ciphertext(bytes: Vec<u8>) -> Parsed<Vec<u8>> {
    if bytes.len() > PLAINTEXT_BYTES_MAX + OVERHEAD_BYTES {
        return Err(InvalidRequest::TooLong("a ciphertext of more than 65,664 bytes").into());
    }
    Ok(bytes)
}

pub(in crate::api) fn decrypt_done((clear, revision): (Decrypted, u64)) -> v1::DecryptResponse {
    v1::DecryptResponse { plaintext: clear.plaintext.expose_owned().into(), version: clear.version, revision }
}

pub(in crate::api) fn re_encrypt(req: v1::ReEncryptRequest) -> Parsed<ReEncryptRequest> {
    re_encrypt_item(req, &mut Names::default())
}

fn re_encrypt_item(req: v1::ReEncryptRequest, names: &mut Names) -> Parsed<ReEncryptRequest> {
    Ok(ReEncryptRequest {
        name: names.read(&req.name)?,
        ciphertext: ciphertext(req.ciphertext.into())?,
        context: context(&req.context)?,
        version: req.source_version,
        destination: destination(&req.destination)?,
        new_context: req.new_context.map(|new| context(&new.pairs)).transpose()?,
        read: read(req.read),
    })
}

fn destination(name: &str) -> Parsed<Option<KeyName>> {
    if name.is_empty() { Ok(None) } else { Ok(Some(named("destination", name)?)) }
}

pub(in crate::api) fn re_encrypt_done((sealed, revision): (ReEncrypted, u64)) -> v1::ReEncryptResponse {
    let ReEncrypted { ciphertext, version, source_version } = sealed;
    v1::ReEncryptResponse { ciphertext: ciphertext.into(), version, source_version, revision }
}

/// Refuses read options of an item: they apply to a whole batch.
fn unread(read: Option<v1::ReadOptions>) -> Parsed<()> {
    read.map_or(Ok(()), |_| Err(wanted("read options for the batch only, not for its items")))
}

pub(in crate::api) fn batch_encrypt(req: v1::BatchEncryptRequest) -> Parsed<BatchRequest<EncryptRequest>> {
    let mut names = Names::default();
    let item = |item: v1::EncryptRequest| unread(item.read).and_then(|()| encrypt_item(item, &mut names));
    BatchRequest::new(req.requests.into_iter().map(item), read(req.read))
}

pub(in crate::api) fn batch_encrypt_done(done: Batched<Encrypted>) -> v1::BatchEncryptResponse {
    use batch_encrypt_result::Outcome;
    let revision = done.sequence;
    let outcome = |answer: Result<Encrypted, Error>| {
        let good = answer.map(|sealed| Outcome::Response(encrypt_done((sealed, revision))));
        good.unwrap_or_else(|why| Outcome::Error(status::item(why, Operation::Encrypt)))
    };
    let result = |answer| v1::BatchEncryptResult { outcome: Some(outcome(answer)) };
    v1::BatchEncryptResponse { results: done.answers.into_iter().map(result).collect(), revision }
}

pub(in crate::api) fn batch_decrypt(req: v1::BatchDecryptRequest) -> Parsed<BatchRequest<DecryptRequest>> {
    let mut names = Names::default();
    let item = |item: v1::DecryptRequest| unread(item.read).and_then(|()| decrypt_item(item, &mut names));
    BatchRequest::new(req.requests.into_iter().map(item), read(req.read))
}

pub(in crate::api) fn batch_decrypt_done(done: Batched<Decrypted>) -> v1::BatchDecryptResponse {
    use batch_decrypt_result::Outcome;
    let revision = done.sequence;
    let outcome = |answer: Result<Decrypted, Error>| {
        let good = answer.map(|clear| Outcome::Response(decrypt_done((clear, revision))));
        good.unwrap_or_else(|why| Outcome::Error(status::item(why, Operation::Decrypt)))
    };
    let result = |answer| v1::BatchDecryptResult { outcome: Some(outcome(answer)) };
    v1::BatchDecryptResponse { results: done.answers.into_iter().map(result).collect(), revision }
}

pub(in crate::api) fn batch_re_encrypt(req: v1::BatchReEncryptRequest) -> Parsed<BatchRequest<ReEncryptRequest>> {
    let mut names = Names::default();
    let item = |item: v1::ReEncryptRequest| unread(item.read).and_then(|()| re_encrypt_item(item, &mut names));
    BatchRequest::new(req.requests.into_iter().map(item), read(req.read))
}

pub(in crate::api) fn batch_re_encrypt_done(done: Batched<ReEncrypted>) -> v1::BatchReEncryptResponse {
    use batch_re_encrypt_result::Outcome;
    let revision = done.sequence;
    let outcome = |answer: Result<ReEncrypted, Error>| {
        let good = answer.map(|sealed| Outcome::Response(re_encrypt_done((sealed, revision))));
        good.unwrap_or_else(|why| Outcome::Error(status::item(why, Operation::ReEncrypt)))
    };
    let result = |answer| v1::BatchReEncryptResult { outcome: Some(outcome(answer)) };
    v1::BatchReEncryptResponse { results: done.answers.into_iter().map(result).collect(), revision }
}

/// Fails if the frame has no item. An invalid item does not fail the stream: only that item gets an error.
pub(in crate::api) fn pipeline_item(frame: v1::PipelineRequest, names: &mut Names) -> Parsed<PipelineItem> {
    use pipeline_request::Ask;
    let req = match frame.ask.ok_or(wanted("encrypt, decrypt or re_encrypt in every frame"))? {
        Ask::Encrypt(req) => PipelineRequest::Encrypt(encrypt_item(req, names)),
        Ask::Decrypt(req) => PipelineRequest::Decrypt(decrypt_item(req, names)),
        Ask::ReEncrypt(req) => PipelineRequest::ReEncrypt(re_encrypt_item(req, names)),
    };
    Ok(PipelineItem { id: frame.id, req })
}

pub(in crate::api) fn pipeline_answer(answer: PipelineAnswer) -> v1::PipelineResponse {
    use pipeline_response::Outcome;
    let good = |(done, revision)| match done {
        PipelineDone::Encrypted(sealed) => Outcome::Encrypt(encrypt_done((sealed, revision))),
        PipelineDone::Decrypted(clear) => Outcome::Decrypt(decrypt_done((clear, revision))),
        PipelineDone::ReEncrypted(sealed) => Outcome::ReEncrypt(re_encrypt_done((sealed, revision))),
    };
    let outcome =
        answer.outcome.into_inner().map_or_else(|why| Outcome::Error(status::item(why, answer.operation)), good);
    v1::PipelineResponse { id: answer.id, outcome: Some(outcome) }
}

pub(in crate::api) fn sealing_piece(frame: v1::EncryptStreamRequest) -> Parsed<Piece<EncryptStreamRequest>> {
    use encrypt_stream_request::Part;
    match frame.part.ok_or(wanted("start or plaintext in every frame"))? {
        Part::Plaintext(bytes) => Ok(Piece::Bytes(piece(bytes.into())?)),
        Part::Start(v1::EncryptStreamStart { name, context: pairs, min_revision }) => {
            let (name, context) = (key_name(&name)?, context(&pairs)?);
            Ok(Piece::Start(EncryptStreamRequest { name, context, min_revision }))
        }
    }
}

pub(in crate::api) fn opening_piece(frame: v1::DecryptStreamRequest) -> Parsed<Piece<DecryptStreamRequest>> {
    use decrypt_stream_request::Part;
    match frame.part.ok_or(wanted("start or ciphertext in every frame"))? {
        Part::Ciphertext(bytes) => Ok(Piece::Bytes(piece(bytes.into())?)),
        Part::Start(v1::DecryptStreamStart { name, context: pairs, header, min_revision }) => {
            let (name, context) = (key_name(&name)?, context(&pairs)?);
            Ok(Piece::Start(DecryptStreamRequest { name, context, header: header.into(), min_revision }))
        }
    }
}

fn piece(bytes: Vec<u8>) -> Parsed<SecretBytes> {
    if bytes.is_empty() || bytes.len() > PIECE_BYTES_MAX {
        return Err(wanted("1 to 131,072 bytes in a frame"));
    }
    Ok(SecretBytes::take(bytes))
}

pub(in crate::api) fn sealing_started(header: &StreamHeader, revision: u64) -> v1::EncryptStreamResponse {
    let (version, header) = (header.header().version, header.as_bytes().to_vec().into());
    let started = v1::EncryptStreamStarted { header, version, revision };
    v1::EncryptStreamResponse { part: Some(encrypt_stream_response::Part::Started(started)) }
}

pub(in crate::api) fn opening_started(header: &StreamHeader, revision: u64) -> v1::DecryptStreamResponse {
    let started = v1::DecryptStreamStarted { version: header.header().version, revision };
    v1::DecryptStreamResponse { part: Some(decrypt_stream_response::Part::Started(started)) }
}

pub(in crate::api) fn sealed_chunk(chunk: SecretBytes) -> v1::EncryptStreamResponse {
    v1::EncryptStreamResponse { part: Some(encrypt_stream_response::Part::Ciphertext(chunk.expose_owned().into())) }
}

pub(in crate::api) fn opened_chunk(chunk: SecretBytes) -> v1::DecryptStreamResponse {
    v1::DecryptStreamResponse { part: Some(decrypt_stream_response::Part::Plaintext(chunk.expose_owned().into())) }
}
