//! Finds a blocked topic and a group that is active on the target, and follows the printed steps
//! to a cutover.

use std::thread;

use tidewire_browser::Browser;
use tidewire_cluster_tests::prelude::*;
use tidewire_kafka::topics::GroupOffset;
use tidewire_testbed::wait::TIMEOUT;

use super::{ODD_TEXT, inspect, open};
use crate::broker_admin::BrokerAdmin as _;

/// Waits until the first row of a list has `name` and is blocked, and is the only one that needs
/// attention.
fn wait_for_first(browser: &Browser, list: &str, name: &str) -> Result<()> {
    browser.until(&format!("{name} first and blocked"), || {
        let row = browser.text(&format!("{list} tbody tr"))?;
        let is_alone = browser.text("#needing-attention")? == "1";
        Ok(row.contains(name) && row.contains("Blocked") && is_alone)
    })
}

#[test]
#[ignore = "needs a browser"]
fn steps_for_a_blocked_topic_and_a_group_on_the_target_lead_to_a_cutover() -> Result<()> {
    let task = CopyTask::new(1);
    let CopyTask { source, target, cluster } = &task;
    for topic in ["clicks", "orders", "views"] {
        source.create_topic(topic, 1, &[])?;
        source.write(topic, topic, 0..5);
    }
    for group in [ODD_TEXT, "audit", "shipping"] {
        source.commit(group, "orders", 2, "");
    }
    task.start("shards: 1\nsyncGroups.match: ['*']");
    task.prove(&["clicks", "orders", "views"]);
    until("the group is translated", || {
        target.group_offsets("shipping", "orders").map(|offsets| !offsets.is_empty())
    });

    task.pause();
    target.delete_topic("views")?;
    task.resume();
    // The consumer stays in its group until a fourth record arrives.
    let broker = target.clone();
    let consumer =
        thread::spawn(move || Reader::as_group(&broker, ("shipping", false), "orders", 4));
    until("the consumer has joined", || {
        target.client().has_members("shipping", TIMEOUT) == Ok(true)
    });
    source.commit("shipping", "orders", 3, "");

    let browser = &Browser::start()?;
    open(browser, cluster, "/tasks/mirror")?;
    browser.click("Topics")?;
    wait_for_first(browser, "#topic-list", "views")?;
    inspect(browser, "task-topics")?;
    let rewind = "tidewire task rewind mirror --to views=earliest --yes";
    browser.wait_for("#topic-list", rewind)?;
    cluster.run(rewind.trim_start_matches("tidewire "));
    browser.wait_for("#needing-attention", "0")?;
    browser.click("orders")?;
    browser.wait_for("#partitions", "Partitions of orders")?;
    assert!(!browser.text("#partitions")?.contains("clicks"));
    inspect(browser, "task-topic")?;

    browser.click("Groups")?;
    wait_for_first(browser, "#group-list", "shipping")?;
    browser.wait_for("#active-on-target", "1")?;
    browser.wait_for("#group-list", "stop its consumers on the target")?;
    inspect(browser, "task-groups")?;
    source.write("orders", "orders", 5..6);
    assert_eq!(consumer.join().unwrap()?.len(), 4);

    browser.wait_for("#group-list", "--group shipping --delete-offsets --topic orders")?;
    let offsets =
        [GroupOffset { topic: "orders".into(), partition: 0, offset: 0, metadata: String::new() }];
    until("its offsets are deleted", || {
        target.client().delete_group_offsets("shipping", &offsets, TIMEOUT).is_ok()
    });
    browser.wait_for("#ready-to-move", "3")?;

    browser.click("Go to the cutover")?;
    browser.click("Check")?;
    browser.wait_for("main", "Nothing prevents the cutover")?;
    browser.fill("Task name", task.name())?;
    browser.click("Cut over")?;
    browser.wait_for("#cut-over-done", "These topics are cut over")?;
    assert!(!browser.text("#cut-over-done")?.contains("other topics"));
    until("`task groups` shows the cutover", || {
        task.run("groups").contains("needing attention; all topics are cut over")
    });
    browser.click("Tidewire")?;
    browser.wait_for("#tasks", "Cut over")?;
    browser.until("no health for the finished task", || {
        Ok(!browser.text("#tasks")?.contains("Health unknown"))
    })?;
    let next = Reader::as_group(target, ("shipping", false), "orders", 1)?;
    assert_eq!(next[0].text(), "orders 3");
    Ok(())
}

#[test]
#[ignore = "needs a browser"]
fn console_shows_what_a_forced_cutover_leaves_and_that_a_resumed_task_copies_nothing() -> Result<()>
{
    let task = CopyTask::new(1);
    task.source.create_topic("orders", 1, &[])?;
    task.source.write("orders", "orders", 0..5);
    task.start("shards: 1");
    task.catch_up();
    task.run("verify");
    task.pause();
    task.source.write("orders", "orders", 5..45);
    task.run("cutover --force");

    let browser = &Browser::start()?;
    open(browser, &task.cluster, "/tasks/mirror/topics")?;
    browser.wait_for("#topic-list .comparison", "40 records")?;
    assert!(!browser.text("#topic-list")?.contains("Matched"));
    let has_success = "return document.querySelector('main .good') !== null";
    assert_eq!(browser.run(has_success, &[])?, false);
    inspect(browser, "cutover-forced")?;

    task.follow_remedy(&task.wait_for_cause("differs"), &["resume", "cutover"]);
    browser.wait_for("#cut-over-all.good", "All topics are cut over")?;

    task.resume();
    open(browser, &task.cluster, "/tasks/mirror")?;
    browser.wait_for("#task .health", "Degraded")?;
    browser.wait_for("#problems", "copies nothing")?;
    assert!(!browser.text("main")?.contains("Caught up"));
    Ok(())
}
