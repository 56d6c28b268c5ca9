//! Tracks the minimum revision that the client's reads require. Normally this is the newest revision that the client has seen. The client
//! lowers the minimum if it reaches only cut-off nodes that do not have that revision.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// After a cut-off node reports that it lacks the revision, the client waits this long for an up-to-date node before it lowers the
/// minimum.
const CURRENT_NODE_WAIT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct RevisionFloor {
    newest_seen: AtomicU64,
    /// The revision that the program has explicitly required. The minimum never drops below it.
    required: AtomicU64,
    /// True if a cut-off node has refused a read because it lacks the revision. Every call reads this flag, so it is an atomic and needs
    /// no lock.
    was_refused: AtomicBool,
    refused_at: Mutex<Option<Instant>>,
}

impl RevisionFloor {
    pub(crate) fn newest_seen(&self) -> u64 {
        self.newest_seen.load(Ordering::Acquire)
    }

    pub(crate) fn observe(&self, revision: u64) {
        // A newer revision can only come from an up-to-date node, because the cut-off node lacked even the previous one.
        if self.newest_seen.fetch_max(revision, Ordering::AcqRel) < revision {
            self.record_read_at_current_node();
        }
    }

    pub(crate) fn require(&self, revision: u64) {
        self.required.fetch_max(revision, Ordering::AcqRel);
        self.observe(revision);
    }

    pub(crate) fn min_revision(&self) -> u64 {
        let is_given_up = self.was_refused.load(Ordering::Relaxed)
            && self.lock_refused_at().is_some_and(|at| at.elapsed() >= CURRENT_NODE_WAIT);

        if is_given_up { self.required.load(Ordering::Acquire) } else { self.newest_seen() }
    }

    pub(crate) fn record_refusal_by_cut_off_node(&self) {
        let mut refused_at = self.lock_refused_at();
        refused_at.get_or_insert_with(Instant::now);
        self.was_refused.store(true, Ordering::Relaxed);
    }

    pub(crate) fn record_read_at_current_node(&self) {
        if self.was_refused.load(Ordering::Relaxed) {
            let mut refused_at = self.lock_refused_at();
            *refused_at = None;
            self.was_refused.store(false, Ordering::Relaxed);
        }
    }

    fn lock_refused_at(&self) -> MutexGuard<'_, Option<Instant>> {
        self.refused_at.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_required_revision_remains_while_no_current_node_answers() {
        let floor = RevisionFloor::default();
        floor.require(3);
        floor.observe(7);
        floor.record_refusal_by_cut_off_node();
        assert_eq!(floor.min_revision(), 7);

        *floor.lock_refused_at() = Some(Instant::now() - CURRENT_NODE_WAIT);
        assert_eq!(floor.min_revision(), 3);

        floor.record_read_at_current_node();
        assert_eq!(floor.min_revision(), 7);
    }
}
