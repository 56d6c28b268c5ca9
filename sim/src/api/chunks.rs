//! The API for chunk streams. It feeds the caller's pieces into the service, and timestamps each chunk when the node
//! sends it.

use super::{handed, paged};
use crate::history::Moment;
use crate::invariants::Invariant;
use crate::papers::Guest;
use crate::test_cluster::{Life, TestCluster};
use claviger_core::audit::OutcomeWord;
use claviger_core::ciphertext::StreamHeader;
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::policy::Operation;
use claviger_core::secret::SecretBytes;
use claviger_server::service::{ChunkCourse, Chunks, DecryptStreamRequest, EncryptStreamRequest, Piece, StreamStart};
use futures_util::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::task::JoinHandle;

/// The first message of a chunk stream.
pub enum ChunkRequest {
    /// Starts an encryption.
    Seal(EncryptStreamRequest),
    /// Starts a decryption.
    Open(DecryptStreamRequest),
}

/// The caller's end of an open chunk stream.
pub struct ChunkLine {
    /// Sends input to the node. Dropping it half-closes the stream.
    pub pieces: UnboundedSender<Vec<u8>>,
    /// Receives the node's output.
    pub heard: UnboundedReceiver<Heard>,
    /// The task that serves the stream on the node.
    pub serving: JoinHandle<()>,
}

impl ChunkLine {
    /// Breaks the connection. The node drops the work in progress.
    pub fn break_off(&self) {
        self.serving.abort();
    }
}

/// A message from the node on a chunk stream.
pub enum Heard {
    /// The node accepted the stream.
    Begun {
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
        received: Moment,
        /// When the node sent the chunk.
        handed: Moment,
    },
    /// The stream ended. It is complete if there is no error.
    End {
        /// When the node received its last input.
        received: Moment,
        /// When the node reported the end.
        handed: Moment,
        /// Why the stream failed, if it did.
        why: Option<Error>,
    },
}

/// The input that a node has received on a stream: running byte totals with their times, and the number of the next
/// audit record when the last piece arrived.
struct Intake {
    taken: Vec<(usize, Moment)>,
    next_audit_record: u64,
}

impl Intake {
    /// When the total reached `bytes`. If it never did, when the last piece arrived.
    fn had(&self, bytes: usize) -> Moment {
        let last = self.taken.last().expect("there is an initial entry");
        self.taken.iter().find(|(sum, _)| *sum >= bytes).unwrap_or(last).1
    }

    /// When the last piece arrived, and the number of the next audit record at that time.
    fn newest(&self) -> (Moment, u64) {
        (self.had(usize::MAX), self.next_audit_record)
    }
}

/// The cluster, the process that serves a stream, and the caller.
pub(super) type Host = (Arc<TestCluster>, Life, Guest);
/// The node's ends of the two channels of a stream.
pub(super) type Ends = (UnboundedReceiver<Vec<u8>>, UnboundedSender<Heard>);

/// Serves one stream on a node until it ends or the caller disconnects.
pub(super) async fn serve<L>(host: Host, req: ChunkRequest, ends: Ends, look: L)
where
    L: Fn(&Life, &StreamHeader) + Send,
{
    match req {
        ChunkRequest::Seal(req) => pass(host, (Operation::EncryptStream, req), ends, look).await,
        // A decryption creates no header, so there is none to report.
        ChunkRequest::Open(req) => pass(host, (Operation::DecryptStream, req), ends, |_, _| ()).await,
    }
}

async fn pass<A: StreamStart, L>(host: Host, (operation, req): (Operation, A), ends: Ends, look: L)
where
    L: Fn(&Life, &StreamHeader) + Send,
{
    let (cluster, life, _) = &host;
    let begun = (0, cluster.trace.moment());
    let intake = Arc::new(Mutex::new(Intake { taken: vec![begun], next_audit_record: life.node.next_audit_record() }));
    let (frames, heard) = ends;
    let pieces = pieces((cluster.clone(), life.clone()), req, frames, intake.clone());
    let chunks = match open(&host, operation, pieces).await {
        Ok(chunks) => chunks,
        Err(why) => {
            let (received, handed) = (begun.1, cluster.trace.moment());
            // The send fails if the caller has disconnected.
            heard.send(Heard::End { received, handed, why: Some(why) }).ok();
            return;
        }
    };
    look(life, chunks.header());
    let (header, revision) = (Box::new(*chunks.header()), chunks.revision());
    heard.send(Heard::Begun { header, revision }).ok();
    hand_over::<A>(&host, chunks, &intake, &heard).await;
}

