//! Cutovers of single topics, without a source, and with at-least-once delivery.

use tidewire_cluster_tests::prelude::*;

use super::{consume, copy_two_topics, with_three_coordinators};

const LINES: &str = "shards: 2\nsyncGroups.match: [app]";

fn wait_for_translation(task: &CopyTask, topic: &str) {
    until("the group is translated", || {
        !task.target.group_offsets("app", topic).unwrap().is_empty()
    });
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
fn topic_is_copied_back_once_even_after_its_task_is_deleted() {
    let task = copy_two_topics(CopyTask::new(1), LINES);
    consume(&task.source, "app", "orders", 1);
    task.run("cutover");
    task.run("delete --yes");
    let written = task.target.write("orders", "orders", 5..7);
    consume(&task.target, "app", "orders", 2);
    let back = Document::copy("back", &task.target.bootstrap(), &task.source.bootstrap());
    task.cluster.apply(back.with(LINES).with("existingData: append"), "--start --wait");
    (&task.cluster, "back").run("cutover");
    assert_eq!(task.source.values("orders")[5..], written);
    assert_eq!(consume(&task.source, "app", "orders", 1), ["orders 3"]);
}

#[test]
fn forced_cutover_needs_no_source() {
    let task = copy_two_topics(CopyTask::new(1), LINES);
    consume(&task.source, "app", "clicks", 3);
    wait_for_translation(&task, "clicks");
    task.source.kill_broker(0);
    task.exits("cutover", 4, &["--force"]);
    let report = task.query("cutover --force");
    let clicks = json!({
        "topic": "clicks", "partition": 0, "targetTopic": "clicks", "copiedOffset": 5, "endOffset": null
    });
    assert_eq!((&report["result"], &report["partitions"][0]), (&json!("done"), &clicks));
    assert_mentions(&report["warnings"][0].to_string(), &["unreachable"]);
    assert_eq!(consume(&task.target, "app", "clicks", 1), ["clicks 3"]);
    assert_mentions(&task.run("history"), &["forced; clicks/0 at 5"]);
}

#[test]
#[ignore = "variant of groups_read_each_record_once_across_a_cutover_that_loses_a_node"]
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
