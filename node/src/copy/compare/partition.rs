//! Compares one partition with its copy, whole or in samples.

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;

use tidewire_copy::compare::{
    ComparisonAllowances, ComparisonOutcome, PartitionSample, SAMPLE_BYTES, SampleRange,
    TopicTally, compare,
};
use tidewire_copy::offset_map::{copied_ranges, foreign_ranges};
use tidewire_copy::{CopiedTopic, MIN_COMPACTION_LAG, PartitionKey, compacts};
use tidewire_kafka::IsolationLevel;
use tidewire_kafka::topics::{OffsetSpec, TopicConfig};
use tidewire_shared::documents::spec::{ExistingData, KafkaStart, KafkaTask};
use tidewire_shared::{Fault, FaultKind, MapPoint, OffsetMap, Remedy};
use tidewire_supervisor::fault_point;

use super::CopyVerification;
use super::verdict::PartitionEvidence;
use crate::clock::wall_now;
use crate::copy::deletions::early_deletions;
use crate::copy::inspection::{InspectedTask, copied_offset};
use crate::copy::maps::copied_range;

/// A partition, with the settings of its topic on both sides.
pub(super) struct ComparedPartition<'a> {
    pub(super) topic: &'a CopiedTopic,
    pub(super) number: u32,
    pub(super) source: &'a TopicConfig,
    pub(super) target: &'a TopicConfig,
}

impl ComparedPartition<'_> {
    fn key(&self) -> PartitionKey {
        (self.topic.source.name.clone(), self.number)
    }
}

/// The offsets of a partition on both sides.
pub(super) struct Logs {
    source: Range<i64>,
    target: Range<i64>,
    /// All source records below this offset have been copied.
    copied: i64,
    /// Whether an open transaction hides records of the target.
    is_held_back: bool,
}

