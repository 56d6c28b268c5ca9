//! Workload for calls that need the custodians' approval. An administrator repeatedly asks to allow a denied
//! certificate. Custodians approve the call, some with the signature of another. The call must not execute before
//! enough have approved.

use crate::api::ApiCall;
use crate::invariants::Invariant;
use crate::invariants::tenants::GrantedRight;
use crate::prng::Prng;
use crate::simulation::Simulation;
use crate::teams::{TENANTS, change_grants, parse_tenant, tenant_administrator};
use claviger_core::approval::{ApprovalPolicy, ApprovalRecord, PendingApproval};
use claviger_core::crypto::sign;
use claviger_core::decide::{ApproveRequestRequest, IdempotencyKey};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::name::{KeyHash, NodeId, RequestId};
use claviger_core::policy::{GrantUse, Operation};
use claviger_server::service::ChangeGrantsRequest;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How many custodians must approve.
const APPROVALS_REQUIRED: u8 = 2;
/// How often the caller tries before it gives up.
const TRIES_MAX: usize = 40;

/// Makes a few calls that need approval, in most runs.
pub async fn run_approval_workload(sim: Arc<Simulation>) {
    let prng = sim.new_prng_for_purpose("approvals");
    let call_count = prng.in_range(0..5);
    if call_count == 0 || !require_approvals_to_allow_certificate(&sim, &prng).await {
        return;
    }
    for _ in 0..call_count {
        tokio::time::sleep(Duration::from_millis(prng.in_range(1_000..60_000))).await;
        let scenario = ApprovalScenario {
            sim: &sim,
            prng: &prng,
            key: KeyHash(prng.bytes()),
            idempotency_key: IdempotencyKey::new(RequestId(prng.bytes()), &prng.bytes::<32>()),
        };
        if scenario.deny_certificate().await {
            scenario.retry_allow_certificate_until_approved().await;
        }
    }
}

/// Makes `AllowCertificate` and new credentials require approvals. Returns true if that was acknowledged before the load
/// ended.
async fn require_approvals_to_allow_certificate(sim: &Arc<Simulation>, prng: &Prng) -> bool {
    while !sim.is_load_over() {
        tokio::time::sleep(Duration::from_millis(prng.in_range(1_000..20_000))).await;
        let (node, mut operations) = (random_node(sim, prng), vec![Operation::AllowCertificate]);
        if sim.plan.tokens && sim.cluster.nodes_that_support_teams().contains(&node) {
            operations.extend([Operation::CreateCredential, Operation::SetIssuer]);
        }
        if try_set_policy(sim, prng, node, APPROVALS_REQUIRED, operations).await {
            sim.trace.log_and_keep_for_report(0, "approval policy set");
            return true;
        }
    }
    false
}

/// In a run with teams, makes `SetRole` require approvals. `AddGrants` must then wait if a cluster administrator calls
/// it, however often, but not if a tenant administrator does. Call this after the load, whose changes of roles would
/// wait too.
pub async fn check_add_grants_waits_like_set_role(sim: &Arc<Simulation>) -> Option<()> {
    let (prng, nodes) = (sim.new_prng_for_purpose("approvals of grants"), sim.cluster.nodes_that_support_teams());
    if !sim.plan.teams || nodes.is_empty() {
        return None;
    }
    let mut is_policy_set = false;
    // Two custodians cannot give two approvals, and a policy that already requires two cannot be loosened.
    for approvals in [APPROVALS_REQUIRED, 1].repeat(4) {
        // An upgrade may have added the last two to the policy, and to drop them would need approvals.
        use Operation::{AllowCertificate, CreateCredential, DeleteRole, SetIssuer, SetRole};
        let operations = vec![AllowCertificate, SetRole, DeleteRole, CreateCredential, SetIssuer];
        is_policy_set = is_policy_set || try_set_policy(sim, &prng, *prng.pick(&nodes)?, approvals, operations).await;
    }
    let (tenant, administrator) = (TENANTS[0], tenant_administrator(sim, TENANTS[0]));
    is_policy_set.then_some(())?;
    for (principal, must_wait) in [(&sim.root, true), (&administrator, false)].repeat(3) {
        // A grant that the tenant's administrator has already given would change nothing, and need no approval.
        let grantee = if must_wait { "spiffe://sim/ns/held/*" } else { "spiffe://sim/ns/late/*" };
        let request = ChangeGrantsRequest {
            tenant: parse_tenant(tenant),
            change: GrantedRight::new(&grantee, tenant, "*", GrantUse::Decrypt).to_change(),
            idempotency_key: Some(IdempotencyKey::new(RequestId(prng.bytes()), b"a late grant")),
        };
        let call = ApiCall { principal, ..ApiCall::as_root(sim, Operation::AddGrants, &prng) };
        let call = call.run_on_node(*prng.pick(&nodes)?, |process, ctx| Box::pin(change_grants(process, ctx, request)));
        let Some(answer) = call.await.answer else { continue };
        let waits = matches!(answer, Err(Error::InvalidRequest(InvalidRequest::Unapproved(..))));
        sim.violations.report_unless(Invariant::Approvals, if must_wait { answer.is_err() } else { !waits }, || {
            format!("SetRole needs approvals, and AddGrants of {} is answered with {answer:?}", principal.id)
        });
    }
    Some(())
}

