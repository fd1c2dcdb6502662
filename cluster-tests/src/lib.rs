//! Support code for cluster tests: shared servers, and a fixture that runs a CDC task on a
//! dedicated Tidewire cluster and verifies its output.

pub mod chaos;
pub mod copy;
pub mod deployment;
pub mod fault_target;
pub mod faults;
pub mod recovery;

use std::env;
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use postgres::Client;
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::fault_points::FaultPoints;
use tidewire_testbed::live::LatencyMonitor;
use tidewire_testbed::oracle::expected::{Change, Keys, keys};
use tidewire_testbed::oracle::{Format, OracleSlot, Proof, prove};
use tidewire_testbed::reader::Reader;
use tidewire_testbed::servers::postgres::PostgresAddress;
use tidewire_testbed::servers::{Kafka, KafkaOptions, Postgres, PostgresOptions};
use tidewire_testbed::task::TaskDocument;
use tidewire_testbed::workload::{self, TABLES, Workload, WorkloadOptions};

pub use fault_target::FaultTarget;

/// Returns the PostgreSQL server shared by tests that do not disrupt it. Each test uses its own
/// database.
///
/// # Panics
/// Panics if the server cannot start.
pub fn postgres() -> &'static Postgres {
    static SHARED: OnceLock<Postgres> = OnceLock::new();
    SHARED.get_or_init(|| {
        // Finished tests leave behind slots and tasks that were never terminated.
        let limits = ["max_replication_slots", "max_wal_senders", "max_connections"];
        let settings = limits.map(|it| (it.to_owned(), "300".to_owned())).to_vec();
        Postgres::start(PostgresOptions { settings, ..PostgresOptions::default() })
            .expect("the shared PostgreSQL starts")
    })
}

/// Returns the broker shared by tests that do not disrupt it. Each test uses its own topics.
///
/// # Panics
/// Panics if the broker cannot start.
pub fn kafka() -> &'static Kafka {
    static SHARED: OnceLock<Kafka> = OnceLock::new();
    SHARED.get_or_init(|| Kafka::start(KafkaOptions::default()).expect("the shared Kafka starts"))
}

/// Name of the CDC task in every test.
pub const TASK: &str = "orders";
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);
/// Partition count of a fixture's topic.
const PARTITIONS: u32 = 4;

/// A cluster with a running CDC task, and an oracle slot, created before the task, that records the
/// expected changes.
#[expect(missing_debug_implementations, reason = "Client does not implement Debug")]
pub struct Fixture<'k> {
    /// The Tidewire cluster.
    pub cluster: Cluster,
    /// A connection to the source for the test's own statements.
    pub client: Client,
    /// The source's address.
    pub address: PostgresAddress,
    /// The target Kafka cluster.
    pub kafka: &'k Kafka,
    /// The target topic for all tables.
    pub topic: String,
    /// Fault points at which nodes can be blocked.
    pub points: FaultPoints,
    /// How long the task may take to catch up before a proof.
    pub catch_up_timeout: Duration,
    format: Format,
    tables: Vec<String>,
    oracle_slot: OracleSlot,
}

/// Configuration of a [`Fixture`].
#[derive(Debug)]
pub struct FixtureOptions<'k> {
    /// Options for the Tidewire cluster.
    pub cluster: ClusterOptions,
    /// The target Kafka cluster.
    pub kafka: &'k Kafka,
    /// The task's output format.
    pub format: Format,
}

/// A fixture's source database, with an oracle slot that is created before the task starts.
#[expect(missing_debug_implementations, reason = "Client does not implement Debug")]
pub struct FixtureSource {
    /// Name of the database and the topic. The oracle slot is named `truth_<name>`.
    pub name: String,
    /// Address of the database.
    pub address: PostgresAddress,
    /// A connection to the database.
    pub client: Client,
    /// The tables of the task, as `schema.table` without quotes.
    pub tables: Vec<String>,
    /// The oracle slot, which records all changes committed after its creation.
    pub oracle_slot: OracleSlot,
}

