//! Reopens and searches audit logs whose files were cut or changed.

use super::query::RecordQuery;
use super::reopen::{files_contain_head, recover_log_end};
use super::retention::{OldFiles, RetentionClock, select_old_files};
use super::{AuditLog, AuditLogFailed, FILE_NAME_PREFIX, WriterState};
use claviger_core::audit::{
    AuditLogErrorKind, AuditLogHead, AuditLogPosition, AuditLogReader, AuditRecord, OutcomeCode, RecordFilter,
};
use claviger_core::crypto::SigningKey;
use claviger_core::error::UnavailableKind;
use claviger_core::name::{Digest, Lineage, NodeId, TxnId};
use claviger_core::time::UnixMs;
use claviger_env::disk::Disk;
use claviger_env::memory_disk::MemoryDisk;
use std::sync::Arc;

/// A disk that holds only an audit log.
struct LogDisk(MemoryDisk);

impl LogDisk {
    /// An audit log of three files with two audit records each. A signed head follows each audit record whose number is
    /// in `signed`.
    fn three_files_with_heads_after(signed: &[u64]) -> LogDisk {
        LogDisk::three_files_with_heads_and_record_time(signed, 1)
    }

    fn three_files_with_heads_and_record_time(signed: &[u64], time: u64) -> LogDisk {
        let disk = MemoryDisk::default();
        let mut state = WriterState::start_in_new_file(&disk, AuditLogPosition::first(NodeId(1), None), 1).unwrap();
        for number in 1..=6 {
            state.append_or_keep_for_retry([AuditRecord { time: UnixMs(time), ..sample_record() }]).unwrap();
            if signed.contains(&number) {
                let mut frame = Vec::new();
                state.writer.append_signed_head(&test_signing_key(), UnixMs(number), &mut frame);
                state.append_frames(&frame).unwrap();
            }
            if number == 2 || number == 4 {
                let position = *state.writer.position();
                state.rotate_file(&disk, position).unwrap();
            }
        }
        LogDisk(disk)
    }

    /// A copy with the bytes of one file changed.
    fn with_changed_file(&self, file: u64, change: impl FnOnce(&mut Vec<u8>)) -> LogDisk {
        let mut files = self.0.file_contents_by_name();
        change(files.get_mut(&format!("{FILE_NAME_PREFIX}{file:010}")).unwrap());
        LogDisk(MemoryDisk::from_files(files))
    }

    fn file_length(&self, file: u64) -> usize {
        self.0.file_contents_by_name()[&format!("{FILE_NAME_PREFIX}{file:010}")].len()
    }

    /// The head that would be signed after audit record `number`.
    fn expected_head_after_record(&self, number: u64) -> AuditLogHead {
        let mut reader = AuditLogReader::new(test_signing_key().public_key(), None).with_sought_record(number);
        for (n, file) in self.0.file_contents_by_name().values().enumerate() {
            if n > 0 {
                reader.begin_next_file().unwrap();
            }
            reader.feed(file, &mut |_| {}).unwrap();
        }
        AuditLogHead {
            node: NodeId(1),
            lineage: None,
            number,
            hash: reader.finish().sought_hash.unwrap(),
            time: UnixMs(1),
        }
    }

    /// Number of audit records in the whole audit log. Panics if it does not verify.
    fn verified_record_count(&self) -> u64 {
        read_all_records(&self.0).len() as u64
    }
}

/// Reads all audit records. Panics if the audit log does not verify.
fn read_all_records(disk: &MemoryDisk) -> Vec<AuditRecord> {
    let mut reader = AuditLogReader::new(test_signing_key().public_key(), None);
    let mut records = Vec::new();
    for (n, file) in disk.file_contents_by_name().values().enumerate() {
        if n > 0 {
            reader.begin_next_file().unwrap();
        }
        reader.feed(file, &mut |record| records.push(record)).unwrap();
    }
    assert!(!reader.finish().torn);
    records
}

pub(super) fn test_signing_key() -> SigningKey {
    SigningKey::from_seed(claviger_core::secret::Secret32::copy_from(&[7; 32]).unwrap())
}

