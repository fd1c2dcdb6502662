//! Runs Kafka Connect with Debezium's PostgreSQL connector, the baseline for the `debezium_json`
//! format.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::cache::Cache;
use super::java::log4j;
use super::postgres::PostgresAddress;
use super::{Kafka, free_port, maven};
use crate::guard::Scratch;
use crate::process::{self, Process};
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
const START_TIMEOUT: Duration = Duration::from_secs(90);

/// A worker and its connectors. Stops on drop.
#[derive(Debug)]
pub struct Connect {
    // Declared first so that the process stops before its directory is removed.
    process: Process,
    folder: Scratch,
}

impl Connect {
    /// Starts a standalone worker with at-least-once `connectors`. Returns before they stream; poll
    /// their slots to detect that.
    ///
    /// # Errors
    /// Fails if Java or the jars are unavailable.
    pub fn start(kafka: &Kafka, connectors: &[DebeziumConnector<'_>]) -> Result<Self> {
        let folder = Scratch::new("tidewire-connect-")?;
        let mut files = Vec::new();
        for connector in connectors {
            files.push(write(folder.path(), connector.name, &connector.text())?);
        }
        let properties = standalone(kafka, folder.path())?;
        let mut command = worker("ConnectStandalone", &properties, folder.path())?;
        command.args(files);
        let process = Process::spawn("Kafka Connect", &mut command, &log(folder.path()))?;
        Ok(Self { process, folder })
    }

    /// Starts `connector` with exactly-once delivery, which requires a distributed worker. Returns
    /// before the connector streams.
    ///
    /// # Errors
    /// Fails if Java or the jars are unavailable, or the worker rejects the connector.
    pub fn start_exactly_once(kafka: &Kafka, connector: &DebeziumConnector<'_>) -> Result<Self> {
        let folder = Scratch::new("tidewire-connect-")?;
        let port = free_port()?;
        let properties = distributed(kafka, connector.name, port);
        let mut command = worker("ConnectDistributed", &properties, folder.path())?;
        let process = Process::spawn("Kafka Connect", &mut command, &log(folder.path()))?;
        let connect = Self { process, folder };
        wait::within(START_TIMEOUT, "the connector is accepted", || {
            submit(port, connector).map(Some)
        })
        .with_context(|| connect.log())?;
        Ok(connect)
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

    /// Returns the tail of the worker's log.
    #[must_use]
    pub fn log(&self) -> String {
        process::tail(&log(self.folder.path()), 6_000)
    }
}

impl DebeziumConnector<'_> {
    fn text(&self) -> String {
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
fn worker(class: &str, properties: &str, folder: &Path) -> Result<Command> {
    let jars = maven::debezium(&Cache::open()?)?;
    let logging = write(folder, "log4j2", &log4j("WARN"))?;
    let mut command = Command::new("java");
    command
        .current_dir(folder)
        .args(["-XX:+UseG1GC", "-Xms256m", "-Xmx2g", "-Duser.timezone=UTC"])
        .arg(format!("-Dlog4j2.configurationFile={}", logging.display()))
        .arg("-cp")
        .arg(format!("{}/*", jars.display()))
        .arg(format!("org.apache.kafka.connect.cli.{class}"))
        .arg(write(folder, "worker", properties)?);
    Ok(command)
}

fn standalone(kafka: &Kafka, folder: &Path) -> Result<String> {
    Ok(format!(
        "{}offset.storage.file.filename={}/offsets\n",
        common(kafka, free_port()?),
        folder.display(),
    ))
}

fn distributed(kafka: &Kafka, group: &str, port: u16) -> String {
    let mut text = common(kafka, port);
    text.push_str(&format!("group.id={group}\nexactly.once.source.support=enabled\n"));
    for storage in ["config", "offset", "status"] {
        text.push_str(&format!(
            "{storage}.storage.topic={group}-{storage}\n{storage}.storage.replication.factor=1\n"
        ));
    }
    text
}

fn common(kafka: &Kafka, port: u16) -> String {
    let converter = "org.apache.kafka.connect.json.JsonConverter";
    format!(
        "bootstrap.servers={bootstrap}\n\
         key.converter={converter}\n\
         value.converter={converter}\n\
         key.converter.schemas.enable=false\n\
         value.converter.schemas.enable=false\n\
         offset.flush.interval.ms=1000\n\
         listeners=http://127.0.0.1:{port}\n\
         plugin.discovery=only_scan\n",
        bootstrap = kafka.inner_bootstrap(),
    )
}

/// Submits a connector to a distributed worker's REST API.
fn submit(port: u16, connector: &DebeziumConnector<'_>) -> Result<()> {
    let text = connector.text();
    let lines = text.lines().filter_map(|line| line.split_once('='));
    // Undo the backslash escaping of the properties format.
    let config: BTreeMap<_, _> =
        lines.map(|(name, value)| (name, value.replace(r"\\", r"\"))).collect();
    let body = json!({ "name": connector.name, "config": config }).to_string();
    let output = Command::new("curl")
        .args(["--silent", "--show-error", "--fail", "--header", "Content-Type: application/json"])
        .args(["--data", &body, &format!("http://127.0.0.1:{port}/connectors")])
        .output()?;
    ensure!(
        output.status.success(),
        "the worker rejected the connector: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

fn write(folder: &Path, name: &str, text: &str) -> Result<PathBuf> {
    let path = folder.join(format!("{name}.properties"));
    fs::write(&path, text)?;
    Ok(path)
}

fn log(folder: &Path) -> PathBuf {
    folder.join("connect.log")
}
