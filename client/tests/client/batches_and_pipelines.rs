//! Many messages: in a batch, on a stream that the caller has opened, and in calls that share a stream by themselves.

use claviger_client::{Client, Each, Error, Pipeline, PipelineDone, Why, v1};
use claviger_fake_node::{
    ANSWERED_ONLY_AS_CALL, BREAKS_STREAM, FakeNode, NAME, NEVER_READ, NO_ANSWER, Script, TestPki, constant_script,
    new_client_with_deadline, start_open_fake_node,
};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::Status;

/// Calls at once, so many that they share a stream; and most rounds of them until that is open, which happens in the
/// background.
const CALLS: usize = 40;
const ROUNDS_MAX: usize = 100;

fn encrypt_request(plaintext: &'static [u8]) -> v1::EncryptRequest {
    v1::EncryptRequest { name: NAME.into(), plaintext: plaintext.into(), ..Default::default() }
}

fn describe_results<T>(each: Each<T>, good: impl Fn(T) -> String) -> Vec<String> {
    each.into_iter().map(|answer| answer.map_or_else(|e| e.to_string(), &good)).collect()
}

fn to_text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// A node, and a client of it.
fn start_node_and_client(script: Script, deadline_ms: u64) -> (FakeNode, Client) {
    let pki = TestPki::new();
    let node = start_open_fake_node(&pki, 1, script);
    let client = new_client_with_deadline(&pki, &[node.address.to_string()], deadline_ms);
    (node, client)
}

fn script_for_opening_pipeline(streams: impl Fn() -> Result<u64, Status> + Send + Sync + 'static) -> Script {
    Arc::new(move |call, _| if call.rpc == "Pipeline" { streams() } else { Ok(7) })
}

/// Starts all calls before any is answered. Returns their results in the same order.
async fn encrypt_concurrently(client: &Client, plaintexts: Vec<Vec<u8>>) -> Vec<Result<v1::EncryptResponse, Error>> {
    let call = |plaintext: Vec<u8>| {
        let client = client.clone();
        tokio::spawn(async move { client.encrypt(NAME, plaintext, &[]).await })
    };
    let calls: Vec<_> = plaintexts.into_iter().map(call).collect();
    let mut results = Vec::new();
    for call in calls {
        results.push(call.await.unwrap());
    }
    results
}

fn numbered_plaintexts(count: usize) -> Vec<Vec<u8>> {
    (0..count).map(|n| format!("message {n}").into_bytes()).collect()
}

/// Checks that every answer belongs to its own message.
async fn assert_concurrent_encrypts_succeed(client: &Client, count: usize) {
    for (n, answer) in encrypt_concurrently(client, numbered_plaintexts(count)).await.into_iter().enumerate() {
        assert_eq!(to_text(&answer.unwrap().ciphertext[128..]), format!("message {n}"));
    }
}

/// Repeats calls until some of them go on a stream.
async fn call_until_stream_is_shared(client: &Client, node: &FakeNode) {
    for _ in 0..ROUNDS_MAX {
        assert_concurrent_encrypts_succeed(client, CALLS).await;
        if node.count_calls("Item") > 0 {
            return;
        }
    }
    panic!("no call went on a stream");
}

#[tokio::test]
async fn one_bad_item_of_a_batch_fails_alone() {
    let (node, client) = start_node_and_client(constant_script(|| Ok(7)), 5_000);
    let each =
        client.encrypt_batch(vec![encrypt_request(b"x"), encrypt_request(b""), encrypt_request(b"y")]).await.unwrap();
    let sealed: Vec<_> =
        each.iter().map(|one| one.as_ref().map(|one| one.ciphertext.clone()).unwrap_or_default()).collect();
    assert_eq!(
        describe_results(each, |one| to_text(&one.ciphertext[128..])),
        ["x", "refused: the key is disabled", "y"]
    );
    let decrypt_request = |ciphertext| v1::DecryptRequest { name: NAME.into(), ciphertext, ..Default::default() };
    let each = client.decrypt_batch(sealed.into_iter().map(decrypt_request).collect()).await.unwrap();
    assert_eq!(
        describe_results(each, |one| to_text(&one.plaintext)),
        ["x", "refused: the ciphertext does not open", "y"]
    );
    let each = client.re_encrypt_batch(vec![v1::ReEncryptRequest::default()]).await.unwrap();
    assert_eq!(
        describe_results(each, |_| String::new()),
        ["a node failed: this release of the client cannot read the node's answer"]
    );
    let one_short = client.encrypt_batch(vec![encrypt_request(b"x"), encrypt_request(NO_ANSWER)]).await;
    assert!(matches!(one_short, Err(Error::Broken { .. })), "{one_short:?}");
    let seen: Vec<_> = node.copy_of_received_calls().into_iter().map(|call| (call.rpc, call.min_revision)).collect();
    let wanted = [("BatchEncrypt", 0), ("BatchDecrypt", 7), ("BatchReEncrypt", 7), ("BatchEncrypt", 7)];
    assert_eq!(seen, wanted, "no later call may see less");
}

