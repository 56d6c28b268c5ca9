//! Generates, attaches, confirms and promotes key versions in the HSM.
//!
//! Snapshots do not hold these keys. So before a version relies on an HSM object, this node and most voters must have used the object
//! successfully. A node deletes an object only if it has just generated the object and no transaction can commit it.

use super::signing::await_hsm;
use crate::hsm::GENERATION_WAIT;
use crate::service::{KeyWithRevision, OptionalIdempotencyKey, RequestContext, Service};
use crate::task::spawn_detached;
use claviger_core::algorithm::Algorithm;
use claviger_core::codec::Canonical;
use claviger_core::crypto::hsm_key::{HsmKey, HsmKeyType, hsm_label};
use claviger_core::decide::{self, AttachKeyRequest, Decision, NEEDS_HSM_KEY, TestedHsmKey, TxnContext, TxnMetadata};
use claviger_core::drbg::Drbg;
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::keys::ciphertext::CiphertextSample;
use claviger_core::keys::key::{KeyRecord, KeyVersion};
use claviger_core::mutation;
use claviger_core::name::{KeyName, MaterialId, NodeId};
use claviger_core::policy::{Action, Permit};
use claviger_env::hsm::{HSM_SIGN_WAIT, HsmKeyFailed, HsmSigner};
use claviger_env::network::FrameKind;
use claviger_env::runtime::Instant;
use claviger_env::{entropy, runtime};
use claviger_proto::peer::v1::{self as peer, root_request, root_response};
use data_encoding::HEXLOWER;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How long the members may take until they can sign with an object. HSM vendors replicate objects with a delay.
const REPLICATION_WAIT: Duration = Duration::from_secs(5);
const TEST_RETRY_DELAY: Duration = Duration::from_millis(250);
const TEST_ANSWER_WAIT: Duration = HSM_SIGN_WAIT.saturating_add(Duration::from_secs(1));
const ANNOUNCE_GENERATION_EVERY: Duration = Duration::from_secs(1);

const NO_HSM: InvalidRequest = InvalidRequest::FailedPrecondition(
    "this node has no HSM that can hold keys: name a PKCS #11 module under [hsm] on every node, with one token for all nodes",
);

const NOT_OBJECT_OF_SAMPLE: InvalidRequest = InvalidRequest::FailedPrecondition(
    "this object has not made the sample ciphertext, so nothing was changed; check the object's ID, the tenant, and the context of a \
     large sample",
);

pub struct AttachKeyParams {
    pub name: KeyName,
    pub key: AttachKeyRequest,
    /// The object's `CKA_ID`.
    pub id: Vec<u8>,
    /// The object's public key. If None, the public key is read from the token.
    pub public_key: Option<Vec<u8>>,
    pub idempotency_key: OptionalIdempotencyKey,
}

pub struct ConfirmHsmBackupParams {
    pub name: KeyName,
    pub version: u32,
    pub idempotency_key: OptionalIdempotencyKey,
}

/// A change whose first decision has failed with [`NEEDS_HSM_KEY`].
pub(in crate::service) struct PendingChange<'a, D> {
    pub ctx: &'a RequestContext,
    pub name: KeyName,
    pub idempotency_key: OptionalIdempotencyKey,
    pub decide: D,
}

/// A guard that deletes a new object on drop, unless a key version might be using the object. It also cleans up if the caller disconnects.
struct NewObject<'a> {
    service: Weak<Service>,
    signer: &'a dyn HsmSigner,
    id: MaterialId,
    usage: ObjectUsage,
}

#[derive(Clone, Copy)]
enum ObjectUsage {
    Unused,
    InDoubt,
    Used,
}

impl Drop for NewObject<'_> {
    fn drop(&mut self) {
        let label = hsm_label(&self.id);

        match self.usage {
            ObjectUsage::Used => {}
            ObjectUsage::InDoubt => {
                tracing::warn!(
                    label,
                    "a key version may use this label, so its objects stay in the HSM; `claviger key get` shows the labels in use"
                );
            }
            ObjectUsage::Unused => {
                // The device keeps generating the key after the caller has disconnected. The deletion waits until the generation has
                // finished.
                let discarded = announce_generation_during(self.signer.discard(self.id), self.service.clone());
                spawn_detached(async move {
                    match discarded.await {
                        Ok(()) => tracing::info!(
                            label,
                            "no key version uses this label, so the node has deleted its objects from the HSM"
                        ),
                        Err(why) => {
                            tracing::warn!(label, %why, "no key version uses this label; delete its objects from the HSM, if there are any")
                        }
                    }
                });
            }
        }
    }
}

