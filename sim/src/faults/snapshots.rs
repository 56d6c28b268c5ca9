//! Faults during snapshot transfers: cut links, crashes of either end during or right after the transfer, and bit flips
//! in the staged snapshot.

use super::ActiveFault;
use crate::cluster::SimProcess;
use crate::disk::DiskCorruption;
use claviger_core::name::NodeId;
use std::time::Duration;

/// How long to wait for a restarted node to be sent a snapshot, or for a crashed node to restart.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for the leader to purge the entries that a crashed node lacks.
const PURGE_TIMEOUT: Duration = Duration::from_secs(60);
/// How often to poll for that purge.
const PURGE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for a snapshot in transfer to be installed.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How often to poll for the restart of a crashed node: one tick of the simulated clock.
const RESTART_POLL_INTERVAL: Duration = Duration::from_millis(1);

impl ActiveFault {
    /// Cuts links during snapshot transfers. It also takes a node down for a while, so that the node needs a snapshot.
    pub(super) async fn force_snapshot_and_cut_transfers(&self) {
        self.sim.cluster.network.set_link_cuts_on_snapshot_chunks(self.prng.in_range(100..3_000), 2);
        self.crash_for_duration(vec![self.random_healthy_voter()]).await;
        tokio::time::sleep(Duration::from_secs(20)).await;
        self.sim.cluster.network.set_link_cuts_on_snapshot_chunks(0, 0);
    }

    /// Keeps a node down until it may need a snapshot. Then, up to three times during the transfer, it crashes either
    /// end or corrupts the staged snapshot.
    pub(super) async fn crash_or_corrupt_during_snapshot(&self) {
        let (node, cluster) = (self.random_healthy_voter(), &self.sim.cluster);
        let last_index =
            cluster.running_process(node).map_or(0, |process| process.node.ledger().metrics().last_log_index);
        cluster.set_kept_down(node, true);
        cluster.crash_node(node).await;
        self.sleep_for_fault_duration().await;
        // A new leader keeps no entries for a node that it has never heard from.
        self.try_transfer_leader().await;
        self.wait_for_leader_log_purge(last_index).await;
        cluster.set_kept_down(node, false);
        for _ in 0..self.prng.in_range(1..4) {
            let under_way = cluster.network.wait_for_snapshot_chunks(node, self.prng.in_range(1..12));
            if !matches!(tokio::time::timeout(CATCH_UP_TIMEOUT, under_way).await, Ok(Ok(()))) {
                self.sim.trace.log_and_keep_for_report(node.0, "needs no snapshot");
                return;
            }
            self.count_fault_as_injected();
            self.sim.trace.log_and_keep_for_report(node.0, "is receiving a snapshot");
            // The chunk that has just arrived is not on the disk yet.
            tokio::time::sleep(Duration::from_micros(self.prng.log_uniform(50, 50_000))).await;
            match self.prng.in_range(0..5) {
                0 => cluster.crash_node(self.leader_or_random_voter()).await,
                1 => cluster.crash_node(node).await,
                2 | 3 => self.crash_after_snapshot_install(node).await,
                _ => self.corrupt_staged_snapshot(node),
            }
        }
    }

    /// Waits, up to a timeout, until the leader has purged the entry after `last_log_index`.
    async fn wait_for_leader_log_purge(&self, last_index: u64) {
        let cluster = &self.sim.cluster;
        let purged = async {
            let leader = || cluster.leader().and_then(|leader| cluster.running_process(leader));
            while leader().is_none_or(|process| process.node.ledger().metrics().purged_index <= last_index) {
                tokio::time::sleep(PURGE_POLL_INTERVAL).await;
            }
        };
        // With a long log and few writes, the purge may not happen. The node then catches up from the log.
        tokio::time::timeout(PURGE_TIMEOUT, purged).await.ok();
    }

    /// Corrupts the snapshot while the node receives it. A node that crashed first is usually offered a different
    /// snapshot, and would never read this one.
    fn corrupt_staged_snapshot(&self, node: NodeId) {
        let cluster = &self.sim.cluster;
        if let Some(description) = cluster.disk(node).corrupt(DiskCorruption::StagedSnapshotFlip) {
            cluster.allow_snapshot_refusal(node);
            self.sim.trace.log_and_keep_for_report(node.0, &format!("staged snapshot corrupted: {description}"));
        }
    }

    /// Checks the node as soon as it has installed a snapshot, and crashes it in the same instant. The state that it
    /// reported must be durable.
    async fn crash_after_snapshot_install(&self, node: NodeId) {
        let Some(process) = self.sim.cluster.running_process(node) else { return };
        let installed = || process.node.ledger().metrics().snapshots_installed;
        let (before, mut revision) = (installed(), process.node.ledger().subscribe_to_applied_position());
        let install = async { while installed() == before && revision.changed().await.is_ok() {} };
        if tokio::time::timeout(INSTALL_TIMEOUT, install).await.is_ok() {
            self.sim.trace.log_and_keep_for_report(node.0, "installed a snapshot, and crashes now");
            crate::monitor::check_invariants_on_all_nodes(&self.sim);
        }
        self.sim.cluster.crash_node(node).await;
        self.wait_for_restart_and_check_nodes(&process).await;
    }

    /// Checks the node right after its restart, before it can catch up from others.
    async fn wait_for_restart_and_check_nodes(&self, crashed: &SimProcess) {
        let cluster = &self.sim.cluster;
        let restarted = async {
            while cluster.running_process(crashed.id).is_none_or(|process| process.incarnation == crashed.incarnation) {
                tokio::time::sleep(RESTART_POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(CATCH_UP_TIMEOUT, restarted).await.is_ok() {
            crate::monitor::check_invariants_on_all_nodes(&self.sim);
        }
    }
}
