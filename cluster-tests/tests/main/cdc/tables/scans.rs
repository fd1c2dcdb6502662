//! Tables that a scan in key order would read wrongly or not at all.

use tidewire_cluster_tests::cdc::CdcBuilder;
use tidewire_cluster_tests::prelude::*;

use super::{
    assert_inconclusive, assert_matches, assert_topic_equals, wait_for_drift, wait_for_table,
};
use crate::cdc::support::{DEBEZIUM, V17, V18, json_values};

fn loading(name: &str, schema: &str) -> CdcBuilder<'static> {
    CdcTask::named(name).schema(schema).with(DEBEZIUM).with("snapshot.mode: initial")
}

/// Uses a role without privileges beyond `grants`, and a publication of `published`.
fn restricted(name: &str, schema: &str, grants: &str, published: &str) -> CdcBuilder<'static> {
    let schema = format!(
        "{schema}; CREATE ROLE {name} LOGIN REPLICATION PASSWORD 'one'; GRANT {grants} TO {name};
         CREATE PUBLICATION theirs FOR TABLE {published} WITH (publish_via_partition_root)"
    );
    let account = format!("source.user: {name}\nsource.password: {{value: one}}");
    loading(name, &schema).with(&account).with("source.publication: {mode: existing, name: theirs}")
}

#[test(main_path, guarantee = "A snapshot of a table with a composite key is complete")]
fn chunk_that_ends_inside_a_composite_key_skips_no_row() {
    let schema = "CREATE TABLE t (shop int, day int, id int, PRIMARY KEY (shop, day, id));
         INSERT INTO t SELECT g / 194, g / 97, g FROM generate_series(0, 299) g";
    // A chunk has at most the rows of one second, which are fewer than those of a day.
    let mut task = loading("composite-cursor", schema).with("snapshot.rowsPerSecond: 80").start();
    assert_topic_equals(&mut task, "t");
    assert_eq!(task.kafka.records(&task.name).len(), 300);
}

#[test(guarantee = "A damaged index fools neither a snapshot nor `task verify`")]
fn index_in_another_order_is_named_and_does_not_fool_verify() {
    let schema = r#"CREATE TABLE t (id text COLLATE "C" PRIMARY KEY);
         INSERT INTO t SELECT chr(65 + g % 26 + g % 2 * 32) || md5(g::text) FROM generate_series(1, 3000) g;
         UPDATE pg_attribute SET attcollation = c.oid FROM pg_collation c
          WHERE collname = 'en-US-x-icu' AND attname = 'id' AND attrelid IN ('t'::regclass, 't_pkey'::regclass);
         UPDATE pg_index SET indcollation = c.oid::text::oidvector FROM pg_collation c
          WHERE collname = 'en-US-x-icu' AND indrelid = 't'::regclass"#;
    let mut task = loading("resorted", schema).with("snapshot.mode: never").start();
    assert_eq!(super::report(&task, "", 1)["tables"][0]["missing"], 3_000);
    task.run("snapshot --table t");
    let table = wait_for_table(&task, "t", |table| table["error"].is_object());
    assert_mentions(&table["error"].to_string(), &["REINDEX INDEX", "t_pkey"]);
    assert_eq!(task.status()["health"], "degraded");
    task.sql("REINDEX INDEX t_pkey");
    assert_topic_equals(&mut task, "t");
}

#[test]
fn keys_of_postgresql_18_load_all_rows() {
    let server = dedicated_postgres(V18, &[]);
    let schema = "CREATE TABLE t (id int UNIQUE); ALTER TABLE t REPLICA IDENTITY FULL;
         INSERT INTO t VALUES (1), (2), (NULL); ALTER TABLE t ADD CONSTRAINT n NOT NULL id NOT VALID;
         CREATE TABLE periods (id int4range, valid daterange, PRIMARY KEY (id, valid WITHOUT OVERLAPS));
         INSERT INTO periods VALUES ('[1,2)', '[2024-01-01,2025-01-01)'), ('[1,2)', '[2025-01-01,)')";
    let task = loading("keys-18", schema).server(&server);
    let task = task.with("objects.0.tables: [public.periods, public.t]").start();
    assert_eq!(json_values(&task, "keys-18").len(), 5);
    let tables = assert_matches(&task, "");
    assert_eq!([&tables[0]["rows"], &tables[1]["rows"]], [2, 3]);
}

