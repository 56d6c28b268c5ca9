//! Tests whether an open node's HSM can unlock the slots, so that operators learn before the next start whether the node would open
//! itself.

use super::Unsealer;
use crate::hsm::NodeHsm;
use crate::service::UnlockAttempt;
use claviger_core::custody::key_slot::KeySlot;
use claviger_core::name::Lineage;
use claviger_core::secret::SecretBytes;
use claviger_env::hsm::HsmFailed;
use claviger_env::runtime;
use std::sync::Weak;
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_secs(2);
/// A slot that was unlocked is tested again after this time, because a device's key can be replaced without any probe failing.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// The retry interval for other nodes' slots. The HSM can unlock those only if the nodes share a key.
const RETRY_FOREIGN_AFTER: Duration = Duration::from_secs(300);

/// Runs until the node is dropped. Returns at once without an HSM.
pub(crate) async fn check_slots_loop(unsealer: Weak<Unsealer>) {
    loop {
        let Some(unsealer) = unsealer.upgrade() else { return };
        let Some(module) = &unsealer.service.config.hsm else { return };
        unsealer.try_slots_that_are_due(module).await;
        drop(unsealer);
        runtime::sleep(CHECK_EVERY).await;
    }
}

impl Unsealer {
    async fn try_slots_that_are_due(&self, module: &NodeHsm) {
        let Some(lineage) = self.service.ledger.lineage() else { return };
        let slots = self.service.hsm_slots_with_locked_seeds();
        let attempts = &self.service.hsm_findings.attempts;
        attempts.lock().retain(|tried, _| slots.iter().any(|(_, locked)| locked == tried));

        for (slot, locked) in &slots {
            let (last, has_fitting_slot) = {
                let attempts = attempts.lock();
                (attempts.get(locked).copied(), attempts.values().any(|attempt| attempt.has_unlocked))
            };
            let is_own = self.service.is_own_hsm_slot(slot);
            let age = last.map_or(Duration::MAX, |last| self.service.boottime().saturating_sub(last.at));
            let is_by_program = locked.starts_with(NodeHsm::LOCKED_BY_PROGRAM);

            let is_due = match last.map(|last| last.has_unlocked) {
                // The probe of an external program fails when the program's key changes. If the new key fits another slot, unlocking that
                // slot clears the failure.
                _ if self.auto_unseal.last_hsm_probe_needs_operator() => is_by_program && is_own,
                _ if self.auto_unseal.last_hsm_probe_succeeded() != Some(true) => false,
                None => is_own || !has_fitting_slot,
                // Do not retest the slot of an external program. Each run of the program may be billed, and its probe already detects a
                // changed key.
                Some(true) => age >= RETRY_AFTER && !is_by_program,
                Some(false) => !has_fitting_slot && age >= if is_own { RETRY_AFTER } else { RETRY_FOREIGN_AFTER },
            };

            // Test slots only while the node is open. The test unlocks the slot's seed, which reveals the root key.
            if is_due && self.service.seal.is_open() && self.unlock_slot(module, slot, &lineage).await.is_err() {
                return;
            }
        }
    }

    /// Returns the slot's seed, or None if the slot was locked with another key. Records the result for the status.
    pub(super) async fn unlock_slot(
        &self,
        module: &NodeHsm,
        slot: &KeySlot,
        lineage: &Lineage,
    ) -> Result<Option<SecretBytes>, HsmFailed> {
        let (locked, context) = slot.locked_seed_and_context(lineage);
        let seed = match module.unlock(locked.clone(), context).await {
            Ok(seed) => Some(seed).filter(|seed| slot.is_unlocked_by(seed.expose())),
            Err(HsmFailed::CannotDecrypt) => None,
            Err(failed) => return Err(failed),
        };
        self.record_unlock_attempt(locked, seed.is_some());
        Ok(seed)
    }

    pub(super) fn record_unlock_attempt(&self, locked_seed: Vec<u8>, has_unlocked: bool) {
        let attempt = UnlockAttempt { has_unlocked, at: self.service.boottime() };
        self.service.hsm_findings.attempts.lock().insert(locked_seed, attempt);
    }
}
