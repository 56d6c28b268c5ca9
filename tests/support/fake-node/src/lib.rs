//! claviger-fake-node: real TCP, TLS and gRPC, with the answers that a test wants. For tests of the client and the command line.

#[cfg(unix)]
pub mod pod;
mod roles;

#[allow(clippy::all, reason = "generated code")]
mod services {
    tonic::include_proto!("claviger.v1");
}

use claviger_client::{Client, Config, Files};
use claviger_proto::v1;
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, SanType};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use services::{cluster_server, crypto_server, keys_server, roles_server, seal_server};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};
use tokio_stream::StreamExt;
use tonic::codegen::{BoxStream, Bytes};
use tonic::{Request, Response, Status, Streaming, transport::Server};

/// The key of all tests.
pub const NAME: &str = "tenants/default/keys/k";

/// A client of these nodes.
pub fn new_client_with_deadline(pki: &TestPki, addresses: &[String], deadline_ms: u64) -> Client {
    let (cert, key) = pki.issue_valid_until("caller", &["spiffe://example.org/claviger/service/app"], 4000);
    let mut config = Config::new(addresses.join(",").parse().unwrap(), Files { ca: pki.ca_path(), cert, key });
    config.deadline = Duration::from_millis(deadline_ms);
    Client::new(&config).unwrap()
}

/// An open node with this script.
pub fn start_open_fake_node(pki: &TestPki, number: u64, script: Script) -> FakeNode {
    let uri = format!("spiffe://example.org/claviger/node/{number}");
    FakeNode::start(pki, &pki.issue_valid_until(&format!("node{number}"), &[&uri], 4000), v1::SealState::Open, script)
}

static NEXT_AUTHORITY_ID: AtomicU32 = AtomicU32::new(1);

/// An authority, and a folder for the certificates that it issues.
pub struct TestPki {
    pub folder: tempfile::TempDir,
    pub issuer: Issuer<'static, KeyPair>,
}

impl Default for TestPki {
    fn default() -> Self {
        TestPki::new()
    }
}

