//! TLS 1.3: the caller's credentials, and the verification of nodes.
//!
//! A node is identified by the only URI in its certificate, `spiffe://<domain>/claviger/node/<number>`. Its DNS name or address proves
//! nothing. The exception is the token port, which may present an ordinary server certificate instead.

use crate::config::{ConfigError, Files};
use crate::own_certificate::OwnCertificate;
use claviger_host::pem_file;
use claviger_host::private_file::is_accessible_to_other_users;
use claviger_host::x509::CertificateFields;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, aws_lc_rs, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, OtherError, RootCertStore, SignatureScheme};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fmt, fs, sync::Arc};

/// Longest PEM file that is read, in bytes.
const PEM_BYTES_MAX: u64 = 1 << 20;

const AUTHORITY_FIRST: &str = "its first certificate is a CA certificate: put the caller's own certificate first";

/// The identity in a node's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeIdentity {
    /// The trust domain.
    pub domain: String,
    /// The node's number.
    pub node: u64,
}

/// Why a certificate from the right CA is not accepted as a node's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The certificate has no URI, or more than one.
    NotOneUri,
    /// The certificate's URI does not identify a node.
    NotANode,
    /// The certificate's URI belongs to another trust domain.
    OtherDomain,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Refusal::NotOneUri => "its certificate must have exactly one URI",
            Refusal::NotANode => "its certificate is not a node's",
            Refusal::OtherDomain => "its certificate belongs to another trust domain",
        })
    }
}

impl std::error::Error for Refusal {}

/// The files that TLS needs.
#[derive(Clone)]
pub(crate) enum TlsFiles {
    Mutual(Files),
    /// Only the CA certificates, because the caller has a token.
    Authorities(PathBuf),
}

/// The caller's identity, and the configuration of every handshake.
pub(crate) struct ClientCredentials {
    pub(crate) config: Arc<ClientConfig>,
    /// The only URI in the caller's certificate. Empty without a certificate.
    pub(crate) identity: String,
    pub(crate) own: Option<OwnCertificate>,
    read: Certificates,
}

/// The certificates in the files.
#[derive(Clone, PartialEq)]
struct Certificates {
    /// The caller's chain. Empty if the caller has a token.
    chain: Vec<CertificateDer<'static>>,
    authorities: Vec<CertificateDer<'static>>,
}

impl ClientCredentials {
    pub(crate) fn copy_without_sessions(&self) -> Self {
        let mut config = ClientConfig::clone(&self.config);
        config.resumption = Resumption::default();

        ClientCredentials {
            config: Arc::new(config),
            identity: self.identity.clone(),
            own: self.own.clone(),
            read: self.read.clone(),
        }
    }

    /// Whether the files still have the same certificates. The key is not compared, because a new key needs a new
    /// certificate.
    pub(crate) fn has_same_certificates_as_files(&self, files: &TlsFiles) -> bool {
        read_chain_and_authorities(files).is_ok_and(|now| now == self.read)
    }
}

fn read_chain_and_authorities(files: &TlsFiles) -> Result<Certificates, ConfigError> {
    Ok(match files {
        TlsFiles::Mutual(files) => {
            Certificates { chain: read_certificates(&files.cert)?, authorities: read_certificates(&files.ca)? }
        }
        TlsFiles::Authorities(ca) => Certificates { chain: Vec::new(), authorities: read_certificates(ca)? },
    })
}

