use super::*;
use crate::cluster::state::STATE_KEY;
use crate::custody::mandate::SnapshotLogId;
use crate::decide::test_cluster::{TestCluster, signing_key_from_seed};
use crate::name::NodeId;
use crate::snapshot::{CHUNK_BYTES, SnapshotChunk, SnapshotMembership, SortedNodeIds};

/// A snapshot file as a list of the pieces that were written.
fn build_file_pieces(
    cluster: &TestCluster,
    signer: &SigningKey,
    spoil: impl FnOnce(&mut Vec<SnapshotPair>),
) -> Vec<Vec<u8>> {
    build_pieces_from_hashes(cluster, signer, StateHashes::default(), spoil)
}

/// `hashes` covers the pairs that `spoil` adds.
fn build_pieces_from_hashes(
    cluster: &TestCluster,
    signer: &SigningKey,
    mut hashes: StateHashes,
    spoil: impl FnOnce(&mut Vec<SnapshotPair>),
) -> Vec<Vec<u8>> {
    let mut pairs = Vec::new();
    for (key, version, value) in cluster.records.live_records() {
        let digest = crypto::sha256(&[&value]);
        hashes.add(HashElement::Record { key: &key, version, digest: &digest });
        let value = [&version.to_be_bytes()[..], &value].concat();
        pairs.push(SnapshotPair { table: SnapshotTable::Records, key: key.to_array().to_vec(), value });
    }
    let sum = hashes.summarize(cluster.records.applied_state(cluster.now));
    pairs.push(SnapshotPair { table: SnapshotTable::Machine, key: STATE_KEY.to_vec(), value: sum.to_bytes() });
    spoil(&mut pairs);
    let place = SnapshotLogId { term: 1, leader: 1, index: 9 };
    let header = SnapshotHeader {
        lineage: cluster.lineage,
        generation: 1,
        members: SnapshotMembership {
            log_id: Some(place),
            voters: vec![SortedNodeIds(vec![1])],
            nodes: SortedNodeIds(vec![1]),
        },
        last: place,
        revision: sum.applied.revision,
        txn_count: sum.applied.txn_count,
        time: sum.applied.time,
        shared: sum.shared,
        local: sum.local,
    };
    let mut progress = SnapshotProgress::new(header.snapshot_id());
    let mut pieces = vec![encode_header(&header)];
    for (number, two) in pairs.chunks(2).enumerate() {
        let chunk = SnapshotChunk { number: number as u64, pairs: two.to_vec() };
        let (part, digest) = progress.count_and_encode_chunk(chunk).unwrap();
        pieces.push(encode_part(&part, &digest));
    }
    let (end, digest) = progress.encode_end();
    pieces.push(encode_part(&end, &digest));
    pieces.push(encode_signed_trailer(NodeId(1), signer, &digest));
    pieces
}

fn read_in_steps(bytes: &[u8], step: usize) -> Result<VerifiedSnapshotFile, SnapshotFileError> {
    let mut reader = SnapshotFileReader::default();
    bytes.chunks(step).try_for_each(|piece| reader.feed(piece).map(drop))?;
    reader.finish_and_verify()
}

fn valid_snapshot_file(cluster: &TestCluster) -> Vec<u8> {
    build_file_pieces(cluster, &signing_key_from_seed(1), |_| ()).concat()
}

#[test]
fn reader_accepts_pieces_of_any_length_and_reports_contents() {
    let cluster = TestCluster::new();
    let file = valid_snapshot_file(&cluster);
    for step in [1, 7, 4_096, CHUNK_BYTES] {
        let inspected = read_in_steps(&file, step).unwrap();
        assert_eq!(inspected.header.lineage, cluster.lineage);
        assert_eq!(
            inspected.custodians.as_ref().map(|set| (set.epoch, set.threshold, set.holders.len())),
            Some((1, 3, 5))
        );
        assert_eq!((inspected.node, inspected.records[&Table::Genesis]), (NodeId(1), 1));
        assert_eq!(inspected.chain.config_count(), 1);
    }
}

/// Offsets of the first and last bytes of a file, and some in between. Not all: the wrapping keys alone are 200 KiB.
fn sample_offsets(file: &[u8]) -> impl Iterator<Item = usize> {
    let (length, edge) = (file.len(), 1_000);
    (0..length).filter(move |at| *at < edge || *at + edge > length || at % 997 == 0)
}

#[test]
fn refuses_truncated_file_and_trailing_bytes() {
    let file = valid_snapshot_file(&TestCluster::new());
    for length in sample_offsets(&file) {
        assert_eq!(
            read_in_steps(&file[..length], file.len().max(1)).err(),
            Some(SnapshotFileError::Torn { length: length as u64 }),
            "cut at {length}"
        );
    }
    assert_eq!(read_in_steps(&[&file[..], &[0]].concat(), 512).err(), Some(SnapshotFileError::Trailing));
}

#[test]
fn refuses_a_file_of_which_any_bit_was_changed() {
    let file = valid_snapshot_file(&TestCluster::new());
    for at in sample_offsets(&file) {
        let mut spoilt = file.clone();
        spoilt[at] ^= 1;
        assert!(read_in_steps(&spoilt, 4_096).is_err(), "changed at {at}");
    }
}

