//! The certificate chain of an open connection. The chain is verified again after each reload, so that removing a CA closes the
//! connections that depend on it.

use super::{ListenerKind, LiveTls};
use rustls::CommonState;
use rustls_pki_types::CertificateDer;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

pub struct ProvenChain {
    chain: Vec<CertificateDer<'static>>,
    tls: Arc<LiveTls>,
    port: ListenerKind,
    /// The generation of the TLS configs that last accepted the chain.
    accepted_by: AtomicU64,
}

impl ProvenChain {
    /// `generation` is the reload generation of [`LiveTls`], read before the handshake began.
    pub fn new(connection: &CommonState, tls: Arc<LiveTls>, port: ListenerKind, generation: u64) -> ProvenChain {
        let chain = connection.peer_certificates().unwrap_or_default().to_vec();
        ProvenChain { chain, tls, port, accepted_by: AtomicU64::new(generation) }
    }

    /// Returns true if the node still trusts the chain. If there was no reload, this only compares two generation numbers.
    pub fn is_still_trusted(&self) -> bool {
        let generation = self.tls.reload_generation();
        if self.accepted_by.load(Relaxed) == generation {
            return true;
        }
        let accepted = self.tls.configs().accepts_chain(self.port, &self.chain);
        if accepted {
            self.accepted_by.store(generation, Relaxed);
        }
        accepted
    }
}
