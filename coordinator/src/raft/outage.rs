//! Decides when failed requests to a peer are logged: at most once a minute, even if the peer
//! flaps.

const REPORT_INTERVAL_MS: u64 = 60_000;
/// Number of consecutive failures from which an outage is logged. Fewer are normal under load.
const FAILURES_MIN: u64 = 3;

/// The consecutive failed requests to one peer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PeerOutage {
    failures: u64,
    reported: bool,
    next_report_ms: u64,
}

impl PeerOutage {
    /// Counts a failure. Returns the number of consecutive failures if a warning is due.
    pub(super) fn fail(&mut self, now_ms: u64) -> Option<u64> {
        self.failures += 1;
        if self.failures < FAILURES_MIN || now_ms < self.next_report_ms {
            return None;
        }
        self.reported = true;
        self.next_report_ms = now_ms + REPORT_INTERVAL_MS;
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

    #[test]
    fn outage_is_reported_once_a_minute_and_its_end_once() {
        let mut outage = PeerOutage::default();
        let reports: Vec<_> = (0..130).filter_map(|second| outage.fail(second * 1_000)).collect();
        assert_eq!(reports, [3, 63, 123]);
        assert!(outage.end());
        assert!((130..140).all(|second| outage.fail(second * 1_000).is_none()), "flapping");
        assert!(!outage.end());
    }
}
