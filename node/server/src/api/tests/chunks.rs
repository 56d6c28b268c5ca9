//! Streams of chunks.

use super::*;
use crate::service::{EncryptStreamRequest, PIECE_BYTES_MAX, STREAM_IDLE_MS_MAX, StreamInput};
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::keys::ciphertext::{
    CHUNK_BYTES, EncryptionContext, OVERHEAD_BYTES, SEALED_CHUNK_BYTES, STREAM_HEADER_BYTES,
};
use claviger_core::name::Revision;
use claviger_core::policy::Operation;
use claviger_core::secret::SecretBytes;
use claviger_proto::v1::{
    decrypt_stream_request as to_open, decrypt_stream_response as opened, encrypt_stream_request as to_seal,
    encrypt_stream_response as sealed,
};
use futures_util::{Stream, StreamExt, stream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

fn sample_bytes(bytes: usize) -> Vec<u8> {
    (0..bytes).map(|i| (i % 251) as u8).collect()
}

fn encrypt_start_frame(name: &str, context: &[(&str, &str)]) -> v1::EncryptStreamRequest {
    let start = v1::EncryptStreamStart { name: full_key_name(name), context: context_pairs(context), min_revision: 0 };
    v1::EncryptStreamRequest { part: Some(to_seal::Part::Start(start)) }
}

fn plaintext_frame(bytes: &[u8]) -> v1::EncryptStreamRequest {
    v1::EncryptStreamRequest { part: Some(to_seal::Part::Plaintext(bytes.to_vec().into())) }
}

fn decrypt_start_frame(name: &str, context: &[(&str, &str)], header: &[u8]) -> v1::DecryptStreamRequest {
    let header = header.to_vec().into();
    let start =
        v1::DecryptStreamStart { name: full_key_name(name), context: context_pairs(context), header, min_revision: 0 };
    v1::DecryptStreamRequest { part: Some(to_open::Part::Start(start)) }
}

fn ciphertext_frame(bytes: &[u8]) -> v1::DecryptStreamRequest {
    v1::DecryptStreamRequest { part: Some(to_open::Part::Ciphertext(bytes.to_vec().into())) }
}

/// All bytes of a stream's answers, and how the stream ended, as text.
async fn collect_stream_bytes_and_ending<T>(
    answers: Result<tonic::Response<Streaming<T>>, Status>,
    bytes: fn(T) -> Vec<u8>,
) -> (Vec<u8>, String) {
    let mut answers = match answers {
        Ok(answers) => answers.into_inner(),
        Err(status) => return (Vec::new(), format_status(&status)),
    };
    let mut out = Vec::new();
    loop {
        match answers.message().await {
            Ok(Some(answer)) => out.extend(bytes(answer)),
            Ok(None) => return (out, "whole".into()),
            Err(status) => return (out, format_status(&status)),
        }
    }
}

fn encrypt_response_bytes(answer: v1::EncryptStreamResponse) -> Vec<u8> {
    match answer.part.unwrap() {
        sealed::Part::Started(started) => started.header.to_vec(),
        sealed::Part::Ciphertext(bytes) => bytes.to_vec(),
    }
}

fn decrypt_response_bytes(answer: v1::DecryptStreamResponse) -> Vec<u8> {
    match answer.part.unwrap() {
        opened::Part::Started(_) => Vec::new(),
        opened::Part::Plaintext(bytes) => bytes.to_vec(),
    }
}

impl TestNode {
    async fn run_encrypt_stream_with_frames(&self, frames: Vec<v1::EncryptStreamRequest>) -> (Vec<u8>, String) {
        let request = self.app.request(stream::iter(frames));
        collect_stream_bytes_and_ending(self.crypto_client().encrypt_stream(request).await, encrypt_response_bytes)
            .await
    }

    /// Encrypts with the key `a` and the context `file` = `f`, in pieces of `piece_bytes`.
    async fn encrypt_in_pieces(&self, plain: &[u8], piece_bytes: usize) -> Vec<u8> {
        let frames = std::iter::once(encrypt_start_frame("a", &[("file", "f")]))
            .chain(plain.chunks(piece_bytes).map(plaintext_frame));
        let (stream, end) = self.run_encrypt_stream_with_frames(frames.collect()).await;
        assert_eq!(end, "whole");
        stream
    }

    async fn run_decrypt_stream_with_frames(&self, frames: Vec<v1::DecryptStreamRequest>) -> (Vec<u8>, String) {
        let request = self.app.request(stream::iter(frames));
        collect_stream_bytes_and_ending(self.crypto_client().decrypt_stream(request).await, decrypt_response_bytes)
            .await
    }

    async fn decrypt_in_pieces(&self, name: &str, stream: &[u8], piece_bytes: usize) -> (Vec<u8>, String) {
        let (header, rest) = stream.split_at(STREAM_HEADER_BYTES.min(stream.len()));
        let first = decrypt_start_frame(name, &[("file", "f")], header);
        self.run_decrypt_stream_with_frames(
            std::iter::once(first).chain(rest.chunks(piece_bytes).map(ciphertext_frame)).collect(),
        )
        .await
    }
}

/// An encryption stream whose caller is still sending.
struct OpenEncryptStream {
    pieces: mpsc::Sender<v1::EncryptStreamRequest>,
    answers: Streaming<v1::EncryptStreamResponse>,
}

impl OpenEncryptStream {
    async fn begin(test_node: &TestNode) -> OpenEncryptStream {
        let (pieces, frames) = mpsc::channel(4);
        pieces.send(encrypt_start_frame("a", &[])).await.unwrap();
        let request = test_node.app.request(ReceiverStream::new(frames));
        let answers = test_node.crypto_client().encrypt_stream(request).await.unwrap().into_inner();
        let mut open_stream = OpenEncryptStream { pieces, answers };
        assert_eq!(open_stream.receive_and_describe_next_answer().await, "112 bytes");
        open_stream
    }

    async fn send_sample_plaintext_of_length(&self, bytes: usize) {
        self.pieces.send(plaintext_frame(&sample_bytes(bytes))).await.unwrap();
    }

    async fn receive_and_describe_next_answer(&mut self) -> String {
        match self.answers.message().await {
            Ok(Some(answer)) => format!("{} bytes", encrypt_response_bytes(answer).len()),
            Ok(None) => "whole".into(),
            Err(status) => format_status(&status),
        }
    }

    /// Sends a chunk and one more byte, and receives the first chunk. The node returns a chunk only when more data
    /// follows it.
    async fn send_and_receive_first_chunk(&mut self) {
        self.send_sample_plaintext_of_length(CHUNK_BYTES + 1).await;
        assert_eq!(self.receive_and_describe_next_answer().await, format!("{SEALED_CHUNK_BYTES} bytes"));
    }

    /// Sends one more chunk, and receives the previous one. The node returns a chunk only when more data follows it.
    async fn send_chunk_and_receive_previous(&mut self) -> String {
        self.send_sample_plaintext_of_length(CHUNK_BYTES).await;
        self.receive_and_describe_next_answer().await
    }
}

const UNDECRYPTABLE: &str = "InvalidArgument: refused: the ciphertext cannot be decrypted with this key and context";

#[test]
fn stream_round_trips_for_any_length_and_piece_size() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        for (bytes, chunks) in [(0, 1), (1, 1), (CHUNK_BYTES, 1), (CHUNK_BYTES + 1, 2), (20 * CHUNK_BYTES, 20)] {
            let from = test_node.node.next_audit_record_number();
            for (encrypt_piece_bytes, decrypt_piece_bytes) in [(PIECE_BYTES_MAX, 1_000), (9_999, PIECE_BYTES_MAX)] {
                let stream = test_node.encrypt_in_pieces(&sample_bytes(bytes), encrypt_piece_bytes).await;
                assert_eq!(stream.len(), STREAM_HEADER_BYTES + bytes + 16 * chunks);
                let (plain, end) = test_node.decrypt_in_pieces("a", &stream, decrypt_piece_bytes).await;
                assert_eq!((plain == sample_bytes(bytes), end.as_str()), (true, "whole"), "{bytes}");
            }
            let of_chunks = [format!("{chunks} Encrypt of 1 ok"), format!("{chunks} Decrypt of 1 ok")];
            let once = ["1 EncryptStream of 1 ok", &of_chunks[0], "1 DecryptStream of 1 ok", &of_chunks[1]];
            assert_eq!(test_node.audit_record_summaries_from(from), [once, once].concat());
        }
    });
}

