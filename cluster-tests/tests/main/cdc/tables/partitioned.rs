//! Partitioned tables on servers that cannot publish a root, such as PolarDB 11 in
//! `TIDEWIRE_POSTGRES`, and on the newest PostgreSQL.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tidewire_cluster_tests::prelude::*;
use tidewire_cluster_tests::seed;
use tidewire_testbed::oracle::fold::Fold;
use tidewire_testbed::servers::postgres::{PostgresAddress, installed};

use super::{PUBLISHED, init, table_rows, table_status, wait_for_table};
use crate::cdc::support::{deliver, while_writing};

const V12: &str = "12.22.0";

/// `secrets` has no key, so `init` would report its partition unless it is excluded with the table.
const SCHEMA: &str = "
    CREATE TABLE events (id int PRIMARY KEY, n int) PARTITION BY RANGE (id);
    CREATE TABLE events_0 PARTITION OF events FOR VALUES FROM (0) TO (200);
    CREATE TABLE events_1 PARTITION OF events FOR VALUES FROM (200) TO (400);
    INSERT INTO events SELECT g, 0 FROM generate_series(0, 399) g;
    CREATE TABLE secrets (id int) PARTITION BY RANGE (id);
    CREATE TABLE secrets_0 PARTITION OF secrets DEFAULT;
    INSERT INTO secrets VALUES (1)";

const NEW_PARTITION: &str = "
    CREATE TABLE events_2 PARTITION OF events FOR VALUES FROM (400) TO (600);
    INSERT INTO events SELECT g, 0 FROM generate_series(400, 499) g";

const NEW_TABLE: &str = "
    CREATE TABLE later (id int PRIMARY KEY, n int) PARTITION BY RANGE (id);
    CREATE TABLE later_0 PARTITION OF later DEFAULT;
    INSERT INTO later VALUES (1, 1), (2, 2)";

/// Two sessions that change the rows of `events`, and move some to other partitions.
struct EventWriters {
    /// The writers use the IDs below this one.
    end_id: AtomicU64,
    commits: AtomicU32,
}

impl EventWriters {
    /// Runs `check` while they write. One session has the even IDs, and the other the odd ones.
    fn run_during(&self, database: &PostgresAddress, check: impl FnOnce()) {
        let [even, odd] = [0, 1].map(|parity| {
            let mut client = database.connect().unwrap();
            let mut random = StdRng::seed_from_u64(seed() + parity);
            move |_| {
                let end_id = self.end_id.load(Ordering::Relaxed);
                let [id, other] = [(); 2].map(|()| random.random_range(0..end_id / 2) * 2 + parity);
                let statement = match random.random_range(0..4) {
                    0 => format!(
                        "DELETE FROM events WHERE id = {other};
                         UPDATE events SET id = {other} WHERE id = {id}"
                    ),
                    1 => format!("INSERT INTO events VALUES ({id}, 0) ON CONFLICT DO NOTHING"),
                    _ => format!("UPDATE events SET n = n + 1 WHERE id = {id}"),
                };
                client.batch_execute(&statement).unwrap();
                self.commits.fetch_add(1, Ordering::Relaxed);
            }
        });
        while_writing(even, || while_writing(odd, check));
    }

    #[track_caller]
    fn wait_for_commits(&self) {
        let before = self.commits.load(Ordering::Relaxed);
        until("the writers have committed", || self.commits.load(Ordering::Relaxed) > before + 50);
    }
}

