//! Reopens and searches audit logs whose files were cut or changed.

use super::reopen::{holds, reopen};
use super::{AuditLog, AuditLogFailed, PREFIX, Writing};
use claviger_core::audit::{AuditLogReader, AuditLogWhy, AuditRecord, Head, OutcomeWord, Position, RecordFilter};
use claviger_core::crypto::SigningKey;
use claviger_core::error::UnavailableKind;
use claviger_core::name::{Digest, Lineage, NodeId, TxnId};
use claviger_core::time::UnixMs;
use claviger_env::disk::Disk;
use claviger_env::memory_disk::MemoryDisk;
use std::sync::Arc;

/// A disk that holds only an audit log.
struct Shelf(MemoryDisk);

impl Shelf {
    /// An audit log of three files with two audit records each. A signed head follows each audit record whose number is
    /// in `signed`.
    fn written(signed: &[u64]) -> Shelf {
        Shelf::dated(signed, 1)
    }

    fn dated(signed: &[u64], time: u64) -> Shelf {
        let shelf = MemoryDisk::default();
        let mut writing = Writing::begin(&shelf, Position::first(NodeId(1), None), 1).unwrap();
        for number in 1..=6 {
            writing.append([AuditRecord { time: UnixMs(time), ..page() }]).unwrap();
            if signed.contains(&number) {
                let mut frame = Vec::new();
                writing.writer.sign(&key(), UnixMs(number), &mut frame);
                writing.put(&frame).unwrap();
            }
            if number == 2 || number == 4 {
                let at = *writing.writer.position();
                writing.turn_over(&shelf, at).unwrap();
            }
        }
        Shelf(shelf)
    }

    /// A copy with the bytes of one file changed.
    fn with(&self, file: u64, change: impl FnOnce(&mut Vec<u8>)) -> Shelf {
        let mut files = self.0.contents();
        change(files.get_mut(&format!("{PREFIX}{file:010}")).unwrap());
        Shelf(MemoryDisk::from_files(files))
    }

    fn file_bytes(&self, file: u64) -> usize {
        self.0.contents()[&format!("{PREFIX}{file:010}")].len()
    }

    /// The head that would be signed after audit record `number`.
    fn head(&self, number: u64) -> Head {
        let mut reader = AuditLogReader::new(key().public(), None).seeking(number);
        for (n, file) in self.0.contents().values().enumerate() {
            if n > 0 {
                reader.next_file().unwrap();
            }
            reader.feed(file, &mut |_| {}).unwrap();
        }
        Head { node: NodeId(1), lineage: None, number, hash: reader.finish().found.unwrap(), time: UnixMs(1) }
    }

    /// Number of audit records in the whole audit log. Panics if it does not verify.
    fn pages(&self) -> u64 {
        read(&self.0).len() as u64
    }
}

/// Reads all audit records. Panics if the audit log does not verify.
fn read(disk: &MemoryDisk) -> Vec<AuditRecord> {
    let mut reader = AuditLogReader::new(key().public(), None);
    let mut pages = Vec::new();
    for (n, file) in disk.contents().values().enumerate() {
        if n > 0 {
            reader.next_file().unwrap();
        }
        reader.feed(file, &mut |page| pages.push(page)).unwrap();
    }
    assert!(!reader.finish().torn);
    pages
}

pub(super) fn key() -> SigningKey {
    SigningKey::from_seed(claviger_core::secret::Secret32::copy_from(&[7; 32]).unwrap())
}

fn page() -> AuditRecord {
    AuditRecord::bare(NodeId(1), UnixMs(1), OutcomeWord::Ok)
}

