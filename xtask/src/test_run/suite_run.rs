//! Follows the tests of one running program to their results.
//!
//! A cluster test reports its own result, because the next test starts only then. The results of
//! all other tests are read from libtest's output.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use anyhow::Result;
use tidewire_testbed::admission::TestReport;
use tidewire_testbed::{scratch, wait};

use super::costs::Cost;
use super::level::Level;
use super::libtest::PrintedResults;
use super::plan::Suite;
use super::program::{Environment, Program};
use super::runner::{Failure, PROGRAM_WEIGHT, Results};
use crate::screen;

const OUTPUT_LOST: &str = "its program did not reach the end, where libtest prints the output";

pub(super) struct SuiteRun<'a> {
    suite: &'a Suite,
    environment: &'a Environment,
    program: Program,
    started_at: Instant,
    /// When a test last ended.
    progressed_at: Instant,
    /// The number of results that libtest had printed then.
    printed_results: usize,
    /// When each running cluster test began.
    running: BTreeMap<String, Instant>,
    /// The cluster tests that have passed.
    passed: BTreeMap<String, Cost>,
    /// The message of each test that has failed.
    failed: BTreeMap<String, String>,
    /// Whether the program was killed, because it made no progress.
    is_killed: bool,
}

impl<'a> SuiteRun<'a> {
    pub(super) fn start(suite: &'a Suite, environment: &'a Environment) -> Result<Self> {
        Ok(Self {
            suite,
            environment,
            program: Program::start(suite, environment)?,
            started_at: Instant::now(),
            progressed_at: Instant::now(),
            printed_results: 0,
            running: BTreeMap::new(),
            passed: BTreeMap::new(),
            failed: BTreeMap::new(),
            is_killed: false,
        })
    }

    /// Lets a cluster test begin.
    pub(super) fn admit(&mut self, test: String) -> Result<()> {
        self.program.connections.admit(&test)?;
        self.running.insert(test, Instant::now());
        Ok(())
    }

    pub(super) fn exit_status(&mut self) -> Result<Option<ExitStatus>> {
        Ok(self.program.exit_status()?)
    }

    /// Returns the cluster tests that have ended or missed the `deadline` since the last call.
    pub(super) fn take_ended_tests(&mut self, deadline: Duration) -> Vec<String> {
        let mut reports = self.program.connections.take_reports();
        for (test, began) in &self.running {
            if began.elapsed() > deadline {
                let message = format!("did not end within {deadline:?}");
                reports.push((test.clone(), TestReport::Failed { message }));
            }
        }

        let mut ended = Vec::new();
        for (test, report) in reports {
            // A thread cannot be stopped, so a test may still report after its deadline.
            let Some(began) = self.running.remove(&test) else { continue };
            self.record(&test, report, began.elapsed().as_secs());
            ended.push(test);
        }
        ended
    }

    fn record(&mut self, test: &str, report: TestReport, seconds: u64) {
        self.progressed_at = Instant::now();
        match report {
            TestReport::Passed { weight } => {
                self.passed.insert(test.to_owned(), Cost { seconds, weight });
                screen::note(&format!("✓ {test} ({seconds} s, {} left)", self.unreported()));
                self.remove_logs(test);
            }
            TestReport::Failed { message } => {
                screen::note(&format!("✗ {test} ({seconds} s)\n{}", message.trim()));
                self.failed.insert(test.to_owned(), message);
            }
        }
    }

    fn unreported(&self) -> usize {
        self.suite.tests.len() - self.passed.len() - self.failed.len()
    }

    fn remove_logs(&self, test: &str) {
        // A test without servers has no logs.
        drop(fs::remove_dir_all(scratch::logs_of_test(&self.environment.logs, test)));
    }

    /// Kills the program if no test has ended within the `deadline`. The program of the cluster
    /// tests is killed only if it does not exit after the last result.
    pub(super) fn kill_if_stuck(&mut self, deadline: Duration) -> Result<()> {
        let is_stuck = if self.suite.is_cluster() {
            self.unreported() == 0 && self.progressed_at.elapsed() > wait::TIMEOUT
        } else {
            let printed_results = PrintedResults::parse(&self.program.output()?).ended.len();
            if printed_results > self.printed_results {
                self.printed_results = printed_results;
                self.progressed_at = Instant::now();
            }
            self.progressed_at.elapsed() > deadline
        };
        if is_stuck {
            self.is_killed = true;
            self.program.kill();
        }
        Ok(())
    }

    /// Adds the results of a program that has exited.
    pub(super) fn finish(mut self, status: ExitStatus, results: &mut Results) -> Result<()> {
        let PrintedResults { ended, passed, failures } =
            PrintedResults::parse(&self.program.output()?);
        let passed = if self.suite.is_cluster() { self.passed.len() } else { passed };
        for (test, output) in failures {
            let message = self.failed.entry(test.clone()).or_insert_with(|| OUTPUT_LOST.to_owned());
            if let Some(output) = output {
                *message = output;
            }
            if !self.suite.is_cluster() {
                screen::note(&format!("✗ {test}\n{message}"));
            }
        }

        let missing = self.suite.tests.len().saturating_sub(passed + self.failed.len());
        let is_explained = status.success() || !self.failed.is_empty();
        if missing > 0 || !is_explained {
            results.failures.push(self.program_failure(status, &ended));
        } else if !self.suite.is_cluster() {
            self.finish_crate_tests(results);
        }

        results.passed += passed;
        for (name, message) in &self.failed {
            let rerun = self.rerun_arguments(&[name]);
            results.failures.push(Failure { name: name.clone(), message: message.clone(), rerun });
        }
        results.test_costs.append(&mut self.passed);
        Ok(())
    }

    fn finish_crate_tests(&self, results: &mut Results) {
        let tests = &self.suite.tests;
        for test in tests.keys().filter(|test| !self.failed.contains_key(*test)) {
            self.remove_logs(test);
        }
        if self.failed.is_empty() {
            let name = self.suite.name();
            let seconds = self.started_at.elapsed().as_secs();
            screen::note(&format!("✓ {name}: {} tests ({seconds} s)", tests.len()));
            results.program_costs.insert(name, Cost { seconds, weight: PROGRAM_WEIGHT });
        }
    }

    /// Describes a program that has crashed, hung or exited early.
    fn program_failure(&self, status: ExitStatus, ended: &BTreeSet<String>) -> Failure {
        let tests = self.suite.tests.keys();
        let unfinished: Vec<_> = tests.filter(|test| !ended.contains(*test)).collect();
        let cause = if self.is_killed { "was killed for lack of progress" } else { "ended" };
        let message = format!(
            "the program {cause} ({status}), and {} tests have no result\n{}",
            unfinished.len(),
            self.program.log_tails()
        );
        let name = self.suite.name();
        screen::note(&format!("✗ {name}\n{}", message.trim()));

        let running: Vec<_> = self.running.keys().collect();
        let rerun = self.rerun_arguments(if running.is_empty() { &unfinished } else { &running });
        Failure { name, message, rerun }
    }

    fn rerun_arguments(&self, tests: &[&String]) -> String {
        let mut arguments: Vec<_> = tests.iter().map(|test| test.as_str()).collect();
        if arguments.iter().any(|test| self.suite.tests.get(*test) == Some(&Level::Nightly)) {
            arguments.insert(0, "--all");
        }
        arguments.join(" ")
    }
}
