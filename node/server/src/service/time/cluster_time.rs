//! Advances cluster time. Dates and the expiry of request ids, tickets and approvals depend on it. Cluster time cannot go back, so it is
//! never advanced beyond the clocks of most voters. It advances only while an open node reaches a majority. After an outage it must catch
//! up before anything is decided.

use crate::service::Service;
use claviger_core::decide::{AHEAD_MS_MAX, VoterClocks};
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::name::NodeId;
use claviger_core::time::UnixMs;
use claviger_core::txn::TxnOutcome;
use claviger_core::{buggify, mutation};
use claviger_env::runtime;
use claviger_ledger::{ClusterTimeReading, LedgerView, ProposeFailed, RaftRole};
use futures_util::future::join_all;
use std::sync::Weak;
use std::time::Duration;

/// How long a node accepts a cluster time that differs from its clock, before it asks the voters again.
const COMPARE_CLOCKS_EVERY: Duration = Duration::from_secs(60);
/// How often a node checks whether a tick is due.
const TICK_CHECK_EVERY: Duration = Duration::from_secs(1);
/// Number of ticks that are proposed when the simulator takes the rare branch "ticks come in swarms".
const TICK_BURST_COUNT: u32 = 24;
const TICK_BURST_GAP: Duration = Duration::from_millis(15);

/// Advances cluster time whenever it has stood still for `tick_ms`, until the node is dropped. Every open node does this, because the
/// leader may be sealed.
pub(crate) async fn tick_cluster_time_loop(service: Weak<Service>) {
    let mut pause = TICK_CHECK_EVERY;
    loop {
        runtime::sleep(std::mem::replace(&mut pause, TICK_CHECK_EVERY)).await;
        let Some(service) = service.upgrade() else { return };

        let interval = Duration::from_millis(service.config.timings.tick_ms);
        let age = service.ledger.cluster_time_and_age().age;
        if !service.seal.is_open() || age < interval {
            continue;
        }
        // Followers wait a little longer than the leader, because one proposal is enough.
        if age < interval + interval / 4 && service.ledger.status().role != RaftRole::Leader {
            continue;
        }

        // If the tick is refused, another node was faster. If it fails, the next iteration tries again.
        if let Some(reports) = service.query_clocks_of_voters().await
            && service.advance_cluster_time_to_voter_clocks(&reports).await.is_none()
        {
            // Cluster time is ahead of the clocks, perhaps by days.
            pause = pause.max(interval / 4);
        }

        if buggify!("ticks come in swarms") {
            service.propose_tick_burst();
        }
    }
}

/// The clocks of those nodes that have answered. They are a majority of the nodes that were asked.
struct ClockReports {
    clocks: Vec<ReportedClock>,
    asked: usize,
    majority: VoterClocks,
}

struct ReportedClock {
    /// The node's clock. A node of release 0.1.0 reports 0.
    time: UnixMs,
    has_leapt: bool,
}

impl ClockReports {
    /// Returns the time that most clocks have reached. A clock that has jumped counts only up to `trusted`.
    fn majority_time_without_leaps(&self, trusted: UnixMs) -> UnixMs {
        let times = self.clocks.iter().map(|clock| if clock.has_leapt { clock.time.min(trusted) } else { clock.time });
        VoterClocks::from_clocks(times.collect(), self.asked).map_or(UnixMs(0), |majority| majority.earliest)
    }
}

impl Service {
    /// Returns true if cluster time differs from this node's clock, and the voters were not asked for their clocks recently.
    pub(in crate::service) fn must_compare_clocks(&self, view: &LedgerView) -> bool {
        if !self.cluster_time_differs_from_own_clock(view.applied_position().cluster_time) {
            return false;
        }

        match self.clocks_compared_at.try_lock() {
            Ok(compared_at) => self.is_clock_comparison_due(*compared_at),
            // The voters are being asked right now, so the caller must wait for the result.
            Err(_) => true,
        }
    }

