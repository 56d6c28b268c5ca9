//! Calls to other nodes: one connection to each address, opened when it is needed. Each answer carries the identity
//! from the connection's certificate. Long frames use a second connection, so that heartbeats do not wait behind a
//! snapshot.

use crate::{
    dial_failures::{self, DialFailures},
    peer_framing::{self, FrameReader},
    tls::{ListenerKind, LiveTls, ProvenChain, parse_peer_certificate},
};
use bytes::{Bytes, BytesMut};
use claviger_core::time::UnixMs;
use claviger_env::{
    clock::Clock,
    disk::BoxFuture,
    network::{
        DialFailure, FRAME_BYTES_MAX, Frame, Network, PEER_CALL_MS_MAX, PeerCallFailed, PeerCertificate, PeerResponse,
        PortState,
    },
};
use claviger_proto::peer::v1::{Ask, Reply, reply::Result as WireResult};
use claviger_server::parse_leaf_certificate;
use futures_util::{
    StreamExt,
    future::{FutureExt, Shared},
};
use prost::Message;
use rustls_pki_types::ServerName;
use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    net::{TcpStream, lookup_host},
    sync::{mpsc, oneshot, watch},
    time::{Instant, MissedTickBehavior, interval, timeout_at},
};
use tokio_rustls::{TlsConnector, client::TlsStream};

/// Time limit for the TCP connect and the TLS handshake together, in milliseconds.
const CONNECT_MS_MAX: u64 = 2_000;
/// After a failed dial, the address is not dialled again for this many milliseconds.
const REDIAL_PAUSE_MS: u64 = 50;
/// If a connection has answered nothing for this long, new calls move to a new connection. The value is twice the longest supported
/// round-trip time. After a network outage, a new connection recovers sooner, because connecting is retried every second. On the
/// old connection, TCP doubles its retransmission delay after each lost packet, so the silence can last twice as long as the outage.
const STALLED_AFTER: Duration = Duration::from_secs(2);
/// A connection that is silent for this long is dropped.
const DROPPED_AFTER: Duration =
    Duration::from_millis(peer_framing::KEEP_ALIVE_MS + peer_framing::KEEP_ALIVE_ANSWER_MS_MAX);
/// The maximum number of addresses that are remembered. A cluster has fewer, so only a mistake can reach this limit.
const CONNECTIONS_MAX: usize = 256;
/// Frames larger than this many bytes use the connection for long frames.
const SHORT_BYTES_MAX: usize = 64 << 10;

/// Calls peers over mutual TLS.
pub struct PeerNetwork(Arc<PeerConnectionPool>);

struct PeerConnectionPool {
    tls: Arc<LiveTls>,
    clock: Arc<dyn Clock>,
    /// The latest connection attempt, running or finished, for each address and frame size (short or long).
    dials: Mutex<BTreeMap<PoolKey, SharedDial>>,
    failures: Arc<DialFailures>,
}

/// An address, and whether the connection is for long frames.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct PoolKey {
    to: String,
    long: bool,
}

type SharedDial = Shared<BoxFuture<'static, Result<OutboundConnection, DialFailedAt>>>;

/// When an attempt to connect failed.
#[derive(Clone, Copy)]
struct DialFailedAt(Instant);

impl PeerNetwork {
    /// Each new connection uses the TLS configs that `tls` holds at that time.
    pub fn new(tls: Arc<LiveTls>, clock: Arc<dyn Clock>) -> Self {
        PeerNetwork(Arc::new(PeerConnectionPool { tls, clock, dials: Mutex::default(), failures: Arc::default() }))
    }
}

