//! The specification of `kafka_to_kafka` (copy) tasks.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    DataPath, Delivery, KafkaSecurity, KafkaTarget, Limits, MatchError, NamePattern, Retry,
    SchemaRegistry, try_any, try_find,
};
use crate::Period;
use crate::documents::alert::AlertRule;
use crate::documents::schema::{
    Brokers, CopyTarget, Offsets, Property, Timestamp, Topic, TopicPattern, TopicRename, allowed,
    inline_only, non_empty, or_none, zero_or_between,
};
use crate::id::{ConnectionName, TaskName};

/// A task that copies topics between Kafka clusters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct KafkaTask {
    /// Task name: up to 64 characters from a-z, 0-9 and `-`.
    pub name: TaskName,
    /// Free text shown next to the name.
    #[serde(default)]
    #[schemars(length(min = 0))]
    pub display_name: String,
    /// Source cluster.
    pub source: KafkaSource,
    /// Target cluster.
    #[schemars(with = "CopyTarget")]
    pub target: KafkaTarget,
    /// Start position for the topics that exist at the first start.
    #[serde(default)]
    pub start: KafkaStart,
    /// How to handle records that are already in the target topics.
    #[serde(default)]
    pub existing_data: ExistingData,
    /// Rules that select and rename topics.
    #[schemars(transform = non_empty())]
    pub topics: Vec<TopicRule>,
    /// Settings of the target topics that the task creates.
    #[serde(default, skip_serializing_if = "NewTopics::is_default")]
    pub new_topics: NewTopics,
    /// How to handle a record that the target topic cannot accept.
    #[serde(default, skip_serializing_if = "BadCopyRecord::is_default")]
    #[schemars(!skip_serializing_if)]
    pub on_bad_record: BadCopyRecord,
    /// Synchronization of topic configurations.
    #[serde(default)]
    pub sync_configs: SyncConfigs,
    /// Consumer groups whose offsets are synchronized to the target.
    #[serde(default, skip_serializing_if = "SyncGroups::is_off")]
    pub sync_groups: SyncGroups,
    /// Whether the read ACLs of source topics are copied to their target topics.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(!skip_serializing_if)]
    pub sync_acls: bool,
    /// The schema registries of the two clusters, if records name their schemas by ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schemas: Option<Box<Schemas>>,
    /// How often each topic, or a sample of it, is compared with its copy. `none` or 0 turns these
    /// comparisons off.
    #[serde(default = "KafkaTask::default_verify_interval")]
    #[serde(skip_serializing_if = "KafkaTask::is_default_verify_interval")]
    #[schemars(!skip_serializing_if)]
    #[schemars(transform = zero_or_between(Period::from_secs(1)..=Period::from_mins(525_600)))]
    #[schemars(transform = or_none())]
    pub verify_interval: Period,
    /// Number of shards, which limits how many nodes can share the task.
    #[serde(default)]
    pub shards: Shards,
    /// Delivery guarantee.
    #[serde(default)]
    pub delivery: Delivery,
    /// The Kafka clients that carry the records.
    #[serde(default, skip_serializing_if = "DataPath::is_default")]
    #[schemars(!skip_serializing_if)]
    pub data_path: DataPath,
    /// How long transient errors are retried.
    #[serde(default)]
    pub retry: Retry,
    /// Record size and rate limits.
    #[serde(default)]
    pub limits: Limits,
    /// Alert rules.
    #[serde(default)]
    #[schemars(length(max = AlertRule::MAX_PER_TASK))]
    pub alerts: Vec<AlertRule>,
}

impl KafkaTask {
    /// Returns the default of `verifyInterval`, which is a week.
    #[must_use]
    pub fn default_verify_interval() -> Period {
        Period::from_mins(7 * 24 * 60)
    }

    pub(crate) fn is_default_verify_interval(interval: &Period) -> bool {
        *interval == Self::default_verify_interval()
    }

    /// Whether the task's topics are compared without a request.
    #[must_use]
    pub fn has_schedule(&self) -> bool {
        !self.verify_interval.duration().is_zero()
    }

