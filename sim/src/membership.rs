//! Membership workload. An operator issues join tickets, promotes newcomers in place of voters or beside them, and
//! retires old nodes. The changes happen one after the other, at random times, during the planned faults.

use crate::api::{ApiCall, POLL_INTERVAL};
use crate::attacker::propose_with_certificate;
use crate::ceremonies::watch_new_keyring_for_leaks;
use crate::cluster::SimProcess;
use crate::invariants::Invariant;
use crate::prng::Prng;
use crate::simulation::Simulation;
use bytes::Bytes;
use claviger_core::cluster::member_list::MemberRole;
use claviger_core::cluster::ticket::{JoinTicket, TICKET_MS_MAX};
use claviger_core::codec::Canonical;
use claviger_core::decide::{JoinTicketRequest, MemberRoleRequest};
use claviger_core::drbg::Fresh;
use claviger_core::error::Error;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{NodeId, TxnId};
use claviger_core::policy::Operation;
use claviger_core::record::{RecordKey, Table};
use claviger_core::secret::Secret32;
use claviger_core::txn::{Effect, Precondition, Put, Txn, TxnBatch};
use claviger_ledger::LedgerStatus;
use claviger_proto::peer::v1 as pb;
use claviger_server::unsealer::RetireMemberRequest;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The id of a node that never joins.
const UNUSED_NODE_ID: u64 = 1_000;
/// How long a newcomer tries to join with an invalid ticket.
const INVALID_TICKET_WAIT: Duration = Duration::from_secs(30);

/// Joins the nodes of the remote region. Then each newcomer replaces a voter or becomes an additional one, while the
/// load lasts. A cluster that has grown sometimes shrinks again.
pub async fn run_membership_workload(sim: Arc<Simulation>) {
    join_remote_nodes_as_learners(&sim).await;
    let (prng, growth) = (sim.new_prng_for_purpose("registrar"), sim.new_prng_for_purpose("growth of members"));
    for newcomer in sim.cluster.planned_newcomer_ids() {
        tokio::time::sleep(Duration::from_millis(prng.in_range(5_000..120_000))).await;
        let adds_voter = sim.plan.grows && growth.is_true_once_in(2);
        let change =
            MembershipChange { sim: &sim, newcomer, old: pick_voter_to_remove(&sim, &prng), adds_voter, prng: &prng };
        if sim.is_load_over() || change.add_or_replace_voter().await.is_none() {
            return;
        }
    }
    while sim.cluster.voters().len() as u64 > sim.plan.nodes && growth.is_true_once_in(2) {
        tokio::time::sleep(Duration::from_millis(growth.in_range(5_000..60_000))).await;
        let leaving = pick_voter_to_remove(&sim, &growth);
        // A removal does not use `newcomer`.
        let change = MembershipChange { sim: &sim, newcomer: leaving, old: leaving, adds_voter: false, prng: &growth };
        if change.demote_and_retire_voter().await.is_none() {
            return;
        }
    }
}

async fn join_remote_nodes_as_learners(sim: &Arc<Simulation>) {
    let prng = sim.new_prng_for_purpose("registrar of the far nodes");
    for remote in sim.cluster.remote_region_node_ids() {
        tokio::time::sleep(Duration::from_millis(prng.in_range(1_000..60_000))).await;
        let change = MembershipChange { sim, newcomer: remote, old: remote, adds_voter: true, prng: &prng };
        if sim.is_load_over() || change.join_as_learner().await.is_none() {
            return;
        }
        sim.cluster.mark_learner(remote);
    }
}

/// Picks a voter to replace or remove. It prefers one that is lost.
fn pick_voter_to_remove(sim: &Simulation, prng: &Prng) -> NodeId {
    let (voters, lost) = (sim.cluster.voters(), sim.cluster.lost_nodes());
    let lost_voters: Vec<NodeId> = voters.iter().copied().filter(|node| lost.contains(node)).collect();
    let candidates = if lost_voters.is_empty() || prng.is_true_once_in(3) { &voters } else { &lost_voters };
    *prng.pick(candidates).expect("a cluster has voters")
}

