//! Consumes a task's target topics and position records with `read_committed` during a drill.
//!
//! [`tidewire_readback::drill`] evaluates them. Only ordinals and hashes are kept, never contents.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use prost::Message;
use tidewire_kafka::positions::{PartsCollector, PositionParts};
use tidewire_kafka::source::scan;
use tidewire_kafka::topics::{KafkaAdmin, OffsetSpec};
use tidewire_kafka::{
    FetchedItem, IsolationLevel, KafkaSettings, PositionsTopic, RangeReader, SourcePartition,
    SourceRecord, Timestamp, positions,
};
use tidewire_proto::node::v1 as pb;
use tidewire_proto::position::v1::PositionRecord;
use tidewire_readback::drill::{
    ChangeLedger, DeliveredChange, DrillFingerprint, PauseTracker, PositionChain, ShardPosition,
    compare_copy, fingerprint,
};
use tidewire_shared::documents::spec::{Delivery, FormatKind, target_of};
use tidewire_shared::status::drill::RecordTally;
use tidewire_shared::{
    ClusterId, Fault, FaultKind, KafkaPosition, MonotonicTime, PgPosition, ShardId, TaskSpec,
    WallTime, whole_millis,
};

use crate::clock::{ClockReading, monotonic_now};
use crate::copy::clients::source_settings;
use crate::runtime::work_order::{first_shard, invalid, parse};
use crate::target::positions::entry;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Time to reach the end of the target, or to read a copy's source.
const READ_TIMEOUT: Duration = Duration::from_secs(45);
const POLL_TIMEOUT: Duration = Duration::from_millis(20);
/// Bounds the delay with which the end of a partition is noticed.
const FETCH_TIMEOUT: Duration = Duration::from_millis(100);
/// How long the target is read before the fault, to learn whether records flow.
const BASELINE_INTERVAL: Duration = Duration::from_secs(2);
/// Limits the fingerprints of a copy's target to 80 MB.
const COPIED_RECORDS_MAX: usize = 20_000_000;

/// A topic name and a partition number.
type Partition = (String, u32);

pub(super) struct DrillWatch {
    spec: TaskSpec,
    topics: KafkaAdmin,
    reader: RangeReader,
    /// The partitions that are read, in the order of the reader's slots.
    slots: Vec<Slot>,
    shards: Vec<WatchedShard>,
    started: ClockReading,
    copied_records: usize,
}

/// A target partition that is being read.
struct Slot {
    partition: Partition,
    contents: Contents,
}

/// What a partition holds. `shard` is an index into [`DrillWatch::shards`].
enum Contents {
    Positions,
    Changes { shard: usize, format: FormatKind },
    Copies { shard: usize, source: Partition, records: Vec<DrillFingerprint> },
}

struct WatchedShard {
    number: u32,
    key: String,
    /// Offset of the first position record after `initial`.
    positions_from: i64,
    parts: PartsCollector,
    /// The position when the watch was opened.
    initial: ShardPosition,
    /// The position when the fault was injected.
    begin: ShardPosition,
    chain: PositionChain,
    pauses: PauseTracker,
    changes: ChangeLedger,
}

