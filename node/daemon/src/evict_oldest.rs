//! Runs a limited number of tasks for connections that are not authenticated yet. At the limit, a new task evicts the oldest one.
//! Stalled connections are evicted first, so they cannot block healthy ones.

use std::collections::BTreeMap;
use tokio::task::{AbortHandle, JoinSet};

#[derive(Default)]
pub struct EvictOldest {
    tasks: JoinSet<u64>,
    by_age: BTreeMap<u64, AbortHandle>,
    next: u64,
}

impl EvictOldest {
    /// Starts a task. Evicts the oldest ones, so that at most `tasks_max` are running.
    pub fn spawn_evicting_oldest(&mut self, tasks_max: usize, work: impl Future<Output = ()> + Send + 'static) {
        while self.by_age.len() >= tasks_max {
            self.abort_oldest_task();
        }
        let number = self.next;
        self.next += 1;
        let task = self.tasks.spawn(async move {
            work.await;
            number
        });
        self.by_age.insert(number, task);
    }

    pub fn abort_oldest_task(&mut self) {
        if let Some((_, oldest)) = self.by_age.pop_first() {
            oldest.abort();
        }
    }

    /// Waits until a task ends, and removes it. Never completes while there are no tasks.
    pub async fn reap_finished_task(&mut self) {
        match self.tasks.join_next().await {
            Some(Ok(number)) => _ = self.by_age.remove(&number),
            // The task was aborted or has panicked. An aborted task is no longer in `by_age`. A task that panicked stays in `by_age`
            // until it is evicted as the oldest.
            Some(Err(_)) => {}
            None => std::future::pending().await,
        }
    }
}
