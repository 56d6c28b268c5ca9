//! Removes replaced keys from this node's disk. After the root key or the shares have changed, only the new key or shares can unlock the
//! newest records. But the log and the storage engine's files still contain the old keyring, the key slots that the old shares can
//! unlock, and the material of destroyed key versions.

use crate::raft::Raft;
use crate::raft::log::RaftLog;
use crate::raft::shared_state::SharedState;
use crate::timers::{
    BACKGROUND_INTERVAL, COMPACTION_RETRY_PAUSE_MAX, LAGGING_FOLLOWERS_WAIT, OLD_KEYS_WARNING_INTERVAL,
};
use crate::write_behind::WriteBehindDisk;
use claviger_core::mutation;
use claviger_core::record::{RecordKey, RecordView};
use claviger_env::disk::{Batch, CompactionFailed, Disk, DiskFailed, DiskReader, Space};
use claviger_env::runtime::{self, Instant};
use claviger_env::watch;
use openraft_rt::WatchReceiver;
use std::sync::Arc;
use std::time::Duration;

/// The value at this key (8 bytes) is the number of the newest config for which old keys have been removed.
const REMOVED_UP_TO_CONFIG_KEY: &[u8] = b"old-keys-removed";
/// The value at this key (8 bytes) is the revision of the newest key destruction for which the key material has been removed.
const REMOVED_UP_TO_DESTRUCTION_KEY: &[u8] = b"destroyed-keys-removed";

/// Members start to compact their disks one after another. The interval between two members is `quiet_period` divided by this number.
const TURNS_PER_QUIET_PERIOD: u32 = 4;

/// Removes old keys after each new config, and after each destruction of a key version.
pub(crate) struct OldKeyRemover {
    pub raft: Raft,
    pub log: RaftLog,
    pub shared_state: Arc<SharedState>,
    pub disk: Arc<WriteBehindDisk>,
    pub quiet_period: Duration,
}

enum RemovalStopped {
    Raft,
    Disk(DiskFailed),
}

impl From<watch::Closed> for RemovalStopped {
    fn from(_: watch::Closed) -> Self {
        RemovalStopped::Raft
    }
}

impl From<DiskFailed> for RemovalStopped {
    fn from(failed: DiskFailed) -> Self {
        RemovalStopped::Disk(failed)
    }
}

impl OldKeyRemover {
    /// Runs until Raft stops or the disk fails.
    pub async fn run(self) {
        if let Err(RemovalStopped::Disk(failed)) = self.remove_old_keys_forever().await {
            tracing::error!(%failed, "old keys could not be removed from this disk; the node tries again at its next \
                                      start");
        }
    }

    async fn remove_old_keys_forever(&self) -> Result<(), RemovalStopped> {
        let mut position = self.shared_state.applied_position.subscribe();
        let mut done_config = self.read_stored_number(REMOVED_UP_TO_CONFIG_KEY)?;
        let mut done_destruction = self.read_stored_number(REMOVED_UP_TO_DESTRUCTION_KEY)?.unwrap_or(0);

        loop {
            let newest = self.newest_config_number();
            if newest.is_none() || (newest, self.last_destruction_revision()) == (done_config, done_destruction) {
                position.changed().await?;
                continue;
            }

            runtime::sleep(self.quiet_period).await;
            if self.newest_config_number() != newest {
                continue;
            }

            let destruction = self.last_destruction_revision();
            self.purge_applied_log().await?;
            // The purge may still be in the disk's queue. Delete log entry 0 again, and wait for that write. The disk writes in
            // order, so the purge is complete when this write completes.
            let mut batch = Batch::default();
            batch.delete(Space::Log, 0_u64.to_be_bytes().to_vec());
            self.disk.write(batch).await?;

            self.wait_until_pinned_views_are_released().await?;
            self.wait_for_own_turn().await;
            self.compact_until_it_succeeds().await;

            let mut batch = Batch::default();
            batch.put(Space::Node, REMOVED_UP_TO_CONFIG_KEY, newest.unwrap_or_default().to_be_bytes().to_vec());
            if destruction > 0 {
                batch.put(Space::Node, REMOVED_UP_TO_DESTRUCTION_KEY, destruction.to_be_bytes().to_vec());
            }
            self.disk.write(batch).await?;

            self.shared_state.counters.set_old_keys_removal_blocked(false);
            tracing::info!("old keys were removed from this disk");
            done_config = newest;
            done_destruction = destruction;
        }
    }

