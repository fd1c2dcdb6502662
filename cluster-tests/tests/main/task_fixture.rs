//! A fixture for small CDC tasks on a shared cluster. Each task has its own database, topic and
//! table.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use postgres::Client;
use serde_json::Value;
use tidewire_cluster_tests::{kafka, postgres};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::oracle::dts_avro::{DeliveredChange, DtsAvro};
use tidewire_testbed::oracle::{Datum, Operation, column};
use tidewire_testbed::reader::Reader;
use tidewire_testbed::servers::postgres::PostgresAddress;
use tidewire_testbed::servers::{Kafka, Postgres};
use tidewire_testbed::task::TaskDocument;

use crate::source_options::until;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// The environment variable through which nodes receive the shared server's password.
pub(crate) const PASSWORD: &str = "TIDEWIRE_TEST_PASSWORD";

pub(crate) fn cluster() -> &'static Cluster {
    static SHARED: OnceLock<Cluster> = OnceLock::new();
    SHARED.get_or_init(|| {
        let env = vec![(PASSWORD.to_owned(), postgres().address().password.clone())];
        let options =
            ClusterOptions { coordinators: 1, nodes: 1, env, ..ClusterOptions::default() };
        Cluster::start(options).expect("the shared cluster starts")
    })
}

/// Waits until a task of the shared cluster is synchronizing but degraded by `cause`, and returns it.
pub(crate) fn wait_degraded(name: &str, cause: &str) -> Value {
    let mut task = Value::Null;
    until(cause, || {
        task = cluster().task(name).unwrap();
        task["phase"] == "Synchronizing" && task["error"]["message"].to_string().contains(cause)
    });
    assert!(task["health"] == "degraded" && task["caughtUp"] == false, "{task}");
    task
}

/// Waits until a task of the shared cluster is healthy.
pub(crate) fn wait_healthy(name: &str) {
    until("the task is healthy", || cluster().task(name).unwrap()["health"] == "healthy");
}

/// Adds hosts with the given local ports to a document's source.
pub(crate) fn hosts(yaml: &str, first: &PostgresAddress, ports: &[u16]) -> String {
    let first = format!("\"127.0.0.1:{}\"", first.port);
    let more: Vec<_> = ports.iter().map(|port| format!("\"127.0.0.1:{port}\"")).collect();
    yaml.replace(&first, &format!("{first}, {}", more.join(", ")))
}

/// A running task on the table `public.t (id int PRIMARY KEY, note text)` of its own database.
pub(crate) struct Task {
    /// Name of the task, its database and its topic.
    pub(crate) name: &'static str,
    /// Name of the slot and the publication.
    pub(crate) slot: String,
    pub(crate) client: Client,
    pub(crate) address: PostgresAddress,
    /// The most recently applied document.
    pub(crate) document: String,
    kafka: &'static Kafka,
}

pub(crate) const TABLE: &str = "CREATE TABLE public.t (id int PRIMARY KEY, note text)";

impl Drop for Task {
    /// Deletes the task so that it does not slow down later tests.
    fn drop(&mut self) {
        drop(cluster().cli(&["task", "delete", self.name, "--yes", "--timeout", "10s"]));
    }
}

impl Task {
    pub(crate) fn start(name: &'static str, server: &Postgres) -> Self {
        Self::with(name, server, TABLE, |yaml| yaml)
    }

    /// Like [`Task::start`], but writes to `kafka`. `change` can modify the document.
    pub(crate) fn on_broker(
        kafka: &'static Kafka,
        name: &'static str,
        server: &Postgres,
        change: impl FnOnce(String) -> String,
    ) -> Self {
        Self::launch(kafka, name, server, TABLE, change)
    }

    /// Like [`Task::start`], but the SQL in `create` creates `public.t`. `change` can modify the
    /// document.
    pub(crate) fn with(
        name: &'static str,
        server: &Postgres,
        create: &str,
        change: impl FnOnce(String) -> String,
    ) -> Self {
        Self::launch(kafka(), name, server, create, change)
    }

