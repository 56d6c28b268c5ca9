//! The calls of the scenario. Each makes one attempt on a random node, and returns `None` unless it is acknowledged.

use crate::api::ApiCall;
use crate::cluster::SimProcess;
use crate::invariants::ciphertexts::IssuedCiphertext;
use crate::prng::Prng;
use crate::simulation::Simulation;
use crate::snapshot_restore::{try_export_snapshot_from_random_node, verify_snapshot_file};
use claviger_core::decide::{BackupPoint, UpdateKeyPolicyRequest};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::keys::ciphertext::EncryptionContext;
use claviger_core::keys::key::Algorithm;
use claviger_core::name::{KeyName, Lineage, Revision};
use claviger_core::policy::Operation;
use claviger_core::secret::SecretBytes;
use claviger_env::disk::BoxFuture;
use claviger_server::service::{
    CreateKeyParams, DecryptRequest, EncryptRequest, KeyRequest, ReadOptions, RequestContext, SnapshotConfirmation,
    UpdateKeyPolicyParams,
};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// A verified snapshot file.
pub struct Backup {
    pub bytes: Vec<u8>,
    pub point: BackupPoint,
    lineage: Lineage,
}

pub struct RotationCalls<'a> {
    sim: &'a Arc<Simulation>,
    prng: Prng,
    ciphertexts: Mutex<Vec<IssuedCiphertext>>,
}

impl<'a> RotationCalls<'a> {
    pub fn new(sim: &'a Arc<Simulation>) -> Self {
        RotationCalls { sim, prng: sim.new_prng_for_purpose("calls under the rule"), ciphertexts: Mutex::default() }
    }

    /// All that were acknowledged.
    pub fn ciphertexts(&self) -> Vec<IssuedCiphertext> {
        self.ciphertexts.lock().clone()
    }

    pub async fn turn_rule_on(&self) -> Option<()> {
        let change = UpdateKeyPolicyRequest { rotate_after_backup: Some(true), ..Default::default() };
        let request = UpdateKeyPolicyParams { change, idempotency_key: None };
        let answer = self.call(Operation::UpdateKeyPolicy, |process, ctx| {
            Box::pin(async move { process.node.service().update_key_policy(ctx, request).await.map(drop) })
        });
        answer.await?.ok()
    }

    pub async fn create_key(&self, key: u64) -> Option<()> {
        let request = CreateKeyParams {
            name: key_name(key),
            algorithm: Algorithm::Aes256Gcm,
            labels: Default::default(),
            options: Default::default(),
            idempotency_key: None,
        };
        let answer = self.call(Operation::CreateKey, |process, ctx| {
            Box::pin(async move { process.node.service().create_key(ctx, request).await.map(drop) })
        });
        matches!(answer.await?, Ok(()) | Err(Error::InvalidRequest(InvalidRequest::AlreadyExists))).then_some(())
    }

    pub async fn rotate(&self, key: u64) -> Option<()> {
        let request = KeyRequest { name: key_name(key), idempotency_key: None };
        let answer = self.call(Operation::RotateKey, |process, ctx| {
            Box::pin(async move { process.node.service().rotate_key(ctx, request).await.map(drop) })
        });
        answer.await?.ok()
    }

    pub async fn force_rotation(&self, key: u64) -> Option<()> {
        let request = KeyRequest { name: key_name(key), idempotency_key: None };
        let answer = self.call(Operation::ForceRotateKey, |process, ctx| {
            Box::pin(async move { process.node.service().force_rotate_key(ctx, request).await.map(drop) })
        });
        answer.await?.ok()
    }

    /// Reads the key, and compares its versions with those of all earlier reads.
    pub async fn check_version_numbers(&self, key: u64) -> Option<()> {
        let answer = self.call(Operation::GetKey, move |process, ctx| {
            Box::pin(async move { process.node.service().get_key(ctx, key_name(key), ReadOptions::default()).await })
        });
        let record = answer.await?.ok()?.key;

        let numbers = Vec::from_iter(record.versions.iter().map(|version| version.number));
        self.sim.trace.log_and_keep_for_report(0, &format!("k{key} has primary {} among {numbers:?}", record.primary));
        self.sim.invariants.versions.check_numbers_keep_their_material(key, &record);
        Some(())
    }