impl DrillWatch {
    /// Reads each shard's position, and then starts to consume at the end of its topics.
    pub(super) fn open(cluster: &ClusterId, order: pb::WatchTarget) -> Result<Self, Fault> {
        let spec = parse(order.spec)?;
        let first = first_shard(&order.task_id)?;
        let settings = KafkaSettings::new(spec.target(), spec.limits().record_bytes)?;
        let topics = KafkaAdmin::new(&settings)?;
        let positions = match spec.delivery() {
            Delivery::ExactlyOnce => PositionsTopic::existing(&settings, REQUEST_TIMEOUT)?,
            Delivery::AtLeastOnce => None,
        };

        let mut shards = Vec::new();
        let mut slots = Vec::new();
        let mut position_starts = BTreeMap::new();
        for shard in order.shards {
            let key = ShardId { index: shard.shard, ..first.clone() }.position_key(cluster);
            let (record, parts, positions_from) = match &positions {
                None => (decode(&key, &shard.record)?, PositionParts::default(), 0),
                Some(positions) => {
                    let hint = shard.hint.map(TryInto::try_into).transpose().map_err(invalid)?;
                    let partition = positions.partition_of(shard.ordinal);
                    let read =
                        positions.read(&key, partition, hint.as_ref(), positions::READ_TIMEOUT)?;
                    // The parts of the next position may lie before the end of the read.
                    let from = read.offset.map_or(read.end, |offset| offset + 1);
                    let start = position_starts.entry(partition).or_insert(from);
                    *start = from.min(*start);
                    (read.record.unwrap_or_default(), read.details.parts, from)
                }
            };
            slots.extend(output_slots(&spec, shards.len(), &record)?);
            shards.push(WatchedShard::new(shard.shard, key, record, parts, positions_from)?);
        }

        // A position also remembers topics that the task no longer uses, which may be deleted.
        let listed = topics.list_basic(REQUEST_TIMEOUT)?;
        let listed = listed.with_all(|name| slots.iter().any(|slot| slot.partition.0 == name))?;
        let existing: BTreeSet<_> = listed.into_iter().map(|topic| topic.name).collect();
        slots.retain(|slot| existing.contains(&slot.partition.0));
        if slots.is_empty() && spec.as_postgres().is_some() {
            return Err(unverifiable("target topics", "none exists yet"));
        }

        let outputs = partitions(&slots);
        let (ends, _) = topics.stable_ends(&outputs)?;
        let from = outputs
            .iter()
            .zip(ends)
            .map(|(&(topic, number), end)| SourcePartition::new(topic, number, end));
        let mut from: Vec<_> = from.collect();
        for (number, offset) in position_starts {
            from.push(SourcePartition::new(positions::TOPIC, number, offset));
            let partition = (positions::TOPIC.to_owned(), number);
            slots.push(Slot { partition, contents: Contents::Positions });
        }

        let mut reader = RangeReader::open(&settings, FETCH_TIMEOUT)?;
        reader.follow(&from)?;
        let started = ClockReading::now();
        Ok(Self { spec, topics, reader, slots, shards, started, copied_records: 0 })
    }

    /// Takes the next batch from the reader, if there is one.
    pub(super) fn poll(&mut self) -> Result<(), Fault> {
        let Some(fetched) = self.reader.next(POLL_TIMEOUT)? else { return Ok(()) };
        let now = monotonic_now();
        fetched.records().try_for_each(|record| self.add_record(&record, now))?;
        if self.copied_records > COPIED_RECORDS_MAX {
            let reason =
                format!("received more than {COPIED_RECORDS_MAX} records during the drill");
            return Err(unverifiable("target topics", reason).remedy("drill at a lower load"));
        }
        Ok(())
    }

    fn add_record(&mut self, record: &SourceRecord<'_>, now: MonotonicTime) -> Result<(), Fault> {
        let slot = &mut self.slots[record.slot];
        match &mut slot.contents {
            Contents::Positions => {
                for shard in &mut self.shards {
                    shard.accept_position_record(record)?;
                }
            }
            Contents::Changes { shard, format } => {
                let change = change_of(record, *format, &slot.partition.0)?;
                self.shards[*shard].changes.push(record.slot, change);
                self.shards[*shard].pauses.record(now);
            }
            Contents::Copies { shard, records, .. } => {
                records.push(fingerprint_of(record));
                self.copied_records += 1;
                self.shards[*shard].pauses.record(now);
            }
        }
        Ok(())
    }

    /// Marks the time of the fault. Returns `false` until the baseline is complete and every shard
    /// has a position that covers the records from before the reading started.
    pub(super) fn begin(&mut self, reported: &pb::ReportedPositions) -> Result<bool, Fault> {
        self.adopt_positions(reported)?;
        let now = monotonic_now();
        let baseline_start = now - BASELINE_INTERVAL;
        let is_baseline_complete = baseline_start >= self.started.monotonic;
        let are_current = self.shards.iter().all(|shard| {
            shard.chain.last.written_at >= self.started.wall
                || shard.pauses.is_quiet_since(baseline_start)
        });
        if !is_baseline_complete || !are_current {
            return Ok(false);
        }
        for shard in &mut self.shards {
            shard.begin = shard.chain.last.clone();
            shard.pauses.fault(now);
        }
        Ok(true)
    }

