//! Tests how soon a client with default settings leaves silent nodes, and that it sends no copies to healthy ones.

use claviger_client::{Client, Config, Files};
use claviger_fake_node::{FakeNode, HANGS, NAME, NO_ANSWER, TestPki, constant_script, start_open_fake_node};
use futures_util::future::join_all;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::Status;

const BOUND: Duration = Duration::from_secs(2);

fn client_with_default_settings(pki: &TestPki, addresses: &str) -> Client {
    let (cert, key) = pki.issue_valid_until("caller", &["spiffe://example.org/claviger/service/app"], 4000);
    Client::new(&Config::new(addresses.parse().unwrap(), Files { ca: pki.ca_path(), cert, key })).unwrap()
}

/// A client of both nodes that has a connection to `first`, and asks it first.
async fn client_preferring_first_node(pki: &TestPki, first: &FakeNode, second: &FakeNode) -> Client {
    let client = client_with_default_settings(pki, &format!("{},{}", first.address, second.address));
    client.each()[0].1.get_key(NAME).await.unwrap();
    client
}

/// Listeners that never answer, and their addresses as a list.
fn listen_silently(count: usize) -> (Vec<TcpListener>, String) {
    let listeners: Vec<_> = (0..count).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
    let addresses: Vec<SocketAddr> = listeners.iter().map(|one| one.local_addr().unwrap()).collect();
    (listeners, addresses.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(","))
}

/// A node that stops altogether for `pause` at each call of `rpc`.
fn start_node_that_pauses_on_rpc(pki: &TestPki, number: u64, rpc: &'static str, pause: Duration) -> FakeNode {
    let script = move |call: &claviger_fake_node::ReceivedCall, _| {
        if call.rpc == rpc {
            std::thread::sleep(pause);
        }
        Ok(1)
    };
    start_open_fake_node(pki, number, Arc::new(script))
}

#[tokio::test]
async fn a_new_client_reaches_the_far_region_past_five_silent_nodes() {
    let pki = TestPki::new();
    let ((_listeners, near), far) = (listen_silently(5), start_open_fake_node(&pki, 6, constant_script(|| Ok(7))));
    let addresses = format!("{near};{}", far.address);
    timeout(BOUND, client_with_default_settings(&pki, &addresses).get_key(NAME)).await.unwrap().unwrap();
    timeout(BOUND, client_with_default_settings(&pki, &addresses).seal_node()).await.unwrap().unwrap();
    assert_eq!(far.copy_of_received_calls().len(), 2);
}

#[tokio::test]
async fn a_change_goes_to_the_next_node_under_the_same_request_id() {
    let pki = TestPki::new();
    let (paused, open) = (
        start_node_that_pauses_on_rpc(&pki, 1, "RotateKey", 2 * BOUND),
        start_open_fake_node(&pki, 2, constant_script(|| Ok(2))),
    );
    let client = client_preferring_first_node(&pki, &paused, &open).await;
    for _ in 0..2 {
        timeout(BOUND, client.rotate_key(NAME)).await.unwrap().unwrap();
    }
    assert_eq!(paused.count_calls("RotateKey"), 1, "the client stays with the node that answered");
    assert_eq!(paused.copy_of_received_calls()[1].request_id, open.copy_of_received_calls()[0].request_id);
}

#[tokio::test]
async fn a_node_without_a_leader_is_asked_again_while_the_first_one_hangs() {
    let pki = TestPki::new();
    let paused = start_open_fake_node(&pki, 1, Arc::new(|_, nth| Ok(if nth == 0 { 1 } else { HANGS })));
    let electing = start_open_fake_node(
        &pki,
        2,
        Arc::new(|_, nth| if nth < 3 { Err(Status::unavailable("no leader")) } else { Ok(2) }),
    );
    let client = client_preferring_first_node(&pki, &paused, &electing).await;
    timeout(BOUND, client.encrypt(NAME, b"x".to_vec(), &[])).await.unwrap().unwrap();
    assert_eq!(paused.count_calls("Encrypt"), 1);
}

