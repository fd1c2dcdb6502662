//! Serves `task compare`: reads the recent records of a rehearsal's topics and of their
//! counterparts in production. The matching is in [`tidewire_readback::rehearsal`].

mod content;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use content::{ContentReader, RecordContent};
use tidewire_cdc::values::envelope::{EnvelopeReader, RecordProvenance};
use tidewire_cdc::values::hash;
use tidewire_kafka::KafkaSettings;
use tidewire_kafka::codec::codec_of;
use tidewire_kafka::source::PartitionRange;
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_proto::compare::v1 as pb;
use tidewire_proto::node::v1::Compare;
use tidewire_readback::rehearsal::{
    self, DifferenceKind, HashedRecord, RehearsalDifference, RehearsalOutcome,
};
use tidewire_shared::documents::spec::{TopicRule, try_any};
use tidewire_shared::documents::topic_name::REHEARSAL_PREFIX;
use tidewire_shared::{Fault, FaultKind, Remedy, TaskSpec, whole_millis};
use tokio::sync::Semaphore;

use super::readers::ReaderLimit;
use crate::clock::wall_now;
use crate::runtime::work_order::{parse, parse_rules};

/// The maximum number of offsets in the compared period, for each side (production and rehearsal).
const OFFSETS_MAX: i64 = 100_000;
/// How many differences of each kind are listed.
const LISTED_MAX: u64 = 3;
/// How long one side gets to write what the other has written.
const SETTLE_TIME: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const READ_TIMEOUT: Duration = Duration::from_secs(45);

/// The indexes of the two sides in an array that has an element for each.
const PRODUCTION: usize = 0;
const REHEARSAL: usize = 1;

static READERS: ReaderLimit = ReaderLimit {
    command: "task compare",
    permits: Semaphore::const_new(2),
    acl_remedy: Some(
        "grant the task's user Describe and Read on its topics and on those of production",
    ),
};

pub(super) async fn run(order: Compare) -> Result<pb::CompareTaskResponse, Fault> {
    READERS
        .run(move || {
            let spec = parse(order.spec)?;
            let rules = parse_rules(order.topics)?;
            Comparison::new(&spec, &rules)?.run(Duration::from_millis(order.period_ms))
        })
        .await
}

struct Comparison<'a> {
    spec: &'a TaskSpec,
    topics: KafkaAdmin,
    contents: ContentReader<'a>,
    /// The names of production's topics, in order. Some may exist only in the rehearsal.
    names: Vec<String>,
    /// The partitions of production and of the rehearsal, as they were at the start.
    sides: [Vec<PartitionRange>; 2],
}

/// A partition of one side, while its records are read.
struct SidePartition {
    /// The index of its topic in [`Comparison::names`].
    topic: usize,
    /// The number of partitions that the topic has in production, and on this side.
    production_partitions: usize,
    side_partitions: usize,
    /// The end offset at the start of the comparison. The other side has had [`SETTLE_TIME`] to
    /// write the counterparts of the records before it.
    settled_end: i64,
    envelopes: EnvelopeReader,
}

impl SidePartition {
    /// Returns the partition that a record of `partition` would have in production. Returns `None`
    /// if any partition is acceptable: production lacks the topic, or a CDC record has no key.
    fn placement(&self, partition: u32, key: Option<&[u8]>, is_cdc: bool) -> Option<u32> {
        let count = i32::try_from(self.production_partitions).ok().filter(|count| *count > 0)?;
        if !is_cdc {
            return Some(partition);
        }
        let key = key?;
        if self.side_partitions == self.production_partitions {
            Some(partition)
        } else {
            Some(hash::of_record_key(key, count).unsigned_abs())
        }
    }
}

