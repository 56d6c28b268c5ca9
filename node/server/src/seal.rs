//! The keys that a node holds in memory while it is open, and how they are wiped.
//!
//! Must not contain: rights (authorizer), key states (core), anything about callers' requests.

use crate::audit::Tags;
use crate::key_cache::KeyCache;
use crate::unsealer::{AWAY_MAX, known_answers};
use claviger_core::cluster_config::ClusterConfig;
use claviger_core::crypto::sha256;
use claviger_core::custody::key_slot::{Root, slots_digest};
use claviger_core::custody::key_transport::{Holding, OneTimeKey};
use claviger_core::decide::{self, TxnContext};
use claviger_core::error::{Error, InternalError, UnavailableReason};
use claviger_core::keyring::Keyring;
use claviger_core::material::WrappingKeys;
use claviger_core::mutation;
use claviger_core::name::{Digest, Lineage, NodeId};
use claviger_core::policy::SealView;
use claviger_core::record::{RecordKey, Table, Version, View};
use claviger_core::sealed_records::SealedRecords;
use claviger_core::time::UnixMs;
use claviger_core::txn::{Batch, SignedBatch};
use claviger_env::{runtime, watch};
use claviger_ledger::{Ledger, LedgerView, TxnSigner};
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// All secrets of an open node. The keys are wiped only when the last clone is dropped. So a request may hold one while it computes, but
/// never while it awaits anything.
pub struct Opened {
    /// The root key, kept for peers that prove their identity.
    pub root: Root,
    pub keyring: Keyring,
    pub wrapping_keys: WrappingKeys,
    /// Recently used keys.
    pub key_cache: KeyCache,
    /// The tags that replace names in the audit log.
    pub(crate) tags: Tags,
    pub lineage: Lineage,
    /// The seal epoch in which the node was opened.
    pub seal_epoch: u64,
    /// SHA-256 of the keyring record that was opened.
    keyring_record: Digest,
    keyring_version: Version,
    last: Arc<Parting>,
}

impl Opened {
    /// Decrypts the records at `view` with `root`.
    fn read(root: Root, view: &LedgerView, last: Arc<Parting>) -> Result<Opened, Error> {
        let head = &view.head().ok_or(Error::Unavailable(UnavailableReason::NotInitialized))?.header;
        if root.number() < head.root {
            // The root key was replaced while the shares were combined.
            return Err(UnavailableReason::Contended.into());
        }
        if root.number() != head.root || root.commitment(&head.lineage) != head.root_commitment {
            return Err(Error::Internal(InternalError("the root key is not the one that the header names")));
        }
        check_header(head, view)?;
        let sealed = view.record(&RecordKey::only(Table::Keyring)).ok_or(BROKEN_KEYRING)?;
        let keyring = Keyring::open(&root, &head.lineage, &sealed.value).ok_or(BROKEN_KEYRING)?;
        let key = keyring.buckets_record();
        let record = view.record(&key).ok_or(BROKEN_BUCKETS)?;
        let value = keyring.open_record(&head.lineage, &key, &record.value).map_err(|_| BROKEN_BUCKETS)?;
        let wrapping_keys = WrappingKeys::open(value.expose(), &keyring, &head.lineage).ok_or(BROKEN_BUCKETS)?;
        let (lineage, seal_epoch, keyring_record) = (head.lineage, head.seal_epoch, head.keyring);
        Ok(Opened {
            root,
            keyring,
            wrapping_keys,
            key_cache: KeyCache::default(),
            tags: Tags::default(),
            lineage,
            seal_epoch,
            keyring_record,
            keyring_version: sealed.version,
            last,
        })
    }

    /// Decrypts the records at `view` with `root` for temporary use, before this node serves requests. Runs the
    /// known-answer tests first.
    pub(crate) fn look(root: Root, view: &LedgerView) -> Result<Opened, Error> {
        known_answers()?;
        Opened::read(root, view, Arc::new(Parting { _open_as_long_as_held: watch::channel(()).0 }))
    }

    pub fn sealed_records(&self) -> SealedRecords<'_> {
        SealedRecords { keyring: &self.keyring, lineage: self.lineage }
    }

    /// The context for decisions at one revision. `clock` is the time of this node's own clock.
    pub fn txn_ctx<'a>(&'a self, view: &'a LedgerView, clock: UnixMs) -> TxnContext<'a> {
        let revision = view.revision();
        TxnContext {
            view,
            keyring: &self.keyring,
            keyring_version: self.keyring_version,
            wrapping_keys: &self.wrapping_keys,
            lineage: self.lineage,
            txn_count: revision.txn_count,
            now: revision.cluster_time,
            clock,
            clock_confirmed: false,
            rsa_key: None,
        }
    }
}

/// Refuses records that do not match the newest cluster config. Without this, a state received as a snapshot could not be trusted.
fn check_header(head: &ClusterConfig, view: &LedgerView) -> Result<(), Error> {
    let digest = |table| {
        let value = view.record(&RecordKey::only(table)).map(|record| record.value).unwrap_or_default();
        sha256(&[&value])
    };
    let slots = slots_digest(&decide::slots(view)?);
    let good = digest(Table::MemberList) == head.roster
        && digest(Table::Custodians) == head.custodians
        && digest(Table::Keyring) == head.keyring
        && slots == head.slots;
    if good { Ok(()) } else { Err(InternalError("the open records are not those that the header names").into()) }
}

