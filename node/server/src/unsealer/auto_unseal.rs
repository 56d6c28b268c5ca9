//! Opens a node without custodians, with its HSM: after a start, and after a root key change that it missed. A node that was sealed by an
//! operator waits for custodians.
//!
//! Must not contain: how an HSM is spoken to.

use super::Unsealer;
use super::handover::ShareAge;
use crate::service::ReadOptions;
use claviger_core::audit::OpenedBy;
use claviger_core::custody::key_slot::{HSM_LOCKED_BYTES_MAX, Half, KeySlot, NewSlot, SlotKind};
use claviger_core::custody::recovery_grant::{Ground, RECOVERY_GRANT_MS};
use claviger_core::decide;
use claviger_core::error::{Error, InternalError, UnavailableReason};
use claviger_core::name::Lineage;
use claviger_core::secret::SecretBytes;
use claviger_env::disk::{Batch, BoxFuture, Disk, DiskFailed, Space};
use claviger_env::hsm::{Hsm, HsmFailed};
use claviger_env::{entropy, runtime};
use claviger_ledger::LedgerView;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Mutex as AsyncMutex;

/// How often the HSM must prove that it can use its key.
const PROBE_EVERY: Duration = Duration::from_secs(2);
/// Longest wait for an answer of the HSM.
const ANSWER_WAIT: Duration = Duration::from_secs(10);
/// Longest wait for a probe. An HSM without a network connection often does not answer at all.
const PROBE_WAIT: Duration = Duration::from_secs(3);
/// Failed probes in a row after which a node that needs its HSM seals itself.
const LOST_AFTER: u32 = 3;
/// The disk entry that says that an operator sealed the node, so that it stays sealed after a restart.
const SEALED_BY_HAND: &[u8] = b"sealed-by-hand";

pub struct Module {
    /// Encrypts and decrypts the slots' seeds.
    pub hsm: Arc<dyn Hsm>,
    /// True if the node may be open only while the HSM answers.
    pub needed: bool,
}

/// The HSM's last probes, the last message about opening, and whether only custodians may open the node.
pub struct AutoUnseal {
    probed: Mutex<Probed>,
    said: Mutex<String>,
    /// True if an operator has sealed the node since custodians opened it, or if other nodes answered when it was about to recover without
    /// them. Also stored on disk.
    by_hand: Mutex<bool>,
    /// Only one task at a time asks the HSM about every slot, to limit its load.
    unlocking: AsyncMutex<()>,
}

#[derive(Default)]
struct Probed {
    last: Option<Result<(), HsmFailed>>,
    failed_in_a_row: u32,
}

impl AutoUnseal {
    /// For a node that starts with this disk. If the disk cannot be read, custodians must open the node.
    pub fn on(disk: &dyn Disk) -> Self {
        let noted = disk.read(Space::Node, SEALED_BY_HAND).map_or(true, |noted| noted.is_some());
        let by_hand = Mutex::new(noted);
        AutoUnseal { probed: Mutex::default(), said: Mutex::default(), by_hand, unlocking: AsyncMutex::default() }
    }

    /// The result of the last probe; none before the first one, and without an HSM.
    pub fn hsm_up(&self) -> Option<bool> {
        self.probed.lock().last.as_ref().map(Result::is_ok)
    }

    /// True if only custodians may open the node. Survives a restart.
    pub fn waits_for_people(&self) -> bool {
        *self.by_hand.lock()
    }

    fn is_lost(&self) -> bool {
        self.probed.lock().failed_in_a_row >= LOST_AFTER
    }

    fn note(&self, probed: Result<(), HsmFailed>) {
        let mut all = self.probed.lock();
        match &probed {
            Ok(()) if all.last != Some(Ok(())) => tracing::info!("the HSM answers"),
            Err(why) if all.last.as_ref() != Some(&Err(why.clone())) => {
                tracing::error!(%why, "the HSM does not work");
            }
            Ok(()) | Err(_) => {}
        }
        all.failed_in_a_row = if probed.is_ok() { 0 } else { all.failed_in_a_row.saturating_add(1) };
        all.last = Some(probed);
    }

    /// Why the node does not open on its own; empty before the first attempt.
    pub fn said(&self) -> String {
        self.said.lock().clone()
    }

    /// Logs the message only if it has changed.
    pub fn say(&self, why: String) {
        let mut said = self.said.lock();
        if *said != why {
            tracing::warn!(why, "the node does not open by itself");
            *said = why;
        }
    }
}

/// Why the HSM does not open the node, as text for the log and the seal status.
struct Waits(String);

impl<F: Into<Error>> From<F> for Waits {
    fn from(why: F) -> Self {
        Waits(why.into().to_string())
    }
}

