//! The calls of the scenario. The administrator calls only voters, and repeats each change until it is acknowledged.

use crate::api::{ApiCall, CallResult};
use crate::approvals::approve_pending_calls;
use crate::cluster::SimProcess;
use crate::invariants::Invariant;
use crate::missed_recovery::poll_until;
use crate::prng::Prng;
use crate::recovery::RECOVERY_TIMEOUT;
use crate::root_rotation::rotate_root_key;
use crate::simulation::Simulation;
use claviger_core::cluster::member_list::MemberRole;
use claviger_core::cluster::ticket::TICKET_MS_MAX;
use claviger_core::decide::{
    IdempotencyKey, JoinTicketRequest, MemberRoleRequest, UpdateKeyPolicyRequest, UpdateKeyRequest,
};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::keys::ciphertext::EncryptionContext;
use claviger_core::keys::key::Algorithm;
use claviger_core::name::{KeyName, NodeId, RequestId, Revision};
use claviger_core::policy::Operation;
use claviger_core::secret::SecretBytes;
use claviger_env::disk::BoxFuture;
use claviger_server::membership::ClusterView;
use claviger_server::service::{
    CreateKeyParams, DecryptRequest, EncryptRequest, KeyRequest, OptionalIdempotencyKey, ReadOptions, RequestContext,
    UpdateKeyParams, UpdateKeyPolicyParams,
};
use claviger_server::unsealer::RetireMemberRequest;
use std::sync::Arc;
use std::time::Duration;

const PLAINTEXT: &[u8] = b"from any region";
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegionKey {
    /// Always enabled.
    Rotated,
    /// Disabled in each round.
    Revoked,
}

impl RegionKey {
    fn name(self) -> KeyName {
        format!("tenants/acme/keys/Region-{self:?}").parse().expect("a name")
    }
}

pub struct Encrypted {
    pub ciphertext: Vec<u8>,
    /// The flag that the answer carries.
    pub is_cut_off: bool,
}

pub struct RegionCalls<'a> {
    sim: &'a Arc<Simulation>,
    pub prng: Prng,
    /// Without the witness.
    voters: Vec<NodeId>,
}

impl<'a> RegionCalls<'a> {
    pub fn new(sim: &'a Arc<Simulation>, voters: Vec<NodeId>) -> Self {
        RegionCalls { sim, prng: sim.new_prng_for_purpose("calls across regions"), voters }
    }

    /// A random one.
    pub fn voter(&self) -> NodeId {
        *self.prng.pick(&self.voters).expect("the scenario needs a voter")
    }

    pub async fn create_keys(&self) -> Option<()> {
        for key in [RegionKey::Rotated, RegionKey::Revoked] {
            self.change(Operation::CreateKey, move |process, ctx, idempotency_key| {
                let request = CreateKeyParams {
                    name: key.name(),
                    algorithm: Algorithm::Aes256Gcm,
                    labels: Default::default(),
                    options: Default::default(),
                    idempotency_key,
                };
                Box::pin(async move { process.node.service().create_key(ctx, request).await })
            })
            .await?;
        }
        Some(())
    }

    /// Returns when Raft has the node as a learner.
    pub async fn join(&self, node: NodeId, is_for_witness: bool) -> Option<()> {
        let ticket = self.change(Operation::CreateJoinTicket, move |process, ctx, _| {
            let request = JoinTicketRequest { node, good_for_ms: TICKET_MS_MAX, is_for_witness };
            Box::pin(async move { process.node.membership().create_join_ticket(ctx, request, None).await })
        });
        self.sim.cluster.give_join_ticket(node, &ticket.await?.0.to_text());

        self.retry("admit a node", async || self.knows_own_vote(node, false)).await
    }

