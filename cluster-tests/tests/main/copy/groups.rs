//! Consumer group offset synchronization, which lets consumers migrate to the target cluster.

use std::collections::BTreeMap;
use std::ops::Range;

use tidewire_cluster_tests::prelude::*;
use tidewire_kafka::topics::GroupOffset;
use tidewire_testbed::wait::TIMEOUT;

use super::record_in;
use crate::broker_admin::BrokerAdmin as _;

const TOPICS: &str = "shards: 2\ntopics: [{all: true, rename: 'dr.{topic}'}]";
const SYNC: &str = "syncGroups: {match: ['app-*'], exclude: [app-out]}";

/// Writes transactions to both partitions, aborting every third. Returns the number of committed
/// records.
fn write(writer: &mut Writer, rounds: Range<usize>) -> usize {
    let mut committed = 0;
    for round in rounds {
        writer.begin().unwrap();
        writer.send("orders", &[0, 1].map(|it| record_in(it, format!("{round}")))).unwrap();
        if round % 3 == 0 {
            writer.abort().unwrap();
        } else {
            writer.commit().unwrap();
            committed += 2;
        }
    }
    committed
}

fn identity(record: &Record) -> (u32, String) {
    (record.partition, record.text())
}

fn identities(records: &[Record]) -> Vec<(u32, String)> {
    let mut identities: Vec<_> = records.iter().map(identity).collect();
    identities.sort();
    identities
}

fn target_offsets(task: &CopyTask, group: &str) -> BTreeMap<u32, u64> {
    task.target.group_offsets(group, "dr.orders").unwrap()
}

/// Waits until the group is at the first record of each target partition that is not in `read`.
#[track_caller]
fn wait_translated(task: &CopyTask, group: &str, read: &[Record]) {
    task.prove_renamed(&["orders"], |topic| format!("dr.{topic}"));
    let (read, mut next) = (identities(read), task.target.end_offsets("dr.orders").unwrap().stable);
    let unread = task.target.records("dr.orders").into_iter().rev();
    let unread = unread.filter(|copy| !read.contains(&identity(copy)));
    next.extend(unread.map(|copy| (copy.partition, copy.offset)));
    until(&format!("{group} is at {next:?}"), || target_offsets(task, group) == next);
}

#[test(
    main_path,
    guarantee = "A consumer group continues on the target at its first unread record"
)]
fn consumer_group_resumes_on_target_at_translated_offsets() {
    let task = &CopyTask::new(2);
    task.source.create_topic("orders", 2, &[]).unwrap();
    let mut writer = Writer::start(&task.source, "lz4", Some("writer")).unwrap();
    let mut written = write(&mut writer, 0..20);
    let read = |group: &str, is_new: bool, count: usize| {
        Reader::as_group(&task.source, (group, is_new), "orders", count).unwrap()
    };
    let (mut half, all) = (read("app-half", true, 11), read("app-all", true, written));
    task.source.commit("app-out", "orders", 3, "");
    task.source.commit("other", "orders", 3, "");
    // Group synchronization can be enabled on a running task.
    task.start(TOPICS);
    task.update(&format!("{SYNC}\n{TOPICS}"));
    wait_translated(task, "app-all", &all);
    wait_translated(task, "app-half", &half);
    for group in ["app-out", "other"] {
        assert_eq!(target_offsets(task, group), BTreeMap::new(), "{group}");
    }
    // The group consumes more from the source, and its target offsets advance.
    written += write(&mut writer, 20..30);
    half.extend(read("app-half", false, 4));
    wait_translated(task, "app-half", &half);

    // The group migrates to the target. Across both clusters, it reads each record once.
    let rest = written - half.len();
    half.extend(Reader::as_group(&task.target, ("app-half", false), "dr.orders", rest).unwrap());
    assert_eq!(identities(&half), identities(&task.source.records("orders")));

    // After the migration, commits on the source no longer change its target offsets.
    let migrated = target_offsets(task, "app-half");
    read("app-half", false, 2);
    task.wait_for_log(&["consumer group app-half is in use on the target"]);
    assert_eq!(target_offsets(task, "app-half"), migrated);

    // Records that other producers write to the target must not advance a caught-up group.
    wait_translated(task, "app-done", &read("app-done", true, written));
    let end = target_offsets(task, "app-done");
    task.target.send("dr.orders", &[0, 1].map(|it| record_in(it, "new")));
    read("app-late", true, 3);
    until("the next synchronization has run", || !target_offsets(task, "app-late").is_empty());
    assert_eq!(target_offsets(task, "app-done"), end);

    // Nor may a group skip them if it drains the source only afterwards.
    read("app-late", false, written - 3);
    let unread = until("the group has read all copied records", || {
        let (next, mut unread) =
            (target_offsets(task, "app-late"), task.target.records("dr.orders"));
        unread.retain(|it| Some(&it.offset) >= next.get(&it.partition));
        (unread.len() <= 2).then_some(unread)
    });
    assert_eq!(identities(&unread), [0, 1].map(|it| (it, "new".to_owned())));
}

