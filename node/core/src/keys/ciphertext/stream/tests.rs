//! Tests: a stream opens as it was sealed, and does not open after any change.

use super::*;
use crate::keys::material::{Algorithm, MaterialContext, Origin, UsageMask};
use crate::name::{KeyId, MaterialId};
use crate::record::TenantTag;
use proptest::prelude::*;

const HEAD: usize = STREAM_HEADER_BYTES;
const SEALED: usize = SEALED_CHUNK_BYTES;

fn material_context(version: u32) -> MaterialContext {
    MaterialContext {
        tenant: TenantTag([1; 16]),
        key: KeyId([2; 16]),
        version,
        material: MaterialId([4; 8]),
        algorithm: Algorithm::Aes256Gcm,
        usage: UsageMask::ENCRYPT_DECRYPT,
        exportable: false,
        origin: Origin::Generated,
    }
}

fn test_material() -> Material {
    Material::generate(material_context(3), Fresh::from_entropy([5; 32]))
}

fn test_context() -> EncryptionContext {
    EncryptionContext::new(&[("file", "a")]).unwrap()
}

/// Bytes of which no two chunks are equal.
fn test_plaintext(bytes: usize) -> Vec<u8> {
    (0..bytes).map(|i| (i % 251) as u8).collect()
}

fn new_sealer(salt: u8) -> StreamSealer {
    StreamSealer::begin(
        &test_material(),
        &test_context(),
        StreamKeyBinding::None,
        Fresh::from_entropy([salt; 32]),
        Fresh::from_entropy([7; NONCE_PREFIX_BYTES]),
    )
}

fn to_secret(bytes: &[u8]) -> SecretBytes {
    SecretBytes::from_vec(bytes.to_vec())
}

/// Seals a plaintext that arrives in pieces of `piece_bytes`.
fn seal_in_pieces(salt: u8, plaintext: &[u8], piece_bytes: usize) -> Vec<u8> {
    let (material, mut sealer, mut chunker) = (test_material(), new_sealer(salt), Chunker::new(CHUNK_BYTES));
    let mut out = sealer.header().as_bytes().to_vec();
    for mut piece in plaintext.chunks(piece_bytes) {
        while let Some(chunk) = chunker.next_chunk(&mut piece) {
            let (sealed, next) = sealer.seal_middle_chunk(&material, &chunk).unwrap();
            out.extend(sealed);
            sealer = next;
        }
    }
    out.extend(sealer.seal_last(&material, &chunker.into_last_chunk()).unwrap());
    out
}

fn seal_stream(bytes: usize) -> Vec<u8> {
    seal_in_pieces(6, &test_plaintext(bytes), 1 << 20)
}

fn open_stream_with(material: &Material, context: &EncryptionContext, stream: &[u8]) -> Option<Vec<u8>> {
    let (head, mut rest) = stream.split_at_checked(HEAD)?;
    let header = StreamHeader::parse(head).ok()?;
    let mut opener = StreamOpener::begin(material, context, header).ok()?;
    let (mut out, mut chunker) = (Vec::new(), Chunker::new(SEALED));
    while let Some(chunk) = chunker.next_chunk(&mut rest) {
        let (plaintext, next) = opener.open_middle_chunk(material, chunk.expose()).ok()?;
        out.extend_from_slice(plaintext.expose());
        opener = next;
    }
    out.extend_from_slice(opener.open_last(material, chunker.into_last_chunk().expose()).ok()?.expose());
    Some(out)
}

fn open_stream(stream: &[u8]) -> Option<Vec<u8>> {
    open_stream_with(&test_material(), &test_context(), stream)
}

/// Splits a stream into its header and its sealed chunks.
fn split_stream(stream: &[u8]) -> (Vec<u8>, Vec<Vec<u8>>) {
    let (head, rest) = stream.split_at(HEAD);
    (head.to_vec(), rest.chunks(SEALED).map(<[u8]>::to_vec).collect())
}

fn join_stream(head: &[u8], chunks: &[&Vec<u8>]) -> Vec<u8> {
    let chunks = chunks.iter().flat_map(|chunk| chunk.iter().copied());
    head.iter().copied().chain(chunks).collect()
}