impl Service {
    pub(in crate::service) async fn generate_hsm_key_and_commit<A: Action<On = KeyName>>(
        &self,
        change: &PendingChange<'_, impl DecideKey<A>>,
        algorithm: Algorithm,
    ) -> Result<KeyWithRevision, Error> {
        let signer = self.hsm_signer().ok_or(NO_HSM)?;
        let id = self.new_material_id();
        let key_type = HsmKeyType::for_algorithm(algorithm)?;

        // If the node crashes, this log line is the only way for the operator to learn about the object.
        tracing::info!(label = hsm_label(&id), algorithm = algorithm.as_str(), "the node generates a key in the HSM");
        let service = Arc::downgrade(&change.ctx.service);
        let mut object = NewObject { service: service.clone(), signer, id, usage: ObjectUsage::Unused };

        let generation = await_hsm(GENERATION_WAIT, signer.generate(key_type, id));
        let generated = announce_generation_during(generation, service).await;
        if generated == Err(HsmKeyFailed::Doubled) {
            // The token already had objects with this ID, so they must not be deleted.
            object.usage = ObjectUsage::InDoubt;
        }
        let key = generated.map_err(log_and_convert)?;
        let tested = self.test_with_members(algorithm, id, key).await?;

        object.usage = ObjectUsage::InDoubt;
        let result = self.commit_with_tested_key(change, &tested).await;

        let uses_object = |key: &KeyRecord| key.versions.iter().any(|version| version.material == id);
        let stored = self.inspect_local_records(|txn_ctx| Ok(decide::read_key(txn_ctx, &change.name)?));
        object.usage = match &result {
            Ok((key, _)) if uses_object(key) => ObjectUsage::Used,
            Err(Error::Unavailable(_)) if mutation!(HsmKeyDiscardedInDoubt) => ObjectUsage::Unused,
            // Trust the stored key over the result: the ledger may refuse a repeated proposal as too old, even though it applied the
            // first proposal.
            _ if stored.as_ref().is_ok_and(|found| found.as_ref().is_some_and(|(key, _)| uses_object(key))) => {
                ObjectUsage::Used
            }
            _ if stored.is_err() => ObjectUsage::InDoubt,
            // Another attempt of the same request was committed first, with a different object.
            Ok(_) => ObjectUsage::Unused,
            // These errors occur only before a proposal, or after a proposal that was certainly refused.
            Err(Error::InvalidRequest(_) | Error::Denied | Error::Unauthenticated(_)) => ObjectUsage::Unused,
            Err(Error::Unavailable(UnavailableReason::Contended)) => ObjectUsage::Unused,
            Err(Error::Unavailable(_) | Error::Internal(_)) => ObjectUsage::InDoubt,
        };
        result
    }

    /// Tests an existing version's HSM object, and commits a rotation or a confirmation. The test is needed because the object may have
    /// been lost since the version was added.
    pub(in crate::service) async fn test_hsm_version_and_commit<A: Action<On = KeyName>>(
        &self,
        change: &PendingChange<'_, impl DecideKey<A>>,
        choose_version: impl Fn(&KeyRecord) -> Option<&KeyVersion>,
    ) -> Result<KeyWithRevision, Error> {
        let (algorithm, material, key) = self.inspect_local_records(|txn_ctx| {
            let (key, _) = decide::read_key(txn_ctx, &change.name)?.ok_or(InvalidRequest::NotFound)?;
            // Another call may have changed the version. A retry then gets the right answer.
            let version = choose_version(&key).ok_or(UnavailableReason::Contended)?;
            Ok((key.algorithm, version.material, decide::read_hsm_key(txn_ctx, &key, version.number)?))
        })?;

        self.hsm_signer().ok_or(NO_HSM)?;
        let tested = self.test_with_members(algorithm, material, key).await?;
        self.commit_with_tested_key(change, &tested).await
    }

