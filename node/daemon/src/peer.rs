//! The peer listener. It reads frames and passes them to the node, together with the connection's verified certificate.

use crate::{
    connection::AcceptedConnection,
    in_flight::{InFlightLimit, RequestPermit},
    listen::{ListenerConfig, StopSignal, spawn_tls_accept_loop, wait_for_stop},
    peer_framing::{self, FrameReader},
    shares::ToHolder,
};
use bytes::{Bytes, BytesMut};
use claviger_env::network::{FRAME_BYTES_MAX, Frame, FrameKind, PEER_CALL_MS_MAX, PeerCertificate, SharedListener};
use claviger_proto::peer::v1::{Ask, Reply, reply::Result as WireResult};
use futures_util::{StreamExt, stream::FuturesUnordered};
use prost::Message;
use std::{
    collections::VecDeque,
    io,
    pin::pin,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    net::TcpListener,
    sync::mpsc,
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval, timeout},
};

/// Longest reason for a refusal, in bytes.
const REASON_BYTES_MAX: usize = 1_024;
/// A response larger than this many bytes keeps its permit until it is written. This limits how many large responses can be queued. A
/// smaller response frees its permit at once, so that a peer cannot block other peers by not reading its responses.
const SHORT_BYTES_MAX: usize = 4 << 10;
/// A connection is dropped if the peer makes no progress reading a response for this many milliseconds.
const WRITE_STALL_MS_MAX: u64 = peer_framing::KEEP_ALIVE_MS + peer_framing::KEEP_ALIVE_ANSWER_MS_MAX;
/// A connection is dropped after this many milliseconds without requests or responses, because a live peer would have sent a ping.
/// The value allows for a slow link, on which the ping may wait behind a long frame.
const SILENCE_MS_MAX: u64 = peer_framing::KEEP_ALIVE_MS + PEER_CALL_MS_MAX;

/// Serves peers until `stop`, then finishes the frames in flight.
pub async fn serve_peer_connections(
    listener: TcpListener,
    listener_config: ListenerConfig<PeerCertificate>,
    node: SharedListener,
    in_flight: InFlightLimit,
    stop: StopSignal,
) {
    let frames_max = listener_config.limits.streams_per_connection as usize;
    let (mut verified_rx, accepting) = spawn_tls_accept_loop(listener, listener_config, stop.clone());
    let mut handlers = JoinSet::new();
    let mut end = pin!(wait_for_stop(stop.clone()));

    loop {
        tokio::select! {
            biased;
            () = &mut end => break,
            Some(_) = handlers.join_next() => {}
            Some(connection) = verified_rx.recv() => {
                let handler = PeerHandler { node: node.clone(), in_flight: in_flight.clone(), frames_max, stop: stop.clone() };
                handlers.spawn(handler.serve_connection(connection));
            }
        }
    }

    accepting.abort();
    while handlers.join_next().await.is_some() {}
}

/// A response, with its permit if the permit must be held until the response is written.
struct QueuedReply {
    reply: Reply,
    permit: Option<RequestPermit>,
}

/// Handles the connection of one peer.
struct PeerHandler {
    node: SharedListener,
    in_flight: InFlightLimit,
    /// The maximum number of frames in flight at once.
    frames_max: usize,
    stop: StopSignal,
}

impl PeerHandler {
    /// Returns when the connection closes. After a stop signal, returns as soon as all requests are answered.
    async fn serve_connection(self, connection: AcceptedConnection<PeerCertificate>) {
        let from = *connection.peer_info();
        let (requests, mut out) = peer_framing::split_into_frame_reader_and_writer(connection);
        let (answers, mut answered) = mpsc::channel(peer_framing::QUEUED_MESSAGES_MAX);

        let progress = WriteProgress::default();
        let message = |QueuedReply { reply, permit }| Some((reply, (permit, progress.begin_write())));
        let writing = peer_framing::write_queued_messages_in_batches(&mut out, &mut answered, message, || {
            progress.record_progress()
        });

        if let Err(why) = tokio::try_join!(self.read_and_handle_requests(from, requests, answers, &progress), writing) {
            tracing::debug!(peer = from.claimed_id.0, %why, "a peer's connection ended");
        }
    }

