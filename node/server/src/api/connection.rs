//! What the listener knows of a connection. Its accept loop adds this to every request.

use super::send_tracker::SendTracker;
use crate::authorizer;
use claviger_core::name::Digest;
use claviger_core::policy::{Caller, Unauthenticated};
use std::sync::Arc;

/// The client of a connection, authenticated once. Its rights are checked for every request.
#[derive(Clone, Debug)]
pub struct ClientConnection {
    caller: Result<Caller, Unauthenticated>,
    send_tracker: Arc<SendTracker>,
}

impl ClientConnection {
    /// `leaf_der`: the leaf certificate in DER whose key the client proved in the TLS handshake. None if the listener
    /// does not ask for certificates.
    pub fn from_certificate(leaf_der: Option<&[u8]>) -> Self {
        ClientConnection { caller: authorizer::caller_from_leaf_certificate(leaf_der), send_tracker: Arc::default() }
    }

    /// SHA-256 of the client's public key. All zeros for clients that are not authenticated.
    pub fn key_hash(&self) -> Digest {
        self.caller.as_ref().map_or(Digest([0; 32]), |caller| Digest(caller.key_hash().0))
    }

    /// Tracks the responses that the client has not read yet.
    pub fn send_tracker(&self) -> &Arc<SendTracker> {
        &self.send_tracker
    }

    pub(crate) fn caller(&self) -> Result<Caller, Unauthenticated> {
        self.caller.clone()
    }
}

impl Default for ClientConnection {
    fn default() -> Self {
        ClientConnection::from_certificate(None)
    }
}
