//! Remembers why each peer cannot be reached, for the status. Logs each new cause once.

use claviger_env::network::DialFailure;
use parking_lot::Mutex;
use rustls::AlertDescription;
use std::collections::BTreeMap;
use std::io;

/// Maximum number of addresses that are remembered. A cluster has fewer addresses, so only a mistake can reach this limit.
const ADDRESSES_MAX: usize = 256;

#[derive(Default)]
pub struct DialFailures(Mutex<BTreeMap<String, AddressState>>);

#[derive(Default)]
struct AddressState {
    last_failure: Option<DialFailure>,
    is_resolving: bool,
}

impl DialFailures {
    /// Returns why `address` is unreachable. A DNS lookup that is still running counts as a failure: if DNS packets are dropped,
    /// callers time out before the resolver does.
    pub fn find(&self, address: &str) -> Option<DialFailure> {
        let addresses = self.0.lock();
        let state = addresses.get(address)?;
        state.last_failure.or(state.is_resolving.then_some(DialFailure::UnknownName))
    }

    pub fn set_resolving(&self, address: &str, is_resolving: bool) {
        let mut addresses = self.0.lock();
        if addresses.len() >= ADDRESSES_MAX {
            addresses.clear();
        }
        addresses.entry(address.to_owned()).or_default().is_resolving = is_resolving;
    }

    pub fn record(&self, address: &str, failure: DialFailure, error: &io::Error) {
        let before = self.0.lock().entry(address.to_owned()).or_default().last_failure.replace(failure);
        if before != Some(failure) {
            tracing::warn!(peer = address, %error, "cannot connect to a peer: {}", failure.describe());
        }
    }

    pub fn forget(&self, address: &str) {
        self.0.lock().remove(address);
    }
}

/// Returns the cause if the error alone identifies it, no matter which connection step failed.
pub fn classify(error: &io::Error) -> Option<DialFailure> {
    use AlertDescription::{BadCertificate, CertificateExpired, CertificateUnknown, DecryptError, UnknownCA};

    if error.kind() == io::ErrorKind::ConnectionRefused {
        return Some(DialFailure::NoListener);
    }

    match error.get_ref()?.downcast_ref::<rustls::Error>()? {
        rustls::Error::InvalidCertificate(_) => Some(DialFailure::UntrustedCertificate),
        rustls::Error::AlertReceived(
            BadCertificate | CertificateExpired | CertificateUnknown | DecryptError | UnknownCA,
        ) => Some(DialFailure::OwnCertificateRefused),
        _ => None,
    }
}
