//! One run of a scenario: its commands, and the step in which requests fail.

use std::cell::{Cell, RefCell};
use std::fmt::{self, Debug, Display};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;
use tidewire_testbed::cluster::CliOutput;
use tidewire_testbed::request_faults::Recording;
use tidewire_testbed::wait;

use super::lane::{Lane, Server};
use super::{Case, Outcome};
use crate::items;

/// The `--timeout` of a command. It exceeds the 10 s after which nodes give up on most requests.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(15);
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

/// An error or an inconclusive verdict, which is a correct response to a failure. Any other error
/// of a scenario is a fault.
#[derive(Debug)]
pub(super) struct NoAnswer(pub(super) String);

impl Display for NoAnswer {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl std::error::Error for NoAnswer {}

/// Decides which requests of a step count as repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StepKind {
    CopyStart,
    CdcStart,
    Other,
}

/// A step that has ended.
pub(super) struct Step {
    pub(super) kind: StepKind,
    pub(super) recordings: [(Server, Recording); 5],
    was_repeated: bool,
}

/// Cases of one scenario that run one after another.
pub(super) struct Batch<'a> {
    cases: &'a [Case],
    report: &'a dyn Fn(&Case, &Outcome),
    outcomes: RefCell<Vec<Outcome>>,
    /// The step of the current case.
    step: Cell<Option<Step>>,
}

impl<'a> Batch<'a> {
    pub(super) fn new(cases: &'a [Case], report: &'a dyn Fn(&Case, &Outcome)) -> Self {
        Self { cases, report, outcomes: RefCell::default(), step: Cell::default() }
    }

    pub(super) fn undisturbed() -> Self {
        Self::new(&[], &|_, _| {})
    }

    fn remaining(&self) -> &'a [Case] {
        &self.cases[self.outcomes.borrow().len()..]
    }

    pub(super) fn case(&self) -> Option<&'a Case> {
        self.remaining().first()
    }

    pub(super) fn end_case(&self, result: Result<()>) {
        let was_disturbed = |step: &Step| step.recordings.iter().any(|(_, it)| it.injected > 0);
        let outcome = match (result, self.step.take().filter(was_disturbed)) {
            (Err(error), Some(_)) => Outcome::Faulty(format!("{error:#}")),
            (Err(error), None) => Outcome::Faulty(format!("even without the failure, {error:#}")),
            (Ok(()), None) => Outcome::NotReached,
            (Ok(()), Some(step)) if step.was_repeated => Outcome::Reported,
            (Ok(()), Some(_)) => Outcome::Unaffected,
        };
        (self.report)(&self.remaining()[0], &outcome);
        self.outcomes.borrow_mut().push(outcome);
    }

    pub(super) fn into_step(self) -> Option<Step> {
        self.step.into_inner()
    }

    pub(super) fn into_outcomes(self) -> Vec<(Case, Outcome)> {
        self.cases.iter().cloned().zip(self.outcomes.into_inner()).collect()
    }
}

/// A `line` is a `tidewire task` command without the task's name.
pub(super) struct Run<'a> {
    pub(super) lane: &'a Lane,
    /// The name of the task, and a part of the names of its topics.
    pub(super) name: &'a str,
    batch: &'a Batch<'a>,
    /// Short while a failure is planned, so that a command which waits for its end gives up.
    timeout: Cell<Duration>,
}

impl<'a> Run<'a> {
    pub(super) fn new(lane: &'a Lane, name: &'a str, batch: &'a Batch<'a>) -> Self {
        Self { lane, name, batch, timeout: Cell::new(wait::TIMEOUT) }
    }

    /// Runs `round`, which has the scenario's step, for each case of the batch. A scenario that
    /// cannot repeat its step on the same task does not call this, and is set up anew for each
    /// case.
    pub(super) fn rounds(&self, mut round: impl FnMut() -> Result<()>) -> Result<()> {
        while self.batch.remaining().len() > 1 {
            round()?;
            self.batch.end_case(Ok(()));
        }
        round()
    }

    /// Records the requests of `action`, and applies the failure of the current case.
    pub(super) fn step(&self, action: impl FnMut() -> Result<()>) -> Result<()> {
        self.step_of(StepKind::Other, action)
    }

    pub(super) fn step_of(
        &self,
        kind: StepKind,
        mut action: impl FnMut() -> Result<()>,
    ) -> Result<()> {
        let case = self.batch.case();
        for (server, injector) in self.lane.injectors() {
            injector.begin(case.filter(|it| it.server == server).map(|it| it.fault.clone()));
        }
        self.timeout.set(if case.is_some() { COMMAND_TIMEOUT } else { wait::TIMEOUT });
        let result = match case {
            Some(_) => action(),
            // A recording must have all requests, even if the first attempt is refused.
            None => self.repeat(&mut action),
        };
        self.timeout.set(wait::TIMEOUT);
        let recordings = self.lane.injectors().map(|(server, injector)| (server, injector.end()));
        let was_repeated = result.as_ref().is_err_and(anyhow::Error::is::<NoAnswer>);
        self.batch.step.set(Some(Step { kind, recordings, was_repeated }));
        if !was_repeated {
            return result;
        }
        self.check_not_failed()?;
        self.repeat(action)
    }

