//! Removes replaced keys from this node's disk. After a change of the root key or of the shares, the newest records open only with the new
//! ones. But the log and the files of the storage engine still contain the old keyring, and key slots that the old shares open. The same holds for
//! the material of a destroyed key version.

use crate::raft::Raft;
use crate::raft::log::RaftLog;
use crate::raft::store::SharedState;
use claviger_core::record::{RecordKey, RecordView};
use claviger_env::disk::{Batch, Disk, DiskFailed, Space};
use claviger_env::runtime;
use claviger_env::watch;
use openraft_rt::WatchReceiver;
use std::sync::Arc;
use std::time::Duration;

/// Number of the config up to which old keys were removed, in 8 bytes.
const REMOVED_UP_TO_CONFIG_KEY: &[u8] = b"old-keys-removed";
/// Revision of the destruction up to which material was removed, in 8 bytes.
const REMOVED_UP_TO_DESTRUCTION_KEY: &[u8] = b"destroyed-keys-removed";

/// How long a leader waits for followers that lack some of the log. Otherwise a snapshot transfer to them would have to begin again.
const FOLLOWERS_WAIT: Duration = Duration::from_secs(3_600);

/// Removes old keys after each new config, and after each destruction of a key version.
pub(crate) struct OldKeyRemover {
    pub raft: Raft,
    pub log: RaftLog,
    pub shared_state: Arc<SharedState>,
    pub disk: Arc<dyn Disk>,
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
        let mut done = (
            self.read_stored_number(REMOVED_UP_TO_CONFIG_KEY)?,
            self.read_stored_number(REMOVED_UP_TO_DESTRUCTION_KEY)?.unwrap_or(0),
        );
        loop {
            let newest = self.newest_config_number();
            if newest.is_none() || (newest, self.last_destruction_revision()) == done {
                position.changed().await?;
                continue;
            }
            runtime::sleep(self.quiet_period).await;
            if self.newest_config_number() != newest {
                continue;
            }
            let destruction = self.last_destruction_revision();
            self.purge_applied_log().await?;
            // The purge may only be queued. The disk keeps the order, so it is done when this repetition of a part of it is.
            let mut batch = Batch::default();
            batch.delete(Space::Log, 0_u64.to_be_bytes().to_vec());
            self.disk.write(batch).await?;
            // A view that was pinned before keeps the old log on the disk. The next revision may be such a view, so wait for the one after it.
            let mut next = self.shared_state.applied_position.subscribe();
            next.changed().await?;
            next.changed().await?;
            self.disk.compact().await?;
            let mut batch = Batch::default();
            batch.put(Space::Node, REMOVED_UP_TO_CONFIG_KEY, newest.unwrap_or_default().to_be_bytes().to_vec());
            if destruction > 0 {
                batch.put(Space::Node, REMOVED_UP_TO_DESTRUCTION_KEY, destruction.to_be_bytes().to_vec());
            }
            self.disk.write(batch).await?;
            tracing::info!("old keys were removed from this disk");
            done = (newest, destruction);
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

    /// Purges everything that is applied now from the log. Followers that lack some of it get a snapshot.
    async fn purge_applied_log(&self) -> Result<(), RemovalStopped> {
        let upto = self.shared_state.view.read().applied_position().index;
        let mut position = self.shared_state.applied_position.subscribe();
        let since = runtime::now();
        while self.has_follower_behind(upto) && runtime::now() - since < FOLLOWERS_WAIT {
            position.changed().await?;
        }
        while self.log.last_purged().is_none_or(|purged| purged.index < upto) {
            let covered = self.raft.metrics().borrow_watched().snapshot.is_some_and(|last| last.index >= upto);
            let result = match covered {
                true => self.raft.trigger().purge_log(upto).await,
                false => self.raft.trigger().snapshot().await,
            };
            result.map_err(|_| RemovalStopped::Raft)?;
            position.changed().await?;
        }
        Ok(())
    }

    /// True if a follower lacks an entry up to `upto`.
    fn has_follower_behind(&self, upto: u64) -> bool {
        let replication = self.raft.metrics().borrow_watched().replication.clone();
        replication.into_iter().flatten().any(|(_, matched)| matched.is_none_or(|last| last.index < upto))
    }
}