    /// Reads the latest positions and every record that they cover, and evaluates them.
    pub(super) fn verify(
        &mut self,
        reported: &pb::ReportedPositions,
    ) -> Result<Vec<pb::ShardFindings>, Fault> {
        self.adopt_positions(reported)?;
        // Read to the end before taking the pauses, so that a pause that an open transaction is
        // causing has ended.
        self.read_to_end()?;
        let pauses: Vec<_> = self.shards.iter().map(|shard| shard.pauses).collect();
        let ends: Vec<_> = self.shards.iter().map(|shard| shard.chain.last.clone()).collect();
        self.read_to_end()?;

        let mut findings = Vec::new();
        for (index, shard) in self.shards.iter().enumerate() {
            let end = &ends[index];
            let pauses = pauses[index];
            let tally = match &self.spec {
                TaskSpec::PostgresToKafka(_) => {
                    shard.changes.tally(&shard.begin, end, self.spec.delivery())
                }
                TaskSpec::KafkaToKafka(task) => {
                    let copies = self.slots.iter_mut().filter_map(|slot| slot.take_copies(index));
                    shard.compare_with_source(&source_settings(task)?, end, copies)?
                }
            };
            findings.push(pb::ShardFindings {
                shard: shard.number,
                longest_pause_ms: pauses.longest().map(whole_millis),
                last_record_ms: whole_millis(pauses.time_to_last_record()),
                positions: shard.chain.length,
                epoch: end.epoch,
                position_error: shard.chain.error.clone(),
                expected: tally.expected,
                missing: tally.missing,
                surplus: tally.surplus,
                reordered: tally.reordered,
                only_counted: tally.only_counted,
            });
        }
        Ok(findings)
    }

    /// Takes the reported positions of `at_least_once` shards. Each position starts a new
    /// `PositionChain`, because a takeover may move such a shard's position back.
    fn adopt_positions(&mut self, reported: &pb::ReportedPositions) -> Result<(), Fault> {
        for shard in &mut self.shards {
            if let Some(record) = reported.records.get(&shard.number) {
                shard.chain =
                    PositionChain::new(position(&shard.key, decode(&shard.key, record)?)?);
            }
        }
        Ok(())
    }

    /// Reads everything that has been written so far, waiting for open transactions to end.
    fn read_to_end(&mut self) -> Result<(), Fault> {
        let written = OffsetSpec::Latest(IsolationLevel::Uncommitted);
        let requested_at = monotonic_now();
        let ends = self.topics.all_offsets(&partitions(&self.slots), written)?;
        for shard in &mut self.shards {
            shard.pauses.await_end(requested_at, monotonic_now());
        }
        let deadline = Instant::now() + READ_TIMEOUT;
        while self.reader.unread().zip(&ends).any(|(unread, end)| unread.start < *end) {
            if Instant::now() >= deadline {
                return Err(too_slow("target topics"));
            }
            self.poll()?;
        }
        Ok(())
    }
}

impl Slot {
    /// Returns the source partition and the records read, if the shard copies into this partition.
    fn take_copies(&mut self, of_shard: usize) -> Option<(Partition, Vec<DrillFingerprint>)> {
        let Contents::Copies { shard, source, records } = &mut self.contents else { return None };
        (*shard == of_shard).then(|| (source.clone(), std::mem::take(records)))
    }
}

/// One partition of a copy, while its source is read.
#[derive(Default)]
struct WatchedCopy {
    target: Vec<DrillFingerprint>,
    source: Vec<DrillFingerprint>,
    /// The records that the target must have, as source offsets and as indexes into `source`.
    offsets: std::ops::Range<i64>,
    required: std::ops::Range<usize>,
}

impl WatchedShard {
    fn new(
        number: u32,
        key: String,
        record: PositionRecord,
        parts: PositionParts,
        positions_from: i64,
    ) -> Result<Self, Fault> {
        let initial = position(&key, record)?;
        Ok(Self {
            number,
            parts: PartsCollector::after(&key, parts),
            key,
            positions_from,
            begin: initial.clone(),
            chain: PositionChain::new(initial.clone()),
            pauses: PauseTracker::default(),
            changes: ChangeLedger::new(&initial),
            initial,
        })
    }

    /// Takes a record of the positions topic, if it is a later position of this shard or its part.
    fn accept_position_record(&mut self, record: &SourceRecord<'_>) -> Result<(), Fault> {
        if record.offset < self.positions_from {
            return Ok(());
        }
        let Some(key) = record.key.and_then(|key| str::from_utf8(key).ok()) else { return Ok(()) };
        if key.starts_with(&self.key) {
            self.parts.accept(key, record.value);
        }
        if key == self.key {
            let stored = decode(key, record.value.unwrap_or_default())?;
            let joined = self.parts.parts_of(key).join(stored);
            self.chain.push(position(key, joined.map_err(|error| unverifiable(key, error))?)?);
        }
        Ok(())
    }

