//! One caller's load must neither starve other callers nor exhaust the node's memory.

use claviger_harness::cluster::{ProcessCluster, SETTLED_WITHIN};
use claviger_harness::fixture::{TEST_KEY, block_on_test_with_timeout, ensure_key};
use claviger_harness::flood::{CallFlood, ReadMode};
use claviger_harness::memory::resident_bytes;
use claviger_harness::metrics::read_metric;
use claviger_harness::pki::{TestCredentials, path};
use claviger_harness::process::LOOK_EVERY;
use claviger_proto::v1::{
    Algorithm, CreateKeyRequest, EncryptRequest, GetClusterStatusRequest, GetKeyRequest, ListKeysRequest,
    PipelineRequest, TailAuditRequest, pipeline_request::Ask, pipeline_response::Outcome,
};
use futures_util::{StreamExt, future::try_join_all, stream};
use prost::Message;
use rustix::process::{Pid, Signal, kill_process};
use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;
use tonic::Code;

/// `cargo test` would run these floods at the same time, and each would measure the others.
static TURN: Mutex<()> = Mutex::const_new(());

const LIST: &str = "/claviger.v1.Keys/ListKeys";
const STATUS: &str = "/claviger.v1.Cluster/GetClusterStatus";
const TAIL: &str = "/claviger.v1.Audit/TailAudit";
/// Audit records that a node keeps in memory, and sends at once.
const RECORDS: u32 = 1_000;
/// Much longer than another caller waits during two thousand encryptions, on two processors.
const WAIT_MAX: Duration = Duration::from_millis(700);
/// One full page of a key list.
const KEYS: usize = 256;
/// Calls per connection: slightly below the node's limit.
const CALLS: usize = 1_000;

/// The node buffers at least this many list responses (32 MiB) for a caller that reads none.
const BUFFERED_RESPONSES_MIN: usize = 64;

/// A node with so many keys that their list is about 250 KiB long.
async fn start_node_with_full_page_of_keys(purpose: &str) -> ProcessCluster {
    let cluster = ProcessCluster::start_open(1, purpose).await.unwrap();
    ensure_key(&cluster, TEST_KEY).await.unwrap();
    let connection = cluster.connect(1, &cluster.administrator).await.unwrap();
    let long = "x".repeat(60);
    let labels = (0..7).map(|n| (format!("{long}{n}"), long.clone()));
    let labels: std::collections::HashMap<_, _> = labels.collect();
    let keys = (1..KEYS).map(|n| {
        let (name, mut keys) = (format!("tenants/default/keys/k{n}"), connection.keys());
        let request = CreateKeyRequest { name, labels: labels.clone().into_iter().collect(), ..Default::default() };
        async move { keys.create_key(request).await }
    });
    try_join_all(keys).await.unwrap();
    cluster
}

/// Sends `CALLS` list requests at once.
async fn flood_with_list_calls(cluster: &ProcessCluster, who: &TestCredentials, read_mode: ReadMode) -> CallFlood {
    flood_with_call(cluster, who, (LIST, &list_request()), read_mode).await
}

fn list_request() -> ListKeysRequest {
    ListKeysRequest { parent: "tenants/default".into(), page_size: 256, ..Default::default() }
}

/// Sends the same call `CALLS` times at once.
async fn flood_with_call(
    cluster: &ProcessCluster,
    who: &TestCredentials,
    call: (&str, &impl Message),
    read_mode: ReadMode,
) -> CallFlood {
    let to = (cluster.node(1).unwrap().client_address(), &*cluster.callers.cert_path(), who);
    CallFlood::connect_and_send_calls(to, call, CALLS, read_mode).await.unwrap()
}

fn requests_in_flight(cluster: &ProcessCluster) -> usize {
    let name = "claviger_requests_in_flight{listener=\"clients\"}";
    read_metric(cluster, 1, name).unwrap().expect("it is counted") as usize
}

