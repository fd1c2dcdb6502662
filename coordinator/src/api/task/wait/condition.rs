//! Decides when a task meets a condition, without I/O.

use tidewire_proto::admin::v1 as pb;
use tidewire_proto::position::v1::SourceEnd;
use tidewire_shared::status::precheck::{CheckItem, PrecheckReport};
use tidewire_shared::status::topic_hold::late_records_remedy;
use tidewire_shared::status::wait::inactivity;
use tidewire_shared::{Phase, Remedy, TableReport, TopicHold, WaitCondition};
use tonic::Status;

use super::catch_up::CatchUpWait;

/// One wait. For each status of the task, call [`Self::update`], [`Self::needed_help`] and then
/// [`Self::needs_end`].
#[derive(Debug)]
pub(super) struct TaskWait {
    condition: WaitCondition,
    catch_up: CatchUpWait,
}

impl TaskWait {
    /// Begins a wait.
    pub(super) fn new(condition: WaitCondition) -> Self {
        Self { condition, catch_up: CatchUpWait::default() }
    }

    /// Returns whether the task meets the condition, or what is missing.
    pub(super) fn update(&mut self, task: &pb::Task) -> pb::WaitTaskResponse {
        let done = match self.condition {
            WaitCondition::Phase(phase) => task.is(phase),
            WaitCondition::CaughtUp | WaitCondition::Drained => {
                self.catch_up.is_reached(task)
                    && snapshots_done(task, true)
                    && self.held_back(task).is_none()
            }
            WaitCondition::SnapshotsDone => snapshots_done(task, false),
            WaitCondition::RequestsApplied => {
                task.reports().any(|report| report.snapshot_request >= task.snapshot_request)
            }
        };
        pb::WaitTaskResponse {
            task: Some(task.clone()),
            done,
            pending: if done { String::new() } else { self.describe_obstacle(task) },
            source_end: self.catch_up.end().cloned(),
        }
    }

    /// Returns a reason and a remedy if the task needs the user's help to meet the condition.
    pub(super) fn needed_help(&self, task: &pb::Task) -> Option<(String, Remedy)> {
        let run = |text: &str, verb: &str| {
            Remedy::run(text, format!("tidewire task {verb} {}", task.name))
        };
        if self.condition.awaits_data()
            && let Some(fault) = inactivity(&task.name, task.phase(), task.desired())
        {
            return Some((fault.message, fault.remedy));
        }

        Some(match task.phase() {
            Some(Phase::Failed) => (
                format!("is Failed: {}", self.describe_obstacle(task)),
                run("inspect the task", "get"),
            ),
            Some(Phase::PrecheckFailed) => {
                (precheck_failure(task), run("list all failed items with their fixes", "precheck"))
            }
            Some(Phase::Terminated) => {
                ("is Terminated, which is final".to_owned(), "create a new task".into())
            }
            _ if self.catch_up.has_only_cut_over_topics(task) => (
                "copies nothing, because all its topics are cut over".to_owned(),
                run("inspect the task", "get"),
            ),
            _ => {
                let topic = self.catch_up.held_back_topic(task)?;
                (
                    format!("cannot catch up: topic {topic} is cut over, but has new records"),
                    late_records_remedy(topic),
                )
            }
        })
    }

    /// Whether the caller has to read the end of the source now, for [`Self::set_end`].
    pub(super) fn needs_end(&self, task: &pb::Task) -> bool {
        self.is_catching_up(task) && self.catch_up.needs_end()
    }

    /// Takes the result of `GetSourceEnd`. `task` is the status from before that call.
    pub(super) fn set_end(&mut self, task: &pb::Task, end: Result<SourceEnd, Status>) {
        self.catch_up.set_end(task, end);
    }

    fn is_catching_up(&self, task: &pb::Task) -> bool {
        matches!(self.condition, WaitCondition::CaughtUp | WaitCondition::Drained)
            && task.is(Phase::Synchronizing)
    }

    /// Names the first thing that keeps the task from meeting the condition, or returns an empty
    /// string if none is known.
    fn describe_obstacle(&self, task: &pb::Task) -> String {
        if let Some(fault) = &task.error {
            format!("{}: {} {}", fault.kind, fault.object, fault.message)
        } else if let Some(step) = task.shards.iter().find_map(pb::Shard::startup_step) {
            format!("the task is {step}")
        } else if self.condition.awaits_data()
            && let Some(snapshots) = pending_snapshots(task)
        {
            snapshots
        } else if let Some(object) = self.held_back(task) {
            object
        } else if self.is_catching_up(task) {
            self.catch_up.pending()
        } else {
            String::new()
        }
    }

