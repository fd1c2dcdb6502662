//! Stores the detailed offset maps of a copy task in the target's positions topic.
//!
//! A position record has only a few points of each map. The details describe committed
//! transactions, so they can be written later and by any producer. Losing some only lengthens the
//! reads of a translation.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use tidewire_copy::PartitionKey;
use tidewire_copy::offset_map::{add_details, invert, is_current, open};
use tidewire_kafka::topics::{KafkaAdmin, OffsetSpec};
use tidewire_kafka::{IsolationLevel, KafkaSettings, PositionsTopic, positions};
use tidewire_proto::position::v1 as pb;
use tidewire_shared::documents::spec::{Delivery, KafkaTask};
use tidewire_shared::{ClusterId, Fault, FaultKind, OffsetMap, TaskId, TopicId};

use super::clients::{CurrentTopics, unless_refused};
use crate::target::startup::REQUEST_TIMEOUT;

const DETAILS: &str = "map/";
/// The key prefix under which a cutover stores a complete copy of each map. No shard writes these
/// keys.
pub(super) const CUTOVER: &str = "cutover/";

/// The offset map of a source partition, and the name of its target topic.
#[derive(Clone, Debug)]
pub(super) struct MappedPartition {
    pub(super) target_topic: String,
    pub(super) map: OffsetMap,
}

impl MappedPartition {
    /// Returns the target offset after the last copy.
    pub(super) fn target_end(&self) -> i64 {
        self.map.points.last().map_or(0, |last| last.target)
    }
}

pub(super) type PartitionMaps = BTreeMap<PartitionKey, MappedPartition>;

/// Returns the target offsets from a map's first copy to its last.
pub(super) fn copied_range(map: &OffsetMap) -> Option<Range<i64>> {
    Some(map.points.first()?.target..map.points.last()?.target)
}

/// The maps of a task, as a work order sees them.
pub(super) struct TaskMaps {
    pub(super) partitions: PartitionMaps,
    /// The source topics that a cutover has stopped, even if they were resumed afterwards.
    pub(super) once_cut_over: BTreeSet<String>,
}

/// A partition's position, with the map that was stored in it.
pub(super) struct ResumedPartition {
    pub(super) at: PartitionKey,
    pub(super) target_topic: String,
    pub(super) next: i64,
    pub(super) stored: Option<OffsetMap>,
}

impl ResumedPartition {
    /// Returns whether mapping has to start at the end of the target partition.
    fn needs_end(&self) -> bool {
        !is_current(self.stored.as_ref(), self.next)
    }
}

/// Returns the offset map of each partition. Continues its stored map if that map is current, and
/// otherwise starts mapping at the end of the target partition.
pub(super) fn open_maps(
    target: &KafkaAdmin,
    partitions: Vec<ResumedPartition>,
) -> Result<PartitionMaps, Fault> {
    let names: Vec<_> = partitions
        .iter()
        .filter(|partition| partition.needs_end())
        .map(|partition| (partition.target_topic.as_str(), partition.at.1))
        .collect();
    let mut ends =
        target.all_offsets(&names, OffsetSpec::Latest(IsolationLevel::Uncommitted))?.into_iter();
    let maps = partitions.into_iter().map(|partition| {
        let end = partition.needs_end().then(|| ends.next()).flatten().unwrap_or(0);
        (
            partition.at,
            MappedPartition {
                target_topic: partition.target_topic,
                map: open(partition.stored.as_ref(), partition.next, end),
            },
        )
    });
    Ok(maps.collect())
}

/// Returns the identities of source topics and of their targets, without targets that do not exist.
pub(super) fn identify(
    target: &KafkaAdmin,
    topics: Vec<(TopicIdentity, String)>,
) -> Result<TopicPairs, Fault> {
    let names: Vec<_> = topics.iter().map(|(_, name)| name.as_str()).collect();
    let mut pairs = TopicPairs::new();
    let responses = target.identify(&names, REQUEST_TIMEOUT)?;
    for ((_, response), (source, _)) in responses.into_iter().zip(&topics) {
        if let Some(copy) = response? {
            let (source_name, _) = source;
            pairs.insert(source_name.clone(), [source.clone(), (copy.name, copy.id)]);
        }
    }
    Ok(pairs)
}

/// Source topics by name, each with its own identity and that of its target.
pub(super) type TopicPairs = BTreeMap<String, [TopicIdentity; 2]>;

/// A topic's name and ID.
pub(super) type TopicIdentity = (String, TopicId);

/// The records of one task in the positions topic that belong to none of its shards.
#[derive(Clone, Debug)]
pub(crate) struct MapStore {
    /// The positions topic. Absent for an at_least_once task that synchronizes no groups or may not
    /// use the topic.
    pub(super) positions: Option<PositionsTopic>,
    /// `CLUSTER/TASK`.
    pub(super) task: String,
}

