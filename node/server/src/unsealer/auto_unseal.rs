//! Opens a node with its HSM, without custodians. This happens after the node starts, and after it has missed a root key change. A node
//! that was sealed by an operator waits for custodians instead.
//!
//! Must not contain: the code that communicates with an HSM.

use super::Unsealer;
use super::handover::ShareAge;
use crate::hsm::{GENERATION_WAIT, NodeHsm, no_answer_in_time};
use crate::service::ReadOptions;
use claviger_core::audit::OpenedBy;
use claviger_core::custody::key_slot::{HSM_LOCKED_BYTES_MAX, KeySlot, RootKeyHalf, SlotKind, UnfinishedSlot};
use claviger_core::custody::mandate::{MANDATE_MS, RecoverySource};
use claviger_core::decide;
use claviger_core::error::{Error, InternalError, InvalidRequest, UnavailableReason};
use claviger_core::name::Lineage;
use claviger_core::secret::SecretBytes;
use claviger_env::disk::{Batch, BoxFuture, Disk, DiskFailed, Space};
use claviger_env::hsm::HsmFailed;
use claviger_env::{entropy, runtime};
use claviger_ledger::LedgerView;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Mutex as AsyncMutex;

/// How often the HSM must prove that it can use its key.
const PROBE_EVERY: Duration = Duration::from_secs(2);
/// Failed probes in a row after which a node that needs its HSM seals itself.
const FAILED_PROBES_MAX: u32 = 3;
/// The disk entry that says that an operator sealed the node, so that it stays sealed after a restart.
const SEALED_BY_HAND: &[u8] = b"sealed-by-hand";

/// The state of auto-unseal: the HSM's last probes, the last reason why the node did not open, and whether only custodians may open it.
pub struct AutoUnseal {
    probe_history: Mutex<HsmProbeHistory>,
    blocked_reason: Mutex<String>,
    /// True if an operator has sealed the node since custodians last opened it. Also true if this node was about to recover without the
    /// other nodes, but they answered again. The flag is also stored on disk.
    requires_custodians: Arc<Mutex<bool>>,
    /// Only one task at a time asks the HSM about every slot, to limit its load.
    unlocking: AsyncMutex<()>,
}

#[derive(Default)]
struct HsmProbeHistory {
    last: Option<Result<(), HsmFailed>>,
    last_duration: Duration,
    failed_in_a_row: u32,
}

impl AutoUnseal {
    /// Loads the state from the disk when the node starts. If the disk cannot be read, custodians must open the node.
    pub fn load_from_manual_seal_marker(disk: &dyn Disk, requires_custodians: Arc<Mutex<bool>>) -> Self {
        let noted = disk.read(Space::Node, SEALED_BY_HAND).map_or(true, |noted| noted.is_some());
        *requires_custodians.lock() = noted;

        AutoUnseal {
            probe_history: Mutex::default(),
            blocked_reason: Mutex::default(),
            requires_custodians,
            unlocking: AsyncMutex::default(),
        }
    }

    /// The result of the last probe; none before the first one, and without an HSM.
    pub fn last_hsm_probe_succeeded(&self) -> Option<bool> {
        self.probe_history.lock().last.as_ref().map(Result::is_ok)
    }

    /// Returns true if the last probe failed in a way that waiting does not fix.
    pub(super) fn last_hsm_probe_needs_operator(&self) -> bool {
        matches!(self.probe_history.lock().last, Some(Err(HsmFailed::NeedsOperator(_))))
    }

    /// Returns true if only custodians may open the node. Survives a restart.
    pub fn requires_custodians(&self) -> bool {
        *self.requires_custodians.lock()
    }

    fn has_too_many_failed_hsm_probes(&self) -> bool {
        self.probe_history.lock().failed_in_a_row >= FAILED_PROBES_MAX
    }

    fn record_probe_result(&self, probed: Result<(), HsmFailed>, duration: Duration) {
        let mut all = self.probe_history.lock();
        match &probed {
            Ok(()) if all.last != Some(Ok(())) => tracing::info!("the HSM answers"),
            Err(why) if all.last.as_ref() != Some(&Err(why.clone())) => {
                tracing::error!(%why, "the HSM does not work");
            }
            Ok(()) | Err(_) => {}
        }

        all.failed_in_a_row = if probed.is_ok() { 0 } else { all.failed_in_a_row.saturating_add(1) };
        all.last = Some(probed);
        all.last_duration = duration;
    }

    /// Why the node does not open on its own; empty before the first attempt.
    pub fn blocked_reason(&self) -> String {
        self.blocked_reason.lock().clone()
    }

