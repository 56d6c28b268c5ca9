//! Workload for chunk streams. Pieces arrive over several seconds, so rights and keys change while a stream is open.
//! Some streams are truncated or rearranged before they are decrypted. The history records each chunk as one use of the
//! key.

use super::{SimClient, check_header_nonce_and_version, encryption_context};
use crate::api::{ApiCall, ChunkConnection, ChunkEvent, ChunkStreamRequest};
use crate::cluster::SimProcess;
use crate::history::{ClientOperation, ClientOutcome, HistoryEntry, NodeAttempt, Timestamp};
use crate::invariants::Invariant;
use crate::invariants::ciphertexts::IssuedCiphertext;
use claviger_core::error::Error;
use claviger_core::keys::ciphertext::{CHUNK_BYTES, SEALED_CHUNK_BYTES, STREAM_HEADER_BYTES, StreamHeader};
use claviger_core::name::{NodeId, Revision};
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
struct ActiveStream {
    key: u64,
    node: NodeId,
    invoked: Timestamp,
    encrypts: bool,
}

/// The result of a stream.
#[derive(Default)]
struct StreamResult {
    /// The revision and key version with which the stream started.
    started: Option<(u64, u32)>,
    bytes: Vec<u8>,
    /// How the stream ended. `None` if the client did not receive the end.
    end: Option<Result<(), Error>>,
}

impl SimClient {
    /// Encrypts a stream, decrypts one, or tries to decrypt a corrupted one.
    pub(super) async fn run_random_stream_operation(&mut self, key: u64) {
        let stored = self.sim.invariants.ciphertexts.pick_random_stream_of_key(key, &self.chunk_prng);
        match (stored, self.chunk_prng.in_range(0..5)) {
            (None, _) | (Some(_), 0..2) => self.encrypt_random_stream(key).await,
            (Some(stored), 2..4) => self.decrypt_stream_and_check(stored).await,
            (Some(stored), _) => self.check_corrupted_stream_refused(stored).await,
        }
    }

    async fn encrypt_random_stream(&mut self, key: u64) {
        let plaintext = self.random_stream_plaintext();
        let context_value =
            self.chunk_prng.is_true_once_in(2).then(|| format!("context {}", self.chunk_prng.in_range(0..1_000)));
        let name = self.sim.keys[key as usize].clone();
        let stream_context = encryption_context(context_value.as_deref());
        let request = ChunkStreamRequest::Encrypt(EncryptStreamRequest {
            name,
            context: stream_context,
            min_revision: Revision(self.revision),
        });
        let (node, result) =
            self.send_stream_and_collect_output(key, (Operation::EncryptStream, request), &plaintext).await;
        let StreamResult { started: Some((revision, version)), bytes, end: Some(Ok(())) } = result else { return };
        self.sim.invariants.secret_leak.scan_for_secrets("a stream", &bytes);
        let stored = IssuedCiphertext { key, version, ciphertext: bytes, plaintext, context: context_value, revision };
        let has_expected_length = stored.ciphertext.len() == encrypted_stream_len(stored.plaintext.len());
        let length = stored.ciphertext.len();
        self.sim.violations.report_unless(Invariant::Decryptable, has_expected_length, || {
            format!("a stream of {} bytes was encrypted to {length} bytes on node {node}", stored.plaintext.len())
        });
        self.sim.invariants.ciphertexts.remember_stream_ciphertext(stored);
    }

    async fn decrypt_stream_and_check(&mut self, stored: IssuedCiphertext) {
        let wrong_context = self.chunk_prng.is_true_once_in(8);
        let context_value = if wrong_context { Some("another context") } else { stored.context.as_deref() };
        let (node, result) = self.send_for_decryption(&stored, &stored.ciphertext, context_value).await;
        let Some(end) = result.end else { return };
        let answer = end.map(|()| result.bytes);
        let ciphertexts = &self.sim.invariants.ciphertexts;
        match wrong_context {
            true => ciphertexts.check_wrong_context_refused(node, &stored, &answer),
            false => ciphertexts.check_decrypted_to_plaintext(node, &stored, &answer),
        }
    }

