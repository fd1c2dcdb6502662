//! The tables of a task: their selection, changes to their definitions, and their existing rows.

mod catalog;
mod changelogs;
mod children;
mod comparisons;
mod copies;
mod drift;
mod filters;
mod generated_columns;
mod hypertables;
mod live_changes;
mod objects;
mod partitioned;
mod polardb;
mod postgres_19;
mod recovery;
mod repair;
mod repair_keys;
mod repair_schedule;
mod replaced_server;
mod replica_identity;
mod restrictions;
mod revealing_edits;
mod rule_edits;
mod scans;
mod schema_changes;
mod selection;
mod shapes;
mod snapshot_faults;
mod snapshots;
mod topic_names;
mod topic_settings;
mod truncates;
mod unsendable_rows;
mod values;
mod verify;

use std::collections::BTreeMap;

use postgres::{Client, SimpleQueryMessage};
use tidewire_cluster_tests::cdc::CdcBuilder;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::cluster::CliOutput;
use tidewire_testbed::fault_points::FaultPoints;
use tidewire_testbed::oracle::fold::{Fold, FoldedRow};
use tidewire_testbed::servers::postgres::PostgresAddress;

use super::support::DEBEZIUM;

const PUBLISHED: &str = "SELECT tablename::text FROM pg_publication_tables ORDER BY 1";

/// Returns a machine with the document that `init` writes for a database, and the command's notes.
fn init(
    database: &PostgresAddress,
    kafka: &Broker,
    format: Format,
    flags: &str,
) -> (Machine, String) {
    let PostgresAddress { host, port, user, password, database, .. } = database;
    let mut machine = Machine::default();
    machine.variables.push(("PGPASSWORD", password.clone()));
    machine.variables.push((FaultPoints::FLAGS, "short_intervals".to_owned()));

    let source = format!("postgres://{user}@{host}:{port}/{database}");
    let line = format!(
        "init --source {source} --brokers {} --format {} {flags}",
        kafka.bootstrap(),
        format.name()
    );
    let [document, notes] = machine.exits(&line, 0);
    let mut document: Value = serde_saphyr::from_str(&document).unwrap();
    document["format"]["headers"] = "identity".into();
    machine.write("tasks.yaml", document);
    (machine, notes)
}

/// Starts a task that sends all tables to the topic of its name, and waits for its snapshot.
fn start_for_all_tables(task: CdcBuilder<'_>, schema: &str, lines: &str) -> CdcTask {
    let task = task.schema(&format!("{TABLE}; {schema}")).with(DEBEZIUM).with(
        "objects.0.tables: ['public.*']
         snapshot: {mode: initial, onDrift: repair}
         target.createTopics: {enabled: true, partitions: 1}",
    );
    let task = task.with(lines).start();
    task.catch_up();
    task
}

/// Returns the rows of a query by `id`, without their NULLs.
fn table_rows(client: &mut Client, query: &str) -> BTreeMap<String, FoldedRow> {
    let rows = client.simple_query(query).unwrap().into_iter().filter_map(|message| {
        let SimpleQueryMessage::Row(row) = message else { return None };
        let value = |name: &str| Some((name.to_owned(), Some(row.get(name)?.to_owned())));
        let values = row.columns().iter().filter_map(|column| value(column.name()));
        Some((row.get("id")?.to_owned(), values.collect()))
    });
    rows.collect()
}

/// Waits until the task has caught up, and asserts that the records of `topic` fold to the rows of
/// `query`.
#[track_caller]
fn assert_folds_to(task: &mut CdcTask, format: Format, topic: &str, query: &str) -> Fold {
    task.catch_up();
    let mut fold = Fold::of(format, &task.kafka.records(topic)).unwrap();
    // A column that was added later is absent from earlier records.
    fold.rows.values_mut().for_each(|row| row.retain(|_, value| value.is_some()));
    let expected = table_rows(&mut task.client, query);
    let differs =
        expected.keys().chain(fold.rows.keys()).find(|id| expected.get(*id) != fold.rows.get(*id));
    assert_eq!(differs.map(|id| (expected.get(id), fold.rows.get(id))), None, "in {topic}");
    fold
}

#[track_caller]
fn verify(task: &CdcTask, flags: &str, code: i32, fragments: &[&str]) -> CliOutput {
    task.exits(&format!("verify {flags}"), code, fragments)
}

#[track_caller]
fn report(task: &CdcTask, flags: &str, code: i32) -> Value {
    serde_json::from_str(&verify(task, &format!("-o json {flags}"), code, &[]).stdout).unwrap()
}

/// Returns the tables' reports.
#[track_caller]
fn assert_matches(task: &CdcTask, flags: &str) -> Value {
    let mut report = report(task, flags, 0);
    assert_eq!(report["result"], "match", "{report}");
    report["tables"].take()
}

#[track_caller]
fn assert_inconclusive(task: &CdcTask, flags: &str, reason: &str) {
    assert_mentions(&report(task, flags, 4)["tables"][0]["reasons"].to_string(), &[reason]);
}

/// Returns the status of the table `public.NAME`, or null.
fn table_status<'a>(status: &'a Value, name: &str) -> &'a Value {
    let name = format!("public.{name}");
    items(&status["tables"]).find(|table| table["name"] == name).unwrap_or(&Value::Null)
}

/// Waits until a table's status satisfies `condition`, and returns it. The task must not fail.
#[track_caller]
fn wait_for_table(task: &CdcTask, name: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let status = task.wait_for(|status| {
        assert_ne!(status["phase"], "Failed", "{status}");
        condition(table_status(status, name))
    });
    table_status(&status, name).clone()
}

#[track_caller]
fn wait_for_drift(task: &CdcTask, name: &str, cause: &str) -> Value {
    wait_for_table(task, name, |table| table.to_string().contains(&format!(r#""cause":"{cause}""#)))
}

/// Folds the Debezium records of one table by `id`, as a consumer that replaces whole rows would.
/// Returns the first row in which the result and the table differ.
fn first_difference(task: &mut CdcTask, table: &str) -> Option<String> {
    let without_nulls = |mut row: Value| {
        row.as_object_mut().unwrap().retain(|_, value| !value.is_null());
        (row["id"].to_string(), row)
    };
    let status = task.wait_for(|status| table_status(status, table)["topic"].is_string());
    let mut records = task.kafka.records(table_status(&status, table)["topic"].as_str().unwrap());
    records.retain(|record| record.value.is_some());
    records.sort_by_key(|record| (record.partition, record.offset));
    let mut folded = BTreeMap::new();
    for event in records.iter().map(Record::json).filter(|it| it["source"]["table"] == table) {
        folded.remove(&event["before"]["id"].to_string());
        folded.extend((event["op"] != "d").then(|| without_nulls(event["after"].clone())));
    }
    let rows = task.texts(&format!("SELECT to_json(r)::text FROM {table} r"));
    let rows: BTreeMap<_, _> = rows.iter().map(|row| without_nulls(row.parse().unwrap())).collect();
    let id = rows.keys().chain(folded.keys()).find(|id| rows.get(*id) != folded.get(*id))?;
    Some(format!("{table} has {:?}, the topic {:?}", rows.get(id), folded.get(id)))
}

#[track_caller]
fn assert_topic_equals(task: &mut CdcTask, table: &str) {
    task.catch_up();
    assert_eq!(first_difference(task, table), None);
}

/// Loses the slot while `statements` run.
fn lose(task: &mut CdcTask, statements: &str) {
    task.catch_up();
    task.pause();
    task.sql(&format!("SELECT pg_drop_replication_slot('{}')", task.slot));
    task.sql(statements);
    task.rewind("now");
}