    /// Names a selected table or topic that the task does not deliver, if there is one.
    fn held_back(&self, task: &pb::Task) -> Option<String> {
        if self.condition == WaitCondition::Drained {
            return None;
        }

        // A topic stays paused after it has left the task or the source.
        let is_selected = |topic: &str| {
            self.catch_up
                .end()
                .is_none_or(|end| end.partitions.iter().any(|end| end.topic == topic))
        };
        let mut topic_problems = task.reports().flat_map(|report| &report.topic_problems);
        let paused = task
            .held_topics
            .keys()
            .filter(|topic| task.hold(topic) != Some(TopicHold::CutOver) && is_selected(topic));

        if let Some(problem) = topic_problems.find(|problem| problem.blocked) {
            Some(format!("topic {} is blocked", problem.topic))
        } else if let Some(topic) = paused.min() {
            Some(format!("topic {topic} is paused"))
        } else if let Some(problem) = task.problems.iter().find(|problem| problem.holds_back_data())
        {
            Some(format!("{}: {}", problem.object, problem.message))
        } else {
            let mut tables = task.reports().flat_map(|report| &report.tables);
            tables.find_map(|table| match TableReport::try_from(table.clone()) {
                Ok(table) => table.describe_if_held_back(),
                Err(error) => Some(format!("table {}: {error}", table.name)),
            })
        }
    }
}

/// Whether the task runs, has seen its latest snapshot request, and has no snapshot left. Tables
/// that wait to be published count only if `with_unpublished` is set.
fn snapshots_done(task: &pb::Task, with_unpublished: bool) -> bool {
    task.is(Phase::Synchronizing)
        && task.shards.iter().all(|shard| {
            shard.report.as_ref().is_some_and(|report| {
                report.snapshot_request >= task.snapshot_request
                    && !report.tables.iter().any(|table| {
                        table.snapshot.is_some() && (with_unpublished || table.published)
                    })
            })
        })
}

/// Describes the first item that blocks the start.
fn precheck_failure(task: &pb::Task) -> String {
    let report = task.precheck.clone().and_then(|report| PrecheckReport::try_from(report).ok());
    let item = report.iter().flat_map(|report| &report.items).find(|item| item.blocks());
    let cause = item.map(|item| {
        let place = if item.name == CheckItem::NOT_RUN {
            String::new()
        } else {
            format!(" at {}", item.name)
        };
        format!("{place}: {:.500}", item.fault().message)
    });
    format!("has failed its precheck{}", cause.unwrap_or_default())
}

