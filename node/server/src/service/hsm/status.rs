//! Whether this node could open itself with its HSM. The status, the list of slots and a metric all report this one value.

use crate::service::Service;
use claviger_core::custody::key_slot::{KeySlot, SlotKind};
use claviger_core::decide;
use claviger_env::runtime::{self, Instant};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long a member's notice that its HSM is generating a key stays valid. The member repeats the notice every one or two seconds.
const GENERATION_NOTICE_LASTS: Duration = Duration::from_secs(5);

/// What the unsealer has learned about the HSM.
#[derive(Default)]
pub(crate) struct HsmFindings {
    /// The result of the last probe; none before the first one.
    pub is_up: Mutex<Option<bool>>,
    /// The last unlock attempt for each slot. The map is keyed by the locked seed, because a later slot can reuse a slot number.
    pub attempts: Mutex<BTreeMap<Vec<u8>, UnlockAttempt>>,
    /// True if only custodians may open the node.
    pub requires_custodians: Arc<Mutex<bool>>,
    /// Until this time, this node assumes that a member's HSM is generating a key.
    pub generates_until: Mutex<Option<Instant>>,
}

impl HsmFindings {
    pub(crate) fn note_generation(&self) {
        *self.generates_until.lock() = Some(runtime::now() + GENERATION_NOTICE_LASTS);
    }

    pub(crate) fn is_generating(&self) -> bool {
        self.generates_until.lock().is_some_and(|until| !until.remaining().is_zero())
    }
}

/// What a node reports about opening itself with its HSM.
pub(crate) struct AutoUnsealStatus {
    /// None if the node has neither an HSM nor a slot, or if its slots have not been tried yet.
    pub state: Option<AutoUnsealState>,
    /// The slots that the HSM was seen to unlock.
    pub unlocked_slots: Vec<u32>,
}

#[derive(Clone, Copy)]
pub(crate) struct UnlockAttempt {
    pub has_unlocked: bool,
    /// When the attempt was made, in boottime.
    pub at: Duration,
}

/// Whether a node could open itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoUnsealState {
    Ready,
    /// The HSM's key fits a slot that also needs the custodians' shares.
    WithCustodians,
    /// An operator has sealed the node or the cluster, or the sealed node also needs custodians' shares.
    NeedsCustodians,
    HsmAway,
    /// The HSM's key fits no slot, and the node has no slot of its own.
    NoSlot,
    /// The node has slots, but the HSM's key fits none of them.
    WrongKey,
    /// The node has slots, but its configuration names no HSM, or no key in the HSM.
    NoHsm,
}

impl AutoUnsealState {
    /// Returns the name of the state, as listed in `seal.proto`.
    pub fn as_str(self) -> &'static str {
        match self {
            AutoUnsealState::Ready => "ready",
            AutoUnsealState::WithCustodians => "with_custodians",
            AutoUnsealState::NeedsCustodians => "needs_custodians",
            AutoUnsealState::HsmAway => "hsm_away",
            AutoUnsealState::NoSlot => "no_slot",
            AutoUnsealState::WrongKey => "wrong_key",
            AutoUnsealState::NoHsm => "no_hsm",
        }
    }

    /// Returns true if the HSM would do its part in opening the node at the next start.
    pub fn is_working(self) -> bool {
        matches!(self, AutoUnsealState::Ready | AutoUnsealState::WithCustodians)
    }
}

impl Service {
    /// Returns the slots of all HSMs, each with its locked seed. This node's slots come first.
    pub(crate) fn hsm_slots_with_locked_seeds(&self) -> Vec<(KeySlot, Vec<u8>)> {
        let Some(lineage) = self.ledger.lineage() else { return Vec::new() };

        let mut slots = decide::read_slots(&self.ledger.view()).unwrap_or_default();
        slots.retain(|slot| matches!(slot.kind, SlotKind::Hsm { .. }));
        slots.sort_by_key(|slot| !self.is_own_hsm_slot(slot));

        let with_seed = |slot: KeySlot| {
            let (locked, _) = slot.locked_seed_and_context(&lineage);
            (slot, locked)
        };
        slots.into_iter().map(with_seed).collect()
    }

    pub(crate) fn is_own_hsm_slot(&self, slot: &KeySlot) -> bool {
        matches!(slot.kind, SlotKind::Hsm { node, .. } if node == self.config.node)
    }

    /// Returns the status from the results of earlier checks, without waiting for the HSM.
    pub(crate) fn auto_unseal_status(&self) -> AutoUnsealStatus {
        let slots = self.hsm_slots_with_locked_seeds();
        let view = self.ledger.view();

        let results: Vec<Option<bool>> = {
            let attempts = self.hsm_findings.attempts.lock();
            slots.iter().map(|(_, locked)| attempts.get(locked).map(|attempt| attempt.has_unlocked)).collect()
        };
        let fitting = slots.iter().zip(&results).filter(|(_, result)| **result == Some(true));
        let unlocked: Vec<u32> = fitting.map(|((slot, _), _)| slot.number).collect();

        let has_own_slot = slots.iter().any(|(slot, _)| self.is_own_hsm_slot(slot));
        let needs_shares = slots.iter().any(|(slot, _)| slot.holds_half);
        let is_left_to_custodians = || {
            let by_hand = *self.hsm_findings.requires_custodians.lock();
            by_hand || needs_shares || decide::has_hsm_slots_disarmed_by_seal_all(&view).unwrap_or(true)
        };

        let is_up = *self.hsm_findings.is_up.lock();
        let state = match is_up {
            _ if self.config.hsm.as_ref().is_none_or(|node_hsm| !node_hsm.hsm.has_slot_key()) => {
                has_own_slot.then_some(AutoUnsealState::NoHsm)
            }
            None => None,
            Some(false) => Some(AutoUnsealState::HsmAway),
            Some(true) if view.newest_config().is_none() => None,
            Some(true) if !self.seal.is_open() && is_left_to_custodians() => Some(AutoUnsealState::NeedsCustodians),
            Some(true) if !unlocked.is_empty() && needs_shares => Some(AutoUnsealState::WithCustodians),
            Some(true) if !unlocked.is_empty() => Some(AutoUnsealState::Ready),
            Some(true) if results.contains(&None) => None,
            Some(true) if has_own_slot => Some(AutoUnsealState::WrongKey),
            // The cluster uses its HSM only for signing keys.
            Some(true) if slots.is_empty() && self.hsm_inventory.has_hsm_keys() => None,
            Some(true) => Some(AutoUnsealState::NoSlot),
        };

        AutoUnsealStatus { state, unlocked_slots: unlocked }
    }
}
