//! Workload for chunk streams. Pieces arrive over several seconds, so rights and keys change while a stream is open.
//! Some streams are truncated or rearranged before they are decrypted. The history records each chunk as one use of the
//! key.

use super::{Client, context, made_with};
use crate::api::{ChunkLine, ChunkRequest, Errand, Heard};
use crate::history::{Ask, Attempt, Deed, Moment, Seen};
use crate::invariants::Invariant;
use crate::invariants::ciphertexts::Kept;
use crate::test_cluster::Life;
use claviger_core::ciphertext::{CHUNK_BYTES, SEALED_CHUNK_BYTES, STREAM_HEADER_BYTES, StreamHeader};
use claviger_core::error::Error;
use claviger_core::name::NodeId;
use claviger_core::policy::Operation;
use claviger_server::service::{DecryptStreamRequest, EncryptStreamRequest, PIECE_BYTES_MAX};
use std::time::Duration;

/// Upper bound on the full chunks of one stream.
const CHUNKS_MAX: u64 = 5;
/// Longest pause between two pieces, in milliseconds.
const PIECE_PAUSE_MS_MAX: u64 = 2_000;
/// How many bytes of a plaintext the secret-leak checker searches for.
const WATCHED_BYTES: usize = 64;

/// A stream in progress.
struct Passage {
    key: u64,
    node: NodeId,
    began: Moment,
    seals: bool,
}

/// The result of a stream.
#[derive(Default)]
struct Passed {
    /// The revision and key version with which the stream started.
    begun: Option<(u64, u32)>,
    bytes: Vec<u8>,
    /// How the stream ended. `None` if the client did not receive the end.
    end: Option<Result<(), Error>>,
}

impl Client {
    /// Encrypts a stream, decrypts one, or tries to decrypt a corrupted one.
    pub(super) async fn pass_chunks(&mut self, key: u64) {
        let kept = self.scene.invariants.ciphertexts.some_stream(key, &self.chunks);
        match (kept, self.chunks.roll(0..5)) {
            (None, _) | (Some(_), 0..2) => self.seal_chunks(key).await,
            (Some(kept), 2..4) => self.open_chunks(kept).await,
            (Some(kept), _) => self.open_spoiled(kept).await,
        }
    }

    async fn seal_chunks(&mut self, key: u64) {
        let plaintext = self.long_plaintext();
        let pair = self.chunks.once_in(2).then(|| format!("context {}", self.chunks.roll(0..1_000)));
        let name = self.scene.keys[key as usize].clone();
        let context_of = context(pair.as_deref());
        let req = ChunkRequest::Seal(EncryptStreamRequest { name, context: context_of, min_revision: self.revision });
        let (node, came) = self.pass(key, (Operation::EncryptStream, req), &plaintext).await;
        let Passed { begun: Some((revision, version)), bytes, end: Some(Ok(())) } = came else { return };
        self.scene.invariants.clear.look("a stream", &bytes);
        let kept = Kept { key, version, ciphertext: bytes, plaintext, context: pair, revision };
        let whole = kept.ciphertext.len() == sealed_bytes(kept.plaintext.len());
        let length = kept.ciphertext.len();
        self.scene.board.expect(Invariant::Ciphertexts, whole, || {
            format!("a stream of {} bytes was encrypted to {length} bytes on node {node}", kept.plaintext.len())
        });
        self.scene.invariants.ciphertexts.keep_stream(kept);
    }

    async fn open_chunks(&mut self, kept: Kept) {
        let elsewhere = self.chunks.once_in(8);
        let pair = if elsewhere { Some("another context") } else { kept.context.as_deref() };
        let (node, came) = self.open(&kept, &kept.ciphertext, pair).await;
        let Some(end) = came.end else { return };
        let answer = end.map(|()| came.bytes);
        let ciphertexts = &self.scene.invariants.ciphertexts;
        match elsewhere {
            true => ciphertexts.opened_elsewhere(node, &kept, &answer),
            false => ciphertexts.opened(node, &kept, &answer),
        }
    }

    async fn open_spoiled(&mut self, kept: Kept) {
        let spoiled = self.spoil(&kept.ciphertext);
        let (node, came) = self.open(&kept, &spoiled, kept.context.as_deref()).await;
        if let Some(end) = came.end {
            self.scene.invariants.ciphertexts.spoiled(node, &kept, end.is_ok());
        }
    }

    async fn open(&mut self, kept: &Kept, stream: &[u8], pair: Option<&str>) -> (NodeId, Passed) {
        let (header, rest) = stream.split_at(STREAM_HEADER_BYTES);
        let name = self.scene.keys[kept.key as usize].clone();
        let (header, min_revision) = (header.to_vec(), self.revision.max(kept.revision));
        let req = ChunkRequest::Open(DecryptStreamRequest { name, context: context(pair), header, min_revision });
        self.pass(kept.key, (Operation::DecryptStream, req), rest).await
    }

