//! One `Pipeline` stream that the calls of a client share while many are in flight.
//!
//! A call that uses a key goes on this stream if [`STREAM_CALLS_MIN`] or more such calls are in flight in its client.
//! If the stream is not open, it is opened in the background, and no call waits for that. A call is sent again as a unary
//! call if the stream's node stops responding, if a third of the deadline has passed, or if another node may answer it.
//! So no call fails because of the stream, and a node that does not know `Pipeline` gets only unary calls.

use crate::call::Client;
use crate::error::{AttemptFailure, Error};
use crate::pipeline_halves::{PipelineHalves, open_pipeline};
use crate::token_file::BearerToken;
use claviger_proto::rpc::{self, Rpc};
use claviger_proto::v1::{self, pipeline_request::Ask, pipeline_response::Outcome};
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};
use tonic::Streaming;

/// Calls share a stream once this many are in flight in one client. With fewer calls, a stream is no faster than unary calls.
const STREAM_CALLS_MIN: usize = 8;
/// Maximum number of concurrent calls on the stream, which is as many as a node accepts from one stream. Further calls wait.
const STREAM_CALLS_MAX: usize = 256;
/// The reason that a node gives for an invalid request.
const BAD_REQUEST: &str = "bad_request";
/// Pause before a stream that ended or could not be opened is opened again, in milliseconds.
const PAUSE_MS: u64 = 1_000;
/// The pause after a node has refused the stream, for example because it does not know `Pipeline`. In milliseconds.
const REFUSED_PAUSE_MS: u64 = 60_000;

/// An RPC that uses a key, and can go on a stream.
pub(crate) trait PipelinedRpc: Rpc {
    fn into_frame(request: Self::Request) -> Ask;
    /// Extracts this RPC's response. Returns None if the outcome belongs to another kind of request.
    fn from_outcome(outcome: Outcome) -> Option<Self::Response>;
}

/// The shared stream of one client and its clones.
pub(crate) struct SharedStream {
    in_flight: AtomicUsize,
    state: Mutex<SharedStreamState>,
}

enum SharedStreamState {
    /// Do not open the stream before this time: it was just closed, or is being opened.
    ClosedUntil(Instant),
    Open(Arc<OpenSharedStream>),
}

/// The callers' side of an open stream. The sending half closes when the last caller drops it.
struct OpenSharedStream {
    /// The index of the node at the other end of the stream.
    index: usize,
    /// The token with which the stream was opened.
    token: Option<BearerToken>,
    frames: mpsc::Sender<v1::PipelineRequest>,
    waiting: Arc<PendingCalls>,
}

/// The calls that wait for an answer.
struct PendingCalls {
    capacity: Semaphore,
    calls: Mutex<PendingCallTable>,
    /// True if the node was cut off at its last answer.
    is_cut_off: AtomicBool,
}

#[derive(Default)]
struct PendingCallTable {
    next: u64,
    ended: bool,
    by_id: HashMap<u64, oneshot::Sender<Outcome>>,
}

/// A call's entry in the table of pending calls. Dropping the guard removes the entry, even if the caller cancels the call.
struct PendingCallGuard<'a> {
    waiting: &'a PendingCalls,
    id: u64,
}

/// Reads the answers from the stream. When the reader is dropped for any reason, all pending calls stop waiting.
struct ResponseReader(Arc<PendingCalls>);

/// Counts one call in flight until it is dropped.
struct InFlightGuard<'a>(&'a SharedStream);

impl Client {
    /// Makes a call that uses a key. It goes on the shared stream if many calls are in flight. It is sent as a unary call otherwise, or
    /// if the stream gives no final answer.
    pub(crate) async fn call_pipelined_or_unary<R: PipelinedRpc>(
        &self,
        _: R,
        request: R::Request,
    ) -> Result<R::Response, Error> {
        let ends = Instant::now() + self.deadline();
        let (_in_flight, many) = self.shared_stream().count_call_and_check_if_many();
        if many
            && !self.is_pinned_to_node()
            && let Some(answer) = self.try_shared_stream::<R>(&request).await
        {
            return answer;
        }

        self.call_unchanged::<R>(ends.saturating_duration_since(Instant::now()), R::RETRY, request).await
    }

