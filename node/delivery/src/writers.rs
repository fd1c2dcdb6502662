//! Tells from position records which other tasks write to a topic, in any cluster
//! (docs/adr/0050-find-the-writers-of-a-topic-in-position-records.md).

use std::collections::BTreeMap;
use std::fmt;

use tidewire_shared::{ClusterId, ShardId, TaskId, TopicId, WallTime};

/// Where a task reads from. Empty values are unknown, as in the records of release 0.4.0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SourceIdentity {
    /// A database. Its physical copies have the same system identifier.
    Postgres {
        /// The system identifier of its server.
        system_id: u64,
        /// Its name.
        database: String,
        /// The addresses of its server.
        hosts: Vec<String>,
    },
    /// A Kafka cluster, by its ID.
    Kafka(String),
}

impl SourceIdentity {
    /// Whether the two are known to be different sources. Host addresses are ignored, because they
    /// can change.
    #[must_use]
    pub fn differs_from(&self, other: &Self) -> bool {
        match (self, other) {
            (
                Self::Postgres { system_id, database, .. },
                Self::Postgres { system_id: other_id, database: other_database, .. },
            ) => system_id != other_id || known_and_different(database, other_database),
            (Self::Kafka(own), Self::Kafka(other)) => known_and_different(own, other),
            _ => true,
        }
    }

    /// Whether two databases have an address in common, if that is known.
    #[must_use]
    pub fn shares_host_with(&self, other: &Self) -> Option<bool> {
        let (Self::Postgres { hosts, .. }, Self::Postgres { hosts: others, .. }) = (self, other)
        else {
            return None;
        };
        (!hosts.is_empty() && !others.is_empty())
            .then(|| hosts.iter().any(|host| others.contains(host)))
    }
}

/// Whether two names differ. An empty name is unknown.
fn known_and_different(own: &str, other: &str) -> bool {
    !own.is_empty() && !other.is_empty() && own != other
}

impl fmt::Display for SourceIdentity {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Postgres { system_id, database, .. } if database.is_empty() => {
                write!(out, "PostgreSQL system {system_id}")
            }
            Self::Postgres { database, hosts, .. } => {
                write!(out, "database {database} on {}", hosts.join(", "))
            }
            Self::Kafka(cluster) => write!(out, "Kafka cluster {cluster}"),
        }
    }
}

/// A topic that a shard has pinned.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WrittenTopic {
    /// The topic's ID when it was pinned.
    pub id: TopicId,
    /// The end offsets of the partitions that had records when the topic was pinned. Release 0.4.0
    /// did not record these offsets.
    pub first_offsets: BTreeMap<u32, i64>,
    /// When `first_offsets` were read, or the default if that is unknown.
    pub first_offsets_at: WallTime,
}

/// A shard, as its last position record describes it.
#[derive(Clone, Debug)]
pub struct WritingShard {
    /// Its cluster.
    pub cluster: ClusterId,
    /// The shard.
    pub shard: ShardId,
    /// The name of its task.
    pub task_name: String,
    /// Where it reads from.
    pub source: SourceIdentity,
    /// Its topics, by name.
    pub topics: BTreeMap<String, WrittenTopic>,
    /// Globs for the topics of its future tables.
    pub topic_patterns: Vec<String>,
    /// When its task was created.
    pub created_at: WallTime,
    /// When the record was written.
    pub written_at: WallTime,
    /// Whether its task was deleted.
    pub is_deleted: bool,
}

impl WritingShard {
    /// Whether the shard has pinned this topic, and not an earlier one of the same name.
    #[must_use]
    pub fn has_topic(&self, name: &str, id: TopicId) -> bool {
        self.topics.get(name).is_some_and(|topic| !topic.id.differs_from(id))
    }
}

impl fmt::Display for WritingShard {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "task {} of cluster {} (from {})", self.task_name, self.cluster, self.source)
    }
}

