//! Raises the cluster's feature level once all members support and allow the next one, and all voters are open.

use super::Membership;
use crate::service::NodeStatusView;
use claviger_core::cluster::member_list::MemberRole;
use claviger_core::decide;
use claviger_core::error::Error;
use claviger_core::feature_level::FeatureLevel;
use claviger_env::entropy;
use claviger_proto::peer::v1::PeerSeal;
use futures_util::future::join_all;

impl Membership {
    /// Asks every member for its status, and raises the cluster's feature level to the highest level that all members accept. Every open
    /// node does this, because the leader may be sealed. If several nodes propose the change, only one proposal is accepted.
    pub(crate) async fn raise_feature_level_if_all_support_it(&self) -> Result<(), Error> {
        let level = FeatureLevel::from_view(&self.service.ledger.view());
        let Some(member_list) = self.service.ledger.member_list() else { return Ok(()) };
        if !self.service.seal.is_open() || level >= self.service.config.feature_level {
            return Ok(());
        }

        let queries = member_list.voters_and_learners().into_iter().map(|node| self.service.query_node_status(node));
        let members = join_all(queries).await;
        let to = members.iter().map(|member| highest_accepted_level(member, level)).min().unwrap_or(level);

        let txn = {
            let opened = self.service.seal.unsealed_keys()?;
            let view = self.service.ledger.view();
            let txn_ctx = opened.txn_ctx(&view, self.service.env.clock.now());
            let drbg = &mut entropy::new_drbg(&*self.service.env.entropy);
            decide::raise_feature_level(&txn_ctx, to, member_list.epoch, drbg)?
        };

        if let Some(txn) = txn
            && self.service.try_commit_once(txn).await?
        {
            tracing::info!(
                feature_level = to.0,
                "every member supports the next feature level: the cluster uses it now"
            );
        }
        Ok(())
    }
}

/// Returns the highest level to which this member allows the cluster to rise from `current`.
fn highest_accepted_level(status: &NodeStatusView, current: FeatureLevel) -> FeatureLevel {
    let Some(report) = &status.report else { return current };

    // Voters must be open before the level rises. That way, an upgrade can still be rolled back if the new release fails to open a voter.
    // A new cluster is exempt, because it has no earlier release. Learners are exempt, because they may stay sealed permanently, as
    // witnesses do.
    let must_be_open =
        status.member.as_ref().is_some_and(|member| member.role == MemberRole::Voter && !member.disk.is_witness());
    if must_be_open && report.seal() != PeerSeal::Open && current > FeatureLevel::FIRST {
        return current;
    }

    let supported = FeatureLevel::from_reported(report.feature_level);
    report.feature_level_max.map_or(supported, |max| supported.min(FeatureLevel(max)))
}

#[cfg(test)]
mod tests {
    use crate::test_cluster::{TEST_TIMEOUT, TestCluster, run_with_paused_clock, unseal_with_shares};
    use claviger_core::feature_level::FeatureLevel;
    use claviger_env::runtime;
    use claviger_ledger::LedgerUnavailable;

    /// Restarts a node with a release that supports `level`.
    async fn restart_with_feature_level(cluster: &TestCluster, n: u64, level: FeatureLevel) {
        cluster.kill_node(n);
        cluster.feature_levels.lock().insert(n, level);
        cluster.start_node(n).await;
    }

    fn feature_levels(cluster: &TestCluster) -> [FeatureLevel; 3] {
        [1, 2, 3].map(|n| FeatureLevel::from_view(&cluster.node(n).ledger().view()))
    }

    #[test]
    fn feature_level_rises_when_all_members_support_it_and_excludes_older_releases() {
        run_with_paused_clock(async {
            let old = FeatureLevel::FIRST;
            let new = FeatureLevel::SUPPORTED;
            let cluster = TestCluster::start_initialized_and_sealed().await;
            restart_with_feature_level(&cluster, 3, old).await;
            cluster.node(3).ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
            unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
            runtime::sleep(TEST_TIMEOUT).await;
            cluster.node(3).ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
            assert_eq!(feature_levels(&cluster), [old; 3], "node 3 does not read the next one, and takes part");

            restart_with_feature_level(&cluster, 3, new).await;
            let ledger = cluster.node(3).ledger().clone();
            let mut position = ledger.subscribe_to_applied_position();
            let risen = position.wait_for(|_| (FeatureLevel::from_view(&ledger.view()) == new).then_some(()));
            runtime::timeout(TEST_TIMEOUT, risen).await.unwrap().unwrap();
            for n in [1, 2] {
                cluster.node(n).ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
            }
            assert_eq!(feature_levels(&cluster), [new; 3]);

            restart_with_feature_level(&cluster, 3, old).await;
            let refused = cluster.node(3).ledger().wait_for_read_index(TEST_TIMEOUT).await;
            assert_eq!(refused.map(drop), Err(LedgerUnavailable::NoQuorum), "it could not read what the others write");
            assert!(cluster.node(3).ledger().status().rollback_check_pending);
            cluster.node(1).ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
        });
    }
}
