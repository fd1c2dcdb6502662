//! What the leader knows about a node's wall clock.
//!
//! The leader's own clock may be the wrong one, so a difference alone moves no shard. A clock
//! counts as wrong only after a shard has reported that it cannot write because of that clock.

/// A change of a node's clock offset by this much means that a clock was set.
const MIN_CORRECTION_MS: u64 = 60_000;
/// How long a clock counts as wrong after its last error. The node is then tried again, because the
/// brokers' clocks may have been corrected instead of the node's.
const RETRY_MS: u64 = 600_000;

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
    last_reported_ms: u64,
    /// Whether the latest heartbeat has reported the error.
    is_current: bool,
}

impl NodeClock {
    /// Records whether a heartbeat reports an error because of the clock.
    pub(crate) fn record_heartbeat(&mut self, has_error: bool, now_ms: u64) {
        match &mut self.error {
            Some(error) if !has_error => error.is_current = false,
            // Keep the first offset. A shard reports its error until its next attempt, even if the
            // clock was corrected.
            Some(error) if error.is_current => error.last_reported_ms = now_ms,
            _ if has_error => {
                self.error = self.offset_ms.map(|offset_ms| ClockError {
                    offset_ms,
                    last_reported_ms: now_ms,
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
            .is_some_and(|(own, other)| own.abs_diff(other) < MIN_CORRECTION_MS)
    }

    /// Whether the clock has caused an error recently, and has not been set since.
    pub(crate) fn is_wrong(&self, now_ms: u64) -> bool {
        self.error.zip(self.offset_ms).is_some_and(|(error, offset_ms)| {
            error.offset_ms.abs_diff(offset_ms) < MIN_CORRECTION_MS
                && now_ms.saturating_sub(error.last_reported_ms) < RETRY_MS
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_is_wrong_from_an_error_until_it_is_set_or_due_for_a_retry() {
        let mut clock = NodeClock { offset_ms: Some(7_200_000), error: None };
        clock.record_heartbeat(false, 0);
        assert!(!clock.is_wrong(0));

        clock.record_heartbeat(true, 0);
        assert!(clock.is_wrong(RETRY_MS - 1) && !clock.is_wrong(RETRY_MS));

        clock.offset_ms = Some(3);
        clock.record_heartbeat(true, 500);
        assert!(!clock.is_wrong(500));
    }
}
