//! Cutovers of single topics, without a source, and with at-least-once delivery.

use std::collections::BTreeMap;
use std::thread;

use tidewire_cluster_tests::prelude::*;

use super::{blocking_findings, consume, copy_two_topics, with_three_coordinators};
use crate::broker_admin::BrokerAdmin as _;

const LINES: &str = "shards: 2\nsyncGroups.match: [app]";

fn wait_for_translation(task: &CopyTask, topic: &str) {
    until("the group is translated", || {
        !task.target.group_offsets("app", topic).unwrap().is_empty()
    });
}

#[test(main_path, guarantee = "A cutover fails while a producer writes to the source")]
fn producer_without_transactions_blocks_although_its_records_are_copied() {
    let task = copy_two_topics(CopyTask::new(1), LINES);
    task.cluster.points.arm("cutover_watch").unwrap();
    thread::scope(|scope| {
        scope.spawn(|| task.exits("cutover --dry-run", 4, &["orders", "stop its producers"]));
        faults::wait_blocked_at(&task, "cutover_watch").unwrap();
        task.source.write("orders", "orders", 5..6);
        until("the record is copied", || task.target.records("orders").len() == 6);
        task.cluster.points.release("cutover_watch").unwrap();
    });

    assert_mentions(&task.run("cutover --dry-run"), &["Nothing prevents the cutover"]);
}

#[test]
fn interrupted_cutover_of_one_topic_resumes() {
    let mut task = copy_two_topics(with_three_coordinators(1), LINES);
    consume(&task.source, "app", "orders", 2);
    consume(&task.source, "app", "clicks", 3);
    consume(&task.source, "unlisted", "orders", 1);
    let cutover = "cutover --topic orders --accept not_synchronized:unlisted";
    task.cluster.points.arm("cutover_translate").unwrap();
    let arguments =
        ["task", "cutover", task.name(), "--topic", "orders", "--accept", "not_synchronized:*"];
    let mut client = task.cluster.command().args(arguments).spawn().unwrap();
    faults::wait_blocked_at(&task, "cutover_translate").unwrap();
    client.kill().unwrap();
    client.wait().unwrap();
    faults::kill_leader(&mut task).unwrap();
    task.cluster.points.release("cutover_translate").unwrap();
    assert_eq!(task.status()["heldTopics"], json!({"orders": "cutting_over"}));

    // A record that arrives while the topic is stopped is still copied.
    task.source.write("orders", "orders", 5..6);
    let report = task.query(cutover);
    assert_eq!(report["partitions"][0]["copiedOffset"], 6, "{report}");
    let states = Vec::from_iter(items(&report["groups"]).map(|it| &it["state"]));
    assert_eq!(states, ["translated", "not_synchronized"]);
    let unread = ["orders 2", "orders 3", "orders 4", "orders 5"];
    assert_eq!(consume(&task.target, "app", "orders", 4), unread);
    task.source.write("orders", "late", 0..1);
    task.exits("cutover --topic orders", 4, &[]);
    task.exits("verify --topic orders", 1, &[]);

    // The other topic continues, even if the first is deleted.
    task.source.delete_topic("orders").unwrap();
    task.source.write("clicks", "clicks", 5..7);
    assert_eq!(task.prove(&["clicks"]), 7);
    wait_for_translation(&task, "clicks");
    task.wait_healthy();
}

#[test]
fn recreated_target_topic_prevents_the_cutover_and_is_not_called_truncated() {
    let task = copy_two_topics(CopyTask::new(1), LINES);
    task.source.commit("app", "orders", 4, "");
    wait_for_translation(&task, "orders");
    task.pause();
    task.target.delete_topic("orders").unwrap();
    task.target.create_topic("orders", 1, &[]).unwrap();
    task.target.write("orders", "foreign", 0..2);

    // A paused task reports no block, so only the finding prevents the cutover.
    let (findings, report) = blocking_findings(&task, "--dry-run");
    assert!(findings.get("replaced:orders").is_some(), "{report}");
    for name in ["truncated:orders/0", "inexact:app"] {
        assert!(findings.get(name).is_none(), "{report}");
    }
    assert_mentions(&report.to_string(), &["target topic orders", "--to orders=earliest"]);

    task.resume();
    task.wait_for_problem("deleted and recreated");
    let (_, report) = blocking_findings(&task, "--dry-run --accept replaced:orders");
    assert!(!report.to_string().contains("truncated:"), "{report}");
}