    /// Logs the message only if it has changed.
    pub fn set_blocked_reason(&self, why: String) {
        let mut current = self.blocked_reason.lock();
        if *current != why {
            tracing::warn!(why, "the node does not open by itself");
            *current = why;
        }
    }
}

/// Why the HSM does not open the node, as text for the log and the seal status.
struct AutoUnsealBlocked(String);

impl<F: Into<Error>> From<F> for AutoUnsealBlocked {
    fn from(error: F) -> Self {
        AutoUnsealBlocked(error.into().to_string())
    }
}

pub(super) const BLOCKED_BY_MANUAL_SEAL: &str = "it was sealed by hand: custodians must open it";
const BLOCKED_DURING_RECOVERY: &str = "custodians must open it: it was sealed by hand, or other nodes answered just as it was \
    about to recover without them";
const BLOCKED_BY_OLD_MANDATE: &str = "its mandate to continue alone is too old: check that the other nodes are still lost, and \
    then let custodians open it";
const BLOCKED_BY_TWO_FACTOR_SLOTS: &str = "only custodians and an HSM together open this cluster";
const BLOCKED_BY_SEAL_ALL: &str = "the cluster was sealed as a whole: custodians must open it first";

/// Probes the node's HSM until the node is dropped. Returns at once without an HSM.
pub(crate) async fn probe_hsm_loop(unsealer: Weak<Unsealer>) {
    // Keep waiting for an unanswered probe instead of sending a new one. A busy device answers late, and a new probe would only queue
    // behind the old one.
    let mut unanswered = None;

    loop {
        let Some(unsealer) = unsealer.upgrade() else { return };
        let Some(module) = &unsealer.service.config.hsm else { return };
        let findings = &unsealer.service.hsm_findings;

        let is_late = unanswered.is_some();
        let (mut probe, began) = unanswered.take().unwrap_or_else(|| (module.hsm.probe(), runtime::now()));
        let answer = module.await_probe(&mut probe).await;
        if answer.is_none() {
            unanswered = Some((probe, began));
            if findings.is_generating() && runtime::now().since(began) < GENERATION_WAIT {
                continue;
            }
        }

        // A late answer may have arrived during the last pause and be outdated, so probe again at once.
        let pause = if is_late && answer.is_some() { Duration::ZERO } else { PROBE_EVERY };
        let probed = answer.unwrap_or_else(|| Err(no_answer_in_time()));

        if probed.is_err() {
            // Forget the unlock attempts, because the HSM may come back with a different key.
            findings.attempts.lock().clear();
        }
        *findings.is_up.lock() = Some(probed.is_ok());
        unsealer.auto_unseal.record_probe_result(probed, runtime::now() - began);

        if unsealer.service.seal.is_open() && unsealer.is_required_hsm_lost() {
            tracing::error!(
                "the node seals itself until its HSM answers again, because its configuration requires the HSM"
            );
            unsealer.seal_for_lost_hsm().await;
        }

        drop(unsealer);
        runtime::sleep(pause).await;
    }
}

/// Opens the node with its HSM where that is allowed, and does the work that follows an opening, until the node is dropped.
pub(crate) async fn auto_unseal_loop(unsealer: Weak<Unsealer>) {
    let Some(mut open) = unsealer.upgrade().map(|unsealer| unsealer.service.seal.subscribe()) else { return };
    loop {
        open.borrow_and_update();
        let Some(unsealer) = unsealer.upgrade() else { return };
        unsealer.try_unseal_by_hsm_or_peers().await;
        drop(unsealer);

        // Wake up as soon as the node opens, so that the results of the opening are stored before a possible power failure.
        if let Ok(Err(_)) = runtime::timeout(PROBE_EVERY, open.changed()).await {
            return;
        }
    }
}

impl Unsealer {
    async fn try_unseal_by_hsm_or_peers(&self) {
        if self.service.seal.is_open() {
            return self.clear_seal_marker_and_arm_hsm_slots().await;
        }
        if self.service.is_witness() {
            return;
        }

        if let Some(module) = &self.service.config.hsm
            && module.hsm.has_slot_key()
            && self.auto_unseal.last_hsm_probe_succeeded() == Some(true)
            && let Err(AutoUnsealBlocked(why)) = self.open_by_hsm(module).await
        {
            self.auto_unseal.set_blocked_reason(why);
        }

        // Do not ask peers before the first HSM probe has finished, because the HSM may still open the node.
        let awaits_first_probe =
            self.service.config.hsm.is_some() && self.auto_unseal.last_hsm_probe_succeeded().is_none();
        if !self.service.seal.is_open() && self.service.config.by_peers && !awaits_first_probe {
            self.request_unseal_from_peers().await;
        }
    }

