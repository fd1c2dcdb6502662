//! Lists the tests of a program, and reads the results that libtest prints.

use std::collections::{BTreeMap, BTreeSet};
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

/// The results in a program's output.
#[derive(Debug, Default)]
pub(super) struct PrintedResults {
    /// The tests that have a line with their result.
    pub(super) ended: BTreeSet<String>,
    pub(super) passed: usize,
    /// What each failed test and its threads printed, including the panic or the error. libtest
    /// prints that only at its end, so it is `None` before.
    pub(super) failures: BTreeMap<String, Option<String>>,
}

impl PrintedResults {
    /// Takes the results from the final summary if there is one. A child process can print into
    /// the line of a result, but hardly into that summary.
    pub(super) fn parse(output: &str) -> Self {
        let mut results = Self::default();
        for line in output.lines().filter_map(|line| line.strip_prefix("test ")) {
            let Some((name, result)) = line.split_once(" ... ") else { continue };
            match result {
                "ok" => results.passed += 1,
                "FAILED" => drop(results.failures.insert(name.to_owned(), None)),
                _ => continue,
            }
            results.ended.insert(name.to_owned());
        }

        if let Some((details, totals)) = output.rsplit_once("\ntest result: ")
            && let Some(passed) = passed_in(totals)
        {
            results.passed = passed;
            results.failures = failures_in(details);
        }
        results
    }
}

/// Reads a line such as `ok. 3 passed; 0 failed`.
fn passed_in(totals: &str) -> Option<usize> {
    let (_, counts) = totals.split_once(". ")?;
    counts.split_once(" passed")?.0.parse().ok()
}

/// Reads the output of each failed test, and the list of their names that follows.
fn failures_in(details: &str) -> BTreeMap<String, Option<String>> {
    let mut failures = BTreeMap::new();
    let (outputs, names) = details.rsplit_once("\nfailures:\n").unwrap_or_default();
    for name in names.lines().filter_map(|line| line.strip_prefix("    ")) {
        let heading = format!("\n---- {name} stdout ----\n");
        let (_, rest) = outputs.split_once(&heading).unwrap_or_default();
        let lines: Vec<_> =
            rest.lines().take_while(|line| !line.ends_with(" stdout ----")).collect();
        failures.insert(name.to_owned(), Some(lines.join("\n").trim().to_owned()));
    }
    failures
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
        let results = PrintedResults::parse(output);
        assert_eq!((results.passed, results.ended.len()), (1, 4));
        assert_eq!(
            Vec::from_iter(results.failures.values().flatten()),
            ["printed\n\n---- not a heading", "Error: refused", ""]
        );
    }
}
