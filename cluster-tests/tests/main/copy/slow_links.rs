//! Links that are too slow for the usual fetches and transactions.

use std::time::Instant;

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::proxy::KafkaProxy;

use super::assert_identical;
use super::bad_records::noise;
use crate::broker_admin::BrokerAdmin as _;

const PATHS: [&str; 2] = ["batch", "librdkafka"];

/// Creates a topic on the shared broker whose partitions each get one batch of about a megabyte.
fn fill_with_noise(topic: &str, partitions: u32) {
    kafka().create_topic(topic, partitions, &[]).unwrap();
    let values = Vec::from_iter((9_900..10_000).flat_map(|bytes| noise(bytes).value));
    for partition in 0..partitions {
        kafka().send_in_large_batches(topic, partition, &values);
    }
}

fn document(name: &str, source: &str, target: &str, path: &str) -> Document {
    Document::copy(name, source, target)
        .with(&format!("dataPath: {path}\ntopics: [{{match: [{name}]}}]"))
}

#[test]
fn response_may_take_longer_than_the_timeout_while_it_arrives() {
    let (cluster, target) = (TestCluster::start(1, 1), Broker::lease());
    let tasks = PATHS.map(|path| {
        let (name, proxy) =
            (format!("slow-source-{path}"), KafkaProxy::in_front_of(kafka()).unwrap());
        fill_with_noise(&name, 5);
        proxy.response_bandwidth().limit(Some(300_000));
        let document = document(&name, &proxy.bootstrap().unwrap(), &target.bootstrap(), path);
        (name, proxy, document.with("shards: 1\ntarget.compression: none"))
    });
    let started = Instant::now();
    for (_, _, document) in &tasks {
        cluster.apply(document.clone(), "--start");
    }
    for (name, _proxy, _) in &tasks {
        let task = (&cluster, name.as_str());
        task.catch_up();
        assert_identical(&kafka().records(name), &target.records(name), 500);
        let log = task.run("logs");
        assert!(!log.contains("trying again"), "{log}");
    }
    assert!(started.elapsed() > Duration::from_secs(16), "the link was not limited");
}

/// The proxy passes only requests that are smaller than a first transaction, which has at least one
/// read of 512 KiB.
#[test(guarantee = "A copy progresses across a slow link")]
fn transactions_shrink_until_they_commit() {
    // Only a transaction that is given up after more than 10 s counts as too large.
    let cluster = TestCluster::with_flag("commit_timeout=11s");
    let target = Broker::lease();
    let tasks = PATHS.map(|path| {
        let name = format!("slow-target-{path}");
        let proxy = KafkaProxy::in_front_of(&target).unwrap();
        fill_with_noise(&name, 1);
        proxy.hold_requests_over(Some(200_000));
        let document = document(&name, &kafka().bootstrap(), &proxy.bootstrap().unwrap(), path);
        cluster.apply(document.with("shards: 1"), "--start");
        (name, proxy)
    });

    for (name, proxy) in &tasks {
        let task = (&cluster, name.as_str());
        task.wait_for_log(&["trying again"]);
        task.wait_for(|status| status["shards"][0]["records"].as_u64() > Some(0));

        proxy.hold_requests_over(None);
        task.catch_up();
        assert_identical(&kafka().records(name), &target.records(name), 100);
    }
}