    /// Returns the answer from the shared stream, or None if the answer is not final.
    async fn try_shared_stream<R: PipelinedRpc>(&self, request: &R::Request) -> Option<Result<R::Response, Error>> {
        let open_stream = self.stream_if_open_else_schedule_reopen()?;
        let sent = Instant::now();
        let mut request = request.clone();
        self.add_seen_revision::<R>(&mut request);

        let answer = match self.send_and_wait_unless_node_is_silent(&open_stream, R::into_frame(request), sent).await {
            Some(Outcome::Error(item)) => match AttemptFailure::from_item_error(&item) {
                // This node may have refused the request only because it never reached the required revision. Retry as a unary call to
                // find out.
                AttemptFailure::Final(Error::Refused { reason, .. }) if reason == BAD_REQUEST => return None,
                // Retry as a unary call, because the token file may now hold a newer token than the stream uses.
                AttemptFailure::Final(Error::Denied { .. }) if open_stream.token.is_some() => return None,
                AttemptFailure::Final(error) => Some(Err(error)),
                AttemptFailure::Fallback(_) | AttemptFailure::Retryable { .. } => None,
            },
            Some(outcome) => R::from_outcome(outcome).map(Ok),
            None => None,
        };

        match &answer {
            Some(Ok(answer)) => {
                self.node_channel(open_stream.index).record_answer_latency(sent);
                self.observe_revision(R::revision(answer));
                if open_stream.waiting.is_cut_off.load(Ordering::Relaxed) {
                    self.look_for_current_node();
                } else {
                    self.floor().record_read_at_current_node();
                }
            }
            Some(Err(_)) => {}
            None => self.shared_stream().stop_using(&open_stream),
        }
        answer
    }

    /// Returns None if the stream has ended, if a third of the deadline has passed, or if the node is silent and another node can be
    /// asked.
    async fn send_and_wait_unless_node_is_silent(
        &self,
        stream: &OpenSharedStream,
        request: Ask,
        sent: Instant,
    ) -> Option<Outcome> {
        let ends = sent + self.deadline() / 3;
        let mut outcome = std::pin::pin!(stream.send_and_wait(request));

        loop {
            let has_others = self.node_indexes().len() > 1;
            let until =
                if has_others { ends.min(self.node_channel(stream.index).counts_as_silent_at(sent)) } else { ends };
            if until <= Instant::now() {
                self.prefer_next_node(stream.index);
                return None;
            }
            if let Ok(outcome) = timeout_at(until, &mut outcome).await {
                return outcome;
            }
        }
    }

    /// The shared stream, if it is open. If it is closed and its pause is over, opens it in the background.
    fn stream_if_open_else_schedule_reopen(&self) -> Option<Arc<OpenSharedStream>> {
        let now = Instant::now();
        let token = self.current_token();

        let mut state = self.shared_stream().lock_state();
        match &*state {
            SharedStreamState::Open(open_stream)
                if !open_stream.waiting.has_ended()
                    && open_stream.index == self.preferred_node()
                    && open_stream.token == token =>
            {
                return Some(open_stream.clone());
            }
            SharedStreamState::Open(_) => *state = closed_for_ms(PAUSE_MS),
            SharedStreamState::ClosedUntil(then) if now < *then => {}
            SharedStreamState::ClosedUntil(_) => {
                *state = SharedStreamState::ClosedUntil(now + self.deadline() + Duration::from_millis(PAUSE_MS));
                tokio::spawn(self.clone().open_shared_stream());
            }
        }

        None
    }

    /// Opens the shared stream to the node that answered last.
    async fn open_shared_stream(self) {
        let index = self.preferred_node();
        let token = self.current_token();
        let opened =
            self.connect_and_send_once(index, self.deadline(), rpc::Pipeline::RETRY, &(), &open_pipeline).await;

        *self.shared_stream().lock_state() = match opened {
            Ok(PipelineHalves { frames, answers }) => {
                SharedStreamState::Open(OpenSharedStream::start_response_reader(index, token, frames, answers))
            }
            Err(AttemptFailure::Final(_)) => closed_for_ms(REFUSED_PAUSE_MS),
            Err(AttemptFailure::Fallback(_) | AttemptFailure::Retryable { .. }) => closed_for_ms(PAUSE_MS),
        };
    }
}

fn closed_for_ms(pause_ms: u64) -> SharedStreamState {
    SharedStreamState::ClosedUntil(Instant::now() + Duration::from_millis(pause_ms))
}

