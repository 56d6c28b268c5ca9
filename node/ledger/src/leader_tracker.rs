//! Remembers which leader this node last heard from, and how far the log was committed, even after the leader is lost.

use claviger_core::name::NodeId;
use claviger_env::runtime::{self, Instant};
use parking_lot::Mutex;

pub(crate) struct LeaderTracker(Mutex<LastHeardLeader>);

#[derive(Clone, Copy)]
pub(crate) struct LastHeardLeader {
    /// The last leader that this node heard from, or `None` if it has not heard from any leader.
    pub leader: Option<NodeId>,
    /// When this node last heard from the leader, or when the node started if it has not heard from any leader.
    pub at: Instant,
    /// The highest log index that was reported as committed.
    committed: u64,
}

impl LeaderTracker {
    pub fn new() -> LeaderTracker {
        LeaderTracker(Mutex::new(LastHeardLeader { leader: None, at: runtime::now(), committed: 0 }))
    }

    /// Records that a message from `leader` has arrived, and the commit index in that message.
    pub fn record_leader_message(&self, leader: NodeId, committed: Option<u64>) {
        let mut heard = self.0.lock();
        let committed = heard.committed.max(committed.unwrap_or(0));
        *heard = LastHeardLeader { leader: Some(leader), at: runtime::now(), committed };
    }

    /// Records a committed log index that another node has heard from a leader.
    pub fn record_committed_index(&self, committed: u64) {
        let mut heard = self.0.lock();
        heard.committed = heard.committed.max(committed);
    }

    pub fn last_heard(&self) -> LastHeardLeader {
        *self.0.lock()
    }

    /// The highest log index that is known to be committed.
    pub fn committed_index(&self) -> u64 {
        self.0.lock().committed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn committed_index_is_kept_across_leader_changes() {
        let leaders = LeaderTracker::new();
        assert_eq!(leaders.last_heard().leader, None);

        leaders.record_leader_message(NodeId(1), Some(7));
        leaders.record_leader_message(NodeId(2), None);
        assert_eq!(leaders.last_heard().leader, Some(NodeId(2)));
        assert_eq!(leaders.committed_index(), 7);

        leaders.record_committed_index(5);
        leaders.record_committed_index(9);
        assert_eq!(leaders.committed_index(), 9);
    }
}
