//! Raises the cluster's feature level once all members support the next one.

use super::Membership;
use crate::service::NodeView;
use claviger_core::decide;
use claviger_core::error::Error;
use claviger_core::feature_level::FeatureLevel;
use claviger_env::entropy;
use futures_util::future::join_all;

impl Membership {
    /// Asks every member now, and raises the cluster's feature level to the highest that all support. Every open node does this, because
    /// the leader may be sealed; one of the concurrent changes is accepted.
    pub(crate) async fn raise_feature_level(&self) -> Result<(), Error> {
        let level = FeatureLevel::of(&self.service.ledger.view());
        let Some(roster) = self
            .service
            .ledger
            .roster()
            .filter(|_| self.service.seal.is_open() && level < self.service.config.feature_level)
        else {
            return Ok(());
        };
        let members = join_all(roster.present().into_iter().map(|node| self.service.node_status(node))).await;
        let read = |node: NodeView| node.said.map(|said| FeatureLevel::reported(said.feature_level));
        let all: Option<Vec<_>> = members.into_iter().map(read).collect();
        let Some(to) = all.and_then(|all| all.into_iter().min()) else { return Ok(()) };
        let txn = {
            let (opened, view) = (self.service.seal.opened()?, self.service.ledger.view());
            let txn_ctx = opened.txn_ctx(&view, self.service.env.clock.now());
            decide::raise_feature_level(&txn_ctx, to, roster.epoch, &mut entropy::drbg(&*self.service.env.entropy))?
        };
        if let Some(txn) = txn
            && self.service.bookkeeping(txn).await?
        {
            tracing::info!(level = to.0, "every member supports the next feature level: the cluster uses it now");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::test_cluster::{LIMIT, TestCluster, opens, simulate};
    use claviger_core::feature_level::FeatureLevel;
    use claviger_env::runtime;
    use claviger_ledger::Unavailable;

    /// Restarts a node with a release that supports `level`.
    async fn reinstall(cluster: &TestCluster, n: u64, level: FeatureLevel) {
        cluster.kill(n);
        cluster.reads.lock().insert(n, level);
        cluster.start(n).await;
    }

    fn levels(cluster: &TestCluster) -> [FeatureLevel; 3] {
        [1, 2, 3].map(|n| FeatureLevel::of(&cluster.node(n).ledger().view()))
    }

    #[test]
    fn the_level_rises_when_the_last_member_reads_it_and_shuts_out_older_releases() {
        simulate(async {
            let (old, new) = (FeatureLevel::FIRST, FeatureLevel::SUPPORTED);
            let cluster = TestCluster::founded().await;
            reinstall(&cluster, 3, old).await;
            cluster.node(3).ledger().read_index(LIMIT).await.unwrap();
            opens(&cluster, &cluster.node(1)).await.unwrap();
            runtime::sleep(LIMIT).await;
            cluster.node(3).ledger().read_index(LIMIT).await.unwrap();
            assert_eq!(levels(&cluster), [old; 3], "node 3 does not read the next one, and takes part");

            reinstall(&cluster, 3, new).await;
            let ledger = cluster.node(3).ledger().clone();
            let mut revision = ledger.subscribe();
            let risen = revision.until(|_| (FeatureLevel::of(&ledger.view()) == new).then_some(()));
            runtime::timeout(LIMIT, risen).await.unwrap().unwrap();
            assert_eq!(levels(&cluster), [new; 3]);

            reinstall(&cluster, 3, old).await;
            let refused = cluster.node(3).ledger().read_index(LIMIT).await;
            assert_eq!(refused.map(drop), Err(Unavailable::NoQuorum), "it could not read what the others write");
            assert!(cluster.node(3).ledger().status().asking);
            cluster.node(1).ledger().read_index(LIMIT).await.unwrap();
        });
    }
}