impl SharedStream {
    pub(crate) fn new() -> Self {
        SharedStream {
            in_flight: AtomicUsize::new(0),
            state: Mutex::new(SharedStreamState::ClosedUntil(Instant::now())),
        }
    }

    /// Counts one more call in flight. Also returns true if there are enough calls to share a stream.
    fn count_call_and_check_if_many(&self) -> (InFlightGuard<'_>, bool) {
        let before = self.in_flight.fetch_add(1, Ordering::Relaxed);
        (InFlightGuard(self), before + 1 >= STREAM_CALLS_MIN)
    }

    /// Stops sending new calls on this stream. Calls that were already sent on it may still be answered.
    fn stop_using(&self, left: &Arc<OpenSharedStream>) {
        let mut state = self.lock_state();
        if matches!(&*state, SharedStreamState::Open(open_stream) if Arc::ptr_eq(open_stream, left)) {
            *state = closed_for_ms(PAUSE_MS);
        }
    }

    fn lock_state(&self) -> std::sync::MutexGuard<'_, SharedStreamState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

impl OpenSharedStream {
    fn start_response_reader(
        index: usize,
        token: Option<BearerToken>,
        frames: mpsc::Sender<v1::PipelineRequest>,
        answers: Streaming<v1::PipelineResponse>,
    ) -> Arc<Self> {
        let waiting = Arc::new(PendingCalls {
            capacity: Semaphore::new(STREAM_CALLS_MAX),
            calls: Mutex::default(),
            is_cut_off: false.into(),
        });

        tokio::spawn(ResponseReader(waiting.clone()).dispatch_responses_to_callers(answers));
        Arc::new(OpenSharedStream { index, token, frames, waiting })
    }

    /// Sends the request and waits for its outcome. Returns None if the stream ends before the answer arrives.
    async fn send_and_wait(&self, request: Ask) -> Option<Outcome> {
        let _turn = self.waiting.capacity.acquire().await.ok()?;
        let (pending, answer) = self.waiting.register_call()?;
        self.frames.send(v1::PipelineRequest { id: pending.id, ask: Some(request) }).await.ok()?;
        answer.await.ok()
    }
}

impl PendingCalls {
    fn register_call(&self) -> Option<(PendingCallGuard<'_>, oneshot::Receiver<Outcome>)> {
        let mut calls = self.lock_calls();
        if calls.ended {
            return None;
        }

        let id = calls.next;
        let (sender, receiver) = oneshot::channel();
        calls.next += 1;
        calls.by_id.insert(id, sender);
        Some((PendingCallGuard { waiting: self, id }, receiver))
    }

    /// Ignores the answer if its caller has given up.
    fn complete_call(&self, id: u64, outcome: Outcome) {
        if let Some(call) = self.lock_calls().by_id.remove(&id) {
            call.send(outcome).ok();
        }
    }

    fn has_ended(&self) -> bool {
        self.lock_calls().ended
    }

    fn lock_calls(&self) -> std::sync::MutexGuard<'_, PendingCallTable> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for PendingCallGuard<'_> {
    fn drop(&mut self) {
        self.waiting.lock_calls().by_id.remove(&self.id);
    }
}

impl ResponseReader {
    async fn dispatch_responses_to_callers(self, mut answers: Streaming<v1::PipelineResponse>) {
        // An answer that this release cannot read ends the stream too.
        while let Ok(Some(v1::PipelineResponse { id, outcome: Some(outcome), cut_off })) = answers.message().await {
            self.0.is_cut_off.store(cut_off, Ordering::Relaxed);
            self.0.complete_call(id, outcome);
        }
    }
}

impl Drop for ResponseReader {
    fn drop(&mut self) {
        let mut calls = self.0.lock_calls();
        calls.ended = true;
        calls.by_id.clear();
        drop(calls);
        self.0.capacity.close();
    }
}

/// Defines how each request is put on a stream, and how its answer is taken from the stream.
macro_rules! items {
    ($($word:ident),+) => {
        $(impl PipelinedRpc for rpc::$word {
            fn into_frame(request: Self::Request) -> Ask {
                Ask::$word(request)
            }
            fn from_outcome(outcome: Outcome) -> Option<Self::Response> {
                match outcome {
                    Outcome::$word(answer) => Some(answer),
                    _ => None, // the enum is generated
                }
            }
        })+
    };
}

items!(Encrypt, Decrypt, ReEncrypt);