    pub async fn confirm_hsm_backup(
        &self,
        ctx: &RequestContext,
        req: ConfirmHsmBackupParams,
    ) -> Result<KeyWithRevision, Error> {
        let ConfirmHsmBackupParams { name, version, idempotency_key } = req;
        ctx.set_audited_key(&name);
        ctx.set_audit_details(vec![decide::subject::for_key_version(Some(version))]);

        let decide = |txn_ctx: &TxnContext<'_>, permit, metadata, drbg: &mut Drbg| {
            decide::confirm_hsm_backup(txn_ctx, permit, version, metadata, drbg)
        };
        match self.commit_change(ctx, name.clone(), idempotency_key.clone(), &decide).await {
            Err(error) if error == NEEDS_HSM_KEY => {}
            result => return result,
        }

        let change = PendingChange { ctx, name, idempotency_key, decide };
        let result = self.test_hsm_version_and_commit(&change, |key| key.find_version(version)).await;
        self.prefer_earlier_result(&change, result).await
    }

    pub async fn attach_key(&self, ctx: &RequestContext, req: AttachKeyParams) -> Result<KeyWithRevision, Error> {
        let AttachKeyParams { name, key: wanted, id, public_key, idempotency_key } = req;
        ctx.set_audited_key(&name);

        let decide = |txn_ctx: &TxnContext<'_>, permit, metadata, drbg: &mut Drbg| {
            decide::attach_key(txn_ctx, permit, &wanted, metadata, drbg)
        };
        match self.commit_change(ctx, name.clone(), idempotency_key.clone(), &decide).await {
            Err(error) if error == NEEDS_HSM_KEY => {}
            result => return result,
        }

        let attach = async {
            let key = self.find_object(&wanted, id, public_key).await?;
            if let Some(sample) = &wanted.sample {
                self.check_object_made_sample(&key, &name, sample).await?;
            }
            let tested = self.test_with_members(wanted.algorithm, self.new_material_id(), key).await?;

            let mark = decide::read_attachment_mark(&self.ledger.view());
            // Message keys depend on their version's number. So an object that was first attached under a wrong number may be attached
            // again, to the lost version that it belongs to.
            let may_renumber = wanted.algorithm == Algorithm::Aes256Gcm && wanted.version.is_some();
            // If the request has a sample ciphertext, skip the check that the object is unused. The decision refuses the request if an
            // existing version can decrypt the sample. If no version can, then any other version that uses the object was attached by
            // mistake.
            if wanted.sample.is_none() {
                self.check_object_unused(&tested.key, may_renumber.then_some(&name)).await?;
            }

            let decide_if_still_unused = |txn_ctx: &TxnContext<'_>, permit, metadata, drbg: &mut Drbg| {
                if decide::read_attachment_mark(txn_ctx.view) != mark {
                    return Err(UnavailableReason::Contended.into());
                }
                decide(txn_ctx, permit, metadata, drbg)
            };
            let change = PendingChange {
                ctx,
                name: name.clone(),
                idempotency_key: idempotency_key.clone(),
                decide: decide_if_still_unused,
            };
            self.commit_with_tested_key(&change, &tested).await
        };

        let result = attach.await;
        self.prefer_earlier_result(&PendingChange { ctx, name, idempotency_key, decide }, result).await
    }

    /// If `result` is a refusal, checks whether another node has committed the same request meanwhile. If so, returns that result instead
    /// of the refusal.
    pub(in crate::service) async fn prefer_earlier_result<A: Action<On = KeyName>>(
        &self,
        change: &PendingChange<'_, impl DecideKey<A>>,
        result: Result<KeyWithRevision, Error>,
    ) -> Result<KeyWithRevision, Error> {
        if change.idempotency_key.is_none() || !matches!(result, Err(Error::InvalidRequest(_))) {
            return result;
        }

        let PendingChange { ctx, name, idempotency_key, decide } = change;
        match self.commit_change(ctx, name.clone(), idempotency_key.clone(), decide).await {
            Err(error) if error == NEEDS_HSM_KEY => result,
            newer => newer,
        }
    }

    async fn find_object(
        &self,
        &AttachKeyRequest { algorithm, export, .. }: &AttachKeyRequest,
        id: Vec<u8>,
        public_key: Option<Vec<u8>>,
    ) -> Result<HsmKey, Error> {
        let signer = self.hsm_signer().ok_or(NO_HSM)?;
        let key_type = HsmKeyType::for_algorithm(algorithm)?;
        let public_key = match public_key {
            Some(given) => given,
            None => await_hsm(HSM_SIGN_WAIT, signer.read_public_key(key_type, id.clone(), export))
                .await
                .map_err(log_and_convert)?,
        };

        let key = HsmKey { id, public_key, export };
        // Test on this node first, because the test on all members would take five seconds to fail.
        match self.test_hsm_object(algorithm, &key).await {
            Err(HsmKeyFailed::WrongSignature) => {
                let why = "the object's signature does not match the public key: check the ID, the algorithm and the public key";
                Err(InvalidRequest::FailedPrecondition(why).into())
            }
            result => result.map(|()| key).map_err(log_and_convert),
        }
    }

    async fn check_object_made_sample(
        &self,
        key: &HsmKey,
        name: &KeyName,
        sample: &CiphertextSample,
    ) -> Result<(), Error> {
        let signer = self.hsm_signer().ok_or(NO_HSM)?;
        let tenant = self.seal.unsealed_keys()?.keyring.tenant_tag(&name.tenant);
        let derivation = sample.derivation_for_hsm(tenant).map_err(|_| NOT_OBJECT_OF_SAMPLE)?;

        let derived =
            await_hsm(HSM_SIGN_WAIT, signer.derive(key.clone(), derivation)).await.map_err(log_and_convert)?;
        derived.map(drop).ok_or(NOT_OBJECT_OF_SAMPLE.into())
    }

    /// Refuses an object that another key uses. If two keys shared an object, disabling one key would not stop signatures with that
    /// object.
    async fn check_object_unused(&self, key: &HsmKey, except_by: Option<&KeyName>) -> Result<(), Error> {
        for name in self.list_hsm_keys(Duration::ZERO).await?.into_iter().filter(|name| Some(name) != except_by) {
            if self.read_hsm_versions(&name)?.iter().any(|(.., used)| used.public_key == key.public_key) {
                return Err(decide::HSM_OBJECT_IN_USE.into());
            }
        }
        Ok(())
    }

    async fn commit_with_tested_key<A: Action<On = KeyName>>(
        &self,
        PendingChange { ctx, name, idempotency_key, decide }: &PendingChange<'_, impl DecideKey<A>>,
        tested: &TestedHsmKey,
    ) -> Result<KeyWithRevision, Error> {
        let commit =
            self.commit_change(ctx, name.clone(), idempotency_key.clone(), |txn_ctx, permit, metadata, drbg| {
                decide(&TxnContext { hsm_key: Some(tested), ..*txn_ctx }, permit, metadata, drbg)
            });
        // The key got a different next version in the meantime.
        commit.await.map_err(|error| if error == NEEDS_HSM_KEY { UnavailableReason::Contended.into() } else { error })
    }

    fn new_material_id(&self) -> MaterialId {
        MaterialId(entropy::draw_fresh(&*self.env.entropy).into_bytes())
    }

    /// Refuses unless this node and most voters can use the key.
    async fn test_with_members(
        &self,
        algorithm: Algorithm,
        material: MaterialId,
        key: HsmKey,
    ) -> Result<TestedHsmKey, Error> {
        let members = self.ledger.member_list().ok_or(UnavailableReason::NotInitialized)?;
        let without_witnesses = |nodes: BTreeSet<NodeId>| -> BTreeSet<NodeId> {
            nodes.into_iter().filter(|node| !members.is_witness(*node)).collect()
        };
        let voters = without_witnesses(members.voters());
        let end = runtime::now() + REPLICATION_WAIT;
        let most_voters_sign = |failing: &BTreeSet<NodeId>| voters.difference(failing).count() > voters.len() / 2;

        let mut failing = without_witnesses(members.voters_and_learners());
        let mut tests: FuturesUnordered<_> =
            failing.iter().map(|node| self.test_member_until(end, *node, algorithm, &key)).collect();
        loop {
            // Wait for a slow device beyond the deadline only while the result still depends on its answer.
            let is_enough = most_voters_sign(&failing) && !failing.contains(&self.config.node);
            let answer = if is_enough {
                runtime::timeout(end.remaining(), tests.next()).await.ok().flatten()
            } else {
                tests.next().await
            };

            let Some((node, signs)) = answer else { break };
            if signs {
                failing.remove(&node);
            }
        }
        drop(tests);

        if failing.contains(&self.config.node) {
            // Repeat the test on this node, to give the caller the exact reason for the failure.
            self.test_hsm_object(algorithm, &key).await.map_err(log_and_convert)?;
            failing.remove(&self.config.node);
        }

        if !most_voters_sign(&failing) {
            return Err(InvalidRequest::HsmKeyNotShared(failing).into());
        }
        if !failing.is_empty() {
            let nodes: Vec<u64> = failing.iter().map(|node| node.0).collect();
            tracing::warn!(
                id = HEXLOWER.encode(&key.id),
                ?nodes,
                "some members cannot use this key; copy it into their HSMs"
            );
        }

        Ok(TestedHsmKey { material, key })
    }

    /// Asks the member to sign until it succeeds. Starts no new attempt after `end`.
    async fn test_member_until(
        &self,
        end: Instant,
        node: NodeId,
        algorithm: Algorithm,
        key: &HsmKey,
    ) -> (NodeId, bool) {
        loop {
            let signs = self.ask_member_to_sign(node, algorithm, key).await;
            if signs || end.remaining().is_zero() {
                return (node, signs);
            }
            runtime::sleep(TEST_RETRY_DELAY).await;
        }
    }

    async fn ask_member_to_sign(&self, node: NodeId, algorithm: Algorithm, key: &HsmKey) -> bool {
        let test = peer::TestHsmKey { algorithm: algorithm as i32, reference: key.to_bytes().into() };
        if node == self.config.node {
            return self.answer_hsm_key_test(&test).await.signs;
        }

        let request = peer::RootRequest { step: Some(root_request::Step::TestHsmKey(test)) };
        let answer = self.call_peer::<_, peer::RootResponse>(node, FrameKind::Root, &request, TEST_ANSWER_WAIT).await;
        answer.is_ok_and(
            |(_, answer)| matches!(answer.step, Some(root_response::Step::HsmKeyTested(tested)) if tested.signs),
        )
    }

    /// Tests whether this node's HSM can sign with the key. This also works while the node is sealed.
    pub(crate) async fn answer_hsm_key_test(&self, test: &peer::TestHsmKey) -> peer::HsmKeyTested {
        let signs = match (Algorithm::from_number(test.algorithm), HsmKey::from_bytes(&test.reference)) {
            (Some(algorithm), Ok(key)) => self.test_hsm_object(algorithm, &key).await.is_ok(),
            _ => false,
        };

        if signs {
            self.hsm_inventory.note_hsm_key()
        } else {
            self.hsm_inventory.scan_soon()
        }
        peer::HsmKeyTested { signs }
    }
}

