//! Kills all nodes at once, or the leader under load. Also checks exit statuses and gauges while no node is open.

use claviger_client::{Client, Error, Pipeline};
use claviger_harness::cluster::{ProcessCluster, SETTLED_WITHIN};
use claviger_harness::connection::error_code_and_reason;
use claviger_harness::fixture::{
    SharedCluster, TEST_KEY, VisibleState, block_on_test_with_timeout, check_all_open_nodes_decrypt, decrypt_as,
    encrypt_as_service,
};
use claviger_harness::load;
use claviger_harness::metrics::read_metric;
use claviger_harness::process::LOOK_EVERY;
use claviger_proto::v1::EncryptRequest;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Instant;
use tokio::task::JoinHandle;
use tonic::Code;

static CLUSTER: SharedCluster = SharedCluster::new("power");

/// Clients, and calls that each makes at once.
const CLIENTS: usize = 6;
const CALLERS: usize = 12;

async fn assert_refuses_as_sealed(cluster: &ProcessCluster, node: u64) {
    let connection = cluster.connect(node, &cluster.service).await.unwrap();
    let refused = error_code_and_reason(
        connection.crypto().encrypt(EncryptRequest { name: TEST_KEY.into(), ..Default::default() }).await,
    );
    assert_eq!(refused, Some((Code::Unavailable, "sealed".into())), "node {node}");
}

/// Exit status of `claviger operator status` at one node.
fn status_exit_code(cluster: &ProcessCluster, node: u64) -> i32 {
    cluster.cli_at_node_as(node, &cluster.operator).unwrap().run(&["operator", "status"]).unwrap().code
}

/// A gauge, as Prometheus reads it.
fn read_gauge(cluster: &ProcessCluster, node: u64, name: &str) -> f64 {
    read_metric(cluster, node, name).unwrap().unwrap_or_else(|| panic!("no {name} at node {node}"))
}

/// Pipeline streams opened so far, at all nodes together.
fn count_opened_pipeline_streams(cluster: &ProcessCluster) -> f64 {
    const OPENED: &str = "claviger_requests_total{operation=\"Pipeline\",outcome=\"ok\"}";
    cluster.nodes.iter().filter_map(|node| read_metric(cluster, node.id(), OPENED).unwrap()).sum()
}

/// Encrypts in a loop until `ended` is set. Every call must succeed.
fn spawn_encrypt_loop(client: &Client, ended: &Arc<AtomicBool>, done: &Arc<AtomicUsize>) -> JoinHandle<Vec<Vec<u8>>> {
    let (client, ended, done) = (client.clone(), ended.clone(), done.clone());
    tokio::spawn(async move {
        let mut ciphertexts = Vec::new();
        while !ended.load(Ordering::Acquire) {
            let answer = client.encrypt(TEST_KEY, b"before or after".to_vec(), &[]).await;
            ciphertexts.push(answer.expect("an answer within the deadline").ciphertext.to_vec());
            done.fetch_add(1, Ordering::AcqRel);
        }
        ciphertexts
    })
}

