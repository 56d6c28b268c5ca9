//! Limits how often `run` makes a copy on change, which is an unscheduled backup after the cluster has changed.

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

pub const HOUR: Duration = Duration::from_secs(3_600);
/// Copies may take up to 1/`TIME_PARTS` of the program's running time.
const TIME_PARTS: u32 = 10;
/// Copies may run for this long without a pause, so that a key rotation right after a key creation does not time out.
const BURST: Duration = Duration::from_secs(2);
/// The most that one copy can add to the leaky bucket for time. Without this cap, a stalled upload would pause further copies for nine
/// times as long as it took. The cap has a cost: if every copy takes over 30 seconds, copies use more than a tenth of the running time.
const CHARGE_MAX: Duration = Duration::from_secs(300);
/// The default limit on the bytes copied per hour, for destinations where deleting a copy frees no space.
const KEPT_BYTES_PER_HOUR: u64 = 1 << 30;
/// The default limit always allows one copy per this interval, however large the copies are.
const KEPT_COPY_SPACING_MAX: Duration = Duration::from_secs(120);
const RETRY_WAIT_MAX: Duration = Duration::from_secs(60);

/// Two leaky buckets: one for the time that copies take, and one for their bytes or their number. Each bucket is stored as the instant
/// at which it will be empty.
pub struct CopyBudget {
    time_repaid: Instant,
    space_repaid: Instant,
    /// The maximum number of copies per hour. If this is None, the bytes per hour are limited instead.
    copies_per_hour: Option<NonZeroU32>,
    /// The part of the hourly allowance that the last copy used, expressed as time. It also serves as the estimate for the next copy.
    spacing: Duration,
}

impl CopyBudget {
    pub fn new(copies_per_hour: Option<NonZeroU32>, now: Instant) -> CopyBudget {
        CopyBudget { time_repaid: now, space_repaid: now, copies_per_hour, spacing: Duration::ZERO }
    }

    pub fn spend_time(&mut self, started: Instant, took: Duration) {
        self.time_repaid = self.time_repaid.max(started) + (took * TIME_PARTS).min(CHARGE_MAX);
    }

    pub fn has_time(&self, now: Instant) -> bool {
        self.time_repaid <= now + BURST * TIME_PARTS
    }

    pub fn spend_copy(&mut self, now: Instant, bytes: u64) {
        self.spacing = match self.copies_per_hour {
            Some(count) => HOUR / count.get(),
            None => HOUR.mul_f64(bytes as f64 / KEPT_BYTES_PER_HOUR as f64).min(KEPT_COPY_SPACING_MAX),
        };
        self.space_repaid = (self.space_repaid.max(now) + self.spacing).min(now + HOUR);
    }

    /// Returns the time until the limit allows another copy, or zero if it allows one now.
    pub fn wait_for_copy(&self, now: Instant) -> Duration {
        (self.space_repaid + self.spacing).saturating_duration_since(now + HOUR)
    }
}

/// Delays each retry by a tenth of the time since the first failure, so a short outage adds only a short delay.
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
        let mut budget = CopyBudget::new(NonZeroU32::new(copies_per_hour), start);

        let mut starts = Vec::new();
        for second in 0..seconds {
            let now = start + 24 * HOUR + second * SECOND;
            if budget.has_time(now) && budget.wait_for_copy(now).is_zero() {
                budget.spend_time(now, SECOND);
                budget.spend_copy(now, 1);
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
        let mut budget = CopyBudget::new(None, start);
        budget.spend_time(start, 300 * SECOND);
        assert!(budget.has_time(start + 300 * SECOND));
    }

    #[test]
    fn default_limit_counts_bytes_but_allows_30_copies_of_any_size() {
        let count_burst = |bytes: u64| {
            let now = Instant::now();
            let mut budget = CopyBudget::new(None, now);
            let mut copies = 0;
            while budget.wait_for_copy(now).is_zero() {
                budget.spend_copy(now, bytes);
                copies += 1;
            }
            copies
        };
        assert_eq!([1 << 20, 16 << 20, 1 << 30, u64::MAX].map(count_burst), [1_024, 64, 30, 30]);
    }

    #[test]
    fn counted_copies_are_spread_over_the_hour_after_a_burst() {
        assert_eq!(start_seconds(3, 4_000), [0, 1, 2, 1_200, 2_400, 3_600]);
    }
}
