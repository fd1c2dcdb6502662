//! Tests all `objects` options in one task: patterns, exclusions, topic templates, renaming, column
//! and row filters, and operations. Also covers new tables and partitioned tables published through
//! their root.

use tidewire_cluster_tests::prelude::*;

use super::PUBLISHED;
use crate::cdc::support::{json_text, json_values, run_separately};

const TABLES: &str = r#"
    CREATE TABLE order_a (id int PRIMARY KEY, amount numeric, note text, secret text);
    ALTER TABLE order_a REPLICA IDENTITY FULL;
    CREATE TABLE "Order B" (LIKE order_a INCLUDING ALL);
    ALTER TABLE "Order B" REPLICA IDENTITY FULL;
    CREATE TABLE order_tmp (id int PRIMARY KEY);
    CREATE TABLE events (at int, what text);
    CREATE TABLE measures (id int PRIMARY KEY, v int) PARTITION BY RANGE (id);
    CREATE TABLE measures_1 PARTITION OF measures FOR VALUES FROM (0) TO (100);
    CREATE TABLE measures_2 PARTITION OF measures FOR VALUES FROM (100) TO (200);
"#;

const OPTIONS: &str = r#"
    target.createTopics: {enabled: true, partitions: 2, replicationFactor: 1}
    objects.0.tables: ["public.order_*", 'public."Order B"']
    objects.0.exclude: ["public.order_tmp*"]
    objects.0.topic: "{database}.{schema}.{table}"
    objects.0.rename: {database: Shop, schema: sales, columns: {note: remark}}
    objects.0.columns: {exclude: [secret]}
    objects.0.where: amount > 10
    objects.0.operations: [insert, update, delete, truncate]
    objects.1.tables: [public.events]
    objects.1.topic: objects-events
    objects.1.rename: {table: EVENTS}
    objects.1.where: at > 0
    objects.1.operations: [insert]
    objects.2.tables: ["public.measures*"]
    objects.2.topic: "objects-{table}"
    objects.2.columns: {include: [id, v]}
"#;

const CHANGES: &str = r#"
    INSERT INTO order_a VALUES (1, 5, 'low', 'x'), (2, 50, 'high', 'x'), (3, NULL, 'none', 'x');
    UPDATE order_a SET amount = 60 WHERE id IN (1, 2);
    UPDATE order_a SET amount = 1 WHERE id = 2;
    DELETE FROM order_a;
    INSERT INTO "Order B" VALUES (1, 11, 'b', 'x');
    INSERT INTO order_tmp VALUES (1);
    INSERT INTO events VALUES (0, 'out'), (1, 'in');
    UPDATE events SET what = 'changed';
    DELETE FROM events;
    INSERT INTO measures VALUES (1, 1), (101, 2);
    UPDATE measures SET v = 3 WHERE id = 101;
    TRUNCATE order_a
"#;

/// Returns the operation, database, table and row of each record.
fn records(task: &CdcTask, topic: &str) -> Vec<Value> {
    let summary = |it: &Value| json!([it["type"], it["database"], it["table"], it["data"][0]]);
    json_values(task, topic).iter().map(summary).collect()
}

fn orders(task: &CdcTask, table: &str) -> Vec<Value> {
    records(task, &format!("objects.public.{table}"))
}

/// An element of [`orders`].
fn order(operation: &str, table: &str, [id, amount, remark]: [&str; 3]) -> Value {
    let row = json!({"id": id, "amount": amount, "remark": remark});
    json!([operation, "Shop", format!("sales.{table}"), row])
}

fn wait_until_published(task: &mut CdcTask, table: &str) {
    until(&format!("{table} is published"), || task.texts(PUBLISHED).iter().any(|it| it == table));
}