#[test]
fn only_the_audit_log_that_a_head_was_signed_of_holds_it() {
    let (audit_log, other) = (Shelf::written(&[1, 5]), Shelf::dated(&[6], 2));
    let held = |shelf: &Shelf, head: &Head| holds(&shelf.0, &key(), head).unwrap();
    for number in 1..=6 {
        let head = audit_log.head(number);
        assert!(held(&audit_log, &head) && !held(&other, &head), "record {number}");
        let without = |file: u64| {
            Shelf(MemoryDisk::from_files({
                let mut files = audit_log.0.contents();
                files.remove(&format!("{PREFIX}{file:010}"));
                files
            }))
        };
        assert_eq!(held(&without(1), &head), number > 2, "records 1 and 2 are in the first file");
        assert_eq!(held(&without(2), &head), number > 4, "records before a gap do not count");
        assert_eq!(held(&without(3), &head), number < 5);
    }
    assert!(!held(&audit_log, &Head { number: 7, ..audit_log.head(6) }));
}

#[test]
fn a_cut_anywhere_leaves_an_audit_log_that_goes_on_and_verifies() {
    let whole = Shelf::written(&[1]);
    for file in 1..=3 {
        for length in 0..whole.file_bytes(file) {
            let shelf = whole.with(file, |bytes| bytes.truncate(length));
            let kept = match reopen(&shelf.0, &key()).unwrap() {
                Some(ended) => {
                    let kept = ended.at.next - 1;
                    Writing::go_on(ended).append([page()]).unwrap();
                    kept
                }
                None => continue, // not even the beginning of the first file is left
            };
            let least = 2 * (file - 1);
            assert!((least..=least + 2).contains(&kept), "file {file} cut at {length}: {kept} records");
            assert_eq!(shelf.pages(), kept + 1, "file {file} cut at {length}");
        }
    }
}

#[test]
fn a_cut_with_two_heads_behind_it_is_refused() {
    let shelf = |signed: &[u64]| Shelf::written(signed).with(1, |bytes| bytes.truncate(bytes.len() - 1));
    assert!(reopen(&shelf(&[3]).0, &key()).is_ok(), "that record and its head were never durable");
    for signed in [[3, 4], [4, 6], [5, 6]] {
        let refused = reopen(&shelf(&signed).0, &key());
        let why = refused.err().map(|why| match why {
            AuditLogFailed::Broken(broken) => broken.why,
            AuditLogFailed::Disk(why) => panic!("{why}"),
        });
        assert_eq!(why, Some(AuditLogWhy::TornInside), "heads after {signed:?}");
    }
}

#[test]
fn a_changed_byte_is_refused_or_cut_off_and_never_believed() {
    let whole = Shelf::written(&[2, 4, 6]);
    for file in 1..=3 {
        for at in 0..whole.file_bytes(file) {
            let shelf = whole.with(file, |bytes| bytes[at] ^= 0x10);
            if let Ok(Some(ended)) = reopen(&shelf.0, &key()) {
                let kept = ended.at.next - 1;
                assert!(kept <= 2 * file, "file {file} changed at {at}: {kept} records");
                drop(ended);
                assert_eq!(shelf.pages(), kept, "file {file} changed at {at}");
            }
        }
    }
}

