//! Injects the planned faults at their scheduled times.

mod disks;
mod hsm_keys;
mod links;
mod snapshots;

use crate::api::ApiCall;
use crate::ceremonies::request_seal_all;
use crate::cluster::SimProcess;
use crate::disk::{DiskCorruption, DiskFaultOptions, RollbackScope};
use crate::hsm_token::HsmFault;
use crate::invariants::Invariant;
use crate::network::NetworkFaultOptions;
use crate::plan::{FaultKind, ScheduledFault};
use crate::prng::Prng;
use crate::simulation::Simulation;
use claviger_core::name::NodeId;
use claviger_core::policy::Operation;
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::task::JoinSet;

/// How long a slow disk or a starved process can still have effects after the fault ends, while work in flight
/// completes.
pub const AFTEREFFECT_MAX: Duration = Duration::from_secs(15);
/// How long a node may take to persist what it has learned about another node.
const PERSIST_WAIT: Duration = Duration::from_secs(10);
/// The timeout of an operator's call during a fault.
const OPERATOR_CALL_TIMEOUT: Duration = Duration::from_secs(90);

/// Injects each planned fault at its time, except those numbered in `skipped_faults`.
pub async fn inject_faults(sim: Arc<Simulation>, skipped_faults: BTreeSet<usize>) {
    let start = tokio::time::Instant::now();
    // Aborting this task drops the set, which aborts all active faults.
    let (mut tasks, in_progress) = (JoinSet::new(), Arc::new(()));
    for fault in sim.plan.faults.clone().into_iter().filter(|fault| !skipped_faults.contains(&fault.number)) {
        tokio::time::sleep_until(start + fault.at).await;
        if sim.is_load_over() {
            return;
        }
        let prng = Prng::new(sim.plan.seed, &format!("fault {}", fault.number));
        let active = ActiveFault { sim: sim.clone(), fault, prng, in_progress: Arc::downgrade(&in_progress) };
        tasks.spawn(async move { active.inject().await });
    }
    while tasks.join_next().await.is_some() {}
}

/// The network's behaviour in this run while no fault is active.
pub fn baseline_network_options(sim: &Simulation) -> NetworkFaultOptions {
    let (plan, rare) = (&sim.plan, sim.plan.network_fault_once_in);
    NetworkFaultOptions {
        lost_once_in: rare,
        late_once_in: rare / 2,
        late_us_max: 80_000,
        latency_us: 100..plan.network_latency_us_max.max(200),
        duplicated_once_in: rare,
    }
}

/// The disks' latency in this run while no fault is active.
pub fn baseline_disk_options(sim: &Simulation) -> DiskFaultOptions {
    DiskFaultOptions { latency_us: 30..sim.plan.disk_latency_us_max.max(100), stall_once_in: 100, stall_us_max: 60_000 }
}

/// A fault that is being injected.
struct ActiveFault {
    sim: Arc<Simulation>,
    fault: ScheduledFault,
    prng: Prng,
    /// Each active fault holds one of these references, so the reference count is the number of active faults.
    in_progress: Weak<()>,
}

