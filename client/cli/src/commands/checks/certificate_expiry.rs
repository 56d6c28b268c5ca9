//! Decides when a certificate is due for renewal.

use super::finding::Severity::{Critical, Warning};
use super::finding::{EXPIRES_SOON_MS, Severity};
use crate::commands::status::GatheredStatus;
use crate::display::to_unix_ms;
use claviger_core::time::{DAY_MS, UnixMs};
use claviger_host::expiry;

pub(super) const RENEW: &str =
    "claviger cert renew FILE --ca DIR  # with a plan, run its renew.sh and deploy.sh instead";

/// None until the warning period, which lasts up to `longest_warning_ms`. Without `start`, only the time that is left counts.
pub(super) fn judge_expiry(
    start: Option<UnixMs>,
    end: UnixMs,
    longest_warning_ms: u64,
    now: UnixMs,
) -> Option<Severity> {
    let left_ms = end.ms_since(now);
    let lifetime_ms = start.map_or(u64::MAX, |start| end.ms_since(start));
    // Two days of 90, and the same part of a shorter lifetime.
    let critical_ms = (lifetime_ms / 45).min(2 * DAY_MS);

    if left_ms <= critical_ms {
        return Some(Critical);
    }
    (left_ms < expiry::warning_period_ms(lifetime_ms, longest_warning_ms)).then_some(Warning)
}

/// Nodes before 0.5.0 report no lifetimes. Most of their callers have 90 days, which must not be due after 30.
pub(super) fn is_caller_due(status: &GatheredStatus, caller: &str, end: UnixMs, now: UnixMs) -> bool {
    let knows_lifetimes = status.seal_statuses().all(|seal| !seal.certificates.is_empty());
    let longest_ms = if knows_lifetimes { expiry::WARNING_MS_MAX } else { EXPIRES_SOON_MS };
    judge_expiry(find_start_of_certificate(status, caller, end), end, longest_ms, now).is_some()
}

/// The start of a caller's certificate, if a node remembers it.
pub(super) fn find_start_of_certificate(status: &GatheredStatus, caller: &str, end: UnixMs) -> Option<UnixMs> {
    let mut known = status.seal_statuses().flat_map(|seal| &seal.caller_certificates);
    let found = known.find(|one| one.name == caller && to_unix_ms(one.expire_time.as_ref()) == end)?;
    Some(to_unix_ms(found.start_time.as_ref()))
}
