//! Cuts the learners off in three rounds, one of them without the rule. In each round, a program uses keys on all nodes, an
//! administrator changes the cluster, and one more fault may happen.

use super::calls::{RegionCalls, RegionKey};
use super::open_all_members;
use super::revocation::await_all_nodes;
use crate::faults::AFTEREFFECT_MAX;
use crate::invariants::Invariant;
use crate::invariants::cut_off::{CutOffChecker, KeyUse, LearnerWarnings};
use crate::missed_recovery::{cut_links, poll_until};
use crate::prng::Prng;
use crate::safe_rotation::with_background;
use crate::simulation::Simulation;
use claviger_core::decide::read_leases;
use claviger_core::error::Error;
use claviger_core::name::NodeId;
use claviger_server::service::STALE_MS_MAX;
use futures_util::future::{join, join_all};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const ROUNDS: u64 = 3;
const SHORTENED_RULE: Duration = Duration::from_secs(10);
/// How long a learner may take to notice the cut. Calls wait for that, unless the node's `request_wait` is shorter.
const DETECTION_MAX: Duration = Duration::from_secs(6);
/// A learner counts from its last confirmed round, with a clock that may be fast, and keeps two seconds for its last answer.
const EARLY_END_MAX: Duration = Duration::from_secs(6);
/// A cut lasts this much longer than the rule's time.
const OVERTIME: Duration = Duration::from_secs(12);
/// Longer than the ten minutes for which nodes resend a root key to a member without a lease.
const LONG_CUT: Duration = Duration::from_secs(660);
/// The learner may need a snapshot.
const RECONNECTION_MAX: Duration = Duration::from_secs(120);

/// What happens besides the cut. Most of these faults hit one learner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RoundFault {
    None,
    LinkFlaps,
    Pause,
    Restart,
    Removal,
    DiskHangs,
    /// The links stay up, so the learner is not cut off, and must not answer from old records.
    OnlyDiskHangs,
    ClockJump,
    /// A voter is cut off together with the learners. The other side may then lack a majority too.
    VoterCutOff,
}

impl RoundFault {
    /// A removal comes last, because it may leave no learner.
    fn draw(prng: &Prng, is_last_round: bool) -> RoundFault {
        use RoundFault::*;
        if is_last_round && prng.is_true_once_in(4) {
            return Removal;
        }
        let faults = [None, LinkFlaps, Pause, Restart, DiskHangs, OnlyDiskHangs, ClockJump, VoterCutOff];
        *prng.pick(&faults).expect("not empty")
    }
}

/// Returns `None` after a violation of liveness.
pub async fn run_rounds(sim: &Arc<Simulation>, calls: &RegionCalls<'_>, learners: &[NodeId]) -> Option<()> {
    let prng = sim.new_prng_for_purpose("cuts between regions");
    let round_without_rule = prng.in_range(1..ROUNDS);

    for number in 1..=ROUNDS {
        let seconds = if number == round_without_rule { 0 } else { prng.in_range(20..61) };
        let round = Round {
            sim,
            calls,
            prng: sim.new_prng_for_purpose(&format!("cut {number} between regions")),
            checker: CutOffChecker::new(sim.violations.clone()),
            learners,
            victim: *prng.pick(learners)?,
            fault: RoundFault::draw(&prng, number == ROUNDS),
            rule: Duration::from_secs(seconds),
            ciphertexts: Mutex::default(),
        };
        round.run().await?;
    }
    Some(())
}

struct Round<'a> {
    sim: &'a Arc<Simulation>,
    calls: &'a RegionCalls<'a>,
    prng: Prng,
    checker: CutOffChecker,
    learners: &'a [NodeId],
    victim: NodeId,
    fault: RoundFault,
    /// Zero if the rule is off.
    rule: Duration,
    /// The last one that each node has made while it was cut off.
    ciphertexts: Mutex<BTreeMap<NodeId, Vec<u8>>>,
}

