//! Keeps waiting for a node while it waits for a slow HSM. The nodes share the HSM, so asking a second node would only double the HSM's
//! work.

use crate::channel::{NodeChannel, OpenChannel};
use crate::token_file::BearerToken;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::Request;
use tonic_health::pb::{HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient};

/// The health check that passes while a node has calls that wait for its HSM.
const WAITS_FOR_HSM: &str = "claviger.hsm.waiting";
/// The interval between two health checks. It is well below the time after which a node counts as silent (unresponsive).
const ASK_EVERY: Duration = Duration::from_millis(100);
/// Stop asking after this many negative health checks. A single negative answer is tolerated, because at the first health check the node
/// may still be verifying the caller's rights.
const DENIALS_MAX: usize = 2;
/// After the node reports that it is waiting for its HSM, the attempt continues for at least this long.
const EXTENSION: Duration = Duration::from_secs(1);

/// Returns at `attempt_end`. While the node is waiting for its HSM, the return is postponed, but never beyond `call_end`.
pub(crate) async fn wait_for_end_of_attempt(
    node: &NodeChannel,
    connection: &OpenChannel,
    token: Option<&BearerToken>,
    mut attempt_end: Instant,
    call_end: Instant,
) {
    let mut health = HealthClient::new(connection.channel.clone());
    let mut denials = 0;
    // The HSM may be unreachable from this node only. So in the last quarter of the call's time, let the node count as silent
    // (unresponsive). The client then asks another node too.
    let patience_end = call_end - call_end.saturating_duration_since(Instant::now()) / 4;

    while denials < DENIALS_MAX && Instant::now() + ASK_EVERY < attempt_end {
        sleep(ASK_EVERY).await;

        let mut request = Request::new(HealthCheckRequest { service: WAITS_FOR_HSM.into() });
        if let Some(token) = token {
            token.add_to(&mut request);
        }
        let asked_at = Instant::now();

        match timeout_at(attempt_end, health.check(request)).await {
            Ok(Ok(answer)) if answer.get_ref().status() == ServingStatus::Serving => {
                if asked_at < patience_end {
                    node.record_answer_latency(asked_at);
                }
                attempt_end = attempt_end.max(call_end.min(Instant::now() + EXTENSION));
            }
            _ => denials += 1,
        }
    }

    sleep_until(attempt_end).await;
}
