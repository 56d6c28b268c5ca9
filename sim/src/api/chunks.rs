//! The API for chunk streams. It feeds the caller's pieces into the service, and timestamps each chunk when the node
//! sends it.

use super::{build_audited_response, check_response_audited};
use crate::cluster::{SimCluster, SimProcess};
use crate::credentials::SimPrincipal;
use crate::history::Timestamp;
use crate::invariants::Invariant;
use claviger_core::audit::OutcomeCode;
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::keys::ciphertext::StreamHeader;
use claviger_core::policy::Operation;
use claviger_core::secret::SecretBytes;
use claviger_server::service::{
    ChunkProcessor, ChunkStream, DecryptStreamRequest, EncryptStreamRequest, StreamInput, StreamStart,
};
use futures_util::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::task::JoinHandle;

/// The first message of a chunk stream.
pub enum ChunkStreamRequest {
    /// Starts an encryption.
    Encrypt(EncryptStreamRequest),
    /// Starts a decryption.
    Decrypt(DecryptStreamRequest),
}

/// The caller's end of an open chunk stream.
pub struct ChunkConnection {
    /// Sends input to the node. Dropping it half-closes the stream.
    pub pieces: UnboundedSender<Vec<u8>>,
    /// Receives the node's output.
    pub events: UnboundedReceiver<ChunkEvent>,
    /// The task that serves the stream on the node.
    pub server_task: JoinHandle<()>,
}

impl ChunkConnection {
    /// Breaks the connection. The node drops the work in progress.
    pub fn disconnect(&self) {
        self.server_task.abort();
    }
}

/// A message from the node on a chunk stream.
pub enum ChunkEvent {
    /// The node accepted the stream.
    Started {
        /// The header that precedes the chunks.
        header: Box<StreamHeader>,
        /// The revision at which the stream was authorized.
        revision: u64,
    },
    /// A chunk.
    Chunk {
        /// The ciphertext or plaintext.
        bytes: Vec<u8>,
        /// When the node had received all input for this chunk.
        received: Timestamp,
        /// When the node sent the chunk.
        responded: Timestamp,
    },
    /// The stream ended. It is complete if there is no error.
    End {
        /// When the node received its last input.
        received: Timestamp,
        /// When the node reported the end.
        responded: Timestamp,
        /// Why the stream failed, if it did.
        error: Option<Error>,
    },
}

/// The input that a node has received on a stream: running byte totals with their times, and the number of the next
/// audit record when the last piece arrived.
struct InputProgress {
    totals: Vec<(usize, Timestamp)>,
    next_audit_record: u64,
}

impl InputProgress {
    /// When the total reached `bytes`. If it never did, when the last piece arrived.
    fn time_total_reached(&self, bytes: usize) -> Timestamp {
        let last = self.totals.last().expect("there is an initial entry");
        self.totals.iter().find(|(sum, _)| *sum >= bytes).unwrap_or(last).1
    }

    /// When the last piece arrived, and the number of the next audit record at that time.
    fn last_arrival_and_next_audit_record(&self) -> (Timestamp, u64) {
        (self.time_total_reached(usize::MAX), self.next_audit_record)
    }
}

/// The cluster, the process that serves a stream, and the caller.
pub(super) type ChunkStreamContext = (Arc<SimCluster>, SimProcess, SimPrincipal);
/// The node's ends of the two channels of a stream.
pub(super) type ChunkChannels = (UnboundedReceiver<Vec<u8>>, UnboundedSender<ChunkEvent>);

/// Serves one stream on a node until it ends or the caller disconnects.
pub(super) async fn serve_chunk_stream<L>(
    stream_context: ChunkStreamContext,
    request: ChunkStreamRequest,
    channels: ChunkChannels,
    on_header: L,
) where
    L: Fn(&SimProcess, &StreamHeader) + Send,
{
    match request {
        ChunkStreamRequest::Encrypt(request) => {
            open_stream_and_send_chunks(stream_context, (Operation::EncryptStream, request), channels, on_header).await
        }
        // A decryption creates no header, so there is none to report.
        ChunkStreamRequest::Decrypt(request) => {
            open_stream_and_send_chunks(stream_context, (Operation::DecryptStream, request), channels, |_, _| ()).await
        }
    }
}

async fn open_stream_and_send_chunks<A: StreamStart, L>(
    stream_context: ChunkStreamContext,
    (operation, request): (Operation, A),
    channels: ChunkChannels,
    on_header: L,
) where
    L: Fn(&SimProcess, &StreamHeader) + Send,
{
    let (cluster, process, _) = &stream_context;
    let start = (0, cluster.trace.next_unique_timestamp());
    let progress = Arc::new(Mutex::new(InputProgress {
        totals: vec![start],
        next_audit_record: process.node.next_audit_record_number(),
    }));
    let (frames, events) = channels;
    let pieces = input_stream_recording_arrivals((cluster.clone(), process.clone()), request, frames, progress.clone());
    let chunks = match open_stream_and_check_audit(&stream_context, operation, pieces).await {
        Ok(chunks) => chunks,
        Err(error) => {
            let (received, responded) = (start.1, cluster.trace.next_unique_timestamp());
            // The send fails if the caller has disconnected.
            events.send(ChunkEvent::End { received, responded, error: Some(error) }).ok();
            return;
        }
    };
    on_header(process, chunks.header());
    events.send(ChunkEvent::Started { header: Box::new(*chunks.header()), revision: chunks.revision().0 }).ok();
    send_output_chunks_and_end::<A>(&stream_context, chunks, &progress, &events).await;
}

