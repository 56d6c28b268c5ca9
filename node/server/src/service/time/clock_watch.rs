//! Detects jumps of this node's wall clock. A jump means that the clock moved by more or less than the elapsed time. One bad time source
//! can set the clocks of all voters, so their agreement does not prove that they are right. The last jump is stored on disk, because
//! after a restart a node cannot distinguish a jump from its downtime.

use claviger_core::codec::{Canonical, Malformed, Reader, Writer};
use claviger_core::decide::AHEAD_MS_MAX;
use claviger_core::time::UnixMs;
use claviger_env::clock::Clock;
use claviger_env::disk::{Batch, Disk, DiskFailed, Space};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// Nothing is destroyed until the node has run for this long after a clock jump. Operators have that time to correct the clocks.
const DISTRUSTED_FOR: Duration = Duration::from_secs(86_400);
/// Schedules are moved back only after the clock has been steady for this long.
const SETTLED_AFTER: Duration = Duration::from_secs(600);
/// The key of the [`StoredJump`] in [`Space::Node`].
const JUMP_KEY: &[u8] = b"clock-leap";
const FORMAT: u16 = 1;
/// How often the age of a jump is stored. A restart loses the age gained since the last store, so the clock stays distrusted for up to
/// this much longer.
const STORE_EVERY: Duration = Duration::from_secs(60);

pub(crate) struct ClockWatch {
    clock: Arc<dyn Clock>,
    disk: Arc<dyn Disk>,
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
    /// When the jump was last stored or loaded, in boottime.
    stored_at: Duration,
    /// How long the node had run since the last jump, at `stored_at`.
    stored_age: Duration,
    /// The wall clock minus boottime before the first jump, in milliseconds.
    offset_before_ms: i64,
}

impl ClockJump {
    fn age(&self, boottime: Duration) -> Duration {
        self.stored_age.saturating_add(boottime.saturating_sub(self.stored_at))
    }
}

/// The on-disk form of a [`ClockReading`] that was taken after a jump.
struct StoredJump {
    now: UnixMs,
    without_jumps: UnixMs,
    age_ms: u64,
}

impl Canonical for StoredJump {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).u64(self.now.0).u64(self.without_jumps.0).u64(self.age_ms);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("the record of the node's clock has an unknown format"));
        }
        Ok(StoredJump { now: UnixMs::read(r)?, without_jumps: UnixMs::read(r)?, age_ms: r.u64()? })
    }
}

impl StoredJump {
    /// Returns what the clock would show without its jumps, given that it shows `now` after a restart. The operator may have corrected
    /// the clock in the meantime.
    fn without_jumps_after_restart(&self, now: UnixMs) -> UnixMs {
        let was_set_forward_again = self.now < self.without_jumps && self.without_jumps <= now;
        if was_set_forward_again { now } else { self.without_jumps.plus_ms(now.ms_since(self.now)) }
    }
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
    /// Returns the earlier of two times: the wall clock, and the wall clock without its jumps. So both clocks have reached the result.
    pub(crate) fn earliest_time(&self) -> UnixMs {
        self.now.min(self.without_jumps)
    }

    pub(crate) fn has_no_recent_jump(&self) -> bool {
        self.since_jump.is_none_or(|since| since >= SETTLED_AFTER)
    }
}

impl ClockWatch {
    /// Creates the watch, and loads the last jump from the disk if one is stored.
    pub(crate) fn load(clock: Arc<dyn Clock>, disk: Arc<dyn Disk>) -> Result<Self, DiskFailed> {
        let now = clock.now();
        let elapsed = clock.boottime();

        let jump = disk.read(Space::Node, JUMP_KEY)?.map(|bytes| {
            // Even if the stored value cannot be parsed, its presence shows that there was a jump.
            let stored = StoredJump::from_bytes(&bytes).unwrap_or(StoredJump { now, without_jumps: now, age_ms: 0 });
            let stored_age = Duration::from_millis(stored.age_ms);
            tracing::warn!(
                minutes_left = DISTRUSTED_FOR.saturating_sub(stored_age).as_secs() / 60,
                "this node's clock jumped before the node restarted, so the node still destroys no keys or objects; check the \
                 time of all nodes"
            );
            let offset_before_ms = wall_clock_minus_boottime_ms(stored.without_jumps_after_restart(now), elapsed);
            ClockJump { stored_at: elapsed, stored_age, offset_before_ms }
        });

        let state = ClockWatchState { offset_ms: wall_clock_minus_boottime_ms(now, elapsed), jump, confirmed: false };
        Ok(ClockWatch { clock, disk, state: Mutex::new(state) })
    }