/// Runs the document of `init` through snapshots under writers, a new partition, a new partitioned
/// table and a kill. `tables` are those that must have a topic in the end.
fn topics_equal_their_tables(version: &str, tables: &[&str]) -> Result<()> {
    let server = dedicated_postgres(version, &[]);
    let kafka = Broker::lease();
    let mut client = server.connect()?;
    client.batch_execute(SCHEMA)?;
    let format = Format::DtsAvro;
    let (machine, notes) = init(server.address(), &kafka, format, "--exclude public.secrets");
    assert!(!notes.contains("secrets_0"), "{notes}");

    let writers = EventWriters { end_id: AtomicU64::new(400), commits: AtomicU32::new(0) };
    let mut restarted = None;
    writers.run_during(server.address(), || {
        let mut run = machine.run("");
        machine.catch_up("shop");
        machine.exits("task snapshot shop --wait", 0);

        client.batch_execute(NEW_PARTITION).unwrap();
        writers.end_id.store(600, Ordering::Relaxed);
        client.batch_execute(NEW_TABLE).unwrap();
        machine.wait_for("shop", |status| {
            assert_ne!(status["phase"], "Failed", "{status}");
            tables.iter().all(|table| table_status(status, table)["state"] == "streaming")
        });
        writers.wait_for_commits();

        run.stop(Signal::KILL, Duration::ZERO);
        writers.wait_for_commits();
        restarted = Some(machine.run(""));
        writers.wait_for_commits();
    });
    machine.catch_up("shop");
    let status = machine.wait_for("shop", |status| status["health"] == "healthy");
    assert_eq!(items(&status["tables"]).count(), tables.len(), "{status}");

    for table in tables {
        let fold = Fold::of(format, &kafka.records(&format!("shop.public.{table}")))?;
        let rows = table_rows(&mut client, &format!("SELECT id, n FROM {table}"));
        assert!(fold.rows == rows, "{table} differs");
        assert!(fold.changes > 0 || table.starts_with("later"), "{table} streamed no change");
    }
    machine.exits("task verify shop", 0);
    drop(restarted);
    Ok(())
}

#[test(guarantee = "On PostgreSQL 11 and 12, the topics of partitions equal their tables")]
fn topics_of_partitions_equal_their_tables_before_postgresql_13() -> Result<()> {
    let tables = ["events_0", "events_1", "events_2", "later_0"];
    topics_equal_their_tables(&installed::version_or(V12)?, &tables)
}

#[test(guarantee = "On PostgreSQL 19, topics equal their tables")]
fn topics_of_roots_equal_their_tables_on_postgresql_19() -> Result<()> {
    topics_equal_their_tables("19.0.0", &["events", "later"])
}

#[test]
fn new_partitioned_table_does_not_stop_a_task_before_postgresql_13() -> Result<()> {
    let server = dedicated_postgres(&installed::version_or(V12)?, &[]);
    let start = |name: &str, lines: &str| {
        let task = CdcTask::named(name).server(&server).with("objects.0.tables: ['public.*']");
        let mut task = task.with("snapshot.mode: new_tables").with(lines).start();
        task.sql(NEW_TABLE);
        task
    };

    let mut task = start("old-auto", "");
    wait_for_table(&task, "later_0", |table| table["state"] == "streaming");
    task.sql("INSERT INTO later VALUES (3, 3)");
    assert_eq!(task.ids(), [1, 2, 3]);
    assert_eq!(task.texts(PUBLISHED), ["later_0", "t"]);

    let mut task = start("old-root", "partitionedTables: root");
    let table = wait_for_table(&task, "later", |table| table["state"] == "waiting");
    assert_mentions(&table["error"].to_string(), &["can publish only its partitions"]);
    task.insert(4..=4);
    until("the other table continues", || task.ids_in(&task.name) == [4]);
    Ok(())
}

/// Only PolarDB 11 has the setting. PostgreSQL 13 and later always behave as if it were off.
#[test]
fn partition_of_a_published_root_is_delivered_despite_the_setting_of_polardb() {
    let schema = "CREATE TABLE root (id int PRIMARY KEY, note text) PARTITION BY RANGE (id);
        CREATE TABLE t PARTITION OF root DEFAULT; CREATE PUBLICATION theirs FOR TABLE root;
        DO $$ BEGIN IF current_setting('polar_publish_via_partition_root', true) IS NOT NULL THEN
          ALTER DATABASE \"via-root\" SET polar_publish_via_partition_root = on;
        END IF; END $$";
    let task = CdcTask::named("via-root").schema(schema);
    let mut task = task.with("source.publication: {mode: existing, name: theirs}").start();
    deliver(&mut task, 1..=25);
    task.pause();
    task.insert(26..=51);
    task.resume();
    assert_eq!(task.verify_inserts(), 51);
}