impl MapStore {
    /// Creates the positions topic if the task needs it.
    pub(crate) fn open(
        spec: &KafkaTask,
        cluster: &ClusterId,
        task: &TaskId,
    ) -> Result<Self, Fault> {
        Self::with_topic(spec, cluster, task, |settings| {
            PositionsTopic::ensure(settings, positions::PARTITIONS, REQUEST_TIMEOUT).map(Some)
        })
    }

    /// Like [`Self::open`], but creates nothing. The store is empty if the topic is missing.
    pub(super) fn existing(
        spec: &KafkaTask,
        cluster: &ClusterId,
        task: &TaskId,
    ) -> Result<Self, Fault> {
        Self::with_topic(spec, cluster, task, |settings| {
            PositionsTopic::existing(settings, REQUEST_TIMEOUT)
        })
    }

    /// Calls `get_topic` for the positions topic if the task needs it.
    fn with_topic(
        spec: &KafkaTask,
        cluster: &ClusterId,
        task: &TaskId,
        get_topic: impl Fn(&KafkaSettings) -> Result<Option<PositionsTopic>, Fault>,
    ) -> Result<Self, Fault> {
        let topic = || -> Result<Option<PositionsTopic>, Fault> {
            get_topic(&KafkaSettings::new(&spec.target, spec.limits.record_bytes)?)
        };
        let positions = match spec.delivery {
            Delivery::ExactlyOnce => topic()?,
            Delivery::AtLeastOnce if spec.sync_groups.is_off() => None,
            Delivery::AtLeastOnce => {
                let usable = topic().and_then(|found| match found {
                    Some(found) => found.check_access(REQUEST_TIMEOUT).map(|()| Some(found)),
                    None => Ok(None),
                });
                unless_refused(usable)?.flatten()
            }
        };
        Ok(Self { positions, task: format!("{cluster}/{task}") })
    }

    /// Adds the stored details to `maps`. Returns the topics that were once cut over.
    pub(super) fn load(&self, maps: &mut PartitionMaps) -> Result<BTreeSet<String>, Fault> {
        let mut stored = BTreeMap::new();
        let mut once_cut_over = BTreeSet::new();
        self.read(|key, record| {
            let Some(at) = partition_of(key).filter(|at| maps.contains_key(at)) else { return };
            stored
                .insert((key.starts_with(CUTOVER), at), record.and_then(|record| record.map?.map));
        })?;
        for ((is_of_cutover, at), details) in stored {
            let details = details.and_then(|details| OffsetMap::try_from(details).ok());
            if let Some((partition, details)) = maps.get_mut(&at).zip(details) {
                add_details(&mut partition.map, &details);
                if is_of_cutover {
                    let (topic, _) = at;
                    once_cut_over.insert(topic);
                }
            }
        }
        Ok(once_cut_over)
    }

    pub(super) fn save<'m>(
        &self,
        maps: impl Iterator<Item = (&'m PartitionKey, &'m OffsetMap)>,
    ) -> Result<(), Fault> {
        self.write(
            DETAILS,
            maps.map(|(at, map)| {
                (at, pb::MapRecord { map: Some(map.into()), ..Default::default() })
            }),
        )
    }

    /// Stores the maps of stopped topics for [`returned_maps`].
    pub(super) fn save_cutover(
        &self,
        maps: &PartitionMaps,
        source_cluster: Option<&String>,
        topics: &TopicPairs,
    ) -> Result<(), Fault> {
        let records = maps.iter().filter_map(|(at, partition)| {
            let (source_name, _) = at;
            let [source, target] =
                topics.get(source_name)?.each_ref().map(|topic| Some(topic_pin(topic)));
            let map = Some((&partition.map).into());
            let source_cluster = source_cluster.cloned().unwrap_or_default();
            Some((at, pb::MapRecord { map, source_cluster, source, target }))
        });
        self.write(CUTOVER, records)
    }

    /// Removes the maps of a deleted task, except those of its cutovers, without which a copy back
    /// would duplicate the records. Also removes the cutovers of any task whose copies no longer
    /// exist.
    pub(super) fn erase(&self, target: &KafkaAdmin) -> Result<(), Fault> {
        let Some(positions) = &self.positions else { return Ok(()) };
        let details = format!("{DETAILS}{}/", self.task);
        // The target topic that each record names, by the record's key. Only a cutover names one.
        let mut copies = BTreeMap::new();
        positions.maps().read(
            |key| key.starts_with(&details) || key.starts_with(CUTOVER),
            |key, record| match record {
                Some(record) => {
                    copies.insert(key.to_owned(), record.map.and_then(|map| map.target));
                }
                None => {
                    copies.remove(key);
                }
            },
        )?;
        let current =
            CurrentTopics::read(target, copies.values().flatten().map(|topic| &*topic.name))?;
        // Retain the keys to delete.
        copies.retain(|key, copy| {
            key.starts_with(DETAILS)
                || copy
                    .as_ref()
                    .is_some_and(|pin| current.lacks(&pin.name, TopicId(pin.id_high, pin.id_low)))
        });
        positions.maps().write(copies.into_keys().map(|key| (key, None)))
    }

    fn read(&self, accept: impl FnMut(&str, Option<pb::PositionRecord>)) -> Result<(), Fault> {
        let prefixes = [DETAILS, CUTOVER].map(|kind| format!("{kind}{}/", self.task));
        let Some(positions) = &self.positions else { return Ok(()) };
        positions.maps().read(|key| prefixes.iter().any(|prefix| key.starts_with(prefix)), accept)
    }

    fn write<'m>(
        &self,
        kind: &str,
        maps: impl Iterator<Item = (&'m PartitionKey, pb::MapRecord)>,
    ) -> Result<(), Fault> {
        let records = maps.map(|((topic, partition), map)| {
            let record = pb::PositionRecord { map: Some(map), ..Default::default() };
            (format!("{kind}{}/{topic}/{partition}", self.task), Some(record))
        });
        self.positions.as_ref().map_or(Ok(()), |positions| positions.maps().write(records))
    }
}

