//! Decides which partitions of a broker are fetched in a session of their own.
//!
//! A broker visits every partition of a session for each fetch, and again for each append while
//! that fetch waits. With thousands of idle partitions, that takes longer than the append or the
//! read itself.

use std::time::{Duration, Instant};

use tidewire_supervisor::fault_point::{self, SMALL_INPUTS};

/// The fewest idle partitions that are worth a second session.
const MIN_IDLE_PARTITIONS: usize = 100;
/// The longest wait of a fetch of busy partitions. Another partition can join only the next fetch.
pub(super) const MAX_BUSY_WAIT: Duration = Duration::from_millis(100);
/// A partition is busy once it has advanced by this many offsets without becoming idle.
const MIN_BUSY_OFFSETS: u64 = 16;
/// A partition is idle once it has not advanced for this long.
const IDLE_THRESHOLD: Duration = Duration::from_secs(10);
/// How long a partition stays in the main session after the other one has failed.
const FAILURE_PAUSE: Duration = Duration::from_secs(30);

/// One of the two fetch sessions with a broker. Each has its own connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SessionKind {
    /// Has every partition that the other session does not have.
    Main,
    /// Has the busy partitions, while at least [`MIN_IDLE_PARTITIONS`] others are idle.
    Busy,
}

/// Whether a broker with this many idle partitions gets a session for its busy ones.
pub(super) fn needs_busy_session(idle_partitions: usize) -> bool {
    idle_partitions >= if fault_point::is_enabled(SMALL_INPUTS) { 1 } else { MIN_IDLE_PARTITIONS }
}

/// How far a partition's position or high watermark has advanced recently.
#[derive(Debug, Default)]
pub(super) struct PartitionActivity {
    offsets: u64,
    advanced_at: Option<Instant>,
    failed_at: Option<Instant>,
}

impl PartitionActivity {
    pub(super) fn note_advance(&mut self, offsets: u64, now: Instant) {
        if offsets == 0 {
            return;
        }
        if self.is_idle(now) {
            self.offsets = 0;
        }
        self.offsets = self.offsets.saturating_add(offsets);
        self.advanced_at = Some(now);
    }

    /// Notes a failure of the session for busy partitions. The broker may refuse only the second
    /// connection, so the main session must get the time to read the partition.
    pub(super) fn note_failure(&mut self, now: Instant) {
        self.failed_at = Some(now);
    }

    pub(super) fn is_busy(&self, now: Instant) -> bool {
        let min_offsets = if fault_point::is_enabled(SMALL_INPUTS) { 2 } else { MIN_BUSY_OFFSETS };
        self.offsets >= min_offsets
            && !self.is_idle(now)
            && self.failed_at.is_none_or(|time| now - time >= FAILURE_PAUSE)
    }

    fn is_idle(&self, now: Instant) -> bool {
        self.advanced_at.is_none_or(|time| now - time >= IDLE_THRESHOLD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_is_busy_from_enough_offsets_until_it_is_idle() {
        let start = Instant::now();
        let mut activity = PartitionActivity::default();
        activity.note_advance(MIN_BUSY_OFFSETS - 1, start);
        assert!(!activity.is_busy(start));
        activity.note_advance(1, start);
        assert!(activity.is_busy(start));

        let later = start + IDLE_THRESHOLD;
        activity.note_advance(0, later);
        assert!(!activity.is_busy(later));
        activity.note_advance(1, later);
        assert!(!activity.is_busy(later), "the earlier offsets no longer count");
    }

    #[test]
    fn partition_stays_in_the_main_session_after_a_failure() {
        let start = Instant::now();
        let mut activity = PartitionActivity::default();
        activity.note_failure(start);
        for (now, is_busy) in [(start, false), (start + FAILURE_PAUSE, true)] {
            activity.note_advance(MIN_BUSY_OFFSETS, now);
            assert_eq!(activity.is_busy(now), is_busy);
        }
    }
}
