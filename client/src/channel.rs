//! One connection to one node: opened when it is needed, kept while it works, and dropped when it breaks.

use crate::addresses::{FailedAddresses, connect_to_any};
use crate::config::Endpoint;
use crate::error::ConnectFailed;
use crate::renewal::ReloadingCredentials;
use crate::socket::Socket;
use crate::tls::CertificateRequestRecorder;
use crate::tls_alert::{AlertCell, AlertRecordingStream};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{future, io, time::Duration};
use tokio::time::{Instant, timeout};
use tokio::{net::TcpStream, net::lookup_host, sync::watch};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tonic::transport::Channel;
use tower::service_fn;

/// The server name for the TLS handshake if the address is not a valid server name. Nodes are identified by their URI instead.
const SERVER_NAME: &str = "claviger.invalid";
/// The time between two pings on an idle connection.
const KEEP_ALIVE_MS: u64 = 10_000;
/// How long to wait for the answer to a ping.
const KEEP_ALIVE_ANSWER_MS: u64 = 5_000;
/// A node counts as silent (unresponsive) if it does not answer within twice the latency of its last answer. So a slow link is not
/// mistaken for a dead node. These two constants are the lower and upper bounds of that timeout.
const SILENCE_MIN: Duration = Duration::from_millis(300);
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// How long a measured latency stays valid. An older measurement may be misleading, because it may be the last, slow answer of a node
/// that the client then stopped using.
const LATENCY_KEPT: Duration = Duration::from_secs(3);
/// If no node behind an endpoint can answer, the client waits at least this long before it reconnects to look for another node. Each such
/// search costs TLS handshakes.
const RECONNECT_PAUSE: Duration = Duration::from_millis(250);
/// How many times the client retries if the connection closes during the handshake. A load balancer accepts a connection first, and
/// closes it if the node that it chose is down.
const DROPPED_HANDSHAKES_MAX: usize = 3;

/// A node, and the connection to it.
pub(crate) struct NodeChannel {
    pub(crate) endpoint: Endpoint,
    /// The newest attempt to connect, in flight or done. Concurrent calls wait for the same attempt, each up to its own time limit.
    newest: Mutex<Option<watch::Receiver<Option<DialResult>>>>,
    /// When the current series of unanswered attempts to connect began. None while there is a connection.
    dialling_since: Arc<Mutex<Option<Instant>>>,
    last_answer: Mutex<Option<LastAnswer>>,
    failed_addresses: Mutex<FailedAddresses>,
    /// The last time that a search for another node failed, because every new connection led to a node that had already refused the call.
    last_futile_search: Mutex<Option<Instant>>,
}

type DialResult = Result<OpenChannel, ConnectFailed>;

#[derive(Clone, Copy)]
struct LastAnswer {
    at: Instant,
    latency: Duration,
}

/// An open connection. Each connection has a number, which is used to check whether it has been replaced.
#[derive(Clone)]
pub(crate) struct OpenChannel {
    number: u64,
    opened: Instant,
    address: SocketAddr,
    /// Whether the DNS name has another address of the same IP version. One IPv4 and one IPv6 address usually belong to a single node.
    pub(crate) has_other_addresses: bool,
    /// The node's certificate, in DER. It distinguishes the nodes behind one address.
    pub(crate) node_certificate: Option<Arc<[u8]>>,
    pub(crate) channel: Channel,
    /// The TLS alert with which the node closed the connection, if any.
    pub(crate) alert: AlertCell,
}

impl NodeChannel {
    pub(crate) fn new(endpoint: Endpoint) -> Self {
        NodeChannel {
            endpoint,
            newest: Mutex::new(None),
            dialling_since: Arc::default(),
            last_answer: Mutex::new(None),
            failed_addresses: Mutex::default(),
            last_futile_search: Mutex::default(),
        }
    }

    /// Records the latency of a request that was sent at `sent` and was answered just now.
    pub(crate) fn record_answer_latency(&self, sent: Instant) {
        let now = Instant::now();
        *lock(&self.last_answer) = Some(LastAnswer { at: now, latency: now - sent });
    }

    /// Returns the time at which the node will count as silent (unresponsive) for a request that was sent at `sent`. An answer to any
    /// other call postpones this time.
    pub(crate) fn counts_as_silent_at(&self, sent: Instant) -> Instant {
        let recent = lock(&self.last_answer).filter(|answer| sent.duration_since(answer.at) < LATENCY_KEPT);
        let answer = recent.unwrap_or(LastAnswer { at: sent, latency: Duration::ZERO });

        sent.max(answer.at) + (2 * answer.latency).clamp(SILENCE_MIN, SILENCE_MAX)
    }

