//! Changes the member list: join tickets and roles. Raft's membership follows the member list automatically, and is shown in the cluster
//! status.

use super::Membership;
use crate::service::RequestContext;
use crate::service::change::{OptionalIdempotencyKey, ReplayableResult};
use claviger_core::cluster::member_list::{MemberList, MemberRole};
use claviger_core::cluster::ticket::{JoinTicket, SeedNode};
use claviger_core::codec::Canonical;
use claviger_core::decide::{self, IssuedTicket, JoinTicketRequest, MemberRoleRequest, subject};
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::name::{NodeId, Revision};
use claviger_core::policy::Cluster;
use claviger_core::policy::action::{CreateJoinTicket, SetMemberRole};
use claviger_env::runtime;
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;

/// Longest time that a change waits for every node to learn about it.
const CONFIRM_WAIT: Duration = Duration::from_secs(5);
/// How long unreachable voters are retried.
const REACH_WAIT: Duration = Duration::from_secs(3);
/// The error for a change after which the cluster would have no majority.
const NO_MAJORITY: &str = "after this change no majority of the voters could be reached, and the cluster would stop: bring a lost node back \
                           first, or replace it";
/// The error for a change after which most voters would answer too slowly for heartbeats.
const VOTERS_TOO_SLOW: &str = "after this change most voters would answer too late to keep a leader: on every node, first set \
    round_trip_ms in [raft] to more than the round-trip time between the voters";
/// Pause before a node that has not confirmed is asked again.
const CONFIRM_RETRY_DELAY: Duration = Duration::from_millis(100);

pub struct MemberListChange {
    /// The epoch of the new member list.
    pub epoch: u64,
    pub revision: Revision,
}

impl ReplayableResult for IssuedTicket {
    fn from_stored_bytes(stored: &[u8]) -> Option<IssuedTicket> {
        IssuedTicket::from_bytes(stored).ok()
    }
}

impl Membership {
    /// Creates a ticket with which one node may join as a learner, under the given node number.
    pub async fn create_join_ticket(
        &self,
        ctx: &RequestContext,
        req: JoinTicketRequest,
        idempotency_key: OptionalIdempotencyKey,
    ) -> Result<(JoinTicket, Revision), Error> {
        ctx.set_audit_subject(subject::for_node(req.node));
        let is_for_witness = req.is_for_witness || ctx.options().is_for_witness;
        let req = JoinTicketRequest { is_for_witness, ..req };

        let (given, revision) = self
            .service
            .commit_change::<CreateJoinTicket, _>(ctx, Cluster, idempotency_key, |txn_ctx, permit, metadata, drbg| {
                decide::create_join_ticket(txn_ctx, permit, &req, metadata, drbg)
            })
            .await?;

        let lineage = self.service.ledger.lineage().ok_or(UnavailableReason::NotInitialized)?;
        let cluster = self.service.config.cluster.clone();
        let region = self.service.config.region.clone();
        let secret = given.secret()?;
        let expires = given.expires;
        let seeds = self.voters_as_seed_nodes();
        Ok((JoinTicket { cluster, region, lineage, node: req.node, expires, seeds, secret, is_for_witness }, revision))
    }

    /// The voters that a joining node may contact.
    fn voters_as_seed_nodes(&self) -> Vec<SeedNode> {
        let member_list = self.service.ledger.member_list();
        let members = member_list.iter().flat_map(|member_list| &member_list.members);
        let voters = members.filter(|m| m.role == MemberRole::Voter && !m.disk.is_witness());
        let seed = |m: &claviger_core::cluster::member_list::Member| {
            Some(SeedNode { node: m.node, key: m.key, address: self.service.ledger.address_of_node(m.node)? })
        };
        voters.filter_map(seed).collect()
    }

