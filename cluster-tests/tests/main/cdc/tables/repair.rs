//! `task verify --repair`.

use tidewire_cluster_tests::prelude::*;

use super::{assert_topic_equals, lose, wait_for_table};
use crate::cdc::support::{
    AT_LEAST_ONCE, DEBEZIUM, json_text, json_values, slowly, tolerant_writer, while_writing,
};

#[test(
    main_path,
    guarantee = "A repair writes only the differences, once, despite writes and a failover"
)]
fn lost_slot_is_repaired_under_writes_and_a_node_kill() {
    let task = CdcTask::named("repaired").cluster(TestCluster::start(1, 2)).kafka(&Broker::lease());
    let mut task = task.partitions(3).with(DEBEZIUM).start();
    task.insert(1..=1_500);
    // Multiples of 3 are never touched. The writer competes for the rows that need a repair.
    let mut sql = tolerant_writer(&task);
    let write = move |round: i32| {
        let id = round * 37 % 500 * 3 + 1 + round % 2;
        sql(&match round % 3 {
            0 => format!("DELETE FROM t WHERE id = {id}"),
            _ => {
                format!("INSERT INTO t VALUES ({id}) ON CONFLICT (id) DO UPDATE SET note = {round}")
            }
        });
    };
    while_writing(slowly(write), || {
        // More rows are missing than a repair reads from its file at once.
        lose(
            &mut task,
            "UPDATE t SET note = 'lost' WHERE id % 3 = 1; DELETE FROM t WHERE id % 3 = 2;
             INSERT INTO t SELECT g, 'lost' FROM generate_series(2001, 3500) g",
        );
        task.update("limits.rowsPerSecond: 20");
        task.wait("Synchronizing");
        task.exits("verify --repair --yes --timeout 8s", 6, &["the repair continues"]);
        wait_for_table(&task, "t", |table| table["repair"]["written"].as_u64() > Some(0));
        faults::kill_owner(&mut task).unwrap();
        wait_for_table(&task, "t", |table| table["repair"].is_object());
        task.update("limits: {}");
        task.wait_for(|it| it["phase"] == "Synchronizing" && it["tables"][0]["repair"].is_null());
    });
    assert_topic_equals(&mut task, "t");
    let records = task.kafka.records("repaired");
    let events = records.iter().filter(|record| record.value.is_some()).map(Record::json);
    let mut ids: Vec<_> =
        events.filter(|it| it["op"] == "r").map(|it| it["after"]["id"].as_i64().unwrap()).collect();
    assert!(ids.len() >= 1_500 && ids.iter().all(|id| id % 3 != 0 || *id > 2_000), "{ids:?}");
    ids.sort_unstable();
    assert!(ids.is_sorted_by(|a, b| a < b), "a row was repaired twice");
    assert_mentions(&task.cluster.run("audit task repaired"), &["repair"]);
}

#[test]
fn writes_only_the_differences_in_every_format() {
    let schema =
        "CREATE TABLE t (id int, day date, name text, note text, PRIMARY KEY (day, name, id));
         ALTER TABLE t REPLICA IDENTITY FULL";
    for format in ["debezium_json", "dts_avro", "canal_json", "shareplex_json"] {
        let name = format!("repaired-{}", format.replace('_', "-"));
        let task = CdcTask::named(&name).schema(schema).partitions(2);
        let mut task = task.with(&format!("format: {{type: {format}}}")).start();
        task.sql(
            "INSERT INTO t SELECT g, '2024-02-29', 'o''\\ é', 'x' FROM generate_series(1, 9) g",
        );
        lose(&mut task, "DELETE FROM t WHERE id < 3; UPDATE t SET note = 'y' WHERE id = 3");
        task.exits("verify --repair", 2, &["--yes"]);
        let counts = || {
            let table = &task.query("verify --repair --yes")["tables"][0];
            json!([table["result"], table["written"], table["deleted"]])
        };
        assert_eq!(
            [counts(), counts()],
            [json!(["repaired", 1, 2]), json!(["repaired", 0, 0])],
            "{format}"
        );
        super::assert_matches(&task, "");
    }
}