    async fn check_corrupted_stream_refused(&mut self, stored: IssuedCiphertext) {
        let corrupted = self.corrupt_stream(&stored.ciphertext);
        let (node, result) = self.send_for_decryption(&stored, &corrupted, stored.context.as_deref()).await;
        if let Some(end) = result.end {
            self.sim.invariants.ciphertexts.check_tampered_stream_refused(node, &stored, end.is_ok());
        }
    }

    async fn send_for_decryption(
        &mut self,
        stored: &IssuedCiphertext,
        stream: &[u8],
        context_value: Option<&str>,
    ) -> (NodeId, StreamResult) {
        let (header, rest) = stream.split_at(STREAM_HEADER_BYTES);
        let name = self.sim.keys[stored.key as usize].clone();
        let header = header.to_vec();
        let min_revision = Revision(self.revision.max(stored.revision));
        let request = ChunkStreamRequest::Decrypt(DecryptStreamRequest {
            name,
            context: encryption_context(context_value),
            header,
            min_revision,
        });
        self.send_stream_and_collect_output(stored.key, (Operation::DecryptStream, request), rest).await
    }

    /// Sends `input` to a random node, piece by piece, and collects the output. Sometimes the connection breaks.
    async fn send_stream_and_collect_output(
        &mut self,
        key: u64,
        (operation, request): (Operation, ChunkStreamRequest),
        input: &[u8],
    ) -> (NodeId, StreamResult) {
        let node = *self.chunk_prng.pick(&self.sim.cluster.node_ids()).expect("a cluster has nodes");
        let (sim, invoked) = (self.sim.clone(), self.sim.trace.next_unique_timestamp());
        let active = ActiveStream { key, node, invoked, encrypts: operation == Operation::EncryptStream };
        let node_sim = sim.clone();
        let on_header = move |process: &SimProcess, header: &StreamHeader| {
            check_header_nonce_and_version(&node_sim, process, key, header.header())
        };
        let timeout = Duration::from_millis(self.chunk_prng.in_range(500..sim.plan.client_timeout_ms_max.max(1_000)));
        let principal = &sim.clients[self.number as usize];
        let call = ApiCall { cluster: &sim.cluster, principal, operation, timeout, prng: &self.chunk_prng };
        let Some(connection) = call.open_chunk_stream(node, request, on_header).await else {
            return (node, StreamResult::default());
        };
        self.send_pieces_and_maybe_disconnect(&connection, input).await;
        (node, self.close_input_and_receive_output(connection, timeout, active).await)
    }

    async fn send_pieces_and_maybe_disconnect(&self, connection: &ChunkConnection, input: &[u8]) {
        let mut rest = input;
        while !rest.is_empty() && !self.sim.is_load_over() && !connection.pieces.is_closed() {
            let size = self.chunk_prng.in_range(1_000..PIECE_BYTES_MAX as u64 + 1) as usize;
            let (piece, later) = rest.split_at(size.min(rest.len()));
            // The send fails if the stream has already ended.
            connection.pieces.send(piece.to_vec()).ok();
            rest = later;
            tokio::time::sleep(Duration::from_millis(self.chunk_prng.in_range(0..PIECE_PAUSE_MS_MAX))).await;
        }
        let is_unfinished = !rest.is_empty() && !connection.pieces.is_closed();
        if is_unfinished || self.chunk_prng.is_true_once_in(10) {
            connection.disconnect();
        }
    }