#[tokio::test]
async fn calls_leave_the_shared_stream_of_a_silent_node() {
    let pki = TestPki::new();
    let pauses = Arc::new(AtomicBool::new(false));
    let flag = pauses.clone();
    let script = move || {
        if flag.swap(false, Ordering::Relaxed) {
            std::thread::sleep(2 * BOUND);
        }
        Ok(1)
    };
    let (first, second) = (
        start_open_fake_node(&pki, 1, constant_script(script)),
        start_open_fake_node(&pki, 2, constant_script(|| Ok(1))),
    );
    let client = client_preferring_first_node(&pki, &first, &second).await;
    let many = || join_all((0..32).map(|_| client.encrypt(NAME, b"x".to_vec(), &[])));
    for _ in 0..10 {
        many().await;
    }
    assert_eq!(first.count_calls("Pipeline"), 1);
    pauses.store(true, Ordering::Relaxed);
    assert!(timeout(BOUND, many()).await.unwrap().iter().all(Result::is_ok));
}

#[tokio::test]
async fn a_slow_call_is_not_hedged_while_its_node_answers_others() {
    let pki = TestPki::new();
    let [busy, other] = [1, 2].map(|number| start_open_fake_node(&pki, number, constant_script(|| Ok(1))));
    let client = client_preferring_first_node(&pki, &busy, &other).await;
    let others = async {
        for _ in 0..50 {
            client.get_key(NAME).await.unwrap();
            sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        answer = client.encrypt(NAME, NO_ANSWER, &[]) => panic!("{answer:?}"),
        () = others => assert_eq!(other.count_calls("Encrypt"), 0),
    }
}

#[tokio::test]
async fn high_latency_is_learned_and_not_hedged() {
    let pki = TestPki::new();
    let [first, second] =
        [1, 2].map(|number| start_node_that_pauses_on_rpc(&pki, number, "GetKey", Duration::from_millis(450)));
    let client = client_preferring_first_node(&pki, &first, &second).await;
    for _ in 0..3 {
        client.get_key(NAME).await.unwrap();
    }
    assert_eq!(second.copy_of_received_calls(), []);
}

#[tokio::test]
async fn a_slow_near_node_does_not_lose_its_client_to_a_far_one() {
    let pki = TestPki::new();
    let (near, far) = (
        start_node_that_pauses_on_rpc(&pki, 1, "RotateKey", Duration::from_millis(450)),
        start_open_fake_node(&pki, 2, constant_script(|| Ok(1))),
    );
    let client = client_with_default_settings(&pki, &format!("{};{}", near.address, far.address));
    for (_, alone) in client.each() {
        alone.get_key(NAME).await.unwrap();
    }
    client.rotate_key(NAME).await.unwrap();
    assert_eq!(far.count_calls("RotateKey"), 0);
}

#[tokio::test]
async fn a_call_that_must_not_run_twice_at_once_waits_for_its_node() {
    let pki = TestPki::new();
    let (slow, other) = (
        start_node_that_pauses_on_rpc(&pki, 1, "SealAll", Duration::from_millis(800)),
        start_open_fake_node(&pki, 2, constant_script(|| Ok(1))),
    );
    client_preferring_first_node(&pki, &slow, &other).await.seal_all().await.unwrap();
    assert_eq!((slow.count_calls("SealAll"), other.count_calls("SealAll")), (1, 0));
}

#[tokio::test]
async fn a_series_of_calls_to_all_nodes_waits_once_for_the_lost_ones() {
    let pki = TestPki::new();
    let ((_listeners, lost), open) = (listen_silently(3), start_open_fake_node(&pki, 4, constant_script(|| Ok(7))));
    let client = client_with_default_settings(&pki, &format!("{lost},{}", open.address));
    let series = async {
        for _ in 0..5 {
            let answers = client.ask_each(BOUND, |node| async move { node.seal_status().await }).await;
            assert_eq!(
                answers.iter().map(|(_, answer)| answer.is_ok()).collect::<Vec<_>>(),
                [false, false, false, true]
            );
        }
    };
    timeout(2 * BOUND, series).await.unwrap();
}
