//! Runs Kafka Connect with Debezium's PostgreSQL connector, the baseline for the `debezium_json`
//! format.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::json;

use super::cache::Cache;
use super::java::log4j;
use super::postgres::PostgresAddress;
use super::{Kafka, free_port, http, maven};
use crate::admission::Fixture;
use crate::process::{self, Process, Signal};
use crate::scratch::Scratch;
use crate::wait;

/// One Debezium connector.
#[derive(Clone, Debug)]
pub struct DebeziumConnector<'a> {
    /// Name of the connector, its slot and its publication; the prefix of its topics.
    pub name: &'a str,
    /// The source.
    pub postgres: &'a PostgresAddress,
    /// Tables as `schema.table`.
    pub tables: &'a [&'a str],
    /// Properties that override the testbed's defaults.
    pub properties: &'a [(&'a str, &'a str)],
}

/// How long to wait for a worker to accept a connector.
const START_TIMEOUT: Duration = Duration::from_secs(180);

/// How a worker runs.
#[derive(Clone, Copy, Debug)]
pub struct WorkerOptions<'a> {
    /// Which of Debezium's connectors it has, and the version.
    pub plugin: (&'a str, &'a str),
    /// The group of a distributed worker. A standalone worker has none.
    pub group: Option<&'a str>,
    /// Lines that override the testbed's settings.
    pub settings: &'a str,
}

impl Default for WorkerOptions<'_> {
    fn default() -> Self {
        Self { plugin: ("postgres", maven::DEBEZIUM_VERSION), group: None, settings: "" }
    }
}

/// A worker and its connectors. Stops on drop.
#[derive(Debug)]
pub struct Connect {
    // Declared first so that the process stops before its directory is removed.
    process: Process,
    port: u16,
    folder: Scratch,
}

