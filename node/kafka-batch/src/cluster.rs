//! Asks any broker of a cluster for the leaders of partitions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{MetadataRequest, TopicName};
use tidewire_kafka::{Code, KafkaError};
use tidewire_shared::{Fault, FaultKind};
use tokio::time::Instant;
use uuid::Uuid;

use crate::connection::{
    ApiRequest, BrokerAddress, BrokerConnection, BrokerConnector, is_transient, pause_until,
};

/// How long a connection attempt to one broker runs alone before an attempt to the next broker
/// starts.
const ATTEMPT_DELAY: Duration = Duration::from_millis(200);
/// How long one broker is used before the next broker is asked, in case the first one has stale
/// metadata.
const BROKER_TURN: Duration = Duration::from_secs(3);

/// The leader of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartitionLeader {
    pub(crate) broker: i32,
    pub(crate) epoch: i32,
}

#[derive(Debug)]
struct Topic {
    error_code: i16,
    id: Uuid,
    leaders: BTreeMap<i32, PartitionLeader>,
}

/// The broker addresses, topic IDs and partition leaders from Metadata responses.
#[derive(Debug, Default)]
pub(crate) struct ClusterMetadata {
    pub(crate) brokers: BTreeMap<i32, BrokerAddress>,
    topics: BTreeMap<TopicName, Topic>,
}

impl ClusterMetadata {
    /// Adds a newer response, which may cover other topics. A topic keeps its first ID. If a
    /// response has another ID, the topic was recreated, and it then counts as unknown.
    pub(crate) fn update(&mut self, newer: Self) {
        self.brokers.extend(newer.brokers);
        for (name, mut topic) in newer.topics {
            let first_id = self.topic_id(&name);
            if !first_id.is_nil() {
                if topic.error_code == 0 && !topic.id.is_nil() && topic.id != first_id {
                    topic.error_code = Code::UnknownTopicId as i16;
                }
                topic.id = first_id;
            }
            self.topics.insert(name, topic);
        }
    }

    /// Returns the ID of a topic, which is nil before Kafka 2.8.
    pub(crate) fn topic_id(&self, name: &TopicName) -> Uuid {
        self.topics.get(name).map_or_else(Uuid::nil, |topic| topic.id)
    }

    pub(crate) fn leader(
        &self,
        name: &TopicName,
        partition: i32,
    ) -> Result<PartitionLeader, KafkaError> {
        let topic =
            self.topics.get(name).ok_or_else(|| kafka_error(Code::UnknownTopicOrPartition))?;
        KafkaError::check(topic.error_code)?;
        let leader = topic
            .leaders
            .get(&partition)
            .ok_or_else(|| kafka_error(Code::UnknownTopicOrPartition))?;
        self.brokers
            .contains_key(&leader.broker)
            .then_some(*leader)
            .ok_or_else(|| kafka_error(Code::LeaderNotAvailable))
    }
}

fn kafka_error(code: Code) -> KafkaError {
    KafkaError::from_code(code as i16)
}

/// Sends the requests that any broker can answer.
#[derive(Debug)]
pub(crate) struct AnyBrokerClient {
    connector: Arc<BrokerConnector>,
    bootstrap: Vec<BrokerAddress>,
    /// The brokers in the latest Metadata response.
    advertised: Vec<BrokerAddress>,
    connection: Option<BrokerConnection>,
    connected_at: Instant,
    /// The index of the address that the next connection attempt tries first.
    turn: usize,
}

impl AnyBrokerClient {
    pub(crate) fn new(connector: &Arc<BrokerConnector>) -> Result<Self, Fault> {
        let settings = &connector.settings;
        let mut bootstrap = Vec::new();
        for text in settings.brokers().split(',') {
            let Some(address) = BrokerAddress::parse(text) else {
                let key = settings.side().key("brokers");
                return Err(connector
                    .fallback
                    .unsupported(key, format_args!("has the address {text}")));
            };
            bootstrap.push(address);
        }
        Ok(Self {
            connector: Arc::clone(connector),
            bootstrap,
            advertised: Vec::new(),
            connection: None,
            connected_at: Instant::now(),
            turn: 0,
        })
    }

