//! Estimates how far a shard is behind its source, also while no report arrives.

use super::session::{ObservedShardPhase, ShardObservation};

/// How far a task or shard is behind its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delay {
    /// The delay in milliseconds.
    pub ms: u64,
    /// Where the value comes from.
    pub basis: DelayBasis,
}

/// The origin of a delay, ordered from least to most reliable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DelayBasis {
    /// No report has arrived yet. The value is only how long this leader has waited for one.
    Unknown,
    /// Extrapolated from the last report or from the replicated state.
    Estimated,
    /// Taken from a current report of a streaming shard.
    Measured,
}

/// What the leader remembers of a shard across owners. Times are on its monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ShardHealth {
    /// The delay at `sampled_ms`; `None` until the first report of this term.
    pub(super) delay_ms: Option<u64>,
    sampled_ms: u64,
    /// When the shard lost its last live owner.
    pub(super) unowned_since_ms: Option<u64>,
    /// Since when a live owner has left the shard out of its heartbeats.
    pub(super) unreported_since_ms: Option<u64>,
}

impl ShardHealth {
    pub(super) fn new(now_ms: u64) -> Self {
        Self {
            delay_ms: None,
            sampled_ms: now_ms,
            unowned_since_ms: None,
            unreported_since_ms: None,
        }
    }

    pub(super) fn delay_at(self, now_ms: u64) -> u64 {
        self.delay_ms.unwrap_or(0).saturating_add(now_ms.saturating_sub(self.sampled_ms))
    }

    /// Records the delay in a report. Only a streaming shard can reduce its delay, because a new
    /// owner reports zero until it has its position.
    pub(super) fn record(&mut self, report: &ShardObservation, at_ms: u64) {
        let streams = report.phase == ObservedShardPhase::Synchronizing;
        let floor_ms = if streams { 0 } else { self.delay_at(at_ms) };
        self.delay_ms = Some(report.delay_ms.max(floor_ms));
        self.sampled_ms = self.sampled_ms.max(at_ms);
    }
}
