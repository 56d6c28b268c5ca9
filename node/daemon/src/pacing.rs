//! Paces a flood of requests, so that only a few of them begin at a time.
//!
//! tokio runs ready tasks in order. If thousands of requests are ready, Raft and all other callers wait behind them at every step. So
//! on a busy port, only a few requests begin in each pass through the runtime's queue. The other requests wait in two queues, called
//! lanes: one for callers with many requests, and one for all other callers. A request leaves its lane before it begins, so it does
//! not delay other requests while it waits for a distant leader or an HSM.

use crate::shares::Load;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Requests are paced only while more than this many are in flight.
const UNPACED_REQUESTS_MAX: usize = 80;
/// If a SPIFFE ID has more than this many requests in flight, its requests wait in the `flooding` lane.
const MODEST_REQUESTS_MAX: usize = 32;
/// How many requests begin in one pass, per lane and runtime thread. Measured during a flood of 2,000 encryptions: with this value,
/// another caller's latency is 0.11 times the latency of the flood's requests. With the value 6, the ratio is 0.14.
const STARTS_PER_THREAD: usize = 3;

/// Completes when a request may begin.
pub type Turn = BoxFuture<'static, ()>;

pub struct Pacer {
    modest: Semaphore,
    flooding: Semaphore,
}

impl Pacer {
    pub fn new() -> Arc<Pacer> {
        let threads = tokio::runtime::Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        let lane = || Semaphore::new(STARTS_PER_THREAD * threads);
        Arc::new(Pacer { modest: lane(), flooding: lane() })
    }

    /// Returns None if the request may begin at once.
    pub fn turn_for(self: &Arc<Self>, load: Load) -> Option<Turn> {
        if load.total <= UNPACED_REQUESTS_MAX {
            return None;
        }

        let pacer = self.clone();
        Some(Box::pin(async move {
            let lane = if load.of_id <= MODEST_REQUESTS_MAX { &pacer.modest } else { &pacer.flooding };
            let _place = lane.acquire().await;
            // `yield_now` returns only after the runtime has polled its sockets and timers.
            tokio::task::yield_now().await;
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::task::JoinSet;

    #[tokio::test]
    async fn modest_caller_overtakes_a_flood() {
        let pacer = Pacer::new();
        let mut flood: JoinSet<()> =
            (0..2_000).filter_map(|_| pacer.turn_for(Load { total: 2_000, of_id: 2_000 })).collect();

        tokio::spawn(pacer.turn_for(Load { total: 2_001, of_id: 1 }).unwrap()).await.unwrap();
        while flood.try_join_next().is_some() {}
        assert!(flood.len() > 1_900, "only {} requests of the flood still wait", flood.len());

        flood.join_all().await;
    }
}
