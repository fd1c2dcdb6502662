//! `cargo x verify`, `fix` and `test`.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Result, anyhow, bail};
use tidewire_testbed::servers::cache::Cache;
use tidewire_testbed::servers::java::ClassPath;
use tidewire_testbed::servers::{kerberos, maven, postgres};
use tidewire_testbed::{previous_release, process, tools};

use crate::{cargo, dependencies, screen, test_map, tidy};

/// Runs the static checks, cheapest first. They need no server and modify no files.
pub(crate) fn verify() -> Result<()> {
    check_files()?;
    kerberos::install_libraries()?;
    lint()
}

fn check_files() -> Result<()> {
    cargo::run("format", &["fmt", "--all", "--check"], &[])?;
    check_tidy()?;
    check_shell_scripts()?;
    dependencies::check()?;
    check_web_assets()
}

fn lint() -> Result<()> {
    let clippy = [
        "clippy",
        "--quiet",
        "--workspace",
        "--all-targets",
        "--features",
        FEATURES,
        "--",
        "-D",
        "warnings",
    ];
    cargo::run("lints", &clippy, &[])
}

/// Applies automatic fixes, then reports the remaining findings.
pub(crate) fn fix() -> Result<()> {
    let clippy = [
        "clippy",
        "--quiet",
        "--workspace",
        "--all-targets",
        "--fix",
        "--allow-dirty",
        "--allow-staged",
    ];
    cargo::run("lints", &clippy, &[])?;
    cargo::run("format", &["fmt", "--all"], &[])?;
    check_tidy()
}

/// Which tests to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TestScope {
    /// Only the tests of the individual crates.
    Quick,
    /// Crate tests and cluster tests.
    Standard,
    /// All tests, including those marked `#[ignore]`.
    All,
}

/// Runs the static checks and the tests. The test runner's summary is printed last.
pub(crate) fn test(scope: TestScope) -> Result<()> {
    install_test_tools()?;
    // The downloads leave the cores mostly idle.
    let preparation = thread::spawn(|| {
        check_files().and_then(|()| screen::step("fetch the test servers", fetch_servers))
    });
    let lints = lint();
    preparation.join().map_err(|_| anyhow!("the preparation of the tests panicked"))?.and(lints)?;
    if scope == TestScope::All {
        // Compiling during the cluster tests would cause timeouts.
        previous_release::binary()?;
    }
    // Build with the whole workspace's features plus those that cluster tests need, so
    // that nothing is compiled twice. Fault points are inert unless enabled by name. Use four
    // threads, because most tests wait for their own server. Skip doctests: there are none, and
    // searching for them rebuilds every crate.
    let mut crates =
        vec!["test", "--workspace", "--exclude", CLUSTER_TESTS, "--features", FEATURES];
    crates.extend(["--tests", "--no-fail-fast", "--", "--test-threads=4"]);
    let long = (scope == TestScope::All).then_some("--include-ignored");
    crates.extend(long);
    // A failure here is returned after the cluster tests, so that one run reports everything.
    let crate_result = cargo::run("crate tests", &crates, &[quick_java()]);
    let binary = cargo::move_fault_binary()?;
    if scope == TestScope::Quick {
        return crate_result;
    }
    // libtest reports each test's time only with an unstable option, which the variable enables for
    // the test process alone.
    let runner = "target.'cfg(all())'.runner='env RUSTC_BOOTSTRAP=1'";
    let mut clusters = vec!["test", "--workspace", "--features", FEATURES, "--config", runner];
    clusters.extend(["--test", CLUSTER_TARGET, "--", cluster_threads()]);
    clusters.extend(["-Zunstable-options", "--report-time"]);
    // The message of a failure then appears at once, beside the name of its test.
    clusters.push("--no-capture");
    clusters.extend(long);
    let binary = binary.to_string_lossy();
    cargo::run("cluster tests", &clusters, &[("TIDEWIRE_BIN", &binary), quick_java()])
        .and(crate_result)
}

