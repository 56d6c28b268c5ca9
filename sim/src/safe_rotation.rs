//! Rotates and uses keys under the rule `rotate_after_backup`, while nodes crash and links fail. Then the backups stop and all nodes
//! are lost, or the second region is cut off and the voters are lost. The recovered cluster must decrypt every ciphertext.
//!
//! The rule applies to all keys, and other workloads expect a rotation to be one change. So this scenario runs after them.

mod calls;

use self::calls::{Backup, RotationCalls};
use crate::invariants::Invariant;
use crate::invariants::recoverable::check_decrypts_after_recovery;
use crate::missed_recovery::{cut_links, poll_until};
use crate::prng::Prng;
use crate::recovery::{RECOVERY_TIMEOUT, recover_as_only_survivor, split_off_survivor_with_longest_log};
use crate::simulation::Simulation;
use crate::snapshot_restore::destroy_all_and_restore;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::NodeId;
use futures_util::future::join_all;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The numbers of this scenario's keys. The clients' keys have lower ones.
const KEYS: Range<u64> = 100..103;
const FAULT_COUNT: usize = 4;

/// Runs the scenario if the plan and the cluster allow it.
pub async fn maybe_rotate_and_recover(sim: &Arc<Simulation>) {
    let Some(second_region) = find_second_region(sim).filter(|_| sim.plan.safe_rotation) else { return };
    let prng = sim.new_prng_for_purpose("safe rotation");
    let is_takeover = !second_region.is_empty() && !prng.is_true_once_in(4);

    let scenario = RotationScenario { sim, calls: RotationCalls::new(sim), prng, second_region, is_takeover };
    scenario.run().await;
}

/// The learners. `None` if the cluster lacks the feature level, or if its members are changing or a learner is lost.
fn find_second_region(sim: &Simulation) -> Option<Vec<NodeId>> {
    let cluster = &sim.cluster;
    let ledger = cluster.running_process(cluster.leader()?)?.node.ledger().clone();
    let member_list = ledger.member_list()?;
    let voters = member_list.voters();
    let learners = Vec::from_iter(member_list.voters_and_learners().into_iter().filter(|id| !voters.contains(id)));

    let is_ready = ledger.view().feature_level() >= FeatureLevel::SAFE_ROTATION
        && ledger.status().voter_sets == [voters]
        && learners.iter().all(|id| cluster.generation_of_node(*id).is_some() && !cluster.lost_nodes().contains(id));
    is_ready.then_some(learners)
}

struct RotationScenario<'a> {
    sim: &'a Arc<Simulation>,
    calls: RotationCalls<'a>,
    prng: Prng,
    second_region: Vec<NodeId>,
    is_takeover: bool,
}

