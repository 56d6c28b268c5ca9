//! A node falls so far behind that the log entries it needs are gone, while clients keep writing. It catches up by a
//! snapshot, even if either end of the transfer is killed, and no acknowledged write is lost.

use claviger_harness::attempts;
use claviger_harness::cluster::Cluster;
use claviger_harness::load::{self, Worker, client};
use claviger_harness::process::LOOK_EVERY;
use claviger_harness::stage::alone;
use claviger_proto::v1::{GetKeyRequest, GetSealStatusRequest, SealState};
use std::time::{Duration, Instant};

/// How long a node may take to catch up, under load, on a busy machine.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(120);
/// Raft settings under which a few thousand keys cause log compaction and a snapshot of many chunks.
const SMALL: &str = "[raft]\nsnapshot_entries = 50\nkeep_entries = 20\nsnapshot_chunk_bytes = 4096\n";
/// After this many further entries, those that a node needs are surely gone: it exceeds the entries kept for the node
/// plus those removed at once.
const GONE_BEHIND: u64 = 260;
const WRITERS: usize = 4;
/// Log messages of the receiver: a transfer starts or resumes; a transfer is complete.
const TAKEN_IN: &str = "receiving a snapshot";
const WHOLE: &str = "installed a snapshot";
/// The receiver is started at most this often. Its first run lasts this long after the transfer starts.
const LIVES_MAX: usize = 30;
const FIRST_LIFE: Duration = Duration::from_millis(20);

/// Three nodes that are open, with writers at full rate.
struct Scene {
    cluster: Cluster,
    /// Entries that the log keeps for a node that needs them.
    kept: u64,
    writers: Vec<Worker>,
}

impl Scene {
    async fn begin(purpose: &str, kept: u64) -> Scene {
        let mut cluster = Cluster::prepare(3, purpose).unwrap();
        for node in &mut cluster.nodes {
            node.settings.more = format!("{SMALL}keep_entries_max = {kept}\n");
            node.write_config().unwrap();
        }
        cluster.start_nodes().await.unwrap();
        cluster.init().unwrap();
        cluster.open().await.unwrap();
        cluster.give_roles().await.unwrap();
        let writers = (0..WRITERS).map(|n| {
            let journal = cluster.folder.join(format!("writer-{n}.jsonl"));
            load::keep_creating(
                client(&cluster, &cluster.administrator).unwrap(),
                &format!("tenants/default/keys/w{n}-"),
                &journal,
            )
            .unwrap()
        });
        let writers = writers.collect();
        Scene { cluster, kept, writers }
    }

    /// Kills a follower, and waits until what it needs is gone from the log.
    async fn send_away(&mut self) -> u64 {
        let (leader, _) = self.cluster.leader(None).await.unwrap();
        let away = (1..=3).find(|id| *id != leader).unwrap();
        self.cluster.node_mut(away).unwrap().kill().unwrap();
        self.falls_behind().await;
        away
    }