    /// Returns the size above which records are not copied. The default of `limits.recordBytes`
    /// does not apply to a copy, because the source has already limited its records.
    #[must_use]
    pub fn record_limit(&self) -> Option<u64> {
        let limit = self.limits.record_bytes;
        (limit != Limits::default().record_bytes).then_some(limit.0)
    }

    /// Removes a topic from the selection of every rule.
    pub fn exclude(&mut self, topic: &str) {
        for rule in self.topics.iter_mut().filter(|rule| rule.may_select(topic)) {
            rule.exclude.push(NamePattern::Exact(topic.to_owned()));
        }
    }

    /// Returns `syncConfigs`, which also excludes the keys that `newTopics.configs` sets.
    #[must_use]
    pub fn effective_sync(&self) -> SyncConfigs {
        let mut sync = self.sync_configs.clone();
        sync.exclude.extend(self.new_topics.configs.keys().cloned());
        sync
    }
}

/// Settings of the target topics that a copy task creates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct NewTopics {
    /// Replicas of each partition. By default, as many as the source topic has, up to the number of
    /// target brokers.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 32_767))]
    pub replication_factor: Option<u16>,
    /// Topic configurations that replace those of the source topic, and are never synchronized.
    #[schemars(with = "BTreeMap<String, Property>")]
    pub configs: BTreeMap<String, String>,
}

impl NewTopics {
    /// Whether new topics simply follow their source.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// How a copy task handles a record that the target topic cannot accept.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum BadCopyRecord {
    /// Blocks the record's partition, with an error that names its offset.
    #[default]
    Stop,
    /// Leaves the record out, and counts it.
    Skip,
    /// Writes a dead letter to this topic in the same transaction, and counts it.
    #[schemars(with = "Topic")]
    DeadLetterTopic(String),
}

impl BadCopyRecord {
    /// Whether this is [`Self::Stop`].
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::Stop
    }
}

/// Source cluster settings of a copy task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct KafkaSource {
    /// A registered connection that supplies brokers, security and default properties.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connection: Option<ConnectionName>,
    /// Bootstrap brokers, as `host:port`.
    #[serde(default)]
    #[schemars(!default, with = "Brokers", transform = inline_only())]
    pub brokers: Vec<String>,
    /// Encryption and login.
    #[serde(default)]
    #[schemars(transform = inline_only())]
    pub security: KafkaSecurity,
    /// librdkafka consumer properties.
    #[serde(default)]
    #[schemars(with = "BTreeMap<String, Property>")]
    #[schemars(transform = allowed(KafkaSource::ALLOWED_PROPERTIES))]
    pub properties: BTreeMap<String, String>,
}

impl KafkaSource {
    /// The librdkafka properties that users may set. Has the same exclusions as
    /// [`KafkaTarget::ALLOWED_PROPERTIES`], and also excludes producer-only properties.
    pub const ALLOWED_PROPERTIES: &[&str] = &[
        "broker.address.family",
        "broker.address.ttl",
        "client.dns.lookup",
        "client.id",
        "client.rack",
        "connections.max.idle.ms",
        "fetch.max.bytes",
        "fetch.message.max.bytes",
        "fetch.min.bytes",
        "fetch.wait.max.ms",
        "metadata.max.age.ms",
        "queued.max.messages.kbytes",
        "reconnect.backoff.max.ms",
        "reconnect.backoff.ms",
        "socket.connection.setup.timeout.ms",
        "socket.keepalive.enable",
        "socket.nagle.disable",
        "socket.receive.buffer.bytes",
        "socket.send.buffer.bytes",
        "topic.metadata.refresh.interval.ms",
    ];
}

/// Start position for the topics that exist at the first start. Topics and partitions created later
/// are copied from the beginning.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum KafkaStart {
    /// The oldest retained record.
    #[default]
    Earliest,
    /// The next record to be written.
    Latest,
    /// The first record at or after this time: RFC 3339 in a document, stored as Unix milliseconds.
    #[schemars(with = "Timestamp")]
    Timestamp(i64),
    /// Offsets by topic and partition. Unlisted partitions start at their oldest record.
    #[schemars(with = "Offsets")]
    Offsets(Vec<StartOffset>),
}

