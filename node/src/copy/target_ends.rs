//! The part that compares the end of each target partition with its offset map, to find lost
//! records and those of other producers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidewire_copy::PartitionKey;
use tidewire_copy::verify::ForeignWatch;
use tidewire_delivery::signals::{ComparisonSignal, SignalWaits};
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_shared::documents::spec::KafkaTask;

use super::map_keeper::RecentMaps;
use super::maps::PartitionMaps;
use super::truncation::{TargetOffsets, target_ends};
use crate::clock::monotonic_now;
use crate::runtime::exit::PartResult;
use crate::runtime::jobs::PeriodicJob;
use crate::runtime::monitor::TARGET_OFFSETS;
use crate::runtime::periodic::BlockingPart;
use crate::runtime::telemetry::ShardTelemetry;
use crate::timing::TIMING;

/// Polls the end offsets of a shard's target partitions. Its errors do not stop replication.
pub(crate) struct TargetEndCheck {
    target: Arc<KafkaAdmin>,
    recent: RecentMaps,
    /// The maps as of the last round.
    maps: PartitionMaps,
    /// The watch of each partition for the records of other producers.
    foreign: BTreeMap<PartitionKey, ForeignWatch>,
    waits: SignalWaits,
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
        let foreign = maps.iter().map(|(at, mapped)| (at.clone(), ForeignWatch::new(&mapped.map)));
        let foreign = foreign.collect();
        let waits = SignalWaits {
            first: TIMING.automatic_repair,
            longest: task.verify_interval.duration(),
        };
        Self { target, recent, maps, foreign, waits, telemetry }
    }

    /// Requests a restart if a partition ends before its last copied record. Nothing else reveals
    /// the truncation of an idle partition. The startup confirms and reports the loss.
    fn check_for_loss(&self, ends: &TargetOffsets) {
        if ends.iter().any(|(at, end)| *end < self.maps[at].target_end()) {
            self.recent.mark_in_doubt();
        }
    }

    /// Raises a signal for each target topic in which other producers have written.
    fn check_for_foreign_records(&mut self, ends: &TargetOffsets) {
        let signals = &mut self.telemetry.target_logs.lock().signals;
        for (at, mapped) in &self.maps {
            let watch =
                self.foreign.entry(at.clone()).or_insert_with(|| ForeignWatch::new(&mapped.map));
            if ends.get(at).is_some_and(|end| watch.observe(&mapped.map, *end)) {
                signals.raise(mapped.target_topic.clone(), ComparisonSignal::ForeignRecords);
            }
        }
    }

    /// Asks the leader to compare the topics whose signals are due.
    fn report_suspicions(&self) {
        let due = self.telemetry.target_logs.lock().signals.take_due(self.waits, monotonic_now());
        let due: BTreeSet<_> = due.into_iter().map(|(topic, _)| topic).collect();
        let suspected = self.maps.iter().filter(|(_, mapped)| due.contains(&mapped.target_topic));
        let suspected: BTreeSet<_> = suspected.map(|((topic, _), _)| topic).collect();
        self.telemetry.status.update(|report| {
            for topic in suspected {
                *report.suspected_topics.entry(topic.clone()).or_default() += 1;
            }
        });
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
            self.check_for_foreign_records(ends);
        }
        self.report_suspicions();
        ends.map(|_| None)
    }
}
