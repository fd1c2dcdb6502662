//! Consumer group offset synchronization, which lets consumers migrate to the target cluster.

use std::collections::BTreeMap;

use tidewire_cluster_tests::copy::{COPY, CopyFixture};
use tidewire_testbed::reader::{Reader, Record};
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::copy_options::{apply, until};

const TOPICS: &str = "topics: [{all: true, rename: \"dr.{topic}\"}]";
const SYNC: &str = "syncGroups: {match: [\"app-*\"], exclude: [app-out]}";

/// Writes transactions to both partitions, aborting every third. Returns the number of committed
/// records.
fn write(writer: &mut Writer, rounds: std::ops::Range<usize>) -> usize {
    let mut committed = 0;
    for round in rounds {
        writer.begin().unwrap();
        let record =
            |partition| ProducerRecord { partition, ..ProducerRecord::value(format!("{round}")) };
        writer.send("orders", &[record(0), record(1)]).unwrap();
        if round % 3 == 0 {
            writer.abort().unwrap();
        } else {
            writer.commit().unwrap();
            committed += 2;
        }
    }
    committed
}

fn values(records: &[Record]) -> Vec<(u32, Vec<u8>)> {
    let value = |record: &Record| (record.partition, record.value.clone().unwrap());
    let mut values: Vec<_> = records.iter().map(value).collect();
    values.sort();
    values
}

/// Returns, for each partition, the target offset of the first record that is not in `read`.
fn expected_target_offsets(fixture: &CopyFixture, read: &[Record]) -> BTreeMap<u32, u64> {
    fixture.prove(&["orders"], |topic| format!("dr.{topic}")).unwrap();
    let mut next = fixture.target.end_offsets("dr.orders").unwrap().stable;
    let read = values(read);
    for copy in Reader::all(&fixture.target, &["dr.orders"]).unwrap().iter().rev() {
        if !read.contains(&values(std::slice::from_ref(copy))[0]) {
            next.insert(copy.partition, copy.offset);
        }
    }
    next
}

#[test]
#[ignore = "long"]
fn consumer_group_resumes_on_target_at_translated_offsets() {
    let fixture = CopyFixture::start(1, 2).unwrap();
    fixture.source.create_topic("orders", 2, &[]).unwrap();
    let mut writer = Writer::start(&fixture.source, "lz4", Some("writer")).unwrap();
    let written = write(&mut writer, 0..20);
    let read = |group: &str, new: bool, count: usize| {
        Reader::as_group(&fixture.source, (group, new), "orders", count).unwrap()
    };
    let half = read("app-half", true, 11);
    let all = read("app-all", true, written);
    read("app-out", true, 3);
    read("other", true, 3);
    // Group synchronization can be enabled on a running task.
    fixture.copy(TOPICS).unwrap();
    apply(&fixture, "task", &fixture.document(&format!("{SYNC}\n{TOPICS}")));

    let target_offsets = |group: &str| fixture.target.group_offsets(group, "dr.orders").unwrap();
    let wait_synced = |group: &str, read: &[Record]| {
        let next = expected_target_offsets(&fixture, read);
        until("the group's offsets are synchronized", || target_offsets(group) == next);
    };
    wait_synced("app-all", &all);
    wait_synced("app-half", &half);
    for group in ["app-out", "other"] {
        assert_eq!(target_offsets(group), BTreeMap::new(), "{group}");
    }
    // The group consumes more from the source, and its target offsets advance.
    let more = write(&mut writer, 20..30);
    let after = read("app-half", false, 4);
    let read_from_source = [half, after].concat();
    wait_synced("app-half", &read_from_source);

    // The group migrates to the target. Across both clusters, it reads each record once.
    let rest = written + more - read_from_source.len();
    let moved = Reader::as_group(&fixture.target, ("app-half", false), "dr.orders", rest).unwrap();
    let once = values(&[read_from_source, moved].concat());
    let fresh = Reader::as_group(&fixture.source, ("other-new", true), "orders", written + more);
    assert_eq!(once, values(&fresh.unwrap()));

    // After the migration, commits on the source no longer change its target offsets.
    let migrated_offsets = target_offsets("app-half");
    read("app-half", false, 2);
    until("the log reports that the group is active on the target", || {
        let log = fixture.cluster.cli_ok(&["task", "logs", COPY]).unwrap();
        log.contains("consumer group app-half is in use on the target")
    });
    assert_eq!(target_offsets("app-half"), migrated_offsets);

    // Records that other producers write to the target must not advance a caught-up group.
    let done = read("app-done", true, written + more);
    wait_synced("app-done", &done);
    let end = target_offsets("app-done");
    let mut other = Writer::start(&fixture.target, "lz4", None).unwrap();
    let record =
        |partition| ProducerRecord { partition, ..ProducerRecord::value("new".to_owned()) };
    other.send("dr.orders", &[record(0), record(1)]).unwrap();
    read("app-late", true, 3);
    until("the next synchronization has run", || !target_offsets("app-late").is_empty());
    assert_eq!(target_offsets("app-done"), end);

    // Nor may a group skip them if it drains the source only afterwards.
    read("app-late", false, written + more - 3);
    let unread = || {
        let offsets = target_offsets("app-late");
        let records = Reader::all(&fixture.target, &["dr.orders"]).unwrap().into_iter();
        values(
            &records
                .filter(|it| offsets.get(&it.partition).is_none_or(|next| it.offset >= *next))
                .collect::<Vec<_>>(),
        )
    };
    until("the group has read all copied records", || unread().len() <= 2);
    assert_eq!(unread(), [(0, b"new".to_vec()), (1, b"new".to_vec())]);
}

#[test]
#[ignore = "long"]
fn drained_group_is_translated_across_many_aborted_records() {
    let fixture = CopyFixture::start(1, 1).unwrap();
    fixture.source.create_topic("orders", 2, &[]).unwrap();
    let mut writer = Writer::start(&fixture.source, "lz4", Some("writer")).unwrap();
    let written = write(&mut writer, 0..3);
    writer.begin().unwrap();
    writer.send("orders", &vec![ProducerRecord::value("aborted"); 500]).unwrap();
    writer.abort().unwrap();
    let all = Reader::as_group(&fixture.source, ("app-all", true), "orders", written).unwrap();
    fixture.copy(&format!("{SYNC}\n{TOPICS}")).unwrap();
    let next = expected_target_offsets(&fixture, &all);
    until("the group is at the end", || {
        fixture.target.group_offsets("app-all", "dr.orders").unwrap() == next
    });
}
