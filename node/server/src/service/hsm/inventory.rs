//! Finds the key versions that this node's HSM lacks. The status, a metric and a health check all report this one count.

use super::signing::await_hsm;
use crate::service::Service;
use claviger_core::algorithm::Algorithm;
use claviger_core::crypto::hsm_key::{HsmKey, HsmKeyType};
use claviger_core::decide::{self, TxnContext};
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::name::KeyName;
use claviger_env::hsm::{HsmKeyFailed, HsmKeyFuture};
use claviger_env::runtime::{self, Instant};
use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

const TICK: Duration = Duration::from_secs(1);
const SCAN_EVERY: Duration = Duration::from_secs(3_600);
/// How soon a node notices that an operator has copied a missing key into its HSM.
const RECHECK_EVERY: Duration = Duration::from_secs(5);
/// If a new key fails its test on this node, the next scan waits this long, so that the key's transaction can be applied first.
const COMMIT_WAIT: Duration = Duration::from_secs(3);
const FIND_WAIT: Duration = Duration::from_secs(10);
/// Number of keys that one step reads. Reading this many keys takes about as long as serving one call.
const KEYS_PER_STEP: usize = 128;
const STEP_PAUSE: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(crate) struct HsmInventory {
    state: Mutex<InventoryState>,
    /// Locked until the HSM has answered a lookup.
    lookup: Arc<tokio::sync::Mutex<()>>,
}

/// This state is cleared when the node is sealed, because it holds key names.
#[derive(Default)]
struct InventoryState {
    /// None means that the next scan is due now.
    next_scan: Option<Instant>,
    next_recheck: Option<Instant>,
    unchecked: BTreeSet<KeyName>,
    /// The numbers of each key's missing versions.
    missing: BTreeMap<KeyName, BTreeSet<u32>>,
    /// The HSM objects that have failed to sign. An object leaves this set only after it signs successfully; finding it in the HSM is not
    /// enough.
    suspect_ids: BTreeSet<Vec<u8>>,
    has_hsm_keys: bool,
    /// The last result of the HSM's probe that this check has seen.
    was_hsm_up: Option<bool>,
    /// False if a full scan is needed, because keys may have been added or lost without this node noticing.
    has_scanned: bool,
    /// True once every key has been checked since the node opened, or since the HSM last went down or came back.
    is_complete: bool,
}

impl HsmInventory {
    pub(super) fn check_soon(&self, name: &KeyName) {
        self.state.lock().unchecked.insert(name.clone());
    }

    /// Returns true if this node has seen a key in the HSM since it opened.
    pub(super) fn has_hsm_keys(&self) -> bool {
        self.state.lock().has_hsm_keys
    }

    pub(super) fn note_hsm_key(&self) {
        self.state.lock().has_hsm_keys = true;
    }

    pub(super) fn suspect(&self, id: &[u8]) {
        self.state.lock().suspect_ids.insert(id.to_vec());
    }

    /// Schedules a scan. Call this when a new key may be about to be committed, and this node does not know the key's name.
    pub(super) fn scan_soon(&self) {
        self.state.lock().next_scan = Some(runtime::now() + COMMIT_WAIT);
    }
}

/// Checks the keys in the HSM until the node is dropped. On a node without an HSM, every version counts as missing.
pub(crate) async fn check_hsm_keys_loop(service: Weak<Service>) {
    loop {
        runtime::sleep(TICK).await;
        let Some(service) = service.upgrade() else { return };
        if !service.seal.is_open() {
            *service.hsm_inventory.state.lock() = InventoryState::default();
        } else if service.check_can_answer().is_err() {
            // A node that cannot answer calls may miss the test of a new key, so it must scan all keys again later.
            service.hsm_inventory.state.lock().has_scanned = false;
        } else if let Err(why) = service.update_hsm_inventory().await {
            tracing::debug!(%why, "cannot check the keys in the HSM yet");
        }
    }
}

