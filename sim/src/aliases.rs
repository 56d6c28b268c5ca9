//! Workload of aliases. Each round moves an alias and uses it at once on every node. It also lets a key and an alias race for one name.

use crate::api::ApiCall;
use crate::cluster::SimProcess;
use crate::invariants::Invariant;
use crate::prng::Prng;
use crate::simulation::Simulation;
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::keys::key::Algorithm;
use claviger_core::name::{AliasName, KeyName, NodeId};
use claviger_core::policy::Operation;
use claviger_env::disk::BoxFuture;
use claviger_server::service::{AliasRequest, CreateKeyParams, OptionalIdempotencyKey, RequestContext};
use futures_util::future::{join, join_all};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// Runs rounds until the load ends.
pub async fn run_alias_workload(sim: Arc<Simulation>) {
    let prng = sim.new_prng_for_purpose("alias calls");
    AliasWorkload { sim, prng }.run_rounds().await;
}

struct AliasWorkload {
    sim: Arc<Simulation>,
    prng: Prng,
}

/// A `CreateKey`, `CreateAlias` or `UpdateAlias`.
#[derive(Clone)]
struct NameChange {
    operation: Operation,
    alias: AliasName,
    key: KeyName,
}

impl NameChange {
    fn new(operation: Operation, tenant: u32, alias: &str, key: &str) -> NameChange {
        let alias = format!("tenants/aliased-{tenant}/aliases/{alias}").parse().expect("a name");
        NameChange { operation, alias, key: format!("tenants/aliased-{tenant}/keys/{key}").parse().expect("a name") }
    }

    fn apply(
        self,
        process: SimProcess,
        ctx: &RequestContext,
        idempotency_key: OptionalIdempotencyKey,
    ) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let (service, NameChange { operation, alias: name, key }) = (process.node.service(), self);
            match operation {
                Operation::CreateAlias => {
                    service.create_alias(ctx, AliasRequest { name, key, idempotency_key }).await.map(drop)
                }
                Operation::UpdateAlias => {
                    service.update_alias(ctx, AliasRequest { name, key, idempotency_key }).await.map(drop)
                }
                _ => {
                    let (algorithm, (labels, options)) = (Algorithm::Aes256Gcm, Default::default());
                    service
                        .create_key(ctx, CreateKeyParams { name: key, algorithm, labels, options, idempotency_key })
                        .await
                        .map(drop)
                }
            }
        })
    }
}

impl AliasWorkload {
    /// Returns `None` when the load has ended. It changes tenants, because a tenant's first alias has its own precondition.
    async fn run_rounds(&self) -> Option<()> {
        for tenant in 0..u32::MAX {
            for key in ["Blue", "Green"] {
                self.commit(NameChange::new(Operation::CreateKey, tenant, key, key)).await?;
            }
            for (round, key) in ["Blue", "Green", "Blue", "Green"].into_iter().enumerate() {
                self.race_for_name(tenant, &format!("Name-{round}")).await;
                let operation = if round == 0 { Operation::CreateAlias } else { Operation::UpdateAlias };
                let change = NameChange::new(operation, tenant, "shop/current", key);
                self.commit(change.clone()).await?;
                join_all(
                    self.sim
                        .cluster
                        .nodes_that_support_teams()
                        .into_iter()
                        .map(|node| self.check_target(node, &change)),
                )
                .await;
                sleep(Duration::from_millis(self.prng.in_range(2_000..20_000))).await;
            }
        }
        None
    }

    async fn commit(&self, change: NameChange) -> Option<()> {
        let call = ApiCall::as_root(&self.sim, change.operation, &self.prng);
        call.retry_until_acknowledged(&self.sim, |process, ctx, id| change.apply(process, ctx, id), |_| ()).await
    }

    async fn race_for_name(&self, tenant: u32, name: &str) {
        let for_key = self.try_once(NameChange::new(Operation::CreateKey, tenant, name, name));
        let served = join(for_key, self.try_once(NameChange::new(Operation::CreateAlias, tenant, name, "Blue"))).await;
        self.sim.violations.report_unless(Invariant::Linearizable, served != (true, true), || {
            format!("both a key and an alias were created with the name {name}")
        });
    }

    async fn try_once(&self, change: NameChange) -> bool {
        let Some(&node) = self.prng.pick(&self.sim.cluster.nodes_that_support_teams()) else { return false };
        let call = ApiCall::as_root(&self.sim, change.operation, &self.prng);
        call.run_on_node(node, |process, ctx| change.apply(process, ctx, None)).await.served
    }

    /// Reads a key through the alias, as the AWS port does.
    async fn check_target(&self, node: NodeId, acknowledged: &NameChange) {
        let (call, alias) = (ApiCall::as_root(&self.sim, Operation::GetKey, &self.prng), acknowledged.alias.clone());
        let result = call.run_on_node(node, |process, ctx| {
            Box::pin(async move {
                let service = process.node.service();
                let (name, read) = service.resolve_alias(ctx.caller()?, &alias, drop).await?;
                Ok(service.get_key(ctx, name, read).await?.key.name)
            })
        });
        let Some(answer) = result.await.answer else { return };
        let is_current = answer
            .as_ref()
            .map_or_else(|error| *error != InvalidRequest::NotFound.into(), |key| *key == acknowledged.key);
        self.sim.violations.report_unless(Invariant::Linearizable, is_current, || {
            format!("node {node} misses an acknowledged change of {}: {answer:?}", acknowledged.alias)
        });
    }
}
