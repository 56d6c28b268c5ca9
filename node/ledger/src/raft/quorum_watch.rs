//! Stops a leader from sending appends for a while if no majority answers it. Otherwise the followers that still hear this leader would
//! never vote for another node.
//!
//! openraft's `quorum_loss_probe_interval` has the same purpose, but it stops the appends as soon as the lease ends. With that setting, a
//! leader would lose leadership if it were busy for 150 ms, or if its voters needed that long to store their votes.

use super::log::RaftLog;
use super::{Raft, Vote, quorum_answer_age};
use claviger_env::runtime;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The leader stops sending after this many consecutive checks have found its lease expired. A pause of the process counts as only one
/// check, however long the pause was.
const MISSED_CHECKS_MAX: u32 = 4;
const CHECKS_PER_LEASE: u32 = 4;
/// How long the leader stops sending, in leases. A follower waits up to two leases before it asks for votes, and may need several
/// attempts.
const QUIET_LEASES: u32 = 5;

/// Holds the leader's vote while the leader must be quiet. The node must not send appends under that vote.
#[derive(Clone, Default)]
pub(crate) struct QuorumWatch(Arc<Mutex<Option<Vote>>>);

impl QuorumWatch {
    pub fn is_quiet(&self, leader: &Vote) -> bool {
        self.0.lock().as_ref() == Some(leader)
    }

    pub async fn run_forever(self, raft: Raft, log: RaftLog) {
        let lease = Duration::from_millis(raft.config().election_timeout_max);
        let lacks_quorum = || {
            raft.is_leader()
                && raft.voter_ids().any(|voter| voter != *raft.node_id())
                && !log.election_backoff().is_pausing()
                && quorum_answer_age(&raft).is_none_or(|age| age > lease)
        };

        let mut missed = 0_u32;
        loop {
            runtime::sleep(lease / CHECKS_PER_LEASE).await;
            missed = if lacks_quorum() { missed.wrapping_add(1) } else { 0 };

            // Quiet periods alternate with periods in which the leader sends, so that voters that have come back can answer.
            let period = missed.checked_sub(MISSED_CHECKS_MAX).map(|checks| checks / (QUIET_LEASES * CHECKS_PER_LEASE));
            let is_quiet = period.is_some_and(|period| period.is_multiple_of(2));
            *self.0.lock() = log.durable_vote().filter(|_| is_quiet);
        }
    }
}