    pub async fn promote(&self, node: NodeId) -> Option<()> {
        self.change(Operation::SetMemberRole, move |process, ctx, idempotency_key| {
            let request = MemberRoleRequest::for_one_node(node, MemberRole::Voter, None);
            Box::pin(async move { process.node.membership().set_member_role(ctx, request, idempotency_key).await })
        })
        .await?;

        self.retry("give a node its vote", async || self.knows_own_vote(node, true)).await
    }

    fn knows_own_vote(&self, node: NodeId, votes: bool) -> bool {
        let status = self.sim.cluster.running_process(node).map(|process| process.node.ledger().status());
        status.is_some_and(|status| !status.in_joint_consensus && status.members.contains(&(node, votes)))
    }

    pub async fn remove(&self, node: NodeId) -> Option<()> {
        self.sim.cluster.mark_retiring(node);
        let removed = self.change(Operation::RetireMember, move |process, ctx, idempotency_key| {
            let request = RetireMemberRequest { node, idempotency_key };
            Box::pin(async move { process.node.unsealer().retire_member(ctx, request).await })
        });
        removed.await.map(drop)
    }

    pub async fn rotate_root(&self) -> Option<()> {
        self.retry("rotate the root key", async || rotate_root_key(self.sim, self.voter(), &self.prng).await).await
    }

    pub async fn set_rule(&self, time: Duration) -> Option<()> {
        self.change(Operation::UpdateKeyPolicy, move |process, ctx, idempotency_key| {
            let change =
                UpdateKeyPolicyRequest { serve_cut_off_ms: Some(time.as_millis() as u64), ..Default::default() };
            let request = UpdateKeyPolicyParams { change, idempotency_key };
            Box::pin(async move { process.node.service().update_key_policy(ctx, request).await })
        })
        .await?;

        self.sim.trace.log_and_keep_for_report(0, &format!("serve_cut_off is {time:?}"));
        Some(())
    }

    pub async fn disable_key(&self) -> Option<Revision> {
        let disabled = self.change(Operation::DisableKey, |process, ctx, idempotency_key| {
            let request = KeyRequest { name: RegionKey::Revoked.name(), idempotency_key };
            Box::pin(async move { process.node.service().disable_key(ctx, request).await })
        });
        Some(disabled.await?.1)
    }

    pub async fn enable_key(&self) -> Option<()> {
        let enabled = self.change(Operation::EnableKey, |process, ctx, idempotency_key| {
            let request = KeyRequest { name: RegionKey::Revoked.name(), idempotency_key };
            Box::pin(async move { process.node.service().enable_key(ctx, request).await })
        });
        enabled.await.map(drop)
    }

    /// Returns the new primary version.
    pub async fn rotate_key(&self) -> Option<u32> {
        let rotated = self.change(Operation::RotateKey, |process, ctx, idempotency_key| {
            let request = KeyRequest { name: RegionKey::Rotated.name(), idempotency_key };
            Box::pin(async move { process.node.service().rotate_key(ctx, request).await })
        });
        Some(rotated.await?.0.primary)
    }

    /// One attempt. True if a node has carried it out.
    pub async fn retire_versions_below(&self, lowest: u32) -> bool {
        let change = UpdateKeyRequest { min_decrypt: Some(lowest), ..Default::default() };
        let request = UpdateKeyParams { name: RegionKey::Rotated.name(), change, idempotency_key: None };

        let call = ApiCall::as_root(self.sim, Operation::UpdateKey, &self.prng);
        let updated = call.run_on_node(self.voter(), |process, ctx| {
            Box::pin(async move { process.node.service().update_key(ctx, request).await })
        });
        updated.await.served
    }

    /// One attempt.
    pub async fn read_cluster_status(&self) -> Option<ClusterView> {
        let call = ApiCall::as_root(self.sim, Operation::GetClusterStatus, &self.prng);
        let status = call.run_on_node(self.voter(), |process, ctx| {
            Box::pin(async move { process.node.membership().get_cluster_status(ctx).await })
        });
        status.await.answer?.ok()
    }

