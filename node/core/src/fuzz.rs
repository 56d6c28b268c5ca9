//! Properties that must hold for every input of this crate's parsers. The test at the end of this file checks them with seeds and
//! mutants, and `make fuzz` searches for inputs that break them.

use crate::address::Announcement;
use crate::audit::{AuditLogReader, AuditLogWriter, AuditRecord, Position, SignedHead};
use crate::ciphertext::{
    CONTEXT_BYTES_MAX, CONTEXT_PAIRS_MAX, Ciphertext, Context, OVERHEAD_BYTES, PLAINTEXT_BYTES_MAX, StreamHeader, Suite,
};
use crate::cluster_config::{ClusterConfig, SignedConfig};
use crate::codec::{Canonical, Reader};
use crate::crypto::SigningKey;
use crate::custody::ceremony::{CeremonyKey, SignedCeremonyKey};
use crate::custody::key_slot::KeySlot;
use crate::custody::recovery_grant::{RecoveryGrant, SignedRecoveryGrant};
use crate::custody::share::{Share, ShareFile};
use crate::custody::transcript::{Transcript, Transcripts};
use crate::decide::RoleCursor;
use crate::kem::{KemPublic, SealedBox};
use crate::key::{Algorithm, KeyRecord, KeyState, KeyVersion, Labels};
use crate::member_list::{Countersignature, Custodians, Genesis, MemberList, SignedGenesis};
use crate::name::{
    CeremonyId, Digest, Identity, KeyId, KeyName, Lineage, MaterialId, NodeId, RequestId, Segment, Signature, TxnId,
    VerifyingKey,
};
use crate::policy::Operation;
use crate::policy::{DeniedRecord, GrantRecord, RoleBinding};
use crate::record::{RecordKey, Table};
use crate::secret::Secret32;
use crate::security_key::{SecurityKeys, SshPublicKey, samples};
use crate::snapshot::file::FileReader;
use crate::snapshot::{CHUNK_BYTES_MAX, HEADER_BYTES_MAX, Part, Progress, SnapshotHeader};
use crate::ticket::{Ticket, TicketRecord};
use crate::time::UnixMs;
use crate::txn::{Batch, Checkpoint, Conflict, Effect, Outcome, Precondition, Put, SignedBatch, Txn};
use crate::watermark::DurableWatermark;
use std::fmt::Display;
use std::str::FromStr;

