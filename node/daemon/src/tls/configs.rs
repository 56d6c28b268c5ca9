//! Reads all TLS files once, and builds the configurations for listeners and for calls to peers.

use super::{
    callers::CallerVerifier,
    files::{
        KeyFileError, file_error, read_authorities, read_certificate_chain, read_earliest_expiry, read_private_key,
    },
    refusals::RefusalLoggingVerifier,
    verifier::{PeerVerifier, parse_node_identity, parse_peer_certificate},
};
use crate::{
    config::{DaemonConfig, TlsFiles},
    listen, peer_framing,
};
use claviger_core::crypto::key_encoding;
use claviger_core::{
    name::{NodeId, Segment},
    secret::Secret32,
    time::UnixMs,
};
use claviger_env::network::PeerCertificate;
use claviger_server::{LeafCertificate, parse_leaf_certificate};
use rustls::{
    ClientConfig, ServerConfig,
    client::{Resumption, danger::ServerCertVerifier},
    crypto::{CryptoProvider, aws_lc_rs},
    server::{NoClientAuth, NoServerSessionStorage, danger::ClientCertVerifier},
    version::{TLS12, TLS13},
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

/// A listener of the node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ListenerKind {
    Clients,
    Kmip,
    Transit,
    Peers,
    TokenGrpc,
    /// Transit or AWS KMS, with tokens.
    TokenHttp,
}

impl ListenerKind {
    /// Such a listener never asks for a certificate.
    pub fn is_for_tokens(self) -> bool {
        matches!(self, ListenerKind::TokenGrpc | ListenerKind::TokenHttp)
    }
}

/// All TLS settings, from one reading of the files.
pub struct TlsConfigs {
    /// For the callers' listener.
    pub clients: Arc<ServerConfig>,
    pub kmip: Arc<ServerConfig>,
    pub transit: Arc<ServerConfig>,
    pub token_grpc: Arc<ServerConfig>,
    pub token_http: Arc<ServerConfig>,
    /// For the peers' listener.
    pub peers: Arc<ServerConfig>,
    /// For calls to peers.
    pub dial: Arc<ClientConfig>,
    /// Our number and identity key, as peers see them.
    pub identity: PeerCertificate,
    /// The trust domain of our peers.
    pub domain: Segment,
    /// When each certificate expires, by its setting in the configuration. For authorities: when the first one expires.
    pub expiries: Vec<(&'static str, UnixMs)>,
    callers_verifier: Arc<dyn ClientCertVerifier>,
    peers_verifier: Arc<dyn ClientCertVerifier>,
}

impl TlsConfigs {
    /// Reads and checks all files of a configuration.
    ///
    /// # Errors
    /// The first file that cannot be used: missing, readable by others, expired, key and certificate do not match, or
    /// not of this node.
    pub fn load(config: &DaemonConfig, now: UnixMs) -> Result<TlsConfigs, KeyFileError> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let clients = NodeCertificateAndKey::load(&config.tls_clients.cert, &config.tls_clients.key, now)?;
        let peers = NodeCertificateAndKey::load(&config.tls_peers.cert, &config.tls_peers.key, now)?;
        clients.check_node_id_and_get_trust_domain(&config.tls_clients.cert, config.node.id)?;
        let domain = peers.check_node_id_and_get_trust_domain(&config.tls_peers.cert, config.node.id)?;
        let identity = parse_peer_certificate(&peers.chain[0], &domain)
            .map_err(|error| file_error(&config.tls_peers.cert, error))?;
        let callers = RefusalLoggingVerifier::new(CallerVerifier::load(config, &provider)?, "tls.clients");
        let nodes = peers.build_peer_verifier(&config.tls_peers, &provider, &domain, now)?;
        let logging_nodes_verifier = RefusalLoggingVerifier::new(nodes.clone(), "tls.peers");
        let mut expiries = vec![
            ("tls.clients", clients.cert_info.expires_at),
            ("tls.clients.ca", read_earliest_expiry(&config.tls_clients.ca)?),
            ("tls.peers", peers.cert_info.expires_at),
            ("tls.peers.ca", read_earliest_expiry(&config.tls_peers.ca)?),
        ];
        let tokens = config.tls_tokens.as_ref().map(|files| NodeCertificateAndKey::load(&files.cert, &files.key, now));
        let tokens = tokens.transpose()?;
        expiries.extend(tokens.as_ref().map(|tokens| ("tls.tokens", tokens.cert_info.expires_at)));
        let for_callers =
            |protocol, tls12| clients.clone().into_server_config(&provider, callers.clone(), protocol, tls12);
        let for_tokens = |protocol| {
            tokens.as_ref().unwrap_or(&clients).clone().into_server_config(
                &provider,
                Arc::new(NoClientAuth),
                protocol,
                false,
            )
        };
        Ok(TlsConfigs {
            clients: for_callers(listen::HTTP2, false)?,
            kmip: for_callers(listen::NO_ALPN, config.protocols.kmip_tls12)?,
            transit: for_callers(listen::NO_ALPN, false)?,
            token_grpc: for_tokens(listen::HTTP2)?,
            token_http: for_tokens(listen::NO_ALPN)?,
            peers: peers.clone().into_server_config(
                &provider,
                logging_nodes_verifier.clone(),
                peer_framing::PROTOCOL,
                false,
            )?,
            dial: peers.into_client_config(&provider, nodes)?,
            identity,
            domain,
            expiries,
            callers_verifier: callers.clone(),
            peers_verifier: logging_nodes_verifier,
        })
    }

