//! Measures how long syncs take. Each sync is timed on the thread that performs it, so that a busy node is not mistaken for a slow
//! disk.

#![allow(clippy::disallowed_methods, reason = "the real disk is never simulated")]

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

/// The median is taken over this many syncs. One stall delays up to three concurrent syncs, which is too few to affect the median.
const RECENT_SYNCS: usize = 9;
/// A sync that is still running after this time counts as hanging. Its elapsed time is then reported instead of the median of the
/// finished syncs.
const HANGS_AFTER: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct SyncTimes {
    syncs: Mutex<Syncs>,
    observer: OnceLock<Box<dyn Fn(Duration) + Send + Sync>>,
}

#[derive(Default)]
struct Syncs {
    /// Newest first.
    recent: VecDeque<Duration>,
    /// When each sync in flight began.
    running: Vec<Instant>,
}

impl SyncTimes {
    /// Tells `observer` how long each later sync takes. Only the first call has an effect.
    pub fn set_observer(&self, observer: impl Fn(Duration) + Send + Sync + 'static) {
        self.observer.get_or_init(|| Box::new(observer));
    }

    /// Returns the median duration of the recent syncs. If a sync hangs, returns how long that sync has been running.
    pub fn typical(&self) -> Duration {
        let syncs = self.lock();
        let hanging = syncs.running.iter().map(Instant::elapsed).find(|age| *age > HANGS_AFTER);

        let mut recent = Vec::from(syncs.recent.clone());
        recent.sort_unstable();
        hanging.or(recent.get(recent.len() / 2).copied()).unwrap_or_default()
    }

    pub(crate) fn measure<T>(&self, sync: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        self.lock().running.push(began);
        let result = sync();
        let took = began.elapsed();

        if let Some(observer) = self.observer.get() {
            observer(took);
        }
        let mut syncs = self.lock();
        syncs.running.retain(|other| *other != began);
        syncs.recent.push_front(took);
        syncs.recent.truncate(RECENT_SYNCS);
        result
    }

    fn lock(&self) -> MutexGuard<'_, Syncs> {
        self.syncs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_stall_is_ignored_but_a_sync_that_hangs_is_not() {
        let times = SyncTimes::default();
        times.lock().recent.extend([900, 900, 900, 1, 1, 2, 1, 1, 2].map(Duration::from_millis));
        assert_eq!(times.typical(), Duration::from_millis(2));

        times.lock().running.push(Instant::now() - HANGS_AFTER * 2);
        assert!(times.typical() >= HANGS_AFTER * 2);
    }
}
