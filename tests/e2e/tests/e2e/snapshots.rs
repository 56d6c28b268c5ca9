//! A node falls so far behind that the log entries it needs are gone, while clients keep writing. It catches up by a
//! snapshot, even if either end of the transfer is killed, and no acknowledged write is lost.

use claviger_harness::attempts;
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::fixture::block_on_test_with_timeout;
use claviger_harness::load::{self, LoadWorker, new_client};
use claviger_harness::metrics::read_metric;
use claviger_harness::process::LOOK_EVERY;
use claviger_proto::v1::{GetKeyRequest, GetSealStatusRequest, SealState};
use std::time::{Duration, Instant};

/// How long a node may take to catch up, under load, on a busy machine.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(120);
/// Raft settings under which a few thousand keys cause log compaction and a snapshot of many chunks.
const SMALL_RAFT_LIMITS: &str = "[raft]\nsnapshot_entries = 50\nkeep_entries = 20\nsnapshot_chunk_bytes = 4096\n";
const WRITERS: usize = 4;
/// Log messages of the receiver: a transfer starts or resumes; a transfer is complete.
const LOG_RECEIVING: &str = "receiving a snapshot";
const LOG_INSTALLED: &str = "installed a snapshot";
/// The receiver is started at most this often. Its first run lasts this long after the transfer starts.
const RECEIVER_STARTS_MAX: usize = 30;
const FIRST_UPTIME: Duration = Duration::from_millis(20);

/// Three nodes that are open, with writers at full rate.
struct LoadedCluster {
    cluster: ProcessCluster,
    /// Entries that the log keeps for a node that needs them.
    kept_entries: u64,
    writers: Vec<LoadWorker>,
}

impl LoadedCluster {
    async fn start(purpose: &str, kept_entries: u64) -> LoadedCluster {
        let mut cluster = ProcessCluster::prepare_without_starting(3, purpose).unwrap();
        for node in &mut cluster.nodes {
            node.settings.extra_toml = format!("{SMALL_RAFT_LIMITS}keep_entries_max = {kept_entries}\n");
            node.write_config().unwrap();
        }
        cluster.start_nodes().await.unwrap();
        cluster.initialize().unwrap();
        cluster.open_with_shares().await.unwrap();
        cluster.grant_default_roles().await.unwrap();
        let writers = (0..WRITERS).map(|n| {
            let journal = cluster.folder.join(format!("writer-{n}.jsonl"));
            load::spawn_create_key_worker(
                new_client(&cluster, &cluster.administrator).unwrap(),
                &format!("tenants/default/keys/w{n}-"),
                &journal,
            )
            .unwrap()
        });
        let writers = writers.collect();
        LoadedCluster { cluster, kept_entries, writers }
    }

    /// Kills a follower, and waits until what it needs is gone from the log.
    async fn kill_follower_and_await_compaction(&mut self) -> u64 {
        let (leader, _) = self.cluster.wait_for_leader(None).await.unwrap();
        let lagging = (1..=3).find(|id| *id != leader).unwrap();
        self.cluster.node_mut(lagging).unwrap().kill().unwrap();
        self.wait_for_log_compaction().await;
        lagging
    }

