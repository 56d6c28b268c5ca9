//! Group commit: requests that end at the same time write their audit records in a single append. This matters because each separate
//! write costs as much as an encryption.

use super::{AuditLog, AuditLogFailed, merge_or_push};
use claviger_core::audit::AuditRecord;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

/// The group that currently accepts audit records, and the number of requests that wait for this group or an earlier one.
#[derive(Default)]
pub(super) struct GroupCommit {
    current: Mutex<Arc<WriteGroup>>,
    pending: AtomicUsize,
}

/// Audit records that are written together, and the result of the write.
#[derive(Default)]
struct WriteGroup {
    records: Mutex<Vec<AuditRecord>>,
    written: OnceLock<Result<(), AuditLogFailed>>,
}

/// A request whose audit records are in a group. The records are written even if this value is dropped.
pub(super) struct PendingWrite<'a> {
    audit_log: &'a AuditLog,
    group: Arc<WriteGroup>,
}

impl GroupCommit {
    /// Adds audit records to the current group.
    pub fn add_to_group<'a>(&self, audit_log: &'a AuditLog, records: Vec<AuditRecord>) -> PendingWrite<'a> {
        let current = self.current.lock();
        self.pending.fetch_add(1, Ordering::Relaxed);

        let mut group_records = current.records.lock();
        for record in records {
            merge_or_push(&mut group_records, record);
        }
        drop(group_records);

        PendingWrite { audit_log, group: current.clone() }
    }

    /// Returns true if a request waits for its group to be written.
    pub fn has_pending_writes(&self) -> bool {
        self.pending.load(Ordering::Relaxed) > 0
    }

    /// Closes a group and takes its audit records. Later records go to a new group.
    fn close_group_and_take_records(&self, group: &Arc<WriteGroup>) -> Vec<AuditRecord> {
        let mut current = self.current.lock();
        if Arc::ptr_eq(&current, group) {
            *current = Arc::default();
        }
        std::mem::take(&mut group.records.lock())
    }
}

impl PendingWrite<'_> {
    /// Writes the group if it has not been written yet, and returns the result of that write.
    pub fn write_group_unless_written(&self) -> Result<(), AuditLogFailed> {
        let write =
            || self.audit_log.append_records(self.audit_log.group_commit.close_group_and_take_records(&self.group));
        self.group.written.get_or_init(write).clone()
    }
}