    pub(crate) fn dialling_since(&self) -> Option<Instant> {
        *lock(&self.dialling_since)
    }

    /// Returns the current connection, or opens a new one. Connecting may take up to `connect`, but this caller waits only up to
    /// `limit`.
    pub(crate) async fn get_or_connect(
        &self,
        tls: &Arc<ReloadingCredentials>,
        connect: Duration,
        limit: Duration,
    ) -> DialResult {
        let result = async {
            let (joined, dialled) = self.join_or_start_dial(tls, connect);
            match wait_for_dial(dialled).await {
                // The failed attempt belonged to another call, which may have started it long ago. So try once more with a new attempt.
                Err(_) if joined => {
                    let (_, redialled) = self.join_or_start_dial(tls, connect);
                    wait_for_dial(redialled).await
                }
                result => result,
            }
        };
        timeout(limit, result).await.unwrap_or(Err(ConnectFailed::Late))
    }

    /// A new connection, only for this caller.
    pub(crate) async fn connect_new(&self, tls: &Arc<ReloadingCredentials>, limit: Duration) -> DialResult {
        let failed = lock(&self.failed_addresses).clone();
        timeout(limit, dial(&self.endpoint, failed, tls.clone())).await.unwrap_or(Err(ConnectFailed::Late))
    }

    /// Forgets a connection, unless it was replaced already. Calls in flight keep using it. The next connection prefers another
    /// address.
    pub(crate) fn forget_connection(&self, failed: &OpenChannel) {
        lock(&self.failed_addresses).record(failed.address);
        lock(&self.newest)
            .take_if(|dialled| matches!(&*dialled.borrow(), Some(Ok(open)) if open.number == failed.number));
    }

    pub(crate) fn leave_unless_new(&self, connection: &OpenChannel) {
        if connection.opened.elapsed() >= RECONNECT_PAUSE {
            self.forget_connection(connection);
        }
    }

    pub(crate) fn pause_search(&self) {
        *lock(&self.last_futile_search) = Some(Instant::now());
    }

    pub(crate) fn is_search_paused(&self) -> bool {
        lock(&self.last_futile_search).is_some_and(|at| at.elapsed() < RECONNECT_PAUSE)
    }

