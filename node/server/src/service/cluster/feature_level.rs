//! Lets calls wait for a feature level that the cluster is about to reach.

use claviger_core::error::{Error, InvalidRequest};
use claviger_core::feature_level::FeatureLevel;
use claviger_env::runtime;
use claviger_ledger::Ledger;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

const FEATURE_LEVEL_WAIT: Duration = Duration::from_secs(1);

pub(crate) struct FeatureLevelWatch {
    ledger: Ledger,
    /// Notified by a call that needs a higher feature level.
    pub wanted: Arc<Notify>,
    /// True once a wait for [`FeatureLevel::BOUND_STREAMS`] has timed out.
    has_older_members: AtomicBool,
    /// True once this node has seen the cluster at [`FeatureLevel::TEAMS`].
    reached_teams_level: AtomicBool,
}

impl FeatureLevelWatch {
    pub(crate) fn new(ledger: Ledger) -> Self {
        FeatureLevelWatch {
            ledger,
            wanted: Arc::default(),
            has_older_members: false.into(),
            reached_teams_level: false.into(),
        }
    }

    /// Fails unless the cluster has reached this feature level. Waits briefly first, because a cluster that was just initialized or
    /// upgraded may be about to reach it.
    pub(crate) async fn await_level(&self, level: FeatureLevel) -> Result<(), Error> {
        let has_level = || self.ledger.view().feature_level() >= level;
        if !has_level() {
            self.wanted.notify_one();
            let mut position = self.ledger.subscribe_to_applied_position();
            let reached = position.wait_for(|_| has_level().then_some(()));
            drop(runtime::timeout(FEATURE_LEVEL_WAIT, reached).await);
        }

        if has_level() { Ok(()) } else { Err(InvalidRequest::NeedsUpgrade.into()) }
    }

    /// Waits for the feature level of context-bound streams, which a new cluster reaches almost at once. During an upgrade the wait times
    /// out, and later calls do not wait again.
    pub(crate) async fn await_bound_streams(&self) {
        if !self.has_older_members.load(Ordering::Relaxed)
            && self.await_level(FeatureLevel::BOUND_STREAMS).await.is_err()
        {
            self.has_older_members.store(true, Ordering::Relaxed);
        }
    }

    /// Returns true if audit records may have details and may name workloads. An older release refuses to start if its audit log contains
    /// such records.
    pub(crate) fn has_teams_level(&self) -> bool {
        if self.reached_teams_level.load(Ordering::Relaxed) {
            return true;
        }

        let reached = self.ledger.view().feature_level() >= FeatureLevel::TEAMS;
        self.reached_teams_level.fetch_or(reached, Ordering::Relaxed);
        reached
    }
}
