//! Decides when the consumer groups of a copy are read again while someone is watching them, and
//! for how long a reading may be shown.

use std::time::Duration;

use tidewire_shared::MonotonicTime;

/// The shortest pause between two readings.
const PAUSE_MIN: Duration = Duration::from_secs(5);
/// How long a reading that took no time stays current.
const LIFETIME_MIN: Duration = Duration::from_secs(30);

/// When a node has read the groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SurveyPeriod {
    /// When the leader sent the order.
    pub began: MonotonicTime,
    /// When the answer arrived.
    pub ended: MonotonicTime,
}

impl SurveyPeriod {
    /// Whether the next reading should begin. Readings take at most half of the time.
    #[must_use]
    pub fn is_next_due(self, now: MonotonicTime) -> bool {
        now.since(self.ended) >= self.duration().max(PAUSE_MIN)
    }

    /// Whether the reading may be shown. It outlasts the pause and an equally slow next reading.
    #[must_use]
    pub fn is_current(self, now: MonotonicTime) -> bool {
        now.since(self.ended) <= LIFETIME_MIN + self.duration() * 2
    }

    fn duration(self) -> Duration {
        self.ended.since(self.began)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> MonotonicTime {
        MonotonicTime::from_millis(seconds * 1_000)
    }

    #[test]
    fn slow_reading_is_repeated_later_and_shown_for_longer() {
        let quick = SurveyPeriod { began: at(0), ended: at(1) };
        assert_eq!([5, 6].map(|now| quick.is_next_due(at(now))), [false, true]);
        assert_eq!([33, 34].map(|now| quick.is_current(at(now))), [true, false]);

        let slow = SurveyPeriod { began: at(0), ended: at(60) };
        assert_eq!([119, 120].map(|now| slow.is_next_due(at(now))), [false, true]);
        assert_eq!([185, 300].map(|now| slow.is_current(at(now))), [true, false]);
    }
}
