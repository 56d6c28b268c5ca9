//! Properties that must hold for every input of this crate's parsers. The test at the end of this file checks them with seeds and
//! mutants, and `make fuzz` searches for inputs that break them.

use crate::approval::{ApprovalPolicy, ApprovalRecord, PendingApproval};
use crate::audit::{
    AuditLogPosition, AuditLogReader, AuditLogWriter, AuditRecord, AuditedRequestId, CallDetails, SignedHead,
};
use crate::cluster::address::AddressAnnouncement;
use crate::cluster::config::{ClusterConfig, SignedConfig};
use crate::cluster::member_list::{Countersignature, Custodians, Genesis, MemberList, SignedGenesis};
use crate::cluster::ticket::{JoinTicket, TicketRecord};
use crate::cluster::watermark::DurableWatermark;
use crate::codec::{Canonical, Reader};
use crate::credential::{CredentialId, CredentialRecord, CredentialUse, Issuers};
use crate::crypto::kem::{KemPublic, SealedBox};
use crate::crypto::{PLAINTEXT_BYTES_MAX, SigningKey};
use crate::custody::ceremony::{CeremonyKey, SignedCeremonyKey};
use crate::custody::key_slot::KeySlot;
use crate::custody::mandate::{Mandate, SignedMandate};
use crate::custody::resharing::{Resharing, SignedResharing};
use crate::custody::share::{Share, ShareFile};
use crate::custody::transcript::{Transcript, TranscriptFile};
use crate::decide::{ClusterKeyPolicy, FormerName, RoleCursor, subject};
use crate::keys::alias::AliasRecord;
use crate::keys::annotations::KeyAnnotations;
use crate::keys::ciphertext::{
    CONTEXT_BYTES_MAX, CONTEXT_PAIRS_MAX, Ciphertext, EncryptionContext, OVERHEAD_BYTES, StreamHeader, Suite,
};
use crate::keys::key::{Algorithm, KeyRecord, KeyState, KeyVersion, Labels, TenantPolicy};
use crate::name::{
    AliasName, CeremonyId, Digest, Identity, KeyId, KeyName, Lineage, MaterialId, NodeId, RequestId, Segment,
    Signature, TxnId, VerifyingKey,
};
use crate::object::ObjectRecord;
use crate::policy::{DeniedRecord, GrantRecord, KeyGrant, Operation, RoleBinding, UseSet};
use crate::record::{RecordKey, Table};
use crate::secret::Secret32;
use crate::security_key::{SecurityKeys, SshPublicKey, samples};
use crate::snapshot::file::SnapshotFileReader;
use crate::snapshot::{CHUNK_BYTES_MAX, HEADER_BYTES_MAX, SnapshotHeader, SnapshotPart, SnapshotProgress};
use crate::spiffe::{Grantee, SpiffeId};
use crate::time::UnixMs;
use crate::txn::{Checkpoint, Conflict, Effect, Precondition, Put, SignedBatch, Txn, TxnBatch, TxnOutcome};
use std::fmt::Display;
use std::str::FromStr;

