//! Compares the schemas of copied topics in the two registries, or copies them.
//!
//! A verification reads every record. A cutover and a running task may have no time for that, so
//! they examine the shared subjects too, and read records only to find schemas of other topics'
//! subjects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidewire_copy::CopiedTopic;
use tidewire_copy::schemas::{SchemaReport, framing_warning};
use tidewire_kafka::source::PartitionRange;
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_registry::{MissingSchemaAction, Registries, SampledTopic, TransferProgress};
use tidewire_shared::documents::spec::Schemas;
use tidewire_shared::status::job::JobName;
use tidewire_shared::{Fault, FaultKind};

use super::prepare::ShardContext;
use super::state::CopyState;
use crate::runtime::exit::PartResult;
use crate::runtime::jobs::PeriodicJob;
use crate::runtime::kill::KillSwitch;
use crate::runtime::periodic::BlockingPart;
use crate::target::monitor::topic_check_interval;
use crate::timing::TIMING;

/// How many offsets are read at each end of a partition.
const SAMPLED_OFFSETS: i64 = 50;
const SAMPLED_PARTITIONS: usize = 8;
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Which records of a topic are sampled.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SampleDepth {
    /// The last records of one partition.
    Latest,
    /// The first and the last records of several partitions.
    BothEnds,
}

/// The comparison of some topics' schemas.
pub(super) struct SchemaCheck {
    pub(super) topics: Vec<(SampledTopic, Result<SchemaReport, Fault>)>,
    pub(super) warnings: Vec<String>,
}

impl SchemaCheck {
    pub(super) fn run(
        registries: &mut Registries,
        topics: Vec<SampledTopic>,
        action: MissingSchemaAction,
        progress: TransferProgress<'_>,
    ) -> Result<Self, Fault> {
        let reports = registries.examine(&topics, action, progress)?;
        let mut check = Self { topics: Vec::new(), warnings: Vec::new() };
        for (topic, result) in topics.into_iter().zip(reports) {
            let result = result.and_then(|report| {
                check.warnings.extend(topic.sample.check_unknown(&topic.source, &report.unknown)?);
                check.warnings.extend(report.level_warning());
                Ok(report)
            });
            check.topics.push((topic, result));
        }
        Ok(check)
    }
}

/// Returns a warning for a task without the `schemas` setting, if its records appear to refer to a
/// schema registry or cannot be sampled.
pub(super) fn unchecked_warning(source: &KafkaAdmin, topics: &[CopiedTopic]) -> Option<String> {
    match sample(source, topics, SampleDepth::Latest) {
        Ok(topics) => {
            let framed = topics.into_iter().filter(|topic| topic.sample.looks_framed());
            framing_warning(&framed.map(|topic| topic.source).collect::<Vec<_>>())
        }
        Err(fault) => Some(format!("whether the records name schemas is unknown: {fault}")),
    }
}

/// Returns the names of all source topics, from which registry subjects can take their names.
pub(super) fn topic_names(source: &KafkaAdmin) -> Result<BTreeSet<String>, Fault> {
    Ok(source.list_basic(READ_TIMEOUT)?.names())
}

/// Collects the schemas that some records of each topic name. The first records of a partition are
/// read only up to where its last records begin, so that none is counted twice.
pub(super) fn sample(
    source: &KafkaAdmin,
    topics: &[CopiedTopic],
    depth: SampleDepth,
) -> Result<Vec<SampledTopic>, Fault> {
    if topics.is_empty() {
        return Ok(Vec::new());
    }

    let mut sampled: BTreeMap<_, _> =
        topics.iter().map(|topic| (&*topic.source.name, empty_sample(topic))).collect();

    let mut all = source.ranges(|topic| sampled.contains_key(topic))?;
    all.retain(|range| !range.offsets.is_empty());
    let count = if depth == SampleDepth::Latest { 1 } else { SAMPLED_PARTITIONS };
    let by_topic = all.chunk_by(|one, next| one.topic == next.topic);
    let chosen: Vec<_> = by_topic.flat_map(|partitions| partitions.iter().take(count)).collect();

    let last = chosen.iter().map(|range| range.from(range.offsets.end - SAMPLED_OFFSETS));
    let from_start = if depth == SampleDepth::BothEnds { &chosen[..] } else { &[] };
    let first = from_start.iter().map(|&range| {
        let end = (range.offsets.start + SAMPLED_OFFSETS).min(range.offsets.end - SAMPLED_OFFSETS);
        PartitionRange { offsets: range.offsets.start..end, ..range.clone() }
    });

    for ranges in [last.collect::<Vec<_>>(), first.collect::<Vec<_>>()] {
        source.read(&ranges, READ_TIMEOUT, |index, record| {
            if let Some(topic) = sampled.get_mut(&*ranges[index].topic) {
                topic.sample.add([record.key, record.value], record.headers.iter());
            }
            Ok(true)
        })?;
    }
    Ok(sampled.into_values().collect())
}

