//! The keys that a node holds in memory while it is open, and how they are wiped.
//!
//! Must not contain: rights (authorizer), key states (core), anything about callers' requests.

use crate::audit::TagCache;
use crate::authenticator::CredentialCache;
use crate::key_cache::KeyCache;
use crate::self_test::run_known_answer_tests;
use crate::unreadable_records::UnreadableRecords;
use claviger_core::cluster::config::ClusterConfig;
use claviger_core::crypto::sha256;
use claviger_core::custody::key_slot::{RootKey, slots_digest};
use claviger_core::custody::key_transport::{OneTimeKey, RootKeyProver};
use claviger_core::decide::{self, TxnContext};
use claviger_core::encrypted_records::EncryptedRecords;
use claviger_core::error::{Error, InternalError, UnavailableReason};
use claviger_core::keyring::Keyring;
use claviger_core::keys::material::WrappingKeys;
use claviger_core::mutation;
use claviger_core::name::{Digest, Lineage, NodeId, Revision};
use claviger_core::policy::NodeSealState;
use claviger_core::record::{RecordKey, RecordView, Table, Version};
use claviger_core::time::UnixMs;
use claviger_core::txn::{SignedBatch, TxnBatch};
use claviger_env::{runtime, watch};
use claviger_ledger::{Ledger, LedgerView, TxnSigner};
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How long a node keeps sending the new root key to peers that missed a rotation and have sealed themselves.
pub(crate) const MISSED_ROOT_RETRY_WINDOW: Duration = Duration::from_secs(600);

/// All secrets of an open node. The keys are wiped only when the last clone is dropped. So a request may hold a clone while it computes,
/// but never across an `await`.
pub struct UnsealedKeys {
    /// The root key. It is kept so that it can be sent to peers that prove their identity.
    pub root: RootKey,
    pub keyring: Keyring,
    pub wrapping_keys: WrappingKeys,
    /// Recently used keys.
    pub key_cache: KeyCache,
    pub(crate) credentials: CredentialCache,
    /// The tags that replace names in the audit log.
    pub(crate) tags: TagCache,
    /// The records that this node could not read. The list is kept when the keyring changes.
    pub(crate) unreadable_records: Arc<UnreadableRecords>,
    pub lineage: Lineage,
    /// The seal epoch in which the node was opened.
    pub seal_epoch: u64,
    /// SHA-256 of the keyring record that was opened.
    keyring_record: Digest,
    keyring_version: Version,
    wipe_notifier: Arc<WipeNotifier>,
}

impl UnsealedKeys {
    /// Decrypts the records at `view` with `root`.
    fn decrypt_keyring_with_root_key(
        root: RootKey,
        view: &LedgerView,
        wipe_notifier: Arc<WipeNotifier>,
    ) -> Result<UnsealedKeys, Error> {
        let config = &view.newest_config().ok_or(Error::Unavailable(UnavailableReason::NotInitialized))?.config;
        if root.number() < config.root {
            // The root key was replaced while the shares were combined.
            return Err(UnavailableReason::Contended.into());
        }
        if root.number() != config.root || root.commitment(&config.lineage) != config.root_commitment {
            return Err(Error::Internal(InternalError("the root key does not match the cluster config")));
        }
        check_records_match_config(config, view)?;

        let sealed = view.record(&RecordKey::singleton(Table::Keyring)).ok_or(BROKEN_KEYRING)?;
        let keyring = Keyring::open(&root, &config.lineage, &sealed.value).ok_or(BROKEN_KEYRING)?;

        let key = keyring.wrapping_keys_record_key();
        let record = view.record(&key).ok_or(BROKEN_BUCKETS)?;
        let value = keyring.open_record(&config.lineage, &key, &record.value).map_err(|_| BROKEN_BUCKETS)?;
        let wrapping_keys = WrappingKeys::open(value.expose(), &keyring, &config.lineage).ok_or(BROKEN_BUCKETS)?;

        Ok(UnsealedKeys {
            root,
            keyring,
            wrapping_keys,
            key_cache: KeyCache::default(),
            credentials: CredentialCache::default(),
            tags: TagCache::default(),
            unreadable_records: Arc::default(),
            lineage: config.lineage,
            seal_epoch: config.seal_epoch,
            keyring_record: config.keyring,
            keyring_version: sealed.version,
            wipe_notifier,
        })
    }