#[test]
fn truncated_reordered_duplicated_or_extended_stream_is_refused() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let stream = test_node.encrypt_in_pieces(&sample_bytes(3 * CHUNK_BYTES), PIECE_BYTES_MAX).await;
        let (head, rest) = stream.split_at(STREAM_HEADER_BYTES);
        let [a, b, c] = [0, 1, 2].map(|at| &rest[at * SEALED_CHUNK_BYTES..(at + 1) * SEALED_CHUNK_BYTES]);
        assert_eq!(test_node.decrypt_in_pieces("a", &[head, a, b, c].concat(), 70_000).await.1, "whole");
        for wrong in [
            vec![head],
            vec![head, a, b],
            vec![head, a, b, &c[..c.len() - 1]],
            vec![head, b, a, c],
            vec![head, a, a, b, c],
            vec![head, a, b, c, c],
            vec![head, a, b, c, b"x"],
        ] {
            assert_eq!(test_node.decrypt_in_pieces("a", &wrong.concat(), 70_000).await.1, UNDECRYPTABLE);
        }
        let mut flipped = stream.clone();
        flipped[90] ^= 1;
        assert_eq!(test_node.decrypt_in_pieces("a", &flipped, 70_000).await.1, UNDECRYPTABLE, "the commitment");
        assert!(test_node.decrypt_in_pieces("b", &stream, 70_000).await.1.contains("another key made this ciphertext"));
        let elsewhere = vec![decrypt_start_frame("a", &[("file", "g")], head), ciphertext_frame(a)];
        assert_eq!(test_node.run_decrypt_stream_with_frames(elsewhere).await.1, UNDECRYPTABLE, "another context");
    });
}