impl ActiveFault {
    async fn inject(self) {
        self.sim.trace.log_and_keep_for_report(
            0,
            &format!("fault {}: {} for {:?}", self.fault.number, self.fault.kind, self.fault.duration),
        );
        match self.fault.kind {
            FaultKind::IsolateLeader => self.isolate_nodes_for_duration(vec![self.leader_or_random_voter()]).await,
            FaultKind::IsolateMinority => self.isolate_nodes_for_duration(self.random_minority()).await,
            FaultKind::OneWayPartition => self.partition_one_way().await,
            FaultKind::ChainPartition => self.partition_into_chain().await,
            FaultKind::SlowLink => self.slow_random_link_for_duration().await,
            FaultKind::NarrowLink => self.narrow_link_of_leader().await,
            FaultKind::DistantVoters => self.move_voters_apart().await,
            FaultKind::LossyNetwork => self.degrade_network().await,
            FaultKind::IsolateRegion => {
                self.isolate_nodes_for_duration(self.sim.cluster.remote_region_node_ids()).await
            }
            FaultKind::SnapshotCuts => self.force_snapshot_and_cut_transfers().await,
            FaultKind::SnapshotCrashes => self.crash_or_corrupt_during_snapshot().await,
            FaultKind::CrashOne => self.crash_for_duration(vec![self.random_healthy_voter()]).await,
            FaultKind::CrashMajority => self.crash_for_duration(self.random_majority()).await,
            FaultKind::CrashAll => self.crash_for_duration(self.sim.cluster.node_ids()).await,
            FaultKind::PauseProcess => self.pause_process().await,
            FaultKind::StarveProcess => self.starve_process().await,
            FaultKind::RaftBlocked => self.block_raft_of_one_node().await,
            FaultKind::ClockJump => self.jump_one_clock(),
            FaultKind::BadTimeSource => self.jump_all_clocks_and_back().await,
            FaultKind::SlowDisk => self.slow_random_disk_for_duration().await,
            FaultKind::DiskHangs => self.hang_disk_and_check_hand_over().await,
            FaultKind::CompactionFails => self.fail_next_compactions(),
            FaultKind::WriteFails => self.fail_next_write_of_random_voter(),
            FaultKind::DiskFull => self.fill_random_disk_for_duration().await,
            FaultKind::CorruptDisk => self.corrupt_disk_and_check_detected().await,
            FaultKind::WipeDisk => self.wipe_disk().await,
            FaultKind::RollBackDisk => self.roll_back_disk().await,
            FaultKind::CorruptMemory => self.corrupt_state_hashes_in_memory(),
            FaultKind::SealOne => self.seal_one_node().await,
            FaultKind::SealAll => self.seal_all_nodes().await,
            FaultKind::TransferLeader => self.inject_leader_transfer().await,
            FaultKind::HsmHangs => self.break_hsms_for_duration(HsmFault::Hangs).await,
            FaultKind::HsmSignsWrongly => self.break_hsms_for_duration(HsmFault::SignsWrongly).await,
            FaultKind::HsmLacksCopies => self.break_hsms_for_duration(HsmFault::LacksCopies).await,
            FaultKind::HsmKeyDeleted => self.delete_hsm_object_for_duration().await,
            FaultKind::HsmKeyInDoubt => self.hide_outcome_of_hsm_version().await,
        }
    }

    /// Counts the fault as injected.
    fn count_fault_as_injected(&self) {
        self.sim.update_stats(|stats| *stats.faults.entry(self.fault.kind).or_default() += 1);
    }

    fn random_healthy_voter(&self) -> NodeId {
        let healthy = self.sim.cluster.voters_not_lost();
        *self.prng.pick(&healthy).expect("a majority is never lost")
    }

    fn leader_or_random_voter(&self) -> NodeId {
        self.sim.cluster.leader().unwrap_or_else(|| self.random_healthy_voter())
    }

    /// Up to `count` distinct nodes, in random order.
    fn random_nodes(&self, count: usize) -> Vec<NodeId> {
        let mut all = self.sim.cluster.node_ids();
        self.prng.shuffle(&mut all);
        all.truncate(count);
        all
    }

    fn random_minority(&self) -> Vec<NodeId> {
        self.random_nodes(self.prng.in_range(1..self.sim.plan.tolerated_voter_losses() + 1) as usize)
    }

    fn random_majority(&self) -> Vec<NodeId> {
        let mut majority = self.random_nodes(self.sim.cluster.voters().len() / 2 + 1);
        // In half of all cases, make sure that the leader is included.
        if self.prng.is_true_once_in(2) && !majority.contains(&self.leader_or_random_voter()) {
            majority[0] = self.leader_or_random_voter();
        }
        majority
    }

    async fn sleep_for_fault_duration(&self) {
        tokio::time::sleep(self.fault.duration).await;
    }

    /// Partitions `isolated` from all other nodes, in both directions.
    async fn isolate_nodes_for_duration(&self, isolated: Vec<NodeId>) {
        let all = self.sim.cluster.node_ids();
        let pairs: Vec<_> = isolated
            .iter()
            .flat_map(|a| all.iter().filter(|b| !isolated.contains(b)).flat_map(|b| [(*a, *b), (*b, *a)]))
            .collect();
        self.cut_links_for_duration(pairs).await;
    }

