//! `delivery: at_least_once`: no record is lost, and duplicates appear only as contiguous runs
//! replayed in their original order.

use std::collections::HashMap;
use std::thread;

use tidewire_cluster_tests::prelude::*;
use tidewire_cluster_tests::seed;
use tidewire_testbed::copy_load::CopyLoad;
use tidewire_testbed::oracle::{CopyProof, prove};
use tidewire_testbed::servers::old_kafka::{OldKafka, V0_10, V1_0};
use tidewire_testbed::workload::{Workload, WorkloadOptions};

use crate::cdc::support::{AT_LEAST_ONCE, deliver, json_values};

/// Size in bytes of a record's last field, the write time in milliseconds as an Avro long.
const WRITE_TIME_BYTES: usize = 6;

/// The index of each distinct record in a partition, and the index expected next.
#[derive(Default)]
struct Partition {
    indexes: HashMap<Vec<u8>, usize>,
    next: usize,
}

/// Returns the first occurrence of each record. Panics unless the duplicates form contiguous
/// replays.
///
/// Values contain a sequence number, so two that differ only in the trailing write time are the
/// same record.
fn deduplicate(mut records: Vec<Record>, write_time_bytes: usize) -> Vec<Record> {
    let mut partitions: HashMap<u32, Partition> = HashMap::new();
    records.retain(|record| {
        let partition = partitions.entry(record.partition).or_default();
        let mut value = record.value.clone().unwrap();
        value.truncate(value.len() - write_time_bytes);
        let distinct = partition.indexes.len();
        let index = *partition.indexes.entry(value).or_insert(distinct);
        let is_replaying = partition.next < distinct;
        assert!(
            !is_replaying || index == partition.next,
            "a replay is interrupted at offset {}",
            record.offset
        );
        partition.next = index + 1;
        index == distinct
    });
    records
}

/// Under load, runs `fault` and kills the owner. Then checks that the records from `read`, after
/// deduplication, match the source's changes in order.
fn prove_with_replays<B>(
    (name, lines): (&str, &str),
    broker: &mut B,
    fault: impl FnOnce(&mut B),
    read: impl FnOnce(&B) -> Vec<Record>,
) {
    let task = CdcTask::named(name).workload().cluster(TestCluster::start(1, 2));
    let mut task = task.with(AT_LEAST_ONCE).with(lines).start();
    let options = WorkloadOptions { seed: seed(), rows_per_second: 150, connections: 3 };
    let load = Workload::start(&task.address, &options).unwrap();
    let deliver_more = |task: &CdcTask| {
        let before = load.written().rows;
        until("the workload has written 100 more rows", || load.written().rows > before + 100);
        task.catch_up();
    };
    deliver_more(&task);
    fault(broker);
    deliver_more(&task);
    faults::kill_owner(&mut task).unwrap();
    deliver_more(&task);
    load.stop().unwrap();
    let (changes, keys) = task.expected_changes().unwrap();
    let records = deduplicate(read(broker), WRITE_TIME_BYTES);
    let proof = prove(&changes, &keys, Format::DtsAvro, 4, records.into_iter().map(Ok)).unwrap();
    assert!(proof.holds(), "{proof}");
}

#[test(main_path, guarantee = "`at_least_once` loses nothing, and repeats records in order")]
fn cdc_replays_contiguously_after_owner_is_killed() {
    let name = "at-least-once";
    prove_with_replays((name, ""), &mut kafka(), |_| (), |kafka| kafka.records(name));
}

/// Checks delivery to an old Kafka version across a broker crash and a node crash.
fn check_old_broker_delivery(name: &str, version: &str) {
    let mut old = OldKafka::start(version).unwrap();
    old.create_topic(name, 4).unwrap();
    // The default message size limit of these brokers is just under 1 MiB.
    let lines = format!("target.brokers: ['{}']\nlimits.recordBytes: 800KiB", old.bootstrap());
    let crash = |old: &mut OldKafka| {
        old.kill();
        old.restart().unwrap();
    };
    prove_with_replays((name, &lines), &mut old, crash, |old| old.records(&[name]).unwrap());
}

#[test]
fn cdc_to_kafka_0_10_loses_nothing() {
    check_old_broker_delivery("at-least-once-0-10", V0_10);
}

#[test]
fn cdc_to_kafka_1_0_loses_nothing() {
    check_old_broker_delivery("at-least-once-1-0", V1_0);
}

/// Copied records have no write time appended, so whole values are compared.
#[test]
fn copy_replays_contiguously_after_owners_are_killed() {
    let mut task = CopyTask::new(2);
    task.source.create_topic("orders", 4, &[]).unwrap();
    task.start(&format!("shards: 2\n{AT_LEAST_ONCE}"));
    let load = CopyLoad::start(&task.source, "orders", 4, 500).unwrap();
    for _ in 0..3 {
        task.wait_for_more_records().unwrap();
        // A kill during a replay would interrupt it.
        task.catch_up();
        faults::kill_owner(&mut task).unwrap();
    }
    let written = load.finish().unwrap();
    task.catch_up();
    let originals = task.source.records("orders");
    assert_eq!(originals.len() as u64, written);
    let mut proof = CopyProof::default();
    proof.compare("orders", &originals, &deduplicate(task.target.records("orders"), 0));
    assert!(proof.holds(), "{proof}");
}

