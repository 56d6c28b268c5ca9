//! Measures how fast the disk fills, and predicts when it is full.
//!
//! Times are in days of boottime, so that a clock jump does not change a rate. The history before the node started comes from the audit
//! files.

use super::LogFile;
use crate::config::AuditRetention;
use claviger_core::time::{DAY_MS, UnixMs};
use std::collections::VecDeque;

const HOUR: f64 = 1.0 / 24.0;
const MINUTE: f64 = HOUR / 60.0;
const WEEK: f64 = 7.0;
/// Setting up a cluster writes fewer bytes than this to the audit log. Any larger amount counts as real load, even in the first hour.
const SETUP_BYTES_MAX: f64 = 512.0 * 1_024.0;

/// Hourly values of the last week, oldest first.
#[derive(Default)]
struct Series(VecDeque<Sample>);

#[derive(Clone, Copy)]
struct Sample {
    day: f64,
    bytes: f64,
}

impl Series {
    fn add(&mut self, sample: Sample) {
        if self.0.back().is_none_or(|last| sample.day >= last.day + HOUR) {
            self.0.push_back(sample);
        }
        while self.0.len() > 3 && self.0[1].day <= sample.day - WEEK {
            self.0.pop_front();
        }
    }

    /// The average growth per day in the `days` before `now`, or since the first sample.
    fn average_growth(&self, now: Sample, days: f64) -> f64 {
        let day = now.day - days;
        let next = self.0.partition_point(|sample| sample.day <= day);
        let after = self.0.get(next).copied().unwrap_or(now);
        let start = match next.checked_sub(1).map(|index| self.0[index]) {
            Some(before) => Sample { day, bytes: before.bytes + slope(before, after) * (day - before.day) },
            None => after,
        };

        let bytes = now.bytes - start.bytes;
        let span_min = if bytes > SETUP_BYTES_MAX { MINUTE } else { HOUR };
        bytes / (now.day - start.day).max(span_min)
    }

    /// Returns how many bytes the series loses per day. Returns 0 unless both halves of the series have lost more than `noise_bytes`,
    /// so that one large download does not count as a trend.
    fn steady_loss(&self, noise_bytes: f64) -> f64 {
        let count = self.0.len();
        let [first, middle, last] = [0, count / 2, count - 1].map(|index| self.0[index]);

        let smaller_loss = (first.bytes - middle.bytes).min(middle.bytes - last.bytes);
        match last.day - first.day >= 1.0 && smaller_loss > noise_bytes {
            true => -slope(first, middle).max(slope(middle, last)),
            false => 0.0,
        }
    }
}

fn slope(from: Sample, to: Sample) -> f64 {
    (to.bytes - from.bytes) / (to.day - from.day)
}

pub(crate) struct GrowthHistory {
    /// The bytes that the audit log has written.
    written: Series,
    /// The free space plus the size of the audit log. This sum changes only when other files grow or shrink.
    available: Series,
}

/// In bytes per day.
#[derive(Clone, Copy)]
pub(crate) struct GrowthRates {
    pub audit_log: f64,
    other_files: f64,
}

impl GrowthHistory {
    /// Reconstructs the growth history from the audit files. `now` (wall clock) and `today` (days of boottime) must be the same moment.
    pub fn from_files(files: &[LogFile], written_bytes: u64, now: UnixMs, today: f64) -> GrowthHistory {
        let mut bytes = written_bytes as f64;
        let mut samples = VecDeque::from([Sample { day: today, bytes }]);
        let mut earliest = now;

        for file in files.iter().rev() {
            bytes -= file.bytes as f64;
            if let Some(start) = file.start.filter(|start| start.time < earliest) {
                samples.push_front(Sample { day: today - now.ms_since(start.time) as f64 / DAY_MS as f64, bytes });
                earliest = start.time;
            }
        }
        GrowthHistory { written: Series(samples), available: Series::default() }
    }