/// Returns true if the policy was acknowledged.
async fn try_set_policy(
    sim: &Simulation,
    prng: &Prng,
    node: NodeId,
    approvals: u8,
    operations: Vec<Operation>,
) -> bool {
    let policy = ApprovalPolicy::new(approvals, operations).expect("the operations support approvals");
    let call = ApiCall::as_root(sim, Operation::SetApprovalPolicy, prng);
    let call = call.run_on_node(node, |process, ctx| {
        Box::pin(async move { process.node.service().set_approval_policy(ctx, policy, None).await })
    });
    matches!(call.await.answer, Some(Ok(_)))
}

fn random_node(sim: &Simulation, prng: &Prng) -> NodeId {
    *prng.pick(&sim.cluster.node_ids()).expect("a cluster has nodes")
}

/// Has every custodian try to approve all pending calls of `operation`.
pub async fn approve_pending_calls(sim: &Arc<Simulation>, prng: &Prng, operation: Operation) {
    for custodian in &sim.custodians {
        let new_call =
            |operation| ApiCall { principal: &custodian.principal, ..ApiCall::as_root(sim, operation, prng) };
        let records = list_approvals_of_operation(sim, prng, new_call(Operation::ListApprovals), operation).await;
        for one in records.into_iter().filter(|one| one.executed_at.is_none()) {
            let signature = sign(&custodian.signing, &one.pending.signed_bytes());
            let request = ApproveRequestRequest { id: one.pending.approval_id(), signature };
            let call = new_call(Operation::ApproveRequest);
            let call = call.run_on_node(random_node(sim, prng), |process, ctx| {
                Box::pin(async move { process.node.service().approve_request(ctx, request).await })
            });
            drop(call.await);
        }
    }
}

/// The pending and executed calls of `operation`, as a random node lists them. Empty if the listing fails.
async fn list_approvals_of_operation(
    sim: &Arc<Simulation>,
    prng: &Prng,
    call: ApiCall<'_>,
    operation: Operation,
) -> Vec<ApprovalRecord> {
    let listed = call.run_on_node(random_node(sim, prng), |process, ctx| {
        Box::pin(async move { process.node.service().list_approvals(ctx, None).await })
    });
    let Some(Ok(listed)) = listed.await.answer else { return Vec::new() };
    let all = listed.pending.entries.into_iter().map(|(one, _)| one);
    all.filter(|one| one.pending.operation == operation).collect()
}

/// Checks that each executed call of `operation`, which always needs approval, was approved by a quorum of custodians.
pub async fn check_approved_by_quorum(sim: &Arc<Simulation>, prng: &Prng, operation: Operation) {
    let call = ApiCall::as_root(sim, Operation::ListApprovals, prng);
    let records = list_approvals_of_operation(sim, prng, call, operation).await;
    let required = sim.lowest_possible_approval_quorum();
    for one in records.iter().filter(|one| one.executed_at.is_some()) {
        let approval_count = one.approvals.len();
        sim.violations.report_unless(Invariant::Approvals, approval_count >= required, || {
            format!("{} was executed with {approval_count} approvals, but needs {required}", operation.as_str())
        });
    }
}

/// One `AllowCertificate` call that needs approval.
struct ApprovalScenario<'a> {
    sim: &'a Arc<Simulation>,
    prng: &'a Prng,
    key: KeyHash,
    idempotency_key: IdempotencyKey,
}

