//! Changes the member list: join tickets and roles. Raft's membership follows on its own, and is shown in the cluster status.

use super::Membership;
use crate::service::RequestContext;
use crate::service::change::{Replay, RequestStamp};
use claviger_core::audit::subject;
use claviger_core::codec::Canonical;
use claviger_core::decide::{self, JoinTicketRequest, MemberRoleRequest, TicketGiven};
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::member_list::{MemberList, Role};
use claviger_core::name::NodeId;
use claviger_core::policy::Cluster;
use claviger_core::policy::action::{CreateJoinTicket, SetMemberRole};
use claviger_core::ticket::{Seed, Ticket};
use claviger_env::runtime;
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;

/// Longest time that a change waits until every node knows it.
const CONFIRM_WAIT: Duration = Duration::from_secs(5);
/// Longest time that unreachable voters are tried again.
const REACH_WAIT: Duration = Duration::from_secs(3);
/// For a change after which the cluster would have no majority.
const NO_MAJORITY: &str = "after this change no majority of the voters could be reached, and the cluster would stop: bring a lost node back \
                           first, or replace it";
/// For a change after which most voters would answer more slowly than heartbeats need.
const TOO_FAR: &str = "after this change most voters would answer too late to keep a leader: first raise heartbeat_ms, above the time that a \
                       message and its answer take between them, and with it election_min_ms and election_max_ms, in [raft] of every node";
/// Pause before a node that has not confirmed is asked again.
const CONFIRM_EACH: Duration = Duration::from_millis(100);

impl Replay for TicketGiven {
    fn replay(kept: &[u8]) -> Option<TicketGiven> {
        TicketGiven::from_bytes(kept).ok()
    }
}

impl Membership {
    /// Creates a ticket with which one node may join as a learner, under the given node number.
    pub async fn create_join_ticket(
        &self,
        ctx: &RequestContext,
        (req, request): (JoinTicketRequest, RequestStamp),
    ) -> Result<(Ticket, u64), Error> {
        ctx.concerns(subject::node(req.node));
        let (given, sequence) = self
            .service
            .change::<CreateJoinTicket, _>(ctx, Cluster, request, |txn_ctx, permit, stamp, drbg| {
                decide::create_join_ticket(txn_ctx, permit, &req, stamp, drbg)
            })
            .await?;
        let lineage = self.service.ledger.lineage().ok_or(UnavailableReason::NotInitialized)?;
        let (cluster, region) = (self.service.config.cluster.clone(), self.service.config.region.clone());
        let (secret, expires, seeds) = (given.secret()?, given.expires, self.seeds());
        Ok((Ticket { cluster, region, lineage, node: req.node, expires, seeds, secret }, sequence))
    }

    /// The voters that a joining node may contact.
    fn seeds(&self) -> Vec<Seed> {
        let roster = self.service.ledger.roster();
        let voters = roster.iter().flat_map(|roster| &roster.members).filter(|m| m.role == Role::Voter);
        let seed = |m: &claviger_core::member_list::Member| {
            Some(Seed { node: m.node, key: m.key, address: self.service.ledger.address(m.node)? })
        };
        voters.filter_map(seed).collect()
    }

    /// Makes nodes voters or learners. With `in_place_of`, new voters replace others in one step. Raft's membership follows.
    pub async fn set_member_role(
        &self,
        ctx: &RequestContext,
        (req, request): (MemberRoleRequest, RequestStamp),
    ) -> Result<(u64, u64), Error> {
        let mut nodes = req.nodes.iter().chain(&req.in_place_of).map(|node| subject::node(*node));
        nodes.next().into_iter().for_each(|first| ctx.concerns(first));
        ctx.changes(nodes.collect());
        // Authorise first: only an administrator may cause the nodes to be probed.
        drop(self.service.admitted::<SetMemberRole>(ctx).await?);
        let seen = self.leaves_a_majority(&req).await?;
        self.service
            .change::<SetMemberRole, _>(ctx, Cluster, request, |txn_ctx, permit, stamp, drbg| {
                decide::set_member_role(txn_ctx, permit, (&req, seen), stamp, drbg)
            })
            .await
    }

    /// Refuses a change after which less than a majority of voters would be reachable, or would answer in time for heartbeats: the cluster
    /// would stop. Retries for a few seconds, because a node that has just joined may not have announced its address yet. Returns the epoch
    /// of the member list that was checked.
    async fn leaves_a_majority(&self, req: &MemberRoleRequest) -> Result<u64, Error> {
        let roster = self.service.ledger.roster().ok_or(UnavailableReason::NotInitialized)?;
        let (voters, deadline) = (after(&roster, req), runtime::now() + REACH_WAIT);
        loop {
            let took: Vec<Duration> =
                join_all(voters.iter().map(|node| self.answers_after(*node))).await.into_iter().flatten().collect();
            let is_majority = |count: usize| voters.is_empty() || count > voters.len() / 2;
            let in_time = took.iter().filter(|took| **took <= self.service.ledger.heartbeat()).count();
            if is_majority(in_time) {
                return Ok(roster.epoch);
            }
            if deadline.remaining().is_zero() {
                return Err(InvalidRequest::Unmet(if is_majority(took.len()) { TOO_FAR } else { NO_MAJORITY }).into());
            }
            runtime::sleep(CONFIRM_EACH).await;
        }
    }

    /// How long the node takes to report its status; none if it does not answer or cannot take part.
    async fn answers_after(&self, node: NodeId) -> Option<Duration> {
        let asked = runtime::now();
        let seen = self.service.node_status(node).await;
        seen.takes_part().then(|| runtime::now().since(asked))
    }

    /// Members that still do not know this node's newest cluster config after a few seconds.
    pub(crate) async fn unconfirmed(&self) -> Vec<NodeId> {
        let links = self.service.ledger.status().links;
        let present = self.service.ledger.roster().map(|roster| roster.present()).unwrap_or_default();
        let deadline = runtime::now() + CONFIRM_WAIT;
        let mut left: BTreeSet<NodeId> = present.into_iter().filter(|node| *node != self.service.config.node).collect();
        loop {
            let asked = join_all(left.iter().map(|node| self.service.node_status(*node))).await;
            let knows = asked.iter().filter(|node| node.said.as_ref().is_some_and(|said| said.links >= links));
            let knows: BTreeSet<NodeId> = knows.map(|node| node.node).collect();
            left.retain(|node| !knows.contains(node));
            if left.is_empty() || deadline.remaining().is_zero() {
                return left.into_iter().collect();
            }
            runtime::sleep(CONFIRM_EACH).await;
        }
    }
}

/// The voters after a change.
fn after(roster: &MemberList, req: &MemberRoleRequest) -> BTreeSet<NodeId> {
    let mut voters = roster.voters();
    voters.retain(|node| !req.nodes.contains(node) && !req.in_place_of.contains(node));
    if req.role == Role::Voter {
        voters.extend(&req.nodes);
    }
    voters
}