/// The start offset of one partition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct StartOffset {
    /// Source topic.
    pub topic: String,
    /// Partition number.
    pub partition: u32,
    /// Offset of the first record that is copied; not negative.
    pub offset: i64,
}

/// How to handle records that are in the target topics before the first start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ExistingData {
    /// The task does not start.
    #[default]
    Stop,
    /// Keeps existing records and appends after them.
    Append,
    /// Deletes existing records once, before copying.
    Rewrite,
}

/// Selects source topics and names their target topics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TopicRule {
    /// Topics to copy: names, globs with `*` and `?`, or regular expressions between slashes.
    /// Internal topics match only by exact name. A rule without any (`all: true`) selects all
    /// except internal ones.
    #[serde(default)]
    #[schemars(rename = "match", with = "Vec<TopicPattern>", transform = non_empty())]
    pub topics: Vec<NamePattern>,
    /// Topics to skip even if they match.
    #[serde(default)]
    #[schemars(with = "Vec<TopicPattern>")]
    pub exclude: Vec<NamePattern>,
    /// Target topic name, in which `{topic}` is replaced by the source name.
    #[serde(default = "TopicRule::same_name")]
    #[schemars(with = "TopicRename")]
    pub rename: String,
}

impl TopicRule {
    /// The template variable for the source topic name.
    pub const SAME_NAME: &str = "{topic}";

    fn same_name() -> String {
        Self::SAME_NAME.to_owned()
    }

    /// Whether the rule selects `topic`.
    ///
    /// # Errors
    /// If an expression cannot be evaluated.
    pub fn selects(&self, topic: &str) -> Result<bool, MatchError> {
        if is_named(&self.exclude, topic) {
            return Ok(false);
        }
        let matches =
            |patterns: &[NamePattern]| try_any(patterns, |pattern| pattern.matches(topic));
        let selected = is_named(&self.topics, topic)
            || (!is_internal(topic) && (self.topics.is_empty() || matches(&self.topics)?));
        Ok(selected && !matches(&self.exclude)?)
    }

    /// Whether the rule selects the topic or cannot be evaluated for it. Use this to decide whether
    /// to keep a topic's state, such as its offsets or its `TopicHold`, and never whether to copy
    /// the topic.
    #[must_use]
    pub fn may_select(&self, topic: &str) -> bool {
        self.selects(topic) != Ok(false)
    }

    /// Returns one matching name for each pattern, without regard to the exclusions.
    #[must_use]
    pub fn examples(&self) -> Vec<String> {
        match self.topics.as_slice() {
            [] => vec!["any".to_owned()],
            patterns => patterns.iter().filter_map(NamePattern::example).collect(),
        }
    }

    /// The name of a topic at the target.
    #[must_use]
    pub fn renamed(&self, topic: &str) -> String {
        self.rename.replace(Self::SAME_NAME, topic)
    }
}

/// Returns the rule for a topic: one that names it exactly, otherwise the first with a matching
/// pattern.
///
/// # Errors
/// If an expression cannot be evaluated.
pub fn rule_of<'r>(
    rules: &'r [TopicRule],
    topic: &str,
) -> Result<Option<&'r TopicRule>, MatchError> {
    let naming = rules.iter().filter(|rule| is_named(&rule.topics, topic));
    try_find(naming.chain(rules), |rule| rule.selects(topic))
}

/// Returns the name of a topic's copy, or `None` if no rule selects the topic.
///
/// # Errors
/// If an expression cannot be evaluated.
pub fn target_of(rules: &[TopicRule], topic: &str) -> Result<Option<String>, MatchError> {
    Ok(rule_of(rules, topic)?.map(|rule| rule.renamed(topic)))
}

fn is_named(patterns: &[NamePattern], topic: &str) -> bool {
    patterns.iter().any(|pattern| matches!(pattern, NamePattern::Exact(name) if name == topic))
}