    /// Reads the source from the initial position, as far as the target's records could reach.
    fn compare_with_source(
        &self,
        source: &KafkaSettings,
        end: &ShardPosition,
        copies: impl Iterator<Item = (Partition, Vec<DrillFingerprint>)>,
    ) -> Result<RecordTally, Fault> {
        let mut from = Vec::new();
        let mut copied = Vec::new();
        for (partition, target) in copies {
            let offset = |at: &ShardPosition| at.source.offset(&partition).unwrap_or_default();
            let offsets = offset(&self.begin)..offset(end);
            if !offsets.is_empty() || !target.is_empty() {
                let (topic, number) = &partition;
                from.push(SourcePartition::new(topic, *number, offset(&self.initial)));
                copied.push(WatchedCopy { target, offsets, ..WatchedCopy::default() });
            }
        }
        let finished = scan(source, &from, READ_TIMEOUT, &|| false, |slot, item| {
            let FetchedItem::Record(record) = item else { return false };
            let WatchedCopy { target, source, offsets, required } = &mut copied[slot];
            source.push(fingerprint_of(&record));
            required.start += usize::from(record.offset < offsets.start);
            required.end += usize::from(record.offset < offsets.end);
            // Continue after the required records until each record of the target can have its
            // counterpart in the source.
            record.offset < offsets.end || source.len() < required.start + target.len()
        })?;
        if finished.len() < from.len() {
            return Err(too_slow("source topics"));
        }
        Ok(copied
            .into_iter()
            .map(|partition| compare_copy(partition.source, partition.required, partition.target))
            .sum())
    }
}

/// Returns the partitions that a shard writes to, according to its position record.
fn output_slots(
    spec: &TaskSpec,
    shard: usize,
    record: &PositionRecord,
) -> Result<Vec<Slot>, Fault> {
    let mut slots = Vec::new();
    let mut add = |topic: &str, partition, contents| {
        slots.push(Slot { partition: (topic.to_owned(), partition), contents });
    };
    if let Some(format) = spec.as_postgres().map(|task| task.format.kind) {
        for topic in &record.topics {
            (0..topic.partitions)
                .for_each(|number| add(&topic.name, number, Contents::Changes { shard, format }));
        }
    }
    let TaskSpec::KafkaToKafka(task) = spec else { return Ok(slots) };
    for topic in record.kafka.iter().flat_map(|position| &position.topics) {
        let Some(target) = target_of(&task.topics, &topic.name)? else { continue };
        for number in topic.partitions.iter().map(|partition| partition.partition) {
            let source = (topic.name.clone(), number);
            add(&target, number, Contents::Copies { shard, source, records: Vec::new() });
        }
    }
    Ok(slots)
}

fn partitions(slots: &[Slot]) -> Vec<(&str, u32)> {
    slots.iter().map(|slot| (slot.partition.0.as_str(), slot.partition.1)).collect()
}

fn change_of(
    record: &SourceRecord<'_>,
    format: FormatKind,
    topic: &str,
) -> Result<DeliveredChange, Fault> {
    let change = DeliveredChange::read(
        format,
        record.value,
        |name| header_value(record, name),
        record.timestamp.millis(),
    );
    if change.ordinal.is_none() && !matches!(record.timestamp, Timestamp::Create(_)) {
        let reason = "has records with neither an ID nor the writer's timestamp";
        return Err(unverifiable(&format!("topic {topic}"), reason)
            .remedy("set message.timestamp.type=CreateTime on the topic, or drill another task"));
    }
    Ok(change)
}

fn header_value<'r>(record: &'r SourceRecord<'_>, name: &str) -> Option<&'r [u8]> {
    record.headers.iter().find(|(key, _)| *key == name.as_bytes())?.1
}

fn fingerprint_of(record: &SourceRecord<'_>) -> DrillFingerprint {
    fingerprint(record.key, record.value, record.headers.iter())
}

fn decode(key: &str, value: &[u8]) -> Result<PositionRecord, Fault> {
    PositionRecord::decode(value)
        .map_err(|error| unverifiable(&format!("position record {key}"), error))
}

fn position(key: &str, record: PositionRecord) -> Result<ShardPosition, Fault> {
    let PositionRecord { serial, epoch, claim, written_at_ms, .. } = record;
    let source = match record.kafka {
        Some(_) => entry::<KafkaPosition>(record, key)?.position.into(),
        None => entry::<PgPosition>(record, key)?.position.into(),
    };
    let written_at = WallTime::from_millis(written_at_ms);
    Ok(ShardPosition { serial, epoch, claim, written_at, source })
}

fn unverifiable(object: &str, reason: impl std::fmt::Display) -> Fault {
    Fault::new(FaultKind::TargetState, object, reason)
}

fn too_slow(object: &str) -> Fault {
    unverifiable(object, format!("could not be read to their end within {READ_TIMEOUT:?}"))
        .remedy("check the brokers, and look for an open transaction of another producer")
}
