//! Key lifecycle workload: a key is rotated on a schedule, an administrator destroys each old version, and a client
//! uses the key.

use crate::api::ApiCall;
use crate::invariants::Invariant;
use crate::prng::Prng;
use crate::simulation::Simulation;
use claviger_core::audit::OutcomeCode;
use claviger_core::decide::{KeyOptions, UpdateKeyRequest};
use claviger_core::error::UnavailableReason;
use claviger_core::keys::ciphertext::EncryptionContext;
use claviger_core::keys::key::{Algorithm, KeyRecord, Labels, VersionState};
use claviger_core::name::{KeyName, NodeId, TxnId};
use claviger_core::policy::Operation;
use claviger_core::secret::SecretBytes;
use claviger_server::service::{
    CreateKeyParams, DecryptRequest, EncryptRequest, KeyVersionRequest, ReadOptions, UpdateKeyParams,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How often simulated nodes scan for keys that are due.
pub const SCHEDULE_SCAN_INTERVAL: Duration = Duration::from_secs(15);
const ROTATION_PERIOD: Duration = Duration::from_secs(60);
const DESTROY_WAIT: Duration = Duration::from_secs(150);

struct KeyLifecycleWorkload {
    sim: Arc<Simulation>,
    prng: Prng,
    name: KeyName,
    ciphertexts: BTreeMap<u32, Vec<u8>>,
    /// When the destruction of each version was first requested.
    destroy_requested: BTreeMap<u32, Duration>,
    /// Changes that took effect, although their audit record says `deadline`.
    accepted_after_deadline: BTreeSet<TxnId>,
}

/// Runs in only half of all runs, because each destruction purges the logs, and some runs need long logs.
pub async fn run_key_lifecycle_workload(sim: Arc<Simulation>) {
    let (prng, started) = (sim.new_prng_for_purpose("key lifecycle"), sim.trace.elapsed());
    if prng.is_true_once_in(2) {
        return;
    }
    let name = "tenants/acme/keys/scheduled".parse().expect("a name");
    let mut workload = KeyLifecycleWorkload {
        sim: sim.clone(),
        prng,
        name,
        ciphertexts: BTreeMap::new(),
        destroy_requested: BTreeMap::new(),
        accepted_after_deadline: BTreeSet::new(),
    };
    while !sim.is_load_over() {
        tokio::time::sleep(Duration::from_millis(workload.prng.in_range(2_000..8_000))).await;
        let Some(node) = workload.prng.pick(&sim.cluster.voters()).copied() else { continue };
        workload.check_records_of_abandoned_updates(node);
        match workload.check_lifecycle_and_return_key(node, started) {
            Some(_) if workload.prng.is_true_once_in(4) => workload.send_key_update_and_disconnect(node).await,
            Some(key) => workload.destroy_or_use_version(node, &key).await,
            None => workload.create_auto_rotating_key(node).await,
        }
    }
}

impl KeyLifecycleWorkload {
    /// Checks the key in the view of `node`, and returns it.
    fn check_lifecycle_and_return_key(&self, node: NodeId, started: Duration) -> Option<KeyRecord> {
        let process = self.sim.cluster.running_process(node).filter(|process| process.node.is_open())?;
        let (oracle, view, now) = (self.sim.oracle.get()?, process.node.ledger().view(), self.sim.trace.elapsed());
        let (key, lifecycle) = (oracle.decrypt_key_record(&view, &self.name)?, &self.sim.invariants.lifecycle);
        lifecycle.check_rotated_at_most_once_per_period(&key, ROTATION_PERIOD, now - started);
        for version in key.versions.iter().filter(|version| version.state.is_destroyed()) {
            let waited = self.destroy_requested.get(&version.number).map(|requested| now - *requested);
            lifecycle.check_destroyed_fully_and_not_early(
                version.number,
                oracle.decrypt_material(&view, &key, version).is_some(),
                waited,
                DESTROY_WAIT,
            );
        }
        Some(key)
    }

    /// A node that ends may record an abandoned change as `deadline`. If the change took effect, the next process must record `ok`.
    fn check_records_of_abandoned_updates(&mut self, node: NodeId) {
        let Some(process) = self.sim.cluster.running_process(node).filter(|process| process.node.is_open()) else {
            return;
        };
        let Some(oracle) = self.sim.oracle.get() else { return };
        let (view, records) = (process.node.ledger().view(), process.node.audit_records_from(0));
        let deadline = OutcomeCode::from_result::<()>(&Err(UnavailableReason::Deadline.into()));

        for record in records.iter().filter(|r| r.operation == Some(Operation::UpdateKey) && r.outcome == deadline) {
            let Some(txn) = record.txn else { continue };
            if oracle.has_audit_record_of_txn(&view, txn) {
                self.accepted_after_deadline.insert(txn);
                self.sim.violations.report_unless(Invariant::Audit, record.number < process.first_audit_record, || {
                    format!("node {node} has recorded a change that took effect as `deadline`")
                });
            } else if self.accepted_after_deadline.contains(&txn) {
                let is_corrected = records.iter().any(|r| r.intent == record.intent && r.outcome == OutcomeCode::Ok);
                self.sim.violations.report_unless(Invariant::Audit, is_corrected, || {
                    format!("node {node} has not recorded `ok` for a change that took effect after `deadline`")
                });
            }
        }
    }

    /// Requests a change, and disconnects at a random point of it.
    async fn send_key_update_and_disconnect(&self, node: NodeId) {
        let change = UpdateKeyRequest { labels: Some(Labels::new()), ..UpdateKeyRequest::default() };
        let request = UpdateKeyParams { name: self.name.clone(), change, idempotency_key: None };
        let timeout = Duration::from_micros(self.prng.log_uniform(500, 300_000));
        ApiCall { timeout, ..self.new_call(Operation::UpdateKey) }
            .run_on_node(node, |process, ctx| {
                Box::pin(async move { process.node.service().update_key(ctx, request).await })
            })
            .await;
    }

    async fn create_auto_rotating_key(&self, node: NodeId) {
        let [rotation_period_ms, destroy_wait_ms] =
            [ROTATION_PERIOD, DESTROY_WAIT].map(|time| Some(time.as_millis() as u64));
        let options = KeyOptions { rotation_period_ms, destroy_wait_ms, ..KeyOptions::default() };
        let request = CreateKeyParams {
            name: self.name.clone(),
            algorithm: Algorithm::Aes256Gcm,
            labels: Labels::new(),
            options,
            idempotency_key: None,
        };
        self.new_call(Operation::CreateKey)
            .run_on_node(node, |process, ctx| {
                Box::pin(async move { process.node.service().create_key(ctx, request).await })
            })
            .await;
    }

    async fn destroy_or_use_version(&mut self, node: NodeId, key: &KeyRecord) {
        let (name, context, read) = (self.name.clone(), EncryptionContext::empty(), ReadOptions::default());
        let old =
            key.versions.iter().find(|version| version.number < key.primary && version.state == VersionState::Enabled);
        let destroyed = key.versions.iter().rfind(|version| version.state.is_destroyed());
        if let Some(old) = old {
            self.destroy_requested.entry(old.number).or_insert(self.sim.trace.elapsed());
            let request = KeyVersionRequest { name, version: Some(old.number), idempotency_key: None };
            self.new_call(Operation::DestroyKeyVersion)
                .run_on_node(node, |process, ctx| {
                    Box::pin(async move { process.node.service().destroy_key_version(ctx, request).await })
                })
                .await;
        } else if !self.ciphertexts.contains_key(&key.primary) {
            let request = EncryptRequest {
                name,
                version: 0,
                plaintext: SecretBytes::from_vec(b"for a while".to_vec()),
                context,
                read,
            };
            let call = self.new_call(Operation::Encrypt);
            let done = call
                .run_on_node(node, |process, ctx| {
                    Box::pin(async move { process.node.service().encrypt(ctx, request).await })
                })
                .await;
            self.ciphertexts.extend(
                done.answer.and_then(Result::ok).map(|(encrypted, _)| (encrypted.version, encrypted.ciphertext)),
            );
        } else if let Some((number, ciphertext)) =
            destroyed.and_then(|version| self.ciphertexts.get_key_value(&version.number))
        {
            // Try any node, even one that has not applied the destruction yet.
            let node = self.prng.pick(&self.sim.cluster.voters()).copied().unwrap_or(node);
            let request = DecryptRequest { name, ciphertext: ciphertext.clone(), version: 0, context, read };
            let call = self.new_call(Operation::Decrypt);
            let done = call
                .run_on_node(node, |process, ctx| {
                    Box::pin(async move { process.node.service().decrypt(ctx, request).await })
                })
                .await;
            self.sim.invariants.lifecycle.check_destroyed_version_cannot_decrypt(*number, done.served);
        }
    }

    fn new_call(&self, operation: Operation) -> ApiCall<'_> {
        let is_use = matches!(operation, Operation::Encrypt | Operation::Decrypt);
        let principal = if is_use { &self.sim.clients[0] } else { &self.sim.root };
        ApiCall { principal, timeout: SCHEDULE_SCAN_INTERVAL, ..ApiCall::as_root(&self.sim, operation, &self.prng) }
    }
}
