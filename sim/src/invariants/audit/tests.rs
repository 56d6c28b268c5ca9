//! Each check of the audit checker, with a case that passes and a case that violates it.

use super::*;
use crate::credentials::{SimPrincipal, signing_key_from_seed};
use crate::disk::DiskDurability;
use crate::invariants::run_with_empty_violations;
use crate::trace::Trace;
use claviger_core::audit::{AuditLogPosition, AuditLogWriter};
use claviger_core::crypto::{SigningKey, sign};
use claviger_core::time::UnixMs;
use claviger_env::disk::{AppendFile, Disk};

const FILES: [&str; 2] = ["audit-0000000001", "audit-0000000002"];

fn test_caller() -> SpiffeId {
    SimPrincipal::new(1, "service", "app0").id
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
        let (file, key) = (disk.open_file(FILES[0]).unwrap(), signing_key_from_seed([3; 32]));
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

    fn check_response_against_records(&self, operation: Operation, strict: bool, records: &[AuditRecord]) {
        let (node, outcome, incarnation, at) = (NodeId(1), OutcomeCode::Ok, self.incarnation, self.at);
        let caller = &test_caller();
        self.audit.check_response_has_own_record(
            &AuditedResponse { node, incarnation, caller, address: None, operation, outcome, strict, at },
            records,
        );
    }

    /// Writes a record, and responds.
    fn write_record_and_check_response(&mut self, strict: bool) {
        let record = self.write_record(Operation::GetKey);
        self.check_response_against_records(Operation::GetKey, strict, &[record]);
    }

    async fn sync_log_file(&self) {
        self.file.sync().await.unwrap();
    }

    fn sign_head(&self) -> SignedHead {
        self.writer.append_signed_head(&self.key, UnixMs(2), &mut Vec::new())
    }

    fn check_synced_part_of_log(&self) {
        let (node, key, disk) = (NodeId(1), &self.key.public_key(), &self.disk);
        let AuditFixture { incarnation, at, failed, .. } = *self;
        self.audit.check_synced_part_of_log(&AuditLogProbe { node, incarnation, key, disk, failed, at });
    }

    fn pass_sync_deadline_and_check_log(&mut self) {
        self.at += SYNC_DELAY_MAX * 2;
        self.check_synced_part_of_log();
    }

    /// Begins the next file, as a log does when it has grown.
    fn rotate_file(&mut self) {
        let mut bytes = Vec::new();
        self.file = self.disk.open_file(FILES[1]).unwrap();
        self.writer = AuditLogWriter::begin_file(*self.writer.position(), &mut bytes);
        self.file.append(&bytes).unwrap();
    }

    /// Crashes and restarts. The log keeps only the first `length` bytes of its first file, and continues there.
    fn crash_and_restart_with_truncated_log(&mut self, length: u64, at: AuditLogPosition) {
        self.disk.simulate_power_cut();
        self.incarnation += 1;
        self.file = self.disk.open_file(FILES[0]).unwrap();
        self.file.truncate(length).unwrap();
        self.writer = AuditLogWriter::resume(at);
        self.audit.on_node_start(NodeId(1), self.incarnation);
    }

    fn file_length_and_log_position(&self) -> (u64, AuditLogPosition) {
        (self.file.len().unwrap(), *self.writer.position())
    }
}

/// The messages of the violations that a scenario causes.
fn violation_messages_of_scenario(scenario: impl AsyncFnOnce(&mut AuditFixture)) -> Vec<String> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).build().unwrap().block_on(async {
        let trace = Arc::new(Trace::new(1, None));
        let violations = Violations::new(trace.clone());
        scenario(&mut AuditFixture::new(violations.clone(), trace)).await;
        violations.to_vec().into_iter().map(|violation| violation.message).collect()
    })
}

fn assert_one_violation_containing(messages: &[String], what: &str) {
    assert!(matches!(messages, [one] if one.contains(what)), "{messages:?}");
}

