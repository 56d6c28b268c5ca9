//! Each check of the audit checker, with a case that passes and a case that violates it.

use super::*;
use crate::disk::Honesty;
use crate::invariants::on_a_board;
use crate::papers::{Guest, signing_key};
use crate::trace::Trace;
use claviger_core::audit::{AuditLogWriter, Position};
use claviger_core::crypto::{SigningKey, sign};
use claviger_core::time::UnixMs;
use claviger_env::disk::{AppendFile, Disk};

const FILES: [&str; 2] = ["audit-0000000001", "audit-0000000002"];

fn who() -> Identity {
    Guest::new(1, "service", "app0").identity
}

fn page(operation: Operation) -> AuditRecord {
    AuditRecord {
        caller: Some(who()),
        operation: Some(operation),
        ..AuditRecord::bare(NodeId(1), UnixMs(1), OutcomeWord::Ok)
    }
}

/// A fake node that writes an audit log, and the checker that observes it.
struct Desk {
    audit: Audit,
    disk: SimDisk,
    key: SigningKey,
    writer: AuditLogWriter,
    file: Arc<dyn AppendFile>,
    life: u64,
    at: Duration,
    failed: bool,
}

impl Desk {
    fn new(board: Arc<Board>, trace: Arc<Trace>) -> Desk {
        let (disk, mut bytes) = (SimDisk::new(trace, Honesty::Honest), Vec::new());
        let (file, key) = (disk.open(FILES[0]).unwrap(), signing_key([3; 32]));
        let writer = AuditLogWriter::begin(Position::first(NodeId(1), None), &mut bytes);
        file.append(&bytes).unwrap();
        let (audit, at) = (Audit::new(board), Duration::from_secs(10));
        Desk { audit, disk, key, writer, file, life: 1, at, failed: false }
    }

    fn write(&mut self, operation: Operation) -> AuditRecord {
        let (mut page, mut bytes) = (page(operation), Vec::new());
        self.writer.append(&mut page, &mut bytes);
        self.file.append(&bytes).unwrap();
        page
    }

    fn answer(&self, operation: Operation, strict: bool, pages: &[AuditRecord]) {
        let (node, outcome, life, at) = (NodeId(1), OutcomeWord::Ok, self.life, self.at);
        let caller = &who();
        self.audit.answered(&Answered { node, life, caller, operation, outcome, strict, at }, pages);
    }

    /// Writes a record, and responds.
    fn serve(&mut self, strict: bool) {
        let page = self.write(Operation::GetKey);
        self.answer(Operation::GetKey, strict, &[page]);
    }

    async fn sync(&self) {
        self.file.sync().await.unwrap();
    }

    fn sign(&self) -> SignedHead {
        self.writer.sign(&self.key, UnixMs(2), &mut Vec::new())
    }

    fn look(&self) {
        let (node, key, disk) = (NodeId(1), &self.key.public(), &self.disk);
        let Desk { life, at, failed, .. } = *self;
        self.audit.look(&Looked { node, life, key, disk, failed, at });
    }

    fn look_later(&mut self) {
        self.at += SYNCED_WITHIN * 2;
        self.look();
    }

    /// Begins the next file, as a log does when it has grown.
    fn turn_over(&mut self) {
        let mut bytes = Vec::new();
        self.file = self.disk.open(FILES[1]).unwrap();
        self.writer = AuditLogWriter::begin(*self.writer.position(), &mut bytes);
        self.file.append(&bytes).unwrap();
    }

    /// Crashes and restarts. The log keeps only the first `length` bytes of its first file, and continues there.
    fn live_again(&mut self, length: u64, at: Position) {
        self.disk.crash();
        self.life += 1;
        self.file = self.disk.open(FILES[0]).unwrap();
        self.file.cut(length).unwrap();
        self.writer = AuditLogWriter::resume(at);
        self.audit.begins(NodeId(1), self.life);
    }

    fn end(&self) -> (u64, Position) {
        (self.file.len().unwrap(), *self.writer.position())
    }
}

/// The messages of the violations that a scenario causes.
fn broken(story: impl AsyncFnOnce(&mut Desk)) -> Vec<String> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).build().unwrap().block_on(async {
        let trace = Arc::new(Trace::new(1, None));
        let board = Board::new(trace.clone());
        story(&mut Desk::new(board.clone(), trace)).await;
        board.broken().into_iter().map(|broken| broken.what).collect()
    })
}

fn assert_one(broken: &[String], what: &str) {
    assert!(matches!(broken, [one] if one.contains(what)), "{broken:?}");
}

