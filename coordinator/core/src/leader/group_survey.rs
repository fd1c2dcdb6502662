//! Decides when the consumer groups of a copy are read again while someone is watching them, and
//! for how long a reading may be shown.

use std::time::Duration;

use tidewire_shared::MonotonicTime;

/// The shortest pause before a reading that nobody waits for.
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
    /// Returns how long it is until any next reading may begin. Readings then take at most half of
    /// the time, however often they are requested.
    #[must_use]
    pub fn remaining_pause(self, now: MonotonicTime) -> Duration {
        self.duration().saturating_sub(now.since(self.ended))
    }

    /// Whether the next reading should begin, although no caller waits for it.
    #[must_use]
    pub fn is_next_due(self, now: MonotonicTime) -> bool {
        self.remaining_pause(now).is_zero() && now.since(self.ended) >= PAUSE_MIN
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

    #[test]
    fn pause_is_as_long_as_the_reading_before_it() {
        let period = SurveyPeriod { began: at(0), ended: at(3) };
        let pauses = [3, 5, 6, 9].map(|now| period.remaining_pause(at(now)).as_secs());
        assert_eq!(pauses, [3, 1, 0, 0]);
    }
}
