//! `task topics` and `task groups`.

use tidewire_cluster_tests::copy::ViewedTopic;
use tidewire_cluster_tests::prelude::*;

use super::{blocking_findings, fill};
use crate::broker_admin::BrokerAdmin as _;

const LINES: &str = "shards: 2\ntopics: [{all: true, rename: 'dr.{topic}'}]";

fn states_of(report: &Value) -> Value {
    let groups = items(&report["groups"]);
    groups.map(|group| (group["name"].as_str().unwrap(), group["state"].clone())).collect()
}

/// Waits until the groups have these states, and the ready ones the time of their translation.
fn wait_for_groups(task: &CopyTask, expected: &Value) -> Value {
    let report = task.cluster.poll("task groups mirror", |report| {
        let mut ready = items(&report["groups"]).filter(|group| group["state"] == "ready");
        states_of(report) == *expected && ready.all(|group| group["translatedAt"].is_string())
    });
    report.unwrap()
}

#[test(guarantee = "A copy lists its topics and groups, and calls a group ready only if it is")]
fn topics_and_groups_agree_with_the_brokers_and_the_cutover() -> Result<()> {
    let task = &CopyTask::new(1);
    let CopyTask { source, target, .. } = task;
    fill(source, "orders", 2, 10);
    fill(source, "lost", 1, 5);
    let commits = [
        ("app-ready", "orders", 6),
        ("app-behind", "orders", 1),
        ("app-lost", "lost", 2),
        ("stray", "orders", 6),
    ];
    for (group, topic, offset) in commits {
        source.commit(group, topic, offset, "");
    }
    let start = "start.offsets: {orders: {0: 3, 1: 0}, lost: {0: 0}}";
    task.start(&format!("{LINES}\n{start}\nsyncGroups.match: ['app-*']"));

    let orders = ViewedTopic { source, name: "orders", target, copy: "dr.orders" };
    task.cluster.poll("task topics mirror --topic orders", |report| {
        orders.check_topic(report).unwrap() && report["topics"][0]["offsetsPerSecond"] == 0
    })?;
    task.exits("topics --topic order", 3, &["did you mean orders?"]);

    // The two blocked groups are those that the cutover refuses.
    let states = json!({
        "app-behind": "blocked", "app-lost": "ready", "app-ready": "ready", "stray": "blocked"
    });
    let report = wait_for_groups(task, &states);
    let findings = json!({"missed:app-behind": 2, "not_synchronized:stray": null});
    assert_eq!(blocking_findings(task, "--dry-run").0, findings);
    assert_eq!(report["groups"][0]["name"], "app-behind", "{report}");
    let ready = orders.check_group(&report, "app-ready")?;
    assert!(ready["sourceLag"] == 4 && ready["targetLag"].is_u64(), "{ready}");
    assert_eq!(ready["activeOn"], "neither");
    assert_eq!(orders.check_group(&report, "stray")?["targetLag"], Value::Null);
    assert_mentions(&task.run("groups"), &["would miss 2 records", "add it to syncGroups"]);

    task.pause();
    let unknown = Value::from_iter(commits.map(|(group, ..)| (group, "unknown")));
    assert_eq!(states_of(&task.query("groups")), unknown);
    assert_eq!(task.query("topics")["incomplete"]["message"], "is not running");

    target.delete_topic("dr.lost")?;
    task.resume();
    let topics = task
        .cluster
        .poll("task topics mirror", |report| report["topics"][0]["state"] == "blocked")?;
    assert_eq!(topics["topics"][0]["topic"], "lost");
    let states = json!({
        "app-behind": "blocked", "app-lost": "blocked", "app-ready": "ready", "stray": "blocked"
    });
    wait_for_groups(task, &states);
    until("the table has the fix", || task.run("topics").contains("--to lost=earliest"));
    Ok(())
}