impl Network for PeerNetwork {
    fn call(
        &self,
        to: &str,
        frame: Frame,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<PeerResponse, PeerCallFailed>> {
        let pool = self.0.clone();
        let length = frame.body.len();
        let pool_key = PoolKey { to: to.to_owned(), long: length > SHORT_BYTES_MAX };
        let deadline = deadline.min(Duration::from_millis(PEER_CALL_MS_MAX));

        Box::pin(async move {
            let call = async {
                if length > FRAME_BYTES_MAX {
                    return Err(PeerCallFailed::Refused("the frame is too long".into()));
                }
                let connection =
                    pool.reuse_connection_or_dial(&pool_key)?.await.map_err(|_| PeerCallFailed::Unreachable)?;
                // Check the connection even if this call is the first to use it. An earlier call may have opened it long ago, and
                // given up before using it.
                if !connection.is_usable(pool.clock.now()) {
                    return Err(PeerCallFailed::Unreachable);
                }

                let answer = connection.send_request(frame, deadline).await;
                if matches!(answer, Ok(_) | Err(PeerCallFailed::Refused(_))) {
                    pool.failures.forget(&pool_key.to);
                }
                answer
            };
            tokio::time::timeout(deadline, call).await.unwrap_or(Err(PeerCallFailed::TimedOut))
        })
    }

    fn disconnected(&self, to: &str) -> BoxFuture<'static, ()> {
        let dial = self.0.reuse_connection_or_dial(&PoolKey { to: to.to_owned(), long: false });
        Box::pin(async move {
            let Ok(dial) = dial else { return };
            // Do not hold a sender here: it would keep a replaced connection open.
            let Ok(mut ended) = dial.await.map(|connection| connection.ended) else { return };
            let _ = ended.changed().await;
        })
    }

    fn dial_failure(&self, to: &str) -> Option<DialFailure> {
        self.0.failures.find(to)
    }

    fn probe(&self, to: &str, deadline: Duration) -> BoxFuture<'static, PortState> {
        let connector = TlsConnector::from(self.0.tls.configs().dial.clone());
        let to = to.to_owned();
        let until = Instant::now() + deadline;

        Box::pin(async move {
            let Ok(Ok(addresses)) = timeout_at(until, resolve(&to)).await else { return PortState::UnknownName };
            let stream = match timeout_at(until, TcpStream::connect(&addresses[..])).await {
                Ok(Ok(stream)) => stream,
                Ok(Err(e)) if e.kind() == io::ErrorKind::ConnectionRefused => return PortState::NoListener,
                Ok(Err(_)) | Err(_) => return PortState::Silent,
            };

            let Ok(address) = stream.peer_addr() else { return PortState::NoTls };
            let Ok(handshake) = timeout_at(until, connector.connect(ServerName::from(address.ip()), stream)).await
            else {
                return PortState::NoTls;
            };

            match handshake.as_ref().map_err(|e| e.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>())) {
                Err(None | Some(rustls::Error::InvalidMessage(_))) => PortState::NoTls,
                Ok(_) | Err(Some(_)) => PortState::Tls,
            }
        })
    }
}

impl PeerConnectionPool {
    /// Returns the connection to an address. Reuses an open connection or a dial in progress, and otherwise dials.
    fn reuse_connection_or_dial(self: &Arc<Self>, pool_key: &PoolKey) -> Result<SharedDial, PeerCallFailed> {
        let mut dials = self.dials.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(last) = dials.get(pool_key) {
            match last.peek() {
                None => return Ok(last.clone()),
                Some(Ok(connection)) if connection.is_usable(self.clock.now()) => {
                    let Some(new) = self.replace_if_stalled(connection, pool_key) else { return Ok(last.clone()) };
                    dials.insert(pool_key.clone(), new.clone());
                    return Ok(new);
                }
                Some(Err(failed)) if failed.0.elapsed() < Duration::from_millis(REDIAL_PAUSE_MS) => {
                    return Err(PeerCallFailed::Unreachable);
                }
                Some(Ok(_) | Err(_)) => {}
            }
        }

        if dials.len() >= CONNECTIONS_MAX && !dials.contains_key(pool_key) {
            dials.clear();
        }
        let dial = self.clone().spawn_dial(pool_key.to.clone());
        dials.insert(pool_key.clone(), dial.clone());
        Ok(dial)
    }