/// A name, and a check that must hold for every input.
pub type Target = (&'static str, fn(&[u8]));

pub const TARGETS: &[Target] = &[
    ("ciphertext", fuzz_ciphertext),
    ("stream-header", fuzz_stream_header),
    ("context", fuzz_encryption_context),
    ("share-file", fuzz_share_file),
    ("share-payload", fuzz_share_payload),
    ("ticket", fuzz_ticket),
    ("names", fuzz_names),
    ("grantees", fuzz_grantees),
    ("transactions", fuzz_transactions),
    ("records", fuzz_records),
    ("roster-and-headers", fuzz_member_list_and_configs),
    ("statements", fuzz_signed_statements),
    ("book", fuzz_audit_log),
    ("snapshot", fuzz_snapshot),
    ("snapshot-file", fuzz_snapshot_file),
    ("mark", fuzz_watermark),
    ("security-key", fuzz_security_key),
];

/// Initial inputs that are not among the format vectors.
pub fn seeds() -> Vec<Vec<u8>> {
    let mut audit_log = Vec::new();
    let mut writer = AuditLogWriter::begin_file(AuditLogPosition::first(NodeId(1), None), &mut audit_log);
    writer.append(&mut sample_audit_record(), &mut audit_log);
    writer.append_signed_head(&node_signing_key(), UnixMs(2), &mut audit_log);
    writer.append(&mut sample_audit_record(), &mut audit_log);
    let texts = [
        "purpose\nbackup\ntenant\nacme",
        "tenants/acme/keys/backup",
        "spiffe://acme.example/claviger/service/app",
        "spiffe://acme.example/ns/shop/sa/api",
        "spiffe://acme.example/ns/shop/*",
        "tenants/acme/keys/orders-*",
        "CLAVABCDEFGHIJKLMN27",
        SHARE_FILE,
    ];
    let values = [sample_audit_record().to_bytes(), sample_txn().to_bytes(), sample_key_record().to_bytes()];
    let signed = samples::keys_and_signatures()
        .into_iter()
        .flat_map(|(key, signature)| [key.to_string().into_bytes(), signature]);
    texts.map(|text| text.as_bytes().to_vec()).into_iter().chain(values).chain([audit_log]).chain(signed).collect()
}

const SHARE_FILE: &str = "claviger share, format 1
cluster: demo
region: eu-west
lineage: 1111111111111111111111111111111111111111111111111111111111111111
epoch: 1
slot: 1
threshold: 3
shares: 5
index: 2
holder: spiffe://acme.example/claviger/custodian/alice
checksum: 2222222222222222222222222222222222222222222222222222222222222222

-----BEGIN AGE ENCRYPTED FILE-----
YWdlLWVuY3J5cHRpb24ub3JnL3YxCg==
-----END AGE ENCRYPTED FILE-----
";

fn sample_txn() -> Txn {
    let at = RecordKey::singleton(Table::MemberList);
    Txn {
        id: TxnId([3; 16]),
        txn_count: 4,
        decided_at: UnixMs(5),
        preconditions: vec![Precondition::Exact(at, 6), Precondition::AtLeast(UnixMs(7))],
        puts: vec![Put { key: at, value: vec![8; 40] }],
        deletes: vec![RecordKey::singleton(Table::Keyring)],
        effect: Effect::Tick { before: UnixMs(9), now: UnixMs(10) },
    }
}

fn sample_key_record() -> KeyRecord {
    let version = |number: u32| KeyVersion::new(number, MaterialId([number as u8; 8]), UnixMs(1));
    let name = |text: &str| text.parse::<Segment>().expect("a segment");
    KeyRecord {
        id: KeyId([1; 16]),
        name: "tenants/acme/keys/backup".parse().expect("a key name"),
        algorithm: Algorithm::Aes256Gcm,
        state: KeyState::Enabled,
        primary: 2,
        min_decrypt: 1,
        versions: vec![version(1), version(2)],
        labels: Labels::from([(name("env"), name("prod")), (name("team"), name("billing"))]),
        created: UnixMs(1),
        updated: UnixMs(2),
        policy: Default::default(),
    }
}

fn node_signing_key() -> SigningKey {
    SigningKey::from_seed(Secret32::copy_from(&[7; 32]).expect("32 bytes"))
}

fn sample_audit_record() -> AuditRecord {
    AuditRecord {
        number: 0,
        time: UnixMs(1),
        node: NodeId(1),
        caller: None,
        key_hash: None,
        operation: Some(Operation::Encrypt),
        resource: None,
        destination: None,
        outcome: crate::audit::OutcomeCode::Pending,
        revision: 3,
        count: 1,
        txn: None,
        intent: None,
        details: CallDetails {
            address: Some([192, 0, 2, 1].into()),
            key_versions: [1, 2],
            request_id: AuditedRequestId::new(b"req-1"),
            ..CallDetails::default()
        },
    }
}

/// A value must have exactly the bytes that it was read from. If it had two forms, one could be signed and the other shown.
fn assert_reencodes_to_same_bytes<T: Canonical>(bytes: &[u8]) {
    if let Ok(value) = T::from_bytes(bytes) {
        assert!(value.to_bytes() == bytes, "{} has two forms", std::any::type_name::<T>());
    }
}

fn assert_prints_as_same_text<T: FromStr + Display>(text: &str) {
    if let Ok(value) = text.parse::<T>() {
        assert!(value.to_string() == text, "{} has two forms", std::any::type_name::<T>());
    }
}

fn fuzz_ciphertext(bytes: &[u8]) {
    let Ok(sealed) = Ciphertext::parse(bytes) else { return };
    let header = sealed.header();
    assert!((OVERHEAD_BYTES..=OVERHEAD_BYTES + PLAINTEXT_BYTES_MAX).contains(&bytes.len()));
    let version = header.version.to_be_bytes();
    let parts: [&[u8]; 7] = [
        &[b'C', b'L', b'A', b'V', header.format, 1, 0, 0],
        &header.key.0,
        &version,
        &header.material.0,
        &header.salt,
        &header.nonce,
        &header.commitment,
    ];
    assert!(bytes.starts_with(&parts.concat()), "the header is not what stands there");
}

fn fuzz_stream_header(bytes: &[u8]) {
    let Ok(stream) = StreamHeader::parse(bytes) else { return };
    assert!(stream.as_bytes()[..] == *bytes && Suite::detect(bytes) == Some(Suite::Stream), "a header has two forms");
    assert!(Ciphertext::parse(bytes).is_err(), "one is taken for the other");
}

/// Lines are names and values, alternating.
fn fuzz_encryption_context(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let lines: Vec<&str> = text.split('\n').collect();
    let mut pairs: Vec<(&str, &str)> = lines.as_chunks().0.iter().map(|&[name, value]| (name, value)).collect();
    let Ok(context) = EncryptionContext::new(&pairs) else { return };
    assert!(pairs.len() <= CONTEXT_PAIRS_MAX);
    assert!(pairs.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() <= CONTEXT_BYTES_MAX);
    pairs.reverse();
    assert!(EncryptionContext::new(&pairs) == Ok(context), "the order of pairs matters");
    if let Some(first) = pairs.first().copied() {
        pairs.push(first);
        assert!(EncryptionContext::new(&pairs).is_err(), "a name may stand twice");
    }
}

fn fuzz_share_file(bytes: &[u8]) {
    if let Ok(text) = std::str::from_utf8(bytes) {
        assert_prints_as_same_text::<ShareFile>(text);
    }
}

fn fuzz_share_payload(bytes: &[u8]) {
    if let Ok(share) = Share::from_payload(bytes) {
        assert!(share.to_payload().expose() == bytes, "a payload has two forms");
    }
}

/// Pasted text may have white space around it, and nothing else.
fn fuzz_ticket(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Ok(ticket) = JoinTicket::from_text(text) {
        assert!(ticket.to_text() == text.trim(), "a ticket has two forms");
    }
}

fn fuzz_names(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    assert_prints_as_same_text::<Segment>(text);
    assert_prints_as_same_text::<KeyName>(text);
    assert_prints_as_same_text::<AliasName>(text);
    assert_prints_as_same_text::<Identity>(text);
    assert_prints_as_same_text::<Lineage>(text);
    assert_prints_as_same_text::<Digest>(text);
    assert_prints_as_same_text::<Signature>(text);
    assert_prints_as_same_text::<CeremonyId>(text);
    assert_prints_as_same_text::<RequestId>(text);
    let is_key = text.parse::<KeyName>().is_ok();
    if is_key || text.parse::<Identity>().is_ok() {
        assert!(
            text.bytes().all(|b| b.is_ascii_graphic() && (is_key || !b.is_ascii_uppercase())),
            "a name that looks like another"
        );
    }
}

/// Workloads, patterns, and the resources of grants.
fn fuzz_grantees(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    assert_prints_as_same_text::<SpiffeId>(text);
    assert_prints_as_same_text::<Grantee>(text);
    assert_prints_as_same_text::<CredentialId>(text);
    if let Ok(grant) = KeyGrant::parse(text, UseSet::from_encrypt_decrypt(true, false)) {
        assert!(subject::for_grant_scope(&grant) == text, "a resource has two forms");
    }
    let Ok(grantee) = text.parse::<Grantee>() else { return };
    assert!(text.bytes().all(|b| b.is_ascii_graphic()), "a name that looks like another");
    assert!(grantee.as_identity() == text.parse::<Identity>().ok().as_ref(), "one is taken for the other");
    for above in grantee.with_patterns_above() {
        assert!(above.includes(&grantee), "rights are read from a pattern that does not cover the caller");
        assert!(Grantee::from_bytes(&above.to_bytes()) == Ok(above), "a pattern that cannot be stored");
    }
}

fn fuzz_transactions(bytes: &[u8]) {
    assert_reencodes_to_same_bytes::<SignedBatch>(bytes);
    assert_reencodes_to_same_bytes::<TxnBatch>(bytes);
    assert_reencodes_to_same_bytes::<Txn>(bytes);
    assert_reencodes_to_same_bytes::<Effect>(bytes);
    assert_reencodes_to_same_bytes::<Checkpoint>(bytes);
    assert_reencodes_to_same_bytes::<TxnOutcome>(bytes);
    assert_reencodes_to_same_bytes::<Conflict>(bytes);
}

fn fuzz_records(bytes: &[u8]) {
    assert_reencodes_to_same_bytes::<RecordKey>(bytes);
    assert_reencodes_to_same_bytes::<KeyRecord>(bytes);
    assert_reencodes_to_same_bytes::<RoleBinding>(bytes);
    assert_reencodes_to_same_bytes::<GrantRecord>(bytes);
    assert_reencodes_to_same_bytes::<DeniedRecord>(bytes);
    assert_reencodes_to_same_bytes::<AliasRecord>(bytes);
    assert_reencodes_to_same_bytes::<KeyAnnotations>(bytes);
    assert_reencodes_to_same_bytes::<FormerName>(bytes);
    assert_reencodes_to_same_bytes::<CredentialRecord>(bytes);
    assert_reencodes_to_same_bytes::<CredentialUse>(bytes);
    assert_reencodes_to_same_bytes::<Issuers>(bytes);
    assert_reencodes_to_same_bytes::<TicketRecord>(bytes);
    assert_reencodes_to_same_bytes::<RoleCursor>(bytes);
    assert_reencodes_to_same_bytes::<AuditRecord>(bytes);
    assert_reencodes_to_same_bytes::<TenantPolicy>(bytes);
    assert_reencodes_to_same_bytes::<ClusterKeyPolicy>(bytes);
    assert_reencodes_to_same_bytes::<ObjectRecord>(bytes);
    assert_reencodes_to_same_bytes::<ApprovalPolicy>(bytes);
    assert_reencodes_to_same_bytes::<ApprovalRecord>(bytes);
}

fn fuzz_member_list_and_configs(bytes: &[u8]) {
    assert_reencodes_to_same_bytes::<ClusterConfig>(bytes);
    assert_reencodes_to_same_bytes::<Mandate>(bytes);
    assert_reencodes_to_same_bytes::<SignedMandate>(bytes);
    assert_reencodes_to_same_bytes::<SignedConfig>(bytes);
    assert_reencodes_to_same_bytes::<MemberList>(bytes);
    assert_reencodes_to_same_bytes::<Custodians>(bytes);
    assert_reencodes_to_same_bytes::<Genesis>(bytes);
    assert_reencodes_to_same_bytes::<SignedGenesis>(bytes);
    assert_reencodes_to_same_bytes::<Countersignature>(bytes);
}

fn fuzz_signed_statements(bytes: &[u8]) {
    assert_reencodes_to_same_bytes::<CeremonyKey>(bytes);
    assert_reencodes_to_same_bytes::<Transcript>(bytes);
    assert_reencodes_to_same_bytes::<TranscriptFile>(bytes);
    assert_reencodes_to_same_bytes::<KeySlot>(bytes);
    assert_reencodes_to_same_bytes::<KemPublic>(bytes);
    assert_reencodes_to_same_bytes::<SealedBox>(bytes);
    assert_reencodes_to_same_bytes::<SignedHead>(bytes);
    assert_reencodes_to_same_bytes::<AddressAnnouncement>(bytes);
    assert_reencodes_to_same_bytes::<PendingApproval>(bytes);
    assert_reencodes_to_same_bytes::<Resharing>(bytes);
    assert_reencodes_to_same_bytes::<SignedResharing>(bytes);
    if let (Ok(key), Some((signature, _))) = (CeremonyKey::from_bytes(bytes), bytes.split_first_chunk::<64>()) {
        let signed = SignedCeremonyKey { key, signature: Signature(*signature) };
        assert!(!signed.is_signed_by(&VerifyingKey([7; 32])), "a signature out of nothing");
    }
}

/// An audit log gives the same result whether it is read at once or in two parts.
fn fuzz_audit_log(bytes: &[u8]) {
    let key = node_signing_key().public_key();
    let read = |parts: [&[u8]; 2]| {
        let (mut reader, mut numbers) = (AuditLogReader::new(key, None), Vec::new());
        let read = parts.iter().try_for_each(|part| reader.feed(part, &mut |record| numbers.push(record.number)));
        (read.is_ok(), numbers)
    };
    let cut = bytes.first().map_or(0, |first| usize::from(*first) % (bytes.len() + 1));
    let (whole, numbers) = read([bytes, &[]]);
    assert!(
        (whole, &numbers) == (read([&bytes[..cut], &bytes[cut..]]).0, &numbers),
        "the result depends on how the audit log is cut into pieces"
    );
    assert!(numbers.windows(2).all(|two| two[1] == two[0] + 1), "pages out of order");
}

/// A whole snapshot from a sender that chains arbitrary parts with valid hashes. Accepted pairs must ascend, and must
/// be counted.
fn fuzz_snapshot(bytes: &[u8]) {
    assert_reencodes_to_same_bytes::<SnapshotHeader>(bytes);
    assert_reencodes_to_same_bytes::<SnapshotPart>(bytes);
    let mut r = Reader::new(bytes);
    let Ok(Ok(header)) = r.len_prefixed(HEADER_BYTES_MAX).map(SnapshotHeader::from_bytes) else { return };
    let (mut progress, mut pairs) = (SnapshotProgress::new(header.snapshot_id()), Vec::new());
    while let (Ok(part), Ok(_)) = (r.len_prefixed(CHUNK_BYTES_MAX), r.array::<32>()) {
        let link = progress.digest_after_part(part);
        match progress.verify_and_count_part(part, &link) {
            Ok(SnapshotPart::Chunk(chunk)) => pairs.extend(chunk.pairs.into_iter().map(|pair| (pair.table, pair.key))),
            Ok(SnapshotPart::End(end)) => assert!(end.pairs == pairs.len() as u64, "an end that does not fit"),
            // A refused part must not affect the next one.
            Err(_) => {}
        }
    }
    assert!(progress.pairs == pairs.len() as u64, "what is refused was counted");
    assert!(pairs.windows(2).all(|two| two[0] < two[1]), "pairs out of order");
    assert!(SnapshotProgress::from_bytes(&progress.to_bytes()) == Ok(progress), "it is not kept as it is");
}

/// A snapshot file gives the same result however it is split. No fuzzed file is accepted, because none is signed.
fn fuzz_snapshot_file(bytes: &[u8]) {
    let read = |cut: usize| {
        let mut reader = SnapshotFileReader::default();
        reader.feed(&bytes[..cut]).and_then(|_| reader.feed(&bytes[cut..]))?;
        reader.finish_and_verify().map(|inspected| inspected.header)
    };
    let whole = read(bytes.len());
    assert!(whole == read(bytes.len() / 2), "it matters how a file is handed over");
    assert!(whole.is_err(), "a file that nobody signed is believed");
}

fn fuzz_security_key(bytes: &[u8]) {
    assert_reencodes_to_same_bytes::<SecurityKeys>(bytes);
    if let Ok(key) = String::from_utf8_lossy(bytes).parse::<SshPublicKey>() {
        assert_eq!(key.to_string().parse(), Ok(key));
    }
    let keys = samples::keys_and_signatures().map(|(key, _)| key);
    let other = [samples::MESSAGE, b"."].concat();
    assert!(
        SshPublicKey::verify_signed_by_any_with_touch_and_pin(keys.iter(), &other, bytes).is_err(),
        "no key has signed this message"
    );
}

fn fuzz_watermark(bytes: &[u8]) {
    assert_reencodes_to_same_bytes::<DurableWatermark>(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_properties_hold_for_seeds_and_mutants() {
        let seeds: Vec<_> = seeds().into_iter().chain(claviger_fuzz::seeds_from_vectors()).collect();
        claviger_fuzz::run_targets_on_seeds_and_mutations(TARGETS, &seeds, 4_000);
    }

    type ParsesFn = fn(&[u8]) -> bool;

    /// Each format must be read at least once. Otherwise its target checks nothing.
    #[test]
    fn every_format_has_a_valid_seed() {
        let all: Vec<_> = seeds().into_iter().chain(claviger_fuzz::seeds_from_vectors()).collect();
        let text = |seed: &[u8]| String::from_utf8(seed.to_vec()).unwrap_or_default();
        let read: [(&str, ParsesFn); 14] = [
            ("ciphertext", |b| Ciphertext::parse(b).is_ok()),
            ("share payload", |b| Share::from_payload(b).is_ok()),
            ("signed batch", |b| SignedBatch::from_bytes(b).is_ok()),
            ("transaction", |b| Txn::from_bytes(b).is_ok()),
            ("genesis", |b| Genesis::from_bytes(b).is_ok()),
            ("cluster config", |b| SignedConfig::from_bytes(b).is_ok()),
            ("mandate", |b| SignedMandate::from_bytes(b).is_ok()),
            ("slot", |b| KeySlot::from_bytes(b).is_ok()),
            ("page", |b| AuditRecord::from_bytes(b).is_ok()),
            ("stream header", |b| StreamHeader::parse(b).is_ok()),
            ("announcement", |b| AddressAnnouncement::from_bytes(b).is_ok()),
            ("snapshot header", |b| SnapshotHeader::from_bytes(b).is_ok()),
            ("whole snapshot", starts_with_header_and_chunk),
            ("mark", |b| DurableWatermark::from_bytes(b).is_ok()),
        ];
        for (what, reads) in read {
            assert!(all.iter().any(|seed| reads(seed)), "no seed is a {what}");
        }
        assert!(all.iter().any(|seed| text(seed).parse::<ShareFile>().is_ok()), "no seed is a share file");
        assert!(all.iter().any(|seed| text(seed).parse::<KeyName>().is_ok()), "no seed is a key name");
        assert!(all.iter().any(|seed| JoinTicket::from_text(&text(seed)).is_ok()), "no seed is a ticket");
    }

    fn starts_with_header_and_chunk(bytes: &[u8]) -> bool {
        let mut r = Reader::new(bytes);
        let header = r.len_prefixed(HEADER_BYTES_MAX).and_then(SnapshotHeader::from_bytes);
        let first = r.len_prefixed(CHUNK_BYTES_MAX).and_then(SnapshotPart::from_bytes);
        header.is_ok() && matches!(first, Ok(SnapshotPart::Chunk(_)))
    }
}
