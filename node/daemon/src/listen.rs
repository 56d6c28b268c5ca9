//! Accepts connections. Strangers get a limited number of short TLS handshakes, and only connections with a proven
//! certificate reach gRPC. A further handshake evicts the oldest one, so a flood of half-open connections cannot block
//! a good one.

use crate::{
    config::LimitsSection,
    connection_limit::{ConnectionLimit, ConnectionPermit},
    evict_oldest::EvictOldest,
    in_flight::InFlightLimit,
    tls::{ExpiryWarnings, ListenerKind, LiveTls, ProvenChain},
    traffic::{GaugeGuard, ListenerMetrics},
    write_coalescer::WriteCoalescer,
};
use bytes::Bytes;
use claviger_core::name::Digest;
use claviger_core::time::UnixMs;
use claviger_env::clock::Clock;
use claviger_server::service::Service;
use claviger_server::{LeafCertificate, parse_leaf_certificate};
use futures_util::future::Either;
use http_body_util::Full;
use hyper::{
    Method, StatusCode,
    header::{CONTENT_TYPE, HeaderValue},
};
use rustls::{CertificateError, ServerConfig};
use std::{
    future::{Ready, ready},
    io,
    net::{IpAddr, SocketAddr},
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
const CLOSE_GRACE_MS: u64 = 5_000;
pub const HANDSHAKE_MS_MAX: u64 = 5_000;
/// Connections that the system holds for us before we accept them.
const BACKLOG: u32 = 4_096;
/// Proven connections that wait for gRPC to take them.
const QUEUED_CONNECTIONS_MAX: usize = 64;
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
pub type StopSignal = watch::Receiver<bool>;

/// Completes on a stop, or when the sender is dropped.
pub async fn wait_for_stop(mut stop: StopSignal) {
    // The error means that the sender was dropped, which is a stop too.
    let _ = stop.wait_for(|s| *s).await;
}

/// Returns the reason if a connection must be closed now. `I` describes its other end.
pub type CloseReasonFn<I> = dyn Fn(&I) -> Option<&'static str> + Send + Sync;

/// Builds, from the leaf certificate in DER and the client's address, the value that handlers find in a request's
/// extensions. None refuses the connection.
pub type AdmitFn<I> = dyn Fn(Bytes, IpAddr) -> Option<I> + Send + Sync;

/// Settings of a listener. `I` is what gRPC handlers learn about the certificate of a connection.
pub struct ListenerConfig<I> {
    pub tls: Arc<LiveTls>,
    /// Chooses the TLS configuration and the authorities.
    pub port: ListenerKind,
    /// The protocol name that TLS must have negotiated (ALPN).
    pub protocol: &'static [u8],
    /// While this service is not healthy, connections are closed before their handshake.
    pub only_while_healthy: Option<Arc<Service>>,
    /// The service whose audit log records refused certificates, if any.
    pub audit_refusals_in: Option<Arc<Service>>,
    pub admit: Box<AdmitFn<I>>,
    /// Decides whether to close a connection. Not called in its first moments, so that callers learn why their calls
    /// are refused.
    pub close_reason: Box<CloseReasonFn<I>>,
    /// Whether other responses are about to be written. A small write then waits, and is sent together with them.
    pub more_follows: Box<dyn Fn() -> bool + Send + Sync>,
    /// To check whether a certificate has expired.
    pub clock: Arc<dyn Clock>,
    pub limits: LimitsSection,
    pub traffic: ListenerMetrics,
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
pub async fn serve_grpc<I>(
    listener: TcpListener,
    listener_config: ListenerConfig<I>,
    routes: Routes,
    in_flight: InFlightLimit,
    stop: StopSignal,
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
    let (connections, accepting) = spawn_tls_accept_loop(listener, listener_config, stop.clone());
    let incoming = ReceiverStream::new(connections).map(Ok::<_, io::Error>);
    let served = server
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(streams)
        .http2_max_header_list_size(HEADERS_BYTES_MAX)
        .http2_keepalive_interval(Some(Duration::from_millis(KEEP_ALIVE_MS)))
        .http2_keepalive_timeout(Some(Duration::from_millis(KEEP_ALIVE_ANSWER_MS_MAX)))
        .layer(in_flight)
        .layer(tower::layer::layer_fn(GrpcOnly))
        .add_routes(routes)
        .serve_with_incoming_shutdown(incoming, wait_for_stop(stop))
        .await;
    accepting.abort();
    served
}

/// Accepts connections until `stop`. Returns those with a proven certificate, and the task that accepts them.
pub fn spawn_tls_accept_loop<I: Send + 'static>(
    listener: TcpListener,
    listener_config: ListenerConfig<I>,
    stop: StopSignal,
) -> (mpsc::Receiver<VerifiedConnection<I>>, JoinHandle<()>) {
    let (verified_tx, connections) = mpsc::channel(QUEUED_CONNECTIONS_MAX);
    (connections, tokio::spawn(run_accept_loop(listener, Arc::new(listener_config), verified_tx, stop)))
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

async fn run_accept_loop<I: Send + 'static>(
    listener: TcpListener,
    listener_config: Arc<ListenerConfig<I>>,
    verified_tx: mpsc::Sender<VerifiedConnection<I>>,
    stop: StopSignal,
) {
    let connection_limit = ConnectionLimit::new(listener_config.limits.connections);
    let warnings = Arc::new(ExpiryWarnings::default());
    let mut handshakes = EvictOldest::default();
    let mut stopped = std::pin::pin!(wait_for_stop(stop));
    loop {
        tokio::select! {
            biased;
            () = &mut stopped => return,
            () = handshakes.reap_finished_task() => {}
            next = listener.accept() => match next {
                Ok((stream, from)) => {
                    let work = handshake_and_admit(stream, from.ip(), listener_config.clone(), connection_limit.clone(), warnings.clone(), verified_tx.clone());
                    handshakes.spawn_evicting_oldest(listener_config.limits.handshakes, work);
                }
                Err(e) if is_per_connection_error(&e) => {}
                Err(e) => {
                    tracing::warn!(error = %e, "cannot accept connections; dropping the oldest handshake");
                    handshakes.abort_oldest_task();
                    tokio::time::sleep(Duration::from_millis(NO_FILES_PAUSE_MS)).await;
                }
            },
        }
    }
}

/// Whether the error concerns only one connection.
fn is_per_connection_error(e: &io::Error) -> bool {
    matches!(e.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset | io::ErrorKind::Interrupted)
}

/// Takes a new connection through its handshake. A failed handshake ends the connection, and is counted.
async fn handshake_and_admit<I>(
    stream: TcpStream,
    address: IpAddr,
    listener_config: Arc<ListenerConfig<I>>,
    connection_limit: Arc<ConnectionLimit>,
    warnings: Arc<ExpiryWarnings>,
    verified_tx: mpsc::Sender<VerifiedConnection<I>>,
) {
    if listener_config.only_while_healthy.as_ref().is_some_and(|service| service.check_health().is_err()) {
        return;
    }
    let (limit, handshake) =
        (Duration::from_millis(HANDSHAKE_MS_MAX), listener_config.traffic.guard_counting_failed_handshake());
    let (tls, port) = (&listener_config.tls, listener_config.port);
    let generation = tls.reload_generation();
    let stream = match tokio::time::timeout(limit, accept_tls(stream, tls.configs().server_config(port))).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return audit_if_certificate_refused(&listener_config, address, &error),
        Err(_) => return,
    };
    if stream.get_ref().1.alpn_protocol().unwrap_or(NO_ALPN) != listener_config.protocol {
        return;
    }
    let Some((leaf, cert_info)) = peer_leaf_certificate(&stream) else { return };
    if warnings.warn_if_due_for_renewal(&cert_info, listener_config.clock.now()) {
        listener_config.traffic.handshakes_expiring.inc();
    }
    let permit = match connection_limit.try_acquire(Digest(cert_info.key_hash.0)) {
        Ok(permit) => permit,
        Err(reached) => {
            handshake.mark_succeeded();
            listener_config.traffic.connections_refused.inc();
            tracing::warn!("a connection was refused: {}", reached.as_str());
            return;
        }
    };
    let chain = ProvenChain::new(stream.get_ref().1, tls.clone(), port, generation);
    if let Some(connection) =
        VerifiedConnection::new(stream, listener_config, permit, (leaf, chain, address), cert_info.expires_at)
    {
        handshake.mark_succeeded();
        // The send fails only if gRPC has stopped.
        let _ = verified_tx.send(connection).await;
    }
}

