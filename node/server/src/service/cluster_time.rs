//! Cluster time advances only while an open node reaches a majority. After an outage it must catch up before anything is decided: dates,
//! and the expiry of tickets and approvals, depend on it.

use super::Service;
use claviger_core::decide::{AHEAD_MS_MAX, VoterClocks};
use claviger_core::time::UnixMs;
use claviger_core::txn::Outcome;
use claviger_ledger::LedgerView;
use futures_util::future::join_all;
use std::time::Duration;

/// How long a node accepts a lagging cluster time if the clocks of most voters do not confirm its own clock.
const ASK_AGAIN: Duration = Duration::from_secs(60);

impl Service {
    /// True if cluster time lags behind this node's clock, and the voters were not asked for their clocks recently.
    pub(super) fn time_stood_still(&self, view: &LedgerView) -> bool {
        self.is_behind(view.revision().cluster_time)
            && match self.clocks_asked.try_lock() {
                Ok(asked) => self.may_ask_clocks(*asked),
                // They are being asked now: wait for the result.
                Err(_) => true,
            }
    }

    /// If cluster time lags, advances it to the clocks of most voters.
    pub(crate) async fn catch_up_time(&self) {
        let mut asked = self.clocks_asked.lock().await;
        let before = self.ledger.revision().cluster_time;
        if !self.is_behind(before) || !self.may_ask_clocks(*asked) {
            return;
        }
        let (now, most) = (self.env.clock.now(), self.time_of_most().await);
        // Without an answer from most voters, `asked` stays as it is, so that they are asked again and time is right for the first decision
        // after the outage.
        let Some(most) = most else { return };
        *asked = Some(self.now());
        if most > UnixMs(0) && now.since_ms(most) > AHEAD_MS_MAX {
            tracing::warn!(clock = %now, others = %most, "this node's clock is ahead of those of most voters: set it");
        }
        match self.ledger.move_time(most.min(now), self.config.leader_wait).await {
            Some(Ok(Outcome::Accepted(_))) => {
                tracing::info!(from = %before, "cluster time had stood still, and has caught up with the clocks of most voters");
            }
            Some(Err(_)) => *asked = None,
            Some(Ok(Outcome::Refused(_))) | None => {}
        }
    }

    /// True if dates decided at this cluster time would be wrong.
    fn is_behind(&self, cluster_time: UnixMs) -> bool {
        self.env.clock.now().since_ms(cluster_time) > AHEAD_MS_MAX
    }

    fn may_ask_clocks(&self, asked: Option<Duration>) -> bool {
        asked.is_none_or(|at| self.age(at) > ASK_AGAIN)
    }

    /// The latest time that the clocks of most voters have reached; 0 if their release reports no clock. None if most do not answer.
    async fn time_of_most(&self) -> Option<UnixMs> {
        self.voter_clocks().await.map(|clocks| clocks.earliest)
    }

    /// Asks every voter now. None if most do not answer.
    pub(crate) async fn voter_clocks(&self) -> Option<VoterClocks> {
        let members = self.ledger.status().members;
        let voters =
            join_all(members.into_iter().filter(|(_, votes)| *votes).map(|(node, _)| self.node_status(node))).await;
        let clocks = voters.iter().filter_map(|node| Some(UnixMs(node.said.as_ref()?.clock_ms)));
        VoterClocks::of(clocks.collect(), voters.len())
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
