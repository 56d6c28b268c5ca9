//! Asks every node at once, without waiting long for silent ones.

use crate::call::Client;
use crate::channel::NodeChannel;
use crate::config::Endpoint;
use crate::error::{ConnectFailed, Error, Tried, Why};
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::future::Future;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Stop waiting for a node that has accepted no connection for this long. This allows for one lost packet, which TCP resends after 1 s.
const DIAL_WAIT: Duration = Duration::from_millis(1_500);

impl Client {
    /// Calls `call` with each client of [`Client::each`], all at once, and returns the outcomes in that order.
    ///
    /// After the first answer, the other nodes have `others_wait` to answer. The client does not wait at all for a node that it has
    /// been trying to connect to for 1.5 s. So a series of such calls waits only once for a lost node.
    pub async fn ask_each<T, Fut>(
        &self,
        others_wait: Duration,
        call: impl Fn(Client) -> Fut,
    ) -> Vec<(Endpoint, Result<T, Error>)>
    where
        Fut: Future<Output = Result<T, Error>>,
    {
        let mut pending = FuturesUnordered::new();
        let mut asked = Vec::new();
        for (index, (_, client)) in self.node_indexes().zip(self.each()) {
            let position = asked.len();
            let answer = call(client);
            pending.push(async move { (position, answer.await) });
            asked.push(AskedNode { channel: self.node_channel(index), outcome: None });
        }

        // The deadline for the remaining nodes. It is set when the first answer arrives.
        let mut ends: Option<Instant> = None;
        while !pending.is_empty() {
            let until = ends.and_then(|ends| asked.iter().filter_map(|node| node.awaited_until(ends)).max());
            let next = match until {
                None => pending.next().await,
                Some(until) if until <= Instant::now() => break,
                // After the timeout, the loop computes the wait again, because a node may have connected in the meantime.
                Some(until) => timeout_at(until, pending.next()).await.ok().flatten(),
            };
            let Some((position, outcome)) = next else { continue };

            if outcome.is_ok() && ends.is_none() {
                ends = Some(Instant::now() + others_wait.min(self.deadline()));
            }
            asked[position].outcome = Some(outcome);
        }

        asked.into_iter().map(AskedNode::finish).collect()
    }
}

struct AskedNode<'a, T> {
    channel: &'a NodeChannel,
    outcome: Option<Result<T, Error>>,
}

impl<T> AskedNode<'_, T> {
    /// Returns the time until which to wait for this node, or None if its call has ended.
    fn awaited_until(&self, ends: Instant) -> Option<Instant> {
        if self.outcome.is_some() {
            return None;
        }
        Some(self.channel.dialling_since().map_or(ends, |since| ends.min(since + DIAL_WAIT)))
    }

    fn finish(self) -> (Endpoint, Result<T, Error>) {
        let AskedNode { channel, outcome } = self;
        (channel.endpoint.clone(), outcome.unwrap_or_else(|| Err(late_error(channel))))
    }
}

fn late_error(channel: &NodeChannel) -> Error {
    let (why, message) = match channel.dialling_since() {
        Some(_) => (Why::Unreachable, ConnectFailed::Late.to_string()),
        None => (Why::Deadline, "the node did not answer in time".to_owned()),
    };

    let tried = vec![Tried { endpoint: channel.endpoint.clone(), outcome: message.clone() }];
    Error::Unavailable { why, message, tried }
}
