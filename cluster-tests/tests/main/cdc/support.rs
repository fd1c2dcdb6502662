//! Helpers that several subjects share.

use std::ops::RangeInclusive;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;

use postgres::Client;
use tidewire_cluster_tests::cdc::CdcBuilder;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::postgres::PostgresAddress;

pub(super) const V15: &str = "15.14.0";
pub(super) const V16: &str = "16.10.0";
pub(super) const V17: &str = "17.6.0";
pub(super) const V18: &str = "18.0.0";
pub(super) const V19: &str = "19.0.0";

pub(super) const AT_LEAST_ONCE: &str = "delivery: at_least_once";
/// Debezium's format without schemas, whose values are the plain change events.
pub(super) const DEBEZIUM: &str = "format: {type: debezium_json}";

/// Begins a task whose role is called `name` too. The role has the password `one`, owns the tables
/// of `schema`, and is not a superuser.
pub(super) fn with_own_role(name: &str, schema: &str) -> CdcBuilder<'static> {
    let schema = format!(
        "CREATE ROLE {name} LOGIN REPLICATION PASSWORD 'one';
         GRANT CREATE ON DATABASE {name} TO {name}; GRANT ALL ON SCHEMA public TO {name};
         SET ROLE {name}; {schema}; RESET ROLE"
    );
    let account = format!("source.user: {name}\nsource.password: {{value: one}}");
    CdcTask::named(name).schema(&schema).with(&account)
}

/// Inserts rows, and asserts that the topic has each row of the table once.
#[track_caller]
pub(super) fn deliver(task: &mut CdcTask, ids: RangeInclusive<i32>) {
    task.insert(ids);
    task.verify_inserts();
}

/// Runs each of the semicolon-separated statements in its own transaction.
pub(super) fn run_separately(task: &mut CdcTask, statements: &str) {
    statements.split(';').for_each(|statement| task.sql(statement));
}

/// Whether a query returns a row.
pub(super) fn has_row(client: &mut Client, query: &str) -> bool {
    !client.query(query, &[]).unwrap().is_empty()
}

/// Whether the task's slot exists and satisfies an SQL condition on `pg_replication_slots`.
pub(super) fn has_slot(task: &mut CdcTask, condition: &str) -> bool {
    let slot = format!("SELECT FROM pg_replication_slots WHERE slot_name = '{}'", task.slot);
    has_row(&mut task.client, &format!("{slot} AND {condition}"))
}

/// The number of a server's logical slots that satisfy an SQL condition on `pg_replication_slots`.
pub(super) fn logical_slots(server: &PostgresAddress, condition: &str) -> usize {
    let query =
        format!("SELECT FROM pg_replication_slots WHERE slot_type = 'logical' AND {condition}");
    until("the server answers", || anyhow::Ok(Some(server.connect()?.query(&query, &[])?.len())))
}

/// Waits until the failover verdict is `survives` and mentions `reason`, and returns it.
#[track_caller]
pub(super) fn wait_for_verdict(task: &CdcTask, survives: &str, reason: &str) -> Value {
    let mut status = task.wait_for(|status| {
        let verdict = &status["sourceFailover"];
        verdict["survives"] == survives && verdict.to_string().contains(reason)
    });
    status["sourceFailover"].take()
}

/// Moves the end of the WAL ahead by this many segments of 16 MiB. It needs a dedicated server.
pub(super) fn switch_wal(task: &mut CdcTask, segments: u32) {
    for _ in 0..segments {
        task.sql("SELECT pg_logical_emit_message(false, 'x', 'x'); SELECT pg_switch_wal()");
    }
}

/// Runs statements in a transaction of the application `migration`, and leaves it open. It needs a
/// dedicated server, because no slot can be created meanwhile.
pub(super) fn open_transaction(task: &CdcTask, statements: &str) -> Client {
    let mut client = task.address.connect().unwrap();
    client
        .batch_execute(&format!("SET application_name = migration; BEGIN; {statements}"))
        .unwrap();
    client
}

/// Calls `write` with 1, 2 and so on, at most 50 times a second, until `check` has ended.
pub(super) fn while_writing(mut write: impl FnMut(i32) + Send, check: impl FnOnce()) {
    thread::scope(|scope| {
        let (_running, ended) = mpsc::sync_channel::<()>(0);
        let is_running =
            move || ended.recv_timeout(Duration::from_millis(20)) == Err(RecvTimeoutError::Timeout);
        scope.spawn(move || (1..).take_while(|_| is_running()).for_each(&mut write));
        check();
    });
}

/// Runs statements over a connection that is reopened after any error, which is ignored.
pub(super) fn tolerant_writer(task: &CdcTask) -> impl FnMut(&str) + Send + use<> {
    let (address, mut client) = (task.address.clone(), None);
    move |statements| {
        client = client.take().or_else(|| address.connect().ok());
        client.take_if(|client| client.batch_execute(statements).is_err());
    }
}

/// Waits until the task has caught up, and returns the JSON values in `topic`, ordered by partition
/// and offset.
#[track_caller]
pub(super) fn json_values(task: &CdcTask, topic: &str) -> Vec<Value> {
    task.catch_up();
    let mut records = task.kafka.records(topic);
    records.sort_by_key(|record| (record.partition, record.offset));
    records.iter().map(Record::json).collect()
}

/// The keys of a topic's records, as text.
pub(super) fn keys(task: &CdcTask, topic: &str) -> Vec<String> {
    let key = |record: Record| String::from_utf8(record.key.unwrap_or_default()).unwrap();
    task.kafka.records(topic).into_iter().map(key).collect()
}

/// How often the task's shard has restarted on its current node.
pub(super) fn restarts(status: &Value) -> u64 {
    status["shards"][0]["restarts"].as_u64().unwrap()
}

/// The document of a task called `name` that takes over the slot and the publication of `task`.
pub(super) fn successor(task: &CdcTask, name: &str) -> Document {
    let existing = format!("{{mode: existing, name: {}}}", task.slot);
    let lines = format!("name: {name}\nsource.slot: {existing}\nsource.publication: {existing}");
    task.document.clone().with(&lines)
}

/// Runs `task apply` with `flags`, and asserts that the precheck fails with all of `fragments`.
#[track_caller]
pub(super) fn assert_apply_fails(
    task: &CdcTask,
    document: &Document,
    flags: &str,
    fragments: &[&str],
) {
    let file = task.cluster.file(document);
    task.cluster.exits(&format!("task apply -f {file} --timeout 2m {flags}"), 5, fragments);
}

/// Returns the values of a topic on the shared broker as one text. Tombstones add nothing.
pub(super) fn json_text(topic: &str) -> String {
    kafka().records(topic).iter().filter(|it| it.value.is_some()).map(Record::text).collect()
}

/// Limits a writer of [`while_writing`] to ten rounds a second, so that a rate-limited task keeps
/// up.
pub(super) fn slowly(mut write: impl FnMut(i32) + Send) -> impl FnMut(i32) + Send {
    move |round| {
        thread::sleep(Duration::from_millis(80));
        write(round);
    }
}
