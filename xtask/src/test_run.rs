//! `cargo x test`: one build that also lints, then the crate tests and the cluster tests.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{fs, iter, thread};

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use tidewire_testbed::servers::{kerberos, maven};
use tidewire_testbed::{previous_release, process, tools};

use crate::{cargo, checks, screen};

mod build;
mod changes;

use build::TestProgram;
use changes::Selection;

const CLUSTER_TESTS: &str = "cluster-tests";

#[derive(Args)]
pub(crate) struct TestArguments {
    /// Run only the tests whose names contain one of these, and no static check but Clippy
    names: Vec<String>,
    /// Skip the cluster tests
    #[arg(long)]
    quick: bool,
    /// Include the variants of other tests, and the tests that need root or further tools
    #[arg(long, conflicts_with = "quick")]
    all: bool,
    /// Run only the tests that the changes since REV can affect, committed or not
    #[arg(long, value_name = "REV", num_args = 0..=1, default_missing_value = "HEAD")]
    changed: Option<String>,
}

/// Runs the static checks and the selected tests.
pub(crate) fn run(arguments: &TestArguments) -> Result<()> {
    let selection = arguments.changed.as_deref().map(Selection::since).transpose()?;
    screen::step("install the test tools", install_tools)?;
    // The downloads leave the cores mostly idle.
    let programs = side_by_side(build::linted, || {
        if arguments.names.is_empty() {
            checks::check_files()?;
        }
        screen::step("fetch the test servers", checks::fetch_servers)
    })?;
    if arguments.all && arguments.names.is_empty() {
        // Compiling during the cluster tests would cause timeouts.
        screen::step("build the previous release", previous_release::binary)?;
    }
    let plan = Plan::new(programs, arguments, selection.as_ref())?;
    let run = Run { binary: cargo::link_fault_binary()?, includes_ignored: arguments.all };
    // Beside the cluster tests, the crate tests would only wait for the cores until they time out.
    let crates = screen::timed("crate tests", || run.crate_tests(&plan.crates));
    let cluster = plan.cluster.iter().try_for_each(|tests| run.cluster_tests(tests));
    cargo::remove_debug_binary()?;
    for (group, count) in &plan.left_out {
        screen::note(&format!("left out by --changed: {group} ({count})"));
    }
    both(cluster, crates)
}

/// Runs both to their end, so that one run reports every failure.
fn side_by_side<T>(
    main: impl FnOnce() -> Result<T>,
    other: impl FnOnce() -> Result<()> + Send,
) -> Result<T> {
    thread::scope(|scope| {
        let other = scope.spawn(other);
        both(main(), other.join().map_err(|_| anyhow!("a thread panicked"))?)
    })
}

fn both<T>(main: Result<T>, other: Result<()>) -> Result<T> {
    match (main, other) {
        (Err(main), Err(other)) => Err(anyhow!("{main:#}\n{other:#}")),
        (main, other) => other.and(main),
    }
}

/// The tests to run from one program.
struct Tests {
    program: TestProgram,
    names: Vec<String>,
}

#[derive(Default)]
struct Plan {
    crates: Vec<Tests>,
    cluster: Option<Tests>,
    /// How many tests the selection omits, by crate or group of cluster tests.
    left_out: BTreeMap<String, usize>,
}

impl Plan {
    fn new(
        programs: Vec<TestProgram>,
        arguments: &TestArguments,
        selection: Option<&Selection>,
    ) -> Result<Self> {
        let mut plan = Self::default();
        for program in programs {
            let is_cluster = program.package == CLUSTER_TESTS && program.target == "main";
            if is_cluster && arguments.quick {
                continue;
            }
            let list =
                process::run(Command::new(&program.path).arg("--list").args(&arguments.names))?;
            let mut names = Vec::new();
            for name in list.lines().filter_map(|line| line.strip_suffix(": test")) {
                let is_selected = selection.is_none_or(|selection| match is_cluster {
                    true => selection.has_cluster_test(name),
                    false => selection.has_package(&program.package),
                });
                if is_selected {
                    names.push(name.to_owned());
                    continue;
                }
                let group = match name.split_once("::").filter(|_| is_cluster) {
                    Some((module, _)) => format!("cluster tests in {module}"),
                    None => format!("crate tests in {}", program.package),
                };
                *plan.left_out.entry(group).or_default() += 1;
            }
            if names.is_empty() {
                continue;
            }
            if is_cluster {
                plan.cluster = Some(Tests { program, names });
            } else {
                plan.crates.push(Tests { program, names });
            }
        }
        let is_empty = plan.crates.is_empty() && plan.cluster.is_none();
        ensure!(!is_empty || selection.is_some(), "no test is named like {:?}", arguments.names);
        Ok(plan)
    }
}