/// Latencies of another caller's sequential `GetKey` calls while `call` is sent two thousand times.
async fn measure_other_caller_during_flood(cluster: &ProcessCluster, call: (&str, &impl Message)) -> Vec<Duration> {
    let other = cluster.connect(1, &cluster.service).await.unwrap();
    let mut reading = Vec::new();
    for _ in 0..2 {
        let mut calls = flood_with_call(cluster, &cluster.auditor, call, ReadMode::All).await;
        reading.push(tokio::spawn(async move {
            for _ in 0..CALLS {
                calls.wait_for_next_response_end().await.unwrap().expect("the connection stays");
            }
        }));
    }
    let mut waits = Vec::new();
    while !reading.iter().all(JoinHandle::is_finished) {
        let sent_at = Instant::now();
        other.keys().get_key(GetKeyRequest { name: TEST_KEY.into(), ..Default::default() }).await.unwrap();
        waits.push(sent_at.elapsed());
    }
    try_join_all(reading).await.unwrap();
    waits
}

#[test]
fn two_thousand_lists_of_one_caller_do_not_keep_others_waiting() {
    let _turn = TURN.blocking_lock();
    block_on_test_with_timeout(async {
        let cluster = start_node_with_full_page_of_keys("lists").await;
        let waits = measure_other_caller_during_flood(&cluster, (LIST, &list_request())).await;
        assert!(waits.len() >= 50, "{} calls of another were answered while {} lists were", waits.len(), 2 * CALLS);
    });
}

#[test]
fn two_thousand_status_or_audit_tail_calls_do_not_keep_others_waiting() {
    let _turn = TURN.blocking_lock();
    block_on_test_with_timeout(async {
        let cluster = ProcessCluster::start_open(3, "looks").await.unwrap();
        ensure_key(&cluster, TEST_KEY).await.unwrap();
        let connection = cluster.connect(1, &cluster.service).await.unwrap();
        // Each of these calls writes its own audit record.
        for n in 0..RECORDS {
            let name = format!("tenants/default/keys/none{n}");
            connection.keys().get_key(GetKeyRequest { name, ..Default::default() }).await.unwrap_err();
        }
        let longest = measure_other_caller_during_flood(&cluster, (STATUS, &GetClusterStatusRequest {}))
            .await
            .into_iter()
            .max()
            .unwrap();
        assert!(longest < WAIT_MAX, "another waited {longest:?} while statuses were made");
        // None of these calls may be refused. Some were, before callers took turns.
        let tail = TailAuditRequest { last: RECORDS, ..Default::default() };
        let waits = measure_other_caller_during_flood(&cluster, (TAIL, &tail)).await;
        assert!(waits.len() >= 20, "{} calls of another were answered while {} tails were", waits.len(), 2 * CALLS);
    });
}

#[test]
fn rsa_key_of_another_tenant_overtakes_forty_that_wait() {
    let _turn = TURN.blocking_lock();
    block_on_test_with_timeout(async {
        let cluster = ProcessCluster::start_open(1, "rsa-turns").await.unwrap();
        let connection = cluster.connect(1, &cluster.administrator).await.unwrap();
        let create = |name: String| {
            let mut keys = connection.keys();
            let request =
                CreateKeyRequest { name, algorithm: Algorithm::RsaSignPss3072Sha256.into(), ..Default::default() };
            async move { keys.create_key(request).await }
        };

        let mut flood: JoinSet<_> = (0..40).map(|number| create(format!("tenants/default/keys/k{number}"))).collect();
        flood.join_next().await.unwrap().unwrap().unwrap();
        create("tenants/other/keys/k".into()).await.unwrap();

        while flood.try_join_next().is_some() {}
        assert!(flood.len() >= 25, "only {} keys still wait", flood.len());
    });
}