    /// Waits until all views that were pinned before the purge are released. Such a view keeps the old log on the disk, even after a
    /// compaction.
    async fn wait_until_pinned_views_are_released(&self) -> Result<(), RemovalStopped> {
        let mut position = self.shared_state.applied_position.subscribe();
        let views = self.disk.take_pinned_views();
        // The node itself holds a view, which it releases when it applies the next entry. Wait for that entry.
        position.changed().await?;

        let mut next_warning = runtime::now() + OLD_KEYS_WARNING_INTERVAL;
        while !views.are_released() {
            // Drop the cached outgoing snapshot, because it pins a view. A running transfer continues, but if it is interrupted, it
            // restarts with a new snapshot.
            *self.shared_state.outgoing_snapshot.lock() = None;
            self.warn_if_due(&mut next_warning, "a snapshot that contains the old keys is still being sent or saved");
            runtime::sleep(BACKGROUND_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits for this node's turn to compact. All nodes reach this step at the same time. If they compacted together, every voter would
    /// slow down at once, and nodes that share a disk would compete for the same free space.
    async fn wait_for_own_turn(&self) {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let turn = metrics.membership_config.membership().nodes().filter(|(node, _)| **node < metrics.id).count();
        runtime::sleep(self.quiet_period / TURNS_PER_QUIET_PERIOD * turn as u32).await;
    }

    async fn compact_until_it_succeeds(&self) {
        let mut next_warning = runtime::now();
        let mut retry_pause = self.quiet_period;
        while let Err(failed) = self.disk.compact().await {
            if mutation!(CompactionFailureIgnored) {
                return;
            }

            self.warn_if_due(&mut next_warning, &failed.to_string());
            match failed {
                CompactionFailed::NoRoom { .. } => runtime::sleep(BACKGROUND_INTERVAL).await,
                CompactionFailed::OldFilesRemain(_) | CompactionFailed::Disk(_) => {
                    runtime::sleep(retry_pause).await;
                    retry_pause = (retry_pause * 2).min(COMPACTION_RETRY_PAUSE_MAX);
                }
            }
        }
    }

    fn warn_if_due(&self, next_warning: &mut Instant, why: &str) {
        if runtime::now() >= *next_warning {
            *next_warning = runtime::now() + OLD_KEYS_WARNING_INTERVAL;
            self.shared_state.counters.set_old_keys_removal_blocked(true);
            tracing::warn!("old keys are still on this disk, and the node will try again to remove them: {why}");
        }
    }

    fn read_stored_number(&self, name: &[u8]) -> Result<Option<u64>, DiskFailed> {
        Ok(self.disk.read(Space::Node, name)?.and_then(|bytes| Some(u64::from_be_bytes(bytes[..].try_into().ok()?))))
    }

    fn last_destruction_revision(&self) -> u64 {
        self.shared_state.view.read().version(&RecordKey::last_destruction_marker())
    }

    fn newest_config_number(&self) -> Option<u64> {
        self.shared_state.view.read().newest_config().map(|signed_config| signed_config.config.number)
    }

    /// Purges all applied entries from the log. Followers that lack some of these entries get a snapshot.
    async fn purge_applied_log(&self) -> Result<(), RemovalStopped> {
        let upto = self.shared_state.view.read().applied_position().index;
        let mut position = self.shared_state.applied_position.subscribe();
        let since = runtime::now();
        while self.has_follower_behind(upto) && runtime::now() - since < LAGGING_FOLLOWERS_WAIT {
            position.changed().await?;
        }

        while self.log.last_purged().is_none_or(|purged| purged.index < upto) {
            let covered = self.raft.metrics().borrow_watched().snapshot.is_some_and(|last| last.index >= upto);
            let result =
                if covered { self.raft.trigger().purge_log(upto).await } else { self.raft.trigger().snapshot().await };
            result.map_err(|_| RemovalStopped::Raft)?;
            position.changed().await?;
        }
        Ok(())
    }

    /// Returns true if any follower has not yet stored the log up to `upto`.
    fn has_follower_behind(&self, upto: u64) -> bool {
        let replication = self.raft.metrics().borrow_watched().replication.clone();
        replication.into_iter().flatten().any(|(_, matched)| matched.is_none_or(|last| last.index < upto))
    }
}
