//! Overloads a node, with connections that stay silent and streams that never end.

use crate::error::{ErrorContext, Result};
use crate::node::NodeSettings;
use crate::pki::TestCredentials;
use prost::Message;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use std::net::SocketAddrV4;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// Raises this process's limit of open files, so that it can hold `count` connections.
pub fn allow_open_files(count: usize) -> Result<()> {
    let limit = getrlimit(Resource::Nofile);
    let wanted = Some(u64::try_from(count).unwrap_or(u64::MAX) + 1_000);
    let current = limit.current.max(wanted);
    setrlimit(Resource::Nofile, Rlimit { current, maximum: limit.maximum.max(current) }).context("limit of open files")
}

/// Opens `count` TCP connections and sends nothing on them.
pub async fn open_silent_connections(node: SocketAddrV4, count: usize) -> Result<Vec<TcpStream>> {
    allow_open_files(count)?;
    let mut held = Vec::with_capacity(count);
    for _ in 0..count {
        held.push(TcpStream::connect(node).await.context("connect")?);
    }
    Ok(held)
}

/// How a node reacted to a flood of streams.
#[derive(Debug, Default)]
pub struct FloodOutcome {
    /// Streams that the node reset as refused (RFC 9113 §7, REFUSED_STREAM).
    pub refused: usize,
    /// Whether it ended the connection (GOAWAY).
    pub closed: bool,
}

/// Opens streams on one connection without ever ending a request, as no client library would, and counts refusals.
pub async fn open_streams_and_count_refused(
    node: SocketAddrV4,
    ca: &Path,
    who: &TestCredentials,
    count: usize,
) -> Result<FloodOutcome> {
    let mut tls = open_unfinished_requests(node, ca, who, count).await?;
    Ok(count_refused_streams(&mut tls).await)
}

/// Opens `count` requests on one connection, and never sends their messages. They stay open as long as the connection.
pub async fn open_unfinished_requests(
    node: SocketAddrV4,
    ca: &Path,
    who: &TestCredentials,
    count: usize,
) -> Result<TlsStream<TcpStream>> {
    let mut tls = connect_tls(node, ca, Some(who), b"h2").await?;
    tls.write_all(&encode_unfinished_requests(node, count)?).await?;
    tls.flush().await?;
    Ok(tls)
}

/// The HTTP/2 preface, and the headers of `count` unfinished requests.
fn encode_unfinished_requests(node: SocketAddrV4, count: usize) -> Result<Vec<u8>> {
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    write_frame(&mut bytes, SETTINGS, 0, 0, &[]);
    let headers = encode_request_headers(node, "/claviger.v1.Crypto/Encrypt");
    for number in 0..count {
        let stream = u32::try_from(2 * number + 1).context("stream number")?;
        write_frame(&mut bytes, HEADERS, END_HEADERS, stream, &headers);
    }
    Ok(bytes)
}

/// Many calls sent at once over one connection. Response frames are read but not decoded, so the client costs almost
/// nothing.
pub struct CallFlood {
    tls: TlsStream<TcpStream>,
}

/// How much of the responses the client's flow control window admits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadMode {
    /// Everything.
    All,
    /// Only the first 64 KiB, like a stalled program whose connection stays alive.
    Stalled,
}

impl CallFlood {
    /// Sends the same call `count` times.
    pub async fn connect_and_send_calls(
        (node, ca, who): (SocketAddrV4, &Path, &TestCredentials),
        (path, request): (&str, &impl Message),
        count: usize,
        read_mode: ReadMode,
    ) -> Result<CallFlood> {
        let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        let window = if read_mode == ReadMode::All { i32::MAX as u32 } else { DEFAULT_WINDOW_BYTES };
        let window_of_streams = [&INITIAL_WINDOW_SIZE.to_be_bytes()[..], &window.to_be_bytes()].concat();
        write_frame(&mut bytes, SETTINGS, 0, 0, &window_of_streams);
        if read_mode == ReadMode::All {
            write_frame(&mut bytes, WINDOW_UPDATE, 0, 0, &(window - DEFAULT_WINDOW_BYTES).to_be_bytes());
        }
        let (headers, mut message) = (encode_request_headers(node, path), vec![0]);
        message.extend(u32::try_from(request.encoded_len()).context("length")?.to_be_bytes());
        request.encode(&mut message).context("message")?;
        for number in 0..count {
            let stream = u32::try_from(2 * number + 1).context("stream number")?;
            write_frame(&mut bytes, HEADERS, END_HEADERS, stream, &headers);
            write_frame(&mut bytes, DATA, END_STREAM, stream, &message);
        }
        let mut tls = connect_tls(node, ca, Some(who), b"h2").await?;
        tls.write_all(&bytes).await?;
        tls.flush().await?;
        Ok(CallFlood { tls })
    }

