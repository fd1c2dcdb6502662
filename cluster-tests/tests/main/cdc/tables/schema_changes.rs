//! Columns, types and tables that change. Changes are delivered with the definitions that they were
//! written with.

use tidewire_cluster_tests::prelude::*;

use crate::cdc::support::{DEBEZIUM, V18, deliver, json_values};

#[test(main_path, guarantee = "Changes of columns and types lose nothing")]
fn column_and_type_changes_lose_nothing() {
    let mut task = CdcTask::named("ddl").oracle().start();
    let steps = [
        "INSERT INTO t VALUES (1, 'a')",
        "ALTER TABLE t ADD COLUMN n int DEFAULT 7",
        "INSERT INTO t VALUES (2, 'b', 8); UPDATE t SET n = 9 WHERE id = 1",
        "ALTER TABLE t ALTER COLUMN n TYPE numeric(8,2) USING n / 2.0",
        "INSERT INTO t VALUES (3, 'c', 1.25)",
        "CREATE TYPE mood AS ENUM ('sad', 'glad'); ALTER TABLE t ADD COLUMN m mood",
        "INSERT INTO t VALUES (4, 'd', 2, 'glad'); UPDATE t SET m = 'sad' WHERE id < 3",
        "ALTER TYPE mood ADD VALUE 'so so'",
        "INSERT INTO t VALUES (5, 'e', 3, 'so so')",
        "CREATE DOMAIN small AS int CHECK (VALUE < 10); ALTER TABLE t ADD COLUMN s small",
        "UPDATE t SET s = id",
        "ALTER TABLE t ALTER COLUMN s TYPE text",
        "ALTER TABLE t RENAME COLUMN note TO remark",
        "INSERT INTO t (id, remark, s) VALUES (6, 'f', 'six')",
        "ALTER TABLE t DROP COLUMN n",
        "UPDATE t SET remark = remark || '!'",
        "ALTER TABLE t REPLICA IDENTITY FULL",
        "UPDATE t SET remark = 'full' WHERE id = 1; DELETE FROM t WHERE id = 2",
        "ALTER TABLE t REPLICA IDENTITY DEFAULT",
        "UPDATE t SET id = 60 WHERE id = 6; DELETE FROM t WHERE id = 3",
        "INSERT INTO t (id, remark) VALUES (7, 'g')",
    ];
    // First let the task read the catalog between the steps. Then run them while it is paused, so
    // that the catalog is ahead of the stream.
    for step in steps {
        let before = task.stable_records().unwrap();
        task.sql(step);
        if step.starts_with("INSERT") || step.starts_with("UPDATE") {
            until("the step is delivered", || task.stable_records().map(|now| now > before));
        }
    }
    task.catch_up();
    task.pause();
    task.sql(
        "DROP TYPE mood CASCADE; DROP DOMAIN small; ALTER TABLE t RENAME COLUMN remark TO note;
         ALTER TABLE t DROP COLUMN s; DELETE FROM t",
    );
    steps.iter().for_each(|step| task.sql(step));
    task.resume();
    task.prove().unwrap();
}

#[test]
fn dropped_enum_and_domain_array_keep_their_values() {
    let schema = "CREATE TYPE status AS ENUM ('new', 'paid'); CREATE DOMAIN amount AS int;
         CREATE TABLE t (id int PRIMARY KEY, s status, past status[], a amount[]);
         INSERT INTO t VALUES (1, 'new', '{new}', '{1,2}')";
    let mut task = CdcTask::named("retyped").schema(schema).with(DEBEZIUM).start();
    task.sql(
        "UPDATE t SET s = 'paid'; CREATE TYPE next AS ENUM ('paid');
         ALTER TABLE t ALTER s TYPE next USING s::text::next; DROP TYPE status CASCADE",
    );
    let expected = json!({"id": 1, "s": "paid", "past": ["new"], "a": [1, 2]});
    assert_eq!(json_values(&task, "retyped")[0]["after"], expected);
}