pub(super) const BY_HAND: &str = "it was sealed by hand: custodians must open it";
const NOT_ALONE: &str =
    "custodians must open it: it was sealed by hand, or other nodes answered when it should go on without them";
const LATE: &str =
    "its mandate to go on without the others is old: check whether they are still lost; then custodians must open it";
const TOGETHER: &str = "only custodians and an HSM together open this cluster";
const AS_A_WHOLE: &str = "the cluster was sealed as a whole: custodians must open it first";

/// Probes the node's HSM until the node is dropped. Returns at once without an HSM.
pub(crate) async fn probe(unsealer: Weak<Unsealer>) {
    loop {
        let Some(unsealer) = unsealer.upgrade() else { return };
        let Some(module) = &unsealer.service.config.hsm else { return };
        unsealer.auto_unseal.note(within(PROBE_WAIT, module.hsm.probe()).await);
        if unsealer.service.seal.is_open() && unsealer.misses_its_hsm() {
            tracing::error!("the node seals itself until its HSM answers again, as its configuration says");
            unsealer.shut_without_hsm().await;
        }
        drop(unsealer);
        runtime::sleep(PROBE_EVERY).await;
    }
}

/// Opens the node with its HSM where that is allowed, and does the work that follows an opening, until the node is dropped.
pub(crate) async fn attend(unsealer: Weak<Unsealer>) {
    let Some(mut open) = unsealer.upgrade().map(|unsealer| unsealer.service.seal.follow()) else { return };
    loop {
        open.borrow_and_update();
        let Some(unsealer) = unsealer.upgrade() else { return };
        unsealer.look_after_itself().await;
        drop(unsealer);
        // Wakes at once after an opening: its results must be stored before a possible power failure.
        if let Ok(Err(_)) = runtime::timeout(PROBE_EVERY, open.changed()).await {
            return;
        }
    }
}

impl Unsealer {
    async fn look_after_itself(&self) {
        if self.service.seal.is_open() {
            return self.stays_open().await;
        }
        if let Some(module) = &self.service.config.hsm
            && self.auto_unseal.hsm_up() == Some(true)
        {
            match self.open_by_hsm(module).await {
                Ok(()) => {}
                Err(Waits(why)) => self.auto_unseal.say(why),
            }
        }
        // No peer is asked before the first probe: the HSM may still open the node.
        let by_hsm = self.service.config.hsm.is_some() && self.auto_unseal.hsm_up().is_none();
        if !self.service.seal.is_open() && self.service.config.by_peers && !by_hsm {
            self.ask_to_be_opened().await;
        }
    }

    /// True if the node must stay sealed because its HSM does not answer.
    pub(crate) fn misses_its_hsm(&self) -> bool {
        self.service.config.hsm.as_ref().is_some_and(|module| module.needed) && self.auto_unseal.is_lost()
    }

    /// Once a node is open, deletes the note that an operator sealed it, and lets HSMs open nodes again after a seal-all.
    async fn stays_open(&self) {
        self.auto_unseal.said.lock().clear();
        let done = match self.forget_sealing().await {
            Ok(()) => self.arm_slots().await,
            Err(_) => Err(DISK_FAILED),
        };
        if let Err(why) = done {
            tracing::debug!(%why, "what follows from an opening waits");
        }
    }

    async fn arm_slots(&self) -> Result<(), Error> {
        let txn = {
            let (opened, view) = (self.service.seal.opened()?, self.service.ledger.view());
            // A seal-all may be applied that has not sealed this node yet. This node's opening says nothing about the new seal epoch.
            let lasts = view.head().is_some_and(|link| link.header.seal_epoch == opened.seal_epoch);
            if !lasts || !decide::has_unarmed_slots(&view)? {
                return Ok(());
            }
            let mut drbg = entropy::drbg(&*self.service.env.entropy);
            decide::arm_slots(&opened.txn_ctx(&view, self.service.env.clock.now()), &mut drbg)?
        };
        if let Some(txn) = txn {
            self.service.bookkeeping(txn).await?;
        }
        Ok(())
    }

