//! A synchronization that keeps failing is a problem of its task, until it succeeds.

use tidewire_cluster_tests::prelude::*;

use crate::broker_admin::BrokerAdmin as _;

/// Starts a copy of the topic `orders` to `NAME.orders`, on brokers that enforce ACLs.
fn start(name: &str, lines: &str) -> CopyTask {
    let cluster = TestCluster::with_flag("failing_job=1s");
    let task = CopyTask::between(Broker::lease(), acl_broker().clone(), cluster);
    task.source.create_topic("orders", 1, &[]).unwrap();
    task.source.write("orders", "order", 0..5);
    task.start(&format!("shards: 1\ntopics: [{{all: true, rename: '{name}.{{topic}}'}}]\n{lines}"));
    task.catch_up();
    task
}

fn problem_of(status: &Value, cause: &str) -> Option<String> {
    items(&status["problems"]).find(|problem| problem["cause"] == cause).map(Value::to_string)
}

#[test(guarantee = "A synchronization that keeps failing is a problem until it succeeds")]
fn group_that_cannot_be_synchronized_is_a_problem() {
    let task = start("stale-groups", "syncGroups: {match: ['stale-*']}");
    // The first ACL of a group locks out all other users.
    task.target.allow_group("User:ann", "READ", "stale-billing").unwrap();
    task.source.commit("stale-billing", "orders", 3, "");
    let status = task.wait_for(|status| problem_of(status, "group_sync").is_some());
    assert_mentions(
        &problem_of(&status, "group_sync").unwrap(),
        &["--operation Read --group stale-billing"],
    );

    task.target.allow_group("User:ANONYMOUS", "ALL", "stale-billing").unwrap();
    task.wait_for(|status| status["problemCount"] == 0);
    until("the offset is translated", || {
        !task.target.group_offsets("stale-billing", "stale-groups.orders").unwrap().is_empty()
    });
    task.wait_for_log(&["job group_sync works again"]);
}

#[test]
fn missing_rights_on_a_target_topic_include_those_of_group_synchronization() {
    let task = start("unread-groups", "syncGroups: {match: ['unread-*']}");
    let copy = "unread-groups.orders";
    task.target.allow_only(copy, &["Write", "Describe", "DescribeConfigs"]).unwrap();
    task.source.commit("unread-billing", "orders", 3, "");
    let status = task.wait_for(|status| problem_of(status, "group_sync").is_some());
    let problem = problem_of(&status, "group_sync").unwrap();
    assert_mentions(&problem, &["--operation Read --topic unread-groups.orders"]);

    task.target.allow_only(copy, &["Describe"]).unwrap();
    task.source.write("orders", "order", 5..6);
    task.wait_for_problem("lacks Write, Read, DescribeConfigs on this topic");
}

#[test]
fn setting_that_cannot_be_synchronized_is_a_problem() {
    let task = start("stale-settings", "");
    let copy = "stale-settings.orders";
    task.target.allow_only(copy, &["Read", "Write", "DescribeConfigs"]).unwrap();
    until("the ACLs apply", || {
        task.target.alter_topic_config(copy, &[("flush.ms", None)]).is_err()
    });
    task.source.alter_topic_config("orders", &[("cleanup.policy", Some("compact"))]).unwrap();
    let status = task.wait_for(|status| problem_of(status, "config_sync").is_some());
    assert_mentions(&problem_of(&status, "config_sync").unwrap(), &[copy]);

    task.target.allow_only(copy, &[]).unwrap();
    task.wait_for(|status| status["problemCount"] == 0);
    assert_eq!(task.target.config_overrides(copy).unwrap()["cleanup.policy"], "compact");
}
