//! The simulated token in which the nodes' HSMs keep the callers' keys, and its faults.
//!
//! The nodes share the token, but each HSM gets its copy of a new object with a delay. The token holds only Ed25519 and HMAC keys, because
//! ECDSA and RSA take randomness that a seed does not determine.

use crate::prng::Prng;
use crate::simulation::InvariantCheckers;
use crate::trace::Trace;
use claviger_core::crypto::hmac_sha256;
use claviger_core::crypto::hsm_key::{
    HsmExport, HsmKey, HsmKeyType, HsmSignRequest, VerifiedSignature, compute_check_value,
};
use claviger_core::crypto::private::{PrivateKey, SignInput};
use claviger_core::keys::ciphertext::{DerivedKey, HsmDerived, KeyDerivation};
use claviger_core::keys::key::Algorithm;
use claviger_core::name::{MaterialId, NodeId};
use claviger_core::secret::{Secret32, SecretBytes};
use claviger_env::disk::BoxFuture;
use claviger_env::fakes::SoftHsm;
use claviger_env::hsm::{Hsm, HsmFailed, HsmKeyFailed, HsmKeyFuture, HsmSigner};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::sleep;

/// The algorithm of every signing key in the token.
pub const TOKEN_ALGORITHM: Algorithm = Algorithm::EcSignEd25519;
const WRONG_SECRET: [u8; 32] = [0; 32];
/// How often a waiting call checks whether it can continue.
const WAIT_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// What can be wrong with the HSM of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HsmFault {
    /// Calls on the callers' keys wait until the fault ends.
    Hangs,
    /// It signs and derives with another key.
    SignsWrongly,
    /// It gets no copies of new objects until the fault ends.
    LacksCopies,
}

/// The callers' keys in all HSMs. It tells the checkers about every object, signature and deletion by a node.
pub struct SharedToken {
    trace: Arc<Trace>,
    invariants: Arc<InvariantCheckers>,
    prng: Prng,
    state: Mutex<TokenState>,
}

#[derive(Default)]
struct TokenState {
    /// By `CKA_ID`.
    objects: BTreeMap<Vec<u8>, TokenObject>,
    /// The objects that an operator has deleted, and can restore from a backup.
    deleted: BTreeSet<Vec<u8>>,
    generating: BTreeSet<MaterialId>,
    /// When each active fault began.
    faults: BTreeMap<(NodeId, HsmFault), Duration>,
    generation_waiters: Vec<oneshot::Sender<NodeId>>,
}

struct TokenObject {
    /// The seed of an Ed25519 key, or an HMAC key.
    secret: [u8; 32],
    created: Duration,
    /// When each HSM gets its copy. The delay is drawn when the HSM first looks for the object.
    copied: BTreeMap<NodeId, Duration>,
}

impl SharedToken {
    /// An empty token.
    pub fn new(seed: u64, trace: Arc<Trace>, invariants: Arc<InvariantCheckers>) -> Arc<SharedToken> {
        Arc::new(SharedToken { trace, invariants, prng: Prng::new(seed, "HSM token"), state: Mutex::default() })
    }

    /// Generates a key as an operator would, with the vendor's tools.
    pub fn generate_as_operator(&self, key_type: HsmKeyType) -> HsmKey {
        self.add_object(key_type, self.prng.bytes::<16>().to_vec(), None)
    }

    /// Deletes one of the three newest objects as an operator would, and returns its id.
    pub fn delete_recent_object(&self, prng: &Prng) -> Option<Vec<u8>> {
        let mut state = self.state.lock();
        let mut by_age: Vec<_> = state.objects.iter().map(|(id, object)| (object.created, id.clone())).collect();
        by_age.sort();
        let (_, id) = prng.pick(&by_age[by_age.len().saturating_sub(3)..])?;
        state.deleted.insert(id.clone());
        Some(id.clone())
    }

    /// Undoes an operator's deletion.
    pub fn restore_object(&self, id: &[u8]) {
        self.state.lock().deleted.remove(id);
    }

    /// Has no effect if the HSM already has this fault.
    pub fn begin_fault(&self, node: NodeId, fault: HsmFault) {
        self.state.lock().faults.entry((node, fault)).or_insert(self.trace.elapsed());
    }

    /// If two equal faults overlap, the first to end heals both.
    pub fn end_fault(&self, node: NodeId, fault: HsmFault) {
        self.state.lock().faults.remove(&(node, fault));
    }

    /// Ends all faults, and restores the objects that an operator has deleted.
    pub fn heal(&self) {
        let mut state = self.state.lock();
        state.faults.clear();
        state.deleted.clear();
    }

    /// Completes with the next node that has generated a key.
    pub fn wait_for_generation(&self) -> oneshot::Receiver<NodeId> {
        let (sender, receiver) = oneshot::channel();
        self.state.lock().generation_waiters.push(sender);
        receiver
    }

