//! Buffers the audit records of callers that exceed their rate limit. The buffer is written once a second, so that
//! records that differ only in time are merged.

use super::rate_limit::is_subject_to_rate_limit;
use super::{AuditLog, AuditLogFailed, merge_or_push};
use claviger_core::audit::AuditRecord;
use claviger_env::disk::DiskFailed;
use claviger_env::watch;
use parking_lot::Mutex;

/// Once a caller has this many rate-limited records in a batch, its further records lose their address, so that they can be merged. A
/// workload's records also lose their key hash. This is needed because one host can have any number of IPv6 addresses, and a workload
/// can have any number of keys.
const RECORDS_WITH_ADDRESS_MAX: usize = 16;

/// Audit records that were buffered since the last write.
#[derive(Default)]
pub(super) struct FloodBuffer(Mutex<Option<FloodBatch>>);

/// Audit records that are written together, and the result of the write.
struct FloodBatch {
    /// Records that are not rate-limited: the successful items of a batch request that also had refused items. They are kept apart from
    /// `stripped`, so that merging the many refusals does not have to search through them.
    complete: Vec<AuditRecord>,
    stripped: Vec<AuditRecord>,
    written: watch::Sender<Option<Result<(), AuditLogFailed>>>,
}

impl FloodBatch {
    fn add(&mut self, mut record: AuditRecord) {
        if !is_subject_to_rate_limit(&record) {
            return merge_or_push(&mut self.complete, record);
        }

        let is_workload = record.caller.as_ref().is_some_and(|id| id.as_identity().is_none());
        let is_of_same_caller = |other: &&AuditRecord| {
            if is_workload { other.caller == record.caller } else { other.key_hash == record.key_hash }
        };
        if self.stripped.iter().filter(is_of_same_caller).count() >= RECORDS_WITH_ADDRESS_MAX {
            record.details.address = None;
            if is_workload {
                record.key_hash = None;
            }
        }

        merge_or_push(&mut self.stripped, record);
    }
}

impl AuditLog {
    /// Buffers audit records for [`AuditLog::flush_flood_buffer`]. They are written even if the returned future is
    /// dropped.
    pub fn buffer_until_next_flood_flush(
        &self,
        records: Vec<AuditRecord>,
    ) -> impl Future<Output = Result<(), AuditLogFailed>> + use<> {
        let mut written = {
            let mut flood = self.flood.0.lock();
            let batch = flood.get_or_insert_with(|| FloodBatch {
                complete: Vec::new(),
                stripped: Vec::new(),
                written: watch::channel(None).0,
            });
            for record in records {
                batch.add(record);
            }
            batch.written.subscribe()
        };

        async move {
            let ended = DiskFailed { operation: "writing the audit log", cause: "the node is shutting down".into() };
            written.wait_for(Clone::clone).await.unwrap_or(Err(ended.into()))
        }
    }

    /// Writes the audit records that were buffered since the last call.
    pub fn flush_flood_buffer(&self) {
        let Some(FloodBatch { complete, stripped, written }) = self.flood.0.lock().take() else { return };
        written.replace(Some(self.append_records(complete.into_iter().chain(stripped))));
    }
}
