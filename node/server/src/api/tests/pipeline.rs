//! Streams of items.

use super::*;
use crate::service::{
    ANSWERS_UNREAD_MS_MAX, EncryptRequest, ITEMS_TOGETHER, PIPELINE_ITEMS_MAX, PipelineAnswer, PipelineItem,
    PipelineRequest, ReadOptions,
};
use claviger_core::ciphertext::Context;
use claviger_core::error::{Error, InvalidRequest};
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
struct Line {
    asks: mpsc::Sender<v1::PipelineRequest>,
    answers: Streaming<v1::PipelineResponse>,
}

impl Line {
    async fn open(test_node: &TestNode, guest: &Person) -> Result<Line, Status> {
        let (asks, frames) = mpsc::channel(16);
        let answers = test_node.crypto().pipeline(guest.asks(ReceiverStream::new(frames))).await?.into_inner();
        Ok(Line { asks, answers })
    }

    async fn send(&self, id: u64, req: Ask) {
        self.asks.send(v1::PipelineRequest { id, ask: Some(req) }).await.unwrap();
    }

    /// The next answer, as text.
    async fn hear(&mut self) -> String {
        match self.answers.message().await {
            Ok(Some(answer)) => format!("{} {}", answer.id, word(answer.outcome.unwrap())),
            Ok(None) => "the end".into(),
            Err(status) => told(&status),
        }
    }

    async fn ask(&mut self, id: u64, req: Ask) -> String {
        self.send(id, req).await;
        self.hear().await
    }
}

fn word(outcome: Outcome) -> String {
    match outcome {
        Outcome::Encrypt(one) => format!("encrypted with {}", one.version),
        Outcome::Decrypt(one) => String::from_utf8(one.plaintext.to_vec()).unwrap(),
        Outcome::ReEncrypt(one) => format!("from {} to {}", one.source_version, one.version),
        Outcome::Error(error) => item_told(&error),
    }
}