#[test]
fn response_without_its_own_record_is_a_violation() {
    let with = |answers: &[Operation]| {
        violation_messages_of_scenario(async |fixture| {
            let records = [
                fixture.write_record(Operation::GetKey),
                fixture.write_record(Operation::SealNode),
                fixture.write_record(Operation::GetKey),
            ];
            answers.iter().for_each(|answer| fixture.check_response_against_records(*answer, false, &records));
        })
    };
    assert_eq!(with(&[Operation::GetKey, Operation::GetKey, Operation::SealNode]), [""; 0]);
    assert_one_violation_containing(&with(&[Operation::Encrypt]), "without an audit record of its own");
    assert_one_violation_containing(
        &with(&[Operation::SealNode, Operation::SealNode]),
        "without an audit record of its own",
    );
    assert_one_violation_containing(&with(&[Operation::GetKey; 3]), "without an audit record of its own");
}

#[test]
fn record_covers_as_many_responses_as_its_count() {
    let with = |answers: usize| {
        violation_messages_of_scenario(async |fixture| {
            let records = [
                AuditRecord { count: 2, ..fixture.write_record(Operation::GetKey) },
                fixture.write_record(Operation::SealNode),
            ];
            (0..answers).for_each(|_| fixture.check_response_against_records(Operation::GetKey, false, &records));
        })
    };
    assert_eq!(with(2), [""; 0]);
    assert_one_violation_containing(&with(3), "without an audit record of its own");
}

#[test]
fn strict_response_needs_a_synced_record() {
    let with = |strict: bool, synced: bool| {
        violation_messages_of_scenario(async |fixture| {
            fixture.write_record_and_check_response(strict);
            if synced {
                fixture.sync_log_file().await;
            }
            fixture.check_synced_part_of_log();
            fixture.check_synced_part_of_log();
        })
    };
    assert_eq!(with(true, true), [""; 0]);
    assert_eq!(with(false, false), [""; 0]);
    assert_one_violation_containing(&with(true, false), "record 1 must be: a strict response depends on it");
}

#[test]
fn record_after_an_unsynced_file_is_not_durable() {
    let with = |both: bool| {
        violation_messages_of_scenario(async |fixture| {
            fixture.write_record_and_check_response(true);
            if both {
                fixture.sync_log_file().await;
            }
            fixture.rotate_file();
            fixture.write_record_and_check_response(true);
            fixture.sync_log_file().await;
            fixture.check_synced_part_of_log();
            fixture.check_synced_part_of_log();
        })
    };
    assert_eq!(with(true), [""; 0]);
    assert_one_violation_containing(&with(false), "0 records are durable, but record 2 must be");
}

#[test]
fn durable_record_must_survive_a_restart() {
    let with = |strict: bool, checked: bool, lost: bool| {
        violation_messages_of_scenario(async |fixture| {
            let before = fixture.file_length_and_log_position();
            fixture.write_record_and_check_response(strict);
            fixture.sync_log_file().await;
            if checked {
                fixture.check_synced_part_of_log();
            }
            let after = fixture.file_length_and_log_position();
            let (length, at) = if lost { before } else { after };
            fixture.crash_and_restart_with_truncated_log(length, at);
            fixture.check_synced_part_of_log();
            fixture.check_synced_part_of_log();
        })
    };
    assert_eq!(with(true, true, false), [""; 0]);
    assert_one_violation_containing(&with(true, false, true), "a strict response depends on it");
    assert_one_violation_containing(&with(false, true, true), "it was seen synced");
    assert_eq!(with(false, false, true), [""; 0], "the record was not known to be synced");
}

#[test]
fn durable_record_must_not_change() {
    let with = |strict: bool, other: Operation| {
        violation_messages_of_scenario(async |fixture| {
            let (length, at) = fixture.file_length_and_log_position();
            fixture.write_record_and_check_response(strict);
            fixture.sync_log_file().await;
            if !strict {
                fixture.check_synced_part_of_log();
            }
            fixture.crash_and_restart_with_truncated_log(length, at);
            fixture.write_record(other);
            fixture.sync_log_file().await;
            fixture.check_synced_part_of_log();
            fixture.check_synced_part_of_log();
        })
    };
    assert_eq!(with(false, Operation::GetKey), [""; 0]);
    assert_one_violation_containing(&with(false, Operation::Encrypt), "record 1 has changed");
    assert_one_violation_containing(&with(true, Operation::Encrypt), "record 1 is not the one that a response claimed");
}