/// Reads the files, and makes the configuration of every handshake.
pub(crate) fn load_credentials(files: &TlsFiles, domain: Option<&str>) -> Result<ClientCredentials, ConfigError> {
    let read = read_chain_and_authorities(files)?;
    let Certificates { chain, authorities } = read.clone();
    let (TlsFiles::Mutual(Files { ca, .. }) | TlsFiles::Authorities(ca)) = files;

    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier = NodeVerifier {
        roots: root_store(ca, authorities)?,
        provider: provider.clone(),
        domain: domain.map(str::to_owned),
        accepts_host_names: chain.is_empty() && domain.is_none(),
    };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("aws-lc-rs speaks TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));

    let (mut config, identity, own) = match files {
        TlsFiles::Authorities(_) => (builder.with_no_client_auth(), String::new(), None),
        TlsFiles::Mutual(files) => {
            let identity = read_own_identity(&files.cert, &chain[0])?;
            let own = OwnCertificate::new(files.cert.clone(), &chain[0]);
            let config = builder
                .with_client_auth_cert(chain, read_private_key(&files.key)?)
                .map_err(|_| ConfigError::KeyMismatch(files.key.clone()))?;
            (config, identity, Some(own))
        }
    };
    config.alpn_protocols = vec![b"h2".to_vec()];

    Ok(ClientCredentials { config: Arc::new(config), identity, own, read })
}

fn read_own_identity(path: &Path, certificate: &CertificateDer<'_>) -> Result<String, ConfigError> {
    match single_uri(certificate) {
        Ok(uri) => Ok(uri),
        Err(_) if is_authority(certificate) => Err(ConfigError::Unreadable(path.into(), AUTHORITY_FIRST.into())),
        Err(_) => Err(ConfigError::NoIdentity(path.into())),
    }
}

/// Records whether the node asks for a client certificate when the caller uses a token. This reveals a wrong port: the port for
/// certificates always asks, and the token port never does.
#[derive(Debug, Default)]
pub(crate) struct CertificateRequestRecorder {
    was_asked: AtomicBool,
}

impl CertificateRequestRecorder {
    /// Installs the recorder in the configuration of one handshake, unless that configuration has a client certificate.
    pub(crate) fn attach(config: &mut Arc<ClientConfig>) -> Arc<Self> {
        let recorder = Arc::new(CertificateRequestRecorder::default());
        if !config.client_auth_cert_resolver.has_certs() {
            Arc::make_mut(config).client_auth_cert_resolver = recorder.clone();
        }
        recorder
    }

    pub(crate) fn was_asked(&self) -> bool {
        self.was_asked.load(Ordering::Relaxed)
    }
}

impl ResolvesClientCert for CertificateRequestRecorder {
    fn resolve(&self, _issuers: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.was_asked.store(true, Ordering::Relaxed);
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}

fn root_store(path: &Path, authorities: Vec<CertificateDer<'static>>) -> Result<RootCertStore, ConfigError> {
    let mut store = RootCertStore::empty();
    for certificate in authorities {
        store.add(certificate).map_err(|_| ConfigError::NotPem(path.into(), "usable CA certificate"))?;
    }
    Ok(store)
}

/// Reads all certificates in a file. Fails if there are none.
fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, ConfigError> {
    let chain = pem_file::parse_certificates(&read_pem_file(path)?);
    chain.filter(|c| !c.is_empty()).ok_or_else(|| ConfigError::NotPem(path.into(), "certificate"))
}

fn read_private_key(path: &Path) -> Result<PrivateKeyDer<'static>, ConfigError> {
    let metadata = fs::metadata(path).map_err(|e| ConfigError::Unreadable(path.into(), e.to_string()))?;
    if is_accessible_to_other_users(path, &metadata) {
        return Err(ConfigError::KeyTooOpen(path.into()));
    }

    pem_file::parse_private_key(&read_pem_file(path)?).map_err(|wanted| ConfigError::NotPem(path.into(), wanted))
}

fn read_pem_file(path: &Path) -> Result<Vec<u8>, ConfigError> {
    let unreadable = |reason: String| ConfigError::Unreadable(path.into(), reason);
    let length = fs::metadata(path).map_err(|e| unreadable(e.to_string()))?.len();
    if length > PEM_BYTES_MAX {
        return Err(unreadable("longer than any certificate or key".into()));
    }

    let bytes = fs::read(path).map_err(|e| unreadable(e.to_string()))?;
    Ok(claviger_host::utf16::decode_if_marked(&bytes).map_or(bytes, String::into_bytes))
}

fn is_authority(der: &CertificateDer<'_>) -> bool {
    CertificateFields::from_der(der).is_some_and(|fields| fields.is_authority())
}

/// The only URI among a certificate's alternative names (RFC 5280 §4.2.1.6).
fn single_uri(der: &CertificateDer<'_>) -> Result<String, Refusal> {
    let fields = CertificateFields::from_der(der).ok_or(Refusal::NotOneUri)?;
    let mut uris = fields.uris();
    match (uris.next(), uris.next()) {
        (Some(uri), None) => Ok(uri.to_owned()),
        _ => Err(Refusal::NotOneUri),
    }
}

/// Parses `spiffe://<domain>/claviger/node/<number>` exactly: the number has no leading zero.
fn parse_node_identity(uri: &str) -> Result<NodeIdentity, Refusal> {
    let parts: Vec<&str> = uri.strip_prefix("spiffe://").ok_or(Refusal::NotANode)?.split('/').collect();
    let [domain, "claviger", "node", number] = parts[..] else { return Err(Refusal::NotANode) };

    let node: u64 = number.parse().map_err(|_| Refusal::NotANode)?;
    if domain.is_empty() || node.to_string() != number {
        return Err(Refusal::NotANode);
    }
    Ok(NodeIdentity { domain: domain.to_owned(), node })
}

/// Accepts a certificate if the CA has issued it, and if its only URI names a node.
#[derive(Debug)]
struct NodeVerifier {
    roots: RootCertStore,
    provider: Arc<CryptoProvider>,
    domain: Option<String>,
    /// If true, an ordinary server certificate for the host name is also accepted, because `[tls.tokens]` may configure one. That
    /// certificate must have no URI. This rule excludes callers' certificates, which have a URI and come from the same CA, so a caller
    /// cannot pose as a node.
    accepts_host_names: bool,
}

impl NodeVerifier {
    fn verify_node_identity(&self, end_entity: &CertificateDer<'_>) -> Result<NodeIdentity, Refusal> {
        let node = parse_node_identity(&single_uri(end_entity)?)?;
        let same = self.domain.as_ref().is_none_or(|domain| *domain == node.domain);
        if same { Ok(node) } else { Err(Refusal::OtherDomain) }
    }
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let certificate = ParsedCertificate::try_from(end_entity)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&certificate, &self.roots, intermediates, now, algorithms)?;

        let has_no_uri =
            || CertificateFields::from_der(end_entity).is_some_and(|fields| fields.uris().next().is_none());
        if self.accepts_host_names && has_no_uri() {
            verify_server_name(&certificate, server_name)?;
        } else {
            self.verify_node_identity(end_entity)
                .map_err(|refusal| CertificateError::Other(OtherError(Arc::new(refusal))))?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("only TLS 1.3 is supported".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_malformed_node_uris() {
        let good = parse_node_identity("spiffe://example.org/claviger/node/3").unwrap();
        assert_eq!(good, NodeIdentity { domain: "example.org".into(), node: 3 });
        for bad in [
            "spiffe://example.org/claviger/service/3",
            "spiffe://example.org/claviger/node/03",
            "spiffe://example.org/claviger/node/+3",
            "spiffe://example.org/claviger/node/3/",
            "spiffe:///claviger/node/3",
            "https://example.org/claviger/node/3",
            "spiffe://example.org/claviger/node/",
        ] {
            assert_eq!(parse_node_identity(bad), Err(Refusal::NotANode), "{bad}");
        }
    }
}
