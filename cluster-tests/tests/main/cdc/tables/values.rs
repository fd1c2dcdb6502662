//! TOAST values that updates omit: `source.unchangedValues`, and the warning about placeholders.

use std::collections::BTreeMap;
use std::thread;

use tidewire_cluster_tests::cdc::CdcBuilder;
use tidewire_cluster_tests::prelude::*;

use super::{first_difference, wait_for_drift, wait_for_table};
use crate::cdc::support::{
    DEBEZIUM, V17, json_text, json_values, open_transaction, tolerant_writer, while_writing,
};

const PLACEHOLDER: &str = "__debezium_unavailable_value";
/// `large()` returns a value that is stored out of line.
const DOCUMENTS: &str = "CREATE TABLE t (id int PRIMARY KEY, n bigserial, doc text, body text);
    ALTER TABLE t ALTER doc SET STORAGE EXTERNAL, ALTER body SET STORAGE EXTERNAL;
    CREATE FUNCTION large() RETURNS text LANGUAGE sql AS 'SELECT repeat(md5(random()::text), 70)'";
/// Every version of a row of `t` has its own `n`. The twin gets the same changes, with complete
/// rows.
const TWIN: &str = "CREATE TABLE twin (LIKE t INCLUDING ALL); ALTER TABLE twin REPLICA IDENTITY FULL;
    CREATE FUNCTION mirror() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
      CASE TG_OP
        WHEN 'INSERT' THEN INSERT INTO twin VALUES (new.*);
        WHEN 'UPDATE' THEN UPDATE twin SET (id, n, doc, body) = ROW(new.*) WHERE id = old.id;
        ELSE DELETE FROM twin WHERE id = old.id;
      END CASE;
      RETURN NULL;
    END $$;
    CREATE TRIGGER mirror AFTER INSERT OR UPDATE OR DELETE ON t FOR EACH ROW EXECUTE FUNCTION mirror()";

fn fetching(name: &str) -> CdcBuilder<'static> {
    CdcTask::named(name).schema(DOCUMENTS).with(DEBEZIUM).with("source.unchangedValues: fetch")
}

fn insert(task: &mut CdcTask, rows: u32) {
    task.sql(&format!(
        "INSERT INTO t SELECT g, -g, large(), large() FROM generate_series(1, {rows}) g"
    ));
}

/// The events of a table in the task's topic, in order.
fn events(task: &CdcTask, table: &str) -> impl Iterator<Item = Value> {
    let records = task.kafka.records(&task.name).into_iter();
    let events = records.filter(|record| record.value.is_some()).map(|record| record.json());
    events.filter(move |event| event["source"]["table"] == table)
}

fn new_rows(task: &CdcTask, table: &str) -> Vec<Value> {
    let events = events(task, table).filter(|event| event["op"] != "d");
    events.map(|mut event| event["after"].take()).collect()
}

/// Waits until a consumer that replaces whole rows has those of `t`.
#[track_caller]
fn wait_until_complete(task: &mut CdcTask) {
    task.catch_up();
    until("the topic has complete rows", || {
        first_difference(task, "t").map_or(Ok(true), |it| Err(anyhow::anyhow!("{it:.400}")))
    });
}

/// Returns a writer for 12 rows, whose statements are often rolled back or fail.
fn random_writer(task: &CdcTask, offset: i32) -> impl FnMut(i32) + Send + use<> {
    let mut sql = tolerant_writer(task);
    move |round| {
        let (id, other) = ((round * 7 + offset) % 12, (round * 5 + offset) % 13);
        let update = |set: &str| format!("UPDATE t SET n = DEFAULT {set} WHERE id = {id}");
        let (touch, rewrite) = (update(""), update(", doc = large()"));
        let insert = format!(
            "INSERT INTO t VALUES ({id}, DEFAULT, large(), large()) ON CONFLICT DO NOTHING"
        );
        let statements = match (round + offset) % 11 {
            0 => rewrite,
            1 => format!("{touch}; {rewrite}; {touch}"),
            2 => format!("BEGIN; {touch}; SAVEPOINT a; {rewrite}; ROLLBACK TO a; COMMIT"),
            3 => format!(
                "BEGIN; SAVEPOINT a; {touch}; RELEASE a; {}; COMMIT",
                update(", body = large()")
            ),
            4 => format!("{touch}; DELETE FROM t WHERE id = {id}; {insert}"),
            5 => format!(
                "DELETE FROM t WHERE id = {other}; {}; {insert}",
                update(&format!(", id = {other}"))
            ),
            6 => "UPDATE t SET n = DEFAULT".to_owned(),
            _ => format!("{insert}; {touch}"),
        };
        sql(&statements);
    }
}