impl Service {
    /// Returns None while the node is sealed, and until it has checked every key.
    pub(crate) fn count_missing_hsm_versions(&self) -> Option<u32> {
        let state = self.hsm_inventory.state.lock();
        let count = state.missing.values().map(|versions| versions.len() as u32).sum();
        let is_known = state.is_complete || count > 0;
        (is_known && self.seal.is_open()).then_some(count)
    }

    /// As [`Service::check_health`], but also checks the HSM, for callers that use keys in the HSM. The general health check ignores the
    /// HSM. Otherwise the outage of a shared HSM would take every node out of service for all keys.
    pub fn check_hsm_health(&self) -> Result<(), UnavailableReason> {
        self.check_health()?;

        let is_up = *self.hsm_findings.is_up.lock() == Some(true);
        let signs = is_up && self.hsm_signer().is_some_and(|signer| !signer.is_stuck());
        if signs && self.count_missing_hsm_versions() == Some(0) {
            Ok(())
        } else {
            Err(UnavailableReason::HsmCannotSign)
        }
    }

    async fn update_hsm_inventory(&self) -> Result<(), Error> {
        let inventory = &self.hsm_inventory.state;
        let is_due = |at: Option<Instant>| at.is_none_or(|at| at.remaining().is_zero());

        let is_hsm_up = *self.hsm_findings.is_up.lock();
        let planned = {
            let mut state = inventory.lock();
            // The HSM went down or came back. Its token may have been erased meanwhile, or restored from an older backup.
            if std::mem::replace(&mut state.was_hsm_up, is_hsm_up) != is_hsm_up {
                state.has_scanned = false;
                state.is_complete = false;
            }
            state.next_scan
        };

        if is_due(planned) || !inventory.lock().has_scanned {
            let names = self.list_hsm_keys(STEP_PAUSE).await?;
            let mut state = inventory.lock();
            state.has_hsm_keys |= !names.is_empty();
            state.unchecked.extend(names);
            state.next_recheck = None;
            state.has_scanned = true;
            // `scan_soon` may have asked for another scan.
            if is_due(planned) && state.next_scan == planned {
                state.next_scan = Some(runtime::now() + SCAN_EVERY.min(self.config.period_min));
            }
        }

        let names: BTreeSet<KeyName> = {
            let mut state = inventory.lock();
            if !is_due(state.next_recheck) {
                return Ok(());
            }
            state.next_recheck = Some(runtime::now() + RECHECK_EVERY);
            state.unchecked.iter().chain(state.missing.keys()).cloned().collect()
        };

        // If the lookup of one key fails, still check the other keys.
        let mut result = Ok(());
        for name in names {
            result = self.check_hsm_key(name).await.and(result);
        }
        inventory.lock().is_complete = result.is_ok();
        result
    }

    /// Checks an HSM object. Makes a test signature only if the object has failed before or looks wrong, because test signatures appear
    /// in the HSM's own log but not in our audit log.
    async fn check_hsm_object(&self, algorithm: Algorithm, key: &HsmKey) -> Result<(), HsmKeyFailed> {
        let signer = self.hsm_signer().ok_or(HsmKeyFailed::Missing)?;
        let key_type =
            HsmKeyType::for_algorithm(algorithm).map_err(|why| HsmKeyFailed::Unsupported(why.to_string()))?;
        self.look_up(|| signer.find(key_type, key.id.clone(), key.export)).await?;

        let public_key = self.look_up(|| signer.read_public_key(key_type, key.id.clone(), key.export)).await;
        if key_type == HsmKeyType::Hmac {
            return if public_key? == key.public_key { Ok(()) } else { Err(HsmKeyFailed::WrongCheckValue) };
        }

        let is_other_key = public_key.is_ok_and(|found| found != key.public_key);
        if is_other_key || self.hsm_inventory.state.lock().suspect_ids.contains(&key.id) {
            self.test_hsm_object(algorithm, key).await?;
            self.hsm_inventory.state.lock().suspect_ids.remove(&key.id);
        }
        Ok(())
    }

