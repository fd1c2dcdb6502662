//! Estimates how far a shard is behind its source, also while no report arrives.

use std::time::Duration;

use tidewire_shared::MonotonicTime;

use super::session::{ObservedShardPhase, ShardObservation};

/// How far a task or shard is behind its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delay {
    /// The length of the delay.
    pub duration: Duration,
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
    /// The delay at `sampled_at`; `None` until the first report of this term.
    pub(super) delay: Option<Duration>,
    sampled_at: MonotonicTime,
    /// When the shard lost its last live owner.
    pub(super) unowned_since: Option<MonotonicTime>,
    /// Since when a live owner has left the shard out of its heartbeats.
    pub(super) unreported_since: Option<MonotonicTime>,
}

impl ShardHealth {
    pub(super) fn new(now: MonotonicTime) -> Self {
        Self { delay: None, sampled_at: now, unowned_since: None, unreported_since: None }
    }

    pub(super) fn delay_at(self, now: MonotonicTime) -> Duration {
        self.delay.unwrap_or_default().saturating_add(now.since(self.sampled_at))
    }

    /// Records the delay in a report. Only a streaming shard can reduce its delay, because a new
    /// owner reports zero until it has its position.
    pub(super) fn record(&mut self, report: &ShardObservation, at: MonotonicTime) {
        let streams = report.phase == ObservedShardPhase::Synchronizing;
        let floor = if streams { Duration::ZERO } else { self.delay_at(at) };
        self.delay = Some(report.delay.max(floor));
        self.sampled_at = self.sampled_at.max(at);
    }
}