#[test(
    main_path,
    guarantee = "A fetched value is the one that the row had, and every row ends complete"
)]
fn fetched_values_equal_those_of_a_twin_with_complete_rows() {
    let task = fetching("twins").schema(&format!("{DOCUMENTS}; {TWIN}"));
    let task = task.cluster(TestCluster::start(1, 2)).kafka(&Broker::lease());
    let mut task = task.with("objects.0.tables: [public.t, public.twin]").start();
    insert(&mut task, 12);
    let wait_for_versions = |task: &mut CdcTask| {
        let goal = task.texts("SELECT (last_value + 300)::text FROM t_n_seq").concat();
        let reached = format!("SELECT '' FROM t_n_seq WHERE last_value > {goal}");
        until("rows are updated", || !task.texts(&reached).is_empty());
    };
    let second = random_writer(&task, 3);
    while_writing(random_writer(&task, 0), || {
        while_writing(second, || {
            wait_for_versions(&mut task);
            task.pause();
            wait_for_versions(&mut task);
            task.resume();
            faults::kill_owner(&mut task).unwrap();
            wait_for_versions(&mut task);
        });
    });
    wait_until_complete(&mut task);

    let twins = new_rows(&task, "twin").into_iter().map(|row| (row["n"].as_i64(), row));
    let (twins, rows) = (BTreeMap::from_iter(twins), new_rows(&task, "t"));
    for row in &rows {
        for column in ["doc", "body"].into_iter().filter(|it| row[it] != PLACEHOLDER) {
            assert!(row[column] == twins[&row["n"].as_i64()][column], "version {}", row["n"]);
        }
    }
    // No statement sets both values, so a complete update has a fetched one.
    let (partial, fetched): (Vec<_>, Vec<_>) = events(&task, "t")
        .filter(|event| event["op"] == "u")
        .partition(|event| event["after"].to_string().contains(PLACEHOLDER));
    assert!(!partial.is_empty(), "every value was proved");
    assert!(!fetched.is_empty(), "no value was fetched");
    wait_for_table(&task, "t", |table| table["warning"].is_null());
}

#[test]
fn transaction_that_exceeds_the_memory_for_reading_ahead_gets_no_placeholder() {
    let rows = "ALTER TABLE t ALTER body SET STORAGE PLAIN;
        INSERT INTO t SELECT g, g, large(), repeat('x', 7000) FROM generate_series(1, 3500) g";
    let mut task = fetching("fetch-large").schema(&format!("{DOCUMENTS}; {rows}")).start();
    task.catch_up();
    task.sql("UPDATE t SET n = 0");
    task.catch_up();
    let rows = new_rows(&task, "t");
    assert_eq!(
        (rows.len(), rows.iter().filter(|row| row["doc"] == PLACEHOLDER).count()),
        (3_500, 0)
    );
}

/// The stream shows nothing of a renamed label.
#[test]
fn cached_value_is_not_used_after_ddl_has_changed_it() {
    let schema = "CREATE TYPE label AS ENUM ('old'); CREATE TABLE t (id int PRIMARY KEY, n int, doc label[]);
        ALTER TABLE t ALTER doc SET STORAGE EXTERNAL; INSERT INTO t VALUES (1, 0, array_fill('old'::label, '{900}'))";
    let mut task = fetching("fetch-cached").schema(schema).start();
    let last_fetched = |task: &mut CdcTask| {
        until("a value is fetched", || {
            task.sql("UPDATE t SET n = n + 1");
            task.catch_up();
            let update = events(task, "t").filter(|it| it["op"] == "u").last().unwrap();
            let doc = update["after"]["doc"].to_string();
            anyhow::Ok((doc.len() > 900).then_some(doc))
        })
    };
    assert!(last_fetched(&mut task).contains("old"));
    task.sql("ALTER TYPE label RENAME VALUE 'old' TO 'new'");
    assert!(last_fetched(&mut task).contains("new"));
}

/// A commit that waits for a synchronous standby is streamed, but the table still has the old
/// values.
#[test]
fn value_is_not_taken_from_before_a_commit_that_waits_for_a_standby() {
    let settings = [("synchronous_standby_names", "absent"), ("synchronous_commit", "local")];
    let server = dedicated_postgres(V17, &settings);
    let mut task = fetching("fetch-invisible").server(&server).start();
    insert(&mut task, 1);
    let updates = "SET LOCAL synchronous_commit = on;
        UPDATE t SET doc = repeat('new', 1000); UPDATE t SET n = 2";
    let mut writer = open_transaction(&task, updates);
    let commit = thread::spawn(move || writer.batch_execute("COMMIT"));
    task.wait_for(|status| status["counters"]["update"] == 2);
    assert_eq!(task.texts("SELECT n::text FROM t"), ["-1"]);
    assert_eq!(new_rows(&task, "t")[2]["doc"], PLACEHOLDER);

    task.sql("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'");
    commit.join().unwrap().unwrap();
    wait_until_complete(&mut task);
    task.run("delete --yes");
}