    /// For the next handshake at a listener.
    pub fn server_config(&self, port: ListenerKind) -> Arc<ServerConfig> {
        Arc::clone(match port {
            ListenerKind::Clients => &self.clients,
            ListenerKind::Kmip => &self.kmip,
            ListenerKind::Transit => &self.transit,
            ListenerKind::Peers => &self.peers,
            ListenerKind::TokenGrpc => &self.token_grpc,
            ListenerKind::TokenHttp => &self.token_http,
        })
    }

    /// True if a handshake at this listener would accept the chain, which begins with the leaf.
    pub(super) fn accepts_chain(&self, port: ListenerKind, chain: &[CertificateDer<'_>]) -> bool {
        let verifier = match port {
            ListenerKind::Clients | ListenerKind::Kmip | ListenerKind::Transit => &self.callers_verifier,
            ListenerKind::Peers => &self.peers_verifier,
            ListenerKind::TokenGrpc | ListenerKind::TokenHttp => return false,
        };
        chain.split_first().is_some_and(|(leaf, rest)| verifier.verify_client_cert(leaf, rest, UnixTime::now()).is_ok())
    }
}

/// The seed of the node's identity key, for signatures outside TLS. It is the key of the certificate for peers.
///
/// # Errors
/// The file is not an Ed25519 key in PKCS #8.
pub fn read_identity_seed(files: &TlsFiles) -> Result<Secret32, KeyFileError> {
    let seed = key_encoding::ed25519_seed_from_pkcs8(read_private_key(&files.key)?.secret_der());
    seed.ok_or_else(|| file_error(&files.key, "a node's key must be Ed25519, in PKCS #8"))
}

/// Our certificate and key for callers or for peers.
struct NodeCertificateAndKey {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    cert_info: LeafCertificate,
    cert_file: PathBuf,
    key_file: PathBuf,
}

impl NodeCertificateAndKey {
    fn load(cert_file: &Path, key_file: &Path, now: UnixMs) -> Result<NodeCertificateAndKey, KeyFileError> {
        let (chain, key) = (read_certificate_chain(cert_file)?, read_private_key(key_file)?);
        let cert_info = parse_leaf_certificate(&chain[0])
            .ok_or_else(|| file_error(cert_file, "holds no certificate that can be read"))?;
        if cert_info.expires_at < now {
            return Err(file_error(cert_file, format!("expired at {}; renew it", cert_info.expires_at)));
        }
        Ok(NodeCertificateAndKey { chain, key, cert_info, cert_file: cert_file.into(), key_file: key_file.into() })
    }

