//! Workload that registers, exports and destroys managed objects, with each step on a random node.

use crate::api::ApiCall;
use crate::credentials::SimPrincipal;
use crate::invariants::Invariant;
use crate::prng::Prng;
use crate::simulation::Simulation;
use claviger_core::decide::{CallerRoles, NewObject};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{NodeId, Segment};
use claviger_core::object::{ObjectKind, ObjectMetadata, ObjectPath, ObjectSpec};
use claviger_core::policy::{GrantUse, KeyGrant, KeySelector, Operation, RoleKind, RoleSet, UseSet};
use claviger_core::secret::SecretBytes;
use claviger_server::service::{NewObjectRequest, SetRoleRequest};
use std::sync::Arc;
use std::time::Duration;

struct ObjectWorkload {
    sim: Arc<Simulation>,
    prng: Prng,
    principal: SimPrincipal,
    tenant: Segment,
}

/// Runs in only a quarter of all runs, because each destruction purges the logs, and some runs need long logs.
pub async fn run_object_workload(sim: Arc<Simulation>) {
    let (prng, principal) =
        (sim.new_prng_for_purpose("objects"), SimPrincipal::new(sim.plan.seed, "service", "database"));
    let workload = ObjectWorkload { sim, prng, principal, tenant: "acme".parse().expect("a name") };
    if workload.prng.is_true_once_in(4) {
        while !workload.sim.is_load_over() {
            workload.register_export_and_destroy_object().await;
        }
    }
}

impl ObjectWorkload {
    /// Pauses, and then picks a node. `None` if that node is unusable or the load has ended.
    async fn pause_and_pick_node(&self) -> Option<NodeId> {
        tokio::time::sleep(Duration::from_millis(self.prng.in_range(1..6_000))).await;
        self.pick_voter_that_supports_objects().filter(|_| !self.sim.is_load_over())
    }

    /// `None` if the chosen node is down or below the feature level. Such a node would audit the refusal as an older
    /// operation.
    fn pick_voter_that_supports_objects(&self) -> Option<NodeId> {
        let process = self.sim.cluster.running_process(*self.prng.pick(&self.sim.cluster.voters())?)?;
        (process.node.ledger().view().feature_level() >= FeatureLevel::OBJECTS).then_some(process.id)
    }

    /// Registers, exports and destroys one object. Abandons it if the response to a change is lost.
    async fn register_export_and_destroy_object(&self) -> Option<()> {
        let node = self.pause_and_pick_node().await?;
        let material: Vec<u8> = (0..32).map(|_| self.prng.in_range(0..256) as u8).collect();
        self.sim.invariants.secret_leak.watch_for_secret("the material of an object", &material);
        let path = self.register_object_or_grant_missing_role(node, SecretBytes::from_vec(material.clone())).await?;
        let is_intact = match self.export_object_at_random_node(&path).await {
            Some(Ok(exported)) => exported.expose() == material,
            Some(Err(error)) => error != InvalidRequest::NotFound.into() && !matches!(error, Error::Internal(_)),
            None => true,
        };
        self.sim.violations.report_unless(Invariant::Linearizable, is_intact, || {
            format!("{path} is not exported as it was registered")
        });
        let call = self.new_api_call_as_service(Operation::DestroyObject);
        let target = path.clone();
        let destroyed = call.run_on_node(self.pause_and_pick_node().await?, |process, ctx| {
            Box::pin(async move { process.node.service().destroy_object(ctx, target, None).await })
        });
        destroyed.await.answer?.ok()?;
        let is_gone = self.export_object_at_random_node(&path).await?.is_err();
        self.sim
            .violations
            .report_unless(Invariant::Destroyed, is_gone, || format!("{path} is exported after its destruction"));
        Some(())
    }

    async fn register_object_or_grant_missing_role(&self, node: NodeId, material: SecretBytes) -> Option<ObjectPath> {
        let new = NewObject {
            spec: ObjectSpec::for_raw_bytes(ObjectKind::SecretData, 0, 0, 0),
            metadata: ObjectMetadata::default(),
            active: false,
        };
        let call = self.new_api_call_as_service(Operation::RegisterObject);
        let request = NewObjectRequest { tenant: self.tenant.clone(), new, idempotency_key: None };
        let answer = call
            .run_on_node(node, |process, ctx| {
                Box::pin(async move { process.node.service().register_object(ctx, request, material).await })
            })
            .await
            .answer?;
        if answer == Err(Error::Denied) {
            let grant = KeyGrant {
                tenant: self.tenant.clone(),
                keys: KeySelector::All,
                uses: UseSet::from_uses(&[GrantUse::CreateObjects, GrantUse::ExportObjects, GrantUse::DestroyObjects]),
            };
            let role = CallerRoles {
                grantee: self.principal.identity().clone().into(),
                kinds: RoleSet::from_kinds(&[RoleKind::KeyUser]),
                grants: vec![grant],
            };
            let (call, request) = (
                ApiCall { principal: &self.sim.root, ..self.new_api_call_as_service(Operation::SetRole) },
                SetRoleRequest { role, expected: None, idempotency_key: None },
            );
            call.run_on_node(node, |process, ctx| {
                Box::pin(async move { process.node.service().set_role(ctx, request).await })
            })
            .await;
        }
        Some(answer.ok()?.0.path)
    }

    async fn export_object_at_random_node(&self, path: &ObjectPath) -> Option<Result<SecretBytes, Error>> {
        let (call, path, node) = (
            self.new_api_call_as_service(Operation::ExportObject),
            path.clone(),
            self.pick_voter_that_supports_objects()?,
        );
        let done = call
            .run_on_node(node, |process, ctx| {
                Box::pin(async move { process.node.service().export_object(ctx, path).await })
            })
            .await;
        Some(done.answer?.map(|((_, material), _)| material))
    }

    fn new_api_call_as_service(&self, operation: Operation) -> ApiCall<'_> {
        ApiCall {
            principal: &self.principal,
            timeout: Duration::from_secs(10),
            ..ApiCall::as_root(&self.sim, operation, &self.prng)
        }
    }
}