/// The shards that have written to a target cluster, as one task sees them.
#[derive(Clone, Debug)]
pub struct WritingShards {
    pub(crate) cluster: ClusterId,
    pub(crate) own: Vec<WritingShard>,
    pub(crate) others: Vec<WritingShard>,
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
    pub fn new(all: Vec<WritingShard>, cluster: &ClusterId, task: &TaskId) -> Self {
        let (own, others) = all
            .into_iter()
            .partition(|writer| writer.cluster == *cluster && writer.shard.task == *task);
        Self { cluster: cluster.clone(), own, others }
    }

    /// Whether `writer` belongs to another cluster and may still write. Shards of this cluster do
    /// not count, because the coordinators already know which of their own tasks write to a topic.
    pub(crate) fn is_owner(&self, writer: &WritingShard) -> bool {
        writer.cluster != self.cluster && !writer.is_deleted
    }

    /// Returns a shard of another cluster that keeps a running task from using a new topic. A shard
    /// is ignored if the task already shares a topic with it, other than an `auxiliary` topic.
    #[must_use]
    pub fn owner_of(&self, topic: &str, id: TopicId, auxiliary: &[&str]) -> Option<&WritingShard> {
        self.others.iter().find(|writer| {
            self.is_owner(writer)
                && writer.has_topic(topic, id)
                && !self.shares_topic_with(writer, auxiliary)
        })
    }

    /// Whether `other` has pinned one of the task's topics, other than an `auxiliary` topic.
    fn shares_topic_with(&self, other: &WritingShard, auxiliary: &[&str]) -> bool {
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
        // Another writer's records can lie anywhere if it has written since this task began.
        // Without first offsets, nothing separates this task's records from the earlier ones of
        // another source either.
        let is_mixed_in = other_writers.any(|other| {
            other.written_at > own.created_at.max(pinned.first_offsets_at)
                || (!has_first_offsets && other.source != own.source)
        });
        if is_mixed_in { ForeignRecords::Anywhere } else { ForeignRecords::Before(first) }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) const ID: TopicId = TopicId(1, 2);

    pub(crate) fn database(system_id: u64, host: &str) -> SourceIdentity {
        SourceIdentity::Postgres { system_id, database: "shop".into(), hosts: vec![host.into()] }
    }

    /// The task `own` of cluster `here` is the one that asks.
    pub(crate) fn writers(all: &[WritingShard]) -> WritingShards {
        WritingShards::new(all.to_vec(), &"here".parse().unwrap(), &"own".parse().unwrap())
    }

    pub(crate) fn writer(
        cluster: &str,
        task: &str,
        system_id: u64,
        topics: &[&str],
    ) -> WritingShard {
        let topic = |name: &&str| ((*name).to_owned(), WrittenTopic { id: ID, ..<_>::default() });
        WritingShard {
            cluster: cluster.parse().unwrap(),
            shard: ShardId { task: task.parse().unwrap(), index: 0 },
            task_name: task.into(),
            source: database(system_id, "db1:5432"),
            topics: topics.iter().map(topic).collect(),
            topic_patterns: Vec::new(),
            created_at: WallTime::from_millis(100),
            written_at: WallTime::from_millis(50),
            is_deleted: false,
        }
    }

    #[test]
    fn new_topic_belongs_to_another_cluster_unless_the_tasks_already_share_one() {
        let is_owned = |other: WritingShard, id| {
            let own = writer("here", "own", 1, &["orders", "dead"]);
            writers(&[own, other]).owner_of("new", id, &["dead"]).is_some()
        };
        let other = writer("there", "other", 2, &["new", "dead"]);
        assert!(is_owned(other.clone(), ID));
        assert!(!is_owned(other.clone(), TopicId(3, 4)));
        assert!(!is_owned(WritingShard { is_deleted: true, ..other }, ID));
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
        let earlier = WritingShard {
            written_at: WallTime::from_millis(120),
            ..writer("here", "other", 2, &["t"])
        };
        let source =
            SourceIdentity::Postgres { system_id: 1, database: String::new(), hosts: Vec::new() };
        let of_release_0_4 =
            WritingShard { source, written_at: WallTime::from_millis(50), ..earlier.clone() };
        let later = WritingShard { written_at: WallTime::from_millis(200), ..earlier.clone() };
        let foreign = |all: &[WritingShard], adopts| {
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