    /// Runs `action` until it has an answer, as a user would. The effects of a failure can outlast
    /// it.
    pub(super) fn repeat<T>(&self, mut action: impl FnMut() -> Result<T>) -> Result<T> {
        let deadline = Instant::now() + wait::TIMEOUT;
        loop {
            match action() {
                Err(error) if error.is::<NoAnswer>() => {
                    self.check_not_failed()?;
                    ensure!(Instant::now() < deadline, "does not recover: {error:#}");
                    thread::sleep(REPEAT_INTERVAL);
                }
                result => return result,
            }
        }
    }

    fn check_not_failed(&self) -> Result<()> {
        for task in
            items(&self.lane.cluster.json(&["task", "list"])?).filter(|it| it["name"] == self.name)
        {
            ensure!(task["phase"] != "Failed", "needs an operator: {}", task["error"]);
        }
        Ok(())
    }

    /// Runs a whole command line, whatever its exit code.
    pub(super) fn output(&self, command: &str) -> CliOutput {
        self.lane.cluster.output(&format!("{command} --timeout {}s", self.timeout.get().as_secs()))
    }

    /// Runs a whole command line, and returns its stdout.
    pub(super) fn command(&self, command: &str) -> Result<String> {
        let CliOutput { code, stdout, stderr } = self.output(command);
        ensure!((0..=8).contains(&code), "`{command}` crashed: {stderr}");
        ensure!(code == 0, NoAnswer(format!("`{command}` exits with {code}: {}", stderr.trim())));
        Ok(stdout)
    }

    pub(super) fn task(&self, line: &str) -> Result<()> {
        self.command(&format!("task {line} {}", self.name)).map(drop)
    }

    pub(super) fn start(&self, document: impl Display) -> Result<()> {
        let file = self.lane.cluster.document(document)?;
        self.command(&format!("task apply -f {file} --start --wait")).map(drop)
    }

    /// Sweeps `tidewire import`. Each case must print the document that is returned, for the caller
    /// to check by running it.
    pub(super) fn import(&self, arguments: &str) -> Result<String> {
        let import = || self.command(&format!("import {arguments} --take-over"));
        let document = self.repeat(import)?;
        // The `before` of a range of offsets is the end of the WAL, which moves.
        let stable = |document: &str| {
            let lines: Vec<_> = document.lines().map(str::trim).collect();
            let kept = lines.windows(2).filter(|pair| !pair[1].starts_with("fromOffset:"));
            kept.map(|pair| pair[0]).chain(lines.last().copied()).collect::<Vec<_>>().join("\n")
        };
        self.rounds(|| {
            self.step(|| expect("the document", &stable(&import()?), &stable(&document)))
        })?;
        Ok(document)
    }

    /// Unlike `task resume --wait`, this can be repeated after a timeout.
    pub(super) fn resume(&self) -> Result<()> {
        let is_paused = self.lane.cluster.task(self.name)?["phase"] == "Paused";
        self.task(if is_paused { "resume --wait" } else { "wait --for Synchronizing" })
    }

    /// Unlike `task recover`, this can be repeated after a timeout.
    pub(super) fn recover(&self) -> Result<()> {
        if self.lane.cluster.task(self.name)?["phase"] == "Paused" {
            return self.task("recover --yes");
        }
        self.catch_up()?;
        let status = self.lane.cluster.task(self.name)?;
        ensure!(status["health"] == "healthy", NoAnswer(format!("not repaired: {status}")));
        Ok(())
    }

    pub(super) fn catch_up(&self) -> Result<()> {
        self.task("wait --for caught-up")
    }

    /// Returns the report of `task verify`, unless one of the entries in `list` is inconclusive.
    pub(super) fn verify(&self, flags: &str, list: &str) -> Result<Vec<Value>> {
        let output = self.output(&format!("task verify {} {flags} -o json", self.name));
        let report = serde_json::from_str::<Value>(&output.stdout);
        let Some(report) = report.ok().filter(|report| report[list].is_array()) else {
            ensure!(output.code != 0, "verify exits with 0, and prints no report");
            bail!(NoAnswer(output.stderr));
        };
        let is_conclusive = items(&report[list]).all(|entry| entry["result"] != "inconclusive");
        ensure!(output.code == 0 || (output.code == 1 && is_conclusive), NoAnswer(output.stdout));
        Ok(items(&report[list]).cloned().collect())
    }

    pub(super) fn wait_healthy(&self) -> Result<()> {
        self.repeat(|| {
            let status = self.lane.cluster.task(self.name)?;
            ensure!(status["health"] == "healthy", NoAnswer(format!("not healthy: {status}")));
            Ok(())
        })
    }

    /// Deletes the task, if the scenario has left it in the cluster.
    pub(super) fn delete_task(&self) -> Result<()> {
        if !items(&self.lane.cluster.json(&["task", "list"])?).any(|it| it["name"] == self.name) {
            return Ok(());
        }
        self.task("delete --yes").context("clean up")
    }
}

/// Fails with a fault unless the values are equal.
pub(super) fn expect<T: Debug + PartialEq + ?Sized>(
    what: &str,
    found: &T,
    expected: &T,
) -> Result<()> {
    ensure!(found == expected, "{what} is {found:?} instead of {expected:?}");
    Ok(())
}