    /// If cluster time lags, advances it to the clocks of most voters. If cluster time is ahead, it cannot go back. In that case dates
    /// follow this node's clock, provided that most voters confirm the clock.
    pub(crate) async fn sync_cluster_time_with_voter_clocks(&self) {
        let mut compared_at = self.clocks_compared_at.lock().await;
        let before = self.ledger.applied_position().cluster_time;
        if !self.cluster_time_differs_from_own_clock(before) || !self.is_clock_comparison_due(*compared_at) {
            return;
        }

        // If most voters do not answer, leave `compared_at` unchanged, so that the voters are asked again. That way the time is right for
        // the first decision after the outage.
        let Some(reports) = self.query_clocks_of_voters().await else { return };
        let majority = reports.majority;
        let clock = self.clock_watch.read_and_detect_jump();
        *compared_at = Some(self.boottime());

        let is_near = |time: UnixMs| time.0.abs_diff(clock.now.0) <= AHEAD_MS_MAX;
        self.clock_watch.set_confirmed_by_voters(is_near(majority.earliest) && is_near(majority.latest));

        // Nodes of 0.1.0 report 0 as their clock.
        if majority.earliest > UnixMs(0) && clock.now.ms_since(majority.earliest) > AHEAD_MS_MAX {
            tracing::warn!(clock = %clock.now, others = %majority.earliest, "this node's clock is ahead of most voters' clocks: correct it");
        }

        match self.advance_cluster_time_to_voter_clocks(&reports).await {
            Some(Ok(TxnOutcome::Accepted(_))) => {
                tracing::info!(from = %before, "cluster time had stood still, and has caught up with the clocks of most voters");
            }
            Some(Err(_)) => *compared_at = None,
            Some(Ok(TxnOutcome::Refused(_))) | None => {}
        }
    }

    /// Returns None if cluster time has already reached the clocks of most voters.
    async fn advance_cluster_time_to_voter_clocks(
        &self,
        reports: &ClockReports,
    ) -> Option<Result<TxnOutcome, ProposeFailed>> {
        let ClusterTimeReading { time: before, age } = self.ledger.cluster_time_and_age();
        let clock = self.clock_watch.read_and_detect_jump();

        // One bad time source can set all clocks, so a clock that has jumped counts only for the time that has really passed.
        let elapsed = before.plus_ms(age.as_millis().try_into().unwrap_or(u64::MAX));
        let trusted = if clock.since_jump.is_some() { elapsed.max(clock.without_jumps) } else { elapsed };

        let to = if mutation!(TickedByOneClock) { clock.now } else { reports.majority_time_without_leaps(trusted) };
        self.ledger.advance_cluster_time(to, self.config.leader_wait).await
    }

    /// Proposes many ticks of one millisecond each, without waiting for their outcomes. If the leader is cut off, Raft later truncates
    /// all of them from its log.
    fn propose_tick_burst(&self) {
        for n in 0..TICK_BURST_COUNT {
            let ledger = self.ledger.clone();
            let wait = self.config.leader_wait;
            runtime::spawn(async move {
                runtime::sleep(TICK_BURST_GAP * n).await;
                ledger.advance_cluster_time(ledger.applied_position().cluster_time.plus_ms(1), wait).await
            });
        }
    }

    /// The first cluster time of a new cluster: the time that most of its nodes' clocks have reached.
    pub(crate) async fn query_initial_cluster_time(&self) -> Result<UnixMs, Error> {
        let nodes = self.configured_peers().into_iter().chain([self.config.node]).collect();
        let time = self.query_clocks(nodes).await.ok_or(UnavailableReason::NoQuorum)?.majority.earliest;
        Ok(if time > UnixMs(0) { time } else { self.env.clock.now() })
    }

    /// Returns true if dates decided at this cluster time would be wrong.
    fn cluster_time_differs_from_own_clock(&self, cluster_time: UnixMs) -> bool {
        self.env.clock.now().0.abs_diff(cluster_time.0) > AHEAD_MS_MAX
    }