impl CopyVerification<'_> {
    /// Fetches the offsets of both logs. Fails if the partition has not been copied. The target's
    /// end is read before the source's, so that the source range has the original of every copy.
    pub(super) fn logs(&self, partition: &ComparedPartition<'_>) -> Result<Logs, Fault> {
        let InspectedTask { source, target, .. } = self.task;
        let ComparedPartition { topic, number, .. } = *partition;
        let copied = match copied_offset(&self.copied, &topic.source.name, number) {
            Some(offset) if !self.is_recreated(topic) => offset,
            _ => {
                let fault =
                    Fault::new(FaultKind::SourceState, "the partition", "has not been copied");
                let remedy = Remedy::run("see the task's status", "tidewire task get <task>")
                    .then("verify again once it is being copied");
                return Err(fault.remedy(remedy));
            }
        };

        let from = [(topic.source.name.as_str(), number)];
        let to = [(topic.target.as_str(), number)];
        let (target_ends, is_held_back) = target.topics.stable_ends(&to)?;
        let source_end =
            source.topics.all_offsets(&from, OffsetSpec::Latest(IsolationLevel::Committed))?[0];
        let source_start = source.topics.all_offsets(&from, OffsetSpec::Earliest)?[0];
        let target_start = target.topics.all_offsets(&to, OffsetSpec::Earliest)?[0];
        Ok(Logs {
            source: source_start..source_end,
            target: target_start..target_ends[0],
            copied,
            is_held_back,
        })
    }

    /// Returns whether a source topic, which must have been copied, was recreated since then.
    fn is_recreated(&self, topic: &CopiedTopic) -> bool {
        self.copied[&topic.source.name].id.differs_from(topic.source.id)
    }

    /// Compares a small partition whole, and samples of a large one. A difference counts only if a
    /// second comparison finds one too, because compaction can cause a false one.
    pub(super) fn compare_within_budget(
        &mut self,
        partition: &ComparedPartition<'_>,
        topic_bytes: u64,
        tally: &mut TopicTally,
    ) -> Result<Vec<PartitionEvidence>, Fault> {
        let seed = RandomState::new().hash_one(partition.number);
        let parts = self.compare_parts(partition, topic_bytes, seed, tally)?;
        if parts.iter().any(|part| part.outcome.first_difference.is_some()) {
            return self.compare_parts(partition, topic_bytes, seed, tally);
        }
        Ok(parts)
    }

    /// Compares a partition once: whole if it fits its share of `topic_bytes`, and otherwise in
    /// sampled ranges. A sampled partition is also checked for copies that were deleted too early.
    fn compare_parts(
        &mut self,
        partition: &ComparedPartition<'_>,
        topic_bytes: u64,
        seed: u64,
        tally: &mut TopicTally,
    ) -> Result<Vec<PartitionEvidence>, Fault> {
        let logs = self.logs(partition)?;
        let map = self.map(partition).cloned().unwrap_or_default();
        let sample = PartitionSample {
            map: &map,
            source: logs.source.clone(),
            target: logs.target.clone(),
            bytes: topic_bytes / u64::from(partition.topic.source.partitions),
        };
        if sample.is_whole() {
            return Ok(vec![self.compare_whole(partition, &logs)?]);
        }

        tally.note_sample(map.has_rewinds_or_skips());
        let InspectedTask { source, target, .. } = self.task;
        let mapped = self.maps.partitions.get_key_value(&partition.key());
        // After a cutover, applications may delete records before their retention has passed.
        let mapped = mapped.filter(|((topic, _), _)| !self.cut_over_topics.contains(topic));
        let deletions = early_deletions(&source.topics, &target.topics, mapped.into_iter())?;
        let deletions = deletions.into_values().map(|deletion| PartitionEvidence {
            outcome: ComparisonOutcome::of_deletion(deletion.first, deletion.records),
            ..PartitionEvidence::default()
        });

        let mut parts: Vec<_> = deletions.collect();
        for range in sample.ranges(seed) {
            let allowed = ComparisonAllowances {
                copied: logs.copied,
                is_excerpt: range.is_excerpt,
                // The map may no longer say where the producers of a cutover have written.
                has_other_writers: self.is_shared(partition) || self.expects_producers(partition),
                ..compaction(partition)
            };
            let outcome = self.compare_range(partition, range, &[], allowed)?;
            parts.push(PartitionEvidence {
                has_backlog: false,
                ..self.evidence(partition, &logs, outcome)
            });
        }
        Ok(parts)
    }

    /// Compares all records of both logs. The offset map tells where the copy began. Without that,
    /// any source record before the first copy may predate a task that did not start at the
    /// earliest offset.
    pub(super) fn compare_whole(
        &mut self,
        partition: &ComparedPartition<'_>,
        logs: &Logs,
    ) -> Result<PartitionEvidence, Fault> {
        let spec = &self.task.spec;
        let map = self.map(partition).cloned().unwrap_or_default();
        let is_start_unknown = map.has_unmapped_past && map.returned_until.is_none();
        let first = if is_start_unknown { None } else { map.own_points().first() };
        let is_target_trimmed = logs.target.start > first.map_or(0, |first| first.target);
        let may_start_late = spec.start != KafkaStart::Earliest && !is_target_trimmed;
        let is_cut_over = self.cut_over_topics.contains(&partition.topic.source.name);

        let allowed = ComparisonAllowances {
            copied: logs.copied,
            target_starts_earlier: logs.source.start > 0
                || spec.existing_data == ExistingData::Append,
            start: first.map_or(if may_start_late { i64::MAX } else { 0 }, |first| first.source),
            is_target_trimmed,
            expired_before: retention(partition.target, "retention.ms")
                .map(|limit| wall_now().as_millis().saturating_sub(limit)),
            is_cut_over,
            has_other_writers: self.is_shared(partition),
            ..compaction(partition)
        };
        let range = SampleRange {
            source: logs.source.clone(),
            target: logs.target.clone(),
            is_excerpt: false,
        };
        let mut outcome = self.compare_range(partition, range, &map.points, allowed)?;

        // Early deletions are differences, unless the target may have reached its
        // `retention.bytes`.
        let size_limit = retention(partition.target, "retention.bytes");
        // After a cutover, applications such as Kafka Streams delete the records that they have
        // read.
        if !is_cut_over && size_limit.is_none_or(|limit| self.target.bytes < limit.unsigned_abs()) {
            outcome.refuse_early_deletions();
        }
        Ok(self.evidence(partition, logs, outcome))
    }

    fn compare_range(
        &mut self,
        partition: &ComparedPartition<'_>,
        range: SampleRange,
        points: &[MapPoint],
        allowed: ComparisonAllowances,
    ) -> Result<ComparisonOutcome, Fault> {
        let ComparedPartition { topic, number, .. } = *partition;
        let map = self.map(partition);
        let copies = map.and_then(copied_range);
        let copied = map.map(|map| copied_ranges(map, range.target.start)).unwrap_or_default();
        let foreign = match map {
            Some(map) if self.expects_producers(partition) => foreign_ranges(map),
            _ => Vec::new(),
        };

        let is_restamped = partition
            .target
            .get("message.timestamp.type")
            .is_some_and(|kind| kind == "LogAppendTime");
        let mut source = self.source.open((&topic.source.name, number), range.source.clone())?;
        let mut target = self.target.open((&topic.target, number), range.target)?;
        source.ignores_timestamps = is_restamped;
        target.ignores_timestamps = is_restamped;
        target.foreign = foreign;
        if self.task.spec.schemas.is_some() && !self.is_scheduled {
            source.schemas = Some((&self.sample, range.source));
            // Also collect the schemas of the copied records on the target, whose originals the
            // source may have deleted.
            target.schemas = copies.map(|offsets| (&self.sample, offsets));
        }
        compare(source, target, points, copied, allowed)
    }

    fn evidence(
        &self,
        partition: &ComparedPartition<'_>,
        logs: &Logs,
        outcome: ComparisonOutcome,
    ) -> PartitionEvidence {
        let is_compacted_early =
            compaction_lag(&self.task.spec, partition.source).is_some_and(|lag| {
                outcome.newest_compacted > Some(wall_now().as_millis().saturating_sub(lag))
            });
        let has_backlog = logs.copied < logs.source.end;
        PartitionEvidence {
            outcome,
            is_held_back: logs.is_held_back,
            has_backlog,
            is_compacted_early,
        }
    }

    pub(super) fn map(&self, partition: &ComparedPartition<'_>) -> Option<&OffsetMap> {
        self.maps.partitions.get(&partition.key()).map(|mapped| &mapped.map)
    }

    /// Whether the topic is or once was cut over.
    fn expects_producers(&self, partition: &ComparedPartition<'_>) -> bool {
        let name = &partition.topic.source.name;
        self.cut_over_topics.contains(name) || self.maps.once_cut_over.contains(name)
    }

    /// Whether another task may write to the target topic.
    fn is_shared(&self, partition: &ComparedPartition<'_>) -> bool {
        self.other_topics
            .iter()
            .any(|pattern| pattern.matches(&partition.topic.target) != Ok(false))
    }
}