/// A client that shows no certificate, such as a port scanner or a load balancer's probe, gets no record.
fn audit_if_certificate_refused<I>(listener_config: &ListenerConfig<I>, address: IpAddr, error: &io::Error) {
    let cause = error.get_ref().and_then(|inner| inner.downcast_ref());
    if let (Some(service), Some(rustls::Error::InvalidCertificate(why))) = (&listener_config.audit_refusals_in, cause) {
        let expired_at = match why {
            CertificateError::ExpiredContext { not_after, .. } => Some(UnixMs(not_after.as_secs() * 1_000)),
            _ => None,
        };
        service.audit_refused_certificate(address, expired_at);
    }
}

/// The leaf certificate that the handshake has proven, in DER, and its contents.
fn peer_leaf_certificate(stream: &TlsStream<TcpStream>) -> Option<(Bytes, LeafCertificate)> {
    let leaf = Bytes::copy_from_slice(stream.get_ref().1.peer_certificates()?.first()?);
    let cert_info = parse_leaf_certificate(&leaf)?;
    Some((leaf, cert_info))
}

async fn accept_tls(stream: TcpStream, tls: Arc<ServerConfig>) -> io::Result<TlsStream<TcpStream>> {
    stream.set_nodelay(true)?;
    TlsAcceptor::from(tls).accept(stream).await.inspect_err(log_tls_incompatibility)
}

