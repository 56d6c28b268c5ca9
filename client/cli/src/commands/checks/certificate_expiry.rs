//! Decides when a certificate is due for renewal.

use super::finding::Severity::{Critical, Warning};
use super::finding::{EXPIRES_SOON_MS, Severity};
use crate::commands::status::GatheredStatus;
use crate::display::to_unix_ms;
use claviger_core::time::{DAY_MS, UnixMs};
use claviger_host::expiry;

pub(super) const RENEW: &str =
    "claviger cert renew FILE --ca DIR  # with a plan, run its renew.sh and deploy.sh instead";

/// Returns the severity of a certificate's upcoming expiry, or None if the warning period has not begun. That period lasts up to
/// `longest_warning_ms`. If `start` is None, the lifetime is unknown, and only the remaining time is considered.
pub(super) fn judge_expiry(
    start: Option<UnixMs>,
    end: UnixMs,
    longest_warning_ms: u64,
    now: UnixMs,
) -> Option<Severity> {
    let left_ms = end.ms_since(now);
    let lifetime_ms = start.map_or(u64::MAX, |start| end.ms_since(start));
    // For a 90-day certificate, the expiry is critical in the last 2 days. For a shorter lifetime, this period shrinks in proportion.
    let critical_ms = (lifetime_ms / 45).min(2 * DAY_MS);

    if left_ms <= critical_ms {
        return Some(Critical);
    }
    (left_ms < expiry::warning_period_ms(lifetime_ms, longest_warning_ms)).then_some(Warning)
}

/// Returns true if a caller's certificate is due for renewal. Uses a short warning period if any node is older than 0.5.0, because those
/// nodes do not report certificate lifetimes. Most of their callers have 90-day certificates, which the long warning period would report
/// as due after only 30 days.
pub(super) fn is_caller_due(status: &GatheredStatus, caller: &str, end: UnixMs, now: UnixMs) -> bool {
    let knows_lifetimes = status.seal_statuses().all(|seal| !seal.certificates.is_empty());
    let longest_ms = if knows_lifetimes { expiry::WARNING_MS_MAX } else { EXPIRES_SOON_MS };
    judge_expiry(find_start_of_certificate(status, caller, end), end, longest_ms, now).is_some()
}

/// Returns the start of validity of a caller's certificate, if a node remembers it.
pub(super) fn find_start_of_certificate(status: &GatheredStatus, caller: &str, end: UnixMs) -> Option<UnixMs> {
    let mut known = status.seal_statuses().flat_map(|seal| &seal.caller_certificates);
    let found = known.find(|one| one.name == caller && to_unix_ms(one.expire_time.as_ref()) == end)?;
    Some(to_unix_ms(found.start_time.as_ref()))
}
