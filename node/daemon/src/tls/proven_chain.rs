//! The certificates of an open connection. They are verified again after each reload, so that the connections of a removed
//! authority end.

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
    /// `generation` is that of [`LiveTls`] before the handshake began.
    pub fn new(connection: &CommonState, tls: Arc<LiveTls>, port: ListenerKind, generation: u64) -> ProvenChain {
        let chain = connection.peer_certificates().unwrap_or_default().to_vec();
        ProvenChain { chain, tls, port, accepted_by: AtomicU64::new(generation) }
    }

    /// True if the node still trusts the chain. Without a reload, this compares two numbers.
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
