//! Exactly-once delivery across node failures on older Kafka versions, starting with 2.5, the
//! oldest that supports it.

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::KafkaOptions;
use tidewire_testbed::servers::kafka::{V2_5, V2_8, V3_9, V4_1};

use super::fill;

fn broker(release: &'static str) -> Broker {
    Broker::start(KafkaOptions::of(release))
}

#[test]
fn open_transaction_of_killed_owner_is_aborted_on_kafka_2_5() {
    let mut task = CopyTask::between(Broker::lease(), broker(V2_5), TestCluster::start(1, 2));
    fill(&task.source, "orders", 1, 5);
    task.start("shards: 1");
    task.catch_up();
    task.cluster.points.arm("before_end_txn").unwrap();
    task.source.write("orders", "orders", 5..10);
    let blocked = faults::wait_blocked_at(&task, "before_end_txn").unwrap();
    until("the transaction has records", || {
        task.target.end_offsets("orders").map(|ends| ends.stable != ends.written)
    });
    faults::kill_node(&mut task, &blocked).unwrap();
    assert_eq!(task.prove(&["orders"]), 10);
}

#[test]
fn topic_is_created_without_a_setting_that_the_target_no_longer_has() {
    let task = CopyTask::between(broker(V2_5), Broker::lease(), TestCluster::start(1, 1));
    let configs = [("message.downconversion.enable", "false"), ("segment.ms", "7000000")];
    task.source.create_topic("orders", 1, &configs).unwrap();
    task.start("shards: 1");
    task.wait_for_log(&[
        "created target topic orders without message.downconversion.enable, because",
    ]);
    assert_eq!(task.target.config_overrides("orders").unwrap()["segment.ms"], "7000000");
}

/// Copies between two brokers of a release under load, while the owner is killed and both brokers
/// restart.
fn check_exactly_once_copy(release: &'static str) {
    let mut task = CopyTask::between(broker(release), broker(release), TestCluster::start(1, 2));
    let faults = |task: &mut CopyTask| {
        faults::kill_owner(task)?;
        task.wait_for_more_records()?;
        faults::restart_broker(&task.target, 0)?;
        faults::restart_broker(&task.source, 0)
    };
    task.prove_under_load("delivery: exactly_once", faults).unwrap();
}

#[test]
fn copies_exactly_once_on_kafka_2_5() {
    check_exactly_once_copy(V2_5);
}

#[test]
fn copies_exactly_once_on_kafka_2_8() {
    check_exactly_once_copy(V2_8);
}

#[test]
fn copies_exactly_once_on_kafka_3_9() {
    check_exactly_once_copy(V3_9);
}

#[test]
fn copies_exactly_once_on_kafka_4_1() {
    check_exactly_once_copy(V4_1);
}

#[test]
fn cdc_delivers_exactly_once_to_kafka_2_8() {
    let task = CdcTask::named("release-2-8").workload().kafka(&broker(V2_8));
    task.cluster(TestCluster::start(1, 2)).start().prove_under_load(faults::kill_owner).unwrap();
}
