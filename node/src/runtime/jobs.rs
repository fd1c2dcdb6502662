//! The outcomes of a shard's periodic jobs, such as its polls and synchronizations.
//!
//! A job reports each round here instead of logging its errors. A job that keeps failing, or whose
//! round does not end, is a problem of the task until a round succeeds.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tidewire_shared::status::job::JobName;
use tidewire_shared::status::problem::ProblemKind;
use tidewire_shared::{Fault, FaultKind, Problem, RetryClass};
use tidewire_supervisor::fault_point;

use crate::task_log::ShardLog;
use crate::timing::TIMING;

/// The actions with which a test makes the rounds of a job hang or fail.
const HANG: &str = "hang";
const FAIL: &str = "fail";
const HANG_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Something that a shard does again and again beside delivering records.
#[derive(Debug)]
pub(crate) struct PeriodicJob {
    /// The cause of the job's problem.
    pub(crate) cause: &'static str,
    /// What it means for the user that the job does not work.
    pub(crate) consequence: &'static str,
    /// How long the rounds since the last success may take in all, before the job is overdue.
    pub(crate) round_limit: Duration,
}

impl PeriodicJob {
    /// Describes a job whose rounds are overdue after five minutes.
    pub(crate) const fn new(name: JobName, consequence: &'static str) -> Self {
        Self { cause: name.into_str(), consequence, round_limit: Duration::from_secs(300) }
    }
}

/// A shared handle to the outcomes of one shard's jobs. They outlast a restart of the pipeline, so
/// that frequent restarts cannot hide a failure.
#[derive(Clone, Debug)]
pub(crate) struct JobOutcomes {
    jobs: Arc<Mutex<BTreeMap<&'static str, JobState>>>,
    log: ShardLog,
}

#[derive(Debug)]
struct JobState {
    job: &'static PeriodicJob,
    /// The number of the job's newest reporter. The reporter of an earlier pipeline may still be
    /// in a round, and is ignored.
    reporter: u64,
    /// Whether that reporter exists. A new pipeline need not have the jobs of the previous one.
    is_running: bool,
    round_began: Option<Instant>,
    /// The time of the earlier rounds since the last success. A restart cancels a round, so a job
    /// can hang without any single round being long.
    unsuccessful: Duration,
    failure: Option<Failure>,
}

/// Consecutive rounds that have failed.
#[derive(Debug)]
struct Failure {
    since: Instant,
    /// Whether they have failed for long enough to be a problem.
    is_lasting: bool,
    /// The errors of the last round.
    faults: Vec<Fault>,
}

impl JobOutcomes {
    pub(super) fn new(log: ShardLog) -> Self {
        Self { jobs: Arc::default(), log }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<&'static str, JobState>> {
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a job for as long as the returned reporter exists.
    pub(crate) fn register(&self, job: &'static PeriodicJob) -> JobReporter {
        let mut jobs = self.lock();
        let state = jobs.entry(job.cause).or_insert_with(|| JobState::new(job));
        state.reporter += 1;
        state.is_running = true;
        state.close_round(Instant::now());
        JobReporter { outcomes: self.clone(), job, number: state.reporter }
    }

    /// Whether the last round of a job has failed, in this pipeline or an earlier one.
    pub(crate) fn is_failing(&self, job: &PeriodicJob) -> bool {
        self.lock().get(job.cause).is_some_and(|state| state.failure.is_some())
    }

    /// Returns a problem for each job that keeps failing or is overdue.
    pub(super) fn problems(&self, now: Instant) -> Vec<Problem> {
        self.lock().values().filter_map(|state| state.problem(now)).collect()
    }
}

impl JobState {
    fn new(job: &'static PeriodicJob) -> Self {
        Self {
            job,
            reporter: 0,
            is_running: false,
            round_began: None,
            unsuccessful: Duration::ZERO,
            failure: None,
        }
    }

    /// Returns how long the rounds since the last success have taken, including a running one.
    fn time_without_success(&self, now: Instant) -> Duration {
        let running = self.round_began.map(|began| now.saturating_duration_since(began));
        self.unsuccessful + running.unwrap_or_default()
    }

    /// Stops the time of the running round, if there is one.
    fn close_round(&mut self, now: Instant) {
        self.unsuccessful = self.time_without_success(now);
        self.round_began = None;
    }

