//! Builds the configurations for listeners and for calls to peers from the TLS files.

use super::{
    authorities::AuthorityKeys,
    callers::CallerVerifier,
    contents::{ContentsReader, TlsContents},
    files::{KeyFileError, file_error, read_private_key},
    refusals::RefusalLoggingVerifier,
};
use crate::{
    config::{DaemonConfig, TlsFiles},
    listen, peer_framing,
};
use claviger_core::crypto::key_encoding;
use claviger_core::{name::Segment, secret::Secret32, time::UnixMs};
use claviger_env::network::PeerCertificate;
use claviger_server::service::ValidityPeriod;
use rustls::{
    ClientConfig, ServerConfig,
    crypto::aws_lc_rs,
    server::{NoClientAuth, danger::ClientCertVerifier},
};
use rustls_pki_types::{CertificateDer, UnixTime};
use std::sync::Arc;

/// A listener of the node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ListenerKind {
    Clients,
    Kmip,
    Transit,
    Peers,
    TokenGrpc,
    TokenTransit,
    TokenAws,
}

impl ListenerKind {
    /// Returns true if the listener authenticates callers by token. Such a listener never asks for a client certificate.
    pub fn is_for_tokens(self) -> bool {
        matches!(self, ListenerKind::TokenGrpc | ListenerKind::TokenTransit | ListenerKind::TokenAws)
    }
}

/// All TLS configurations, built from the same reading of the TLS files.
pub struct TlsConfigs {
    /// For the callers' listener.
    pub clients: Arc<ServerConfig>,
    pub kmip: Arc<ServerConfig>,
    pub transit: Arc<ServerConfig>,
    pub token_grpc: Arc<ServerConfig>,
    pub token_transit: Arc<ServerConfig>,
    pub token_aws: Arc<ServerConfig>,
    /// For the peers' listener.
    pub peers: Arc<ServerConfig>,
    /// For calls to peers.
    pub dial: Arc<ClientConfig>,
    /// Our number and identity key, as peers see them.
    pub identity: PeerCertificate,
    /// The trust domain of our peers.
    pub domain: Segment,
    /// The validity period of each certificate, by setting name. For a CA file, this is the period of the CA that expires first.
    pub expiries: Vec<(&'static str, ValidityPeriod)>,
    callers_verifier: Arc<dyn ClientCertVerifier>,
    peers_verifier: Arc<dyn ClientCertVerifier>,
    contents: TlsContents,
}

impl TlsConfigs {
    /// Reads and checks all files of a configuration.
    ///
    /// # Errors
    /// Fails on the first unusable file: it is missing, readable by others or expired, the key does not match the certificate, or
    /// the certificate is not for this node.
    pub fn load(config: &DaemonConfig, now: UnixMs) -> Result<TlsConfigs, KeyFileError> {
        TlsConfigs::build(config, ContentsReader { config, now, old: None, refused: &mut Vec::new() }.read()?)
    }

    /// Reloads all files. If a file is unusable and its previous content stays in use, its error is added to `refused`.
    ///
    /// # Errors
    /// Fails if the whole reload must be rejected: see [`ContentsReader::read`].
    pub(super) fn load_again(
        &self,
        config: &DaemonConfig,
        now: UnixMs,
        refused: &mut Vec<KeyFileError>,
    ) -> Result<TlsConfigs, KeyFileError> {
        TlsConfigs::build(config, ContentsReader { config, now, old: Some(&self.contents), refused }.read()?)
    }

