//! Lists the tests of a program, and reads the summary that libtest prints at its end.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use tidewire_testbed::process;

use super::reason::Reason;
use crate::build::TestProgram;
use crate::cargo;

/// Returns a command that starts the program as `cargo test` would.
pub(super) fn command(program: &TestProgram) -> Command {
    let mut command = Command::new(&program.path);
    let directory = cargo::repo_root().join(&program.package);
    command.current_dir(&directory).env("CARGO_MANIFEST_DIR", directory).stdin(Stdio::null());
    command
}

/// Returns each test of a program, with the reason in its `#[ignore]`.
pub(super) fn list(program: &TestProgram) -> Result<BTreeMap<String, Reason>> {
    let mut tests = BTreeMap::new();
    for name in names(command(program).arg("--list"))? {
        tests.insert(name, Reason::default());
    }

    let ignored = names(command(program).args(["--list", "--ignored"]))?;
    if ignored.is_empty() {
        return Ok(tests);
    }
    // libtest prints a test's reason only when a run skips that test.
    let output = process::run(command(program).arg("--exact").args(&ignored))?;
    for name in ignored {
        let prefix = format!("test {name} ... ignored, ");
        let text = output.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap_or_default();
        tests.insert(name.clone(), Reason::parse(text).context(name)?);
    }
    Ok(tests)
}

fn names(list: &mut Command) -> Result<Vec<String>> {
    let output = process::run(list.arg("--format=terse"))?;
    Ok(output.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
}

/// The end of a program's output.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RunSummary {
    pub(super) passed: usize,
    /// What each failed test and its threads printed, including the panic or the error.
    pub(super) failures: BTreeMap<String, String>,
}

impl RunSummary {
    /// Returns `None` if the program did not reach its end.
    pub(super) fn parse(output: &str) -> Option<Self> {
        let (details, totals) = output.rsplit_once("\ntest result: ")?;
        let (_, counts) = totals.split_once(". ")?;
        let passed = counts.split_once(" passed")?.0.parse().ok()?;

        let mut failures = BTreeMap::new();
        let (outputs, names) = details.rsplit_once("\nfailures:\n").unwrap_or_default();
        for name in names.lines().filter_map(|line| line.strip_prefix("    ")) {
            let heading = format!("\n---- {name} stdout ----\n");
            let (_, rest) = outputs.split_once(&heading).unwrap_or_default();
            failures.insert(name.to_owned(), before_next_heading(rest));
        }
        Some(Self { passed, failures })
    }
}

fn before_next_heading(text: &str) -> String {
    let lines: Vec<_> = text.lines().take_while(|line| !line.ends_with(" stdout ----")).collect();
    lines.join("\n").trim().to_owned()
}

/// Whether the output of a program shows that `test` has ended.
pub(super) fn has_result(output: &str, test: &str) -> bool {
    output.contains(&format!("test {test} ... "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_has_the_output_of_each_failed_test() {
        let output = "
running 4 tests
test a ... FAILED
test b ... ok
test c ... FAILED
test silent ... FAILED

failures:

---- a stdout ----
printed

---- not a heading

---- c stdout ----
Error: refused


failures:
    a
    c
    silent

test result: FAILED. 1 passed; 3 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.00s
";
        let summary = RunSummary::parse(output).unwrap();
        assert_eq!(summary.passed, 1);
        assert_eq!(
            Vec::from_iter(summary.failures.values()),
            ["printed\n\n---- not a heading", "Error: refused", ""]
        );
        assert_eq!(RunSummary::parse("\nrunning 1 test\ntest b ... ok\n"), None);
    }
}
