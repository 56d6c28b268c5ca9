//! Calls to other nodes: one connection to each address, opened when it is needed. Each answer carries the identity
//! from the connection's certificate. Long frames use a second connection, so that heartbeats do not wait behind a
//! snapshot.

use crate::{
    line::{self, Incoming},
    tls::{LiveTls, Port, ProvenChain, peer_certificate},
};
use bytes::{Bytes, BytesMut};
use claviger_core::time::UnixMs;
use claviger_env::{
    clock::Clock,
    disk::BoxFuture,
    network::{Answer, CallFailed, FRAME_BYTES_MAX, Frame, Network, PEER_CALL_MS_MAX, PeerCertificate, PortState},
};
use claviger_proto::peer::v1::{Ask, Reply, reply::Result as WireResult};
use claviger_server::read_leaf;
use futures_util::{
    StreamExt,
    future::{FutureExt, Shared},
};
use prost::Message;
use rustls_pki_types::ServerName;
use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    net::TcpStream,
    sync::{mpsc, oneshot},
    time::{Instant, MissedTickBehavior, interval, timeout_at},
};
use tokio_rustls::{TlsConnector, client::TlsStream};

/// Longest time for TCP and TLS together, in milliseconds.
const CONNECT_MS_MAX: u64 = 2_000;
/// After a failure an address is not dialled again for this time, in milliseconds.
const REDIAL_PAUSE_MS: u64 = 50;
/// The maximum number of addresses that are remembered. A cluster has fewer, so only a mistake can reach this limit.
const LINES_MAX: usize = 256;
/// A longer frame, in bytes, uses the connection for long frames.
const SHORT_BYTES_MAX: usize = 64 << 10;

/// Calls peers over mutual TLS.
pub struct PeerNetwork(Arc<Lines>);

struct Lines {
    tls: Arc<LiveTls>,
    clock: Arc<dyn Clock>,
    /// The last attempt to connect for each address and kind of frame, under way or done.
    dials: Mutex<BTreeMap<Way, Dial>>,
}

/// An address, and whether the connection is for long frames.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Way {
    to: String,
    long: bool,
}

type Dial = Shared<BoxFuture<'static, Result<Wire, Failed>>>;

/// When an attempt to connect failed.
#[derive(Clone, Copy)]
struct Failed(Instant);

impl PeerNetwork {
    /// Each new connection uses the credentials that `tls` holds at that time.
    pub fn new(tls: Arc<LiveTls>, clock: Arc<dyn Clock>) -> Self {
        PeerNetwork(Arc::new(Lines { tls, clock, dials: Mutex::default() }))
    }
}

impl Network for PeerNetwork {
    fn call(&self, to: &str, frame: Frame, deadline: Duration) -> BoxFuture<'static, Result<Answer, CallFailed>> {
        let (lines, length) = (self.0.clone(), frame.body.len());
        let way = Way { to: to.to_owned(), long: length > SHORT_BYTES_MAX };
        let deadline = deadline.min(Duration::from_millis(PEER_CALL_MS_MAX));
        Box::pin(async move {
            let call = async {
                if length > FRAME_BYTES_MAX {
                    return Err(CallFailed::Refused("the frame is too long".into()));
                }
                let wire = lines.wire(&way)?.await.map_err(|_| CallFailed::Unreachable)?;
                // The connection may be old: the first caller may have given up long ago.
                if !wire.stands(lines.clock.now()) {
                    return Err(CallFailed::Unreachable);
                }
                wire.ask(frame, deadline).await
            };
            tokio::time::timeout(deadline, call).await.unwrap_or(Err(CallFailed::Late))
        })
    }

    fn probe(&self, to: &str, deadline: Duration) -> BoxFuture<'static, PortState> {
        let (connector, to, until) =
            (TlsConnector::from(self.0.tls.now().dial.clone()), to.to_owned(), Instant::now() + deadline);
        Box::pin(async move {
            let stream = match timeout_at(until, TcpStream::connect(to)).await {
                Ok(Ok(stream)) => stream,
                Ok(Err(e)) if e.kind() == io::ErrorKind::ConnectionRefused => return PortState::NoListener,
                Ok(Err(_)) | Err(_) => return PortState::Silent,
            };
            let Ok(address) = stream.peer_addr() else { return PortState::NoTls };
            let Ok(shaken) = timeout_at(until, connector.connect(ServerName::from(address.ip()), stream)).await else {
                return PortState::NoTls;
            };
            match shaken.as_ref().map_err(|e| e.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>())) {
                Err(None | Some(rustls::Error::InvalidMessage(_))) => PortState::NoTls,
                Ok(_) | Err(Some(_)) => PortState::Tls,
            }
        })
    }
}

