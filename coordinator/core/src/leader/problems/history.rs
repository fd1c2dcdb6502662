//! Remembers since when the leader has seen each problem.

use std::collections::BTreeMap;

use tidewire_shared::{Problem, ProblemKind, TaskId, WallTime};

use crate::state::cluster::ClusterState;
use crate::state::task::Task;

/// The problems of all tasks at their last evaluation. It starts empty in each term.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProblemHistory {
    /// The wall-clock time of the first evaluation.
    started_at: Option<WallTime>,
    tasks: BTreeMap<TaskId, TaskHistory>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct TaskHistory {
    /// Whether this leader has seen the task's complete list of problems at least once. If so, a
    /// problem that appears later is known to be new.
    was_known: bool,
    /// The kind of the most harmful problem.
    worst: Option<ProblemKind>,
    first_seen: BTreeMap<Key, FirstSeen>,
}

/// Identifies a problem across evaluations. The key stays the same when the problem's message or
/// group changes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    kind: ProblemKind,
    /// The problem's cause. `None` for a delay and for retained WAL, whose cause is found only
    /// later and can change.
    cause: Option<String>,
    /// The table or topic.
    name: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct FirstSeen {
    at: WallTime,
    may_be_older: bool,
}

impl ProblemHistory {
    /// Begins an evaluation, and forgets deleted tasks.
    pub fn begin_round(&mut self, state: &ClusterState, now: WallTime) {
        self.started_at.get_or_insert(now);
        self.tasks.retain(|id, _| state.task(id).is_some());
    }

    /// Records a task's current problems. Only a streaming task reports all problems of its tables
    /// and topics.
    pub fn record(&mut self, task: &Task, problems: &[Problem], is_streaming: bool, now: WallTime) {
        let history = self.tasks.entry(task.id().clone()).or_default();
        history.was_known |= self
            .started_at
            .is_some_and(|started_at| WallTime::from_millis(task.created_at_ms()) >= started_at);
        let seen_now = FirstSeen { at: now, may_be_older: !history.was_known };

        let earlier = std::mem::take(&mut history.first_seen);
        for key in problems.iter().flat_map(keys) {
            let first_seen = earlier.get(&key).copied().unwrap_or(seen_now);
            history.first_seen.insert(key, first_seen);
        }
        if !is_streaming {
            history.first_seen.extend(earlier.into_iter().filter(|(key, _)| key.name.is_some()));
        }

        history.was_known |= is_streaming;
        history.worst = problems.iter().map(|problem| problem.kind).min();
    }

    /// Sets the start time of each of a task's `problems` that has been recorded.
    pub fn add_times(&self, task: &TaskId, problems: &mut [Problem]) {
        let Some(history) = self.tasks.get(task) else { return };
        for problem in problems.iter_mut().filter(|problem| problem.since_ms.is_none()) {
            let first_seen = keys(problem).filter_map(|key| history.first_seen.get(&key)).min();
            if let Some(FirstSeen { at, may_be_older }) = first_seen {
                problem.since_ms = Some(at.as_millis());
                problem.may_be_older = *may_be_older;
            }
        }
    }

    /// Returns the kind of the task's most harmful problem.
    #[must_use]
    pub fn worst(&self, task: &TaskId) -> Option<ProblemKind> {
        self.tasks.get(task)?.worst
    }
}

/// Returns one key for each table or topic that a problem names, or one key without a name if the
/// problem concerns the whole task.
fn keys(problem: &Problem) -> impl Iterator<Item = Key> {
    let whole_task = problem.names.is_empty().then_some(None);
    let names = problem.names.iter().cloned().map(Some).chain(whole_task);
    let has_fixed_cause = !matches!(problem.kind, ProblemKind::Behind | ProblemKind::WalRetained);
    names.map(move |name| Key {
        kind: problem.kind,
        cause: has_fixed_cause.then(|| problem.cause.clone()),
        name,
    })
}
