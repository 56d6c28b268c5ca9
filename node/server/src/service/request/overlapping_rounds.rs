//! Keeps read views fresh on a slow disk while keys keep changing.
//!
//! A node can need more than two seconds to apply a committed entry. A view is then already too old when its read index round ends.
//! Starting a new round at that point does not help, because that round waits just as long for the next entry. So this module starts a
//! second round while the first is still waiting. The second round often needs the same entry, and so ends at the same moment. It is also
//! linearizable, and gives a fresher view.

use claviger_env::runtime;
use claviger_ledger::{AppliedPosition, LedgerUnavailable};
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

/// Rounds overlap only if disk syncs take longer than this. With faster syncs, a node applies an entry long before a view becomes too
/// old.
pub(in crate::service) const OVERLAP_SYNC_TIME_MIN: Duration = Duration::from_millis(200);
const ROUND_EVERY: Duration = Duration::from_millis(250);

/// Starts further rounds until one succeeds or the first one fails. Returns the newest round that has succeeded.
pub(in crate::service) async fn await_overlapping_rounds<F>(
    start_round: impl Fn() -> F,
) -> Result<AppliedPosition, LedgerUnavailable>
where
    F: Future<Output = Result<AppliedPosition, LedgerUnavailable>>,
{
    let mut first = Box::pin(start_round());
    let mut later: Vec<std::pin::Pin<Box<F>>> = Vec::new();

    loop {
        let any_round = poll_fn(|cx| {
            let mut newest = first.as_mut().poll(cx);
            later.retain_mut(|round| {
                let polled = round.as_mut().poll(cx);
                let is_pending = polled.is_pending();
                if let Poll::Ready(Ok(_)) = polled {
                    newest = polled;
                }
                is_pending
            });
            newest
        });

        match runtime::timeout(ROUND_EVERY, any_round).await {
            Ok(reached) => return reached,
            Err(_) => later.push(Box::pin(start_round())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::{TestCluster, run_with_paused_clock};

    #[test]
    fn view_is_as_young_as_the_last_round_that_needs_the_same_entry() {
        run_with_paused_clock(async {
            let position = TestCluster::start_initialized_and_sealed().await.node(1).ledger().applied_position();
            let began = runtime::now();
            // One entry is applied after 3 s. The next is committed after 2.1 s, and applied after 5 s.
            let start_round = || {
                let started_at = runtime::now() - began;
                let applied_at = Duration::from_secs(if started_at < Duration::from_millis(2_100) { 3 } else { 5 });
                async move {
                    runtime::sleep(applied_at - started_at).await;
                    Ok(AppliedPosition { started_at, ..position })
                }
            };

            let reached = await_overlapping_rounds(start_round).await.unwrap();
            assert_eq!(runtime::now() - began, Duration::from_secs(3));
            assert_eq!(reached.started_at, Duration::from_secs(2));
        });
    }
}