    fn launch(
        kafka: &'static Kafka,
        name: &'static str,
        server: &Postgres,
        create: &str,
        change: impl FnOnce(String) -> String,
    ) -> Self {
        let address = server.create_database(name).unwrap();
        let mut client = address.connect().unwrap();
        client.batch_execute(create).unwrap();
        kafka.create_topic(name, 1, &[]).unwrap();
        let document = TaskDocument {
            name,
            postgres: &address,
            bootstrap: &kafka.bootstrap(),
            objects: &[("public.t", name)],
            format: "dts_avro",
            partition: "by_primary_key",
        };
        let document = change(document.yaml());
        let file = cluster().document(name, &document).unwrap();
        let file = file.to_str().unwrap();
        let apply = ["task", "apply", "-f", file, "--start", "--wait", "--timeout", "60s"];
        cluster().cli_ok(&apply).unwrap();
        let id = cluster().task(name).unwrap()["id"].as_str().unwrap().to_owned();
        Self { name, slot: format!("tidewire_{id}"), client, address, document, kafka }
    }

    /// Updates the document and waits until the update is accepted.
    pub(crate) fn apply(&mut self, change: impl FnOnce(&str) -> String) {
        self.document = change(&self.document);
        let file = cluster().document(self.name, &self.document).unwrap();
        let apply = ["task", "apply", "-f", file.to_str().unwrap(), "--timeout", "60s"];
        cluster().cli_ok(&apply).unwrap();
    }

    pub(crate) fn sql(&mut self, statements: &str) {
        self.client.batch_execute(statements).unwrap();
    }

    pub(crate) fn insert(&mut self, ids: std::ops::RangeInclusive<i32>) {
        let (from, to) = (ids.start(), ids.end());
        let rows = format!("INSERT INTO t SELECT g, 'x' FROM generate_series({from}, {to}) g");
        self.sql(&rows);
    }

    pub(crate) fn reconnect(&mut self, address: &PostgresAddress) {
        self.address = PostgresAddress { database: self.name.to_owned(), ..address.clone() };
        self.client = self.address.connect().unwrap();
    }

    pub(crate) fn pause(&self) {
        cluster().cli_ok(&["task", "pause", self.name, "--wait", "--timeout", "30s"]).unwrap();
    }

    pub(crate) fn resume(&self) {
        cluster().cli_ok(&["task", "resume", self.name, "--wait", "--timeout", "30s"]).unwrap();
    }

    /// Resumes the task without waiting for the outcome.
    pub(crate) fn resume_without_waiting(&self) {
        cluster().cli_ok(&["task", "resume", self.name]).unwrap();
    }

    /// Asserts that resuming fails with a remedy and an error that contains all of `fragments`.
    pub(crate) fn assert_resume_fails(&self, fragments: &[&str]) {
        let resume = ["task", "resume", self.name, "--wait", "--timeout", "30s"];
        let output = cluster().cli(&resume).unwrap();
        eprintln!("{}", output.stderr);
        assert_eq!(output.code, 1, "{}", output.stderr);
        for fragment in [fragments, &["do: "]].concat() {
            assert!(output.stderr.contains(fragment), "{fragment:?} is not in {}", output.stderr);
        }
    }

    /// Runs the rewind command from the failed task's remedy and resumes the task. Returns the
    /// command's stderr.
    pub(crate) fn rewind_as_suggested(&self) -> String {
        let error = cluster().task(self.name).unwrap()["error"]["remedy"].to_string();
        let suggested = error.split('`').find(|it| it.starts_with("tidewire task rewind "));
        let command = suggested.unwrap_or_else(|| panic!("no command in {error}"));
        let fragments: Vec<_> = command.split_whitespace().skip(1).collect();
        let output = cluster().cli(&fragments).unwrap();
        eprintln!("{command}: {}", output.stderr);
        assert_eq!(output.code, 0, "{}", output.stderr);
        self.resume();
        output.stderr
    }

