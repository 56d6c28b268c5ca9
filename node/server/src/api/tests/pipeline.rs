//! Streams of items.

use super::*;
use crate::service::{
    ANSWERS_UNREAD_MS_MAX, EncryptRequest, ITEMS_PER_BATCH_MAX, PIPELINE_ITEMS_MAX, PipelineItem, PipelineItemAnswer,
    PipelineRequest, ReadOptions,
};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::keys::ciphertext::EncryptionContext;
use claviger_core::name::Revision;
use claviger_core::policy::Operation;
use claviger_core::secret::SecretBytes;
use claviger_proto::v1::{pipeline_request::Ask, pipeline_response::Outcome};
use futures_util::{Stream, StreamExt, stream};
use std::collections::BTreeSet;
use std::sync::atomic::AtomicUsize;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

/// The caller's side of an open stream.
struct OpenPipeline {
    requests: mpsc::Sender<v1::PipelineRequest>,
    answers: Streaming<v1::PipelineResponse>,
}

impl OpenPipeline {
    async fn open(test_node: &TestNode, caller: &TestPerson) -> Result<OpenPipeline, Status> {
        let (requests, frames) = mpsc::channel(16);
        let answers =
            test_node.crypto_client().pipeline(caller.request(ReceiverStream::new(frames))).await?.into_inner();
        Ok(OpenPipeline { requests, answers })
    }

    async fn send(&self, id: u64, req: Ask) {
        self.requests.send(v1::PipelineRequest { id, ask: Some(req) }).await.unwrap();
    }

    /// The next answer, as text.
    async fn receive_and_describe_next_answer(&mut self) -> String {
        match self.answers.message().await {
            Ok(Some(answer)) => format!("{} {}", answer.id, format_pipeline_outcome(answer.outcome.unwrap())),
            Ok(None) => "the end".into(),
            Err(status) => format_status(&status),
        }
    }

    async fn send_and_receive(&mut self, id: u64, req: Ask) -> String {
        self.send(id, req).await;
        self.receive_and_describe_next_answer().await
    }
}

fn format_pipeline_outcome(outcome: Outcome) -> String {
    match outcome {
        Outcome::Encrypt(one) => format!("encrypted with {}", one.version),
        Outcome::Decrypt(one) => String::from_utf8(one.plaintext.to_vec()).unwrap(),
        Outcome::ReEncrypt(one) => format!("from {} to {}", one.source_version, one.version),
        Outcome::Error(error) => format_item_error(&error),
    }
}

#[test]
fn every_item_is_answered_by_its_id_and_the_stream_goes_on() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let ciphertext = test_node.encrypt("a", b"in confidence").await.ciphertext;
        test_node.rotate_key("a").await;
        let from = test_node.node.next_audit_record_number();
        let mut pipeline = OpenPipeline::open(&test_node, &test_node.app).await.unwrap();
        pipeline.send(7, Ask::Encrypt(encrypt_request("a", b"x"))).await;
        pipeline.send(3, Ask::Decrypt(decrypt_request("a", &ciphertext))).await;
        pipeline.send(3, Ask::ReEncrypt(re_encrypt_request("a", &ciphertext, "b"))).await;
        pipeline.send(0, Ask::Encrypt(encrypt_request("secret", b"x"))).await;
        pipeline.send(u64::MAX, Ask::Decrypt(decrypt_request("b", &ciphertext))).await;
        pipeline.send(1, Ask::Encrypt(encrypt_request("NO NAME", b"x"))).await;
        pipeline.send(2, Ask::Encrypt(encrypt_request("absent", b"x"))).await;
        let mut received = Vec::new();
        for _ in 0..7 {
            received.push(pipeline.receive_and_describe_next_answer().await);
        }
        received.sort_unstable();
        assert_eq!(
            received,
            [
                "0 PermissionDenied: denied",
                "1 InvalidArgument: bad_name",
                "18446744073709551615 InvalidArgument: undecryptable",
                "2 NotFound: not_found",
                "3 from 1 to 1",
                "3 in confidence",
                "7 encrypted with 2"
            ]
        );
        assert_eq!(pipeline.send_and_receive(8, Ask::Encrypt(encrypt_request("a", b"y"))).await, "8 encrypted with 2");
        let mut records = test_node.audit_record_summaries_from(from);
        assert_eq!(
            (records.remove(0), records.pop().unwrap()),
            ("1 Pipeline of 0 ok".into(), "1 Encrypt of 1 ok".into())
        );
        records.sort_unstable();
        assert_eq!(
            records,
            [
                "1 Decrypt of 1 ok",
                "1 Decrypt of 1 undecryptable",
                "1 Encrypt of 0 bad_name",
                "1 Encrypt of 1 denied",
                "1 Encrypt of 1 not_found",
                "1 Encrypt of 1 ok",
                "1 ReEncrypt of 2 ok"
            ]
        );
    });
}

