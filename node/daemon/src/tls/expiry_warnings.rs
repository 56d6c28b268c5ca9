//! Logs certificates that expire soon. A connecting client's certificate is logged once per hour. The node's own certificates are
//! logged once per day.

use claviger_core::time::{DAY_MS, UnixMs};
use claviger_host::expiry;
use claviger_server::{LeafCertificate, ValidityPeriod};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

const LOG_EVERY: Duration = Duration::from_secs(3_600);
/// Maximum number of certificate owners that one listener logs per hour.
const OWNERS_MAX: usize = 1_024;

#[derive(Default)]
pub struct ExpiryWarnings {
    logged_at: Mutex<BTreeMap<String, Instant>>,
}

impl ExpiryWarnings {
    /// Returns true if this verified certificate is due for renewal.
    pub fn warn_if_due_for_renewal(&self, cert_info: &LeafCertificate, now: UnixMs) -> bool {
        let start_ms = cert_info.valid_from.0;
        let end_ms = cert_info.expires_at.0;
        let is_login = |uri: &String| expiry::is_login(uri, start_ms, end_ms);
        if !expiry::is_renewal_due(start_ms, end_ms, now.0) || cert_info.uris.iter().any(is_login) {
            return false;
        }

        let uri = cert_info.uris.join(" ");
        let mut logged_at = self.logged_at.lock();
        logged_at.retain(|_, at| at.elapsed() < LOG_EVERY);
        if logged_at.len() < OWNERS_MAX && !logged_at.contains_key(&uri) {
            tracing::warn!(?uri, expires_at = %cert_info.expires_at, "a certificate that connects expires soon; `claviger cert renew` renews it");
            logged_at.insert(uri, Instant::now());
        }
        true
    }
}

#[derive(Default)]
pub(super) struct OwnExpiryWarnings {
    /// When the last warning was logged for each certificate, by setting name.
    logged: BTreeMap<&'static str, LoggedExpiry>,
}

struct LoggedExpiry {
    time: UnixMs,
    had_expired: bool,
}

impl OwnExpiryWarnings {
    pub(super) fn warn_if_due(&mut self, setting: &'static str, period: ValidityPeriod, now: UnixMs) {
        let expires_at = period.expires_at;
        let left_ms = expires_at.ms_since(now);
        if left_ms >= expiry::warning_period_ms(period.lifetime_ms(), expiry::longest_warning_ms(setting)) {
            self.logged.remove(setting);
            return;
        }

        let has_expired = expires_at < now;
        let is_logged = |last: &LoggedExpiry| last.had_expired == has_expired && last.time.0.abs_diff(now.0) < DAY_MS;
        if self.logged.get(setting).is_some_and(is_logged) {
            return;
        }
        self.logged.insert(setting, LoggedExpiry { time: now, had_expired: has_expired });

        let runbook = "deploy/runbooks/renew-certificates.md";
        if has_expired {
            tracing::error!(setting, %expires_at, runbook, "this node's own certificate or CA has expired; renew it (no restart is needed)");
        } else {
            let days_left = left_ms / DAY_MS;
            tracing::warn!(setting, %expires_at, days_left, runbook, "this node's own certificate or CA expires soon; renew it");
        }
    }
}
