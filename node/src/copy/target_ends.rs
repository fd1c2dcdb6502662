//! The part that compares the end of each target partition with its offset map, to find lost
//! records and those of other producers.

use std::sync::Arc;
use std::time::Duration;

use tidewire_kafka::topics::KafkaAdmin;
use tidewire_shared::documents::spec::KafkaTask;

use super::map_keeper::RecentMaps;
use super::maps::PartitionMaps;
use super::truncation::{TargetOffsets, target_ends};
use crate::clock::wall_now;
use crate::runtime::exit::PartResult;
use crate::runtime::jobs::PeriodicJob;
use crate::runtime::periodic::BlockingPart;
use crate::runtime::telemetry::ShardTelemetry;
use crate::target::monitor::TARGET_OFFSETS;
use crate::timing::TIMING;

/// Polls the end offsets of a shard's target partitions. Its errors do not stop replication.
pub(crate) struct TargetEndCheck {
    target: Arc<KafkaAdmin>,
    recent: RecentMaps,
    /// The maps as of the last round.
    maps: PartitionMaps,
    /// The value of `verifyInterval`.
    interval: Duration,
    telemetry: ShardTelemetry,
}

impl TargetEndCheck {
    pub(super) fn new(
        task: &KafkaTask,
        target: Arc<KafkaAdmin>,
        recent: RecentMaps,
        telemetry: ShardTelemetry,
    ) -> Self {
        let maps = recent.current();
        Self { target, recent, maps, interval: task.verify_interval.duration(), telemetry }
    }

    /// Requests a restart if a partition ends before its last copied record. Nothing else reveals
    /// the truncation of an idle partition. The startup confirms and reports the loss.
    fn check_for_loss(&self, ends: &TargetOffsets) {
        if ends.iter().any(|(at, end)| *end < self.maps[at].target_end()) {
            self.recent.mark_in_doubt();
        }
    }

    /// Passes the ends to the search for the records of other producers.
    fn observe(&self, ends: &TargetOffsets) {
        let mut logs = self.telemetry.target_logs.lock();
        for (at @ (_, partition), end) in ends {
            logs.observe_end(&self.maps[at].target_topic, *partition, *end);
        }
    }

    /// Tells the leader when each topic last had a signal. The regular comparisons have covered a
    /// signal that is older than their interval.
    fn report_signals(&self) {
        let now = wall_now();
        let mut logs = self.telemetry.target_logs.lock();
        logs.date_signals(now);
        let times = self.maps.iter().filter_map(|((topic, _), mapped)| {
            let at = logs.signaled_at(&mapped.target_topic)?;
            (now.since(at) < self.interval).then(|| (topic.clone(), at.as_millis().unsigned_abs()))
        });
        let times = times.collect();
        drop(logs);
        self.telemetry.status.update(|report| report.suspected_topics = times);
    }
}

impl BlockingPart for TargetEndCheck {
    const JOB: &'static PeriodicJob = &TARGET_OFFSETS;

    fn pause(&self) -> Duration {
        TIMING.offset_map_round
    }

    fn round(&mut self) -> PartResult {
        // Read the maps before the ends, so that every copy in a map was written before the poll.
        self.maps = self.recent.current();
        let ends = target_ends(&self.target, &self.maps);
        if let Ok(ends) = &ends {
            self.check_for_loss(ends);
            self.observe(ends);
        }
        self.report_signals();
        ends.map(|_| None)
    }
}
