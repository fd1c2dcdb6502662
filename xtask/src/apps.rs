//! `cargo x apps`: upgrades real applications under the task that `tidewire init` writes.

mod application;
mod compare;
mod restrictions;
mod task;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{fs, iter, thread};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use tidewire_testbed::scratch;
use tidewire_testbed::servers::{Kafka, KafkaOptions, Postgres, PostgresOptions};

use self::application::Application;
use self::compare::{Comparer, Totals};
use self::task::{Comparisons, Task};
use crate::{cargo, downloads, logs, screen};

/// A task repairs a table at most once a minute, and an upgrade can need a second repair.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(300);
/// Each comparison reads every topic, so frequent ones would slow the task down.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// A task looks for DDL every 10 s, so an earlier `healthy` may not know of the last migration.
const DDL_DETECTION: Duration = Duration::from_secs(15);
/// How long scheduled comparisons continue after an upgrade, unless all tables have had one.
const COMPARISON_TIME: Duration = Duration::from_secs(120);
/// A scheduled comparison mostly sleeps, so that of a large table takes minutes on a busy machine.
const FIRST_MATCH_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Args)]
pub(crate) struct AppsArguments {
    /// Scripts in xtask/apps, without `.sh`; all by default
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// Number of applications side by side
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=16))]
    jobs: u8,
    /// Add the mask, the `where` and the exclusion of each script to its document
    #[arg(long)]
    restricted: bool,
}

pub(crate) fn run(arguments: &AppsArguments) -> Result<ExitCode> {
    let names = application::select(&arguments.names)?;
    downloads::default_servers()?;
    let binary = cargo::build_binary(cargo::Profile::Debug)?;
    let logs = logs::create("apps")?;
    scratch::keep_logs_in(&logs);
    let kafka = Kafka::start(KafkaOptions::default())?;
    let runner = Runner { kafka, binary, logs, is_restricted: arguments.restricted };

    let started = AtomicUsize::new(0);
    let next = || names.get(started.fetch_add(1, Ordering::Relaxed));
    let job = || -> Result<usize> {
        iter::from_fn(next).map(|name| runner.report(name).map(usize::from)).sum()
    };
    let passed = thread::scope(|scope| -> Result<usize> {
        let jobs: Vec<_> = (0..arguments.jobs).map(|_| scope.spawn(job)).collect();
        jobs.into_iter().map(|job| job.join().ok().context("a run panicked")?).sum()
    })?;

    let logs = runner.logs.display();
    screen::result(format!("{passed} of {} applications passed; logs: {logs}", names.len()))?;
    Ok(if passed == names.len() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// What all applications share.
struct Runner {
    kafka: Kafka,
    binary: PathBuf,
    logs: PathBuf,
    is_restricted: bool,
}

impl Runner {
    /// Runs an application, prints its verdict, and returns whether it passed.
    fn report(&self, name: &str) -> Result<bool> {
        screen::note(&format!("… {name}"));
        let started = Instant::now();
        let outcome = self.upgrade(name, &self.logs.join(name));
        let seconds = started.elapsed().as_secs();
        screen::result(match &outcome {
            Ok((totals, comparisons)) => {
                format!("✓ {name} ({seconds} s): {totals}; scheduled comparisons: {comparisons}")
            }
            Err(error) => format!("✗ {name} ({seconds} s): {error:#}"),
        })?;
        Ok(outcome.is_ok())
    }

    fn upgrade(&self, name: &str, directory: &Path) -> Result<(Totals, Comparisons)> {
        fs::create_dir(directory)?;
        let postgres = Postgres::start(PostgresOptions::debian_13())?;
        let database = postgres.create_database(name)?;
        let application = Application::install(name, &database, postgres.programs(), directory)?;
        application.step("prepare")?;

        let restrictions = self.is_restricted.then(|| application.restrictions()).transpose()?;
        let restrictions = restrictions.as_ref();
        let task = Task::start(&self.binary, &database, &self.kafka, restrictions, directory)?;
        let comparer = || Comparer::new(&database, &self.kafka, restrictions);
        settle(&task, comparer()?, None).context("before the upgrade")?;

        application.step("upgrade")?;
        let upgraded_at = jiff::Timestamp::now();
        thread::sleep(DDL_DETECTION);
        let held_column = restrictions.and_then(|declared| declared.copied_column.as_deref());
        let totals = settle(&task, comparer()?, held_column).context("after the upgrade")?;
        Ok((totals, wait_for_comparisons(&task, upgraded_at)?))
    }
}

/// Waits until the topics equal the tables and the task is healthy, or only holds back
/// `held_column`.
fn settle(task: &Task, mut comparer: Comparer<'_>, held_column: Option<&str>) -> Result<Totals> {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    loop {
        let status = task.status()?;
        let is_last = status.has_failed() || Instant::now() > deadline;
        if status.is_settled(held_column) || is_last {
            match comparer.compare() {
                Ok(totals) if status.is_settled(held_column) => return Ok(totals),
                Ok(totals) => bail!("{totals}, but {status}"),
                Err(error) if is_last => bail!("{status}\n{error:#}"),
                Err(_) => {}
            }
        }
        thread::sleep(POLL_INTERVAL);
    }
}

fn wait_for_comparisons(task: &Task, since: jiff::Timestamp) -> Result<Comparisons> {
    let started = Instant::now();
    loop {
        let comparisons = task.status()?.comparisons(since)?;
        let limit = if comparisons.matched > 0 { COMPARISON_TIME } else { FIRST_MATCH_TIMEOUT };
        if comparisons.waiting == 0 || started.elapsed() > limit {
            ensure!(comparisons.matched > 0, "no scheduled comparison has matched: {comparisons}");
            return Ok(comparisons);
        }
        thread::sleep(POLL_INTERVAL);
    }
}