impl RotationScenario<'_> {
    /// Returns `None` after a violation of liveness.
    async fn run(&self) -> Option<()> {
        self.sim.trace.log_and_keep_for_report(0, "rotations wait for backups from now on");
        self.retry("turn the rule on", || self.calls.turn_rule_on()).await?;
        for key in KEYS {
            self.retry("create a key", || self.calls.create_key(key)).await?;
        }

        // After this rotation, a backup and the second region have all keys.
        let rotation = self.retry("rotate under the rule", || self.calls.rotate(KEYS.start));
        with_background(rotation, self.keep_backing_up()).await?;

        let load = join_all(KEYS.map(|key| self.keep_rotating_and_encrypting(key)));
        let backup = with_background(self.inject_faults_and_stop_copies(), load).await?;

        if self.is_takeover {
            self.take_over(backup.point.generation).await;
        } else {
            destroy_all_and_restore(self.sim, backup.bytes).await;
        }
        self.check_recovered_cluster().await
    }

    /// Returns the newest confirmed backup. Before a takeover, later ones may exist.
    async fn inject_faults_and_stop_copies(&self) -> Option<Backup> {
        with_background(self.inject_faults(), self.keep_backing_up()).await;
        let backup = self.back_up().await?;

        let time_until_loss = self.pause(5_000..45_000);
        if self.is_takeover {
            self.sim.trace.log_and_keep_for_report(0, "the second region is cut off");
            self.isolate(&self.second_region);
            with_background(time_until_loss, self.keep_backing_up()).await;
        } else {
            self.sim.trace.log_and_keep_for_report(0, "the backups stop");
            time_until_loss.await;
        }
        Some(backup)
    }

    async fn inject_faults(&self) {
        let cluster = &self.sim.cluster;
        for _ in 0..FAULT_COUNT {
            self.pause(1_000..8_000).await;
            let Some(&victim) = self.prng.pick(&cluster.members_not_lost()) else { return };

            if self.prng.is_true_once_in(2) {
                cluster.crash_node(victim).await;
            } else {
                self.isolate(&[victim]);
                self.pause(1_000..8_000).await;
                cluster.network.heal_partitions();
            }
        }
    }

    async fn keep_rotating_and_encrypting(&self, key: u64) {
        loop {
            self.calls.encrypt(key).await;
            self.pause(200..4_000).await;
            self.calls.rotate(key).await;
            self.calls.check_version_numbers(key).await;
        }
    }

    /// Sometimes confirms the previous backup again, as a slow second backup program would.
    async fn keep_backing_up(&self) {
        let mut previous = None;
        while let Some(backup) = self.back_up().await {
            self.pause(500..5_000).await;
            if let Some(old) = previous.replace(backup).filter(|_| self.prng.is_true_once_in(3)) {
                self.calls.confirm_backup(&old).await;
            }
        }
    }

    async fn back_up(&self) -> Option<Backup> {
        let backup = self.retry("save a snapshot", || self.calls.save_backup()).await?;
        // Versions that are prepared during the upload are older than the confirmation, but not in the backup.
        self.pause(0..3_000).await;
        self.retry("confirm a backup", || self.calls.confirm_backup(&backup)).await?;
        Some(backup)
    }

    /// Recovers from the learner with the longest log, as the runbook says.
    async fn take_over(&self, generation: u64) {
        let cluster = &self.sim.cluster;
        let are_running = async || self.second_region.iter().all(|id| cluster.running_process(*id).is_some());
        poll_until(self.sim, RECOVERY_TIMEOUT, are_running).await;

        let (survivor, _) =
            split_off_survivor_with_longest_log(self.sim, self.second_region[0], self.second_region.clone());
        for id in cluster.node_ids().into_iter().filter(|id| *id != survivor) {
            cluster.destroy_node(id).await;
        }

        self.sim.trace.log_and_keep_for_report(survivor.0, "takes over");
        cluster.set_voter(survivor, true);
        recover_as_only_survivor(self.sim, survivor, generation, &self.prng).await;
    }

    async fn check_recovered_cluster(&self) -> Option<()> {
        for issued in &self.calls.ciphertexts() {
            let answer = self.retry("decrypt after the recovery", || self.calls.decrypt(issued)).await?;
            check_decrypts_after_recovery(&self.sim.violations, issued, answer);
        }

        // Twice, because the first rotation may only promote a prepared version.
        for key in KEYS.chain(KEYS) {
            self.retry("override the rule", || self.calls.force_rotation(key)).await?;
            self.retry("read a key", || self.calls.check_version_numbers(key)).await?;
        }
        Some(())
    }

    async fn retry<T, F: Future<Output = Option<T>>>(&self, goal: &str, attempt: impl Fn() -> F) -> Option<T> {
        let mut result = None;
        let succeeded = poll_until(self.sim, RECOVERY_TIMEOUT, async || {
            result = attempt().await;
            result.is_some()
        })
        .await;

        self.sim.violations.report_unless(Invariant::Liveness, succeeded, || format!("the cluster does not {goal}"));
        result
    }

    fn isolate(&self, nodes: &[NodeId]) {
        let others = Vec::from_iter(self.sim.cluster.node_ids().into_iter().filter(|id| !nodes.contains(id)));
        cut_links(self.sim, nodes, &others);
    }

    async fn pause(&self, range_ms: Range<u64>) {
        sleep(Duration::from_millis(self.prng.in_range(range_ms))).await;
    }
}

/// Runs both futures, and drops `background` when `main` has finished.
pub(crate) async fn with_background<T>(main: impl Future<Output = T>, background: impl Future) -> T {
    let mut main = Box::pin(main);
    tokio::select! {
        biased;
        result = &mut main => result,
        _ = Box::pin(background) => main.await,
    }
}
