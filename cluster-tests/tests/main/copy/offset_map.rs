//! Group offsets that only the offset map can translate.

use tidewire_cluster_tests::prelude::*;
use tidewire_kafka::topics::GroupOffset;
use tidewire_testbed::cluster::binary;
use tidewire_testbed::previous_release;
use tidewire_testbed::wait::TIMEOUT;

use super::{blocking_findings, consume, fill, unread, wait_for_unread};
use crate::broker_admin::BrokerAdmin as _;

const SYNC: &str = "syncGroups.match: ['*']";

/// Writes records that have the same value and timestamp.
fn write_identical(kafka: &Broker, topic: &str, count: usize) {
    let record =
        ProducerRecord { timestamp: Some(1_790_000_000_000), ..ProducerRecord::value("same") };
    kafka.send(topic, &vec![record; count]);
}

#[test(
    guarantee = "Offsets are exact for identical, restamped and purged records, and keep their \
                 metadata"
)]
fn offsets_are_exact_whatever_the_records_and_follow_the_source() {
    let task = CopyTask::new(1);
    let CopyTask { source, target, .. } = &task;
    source.create_topic("identical", 1, &[("retention.ms", "-1")]).unwrap();
    write_identical(source, "identical", 30);
    for topic in ["restamped", "purged", "orders"] {
        fill(source, topic, 1, 100);
    }
    target.create_topic("restamped", 1, &[("message.timestamp.type", "LogAppendTime")]).unwrap();
    task.start("shards: 2");
    task.catch_up();
    write_identical(source, "identical", 70);
    task.catch_up();
    source.delete_records("purged", 0, 100).unwrap();
    let groups = [
        ("app", "identical", 60),
        ("app", "restamped", 60),
        ("app", "purged", 100),
        ("", "orders", 10),
    ];
    for (group, topic, offset) in
        groups.into_iter().chain([("back", "orders", 90), ("replay", "orders", 60)])
    {
        source.commit(group, topic, offset, "AgAAAZ+stream-time");
    }

    // The shards that translate are not those that copied.
    task.update(&format!("shards: 3\n{SYNC}"));
    for (group, topic, offset) in groups {
        wait_for_unread(target, group, topic, usize::try_from(100 - offset).unwrap());
    }
    let client = target.client();
    let committed = |group| client.group_offsets(group, TIMEOUT).unwrap();
    assert!(committed("app").iter().all(|it| it.metadata == "AgAAAZ+stream-time"));

    wait_for_unread(target, "back", "orders", 10);
    let before = committed("back")[0].offset;
    source.commit("back", "orders", 89, "");
    let after = until("the group steps back", || {
        Some(committed("back")[0].offset).filter(|it| *it != before)
    });
    assert_eq!(after, before - 1);

    wait_for_unread(target, "replay", "orders", 40);
    // The source offset of a group that has moved expires eventually.
    source.commit("moved", "orders", 99, "");
    wait_for_unread(target, "moved", "orders", 1);
    consume(target, "moved", "restamped", 1);
    for group in ["moved", "replay"] {
        let deleted = GroupOffset {
            topic: "orders".into(),
            partition: 0,
            offset: 0,
            metadata: String::new(),
        };
        source.client().delete_group_offsets(group, &[deleted], TIMEOUT).unwrap();
    }
    until("the translated offset is removed", || committed("replay").is_empty());
    assert_eq!(blocking_findings(&task, "--dry-run").0, json!({"orphaned:moved": null}));

    let report = task.query("cutover --accept orphaned:moved");
    let states: Value = items(&report["groups"])
        .map(|it| (it["name"].as_str().unwrap(), it["state"].clone()))
        .collect();
    assert_eq!(
        states,
        json!({"": "translated", "app": "translated", "back": "translated", "moved": "untranslatable"})
    );
    assert_eq!(consume(target, "app", "restamped", 1), ["restamped 60"]);
    assert_eq!(unread(target, "app", "identical").unwrap().len(), 40);
}

#[test]
fn group_is_exact_after_a_rehearsal_and_a_rewrite() {
    let task = CopyTask::new(1);
    fill(&task.source, "orders", 1, 100);
    task.source.commit("app", "orders", 60, "");
    task.start(&format!("shards: 1\n{SYNC}"));
    wait_for_unread(&task.target, "app", "orders", 40);
    assert_eq!(consume(&task.target, "app", "orders", 5)[0], "orders 60");
    task.pause();
    task.run("delete --yes");
    let records = task.target.records("__tidewire_positions");
    let last_map =
        records.iter().rfind(|it| it.key.as_ref().is_some_and(|key| key.starts_with(b"map/")));
    assert_eq!(last_map.unwrap().value, None, "the map is deleted with its task");

    task.start(&format!("shards: 1\nexistingData: rewrite\n{SYNC}"));
    assert_eq!(task.query("cutover")["groups"][0]["state"], "translated");
    assert_eq!(unread(&task.target, "app", "orders").unwrap()[..2], ["orders 60", "orders 61"]);
}

#[test]
fn forced_cutover_translates_a_group_that_was_ahead_of_the_copy_without_the_source() {
    let task = CopyTask::new(1);
    let CopyTask { source, target, .. } = &task;
    fill(source, "orders", 1, 50);
    task.start(&format!("shards: 1\n{SYNC}"));
    task.catch_up();
    task.cluster.points.arm("before_end_txn").unwrap();
    source.write("orders", "orders", 50..100);
    faults::wait_blocked_at(&task, "before_end_txn").unwrap();
    source.commit("app", "orders", 60, "");
    until("the group is at the end of the copy", || {
        !target.group_offsets("app", "orders").unwrap().is_empty()
    });
    source.kill_broker(0);
    task.cluster.points.release("before_end_txn").unwrap();
    task.run("cutover --force");
    assert_eq!(unread(target, "app", "orders").unwrap()[0], "orders 60");
}

#[test]
#[ignore = "needs the previous release"]
fn groups_translate_on_both_sides_of_an_upgrade() -> Result<()> {
    let options =
        ClusterOptions { binary: Some(previous_release::binary()?), ..ClusterOptions::of(1, 1) };
    let mut task = CopyTask::between(Broker::lease(), Broker::lease(), TestCluster::with(options)?);
    fill(&task.source, "orders", 1, 50);
    task.source.create_topic("identical", 1, &[("retention.ms", "-1")])?;
    write_identical(&task.source, "identical", 50);
    task.source.commit("early", "orders", 20, "state");
    task.start(&format!("shards: 2\n{SYNC}"));
    wait_for_unread(&task.target, "early", "orders", 30);
    task.catch_up();

    for member in ["node-1", "c1"] {
        task.cluster.replace_binary(member, &binary()?)?;
    }
    task.cluster.wait_for_members()?;
    let CopyTask { source, target, .. } = &task;
    source.write("orders", "orders", 50..100);
    for (group, offset) in [("early", 30), ("boundary", 50), ("late", 80)] {
        source.commit(group, "orders", offset, "state");
        wait_for_unread(target, group, "orders", usize::try_from(100 - offset).unwrap());
    }
    assert_eq!(target.client().group_offsets("early", TIMEOUT)?[0].metadata, "state");
    // Only the map that the old node wrote can place an offset among identical records.
    source.commit("ambiguous", "identical", 20, "");
    task.run("cutover");
    assert_eq!(unread(target, "ambiguous", "identical").unwrap().len(), 30);
    Ok(())
}