    /// Dials a replacement if `old` is stalled. Returns the replacement only after it has connected, because `old` may just be
    /// congested.
    fn replace_if_stalled(self: &Arc<Self>, old: &OutboundConnection, pool_key: &PoolKey) -> Option<SharedDial> {
        let mut replacement = old.replacement.lock().unwrap_or_else(PoisonError::into_inner);
        // Never replace the connection that carries long frames. On a slow link, sending a long frame can take longer than the stall
        // timeout even though the connection works.
        if pool_key.long || !old.pending.is_stalled() {
            *replacement = None;
            return None;
        }

        let dial = replacement.get_or_insert_with(|| self.clone().spawn_dial(pool_key.to.clone()));
        let is_connected = dial.clone().now_or_never()?.is_ok();
        replacement.take().filter(|_| is_connected)
    }

    /// Connects in a separate task, so that a call with a short deadline does not cancel the attempt for other calls.
    fn spawn_dial(self: Arc<Self>, to: String) -> SharedDial {
        let task = tokio::spawn(async move {
            let mut cause = DialFailure::UnknownName;
            let limit = Duration::from_millis(CONNECT_MS_MAX);
            let connected = tokio::time::timeout(limit, self.connect(&to, &mut cause)).await;

            connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(|error| {
                self.failures.record(&to, dial_failures::classify(&error).unwrap_or(cause), &error);
                DialFailedAt(Instant::now())
            })
        });
        async move { task.await.unwrap_or_else(|_| Err(DialFailedAt(Instant::now()))) }.boxed().shared()
    }

    /// Connects to `to`. Before each step, sets `cause` to the cause that should be reported if that step fails or times out.
    async fn connect(&self, to: &str, cause: &mut DialFailure) -> io::Result<OutboundConnection> {
        let generation = self.tls.reload_generation();
        let configs = self.tls.configs();

        self.failures.set_resolving(to, true);
        let addresses = resolve(to).await?;
        self.failures.set_resolving(to, false);

        *cause = DialFailure::Silent;
        let stream = TcpStream::connect(&addresses[..]).await?;
        stream.set_nodelay(true)?;

        *cause = DialFailure::NoTls;
        // rustls requires a server name, so pass the IP address. `PeerVerifier` ignores the name, and TLS does not send an IP address
        // to the peer.
        let name = ServerName::from(stream.peer_addr()?.ip());
        let stream = TlsConnector::from(configs.dial.clone()).connect(name, stream).await?;
        if stream.get_ref().1.alpn_protocol() != Some(peer_framing::PROTOCOL) {
            return Err(io::Error::other("the other side does not speak Claviger's peer protocol"));
        }

        *cause = DialFailure::UntrustedCertificate;
        let leaf = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let leaf = leaf.ok_or_else(|| io::Error::other("the peer presented no certificate"))?;
        let from = parse_peer_certificate(leaf, &configs.domain).map_err(io::Error::other)?;
        let expires_at = parse_leaf_certificate(leaf).map_or(UnixMs(0), |f| f.expires_at);
        let chain = ProvenChain::new(stream.get_ref().1, self.tls.clone(), ListenerKind::Peers, generation);

        // Record later errors as dial failures too. In TLS 1.3, a peer refuses our certificate only after our side of the handshake
        // has ended.
        let failures = self.failures.clone();
        let to = to.to_owned();
        let on_error = move |error: io::Error| match dial_failures::classify(&error) {
            Some(cause) => failures.record(&to, cause, &error),
            None => tracing::debug!(%error, "a connection to a peer ended"),
        };
        Ok(OutboundConnection::spawn(stream, from, chain, expires_at, on_error))
    }
}

async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    Ok(lookup_host(address).await?.collect())
}

/// One connection, with the peer's verified certificate.
#[derive(Clone)]
struct OutboundConnection {
    requests: mpsc::Sender<QueuedRequest>,
    /// Closed when the connection's task ends.
    ended: watch::Receiver<()>,
    pending: Arc<PendingRequests>,
    /// The attempt to open a replacement connection. Set only while this connection is stalled.
    replacement: Arc<Mutex<Option<SharedDial>>>,
    from: PeerCertificate,
    chain: Arc<ProvenChain>,
    expires_at: UnixMs,
}

