//! Workload of keys in the HSM. An administrator creates, attaches, prepares and rotates them, and a service signs or encrypts on every
//! node.
//!
//! The administrator makes one change at a time, and repeats it under one request id until it is acknowledged. So the workload knows
//! which object each version stands for.

mod encryption;

use crate::api::{ApiCall, POLL_INTERVAL};
use crate::cluster::SimProcess;
use crate::credentials::SimPrincipal;
use crate::hsm_token::TOKEN_ALGORITHM;
use crate::invariants::Invariant;
use crate::invariants::tenants::GrantedRight;
use crate::prng::Prng;
use crate::simulation::Simulation;
use crate::teams::{change_grants, parse_tenant};
use claviger_core::crypto::hsm_key::{HsmExport, HsmKeyType};
use claviger_core::crypto::private::SignInput;
use claviger_core::decide::{AttachKeyRequest, IdempotencyKey, KeyOptions};
use claviger_core::error::Error;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::keys::key::{Algorithm, KeyRecord, Labels};
use claviger_core::name::{KeyName, NodeId, RequestId};
use claviger_core::policy::{GrantUse, Operation};
use claviger_server::service::{
    AttachKeyParams, ChangeGrantsRequest, ConfirmHsmBackupParams, CreateKeyParams, KeyRequest, KeyVersionRef,
    ReadOptions, RequestContext, SignRequest,
};
use encryption::KnownCiphertext;
use futures_util::future::{join, join_all};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const TENANT: &str = "releases";
/// Longer than a node can take to find that it does not know the outcome of a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(90);
const SIGN_TIMEOUT: Duration = Duration::from_secs(5);
/// When a client sends its request to a second node.
const HEDGE_DELAY: Duration = Duration::from_millis(300);
/// After faults end, how long a node may take to find all objects in its HSM.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(90);

/// Changes keys and signs until the load ends.
pub async fn run_hsm_key_workload(sim: Arc<Simulation>) {
    let (prng, signer) = (sim.new_prng_for_purpose("HSM keys"), SimPrincipal::new(sim.plan.seed, "service", "builder"));
    HsmKeyWorkload { sim, prng, signer }.grant_and_run_rounds().await;
}

/// Checks the final state of every voter. It can hold a change that was never acknowledged.
pub async fn check_final_hsm_keys(sim: &Simulation) {
    let Some(oracle) = sim.oracle.get().filter(|_| sim.plan.hsm_keys) else { return };
    for process in sim.cluster.voters_not_lost().into_iter().filter_map(|id| sim.cluster.running_process(id)) {
        let view = process.node.ledger().view();
        for key in (0..u32::MAX).map_while(|number| oracle.decrypt_key_record(&view, &key_name(number))) {
            sim.invariants.hsm_keys.check_versions(&key.name, &key.versions);
        }
        let node = process.node.clone();
        let healthy = process.context.spawn(async move {
            while node.service().check_hsm_health().is_err() {
                sleep(POLL_INTERVAL).await;
            }
        });
        let is_healthy = matches!(tokio::time::timeout(HEALTH_TIMEOUT, healthy).await, Ok(Ok(())));
        sim.violations.report_unless(Invariant::Liveness, is_healthy, || {
            format!("node {} fails its HSM health check after faults end", process.id)
        });
    }
}

fn key_name(number: u32) -> KeyName {
    format!("tenants/{TENANT}/keys/release-{number}").parse().expect("a name")
}

struct HsmKeyWorkload {
    sim: Arc<Simulation>,
    prng: Prng,
    signer: SimPrincipal,
}

/// A key as it was last acknowledged.
struct KnownKey {
    name: KeyName,
    algorithm: Algorithm,
    /// The `CKA_ID` of each version, from version 1.
    objects: Vec<Vec<u8>>,
    primary: u32,
    /// True until the backup of an AES key's first version is confirmed.
    awaits_backup: bool,
    ciphertexts: Vec<KnownCiphertext>,
}

/// A `CreateKey`, `AttachKey`, `PrepareKeyVersion`, `ConfirmHsmBackup` or `RotateKey`.
#[derive(Clone)]
struct KeyChange {
    operation: Operation,
    name: KeyName,
    algorithm: Algorithm,
    newest_version: u32,
    idempotency_key: IdempotencyKey,
    /// For `AttachKey`: the object's `CKA_ID`, and its public key unless the node must read it from the token.
    attached: Option<(Vec<u8>, Option<Vec<u8>>)>,
}