#[test]
fn renamed_enum_label_in_the_key_does_not_stop_the_snapshot() {
    let schema =
        "CREATE TYPE kind AS ENUM ('old'); CREATE TABLE t (k kind, id int, PRIMARY KEY (k, id));
         INSERT INTO t SELECT 'old', g FROM generate_series(1, 400) g";
    let mut task = loading("relabelled", schema).with("snapshot.rowsPerSecond: 100").start();
    let table = wait_for_table(&task, "t", |table| table["snapshot"]["rows"].as_u64() > Some(0));
    assert_eq!(table["state"], "snapshotting");
    task.sql("ALTER TYPE kind RENAME VALUE 'old' TO 'new'");
    assert_topic_equals(&mut task, "t");
}

#[test]
fn column_privileges_suffice_for_a_matching_column_list() {
    let schema = "CREATE TABLE t (id int PRIMARY KEY, plan text, secret text); INSERT INTO t VALUES (1, 'a', 'b')";
    let task = restricted("columnwise", schema, "SELECT (id, plan) ON t", "t (id, plan)");
    let task = task.with("objects.0.columns: {include: [id, plan]}").start();
    assert_eq!(json_values(&task, &task.name)[0]["after"], json!({"id": 1, "plan": "a"}));
    assert_matches(&task, "");
}

#[test]
fn precheck_gives_the_grant_for_the_schema_of_a_key_type() {
    let schema = "CREATE SCHEMA extensions; CREATE EXTENSION citext SCHEMA extensions;
         CREATE TABLE t (id extensions.citext PRIMARY KEY); INSERT INTO t VALUES ('a'), ('B')";
    let mut task = restricted("keyschema", schema, "SELECT ON t", "t").create();
    let grant = r#"GRANT USAGE ON SCHEMA "extensions" TO "keyschema";"#;
    let (_, checks) = cluster().precheck(&task.document);
    let failed = checks.iter().find(|it| it["result"] == "fail").unwrap();
    assert_eq!(commands(failed), [grant]);
    task.sql(grant);
    task.launch("");
    assert_topic_equals(&mut task, "t");
}

#[test]
fn rows_of_an_inheritance_child_make_verify_inconclusive() {
    let schema =
        format!("{TABLE}; CREATE TABLE child () INHERITS (t); INSERT INTO child VALUES (1)");
    let task = loading("child-rows", &schema).start();
    task.catch_up();
    assert_inconclusive(&task, "", "child table");
}

#[test]
fn money_has_the_decimal_places_of_the_database() {
    let server = dedicated_postgres(V17, &[]);
    server.define_currency_without_cents("yen").unwrap();
    let schema = "ALTER DATABASE yen SET lc_monetary = yen; SET lc_monetary = yen;
         CREATE TABLE t (id int PRIMARY KEY, price money); INSERT INTO t VALUES (1, 1500)";
    let mut task = loading("yen", schema)
        .server(&server)
        .with("format: {type: debezium_json, decimal: string}")
        .start();
    task.catch_up();
    task.sql("INSERT INTO t VALUES (2, 1500)");
    let prices =
        Vec::from_iter(json_values(&task, "yen").iter().map(|it| it["after"]["price"].clone()));
    assert_eq!(prices, ["1500", "1500"]);
    assert_matches(&task, "");

    // A task keeps the scale with which it began, as one from an earlier release keeps two places.
    task.pause();
    task.sql("ALTER DATABASE yen RESET lc_monetary");
    task.resume();
    wait_for_drift(&task, "t", "money_scale");
    assert_eq!(super::report(&task, "", 1)["tables"][0]["columns"], json!(["price"]));
}

#[test]
fn infinite_interval_is_delivered() {
    let server = dedicated_postgres(V17, &[]);
    let schema =
        "CREATE TABLE t (id int PRIMARY KEY, span interval); INSERT INTO t VALUES (1, 'infinity')";
    let mut task = loading("endless", schema).server(&server).start();
    task.catch_up();
    task.sql("INSERT INTO t VALUES (2, '-infinity')");
    let spans =
        Vec::from_iter(json_values(&task, "endless").iter().map(|it| it["after"]["span"].clone()));
    assert_eq!(spans, [i64::MAX, i64::MIN]);
}