impl Connect {
    /// Starts a standalone worker with at-least-once `connectors`. Returns before they stream; poll
    /// their slots to detect that.
    pub fn start(kafka: &Kafka, connectors: &[DebeziumConnector<'_>]) -> Result<Self> {
        let texts: Vec<_> = connectors.iter().map(DebeziumConnector::text).collect();
        Self::with(kafka, WorkerOptions::default(), &texts)
    }

    /// Starts `connector` with exactly-once delivery, which requires a distributed worker. Returns
    /// before the connector streams.
    pub fn start_exactly_once(kafka: &Kafka, connector: &DebeziumConnector<'_>) -> Result<Self> {
        let settings = "exactly.once.source.support=enabled";
        let options =
            WorkerOptions { group: Some(connector.name), settings, ..WorkerOptions::default() };
        Self::with(kafka, options, &[connector.text()])
    }

    /// Starts a worker with connectors that are given as the texts of properties files.
    pub fn with(kafka: &Kafka, options: WorkerOptions<'_>, connectors: &[String]) -> Result<Self> {
        Fixture::Heavy.declare();
        let (folder, port) = (Scratch::new("tidewire-connect-")?, free_port()?);
        let mut command = worker(options, folder.path())?;
        command.arg(write(
            folder.path(),
            "worker",
            &settings(kafka, options, port, folder.path()),
        )?);
        let (standalone, submitted) =
            connectors.split_at(if options.group.is_some() { 0 } else { connectors.len() });
        for (number, text) in standalone.iter().enumerate() {
            command.arg(write(folder.path(), &format!("connector-{number}"), text)?);
        }
        let process = Process::spawn("Kafka Connect", &mut command, &log(folder.path()))?;
        let connect = Self { process, port, folder };
        for text in submitted {
            let lines = text.lines().filter_map(|line| line.split_once('='));
            // Undo the backslash escaping of the properties format.
            let config: BTreeMap<_, _> =
                lines.map(|(name, value)| (name, value.replace(r"\\", r"\"))).collect();
            connect.submit(&json!({"name": config.get("name"), "config": config}).to_string())?;
        }
        Ok(connect)
    }

    /// Creates a connector from its JSON, once the worker answers.
    pub fn submit(&self, connector: &str) -> Result<()> {
        let url = format!("{}/connectors", self.url());
        wait::within(START_TIMEOUT, "the connector is accepted", || {
            http("POST", &url, connector).map(|_| true)
        })
        .with_context(|| self.log())
    }

    /// Returns the base URL of the REST API.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Returns the path of the worker's settings.
    #[must_use]
    pub fn settings_file(&self) -> PathBuf {
        self.folder.path().join("worker.properties")
    }

    /// Ends the worker with `signal`, and keeps its files.
    pub fn stop(&mut self, signal: Signal) {
        self.process.stop(signal, wait::TIMEOUT);
    }

    /// Returns the worker's PID.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Returns whether the worker is still running.
    pub fn is_running(&mut self) -> bool {
        self.process.is_running()
    }

    /// Returns the tail of the worker's log, without stack traces.
    #[must_use]
    pub fn log(&self) -> String {
        let tail = process::tail(&log(self.folder.path()), 60_000);
        let lines: Vec<_> = tail.lines().filter(|line| !line.starts_with('\t')).collect();
        lines.get(lines.len().saturating_sub(20)..).unwrap_or_default().join("\n")
    }
}

impl DebeziumConnector<'_> {
    /// Returns the connector's properties file.
    #[must_use]
    pub fn text(&self) -> String {
        let PostgresAddress { host, port, user, password, database, .. } = self.postgres;
        let mut text = format!(
            "name={name}\n\
             connector.class=io.debezium.connector.postgresql.PostgresConnector\n\
             tasks.max=1\n\
             database.hostname={host}\n\
             database.port={port}\n\
             database.user={user}\n\
             database.password={password}\n\
             database.dbname={database}\n\
             topic.prefix={name}\n\
             plugin.name=pgoutput\n\
             slot.name={name}\n\
             publication.name={name}\n\
             publication.autocreate.mode=filtered\n\
             table.include.list={tables}\n\
             snapshot.mode=no_data\n\
             skipped.operations=none\n\
             poll.interval.ms=50\n",
            name = self.name,
            // A list of regular expressions.
            tables = self.tables.join(",").replace('.', "\\\\."),
        );
        for (name, value) in self.properties {
            text.push_str(&format!("{name}={value}\n"));
        }
        text
    }
}

/// Builds the worker command with the heap size that Kafka's scripts use.
fn worker(options: WorkerOptions<'_>, folder: &Path) -> Result<Command> {
    let (cache, (connector, version)) = (Cache::open()?, options.plugin);
    let (jars, converter) =
        (maven::debezium(&cache, connector, version)?, maven::avro_converter(&cache)?);
    let logging = write(folder, "log4j2", &log4j("WARN"))?;
    let class = if options.group.is_some() { "ConnectDistributed" } else { "ConnectStandalone" };
    let mut command = Command::new("java");
    command
        .current_dir(folder)
        .args(["-XX:+UseG1GC", "-Xms256m", "-Xmx2g", "-Duser.timezone=UTC"])
        .arg(format!("-Dlog4j2.configurationFile={}", logging.display()))
        .args(["-cp", &format!("{}/*:{}/*", jars.display(), converter.display())])
        .arg(format!("org.apache.kafka.connect.cli.{class}"));
    Ok(command)
}

fn settings(kafka: &Kafka, options: WorkerOptions<'_>, port: u16, folder: &Path) -> String {
    let storage = options.group.map_or_else(
        || format!("offset.storage.file.filename={}/offsets\n", folder.display()),
        |group| {
            let topic = |it| {
                format!("{it}.storage.topic={group}-{it}\n{it}.storage.replication.factor=1\n")
            };
            format!(
                "group.id={group}\noffset.storage.partitions=3\n{}",
                ["config", "offset", "status"].map(topic).concat()
            )
        },
    );
    let converter = "org.apache.kafka.connect.json.JsonConverter";
    format!(
        "bootstrap.servers={bootstrap}\n\
         key.converter={converter}\n\
         value.converter={converter}\n\
         key.converter.schemas.enable=false\n\
         value.converter.schemas.enable=false\n\
         offset.flush.interval.ms=1000\n\
         listeners=http://127.0.0.1:{port}\n\
         plugin.discovery=service_load\n\
         {storage}{overrides}\n",
        bootstrap = kafka.inner_bootstrap(),
        overrides = options.settings,
    )
}

fn write(folder: &Path, name: &str, text: &str) -> Result<PathBuf> {
    let path = folder.join(format!("{name}.properties"));
    fs::write(&path, text)?;
    Ok(path)
}

fn log(folder: &Path) -> PathBuf {
    folder.join("connect.log")
}
