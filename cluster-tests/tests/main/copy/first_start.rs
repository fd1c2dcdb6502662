//! The first start of a copy task. The start offsets must be chosen only once, and existing target
//! data deleted only once, even if nodes fail.

use std::collections::BTreeSet;
use std::ops::Range;

use jiff::{SignedDuration, Timestamp};
use tidewire_cluster_tests::prelude::*;

use super::{FREEZE, fill};

#[test]
fn honors_start_and_existing_data_options() {
    let task = CopyTask::new(1);
    task.source.create_topic("orders", 1, &[]).unwrap();
    let hour_ago = Timestamp::now() - SignedDuration::from_hours(1);
    let time_of = |number| hour_ago + SignedDuration::from_secs(number);
    let write = |numbers: Range<i64>| {
        let record = |number| ProducerRecord {
            timestamp: Some(time_of(number).as_millisecond()),
            ..ProducerRecord::value(format!("{number}"))
        };
        task.source.send("orders", &Vec::from_iter(numbers.map(record)));
    };
    write(0..10);
    for topic in ["rewritten", "appended", "stopped"] {
        fill(&task.target, topic, 1, 1);
    }
    let document = |name: &str, lines: &str| {
        let topics = format!("topics: [{{match: [orders], rename: {name}}}]");
        task.document(&format!("name: {name}\nshards: 1\n{topics}\n{lines}"))
    };
    // Each task's name, its options, and the first number that it copies.
    let copies = [
        ("latest", "start: latest", 10),
        ("stamped", &format!("start.timestamp: '{}'", time_of(5)), 5),
        ("placed", "start.offsets: {orders: {0: 7}}", 7),
        ("rewritten", "existingData: rewrite", 0),
        ("appended", "existingData: append\ndelivery: at_least_once", 0),
    ];
    let assert_copied_until = |end: i64| {
        for (name, _, first) in copies {
            (&task.cluster, name).catch_up();
            let existing = (name == "appended").then(|| "appended 0".to_owned());
            let expected = existing.into_iter().chain((first..end).map(|it| it.to_string()));
            assert_eq!(task.target.values(name), Vec::from_iter(expected), "{name}");
        }
    };
    for (name, lines, _) in copies {
        task.cluster.apply(document(name, lines), "--start --wait");
    }
    write(10..12);
    assert_copied_until(12);

    // The options do not apply to a resume.
    for (name, ..) in copies {
        (&task.cluster, name).pause();
        (&task.cluster, name).run("resume");
    }
    write(12..13);
    assert_copied_until(13);

    let stopped = task.cluster.file(document("stopped", "existingData: stop"));
    let fragments = ["topic_data", "stopped holds"];
    task.cluster.exits(&format!("task apply -f {stopped} --start"), 5, &fragments);
}

/// The claim records the start offsets and the data to delete. Each owner is killed one step later
/// than its predecessor.
#[test(guarantee = "`start` and `existingData` take effect once, even if nodes crash")]
fn copy_initializes_once_despite_successive_owner_crashes() {
    let steps = ["before_claim", "after_claim", "before_end_txn", "after_end_txn"];
    // One extra node survives to run the task.
    let task = CopyTask::new(steps.len() + 1);
    fill(&task.source, "orders", 1, 5);
    fill(&task.target, "orders", 1, 5);
    steps.iter().for_each(|step| task.cluster.points.arm(step).unwrap());
    task.cluster.apply(task.document("shards: 1\nstart: latest\nexistingData: rewrite"), "--start");
    let mut written = Vec::new();
    for step in steps {
        let blocked = faults::wait_blocked_at(&task, step).unwrap();
        if step == "after_claim" {
            written = task.source.write("orders", "first", 0..20);
        }
        task.cluster.kill(&blocked.name).unwrap();
    }
    written.extend(task.source.write("orders", "then", 0..20));
    task.catch_up();
    assert_eq!(task.target.values("orders"), written);
}

#[test(guarantee = "An at-least-once copy loses nothing when its owner is killed")]
fn at_least_once_keeps_start_offsets_when_first_owner_dies() {
    let mut task = CopyTask::new(2);
    fill(&task.source, "orders", 1, 5);
    task.start("shards: 1\ndelivery: at_least_once\nstart: latest\nexistingData: append");
    task.cluster.points.arm("before_flush").unwrap();
    let mut written = task.source.write("orders", "first", 0..20);
    let blocked = faults::wait_blocked_at(&task, "before_flush").unwrap();
    faults::kill_node(&mut task, &blocked).unwrap();
    written.extend(task.source.write("orders", "then", 0..20));
    task.catch_up();
    assert_eq!(BTreeSet::from_iter(task.target.values("orders")), BTreeSet::from_iter(written));
}

#[test]
fn at_least_once_stale_first_owner_deletes_no_copied_records() {
    let task = super::for_freezes(2);
    task.target.create_topic("orders", 1, &[]).unwrap();
    task.target.write("orders", "of the past", 0..5);
    let written = fill(&task.source, "orders", 1, 20);
    task.cluster.points.arm("before_claim").unwrap();
    let lines = "shards: 1\ndelivery: at_least_once\nexistingData: rewrite";
    task.cluster.apply(task.document(lines), "--start");
    let blocked = faults::wait_blocked_at(&task, "before_claim").unwrap();
    let before_waking = || {
        task.catch_up();
        task.cluster.points.release("before_claim")
    };
    faults::freeze(&task, &blocked, FREEZE, before_waking).unwrap();
    assert_eq!(task.target.values("orders"), written);
}
