//! Tests with audit logs that are intact, torn, and changed.

use super::*;
use crate::crypto::SigningKey;
use crate::decide::test_cluster::{ADMIN, parse_identity, signing_key_from_seed};
use crate::name::Lineage;
use proptest::prelude::*;

const NODE: NodeId = NodeId(3);
const OURS: Lineage = Lineage([7; 32]);

fn sample_record(n: u64) -> AuditRecord {
    AuditRecord {
        number: 0,
        time: UnixMs(1_000 + n),
        node: NODE,
        caller: n.is_multiple_of(2).then(|| parse_identity(ADMIN).into()),
        key_hash: Some(KeyHash([n as u8; 32])),
        operation: Some(Operation::RotateKey),
        resource: Some(ResourceTag { key: 1, tag: [5; 32] }),
        destination: None,
        outcome: OutcomeCode::Refused(InvalidRequestKind::Disabled),
        revision: n,
        count: 1,
        txn: Some(TxnId([n as u8; 16])),
        intent: None,
        details: CallDetails::default(),
    }
}

fn node_key() -> SigningKey {
    signing_key_from_seed(3)
}

/// A file of audit records with a signed head after every fourth and at the end; and the offset of each frame.
fn build_log_file_bytes(at: AuditLogPosition, records: u64) -> (Vec<u8>, Vec<usize>, AuditLogPosition) {
    let (mut bytes, mut offsets) = (Vec::new(), vec![0]);
    let mut writer = AuditLogWriter::begin_file(at, &mut bytes);
    for n in 1..=records {
        offsets.push(bytes.len());
        writer.append(&mut sample_record(n), &mut bytes);
        if n % 4 == 0 || n == records {
            offsets.push(bytes.len());
            writer.append_signed_head(&node_key(), UnixMs(9_000 + n), &mut bytes);
        }
    }
    (bytes, offsets, *writer.position())
}

fn first_position() -> AuditLogPosition {
    AuditLogPosition::first(NODE, Some(OURS))
}

fn verify(bytes: &[u8]) -> Result<AuditLogSummary, AuditLogError> {
    verify_audit_log([bytes], &node_key().public_key(), Some(OURS))
}

fn verification_error_kind(bytes: &[u8]) -> AuditLogErrorKind {
    verify(bytes).unwrap_err().kind
}

#[test]
fn a_whole_audit_log_is_read_in_chunks_of_any_size() {
    let (bytes, _, end) = build_log_file_bytes(first_position(), 10);
    for size in [1, 7, 100, 10_000] {
        let mut reader = AuditLogReader::new(node_key().public_key(), Some(OURS));
        let mut records = Vec::new();
        for chunk in bytes.chunks(size) {
            reader.feed(chunk, &mut |record| records.push(record)).unwrap();
        }
        let summary = reader.finish();
        assert_eq!(records.iter().map(|p| p.number).collect::<Vec<_>>(), (1..=10).collect::<Vec<_>>());
        assert_eq!(records[3], AuditRecord { number: 4, ..sample_record(4) });
        assert_eq!((summary.position, summary.records, summary.torn), (Some(end), 10, false));
        assert_eq!(summary.whole_bytes, bytes.len() as u64);
        assert_eq!(summary.head.unwrap().head.number, 10);
    }
}

#[test]
fn refuses_every_flipped_byte() {
    let (bytes, ..) = build_log_file_bytes(first_position(), 6);
    for at in 0..bytes.len() {
        for bit in [0x01, 0x80] {
            let mut bad = bytes.clone();
            bad[at] ^= bit;
            assert!(verify(&bad).is_err(), "byte {at}");
        }
    }
}

#[test]
fn refuses_missing_swapped_and_doubled_records() {
    let (bytes, offsets, _) = build_log_file_bytes(first_position(), 3);
    let part = |i: usize| &bytes[offsets[i]..offsets.get(i + 1).copied().unwrap_or(bytes.len())];
    let order = |parts: &[usize]| parts.iter().flat_map(|i| part(*i).to_vec()).collect::<Vec<u8>>();
    assert!(verify(&order(&[0, 1, 2, 3, 4])).is_ok());
    assert_eq!(verification_error_kind(&order(&[0, 1, 3, 4])), AuditLogErrorKind::Gap);
    assert_eq!(verification_error_kind(&order(&[0, 2, 1, 3, 4])), AuditLogErrorKind::Gap);
    assert_eq!(verification_error_kind(&order(&[0, 1, 1, 2, 3, 4])), AuditLogErrorKind::Gap);
    assert_eq!(verification_error_kind(&order(&[0, 1, 2, 4])), AuditLogErrorKind::Changed);
    assert_eq!(verification_error_kind(&order(&[1, 2, 3, 4])), AuditLogErrorKind::NotAnAuditLog);
    assert_eq!(verification_error_kind(&order(&[0, 0, 1, 2, 3, 4])), AuditLogErrorKind::NotAFrame);
    let error = verify(&order(&[0, 1, 3, 4])).unwrap_err();
    assert_eq!((error.record, error.offset), (2, offsets[2] as u64));
}

