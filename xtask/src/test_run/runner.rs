//! Runs the suites by their schedule, and collects the results. A failed test is never repeated.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::{Duration, Instant};
use std::{mem, thread};

use anyhow::{Context, Result};

use super::costs::{Cost, Costs};
use super::level::Level;
use super::load::Load;
use super::plan::Suite;
use super::program::Environment;
use super::schedule::{Job, Schedule};
use super::suite_run::SuiteRun;

/// The weight of a program whose tests are not admitted one by one.
pub(super) const PROGRAM_WEIGHT: u32 = 18;
/// How often the programs, the load and the deadlines are checked.
const TICK: Duration = Duration::from_millis(100);

/// Returns how long a test may take: several times what the slowest one takes on a busy machine.
pub(super) fn deadline(highest: Level) -> Duration {
    Duration::from_mins(if highest <= Level::Guarantee { 10 } else { 20 })
}

pub(super) struct Failure {
    /// The test, or the program if it failed as a whole.
    pub(super) name: String,
    pub(super) message: String,
    /// The arguments of `cargo x test` that repeat it.
    pub(super) rerun: String,
}

#[derive(Default)]
pub(super) struct Results {
    pub(super) passed: usize,
    pub(super) failures: Vec<Failure>,
    pub(super) test_costs: BTreeMap<String, Cost>,
    pub(super) program_costs: BTreeMap<String, Cost>,
    /// The machine's CPU time by group. Concurrent jobs share it in proportion to their weights.
    pub(super) cpu: BTreeMap<String, Duration>,
    pub(super) elapsed: Duration,
}

struct Runner<'a> {
    suites: &'a [Suite],
    environment: &'a Environment,
    deadline: Duration,
    schedule: Schedule,
    /// By the index of the suite.
    active: BTreeMap<usize, SuiteRun<'a>>,
    results: Results,
    load: Load,
}

/// Runs all tests to their end, so that one run reports every failure.
pub(super) fn run(
    suites: &[Suite],
    costs: &Costs,
    environment: &Environment,
    deadline: Duration,
) -> Result<Results> {
    let started_at = Instant::now();
    let cores = thread::available_parallelism().context("count the cores")?.get().try_into()?;
    let mut runner = Runner {
        suites,
        environment,
        deadline,
        schedule: Schedule::new(jobs(suites, costs), cores),
        active: BTreeMap::new(),
        results: Results::default(),
        load: Load::new(),
    };

    loop {
        while let Some(job) = runner.schedule.admit(runner.load.is_saturated()) {
            runner.load.add_job();
            runner.start(job)?;
        }
        if runner.active.is_empty() {
            return Ok(Results { elapsed: started_at.elapsed(), ..runner.results });
        }

        thread::sleep(TICK);
        if let Some(used) = runner.load.update() {
            runner.attribute_cpu_time(used);
        }
        runner.poll()?;
    }
}

fn jobs(suites: &[Suite], costs: &Costs) -> Vec<Job> {
    let mut jobs = Vec::new();
    for (index, suite) in suites.iter().enumerate() {
        if suite.is_cluster() {
            for test in suite.tests.keys() {
                jobs.push(Job { suite: index, test: Some(test.clone()), cost: costs.of(test) });
            }
        } else {
            let cost = Cost { weight: PROGRAM_WEIGHT, ..costs.of(&suite.name()) };
            jobs.push(Job { suite: index, test: None, cost });
        }
    }
    jobs
}

impl Runner<'_> {
    fn start(&mut self, job: Job) -> Result<()> {
        let run = match self.active.entry(job.suite) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                entry.insert(SuiteRun::start(&self.suites[job.suite], self.environment)?)
            }
        };
        job.test.map_or(Ok(()), |test| run.admit(test))
    }

    /// Takes the tests and programs that have ended out of the schedule.
    fn poll(&mut self) -> Result<()> {
        for (index, mut run) in mem::take(&mut self.active) {
            // The status is read first, so that all reports of an exited program have arrived.
            let status = run.exit_status()?;
            for test in run.take_ended_tests(self.deadline) {
                self.schedule.end_test(index, &test);
            }

            if let Some(status) = status {
                self.schedule.end_suite(index);
                run.finish(status, &mut self.results)?;
            } else {
                run.kill_if_stuck(self.deadline)?;
                self.active.insert(index, run);
            }
        }
        Ok(())
    }

    fn attribute_cpu_time(&mut self, used: Duration) {
        for job in self.schedule.running() {
            let group = self.suites[job.suite].group_of(job.test.as_deref().unwrap_or_default());
            let share = used * job.cost.weight / self.schedule.weight().max(1);
            *self.results.cpu.entry(group).or_default() += share;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tidewire_testbed::scratch;

    use super::*;
    use crate::build::TestProgram;

    /// Runs these tests of `testdata/libtest.sh`, each of which does what its name says.
    fn run_tests(tests: &[&str], deadline: Duration) -> (Results, tempfile::TempDir) {
        let logs = tempfile::tempdir().unwrap();
        fs::create_dir(logs.path().join(scratch::SHARED_LOGS)).unwrap();
        let path = crate::cargo::repo_root().join("xtask/testdata/libtest.sh");
        let suite = Suite {
            program: TestProgram {
                package: "xtask".into(),
                target: "script".into(),
                path,
                needs_servers: false,
            },
            tests: tests.iter().map(|name| ((*name).to_owned(), Level::Nightly)).collect(),
        };
        let environment = Environment { binary: "tidewire".into(), logs: logs.path().to_owned() };
        (run(&[suite], &Costs::default(), &environment, deadline).unwrap(), logs)
    }

    fn only_failure(results: &Results) -> &Failure {
        assert_eq!(results.failures.len(), 1);
        &results.failures[0]
    }

    #[test]
    fn failed_test_keeps_its_message_and_its_logs() {
        let (results, logs) = run_tests(&["fails", "passes"], Duration::MAX);
        let failure = only_failure(&results);
        assert_eq!([&failure.message, &failure.rerun], ["expected by this test", "--all fails"]);
        assert_eq!(results.passed, 1);
        assert_eq!(["fails", "passes"].map(|it| logs.path().join(it).exists()), [true, false]);
    }

    #[test]
    fn test_that_hangs_fails_at_its_deadline() {
        let (results, _logs) = run_tests(&["hangs"], Duration::ZERO);
        assert_eq!(only_failure(&results).rerun, "--all hangs");
    }

    #[test]
    fn crash_does_not_hide_the_results_before_it() {
        let (results, _logs) = run_tests(&["fails", "passes", "quits"], Duration::MAX);
        let reruns: Vec<_> = results.failures.iter().map(|failure| &failure.rerun).collect();
        assert_eq!(reruns, ["--all quits", "--all fails"]);
        assert_eq!(results.passed, 1);
    }

    #[test]
    fn program_that_exits_early_fails_even_with_code_zero() {
        let (results, _logs) = run_tests(&["exits", "passes"], Duration::MAX);
        assert_eq!(only_failure(&results).rerun, "--all exits passes");
        assert_eq!(results.passed, 0);
    }
}