#[test]
fn mixing_up_message_and_stream_gives_error_that_names_the_right_call() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let message = test_node.encrypt("a", b"m").await.ciphertext;
        let wanted_stream = "InvalidArgument: refused: this ciphertext is a single message, not a stream; use Decrypt";
        assert_eq!(test_node.decrypt_in_pieces("a", &message, 1_000).await.1, wanted_stream);
        let stream = test_node.encrypt_in_pieces(b"m", 1).await;
        assert_eq!(stream.len(), b"m".len() + OVERHEAD_BYTES);
        let wanted_message =
            "InvalidArgument: refused: this ciphertext is a stream, not a single message; use DecryptStream";
        assert_eq!(test_node.decrypt_to_plaintext_or_error_text("a", &stream, &[("file", "f")]).await, wanted_message);
    });
}

#[test]
fn a_revocation_stops_a_stream_at_its_next_chunk() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let mut open_stream = OpenEncryptStream::begin(&test_node).await;
        open_stream.send_and_receive_first_chunk().await;
        let from = test_node.node.next_audit_record_number();
        test_node.disable_key("a").await;
        assert_eq!(
            open_stream.send_chunk_and_receive_previous().await,
            "FailedPrecondition: refused: the key is disabled"
        );
        assert_eq!(test_node.audit_record_summaries_from(from)[1..], ["1 Encrypt of 1 ok", "1 Encrypt of 1 disabled"]);
        test_node.enable_key("a").await;

        let mut open_stream = OpenEncryptStream::begin(&test_node).await;
        open_stream.send_and_receive_first_chunk().await;
        test_node.deny_certificate(&test_node.app).await;
        let denied = "PermissionDenied: denied: your rights do not allow this, or your certificate is denied";
        assert_eq!(open_stream.send_chunk_and_receive_previous().await, denied);
    });
}

#[test]
fn sealing_the_node_ends_open_stream() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let mut open_stream = OpenEncryptStream::begin(&test_node).await;
        open_stream.send_and_receive_first_chunk().await;
        test_node.seal_node().await;
        assert!(
            open_stream
                .send_chunk_and_receive_previous()
                .await
                .starts_with("Unavailable: unavailable: the node is sealed")
        );
    });
}