impl Lines {
    /// The connection to an address: an open one, one that is being made, or a new one.
    fn wire(self: &Arc<Self>, way: &Way) -> Result<Dial, CallFailed> {
        let mut dials = self.dials.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(last) = dials.get(way) {
            match last.peek() {
                None => return Ok(last.clone()),
                Some(Ok(wire)) if wire.stands(self.clock.now()) => return Ok(last.clone()),
                Some(Err(failed)) if failed.0.elapsed() < Duration::from_millis(REDIAL_PAUSE_MS) => {
                    return Err(CallFailed::Unreachable);
                }
                Some(Ok(_) | Err(_)) => {}
            }
        }
        if dials.len() >= LINES_MAX && !dials.contains_key(way) {
            dials.clear();
        }
        let dial = self.clone().dial(way.to.clone());
        dials.insert(way.clone(), dial.clone());
        Ok(dial)
    }

    /// Connects in a task of its own: a call with a short deadline does not cancel the attempt for other calls.
    fn dial(self: Arc<Self>, to: String) -> Dial {
        let task = tokio::spawn(async move {
            let limit = Duration::from_millis(CONNECT_MS_MAX);
            let connected = tokio::time::timeout(limit, self.connect(&to)).await;
            connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(|e| {
                tracing::debug!(peer = to, error = %e, "a peer cannot be reached");
                Failed(Instant::now())
            })
        });
        async move { task.await.unwrap_or_else(|_| Err(Failed(Instant::now()))) }.boxed().shared()
    }

    async fn connect(&self, to: &str) -> io::Result<Wire> {
        let generation = self.tls.generation();
        let credentials = self.tls.now();
        let stream = TcpStream::connect(to).await?;
        stream.set_nodelay(true)?;
        // rustls needs a name here. `PeerVerifier` ignores it, and an IP address is not sent to the peer.
        let name = ServerName::from(stream.peer_addr()?.ip());
        let stream = TlsConnector::from(credentials.dial.clone()).connect(name, stream).await?;
        if stream.get_ref().1.alpn_protocol() != Some(line::PROTOCOL) {
            return Err(io::Error::other("the other side does not speak the protocol of nodes"));
        }
        let leaf = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let leaf = leaf.ok_or_else(|| io::Error::other("the peer showed no certificate"))?;
        let from = peer_certificate(leaf, &credentials.domain).map_err(io::Error::other)?;
        let expires_at = read_leaf(leaf).map_or(UnixMs(0), |f| f.expires_at);
        let chain = ProvenChain::new(stream.get_ref().1, self.tls.clone(), Port::Peers, generation);
        Ok(Wire::over(stream, from, chain, expires_at))
    }
}

/// One connection, with the certificate that the peer has proven.
#[derive(Clone)]
struct Wire {
    asks: mpsc::Sender<Asked>,
    from: PeerCertificate,
    chain: Arc<ProvenChain>,
    expires_at: UnixMs,
}

impl Wire {
    /// Starts the connection's task. It ends with the connection, or when all senders are dropped.
    fn over(stream: TlsStream<TcpStream>, from: PeerCertificate, chain: ProvenChain, expires_at: UnixMs) -> Wire {
        let (asks, asked) = mpsc::channel(line::WAITING_MAX);
        tokio::spawn(Asking::begin().run(stream, asked, asks.downgrade()));
        Wire { asks, from, chain: Arc::new(chain), expires_at }
    }

    fn stands(&self, now: UnixMs) -> bool {
        !self.asks.is_closed() && now <= self.expires_at && self.chain.is_trusted()
    }

    async fn ask(self, frame: Frame, deadline: Duration) -> Result<Answer, CallFailed> {
        let (answer, answered) = oneshot::channel();
        let asked = Asked { kind: frame.kind as u32, body: frame.body, deadline, answer: Some(answer) };
        self.asks.send(asked).await.map_err(|_| CallFailed::Unreachable)?;
        match answered.await.map_err(|_| CallFailed::Unreachable)? {
            Some(WireResult::Body(body)) => Ok(Answer { from: self.from, body }),
            Some(WireResult::Refused(why)) => Err(CallFailed::Refused(why)),
            None => Err(CallFailed::Late),
        }
    }
}