    async fn partition_one_way(&self) {
        let (one, deaf) = (self.random_healthy_voter(), self.prng.is_true_once_in(2));
        let others = self.sim.cluster.node_ids().into_iter().filter(|n| *n != one);
        self.cut_links_for_duration(others.map(|other| if deaf { (other, one) } else { (one, other) }).collect()).await;
    }

    async fn partition_into_chain(&self) {
        let order = self.random_nodes(self.sim.cluster.voters().len());
        let apart = |a: usize, b: usize| a.abs_diff(b) > 1;
        let mut pairs = Vec::new();
        for a in 0..order.len() {
            pairs.extend((0..order.len()).filter(|b| apart(a, *b)).map(|b| (order[a], order[b])));
        }
        self.cut_links_for_duration(pairs).await;
    }

    /// Cuts these directed links for the fault's duration. If two partitions overlap, the first to end heals both.
    async fn cut_links_for_duration(&self, pairs: Vec<(NodeId, NodeId)>) {
        self.count_fault_as_injected();
        pairs.iter().for_each(|(a, b)| self.sim.cluster.network.cut_link(*a, *b));
        self.sim.trace.log_and_keep_for_report(0, &format!("links cut: {pairs:?}"));
        self.sleep_for_fault_duration().await;
        self.sim.cluster.network.heal_partitions();
        self.sim.trace.log_and_keep_for_report(0, "partitions healed");
    }

    async fn slow_random_link_for_duration(&self) {
        self.count_fault_as_injected();
        let pair = self.random_nodes(2);
        self.sim.cluster.network.add_link_latency(pair[0], pair[1], self.prng.log_uniform(5_000, 2_000_000));
        self.sleep_for_fault_duration().await;
        self.sim.cluster.network.heal_slow_links();
    }

    /// Drops all Raft frames of one node, usually the leader. A new leader is then elected, and Raft does not tell the
    /// old one.
    async fn block_raft_of_one_node(&self) {
        self.count_fault_as_injected();
        let node =
            if self.prng.is_true_once_in(4) { self.random_healthy_voter() } else { self.leader_or_random_voter() };
        self.sim.trace.log_and_keep_for_report(node.0, "its Raft frames are dropped");
        self.sim.cluster.network.block_raft(node);
        self.sleep_for_fault_duration().await;
        self.sim.cluster.network.unblock_raft(&[node]);
        self.sim.trace.log_and_keep_for_report(node.0, "its Raft frames are delivered again");
    }

    async fn degrade_network(&self) {
        self.count_fault_as_injected();
        let once_in = self.prng.in_range(4..20);
        let degraded = NetworkFaultOptions {
            lost_once_in: once_in,
            late_once_in: once_in,
            late_us_max: self.prng.log_uniform(10_000, 3_000_000),
            duplicated_once_in: once_in,
            ..baseline_network_options(&self.sim)
        };
        self.sim.cluster.network.set_fault_options(degraded);
        self.sleep_for_fault_duration().await;
        self.sim.cluster.network.set_fault_options(baseline_network_options(&self.sim));
    }

    async fn crash_for_duration(&self, nodes: Vec<NodeId>) {
        self.count_fault_as_injected();
        for node in &nodes {
            self.sim.cluster.set_kept_down(*node, true);
            self.sim.cluster.crash_node(*node).await;
        }
        self.sleep_for_fault_duration().await;
        // A leader keeps the entries that a follower lacks. A new leader has purged them, and must send a snapshot.
        if nodes.len() == 1 && self.prng.is_true_once_in(2) {
            self.try_transfer_leader().await;
        }
        nodes.iter().for_each(|node| self.sim.cluster.set_kept_down(*node, false));
    }