#[test]
fn every_item_is_answered_by_its_id_and_the_stream_goes_on() {
    simulate(async {
        let test_node = TestNode::found().await;
        let ciphertext = test_node.encrypt("a", b"in confidence").await.ciphertext;
        test_node.rotate("a").await;
        let from = test_node.node.next_audit_record();
        let mut line = Line::open(&test_node, &test_node.app).await.unwrap();
        line.send(7, Ask::Encrypt(encrypt("a", b"x"))).await;
        line.send(3, Ask::Decrypt(decrypt("a", &ciphertext))).await;
        line.send(3, Ask::ReEncrypt(re_encrypt("a", &ciphertext, "b"))).await;
        line.send(0, Ask::Encrypt(encrypt("secret", b"x"))).await;
        line.send(u64::MAX, Ask::Decrypt(decrypt("b", &ciphertext))).await;
        line.send(1, Ask::Encrypt(encrypt("NO NAME", b"x"))).await;
        line.send(2, Ask::Encrypt(encrypt("absent", b"x"))).await;
        let mut heard = Vec::new();
        for _ in 0..7 {
            heard.push(line.hear().await);
        }
        heard.sort_unstable();
        assert_eq!(
            heard,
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
        assert_eq!(line.ask(8, Ask::Encrypt(encrypt("a", b"y"))).await, "8 encrypted with 2");
        let mut pages = test_node.pages(from);
        assert_eq!((pages.remove(0), pages.pop().unwrap()), ("1 Pipeline of 0 ok".into(), "1 Encrypt of 1 ok".into()));
        pages.sort_unstable();
        assert_eq!(
            pages,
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
fn items_that_are_alike_share_a_page_and_others_do_not() {
    simulate(async {
        let test_node = TestNode::found().await;
        let Line { asks, answers } = Line::open(&test_node, &test_node.app).await.unwrap();
        let from = test_node.node.next_audit_record();
        for (id, name) in ["a", "b", "a", "absent", "a", "secret", "b", "absent"].into_iter().enumerate() {
            let req = Some(Ask::Encrypt(encrypt(name, b"x")));
            asks.send(v1::PipelineRequest { id: id as u64, ask: req }).await.unwrap();
        }
        drop(asks);
        assert_eq!(answers.count().await, 8);
        let pages = test_node.node.audit_records_from(from);
        let keys: BTreeSet<_> =
            pages.iter().map(|page| (page.resource.map(|tag| tag.tag), page.outcome.to_string())).collect();
        assert_eq!((pages.len(), keys.len()), (4, 4), "one record per key, since each key has one outcome here");
        let mut told = test_node.pages(from);
        told.sort_unstable();
        let all = ["1 Encrypt of 1 denied", "2 Encrypt of 1 not_found", "2 Encrypt of 1 ok", "3 Encrypt of 1 ok"];
        assert_eq!(told, all);
    });
}

#[test]
fn what_was_received_before_the_half_close_is_answered() {
    simulate(async {
        let test_node = TestNode::found().await;
        let Line { asks, answers } = Line::open(&test_node, &test_node.app).await.unwrap();
        let sending = runtime::spawn(async move {
            for id in 0..1_000 {
                let req = Some(Ask::Encrypt(encrypt("a", b"x")));
                asks.send(v1::PipelineRequest { id, ask: req }).await.unwrap();
            }
        });
        let mut ids: Vec<u64> = answers.map(|answer| answer.unwrap().id).collect().await;
        ids.sort_unstable();
        assert_eq!(ids, (0..1_000).collect::<Vec<_>>());
        sending.await.unwrap();
    });
}

#[test]
fn a_change_that_was_acknowledged_counts_for_the_next_item() {
    simulate(async {
        let test_node = TestNode::found().await;
        let mut line = Line::open(&test_node, &test_node.app).await.unwrap();
        let item = || Ask::Encrypt(encrypt("a", b"x"));
        assert_eq!(line.ask(1, item()).await, "1 encrypted with 1");
        test_node.disable("a").await;
        assert_eq!(line.ask(2, item()).await, "2 FailedPrecondition: disabled");
        assert_eq!(line.ask(3, Ask::Encrypt(encrypt("b", b"x"))).await, "3 encrypted with 1");
        test_node.enable("a").await;
        test_node.rotate("a").await;
        assert_eq!(line.ask(4, item()).await, "4 encrypted with 2");
        test_node.seal().await;
        assert_eq!(line.ask(5, item()).await, "5 Unavailable: sealed", "the stream holds no keys open");
    });
}

#[test]
fn the_denial_of_a_certificate_ends_the_stream() {
    simulate(async {
        let test_node = TestNode::found().await;
        let mut line = Line::open(&test_node, &test_node.app).await.unwrap();
        let item = || Ask::Encrypt(encrypt("a", b"x"));
        assert_eq!(line.ask(1, item()).await, "1 encrypted with 1");
        test_node.deny(&test_node.app).await;
        line.send(2, item()).await;
        line.send(3, item()).await;
        let mut heard = [line.hear().await, line.hear().await];
        heard.sort_unstable();
        assert_eq!(heard, ["2 PermissionDenied: denied", "3 PermissionDenied: denied"]);
        let denied = "PermissionDenied: denied: your rights do not allow this, or your certificate is denied";
        assert_eq!(line.hear().await, denied);
        let again = told(&Line::open(&test_node, &test_node.app).await.err().unwrap());
        let denied = "PermissionDenied: denied: an administrator has denied the certificate of spiffe://test/claviger/service/app";
        assert!(again.starts_with(denied), "{again}");
    });
}

#[test]
fn a_frame_that_is_no_item_ends_the_stream_after_what_came_before() {
    simulate(async {
        let test_node = TestNode::found().await;
        let mut line = Line::open(&test_node, &test_node.app).await.unwrap();
        line.send(1, Ask::Encrypt(encrypt("a", b"x"))).await;
        line.asks.send(v1::PipelineRequest { id: 2, ask: None }).await.unwrap();
        line.send(3, Ask::Encrypt(encrypt("a", b"x"))).await;
        assert_eq!(line.hear().await, "1 encrypted with 1");
        let wanted = "InvalidArgument: refused: bad request; wanted encrypt, decrypt or re_encrypt in every frame";
        assert_eq!(line.hear().await, wanted);
    });
}

#[test]
fn a_node_that_stops_answers_what_it_has_and_ends_the_stream() {
    simulate(async {
        let test_node = TestNode::found().await;
        let mut line = Line::open(&test_node, &test_node.app).await.unwrap();
        assert_eq!(line.ask(1, Ask::Encrypt(encrypt("a", b"x"))).await, "1 encrypted with 1");
        test_node.node.end_streams();
        line.send(2, Ask::Encrypt(encrypt("a", b"x"))).await;
        assert_eq!(line.hear().await, "Unavailable: unavailable: the node is stopping; ask another");
    });
}

#[test]
fn who_may_use_no_key_opens_no_stream() {
    simulate(async {
        let test_node = TestNode::found().await;
        let from = test_node.node.next_audit_record();
        assert!(Line::open(&test_node, &test_node.admin).await.is_err());
        assert_eq!(test_node.pages(from), ["1 Pipeline of 0 denied"]);
    });
}

/// Opens a stream of the service, without gRPC, with endless items of `bytes` bytes. Also returns how many items were
/// taken.
async fn endless(
    test_node: &TestNode,
    bytes: usize,
    allow_stale_ms: u32,
) -> (impl Stream<Item = Result<PipelineAnswer, Error>> + Unpin + use<>, Arc<AtomicUsize>) {
    let service = test_node.node.service();
    let ctx = service.ctx(Some(&test_node.app.der), Operation::Pipeline);
    let opened = service.open_pipeline(ctx.known().unwrap(), ()).await;
    let opened = ctx.close(opened).await.into_inner().unwrap();
    let taken = Arc::new(AtomicUsize::new(0));
    let count = taken.clone();
    let items = stream::repeat_with(move || {
        let name = key("a").parse().unwrap();
        let plaintext = SecretBytes::take(vec![0; bytes]);
        let req = EncryptRequest {
            name,
            plaintext,
            context: Context::empty(),
            read: ReadOptions { min_revision: 0, allow_stale_ms },
        };
        let id = count.fetch_add(1, Ordering::Relaxed) as u64;
        Ok(PipelineItem { id, req: PipelineRequest::Encrypt(Ok(req)) })
    });
    (service.pipeline(opened, items), taken)
}

#[test]
fn no_more_is_taken_than_the_bounds_allow() {
    simulate(async {
        let test_node = TestNode::found().await;
        for (bytes, room) in [(0, PIPELINE_ITEMS_MAX), (65_536, 64)] {
            let (mut answers, taken) = endless(&test_node, bytes, 0).await;
            assert!(futures_util::poll!(answers.next()).is_pending(), "they wait for the barrier");
            assert_eq!(taken.load(Ordering::Relaxed), room);
            for answered in 1..=100 {
                let answer = answers.next().await.unwrap().unwrap();
                assert!(answer.outcome.into_inner().is_ok());
                assert!(taken.load(Ordering::Relaxed) <= room + answered);
            }
        }
    });
}

#[test]
fn streams_of_one_caller_share_room_and_each_that_is_read_goes_on() {
    simulate(async {
        let test_node = TestNode::found().await;
        let mut unread = Vec::new();
        for _ in 0..9 {
            let (mut answers, taken) = endless(&test_node, 65_536, 0).await;
            assert!(futures_util::poll!(answers.next()).is_pending());
            unread.push((answers, taken.load(Ordering::Relaxed)));
        }
        let items: Vec<usize> = unread.iter().map(|(_, taken)| *taken).collect();
        assert_eq!(items, [64, 64, 64, 64, 64, 64, 64, 57, 1], "32 MiB in all, and one more");
        let (mut answers, taken) = endless(&test_node, 65_536, 0).await;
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
    simulate(async {
        let test_node = TestNode::found().await;
        let mut resting = Line::open(&test_node, &test_node.app).await.unwrap();
        let item = || Ask::Encrypt(encrypt("a", b"x"));
        assert_eq!(resting.ask(1, item()).await, "1 encrypted with 1");
        let (mut answers, _) = endless(&test_node, 0, 0).await;
        let almost = Duration::from_millis(ANSWERS_UNREAD_MS_MAX - 1);
        for _ in 0..3 {
            assert!(answers.next().await.unwrap().is_ok());
            runtime::sleep(almost).await;
        }
        assert!(answers.next().await.unwrap().is_ok(), "it was read slowly, and in time");
        let from = test_node.node.next_audit_record();
        runtime::sleep(almost + Duration::from_millis(2)).await;
        assert!(!test_node.pages(from).is_empty(), "its items were dropped");
        let why = answers.next().await.unwrap().err().unwrap();
        let told = "there are too many unread answers on this stream: read them while you send, within 30 seconds";
        assert!(why.to_string().ends_with(told), "{why}");
        assert!(answers.next().await.is_none());
        assert_eq!(resting.ask(2, item()).await, "2 encrypted with 1", "a stream without items may stay idle");
    });
}

#[test]
fn answers_that_were_made_and_not_sent_count_as_unread_while_others_are_made() {
    simulate(async {
        let test_node = TestNode::found().await;
        let (mut answers, _) = endless(&test_node, 0, 0).await;
        assert!(answers.next().await.unwrap().is_ok());
        while let std::task::Poll::Ready(answer) = futures_util::poll!(answers.next()) {
            assert!(answer.unwrap().is_ok());
        }
        runtime::sleep(Duration::from_millis(ANSWERS_UNREAD_MS_MAX + 1)).await;
        assert!(answers.next().await.unwrap().is_err(), "its items were dropped");
    });
}

#[test]
fn what_grew_old_while_nobody_read_is_read_anew() {
    simulate(async {
        let test_node = TestNode::found().await;
        let (mut answers, _) = endless(&test_node, 0, 0).await;
        assert!(futures_util::poll!(answers.next()).is_pending());
        runtime::sleep(Duration::from_millis(1_900)).await;
        assert!(futures_util::poll!(answers.next()).is_ready(), "by the round that they waited for");
        runtime::sleep(Duration::from_millis(200)).await;
        assert!(futures_util::poll!(answers.next()).is_pending(), "that round is too old by now");
        assert!(answers.next().await.unwrap().unwrap().outcome.into_inner().is_ok());
        test_node.disable("a").await;
        // Items that were processed together with the last answer may still succeed. All later ones are refused.
        let mut refused = 0;
        for _ in 0..ITEMS_TOGETHER {
            let answer = answers.next().await.unwrap().unwrap().outcome.into_inner();
            let disabled = matches!(answer, Err(Error::InvalidRequest(InvalidRequest::Disabled)));
            assert!(disabled || (answer.is_ok() && refused == 0), "once refused, always refused");
            refused += usize::from(disabled);
        }
        assert!(refused > 0);
    });
}

#[test]
fn items_of_a_stream_that_is_gone_have_pages() {
    simulate(async {
        let test_node = TestNode::found().await;
        let (mut answers, _) = endless(&test_node, 0, 0).await;
        let from = test_node.node.next_audit_record();
        assert!(futures_util::poll!(answers.next()).is_pending());
        drop(answers);
        assert_eq!(test_node.pages(from), vec!["1 Encrypt of 1 deadline"; PIPELINE_ITEMS_MAX]);
        let (mut answers, _) = endless(&test_node, 0, 2_000).await;
        let from = test_node.node.next_audit_record();
        assert!(answers.next().await.unwrap().unwrap().outcome.into_inner().is_ok());
        drop(answers);
        let done = vec![format!("{ITEMS_TOGETHER} Encrypt of 1 ok")];
        let late = vec!["1 Encrypt of 1 deadline".to_owned(); PIPELINE_ITEMS_MAX - ITEMS_TOGETHER];
        assert_eq!(test_node.pages(from), [done, late].concat(), "unprocessed items are audited too");
    });
}
