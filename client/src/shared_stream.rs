//! One `Pipeline` stream that the calls of a client share while many are under way.
//!
//! A call that uses a key goes on this stream if [`STREAM_CALLS_MIN`] or more such calls are under way in its client.
//! If the stream is not open, it is opened in the background, and no call waits for that. A call is sent as a call of its
//! own if the stream's node falls silent, if it has no answer after a third of its time, or if another node may answer
//! it. So no call fails because of the stream, and a node that does not know `Pipeline` simply gets single
//! calls.

use crate::call::{Client, Repeat};
use crate::dated::Dated;
use crate::error::{Attempt, Error};
use crate::pipeline::{Ends, open};
use claviger_proto::v1::{self, pipeline_request::Ask, pipeline_response::Outcome};
use std::collections::HashMap;
use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};
use tonic::{Request, Response, Status, Streaming, transport::Channel};

/// Calls share a stream once this many are under way in one client. With fewer, a stream saves nothing.
const STREAM_CALLS_MIN: usize = 8;
/// Most calls on the stream at once, as many as a node accepts from one stream. Others wait.
const STREAM_CALLS_MAX: usize = 256;
/// The reason that a node gives for an invalid request.
const BAD_REQUEST: &str = "bad_request";
/// Pause before a stream that ended or could not be opened is opened again, in milliseconds.
const PAUSE_MS: u64 = 1_000;
/// The same after a node has refused it, as one does that does not know `Pipeline`.
const REFUSED_PAUSE_MS: u64 = 60_000;

/// A request that uses a key, and can go on a stream.
pub(crate) trait Item: Clone {
    type Answer: Dated;
    fn framed(self) -> Ask;
    /// None if the outcome belongs to another kind of request.
    fn unframed(outcome: Outcome) -> Option<Self::Answer>;
}

/// The shared stream of one client and its clones.
pub(crate) struct SharedStream {
    under_way: AtomicUsize,
    state: Mutex<State>,
}

enum State {
    /// Not to be opened before this time: it was just closed, or is being opened.
    ClosedUntil(Instant),
    Open(Arc<OpenStream>),
}

/// The callers' side of an open stream. The sending half closes when the last caller drops it.
struct OpenStream {
    /// The index of its node.
    index: usize,
    frames: mpsc::Sender<v1::PipelineRequest>,
    waiting: Arc<Waiting>,
}

/// The calls that wait for an answer.
struct Waiting {
    places: Semaphore,
    calls: Mutex<Calls>,
}

#[derive(Default)]
struct Calls {
    next: u64,
    ended: bool,
    by_id: HashMap<u64, oneshot::Sender<Outcome>>,
}

/// A call's entry among those that wait. Dropping it removes the entry, also when a caller gives up.
struct QueuePosition<'a> {
    waiting: &'a Waiting,
    id: u64,
}

/// Reads the answers. Dropping it ends all waiting, whatever the cause.
struct Listening(Arc<Waiting>);

/// Counts one call under way until it is dropped.
struct UnderWay<'a>(&'a SharedStream);

impl Client {
    /// Makes a call that uses a key: on the shared stream if there are many. Otherwise, or if that gives no final
    /// answer, with `send`.
    pub(crate) async fn use_key<I, Send, Sent>(&self, ask: I, send: Send) -> Result<I::Answer, Error>
    where
        I: Item,
        Send: Fn(Channel, Request<I>) -> Sent,
        Sent: Future<Output = Result<Response<I::Answer>, Status>>,
    {
        let ends = Instant::now() + self.deadline();
        let (_under_way, many) = self.shared_stream().enter();
        if many
            && !self.is_of_one_node()
            && let Some(answer) = self.on_shared_stream(&ask).await
        {
            return answer;
        }
        self.call_for(ends.saturating_duration_since(Instant::now()), Repeat::Always, ask, send).await
    }

    /// The answer from the shared stream. None if it is not final.
    async fn on_shared_stream<I: Item>(&self, ask: &I) -> Option<Result<I::Answer, Error>> {
        let open_stream = self.open_stream()?;
        let sent = Instant::now();
        let answer = match self.ask_until_silent(&open_stream, ask.clone().framed(), sent).await {
            Some(Outcome::Error(item)) => match Attempt::of_item(&item) {
                // This node may never have had a revision that the client has seen. A call of its own finds that out.
                Attempt::Final(Error::Refused { reason, .. }) if reason == BAD_REQUEST => return None,
                Attempt::Final(error) => Some(Err(error)),
                Attempt::Behind(_) | Attempt::Elsewhere { .. } => None,
            },
            Some(outcome) => I::unframed(outcome).map(Ok),
            None => None,
        };
        match &answer {
            Some(Ok(answer)) => {
                self.line(open_stream.index).record_answer(sent);
                self.saw(answer.revision());
            }
            Some(Err(_)) => {}
            None => self.shared_stream().leave(&open_stream),
        }
        answer
    }

    /// None if the stream has ended, if a third of the deadline has passed, or if its node is silent and there is another one.
    async fn ask_until_silent(&self, stream: &OpenStream, ask: Ask, sent: Instant) -> Option<Outcome> {
        let ends = sent + self.deadline() / 3;
        let mut outcome = std::pin::pin!(stream.ask(ask));
        loop {
            let has_others = self.indexes().len() > 1;
            let until = if has_others { ends.min(self.line(stream.index).silent_at(sent)) } else { ends };
            if until <= Instant::now() {
                self.pass_over(stream.index);
                return None;
            }
            if let Ok(outcome) = timeout_at(until, &mut outcome).await {
                return outcome;
            }
        }
    }