#[test]
fn refuses_audit_log_rewritten_without_node_key() {
    let mut bytes = Vec::new();
    let mut forger = AuditLogWriter::begin_file(first_position(), &mut bytes);
    forger.append(&mut AuditRecord { outcome: OutcomeCode::Ok, ..sample_record(1) }, &mut bytes);
    let unsigned = verify(&bytes).unwrap();
    assert_eq!(unsigned.head, None);
    forger.append_signed_head(&signing_key_from_seed(4), UnixMs(1), &mut bytes);
    assert_eq!(verification_error_kind(&bytes), AuditLogErrorKind::Forged);
}

#[test]
fn refuses_genuine_head_over_other_records() {
    let head = |outcome| {
        let mut bytes = Vec::new();
        let mut writer = AuditLogWriter::begin_file(first_position(), &mut bytes);
        writer.append(&mut AuditRecord { outcome, ..sample_record(1) }, &mut bytes);
        let before = bytes.len();
        writer.append_signed_head(&node_key(), UnixMs(1), &mut bytes);
        (bytes[..before].to_vec(), bytes[before..].to_vec())
    };
    let ((records, _), (_, sign)) = (head(OutcomeCode::Ok), head(OutcomeCode::Denied));
    assert_eq!(verification_error_kind(&[records, sign].concat()), AuditLogErrorKind::Changed);
}

#[test]
fn refuses_audit_logs_of_other_nodes_and_clusters() {
    let (bytes, ..) = build_log_file_bytes(AuditLogPosition::first(NODE, Some(Lineage([8; 32]))), 2);
    assert_eq!(verification_error_kind(&bytes), AuditLogErrorKind::Foreign);
    let (bytes, ..) = build_log_file_bytes(AuditLogPosition::first(NodeId(4), Some(OURS)), 2);
    assert_eq!(verification_error_kind(&bytes), AuditLogErrorKind::Foreign);
    let (bytes, ..) = build_log_file_bytes(AuditLogPosition { next: 0, ..first_position() }, 0);
    assert_eq!(verification_error_kind(&bytes), AuditLogErrorKind::NotAnAuditLog);
    let (bytes, ..) = build_log_file_bytes(AuditLogPosition { next: 5, ..first_position() }, 0);
    assert_eq!(verification_error_kind(&bytes), AuditLogErrorKind::NotAnAuditLog);
    assert_eq!(verify(b"").unwrap().position, None);
}

#[test]
fn torn_tail_is_not_reported_as_damage() {
    let (bytes, offsets, _) = build_log_file_bytes(first_position(), 6);
    let last = *offsets.last().unwrap();
    for cut in 1..bytes.len() {
        let summary = verify(&bytes[..cut]).unwrap();
        let whole = offsets.iter().rev().find(|b| **b <= cut).copied().unwrap();
        assert_eq!((summary.whole_bytes, summary.torn), (whole as u64, whole != cut), "cut at {cut}");
    }
    for zeroes in [1, 8, 9, 5_000] {
        let padded = [&bytes[..last], &vec![0; zeroes]].concat();
        for size in [3, 10_000] {
            let summary = verify_audit_log(padded.chunks(size), &node_key().public_key(), None).unwrap();
            assert_eq!((summary.whole_bytes, summary.torn), (last as u64, true));
        }
    }
    let mended = [&bytes[..last], &[0; 50], &bytes[last..]].concat();
    assert_eq!(verification_error_kind(&mended), AuditLogErrorKind::NotAFrame);
}

/// A power cut left a file like this: with its full length, but zeroes from a sector inside an audit record on.
#[test]
fn a_record_that_turns_into_zeroes_is_a_torn_tail() {
    let (bytes, offsets, _) = build_log_file_bytes(first_position(), 40);
    let left_of = |cut: usize, to: usize| [&bytes[..cut], &vec![0; to - cut]].concat();
    for cut in (512..bytes.len()).step_by(512) {
        let whole = offsets.iter().rev().find(|begin| **begin <= cut).copied().unwrap() as u64;
        for to in [cut + 1, bytes.len(), bytes.len() + 5_000] {
            for size in [100, 100_000] {
                let read = verify_audit_log(left_of(cut, to).chunks(size), &node_key().public_key(), None);
                assert_eq!(read.map(|summary| (summary.whole_bytes, summary.torn)), Ok((whole, true)), "{cut} to {to}");
            }
        }
        let gone_on = [left_of(cut, bytes.len()), vec![1]].concat();
        assert!(verify(&gone_on).is_err(), "a hole with something behind it");
    }
    assert!(verify(&left_of(bytes.len() - 40, bytes.len())).is_err(), "no disk writes like that");
}

