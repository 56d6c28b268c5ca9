//! Faults during snapshot transfers: cut links, crashes of either end during or right after the transfer, and bit flips
//! in the staged snapshot.

use super::Blow;
use crate::disk::Damage;
use crate::test_cluster::Life;
use claviger_core::name::NodeId;
use std::time::Duration;

/// How long to wait for a restarted node to be sent a snapshot, or for a crashed node to restart.
const NEED_WAIT: Duration = Duration::from_secs(30);
/// How long to wait for the leader to purge the entries that a crashed node lacks.
const LET_GO_WAIT: Duration = Duration::from_secs(60);
/// How often to poll for that purge.
const LET_GO_EACH: Duration = Duration::from_millis(100);
/// How long to wait for a snapshot in transfer to be installed.
const INSTALL_WAIT: Duration = Duration::from_secs(2);
/// How often to poll for the restart of a crashed node: one tick of the simulated clock.
const LOOK_EACH: Duration = Duration::from_millis(1);

impl Blow {
    /// Cuts links during snapshot transfers. It also takes a node down for a while, so that the node needs a snapshot.
    pub(super) async fn cut_snapshots(&self) {
        self.scene.cluster.hub.cut_snapshots(self.dice.roll(100..3_000), 2);
        self.outage(vec![self.someone()]).await;
        tokio::time::sleep(Duration::from_secs(20)).await;
        self.scene.cluster.hub.cut_snapshots(0, 0);
    }

    /// Keeps a node down until it may need a snapshot. Then, up to three times during the transfer, it crashes either
    /// end or corrupts the staged snapshot.
    pub(super) async fn blow_at_snapshots(&self) {
        let (node, cluster) = (self.someone(), &self.scene.cluster);
        let end = cluster.life(node).map_or(0, |life| life.node.ledger().metrics().last_log_index);
        cluster.keep_off(node, true);
        cluster.crash(node).await;
        self.lasts().await;
        // A new leader keeps no entries for a node that it has never heard from.
        self.hands_over().await;
        self.let_go_of(end).await;
        cluster.keep_off(node, false);
        for _ in 0..self.dice.roll(1..4) {
            let under_way = cluster.hub.snapshot_to(node, self.dice.roll(1..12));
            if !matches!(tokio::time::timeout(NEED_WAIT, under_way).await, Ok(Ok(()))) {
                self.scene.trace.tell(node.0, "needs no snapshot");
                return;
            }
            self.acts();
            self.scene.trace.tell(node.0, "is receiving a snapshot");
            // The chunk that has just arrived is not on the disk yet.
            tokio::time::sleep(Duration::from_micros(self.dice.spread(50, 50_000))).await;
            match self.dice.roll(0..5) {
                0 => cluster.crash(self.leader()).await,
                1 => cluster.crash(node).await,
                2 | 3 => self.cut_once_taken_in(node).await,
                _ => self.flip_staged(node),
            }
        }
    }

    /// Waits, up to a timeout, until the leader has purged the entry after `last_index`.
    async fn let_go_of(&self, end: u64) {
        let cluster = &self.scene.cluster;
        let gone = async {
            let leader = || cluster.leader().and_then(|leader| cluster.life(leader));
            while leader().is_none_or(|life| life.node.ledger().metrics().purged_index <= end) {
                tokio::time::sleep(LET_GO_EACH).await;
            }
        };
        // With a long log and few writes, the purge may not happen. The node then catches up from the log.
        tokio::time::timeout(LET_GO_WAIT, gone).await.ok();
    }

    /// Corrupts the snapshot while the node receives it. A node that crashed first is usually offered a different
    /// snapshot, and would never read this one.
    fn flip_staged(&self, node: NodeId) {
        let cluster = &self.scene.cluster;
        if let Some(what) = cluster.disk(node).damage(Damage::StagedFlip) {
            cluster.flipped(node);
            self.scene.trace.tell(node.0, &format!("staged snapshot corrupted: {what}"));
        }
    }

    /// Checks the node as soon as it has installed a snapshot, and crashes it in the same instant. The state that it
    /// reported must be durable.
    async fn cut_once_taken_in(&self, node: NodeId) {
        let Some(life) = self.scene.cluster.life(node) else { return };
        let installed = || life.node.ledger().metrics().snapshots_installed;
        let (before, mut revision) = (installed(), life.node.ledger().subscribe());
        let taken_in = async { while installed() == before && revision.changed().await.is_ok() {} };
        if tokio::time::timeout(INSTALL_WAIT, taken_in).await.is_ok() {
            self.scene.trace.tell(node.0, "installed a snapshot, and crashes now");
            crate::watch::look(&self.scene);
        }
        self.scene.cluster.crash(node).await;
        self.looked_at_once_back(&life).await;
    }

    /// Checks the node right after its restart, before it can catch up from others.
    async fn looked_at_once_back(&self, last: &Life) {
        let cluster = &self.scene.cluster;
        let back = async {
            while cluster.life(last.id).is_none_or(|life| life.number == last.number) {
                tokio::time::sleep(LOOK_EACH).await;
            }
        };
        if tokio::time::timeout(NEED_WAIT, back).await.is_ok() {
            crate::watch::look(&self.scene);
        }
    }
}
