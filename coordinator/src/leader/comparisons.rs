//! Has the topics of copies compared on a schedule, and stores the verdicts of all their
//! comparisons.
//!
//! This is a work order instead of a part of a shard, because a topic can span several shards.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidewire_coordinator_core::leader::comparisons::ComparisonSchedule;
use tidewire_coordinator_core::{
    ClusterState, CommandKind, CopyVerdicts, RaftCommand, Task, TopicResult,
};
use tidewire_proto::verify::v1::{ComparedTopic, VerifyTaskRequest};
use tidewire_shared::status::bottleneck::BEHIND_THRESHOLD_MS;
use tidewire_shared::status::verdict::ComparisonIntervals;
use tidewire_shared::{FaultKind, Remedy, TaskId, TopicHold, TopicVerdict, VerdictKind, WallTime};
use tidewire_supervisor::fault_point;
use tokio::time::{Instant, sleep};

use super::{LeaderHandle, RemoteVerification, WorkError};
use crate::clock;

/// The pause between two searches for topics that are due.
const ROUND_INTERVAL: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a topic waits after its first comparison that fails.
const FIRST_RETRY: Duration = Duration::from_secs(60);
/// Regular comparisons pause this many times as long as the last one took.
const PAUSE_FACTOR: u32 = 3;
/// The most results in one Raft command.
const MAX_RESULTS: usize = 200;

/// The loop that has the topics of copies compared.
pub(crate) struct CopyComparer {
    pub(crate) leader: LeaderHandle,
}

impl CopyComparer {
    /// Compares the topics that are due, until the coordinator stops. One comparison runs in the
    /// cluster at a time. Idle while this coordinator is not the leader.
    pub(crate) async fn run(self) {
        let mut schedules = BTreeMap::<TaskId, ComparisonSchedule>::new();
        let mut resumes_at = Instant::now();
        loop {
            sleep(ROUND_INTERVAL).await;
            let state = self.leader.handle.state();
            if !self.leader.is_leader() {
                schedules.clear();
                continue;
            }

            schedules.retain(|task, _| state.task(task).is_some());
            let started = Instant::now();
            let mut has_compared = false;
            for task in state.tasks().filter(|task| task.spec().as_copy().is_some()) {
                self.record_reported_lags(task.id()).await;
                let schedule = schedules.entry(task.id().clone()).or_default();
                let Some(due) = self.due_topics(task.id(), schedule).await else { continue };
                // `due` has either only suspected topics or none. Suspected topics do not wait for
                // the pause between regular comparisons.
                if schedule.is_suspected(&due[0]) || started >= resumes_at {
                    Box::pin(self.compare_topics(task.id(), due, schedule)).await;
                    has_compared = true;
                }
            }
            if has_compared {
                resumes_at = Instant::now() + started.elapsed() * PAUSE_FACTOR;
            }
        }
    }

    /// Stores the lags that the shards of a copy report for its cut-over topics, so that their
    /// verdicts stay true when the task stops.
    async fn record_reported_lags(&self, id: &TaskId) {
        let began_at = clock::wall_now();
        let lags = self.reported_lags(id).unwrap_or_default();
        self.leader.record_lags(id, began_at, lags).await;
    }

    /// Returns the lag of each cut-over topic that has one, or `None` if nothing is reported.
    fn reported_lags(&self, id: &TaskId) -> Option<BTreeMap<String, u64>> {
        let state = self.leader.handle.state();
        let task = state.task(id).filter(|task| task.may_run())?;
        let holds = state.topic_holds(task.name());
        let term = self.leader.lock();
        let term = term.as_ref()?;
        // The report of a shard that has yet to restart may be from before the cutover.
        if holds.is_empty() || !term.observed.follows_topic_holds(task) {
            return None;
        }

        let mut lags = BTreeMap::new();
        let reports = term.live_reports(task, clock::monotonic_now()).flatten();
        for partition in reports.flat_map(|report| &report.partitions) {
            if holds.get(&partition.topic) == Some(&TopicHold::CutOver)
                && let Ok(lag @ 1..) = u64::try_from(partition.source - partition.durable)
            {
                *lags.entry(partition.topic.clone()).or_default() += lag;
            }
        }
        Some(lags)
    }

