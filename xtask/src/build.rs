//! Compiles and lints the workspace in one pass, with Clippy's driver in place of rustc.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, IsTerminal};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use tidewire_testbed::process;

use crate::prerequisites::{KERBEROS_BUILD, Missing};
use crate::{cargo, screen};

const CLIPPY: &str = "clippy-driver";

/// An executable that contains tests.
pub(crate) struct TestProgram {
    /// The directory of its package, relative to the repository root.
    pub(crate) package: String,
    pub(crate) target: String,
    pub(crate) path: PathBuf,
}

/// A line of cargo's JSON output.
#[derive(Deserialize)]
#[serde(tag = "reason")]
enum Message {
    #[serde(rename = "compiler-message")]
    Diagnostic { message: Diagnostic },
    #[serde(rename = "compiler-artifact")]
    Artifact(Artifact),
    #[serde(other)]
    Other,
}

#[derive(Deserialize)]
struct Diagnostic {
    rendered: String,
}

#[derive(Deserialize)]
struct Artifact {
    manifest_path: PathBuf,
    target: Target,
    executable: Option<PathBuf>,
    profile: Profile,
}

#[derive(Deserialize)]
struct Target {
    name: String,
    /// False for a benchmark.
    test: bool,
}

#[derive(Deserialize)]
struct Profile {
    /// Whether the target was built with the test harness.
    test: bool,
}

/// The result of a successful build.
pub(crate) struct Build {
    pub(crate) programs: Vec<TestProgram>,
    /// Whether Clippy is installed.
    pub(crate) is_linted: bool,
    pub(crate) has_warnings: bool,
}

/// Builds every target. Leaves out Kerberos if its libraries are missing.
pub(crate) fn workspace() -> Result<Build> {
    let features = match Missing::among(&[KERBEROS_BUILD]) {
        None => cargo::TEST_FEATURES,
        Some(_) => cargo::FAULT_POINTS,
    };
    // rustup has a proxy of this name even without the component.
    let is_linted = process::run(Command::new(CLIPPY).arg("--version")).is_ok();

    // Doctests are not built: there are none.
    let mut build = cargo::command(&["build", "--workspace", "--features", features]);
    build.args(["--lib", "--bins", "--tests", "--bench=*", "--keep-going", "--message-format"]);
    build.arg(if io::stderr().is_terminal() { "json-diagnostic-rendered-ansi" } else { "json" });
    if is_linted {
        build.env("RUSTC_WORKSPACE_WRAPPER", CLIPPY);
    }

    screen::timed("build", || {
        let mut cargo = build.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        let output = BufReader::new(cargo.stdout.take().context("read cargo's output")?);
        let build = read(output, is_linted);
        ensure!(cargo.wait()?.success(), "the build failed");
        build
    })
}

/// Prints each diagnostic once. Cargo repeats those of crates that are already compiled.
fn read(output: impl BufRead, is_linted: bool) -> Result<Build> {
    let mut programs = Vec::new();
    let mut diagnostics = BTreeSet::new();
    for line in output.lines() {
        match serde_json::from_str(&line?).context("parse cargo's output")? {
            Message::Diagnostic { message } if !diagnostics.contains(&message.rendered) => {
                screen::note(&message.rendered);
                diagnostics.insert(message.rendered);
            }
            Message::Artifact(artifact) if artifact.profile.test && artifact.target.test => {
                programs.push(TestProgram {
                    package: cargo::package_of(&artifact.manifest_path)?,
                    target: artifact.target.name,
                    path: artifact.executable.context("a test without an executable")?,
                });
            }
            _ => {}
        }
    }
    programs.sort_by(|a, b| (&a.package, &a.target).cmp(&(&b.package, &b.target)));
    Ok(Build { programs, is_linted, has_warnings: !diagnostics.is_empty() })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_tests_are_returned_and_a_warning_is_noticed() {
        let artifact = |name: &str, has_tests: bool, has_harness: bool| {
            json!({
                "reason": "compiler-artifact",
                "manifest_path": cargo::repo_root().join("node/core/Cargo.toml"),
                "target": {"name": name, "test": has_tests},
                "profile": {"test": has_harness},
                "executable": name,
            })
        };
        let lines = [
            artifact("model", true, true),
            artifact("codec", false, true),
            artifact("bin", true, false),
        ];
        let output = lines.map(|line| format!("{line}\n")).concat();
        let Build { programs, has_warnings, .. } = read(output.as_bytes(), true).unwrap();
        assert!(!has_warnings);
        let found = Vec::from_iter(programs.iter().map(|it| (&*it.package, &*it.target)));
        assert_eq!(found, [("node/core", "model")]);

        let warning = json!({"reason": "compiler-message", "message": {"rendered": "(expected)"}});
        assert!(read(format!("{output}{warning}").as_bytes(), true).unwrap().has_warnings);
    }
}