/// Returns the keys of the records about cutovers and groups that compaction would keep, without
/// task IDs.
fn stored_keys(target: &Broker) -> Vec<String> {
    let records = target.records("__tidewire_positions").into_iter();
    let last = BTreeMap::from_iter(records.map(|it| (it.key.unwrap(), it.value.is_some())));
    let keys =
        last.into_iter().filter(|(_, is_live)| *is_live).filter_map(
            |(key, _)| match Vec::from_iter(str::from_utf8(&key).unwrap().split('/'))[..] {
                ["cutover", _, _, topic, _] => Some(format!("cutover of {topic}")),
                ["group", topic, _, group] => Some(format!("{group} in {topic}")),
                _ => None,
            },
        );
    keys.collect()
}

#[test]
fn topic_is_copied_back_once_even_after_its_task_is_deleted() {
    let task = copy_two_topics(CopyTask::new(1), "shards: 2\nsyncGroups.match: ['*']");
    consume(&task.source, "app", "orders", 1);
    task.source.commit("app", "clicks", 1, "");
    task.source.commit("moved", "orders", 1, "");
    task.run("cutover");
    assert_eq!(task.query("topics")["incomplete"], Value::Null);
    // A later task needs no record about a group that has committed since, or about a deleted
    // topic.
    task.target.commit("moved", "orders", 3, "");
    task.target.delete_topic("clicks").unwrap();
    assert_eq!(stored_keys(&task.target).len(), 5);
    task.run("delete --yes");
    until("the other records are removed", || {
        stored_keys(&task.target) == ["cutover of orders", "app in orders"]
    });
    task.source.delete_topic("clicks").unwrap();
    let written = task.target.write("orders", "orders", 5..7);
    consume(&task.target, "app", "orders", 2);
    let back = Document::copy("back", &task.target.bootstrap(), &task.source.bootstrap());
    task.cluster.apply(back.with(LINES).with("existingData: append"), "--start --wait");
    (&task.cluster, "back").run("cutover --accept moved:moved");
    assert_eq!(task.source.values("orders")[5..], written);
    assert_eq!(consume(&task.source, "app", "orders", 1), ["orders 3"]);
}

/// The lost site has the source, the leader and the owner of the first shard.
#[test(guarantee = "A forced cutover works after the loss of the source, a coordinator and a node")]
fn forced_cutover_survives_the_loss_of_the_sources_site() {
    let task = copy_two_topics(with_three_coordinators(2), LINES);
    consume(&task.source, "app", "clicks", 3);
    wait_for_translation(&task, "clicks");
    let leader = task.cluster.leader().unwrap().name;
    let owner = task.status()["shards"][0]["node"].as_str().unwrap().to_owned();
    task.source.kill_broker(0);
    for member in [&leader, &owner] {
        task.cluster.kill(member).unwrap();
    }
    task.cluster.wait_for_leader(Some(&leader)).unwrap();
    task.exits("cutover", 4, &["--force"]);
    let report = task.query("cutover --force");
    let clicks = json!({
        "topic": "clicks", "partition": 0, "targetTopic": "clicks", "copiedOffset": 5, "endOffset": null
    });
    assert_eq!((&report["result"], &report["partitions"][0]), (&json!("done"), &clicks));
    assert_mentions(&report["warnings"][0].to_string(), &["unreachable"]);
    assert_eq!(consume(&task.target, "app", "clicks", 1), ["clicks 3"]);
    assert_mentions(&task.run("history"), &["forced; clicks/0 at 5"]);
    assert_eq!(task.wait_for_cause("unknown")["names"], json!(["clicks", "orders"]));
}

#[test]
fn at_least_once_copy_is_cut_over() {
    let task = copy_two_topics(CopyTask::new(1), &format!("{LINES}\ndelivery: at_least_once"));
    consume(&task.source, "app", "orders", 3);
    task.source.write("orders", "orders", 5..7);
    let report = task.query("cutover");
    assert_eq!(report["groups"][0]["state"], "translated", "{report}");
    assert_eq!(report["partitions"][1]["copiedOffset"], 7, "{report}");
    let unread = ["orders 3", "orders 4", "orders 5", "orders 6"];
    assert_eq!(consume(&task.target, "app", "orders", 4), unread);
}