#[test]
fn items_with_same_key_and_outcome_share_one_audit_record() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let OpenPipeline { requests, answers } = OpenPipeline::open(&test_node, &test_node.app).await.unwrap();
        let from = test_node.node.next_audit_record_number();
        for (id, name) in ["a", "b", "a", "absent", "a", "secret", "b", "absent"].into_iter().enumerate() {
            let req = Some(Ask::Encrypt(encrypt_request(name, b"x")));
            requests.send(v1::PipelineRequest { id: id as u64, ask: req }).await.unwrap();
        }
        drop(requests);
        assert_eq!(answers.count().await, 8);
        let records = test_node.node.audit_records_from(from);
        let keys: BTreeSet<_> =
            records.iter().map(|record| (record.resource.map(|tag| tag.tag), record.outcome.to_string())).collect();
        assert_eq!((records.len(), keys.len()), (4, 4), "one record per key, since each key has one outcome here");
        let mut summaries = test_node.audit_record_summaries_from(from);
        summaries.sort_unstable();
        let all = ["1 Encrypt of 1 denied", "2 Encrypt of 1 not_found", "2 Encrypt of 1 ok", "3 Encrypt of 1 ok"];
        assert_eq!(summaries, all);
    });
}

#[test]
fn items_received_before_half_close_are_answered() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let OpenPipeline { requests, answers } = OpenPipeline::open(&test_node, &test_node.app).await.unwrap();
        let sending = runtime::spawn(async move {
            for id in 0..1_000 {
                let req = Some(Ask::Encrypt(encrypt_request("a", b"x")));
                requests.send(v1::PipelineRequest { id, ask: req }).await.unwrap();
            }
        });
        let mut ids: Vec<u64> = answers.map(|answer| answer.unwrap().id).collect().await;
        ids.sort_unstable();
        assert_eq!(ids, (0..1_000).collect::<Vec<_>>());
        sending.await.unwrap();
    });
}

#[test]
fn acknowledged_change_applies_to_next_item() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let mut pipeline = OpenPipeline::open(&test_node, &test_node.app).await.unwrap();
        let item = || Ask::Encrypt(encrypt_request("a", b"x"));
        assert_eq!(pipeline.send_and_receive(1, item()).await, "1 encrypted with 1");
        test_node.disable_key("a").await;
        assert_eq!(pipeline.send_and_receive(2, item()).await, "2 FailedPrecondition: disabled");
        assert_eq!(pipeline.send_and_receive(3, Ask::Encrypt(encrypt_request("b", b"x"))).await, "3 encrypted with 1");
        test_node.enable_key("a").await;
        test_node.rotate_key("a").await;
        assert_eq!(pipeline.send_and_receive(4, item()).await, "4 encrypted with 2");
        test_node.seal_node().await;
        assert_eq!(
            pipeline.send_and_receive(5, item()).await,
            "5 Unavailable: sealed",
            "the stream holds no keys open"
        );
    });
}

#[test]
fn the_denial_of_a_certificate_ends_the_stream() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let mut pipeline = OpenPipeline::open(&test_node, &test_node.app).await.unwrap();
        let item = || Ask::Encrypt(encrypt_request("a", b"x"));
        assert_eq!(pipeline.send_and_receive(1, item()).await, "1 encrypted with 1");
        test_node.deny_certificate(&test_node.app).await;
        pipeline.send(2, item()).await;
        pipeline.send(3, item()).await;
        let mut received =
            [pipeline.receive_and_describe_next_answer().await, pipeline.receive_and_describe_next_answer().await];
        received.sort_unstable();
        assert_eq!(received, ["2 PermissionDenied: denied", "3 PermissionDenied: denied"]);
        let denied = "PermissionDenied: denied: your rights do not allow this, or your certificate is denied";
        assert_eq!(pipeline.receive_and_describe_next_answer().await, denied);
        let again = format_status(&OpenPipeline::open(&test_node, &test_node.app).await.err().unwrap());
        let denied = "PermissionDenied: denied: an administrator has denied the certificate of spiffe://test/claviger/service/app";
        assert!(again.starts_with(denied), "{again}");
    });
}