#[test]
fn unsynced_record_may_be_lost_and_its_number_reused() {
    let with = |signed: bool| {
        violation_messages_of_scenario(async |fixture| {
            fixture.sync_log_file().await;
            let (length, at) = fixture.file_length_and_log_position();
            fixture.write_record_and_check_response(false);
            fixture.crash_and_restart_with_truncated_log(length, at);
            let record = fixture.write_record(Operation::Encrypt);
            if !signed {
                fixture.check_response_against_records(Operation::Encrypt, false, &[record]);
            }
            fixture.sync_log_file().await;
            if signed {
                let head = fixture.sign_head();
                fixture.audit.verify_and_track_signed_head(&head, &fixture.key.public_key());
            }
            fixture.check_synced_part_of_log();
        })
    };
    assert_eq!(with(false), [""; 0]);
    assert_eq!(with(true), [""; 0], "the ledger has a head of the new incarnation before the first check");
}

#[test]
fn records_under_a_signed_head_must_be_durable_and_match_it() {
    let with = |synced: bool, change: &dyn Fn(&mut SignedHead)| {
        violation_messages_of_scenario(async |fixture| {
            fixture.write_record_and_check_response(false);
            if synced {
                fixture.sync_log_file().await;
            }
            let mut head = fixture.sign_head();
            change(&mut head);
            fixture.audit.verify_and_track_signed_head(&head, &fixture.key.public_key());
            fixture.check_synced_part_of_log();
            fixture.check_synced_part_of_log();
        })
    };
    assert_eq!(with(true, &|_| ()), [""; 0]);
    assert_one_violation_containing(&with(false, &|_| ()), "record 1 must be: a head in the ledger");
    let other = |head: &mut SignedHead| {
        head.head.hash = Digest([7; 32]);
        head.signature = sign(&signing_key_from_seed([3; 32]), &head.head.signed_bytes());
    };
    assert_one_violation_containing(&with(true, &other), "contradicts the audit log");
    assert_one_violation_containing(&with(true, &|head| head.head.time = UnixMs(3)), "that it did not sign");
}

#[test]
fn record_must_be_synced_in_time_unless_its_node_is_slowed() {
    let with = |synced: bool, scenario: &dyn Fn(&mut AuditFixture)| {
        violation_messages_of_scenario(async |fixture| {
            fixture.write_record_and_check_response(false);
            if synced {
                fixture.sync_log_file().await;
            }
            scenario(fixture);
            fixture.pass_sync_deadline_and_check_log();
            fixture.check_synced_part_of_log();
        })
    };
    assert_eq!(with(true, &|_| ()), [""; 0]);
    assert_one_violation_containing(&with(false, &|_| ()), "record 1 is not synced 2s after");
    assert_eq!(with(false, &|fixture| fixture.failed = true), [""; 0]);
    assert_eq!(with(false, &|fixture| fixture.audit.record_slowdown_start(NodeId(1))), [""; 0]);
    let slow_until = |fixture: &mut AuditFixture, until: Duration| {
        fixture.audit.record_slowdown_start(NodeId(1));
        fixture.audit.record_slowdown_end(NodeId(1), until);
    };
    assert_eq!(with(false, &|fixture| slow_until(fixture, fixture.at + SYNC_DELAY_MAX)), [""; 0]);
    assert_eq!(
        with(false, &|fixture| slow_until(fixture, fixture.at)).len(),
        1,
        "the slowdown was over when it responded"
    );
    let freed = |fixture: &mut AuditFixture| {
        fixture.audit.record_slowdown_start(NodeId(1));
        fixture.audit.record_end_of_all_slowdowns(fixture.at);
    };
    assert_eq!(with(false, &freed).len(), 1);
}

#[test]
fn audit_log_of_an_exempt_node_is_not_checked() {
    let scenario = async |fixture: &mut AuditFixture| {
        fixture.write_record_and_check_response(true);
        fixture.audit.stop_checking_log_of_node(NodeId(1));
        fixture.pass_sync_deadline_and_check_log();
    };
    assert_eq!(violation_messages_of_scenario(scenario), [""; 0]);
}

#[test]
fn corrupt_audit_log_is_reported_once() {
    let scenario = async |fixture: &mut AuditFixture| {
        fixture.write_record_and_check_response(false);
        fixture.file.append(&[9; 64]).unwrap();
        fixture.sync_log_file().await;
        fixture.check_synced_part_of_log();
        fixture.check_synced_part_of_log();
    };
    assert_one_violation_containing(&violation_messages_of_scenario(scenario), "no record there");
}

