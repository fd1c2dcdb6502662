//! Compares the tasks with the files of `tidewire run`
//! (docs/adr/0049-hold-a-task-that-differs-from-its-file.md).
//!
//! A task is *held* while its revision may deliver something that its file hides. No node then runs
//! it, and its changes wait at the source.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidewire_shared::{
    Desired, Fault, FaultKind, Remedy, RetryClass, TaskId, TaskName, TaskSpec, WallTime,
};

use crate::state::cluster::ClusterState;
use crate::state::task::Task;
use crate::state::task::lifecycle::is_crash;

/// How long a task stays failed after an outage has outlasted its retries.
const OUTAGE_RETRY_DELAY: Duration = Duration::from_mins(1);

/// The document of a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeclaredTask {
    /// The spec, as applying it would store it.
    pub spec: Arc<TaskSpec>,
    /// Where the document is, as `FILE:LINE`.
    pub location: String,
    /// Why the document could not be applied.
    pub error: Option<Fault>,
}

/// How a revision of a task compares with a document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileStatus {
    /// The task's document, or one that appears to be that document under another name.
    pub declared: Arc<DeclaredTask>,
    /// Whether the revision differs from the document.
    pub differs: bool,
    /// Whether the revision must not run.
    pub is_held: bool,
}

/// What the files declare. It is empty in a cluster without `tidewire run`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeclaredFiles {
    tasks: BTreeMap<TaskName, Arc<DeclaredTask>>,
    problems: Vec<Fault>,
    /// When the files were read.
    read_at: WallTime,
    /// Caches each task's last comparison with the revision that was compared, because comparing is
    /// too slow to repeat in every reconciliation round.
    compared: BTreeMap<TaskId, (u64, Option<FileStatus>)>,
}

impl FileStatus {
    fn of(task: &Task, declared: &Arc<DeclaredTask>) -> Self {
        let differs = *task.spec() != declared.spec;
        let is_held = differs && task.spec().may_reveal_more_than(&declared.spec);
        Self { declared: Arc::clone(declared), differs, is_held }
    }
}

impl DeclaredFiles {
    /// Creates a declaration of `tasks`. `problems` are the errors that concern no single task.
    #[must_use]
    pub fn new(tasks: Vec<DeclaredTask>, problems: Vec<Fault>, read_at: WallTime) -> Self {
        let tasks =
            tasks.into_iter().map(|task| (task.spec.name().clone(), Arc::new(task))).collect();
        Self { tasks, problems, read_at, compared: BTreeMap::new() }
    }

    /// Compares the tasks that have a new revision.
    pub fn compare(&mut self, state: &ClusterState) {
        if self.tasks.is_empty() {
            return;
        }
        for task in state.tasks() {
            if self.compared.get(task.id()).is_none_or(|(known, _)| *known != task.revision()) {
                let declared = self.tasks.get(task.name()).or_else(|| self.renamed(state, task));
                let status = declared.map(|declared| FileStatus::of(task, declared));
                self.compared.insert(task.id().clone(), (task.revision(), status));
            }
        }
    }

    /// Forgets the documents. A held task stays held until it gets another revision.
    pub fn expire(&mut self) {
        self.tasks.clear();
        self.problems.clear();
        self.compared.retain(|_, (_, status)| status.as_ref().is_some_and(|status| status.is_held));
    }

    /// Returns the document of a new task that would repeat the work of `task`.
    fn renamed(&self, state: &ClusterState, task: &Task) -> Option<&Arc<DeclaredTask>> {
        if !task.has_run() || matches!(task.desired(), Desired::Terminated | Desired::Deleted) {
            return None;
        }
        self.tasks.values().find(|declared| {
            declared.spec.overlaps(task.spec())
                && !state.task_named(declared.spec.name()).is_some_and(Task::has_run)
        })
    }

    /// Returns how the task compares with its document, or `None` if no file manages the task.
    #[must_use]
    pub fn status(&self, task: &Task) -> Option<FileStatus> {
        match self.compared.get(task.id()) {
            Some((revision, status)) if *revision == task.revision() => status.clone(),
            _ => self.tasks.get(task.name()).map(|declared| FileStatus::of(task, declared)),
        }
    }

    pub(crate) fn holds(&self, task: &Task) -> bool {
        self.status(task).is_some_and(|status| status.is_held)
    }

    /// Explains why a task does not do what its file says. Returns `None` while the first attempt
    /// to apply the document runs.
    pub(crate) fn fault(&self, task: &Task) -> Option<Fault> {
        let FileStatus { declared, is_held, .. } = self.status(task)?;
        let mut fault = match declared.spec.name() {
            name if name == task.name() => declared.error.clone()?,
            name => {
                let message =
                    format!("appears to be this task's document, but has the name {name}");
                Fault::new(FaultKind::Configuration, &declared.location, message)
                    .remedy(Remedy::rename(task.name(), name))
            }
        };
        if is_held {
            fault.message.push_str(
                "; the task is stopped, because it could deliver what the document hides",
            );
        }
        Some(fault)
    }

    /// Returns the errors that no task shows.
    pub fn problems<'a>(&'a self, state: &'a ClusterState) -> impl Iterator<Item = &'a Fault> {
        let errors =
            self.tasks.iter().filter_map(|(name, task)| Some((name, task.error.as_ref()?)));
        let uncreated = errors.filter(|(name, _)| state.task_named(name).is_none());
        self.problems.iter().chain(uncreated.map(|(_, error)| error))
    }

    /// Whether to start a failed task again, because its cause may be gone: the task has got a new
    /// revision since the failure, the files have been read again, or the cause was an outage some
    /// time ago. Only a task that equals its file is retried.
    pub(crate) fn retries(&self, task: &Task, now: WallTime) -> bool {
        let Some(failure) = task.failure() else { return false };
        let equals_file = self.status(task).is_some_and(|status| !status.differs);
        if !equals_file || task.desired() != Desired::Running || failure.is_restore_hold() {
            return false;
        }
        let mut revisions = task.revisions();
        let is_modified = revisions
            .any(|revision| revision.number == task.revision() && revision.at_ms > failure.at_ms);
        let is_reloaded = (failure.at()..now).contains(&self.read_at);
        let is_outage =
            failure.fault.retry_class() != RetryClass::Permanent && !is_crash(&failure.fault);
        match failure.fault.kind {
            // Never retry: another cluster may have taken over the target, and every attempt would
            // fence it.
            FaultKind::TargetHistory | FaultKind::Fenced => false,
            // Never retry: a restored source server looks continuous once its WAL has passed the
            // task's position.
            FaultKind::SourceHistory => false,
            _ if is_outage && now.since(failure.at()) >= OUTAGE_RETRY_DELAY => true,
            _ => is_modified || is_reloaded,
        }
    }
}
