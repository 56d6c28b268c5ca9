//! The node's clocks: calendar time, and a monotonic stopwatch.

use claviger_core::time::UnixMs;
use std::time::Duration;

pub trait Clock: Send + Sync + 'static {
    /// Calendar time. It may jump in both directions.
    fn now(&self) -> UnixMs;

    /// Time since some fixed point. It never goes back, and counts while the machine is suspended (`CLOCK_BOOTTIME`).
    /// For checks of freshness.
    fn boottime(&self) -> Duration;
}
