//! Readings of the wall clock and of the monotonic clock, in whole milliseconds.
//!
//! The cores take the time as an argument, so tests must be able to construct these types. That
//! rules out `std::time::Instant`, which also stops while the machine is suspended. Stored data and
//! messages hold plain integers whose names end in `_ms`.

use std::ops::{Add, AddAssign, Sub};
use std::time::Duration;

/// A time of the wall clock, which can be set and differs between machines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WallTime(i64);

impl WallTime {
    /// Creates a time from milliseconds since the Unix epoch.
    #[must_use]
    pub const fn from_millis(millis: i64) -> Self {
        Self(millis)
    }

    /// Returns the milliseconds since the Unix epoch.
    #[must_use]
    pub const fn as_millis(self) -> i64 {
        self.0
    }

    /// Returns the time since `earlier`, or zero if that is later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(if self.0 > earlier.0 { self.0.abs_diff(earlier.0) } else { 0 })
    }

    /// Returns the difference between two times, whichever is later.
    #[must_use]
    pub const fn abs_diff(self, other: Self) -> Duration {
        Duration::from_millis(self.0.abs_diff(other.0))
    }
}

/// A time of one machine's monotonic clock, for timeouts and leases. It can precede the clock's
/// origin, if it was derived from an old [`WallTime`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MonotonicTime(i64);

impl MonotonicTime {
    /// Creates a time from milliseconds since the clock's origin.
    #[must_use]
    pub const fn from_millis(millis: i64) -> Self {
        Self(millis)
    }

    /// Returns the milliseconds since the clock's origin.
    #[must_use]
    pub const fn as_millis(self) -> i64 {
        self.0
    }

    /// Returns the time since `earlier`, or zero if that is later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(if self.0 > earlier.0 { self.0.abs_diff(earlier.0) } else { 0 })
    }
}

/// Implements adding and subtracting a duration. The result saturates.
macro_rules! duration_arithmetic {
    ($time:ty) => {
        impl Add<Duration> for $time {
            type Output = Self;

            fn add(self, duration: Duration) -> Self {
                Self(self.0.saturating_add_unsigned(whole_millis(duration)))
            }
        }

        impl AddAssign<Duration> for $time {
            fn add_assign(&mut self, duration: Duration) {
                *self = *self + duration;
            }
        }

        impl Sub<Duration> for $time {
            type Output = Self;

            fn sub(self, duration: Duration) -> Self {
                Self(self.0.saturating_sub_unsigned(whole_millis(duration)))
            }
        }
    };
}

duration_arithmetic!(WallTime);
duration_arithmetic!(MonotonicTime);

/// Converts a duration for a stored field or a message. Rounds down, and saturates.
#[must_use]
pub fn whole_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_since_a_later_time_is_zero() {
        let early = WallTime::from_millis(-500);
        let late = early + Duration::from_secs(2);
        assert_eq!(late.since(early), Duration::from_secs(2));
        assert_eq!(early.since(late), Duration::ZERO);
        assert_eq!(early.abs_diff(late), Duration::from_secs(2));
    }

    #[test]
    fn arithmetic_saturates() {
        let now = MonotonicTime::from_millis(5);
        assert_eq!((now + Duration::MAX).as_millis(), i64::MAX);
        assert_eq!((now - Duration::MAX).as_millis(), i64::MIN);
        assert_eq!((now - Duration::from_millis(8)).as_millis(), -3);
    }
}