impl Round<'_> {
    async fn run(&self) -> Option<()> {
        self.calls.set_rule(self.rule).await?;
        self.calls.retry("store the leases", async || self.learners.iter().all(|id| self.has_lease(*id))).await?;

        let mut others = self.sim.cluster.members_not_lost();
        others.retain(|id| !self.learners.contains(id));
        let groups = self.learners.chunks(1).chain([&others[..]]);
        let program = join_all(groups.map(|nodes| self.keep_using_keys(nodes)));

        let has_new_root = with_background(self.cut_and_disturb(), program).await?;
        if has_new_root && !self.rule.is_zero() && self.prng.is_true_once_in(4) {
            self.log(0, "the cut goes on for a long time");
            sleep(LONG_CUT).await;
        }

        self.reconnect();
        let program = join_all(self.learners.chunks(1).map(|nodes| self.keep_using_keys(nodes)));
        with_background(self.check_learners_return(), program).await;
        open_all_members(self.sim, self.calls).await?;

        self.check_ciphertexts_decrypt().await?;
        self.calls.enable_key().await
    }

    /// True if the learner's lease, or the lack of one, matches the rule.
    fn has_lease(&self, learner: NodeId) -> bool {
        let Some(process) = self.sim.cluster.running_process(learner) else { return false };
        let view = process.node.ledger().view();
        let leases = read_leases(&view, view.applied_position().cluster_time).unwrap_or_default();

        let lease = leases.iter().find(|lease| lease.node == learner);
        Duration::from_millis(lease.map_or(0, |lease| lease.serve_cut_off_ms)) == self.rule
    }

    /// Returns true if the learners have missed a new root key.
    async fn cut_and_disturb(&self) -> Option<bool> {
        self.pause(3_000..6_000).await;
        self.log(self.victim.0, &format!("a round begins, with the fault {:?}", self.fault));

        if self.fault != RoundFault::OnlyDiskHangs {
            self.cut();
            self.expect_answers();
        }
        let (fault, has_new_root) = join(self.inject_fault(), self.change_cluster()).await;
        fault?;
        has_new_root
    }

    fn cut(&self) {
        let now = self.sim.trace.elapsed();
        let mut region = self.learners.to_vec();
        for learner in self.learners {
            self.checker.record_cut(*learner, now, self.rule);
        }

        if self.fault == RoundFault::VoterCutOff {
            let voter = self.calls.voter();
            self.checker.record_cut(voter, now, Duration::ZERO);
            region.push(voter);
        }

        let others = Vec::from_iter(self.sim.cluster.node_ids().into_iter().filter(|id| !region.contains(id)));
        cut_links(self.sim, &region, &others);
        self.log(0, &format!("{region:?} are cut off"));
    }

    /// Until the time of the first cut ends, even if the link flaps.
    fn expect_answers(&self) {
        let now = self.sim.trace.elapsed();
        let do_calls_wait = self.sim.plan.request_wait > DETECTION_MAX;
        let start = if do_calls_wait { now } else { now + DETECTION_MAX };

        let must_answer = |learner: &&NodeId| match self.fault {
            RoundFault::Pause | RoundFault::Restart | RoundFault::DiskHangs => **learner != self.victim,
            RoundFault::LinkFlaps => do_calls_wait,
            _ => true,
        };
        for learner in self.learners.iter().filter(must_answer) {
            self.checker.expect_answers(*learner, start..now + self.rule.saturating_sub(EARLY_END_MAX));
        }
    }

    /// A removed learner gets no leader again, so its limit stays.
    fn reconnect(&self) {
        for id in self.sim.cluster.members_not_lost() {
            self.checker.record_reconnection(id);
        }
        self.sim.cluster.network.heal_partitions();
        self.log(0, "the links are back");
    }

    /// Returns when the rule's time is well over.
    async fn inject_fault(&self) -> Option<()> {
        let cluster = &self.sim.cluster;
        let victim = self.victim;
        let end = sleep(self.rule + OVERTIME);
        self.pause(0..10_000).await;

        let process = cluster.running_process(victim)?;
        match self.fault {
            RoundFault::None | RoundFault::VoterCutOff => {}
            RoundFault::LinkFlaps => {
                for _ in 0..self.prng.in_range(1..6) {
                    self.reconnect();
                    sleep(Duration::from_millis(self.prng.log_uniform(50, 4_000))).await;
                    self.cut();
                    self.pause(500..8_000).await;
                }
                sleep(self.rule + OVERTIME).await;
            }
            RoundFault::Pause => self.stall_victim(|| process.context.suspend(), || process.context.resume()).await,
            RoundFault::DiskHangs | RoundFault::OnlyDiskHangs => {
                let disk = cluster.disk(victim);
                self.stall_victim(|| disk.set_hung(true), || disk.set_hung(false)).await;
            }
            RoundFault::Restart => {
                drop(process);
                cluster.crash_node(victim).await;
                self.checker.record_cut(victim, self.sim.trace.elapsed(), Duration::ZERO);
            }
            RoundFault::Removal => self.calls.remove(victim).await?,
            RoundFault::ClockJump => {
                let ms = self.prng.log_uniform(10_000, 86_400_000) as i64;
                let ms = if self.prng.is_true_once_in(2) { -ms } else { ms };
                self.log(victim.0, &format!("its wall clock jumps by {ms} ms"));

                process.clock.shift_wall_clock_ms(ms);
                sleep(self.rule + OVERTIME).await;
                process.clock.shift_wall_clock_ms(-ms);
            }
        }

        end.await;
        Some(())
    }

    /// The stall may end before or after the rule's time.
    async fn stall_victim(&self, begin: impl FnOnce(), end: impl FnOnce()) {
        let audit = &self.sim.invariants.audit;
        audit.record_slowdown_start(self.victim);
        self.log(self.victim.0, "stalls");
        begin();

        self.pause(5_000..(self.rule + OVERTIME).as_millis() as u64).await;

        end();
        self.log(self.victim.0, "goes on");
        audit.record_slowdown_end(self.victim, self.sim.trace.elapsed() + AFTEREFFECT_MAX);
        self.pause(2_000..4_000).await;
    }

    /// Returns true if it has rotated the root key.
    async fn change_cluster(&self) -> Option<bool> {
        if self.fault == RoundFault::VoterCutOff {
            return Some(false);
        }
        let is_cut_steady = ![RoundFault::LinkFlaps, RoundFault::OnlyDiskHangs].contains(&self.fault);
        let keeps_old_lease = is_cut_steady && !self.rule.is_zero();

        self.pause(0..12_000).await;
        if keeps_old_lease && self.prng.is_true_once_in(2) {
            let shorter = if self.prng.is_true_once_in(2) { SHORTENED_RULE } else { Duration::ZERO };
            self.calls.set_rule(shorter).await?;
        }
        self.revoke_key().await?;

        if self.prng.is_true_once_in(2) {
            let primary = self.calls.rotate_key().await?;
            if keeps_old_lease {
                let is_retired = self.calls.retire_versions_below(primary).await;
                self.sim.violations.report_unless(Invariant::Decryptable, !is_retired, || {
                    format!("the versions below {primary} are retired while a cut-off learner may encrypt with them")
                });
            }
        }

        let rotates_root = is_cut_steady && self.prng.is_true_once_in(2);
        if rotates_root {
            self.calls.rotate_root().await?;
        }
        Some(rotates_root)
    }

    async fn revoke_key(&self) -> Option<()> {
        let revision = self.calls.disable_key().await?;
        let mut warnings = await_all_nodes(self.calls, revision).await;
        self.log(0, &format!("the key is disabled, with warnings about {warnings:?}"));

        // The command cannot tell why the learner lags, but its warning is no excuse here.
        if self.fault == RoundFault::OnlyDiskHangs {
            warnings = warnings.map(|_| LearnerWarnings::new());
        }
        if let Some(warnings) = warnings {
            self.checker.record_revocation(self.sim.trace.elapsed(), warnings);
        }
        Some(())
    }

    async fn keep_using_keys(&self, nodes: &[NodeId]) {
        while let Some(&node) = self.calls.prng.pick(nodes) {
            self.use_key(node, RegionKey::Rotated).await;
            self.use_key(node, RegionKey::Revoked).await;
            sleep(Duration::from_millis(self.calls.prng.in_range(100..1_500))).await;
        }
    }

    async fn use_key(&self, node: NodeId, key: RegionKey) {
        let allow_stale_ms = if self.calls.prng.is_true_once_in(3) { STALE_MS_MAX } else { 0 };
        let result = self.calls.encrypt(node, key, allow_stale_ms).await;
        let Some(received) = result.received else { return };

        let served = result.responded.filter(|_| result.served).map(|responded| responded.at);
        let key_use = KeyUse { node, received: received.at, served };
        if key == RegionKey::Revoked {
            return self.checker.check_use_of_revoked_key(key_use);
        }

        let answer = result.answer.map(|answer| {
            let encrypted = answer?;
            if encrypted.is_cut_off {
                self.ciphertexts.lock().insert(node, encrypted.ciphertext);
            }
            Ok::<_, Error>(if encrypted.is_cut_off { "cut off" } else { "current" })
        });
        self.log(node.0, &format!("encrypts: {answer:?}"));
        self.checker.check_use(key_use);
    }

    /// Only a learner that has restarted may need custodians.
    async fn check_learners_return(&self) {
        let is_gone = [RoundFault::Restart, RoundFault::Removal].contains(&self.fault);
        let staying = Vec::from_iter(self.learners.iter().copied().filter(|id| !is_gone || *id != self.victim));

        let are_back = poll_until(self.sim, RECONNECTION_MAX, async || self.calls.are_current(&staying).await).await;
        self.sim.violations.report_unless(Invariant::Liveness, are_back, || {
            format!("learners {staying:?} are not all open and current {RECONNECTION_MAX:?} after the cut")
        });
    }

    async fn check_ciphertexts_decrypt(&self) -> Option<()> {
        let ciphertexts = std::mem::take(&mut *self.ciphertexts.lock());
        for (node, ciphertext) in ciphertexts {
            let mut decrypts = None;
            let attempt = async || {
                decrypts = self.calls.decrypts(ciphertext.clone()).await;
                decrypts.is_some()
            };
            self.calls.retry("decrypt after the cut", attempt).await?;

            self.sim.violations.report_unless(Invariant::Decryptable, decrypts == Some(true), || {
                format!("a ciphertext that node {node} made while it was cut off does not decrypt")
            });
        }
        Some(())
    }

    fn log(&self, actor: u64, message: &str) {
        self.sim.trace.log_and_keep_for_report(actor, message);
    }

    async fn pause(&self, range_ms: Range<u64>) {
        sleep(Duration::from_millis(self.prng.in_range(range_ms))).await;
    }
}
