//! Converts between the node's wall clock, its monotonic clock, and the leader's wall clock.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

pub(crate) use tidewire_metrics::clock::{monotonic_now, wall_now, wall_us as now_us};
use tidewire_shared::{MonotonicTime, WallTime};

/// The smallest difference between this node's clock and the leader's that counts as clock skew. A
/// delayed heartbeat could explain a smaller difference.
const MIN_OFFSET: Duration = Duration::from_secs(10);

/// The leader's wall-clock time at the origin of this node's monotonic clock, or 0 if unknown.
/// Unlike the difference of the wall clocks, it stays valid when this node's wall clock is set.
static LEADER_ORIGIN_MS: AtomicI64 = AtomicI64::new(0);

/// Records the time that the leader has just sent.
pub(crate) fn set_leader_time(time: WallTime) {
    let origin_ms = time.as_millis().saturating_sub(monotonic_now().as_millis());
    LEADER_ORIGIN_MS.store(origin_ms, Ordering::Relaxed);
}

/// Returns the leader's wall-clock time, if it is known to differ from `reading`, a time from this
/// node's clock. The clock itself proves nothing, because it may have been set since.
pub(crate) fn differing_leader_time(reading: WallTime) -> Option<WallTime> {
    let origin_ms = LEADER_ORIGIN_MS.load(Ordering::Relaxed);
    let leader_time = WallTime::from_millis(origin_ms.saturating_add(monotonic_now().as_millis()));
    (origin_ms != 0 && leader_time.abs_diff(reading) >= MIN_OFFSET).then_some(leader_time)
}

/// A simultaneous reading of both clocks. Durations use the monotonic one, which cannot be
/// adjusted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockReading {
    pub(crate) wall: WallTime,
    pub(crate) monotonic: MonotonicTime,
}

impl ClockReading {
    pub(crate) fn now() -> Self {
        Self { wall: wall_now(), monotonic: monotonic_now() }
    }

    /// Converts wall-clock time to monotonic time. A future time, caused by clock skew, is clamped
    /// to now so that ages are not understated.
    pub(crate) fn to_monotonic(self, time: WallTime) -> MonotonicTime {
        self.monotonic - self.wall.since(time)
    }

    /// Converts a monotonic time that is not later than this reading to wall-clock time.
    pub(crate) fn to_wall(self, time: MonotonicTime) -> WallTime {
        self.wall - self.monotonic.since(time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_reading_differs_from_the_leader_after_the_clock_is_set() {
        set_leader_time(wall_now());

        assert!(differing_leader_time(wall_now() - Duration::from_hours(2)).is_some());
        assert!(differing_leader_time(wall_now()).is_none());
    }
}