async fn open<A: StreamStart>(
    (cluster, life, guest): &Host,
    operation: Operation,
    pieces: Pieces<A>,
) -> Result<Chunks<A::Course, Pieces<A>>, Error> {
    let (next, service) = (life.node.next_audit_record(), life.node.service());
    let ctx = service.ctx(Some(&guest.der), operation);
    let answer = match ctx.known() {
        Ok(ctx) => service.open_chunks(ctx, pieces).await,
        Err(why) => Err(why),
    };
    paged(cluster, life, guest, (operation, next), ctx.close(answer).await)
}

type Pieces<A> = Pin<Box<dyn Stream<Item = Result<Piece<A>, Error>> + Send>>;

/// Turns the caller's input into a stream, and records when the node reads each piece.
fn pieces<A: StreamStart>(
    (cluster, life): (Arc<TestCluster>, Life),
    req: A,
    frames: UnboundedReceiver<Vec<u8>>,
    intake: Arc<Mutex<Intake>>,
) -> Pieces<A> {
    let rest = stream::unfold(frames, move |mut frames| {
        let (cluster, life, intake) = (cluster.clone(), life.clone(), intake.clone());
        async move {
            let piece = frames.recv().await;
            let mut intake = intake.lock();
            let sum = intake.taken.last().map_or(0, |(sum, _)| *sum) + piece.as_ref().map_or(0, Vec::len);
            intake.taken.push((sum, cluster.trace.moment()));
            intake.next_audit_record = life.node.next_audit_record();
            Some((Ok(Piece::Bytes(SecretBytes::take(piece?))), frames))
        }
    });
    Box::pin(stream::once(std::future::ready(Ok(Piece::Start(req)))).chain(rest))
}

async fn hand_over<A: StreamStart>(
    host: &Host,
    chunks: Chunks<A::Course, Pieces<A>>,
    intake: &Mutex<Intake>,
    heard: &UnboundedSender<Heard>,
) {
    let (cluster, mut answers, mut count) = (&host.0, Box::pin(chunks.answers()), 0);
    let mut why = None;
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(bytes) => {
                count += 1;
                let received = intake.lock().had(count * <A::Course>::CHUNK_BYTES);
                let bytes = bytes.expose().to_vec();
                heard.send(Heard::Chunk { bytes, received, handed: cluster.trace.moment() }).ok();
            }
            Err(failure) => why = Some(failure),
        }
    }
    let (received, next) = intake.lock().newest();
    written_down(host, <A::Course>::CHUNK, (count as u64, next), &why);
    heard.send(Heard::End { received, handed: cluster.trace.moment(), why }).ok();
}

/// Checks the audit records of a finished stream: they count its chunks, and a failure has a record of its own. If the
/// node was sealed or the response grew too old, the caller's error differs from the record, so it is not compared.
fn written_down((cluster, life, guest): &Host, chunk: Operation, (count, next): (u64, u64), why: &Option<Error>) {
    if let Some(Error::Internal(cause)) = why {
        cluster
            .board
            .broke(Invariant::Sound, format!("node {} ends a chunk stream with an internal error: {cause}", life.id));
    }
    if matches!(why, Some(Error::Unavailable(UnavailableReason::AuditLogFull))) {
        return;
    }
    let pages = life.node.audit_records_from(next);
    if count > 0 {
        cluster.audit.items_answered(&handed(cluster, life, guest, chunk, OutcomeWord::Ok), count, &pages);
    }
    let overtaken = matches!(why, Some(Error::Unavailable(UnavailableReason::Overloaded | UnavailableReason::Sealed)));
    if let (Some(why), false) = (why, overtaken) {
        let outcome = OutcomeWord::of(&Err::<(), _>(why.clone()));
        cluster.audit.answered(&handed(cluster, life, guest, chunk, outcome), &pages);
    }
}
