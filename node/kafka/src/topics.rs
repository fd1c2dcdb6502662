//! An admin client for topic metadata, configurations, offsets, ACLs and consumer groups.

mod acls;
mod batches;
mod group_client;
mod groups;
mod list;
mod manage;
mod offsets;
mod quota;
mod tuning;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use group_client::GroupClient;
pub use groups::GroupOffset;
pub use list::BrokerTopics;
pub use manage::{CreationProgress, TopicOutcomes};
pub use offsets::OffsetSpec;
use rdkafka::types::RDKafkaErrorCode as Code;
pub use tidewire_copy::facts::AclOperation;
use tidewire_delivery::facts::{
    ClusterFacts, DistantLink, KafkaRelease, PartitionHealth, TopicFacts,
};
pub use tidewire_delivery::new_topic::NewTopicConfigs;
use tidewire_shared::documents::spec::CreateTopics;
use tidewire_shared::{Fault, FaultKind, TopicId};

use crate::config::{FAR_ROUND_TRIP, KafkaSettings};
use crate::fault::{KafkaError, kind_of};
use crate::ffi::{ClientKind, DescribedTopic, NativeClient};
pub use crate::ffi::{ConfigChanges, NewTopic, TopicConfig};
use crate::side::ClusterSide;
use crate::throttling::Throttling;

/// One result per topic, in request order. `Ok(None)` means that the topic does not exist.
pub type TopicResults<T> = Vec<(String, Result<Option<T>, Fault>)>;

/// Attempts before a topic counts as missing. A newly started broker may have stale metadata.
const STALE_ATTEMPTS: u32 = 3;
const STALE_RETRY_INTERVAL: Duration = Duration::from_millis(700);

/// How long an empty topic list is treated as stale. After a full restart, ZooKeeper-based brokers
/// serve requests for several seconds before they learn their topics.
const BROKER_STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// Like [`KafkaAdmin::retry_if_stale`], for any client.
pub(crate) fn retry_if_stale<T>(
    client: &NativeClient,
    fetch: impl Fn() -> Result<T, Fault>,
    may_be_stale: impl Fn(&T) -> bool,
) -> Result<T, Fault> {
    let startup_deadline = Instant::now() + BROKER_STARTUP_TIMEOUT;
    let mut fetched = fetch()?;
    let mut attempts = 1;
    while attempts < STALE_ATTEMPTS && may_be_stale(&fetched) {
        let is_broker_starting = Instant::now() < startup_deadline && client.reports_no_topics();
        std::thread::sleep(STALE_RETRY_INTERVAL);
        fetched = fetch()?;
        if !is_broker_starting {
            attempts += 1;
        }
    }
    Ok(fetched)
}

/// Interval between checks that a new topic's metadata has propagated.
const PROPAGATION_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Identifies a topic. A changed ID means that the topic was deleted and recreated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentifiedTopic {
    /// The topic name.
    pub name: String,
    /// The topic ID, which is unknown before Kafka 2.8.
    pub id: TopicId,
    /// Number of partitions.
    pub partitions: u32,
    /// `true` unless the brokers report an under-replicated partition.
    pub fully_replicated: bool,
}

/// A topic's description and configuration.
#[derive(Clone, Debug)]
pub(crate) struct TopicDetails {
    pub(crate) described: DescribedTopic,
    /// The facts and configuration, or the error from reading the configuration.
    pub(crate) configured: Result<(TopicFacts, TopicConfig), Fault>,
}

impl TopicDetails {
    /// Takes the topic's configuration out of `configs`. Returns `None` if the topic was deleted
    /// between the two requests.
    fn with_config_from(
        topic: DescribedTopic,
        configs: &mut BTreeMap<String, Result<Option<TopicConfig>, Fault>>,
    ) -> Option<Self> {
        let configured = match configs.remove(&topic.name) {
            Some(Ok(Some(config))) => Ok((facts(&topic, &config), config)),
            None | Some(Ok(None)) => return None,
            Some(Err(fault)) => Err(fault),
        };
        Some(Self { described: topic, configured })
    }

    pub(crate) fn facts(self) -> Result<TopicFacts, Fault> {
        self.configured.map(|(facts, _)| facts)
    }

    pub(crate) fn health(&self) -> PartitionHealth {
        self.described.health()
    }
}

impl DescribedTopic {
    pub(crate) fn health(&self) -> PartitionHealth {
        PartitionHealth {
            topic: self.name.clone(),
            leaderless: self.leaderless.clone(),
            least_in_sync: self.min_in_sync.map(count),
        }
    }
}