    /// Waits until the task is in `phase` with an error that contains all of `fragments`, and
    /// asserts that the error has a remedy.
    pub(crate) fn wait_for_error(&self, phase: &str, fragments: &[&str]) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let task = cluster().task(self.name).unwrap();
            let error = task["error"].to_string();
            if task["phase"] == phase && fragments.iter().all(|fragment| error.contains(fragment)) {
                eprintln!("{}: {phase}: {error}", self.name);
                assert_ne!(task.pointer("/error/remedy"), Some(&Value::from("")), "{error}");
                return;
            }
            assert!(
                Instant::now() < deadline,
                "timed out waiting for {phase} with {fragments:?}: {} {error}",
                task["phase"]
            );
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// Terminates the WAL sender to simulate a lost connection.
    pub(crate) fn kill_walsender(&mut self) {
        let slot = &self.slot;
        let terminate = format!(
            "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots \
             WHERE slot_name = '{slot}'"
        );
        self.sql(&terminate);
    }

    /// Waits until the task has caught up and returns each record's operation and row ID, in order.
    pub(crate) fn delivered(&self) -> Vec<(Operation, String)> {
        let waited = cluster().wait(self.name, "caught-up", TIMEOUT);
        waited.unwrap_or_else(|error| panic!("{error}: {}", cluster().task(self.name).unwrap()));
        self.read()
    }

    pub(crate) fn read(&self) -> Vec<(Operation, String)> {
        self.read_from(self.name)
    }

    /// Returns the operation and row ID of each record in `topic`.
    pub(crate) fn read_from(&self, topic: &str) -> Vec<(Operation, String)> {
        let records = self.records_of(topic).into_iter().map(|record| {
            let row = record.after.as_ref().or(record.before.as_ref()).unwrap();
            let Some(Datum::Text(id)) = column(row, "id") else { panic!("no id: {row:?}") };
            (record.operation, id.to_string())
        });
        records.collect()
    }

    /// Returns all records in the task's topic, decoded.
    pub(crate) fn records(&self) -> Vec<DeliveredChange> {
        self.records_of(self.name)
    }

    fn records_of(&self, topic: &str) -> Vec<DeliveredChange> {
        let avro = DtsAvro::new().unwrap();
        let decoder = avro.decoder().unwrap();
        let records = Reader::all(self.kafka, &[topic]).unwrap().into_iter();
        let decode = |value: Option<Vec<u8>>| decoder.decode(value.as_deref().unwrap()).unwrap();
        records.map(|record| decode(record.value)).collect()
    }

    /// Returns the value of the header `name` for each record in the task's topic.
    pub(crate) fn headers(&self, name: &str) -> Vec<Option<String>> {
        let records = Reader::all(self.kafka, &[self.name]).unwrap().into_iter();
        let header_value = |headers: Vec<(String, Option<Vec<u8>>)>| {
            let value = headers.into_iter().find(|(other, _)| other == name)?.1?;
            Some(String::from_utf8(value).unwrap())
        };
        records.map(|record| header_value(record.headers)).collect()
    }

    /// Asserts that the topic holds exactly one insert per table row and nothing else. Returns the
    /// row count.
    pub(crate) fn verify_inserts(&mut self) -> usize {
        let rows = self.client.query("SELECT id FROM t ORDER BY id", &[]).unwrap();
        let expected: Vec<i32> = rows.iter().map(|row| row.get(0)).collect();
        let mut delivered = Vec::new();
        for (operation, id) in self.delivered() {
            assert_eq!(operation, Operation::Insert);
            delivered.push(id.parse::<i32>().unwrap());
        }
        delivered.sort_unstable();
        assert!(
            delivered == expected,
            "delivered rows differ from the table: {} delivered, {} expected",
            delivered.len(),
            expected.len()
        );
        expected.len()
    }
}
