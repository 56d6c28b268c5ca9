//! Ciphertexts and streams against the committed vectors.

use super::*;
use claviger_core::keys::ciphertext::{
    self, CHUNK_BYTES, Chunker, Ciphertext, EncryptionContext, SEALED_CHUNK_BYTES, STREAM_HEADER_BYTES, StreamHeader,
    StreamKeyBinding, StreamOpener, StreamSealer,
};

/// The vectors of a section in both formats, each with its material. Format 2 is made with an exportable key, and with an imported one.
fn vectors_in_both_formats(section: &str) -> Vec<(Material, Value)> {
    let (first, second) = (load_vectors(section), &load_vectors("format_2")[section]);
    let portable = load_vectors("materials");
    let portable: Vec<_> = non_empty_list(&portable).iter().filter(|v| v["algorithm"] == 1).collect();
    let [imported, exportable] = portable[..] else { panic!("two AES keys are expected in `materials`") };
    let sections = [(&load_vectors("material"), &first), (exportable, second), (imported, second)];
    sections
        .into_iter()
        .flat_map(|(key, all)| non_empty_list(all).iter().map(move |v| (parse_material(key), v.clone())))
        .collect()
}

#[test]
fn ciphertexts_match_vectors() {
    for (material, v) in vectors_in_both_formats("ciphertexts") {
        let pairs: Vec<(String, String)> = serde_json::from_value(v["context"].clone()).unwrap();
        let (context, plaintext) = (EncryptionContext::new(&pairs).unwrap(), bytes_from_hex(&v["plaintext"]));
        let sealed = ciphertext::encrypt(
            &material,
            &plaintext,
            &context,
            fresh_from_hex(&v["salt"]),
            fresh_from_hex(&v["nonce"]),
        );
        assert_eq!(sealed.unwrap(), bytes_from_hex(&v["ciphertext"]));
        let ciphertext = bytes_from_hex(&v["ciphertext"]);
        let parsed = Ciphertext::parse(&ciphertext).unwrap();
        assert_eq!(ciphertext::decrypt(&material, &parsed, &context).unwrap().expose(), plaintext);
    }
}

/// Byte i is i mod 251.
fn counting_bytes(bytes: usize) -> Vec<u8> {
    (0..bytes).map(|i| (i % 251) as u8).collect()
}

fn split_into_chunks(bytes: &[u8], chunk_bytes: usize) -> (Vec<SecretBytes>, SecretBytes) {
    let (mut cutter, mut piece) = (Chunker::new(chunk_bytes), bytes);
    let middle = std::iter::from_fn(|| cutter.next_chunk(&mut piece)).collect();
    (middle, cutter.into_last_chunk())
}

fn seal_stream(material: &Material, plaintext: &[u8], mut sealer: StreamSealer) -> Vec<u8> {
    let (middle, last) = split_into_chunks(plaintext, CHUNK_BYTES);
    let mut stream = sealer.header().as_bytes().to_vec();
    for chunk in &middle {
        let (sealed, next) = sealer.seal_middle_chunk(material, chunk).unwrap();
        stream.extend(sealed);
        sealer = next;
    }
    stream.extend(sealer.seal_last(material, &last).unwrap());
    stream
}

fn open_stream(material: &Material, context: &EncryptionContext, stream: &[u8]) -> Vec<u8> {
    let (head, sealed) = stream.split_at(STREAM_HEADER_BYTES);
    let mut opener = StreamOpener::begin(material, context, StreamHeader::parse(head).unwrap()).ok().unwrap();
    let (middle, last) = split_into_chunks(sealed, SEALED_CHUNK_BYTES);
    let mut plaintext = Vec::new();
    for chunk in &middle {
        let (opened, next) = opener.open_middle_chunk(material, chunk.expose()).ok().unwrap();
        plaintext.extend_from_slice(opened.expose());
        opener = next;
    }
    plaintext.extend_from_slice(opener.open_last(material, last.expose()).unwrap().expose());
    plaintext
}

#[test]
fn streams_match_vectors() {
    assert_streams_match_vectors("streams", StreamKeyBinding::None);
}

#[test]
fn context_bound_streams_match_vectors() {
    assert_streams_match_vectors("bound_streams", StreamKeyBinding::Context);
}

fn assert_streams_match_vectors(section: &str, binding: StreamKeyBinding) {
    for (material, v) in vectors_in_both_formats(section) {
        let pairs: Vec<(String, String)> = serde_json::from_value(v["context"].clone()).unwrap();
        let (context, plaintext) =
            (EncryptionContext::new(&pairs).unwrap(), counting_bytes(json_number(&v["plaintext_bytes"])));
        let sealer = StreamSealer::begin(
            &material,
            &context,
            binding,
            fresh_from_hex(&v["salt"]),
            fresh_from_hex(&v["nonce_prefix"]),
        );
        let stream = seal_stream(&material, &plaintext, sealer);
        assert_eq!(stream.len(), json_number::<usize>(&v["stream_bytes"]));
        assert_eq!(stream[..STREAM_HEADER_BYTES], array_from_hex::<STREAM_HEADER_BYTES>(&v["head"]));
        assert_eq!(stream[stream.len() - 16..], array_from_hex::<16>(&v["last_tag"]));
        assert_eq!(crypto::sha256(&[&stream]).0, array_from_hex(&v["stream_sha256"]));
        if let Some(whole) = v.get("stream") {
            assert_eq!(stream, bytes_from_hex(whole));
        }
        assert_eq!(open_stream(&material, &context, &stream), plaintext);
    }
}
