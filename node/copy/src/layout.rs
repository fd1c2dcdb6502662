//! Maps source topics to target topics and assigns their partitions to shards.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_shared::documents::spec::{MatchError, TopicRule, target_of};
use tidewire_shared::{Clearing, Fault, FaultKind, KafkaPosition, Remedy, ShardRank, TopicId};

/// Metadata of a source topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceTopic {
    /// Topic name.
    pub name: String,
    /// Kafka topic ID, which is unknown for brokers before 2.8.
    pub id: TopicId,
    /// Number of partitions.
    pub partitions: u32,
    /// Replication factor.
    pub replicas: u32,
}

/// A source topic and its target topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopiedTopic {
    /// The source topic.
    pub source: SourceTopic,
    /// Name of the target topic.
    pub target: String,
}

/// A partition that a shard copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopiedPartition<'l> {
    /// Index of the topic in [`CopyLayout::topics`].
    pub topic: usize,
    /// The topic.
    pub copied: &'l CopiedTopic,
    /// Partition number, which is the same in source and target.
    pub partition: u32,
}

/// A task's current topics, and the partitions assigned to one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopyLayout {
    rules: Vec<TopicRule>,
    /// All topics of the task, sorted by source name.
    topics: Vec<CopiedTopic>,
    /// Indexes into `topics`, by target name.
    by_target: BTreeMap<String, usize>,
    rank: ShardRank,
    /// Source cluster ID, if the brokers report one.
    cluster: Option<String>,
    /// Blocked partitions by source topic. `None` stands for all of them.
    blocked: BTreeMap<String, BTreeSet<Option<u32>>>,
    /// The partitions that [`Self::beyond`] has left out.
    read: ReadPartitions,
}

/// The partitions that a pipeline reads, by source topic.
pub type ReadPartitions = BTreeMap<String, BTreeSet<u32>>;

impl CopyLayout {
    /// Applies `rules` to the listed source topics, for one shard.
    ///
    /// # Errors
    /// [`FaultKind::Configuration`] if two source topics map to the same target topic, which would
    /// mix their records, or if an expression cannot be evaluated.
    pub fn new(
        rules: &[TopicRule],
        listed: &[SourceTopic],
        rank: ShardRank,
    ) -> Result<Self, Fault> {
        let mut topics = selected_topics(rules, listed)?;
        topics.sort_by(|a, b| a.source.name.cmp(&b.source.name));

        let mut by_target = BTreeMap::new();
        for (index, topic) in topics.iter().enumerate() {
            if let Some(earlier) = by_target.insert(topic.target.clone(), index) {
                let first = &topics[earlier].source.name;
                let second = &topic.source.name;
                return Err(Fault::new(
                    FaultKind::Configuration,
                    format!("topics {first} and {second}"),
                    format!("would both be copied to {}", topic.target),
                )
                .remedy(
                    "give each topic a distinct target name, for example with `rename: \
                     \"{topic}\"`",
                ));
            }
        }

        Ok(Self {
            rules: rules.to_vec(),
            topics,
            by_target,
            rank,
            cluster: None,
            blocked: BTreeMap::new(),
            read: ReadPartitions::new(),
        })
    }

    /// Sets the source cluster ID.
    #[must_use]
    pub fn with_cluster(self, cluster: Option<String>) -> Self {
        Self { cluster, ..self }
    }

    /// Leaves out blocked topics and partitions. The shard still owns them, and keeps their
    /// offsets.
    pub(super) fn without(
        mut self,
        blocks: impl IntoIterator<Item = (String, Option<u32>)>,
    ) -> Self {
        for (topic, partition) in blocks {
            self.blocked.entry(topic).or_default().insert(partition);
        }
        self
    }

    /// Leaves out the partitions that a running pipeline already reads. The remaining ones have to
    /// join it, and pass the same checks as at a startup.
    #[must_use]
    pub fn beyond(self, read: ReadPartitions) -> Self {
        Self { read, ..self }
    }

    /// Whether a block covers a partition that the pipeline already reads.
    #[must_use]
    pub fn blocks_read_partition(&self) -> bool {
        self.blocked.keys().any(|topic| {
            let mut read = self.read.get(topic).into_iter().flatten();
            read.any(|partition| self.is_blocked(topic, Some(*partition)))
        })
    }