    async fn pause_process(&self) {
        let Some(process) = self.sim.cluster.running_process(if self.prng.is_true_once_in(2) {
            self.leader_or_random_voter()
        } else {
            self.random_healthy_voter()
        }) else {
            return;
        };
        self.count_fault_as_injected();
        self.sim.trace.log_and_keep_for_report(process.id.0, "paused");
        self.sim.invariants.audit.record_slowdown_start(process.id);
        process.context.suspend();
        self.sleep_for_fault_duration().await;
        process.context.resume();
        self.tell_audit_checker_slowdown_ends(process.id);
        self.sim.trace.log_and_keep_for_report(process.id.0, "resumed");
    }

    async fn starve_process(&self) {
        let Some(process) = self.sim.cluster.running_process(self.random_healthy_voter()) else { return };
        self.count_fault_as_injected();
        self.sim.invariants.audit.record_slowdown_start(process.id);
        process.context.starve(self.prng.log_uniform(20, 2_000), self.prng.log_uniform(2_000, 6_000_000));
        self.sleep_for_fault_duration().await;
        process.context.starve(0, 0);
        self.tell_audit_checker_slowdown_ends(process.id);
    }

    fn jump_one_clock(&self) {
        let Some(process) = self.sim.cluster.running_process(self.random_healthy_voter()) else { return };
        self.count_fault_as_injected();
        let ms = self.prng.log_uniform(1_000, 900_000) as i64;
        let ms = if self.prng.is_true_once_in(2) { -ms } else { ms };
        self.sim.trace.log_and_keep_for_report(process.id.0, &format!("its wall clock jumps by {ms} ms"));
        self.sim.invariants.lifecycle.mark_clock_wrong(process.id);
        process.clock.shift_wall_clock_ms(ms);
    }

    async fn jump_all_clocks_and_back(&self) {
        self.count_fault_as_injected();
        let clocks: Vec<_> = self.sim.cluster.running_processes().into_iter().map(|process| process.clock).collect();
        let ms = self.prng.in_range(200_000..900_000) as i64;
        self.sim.trace.log_and_keep_for_report(0, &format!("all wall clocks jump by {ms} ms"));
        // This counts as one wrong clock, because nodes that see the jump must still keep the invariants about real
        // time.
        self.sim.invariants.lifecycle.mark_clock_wrong(NodeId(0));
        clocks.iter().for_each(|clock| clock.shift_wall_clock_ms(ms));
        self.sleep_for_fault_duration().await;
        clocks.iter().for_each(|clock| clock.shift_wall_clock_ms(-ms));
    }

    async fn slow_random_disk_for_duration(&self) {
        self.count_fault_as_injected();
        let node = self.random_healthy_voter();
        let (disk, latency_us_max) = (self.sim.cluster.disk(node), self.prng.log_uniform(20_000, 6_000_000));
        self.sim.invariants.audit.record_slowdown_start(node);
        disk.set_latency_and_stalls(DiskFaultOptions {
            latency_us: latency_us_max / 4..latency_us_max,
            stall_once_in: 10,
            stall_us_max: latency_us_max,
        });
        self.sleep_for_fault_duration().await;
        disk.set_latency_and_stalls(baseline_disk_options(&self.sim));
        self.tell_audit_checker_slowdown_ends(node);
    }

    /// Tells the audit checker when the slowdown of a node stops having effects.
    fn tell_audit_checker_slowdown_ends(&self, node: NodeId) {
        self.sim.invariants.audit.record_slowdown_end(node, self.sim.trace.elapsed() + AFTEREFFECT_MAX);
    }

    fn fail_next_write_of_random_voter(&self) {
        let node = self.random_healthy_voter();
        if self.sim.cluster.running_process(node).is_none() {
            return;
        }
        self.count_fault_as_injected();
        self.sim.cluster.allow_exit_on_disk_failure(node);
        self.sim.cluster.disk(node).fail_next_write();
    }

    async fn fill_random_disk_for_duration(&self) {
        let node = self.random_healthy_voter();
        if self.sim.cluster.running_process(node).is_none() {
            return;
        }
        self.count_fault_as_injected();
        self.sim.cluster.allow_exit_on_disk_failure(node);
        self.sim.cluster.disk(node).mark_full();
        self.sleep_for_fault_duration().await;
        self.sim.cluster.disk(node).clear_full();
    }