impl KeyChange {
    async fn apply(self, process: SimProcess, ctx: &RequestContext) -> Result<KeyRecord, Error> {
        let (service, name, idempotency_key) = (process.node.service(), self.name, Some(self.idempotency_key));
        let algorithm = self.algorithm;
        let labels = Labels::new();
        let changed = match (self.operation, self.attached) {
            (_, Some((id, public_key))) => {
                let key = AttachKeyRequest { version: None, algorithm, labels, export: HsmExport::Never, sample: None };
                service.attach_key(ctx, AttachKeyParams { name, key, id, public_key, idempotency_key }).await
            }
            (Operation::CreateKey, _) => {
                let options = KeyOptions { in_hsm: true, ..KeyOptions::default() };
                service.create_key(ctx, CreateKeyParams { name, algorithm, labels, options, idempotency_key }).await
            }
            (Operation::ConfirmHsmBackup, _) => {
                let request = ConfirmHsmBackupParams { name, version: self.newest_version, idempotency_key };
                service.confirm_hsm_backup(ctx, request).await
            }
            (Operation::RotateKey, _) => service.rotate_key(ctx, KeyRequest { name, idempotency_key }).await,
            _ => service.prepare_key_version(ctx, KeyRequest { name, idempotency_key }).await,
        };
        Ok(changed?.0)
    }
}

impl HsmKeyWorkload {
    /// Returns `None` when the load has ended.
    async fn grant_and_run_rounds(&self) -> Option<()> {
        for right in [GrantUse::Sign, GrantUse::Encrypt, GrantUse::Decrypt] {
            self.grant(right).await?;
        }

        for number in 0..u32::MAX {
            let can_encrypt = !self.nodes_at_level(FeatureLevel::HSM_ENCRYPTION_KEYS).is_empty();
            let encrypts = can_encrypt && self.prng.is_true_once_in(2);
            let mut key = KnownKey {
                name: key_name(number),
                algorithm: if encrypts { Algorithm::Aes256Gcm } else { TOKEN_ALGORITHM },
                objects: Vec::new(),
                primary: 1,
                awaits_backup: encrypts,
                ciphertexts: Vec::new(),
            };

            self.add_version(&mut key, Operation::CreateKey).await?;
            for _ in 0..self.prng.in_range(0..4) {
                self.add_version(&mut key, Operation::PrepareKeyVersion).await?;
                self.run_round(&mut key, Operation::RotateKey).await?;
            }
        }
        None
    }

