//! Streams: the only part of the API with loops.

use super::{convert, status, unknown_fields};
use crate::audit_manager::{AuditBatch, AuditFeed, AuditManager, AuditTailState, NamedRecord};
use crate::service::{DecryptStreamRequest, EncryptStreamRequest, PipelineItem, SnapshotFile, StreamInput};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::secret::SecretBytes;
use claviger_proto::v1;
use futures_util::stream;
use futures_util::{Stream, StreamExt};
use std::sync::Arc;
use tonic::{Status, Streaming};

/// Audit records that a tail sends before it yields to other long calls of the same caller.
const RECORDS_PER_TURN: usize = 256;

/// Streams the audit records of a tail request. If the request follows the audit log, also streams each new record when it is written.
pub(super) fn stream_audit_tail_records(
    audit: Arc<AuditManager>,
    tail: AuditTailState,
) -> impl Stream<Item = Result<NamedRecord, Error>> {
    stream::unfold((audit, tail, 0), |(audit, mut tail, sent)| async move {
        loop {
            if let Some(record) = tail.records.pop_front() {
                if sent % RECORDS_PER_TURN == 0 {
                    audit.service.limits.long_calls.yield_to_other_calls(&tail.reader).await;
                }
                return Some((Ok(record), (audit, tail, sent + 1)));
            }

            let newest = tail.follow.as_mut()?;
            match audit.authorize_and_read_records_from(&tail.reader, tail.next).await {
                Err(error) => return Some((Err(error), (audit, AuditTailState { follow: None, ..tail }, sent))),
                Ok(found) if found.is_empty() => newest.changed().await.ok()?,
                Ok(found) => {
                    tail.next = found.last().map_or(tail.next, |record| record.record.number + 1);
                    tail.records = found.into();
                }
            }
        }
    })
}

/// Streams the batches of an audit feed. The stream ends after an error.
pub(super) fn audit_batches(feed: AuditFeed) -> impl Stream<Item = Result<AuditBatch, Error>> {
    stream::try_unfold(feed, |mut feed| async move { Ok(feed.next_batch().await?.map(|batch| (batch, feed))) })
}

/// Streams the pieces of a snapshot. The stream ends after an error.
pub(super) fn snapshot_pieces(file: SnapshotFile) -> impl Stream<Item = Result<Vec<u8>, Error>> {
    stream::unfold(Some(file), |file| async move {
        let mut file = file?;
        match file.next_piece().transpose()? {
            Ok(piece) => Some((Ok(piece), Some(file))),
            Err(failure) => Some((Err(failure), None)),
        }
    })
}

/// The items of a pipeline. If a frame cannot be read, the pipeline ends with the error.
pub(super) fn parse_pipeline_frames(
    frames: Streaming<v1::PipelineRequest>,
) -> impl Stream<Item = Result<PipelineItem, Error>> {
    let mut names = convert::KeyNameParser::default();
    frames.map(move |frame| convert::parse_pipeline_item(frame.map_err(frame_error)?, &mut names))
}

/// Parses the frames of a stream that is being encrypted. A broken connection is reported as an error, not as the end of the stream.
/// Otherwise a truncated plaintext would be encrypted as if it were complete.
pub(super) fn parse_encrypt_stream_frames(
    frames: Streaming<v1::EncryptStreamRequest>,
) -> impl Stream<Item = Result<StreamInput<EncryptStreamRequest>, Error>> + Unpin {
    frames.map(|frame| convert::parse_encrypt_stream_frame(frame.map_err(frame_error)?))
}

pub(super) fn parse_decrypt_stream_frames(
    frames: Streaming<v1::DecryptStreamRequest>,
) -> impl Stream<Item = Result<StreamInput<DecryptStreamRequest>, Error>> + Unpin {
    frames.map(|frame| convert::parse_decrypt_stream_frame(frame.map_err(frame_error)?))
}

pub(super) fn snapshot_bytes_from_frames(
    frames: Streaming<v1::RestoreSnapshotRequest>,
) -> impl Stream<Item = Result<bytes::Bytes, Error>> + Unpin {
    frames.map(|frame| Ok(convert::snapshot_frame_data(frame.map_err(frame_error)?)))
}

/// The answers of a stream: `started` first, then the chunks.
pub(super) fn started_then_chunk_responses<T>(
    started: T,
    chunks: impl Stream<Item = Result<SecretBytes, Error>>,
    to_response: impl Fn(SecretBytes) -> T,
) -> impl Stream<Item = Result<T, Status>> {
    let chunks = chunks.map(move |chunk| chunk.map(&to_response).map_err(status::from_error));
    stream::once(std::future::ready(Ok(started))).chain(chunks)
}

fn frame_error(status: Status) -> Error {
    unknown_fields::refusal_in(&status).unwrap_or(UNREADABLE_FRAME)
}

const UNREADABLE_FRAME: Error =
    Error::InvalidRequest(InvalidRequest::BadRequest("a frame cannot be read; send valid messages of up to 4 MiB"));