#[test]
fn stream_survives_rotation_but_not_higher_min_decrypt_version() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let mut open_stream = OpenEncryptStream::begin(&test_node).await;
        open_stream.send_and_receive_first_chunk().await;
        test_node.rotate_key("a").await;
        assert_eq!(open_stream.send_chunk_and_receive_previous().await, format!("{SEALED_CHUNK_BYTES} bytes"));
        let req = v1::UpdateKeyRequest { name: full_key_name("a"), min_decrypt_version: Some(2), ..Default::default() };
        KeysClient::new(test_node.node.routes()).update_key(test_node.admin.request(req)).await.unwrap();
        assert!(
            open_stream
                .send_chunk_and_receive_previous()
                .await
                .starts_with("FailedPrecondition: refused: the version is below")
        );
    });
}

#[test]
fn caller_without_right_cannot_start_stream() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let from = test_node.node.next_audit_record_number();
        let denied = |who: &str, call: &str, name: &str| {
            let (who, key) = (format!("spiffe://test/claviger/service/{who}"), full_key_name(name));
            let right = call.trim_end_matches("Stream").to_lowercase();
            format!(
                "PermissionDenied: denied: {who} may not call {call} for {key}: that needs the right `{right}` to the key"
            )
        };
        assert_eq!(
            test_node.run_encrypt_stream_with_frames(vec![encrypt_start_frame("secret", &[])]).await.1,
            denied("app", "EncryptStream", "secret")
        );
        let stream = test_node.encrypt_in_pieces(b"m", 1).await;
        let request = test_node.mover.request(stream::iter([encrypt_start_frame("a", &[])]));
        assert_eq!(
            collect_stream_bytes_and_ending(
                test_node.crypto_client().encrypt_stream(request).await,
                encrypt_response_bytes
            )
            .await
            .1,
            denied("mover", "EncryptStream", "a"),
            "may decrypt only"
        );
        assert_eq!(
            test_node.decrypt_in_pieces("secret", &stream, 1_000).await.1,
            denied("app", "DecryptStream", "secret")
        );
        let records = test_node.audit_record_summaries_from(from);
        assert_eq!(records[0], "1 EncryptStream of 1 denied");
        assert_eq!(records[3..], ["1 EncryptStream of 1 denied", "1 DecryptStream of 1 denied"]);
    });
}

#[test]
fn malformed_stream_frames_are_refused() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let refusal = |what: &str| format!("InvalidArgument: refused: {what}");
        let first = refusal("a stream must begin with a start frame, and can have only one");
        assert_eq!(test_node.run_encrypt_stream_with_frames(vec![]).await.1, first);
        assert_eq!(test_node.run_encrypt_stream_with_frames(vec![plaintext_frame(b"x")]).await.1, first);
        assert_eq!(
            test_node
                .run_encrypt_stream_with_frames(vec![encrypt_start_frame("a", &[]), encrypt_start_frame("a", &[])])
                .await
                .1,
            first
        );
        let size = refusal("a frame must have 1 to 131,072 bytes");
        assert_eq!(
            test_node.run_encrypt_stream_with_frames(vec![encrypt_start_frame("a", &[]), plaintext_frame(b"")]).await.1,
            size
        );
        assert_eq!(
            test_node
                .run_encrypt_stream_with_frames(vec![
                    encrypt_start_frame("a", &[]),
                    plaintext_frame(&sample_bytes(PIECE_BYTES_MAX + 1))
                ])
                .await
                .1,
            size
        );
        let nothing = v1::EncryptStreamRequest { part: None };
        assert_eq!(
            test_node.run_encrypt_stream_with_frames(vec![encrypt_start_frame("a", &[]), nothing]).await.1,
            refusal("a frame is empty; set start or plaintext in every frame")
        );
        assert_eq!(
            test_node
                .run_encrypt_stream_with_frames(vec![encrypt_start_frame("a", &[]), plaintext_frame(b"x")])
                .await
                .1,
            "whole"
        );
    });
}

#[test]
fn a_stopping_node_ends_a_stream() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let mut open_stream = OpenEncryptStream::begin(&test_node).await;
        open_stream.send_and_receive_first_chunk().await;
        test_node.node.end_streams();
        assert_eq!(
            open_stream.receive_and_describe_next_answer().await,
            "Unavailable: unavailable: the node is stopping; ask another node"
        );
    });
}

