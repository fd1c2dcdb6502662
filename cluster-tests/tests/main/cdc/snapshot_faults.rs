//! Runs an initial snapshot while rows change and faults are injected, then folds the topic and
//! compares it with the table.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use postgres::{Client, SimpleQueryMessage};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tidewire_cluster_tests::{TASK, kafka, seed};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::oracle::Format;
use tidewire_testbed::oracle::fold::{Fold, FoldedRow};
use tidewire_testbed::process::{self, Frozen, Signal};
use tidewire_testbed::servers::postgres::{POSTGRES_VERSION, PostgresAddress, StopMode};
use tidewire_testbed::servers::{Postgres, PostgresOptions};
use tidewire_testbed::task::TaskDocument;

use crate::source_options::{records, until};
use crate::task_fixture::TIMEOUT;

/// The table starts with the even IDs up to twice this number.
const ROWS: i64 = 4_000;

/// Every fifth row has a TOASTed `doc`.
const TABLE: &str = "CREATE TABLE t (id bigint PRIMARY KEY, n int, doc text);
    ALTER TABLE t ALTER doc SET STORAGE EXTERNAL;
    INSERT INTO t SELECT g * 2, 0, repeat(g || ' ', CASE WHEN g % 5 = 0 THEN 1500 ELSE 1 END)
    FROM generate_series(1, 4000) g";

/// The workload leaves these rows alone.
fn is_untouched(id: i64) -> bool {
    id % 14 == 0
}

