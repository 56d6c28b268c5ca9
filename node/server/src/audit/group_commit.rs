//! Writes the audit records of requests that end at the same time in a single append: each separate write costs as much
//! as an encryption.

use super::{AuditLog, AuditLogFailed, gather};
use claviger_core::audit::AuditRecord;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

/// The group that accepts audit records now, and the number of requests that wait for this group or an earlier one.
#[derive(Default)]
pub(super) struct GroupCommit {
    current: Mutex<Arc<WriteGroup>>,
    pending: AtomicUsize,
}

/// Audit records that are written together, and the result of the write.
#[derive(Default)]
struct WriteGroup {
    pages: Mutex<Vec<AuditRecord>>,
    written: OnceLock<Result<(), AuditLogFailed>>,
}

/// A request whose audit records are in a group. If it is dropped, they are still written.
pub(super) struct PendingWrite<'a> {
    audit_log: &'a AuditLog,
    group: Arc<WriteGroup>,
}

impl GroupCommit {
    /// Adds audit records to the current group.
    pub fn join<'a>(&self, audit_log: &'a AuditLog, pages: Vec<AuditRecord>) -> PendingWrite<'a> {
        let current = self.current.lock();
        self.pending.fetch_add(1, Ordering::Relaxed);
        let mut together = current.pages.lock();
        pages.into_iter().for_each(|page| gather(&mut together, page));
        drop(together);
        PendingWrite { audit_log, group: current.clone() }
    }

    /// True if a request waits for its group to be written.
    pub fn is_joined(&self) -> bool {
        self.pending.load(Ordering::Relaxed) > 0
    }

    /// Takes the audit records out of a group, and closes it: later ones go to a new group.
    fn take(&self, group: &Arc<WriteGroup>) -> Vec<AuditRecord> {
        let mut current = self.current.lock();
        if Arc::ptr_eq(&current, group) {
            *current = Arc::default();
        }
        std::mem::take(&mut group.pages.lock())
    }
}

impl PendingWrite<'_> {
    /// Returns the result of writing the group. The first call writes it.
    pub fn written(&self) -> Result<(), AuditLogFailed> {
        let write = || self.audit_log.write_all(self.audit_log.group_commit.take(&self.group));
        self.group.written.get_or_init(write).clone()
    }
}

impl Drop for PendingWrite<'_> {
    fn drop(&mut self) {
        self.audit_log.group_commit.pending.fetch_sub(1, Ordering::Relaxed);
        // The caller is gone, so the error is ignored. If the audit log cannot be written, the next call is refused.
        let _ = self.written();
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::key;
    use super::*;
    use claviger_core::audit::OutcomeWord;
    use claviger_core::name::{NodeId, TxnId};
    use claviger_core::time::UnixMs;
    use claviger_env::disk::{AppendFile, BoxFuture, DiskFailed};
    use claviger_env::memory_disk::MemoryDisk;
    use futures_util::FutureExt;
    use futures_util::future::join_all;

    /// A file that counts the appends, and fails after `appends_max` of them.
    struct Counted {
        appended: AtomicUsize,
        room: usize,
    }

    impl AppendFile for Counted {
        fn append(&self, _: &[u8]) -> Result<(), DiskFailed> {
            let room = self.appended.fetch_add(1, Ordering::Relaxed) < self.room;
            if room { Ok(()) } else { Err(DiskFailed { doing: "appending", cause: "no room".into() }) }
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
        fn cut(&self, _: u64) -> Result<(), DiskFailed> {
            Ok(())
        }
    }

    fn audit_log(room: usize) -> (AuditLog, Arc<Counted>) {
        let audit_log = AuditLog::on(Arc::new(MemoryDisk::default()), NodeId(1), &key()).unwrap();
        let file = Arc::new(Counted { appended: AtomicUsize::new(0), room });
        audit_log.writing.lock().file = file.clone();
        (audit_log, file)
    }

    fn page(ms: u64) -> AuditRecord {
        AuditRecord { revision: ms, ..AuditRecord::bare(NodeId(1), UnixMs(ms), OutcomeWord::Ok) }
    }

    fn times(audit_log: &AuditLog) -> Vec<u64> {
        audit_log.last(1).iter().map(|page| page.time.0).collect()
    }

    #[tokio::test]
    async fn who_end_at_once_share_a_write_in_the_order_that_they_came() {
        let (audit_log, file) = audit_log(2);
        let pages = [vec![page(1)], vec![page(2), page(3)], vec![page(4)]];
        let written = join_all(pages.map(|pages| audit_log.write_together(pages))).await;
        assert!(written.iter().all(Result::is_ok));
        assert_eq!((times(&audit_log), file.appended.load(Ordering::Relaxed)), (vec![1, 2, 3, 4], 1));
        audit_log.write_together(vec![page(5)]).await.unwrap();
        assert_eq!(
            (times(&audit_log).len(), file.appended.load(Ordering::Relaxed)),
            (5, 2),
            "the next request gets a write of its own"
        );
    }

    #[tokio::test]
    async fn records_of_one_write_that_are_alike_become_one() {
        let (audit_log, _) = audit_log(2);
        let change = || AuditRecord { txn: Some(TxnId([1; 16])), ..page(1) };
        let pages = [page(1), page(2), AuditRecord { time: UnixMs(9), ..page(1) }, change(), change()];
        join_all(pages.map(|page| audit_log.write_together(vec![page]))).await;
        let counts: Vec<_> = audit_log.last(1).iter().map(|page| (page.revision, page.count)).collect();
        assert_eq!(counts, [(1, 2), (2, 1), (1, 1), (1, 1)], "a change has a record of its own");
        audit_log.write_together(vec![page(1)]).await.unwrap();
        assert_eq!(times(&audit_log), [1, 2, 1, 1, 1]);
    }

    #[tokio::test]
    async fn the_records_of_who_left_are_written_all_the_same() {
        let (audit_log, file) = audit_log(1);
        let (mut leaves, mut stays) =
            (Box::pin(audit_log.write_together(vec![page(1)])), audit_log.write_together(vec![page(2)]).boxed());
        assert!(leaves.as_mut().now_or_never().is_none() && stays.as_mut().now_or_never().is_none());
        assert!(audit_log.responses_pending());
        drop(leaves);
        assert_eq!(times(&audit_log), [1, 2], "the first request that is dropped writes the whole group");
        assert!(audit_log.responses_pending(), "one request still waits");
        stays.await.unwrap();
        assert!(!audit_log.responses_pending());
        assert_eq!(file.appended.load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    async fn where_they_cannot_be_written_everybody_hears_it() {
        let (audit_log, _) = audit_log(0);
        let written = join_all([page(1), page(2)].map(|page| audit_log.write_together(vec![page]))).await;
        assert!(written.iter().all(Result::is_err) && times(&audit_log).is_empty());
        assert!(audit_log.write_together(vec![page(3)]).await.is_err() && audit_log.failed());
    }
}
