//! Tests the batch path's producer with more than five requests in flight, release by release.

use tidewire_testbed::proxy::KafkaProxy;
use tidewire_testbed::servers::kafka::{Kafka, KafkaOptions, V2_5, V2_8, V3_9, V4_1};

use crate::batch_path::{PRODUCE, commit};
use crate::broker::{batch_producer, settings, unique_name, values};

const API_VERSIONS: i16 = 18;

fn start(release: Option<&'static str>) -> (KafkaProxy, Kafka) {
    // Transactions v1 make the producer name topics, which the proxy rewrites.
    let format = vec!["--feature=transaction.version=1".to_owned()];
    KafkaProxy::start_kafka(KafkaOptions { release, format, ..KafkaOptions::default() })
        .expect("a broker")
}

/// Commits two transactions whose first batch is refused, and checks the records. The first refusal
/// meets a partition without producer state. Returns how many batches were in flight at the second.
fn window_at_refusal(proxy: &KafkaProxy, kafka: &Kafka) -> u64 {
    let topic = format!("{}.refused", unique_name("topic"));
    kafka.create_topic(&topic, 1, &[]).expect("topic");
    let mut producer = batch_producer(&settings(kafka), &unique_name("id"));
    let unknown = topic.to_uppercase();
    let expected: Vec<_> = (0..80).map(|it| it.to_string()).collect();
    proxy.rewrite_responses(PRODUCE, unknown.as_bytes(), topic.as_bytes());
    let mut resent = 0;
    for half in expected.chunks(40) {
        let before = proxy.requests(PRODUCE);
        proxy.rewrite_next_request(PRODUCE, topic.as_bytes(), unknown.as_bytes());
        assert_eq!(commit(&mut producer, &topic, half), Ok(()));
        resent = proxy.requests(PRODUCE) - before - 40;
        assert!(resent > 0, "no batch was refused");
    }
    assert_eq!(values(kafka, &topic), expected);
    resent
}

#[test]
fn refused_batch_is_resent_before_the_later_ones() {
    let (proxy, kafka) = start(None);
    let window = window_at_refusal(&proxy, &kafka);
    assert!(window > 5, "{window} batches were sent again");

    // Hide versions 1 to 2 of AlterReplicaLogDirs, which other implementations lack.
    proxy.rewrite_responses(API_VERSIONS, &[0, 34, 0, 1, 0, 2], &[99, 34, 0, 1, 0, 2]);
    let window = window_at_refusal(&proxy, &kafka);
    assert!(window <= 5, "{window} batches were sent again");
}

#[test]
#[ignore = "long"]
fn earlier_releases_get_the_deep_window_and_keep_the_order() {
    for release in
        [V2_5, V2_8, "3.0.2", "3.3.2", "3.5.2", "3.7.2", V3_9, "4.0.2", V4_1, "4.2.2", "4.3.2"]
    {
        let (proxy, kafka) = start(Some(release));
        let window = window_at_refusal(&proxy, &kafka);
        eprintln!("Kafka {release}: {window} batches were sent again");
        assert!(window > 5, "Kafka {release}");
    }
}
