//! The state of one logical call: which node to ask next, for how long, and when to give up.

use crate::config::Endpoint;
use crate::error::{AttemptFailure, Error, Tried, Why};
use crate::random::random_bytes;
use claviger_proto::v1::RetryPolicy;
use std::time::Duration;
use tokio::time::Instant;

/// The first pause between two rounds through all nodes, in milliseconds. Later pauses grow up to `PAUSE_MS_MAX`.
const PAUSE_MS: u64 = 20;
const PAUSE_MS_MAX: u64 = 250;
/// The minimum time that one node gets to answer while there are other nodes to ask, in milliseconds. It is capped at half of the call's
/// total time.
const ATTEMPT_MS_MIN: u64 = 1_000;
/// The call fails once nodes have reported a missing quorum for this many milliseconds. A short time is enough, because a node waits for
/// an election before it reports a missing quorum.
const NO_QUORUM_MS: u64 = 2_500;
/// An error lists up to this many of the most recent attempts.
const TRIED_MAX: usize = 16;

/// The next step.
pub(crate) enum RetryStep {
    /// Ask the node with this index.
    TryNode(usize),
    /// Wait until an attempt ends, or until this time.
    Wait(Option<Instant>),
    /// No node can answer.
    GiveUp(Error),
}

pub(crate) struct RetryState {
    node_order: Vec<usize>,
    step: usize,
    /// Nodes whose attempts have not ended yet.
    in_flight: Vec<usize>,
    /// The end of the pause before this round.
    paused_until: Option<Instant>,
    deadline: Instant,
    total_timeout: Duration,
    retry_policy: RetryPolicy,
    pause_ms: u64,
    /// True if a node that was asked in this round may be able to answer soon, so that another round is worthwhile.
    is_worth_retrying: bool,
    /// The most informative cause so far, with its message.
    best_cause: Option<(Why, String)>,
    /// When a node first reported a missing quorum.
    no_quorum_since: Option<Instant>,
    /// The error from a node that never reached the revision that the client requires. The call returns this error unless another node
    /// gives a more informative answer.
    fallback_error: Option<Error>,
    tried: Vec<Tried>,
}

impl RetryState {
    pub(crate) fn new(node_order: Vec<usize>, total_timeout: Duration, retry_policy: RetryPolicy) -> Self {
        let deadline = Instant::now() + total_timeout;
        RetryState {
            node_order,
            step: 0,
            in_flight: Vec::new(),
            paused_until: None,
            deadline,
            total_timeout,
            retry_policy,
            pause_ms: PAUSE_MS,
            is_worth_retrying: false,
            best_cause: None,
            no_quorum_since: None,
            fallback_error: None,
            tried: Vec::new(),
        }
    }

    /// Returns the next step. If no node answered in a round, the client pauses before the next round. The call fails instead if every
    /// node was sealed, not initialized or unreachable, because waiting would not help. The call never fails while an attempt is in
    /// flight.
    pub(crate) fn next_step(&mut self) -> RetryStep {
        let now = Instant::now();
        let is_useless =
            self.peek_next_node().is_none() && (!self.is_worth_retrying || self.has_lacked_quorum_too_long());
        if is_useless || self.deadline <= now {
            return if self.in_flight.is_empty() { self.give_up() } else { RetryStep::Wait(None) };
        }

        if self.peek_next_node().is_none() {
            self.paused_until = Some(self.deadline.min(now + self.next_backoff()));
            self.step = 0;
            self.is_worth_retrying = false;
        }
        if self.paused_until.is_some_and(|until| now < until) {
            return RetryStep::Wait(self.paused_until);
        }

        while let Some(&index) = self.node_order.get(self.step) {
            self.step += 1;
            if !self.in_flight.contains(&index) {
                self.in_flight.push(index);
                return RetryStep::TryNode(index);
            }
        }
        RetryStep::Wait(None)
    }

    /// The next node of this round that has no attempt in flight.
    pub(crate) fn peek_next_node(&self) -> Option<usize> {
        self.node_order[self.step..].iter().copied().find(|index| !self.in_flight.contains(index))
    }

    /// True if nodes have reported a missing quorum for some seconds.
    fn has_lacked_quorum_too_long(&self) -> bool {
        self.no_quorum_since.is_some_and(|since| since.elapsed() >= Duration::from_millis(NO_QUORUM_MS))
    }

    /// Records the outcome of an attempt. Returns the error if it is final.
    pub(crate) fn record_failure_or_give_up(
        &mut self,
        index: usize,
        endpoint: &Endpoint,
        attempt: AttemptFailure,
    ) -> Result<(), Error> {
        self.in_flight.retain(|other| *other != index);
        let (why, message, sent, broken) = match attempt {
            AttemptFailure::Final(error) => return Err(error),
            AttemptFailure::Fallback(error) => {
                self.fallback_error = Some(error);
                return Ok(());
            }
            AttemptFailure::Retryable { why, message, sent, broken } => (why, message, sent, broken),
        };

        self.record_attempt_and_best_cause(endpoint, why, &message);
        if why == Why::NoQuorum {
            self.no_quorum_since.get_or_insert_with(Instant::now);
        }
        self.is_worth_retrying |=
            broken || matches!(why, Why::NoQuorum | Why::Overloaded | Why::Deadline | Why::Unknown | Why::Other);

        // A node has not executed the call if it is sealed, belongs to no cluster, or is being removed.
        let done_nothing = !broken && matches!(why, Why::Sealed | Why::NotFounded | Why::Leaving);
        if sent && !done_nothing && self.retry_policy == RetryPolicy::OnlyIfUnsent {
            let why = if broken { Why::Unknown } else { why };
            return Err(Error::Unavailable { why, message, tried: std::mem::take(&mut self.tried) });
        }
        Ok(())
    }

