//! `delivery: at_least_once`: no record is lost, and duplicates appear only as contiguous runs
//! replayed in their original order.

use std::collections::HashMap;
use std::thread;
use std::time::Duration;

use postgres::Client;
use serde_json::Value;
use tidewire_cluster_tests::copy::{COPY, CopyFixture};
use tidewire_cluster_tests::{TASK, faults, kafka, postgres};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::copy_load::CopyLoad;
use tidewire_testbed::fault_points::FaultPoints;
use tidewire_testbed::oracle::expected::keys;
use tidewire_testbed::oracle::{CopyProof, Format, OracleSlot, prove};
use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::reader::{Reader, Record};
use tidewire_testbed::servers::old_kafka::{OldKafka, V0_10, V1_0};
use tidewire_testbed::servers::postgres::StopMode;
use tidewire_testbed::servers::{Postgres, PostgresOptions};
use tidewire_testbed::task::TaskDocument;
use tidewire_testbed::workload::{self, TABLES, Workload, WorkloadOptions};

use crate::task_fixture::{self, TABLE, Task};

const TIMEOUT: Duration = Duration::from_secs(120);

/// Size in bytes of a record's last field, the write time in milliseconds as an Avro long.
const WRITE_TIME_BYTES: usize = 6;

/// Returns the first occurrence of each record and the number of duplicates. Panics unless the
/// duplicates form contiguous replays.
///
/// Values contain a sequence number, so two that differ only in the trailing write time are the
/// same record.
fn deduplicate(records: Vec<Record>, write_time_bytes: usize) -> (Vec<Record>, usize) {
    let mut partitions: HashMap<u32, Partition> = HashMap::new();
    let (mut first, mut repeats) = (Vec::new(), 0);
    for record in records {
        let partition = partitions.entry(record.partition).or_default();
        let mut value = record.value.clone().unwrap();
        value.truncate(value.len() - write_time_bytes);
        match partition.indexes.get(&value) {
            Some(index) => {
                let continues_replay = partition.next == Some(*index);
                let starts_replay =
                    partition.next.is_none_or(|next| next == partition.indexes.len());
                assert!(
                    continues_replay || starts_replay,
                    "duplicate outside a contiguous replay at offset {}",
                    record.offset
                );
                partition.next = Some(index + 1);
                repeats += 1;
            }
            None => {
                let replay_complete =
                    partition.next.is_none_or(|next| next == partition.indexes.len());
                assert!(replay_complete, "incomplete replay at offset {}", record.offset);
                let index = partition.indexes.len();
                partition.indexes.insert(value, index);
                partition.next = Some(index + 1);
                first.push(record);
            }
        }
    }
    (first, repeats)
}

/// The index of each distinct record in a partition, and the index expected next.
#[derive(Default)]
struct Partition {
    indexes: HashMap<Vec<u8>, usize>,
    next: Option<usize>,
}

/// A task under load, with an oracle slot on its source.
struct Run {
    name: &'static str,
    cluster: Cluster,
    client: Client,
    oracle_slot: OracleSlot,
    load: Workload,
}

impl Run {
    /// Starts a task whose database and topic are called `name`. Appends `lines` to its document.
    fn start(name: &'static str, bootstrap: &str, options: ClusterOptions, lines: &str) -> Self {
        let address = postgres().create_database(name).unwrap();
        let mut client = address.connect().unwrap();
        workload::create_tables(&mut client).unwrap();
        let oracle_slot =
            OracleSlot::create(&mut client, &format!("truth_{name}"), &TABLES).unwrap();
        let cluster = Cluster::start(options).unwrap();
        let objects: Vec<_> = TABLES.iter().map(|table| (*table, name)).collect();
        let document = TaskDocument {
            name: TASK,
            postgres: &address,
            bootstrap,
            objects: &objects,
            format: "dts_avro",
            partition: "by_primary_key",
        };
        let yaml = document.yaml().replace("delivery: exactly_once", "delivery: at_least_once");
        cluster.apply_and_start(&format!("{yaml}{lines}")).unwrap();
        let load = Workload::start(&address, &WorkloadOptions::default()).unwrap();
        thread::sleep(Duration::from_secs(3));
        cluster.wait(TASK, "Synchronizing", TIMEOUT).unwrap();
        Self { name, cluster, client, oracle_slot, load }
    }