#[test]
fn what_finds_no_room_is_written_once_there_is_some() {
    let disk = Arc::new(MemoryDisk::default());
    let audit_log = AuditLog::on(disk.clone(), NodeId(1), &key()).unwrap();
    let (txn, intent) = (Some(TxnId([3; 16])), Some(Digest([4; 32])));
    let refused = AuditRecord { outcome: OutcomeWord::Unavailable(UnavailableKind::AuditLogFull), ..page() };
    audit_log.write(page()).unwrap();
    disk.set_full(true);
    assert!(audit_log.write_all([page(), AuditRecord { txn, intent, ..page() }]).is_err() && audit_log.failed());
    assert!(!audit_log.needs_restart());
    for _ in 0..3 {
        assert!(audit_log.write(refused.clone()).is_err());
    }
    assert!(audit_log.write_again().is_empty() && audit_log.failed(), "there is no room yet");
    disk.set_full(false);
    assert!(audit_log.write(refused).is_err(), "a new record must wait for the unwritten ones");
    assert_eq!(audit_log.write_again(), [TxnId([3; 16])]);
    assert!(!audit_log.failed());
    audit_log.write(page()).unwrap();
    let written = read(&disk);
    assert_eq!(written.iter().map(|page| page.count).collect::<Vec<_>>(), [1, 1, 1, 4, 1]);
    assert_eq!((written[2].txn, written[3].outcome), (txn, OutcomeWord::Unavailable(UnavailableKind::AuditLogFull)));
    assert_eq!(audit_log.last(1), written.into_iter().map(Arc::new).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_search_reads_all_files_and_fails_where_a_record_is_missing() {
    let shelf = Shelf::written(&[6]);
    let search = async |shelf: Shelf, since: u64| {
        let audit_log = AuditLog::on(Arc::new(shelf.0), NodeId(1), &key()).unwrap();
        let filter = RecordFilter { since: Some(UnixMs(since)), ..RecordFilter::default() };
        let found = audit_log.search(&filter, None, &key()).await?;
        assert_eq!(found.next, None);
        Ok::<_, AuditLogFailed>((found.records.iter().map(|page| page.number).collect::<Vec<_>>(), found.looked_at))
    };
    assert_eq!(search(shelf.with(1, |_| {}), 1).await.unwrap(), (vec![1, 2, 3, 4, 5, 6], 6));
    // A clock may have been set back by up to a day, so a search skips older files only if `since` is a day later.
    assert_eq!(search(shelf.with(1, |_| {}), 2).await.unwrap(), (vec![], 6));
    assert_eq!(search(shelf.with(1, |_| {}), 86_400_001).await.unwrap(), (vec![], 2));
    let disk = Arc::new(shelf.with(1, |_| {}).0);
    let audit_log = AuditLog::on(disk.clone(), NodeId(1), &key()).unwrap();
    disk.open("audit-0000000002").unwrap().cut(shelf.file_bytes(2) as u64 - 1).unwrap();
    let broken = audit_log.search(&RecordFilter::default(), None, &key()).await;
    assert!(matches!(broken, Err(AuditLogFailed::Broken(_))), "a record is missing");
    disk.remove("audit-0000000002").unwrap();
    let broken = audit_log.search(&RecordFilter::default(), None, &key()).await;
    assert!(matches!(broken, Err(AuditLogFailed::Broken(_))), "a file is missing");
}

#[test]
fn where_there_is_no_room_for_another_file_the_last_one_is_gone_on_with() {
    let disk = Arc::new(MemoryDisk::default());
    let audit_log = AuditLog::on(disk.clone(), NodeId(1), &key()).unwrap();
    disk.set_full(true);
    assert!(audit_log.belong(Lineage([7; 32])).is_err());
    assert_eq!(disk.contents().len(), 1, "an empty file is left");
    disk.set_full(false);
    audit_log.write(page()).unwrap();
    audit_log.belong(Lineage([7; 32])).unwrap();
    audit_log.write(page()).unwrap();
    assert_eq!((read(&disk).len(), disk.contents().len()), (2, 2));
}

#[test]
fn only_files_with_nothing_young_and_nothing_of_the_ledgers_head_may_go() {
    let disk = Arc::new(Shelf::written(&[6]).0);
    let audit_log = AuditLog::on(disk.clone(), NodeId(1), &key()).unwrap();
    let last =
        |time: u64, head: u64| audit_log.old_files(UnixMs(time), head, &key()).unwrap().map(|old| old.last_record);
    assert_eq!([last(0, 6), last(1, 2), last(1, 3), last(1, 4), last(1, 6)], [None, None, Some(2), Some(2), Some(4)]);
    audit_log.remove(&audit_log.old_files(UnixMs(1), 6, &key()).unwrap().unwrap()).unwrap();
    audit_log.write(page()).unwrap();
    assert_eq!(read(&disk).iter().map(|page| page.number).collect::<Vec<_>>(), [5, 6, 7]);
    drop(audit_log);
    assert_eq!(AuditLog::on(disk, NodeId(1), &key()).unwrap().position().next, 8, "the numbering continues");
}