fn sample_record() -> AuditRecord {
    AuditRecord::new(NodeId(1), UnixMs(1), OutcomeCode::Ok)
}

#[test]
fn head_is_found_only_in_the_audit_log_that_it_was_signed_for() {
    let (audit_log, other) =
        (LogDisk::three_files_with_heads_after(&[1, 5]), LogDisk::three_files_with_heads_and_record_time(&[6], 2));
    let contains =
        |disk: &LogDisk, head: &AuditLogHead| files_contain_head(&disk.0, &test_signing_key(), head).unwrap();
    for number in 1..=6 {
        let head = audit_log.expected_head_after_record(number);
        assert!(contains(&audit_log, &head) && !contains(&other, &head), "record {number}");
        let without = |file: u64| {
            LogDisk(MemoryDisk::from_files({
                let mut files = audit_log.0.file_contents_by_name();
                files.remove(&format!("{FILE_NAME_PREFIX}{file:010}"));
                files
            }))
        };
        assert_eq!(contains(&without(1), &head), number > 2, "records 1 and 2 are in the first file");
        assert_eq!(contains(&without(2), &head), number > 4, "records before a gap do not count");
        assert_eq!(contains(&without(3), &head), number < 5);
    }
    assert!(!contains(&audit_log, &AuditLogHead { number: 7, ..audit_log.expected_head_after_record(6) }));
}

#[test]
fn audit_log_truncated_anywhere_resumes_and_verifies() {
    let whole = LogDisk::three_files_with_heads_after(&[1]);
    for file in 1..=3 {
        for length in 0..whole.file_length(file) {
            let disk = whole.with_changed_file(file, |bytes| bytes.truncate(length));
            let kept = match recover_log_end(&disk.0, &test_signing_key()).unwrap() {
                Some(log_end) => {
                    let kept = log_end.position.next - 1;
                    WriterState::from_recovered_log_end(log_end).append_or_keep_for_retry([sample_record()]).unwrap();
                    kept
                }
                None => continue, // not even the beginning of the first file is left
            };
            let least = 2 * (file - 1);
            assert!((least..=least + 2).contains(&kept), "file {file} cut at {length}: {kept} records");
            assert_eq!(disk.verified_record_count(), kept + 1, "file {file} cut at {length}");
        }
    }
}

/// A log whose first file has two signed heads and lacks its last byte. Unsigned files of these sizes follow.
fn log_with_cut_before_files(file_sizes: &[u64]) -> LogDisk {
    let disk = MemoryDisk::default();
    let mut state = WriterState::start_in_new_file(&disk, AuditLogPosition::first(NodeId(1), None), 1).unwrap();
    for _ in 0..2 {
        let mut frame = Vec::new();
        state.writer.append_signed_head(&test_signing_key(), UnixMs(1), &mut frame);
        state.append_frames(&frame).unwrap();
        state.append_or_keep_for_retry([sample_record()]).unwrap();
    }

    for size in file_sizes {
        let position = *state.writer.position();
        state.rotate_file(&disk, position).unwrap();
        while state.bytes < *size {
            state.append_or_keep_for_retry([sample_record()]).unwrap();
        }
    }
    LogDisk(disk).with_changed_file(1, |bytes| bytes.truncate(bytes.len() - 1))
}

#[test]
fn cut_is_repaired_however_much_was_written_after_the_last_sync() {
    for file_sizes in [&[2 << 20, 500][..], &[500; 40]] {
        let disk = log_with_cut_before_files(file_sizes);
        let log_end = recover_log_end(&disk.0, &test_signing_key()).unwrap().unwrap();

        assert_eq!(log_end.file_number, 1);
        assert_eq!(disk.verified_record_count(), 1);
    }
}

