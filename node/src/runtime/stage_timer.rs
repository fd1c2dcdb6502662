//! Lets the stages of a pipeline say what they are busy with, so that a shard that is behind can
//! say why.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tidewire_delivery::waits::{StageWaits, WINDOW};
use tidewire_kafka::Throttling;
use tidewire_shared::status::bottleneck::BEHIND_THRESHOLD_MS;
use tidewire_shared::{Bottleneck, DelayCause, FaultKind, ShardPhase, ShardReport};

/// A shared handle to the times of one shard's stages.
#[derive(Clone, Debug)]
pub(crate) struct StageTimer {
    waits: Arc<Mutex<StageWaits>>,
    started: Instant,
    /// The bytes of WAL that are not delivered yet. The LSNs in the report would not show this
    /// backlog, because they stand still while a commit waits.
    undelivered_wal: Arc<AtomicU64>,
    pub(crate) source_quota: Throttling,
    pub(crate) target_quota: Throttling,
}

/// An activity, which ends when this is dropped.
#[must_use]
pub(crate) struct BusyGuard {
    timer: StageTimer,
    activity: Bottleneck,
}

impl StageTimer {
    pub(super) fn new() -> Self {
        Self {
            waits: Arc::default(),
            started: Instant::now(),
            undelivered_wal: Arc::default(),
            source_quota: Throttling::default(),
            target_quota: Throttling::default(),
        }
    }

    fn with_waits<T>(&self, action: impl FnOnce(&mut StageWaits, Duration) -> T) -> T {
        let mut waits = self.waits.lock().unwrap_or_else(PoisonError::into_inner);
        action(&mut waits, self.started.elapsed())
    }

    /// Begins an activity.
    pub(crate) fn busy(&self, activity: Bottleneck) -> BusyGuard {
        self.with_waits(|waits, now| waits.begin(activity, now));
        BusyGuard { timer: self.clone(), activity }
    }

    pub(crate) fn set_undelivered_wal(&self, bytes: u64) {
        self.undelivered_wal.store(bytes, Ordering::Relaxed);
    }

    /// Returns the undelivered offsets of a copy, or else the undelivered bytes of WAL.
    fn backlog(&self, report: &ShardReport) -> u64 {
        if report.partitions.is_empty() {
            return self.undelivered_wal.load(Ordering::Relaxed);
        }

        let lags = report
            .partitions
            .iter()
            .map(|partition| partition.source.saturating_sub(partition.durable));
        lags.map(|lag| lag.max(0).cast_unsigned()).sum()
    }

    /// Takes a sample. Returns the cause of the report's delay if the shard is behind.
    pub(super) fn explain(&self, report: &ShardReport) -> Option<DelayCause> {
        if report.caught_up || report.phase != ShardPhase::Synchronizing {
            self.with_waits(|waits, _| waits.reset());
            return self.explain_timeout(report);
        }

        let mut cause = self.with_waits(|waits, now| {
            waits.sample(self.backlog(report), now);
            waits.cause()
        })?;
        cause.bottleneck = match cause.bottleneck {
            Bottleneck::Source if self.source_quota.occurred_within(WINDOW) => {
                Bottleneck::SourceQuota
            }
            Bottleneck::Target if self.target_quota.occurred_within(WINDOW) => {
                Bottleneck::TargetQuota
            }
            measured => measured,
        };
        (report.delay_ms >= BEHIND_THRESHOLD_MS).then_some(cause)
    }

    /// Returns the target's quota as the cause, if the shard has a target error while it is
    /// throttled. A very low quota makes requests time out, and their errors do not mention the
    /// quota.
    fn explain_timeout(&self, report: &ShardReport) -> Option<DelayCause> {
        let kind = report.fault.as_ref()?.kind;
        let is_throttled = matches!(kind, FaultKind::TargetBusy | FaultKind::TargetUnreachable)
            && self.target_quota.occurred_within(Duration::ZERO);
        is_throttled
            .then(|| DelayCause { bottleneck: Bottleneck::TargetQuota, ..DelayCause::default() })
    }
}

impl Drop for BusyGuard {
    fn drop(&mut self) {
        self.timer.with_waits(|waits, now| waits.end(self.activity, now));
    }
}
