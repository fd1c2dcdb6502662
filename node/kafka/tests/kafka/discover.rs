//! Tests broker probing, permission checks and topic discovery for a connection.

use std::time::Duration;

use tidewire_kafka::discover;
use tidewire_shared::FaultKind;
use tidewire_shared::documents::connection::{KafkaEndpoint, Verdict};
use tidewire_shared::documents::spec::KafkaSecurity;

use crate::broker::{broker, fresh_topic, other_cluster};

fn endpoint(brokers: &[&str]) -> KafkaEndpoint {
    KafkaEndpoint {
        brokers: brokers.iter().map(|broker| (*broker).to_owned()).collect(),
        security: KafkaSecurity::default(),
        properties: [].into(),
    }
}

#[test]
fn probes_each_broker_and_lists_topics_with_permissions() {
    let kafka = broker();
    let topic = fresh_topic(kafka, 3);
    let bootstrap = kafka.bootstrap();
    let endpoint = endpoint(&["127.0.0.1:1", &bootstrap]);
    let tested = discover::try_brokers(&endpoint);
    let verdicts: Vec<_> = tested.iter().map(|broker| broker.verdict).collect();
    assert_eq!(verdicts, [Verdict::Failed, Verdict::Usable], "{tested:?}");
    let fault = tested.first().and_then(|broker| broker.fault.clone()).expect("a fault");
    assert_eq!(fault.kind, FaultKind::TargetUnreachable, "{fault:?}");
    let other = other_cluster();
    let mixed = discover::try_brokers(&self::endpoint(&[&bootstrap, &other.bootstrap()]));
    let verdicts: Vec<_> = mixed.iter().map(|broker| broker.verdict).collect();
    assert_eq!(verdicts, [Verdict::Usable, Verdict::Failed], "{mixed:?}");
    let permissions = discover::permissions(&endpoint).expect("permissions");
    assert!(permissions.iter().all(|permission| permission.granted), "{permissions:?}");

    let found = discover::discover(&endpoint, Duration::from_secs(10)).expect("discovered");
    let row = found.topics.iter().find(|row| row.name == topic).expect("our topic");
    assert_eq!((row.partitions, row.replicas, row.internal), (3, 1, false));
    let permissions = row.rights.clone().expect("authorized operations");
    assert!(permissions.contains(&"Write".to_owned()), "{permissions:?}");
    assert!(!found.truncated);
}
