//! The state of one logical call: which node to ask next, for how long, and when to give up.

use crate::call::{Repeat, draw};
use crate::config::Endpoint;
use crate::error::{Attempt, Error, Tried, Why};
use std::time::Duration;
use tokio::time::Instant;

/// First and longest pause between two rounds through all nodes, in milliseconds.
const PAUSE_MS: u64 = 20;
const PAUSE_MS_MAX: u64 = 250;
/// Shortest time for one node while there are others to ask, in milliseconds; but at most half of the whole time.
const ATTEMPT_MS_MIN: u64 = 1_000;
/// When nodes have reported a missing quorum for this long, the call fails; in milliseconds. The first of them had
/// already waited for an election.
const NO_QUORUM_MS: u64 = 2_500;
/// Most attempts in an error: the last ones.
const TRIED_MAX: usize = 16;

/// The next step.
pub(crate) enum Next {
    /// Ask the node with this index.
    Ask(usize),
    /// Wait until an attempt ends, or until this time.
    Wait(Option<Instant>),
    /// No node can answer.
    GiveUp(Error),
}

pub(crate) struct RetryState {
    choices: Vec<usize>,
    step: usize,
    /// Nodes whose attempts have not ended yet.
    under_way: Vec<usize>,
    /// The end of the pause before this round.
    paused_until: Option<Instant>,
    ends: Instant,
    whole: Duration,
    repeat: Repeat,
    pause_ms: u64,
    /// Whether a node of this round may be able to answer soon.
    hope: bool,
    /// The cause that says most about the cluster so far, with its message.
    nearest: Option<(Why, String)>,
    /// When a node first reported a missing quorum.
    no_quorum_since: Option<Instant>,
    /// The error of a node that never had a revision that the client has seen. It is returned if no other node says
    /// more.
    behind: Option<Error>,
    tried: Vec<Tried>,
}

impl RetryState {
    pub(crate) fn begin(choices: Vec<usize>, whole: Duration, repeat: Repeat) -> Self {
        let ends = Instant::now() + whole;
        RetryState {
            choices,
            step: 0,
            under_way: Vec::new(),
            paused_until: None,
            ends,
            whole,
            repeat,
            pause_ms: PAUSE_MS,
            hope: false,
            nearest: None,
            no_quorum_since: None,
            behind: None,
            tried: Vec::new(),
        }
    }

    /// The next step. After a round without an answer there is a pause. The call fails if waiting is useless, because every node was
    /// sealed, not initialized or unreachable; but never while an attempt is under way.
    pub(crate) fn next(&mut self) -> Next {
        let now = Instant::now();
        let is_useless = self.peek().is_none() && (!self.hope || self.has_no_quorum());
        if is_useless || self.ends <= now {
            return if self.under_way.is_empty() { self.give_up() } else { Next::Wait(None) };
        }
        if self.peek().is_none() {
            self.paused_until = Some(self.ends.min(now + self.draw_pause()));
            (self.step, self.hope) = (0, false);
        }
        if self.paused_until.is_some_and(|until| now < until) {
            return Next::Wait(self.paused_until);
        }
        while let Some(&index) = self.choices.get(self.step) {
            self.step += 1;
            if !self.under_way.contains(&index) {
                self.under_way.push(index);
                return Next::Ask(index);
            }
        }
        Next::Wait(None)
    }

    /// The next node of this round that has no attempt under way.
    pub(crate) fn peek(&self) -> Option<usize> {
        self.choices[self.step..].iter().copied().find(|index| !self.under_way.contains(index))
    }

    /// True if nodes have reported a missing quorum for some seconds.
    fn has_no_quorum(&self) -> bool {
        self.no_quorum_since.is_some_and(|since| since.elapsed() >= Duration::from_millis(NO_QUORUM_MS))
    }