/// An admin client with persistent connections to one cluster.
#[derive(Debug)]
pub struct KafkaAdmin {
    client: Arc<NativeClient>,
    /// Client for consumer group offsets, created on first use.
    group_client: Mutex<Option<Arc<GroupClient>>>,
    settings: KafkaSettings,
    leader_timeout: Duration,
    /// Until when the brokers throttle the creation of topics and partitions.
    mutations: Throttling,
}

impl KafkaAdmin {
    /// Creates the client, which connects in the background. Blocks if
    /// [`KafkaSettings::obtains_credentials`].
    ///
    /// # Errors
    ///
    /// `Configuration`, naming the property that librdkafka rejects.
    pub fn new(settings: &KafkaSettings) -> Result<Self, Fault> {
        Ok(Self {
            client: settings.client(ClientKind::Producer, &settings.admin())?,
            group_client: Mutex::default(),
            settings: settings.clone(),
            leader_timeout: offsets::LEADER_TIMEOUT,
            mutations: Throttling::default(),
        })
    }

    /// Returns the settings of the cluster.
    #[must_use]
    pub fn settings(&self) -> &KafkaSettings {
        &self.settings
    }

    /// Returns the lowest release among the brokers contacted so far.
    #[must_use]
    pub fn release(&self) -> Option<KafkaRelease> {
        self.client.release()
    }

    /// Retries `fetch` a few times while `may_be_stale` holds, to allow for metadata propagation.
    /// For a limited time, attempts do not count if the broker lists no topics at all.
    ///
    /// # Errors
    ///
    /// Any error from `fetch`.
    pub fn retry_if_stale<T>(
        &self,
        fetch: impl Fn() -> Result<T, Fault>,
        may_be_stale: impl Fn(&T) -> bool,
    ) -> Result<T, Fault> {
        retry_if_stale(&self.client, fetch, may_be_stale)
    }

    /// Returns the cluster ID from the latest metadata, or `None` before Kafka 0.10.1.
    #[must_use]
    pub fn cluster_id(&self) -> Option<String> {
        self.client.cluster_id()
    }

    /// Number of brokers in the cluster.
    ///
    /// # Errors
    ///
    /// `TargetUnreachable` or `TargetDenied`.
    pub fn count_brokers(&self, timeout: Duration) -> Result<u32, Fault> {
        self.cluster(timeout).map(|cluster| count(cluster.addresses.len()))
    }

