//! What the leader knows about a node's wall clock.
//!
//! The leader's own clock may be the wrong one, so a difference alone moves no shard. A clock
//! counts as wrong only after a shard has reported that it cannot write because of that clock.

use std::time::Duration;

use tidewire_shared::MonotonicTime;

/// A change of a node's clock offset by this much means that a clock was set.
const MIN_CORRECTION: Duration = Duration::from_mins(1);
/// How long a clock counts as wrong after its last error. The node is then tried again, because the
/// brokers' clocks may have been corrected instead of the node's.
const RETRY_AFTER: Duration = Duration::from_mins(10);

/// The clock of one node process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeClock {
    /// How far the node's clock is ahead of the leader's, if the node reports its time.
    pub offset_ms: Option<i64>,
    error: Option<ClockError>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ClockError {
    /// The clock offset when the error was first reported.
    offset_ms: i64,
    last_reported_at: MonotonicTime,
    /// Whether the latest heartbeat has reported the error.
    is_current: bool,
}

impl NodeClock {
    /// Records whether a heartbeat reports an error because of the clock.
    pub(crate) fn record_heartbeat(&mut self, has_error: bool, now: MonotonicTime) {
        match &mut self.error {
            Some(error) if !has_error => error.is_current = false,
            // Keep the first offset. A shard reports its error until its next attempt, even if the
            // clock was corrected.
            Some(error) if error.is_current => error.last_reported_at = now,
            _ if has_error => {
                self.error = self.offset_ms.map(|offset_ms| ClockError {
                    offset_ms,
                    last_reported_at: now,
                    is_current: true,
                });
            }
            _ => {}
        }
    }

    /// Whether the two clocks are known to agree, so that the brokers would treat them alike.
    pub(crate) fn agrees_with(&self, other: &Self) -> bool {
        self.offset_ms
            .zip(other.offset_ms)
            .is_some_and(|(own, other)| Duration::from_millis(own.abs_diff(other)) < MIN_CORRECTION)
    }

    /// Whether the clock has caused an error recently, and has not been set since.
    pub(crate) fn is_wrong(&self, now: MonotonicTime) -> bool {
        self.error.zip(self.offset_ms).is_some_and(|(error, offset_ms)| {
            Duration::from_millis(error.offset_ms.abs_diff(offset_ms)) < MIN_CORRECTION
                && now.since(error.last_reported_at) < RETRY_AFTER
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: i64) -> MonotonicTime {
        MonotonicTime::from_millis(millis)
    }

    #[test]
    fn clock_is_wrong_from_an_error_until_it_is_set_or_due_for_a_retry() {
        let mut clock = NodeClock { offset_ms: Some(7_200_000), error: None };
        clock.record_heartbeat(false, at(0));
        assert!(!clock.is_wrong(at(0)));

        clock.record_heartbeat(true, at(0));
        assert!(clock.is_wrong(at(-1) + RETRY_AFTER) && !clock.is_wrong(at(0) + RETRY_AFTER));

        clock.offset_ms = Some(3);
        clock.record_heartbeat(true, at(500));
        assert!(!clock.is_wrong(at(500)));
    }
}