#[tokio::test]
async fn batch_fails_over_from_sealed_node_but_refusal_is_not_retried() {
    let pki = TestPki::new();
    let nodes = [
        start_open_fake_node(&pki, 1, constant_script(|| Err(Status::unavailable("sealed")))),
        start_open_fake_node(&pki, 2, constant_script(|| Ok(7))),
    ];
    let both = new_client_with_deadline(&pki, &nodes.each_ref().map(|node| node.address.to_string()), 5_000);
    assert_eq!(both.encrypt_batch(vec![encrypt_request(b"x")]).await.unwrap().len(), 1);
    let too_many =
        start_open_fake_node(&pki, 3, constant_script(|| Err(Status::invalid_argument("refused: items: 100 at most"))));
    let client = new_client_with_deadline(&pki, &[too_many.address.to_string()], 5_000);
    let refused = client.encrypt_batch(vec![encrypt_request(b"x")]).await.unwrap_err();
    assert_eq!(
        (refused.to_string(), too_many.copy_of_received_calls().len()),
        ("refused: items: 100 at most".into(), 1)
    );
}

#[tokio::test]
async fn items_of_a_stream_are_answered_one_by_one() {
    let (_node, client) = start_node_and_client(constant_script(|| Ok(7)), 5_000);
    let Pipeline { asks, mut answers } = client.pipeline().await.unwrap();
    asks.encrypt(5, NAME, b"x".to_vec(), &[]).await.unwrap();
    asks.encrypt(4, NAME, b"".to_vec(), &[]).await.unwrap();
    let first = answers.next().await.unwrap().unwrap();
    assert!(matches!((first.id, first.outcome), (5, Ok(PipelineDone::Encrypted(one))) if one.revision == 7));
    let second = answers.next().await.unwrap().unwrap();
    assert_eq!((second.id, second.outcome.unwrap_err().to_string()), (4, "refused: the key is disabled".into()));
    drop(asks);
    assert!(answers.next().await.unwrap().is_none());
    assert_eq!(client.revision(), 7);
}

#[tokio::test]
async fn broken_pipeline_reports_error_to_both_halves() {
    let (_node, client) = start_node_and_client(constant_script(|| Ok(7)), 5_000);
    let Pipeline { asks, mut answers } = client.pipeline().await.unwrap();
    for (id, plaintext) in [&b"x"[..], NO_ANSWER, BREAKS_STREAM].into_iter().enumerate() {
        asks.encrypt(id as u64, NAME, plaintext.to_vec(), &[]).await.unwrap();
    }
    assert_eq!(answers.next().await.unwrap().unwrap().id, 0);
    let ended = answers.next().await.unwrap_err();
    assert!(
        matches!(&ended, Error::Unavailable { why: Why::Other, message, .. } if message == "the node stops"),
        "{ended:?}"
    );
    let hears = async {
        loop {
            // The sending half notices it a moment later.
            match asks.encrypt(9, NAME, b"x".to_vec(), &[]).await {
                Ok(()) => tokio::task::yield_now().await,
                Err(refused) => return refused,
            }
        }
    };
    let refused = tokio::time::timeout(Duration::from_secs(5), hears).await.expect("the sending half hears of it");
    assert!(refused.to_string().contains("the stream has ended"), "{refused}");
}

#[tokio::test]
async fn unread_pipeline_applies_backpressure() {
    let (_node, client) = start_node_and_client(script_for_opening_pipeline(|| Ok(NEVER_READ)), 5_000);
    let Pipeline { asks, answers } = client.pipeline().await.unwrap();
    let mut sent = 0;
    let send = |id| asks.encrypt(id, NAME, vec![0; 60_000], &[]);
    while let Ok(sending) = tokio::time::timeout(Duration::from_millis(500), send(sent)).await {
        sending.unwrap();
        sent += 1;
        assert!(sent < 200, "nothing holds the sender back");
    }
    assert!(sent >= 60, "{sent} items of 60,000 bytes were taken");
    drop(answers);
}

