//! What the status says about the certificates of the node and of its callers.

use crate::authorizer::LeafCertificate;
use crate::service::Service;
use claviger_core::error::UnavailableReason;
use claviger_core::spiffe::SpiffeId;
use claviger_core::time::{DAY_MS, UnixMs};
use std::collections::BTreeMap;

/// A certificate with a lifetime below this limit counts as short-lived. For such a certificate, `doctor`'s warning period (the last 60
/// days before expiry) would be more than a sixth of the lifetime.
const SHORT_LIFETIME_MS: u64 = 6 * 60 * DAY_MS;
const CALLERS_MAX: usize = 1_024;

/// The validity period of a certificate. Periods are ordered by expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ValidityPeriod {
    pub expires_at: UnixMs,
    pub valid_from: UnixMs,
}

impl ValidityPeriod {
    pub fn of(certificate: &LeafCertificate) -> ValidityPeriod {
        ValidityPeriod { expires_at: certificate.expires_at, valid_from: certificate.valid_from }
    }

    pub fn lifetime_ms(self) -> u64 {
        self.expires_at.ms_since(self.valid_from)
    }
}

#[derive(Default)]
pub(crate) struct CertificateStatus {
    /// True while the newest certificate files have failed to load, so that older certificates are in use.
    pub reload_failed: bool,
    /// The certificates and CAs in use, each with the name of its setting.
    pub own: Vec<(&'static str, ValidityPeriod)>,
    /// The callers' certificates, keyed by identity. They are kept here because audit records hold only a certificate's expiry, not its
    /// lifetime.
    pub caller_certificates: BTreeMap<String, ValidityPeriod>,
}

impl Service {
    /// Fails if the certificate in `tls.clients` has expired. The check still passes if the certificate for tokens or for KMIP is valid,
    /// because a failed health check would also turn away the token and KMIP callers.
    pub(super) fn check_server_certificate(&self) -> Result<(), UnavailableReason> {
        let has_other = || ["tls.tokens", "tls.kmip"].iter().any(|setting| self.has_expired(setting) == Some(false));
        if self.has_expired("tls.clients") == Some(true) && !has_other() {
            return Err(UnavailableReason::ServerCertificateExpired);
        }
        Ok(())
    }

    /// Replaces `NoQuorum` with `PeerCertificateExpired` if this node's peer certificate has expired. Raft cannot tell an expired
    /// certificate from a broken network.
    pub(in crate::service) fn name_expired_peer_certificate(&self, reason: UnavailableReason) -> UnavailableReason {
        let is_cause = reason == UnavailableReason::NoQuorum && self.has_expired("tls.peers") == Some(true);
        if is_cause { UnavailableReason::PeerCertificateExpired } else { reason }
    }

    /// Returns None if the node has no such setting.
    fn has_expired(&self, setting: &str) -> Option<bool> {
        let (_, period) = *self.certificate_status.lock().own.iter().find(|(name, _)| *name == setting)?;
        Some(period.expires_at < self.env.clock.now())
    }

    /// Call this after a handshake has proven the certificate.
    pub fn note_caller_certificate(&self, certificate: &LeafCertificate) {
        let period = ValidityPeriod::of(certificate);
        let [uri] = &certificate.uris[..] else { return };
        // Note short-lived certificates, and also custodians' certificates. At a cluster's first ceremony, no audit record holds the
        // expiry of a custodian's certificate yet.
        let is_needed = period.lifetime_ms() < SHORT_LIFETIME_MS || uri.contains("/claviger/custodian/");
        if !is_needed || !matches!(uri.parse(), Ok(SpiffeId::Claviger(_))) {
            return;
        }

        let callers = &mut self.certificate_status.lock().caller_certificates;
        if callers.len() >= CALLERS_MAX {
            let now = self.env.clock.now();
            callers.retain(|_, known| known.expires_at > now);
        }
        if let Some(known) = callers.get_mut(uri) {
            *known = period.max(*known);
        } else if callers.len() < CALLERS_MAX {
            callers.insert(uri.clone(), period);
        }
    }
}
