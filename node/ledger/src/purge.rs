//! Purges the beginning of the log: what a snapshot covers and no follower needs, unless the follower is far behind. openraft removes the
//! entries, after it has finished sending them. How much is kept is decided here, because openraft counts entries and not bytes, and would
//! wait without end for a follower that is away.

use crate::raft::Raft;
use crate::raft::log::Log;
use crate::raft::log_size::{Bound, LogSize};
use crate::raft::snapshot_receiver::SnapshotReceiver;
use crate::raft::store::SharedState;
use crate::types::Timings;
use openraft_rt::WatchReceiver;
use std::sync::Arc;

pub(crate) struct Purger {
    pub raft: Raft,
    pub log: Log,
    pub shared_state: Arc<SharedState>,
    pub snapshot_receiver: SnapshotReceiver,
    pub bounds: Bounds,
}

struct Stopped;

/// What another node needs of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Need {
    /// The first index that it needs.
    index: u64,
    /// Bytes that were already sent to bring the node this far. A log of up to that size is kept for it. Otherwise the log could be purged past
    /// the end of a snapshot again and again, even if the snapshot is sent faster than the log grows.
    spent: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bounds {
    /// Kept at the end of the log, whether a node needs it or not.
    pub usual: Bound,
    /// Kept at most for a follower that needs it.
    pub most: Bound,
    /// Number of entries beyond `usual` at which a purge begins, so that it removes many at once.
    pub slack_entries: u64,
}

impl Bounds {
    pub fn of(timings: &Timings) -> Bounds {
        let usual = Bound { entries: timings.log_entries_kept, bytes: timings.log_bytes_kept };
        let most = Bound {
            entries: timings.log_entries_max.max(usual.entries),
            bytes: timings.log_bytes_max.max(usual.bytes),
        };
        Bounds { usual, most, slack_entries: timings.snapshot_entries }
    }

    /// True if the log is long enough for a purge.
    fn exceeded(&self, size: Bound) -> bool {
        let entries = self.usual.entries.saturating_add(self.slack_entries);
        size.entries > entries || size.bytes > self.usual.bytes.saturating_add(self.usual.bytes / 4)
    }

    /// The first index to keep. The log that a node needs is kept only while it fits `most`, or is no longer than what was already sent to the
    /// node.
    fn first_kept(&self, log_size: &LogSize, needs: &[Need]) -> u64 {
        let (usual, most) = (log_size.fits(self.usual), log_size.fits(self.most));
        let worth = |need: &Need| log_size.fits(Bound { entries: u64::MAX, bytes: need.spent });
        let near = needs.iter().filter(|need| need.index >= most.min(worth(need)));
        near.map(|need| need.index).min().unwrap_or(usual).min(usual)
    }
}

impl Purger {
    /// Checks the size of the log after every applied batch.
    pub async fn run(self) {
        let mut revision = self.shared_state.revision.subscribe();
        let mut asked = 0;
        while revision.changed().await.is_ok() {
            self.snapshot_receiver.tidy().await;
            // Only the leader sends snapshots. One that is not needed keeps old versions of the data on the disk.
            if !self.raft.is_leader() {
                *self.shared_state.sending.lock() = None;
            }
            let Some(first) = self.first_kept() else { continue };
            if first > asked && first > 0 {
                let Ok(done) = self.purge(first - 1).await else { return };
                asked = if done { first } else { asked };
            }
        }
    }

    /// Collects the needs of other nodes between two reads of the log size, so that no lock is held while another one
    /// is taken.
    fn first_kept(&self) -> Option<u64> {
        if !self.log.log_size(|log_size| self.bounds.exceeded(log_size.size())) {
            return None;
        }
        let needs = self.needs();
        Some(self.log.log_size(|log_size| self.bounds.first_kept(log_size, &needs)))
    }

    /// Purges the log up to `upto` and returns true, if a snapshot covers it. Otherwise has one taken, which costs nothing: the purge follows
    /// after a later batch. Fails if Raft has stopped.
    async fn purge(&self, upto: u64) -> Result<bool, Stopped> {
        let covered = self.raft.metrics().borrow_watched().snapshot.is_some_and(|last| last.index >= upto);
        let asked = match covered {
            true => self.raft.trigger().purge_log(upto).await,
            false => self.raft.trigger().snapshot().await,
        };
        asked.map(|()| covered).map_err(|_| Stopped)
    }

    /// What other nodes need of the log: the followers, and a node that is receiving a snapshot.
    fn needs(&self) -> Vec<Need> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let matched = metrics.replication.into_iter().flatten().map(|(_, id)| id.map_or(0, |id| id.index + 1));
        let sending = self.shared_state.sending.lock().clone().and_then(|snapshot_sender| {
            Some(Need { index: snapshot_sender.last()?.index + 1, spent: snapshot_sender.cut_bytes() })
        });
        matched.map(|index| Need { index, spent: 0 }).chain(sending).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: Bounds = Bounds {
        usual: Bound { entries: 10, bytes: 1_000 },
        most: Bound { entries: 50, bytes: 5_000 },
        slack_entries: 5,
    };

    fn log(entries: u64, bytes: usize) -> LogSize {
        let mut log_size = LogSize::begin(0);
        (0..entries).for_each(|index| log_size.push(index, bytes));
        log_size
    }

    #[test]
    fn nothing_is_done_before_there_is_enough_of_it() {
        let exceeded = |entries, bytes| BOUNDS.exceeded(log(entries, bytes).size());
        assert_eq!([exceeded(15, 1), exceeded(16, 1), exceeded(5, 250), exceeded(5, 251)], [false, true, false, true]);
    }

    fn needs(indexes: &[u64]) -> Vec<Need> {
        indexes.iter().map(|index| Need { index: *index, spent: 0 }).collect()
    }

    #[test]
    fn what_follows_a_picture_is_kept_as_long_as_it_is_shorter_than_what_was_sent_of_it() {
        let log_size = log(100, 10);
        let kept = |spent| BOUNDS.first_kept(&log_size, &[Need { index: 20, spent }]);
        assert_eq!([kept(0), kept(799), kept(800), kept(10_000)], [90, 90, 20, 20]);
    }

    #[test]
    fn a_follower_that_is_near_keeps_what_it_needs_and_one_that_is_away_does_not() {
        let log_size = log(100, 10);
        assert_eq!(BOUNDS.first_kept(&log_size, &needs(&[])), 90);
        assert_eq!(BOUNDS.first_kept(&log_size, &needs(&[99, 100])), 90, "up-to-date followers need no extra entries");
        assert_eq!(BOUNDS.first_kept(&log_size, &needs(&[99, 60])), 60);
        assert_eq!(BOUNDS.first_kept(&log_size, &needs(&[50, 60])), 50);
        assert_eq!(
            BOUNDS.first_kept(&log_size, &needs(&[49, 0])),
            90,
            "they need a snapshot, and nothing else helps them"
        );
        assert_eq!(BOUNDS.first_kept(&log_size, &needs(&[49, 60])), 60);
    }

    #[test]
    fn bytes_count_as_entries_do() {
        let log_size = log(100, 200);
        assert_eq!(BOUNDS.first_kept(&log_size, &needs(&[])), 95);
        assert_eq!(BOUNDS.first_kept(&log_size, &needs(&[75])), 75);
        assert_eq!(BOUNDS.first_kept(&log_size, &needs(&[74])), 95, "more than 5,000 bytes");
    }
}