fn install_test_tools() -> Result<()> {
    maven::install_tools()?;
    // The getting-started page uses psql, which the PostgreSQL archives do not include.
    maven::install(&[
        ("psql", "postgresql-client"),
        ("curl", "curl"),
        ("shellcheck", "shellcheck"),
        ("npm", "npm"),
        ("chromedriver", "chromium-driver"),
    ])?;
    tools::unpacked("prometheus", "prometheus")?;
    kerberos::install_kdc()?;
    kerberos::install_libraries()
}

/// Three cluster tests keep one core busy. More only delay each other until their timeouts expire.
fn cluster_threads() -> &'static str {
    let idle_seconds = || -> Option<f64> {
        fs::read_to_string("/proc/uptime").ok()?.split_whitespace().nth(1)?.parse().ok()
    };
    let before = idle_seconds();
    thread::sleep(Duration::from_secs(2));
    let idle_cores = before.zip(idle_seconds()).map(|(before, after)| (after - before) / 2.0);
    if idle_cores.is_some_and(|it| it < 1.3) { "--test-threads=3" } else { "--test-threads=6" }
}

/// Returns options for JVMs that live for seconds: less JIT compilation and, where the kernel
/// offers huge pages, fewer page faults. They affect every JVM, so bench, demo and chaos omit them.
fn quick_java() -> (&'static str, &'static str) {
    let huge_pages = fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled");
    let options = if huge_pages.is_ok_and(|mode| mode.contains("[madvise]")) {
        "-XX:TieredStopAtLevel=1 -XX:MetaspaceSize=128m -Xmn32m -XX:+UseTransparentHugePages"
    } else {
        "-XX:TieredStopAtLevel=1 -XX:MetaspaceSize=128m -Xmn32m"
    };
    ("JDK_JAVA_OPTIONS", options)
}

const CLUSTER_TESTS: &str = "tidewire-cluster-tests";
/// No other package has a test target of this name.
const CLUSTER_TARGET: &str = "main";
const FEATURES: &str = "tidewire/fault-points,tidewire/kerberos";

/// Builds the binary for cluster tests. Its fault points pause a node at exact steps of startup or
/// commit, which an external signal cannot hit reliably. The demo and benchmarks use the normal
/// binary, which has no fault points.
pub(crate) fn build_for_faults() -> Result<PathBuf> {
    cargo::build_binary(cargo::Profile::FaultPoints)
}

/// Fills the cache, so that no test waits for a download.
pub(crate) fn fetch_servers() -> Result<()> {
    let cache = Cache::open()?;
    maven::install_tools()?;
    maven::postgres(&cache, postgres::POSTGRES_VERSION)?;
    ClassPath::kafka(&cache)?;
    ClassPath::dts(&cache)?;
    ClassPath::mail(&cache)?;
    Ok(())
}

/// Runs the repository's own lint rules.
pub(crate) fn check_tidy() -> Result<()> {
    let root = cargo::repo_root();
    let findings = [tidy::findings(root)?, test_map::findings(root)?].concat();
    for finding in &findings {
        screen::note(finding);
    }
    match findings.len() {
        0 => Ok(()),
        count => bail!("tidy: {count} findings"),
    }
}

/// Runs ShellCheck on every shell script in the repository.
fn check_shell_scripts() -> Result<()> {
    let root = cargo::repo_root();
    let search = ["grep", "--untracked", "--line-number", "--extended-regexp", "^#!/.*sh$"];
    let matches = process::run(Command::new("git").current_dir(root).args(search))?;
    let scripts = matches.lines().filter_map(|line| Some(line.split_once(":1:")?.0));
    let mut shellcheck = tools::require("shellcheck", "apt install shellcheck")?;
    process::run(shellcheck.current_dir(root).args(scripts)).map(drop)
}

/// Runs ESLint on the scripts and style sheets, and the type checker on the console's script.
fn check_web_assets() -> Result<()> {
    let linters = cargo::repo_root().join("xtask/web");
    for arguments in [&["ci", "--prefer-offline", "--no-audit", "--no-fund"][..], &["run", "check"]]
    {
        let mut npm = tools::require("npm", "apt install npm")?;
        process::run(npm.current_dir(&linters).args(arguments))?;
    }
    Ok(())
}
