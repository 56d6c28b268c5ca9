//! A man-in-the-middle proxy between a caller and a node, with a valid certificate on each side. It forwards and
//! records all traffic. On request it replaces text in the responses, as a malicious node could.

use crate::error::{ErrorContext, Result};
use crate::flood::connect_tls;
use crate::pki::{CertificateAuthority, TestCredentials};
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;

type RecordedTraffic = Arc<Mutex<Vec<u8>>>;
/// A text to find, and its replacement.
type Replacement = Arc<Mutex<Option<(String, String)>>>;

/// The proxy. It stops when it is dropped.
pub struct MitmProxy {
    /// Where it listens.
    pub address: SocketAddrV4,
    traffic: RecordedTraffic,
    replacement: Replacement,
    task: JoinHandle<()>,
}

/// The node behind the proxy, and the identity with which the proxy connects to it.
#[derive(Clone)]
struct Upstream {
    node: SocketAddrV4,
    ca: PathBuf,
    who: TestCredentials,
    traffic: RecordedTraffic,
    replacement: Replacement,
}

impl MitmProxy {
    /// Listens with a node certificate from `authority`, and connects to the node as `who`.
    pub async fn start(
        node: SocketAddrV4,
        authority: &CertificateAuthority,
        who: &TestCredentials,
    ) -> Result<MitmProxy> {
        let server_credentials = authority.issue("node", "99")?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, listener.local_addr()?.port());
        let (acceptor, traffic, replacement) =
            (tls_acceptor(&server_credentials)?, RecordedTraffic::default(), Replacement::default());
        let upstream = Upstream {
            node,
            ca: authority.cert_path(),
            who: who.clone(),
            traffic: traffic.clone(),
            replacement: replacement.clone(),
        };
        let task = tokio::spawn(async move {
            while let Ok((caller, _)) = listener.accept().await {
                tokio::spawn(upstream.clone().forward_connection(caller, acceptor.clone()));
            }
        });
        Ok(MitmProxy { address, traffic, replacement, task })
    }

    /// From now on, answers have `with` in place of `word`.
    ///
    /// # Panics
    /// If their lengths differ: frames and messages must keep theirs.
    pub fn replace_in_responses(&self, word: &str, with: &str) {
        assert_eq!(word.len(), with.len());
        *self.replacement.lock().expect("no holder panics") = Some((word.into(), with.into()));
    }

    /// All forwarded bytes, decrypted.
    pub fn recorded_traffic(&self) -> Vec<u8> {
        self.traffic.lock().expect("no holder panics").clone()
    }
}

impl Drop for MitmProxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn tls_acceptor(server_credentials: &TestCredentials) -> Result<TlsAcceptor> {
    let cert = CertificateDer::from_pem_file(&server_credentials.cert).context("certificate")?;
    let key = PrivateKeyDer::from_pem_file(&server_credentials.key).context("key")?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().context("TLS")?;
    let mut config = config.with_no_client_auth().with_single_cert(vec![cert], key).context("key")?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}

impl Upstream {
    async fn forward_connection(self, caller: TcpStream, acceptor: TlsAcceptor) {
        let (Ok(caller), Ok(node)) =
            (acceptor.accept(caller).await, connect_tls(self.node, &self.ca, Some(&self.who), b"h2").await)
        else {
            return;
        };
        let ((from_caller, to_caller), (from_node, to_node)) = (split(caller), split(node));
        let no_replacement = Replacement::default();
        tokio::join!(
            forward_bytes(from_caller, to_node, &self.traffic, &no_replacement),
            forward_bytes(from_node, to_caller, &self.traffic, &self.replacement)
        );
    }
}

/// Copies one direction until either side closes.
async fn forward_bytes(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    traffic: &RecordedTraffic,
    replacement: &Replacement,
) {
    let mut bytes = vec![0; 1 << 16];
    while let Ok(count @ 1..) = from.read(&mut bytes).await {
        traffic.lock().expect("no holder panics").extend_from_slice(&bytes[..count]);
        if let Some((word, with)) = replacement.lock().expect("no holder panics").as_ref() {
            let found: Vec<usize> = memchr::memmem::find_iter(&bytes[..count], word).collect();
            found.into_iter().for_each(|at| bytes[at..at + with.len()].copy_from_slice(with.as_bytes()));
        }
        if to.write_all(&bytes[..count]).await.and(to.flush().await).is_err() {
            return;
        }
    }
    drop(to.shutdown().await);
}
