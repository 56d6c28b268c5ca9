//! Chunk streams: encrypt or decrypt a text of any size while it passes through the node.
//!
//! The caller sends pieces of any size, which are cut into chunks of one size. The node processes a few chunks at a
//! time with one read view. It takes that view after the chunks arrived, and checks the caller's rights and the key's
//! state in it. A chunk is sent only while that view is fresh enough; otherwise both are checked again. So an
//! acknowledged revocation stops a stream at its next chunk. A stream holds no key, and only a few chunks.
//!
//! The call that opens the stream has an audit record. All chunks share a second record, which counts them. It is
//! written before the last chunk is sent, or when the stream fails.

use super::caller_access::CallerAccess;
use super::caller_limit::Admitted;
use super::crypto::ATTEMPTS_MAX;
use super::idle::{Touched, Watched};
use super::items::Keys;
use super::{ReadOptions, Reading, RequestContext, Service};
pub use crate::key_cache::ChunkCourse;
use crate::key_cache::{self, StreamKey};
use claviger_core::ciphertext::{Context, Cutter, StreamHeader, StreamOpener, StreamSealer};
use claviger_core::error::{Error, InternalError, InvalidRequest, UnavailableReason};
use claviger_core::name::KeyName;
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
/// How long a stream may go without a new piece and without an answer being read, in milliseconds.
pub const STREAM_IDLE_MS_MAX: u64 = 300_000;
/// Chunks that are processed with one read view. The last piece may add a few more.
const CHUNKS_AT_ONCE: usize = 8;

/// A message of the caller: first the start of the stream, then bytes.
pub enum Piece<A> {
    Start(A),
    Bytes(SecretBytes),
}

pub struct EncryptStreamRequest {
    pub name: KeyName,
    /// Authenticated with every chunk.
    pub context: Context,
    /// The read view reflects at least this revision.
    pub min_revision: u64,
}

pub struct DecryptStreamRequest {
    pub name: KeyName,
    /// The context that the stream was encrypted with.
    pub context: Context,
    /// The first 112 bytes of the encrypted stream. The pieces hold the rest.
    pub header: Vec<u8>,
    /// The read view reflects at least this revision.
    pub min_revision: u64,
}

/// The start of an encryption or decryption.
pub trait StreamStart: Send + Sync + 'static {
    type Course: ChunkCourse + 'static;
    fn name(&self) -> &KeyName;
    /// The read view must reflect at least this revision.
    fn min_revision(&self) -> u64;
    /// Authorizes the caller and begins.
    #[doc(hidden)]
    fn begin(&self, access: &CallerAccess<'_>) -> Result<Self::Course, Error>;
}

impl StreamStart for EncryptStreamRequest {
    type Course = StreamSealer;
    fn name(&self) -> &KeyName {
        &self.name
    }
    fn min_revision(&self) -> u64 {
        self.min_revision
    }
    fn begin(&self, access: &CallerAccess<'_>) -> Result<StreamSealer, Error> {
        key_cache::begin_sealing(access.key_access()?, access.permit(self.name.clone())?, &self.context)
    }
}

impl StreamStart for DecryptStreamRequest {
    type Course = StreamOpener;
    fn name(&self) -> &KeyName {
        &self.name
    }
    fn min_revision(&self) -> u64 {
        self.min_revision
    }
    fn begin(&self, access: &CallerAccess<'_>) -> Result<StreamOpener, Error> {
        key_cache::begin_opening(access.key_access()?, access.permit(self.name.clone())?, &self.header, &self.context)
    }
}

/// A stream that was authorized to begin.
pub struct Chunks<C, P> {
    service: Arc<Service>,
    caller: Caller,
    name: KeyName,
    header: StreamHeader,
    /// The revision at which the stream was opened.
    revision: u64,
    /// The request that all chunks belong to; none once it is recorded.
    ctx: Option<RequestContext>,
    pieces: P,
    cutter: Option<Cutter>,
    /// None after the last chunk, or after a failure.
    course: Option<C>,
    /// Chunks that wait to be sent.
    made: VecDeque<SecretBytes>,
    stopping: BoxFuture<'static, ()>,
    touched: Touched,
    _admitted: Admitted,
}

