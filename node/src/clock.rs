//! Converts between the node's wall clock, its monotonic clock, and the leader's wall clock.

use std::sync::atomic::{AtomicI64, Ordering};

pub(crate) use tidewire_metrics::clock::{mono_ms, wall_ms as now_ms, wall_us as now_us};

/// The smallest difference between this node's clock and the leader's that counts as clock skew. A
/// delayed heartbeat could explain a smaller difference.
const MIN_OFFSET_MS: u64 = 10_000;

/// The leader's wall-clock time at the origin of this node's monotonic clock, or 0 if unknown.
/// Unlike the difference of the wall clocks, it stays valid when this node's wall clock is set.
static LEADER_ORIGIN_MS: AtomicI64 = AtomicI64::new(0);

/// Records the time that the leader has just sent.
pub(crate) fn set_leader_time(wall_ms: i64) {
    LEADER_ORIGIN_MS
        .store(wall_ms.saturating_sub(ClockReading::now().monotonic_ms), Ordering::Relaxed);
}

/// Returns the leader's wall-clock time, if it is known to differ from this node's.
pub(crate) fn differing_leader_time() -> Option<i64> {
    let origin_ms = LEADER_ORIGIN_MS.load(Ordering::Relaxed);
    let now = ClockReading::now();
    let leader_ms = origin_ms.saturating_add(now.monotonic_ms);
    (origin_ms != 0 && leader_ms.abs_diff(now.wall_ms) >= MIN_OFFSET_MS).then_some(leader_ms)
}

/// A simultaneous reading of both clocks. Durations use the monotonic one, which cannot be
/// adjusted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockReading {
    /// Wall-clock milliseconds since the Unix epoch.
    pub(crate) wall_ms: i64,
    /// See [`mono_ms`].
    pub(crate) monotonic_ms: i64,
}

impl ClockReading {
    pub(crate) fn now() -> Self {
        Self { wall_ms: now_ms(), monotonic_ms: i64::try_from(mono_ms()).unwrap_or(i64::MAX) }
    }

    /// Converts wall-clock time to monotonic time. A future time, caused by clock skew, is clamped
    /// to now so that ages are not understated.
    pub(crate) fn to_monotonic(self, wall_ms: i64) -> i64 {
        self.monotonic_ms - (self.wall_ms - wall_ms).max(0)
    }

    /// Converts monotonic time to wall-clock time.
    pub(crate) fn to_wall(self, monotonic_ms: i64) -> i64 {
        self.wall_ms - (self.monotonic_ms - monotonic_ms)
    }
}
