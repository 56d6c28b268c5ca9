//! Accepts connections. Strangers get a limited number of short TLS handshakes, and only connections with a proven
//! certificate reach gRPC. A further handshake evicts the oldest one, so a flood of half-open connections cannot block
//! a good one.

use crate::{
    config::Limits,
    connection_limit::{ConnectionLimit, ConnectionPermit},
    evict_oldest::EvictOldest,
    in_flight::InFlight,
    tls::{ExpiryWarnings, LiveTls, Port, ProvenChain},
    traffic::{Held, Traffic},
    write_coalescer::WriteCoalescer,
};
use bytes::Bytes;
use claviger_core::time::UnixMs;
use claviger_env::clock::Clock;
use claviger_server::service::Service;
use claviger_server::{Leaf, read_leaf};
use futures_util::future::Either;
use http_body_util::Full;
use hyper::{
    Method, StatusCode,
    header::{CONTENT_TYPE, HeaderValue},
};
use rustls::ServerConfig;
use std::{
    future::{Ready, ready},
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, Once},
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpSocket, TcpStream},
    sync::{mpsc, watch},
    task::JoinHandle,
    time::Instant,
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_stream::{StreamExt, wrappers::ReceiverStream};
use tonic::{
    service::Routes,
    transport::{Server, server::Connected},
};

/// A connection lives at least this long, in milliseconds, so that its caller learns why calls are refused. This does
/// not apply if its certificate expires or loses its authority.
const PARTING_MS: u64 = 5_000;
pub const HANDSHAKE_MS_MAX: u64 = 5_000;
/// Connections that the system holds for us before we accept them.
const BACKLOG: u32 = 4_096;
/// Proven connections that wait for gRPC to take them.
const GUESTS_WAITING_MAX: usize = 64;
/// Pause when the process has no file descriptor left, in milliseconds: no event signals that one is free.
const NO_FILES_PAUSE_MS: u64 = 10;
/// The protocol name of callers in TLS (ALPN).
pub const HTTP2: &[u8] = b"h2";
/// KMIP has no such name, and without one HTTP clients speak HTTP/1.1.
pub const NO_ALPN: &[u8] = b"";
/// HTTP/2 windows, in bytes: of one stream, of a connection.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// Most bytes of all headers of one request.
const HEADERS_BYTES_MAX: u32 = 16 << 10;
/// A silent connection gets a ping after this time, and is dropped if it does not answer; in milliseconds.
const KEEP_ALIVE_MS: u64 = 20_000;
const KEEP_ALIVE_ANSWER_MS_MAX: u64 = 10_000;

/// Becomes true when the process must stop.
pub type Stop = watch::Receiver<bool>;

/// Completes on a stop, or when the sender is dropped.
pub async fn stopped(mut stop: Stop) {
    // The error means that the sender was dropped, which is a stop too.
    let _ = stop.wait_for(|s| *s).await;
}

/// Returns the reason if a connection must be closed now. `I` describes its other end.
pub type Closes<I> = dyn Fn(&I) -> Option<&'static str> + Send + Sync;

/// Settings of a listener. `I` is what gRPC handlers learn about the certificate of a connection.
pub struct ListenerConfig<I> {
    pub tls: Arc<LiveTls>,
    /// Chooses the TLS configuration and the authorities.
    pub port: Port,
    /// The protocol name that TLS must have negotiated (ALPN).
    pub protocol: &'static [u8],
    /// While this service is not healthy, connections are closed before their handshake.
    pub only_while_healthy: Option<Arc<Service>>,
    /// Builds, from the leaf certificate in DER, the value that handlers find in a request's extensions. None refuses
    /// the connection.
    pub admit: Box<dyn Fn(Bytes) -> Option<I> + Send + Sync>,
    /// Decides whether to close a connection. Not called in its first moments, so that callers learn why their calls
    /// are refused.
    pub closes: Box<Closes<I>>,
    /// Whether other responses are about to be written. A small write then waits, and is sent together with them.
    pub more_follows: Box<dyn Fn() -> bool + Send + Sync>,
    /// To check whether a certificate has expired.
    pub clock: Arc<dyn Clock>,
    pub limits: Limits,
    pub traffic: Traffic,
}

/// Binds an address, with a backlog that is long enough for a flood.
///
/// # Errors
/// Names the address.
pub fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let bound = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        // Connections inherit it. KMIP has no pings, so nothing else notices a client that has vanished.
        socket.set_keepalive(true)?;
        socket.bind(address)?;
        socket.listen(BACKLOG)
    };
    bound().map_err(|e: io::Error| io::Error::new(e.kind(), format!("cannot listen on {address}: {e}")))
}