/// One caller stops reading, while another reads a decrypted file slowly the whole time.
#[test]
fn node_bounds_unread_responses_and_closes_their_connection() {
    let _turn = TURN.blocking_lock();
    block_on_test_with_timeout(async {
        let cluster = start_node_with_full_page_of_keys("unread").await;
        let pid = cluster.node(1).unwrap().pid().unwrap();
        // Warm up, so that one-time allocations such as buffers and thread heaps are not counted.
        let mut first = flood_with_list_calls(&cluster, &cluster.auditor, ReadMode::All).await;
        for _ in 0..CALLS {
            first.wait_for_next_response_end().await.unwrap().expect("the connection stays");
        }
        drop(first);
        let before = resident_bytes(pid).unwrap();

        let plaintext: Vec<u8> = (0..24 << 20_u32).map(|n: u32| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
        let (file, sealed) = (cluster.folder.join("file"), cluster.folder.join("file.clav"));
        std::fs::write(&file, &plaintext).unwrap();
        let tool = cluster.cli_as(&cluster.service);
        tool.must(&["encrypt", "--key", TEST_KEY, path(&file), "-o", path(&sealed)]).unwrap();
        let mut opening = tool.spawn_piped(&["decrypt", "--key", TEST_KEY, path(&sealed)]).unwrap();
        let mut from = opening.stdout.take().unwrap();
        let unread = Arc::new(());
        let still = Arc::downgrade(&unread);
        let slowly = thread::spawn(move || {
            let (mut opened, mut piece) = (Vec::new(), vec![0; 64 << 10]);
            loop {
                match from.read(&mut piece).unwrap() {
                    0 => return opened,
                    count => opened.extend_from_slice(&piece[..count]),
                }
                if still.strong_count() > 0 {
                    thread::sleep(Duration::from_millis(250));
                }
            }
        });

        let mut calls = flood_with_list_calls(&cluster, &cluster.auditor, ReadMode::Stalled).await;
        let (begun, mut most) = (Instant::now(), 0);
        let ended = async { while calls.wait_for_next_response_end().await.unwrap().is_some() {} };
        let watching = async {
            loop {
                most = most.max(resident_bytes(pid).unwrap());
                tokio::time::sleep(LOOK_EVERY).await;
            }
        };
        let counted = async {
            while requests_in_flight(&cluster) < BUFFERED_RESPONSES_MIN {
                assert!(begun.elapsed() < SETTLED_WITHIN, "{} calls are counted", requests_in_flight(&cluster));
                tokio::time::sleep(LOOK_EVERY).await;
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = ended => {}
            () = watching => {}
            () = counted => {}
            () = tokio::time::sleep(Duration::from_secs(120)) => panic!("the node never drops unread responses"),
        }
        let more = most.saturating_sub(before) >> 20;
        // All answers together have 250 MiB. The peak also holds those that wait for their audit record, which varies.
        assert!(more < 200, "{more} MiB were held for a caller that does not read");
        drop(unread);
        assert!(slowly.join().unwrap() == plaintext, "a slow reader gets all of the plaintext");
        assert!(opening.wait().unwrap().success());
        while requests_in_flight(&cluster) > 0 {
            assert!(
                begun.elapsed() < Duration::from_secs(300),
                "{} calls are counted still",
                requests_in_flight(&cluster)
            );
            tokio::time::sleep(LOOK_EVERY).await;
        }
    });
}

fn pipeline_encrypt_request(id: u64, bytes: usize) -> PipelineRequest {
    let plaintext = vec![1; bytes].into();
    PipelineRequest {
        id,
        ask: Some(Ask::Encrypt(EncryptRequest { name: TEST_KEY.into(), plaintext, ..Default::default() })),
    }
}

/// Pauses or resumes a node.
fn signal_node(cluster: &ProcessCluster, node: u64, signal: Signal) {
    let pid = cluster.node(node).unwrap().pid().unwrap();
    kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), signal).unwrap();
}

