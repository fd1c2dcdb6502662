//! Compiles and lints the workspace in one pass, with Clippy's driver in place of rustc.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, IsTerminal};
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use crate::{cargo, screen};

/// An executable that contains tests.
pub(super) struct TestProgram {
    /// The directory of its package, relative to the repository root.
    pub(super) package: String,
    pub(super) target: String,
    pub(super) path: PathBuf,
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

/// Builds every target, and returns the test programs. Fails on any warning.
pub(super) fn linted() -> Result<Vec<TestProgram>> {
    // Doctests are not built: there are none.
    let mut build = cargo::command(&["build", "--workspace", "--features", cargo::TEST_FEATURES]);
    build.args(["--lib", "--bins", "--tests", "--bench=*", "--keep-going", "--message-format"]);
    build.arg(if io::stderr().is_terminal() { "json-diagnostic-rendered-ansi" } else { "json" });
    build.env("RUSTC_WORKSPACE_WRAPPER", "clippy-driver");
    screen::timed("build and lints", || {
        let mut cargo = build.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        let output = BufReader::new(cargo.stdout.take().context("read cargo's output")?);
        let programs = read(output);
        ensure!(cargo.wait()?.success(), "the build failed");
        programs
    })
}

/// Prints each diagnostic once. Cargo repeats those of crates that are already compiled.
fn read(output: impl BufRead) -> Result<Vec<TestProgram>> {
    let (mut programs, mut diagnostics) = (Vec::new(), BTreeSet::new());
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
    ensure!(diagnostics.is_empty(), "the lints failed; `cargo x fix` repairs what it can");
    programs.sort_by(|a, b| (&a.package, &a.target).cmp(&(&b.package, &b.target)));
    Ok(programs)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_tests_are_returned_and_a_warning_fails_the_build() {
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
        let programs = read(output.as_bytes()).unwrap();
        let found = Vec::from_iter(programs.iter().map(|it| (&*it.package, &*it.target)));
        assert_eq!(found, [("node/core", "model")]);

        let warning = json!({"reason": "compiler-message", "message": {"rendered": "(expected)"}});
        assert!(read(format!("{output}{warning}").as_bytes()).is_err());
    }
}
