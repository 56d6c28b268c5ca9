//! Updates the node when a transaction is applied, before any waiting request continues.

use crate::node::Ended;
use crate::unsealer::Unsealer;
use claviger_core::record::{RecordKey, Table};
use claviger_env::watch;
use claviger_ledger::{Fatal, Observer, Revision};
use std::sync::{Arc, OnceLock, Weak};

/// Observes the ledger for an unsealer that is created later.
pub(crate) struct Watcher {
    unsealer: OnceLock<Weak<Unsealer>>,
    end: watch::Sender<Option<Ended>>,
}

impl Watcher {
    /// Also returns the receiver for the reason why the node ends.
    pub(crate) fn new() -> (Arc<Self>, watch::Receiver<Option<Ended>>) {
        let (end, ended) = watch::channel(None);
        (Arc::new(Watcher { unsealer: OnceLock::new(), end }), ended)
    }

    /// Sets the unsealer. Earlier transactions need no update, because the node is sealed and has no cached keys.
    pub(crate) fn bind(&self, unsealer: &Arc<Unsealer>) {
        let bound = self.unsealer.set(Arc::downgrade(unsealer));
        assert!(bound.is_ok(), "a watcher serves one node");
    }

    fn unsealer(&self) -> Option<Arc<Unsealer>> {
        self.unsealer.get().and_then(Weak::upgrade)
    }
}

impl Observer for Watcher {
    fn applied(&self, changed: &[RecordKey], _: &Revision) {
        let Some(unsealer) = self.unsealer() else { return };
        if let Ok(opened) = unsealer.service.seal.opened() {
            // A new keyring comes with a new cache.
            match changed.contains(&RecordKey::only(Table::Keyring)) {
                true => opened.key_cache.forget_all(),
                false => opened.key_cache.forget(changed),
            }
        }
        if changed.iter().any(|key| key.table == Table::ClusterConfig) {
            unsealer.follow_seal_epoch();
            unsealer.follow_keyring();
        }
    }

    fn replaced(&self, _: &Revision) {
        let Some(unsealer) = self.unsealer() else { return };
        if let Ok(opened) = unsealer.service.seal.opened() {
            opened.key_cache.forget_all();
        }
        unsealer.service.authorizer.forget_all();
        unsealer.follow_seal_epoch();
        unsealer.follow_keyring();
    }

    fn fatal(&self, why: &Fatal) {
        self.end.replace(Some(why.into()));
    }
}

impl Unsealer {
    /// Switches to the newest keyring. If the root key has changed, gives it to peers that were away. A node without that root key seals
    /// itself, because it could not sign transactions or open new records.
    fn follow_keyring(self: &Arc<Self>) {
        match self.service.seal.renew(&self.service.ledger.view()) {
            Ok(false) => {}
            Ok(true) => crate::node::task(self.clone().pass_on()),
            Err(why) => {
                tracing::warn!(%why, "the cluster has a new root key, which this node did not receive: it seals \
                                      itself");
                crate::node::task(self.shut_unwanted());
            }
        }
    }

    /// Seals the node if a seal-all has begun a new seal epoch.
    fn follow_seal_epoch(&self) {
        let epoch = self.service.ledger.view().head().map_or(0, |link| link.header.seal_epoch);
        if self.service.seal.older_than(epoch) {
            tracing::warn!(epoch, "the region was sealed: this node seals itself");
            crate::node::task(self.shut());
        }
    }
}
