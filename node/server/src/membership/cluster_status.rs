//! The cluster's status, as an operator sees it, and leader transfer.

use super::Membership;
use crate::service::{NodeView, RequestContext, unavailable};
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{Lineage, NodeId};
use claviger_core::policy::Cluster;
use claviger_core::policy::action::{GetClusterStatus, TransferLeader};
use claviger_env::runtime;
use claviger_ledger::{RaftRole, Status};
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;

const TRANSFER_WAIT: Duration = Duration::from_secs(5);

/// The cluster, as seen by the node that is asked.
pub struct ClusterView {
    pub lineage: Option<Lineage>,
    /// Raft's status on the node that is asked.
    pub own: Status,
    /// All members, including retired ones; before the cluster is initialized, all configured nodes.
    pub nodes: Vec<NodeView>,
    /// The epoch of the newest member list; 0 before the cluster is initialized.
    pub roster_epoch: u64,
    /// Which replicated formats the nodes may write.
    pub feature_level: FeatureLevel,
    /// False for callers without any role: they see no addresses, process ids, disks and key hashes.
    pub shows_hosts: bool,
}

impl Membership {
    /// Asks every node now. Needs no quorum.
    pub async fn get_cluster_status(&self, ctx: &RequestContext, (): ()) -> Result<ClusterView, Error> {
        let view = self.service.ledger.view();
        let opened = self.service.seal.opened().ok();
        let standing = self.service.authorizer.standing(ctx.caller()?, &view, opened.as_deref())?;
        let _leave = standing.authorise::<GetClusterStatus>(Cluster)?;
        drop(opened);
        let asking = self.statuses.enter(*ctx.caller()?.key_hash());
        let _asking = runtime::timeout(self.service.config.request_wait, asking)
            .await
            .map_err(|_| UnavailableReason::Overloaded)??;
        let roster = self.service.ledger.roster();
        let lines = roster.iter().flat_map(|roster| &roster.members).map(|line| line.node);
        let mut all: BTreeSet<NodeId> = lines.collect();
        if roster.is_none() {
            all.extend(self.service.config.addresses.keys());
        }
        let nodes = join_all(all.into_iter().map(|node| self.service.node_status(node))).await;
        let roster_epoch = roster.map_or(0, |roster| roster.epoch);
        let feature_level = FeatureLevel::of(&view);
        Ok(ClusterView {
            lineage: self.service.ledger.lineage(),
            own: self.service.ledger.status(),
            nodes,
            roster_epoch,
            feature_level,
            shows_hosts: standing.has_a_role(),
        })
    }

    pub async fn transfer_leader(&self, ctx: &RequestContext, (): ()) -> Result<(), Error> {
        drop(self.service.admitted::<TransferLeader>(ctx).await?);
        if self.service.ledger.status().role != RaftRole::Leader {
            return Err(InvalidRequest::Unmet(
                "this node does not lead: ask the leader, which the cluster status names",
            )
            .into());
        }
        self.service.ledger.transfer_leader(TRANSFER_WAIT).await.map_err(unavailable)
    }
}