    pub(crate) async fn metadata(
        &mut self,
        topics: Vec<TopicName>,
    ) -> Result<ClusterMetadata, Fault> {
        let topics =
            topics.into_iter().map(|name| MetadataRequestTopic::default().with_name(Some(name)));
        let request = MetadataRequest::default()
            .with_topics(Some(topics.collect()))
            .with_allow_auto_topic_creation(false);
        let response = self.call(&request, &[10, 9]).await?;
        // The strings of a response share its buffer. Names are copied so that they do not keep
        // that buffer alive.
        let topics = response.topics.into_iter().filter_map(|topic| {
            let leaders = topic.partitions.iter();
            let leaders = leaders.map(|partition| {
                let leader = PartitionLeader {
                    broker: partition.leader_id.0,
                    epoch: partition.leader_epoch,
                };
                (partition.partition_index, leader)
            });
            Some((
                topic_name(&topic.name?),
                Topic {
                    error_code: topic.error_code,
                    id: topic.topic_id,
                    leaders: leaders.collect(),
                },
            ))
        });
        let brokers = response
            .brokers
            .iter()
            .map(|broker| (broker.node_id.0, BrokerAddress::new(&broker.host, broker.port)));
        let metadata = ClusterMetadata { brokers: brokers.collect(), topics: topics.collect() };
        self.advertised = metadata.brokers.values().cloned().collect();
        Ok(metadata)
    }

    pub(crate) async fn call<R: ApiRequest>(
        &mut self,
        request: &R,
        versions: &[i16],
    ) -> Result<R::Response, Fault> {
        let is_recent = self.connected_at.elapsed() < BROKER_TURN;
        let reusable =
            self.connection.take().take_if(|connection| is_recent && connection.is_usable());
        let mut connection = match reusable {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        let response = connection.call(request, versions).await?;
        self.connection = Some(connection);
        Ok(response)
    }

    /// Tries the advertised brokers and the other bootstrap addresses, and returns the first
    /// connection that succeeds. Each call begins with the next address, so that the brokers take
    /// turns.
    async fn connect(&mut self) -> Result<BrokerConnection, Fault> {
        let unlisted = self.bootstrap.iter().filter(|address| !self.advertised.contains(address));
        let advertised = self.advertised.iter().map(|address| (address, false));
        let mut addresses: Vec<_> =
            advertised.chain(unlisted.map(|address| (address, true))).collect();
        let first = self.turn % addresses.len();
        addresses.rotate_left(first);
        self.turn = first + 1;
        self.connected_at = Instant::now();

        let connector = &self.connector;
        let mut attempts = Vec::new();
        for (address, is_bootstrap) in addresses {
            attempts.push(async move {
                if !is_bootstrap {
                    return connector.open(address).await;
                }
                let names = connector.expand(address).await?;
                let by_name: Vec<_> = names.iter().map(|name| connector.open(name)).collect();
                first_connection(by_name).await
            });
        }
        first_connection(attempts).await
    }
}

/// Starts the attempts one after the other, until one succeeds or fails permanently.
async fn first_connection(
    attempts: Vec<impl Future<Output = Result<BrokerConnection, Fault>>>,
) -> Result<BrokerConnection, Fault> {
    let now = Instant::now();
    let mut running = FuturesUnordered::new();
    for (attempt, index) in attempts.into_iter().zip(0..) {
        running.push(async move {
            pause_until(now + ATTEMPT_DELAY * index).await;
            attempt.await
        });
    }
    while let Some(outcome) = running.next().await {
        let has_failed_transiently = outcome.as_ref().is_err_and(is_transient);
        let is_last_attempt = running.is_empty();
        if is_last_attempt || !has_failed_transiently {
            return outcome;
        }
    }
    Err(Fault::new(FaultKind::Internal, "Kafka client", "has no brokers"))
}

pub(crate) fn topic_name(name: &str) -> TopicName {
    TopicName(name.to_owned().into())
}
