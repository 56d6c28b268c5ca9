//! Detects jumps of this node's wall clock: it moves more, or less, than the time that has elapsed. One bad time source
//! sets the clocks of all voters, so their agreement does not prove that they are right.

use claviger_core::decide::AHEAD_MS_MAX;
use claviger_core::time::UnixMs;
use claviger_env::clock::Clock;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// Nothing is destroyed for this long after a clock jump. Operators have that time to correct the clocks.
const DISTRUSTED_FOR: Duration = Duration::from_secs(86_400);
/// Schedules are moved back only after the clock has been steady for this long.
const SETTLED_AFTER: Duration = Duration::from_secs(600);

pub(crate) struct ClockWatch {
    clock: Arc<dyn Clock>,
    state: Mutex<ClockWatchState>,
}

struct ClockWatchState {
    /// Wall clock minus boottime at the last reading, in milliseconds.
    offset_ms: i64,
    jump: Option<ClockJump>,
    /// True if most voters had the same time when they were last asked, and the clock has not jumped since.
    confirmed: bool,
}

#[derive(Clone, Copy)]
struct ClockJump {
    /// When the last jump was seen, in boottime.
    at: Duration,
    /// The offset before the first jump.
    offset_before_ms: i64,
}

#[derive(Clone, Copy)]
pub(crate) struct ClockReading {
    pub now: UnixMs,
    /// What the wall clock would show without the jumps of the last day.
    pub without_jumps: UnixMs,
    /// Time since the last jump, if that is less than a day.
    pub since_jump: Option<Duration>,
    pub confirmed: bool,
}

impl ClockReading {
    /// The earlier of the wall clock with and without its jumps: both agree that this time has passed.
    pub(crate) fn earliest_time(&self) -> UnixMs {
        self.now.min(self.without_jumps)
    }

    pub(crate) fn has_no_recent_jump(&self) -> bool {
        self.since_jump.is_none_or(|since| since >= SETTLED_AFTER)
    }
}

impl ClockWatch {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        let offset_ms = wall_clock_minus_boottime_ms(clock.now(), clock.boottime());
        ClockWatch { clock, state: Mutex::new(ClockWatchState { offset_ms, jump: None, confirmed: false }) }
    }

    /// Call it often: a jump that is undone between two readings is not detected.
    pub(crate) fn read_and_detect_jump(&self) -> ClockReading {
        let mut state = self.state.lock();
        let (now, elapsed) = (self.clock.now(), self.clock.boottime());
        let (before, offset) = (state.offset_ms, wall_clock_minus_boottime_ms(now, elapsed));
        state.offset_ms = offset;
        state.jump = state.jump.filter(|jump| elapsed.saturating_sub(jump.at) < DISTRUSTED_FOR);
        if offset.abs_diff(before) > AHEAD_MS_MAX {
            tracing::error!(
                seconds = offset.saturating_sub(before) / 1_000,
                clock = %now,
                "this node's clock has leapt: it destroys nothing for a day; check the time of all nodes"
            );
            let offset_before_ms = state.jump.map_or(before, |jump| jump.offset_before_ms);
            (state.jump, state.confirmed) = (Some(ClockJump { at: elapsed, offset_before_ms }), false);
        }
        let jumped_ms = state.jump.map_or(0, |jump| offset.saturating_sub(jump.offset_before_ms));
        ClockReading {
            now,
            without_jumps: UnixMs(now.0.saturating_add_signed(jumped_ms.saturating_neg())),
            since_jump: state.jump.map(|jump| elapsed.saturating_sub(jump.at)),
            confirmed: state.confirmed,
        }
    }

    pub(crate) fn set_confirmed_by_voters(&self, confirmed: bool) {
        self.state.lock().confirmed = confirmed;
    }
}

fn wall_clock_minus_boottime_ms(now: UnixMs, elapsed: Duration) -> i64 {
    i64::try_from(now.0).unwrap_or(i64::MAX) - elapsed.as_millis() as i64
}