    /// Makes nodes voters or learners. With `in_place_of`, new voters replace other voters in one step. Raft's membership is updated
    /// afterwards to match.
    pub async fn set_member_role(
        &self,
        ctx: &RequestContext,
        req: MemberRoleRequest,
        idempotency_key: OptionalIdempotencyKey,
    ) -> Result<MemberListChange, Error> {
        let mut nodes = req.nodes.iter().chain(&req.in_place_of).map(|node| subject::for_node(*node));
        if let Some(first) = nodes.next() {
            ctx.set_audit_subject(first);
        }
        ctx.set_audit_details(nodes.collect());

        // Authorize first: only an administrator may cause the nodes to be probed.
        drop(self.service.await_view_and_authorize_cluster_call::<SetMemberRole>(ctx).await?);
        let checked_epoch = self.check_majority_reachable_after_change(&req).await?;

        let change = self.service.commit_change::<SetMemberRole, _>(
            ctx,
            Cluster,
            idempotency_key,
            |txn_ctx, permit, metadata, drbg| {
                decide::set_member_role(txn_ctx, permit, &req, checked_epoch, metadata, drbg)
            },
        );
        change.await.map(|(epoch, revision)| MemberListChange { epoch, revision })
    }

    /// Refuses a change after which the cluster would stop: a majority of the voters must be reachable, and must answer in time for
    /// heartbeats. Retries for a few seconds, because a node that has just joined might not have announced its address yet. Returns the
    /// epoch of the member list that was checked.
    async fn check_majority_reachable_after_change(&self, req: &MemberRoleRequest) -> Result<u64, Error> {
        let member_list = self.service.ledger.member_list().ok_or(UnavailableReason::NotInitialized)?;
        let voters = voters_after_change(&member_list, req);
        let deadline = runtime::now() + REACH_WAIT;

        loop {
            let answers = join_all(voters.iter().map(|node| self.measure_node_status_response_time(*node))).await;
            let took: Vec<Duration> = answers.into_iter().flatten().collect();

            let is_majority = |count: usize| voters.is_empty() || count > voters.len() / 2;
            let in_time = took.iter().filter(|took| **took <= self.service.ledger.heartbeat_interval()).count();
            if is_majority(in_time) {
                return Ok(member_list.epoch);
            }

            if deadline.remaining().is_zero() {
                let reason = if is_majority(took.len()) { VOTERS_TOO_SLOW } else { NO_MAJORITY };
                return Err(InvalidRequest::FailedPrecondition(reason).into());
            }
            runtime::sleep(CONFIRM_RETRY_DELAY).await;
        }
    }

    /// Measures how long the node takes to report its status. Returns None if it does not answer or cannot take part in Raft.
    async fn measure_node_status_response_time(&self, node: NodeId) -> Option<Duration> {
        let started = runtime::now();
        let status = self.service.query_node_status(node).await;
        status.is_reachable_and_not_wiped().then(|| runtime::now().since(started))
    }

    /// Waits a few seconds for the other members to learn this node's newest cluster config. Returns the members that still do not know
    /// it.
    pub(crate) async fn await_config_spread_and_list_laggards(&self) -> Vec<NodeId> {
        let config_count = self.service.ledger.status().config_chain_length;
        let present =
            self.service.ledger.member_list().map(|member_list| member_list.voters_and_learners()).unwrap_or_default();
        let deadline = runtime::now() + CONFIRM_WAIT;

        let mut left: BTreeSet<NodeId> = present.into_iter().filter(|node| *node != self.service.config.node).collect();
        loop {
            let statuses = join_all(left.iter().map(|node| self.service.query_node_status(*node))).await;
            let knows =
                statuses.iter().filter(|node| node.report.as_ref().is_some_and(|status| status.links >= config_count));
            let knows: BTreeSet<NodeId> = knows.map(|node| node.node).collect();
            left.retain(|node| !knows.contains(node));

            if left.is_empty() || deadline.remaining().is_zero() {
                return left.into_iter().collect();
            }
            runtime::sleep(CONFIRM_RETRY_DELAY).await;
        }
    }
}

/// Returns the voters that the cluster would have after the change.
fn voters_after_change(member_list: &MemberList, req: &MemberRoleRequest) -> BTreeSet<NodeId> {
    let mut voters = member_list.voters();
    voters.retain(|node| !req.nodes.contains(node) && !req.in_place_of.contains(node));
    if req.role == MemberRole::Voter {
        voters.extend(&req.nodes);
    }
    voters
}