    /// Call it often: a jump that is undone between two readings is not detected.
    pub(crate) fn read_and_detect_jump(&self) -> ClockReading {
        let mut state = self.state.lock();
        let now = self.clock.now();
        let elapsed = self.clock.boottime();
        let before = state.offset_ms;
        let offset = wall_clock_minus_boottime_ms(now, elapsed);
        state.offset_ms = offset;

        let has_ended = state.jump.take_if(|jump| jump.age(elapsed) >= DISTRUSTED_FOR).is_some();
        let has_jumped = offset.abs_diff(before) > AHEAD_MS_MAX;
        if has_jumped {
            let offset_before_ms = state.jump.map_or(before, |jump| jump.offset_before_ms);
            state.jump = Some(ClockJump { stored_at: elapsed, stored_age: Duration::ZERO, offset_before_ms });
            state.confirmed = false;
        }

        let jumped_ms = state.jump.map_or(0, |jump| offset.saturating_sub(jump.offset_before_ms));
        let reading = ClockReading {
            now,
            without_jumps: UnixMs(now.0.saturating_add_signed(jumped_ms.saturating_neg())),
            since_jump: state.jump.map(|jump| jump.age(elapsed)),
            confirmed: state.confirmed,
        };

        if has_jumped || has_ended || state.jump.is_some_and(|jump| elapsed >= jump.stored_at + STORE_EVERY) {
            state.jump = state.jump.map(|jump| ClockJump { stored_at: elapsed, stored_age: jump.age(elapsed), ..jump });
            self.store_jump(&reading);
        }

        if has_jumped {
            tracing::error!(
                seconds = offset.saturating_sub(before) / 1_000,
                clock = %now,
                "this node's clock has jumped, so the node destroys no keys or objects for a day; check the time of all nodes"
            );
        }

        reading
    }

    /// Queues the write, and does not wait for it. A disk failure is still noticed: the ledger's next write fails too, and that stops the
    /// node.
    fn store_jump(&self, reading: &ClockReading) {
        let ClockReading { now, without_jumps, .. } = *reading;
        let mut batch = Batch::default();
        match reading.since_jump.map(|age| StoredJump { now, without_jumps, age_ms: age.as_millis() as u64 }) {
            Some(stored) => batch.put(Space::Node, JUMP_KEY, stored.to_bytes()),
            None => batch.delete(Space::Node, JUMP_KEY),
        };

        drop(self.disk.write(batch));
    }

    pub(crate) fn set_confirmed_by_voters(&self, confirmed: bool) {
        self.state.lock().confirmed = confirmed;
    }
}

fn wall_clock_minus_boottime_ms(now: UnixMs, elapsed: Duration) -> i64 {
    i64::try_from(now.0).unwrap_or(i64::MAX) - elapsed.as_millis() as i64
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_env::memory_disk::MemoryDisk;

    const HOUR_MS: u64 = 3_600_000;

    /// The wall clock and boottime, in hours.
    struct ManualClock(Mutex<(u64, u64)>);

    impl Clock for ManualClock {
        fn now(&self) -> UnixMs {
            UnixMs(self.0.lock().0 * HOUR_MS)
        }
        fn boottime(&self) -> Duration {
            Duration::from_millis(self.0.lock().1 * HOUR_MS)
        }
    }

    /// Boots a node with its clock at `start`, and reads each pair of wall clock and boottime. Returns the last time without jumps,
    /// and the age of the jump. All are in hours.
    fn boot_and_read(disk: &Arc<MemoryDisk>, start: u64, readings: &[(u64, u64)]) -> (u64, Option<u64>) {
        let clock = Arc::new(ManualClock(Mutex::new((start, 0))));
        let watch = ClockWatch::load(clock.clone(), disk.clone()).unwrap();
        let mut last = watch.read_and_detect_jump();
        for reading in readings {
            *clock.0.lock() = *reading;
            last = watch.read_and_detect_jump();
        }
        (last.without_jumps.0 / HOUR_MS, last.since_jump.map(|age| age.as_secs() / 3_600))
    }

    #[tokio::test]
    async fn jump_is_kept_until_the_node_has_run_for_a_day() {
        let disk = Arc::default();
        assert_eq!(boot_and_read(&disk, 100, &[(900, 0)]), (100, Some(0)));
        assert_eq!(boot_and_read(&disk, 950, &[(970, 20)]), (170, Some(20)));
        assert_eq!(boot_and_read(&disk, 970, &[(973, 3)]), (173, Some(23)));
        assert_eq!(boot_and_read(&disk, 973, &[(974, 1)]), (974, None));
        assert_eq!(boot_and_read(&disk, 974, &[]), (974, None));
    }

    #[tokio::test]
    async fn clock_may_be_corrected_while_the_node_is_down() {
        for (wrong, after_restart, without_jumps) in [(900, 101, 100), (10, 101, 101), (10, 11, 101)] {
            let disk = Arc::default();
            boot_and_read(&disk, 100, &[(wrong, 0)]);
            assert_eq!(boot_and_read(&disk, after_restart, &[]), (without_jumps, Some(0)));
        }
    }

    #[tokio::test]
    async fn unreadable_value_counts_as_a_new_jump() {
        let disk = Arc::<MemoryDisk>::default();
        let mut batch = Batch::default();
        batch.put(Space::Node, JUMP_KEY, &b"?"[..]);
        disk.write(batch).await.unwrap();
        assert_eq!(boot_and_read(&disk, 100, &[]), (100, Some(0)));
    }
}