    /// Kills the owning node and waits for failover.
    fn kill_owner(&self) {
        let owner = self.cluster.owner(TASK).unwrap();
        process::signal(owner.pid, Signal::KILL).unwrap();
        let taken_over = (0..600).any(|_| {
            thread::sleep(Duration::from_millis(100));
            self.cluster.owner(TASK).is_ok_and(|next| next.name != owner.name)
        });
        assert!(taken_over, "no node took over: {}", self.cluster.task(TASK).unwrap());
        self.cluster.wait(TASK, "Synchronizing", TIMEOUT).unwrap();
        thread::sleep(Duration::from_secs(3));
    }

    /// Stops the workload and waits until the task has caught up. Then checks that the records from
    /// `read`, after deduplication, match the source changes in order.
    fn prove(mut self, read: impl FnOnce() -> Vec<Record>) {
        let written = self.load.stop().unwrap();
        assert!(written.rows > 100, "the workload wrote too few rows: {written:?}");
        self.cluster.wait(TASK, "caught-up", TIMEOUT).unwrap();
        let changes = self.oracle_slot.take(&mut self.client).unwrap();
        let keys = keys(&mut self.client, &TABLES).unwrap();
        let (first, repeats) = deduplicate(read(), WRITE_TIME_BYTES);
        eprintln!("{}: {} records, {repeats} of them repeated", self.name, first.len());
        let proof = prove(&changes, &keys, Format::DtsAvro, 4, first.into_iter().map(Ok)).unwrap();
        assert!(proof.holds(), "{proof}");
        self.oracle_slot.drop(&mut self.client).unwrap();
    }
}

#[test]
fn cdc_replays_contiguously_after_owner_is_killed() {
    let name = "at_least_once";
    kafka().create_topic(name, 4, &[]).unwrap();
    let run = Run::start(name, &kafka().bootstrap(), ClusterOptions::default(), "");
    run.kill_owner();
    run.prove(|| Reader::all(kafka(), &[name]).unwrap());
}

/// The tasks' checkpoints share log entries, so a pause often follows another task's checkpoint.
#[test]
#[ignore = "long"]
fn pause_after_catching_up_repeats_nothing() {
    let pause_repeatedly = |name| {
        let mut task = Task::with(name, postgres(), TABLE, |yaml| {
            yaml.replace("delivery: exactly_once", "delivery: at_least_once")
        });
        for id in 1..=15 {
            task.insert(id..=id);
            task_fixture::cluster().wait(name, "caught-up", TIMEOUT).unwrap();
            task.pause();
            task.resume();
        }
        assert_eq!(task.verify_inserts(), 15);
    };
    thread::scope(|scope| {
        for name in ["leased-pause-1", "leased-pause-2", "leased-pause-3", "leased-pause-4"] {
            scope.spawn(move || pause_repeatedly(name));
        }
    });
}

/// Copied records have no write time appended, so whole values are compared.
#[test]
#[ignore = "long"]
fn copy_replays_contiguously_after_owners_are_killed() {
    let mut fixture = CopyFixture::start(1, 2).unwrap();
    fixture.source.create_topic("orders", 4, &[]).unwrap();
    fixture.copy("shards: 2\ndelivery: at_least_once").unwrap();
    let load = CopyLoad::start(&fixture.source, "orders", 4, 500).unwrap();
    for _ in 0..3 {
        thread::sleep(Duration::from_secs(3));
        faults::kill_owner(&mut fixture).unwrap();
    }
    let written = load.finish().unwrap();
    fixture.cluster.wait(COPY, "caught-up", TIMEOUT).unwrap();
    let originals = Reader::all(&fixture.source, &["orders"]).unwrap();
    assert_eq!(u64::try_from(originals.len()).unwrap(), written);
    let (first, repeats) = deduplicate(Reader::all(&fixture.target, &["orders"]).unwrap(), 0);
    eprintln!("{written} records, {repeats} of them repeated");
    let mut proof = CopyProof::default();
    proof.compare("orders", &originals, &first);
    assert!(proof.holds(), "{proof}");
}