impl<'a> Comparison<'a> {
    fn new(spec: &'a TaskSpec, rules: &[TopicRule]) -> Result<Self, Fault> {
        let topics =
            KafkaAdmin::new(&KafkaSettings::new(spec.target(), spec.limits().record_bytes)?)?;
        let task = spec.as_postgres();

        // Ignore the auxiliary topics, except the topic for logical decoding messages. Heartbeats
        // and transaction boundaries depend on what each tool receives.
        let messages = task
            .and_then(|task| task.format.debezium.messages.as_ref())
            .map(|messages| &messages.topic);
        let auxiliary = task.into_iter().flat_map(|task| task.auxiliary_topics());
        let ignored: BTreeSet<_> = auxiliary
            .filter(|topic| messages.is_none_or(|messages_topic| messages_topic != topic))
            .filter_map(|topic| topic.strip_prefix(REHEARSAL_PREFIX))
            .collect();

        // Also find production's topics by the topic prefix, because the rehearsal may have no
        // topic for a table that it omits.
        let prefix = task.map(|task| format!("{}.", task.topic_prefix()));
        let mut names = BTreeSet::new();
        let mut is_rehearsal = false;
        for topic in topics.list_basic(REQUEST_TIMEOUT)?.with_all_of(rules)? {
            match topic.name.strip_prefix(REHEARSAL_PREFIX) {
                Some(name) if try_any(rules, |rule| rule.selects(&topic.name))? => {
                    names.insert(name.to_owned());
                    is_rehearsal = true;
                }
                None if prefix.as_ref().is_some_and(|prefix| topic.name.starts_with(prefix)) => {
                    names.insert(topic.name);
                }
                _ => {}
            }
        }

        if !is_rehearsal {
            let message = format!("has no topic whose name starts with `{REHEARSAL_PREFIX}`");
            let import = Remedy::run("create a rehearsal", "tidewire import FILE --rehearse");
            return Err(Fault::new(
                FaultKind::Configuration,
                format!("task {}", spec.name()),
                message,
            )
            .remedy(import.then("apply and start it").then("compare that task")));
        }

        names.retain(|name| !ignored.contains(name.as_str()));
        let names: Vec<_> = names.into_iter().collect();
        let contents = ContentReader::new(spec)?;
        let mut comparison = Self { spec, topics, contents, names, sides: Default::default() };
        comparison.sides = comparison.partitions()?;
        Ok(comparison)
    }

    fn topic_index(&self, topic: &str) -> Option<usize> {
        let name = topic.strip_prefix(REHEARSAL_PREFIX).unwrap_or(topic);
        self.names.binary_search_by(|other| other.as_str().cmp(name)).ok()
    }

    /// Returns the current offsets of the partitions of production, and of the rehearsal.
    fn partitions(&self) -> Result<[Vec<PartitionRange>; 2], Fault> {
        let all = self.topics.ranges(|topic| self.topic_index(topic).is_some())?.into_iter();
        Ok(all.partition::<Vec<_>, _>(|range| !range.topic.starts_with(REHEARSAL_PREFIX)).into())
    }

    fn run(mut self, period: Duration) -> Result<pb::CompareTaskResponse, Fault> {
        let period_ms = whole_millis(self.limit_to(period)?);
        std::thread::sleep(SETTLE_TIME);
        let now = wall_now();
        let later = self.partitions()?;
        let samples =
            [self.read(PRODUCTION, &later[PRODUCTION])?, self.read(REHEARSAL, &later[REHEARSAL])?];
        let outcome = rehearsal::compare(&samples[PRODUCTION], &samples[REHEARSAL], now);

        let RehearsalOutcome { common, equal, uncompared, .. } = outcome;
        let mut response =
            pb::CompareTaskResponse { period_ms, common, equal, uncompared, ..Default::default() };
        for difference in &outcome.differences {
            let count = count_difference(&mut response, difference.kind);
            if count <= LISTED_MAX {
                response.differences.push(self.describe(difference, &samples)?);
            }
        }

        self.compare_codecs(&outcome.topics, &mut response)?;
        let written =
            samples[REHEARSAL].iter().filter(|sample| sample.is_settled).map(|sample| sample.topic);
        for topic in written.collect::<BTreeSet<_>>().difference(&outcome.topics) {
            let name = &self.names[*topic];
            if self.partition_count(PRODUCTION, name) == 0 {
                let detail = format!("production has no topic {name}");
                add_topic_difference(&mut response, DifferenceKind::Topic, name, detail);
            } else {
                response.reasons.push(format!("no record of topic {name} has a counterpart"));
            }
        }

        for name in outcome.overdue_topics.iter().map(|topic| &self.names[*topic]) {
            response
                .reasons
                .push(format!("the rehearsal has stopped or is behind in topic {name}"));
        }
        if common == 0 {
            response.reasons.push("the two sides have no change in common in this period".into());
        }
        Ok(response)
    }