    /// Returns the newest attempt to connect, and whether another call started it. Starts a new attempt if there is none, or if the last
    /// attempt failed.
    fn join_or_start_dial(
        &self,
        tls: &Arc<ReloadingCredentials>,
        connect: Duration,
    ) -> (bool, watch::Receiver<Option<DialResult>>) {
        let mut newest = lock(&self.newest);
        if let Some(dialled) = newest.as_ref().filter(|dialled| !has_dial_failed(dialled)) {
            return (true, dialled.clone());
        }

        let (sender, receiver) = watch::channel(None);
        let endpoint = self.endpoint.clone();
        let failed = lock(&self.failed_addresses).clone();
        let tls = tls.clone();
        let dialling_since = self.dialling_since.clone();
        lock(&dialling_since).get_or_insert_with(Instant::now);

        tokio::spawn(async move {
            let result = timeout(connect, dial(&endpoint, failed, tls)).await.unwrap_or(Err(ConnectFailed::Late));
            if !matches!(result, Err(ConnectFailed::Late)) {
                *lock(&dialling_since) = None;
            }
            sender.send_replace(Some(result));
        });

        *newest = Some(receiver.clone());
        (false, receiver)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn wait_for_dial(mut dialled: watch::Receiver<Option<DialResult>>) -> DialResult {
    let result = dialled.wait_for(Option::is_some).await;
    result.ok().and_then(|result| result.clone()).unwrap_or(Err(ConnectFailed::Late))
}

/// Returns true if an attempt to connect has failed, or can never finish because its tokio runtime has shut down.
fn has_dial_failed(dialled: &watch::Receiver<Option<DialResult>>) -> bool {
    match &*dialled.borrow() {
        Some(result) => result.is_err(),
        None => dialled.has_changed().is_err(),
    }
}

fn next_channel_number() -> u64 {
    use std::sync::atomic::{AtomicU64, Ordering};
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Connects with TCP, TLS and HTTP/2. We open the TLS stream ourselves and hand it to tonic. This way TLS errors keep their types, and
/// tonic cannot reconnect by itself when the connection breaks.
async fn dial(endpoint: &Endpoint, failed: FailedAddresses, tls: Arc<ReloadingCredentials>) -> DialResult {
    let tls = tls.reload_if_changed().config.clone();
    let resolved = lookup_host(endpoint.authority()).await.map_err(|e| ConnectFailed::Unreachable(e.to_string()))?;
    let mut addresses: Vec<SocketAddr> = resolved.collect();
    failed.sort(&mut addresses);

    let (address, stream) =
        connect_to_any(&addresses, |address| connect_tcp_and_tls(endpoint, address, tls.clone())).await?;
    let has_other_addresses = addresses.iter().any(|other| *other != address && other.is_ipv4() == address.is_ipv4());
    let (_, session) = stream.get_ref();
    let node_certificate = session.peer_certificates().and_then(|chain| Some(Arc::from(&chain.first()?[..])));

    let (stream, alert) = AlertRecordingStream::new(stream);
    let slot = Arc::new(Mutex::new(Some(TokioIo::new(stream))));
    let connector = service_fn(move |_| future::ready(take_stream(&slot)));
    let channel = tonic_endpoint(endpoint)?.connect_with_connector(connector).await;
    let channel = channel.map_err(|_| ConnectFailed::Handshake("the node does not speak HTTP/2".into()))?;

    Ok(OpenChannel {
        number: next_channel_number(),
        opened: Instant::now(),
        address,
        has_other_addresses,
        node_certificate,
        channel,
        alert,
    })
}

fn take_stream<T>(slot: &Mutex<Option<T>>) -> Result<T, io::Error> {
    let stream = slot.lock().map_err(|_| io::ErrorKind::BrokenPipe)?.take();
    stream.ok_or_else(|| io::ErrorKind::NotConnected.into())
}

async fn connect_tcp_and_tls(
    endpoint: &Endpoint,
    address: SocketAddr,
    mut tls: Arc<rustls::ClientConfig>,
) -> Result<(SocketAddr, TlsStream<Socket>), ConnectFailed> {
    let unreachable = |e: io::Error| ConnectFailed::Unreachable(e.to_string());
    let recorder = CertificateRequestRecorder::attach(&mut tls);
    let connector = TlsConnector::from(tls);
    let mut dropped = 0;

    let stream = loop {
        let tcp = TcpStream::connect(address).await.map_err(unreachable)?;
        tcp.set_nodelay(true).map_err(unreachable)?;
        match connector.connect(server_name(endpoint.authority()), Socket::new(tcp)).await {
            Err(e) if is_dropped_handshake(&e) && dropped < DROPPED_HANDSHAKES_MAX => dropped += 1,
            result => break result.map_err(|e| ConnectFailed::Handshake(describe_tls_error(&e)))?,
        }
    };

    if stream.get_ref().1.alpn_protocol() != Some(b"h2") {
        return Err(ConnectFailed::Handshake("the other side does not speak HTTP/2".into()));
    }
    if recorder.was_asked() {
        let reason = "this port requires a certificate; tokens work only at the port in `[tokens] grpc`";
        return Err(ConnectFailed::Handshake(reason.into()));
    }

    Ok((address, stream))
}

fn is_dropped_handshake(error: &io::Error) -> bool {
    matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe)
}

/// Describes a rustls error in words that an operator can understand.
fn describe_tls_error(failure: &io::Error) -> String {
    let cause = failure.get_ref().and_then(|e| e.downcast_ref::<rustls::Error>());
    let Some(rustls::Error::InvalidCertificate(error)) = cause else { return failure.to_string() };

    match error {
        rustls::CertificateError::Other(refusal) => refusal.0.to_string(),
        rustls::CertificateError::UnknownIssuer
        | rustls::CertificateError::BadSignature
        // This error means that the configured CA has the same name as the certificate's issuer, but a different key type.
        | rustls::CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "its certificate is not from the configured CA".into()
        }
        rustls::CertificateError::Expired | rustls::CertificateError::ExpiredContext { .. } => {
            "its certificate has expired".into()
        }
        other => format!("its certificate is refused: {other}"),
    }
}

fn server_name(authority: &str) -> ServerName<'static> {
    let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    ServerName::try_from(host).unwrap_or_else(|_| ServerName::try_from(SERVER_NAME).expect("a name that TLS knows"))
}

fn tonic_endpoint(endpoint: &Endpoint) -> Result<tonic::transport::Endpoint, ConnectFailed> {
    let bad = |_| ConnectFailed::Unreachable("the address is not a valid host and port".into());
    let origin = format!("https://{}", endpoint.authority()).parse().map_err(bad)?;
    // The scheme is `http` because tonic would otherwise add its own TLS on top of ours.
    let target = tonic::transport::Endpoint::from_shared(format!("http://{}", endpoint.authority()));
    let target = target.map_err(|_| ConnectFailed::Unreachable("the address is not a valid host and port".into()))?;

    Ok(target
        .origin(origin)
        .http2_keep_alive_interval(Duration::from_millis(KEEP_ALIVE_MS))
        .keep_alive_timeout(Duration::from_millis(KEEP_ALIVE_ANSWER_MS))
        .keep_alive_while_idle(true))
}