struct Run {
    /// The `tidewire` binary with fault points.
    binary: PathBuf,
    includes_ignored: bool,
}

impl Run {
    /// Runs two programs at a time, because some only compute and others wait for their servers.
    fn crate_tests(&self, programs: &[Tests]) -> Result<()> {
        let next = AtomicUsize::new(0);
        let worker = || {
            let taken = iter::from_fn(|| programs.get(next.fetch_add(1, Ordering::Relaxed)));
            taken.map(|tests| self.crate_program(tests)).reduce(both).unwrap_or(Ok(()))
        };
        side_by_side(worker, worker)
    }

    /// Prints the program's output in one piece.
    fn crate_program(&self, tests: &Tests) -> Result<()> {
        let name = format!("{} ({})", tests.program.package, tests.program.target);
        let output = self.command(tests, 4).arg("--quiet").output()?;
        let text = [output.stdout, output.stderr].concat();
        screen::result(format!("── {name}\n{}", String::from_utf8_lossy(&text).trim()))?;
        ensure!(output.status.success(), "the tests of {name} failed");
        Ok(())
    }

    fn cluster_tests(&self, tests: &Tests) -> Result<()> {
        let mut command = self.command(tests, cluster_threads());
        // libtest reports each test's time only with an unstable option, which the variable enables.
        command.env("RUSTC_BOOTSTRAP", "1").args(["-Zunstable-options", "--report-time"]);
        // The message of a failure then appears at once, beside the name of its test.
        command.arg("--no-capture");
        screen::timed("cluster tests", || {
            let status = command.status().context("start the cluster tests")?;
            ensure!(status.success(), "cluster tests failed");
            Ok(())
        })
    }

    /// Starts the program as `cargo test` would.
    fn command(&self, Tests { program, names }: &Tests, threads: u32) -> Command {
        let mut command = Command::new(&program.path);
        let directory = cargo::repo_root().join(&program.package);
        command.current_dir(&directory).env("CARGO_MANIFEST_DIR", directory).stdin(Stdio::null());
        command.env("TIDEWIRE_BIN", &self.binary).env("JDK_JAVA_OPTIONS", quick_java());
        command.arg(format!("--test-threads={threads}")).arg("--exact").args(names);
        command.args(self.includes_ignored.then_some("--include-ignored"));
        command
    }
}

fn install_tools() -> Result<()> {
    maven::install_tools()?;
    // The getting-started page uses psql, which the PostgreSQL archives do not include.
    maven::install(&[
        ("psql", "postgresql-client"),
        ("curl", "curl"),
        ("shellcheck", "shellcheck"),
        ("npm", "npm"),
        ("chromedriver", "chromium-driver"),
        ("bwrap", "bubblewrap"),
        ("dpkg-shlibdeps", "dpkg-dev"),
    ])?;
    tools::unpacked("umoci", "umoci")?;
    tools::unpacked("prometheus", "prometheus")?;
    kerberos::install_kdc()?;
    kerberos::install_libraries()
}

/// Three cluster tests keep one core busy. More only delay each other until their timeouts expire.
fn cluster_threads() -> u32 {
    let idle_seconds = || -> Option<f64> {
        fs::read_to_string("/proc/uptime").ok()?.split_whitespace().nth(1)?.parse().ok()
    };
    let before = idle_seconds();
    thread::sleep(Duration::from_secs(2));
    let idle_cores = before.zip(idle_seconds()).map(|(before, after)| (after - before) / 2.0);
    if idle_cores.is_some_and(|it| it < 1.3) { 3 } else { 6 }
}

/// Returns options for JVMs that live for seconds: less JIT compilation, no bytecode verification and,
/// where the kernel offers huge pages, fewer page faults. They affect every JVM, so bench, demo and chaos
/// omit them.
fn quick_java() -> String {
    let modes = fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled");
    let has_huge_pages = modes.is_ok_and(|modes| modes.contains("[madvise]"));
    let huge_pages = if has_huge_pages { "-XX:+UseTransparentHugePages" } else { "" };
    format!(
        "-XX:TieredStopAtLevel=1 -XX:MetaspaceSize=128m -Xmn32m -XX:+UnlockDiagnosticVMOptions \
         -XX:-PrintWarnings -XX:-BytecodeVerificationRemote {huge_pages}"
    )
}
