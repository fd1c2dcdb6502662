//! What the last position record of a shard says about that shard, in any cluster.
//!
//! The searches for writers, for predecessors and for changes after a backup are queries on it.

use std::collections::BTreeMap;
use std::fmt;

use tidewire_shared::{ClusterId, ShardId, TopicId, WallTime};

use crate::lineage::ClusterLineage;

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

/// The last position record of a shard, without its position. It may be aborted.
#[derive(Clone, Debug)]
pub struct ShardRecord {
    /// The shard's cluster.
    pub cluster: ClusterId,
    /// The shard.
    pub shard: ShardId,
    /// The name of its task.
    pub task_name: String,
    /// The node that wrote the record.
    pub node: String,
    /// Where the shard reads from.
    pub source: SourceIdentity,
    /// Its topics, by name.
    pub topics: BTreeMap<String, WrittenTopic>,
    /// Globs for the topics of its future tables.
    pub topic_patterns: Vec<String>,
    /// The cluster state under which the record was written.
    pub lineage: ClusterLineage,
    /// See [`tidewire_shared::Predecessor::output_digest`].
    pub output_digest: u32,
    /// The partition of the positions topic that holds the record.
    pub partition: u32,
    /// The record's serial number.
    pub serial: u64,
    /// When the record was written.
    pub written_at: WallTime,
    /// Whether the shard's task was deleted.
    pub is_deleted: bool,
}

impl ShardRecord {
    /// Whether the shard has pinned this topic, and not an earlier one of the same name.
    #[must_use]
    pub fn has_topic(&self, name: &str, id: TopicId) -> bool {
        self.topics.get(name).is_some_and(|topic| !topic.id.differs_from(id))
    }

    /// Names the shard's task and cluster, for a message.
    #[must_use]
    pub fn author(&self) -> String {
        format!("task {} of cluster {}", self.task_name, self.cluster)
    }
}

impl fmt::Display for ShardRecord {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} (from {})", self.author(), self.source)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) const ID: TopicId = TopicId(1, 2);

    pub(crate) fn database(system_id: u64, host: &str) -> SourceIdentity {
        SourceIdentity::Postgres { system_id, database: "shop".into(), hosts: vec![host.into()] }
    }

    pub(crate) fn writer(
        cluster: &str,
        task: &str,
        system_id: u64,
        topics: &[&str],
    ) -> ShardRecord {
        let topic = |name: &&str| ((*name).to_owned(), WrittenTopic { id: ID, ..<_>::default() });
        ShardRecord {
            cluster: cluster.parse().unwrap(),
            shard: ShardId { task: task.parse().unwrap(), index: 0 },
            task_name: task.into(),
            node: "local".into(),
            source: database(system_id, "db1:5432"),
            topics: topics.iter().map(topic).collect(),
            topic_patterns: Vec::new(),
            lineage: ClusterLineage { task_created_at_ms: 100, ..ClusterLineage::default() },
            output_digest: 0,
            partition: 0,
            serial: 9,
            written_at: WallTime::from_millis(50),
            is_deleted: false,
        }
    }
}
