//! `cargo x test`: builds the workspace, selects tests, runs them and reports.

use std::{fs, thread};

use anyhow::{Result, anyhow, ensure};
use clap::Args;
use rustix::process::{Resource, getrlimit, setrlimit};
use tidewire_testbed::previous_release;

use crate::build::{self, Build};
use crate::prerequisites::{self, BUILD, SERVERS, TESTS};
use crate::{cargo, downloads, logs, screen};

mod changes;
mod costs;
pub(crate) mod guarantees;
mod load;
mod plan;
mod program;
mod reason;
mod report;
mod runner;
mod schedule;

use changes::Selection;
use costs::Costs;
use plan::Plan;
use program::Environment;
use reason::Scope;

const CLUSTER_TESTS: &str = "cluster-tests";

#[derive(Args)]
pub(crate) struct TestArguments {
    /// Run only the tests whose names contain one of these, variants included
    names: Vec<String>,
    /// Skip the cluster tests
    #[arg(long)]
    quick: bool,
    /// Include all variants, the long tests, and those that need root or further tools
    #[arg(long, conflicts_with = "quick")]
    all: bool,
    /// Run only the tests and variants that the changes since REV can affect, committed or not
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
    fn scope(&self) -> Scope {
        if self.all {
            Scope::All
        } else if self.changed.is_some() || !self.names.is_empty() {
            Scope::Variants
        } else {
            Scope::Default
        }
    }
}

/// Runs the selected tests.
pub(crate) fn run(arguments: &TestArguments) -> Result<()> {
    prerequisites::require(&[BUILD, SERVERS, TESTS])?;
    let selection = arguments.changed.as_deref().map(Selection::since).transpose()?;
    let mut costs = Costs::read(cargo::repo_root())?;

    let build = build_and_download(arguments.scope())?;
    let plan = Plan::new(build.programs, arguments, selection.as_ref())?;
    if plan.needs_previous_release {
        // Compiling during the cluster tests would cause timeouts.
        screen::step("build the previous release", previous_release::binary)?;
    }

    let environment =
        Environment { binary: cargo::link_fault_binary()?, logs: logs::create("test")? };
    let deadline = runner::deadline(arguments.scope());
    raise_file_limit()?;
    let results = runner::run(&plan.suites, &costs, &environment, deadline);
    cargo::remove_debug_binary()?;
    let results = results?;

    screen::result(report::summary(&plan, &results, &environment.logs))?;
    if arguments.record_costs {
        costs.record(&results, arguments.scope());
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

/// The downloads leave the cores mostly idle, so they run beside the build.
fn build_and_download(scope: Scope) -> Result<Build> {
    let downloads = thread::spawn(move || {
        downloads::test_servers()?;
        if scope > Scope::Default {
            downloads::variant_servers()?;
        }
        anyhow::Ok(())
    });
    let build = build::workspace();
    downloads.join().map_err(|_| anyhow!("the downloads panicked"))??;
    build
}