    fn has_fault(&self, node: NodeId, fault: HsmFault) -> bool {
        self.state.lock().faults.contains_key(&(node, fault))
    }

    /// The HSM of `creator` has the object at once.
    fn add_object(&self, key_type: HsmKeyType, id: Vec<u8>, creator: Option<NodeId>) -> HsmKey {
        let secret = self.prng.bytes();
        let created = self.trace.elapsed();
        self.invariants.secret_leak.watch_for_secret("a key in the HSM", &secret);

        let public_key = match key_type {
            HsmKeyType::Hmac => compute_check_value(&|input: &[u8]| compute_hmac(secret, input)).expect("cannot fail"),
            _ => parse_seed(secret).public_key().to_vec(),
        };
        let reference = HsmKey { id: id.clone(), public_key, export: HsmExport::Never };
        self.invariants.hsm_keys.record_object(&reference);
        let copied = creator.into_iter().map(|node| (node, created)).collect();
        self.state.lock().objects.insert(id, TokenObject { secret, created, copied });
        reference
    }

    /// Fails unless the HSM of `node` has the object now.
    fn find_secret(&self, node: NodeId, id: &[u8]) -> Result<[u8; 32], HsmKeyFailed> {
        let TokenState { objects, deleted, faults, .. } = &mut *self.state.lock();
        let object = objects.get_mut(id).filter(|_| !deleted.contains(id)).ok_or(HsmKeyFailed::Missing)?;
        let created = object.created;
        let copied = *object.copied.entry(node).or_insert_with(|| created + self.draw_copy_delay());
        let is_held_back = faults.get(&(node, HsmFault::LacksCopies)).is_some_and(|since| *since < copied);
        if self.trace.elapsed() < copied || (is_held_back && copied > created) {
            return Err(HsmKeyFailed::Missing);
        }
        Ok(object.secret)
    }

    /// A few copies take longer than the five seconds that a node waits for them.
    fn draw_copy_delay(&self) -> Duration {
        Duration::from_millis(self.prng.log_uniform(1, if self.prng.is_true_once_in(4) { 12_000 } else { 300 }))
    }

    fn sign(&self, node: NodeId, request: &HsmSignRequest) -> Result<VerifiedSignature, HsmKeyFailed> {
        let key = parse_seed(self.use_secret(node, &request.key.id)?);
        let input = SignInput::Data(request.mechanism_input.clone());

        let output = key.sign(&input, Default::default()).expect("Ed25519 signs any data");
        request.verify_output(&output).ok_or(HsmKeyFailed::WrongSignature)
    }

    fn derive(
        &self,
        node: NodeId,
        key: &HsmKey,
        derivation: &KeyDerivation,
    ) -> Result<Option<DerivedKey>, HsmKeyFailed> {
        let secret = self.use_secret(node, &key.id)?;
        let hmac = |input: &[u8]| {
            let output = compute_hmac(secret, input)?;
            if secret != WRONG_SECRET {
                self.invariants.hsm_keys.record_hmac(&key.id, output.expose());
            }
            Ok::<_, HsmKeyFailed>(output)
        };

        match derivation.run_in_hsm(key, hmac)? {
            HsmDerived::Key(derived) => Ok(Some(derived)),
            HsmDerived::Undecryptable => Ok(None),
            HsmDerived::WrongObject | HsmDerived::Unreliable => Err(HsmKeyFailed::WrongCheckValue),
        }
    }

    /// The secret with which the HSM of `node` computes now.
    fn use_secret(&self, node: NodeId, id: &[u8]) -> Result<[u8; 32], HsmKeyFailed> {
        let secret = self.find_secret(node, id)?;
        if self.has_fault(node, HsmFault::SignsWrongly) {
            return Ok(WRONG_SECRET);
        }

        self.invariants.hsm_keys.record_signer(node, id, self.trace.elapsed());
        Ok(secret)
    }
}

fn compute_hmac(secret: [u8; 32], input: &[u8]) -> Result<Secret32, HsmKeyFailed> {
    let to_secret = |bytes: &[u8]| Secret32::copy_from(bytes).expect("32 bytes");
    Ok(to_secret(&hmac_sha256(&to_secret(&secret), &[input])))
}

fn parse_seed(seed: [u8; 32]) -> PrivateKey {
    PrivateKey::parse(TOKEN_ALGORITHM, &SecretBytes::from_vec(seed.to_vec())).expect("any 32 bytes are a seed")
}

/// The HSM of one node. It keeps the key of its slot to itself, and shares the callers' keys.
#[derive(Clone)]
pub struct SimHsm {
    /// The node that the HSM belongs to.
    pub node: NodeId,
    /// Locks the node's slot. While it is unplugged, calls on the other keys fail too.
    pub device: Arc<SoftHsm>,
    /// The token that all HSMs share.
    pub token: Arc<SharedToken>,
}

