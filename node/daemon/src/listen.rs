//! Accepts connections. The number and duration of TLS handshakes are limited, and only connections with a verified certificate
//! continue. On a token port, a connection counts as a handshake until it presents a valid token. At the limit, a new handshake
//! evicts the oldest one, so a flood of half-open connections cannot block a legitimate client.

use crate::{
    config::LimitsSection,
    connection::{AcceptedConnection, Proof, ProvenCertificate},
    connection_limit::ConnectionLimit,
    evict_oldest::EvictOldest,
    in_flight::InFlightLimit,
    shares::ToHolder,
    strangers::AdmissionWatch,
    tls::{ExpiryWarnings, ListenerKind, LiveTls, ProvenChain},
    traffic::ListenerMetrics,
};
use bytes::Bytes;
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
use parking_lot::Mutex;
use rustls::{CertificateError, ServerConfig};
use std::{
    collections::BTreeMap,
    future::{Ready, ready},
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    sync::{mpsc, watch},
    task::JoinHandle,
    time::Instant,
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_stream::{StreamExt, wrappers::ReceiverStream};
use tonic::{service::Routes, transport::Server};

pub const HANDSHAKE_MS_MAX: u64 = 5_000;
/// Maximum number of connections that the kernel queues until we accept them.
const BACKLOG: u32 = 4_096;
/// Maximum authenticated connections that wait for the gRPC server to take them.
const QUEUED_CONNECTIONS_MAX: usize = 64;
/// How long to pause accepting when the process is out of file descriptors, in milliseconds. The listener has to poll, because no
/// event signals that a descriptor is free again.
const NO_FILES_PAUSE_MS: u64 = 10;
/// The ALPN protocol name that callers negotiate in TLS.
pub const HTTP2: &[u8] = b"h2";
/// No ALPN name. KMIP does not have one, and HTTP clients use HTTP/1.1 if none is negotiated.
pub const NO_ALPN: &[u8] = b"";
/// HTTP/2 window sizes, in bytes: per stream, and per connection.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// Maximum bytes read from a connection before its first valid token. This is enough for the longest headers and a few calls.
const STRANGER_HTTP2_BYTES_MAX: usize = 64 << 10;
/// Maximum total size of one request's headers.
const HEADERS_BYTES_MAX: u32 = 16 << 10;
/// A caller may always cancel at least this many calls before the node has read them. This is the default of the h2 crate.
const PENDING_RESETS_MIN: usize = 20;
/// An idle connection is pinged after this many milliseconds, and is dropped if it does not answer.
const KEEP_ALIVE_MS: u64 = 20_000;
const KEEP_ALIVE_ANSWER_MS_MAX: u64 = 10_000;

/// Becomes true when the process must stop.
pub type StopSignal = watch::Receiver<bool>;

/// Completes when a stop is signalled, or when the signal's sender is dropped.
pub async fn wait_for_stop(mut stop: StopSignal) {
    // The error means that the sender was dropped, which is a stop too.
    let _ = stop.wait_for(|s| *s).await;
}

/// Returns the reason if a connection must be closed now. `I` describes the client at the other end of the connection.
pub type CloseReasonFn<I> = dyn Fn(&I) -> Option<&'static str> + Send + Sync;

/// Takes the DER leaf certificate and the client's address, and builds the value that handlers find in a request's extensions.
/// Returns None to reject the connection. On a token port, the certificate is empty.
pub type AdmitFn<I> = dyn Fn(Bytes, IpAddr) -> Option<I> + Send + Sync;

/// Settings of a listener. `I` is what gRPC handlers learn about the certificate of a connection.
pub struct ListenerConfig<I> {
    pub tls: Arc<LiveTls>,
    /// The kind of listener. It determines the TLS configuration and the trusted CAs.
    pub port: ListenerKind,
    /// The protocol name that TLS must have negotiated (ALPN).
    pub protocol: &'static [u8],
    /// If set, new connections are closed before their handshake whenever this service cannot answer calls.
    pub only_while_healthy: Option<Arc<Service>>,
    /// Used to look up the callers' rights, and to record refused certificates in the audit log. None on the peer port.
    pub service: Option<Arc<Service>>,
    pub admit: Box<AdmitFn<I>>,
    /// Decides whether to close a connection. It is not called during a short grace period after connecting, so that callers learn
    /// why their calls are rejected. On a token port, it receives the caller of the first valid token.
    pub close_reason: Box<CloseReasonFn<I>>,
    /// Returns true if more responses are about to be written. A small write is then delayed and sent together with them.
    pub more_follows: Box<dyn Fn() -> bool + Send + Sync>,
    /// Used to check whether a certificate has expired.
    pub clock: Arc<dyn Clock>,
    pub limits: LimitsSection,
    pub traffic: ListenerMetrics,
}

/// Binds an address, with a backlog that is long enough for a flood.
///
/// # Errors
/// Fails if the address cannot be bound. The error includes the address.
pub fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let bound = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        // Accepted connections inherit this option. KMIP has no pings, so only TCP keepalive detects a client that has vanished.
        socket.set_keepalive(true)?;
        socket.bind(address)?;
        socket.listen(BACKLOG)
    };
    bound().map_err(|e: io::Error| io::Error::new(e.kind(), format!("cannot listen on {address}: {e}")))
}