/// Checks delivery to an old Kafka version across a broker crash and a node crash.
fn check_old_broker_delivery(name: &'static str, version: &str) {
    let mut old = OldKafka::start(version).unwrap();
    old.create_topic(name, 4).unwrap();
    let options = ClusterOptions { coordinators: 1, ..ClusterOptions::default() };
    // The default message size limit of these brokers is just under 1 MiB.
    let run = Run::start(name, &old.bootstrap(), options, "limits: {recordBytes: 800KiB}\n");
    old.kill();
    old.restart().unwrap();
    run.cluster.wait(TASK, "Synchronizing", TIMEOUT).unwrap();
    run.kill_owner();
    run.prove(|| old.records(&[name]).unwrap());
}

#[test]
#[ignore = "long"]
fn cdc_to_kafka_1_0_loses_nothing() {
    check_old_broker_delivery("at_least_once_1_0", V1_0);
}

#[test]
#[ignore = "long"]
fn cdc_to_kafka_0_10_loses_nothing() {
    check_old_broker_delivery("at_least_once_0_10", V0_10);
}

/// Returns the `note` column of each record, in topic order.
fn notes(topic: &str) -> Vec<String> {
    let value = |record: &Record| -> Value {
        serde_json::from_slice(record.value.as_deref().unwrap()).unwrap()
    };
    let records = Reader::all(kafka(), &[topic]).unwrap();
    records.iter().map(|it| value(it)["data"][0]["note"].as_str().unwrap().to_owned()).collect()
}

/// The hazard described in docs/concepts/delivery.md: records queued in a frozen node's librdkafka can
/// arrive after newer ones from the next owner. Nothing is lost, and the old owner produces no
/// further records.
#[test]
fn frozen_owner_sends_only_already_queued_records() {
    let name = "late_rows";
    let address = postgres().create_database(name).unwrap();
    let mut client = address.connect().unwrap();
    client.batch_execute("CREATE TABLE t (id int PRIMARY KEY, note text)").unwrap();
    kafka().create_topic(name, 1, &[]).unwrap();
    let points = FaultPoints::new().unwrap();
    let env = vec![points.variable()];
    let options = ClusterOptions { coordinators: 1, env, ..ClusterOptions::default() };
    let cluster = Cluster::start(options).unwrap();
    let document = TaskDocument {
        name: TASK,
        postgres: &address,
        bootstrap: &kafka().bootstrap(),
        objects: &[("public.t", name)],
        format: "canal_json",
        partition: "by_primary_key",
    };
    // Keep unflushed records in librdkafka's queue long enough to freeze the node.
    let yaml = document
        .yaml()
        .replace("delivery: exactly_once", "delivery: at_least_once")
        .replace("target:\n", "target:\n  properties: {linger.ms: 5000}\n");
    cluster.apply_and_start(&yaml).unwrap();
    client.batch_execute("INSERT INTO t VALUES (1, 'first')").unwrap();
    cluster.wait(TASK, "caught-up", TIMEOUT).unwrap();

    let owner = cluster.owner(TASK).unwrap();
    points.arm("before_flush").unwrap();
    client.batch_execute("UPDATE t SET note = 'queued'").unwrap();
    let blocked = points.wait_hit("before_flush", TIMEOUT).unwrap();
    process::signal(blocked, Signal::STOP).unwrap();
    assert_eq!(blocked, owner.pid);
    assert_eq!(notes(name), ["first"], "the update must still be queued on the frozen node");
    client.batch_execute("UPDATE t SET note = 'newer'").unwrap();
    let next = (0..600).find_map(|_| {
        thread::sleep(Duration::from_millis(100));
        cluster.owner(TASK).ok().filter(|next| next.name != owner.name)
    });
    let next = next.expect("another owner");
    cluster.wait(TASK, "caught-up", TIMEOUT).unwrap();
    assert_eq!(
        notes(name),
        ["first", "queued", "newer"],
        "the new owner must deliver both updates"
    );

    process::signal(owner.pid, Signal::CONT).unwrap();
    let late = (0..100).any(|_| {
        thread::sleep(Duration::from_millis(100));
        notes(name).len() == 4
    });
    assert!(late, "the queue of the frozen owner was never sent: {:?}", notes(name));
    points.release("before_flush").unwrap();
    client.batch_execute("UPDATE t SET note = 'last'").unwrap();
    cluster.wait(TASK, "caught-up", TIMEOUT).unwrap();
    thread::sleep(Duration::from_secs(2));
    assert_eq!(notes(name), ["first", "queued", "newer", "queued", "last"]);
    assert_eq!(cluster.owner(TASK).unwrap(), next, "the new owner must keep the shard");
}

