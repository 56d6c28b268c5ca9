//! Cluster time advances only while an open node reaches a majority. After an outage it must catch up before anything is decided: dates,
//! and the expiry of tickets and approvals, depend on it.

use super::Service;
use claviger_core::decide::{AHEAD_MS_MAX, VoterClocks};
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::time::UnixMs;
use claviger_core::txn::TxnOutcome;
use claviger_ledger::LedgerView;
use futures_util::future::join_all;
use std::time::Duration;

/// How long a node accepts a cluster time that differs from its clock, before it asks the voters again.
const COMPARE_CLOCKS_EVERY: Duration = Duration::from_secs(60);

impl Service {
    /// True if cluster time differs from this node's clock, and the voters were not asked for their clocks recently.
    pub(super) fn must_compare_clocks(&self, view: &LedgerView) -> bool {
        self.cluster_time_differs_from_own_clock(view.applied_position().cluster_time)
            && match self.clocks_compared_at.try_lock() {
                Ok(compared_at) => self.is_clock_comparison_due(*compared_at),
                // They are being asked now: wait for the result.
                Err(_) => true,
            }
    }

    /// If cluster time lags, advances it to the clocks of most voters. If it is ahead, it cannot go back: dates then follow this node's
    /// clock, if most voters confirm that.
    pub(crate) async fn sync_cluster_time_with_voter_clocks(&self) {
        let mut compared_at = self.clocks_compared_at.lock().await;
        let before = self.ledger.applied_position().cluster_time;
        if !self.cluster_time_differs_from_own_clock(before) || !self.is_clock_comparison_due(*compared_at) {
            return;
        }
        // If most voters do not answer, `compared_at` stays unchanged. They are then asked again, so the time is right
        // for the first decision after the outage.
        let Some(majority) = self.query_voter_clocks().await else { return };
        let clock = self.clock_watch.read_and_detect_jump();
        *compared_at = Some(self.boottime());
        let is_near = |time: UnixMs| time.0.abs_diff(clock.now.0) <= AHEAD_MS_MAX;
        self.clock_watch.set_confirmed_by_voters(is_near(majority.earliest) && is_near(majority.latest));
        // Nodes of 0.1.0 report 0 as their clock.
        if majority.earliest > UnixMs(0) && clock.now.ms_since(majority.earliest) > AHEAD_MS_MAX {
            tracing::warn!(clock = %clock.now, others = %majority.earliest, "this node's clock is ahead of those of most voters: set it");
        }
        // Cluster time can never go back, so it does not follow a clock jump at once.
        match self
            .ledger
            .advance_cluster_time(majority.earliest.min(clock.earliest_time()), self.config.leader_wait)
            .await
        {
            Some(Ok(TxnOutcome::Accepted(_))) => {
                tracing::info!(from = %before, "cluster time had stood still, and has caught up with the clocks of most voters");
            }
            Some(Err(_)) => *compared_at = None,
            Some(Ok(TxnOutcome::Refused(_))) | None => {}
        }
    }

    /// True if dates decided at this cluster time would be wrong.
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
    pub(super) async fn destruction_wait_start(&self) -> Result<UnixMs, Error> {
        let majority = self.query_voter_clocks().await.ok_or(UnavailableReason::NoQuorum)?;
        let clock = self.clock_watch.read_and_detect_jump();
        Ok(if clock.since_jump.is_some() { majority.latest.max(clock.without_jumps) } else { majority.latest })
    }

    /// Asks every voter now. None if most do not answer.
    pub(crate) async fn query_voter_clocks(&self) -> Option<VoterClocks> {
        let members = self.ledger.status().members;
        let voters =
            join_all(members.into_iter().filter(|(_, votes)| *votes).map(|(node, _)| self.query_node_status(node)))
                .await;
        let clocks = voters.iter().filter_map(|node| Some(UnixMs(node.report.as_ref()?.clock_ms)));
        let jumped = voters.iter().any(|node| node.report.as_ref().is_some_and(|report| report.clock_leapt));
        VoterClocks::from_clocks(clocks.collect(), voters.len()).map(|clocks| VoterClocks { jumped, ..clocks })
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
    use claviger_env::runtime;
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
        node.service().deny_certificate(&ctx, (key, None)).await.unwrap();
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
    fn one_wrong_clock_does_not_move_cluster_time() {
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
        });
    }
}