    /// Returns the topics of a task that are due, if there are any. Removes the verdicts on topics
    /// that the task no longer has.
    async fn due_topics(
        &self,
        id: &TaskId,
        schedule: &mut ComparisonSchedule,
    ) -> Option<Vec<String>> {
        let state = self.leader.handle.state();
        let task = state.task(id)?;
        let spec = task.spec().as_copy()?;
        let topics = self.reported_topics(&state, task, schedule)?;

        let verdicts = state.verdicts(id);
        let compared = verdicts.into_iter().flat_map(CopyVerdicts::iter).map(|(topic, _)| topic);
        let departed = compared.filter(|topic| !topics.all.contains(*topic));
        self.leader.remove_verdicts(id, departed.cloned().collect()).await;

        let first_retry = fault_point::timer("comparison_retry").unwrap_or(FIRST_RETRY);
        let intervals =
            ComparisonIntervals { regular: spec.verify_interval.duration(), first_retry };
        let due = schedule.due(&topics.comparable, verdicts, intervals, clock::wall_now());
        (spec.has_schedule() && !due.is_empty()).then_some(due)
    }

    /// Returns the topics that a task's shards report, and passes their signals to `schedule`.
    /// Returns `None` unless all shards stream without a backlog.
    fn reported_topics(
        &self,
        state: &ClusterState,
        task: &Task,
        schedule: &mut ComparisonSchedule,
    ) -> Option<ReportedTopics> {
        let term = self.leader.lock();
        let term = term.as_ref()?;
        let now = clock::monotonic_now();
        if !task.may_run() || !term.observed.is_streaming(task, now) {
            return None;
        }

        let blocks = term.observed.topic_problems(task, now).filter(|problem| problem.blocked);
        let mut idle: BTreeSet<_> = blocks.map(|problem| problem.topic.clone()).collect();
        let rules = &task.spec().as_copy()?.topics;
        let held = state.topic_holds(task.name()).keys();
        idle.extend(held.filter(|topic| rules.iter().any(|rule| rule.may_select(topic))).cloned());
        let mut all = idle.clone();
        for (id, shard) in task.shards() {
            let report = term.report(&shard.assignment()?.node, &id)?;
            // A topic that is not read counts towards the delay, but is no backlog.
            let is_behind = report.delay_ms >= BEHIND_THRESHOLD_MS && idle.is_empty();
            if report.epoch != shard.epoch().0 || is_behind {
                return None;
            }
            all.extend(report.partitions.iter().map(|partition| partition.topic.clone()));
            for (topic, at_ms) in &report.suspected_topics {
                schedule.note_signal(topic, &id, WallTime::from_millis(at_ms.cast_signed()));
            }
        }
        Some(ReportedTopics { comparable: &all - &idle, all })
    }

    /// Compares `topics` and stores their verdicts. A topic without a result counts as a transient
    /// failure, unless the comparison has lost its node. It keeps its verdict until it has failed
    /// too often, and then gets the verdict `Unknown`.
    async fn compare_topics(
        &self,
        id: &TaskId,
        mut topics: Vec<String>,
        schedule: &mut ComparisonSchedule,
    ) {
        let began_at = clock::wall_now();
        let mut compared = Vec::new();
        let error = self.run_comparison(id, &topics, &mut compared).await.err();

        let now = clock::wall_now();
        let finished: BTreeSet<_> = compared.iter().map(|topic| topic.topic.clone()).collect();
        topics.retain(|topic| !finished.contains(topic));
        if error.as_ref().is_some_and(is_interruption) {
            topics.drain(..).for_each(|topic| schedule.interrupt(&topic, now));
        }

        let retry = Remedy::run("try again", "tidewire task verify <task>");
        let (reason, remedy) = match error {
            Some(WorkError::Failed(fault)) => (fault.to_string(), fault.remedy),
            Some(error) => (error.to_string(), retry),
            None => ("the source no longer lists it".to_owned(), retry),
        };
        let unknown = TopicVerdict {
            remedy,
            ..TopicVerdict::new(VerdictKind::Unknown, now.as_millis(), reason)
        };
        compared.extend(topics.into_iter().map(|topic| ComparedTopic {
            topic,
            verdict: Some(unknown.clone().into()),
            is_transient: true,
            ..ComparedTopic::default()
        }));

        let mut to_store = Vec::new();
        for result in compared {
            if result.is_transient {
                let has_failed_too_often = schedule.fail(&result.topic, now);
                if !has_failed_too_often {
                    continue;
                }
            } else {
                schedule.succeed(&result.topic, now);
            }
            to_store.push(result);
        }
        self.leader.record_verdicts(id, began_at, &[], to_store).await;
    }

