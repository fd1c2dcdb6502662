//! The status and metrics of a running shard. Pipeline stages update them, and heartbeats send them
//! to the leader.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tidewire_delivery::obstacles::{ObstacleSide, Obstacles};
use tidewire_metrics::Latency;
use tidewire_shared::status::report::{Counters, PositionHint, ShardPhase, ShardReport};
use tidewire_shared::{
    Epoch, Fault, FaultKind, MonotonicTime, Problem, TableActivity, TableOid, TableReport,
    TaskName, WallTime, whole_millis,
};

use super::jobs::JobOutcomes;
use super::stage_timer::StageTimer;
use super::table_reports::{ReportVersion, TableChanges, TableReports};
use crate::clock::{ClockReading, monotonic_now};

/// A shared handle to the current report of one shard under one epoch.
#[derive(Clone, Debug)]
pub(crate) struct StatusRecorder {
    state: Arc<Mutex<State>>,
    task: TaskName,
    commit_latency: Latency,
    timer: StageTimer,
    jobs: JobOutcomes,
}

#[derive(Debug)]
struct State {
    /// The report without its tables.
    report: ShardReport,
    tables: TableReports,
    // All times are monotonic (see `ClockReading`), so that a wall-clock correction neither
    // inflates nor hides the delay.
    /// Commit time of the last durable record.
    last_commit: Option<MonotonicTime>,
    /// Everything that the source committed before this time is durable.
    complete_until: Option<MonotonicTime>,
    /// Whether the source is responding, so that its latest writes are known.
    source_responsive: bool,
    /// The source time of the position from which this owner resumed.
    resumed_as_of: Option<MonotonicTime>,
    /// When the shard was assigned to this owner.
    owned_since: MonotonicTime,
    /// When this owner first started streaming.
    streaming_since: Option<MonotonicTime>,
    /// Serial of the latest position that the coordinators have acknowledged.
    persisted_serial: u64,
    rate: Rate,
    /// Whether the pipeline leaves out partitions, because they are blocked or paused.
    has_unread_partitions: bool,
    /// The source time up to which the blocked partitions are complete.
    blocked_as_of: Option<MonotonicTime>,
    /// Since when records have been known to wait in a source partition.
    waiting_since: Option<MonotonicTime>,
    obstacles: Obstacles,
    /// Why the pipeline has nothing to deliver. Any obstacle is reported in its place.
    idle_cause: Option<Fault>,
}

/// The start of the current window for measuring records per second.
#[derive(Debug)]
struct Rate {
    since: Instant,
    records: u64,
}

/// The window for measuring records per second. Its length balances a stable rate against
/// responsiveness.
const RATE_WINDOW: Duration = Duration::from_secs(2);
/// The time that a new owner gets to find that it is caught up. Until then, the age of its resume
/// position is not reported as delay.
const STARTUP_GRACE: Duration = Duration::from_secs(5);

/// The result of one commit to the target.
#[derive(Clone, Debug, Default)]
pub(crate) struct CommitStats {
    /// The location of its position record, if known.
    pub(crate) position: Option<PositionHint>,
    /// Source commit time of the last record.
    pub(crate) last_commit_at: Option<WallTime>,
    /// The counts for this commit only.
    pub(crate) counters: Counters,
    /// How long the target took to commit.
    pub(crate) duration: Duration,
}