/// A caller sends items on many streams while the cluster has no majority, and never reads their responses. On one more
/// stream it reads every response.
#[test]
fn node_bounds_unread_stream_items_and_ends_the_stream_with_a_reason() {
    let _turn = TURN.blocking_lock();
    block_on_test_with_timeout(async {
        let cluster = ProcessCluster::start_open(3, "items").await.unwrap();
        ensure_key(&cluster, TEST_KEY).await.unwrap();
        let pid = cluster.node(1).unwrap().pid().unwrap();
        let (go, sent) = (watch::Sender::new(false), Arc::new(AtomicUsize::new(0)));
        let mut unread = Vec::new();
        for _ in 0..4 {
            let connection = cluster.connect(1, &cluster.service).await.unwrap();
            for _ in 0..25 {
                let (mut go, sent) = (go.subscribe(), sent.clone());
                // As many items as a node accepts from one stream. The stream stays open.
                let items = stream::once(async move { go.wait_for(|go| *go).await.map(drop) }).flat_map(move |_| {
                    let sent = sent.clone();
                    stream::iter(0..64).map(move |id| {
                        sent.fetch_add(1, Ordering::Relaxed);
                        pipeline_encrypt_request(id, 64 << 10)
                    })
                });
                unread.push(connection.crypto().pipeline(items.chain(stream::pending())).await.unwrap().into_inner());
            }
        }
        let connection = cluster.connect(1, &cluster.service).await.unwrap();
        let (requests, frames) = mpsc::channel::<PipelineRequest>(1);
        let frames = stream::unfold(frames, async |mut frames| Some((frames.recv().await?, frames)));
        let mut answers = connection.crypto().pipeline(frames).await.unwrap().into_inner();

        let before = resident_bytes(pid).unwrap();
        [2, 3].iter().for_each(|other| signal_node(&cluster, *other, Signal::STOP));
        go.send_replace(true);
        let mut count = 0;
        while count == 0 || count != sent.load(Ordering::Relaxed) {
            count = sent.load(Ordering::Relaxed);
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        let more = resident_bytes(pid).unwrap().saturating_sub(before) >> 20;
        [2, 3].iter().for_each(|other| signal_node(&cluster, *other, Signal::CONT));
        assert!(more < 150, "{more} MiB are held of one caller's items, {count} were sent");
        // Status and health may still be those from before the pause. Only a call shows that node 1 serves again.
        let (mut keys, resumed_at) = (cluster.connect(1, &cluster.administrator).await.unwrap().keys(), Instant::now());
        while let Err(error) = keys.get_key(GetKeyRequest { name: TEST_KEY.into(), ..Default::default() }).await {
            assert!(resumed_at.elapsed() < SETTLED_WITHIN, "node 1 does not serve again: {error}");
            tokio::time::sleep(LOOK_EVERY).await;
        }

        let late = "claviger_requests_total{operation=\"Encrypt\",outcome=\"deadline\"}";
        let (mut expired, begun) = (0.0, Instant::now());
        loop {
            for id in 0..100 {
                requests.send(pipeline_encrypt_request(id, 32)).await.unwrap();
                let answer = timeout(Duration::from_secs(10), answers.message()).await.expect("an answer in time");
                assert!(matches!(answer.unwrap().unwrap().outcome, Some(Outcome::Encrypt(_))));
            }
            let now = read_metric(&cluster, 1, late).unwrap().unwrap_or_default();
            if now > 0.0 && now == expired {
                break;
            }
            assert!(begun.elapsed() < Duration::from_secs(120), "the node keeps items whose answers nobody reads");
            expired = now;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        // Read all streams: unread responses on any one would use up the window of its connection.
        let mut all = stream::select_all(unread);
        let ended = loop {
            if let Err(ended) = all.next().await.expect("the streams ended as if all was well") {
                break ended;
            }
        };
        assert_eq!(ended.code(), Code::ResourceExhausted);
        assert!(ended.message().contains("unread answers on this stream"), "{ended}");
    });
}
