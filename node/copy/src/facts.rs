//! Facts about the source and target clusters of a copy task. A failed probe is stored as its
//! error.

use std::collections::BTreeMap;

use tidewire_delivery::facts::{ClusterFacts, KafkaRelease, PartitionHealth, TopicFacts};
use tidewire_shared::{Fault, TopicId};

use super::{Acl, PartitionFacts, SourceTopic};

/// A Kafka ACL operation on a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[allow(missing_docs, reason = "variants are named after Kafka's ACL operations")]
pub enum AclOperation {
    /// All operations. Appears only in ACL bindings.
    All,
    Read,
    Write,
    Create,
    Delete,
    Alter,
    Describe,
    DescribeConfigs,
    AlterConfigs,
    #[strum(serialize = "other")]
    Other,
}

impl AclOperation {
    /// Returns the operation's name in Kafka ACLs.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// One configuration entry of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicSetting {
    /// The effective value.
    pub value: String,
    /// Whether the value is a topic-level override.
    pub is_override: bool,
}

/// A topic's configuration. Empty before Kafka 0.11, which does not report it.
pub type TopicSettings = BTreeMap<String, TopicSetting>;

/// A source or target topic of a copy task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyTopicFacts {
    /// The topic ID, which is unknown before Kafka 2.8.
    pub id: TopicId,
    /// Replicas of partition 0.
    pub replicas: u32,
    /// Leader and in-sync replica status.
    pub health: PartitionHealth,
    /// Operations authorized for the task's principal; `None` before Kafka 2.3.
    pub operations: Option<Vec<AclOperation>>,
    /// The topic configuration, or the error from reading it.
    pub settings: Result<TopicSettings, Fault>,
    /// Start and end offsets of each partition. A failed timestamp lookup is also reported here.
    pub offsets: Vec<Result<PartitionFacts, Fault>>,
    /// For each partition, the first offset at or after the start timestamp, if any. Empty if no
    /// timestamp was requested.
    pub at_timestamp: Vec<Option<i64>>,
}

impl CopyTopicFacts {
    /// Returns facts that consist only of a configuration.
    pub(crate) fn with_settings(settings: Result<TopicSettings, Fault>) -> Self {
        Self {
            id: TopicId::UNKNOWN,
            replicas: 1,
            health: PartitionHealth::default(),
            operations: None,
            settings,
            offsets: Vec::new(),
            at_timestamp: Vec::new(),
        }
    }

    /// Whether `operation` is authorized. Assumes so if the brokers do not report authorized
    /// operations.
    #[must_use]
    pub fn allows(&self, operation: AclOperation) -> bool {
        self.operations.as_ref().is_none_or(|allowed| allowed.contains(&operation))
    }

    /// Returns a setting, if the brokers reported it.
    #[must_use]
    pub fn setting(&self, name: &str) -> Option<&TopicSetting> {
        self.settings.as_ref().ok()?.get(name)
    }

    /// Returns a setting parsed as an integer.
    #[must_use]
    pub fn number(&self, name: &str) -> Option<i64> {
        self.setting(name)?.value.parse().ok()
    }

    /// Returns the partition count.
    #[must_use]
    pub fn partitions(&self) -> u32 {
        u32::try_from(self.offsets.len()).unwrap_or(u32::MAX)
    }
}

/// Facts about the source or the target of a copy task.
#[derive(Clone, Debug)]
pub struct EndpointFacts {
    /// Cluster metadata, or the error from fetching it.
    pub cluster: Result<ClusterFacts, Fault>,
    /// Topics requested by name. `Ok(None)` means that the topic does not exist.
    pub topics: BTreeMap<String, Result<Option<CopyTopicFacts>, Fault>>,
    /// The brokers' feature level, if it could be determined.
    pub release: Option<KafkaRelease>,
}

impl EndpointFacts {
    /// Returns the cluster ID, if known.
    #[must_use]
    pub fn cluster_id(&self) -> Option<&String> {
        self.cluster.as_ref().ok()?.id.as_ref()
    }

    /// The number of brokers, or why the cluster could not be reached.
    pub(crate) fn brokers(&self) -> Result<usize, &Fault> {
        self.cluster.as_ref().map(|cluster| cluster.addresses.len())
    }

    /// Whether the brokers are known to be older than `release`.
    #[must_use]
    pub fn is_before(&self, release: KafkaRelease) -> bool {
        self.release.is_some_and(|reached| reached < release)
    }

    /// Returns the topic if it exists and could be described.
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<&CopyTopicFacts> {
        self.topics.get(name)?.as_ref().ok()?.as_ref()
    }

    /// Whether the topic is known not to exist.
    #[must_use]
    pub fn is_missing(&self, name: &str) -> bool {
        matches!(self.topics.get(name), Some(Ok(None)))
    }
}

/// Facts that a precheck collected for a copy task.
#[derive(Clone, Debug)]
pub struct CopyPrecheck {
    /// The source cluster.
    pub source: EndpointFacts,
    /// All source topics that the task's principal may describe.
    pub listed: Result<Vec<SourceTopic>, Fault>,
    /// The target cluster.
    pub target: EndpointFacts,
    /// Target topic IDs for a sample of source topic names; `None` if the target has no such topic.
    /// Collected only if both clusters report the same cluster ID.
    pub same_name_topics: Vec<(String, Option<TopicId>)>,
    /// The target brokers' default topic configuration; empty if not reported.
    pub defaults: TopicSettings,
    /// Set if validating the changes has used up the user's quota `controller_mutation_rate`.
    /// `creatable` and `expandable` may then lack topics.
    pub mutation_quota: Option<Fault>,
    /// For each missing target topic, whether the brokers would create it.
    pub creatable: Vec<(String, Result<(), Fault>)>,
    /// For each target topic with too few partitions, whether the brokers would add more.
    pub expandable: Vec<(String, Result<(), Fault>)>,
    /// The result of initializing a producer with a Tidewire transactional ID.
    pub transactions: Result<(), Fault>,
    /// The positions topic. `Ok(None)` means that it does not exist.
    pub positions_topic: Result<Option<TopicFacts>, Fault>,
    /// Topic ACLs, if the task synchronizes them.
    pub acls: Option<AclFacts>,
    /// Consumer groups, if the task synchronizes their offsets.
    pub groups: Option<GroupSyncFacts>,
}

/// Topic ACLs of both clusters.
#[derive(Clone, Debug)]
pub struct AclFacts {
    /// ACLs in the source cluster.
    pub source: Result<Vec<Acl>, Fault>,
    /// ACLs in the target cluster.
    pub target: Result<Vec<Acl>, Fault>,
}

/// Facts needed to synchronize consumer group offsets.
#[derive(Clone, Debug)]
pub struct GroupSyncFacts {
    /// All source groups that the task's principal may describe.
    pub listed: Result<Vec<String>, Fault>,
    /// A sample of the selected groups that the principal may not describe on the target, or the
    /// error that kept a group from being tested.
    pub hidden: Result<Vec<String>, Fault>,
}