#[test]
fn truncation_before_two_signed_heads_is_refused() {
    let disk = |signed: &[u64]| {
        LogDisk::three_files_with_heads_after(signed).with_changed_file(1, |bytes| bytes.truncate(bytes.len() - 1))
    };
    assert!(recover_log_end(&disk(&[3]).0, &test_signing_key()).is_ok(), "that record and its head were never durable");
    for signed in [[3, 4], [4, 6], [5, 6]] {
        let refused = recover_log_end(&disk(&signed).0, &test_signing_key());
        let error = refused.err().map(|error| match error {
            AuditLogFailed::Broken(broken) => broken.kind,
            AuditLogFailed::Disk(error) => panic!("{error}"),
        });
        assert_eq!(error, Some(AuditLogErrorKind::TornInside), "heads after {signed:?}");
    }
}

#[test]
fn changed_byte_is_refused_or_truncated_and_never_accepted() {
    let whole = LogDisk::three_files_with_heads_after(&[2, 4, 6]);
    for file in 1..=3 {
        for at in 0..whole.file_length(file) {
            let disk = whole.with_changed_file(file, |bytes| bytes[at] ^= 0x10);
            if let Ok(Some(log_end)) = recover_log_end(&disk.0, &test_signing_key()) {
                let kept = log_end.position.next - 1;
                assert!(kept <= 2 * file, "file {file} changed at {at}: {kept} records");
                drop(log_end);
                assert_eq!(disk.verified_record_count(), kept, "file {file} changed at {at}");
            }
        }
    }
}

#[test]
fn records_refused_by_a_full_disk_are_written_once_it_has_space() {
    let disk = Arc::new(MemoryDisk::default());
    let audit_log = AuditLog::open_on_disk(disk.clone(), NodeId(1), &test_signing_key()).unwrap();
    let (txn, intent) = (Some(TxnId([3; 16])), Some(Digest([4; 32])));
    let refused = AuditRecord { outcome: OutcomeCode::Unavailable(UnavailableKind::AuditLogFull), ..sample_record() };
    audit_log.append_record(sample_record()).unwrap();
    disk.set_full(true);
    assert!(
        audit_log.append_records([sample_record(), AuditRecord { txn, intent, ..sample_record() }]).is_err()
            && audit_log.is_unwritable()
    );
    assert!(!audit_log.needs_restart());
    for _ in 0..3 {
        assert!(audit_log.append_record(refused.clone()).is_err());
    }
    assert!(audit_log.retry_unwritten_records().is_empty() && audit_log.is_unwritable(), "there is no room yet");
    disk.set_full(false);
    assert!(audit_log.append_record(refused).is_err(), "a new record must wait for the unwritten ones");
    assert_eq!(audit_log.retry_unwritten_records(), [TxnId([3; 16])]);
    assert!(!audit_log.is_unwritable());
    audit_log.append_record(sample_record()).unwrap();
    let written = read_all_records(&disk);
    assert_eq!(written.iter().map(|record| record.count).collect::<Vec<_>>(), [1, 1, 1, 4, 1]);
    assert_eq!((written[2].txn, written[3].outcome), (txn, OutcomeCode::Unavailable(UnavailableKind::AuditLogFull)));
    assert_eq!(audit_log.in_memory_records_from(1), written.into_iter().map(Arc::new).collect::<Vec<_>>());
}

fn query_for(filter: &RecordFilter) -> RecordQuery<'_> {
    RecordQuery { filter, tenant: None, merge_period_ms: None }
}

