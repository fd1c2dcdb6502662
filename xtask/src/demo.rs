//! `cargo x demo`: starts a cluster, runs a task under load, kills a node and verifies exactly-once
//! delivery.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use serde_json::Value;
use tidewire_testbed::cluster::{Cluster, ClusterOptions, Member};
use tidewire_testbed::live::{self, LatencyMonitor};
use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::scratch;
use tidewire_testbed::wait::{self, Condition};

mod copies;
mod postgres;
mod report;

use copies::CopyDemo;
use postgres::CdcDemo;
use report::{DemoResult, ProofSummary};

use crate::prerequisites::{self, BUILD, SERVERS};
use crate::{cargo, downloads, logs, screen};

#[derive(Args)]
pub(crate) struct DemoArguments {
    /// Duration of the workload in seconds
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(8..))]
    seconds: u64,
    /// Leave everything running and print the endpoints
    #[arg(long)]
    keep: bool,
    /// Print the result as one line of JSON per task kind
    #[arg(long)]
    json: bool,
    /// Task kind to demonstrate
    #[arg(long, value_enum, default_value = "postgres")]
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Kind {
    /// PostgreSQL to Kafka
    Postgres,
    /// Kafka to Kafka
    Kafka,
    /// Both, one after the other
    Both,
}

/// How many records the demo shows.
const SAMPLES: usize = 4;

/// The node that is killed.
struct Victim {
    node: Member,
    /// The target partitions that it writes.
    partitions: BTreeSet<u32>,
}

/// A demo of one task kind, running under load.
trait Demo: Sized {
    /// `postgres` or `kafka`.
    const KIND: &'static str;

    /// Starts everything, including the workload.
    fn start(options: ClusterOptions) -> Result<Self>;

    fn cluster(&self) -> &Cluster;
    fn task(&self) -> &'static str;
    fn live(&self) -> &LatencyMonitor;

    /// Returns a one-line description of the task.
    fn title(&self) -> String;

