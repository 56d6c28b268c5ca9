//! What the status says about the certificates of the node and of its callers.

use super::Service;
use crate::authorizer::LeafCertificate;
use claviger_core::spiffe::SpiffeId;
use claviger_core::time::{DAY_MS, UnixMs};
use std::collections::BTreeMap;

/// `doctor` warns 14 days before an expiry. For shorter certificates, that is more than a sixth of their lifetime.
const SHORT_LIFETIME_MS: u64 = 6 * 14 * DAY_MS;
const SHORT_LIVED_CALLERS_MAX: usize = 1_024;

/// Ordered by expiry.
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
    /// True while the newest certificate files are not those in use.
    pub reload_failed: bool,
    /// The certificates and CAs in use, by their setting.
    pub own: Vec<(&'static str, ValidityPeriod)>,
    /// By identity. Audit records hold only the expiry of a certificate, which does not show its lifetime.
    pub short_lived_callers: BTreeMap<String, ValidityPeriod>,
}

impl Service {
    /// Call this after a handshake has proven the certificate.
    pub fn note_caller_certificate(&self, certificate: &LeafCertificate) {
        let period = ValidityPeriod::of(certificate);
        let [uri] = &certificate.uris[..] else { return };
        if period.lifetime_ms() >= SHORT_LIFETIME_MS || !matches!(uri.parse(), Ok(SpiffeId::Claviger(_))) {
            return;
        }

        let callers = &mut self.certificate_status.lock().short_lived_callers;
        if callers.len() >= SHORT_LIVED_CALLERS_MAX {
            let now = self.env.clock.now();
            callers.retain(|_, known| known.expires_at > now);
        }
        if let Some(known) = callers.get_mut(uri) {
            *known = period.max(*known);
        } else if callers.len() < SHORT_LIVED_CALLERS_MAX {
            callers.insert(uri.clone(), period);
        }
    }
}
