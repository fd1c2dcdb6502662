//! Access to a copy task from outside its shards, for verification, cutover and failback.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::time::Duration;

use tidewire_copy::{CopyLayout, PartitionKey, SourceTopic, target_of};
use tidewire_delivery::startup::TopicPin;
use tidewire_kafka::KafkaSettings;
use tidewire_proto::node::v1 as pb;
use tidewire_shared::documents::spec::KafkaTask;
use tidewire_shared::documents::spelling;
use tidewire_shared::{
    ClusterId, Fault, FaultKind, Remedy, ShardId, ShardRank, TaskSpec, TopicPosition,
};

use super::clients::{ClusterClient, source_settings};
use super::maps::{MapStore, PartitionMaps, ResumedPartition, TaskMaps, open_maps};
use super::positions::latest_positions;
use super::truncation::replaced_targets;
use crate::runtime::work_order::{first_shard, invalid, parse};
use crate::target::startup::REQUEST_TIMEOUT;

pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(8);

/// What a task has copied, by source topic.
pub(super) type TopicPositions = BTreeMap<String, TopicPosition>;

/// For each source partition, the pin of the target topic that has its copies.
pub(super) type PartitionPins = BTreeMap<PartitionKey, TopicPin>;

/// A copy task with clients for both clusters. All methods block.
pub(super) struct InspectedTask {
    pub(super) spec: KafkaTask,
    pub(super) source: ClusterClient,
    pub(super) target: ClusterClient,
    pub(super) first: ShardId,
    pub(super) shards: Vec<pb::ShardAtRest>,
    cluster: ClusterId,
    store: OnceLock<MapStore>,
}

impl InspectedTask {
    /// Creates the clients, which connect in the background.
    pub(super) fn new(cluster: &ClusterId, task: Option<pb::CopyTask>) -> Result<Self, Fault> {
        let pb::CopyTask { spec, task_id, shards } = task.unwrap_or_default();
        let spec = copy_spec(spec)?;
        Ok(Self {
            source: ClusterClient::new(source_settings(&spec)?)?,
            target: target_client(&spec)?,
            first: first_shard(&task_id)?,
            cluster: cluster.clone(),
            store: OnceLock::new(),
            shards,
            spec,
        })
    }

    /// Opens the store now, so that no later call creates the positions topic.
    pub(super) fn with_existing_store(self) -> Result<Self, Fault> {
        let store = MapStore::existing(&self.spec, &self.cluster, &self.first.task)?;
        Ok(Self { store: OnceLock::from(store), ..self })
    }

    /// Reads the committed positions of all shards. Does not contact the source.
    pub(super) fn copied(&self) -> Result<TopicPositions, Fault> {
        Ok(self.copied_with_pins()?.0)
    }

    /// Like [`Self::copied`], and also returns the pins that were stored with those offsets.
    pub(super) fn copied_with_pins(&self) -> Result<(TopicPositions, PartitionPins), Fault> {
        let mut copied = TopicPositions::new();
        let mut pins = PartitionPins::new();
        let positions =
            latest_positions(&self.spec, &self.first, self.shards.clone(), &self.cluster)?;
        // A current shard's offset and pin replace those of a predecessor.
        for entry in positions.into_iter().rev() {
            let pinned: BTreeMap<_, _> = entry.topics.iter().map(|pin| (&pin.name, pin)).collect();
            for (name, mut topic) in entry.position.topics {
                // Positions of early releases do not name the target. A topic for which an
                // expression fails is not copied.
                let target =
                    topic.target.clone().or_else(|| target_of(&self.spec.topics, &name).ok()?);
                let pin = target.and_then(|target| pinned.get(&target).copied());
                for number in topic.partitions.keys() {
                    let at = (name.clone(), *number);
                    if let Some(pin) = pin {
                        pins.insert(at, pin.clone());
                    } else {
                        pins.remove(&at);
                    }
                }

                let known = copied.entry(name).or_default();
                known.diverged.retain(|partition| !topic.partitions.contains_key(partition));
                known.diverged.append(&mut topic.diverged);
                known.partitions.append(&mut topic.partitions);
                known.maps.append(&mut topic.maps);
                if topic.id.is_known() {
                    known.id = topic.id;
                }
            }
        }
        Ok((copied, pins))
    }

    /// Returns an error for each source partition that `includes` accepts and whose target topic
    /// was deleted or recreated. Its map describes the old topic, so it translates no offset.
    pub(super) fn replaced_copies(
        &self,
        pins: &PartitionPins,
        includes: impl Fn(&PartitionKey) -> bool,
    ) -> Result<BTreeMap<PartitionKey, Fault>, Fault> {
        let included: Vec<_> = pins.iter().filter(|(at, _)| includes(at)).collect();
        let distinct: BTreeSet<&TopicPin> = included.iter().map(|(_, pin)| *pin).collect();
        let faults = replaced_targets(&self.target.topics, &distinct)?;
        let replaced = included
            .into_iter()
            .filter_map(|(at, pin)| Some((at.clone(), faults.get(&pin.name)?.clone())));
        Ok(replaced.collect())
    }