    /// Waits until the log no longer has the entries that a node would need if it were down now.
    async fn falls_behind(&self) {
        let (leader, _) = self.cluster.leader(None).await.unwrap();
        let end = self.last_index(leader).await + self.kept + GONE_BEHIND;
        let started = Instant::now();
        while self.last_index(leader).await < end {
            assert!(started.elapsed() < CAUGHT_UP_WITHIN, "writers do not write");
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    async fn last_index(&self, node: u64) -> u64 {
        let status = self.cluster.status_at(node).await.unwrap();
        status.nodes.iter().find(|n| n.node == node).unwrap().last_log_index
    }

    async fn applied(&self, node: u64) -> u64 {
        let Ok(status) = self.cluster.status_at(node).await else { return 0 };
        status.nodes.iter().find(|n| n.node == node).map_or(0, |n| n.applied_index)
    }

    /// Waits until a node logs the start or resumption of a transfer more than `starts_before` times. False if the node
    /// catches up from the log instead: it was killed after the last transfer was complete, but before it could log
    /// that.
    async fn takes_in(&self, node: u64, begun: usize) -> bool {
        let started = Instant::now();
        let (leader, _) = self.cluster.leader(None).await.unwrap();
        let end = self.last_index(leader).await;
        while self.said(node, TAKEN_IN) <= begun {
            if self.applied(node).await >= end {
                return self.said(node, TAKEN_IN) > begun;
            }
            let said = || self.cluster.node(node).unwrap().log().unwrap();
            assert!(started.elapsed() < CAUGHT_UP_WITHIN, "node {node} is sent nothing: {}", said());
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        true
    }

    fn said(&self, node: u64, what: &str) -> usize {
        self.cluster.node(node).unwrap().log().unwrap().matches(what).count()
    }

    /// The highest number of chunks with which an interrupted transfer resumed.
    fn resumed(&self, node: u64) -> u64 {
        let log = self.cluster.node(node).unwrap().log().unwrap();
        let behind = log.lines().filter(|line| line.contains(TAKEN_IN)).filter_map(|line| line.split("chunks=").nth(1));
        behind.map(|rest| rest.split_whitespace().next().unwrap().parse().unwrap()).max().unwrap_or(0)
    }

    /// Waits until a node has applied everything that the leader has now. Returns how long that took.
    async fn catches_up(&self, node: u64) -> Duration {
        let started = Instant::now();
        let (leader, _) = self.cluster.leader(None).await.unwrap();
        let end = self.last_index(leader).await;
        while self.applied(node).await < end {
            assert!(started.elapsed() < CAUGHT_UP_WITHIN, "node {node} does not catch up");
            tokio::time::sleep(LOOK_EVERY).await;
        }
        started.elapsed()
    }

    /// Stops the writers, because with so short a log a busy follower keeps falling behind. Then opens the sealed
    /// nodes, and asserts that `node` has every key whose creation was acknowledged.
    async fn nothing_is_lost(self, node: u64) {
        let mut created = Vec::new();
        for writer in self.writers {
            writer.more(1).await.expect("writes go on");
            let attempts = attempts::read(&writer.stop().await.unwrap()).unwrap();
            created.extend(attempts.into_iter().filter(|attempt| attempt.ok).map(|attempt| attempt.what));
        }
        self.cluster.open().await.unwrap();
        let line = self.cluster.line(node, &self.cluster.administrator).await.unwrap();
        assert!(created.len() as u64 > self.kept, "{} keys", created.len());
        for name in created {
            let found = line.keys().get_key(GetKeyRequest { name: name.clone(), ..Default::default() }).await;
            assert!(found.is_ok(), "{name} was acknowledged: {found:?}");
        }
    }
}

#[test]
fn a_node_that_was_away_catches_up_by_a_snapshot_while_others_write() {
    alone(catch_up());
}

async fn catch_up() {
    let mut scene = Scene::begin("snapshots", 40).await;
    let away = scene.send_away().await;
    scene.cluster.restart(away).await.unwrap();
    let took = scene.catches_up(away).await;
    eprintln!("caught up in {took:?}");
    assert!(scene.said(away, WHOLE) >= 1, "it came by a snapshot, not by the log");
    scene.nothing_is_lost(away).await;
}

#[test]
fn a_transfer_survives_the_death_of_either_end() {
    alone(deaths());
}

async fn deaths() {
    // Keep enough entries that the transfer is still worth resuming when its receiver is back.
    let mut scene = Scene::begin("snapshot-deaths", 1_000).await;
    let away = scene.send_away().await;
    // Vary the receiver's uptime until one run receives part of the snapshot and the next run resumes there.
    let (mut lives, mut life) = (0, FIRST_LIFE);
    loop {
        lives += 1;
        assert!(lives <= LIVES_MAX, "no interrupted transfer resumed");
        let (begun, whole) = (scene.said(away, TAKEN_IN), scene.said(away, WHOLE));
        let node = scene.cluster.nodes.iter_mut().find(|node| node.id() == away).unwrap();
        node.start(&scene.cluster.folder).unwrap();
        let taken_in = scene.takes_in(away, begun).await;
        if scene.resumed(away) > 0 {
            break;
        }
        if taken_in {
            tokio::time::sleep(life).await;
        }
        scene.cluster.node_mut(away).unwrap().kill().unwrap();
        let over = !taken_in || scene.said(away, WHOLE) > whole;
        life = if over { life / 3 } else { life * 3 / 2 };
        if over {
            scene.falls_behind().await;
        }
    }
    eprintln!("a transfer resumed after {} chunks", scene.resumed(away));
    let (leader, _) = scene.cluster.leader(None).await.unwrap();
    scene.cluster.node_mut(leader).unwrap().kill().unwrap();
    scene.cluster.restart(leader).await.unwrap();
    scene.catches_up(away).await;
    scene.nothing_is_lost(away).await;
}

#[test]
fn who_took_a_snapshot_says_that_it_waits_for_others_and_is_opened_when_they_are_there() {
    alone(unproven());
}

async fn unproven() {
    let mut scene = Scene::begin("snapshot-unproven", 40).await;
    let away = scene.send_away().await;
    scene.cluster.restart(away).await.unwrap();
    let started = Instant::now();
    while scene.said(away, WHOLE) == 0 {
        assert!(started.elapsed() < CAUGHT_UP_WITHIN, "node {away} is sent no snapshot");
        tokio::time::sleep(LOOK_EVERY).await;
    }
    let others: Vec<u64> = (1..=3).filter(|id| *id != away).collect();
    for id in &others {
        scene.cluster.node_mut(*id).unwrap().kill().unwrap();
    }
    let mut last = None;
    for writer in std::mem::take(&mut scene.writers) {
        let attempts = attempts::read(&writer.stop().await.unwrap()).unwrap();
        last = attempts.into_iter().rfind(|attempt| attempt.ok).map(|attempt| attempt.what).or(last);
    }
    let line = scene.cluster.line(away, &scene.cluster.operator).await.unwrap();
    let said = line.seal().get_seal_status(GetSealStatusRequest {}).await.unwrap().into_inner();
    assert_eq!((said.state(), said.waits_for.as_str()), (SealState::Sealed, "checkpoint"));
    // `node/ledger/src/tests/snapshots.rs` checks that shares cannot open the node before that. Here no running node
    // could accept a share.
    for id in others {
        scene.cluster.restart(id).await.unwrap();
    }
    scene.cluster.open().await.unwrap();
    let line = scene.cluster.line(away, &scene.cluster.administrator).await.unwrap();
    let name = last.expect("something was created");
    line.keys().get_key(GetKeyRequest { name, ..Default::default() }).await.unwrap();
}
