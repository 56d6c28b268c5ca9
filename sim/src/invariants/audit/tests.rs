//! Each check of the audit checker, with a case that passes and a case that violates it.

use super::*;
use crate::credentials::{SimPrincipal, signing_key};
use crate::disk::DiskDurability;
use crate::invariants::with_violations;
use crate::trace::Trace;
use claviger_core::audit::{AuditLogPosition, AuditLogWriter};
use claviger_core::crypto::{SigningKey, sign};
use claviger_core::time::UnixMs;
use claviger_env::disk::{AppendFile, Disk};

const FILES: [&str; 2] = ["audit-0000000001", "audit-0000000002"];

fn test_caller() -> Identity {
    SimPrincipal::new(1, "service", "app0").identity
}

fn new_record(operation: Operation) -> AuditRecord {
    AuditRecord {
        caller: Some(test_caller()),
        operation: Some(operation),
        ..AuditRecord::new(NodeId(1), UnixMs(1), OutcomeCode::Ok)
    }
}

/// A fake node that writes an audit log, and the checker that observes it.
struct AuditFixture {
    audit: AuditChecker,
    disk: SimDisk,
    key: SigningKey,
    writer: AuditLogWriter,
    file: Arc<dyn AppendFile>,
    incarnation: u64,
    at: Duration,
    failed: bool,
}

impl AuditFixture {
    fn new(violations: Arc<Violations>, trace: Arc<Trace>) -> AuditFixture {
        let (disk, mut bytes) = (SimDisk::new(trace, DiskDurability::Honest), Vec::new());
        let (file, key) = (disk.open_file(FILES[0]).unwrap(), signing_key([3; 32]));
        let writer = AuditLogWriter::begin_file(AuditLogPosition::first(NodeId(1), None), &mut bytes);
        file.append(&bytes).unwrap();
        let (audit, at) = (AuditChecker::new(violations), Duration::from_secs(10));
        AuditFixture { audit, disk, key, writer, file, incarnation: 1, at, failed: false }
    }

    fn write_record(&mut self, operation: Operation) -> AuditRecord {
        let (mut record, mut bytes) = (new_record(operation), Vec::new());
        self.writer.append(&mut record, &mut bytes);
        self.file.append(&bytes).unwrap();
        record
    }

    fn respond(&self, operation: Operation, strict: bool, records: &[AuditRecord]) {
        let (node, outcome, incarnation, at) = (NodeId(1), OutcomeCode::Ok, self.incarnation, self.at);
        let caller = &test_caller();
        self.audit
            .check_response(&AuditedResponse { node, incarnation, caller, operation, outcome, strict, at }, records);
    }

    /// Writes a record, and responds.
    fn serve(&mut self, strict: bool) {
        let record = self.write_record(Operation::GetKey);
        self.respond(Operation::GetKey, strict, &[record]);
    }

    async fn sync(&self) {
        self.file.sync().await.unwrap();
    }

    fn sign_head(&self) -> SignedHead {
        self.writer.append_signed_head(&self.key, UnixMs(2), &mut Vec::new())
    }

    fn check(&self) {
        let (node, key, disk) = (NodeId(1), &self.key.public_key(), &self.disk);
        let AuditFixture { incarnation, at, failed, .. } = *self;
        self.audit.check_durable_records(&AuditLogProbe { node, incarnation, key, disk, failed, at });
    }

    fn check_after_sync_deadline(&mut self) {
        self.at += SYNC_DELAY_MAX * 2;
        self.check();
    }

    /// Begins the next file, as a log does when it has grown.
    fn rotate_file(&mut self) {
        let mut bytes = Vec::new();
        self.file = self.disk.open_file(FILES[1]).unwrap();
        self.writer = AuditLogWriter::begin_file(*self.writer.position(), &mut bytes);
        self.file.append(&bytes).unwrap();
    }

    /// Crashes and restarts. The log keeps only the first `length` bytes of its first file, and continues there.
    fn restart_truncated(&mut self, length: u64, at: AuditLogPosition) {
        self.disk.crash();
        self.incarnation += 1;
        self.file = self.disk.open_file(FILES[0]).unwrap();
        self.file.truncate(length).unwrap();
        self.writer = AuditLogWriter::resume(at);
        self.audit.on_node_start(NodeId(1), self.incarnation);
    }

    fn end_position(&self) -> (u64, AuditLogPosition) {
        (self.file.len().unwrap(), *self.writer.position())
    }
}

/// The messages of the violations that a scenario causes.
fn violations_after(scenario: impl AsyncFnOnce(&mut AuditFixture)) -> Vec<String> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).build().unwrap().block_on(async {
        let trace = Arc::new(Trace::new(1, None));
        let violations = Violations::new(trace.clone());
        scenario(&mut AuditFixture::new(violations.clone(), trace)).await;
        violations.to_vec().into_iter().map(|violation| violation.message).collect()
    })
}

fn assert_one_violation(messages: &[String], what: &str) {
    assert!(matches!(messages, [one] if one.contains(what)), "{messages:?}");
}