    /// Limits each partition's range to the last `period`. Halves the period until neither side
    /// has more than `OFFSETS_MAX` offsets, and returns the resulting period.
    fn limit_to(&mut self, mut period: Duration) -> Result<Duration, Fault> {
        let now = wall_now();
        while period >= Duration::from_millis(1) {
            let since = (now - period).as_millis();
            let mut is_small = true;
            for side in &mut self.sides {
                let times: Vec<_> =
                    side.iter().map(|range| (&*range.topic, range.partition, since)).collect();
                let starts = self.topics.offsets_for_times(&times, REQUEST_TIMEOUT)?;
                for (range, start) in side.iter_mut().zip(starts) {
                    range.offsets.start = start?.unwrap_or(i64::MAX).min(range.offsets.end);
                }
                let offsets: i64 =
                    side.iter().map(|range| range.offsets.end - range.offsets.start).sum();
                is_small &= offsets <= OFFSETS_MAX;
            }
            if is_small {
                return Ok(period);
            }
            period /= 2;
        }
        let message =
            format!("have more than {OFFSETS_MAX} records after a timestamp in the future");
        Err(Fault::new(FaultKind::TargetState, "the topics", message)
            .remedy("correct the clocks of the node and of the producers"))
    }

    fn partition_count(&self, side: usize, topic: &str) -> usize {
        self.sides[side].iter().filter(|range| range.topic == topic).count()
    }

    /// Reads the records of one side up to the end offsets in `later`.
    fn read(&mut self, side: usize, later: &[PartitionRange]) -> Result<Vec<HashedRecord>, Fault> {
        let ends: BTreeMap<_, _> = later
            .iter()
            .map(|range| ((&range.topic, range.partition), range.offsets.end))
            .collect();
        let mut ranges = self.sides[side].clone();
        let mut partitions = Vec::new();
        for range in &mut ranges {
            let topic = self.topic_index(&range.topic).unwrap_or_default();
            partitions.push(SidePartition {
                topic,
                production_partitions: self.partition_count(PRODUCTION, &self.names[topic]),
                side_partitions: self.partition_count(side, &range.topic),
                settled_end: range.offsets.end,
                envelopes: EnvelopeReader::default(),
            });
            range.offsets.end =
                *ends.get(&(&range.topic, range.partition)).unwrap_or(&range.offsets.end);
        }

        let is_cdc = self.spec.as_postgres().is_some();
        let mut samples = Vec::new();
        self.topics.read(&ranges, READ_TIMEOUT, |index, record| {
            let current = &mut partitions[index];
            let (content, provenance) = self.contents.read(record, &mut current.envelopes)?;
            let position = match provenance {
                RecordProvenance::Stream(position) => Some(position),
                RecordProvenance::Unknown => None,
                _ => return Ok(true),
            };

            let partition = ranges[index].partition;
            samples.push(HashedRecord {
                topic: current.topic,
                partition,
                offset: record.offset,
                timestamp: record.timestamp.millis(),
                placement: current.placement(partition, record.key, is_cdc),
                lsn: position.map(|position| position.lsn.0),
                previous_commit: position
                    .and_then(|position| position.previous_commit)
                    .map(|lsn| lsn.0),
                is_settled: record.offset < current.settled_end,
                ..content.hashes()
            });
            Ok(true)
        })?;
        Ok(samples)
    }