impl Service {
    /// Reads the first piece, and authorizes the stream.
    pub async fn open_chunks<A, P>(
        self: &Arc<Self>,
        ctx: &RequestContext,
        mut pieces: P,
    ) -> Result<Chunks<A::Course, P>, Error>
    where
        A: StreamStart,
        P: Stream<Item = Result<Piece<A>, Error>> + Send + Unpin + 'static,
    {
        let first =
            runtime::timeout(self.config.request_wait, pieces.next()).await.map_err(|_| UnavailableReason::Deadline)?;
        let Some(Piece::Start(req)) = first.transpose()? else { return Err(NOT_STARTED) };
        ctx.is_about(Keys::one(req.name()));
        self.answered(ctx.operation())?;
        let caller = ctx.caller()?;
        let admitted = self.streams.try_enter(*caller.key_hash())?;
        for _ in 0..ATTEMPTS_MAX {
            let read = ReadOptions { min_revision: req.min_revision(), allow_stale_ms: 0 };
            let reading = ctx.reading(read).await?;
            let course = req.begin(&CallerAccess::new(self, caller, &reading))?;
            if self.within(reading.age_limit()) {
                ctx.rests_on(&reading);
                return Ok(self.chunks((caller.clone(), req.name().clone()), course, &reading, pieces, admitted));
            }
        }
        Err(UnavailableReason::Overloaded.into())
    }

    fn chunks<C: ChunkCourse, P>(
        self: &Arc<Self>,
        (caller, name): (Caller, KeyName),
        course: C,
        reading: &Reading,
        pieces: P,
        admitted: Admitted,
    ) -> Chunks<C, P> {
        let ctx = self.chunk_stream_ctx(&caller, C::CHUNK);
        ctx.is_about(Keys::one(&name));
        let mut stopping = self.stopping.subscribe();
        let stopped = async move { stopping.until(|stops| stops.then_some(())).await };
        Chunks {
            service: self.clone(),
            caller,
            name,
            header: *course.header(),
            revision: reading.sequence(),
            ctx: Some(ctx),
            pieces,
            cutter: Some(Cutter::new(C::CHUNK_BYTES)),
            course: Some(course),
            made: VecDeque::new(),
            // The stream also ends if the service is dropped.
            stopping: Box::pin(stopped.map(drop)),
            touched: Touched::now(),
            _admitted: admitted,
        }
    }
}

const NOT_STARTED: Error =
    Error::InvalidRequest(InvalidRequest::BadRequest("the start of the stream in its first frame, and only there"));

impl<C, P> Chunks<C, P> {
    /// The stream's header, which precedes the chunks.
    pub fn header(&self) -> &StreamHeader {
        &self.header
    }

    /// The revision at which the stream was opened.
    pub fn revision(&self) -> u64 {
        self.revision
    }
}

