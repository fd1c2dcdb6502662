//! Measures the pauses between the arrivals of a shard's records.

use std::time::Duration;

use tidewire_shared::MonotonicTime;

/// A written record that takes this long to arrive was held back by an open transaction.
const STALL_THRESHOLD: Duration = Duration::from_secs(1);

/// Tracks the longest pause that ends after the fault.
#[derive(Clone, Copy, Debug, Default)]
pub struct PauseTracker {
    last_at: Option<MonotonicTime>,
    fault_at: Option<MonotonicTime>,
    /// Whether records arrived more than once before the fault. Otherwise a long pause may only
    /// mean that the source was idle, so no pause is reported.
    is_source_active: bool,
    longest: Option<Duration>,
    /// The start and end of the request for the end offsets, until a record follows it.
    end_request: Option<(MonotonicTime, MonotonicTime)>,
}

impl PauseTracker {
    /// Notes that a record arrived.
    pub fn record(&mut self, now: MonotonicTime) {
        let mut pause = self.last_at.replace(now).map(|last| now.since(last));
        if let Some((from, to)) = self.end_request.take() {
            pause = pause.map(|pause| pause.saturating_sub(to.since(from)));
            let waited = now.since(to);
            // An open transaction held this record back, so the source was not idle, even though
            // too few records arrived before the fault to show that. The pauses measured so far may
            // still be idle time. Replace them with the time since the end offsets were read,
            // during which this record is known to have been waiting.
            if !self.is_source_active && waited >= STALL_THRESHOLD {
                self.is_source_active = true;
                self.longest = Some(waited);
                pause = None;
            }
        }
        match self.fault_at {
            None => self.is_source_active |= pause > Some(Duration::ZERO),
            Some(_) => self.longest = self.longest.max(pause),
        }
    }

    /// Notes the time of the fault.
    pub fn fault(&mut self, now: MonotonicTime) {
        self.fault_at = Some(now);
    }

    /// Notes that the reader stopped between these times to request the end offsets, and now waits
    /// for the records before them. The request does not count towards the current pause.
    pub fn await_end(&mut self, from: MonotonicTime, to: MonotonicTime) {
        self.end_request = Some((from, to));
    }

    /// Returns whether no record has arrived since this time.
    #[must_use]
    pub fn is_quiet_since(&self, since: MonotonicTime) -> bool {
        self.last_at < Some(since)
    }

    /// Returns the longest pause, if records arrived on both sides of the fault.
    #[must_use]
    pub fn longest(&self) -> Option<Duration> {
        if self.is_source_active { self.longest } else { None }
    }

    /// Returns the time from the fault to the last record, or zero if none followed it.
    #[must_use]
    pub fn time_to_last_record(&self) -> Duration {
        self.last_at.zip(self.fault_at).map_or(Duration::ZERO, |(last, fault)| last.since(fault))
    }
}
