//! What the listener knows of a connection. Its accept loop adds this to every request.

use super::send_tracker::SendTracker;
use crate::call_origin::CallOrigin;
use claviger_core::name::Digest;
use std::net::IpAddr;
use std::sync::Arc;

/// The client of a connection, authenticated once. Its rights are checked for every request.
#[derive(Clone, Debug)]
pub struct ClientConnection {
    origin: Arc<CallOrigin>,
    send_tracker: Arc<SendTracker>,
}

impl ClientConnection {
    /// `leaf_der`: the leaf certificate in DER whose key the client proved in the TLS handshake. None if the listener
    /// does not ask for certificates.
    pub fn from_certificate(leaf_der: Option<&[u8]>) -> Self {
        ClientConnection { origin: CallOrigin::new(leaf_der, None).into(), send_tracker: Arc::default() }
    }

    /// As [`ClientConnection::from_certificate`], with the client's address for the audit log.
    pub fn from_certificate_and_address(leaf_der: &[u8], address: IpAddr) -> Self {
        ClientConnection { origin: CallOrigin::new(Some(leaf_der), Some(address)).into(), send_tracker: Arc::default() }
    }

    /// SHA-256 of the client's public key. All zeros for clients that are not authenticated.
    pub fn key_hash(&self) -> Digest {
        self.origin.caller.as_ref().map_or(Digest([0; 32]), |caller| Digest(caller.key_hash().0))
    }

    /// Tracks the responses that the client has not read yet.
    pub fn send_tracker(&self) -> &Arc<SendTracker> {
        &self.send_tracker
    }

    /// The origin of a request on this connection, with the value of its header `x-request-id`.
    pub(crate) fn origin_of_request(&self, request_id: Option<&[u8]>) -> Arc<CallOrigin> {
        self.origin.with_request_id(request_id)
    }
}

impl Default for ClientConnection {
    fn default() -> Self {
        ClientConnection::from_certificate(None)
    }
}
