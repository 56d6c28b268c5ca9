//! Verifies that a certificate belongs to a node. The certificate must be issued by the peers' CA, have an Ed25519 key, and have
//! exactly one URI. That URI must name a node in our own trust domain. DNS names are not checked, because a node's address can change
//! while its identity stays the same.

use super::authorities::AuthorityKeys;
use crate::config::parse_node_id;
use claviger_core::name::{Identity, IdentityKind, NodeId, Segment};
use claviger_env::network::PeerCertificate;
use claviger_server::{LeafCertificate, parse_leaf_certificate};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    crypto::{CryptoProvider, verify_tls13_signature},
    server::{
        ParsedCertificate, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use std::sync::Arc;

/// Returns the node number and the key from a verified certificate.
///
/// # Errors
/// Fails with the reason if the certificate does not belong to a node in `domain`.
pub fn parse_peer_certificate(der: &[u8], domain: &Segment) -> Result<PeerCertificate, &'static str> {
    let cert_info = parse_leaf_certificate(der).ok_or("the certificate cannot be read")?;
    let (certificate_domain, claimed_id) = parse_node_identity(&cert_info)?;
    if certificate_domain != *domain {
        return Err("the certificate belongs to another trust domain");
    }
    let key = cert_info.ed25519.ok_or("a node's key must be Ed25519")?;
    Ok(PeerCertificate { key, claimed_id })
}

/// Returns the trust domain and the node number from the certificate's only URI.
pub(super) fn parse_node_identity(cert_info: &LeafCertificate) -> Result<(Segment, NodeId), &'static str> {
    let [uri] = cert_info.uris.as_slice() else { return Err("a node's certificate needs exactly one URI name") };
    let identity: Identity = uri.parse().map_err(|_| "its URI is not spiffe://{domain}/claviger/node/{number}")?;
    if identity.kind != IdentityKind::Node {
        return Err("the certificate is not a node's certificate");
    }
    let number = parse_node_id(identity.name.as_str()).ok_or("its URI does not end in a node's number")?;
    Ok((identity.domain, number))
}

/// Verifies nodes, at both ends of a connection.
#[derive(Debug)]
pub(super) struct PeerVerifier {
    roots: Arc<RootCertStore>,
    mesh_keys: AuthorityKeys,
    callers: Arc<dyn ClientCertVerifier>,
    provider: Arc<CryptoProvider>,
    domain: Segment,
}

impl PeerVerifier {
    /// Trusts `roots` for nodes of `domain`, unless the chain passes through a CA whose key is in `mesh_keys`.
    pub(super) fn new(
        roots: Arc<RootCertStore>,
        mesh_keys: AuthorityKeys,
        provider: Arc<CryptoProvider>,
        domain: Segment,
    ) -> Result<PeerVerifier, &'static str> {
        let callers = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        let callers = callers.map_err(|_| "holds no CA certificate that can be used")?;
        Ok(PeerVerifier { roots, mesh_keys, callers, provider, domain })
    }

    fn check_names_node_of_our_domain(&self, cert: &CertificateDer<'_>) -> Result<(), Error> {
        let refused = |_| Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure);
        parse_peer_certificate(cert, &self.domain).map(|_| ()).map_err(refused)
    }

    fn verify_handshake_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, signature, &self.provider.signature_verification_algorithms)
    }
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _address: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let cert = ParsedCertificate::try_from(end_entity)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        let intermediates = self.mesh_keys.exclude_from(intermediates);
        verify_server_cert_signed_by_trust_anchor(&cert, &self.roots, &intermediates, now, algorithms)?;
        self.check_names_node_of_our_domain(end_entity)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(tls12_unsupported_error())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_handshake_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }
}

impl ClientCertVerifier for PeerVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.callers.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.callers.verify_client_cert(end_entity, &self.mesh_keys.exclude_from(intermediates), now)?;
        self.check_names_node_of_our_domain(end_entity)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(tls12_unsupported_error())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_handshake_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }
}

/// Never called: all our configurations allow TLS 1.3 only.
fn tls12_unsupported_error() -> Error {
    Error::General("nodes speak TLS 1.3 only".into())
}