    async fn grant(&self, right: GrantUse) -> Option<()> {
        let change = GrantedRight::new(&self.signer.id, TENANT, "*", right).to_change();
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

    /// Sometimes attaches an object instead.
    async fn add_version(&self, key: &mut KnownKey, operation: Operation) -> Option<()> {
        let operation = if self.prng.is_true_once_in(4) { Operation::AttachKey } else { operation };
        self.run_round(key, operation).await?;

        if key.algorithm == Algorithm::Aes256Gcm {
            self.run_round(key, Operation::ConfirmHsmBackup).await?;
        }
        Some(())
    }

    /// Makes one change, and uses the key before and after a pause.
    async fn run_round(&self, key: &mut KnownKey, operation: Operation) -> Option<()> {
        let key_type = HsmKeyType::for_algorithm(key.algorithm).expect("an algorithm for HSMs");
        let object =
            (operation == Operation::AttachKey).then(|| self.sim.cluster.hsm_token.generate_as_operator(key_type));
        // Without the check value, a node would attach whatever most HSMs hold.
        let names_public_key = || key_type == HsmKeyType::Hmac || self.prng.is_true_once_in(2);
        let change = KeyChange {
            operation,
            name: key.name.clone(),
            algorithm: key.algorithm,
            newest_version: key.objects.len() as u32,
            idempotency_key: IdempotencyKey::new(RequestId(self.prng.bytes()), b"a change of an HSM key"),
            attached: object.map(|object| (object.id, names_public_key().then_some(object.public_key))),
        };

        let since = self.sim.trace.elapsed();
        let record = self.retry_until_acknowledged(&change).await?;
        match operation {
            Operation::RotateKey => key.primary += 1,
            Operation::ConfirmHsmBackup => key.awaits_backup = false,
            _ => {
                let generated = record.versions.last().map(|new| new.material.0.to_vec());
                key.objects.push(change.attached.map(|(id, _)| id).or(generated)?);
            }
        }
        self.check_acknowledged_change(key, &record, since);

        self.use_on_all_nodes(key).await;
        sleep(Duration::from_millis(self.prng.in_range(1_000..8_000))).await;
        self.use_on_all_nodes(key).await;
        Some(())
    }

    /// Every change is about the key's newest version.
    fn check_acknowledged_change(&self, key: &KnownKey, record: &KeyRecord, since: Duration) {
        let (checker, newest) = (&self.sim.invariants.hsm_keys, key.objects.last().expect("a key has a version"));
        checker.check_versions(&key.name, &record.versions);
        checker.record_commit(newest);
        let member_lists =
            self.sim.cluster.running_processes().into_iter().filter_map(|p| p.node.ledger().member_list());
        member_lists.for_each(|members| checker.track_voters(members.voters()));
        checker.check_most_voters_signed(newest, since);
        let (found, expected) = ((record.primary, record.versions.len()), (key.primary, key.objects.len()));
        self.sim.violations.report_unless(Invariant::AtMostOnce, found == expected, || {
            format!("the primary version and the version count of {} are {found:?}, not {expected:?}", key.name)
        });
    }

    /// Some attempts go to two nodes. Both nodes then generate a key, and one must delete its key again.
    async fn retry_until_acknowledged(&self, change: &KeyChange) -> Option<KeyRecord> {
        while !self.sim.is_load_over() {
            let hedged = async {
                self.prng.is_true_once_in(3).then_some(())?;
                sleep(HEDGE_DELAY).await;
                self.try_once(change).await
            };
            let (first, second) = join(self.try_once(change), hedged).await;
            if let Some(record) = first.or(second) {
                return Some(record);
            }
            sleep(Duration::from_millis(self.prng.in_range(200..2_000))).await;
        }
        None
    }

    /// The caller sometimes hangs up at a random point of the change.
    async fn try_once(&self, change: &KeyChange) -> Option<KeyRecord> {
        let node = *self.prng.pick(&self.nodes_at_level(FeatureLevel::HSM_KEYS))?;
        let sent = change.clone();
        let hangs_up = self.prng.is_true_once_in(5);
        let timeout = if hangs_up { Duration::from_millis(self.prng.log_uniform(16, 2_000)) } else { CHANGE_TIMEOUT };
        let call = ApiCall { timeout, ..ApiCall::as_root(&self.sim, change.operation, &self.prng) };
        let answer = call.run_on_node(node, |process, ctx| Box::pin(sent.apply(process, ctx))).await.answer;
        let outcome = answer.as_ref().map(|answer| answer.as_ref().map(|key| key.versions.len()));
        self.sim.trace.log_and_keep_for_report(node.0, &format!("{:?} {}: {outcome:?}", change.operation, change.name));
        answer?.ok()
    }

    fn nodes_at_level(&self, level: FeatureLevel) -> Vec<NodeId> {
        let is_upgraded = |process: &SimProcess| process.node.ledger().view().feature_level() >= level;
        self.sim.cluster.running_processes().into_iter().filter(is_upgraded).map(|process| process.id).collect()
    }

    async fn use_on_all_nodes(&self, key: &mut KnownKey) {
        let nodes = self.nodes_at_level(FeatureLevel::HSM_KEYS);
        if key.algorithm == Algorithm::Aes256Gcm {
            return self.encrypt_and_decrypt(&nodes, key).await;
        }
        join_all(nodes.into_iter().map(|node| self.sign_on_node(node, key))).await;
    }

    /// Signs, and then reads the public key of the version that has signed.
    async fn sign_on_node(&self, node: NodeId, key: &KnownKey) -> Option<()> {
        let (name, input, read) =
            (key.name.clone(), SignInput::Data(self.prng.bytes::<24>().to_vec()), ReadOptions::default());
        let request = SignRequest { name: name.clone(), input: input.clone(), scheme: Default::default(), read };
        let call = self.new_call_by_signer(Operation::Sign);
        let signed = call.run_key_use_on_node(
            node,
            |process, ctx| Box::pin(async move { process.node.service().sign(ctx, request).await }),
            |(signed, _)| signed.version,
        );
        let (signed, _) = signed.await.answer?.ok()?;
        self.sim.violations.report_unless(Invariant::UniqueVersions, signed.version == key.primary, || {
            format!("node {node} signs with version {} of {name}, not with version {}", signed.version, key.primary)
        });
        let id = &key.objects[key.primary as usize - 1];
        self.sim.invariants.hsm_keys.check_signature(id, &input, &signed.signature);
        let (call, request) =
            (self.new_call_by_signer(Operation::GetPublicKey), KeyVersionRef { name, version: key.primary, read });
        let public_key = call.run_on_node(node, |process, ctx| {
            Box::pin(async move { process.node.service().get_public_key(ctx, request).await })
        });
        self.sim.invariants.hsm_keys.check_public_key(id, &public_key.await.answer?.ok()?.0.der);
        Some(())
    }

    fn new_call_by_signer(&self, operation: Operation) -> ApiCall<'_> {
        ApiCall { principal: &self.signer, timeout: SIGN_TIMEOUT, ..ApiCall::as_root(&self.sim, operation, &self.prng) }
    }
}
