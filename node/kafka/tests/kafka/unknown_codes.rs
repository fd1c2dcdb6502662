//! Broker error codes that librdkafka has no name for are reported by number.

use tidewire_kafka::TransactionalClient as _;
use tidewire_kafka::topics::{KafkaAdmin, NewTopic, NewTopicConfigs};
use tidewire_shared::FaultKind;

use crate::broker::{REQUEST_TIMEOUT, fresh_topic, producer, proxied_broker, settings};

const PRODUCE: i16 = 0;
const CREATE_TOPICS: i16 = 19;

#[test]
fn unknown_error_codes_are_reported_by_number() {
    let (proxy, kafka) = &*proxied_broker();
    let settings = settings(kafka);
    let topics = KafkaAdmin::new(&settings).unwrap();
    // A gap in librdkafka's enum, its end marker, and a value beyond it.
    for code in [103, 130, i16::MAX] {
        // Replaces the success code that follows the topic's name and `between`.
        let inject = |api_key, topic: &str, between: &[u8]| {
            let with = |code: i16| [topic.as_bytes(), between, &code.to_be_bytes()].concat();
            proxy.rewrite_responses(api_key, &with(0), &with(code));
        };
        let name = format!("code-{code}");
        inject(CREATE_TOPICS, &name, &[]);
        let plan = NewTopic {
            name,
            partitions: 1,
            replicas: Some(1),
            configs: NewTopicConfigs::default(),
        };
        let create = topics.create(&[plan], REQUEST_TIMEOUT).unwrap().remove(0).1.unwrap_err();

        let topic = fresh_topic(kafka, 1);
        // A compact array of one partition, with index 0.
        inject(PRODUCE, &topic, &[2, 0, 0, 0, 0]);
        let mut producer = producer(&settings, &topic);
        let handle = producer.topic(&topic);
        producer.begin().unwrap();
        producer.send(&handle, 0, None, b"value", &[]).unwrap();
        let produce = producer.commit(REQUEST_TIMEOUT).outcome.unwrap_err();

        for fault in [create, produce] {
            assert_eq!(fault.kind, FaultKind::TargetBusy, "{fault:?}");
            assert!(fault.message.contains(&code.to_string()), "{fault:?}");
        }
    }
}