    /// Ends a round, which has succeeded if it has no `faults`. Returns those that the task log
    /// must show.
    fn end_round(&mut self, faults: Vec<Fault>, now: Instant) -> Vec<Fault> {
        self.close_round(now);
        let before = self.failure.take();
        if faults.is_empty() {
            self.unsuccessful = Duration::ZERO;
            return Vec::new();
        }

        let since = before.as_ref().map_or(now, |before| before.since);
        let failure = Failure { since, is_lasting: now - since >= TIMING.failing_job, faults };
        let logged: Vec<_> = before.iter().flat_map(Failure::notable).collect();
        let unlogged = failure.notable().filter(|fault| {
            logged.iter().all(|old| old.kind != fault.kind || old.object != fault.object)
        });
        let unlogged = unlogged.cloned().collect();
        self.failure = Some(failure);
        unlogged
    }

    fn has_logged_failure(&self) -> bool {
        self.failure.iter().flat_map(Failure::notable).next().is_some()
    }

    fn problem(&self, now: Instant) -> Option<Problem> {
        if !self.is_running {
            return None;
        }
        let mut fault = self.lasting_fault().or_else(|| self.overdue_fault(now))?;
        fault.message = format!("{}; {}", fault.message, self.job.consequence);
        Some(Problem::new(ProblemKind::Warning, fault).caused_by(self.job.cause))
    }

    fn lasting_fault(&self) -> Option<Fault> {
        let failure = self.failure.as_ref().filter(|failure| failure.is_lasting)?;
        let (first, others) = failure.faults.split_first()?;
        let mut fault = first.clone();
        if !others.is_empty() {
            fault.message = format!("{} (and {} more)", fault.message, others.len());
        }
        Some(fault)
    }

    fn overdue_fault(&self, now: Instant) -> Option<Fault> {
        let limit = self.job.round_limit.min(TIMING.max_job_round);
        if self.time_without_success(now) < limit {
            return None;
        }
        let object = format!("job {}", self.job.cause);
        let message = format!("has not finished a round within {} s", limit.as_secs());
        Some(Fault::new(FaultKind::Internal, object, message).remedy(
            "check the load and the locks of the source and the target, and pause and resume the \
             task if the problem remains",
        ))
    }
}

impl Failure {
    /// Returns the errors that belong in the task log. A transient one does only once it lasts.
    fn notable(&self) -> impl Iterator<Item = &Fault> {
        let faults = self.faults.iter();
        faults.filter(|fault| self.is_lasting || fault.retry_class() == RetryClass::Permanent)
    }
}

/// Reports the rounds of one job.
#[derive(Debug)]
pub(crate) struct JobReporter {
    outcomes: JobOutcomes,
    job: &'static PeriodicJob,
    number: u64,
}

impl JobReporter {
    /// Applies `action` to the job's state. Returns `None` if a newer reporter has replaced this
    /// one.
    fn with_state<T>(&self, action: impl FnOnce(&mut JobState) -> T) -> Option<T> {
        let mut jobs = self.outcomes.lock();
        jobs.get_mut(self.job.cause).filter(|state| state.reporter == self.number).map(action)
    }

    /// Begins a round, which becomes overdue unless it is ended.
    fn begin_round(&self) {
        self.with_state(|state| state.round_began = Some(Instant::now()));
    }

    /// Ends a round. It has succeeded if it has no `faults`.
    fn end_round(&self, faults: impl IntoIterator<Item = Fault>) {
        let faults = Vec::from_iter(faults);
        if let Some(fault) = faults.first() {
            tracing::debug!(job = self.job.cause, %fault, "a round has failed");
        } else if self.with_state(|state| state.has_logged_failure()) == Some(true) {
            self.outcomes.log.info(format!("job {} works again", self.job.cause));
        }
        let new = self.with_state(|state| state.end_round(faults, Instant::now()));
        for fault in new.iter().flatten() {
            self.outcomes.log.warn(fault, self.job.consequence);
        }
    }

    /// Runs a round that blocks. `round` returns its errors.
    pub(crate) fn run_blocking<F: IntoIterator<Item = Fault>>(&self, round: impl FnOnce() -> F) {
        self.begin_round();
        while fault_point::is_set(self.job.cause, HANG) {
            std::thread::sleep(HANG_POLL_INTERVAL);
        }
        match self.injected_fault() {
            Some(fault) => self.end_round([fault]),
            None => self.end_round(round()),
        }
    }