impl TestPki {
    pub fn new() -> Self {
        let mut params = CertificateParams::default();
        let (name, nonce) = (rcgen::DnType::CommonName, NEXT_AUTHORITY_ID.fetch_add(1, Ordering::Relaxed));
        params.distinguished_name.push(name, format!("test authority {nonce}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let key = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("ca.crt"), params.self_signed(&key).unwrap().pem()).unwrap();
        TestPki { folder, issuer: Issuer::new(params, key) }
    }

    pub fn ca_path(&self) -> PathBuf {
        self.folder.path().join("ca.crt")
    }

    /// Issues a certificate with these URIs, valid until this year. Returns the paths of certificate and key.
    pub fn issue_valid_until(&self, stem: &str, uris: &[&str], until: i32) -> (PathBuf, PathBuf) {
        self.issue_for_years(stem, uris, 1975..until)
    }

    /// The same, valid in these years.
    pub fn issue_for_years(&self, stem: &str, uris: &[&str], years: std::ops::Range<i32>) -> (PathBuf, PathBuf) {
        let mut params = CertificateParams::default();
        params.not_before = rcgen::date_time_ymd(years.start, 1, 1);
        params.not_after = rcgen::date_time_ymd(years.end, 1, 1);
        params.subject_alt_names = uris.iter().map(|u| SanType::URI((*u).try_into().unwrap())).collect();
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
        let key = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let (cert_path, key_path) = (self.file_path(stem, "crt"), self.file_path(stem, "key"));
        fs::write(&cert_path, certificate.pem()).unwrap();
        fs::write(&key_path, key.serialize_pem()).unwrap();
        #[cfg(unix)]
        fs::set_permissions(&key_path, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
        (cert_path, key_path)
    }

    fn file_path(&self, stem: &str, extension: &str) -> PathBuf {
        self.folder.path().join(format!("{stem}.{extension}"))
    }
}

/// A call that the node has received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedCall {
    pub rpc: &'static str,
    pub request_id: Vec<u8>,
    pub min_revision: u64,
}

/// Decides the answer: a revision, or a refusal. It gets the call, or the item of a stream, and the number of earlier
/// ones.
pub type Script = Arc<dyn Fn(&ReceivedCall, usize) -> Result<u64, Status> + Send + Sync>;

/// A fake node that runs until it is dropped.
pub struct FakeNode {
    pub address: SocketAddr,
    pub received_calls: Arc<Mutex<Vec<ReceivedCall>>>,
    /// A runtime of its own, so that its connections end with the node.
    runtime: Option<Runtime>,
}

impl Drop for FakeNode {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl FakeNode {
    pub fn start(pki: &TestPki, certificate: &(PathBuf, PathBuf), state: v1::SealState, script: Script) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let received_calls = Arc::new(Mutex::new(Vec::new()));
        let fake = FakeService { script, state, received_calls: received_calls.clone() };
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(server_tls_config(&pki.ca_path(), certificate)));
        runtime.spawn(async move { serve(TcpListener::from_std(listener).unwrap(), acceptor, fake).await });
        FakeNode { address, received_calls, runtime: Some(runtime) }
    }

    /// How many calls of this name were received.
    pub fn count_calls(&self, rpc: &str) -> usize {
        self.received_calls.lock().unwrap().iter().filter(|call| call.rpc == rpc).count()
    }

    pub fn copy_of_received_calls(&self) -> Vec<ReceivedCall> {
        self.received_calls.lock().unwrap().clone()
    }
}

/// A ciphertext with this end is refused when it is re-encrypted.
const DAMAGED: &[u8] = b"damaged";
/// A message with this plaintext gets no answer, neither in a call of its own nor on a stream.
pub const NO_ANSWER: &[u8] = b"no answer";
/// An item with this plaintext gets no answer on a stream. A call of its own is answered.
pub const ANSWERED_ONLY_AS_CALL: &[u8] = b"answered alone";
/// An item with this plaintext breaks its stream. A call of its own is answered.
pub const BREAKS_STREAM: &[u8] = b"breaks off";
/// If a script returns this revision, an encryption gets no answer.
pub const HANGS: u64 = u64::MAX;
/// If a script returns this revision when a stream is opened, the stream is never read.
pub const NEVER_READ: u64 = 0;

/// If a script returns this revision, the cluster has lost its other two voters.
pub const WITHOUT_MAJORITY: u64 = u64::MAX - 1;

pub fn constant_script(answer: impl Fn() -> Result<u64, Status> + Send + Sync + 'static) -> Script {
    Arc::new(move |_, _| answer())
}

fn server_tls_config(ca: &Path, (cert, key): &(PathBuf, PathBuf)) -> rustls::ServerConfig {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(ca).unwrap()).unwrap();
    let verifier = rustls::server::WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone());
    let mut config = rustls::ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_client_cert_verifier(verifier.build().unwrap())
        .with_single_cert(
            vec![CertificateDer::from_pem_file(cert).unwrap()],
            PrivateKeyDer::from_pem_file(key).unwrap(),
        )
        .unwrap();
    config.alpn_protocols = vec![b"h2".to_vec()];
    config
}

async fn serve(listener: TcpListener, acceptor: tokio_rustls::TlsAcceptor, fake: FakeService) {
    let (sender, receiver) = tokio::sync::mpsc::channel(16);
    let accept = async move {
        while let Ok((tcp, _)) = listener.accept().await {
            if let Ok(tls) = acceptor.accept(tcp).await {
                let _ = sender.send(Ok::<_, std::io::Error>(tls)).await;
            }
        }
    };
    let server = Server::builder()
        .add_service(crypto_server::CryptoServer::new(fake.clone()))
        .add_service(keys_server::KeysServer::new(fake.clone()))
        .add_service(roles_server::RolesServer::new(fake.clone()))
        .add_service(seal_server::SealServer::new(fake.clone()))
        .add_service(cluster_server::ClusterServer::new(fake))
        .serve_with_incoming(tokio_stream::wrappers::ReceiverStream::new(receiver));
    let _ = tokio::join!(accept, server);
}