/// Most candidates for the next root key, per sending node: an earlier one may still be on its way into the ledger.
const NEXT_MAX: usize = 4;
/// Most earlier root keys by which a peer that was away can still prove itself.
const BEFORE_MAX: usize = 8;
const BROKEN_KEYRING: Error = Error::Internal(InternalError("the keyring record is missing or does not open"));
const BROKEN_BUCKETS: Error = Error::Internal(InternalError("the bucket keys are missing or do not open"));

/// Its channel closes when the last holder of the keys drops them. That tells waiting tasks that the keys are wiped.
struct Parting {
    _open_as_long_as_held: watch::Sender<()>,
}

/// The keys of the node, if it is open.
pub struct Seal {
    ledger: Ledger,
    held: Arc<RwLock<Held>>,
    open: watch::Sender<bool>,
}

#[derive(Default)]
struct Held {
    opened: Option<Arc<Opened>>,
    /// Closes when the keys of the most recent opening are wiped. Kept after sealing, because several tasks may wait
    /// for the same wipe.
    wiped: Option<watch::Receiver<()>>,
    /// Candidates for the next root key, by sending node, so that no node can displace those of others.
    next: BTreeMap<NodeId, Vec<Root>>,
    /// Proofs for the root keys before the present one, newest first. A peer that was away has one of those keys, and proves it to receive
    /// the present one.
    before: Vec<Holding>,
    /// The proof for the last root key of a node that sealed itself because it lacked the next one, with the seal epoch.
    missed: Option<(Holding, u64)>,
}

impl Held {
    /// The root key that a cluster config names, if this node has it.
    fn named(&self, head: &ClusterConfig) -> Option<Root> {
        let all = self.opened.iter().map(|opened| &opened.root).chain(self.next.values().flatten());
        let named = |root: &&Root| root.number() == head.root && root.commitment(&head.lineage) == head.root_commitment;
        all.into_iter().find(named).map(Root::copy)
    }
}

impl Seal {
    pub fn new(ledger: Ledger) -> Self {
        Seal { ledger, held: Arc::default(), open: watch::channel(false).0 }
    }

    /// The keys; `Sealed` if the node is sealed.
    pub fn opened(&self) -> Result<Arc<Opened>, Error> {
        self.held.read().opened.clone().ok_or(Error::Unavailable(UnavailableReason::Sealed))
    }

    /// The seal state for the policy.
    pub fn view(&self, view: &LedgerView) -> SealView {
        match (view.head(), &self.held.read().opened) {
            (None, _) => SealView::Uninitialized,
            (Some(_), None) => SealView::Sealed,
            (Some(_), Some(_)) => SealView::Open,
        }
    }

    pub fn is_open(&self) -> bool {
        self.held.read().opened.is_some()
    }

    /// Yields whether the node is open, after each change.
    pub fn follow(&self) -> watch::Receiver<bool> {
        self.open.subscribe()
    }

    /// Opens the node with a root key and the state at `view`, after the known-answer tests. Has no effect if the node is open.
    pub fn open(&self, root: Root, view: &LedgerView) -> Result<(), Error> {
        known_answers()?;
        let (sender, wiped) = watch::channel(());
        let opened = Arc::new(Opened::read(root, view, Arc::new(Parting { _open_as_long_as_held: sender }))?);
        {
            let mut held = self.held.write();
            if held.opened.is_some() {
                return Ok(());
            }
            self.ledger.set_txn_signer(Some(Arc::new(KeyringSigner(Arc::downgrade(&opened)))));
            *held = Held { opened: Some(opened), wiped: Some(wiped), ..Held::default() };
            self.open.replace(true);
        }
        self.unless_sealed_meanwhile()?;
        // The root key may have been replaced meanwhile, and this node may not have received the new one.
        self.renew(&self.ledger.view()).inspect_err(|_| drop(self.shut_unwanted())).map(drop)
    }

    /// Proves, for a one-time key, which root key this node has, or had last before it missed one. Returns that key's number and the proof.
    pub(crate) fn shows(&self, key: &OneTimeKey) -> Option<(u32, [u8; 32])> {
        let held = self.held.read();
        let present = held.opened.as_ref().map(|opened| Holding::of(&opened.root, &opened.lineage));
        let holding = present.as_ref().or(held.missed.as_ref().map(|(holding, _)| holding))?;
        Some((holding.number(), holding.show(key)))
    }

    /// True if a peer has proven that it has this node's root key or a recent earlier one: several may have been replaced while the peer
    /// was away.
    pub(crate) fn is_shown(&self, key: &OneTimeKey, (number, shown): (u32, &[u8])) -> bool {
        let held = self.held.read();
        let present = held.opened.as_ref().map(|opened| Holding::of(&opened.root, &opened.lineage));
        let mut known = present.iter().chain(&held.before);
        known.any(|holding| holding.number() == number && holding.is_shown(key, shown))
    }