impl Drop for PendingWrite<'_> {
    fn drop(&mut self) {
        self.audit_log.group_commit.pending.fetch_sub(1, Ordering::Relaxed);
        // The caller is gone, so the error is ignored. If the audit log cannot be written, the next call is refused.
        let _ = self.write_group_unless_written();
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::test_signing_key;
    use super::*;
    use claviger_core::audit::OutcomeCode;
    use claviger_core::name::{NodeId, TxnId};
    use claviger_core::time::UnixMs;
    use claviger_env::disk::{AppendFile, BoxFuture, DiskFailed};
    use claviger_env::memory_disk::MemoryDisk;
    use futures_util::FutureExt;
    use futures_util::future::join_all;

    /// A file that counts the appends, and fails after `appends_max` of them.
    struct CountingFile {
        appended: AtomicUsize,
        appends_max: usize,
    }

    impl AppendFile for CountingFile {
        fn append(&self, _: &[u8]) -> Result<(), DiskFailed> {
            let has_space = self.appended.fetch_add(1, Ordering::Relaxed) < self.appends_max;
            if has_space { Ok(()) } else { Err(DiskFailed { operation: "appending", cause: "no room".into() }) }
        }
        fn sync(&self) -> BoxFuture<'static, Result<(), DiskFailed>> {
            Box::pin(async { Ok(()) })
        }
        fn len(&self) -> Result<u64, DiskFailed> {
            Ok(0)
        }
        fn read_at(&self, _: u64, _: usize) -> Result<Vec<u8>, DiskFailed> {
            Ok(Vec::new())
        }
        fn truncate(&self, _: u64) -> Result<(), DiskFailed> {
            Ok(())
        }
    }

    fn log_with_counting_file(appends_max: usize) -> (AuditLog, Arc<CountingFile>) {
        let audit_log =
            AuditLog::open_on_disk(Arc::new(MemoryDisk::default()), NodeId(1), &test_signing_key()).unwrap();
        let file = Arc::new(CountingFile { appended: AtomicUsize::new(0), appends_max });
        audit_log.state.lock().file = file.clone();
        (audit_log, file)
    }

    fn record_at(ms: u64) -> AuditRecord {
        AuditRecord { revision: ms, ..AuditRecord::new(NodeId(1), UnixMs(ms), OutcomeCode::Ok) }
    }

    fn record_times(audit_log: &AuditLog) -> Vec<u64> {
        audit_log.in_memory_records_from(1).iter().map(|record| record.time.0).collect()
    }

    #[tokio::test]
    async fn concurrent_requests_share_one_write_in_arrival_order() {
        let (audit_log, file) = log_with_counting_file(2);
        let records = [vec![record_at(1)], vec![record_at(2), record_at(3)], vec![record_at(4)]];
        let written = join_all(records.map(|records| audit_log.write_with_group_commit(records))).await;
        assert!(written.iter().all(Result::is_ok));
        assert_eq!((record_times(&audit_log), file.appended.load(Ordering::Relaxed)), (vec![1, 2, 3, 4], 1));
        audit_log.write_with_group_commit(vec![record_at(5)]).await.unwrap();
        assert_eq!(
            (record_times(&audit_log).len(), file.appended.load(Ordering::Relaxed)),
            (5, 2),
            "the next request gets a write of its own"
        );
    }

    #[tokio::test]
    async fn similar_records_in_one_write_are_merged() {
        let (audit_log, _) = log_with_counting_file(2);
        let change = || AuditRecord { txn: Some(TxnId([1; 16])), ..record_at(1) };
        let records = [record_at(1), record_at(2), AuditRecord { time: UnixMs(9), ..record_at(1) }, change(), change()];
        join_all(records.map(|record| audit_log.write_with_group_commit(vec![record]))).await;
        let counts: Vec<_> =
            audit_log.in_memory_records_from(1).iter().map(|record| (record.revision, record.count)).collect();
        assert_eq!(counts, [(1, 2), (2, 1), (1, 1), (1, 1)], "a change has a record of its own");
        audit_log.write_with_group_commit(vec![record_at(1)]).await.unwrap();
        assert_eq!(record_times(&audit_log), [1, 2, 1, 1, 1]);
    }

    #[tokio::test]
    async fn records_of_a_dropped_request_are_still_written() {
        let (audit_log, file) = log_with_counting_file(1);
        let (mut leaves, mut stays) = (
            Box::pin(audit_log.write_with_group_commit(vec![record_at(1)])),
            audit_log.write_with_group_commit(vec![record_at(2)]).boxed(),
        );
        assert!(leaves.as_mut().now_or_never().is_none() && stays.as_mut().now_or_never().is_none());
        assert!(audit_log.has_pending_responses());
        drop(leaves);
        assert_eq!(record_times(&audit_log), [1, 2], "the first request that is dropped writes the whole group");
        assert!(audit_log.has_pending_responses(), "one request still waits");
        stays.await.unwrap();
        assert!(!audit_log.has_pending_responses());
        assert_eq!(file.appended.load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    async fn failed_group_write_fails_every_request() {
        let (audit_log, _) = log_with_counting_file(0);
        let written =
            join_all([record_at(1), record_at(2)].map(|record| audit_log.write_with_group_commit(vec![record]))).await;
        assert!(written.iter().all(Result::is_err) && record_times(&audit_log).is_empty());
        assert!(audit_log.write_with_group_commit(vec![record_at(3)]).await.is_err() && audit_log.is_unwritable());
    }
}