impl FixtureSource {
    /// Creates the database `name` and calls `create` to create `tables` in it.
    ///
    /// # Errors
    /// Fails if a statement fails.
    pub fn create(
        postgres: &Postgres,
        name: &str,
        tables: &[&str],
        create: impl FnOnce(&mut Client) -> Result<()>,
    ) -> Result<Self> {
        let address = postgres.create_database(name)?;
        let mut client = address.connect()?;
        create(&mut client)?;
        let oracle_slot = OracleSlot::create(&mut client, &format!("truth_{name}"), tables)?;
        let tables = tables.iter().map(|table| (*table).to_owned()).collect();
        Ok(Self { name: name.to_owned(), address, client, tables, oracle_slot })
    }
}

impl<'k> Fixture<'k> {
    /// Starts one coordinator, `nodes` nodes and a task on the workload tables. `name` is used for
    /// the database, the topic and the oracle slot.
    ///
    /// # Errors
    /// Fails if the cluster or the task cannot start.
    pub fn start(name: &str, nodes: usize, kafka: &'k Kafka) -> Result<Self> {
        Self::with_tables(name, nodes, kafka, &TABLES, workload::create_tables)
    }

    /// Like [`Fixture::start`], but replicates `tables`, which `create` must create.
    ///
    /// # Errors
    /// Fails if the cluster or the task cannot start.
    pub fn with_tables(
        name: &str,
        nodes: usize,
        kafka: &'k Kafka,
        tables: &[&str],
        create: impl FnOnce(&mut Client) -> Result<()>,
    ) -> Result<Self> {
        let cluster = ClusterOptions { coordinators: 1, nodes, ..ClusterOptions::default() };
        Self::with_cluster(name, cluster, kafka, tables, create)
    }

    /// Like [`Fixture::with_tables`], but with a custom cluster, such as one that can lose a leader.
    ///
    /// # Errors
    /// Fails if the cluster or the task cannot start.
    pub fn with_cluster(
        name: &str,
        cluster: ClusterOptions,
        kafka: &'k Kafka,
        tables: &[&str],
        create: impl FnOnce(&mut Client) -> Result<()>,
    ) -> Result<Self> {
        let options = FixtureOptions { cluster, kafka, format: Format::DtsAvro };
        let source = FixtureSource::create(postgres(), name, tables, create)?;
        Self::with_options(options, source, |yaml| yaml)
    }

    /// Starts a fixture with a custom cluster, target and format. `document` can modify the task's
    /// YAML before it is applied.
    ///
    /// # Errors
    /// Fails if the cluster or the task cannot start.
    pub fn with_options(
        options: FixtureOptions<'k>,
        source: FixtureSource,
        document: impl FnOnce(String) -> String,
    ) -> Result<Self> {
        let FixtureOptions { mut cluster, kafka, format } = options;
        let FixtureSource { name, address, client, tables, oracle_slot } = source;
        let points = FaultPoints::new()?;
        cluster.env.push(points.variable());
        let fixture = Self {
            cluster: Cluster::start(cluster)?,
            client,
            address,
            kafka,
            topic: name,
            points,
            catch_up_timeout: CATCH_UP_TIMEOUT,
            format,
            tables,
            oracle_slot,
        };
        fixture.start_task(TASK, &fixture.topic, format, document)?;
        Ok(fixture)
    }

    /// Starts a task that replicates the fixture's tables to a new topic.
    ///
    /// # Errors
    /// Fails if the topic cannot be created or the task does not start.
    pub fn start_task(
        &self,
        task: &str,
        topic: &str,
        format: Format,
        document: impl FnOnce(String) -> String,
    ) -> Result<()> {
        self.kafka.create_topic(topic, PARTITIONS, &[])?;
        let objects: Vec<_> = self.tables.iter().map(|table| (table.as_str(), topic)).collect();
        let task = TaskDocument {
            name: task,
            postgres: &self.address,
            bootstrap: &self.kafka.bootstrap(),
            objects: &objects,
            format: format.document(),
            partition: "by_primary_key",
        };
        self.cluster.apply_and_start(&document(task.yaml()))
    }