#[tokio::test]
async fn many_calls_share_a_stream_and_few_do_not() {
    let (node, client) = start_node_and_client(constant_script(|| Ok(7)), 5_000);
    for _ in 0..20 {
        assert_concurrent_encrypts_succeed(&client, 1).await;
    }
    assert_concurrent_encrypts_succeed(&client, 7).await;
    assert_eq!(node.count_calls("Pipeline"), 0);
    call_until_stream_is_shared(&client, &node).await;
    let before = node.count_calls("Encrypt");
    assert_concurrent_encrypts_succeed(&client, 1_000).await;
    let alone = node.count_calls("Encrypt") - before;
    assert!(alone < 20, "{alone} of 1000 calls went alone");
    assert_eq!((node.count_calls("Pipeline"), client.revision()), (1, 7));
}

#[tokio::test]
async fn shared_stream_retries_unavailable_items_but_not_refused_ones() {
    let calls: Script = Arc::new(|call, _| match call.rpc {
        "Item" if call.min_revision == 7 => Err(Status::unavailable("unavailable: sealed")),
        _ => Ok(7),
    });
    let (node, client) = start_node_and_client(calls, 5_000);
    call_until_stream_is_shared(&client, &node).await; // its items are refused as unavailable, so calls go alone
    let empty = encrypt_concurrently(&client, vec![Vec::new(); CALLS]).await;
    assert!(empty.iter().all(Result::is_ok), "a call of its own takes what is empty");

    let (node, client) = start_node_and_client(constant_script(|| Ok(7)), 5_000);
    call_until_stream_is_shared(&client, &node).await;
    let before = node.count_calls("Encrypt");
    let empty = encrypt_concurrently(&client, vec![Vec::new(); CALLS]).await;
    let refused = empty.iter().filter(|one| one.is_err()).count();
    assert!(refused > 0 && refused + node.count_calls("Encrypt") - before == CALLS, "{refused} refused");
}

#[tokio::test]
async fn pipeline_is_tried_only_once_on_a_node_that_lacks_it() {
    let (node, client) = start_node_and_client(script_for_opening_pipeline(|| Err(Status::unimplemented(""))), 5_000);
    for _ in 0..10 {
        assert_concurrent_encrypts_succeed(&client, CALLS).await;
    }
    assert_eq!((node.count_calls("Pipeline"), node.count_calls("Encrypt")), (1, 10 * CALLS));
}

#[tokio::test]
async fn calls_on_a_broken_stream_fall_back_to_unary() {
    let (node, client) = start_node_and_client(constant_script(|| Ok(7)), 5_000);
    call_until_stream_is_shared(&client, &node).await;
    let mut plaintexts = vec![ANSWERED_ONLY_AS_CALL.to_vec(); CALLS];
    plaintexts.push(BREAKS_STREAM.to_vec());
    plaintexts.extend(numbered_plaintexts(CALLS));
    let began = Instant::now();
    assert!(encrypt_concurrently(&client, plaintexts).await.iter().all(Result::is_ok));
    assert!(began.elapsed() < Duration::from_secs(1), "nobody waited for a stream that had ended");
}

#[tokio::test]
async fn unanswered_call_times_out_without_blocking_others() {
    let (node, client) = start_node_and_client(constant_script(|| Ok(7)), 1_500);
    call_until_stream_is_shared(&client, &node).await;
    let mut plaintexts = numbered_plaintexts(CALLS);
    plaintexts.push(NO_ANSWER.to_vec());
    let began = Instant::now();
    let mut results = encrypt_concurrently(&client, plaintexts).await;
    let late = results.pop().unwrap().unwrap_err();
    assert!(matches!(late, Error::Unavailable { why: Why::Deadline, .. }), "{late:?}");
    assert!((1_400..3_000).contains(&began.elapsed().as_millis()), "{:?}", began.elapsed());
    assert!(results.iter().all(Result::is_ok));
}

#[tokio::test]
async fn calls_on_an_unread_stream_fall_back_to_unary() {
    let (node, client) = start_node_and_client(script_for_opening_pipeline(|| Ok(NEVER_READ)), 3_000);
    let began = Instant::now();
    while node.count_calls("Pipeline") == 0 {
        assert!(began.elapsed() < Duration::from_secs(3), "no stream is opened");
        assert_concurrent_encrypts_succeed(&client, CALLS).await;
    }
    assert_concurrent_encrypts_succeed(&client, 600).await;
    assert!(began.elapsed() < Duration::from_millis(2_900), "{:?}", began.elapsed());
    assert_eq!(node.count_calls("Item"), 0);
}