    /// Decrypts the records at `view` with `root` for temporary use, before this node serves requests. Runs the
    /// known-answer tests first.
    pub(crate) fn decrypt_for_temporary_use(root: RootKey, view: &LedgerView) -> Result<UnsealedKeys, Error> {
        run_known_answer_tests()?;
        UnsealedKeys::decrypt_keyring_with_root_key(
            root,
            view,
            Arc::new(WipeNotifier { _open_as_long_as_held: watch::channel(()).0 }),
        )
    }

    pub fn encrypted_record_reader(&self) -> EncryptedRecords<'_> {
        EncryptedRecords { keyring: &self.keyring, lineage: self.lineage }
    }

    /// Returns the context for decisions at the revision of `view`. `clock` is the current time on this node's own clock.
    pub fn txn_ctx<'a>(&'a self, view: &'a LedgerView, clock: UnixMs) -> TxnContext<'a> {
        let position = view.applied_position();

        TxnContext {
            view,
            keyring: &self.keyring,
            keyring_version: self.keyring_version,
            wrapping_keys: &self.wrapping_keys,
            lineage: self.lineage,
            txn_count: position.txn_count,
            now: position.cluster_time,
            clock,
            clock_confirmed: false,
            rsa_key: None,
            hsm_key: None,
            second_region_revision: Revision::ZERO,
            unreadable_records: &*self.unreadable_records,
        }
    }
}

/// Refuses records that do not match the newest cluster config. Without this, a state received as a snapshot could not be trusted.
fn check_records_match_config(config: &ClusterConfig, view: &LedgerView) -> Result<(), Error> {
    let digest = |table| {
        let value = view.record(&RecordKey::singleton(table)).map(|record| record.value).unwrap_or_default();
        sha256(&[&value])
    };
    let slots = slots_digest(&decide::read_slots(view)?);
    let good = digest(Table::MemberList) == config.member_list
        && digest(Table::Custodians) == config.custodians
        && digest(Table::Keyring) == config.keyring
        && slots == config.slots;
    if good { Ok(()) } else { Err(InternalError("the unencrypted records do not match the cluster config").into()) }
}

/// Maximum number of candidates for the next root key, per sending node. Several are kept, because an earlier candidate may still be
/// committed.
const NEXT_ROOT_CANDIDATES_MAX: usize = 4;
/// Maximum number of earlier root keys for which this node accepts a proof of possession from a returning peer.
const PREVIOUS_ROOTS_MAX: usize = 8;
const BROKEN_KEYRING: Error = Error::Internal(InternalError("the keyring record is missing or cannot be decrypted"));
const BROKEN_BUCKETS: Error = Error::Internal(InternalError("the bucket keys are missing or cannot be decrypted"));

/// Holds a channel that closes when the last holder of the keys drops them. Waiting tasks then know that the keys are wiped.
struct WipeNotifier {
    _open_as_long_as_held: watch::Sender<()>,
}

/// The keys of the node, if it is open.
pub struct Seal {
    ledger: Ledger,
    secrets: Arc<RwLock<SealSecrets>>,
    open: watch::Sender<bool>,
}

#[derive(Default)]
struct SealSecrets {
    opened: Option<Arc<UnsealedKeys>>,
    /// Closes when the keys of the most recent opening are wiped. Kept after sealing, because several tasks may wait
    /// for the same wipe.
    wiped: Option<watch::Receiver<()>>,
    /// Candidates for the next root key, grouped by sending node, so that one node cannot displace another node's candidates.
    next_roots: BTreeMap<NodeId, Vec<RootKey>>,
    /// Proofs for the earlier root keys, newest first. A peer that was unreachable still has one of those keys. The peer proves
    /// possession of that key to receive the current root key.
    previous_root_proofs: Vec<RootKeyProver>,
    /// Set if the node sealed itself because it lacked the next root key. Holds the proof for its last root key, and the seal epoch.
    last_root_proof: Option<(RootKeyProver, u64)>,
}

impl SealSecrets {
    /// The root key that a cluster config names, if this node has it.
    fn find_root_for_config(&self, config: &ClusterConfig) -> Option<RootKey> {
        let all = self.opened.iter().map(|opened| &opened.root).chain(self.next_roots.values().flatten());
        let named = |root: &&RootKey| {
            root.number() == config.root && root.commitment(&config.lineage) == config.root_commitment
        };
        all.into_iter().find(named).map(RootKey::copy)
    }
}

impl Seal {
    pub fn new(ledger: Ledger) -> Self {
        Seal { ledger, secrets: Arc::default(), open: watch::channel(false).0 }
    }

    /// Returns the keys, or the error `Sealed` if the node is sealed.
    pub fn unsealed_keys(&self) -> Result<Arc<UnsealedKeys>, Error> {
        self.secrets.read().opened.clone().ok_or(Error::Unavailable(UnavailableReason::Sealed))
    }