    /// Returns the replication factor for a new topic: three, or one per broker of a smaller
    /// cluster. Metadata omits a stopped broker, so the replicas of `existing` and of the positions
    /// topic count too.
    ///
    /// # Errors
    ///
    /// See [`Self::count_brokers`].
    pub fn default_replicas<'t>(
        &self,
        existing: impl IntoIterator<Item = &'t TopicFacts>,
        timeout: Duration,
    ) -> Result<u32, Fault> {
        let positions = self.describe(&[crate::positions::TOPIC], timeout)?;
        let positions = positions.into_iter().flat_map(|(_, topic)| topic).flatten();
        let replicas = existing.into_iter().map(|topic| topic.replication_factor);
        let replicas = replicas.chain(positions.map(|topic| topic.replication_factor));
        let brokers = replicas.fold(self.count_brokers(timeout)?, u32::max);
        Ok(brokers.clamp(1, CreateTopics::USUAL_REPLICAS.into()))
    }

    /// Returns the advertised `host:port` of each broker.
    ///
    /// # Errors
    ///
    /// See [`Self::count_brokers`].
    pub fn broker_addresses(&self, timeout: Duration) -> Result<Vec<String>, Fault> {
        self.cluster(timeout).map(|cluster| cluster.addresses)
    }

    /// Returns the cluster ID and broker addresses.
    pub(crate) fn cluster(&self, timeout: Duration) -> Result<ClusterFacts, Fault> {
        self.client.cluster(timeout).map_err(|error| self.fault(&error))
    }

    /// Describes the link to the brokers if they are far away. Requires an earlier metadata
    /// request.
    pub(crate) fn distant_link(&self, timeout: Duration) -> Option<DistantLink> {
        let round_trip =
            self.client.tcp_round_trip().filter(|round_trip| *round_trip >= FAR_ROUND_TRIP)?;
        // The brokers send a source's records, and receive a target's records.
        let setting = match self.settings.side() {
            ClusterSide::Source => "socket.send.buffer.bytes",
            ClusterSide::Target | ClusterSide::Connection => "socket.receive.buffer.bytes",
        };
        let broker = self.client.any_broker(timeout);
        let value = broker.and_then(|id| self.client.broker_setting(id, setting, timeout));
        let buffer_bytes = value.and_then(|value| value.parse().ok());
        Some(DistantLink { round_trip, setting, buffer_bytes })
    }

    /// Returns the ID and partition count of each topic, using batched requests.
    ///
    /// # Errors
    ///
    /// `TargetUnreachable`, `TargetDenied` or `TargetBusy` if a whole request fails.
    pub fn identify(
        &self,
        names: &[&str],
        timeout: Duration,
    ) -> Result<TopicResults<IdentifiedTopic>, Fault> {
        Ok(self
            .descriptions(names, timeout)?
            .into_iter()
            .map(|(name, result)| {
                let identity = result.map(|topic| {
                    topic.map(|topic| IdentifiedTopic {
                        name: topic.name,
                        id: topic.id,
                        partitions: count(topic.partitions),
                        fully_replicated: topic
                            .min_in_sync
                            .is_none_or(|min_in_sync| min_in_sync >= topic.replicas_of_first),
                    })
                });
                (name, identity)
            })
            .collect())
    }

    /// Returns the network round-trip time to the brokers, or zero before their first response.
    #[must_use]
    pub fn round_trip(&self) -> Duration {
        self.client.round_trip()
    }

    /// Returns the topic metadata and settings that prechecks and task startup need.
    ///
    /// # Errors
    ///
    /// See [`Self::identify`].
    pub fn describe(
        &self,
        names: &[&str],
        timeout: Duration,
    ) -> Result<TopicResults<TopicFacts>, Fault> {
        let details = self.inspect(names, timeout)?.into_iter().map(|(name, details)| {
            (name, details.and_then(|topic| topic.map(TopicDetails::facts).transpose()))
        });
        Ok(details.collect())
    }

    /// Like [`Self::describe`], but first creates the missing topics in `wanted`, with the
    /// settings that `configs` returns for their names.
    ///
    /// # Errors
    ///
    /// See [`Self::identify`]. `TargetDenied` or `Configuration` if a topic cannot be created.
    /// `TargetBusy` if a created topic does not appear in time.
    pub fn describe_or_create(
        &self,
        names: &[&str],
        wanted: &[&str],
        options: &CreateTopics,
        configs: &dyn Fn(&str) -> NewTopicConfigs,
        progress: CreationProgress<'_>,
        timeout: Duration,
    ) -> Result<TopicResults<TopicFacts>, Fault> {
        let fetched = self.describe(names, timeout)?;
        let wanted: BTreeSet<_> = wanted.iter().copied().collect();
        let missing: Vec<&str> = fetched
            .iter()
            .filter(|(name, result)| matches!(result, Ok(None)) && wanted.contains(name.as_str()))
            .map(|(name, _)| name.as_str())
            .collect();
        if missing.is_empty() {
            return Ok(fetched);
        }

        let replicas = match options.replication_factor {
            CreateTopics::AUTO_REPLICAS => {
                let existing = fetched.iter().flat_map(|(_, topic)| topic).flatten();
                Some(self.default_replicas(existing, timeout)?)
            }
            count => count.try_into().ok(),
        };
        let mut plans: Vec<NewTopic> = missing
            .iter()
            .map(|name| NewTopic {
                name: (*name).to_owned(),
                partitions: options.partitions.try_into().unwrap_or(0),
                replicas,
                configs: configs(name),
            })
            .collect();

        for (_, outcome) in self.create_reducing(&mut plans, progress, timeout)? {
            outcome?;
        }
        tracing::info!(first = missing[0], count = missing.len(), replicas, "created topics");
        let created = describe_created(timeout, || self.describe(&missing, timeout))?;
        let mut created: BTreeMap<_, _> = created.into_iter().collect();
        let all = fetched.into_iter().map(|(name, before_creation)| {
            let result = created.remove(&name).unwrap_or(before_creation);
            (name, result)
        });
        Ok(all.collect())
    }

    /// Returns each topic's facts, values of [`FACT_KEYS`] and authorized operations.
    pub(crate) fn inspect(
        &self,
        names: &[&str],
        timeout: Duration,
    ) -> Result<TopicResults<TopicDetails>, Fault> {
        let described = self.descriptions(names, timeout)?;
        let present: Vec<&str> = described
            .iter()
            .filter(|(_, result)| matches!(result, Ok(Some(_))))
            .map(|(name, _)| name.as_str())
            .collect();
        let configs = self.selected_configs(&present, &FACT_KEYS, timeout)?;
        let mut configs: BTreeMap<String, _> = configs.into_iter().collect();
        let details = described.into_iter().map(|(name, result)| {
            (name, result.map(|topic| TopicDetails::with_config_from(topic?, &mut configs)))
        });
        Ok(details.collect())
    }

    /// Returns the metadata and authorized operations of each topic, without its configuration.
    pub(crate) fn descriptions(
        &self,
        names: &[&str],
        timeout: Duration,
    ) -> Result<TopicResults<DescribedTopic>, Fault> {
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let mut results: BTreeMap<String, _> = BTreeMap::new();
        for names in names.chunks(list::TOPICS_PER_REQUEST) {
            let described = self.client.describe_topics(names, timeout);
            results.extend(described.map_err(|error| self.fault(&error))?);
        }
        names
            .iter()
            .map(|name| {
                let object = || format!("topic {name}");
                let result = match results.remove(*name) {
                    Some(Ok(topic)) => Ok(Some(topic)),
                    Some(Err(error)) if error.code == Code::UnknownTopicOrPartition => Ok(None),
                    Some(Err(error)) => Err(error.fault_at(self.settings.side(), object())),
                    None => return Err(self.missing_result(object())),
                };
                Ok(((*name).to_owned(), result))
            })
            .collect()
    }

    /// Converts a request error, replacing a timeout with the connection error if there is one.
    fn fault(&self, error: &KafkaError) -> Fault {
        let object = format!("brokers {}", self.settings.brokers());
        let side = self.settings.side();
        let timed_out = matches!(error.code, Code::OperationTimedOut | Code::RequestTimedOut);
        match self.client.last_error() {
            Some(cause) if timed_out && kind_of(cause.code) != FaultKind::TargetBusy => {
                cause.fault_at(side, object)
            }
            _ if timed_out => {
                KafkaError { code: Code::BrokerTransportFailure, text: error.text.clone() }
                    .fault_at(side, object)
            }
            _ => error.fault_at(side, object),
        }
    }

    /// Returns the error for an object that a response omitted.
    fn missing_result(&self, object: String) -> Fault {
        Fault::new(self.settings.side().busy(), object, "missing from the brokers' response")
    }

    fn config_error(&self, topic: &str, error: &KafkaError) -> Fault {
        let fault = error.fault_at(self.settings.side(), format!("configuration of topic {topic}"));
        match error.code {
            Code::TopicAuthorizationFailed => fault.remedy(
                "grant the task's user Describe, DescribeConfigs and any other required ACLs \
                     on the topic",
            ),
            // Report a denial, which is not retried, because the brokers would refuse the same
            // request again.
            Code::InvalidRequest => Fault { kind: self.settings.side().denied(), ..fault },
            _ => fault,
        }
    }
}