#[test]
fn a_changed_audit_log_does_not_verify() {
    run_with_empty_violations(|violations| {
        let (audit, key) = (AuditChecker::new(violations.clone()), signing_key_from_seed([3; 32]));
        let mut bytes = Vec::new();
        let mut writer = AuditLogWriter::begin_file(AuditLogPosition::first(NodeId(1), None), &mut bytes);
        let mut record = new_record(Operation::GetKey);
        writer.append(&mut record, &mut bytes);
        writer.append(&mut record, &mut bytes);
        let name = "audit-0000000001".to_owned();
        assert_eq!(
            audit.verify_whole_log_and_count_records(NodeId(1), &[(name.clone(), bytes.clone())], &key.public_key()),
            2
        );
        assert_eq!(violations.to_vec(), []);
        let middle = bytes.len() / 2;
        bytes[middle] ^= 4;
        audit.check_tampering_detected(NodeId(1), &[(name.clone(), bytes.clone())], &key.public_key());
        assert_eq!(violations.to_vec(), []);
        audit.verify_whole_log_and_count_records(NodeId(1), &[(name.clone(), bytes.clone())], &key.public_key());
        bytes[middle] ^= 4;
        audit.check_tampering_detected(NodeId(1), &[(name, bytes)], &key.public_key());
        assert_eq!(violations.to_vec().len(), 2);
    });
}

#[test]
fn items_without_audit_records_are_violations() {
    run_with_empty_violations(|violations| {
        let audit = AuditChecker::new(violations.clone());
        let numbered = |number, count| AuditRecord { number, count, ..new_record(Operation::Encrypt) };
        let items = |count, records: &[AuditRecord]| {
            let (node, outcome, operation, at) = (NodeId(1), OutcomeCode::Ok, Operation::Encrypt, Duration::ZERO);
            let answer = AuditedResponse {
                node,
                incarnation: 1,
                caller: &test_caller(),
                address: None,
                operation,
                outcome,
                strict: false,
                at,
            };
            audit.check_records_cover_response_items(&answer, count, records);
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

#[test]
fn record_with_another_address_or_key_version_is_a_violation() {
    run_with_empty_violations(|violations| {
        let (audit, address) = (AuditChecker::new(violations.clone()), Some([10, 0, 0, 1].into()));
        let mut records = [new_record(Operation::Sign)];
        (records[0].details.address, records[0].details.key_versions) = (address, [2, 0]);
        let (node, outcome, operation, at) = (NodeId(1), OutcomeCode::Ok, Operation::Sign, Duration::ZERO);
        let caller = &test_caller();
        let response = AuditedResponse { node, incarnation: 1, caller, address, operation, outcome, strict: false, at };
        audit.check_record_has_key_version(&response, 2, &records);
        assert_eq!(violations.to_vec(), []);
        audit.check_record_has_key_version(&response, 1, &records);
        let elsewhere = AuditedResponse { address: Some([10, 0, 0, 2].into()), ..response };
        audit.check_response_has_own_record(&elsewhere, &records);
        assert_eq!(violations.to_vec().len(), 2);
    });
}

#[tokio::test(start_paused = true)]
async fn feed_that_skips_changes_or_sends_unsynced_records_is_a_violation() {
    let trace = Arc::new(Trace::new(1, None));
    let violations = Violations::new(trace.clone());
    let mut log = AuditFixture::new(violations.clone(), trace);
    let [first, second] = [Operation::GetKey; 2].map(|operation| log.write_record(operation));
    log.sync_log_file().await;
    let unsynced = log.write_record(Operation::GetKey);
    log.check_synced_part_of_log();
    let (changed, tenant) = (AuditRecord { count: 2, ..second.clone() }, Some(TenantTag([1; 16])));
    for (tenant, numbers, records, is_violation) in [
        (None, 1..3, vec![&first, &second], false),
        (None, 3..3, vec![], false),
        (tenant, 1..3, vec![], false),
        (None, 1..3, vec![&second], true),
        (None, 2..3, vec![&changed], true),
        (None, 3..4, vec![&unsynced], true),
        (tenant, 1..2, vec![&first], true),
    ] {
        let before = violations.to_vec().len();
        log.audit.check_feed_batch(&FeedBatch { node: NodeId(1), tenant, numbers: numbers.clone(), records });
        assert_eq!(violations.to_vec().len() > before, is_violation, "{tenant:?} {numbers:?}");
    }
}