async fn wait_for_more_responses(done: &AtomicUsize, count: usize) {
    let (started, wanted) = (Instant::now(), done.load(Ordering::Acquire) + count);
    while done.load(Ordering::Acquire) < wanted {
        assert!(started.elapsed() < SETTLED_WITHIN, "no {count} more answers in time");
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Concurrent calls share a stream. If its node dies, another node answers the calls that were in flight.
#[test]
fn calls_on_a_shared_stream_survive_a_killed_leader() {
    CLUSTER.run_test_exclusively(async |cluster| {
        let ((leader, _), before) =
            (cluster.wait_for_leader(None).await.unwrap(), count_opened_pipeline_streams(cluster));
        // Each client picks its first node at random, and its stream goes to that node.
        let clients = [(); CLIENTS].map(|()| load::new_client(cluster, &cluster.service).unwrap());
        let (ended, done) = (Arc::default(), Arc::default());
        let callers = clients.iter().flat_map(|client| std::iter::repeat_n(client, CALLERS));
        let calling: Vec<_> = callers.map(|client| spawn_encrypt_loop(client, &ended, &done)).collect();
        wait_for_more_responses(&done, 500).await;
        assert!(count_opened_pipeline_streams(cluster) >= before + 3.0, "most clients have opened a stream");
        cluster.node_mut(leader).unwrap().kill().unwrap();
        wait_for_more_responses(&done, 500).await;
        ended.store(true, Ordering::Release);
        let mut ciphertexts = Vec::new();
        for one in calling {
            ciphertexts.extend(one.await.unwrap());
        }
        cluster.start_stopped_node(leader).await.unwrap();
        cluster.open_with_shares().await.unwrap();
        for one in ciphertexts.iter().step_by(ciphertexts.len() / 50) {
            let opened = decrypt_as(cluster, leader, &cluster.service, TEST_KEY, one).await.unwrap();
            assert_eq!(opened, b"before or after");
        }
        check_all_open_nodes_decrypt(cluster).await.unwrap();
    });
}

/// A stream that the caller opened itself ends with its node: each item gets a response, or the caller gets an error.
#[test]
fn pipeline_returns_an_error_when_its_node_is_killed() {
    CLUSTER.run_test_exclusively(async |cluster| {
        let (leader, _) = cluster.wait_for_leader(None).await.unwrap();
        let address = cluster.node(leader).unwrap().client_address().to_string();
        let client = load::new_client(cluster, &cluster.service).unwrap();
        let own = client.each().into_iter().find(|(endpoint, _)| endpoint.to_string() == address);
        let Pipeline { asks, mut answers } = own.unwrap().1.pipeline().await.unwrap();
        let sending = tokio::spawn(async move {
            let mut id = 0;
            while asks.encrypt(id, TEST_KEY, b"x".to_vec(), &[]).await.is_ok() {
                id += 1;
            }
            id
        });
        let mut answered = 0;
        let ended = loop {
            match answers.next().await {
                Ok(Some(answer)) => answer.outcome.map(|_| answered += 1).unwrap(),
                Ok(None) => panic!("the stream ended as if all was well"),
                Err(ended) => break ended,
            }
            if answered == 300 {
                cluster.node_mut(leader).unwrap().kill().unwrap();
            }
        };
        assert!(matches!(ended, Error::Unavailable { .. }), "{ended}");
        assert!(sending.await.unwrap() >= 300, "the sender gets the error too");

        let Pipeline { asks, mut answers } = client.pipeline().await.unwrap();
        asks.encrypt(1, TEST_KEY, b"x".to_vec(), &[]).await.unwrap();
        assert_eq!(answers.next().await.unwrap().unwrap().id, 1);
        cluster.start_stopped_node(leader).await.unwrap();
        cluster.open_with_shares().await.unwrap();
        check_all_open_nodes_decrypt(cluster).await.unwrap();
    });
}

#[test]
fn power_cut_loses_no_data_and_leaves_all_nodes_sealed() {
    CLUSTER.run_test_exclusively(async |cluster| {
        let before = VisibleState::read(cluster).await.unwrap();
        let sealed = encrypt_as_service(cluster, 2, TEST_KEY, b"before").await.unwrap();
        assert_eq!(read_gauge(cluster, 2, "claviger_seal_open"), 1.0);
        assert_eq!(status_exit_code(cluster, 2), 0);
        for node in &mut cluster.nodes {
            node.kill().unwrap();
        }
        assert_eq!(status_exit_code(cluster, 2), 1, "no node answers");

        cluster.start_nodes().await.unwrap();
        cluster.wait_for_leader(None).await.unwrap();
        for node in 1..=3 {
            assert_refuses_as_sealed(cluster, node).await;
            assert_eq!(status_exit_code(cluster, node), 2, "node {node}");
            assert_eq!(read_gauge(cluster, node, "claviger_seal_open"), 0.0, "node {node}");
        }

        cluster.open_with_shares().await.unwrap();
        assert_eq!(before, VisibleState::read(cluster).await.unwrap());
        assert_eq!(decrypt_as(cluster, 1, &cluster.service, TEST_KEY, &sealed).await.unwrap(), b"before");
        check_all_open_nodes_decrypt(cluster).await.unwrap();
    });
}

#[test]
fn killed_leader_is_replaced_without_waiting_for_the_election_timeout() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(3, "exit").await.unwrap();
        let (first, _) = cluster.wait_for_leader(None).await.unwrap();
        for id in (1..=3).filter(|id| *id != first) {
            let node = cluster.node_mut(id).unwrap();
            node.kill().unwrap();
            // Far longer than `wait_for_leader` waits.
            node.environment.push(("CLAVIGERD_RAFT_ELECTION_MIN_MS".into(), "60000".into()));
            node.environment.push(("CLAVIGERD_RAFT_ELECTION_MAX_MS".into(), "120000".into()));
            cluster.start_stopped_node(id).await.unwrap();
            cluster.open_with_shares().await.unwrap();
        }
        let (leader, _) = cluster.wait_for_leader(None).await.unwrap();
        cluster.node_mut(leader).unwrap().kill().unwrap();
        cluster.wait_for_leader(Some(leader)).await.unwrap();
    });
}