/// The tasks' checkpoints share log entries, so a pause often follows another task's checkpoint.
#[test(guarantee = "Under `at_least_once`, a pause repeats nothing")]
fn pause_after_catching_up_repeats_nothing() {
    let pause_repeatedly = |number| {
        let mut task =
            CdcTask::named(&format!("leased-pause-{number}")).with(AT_LEAST_ONCE).start();
        for id in 1..=6 {
            task.insert(id..=id);
            task.catch_up();
            task.pause();
            task.resume();
        }
        assert_eq!(task.verify_inserts(), 6);
    };
    thread::scope(|scope| {
        for number in 1..=3 {
            scope.spawn(move || pause_repeatedly(number));
        }
    });
}

/// The hazard described in docs/concepts/delivery.md: records queued in a frozen node's librdkafka
/// can arrive after newer ones from the next owner. Nothing is lost, and the old owner produces no
/// further records.
#[test(main_path, guarantee = "Under `at_least_once`, a node writes nothing without its lease")]
fn owner_writes_nothing_until_its_expired_lease_is_renewed() {
    let task = CdcTask::named("expired-lease").cluster(TestCluster::start(1, 1));
    let mut task = task.with(AT_LEAST_ONCE).format(Format::CanalJson).start();
    let coordinator = task.cluster.leader().unwrap().name;
    task.cluster.kill(&coordinator).unwrap();
    thread::sleep(faults::LONGER_THAN_A_LEASE);

    task.insert(1..=1);
    until("the node stops writing", || {
        assert_eq!(task.stable_records().unwrap(), 0, "the node wrote without a lease");
        task.cluster.logged("have not renewed the lease").unwrap() > 0
    });
    assert_eq!(task.stable_records().unwrap(), 0);

    task.cluster_mut().restart(&coordinator).unwrap();
    until("the row arrives", || task.stable_records().map(|count| count > 0));
}

#[test(guarantee = "Under `at_least_once`, a frozen node sends only what it had already queued")]
fn frozen_owner_sends_only_already_queued_records() {
    let task = CdcTask::named("late-rows").cluster(TestCluster::for_freezes(1, 2));
    // Keep unflushed records in librdkafka's queue long enough to freeze the node.
    let task = task.with(AT_LEAST_ONCE).with("target.properties: {linger.ms: 10000}");
    let mut task = task.format(Format::CanalJson).start();
    let note = |value: &Value| value["data"][0]["note"].as_str().unwrap().to_owned();
    let notes = |task: &CdcTask| Vec::from_iter(json_values(task, &task.name).iter().map(note));
    task.sql("INSERT INTO t VALUES (1, 'first')");
    task.catch_up();

    // An idle task also flushes, every five seconds. Hold it just after such a flush, so that the
    // next one is the update's.
    task.cluster.points.arm("after_flush").unwrap();
    task.sql("CREATE TABLE unrelated ()");
    faults::wait_blocked_at(&task, "after_flush").unwrap();
    task.sql("UPDATE t SET note = 'queued'");
    task.cluster.points.arm("before_flush").unwrap();
    task.cluster.points.release("after_flush").unwrap();
    let owner = faults::wait_blocked_at(&task, "before_flush").unwrap();
    let frozen = Frozen::new(owner.pid).unwrap();

    task.sql("UPDATE t SET note = 'newer'");
    task.wait_settled(Some(&owner.name)).unwrap();
    let next = task.settled_owner().unwrap();
    assert_eq!(notes(&task), ["first", "queued", "newer"], "only the new owner has delivered");

    drop(frozen);
    until("the old owner has sent its queue", || task.stable_records().map(|count| count > 3));
    task.cluster.points.release("before_flush").unwrap();
    task.sql("UPDATE t SET note = 'last'");
    // Leave the old owner time to write more.
    thread::sleep(Duration::from_secs(2));
    assert_eq!(notes(&task), ["first", "queued", "newer", "queued", "last"]);
    assert_eq!(task.settled_owner().unwrap(), next, "the new owner must keep the shard");
}

/// A crash can move a slot back, but by an unpredictable distance, so the test puts back a copy.
#[test]
fn rewinds_within_wal_retained_by_slot() {
    let mut task = CdcTask::named("back").with(AT_LEAST_ONCE).start();
    let slot = task.slot.clone();
    deliver(&mut task, 1..=2);
    task.pause();
    let end = task.texts("SELECT pg_current_wal_flush_lsn()::text").concat();
    task.sql(&format!("SELECT pg_copy_logical_replication_slot('{slot}', 'back_copy', true)"));
    task.resume();
    deliver(&mut task, 3..=5);
    task.pause();
    task.sql(&format!(
        "SELECT pg_drop_replication_slot('{slot}');
         SELECT pg_copy_logical_replication_slot('back_copy', '{slot}', false)"
    ));
    task.exits("rewind --to 0/1 --yes", 4, &["an LSN from "]);
    task.run(&format!("rewind --to {end} --yes"));
    task.insert(101..=103);
    task.resume();
    assert_eq!(task.ids(), [1, 2, 3, 4, 5, 3, 4, 5, 101, 102, 103]);
    assert_mentions(&task.run("history"), &[&format!("→ {end}")]);
}