#[test]
fn empty_frame_ends_stream_after_earlier_items_are_answered() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let mut pipeline = OpenPipeline::open(&test_node, &test_node.app).await.unwrap();
        pipeline.send(1, Ask::Encrypt(encrypt_request("a", b"x"))).await;
        pipeline.requests.send(v1::PipelineRequest { id: 2, ask: None }).await.unwrap();
        pipeline.send(3, Ask::Encrypt(encrypt_request("a", b"x"))).await;
        assert_eq!(pipeline.receive_and_describe_next_answer().await, "1 encrypted with 1");
        let wanted = "InvalidArgument: refused: a frame is empty; set encrypt, decrypt or re_encrypt in every frame";
        assert_eq!(pipeline.receive_and_describe_next_answer().await, wanted);
    });
}

#[test]
fn stopping_node_answers_accepted_items_and_ends_stream() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let mut pipeline = OpenPipeline::open(&test_node, &test_node.app).await.unwrap();
        assert_eq!(pipeline.send_and_receive(1, Ask::Encrypt(encrypt_request("a", b"x"))).await, "1 encrypted with 1");
        test_node.node.end_streams();
        pipeline.send(2, Ask::Encrypt(encrypt_request("a", b"x"))).await;
        assert_eq!(
            pipeline.receive_and_describe_next_answer().await,
            "Unavailable: unavailable: the node is stopping; ask another node"
        );
    });
}

#[test]
fn caller_without_key_rights_cannot_open_pipeline() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let from = test_node.node.next_audit_record_number();
        assert!(OpenPipeline::open(&test_node, &test_node.admin).await.is_err());
        assert_eq!(test_node.audit_record_summaries_from(from), ["1 Pipeline of 0 denied"]);
    });
}

/// Opens a stream of the service, without gRPC, with endless items of `bytes` bytes. Also returns how many items were
/// taken.
async fn open_endless_pipeline(
    test_node: &TestNode,
    bytes: usize,
    allow_stale_ms: u32,
) -> (impl Stream<Item = Result<PipelineItemAnswer, Error>> + Unpin + use<>, Arc<AtomicUsize>) {
    let service = test_node.node.service();
    let ctx = service.begin_request_for_certificate(Some(&test_node.app.der), Operation::Pipeline);
    let opened = service.authorize_pipeline(ctx.authenticated().unwrap()).await;
    let opened = ctx.audit_answer(opened).await.into_inner().unwrap();
    let taken = Arc::new(AtomicUsize::new(0));
    let count = taken.clone();
    let items = stream::repeat_with(move || {
        let name = full_key_name("a").parse().unwrap();
        let plaintext = SecretBytes::from_vec(vec![0; bytes]);
        let req = EncryptRequest {
            version: 0,
            name,
            plaintext,
            context: EncryptionContext::empty(),
            read: ReadOptions { min_revision: Revision::ZERO, allow_stale_ms },
        };
        let id = count.fetch_add(1, Ordering::Relaxed) as u64;
        Ok(PipelineItem { id, req: PipelineRequest::Encrypt(Ok(req)) })
    });
    (service.run_pipeline(opened, items), taken)
}

#[test]
fn pipeline_limits_items_and_bytes_in_flight() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        for (bytes, items_max) in [(0, PIPELINE_ITEMS_MAX), (65_536, 64)] {
            let (mut answers, taken) = open_endless_pipeline(&test_node, bytes, 0).await;
            assert!(futures_util::poll!(answers.next()).is_pending(), "they wait for the barrier");
            assert_eq!(taken.load(Ordering::Relaxed), items_max);
            for answered in 1..=100 {
                let answer = answers.next().await.unwrap().unwrap();
                assert!(answer.outcome.into_inner().is_ok());
                assert!(taken.load(Ordering::Relaxed) <= items_max + answered);
            }
        }
    });
}

#[test]
fn streams_of_one_caller_share_memory_budget_without_starving() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let mut unread = Vec::new();
        for _ in 0..9 {
            let (mut answers, taken) = open_endless_pipeline(&test_node, 65_536, 0).await;
            assert!(futures_util::poll!(answers.next()).is_pending());
            unread.push((answers, taken.load(Ordering::Relaxed)));
        }
        let items: Vec<usize> = unread.iter().map(|(_, taken)| *taken).collect();
        assert_eq!(items, [64, 64, 64, 64, 64, 64, 64, 57, 1], "32 MiB in all, and one more");
        let (mut answers, taken) = open_endless_pipeline(&test_node, 65_536, 0).await;
        for answered in 1..=100 {
            assert!(answers.next().await.unwrap().unwrap().outcome.into_inner().is_ok());
            assert!(taken.load(Ordering::Relaxed) <= answered + 1);
        }
        drop(unread);
        let before = taken.load(Ordering::Relaxed);
        assert!(answers.next().await.is_some());
        assert!(taken.load(Ordering::Relaxed) >= before + 60, "the others have released their memory");
    });
}

