//! Measures the pauses between the arrivals of a shard's records. Times are monotonic milliseconds.

/// A written record that takes this long to arrive was held back by an open transaction.
const STALL_MS: u64 = 1_000;

/// Tracks the longest pause that ends after the fault.
#[derive(Clone, Copy, Debug, Default)]
pub struct PauseTracker {
    last_ms: Option<u64>,
    fault_ms: Option<u64>,
    /// Whether records arrived more than once before the fault. Otherwise a long pause may only
    /// mean that the source was idle, so no pause is reported.
    flowing: bool,
    longest_ms: Option<u64>,
    /// The start and end of the request for the end offsets, until a record follows it.
    end_request_ms: Option<(u64, u64)>,
}

impl PauseTracker {
    /// Notes that a record arrived.
    pub fn record(&mut self, now_ms: u64) {
        let mut pause_ms =
            self.last_ms.replace(now_ms).map(|last_ms| now_ms.saturating_sub(last_ms));
        if let Some((from_ms, to_ms)) = self.end_request_ms.take() {
            pause_ms = pause_ms.map(|ms| ms.saturating_sub(to_ms.saturating_sub(from_ms)));
            let waited_ms = now_ms.saturating_sub(to_ms);
            // An open transaction held this record back, so the source was not idle, even though
            // too few records arrived before the fault to show that. The pauses measured so far may
            // still be idle time. Replace them with the time since the end offsets were read,
            // during which this record is known to have been waiting.
            if !self.flowing && waited_ms >= STALL_MS {
                self.flowing = true;
                self.longest_ms = Some(waited_ms);
                pause_ms = None;
            }
        }
        match self.fault_ms {
            None => self.flowing |= pause_ms > Some(0),
            Some(_) => self.longest_ms = self.longest_ms.max(pause_ms),
        }
    }

    /// Notes the time of the fault.
    pub fn fault(&mut self, now_ms: u64) {
        self.fault_ms = Some(now_ms);
    }

    /// Notes that the reader stopped between these times to request the end offsets, and now waits
    /// for the records before them. The request does not count towards the current pause.
    pub fn await_end(&mut self, from_ms: u64, to_ms: u64) {
        self.end_request_ms = Some((from_ms, to_ms));
    }

    /// Returns whether no record has arrived since `since_ms`.
    #[must_use]
    pub fn is_quiet_since(&self, since_ms: u64) -> bool {
        self.last_ms < Some(since_ms)
    }

    /// Returns the longest pause, if records arrived on both sides of the fault.
    #[must_use]
    pub fn longest_ms(&self) -> Option<u64> {
        if self.flowing { self.longest_ms } else { None }
    }

    /// Returns the time from the fault to the last record, or 0 if none followed it.
    #[must_use]
    pub fn last_record_ms(&self) -> u64 {
        self.last_ms.zip(self.fault_ms).map_or(0, |(last, fault)| last.saturating_sub(fault))
    }
}
