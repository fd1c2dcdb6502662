//! The monotonic and wall clocks of coordinators and nodes.

use std::time::{SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

/// On Linux, `CLOCK_BOOTTIME` includes time spent suspended; `CLOCK_MONOTONIC` does not.
#[cfg(target_os = "linux")]
const MONOTONIC: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const MONOTONIC: ClockId = ClockId::Monotonic;

/// Returns monotonic time in milliseconds, including time spent suspended.
#[must_use]
pub fn mono_ms() -> u64 {
    let time = clock_gettime(MONOTONIC);
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    let nanos = u64::try_from(time.tv_nsec).unwrap_or(0);
    seconds * 1_000 + nanos / 1_000_000
}

/// Returns milliseconds since the Unix epoch. Intended for timestamps; use [`mono_ms`] for leases
/// and deadlines.
#[must_use]
pub fn wall_ms() -> i64 {
    wall_us() / 1_000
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
        let before = mono_ms();
        std::thread::sleep(std::time::Duration::from_millis(5));
        assert!(mono_ms() >= before + 5);
        assert!(wall_ms() > 1_700_000_000_000);
    }
}