    fn is_clock_comparison_due(&self, compared_at: Option<Duration>) -> bool {
        let since_jump = self.clock_watch.read_and_detect_jump().since_jump;
        compared_at
            .map(|at| self.elapsed_since(at))
            .is_none_or(|age| age > COMPARE_CLOCKS_EVERY || since_jump.is_some_and(|since| since < age))
    }

    /// The time at which the waiting period before a destruction begins. It follows the clocks of most voters, so that
    /// a slow clock cannot shorten the period.
    pub(in crate::service) async fn destruction_wait_start(&self) -> Result<UnixMs, Error> {
        let majority = self.query_voter_clocks().await.ok_or(UnavailableReason::NoQuorum)?;
        let clock = self.clock_watch.read_and_detect_jump();
        Ok(if clock.since_jump.is_some() { majority.latest.max(clock.without_jumps) } else { majority.latest })
    }

    /// Asks every voter now. Returns None if most do not answer.
    pub(crate) async fn query_voter_clocks(&self) -> Option<VoterClocks> {
        self.query_clocks_of_voters().await.map(|reports| reports.majority)
    }

    async fn query_clocks_of_voters(&self) -> Option<ClockReports> {
        let members = self.ledger.status().members;
        self.query_clocks(members.into_iter().filter(|(_, votes)| *votes).map(|(node, _)| node).collect()).await
    }