async fn open_stream_and_check_audit<A: StreamStart>(
    (cluster, process, principal): &ChunkStreamContext,
    operation: Operation,
    pieces: PieceStream<A>,
) -> Result<ChunkStream<A::Processor, PieceStream<A>>, Error> {
    let (first_record, service) = (process.node.next_audit_record_number(), process.node.service());
    let ctx = principal.begin_request(service, operation).await?;
    let answer = match ctx.authenticated() {
        Ok(ctx) => service.open_chunk_stream(ctx, pieces).await,
        Err(error) => Err(error),
    };
    check_response_audited(cluster, process, principal, (operation, first_record), ctx.audit_answer(answer).await)
}

type PieceStream<A> = Pin<Box<dyn Stream<Item = Result<StreamInput<A>, Error>> + Send>>;

/// Turns the caller's input into a stream, and records when the node reads each piece.
fn input_stream_recording_arrivals<A: StreamStart>(
    (cluster, process): (Arc<SimCluster>, SimProcess),
    request: A,
    frames: UnboundedReceiver<Vec<u8>>,
    progress: Arc<Mutex<InputProgress>>,
) -> PieceStream<A> {
    let rest = stream::unfold(frames, move |mut frames| {
        let (cluster, process, progress) = (cluster.clone(), process.clone(), progress.clone());
        async move {
            let piece = frames.recv().await;
            let mut progress = progress.lock();
            let sum = progress.totals.last().map_or(0, |(sum, _)| *sum) + piece.as_ref().map_or(0, Vec::len);
            progress.totals.push((sum, cluster.trace.next_unique_timestamp()));
            progress.next_audit_record = process.node.next_audit_record_number();
            Some((Ok(StreamInput::Bytes(SecretBytes::from_vec(piece?))), frames))
        }
    });
    Box::pin(stream::once(std::future::ready(Ok(StreamInput::Start(request)))).chain(rest))
}

async fn send_output_chunks_and_end<A: StreamStart>(
    stream_context: &ChunkStreamContext,
    chunks: ChunkStream<A::Processor, PieceStream<A>>,
    progress: &Mutex<InputProgress>,
    events: &UnboundedSender<ChunkEvent>,
) {
    let (cluster, mut answers, mut count) = (&stream_context.0, Box::pin(chunks.into_output_stream()), 0);
    let mut error = None;
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(bytes) => {
                count += 1;
                let received = progress.lock().time_total_reached(count * <A::Processor>::CHUNK_BYTES);
                let bytes = bytes.expose().to_vec();
                events
                    .send(ChunkEvent::Chunk { bytes, received, responded: cluster.trace.next_unique_timestamp() })
                    .ok();
            }
            Err(failure) => error = Some(failure),
        }
    }
    let (received, first_record) = progress.lock().last_arrival_and_next_audit_record();
    check_stream_audited(stream_context, <A::Processor>::CHUNK_OPERATION, (count as u64, first_record), &error);
    events.send(ChunkEvent::End { received, responded: cluster.trace.next_unique_timestamp(), error }).ok();
}

/// Checks the audit records of a finished stream: they count its chunks, and a failure has a record of its own. If the
/// node was sealed or the response grew too old, the caller's error differs from the record, so it is not compared.
fn check_stream_audited(
    (cluster, process, principal): &ChunkStreamContext,
    chunk: Operation,
    (count, first_record): (u64, u64),
    error: &Option<Error>,
) {
    if let Some(Error::Internal(cause)) = error {
        cluster.violations.report(
            Invariant::NoNodeFailure,
            format!("node {} ends a chunk stream with an internal error: {cause}", process.id),
        );
    }
    if matches!(error, Some(Error::Unavailable(UnavailableReason::AuditLogFull))) {
        return;
    }
    let records = process.node.audit_records_from(first_record);
    if count > 0 {
        cluster.audit.check_records_cover_response_items(
            &build_audited_response(cluster, process, principal, chunk, OutcomeCode::Ok),
            count,
            &records,
        );
    }
    let is_withheld =
        matches!(error, Some(Error::Unavailable(UnavailableReason::Overloaded | UnavailableReason::Sealed)));
    if let (Some(error), false) = (error, is_withheld) {
        let outcome = OutcomeCode::from_result(&Err::<(), _>(error.clone()));
        cluster.audit.check_response_has_own_record(
            &build_audited_response(cluster, process, principal, chunk, outcome),
            &records,
        );
    }
}