#[test]
fn writer_resumes_torn_log_after_last_whole_frame() {
    let (mut bytes, ..) = build_log_file_bytes(first_position(), 6);
    bytes.truncate(bytes.len() - 5);
    let summary = verify(&bytes).unwrap();
    bytes.truncate(summary.whole_bytes as usize);
    let mut writer = AuditLogWriter::resume(summary.position.unwrap());
    writer.append(&mut sample_record(7), &mut bytes);
    writer.append_signed_head(&node_key(), UnixMs(1), &mut bytes);
    assert_eq!(verify(&bytes).unwrap().records, 7);
}

#[test]
fn reader_checks_that_files_are_consecutive() {
    let (one, _, end) = build_log_file_bytes(AuditLogPosition::first(NODE, None), 3);
    let (two, _, last) = build_log_file_bytes(AuditLogPosition { lineage: Some(OURS), ..end }, 2);
    let read = |files: &[&[u8]]| {
        let mut reader = AuditLogReader::new(node_key().public_key(), Some(OURS));
        for (i, file) in files.iter().enumerate() {
            if i > 0 {
                reader.begin_next_file()?;
            }
            reader.feed(file, &mut |_| {})?;
        }
        Ok::<_, AuditLogError>(reader.finish())
    };
    let summary = read(&[&one, &two]).unwrap();
    assert_eq!((summary.position, summary.first, summary.records), (Some(last), 1, 5));
    let later = read(&[&two]).unwrap();
    assert_eq!((later.first, later.records), (4, 2));
    let files_error_kind = |files: &[&[u8]]| read(files).unwrap_err().kind;
    assert_eq!(files_error_kind(&[&two, &one]), AuditLogErrorKind::Gap);
    assert_eq!(files_error_kind(&[&one, &one]), AuditLogErrorKind::Gap);
    assert_eq!(files_error_kind(&[&one[..one.len() - 1], &two]), AuditLogErrorKind::TornInside);
    let (away, ..) = build_log_file_bytes(AuditLogPosition { lineage: None, ..last }, 1);
    assert_eq!(files_error_kind(&[&one, &two, &away]), AuditLogErrorKind::Foreign);
}

#[test]
fn closing_record_refers_to_intent_by_hash() {
    let intent = AuditRecord { outcome: OutcomeCode::Pending, ..sample_record(1) };
    let closing = AuditRecord { outcome: OutcomeCode::Ok, intent: Some(intent.intent_hash()), ..sample_record(1) };
    assert_eq!(AuditRecord::from_bytes(&closing.to_bytes()), Ok(closing));
    assert_ne!(intent.intent_hash(), sample_record(1).intent_hash());
}

#[test]
fn record_with_two_keys_uses_second_format() {
    let one = sample_record(2);
    let two = AuditRecord { destination: Some(ResourceTag { key: 1, tag: [6; 32] }), ..sample_record(2) };
    assert_eq!(one.to_bytes()[..2], [0, 1], "a record with one key keeps the first format");
    assert_eq!(two.to_bytes()[..2], [0, 2]);
    assert_eq!(AuditRecord::from_bytes(&two.to_bytes()), Ok(two.clone()));
    assert!(two.to_bytes().len() + 250 < AUDIT_RECORD_BYTES_MAX);
    let mut short = two.to_bytes();
    short.truncate(one.to_bytes().len());
    assert!(AuditRecord::from_bytes(&short).is_err());
}

#[test]
fn every_outcome_round_trips_and_has_a_label() {
    let outcomes = InvalidRequestKind::ALL.iter().map(|k| OutcomeCode::Refused(*k));
    let outcomes = outcomes.chain(UnavailableKind::ALL.iter().map(|k| OutcomeCode::Unavailable(*k)));
    let outcomes = outcomes.chain(OpenedBy::ALL.map(OutcomeCode::Opened));
    let others = [OutcomeCode::Ok, OutcomeCode::Broken, OutcomeCode::Unauthenticated, OutcomeCode::RootGiven];
    for outcome in outcomes.chain(others).chain([OutcomeCode::Removed]) {
        assert_eq!(OutcomeCode::from_bytes(&outcome.to_bytes()), Ok(outcome));
        assert!(!outcome.to_string().is_empty());
    }
    assert!(sample_record(2).to_bytes().len() + 300 < AUDIT_RECORD_BYTES_MAX);
}

proptest! {
    #[test]
    fn reader_never_panics_on_arbitrary_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..600), cut in 0usize..2_000) {
        let (good, ..) = build_log_file_bytes(first_position(), 5);
        let cut = cut.min(good.len());
        let mixed = [&good[..cut], &bytes].concat();
        if let Ok(summary) = verify(&mixed) {
            prop_assert!(summary.whole_bytes <= mixed.len() as u64);
        }
        if let Ok(record) = AuditRecord::from_bytes(&bytes) {
            prop_assert_eq!(record.to_bytes(), bytes);
        }
    }
}
