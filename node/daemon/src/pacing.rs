//! Lets a flood of requests begin a few at a time.
//!
//! tokio runs ready tasks in order. If thousands of requests are ready, each step of Raft and of every other caller waits for all
//! of them. So on a busy port, only a few requests begin in each pass through the runtime's queue. Callers with many requests wait
//! in a separate lane. A request leaves its lane before it begins, so a request that waits for a distant leader or an HSM does not
//! delay others.

use crate::shares::Load;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// No request waits while the number of requests in flight is within this limit.
const UNPACED_REQUESTS_MAX: usize = 80;
/// A SPIFFE ID with more requests in flight uses the lane for floods.
const MODEST_REQUESTS_MAX: usize = 32;
/// How many requests per lane and runtime thread begin in one pass. During a flood of 2,000 encryptions, another caller waits 0.11
/// times as long as the flood's requests do. With the value 6, that ratio is 0.14.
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
            // Returns after the runtime has polled its sockets and timers.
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
