//! Purges old log entries that a snapshot covers and that no follower needs. Entries are not kept for a follower that is far behind.
//! If openraft is still sending purged entries, it finishes sending before it removes them. This module decides how much to keep, because
//! openraft's own policy counts entries instead of bytes, and would wait forever for a follower that is away.

use crate::raft::Raft;
use crate::raft::log::RaftLog;
use crate::raft::log_size::{LogExtent, LogSize};
use crate::raft::shared_state::SharedState;
use crate::raft::snapshot_receiver::SnapshotReceiver;
use crate::types::LedgerTimings;
use openraft_rt::WatchReceiver;
use std::sync::Arc;

pub(crate) struct Purger {
    pub raft: Raft,
    pub log: RaftLog,
    pub shared_state: Arc<SharedState>,
    pub snapshot_receiver: SnapshotReceiver,
    pub bounds: PurgeBounds,
}

struct RaftStopped;

/// The part of the log that another node still needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LogNeed {
    /// The first log index that the node needs.
    index: u64,
    /// Bytes of the snapshot that were already sent to bring the node up to `index`. The leader keeps up to this many bytes of log for
    /// the node. Otherwise the entries that follow a snapshot could be purged during every transfer, even if the transfer is faster
    /// than the log's growth.
    sent_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PurgeBounds {
    /// The amount of recent log that is always kept, even if no node needs it.
    pub usual: LogExtent,
    /// The maximum amount of log that is kept for a follower that still needs the entries.
    pub most: LogExtent,
    /// A purge begins when the log exceeds `usual` by this many entries, so that each purge removes many entries.
    pub slack_entries: u64,
}

impl PurgeBounds {
    pub fn from_timings(timings: &LedgerTimings) -> PurgeBounds {
        let usual = LogExtent { entries: timings.log_entries_kept, bytes: timings.log_bytes_kept };
        let most = LogExtent {
            entries: timings.log_entries_max.max(usual.entries),
            bytes: timings.log_bytes_max.max(usual.bytes),
        };
        PurgeBounds { usual, most, slack_entries: timings.snapshot_entries }
    }

    /// True if the log is long enough for a purge.
    fn is_exceeded_by(&self, size: LogExtent) -> bool {
        let entries = self.usual.entries.saturating_add(self.slack_entries);
        size.entries > entries || size.bytes > self.usual.bytes.saturating_add(self.usual.bytes / 4)
    }

    /// Returns the first index to keep. The entries that a node needs are kept only if they fit within `most`, or if they are no
    /// larger than the data already sent to that node.
    fn first_index_to_keep(&self, log_size: &LogSize, needs: &[LogNeed]) -> u64 {
        let usual = log_size.first_index_that_fits(self.usual);
        let most = log_size.first_index_that_fits(self.most);

        let worth =
            |need: &LogNeed| log_size.first_index_that_fits(LogExtent { entries: u64::MAX, bytes: need.sent_bytes });
        let near = needs.iter().filter(|need| need.index >= most.min(worth(need)));
        near.map(|need| need.index).min().unwrap_or(usual).min(usual)
    }
}

impl Purger {
    /// Checks the size of the log after every applied batch.
    pub async fn purge_log_forever(self) {
        let mut position = self.shared_state.applied_position.subscribe();
        let mut purged_below = 0;

        while position.changed().await.is_ok() {
            self.snapshot_receiver.delete_staged_snapshot_if_outdated().await;
            // Only the leader sends snapshots. An unneeded snapshot keeps old versions of the data on the disk.
            if !self.raft.is_leader() {
                *self.shared_state.outgoing_snapshot.lock() = None;
            }

            let Some(first) = self.first_index_to_keep_if_purge_due() else { continue };
            if first > purged_below {
                match self.purge_or_trigger_snapshot(first - 1).await {
                    Ok(true) => purged_below = first,
                    Ok(false) => {}
                    Err(RaftStopped) => return,
                }
            }
        }
    }

    /// Returns the first index to keep, or `None` if no purge is due. The log size is read twice, so that its lock is not held while
    /// `peer_log_needs` takes other locks.
    fn first_index_to_keep_if_purge_due(&self) -> Option<u64> {
        if !self.log.with_log_size(|log_size| self.bounds.is_exceeded_by(log_size.size())) {
            return None;
        }

        let needs = self.peer_log_needs();
        Some(self.log.with_log_size(|log_size| self.bounds.first_index_to_keep(log_size, &needs)))
    }