/// A name, and a check that must hold for every input.
pub type Target = (&'static str, fn(&[u8]));

pub const TARGETS: &[Target] = &[
    ("ciphertext", ciphertext),
    ("stream-header", stream_header),
    ("context", context),
    ("share-file", share_file),
    ("share-payload", share_payload),
    ("ticket", ticket),
    ("names", names),
    ("transactions", transactions),
    ("records", records),
    ("roster-and-headers", roster_and_headers),
    ("statements", statements),
    ("book", book),
    ("snapshot", snapshot),
    ("snapshot-file", snapshot_file),
    ("mark", mark),
    ("security-key", security_key),
];

/// Initial inputs that are not among the format vectors.
pub fn seeds() -> Vec<Vec<u8>> {
    let mut book = Vec::new();
    let mut writer = AuditLogWriter::begin(Position::first(NodeId(1), None), &mut book);
    writer.append(&mut page(), &mut book);
    writer.sign(&identity(), UnixMs(2), &mut book);
    writer.append(&mut page(), &mut book);
    let texts = [
        "purpose\nbackup\ntenant\nacme",
        "tenants/acme/keys/backup",
        "spiffe://acme.example/claviger/service/app",
        SHARE_FILE,
    ];
    let values = [page().to_bytes(), txn().to_bytes(), key_record().to_bytes()];
    let signed = samples::signed().into_iter().flat_map(|(key, signature)| [key.to_string().into_bytes(), signature]);
    texts.map(|text| text.as_bytes().to_vec()).into_iter().chain(values).chain([book]).chain(signed).collect()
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

fn txn() -> Txn {
    let at = RecordKey::only(Table::MemberList);
    Txn {
        id: TxnId([3; 16]),
        txn_count: 4,
        decided_at: UnixMs(5),
        preconditions: vec![Precondition::Exact(at, 6), Precondition::AtLeast(UnixMs(7))],
        puts: vec![Put { key: at, value: vec![8; 40] }],
        deletes: vec![RecordKey::only(Table::Keyring)],
        effect: Effect::Tick { before: UnixMs(9), now: UnixMs(10) },
    }
}

fn key_record() -> KeyRecord {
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

fn identity() -> SigningKey {
    SigningKey::from_seed(Secret32::copy_from(&[7; 32]).expect("32 bytes"))
}

fn page() -> AuditRecord {
    AuditRecord {
        number: 0,
        time: UnixMs(1),
        node: NodeId(1),
        caller: None,
        key_hash: None,
        operation: Some(Operation::Encrypt),
        resource: None,
        destination: None,
        outcome: crate::audit::OutcomeWord::Pending,
        revision: 3,
        count: 1,
        txn: None,
        intent: None,
    }
}

/// A value must have exactly the bytes that it was read from. If it had two forms, one could be signed and the other shown.
fn canonical<T: Canonical>(bytes: &[u8]) {
    if let Ok(value) = T::from_bytes(bytes) {
        assert!(value.to_bytes() == bytes, "{} has two forms", std::any::type_name::<T>());
    }
}

fn exact<T: FromStr + Display>(text: &str) {
    if let Ok(value) = text.parse::<T>() {
        assert!(value.to_string() == text, "{} has two forms", std::any::type_name::<T>());
    }
}

fn ciphertext(bytes: &[u8]) {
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

fn stream_header(bytes: &[u8]) {
    let Ok(stream) = StreamHeader::parse(bytes) else { return };
    assert!(stream.as_bytes()[..] == *bytes && Suite::of(bytes) == Some(Suite::Stream), "a header has two forms");
    assert!(Ciphertext::parse(bytes).is_err(), "one is taken for the other");
}

/// Lines are names and values, alternating.
fn context(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let lines: Vec<&str> = text.split('\n').collect();
    let mut pairs: Vec<(&str, &str)> = lines.chunks_exact(2).map(|pair| (pair[0], pair[1])).collect();
    let Ok(context) = Context::new(&pairs) else { return };
    assert!(pairs.len() <= CONTEXT_PAIRS_MAX);
    assert!(pairs.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() <= CONTEXT_BYTES_MAX);
    pairs.reverse();
    assert!(Context::new(&pairs) == Ok(context), "the order of pairs matters");
    if let Some(first) = pairs.first().copied() {
        pairs.push(first);
        assert!(Context::new(&pairs).is_err(), "a name may stand twice");
    }
}

fn share_file(bytes: &[u8]) {
    if let Ok(text) = std::str::from_utf8(bytes) {
        exact::<ShareFile>(text);
    }
}

fn share_payload(bytes: &[u8]) {
    if let Ok(share) = Share::from_payload(bytes) {
        assert!(share.to_payload().expose() == bytes, "a payload has two forms");
    }
}

/// Pasted text may have white space around it, and nothing else.
fn ticket(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Ok(ticket) = Ticket::from_text(text) {
        assert!(ticket.to_text() == text.trim(), "a ticket has two forms");
    }
}

fn names(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    exact::<Segment>(text);
    exact::<KeyName>(text);
    exact::<Identity>(text);
    exact::<Lineage>(text);
    exact::<Digest>(text);
    exact::<Signature>(text);
    exact::<CeremonyId>(text);
    exact::<RequestId>(text);
    if text.parse::<KeyName>().is_ok() || text.parse::<Identity>().is_ok() {
        assert!(
            text.bytes().all(|b| b.is_ascii_graphic() && !b.is_ascii_uppercase()),
            "a name that looks like another"
        );
    }
}

fn transactions(bytes: &[u8]) {
    canonical::<SignedBatch>(bytes);
    canonical::<Batch>(bytes);
    canonical::<Txn>(bytes);
    canonical::<Effect>(bytes);
    canonical::<Checkpoint>(bytes);
    canonical::<Outcome>(bytes);
    canonical::<Conflict>(bytes);
}

fn records(bytes: &[u8]) {
    canonical::<RecordKey>(bytes);
    canonical::<KeyRecord>(bytes);
    canonical::<RoleBinding>(bytes);
    canonical::<GrantRecord>(bytes);
    canonical::<DeniedRecord>(bytes);
    canonical::<TicketRecord>(bytes);
    canonical::<RoleCursor>(bytes);
    canonical::<AuditRecord>(bytes);
}

fn roster_and_headers(bytes: &[u8]) {
    canonical::<ClusterConfig>(bytes);
    canonical::<RecoveryGrant>(bytes);
    canonical::<SignedRecoveryGrant>(bytes);
    canonical::<SignedConfig>(bytes);
    canonical::<MemberList>(bytes);
    canonical::<Custodians>(bytes);
    canonical::<Genesis>(bytes);
    canonical::<SignedGenesis>(bytes);
    canonical::<Countersignature>(bytes);
}

fn statements(bytes: &[u8]) {
    canonical::<CeremonyKey>(bytes);
    canonical::<Transcript>(bytes);
    canonical::<Transcripts>(bytes);
    canonical::<KeySlot>(bytes);
    canonical::<KemPublic>(bytes);
    canonical::<SealedBox>(bytes);
    canonical::<SignedHead>(bytes);
    canonical::<Announcement>(bytes);
    if let (Ok(key), Some((signature, _))) = (CeremonyKey::from_bytes(bytes), bytes.split_first_chunk::<64>()) {
        let signed = SignedCeremonyKey { key, signature: Signature(*signature) };
        assert!(!signed.verify(&VerifyingKey([7; 32])), "a signature out of nothing");
    }
}

/// An audit log gives the same result whether it is read at once or in two parts.
fn book(bytes: &[u8]) {
    let key = identity().public();
    let read = |parts: [&[u8]; 2]| {
        let (mut reader, mut pages) = (AuditLogReader::new(key, None), Vec::new());
        let read = parts.iter().try_for_each(|part| reader.feed(part, &mut |page| pages.push(page.number)));
        (read.is_ok(), pages)
    };
    let cut = bytes.first().map_or(0, |first| usize::from(*first) % (bytes.len() + 1));
    let (whole, pages) = read([bytes, &[]]);
    assert!(
        (whole, &pages) == (read([&bytes[..cut], &bytes[cut..]]).0, &pages),
        "it matters how a book is handed over"
    );
    assert!(pages.windows(2).all(|two| two[1] == two[0] + 1), "pages out of order");
}

/// A whole snapshot from a sender that chains arbitrary parts with valid hashes. Accepted pairs must ascend, and must
/// be counted.
fn snapshot(bytes: &[u8]) {
    canonical::<SnapshotHeader>(bytes);
    canonical::<Part>(bytes);
    let mut r = Reader::new(bytes);
    let Ok(Ok(header)) = r.lp(HEADER_BYTES_MAX).map(SnapshotHeader::from_bytes) else { return };
    let (mut progress, mut pairs) = (Progress::begin(header.image()), Vec::new());
    while let (Ok(part), Ok(_)) = (r.lp(CHUNK_BYTES_MAX), r.array::<32>()) {
        let link = progress.link(part);
        match progress.take(part, &link) {
            Ok(Part::Chunk(chunk)) => pairs.extend(chunk.pairs.into_iter().map(|pair| (pair.table, pair.key))),
            Ok(Part::End(end)) => assert!(end.pairs == pairs.len() as u64, "an end that does not fit"),
            // A refused part must not affect the next one.
            Err(_) => {}
        }
    }
    assert!(progress.pairs == pairs.len() as u64, "what is refused was counted");
    assert!(pairs.windows(2).all(|two| two[0] < two[1]), "pairs out of order");
    assert!(Progress::from_bytes(&progress.to_bytes()) == Ok(progress), "it is not kept as it is");
}

/// A snapshot file gives the same result however it is split. No fuzzed file is accepted, because none is signed.
fn snapshot_file(bytes: &[u8]) {
    let read = |cut: usize| {
        let mut reader = FileReader::default();
        reader.feed(&bytes[..cut]).and_then(|_| reader.feed(&bytes[cut..]))?;
        reader.finish().map(|inspected| inspected.header)
    };
    let whole = read(bytes.len());
    assert!(whole == read(bytes.len() / 2), "it matters how a file is handed over");
    assert!(whole.is_err(), "a file that nobody signed is believed");
}

fn security_key(bytes: &[u8]) {
    canonical::<SecurityKeys>(bytes);
    if let Ok(key) = String::from_utf8_lossy(bytes).parse::<SshPublicKey>() {
        assert_eq!(key.to_string().parse(), Ok(key));
    }
    let keys = samples::signed().map(|(key, _)| key);
    let other = [samples::MESSAGE, b"."].concat();
    assert!(SshPublicKey::verify_any(keys.iter(), &other, bytes).is_err(), "no key has signed this message");
}

fn mark(bytes: &[u8]) {
    canonical::<DurableWatermark>(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holds_for_seeds_and_mutants() {
        let seeds: Vec<_> = seeds().into_iter().chain(claviger_fuzz::vectors()).collect();
        claviger_fuzz::exercise(TARGETS, &seeds, 4_000);
    }

    type Reads = fn(&[u8]) -> bool;

    /// Each format must be read at least once. Otherwise its target checks nothing.
    #[test]
    fn seeds_are_read() {
        let all: Vec<_> = seeds().into_iter().chain(claviger_fuzz::vectors()).collect();
        let text = |seed: &[u8]| String::from_utf8(seed.to_vec()).unwrap_or_default();
        let read: [(&str, Reads); 14] = [
            ("ciphertext", |b| Ciphertext::parse(b).is_ok()),
            ("share payload", |b| Share::from_payload(b).is_ok()),
            ("signed batch", |b| SignedBatch::from_bytes(b).is_ok()),
            ("transaction", |b| Txn::from_bytes(b).is_ok()),
            ("genesis", |b| Genesis::from_bytes(b).is_ok()),
            ("header link", |b| SignedConfig::from_bytes(b).is_ok()),
            ("mandate", |b| SignedRecoveryGrant::from_bytes(b).is_ok()),
            ("slot", |b| KeySlot::from_bytes(b).is_ok()),
            ("page", |b| AuditRecord::from_bytes(b).is_ok()),
            ("stream header", |b| StreamHeader::parse(b).is_ok()),
            ("announcement", |b| Announcement::from_bytes(b).is_ok()),
            ("snapshot header", |b| SnapshotHeader::from_bytes(b).is_ok()),
            ("whole snapshot", whole_snapshot),
            ("mark", |b| DurableWatermark::from_bytes(b).is_ok()),
        ];
        for (what, reads) in read {
            assert!(all.iter().any(|seed| reads(seed)), "no seed is a {what}");
        }
        assert!(all.iter().any(|seed| text(seed).parse::<ShareFile>().is_ok()), "no seed is a share file");
        assert!(all.iter().any(|seed| text(seed).parse::<KeyName>().is_ok()), "no seed is a key name");
        assert!(all.iter().any(|seed| Ticket::from_text(&text(seed)).is_ok()), "no seed is a ticket");
    }

    fn whole_snapshot(bytes: &[u8]) -> bool {
        let mut r = Reader::new(bytes);
        let header = r.lp(HEADER_BYTES_MAX).and_then(SnapshotHeader::from_bytes);
        let first = r.lp(CHUNK_BYTES_MAX).and_then(Part::from_bytes);
        header.is_ok() && matches!(first, Ok(Part::Chunk(_)))
    }
}