/// Updates, deletes, inserts and rekeys random rows until `stop` is set.
fn write(address: &PostgresAddress, seed: u64, stop: &AtomicBool) {
    let (mut random, mut client) = (StdRng::seed_from_u64(seed), None::<Client>);
    while !stop.load(Ordering::Relaxed) {
        let mut statements = String::from("BEGIN;");
        for _ in 0..random.random_range(1..4) {
            let (id, odd) =
                (random.random_range(1..=ROWS * 2), random.random_range(0..ROWS + 50) * 2 + 1);
            let rows = format!("WHERE id BETWEEN {id} AND {id} + 20 AND id % 14 <> 0");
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
        statements += &format!("SET LOCAL synchronous_commit = {durability}; COMMIT");
        // Duplicate keys, deadlocks and server restarts are expected.
        client = client.or_else(|| address.connect().ok()).and_then(|mut it| {
            it.batch_execute(&statements)
                .or_else(|_| it.batch_execute("ROLLBACK"))
                .ok()
                .map(|()| it)
        });
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Returns the rows of a query by `id`, without their NULLs.
pub(crate) fn table_rows(client: &mut Client, query: &str) -> BTreeMap<String, FoldedRow> {
    let rows = client.simple_query(query).unwrap().into_iter().filter_map(|message| {
        let SimpleQueryMessage::Row(row) = message else { return None };
        let value = |name: &str| Some((name.to_owned(), Some(row.get(name)?.to_owned())));
        let values = row.columns().iter().filter_map(|column| value(column.name()));
        Some((row.get("id")?.to_owned(), values.collect()))
    });
    rows.collect()
}

/// Asserts that the records of `topic` fold to the rows of `query`.
pub(crate) fn assert_folds_to(
    format: Format,
    topic: &str,
    client: &mut Client,
    query: &str,
) -> Fold {
    let mut fold = Fold::of(format, &records(topic)).unwrap();
    // A column that was added later is absent from earlier records.
    fold.rows.values_mut().for_each(|row| row.retain(|_, value| value.is_some()));
    let expected = table_rows(client, query);
    let differs =
        expected.keys().chain(fold.rows.keys()).find(|id| expected.get(*id) != fold.rows.get(*id));
    assert_eq!(differs.map(|id| (expected.get(id), fold.rows.get(id))), None, "in {topic}");
    fold
}

/// Waits until the snapshot has delivered more than `rows` rows, and asserts that it is not done.
fn wait_past(cluster: &Cluster, rows: i64) {
    until("the snapshot advances", || {
        let task = cluster.task(TASK).unwrap();
        assert_ne!(task["tables"][0]["state"], "streaming", "the snapshot ended before the fault");
        assert_ne!(task["caughtUp"], true);
        task["tables"][0]["snapshot"]["rows"].as_i64() > Some(rows)
    });
}

fn run(topic: &str, version: &str, format: Format, partition: &str) {
    let options = PostgresOptions { version: version.to_owned(), ..PostgresOptions::default() };
    let mut server = Postgres::start(options).unwrap();
    let address = server.address().clone();
    server.connect().unwrap().batch_execute(TABLE).unwrap();
    kafka().create_topic(topic, 3, &[]).unwrap();
    let document = TaskDocument {
        name: TASK,
        postgres: &address,
        bootstrap: &kafka().bootstrap(),
        objects: &[("public.t", topic)],
        format: format.document(),
        partition,
    };
    let options = ClusterOptions { coordinators: 1, nodes: 3, ..ClusterOptions::default() };
    let cluster = Cluster::start(options).unwrap();
    cluster
        .apply_and_start(&(document.yaml() + "snapshot: {mode: initial, rowsPerSecond: 300}\n"))
        .unwrap();
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for writer in 0..2 {
            let (address, stop) = (&address, &stop);
            scope.spawn(move || write(address, seed() + writer, stop));
        }
        // The writers must also stop if a check fails.
        let faults = scope.spawn(|| inject_faults(&cluster, &mut server)).join();
        stop.store(true, Ordering::Relaxed);
        faults.unwrap();
    });
    cluster.wait(TASK, "caught-up", TIMEOUT).unwrap();

    let fold = assert_folds_to(format, topic, &mut server.connect().unwrap(), "TABLE t");
    assert!(fold.changes > 500, "only {} changes", fold.changes);
    for id in (1..=ROWS * 2).filter(|id| is_untouched(*id)) {
        assert_eq!(fold.snapshot_records.get(&id.to_string()), Some(&1), "row {id}");
    }
    let log = cluster.cli_ok(&["task", "logs", TASK]).unwrap();
    assert!(log.contains("snapshot of table public.t is complete"), "{log}");
    assert!(!log.contains("starts over"), "{log}");
}

fn inject_faults(cluster: &Cluster, server: &mut Postgres) {
    let moves_from = |name: &str| {
        until("another node takes over", || cluster.owner(TASK).is_ok_and(|it| it.name != name));
    };
    wait_past(cluster, 300);
    let killed = cluster.owner(TASK).unwrap();
    process::signal(killed.pid, Signal::KILL).unwrap();
    moves_from(&killed.name);

    wait_past(cluster, 900);
    let ddl = "ALTER TABLE t ADD added int; UPDATE t SET added = 1 WHERE id % 700 = 2";
    server.connect().unwrap().batch_execute(ddl).unwrap();

    wait_past(cluster, 1_300);
    let owner = cluster.owner(TASK).unwrap();
    let frozen = Frozen::new(owner.pid).unwrap();
    moves_from(&owner.name);
    drop(frozen);

    wait_past(cluster, 2_000);
    server.restart(StopMode::Immediate).unwrap();
    cluster.cli_ok(&["task", "wait", TASK, "--for", "caught-up", "--timeout", "120s"]).unwrap();
}

#[test]
fn snapshot_under_faults_delivers_every_row_once() {
    run("snapshot-faults", POSTGRES_VERSION, Format::DtsAvro, "by_primary_key");
}

#[test]
#[ignore = "long"]
fn debezium_snapshot_of_postgresql_18_survives_faults() {
    run("snapshot-faults-18", "18.0.0", Format::DebeziumJson, "by_record_key");
}

#[test]
#[ignore = "long"]
fn canal_snapshot_of_postgresql_11_survives_faults() {
    run("snapshot-faults-11", "11.22.1", Format::CanalJson, "by_table");
}

#[test]
#[ignore = "long"]
fn shareplex_snapshot_of_postgresql_14_survives_faults() {
    run("snapshot-faults-14", "14.19.0", Format::ShareplexJson, "all_to_partition_0");
}