fn topic_pin(topic: &TopicIdentity) -> pb::TopicPin {
    let (name, TopicId(id_high, id_low)) = topic.clone();
    pb::TopicPin { name, id_high, id_low, ..Default::default() }
}

/// Returns the inverted maps of the partitions that were cut over from a task's target to its
/// source, by source partition. Fails with `SourceDenied` if the user may not read the source's
/// positions topic.
pub(super) fn returned_maps(
    source: &KafkaSettings,
    target_cluster: Option<&String>,
    topics: &TopicPairs,
) -> Result<BTreeMap<PartitionKey, OffsetMap>, Fault> {
    let Some(positions) = PositionsTopic::existing(source, REQUEST_TIMEOUT).map_err(of_source)?
    else {
        return Ok(BTreeMap::new());
    };

    let mut stored = BTreeMap::new();
    let read = positions.maps().read(
        |key| key.starts_with(CUTOVER),
        |key, record| {
            let map =
                record.and_then(|record| returning_map(key, record.map?, target_cluster, topics));
            stored.insert(key.to_owned(), map);
        },
    );
    read.map_err(of_source)?;

    let mut maps = Vec::new();
    for (at, map) in stored.into_values().flatten() {
        let map = OffsetMap::try_from(map).map_err(|error| {
            let (topic, partition) = &at;
            let object =
                format!("cutover record for {topic}/{partition} in the source's positions topic");
            Fault::new(FaultKind::SourceState, object, error).remedy(
                "set start to the offsets after the records that were cut over from the target",
            )
        })?;
        maps.push((at, invert(&map)));
    }

    // If topics have moved several times, the last move counts.
    maps.sort_by_key(|(_, map)| map.returned_until);
    Ok(maps.into_iter().collect())
}

/// Returns the partition and the map of a cutover record, if the task copies that partition back to
/// the topic that it came from.
fn returning_map(
    key: &str,
    record: pb::MapRecord,
    target_cluster: Option<&String>,
    topics: &TopicPairs,
) -> Option<(PartitionKey, pb::OffsetMap)> {
    let original = record.source?;
    let copy = record.target?;
    let [our_source, our_target] = topics.get(&copy.name)?;
    let (_, our_target_id) = our_target;
    // Equal topic IDs, which are compared below, show that the cluster is the same. Without a topic
    // ID in the record, only the cluster IDs can show it.
    let is_same_cluster = match TopicId(original.id_high, original.id_low) {
        TopicId::UNKNOWN => target_cluster == Some(&record.source_cluster),
        _ => our_target_id.is_known(),
    };
    let map = record.map?;
    if !is_same_cluster
        || !is_same_topic(&copy, our_source)
        || !is_same_topic(&original, our_target)
    {
        return None;
    }
    let (_, partition) = partition_of(key)?;
    Some(((copy.name, partition), map))
}

fn is_same_topic(pin: &pb::TopicPin, topic: &TopicIdentity) -> bool {
    let (name, id) = topic;
    pin.name == *name && !TopicId(pin.id_high, pin.id_low).differs_from(*id)
}

/// Rewrites an error from the source cluster's positions topic so that it names the source. The
/// client of the positions topic reports every error as one of the target.
fn of_source(fault: Fault) -> Fault {
    let kind = match fault.kind {
        FaultKind::TargetDenied => FaultKind::SourceDenied,
        kind => kind,
    };
    Fault { kind, object: format!("{} in the source cluster", fault.object), ..fault }
}

/// Returns the source partition of a record key, which ends with `/TOPIC/PARTITION`.
fn partition_of(key: &str) -> Option<PartitionKey> {
    let mut parts = key.rsplit('/');
    let partition = parts.next()?.parse().ok()?;
    Some((parts.next()?.to_owned(), partition))
}
