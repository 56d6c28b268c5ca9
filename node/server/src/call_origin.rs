//! The sender of a request and the sender's address. These are not part of [`Caller`], because the rights cache compares `Caller` values.

use crate::authenticator::VerifiedToken;
use crate::authorizer::parse_leaf_certificate;
use claviger_core::audit::AuditedRequestId;
use claviger_core::error::Unauthenticated;
use claviger_core::name::KeyHash;
use claviger_core::policy::Caller;
use claviger_core::time::UnixMs;
use std::net::IpAddr;
use std::sync::Arc;

/// The header in which a caller sends a request id for the audit log.
pub const REQUEST_ID_HEADER: &str = "x-request-id";

#[derive(Clone, Debug)]
pub(crate) struct CallOrigin {
    pub caller: Result<Caller, Unauthenticated>,
    /// The hash of the caller's key. It is set even if the name in the certificate is refused.
    pub key_hash: Option<KeyHash>,
    pub certificate_end: Option<UnixMs>,
    /// None for a caller with a certificate.
    pub token: Option<VerifiedToken>,
    pub address: Option<IpAddr>,
    pub request_id: Option<AuditedRequestId>,
}

impl CallOrigin {
    /// `leaf_der` is the client's DER-encoded leaf certificate. The TLS handshake proved that the client holds its key.
    pub fn new(leaf_der: Option<&[u8]>, address: Option<IpAddr>) -> Self {
        let leaf = leaf_der.and_then(parse_leaf_certificate);
        CallOrigin {
            caller: match (&leaf, leaf_der) {
                (Some(leaf), _) => Caller::from_certificate_uris(&leaf.uris, leaf.key_hash),
                (None, Some(_)) => Err(Unauthenticated::BadCertificate),
                (None, None) => Err(Unauthenticated::NoCertificate),
            },
            key_hash: leaf.as_ref().map(|leaf| leaf.key_hash),
            certificate_end: leaf.map(|leaf| leaf.expires_at),
            token: None,
            // A listener on `[::]` sees an IPv4 client as `::ffff:a.b.c.d`.
            address: address.map(|address| address.to_canonical()),
            request_id: None,
        }
    }

    /// `header` is the value of [`REQUEST_ID_HEADER`]. An invalid value is ignored, because proxies also set this header.
    pub fn with_request_id(self: &Arc<Self>, header: Option<&[u8]>) -> Arc<Self> {
        match header.and_then(AuditedRequestId::new) {
            None => self.clone(),
            request_id => Arc::new(CallOrigin { request_id, ..CallOrigin::clone(self) }),
        }
    }
}
