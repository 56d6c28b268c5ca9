//! Streams: the only part of the API with loops.

use super::{convert, status};
use crate::audit::{AuditManager, NamedRecord, Tail};
use crate::service::{DecryptStreamRequest, EncryptStreamRequest, Piece, PipelineItem, SnapshotFile};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::secret::SecretBytes;
use claviger_proto::v1;
use futures_util::stream;
use futures_util::{Stream, StreamExt};
use std::sync::Arc;
use tonic::{Status, Streaming};

/// Audit records that a tail sends before it yields to other long calls of the same caller.
const RECORDS_IN_TURN: usize = 256;

/// The audit records of a tail and, if it follows the audit log, each new one when it is written.
pub(super) fn pages(audit: Arc<AuditManager>, tail: Tail) -> impl Stream<Item = Result<NamedRecord, Error>> {
    stream::unfold((audit, tail, 0), |(audit, mut tail, sent)| async move {
        loop {
            if let Some(page) = tail.pages.pop_front() {
                if sent % RECORDS_IN_TURN == 0 {
                    audit.service.long_calls.take_turn(*tail.reader.key_hash()).await;
                }
                return Some((Ok(page), (audit, tail, sent + 1)));
            }
            let newest = tail.follow.as_mut()?;
            match audit.audit_records_from(&tail.reader, tail.next).await {
                Err(end) => return Some((Err(end), (audit, Tail { follow: None, ..tail }, sent))),
                Ok(found) if found.is_empty() => newest.changed().await.ok()?,
                Ok(found) => {
                    tail.next = found.last().map_or(tail.next, |page| page.record.number + 1);
                    tail.pages = found.into();
                }
            }
        }
    })
}

/// The pieces of a snapshot. A failure ends it.
pub(super) fn file(cut: SnapshotFile) -> impl Stream<Item = Result<Vec<u8>, Error>> {
    stream::unfold(Some(cut), |cut| async move {
        let mut cut = cut?;
        match cut.piece().transpose()? {
            Ok(piece) => Some((Ok(piece), Some(cut))),
            Err(failure) => Some((Err(failure), None)),
        }
    })
}

/// The items of a pipeline. If a frame cannot be read, the pipeline ends with the error.
pub(super) fn items(frames: Streaming<v1::PipelineRequest>) -> impl Stream<Item = Result<PipelineItem, Error>> {
    let mut names = convert::Names::default();
    frames.map(move |frame| convert::pipeline_item(frame.map_err(|_| UNREADABLE)?, &mut names))
}

/// The frames of a stream to encrypt. A broken connection is an error and not the end of the stream: otherwise a
/// truncated plaintext would be encrypted as if it were complete.
pub(super) fn sealing(
    frames: Streaming<v1::EncryptStreamRequest>,
) -> impl Stream<Item = Result<Piece<EncryptStreamRequest>, Error>> + Unpin {
    frames.map(|frame| convert::sealing_piece(frame.map_err(|_| UNREADABLE)?))
}

pub(super) fn opening(
    frames: Streaming<v1::DecryptStreamRequest>,
) -> impl Stream<Item = Result<Piece<DecryptStreamRequest>, Error>> + Unpin {
    frames.map(|frame| convert::opening_piece(frame.map_err(|_| UNREADABLE)?))
}

pub(super) fn restoring(
    frames: Streaming<v1::RestoreSnapshotRequest>,
) -> impl Stream<Item = Result<bytes::Bytes, Error>> + Unpin {
    frames.map(|frame| Ok(convert::restored_piece(frame.map_err(|_| UNREADABLE)?)))
}

/// The answers of a stream: `started` first, then the chunks.
pub(super) fn answers<T>(
    started: T,
    chunks: impl Stream<Item = Result<SecretBytes, Error>>,
    word: impl Fn(SecretBytes) -> T,
) -> impl Stream<Item = Result<T, Status>> {
    let chunks = chunks.map(move |chunk| chunk.map(&word).map_err(status::of));
    stream::once(std::future::ready(Ok(started))).chain(chunks)
}

const UNREADABLE: Error =
    Error::InvalidRequest(InvalidRequest::BadRequest("frames that can be read, of 4 MiB at most"));
