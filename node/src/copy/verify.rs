//! Compares the partitions of a copy task with their targets, one at a time.

mod schemas;
mod verdict;

use std::cell::RefCell;

use schemas::ReadTopics;
use tidewire_copy::offset_map::foreign_ranges;
use tidewire_copy::schemas::Sample;
use tidewire_copy::verify::{Allowances, compare};
use tidewire_copy::{CopiedTopic, MIN_COMPACTION_LAG, compacts, rule_of};
use tidewire_kafka::Isolation;
use tidewire_kafka::topics::{Config, OffsetSpec};
use tidewire_proto::node::v1::{CopyTask, VerifyStart};
use tidewire_proto::verify::v1 as pb;
use tidewire_shared::documents::spec::{ExistingData, KafkaStart, KafkaTask};
use tidewire_shared::{ClusterId, Fault, FaultKind, Remedy, RetryClass};
use verdict::{Evidence, inconclusive};

use super::clients::ClusterClient;
use super::groups::REQUEST_TIMEOUT;
use super::inspection::{InspectedTask, Selection, TopicPositions, copied_offset};
use super::maps::{TaskMaps, copied_range};
use super::partition_log::ClusterReader;
use crate::clock::now_ms;
use crate::runtime::verification::{self, Verification};

/// Starts a verification. Fails at once if this node lacks the task's secrets, so that the leader
/// can try another.
pub(crate) fn start(
    cluster: &ClusterId,
    id: u64,
    order: VerifyStart,
) -> Result<pb::VerifyTaskResponse, Fault> {
    let VerifyStart { spec, task_id, request, shards, cut_over_topics, .. } = order;
    let task = InspectedTask::new(cluster, Some(CopyTask { spec, task_id, shards }))?;
    verification::start(id, async move |verification: &Verification| {
        verification.progress("reading the task's positions".to_owned())?;
        let progress = |activity| verification.progress(activity);
        let copied = task.copied()?;
        let mut run = Run {
            source: ClusterReader::new(&task.source.settings, &progress),
            target: ClusterReader::new(&task.target.settings, &progress),
            maps: task.maps(&copied, |_| true)?,
            copied,
            task: &task,
            sample: RefCell::default(),
            read: ReadTopics::default(),
            cut_over_topics,
            verification,
        };
        run.compare_all(&Selection::new(request.unwrap_or_default().topics))
            .map_err(|it| it.of_task(&task.spec.name))
    })
}

struct Run<'a> {
    task: &'a InspectedTask,
    copied: TopicPositions,
    maps: TaskMaps,
    cut_over_topics: Vec<String>,
    source: ClusterReader<'a>,
    target: ClusterReader<'a>,
    verification: &'a Verification,
    /// The schemas that the current topic's records refer to, collected from both the source and
    /// the target.
    sample: RefCell<Sample>,
    read: ReadTopics,
}