/// Whether a topic is internal to Kafka or a tool, such as `__consumer_offsets` or the positions
/// topic.
#[must_use]
pub fn is_internal(topic: &str) -> bool {
    topic.starts_with("__")
}

/// Synchronization of topic configuration changes to the target topics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct SyncConfigs {
    /// Whether changes are synchronized.
    pub enabled: bool,
    /// Configuration keys that are never synchronized.
    pub exclude: Vec<String>,
}

impl Default for SyncConfigs {
    /// Excludes settings that could delete copied records or overwrite their timestamps.
    fn default() -> Self {
        let exclude = ["retention.ms", "message.timestamp.type"].map(str::to_owned).to_vec();
        Self { enabled: true, exclude }
    }
}

/// Consumer groups whose offsets are translated to the target, so that consumers can migrate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SyncGroups {
    /// Groups to synchronize, by name or with `*` and `?`.
    #[schemars(rename = "match", transform = non_empty())]
    pub groups: Vec<NamePattern>,
    /// Groups to skip even if they match.
    #[serde(default)]
    pub exclude: Vec<NamePattern>,
}

impl SyncGroups {
    /// Whether group synchronization is disabled.
    #[must_use]
    pub fn is_off(&self) -> bool {
        self.groups.is_empty()
    }

    /// Whether `group` is synchronized.
    #[must_use]
    pub fn selects(&self, group: &str) -> bool {
        // Groups are selected only by names and globs, which cannot fail.
        let matches =
            |patterns: &[NamePattern]| try_any(patterns, |pattern| pattern.matches(group));
        matches(&self.groups) == Ok(true) && matches(&self.exclude) == Ok(false)
    }
}

/// The registries in which a cutover and a verification look up the schemas of the copied topics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Schemas {
    /// The registry that the clients of the source use.
    pub source: SchemaRegistry,
    /// The registry that the clients of the target use.
    pub target: SchemaRegistry,
    /// Whether missing schemas are copied to the target's registry, under the same IDs and
    /// versions.
    #[serde(default)]
    pub sync: bool,
}

/// The number of shards in a task. Each runs on one node at a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Shards {
    /// Uses [`Shards::AUTO`].
    #[default]
    Auto,
    /// An explicit count from 1 to [`Shards::MAX`].
    Count(u32),
}

impl Shards {
    /// The default count, which divides evenly among one, two, three or six nodes.
    pub const AUTO: u32 = 6;
    /// Maximum number of shards per task.
    pub const MAX: u32 = 1_000;

    /// Returns the count, which is at least 1.
    #[must_use]
    pub fn count(self) -> u32 {
        match self {
            Self::Auto => Self::AUTO,
            Self::Count(count) => count.max(1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(topics: &[&str], exclude: &[&str]) -> TopicRule {
        let pattern = |text: &&str| {
            if text.contains('*') {
                NamePattern::Glob((*text).to_owned())
            } else {
                NamePattern::Exact((*text).to_owned())
            }
        };
        TopicRule {
            topics: topics.iter().map(pattern).collect(),
            exclude: exclude.iter().map(pattern).collect(),
            rename: "dr.{topic}".to_owned(),
        }
    }

    #[test]
    fn rule_selects_matching_topics_unless_excluded() {
        let clicks = rule(&["orders", "clicks_*"], &["clicks_tmp"]);
        for (topic, selected) in
            [("orders", true), ("clicks_a", true), ("clicks_tmp", false), ("other", false)]
        {
            assert_eq!(clicks.selects(topic), Ok(selected), "{topic}");
        }
        assert_eq!(clicks.renamed("orders"), "dr.orders");
    }

    #[test]
    fn internal_topics_require_exact_name() {
        for topic in ["__consumer_offsets", "__debezium-heartbeat.shop"] {
            assert!(!rule(&[], &[]).selects(topic).unwrap());
            assert!(!rule(&["__*"], &[]).selects(topic).unwrap());
            assert!(rule(&[topic], &[]).selects(topic).unwrap());
        }
    }
}