#[derive(Clone)]
struct FakeService {
    script: Script,
    state: v1::SealState,
    received_calls: Arc<Mutex<Vec<ReceivedCall>>>,
}

impl FakeService {
    fn record_call_and_run_script(
        &self,
        rpc: &'static str,
        request_id: &[u8],
        read: Option<v1::ReadOptions>,
    ) -> Result<u64, Status> {
        let call =
            ReceivedCall { rpc, request_id: request_id.to_vec(), min_revision: read.map_or(0, |r| r.min_revision) };
        let mut received_calls = self.received_calls.lock().unwrap();
        received_calls.push(call.clone());
        (self.script)(&call, received_calls.len() - 1)
    }

    fn run_script_and_build_key(
        &self,
        rpc: &'static str,
        name: String,
        id: &[u8],
    ) -> Result<(Option<v1::Key>, u64), Status> {
        let revision = self.record_call_and_run_script(rpc, id, None)?;
        Ok((
            Some(v1::Key { name, revision, primary_version: 1, state: 1, algorithm: 1, ..Default::default() }),
            revision,
        ))
    }
}

/// A voter that cannot be reached.
fn unreachable_voter(node: u64) -> v1::NodeStatus {
    v1::NodeStatus { node, votes: true, ..Default::default() }
}

type RpcResult<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl crypto_server::Crypto for FakeService {
    async fn encrypt(&self, request: Request<v1::EncryptRequest>) -> RpcResult<v1::EncryptResponse> {
        let request = request.into_inner();
        let revision = self.record_call_and_run_script("Encrypt", &[], request.read)?;
        if request.plaintext == NO_ANSWER || revision == HANGS {
            std::future::pending::<()>().await;
        }
        Ok(Response::new(fake_encrypt_response(&request.plaintext, revision)))
    }
    async fn decrypt(&self, request: Request<v1::DecryptRequest>) -> RpcResult<v1::DecryptResponse> {
        let request = request.into_inner();
        let revision = self.record_call_and_run_script("Decrypt", &[], request.read)?;
        Ok(Response::new(v1::DecryptResponse { plaintext: request.ciphertext.slice(128..), version: 1, revision }))
    }
    async fn re_encrypt(&self, request: Request<v1::ReEncryptRequest>) -> RpcResult<v1::ReEncryptResponse> {
        let request = request.into_inner();
        let revision = self.record_call_and_run_script("ReEncrypt", &[], request.read)?;
        let ciphertext = request.ciphertext;
        Ok(Response::new(v1::ReEncryptResponse { ciphertext, version: 2, source_version: 1, revision }))
    }
    /// Refuses items without a plaintext, and leaves out those that get no answer.
    async fn batch_encrypt(&self, request: Request<v1::BatchEncryptRequest>) -> RpcResult<v1::BatchEncryptResponse> {
        use v1::batch_encrypt_result::Outcome;
        let request = request.into_inner();
        let revision = self.record_call_and_run_script("BatchEncrypt", &[], request.read)?;
        let outcome = |item: v1::EncryptRequest| match item.plaintext.is_empty() {
            true => Outcome::Error(disabled_item_error()),
            false => Outcome::Response(fake_encrypt_response(&item.plaintext, revision)),
        };
        let result = |item| v1::BatchEncryptResult { outcome: Some(outcome(item)) };
        let results = request.requests.into_iter().filter(|item| item.plaintext != NO_ANSWER).map(result).collect();
        Ok(Response::new(v1::BatchEncryptResponse { results, revision }))
    }
    /// Refuses items that are too short.
    async fn batch_decrypt(&self, request: Request<v1::BatchDecryptRequest>) -> RpcResult<v1::BatchDecryptResponse> {
        use v1::batch_decrypt_result::Outcome;
        let request = request.into_inner();
        let revision = self.record_call_and_run_script("BatchDecrypt", &[], request.read)?;
        let outcome = |item: v1::DecryptRequest| match item.ciphertext.len() < 128 {
            true => Outcome::Error(to_item_error(&Status::invalid_argument("refused: the ciphertext does not open"))),
            false => {
                let plaintext = item.ciphertext.slice(128..);
                Outcome::Response(v1::DecryptResponse { plaintext, version: 1, revision })
            }
        };
        let result = |item| v1::BatchDecryptResult { outcome: Some(outcome(item)) };
        let results = request.requests.into_iter().map(result).collect();
        Ok(Response::new(v1::BatchDecryptResponse { results, revision }))
    }
    /// Refuses items that are too short. An item without a name gets an outcome that this release does not know.
    async fn batch_re_encrypt(
        &self,
        request: Request<v1::BatchReEncryptRequest>,
    ) -> RpcResult<v1::BatchReEncryptResponse> {
        use v1::batch_re_encrypt_result::Outcome;
        let request = request.into_inner();
        let revision = self.record_call_and_run_script("BatchReEncrypt", &[], request.read)?;
        let outcome = |item: v1::ReEncryptRequest| match item.ciphertext.len() < 128
            || item.ciphertext.ends_with(DAMAGED)
        {
            true => Outcome::Error(to_item_error(&Status::invalid_argument("refused: the ciphertext does not open"))),
            false => Outcome::Response(v1::ReEncryptResponse {
                ciphertext: [&item.ciphertext[..], b" new"].concat().into(),
                version: 2,
                source_version: 1,
                revision,
            }),
        };
        let result = |item: v1::ReEncryptRequest| v1::BatchReEncryptResult {
            outcome: (!item.name.is_empty()).then(|| outcome(item)),
        };
        let results = request.requests.into_iter().map(result).collect();
        Ok(Response::new(v1::BatchReEncryptResponse { results, revision }))
    }

    /// Returns each piece unchanged, after a header without meaning. A piece that begins with `!` ends the stream with
    /// an error, and one that begins with `.` ends it without one.
    async fn encrypt_stream(
        &self,
        request: Request<Streaming<v1::EncryptStreamRequest>>,
    ) -> RpcResult<BoxStream<v1::EncryptStreamResponse>> {
        use v1::{encrypt_stream_request::Part as Asked, encrypt_stream_response::Part};
        let revision = self.record_call_and_run_script("EncryptStream", &[], None)?;
        let header: Bytes = [&b"CLAV\x01\x02\0\0"[..], &[0; 104]].concat().into();
        let started = Part::Started(v1::EncryptStreamStarted { header, version: 1, revision });
        let answer = move |frame: Result<v1::EncryptStreamRequest, Status>| match frame?.part.unwrap() {
            Asked::Start(_) => Ok::<_, Status>(Some(started.clone())),
            Asked::Plaintext(piece) => Ok(echo_piece_or_end_stream(piece)?.map(Part::Ciphertext)),
        };
        let answers = request.into_inner().map(answer);
        let answers = answers.take_while(|answer| !matches!(answer, Ok(None)));
        Ok(Response::new(Box::pin(answers.map(|part| Ok(v1::EncryptStreamResponse { part: part? })))))
    }

    /// The same as for encryption, but without a header.
    async fn decrypt_stream(
        &self,
        request: Request<Streaming<v1::DecryptStreamRequest>>,
    ) -> RpcResult<BoxStream<v1::DecryptStreamResponse>> {
        use v1::{decrypt_stream_request::Part as Asked, decrypt_stream_response::Part};
        let revision = self.record_call_and_run_script("DecryptStream", &[], None)?;
        let answer = move |frame: Result<v1::DecryptStreamRequest, Status>| match frame?.part.unwrap() {
            Asked::Start(_) => Ok::<_, Status>(Some(Part::Started(v1::DecryptStreamStarted { version: 1, revision }))),
            Asked::Ciphertext(piece) => Ok(echo_piece_or_end_stream(piece)?.map(Part::Plaintext)),
        };
        let answers = request.into_inner().map(answer);
        let answers = answers.take_while(|answer| !matches!(answer, Ok(None)));
        Ok(Response::new(Box::pin(answers.map(|part| Ok(v1::DecryptStreamResponse { part: part? })))))
    }

    /// Answers each item as its call would be answered.
    async fn pipeline(
        &self,
        request: Request<Streaming<v1::PipelineRequest>>,
    ) -> RpcResult<BoxStream<v1::PipelineResponse>> {
        let (fake, frames) = (self.clone(), request.into_inner());
        if self.record_call_and_run_script("Pipeline", &[], None)? == NEVER_READ {
            let unread = frames.map(|_| Err(Status::unknown("read after all")));
            return Ok(Response::new(Box::pin(tokio_stream::pending().chain(unread))));
        }
        let answers = frames
            .filter_map(move |frame| frame.map(|frame| fake.answer_pipeline_item(frame)).transpose())
            .map(Result::flatten);
        Ok(Response::new(Box::pin(answers)))
    }
}

