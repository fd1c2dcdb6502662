//! A PostgreSQL task under test, with its own database and topic.

mod builder;
pub mod changelog;
mod proof;

use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::Result;
use postgres::Client;
use postgres::error::SqlState;
use tidewire_testbed::document::Document;
use tidewire_testbed::oracle::dts_avro::DeliveredChange;
use tidewire_testbed::oracle::{Datum, Format, Operation, OracleSlot, column};
use tidewire_testbed::servers::postgres::PostgresAddress;

use crate::cluster::TestCluster;
use crate::servers::Broker;
use crate::task::{FaultTarget, Task};
use crate::until;

pub use builder::CdcBuilder;

/// The default schema.
pub const TABLE: &str = "CREATE TABLE public.t (id int PRIMARY KEY, note text)";

/// Makes [`TABLE`] look like a hypertable of TimescaleDB, which `cargo x apps` really runs.
/// `chunk(n)` adds a chunk with the row `n`.
pub const HYPERTABLE: &str = "
    CREATE SCHEMA _timescaledb_catalog; CREATE SCHEMA _timescaledb_internal;
    CREATE SCHEMA timescaledb_information;
    CREATE TABLE _timescaledb_catalog.hypertable
      (schema_name, table_name, associated_schema_name, associated_table_prefix)
      AS VALUES ('public'::name, 't'::name, '_timescaledb_internal'::name, '_hyper_1'::name);
    CREATE TABLE timescaledb_information.chunks (chunk_schema name, chunk_name name, is_compressed bool);
    CREATE OR REPLACE PROCEDURE chunk(n int) LANGUAGE plpgsql AS $$ BEGIN
      EXECUTE format('CREATE TABLE %1$s (PRIMARY KEY (id)) INHERITS (t); INSERT INTO %1$s VALUES (%2$s)',
        '_timescaledb_internal._hyper_1_' || n || '_chunk', n);
    END $$";

/// A task and its servers. On a shared cluster, dropping it deletes the task.
#[expect(missing_debug_implementations, reason = "Client does not implement Debug")]
pub struct CdcTask {
    /// The name of the task, its database and its topic.
    pub name: String,
    /// The cluster. It is declared before the broker, so that it stops first.
    pub cluster: TestCluster,
    /// The target.
    pub kafka: Broker,
    /// The source.
    pub address: PostgresAddress,
    /// A connection to the source, for the test's own statements.
    pub client: Client,
    /// The task's document.
    pub document: Document,
    /// The name of the task's slot and publication, once it has started.
    pub slot: String,
    /// The slot that records the changes which [`CdcTask::prove`] expects.
    pub oracle: Option<OracleSlot>,
    /// How long the task may take to catch up before a proof.
    pub catch_up_timeout: Duration,
    format: Format,
    tables: Vec<String>,
    partitions: u32,
}

