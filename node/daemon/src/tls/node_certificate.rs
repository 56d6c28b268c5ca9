//! One of this node's certificates, with its private key. The node presents it to callers, on the token ports, or to peers.

use super::authorities::{Authorities, AuthorityKeys};
use super::files::{KeyFileError, file_error, read_certificate_chain, read_private_key};
use super::verifier::{PeerVerifier, parse_node_identity, parse_peer_certificate};
use crate::{config::TlsFiles, listen, peer_framing};
use claviger_core::name::{NodeId, Segment};
use claviger_core::time::UnixMs;
use claviger_env::network::PeerCertificate;
use claviger_server::{LeafCertificate, parse_leaf_certificate};
use rustls::{
    ClientConfig, ServerConfig,
    client::{Resumption, danger::ServerCertVerifier},
    crypto::{CryptoProvider, aws_lc_rs},
    server::{NoServerSessionStorage, danger::ClientCertVerifier},
    sign::CertifiedKey,
    version::{TLS12, TLS13},
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(super) struct NodeCertificateAndKey {
    pub cert_info: LeafCertificate,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    cert_file: PathBuf,
    key_file: PathBuf,
}

impl NodeCertificateAndKey {
    pub fn read_for_callers(files: &TlsFiles, node: NodeId, now: UnixMs) -> Result<Arc<Self>, KeyFileError> {
        let own = Self::read(&files.cert, &files.key, now)?;
        own.check_node_id(node)?;
        own.check_key_matches()
    }

    pub fn read_with_any_name(cert_file: &Path, key_file: &Path, now: UnixMs) -> Result<Arc<Self>, KeyFileError> {
        Self::read(cert_file, key_file, now)?.check_key_matches()
    }

    pub fn read_for_peers(
        files: &TlsFiles,
        node: NodeId,
        ca: &Authorities,
        now: UnixMs,
    ) -> Result<Arc<Self>, KeyFileError> {
        let own = Self::read(&files.cert, &files.key, now)?;
        own.check_node_id(node)?;
        own.check_accepted_by_peers(ca, AuthorityKeys::default(), now)?;
        own.check_key_matches()
    }

    fn read(cert_file: &Path, key_file: &Path, now: UnixMs) -> Result<Self, KeyFileError> {
        let chain = read_certificate_chain(cert_file)?;
        let key = read_private_key(key_file)?;

        let cert_info = parse_leaf_certificate(&chain[0])
            .ok_or_else(|| file_error(cert_file, "holds no certificate that can be read"))?;
        if cert_info.expires_at < now {
            return Err(file_error(cert_file, format!("expired at {}; renew it", cert_info.expires_at)));
        }
        Ok(NodeCertificateAndKey { chain, key, cert_info, cert_file: cert_file.into(), key_file: key_file.into() })
    }

    fn check_node_id(&self, configured: NodeId) -> Result<(), KeyFileError> {
        let (_, claims) = parse_node_identity(&self.cert_info).map_err(|error| file_error(&self.cert_file, error))?;
        if claims == configured {
            return Ok(());
        }
        Err(file_error(&self.cert_file, format!("is the certificate of node {claims}, but node.id is {configured}")))
    }

    fn check_key_matches(self) -> Result<Arc<Self>, KeyFileError> {
        CertifiedKey::from_der(self.chain.clone(), self.key.clone_key(), &aws_lc_rs::default_provider())
            .map_err(|e| self.key_mismatch_error(&e))?;
        Ok(Arc::new(self))
    }

    /// Returns the trust domain, and the node number and key that identify this node to its peers.
    pub fn peer_identity(&self) -> Result<(Segment, PeerCertificate), KeyFileError> {
        let to_file_error = |error: &str| file_error(&self.cert_file, error);
        let (domain, _) = parse_node_identity(&self.cert_info).map_err(to_file_error)?;
        let identity = parse_peer_certificate(&self.chain[0], &domain).map_err(to_file_error)?;
        Ok((domain, identity))
    }

    /// Returns a verifier that accepts the nodes in this certificate's trust domain.
    pub fn new_peer_verifier(&self, ca: &Authorities, mesh_keys: AuthorityKeys) -> Result<PeerVerifier, KeyFileError> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let (domain, _) = self.peer_identity()?;
        PeerVerifier::new(ca.roots.clone(), mesh_keys, provider, domain).map_err(|error| file_error(&ca.file, error))
    }

    /// Fails if peers with the same CA files would refuse this certificate.
    pub fn check_accepted_by_peers(
        &self,
        ca: &Authorities,
        mesh_keys: AuthorityKeys,
        now: UnixMs,
    ) -> Result<(), KeyFileError> {
        let verifier = self.new_peer_verifier(ca, mesh_keys)?;
        let now = UnixTime::since_unix_epoch(std::time::Duration::from_millis(now.0));
        let us = ServerName::IpAddress(std::net::IpAddr::from([127, 0, 0, 1]).into());
        let leaf = &self.chain[0];
        let rest = &self.chain[1..];

        let to_file_error = |e| file_error(&self.cert_file, format!("other nodes would not accept it: {e}"));
        verifier.verify_server_cert(leaf, rest, &us, &[], now).map_err(to_file_error)?;
        verifier.verify_client_cert(leaf, rest, now).map_err(to_file_error)?;
        Ok(())
    }

    pub fn to_server_config(
        &self,
        provider: &Arc<CryptoProvider>,
        verifier: Arc<dyn ClientCertVerifier>,
        protocol: &[u8],
        tls12: bool,
    ) -> Result<Arc<ServerConfig>, KeyFileError> {
        let versions: &[_] = if tls12 { &[&TLS13, &TLS12] } else { &[&TLS13] };
        let builder = ServerConfig::builder_with_provider(provider.clone()).with_protocol_versions(versions);
        let builder =
            builder.map_err(|e| file_error(&self.cert_file, e.to_string()))?.with_client_cert_verifier(verifier);
        let config = builder.with_single_cert(self.chain.clone(), self.key.clone_key());
        let mut config = config.map_err(|e| self.key_mismatch_error(&e))?;

        if protocol != listen::NO_ALPN {
            config.alpn_protocols.push(protocol.to_vec());
        }
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }

    pub fn to_client_config(
        &self,
        provider: &Arc<CryptoProvider>,
        verifier: Arc<dyn ServerCertVerifier>,
    ) -> Result<Arc<ClientConfig>, KeyFileError> {
        let builder = ClientConfig::builder_with_provider(provider.clone()).with_protocol_versions(&[&TLS13]);
        let builder = builder.map_err(|e| file_error(&self.cert_file, e.to_string()))?;
        // rustls labels every custom verifier `dangerous`, but our verifier checks more than the default verifier does.
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        let config = builder.with_client_auth_cert(self.chain.clone(), self.key.clone_key());
        let mut config = config.map_err(|e| self.key_mismatch_error(&e))?;

        config.alpn_protocols = vec![peer_framing::PROTOCOL.to_vec()];
        config.resumption = Resumption::disabled();
        Ok(Arc::new(config))
    }

    fn key_mismatch_error(&self, e: &rustls::Error) -> KeyFileError {
        file_error(&self.key_file, format!("is not the key of {}: {e}", self.cert_file.display()))
    }
}