    /// Reads and handles the peer's requests. If the connection breaks, the requests in flight are dropped.
    async fn read_and_handle_requests(
        &self,
        from: PeerCertificate,
        mut requests: FrameReader<AcceptedConnection<PeerCertificate>>,
        answers: mpsc::Sender<QueuedReply>,
        progress: &WriteProgress,
    ) -> io::Result<()> {
        let mut handling = FuturesUnordered::new();
        let mut stops = pin!(wait_for_stop(self.stop.clone()));
        let mut done = VecDeque::new();
        let mut last_activity = Instant::now();
        let mut stopping = false;

        let mut ticker = interval(Duration::from_millis(peer_framing::LIVENESS_CHECK_MS));
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);

        while !(stopping && handling.is_empty() && done.is_empty()) {
            tokio::select! {
                biased;
                // Poll this branch first, so that a peer that sends continuously cannot keep the node from stopping.
                () = &mut stops, if !stopping => stopping = true,
                Some(answered) = handling.next() => done.push_back(answered),
                room = answers.reserve(), if !done.is_empty() => {
                    last_activity = Instant::now();
                    let room = room.map_err(|_| io::ErrorKind::BrokenPipe)?;
                    if let Some(answered) = done.pop_front() {
                        room.send(answered);
                    }
                }
                req = requests.next(), if !stopping && handling.len() + done.len() < self.frames_max => {
                    last_activity = Instant::now();
                    handling.push(self.handle_request(from, decode_request(req)?));
                }
                _ = ticker.tick() => {
                    progress.check_not_stalled()?;
                    check_idle_timeout(last_activity, handling.is_empty())?;
                }
            }
        }
        Ok(())
    }

    async fn handle_request(&self, from: PeerCertificate, Ask { call, kind, within_ms, body }: Ask) -> QueuedReply {
        let answered = |result, permit| QueuedReply { reply: Reply { call, result }, permit };
        if kind == peer_framing::PING {
            return answered(Some(WireResult::Body(Bytes::new())), None);
        }

        let permit = self.in_flight.try_acquire(&from.to_holder());
        let result = if permit.is_some() {
            self.dispatch_to_node(from, kind, within_ms, body).await
        } else {
            Some(too_many_requests_refusal())
        };

        let long = matches!(&result, Some(WireResult::Body(body)) if body.len() > SHORT_BYTES_MAX);
        answered(result, permit.filter(|_| long))
    }

    /// Returns None if the peer is no longer waiting for the response.
    async fn dispatch_to_node(
        &self,
        from: PeerCertificate,
        kind: u32,
        within_ms: u32,
        body: Bytes,
    ) -> Option<WireResult> {
        let Some(kind) = FrameKind::from_number(kind) else {
            return Some(WireResult::Refused("this release does not know this kind of frame".into()));
        };

        let limit = Duration::from_millis(u64::from(within_ms).min(PEER_CALL_MS_MAX));
        let result = timeout(limit, self.node.handle(from, Frame { kind, body })).await.ok()?;
        Some(match result {
            // Sending an oversized response would close the connection and fail the other calls on it.
            Ok(body) if body.len() > FRAME_BYTES_MAX => WireResult::Refused("the answer is too long".into()),
            Ok(body) => WireResult::Body(body),
            Err(reason) => WireResult::Refused(reason.chars().take(REASON_BYTES_MAX / char::MAX.len_utf8()).collect()),
        })
    }
}

/// When the peer last made progress reading the current response. None if no response is being written.
#[derive(Default)]
struct WriteProgress(Mutex<Option<Instant>>);