    fn clone(&self) -> NodeCertificateAndKey {
        NodeCertificateAndKey {
            chain: self.chain.clone(),
            key: self.key.clone_key(),
            cert_info: self.cert_info.clone(),
            cert_file: self.cert_file.clone(),
            key_file: self.key_file.clone(),
        }
    }

    /// The certificate's trust domain. Refuses a certificate that names another node than the configuration.
    fn check_node_id_and_get_trust_domain(&self, cert: &Path, configured: NodeId) -> Result<Segment, KeyFileError> {
        let (domain, claims) = parse_node_identity(&self.cert_info).map_err(|error| file_error(cert, error))?;
        if claims == configured {
            return Ok(domain);
        }
        Err(file_error(cert, format!("is the certificate of node {claims}, but node.id is {configured}")))
    }

    /// The verifier of peers. It must accept our own certificate too: otherwise the other nodes would refuse it.
    fn build_peer_verifier(
        &self,
        files: &TlsFiles,
        provider: &Arc<CryptoProvider>,
        domain: &Segment,
        now: UnixMs,
    ) -> Result<Arc<PeerVerifier>, KeyFileError> {
        let verifier = PeerVerifier::new(read_authorities(&files.ca)?, provider.clone(), domain.clone());
        let verifier = verifier.map_err(|error| file_error(&files.ca, error))?;
        let now = UnixTime::since_unix_epoch(std::time::Duration::from_millis(now.0));
        let us = ServerName::IpAddress(std::net::IpAddr::from([127, 0, 0, 1]).into());
        let (leaf, rest) = (&self.chain[0], &self.chain[1..]);
        let to_file_error = |e| file_error(&files.cert, format!("other nodes would not accept it: {e}"));
        verifier.verify_server_cert(leaf, rest, &us, &[], now).map_err(to_file_error)?;
        verifier.verify_client_cert(leaf, rest, now).map_err(to_file_error)?;
        Ok(Arc::new(verifier))
    }

    fn into_server_config(
        self,
        provider: &Arc<CryptoProvider>,
        verifier: Arc<dyn ClientCertVerifier>,
        protocol: &[u8],
        tls12: bool,
    ) -> Result<Arc<ServerConfig>, KeyFileError> {
        let versions: &[_] = if tls12 { &[&TLS13, &TLS12] } else { &[&TLS13] };
        let builder = ServerConfig::builder_with_provider(provider.clone()).with_protocol_versions(versions);
        let builder =
            builder.map_err(|e| file_error(&self.cert_file, e.to_string()))?.with_client_cert_verifier(verifier);
        let config = builder.with_single_cert(self.chain, self.key);
        let mut config = config.map_err(|e| file_error(&self.key_file, key_mismatch_message(&self.cert_file, &e)))?;
        config.alpn_protocols.extend((protocol != listen::NO_ALPN).then(|| protocol.to_vec()));
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }

    fn into_client_config(
        self,
        provider: &Arc<CryptoProvider>,
        verifier: Arc<dyn ServerCertVerifier>,
    ) -> Result<Arc<ClientConfig>, KeyFileError> {
        let builder = ClientConfig::builder_with_provider(provider.clone()).with_protocol_versions(&[&TLS13]);
        let builder = builder.map_err(|e| file_error(&self.cert_file, e.to_string()))?;
        // rustls calls every custom verifier `dangerous`. Ours checks more than the default one.
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        let config = builder.with_client_auth_cert(self.chain, self.key);
        let mut config = config.map_err(|e| file_error(&self.key_file, key_mismatch_message(&self.cert_file, &e)))?;
        config.alpn_protocols = vec![peer_framing::PROTOCOL.to_vec()];
        config.resumption = Resumption::disabled();
        Ok(Arc::new(config))
    }
}

fn key_mismatch_message(cert: &Path, e: &rustls::Error) -> String {
    format!("is not the key of {}: {e}", cert.display())
}
