//! Compares the partitions of a copy task with their targets, one at a time.

mod partition;
mod schemas;
mod verdict;

use std::cell::RefCell;

use partition::{ComparedPartition, sample_bytes};
use schemas::ReadTopics;
use tidewire_copy::compare::{DoubtKind, PartitionDoubt, TopicFinding, TopicTally};
use tidewire_copy::schemas::SchemaSample;
use tidewire_copy::{CopiedTopic, rule_of};
use tidewire_kafka::topics::TopicConfig;
use tidewire_proto::node::v1::{CopyTask, VerifyStart};
use tidewire_proto::verify::v1 as pb;
use tidewire_shared::documents::spec::NamePattern;
use tidewire_shared::{ClusterId, Fault, OffsetMap, RetryClass};
use verdict::{PartitionEvidence, inconclusive};

use super::clients::ClusterClient;
use super::groups::REQUEST_TIMEOUT;
use super::inspection::{InspectedTask, TopicPositions, TopicSelection};
use super::maps::TaskMaps;
use super::partition_log::ClusterReader;
use crate::clock::wall_now;
use crate::runtime::verification::{
    ComparisonClass, ComparisonQueue, VerificationState, spawn_runtime,
};

/// A budget that no topic exceeds.
const UNLIMITED_BYTES: u64 = 1 << 60;

/// Starts a verification. Fails at once if this node lacks the task's secrets, so that the leader
/// can try another.
pub(crate) fn start(
    queue: &ComparisonQueue,
    cluster: &ClusterId,
    id: u64,
    order: VerifyStart,
) -> Result<(), Fault> {
    let VerifyStart {
        spec,
        task_id,
        request,
        shards,
        cut_over_topics,
        other_topics,
        is_scheduled,
        ..
    } = order;
    let task = InspectedTask::new(cluster, Some(CopyTask { spec, task_id, shards }))?;
    let selection = TopicSelection::new(request.unwrap_or_default().topics);
    let class =
        if is_scheduled { ComparisonClass::ScheduledCopy } else { ComparisonClass::Requested };
    let (permit, polled) = queue.admit(class, id)?;
    let shared = polled.clone();
    let compare = async move || {
        let verification = &shared;
        verification.progress("reading the task's positions".to_owned())?;
        let progress = |activity| verification.progress(activity);
        let copied = task.copied()?;
        let mut run = CopyVerification {
            source: ClusterReader::new(&task.source.settings, &progress),
            target: ClusterReader::new(&task.target.settings, &progress),
            maps: task.maps(&copied, |topic| selection.includes(topic))?,
            copied,
            task: &task,
            sample: RefCell::default(),
            read: ReadTopics::default(),
            cut_over_topics,
            other_topics: other_topics
                .iter()
                .map(|topic| NamePattern::parse_topic(topic))
                .collect(),
            is_scheduled,
            verification,
        };
        let result =
            if is_scheduled { run.compare_listed(&selection) } else { run.compare_all(&selection) };
        result.map_err(|fault| fault.of_task(&task.spec.name))
    };
    spawn_runtime("verify", compare, move |result| {
        drop(permit);
        polled.finish(result);
    })
}

struct CopyVerification<'a> {
    task: &'a InspectedTask,
    copied: TopicPositions,
    maps: TaskMaps,
    cut_over_topics: Vec<String>,
    /// The target topics to which other tasks may write.
    other_topics: Vec<NamePattern>,
    /// Whether nobody has requested the comparison, so that it stays within a budget.
    is_scheduled: bool,
    source: ClusterReader<'a>,
    target: ClusterReader<'a>,
    verification: &'a VerificationState,
    /// The schemas that the current topic's records refer to, collected from both the source and
    /// the target.
    sample: RefCell<SchemaSample>,
    read: ReadTopics,
}

