//! The listener's information about a connection. The accept loop attaches it to every request.

use super::send_tracker::SendTracker;
use crate::authenticator::VerifiedToken;
use crate::call_origin::CallOrigin;
use claviger_core::credential::Credential;
use claviger_core::error::{TokenRefused, Unauthenticated};
use claviger_core::name::Digest;
use claviger_core::policy::Caller;
use claviger_core::time::UnixMs;
use std::net::IpAddr;
use std::sync::Arc;

/// The authenticated client of a connection, or of a single request if that request has a token. The client's rights are checked for
/// every request.
#[derive(Clone, Debug)]
pub struct ClientConnection {
    origin: Arc<CallOrigin>,
    send_tracker: Arc<SendTracker>,
}

impl ClientConnection {
    /// `leaf_der` is the client's DER-encoded leaf certificate, whose key the client proved in the TLS handshake. It is None if the
    /// listener does not ask for certificates.
    pub fn from_certificate(leaf_der: Option<&[u8]>) -> Self {
        ClientConnection { origin: CallOrigin::new(leaf_der, None).into(), send_tracker: Arc::default() }
    }

    /// Like [`ClientConnection::from_certificate`], but also stores the client's address for the audit log.
    pub fn from_certificate_and_address(leaf_der: &[u8], address: IpAddr) -> Self {
        ClientConnection { origin: CallOrigin::new(Some(leaf_der), Some(address)).into(), send_tracker: Arc::default() }
    }

    /// Creates a connection on a port where clients authenticate with tokens. Each request must go through `Service::authenticate`.
    pub fn for_stranger(address: IpAddr) -> Self {
        let caller = Err(Unauthenticated::Token(TokenRefused::Missing));
        let origin = CallOrigin { caller, ..CallOrigin::new(None, Some(address)) };
        ClientConnection { origin: origin.into(), send_tracker: Arc::default() }
    }

    /// Returns a copy of this connection for one request that was authenticated with `token`.
    pub(crate) fn with_token(&self, caller: Caller, token: VerifiedToken) -> Self {
        let origin = CallOrigin {
            key_hash: Some(*caller.key_hash()),
            caller: Ok(caller),
            certificate_end: None,
            token: Some(token),
            address: self.origin.address,
            request_id: None,
        };
        ClientConnection { origin: origin.into(), send_tracker: self.send_tracker.clone() }
    }

    /// Returns None for a client that is not authenticated.
    pub fn caller(&self) -> Option<&Caller> {
        self.origin.caller.as_ref().ok()
    }

    /// Returns None if the request has no valid token.
    pub fn credential(&self) -> Option<&Credential> {
        self.origin.token.as_ref().map(|token| &*token.credential)
    }

    /// Returns the expiry of the token or of its credential, whichever comes first. Returns None if neither expires.
    pub fn token_expires_at(&self) -> Option<UnixMs> {
        self.origin.token.as_ref()?.expires
    }

    /// SHA-256 of the client's public key, or its credential's hash. All zeros for clients that are not authenticated.
    pub fn key_hash(&self) -> Digest {
        self.caller().map_or(Digest([0; 32]), |caller| Digest(caller.key_hash().0))
    }

    /// Tracks the responses that the client has not read yet.
    pub fn send_tracker(&self) -> &Arc<SendTracker> {
        &self.send_tracker
    }

    /// Returns the origin of a request on this connection. `request_id` is the value of the request's `x-request-id` header.
    pub(crate) fn origin_of_request(&self, request_id: Option<&[u8]>) -> Arc<CallOrigin> {
        self.origin.with_request_id(request_id)
    }
}

impl Default for ClientConnection {
    fn default() -> Self {
        ClientConnection::from_certificate(None)
    }
}