#[test]
fn plaintext_length_determines_chunk_count() {
    for (bytes, chunks) in [
        (0, 1),
        (1, 1),
        (CHUNK_BYTES - 1, 1),
        (CHUNK_BYTES, 1),
        (CHUNK_BYTES + 1, 2),
        (2 * CHUNK_BYTES, 2),
        (3 * CHUNK_BYTES + 17, 4),
    ] {
        let stream = seal_stream(bytes);
        assert_eq!(stream.len(), HEAD + bytes + chunks * TAG_BYTES, "{bytes}");
        assert_eq!(open_stream(&stream), Some(test_plaintext(bytes)), "{bytes}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn ciphertext_does_not_depend_on_input_piece_size(bytes in 0..3 * CHUNK_BYTES, piece in 1..2 * CHUNK_BYTES) {
        prop_assert_eq!(seal_in_pieces(6, &test_plaintext(bytes), piece), seal_stream(bytes));
    }

    #[test]
    fn refuses_a_flipped_bit_anywhere(bit in 0..8 * (HEAD + 2 * CHUNK_BYTES + 100 + 3 * TAG_BYTES)) {
        let mut stream = seal_stream(2 * CHUNK_BYTES + 100);
        stream[bit / 8] ^= 1 << (bit % 8);
        prop_assert_eq!(open_stream(&stream), None);
    }

    #[test]
    fn refuses_truncation_anywhere(kept in 0..HEAD + 2 * CHUNK_BYTES + 100 + 3 * TAG_BYTES) {
        prop_assert_eq!(open_stream(&seal_stream(2 * CHUNK_BYTES + 100)[..kept]), None);
    }

    #[test]
    fn refuses_trailing_bytes(behind in prop::collection::vec(any::<u8>(), 1..2 * SEALED)) {
        for bytes in [0, 100, CHUNK_BYTES, CHUNK_BYTES + 1] {
            prop_assert_eq!(open_stream(&[seal_stream(bytes), behind.clone()].concat()), None);
        }
    }

    #[test]
    fn refuses_reordered_chunks(order in prop::collection::vec(0..4_usize, 0..6)) {
        let (head, chunks) = split_stream(&seal_stream(4 * CHUNK_BYTES));
        let stream = join_stream(&head, &order.iter().map(|at| &chunks[*at]).collect::<Vec<_>>());
        prop_assert_eq!(open_stream(&stream).is_some(), order == [0, 1, 2, 3]);
    }
}

#[test]
fn refuses_every_flipped_bit_and_cut_of_a_short_stream() {
    for bytes in [0, 9] {
        let stream = seal_stream(bytes);
        for bit in 0..stream.len() * 8 {
            let mut changed = stream.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(open_stream(&changed), None, "bit {bit}");
        }
        assert!((0..stream.len()).all(|kept| open_stream(&stream[..kept]).is_none()));
    }
}

#[test]
fn refuses_cuts_between_chunks_and_doubled_chunks() {
    for bytes in [3 * CHUNK_BYTES, 2 * CHUNK_BYTES + 1] {
        let stream = seal_stream(bytes);
        let (head, chunks) = split_stream(&stream);
        let [a, b, c] = [&chunks[0], &chunks[1], &chunks[2]];
        assert!(open_stream(&join_stream(&head, &[a, b, c])).is_some());
        for wrong in [
            &[a][..],
            &[a, b],
            &[b, c],
            &[a, c],
            &[c],
            &[],
            &[b, a, c],
            &[a, a, b, c],
            &[a, b, b, c],
            &[a, b, c, c],
            &[a, b, c, a],
        ] {
            assert_eq!(open_stream(&join_stream(&head, wrong)), None);
        }
    }
}

#[test]
fn refuses_chunks_of_another_stream() {
    let (ours, theirs) = (
        seal_in_pieces(6, &test_plaintext(2 * CHUNK_BYTES), 999),
        seal_in_pieces(8, &test_plaintext(2 * CHUNK_BYTES), 999),
    );
    let ((head, ours), (_, theirs)) = (split_stream(&ours), split_stream(&theirs));
    assert!(open_stream(&join_stream(&head, &[&ours[0], &ours[1]])).is_some());
    assert_eq!(open_stream(&join_stream(&head, &[&ours[0], &theirs[1]])), None);
    assert_eq!(open_stream(&join_stream(&head, &[&theirs[0], &ours[1]])), None);
}

#[test]
fn refuses_an_empty_chunk_behind_a_full_one() {
    let (material, sealer) = (test_material(), new_sealer(6));
    let head = *sealer.header().as_bytes();
    let (first, next) = sealer.seal_middle_chunk(&material, &to_secret(&test_plaintext(CHUNK_BYTES))).unwrap();
    assert_eq!(next.seal_last(&material, &to_secret(b"")).err(), Some(ChunkSealError::WrongLength));
    // Sealed by a writer that has the key but ignores our rules.
    let header = StreamHeader::parse(&head).unwrap();
    let state = StreamState { number: 1, ..StreamState::new(header, &material, &test_context()) };
    let derived = state.derive_key(&material).unwrap();
    let empty = AeadKey::new(&derived.secret)
        .seal_in_place(&state.chunk_nonce(ChunkPosition::Last), &state.aad.0, &mut [])
        .to_vec();
    assert_eq!(open_stream(&join_stream(&head, &[&first, &empty])), None);
}

#[test]
fn refuses_chunks_of_wrong_length() {
    let material = test_material();
    for bytes in [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES + 1] {
        assert_eq!(
            new_sealer(6).seal_middle_chunk(&material, &to_secret(&test_plaintext(bytes))).err(),
            Some(ChunkSealError::WrongLength)
        );
    }
    let long = to_secret(&test_plaintext(CHUNK_BYTES + 1));
    assert_eq!(new_sealer(6).seal_last(&material, &long).err(), Some(ChunkSealError::WrongLength));
}

#[test]
fn refuses_another_context_and_other_material() {
    let stream = seal_stream(CHUNK_BYTES + 1);
    assert!(open_stream_with(&test_material(), &test_context(), &stream).is_some());
    for wrong in [EncryptionContext::empty(), EncryptionContext::new(&[("file", "b")]).unwrap()] {
        assert_eq!(open_stream_with(&test_material(), &wrong, &stream), None);
    }
    let c = material_context(3);
    for context in [
        material_context(4),
        MaterialContext { tenant: TenantTag([9; 16]), ..c },
        MaterialContext { key: KeyId([9; 16]), ..c },
        MaterialContext { material: MaterialId([9; 8]), ..c },
    ] {
        assert_eq!(
            open_stream_with(&Material::generate(context, Fresh::from_entropy([5; 32])), &test_context(), &stream),
            None
        );
    }
    assert_eq!(open_stream_with(&Material::generate(c, Fresh::from_entropy([9; 32])), &test_context(), &stream), None);
}

#[test]
fn refuses_another_key_version_in_mid_stream() {
    let (ours, theirs) = (test_material(), Material::generate(material_context(4), Fresh::from_entropy([5; 32])));
    let chunk = || to_secret(&test_plaintext(CHUNK_BYTES));
    let (first, sealer) = new_sealer(6).seal_middle_chunk(&ours, &chunk()).unwrap();
    assert_eq!(sealer.seal_last(&theirs, &chunk()).err(), Some(ChunkSealError::OtherMaterial));
    let opener = StreamOpener::begin(&ours, &test_context(), *new_sealer(6).header()).ok().unwrap();
    assert!(opener.open_middle_chunk(&theirs, &first).is_err());
}

#[test]
fn message_and_stream_parsers_reject_each_others_format() {
    let stream = seal_stream(9);
    assert!(matches!(super::super::Ciphertext::parse(&stream).err(), Some(Malformed::Unknown(_))));
    let fresh = (Fresh::from_entropy([6; 32]), Fresh::from_entropy([7; 12]));
    let message = super::super::encrypt(&test_material(), b"m", &test_context(), fresh.0, fresh.1).unwrap();
    assert!(matches!(StreamHeader::parse(&message[..HEAD]).err(), Some(Malformed::Unknown(_))));
    let mut renamed = [stream, seal_stream(9)].map(|bytes| bytes[..HEAD].to_vec());
    renamed[0][5] = 1;
    assert_eq!(Suite::detect(&renamed[0]), Some(Suite::Message));
    assert_eq!(Suite::detect(&renamed[1]), Some(Suite::Stream));
    assert_eq!(Suite::detect(b"CLAV\x01\x03\0\0"), None);
}

#[test]
fn refuses_malformed_stream_headers() {
    let head = new_sealer(6).header().as_bytes().to_vec();
    assert!(StreamHeader::parse(&head).is_ok());
    assert_eq!(StreamHeader::parse(&head[..HEAD - 1]).err(), Some(Malformed::Short));
    assert_eq!(StreamHeader::parse(&[&head[..], &[0]].concat()).err(), Some(Malformed::Trailing));
    for at in 75..80 {
        let mut changed = head.clone();
        changed[at] = 2;
        assert!(matches!(StreamHeader::parse(&changed).err(), Some(Malformed::Unknown(_))), "byte {at}");
    }
}

#[test]
fn highest_chunk_number_is_only_for_last_chunk() {
    let material = test_material();
    let full = || to_secret(&test_plaintext(CHUNK_BYTES));
    let at = |number| StreamSealer(StreamState { number, ..new_sealer(6).0 });
    let (_, last) = at(u32::MAX - 1).seal_middle_chunk(&material, &full()).unwrap();
    let sealed = last.seal_last(&material, &full()).unwrap();
    assert_eq!(at(u32::MAX).seal_middle_chunk(&material, &full()).err(), Some(ChunkSealError::TooLong));
    let opener = |number| {
        let opener = StreamOpener::begin(&material, &test_context(), *new_sealer(6).header()).ok().unwrap();
        StreamOpener(StreamState { number, ..opener.0 })
    };
    assert!(opener(u32::MAX).open_last(&material, &sealed).is_ok());
    let middle = at(u32::MAX).seal_chunk(&material, &full(), ChunkPosition::Middle).unwrap();
    assert!(
        opener(u32::MAX).open_middle_chunk(&material, &middle).is_err(),
        "there is no number for what would follow"
    );
}