/// Names one table with a pending snapshot, preferring one that has an error.
fn pending_snapshots(task: &pb::Task) -> Option<String> {
    let tables = task.reports().flat_map(|report| &report.tables);
    let pending: Vec<_> = tables.filter(|table| table.snapshot.is_some()).collect();
    let table = pending.iter().min_by_key(|table| (table.fault.is_none(), &table.name))?;

    let cause =
        table.fault.as_ref().map(|fault| format!(" ({})", fault.message)).unwrap_or_default();
    let others = match pending.len() - 1 {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    Some(format!("the snapshot continues for {}{cause}{others}", table.name))
}

#[cfg(test)]
mod tests {
    use tidewire_proto::position::v1::{Drift, PartitionEnd};
    use tidewire_proto::task::v1::{Problem, ShardReport, TableReport, TableState, TopicProblem};
    use tidewire_shared::status::precheck::CheckResult;

    use super::*;

    fn task_at(durable_lsn: u64) -> pb::Task {
        let report = Some(ShardReport { durable_lsn, caught_up: true, ..Default::default() });
        let shards = vec![pb::Shard { report, ..Default::default() }];
        pb::Task { phase: "Synchronizing".into(), shards, ..Default::default() }
    }

    #[test]
    fn caught_up_needs_an_end_that_was_read_for_the_current_revision() {
        let mut wait = TaskWait::new(WaitCondition::CaughtUp);
        assert!(!wait.update(&task_at(5)).done && wait.needs_end(&task_at(5)));

        wait.set_end(&task_at(5), Err(Status::unavailable("no route")));
        let update = wait.update(&task_at(5));
        assert!(!update.done && update.pending.ends_with("no route"), "{update:?}");

        wait.set_end(&task_at(5), Ok(SourceEnd { lsn: 9, ..Default::default() }));
        assert!(!wait.update(&task_at(8)).done);
        assert!(!wait.update(&pb::Task { phase: "Retrying".into(), ..task_at(9) }).done);
        assert!(wait.update(&task_at(9)).done);

        let changed = pb::Task { revision: 2, ..task_at(9) };
        assert!(!wait.update(&changed).done && wait.needs_end(&changed));
    }

    /// Changes a task that has reached the end of its source, and returns what is then pending.
    fn pending_after(change: impl FnOnce(&mut pb::Task)) -> Option<String> {
        let mut task = task_at(9);
        change(&mut task);
        let mut wait = TaskWait::new(WaitCondition::CaughtUp);
        wait.update(&task);
        let partitions = vec![PartitionEnd { topic: "t".into(), ..Default::default() }];
        wait.set_end(&task, Ok(SourceEnd { lsn: 9, partitions, ..Default::default() }));
        let update = wait.update(&task);
        assert!(wait.needed_help(&task).is_none(), "the wait continues");
        (!update.done).then_some(update.pending)
    }

    fn report_of(task: &mut pb::Task) -> &mut ShardReport {
        task.shards[0].report.as_mut().unwrap()
    }

    #[test]
    fn caught_up_waits_for_a_table_that_is_held_back_and_names_it() {
        let with_state = |state: TableState| {
            let name = "public.vault".to_owned();
            let table = TableReport { name, state: state.into(), ..Default::default() };
            pending_after(|task| report_of(task).tables.push(table))
        };
        assert_eq!(with_state(TableState::Waiting).unwrap(), "table public.vault is waiting");
        assert_eq!(with_state(TableState::LeftOut), None);

        let with_drift = |cause: &str| {
            let drift = vec![Drift { cause: cause.into(), message: "lacks rows".into() }];
            let (name, state) = ("public.t".into(), TableState::Streaming.into());
            let table = TableReport { name, state, drift, ..Default::default() };
            pending_after(|task| report_of(task).tables.push(table))
        };
        assert_eq!(with_drift("changes_skipped").unwrap(), "table public.t: lacks rows");
        assert_eq!(with_drift("rewritten"), None);

        let with_problem = |kind: &str, cause: &str| {
            let problem = Problem {
                kind: kind.into(),
                cause: cause.into(),
                object: "table public.t".into(),
                message: "fails".into(),
                ..Default::default()
            };
            pending_after(|task| task.problems.push(problem))
        };
        assert_eq!(with_problem("partly_blocked", "SourceState").unwrap(), "table public.t: fails");
        assert_eq!(with_problem("partly_blocked", "target_transaction"), None);
        assert_eq!(with_problem("topic_differs", "differs"), None);
    }

    #[test]
    fn caught_up_waits_for_a_topic_that_is_held_back_and_names_it() {
        let blocked = TopicProblem { topic: "t".into(), blocked: true, ..Default::default() };
        let pending = pending_after(|task| report_of(task).topic_problems.push(blocked));
        assert_eq!(pending.unwrap(), "topic t is blocked");

        let pending =
            pending_after(|task| task.held_topics = [("t".into(), "paused".into())].into());
        assert_eq!(pending.unwrap(), "topic t is paused");

        let removed = [("removed".into(), "paused".into())];
        assert_eq!(pending_after(|task| task.held_topics = removed.into()), None);
    }

    #[test]
    fn slot_release_does_not_wait_for_a_table_that_is_held_back() {
        let mut task = task_at(9);
        let table = TableReport { state: TableState::Waiting.into(), ..Default::default() };
        report_of(&mut task).tables.push(table);
        let mut wait = TaskWait::new(WaitCondition::Drained);
        wait.update(&task);
        wait.set_end(&task, Ok(SourceEnd { lsn: 9, ..Default::default() }));
        assert!(wait.update(&task).done);
    }

    #[test]
    fn failed_precheck_says_what_was_found_and_names_only_an_item_that_ran() {
        for (name, expected) in [
            (CheckItem::NOT_RUN, ": could not run: file /etc/pw: is not allowed"),
            ("source_connect", " at source_connect: file /etc/pw: is not allowed"),
        ] {
            let item = CheckItem {
                name: name.to_owned(),
                result: CheckResult::Fail,
                found: "file /etc/pw".to_owned(),
                message: "is not allowed".to_owned(),
                remedy: Remedy::default(),
                overridable: false,
                waiver: None,
                setting: None,
            };
            let precheck = Some(PrecheckReport { at_ms: 1, items: vec![item] }.into());
            let text = precheck_failure(&pb::Task { precheck, ..Default::default() });
            assert_eq!(text, format!("has failed its precheck{expected}"));
        }
    }
}
