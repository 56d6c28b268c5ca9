//! Key lifecycle workload: a key is rotated on a schedule, an administrator destroys each old version, and a client
//! uses the key.

use crate::api::Errand;
use crate::dice::Dice;
use crate::invariants::Invariant;
use crate::scene::Scene;
use claviger_core::audit::OutcomeWord;
use claviger_core::ciphertext::Context;
use claviger_core::decide::{KeyOptions, UpdateKeyRequest};
use claviger_core::error::UnavailableReason;
use claviger_core::key::{Algorithm, KeyRecord, Labels, VersionState};
use claviger_core::name::{KeyName, NodeId};
use claviger_core::policy::Operation;
use claviger_core::secret::SecretBytes;
use claviger_server::service::{
    CreateRequest, DecryptRequest, EncryptRequest, ReadOptions, UpdateRequest, VersionRequest,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How often simulated nodes scan for keys that are due.
pub const WALK_EVERY: Duration = Duration::from_secs(15);
const PERIOD: Duration = Duration::from_secs(60);
const WAIT: Duration = Duration::from_secs(150);

struct KeyOwner {
    scene: Arc<Scene>,
    dice: Dice,
    name: KeyName,
    ciphertexts: BTreeMap<u32, Vec<u8>>,
    /// When the destruction of each version was first requested.
    asked: BTreeMap<u32, Duration>,
}

/// Runs in only half of all runs, because each destruction purges the logs, and some runs need long logs.
pub async fn rotate_and_destroy(scene: Arc<Scene>) {
    let (dice, began) = (scene.dice("key lifecycle"), scene.trace.elapsed());
    if dice.once_in(2) {
        return;
    }
    let name = "tenants/acme/keys/scheduled".parse().expect("a name");
    let mut owner = KeyOwner { scene: scene.clone(), dice, name, ciphertexts: BTreeMap::new(), asked: BTreeMap::new() };
    while !scene.is_over() {
        tokio::time::sleep(Duration::from_millis(owner.dice.roll(2_000..8_000))).await;
        let Some(node) = owner.dice.pick(&scene.cluster.counted()).copied() else { continue };
        match owner.check(node, began) {
            Some(_) if owner.dice.once_in(4) => owner.hang_up(node).await,
            Some(key) => owner.act(node, &key).await,
            None => owner.create(node).await,
        }
    }
}

impl KeyOwner {
    /// Checks the key in the view of `node`, and returns it.
    fn check(&self, node: NodeId, began: Duration) -> Option<KeyRecord> {
        let life = self.scene.cluster.life(node).filter(|life| life.node.is_open())?;
        let (eye, view, now) = (self.scene.eye.get()?, life.node.ledger().view(), self.scene.trace.elapsed());
        let (key, lifecycle) = (eye.key(&view, &self.name)?, &self.scene.invariants.lifecycle);
        lifecycle.rotated(&key, PERIOD, now - began);
        for version in key.versions.iter().filter(|version| version.state.is_destroyed()) {
            let waited = self.asked.get(&version.number).map(|asked| now - *asked);
            lifecycle.destroyed(version.number, eye.material(&view, &key, version).is_some(), waited, WAIT);
        }
        for record in
            life.node.audit_records_from(0).iter().filter(|record| record.operation == Some(Operation::UpdateKey))
        {
            let Some(txn) = record.txn else { continue };
            let is_late = record.outcome == OutcomeWord::of::<()>(&Err(UnavailableReason::Deadline.into()));
            self.scene.board.expect(Invariant::Audit, !is_late || !eye.has_audit_record_of(&view, txn), || {
                format!("node {node} has recorded a change that took effect as `deadline`")
            });
        }
        Some(key)
    }

    /// Requests a change, and disconnects at a random point of it.
    async fn hang_up(&self, node: NodeId) {
        let change = UpdateKeyRequest { labels: Some(Labels::new()), ..UpdateKeyRequest::default() };
        let req = UpdateRequest { name: self.name.clone(), change, request: None };
        let patience = Duration::from_micros(self.dice.spread(500, 300_000));
        Errand { patience, ..self.errand(Operation::UpdateKey) }
            .run(node, |life, ctx| Box::pin(async move { life.node.service().update_key(ctx, req).await }))
            .await;
    }

    async fn create(&self, node: NodeId) {
        let [rotation_period_ms, destroy_wait_ms] = [PERIOD, WAIT].map(|time| Some(time.as_millis() as u64));
        let options = KeyOptions { rotation_period_ms, destroy_wait_ms, ..KeyOptions::default() };
        let req = CreateRequest {
            name: self.name.clone(),
            algorithm: Algorithm::Aes256Gcm,
            labels: Labels::new(),
            options,
            request: None,
        };
        self.errand(Operation::CreateKey)
            .run(node, |life, ctx| Box::pin(async move { life.node.service().create_key(ctx, req).await }))
            .await;
    }

    async fn act(&mut self, node: NodeId, key: &KeyRecord) {
        let (name, context, read) = (self.name.clone(), Context::empty(), ReadOptions::default());
        let old =
            key.versions.iter().find(|version| version.number < key.primary && version.state == VersionState::Enabled);
        let destroyed = key.versions.iter().rfind(|version| version.state.is_destroyed());
        if let Some(old) = old {
            self.asked.entry(old.number).or_insert(self.scene.trace.elapsed());
            let req = VersionRequest { name, version: Some(old.number), request: None };
            self.errand(Operation::DestroyKeyVersion)
                .run(node, |life, ctx| Box::pin(async move { life.node.service().destroy_key_version(ctx, req).await }))
                .await;
        } else if !self.ciphertexts.contains_key(&key.primary) {
            let req = EncryptRequest { name, plaintext: SecretBytes::take(b"for a while".to_vec()), context, read };
            let errand = self.errand(Operation::Encrypt);
            let done = errand
                .run(node, |life, ctx| Box::pin(async move { life.node.service().encrypt(ctx, req).await }))
                .await;
            self.ciphertexts.extend(done.answer.and_then(Result::ok).map(|(made, _)| (made.version, made.ciphertext)));
        } else if let Some((number, ciphertext)) =
            destroyed.and_then(|version| self.ciphertexts.get_key_value(&version.number))
        {
            // Try any node, even one that has not applied the destruction yet.
            let node = self.dice.pick(&self.scene.cluster.counted()).copied().unwrap_or(node);
            let req = DecryptRequest { name, ciphertext: ciphertext.clone(), version: 0, context, read };
            let errand = self.errand(Operation::Decrypt);
            let done = errand
                .run(node, |life, ctx| Box::pin(async move { life.node.service().decrypt(ctx, req).await }))
                .await;
            self.scene.invariants.lifecycle.tried(*number, done.served);
        }
    }

    fn errand(&self, operation: Operation) -> Errand<'_> {
        let is_use = matches!(operation, Operation::Encrypt | Operation::Decrypt);
        let guest = if is_use { &self.scene.clients[0] } else { &self.scene.root };
        Errand { guest, patience: WALK_EVERY, ..Errand::of_root(&self.scene, operation, &self.dice) }
    }
}
