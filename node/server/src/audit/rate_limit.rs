//! Limits how many audit records a certificate can cause with calls that are refused or need no right. Without the limit, any holder of a
//! certificate could fill the disk. Above the limit, similar calls share one record per second, and their responses wait for that record.
//! All pods of a workload share one limit. All unauthenticated callers also share one limit.

use super::{AuditLog, AuditLogFailed};
use claviger_core::audit::{AuditRecord, CallDetails, OutcomeCode};
use claviger_core::error::InvalidRequestKind;
use claviger_core::name::KeyHash;
use claviger_core::policy::AccessRule;
use claviger_core::spiffe::SpiffeId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// Records that a certificate may cause in a burst.
pub(crate) const BURST_RECORDS_MAX: u32 = 1_000;
/// A certificate's allowance grows by one record at this interval.
const REFILL_INTERVAL: Duration = Duration::from_millis(100);
const TRACKED_CERTIFICATES_MAX: usize = 4_096;

/// For each certificate, the point in time (in boottime) up to which it has spent its allowance of records.
#[derive(Default)]
pub(crate) struct RecordRateLimiter(Mutex<BTreeMap<Option<KeyHash>, Duration>>);

impl RecordRateLimiter {
    /// Takes `records` from the allowance of a certificate. Returns false if the allowance is used up.
    fn try_charge_certificate_allowance(&self, key_hash: Option<KeyHash>, records: u32, now: Duration) -> bool {
        let mut used = self.0.lock();
        let until = used.get(&key_hash).map_or(now, |until| now.max(*until));
        if until - now >= REFILL_INTERVAL * BURST_RECORDS_MAX {
            return false;
        }

        if used.len() >= TRACKED_CERTIFICATES_MAX {
            used.retain(|_, until| *until > now);
        }
        if used.len() >= TRACKED_CERTIFICATES_MAX {
            used.pop_first();
        }

        used.insert(key_hash, until + REFILL_INTERVAL * records);
        true
    }
}

impl AuditLog {
    /// Writes the audit records of one caller's requests. The responses may be sent once this future completes.
    pub(crate) async fn write_rate_limited(
        &self,
        mut records: Vec<AuditRecord>,
        now: Duration,
    ) -> Result<(), AuditLogFailed> {
        if self.charge_and_strip_if_over_rate_limit(&mut records, now) {
            self.buffer_until_next_flood_flush(records).await
        } else {
            self.write_with_group_commit(records).await
        }
    }

    /// Writes the audit records of requests that get no response, because the caller has disconnected.
    pub(crate) fn write_for_abandoned_request(&self, mut records: Vec<AuditRecord>, now: Duration) {
        // If the audit log cannot be written, it keeps the records and refuses the next call.
        if self.charge_and_strip_if_over_rate_limit(&mut records, now) {
            drop(self.buffer_until_next_flood_flush(records));
        } else {
            let _ = self.append_records(records);
        }
    }

    /// Charges the records to the caller's allowance. If the allowance is used up, returns true and strips the rate-limited records, so
    /// that they can be merged. Stripping removes every field that the caller can vary freely. This includes the tenant and, for
    /// unauthenticated callers, the operation.
    ///
    /// While the disk's reserve is in use, refusals have no allowance: they are taken out of `records`, and counted.
    pub(crate) fn charge_and_strip_if_over_rate_limit(&self, records: &mut Vec<AuditRecord>, now: Duration) -> bool {
        if self.is_reserve_in_use() {
            self.reserve.move_refusals_to_totals(records);
        }

        let Some(first) = records.first() else { return false };
        let key_hash = first.key_hash.filter(|_| first.caller.is_some());
        let mut limited: Vec<&mut AuditRecord> =
            records.iter_mut().filter(|record| is_subject_to_rate_limit(record)).collect();
        let count = u32::try_from(limited.len()).unwrap_or(u32::MAX);
        let Some(charged) = limited.first() else { return false };
        if self.rate_limiter.try_charge_certificate_allowance(allowance_of(charged), count, now) {
            return false;
        }

        for record in &mut limited {
            record.resource = None;
            record.destination = None;
            record.revision = 0;
            record.operation = record.operation.filter(|_| key_hash.is_some());
            let address = record.details.address.filter(|_| key_hash.is_some());
            record.key_hash = key_hash;
            record.details = CallDetails { address, is_cut_off: record.details.is_cut_off, ..CallDetails::default() };
        }
        true
    }
}

/// Returns the key of the allowance that a record is charged to, or None for an unauthenticated caller.
fn allowance_of(record: &AuditRecord) -> Option<KeyHash> {
    match record.caller.as_ref()? {
        SpiffeId::Claviger(_) => record.key_hash,
        workload @ SpiffeId::Workload(_) => Some(workload.limit_hash()),
    }
}

/// Returns true if the record is of a call that needs no right, or that was refused. A call that has proposed a transaction is never
/// rate-limited: it may have taken effect.
pub(super) fn is_refused_or_needs_no_right(record: &AuditRecord) -> bool {
    let rule = record.operation.and_then(AccessRule::for_operation);
    record.txn.is_none() && (record.outcome != OutcomeCode::Ok || rule.is_some_and(AccessRule::needs_no_right))
}

/// Returns true if the record counts against the rate limit. Refusals that reveal a key's state or a wrong signature do not count. Only
/// a caller with a right to the key gets such refusals, and that caller can already cause any number of records with successful calls.
/// A limit would only delay the valid items of its batches.
pub(super) fn is_subject_to_rate_limit(record: &AuditRecord) -> bool {
    use InvalidRequestKind::{BadSignature, BelowMinimum, DestroyScheduled, Destroyed, Disabled};

    let has_right_to_key = matches!(
        record.outcome,
        OutcomeCode::Refused(Disabled | DestroyScheduled | Destroyed | BelowMinimum | BadSignature)
    );
    is_refused_or_needs_no_right(record) && !has_right_to_key
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limiter_allows_a_burst_then_ten_records_a_second() {
        let (limiter, key_hash) = (RecordRateLimiter::default(), Some(KeyHash([1; 32])));
        let count_allowed =
            |from: Duration| (0..).take_while(|_| limiter.try_charge_certificate_allowance(key_hash, 1, from)).count();
        assert_eq!(count_allowed(Duration::ZERO), 1_000);
        assert_eq!(count_allowed(Duration::from_secs(1)), 10);
        assert!(
            limiter.try_charge_certificate_allowance(Some(KeyHash([2; 32])), 1, Duration::from_secs(1)),
            "others have their own"
        );
        assert_eq!(count_allowed(Duration::from_secs(3_600)), 1_000);
    }

    #[test]
    fn rate_limiter_tracks_a_bounded_number_of_certificates() {
        // First with the certificates 1 ms apart, then with all at the same time.
        for apart_ms in [1, 0] {
            let limiter = RecordRateLimiter::default();
            for n in 0..6_000_u32 {
                let mut hash = [0; 32];
                hash[..4].copy_from_slice(&n.to_be_bytes());
                assert!(limiter.try_charge_certificate_allowance(
                    Some(KeyHash(hash)),
                    1,
                    Duration::from_millis((n * apart_ms).into())
                ));
            }
            assert!(limiter.0.lock().len() <= TRACKED_CERTIFICATES_MAX, "{apart_ms} ms apart");
        }
    }
}
