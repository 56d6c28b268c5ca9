//! What the listener knows of a connection. Its accept loop adds this to every request.

use super::unread::Unread;
use crate::authorizer;
use claviger_core::name::Digest;
use claviger_core::policy::{Caller, Unauthenticated};
use std::sync::Arc;

/// The client of a connection, authenticated once. Its rights are checked for every request.
#[derive(Clone, Debug)]
pub struct Connection {
    caller: Result<Caller, Unauthenticated>,
    unread: Arc<Unread>,
}

impl Connection {
    /// `leaf_der`: the leaf certificate in DER whose key the client proved in the TLS handshake. None if the listener
    /// does not ask for certificates.
    pub fn of(leaf_der: Option<&[u8]>) -> Self {
        Connection { caller: authorizer::authenticate(leaf_der), unread: Arc::default() }
    }

    /// SHA-256 of the client's public key. All zeros for clients that are not authenticated.
    pub fn key(&self) -> Digest {
        self.caller.as_ref().map_or(Digest([0; 32]), |caller| Digest(caller.key_hash().0))
    }

    /// Tracks the responses that the client has not read yet.
    pub fn unread(&self) -> &Arc<Unread> {
        &self.unread
    }

    pub(crate) fn caller(&self) -> Result<Caller, Unauthenticated> {
        self.caller.clone()
    }
}

impl Default for Connection {
    fn default() -> Self {
        Connection::of(None)
    }
}