    /// Half-closes the stream, and receives until it ends or a receive times out.
    async fn close_input_and_receive_output(
        &mut self,
        connection: ChunkConnection,
        timeout: Duration,
        active: ActiveStream,
    ) -> StreamResult {
        let ChunkConnection { pieces, mut events, server_task } = connection;
        drop(pieces);
        let mut result = StreamResult::default();
        while let Ok(Some(event)) = tokio::time::timeout(timeout, events.recv()).await {
            let version = result.started.map_or(0, |(_, version)| version);
            match event {
                ChunkEvent::Started { header, revision } => {
                    self.revision = self.revision.max(revision);
                    result.started = Some((revision, header.header().version));
                    result.bytes.extend(active.encrypts.then_some(header.as_bytes()).into_iter().flatten());
                }
                ChunkEvent::Chunk { bytes, received, responded } => {
                    result.bytes.extend(bytes);
                    self.record_key_use_and_check_seal(&active, version, (received, responded), true);
                }
                ChunkEvent::End { received, responded, error } => {
                    if error.is_some() {
                        self.record_key_use_and_check_seal(&active, version, (received, responded), false);
                    }
                    result.end = Some(error.map_or(Ok(()), Err));
                }
            }
        }
        server_task.abort();
        result
    }

    /// Records one use of the key in the history, and checks it against the seal state.
    fn record_key_use_and_check_seal(
        &mut self,
        active: &ActiveStream,
        version: u32,
        (received, responded): (Timestamp, Timestamp),
        served: bool,
    ) {
        let ActiveStream { key, node, invoked, encrypts } = *active;
        let responded = Some(responded);
        self.sim.invariants.sealed.check_request_refused_if_sealed(node, (received, responded), Duration::ZERO, served);
        let op = if encrypts {
            ClientOperation::Encrypt { stale_ms: 0 }
        } else {
            ClientOperation::Decrypt { version, stale_ms: 0 }
        };
        let stopped_waiting = self.sim.trace.next_unique_timestamp();
        let attempts = vec![NodeAttempt { node, received, responded, served }];
        // The ciphertext invariant checks the outcome of the whole stream.
        let (client, completed, outcome) = (self.number, Some(stopped_waiting), ClientOutcome::NotDone);
        self.sim.record_client_operation(HistoryEntry {
            client,
            key,
            op,
            invoked,
            completed,
            stopped_waiting,
            outcome,
            revision: 0,
            attempts,
        });
    }

    /// A plaintext of random length, often at or near a multiple of the chunk size. It begins with unique bytes.
    fn random_stream_plaintext(&self) -> Vec<u8> {
        let rest = *self.chunk_prng.pick(&[0, 0, 1, 1_000, CHUNK_BYTES - 1]).unwrap_or(&0);
        let width = self.chunk_prng.in_range(0..CHUNKS_MAX) as usize * CHUNK_BYTES + rest;
        let block: [u8; WATCHED_BYTES] = self.chunk_prng.bytes();
        self.sim
            .invariants
            .secret_leak
            .watch_for_secret_until_evicted(&format!("a stream of client {}", self.number), &block);
        // A counter between the blocks makes all chunks differ.
        let numbered = (0_u64..).flat_map(|number| number.to_be_bytes().into_iter().chain(block));
        block.into_iter().chain(numbered).take(width).collect()
    }

    /// Truncates the stream, swaps two chunks, duplicates one, or appends bytes.
    fn corrupt_stream(&self, stream: &[u8]) -> Vec<u8> {
        let (header, rest) = stream.split_at(STREAM_HEADER_BYTES);
        let mut chunks: Vec<&[u8]> = rest.chunks(SEALED_CHUNK_BYTES).collect();
        let count = chunks.len();
        let at = self.chunk_prng.in_range(0..count as u64) as usize;
        match (self.chunk_prng.in_range(0..4), count) {
            (0 | 1, 2..) => chunks.truncate(at.max(1)),
            (2, 2..) => chunks.swap(at, (at + 1) % count),
            (3, _) => chunks.insert(at, chunks[at]),
            (_, _) => chunks.push(b"and more"),
        }
        [header, &chunks.concat()].concat()
    }
}

/// The length of the encrypted stream for a plaintext of this length.
fn encrypted_stream_len(plaintext_bytes: usize) -> usize {
    STREAM_HEADER_BYTES + plaintext_bytes + 16 * plaintext_bytes.div_ceil(CHUNK_BYTES).max(1)
}
