//! Records that a cut-over topic has only on the source, and the fix that the task prints for them.

use std::path::Path;

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::cluster::binary;

use super::{consume, copy_two_topics, fill, unread};
use crate::broker_admin::BrokerAdmin as _;

const LINES: &str = "shards: 2\nsyncGroups.match: [app, idle]";

/// Runs the commands of a remedy in a shell, as they are printed. Takes the first choice of each
/// step.
#[track_caller]
fn run_as_printed(task: &CopyTask, problem: &Value) {
    let mut script = "set -ex; tidewire() { \"$0\" \"$@\"; }".to_owned();
    let mut is_alternative = false;
    for line in problem["remedy"].as_str().unwrap().lines() {
        match line.strip_prefix("     ") {
            Some(_) if is_alternative => {}
            Some(command) => script = format!("{script}\n{command}"),
            None => is_alternative = line.trim_start().starts_with("or "),
        }
    }
    let mut shell = task.cluster.command_with(Path::new("/bin/sh"));
    let output = shell.args(["-c", &script]).arg(binary().unwrap()).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{problem}\n{stderr}");
}

/// Cuts `orders` over with these flags, and moves its producer and the group `app` to the target.
/// The group `idle` has read everything, and has yet to start there. The source then gets 7
/// records. Returns the values that the target must have in the end.
fn cut_over_before_late_records(task: &CopyTask, flags: &str) -> Vec<String> {
    task.source.commit("app", "orders", 3, "");
    task.source.commit("idle", "orders", 5, "");
    task.run(&format!("cutover {flags}"));

    let mut expected = task.source.values("orders");
    expected.extend(task.target.write("orders", "moved", 0..3));
    assert_eq!(consume(&task.target, "app", "orders", 3), expected[3..6]);
    expected.extend(task.source.write("orders", "late", 0..7));
    expected
}

/// Follows the fix twice. Each time, it must end the problem, and leave each record once.
#[track_caller]
fn assert_fix_is_repeatable(task: &CopyTask, problem: &Value, expected: &[String]) {
    for _ in 0..2 {
        run_as_printed(task, problem);
        assert_eq!(task.target.values("orders"), expected);
        let status = task.wait_for(|status| status["problemCount"] == 0);
        assert_eq!(status["heldTopics"]["orders"], "cut_over", "{status}");
    }
    task.run("verify");
}

#[test(guarantee = "The printed fix copies the records that a cutover has missed, once, however \
                 often it runs")]
fn late_records_of_a_whole_copy_are_copied_once_by_the_printed_fix() {
    let task = copy_two_topics(CopyTask::new(1), LINES);
    let expected = cut_over_before_late_records(&task, "");
    task.exits("verify", 1, &[]);
    let problem = task.wait_for_cause("differs");

    assert_fix_is_repeatable(&task, &problem, &expected);
    assert_mentions(&problem.to_string(), &["7 records"]);
    assert_eq!(unread(&task.target, "app", "orders").unwrap(), expected[6..]);
    assert_eq!(unread(&task.target, "idle", "orders").unwrap(), expected[5..]);
    assert_mentions(&task.run("get"), &["progress: cut over\n"]);
    task.run("cutover");

    // A cutover that finds such records prints the same fix, and leaves the same problem.
    task.source.write("orders", "later", 0..2);
    task.exits("cutover", 4, &commands(&problem)[..3]);
    assert_mentions(&task.wait_for_cause("differs").to_string(), &["2 records"]);
}

#[test]
fn late_records_of_one_topic_are_copied_once_by_the_printed_fix() {
    let task = copy_two_topics(CopyTask::new(1), LINES);
    let expected = cut_over_before_late_records(&task, "--topic orders");
    task.wait_degraded("has a lag of 7");
    let status = task.wait_for(|status| status["verdicts"]["orders"]["result"] == "differs");
    assert_eq!(status["problemCount"], 1, "{status}");
    let problem = &status["problems"][0];
    task.exits("wait --for caught-up", 4, &commands(problem));
    task.exits("verify", 1, &[]);

    assert_fix_is_repeatable(&task, problem, &expected);
    task.source.write("clicks", "clicks", 5..7);
    assert_eq!(task.prove(&["clicks"]), 7);
    assert_eq!(task.query("cutover")["findings"], json!([]));
}

#[test(guarantee = "Records that a forced cutover leaves behind are a problem")]
fn forced_cutover_reports_the_records_that_it_leaves() {
    let task = copy_two_topics(CopyTask::new(1), LINES);
    task.run("verify");
    task.pause();
    task.source.write("orders", "orders", 5..45);
    task.run("cutover --force");

    let status = task.status();
    let verdicts = ["orders", "clicks"].map(|topic| &status["verdicts"][topic]["result"]);
    assert_eq!(verdicts, ["differs", "matched"], "{status}");
    let problem = &status["problems"][0];
    assert_mentions(&problem.to_string(), &["topic orders", "40 records"]);
    assert_mentions(&task.run("get"), &["progress: cut over, but 1 topic may differ"]);
    assert_mentions(&task.run("topics"), &["1 needing attention"]);
    assert_eq!(task.target.values("orders").len(), 5);

    assert_fix_is_repeatable(&task, problem, &task.source.values("orders"));
}

#[test]
fn resumed_task_whose_topics_are_all_cut_over_is_neither_healthy_nor_caught_up() {
    let task = copy_two_topics(CopyTask::new(1), LINES);
    task.run("cutover");
    task.wait("Paused");
    task.resume();
    let status = task.status();
    assert!(status["health"] == "degraded" && status["caughtUp"] == false, "{status}");
    assert_eq!(status["problemCount"], 1, "{status}");
    assert_mentions(&status["problems"].to_string(), &["all its topics are cut over"]);
    task.exits("wait --for caught-up", 4, &["all its topics are cut over"]);

    run_as_printed(&task, &status["problems"][0]);
    task.wait_for(|status| status["phase"] == "Paused" && status["problemCount"] == 0);

    // A new topic gives the task something to copy.
    task.resume();
    fill(&task.source, "new", 1, 2);
    assert_eq!(task.prove(&["new"]), 2);
    task.wait_for(|status| status["health"] == "healthy" && status["caughtUp"] == true);
}
