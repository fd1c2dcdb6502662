//! Access to a copy task from outside its shards, for verification, cutover and failback.

use std::collections::BTreeMap;
use std::time::Duration;

use tidewire_kafka::Settings;
use tidewire_node_core::copy::{Layout, SourceTopic};
use tidewire_proto::node::v1 as pb;
use tidewire_shared::spec::KafkaTask;
use tidewire_shared::{ClusterId, Fault, FaultKind, ShardId, TaskSpec, TopicPosition};

use super::groups::ClusterClient;
use super::startup::{latest_positions, source_settings};
use crate::runtime::target::REQUEST_TIMEOUT;
use crate::runtime::work_order::{first_shard, invalid, parse};

const PROBE_TIMEOUT: Duration = Duration::from_secs(8);

/// What a task has copied, by source topic.
pub(super) type CopiedTopics = BTreeMap<String, TopicPosition>;

/// A copy task with clients for both clusters. All methods block.
pub(super) struct InspectedTask {
    pub(super) spec: KafkaTask,
    pub(super) source: ClusterClient,
    pub(super) target: ClusterClient,
    pub(super) first: ShardId,
    pub(super) shards: Vec<pb::ShardAtRest>,
    cluster: ClusterId,
}

impl InspectedTask {
    /// Creates the clients, which connect in the background.
    pub(super) fn new(cluster: &ClusterId, task: Option<pb::CopyTask>) -> Result<Self, Fault> {
        let pb::CopyTask { spec, task_id, shards } = task.unwrap_or_default();
        let TaskSpec::KafkaToKafka(spec) = parse(spec)? else {
            return Err(invalid("is not for a Kafka copy task"));
        };
        Ok(Self {
            source: ClusterClient::new(source_settings(&spec)?)?,
            target: ClusterClient::new(Settings::new(&spec.target, spec.limits.record_bytes)?)?,
            first: first_shard(&task_id)?,
            cluster: cluster.clone(),
            shards,
            spec,
        })
    }

    /// Reads the committed positions of all shards. Does not contact the source.
    pub(super) fn copied(&self) -> Result<CopiedTopics, Fault> {
        let mut copied = CopiedTopics::new();
        let positions =
            latest_positions(&self.spec, &self.first, self.shards.clone(), &self.cluster)?;
        // A current shard's offset replaces that of a predecessor.
        for (name, mut topic) in positions.into_iter().rev().flat_map(|position| position.topics) {
            let known = copied.entry(name).or_default();
            known.partitions.append(&mut topic.partitions);
            if topic.id != (0, 0) {
                known.id = topic.id;
            }
        }
        Ok(copied)
    }

    /// Lists the source, and returns all partitions of the task's topics that `is_wanted` accepts.
    pub(super) fn layout(&self, is_wanted: impl Fn(&str) -> bool) -> Result<Layout, Fault> {
        // An unreachable source shows sooner this way than by the timeout of a large listing.
        self.source.topics.count_brokers(PROBE_TIMEOUT)?;
        let mut listed: Vec<SourceTopic> = self.source.topics.list(REQUEST_TIMEOUT)?;
        listed.retain(|topic| is_wanted(&topic.name));
        Layout::new(&self.spec.topics, &listed, (0, 1))
    }
}

/// Returns the offset below which a partition has been copied, if copying has begun.
pub(super) fn copied_offset(copied: &CopiedTopics, topic: &str, partition: u32) -> Option<i64> {
    Some(copied.get(topic)?.partitions.get(&partition)?.next)
}

/// Returns the error for a requested topic that the task does not copy.
pub(super) fn unknown_topic(topic: &str) -> Fault {
    Fault::new(
        FaultKind::Configuration,
        format!("topic {topic}"),
        "is not a source topic of the task",
    )
    .remedy("use its exact name on the source; `tidewire positions show <task>` lists them")
}