/// Serves `routes` on `listener` until `stop`; then lets requests under way finish.
///
/// # Errors
/// Those of the gRPC server, which has none once it runs.
pub async fn serve<I>(
    listener: TcpListener,
    listener_config: ListenerConfig<I>,
    routes: Routes,
    bound: InFlight,
    stop: Stop,
) -> Result<(), tonic::transport::Error>
where
    I: Clone + Send + Sync + Unpin + 'static,
{
    let streams = listener_config.limits.streams_per_connection;
    // No grace period: with one, tonic 0.14.9 never sends GOAWAY. Calls and streams under way go on.
    let server = match listener_config.limits.connection_age_seconds {
        0 => Server::builder(),
        seconds => Server::builder().max_connection_age(Duration::from_secs(seconds)),
    };
    let (come, accepting) = admitted(listener, listener_config, stop.clone());
    let incoming = ReceiverStream::new(come).map(Ok::<_, io::Error>);
    let served = server
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(streams)
        .http2_max_header_list_size(HEADERS_BYTES_MAX)
        .http2_keepalive_interval(Some(Duration::from_millis(KEEP_ALIVE_MS)))
        .http2_keepalive_timeout(Some(Duration::from_millis(KEEP_ALIVE_ANSWER_MS_MAX)))
        .layer(bound)
        .layer(tower::layer::layer_fn(GrpcOnly))
        .add_routes(routes)
        .serve_with_incoming_shutdown(incoming, stopped(stop))
        .await;
    accepting.abort();
    served
}

/// Accepts connections until `stop`. Returns those with a proven certificate, and the task that accepts them.
pub fn admitted<I: Send + 'static>(
    listener: TcpListener,
    listener_config: ListenerConfig<I>,
    stop: Stop,
) -> (mpsc::Receiver<Guest<I>>, JoinHandle<()>) {
    let (guests, come) = mpsc::channel(GUESTS_WAITING_MAX);
    (come, tokio::spawn(accept(listener, Arc::new(listener_config), guests, stop)))
}

pub type Request = tonic::codegen::http::Request<tonic::body::Body>;
pub type Response = tonic::codegen::http::Response<tonic::body::Body>;

/// Answers requests that are not gRPC with status 415, as gRPC's specification asks. gRPC's own errors have status 200,
/// which an HTTP client takes for success.
#[derive(Clone)]
struct GrpcOnly<S>(S);

impl<S: tower::Service<Request, Response = Response>> tower::Service<Request> for GrpcOnly<S> {
    type Response = Response;
    type Error = S::Error;
    type Future = Either<S::Future, Ready<Result<Response, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        const ADVICE: &str = "this port serves only gRPC; Vault's HTTP API is at the address in [transit] listen\n";
        if request.headers().get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc")) {
            return Either::Left(self.0.call(request));
        }
        let text = if request.method() == Method::HEAD { "" } else { ADVICE };
        let mut response = Response::new(tonic::body::Body::new(Full::new(Bytes::from(text))));
        *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        Either::Right(ready(Ok(response)))
    }
}

async fn accept<I: Send + 'static>(
    listener: TcpListener,
    listener_config: Arc<ListenerConfig<I>>,
    guests: mpsc::Sender<Guest<I>>,
    stop: Stop,
) {
    let places = ConnectionLimit::new(listener_config.limits.connections);
    let warnings = Arc::new(ExpiryWarnings::default());
    let mut handshakes = EvictOldest::default();
    let mut stopped = std::pin::pin!(stopped(stop));
    loop {
        tokio::select! {
            biased;
            () = &mut stopped => return,
            () = handshakes.ended() => {}
            next = listener.accept() => match next {
                Ok((stream, _)) => {
                    let work = receive(stream, listener_config.clone(), places.clone(), warnings.clone(), guests.clone());
                    handshakes.begin(listener_config.limits.handshakes, work);
                }
                Err(e) if of_one_connection(&e) => {}
                Err(e) => {
                    tracing::warn!(error = %e, "cannot accept connections; dropping the oldest handshake");
                    handshakes.drop_oldest();
                    tokio::time::sleep(Duration::from_millis(NO_FILES_PAUSE_MS)).await;
                }
            },
        }
    }
}

/// Whether the error concerns only one connection.
fn of_one_connection(e: &io::Error) -> bool {
    matches!(e.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset | io::ErrorKind::Interrupted)
}