    /// Whether a partition is blocked, or with `None`, the whole topic.
    #[must_use]
    pub fn is_blocked(&self, topic: &str, partition: Option<u32>) -> bool {
        self.blocked
            .get(topic)
            .is_some_and(|partitions| partitions.contains(&None) || partitions.contains(&partition))
    }

    /// Returns the source cluster ID.
    #[must_use]
    pub fn cluster(&self) -> Option<&String> {
        self.cluster.as_ref()
    }

    /// Rebuilds this shard's layout from a new topic listing, without any blocks.
    ///
    /// # Errors
    /// See [`CopyLayout::new`].
    pub fn refreshed(&self, listed: &[SourceTopic]) -> Result<Self, Fault> {
        let layout = Self::new(&self.rules, listed, self.rank)?;
        Ok(Self { cluster: self.cluster.clone(), ..layout })
    }

    /// Whether the rules select this topic name, whether or not the topic exists. The rules can
    /// fail only for a topic that was not listed, which counts as selected so that its offsets are
    /// kept.
    #[must_use]
    pub fn selects(&self, topic: &str) -> bool {
        self.rules.iter().any(|rule| rule.may_select(topic))
    }

    /// Returns the number of shards that have a partition to copy, or 1 if none has.
    #[must_use]
    pub fn active_shards(&self) -> u32 {
        u32::try_from(self.active().len()).unwrap_or(u32::MAX)
    }

    /// Returns the numbers of the task's shards that have nothing to do.
    #[must_use]
    pub fn empty_shards(&self) -> Vec<u32> {
        let active = self.active();
        (0..self.rank.count).filter(|shard| !active.contains(shard)).collect()
    }

    /// Like [`Self::empty_shards`], without this shard.
    #[must_use]
    pub fn other_empty_shards(&self) -> Vec<u32> {
        self.empty_shards().into_iter().filter(|shard| *shard != self.rank.number).collect()
    }

    /// Whether this shard has nothing to do.
    #[must_use]
    pub fn is_shard_empty(&self) -> bool {
        !self.active().contains(&self.rank.number)
    }

    /// Returns the shards that have a partition. If none has, shard 0 performs the task-wide work.
    fn active(&self) -> BTreeSet<u32> {
        let mut active = BTreeSet::new();
        for topic in self.topics.iter().map(|copied| &copied.source) {
            // Assignment is round-robin, so one round finds all of a topic's shards.
            let round = 0..topic.partitions.min(self.rank.count);
            active.extend(round.map(|partition| shard_of(&topic.name, partition, self.rank.count)));
        }
        if active.is_empty() { BTreeSet::from([0]) } else { active }
    }

    /// Whether both layouts have the same topic names and partition counts.
    #[must_use]
    pub fn has_same_partitions(&self, other: &Self) -> bool {
        let is_same = |(one, other): (&CopiedTopic, &CopiedTopic)| {
            one.source.name == other.source.name && one.source.partitions == other.source.partitions
        };
        self.topics.len() == other.topics.len()
            && self.topics.iter().zip(&other.topics).all(is_same)
    }

    /// Whether the shard needs no pipeline. The partitions of deleted and cut-over topics are only
    /// in its `position`, and still have to be reported.
    #[must_use]
    pub fn needs_no_pipeline(&self, position: &KafkaPosition) -> bool {
        self.is_shard_empty() && position.topics.values().all(|topic| topic.partitions.is_empty())
    }

    /// Returns all of the task's topics, sorted by source name.
    #[must_use]
    pub fn topics(&self) -> &[CopiedTopic] {
        &self.topics
    }

    /// Looks up a copied topic by its source name.
    #[must_use]
    pub fn find(&self, source: &str) -> Option<&CopiedTopic> {
        let index =
            self.topics.binary_search_by(|topic| topic.source.name.as_str().cmp(source)).ok()?;
        self.topics.get(index)
    }

    /// Looks up a copied topic by its target name.
    #[must_use]
    pub fn find_by_target(&self, target: &str) -> Option<&CopiedTopic> {
        self.topics.get(*self.by_target.get(target)?)
    }