/// Logs the two causes that a client's own message does not explain. Each only once, since any stranger can cause them.
fn log_tls_incompatibility(error: &io::Error) {
    use rustls::PeerIncompatible::*;
    static LOGGED: [Once; 2] = [const { Once::new() }; 2];
    let Some(rustls::Error::PeerIncompatible(reason)) = error.get_ref().and_then(|inner| inner.downcast_ref()) else {
        return;
    };
    let (once, advice) = match reason {
        SupportedVersionsExtensionRequired | Tls12NotOfferedOrEnabled => {
            (&LOGGED[0], "it has no TLS 1.3; for KMIP you can set [kmip] tls12 = true")
        }
        NoSignatureSchemesInCommon => {
            (&LOGGED[1], "it lacks the algorithm of this node's certificate; use P-256 in [tls.clients]")
        }
        _ => return,
    };
    once.call_once(|| tracing::warn!("a client could not connect: {advice}"));
}

/// A connection with a proven certificate. It ends when the certificate expires, or its authority is removed.
pub struct VerifiedConnection<I> {
    stream: TlsStream<TcpStream>,
    coalescer: WriteCoalescer,
    info: I,
    chain: ProvenChain,
    expires_at: UnixMs,
    since: Instant,
    listener_config: Arc<ListenerConfig<I>>,
    _permit: ConnectionPermit,
    _counted: GaugeGuard,
}

impl<I> VerifiedConnection<I> {
    fn new(
        stream: TlsStream<TcpStream>,
        listener_config: Arc<ListenerConfig<I>>,
        permit: ConnectionPermit,
        (leaf, chain, address): (Bytes, ProvenChain, IpAddr),
        expires_at: UnixMs,
    ) -> Option<VerifiedConnection<I>> {
        let info = (listener_config.admit)(leaf, address)?;
        let counted = GaugeGuard::new(&listener_config.traffic.connections);
        let since = Instant::now();
        Some(VerifiedConnection {
            stream,
            coalescer: WriteCoalescer::default(),
            info,
            chain,
            expires_at,
            since,
            listener_config,
            _permit: permit,
            _counted: counted,
        })
    }

    pub fn peer_info(&self) -> &I {
        &self.info
    }

    /// Why the connection must be closed now, if it must.
    fn close_reason(&self) -> Option<&'static str> {
        if self.listener_config.clock.now() > self.expires_at {
            return Some("the certificate of this connection has expired");
        }
        if !self.chain.is_still_trusted() {
            return Some("the authority of this connection's certificate is no longer trusted");
        }
        if self.since.elapsed() <= Duration::from_millis(CLOSE_GRACE_MS) {
            return None;
        }
        (self.listener_config.close_reason)(&self.info)
    }

    fn should_delay_write(&mut self, cx: &mut Context<'_>, bytes: usize) -> bool {
        self.coalescer.should_delay(cx, bytes, &*self.listener_config.more_follows)
    }
}

impl<I: Clone + Send + Sync + 'static> Connected for VerifiedConnection<I> {
    type ConnectInfo = I;
    fn connect_info(&self) -> I {
        self.info.clone()
    }
}

impl<I: Unpin> AsyncRead for VerifiedConnection<I> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if let Some(reason) = self.close_reason() {
            return Poll::Ready(Err(io::Error::other(reason)));
        }
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<I: Unpin> AsyncWrite for VerifiedConnection<I> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if self.should_delay_write(cx, buf.len()) {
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
            && self.should_delay_write(cx, only.len())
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
