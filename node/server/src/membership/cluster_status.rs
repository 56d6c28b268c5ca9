//! The cluster's status, as an operator sees it, and leader transfer.

use super::Membership;
use crate::audit_manager::DiskBudget;
use crate::service::{NodeStatusView, ReadOptions, RequestContext, SecondRegion, to_unavailable_error};
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{Lineage, NodeId};
use claviger_core::policy::Cluster;
use claviger_core::policy::action::{GetClusterStatus, ListRoles, TransferLeader};
use claviger_env::runtime;
use claviger_ledger::{LedgerStatus, RaftRole};
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;

const TRANSFER_WAIT: Duration = Duration::from_secs(5);
/// How long a leader transfer waits for the up-to-date roles with which it authorizes the caller. If the leader's disk hangs, the leader
/// never gets those roles.
const NEWEST_ROLES_WAIT: Duration = Duration::from_millis(500);

/// The cluster, as seen by the node that is asked.
pub struct ClusterView {
    pub lineage: Option<Lineage>,
    /// Raft's status on the node that is asked.
    pub raft_status: LedgerStatus,
    /// All members, including retired ones; before the cluster is initialized, all configured nodes.
    pub nodes: Vec<NodeStatusView>,
    /// The epoch of the newest member list; 0 before the cluster is initialized.
    pub member_list_epoch: u64,
    /// Which replicated formats the nodes may write.
    pub feature_level: FeatureLevel,
    pub second_region: Option<SecondRegion>,
    /// Zero if the rule is off.
    pub serve_cut_off: Duration,
    /// False for workloads and for callers without any role. Those callers do not see addresses, process ids, disks or key hashes.
    pub shows_hosts: bool,
    /// None for a caller without a cluster role. The audit log's top caller is shown only to callers who may list identities.
    pub disk_budget: Option<DiskBudget>,
}

impl Membership {
    /// Asks every node for its current status. Needs no quorum.
    pub async fn get_cluster_status(&self, ctx: &RequestContext) -> Result<ClusterView, Error> {
        let view = self.service.ledger.view();
        let opened = self.service.seal.unsealed_keys().ok();
        let rights = self.service.authorizer.rights_of(ctx.caller()?, &view, opened.as_deref())?;
        let _permit = rights.authorize::<GetClusterStatus>(Cluster)?;
        drop(opened);

        let admission = self.status_call_limit.await_admission(ctx.caller()?);
        let _admitted = runtime::timeout(self.service.config.request_wait, admission)
            .await
            .map_err(|_| UnavailableReason::Overloaded)??;

        // Read the Raft status before the leases, so that the leases are at least as new as the revision in the answer.
        let raft_status = self.service.ledger.status();
        let member_list = self.service.ledger.member_list();
        let member_ids = member_list.iter().flat_map(|member_list| &member_list.members).map(|member| member.node);
        let mut all: BTreeSet<NodeId> = member_ids.collect();
        if member_list.is_none() {
            all.extend(self.service.config.addresses.keys());
        }
        let nodes = join_all(all.into_iter().map(|node| self.service.query_node_status(node))).await;
        let member_list_epoch = member_list.map_or(0, |member_list| member_list.epoch);
        let feature_level = FeatureLevel::from_view(&view);

        let may_list_identities = rights.authorize::<ListRoles>(Cluster).is_ok();
        let disk_budget = rights.has_cluster_role().then(|| self.audit.measure_disk_budget()).flatten();
        let disk_budget = disk_budget
            .map(|budget| DiskBudget { top_caller: budget.top_caller.filter(|_| may_list_identities), ..budget });

        Ok(ClusterView {
            lineage: self.service.ledger.lineage(),
            raft_status: LedgerStatus { position: raft_status.position, ..self.service.ledger.status() },
            serve_cut_off: self.service.serve_cut_off_rule(),
            second_region: self.service.find_second_region(&nodes),
            nodes,
            member_list_epoch,
            feature_level,
            shows_hosts: ctx.caller()?.identity().is_ok() && rights.has_any_rights(),
            disk_budget,
        })
    }

    /// Transfers the leadership to another node. This also works on a leader that cannot apply the log. In that case the caller is
    /// authorized with this node's local copy of the roles.
    pub async fn transfer_leader(&self, ctx: &RequestContext) -> Result<NodeId, Error> {
        let leads = || self.service.ledger.status().role == RaftRole::Leader;
        // Remember whether this node is the leader now. A leader whose disk hangs may give up the leadership by itself during the wait
        // below. That is the result that the caller wants, so it is not an error.
        let led_at_first = leads();

        let newest = runtime::timeout(NEWEST_ROLES_WAIT, ctx.await_read_view(ReadOptions::default())).await;
        let newest = newest.unwrap_or_else(|_| Err(UnavailableReason::Behind.into()));
        drop(self.service.authorize_by_newest_or_local_roles::<TransferLeader>(ctx, newest)?);

        if !led_at_first && !leads() {
            return Err(InvalidRequest::FailedPrecondition(
                "this node is not the leader: find the leader in the cluster status, and send the request there",
            )
            .into());
        }

        let transferred = match ctx.options().successor {
            None => self.service.ledger.transfer_leader(TRANSFER_WAIT).await,
            Some(successor) if successor == self.service.config.node => Ok(()),
            Some(successor) => {
                self.check_may_lead(successor).await?;
                self.service.ledger.transfer_leader_to(successor, TRANSFER_WAIT).await
            }
        };
        transferred.map_err(to_unavailable_error)?;
        Ok(self.service.config.node)
    }

    async fn check_may_lead(&self, node: NodeId) -> Result<(), InvalidRequest> {
        let status = self.service.query_node_status(node).await;
        let problem = match status.member {
            _ if status.votes != Some(true) => "does not vote; choose a voter",
            Some(member) if member.disk.is_witness() => {
                "is a witness, and a witness does not keep the leadership; choose another voter"
            }
            _ if status.report.is_none() => "does not answer; choose another voter",
            _ => return Ok(()),
        };
        Err(InvalidRequest::BlockedByNode(node, problem))
    }
}
