//! Consumer groups that return to the source, through a task in the opposite direction.

use std::collections::BTreeMap;

use tidewire_cluster_tests::prelude::*;

use super::{blocking_findings, consume, fill};
use crate::broker_admin::BrokerAdmin as _;

/// Starts a copy that prefixes topics with `a.`, and one in the other direction, called `back`.
fn copy_both_ways(task: &CopyTask) {
    let lines = |own, other| {
        format!(
            "shards: 1
             syncGroups.match: [app]
             topics: [{{all: true, exclude: ['{other}.*'], rename: '{own}.{{topic}}'}}]"
        )
    };
    task.start(&lines("a", "b"));
    let back = Document::copy("back", &task.target.bootstrap(), &task.source.bootstrap());
    task.cluster.apply(back.with(&lines("b", "a")), "--override topics_match --start --wait");
    task.catch_up();
}

#[track_caller]
fn wait_for_offset(kafka: &Broker, topic: &str, offset: u64) {
    until(&format!("the group is at offset {offset} of {topic}"), || {
        kafka.group_offsets("app", topic).unwrap() == BTreeMap::from([(0, offset)])
    });
}

#[track_caller]
fn wait_until_next(kafka: &Broker, topic: &str, value: &str) {
    let record = kafka.records(topic).into_iter().find(|it| it.text() == value);
    wait_for_offset(kafka, topic, record.unwrap().offset);
}

/// Resets the group on the target to an offset behind its source offset, and afterwards restores
/// it.
fn check_reset_is_not_undone(task: &CopyTask) {
    let reset = |offset| task.target.commit("app", "a.orders", offset, "");
    let before = task.target.group_offsets("app", "a.orders").unwrap()[&0];
    reset(5);
    (&task.cluster, "back").wait_for_log(&["consumer group app is further ahead in topic orders"]);
    let (findings, report) = blocking_findings(task, "--dry-run");
    assert_eq!(
        (findings, &report["groups"][0]["offsets"][0]["targetOffset"]),
        (json!({"moved:app": null}), &json!(5))
    );
    reset(before.cast_signed());
}

#[test(guarantee = "A group can fail back without reading records again")]
fn group_returns_to_the_source_without_reading_records_again() {
    let task = CopyTask::new(1);
    let (a, b) = (&task.source, &task.target);
    a.create_topic("orders", 1, &[]).unwrap();
    // Aborted records give the two clusters different offsets.
    let mut writer = Writer::start(a, "none", Some("aborting")).unwrap();
    writer.begin().unwrap();
    writer.send("orders", &vec![ProducerRecord::value("aborted"); 7]).unwrap();
    writer.abort().unwrap();
    let written = a.write("orders", "order", 0..100);
    copy_both_ways(&task);

    let mut read = consume(a, "app", "orders", 10);
    wait_until_next(b, "a.orders", "order 10");
    read.extend(consume(b, "app", "a.orders", 50));
    wait_until_next(a, "orders", "order 60");
    // Once it has returned, the group is synchronized forward again.
    read.extend(consume(a, "app", "orders", 20));
    wait_until_next(b, "a.orders", "order 80");
    check_reset_is_not_undone(&task);

    // After a cutover, the group also reads what producers write to the target.
    task.run("cutover");
    b.write("a.orders", "moved", 0..3);
    read.extend(consume(b, "app", "a.orders", 22));
    wait_for_offset(a, "orders", a.stable_offsets("orders").unwrap());
    assert_eq!(read[..100], written);
}

#[test]
fn group_returns_from_restamped_records() {
    let task = CopyTask::new(1);
    let (a, b) = (&task.source, &task.target);
    fill(a, "orders", 1, 10);
    b.create_topic("a.orders", 1, &[("message.timestamp.type", "LogAppendTime")]).unwrap();
    copy_both_ways(&task);

    consume(b, "app", "a.orders", 4);
    wait_for_offset(a, "orders", 4);
    consume(b, "app", "a.orders", 6);
    wait_for_offset(a, "orders", 10);
}

#[test]
fn offset_in_a_recreated_target_topic_is_not_translated_back() {
    let task = CopyTask::new(1);
    let (a, b) = (&task.source, &task.target);
    fill(a, "orders", 1, 10);
    a.commit("app", "orders", 2, "");
    copy_both_ways(&task);
    wait_until_next(b, "a.orders", "orders 2");
    task.pause();

    // The offset map covers offset 7, but describes the old topic.
    b.delete_topic("a.orders").unwrap();
    fill(b, "a.orders", 1, 20);
    b.commit("app", "a.orders", 7, "");
    (&task.cluster, "back").wait_for_log(&["target topic a.orders", "deleted and recreated"]);
    assert_eq!(a.group_offsets("app", "orders").unwrap(), BTreeMap::from([(0, 2)]));
}

#[test]
fn work_order_that_panics_is_reported_in_the_log_of_the_task() {
    let task = CopyTask::new(1);
    fill(&task.source, "orders", 1, 5);
    copy_both_ways(&task);

    // The point affects one order, which may be of another kind.
    until("the failure is logged", || {
        task.cluster.points.arm("panic-work-order")?;
        let log = (&task.cluster, "back").run("logs") + &task.run("logs");
        anyhow::Ok(log.contains("cannot translate group offsets back") && log.contains("panicked"))
    });
}