impl WriteProgress {
    /// Marks a write as in progress until the returned guard is dropped.
    fn begin_write(&self) -> WriteGuard<'_> {
        self.record_progress();
        WriteGuard(self)
    }

    fn record_progress(&self) {
        *self.lock_last_progress() = Some(Instant::now());
    }

    fn check_not_stalled(&self) -> io::Result<()> {
        let stuck =
            self.lock_last_progress().is_some_and(|since| since.elapsed() > Duration::from_millis(WRITE_STALL_MS_MAX));
        if stuck { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) }
    }

    fn lock_last_progress(&self) -> MutexGuard<'_, Option<Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An answer that is being written.
struct WriteGuard<'a>(&'a WriteProgress);

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        *self.0.lock_last_progress() = None;
    }
}

fn too_many_requests_refusal() -> WireResult {
    WireResult::Refused("this node is handling too many requests; try again".into())
}

/// An invalid message closes the connection, because the start of the next message is no longer certain.
fn decode_request(req: Option<io::Result<BytesMut>>) -> io::Result<Ask> {
    let req = req.ok_or(io::ErrorKind::UnexpectedEof)??;
    Ask::decode(req.freeze()).map_err(io::Error::other)
}

/// Fails if the connection has been silent for too long and no frame is in flight.
fn check_idle_timeout(last_activity: Instant, idle: bool) -> io::Result<()> {
    let silent = idle && last_activity.elapsed() > Duration::from_millis(SILENCE_MS_MAX);
    if silent { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::traffic::ListenerMetrics;
    use claviger_core::name::{NodeId, VerifyingKey};
    use claviger_env::{disk::BoxFuture, network::PeerListener};
    use std::sync::Arc;
    use tokio::{sync::watch, time::advance};

    /// Answers with the frame's own body.
    struct BodyEchoListener;

    impl PeerListener for BodyEchoListener {
        fn handle(&self, _: PeerCertificate, frame: Frame) -> BoxFuture<'static, Result<Bytes, String>> {
            Box::pin(async move { Ok(frame.body) })
        }
    }

    #[tokio::test]
    async fn only_a_long_answer_keeps_its_permit_until_it_is_written() {
        let in_flight = InFlightLimit::new(1, None, ListenerMetrics::default());
        let (_running, stop) = watch::channel(false);
        let handler =
            PeerHandler { node: Arc::new(BodyEchoListener), in_flight: in_flight.clone(), frames_max: 1, stop };
        let from = PeerCertificate { key: VerifyingKey([1; 32]), claimed_id: NodeId(1) };
        let req =
            |bytes: usize| Ask { call: 1, kind: FrameKind::Raft as u32, within_ms: 1_000, body: vec![7; bytes].into() };
        let short = handler.handle_request(from, req(SHORT_BYTES_MAX)).await;
        let enter =
            |key: u8| in_flight.try_acquire(&PeerCertificate { key: VerifyingKey([key; 32]), ..from }.to_holder());
        assert!(enter(1).is_some(), "an unread short answer holds no permit");
        let long = handler.handle_request(from, req(SHORT_BYTES_MAX + 1)).await;
        assert!(enter(1).is_none());
        assert!(enter(2).is_some(), "a node always gets its first permit");
        let turned_away = handler.handle_request(from, req(1)).await;
        assert!(matches!(turned_away.reply.result, Some(WireResult::Refused(reason)) if reason.contains("too many")));
        assert!(matches!(short.reply.result, Some(WireResult::Body(_))));
        drop(long);
        assert!(enter(1).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn write_times_out_if_the_peer_reads_nothing() {
        let (progress, almost) = (WriteProgress::default(), Duration::from_millis(WRITE_STALL_MS_MAX));
        advance(2 * almost).await;
        assert!(progress.check_not_stalled().is_ok(), "nothing is written");
        let written = progress.begin_write();
        advance(almost).await;
        assert!(progress.check_not_stalled().is_ok());
        progress.record_progress();
        advance(almost).await;
        assert!(progress.check_not_stalled().is_ok(), "the peer has read something");
        advance(Duration::from_millis(1)).await;
        assert!(progress.check_not_stalled().is_err());
        drop(written);
        assert!(progress.check_not_stalled().is_ok(), "all of it is written");
    }
}