#[test]
fn every_answer_has_a_page_of_its_own() {
    let with = |answers: &[Operation]| {
        broken(async |desk| {
            let pages = [desk.write(Operation::GetKey), desk.write(Operation::SealNode), desk.write(Operation::GetKey)];
            answers.iter().for_each(|answer| desk.answer(*answer, false, &pages));
        })
    };
    assert_eq!(with(&[Operation::GetKey, Operation::GetKey, Operation::SealNode]), [""; 0]);
    assert_one(&with(&[Operation::Encrypt]), "without an audit record of its own");
    assert_one(&with(&[Operation::SealNode, Operation::SealNode]), "without an audit record of its own");
    assert_one(&with(&[Operation::GetKey; 3]), "without an audit record of its own");
}

#[test]
fn a_page_carries_as_many_answers_as_it_counts() {
    let with = |answers: usize| {
        broken(async |desk| {
            let pages = [AuditRecord { count: 2, ..desk.write(Operation::GetKey) }, desk.write(Operation::SealNode)];
            (0..answers).for_each(|_| desk.answer(Operation::GetKey, false, &pages));
        })
    };
    assert_eq!(with(2), [""; 0]);
    assert_one(&with(3), "without an audit record of its own");
}

#[test]
fn an_answer_that_was_to_wait_has_a_synced_page() {
    let with = |strict: bool, synced: bool| {
        broken(async |desk| {
            desk.serve(strict);
            if synced {
                desk.sync().await;
            }
            desk.look();
            desk.look();
        })
    };
    assert_eq!(with(true, true), [""; 0]);
    assert_eq!(with(false, false), [""; 0]);
    assert_one(&with(true, false), "record 1 must be: a strict response depends on it");
}

#[test]
fn a_page_in_a_file_before_an_unsynced_one_is_not_durable() {
    let with = |both: bool| {
        broken(async |desk| {
            desk.serve(true);
            if both {
                desk.sync().await;
            }
            desk.turn_over();
            desk.serve(true);
            desk.sync().await;
            desk.look();
            desk.look();
        })
    };
    assert_eq!(with(true), [""; 0]);
    assert_one(&with(false), "0 records are durable, but record 2 must be");
}

#[test]
fn what_was_durable_is_there_in_the_next_life() {
    let with = |strict: bool, looked: bool, lost: bool| {
        broken(async |desk| {
            let before = desk.end();
            desk.serve(strict);
            desk.sync().await;
            if looked {
                desk.look();
            }
            let after = desk.end();
            let (length, at) = if lost { before } else { after };
            desk.live_again(length, at);
            desk.look();
            desk.look();
        })
    };
    assert_eq!(with(true, true, false), [""; 0]);
    assert_one(&with(true, false, true), "a strict response depends on it");
    assert_one(&with(false, true, true), "it was seen synced");
    assert_eq!(with(false, false, true), [""; 0], "the record was not known to be synced");
}

#[test]
fn what_was_durable_is_what_it_was() {
    let with = |strict: bool, other: Operation| {
        broken(async |desk| {
            let (length, at) = desk.end();
            desk.serve(strict);
            desk.sync().await;
            if !strict {
                desk.look();
            }
            desk.live_again(length, at);
            desk.write(other);
            desk.sync().await;
            desk.look();
            desk.look();
        })
    };
    assert_eq!(with(false, Operation::GetKey), [""; 0]);
    assert_one(&with(false, Operation::Encrypt), "record 1 has changed");
    assert_one(&with(true, Operation::Encrypt), "record 1 is not the one that a response claimed");
}

#[test]
fn what_was_not_durable_may_be_gone_and_its_number_go_to_another() {
    let with = |signed: bool| {
        broken(async |desk| {
            desk.sync().await;
            let (length, at) = desk.end();
            desk.serve(false);
            desk.live_again(length, at);
            let page = desk.write(Operation::Encrypt);
            if !signed {
                desk.answer(Operation::Encrypt, false, &[page]);
            }
            desk.sync().await;
            if signed {
                let head = desk.sign();
                desk.audit.head(&head, &desk.key.public());
            }
            desk.look();
        })
    };
    assert_eq!(with(false), [""; 0]);
    assert_eq!(with(true), [""; 0], "the ledger has a head of the new incarnation before the first check");
}

#[test]
fn what_a_head_in_the_ledger_covers_is_durable_and_says_the_same() {
    let with = |synced: bool, change: &dyn Fn(&mut SignedHead)| {
        broken(async |desk| {
            desk.serve(false);
            if synced {
                desk.sync().await;
            }
            let mut head = desk.sign();
            change(&mut head);
            desk.audit.head(&head, &desk.key.public());
            desk.look();
            desk.look();
        })
    };
    assert_eq!(with(true, &|_| ()), [""; 0]);
    assert_one(&with(false, &|_| ()), "record 1 must be: a head in the ledger");
    let other = |head: &mut SignedHead| {
        head.head.hash = Digest([7; 32]);
        head.signature = sign(&signing_key([3; 32]), &head.head.signed_bytes());
    };
    assert_one(&with(true, &other), "contradicts the audit log");
    assert_one(&with(true, &|head| head.head.time = UnixMs(3)), "that it did not sign");
}

