//! Chunk streams: encrypt or decrypt a text of any size while it passes through the node.
//!
//! The caller sends pieces of any size, which are cut into chunks of one size. The node processes a few chunks at a
//! time with one read view. It takes that view after the chunks arrived, and checks the caller's rights and the key's
//! state in it. A chunk is sent only while that view is fresh enough; otherwise both are checked again. So an
//! acknowledged revocation stops a stream at its next chunk. A stream holds only a few chunks. It holds no key, except its own stream key
//! if an HSM derived that key.
//!
//! The call that opens the stream has an audit record. All chunks share a second record, which counts them. It is
//! written before the last chunk is sent, or when the stream fails.

use super::caller_access::CallerAccess;
use super::encryption::COMPUTE_ATTEMPTS_MAX;
use super::idle_timeout::{IdleTimeoutStream, IdleTimer};
pub use crate::key_cache::ChunkProcessor;
use crate::key_cache::{self, HsmMessageKeys, StreamKey};
use crate::send_tracker::STREAM_IDLE_MS_MAX;
use crate::service::auditing::items::{AuditedKeys, KeyNames};
use crate::service::request::caller_limit::Admission;
use crate::service::{ReadOptions, RequestContext, Service};
use claviger_core::error::{Error, InternalError, InvalidRequest, UnavailableReason};
use claviger_core::keys::ciphertext::{Chunker, EncryptionContext, StreamHeader, StreamOpener, StreamSealer};
use claviger_core::name::{KeyName, Revision};
use claviger_core::policy::Caller;
use claviger_core::secret::SecretBytes;
use claviger_env::disk::BoxFuture;
use claviger_env::runtime;
use futures_util::future::{Either, select};
use futures_util::{FutureExt, Stream, StreamExt, stream};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Longest piece that a caller may send, in bytes.
pub const PIECE_BYTES_MAX: usize = 131_072;
/// Chunks that are processed with one read view. The last piece may add a few more.
const CHUNKS_PER_READ_VIEW: usize = 8;

/// A message of the caller: first the start of the stream, then bytes.
pub enum StreamInput<A> {
    Start(A),
    Bytes(SecretBytes),
}

pub struct EncryptStreamRequest {
    pub name: KeyName,
    /// Authenticated with every chunk.
    pub context: EncryptionContext,
    /// The read view must reflect at least this revision.
    pub min_revision: Revision,
}

pub struct DecryptStreamRequest {
    pub name: KeyName,
    /// The context that the stream was encrypted with.
    pub context: EncryptionContext,
    /// The first 112 bytes of the encrypted stream. The pieces hold the rest.
    pub header: Vec<u8>,
    /// The read view must reflect at least this revision.
    pub min_revision: Revision,
}

/// The start of an encryption or decryption.
pub trait StreamStart: Send + Sync + 'static {
    type Processor: ChunkProcessor + 'static;
    fn name(&self) -> &KeyName;
    fn context(&self) -> &EncryptionContext;
    /// The read view must reflect at least this revision.
    fn min_revision(&self) -> Revision;
    /// Authorizes the caller, and creates the processor for the stream's chunks.
    #[doc(hidden)]
    fn authorize_and_create_processor(&self, access: &CallerAccess<'_>) -> Result<Self::Processor, Error>;
}

impl StreamStart for EncryptStreamRequest {
    type Processor = StreamSealer;
    fn name(&self) -> &KeyName {
        &self.name
    }
    fn context(&self) -> &EncryptionContext {
        &self.context
    }
    fn min_revision(&self) -> Revision {
        self.min_revision
    }
    fn authorize_and_create_processor(&self, access: &CallerAccess<'_>) -> Result<StreamSealer, Error> {
        key_cache::begin_stream_encryption(access.key_access()?, access.authorize(self.name.clone())?, &self.context)
    }
}

impl StreamStart for DecryptStreamRequest {
    type Processor = StreamOpener;
    fn name(&self) -> &KeyName {
        &self.name
    }
    fn context(&self) -> &EncryptionContext {
        &self.context
    }
    fn min_revision(&self) -> Revision {
        self.min_revision
    }
    fn authorize_and_create_processor(&self, access: &CallerAccess<'_>) -> Result<StreamOpener, Error> {
        key_cache::begin_stream_decryption(
            access.key_access()?,
            access.authorize(self.name.clone())?,
            &self.header,
            &self.context,
        )
    }
}

