//! A table in the `EXCEPT` list of a PostgreSQL 19 publication is treated like any table that is
//! not published.

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::postgres::Postgres;

use crate::cdc::support::{DEBEZIUM, deliver, open_transaction};

const USE_EXISTING: &str = "source.publication: {mode: existing, name: theirs}";
const EXCEPT_NONE: &str = "ALTER PUBLICATION theirs SET ALL TABLES";
const EXCEPT_T: &str = "ALTER PUBLICATION theirs SET ALL TABLES EXCEPT (TABLE t)";

/// Creates a task on a database with the tables `t` and `items`, whose publication leaves out
/// `items`.
fn create(name: &str, server: &Postgres, lines: &str) -> CdcTask {
    let schema = format!(
        "{TABLE}; CREATE TABLE items (id int PRIMARY KEY); INSERT INTO items VALUES (100);
         CREATE PUBLICATION theirs FOR ALL TABLES EXCEPT (TABLE items)"
    );
    CdcTask::named(name).server(server).schema(&schema).with(USE_EXISTING).with(lines).create()
}

fn wait_for_state_of_items(task: &CdcTask, state: &str) -> Value {
    task.wait_for(|status| {
        items(&status["tables"])
            .any(|table| table["name"] == "public.items" && table["state"] == state)
    })
}

#[test]
fn named_table_fails_the_precheck_the_running_task_and_its_next_start() {
    let server = dedicated_postgres("19.0.0", &[]);
    let mut task = create("excepted-name", &server, "");
    let named = task.document.clone().with("objects.0.tables: [public.items]");
    let finding = ["items", "is not in publication theirs", "EXCEPT list"];
    task.cluster.assert_precheck(&named, "publication", "fail", &finding);

    task.launch("");
    deliver(&mut task, 1..=3);
    task.sql(EXCEPT_T);
    task.wait_for_error("Failed", &["no longer includes table public.t", "EXCEPT list"]);
    task.assert_resume_fails(&["EXCEPT list"]);
    task.sql(EXCEPT_NONE);
    task.resume();
    deliver(&mut task, 4..=6);
}

#[test(guarantee = "A table in a publication's `EXCEPT` list counts as unpublished")]
fn matched_table_is_left_out_until_it_is_published() {
    let server = dedicated_postgres("19.0.0", &[]);
    let lines =
        "objects.0.tables: ['public.*']\nunpublishableTables: leave_out\nsnapshot.mode: initial";
    let mut task = create("excepted-match", &server, lines);
    task.launch("");
    assert_mentions(&wait_for_state_of_items(&task, "left_out").to_string(), &["EXCEPT list"]);
    task.insert(1..=1);
    assert_eq!(task.ids(), [1]);

    // The server lists no publication while one of its tables is locked.
    task.pause();
    task.sql("CREATE TABLE locked (id int PRIMARY KEY)");
    let mut migration = open_transaction(&task, "LOCK TABLE locked");
    task.resume();
    wait_for_state_of_items(&task, "left_out");
    task.insert(2..=2);
    until("the row arrives", || task.ids_in(&task.name) == [1, 2]);
    migration.batch_execute("COMMIT").unwrap();

    task.sql(EXCEPT_NONE);
    wait_for_state_of_items(&task, "streaming");
    task.sql("INSERT INTO items VALUES (101)");
    assert_eq!(task.ids(), [1, 2, 100, 101]);

    task.sql(EXCEPT_T);
    task.wait_for_error("Failed", &["no longer includes table public.t", "EXCEPT list"]);
}

#[test]
fn scheduled_comparison_reports_the_rows_of_an_exception_that_the_task_never_saw() {
    let server = dedicated_postgres("19.0.0", &[]);
    let lines = format!(
        "{DEBEZIUM}
         target.createTopics: {{enabled: true, partitions: 1}}
         snapshot: {{mode: initial, verifyInterval: 1s}}"
    );
    let mut task = create("excepted-unseen", &server, &lines);
    task.launch("");
    task.insert(1..=1);
    task.catch_up();

    task.pause();
    task.sql(EXCEPT_T);
    task.insert(2..=2);
    task.sql(EXCEPT_NONE);
    task.resume();
    let status = task.wait_for(|status| status["problems"][0]["cause"] == "unexplained");
    assert_mentions(&status["problems"].to_string(), &["1 missing row"]);
}

#[test]
fn table_that_scheduled_comparisons_cannot_judge_is_a_problem() {
    let server = dedicated_postgres("19.0.0", &[]);
    // Without a snapshot, a missing row proves nothing.
    let lines = format!(
        "{DEBEZIUM}
         target.createTopics: {{enabled: true, partitions: 1}}
         snapshot: {{mode: never, verifyInterval: 1s}}"
    );
    let mut task = create("excepted-uncompared", &server, &lines);
    task.sql("INSERT INTO t VALUES (100)");
    task.launch("");
    task.insert(1..=1);
    task.wait_for(|status| {
        items(&status["problems"]).any(|problem| problem["cause"] == "uncompared_tables")
    });
}