    /// True if one more voter may be lost permanently.
    fn can_lose_another_voter(&self) -> bool {
        self.sim.cluster.lost_voter_count() < self.sim.plan.tolerated_voter_losses()
    }

    /// Corrupts the disk of a node that is down. The node must refuse to start, unless the corruption is in an audit
    /// file that it does not read at startup.
    async fn corrupt_disk_and_check_detected(&self) {
        if !self.can_lose_another_voter() {
            return;
        }
        let node = self.random_healthy_voter();
        self.sim.cluster.set_kept_down(node, true);
        self.sim.cluster.crash_node(node).await;
        let kinds = [
            DiskCorruption::BitFlip,
            DiskCorruption::LostWrite,
            DiskCorruption::MisdirectedWrite,
            DiskCorruption::WatermarkFlip,
            DiskCorruption::WatermarkLost,
            DiskCorruption::AuditFlip,
        ];
        let kind = *self.prng.pick(&kinds).expect("six kinds");
        let description = self.sim.cluster.disk(node).corrupt(kind);
        self.sim.invariants.raft.forget_node(node);
        self.sim.invariants.restart.forget_node(node);
        self.sim.cluster.set_kept_down(node, false);
        let Some(description) = description else { return };
        self.stop_checking_audit_log(node);
        self.count_fault_as_injected();
        self.sim.trace.log_and_keep_for_report(node.0, &format!("disk corrupted: {description}"));
        let starts = self.sim.cluster.try_corrupt_start_then_mark_lost(node, &description).await;
        if starts && kind == DiskCorruption::AuditFlip {
            // A node does not read older audit files at startup. Verifying the audit log must find the corruption.
            let (files, key) = (self.sim.cluster.disk(node).file_contents(), self.sim.cluster.public_key(node));
            self.sim.invariants.audit.check_tampering_detected(node, &files, &key);
        } else {
            self.sim.violations.report_unless(Invariant::NoNodeFailure, !starts, || {
                format!("node {node} starts on a corrupted disk: {description}")
            });
        }
    }

    /// Wipes a disk. It then counts as a different disk: the others must ignore the node, and it must never be
    /// unsealed.
    async fn wipe_disk(&self) {
        if !self.can_lose_another_voter() {
            return;
        }
        let node = self.random_healthy_voter();
        self.sim.cluster.set_kept_down(node, true);
        self.sim.cluster.crash_node(node).await;
        self.count_fault_as_injected();
        self.sim.cluster.disk(node).wipe();
        self.sim.cluster.mark_wiped(node);
        self.sim.invariants.raft.forget_node(node);
        self.sim.invariants.restart.forget_node(node);
        self.stop_checking_audit_log(node);
        self.sim.cluster.set_kept_down(node, false);
    }

    /// Restores an old image of a node's disk after the node has made progress. If only the tables are restored, the
    /// watermark file reveals the rollback. If the whole disk is, the other nodes do. The node must never vote or
    /// acknowledge again.
    async fn roll_back_disk(&self) {
        if !self.can_lose_another_voter() {
            return;
        }
        let (cluster, node) = (&self.sim.cluster, self.random_healthy_voter());
        self.crash_and_keep_down(node).await;
        let image = cluster.disk(node).capture_image();
        cluster.set_kept_down(node, false);
        self.sleep_for_fault_duration().await;
        if !self.confirm_peers_know_latest_start(node).await
            || !self.can_lose_another_voter()
            || !cluster.voters_not_lost().contains(&node)
        {
            return;
        }
        self.count_fault_as_injected();
        self.crash_and_keep_down(node).await;
        let scope = if self.prng.is_true_once_in(2) { RollbackScope::Tables } else { RollbackScope::Whole };
        cluster.disk(node).restore_image(&image, scope);
        self.stop_checking_audit_log(node);
        self.sim.invariants.raft.on_disk_rollback(node);
        self.sim.invariants.restart.forget_node(node);
        cluster.mark_rolled_back(node);
        let description = format!("disk rolled back: {scope:?}");
        self.sim.trace.log_and_keep_for_report(node.0, &description);
        if scope == RollbackScope::Tables {
            cluster.set_kept_down(node, false);
            let starts = cluster.try_corrupt_start_then_mark_lost(node, &description).await;
            let message = || format!("node {node} starts on tables that are older than its watermark");
            self.sim.violations.report_unless(Invariant::NoNodeFailure, !starts, message);
        } else {
            cluster.set_kept_down(node, false);
        }
    }