impl Run<'_> {
    fn compare_all(&mut self, selection: &Selection) -> Result<(), Fault> {
        self.verification.progress("listing the source topics".to_owned())?;
        let layout = self.task.layout(selection)?;
        let unlisted =
            self.copied.keys().filter(|it| selection.includes(it) && layout.find(it).is_none());
        let mut deleted = Vec::new();
        for topic in unlisted {
            deleted
                .extend(rule_of(&self.task.spec.topics, topic)?.map(|rule| (topic.clone(), rule)));
        }
        let listed = layout.topics().iter().map(|it| it.source.name.as_str());
        let found = listed.chain(deleted.iter().map(|(topic, _)| topic.as_str()));
        selection.require_found(&found.collect(), &self.copied)?;
        let deleted: Vec<_> = (deleted.iter())
            .filter(|(topic, _)| !selection.is_all() || !self.cut_over_topics.contains(topic))
            .flat_map(|(topic, rule)| {
                self.copied[topic]
                    .partitions
                    .keys()
                    .map(|it| subject(topic, rule.renamed(topic), *it))
            })
            .collect();
        let partitions = layout.partitions().count() + deleted.len();
        self.verification.set_total(partitions);
        for subject in deleted {
            let remedy = "exclude the topic from the task";
            self.verification.report(inconclusive(subject, "the source topic was deleted", remedy));
        }
        layout.topics().iter().try_for_each(|topic| self.compare_topic(topic))?;

        let schemas = std::mem::take(&mut self.read).compare(
            self.task,
            layout.topics(),
            self.verification,
        )?;
        self.verification.set_total(partitions + schemas.len());
        schemas.into_iter().for_each(|comparison| self.verification.report(comparison));
        Ok(())
    }

    fn compare_topic(&mut self, topic: &CopiedTopic) -> Result<(), Fault> {
        let configs = config(&self.task.source, &topic.source.name)
            .and_then(|source| Ok((source, config(&self.task.target, &topic.target)?)));
        for partition in 0..topic.source.partitions {
            let subject = subject(&topic.source.name, topic.target.clone(), partition);
            let configs = configs.as_ref().map_err(Clone::clone);
            let result =
                configs.and_then(|configs| self.compare_partition(topic, partition, configs));
            self.verification.check()?;
            self.verification.report(match result {
                Ok(evidence) => evidence.evaluate(subject, &self.task.spec),
                // Fail the whole verification, because every further partition would wait for the
                // same timeout.
                Err(fault) if fault.retry_class() == RetryClass::Connection => return Err(fault),
                Err(fault) => {
                    let fault = fault.of_task(&self.task.spec.name);
                    self.read.mark_incomplete(topic, &fault);
                    inconclusive(subject, &fault.to_string(), &fault.remedy)
                }
            });
        }
        self.read.add(topic, self.sample.take());
        Ok(())
    }

    fn compare_partition(
        &mut self,
        topic: &CopiedTopic,
        partition: u32,
        (source_config, target_config): &(Config, Config),
    ) -> Result<Evidence, Fault> {
        let InspectedTask { spec, source, target, .. } = self.task;
        let from = [(topic.source.name.as_str(), partition)];
        let to = [(topic.target.as_str(), partition)];
        let is_recreated = || self.copied[&topic.source.name].id.differs_from(topic.source.id);
        let copied = match copied_offset(&self.copied, &topic.source.name, partition) {
            Some(offset) if !is_recreated() => offset,
            _ => {
                let fault =
                    Fault::new(FaultKind::SourceState, "the partition", "has not been copied");
                let remedy = Remedy::run("see the task's status", "tidewire task get <task>")
                    .then("verify again once it is being copied");
                return Err(fault.remedy(remedy));
            }
        };

        let (target_ends, is_held_back) = target.topics.stable_ends(&to)?;
        let source_end =
            source.topics.all_offsets(&from, OffsetSpec::Latest(Isolation::Committed))?[0];
        let source_low = source.topics.all_offsets(&from, OffsetSpec::Earliest)?[0];
        let target_low = target.topics.all_offsets(&to, OffsetSpec::Earliest)?[0];

        let is_compacted =
            |config: &Config| config.get("cleanup.policy").is_some_and(|it| compacts(it));
        let is_cut_over = self.cut_over_topics.contains(&topic.source.name);
        let map =
            self.maps.partitions.get(&(topic.source.name.clone(), partition)).map(|it| &it.map);
        let first = map.filter(|map| !map.has_unmapped_past).and_then(|map| map.points.first());
        let is_target_trimmed = target_low > first.map_or(0, |first| first.target);
        let may_start_late = spec.start != KafkaStart::Earliest && !is_target_trimmed;

        let allowed = Allowances {
            // After a cutover, expect the target to have all source records, because nothing will
            // copy those that reach the source later.
            copied: if is_cut_over { source_end } else { copied },
            target_starts_earlier: source_low > 0 || spec.existing_data == ExistingData::Append,
            start: first.map_or(if may_start_late { i64::MAX } else { 0 }, |first| first.source),
            is_target_trimmed,
            expired_before: retention(target_config, "retention.ms")
                .map(|limit| now_ms().saturating_sub(limit)),
            source_is_compacted: is_compacted(source_config),
            target_is_compacted: is_compacted(target_config),
            is_cut_over,
        };

        let is_restamped =
            target_config.get("message.timestamp.type").is_some_and(|it| it == "LogAppendTime");
        let mut source = self.source.open(from[0], source_low..source_end)?;
        let mut target = self.target.open(to[0], target_low..target_ends[0])?;
        source.ignores_timestamps = is_restamped;
        target.ignores_timestamps = is_restamped;
        let expects_producers = is_cut_over || self.maps.once_cut_over.contains(&topic.source.name);
        target.foreign = match map {
            Some(map) if expects_producers => foreign_ranges(map),
            _ => Vec::new(),
        };

        if spec.schemas.is_some() {
            source.schemas = Some((&self.sample, source_low..source_end));
            // Also collect the schemas of the copied records on the target, whose originals the
            // source may have deleted.
            target.schemas = map.and_then(copied_range).map(|offsets| (&self.sample, offsets));
        }

        let points = map.map(|it| it.points.as_slice()).unwrap_or_default();
        let outcome = compare(source, target, points, allowed)?;

        let size_limit = retention(target_config, "retention.bytes");
        let is_full = size_limit.is_some_and(|limit| self.target.bytes >= limit.unsigned_abs());
        let is_compacted_early = compaction_lag(spec, source_config)
            .is_some_and(|lag| outcome.newest_compacted > Some(now_ms().saturating_sub(lag)));
        let has_backlog = copied < source_end;
        Ok(Evidence { outcome, is_held_back, is_full, has_backlog, is_compacted_early })
    }
}

/// Returns for how long the copy must retain a replaced record, if at all.
fn compaction_lag(task: &KafkaTask, source: &Config) -> Option<i64> {
    let chosen = task.new_topics.configs.get(MIN_COMPACTION_LAG);
    chosen.or_else(|| source.get(MIN_COMPACTION_LAG))?.parse().ok().filter(|lag| *lag > 0)
}

/// Returns a retention setting, if it is limited and the topic's `cleanup.policy` applies it.
fn retention(config: &Config, name: &str) -> Option<i64> {
    config.get("cleanup.policy").filter(|policy| policy.contains("delete"))?;
    config.get(name)?.parse().ok().filter(|limit| *limit >= 0)
}

fn subject(source: &str, target: String, partition: u32) -> pb::Comparison {
    pb::Comparison {
        source: source.to_owned(),
        topic: target,
        partition: Some(partition),
        ..Default::default()
    }
}

fn config(cluster: &ClusterClient, topic: &str) -> Result<Config, Fault> {
    let reported = cluster.topics.all_configs(&[topic], REQUEST_TIMEOUT)?.pop();
    Ok(reported.map(|(_, config)| config).transpose()?.flatten().unwrap_or_default())
}
