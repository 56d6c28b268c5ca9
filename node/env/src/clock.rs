//! The node's clocks: calendar time, and a monotonic stopwatch.

use claviger_core::time::UnixMs;
use std::time::Duration;

pub trait Clock: Send + Sync + 'static {
    /// Calendar time. It may jump in both directions.
    fn now(&self) -> UnixMs;

    /// Returns the time since some fixed point, for checking how fresh data is. This clock never goes back, and keeps counting while
    /// the machine is suspended (`CLOCK_BOOTTIME`).
    fn boottime(&self) -> Duration;
}