    /// Returns true if the node runs and all others know of its latest start. Before that, it waits for them to persist
    /// it.
    async fn confirm_peers_know_latest_start(&self, node: NodeId) -> bool {
        let Some(process) = self.sim.cluster.running_process(node) else { return false };
        let starts = process.node.ledger().status().incarnation;
        let knows =
            |other: &SimProcess| other.id == node || other.node.ledger().known_start_count_of_peer(node) >= starts;
        if !self
            .sim
            .cluster
            .voters_not_lost()
            .iter()
            .all(|id| self.sim.cluster.running_process(*id).is_some_and(|other| knows(&other)))
        {
            return false;
        }
        tokio::time::sleep(PERSIST_WAIT).await;
        true
    }

    /// Tells the checkers that a fault has damaged the audit log of a node.
    fn stop_checking_audit_log(&self, node: NodeId) {
        self.sim.invariants.audit.stop_checking_log_of_node(node);
        self.sim.invariants.retired_intents.forget_tracked_intents();
    }

    async fn crash_and_keep_down(&self, node: NodeId) {
        self.sim.cluster.set_kept_down(node, true);
        self.sim.cluster.crash_node(node).await;
    }

    /// Flips a bit in a node's memory, so that its state diverges. A checkpoint must stop the node with that reason
    /// before anything else depends on the state, unless the node crashes before the flip reaches its disk.
    fn corrupt_state_hashes_in_memory(&self) {
        if !self.can_lose_another_voter() || !claviger_core::MUTANTS {
            return;
        }
        let Some(process) = self.sim.cluster.running_process(self.random_healthy_voter()) else { return };
        let Some(state) = process.node.ledger().status().state else { return };
        self.count_fault_as_injected();
        self.sim.cluster.mark_diverged(process.id, state.index);
        #[cfg(feature = "mutants")]
        process.node.ledger().corrupt_state_hashes();
    }

    async fn seal_one_node(&self) {
        let node = self.random_healthy_voter();
        let (invoked, call) = (self.sim.trace.next_unique_timestamp(), self.new_root_call(Operation::SealNode));
        let sealed = call.run_on_node(node, |process, ctx| {
            Box::pin(async move { process.node.unsealer().seal_node(ctx, ()).await.map(drop) })
        });
        if let Some(Ok(())) = sealed.await.answer {
            self.count_fault_as_injected();
            self.sim.invariants.sealed.record_nodes_sealed_directly(
                &[node],
                invoked,
                self.sim.trace.next_unique_timestamp(),
            );
            self.sim.trace.log_and_keep_for_report(node.0, "sealed by an operator");
            // Operators often also restart a node that they have sealed. It comes back before custodians unseal it.
            if self.prng.is_true_once_in(2) {
                self.sim.cluster.crash_node(node).await;
            }
        }
    }

    async fn seal_all_nodes(&self) {
        if request_seal_all(&self.sim, self.random_healthy_voter(), &self.prng).await {
            self.count_fault_as_injected();
        }
    }

    async fn inject_leader_transfer(&self) {
        if self.try_transfer_leader().await {
            self.count_fault_as_injected();
        }
    }

    /// Asks the leader to transfer its leadership. Returns true if that was acknowledged.
    async fn try_transfer_leader(&self) -> bool {
        let call = self.new_root_call(Operation::TransferLeader);
        let done = call.run_on_node(self.leader_or_random_voter(), |process, ctx| {
            Box::pin(async move { process.node.membership().transfer_leader(ctx).await.map(drop) })
        });
        matches!(done.await.answer, Some(Ok(())))
    }

    fn new_root_call(&self, operation: Operation) -> ApiCall<'_> {
        ApiCall {
            cluster: &self.sim.cluster,
            principal: &self.sim.root,
            operation,
            timeout: OPERATOR_CALL_TIMEOUT,
            prng: &self.prng,
        }
    }
}