    /// Returns the seal state that the access policy needs.
    pub fn node_seal_state(&self, view: &LedgerView) -> NodeSealState {
        match (view.newest_config(), &self.secrets.read().opened) {
            (None, _) => NodeSealState::Uninitialized,
            (Some(_), None) => NodeSealState::Sealed,
            (Some(_), Some(_)) => NodeSealState::Open,
        }
    }

    pub fn is_open(&self) -> bool {
        self.secrets.read().opened.is_some()
    }

    /// Returns a receiver that yields, after each change, whether the node is open.
    pub fn subscribe(&self) -> watch::Receiver<bool> {
        self.open.subscribe()
    }

    /// Opens the node with a root key and the state at `view`, after the known-answer tests. Has no effect if the node is open.
    pub fn open(&self, root: RootKey, view: &LedgerView) -> Result<(), Error> {
        run_known_answer_tests()?;

        let (sender, wiped) = watch::channel(());
        let opened = Arc::new(UnsealedKeys::decrypt_keyring_with_root_key(
            root,
            view,
            Arc::new(WipeNotifier { _open_as_long_as_held: sender }),
        )?);

        {
            let mut secrets = self.secrets.write();
            if secrets.opened.is_some() {
                return Ok(());
            }
            self.ledger.set_txn_signer(Some(Arc::new(KeyringSigner(Arc::downgrade(&opened)))));
            *secrets = SealSecrets { opened: Some(opened), wiped: Some(wiped), ..SealSecrets::default() };
            self.open.replace(true);
        }

        self.seal_again_if_seal_epoch_advanced()?;
        // The root key may have been replaced while the node was opening. If this node has not received the new key, it seals itself
        // again.
        self.switch_to_newest_keyring(&self.ledger.view()).inspect_err(|_| drop(self.seal_for_missing_root())).map(drop)
    }

    /// Proves that this node has its current root key, or its last root key if it missed a rotation. The proof is bound to a one-time
    /// key. Returns the root key's number and the proof.
    pub(crate) fn prove_root_possession(&self, key: &OneTimeKey) -> Option<(u32, [u8; 32])> {
        let secrets = self.secrets.read();
        let present = secrets.opened.as_ref().map(|opened| RootKeyProver::new(&opened.root, &opened.lineage));
        let holding = present.as_ref().or(secrets.last_root_proof.as_ref().map(|(holding, _)| holding))?;
        Some((holding.root_number(), holding.prove(key)))
    }

    /// Returns true if the proof shows that a peer has this node's root key, or a recent earlier root key. Earlier keys count because the
    /// root key may have been replaced several times while the peer was unreachable.
    pub(crate) fn is_valid_possession_proof(&self, key: &OneTimeKey, number: u32, proof: &[u8]) -> bool {
        let secrets = self.secrets.read();
        let present = secrets.opened.as_ref().map(|opened| RootKeyProver::new(&opened.root, &opened.lineage));
        let mut known = present.iter().chain(&secrets.previous_root_proofs);
        known.any(|holding| holding.root_number() == number && holding.verify_proof(key, proof))
    }

    /// Keeps a candidate for the next root key. Returns false if this node is sealed, or the key is not the next one.
    pub fn add_next_root_candidate(&self, from: NodeId, next: RootKey) -> bool {
        let mut secrets = self.secrets.write();
        let follows =
            secrets.opened.as_ref().is_some_and(|opened| opened.root.number().checked_add(1) == Some(next.number()));
        if follows {
            let known = secrets.next_roots.entry(from).or_default();
            known.truncate(NEXT_ROOT_CANDIDATES_MAX - 1);
            known.insert(0, next);
        }
        follows
    }

    /// Switches to the keyring of the newest cluster config, if it has changed. Returns whether the root key has changed, too. Called when
    /// the change is applied, before any waiting request continues.
    pub fn switch_to_newest_keyring(&self, view: &LedgerView) -> Result<bool, Error> {
        let mut secrets = self.secrets.write();
        let Some(old) = &secrets.opened else { return Ok(false) };
        let Some(config) = view.newest_config().map(|signed_config| &signed_config.config) else { return Ok(false) };
        if config.keyring == old.keyring_record || config.seal_epoch != old.seal_epoch {
            return Ok(false);
        }

        let rotated = config.root != old.root.number();
        let before = RootKeyProver::new(&old.root, &old.lineage);
        let root = secrets.find_root_for_config(config).ok_or(Error::Unavailable(UnavailableReason::Sealed))?;
        let mut opened = UnsealedKeys::decrypt_keyring_with_root_key(root, view, old.wipe_notifier.clone())?;
        opened.unreadable_records = old.unreadable_records.clone();
        let opened = Arc::new(opened);
        self.ledger.set_txn_signer(Some(Arc::new(KeyringSigner(Arc::downgrade(&opened)))));

        // If the root key did not change, keep the candidates for the next root key: one of them may still be needed.
        if rotated {
            secrets.previous_root_proofs.insert(0, before);
            secrets.previous_root_proofs.truncate(PREVIOUS_ROOTS_MAX);
            secrets.next_roots.clear();
        }
        secrets.opened = Some(opened);
        Ok(rotated)
    }

