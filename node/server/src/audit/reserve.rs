//! Reserves the last free space of the disk for Raft and for callers with a cluster role. While only the reserve is left, the service
//! refuses other calls. These refusals are counted in memory, because a record for each of them would use up the reserve.

use super::rate_limit::is_refused_or_needs_no_right;
use super::{AuditLog, merge_or_push};
use claviger_core::audit::{AuditRecord, CallDetails, OutcomeCode};
use claviger_core::policy::{AccessRule, Operation};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Base size of the disk reserve. The database's write-ahead log takes up to 128 MiB, and a flush up to 64 MiB. The rest is for calls
/// from callers with a cluster role.
const RESERVE_BYTES_BASE: u64 = 256 << 20;
/// Maximum number of refusal totals that name a caller and an operation. Further refusals are counted only by outcome. Together with
/// [`WRITE_TOTALS_EVERY`], this limits the records of refusals to about 2 MB per day.
const DETAILED_TOTALS_MAX: usize = 64;
const WRITE_TOTALS_EVERY: Duration = Duration::from_secs(600);

/// One measurement of the data disk.
#[derive(Clone, Copy, Debug)]
pub struct DiskUsage {
    pub total_bytes: u64,
    pub free_bytes: u64,
    /// Emergency space that the process normally keeps allocated, but has released. It is included in `free_bytes`, and is added to the
    /// reserve.
    pub released_bytes: u64,
    pub database_bytes: u64,
}

impl DiskUsage {
    /// Returns the size of the reserve. It includes space for a rewrite of the database, unless the disk is small.
    pub fn reserve_bytes(&self) -> u64 {
        (RESERVE_BYTES_BASE + self.database_bytes).min(self.total_bytes / 4) + self.released_bytes
    }
}

#[derive(Default)]
pub(super) struct Reserve {
    is_in_use: AtomicBool,
    totals: Mutex<Vec<AuditRecord>>,
    /// When the totals were last written, in boottime.
    totals_written_at: Mutex<Duration>,
}

impl Reserve {
    /// Removes the records of refused calls from `records`, and adds them to the totals. Status requests are treated like refusals,
    /// because any certificate holder can repeat them.
    pub fn move_refusals_to_totals(&self, records: &mut Vec<AuditRecord>) {
        let mut totals = self.totals.lock();

        for record in
            records.extract_if(.., |record| is_refused_or_needs_no_right(record) && !deserves_own_record(record))
        {
            let anonymous =
                AuditRecord { count: record.count, ..AuditRecord::new(record.node, record.time, record.outcome) };
            // Do not count unauthenticated callers or workloads per certificate, because they can have any number of certificates.
            let has_own_certificate = record.caller.as_ref().is_some_and(|id| id.as_identity().is_some());
            let certificate_end = record.details.certificate_end.filter(|_| has_own_certificate);
            let detailed = AuditRecord {
                operation: record.operation.filter(|_| record.caller.is_some()),
                key_hash: record.key_hash.filter(|_| has_own_certificate),
                details: CallDetails { certificate_end, ..CallDetails::default() },
                caller: record.caller,
                ..anonymous.clone()
            };

            let fits = totals.len() < DETAILED_TOTALS_MAX || totals.iter().any(|total| total.can_merge_with(&detailed));
            merge_or_push(&mut totals, if fits { detailed } else { anonymous });
        }
    }
}

/// Returns true if the record is written in full even while the reserve is in use. This holds for records that a program cannot cause
/// repeatedly.
fn deserves_own_record(record: &AuditRecord) -> bool {
    let Some(rule) = record.operation.and_then(AccessRule::for_operation) else { return false };

    // A consent call needs no right, but only the holder of a share can make it succeed.
    let is_consent = matches!(rule.operation, Operation::ConsentToRecovery | Operation::ConsentToResharing);
    // While the reserve is in use, these outcomes occur only for callers with a cluster role, and for calls that were already in
    // flight.
    let was_decided = matches!(record.outcome, OutcomeCode::Denied | OutcomeCode::Refused(_));

    (is_consent && record.outcome == OutcomeCode::Ok) || (was_decided && !rule.needs_no_right())
}

impl AuditLog {
    /// Returns true while the disk has no free space besides the reserve.
    pub fn is_reserve_in_use(&self) -> bool {
        self.reserve.is_in_use.load(Ordering::Relaxed)
    }

    /// Decides from a new measurement whether the reserve is in use. `now` is in boottime.
    pub fn update_reserve(&self, usage: &DiskUsage, now: Duration) {
        let was_in_use = self.is_reserve_in_use();
        let reserve_bytes = usage.reserve_bytes();
        // Require some extra free space before leaving the reserve. Without this margin, load balancers would see the node's health
        // flap.
        let margin_bytes = if was_in_use { reserve_bytes / 64 } else { 0 };
        let is_in_use = usage.free_bytes < reserve_bytes + margin_bytes;

        if is_in_use != was_in_use {
            self.reserve.is_in_use.store(is_in_use, Ordering::Relaxed);
            self.writability_changed.replace(());
            match is_in_use {
                true => tracing::error!(
                    free_bytes = usage.free_bytes,
                    reserve_bytes,
                    "the disk is full except for its reserve, so the use of keys is refused: make room on the disk, or \
                     limit the audit log with [audit] keep_bytes (runbook disk-full)"
                ),
                false => tracing::info!("the disk has free space again: keys can be used"),
            }
        }

        let mut written_at = self.reserve.totals_written_at.lock();
        if !is_in_use || now >= *written_at + WRITE_TOTALS_EVERY {
            *written_at = now;
            self.write_refusal_totals();
        }
    }

    /// Writes the totals of the calls that were counted instead of logged.
    pub fn write_refusal_totals(&self) {
        let totals = std::mem::take(&mut *self.reserve.totals.lock());
        if !totals.is_empty() {
            // After a failure, the log keeps the records and tries again.
            let _ = self.append_records(totals);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::test_signing_key;
    use super::*;
    use claviger_core::name::{Identity, NodeId};
    use claviger_core::time::UnixMs;
    use claviger_env::memory_disk::MemoryDisk;
    use std::sync::Arc;

    #[test]
    fn refusals_of_many_callers_become_few_totals_every_ten_minutes() {
        let log = AuditLog::open_on_disk(Arc::new(MemoryDisk::default()), NodeId(1), &test_signing_key()).unwrap();
        let full = DiskUsage { total_bytes: 10 << 30, free_bytes: 255 << 20, released_bytes: 0, database_bytes: 0 };
        log.update_reserve(&full, Duration::ZERO);

        for number in 0..1_000 {
            let caller: Identity = format!("spiffe://example.org/claviger/service/s{number}").parse().unwrap();
            let denied = AuditRecord::new(NodeId(1), UnixMs(1), OutcomeCode::Denied);
            log.write_for_abandoned_request(
                vec![AuditRecord { caller: Some(caller.into()), ..denied }],
                Duration::ZERO,
            );
        }
        log.update_reserve(&full, WRITE_TOTALS_EVERY / 2);
        assert!(log.in_memory_records_from(1).is_empty());

        log.update_reserve(&full, WRITE_TOTALS_EVERY);
        let totals = log.in_memory_records_from(1);
        assert_eq!(totals.len(), DETAILED_TOTALS_MAX + 1);
        assert_eq!(totals.iter().map(|total| total.count).sum::<u64>(), 1_000);
    }
}
