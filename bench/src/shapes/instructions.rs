//! Counts the instructions that a node executes for a row, with Valgrind's Callgrind. Unlike a
//! time, the count hardly depends on the machine or on its other load.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use postgres::Client;
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::process::{self, Signal, signal};
use tidewire_testbed::{tools, wait};

use super::shape::{INSERT_PREPARATION, inserts};
use super::topics::Topics;
use super::{NAME, document};
use crate::Servers;
use crate::report::{ResultTable, row_of_medians, step};
use crate::snapshot::{Key, fill};

/// The count includes the start of a pipeline, whose logins take about as long as 15,000 rows.
const ROWS: u32 = 500_000;
const NODE: &str = "node-1";
/// Callgrind slows the node down so much that it would lose its shard.
const TIMING: [&str; 2] = ["goneAfterSilence: 50s", "lease: 60s"];

/// Counts for the build under measurement, and for the `baseline`. Callgrind's profiles are kept
/// in the directory `profiles`.
pub(crate) fn measure(
    servers: &Servers,
    baseline: Option<&Path>,
    profiles: Option<&Path>,
    rounds: usize,
) -> Result<ResultTable> {
    let mut sql = servers.postgres.connect()?;
    fill(&mut sql, "orders", Key::Bigint, ROWS.into())?;
    sql.batch_execute(INSERT_PREPARATION)?;
    let mut topics = Topics::create(&servers.kafka, vec![(format!("{NAME}.public.orders"), ROWS)])?;

    let mut rows = Vec::new();
    for (title, binary) in
        [("tidewire", None)].into_iter().chain(baseline.map(|path| ("baseline", Some(path))))
    {
        let mut results = Vec::new();
        for round in 1..=rounds {
            sql.batch_execute(&format!("DELETE FROM orders WHERE id > {ROWS}"))?;
            sql.batch_execute("VACUUM ANALYZE orders")?;
            let mut task = ProfiledTask::start(servers, binary)?;
            let figures = [task.snapshot(&mut topics)?, task.backlog(&mut topics, &mut sql)?];
            step(&format!("round {round} of {rounds}, {title}: {figures:.0?}"));
            results.push(figures);
            if let Some(profiles) = profiles {
                task.keep_profiles(&profiles.join(title))?;
            }
            task.cluster.cli_ok(&["task", "delete", NAME, "--yes"])?;
        }
        rows.push(row_of_medians(title, &results, [0, 0]));
    }
    Ok(ResultTable {
        title: format!("The node's instructions per row, medians of {rounds}"),
        headers: vec!["build", "snapshot", "backlog"],
        rows,
    })
}

/// A task whose node runs under Callgrind.
struct ProfiledTask {
    cluster: Cluster,
    /// The profiles that have been written, in order.
    profiles: Vec<PathBuf>,
}

impl ProfiledTask {
    fn start(servers: &Servers, binary: Option<&Path>) -> Result<Self> {
        let valgrind = tools::require("valgrind", "https://valgrind.org")?;
        let binary = binary.map(Path::to_owned);
        let options = ClusterOptions { binary, timing: TIMING.into(), ..ClusterOptions::of(1, 1) };
        let mut cluster = Cluster::start(options)?;
        signal(cluster.member(NODE)?.pid, Signal::TERM)?;
        let output = format!("--callgrind-out-file={}", cluster.folder().join("profile").display());
        let arguments = ["--tool=callgrind", "--instr-atstart=no", "--fair-sched=yes", &output];
        cluster.restart_under(NODE, Path::new(valgrind.get_program()), &arguments)?;
        let url = format!("{}/readyz", cluster.member(NODE)?.http);
        wait::until("the node is ready", || ureq::get(&url).call().is_ok())?;

        let keys = "snapshot.mode: new_tables";
        cluster.apply_and_start(document(servers, servers.postgres.address(), keys))?;
        cluster.wait(NAME, "caught-up", wait::TIMEOUT)?;
        let task = Self { cluster, profiles: Vec::new() };
        task.control("--instr=on")?;
        Ok(task)
    }

    fn snapshot(&mut self, topics: &mut Topics) -> Result<f64> {
        self.count(topics, &["task", "snapshot", NAME])
    }

    fn backlog(&mut self, topics: &mut Topics, sql: &mut Client) -> Result<f64> {
        self.cluster.cli_ok(&["task", "pause", NAME])?;
        self.cluster.wait(NAME, "Paused", wait::TIMEOUT)?;
        sql.batch_execute(&inserts(ROWS))?;
        self.count(topics, &["task", "resume", NAME])
    }

    /// Returns the instructions per row from a command until the delivery of the last row.
    fn count(&mut self, topics: &mut Topics, command: &[&str]) -> Result<f64> {
        topics.mark_start()?;
        self.control("--zero")?;
        self.cluster.cli_ok(command)?;
        topics.wait()?;
        self.control("--dump")?;

        let path = self.cluster.folder().join(format!("profile.{}", self.profiles.len() + 1));
        let profile = fs::read_to_string(&path)?;
        self.profiles.push(path);
        let total = profile.lines().find_map(|line| line.strip_prefix("totals: "));
        Ok(total.context("the profile has no total")?.parse::<f64>()? / f64::from(ROWS))
    }

    fn control(&self, action: &str) -> Result<()> {
        let pid = self.cluster.member(NODE)?.pid.to_string();
        process::run(Command::new("callgrind_control").args([action, &pid])).map(drop)
    }

    fn keep_profiles(&self, directory: &Path) -> Result<()> {
        fs::create_dir_all(directory)?;
        for (path, name) in self.profiles.iter().zip(["snapshot", "backlog"]) {
            fs::copy(path, directory.join(name))?;
        }
        Ok(())
    }
}