    /// Refuses while an earlier lookup still hangs. Otherwise each retry would block another signing thread.
    async fn look_up<T: Send + 'static>(&self, start: impl FnOnce() -> HsmKeyFuture<T>) -> Result<T, HsmKeyFailed> {
        let hangs = || HsmKeyFailed::Unavailable("an earlier lookup still hangs".into());
        let turn = self.hsm_inventory.lookup.clone().try_lock_owned().map_err(|_| hangs())?;

        let lookup = start();
        let task = runtime::spawn(async move {
            let _turn = turn;
            lookup.await
        });

        await_hsm(FIND_WAIT, Box::pin(async move { task.await.unwrap_or_else(|_| Err(hangs())) })).await
    }

    async fn check_hsm_key(&self, name: KeyName) -> Result<(), Error> {
        let known = self.hsm_inventory.state.lock().missing.get(&name).cloned().unwrap_or_default();
        let mut missing = BTreeSet::new();

        for (version, algorithm, key) in self.read_hsm_versions(&name)? {
            let found = self.check_hsm_object(algorithm, &key).await;
            let id = HEXLOWER.encode(&key.id);
            match found {
                Ok(()) if known.contains(&version) => {
                    tracing::info!(id, version, "the HSM holds this key version again")
                }
                Ok(()) => {}
                Err(why @ HsmKeyFailed::Unavailable(_)) => {
                    // If the HSM's probe is failing, the probe has already logged the problem.
                    if *self.hsm_findings.is_up.lock() == Some(true) {
                        self.hsm_signing.log_failure(&key.id, &why);
                    }
                    return Err(UnavailableReason::HsmUnavailable.into());
                }
                Err(why) => {
                    if !known.contains(&version) {
                        tracing::error!(id, version, %why, "this node cannot use a key version in the HSM");
                    }
                    // When an object with this ID appears again, a test signature must prove that it is the right object.
                    self.hsm_inventory.suspect(&key.id);
                    missing.insert(version);
                }
            }
        }

        let mut state = self.hsm_inventory.state.lock();
        state.unchecked.remove(&name);
        state.missing.remove(&name);
        if !missing.is_empty() {
            state.missing.insert(name, missing);
        }
        Ok(())
    }

    /// Reads the keys of all tenants, with a pause between two steps.
    pub(super) async fn list_hsm_keys(&self, pause: Duration) -> Result<Vec<KeyName>, Error> {
        let mut names = Vec::new();
        let mut after = None;
        loop {
            let keys = self
                .inspect_local_records(|txn_ctx| Ok(decide::scan_keys_of_all_tenants(txn_ctx, after, KEYS_PER_STEP)))?;
            after = keys.last().map(|(record_key, _)| *record_key).filter(|_| keys.len() == KEYS_PER_STEP);
            names.extend(
                keys.into_iter().filter_map(|(_, key)| key.ok().filter(|key| key.is_in_hsm()).map(|key| key.name)),
            );

            match after {
                None => return Ok(names),
                Some(_) if pause.is_zero() => runtime::yield_now().await,
                Some(_) => runtime::sleep(pause).await,
            }
        }
    }

    /// Returns the key's versions that are not destroyed. Skips unreadable records, which have their own metric.
    pub(super) fn read_hsm_versions(&self, name: &KeyName) -> Result<Vec<(u32, Algorithm, HsmKey)>, Error> {
        self.inspect_local_records(|txn_ctx| {
            let Ok(Some((key, _))) = decide::read_key(txn_ctx, name) else { return Ok(Vec::new()) };
            let numbers =
                key.versions.iter().filter(|version| !version.state.is_destroyed()).map(|version| version.number);
            Ok(numbers
                .filter_map(|number| Some((number, key.algorithm, decide::read_hsm_key(txn_ctx, &key, number).ok()?)))
                .collect())
        })
    }

    pub(crate) fn inspect_local_records<T>(
        &self,
        read: impl FnOnce(&TxnContext<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        read(&self.seal.unsealed_keys()?.txn_ctx(&self.ledger.view(), self.env.clock.now()))
    }
}