#[test(guarantee = "Patterns, filters and renaming work as documented")]
fn honors_all_objects_options() {
    let task = CdcTask::named("objects").schema(TABLES).format(Format::CanalJson);
    let mut task = task.with(OPTIONS).start();
    run_separately(&mut task, CHANGES);

    let actual = orders(&task, "order_a");
    for (operation, row) in [
        ("INSERT", ["2", "50", "high"]),
        ("INSERT", ["1", "60", "low"]),
        ("UPDATE", ["2", "60", "high"]),
        ("DELETE", ["2", "60", "high"]),
        ("DELETE", ["1", "60", "low"]),
    ] {
        assert!(actual.contains(&order(operation, "order_a", row)), "{row:?} is not in {actual:?}");
    }
    let truncates = actual.iter().filter(|record| record[0] == "TRUNCATE").count();
    assert_eq!((actual.len(), truncates), (7, 2), "a truncate goes to both partitions: {actual:?}");
    assert_eq!(orders(&task, "Order_B").len(), 1, "a topic name has _ for invalid characters");
    let event = json!(["INSERT", "objects", "EVENTS", {"at": "1", "what": "in"}]);
    assert_eq!(records(&task, "objects-events"), [event]);
    let measures = records(&task, "objects-measures");
    assert_eq!(measures.len(), 3);
    assert!(measures.iter().all(|it| it[1] == "objects" && it[2] == "measures"), "{measures:?}");

    check_new_table_is_replicated(&mut task);
    check_keyless_table_is_deferred(&mut task);

    assert_eq!(task.texts(PUBLISHED).len(), 6);
    task.run("terminate --wait --timeout 2m");
    task.run("delete");
    assert_eq!(task.texts(PUBLISHED), [""; 0], "both publications are dropped");
}

fn check_new_table_is_replicated(task: &mut CdcTask) {
    let create = "CREATE TABLE order_c (LIKE order_a INCLUDING ALL);
                  ALTER TABLE order_c REPLICA IDENTITY FULL";
    task.sql(&format!("{create}; CREATE TABLE order_tmp_c (id int)"));
    wait_until_published(task, "order_c");
    // Changes are captured from this point, even if the stream has not restarted yet.
    task.sql("INSERT INTO order_c VALUES (1, 20, 'later', 'x')");
    task.sql("INSERT INTO order_a VALUES (9, 90, 'goes on', 'x')");
    assert_eq!(orders(task, "order_c"), [order("INSERT", "order_c", ["1", "20", "later"])]);
    assert_eq!(orders(task, "order_a").len(), 8, "no duplicates");
    // A recreated table is treated as a new table.
    task.sql(&format!("DROP TABLE order_c; {create}"));
    wait_until_published(task, "order_c");
    task.sql("INSERT INTO order_c VALUES (2, 21, 'again', 'x')");
    assert_eq!(orders(task, "order_c").len(), 2);
}

/// Adds the primary key after loading the table, as `pg_restore` does.
fn check_keyless_table_is_deferred(task: &mut CdcTask) {
    task.sql(
        "CREATE TABLE order_d (LIKE order_a); INSERT INTO order_d VALUES (1, 30, 'loaded', 'x')",
    );
    task.wait_for_log(&["public.order_d: has no usable replica identity"]);
    // Other tables are still replicated, and the application can still update the new one.
    task.sql("UPDATE order_d SET amount = 31");
    task.sql("INSERT INTO order_a VALUES (10, 90, 'beside order_d', 'x')");
    // The task cannot catch up while a table waits.
    let topic = "objects.public.order_a";
    until("the later row is delivered", || json_text(topic).contains("beside order_d"));
    assert_eq!(task.kafka.records(topic).len(), 9);
    task.sql("ALTER TABLE order_d ADD PRIMARY KEY (id), REPLICA IDENTITY FULL");
    wait_until_published(task, "order_d");
    task.sql("INSERT INTO order_d VALUES (2, 40, 'keyed', 'x')");
    assert_eq!(orders(task, "order_d"), [order("INSERT", "order_d", ["2", "40", "keyed"])]);
}

#[test]
fn role_needs_only_the_columns_of_an_existing_publication() {
    let schema = "CREATE TABLE t (id int PRIMARY KEY, plan text, secret text);
         INSERT INTO t VALUES (1, 'free', 'hidden');
         CREATE PUBLICATION theirs FOR TABLE t (id, plan) WITH (publish_via_partition_root);
         CREATE ROLE listed_columns LOGIN REPLICATION PASSWORD 'password';
         GRANT SELECT (id, plan) ON t TO listed_columns";
    let task = CdcTask::named("listed-columns").schema(schema).with(
        "source.publication: {mode: existing, name: theirs}
         source.user: listed_columns
         source.password: {value: password}
         snapshot.mode: initial",
    );
    let mut task = task.start();
    task.catch_up();
    task.insert(2..=2);
    assert_eq!(task.ids(), [1, 2]);
}