    /// Returns how long the last HSM probe took, or None if the node does not require its HSM.
    pub(super) fn required_hsm_probe_time(&self) -> Option<Duration> {
        let is_required = self.service.config.hsm.as_ref().is_some_and(|module| module.required);
        is_required.then(|| self.auto_unseal.probe_history.lock().last_duration)
    }

    /// Returns true if the node must stay sealed because its HSM does not answer.
    pub(crate) fn is_required_hsm_lost(&self) -> bool {
        self.service.config.hsm.as_ref().is_some_and(|module| module.required)
            && self.auto_unseal.has_too_many_failed_hsm_probes()
    }

    /// Once the node is open, deletes the marker that says an operator sealed it. After a seal-all, also allows HSMs to open nodes again.
    async fn clear_seal_marker_and_arm_hsm_slots(&self) {
        self.auto_unseal.blocked_reason.lock().clear();

        let done = match self.clear_manual_seal_marker().await {
            Ok(()) => self.rearm_hsm_slots_after_seal_all().await,
            Err(_) => Err(DISK_FAILED),
        };
        if let Err(why) = done {
            tracing::debug!(%why, "cannot finish the steps that follow an opening yet");
        }
    }

    async fn rearm_hsm_slots_after_seal_all(&self) -> Result<(), Error> {
        let txn = {
            let opened = self.service.seal.unsealed_keys()?;
            let view = self.service.ledger.view();

            // A seal-all may have been applied without having sealed this node yet. In that case the node was opened in the old seal
            // epoch, so it must not re-enable the HSM slots for the new epoch.
            let is_same_epoch =
                view.newest_config().is_some_and(|signed_config| signed_config.config.seal_epoch == opened.seal_epoch);
            if !is_same_epoch || !decide::has_hsm_slots_disarmed_by_seal_all(&view)? {
                return Ok(());
            }

            let mut drbg = entropy::new_drbg(&*self.service.env.entropy);
            decide::rearm_hsm_slots_after_seal_all(&opened.txn_ctx(&view, self.service.env.clock.now()), &mut drbg)?
        };

        if let Some(txn) = txn {
            self.service.try_commit_once(txn).await?;
        }
        Ok(())
    }

    /// Opens the node with a slot of its HSM, unless there is nothing to open yet, or only custodians may open it.
    async fn open_by_hsm(&self, module: &NodeHsm) -> Result<(), AutoUnsealBlocked> {
        // Read the seal count first, because a seal increments it before it wipes the keys.
        let seal_count = self.seal_history.lock().seals_since_start();
        let mandate = self.service.ledger.pending_mandate().map(|signed| signed.mandate);
        // A restored snapshot needs custodians' shares.
        let restored = mandate.as_ref().is_some_and(|mandate| !matches!(mandate.source, RecoverySource::Survivor(_)));
        let has_nothing_to_open = self.service.ledger.view().newest_config().is_none() || restored;
        if has_nothing_to_open || *self.service.stopping.borrow() {
            return Ok(());
        }

        if self.auto_unseal.requires_custodians() {
            // Keep the earlier message: it names the node that blocked the recovery.
            let has_reason = mandate.is_some() && !self.auto_unseal.blocked_reason().is_empty();
            let why = if mandate.is_some() { BLOCKED_DURING_RECOVERY } else { BLOCKED_BY_MANUAL_SEAL };
            return if has_reason { Ok(()) } else { Err(AutoUnsealBlocked(why.into())) };
        }

        // The node does not act on an old mandate without custodians, because the other nodes may be back.
        let now = self.service.env.clock.now();
        if mandate.as_ref().is_some_and(|mandate| now > mandate.expires.plus_ms(MANDATE_MS)) {
            return Err(AutoUnsealBlocked(BLOCKED_BY_OLD_MANDATE.into()));
        }

        let view = self.service.await_read_view(ReadOptions::default()).await?.ledger;
        let slots = decide::hsm_slots_allowed_to_unseal(&view, self.service.config.node)?;
        if slots.is_empty() && decide::requires_custodians_and_hsm(&decide::read_slots(&view)?) {
            return Err(AutoUnsealBlocked(BLOCKED_BY_TWO_FACTOR_SLOTS.into()));
        }
        if slots.is_empty() && decide::has_hsm_slots_disarmed_by_seal_all(&view)? {
            return Err(AutoUnsealBlocked(BLOCKED_BY_SEAL_ALL.into()));
        }

        self.check_ready_to_open().await?;
        let config = view.newest_config().ok_or(UnavailableReason::NotInitialized)?.config.clone();
        let lineage = &config.lineage;
        let commitment = &config.root_commitment;
        let root = read_first_slot_the_hsm_unlocks(self, module, &slots, lineage, |slot, seed| {
            slot.unlock_root_key_with_seed(seed, lineage, commitment)
        })
        .await?;

        let view = match mandate {
            None => view,
            // Custodians have signed a mandate for this node.
            Some(_) => {
                if let Err(why) = self.begin_generation_if_mandate_pending(&root).await {
                    // The recovery was refused, so require custodians from now on. Otherwise a later attempt could replace a running
                    // cluster while the other nodes are briefly unreachable.
                    if matches!(why, Error::InvalidRequest(_)) {
                        self.require_custodians_to_unseal().await?;
                    }
                    return Err(why.into());
                }

                let begun = self.service.ledger.view();
                if begun
                    .newest_config()
                    .is_none_or(|signed_config| signed_config.config.seal_epoch != config.seal_epoch)
                {
                    return Err(AutoUnsealBlocked(BLOCKED_BY_SEAL_ALL.into()));
                }
                begun
            }
        };

        self.open_unless_sealed_since(root, &view, seal_count, ShareAge::NEVER, OpenedBy::Hsm)?;
        tracing::info!("its HSM has opened the node");
        Ok(())
    }