impl FakeService {
    /// The answer to an item, or an error that ends the stream. None for no answer.
    fn answer_pipeline_item(&self, frame: v1::PipelineRequest) -> Option<Result<v1::PipelineResponse, Status>> {
        use v1::{pipeline_request::Ask, pipeline_response::Outcome};
        let v1::PipelineRequest { id, ask: request } = frame;
        let Some(Ask::Encrypt(item)) = request else { return Some(Err(Status::unimplemented("fake"))) };
        if item.plaintext == NO_ANSWER || item.plaintext == ANSWERED_ONLY_AS_CALL {
            return None;
        }
        if item.plaintext == BREAKS_STREAM {
            return Some(Err(Status::unavailable("unavailable: the node stops")));
        }
        let outcome = match self.record_call_and_run_script("Item", &[], item.read) {
            Ok(_) if item.plaintext.is_empty() => Outcome::Error(disabled_item_error()),
            Ok(revision) => Outcome::Encrypt(fake_encrypt_response(&item.plaintext, revision)),
            Err(status) => Outcome::Error(to_item_error(&status)),
        };
        Some(Ok(v1::PipelineResponse { id, outcome: Some(outcome), cut_off: false }))
    }
}

fn fake_encrypt_response(plaintext: &[u8], revision: u64) -> v1::EncryptResponse {
    let ciphertext = [&b"CLAV\x01\x01\0\0"[..], &[0; 120], plaintext].concat().into();
    v1::EncryptResponse { ciphertext, version: 1, revision }
}