    /// Seals the node again if a seal-all was applied while the node was opening, because that seal-all found no keys to wipe.
    fn seal_again_if_seal_epoch_advanced(&self) -> Result<(), Error> {
        let epoch = self.ledger.view().newest_config().map_or(0, |signed_config| signed_config.config.seal_epoch);
        if self.was_opened_before_seal_epoch(epoch) {
            drop(self.seal());
            return Err(Error::Unavailable(UnavailableReason::Sealed));
        }
        Ok(())
    }

    /// Seals the node: it refuses requests from now on. [`SealInProgress::wait_until_wiped`] completes when the keys
    /// are wiped.
    pub fn seal(&self) -> SealInProgress {
        self.drop_keys(false)
    }

    /// Seals the node because it lacks the next root key. The node keeps its proof for the last root key for as long as
    /// peers keep trying to send the next one.
    pub fn seal_for_missing_root(&self) -> SealInProgress {
        let sealing = self.drop_keys(true);
        let missed = |secrets: &SealSecrets| secrets.last_root_proof.as_ref().map(|(holding, _)| holding.root_number());
        let number = missed(&self.secrets.read());

        let secrets = Arc::downgrade(&self.secrets);
        drop(runtime::spawn(async move {
            runtime::sleep(MISSED_ROOT_RETRY_WINDOW).await;
            if let Some(secrets) = secrets.upgrade() {
                secrets.write().last_root_proof.take_if(|(holding, _)| Some(holding.root_number()) == number);
            }
        }));
        sealing
    }

    fn drop_keys(&self, keep_root_proof: bool) -> SealInProgress {
        if mutation!(SealedStillAnswers) {
            return SealInProgress(None);
        }

        let mut secrets = self.secrets.write();
        self.ledger.set_txn_signer(None);
        let opened = secrets.opened.take();
        secrets.next_roots.clear();
        secrets.previous_root_proofs.clear();

        let had = opened.as_ref().map(|opened| (RootKeyProver::new(&opened.root, &opened.lineage), opened.seal_epoch));
        secrets.last_root_proof = had.or(secrets.last_root_proof.take()).filter(|_| keep_root_proof);
        self.open.replace(false);
        let wiped = secrets.wiped.clone();

        drop(secrets);
        drop(opened);
        SealInProgress(wiped)
    }

    /// Returns a handle to the last sealing, for callers that wait until the keys are wiped.
    pub fn wipe_waiter_of_last_sealing(&self) -> SealInProgress {
        SealInProgress(self.secrets.read().wiped.clone())
    }

    /// Returns true if the node was opened in a seal epoch before `epoch`, or still holds a root key proof from such an epoch.
    pub fn was_opened_before_seal_epoch(&self, epoch: u64) -> bool {
        let secrets = self.secrets.read();
        let seal_epoch = secrets
            .opened
            .as_ref()
            .map(|opened| opened.seal_epoch)
            .or(secrets.last_root_proof.as_ref().map(|(_, epoch)| *epoch));
        seal_epoch.is_some_and(|seal_epoch| seal_epoch < epoch)
    }
}

/// A handle for waiting until the last holder has dropped the keys after a seal.
#[must_use]
pub struct SealInProgress(Option<watch::Receiver<()>>);

impl SealInProgress {
    /// Completes when all holders have dropped the keys, and they are wiped.
    pub async fn wait_until_wiped(self) {
        if let Some(mut wiped) = self.0 {
            // Nothing is ever sent: the channel closes when the keys are wiped.
            while wiped.changed().await.is_ok() {}
        }
    }
}

/// Signs for the ledger while the node is open, without keeping the keys alive.
struct KeyringSigner(Weak<UnsealedKeys>);

impl TxnSigner for KeyringSigner {
    fn sign(&self, batch: TxnBatch) -> Option<SignedBatch> {
        self.0.upgrade().map(|opened| opened.keyring.sign_batch(batch))
    }
}
