//! Limits the audit records that a certificate can cause by calls that are refused or need no right: otherwise any
//! holder of a certificate could fill the disk. Above the limit, similar calls share one record a second, and their
//! responses wait for that record.

use super::{AuditLog, AuditLogFailed};
use claviger_core::audit::{AuditRecord, OutcomeWord};
use claviger_core::name::KeyHash;
use claviger_core::policy::{Rule, Who};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// Records that a certificate may cause in a burst.
pub(crate) const RECORDS_AT_ONCE: u32 = 1_000;
/// A certificate may cause one more record after this time.
const RECORD_EVERY: Duration = Duration::from_millis(100);
const REMEMBERED_MAX: usize = 4_096;

/// For each certificate, the time until which its allowance is used up, in boottime.
#[derive(Default)]
pub(crate) struct RecordAllowance(Mutex<BTreeMap<Option<KeyHash>, Duration>>);

impl RecordAllowance {
    /// Takes `records` from the allowance of a certificate. False if it is used up.
    fn take(&self, who: Option<KeyHash>, records: u32, now: Duration) -> bool {
        let mut used = self.0.lock();
        let until = used.get(&who).map_or(now, |until| now.max(*until));
        if until - now >= RECORD_EVERY * RECORDS_AT_ONCE {
            return false;
        }
        if used.len() >= REMEMBERED_MAX {
            used.retain(|_, until| *until > now);
        }
        if used.len() >= REMEMBERED_MAX {
            used.pop_first();
        }
        used.insert(who, until + RECORD_EVERY * records);
        true
    }
}

impl AuditLog {
    /// Writes the audit records of one caller's requests. The answers may be sent when this completes.
    pub(crate) async fn write_down(&self, mut records: Vec<AuditRecord>, now: Duration) -> Result<(), AuditLogFailed> {
        match self.is_flood(&mut records, now) {
            true => self.write_with_next_second(records).await,
            false => self.write_together(records).await,
        }
    }

    /// Writes the audit records of requests that get no response, because the caller has disconnected.
    pub(crate) fn write_down_late(&self, mut records: Vec<AuditRecord>, now: Duration) {
        // If the audit log cannot be written, it keeps the records and refuses the next call.
        match self.is_flood(&mut records, now) {
            true => drop(self.write_with_next_second(records)),
            false => _ = self.write_all(records),
        }
    }

    /// Charges the records to the caller's allowance. If that is used up, returns true and removes keys and revisions
    /// from the rate-limited records, so that they can be merged.
    pub(crate) fn is_flood(&self, records: &mut [AuditRecord], now: Duration) -> bool {
        let Some(who) = records.first().map(|record| record.key_hash) else { return false };
        let mut cheap: Vec<&mut AuditRecord> = records.iter_mut().filter(|record| is_cheap(record)).collect();
        let count = u32::try_from(cheap.len()).unwrap_or(u32::MAX);
        if count == 0 || self.allowance.take(who, count, now) {
            return false;
        }
        for record in &mut cheap {
            (record.resource, record.destination, record.revision) = (None, None, 0);
        }
        true
    }
}

/// True if the record is of a call that needs no right, or that was refused. A call that has proposed a transaction is
/// never rate-limited: it may have taken effect.
fn is_cheap(record: &AuditRecord) -> bool {
    let rule = record.operation.and_then(Rule::of);
    record.txn.is_none() && (record.outcome != OutcomeWord::Ok || rule.is_some_and(|rule| rule.who == Who::Anyone))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_may_cause_many_records_at_once_and_few_for_long() {
        let (allowance, who) = (RecordAllowance::default(), Some(KeyHash([1; 32])));
        let many = |from: Duration| (0..).take_while(|_| allowance.take(who, 1, from)).count();
        assert_eq!(many(Duration::ZERO), 1_000);
        assert_eq!(many(Duration::from_secs(1)), 10);
        assert!(allowance.take(Some(KeyHash([2; 32])), 1, Duration::from_secs(1)), "others have their own");
        assert_eq!(many(Duration::from_secs(3_600)), 1_000);
    }

    #[test]
    fn few_certificates_are_remembered() {
        // First with the certificates 1 ms apart, then with all at the same time.
        for apart_ms in [1, 0] {
            let allowance = RecordAllowance::default();
            for n in 0..6_000_u32 {
                let mut hash = [0; 32];
                hash[..4].copy_from_slice(&n.to_be_bytes());
                assert!(allowance.take(Some(KeyHash(hash)), 1, Duration::from_millis((n * apart_ms).into())));
            }
            assert!(allowance.0.lock().len() <= REMEMBERED_MAX, "{apart_ms} ms apart");
        }
    }
}