impl CopyVerification<'_> {
    /// Compares the records of those selected topics that the source still has.
    fn compare_listed(&mut self, selection: &TopicSelection) -> Result<(), Fault> {
        self.task.layout(selection)?.topics().iter().try_for_each(|topic| self.compare_topic(topic))
    }

    fn compare_all(&mut self, selection: &TopicSelection) -> Result<(), Fault> {
        self.verification.progress("listing the source topics".to_owned())?;
        let layout = self.task.layout(selection)?;
        let unlisted = self
            .copied
            .keys()
            .filter(|name| selection.includes(name) && layout.find(name).is_none());
        let mut deleted = Vec::new();
        for topic in unlisted {
            deleted
                .extend(rule_of(&self.task.spec.topics, topic)?.map(|rule| (topic.clone(), rule)));
        }
        let listed = layout.topics().iter().map(|topic| topic.source.name.as_str());
        let found = listed.chain(deleted.iter().map(|(topic, _)| topic.as_str()));
        selection.require_found(&found.collect(), &self.copied)?;
        let deleted: Vec<_> = (deleted.iter())
            .filter(|(topic, _)| !selection.is_all() || !self.cut_over_topics.contains(topic))
            .flat_map(|(topic, rule)| {
                self.copied[topic]
                    .partitions
                    .keys()
                    .map(|number| subject(topic, rule.renamed(topic), *number))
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
        let mut tally = TopicTally::default();
        for number in 0..topic.source.partitions {
            let subject = subject(&topic.source.name, topic.target.clone(), number);
            let result = configs.as_ref().map_err(Clone::clone).and_then(|(source, target)| {
                let partition = ComparedPartition { topic, number, source, target };
                self.compare_partition(&partition, subject.clone(), &mut tally)
            });
            self.verification.check()?;
            match result {
                Ok(()) => {}
                // Fail the whole verification, because every further partition would wait for the
                // same timeout.
                Err(fault) if fault.retry_class() == RetryClass::Connection => return Err(fault),
                Err(fault) => {
                    let fault = fault.of_task(&self.task.spec.name);
                    self.read.mark_incomplete(topic, &fault);
                    self.verification.report(inconclusive(
                        subject,
                        &fault.to_string(),
                        &fault.remedy,
                    ));
                    tally.add_doubt(PartitionDoubt::new(
                        DoubtKind::Transient,
                        fault.to_string(),
                        fault.remedy,
                    ));
                }
            }
        }

        self.read.add(topic, self.sample.take());
        let TopicFinding { mut verdict, differences, has_losses, is_transient } =
            tally.finish(&topic.source.name, wall_now());
        verdict.is_accepted |= differences == 0 && !self.task.spec.has_schedule();
        self.verification.report_topic(pb::ComparedTopic {
            topic: topic.source.name.clone(),
            verdict: Some(verdict.into()),
            differences,
            has_losses,
            is_transient,
        });
        Ok(())
    }

    fn compare_partition(
        &mut self,
        partition: &ComparedPartition<'_>,
        subject: pb::Comparison,
        tally: &mut TopicTally,
    ) -> Result<(), Fault> {
        let spec = &self.task.spec;
        let parts = if self.is_scheduled {
            self.compare_within_budget(partition, sample_bytes(), tally)?
        } else {
            let evidence = self.compare_whole(partition, &self.logs(partition)?)?;
            let outcome = evidence.outcome.with_late_as_missing();
            let reported = PartitionEvidence { outcome, ..evidence };
            self.verification.report(reported.evaluate(subject, spec));
            tally.add_late(evidence.outcome.late);

            // The report counts the effects of rewinds and skipped records, but the verdict does
            // not.
            if evidence.outcome.first_difference.is_some()
                && self.map(partition).is_some_and(OffsetMap::has_rewinds_or_skips)
            {
                self.compare_within_budget(partition, UNLIMITED_BYTES, tally)?
            } else {
                vec![evidence]
            }
        };

        for evidence in parts {
            match evidence.doubt(spec) {
                Some(doubt) => tally.add_doubt(doubt),
                None => tally.add(partition.number, &evidence.outcome),
            }
        }
        Ok(())
    }
}

fn subject(source: &str, target: String, partition: u32) -> pb::Comparison {
    pb::Comparison {
        source: source.to_owned(),
        topic: target,
        partition: Some(partition),
        ..Default::default()
    }
}

fn config(cluster: &ClusterClient, topic: &str) -> Result<TopicConfig, Fault> {
    let reported = cluster.topics.all_configs(&[topic], REQUEST_TIMEOUT)?.pop();
    Ok(reported.map(|(_, config)| config).transpose()?.flatten().unwrap_or_default())
}
