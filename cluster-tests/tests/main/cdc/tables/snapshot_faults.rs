//! Runs an initial snapshot while rows change and faults are injected, then folds the topic and
//! compares it with the table.

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tidewire_cluster_tests::prelude::*;
use tidewire_cluster_tests::seed;
use tidewire_testbed::servers::Postgres;
use tidewire_testbed::servers::postgres::StopMode;

use super::assert_folds_to;
use crate::cdc::support::{V17, V18, tolerant_writer, while_writing};

/// The table starts with the even IDs up to twice this number.
const ROWS: i64 = 2_000;

/// Every fifth row has a TOASTed `doc`.
const SCHEMA: &str = "CREATE TABLE t (id bigint PRIMARY KEY, n int, doc text);
    ALTER TABLE t ALTER doc SET STORAGE EXTERNAL;
    INSERT INTO t SELECT g * 2, 0, repeat(g || ' ', CASE WHEN g % 5 = 0 THEN 1500 ELSE 1 END)
    FROM generate_series(1, 2000) g";

/// Returns a transaction that updates, deletes, inserts and rekeys random rows, except for those
/// whose ID is a multiple of 14.
fn random_transaction(random: &mut StdRng) -> String {
    let mut statements = String::from("BEGIN;");
    for _ in 0..random.random_range(1..4) {
        let id = random.random_range(1..=ROWS * 2);
        let odd = random.random_range(0..ROWS + 50) * 2 + 1;
        let rows = format!("WHERE id BETWEEN {id} AND {id} + 6 AND id % 14 <> 0");
        let one = format!("WHERE id = {} AND id % 14 <> 0", id - id % 10);
        statements += &match random.random_range(0..10) {
            0 => format!("DELETE FROM t WHERE id = {id} AND id % 14 <> 0;"),
            1 => format!("INSERT INTO t (id, n, doc) VALUES ({odd}, 0, 'new');"),
            2 => format!("UPDATE t SET id = {odd} {one};"),
            3 => format!("SAVEPOINT s; DELETE FROM t {rows}; ROLLBACK TO s;"),
            _ => format!("UPDATE t SET n = n + 1 {rows};"),
        };
    }
    let durability = if random.random() { "on" } else { "off" };
    format!("{statements} SET LOCAL synchronous_commit = {durability}; COMMIT")
}

/// Waits until the snapshot has delivered more than `rows` rows, and asserts that it is not done.
fn wait_past(task: &CdcTask, rows: i64) {
    task.wait_for(|status| {
        let table = &status["tables"][0];
        assert_ne!(table["state"], "streaming", "the snapshot ended before the fault");
        assert_ne!(status["caughtUp"], true);
        table["snapshot"]["rows"].as_i64() > Some(rows)
    });
}

fn inject_faults(task: &mut CdcTask, server: &mut Postgres) {
    wait_past(task, 100);
    faults::kill_owner(task).unwrap();

    wait_past(task, 300);
    task.sql("ALTER TABLE t ADD added int; UPDATE t SET added = 1 WHERE id % 700 = 2");

    wait_past(task, 500);
    let owner = task.settled_owner().unwrap();
    let frozen = Frozen::new(owner.pid).unwrap();
    task.wait_settled(Some(&owner.name)).unwrap();
    drop(frozen);

    wait_past(task, 700);
    server.restart(StopMode::Immediate).unwrap();
    task.reconnect(server.address());
    task.wait_for_more_records().unwrap();
    task.update("snapshot.rowsPerSecond: 200");
    task.catch_up();
}

fn run(name: &str, version: &str, format: Format, lines: &str) {
    let mut server = dedicated_postgres(version, &[]);
    let task = CdcTask::named(name).server(&server).schema(SCHEMA).format(format).partitions(3);
    let task = task.kafka(&Broker::lease()).cluster(TestCluster::for_freezes(1, 2));
    let mut task =
        task.with("snapshot.mode: initial\nsnapshot.rowsPerSecond: 30").with(lines).start();
    // Duplicate keys, deadlocks and server restarts are expected.
    let [first, second] = [0, 1].map(|number| {
        let mut write = tolerant_writer(&task);
        let mut random = StdRng::seed_from_u64(seed() + number);
        move |_| write(&random_transaction(&mut random))
    });
    while_writing(first, || while_writing(second, || inject_faults(&mut task, &mut server)));

    let fold = assert_folds_to(&mut task, format, name, "TABLE t");
    assert!(fold.changes > 500, "only {} changes", fold.changes);
    for id in (14..=ROWS * 2).step_by(14) {
        assert_eq!(fold.snapshot_records.get(&id.to_string()), Some(&1), "row {id}");
    }
    task.wait_for_log(&["snapshot of table public.t is complete"]);
    let log = task.run("logs");
    assert!(!log.contains("starts over"), "{log}");
}

#[test(main_path, guarantee = "A snapshot is complete despite writes and failures")]
fn snapshot_under_faults_delivers_every_row_once() {
    run("snapshot-faults", V17, Format::DtsAvro, "partition: by_primary_key");
}

#[test]
fn debezium_snapshot_of_postgresql_18_survives_faults() {
    run(
        "snapshot-faults-18",
        V18,
        Format::DebeziumJson,
        "partition: by_record_key\nsnapshot.parallelism: 4",
    );
}

#[test]
fn canal_snapshot_of_postgresql_11_survives_faults() {
    run(
        "snapshot-faults-11",
        "11.22.1",
        Format::CanalJson,
        "partition: by_table\nsnapshot.parallelism: 2",
    );
}

#[test]
fn shareplex_snapshot_of_postgresql_14_survives_faults() {
    run("snapshot-faults-14", "14.19.0", Format::ShareplexJson, "partition: all_to_partition_0");
}