    /// Waits until the log no longer has the entries that a node would need if it were down now. Counting new entries is not enough:
    /// openraft postpones a purge while it still tries to send those entries to the stopped node.
    async fn wait_for_log_compaction(&self) {
        let (leader, _) = self.cluster.wait_for_leader(None).await.unwrap();
        let needed = self.last_log_index(leader).await + 1;
        let started = Instant::now();
        while read_metric(&self.cluster, leader, "claviger_raft_purged_index").unwrap().unwrap() < needed as f64 {
            assert!(started.elapsed() < CAUGHT_UP_WITHIN, "the leader keeps entry {needed}");
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    async fn last_log_index(&self, node: u64) -> u64 {
        let status = self.cluster.status_at(node).await.unwrap();
        status.nodes.iter().find(|n| n.node == node).unwrap().last_log_index
    }

    async fn applied_index(&self, node: u64) -> u64 {
        let Ok(status) = self.cluster.status_at(node).await else { return 0 };
        status.nodes.iter().find(|n| n.node == node).map_or(0, |n| n.applied_index)
    }

    /// Waits until a node logs the start or resumption of a transfer more than `starts_before` times. False if the node
    /// catches up from the log instead: it was killed after the last transfer was complete, but before it could log
    /// that.
    async fn wait_for_transfer_start(&self, node: u64, starts_before: usize) -> bool {
        let started = Instant::now();
        let (leader, _) = self.cluster.wait_for_leader(None).await.unwrap();
        let end = self.last_log_index(leader).await;
        while self.count_in_log(node, LOG_RECEIVING) <= starts_before {
            if self.applied_index(node).await >= end {
                return self.count_in_log(node, LOG_RECEIVING) > starts_before;
            }
            let log = || self.cluster.node(node).unwrap().read_log().unwrap();
            assert!(started.elapsed() < CAUGHT_UP_WITHIN, "node {node} is sent nothing: {}", log());
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        true
    }

    fn count_in_log(&self, node: u64, what: &str) -> usize {
        self.cluster.node(node).unwrap().read_log().unwrap().matches(what).count()
    }

    /// The highest number of chunks with which an interrupted transfer resumed.
    fn max_resumed_chunks(&self, node: u64) -> u64 {
        let log = self.cluster.node(node).unwrap().read_log().unwrap();
        let behind =
            log.lines().filter(|line| line.contains(LOG_RECEIVING)).filter_map(|line| line.split("chunks=").nth(1));
        behind.map(|rest| rest.split_whitespace().next().unwrap().parse().unwrap()).max().unwrap_or(0)
    }

    /// Waits until a node has applied everything that the leader has now. Returns how long that took.
    async fn wait_until_caught_up(&self, node: u64) -> Duration {
        let started = Instant::now();
        let (leader, _) = self.cluster.wait_for_leader(None).await.unwrap();
        let end = self.last_log_index(leader).await;
        while self.applied_index(node).await < end {
            assert!(started.elapsed() < CAUGHT_UP_WITHIN, "node {node} does not catch up");
            tokio::time::sleep(LOOK_EVERY).await;
        }
        started.elapsed()
    }

    /// Stops the writers, because with so short a log a busy follower keeps falling behind. Then opens the sealed
    /// nodes, and asserts that `node` has every key whose creation was acknowledged.
    async fn stop_writers_and_assert_no_key_lost(self, node: u64) {
        let mut created = Vec::new();
        for writer in self.writers {
            writer.wait_for_more_successes(1).await.expect("writes go on");
            let attempts = attempts::read_journal(&writer.stop_and_get_journal_path().await.unwrap()).unwrap();
            created.extend(attempts.into_iter().filter(|attempt| attempt.ok).map(|attempt| attempt.what));
        }
        self.cluster.open_with_shares().await.unwrap();
        let connection = self.cluster.connect(node, &self.cluster.administrator).await.unwrap();
        assert!(created.len() as u64 > self.kept_entries, "{} keys", created.len());
        for name in created {
            let found = connection.keys().get_key(GetKeyRequest { name: name.clone(), ..Default::default() }).await;
            assert!(found.is_ok(), "{name} was acknowledged: {found:?}");
        }
    }
}

#[test]
fn lagging_node_catches_up_by_snapshot_under_write_load() {
    block_on_test_with_timeout(check_catch_up_by_snapshot());
}

async fn check_catch_up_by_snapshot() {
    let mut fixture = LoadedCluster::start("snapshots", 40).await;
    let lagging = fixture.kill_follower_and_await_compaction().await;
    fixture.cluster.start_stopped_node(lagging).await.unwrap();
    let took = fixture.wait_until_caught_up(lagging).await;
    eprintln!("caught up in {took:?}");
    assert!(fixture.count_in_log(lagging, LOG_INSTALLED) >= 1, "it came by a snapshot, not by the log");
    fixture.stop_writers_and_assert_no_key_lost(lagging).await;
}

#[test]
fn snapshot_transfer_survives_a_killed_sender_or_receiver() {
    block_on_test_with_timeout(check_transfer_survives_kills());
}

async fn check_transfer_survives_kills() {
    // Keep enough entries that the transfer is still worth resuming when its receiver is back.
    let mut fixture = LoadedCluster::start("snapshot-deaths", 1_000).await;
    let lagging = fixture.kill_follower_and_await_compaction().await;
    // Vary the receiver's uptime until one run receives part of the snapshot and the next run resumes there.
    let (mut starts, mut uptime) = (0, FIRST_UPTIME);
    loop {
        starts += 1;
        assert!(starts <= RECEIVER_STARTS_MAX, "no interrupted transfer resumed");
        let (starts_before, installs_before) =
            (fixture.count_in_log(lagging, LOG_RECEIVING), fixture.count_in_log(lagging, LOG_INSTALLED));
        let node = fixture.cluster.nodes.iter_mut().find(|node| node.id() == lagging).unwrap();
        node.spawn(&fixture.cluster.folder).unwrap();
        let transfer_started = fixture.wait_for_transfer_start(lagging, starts_before).await;
        if fixture.max_resumed_chunks(lagging) > 0 {
            break;
        }
        if transfer_started {
            tokio::time::sleep(uptime).await;
        }
        fixture.cluster.node_mut(lagging).unwrap().kill().unwrap();
        let over = !transfer_started || fixture.count_in_log(lagging, LOG_INSTALLED) > installs_before;
        uptime = if over { uptime / 3 } else { uptime * 3 / 2 };
        if over {
            fixture.wait_for_log_compaction().await;
        }
    }
    eprintln!("a transfer resumed after {} chunks", fixture.max_resumed_chunks(lagging));
    let (leader, _) = fixture.cluster.wait_for_leader(None).await.unwrap();
    fixture.cluster.node_mut(leader).unwrap().kill().unwrap();
    fixture.cluster.start_stopped_node(leader).await.unwrap();
    fixture.wait_until_caught_up(lagging).await;
    fixture.stop_writers_and_assert_no_key_lost(lagging).await;
}

#[test]
fn snapshot_receiver_waits_for_a_checkpoint_and_opens_once_peers_return() {
    block_on_test_with_timeout(check_receiver_waits_for_checkpoint());
}

async fn check_receiver_waits_for_checkpoint() {
    let mut fixture = LoadedCluster::start("snapshot-unproven", 40).await;
    let lagging = fixture.kill_follower_and_await_compaction().await;
    fixture.cluster.start_stopped_node(lagging).await.unwrap();
    let started = Instant::now();
    while fixture.count_in_log(lagging, LOG_INSTALLED) == 0 {
        assert!(started.elapsed() < CAUGHT_UP_WITHIN, "node {lagging} is sent no snapshot");
        tokio::time::sleep(LOOK_EVERY).await;
    }
    let others: Vec<u64> = (1..=3).filter(|id| *id != lagging).collect();
    for id in &others {
        fixture.cluster.node_mut(*id).unwrap().kill().unwrap();
    }
    let mut last = None;
    for writer in std::mem::take(&mut fixture.writers) {
        let attempts = attempts::read_journal(&writer.stop_and_get_journal_path().await.unwrap()).unwrap();
        last = attempts.into_iter().rfind(|attempt| attempt.ok).map(|attempt| attempt.what).or(last);
    }
    let connection = fixture.cluster.connect(lagging, &fixture.cluster.operator).await.unwrap();
    let status = connection.seal().get_seal_status(GetSealStatusRequest {}).await.unwrap().into_inner();
    assert_eq!((status.state(), status.waits_for.as_str()), (SealState::Sealed, "checkpoint"));
    // `node/ledger/src/tests/snapshots.rs` checks that shares cannot open the node before that. Here no running node
    // could accept a share.
    for id in others {
        fixture.cluster.start_stopped_node(id).await.unwrap();
    }
    fixture.cluster.open_with_shares().await.unwrap();
    let connection = fixture.cluster.connect(lagging, &fixture.cluster.administrator).await.unwrap();
    let name = last.expect("something was created");
    connection.keys().get_key(GetKeyRequest { name, ..Default::default() }).await.unwrap();
}
