//! Buffers the audit records of callers that exceed their rate limit. The buffer is written once a second, so that
//! records that differ only in time are merged.

use super::{AuditLog, AuditLogFailed, merge_or_push};
use claviger_core::audit::AuditRecord;
use claviger_env::disk::DiskFailed;
use claviger_env::watch;
use parking_lot::Mutex;

/// Audit records that were buffered since the last write.
#[derive(Default)]
pub(super) struct FloodBuffer(Mutex<Option<FloodBatch>>);

/// Audit records that are written together, and the result of the write.
struct FloodBatch {
    records: Vec<AuditRecord>,
    written: watch::Sender<Option<Result<(), AuditLogFailed>>>,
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
            let batch =
                flood.get_or_insert_with(|| FloodBatch { records: Vec::new(), written: watch::channel(None).0 });
            records.into_iter().for_each(|record| merge_or_push(&mut batch.records, record));
            batch.written.subscribe()
        };
        async move {
            let ended = DiskFailed { operation: "writing the audit log", cause: "the node is ending".into() };
            written.wait_for(Clone::clone).await.unwrap_or(Err(ended.into()))
        }
    }

    /// Writes the audit records that were buffered since the last call.
    pub fn flush_flood_buffer(&self) {
        let Some(FloodBatch { records, written }) = self.flood.0.lock().take() else { return };
        written.replace(Some(self.append_records(records)));
    }
}