    /// Returns the partitions that the shard copies, ordered by topic and partition number.
    pub fn partitions(&self) -> impl Iterator<Item = CopiedPartition<'_>> {
        self.topics.iter().enumerate().flat_map(move |(topic, copied)| {
            (0..copied.source.partitions)
                .filter(move |partition| self.copies(&copied.source.name, *partition))
                .map(move |partition| CopiedPartition { topic, copied, partition })
        })
    }

    /// Returns the shard's source topics that have the same name as one of the task's target
    /// topics. If source and target are the same cluster, these form a loop.
    pub fn loop_candidates(&self) -> impl Iterator<Item = &str> {
        let read = self.topics_of_shard().map(|topic| topic.source.name.as_str());
        read.filter(|name| self.by_target.contains_key(*name))
    }

    /// Checks, by name and ID, that no target topic is also one of the task's source topics. Loops
    /// cannot be detected on brokers before 2.8, which have no topic IDs.
    ///
    /// # Errors
    /// [`FaultKind::Configuration`], naming the target topic.
    pub fn check_no_loop<'c>(
        &self,
        targets: impl IntoIterator<Item = (&'c str, TopicId)>,
    ) -> Result<(), Fault> {
        for (name, id) in targets {
            let as_source = self.find(name).filter(|topic| topic.source.id == id && id.is_known());
            if let Some(copied) = as_source {
                return Err(Fault::new(
                    FaultKind::Configuration,
                    format!("topic {name}"),
                    format!(
                        "is both a target and a source of this task: copying it again as {} \
                         would create an endless loop",
                        copied.target
                    ),
                )
                .remedy(Remedy::apply(
                    "exclude the target topics (for example, rename: \"dr.{topic}\" with \
                     exclude: [\"dr.*\"]) or use a different target cluster",
                )));
            }
        }
        Ok(())
    }

    /// Whether this is the first shard that is not empty, which performs task-wide work.
    #[must_use]
    pub fn is_first(&self) -> bool {
        self.active().first() == Some(&self.rank.number)
    }

    /// Whether the partition is assigned to this shard.
    #[must_use]
    pub fn owns(&self, topic: &str, partition: u32) -> bool {
        shard_of(topic, partition, self.rank.count) == self.rank.number
    }

    /// Whether the partition is assigned to this shard, and is neither blocked nor already read.
    #[must_use]
    pub fn copies(&self, topic: &str, partition: u32) -> bool {
        self.owns(topic, partition)
            && !self.is_blocked(topic, Some(partition))
            && !self.read.get(topic).is_some_and(|read| read.contains(&partition))
    }

    /// Returns the name of the source topic that is copied to `target`.
    #[must_use]
    pub fn source_of(&self, target: &str) -> Option<&str> {
        self.find_by_target(target).map(|topic| topic.source.name.as_str())
    }

    /// Whether a pending deletion is for a target partition that is assigned to this shard. Returns
    /// `false` for topics that have since been excluded.
    #[must_use]
    pub fn clears(&self, clearing: &Clearing) -> bool {
        self.source_of(&clearing.topic).is_some_and(|source| self.owns(source, clearing.partition))
    }

    /// Whether a pending deletion must wait, because its partition is blocked.
    #[must_use]
    pub fn defers(&self, clearing: &Clearing) -> bool {
        self.source_of(&clearing.topic)
            .is_some_and(|source| self.is_blocked(source, Some(clearing.partition)))
    }

    /// Returns the topics of which the shard copies at least one partition.
    pub fn topics_of_shard(&self) -> impl Iterator<Item = &CopiedTopic> {
        self.topics.iter().filter(|copied| {
            let mut partitions = 0..copied.source.partitions;
            partitions.any(|partition| self.copies(&copied.source.name, partition))
        })
    }
}

/// Returns the topics that the rules select, with their target names, in listing order.
///
/// # Errors
/// If an expression cannot be evaluated.
pub fn selected_topics(
    rules: &[TopicRule],
    listed: &[SourceTopic],
) -> Result<Vec<CopiedTopic>, MatchError> {
    let mut selected = Vec::new();
    for topic in listed {
        if let Some(target) = target_of(rules, &topic.name)? {
            selected.push(CopiedTopic { source: topic.clone(), target });
        }
    }
    Ok(selected)
}

/// Returns the shard that copies a partition. A topic's partitions are assigned round-robin, and
/// adding topics or partitions never moves existing ones.
#[must_use]
pub fn shard_of(topic: &str, partition: u32, shards: u32) -> u32 {
    // FNV-1a.
    const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0000_0100_0000_01b3;
    let first =
        topic.bytes().fold(OFFSET_BASIS, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(PRIME));
    let index = first.wrapping_add(u64::from(partition)) % u64::from(shards.max(1));
    u32::try_from(index).unwrap_or(0)
}