    pub async fn encrypt(&self, key: u64) -> Option<()> {
        let plaintext = self.prng.bytes::<16>().to_vec();
        let request = EncryptRequest {
            name: key_name(key),
            version: 0,
            plaintext: SecretBytes::from_vec(plaintext.clone()),
            context: EncryptionContext::empty(),
            read: ReadOptions::default(),
        };
        let answer = self.call(Operation::Encrypt, |process, ctx| {
            Box::pin(async move { process.node.service().encrypt(ctx, request).await })
        });
        let (sealed, revision) = answer.await?.ok()?;

        let issued = IssuedCiphertext {
            key,
            version: sealed.version,
            ciphertext: sealed.ciphertext,
            plaintext,
            context: None,
            revision: revision.0,
        };
        self.ciphertexts.lock().push(issued);
        Some(())
    }

    /// Returns the plaintext, or the node's definite refusal.
    pub async fn decrypt(&self, issued: &IssuedCiphertext) -> Option<Result<Vec<u8>, InvalidRequest>> {
        let request = DecryptRequest {
            name: key_name(issued.key),
            version: 0,
            ciphertext: issued.ciphertext.clone(),
            context: EncryptionContext::empty(),
            read: ReadOptions::default(),
        };
        let answer = self.call(Operation::Decrypt, |process, ctx| {
            Box::pin(async move { process.node.service().decrypt(ctx, request).await })
        });
        match answer.await? {
            Ok((clear, _)) => Some(Ok(clear.plaintext.expose().to_vec())),
            Err(Error::InvalidRequest(refusal)) => Some(Err(refusal)),
            Err(_) => None,
        }
    }

    pub async fn save_backup(&self) -> Option<Backup> {
        let bytes = try_export_snapshot_from_random_node(self.sim, &self.prng).await?;
        let file = verify_snapshot_file(&bytes).ok()?;

        let header = &file.header;
        let point = BackupPoint {
            generation: header.generation,
            revision: Revision(header.revision),
            share_epoch: file.share_epoch(),
        };
        Some(Backup { bytes, point, lineage: header.lineage })
    }

    /// Succeeds only if the cluster has recorded the backup.
    pub async fn confirm_backup(&self, backup: &Backup) -> Option<()> {
        let request = SnapshotConfirmation { lineage: backup.lineage, point: Some(backup.point), problem: None };
        let answer = self.call(Operation::ConfirmSnapshot, |process, ctx| {
            Box::pin(async move { process.node.service().confirm_snapshot(ctx, request).await })
        });
        answer.await?.ok()?.then_some(())
    }

    async fn call<T, F>(&self, operation: Operation, handler: F) -> Option<Result<T, Error>>
    where
        T: Send + 'static,
        F: for<'v> FnOnce(SimProcess, &'v RequestContext) -> BoxFuture<'v, Result<T, Error>> + Send + 'static,
    {
        // A node below this level, such as one that never joined, audits newer operations under older names.
        let mut processes = self.sim.cluster.running_processes();
        processes.retain(|process| process.node.ledger().view().feature_level() >= FeatureLevel::SAFE_ROTATION);
        let node = self.prng.pick(&processes)?.id;
        drop(processes);

        let uses_key = matches!(operation, Operation::Encrypt | Operation::Decrypt);
        let principal = if uses_key { &self.sim.clients[0] } else { &self.sim.root };
        // Callers often hang up, so that the nodes must finish their rotations.
        let timeout = Duration::from_millis(self.prng.log_uniform(500, 20_000));

        let call = ApiCall { cluster: &self.sim.cluster, principal, operation, timeout, prng: &self.prng };
        let answer = call.run_on_node(node, handler).await.answer;
        if let Some(Err(error)) = &answer {
            self.sim.trace.log_and_keep_for_report(node.0, &format!("fails {operation:?}: {error}"));
        }
        answer
    }
}

fn key_name(key: u64) -> KeyName {
    format!("tenants/acme/keys/rotated-{key}").parse().expect("a name")
}