impl SimHsm {
    /// Waits until the device has done a call's work. Fails if the device is unplugged by then.
    async fn wait_for_device(&self) -> Result<(), HsmKeyFailed> {
        sleep(Duration::from_millis(self.token.prng.log_uniform(1, 60))).await;
        while self.is_stuck() {
            sleep(WAIT_POLL_INTERVAL).await;
        }
        self.device.probe().await.map_err(|why| HsmKeyFailed::Unavailable(why.to_string()))
    }
}

/// Runs a call as a task of the simulator, because a device finishes a call whose caller has timed out or crashed.
fn run_on_device<T: Send + 'static>(
    call: impl Future<Output = Result<T, HsmKeyFailed>> + Send + 'static,
) -> HsmKeyFuture<T> {
    let task = tokio::spawn(call);
    Box::pin(async { task.await.unwrap_or_else(|why| Err(HsmKeyFailed::Unavailable(why.to_string()))) })
}

impl Hsm for SimHsm {
    fn lock(&self, secret: SecretBytes, context: Vec<u8>) -> BoxFuture<'static, Result<Vec<u8>, HsmFailed>> {
        self.device.lock(secret, context)
    }

    fn unlock(&self, locked: Vec<u8>, context: Vec<u8>) -> BoxFuture<'static, Result<SecretBytes, HsmFailed>> {
        self.device.unlock(locked, context)
    }

    fn probe(&self) -> BoxFuture<'static, Result<(), HsmFailed>> {
        self.device.probe()
    }

    fn signer(&self) -> Option<&dyn HsmSigner> {
        Some(self)
    }
}

impl HsmSigner for SimHsm {
    fn generate(&self, key_type: HsmKeyType, id: MaterialId) -> HsmKeyFuture<HsmKey> {
        assert!(
            matches!(key_type, HsmKeyType::Ed25519 | HsmKeyType::Hmac),
            "other keys would make a run nondeterministic"
        );
        let hsm = self.clone();
        hsm.token.state.lock().generating.insert(id);
        run_on_device(async move {
            let ready = hsm.wait_for_device().await;
            hsm.token.state.lock().generating.remove(&id);
            ready?;
            hsm.token.trace.log_and_keep_for_report(hsm.node.0, &format!("generates HSM object {id}"));
            for waiter in hsm.token.state.lock().generation_waiters.drain(..) {
                // The send fails if the waiter has timed out.
                let _ = waiter.send(hsm.node);
            }
            Ok(hsm.token.add_object(key_type, id.0.to_vec(), Some(hsm.node)))
        })
    }

    fn discard(&self, id: MaterialId) -> HsmKeyFuture<()> {
        let hsm = self.clone();
        // The request is already a violation if the version is committed, even if the device then fails.
        hsm.token.invariants.hsm_keys.record_discard(hsm.node, &id.0);
        run_on_device(async move {
            while hsm.token.state.lock().generating.contains(&id) {
                sleep(WAIT_POLL_INTERVAL).await;
            }
            hsm.wait_for_device().await?;
            hsm.token.trace.log_and_keep_for_report(hsm.node.0, &format!("deletes HSM object {id}"));
            hsm.token.state.lock().objects.remove(&id.0[..]);
            Ok(())
        })
    }

    fn find(&self, _: HsmKeyType, id: Vec<u8>, _: HsmExport) -> HsmKeyFuture<()> {
        let hsm = self.clone();
        run_on_device(async move {
            hsm.wait_for_device().await?;
            hsm.token.find_secret(hsm.node, &id).map(drop)
        })
    }

    fn read_public_key(&self, key_type: HsmKeyType, id: Vec<u8>, _: HsmExport) -> HsmKeyFuture<Vec<u8>> {
        let hsm = self.clone();
        run_on_device(async move {
            hsm.wait_for_device().await?;
            if key_type == HsmKeyType::Hmac {
                let secret = hsm.token.use_secret(hsm.node, &id)?;
                return compute_check_value(&|input: &[u8]| compute_hmac(secret, input));
            }

            let seed = hsm.token.find_secret(hsm.node, &id).map_err(|_| HsmKeyFailed::NoPublicKey)?;
            Ok(parse_seed(seed).public_key().to_vec())
        })
    }

    fn sign(&self, request: HsmSignRequest) -> HsmKeyFuture<VerifiedSignature> {
        let hsm = self.clone();
        run_on_device(async move {
            hsm.wait_for_device().await?;
            hsm.token.sign(hsm.node, &request)
        })
    }

    fn derive(&self, key: HsmKey, derivation: KeyDerivation) -> HsmKeyFuture<Option<DerivedKey>> {
        let hsm = self.clone();
        run_on_device(async move {
            hsm.wait_for_device().await?;
            hsm.token.derive(hsm.node, &key, &derivation)
        })
    }

    fn is_stuck(&self) -> bool {
        self.token.has_fault(self.node, HsmFault::Hangs)
    }
}
