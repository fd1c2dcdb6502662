//! Tests that librdkafka accepts every allowed property and that errors for invalid values name the
//! property.

use std::collections::BTreeMap;

use tidewire_kafka::topics::KafkaAdmin;
use tidewire_kafka::{
    Idempotence, KafkaSettings, PlainProducer, SourceConsumer, SourceLimits,
    TransactionalClient as _, TransactionalProducer,
};
use tidewire_shared::documents::spec::{KafkaSecurity, KafkaSource, KafkaTarget};
use tidewire_shared::{ByteSize, Fault, FaultKind};

use crate::broker::{REQUEST_TIMEOUT, broker, fresh_topic, unique_name, values};

/// Returns a valid, non-default value. Panics for a property that was allowed without being added
/// here.
fn value_of(property: &str) -> &'static str {
    match property {
        "batch.num.messages" | "metadata.max.age.ms" | "topic.metadata.refresh.interval.ms" => {
            "7000"
        }
        "batch.size" | "socket.receive.buffer.bytes" | "socket.send.buffer.bytes" => "70000",
        "broker.address.family" => "v4",
        "broker.address.ttl" | "linger.ms" | "retry.backoff.ms" => "70",
        "client.dns.lookup" => "resolve_canonical_bootstrap_servers_only",
        "client.id" | "client.rack" => "seven",
        "compression.level" => "7",
        "connections.max.idle.ms" => "70000",
        "fetch.max.bytes" => "7000000",
        "fetch.message.max.bytes" => "700000",
        "fetch.min.bytes" => "7",
        "fetch.wait.max.ms" | "retry.backoff.max.ms" => "700",
        "queued.max.messages.kbytes" => "7000",
        // Above Tidewire's default maximum backoff.
        "reconnect.backoff.ms" => "3000",
        "reconnect.backoff.max.ms" => "5000",
        "socket.connection.setup.timeout.ms" => "7000",
        "socket.keepalive.enable" | "socket.nagle.disable" => "true",
        name => panic!("no test value for {name}"),
    }
}

fn all(names: &[&str]) -> BTreeMap<String, String> {
    names.iter().map(|name| ((*name).to_owned(), value_of(name).to_owned())).collect()
}

fn target(brokers: &str, properties: BTreeMap<String, String>) -> KafkaSettings {
    let target =
        KafkaTarget { brokers: vec![brokers.to_owned()], properties, ..KafkaTarget::default() };
    KafkaSettings::new(&target, ByteSize(1 << 20)).expect("settings")
}

fn source(brokers: &str, properties: &BTreeMap<String, String>) -> KafkaSettings {
    let plaintext = KafkaSecurity::default();
    KafkaSettings::source(&[brokers.to_owned()], &plaintext, properties, ByteSize(1 << 20))
        .expect("settings")
}

/// Creates each kind of client used for a target.
fn create_target_clients(settings: &KafkaSettings) -> Result<(), Fault> {
    TransactionalProducer::create(settings, &unique_name("id"))?;
    for idempotence in [Idempotence::On, Idempotence::Off] {
        PlainProducer::create(settings, idempotence)?;
    }
    KafkaAdmin::new(settings).map(drop)
}

#[test]
fn allowed_properties_work_individually_and_together() {
    let kafka = broker();
    let bootstrap = kafka.bootstrap();
    for name in KafkaTarget::ALLOWED_PROPERTIES {
        let settings = target(&bootstrap, all(&[name]));
        create_target_clients(&settings).unwrap_or_else(|fault| panic!("{name}: {fault:?}"));
    }
    for name in KafkaSource::ALLOWED_PROPERTIES {
        let settings = source(&bootstrap, &all(&[name]));
        let opened = SourceConsumer::open(&settings, SourceLimits::default()).map(drop);
        opened.and_then(|()| KafkaAdmin::new(&settings).map(drop)).expect(name);
    }

    let topic = fresh_topic(kafka, 1);
    let settings = target(&bootstrap, all(KafkaTarget::ALLOWED_PROPERTIES));
    let mut producer = crate::broker::producer(&settings, &unique_name("id"));
    let handle = producer.topic(&topic);
    producer.begin().expect("begin");
    producer.send(&handle, 0, None, b"carried", &[]).expect("queued");
    let end = producer.commit(REQUEST_TIMEOUT);
    assert!(end.clean, "{end:?}");
    assert_eq!(values(kafka, &topic), ["carried"]);
    let settings = source(&bootstrap, &all(KafkaSource::ALLOWED_PROPERTIES));
    let mut consumer = SourceConsumer::open(&settings, SourceLimits::default()).expect("consumer");
    let slots =
        consumer.assign(&[crate::source::from(&topic, 0, 0)], REQUEST_TIMEOUT).expect("slots");
    assert_eq!(crate::source::read_to_ends(&mut consumer, slots).0.len(), 1);
}

#[test]
fn invalid_value_error_names_property() {
    let wrong = |name: &str| BTreeMap::from([(name.to_owned(), "soon".to_owned())]);
    let bootstrap = "127.0.0.1:1";
    for name in ["linger.ms", "socket.keepalive.enable", "broker.address.family"] {
        let fault = create_target_clients(&target(bootstrap, wrong(name))).expect_err(name);
        assert_eq!(fault.kind, FaultKind::Configuration, "{fault:?}");
        assert!(fault.object.starts_with("target.properties"), "{fault:?}");
        assert!(fault.message.contains(name), "{fault:?}");
    }
    let settings = source(bootstrap, &wrong("fetch.max.bytes"));
    let fault =
        SourceConsumer::open(&settings, SourceLimits::default()).map(drop).expect_err("soon");
    assert_eq!(fault.kind, FaultKind::Configuration, "{fault:?}");
    assert!(fault.object.starts_with("source.properties"), "{fault:?}");
    assert!(fault.message.contains("fetch.max.bytes"), "{fault:?}");
}