/// A membership change in progress.
struct MembershipChange<'a> {
    sim: &'a Arc<Simulation>,
    newcomer: NodeId,
    old: NodeId,
    /// True if the newcomer becomes an additional voter. False if it replaces `old`.
    adds_voter: bool,
    prng: &'a Prng,
}

impl MembershipChange<'_> {
    /// Joins and promotes the newcomer, and usually retires the voter that it replaces. `None` if the load ends first.
    async fn add_or_replace_voter(&self) -> Option<()> {
        let (cluster, new, old) = (&self.sim.cluster, self.newcomer, self.old);
        let how = if self.adds_voter { "beside" } else { "in place of" };
        self.sim.trace.log_and_keep_for_report(0, &format!("node {new} will join {how} node {old}"));
        self.join_as_learner().await?;
        self.maybe_crash_newcomer().await;
        self.promote_newcomer().await?;
        self.wait_until_stable_leader_matches(|status, _| {
            is_raft_voter(status, new) == Some(true) && (self.adds_voter || is_raft_voter(status, old) != Some(true))
        })
        .await?;
        cluster.set_voter(new, true);
        self.sim.update_stats(|stats| stats.member_changes[1] += 1);
        self.sim.trace.log_and_keep_for_report(0, &format!("node {new} votes {how} node {old}"));
        if self.adds_voter {
            return Some(());
        }
        cluster.set_voter(old, false);
        if self.prng.is_true_once_in(4) { Some(()) } else { self.maybe_crash_then_retire_old_node().await }
    }

    /// Joins the newcomer as a learner.
    async fn join_as_learner(&self) -> Option<()> {
        let new = self.newcomer;
        let ticket = self.create_join_ticket_with_retries(new, TICKET_MS_MAX).await?;
        self.maybe_try_invalid_ticket(&ticket).await?;
        self.sim.cluster.give_join_ticket(new, &ticket);
        self.wait_until_stable_leader_matches(|status, _| is_raft_voter(status, new) == Some(false)).await?;
        self.sim.update_stats(|stats| stats.member_changes[0] += 1);
        Some(())
    }

    /// Removes a voter without a replacement.
    async fn demote_and_retire_voter(&self) -> Option<()> {
        let old = self.old;
        self.sim.trace.log_and_keep_for_report(0, &format!("node {old} will be removed"));
        self.demote_old_voter().await?;
        self.wait_until_stable_leader_matches(|status, _| is_raft_voter(status, old) != Some(true)).await?;
        self.sim.cluster.set_voter(old, false);
        self.sim.trace.log_and_keep_for_report(0, &format!("node {old} is no longer a voter"));
        self.maybe_crash_then_retire_old_node().await
    }

    async fn maybe_crash_then_retire_old_node(&self) -> Option<()> {
        let (cluster, old) = (&self.sim.cluster, self.old);
        // In half of all cases, crash the node before it is retired.
        if self.prng.is_true_once_in(2) {
            cluster.crash_node(old).await;
        }
        cluster.mark_retiring(old);
        self.retire_old_node().await
    }

    /// Sometimes the newcomer first tries a ticket that is for another node, has expired, or is forged. It must not be
    /// admitted.
    async fn maybe_try_invalid_ticket(&self, valid_ticket: &str) -> Option<()> {
        let (cluster, prng) =
            (&self.sim.cluster, self.sim.new_prng_for_purpose(&format!("false tickets of node {}", self.newcomer)));
        let ticket = match prng.in_range(0..6) {
            0 => self.create_join_ticket_with_retries(NodeId(UNUSED_NODE_ID), TICKET_MS_MAX).await?,
            1 => {
                let short = self.create_join_ticket_with_retries(self.newcomer, 1).await?;
                // Tickets expire by cluster time, which advances at its own pace.
                let expires = JoinTicket::from_text(&short).expect("it was written by a node").expires;
                self.wait_until_stable_leader_matches(|status, _| status.position.cluster_time >= expires).await?;
                short
            }
            2 => {
                let known = JoinTicket::from_text(valid_ticket).expect("it was written by a node");
                JoinTicket { secret: Secret32::from_fresh(Fresh::from_entropy(prng.bytes())), ..known }.to_text()
            }
            _ => return Some(()),
        };
        self.sim.trace.log_and_keep_for_report(self.newcomer.0, "tries to join with an invalid ticket");
        cluster.give_join_ticket(self.newcomer, &ticket);
        let since = self.sim.trace.elapsed();
        while self.sim.trace.elapsed() - since < INVALID_TICKET_WAIT {
            self.sleep_then_stop_if_load_over().await?;
        }
        let lists_newcomer = |process: &SimProcess| {
            process.node.ledger().member_list().is_some_and(|r| r.member(self.newcomer).is_some())
        };
        let admitted_by =
            cluster.running_processes().iter().find(|process| lists_newcomer(process)).map(|process| process.id);
        self.sim.violations.report_unless(Invariant::MemberList, admitted_by.is_none(), || {
            format!("node {} joined with an invalid ticket", self.newcomer)
        });
        // Restart it with the valid ticket.
        cluster.give_join_ticket(self.newcomer, valid_ticket);
        cluster.crash_node(self.newcomer).await;
        Some(())
    }

    /// Requests join tickets until a response arrives. A ticket whose response was lost is never used.
    async fn create_join_ticket_with_retries(&self, node: NodeId, good_for_ms: u64) -> Option<String> {
        let request = JoinTicketRequest { node, good_for_ms, is_for_witness: false };
        while !self.sim.is_load_over() {
            let request = request.clone();
            let call = ApiCall::as_root(self.sim, Operation::CreateJoinTicket, self.prng);
            let response = call.run_on_node(self.random_voter(), |process, ctx| {
                Box::pin(async move {
                    process
                        .node
                        .membership()
                        .create_join_ticket(ctx, request, None)
                        .await
                        .map(|(ticket, _)| ticket.to_text())
                })
            });
            if let Some(Ok(ticket)) = response.await.answer {
                return Some(ticket);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        None
    }

    /// Sometimes crashes the newcomer right after it has joined. If other voters are lost, it must then not be
    /// promoted.
    async fn maybe_crash_newcomer(&self) {
        if self.sim.new_prng_for_purpose(&format!("fall of node {}", self.newcomer)).is_true_once_in(3) {
            self.sim.cluster.crash_node(self.newcomer).await;
        }
    }

    async fn promote_newcomer(&self) -> Option<()> {
        let in_place_of = (!self.adds_voter).then_some(self.old);
        self.set_member_role_with_retries(MemberRoleRequest::for_one_node(
            self.newcomer,
            MemberRole::Voter,
            in_place_of,
        ))
        .await
    }

    async fn demote_old_voter(&self) -> Option<()> {
        self.set_member_role_with_retries(MemberRoleRequest::for_one_node(self.old, MemberRole::Learner, None)).await
    }

    async fn set_member_role_with_retries(&self, request: MemberRoleRequest) -> Option<()> {
        while !self.any_node_sees_member_role(request.nodes[0], request.role) {
            let before = self.sim.cluster.start_counts_and_running_flags();
            let call = ApiCall::as_root(self.sim, Operation::SetMemberRole, self.prng);
            let attempt = request.clone();
            let response = call.run_on_node(self.random_voter(), move |process, ctx| {
                Box::pin(async move { process.node.membership().set_member_role(ctx, attempt, None).await })
            });
            if let Some(Ok(_)) = self.check_no_internal_error("a role change", response.await.answer) {
                self.check_new_quorum_was_up(&before);
            }
            self.sleep_then_stop_if_load_over().await?;
        }
        Some(())
    }

    /// Checks that a majority of the new voters was up at some time while the change was requested.
    fn check_new_quorum_was_up(&self, before: &BTreeMap<NodeId, (u64, bool)>) {
        let after = self.sim.cluster.start_counts_and_running_flags();
        let was_up = |id: &NodeId| match (before.get(id), after.get(id)) {
            (Some(before), Some(after)) => before.1 || after.1 || before.0 < after.0,
            _ => false,
        };
        let member_lists =
            self.sim.cluster.running_processes().into_iter().filter_map(|process| process.node.ledger().member_list());
        let Some(voters) =
            member_lists.max_by_key(|member_list| member_list.epoch).map(|member_list| member_list.voters())
        else {
            return;
        };
        let up_count = voters.iter().filter(|id| was_up(id)).count();
        self.sim.violations.report_unless(Invariant::MemberList, up_count > voters.len() / 2, || {
            format!("{up_count} of {} voters were up during a membership change", voters.len())
        });
    }

    /// Retires the old node, and checks that the members who confirmed this reject it.
    async fn retire_old_node(&self) -> Option<()> {
        let node = self.old;
        while !self.any_node_sees_member_role(node, MemberRole::Retired) {
            let before = self.incarnations_of_running_nodes();
            let call = ApiCall::as_root(self.sim, Operation::RetireMember, self.prng);
            let retired = call.run_on_node(self.random_voter(), move |process, ctx| {
                Box::pin(async move {
                    let req = RetireMemberRequest { node, idempotency_key: None };
                    process.node.unsealer().retire_member(ctx, req).await
                })
            });
            if let Some(Ok(retired)) = self.check_no_internal_error("a retirement", retired.await.answer) {
                self.check_retired_node_rejected(&before, &retired.unconfirmed);
                watch_new_keyring_for_leaks(self.sim, self.sim.cluster.running_processes().into_iter().next());
            }
            self.sleep_then_stop_if_load_over().await?;
        }
        self.sim.trace.log_and_keep_for_report(0, &format!("node {node} is retired"));
        self.sim.update_stats(|stats| stats.member_changes[2] += 1);
        self.propose_as_retired_node().await;
        Some(())
    }

    /// An attacker has the retired node's certificate, disk and old transaction key, and proposes a batch with them.
    /// Then the same batch is proposed with the certificate of a current member.
    async fn propose_as_retired_node(&self) {
        let (cluster, old) = (&self.sim.cluster, self.old);
        let Some((batch, id, record)) = self.sign_batch_with_initial_txn_key() else { return };
        self.sim.invariants.forgery.track_txn_signed_with_rotated_key(id, record);
        let key = cluster.public_key(old);
        let others = cluster
            .running_processes()
            .into_iter()
            .filter(|process| process.id != old && process.node.is_key_of_retired_member(&key));
        let targets: Vec<SimProcess> = others.collect();
        let Some(process) = self.prng.pick(&targets) else { return };
        let member = process.node.ledger().member_list().and_then(|member_list| member_list.member(old).cloned());
        let Some(member) = member else { return };
        let request = self.build_proposal(process, (old, member.disk.0), &batch);
        let answer = propose_with_certificate(self.sim, cluster.certificate(old), process.id, request).await;
        self.sim.invariants.member_list.check_non_member_refused("a retired node", answer.as_ref().copied());
        let accomplice = (process.id, process.node.ledger().disk_id().0);
        if let Some(other) = targets.iter().find(|other| other.id != process.id) {
            let request = self.build_proposal(other, accomplice, &batch);
            // The monitor checks on every node, for the rest of the run, that the batch is not applied.
            let _ = propose_with_certificate(self.sim, cluster.certificate(process.id), other.id, request).await;
        }
    }

    /// A batch that writes one record, signed with the cluster's first transaction key.
    fn sign_batch_with_initial_txn_key(&self) -> Option<(Bytes, TxnId, RecordKey)> {
        let process = self.sim.cluster.running_processes().into_iter().find(|process| process.node.is_open())?;
        let (view, oracle) = (process.node.ledger().view(), self.sim.oracle.get()?);
        let (record, id) = (RecordKey::from_hash(Table::Denied, self.prng.bytes()), TxnId(self.prng.bytes()));
        let position = view.applied_position();
        let txn = Txn {
            id,
            txn_count: position.txn_count,
            decided_at: position.cluster_time,
            preconditions: vec![Precondition::Exact(record, 0)],
            puts: vec![Put { key: record, value: self.prng.bytes::<40>().to_vec() }],
            deletes: Vec::new(),
            effect: Effect::Records,
        };
        let config = &view.newest_config()?.config;
        let (lineage, generation) = (config.lineage, config.generation);
        let batch = TxnBatch { lineage, generation, author: self.old, signer: 1, txns: vec![txn] };
        Some((oracle.sign_batch_with_initial_txn_key(batch).to_bytes().into(), id, record))
    }

    fn build_proposal(&self, to: &SimProcess, (sender, disk): (NodeId, [u8; 16]), batch: &Bytes) -> pb::ProposeRequest {
        let lineage = to.node.ledger().lineage().map_or_else(Vec::new, |lineage| lineage.0.to_vec());
        let sender_disk = disk.to_vec().into();
        let feature_level = FeatureLevel::SUPPORTED.0;
        let envelope = pb::Envelope {
            lineage: lineage.into(),
            sender: sender.0,
            sender_disk,
            target: to.id.0,
            feature_level,
            ..Default::default()
        };
        pb::ProposeRequest { envelope: Some(envelope), batch: batch.clone() }
    }

    fn incarnations_of_running_nodes(&self) -> BTreeMap<NodeId, u64> {
        self.sim.cluster.running_processes().iter().map(|process| (process.id, process.incarnation)).collect()
    }

    /// Checks that each member that confirmed the retirement rejects the retired node. Members that have restarted
    /// since are exempt, because they may have to catch up again.
    fn check_retired_node_rejected(&self, before: &BTreeMap<NodeId, u64>, unconfirmed: &[NodeId]) {
        let key = self.sim.cluster.public_key(self.old);
        let confirmed = |process: &SimProcess| {
            process.id != self.old
                && before.get(&process.id) == Some(&process.incarnation)
                && !unconfirmed.contains(&process.id)
        };
        for process in self.sim.cluster.running_processes().into_iter().filter(confirmed) {
            self.sim.violations.report_unless(
                Invariant::MemberList,
                process.node.is_key_of_retired_member(&key),
                || format!("node {} has confirmed that node {} is retired, but still accepts it", process.id, self.old),
            );
        }
    }

    /// Reports an internal error as a violation, and returns the response unchanged.
    fn check_no_internal_error<T>(&self, what: &str, answer: Option<Result<T, Error>>) -> Option<Result<T, Error>> {
        if let Some(Err(Error::Internal(cause))) = &answer {
            self.sim
                .violations
                .report(Invariant::NoNodeFailure, format!("{what} fails with an internal error: {cause}"));
        }
        answer
    }

    fn any_node_sees_member_role(&self, node: NodeId, role: MemberRole) -> bool {
        let shows_role = |process: &SimProcess| {
            let view = process.node.ledger().view();
            view.member_list()
                .and_then(|member_list| member_list.member(node))
                .is_some_and(|member| member.role == role)
        };
        self.sim.cluster.running_processes().iter().any(shows_role)
    }

    /// Waits until a leader has no membership change in progress, and its status meets `condition`.
    async fn wait_until_stable_leader_matches(
        &self,
        condition: impl Fn(&LedgerStatus, &SimProcess) -> bool,
    ) -> Option<()> {
        loop {
            let leads = |process: &SimProcess| {
                let status = process.node.ledger().status();
                status.leader == Some(process.id) && !status.in_joint_consensus && condition(&status, process)
            };
            if self.sim.cluster.running_processes().iter().any(leads) {
                return Some(());
            }
            self.sleep_then_stop_if_load_over().await?;
        }
    }

    async fn sleep_then_stop_if_load_over(&self) -> Option<()> {
        tokio::time::sleep(POLL_INTERVAL).await;
        (!self.sim.is_load_over()).then_some(())
    }

    fn random_voter(&self) -> NodeId {
        *self.prng.pick(&self.sim.cluster.voters()).expect("a cluster has voters")
    }
}

/// Whether a node is a voter. `None` if it is not in Raft's membership.
fn is_raft_voter(status: &LedgerStatus, node: NodeId) -> Option<bool> {
    status.members.iter().find(|(member, _)| *member == node).map(|(_, votes)| *votes)
}
