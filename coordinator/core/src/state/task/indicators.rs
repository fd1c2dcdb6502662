//! Per-minute task metrics for the last hour. They are replicated, so they survive node failures
//! and leader changes.

use serde::{Deserialize, Serialize};
use tidewire_shared::{Phase, WallTime};

/// Number of per-minute samples kept for each task.
pub const MINUTES_KEPT: usize = 60;

/// A task's metrics for one minute.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Indicators {
    /// End of the minute, in Unix milliseconds.
    pub at_ms: i64,
    /// The task's phase at the end of the minute.
    pub phase: Phase,
    /// Maximum delay of any shard during the minute, in milliseconds.
    pub delay_ms: u64,
    /// Average rate of records written to the target.
    pub records_per_second: u64,
    /// Average rate of key and value bytes written, before compression.
    pub bytes_per_second: u64,
    /// For a copy task, the number of source offsets not yet copied at the end of the minute.
    pub lag: u64,
    /// Bytes of WAL retained by the slot at the end of the minute.
    pub wal_retained_bytes: u64,
}

impl Indicators {
    /// Returns the end of the minute.
    pub(crate) fn at(&self) -> WallTime {
        WallTime::from_millis(self.at_ms)
    }
}
