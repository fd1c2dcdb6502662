//! Compiles or lints all targets of the workspace.

use std::collections::BTreeSet;
use std::env;
use std::io::{self, BufRead, BufReader, IsTerminal};
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use crate::{cargo, screen};

/// The targets of two cargo commands. `--all-targets` and `--tests` leave out the programs that
/// have `test = false`, and make cargo ignore `--test`.
pub(crate) const TARGETS: [&[&str]; 2] =
    [&["--lib", "--bins", "--test=*", "--bench=*"], &["--tests"]];

/// An executable that contains tests.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TestProgram {
    /// The directory of its package, relative to the repository root.
    pub(crate) package: String,
    pub(crate) target: String,
    pub(crate) path: PathBuf,
    /// Whether its manifest has `test = false`, which keeps it out of `cargo test`.
    pub(crate) needs_servers: bool,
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
    kind: Vec<String>,
    /// Whether `cargo test` runs it.
    test: bool,
}

#[derive(Deserialize)]
struct Profile {
    /// Whether the target was built with the test harness.
    test: bool,
}

/// Builds every target, and returns those that contain tests.
pub(crate) fn test_programs() -> Result<Vec<TestProgram>> {
    let output = Output::of("build")?;
    Ok(output.programs.into_iter().collect())
}

/// Runs Clippy on every target, and fails on any warning.
pub(crate) fn lint() -> Result<()> {
    // CI compiles with Clippy's driver, so that its lints and its tests share one build.
    let build_lints =
        env::var_os("RUSTC_WORKSPACE_WRAPPER").is_some_and(|it| it == "clippy-driver");
    let output = Output::of(if build_lints { "build" } else { "clippy" })?;
    if build_lints {
        cargo::remove_debug_binary()?;
    }

    ensure!(output.diagnostics.is_empty(), "the lints failed; `cargo x fix` repairs what it can");
    Ok(())
}

/// What cargo has reported.
#[derive(Default)]
struct Output {
    programs: BTreeSet<TestProgram>,
    diagnostics: BTreeSet<String>,
}

impl Output {
    /// Runs a cargo subcommand for all targets.
    fn of(subcommand: &str) -> Result<Self> {
        let mut output = Self::default();
        screen::timed(subcommand, || TARGETS.iter().try_for_each(|it| output.run(subcommand, it)))?;
        Ok(output)
    }

    fn run(&mut self, subcommand: &str, targets: &[&str]) -> Result<()> {
        let format =
            if io::stderr().is_terminal() { "json-diagnostic-rendered-ansi" } else { "json" };
        let mut command = cargo::command(&[subcommand, "--keep-going", "--message-format", format]);
        command.args(cargo::debug_options()).args(targets);

        let mut cargo = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        let read = self.read(BufReader::new(cargo.stdout.take().context("read cargo's output")?));
        ensure!(cargo.wait()?.success(), "cargo {subcommand} failed");
        read
    }

    /// Prints each diagnostic once. Cargo repeats those of crates that are already compiled.
    fn read(&mut self, output: impl BufRead) -> Result<()> {
        for line in output.lines() {
            match serde_json::from_str(&line?).context("parse cargo's output")? {
                Message::Diagnostic { message }
                    if !self.diagnostics.contains(&message.rendered) =>
                {
                    screen::note(&message.rendered);
                    self.diagnostics.insert(message.rendered);
                }
                Message::Artifact(Artifact {
                    manifest_path,
                    target,
                    executable: Some(path),
                    profile,
                }) if profile.test && target.kind != ["bench"] => {
                    self.programs.insert(TestProgram {
                        package: cargo::package_of(&manifest_path)?,
                        target: target.name,
                        path,
                        needs_servers: !target.test,
                    });
                }
                _ => {}
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_tests_are_returned_and_a_warning_is_noticed() {
        let artifact = |name: &str, kind: &str, is_default: bool| {
            json!({
                "reason": "compiler-artifact",
                "manifest_path": cargo::repo_root().join("node/cdc/Cargo.toml"),
                "target": {"name": name, "kind": [kind], "test": is_default},
                "profile": {"test": kind != "bin"},
                "executable": name,
            })
        };
        let lines = [
            artifact("model", "test", true),
            artifact("servers", "test", false),
            artifact("codec", "bench", false),
            artifact("tool", "bin", true),
            artifact("model", "test", true),
        ];
        let mut output = Output::default();
        output.read(lines.map(|line| format!("{line}\n")).concat().as_bytes()).unwrap();
        assert!(output.diagnostics.is_empty());
        let found: Vec<_> = output
            .programs
            .iter()
            .map(|it| (&*it.package, &*it.target, it.needs_servers))
            .collect();
        assert_eq!(found, [("node/cdc", "model", false), ("node/cdc", "servers", true)]);

        let warning = json!({"reason": "compiler-message", "message": {"rendered": "(expected)"}});
        output.read(warning.to_string().as_bytes()).unwrap();
        assert_eq!(output.diagnostics.len(), 1);
    }
}