fn to_item_error(status: &Status) -> v1::ItemError {
    v1::ItemError { code: status.code() as i32, reason: String::new(), message: status.message().into() }
}

fn disabled_item_error() -> v1::ItemError {
    v1::ItemError { code: 9, reason: "disabled".into(), message: "refused: the key is disabled".into() }
}

#[tonic::async_trait]
impl keys_server::Keys for FakeService {
    async fn create_key(&self, request: Request<v1::CreateKeyRequest>) -> RpcResult<v1::CreateKeyResponse> {
        let request = request.into_inner();
        let (key, revision) = self.run_script_and_build_key("CreateKey", request.name, &request.request_id)?;
        Ok(Response::new(v1::CreateKeyResponse { key, revision }))
    }
    async fn get_key(&self, request: Request<v1::GetKeyRequest>) -> RpcResult<v1::GetKeyResponse> {
        let request = request.into_inner();
        let revision = self.record_call_and_run_script("GetKey", &[], request.read)?;
        Ok(Response::new(v1::GetKeyResponse {
            annotations: None,
            key: Some(v1::Key { name: request.name, ..Default::default() }),
            revision,
        }))
    }
    /// The tenant's only key cannot be decrypted.
    async fn list_keys(&self, _: Request<v1::ListKeysRequest>) -> RpcResult<v1::ListKeysResponse> {
        let revision = self.record_call_and_run_script("ListKeys", &[], None)?;
        Ok(Response::new(v1::ListKeysResponse { unreadable_keys: 1, revision, ..Default::default() }))
    }
    /// Answers as a node before 0.4.0 does.
    async fn list_aliases(&self, _: Request<v1::ListAliasesRequest>) -> RpcResult<v1::ListAliasesResponse> {
        Err(Status::unimplemented(""))
    }
    async fn rotate_key(&self, request: Request<v1::RotateKeyRequest>) -> RpcResult<v1::RotateKeyResponse> {
        let request = request.into_inner();
        let (key, revision) = self.run_script_and_build_key("RotateKey", request.name, &request.request_id)?;
        Ok(Response::new(v1::RotateKeyResponse { key, revision }))
    }
}