    /// Returns the time limit for one attempt, so that the client still has time to ask other nodes if this node hangs.
    pub(crate) fn attempt_timeout(&self, has_other_addresses: bool) -> Duration {
        let left = self.deadline.saturating_duration_since(Instant::now());
        let has_others = self.node_order.len() > 1 || (has_other_addresses && self.retry_policy == RetryPolicy::Always);
        if self.retry_policy == RetryPolicy::OnlyIfUnsent || !has_others {
            return left;
        }

        let least = Duration::from_millis(ATTEMPT_MS_MIN).min(self.total_timeout / 2);
        left.min(least.max(self.total_timeout / 3))
    }

    /// Returns a random time between 50 % and 100 % of the current pause, so that clients that failed together do not retry together.
    fn next_backoff(&mut self) -> Duration {
        let half = Duration::from_millis(self.pause_ms) / 2;
        self.pause_ms = (self.pause_ms * 2).min(PAUSE_MS_MAX);
        half + half * u32::from(random_bytes::<1>()[0]) / u32::from(u8::MAX)
    }

    fn record_attempt_and_best_cause(&mut self, endpoint: &Endpoint, why: Why, message: &str) {
        if self.tried.len() == TRIED_MAX {
            self.tried.remove(0);
        }
        self.tried.push(Tried { endpoint: endpoint.clone(), outcome: message.to_owned() });

        // If the only known node is being removed, that is the most informative cause.
        let is_conclusive = why == Why::Leaving && self.node_order.len() == 1;
        let says_as_much =
            self.best_cause.as_ref().is_none_or(|(known, _)| cause_priority(why) >= cause_priority(*known));
        if is_conclusive || says_as_much {
            self.best_cause = Some((why, message.to_owned()));
        }
    }

    fn give_up(&mut self) -> RetryStep {
        let says_more =
            self.best_cause.as_ref().is_some_and(|(why, _)| cause_priority(*why) > cause_priority(Why::Deadline));
        if let Some(error) = self.fallback_error.take().filter(|_| !says_more) {
            return RetryStep::GiveUp(error);
        }

        let (why, message) =
            self.best_cause.take().unwrap_or((Why::Deadline, "the deadline had already passed".into()));
        RetryStep::GiveUp(Error::Unavailable { why, message, tried: std::mem::take(&mut self.tried) })
    }
}

/// Ranks a cause by how informative it is. A cause from a node that answered ranks above one from a node that did not.
fn cause_priority(why: Why) -> u8 {
    match why {
        Why::Unreachable => 0,
        Why::Deadline => 1,
        Why::Other | Why::Unknown | Why::Leaving => 2,
        Why::Overloaded => 3,
        Why::NoQuorum => 4,
        Why::NotFounded => 5,
        Why::Sealed => 6,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn call_fails_at_once_if_its_only_node_is_being_removed() {
        let failure = |why| AttemptFailure::Retryable { why, message: format!("{why:?}"), sent: true, broken: false };
        let endpoint = "127.0.0.1:1".parse().unwrap();
        let mut retry = RetryState::new(vec![0], Duration::from_secs(3_600), RetryPolicy::Always);
        for why in [Why::NoQuorum, Why::Leaving] {
            let mut next = retry.next_step();
            if let RetryStep::Wait(Some(until)) = next {
                tokio::time::sleep_until(until).await;
                next = retry.next_step();
            }
            assert!(matches!(next, RetryStep::TryNode(0)));
            retry.record_failure_or_give_up(0, &endpoint, failure(why)).unwrap();
        }
        let RetryStep::GiveUp(Error::Unavailable { why, tried, .. }) = retry.next_step() else { panic!("it goes on") };
        assert_eq!((why, tried.len()), (Why::Leaving, 2));
    }

    #[test]
    fn at_most_once_call_retries_only_if_the_node_did_nothing() {
        let goes_on = |why, broken| {
            let mut retry = RetryState::new(vec![0, 1], Duration::from_secs(5), RetryPolicy::OnlyIfUnsent);
            let endpoint = "127.0.0.1:1".parse().unwrap();
            retry
                .record_failure_or_give_up(
                    0,
                    &endpoint,
                    AttemptFailure::Retryable { why, message: String::new(), sent: true, broken },
                )
                .is_ok()
        };
        assert!([Why::Sealed, Why::NotFounded, Why::Leaving].into_iter().all(|why| goes_on(why, false)));
        for (why, broken) in [(Why::Other, false), (Why::Overloaded, false), (Why::Deadline, true), (Why::Sealed, true)]
        {
            assert!(!goes_on(why, broken), "{why:?}");
        }
    }
}
