//! Runs the attempts of one logical call. If a node is silent, the next node is asked in parallel, and the first answer wins.
//!
//! Connecting and sending are raced separately. Every call may connect to several nodes in parallel, because connecting changes nothing
//! and writes no audit record. A request is sent a second time (hedged) only if that is safe, and only while the first node answers none
//! of this client's calls. A busy node still answers some calls, so hedging does not add load to an overloaded cluster.

use crate::attempt::{AnyAnswer, SendAttempt};
use crate::call::Client;
use crate::channel::OpenChannel;
use crate::error::Error;
use crate::retry_state::{RetryState, RetryStep};
use claviger_proto::v1::RetryPolicy;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Time that the first node has to accept a connection before the next one is dialled too.
const FIRST_DIAL_DELAY: Duration = Duration::from_millis(300);
/// The delay before each further node is dialled. With five silent near nodes, a far node is dialled after 0.7 s.
const NEXT_DIAL_DELAY: Duration = Duration::from_millis(100);
/// Minimum time from the start of a call until its request is hedged from a near node to a far node.
const FAR_HEDGE_DELAY: Duration = Duration::from_secs(1);

/// A request in flight.
struct SentRequest {
    /// The index of the node that received the request.
    index: usize,
    at: Instant,
}

impl Client {
    /// Returns the first answer, with the index of its node, and cancels the other attempts.
    pub(crate) async fn race_attempts(
        &self,
        mut retry: RetryState,
        retry_policy: RetryPolicy,
        send: &SendAttempt<'_>,
    ) -> Result<(usize, AnyAnswer), Error> {
        let mut dials = FuturesUnordered::new();
        let mut requests = FuturesUnordered::new();
        // Connections that are open, but on which the request has not been sent yet.
        let mut connected = VecDeque::<(usize, OpenChannel)>::new();
        let mut sent = Vec::<SentRequest>::new();
        let began = Instant::now();
        let mut next_dial = began;

        loop {
            // Decide when another node may get the request.
            let now = Instant::now();
            let mut wake = match sent.last() {
                None => Some(now),
                Some(_) if retry_policy != RetryPolicy::Always => None,
                Some(&SentRequest { index, at }) => {
                    let silent = self.node_channel(index).counts_as_silent_at(at);
                    let goes_far = !self.is_far(index) && retry.peek_next_node().is_some_and(|next| self.is_far(next));
                    Some(if goes_far && connected.is_empty() { silent.max(began + FAR_HEDGE_DELAY) } else { silent })
                }
            };

            // If it is time to try another node, send the request on an open connection, or dial the next node.
            if wake.is_some_and(|at| at <= now) {
                if let Some((index, connection)) = connected.pop_front() {
                    let has_other_addresses = connection.has_other_addresses && !self.is_pinned_to_node();
                    let limit = retry.attempt_timeout(has_other_addresses);
                    sent.push(SentRequest { index, at: now });
                    requests.push(async move {
                        (index, self.send_to_endpoint(index, connection, limit, retry_policy, send).await)
                    });
                    continue;
                }

                wake = Some(next_dial);
                if dials.is_empty() || next_dial <= now {
                    match retry.next_step() {
                        RetryStep::TryNode(index) => {
                            let limit = retry.attempt_timeout(false);
                            next_dial = now + if dials.is_empty() { FIRST_DIAL_DELAY } else { NEXT_DIAL_DELAY };
                            dials.push(async move {
                                (index, self.connection_for_attempt(index, limit, retry_policy).await)
                            });
                            continue;
                        }
                        RetryStep::Wait(until) => wake = until,
                        RetryStep::GiveUp(error) => return Err(error),
                    }
                }
            }

            let (index, attempt) = tokio::select! {
                biased;
                Some((index, outcome)) = requests.next() => match outcome {
                    Ok(answer) => return Ok((index, answer)),
                    Err(attempt) => (index, attempt),
                },
                Some((index, outcome)) = dials.next() => match outcome {
                    Ok(connection) => {
                        connected.push_back((index, connection));
                        continue;
                    }
                    Err(attempt) => (index, attempt),
                },
                () = sleep_until_or_for_ever(wake) => continue,
            };

            sent.retain(|request| request.index != index);
            if attempt.is_connection_broken() {
                self.prefer_next_node(index);
            }
            retry.record_failure_or_give_up(index, &self.node_channel(index).endpoint, attempt)?;
        }
    }
}

/// Sleeps for ever if `time` is `None`.
async fn sleep_until_or_for_ever(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}
