//! A node's certificate, parsed as the daemon parses it after the TLS handshake: an Ed25519 key, and exactly one URI
//! that names a node.
//!
//! Not checked here: authorities, validity dates, and possession of the key. TLS checks those, and `tests/e2e` tests
//! it.

use claviger_core::name::{Identity, IdentityKind, NodeId, Segment};
use claviger_env::network::PeerCertificate;
use claviger_server::parse_leaf_certificate;
use std::sync::Arc;

/// The certificate of an endpoint, parsed once. It is empty if it is not a valid node certificate.
#[derive(Clone, Debug)]
pub struct EndpointCertificate(Option<ParsedCertificate>);

#[derive(Clone, Debug)]
struct ParsedCertificate {
    certificate: PeerCertificate,
    /// The trust domain. `None` if there was no encoded certificate.
    domain: Option<Segment>,
}

impl From<Arc<[u8]>> for EndpointCertificate {
    /// Parses a leaf certificate in DER. If it is not a node's, every call with it fails.
    fn from(der: Arc<[u8]>) -> EndpointCertificate {
        EndpointCertificate(parse_node_certificate(&der))
    }
}

impl From<PeerCertificate> for EndpointCertificate {
    /// Uses the contents without an encoded certificate. This is for ledger-only clusters, which check no trust domain.
    fn from(certificate: PeerCertificate) -> EndpointCertificate {
        EndpointCertificate(Some(ParsedCertificate { certificate, domain: None }))
    }
}

impl EndpointCertificate {
    /// What the holder of `other` learns from this certificate. `None` unless both are node certificates of the same
    /// trust domain.
    pub fn peer_certificate_if_same_domain(&self, other: &EndpointCertificate) -> Option<PeerCertificate> {
        let (mine, theirs) = (self.0.as_ref()?, other.0.as_ref()?);
        let same = mine.domain.is_none() || theirs.domain.is_none() || mine.domain == theirs.domain;
        same.then_some(mine.certificate)
    }
}

fn parse_node_certificate(der: &[u8]) -> Option<ParsedCertificate> {
    let leaf = parse_leaf_certificate(der)?;
    let [uri] = leaf.uris.as_slice() else { return None };
    let identity: Identity = uri.parse().ok()?;
    if identity.kind != IdentityKind::Node {
        return None;
    }
    let certificate = PeerCertificate { key: leaf.ed25519?, claimed_id: parse_node_id(identity.name.as_str())? };
    Some(ParsedCertificate { certificate, domain: Some(identity.domain) })
}

/// Parses a node id. Accepts only the canonical decimal form.
fn parse_node_id(text: &str) -> Option<NodeId> {
    let number: u64 = text.parse().ok().filter(|n| *n > 0)?;
    (number.to_string() == text).then_some(NodeId(number))
}