    /// Opens the node with a slot of its HSM, unless there is nothing to open yet, or only custodians may open it.
    async fn open_by_hsm(&self, module: &Module) -> Result<(), Waits> {
        // Read first: a seal increments this count before it wipes the keys.
        let seal_history = self.seal_history.lock().count();
        let mandate = self.service.ledger.recovery_grant().map(|signed| signed.mandate);
        // A restored snapshot needs custodians' shares.
        let restored = mandate.as_ref().is_some_and(|mandate| !matches!(mandate.ground, Ground::Survivor(_)));
        let nothing = self.service.ledger.view().head().is_none() || restored;
        if nothing || *self.service.stopping.borrow() {
            return Ok(());
        }
        if self.auto_unseal.waits_for_people() {
            // Keep the earlier message: it names the node that was in the way.
            let told = mandate.is_some() && !self.auto_unseal.said().is_empty();
            let why = if mandate.is_some() { NOT_ALONE } else { BY_HAND };
            return if told { Ok(()) } else { Err(Waits(why.into())) };
        }
        // The node does not act on an old mandate without custodians, because the other nodes may be back.
        let now = self.service.env.clock.now();
        if mandate.as_ref().is_some_and(|mandate| now > mandate.expires.plus_ms(RECOVERY_GRANT_MS)) {
            return Err(Waits(LATE.into()));
        }
        let view = self.service.reading(ReadOptions::default()).await?.view;
        let slots = decide::armed_slots(&view, self.service.config.node)?;
        if slots.is_empty() && decide::takes_both(&decide::slots(&view)?) {
            return Err(Waits(TOGETHER.into()));
        }
        if slots.is_empty() && decide::has_unarmed_slots(&view)? {
            return Err(Waits(AS_A_WHOLE.into()));
        }
        self.ready_to_open().await?;
        let head = view.head().ok_or(UnavailableReason::NotInitialized)?.header.clone();
        let (lineage, commitment) = (&head.lineage, &head.root_commitment);
        let root = unlocked(module, &slots, lineage, |slot, seed| slot.unlock_with(seed, lineage, commitment)).await?;
        let view = match mandate {
            None => view,
            // Custodians have signed a mandate for this node.
            Some(_) => {
                if let Err(why) = self.begin_generation(&root).await {
                    // Without this, a later attempt while the others are unreachable for a moment would end a living cluster.
                    if matches!(why, Error::InvalidRequest(_)) {
                        self.leave_to_people().await?;
                    }
                    return Err(why.into());
                }
                let begun = self.service.ledger.view();
                if begun.head().is_none_or(|link| link.header.seal_epoch != head.seal_epoch) {
                    return Err(Waits(AS_A_WHOLE.into()));
                }
                begun
            }
        };
        self.open_unless_sealed(root, &view, (seal_history, ShareAge::NEVER), OpenedBy::Hsm)?;
        tracing::info!("its HSM has opened the node");
        Ok(())
    }

    /// The HSM's half of the root key, if custodians need one; otherwise none.
    ///
    /// # Errors
    /// `WithoutHsm`, `HsmAway`: custodians must offer their shares to another node, or later.
    pub(crate) async fn half_by_hsm(&self, view: &LedgerView) -> Result<Option<Half>, Error> {
        let lineage = self.service.ledger.lineage().ok_or(UnavailableReason::NotInitialized)?;
        self.half_of(decide::slots(view)?, lineage).await
    }

    /// As [`Unsealer::half_by_hsm`], for any slots, such as those of a snapshot.
    pub(crate) async fn half_of(&self, slots: Vec<KeySlot>, lineage: Lineage) -> Result<Option<Half>, Error> {
        let slots = decide::slots_beside_custodians(slots, self.service.config.node);
        if slots.is_empty() {
            return Ok(None);
        }
        let module = self.service.config.hsm.as_ref().ok_or(UnavailableReason::WithoutHsm)?;
        let half = unlocked(module, &slots, &lineage, |slot, seed| slot.unlock_half_with(seed, &lineage)).await;
        match half {
            Ok(half) => Ok(Some(half)),
            Err(UnavailableReason::NoSlot) => Err(UnavailableReason::WithoutHsm.into()),
            Err(why) => Err(why.into()),
        }
    }

    /// The HSM slots that this node's own HSM can unlock now.
    ///
    /// # Errors
    /// `HsmAway` if it fails for any slot: an incomplete list would mislead.
    pub(crate) async fn unlocked_slots(&self) -> Result<Vec<u32>, Error> {
        let _alone = self.auto_unseal.unlocking.lock().await;
        let (Some(module), Some(lineage)) = (&self.service.config.hsm, self.service.ledger.lineage()) else {
            return Ok(Vec::new());
        };
        let (mut unlocked, all) = (Vec::new(), decide::slots(&self.service.ledger.view())?);
        for slot in all.iter().filter(|slot| matches!(slot.kind, SlotKind::Hsm { .. })) {
            let (locked, context) = slot.lock(&lineage);
            match answered(module.hsm.unlock(locked, context)).await {
                Ok(seed) => unlocked.extend(slot.is_unlocked_by(seed.expose()).then_some(slot.number)),
                Err(HsmFailed::Foreign) => {}
                Err(_) => return Err(UnavailableReason::HsmAway.into()),
            }
        }
        Ok(unlocked)
    }