    /// Returns the HSM's half of the root key if the custodians' shares alone cannot open the node. Otherwise returns None.
    ///
    /// # Errors
    /// Fails with `WithoutHsm` or `HsmAway`. Custodians must then offer their shares to another node, or try again later.
    pub(crate) async fn unlock_hsm_half_of_root_if_needed(
        &self,
        view: &LedgerView,
    ) -> Result<Option<RootKeyHalf>, Error> {
        let lineage = self.service.ledger.lineage().ok_or(UnavailableReason::NotInitialized)?;
        self.unlock_hsm_half_from_slots(decide::read_slots(view)?, lineage).await
    }

    /// Like [`Unsealer::unlock_hsm_half_of_root_if_needed`], but uses the given slots, for example the slots of a snapshot.
    pub(crate) async fn unlock_hsm_half_from_slots(
        &self,
        slots: Vec<KeySlot>,
        lineage: Lineage,
    ) -> Result<Option<RootKeyHalf>, Error> {
        let slots = decide::hsm_slots_holding_half_of_root(slots, self.service.config.node);
        if slots.is_empty() {
            return Ok(None);
        }

        let module = self.service.config.hsm.as_ref().ok_or(UnavailableReason::WithoutHsm)?;
        let half = read_first_slot_the_hsm_unlocks(self, module, &slots, &lineage, |slot, seed| {
            slot.unlock_half_with_seed(seed, &lineage)
        })
        .await;

        match half {
            Ok(half) => Ok(Some(half)),
            Err(UnavailableReason::NoSlot) => Err(UnavailableReason::WithoutHsm.into()),
            Err(why) => Err(why.into()),
        }
    }

    /// The HSM slots that this node's own HSM can unlock now.
    ///
    /// # Errors
    /// Fails with `HsmAway` if the HSM fails on any slot, because an incomplete list would be misleading.
    pub(crate) async fn slots_unlockable_by_hsm(&self) -> Result<Vec<u32>, Error> {
        let _alone = self.auto_unseal.unlocking.lock().await;
        let Some(module) = &self.service.config.hsm else { return Ok(Vec::new()) };
        let Some(lineage) = self.service.ledger.lineage() else { return Ok(Vec::new()) };

        let mut unlocked = Vec::new();
        let all = decide::read_slots(&self.service.ledger.view())?;
        for slot in all.iter().filter(|slot| matches!(slot.kind, SlotKind::Hsm { .. })) {
            let seed = self.unlock_slot(module, slot, &lineage).await.map_err(|_| UnavailableReason::HsmUnavailable)?;
            if seed.is_some() {
                unlocked.push(slot.number);
            }
        }

        Ok(unlocked)
    }