    pub(super) fn store(&self) -> Result<&MapStore, Fault> {
        if let Some(store) = self.store.get() {
            return Ok(store);
        }
        let store = MapStore::open(&self.spec, &self.cluster, &self.first.task)?;
        Ok(self.store.get_or_init(|| store))
    }

    /// Returns the detailed maps of the copied topics that `includes` accepts. Does not contact the
    /// source.
    pub(super) fn maps(
        &self,
        copied: &TopicPositions,
        includes: impl Fn(&str) -> bool,
    ) -> Result<TaskMaps, Fault> {
        let mut partitions = self.position_maps(copied, includes)?;
        let once_cut_over = self.store()?.load(&mut partitions)?;
        Ok(TaskMaps { partitions, once_cut_over })
    }

    /// Like [`Self::maps`], with only the points that the positions have.
    pub(super) fn position_maps(
        &self,
        copied: &TopicPositions,
        includes: impl Fn(&str) -> bool,
    ) -> Result<PartitionMaps, Fault> {
        let mut topics = Vec::new();
        for (topic, known) in copied.iter().filter(|(topic, _)| includes(topic)) {
            topics
                .extend(target_of(&self.spec.topics, topic)?.map(|target| (topic, target, known)));
        }
        let partitions = topics.into_iter().flat_map(|(topic, target_topic, known)| {
            known.partitions.iter().map(move |(number, at)| ResumedPartition {
                at: (topic.clone(), *number),
                target_topic: target_topic.clone(),
                next: at.next,
                stored: known.maps.get(number).cloned(),
            })
        });
        open_maps(&self.target.topics, partitions.collect())
    }

    /// Lists the source, and returns all partitions of the task's selected topics.
    pub(super) fn layout(&self, selection: &TopicSelection) -> Result<CopyLayout, Fault> {
        // Send a small request first, which detects an unreachable source sooner than the timeout
        // of a large listing would.
        self.source.topics.count_brokers(PROBE_TIMEOUT)?;
        let mut listed: Vec<SourceTopic> =
            self.source.topics.list(REQUEST_TIMEOUT)?.with_all_of(&self.spec.topics)?;
        listed.retain(|topic| selection.includes(&topic.name));
        CopyLayout::new(&self.spec.topics, &listed, ShardRank::ONLY)
    }
}

/// Parses the spec in a work order.
pub(super) fn copy_spec(
    spec: Option<tidewire_proto::task::v1::TaskSpec>,
) -> Result<KafkaTask, Fault> {
    match parse(spec)? {
        TaskSpec::KafkaToKafka(spec) => Ok(spec),
        TaskSpec::PostgresToKafka(_) => Err(invalid("is not for a Kafka copy task")),
    }
}

/// Creates a client for a task's target, which connects in the background.
pub(super) fn target_client(spec: &KafkaTask) -> Result<ClusterClient, Fault> {
    ClusterClient::new(KafkaSettings::new(&spec.target, spec.limits.record_bytes)?)
}

/// Returns the offset below which a partition has been copied, if copying has begun.
pub(super) fn copied_offset(copied: &TopicPositions, topic: &str, partition: u32) -> Option<i64> {
    Some(copied.get(topic)?.partitions.get(&partition)?.next)
}

/// The source topics that a request names. Naming none selects all.
#[derive(Default)]
pub(super) struct TopicSelection(BTreeSet<String>);

impl TopicSelection {
    pub(super) fn new(topics: Vec<String>) -> Self {
        Self(topics.into_iter().collect())
    }

    pub(super) fn is_all(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn includes(&self, topic: &str) -> bool {
        self.is_all() || self.0.contains(topic)
    }

    /// Fails if a named topic is not among those `found`, and suggests one that has been `copied`.
    pub(super) fn require_found(
        &self,
        found: &BTreeSet<&str>,
        copied: &TopicPositions,
    ) -> Result<(), Fault> {
        let Some(topic) = self.0.iter().find(|name| !found.contains(name.as_str())) else {
            return Ok(());
        };
        let others = copied.keys().filter(|name| *name != topic).map(String::as_str);
        let remedy = match spelling::nearest(topic, others) {
            Some(nearest) => format!("did you mean {nearest}?").into(),
            None => Remedy::run(
                "look up its exact name on the source",
                "tidewire positions show <task>",
            ),
        };
        let message = "is not a source topic of the task";
        Err(Fault::new(FaultKind::Configuration, format!("topic {topic}"), message).remedy(remedy))
    }
}