/// PostgreSQL 18 and later publish them if `publish_generated_columns` is set.
#[test]
fn stored_generated_columns_are_delivered_if_published() {
    let server = dedicated_postgres(V18, &[]);
    let rows = |published: &str| {
        let schema = format!(
            "CREATE TABLE t (id int PRIMARY KEY, a int, twice int GENERATED ALWAYS AS (a * 2) STORED,
                             more int GENERATED ALWAYS AS (a + 1) VIRTUAL);
             CREATE PUBLICATION theirs FOR TABLE t
             WITH (publish_via_partition_root = true, publish_generated_columns = {published})"
        );
        let task =
            CdcTask::named(&format!("generated-{published}")).server(&server).schema(&schema);
        let task = task.with("source.publication: {mode: existing, name: theirs}");
        let mut task = task.format(Format::CanalJson).start();
        task.sql("INSERT INTO t VALUES (1, 3); UPDATE t SET a = 5");
        Value::from_iter(json_values(&task, &task.name).iter().map(|it| it["data"][0].clone()))
    };
    let stored = json!([{"id": "1", "a": "3", "twice": "6"}, {"id": "1", "a": "5", "twice": "10"}]);
    assert_eq!(rows("stored"), stored);
    assert_eq!(rows("none"), json!([{"id": "1", "a": "3"}, {"id": "1", "a": "5"}]));
}

/// Makes the listed tables essential, because a repair cannot deliver them without their deletes.
const ESSENTIAL: &str = "objects.0.operations: [insert, update]";

#[test(guarantee = "A renamed essential table stops the task with a remedy")]
fn renamed_table_fails_task_without_data_loss() {
    let mut task = CdcTask::named("renamed").with(ESSENTIAL).start();
    deliver(&mut task, 1..=2);
    task.sql("ALTER TABLE t RENAME TO u; INSERT INTO u VALUES (3, 'x')");
    task.wait_for_error("Failed", &["SourceState", "was renamed to", "rename it back"]);
    task.sql("INSERT INTO u VALUES (4, 'x'); ALTER TABLE u RENAME TO t");
    task.resume();
    deliver(&mut task, 5..=5);

    task.pause();
    task.sql("ALTER TABLE t RENAME TO u; INSERT INTO u VALUES (6, 'x')");
    task.assert_resume_fails(&["was renamed to public.u", "rename it back", "nothing is lost"]);
    task.sql("ALTER TABLE u RENAME TO t");
    task.resume();
    assert_eq!(task.verify_inserts(), 6);

    task.sql(&format!("DROP TABLE t; {TABLE}"));
    task.insert(6..=6);
    task.wait_for_error("Failed", &["SourceState", "no longer publishes public.t", "are lost"]);
}

/// Dropping a table loses no changes. A recreated table is not in the publication, so its changes
/// would be lost.
#[test]
fn dropped_essential_table_fails_task_only_when_recreated() {
    let schema = format!("{TABLE}; CREATE TABLE kept (id int PRIMARY KEY)");
    let task = CdcTask::named("dropped-table").schema(&schema).with(ESSENTIAL);
    let mut task = task.with("objects.0.tables: [public.t, public.kept]").start();
    task.sql("INSERT INTO t VALUES (1), (2); DROP TABLE t; INSERT INTO kept VALUES (3)");
    task.wait_for_log(&["table public.t was dropped"]);
    task.sql("INSERT INTO kept VALUES (4)");
    until("the other table continues", || task.ids_in(&task.name) == [1, 2, 3, 4]);
    task.pause();
    task.sql("INSERT INTO kept VALUES (5)");
    task.resume();
    until("it continues after a start", || task.ids_in(&task.name) == [1, 2, 3, 4, 5]);

    task.sql(&format!("{TABLE}; INSERT INTO t VALUES (6)"));
    task.wait_for_error("Failed", &["SourceState", "public.t", "are lost"]);
    task.sql("INSERT INTO kept VALUES (7)");
    task.rewind_as_suggested();
    task.insert(8..=8);
    assert_eq!(task.ids(), [1, 2, 3, 4, 5, 7, 8]);
}

#[test]
fn value_of_a_dropped_type_is_delivered_as_text() {
    let schema = format!(
        "{TABLE}; CREATE PUBLICATION theirs FOR ALL TABLES WITH (publish_via_partition_root)"
    );
    let task = CdcTask::named("dropped-array").schema(&schema).with(DEBEZIUM).with(
        "objects.0.tables: ['public.*']
         source.publication: {mode: existing, name: theirs}",
    );
    let mut task = task.start();
    task.pause();
    task.sql(
        "CREATE DOMAIN d AS int; CREATE TABLE u (id int PRIMARY KEY, list d[]);
         INSERT INTO u VALUES (1, '{2}'); COMMIT; DROP TABLE u; DROP DOMAIN d",
    );
    task.resume();
    task.catch_up();
    assert_eq!(kafka().records("dropped-array")[0].json()["after"]["list"], "{2}");
    task.wait_for_log(&["public.u.list", "type was dropped"]);
}