pub(super) fn sample_bytes() -> u64 {
    if fault_point::is_enabled("few_compared_records") { 40_000 } else { SAMPLE_BYTES }
}

/// Returns the allowances for the cleanup policies of both sides.
fn compaction(partition: &ComparedPartition<'_>) -> ComparisonAllowances {
    let [source_is_compacted, target_is_compacted] = [partition.source, partition.target]
        .map(|config| config.get("cleanup.policy").is_some_and(|policy| compacts(policy)));
    ComparisonAllowances {
        source_is_compacted,
        target_is_compacted,
        ..ComparisonAllowances::default()
    }
}

/// Returns for how long the copy must retain a replaced record, if at all.
fn compaction_lag(task: &KafkaTask, source: &TopicConfig) -> Option<i64> {
    let chosen = task.new_topics.configs.get(MIN_COMPACTION_LAG);
    chosen.or_else(|| source.get(MIN_COMPACTION_LAG))?.parse().ok().filter(|lag| *lag > 0)
}

/// Returns a retention setting, if it is limited and the topic's `cleanup.policy` applies it.
fn retention(config: &TopicConfig, name: &str) -> Option<i64> {
    config.get("cleanup.policy").filter(|policy| policy.contains("delete"))?;
    config.get(name)?.parse().ok().filter(|limit| *limit >= 0)
}