impl OutboundConnection {
    /// Starts the connection's task. The task ends when the connection closes or all senders are dropped.
    fn spawn(
        stream: TlsStream<TcpStream>,
        from: PeerCertificate,
        chain: ProvenChain,
        expires_at: UnixMs,
        on_error: impl FnOnce(io::Error) + Send + 'static,
    ) -> OutboundConnection {
        let (requests, queue) = mpsc::channel(peer_framing::QUEUED_MESSAGES_MAX);
        let (running, ended) = watch::channel(());
        let pending = Arc::new(PendingRequests::new());
        let connection = pending.clone().run_connection(stream, queue, requests.downgrade());
        tokio::spawn(async move {
            connection.await.unwrap_or_else(on_error);
            drop(running);
        });

        OutboundConnection {
            requests,
            ended,
            pending,
            replacement: Arc::default(),
            from,
            chain: Arc::new(chain),
            expires_at,
        }
    }

    fn is_usable(&self, now: UnixMs) -> bool {
        !self.requests.is_closed() && now <= self.expires_at && self.chain.is_still_trusted()
    }

    async fn send_request(self, frame: Frame, deadline: Duration) -> Result<PeerResponse, PeerCallFailed> {
        let (answer, answered) = oneshot::channel();
        let request = QueuedRequest { kind: frame.kind as u32, body: frame.body, deadline, answer: Some(answer) };
        self.requests.send(request).await.map_err(|_| PeerCallFailed::Unreachable)?;
        match answered.await.map_err(|_| PeerCallFailed::Unreachable)? {
            Some(WireResult::Body(body)) => Ok(PeerResponse { from: self.from, body }),
            Some(WireResult::Refused(reason)) => Err(PeerCallFailed::Refused(reason)),
            None => Err(PeerCallFailed::TimedOut),
        }
    }
}

/// A frame that waits to be sent, and the channel for its answer.
struct QueuedRequest {
    kind: u32,
    body: Bytes,
    deadline: Duration,
    /// None for a ping. No caller waits for a ping's answer, because any answer shows that the peer is alive.
    answer: Option<oneshot::Sender<Option<WireResult>>>,
}

/// The requests on one connection that have no answer yet.
struct PendingRequests {
    last_call_id: AtomicU64,
    /// When the peer last read or sent something.
    last_activity: Mutex<Instant>,
    /// When the oldest request since the last response was sent. None if no request was sent since then.
    unanswered_since: Mutex<Option<Instant>>,
    /// The latest deadline of any long frame that was sent. Until this time, a silent peer is not considered dead, because the frame
    /// may still be in a buffer or a proxy.
    transfer_until: Mutex<Instant>,
    waiting: Mutex<BTreeMap<u64, oneshot::Sender<Option<WireResult>>>>,
}

impl PendingRequests {
    fn new() -> PendingRequests {
        PendingRequests {
            last_call_id: AtomicU64::new(0),
            last_activity: Mutex::new(Instant::now()),
            unanswered_since: Mutex::default(),
            transfer_until: Mutex::new(Instant::now()),
            waiting: Mutex::default(),
        }
    }

