//! Reads a client's leaf certificate, after TLS has proven that the client holds its key.

use claviger_core::crypto;
use claviger_core::name::{KeyHash, VerifyingKey};
use claviger_core::time::UnixMs;
use claviger_host::x509::CertificateFields;

/// Maximum number of URIs read from one certificate. A certificate with more than one URI is refused, so there is no need to read them
/// all.
const URIS_MAX: usize = 8;

/// The parts of a leaf certificate that identify a caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeafCertificate {
    /// URIs of the subject alternative name (RFC 5280 §4.2.1.6), not parsed.
    pub uris: Vec<String>,
    /// SHA-256 of the SubjectPublicKeyInfo.
    pub key_hash: KeyHash,
    pub ed25519: Option<VerifyingKey>,
    pub valid_from: UnixMs,
    pub expires_at: UnixMs,
}

/// Parses a certificate in DER. Returns None if it is malformed, or if bytes follow it.
pub fn parse_leaf_certificate(der: &[u8]) -> Option<LeafCertificate> {
    let fields = CertificateFields::from_der(der)?;
    Some(LeafCertificate {
        uris: fields.uris().take(URIS_MAX).map(str::to_owned).collect(),
        key_hash: KeyHash(crypto::sha256(&[fields.public_key_info()]).0),
        ed25519: fields.ed25519_key().map(VerifyingKey),
        valid_from: UnixMs(fields.not_before_ms()),
        expires_at: UnixMs(fields.not_after_ms()),
    })
}