    /// Keeps a candidate for the next root key. False if this node is sealed, or the key is not the next one.
    pub fn expect(&self, from: NodeId, next: Root) -> bool {
        let mut held = self.held.write();
        let follows =
            held.opened.as_ref().is_some_and(|opened| opened.root.number().checked_add(1) == Some(next.number()));
        if follows {
            let known = held.next.entry(from).or_default();
            known.truncate(NEXT_MAX - 1);
            known.insert(0, next);
        }
        follows
    }

    /// Switches to the keyring of the newest cluster config, if it has changed. Returns whether the root key has changed, too. Called when
    /// the change is applied, before any waiting request continues.
    pub fn renew(&self, view: &LedgerView) -> Result<bool, Error> {
        let mut held = self.held.write();
        let Some(old) = &held.opened else { return Ok(false) };
        let Some(head) = view.head().map(|link| &link.header) else { return Ok(false) };
        if head.keyring == old.keyring_record || head.seal_epoch != old.seal_epoch {
            return Ok(false);
        }
        let rotated = head.root != old.root.number();
        let before = Holding::of(&old.root, &old.lineage);
        let root = held.named(head).ok_or(Error::Unavailable(UnavailableReason::Sealed))?;
        let opened = Arc::new(Opened::read(root, view, old.last.clone())?);
        self.ledger.set_txn_signer(Some(Arc::new(KeyringSigner(Arc::downgrade(&opened)))));
        // With an unchanged root key, a candidate for the next one may still be needed.
        if rotated {
            held.before.insert(0, before);
            held.before.truncate(BEFORE_MAX);
            held.next.clear();
        }
        held.opened = Some(opened);
        Ok(rotated)
    }

    /// Seals the node again if a seal-all was applied while it opened: that seal-all found no keys to wipe.
    fn unless_sealed_meanwhile(&self) -> Result<(), Error> {
        let epoch = self.ledger.view().head().map_or(0, |link| link.header.seal_epoch);
        if self.older_than(epoch) {
            drop(self.shut());
            return Err(Error::Unavailable(UnavailableReason::Sealed));
        }
        Ok(())
    }

    /// Seals the node: it refuses requests from now on. [`SealInProgress::wait_until_wiped`] completes when the keys
    /// are wiped.
    pub fn shut(&self) -> Shutting {
        self.shut_as(false)
    }

    /// Seals the node because it lacks the next root key. The node keeps its proof for the last root key for as long as
    /// peers keep trying to send the next one.
    pub fn shut_unwanted(&self) -> Shutting {
        let shutting = self.shut_as(true);
        let missed = |held: &Held| held.missed.as_ref().map(|(holding, _)| holding.number());
        let (held, number) = (Arc::downgrade(&self.held), missed(&self.held.read()));
        drop(runtime::spawn(async move {
            runtime::sleep(AWAY_MAX).await;
            if let Some(held) = held.upgrade() {
                held.write().missed.take_if(|(holding, _)| Some(holding.number()) == number);
            }
        }));
        shutting
    }

    fn shut_as(&self, unwanted: bool) -> Shutting {
        if mutation!(SealedStillAnswers) {
            return Shutting(None);
        }
        let mut held = self.held.write();
        self.ledger.set_txn_signer(None);
        let opened = held.opened.take();
        held.next.clear();
        held.before.clear();
        let had = opened.as_ref().map(|opened| (Holding::of(&opened.root, &opened.lineage), opened.seal_epoch));
        held.missed = had.or(held.missed.take()).filter(|_| unwanted);
        self.open.replace(false);
        let wiped = held.wiped.clone();
        drop(held);
        drop(opened);
        Shutting(wiped)
    }

    /// The last sealing, for callers that wait until the keys are wiped.
    pub fn wiped(&self) -> Shutting {
        Shutting(self.held.read().wiped.clone())
    }

    /// True if the node was opened in a seal epoch before `epoch`, or still has the proof for a root key from then.
    pub fn older_than(&self, epoch: u64) -> bool {
        let held = self.held.read();
        let of = held.opened.as_ref().map(|opened| opened.seal_epoch).or(held.missed.as_ref().map(|(_, epoch)| *epoch));
        of.is_some_and(|of| of < epoch)
    }
}

/// A sealing that waits until the last holder drops the keys.
#[must_use]
pub struct Shutting(Option<watch::Receiver<()>>);

impl Shutting {
    /// Completes when all holders have dropped the keys, and they are wiped.
    pub async fn drained(self) {
        if let Some(mut wiped) = self.0 {
            // Nothing is ever sent: the channel closes when the keys are wiped.
            while wiped.changed().await.is_ok() {}
        }
    }
}

/// Signs for the ledger while the node is open, without keeping the keys alive.
struct KeyringSigner(Weak<Opened>);

impl TxnSigner for KeyringSigner {
    fn sign(&self, batch: Batch) -> Option<SignedBatch> {
        self.0.upgrade().map(|opened| opened.keyring.sign_batch(batch))
    }
}
