//! Observed state of Kafka clusters, their topics and the tasks that use them. The I/O crates
//! collect it and both routes evaluate it.

use tidewire_shared::documents::spec::TopicRule;
use tidewire_shared::status::precheck::ClusterIds;
use tidewire_shared::{Fault, Remedy, TopicId};

/// A topic of the target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicFacts {
    /// Name.
    pub name: String,
    /// The topic ID, which is unknown if the brokers have no topic IDs.
    pub id: TopicId,
    /// Number of partitions.
    pub partitions: u32,
    /// `cleanup.policy`; empty if the brokers do not report it.
    pub cleanup_policy: String,
    /// `max.message.bytes`; `u64::MAX` if the brokers do not report it.
    pub max_message_bytes: u64,
    /// `segment.bytes`; `u64::MAX` if the brokers do not report it.
    pub segment_bytes: u64,
    /// `min.insync.replicas`; 0, which Kafka does not allow, if the brokers do not report it.
    pub min_insync_replicas: u32,
    /// Replicas of partition 0.
    pub replication_factor: u32,
    /// `unclean.leader.election.enable`: whether an out-of-sync replica can become leader.
    pub unclean_elections: bool,
}

/// The `max.message.bytes` assumed for a topic that reports none. No release defaults to less.
pub const ASSUMED_MESSAGE_BYTES: u64 = 1_000_000;

/// Returns the size of the largest batch that a topic with these settings accepts. A setting of
/// `u64::MAX` means that its value is unknown.
pub fn max_batch_bytes(max_message_bytes: u64, segment_bytes: u64) -> u64 {
    let is_known = max_message_bytes != u64::MAX;
    segment_bytes.min(if is_known { max_message_bytes } else { ASSUMED_MESSAGE_BYTES })
}

/// Leader and in-sync replica status of a topic's partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionHealth {
    /// Name of the topic.
    pub topic: String,
    /// Partitions without a leader.
    pub leaderless: Vec<u32>,
    /// The smallest in-sync replica count of any partition, if reported.
    pub least_in_sync: Option<u32>,
}

impl TopicFacts {
    /// Returns the size of the largest batch that the topic accepts. It must also fit into one
    /// segment.
    #[must_use]
    pub fn max_batch_bytes(&self) -> u64 {
        max_batch_bytes(self.max_message_bytes, self.segment_bytes)
    }

    /// Whether the topic is compacted, and so rejects records without a key.
    #[must_use]
    pub fn is_compacted(&self) -> bool {
        self.cleanup_policy.split(',').any(|policy| policy.trim() == "compact")
    }

    /// Whether the brokers predate 0.11, which added DescribeConfigs, idempotent producers and
    /// headers.
    #[must_use]
    pub fn is_on_legacy_brokers(&self) -> bool {
        !self.id.is_known() && self.reported().iter().all(|(_, reported)| !reported)
    }

    /// Returns the names of the settings whose values are unknown.
    pub fn unreported_settings(&self) -> impl Iterator<Item = &'static str> {
        self.reported().into_iter().filter(|(_, reported)| !reported).map(|(name, _)| name)
    }

    /// Returns the name of each setting, and whether the brokers have reported its value.
    fn reported(&self) -> [(&'static str, bool); 3] {
        [
            ("cleanup.policy", !self.cleanup_policy.is_empty()),
            ("max.message.bytes", self.max_message_bytes != u64::MAX),
            ("min.insync.replicas", self.min_insync_replicas != 0),
        ]
    }
}

/// Cluster metadata reported by one broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterFacts {
    /// The cluster ID, if the brokers have one.
    pub id: Option<String>,
    /// The advertised `host:port` of each broker.
    pub addresses: Vec<String>,
    /// The network link to the brokers, if they are far enough away for their socket buffers to
    /// matter.
    pub link: Option<DistantLink>,
}

/// What limits the rate of a connection to distant brokers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DistantLink {
    /// The network round-trip time.
    pub round_trip: std::time::Duration,
    /// The broker setting for the socket buffer that the task's records pass through.
    pub setting: &'static str,
    /// Its value on one broker, if the user may read it. -1 leaves the size to the operating
    /// system.
    pub buffer_bytes: Option<i64>,
}

impl ClusterFacts {
    /// Returns the broker addresses and cluster ID, which identify the cluster.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.addresses.iter().chain(&self.id)
    }
}

/// The Kafka feature level that every broker in a cluster supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KafkaRelease {
    /// 0.10: no headers, transactions or DescribeConfigs.
    V0_10,
    /// 0.11: adds headers, transactions and DescribeConfigs.
    V0_11,
    /// 1.0: adds CreatePartitions.
    V1_0,
    /// 2.3: brokers report authorized operations.
    V2_3,
    /// 2.5: a fenced producer can be distinguished from one that timed out (KIP-360).
    V2_5,
    /// 2.8 or later: adds topic IDs.
    V2_8,
}

impl KafkaRelease {
    /// Returns the version range for display.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::V0_10 => "older than 0.11",
            Self::V0_11 => "0.11",
            Self::V1_0 => "1.0 or later, older than 2.3",
            Self::V2_3 => "2.3 or later, older than 2.5",
            Self::V2_5 => "2.5 or later, older than 2.8",
            Self::V2_8 => "2.8 or later",
        }
    }
}

/// Another task in the cluster, used to detect topic collisions and replication loops.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OtherTask {
    /// Task name.
    pub task: String,
    /// Target brokers, as `host:port`.
    pub brokers: Vec<String>,
    /// Target topic names. Names derived from table patterns contain `*` and `?` wildcards.
    pub topics: Vec<String>,
    /// Source brokers of a copy task, as `host:port`.
    pub source_brokers: Vec<String>,
    /// Topic rules of a copy task.
    pub rules: Vec<TopicRule>,
    /// Source and target cluster IDs, if known.
    pub clusters: ClusterIds,
}

/// Facts that a precheck collected about the target. A failed probe is stored as its error.
#[derive(Clone, Debug)]
pub struct TargetPrecheck {
    /// The number of brokers that responded, or the connection error.
    pub brokers: Result<u32, Fault>,
    /// The cluster.
    pub cluster: ClusterFacts,
    /// The brokers' feature level, if it could be determined.
    pub release: Option<KafkaRelease>,
    /// Partition health of the existing topics.
    pub health: Vec<PartitionHealth>,
    /// The task's topics. `Ok(None)` means that the topic does not exist.
    pub topics: Vec<(String, Result<Option<TopicFacts>, Fault>)>,
    /// Whether the task may write to each topic.
    pub writable: Vec<(String, Result<(), Fault>)>,
    /// The topics that the task's user is known to lack Read on, each with the way to grant it.
    pub unreadable: Vec<(String, Remedy)>,
    /// The result of initializing a producer with a Tidewire transactional ID.
    pub transactions: Result<(), Fault>,
    /// The positions topic. `Ok(None)` means that it does not exist.
    pub positions_topic: Result<Option<TopicFacts>, Fault>,
}

impl TargetPrecheck {
    /// The topics that exist and could be described.
    pub fn existing_topics(&self) -> impl Iterator<Item = &TopicFacts> + Clone {
        self.topics.iter().filter_map(|(_, topic)| topic.as_ref().ok()?.as_ref())
    }
}