#[test]
fn idle_stream_times_out() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let mut open_stream = OpenEncryptStream::begin(&test_node).await;
        open_stream.send_and_receive_first_chunk().await;
        let from = test_node.node.next_audit_record_number();
        runtime::sleep(Duration::from_millis(STREAM_IDLE_MS_MAX - 1_000)).await;
        open_stream.send_sample_plaintext_of_length(1).await;
        assert!(
            futures_util::poll!(Box::pin(open_stream.answers.message())).is_pending(),
            "it is taken, and is no chunk"
        );
        runtime::sleep(Duration::from_millis(STREAM_IDLE_MS_MAX - 1_000)).await;
        assert_eq!(
            open_stream.send_chunk_and_receive_previous().await,
            format!("{SEALED_CHUNK_BYTES} bytes"),
            "a byte now and then is enough"
        );
        assert_eq!(
            open_stream.receive_and_describe_next_answer().await,
            "DeadlineExceeded: unavailable: the deadline passed; nothing was changed"
        );
        assert_eq!(test_node.audit_record_summaries_from(from), ["2 Encrypt of 1 ok", "1 Encrypt of 1 deadline"]);
    });
}

/// Encrypts `pieces` in a stream of the service, without gRPC.
async fn encrypt_stream_without_grpc<P>(
    test_node: &TestNode,
    pieces: P,
) -> Result<impl Stream<Item = Result<SecretBytes, Error>> + Unpin, Error>
where
    P: Stream<Item = Result<StreamInput<EncryptStreamRequest>, Error>> + Send + Unpin + 'static,
{
    let req = EncryptStreamRequest {
        name: full_key_name("a").parse().unwrap(),
        context: EncryptionContext::empty(),
        min_revision: Revision::ZERO,
    };
    let pieces = stream::once(std::future::ready(Ok(StreamInput::Start(req)))).chain(pieces);
    let service = test_node.node.service();
    let ctx = service.begin_request_for_certificate(Some(&test_node.app.der), Operation::EncryptStream);
    let opened = service.open_chunk_stream(ctx.authenticated().unwrap(), pieces).await;
    let opened = ctx.audit_answer(opened).await.into_inner();
    opened.map(|chunks| Box::pin(chunks.into_output_stream()))
}

fn sample_stream_input_of_length(bytes: usize) -> Result<StreamInput<EncryptStreamRequest>, Error> {
    Ok(StreamInput::Bytes(SecretBytes::from_vec(sample_bytes(bytes))))
}

#[test]
fn stream_whose_input_fails_returns_only_the_error() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let broken = Error::from(InvalidRequest::BadRequest("frames"));
        let pieces = stream::iter([
            sample_stream_input_of_length(CHUNK_BYTES),
            sample_stream_input_of_length(1),
            Err(broken.clone()),
        ]);
        let results: Vec<_> = encrypt_stream_without_grpc(&test_node, pieces).await.ok().unwrap().collect().await;
        assert_eq!(results.into_iter().map(Result::err).collect::<Vec<_>>(), [Some(broken)]);
    });
}

#[test]
fn unread_stream_stops_taking_input_and_times_out() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let taken = Arc::new(AtomicU64::new(0));
        let count = taken.clone();
        let endless = stream::repeat_with(move || {
            count.fetch_add(1, Ordering::Relaxed);
            sample_stream_input_of_length(CHUNK_BYTES)
        });
        let mut chunks = encrypt_stream_without_grpc(&test_node, endless).await.ok().unwrap();
        for _ in 0..100 {
            assert!(chunks.next().await.unwrap().is_ok());
        }
        assert!(taken.load(Ordering::Relaxed) <= 120, "a few chunks ahead at most");
        let from = test_node.node.next_audit_record_number();
        runtime::sleep(Duration::from_millis(STREAM_IDLE_MS_MAX + 1)).await;
        assert_eq!(test_node.audit_record_summaries_from(from), ["100 Encrypt of 1 ok", "1 Encrypt of 1 deadline"]);
        assert_eq!(chunks.next().await.unwrap().err(), Some(Error::from(UnavailableReason::Deadline)));
        assert!(chunks.next().await.is_none());
    });
}

