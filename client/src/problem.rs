//! Reads the problems of a task from its status, and words how long they have lasted.

use tidewire_proto::admin::v1 as pb;
use tidewire_proto::convert::{ConvertError, each, optional};
use tidewire_shared::status::problem::{table_problems, topic_problems};
use tidewire_shared::{Fault, Period, Phase, Problem, ProblemKind, TaskSpec, WallTime};

use crate::status::ParsedTask;
use crate::task;

/// The problems in a task's status.
#[derive(Clone, Debug, Default)]
pub struct TaskProblems {
    /// The problems, the most harmful first. A task in a list of tasks has only its first problem.
    pub entries: Vec<Problem>,
    /// The number of all problems, or `None` if the leader runs a release before 0.6.0.
    pub count: Option<usize>,
}

impl TaskProblems {
    /// Reads the problems of a task.
    ///
    /// # Errors
    /// If the status is invalid.
    pub fn of(task: &pb::Task) -> Result<Self, ConvertError> {
        let entries = match task.problem_count {
            Some(_) => each("task.problems", task.problems.clone())?,
            None => from_earlier_release(task)?,
        };
        Ok(Self { entries, count: task.problem_count.map(|count| count as usize) })
    }

    /// Returns the number of problems after the first.
    #[must_use]
    pub fn others(&self) -> usize {
        self.count.unwrap_or(self.entries.len()).saturating_sub(1)
    }
}

/// Derives the problems from the errors, the warnings and the retained WAL in a task's status. A
/// leader before 0.6.0 sends those, but no list of problems.
fn from_earlier_release(task: &pb::Task) -> Result<Vec<Problem>, ConvertError> {
    let has_failed = task.is(Phase::Failed);
    let kind = if has_failed { ProblemKind::Failed } else { ProblemKind::Blocked };
    let error: Option<Fault> = optional("task.error", task.error.clone())?;
    let mut problems: Vec<_> = error.into_iter().map(|error| Problem::new(kind, error)).collect();
    problems.extend(topic_problems(&task::topic_problems(task)?));

    let spec: Option<TaskSpec> = optional("task.spec", task.spec.clone())?;
    if let Some(spec) = spec.as_ref().and_then(TaskSpec::as_postgres) {
        problems.extend(table_problems(spec, &task::tables(task)?, task.table_warnings));
        problems.extend(Problem::of_wal(&spec.source.wal_budget, task::wal_retained_bytes(task)));
    }

    problems.sort_by_key(|problem| problem.kind);
    Ok(problems)
}

/// Says how long a problem has lasted, such as `for 2m36s` or `for at least 1h5m`.
#[must_use]
pub fn age(problem: &Problem, now: WallTime) -> Option<String> {
    let age = now.since(WallTime::from_millis(problem.since_ms?));
    let bound = if problem.may_be_older { "at least " } else { "" };
    Some(format!("for {bound}{}", Period::from(age).rounded()))
}