    /// Runs `faults` under load, then verifies that every change arrived exactly once and in order.
    /// Prints the longest delivery gap that a consumer observed.
    ///
    /// # Errors
    /// Fails if fault injection fails or the proof does not hold.
    pub fn prove_under_load(
        &mut self,
        faults: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<Proof> {
        let live = LatencyMonitor::start(self.kafka, &[&self.topic])?;
        let options = WorkloadOptions { seed: seed(), ..WorkloadOptions::default() };
        let load = Workload::start(&self.address, &options)?;
        thread::sleep(Duration::from_secs(3));
        faults(self)?;
        thread::sleep(Duration::from_secs(3));
        let written = load.stop()?;
        let proof = self.prove()?;
        ensure!(written.rows > 100, "the workload wrote too few rows: {written:?}");
        let longest_gap = live.longest_gap().unwrap_or_default();
        eprintln!(
            "{}: {} records, longest delivery gap {longest_gap:?}",
            self.topic, proof.records
        );
        Ok(proof)
    }

    /// Waits until the task has caught up and checks that the topic matches the expected changes.
    ///
    /// # Errors
    /// Fails if the task does not catch up or the proof does not hold.
    pub fn prove(&mut self) -> Result<Proof> {
        let proof = self.compare()?;
        ensure!(proof.holds(), "the proof does not hold (seed {})\n{proof}", seed());
        Ok(proof)
    }

    /// Like [`Fixture::prove`], but differences are not an error.
    ///
    /// # Errors
    /// Fails if the task does not catch up or a record cannot be read.
    pub fn compare(&mut self) -> Result<Proof> {
        let oracle_slot = self.expected_changes()?;
        self.compare_topic(&oracle_slot, &self.topic, self.format)
    }

    /// Compares a topic created by [`Fixture::start_task`] with the result of
    /// [`Fixture::expected_changes`].
    ///
    /// # Errors
    /// Fails if a record cannot be read.
    pub fn compare_topic(
        &self,
        (changes, keys): &(Vec<Change>, Keys),
        topic: &str,
        format: Format,
    ) -> Result<Proof> {
        let records = Reader::until_end(self.kafka, &[topic])?;
        prove(changes, keys, format, PARTITIONS, records)
    }

    /// Waits until the task has caught up, then returns the changes committed since the previous
    /// call and the tables' key columns.
    ///
    /// # Errors
    /// Fails if the task does not catch up.
    pub fn expected_changes(&mut self) -> Result<(Vec<Change>, Keys)> {
        self.cluster
            .wait(TASK, "caught-up", self.catch_up_timeout)
            .with_context(|| self.cluster.task(TASK).unwrap_or_default().to_string())?;
        let tables: Vec<&str> = self.tables.iter().map(String::as_str).collect();
        // Reconnect, because a connection closed by a server restart is only detected on its next
        // use.
        self.client = self.address.connect()?;
        Ok((self.oracle_slot.take(&mut self.client)?, keys(&mut self.client, &tables)?))
    }
}

impl FaultTarget for Fixture<'_> {
    fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    fn cluster_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }

    fn points(&self) -> &FaultPoints {
        &self.points
    }

    fn task(&self) -> &str {
        TASK
    }

    fn stable_records(&self) -> Result<u64> {
        Ok(self.kafka.end_offsets(&self.topic)?.stable.values().sum())
    }
}

impl Drop for Fixture<'_> {
    fn drop(&mut self) {
        // Drop inactive slots, which would retain WAL on the shared server. The task's slot is
        // still active and is left behind; its database is never reused.
        let drop_inactive_slots = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots \
                          WHERE database = current_database() AND NOT active";
        drop(self.client.batch_execute(drop_inactive_slots));
    }
}

/// Returns the workload seed: `TIDEWIRE_SEED`, or 1 by default.
#[must_use]
pub fn seed() -> u64 {
    env::var("TIDEWIRE_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1)
}
