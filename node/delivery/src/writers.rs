//! Tells from position records which other tasks write to a topic, in any cluster
//! (docs/adr/0050-find-the-writers-of-a-topic-in-position-records.md).

use std::collections::BTreeMap;

use tidewire_shared::{ClusterId, TaskId, TopicId, WallTime};

use crate::shard_record::ShardRecord;

/// The shards that have written to a target cluster, as one task sees them.
#[derive(Clone, Debug)]
pub struct WritingShards {
    pub(crate) cluster: ClusterId,
    pub(crate) own: Vec<ShardRecord>,
    pub(crate) others: Vec<ShardRecord>,
}

/// The records of a topic that another writer may have written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ForeignRecords {
    /// The records before these offsets, by partition.
    Before(BTreeMap<u32, i64>),
    /// Any record of the topic.
    Anywhere,
}

impl ForeignRecords {
    /// Whether another writer may have written the record at this offset.
    #[must_use]
    pub fn contains(&self, partition: u32, offset: i64) -> bool {
        match self {
            Self::Before(first) => first.get(&partition).is_some_and(|first| offset < *first),
            Self::Anywhere => true,
        }
    }
}

impl WritingShards {
    /// Divides `all` into the shards of `task` and the others.
    #[must_use]
    pub fn new(all: Vec<ShardRecord>, cluster: &ClusterId, task: &TaskId) -> Self {
        let (own, others) = all
            .into_iter()
            .partition(|writer| writer.cluster == *cluster && writer.shard.task == *task);
        Self { cluster: cluster.clone(), own, others }
    }

    /// Whether `writer` belongs to another cluster and may still write. Shards of this cluster do
    /// not count, because the coordinators already know which of their own tasks write to a topic.
    pub(crate) fn is_owner(&self, writer: &ShardRecord) -> bool {
        writer.cluster != self.cluster && !writer.is_deleted
    }

    /// Returns a shard of another cluster that keeps a running task from using a new topic. A shard
    /// is ignored if the task already shares a topic with it, other than an `auxiliary` topic.
    #[must_use]
    pub fn owner_of(&self, topic: &str, id: TopicId, auxiliary: &[&str]) -> Option<&ShardRecord> {
        self.others.iter().find(|writer| {
            self.is_owner(writer)
                && writer.has_topic(topic, id)
                && !self.shares_topic_with(writer, auxiliary)
        })
    }

    /// Whether `other` has pinned one of the task's topics, other than an `auxiliary` topic.
    fn shares_topic_with(&self, other: &ShardRecord, auxiliary: &[&str]) -> bool {
        let mut own = self.own.iter().flat_map(|writer| &writer.topics);
        own.any(|(name, topic)| {
            !auxiliary.contains(&name.as_str()) && other.has_topic(name, topic.id)
        })
    }

    /// Returns the records of a PostgreSQL task's topic that may not be its own. With
    /// `adopts_earlier`, the task continues the stream of another tool, whose records count as its
    /// own.
    #[must_use]
    pub fn foreign_records(&self, topic: &str, adopts_earlier: bool) -> ForeignRecords {
        let Some((own, pinned)) =
            self.own.iter().find_map(|writer| Some((writer, writer.topics.get(topic)?)))
        else {
            return ForeignRecords::Anywhere;
        };
        let first = if adopts_earlier { BTreeMap::new() } else { pinned.first_offsets.clone() };
        let has_first_offsets = !adopts_earlier && pinned.first_offsets_at > WallTime::default();
        let mut other_writers =
            self.others.iter().filter(|other| other.has_topic(topic, pinned.id));
        let created_at = WallTime::from_millis(own.lineage.task_created_at_ms);
        // Another writer's records can lie anywhere if it has written since this task began.
        // Without first offsets, nothing separates this task's records from the earlier ones of
        // another source either.
        let is_mixed_in = other_writers.any(|other| {
            other.written_at > created_at.max(pinned.first_offsets_at)
                || (!has_first_offsets && other.source != own.source)
        });
        if is_mixed_in { ForeignRecords::Anywhere } else { ForeignRecords::Before(first) }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::shard_record::tests::{ID, writer};
    use crate::shard_record::{SourceIdentity, WrittenTopic};

    /// The task `own` of cluster `here` is the one that asks.
    pub(crate) fn writers(all: &[ShardRecord]) -> WritingShards {
        WritingShards::new(all.to_vec(), &"here".parse().unwrap(), &"own".parse().unwrap())
    }

    #[test]
    fn new_topic_belongs_to_another_cluster_unless_the_tasks_already_share_one() {
        let is_owned = |other: ShardRecord, id| {
            let own = writer("here", "own", 1, &["orders", "dead"]);
            writers(&[own, other]).owner_of("new", id, &["dead"]).is_some()
        };
        let other = writer("there", "other", 2, &["new", "dead"]);
        assert!(is_owned(other.clone(), ID));
        assert!(!is_owned(other.clone(), TopicId(3, 4)));
        assert!(!is_owned(ShardRecord { is_deleted: true, ..other }, ID));
        assert!(!is_owned(writer("there", "other", 2, &["new", "orders"]), ID));
    }

    #[test]
    fn records_are_own_only_after_the_first_offsets_and_without_a_later_writer() {
        let unbounded = writer("here", "own", 1, &["t"]);
        let mut own = unbounded.clone();
        let topic = WrittenTopic {
            id: ID,
            first_offsets: [(0, 20)].into(),
            first_offsets_at: WallTime::from_millis(150),
        };
        own.topics.insert("t".into(), topic);
        let earlier = ShardRecord {
            written_at: WallTime::from_millis(120),
            ..writer("here", "other", 2, &["t"])
        };
        let source =
            SourceIdentity::Postgres { system_id: 1, database: String::new(), hosts: Vec::new() };
        let of_release_0_4 =
            ShardRecord { source, written_at: WallTime::from_millis(50), ..earlier.clone() };
        let later = ShardRecord { written_at: WallTime::from_millis(200), ..earlier.clone() };
        let foreign = |all: &[ShardRecord], adopts| {
            let records = writers(all).foreign_records("t", adopts);
            [(0, 19), (0, 20), (1, 0)]
                .map(|(partition, offset)| records.contains(partition, offset))
        };
        assert_eq!(foreign(&[own.clone(), earlier], false), [true, false, false]);
        assert_eq!(foreign(&[own.clone(), later], false), [true; 3]);
        assert_eq!(foreign(&[unbounded, of_release_0_4], false), [true; 3]);
        assert_eq!(foreign(&[own], true), [false; 3]);
        assert_eq!(foreign(&[], false), [true; 3]);
    }
}
