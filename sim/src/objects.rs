//! Workload that registers, exports and destroys managed objects, with each step on a random node.

use crate::api::Errand;
use crate::dice::Dice;
use crate::invariants::Invariant;
use crate::papers::Guest;
use crate::scene::Scene;
use claviger_core::decide::{NewObject, Role};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{NodeId, Segment};
use claviger_core::object::{ObjectKind, ObjectMetadata, ObjectPath, ObjectSpec};
use claviger_core::policy::{KeyGrant, Operation, RoleKind, RoleSet, Use, UseSet};
use claviger_core::secret::SecretBytes;
use claviger_server::service::{NewObjectRequest, SetRoleRequest};
use std::sync::Arc;
use std::time::Duration;

struct ObjectOwner {
    scene: Arc<Scene>,
    dice: Dice,
    guest: Guest,
    tenant: Segment,
}

/// Runs in only a quarter of all runs, because each destruction purges the logs, and some runs need long logs.
pub async fn register_and_destroy(scene: Arc<Scene>) {
    let (dice, guest) = (scene.dice("objects"), Guest::new(scene.plan.seed, "service", "database"));
    let owner = ObjectOwner { scene, dice, guest, tenant: "acme".parse().expect("a name") };
    if owner.dice.once_in(4) {
        while !owner.scene.is_over() {
            owner.one_object().await;
        }
    }
}

impl ObjectOwner {
    /// Pauses, and then picks a node. `None` if that node is unusable or the load has ended.
    async fn next_node(&self) -> Option<NodeId> {
        tokio::time::sleep(Duration::from_millis(self.dice.roll(1..6_000))).await;
        self.any_node().filter(|_| !self.scene.is_over())
    }

    /// `None` if the chosen node is down or below the feature level. Such a node would audit the refusal as an older
    /// operation.
    fn any_node(&self) -> Option<NodeId> {
        let life = self.scene.cluster.life(*self.dice.pick(&self.scene.cluster.counted())?)?;
        (life.node.ledger().view().feature_level() >= FeatureLevel::OBJECTS).then_some(life.id)
    }

    /// Registers, exports and destroys one object. Abandons it if the response to a change is lost.
    async fn one_object(&self) -> Option<()> {
        let node = self.next_node().await?;
        let material: Vec<u8> = (0..32).map(|_| self.dice.roll(0..256) as u8).collect();
        self.scene.invariants.clear.watch("the material of an object", &material);
        let path = self.register(node, SecretBytes::take(material.clone())).await?;
        let is_kept = match self.export(&path).await {
            Some(Ok(exported)) => exported.expose() == material,
            Some(Err(why)) => why != InvalidRequest::NotFound.into() && !matches!(why, Error::Internal(_)),
            None => true,
        };
        self.scene
            .board
            .expect(Invariant::Linearizable, is_kept, || format!("{path} is not exported as it was registered"));
        let (errand, req) = (self.errand(Operation::DestroyObject), (path.clone(), None));
        let destroyed = errand.run(self.next_node().await?, |life, ctx| {
            Box::pin(async move { life.node.service().destroy_object(ctx, req).await })
        });
        destroyed.await.answer?.ok()?;
        let is_gone = self.export(&path).await?.is_err();
        self.scene.board.expect(Invariant::Destroyed, is_gone, || format!("{path} is exported after its destruction"));
        Some(())
    }

    async fn register(&self, node: NodeId, material: SecretBytes) -> Option<ObjectPath> {
        let new = NewObject {
            spec: ObjectSpec::raw(ObjectKind::SecretData, 0, 0, 0),
            metadata: ObjectMetadata::default(),
            active: false,
        };
        let (errand, req) = (
            self.errand(Operation::RegisterObject),
            (NewObjectRequest { tenant: self.tenant.clone(), new, request: None }, material),
        );
        let answer = errand
            .run(node, |life, ctx| Box::pin(async move { life.node.service().register_object(ctx, req).await }))
            .await
            .answer?;
        if answer == Err(Error::Denied) {
            let grant = KeyGrant {
                tenant: self.tenant.clone(),
                key: None,
                uses: UseSet::of(&[Use::CreateObjects, Use::ExportObjects, Use::DestroyObjects]),
            };
            let role = Role {
                identity: self.guest.identity.clone(),
                kinds: RoleSet::of(&[RoleKind::KeyUser]),
                grants: vec![grant],
            };
            let (errand, req) = (
                Errand { guest: &self.scene.root, ..self.errand(Operation::SetRole) },
                SetRoleRequest { role, expected: None, request: None },
            );
            errand.run(node, |life, ctx| Box::pin(async move { life.node.service().set_role(ctx, req).await })).await;
        }
        Some(answer.ok()?.0.path)
    }

    async fn export(&self, path: &ObjectPath) -> Option<Result<SecretBytes, Error>> {
        let (errand, path, node) = (self.errand(Operation::ExportObject), path.clone(), self.any_node()?);
        let done = errand
            .run(node, |life, ctx| Box::pin(async move { life.node.service().export_object(ctx, path).await }))
            .await;
        Some(done.answer?.map(|((_, material), _)| material))
    }

    fn errand(&self, operation: Operation) -> Errand<'_> {
        Errand {
            guest: &self.guest,
            patience: Duration::from_secs(10),
            ..Errand::of_root(&self.scene, operation, &self.dice)
        }
    }
}