fn empty_sample(topic: &CopiedTopic) -> SampledTopic {
    SampledTopic {
        source: topic.source.name.clone(),
        target: topic.target.clone(),
        ..SampledTopic::default()
    }
}

/// Copies new schemas while a task runs. Only the first shard that has partitions does so.
pub(crate) struct SchemaSync {
    settings: Schemas,
    registries: Option<Registries>,
    source: Arc<KafkaAdmin>,
    state: CopyState,
    /// The topics of the last synchronization.
    topics: Vec<CopiedTopic>,
    /// When that ended, and its outcome.
    last: Option<(Instant, Result<(), Fault>)>,
    kill: KillSwitch,
}

impl SchemaSync {
    pub(super) fn new(settings: Schemas, shard: &ShardContext, kill: KillSwitch) -> Self {
        Self {
            settings,
            registries: None,
            source: Arc::clone(&shard.clients.source),
            state: shard.state.clone(),
            topics: Vec::new(),
            last: None,
            kill,
        }
    }

    /// Returns the task's topics that are not blocked, if this shard is the first.
    fn current_topics(&self) -> Option<Vec<CopiedTopic>> {
        let state = self.state.lock();
        let layout = state.layout.as_ref().filter(|layout| layout.is_first())?;
        let topics = layout.topics().iter();
        Some(topics.filter(|topic| !layout.is_blocked(&topic.source.name, None)).cloned().collect())
    }

    fn synchronize(&mut self) -> Result<(), Fault> {
        let kill = &self.kill;
        let progress = |_| {
            if kill.is_tripped() {
                return Err(Fault::new(FaultKind::Coordination, "the shard", "has stopped"));
            }
            Ok(())
        };
        let topics = sample(&self.source, &self.topics, SampleDepth::Latest)?;
        let registries = self.registries.take().map_or_else(|| Registries::new(&self.settings), Ok);
        let registries = self.registries.insert(registries?);
        let shared = topic_names(&self.source).and_then(|names| {
            registries.examine_shared(&names, MissingSchemaAction::Copy, &progress)
        });
        let reports = registries.examine(&topics, MissingSchemaAction::Copy, &progress)?;
        let shared = shared?;

        let mut results = topics.iter().zip(reports);
        results.try_for_each(|(topic, report)| {
            report?.problem(&topic.source, true).map_or(Ok(()), Err)
        })?;
        shared.shared_problem(true).map_or(Ok(()), Err)
    }
}

impl BlockingPart for SchemaSync {
    const JOB: &'static PeriodicJob = &PeriodicJob {
        cause: JobName::SchemaSync.into_str(),
        consequence: "schemas are not being copied, so consumers may be unable to decode the \
                      target topics",
        // The first round copies every schema.
        round_limit: Duration::from_secs(3600),
    };

    fn pause(&self) -> Duration {
        topic_check_interval(0)
    }

    /// Synchronizes if that is due or the topics have changed, and otherwise repeats the last
    /// outcome.
    fn round(&mut self) -> PartResult {
        let Some(topics) = self.current_topics() else { return Ok(None) };
        if let Some((ended, outcome)) = &self.last
            && ended.elapsed() < TIMING.metadata_sync
            && topics == self.topics
        {
            return outcome.clone().map(|()| None);
        }

        self.topics = topics;
        let outcome = self.synchronize();
        self.last = Some((Instant::now(), outcome.clone()));
        outcome.map(|()| None)
    }
}
