//! The monotonic and wall clocks of coordinators and nodes.

use std::time::{SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};
use tidewire_shared::{MonotonicTime, WallTime};

/// On Linux, `CLOCK_BOOTTIME` includes time spent suspended; `CLOCK_MONOTONIC` does not.
#[cfg(target_os = "linux")]
const MONOTONIC: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const MONOTONIC: ClockId = ClockId::Monotonic;

/// Reads the monotonic clock, which includes time spent suspended.
#[must_use]
pub fn monotonic_now() -> MonotonicTime {
    let time = clock_gettime(MONOTONIC);
    MonotonicTime::from_millis(time.tv_sec * 1_000 + time.tv_nsec / 1_000_000)
}

/// Reads the wall clock. Intended for timestamps; use [`monotonic_now`] for leases and deadlines.
#[must_use]
pub fn wall_now() -> WallTime {
    WallTime::from_millis(wall_us() / 1_000)
}

/// Returns microseconds since the Unix epoch.
#[must_use]
pub fn wall_us() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_micros()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clocks_move_forward() {
        let before = monotonic_now();
        std::thread::sleep(std::time::Duration::from_millis(5));
        assert!(monotonic_now().since(before).as_millis() >= 5);
        assert!(wall_now().as_millis() > 1_700_000_000_000);
    }
}