    /// Creates a slot for this node's HSM, and unlocks it once as a test.
    pub(crate) async fn new_slot(&self, module: &Module) -> Result<KeySlot, Error> {
        let (new, lineage) = {
            let (opened, view) = (self.service.seal.opened()?, self.service.ledger.view());
            let kind = SlotKind::Hsm { node: self.service.config.node, seal_epoch: opened.seal_epoch };
            let mut drbg = entropy::drbg(&*self.service.env.entropy);
            (NewSlot::generate(decide::free_slot(&view)?, kind, &mut drbg), opened.lineage)
        };
        let (seed, context) = (SecretBytes::take(new.seed().expose().to_vec()), new.context(&lineage));
        let locked = answered(module.hsm.lock(seed, context.clone())).await.map_err(told)?;
        if locked.len() > HSM_LOCKED_BYTES_MAX {
            return Err(InternalError("the HSM's ciphertext is too long for a slot").into());
        }
        let seed = answered(module.hsm.unlock(locked.clone(), context)).await.map_err(told)?;
        // Read only now, so that the root key is not held while the HSM works.
        let opened = self.service.seal.opened()?;
        let slot = new.locked(locked, &opened.root, &lineage, &mut entropy::drbg(&*self.service.env.entropy));
        let opens = slot.unlock_with(seed.expose(), &lineage, &opened.root.commitment(&lineage)).is_some();
        if opens { Ok(slot) } else { Err(InternalError("the HSM cannot decrypt what it has encrypted").into()) }
    }

    /// Seals the node at once on request, and notes that on disk, so that no HSM opens it after a restart. The future completes when the
    /// keys are wiped and the note is durable.
    pub(crate) fn shut_by_hand(&self) -> impl Future<Output = Result<(), Error>> + Send + 'static {
        let mut by_hand = self.auto_unseal.by_hand.lock();
        // Repeated calls must not end a running ceremony, or they could keep custodians from opening the node.
        let (wiped, noted) = (self.shut_alone(*by_hand), self.note_sealed(true));
        *by_hand = true;
        async move {
            wiped.await;
            noted.await.map_err(|_| UnavailableReason::Stopping.into()) // the process ends when its disk fails
        }
    }

    /// From now on only custodians may open the node, also after a restart.
    async fn leave_to_people(&self) -> Result<(), Error> {
        let noted = {
            let mut by_hand = self.auto_unseal.by_hand.lock();
            *by_hand = true;
            self.note_sealed(true)
        };
        noted.await.map_err(|_| DISK_FAILED)
    }

    fn forget_sealing(&self) -> BoxFuture<'static, Result<(), DiskFailed>> {
        let mut by_hand = self.auto_unseal.by_hand.lock();
        // A seal takes the same lock. So either the node is sealed here, or the seal writes its note after this.
        if !*by_hand || !self.service.seal.is_open() {
            return Box::pin(async { Ok(()) });
        }
        *by_hand = false;
        self.note_sealed(false)
    }

    fn note_sealed(&self, sealed: bool) -> BoxFuture<'static, Result<(), DiskFailed>> {
        let mut batch = Batch::default();
        match sealed {
            true => batch.put(Space::Node, SEALED_BY_HAND, &[][..]),
            false => batch.delete(Space::Node, SEALED_BY_HAND),
        };
        self.service.env.disk.write(batch)
    }
}

const DISK_FAILED: Error = Error::Internal(InternalError("the disk failed"));

/// The content of the first slot that the HSM unlocks, read by `read_slot`.
async fn unlocked<T>(
    module: &Module,
    slots: &[KeySlot],
    lineage: &Lineage,
    inside: impl Fn(&KeySlot, &[u8]) -> Option<T>,
) -> Result<T, UnavailableReason> {
    for slot in slots {
        let (locked, context) = slot.lock(lineage);
        match answered(module.hsm.unlock(locked, context)).await {
            Ok(seed) => {
                if let Some(found) = inside(slot, seed.expose()) {
                    return Ok(found);
                }
            }
            // The slot belongs to another HSM.
            Err(HsmFailed::Foreign) => {}
            // The probe logs the reason.
            Err(_) => return Err(UnavailableReason::HsmAway),
        }
    }
    Err(UnavailableReason::NoSlot)
}

async fn answered<T>(asked: impl Future<Output = Result<T, HsmFailed>>) -> Result<T, HsmFailed> {
    within(ANSWER_WAIT, asked).await
}

/// Limits the wait for an answer. The HSM may still work on a call that timed out.
async fn within<T>(wait: Duration, asked: impl Future<Output = Result<T, HsmFailed>>) -> Result<T, HsmFailed> {
    let late = || HsmFailed::Away("it does not answer in time".into());
    runtime::timeout(wait, asked).await.unwrap_or_else(|_| Err(late()))
}

/// The error for the caller. The details are only in the node's log.
fn told(why: HsmFailed) -> Error {
    tracing::error!(%why, "the HSM refused the request");
    UnavailableReason::HsmAway.into()
}

#[cfg(test)]
mod tests;
