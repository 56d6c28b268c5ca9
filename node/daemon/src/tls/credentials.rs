//! Reads all TLS files once, and builds the configurations for listeners and for calls to peers.

use super::{
    files::{FileMistake, authorities, chain, first_expiry, mistake, private_key},
    refusals::TellsRefusals,
    verifier::{PeerVerifier, node_identity, peer_certificate},
};
use crate::{
    config::{Config, TlsFiles},
    line, listen,
};
use claviger_core::crypto::key_encoding;
use claviger_core::{
    name::{NodeId, Segment},
    secret::Secret32,
    time::UnixMs,
};
use claviger_env::network::PeerCertificate;
use claviger_server::{Leaf, read_leaf};
use rustls::{
    ClientConfig, ServerConfig,
    client::{Resumption, danger::ServerCertVerifier},
    crypto::{CryptoProvider, aws_lc_rs},
    server::{NoServerSessionStorage, WebPkiClientVerifier, danger::ClientCertVerifier},
    version::{TLS12, TLS13},
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use std::{path::Path, sync::Arc};

/// A listener of the node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Port {
    Clients,
    Kmip,
    Transit,
    Peers,
}

/// All TLS settings, from one reading of the files.
pub struct Credentials {
    /// For the callers' listener.
    pub clients: Arc<ServerConfig>,
    pub kmip: Arc<ServerConfig>,
    pub transit: Arc<ServerConfig>,
    /// For the peers' listener.
    pub peers: Arc<ServerConfig>,
    /// For calls to peers.
    pub dial: Arc<ClientConfig>,
    /// Our number and identity key, as peers see them.
    pub identity: PeerCertificate,
    /// The trust domain of our peers.
    pub domain: Segment,
    /// When each certificate expires, by its setting in the configuration. For authorities: when the first one expires.
    pub expiries: [(&'static str, UnixMs); 4],
    callers_verifier: Arc<dyn ClientCertVerifier>,
    peers_verifier: Arc<dyn ClientCertVerifier>,
}

impl Credentials {
    /// Reads and checks all files of a configuration.
    ///
    /// # Errors
    /// The first file that cannot be used: missing, readable by others, expired, key and certificate do not match, or
    /// not of this node.
    pub fn load(config: &Config, now: UnixMs) -> Result<Credentials, FileMistake> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let clients = Own::load(&config.tls_clients, now)?;
        let peers = Own::load(&config.tls_peers, now)?;
        clients.domain(&config.tls_clients.cert, config.node.id)?;
        let domain = peers.domain(&config.tls_peers.cert, config.node.id)?;
        let identity =
            peer_certificate(&peers.chain[0], &domain).map_err(|why| mistake(&config.tls_peers.cert, why))?;
        let callers = authorities(&config.tls_clients.ca)?;
        let callers = WebPkiClientVerifier::builder_with_provider(callers, provider.clone()).build();
        let callers =
            callers.map_err(|_| mistake(&config.tls_clients.ca, "holds no CA certificate that can be used"))?;
        let callers = TellsRefusals::new(callers, "tls.clients");
        let nodes = peers.verifier(&config.tls_peers, &provider, &domain, now)?;
        let strange_nodes = TellsRefusals::new(nodes.clone(), "tls.peers");
        let expiries = [
            ("tls.clients", clients.facts.expires_at),
            ("tls.clients.ca", first_expiry(&config.tls_clients.ca)?),
            ("tls.peers", peers.facts.expires_at),
            ("tls.peers.ca", first_expiry(&config.tls_peers.ca)?),
        ];
        let for_callers =
            |protocol, tls12| clients.clone().server(&config.tls_clients, &provider, callers.clone(), protocol, tls12);
        Ok(Credentials {
            clients: for_callers(listen::HTTP2, false)?,
            kmip: for_callers(listen::NO_ALPN, config.protocols.kmip_tls12)?,
            transit: for_callers(listen::NO_ALPN, false)?,
            peers: peers.clone().server(&config.tls_peers, &provider, strange_nodes.clone(), line::PROTOCOL, false)?,
            dial: peers.dial(&config.tls_peers, &provider, nodes)?,
            identity,
            domain,
            expiries,
            callers_verifier: callers.clone(),
            peers_verifier: strange_nodes,
        })
    }

    /// For the next handshake at a listener.
    pub fn server(&self, port: Port) -> Arc<ServerConfig> {
        Arc::clone(match port {
            Port::Clients => &self.clients,
            Port::Kmip => &self.kmip,
            Port::Transit => &self.transit,
            Port::Peers => &self.peers,
        })
    }

    /// True if a handshake at this listener would accept the chain, which begins with the leaf.
    pub(super) fn accepts(&self, port: Port, chain: &[CertificateDer<'_>]) -> bool {
        let verifier = match port {
            Port::Clients | Port::Kmip | Port::Transit => &self.callers_verifier,
            Port::Peers => &self.peers_verifier,
        };
        chain.split_first().is_some_and(|(leaf, rest)| verifier.verify_client_cert(leaf, rest, UnixTime::now()).is_ok())
    }
}

/// The seed of the node's identity key, for signatures outside TLS. It is the key of the certificate for peers.
///
/// # Errors
/// The file is not an Ed25519 key in PKCS #8.
pub fn identity_seed(files: &TlsFiles) -> Result<Secret32, FileMistake> {
    let seed = key_encoding::ed25519_seed(private_key(&files.key)?.secret_der());
    seed.ok_or_else(|| mistake(&files.key, "a node's key must be Ed25519, in PKCS #8"))
}

/// Our certificate and key for callers or for peers.
struct Own {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    facts: Leaf,
}

impl Own {
    fn load(files: &TlsFiles, now: UnixMs) -> Result<Own, FileMistake> {
        let (chain, key) = (chain(&files.cert)?, private_key(&files.key)?);
        let facts =
            read_leaf(&chain[0]).ok_or_else(|| mistake(&files.cert, "holds no certificate that can be read"))?;
        if facts.expires_at < now {
            return Err(mistake(&files.cert, format!("expired at {}; renew it", facts.expires_at)));
        }
        Ok(Own { chain, key, facts })
    }

    fn clone(&self) -> Own {
        Own { chain: self.chain.clone(), key: self.key.clone_key(), facts: self.facts.clone() }
    }

    /// The certificate's trust domain. Refuses a certificate that names another node than the configuration.
    fn domain(&self, cert: &Path, configured: NodeId) -> Result<Segment, FileMistake> {
        let (domain, claims) = node_identity(&self.facts).map_err(|why| mistake(cert, why))?;
        if claims == configured {
            return Ok(domain);
        }
        Err(mistake(cert, format!("is the certificate of node {claims}, but node.id is {configured}")))
    }

    /// The verifier of peers. It must accept our own certificate too: otherwise the other nodes would refuse it.
    fn verifier(
        &self,
        files: &TlsFiles,
        provider: &Arc<CryptoProvider>,
        domain: &Segment,
        now: UnixMs,
    ) -> Result<Arc<PeerVerifier>, FileMistake> {
        let verifier = PeerVerifier::new(authorities(&files.ca)?, provider.clone(), domain.clone());
        let verifier = verifier.map_err(|why| mistake(&files.ca, why))?;
        let now = UnixTime::since_unix_epoch(std::time::Duration::from_millis(now.0));
        let us = ServerName::IpAddress(std::net::IpAddr::from([127, 0, 0, 1]).into());
        let (leaf, rest) = (&self.chain[0], &self.chain[1..]);
        let told = |e| mistake(&files.cert, format!("other nodes would not accept it: {e}"));
        verifier.verify_server_cert(leaf, rest, &us, &[], now).map_err(told)?;
        verifier.verify_client_cert(leaf, rest, now).map_err(told)?;
        Ok(Arc::new(verifier))
    }

    fn server(
        self,
        files: &TlsFiles,
        provider: &Arc<CryptoProvider>,
        verifier: Arc<dyn ClientCertVerifier>,
        protocol: &[u8],
        tls12: bool,
    ) -> Result<Arc<ServerConfig>, FileMistake> {
        let versions: &[_] = if tls12 { &[&TLS13, &TLS12] } else { &[&TLS13] };
        let builder = ServerConfig::builder_with_provider(provider.clone()).with_protocol_versions(versions);
        let builder = builder.map_err(|e| mistake(&files.cert, e.to_string()))?.with_client_cert_verifier(verifier);
        let config = builder.with_single_cert(self.chain, self.key);
        let mut config = config.map_err(|e| mistake(&files.key, not_a_pair(&files.cert, &e)))?;
        config.alpn_protocols.extend((protocol != listen::NO_ALPN).then(|| protocol.to_vec()));
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }

    fn dial(
        self,
        files: &TlsFiles,
        provider: &Arc<CryptoProvider>,
        verifier: Arc<dyn ServerCertVerifier>,
    ) -> Result<Arc<ClientConfig>, FileMistake> {
        let builder = ClientConfig::builder_with_provider(provider.clone()).with_protocol_versions(&[&TLS13]);
        let builder = builder.map_err(|e| mistake(&files.cert, e.to_string()))?;
        // rustls calls every custom verifier `dangerous`. Ours checks more than the default one.
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        let config = builder.with_client_auth_cert(self.chain, self.key);
        let mut config = config.map_err(|e| mistake(&files.key, not_a_pair(&files.cert, &e)))?;
        config.alpn_protocols = vec![line::PROTOCOL.to_vec()];
        config.resumption = Resumption::disabled();
        Ok(Arc::new(config))
    }
}

fn not_a_pair(cert: &Path, e: &rustls::Error) -> String {
    format!("is not the key of {}: {e}", cert.display())
}
