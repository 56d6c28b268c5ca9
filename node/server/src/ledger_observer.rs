//! Updates the node when a transaction is applied, before any waiting request continues.

use crate::node_exit::NodeExit;
use crate::unsealer::Unsealer;
use claviger_core::record::{RecordKey, Table};
use claviger_env::watch;
use claviger_ledger::{AppliedPosition, FatalError, LedgerEventObserver};
use std::sync::{Arc, OnceLock, Weak};

/// Passes ledger events to the unsealer, which is created after this observer.
pub(crate) struct LedgerObserver {
    unsealer: OnceLock<Weak<Unsealer>>,
    end: watch::Sender<Option<NodeExit>>,
}

impl LedgerObserver {
    /// Also returns a receiver that yields the reason when the node must exit.
    pub(crate) fn new() -> (Arc<Self>, watch::Receiver<Option<NodeExit>>) {
        let (end, ended) = watch::channel(None);
        (Arc::new(LedgerObserver { unsealer: OnceLock::new(), end }), ended)
    }

    /// Sets the unsealer. Transactions applied before this call can be ignored, because the node is still sealed and has no cached keys.
    pub(crate) fn set_unsealer(&self, unsealer: &Arc<Unsealer>) {
        let bound = self.unsealer.set(Arc::downgrade(unsealer));
        assert!(bound.is_ok(), "the observer's unsealer must be set only once");
    }

    fn unsealer(&self) -> Option<Arc<Unsealer>> {
        self.unsealer.get().and_then(Weak::upgrade)
    }
}

impl LedgerEventObserver for LedgerObserver {
    fn on_records_changed(&self, changed: &[RecordKey], _: &AppliedPosition) {
        let Some(unsealer) = self.unsealer() else { return };
        if let Ok(opened) = unsealer.service.seal.unsealed_keys() {
            // When the keyring changes, the whole key cache is discarded.
            if changed.contains(&RecordKey::singleton(Table::Keyring)) {
                opened.key_cache.clear();
            } else {
                opened.key_cache.evict_changed(changed);
            }
        }

        if changed.iter().any(|key| key.table == Table::ClusterConfig) {
            unsealer.seal_if_seal_epoch_advanced();
            unsealer.switch_to_newest_keyring_or_seal();
        }
    }

    fn on_snapshot_installed(&self, _: &AppliedPosition) {
        let Some(unsealer) = self.unsealer() else { return };
        if let Ok(opened) = unsealer.service.seal.unsealed_keys() {
            opened.key_cache.clear();
        }

        unsealer.service.authorizer.clear_cache();
        unsealer.seal_if_seal_epoch_advanced();
        unsealer.switch_to_newest_keyring_or_seal();
    }

    fn on_fatal_error(&self, error: &FatalError) {
        self.end.replace(Some(error.into()));
    }
}

impl Unsealer {
    /// Switches to the newest keyring. If the root key has changed, sends it to peers that were unreachable. A node without the new root
    /// key seals itself, because it could not sign transactions or decrypt new records.
    fn switch_to_newest_keyring_or_seal(self: &Arc<Self>) {
        match self.service.seal.switch_to_newest_keyring(&self.service.ledger.view()) {
            Ok(false) => {}
            Ok(true) => crate::task::spawn_detached(self.clone().send_root_to_nodes_that_missed_it()),
            Err(why) => {
                tracing::warn!(%why, "this node seals itself, because it did not receive the cluster's new root key");
                crate::task::spawn_detached(self.seal_for_missing_root());
            }
        }
    }

    /// Seals the node if a seal-all has begun a new seal epoch.
    fn seal_if_seal_epoch_advanced(&self) {
        let epoch = self.service.ledger.view().newest_config().map_or(0, |link| link.config.seal_epoch);
        if self.service.seal.was_opened_before_seal_epoch(epoch) {
            tracing::warn!(epoch, "the region was sealed: this node seals itself");
            crate::task::spawn_detached(self.end_ceremony_and_seal_on_request());
        }
    }
}