    /// Waits for the end of the next response. `None` once the node has closed the connection.
    pub async fn wait_for_next_response_end(&mut self) -> Result<Option<()>> {
        while let Ok((kind, flags, payload)) = read_frame(&mut self.tls).await {
            let mut answer = Vec::new();
            match (kind, flags) {
                (PING, 0) => write_frame(&mut answer, PING, ACK, 0, &payload),
                (SETTINGS, 0) => write_frame(&mut answer, SETTINGS, ACK, 0, &[]),
                (HEADERS | DATA, flags) if flags & END_STREAM != 0 => return Ok(Some(())),
                _ => continue,
            }
            if self.tls.write_all(&answer).await.is_err() || self.tls.flush().await.is_err() {
                break;
            }
        }
        Ok(None)
    }
}

/// Connects to node `to` with the peer certificate of node `as_if`, and sends nothing.
pub async fn open_silent_peer_connection(to: &NodeSettings, as_if: &NodeSettings) -> Result<TlsStream<TcpStream>> {
    let (ca, who) = &as_if.peers;
    connect_tls(to.listen.peers, ca, Some(who), b"claviger-peer/1").await
}

/// Opens a TLS connection with this ALPN protocol, and sends nothing. Without credentials, it presents no certificate.
pub async fn connect_tls(
    node: SocketAddrV4,
    ca: &Path,
    who: Option<&TestCredentials>,
    protocol: &[u8],
) -> Result<TlsStream<TcpStream>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(ca).context(ca.display())?).context("authority")?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().context("TLS")?;
    let config = config.with_root_certificates(roots);
    let mut config = match who {
        None => config.with_no_client_auth(),
        Some(who) => {
            let chain: Result<_, _> = CertificateDer::pem_file_iter(&who.cert).context("certificate")?.collect();
            let key = PrivateKeyDer::from_pem_file(&who.key).context("key")?;
            config.with_client_auth_cert(chain.context("certificate")?, key).context("key")?
        }
    };
    config.alpn_protocols = vec![protocol.to_vec()];
    let stream = TcpStream::connect(node).await?;
    stream.set_nodelay(true)?;
    Ok(TlsConnector::from(Arc::new(config)).connect(ServerName::IpAddress((*node.ip()).into()), stream).await?)
}

/// Counts refused streams, until none has been refused for a second or time is up.
async fn count_refused_streams(tls: &mut TlsStream<TcpStream>) -> FloodOutcome {
    let (mut flood, end) = (FloodOutcome::default(), Instant::now() + ANSWER_WITHIN);
    let mut quiet = end;
    while let Ok(Ok((kind, _, payload))) = timeout_at(quiet.min(end), read_frame(tls)).await {
        let code = payload.first_chunk::<4>().map(|b| u32::from_be_bytes(*b));
        match kind {
            RST_STREAM if code == Some(REFUSED_STREAM) => {
                flood.refused += 1;
                quiet = Instant::now() + Duration::from_secs(1);
            }
            GOAWAY => {
                flood.closed = true;
                break;
            }
            _ => {}
        }
    }
    flood
}

/// Reads one HTTP/2 frame. Returns its type, flags and payload.
async fn read_frame(tls: &mut TlsStream<TcpStream>) -> std::io::Result<(u8, u8, Vec<u8>)> {
    let mut head = [0; 9];
    tls.read_exact(&mut head).await?;
    let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
    let mut payload = vec![0; usize::try_from(length).unwrap_or(usize::MAX)];
    tls.read_exact(&mut payload).await?;
    Ok((head[3], head[4], payload))
}

/// RFC 9113 §4.1.
fn write_frame(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    let length = u32::try_from(payload.len()).expect("our frames are short");
    out.extend_from_slice(&length.to_be_bytes()[1..]);
    out.extend_from_slice(&[kind, flags]);
    out.extend_from_slice(&stream.to_be_bytes());
    out.extend_from_slice(payload);
}

/// A gRPC request's headers, literal and without Huffman coding (RFC 7541 §6.2.2).
fn encode_request_headers(node: SocketAddrV4, path: &str) -> Vec<u8> {
    const METHOD_POST: u8 = 0x83;
    const SCHEME_HTTPS: u8 = 0x87;
    let mut block = vec![METHOD_POST, SCHEME_HTTPS];
    let fields =
        [(":path", path), (":authority", &node.to_string()), ("content-type", "application/grpc"), ("te", "trailers")];
    for (name, value) in fields {
        block.push(0);
        for text in [name, value] {
            block.push(u8::try_from(text.len()).expect("shorter than 127 bytes"));
            block.extend_from_slice(text.as_bytes());
        }
    }
    block
}

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
/// The id of a setting (RFC 9113 §6.5.2), and its default.
const INITIAL_WINDOW_SIZE: u16 = 4;
const DEFAULT_WINDOW_BYTES: u32 = 65_535;
const REFUSED_STREAM: u32 = 7;