    /// Returns None if most of the nodes do not answer.
    async fn query_clocks(&self, nodes: Vec<NodeId>) -> Option<ClockReports> {
        let answers = join_all(nodes.iter().map(|node| self.query_node_status(*node))).await;
        let clocks: Vec<_> = answers
            .into_iter()
            .filter_map(|answer| answer.report)
            .map(|report| ReportedClock { time: UnixMs(report.clock_ms), has_leapt: report.clock_leapt })
            .collect();

        let majority = VoterClocks::from_clocks(clocks.iter().map(|clock| clock.time).collect(), nodes.len())?;
        let jumped = clocks.iter().any(|clock| clock.has_leapt);
        Some(ClockReports { clocks, asked: nodes.len(), majority: VoterClocks { jumped, ..majority } })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::{TEST_TIMEOUT, TestCluster, run_with_paused_clock, unseal_with_shares};
    use claviger_core::codec::Canonical;
    use claviger_core::name::KeyHash;
    use claviger_core::policy::{DeniedRecord, Operation};
    use claviger_core::record::RecordView;
    use claviger_env::clock::Clock;
    use std::sync::Arc;

    const OUTAGE: Duration = Duration::from_secs(3 * 3_600);

    /// Runs three hours ahead of another clock.
    struct AheadClock(Arc<dyn Clock>);

    impl Clock for AheadClock {
        fn now(&self) -> UnixMs {
            self.0.now().plus_ms(OUTAGE.as_millis() as u64)
        }
        fn boottime(&self) -> Duration {
            self.0.boottime()
        }
    }

    /// Denies a certificate on node 1, and returns the date in the record.
    async fn deny_certificate_and_read_date(cluster: &TestCluster, key: KeyHash) -> UnixMs {
        let node = cluster.node(1);
        let ctx = node.service().begin_request_for_certificate(Some(&cluster.admin.der), Operation::DenyCertificate);
        node.service().deny_certificate(&ctx, key, None).await.unwrap();
        let record = node.ledger().view().record(&DeniedRecord::record_key(&key)).unwrap();
        DeniedRecord::from_bytes(&record.value).unwrap().since
    }

    #[test]
    fn first_change_after_an_outage_has_the_right_date() {
        run_with_paused_clock(async {
            let cluster = TestCluster::start_initialized_and_sealed().await;
            (1..=3).for_each(|n| cluster.kill_node(n));
            runtime::sleep(OUTAGE).await;
            for n in 1..=3 {
                cluster.start_node(n).await;
            }
            cluster.node(1).ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
            unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
            let clock = cluster.envs[&1].clock.clone();
            let before = clock.now();
            let dated = deny_certificate_and_read_date(&cluster, KeyHash([1; 32])).await;
            assert!((before..=clock.now()).contains(&dated), "{dated} at {before}");
        });
    }

    #[test]
    fn one_wrong_clock_is_measured_and_does_not_move_cluster_time() {
        run_with_paused_clock(async {
            let mut cluster = TestCluster::start_initialized_and_sealed().await;
            let right = cluster.envs[&1].clock.clone();
            cluster.kill_node(1);
            cluster.envs.get_mut(&1).unwrap().clock = Arc::new(AheadClock(right.clone()));
            cluster.start_node(1).await;
            cluster.node(1).ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
            unseal_with_shares(&cluster, &cluster.node(2)).await.unwrap();
            let mut open = cluster.node(1).service().seal.subscribe();
            open.wait_for(|open| open.then_some(())).await.unwrap();
            let dated = deny_certificate_and_read_date(&cluster, KeyHash([1; 32])).await;
            assert!(dated.ms_since(right.now()) <= AHEAD_MS_MAX, "{dated} at {}", right.now());

            for (n, offset) in [(1, 10_800.0), (2, 0.0)] {
                cluster.node(n).service().update_clock_offset_metric().await;
                let metrics = cluster.node(n).metrics_text();
                let value = metrics.lines().find_map(|line| line.strip_prefix("claviger_clock_offset_seconds "));
                assert_eq!(value.unwrap().parse::<f64>().unwrap().round(), offset);
            }
        });
    }

    #[test]
    fn founder_and_only_open_node_with_wrong_clock_ticks_by_the_other_clocks() {
        run_with_paused_clock(async {
            let mut cluster = TestCluster::new_without_running_nodes(&[], false, false);
            let right = cluster.envs[&1].clock.clone();
            cluster.envs.get_mut(&1).unwrap().clock = Arc::new(AheadClock(right.clone()));
            for n in 1..=3 {
                cluster.start_node(n).await;
            }
            let node = cluster.node(1);
            let outcome = node.init_cluster_without_caller(cluster.init_request()).await.unwrap();
            let files = cluster.custodians.iter().zip(&outcome.shares);
            cluster.shares = files.map(|(who, (_, file))| who.decrypt_share_file(file)).collect();
            assert!(node.ledger().applied_position().cluster_time <= right.now());
            unseal_with_shares(&cluster, &node).await.unwrap();
            for n in [2, 3] {
                cluster.node(n).service().seal.subscribe().wait_for(|open| open.then_some(())).await.unwrap();
                cluster.seal_node_manually(n).await;
            }
            // Keeps the comparison of clocks from ticking first.
            let _comparison = node.service().clocks_compared_at.lock().await;
            runtime::sleep(Duration::from_secs(200)).await;
            let time = node.ledger().applied_position().cluster_time;
            assert!(time <= right.now() && right.now().ms_since(time) < 80_000, "{time} at {}", right.now());
        });
    }

    #[test]
    fn clocks_that_have_leapt_count_only_for_the_trusted_time() {
        let time = |clocks: &[(u64, bool)]| {
            let clocks = clocks.iter().map(|&(time, has_leapt)| ReportedClock { time: UnixMs(time), has_leapt });
            let majority = VoterClocks { earliest: UnixMs(0), latest: UnixMs(0), jumped: false };
            ClockReports { clocks: clocks.collect(), asked: 3, majority }.majority_time_without_leaps(UnixMs(10)).0
        };
        assert_eq!(time(&[(99, true), (50, false), (50, false)]), 50);
        assert_eq!(time(&[(99, true), (99, true), (99, false)]), 10);
        assert_eq!(time(&[(5, true), (99, false)]), 5);
    }
}
