//! Converts between wall-clock time and monotonic time.

pub(crate) use tidewire_metrics::clock::{mono_ms, wall_ms as now_ms, wall_us as now_us};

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