/// Takes a new connection through its handshake. A failed handshake ends the connection, and is counted.
async fn receive<I>(
    stream: TcpStream,
    listener_config: Arc<ListenerConfig<I>>,
    places: Arc<ConnectionLimit>,
    warnings: Arc<ExpiryWarnings>,
    guests: mpsc::Sender<Guest<I>>,
) {
    if listener_config.only_while_healthy.as_ref().is_some_and(|service| service.check_health().is_err()) {
        return;
    }
    let (limit, handshake) = (Duration::from_millis(HANDSHAKE_MS_MAX), listener_config.traffic.handshake());
    let (tls, port) = (&listener_config.tls, listener_config.port);
    let generation = tls.generation();
    let Ok(Ok(stream)) = tokio::time::timeout(limit, shake(stream, tls.now().server(port))).await else { return };
    if stream.get_ref().1.alpn_protocol().unwrap_or(NO_ALPN) != listener_config.protocol {
        return;
    }
    let Some((leaf, facts)) = proven(&stream) else { return };
    if warnings.check(&facts, listener_config.clock.now()) {
        listener_config.traffic.handshakes_expiring.inc();
    }
    let place = match places.take(claviger_core::name::Digest(facts.key_hash.0)) {
        Ok(place) => place,
        Err(full) => {
            handshake.done();
            listener_config.traffic.connections_refused.inc();
            tracing::warn!("a connection was refused: {}", full.told());
            return;
        }
    };
    let chain = ProvenChain::new(stream.get_ref().1, tls.clone(), port, generation);
    if let Some(guest) = Guest::new(stream, listener_config, place, (leaf, chain), facts.expires_at) {
        handshake.done();
        // The send fails only if gRPC has stopped.
        let _ = guests.send(guest).await;
    }
}

/// The leaf certificate that the handshake has proven, in DER, and its contents.
fn proven(stream: &TlsStream<TcpStream>) -> Option<(Bytes, Leaf)> {
    let leaf = Bytes::copy_from_slice(stream.get_ref().1.peer_certificates()?.first()?);
    let facts = read_leaf(&leaf)?;
    Some((leaf, facts))
}

async fn shake(stream: TcpStream, tls: Arc<ServerConfig>) -> io::Result<TlsStream<TcpStream>> {
    stream.set_nodelay(true)?;
    TlsAcceptor::from(tls).accept(stream).await.inspect_err(name_mismatch)
}

/// Logs the two causes that a client's own message does not explain. Each only once, since any stranger can cause them.
fn name_mismatch(error: &io::Error) {
    use rustls::PeerIncompatible::*;
    static TOLD: [Once; 2] = [const { Once::new() }; 2];
    let Some(rustls::Error::PeerIncompatible(why)) = error.get_ref().and_then(|inner| inner.downcast_ref()) else {
        return;
    };
    let (once, advice) = match why {
        SupportedVersionsExtensionRequired | Tls12NotOfferedOrEnabled => {
            (&TOLD[0], "it has no TLS 1.3; for KMIP you can set [kmip] tls12 = true")
        }
        NoSignatureSchemesInCommon => {
            (&TOLD[1], "it lacks the algorithm of this node's certificate; use P-256 in [tls.clients]")
        }
        _ => return,
    };
    once.call_once(|| tracing::warn!("a client could not connect: {advice}"));
}

/// A connection with a proven certificate. It ends when the certificate expires, or its authority is removed.
pub struct Guest<I> {
    stream: TlsStream<TcpStream>,
    hold: WriteCoalescer,
    info: I,
    chain: ProvenChain,
    expires_at: UnixMs,
    since: Instant,
    listener_config: Arc<ListenerConfig<I>>,
    _place: ConnectionPermit,
    _counted: Held,
}

impl<I> Guest<I> {
    fn new(
        stream: TlsStream<TcpStream>,
        listener_config: Arc<ListenerConfig<I>>,
        place: ConnectionPermit,
        (leaf, chain): (Bytes, ProvenChain),
        expires_at: UnixMs,
    ) -> Option<Guest<I>> {
        let info = (listener_config.admit)(leaf)?;
        let counted = Held::new(&listener_config.traffic.connections);
        let since = Instant::now();
        Some(Guest {
            stream,
            hold: WriteCoalescer::default(),
            info,
            chain,
            expires_at,
            since,
            listener_config,
            _place: place,
            _counted: counted,
        })
    }

    pub fn info(&self) -> &I {
        &self.info
    }

    /// Why the connection must be closed now, if it must.
    fn over(&self) -> Option<&'static str> {
        if self.listener_config.clock.now() > self.expires_at {
            return Some("the certificate of this connection has expired");
        }
        if !self.chain.is_trusted() {
            return Some("the authority of this connection's certificate is no longer trusted");
        }
        if self.since.elapsed() <= Duration::from_millis(PARTING_MS) {
            return None;
        }
        (self.listener_config.closes)(&self.info)
    }

    fn waits(&mut self, cx: &mut Context<'_>, bytes: usize) -> bool {
        self.hold.waits(cx, bytes, &*self.listener_config.more_follows)
    }
}

impl<I: Clone + Send + Sync + 'static> Connected for Guest<I> {
    type ConnectInfo = I;
    fn connect_info(&self) -> I {
        self.info.clone()
    }
}

impl<I: Unpin> AsyncRead for Guest<I> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if let Some(why) = self.over() {
            return Poll::Ready(Err(io::Error::other(why)));
        }
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<I: Unpin> AsyncWrite for Guest<I> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if self.waits(cx, buf.len()) {
            return Poll::Pending;
        }
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let [only] = bufs
            && self.waits(cx, only.len())
        {
            return Poll::Pending;
        }
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }
    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
#[path = "listen_tests.rs"]
mod tests;