    fn build(config: &DaemonConfig, contents: TlsContents) -> Result<TlsConfigs, KeyFileError> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let TlsContents { clients, tokens, kmip, peers, clients_ca, peers_ca, meshes } = &contents;
        let (domain, identity) = peers.peer_identity()?;
        let callers = RefusalLoggingVerifier::new(CallerVerifier::new(clients_ca, meshes, &provider)?, "tls.clients");
        let nodes = Arc::new(peers.new_peer_verifier(peers_ca, AuthorityKeys::of(meshes.values()))?);
        let logging_nodes_verifier = RefusalLoggingVerifier::new(nodes.clone(), "tls.peers");
        let mut expiries = vec![
            ("tls.clients", ValidityPeriod::of(&clients.cert_info)),
            ("tls.clients.ca", clients_ca.validity),
            ("tls.peers", ValidityPeriod::of(&peers.cert_info)),
            ("tls.peers.ca", peers_ca.validity),
        ];
        expiries.extend(tokens.as_ref().map(|tokens| ("tls.tokens", ValidityPeriod::of(&tokens.cert_info))));
        expiries.extend(kmip.as_ref().map(|kmip| ("tls.kmip", ValidityPeriod::of(&kmip.cert_info))));

        let kmip = kmip.as_ref().unwrap_or(clients);
        let transit_tls12 = config.protocols.transit_tls12;
        let for_callers = |protocol, tls12| clients.to_server_config(&provider, callers.clone(), protocol, tls12);
        let for_tokens = |protocol, tls12| {
            tokens.as_ref().unwrap_or(clients).to_server_config(&provider, Arc::new(NoClientAuth), protocol, tls12)
        };
        Ok(TlsConfigs {
            clients: for_callers(listen::HTTP2, false)?,
            kmip: kmip.to_server_config(&provider, callers.clone(), listen::NO_ALPN, config.protocols.kmip_tls12)?,
            transit: for_callers(listen::NO_ALPN, transit_tls12)?,
            token_grpc: for_tokens(listen::HTTP2, false)?,
            token_transit: for_tokens(listen::NO_ALPN, transit_tls12)?,
            token_aws: for_tokens(listen::NO_ALPN, false)?,
            peers: peers.to_server_config(&provider, logging_nodes_verifier.clone(), peer_framing::PROTOCOL, false)?,
            dial: peers.to_client_config(&provider, nodes)?,
            identity,
            domain,
            expiries,
            callers_verifier: callers.clone(),
            peers_verifier: logging_nodes_verifier,
            contents,
        })
    }

    /// Returns the configuration to use for the next handshake at the listener `port`.
    pub fn server_config(&self, port: ListenerKind) -> Arc<ServerConfig> {
        Arc::clone(match port {
            ListenerKind::Clients => &self.clients,
            ListenerKind::Kmip => &self.kmip,
            ListenerKind::Transit => &self.transit,
            ListenerKind::Peers => &self.peers,
            ListenerKind::TokenGrpc => &self.token_grpc,
            ListenerKind::TokenTransit => &self.token_transit,
            ListenerKind::TokenAws => &self.token_aws,
        })
    }

    /// Returns true if a handshake at the listener `port` would accept `chain`. The chain must begin with the leaf.
    pub(super) fn accepts_chain(&self, port: ListenerKind, chain: &[CertificateDer<'_>]) -> bool {
        let verifier = match port {
            ListenerKind::Clients | ListenerKind::Kmip | ListenerKind::Transit => &self.callers_verifier,
            ListenerKind::Peers => &self.peers_verifier,
            ListenerKind::TokenGrpc | ListenerKind::TokenTransit | ListenerKind::TokenAws => return false,
        };
        chain.split_first().is_some_and(|(leaf, rest)| verifier.verify_client_cert(leaf, rest, UnixTime::now()).is_ok())
    }
}

/// Reads the seed of the node's identity key, for signatures outside TLS. The identity key is the key of the peer certificate.
///
/// # Errors
/// Fails if the file does not hold an Ed25519 key in PKCS #8.
pub fn read_identity_seed(files: &TlsFiles) -> Result<Secret32, KeyFileError> {
    let seed = key_encoding::ed25519_seed_from_pkcs8(read_private_key(&files.key)?.secret_der());
    seed.ok_or_else(|| file_error(&files.key, "a node's key must be Ed25519, in PKCS #8"))
}