#[test]
fn response_without_its_own_record_is_a_violation() {
    let with = |answers: &[Operation]| {
        violations_after(async |fixture| {
            let records = [
                fixture.write_record(Operation::GetKey),
                fixture.write_record(Operation::SealNode),
                fixture.write_record(Operation::GetKey),
            ];
            answers.iter().for_each(|answer| fixture.respond(*answer, false, &records));
        })
    };
    assert_eq!(with(&[Operation::GetKey, Operation::GetKey, Operation::SealNode]), [""; 0]);
    assert_one_violation(&with(&[Operation::Encrypt]), "without an audit record of its own");
    assert_one_violation(&with(&[Operation::SealNode, Operation::SealNode]), "without an audit record of its own");
    assert_one_violation(&with(&[Operation::GetKey; 3]), "without an audit record of its own");
}

#[test]
fn record_covers_as_many_responses_as_its_count() {
    let with = |answers: usize| {
        violations_after(async |fixture| {
            let records = [
                AuditRecord { count: 2, ..fixture.write_record(Operation::GetKey) },
                fixture.write_record(Operation::SealNode),
            ];
            (0..answers).for_each(|_| fixture.respond(Operation::GetKey, false, &records));
        })
    };
    assert_eq!(with(2), [""; 0]);
    assert_one_violation(&with(3), "without an audit record of its own");
}

#[test]
fn strict_response_needs_a_synced_record() {
    let with = |strict: bool, synced: bool| {
        violations_after(async |fixture| {
            fixture.serve(strict);
            if synced {
                fixture.sync().await;
            }
            fixture.check();
            fixture.check();
        })
    };
    assert_eq!(with(true, true), [""; 0]);
    assert_eq!(with(false, false), [""; 0]);
    assert_one_violation(&with(true, false), "record 1 must be: a strict response depends on it");
}

#[test]
fn record_after_an_unsynced_file_is_not_durable() {
    let with = |both: bool| {
        violations_after(async |fixture| {
            fixture.serve(true);
            if both {
                fixture.sync().await;
            }
            fixture.rotate_file();
            fixture.serve(true);
            fixture.sync().await;
            fixture.check();
            fixture.check();
        })
    };
    assert_eq!(with(true), [""; 0]);
    assert_one_violation(&with(false), "0 records are durable, but record 2 must be");
}

#[test]
fn durable_record_must_survive_a_restart() {
    let with = |strict: bool, checked: bool, lost: bool| {
        violations_after(async |fixture| {
            let before = fixture.end_position();
            fixture.serve(strict);
            fixture.sync().await;
            if checked {
                fixture.check();
            }
            let after = fixture.end_position();
            let (length, at) = if lost { before } else { after };
            fixture.restart_truncated(length, at);
            fixture.check();
            fixture.check();
        })
    };
    assert_eq!(with(true, true, false), [""; 0]);
    assert_one_violation(&with(true, false, true), "a strict response depends on it");
    assert_one_violation(&with(false, true, true), "it was seen synced");
    assert_eq!(with(false, false, true), [""; 0], "the record was not known to be synced");
}

#[test]
fn durable_record_must_not_change() {
    let with = |strict: bool, other: Operation| {
        violations_after(async |fixture| {
            let (length, at) = fixture.end_position();
            fixture.serve(strict);
            fixture.sync().await;
            if !strict {
                fixture.check();
            }
            fixture.restart_truncated(length, at);
            fixture.write_record(other);
            fixture.sync().await;
            fixture.check();
            fixture.check();
        })
    };
    assert_eq!(with(false, Operation::GetKey), [""; 0]);
    assert_one_violation(&with(false, Operation::Encrypt), "record 1 has changed");
    assert_one_violation(&with(true, Operation::Encrypt), "record 1 is not the one that a response claimed");
}

#[test]
fn unsynced_record_may_be_lost_and_its_number_reused() {
    let with = |signed: bool| {
        violations_after(async |fixture| {
            fixture.sync().await;
            let (length, at) = fixture.end_position();
            fixture.serve(false);
            fixture.restart_truncated(length, at);
            let record = fixture.write_record(Operation::Encrypt);
            if !signed {
                fixture.respond(Operation::Encrypt, false, &[record]);
            }
            fixture.sync().await;
            if signed {
                let head = fixture.sign_head();
                fixture.audit.check_signed_head(&head, &fixture.key.public_key());
            }
            fixture.check();
        })
    };
    assert_eq!(with(false), [""; 0]);
    assert_eq!(with(true), [""; 0], "the ledger has a head of the new incarnation before the first check");
}

#[test]
fn records_under_a_signed_head_must_be_durable_and_match_it() {
    let with = |synced: bool, change: &dyn Fn(&mut SignedHead)| {
        violations_after(async |fixture| {
            fixture.serve(false);
            if synced {
                fixture.sync().await;
            }
            let mut head = fixture.sign_head();
            change(&mut head);
            fixture.audit.check_signed_head(&head, &fixture.key.public_key());
            fixture.check();
            fixture.check();
        })
    };
    assert_eq!(with(true, &|_| ()), [""; 0]);
    assert_one_violation(&with(false, &|_| ()), "record 1 must be: a head in the ledger");
    let other = |head: &mut SignedHead| {
        head.head.hash = Digest([7; 32]);
        head.signature = sign(&signing_key([3; 32]), &head.head.signed_bytes());
    };
    assert_one_violation(&with(true, &other), "contradicts the audit log");
    assert_one_violation(&with(true, &|head| head.head.time = UnixMs(3)), "that it did not sign");
}