/// A frame to send, and where its answer goes.
struct Asked {
    kind: u32,
    body: Bytes,
    deadline: Duration,
    /// None for a ping: any answer shows that the peer is alive.
    answer: Option<oneshot::Sender<Option<WireResult>>>,
}

/// The requests on one connection that have no answer yet.
struct Asking {
    last: AtomicU64,
    /// When the peer last read or sent something.
    alive: Mutex<Instant>,
    waiting: Mutex<BTreeMap<u64, oneshot::Sender<Option<WireResult>>>>,
}

impl Asking {
    fn begin() -> Asking {
        Asking { last: AtomicU64::new(0), alive: Mutex::new(Instant::now()), waiting: Mutex::default() }
    }

    /// Called for each answer, and for each written part of a long frame: on a slow connection, its answer arrives much
    /// later.
    fn is_alive(&self) {
        *self.alive.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    fn silent(&self) -> Duration {
        self.alive.lock().unwrap_or_else(PoisonError::into_inner).elapsed()
    }

    async fn run(self, stream: TlsStream<TcpStream>, mut asked: mpsc::Receiver<Asked>, asks: mpsc::WeakSender<Asked>) {
        let (replies, mut out) = line::split(stream);
        // When one direction ends, the other one is dropped. Callers that still wait see their channel close.
        let ended = tokio::select! {
            written = line::write(&mut out, &mut asked, |asked| Some((self.number(asked)?, ())), || self.is_alive()) => written,
            heard = self.hear(replies, asks) => heard,
        };
        if let Err(why) = ended {
            tracing::debug!(%why, "a connection to a peer ended");
        }
    }

    /// None if the caller gave up before the frame was written.
    fn number(&self, Asked { kind, body, deadline, answer }: Asked) -> Option<Ask> {
        if answer.as_ref().is_some_and(oneshot::Sender::is_closed) {
            return None;
        }
        let call = self.last.fetch_add(1, Ordering::Relaxed) + 1;
        if let Some(answer) = answer {
            self.waiting().insert(call, answer);
        }
        let within_ms = u32::try_from(deadline.as_millis()).unwrap_or(u32::MAX);
        Some(Ask { call, kind, within_ms, body })
    }

    async fn hear(&self, mut replies: Incoming<TlsStream<TcpStream>>, asks: mpsc::WeakSender<Asked>) -> io::Result<()> {
        let mut look = interval(Duration::from_millis(line::LOOK_MS));
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                reply = replies.next() => {
                    self.is_alive();
                    self.answer(reply.ok_or(io::ErrorKind::UnexpectedEof)??)?;
                }
                _ = look.tick() => self.look(&asks)?,
            }
        }
    }

    /// Ignores an answer if its caller has given up.
    fn answer(&self, reply: BytesMut) -> io::Result<()> {
        let Reply { call, result } = Reply::decode(reply.freeze()).map_err(io::Error::other)?;
        if let Some(waiting) = self.waiting().remove(&call) {
            // The send fails if the caller has just given up.
            let _ = waiting.send(result);
        }
        Ok(())
    }

    /// Forgets callers that have given up, and pings a silent peer.
    fn look(&self, asks: &mpsc::WeakSender<Asked>) -> io::Result<()> {
        let silent = self.silent();
        self.waiting().retain(|_, waiting| !waiting.is_closed());
        let (req, end) = (line::KEEP_ALIVE_MS, line::KEEP_ALIVE_MS + line::KEEP_ALIVE_ANSWER_MS_MAX);
        if silent > Duration::from_millis(end) {
            return Err(io::ErrorKind::TimedOut.into());
        }
        if let Some(asks) = asks.upgrade().filter(|_| silent > Duration::from_millis(req)) {
            let ping = Asked { kind: line::PING, body: Bytes::new(), deadline: Duration::ZERO, answer: None };
            // If the queue is full, the frames in it serve as a ping.
            let _ = asks.try_send(ping);
        }
        Ok(())
    }

    fn waiting(&self) -> MutexGuard<'_, BTreeMap<u64, oneshot::Sender<Option<WireResult>>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
#[path = "network_tests.rs"]
mod tests;