/// Returns the slot's LSN if it is behind the paused task's position. Reads the LSN from the error
/// of a rejected rewind.
fn slot_behind(task: &mut Task) -> Option<String> {
    let early = ["task", "rewind", task.name, "--to", "0/1", "--yes"];
    let refused = task_fixture::cluster().cli(&early).unwrap();
    assert_eq!(refused.code, 4, "{}", refused.stderr);
    let range = refused.stderr.split("an LSN from ").nth(1).unwrap();
    let (from, _) = range.split_once(" to ").unwrap();
    let status = task_fixture::cluster().task(task.name).unwrap();
    let committed = status.pointer("/shards/0/position/committed").unwrap().as_str().unwrap();
    let behind = "SELECT $1::text::pg_lsn < $2::text::pg_lsn";
    let behind: bool = task.client.query_one(behind, &[&from, &committed]).unwrap().get(0);
    behind.then(|| from.to_owned())
}

#[test]
fn rewinds_within_wal_retained_by_slot() {
    let mut server = Postgres::start(PostgresOptions::default()).unwrap();
    let mut task = Task::with("back", &server, TABLE, |yaml| {
        yaml.replace("delivery: exactly_once", "delivery: at_least_once")
    });
    // Slots are saved only periodically, so a crash can move one back and allow a rewind.
    let from = (0..5).find_map(|round| {
        task.insert(round * 5 + 1..=round * 5 + 5);
        assert_eq!(task.delivered().len(), usize::try_from(round).unwrap() * 5 + 5);
        task.pause();
        server.restart(StopMode::Immediate).unwrap();
        task.reconnect(server.address());
        let behind = slot_behind(&mut task);
        if behind.is_none() {
            task.resume();
        }
        behind
    });
    let from = from.expect("the slot is behind the task");
    let before = task.read();
    task_fixture::cluster().cli_ok(&["task", "rewind", "back", "--to", &from, "--yes"]).unwrap();
    task.insert(101..=103);
    task.resume();
    let after = task.delivered();
    let (old, new) = after.split_at(before.len());
    assert_eq!(old, before);
    let (replayed, fresh) = new.split_at(new.len() - 3);
    assert!(
        !replayed.is_empty() && before.ends_with(replayed),
        "expected a replay of the last records: {new:?}"
    );
    let fresh: Vec<_> = fresh.iter().map(|(_, id)| id.as_str()).collect();
    assert_eq!(fresh, ["101", "102", "103"]);
    let history = task_fixture::cluster().cli_ok(&["task", "history", "back"]).unwrap();
    assert!(history.contains(&format!("→ {from}")), "{history}");
}