    fn describe(
        &mut self,
        difference: &RehearsalDifference,
        samples: &[Vec<HashedRecord>; 2],
    ) -> Result<pb::Difference, Fault> {
        let [production, rehearsal] = [PRODUCTION, REHEARSAL].map(|side| {
            let sample = &samples[side][difference.samples[side]?];
            let topic = [["", REHEARSAL_PREFIX][side], &self.names[sample.topic]].concat();
            Some(pb::Location {
                topic,
                partition: Some(sample.partition),
                offset: Some(sample.offset),
            })
        });
        let detail = match (&production, &rehearsal) {
            (Some(theirs), Some(ours)) => {
                let contents = self.content_at(theirs)?.zip(self.content_at(ours)?);
                contents.and_then(|(theirs, ours)| theirs.first_difference(&ours, difference.kind))
            }
            _ => None,
        };
        let kind = <&str>::from(difference.kind).to_owned();
        Ok(pb::Difference { kind, production, rehearsal, detail: detail.unwrap_or_default() })
    }

    /// Reads the record at a location. Returns `None` if compaction has removed it.
    fn content_at(&mut self, at: &pb::Location) -> Result<Option<RecordContent>, Fault> {
        let offsets = at.offset()..at.offset() + 1;
        let range = PartitionRange { topic: at.topic.clone(), partition: at.partition(), offsets };
        let mut content = None;
        self.topics.read(&[range], REQUEST_TIMEOUT, |_, record| {
            content = Some(self.contents.read(record, &mut EnvelopeReader::default())?.0);
            Ok(false)
        })?;
        Ok(content)
    }

    fn compare_codecs(
        &self,
        topics: &BTreeSet<usize>,
        response: &mut pb::CompareTaskResponse,
    ) -> Result<(), Fault> {
        let names = topics.iter().map(|topic| &self.names[*topic]);
        let existing = names.filter(|name| self.partition_count(PRODUCTION, name) > 0);
        let pairs: Vec<_> =
            existing.map(|name| [name.clone(), format!("{REHEARSAL_PREFIX}{name}")]).collect();
        let all: Vec<_> = pairs.iter().flatten().map(String::as_str).collect();
        let codecs = codec_of(self.topics.settings(), &all, REQUEST_TIMEOUT)?;
        for pair in &pairs {
            match pair.each_ref().map(|topic| codecs.get(topic)) {
                [Some(Ok(theirs)), Some(Ok(ours))] if theirs == ours => {}
                [Some(Ok(theirs)), Some(Ok(ours))] => {
                    let theirs = theirs.as_str();
                    let ours = ours.as_str();
                    let detail = format!("{theirs} in production, {ours} in the rehearsal");
                    add_topic_difference(response, DifferenceKind::Codec, &pair[0], detail);
                }
                _ => response.reasons.push(format!("the codec of topic {} is unknown", pair[0])),
            }
        }
        Ok(())
    }
}

/// Counts a difference, and returns how many differences of its kind have been counted.
fn count_difference(response: &mut pb::CompareTaskResponse, kind: DifferenceKind) -> u64 {
    let count = response.counts.entry(<&str>::from(kind).to_owned()).or_default();
    *count += 1;
    *count
}

fn add_topic_difference(
    response: &mut pb::CompareTaskResponse,
    kind: DifferenceKind,
    name: &str,
    detail: String,
) {
    let count = count_difference(response, kind);
    if count <= LISTED_MAX {
        let [production, rehearsal] = ["", REHEARSAL_PREFIX].map(|prefix| {
            Some(pb::Location { topic: [prefix, name].concat(), ..Default::default() })
        });
        let kind = <&str>::from(kind).to_owned();
        response.differences.push(pb::Difference { kind, production, rehearsal, detail });
    }
}