/// Serves `routes` on `listener` until `stop`; then lets requests in flight finish.
///
/// # Errors
/// Returns the gRPC server's errors. The server cannot fail once it is running.
pub async fn serve_grpc<I>(
    listener: TcpListener,
    listener_config: ListenerConfig<I>,
    routes: Routes,
    in_flight: InFlightLimit,
    stop: StopSignal,
) -> Result<(), tonic::transport::Error>
where
    I: ToHolder + Clone + Send + Sync + Unpin + 'static,
{
    let server = configure_grpc_server(&listener_config.limits);
    let (connections, accepting) = spawn_tls_accept_loop(listener, listener_config, stop.clone());
    let incoming = ReceiverStream::new(connections).map(Ok::<_, io::Error>);

    let served = server
        .layer(in_flight)
        .layer(tower::layer::layer_fn(GrpcOnly))
        .add_routes(routes)
        .serve_with_incoming_shutdown(incoming, wait_for_stop(stop))
        .await;
    accepting.abort();
    served
}

/// Returns a gRPC server builder with the limits and timeouts that apply to every connection.
pub fn configure_grpc_server(limits: &LimitsSection) -> Server {
    // While the node is stalled, a client may time out and reset all of its calls before the node reads them. So allow one pending
    // reset per stream. More resets close the connection, as a defence against the rapid reset attack (CVE-2023-44487).
    let pending_resets_max = (limits.streams_per_connection as usize).max(PENDING_RESETS_MIN);

    // Do not set a grace period for the connection age: with a grace period, tonic 0.14.9 never sends GOAWAY. Because there is no
    // grace period, calls and streams in flight continue after the age limit.
    let server = match limits.connection_age_seconds {
        0 => Server::builder(),
        seconds => Server::builder().max_connection_age(Duration::from_secs(seconds)),
    };
    server
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(limits.streams_per_connection)
        .http2_max_pending_accept_reset_streams(Some(pending_resets_max))
        .http2_max_header_list_size(HEADERS_BYTES_MAX)
        .http2_keepalive_interval(Some(Duration::from_millis(KEEP_ALIVE_MS)))
        .http2_keepalive_timeout(Some(Duration::from_millis(KEEP_ALIVE_ANSWER_MS_MAX)))
}

/// Starts a task that accepts connections until `stop`. Returns a channel with the connections that have completed their handshake,
/// and the task's handle.
pub fn spawn_tls_accept_loop<I: ToHolder + Send + Sync + 'static>(
    listener: TcpListener,
    listener_config: ListenerConfig<I>,
    stop: StopSignal,
) -> (mpsc::Receiver<AcceptedConnection<I>>, JoinHandle<()>) {
    let (accepted_tx, connections) = mpsc::channel(QUEUED_CONNECTIONS_MAX);
    (connections, tokio::spawn(run_accept_loop(listener, Arc::new(listener_config), accepted_tx, stop)))
}

