//! Workload for `[protocols] allow_stale_ms`. Each round creates a key, and uses it at once on every node through another protocol.
//! Followers have not applied the new key yet, so only a second, linearizable attempt can find it.

use crate::api::ApiCall;
use crate::credentials::SimPrincipal;
use crate::invariants::Invariant;
use crate::invariants::tenants::GrantedRight;
use crate::prng::Prng;
use crate::simulation::Simulation;
use crate::teams::{change_grants, parse_tenant};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::keys::ciphertext::EncryptionContext;
use claviger_core::keys::key::{Algorithm, Labels};
use claviger_core::name::{KeyName, NodeId};
use claviger_core::policy::{GrantUse, Operation};
use claviger_core::secret::SecretBytes;
use claviger_server::service::{ChangeGrantsRequest, CreateKeyParams, EncryptRequest, ReadOptions};
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;

const TENANT: &str = "local";

/// Runs rounds until the load ends.
pub async fn run_local_answer_workload(sim: Arc<Simulation>) {
    let prng = sim.new_prng_for_purpose("local answers");
    let program = SimPrincipal::new(sim.plan.seed, "service", "local").with_other_protocol(true);

    LocalAnswerWorkload { sim, prng, program }.run_rounds().await;
}

struct LocalAnswerWorkload {
    sim: Arc<Simulation>,
    prng: Prng,
    program: SimPrincipal,
}

impl LocalAnswerWorkload {
    /// Returns `None` when the load has ended.
    async fn run_rounds(&self) -> Option<()> {
        self.create_key(0).await?;
        self.grant_encryption().await?;

        for round in 1..u32::MAX {
            tokio::time::sleep(Duration::from_millis(self.prng.in_range(5_000..30_000))).await;

            // A node answers from its own records only shortly after a read index.
            self.check_every_node_has_key(round - 1).await;

            self.create_key(round).await?;
            self.check_every_node_has_key(round).await;
        }
        None
    }

    async fn create_key(&self, number: u32) -> Option<()> {
        let call = ApiCall::as_root(&self.sim, Operation::CreateKey, &self.prng);
        let created = call.retry_until_acknowledged(
            &self.sim,
            move |process, ctx, idempotency_key| {
                let request = CreateKeyParams {
                    name: key_name(number),
                    algorithm: Algorithm::Aes256Gcm,
                    labels: Labels::new(),
                    options: Default::default(),
                    idempotency_key,
                };
                Box::pin(async move { process.node.service().create_key(ctx, request).await.map(drop) })
            },
            |_| (),
        );
        created.await
    }

    async fn grant_encryption(&self) -> Option<()> {
        let change = GrantedRight::new(&self.program.id, TENANT, "*", GrantUse::Encrypt).to_change();

        let call = ApiCall::as_root(&self.sim, Operation::AddGrants, &self.prng);
        let granted = call.retry_until_acknowledged(
            &self.sim,
            |process, ctx, idempotency_key| {
                let request = ChangeGrantsRequest { tenant: parse_tenant(TENANT), change, idempotency_key };
                Box::pin(change_grants(process, ctx, request))
            },
            |_| (),
        );
        granted.await.map(drop)
    }

    async fn check_every_node_has_key(&self, number: u32) {
        let nodes = self.sim.cluster.nodes_that_support_teams();
        join_all(nodes.into_iter().map(|node| self.check_node_has_key(node, number))).await;
    }

    async fn check_node_has_key(&self, node: NodeId, number: u32) {
        let request = EncryptRequest {
            name: key_name(number),
            version: 0,
            plaintext: SecretBytes::from_vec(b"through another protocol".to_vec()),
            context: EncryptionContext::empty(),
            read: ReadOptions::default(),
        };

        let call = ApiCall { principal: &self.program, ..ApiCall::as_root(&self.sim, Operation::Encrypt, &self.prng) };
        let result = call.run_on_node(node, |process, ctx| {
            Box::pin(async move { process.node.service().encrypt(ctx, request).await.map(drop) })
        });
        let Some(answer) = result.await.answer else { return };

        let is_missed = matches!(answer, Err(Error::Denied | Error::InvalidRequest(InvalidRequest::NotFound)));
        self.sim.violations.report_unless(Invariant::Linearizable, !is_missed, || {
            format!("node {node} misses the acknowledged key {}: {answer:?}", key_name(number))
        });
    }
}

fn key_name(number: u32) -> KeyName {
    format!("tenants/{TENANT}/keys/Local-{number}").parse().expect("a name")
}
