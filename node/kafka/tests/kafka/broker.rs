//! Test helpers and the broker shared by tests that do not disrupt it.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tidewire_kafka::{Settings, TransactionalProducer};
use tidewire_shared::ByteSize;
use tidewire_shared::spec::{Compression, KafkaTarget};
use tidewire_testbed::reader::{Reader, Record};
use tidewire_testbed::servers::kafka::{Kafka, KafkaOptions};

/// A generous timeout for any broker request.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) fn broker() -> &'static Kafka {
    static SHARED: OnceLock<Kafka> = OnceLock::new();
    SHARED.get_or_init(|| Kafka::start(KafkaOptions::default()).expect("a broker"))
}

pub(crate) fn settings_at(bootstrap: &str, record_bytes: u64) -> Settings {
    let target = KafkaTarget {
        brokers: bootstrap.split(',').map(str::to_owned).collect(),
        compression: Compression::Lz4,
        ..KafkaTarget::default()
    };
    Settings::new(&target, ByteSize(record_bytes)).expect("settings")
}

pub(crate) fn settings(kafka: &Kafka) -> Settings {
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
pub(crate) fn producer(settings: &Settings, id: &str) -> TransactionalProducer {
    let mut producer = TransactionalProducer::create(settings, id).expect("producer");
    producer.init(REQUEST_TIMEOUT).expect("init");
    producer
}

/// Reads a topic with an independent `read_committed` consumer.
pub(crate) fn committed_records(kafka: &Kafka, topic: &str) -> Vec<Record> {
    Reader::all(kafka, &[topic]).expect("reader")
}

pub(crate) fn values(kafka: &Kafka, topic: &str) -> Vec<String> {
    let value = |record: Record| String::from_utf8(record.value.unwrap_or_default()).expect("text");
    committed_records(kafka, topic).into_iter().map(value).collect()
}