impl StatusRecorder {
    pub(super) fn new(
        task: TaskName,
        report: ShardReport,
        timer: StageTimer,
        jobs: JobOutcomes,
    ) -> Self {
        let rate = Rate { since: Instant::now(), records: report.counters.records };
        let state = State {
            report,
            last_commit: None,
            complete_until: None,
            source_responsive: true,
            resumed_as_of: None,
            streaming_since: None,
            owned_since: monotonic_now(),
            persisted_serial: 0,
            rate,
            has_unread_partitions: false,
            blocked_as_of: None,
            waiting_since: None,
            obstacles: Obstacles::default(),
            idle_cause: None,
            tables: TableReports::default(),
        };
        Self {
            state: Arc::new(Mutex::new(state)),
            jobs,
            task,
            commit_latency: Latency::default(),
            timer,
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the name of the shard's task.
    pub(crate) fn task(&self) -> &TaskName {
        &self.task
    }

    /// Returns the durations of the shard's commits.
    pub(crate) fn commit_latency(&self) -> &Latency {
        &self.commit_latency
    }

    /// Replaces the problems that have this `cause`, and returns the former ones.
    pub(super) fn replace_problems(&self, cause: &str, found: &[Problem]) -> Vec<Problem> {
        let problems = &mut self.state().report.problems;
        let earlier = problems.extract_if(.., |problem| problem.cause == cause).collect();
        problems.extend_from_slice(found);
        problems.sort_by(|a, b| a.cause.cmp(&b.cause));
        earlier
    }

    /// Returns the report with the current delay, rate and obstacle, but without its tables.
    pub(crate) fn report(&self) -> ShardReport {
        self.report_at(&mut self.state(), monotonic_now())
    }

    /// Like [`Self::report`], but also returns the tables that have changed since `known`, or all.
    pub(crate) fn report_with_tables(
        &self,
        known: Option<ReportVersion>,
    ) -> (ShardReport, TableChanges) {
        let mut state = self.state();
        let report = self.report_at(&mut state, monotonic_now());
        (report, state.tables.changes_since(known))
    }

    /// Passes the reports of the tables to `read`, which must not use this recorder.
    pub(crate) fn read_tables<T>(&self, read: impl FnOnce(&[TableReport]) -> T) -> T {
        read(self.state().tables.all())
    }

    /// Changes the reports of the tables, which then reflect the request with this ID.
    pub(crate) fn update_tables(&self, last_request: u64, change: impl FnOnce(&mut TableReports)) {
        let mut state = self.state();
        change(&mut state.tables);
        state.report.snapshot_request = last_request;
    }

    /// Records that this revision of the document is in force.
    pub(crate) fn set_revision(&self, revision: u64) {
        self.state().report.revision = revision;
    }

    /// Returns the epoch under which the shard runs.
    pub(crate) fn epoch(&self) -> Epoch {
        self.state().report.epoch
    }

    /// Completes the stored report with what depends on the time or on several parts: the obstacle,
    /// the problems of jobs, the delay, and whether the shard is caught up.
    fn report_at(&self, state: &mut State, now: MonotonicTime) -> ShardReport {
        state.advance_rate();
        let mut report = state.report.clone();
        if report.phase == ShardPhase::Synchronizing {
            let fault = state.obstacles.current(now).or_else(|| state.idle_cause.clone());
            report.fault = fault.map(|fault| fault.of_task(&self.task));
        }
        // An error of the whole shard usually makes its jobs fail too, and says more.
        if report.fault.is_none() {
            report.problems.extend(self.jobs.problems(Instant::now()));
        }
        report.caught_up &= state.source_responsive && !state.obstacles.is_stalled(now);
        report.delay_ms = if report.caught_up { 0 } else { whole_millis(state.delay(now)) };
        // A copy with undelivered offsets is at least as late as its longest-waiting partition.
        if report.partitions.iter().any(|partition| partition.source > partition.durable) {
            let waited = state.waiting_since.map_or(Duration::ZERO, |since| now.since(since));
            report.delay_ms = report.delay_ms.max(whole_millis(waited));
            report.caught_up = false;
        }
        report.delay_cause = self.timer.explain(&report);

        // A running snapshot means that the shard is not caught up, but adds no delay: the delay
        // measures changes, which a snapshot does not hold back.
        report.caught_up =
            report.caught_up && state.tables.all().iter().all(|table| table.snapshot.is_none());
        report.caught_up &= !state.has_unread_partitions;
        // The delay of a blocked partition counts from the time up to which it is complete, or else
        // from the first report that shows it.
        if report.topic_problems.iter().any(|problem| problem.blocked) {
            let as_of = *state.blocked_as_of.get_or_insert(now);
            report.delay_ms = report.delay_ms.max(whole_millis(now.since(as_of)));
            report.caught_up = false;
        } else {
            state.blocked_as_of = None;
        }
        report
    }

    /// Records whether the pipeline leaves out partitions, and up to when the blocked ones among
    /// them are known to be complete.
    pub(crate) fn set_unread_partitions(&self, has_any: bool, blocked_as_of: Option<WallTime>) {
        let mut state = self.state();
        let as_of = blocked_as_of.map(|time| ClockReading::now().to_monotonic(time));
        state.has_unread_partitions = has_any;
        state.blocked_as_of = as_of.or(state.blocked_as_of);
    }

    /// Records why the pipeline has nothing to deliver, if a user has to act on that.
    pub(crate) fn set_idle_cause(&self, cause: Option<Fault>) {
        self.state().idle_cause = cause;
    }

    /// Records since when records have waited in a source partition. The delay is at least their
    /// age, however recent the records of other partitions are.
    pub(crate) fn set_waiting_since(&self, since: Option<MonotonicTime>) {
        self.state().waiting_since = since;
    }

    /// Returns whether the pipeline leaves out partitions.
    pub(crate) fn has_unread_partitions(&self) -> bool {
        self.state().has_unread_partitions
    }

    /// Returns whether everything that the pipeline reads is durable. Ignores blocked partitions.
    pub(crate) fn is_pipeline_caught_up(&self) -> bool {
        self.state().report.caught_up
    }

    /// Applies an arbitrary change to the report.
    pub(crate) fn update(&self, change: impl FnOnce(&mut ShardReport)) {
        change(&mut self.state().report);
    }

    /// Records that everything committed before `time` is durable. This bounds the delay regardless
    /// of the age of the last record.
    pub(crate) fn complete_until(&self, time: WallTime) {
        let now = ClockReading::now();
        let mut state = self.state();
        if state.source_responsive {
            state.complete_until = state.complete_until.max(Some(now.to_monotonic(time)));
            state.obstacles.on_progress(now.monotonic);
        }
    }

    /// Records that the shard is not stalled, although it commits nothing and is not caught up.
    pub(crate) fn mark_progress(&self) {
        self.state().obstacles.on_progress(monotonic_now());
    }

    /// Returns how long the shard has neither made progress nor been caught up.
    pub(crate) fn quiet_time(&self) -> Duration {
        self.state().obstacles.quiet_time(monotonic_now())
    }

    /// Records whether the source is responding. If it is not, it may have unread data, so the
    /// shard is not reported as caught up.
    pub(crate) fn set_source_responsive(&self, responsive: bool) {
        self.state().source_responsive = responsive;
    }

    /// Records the source time of the resume position, if known.
    pub(crate) fn set_resumed_as_of(&self, as_of: Option<WallTime>) {
        self.state().resumed_as_of = as_of.map(|time| ClockReading::now().to_monotonic(time));
    }

    /// Returns the source time that the shard has reached, if known: the later of the time it was
    /// last caught up and the time of its last durable record.
    pub(crate) fn as_of(&self) -> Option<WallTime> {
        let state = self.state();
        let as_of = state.own_as_of().max(state.resumed_as_of);
        as_of.map(|as_of| ClockReading::now().to_wall(as_of))
    }

    /// Records that the coordinators have stored the position with this serial.
    pub(crate) fn mark_persisted(&self, serial: u64) {
        let mut state = self.state();
        state.persisted_serial = state.persisted_serial.max(serial);
    }

    /// Returns the serial of the latest position that the coordinators have acknowledged.
    pub(crate) fn persisted_serial(&self) -> u64 {
        self.state().persisted_serial
    }

    /// Marks the shard as streaming and clears its error.
    pub(crate) fn set_synchronizing(&self) {
        let mut state = self.state();
        let now = monotonic_now();
        state.streaming_since.get_or_insert(now);
        state.obstacles.on_streaming(now);
        let report = &mut state.report;
        report.phase = ShardPhase::Synchronizing;
        report.fault = None;
        report.retry = None;
    }

    /// Sets or clears an obstacle. Returns whether its object is new.
    pub(super) fn set_obstacle(&self, side: ObstacleSide, fault: Option<Fault>) -> bool {
        self.state().obstacles.set(side, fault)
    }

    /// Replaces the shard's error, and returns the former one.
    pub(super) fn replace_fault(&self, fault: Fault) -> Option<Fault> {
        self.state().report.fault.replace(fault)
    }

    /// Adds the error that was blocking the pipeline to a `TargetBusy` error, which is usually just
    /// a timeout. A stopped broker turns the same timeout into `TargetUnreachable`, which keeps its
    /// kind.
    pub(crate) fn with_blocking_cause(&self, fault: Fault) -> Fault {
        let Some(cause) = self.state().obstacles.at(ObstacleSide::Target).cloned() else {
            return fault;
        };
        let message = format!("{}; meanwhile: {}: {}", fault.message, cause.object, cause.message);
        match fault.kind {
            FaultKind::TargetBusy => {
                Fault::new(cause.kind, fault.object, message).remedy(&cause.remedy)
            }
            FaultKind::TargetUnreachable if cause.kind != fault.kind => Fault { message, ..fault },
            _ => fault,
        }
    }

    /// Marks the shard as retrying because of this error.
    pub(crate) fn set_retrying(&self, fault: Fault) {
        self.state().obstacles.on_error(fault.clone());
        self.update(|report| {
            report.phase = ShardPhase::Retrying;
            report.fault = Some(fault);
            report.caught_up = false;
        });
    }

    /// Marks the shard as failed; it is no longer retried.
    pub(crate) fn set_failed(&self, fault: Fault) {
        self.update(|report| {
            report.phase = ShardPhase::Failed;
            report.fault = Some(fault);
            report.retry = None;
            report.caught_up = false;
        });
    }

    /// Counts the changes of a commit, by the OID of their table.
    pub(crate) fn add_table_activity(&self, committed: BTreeMap<TableOid, TableActivity>) {
        let tables = &mut self.state().tables;
        for (table, activity) in committed {
            tables.add_activity(table, activity);
        }
    }

    /// Records a commit to the target. `set_position` updates the source position in the report.
    pub(crate) fn record_commit(
        &self,
        commit: &CommitStats,
        set_position: impl FnOnce(&mut ShardReport),
    ) {
        self.commit_latency.observe(commit.duration);
        let mut state = self.state();
        set_position(&mut state.report);
        state.report.position = commit.position.or(state.report.position);
        state.report.counters += commit.counters;
        let last_commit = commit.last_commit_at.map(|time| ClockReading::now().to_monotonic(time));
        state.last_commit = last_commit.or(state.last_commit);
        state.obstacles.on_progress(monotonic_now());
        state.advance_rate();
    }
}

impl State {
    /// Returns the delay of a shard that is not caught up: the maximum age of its undelivered data.
    /// If no source time is known, counts from the start of streaming, or else from the assignment.
    fn delay(&self, now: MonotonicTime) -> Duration {
        let started = self.streaming_since.unwrap_or(self.owned_since);
        let grace_elapsed = now.since(started) > STARTUP_GRACE;
        let own_as_of = self.own_as_of();
        let counts_resume_position = grace_elapsed || own_as_of.is_some();
        let resumed_as_of = if counts_resume_position { self.resumed_as_of } else { None };
        now.since(own_as_of.max(resumed_as_of).unwrap_or(started))
    }

    /// Returns the source time that this owner has reached, ignoring the resume position.
    fn own_as_of(&self) -> Option<MonotonicTime> {
        self.last_commit.max(self.complete_until)
    }

    fn advance_rate(&mut self) {
        let elapsed = self.rate.since.elapsed();
        if elapsed >= RATE_WINDOW {
            let records = self.report.counters.records;
            #[allow(clippy::cast_precision_loss, reason = "the rate is only displayed")]
            let written = (records - self.rate.records) as f64;
            self.report.records_per_second = written / elapsed.as_secs_f64();
            self.rate = Rate { since: Instant::now(), records };
        }
    }
}

#[cfg(test)]
mod tests {
    use tidewire_delivery::obstacles::STALL_THRESHOLD;
    use tidewire_shared::status::report::PartitionProgress;
    use tidewire_shared::{Epoch, Lsn, ShardId};

    use super::*;
    use crate::clock::wall_now;
    use crate::runtime::startup::StartupProgress;
    use crate::task_log::TaskLog;

    fn status() -> StatusRecorder {
        let task = "k3v9".parse().expect("a task's id");
        let shard = ShardId { task, index: 0 };
        let log = TaskLog::new().for_shard(&shard, Epoch(1));
        let report = ShardReport {
            phase: ShardPhase::Synchronizing,
            ..ShardReport::initial(shard, Epoch(1))
        };
        StatusRecorder::new(
            "orders".parse().expect("a name"),
            report,
            StageTimer::new(),
            JobOutcomes::new(log),
        )
    }

    fn record(status: &StatusRecorder, age_ms: i64) {
        let last_commit_at = Some(WallTime::from_millis(wall_now().as_millis() - age_ms));
        let commit = CommitStats { last_commit_at, ..CommitStats::default() };
        status.record_commit(&commit, |report| report.durable_lsn = Lsn(1));
    }

    #[test]
    fn delay_is_age_of_last_record_until_caught_up() {
        let status = status();
        record(&status, 60_000);
        assert!((60_000..70_000).contains(&status.report().delay_ms));
        status.update(|report| report.caught_up = true);
        assert_eq!(status.report().delay_ms, 0);
    }

    #[test]
    fn not_caught_up_during_a_restart() {
        let status = status();
        record(&status, 5_000);
        status.update(|report| report.caught_up = true);
        let _startup = StartupProgress::begin(&status);
        let report = status.report();
        assert!(!report.caught_up && report.delay_ms >= 4_000, "{report:?}");
    }

    #[test]
    fn not_caught_up_while_source_is_unresponsive() {
        let status = status();
        status.update(|report| report.caught_up = true);
        status.complete_until(wall_now() - Duration::from_secs(4));
        status.set_source_responsive(false);
        status.complete_until(wall_now());
        let snapshot = status.report();
        assert!(!snapshot.caught_up && snapshot.delay_ms >= 4_000, "{snapshot:?}");
        status.set_source_responsive(true);
        let snapshot = status.report();
        assert!(snapshot.caught_up && snapshot.delay_ms == 0, "{snapshot:?}");
    }

    #[test]
    fn old_record_on_idle_source_adds_no_delay() {
        let status = status();
        record(&status, 3_600_000);
        status.complete_until(wall_now() - Duration::from_secs(2));
        assert!(
            (2_000..10_000).contains(&status.report().delay_ms),
            "counts from when the shard was last complete"
        );
    }

    fn commit_without_timestamp(status: &StatusRecorder) {
        status.record_commit(&CommitStats::default(), |_| ());
    }

    #[test]
    fn delay_without_timestamps_counts_from_last_catch_up() {
        let status = status();
        status.complete_until(wall_now() - Duration::from_mins(1));
        commit_without_timestamp(&status);
        assert!((60_000..70_000).contains(&status.report().delay_ms));
        record(&status, -3_600_000);
        assert!(status.report().delay_ms < 10_000, "future timestamps are clamped to now");
    }

    #[test]
    fn delay_uses_resume_position_until_first_commit() {
        let status = status();
        assert!(status.report().delay_ms < 1_000 && status.as_of().is_none(), "not streaming yet");
        let an_hour_ago = wall_now() - Duration::from_hours(1);
        status.set_resumed_as_of(Some(an_hour_ago));
        assert!(status.report().delay_ms < 1_000, "within the grace period");
        let beyond_grace = STARTUP_GRACE + Duration::from_millis(1);
        let owned_since = status.state().owned_since;
        status.state().owned_since = owned_since - beyond_grace;
        assert!(status.report().delay_ms >= 3_600_000, "startup outlasted the grace period");
        status.set_synchronizing();
        let as_of = status.as_of().expect("known");
        assert!(as_of.abs_diff(an_hour_ago) < Duration::from_secs(1), "for the next owner");
        assert!(status.report().delay_ms < 1_000, "streaming restarts the grace period");
        status.state().streaming_since = Some(monotonic_now() - beyond_grace);
        assert!((3_600_000..3_610_000).contains(&status.report().delay_ms));
        record(&status, 60_000);
        assert!((60_000..70_000).contains(&status.report().delay_ms));
    }

    #[test]
    fn delay_falls_back_to_start_of_streaming() {
        let status = status();
        status.state().streaming_since = Some(monotonic_now() - Duration::from_mins(1));
        commit_without_timestamp(&status);
        assert!((60_000..70_000).contains(&status.report().delay_ms));
    }

    #[test]
    fn blocking_error_is_reported_without_replacing_retry_error() {
        let status = status();
        let unreachable = || Some(Fault::new(FaultKind::TargetUnreachable, "k1:9092", "refused"));
        status.set_obstacle(ObstacleSide::Target, unreachable());
        assert_eq!(status.report().fault, unreachable());
        // The blocking error replaces the kind of only `TargetBusy` errors.
        let ended =
            |kind| status.with_blocking_cause(Fault::new(kind, "producer", "timed out")).kind;
        assert_eq!(ended(FaultKind::TargetBusy), FaultKind::TargetUnreachable);
        assert_eq!(ended(FaultKind::SourceBusy), FaultKind::SourceBusy);
        status.set_obstacle(
            ObstacleSide::Target,
            Some(Fault::new(FaultKind::TargetBusy, "topic t", "lacks replicas")),
        );
        let explained = status.with_blocking_cause(unreachable().expect("an error"));
        assert_eq!(
            (explained.kind, explained.message.as_str()),
            (FaultKind::TargetUnreachable, "refused; meanwhile: topic t: lacks replicas")
        );
        status.set_obstacle(ObstacleSide::Target, None);
        assert_eq!(status.report().fault, None);
        assert_eq!(ended(FaultKind::TargetBusy), FaultKind::TargetBusy);
        status
            .update(|report| (report.phase, report.fault) = (ShardPhase::Retrying, unreachable()));
        status.set_obstacle(ObstacleSide::Target, None);
        assert_eq!(status.report().fault, unreachable());
    }

    #[test]
    fn caught_up_flag_of_a_hung_pipeline_expires() {
        let status = status();
        status.update(|report| report.caught_up = true);
        status.complete_until(wall_now());
        assert_eq!(status.report().fault, None);
        let later = status.report_at(&mut status.state(), monotonic_now() + STALL_THRESHOLD);
        assert!(later.fault.is_some() && !later.caught_up && later.delay_ms > 0, "{later:?}");
    }

    #[test]
    fn waiting_records_count_although_the_pipeline_is_caught_up() {
        let status = status();
        let partition =
            PartitionProgress { topic: "orders".to_owned(), partition: 0, source: 55, durable: 5 };
        status.update(|report| (report.caught_up, report.partitions) = (true, vec![partition]));
        status.set_waiting_since(Some(monotonic_now() - Duration::from_mins(1)));
        let report = status.report();
        assert!(!report.caught_up && report.delay_ms >= 60_000, "{report:?}");
        status.update(|report| report.partitions[0].durable = 55);
        assert_eq!((status.report().caught_up, status.report().delay_ms), (true, 0));
    }

    #[test]
    fn wall_clock_adjustment_does_not_change_delay() {
        let before = ClockReading {
            wall: WallTime::from_millis(1_000_000_000),
            monotonic: MonotonicTime::from_millis(50_000),
        };
        let status = status();
        for hours in [-2, 0, 2_i64] {
            let wall = WallTime::from_millis(before.wall.as_millis() + hours * 3_600_000 + 10_000);
            let after =
                ClockReading { wall, monotonic: before.monotonic + Duration::from_secs(10) };
            // The shard was complete 2 s earlier, and its last record was 5 s old.
            status.state().complete_until =
                Some(before.to_monotonic(before.wall - Duration::from_secs(2)));
            status.state().last_commit =
                Some(before.to_monotonic(before.wall - Duration::from_secs(5)));
            assert_eq!(
                status.state().delay(after.monotonic),
                Duration::from_secs(12),
                "clock adjusted by {hours} h"
            );
            let as_of = status.state().own_as_of().expect("known");
            assert_eq!(
                after.to_wall(as_of),
                after.wall - Duration::from_secs(12),
                "relative to the adjusted clock"
            );
        }
    }
}
