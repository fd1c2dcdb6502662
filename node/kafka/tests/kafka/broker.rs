//! Test helpers and shared brokers. Starting a broker takes several seconds of CPU time.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tidewire_kafka::topics::KafkaAdmin;
use tidewire_kafka::{KafkaSettings, TransactionalClient, TransactionalProducer, positions};
use tidewire_kafka_batch::{BatchProducer, LibrdkafkaFallback};
use tidewire_shared::ByteSize;
use tidewire_shared::documents::spec::{Compression, KafkaTarget};
use tidewire_testbed::proxy::KafkaProxy;
use tidewire_testbed::reader::{Reader, Record};
use tidewire_testbed::servers::kafka::{Kafka, KafkaOptions};
use tidewire_testbed::servers::kafka_security::SecuredKafka;
use tidewire_testbed::servers::pool::{Lease, Pool};

use crate::wait_until;

/// A generous timeout for any broker request.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

fn start_broker() -> Kafka {
    Kafka::start(KafkaOptions::default()).expect("a broker")
}

/// Returns the broker of all tests that use only their own topics, groups and transactional IDs.
pub(crate) fn broker() -> &'static Kafka {
    static SHARED: OnceLock<Kafka> = OnceLock::new();
    SHARED.get_or_init(start_broker)
}

/// Returns a second cluster. Only the copy precheck creates topics on it.
pub(crate) fn other_cluster() -> &'static Kafka {
    static SHARED: OnceLock<Kafka> = OnceLock::new();
    SHARED.get_or_init(start_broker)
}

/// Returns a broker that requires SASL and ACLs. Tests share its user, but not its topics.
pub(crate) fn secured_broker() -> &'static SecuredKafka {
    static SHARED: OnceLock<SecuredKafka> = OnceLock::new();
    SHARED.get_or_init(|| SecuredKafka::start_with_acls().expect("a broker"))
}

/// Lends out a broker that a test may freeze or restart. The test must leave it running.
pub(crate) fn exclusive_broker() -> Lease<Kafka> {
    static EXCLUSIVE: Pool<Kafka> = Pool::new(1, start_broker);
    EXCLUSIVE.lease()
}

/// Like [`exclusive_broker`], for tests that need a cluster without a positions topic.
pub(crate) fn broker_without_positions() -> Lease<Kafka> {
    let kafka = exclusive_broker();
    if kafka.topics().expect("topics").iter().any(|topic| topic == positions::TOPIC) {
        kafka.delete_topic(positions::TOPIC).expect("deleted");
    }
    kafka
}

/// Lends out a broker and the proxy through which clients reach it. It has transactions v1, which
/// do not protect against late requests.
pub(crate) fn proxied_broker() -> Lease<(KafkaProxy, Kafka)> {
    static EXCLUSIVE: Pool<(KafkaProxy, Kafka)> = Pool::new(1, || {
        let format = vec!["--feature=transaction.version=1".to_owned()];
        KafkaProxy::start_kafka(KafkaOptions { format, ..KafkaOptions::default() })
            .expect("a broker")
    });
    EXCLUSIVE.lease()
}

pub(crate) fn settings_at(bootstrap: &str, record_bytes: u64) -> KafkaSettings {
    let target = KafkaTarget {
        brokers: bootstrap.split(',').map(str::to_owned).collect(),
        compression: Compression::Lz4,
        ..KafkaTarget::default()
    };
    KafkaSettings::new(&target, ByteSize(record_bytes)).expect("settings")
}

pub(crate) fn settings(kafka: &Kafka) -> KafkaSettings {
    settings_at(&kafka.bootstrap(), 1 << 20)
}

/// Returns a name that is unique among the tests.
pub(crate) fn unique_name(name: &str) -> String {
    static NUMBER: AtomicU32 = AtomicU32::new(0);
    format!("{name}-{}", NUMBER.fetch_add(1, Ordering::Relaxed))
}

pub(crate) fn fresh_topic(kafka: &Kafka, partitions: u32) -> String {
    let topic = unique_name("topic");
    kafka.create_topic(&topic, partitions, &[]).expect("topic");
    topic
}

/// Creates an initialised transactional producer.
pub(crate) fn producer(settings: &KafkaSettings, id: &str) -> TransactionalProducer {
    let mut producer = TransactionalProducer::create(settings, id).expect("producer");
    producer.init(REQUEST_TIMEOUT).expect("init");
    producer
}

/// Like [`producer`], for the batch path.
pub(crate) fn batch_producer(settings: &KafkaSettings, id: &str) -> BatchProducer {
    let mut producer =
        BatchProducer::create(settings, id, &LibrdkafkaFallback::default()).expect("producer");
    producer.init(REQUEST_TIMEOUT).expect("init");
    producer
}

pub(crate) type CreateProducer = fn(&KafkaSettings, &str) -> Box<dyn TransactionalClient>;

/// The producers of both data paths.
pub(crate) const PRODUCERS: [CreateProducer; 2] = [
    |settings, id| Box::new(producer(settings, id)),
    |settings, id| Box::new(batch_producer(settings, id)),
];

/// Waits until the brokers have acknowledged every record of the open transaction.
pub(crate) fn wait_for_delivery(producer: &mut (impl TransactionalClient + ?Sized)) {
    wait_until("the acknowledgements", || {
        producer.flush(REQUEST_TIMEOUT).expect("delivery");
        producer.queue().outstanding() == 0
    });
}

/// Sets or removes a topic setting, and waits until the broker has learned of it from the
/// controller.
pub(crate) fn set_config(kafka: &Kafka, topic: &str, name: &str, value: Option<&str>) {
    kafka.alter_topic_config(topic, &[(name, value)]).expect("altered");
    wait_until("the altered setting", || {
        kafka.config_overrides(topic).expect("settings").get(name).map(String::as_str) == value
    });
}

/// Grants an operation on a topic, and waits until the broker has learned of it from the
/// controller.
pub(crate) fn allow(kafka: &Kafka, principal: &str, operation: &str, topic: &str) {
    kafka.allow(principal, operation, topic).expect("allowed");
    let acl = format!("{principal} {operation}");
    wait_until(&acl, || kafka.acls(topic).expect("ACLs").contains(&acl));
}

/// Reads a topic with an independent `read_committed` consumer. First gives the brokers a few
/// seconds to end its transactions, because they write the markers after acknowledging a commit.
pub(crate) fn committed_records(kafka: &Kafka, topic: &str) -> Vec<Record> {
    let topics = KafkaAdmin::new(&settings(kafka)).expect("topics");
    let (_, identity) = topics.identify(&[topic], REQUEST_TIMEOUT).expect("request").remove(0);
    let count = identity.expect("described").expect("the topic exists").partitions;
    let partitions: Vec<_> = (0..count).map(|partition| (topic, partition)).collect();
    topics.stable_ends(&partitions).expect("offsets");
    Reader::all(kafka, &[topic]).expect("reader")
}

pub(crate) fn values(kafka: &Kafka, topic: &str) -> Vec<String> {
    let value = |record: Record| String::from_utf8(record.value.unwrap_or_default()).expect("text");
    committed_records(kafka, topic).into_iter().map(value).collect()
}