#[test]
fn buffered_chunks_are_authorized_again_when_read_index_is_stale() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let mut chunks =
            encrypt_stream_without_grpc(&test_node, stream::repeat_with(|| sample_stream_input_of_length(CHUNK_BYTES)))
                .await
                .ok()
                .unwrap();
        assert!(chunks.next().await.unwrap().is_ok());
        test_node.disable_key("a").await;
        assert!(chunks.next().await.unwrap().is_ok(), "the chunk arrived earlier, and its read index is fresh");
        runtime::sleep(Duration::from_millis(2_100)).await;
        assert_eq!(chunks.next().await.unwrap().err(), Some(Error::from(InvalidRequest::Disabled)));
    });
}

#[test]
fn dropped_stream_is_audited_and_frees_capacity() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let mut held = Vec::new();
        for _ in 0..64 {
            held.push(encrypt_stream_without_grpc(&test_node, stream::pending()).await.ok().unwrap());
        }
        assert_eq!(
            encrypt_stream_without_grpc(&test_node, stream::pending()).await.err(),
            Some(Error::from(UnavailableReason::Overloaded))
        );
        let from = test_node.node.next_audit_record_number();
        drop(held.pop());
        assert_eq!(test_node.audit_record_summaries_from(from), ["1 Encrypt of 1 deadline"]);
        assert!(encrypt_stream_without_grpc(&test_node, stream::pending()).await.is_ok());
    });
}

#[test]
fn duration_metric_of_stream_covers_only_its_start() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let mut open_stream = OpenEncryptStream::begin(&test_node).await;
        open_stream.send_and_receive_first_chunk().await;
        runtime::sleep(Duration::from_secs(60)).await;
        assert_eq!(open_stream.send_chunk_and_receive_previous().await, format!("{SEALED_CHUNK_BYTES} bytes"));
        drop(open_stream.pieces);
        while open_stream.answers.message().await.unwrap().is_some() {}
        let text = test_node.node.metrics_text();
        let has_metric = |what: &str| text.lines().any(|line| line == format!("claviger_{what}"));
        assert!(has_metric("request_duration_seconds_count{operation=\"EncryptStream\"} 1"), "{text}");
        assert!(has_metric("requests_total{operation=\"Encrypt\",outcome=\"ok\"} 3"), "{text}");
        assert!(!text.contains("request_duration_seconds_count{operation=\"Encrypt\"}"), "{text}");
    });
}

#[test]
fn refuses_file_key_to_caller_with_wrong_context() {
    use super::algorithms::{call, ok_or_bad_field_or_reason};
    use claviger_core::feature_level::FeatureLevel;
    for (feature_level, expected) in [(FeatureLevel::SUPPORTED, "undecryptable"), (FeatureLevel(6), "ok")] {
        run_with_paused_clock(async {
            let node = TestNode::start_open_with_keys_and_config(|config| NodeConfig { feature_level, ..config }).await;
            let (right, wrong) = (context_pairs(&[("customer", "17")]), context_pairs(&[("customer", "18")]));
            let file_key = call!(
                node.app,
                CryptoClient
                    .generate_file_key(GenerateFileKeyRequest { name: full_key_name("a"), context: right.clone() })
            )
            .unwrap();
            let open = async |header: &[u8], context| {
                call!(
                    node.app,
                    CryptoClient.open_message_key(OpenMessageKeyRequest {
                        name: full_key_name("a"),
                        context,
                        header: header.to_vec().into()
                    })
                )
            };
            assert_eq!(open(&file_key.header, right).await.unwrap().message_key, file_key.message_key);
            assert_eq!(ok_or_bad_field_or_reason(&open(&file_key.header, wrong.clone()).await), expected);
            let mut unmarked = file_key.header.to_vec();
            unmarked[75] = 0;
            assert_eq!(ok_or_bad_field_or_reason(&open(&unmarked, wrong).await), expected);
            assert!(file_key.header.starts_with(b"CLAV\x01\x02\0\0"), "0.2.0 recognizes a file by these bytes");
        });
    }
}