    /// If a snapshot covers `upto`, purges the log up to that index and returns true. Otherwise triggers a snapshot, which is cheap,
    /// and leaves the purge until a later batch is applied. Fails if Raft has stopped.
    async fn purge_or_trigger_snapshot(&self, upto: u64) -> Result<bool, RaftStopped> {
        let covered = self.raft.metrics().borrow_watched().snapshot.is_some_and(|last| last.index >= upto);
        let result =
            if covered { self.raft.trigger().purge_log(upto).await } else { self.raft.trigger().snapshot().await };
        result.map(|()| covered).map_err(|_| RaftStopped)
    }

    /// Returns the parts of the log that other nodes still need. This covers the followers, and any node that is receiving a snapshot.
    fn peer_log_needs(&self) -> Vec<LogNeed> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let matched = metrics.replication.into_iter().flatten().map(|(_, id)| id.map_or(0, |id| id.index + 1));
        let sending = self.shared_state.outgoing_snapshot.lock().clone().and_then(|snapshot_sender| {
            Some(LogNeed {
                index: snapshot_sender.last_log_id()?.index + 1,
                sent_bytes: snapshot_sender.bytes_chunked(),
            })
        });

        matched.map(|index| LogNeed { index, sent_bytes: 0 }).chain(sending).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: PurgeBounds = PurgeBounds {
        usual: LogExtent { entries: 10, bytes: 1_000 },
        most: LogExtent { entries: 50, bytes: 5_000 },
        slack_entries: 5,
    };

    fn log_size_with(entries: u64, bytes: usize) -> LogSize {
        let mut log_size = LogSize::starting_at(0);
        (0..entries).for_each(|index| log_size.push(index, bytes));
        log_size
    }

    #[test]
    fn purge_starts_only_beyond_the_slack() {
        let exceeded = |entries, bytes| BOUNDS.is_exceeded_by(log_size_with(entries, bytes).size());
        assert_eq!([exceeded(15, 1), exceeded(16, 1), exceeded(5, 250), exceeded(5, 251)], [false, true, false, true]);
    }

    fn needs_from_indexes(indexes: &[u64]) -> Vec<LogNeed> {
        indexes.iter().map(|index| LogNeed { index: *index, sent_bytes: 0 }).collect()
    }

    #[test]
    fn log_after_snapshot_is_kept_while_no_larger_than_the_bytes_sent() {
        let log_size = log_size_with(100, 10);
        let kept = |sent_bytes| BOUNDS.first_index_to_keep(&log_size, &[LogNeed { index: 20, sent_bytes }]);
        assert_eq!([kept(0), kept(799), kept(800), kept(10_000)], [90, 90, 20, 20]);
    }

    #[test]
    fn log_is_kept_for_a_near_follower_but_not_for_one_far_behind() {
        let log_size = log_size_with(100, 10);
        assert_eq!(BOUNDS.first_index_to_keep(&log_size, &needs_from_indexes(&[])), 90);
        assert_eq!(
            BOUNDS.first_index_to_keep(&log_size, &needs_from_indexes(&[99, 100])),
            90,
            "up-to-date followers need no extra entries"
        );
        assert_eq!(BOUNDS.first_index_to_keep(&log_size, &needs_from_indexes(&[99, 60])), 60);
        assert_eq!(BOUNDS.first_index_to_keep(&log_size, &needs_from_indexes(&[50, 60])), 50);
        assert_eq!(
            BOUNDS.first_index_to_keep(&log_size, &needs_from_indexes(&[49, 0])),
            90,
            "they need a snapshot, and nothing else helps them"
        );
        assert_eq!(BOUNDS.first_index_to_keep(&log_size, &needs_from_indexes(&[49, 60])), 60);
    }

    #[test]
    fn byte_bounds_apply_like_entry_bounds() {
        let log_size = log_size_with(100, 200);
        assert_eq!(BOUNDS.first_index_to_keep(&log_size, &needs_from_indexes(&[])), 95);
        assert_eq!(BOUNDS.first_index_to_keep(&log_size, &needs_from_indexes(&[75])), 75);
        assert_eq!(BOUNDS.first_index_to_keep(&log_size, &needs_from_indexes(&[74])), 95, "more than 5,000 bytes");
    }
}