    /// Adds a sample and returns the growth rates. Other files on the disk may grow or shrink by up to `noise_bytes` without counting
    /// as a trend.
    pub fn measure(&mut self, day: f64, written_bytes: u64, available_bytes: u64, noise_bytes: u64) -> GrowthRates {
        let now = Sample { day, bytes: written_bytes as f64 };
        self.written.add(now);
        self.available.add(Sample { day, bytes: available_bytes as f64 });

        GrowthRates {
            // Use the higher of two averages. The daily average shows new load early, and the weekly average keeps a quiet Sunday from
            // hiding the usual load.
            audit_log: self.written.average_growth(now, 1.0).max(self.written.average_growth(now, WEEK)),
            other_files: self.available.steady_loss(noise_bytes as f64),
        }
    }
}

impl GrowthRates {
    /// Returns the number of days until the disk usage has grown by `room_bytes`. Returns None if the growth stops before that point.
    pub fn days_until_full(self, room_bytes: u64, log_bytes: u64, retention: AuditRetention) -> Option<f64> {
        let bytes_of_days = |days: u64| self.audit_log * days as f64;
        let by_age = retention.keep_days.map_or(f64::INFINITY, bytes_of_days);
        let by_size = retention.keep_bytes.map_or(f64::INFINITY, |bytes| bytes as f64);
        let final_bytes = by_age.min(by_size).max(bytes_of_days(retention.keep_days_min));
        let growth_left = (final_bytes - log_bytes as f64).max(0.0);

        let room = room_bytes as f64;
        let mut days = room / (self.audit_log + self.other_files);
        if self.audit_log * days > growth_left {
            days = (room - growth_left) / self.other_files;
        }
        days.is_finite().then_some(days)
    }
}

#[cfg(test)]
mod tests {
    use super::super::LogStart;
    use super::*;

    const MB: u64 = 1_000_000;
    const NOW: UnixMs = UnixMs(1_000 * DAY_MS);

    fn megabytes(rate: f64) -> u64 {
        (rate / MB as f64).round() as u64
    }

    #[test]
    fn first_minute_of_load_counts_but_a_setup_hardly_does() {
        let rate = |bytes| GrowthHistory::from_files(&[], 0, NOW, 0.0).measure(MINUTE, bytes, 0, 0).audit_log;
        assert_eq!(megabytes(rate(MB)), 1_440);
        assert_eq!(megabytes(rate(MB / 10)), 2);
    }

    #[test]
    fn files_give_the_rate_after_a_restart_despite_a_time_in_the_future() {
        let file = |day| LogFile {
            number: 0,
            bytes: 70 * MB,
            start: Some(LogStart { number: 0, time: UnixMs(day * DAY_MS) }),
        };
        let mut history = GrowthHistory::from_files(&[1, 993, 999, 5_000].map(file), 0, NOW, 0.0);

        assert_eq!(megabytes(history.measure(0.0, 0, 0, 0).audit_log), 140);
        assert_eq!(megabytes(history.measure(6.0, 0, 0, 0).audit_log), 20);
        assert_eq!(megabytes(history.measure(8.0, 0, 0, 0).audit_log), 0);
    }

    #[test]
    fn other_files_count_only_if_they_keep_growing() {
        let rate = |available: [u64; 3]| {
            let mut history = GrowthHistory::from_files(&[], 0, NOW, 0.0);
            let rates = [0, 1, 2].map(|day| history.measure(day as f64, 0, available[day] * MB, 10 * MB));
            megabytes(rates[2].other_files)
        };
        assert_eq!(rate([900, 800, 700]), 100);
        assert_eq!(rate([900, 895, 200]), 0);
    }

    #[test]
    fn disk_fills_unless_a_limit_stops_the_log_in_time() {
        let days = |other_files, keep_bytes, keep_days, keep_days_min| {
            let retention = AuditRetention { keep_days, keep_bytes, keep_days_min };
            GrowthRates { audit_log: 10.0, other_files }.days_until_full(500, 100, retention)
        };
        assert_eq!(days(0.0, None, None, 3), Some(50.0));
        assert_eq!(days(0.0, Some(590), None, 3), None);
        assert_eq!(days(0.0, Some(610), None, 3), Some(50.0));
        assert_eq!(days(0.0, Some(200), None, 61), Some(50.0));
        assert_eq!(days(0.0, None, Some(59), 3), None);
        assert_eq!(days(4.0, Some(200), None, 3), Some(100.0));
    }
}
