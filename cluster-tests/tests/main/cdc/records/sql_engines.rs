//! Flink, Spark and ClickHouse run the definitions that `task consumer` prints.

use std::io::Write as _;

use anyhow::Context as _;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::sql_engines::{ClickHouse, flink, spark};
use tidewire_testbed::wait;

/// `whole` has full identity, and `keyed` the default. Each `CALL write()` changes rows all over
/// both.
const SCHEMA: &str = r#"
    CREATE TABLE keyed (
      id int PRIMARY KEY,
      day date DEFAULT date '1950-01-01' + (random() * 40000)::int,
      clock time DEFAULT time '00:00' + random() * interval '23 hours',
      at timestamp DEFAULT timestamp '1950-01-01' + random() * interval '40000 days',
      at_ms timestamp(3) DEFAULT clock_timestamp(),
      zoned timestamptz DEFAULT clock_timestamp(),
      paid bool DEFAULT random() < 0.5,
      amount numeric(12, 2) DEFAULT random() * 1000 - 100,
      exact numeric DEFAULT random()::numeric / 7,
      tag uuid DEFAULT gen_random_uuid(),
      digest bytea DEFAULT decode(md5(random()::text), 'hex'),
      sizes int[] DEFAULT ARRAY[(random() * 9)::int, NULL],
      "It's a `b`.""c""\; --" text DEFAULT 'é'
    );
    CREATE TABLE whole (LIKE keyed INCLUDING ALL);
    ALTER TABLE whole REPLICA IDENTITY FULL;
    INSERT INTO keyed SELECT generate_series(1, 1500);
    INSERT INTO whole TABLE keyed;

    CREATE SEQUENCE rounds;
    CREATE PROCEDURE write() LANGUAGE plpgsql AS $$
    DECLARE n int := nextval('rounds'); name text;
    BEGIN
      FOREACH name IN ARRAY '{whole,keyed}'::text[] LOOP
        EXECUTE format('
          INSERT INTO %1$I VALUES (10000 + %2$s);
          UPDATE %1$I SET amount = amount + 1, at = DEFAULT WHERE mod(id + %2$s, 97) = 0;
          UPDATE %1$I SET amount = amount + 2, paid = NOT paid WHERE mod(id + %2$s, 97) = 0;
          UPDATE %1$I SET day = NULL, clock = NULL, at = NULL, paid = NULL, digest = NULL
            WHERE id = mod(%2$s * 31, 1500);
          UPDATE %1$I SET id = -id WHERE id = 1500 - %2$s;
          UPDATE %1$I SET id = id + 5000 WHERE id = %2$s;
          DELETE FROM %1$I WHERE id = mod(%2$s * 211, 1500)', name, n);
      END LOOP;
    END $$"#;
const WRITE: &str = "CALL write(); COMMIT; CALL write()";

const DOCUMENT: &str = "
    objects: [{tables: [public.whole], topic: engines}, {tables: [public.keyed], topic: engines-keyed}]
    target.createTopics: {enabled: true, partitions: 3, replicationFactor: 1}
    format: {type: debezium_json, decimal: string, lsn: rising}
    snapshot: {mode: initial, method: auto, rowsPerSecond: 200}";
/// A second task, with other encodings, and without a changelog or versions.
const OTHER_DOCUMENT: &str = "
    name: engines-other
    objects: [{tables: [public.whole], topic: engines-other, rename: {table: other}}]
    format: {type: debezium_json, decimal: string, schemas: true, time: isostring, binary: hex}
    snapshot: {mode: initial}";
/// Each view of the definitions, with its source table.
const VIEWS: [(&str, &str); 3] = [("whole", "whole"), ("keyed", "keyed"), ("other", "whole")];
const TOTALS: &str = "COUNT(*), SUM(amount)";

#[test]
#[ignore = "needs pip"]
fn printed_definitions_compute_the_tables_through_faults_and_repairs() -> Result<()> {
    let task = CdcTask::named("engines").cluster(TestCluster::start(1, 2)).kafka(&Broker::lease());
    let mut task = task.schema(SCHEMA).partitions(3).with(DOCUMENT).create();
    task.cluster.apply(task.document.clone().with(OTHER_DOCUMENT), "--start --wait");
    task.cluster.apply(&task.document, "--start");
    write_through_snapshot_and_kill(&mut task)?;
    miss_changes_and_restore_them(&mut task);

    let other = (&task.cluster, "engines-other");
    other.catch_up();
    let [for_flink, for_spark, for_clickhouse] = ["flink", "spark", "clickhouse"].map(|engine| {
        let command = format!("consumer --for {engine}");
        format!("{}\n{}\n", task.run(&command), other.run(&command))
    });
    let changelog = task.query("consumer --for flink --table whole");
    assert_mentions(changelog["tables"][0]["definition"].as_str().unwrap(), &["'debezium-json'"]);

    let mut clickhouse = ClickHouse::start()?;
    clickhouse.run(&for_clickhouse)?;
    compare(&task, &spark(&(for_spark + &queries("*")))?).context("Spark")?;
    let in_hex = queries(r"* REPLACE ('\\x' || hex(digest) AS digest)");
    wait::until("ClickHouse has the rows", || compare(&task, &clickhouse.run(&in_hex)?).map(Some))?;

    let bounds = VIEWS.map(|(view, _)| {
        format!("ALTER TABLE {view}_records SET ('scan.bounded.mode' = 'latest-offset');\n")
    });
    compare(&task, &flink(&(for_flink + &bounds.concat() + &queries("*")))?).context("Flink")
}

fn write_through_snapshot_and_kill(task: &mut CdcTask) -> Result<()> {
    write_until(task, "the snapshot of `whole` is under way", |tables| {
        items(tables)
            .any(|it| it["name"] == "public.whole" && it["snapshot"]["rows"].as_u64() > Some(0))
    });
    faults::kill_owner(task)?;
    write_until(task, "both snapshots have ended", |tables| {
        items(tables).filter(|it| it["state"] == "streaming" && it["snapshot"].is_null()).count()
            == 2
    });
    task.catch_up();
    Ok(())
}

fn write_until(task: &mut CdcTask, what: &str, condition: fn(&Value) -> bool) {
    until(what, || {
        task.sql("CALL write()");
        condition(&task.status()["tables"])
    });
}

fn miss_changes_and_restore_them(task: &mut CdcTask) {
    task.pause();
    task.sql(WRITE);
    task.rewind("now");
    task.run("verify --repair --yes");
    task.sql(WRITE);

    task.run("pause --release-slot");
    task.sql(WRITE);
    task.run("recover --yes");
    task.sql(WRITE);
    task.catch_up();
}

/// Selects `columns` and then the totals from each view.
fn queries(columns: &str) -> String {
    let of_view =
        |(view, _)| format!("SELECT {columns} FROM `{view}`;\nSELECT {TOTALS} FROM `{view}`;\n");
    VIEWS.map(of_view).concat()
}

/// Has PostgreSQL parse the results of [`queries`], and compare them with its own.
fn compare(task: &CdcTask, results: &[String]) -> Result<()> {
    ensure!(results.len() == 2 * VIEWS.len(), "{} results", results.len());
    let mut client = task.address.connect()?;
    let cases = VIEWS.iter().flat_map(|names| [(names, "*"), (names, TOTALS)]);
    for (((view, table), columns), result) in cases.zip(results) {
        let mut sql = client.transaction()?;
        sql.batch_execute(&format!(
            "SET LOCAL timezone = 'UTC';
             CREATE TEMP TABLE expected AS SELECT {columns} FROM {table};
             CREATE TEMP TABLE computed (LIKE expected)"
        ))?;
        let mut copy =
            sql.copy_in("COPY computed FROM STDIN (FORMAT csv, DELIMITER '\t', NULL 'null')")?;
        copy.write_all(result.as_bytes())?;
        copy.finish()?;

        for (found, lacking) in [("expected", "computed"), ("computed", "expected")] {
            let query = format!("SELECT r::text FROM (TABLE {found} EXCEPT ALL TABLE {lacking}) r");
            let rows: Vec<String> = sql.query(&query, &[])?.iter().map(|row| row.get(0)).collect();
            ensure!(
                rows.is_empty(),
                "{view}: {} rows are only {found}, such as {}",
                rows.len(),
                rows[0]
            );
        }
    }
    Ok(())
}
