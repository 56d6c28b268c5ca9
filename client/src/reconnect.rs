//! Reconnects if a node cannot answer. Behind a load balancer or a DNS name, a new connection may lead to another node.

use crate::attempt::{AnyAnswer, SendAttempt};
use crate::call::Client;
use crate::channel::OpenChannel;
use crate::error::{AttemptFailure, Why};
use claviger_proto::v1::RetryPolicy;
use std::time::Duration;
use tokio::time::Instant;

/// How many times one attempt may reconnect to find another node. A load balancer may choose nodes at random.
const RECONNECTS_MAX: usize = 6;

impl Client {
    /// Sends a request to one endpoint. If its node is sealed, tries the other nodes behind the same endpoint.
    pub(crate) async fn send_to_endpoint(
        &self,
        index: usize,
        mut connection: OpenChannel,
        limit: Duration,
        retry_policy: RetryPolicy,
        send: &SendAttempt<'_>,
    ) -> Result<AnyAnswer, AttemptFailure> {
        let end = Instant::now() + limit;
        let mut refusing = Vec::new();
        // If there are several endpoints, trying the next endpoint is more promising than reconnecting to this one.
        let is_best_guess = self.node_indexes().len() == 1 || connection.has_other_addresses;
        let mut reconnects_left = if is_best_guess { RECONNECTS_MAX } else { 1 };

        loop {
            let limit = end.saturating_duration_since(Instant::now());
            let outcome = self.send_on_connection(index, &connection, limit, send).await;
            let why = match &outcome {
                Err(AttemptFailure::Retryable { why, broken: false, .. }) if !self.is_pinned_to_node() => *why,
                _ => return outcome,
            };

            match why {
                // The node has not executed the call, so any call can safely be sent again.
                Why::Sealed | Why::NotFounded | Why::Leaving => refusing.push(connection),
                // Drop the connection unless it is new, so that the next round of retries reconnects. `Other` includes a node that lags
                // behind.
                Why::NoQuorum | Why::Other => {
                    self.node_channel(index).leave_unless_new(&connection);
                    return outcome;
                }
                Why::Overloaded | Why::Deadline | Why::Unreachable | Why::Unknown => return outcome,
            }

            match Box::pin(self.connect_to_other_node(index, &refusing, &mut reconnects_left, end, retry_policy)).await
            {
                Some(other) => connection = other,
                None => return outcome,
            }
        }
    }

    async fn connect_to_other_node(
        &self,
        index: usize,
        refusing: &[OpenChannel],
        reconnects_left: &mut usize,
        end: Instant,
        retry_policy: RetryPolicy,
    ) -> Option<OpenChannel> {
        let endpoint = self.node_channel(index);
        let mut connection = refusing.last()?.clone();
        // On the token port, a certificate does not always identify a node, because all nodes can present the same certificate there.
        let may_share_certificate = self.current_token().is_some();

        while *reconnects_left > 0 {
            *reconnects_left -= 1;
            if endpoint.is_search_paused() {
                return None;
            }

            endpoint.forget_connection(&connection);
            let limit = end.saturating_duration_since(Instant::now());
            connection = self.connection_for_attempt(index, limit, retry_policy).await.ok()?;

            let is_other_node = refusing.iter().all(|refused| refused.node_certificate != connection.node_certificate);
            if may_share_certificate || is_other_node {
                return Some(connection);
            }
        }

        endpoint.pause_search();
        None
    }
}