#[test]
fn group_that_has_committed_on_the_target_and_goes_on_reading_the_source_is_a_problem() {
    let cluster = TestCluster::with_flag("failing_job=1s");
    let task = CopyTask::between(Broker::lease(), Broker::lease(), cluster);
    super::fill(&task.source, "orders", 1, 20);
    task.source.commit("app-tried", "orders", 3, "");
    task.start(&format!("{SYNC}\n{TOPICS}"));
    until("the group is synchronized", || !target_offsets(&task, "app-tried").is_empty());

    task.target.commit("app-tried", "dr.orders", 5, "");
    task.source.commit("app-tried", "orders", 15, "");
    let problem = task.wait_for_cause("group_sync");
    assert_mentions(&problem.to_string(), &["consumer group app-tried", "--delete-offsets"]);

    // The consumers have moved once they are past what they had read on the source.
    task.source.commit("app-tried", "orders", 20, "");
    task.target.commit("app-tried", "dr.orders", 20, "");
    task.wait_for(|status| status["problemCount"] == 0);
}

#[test]
fn drained_group_is_translated_across_many_aborted_records() {
    let task = CopyTask::new(1);
    task.source.create_topic("orders", 2, &[]).unwrap();
    let mut writer = Writer::start(&task.source, "lz4", Some("writer")).unwrap();
    let written = write(&mut writer, 0..3);
    writer.begin().unwrap();
    writer.send("orders", &vec![ProducerRecord::value("aborted"); 500]).unwrap();
    writer.abort().unwrap();
    let all = Reader::as_group(&task.source, ("app-all", true), "orders", written).unwrap();
    task.start(&format!("{SYNC}\n{TOPICS}"));
    wait_translated(&task, "app-all", &all);
}

/// More groups than a round checks on the target, each on all partitions of both shards.
#[test]
fn offsets_that_are_deleted_on_the_target_return_when_their_group_has_its_turn() {
    let task = CopyTask::new(1);
    task.source.create_topic("orders", 2, &[]).unwrap();
    task.source.send("orders", &[0, 0, 1, 1].map(|it| record_in(it, "value")));
    let (source, target) = (task.source.client(), task.target.client());
    let offsets = |topic: &str, offset| {
        let topic = topic.to_owned();
        let first = GroupOffset { topic, partition: 0, offset, metadata: String::new() };
        [GroupOffset { partition: 1, ..first.clone() }, first]
    };
    let groups = Vec::from_iter((10..80).map(|it| format!("app-{it}")));
    for group in &groups {
        until("it commits", || {
            source.alter_group_offsets(group, &offsets("orders", 0), TIMEOUT).is_ok()
        });
    }
    task.start(&format!("{SYNC}\n{TOPICS}"));
    let wait_for = |group: &str, offset: u64| {
        let expected = BTreeMap::from([(0, offset), (1, offset)]);
        until(&format!("{group} is at {offset}"), || target_offsets(&task, group) == expected);
    };
    groups.iter().for_each(|group| wait_for(group, 0));
    source.alter_group_offsets("app-79", &offsets("orders", 1), TIMEOUT).unwrap();
    wait_for("app-79", 1);
    for group in ["app-10", "app-50", "app-78"] {
        target.delete_group_offsets(group, &offsets("dr.orders", 0), TIMEOUT).unwrap();
    }
    groups[..69].iter().for_each(|group| wait_for(group, 0));
}