const UNCLEAN: &str = "unclean.leader.election.enable";

/// The settings that [`facts`] reads.
const FACT_KEYS: [&str; 5] =
    ["cleanup.policy", "max.message.bytes", "segment.bytes", "min.insync.replicas", UNCLEAN];

/// Builds a topic's facts. Any setting may be missing: brokers before 0.11 report none, and
/// Redpanda omits the replication settings.
fn facts(topic: &DescribedTopic, config: &TopicConfig) -> TopicFacts {
    TopicFacts {
        name: topic.name.clone(),
        id: topic.id,
        partitions: count(topic.partitions),
        cleanup_policy: config.get("cleanup.policy").cloned().unwrap_or_default(),
        max_message_bytes: number(config, "max.message.bytes").unwrap_or(u64::MAX),
        segment_bytes: number(config, "segment.bytes").unwrap_or(u64::MAX),
        min_insync_replicas: number(config, "min.insync.replicas").unwrap_or(0),
        replication_factor: count(topic.replicas_of_first),
        unclean_elections: config.get(UNCLEAN).is_some_and(|value| value == "true"),
    }
}

fn number<T: std::str::FromStr>(config: &TopicConfig, key: &str) -> Option<T> {
    config.get(key)?.parse().ok()
}

/// Converts a number of partitions, replicas or brokers to `u32`, saturating.
pub(crate) fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

/// Describes new topics until all of them appear. A busy broker can take longer than `timeout`.
/// That is reported as a transient error, so that the topic is not taken for missing.
fn describe_created(
    timeout: Duration,
    describe: impl Fn() -> Result<TopicResults<TopicFacts>, Fault>,
) -> Result<TopicResults<TopicFacts>, Fault> {
    let deadline = Instant::now() + timeout;
    loop {
        let fetched = describe()?;
        let awaited = fetched.iter().find(|(_, result)| matches!(result, Ok(None)));
        let Some((name, _)) = awaited else { return Ok(fetched) };
        if Instant::now() >= deadline {
            let message = "was created, but the brokers do not describe it yet";
            return Err(Fault::new(FaultKind::TargetBusy, format!("topic {name}"), message));
        }
        std::thread::sleep(PROPAGATION_POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn created_topic_that_appears_late_is_not_reported_as_missing() {
        let unknown = || Ok(vec![("t".to_owned(), Ok(None))]);
        let late = describe_created(Duration::ZERO, unknown).expect_err("a retry");
        assert_eq!(late.kind, FaultKind::TargetBusy);
    }
}