impl<C, P, A> Chunks<C, P>
where
    C: ChunkCourse + 'static,
    P: Stream<Item = Result<Piece<A>, Error>> + Send + Unpin + 'static,
    A: StreamStart,
{
    /// The finished chunks; an error ends the stream. A decrypted text is complete only if the stream ends without an error.
    pub fn answers(self) -> impl Stream<Item = Result<SecretBytes, Error>> + Send + 'static {
        let touched = self.touched.clone();
        let answers = stream::unfold(Some(self), |chunks| async move {
            let mut chunks = chunks?;
            match chunks.next().await {
                Ok(Some(chunk)) => Some((Ok(chunk), Some(chunks))),
                Ok(None) => None,
                Err(why) => Some((Err(chunks.end(why).await), None)),
            }
        });
        Watched::new(answers, touched, Duration::from_millis(STREAM_IDLE_MS_MAX), UnavailableReason::Deadline.into())
    }

    async fn next(&mut self) -> Result<Option<SecretBytes>, Error> {
        if self.made.is_empty() {
            let Some(course) = self.course.take() else { return Ok(None) };
            let (chunks, last) = self.gather().await?;
            let key = self.judged().await?;
            let (made, course) = key_cache::work(&key, course, &chunks, last.as_ref())?;
            (self.made, self.course) = (made.into(), course);
        }
        let Some(chunk) = self.made.pop_front() else { return Ok(None) };
        self.hand_over(chunk).await.map(Some)
    }

    /// Waits for a whole chunk or the end of the input, and adds more chunks that have arrived already, up to the limit.
    async fn gather(&mut self) -> Result<(Vec<SecretBytes>, Option<SecretBytes>), Error> {
        let mut chunks = Vec::new();
        while chunks.len() < CHUNKS_AT_ONCE {
            let piece = match chunks.is_empty() {
                true => self.piece().await?,
                false => match self.piece().now_or_never() {
                    Some(piece) => piece?,
                    None => break,
                },
            };
            match (piece, &mut self.cutter) {
                (Some(piece), Some(cutter)) => chunks.extend(cutter.feed(&piece)),
                (None, cutter) => return Ok((chunks, cutter.take().map(Cutter::rest))),
                (Some(_), None) => return Err(InternalError("a stream went on behind its end").into()),
            }
        }
        Ok((chunks, None))
    }

    /// The next piece; none at the end of the input.
    async fn piece(&mut self) -> Result<Option<SecretBytes>, Error> {
        let piece = match select(&mut self.stopping, self.pieces.next()).await {
            Either::Left(((), _)) => return Err(UnavailableReason::Stopping.into()),
            Either::Right((piece, _)) => piece.transpose()?,
        };
        self.touched.touch();
        match piece {
            None => Ok(None),
            Some(Piece::Bytes(bytes)) => Ok(Some(bytes)),
            Some(Piece::Start(_)) => Err(NOT_STARTED),
        }
    }

    /// Checks the caller's rights and the key's state with a new read view.
    async fn judged(&mut self) -> Result<Arc<StreamKey>, Error> {
        self.ctx().known()?;
        self.service.answered(C::CHUNK)?;
        let reading = self.service.reading(ReadOptions::default()).await?;
        let key = {
            let access = CallerAccess::new(&self.service, &self.caller, &reading);
            let permit = access.permit::<C::Leave>(self.name.clone())?;
            key_cache::stream_key(access.key_access()?, permit, &self.header).map(Arc::new)?
        };
        self.ctx().rests_on(&reading);
        Ok(key)
    }

    /// Returns a chunk if the newest read view is fresh enough; otherwise checks rights and key again first. Writes the
    /// audit record before the last chunk.
    async fn hand_over(&mut self, chunk: SecretBytes) -> Result<SecretBytes, Error> {
        for _ in 0..ATTEMPTS_MAX {
            if self.ctx().still_stands() {
                self.ctx().chunk_came_through();
                return self.closed_with(chunk).await;
            }
            self.judged().await?;
        }
        Err(UnavailableReason::Overloaded.into())
    }

    async fn closed_with(&mut self, chunk: SecretBytes) -> Result<SecretBytes, Error> {
        if self.course.is_some() || !self.made.is_empty() {
            return Ok(chunk);
        }
        let ctx = self.ctx.take().expect("a stream ends once");
        ctx.close(Ok(chunk)).await.into_inner()
    }

    /// Writes the audit record with the error, if there is none yet.
    async fn end(&mut self, why: Error) -> Error {
        let Some(ctx) = self.ctx.take() else { return why };
        // Otherwise an old read view would replace the real error with `Overloaded`.
        ctx.rests_on_nothing();
        let closed: Result<(), Error> = ctx.close(Err(why.clone())).await.into_inner();
        closed.err().unwrap_or(why)
    }

    fn ctx(&self) -> &RequestContext {
        self.ctx.as_ref().expect("open until the last chunk, or a failure")
    }
}
