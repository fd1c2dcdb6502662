//! Decides when failed requests to a peer are logged: at most once a minute, even if the peer
//! flaps.

use std::time::Duration;

use tidewire_shared::MonotonicTime;

const REPORT_INTERVAL: Duration = Duration::from_mins(1);
/// Number of consecutive failures from which an outage is logged. Fewer are normal under load.
const FAILURES_MIN: u64 = 3;

/// The consecutive failed requests to one peer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PeerOutage {
    failures: u64,
    reported: bool,
    next_report_at: MonotonicTime,
}

impl PeerOutage {
    /// Counts a failure. Returns the number of consecutive failures if a warning is due.
    pub(super) fn fail(&mut self, now: MonotonicTime) -> Option<u64> {
        self.failures += 1;
        if self.failures < FAILURES_MIN || now < self.next_report_at {
            return None;
        }
        self.reported = true;
        self.next_report_at = now + REPORT_INTERVAL;
        Some(self.failures)
    }

    /// Records a response. Returns whether it ends an outage that was logged.
    pub(super) fn end(&mut self) -> bool {
        self.failures = 0;
        std::mem::take(&mut self.reported)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> MonotonicTime {
        MonotonicTime::from_millis(second * 1_000)
    }

    #[test]
    fn outage_is_reported_once_a_minute_and_its_end_once() {
        let mut outage = PeerOutage::default();
        let reports: Vec<_> = (0..130).filter_map(|second| outage.fail(at(second))).collect();
        assert_eq!(reports, [3, 63, 123]);
        assert!(outage.end());
        assert!((130..140).all(|second| outage.fail(at(second)).is_none()), "flapping");
        assert!(!outage.end());
    }
}