/// A stream that was authorized to begin.
pub struct ChunkStream<C, P> {
    service: Arc<Service>,
    caller: Caller,
    name: KeyName,
    header: StreamHeader,
    /// The revision at which the stream was opened.
    revision: Revision,
    /// The request that all chunks belong to. None once the request's audit record is written.
    ctx: Option<RequestContext>,
    pieces: P,
    cutter: Option<Chunker>,
    /// None after the last chunk, or after a failure.
    processor: Option<C>,
    /// Chunks that wait to be sent.
    output: VecDeque<SecretBytes>,
    stopping: BoxFuture<'static, ()>,
    idle_timer: IdleTimer,
    _admission: Admission,
}

impl Service {
    /// Reads the first piece, and authorizes the stream.
    pub async fn open_chunk_stream<A, P>(
        self: &Arc<Self>,
        ctx: &RequestContext,
        mut pieces: P,
    ) -> Result<ChunkStream<A::Processor, P>, Error>
    where
        A: StreamStart,
        P: Stream<Item = Result<StreamInput<A>, Error>> + Send + Unpin + 'static,
    {
        let first =
            runtime::timeout(self.config.request_wait, pieces.next()).await.map_err(|_| UnavailableReason::Deadline)?;
        let Some(StreamInput::Start(req)) = first.transpose()? else { return Err(NOT_STARTED) };

        ctx.set_audited_key_use(AuditedKeys::new(
            KeyNames::single(req.name()),
            req.context(),
            &self.config.audit_context,
        ));

        self.check_seal_state_permits_operation(ctx.operation())?;
        let caller = ctx.caller()?;
        let admission = self.limits.streams.try_admit(caller)?;
        let hsm_keys = HsmMessageKeys::default();

        for _ in 0..COMPUTE_ATTEMPTS_MAX {
            let read = ReadOptions { min_revision: req.min_revision(), allow_stale_ms: 0 };
            let read_view = ctx.await_read_view(read).await?;
            let processor = req.authorize_and_create_processor(&CallerAccess::new(self, caller, &read_view, &hsm_keys));
            if hsm_keys.has_requests() {
                drop(read_view);
                self.fetch_keys_for_call(ctx, &hsm_keys).await?;
                continue;
            }

            let processor = processor?;
            if !self.has_time_to_send(read_view.age_limit()) {
                continue;
            }

            ctx.bind_output_to_read_view(&read_view, [processor.header().header().version, 0]);
            return Ok(ChunkStream {
                ctx: Some(ctx.begin_part(A::Processor::CHUNK_OPERATION)),
                service: self.clone(),
                caller: caller.clone(),
                name: req.name().clone(),
                header: *processor.header(),
                revision: read_view.revision(),
                pieces,
                cutter: Some(Chunker::new(A::Processor::CHUNK_BYTES)),
                processor: Some(processor),
                output: VecDeque::new(),
                stopping: self.await_stop(),
                idle_timer: IdleTimer::start(),
                _admission: admission,
            });
        }

        Err(UnavailableReason::Overloaded.into())
    }
}

const NOT_STARTED: Error =
    Error::InvalidRequest(InvalidRequest::BadRequest("a stream must begin with a start frame, and can have only one"));

impl<C, P> ChunkStream<C, P> {
    /// The stream's header, which precedes the chunks.
    pub fn header(&self) -> &StreamHeader {
        &self.header
    }

    /// The revision at which the stream was opened.
    pub fn revision(&self) -> Revision {
        self.revision
    }
}

