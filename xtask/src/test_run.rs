//! `cargo x test`: builds the workspace, selects tests, runs them and reports.

use std::fs;
use std::ops::RangeInclusive;

use anyhow::{Result, ensure};
use clap::Args;
use rustix::process::{Resource, getrlimit, setrlimit};
use tidewire_testbed::previous_release;

use crate::prerequisites::{self, BUILD, SERVERS, TESTS};
use crate::{build, cargo, downloads, logs, screen};

mod changes;
mod connections;
mod costs;
mod guarantees;
mod level;
mod libtest;
mod load;
mod plan;
mod program;
mod reason;
mod report;
mod runner;
mod schedule;
mod suite_run;

use changes::Selection;
use costs::Costs;
use guarantees::Guarantees;
use level::Level;
use plan::Plan;
use program::Environment;

const CLUSTER_TESTS: &str = "cluster-tests";

#[derive(Args)]
pub(crate) struct TestArguments {
    /// Run only the tests whose names contain one of these
    names: Vec<String>,
    /// Run the tests of all crates, also those that need servers, but no cluster tests
    #[arg(long)]
    quick: bool,
    /// Run the tests that CI adds to the default ones: the other guarantees, and clients against
    /// real servers
    #[arg(long, conflicts_with_all = ["names", "quick", "all", "changed"])]
    other_guarantees: bool,
    /// Run every test, also the long ones and those that need root or further tools
    #[arg(long, conflicts_with = "quick")]
    all: bool,
    /// Run only the tests that the changes since REV can affect, committed or not
    #[arg(long, value_name = "REV", num_args = 0..=1, default_missing_value = "HEAD")]
    changed: Option<String>,
    /// Fail if a test cannot run because a tool is missing
    #[arg(long)]
    strict: bool,
    /// Save the duration and weight of the tests that pass, by which later runs are scheduled
    #[arg(long)]
    record_costs: bool,
}

impl TestArguments {
    fn levels(&self) -> RangeInclusive<Level> {
        if self.all {
            Level::MainPath..=Level::Nightly
        } else if self.changed.is_some() || !self.names.is_empty() {
            Level::MainPath..=Level::FurtherCase
        } else if self.quick {
            Level::MainPath..=Level::Guarantee
        } else if self.other_guarantees {
            Level::Guarantee..=Level::Guarantee
        } else {
            Level::MainPath..=Level::MainPath
        }
    }

    fn selects_name(&self, test: &str) -> bool {
        self.names.is_empty() || self.names.iter().any(|name| test.contains(name))
    }
}

/// Runs the selected tests.
pub(crate) fn run(arguments: &TestArguments) -> Result<()> {
    prerequisites::require(&[BUILD, SERVERS, TESTS])?;
    let selection = arguments.changed.as_deref().map(Selection::since).transpose()?;
    let mut costs = Costs::read(cargo::repo_root())?;
    let guarantees = Guarantees::read(cargo::repo_root())?;
    let highest = *arguments.levels().end();

    let programs = downloads::during(|| download(highest), build::test_programs)?;
    let plan = Plan::new(programs, arguments, &guarantees, selection.as_ref())?;
    if plan.needs_previous_release {
        // Compiling during the cluster tests would cause timeouts.
        screen::step("build the previous release", previous_release::binary)?;
    }

    let environment =
        Environment { binary: cargo::link_fault_binary()?, logs: logs::create("test")? };
    let deadline = runner::deadline(highest);
    raise_file_limit()?;
    let results = runner::run(&plan.suites, &costs, &environment, deadline);
    cargo::remove_debug_binary()?;
    let results = results?;

    screen::result(report::summary(&plan, &results, &environment.logs))?;
    if arguments.record_costs {
        costs.record(&results, highest);
        costs.write(cargo::repo_root())?;
    }
    ensure!(results.failures.is_empty(), "tests failed");
    // The guards of shared servers may still be adding logs.
    drop(fs::remove_dir_all(&environment.logs));
    ensure!(!arguments.strict || plan.not_run.is_empty(), "--strict: some tests were not run");
    Ok(())
}

/// Each waiting cluster test holds a socket, and the usual soft limit is 1,024.
fn raise_file_limit() -> Result<()> {
    const FILES: u64 = 16_384;
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = Some(limit.maximum.unwrap_or(FILES).min(FILES));
    Ok(setrlimit(Resource::Nofile, limit)?)
}

fn download(highest: Level) -> Result<()> {
    downloads::main_path_servers()?;
    if highest >= Level::Guarantee {
        downloads::guarantee_servers()?;
    }
    if highest >= Level::FurtherCase {
        downloads::further_servers()?;
    }
    Ok(())
}