    /// Returns the unit and count of the items written so far.
    fn written(&self) -> (&'static str, u64);

    /// Chooses the node to kill.
    fn victim(&self) -> Result<Victim>;

    /// Stops the workload and returns its line for the report.
    fn stop_load(&mut self) -> Result<String>;

    /// Compares source and target. The task must have caught up.
    fn prove(&mut self) -> Result<ProofSummary>;

    /// Describes [`SAMPLES`] records of the target topic.
    fn samples(&self) -> Result<Vec<String>>;

    /// Leaves everything running.
    fn keep(self) -> Result<()>;
}

pub(crate) fn run(arguments: &DemoArguments) -> Result<ExitCode> {
    let both = arguments.kind == Kind::Both;
    ensure!(!(both && arguments.keep), "--keep requires --kind postgres or --kind kafka");
    prerequisites::require(&[BUILD, SERVERS])?;

    let logs = logs::create("demo")?;
    scratch::keep_logs_in(&logs);
    let result = run_kinds(arguments);
    if matches!(result, Ok(true)) {
        fs::remove_dir_all(&logs)?;
        return Ok(ExitCode::SUCCESS);
    }
    screen::note(&format!("\nThe servers' logs are in {}", logs.display()));
    result.map(|_| ExitCode::FAILURE)
}

/// Returns whether verification passed.
fn run_kinds(arguments: &DemoArguments) -> Result<bool> {
    let build = || cargo::build_binary(cargo::Profile::Debug);
    let binary = downloads::during(downloads::default_servers, build)?;
    let options = ClusterOptions { binary: Some(binary), ..ClusterOptions::default() };

    let mut passed = true;
    if arguments.kind != Kind::Kafka {
        passed &= run_demo::<CdcDemo>(arguments, options.clone())?;
    }
    if arguments.kind != Kind::Postgres {
        passed &= run_demo::<CopyDemo>(arguments, options)?;
    }
    Ok(passed)
}

/// Runs the demo of one task kind. Returns whether verification passed.
fn run_demo<D: Demo>(arguments: &DemoArguments, options: ClusterOptions) -> Result<bool> {
    let start = Instant::now();
    let mut demo = D::start(options)?;
    screen::note(&format!(
        "\n  {} coordinators, {} nodes; task {}: {}",
        demo.cluster().coordinators().len(),
        demo.cluster().nodes().len(),
        demo.task(),
        demo.title(),
    ));

    let result = kill_and_verify(&mut demo, arguments, start).inspect_err(|_| show_task(&demo))?;
    if arguments.json {
        screen::result(report::json(&result))?;
    } else {
        screen::result(report::text(&result))?;
    }

    if let Some(console) = &result.console {
        demo.keep()?;
        screen::note(&format!("  open the console at {console}"));
    }
    Ok(result.proof.passed)
}

fn kill_and_verify<D: Demo>(
    demo: &mut D,
    arguments: &DemoArguments,
    start: Instant,
) -> Result<DemoResult> {
    let half = Duration::from_secs(arguments.seconds) / 2;
    wait_for(demo, "the consumer receives a record", || demo.live().received() > 0)?;
    show_progress(demo, half)?;

    let delay = demo.live().median_delay();
    let victim = wait_for(demo, "the task has an owner", || demo.victim().map(Some))?;
    let Victim { node: killed, partitions } = victim;
    screen::note(&format!("\n  kill -9 {} (pid {}), which runs the task", killed.name, killed.pid));
    process::signal(killed.pid, Signal::KILL)?;
    let kill = live::now_micros();
    show_progress(demo, half)?;

    wait_for(demo, "another node takes over", || {
        owners(demo).map(|it| !it.contains(&killed.name))
    })?;
    wait_for(demo, "delivery resumes", || demo.live().has_record_after(kill, &partitions))?;
    let takeover =
        demo.live().takeover(kill, &partitions).context("no record followed the kill")?;
    screen::note(&format!("  delivery resumed after {} ms", takeover.as_millis()));

    let load = demo.stop_load()?;
    let catch_up = || demo.cluster().wait(demo.task(), "caught-up", wait::TIMEOUT);
    screen::step("let the task catch up", catch_up)?;
    let proof = screen::step("read everything back and compare", || demo.prove())?;
    Ok(DemoResult {
        kind: D::KIND,
        samples: demo.samples()?,
        seconds: start.elapsed().as_secs(),
        console: arguments.keep.then(|| demo.cluster().console.clone()),
        load,
        killed,
        takeover,
        delay,
        proof,
    })
}

/// Like [`wait::until`], but ends with the consumer's error as soon as it has one.
fn wait_for<C: Condition>(
    demo: &impl Demo,
    what: &str,
    mut poll: impl FnMut() -> C,
) -> Result<C::Value> {
    wait::until(what, || match demo.live().check() {
        Ok(()) => poll().into_result().map(|value| Some(Ok(value))),
        Err(error) => Ok(Some(Err(error))),
    })?
}

/// Prints the task's status and log, which explain most failures.
fn show_task(demo: &impl Demo) {
    for verb in ["get", "logs"] {
        let output = demo.cluster().cli_ok(&["task", verb, demo.task()]);
        let output = output.unwrap_or_else(|error| format!("{error:#}"));
        screen::note(&format!("\n$ tidewire task {verb} {}\n{output}", demo.task()));
    }
}

/// Prints progress every second for `time`.
fn show_progress(demo: &impl Demo, time: Duration) -> Result<()> {
    let end = Instant::now() + time;
    while Instant::now() < end {
        thread::sleep(Duration::from_secs(1).min(end.saturating_duration_since(Instant::now())));
        let nodes = owners(demo).map_or_else(
            |_| "-".to_owned(),
            |names| names.into_iter().collect::<Vec<_>>().join(", "),
        );
        let (what, written) = demo.written();
        let live = demo.live();
        live.check()?;
        screen::note(&format!(
            "  {what} written {written:>8}   records received {:>8}   delay {:>6}   on {nodes}",
            live.received(),
            live.delay_now()
                .map_or_else(|| "-".to_owned(), |delay| format!("{} ms", delay.as_millis())),
        ));
    }
    Ok(())
}

/// Returns the nodes that run the task. Fails unless every shard has an owner.
fn owners(demo: &impl Demo) -> Result<BTreeSet<String>> {
    let task = demo.cluster().task(demo.task())?;
    let shards = task["shards"].as_array().filter(|it| !it.is_empty());
    let owner = |shard: &Value| {
        let node = shard["node"].as_str().filter(|it| !it.is_empty());
        node.map(str::to_owned).context("a shard has no owner")
    };
    shards.context("the task has no shards")?.iter().map(owner).collect()
}
