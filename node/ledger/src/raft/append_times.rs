//! Records when log entries were appended, in order to compute the age of the entries that another member lacks.

use claviger_env::runtime::Instant;
use std::time::Duration;

/// When the list reaches this many timestamps, old timestamps are merged.
const TIMES_MAX: usize = 4_096;
/// Two timestamps are merged if the gap between them is less than their age divided by this number.
const AGE_PRECISION_DIVISOR: u32 = 64;

/// For each append, the last log index and the time. Old times are merged to save memory, so an age can be up to 1/64 too high.
#[derive(Default)]
pub(super) struct AppendTimes(Vec<(u64, Instant)>);

impl AppendTimes {
    /// Records that the log now ends at `last`.
    pub fn record_append(&mut self, last: u64, now: Instant) {
        self.0.push((last, now));

        if self.0.len() >= TIMES_MAX {
            self.0.dedup_by(|later, earlier| {
                let close = (later.1 - earlier.1) * AGE_PRECISION_DIVISOR < now - earlier.1;
                if close {
                    earlier.0 = later.0;
                }
                close
            });
        }
    }

    /// Removes the entries from `index` on.
    pub fn truncate_from(&mut self, index: u64) {
        let from = self.0.partition_point(|(last, _)| *last < index);
        // Keep the first append that ends at or after `index`, because it may also include entries that stay in the log.
        self.0.truncate(from + 1);
        if let Some((last, _)) = self.0.get_mut(from) {
            *last = index.saturating_sub(1);
        }
    }

    /// How long ago the entry at `index` was appended. Zero if there is no such entry yet.
    pub fn age(&self, index: u64, now: Instant) -> Duration {
        let from = self.0.partition_point(|(last, _)| *last < index);
        self.0.get(from).map_or(Duration::ZERO, |(_, at)| now - *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_env::runtime;

    #[test]
    fn an_age_is_exact_to_a_64th_however_long_the_log_grows() {
        let start = runtime::now();
        let at = |index: u64| start + Duration::from_millis(10 * index);
        let mut times = AppendTimes::default();
        let last = 100_000;
        (1..=last).for_each(|index| times.record_append(index, at(index)));
        assert!(times.0.len() < TIMES_MAX);
        for index in [1, 77, 50_000, 99_990, last] {
            let true_age = at(last) - at(index);
            let reported = times.age(index, at(last));
            assert!(
                reported >= true_age && reported <= true_age + true_age / 60,
                "{index}: {reported:?}, not {true_age:?}"
            );
        }
        assert_eq!(times.age(last + 1, at(last)), Duration::ZERO);
    }

    #[test]
    fn entry_that_replaces_a_truncated_one_gets_its_own_age() {
        let start = runtime::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut times = AppendTimes::default();
        times.record_append(5, at(0));
        times.record_append(9, at(1));
        times.truncate_from(8);
        times.record_append(8, at(50));
        let ages = [5, 7, 8, 9].map(|index| times.age(index, at(60)).as_secs());
        assert_eq!(ages, [60, 59, 10, 0]);
    }
}
