//! Notices certificates that connect shortly before they expire, and logs each owner once an hour.

use claviger_core::time::UnixMs;
use claviger_host::expiry;
use claviger_server::LeafCertificate;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

const LOG_EVERY: Duration = Duration::from_secs(3_600);
/// The maximum number of owners that one listener logs in that time.
const OWNERS_MAX: usize = 1_024;

#[derive(Default)]
pub struct ExpiryWarnings {
    logged_at: Mutex<BTreeMap<String, Instant>>,
}

impl ExpiryWarnings {
    /// True if this proven certificate is due for renewal.
    pub fn warn_if_due_for_renewal(&self, cert_info: &LeafCertificate, now: UnixMs) -> bool {
        if !expiry::is_renewal_due(cert_info.valid_from.0, cert_info.expires_at.0, now.0) {
            return false;
        }
        let (uri, mut logged_at) = (cert_info.uris.join(" "), self.logged_at.lock());
        logged_at.retain(|_, at| at.elapsed() < LOG_EVERY);
        if logged_at.len() < OWNERS_MAX && !logged_at.contains_key(&uri) {
            tracing::warn!(?uri, expires_at = %cert_info.expires_at, "a certificate that connects expires soon; `claviger cert renew` renews it");
            logged_at.insert(uri, Instant::now());
        }
        true
    }
}