#[test]
fn value_is_not_taken_from_after_a_rewrite_of_the_table() {
    let mut task = fetching("fetch-rewritten").start();
    insert(&mut task, 1);
    task.catch_up();
    task.pause();
    task.sql("UPDATE t SET n = 2");
    task.sql("ALTER TABLE t ALTER doc TYPE text USING 'rewritten' || doc");
    task.resume();
    wait_until_complete(&mut task);
    assert_eq!(new_rows(&task, "t")[1]["doc"], PLACEHOLDER);
}

#[test]
fn value_is_not_taken_from_a_later_column_of_the_same_name() {
    let mut task = fetching("fetch-replaced").start();
    task.pause();
    task.sql(
        "ALTER TABLE t ADD late text, ALTER late SET STORAGE EXTERNAL;
         INSERT INTO t (id, late) VALUES (1, large()); UPDATE t SET n = 2",
    );
    task.sql("ALTER TABLE t DROP late; ALTER TABLE t ADD late text DEFAULT 'other'");
    task.resume();
    wait_until_complete(&mut task);
    assert_eq!(new_rows(&task, "t")[1]["late"], PLACEHOLDER);
}

#[test]
fn masks_and_the_size_limit_apply_to_fetched_values() {
    let task = fetching("fetch-masked").with(
        "objects.0.masks: [{columns: [doc], truncate: 6}]
         limits.recordBytes: 16KiB
         snapshot.mode: never",
    );
    let rows = "INSERT INTO t VALUES (1, 1, 'public' || repeat('secret', 999), large()),
                                     (2, 2, '', repeat(large(), 9))";
    let mut task = task.schema(&format!("{DOCUMENTS}; {rows}")).start();
    task.sql("UPDATE t SET n = 3 WHERE id = 1");
    let after = &json_values(&task, &task.name)[0]["after"];
    assert_eq!(after["doc"], "public");
    assert_eq!(after["body"], task.texts("SELECT body FROM t WHERE id = 1")[0]);
    task.sql("UPDATE t SET n = 4 WHERE id = 2");
    task.wait_for(|status| status["error"].to_string().contains("limits.recordBytes"));
    assert!(!json_text(&task.name).contains("secret"));
}

#[test]
fn more_partial_rows_than_a_position_holds_are_repaired() {
    // As after a snapshot in page order, the partial record is the only one of its row.
    let rows =
        "INSERT INTO t SELECT lpad(g::text, 500), g, large() FROM generate_series(201, 400) g";
    let schema = format!("{}; {rows}", DOCUMENTS.replace("id int", "id text"));
    let mut task = fetching("fetch-overflow").schema(&schema).start();
    task.sql("INSERT INTO t SELECT lpad(g::text, 500), g, large() FROM generate_series(1, 200) g");
    task.catch_up();
    task.pause();
    task.sql("UPDATE t SET n = 0");
    // No value can be proved across the rewrite.
    task.sql("VACUUM FULL t");
    task.resume();
    wait_until_complete(&mut task);
    task.wait_for_log(&["have not been read again"]);
    wait_for_table(&task, "t", |table| table["warning"].is_null());
}

#[test]
fn first_placeholder_gives_a_warning_and_a_repair_restores_the_value() {
    let mut task = CdcTask::named("placeholders").schema(DOCUMENTS).with(DEBEZIUM).start();
    insert(&mut task, 3);
    task.sql("UPDATE t SET n = 1 WHERE id = 1");
    let warning = wait_for_drift(&task, "t", "value_omitted")["warning"].to_string();
    assert_mentions(&warning, &["unchangedValues: fetch", "REPLICA IDENTITY FULL", "--repair"]);
    assert_eq!(task.status()["health"], "healthy");
    assert_eq!(task.query("verify --repair --yes")["tables"][0]["written"], 1);
    assert_eq!(first_difference(&mut task, "t"), None);
    wait_for_table(&task, "t", |table| table["warning"].is_null());

    task.sql("UPDATE t SET n = 2 WHERE id = 1");
    wait_for_drift(&task, "t", "value_omitted");
    task.run("dismiss");
    wait_for_table(&task, "t", |table| table["warning"].is_null());
    task.sql("UPDATE t SET n = 3");
    task.catch_up();
    assert_eq!(task.status()["tables"][0]["warning"], Value::Null);
}
