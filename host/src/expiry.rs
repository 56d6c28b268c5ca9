//! Decides when a certificate is due for renewal. Nodes and the command line use the same rule for their warnings.

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// Maximum time before the expiry of a certificate or a credential at which warnings begin.
pub const WARNING_MS_MAX: u64 = 60 * DAY_MS;
/// Warnings about a CA begin earlier, because a new CA must reach every caller, and the people in charge may meet only once a year.
const CA_WARNING_MS_MAX: u64 = 365 * DAY_MS;

/// Returns the longest warning period for the file that a node's setting names, such as `tls.peers.ca`.
pub fn longest_warning_ms(setting: &str) -> u64 {
    if setting.rsplit('.').next() == Some("ca") { CA_WARNING_MS_MAX } else { WARNING_MS_MAX }
}

/// The warning period is the last sixth of the lifetime (15 days of 90), up to `longest_ms`. Automatic tools renew earlier:
/// cert-manager after two thirds of the lifetime, and SPIRE after half.
pub fn warning_period_ms(lifetime_ms: u64, longest_ms: u64) -> u64 {
    (lifetime_ms / 6).min(longest_ms)
}

/// Returns true if a certificate is due for renewal. Do not use this for CA certificates. All times are in milliseconds.
pub fn is_renewal_due(valid_from: u64, expires_at: u64, now: u64) -> bool {
    expires_at.saturating_sub(now) < warning_period_ms(expires_at.saturating_sub(valid_from), WARNING_MS_MAX)
}

/// Returns true for an operator's certificate that is valid for less than a day. Such a certificate comes from single sign-on, so
/// its expiry only logs the operator out.
pub fn is_login(uri: &str, start_ms: u64, end_ms: u64) -> bool {
    uri.split('/').skip(3).take(2).eq(["claviger", "operator"]) && end_ms.saturating_sub(start_ms) < DAY_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_due_in_its_last_sixth_but_not_before_its_last_60_days() {
        let is_due = |days: u64, today: u64| is_renewal_due(0, days * DAY_MS, today * DAY_MS);
        assert_eq!([0, 75, 76, 90, 100].map(|today| is_due(90, today)), [false, false, true, true, true]);
        assert_eq!([765, 766].map(|today| is_due(825, today)), [false, true]);
    }
}