    /// Sends `input` to a random node, piece by piece, and collects the output. Sometimes the connection breaks.
    async fn pass(&mut self, key: u64, (operation, req): (Operation, ChunkRequest), input: &[u8]) -> (NodeId, Passed) {
        let node = *self.chunks.pick(&self.scene.cluster.all()).expect("a cluster has nodes");
        let (scene, began) = (self.scene.clone(), self.scene.trace.moment());
        let passage = Passage { key, node, began, seals: operation == Operation::EncryptStream };
        let oracle = scene.clone();
        let look = move |life: &Life, header: &StreamHeader| made_with(&oracle, life, key, header.header());
        let patience = Duration::from_millis(self.chunks.roll(500..scene.plan.patience_ms.max(1_000)));
        let guest = &scene.clients[self.number as usize];
        let errand = Errand { cluster: &scene.cluster, guest, operation, patience, dice: &self.chunks };
        let Some(line) = errand.open_chunks(node, req, look).await else { return (node, Passed::default()) };
        self.send_pieces(&line, input).await;
        (node, self.hear(line, patience, passage).await)
    }

    async fn send_pieces(&self, line: &ChunkLine, input: &[u8]) {
        let mut rest = input;
        while !rest.is_empty() && !self.scene.is_over() && !line.pieces.is_closed() {
            let size = self.chunks.roll(1_000..PIECE_BYTES_MAX as u64 + 1) as usize;
            let (piece, later) = rest.split_at(size.min(rest.len()));
            // The send fails if the stream has already ended.
            line.pieces.send(piece.to_vec()).ok();
            rest = later;
            tokio::time::sleep(Duration::from_millis(self.chunks.roll(0..PIECE_PAUSE_MS_MAX))).await;
        }
        let left = !rest.is_empty() && !line.pieces.is_closed();
        if left || self.chunks.once_in(10) {
            line.break_off();
        }
    }

    /// Half-closes the stream, and receives until it ends or a receive times out.
    async fn hear(&mut self, line: ChunkLine, patience: Duration, passage: Passage) -> Passed {
        let ChunkLine { pieces, mut heard, serving } = line;
        drop(pieces);
        let mut came = Passed::default();
        while let Ok(Some(heard)) = tokio::time::timeout(patience, heard.recv()).await {
            let version = came.begun.map_or(0, |(_, version)| version);
            match heard {
                Heard::Begun { header, revision } => {
                    self.revision = self.revision.max(revision);
                    came.begun = Some((revision, header.header().version));
                    came.bytes.extend(passage.seals.then_some(header.as_bytes()).into_iter().flatten());
                }
                Heard::Chunk { bytes, received, handed } => {
                    came.bytes.extend(bytes);
                    self.used(&passage, version, (received, handed), true);
                }
                Heard::End { received, handed, why } => {
                    if why.is_some() {
                        self.used(&passage, version, (received, handed), false);
                    }
                    came.end = Some(why.map_or(Ok(()), Err));
                }
            }
        }
        serving.abort();
        came
    }

    /// Records one use of the key in the history, and checks it against the seal state.
    fn used(&mut self, passage: &Passage, version: u32, (received, handed): (Moment, Moment), served: bool) {
        let Passage { key, node, began, seals } = *passage;
        let handed = Some(handed);
        self.scene.invariants.sealed.asked(node, (received, handed), Duration::ZERO, served);
        let req = if seals { Ask::Encrypt { stale_ms: 0 } } else { Ask::Decrypt { version, stale_ms: 0 } };
        let left = self.scene.trace.moment();
        let attempts = vec![Attempt { node, received, handed, served }];
        // The ciphertext invariant checks the outcome of the whole stream.
        let (client, ended, seen) = (self.number, Some(left), Seen::NotDone);
        self.scene.did(Deed { client, key, req, began, ended, left, seen, revision: 0, attempts });
    }

    /// A plaintext of random length, often at or near a multiple of the chunk size. It begins with unique bytes.
    fn long_plaintext(&self) -> Vec<u8> {
        let rest = *self.chunks.pick(&[0, 0, 1, 1_000, CHUNK_BYTES - 1]).unwrap_or(&0);
        let width = self.chunks.roll(0..CHUNKS_MAX) as usize * CHUNK_BYTES + rest;
        let block: [u8; WATCHED_BYTES] = self.chunks.bytes();
        self.scene.invariants.clear.watch_briefly(&format!("a stream of client {}", self.number), &block);
        // A counter between the blocks makes all chunks differ.
        let numbered = (0_u64..).flat_map(|number| number.to_be_bytes().into_iter().chain(block));
        block.into_iter().chain(numbered).take(width).collect()
    }

    /// Truncates the stream, swaps two chunks, duplicates one, or appends bytes.
    fn spoil(&self, stream: &[u8]) -> Vec<u8> {
        let (header, rest) = stream.split_at(STREAM_HEADER_BYTES);
        let mut chunks: Vec<&[u8]> = rest.chunks(SEALED_CHUNK_BYTES).collect();
        let count = chunks.len();
        let at = self.chunks.roll(0..count as u64) as usize;
        match (self.chunks.roll(0..4), count) {
            (0 | 1, 2..) => chunks.truncate(at.max(1)),
            (2, 2..) => chunks.swap(at, (at + 1) % count),
            (3, _) => chunks.insert(at, chunks[at]),
            (_, _) => chunks.push(b"and more"),
        }
        [header, &chunks.concat()].concat()
    }
}

/// The length of the encrypted stream for a plaintext of this length.
fn sealed_bytes(plaintext_bytes: usize) -> usize {
    STREAM_HEADER_BYTES + plaintext_bytes + 16 * plaintext_bytes.div_ceil(CHUNK_BYTES).max(1)
}
