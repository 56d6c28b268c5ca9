//! A man-in-the-middle proxy between a caller and a node, with a valid certificate on each side. It forwards and
//! records all traffic. On request it replaces text in the responses, as a malicious node could.

use crate::error::{About, Result};
use crate::flood::connect;
use crate::pki::{Authority, Credentials};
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

type Heard = Arc<Mutex<Vec<u8>>>;
/// A text to find, and its replacement.
type Lie = Arc<Mutex<Option<(String, String)>>>;

/// The proxy. It stops when it is dropped.
pub struct Proxy {
    /// Where it listens.
    pub address: SocketAddrV4,
    heard: Heard,
    lie: Lie,
    task: JoinHandle<()>,
}

/// The node behind the proxy, and the identity with which the proxy connects to it.
#[derive(Clone)]
struct Behind {
    node: SocketAddrV4,
    ca: PathBuf,
    who: Credentials,
    heard: Heard,
    lie: Lie,
}

impl Proxy {
    /// Listens with a node certificate from `authority`, and connects to the node as `who`.
    pub async fn before(node: SocketAddrV4, authority: &Authority, who: &Credentials) -> Result<Proxy> {
        let shown = authority.issue("node", "99")?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, listener.local_addr()?.port());
        let (acceptor, heard, lie) = (acceptor(&shown)?, Heard::default(), Lie::default());
        let behind = Behind { node, ca: authority.cert(), who: who.clone(), heard: heard.clone(), lie: lie.clone() };
        let task = tokio::spawn(async move {
            while let Ok((caller, _)) = listener.accept().await {
                tokio::spawn(behind.clone().passes_on(caller, acceptor.clone()));
            }
        });
        Ok(Proxy { address, heard, lie, task })
    }

    /// From now on, answers have `with` in place of `word`.
    ///
    /// # Panics
    /// If their lengths differ: frames and messages must keep theirs.
    pub fn replace(&self, word: &str, with: &str) {
        assert_eq!(word.len(), with.len());
        *self.lie.lock().expect("no holder panics") = Some((word.into(), with.into()));
    }

    /// All forwarded bytes, decrypted.
    pub fn heard(&self) -> Vec<u8> {
        self.heard.lock().expect("no holder panics").clone()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn acceptor(shown: &Credentials) -> Result<TlsAcceptor> {
    let cert = CertificateDer::from_pem_file(&shown.cert).about("certificate")?;
    let key = PrivateKeyDer::from_pem_file(&shown.key).about("key")?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().about("TLS")?;
    let mut config = config.with_no_client_auth().with_single_cert(vec![cert], key).about("key")?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}

impl Behind {
    async fn passes_on(self, caller: TcpStream, acceptor: TlsAcceptor) {
        let (Ok(caller), Ok(node)) =
            (acceptor.accept(caller).await, connect(self.node, &self.ca, &self.who, b"h2").await)
        else {
            return;
        };
        let ((from_caller, to_caller), (from_node, to_node)) = (split(caller), split(node));
        let truth = Lie::default();
        tokio::join!(
            hand_on(from_caller, to_node, &self.heard, &truth),
            hand_on(from_node, to_caller, &self.heard, &self.lie)
        );
    }
}

/// Copies one direction until either side closes.
async fn hand_on(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, heard: &Heard, lie: &Lie) {
    let mut bytes = vec![0; 1 << 16];
    while let Ok(count @ 1..) = from.read(&mut bytes).await {
        heard.lock().expect("no holder panics").extend_from_slice(&bytes[..count]);
        if let Some((word, with)) = lie.lock().expect("no holder panics").as_ref() {
            let found: Vec<usize> = memchr::memmem::find_iter(&bytes[..count], word).collect();
            found.into_iter().for_each(|at| bytes[at..at + with.len()].copy_from_slice(with.as_bytes()));
        }
        if to.write_all(&bytes[..count]).await.and(to.flush().await).is_err() {
            return;
        }
    }
    drop(to.shutdown().await);
}