impl<C, P, A> ChunkStream<C, P>
where
    C: ChunkProcessor + 'static,
    P: Stream<Item = Result<StreamInput<A>, Error>> + Send + Unpin + 'static,
    A: StreamStart,
{
    /// Returns the stream of processed chunks. An error ends the stream. A decrypted text is complete only if the stream ends without an
    /// error.
    pub fn into_output_stream(self) -> impl Stream<Item = Result<SecretBytes, Error>> + Send + 'static {
        let idle_timer = self.idle_timer.clone();
        let answers = stream::unfold(Some(self), |chunks| async move {
            let mut chunks = chunks?;
            match chunks.next_output_chunk().await {
                Ok(Some(chunk)) => Some((Ok(chunk), Some(chunks))),
                Ok(None) => None,
                Err(error) => Some((Err(chunks.audit_failure(error).await), None)),
            }
        });

        IdleTimeoutStream::new(
            answers,
            idle_timer,
            Duration::from_millis(STREAM_IDLE_MS_MAX),
            UnavailableReason::Deadline.into(),
        )
    }

    async fn next_output_chunk(&mut self) -> Result<Option<SecretBytes>, Error> {
        if self.output.is_empty() {
            let Some(processor) = self.processor.take() else { return Ok(None) };
            let (chunks, last) = self.receive_chunks().await?;
            let key = self.reauthorize_and_look_up_key().await?;
            let (output, processor) = key_cache::process_chunks(&key, processor, &chunks, last.as_ref())?;
            self.output = output.into();
            self.processor = processor;
        }

        let Some(chunk) = self.output.pop_front() else { return Ok(None) };
        self.release_chunk_once_freshly_authorized(chunk).await.map(Some)
    }

    /// Waits for a whole chunk or the end of the input, and adds more chunks that have arrived already, up to the limit.
    async fn receive_chunks(&mut self) -> Result<(Vec<SecretBytes>, Option<SecretBytes>), Error> {
        let mut chunks = Vec::new();
        while chunks.len() < CHUNKS_PER_READ_VIEW {
            let piece = if chunks.is_empty() {
                self.receive_piece().await?
            } else {
                let Some(piece) = self.receive_piece().now_or_never() else { break };
                piece?
            };

            match (piece, &mut self.cutter) {
                (Some(piece), Some(cutter)) => chunks.extend(cutter.feed_and_take_full_chunks(&piece)),
                (None, cutter) => return Ok((chunks, cutter.take().map(Chunker::into_last_chunk))),
                (Some(_), None) => return Err(InternalError("a stream continued after its end").into()),
            }
        }

        Ok((chunks, None))
    }

    /// Returns the next piece, or None at the end of the input.
    async fn receive_piece(&mut self) -> Result<Option<SecretBytes>, Error> {
        let piece = match select(&mut self.stopping, self.pieces.next()).await {
            Either::Left(((), _)) => return Err(UnavailableReason::Stopping.into()),
            Either::Right((piece, _)) => piece.transpose()?,
        };
        self.idle_timer.reset();

        match piece {
            None => Ok(None),
            Some(StreamInput::Bytes(bytes)) => Ok(Some(bytes)),
            Some(StreamInput::Start(_)) => Err(NOT_STARTED),
        }
    }

    /// Checks the caller's rights and the key's state with a new read view.
    async fn reauthorize_and_look_up_key(&mut self) -> Result<Arc<StreamKey>, Error> {
        self.ctx().authenticated()?;
        self.service.check_seal_state_permits_operation(C::CHUNK_OPERATION)?;

        let timeouts = self.service.patient_read_timeouts();
        let limit = self.service.await_freshness_unless_cut_off(ReadOptions::default(), timeouts).await;
        self.ctx().note_if_cut_off(&limit);

        let read_view = self.service.current_read_view(limit?);
        let key = {
            let no_hsm_keys = HsmMessageKeys::default();
            let access = CallerAccess::new(&self.service, &self.caller, &read_view, &no_hsm_keys);
            let permit = access.authorize::<C::RequiredAction>(self.name.clone())?;
            key_cache::look_up_stream_key(access.key_access()?, permit, &self.header).map(Arc::new)?
        };

        self.ctx().bind_answer_to_read_view(&read_view);
        Ok(key)
    }

    /// Returns a chunk if the newest read view is fresh enough; otherwise checks rights and key again first. Writes the
    /// audit record before the last chunk.
    async fn release_chunk_once_freshly_authorized(&mut self, chunk: SecretBytes) -> Result<SecretBytes, Error> {
        for _ in 0..COMPUTE_ATTEMPTS_MAX {
            if self.ctx().is_answer_fresh_and_node_open() {
                self.ctx().count_sent_chunk();
                return self.audit_if_last_chunk(chunk).await;
            }
            self.reauthorize_and_look_up_key().await?;
        }

        Err(UnavailableReason::Overloaded.into())
    }

    async fn audit_if_last_chunk(&mut self, chunk: SecretBytes) -> Result<SecretBytes, Error> {
        if self.processor.is_some() || !self.output.is_empty() {
            return Ok(chunk);
        }

        let ctx = self.ctx.take().expect("a stream ends once");
        ctx.audit_answer(Ok(chunk)).await.into_inner()
    }

    /// Records the error in the audit log, unless the stream's audit record is already written.
    async fn audit_failure(&mut self, error: Error) -> Error {
        let Some(ctx) = self.ctx.take() else { return error };

        // Skip the staleness check. Otherwise an old read view would replace the real error with `Overloaded`.
        ctx.exempt_answer_from_staleness_check();
        let audited: Result<(), Error> = ctx.audit_answer(Err(error.clone())).await.into_inner();
        audited.err().unwrap_or(error)
    }

    fn ctx(&self) -> &RequestContext {
        self.ctx.as_ref().expect("open until the last chunk, or a failure")
    }
}