/// While `work` runs, tells the members that a key is being generated. A device might stop answering probes during that time, and members
/// that require their HSM must not mistake this for an outage.
async fn announce_generation_during<T>(work: impl Future<Output = T>, service: Weak<Service>) -> T {
    let announce = async {
        let request = peer::RootRequest { step: Some(root_request::Step::HsmGenerates(peer::HsmGenerates {})) };
        let end = runtime::now() + GENERATION_WAIT;

        while !end.remaining().is_zero() {
            runtime::sleep(ANNOUNCE_GENERATION_EVERY).await;
            let Some(service) = service.upgrade() else { break };
            service.hsm_findings.note_generation();

            let members = service.ledger.member_list().map(|members| members.voters_and_learners()).unwrap_or_default();
            let tell = |node| {
                service.call_peer::<_, peer::RootResponse>(node, FrameKind::Root, &request, ANNOUNCE_GENERATION_EVERY)
            };
            join_all(members.into_iter().filter(|node| *node != service.config.node).map(tell)).await;
        }
        std::future::pending().await
    };

    tokio::select! {
        biased;
        output = work => output,
        output = announce => output,
    }
}

/// Decides a change of one key.
pub(in crate::service) trait DecideKey<A: Action>:
    Fn(&TxnContext<'_>, Permit<A>, TxnMetadata, &mut Drbg) -> Result<Decision<KeyRecord>, Error>
{
}

impl<A: Action, D> DecideKey<A> for D where
    D: Fn(&TxnContext<'_>, Permit<A>, TxnMetadata, &mut Drbg) -> Result<Decision<KeyRecord>, Error>
{
}

fn log_and_convert(why: HsmKeyFailed) -> Error {
    tracing::warn!(%why, "the HSM cannot provide a key version");
    match why {
        HsmKeyFailed::Unavailable(_) => UnavailableReason::HsmUnavailable.into(),
        refused => InvalidRequest::FailedPrecondition(refused.explanation()).into(),
    }
}