#[test]
fn a_stream_whose_answers_are_not_read_ends_with_the_reason() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let mut idle = OpenPipeline::open(&test_node, &test_node.app).await.unwrap();
        let item = || Ask::Encrypt(encrypt_request("a", b"x"));
        assert_eq!(idle.send_and_receive(1, item()).await, "1 encrypted with 1");
        let (mut answers, _) = open_endless_pipeline(&test_node, 0, 0).await;
        let almost = Duration::from_millis(ANSWERS_UNREAD_MS_MAX - 1);
        for _ in 0..3 {
            assert!(answers.next().await.unwrap().is_ok());
            runtime::sleep(almost).await;
        }
        assert!(answers.next().await.unwrap().is_ok(), "it was read slowly, and in time");
        let from = test_node.node.next_audit_record_number();
        runtime::sleep(almost + Duration::from_millis(2)).await;
        assert!(!test_node.audit_record_summaries_from(from).is_empty(), "its items were dropped");
        let error = answers.next().await.unwrap().err().unwrap();
        let expected = "there are too many unread answers on this stream; read them while you send, within 30 seconds";
        assert!(error.to_string().ends_with(expected), "{error}");
        assert!(answers.next().await.is_none());
        assert_eq!(
            idle.send_and_receive(2, item()).await,
            "2 encrypted with 1",
            "a stream without items may stay idle"
        );
    });
}

#[test]
fn unsent_answers_count_as_unread_while_other_items_are_processed() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let (mut answers, _) = open_endless_pipeline(&test_node, 0, 0).await;
        assert!(answers.next().await.unwrap().is_ok());
        while let std::task::Poll::Ready(answer) = futures_util::poll!(answers.next()) {
            assert!(answer.unwrap().is_ok());
        }
        runtime::sleep(Duration::from_millis(ANSWERS_UNREAD_MS_MAX + 1)).await;
        assert!(answers.next().await.unwrap().is_err(), "its items were dropped");
    });
}

#[test]
fn buffered_items_get_new_read_index_when_theirs_is_stale() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let (mut answers, _) = open_endless_pipeline(&test_node, 0, 0).await;
        assert!(futures_util::poll!(answers.next()).is_pending());
        runtime::sleep(Duration::from_millis(1_900)).await;
        assert!(futures_util::poll!(answers.next()).is_ready(), "by the round that they waited for");
        runtime::sleep(Duration::from_millis(200)).await;
        assert!(futures_util::poll!(answers.next()).is_pending(), "that round is too old by now");
        assert!(answers.next().await.unwrap().unwrap().outcome.into_inner().is_ok());
        test_node.disable_key("a").await;
        // Items that were processed together with the last answer may still succeed. All later ones are refused.
        let mut refused = 0;
        for _ in 0..ITEMS_PER_BATCH_MAX {
            let answer = answers.next().await.unwrap().unwrap().outcome.into_inner();
            let disabled = matches!(answer, Err(Error::InvalidRequest(InvalidRequest::Disabled)));
            assert!(disabled || (answer.is_ok() && refused == 0), "once refused, always refused");
            refused += usize::from(disabled);
        }
        assert!(refused > 0);
    });
}

#[test]
fn items_of_dropped_stream_are_audited() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let (mut answers, _) = open_endless_pipeline(&test_node, 0, 0).await;
        let from = test_node.node.next_audit_record_number();
        assert!(futures_util::poll!(answers.next()).is_pending());
        drop(answers);
        assert_eq!(test_node.audit_record_summaries_from(from), vec!["1 Encrypt of 1 deadline"; PIPELINE_ITEMS_MAX]);
        let (mut answers, _) = open_endless_pipeline(&test_node, 0, 2_000).await;
        let from = test_node.node.next_audit_record_number();
        assert!(answers.next().await.unwrap().unwrap().outcome.into_inner().is_ok());
        drop(answers);
        let done = vec![format!("{ITEMS_PER_BATCH_MAX} Encrypt of 1 ok")];
        let late = vec!["1 Encrypt of 1 deadline".to_owned(); PIPELINE_ITEMS_MAX - ITEMS_PER_BATCH_MAX];
        assert_eq!(
            test_node.audit_record_summaries_from(from),
            [done, late].concat(),
            "unprocessed items are audited too"
        );
    });
}
