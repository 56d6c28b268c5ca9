//! Lets a new leader send its followers new entries at once.
//!
//! openraft finds the end of a follower's log by bisection, and sends it nothing new meanwhile. That takes two round trips for each
//! halving: more than a second for a node 80 ms away, which answers no caller until then. But most followers have what the leader had
//! applied when it was elected, and the others say what they have applied. So each of openraft's requests is replaced by one that begins
//! there. If the follower accepts that, its log matches the leader's up to there, and so also at the entries that openraft asked about.

use super::log::RaftLog;
use super::{LogId, Types};
use claviger_core::mutation;
use openraft::raft::AppendEntriesRequest;

/// Most entries in a request that openraft has not asked for: its own `max_payload_entries`.
const ENTRIES_MAX: u64 = 300;

/// The part of the leader's log that one follower is expected to have.
pub(super) struct CommonPrefix {
    log: RaftLog,
    last: LogId,
}

impl CommonPrefix {
    /// Call this while the node leads: then its log contains everything that it has applied.
    pub fn from_last_applied(log: &RaftLog) -> Option<CommonPrefix> {
        Some(CommonPrefix { log: log.clone(), last: log.last_applied()? })
    }

    /// An earlier prefix, for a follower that lacks this one and has applied the log up to `applied`. `None` if the leader's log does
    /// not contain that entry.
    pub fn shorten_to(self, applied: LogId) -> Option<CommonPrefix> {
        (applied < self.last && self.log.contains_entry(&applied)).then_some(CommonPrefix { last: applied, ..self })
    }

    /// A request that begins after the prefix, and whose success implies that of `request`. `None` if `request` begins no earlier.
    pub fn request_after_prefix(&self, request: &AppendEntriesRequest<Types>) -> Option<AppendEntriesRequest<Types>> {
        let next = self.last.index + 1;
        if request.prev_log_id >= Some(self.last) {
            return None;
        }
        let mut entries: Vec<_> = request.entries.iter().filter(|entry| entry.log_id.index >= next).cloned().collect();
        if entries.is_empty() {
            entries = self.log.read_entries_up_to_byte_limit(next, next + ENTRIES_MAX).ok()?;
        } else if mutation!(PrefixWithoutEntries) {
            entries.clear();
        }
        // A node stores its vote for another leader before it takes that leader's entries.
        let is_own_log = self.log.durable_vote().is_some_and(|vote| vote.leader_id == request.vote.leader_id);
        let is_purged = entries.first().is_some_and(|first| first.log_id.index != next);
        let (vote, leader_commit) = (request.vote, request.leader_commit);
        (is_own_log && !is_purged).then_some(AppendEntriesRequest {
            vote,
            prev_log_id: Some(self.last),
            entries,
            leader_commit,
        })
    }

    /// The prefix after the follower has accepted the log up to `last`.
    pub fn extend_to(self, last: LogId) -> CommonPrefix {
        CommonPrefix { last, ..self }
    }
}
