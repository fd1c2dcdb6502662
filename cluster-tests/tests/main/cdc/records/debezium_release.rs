//! The keys, truncates and payloads of a task that reproduces a release of Debezium.

use tidewire_cluster_tests::prelude::*;

const TABLES: &str = "
    CREATE TABLE deferred (id int PRIMARY KEY DEFERRABLE, note text);
    CREATE TABLE nullable (id int, code int UNIQUE, until date DEFAULT 'infinity');
    CREATE TABLE chosen (id int PRIMARY KEY, tenant int);
    CREATE TABLE emptied (id int PRIMARY KEY);
    CREATE TABLE outbox (id int PRIMARY KEY, aggregatetype text, aggregateid text, payload bytea);
    ALTER TABLE deferred REPLICA IDENTITY FULL; ALTER TABLE nullable REPLICA IDENTITY FULL";

#[test(main_path, guarantee = "With `debeziumVersion`, keys and payloads are Debezium's")]
fn keys_truncates_masks_and_payloads_are_those_of_debezium() {
    let task = CdcTask::named("release").schema(TABLES).with(
        r"format: {type: debezium_json, debeziumVersion: '3.7', keyColumns: ['public\.chosen\.tenant']}
          partition: by_record_key
          target.createTopics: {enabled: true, partitions: 3}
          objects.0.tables: [public.deferred, public.nullable, public.chosen, public.emptied]
          objects.0.topic: 'release-{table}'
          objects.0.operations: [insert, update, delete, truncate]
          objects.0.masks: [{columns: [note], replace: '*', keepNull: true}]
          objects.1: {tables: [public.outbox], topic: release-events, outbox: {binaryPayload: true}}",
    );
    let mut task = task.start();
    task.sql(
        r"INSERT INTO deferred VALUES (1, NULL); UPDATE deferred SET note = 'secret';
          INSERT INTO nullable VALUES (1, 2, NULL); INSERT INTO chosen VALUES (1, 7); DELETE FROM chosen;
          INSERT INTO emptied SELECT generate_series(1, 30); TRUNCATE emptied;
          INSERT INTO emptied SELECT generate_series(1, 10);
          INSERT INTO outbox VALUES (1, 'a', 'b', '\x00ff')",
    );
    task.catch_up();
    let records = |table: &str| kafka().records(&format!("release-{table}"));
    let keys = |table| {
        let keys = records(table).into_iter().map(|it| String::from_utf8(it.key.unwrap()).unwrap());
        Vec::from_iter(std::collections::BTreeSet::from_iter(keys))
    };
    assert_eq!(keys("deferred"), [r#"{"id":1}"#]);
    assert_eq!(keys("nullable"), [r#"{"code":2}"#]);
    assert_eq!(records("nullable")[0].json()["after"]["until"], 169_560_311);
    assert_eq!(keys("chosen"), [r#"{"tenant":7}"#, r#"{"tenant":null}"#]);
    let notes =
        Vec::from_iter(records("deferred").iter().map(|it| it.json()["after"]["note"].take()));
    assert_eq!(notes, [json!(null), json!("*")]);
    assert_eq!(records("emptied").iter().filter(|it| it.json()["op"] == "t").count(), 1);
    assert_eq!(records("events")[0].value, Some(vec![0, 255]));
    let excluding = task.document.clone().with("objects.0.columns: {exclude: [tenant]}");
    task.cluster.assert_precheck_fails(excluding, "column_types", &["is part of the key"]);
    task.cluster.exits("task verify release --table public.emptied", 0, &[]);
    task.cluster.exits("task verify release --table public.chosen", 4, &[]);
}