impl CdcTask {
    /// Begins a task on [`TABLE`] that uses the shared cluster and servers and writes `dts_avro` to
    /// one partition. `name` must be unique among the tests.
    pub fn named(name: &str) -> CdcBuilder<'static> {
        CdcBuilder::new(name)
    }

    /// Starts a task with the defaults of [`CdcTask::named`].
    #[must_use]
    pub fn start(name: &str) -> Self {
        Self::named(name).start()
    }

    /// Starts a task on the workload's tables for a fault test, with its own cluster and broker.
    #[must_use]
    pub fn for_faults(name: &str, cluster: TestCluster) -> Self {
        Self::named(name).workload().cluster(cluster).kafka(&Broker::lease()).start()
    }

    /// Sets keys of the document, as [`Document::with`] does, without applying it.
    pub fn set(&mut self, lines: &str) {
        self.document = self.document.clone().with(lines);
    }

    /// Applies the document with `flags`, starts the task, and waits until it is synchronizing.
    #[track_caller]
    pub fn launch(&mut self, flags: &str) {
        self.cluster.apply(&self.document, &format!("--start --wait {flags}"));
        self.slot = format!("tidewire_{}", self.status()["id"].as_str().unwrap());
    }

    /// Sets keys of the document, and waits until the update is accepted.
    #[track_caller]
    pub fn update(&mut self, lines: &str) {
        self.set(lines);
        self.cluster.apply(&self.document, "");
    }

    /// Runs statements at the source, in one transaction unless they control it themselves.
    #[track_caller]
    pub fn sql(&mut self, statements: &str) {
        self.client.batch_execute(statements).unwrap();
    }

    /// The first column of a query's rows, which must be text.
    #[track_caller]
    pub fn texts(&mut self, query: &str) -> Vec<String> {
        self.client.query(query, &[]).unwrap().iter().map(|row| row.get(0)).collect()
    }

    /// Inserts rows into [`TABLE`] in one transaction.
    #[track_caller]
    pub fn insert(&mut self, ids: RangeInclusive<i32>) {
        let (first, last) = ids.into_inner();
        self.sql(&format!("INSERT INTO t SELECT g, 'x' FROM generate_series({first}, {last}) g"));
    }

    /// Connects to the task's database on a restarted or promoted server.
    pub fn reconnect(&mut self, server: &PostgresAddress) {
        self.address = PostgresAddress { database: self.name.clone(), ..server.clone() };
        self.client = self.address.connect().unwrap();
    }

    /// Returns the `transactional.id` of the task's producer.
    #[must_use]
    pub fn transactional_id(&self) -> String {
        let cluster_id = self.cluster.query("cluster status")["clusterId"].take();
        let task_id = self.status()["id"].take();
        format!("tidewire-{}-{}-0", cluster_id.as_str().unwrap(), task_id.as_str().unwrap())
    }

    /// Waits until the task has a WAL sender, and returns its PID.
    pub fn walsender(&mut self) -> u32 {
        let query = "SELECT active_pid FROM pg_replication_slots WHERE slot_name = $1::text::name";
        let pid: i32 = until("the slot is active", || {
            self.client.query_one(query, &[&self.slot]).unwrap().get::<_, Option<i32>>(0)
        });
        pid.cast_unsigned()
    }

    /// Terminates the WAL sender, if there is one, to simulate a lost connection.
    pub fn kill_walsender(&mut self) {
        let terminate = "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots \
                         WHERE slot_name = $1::text::name";
        self.client.execute(terminate, &[&self.slot]).unwrap();
    }

    /// Drops the slot of a running task, and runs `statements` before the task can notice.
    pub fn drop_slot(&mut self, statements: &str) {
        let drop = format!("SELECT pg_drop_replication_slot('{}'); {statements}", self.slot);
        let outcome = until("the slot is not in use", || {
            self.kill_walsender();
            match self.client.batch_execute(&drop) {
                Err(error) if error.code() == Some(&SqlState::OBJECT_IN_USE) => None,
                outcome => Some(outcome),
            }
        });
        outcome.unwrap();
    }

    /// The changes in a topic of the task's format, as it is now.
    #[must_use]
    pub fn changes(&self, topic: &str) -> Vec<DeliveredChange> {
        self.format.decode(&self.kafka.records(topic)).unwrap()
    }

    /// The `id` of each row in a topic of the task's format, as it is now.
    #[must_use]
    pub fn ids_in(&self, topic: &str) -> Vec<i32> {
        self.changes(topic).iter().map(|change| row_id(change).parse().unwrap()).collect()
    }

    /// Waits until the task has caught up, and returns the `id` of each row in its topic.
    #[track_caller]
    #[must_use]
    pub fn ids(&self) -> Vec<i32> {
        self.catch_up();
        self.ids_in(&self.name)
    }

    /// Waits until the task has caught up, and returns its changes as `INSERT table id`.
    #[track_caller]
    #[must_use]
    pub fn delivered(&self) -> Vec<String> {
        self.catch_up();
        let summary = |change: &DeliveredChange| {
            let operation = format!("{:?}", change.operation).to_uppercase();
            format!("{operation} {} {}", change.object.last().unwrap(), row_id(change))
        };
        self.changes(&self.name).iter().map(summary).collect()
    }

    /// Waits until the task has caught up, asserts that its topic has one insert per row of
    /// [`TABLE`] and nothing else, and returns the number of rows.
    #[track_caller]
    pub fn verify_inserts(&mut self) -> usize {
        let mut expected = self.texts("SELECT 'INSERT t ' || id FROM t");
        let mut delivered = self.delivered();
        expected.sort_unstable();
        delivered.sort_unstable();
        assert!(delivered == expected, "{} changes for {} rows", delivered.len(), expected.len());
        expected.len()
    }
}

/// Returns the `id` column of a change's row, or `-` for a truncate.
fn row_id(change: &DeliveredChange) -> &str {
    if change.operation == Operation::Truncate {
        return "-";
    }
    match change.after.as_ref().or(change.before.as_ref()).and_then(|row| column(row, "id")) {
        Some(Datum::Text(id)) => id,
        _ => panic!("no id in {change:?}"),
    }
}

impl Task for CdcTask {
    fn cluster(&self) -> &TestCluster {
        &self.cluster
    }

    fn name(&self) -> &str {
        &self.name
    }
}

impl FaultTarget for CdcTask {
    fn cluster_mut(&mut self) -> &mut TestCluster {
        &mut self.cluster
    }

    fn stable_records(&self) -> Result<u64> {
        self.kafka.stable_offsets(&self.name)
    }
}

impl Drop for CdcTask {
    fn drop(&mut self) {
        if self.cluster.is_shared() {
            drop(self.output("delete --yes --timeout 10s"));
        }
        // The slot would retain WAL on the shared server.
        drop(self.oracle.take().map(|oracle| oracle.drop(&mut self.client)));
    }
}