#[test]
fn a_page_is_synced_in_time_where_nothing_hinders_its_node() {
    let with = |synced: bool, story: &dyn Fn(&mut Desk)| {
        broken(async |desk| {
            desk.serve(false);
            if synced {
                desk.sync().await;
            }
            story(desk);
            desk.look_later();
            desk.look();
        })
    };
    assert_eq!(with(true, &|_| ()), [""; 0]);
    assert_one(&with(false, &|_| ()), "record 1 is not synced 2s after");
    assert_eq!(with(false, &|desk| desk.failed = true), [""; 0]);
    assert_eq!(with(false, &|desk| desk.audit.hinder(NodeId(1))), [""; 0]);
    let relieved = |desk: &mut Desk, felt: Duration| {
        desk.audit.hinder(NodeId(1));
        desk.audit.relieve(NodeId(1), felt);
    };
    assert_eq!(with(false, &|desk| relieved(desk, desk.at + SYNCED_WITHIN)), [""; 0]);
    assert_eq!(with(false, &|desk| relieved(desk, desk.at)).len(), 1, "the slowdown was over when it responded");
    let freed = |desk: &mut Desk| {
        desk.audit.hinder(NodeId(1));
        desk.audit.relieve_all(desk.at);
    };
    assert_eq!(with(false, &freed).len(), 1);
}

#[test]
fn nothing_is_asked_of_an_audit_log_whose_disk_was_damaged() {
    let story = async |desk: &mut Desk| {
        desk.serve(true);
        desk.audit.excuse(NodeId(1));
        desk.look_later();
    };
    assert_eq!(broken(story), [""; 0]);
}

#[test]
fn an_audit_log_that_does_not_verify_is_told_once() {
    let story = async |desk: &mut Desk| {
        desk.serve(false);
        desk.file.append(&[9; 64]).unwrap();
        desk.sync().await;
        desk.look();
        desk.look();
    };
    assert_one(&broken(story), "no record there");
}

#[test]
fn a_changed_audit_log_does_not_verify() {
    on_a_board(|board| {
        let (audit, key) = (Audit::new(board.clone()), signing_key([3; 32]));
        let mut bytes = Vec::new();
        let mut writer = AuditLogWriter::begin(Position::first(NodeId(1), None), &mut bytes);
        let mut page = page(Operation::GetKey);
        writer.append(&mut page, &mut bytes);
        writer.append(&mut page, &mut bytes);
        let name = "audit-0000000001".to_owned();
        assert_eq!(audit.audit_log(NodeId(1), &[(name.clone(), bytes.clone())], &key.public()), 2);
        assert_eq!(board.broken(), []);
        let middle = bytes.len() / 2;
        bytes[middle] ^= 4;
        audit.changed_book(NodeId(1), &[(name.clone(), bytes.clone())], &key.public());
        assert_eq!(board.broken(), []);
        audit.audit_log(NodeId(1), &[(name.clone(), bytes.clone())], &key.public());
        bytes[middle] ^= 4;
        audit.changed_book(NodeId(1), &[(name, bytes)], &key.public());
        assert_eq!(board.broken().len(), 2);
    });
}

#[test]
fn items_that_no_page_counts_are_found() {
    on_a_board(|board| {
        let audit = Audit::new(board.clone());
        let numbered = |number, count| AuditRecord { number, count, ..page(Operation::Encrypt) };
        let items = |count, pages: &[AuditRecord]| {
            let (node, outcome, operation, at) = (NodeId(1), OutcomeWord::Ok, Operation::Encrypt, Duration::ZERO);
            let answer = Answered { node, life: 1, caller: &who(), operation, outcome, strict: false, at };
            audit.items_answered(&answer, count, pages);
        };
        items(3, &[numbered(1, 2), page(Operation::Decrypt), numbered(2, 1)]);
        items(1, &[numbered(3, 1), numbered(4, 1)]);
        assert_eq!(board.broken(), []);
        items(2, &[numbered(3, 1), numbered(4, 1)]);
        assert_eq!(board.broken().len(), 1, "another item has claimed one of the records");
        items(3, &[numbered(5, 2)]);
        assert_eq!(board.broken().len(), 2, "too few are counted");
    });
}