#[test]
fn refuses_parts_that_are_left_out_doubled_or_moved() {
    let parts = build_file_pieces(&TestCluster::new(), &signing_key_from_seed(1), |_| ());
    let without =
        |n: usize| parts.iter().enumerate().filter(|(at, _)| *at != n).map(|(_, p)| &p[..]).collect::<Vec<_>>();
    for n in 0..parts.len() {
        assert!(read_in_steps(&without(n).concat(), 4_096).is_err(), "without part {n}");
    }
    let mut doubled = parts.clone();
    doubled.insert(2, parts[1].clone());
    let mut moved = parts.clone();
    moved.swap(1, 2);
    for (spoilt, good_parts) in [(doubled, 2), (moved, 1)] {
        let offset = parts[..good_parts].concat().len() as u64;
        assert_eq!(read_in_steps(&spoilt.concat(), 4_096).err(), Some(SnapshotFileError::Changed { offset }));
    }
}

#[test]
fn refuses_altered_state_or_foreign_signer_despite_recomputed_hashes() {
    let cluster = TestCluster::new();
    let read_error = |signer: u8, spoil: &dyn Fn(&mut Vec<SnapshotPair>)| {
        read_in_steps(
            &build_file_pieces(&cluster, &signing_key_from_seed(signer), |pairs| spoil(pairs)).concat(),
            4_096,
        )
        .err()
    };
    assert_eq!(read_error(1, &|_| ()), None);
    assert_eq!(read_error(2, &|_| ()), Some(SnapshotFileError::Forged), "a key that is no member's");
    let of = |table: Table| move |pair: &SnapshotPair| pair.key.first() == Some(&(table as u8));
    let change = |table: Table| {
        move |pairs: &mut Vec<SnapshotPair>| {
            let found = pairs.iter_mut().find(|pair| of(table)(pair)).unwrap();
            *found.value.last_mut().unwrap() ^= 1;
        }
    };
    assert_eq!(read_error(1, &change(Table::WrappingKeys)), Some(SnapshotFileError::OtherState), "a sealed record");
    assert_eq!(
        read_error(1, &|pairs| pairs.retain(|pair| !of(Table::WrappingKeys)(pair))),
        Some(SnapshotFileError::OtherState)
    );
    assert_eq!(
        read_error(1, &|pairs| drop(pairs.pop())),
        Some(SnapshotFileError::OtherState),
        "without the state's end"
    );
}

#[test]
fn refuses_newer_format_with_specific_error() {
    let mut file = valid_snapshot_file(&TestCluster::new());
    file[9] = 2;
    assert_eq!(read_in_steps(&file, 4_096).err(), Some(SnapshotFileError::Newer));
    file[4] ^= 1;
    assert_eq!(read_in_steps(&file, 4_096).err(), Some(SnapshotFileError::NotASnapshot));
}

/// Every trace that a table can leave: its version, a conflict, a tombstone and a record.
fn pairs_of_table(table: u8) -> Vec<SnapshotPair> {
    let key = [&[table][..], &[7; 48]].concat();
    let version = 5_u64.to_be_bytes();
    let pair = |table, key: &[&[u8]], value: &[&[u8]]| SnapshotPair { table, key: key.concat(), value: value.concat() };
    vec![
        pair(SnapshotTable::Machine, &[b"c", &key[..17]], &[&version]),
        pair(SnapshotTable::Machine, &[b"o", &[3; 24]], &[&[2, 1], &key, &version]),
        pair(SnapshotTable::Machine, &[b"t", &key], &[&version, &9_u64.to_be_bytes()]),
        pair(SnapshotTable::Records, &[&key], &[&version, b"value"]),
    ]
}

/// The state hashes always cover the unchanged pairs of `table`.
fn build_file_with_table(table: u8, stored: Vec<SnapshotPair>) -> Vec<u8> {
    let mut hashes = StateHashes::default();
    for pair in pairs_of_table(table) {
        match pair.table {
            SnapshotTable::Records => hashes.add_unknown_record(&pair.key, 5, &crypto::sha256(&[b"value"])),
            SnapshotTable::Machine => hashes.add_unknown_entry(&pair.key, &pair.value).unwrap(),
        }
    }

    let add_pairs = |pairs: &mut Vec<SnapshotPair>| {
        pairs.extend(stored);
        pairs.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));
    };
    build_pieces_from_hashes(&TestCluster::new(), &signing_key_from_seed(1), hashes, add_pairs).concat()
}

#[test]
fn unknown_table_is_hashed_as_the_release_that_knows_it_does() {
    let file = build_file_with_table(Table::Alias as u8, pairs_of_table(Table::Alias as u8));
    assert_eq!(read_in_steps(&file, 4_096).unwrap().records[&Table::Alias], 1);
}

#[test]
fn backup_programs_verify_an_unknown_table_and_nodes_refuse_it() {
    let count_unknown_records = |file: &[u8]| {
        let mut reader = SnapshotFileReader::accepting_unknown_tables();
        reader.feed(file)?;
        reader.finish_and_verify().map(|verified| verified.unknown_records)
    };
    let file = build_file_with_table(200, pairs_of_table(200));
    assert_eq!(count_unknown_records(&file), Ok(1));
    let unknown_table = Malformed::Unknown("a record belongs to an unknown table");
    let refused = read_in_steps(&file, 4_096).err();
    assert!(
        matches!(refused, Some(SnapshotFileError::Unreadable { cause, .. }) if cause == unknown_table),
        "{refused:?}"
    );

    for damaged in 0..4 {
        let mut pairs = pairs_of_table(200);
        *pairs[damaged].value.last_mut().unwrap() ^= 1;
        assert_eq!(count_unknown_records(&build_file_with_table(200, pairs)), Err(SnapshotFileError::OtherState));
    }
}