    /// Records that the peer is alive. This is called for each response. It is also called for each written part of a long frame,
    /// because on a slow connection the response to a long frame arrives much later.
    fn record_activity(&self) {
        *self.last_activity.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    fn idle_time(&self) -> Duration {
        self.last_activity.lock().unwrap_or_else(PoisonError::into_inner).elapsed()
    }

    fn is_stalled(&self) -> bool {
        self.lock_unanswered_since().is_some_and(|since| since.elapsed() > STALLED_AFTER)
    }

    fn lock_unanswered_since(&self) -> MutexGuard<'_, Option<Instant>> {
        self.unanswered_since.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_transfer_until(&self) -> MutexGuard<'_, Instant> {
        self.transfer_until.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn run_connection(
        self: Arc<Self>,
        stream: TlsStream<TcpStream>,
        mut queue: mpsc::Receiver<QueuedRequest>,
        requests: mpsc::WeakSender<QueuedRequest>,
    ) -> io::Result<()> {
        let (replies, mut out) = peer_framing::split_into_frame_reader_and_writer(stream);
        // When either reading or writing ends, the other future is dropped. Callers that are still waiting then see their channel
        // close.
        let ended = tokio::select! {
            written = peer_framing::write_queued_messages_in_batches(&mut out, &mut queue, |request| Some((self.register_and_build_wire_request(request)?, ())), || self.record_activity()) => written,
            heard = self.deliver_replies_and_keep_alive(replies, requests) => heard,
        };
        self.lock_waiting().clear();
        ended
    }

    /// Returns None if the caller gave up before the frame was written.
    fn register_and_build_wire_request(
        &self,
        QueuedRequest { kind, body, deadline, answer }: QueuedRequest,
    ) -> Option<Ask> {
        if answer.as_ref().is_some_and(oneshot::Sender::is_closed) {
            return None;
        }

        self.lock_unanswered_since().get_or_insert_with(Instant::now);
        // A long frame extends `transfer_until`, except on a connection that is already silent. Otherwise retried frames would keep a
        // dead connection open forever.
        if body.len() > SHORT_BYTES_MAX && self.idle_time() <= DROPPED_AFTER {
            let mut transfer_until = self.lock_transfer_until();
            *transfer_until = (*transfer_until).max(Instant::now() + deadline);
        }

        let call = self.last_call_id.fetch_add(1, Ordering::Relaxed) + 1;
        if let Some(answer) = answer {
            self.lock_waiting().insert(call, answer);
        }
        let within_ms = u32::try_from(deadline.as_millis()).unwrap_or(u32::MAX);
        Some(Ask { call, kind, within_ms, body })
    }

    async fn deliver_replies_and_keep_alive(
        &self,
        mut replies: FrameReader<TlsStream<TcpStream>>,
        requests: mpsc::WeakSender<QueuedRequest>,
    ) -> io::Result<()> {
        let mut ticker = interval(Duration::from_millis(peer_framing::LIVENESS_CHECK_MS));
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                reply = replies.next() => {
                    self.record_activity();
                    *self.lock_unanswered_since() = None;
                    self.deliver_reply(reply.ok_or(io::ErrorKind::UnexpectedEof)??)?;
                }
                _ = ticker.tick() => self.prune_callers_and_ping_or_time_out(&requests)?,
            }
        }
    }

    /// Ignores an answer if its caller has given up.
    fn deliver_reply(&self, reply: BytesMut) -> io::Result<()> {
        let Reply { call, result } = Reply::decode(reply.freeze()).map_err(io::Error::other)?;
        if let Some(waiting) = self.lock_waiting().remove(&call) {
            // The send fails if the caller has just given up.
            let _ = waiting.send(result);
        }
        Ok(())
    }

    /// Forgets callers that have given up, and pings a silent peer.
    fn prune_callers_and_ping_or_time_out(&self, requests: &mpsc::WeakSender<QueuedRequest>) -> io::Result<()> {
        let silent = self.idle_time();
        self.lock_waiting().retain(|_, waiting| !waiting.is_closed());

        if silent > DROPPED_AFTER && Instant::now() > *self.lock_transfer_until() {
            return Err(io::ErrorKind::TimedOut.into());
        }

        if let Some(requests) = requests.upgrade()
            && silent > Duration::from_millis(peer_framing::KEEP_ALIVE_MS)
        {
            let ping =
                QueuedRequest { kind: peer_framing::PING, body: Bytes::new(), deadline: Duration::ZERO, answer: None };
            // If the queue is full, no ping is needed: the queued frames also make the peer answer.
            let _ = requests.try_send(ping);
        }
        Ok(())
    }

    fn lock_waiting(&self) -> MutexGuard<'_, BTreeMap<u64, oneshot::Sender<Option<WireResult>>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
#[path = "network_tests.rs"]
mod tests;
