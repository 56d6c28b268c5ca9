//! The machine's clocks.

use claviger_core::time::UnixMs;
use claviger_env::clock::Clock;
use rustix::time::{ClockId, Timespec, clock_gettime};
use std::time::Duration;

/// Reads `CLOCK_REALTIME` and `CLOCK_BOOTTIME`.
pub struct MachineClock;

impl Clock for MachineClock {
    fn now(&self) -> UnixMs {
        let since = timespec_to_duration(clock_gettime(ClockId::Realtime));
        UnixMs(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }

    fn boottime(&self) -> Duration {
        timespec_to_duration(clock_gettime(ClockId::Boottime))
    }
}

/// Returns the time since the epoch. A time before the epoch is treated as the epoch.
fn timespec_to_duration(at: Timespec) -> Duration {
    let seconds = u64::try_from(at.tv_sec);
    let nanos = u32::try_from(at.tv_nsec);
    Duration::new(seconds.unwrap_or(0), nanos.unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boottime_is_monotonic_and_wall_clock_is_recent() {
        let mut last = MachineClock.boottime();
        for _ in 0..1_000 {
            let now = MachineClock.boottime();
            assert!(now >= last);
            last = now;
        }
        assert!(MachineClock.now() > UnixMs(1_700_000_000_000));
    }
}
