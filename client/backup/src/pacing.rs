//! Decides when `run` may make its next copy on change.

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

pub const HOUR: Duration = Duration::from_secs(3_600);
/// Copies take up to one part in this many of the program's time.
const TIME_PARTS: u32 = 10;
/// Copies can take this long without a pause, so that a rotation just after a creation does not time out.
const BURST: Duration = Duration::from_secs(2);
/// A stalled upload must not stop the copies for nine times as long. Copies that always take over 30 seconds exceed their tenth.
const CHARGE_MAX: Duration = Duration::from_secs(300);
const RETRY_WAIT_MAX: Duration = Duration::from_secs(60);

/// Two leaky buckets: one for the time that copies take, and one for their number. Each is the instant at which it is empty.
pub struct CopyBudget {
    time_repaid: Instant,
    count_repaid: Instant,
    /// One hour, divided by the copies per hour.
    spacing: Duration,
}

impl CopyBudget {
    pub fn new(copies_per_hour: NonZeroU32, now: Instant) -> CopyBudget {
        CopyBudget { time_repaid: now, count_repaid: now, spacing: HOUR / copies_per_hour.get() }
    }

    pub fn spend_time(&mut self, started: Instant, took: Duration) {
        self.time_repaid = self.time_repaid.max(started) + (took * TIME_PARTS).min(CHARGE_MAX);
    }

    pub fn has_time(&self, now: Instant) -> bool {
        self.time_repaid <= now + BURST * TIME_PARTS
    }

    pub fn spend_copy(&mut self, now: Instant) {
        self.count_repaid = (self.count_repaid.max(now) + self.spacing).min(now + HOUR);
    }

    /// Zero if the number of copies allows another one.
    pub fn wait_for_copy(&self, now: Instant) -> Duration {
        (self.count_repaid + self.spacing).saturating_duration_since(now + HOUR)
    }
}

/// Repeats an attempt after a tenth of the time for which it has been failing, so a short outage adds only a short delay.
#[derive(Default)]
pub struct AttemptBackoff {
    failing_since: Option<Instant>,
    next: Option<Instant>,
}

impl AttemptBackoff {
    pub fn is_due(&self, now: Instant) -> bool {
        self.next.is_none_or(|next| next <= now)
    }

    pub fn record_failure(&mut self, now: Instant) {
        let failing = now - *self.failing_since.get_or_insert(now);
        self.next = Some(now + (failing / TIME_PARTS).clamp(Duration::from_secs(1), RETRY_WAIT_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// The seconds in which copies of one second start, if the cluster changes all the time after an idle day.
    fn start_seconds(copies_per_hour: u32, seconds: u32) -> Vec<u32> {
        let start = Instant::now();
        let mut budget = CopyBudget::new(copies_per_hour.try_into().unwrap(), start);

        let mut starts = Vec::new();
        for second in 0..seconds {
            let now = start + 24 * HOUR + second * SECOND;
            if budget.has_time(now) && budget.wait_for_copy(now).is_zero() {
                budget.spend_time(now, SECOND);
                budget.spend_copy(now);
                starts.push(second);
            }
        }
        starts
    }

    #[test]
    fn copies_take_a_tenth_of_the_time_after_a_burst() {
        assert_eq!(start_seconds(3_600, 50), [0, 1, 2, 10, 20, 30, 40]);
    }

    #[test]
    fn stalled_upload_does_not_delay_the_next_copy() {
        let start = Instant::now();
        let mut budget = CopyBudget::new(NonZeroU32::MAX, start);
        budget.spend_time(start, 300 * SECOND);
        assert!(budget.has_time(start + 300 * SECOND));
    }

    #[test]
    fn counted_copies_are_spread_over_the_hour_after_a_burst() {
        assert_eq!(start_seconds(3, 4_000), [0, 1, 2, 1_200, 2_400, 3_600]);
    }
}