    /// Runs a round. Returns its value if it has succeeded.
    pub(crate) async fn run<T>(&self, round: impl Future<Output = Result<T, Fault>>) -> Option<T> {
        self.begin_round();
        while fault_point::is_set(self.job.cause, HANG) {
            tokio::time::sleep(HANG_POLL_INTERVAL).await;
        }
        let result = match self.injected_fault() {
            Some(fault) => Err(fault),
            None => round.await,
        };
        self.end_round(result.as_ref().err().cloned());
        result.ok()
    }

    fn injected_fault(&self) -> Option<Fault> {
        fault_point::is_set(self.job.cause, FAIL).then(|| {
            Fault::new(FaultKind::Internal, "fault point", "a test has made the round fail")
        })
    }
}

impl Drop for JobReporter {
    fn drop(&mut self) {
        self.with_state(|state| {
            state.close_round(Instant::now());
            state.is_running = false;
        });
    }
}

#[cfg(test)]
mod tests {
    use tidewire_shared::{Epoch, ShardId};

    use super::*;
    use crate::task_log::TaskLog;

    static JOB: PeriodicJob = PeriodicJob::new(JobName::GroupSync, "offsets are stale");

    fn outcomes() -> JobOutcomes {
        let shard = ShardId { task: "k3v9".parse().expect("a task's id"), index: 0 };
        JobOutcomes::new(TaskLog::new().for_shard(&shard, Epoch(1)))
    }

    fn running() -> JobState {
        JobState { is_running: true, ..JobState::new(&JOB) }
    }

    fn fault(kind: FaultKind, group: &str) -> Fault {
        Fault::new(kind, format!("group {group}"), "was refused")
    }

    #[test]
    fn failure_is_a_problem_from_when_it_lasts_until_a_round_succeeds() {
        let (mut state, start) = (running(), Instant::now());
        let faults = ["a", "b"].map(|group| fault(FaultKind::TargetBusy, group)).to_vec();
        assert_eq!(state.end_round(faults.clone(), start), []);
        // Only a further round shows that the failure lasts.
        let later = start + TIMING.failing_job;
        assert_eq!(state.problem(later), None);

        assert_eq!(state.end_round(faults.clone(), later), faults);
        let problem = state.problem(later).expect("a problem");
        assert_eq!(problem.cause, "group_sync");
        assert_eq!(problem.to_string(), "group a: was refused (and 1 more); offsets are stale");
        assert_eq!(state.end_round(faults, later), [], "each error is logged once");

        state.end_round(Vec::new(), later);
        assert_eq!(state.problem(later), None);
    }

    #[test]
    fn permanent_error_is_logged_at_once() {
        let faults = vec![fault(FaultKind::TargetState, "a")];
        assert_eq!(running().end_round(faults.clone(), Instant::now()), faults);
    }

    #[test]
    fn round_that_hangs_is_a_problem_until_it_ends() {
        let outcomes = outcomes();
        let reporter = outcomes.register(&JOB);
        reporter.begin_round();
        assert_eq!(outcomes.problems(Instant::now()), []);

        let later = Instant::now() + JOB.round_limit;
        assert_eq!(outcomes.problems(later)[0].object, "job group_sync");
        reporter.end_round(None);
        assert_eq!(outcomes.problems(later), []);
    }

    #[test]
    fn rounds_that_restarts_cancel_add_up_until_one_succeeds() {
        let outcomes = outcomes();
        let hanging = outcomes.register(&JOB);
        let now = Instant::now();
        hanging.with_state(|state| {
            state.round_began = Some(now);
            state.close_round(now + JOB.round_limit / 2);
        });
        drop(hanging);

        let reporter = outcomes.register(&JOB);
        assert_eq!(outcomes.problems(now + JOB.round_limit), [], "a pause does not count");
        reporter.begin_round();
        let later = Instant::now() + JOB.round_limit / 2;
        assert_eq!(outcomes.problems(later)[0].object, "job group_sync");

        reporter.end_round(None);
        assert_eq!(outcomes.problems(later), []);
    }

    #[test]
    fn failure_outlasts_a_restart_only_if_the_new_pipeline_has_the_job() {
        let outcomes = outcomes();
        let old = outcomes.register(&JOB);
        let start = Instant::now();
        for now in [start, start + TIMING.failing_job] {
            old.with_state(|state| state.end_round(vec![fault(FaultKind::TargetBusy, "a")], now));
        }

        let new = outcomes.register(&JOB);
        old.end_round(None);
        drop(old);
        assert_eq!(outcomes.problems(start).len(), 1);
        drop(new);
        assert_eq!(outcomes.problems(start), []);
    }
}
