//! `cargo x demo`: starts a cluster, runs a task under load, kills a node and verifies exactly-once
//! delivery.

use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use serde_json::Value;
use tidewire_testbed::cluster::{Cluster, Member};
use tidewire_testbed::live::{self, LatencyMonitor};
use tidewire_testbed::process::{self, Signal};

mod copies;
mod postgres;
mod report;

use copies::CopyDemo;
use postgres::CdcDemo;
use report::{DemoResult, ProofSummary};

use crate::screen;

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

/// How long a takeover may take before the demo gives up.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(60);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);

/// A demo of one task kind, running under load.
trait Demo: Sized {
    /// `postgres` or `kafka`.
    const KIND: &'static str;

    /// Downloads, builds and starts everything, including the workload.
    fn start() -> Result<Self>;

    fn cluster(&self) -> &Cluster;
    fn task(&self) -> &'static str;
    fn live(&self) -> &LatencyMonitor;

    /// Returns a one-line description of the task.
    fn title(&self) -> String;

    /// Returns the unit and count of the items written so far.
    fn written(&self) -> (&'static str, u64);

    /// Chooses the node to kill.
    fn victim(&mut self) -> Result<Member>;

    /// Returns the time from the kill to the first record from the new owner.
    fn takeover(&self, kill: i64) -> Option<Duration>;

    /// Stops the workload and returns its line for the report.
    fn stop_load(&mut self) -> Result<String>;

    /// Compares source and target. The task must have caught up.
    fn prove(&mut self) -> Result<ProofSummary>;

    /// Leaves everything running.
    fn keep(self) -> Result<()>;
}

pub(crate) fn run(arguments: &DemoArguments) -> Result<ExitCode> {
    let both = arguments.kind == Kind::Both;
    ensure!(!(both && arguments.keep), "--keep requires --kind postgres or --kind kafka");
    let mut passed = true;
    if arguments.kind != Kind::Kafka {
        passed &= run_demo::<CdcDemo>(arguments)?;
    }
    if arguments.kind != Kind::Postgres {
        passed &= run_demo::<CopyDemo>(arguments)?;
    }
    Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Runs the demo of one task kind. Returns whether verification passed.
fn run_demo<P: Demo>(arguments: &DemoArguments) -> Result<bool> {
    let start = Instant::now();
    let mut demo = P::start()?;
    screen::note(&format!(
        "\n  {} coordinators, {} nodes; task {}: {}",
        demo.cluster().coordinators().len(),
        demo.cluster().nodes().len(),
        demo.task(),
        demo.title(),
    ));
    let before = Duration::from_secs(arguments.seconds / 2);
    show_progress(&demo, before)?;
    let killed = demo.victim()?;
    ensure!(demo.live().received() > 0, "no record arrived: {}", error(&demo));
    let delay = demo.live().median_delay();
    screen::note(&format!("\n  kill -9 {} (pid {}), the owner", killed.name, killed.pid));
    let kill = live::now_micros();
    process::signal(killed.pid, Signal::KILL)?;
    show_progress(&demo, Duration::from_secs(arguments.seconds) - before)?;
    let takeover = wait_takeover(&demo, kill, &killed)?;
    let load = demo.stop_load()?;
    let caught_up = || demo.cluster().wait(demo.task(), "caught-up", CATCH_UP_TIMEOUT);
    screen::step("let the task catch up", caught_up).with_context(|| error(&demo))?;
    let proof = screen::step("read everything back and compare", || demo.prove())?;
    let seconds = start.elapsed().as_secs();
    let console = arguments.keep.then(|| demo.cluster().console.clone());
    let result =
        DemoResult { kind: P::KIND, load, killed, takeover, delay, proof, seconds, console };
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

/// Describes the task's phase and error, for error messages.
fn error(demo: &impl Demo) -> String {
    let status = demo.cluster().task(demo.task()).unwrap_or_default();
    let part = |name| status.get(name).map_or_else(String::new, Value::to_string);
    format!("task {} is {} with error {}", demo.task(), part("phase"), part("error"))
}

/// Prints progress every second for `time`.
fn show_progress(demo: &impl Demo, time: Duration) -> Result<()> {
    let end = Instant::now() + time;
    while Instant::now() < end {
        thread::sleep(Duration::from_secs(1).min(end.saturating_duration_since(Instant::now())));
        let owner = demo.cluster().owner(demo.task());
        let owner = owner.map_or_else(|_| "none".to_owned(), |owner| owner.name);
        let (live, (what, written)) = (demo.live(), demo.written());
        screen::note(&format!(
            "  {what} written {written:>8}   records received {:>8}   delay {:>6}   owner {owner}",
            live.received(),
            live.delay_now()
                .map_or_else(|| "-".to_owned(), |delay| format!("{} ms", delay.as_millis())),
        ));
    }
    Ok(())
}

/// Waits for the first record of the new owner; returns how long after the kill it was received.
fn wait_takeover(demo: &impl Demo, kill: i64, killed: &Member) -> Result<Duration> {
    let end = Instant::now() + TAKEOVER_TIMEOUT;
    loop {
        if has_failed_over(demo, &killed.name)
            && let Some(takeover) = demo.takeover(kill)
        {
            screen::note(&format!("  delivery resumed after {} ms", takeover.as_millis()));
            return Ok(takeover);
        }
        ensure!(Instant::now() < end, "no takeover in {TAKEOVER_TIMEOUT:?}: {}", error(demo));
        thread::sleep(Duration::from_millis(100));
    }
}

/// Returns whether every shard has an owner other than `node`.
fn has_failed_over(demo: &impl Demo, node: &str) -> bool {
    let task = demo.cluster().task(demo.task()).unwrap_or_default();
    let shards = task.get("shards").and_then(Value::as_array);
    let elsewhere = |shard: &Value| {
        let owner = shard.get("node").and_then(Value::as_str).unwrap_or_default();
        !owner.is_empty() && owner != node
    };
    shards.is_some_and(|shards| !shards.is_empty() && shards.iter().all(elsewhere))
}
