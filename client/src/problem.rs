//! Reads the problems of a task from its status, and words how long they have lasted.

use tidewire_proto::admin::v1 as pb;
use tidewire_proto::convert::{ConvertError, each};
use tidewire_shared::{Period, Problem, WallTime};

/// The problems in a task's status.
#[derive(Clone, Debug, Default)]
pub struct TaskProblems {
    /// The problems, the most harmful first. A task in a list of tasks has only its first problem.
    pub entries: Vec<Problem>,
    /// The number of all problems.
    pub count: usize,
}

impl TaskProblems {
    /// Reads the problems of a task.
    ///
    /// # Errors
    /// If the status is invalid.
    pub fn of(task: &pb::Task) -> Result<Self, ConvertError> {
        let entries = each("task.problems", task.problems.clone())?;
        Ok(Self { entries, count: task.problem_count() as usize })
    }

    /// Returns the number of problems after the first.
    #[must_use]
    pub fn others(&self) -> usize {
        self.count.saturating_sub(1)
    }
}

/// Says how long a problem has lasted, such as `for 2m36s` or `for at least 1h5m`.
#[must_use]
pub fn age(problem: &Problem, now: WallTime) -> Option<String> {
    let age = now.since(WallTime::from_millis(problem.since_ms?));
    let bound = if problem.may_be_older { "at least " } else { "" };
    Some(format!("for {bound}{}", Period::from(age).rounded()))
}