pub type Request = tonic::codegen::http::Request<tonic::body::Body>;
pub type Response = tonic::codegen::http::Response<tonic::body::Body>;

/// Answers non-gRPC requests with HTTP status 415, as the gRPC specification asks. A normal gRPC error has HTTP status 200, which a
/// plain HTTP client would mistake for success.
#[derive(Clone)]
pub struct GrpcOnly<S>(pub S);

impl<S: tower::Service<Request, Response = Response>> tower::Service<Request> for GrpcOnly<S> {
    type Response = Response;
    type Error = S::Error;
    type Future = Either<S::Future, Ready<Result<Response, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        const ADVICE: &str =
            "this port serves only gRPC; Vault's HTTP API is at the address in [transit] or [tokens]\n";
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

async fn run_accept_loop<I: ToHolder + Send + Sync + 'static>(
    listener: TcpListener,
    listener_config: Arc<ListenerConfig<I>>,
    accepted_tx: mpsc::Sender<AcceptedConnection<I>>,
    stop: StopSignal,
) {
    let connection_limit =
        ConnectionLimit::new(listener_config.limits.connections, None, listener_config.service.clone());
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
                    let work = handshake_and_admit(stream, from.ip(), listener_config.clone(), connection_limit.clone(), warnings.clone(), accepted_tx.clone());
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

/// Performs the handshake of a new connection. If the handshake fails, closes the connection and counts the failure.
async fn handshake_and_admit<I: ToHolder>(
    stream: TcpStream,
    address: IpAddr,
    listener_config: Arc<ListenerConfig<I>>,
    connection_limit: Arc<ConnectionLimit>,
    warnings: Arc<ExpiryWarnings>,
    accepted_tx: mpsc::Sender<AcceptedConnection<I>>,
) {
    if let Some(service) = &listener_config.only_while_healthy
        && service.check_can_answer().is_err()
    {
        return;
    }

    let limit = Duration::from_millis(HANDSHAKE_MS_MAX);
    let handshake = listener_config.traffic.guard_counting_failed_handshake();
    let tls = &listener_config.tls;
    let port = listener_config.port;
    let generation = tls.reload_generation();
    let stream = match tokio::time::timeout(limit, accept_tls(stream, tls.configs().server_config(port))).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => {
            log_tls_incompatibility(port, address, &error);
            return audit_if_certificate_refused(&listener_config, address, &error);
        }
        Err(_) => return,
    };
    if stream.get_ref().1.alpn_protocol().unwrap_or(NO_ALPN) != listener_config.protocol {
        return;
    }

    if port.is_for_tokens() {
        // Only HTTP/2 needs a read limit, because it buffers as much as its windows allow. HTTP/1.1 reads a body only when the
        // handler asks for it.
        let read_bytes_max = if listener_config.protocol == HTTP2 { STRANGER_HTTP2_BYTES_MAX } else { usize::MAX };
        let (watch, slot) = AdmissionWatch::new(connection_limit, listener_config.traffic.clone(), read_bytes_max);
        let Some(info) = (listener_config.admit)(Bytes::new(), address) else { return };

        let connection = AcceptedConnection::new(stream, listener_config, info, Proof::Token(watch));
        // While this task lasts, the connection counts as a handshake in flight.
        if accepted_tx.send(connection).await.is_ok() && slot.hold().await {
            handshake.mark_succeeded();
        }
        return;
    }

    let Some((leaf, cert_info)) = peer_leaf_certificate(&stream) else { return };
    if warnings.warn_if_due_for_renewal(&cert_info, listener_config.clock.now()) {
        listener_config.traffic.handshakes_expiring.inc();
    }

    let Some(info) = (listener_config.admit)(leaf, address) else { return };
    if let Some(service) = &listener_config.service {
        service.note_caller_certificate(&cert_info);
    }
    handshake.mark_succeeded();

    let Some(slot) = connection_limit.try_acquire_slot(&info.to_holder(), &listener_config.traffic) else { return };
    let chain = ProvenChain::new(stream.get_ref().1, tls.clone(), port, generation);
    let proven = ProvenCertificate { chain, expires_at: cert_info.expires_at, since: Instant::now(), _slot: slot };
    // The send fails only if the listener has stopped.
    let _ = accepted_tx.send(AcceptedConnection::new(stream, listener_config, info, Proof::Certificate(proven))).await;
}