    /// The shared stream, if it is open. If it is closed and its pause is over, opens it in the background.
    fn open_stream(&self) -> Option<Arc<OpenStream>> {
        let now = Instant::now();
        let mut state = self.shared_stream().state();
        match &*state {
            State::Open(open_stream) if !open_stream.waiting.has_ended() && open_stream.index == self.preferred() => {
                return Some(open_stream.clone());
            }
            State::Open(_) => *state = closed_for(PAUSE_MS),
            State::ClosedUntil(then) if now < *then => {}
            State::ClosedUntil(_) => {
                *state = State::ClosedUntil(now + self.deadline() + Duration::from_millis(PAUSE_MS));
                tokio::spawn(self.clone().open_shared_stream());
            }
        }
        None
    }

    /// Opens it to the node that answered last.
    async fn open_shared_stream(self) {
        let index = self.preferred();
        let opened = self.attempt(index, self.deadline(), Repeat::Always, &(), &open).await;
        *self.shared_stream().state() = match opened {
            Ok(Ends(frames, answers)) => State::Open(OpenStream::begin(index, frames, answers)),
            Err(Attempt::Final(_)) => closed_for(REFUSED_PAUSE_MS),
            Err(Attempt::Behind(_) | Attempt::Elsewhere { .. }) => closed_for(PAUSE_MS),
        };
    }
}

fn closed_for(pause_ms: u64) -> State {
    State::ClosedUntil(Instant::now() + Duration::from_millis(pause_ms))
}

impl SharedStream {
    pub(crate) fn new() -> Self {
        SharedStream { under_way: AtomicUsize::new(0), state: Mutex::new(State::ClosedUntil(Instant::now())) }
    }

    /// Counts one more call. True if there are many.
    fn enter(&self) -> (UnderWay<'_>, bool) {
        let before = self.under_way.fetch_add(1, Ordering::Relaxed);
        (UnderWay(self), before + 1 >= STREAM_CALLS_MIN)
    }

    /// New calls do not use this stream any more. Calls that are on it may still be answered.
    fn leave(&self, left: &Arc<OpenStream>) {
        let mut state = self.state();
        if matches!(&*state, State::Open(open_stream) if Arc::ptr_eq(open_stream, left)) {
            *state = closed_for(PAUSE_MS);
        }
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.0.under_way.fetch_sub(1, Ordering::Relaxed);
    }
}

impl OpenStream {
    fn begin(
        index: usize,
        frames: mpsc::Sender<v1::PipelineRequest>,
        answers: Streaming<v1::PipelineResponse>,
    ) -> Arc<Self> {
        let waiting = Arc::new(Waiting { places: Semaphore::new(STREAM_CALLS_MAX), calls: Mutex::default() });
        tokio::spawn(Listening(waiting.clone()).listen(answers));
        Arc::new(OpenStream { index, frames, waiting })
    }

    /// None if the stream ended before the answer came.
    async fn ask(&self, ask: Ask) -> Option<Outcome> {
        let _turn = self.waiting.places.acquire().await.ok()?;
        let (place, answer) = self.waiting.begin()?;
        self.frames.send(v1::PipelineRequest { id: place.id, ask: Some(ask) }).await.ok()?;
        answer.await.ok()
    }
}

impl Waiting {
    fn begin(&self) -> Option<(QueuePosition<'_>, oneshot::Receiver<Outcome>)> {
        let mut calls = self.calls();
        if calls.ended {
            return None;
        }
        let (id, (sender, receiver)) = (calls.next, oneshot::channel());
        calls.next += 1;
        calls.by_id.insert(id, sender);
        Some((QueuePosition { waiting: self, id }, receiver))
    }

    /// Ignores the answer if its caller has given up.
    fn came(&self, id: u64, outcome: Outcome) {
        if let Some(call) = self.calls().by_id.remove(&id) {
            call.send(outcome).ok();
        }
    }

    fn has_ended(&self) -> bool {
        self.calls().ended
    }

    fn calls(&self) -> std::sync::MutexGuard<'_, Calls> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for QueuePosition<'_> {
    fn drop(&mut self) {
        self.waiting.calls().by_id.remove(&self.id);
    }
}

impl Listening {
    async fn listen(self, mut answers: Streaming<v1::PipelineResponse>) {
        // An answer that this release cannot read ends the stream too.
        while let Ok(Some(v1::PipelineResponse { id, outcome: Some(outcome) })) = answers.message().await {
            self.0.came(id, outcome);
        }
    }
}

impl Drop for Listening {
    fn drop(&mut self) {
        let mut calls = self.0.calls();
        calls.ended = true;
        calls.by_id.clear();
        drop(calls);
        self.0.places.close();
    }
}

/// How each request is put on a stream, and its answer taken from it.
macro_rules! items {
    ($($request:ident $word:ident $answer:ident),+) => {
        $(impl Item for v1::$request {
            type Answer = v1::$answer;
            fn framed(self) -> Ask {
                Ask::$word(self)
            }
            fn unframed(outcome: Outcome) -> Option<v1::$answer> {
                match outcome {
                    Outcome::$word(answer) => Some(answer),
                    _ => None, // a generated enum
                }
            }
        })+
    };
}

items!(EncryptRequest Encrypt EncryptResponse, DecryptRequest Decrypt DecryptResponse);
items!(ReEncryptRequest ReEncrypt ReEncryptResponse);