    /// Records the outcome of an attempt. Returns the error if it is final.
    pub(crate) fn record_outcome(&mut self, index: usize, endpoint: &Endpoint, attempt: Attempt) -> Result<(), Error> {
        self.under_way.retain(|other| *other != index);
        let (why, message, sent, broken) = match attempt {
            Attempt::Final(error) => return Err(error),
            Attempt::Behind(error) => {
                self.behind = Some(error);
                return Ok(());
            }
            Attempt::Elsewhere { why, message, sent, broken } => (why, message, sent, broken),
        };
        self.note(endpoint, why, &message);
        if why == Why::NoQuorum {
            self.no_quorum_since.get_or_insert_with(Instant::now);
        }
        self.hope |=
            broken || matches!(why, Why::NoQuorum | Why::Overloaded | Why::Deadline | Why::Unknown | Why::Other);
        // A node that is sealed, belongs to no cluster or is the one to be removed has done nothing.
        let done_nothing = !broken && matches!(why, Why::Sealed | Why::NotFounded | Why::Leaving);
        if sent && !done_nothing && self.repeat == Repeat::Unsent {
            let why = if broken { Why::Unknown } else { why };
            return Err(Error::Unavailable { why, message, tried: std::mem::take(&mut self.tried) });
        }
        Ok(())
    }

    /// Limits the time for one node, so that a hanging one leaves time for the others.
    pub(crate) fn limit(&self) -> Duration {
        let left = self.ends.saturating_duration_since(Instant::now());
        if self.repeat == Repeat::Unsent || self.choices.len() == 1 {
            return left;
        }
        let least = Duration::from_millis(ATTEMPT_MS_MIN).min(self.whole / 2);
        left.min(least.max(self.whole / 3))
    }

    /// A random time between half of the pause and all of it, so that clients that failed together do not retry together.
    fn draw_pause(&mut self) -> Duration {
        let half = Duration::from_millis(self.pause_ms) / 2;
        self.pause_ms = (self.pause_ms * 2).min(PAUSE_MS_MAX);
        half + half * u32::from(draw::<1>()[0]) / 255
    }

    fn note(&mut self, endpoint: &Endpoint, why: Why, message: &str) {
        if self.tried.len() == TRIED_MAX {
            self.tried.remove(0);
        }
        self.tried.push(Tried { endpoint: endpoint.clone(), outcome: message.to_owned() });
        // If no other node is known, no later cause says more.
        let last_word = why == Why::Leaving && self.choices.len() == 1;
        if last_word || self.nearest.as_ref().is_none_or(|(known, _)| telling(why) >= telling(*known)) {
            self.nearest = Some((why, message.to_owned()));
        }
    }

    fn give_up(&mut self) -> Next {
        let says_more = self.nearest.as_ref().is_some_and(|(why, _)| telling(*why) > telling(Why::Deadline));
        if let Some(error) = self.behind.take().filter(|_| !says_more) {
            return Next::GiveUp(error);
        }
        let (why, message) = self.nearest.take().unwrap_or((Why::Deadline, "the deadline had passed already".into()));
        Next::GiveUp(Error::Unavailable { why, message, tried: std::mem::take(&mut self.tried) })
    }
}

/// How much a cause says about the cluster. A node that answered knows more than one that did not.
fn telling(why: Why) -> u8 {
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
    async fn who_knows_only_the_one_that_is_to_go_hears_that_at_once() {
        let record_outcome = |why| Attempt::Elsewhere { why, message: format!("{why:?}"), sent: true, broken: false };
        let endpoint = "127.0.0.1:1".parse().unwrap();
        let mut retry = RetryState::begin(vec![0], Duration::from_secs(3_600), Repeat::Always);
        for why in [Why::NoQuorum, Why::Leaving] {
            let mut next = retry.next();
            if let Next::Wait(Some(until)) = next {
                tokio::time::sleep_until(until).await;
                next = retry.next();
            }
            assert!(matches!(next, Next::Ask(0)));
            retry.record_outcome(0, &endpoint, record_outcome(why)).unwrap();
        }
        let Next::GiveUp(Error::Unavailable { why, tried, .. }) = retry.next() else { panic!("it goes on") };
        assert_eq!((why, tried.len()), (Why::Leaving, 2));
    }

    #[test]
    fn who_has_done_nothing_ends_no_call() {
        let goes_on = |why, broken| {
            let mut retry = RetryState::begin(vec![0, 1], Duration::from_secs(5), Repeat::Unsent);
            let endpoint = "127.0.0.1:1".parse().unwrap();
            retry
                .record_outcome(0, &endpoint, Attempt::Elsewhere { why, message: String::new(), sent: true, broken })
                .is_ok()
        };
        assert!([Why::Sealed, Why::NotFounded, Why::Leaving].into_iter().all(|why| goes_on(why, false)));
        for (why, broken) in [(Why::Other, false), (Why::Overloaded, false), (Why::Deadline, true), (Why::Sealed, true)]
        {
            assert!(!goes_on(why, broken), "{why:?}");
        }
    }
}
