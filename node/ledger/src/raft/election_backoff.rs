//! Gives a slow election the time that it needs, although openraft's timeouts are fixed.
//!
//! The candidate and its voters store their votes one after another, and answer nothing meanwhile. On slow disks this takes longer
//! than the election timeout, so each election would be cut short by the next election. Therefore a node pauses after storing a
//! vote: it neither asks for pre-votes nor grants them. The pause grows with the time that the vote took to store, and with each
//! failed election. The pause ends when the new leader has committed an entry, so the loss of a working leader is always noticed
//! after the configured timeout. A node that has refused the candidate does not pause. So if the candidate cannot win, a majority is
//! free to elect another candidate.

use super::{LeaderId, LogId, Vote};
use crate::timers::{ELECTION_PAUSE_MAX, FAILED_ELECTION_PAUSE, SUCCESSOR_ELECTION_WAIT};
use claviger_core::mutation;
use claviger_env::runtime::{self, Instant};
use std::time::Duration;

/// After a vote, a node pauses for this multiple of the time that it took to store the vote. The factor is this high because this node
/// may have needed only one sync, while another node may need four: it makes two syncs to vote, and each may wait for an earlier sync.
const PAUSE_PER_STORE_TIME: u32 = 5;

#[derive(Default)]
pub(crate) struct ElectionBackoff {
    /// The term of the last vote that this node has stored since it started.
    term: u64,
    /// The newest term that is known to have a committed entry.
    committed_term: u64,
    /// The number of consecutive terms before `term` that had no committed entry.
    failures: u32,
    pause_end: Option<Instant>,
    /// The candidate in the last stored vote, or `None` if that candidate has won. This node did not necessarily vote for the candidate,
    /// because a node also stores a vote that it has only seen in a reply.
    candidate: Option<LeaderId>,
    /// The newest candidate that this node has refused.
    refused: Option<LeaderId>,
    /// After this node has transferred leadership, it does not campaign until this time.
    transfer_end: Option<Instant>,
}

impl ElectionBackoff {
    pub fn record_vote(&mut self, vote: Vote, store_time: Duration) {
        let term = vote.leader_id.term;
        if term > self.term {
            self.failures = if self.has_succeeded() { 0 } else { self.failures.saturating_add(1) };
            self.term = term;
        }

        let for_failures = FAILED_ELECTION_PAUSE * (2_u32.saturating_pow(self.failures) / 2);
        let pause = for_failures.max(store_time * PAUSE_PER_STORE_TIME).min(ELECTION_PAUSE_MAX);
        self.pause_end = Some(runtime::now() + pause);
        self.candidate = (!vote.committed).then_some(vote.leader_id);
        self.transfer_end = None;
    }

    pub fn record_refusal(&mut self, candidate: LeaderId) {
        self.refused = self.refused.max(Some(candidate));
    }

    pub fn record_commit(&mut self, entry: LogId) {
        self.committed_term = self.committed_term.max(entry.leader_id.term);
    }

    /// Records a leadership transfer, so that this node does not campaign for a while. Otherwise openraft would campaign again after
    /// one election timeout, while the successor is still storing its vote.
    pub fn record_transfer(&mut self) {
        self.transfer_end = Some(runtime::now() + SUCCESSOR_ELECTION_WAIT);
    }

    /// True while the election in which this node last voted may still succeed, and must not be disturbed.
    pub fn is_pausing(&self) -> bool {
        !self.remaining_pause().is_zero() && !mutation!(NoElectionBackoff)
    }

    pub fn may_campaign(&self) -> bool {
        !self.is_pausing() && self.transfer_end.is_none_or(|end| end.remaining().is_zero())
    }

    fn remaining_pause(&self) -> Duration {
        let has_refused = self.candidate.is_some() && self.candidate == self.refused;
        self.pause_end.filter(|_| !self.has_succeeded() && !has_refused).map_or(Duration::ZERO, Instant::remaining)
    }

    fn has_succeeded(&self) -> bool {
        self.committed_term >= self.term
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::run_with_paused_time;

    #[test]
    fn pause_doubles_with_each_failed_election_and_ends_with_a_commit() {
        run_with_paused_time(async {
            let mut backoff = ElectionBackoff::default();

            let mut pauses = Vec::new();
            for term in 2..=99 {
                backoff.record_vote(Vote::new(term, 1), Duration::from_millis(1));
                pauses.push(backoff.remaining_pause().as_millis());
            }
            assert_eq!(pauses[..4], [5, 150, 300, 600]);
            assert_eq!(pauses.last(), Some(&8_000));

            backoff.record_commit(LogId::new(LeaderId { term: 99, node_id: 1 }, 7));
            assert!(backoff.may_campaign());

            backoff.record_vote(Vote::new(100, 1), Duration::from_millis(1));
            assert_eq!(backoff.remaining_pause().as_millis(), 5);
        });
    }
}
