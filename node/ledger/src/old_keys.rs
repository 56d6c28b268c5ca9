//! Removes replaced keys from this node's disk. After a change of the root key or of the shares, the newest records open only with the new
//! ones. But the log and the files of the storage engine still contain the old keyring, and key slots that the old shares open. The same holds for
//! the material of a destroyed key version.

use crate::raft::Raft;
use crate::raft::log::Log;
use crate::raft::store::SharedState;
use claviger_core::record::{RecordKey, View};
use claviger_env::disk::{Batch, Disk, DiskFailed, Space};
use claviger_env::runtime;
use claviger_env::watch;
use openraft_rt::WatchReceiver;
use std::sync::Arc;
use std::time::Duration;

/// Number of the config up to which old keys were removed, in 8 bytes.
const DONE: &[u8] = b"old-keys-removed";
/// Revision of the destruction up to which material was removed, in 8 bytes.
const DESTROYED: &[u8] = b"destroyed-keys-removed";

/// How long a leader waits for followers that lack some of the log. Otherwise a snapshot transfer to them would have to begin again.
const FOLLOWERS_WAIT: Duration = Duration::from_secs(3_600);

/// Removes old keys after each new config, and after each destruction of a key version.
pub(crate) struct OldKeys {
    pub raft: Raft,
    pub log: Log,
    pub shared_state: Arc<SharedState>,
    pub disk: Arc<dyn Disk>,
    pub quiet: Duration,
}

enum Ended {
    Raft,
    Disk(DiskFailed),
}

impl From<watch::Closed> for Ended {
    fn from(_: watch::Closed) -> Self {
        Ended::Raft
    }
}

impl From<DiskFailed> for Ended {
    fn from(failed: DiskFailed) -> Self {
        Ended::Disk(failed)
    }
}

impl OldKeys {
    /// Runs until Raft stops or the disk fails.
    pub async fn run(self) {
        if let Err(Ended::Disk(failed)) = self.keep_removed().await {
            tracing::error!(%failed, "old keys could not be removed from this disk; the node tries again at its next \
                                      start");
        }
    }

    async fn keep_removed(&self) -> Result<(), Ended> {
        let mut revision = self.shared_state.revision.subscribe();
        let mut done = (self.stored(DONE)?, self.stored(DESTROYED)?.unwrap_or(0));
        loop {
            let newest = self.newest_header();
            if newest.is_none() || (newest, self.last_destruction()) == done {
                revision.changed().await?;
                continue;
            }
            runtime::sleep(self.quiet).await;
            if self.newest_header() != newest {
                continue;
            }
            let destruction = self.last_destruction();
            self.forget_log().await?;
            // A view that was pinned before keeps the old log on the disk. The next revision may be such a view, so wait for the one after it.
            let mut next = self.shared_state.revision.subscribe();
            next.changed().await?;
            next.changed().await?;
            self.disk.compact().await?;
            let mut batch = Batch::default();
            batch.put(Space::Node, DONE, newest.unwrap_or_default().to_be_bytes().to_vec());
            if destruction > 0 {
                batch.put(Space::Node, DESTROYED, destruction.to_be_bytes().to_vec());
            }
            self.disk.write(batch).await?;
            tracing::info!("old keys were removed from this disk");
            done = (newest, destruction);
        }
    }

    fn stored(&self, name: &[u8]) -> Result<Option<u64>, DiskFailed> {
        Ok(self.disk.read(Space::Node, name)?.and_then(|bytes| Some(u64::from_be_bytes(bytes[..].try_into().ok()?))))
    }

    fn last_destruction(&self) -> u64 {
        self.shared_state.view.read().version(&RecordKey::last_destruction())
    }

    fn newest_header(&self) -> Option<u64> {
        self.shared_state.view.read().head().map(|link| link.header.number)
    }

    /// Purges everything that is applied now from the log. Followers that lack some of it get a snapshot.
    async fn forget_log(&self) -> Result<(), Ended> {
        let upto = self.shared_state.view.read().revision().index;
        let mut revision = self.shared_state.revision.subscribe();
        let since = runtime::now();
        while self.is_awaited(upto) && runtime::now() - since < FOLLOWERS_WAIT {
            revision.changed().await?;
        }
        while self.log.purged().is_none_or(|purged| purged.index < upto) {
            let covered = self.raft.metrics().borrow_watched().snapshot.is_some_and(|last| last.index >= upto);
            let asked = match covered {
                true => self.raft.trigger().purge_log(upto).await,
                false => self.raft.trigger().snapshot().await,
            };
            asked.map_err(|_| Ended::Raft)?;
            revision.changed().await?;
        }
        Ok(())
    }

    /// True if a follower lacks an entry up to `upto`.
    fn is_awaited(&self, upto: u64) -> bool {
        let replication = self.raft.metrics().borrow_watched().replication.clone();
        replication.into_iter().flatten().any(|(_, matched)| matched.is_none_or(|last| last.index < upto))
    }
}