#[tokio::test]
async fn a_search_reads_all_files_and_fails_where_a_record_is_missing() {
    let disk = LogDisk::three_files_with_heads_after(&[6]);
    let search = async |disk: LogDisk, since: u64| {
        let audit_log = AuditLog::open_on_disk(Arc::new(disk.0), NodeId(1), &test_signing_key()).unwrap();
        let filter = RecordFilter { since: Some(UnixMs(since)), ..RecordFilter::default() };
        let found = audit_log.search(query_for(&filter), None, false, &test_signing_key()).await?;
        assert_eq!(found.next, None);
        Ok::<_, AuditLogFailed>((
            found.records.iter().map(|record| record.number).collect::<Vec<_>>(),
            found.records_scanned,
        ))
    };
    assert_eq!(search(disk.with_changed_file(1, |_| {}), 1).await.unwrap(), (vec![1, 2, 3, 4, 5, 6], 6));
    // A clock may have been set back by up to a day, so a search skips older files only if `since` is a day later.
    assert_eq!(search(disk.with_changed_file(1, |_| {}), 2).await.unwrap(), (vec![], 6));
    assert_eq!(search(disk.with_changed_file(1, |_| {}), 86_400_001).await.unwrap(), (vec![], 2));
    let shared_disk = Arc::new(disk.with_changed_file(1, |_| {}).0);
    let audit_log = AuditLog::open_on_disk(shared_disk.clone(), NodeId(1), &test_signing_key()).unwrap();
    shared_disk.open_file("audit-0000000002").unwrap().truncate(disk.file_length(2) as u64 - 1).unwrap();
    let broken = audit_log.search(query_for(&RecordFilter::default()), None, false, &test_signing_key()).await;
    assert!(matches!(broken, Err(AuditLogFailed::Broken(_))), "a record is missing");
    audit_log.sync().await.unwrap();
    shared_disk.remove_file("audit-0000000002").unwrap();
    let broken = audit_log.search(query_for(&RecordFilter::default()), None, false, &test_signing_key()).await;
    assert!(matches!(broken, Err(AuditLogFailed::Broken(_))), "a file is missing");
}

#[test]
fn audit_log_continues_in_its_last_file_if_no_new_file_can_be_created() {
    let disk = Arc::new(MemoryDisk::default());
    let audit_log = AuditLog::open_on_disk(disk.clone(), NodeId(1), &test_signing_key()).unwrap();
    disk.set_full(true);
    assert!(audit_log.bind_to_cluster(Lineage([7; 32])).is_err());
    assert_eq!(disk.file_contents_by_name().len(), 1, "an empty file is left");
    disk.set_full(false);
    audit_log.append_record(sample_record()).unwrap();
    audit_log.bind_to_cluster(Lineage([7; 32])).unwrap();
    audit_log.append_record(sample_record()).unwrap();
    assert_eq!((read_all_records(&disk).len(), disk.file_contents_by_name().len()), (2, 2));
}

/// Does nothing if the newest file has no record.
pub(super) fn begin_next_file(log: &AuditLog) {
    let newest = log.list_files(&[], &test_signing_key()).unwrap().pop().unwrap();
    log.rotate_file_when_due(&newest, Default::default(), UnixMs(u64::MAX)).unwrap();
}

pub(super) fn find_files_older_than(log: &AuditLog, now: UnixMs, head: u64) -> Option<OldFiles> {
    let files = log.list_files(&[], &test_signing_key()).unwrap();
    let retention = crate::config::AuditRetention { keep_days: Some(0), ..Default::default() };
    select_old_files(&files, retention, RetentionClock { now, earliest: now }, head)
}

#[tokio::test]
async fn retention_keeps_files_with_recent_records_or_the_ledger_head() {
    let disk = Arc::new(LogDisk::three_files_with_heads_after(&[6]).0);
    let audit_log = AuditLog::open_on_disk(disk.clone(), NodeId(1), &test_signing_key()).unwrap();
    let last = |time: u64, head: u64| find_files_older_than(&audit_log, UnixMs(time), head).map(|old| old.last_record);
    assert_eq!([last(0, 6), last(1, 2), last(1, 3), last(1, 4), last(1, 6)], [None, None, Some(2), Some(2), Some(4)]);
    // The files that were read at the start stay open until they are synced.
    audit_log.sync().await.unwrap();
    audit_log.remove_old_files(&find_files_older_than(&audit_log, UnixMs(1), 6).unwrap()).unwrap();
    audit_log.append_record(sample_record()).unwrap();
    assert_eq!(read_all_records(&disk).iter().map(|record| record.number).collect::<Vec<_>>(), [5, 6, 7]);
    drop(audit_log);
    assert_eq!(
        AuditLog::open_on_disk(disk, NodeId(1), &test_signing_key()).unwrap().position().next,
        8,
        "the numbering continues"
    );
}