    /// Creates a slot for this node's HSM, and unlocks it once as a test.
    pub(crate) async fn build_and_test_hsm_slot(&self, module: &NodeHsm) -> Result<KeySlot, Error> {
        if !module.hsm.has_slot_key() {
            let why =
                "this node has no key for a slot: set `key` under [hsm], run `clavigerd hsm-key`, and restart the node";
            return Err(InvalidRequest::FailedPrecondition(why).into());
        }

        let (new, lineage) = {
            let opened = self.service.seal.unsealed_keys()?;
            let view = self.service.ledger.view();
            let kind = SlotKind::Hsm { node: self.service.config.node, seal_epoch: opened.seal_epoch };
            let mut drbg = entropy::new_drbg(&*self.service.env.entropy);
            (UnfinishedSlot::generate(decide::next_slot_number(&view)?, kind, &mut drbg), opened.lineage)
        };

        let seed = SecretBytes::from_vec(new.seed().expose().to_vec());
        let context = new.lock_context_bytes(&lineage);
        let locked = module.lock(seed, context.clone()).await.map_err(log_and_hide_hsm_error)?;
        if locked.len() > HSM_LOCKED_BYTES_MAX {
            return Err(InternalError("the HSM's ciphertext is too long for a slot").into());
        }

        let seed = module.unlock(locked.clone(), context).await.map_err(log_and_hide_hsm_error)?;

        // Read the keys only now, so that the root key is not held while the HSM works.
        let opened = self.service.seal.unsealed_keys()?;
        let slot =
            new.into_key_slot(locked, &opened.root, &lineage, &mut entropy::new_drbg(&*self.service.env.entropy));

        let opens =
            slot.unlock_root_key_with_seed(seed.expose(), &lineage, &opened.root.commitment(&lineage)).is_some();
        if opens { Ok(slot) } else { Err(InternalError("the HSM cannot decrypt what it has encrypted").into()) }
    }

    /// Seals the node at once on request, and notes that on disk, so that no HSM opens it after a restart. The future completes when the
    /// keys are wiped and the note is durable.
    pub(crate) fn seal_and_persist_manual_seal_marker(
        &self,
    ) -> impl Future<Output = Result<(), Error>> + Send + 'static {
        let mut by_hand = self.auto_unseal.requires_custodians.lock();
        // A repeated seal request must not end a running ceremony. Otherwise such requests could keep custodians from opening the node.
        let wiped = self.seal_this_node_only(*by_hand);
        let noted = self.write_or_delete_manual_seal_marker(true);
        *by_hand = true;

        async move {
            wiped.await;
            noted.await.map_err(|_| UnavailableReason::Stopping.into()) // the process ends when its disk fails
        }
    }

    /// From now on only custodians may open the node, also after a restart.
    async fn require_custodians_to_unseal(&self) -> Result<(), Error> {
        let noted = {
            let mut by_hand = self.auto_unseal.requires_custodians.lock();
            *by_hand = true;
            self.write_or_delete_manual_seal_marker(true)
        };
        noted.await.map_err(|_| DISK_FAILED)
    }

    fn clear_manual_seal_marker(&self) -> BoxFuture<'static, Result<(), DiskFailed>> {
        let mut by_hand = self.auto_unseal.requires_custodians.lock();
        // Sealing takes the same lock. So a concurrent seal has either sealed the node before this check, or writes its marker after this
        // function has cleared it.
        if !*by_hand || !self.service.seal.is_open() {
            return Box::pin(async { Ok(()) });
        }

        *by_hand = false;
        self.write_or_delete_manual_seal_marker(false)
    }

    fn write_or_delete_manual_seal_marker(&self, sealed: bool) -> BoxFuture<'static, Result<(), DiskFailed>> {
        let mut batch = Batch::default();
        if sealed {
            batch.put(Space::Node, SEALED_BY_HAND, &[][..]);
        } else {
            batch.delete(Space::Node, SEALED_BY_HAND);
        }
        self.service.env.disk.write(batch)
    }
}

const DISK_FAILED: Error = Error::Internal(InternalError("the disk failed"));

/// Finds the first slot that the HSM can unlock, and returns the content that `read_slot` reads from it.
async fn read_first_slot_the_hsm_unlocks<T>(
    unsealer: &Unsealer,
    module: &NodeHsm,
    slots: &[KeySlot],
    lineage: &Lineage,
    read_slot: impl Fn(&KeySlot, &[u8]) -> Option<T>,
) -> Result<T, UnavailableReason> {
    for slot in slots {
        // The error can be dropped here, because the HSM probe logs the reason.
        let seed = unsealer.unlock_slot(module, slot, lineage).await.map_err(|_| UnavailableReason::HsmUnavailable)?;
        if let Some(found) = seed.and_then(|seed| read_slot(slot, seed.expose())) {
            return Ok(found);
        }
    }
    Err(UnavailableReason::NoSlot)
}

/// Logs the HSM's error, and returns an error without details for the caller.
fn log_and_hide_hsm_error(why: HsmFailed) -> Error {
    tracing::error!(%why, "the HSM refused the request");
    UnavailableReason::HsmUnavailable.into()
}

#[cfg(test)]
mod tests;
