//! Cluster time advances only while an open node reaches a majority. After an outage it must catch up before anything is decided: dates,
//! and the expiry of tickets and approvals, depend on it.

use super::Service;
use claviger_core::decide::{AHEAD_MS_MAX, VoterClocks};
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::time::UnixMs;
use claviger_core::txn::Outcome;
use claviger_ledger::LedgerView;
use futures_util::future::join_all;
use std::time::Duration;

/// How long a node accepts a cluster time that differs from its clock, before it asks the voters again.
const ASK_AGAIN: Duration = Duration::from_secs(60);

impl Service {
    /// True if cluster time differs from this node's clock, and the voters were not asked for their clocks recently.
    pub(super) fn must_compare_clocks(&self, view: &LedgerView) -> bool {
        self.differs_from_clock(view.revision().cluster_time)
            && match self.clocks_asked.try_lock() {
                Ok(asked) => self.may_ask_clocks(*asked),
                // They are being asked now: wait for the result.
                Err(_) => true,
            }
    }

    /// If cluster time lags, advances it to the clocks of most voters. If it is ahead, it cannot go back: dates then follow this node's
    /// clock, if most voters confirm that.
    pub(crate) async fn compare_clocks(&self) {
        let mut asked = self.clocks_asked.lock().await;
        let before = self.ledger.revision().cluster_time;
        if !self.differs_from_clock(before) || !self.may_ask_clocks(*asked) {
            return;
        }
        // If most voters do not answer, `compared_at` stays unchanged. They are then asked again, so the time is right
        // for the first decision after the outage.
        let Some(most) = self.voter_clocks().await else { return };
        let clock = self.clock_watch.read();
        *asked = Some(self.now());
        let is_near = |time: UnixMs| time.0.abs_diff(clock.now.0) <= AHEAD_MS_MAX;
        self.clock_watch.set_confirmed(is_near(most.earliest) && is_near(most.latest));
        // Nodes of 0.1.0 report 0 as their clock.
        if most.earliest > UnixMs(0) && clock.now.since_ms(most.earliest) > AHEAD_MS_MAX {
            tracing::warn!(clock = %clock.now, others = %most.earliest, "this node's clock is ahead of those of most voters: set it");
        }
        // Cluster time can never go back, so it does not follow a clock jump at once.
        match self.ledger.move_time(most.earliest.min(clock.earlier()), self.config.leader_wait).await {
            Some(Ok(Outcome::Accepted(_))) => {
                tracing::info!(from = %before, "cluster time had stood still, and has caught up with the clocks of most voters");
            }
            Some(Err(_)) => *asked = None,
            Some(Ok(Outcome::Refused(_))) | None => {}
        }
    }

    /// True if dates decided at this cluster time would be wrong.
    fn differs_from_clock(&self, cluster_time: UnixMs) -> bool {
        self.env.clock.now().0.abs_diff(cluster_time.0) > AHEAD_MS_MAX
    }

    fn may_ask_clocks(&self, asked: Option<Duration>) -> bool {
        let since_leap = self.clock_watch.read().since_leap;
        asked.map(|at| self.age(at)).is_none_or(|age| age > ASK_AGAIN || since_leap.is_some_and(|since| since < age))
    }

    /// The time at which the waiting period before a destruction begins. It follows the clocks of most voters, so that
    /// a slow clock cannot shorten the period.
    pub(super) async fn start_of_wait(&self) -> Result<UnixMs, Error> {
        let most = self.voter_clocks().await.ok_or(UnavailableReason::NoQuorum)?;
        let clock = self.clock_watch.read();
        Ok(if clock.since_leap.is_some() { most.latest.max(clock.steady) } else { most.latest })
    }

    /// Asks every voter now. None if most do not answer.
    pub(crate) async fn voter_clocks(&self) -> Option<VoterClocks> {
        let members = self.ledger.status().members;
        let voters =
            join_all(members.into_iter().filter(|(_, votes)| *votes).map(|(node, _)| self.node_status(node))).await;
        let clocks = voters.iter().filter_map(|node| Some(UnixMs(node.said.as_ref()?.clock_ms)));
        let leapt = voters.iter().any(|node| node.said.as_ref().is_some_and(|said| said.clock_leapt));
        VoterClocks::of(clocks.collect(), voters.len()).map(|clocks| VoterClocks { leapt, ..clocks })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::{LIMIT, TestCluster, opens, simulate};
    use claviger_core::codec::Canonical;
    use claviger_core::name::KeyHash;
    use claviger_core::policy::{DeniedRecord, Operation};
    use claviger_core::record::View;
    use claviger_env::clock::Clock;
    use claviger_env::runtime;
    use std::sync::Arc;

    const OUTAGE: Duration = Duration::from_secs(3 * 3_600);

    /// Runs three hours ahead of another clock.
    struct Ahead(Arc<dyn Clock>);

    impl Clock for Ahead {
        fn now(&self) -> UnixMs {
            self.0.now().plus_ms(OUTAGE.as_millis() as u64)
        }
        fn awake_and_asleep(&self) -> Duration {
            self.0.awake_and_asleep()
        }
    }

    /// Denies a certificate on node 1, and returns the date in the record.
    async fn denied_at(cluster: &TestCluster, key: KeyHash) -> UnixMs {
        let node = cluster.node(1);
        let ctx = node.service().ctx(Some(&cluster.admin.der), Operation::DenyCertificate);
        node.service().deny_certificate(&ctx, (key, None)).await.unwrap();
        let record = node.ledger().view().record(&DeniedRecord::key(&key)).unwrap();
        DeniedRecord::from_bytes(&record.value).unwrap().since
    }

    #[test]
    fn what_is_decided_first_after_an_outage_has_the_right_date() {
        simulate(async {
            let cluster = TestCluster::founded().await;
            (1..=3).for_each(|n| cluster.kill(n));
            runtime::sleep(OUTAGE).await;
            for n in 1..=3 {
                cluster.start(n).await;
            }
            cluster.node(1).ledger().read_index(LIMIT).await.unwrap();
            opens(&cluster, &cluster.node(1)).await.unwrap();
            let clock = cluster.worlds[&1].clock.clone();
            let before = clock.now();
            let dated = denied_at(&cluster, KeyHash([1; 32])).await;
            assert!((before..=clock.now()).contains(&dated), "{dated} at {before}");
        });
    }

    #[test]
    fn one_clock_that_is_wrong_moves_no_time() {
        simulate(async {
            let mut cluster = TestCluster::founded().await;
            let right = cluster.worlds[&1].clock.clone();
            cluster.kill(1);
            cluster.worlds.get_mut(&1).unwrap().clock = Arc::new(Ahead(right.clone()));
            cluster.start(1).await;
            cluster.node(1).ledger().read_index(LIMIT).await.unwrap();
            opens(&cluster, &cluster.node(2)).await.unwrap();
            let mut open = cluster.node(1).service().seal.follow();
            open.until(|open| open.then_some(())).await.unwrap();
            let dated = denied_at(&cluster, KeyHash([1; 32])).await;
            assert!(dated.since_ms(right.now()) <= AHEAD_MS_MAX, "{dated} at {}", right.now());
        });
    }
}
