//! Tracks when a reachable member last had a leader with a majority. This distinguishes a lost region from a fault of this node
//! alone.

use crate::timers::STEADY_PAUSE_MAX;
use claviger_env::runtime::{self, Instant};
use std::time::Duration;

pub(crate) struct LeaderSightings {
    /// When the newest report of a working leader arrived. `age_when_reported` is how long before that time the leader was seen.
    reported_at: Instant,
    age_when_reported: Duration,
    /// When this node last finished asking all members.
    asked_at: Instant,
}

impl LeaderSightings {
    pub fn new() -> LeaderSightings {
        let now = runtime::now();
        LeaderSightings { reported_at: now, age_when_reported: Duration::ZERO, asked_at: now }
    }

    pub fn record_report(&mut self, age: Duration) {
        if age < self.age() {
            self.reported_at = runtime::now();
            self.age_when_reported = age;
        }
    }

    pub fn record_end_of_round(&mut self) {
        if self.was_paused() {
            self.record_report(Duration::ZERO);
        }
        self.asked_at = runtime::now();
    }

    /// Returns zero if this process was paused, because it could not ask other members during the pause.
    pub fn time_without_leader(&self) -> Duration {
        if self.was_paused() { Duration::ZERO } else { self.age() }
    }

    fn age(&self) -> Duration {
        self.age_when_reported + (runtime::now() - self.reported_at)
    }

    fn was_paused(&self) -> bool {
        runtime::now() - self.asked_at > STEADY_PAUSE_MAX
    }
}