impl ApprovalScenario<'_> {
    /// Denies the certificate, which needs no approval. Returns true if that was acknowledged before the load ended.
    async fn deny_certificate(&self) -> bool {
        while !self.sim.is_load_over() {
            let key = self.key;
            let call = ApiCall::as_root(self.sim, Operation::DenyCertificate, self.prng);
            let call = call.run_on_node(random_node(self.sim, self.prng), move |process, ctx| {
                Box::pin(async move { process.node.service().deny_certificate(ctx, key, None).await })
            });
            if let Some(Ok(_)) = call.await.answer {
                return true;
            }
            tokio::time::sleep(Duration::from_millis(self.prng.in_range(200..8_000))).await;
        }
        false
    }

    /// Repeats the call until it executes. Between attempts, a custodian may approve it.
    async fn retry_allow_certificate_until_approved(&self) {
        let mut approved = BTreeSet::new();
        for _ in 0..TRIES_MAX {
            if self.sim.is_load_over() {
                return;
            }
            // A fresh request id makes this a new request, not a retry.
            let (key, idempotency_key) =
                (self.key, IdempotencyKey { id: RequestId(self.prng.bytes()), ..self.idempotency_key.clone() });
            let call = ApiCall::as_root(self.sim, Operation::AllowCertificate, self.prng);
            let call = call.run_on_node(random_node(self.sim, self.prng), move |process, ctx| {
                Box::pin(async move {
                    process.node.service().remove_certificate_denial(ctx, key, Some(idempotency_key)).await
                })
            });
            let result = call.await;
            if result.served || result.answer.is_some() {
                let required = usize::from(APPROVALS_REQUIRED).min(self.sim.lowest_possible_approval_quorum());
                let good = !result.served || approved.len() >= required;
                let approval_count = approved.len();
                self.sim.violations.report_unless(Invariant::Approvals, good, || {
                    format!("a call was executed with only {approval_count} approvals")
                });
            }
            if let Some(Ok(_)) = result.answer {
                self.sim.update_stats(|stats| stats.approved_calls += 1);
                return self.sim.trace.log_and_keep_for_report(0, "an approved call was executed");
            }
            tokio::time::sleep(Duration::from_millis(self.prng.in_range(200..8_000))).await;
            if self.prng.is_true_once_in(2) {
                self.approve_as_random_custodian(&mut approved).await;
            }
        }
    }

    /// A random custodian approves the call. One time in four, the approval carries the signature of another custodian.
    async fn approve_as_random_custodian(&self, approved: &mut BTreeSet<usize>) {
        let custodians = &self.sim.custodians;
        let holder = self.prng.in_range(0..custodians.len() as u64) as usize;
        let is_honest = !self.prng.is_true_once_in(4);
        let principal = &custodians[holder].principal;
        let new_call = |operation| ApiCall { principal, ..ApiCall::as_root(self.sim, operation, self.prng) };
        let Some(petition) = self.find_pending_approval(&new_call(Operation::ListApprovals)).await else { return };
        let signer = if is_honest { holder } else { (holder + 1) % custodians.len() };
        let signature = sign(&custodians[signer].signing, &petition.signed_bytes());
        if is_honest {
            // From here on the approval may count, even if the response is lost.
            approved.insert(holder);
        }
        let request = ApproveRequestRequest { id: petition.approval_id(), signature };
        let call = new_call(Operation::ApproveRequest);
        let call = call.run_on_node(random_node(self.sim, self.prng), |process, ctx| {
            Box::pin(async move { process.node.service().approve_request(ctx, request).await })
        });
        let served = call.await.served;
        if !is_honest && served {
            self.sim
                .violations
                .report(Invariant::Approvals, "an approval signed by another custodian was accepted".into());
        }
    }

    /// Finds this call in the list of approvals.
    async fn find_pending_approval(&self, call: &ApiCall<'_>) -> Option<PendingApproval> {
        let listed = call.run_on_node(random_node(self.sim, self.prng), |process, ctx| {
            Box::pin(async move { process.node.service().list_approvals(ctx, None).await })
        });
        let listed = listed.await.answer?.ok()?.pending.entries;
        listed.into_iter().map(|(one, _)| one.pending).find(|petition| petition.body == *self.idempotency_key.body)
    }
}
