//! `cargo x`: development commands for this repository. `cargo x --help` lists them.

use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};

mod apps;
mod build;
mod cargo;
mod chaos;
mod checks;
mod demo;
mod dependencies;
mod dist;
mod downloads;
mod explore;
mod logs;
mod parity;
mod prerequisites;
mod python;
mod screen;
mod servers;
mod site;
mod sweep;
mod test_run;
mod tidy;
mod tool;

#[derive(Parser)]
#[command(name = "cargo x", bin_name = "cargo x", about = "Development commands for Tidewire")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Start servers and a cluster, run a task under load, kill a node and verify delivery
    Demo(demo::DemoArguments),
    /// Run the tests
    Test(test_run::TestArguments),
    /// Run the benchmarks in bench/; all options, including `--help`, are passed through
    #[command(disable_help_flag = true)]
    Bench {
        /// Benchmark options, such as `--peers` or `--only catch-up`
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        options: Vec<String>,
    },
    /// Compare `debezium_json` output with Debezium's on the same database, record by record
    Parity(parity::ParityArguments),
    /// Run rounds of randomized fault injection
    Chaos(chaos::ChaosArguments),
    /// Fail each Kafka request and SQL statement of common operations in turn
    Sweep(sweep::SweepArguments),
    /// Run random PostgreSQL tasks through random histories, and check invariants
    Explore(explore::ExploreArguments),
    /// Upgrade real applications under the task that `tidewire init` writes
    Apps(apps::AppsArguments),
    /// Build a tarball, a Debian package and an OCI image
    Dist(dist::DistArguments),
    /// Render the manual as a site with search, and check its links (part of verify)
    Site,
    /// Run all static checks without modifying files
    Verify,
    /// Run only the repository's own lint rules (part of verify)
    Tidy,
    /// Check dependencies for security advisories; needs access to GitHub
    Advisories,
    /// Apply automatic lint and formatting fixes
    Fix,
    /// Manage standalone PostgreSQL and Kafka servers for manual testing
    #[command(subcommand)]
    Servers(servers::ServersCommand),
}

fn main() -> ExitCode {
    match run(Arguments::parse().command) {
        Ok(code) => code,
        Err(failed) => {
            screen::note(&format!("error: {failed:#}"));
            ExitCode::FAILURE
        }
    }
}

/// Measures the release build, unless `TIDEWIRE_BIN` names another.
fn bench(options: &[String]) -> Result<()> {
    downloads::default_servers()?;
    let binary = cargo::build_binary(cargo::Profile::Release)?;
    let binary = binary.to_string_lossy();
    let mut arguments = vec!["run", "--quiet", "--release", "--package", "tidewire-bench", "--"];
    arguments.extend(options.iter().map(String::as_str));
    cargo::run("bench", &arguments, &[("TIDEWIRE_BIN", &binary)])
}

fn run(command: Command) -> Result<ExitCode> {
    match command {
        Command::Demo(arguments) => return demo::run(&arguments),
        Command::Test(arguments) => test_run::run(&arguments)?,
        Command::Bench { options } => bench(&options)?,
        Command::Parity(arguments) => parity::run(&arguments)?,
        Command::Chaos(arguments) => return chaos::run(&arguments),
        Command::Sweep(arguments) => return sweep::run(&arguments),
        Command::Explore(arguments) => return explore::run(&arguments),
        Command::Apps(arguments) => return apps::run(&arguments),
        Command::Dist(arguments) => dist::run(arguments)?,
        Command::Site => screen::result(checks::build_site()?.join("index.html").display())?,
        Command::Verify => checks::verify()?,
        Command::Tidy => checks::check_tidy()?,
        Command::Advisories => dependencies::check_advisories()?,
        Command::Fix => checks::fix()?,
        Command::Servers(command) => servers::run(command)?,
    }
    Ok(ExitCode::SUCCESS)
}