    /// Has a node compare `topics`, and adds each result to `compared`.
    async fn run_comparison(
        &self,
        id: &TaskId,
        topics: &[String],
        compared: &mut Vec<ComparedTopic>,
    ) -> Result<(), WorkError> {
        let state = self.leader.handle.state();
        let Some(task) = state.task(id) else { return Ok(()) };
        let request = VerifyTaskRequest { topics: topics.to_vec(), ..VerifyTaskRequest::default() };
        let verification =
            RemoteVerification::start_scheduled(self.leader.clone(), task, request).await?;
        loop {
            sleep(POLL_INTERVAL).await;
            let update = verification.poll().await?;
            compared.extend(update.topics);
            if update.done {
                return Ok(());
            }
        }
    }
}

impl LeaderHandle {
    /// Stores the verdicts on topics that a cutover has stopped with these numbers of uncopied
    /// offsets. `began_at` precedes the reading of the offsets.
    pub(crate) async fn record_lags(
        &self,
        task: &TaskId,
        began_at: WallTime,
        lags: BTreeMap<String, u64>,
    ) {
        let state = self.handle.state();
        let uncompared = CopyVerdicts::default();
        let verdicts = state.verdicts(task).unwrap_or(&uncompared);
        let results = lags.into_iter().filter_map(|(topic, lag)| {
            let result = verdicts.result_of_lag(&topic, lag, clock::wall_now())?;
            Some((topic, result))
        });
        self.record_results(task, began_at, results.collect()).await;
    }

    /// Stores the verdicts of a comparison of a copy that began at `began_at`, when a cutover had
    /// `stopped` these topics. Drops the verdicts on topics that were stopped later, because the
    /// comparison has assumed that their backlog will be copied.
    pub(super) async fn record_verdicts(
        &self,
        task: &TaskId,
        began_at: WallTime,
        stopped: &[String],
        mut topics: Vec<ComparedTopic>,
    ) {
        let state = self.handle.state();
        let Some(stored) = state.task(task) else { return };
        let holds = state.topic_holds(stored.name());
        topics.retain(|ComparedTopic { topic, .. }| {
            matches!(holds.get(topic), None | Some(TopicHold::Paused)) || stopped.contains(topic)
        });

        let now = clock::wall_now();
        let results = topics.into_iter().filter_map(|compared| {
            let verdict =
                TopicVerdict { at_ms: Some(now.as_millis()), ..compared.verdict?.try_into().ok()? };
            let ComparedTopic { topic, differences, has_losses, .. } = compared;
            Some((topic, TopicResult { verdict, differences, has_losses }))
        });
        self.record_results(task, began_at, results.collect()).await;
    }

    /// Stores results, by source topic, whose evidence was read after `began_at`.
    pub(crate) async fn record_results(
        &self,
        task: &TaskId,
        began_at: WallTime,
        results: Vec<(String, TopicResult)>,
    ) {
        for results in results.chunks(MAX_RESULTS) {
            let results = results.iter().cloned().collect();
            self.edit_verdicts(CommandKind::RecordVerdicts {
                task: task.clone(),
                began_at_ms: began_at.as_millis(),
                results,
            })
            .await;
        }
    }

    /// Removes the verdicts on source topics of a copy, which are then due for a comparison.
    pub(crate) async fn remove_verdicts(&self, task: &TaskId, topics: BTreeSet<String>) {
        if !topics.is_empty() {
            self.edit_verdicts(CommandKind::RemoveVerdicts { task: task.clone(), topics }).await;
        }
    }

    /// Proposes a command. A proposal fails only if leadership is lost, and the next leader then
    /// finds the topics that are still due or suspected.
    async fn edit_verdicts(&self, kind: CommandKind) {
        let command = RaftCommand::internal(clock::wall_now(), kind);
        if let Err(error) = self.handle.propose(command).await {
            tracing::warn!(%error, "could not store the verdicts of a copy");
        }
    }
}

/// Whether an error says nothing about the topics, because the node or the leader has gone.
fn is_interruption(error: &WorkError) -> bool {
    match error {
        WorkError::Failed(fault) => fault.kind == FaultKind::Coordination,
        _ => matches!(error, WorkError::NotLeader | WorkError::NoNode | WorkError::ResponseLost),
    }
}

/// The source topics of a running copy.
struct ReportedTopics {
    all: BTreeSet<String>,
    /// Those that are not blocked, paused or cut over.
    comparable: BTreeSet<String>,
}