#[test]
fn says_why_a_repair_is_impossible() {
    let schema =
        format!("{TABLE}; CREATE TABLE log (line text); ALTER TABLE log REPLICA IDENTITY FULL");
    let task = CdcTask::named("unrepairable").schema(&schema).with(DEBEZIUM);
    let mut task = task.with("objects.0.tables: [public.t, public.log]").start();
    let output = task.exits("verify --repair --table log --yes", 4, &[]);
    assert_mentions(&(output.stdout + &output.stderr), &["no key"]);

    // The rows of another task's table of the same name are not extra.
    let other =
        CdcTask::named("unrepairable-other").with(DEBEZIUM).with("objects.0.topic: unrepairable");
    let mut other =
        other.with("objects.0.rename: {database: unrepairable}").with(AT_LEAST_ONCE).create();
    other.launch("--override topic_collision");
    other.exits("verify --repair --yes", 4, &["exactly_once"]);
    other.insert(1..=1);
    other.catch_up();
    task.insert(2..=2);
    assert_mentions(
        &task.exits("verify --repair --table t --yes", 4, &[]).stdout,
        &["were not deleted"],
    );
    assert_eq!(json_values(&task, "unrepairable").len(), 2);
}

#[test]
fn keys_of_an_earlier_type_are_reported_after_the_other_rows_are_written() {
    let mut task = CdcTask::named("repaired-retyped").with(DEBEZIUM).start();
    task.insert(1..=1);
    task.catch_up();
    task.sql("ALTER TABLE t ALTER id TYPE inet USING '192.0.2.0'::inet + id");
    assert_mentions(&task.exits("verify --repair --yes", 4, &[]).stdout, &["no longer accept"]);
    assert_eq!(json_values(&task, &task.name).len(), 2);
}

#[test(guarantee = "A repair deletes no rows of another task")]
fn repair_deletes_nothing_in_a_topic_that_a_rewrite_shares_with_another_task() {
    let lines = r"format: {type: debezium_json, flatten: {deletes: rewrite}}
        objects.0.tables: ['public.*']
        objects.0.topic: 'merged.{table}'
        objects.0.topicRewrites: [{from: 'merged\.(.*)_\d+', to: 'merged-{1}'}]
        target.createTopics: {enabled: true, partitions: 1, replicationFactor: 1}
        snapshot: {mode: initial, onDrift: repair}";
    let cluster = TestCluster::start(1, 1);
    let [mut first, _second] = [1, 2].map(|number| {
        let schema = format!(
            "CREATE TABLE orders_{number} (id int PRIMARY KEY);
             INSERT INTO orders_{number} SELECT {number} * 100 + g FROM generate_series(1, 20) g"
        );
        let task = CdcTask::named(&format!("merged-{number}")).schema(&schema).with(lines);
        let mut task = task.cluster(cluster.clone()).create();
        task.launch("--override topic_collision");
        task.catch_up();
        task
    });
    first.sql("ALTER TABLE orders_1 ADD note text DEFAULT 'x'");
    let deletes = || json_text("merged-orders").matches(r#""__deleted":"true""#).count();
    until("the repair fails or deletes", || {
        first.status().to_string().contains("others share the topic") || deletes() > 0
    });
    assert_eq!(deletes(), 0);
}

#[test]
fn rewrite_that_could_produce_any_topic_does_not_hinder_the_repair_of_another_task() {
    let other = CdcTask::named("unrelated").with(
        r"objects.0.tables: ['public.*']
          objects.0.topic: 'unrelated.{table}'
          objects.0.topicRewrites: [{from: '(.*)\..*', to: '{1}'}]",
    );
    let other = other.cluster(TestCluster::start(1, 1)).start();
    let mut task = CdcTask::named("unhindered").cluster(other.cluster.clone()).start();
    task.insert(1..=1);
    task.sql("TRUNCATE t");
    other.pause();
    assert_eq!(task.query("verify --repair --yes")["tables"][0]["deleted"], 1);
}

#[test]
fn rows_of_an_earlier_task_are_deleted_only_on_request() {
    for (name, end) in [("terminated", "terminate --yes --wait"), ("deleted", "delete --yes")] {
        let topic = format!("foreign-{name}");
        let lines =
            format!("{DEBEZIUM}\nobjects.0.topic: {topic}\nobjects.0.rename: {{database: shop}}");
        let mut earlier = CdcTask::named(&topic).with(&lines).start();
        earlier.insert(101..=120);
        earlier.catch_up();
        earlier.run(end);

        let mut task = CdcTask::named(&format!("{topic}-later")).with(&lines).start();
        task.insert(1..=1);
        let output = task.output("verify --repair --yes");
        let deletes = || json_text(&topic).matches(r#""op":"d""#).count();
        assert_eq!(deletes(), 0);
        assert_mentions(&output.stdout, &["deleteForeignRows"]);

        task.update("snapshot.deleteForeignRows: true");
        task.catch_up();
        task.run("verify --repair --yes");
        assert_eq!(deletes(), 20);
    }
}