/// Writes an audit record if the handshake failed because the client's certificate was refused. Clients without a certificate, such
/// as port scanners and load balancer probes, are not audited.
fn audit_if_certificate_refused<I>(listener_config: &ListenerConfig<I>, address: IpAddr, error: &io::Error) {
    let Some(service) = &listener_config.service else { return };
    let cause = error.get_ref().and_then(|inner| inner.downcast_ref());
    let Some(rustls::Error::InvalidCertificate(why)) = cause else { return };

    let expired_at = match why {
        CertificateError::ExpiredContext { not_after, .. } => Some(UnixMs(not_after.as_secs() * 1_000)),
        _ => None,
    };
    service.audit_refused_certificate(address, expired_at);
}

/// Returns the leaf certificate that the handshake verified, both as DER and parsed.
fn peer_leaf_certificate(stream: &TlsStream<TcpStream>) -> Option<(Bytes, LeafCertificate)> {
    let leaf = Bytes::copy_from_slice(stream.get_ref().1.peer_certificates()?.first()?);
    let cert_info = parse_leaf_certificate(&leaf)?;
    Some((leaf, cert_info))
}

async fn accept_tls(stream: TcpStream, tls: Arc<ServerConfig>) -> io::Result<TlsStream<TcpStream>> {
    stream.set_nodelay(true)?;
    TlsAcceptor::from(tls).accept(stream).await
}

/// Logs handshake failures that the client's own error message does not explain. Any client can trigger them, so each cause is
/// logged only once per hour.
fn log_tls_incompatibility(port: ListenerKind, address: IpAddr, error: &io::Error) {
    use rustls::PeerIncompatible::*;
    const LOG_INTERVAL: Duration = Duration::from_secs(3_600);
    static LOGGED_AT: Mutex<BTreeMap<&str, Instant>> = Mutex::new(BTreeMap::new());

    let Some(rustls::Error::PeerIncompatible(reason)) = error.get_ref().and_then(|inner| inner.downcast_ref()) else {
        return;
    };
    let advice = match reason {
        SupportedVersionsExtensionRequired | Tls12NotOfferedOrEnabled => match port {
            ListenerKind::Kmip => "it does not support TLS 1.3; for KMIP you can set [kmip] tls12 = true",
            ListenerKind::Transit | ListenerKind::TokenTransit => {
                "it does not support TLS 1.3; for Transit you can set [transit] tls12 = true"
            }
            _ => "it does not support TLS 1.3, which this port needs",
        },
        NoSignatureSchemesInCommon => {
            "it does not support the algorithm of this node's certificate; use P-256 in [tls.clients] and [tls.tokens], or \
             RSA in [tls.kmip]"
        }
        // If a client supports only RSA key exchange, it sends no key exchange groups. rustls reports the missing groups before it
        // compares the cipher suites.
        NoCipherSuitesInCommon | NoKxGroupsInCommon => {
            "it has no cipher suite in common with this node, which needs ECDHE with AES-GCM or ChaCha20; the client may \
             also need an RSA server certificate, which [tls.kmip] can hold"
        }
        _ => return,
    };

    let mut logged_at = LOGGED_AT.lock();
    if logged_at.get(advice).is_none_or(|time| time.elapsed() >= LOG_INTERVAL) {
        logged_at.insert(advice, Instant::now());
        tracing::warn!(%address, "a client could not connect: {advice}");
    }
}

#[cfg(test)]
#[path = "listen_tests.rs"]
mod tests;
