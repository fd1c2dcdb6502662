//! Aggregates shard reports into per-minute task indicators and writes them to the Raft log.
//!
//! Rates are differences of the tasks' totals. A new leader starts a new minute.

use std::collections::BTreeMap;
use std::time::Duration;

use tidewire_coordinator_core::leader::alert::wal_bytes;
use tidewire_coordinator_core::{
    ClusterState, CommandKind, Indicators, LeaderTime, RaftCommand, Task, phase_of,
};
use tidewire_proto::task::v1::ShardReport;
use tidewire_shared::{Counters, MonotonicTime, TaskId, whole_millis};

use super::observation::offset_lag;
use super::{LeaderHandle, LeaderTerm};
use crate::clock;

/// Interval between samples of the delay.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between Raft log entries.
const MINUTE: Duration = Duration::from_mins(1);

/// Accumulates the current minute.
#[derive(Debug)]
struct Minute {
    term: u64,
    since: MonotonicTime,
    tasks: BTreeMap<TaskId, TaskMinute>,
}

#[derive(Clone, Copy, Debug, Default)]
struct TaskMinute {
    /// The task's totals at the start of the minute.
    baseline: Counters,
    longest_delay: Duration,
}

/// The loop that samples and stores the indicators of tasks.
pub(crate) struct IndicatorRecorder {
    pub(crate) leader: LeaderHandle,
}

impl IndicatorRecorder {
    /// Records indicators until the coordinator stops. Idle while this coordinator is not the
    /// leader.
    pub(crate) async fn run(self) {
        let mut minute = None;
        loop {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            let Some(minutes) = self.sample_indicators(&mut minute) else { continue };
            let kind = CommandKind::RecordIndicators { minutes };
            if let Err(error) =
                self.leader.handle().propose(RaftCommand::internal(clock::wall_now(), kind)).await
            {
                tracing::debug!(%error, "could not record indicators for the last minute");
            }
        }
    }

    /// Takes a sample. Returns each task's indicators when a minute is complete.
    fn sample_indicators(&self, minute: &mut Option<Minute>) -> Option<Vec<(TaskId, Indicators)>> {
        let now = clock::now();
        if self.leader.quorum_term().is_none() {
            *minute = None;
            return None;
        }
        let state = self.leader.handle().state();
        let term = self.leader.lock();
        let term = term.as_ref()?;
        minute.take_if(|minute| minute.term != term.number);
        let running = minute.get_or_insert_with(|| Minute::start(&state, term, now));
        running.sample_delays(&state, term, now);
        if now.monotonic.since(running.since) < MINUTE {
            return None;
        }
        let ran = state.tasks().filter(|task| task.started_before());
        let minutes: Vec<_> = ran
            .map(|task| (task.id().clone(), running.indicators(&state, task, term, now)))
            .collect();
        *running = Minute::start(&state, term, now);
        (!minutes.is_empty()).then_some(minutes)
    }
}

/// Returns the latest report from the current owner of each shard.
fn reports<'t>(task: &'t Task, term: &'t LeaderTerm) -> impl Iterator<Item = &'t ShardReport> {
    task.shards().filter_map(|(id, shard)| {
        term.report(&shard.assignment()?.node, &id).filter(|report| report.epoch == shard.epoch().0)
    })
}

impl Minute {
    fn start(state: &ClusterState, term: &LeaderTerm, now: LeaderTime) -> Self {
        let tasks = state.tasks().map(|task| {
            let baseline = term.activity.task_totals(task.id()).counters;
            (task.id().clone(), TaskMinute { baseline, longest_delay: Duration::ZERO })
        });
        Self { term: term.number, since: now.monotonic, tasks: tasks.collect() }
    }

    fn sample_delays(&mut self, state: &ClusterState, term: &LeaderTerm, now: LeaderTime) {
        for task in state.tasks() {
            if let Some(delay) = term.observed.delay(task, now) {
                let minute = self.tasks.entry(task.id().clone()).or_default();
                minute.longest_delay = minute.longest_delay.max(delay.duration);
            }
        }
    }

    fn indicators(
        &self,
        state: &ClusterState,
        task: &Task,
        term: &LeaderTerm,
        now: LeaderTime,
    ) -> Indicators {
        let minute = self.tasks.get(task.id()).copied().unwrap_or_default();
        let totals = term.activity.task_totals(task.id()).counters;
        let millis = whole_millis(now.monotonic.since(self.since)).max(1);
        let per_second = |end: u64, start| end.saturating_sub(start).saturating_mul(1_000) / millis;
        Indicators {
            at_ms: now.wall.as_millis(),
            phase: phase_of(task, &term.observed),
            delay_ms: whole_millis(minute.longest_delay),
            records_per_second: per_second(totals.records, minute.baseline.records),
            bytes_per_second: per_second(totals.bytes, minute.baseline.bytes),
            lag: reports(task, term).map(offset_lag).sum(),
            wal_retained_bytes: match wal_bytes(task, &term.observed, &term.idle_wal) {
                Some(bytes) if !term.wal_is_stale(state, task, now.monotonic) => bytes,
                _ => 0,
            },
        }
    }
}