#[tonic::async_trait]
impl seal_server::Seal for FakeService {
    async fn get_seal_status(&self, _: Request<v1::GetSealStatusRequest>) -> RpcResult<v1::GetSealStatusResponse> {
        self.record_call_and_run_script("GetSealStatus", &[], None)?;
        let answer = v1::GetSealStatusResponse {
            node: 1,
            state: self.state.into(),
            threshold: 3,
            shares: 5,
            ..Default::default()
        };
        Ok(Response::new(answer))
    }
    async fn initialize(&self, _: Request<v1::InitializeRequest>) -> RpcResult<v1::InitializeResponse> {
        let revision = self.record_call_and_run_script("Initialize", &[], None)?;
        Ok(Response::new(v1::InitializeResponse { lineage: vec![7; 32].into(), revision, ..Default::default() }))
    }
    async fn seal_node(&self, _: Request<v1::SealNodeRequest>) -> RpcResult<v1::SealNodeResponse> {
        self.record_call_and_run_script("SealNode", &[], None)?;
        Ok(Response::new(v1::SealNodeResponse::default()))
    }
    async fn seal_all(&self, _: Request<v1::SealAllRequest>) -> RpcResult<v1::SealAllResponse> {
        let revision = self.record_call_and_run_script("SealAll", &[], None)?;
        Ok(Response::new(v1::SealAllResponse { seal_epoch: 1, revision }))
    }
}

#[tonic::async_trait]
impl cluster_server::Cluster for FakeService {
    async fn get_cluster_status(
        &self,
        _: Request<v1::GetClusterStatusRequest>,
    ) -> RpcResult<v1::GetClusterStatusResponse> {
        let revision = self.record_call_and_run_script("GetClusterStatus", &[], None)?;
        let me = v1::NodeStatus {
            node: 1,
            reachable: true,
            state: self.state.into(),
            role: "leader".into(),
            ..Default::default()
        };
        Ok(Response::new(v1::GetClusterStatusResponse {
            node: 1,
            leader: 1,
            term: 1,
            revision,
            nodes: if revision == WITHOUT_MAJORITY {
                vec![me, unreachable_voter(2), unreachable_voter(3)]
            } else {
                vec![me]
            },
            ..Default::default()
        }))
    }
}

/// The answer to a piece. `None` ends the stream without an error.
fn echo_piece_or_end_stream(piece: Bytes) -> Result<Option<Bytes>, Status> {
    match piece.first() {
        Some(b'!') => Err(Status::failed_precondition("refused: the key is disabled")),
        Some(b'.') => Ok(None),
        Some(_) | None => Ok(Some(piece)),
    }
}