#[test]
fn record_must_be_synced_in_time_unless_its_node_is_slowed() {
    let with = |synced: bool, scenario: &dyn Fn(&mut AuditFixture)| {
        violations_after(async |fixture| {
            fixture.serve(false);
            if synced {
                fixture.sync().await;
            }
            scenario(fixture);
            fixture.check_after_sync_deadline();
            fixture.check();
        })
    };
    assert_eq!(with(true, &|_| ()), [""; 0]);
    assert_one_violation(&with(false, &|_| ()), "record 1 is not synced 2s after");
    assert_eq!(with(false, &|fixture| fixture.failed = true), [""; 0]);
    assert_eq!(with(false, &|fixture| fixture.audit.begin_slowdown(NodeId(1))), [""; 0]);
    let slow_until = |fixture: &mut AuditFixture, until: Duration| {
        fixture.audit.begin_slowdown(NodeId(1));
        fixture.audit.end_slowdown(NodeId(1), until);
    };
    assert_eq!(with(false, &|fixture| slow_until(fixture, fixture.at + SYNC_DELAY_MAX)), [""; 0]);
    assert_eq!(
        with(false, &|fixture| slow_until(fixture, fixture.at)).len(),
        1,
        "the slowdown was over when it responded"
    );
    let freed = |fixture: &mut AuditFixture| {
        fixture.audit.begin_slowdown(NodeId(1));
        fixture.audit.end_all_slowdowns(fixture.at);
    };
    assert_eq!(with(false, &freed).len(), 1);
}

#[test]
fn audit_log_of_an_exempt_node_is_not_checked() {
    let scenario = async |fixture: &mut AuditFixture| {
        fixture.serve(true);
        fixture.audit.exempt_node(NodeId(1));
        fixture.check_after_sync_deadline();
    };
    assert_eq!(violations_after(scenario), [""; 0]);
}

#[test]
fn corrupt_audit_log_is_reported_once() {
    let scenario = async |fixture: &mut AuditFixture| {
        fixture.serve(false);
        fixture.file.append(&[9; 64]).unwrap();
        fixture.sync().await;
        fixture.check();
        fixture.check();
    };
    assert_one_violation(&violations_after(scenario), "no record there");
}

#[test]
fn a_changed_audit_log_does_not_verify() {
    with_violations(|violations| {
        let (audit, key) = (AuditChecker::new(violations.clone()), signing_key([3; 32]));
        let mut bytes = Vec::new();
        let mut writer = AuditLogWriter::begin_file(AuditLogPosition::first(NodeId(1), None), &mut bytes);
        let mut record = new_record(Operation::GetKey);
        writer.append(&mut record, &mut bytes);
        writer.append(&mut record, &mut bytes);
        let name = "audit-0000000001".to_owned();
        assert_eq!(audit.verify_log(NodeId(1), &[(name.clone(), bytes.clone())], &key.public_key()), 2);
        assert_eq!(violations.to_vec(), []);
        let middle = bytes.len() / 2;
        bytes[middle] ^= 4;
        audit.check_tampering_detected(NodeId(1), &[(name.clone(), bytes.clone())], &key.public_key());
        assert_eq!(violations.to_vec(), []);
        audit.verify_log(NodeId(1), &[(name.clone(), bytes.clone())], &key.public_key());
        bytes[middle] ^= 4;
        audit.check_tampering_detected(NodeId(1), &[(name, bytes)], &key.public_key());
        assert_eq!(violations.to_vec().len(), 2);
    });
}

#[test]
fn items_without_audit_records_are_violations() {
    with_violations(|violations| {
        let audit = AuditChecker::new(violations.clone());
        let numbered = |number, count| AuditRecord { number, count, ..new_record(Operation::Encrypt) };
        let items = |count, records: &[AuditRecord]| {
            let (node, outcome, operation, at) = (NodeId(1), OutcomeCode::Ok, Operation::Encrypt, Duration::ZERO);
            let answer =
                AuditedResponse { node, incarnation: 1, caller: &test_caller(), operation, outcome, strict: false, at };
            audit.check_response_items(&answer, count, records);
        };
        items(3, &[numbered(1, 2), new_record(Operation::Decrypt), numbered(2, 1)]);
        items(1, &[numbered(3, 1), numbered(4, 1)]);
        assert_eq!(violations.to_vec(), []);
        items(2, &[numbered(3, 1), numbered(4, 1)]);
        assert_eq!(violations.to_vec().len(), 1, "another item has claimed one of the records");
        items(3, &[numbered(5, 2)]);
        assert_eq!(violations.to_vec().len(), 2, "too few are counted");
    });
}
