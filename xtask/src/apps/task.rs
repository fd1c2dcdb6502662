//! Starts a task as docs/getting-started.md does: `init`, at most one SQL script, and `run`.

use std::path::{Path, PathBuf};
use std::{fmt, fs};

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::Value;
use tidewire_cluster_tests::items;
use tidewire_testbed::cluster::isolated_command;
use tidewire_testbed::process::{self, Process};
use tidewire_testbed::servers::postgres::PostgresAddress;
use tidewire_testbed::servers::{Kafka, free_port};
use tidewire_testbed::wait;

use super::restrictions::Restrictions;

/// The task's role, which at first may only log in.
const ROLE: &str = "tidewire";
/// The only addition to the document of `init`, apart from restrictions.
const SCHEDULE: &str = "\nsnapshot: {verifyInterval: 2s}\n";

/// The JSON output of `init`.
#[derive(Deserialize)]
struct Proposal {
    document: String,
    sql: Vec<String>,
}

/// The JSON output of `task get`.
#[derive(Deserialize)]
pub(super) struct Status(Value);

impl Status {
    /// A table with a warning awaits a repair or an operator, even if the task is healthy. If a
    /// `held_column` is given, it must be the only thing that the task holds back.
    pub(super) fn is_settled(&self, held_column: Option<&str>) -> bool {
        let is_as_expected = match held_column {
            Some(column) => self.holds_back_only(column),
            None => self.0["health"] == "healthy" && self.0["caughtUp"] == true,
        };
        is_as_expected && self.0["tableWarnings"] == 0
    }

    fn holds_back_only(&self, column: &str) -> bool {
        let problems = items(&self.0["problems"]).filter(|problem| problem["kind"] != "left_out");
        let [problem] = Vec::from_iter(problems)[..] else { return false };
        let message = problem["message"].as_str().unwrap_or_default();
        message.starts_with(&format!("column {column} is held back")) && !message.contains(';')
    }

    /// Counts the results of the scheduled comparisons. A match counts only if it is later than
    /// `since`.
    pub(super) fn comparisons(&self, since: Timestamp) -> Result<Comparisons> {
        let mut counts = Comparisons::default();
        let all = items(&self.0["tables"]).map(|table| &table["comparison"]);
        for comparison in all.filter(|it| it.is_object()) {
            let matched_at = comparison["matchedAt"].as_str().map(str::parse::<Timestamp>);
            if matched_at.transpose()? >= Some(since) {
                counts.matched += 1;
            } else if comparison["obstacle"].is_string() {
                counts.inconclusive += 1;
            } else {
                counts.waiting += 1;
            }
        }
        Ok(counts)
    }

    pub(super) fn has_failed(&self) -> bool {
        self.0["health"] == "failed"
    }
}

impl fmt::Display for Status {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = ["health", "caughtUp", "tableWarnings", "error"];
        let fields = keys.map(|key| format!("{key}={}", self.0[key]));
        write!(formatter, "the task has {}", fields.join(", "))
    }
}

/// The number of tables with each result.
#[derive(Default)]
pub(super) struct Comparisons {
    pub(super) matched: usize,
    inconclusive: usize,
    pub(super) waiting: usize,
}

impl fmt::Display for Comparisons {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { matched, inconclusive, waiting } = self;
        write!(formatter, "{matched} matched, {inconclusive} inconclusive, {waiting} waiting")
    }
}

/// A task in its own `tidewire run`, which is killed on drop.
pub(super) struct Task {
    _process: Process,
    binary: PathBuf,
    endpoint: String,
    name: String,
    directory: PathBuf,
}

impl Task {
    pub(super) fn start(
        binary: &Path,
        database: &PostgresAddress,
        kafka: &Kafka,
        restrictions: Option<&Restrictions>,
        directory: &Path,
    ) -> Result<Self> {
        let mut text = init(binary, database, kafka, directory)? + SCHEDULE;
        if let Some(restrictions) = restrictions {
            let mut tree = serde_saphyr::from_str(&text)?;
            restrictions.add_to(&mut tree)?;
            text = format!("{tree:#}");
        }
        let document = directory.join("tasks.yaml");
        fs::write(&document, text)?;

        let endpoint = format!("127.0.0.1:{}", free_port()?);
        let console = format!("127.0.0.1:{}", free_port()?);
        let mut run = isolated_command(binary);
        run.args(["run", "--listen", &endpoint, "--console-listen", &console]);
        run.arg("--file").arg(document).arg("--data-dir").arg(directory.join("tidewire"));
        run.env("PGPASSWORD", &database.password);
        let mut process = Process::spawn("tidewire run", &mut run, &directory.join("run.log"))?;

        let name = database.database.clone();
        process.wait_ready(wait::TIMEOUT, || get(binary, &endpoint, &name).is_ok())?;
        Ok(Self {
            _process: process,
            binary: binary.into(),
            endpoint,
            name,
            directory: directory.into(),
        })
    }

    /// Returns the task's status, and saves all of it beside the logs. Fails on an unexplained
    /// difference.
    pub(super) fn status(&self) -> Result<Status> {
        let json = get(&self.binary, &self.endpoint, &self.name)?;
        fs::write(self.directory.join("status.json"), &json)?;
        let status: Status = serde_json::from_str(&json).context("parse the output of task get")?;

        for table in items(&status.0["tables"]) {
            let is_explained = items(&table["drift"]).all(|it| it["cause"] != "unexplained");
            ensure!(is_explained, "table {} has {}", table["name"], table["drift"]);
        }
        Ok(status)
    }
}

fn get(binary: &Path, endpoint: &str, name: &str) -> Result<String> {
    let arguments = ["task", "get", name, "--endpoint", endpoint, "--output", "json"];
    process::run(isolated_command(binary).args(arguments))
}

/// Returns the document of `init`, after running the script that it asks for.
fn init(
    binary: &Path,
    address: &PostgresAddress,
    kafka: &Kafka,
    directory: &Path,
) -> Result<String> {
    let PostgresAddress { host, port, password, database, .. } = address;
    let mut administrator = address.connect()?;
    administrator.batch_execute(&format!("CREATE ROLE {ROLE} LOGIN PASSWORD '{password}'"))?;

    let mut init = isolated_command(binary);
    init.args(["init", "--source", &format!("postgres://{ROLE}@{host}:{port}/{database}")]);
    init.args(["--brokers", &kafka.bootstrap(), "--output", "json"]);
    init.env("PGPASSWORD", password);
    let first = init.output().context("start tidewire init")?;
    let Proposal { sql, .. } = serde_json::from_slice(&first.stdout)
        .with_context(|| format!("init failed: {}", String::from_utf8_lossy(&first.stderr)))?;
    let script = sql.join("\n");
    fs::write(directory.join("init.sql"), &script)?;
    administrator.batch_execute(&script).context("run the script of init")?;

    let second = process::run(&mut init).context("run init after its script")?;
    Ok(serde_json::from_str::<Proposal>(&second)?.document)
}