    /// One attempt.
    pub async fn encrypt(&self, node: NodeId, key: RegionKey, allow_stale_ms: u32) -> CallResult<Encrypted> {
        let request = EncryptRequest {
            name: key.name(),
            version: 0,
            plaintext: SecretBytes::from_vec(PLAINTEXT.to_vec()),
            context: EncryptionContext::empty(),
            read: ReadOptions { allow_stale_ms, ..Default::default() },
        };

        let call = self.program_call(Operation::Encrypt);
        let encrypted = call.run_on_node(node, |process, ctx| {
            Box::pin(async move {
                let (output, _) = process.node.service().encrypt(ctx, request).await?;
                Ok(Encrypted { ciphertext: output.ciphertext, is_cut_off: ctx.is_cut_off() })
            })
        });
        encrypted.await
    }

    /// One attempt, on a voter.
    pub async fn decrypts(&self, ciphertext: Vec<u8>) -> Option<bool> {
        let request = DecryptRequest {
            name: RegionKey::Rotated.name(),
            version: 0,
            ciphertext,
            context: EncryptionContext::empty(),
            read: ReadOptions::default(),
        };

        let call = self.program_call(Operation::Decrypt);
        let decrypted = call.run_on_node(self.voter(), |process, ctx| {
            Box::pin(async move { process.node.service().decrypt(ctx, request).await })
        });
        match decrypted.await.answer? {
            Ok((output, _)) => Some(output.plaintext.expose() == PLAINTEXT),
            Err(Error::InvalidRequest(_)) => Some(false),
            Err(_) => None,
        }
    }

    /// True if each node is open and has a leader.
    pub async fn are_current(&self, nodes: &[NodeId]) -> bool {
        for node in nodes {
            let answer = self.encrypt(*node, RegionKey::Rotated, 0).await.answer;
            if !matches!(answer, Some(Ok(Encrypted { is_cut_off: false, .. }))) {
                return false;
            }
        }
        true
    }

    /// Returns `None` after a violation of liveness.
    pub async fn retry(&self, goal: &str, attempt: impl AsyncFnMut() -> bool) -> Option<()> {
        let succeeded = poll_until(self.sim, RECOVERY_TIMEOUT, attempt).await;
        self.sim.violations.report_unless(Invariant::Liveness, succeeded, || format!("the cluster does not {goal}"));
        succeeded.then_some(())
    }

    fn program_call(&self, operation: Operation) -> ApiCall<'_> {
        let call = ApiCall::as_root(self.sim, operation, &self.prng);
        ApiCall { principal: &self.sim.clients[0], timeout: PROGRAM_TIMEOUT, ..call }
    }

    /// All attempts have one request id, so that none can take effect later. Custodians approve the change if it waits.
    async fn change<T, F>(&self, operation: Operation, handler: F) -> Option<T>
    where
        T: Send + 'static,
        F: for<'v> FnOnce(SimProcess, &'v RequestContext, OptionalIdempotencyKey) -> BoxFuture<'v, Result<T, Error>>,
        F: Clone + Send + 'static,
    {
        let key = Some(IdempotencyKey::new(RequestId(self.prng.bytes()), &self.prng.bytes::<32>()));
        let call = ApiCall::as_root(self.sim, operation, &self.prng);
        let mut outcome = None;

        let attempt = async || {
            let node = self.voter();
            let handler = handler.clone();
            let key = key.clone();
            match call.run_on_node(node, move |process, ctx| handler(process, ctx, key)).await.answer {
                Some(Ok(done)) => outcome = Some(done),
                Some(Err(Error::InvalidRequest(InvalidRequest::Unapproved(..)))) => {
                    approve_pending_calls(self.sim, &self.prng, operation).await;
                }
                Some(Err(error)) => {
                    self.sim.trace.log_and_keep_for_report(node.0, &format!("fails {operation:?}: {error}"));
                }
                None => {}
            }
            outcome.is_some()
        };
        self.retry(&format!("complete {operation:?}"), attempt).await?;
        outcome
    }
}
