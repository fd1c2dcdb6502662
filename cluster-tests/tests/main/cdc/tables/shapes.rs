//! Tables with random keys, and many small tables.

use tidewire_cluster_tests::prelude::*;

use super::{assert_matches, first_difference, report, table_status, wait_for_table};
use crate::cdc::support::{DEBEZIUM, V17, open_transaction};

/// Each row has its own page, which makes a heap of more than 16 MiB. Every second has a TOASTed
/// `doc`.
const SCATTERED: &str = "CREATE TABLE t (id text PRIMARY KEY, n int, pad text, doc text)
      WITH (fillfactor = 10, autovacuum_enabled = off);
    ALTER TABLE t ALTER doc SET STORAGE EXTERNAL, ALTER pad SET STORAGE PLAIN;
    INSERT INTO t SELECT md5(g::text), g, repeat('x', 700), repeat(g || ' ', 600 * (g % 2))
    FROM generate_series(1, 2200) g";
const PAGE_ORDER: &str = "table public.t is read in page order";

#[test(main_path, guarantee = "A snapshot in page order is complete, also with parallel readers")]
fn table_in_page_order_is_complete_although_updates_move_its_rows() {
    let task = CdcTask::named("page-order").schema(SCATTERED).with(DEBEZIUM);
    let snapshot = "snapshot: {mode: initial, method: auto, parallelism: 3";
    let task =
        task.with(&format!("source.unchangedValues: fetch\n{snapshot}, rowsPerSecond: 20}}"));
    let mut task = task.start();
    wait_for_table(&task, "t", |table| table["snapshot"]["rows"].as_u64() > Some(10));
    task.wait_for_log(&[PAGE_ORDER]);

    // These rows no longer fit into their pages, and move past the end of the scan without their
    // `doc`.
    task.sql("UPDATE t SET pad = repeat('y', 7600) WHERE n > 2150");
    task.sql("UPDATE t SET id = 'new' || id WHERE n % 500 = 1; DELETE FROM t WHERE n % 500 = 2");
    task.update(&format!("{snapshot}}}"));
    task.catch_up();
    until("the topic has complete rows", || first_difference(&mut task, "t").is_none());

    let records = task.kafka.records(&task.name);
    let events = records.iter().filter(|it| it.value.is_some()).map(Record::json);
    let mut read = Vec::from_iter(
        events.filter(|it| it["op"] == "r").map(|it| it["after"]["n"].as_u64().unwrap()),
    );
    assert!(!read.contains(&2200), "the row has not moved");
    let is_untouched = |n: &u64| *n <= 2150 && !matches!(n % 500, 1 | 2);
    read.retain(is_untouched);
    read.sort_unstable();
    assert_eq!(read, Vec::from_iter((1..=2200).filter(is_untouched)));
}

#[test]
fn key_order_stays_where_an_update_would_not_deliver_the_row() {
    for (name, statement, line) in [
        ("by-key-upsert", "", "snapshot.method: upsert"),
        ("by-key-toast", "", "source.unchangedValues: placeholder"),
        ("by-key-inserts", "", "objects.0.operations: [insert, delete]"),
        ("by-key-changelog", "ALTER TABLE t REPLICA IDENTITY FULL", ""),
    ] {
        let task = CdcTask::named(name).schema(&format!("{SCATTERED}; {statement}")).with(DEBEZIUM);
        let task = task
            .with("source.unchangedValues: fetch\nsnapshot.mode: initial\nsnapshot.method: auto");
        let task = task.with(line).start();
        task.wait_for_log(&["snapshot of table public.t is complete"]);
        assert!(!task.run("logs").contains(PAGE_ORDER), "{name}");
    }
}

#[test]
fn small_tables_share_transactions_and_only_a_busy_one_waits() {
    let server = dedicated_postgres(V17, &[]);
    let table = |number| {
        format!(
            "CREATE TABLE t{number} (id int PRIMARY KEY); INSERT INTO t{number} VALUES (2), (1);"
        )
    };
    let task =
        CdcTask::named("small").server(&server).schema(&String::from_iter((0..60).map(table)));
    let mut task = task
        .kafka(&Broker::lease())
        .with(DEBEZIUM)
        .with(
            "objects: [{tables: ['public.*'], topic: 'small-{table}'}]
         target.createTopics: {enabled: true, partitions: 1}",
        )
        .start();
    task.catch_up();

    let mut busy = open_transaction(&task, "UPDATE t3 SET id = 3 WHERE id = 1; LOCK TABLE t7");
    task.run("snapshot");
    let status = task.wait_for(|status| {
        ["t3", "t7"].iter().all(|name| table_status(status, name)["error"].is_object())
    });
    assert_eq!(items(&status["tables"]).filter(|it| it["state"] == "streaming").count(), 58);
    busy.batch_execute("COMMIT").unwrap();
    task.catch_up();
    assert_eq!(first_difference(&mut task, "t3"), None);
    let read_at = |name| {
        task.kafka.records(&format!("small-{name}"))[0].json()["source"]["ts_us"].as_i64().unwrap()
    };
    assert_eq!(read_at("t0"), read_at("t40"));

    assert_eq!(items(&assert_matches(&task, "")).count(), 60);
    task.sql("TRUNCATE t20");
    let report = report(&task, "", 1);
    let differing = items(&report["tables"]).filter(|it| it["result"] != "match");
    assert_eq!(
        Vec::from_iter(differing.map(|it| json!([it["table"], it["extra"]]))),
        [json!(["public.t20", 2])]
    );
}
