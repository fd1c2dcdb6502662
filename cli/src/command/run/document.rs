//! One document of `tidewire run`, and the attempts to apply it.
//!
//! A task is *held* if the leader has stopped it, because its current revision delivers something
//! that its document hides.

use std::time::{Duration, Instant};

use tidewire_client::{AdminClient, CommandError, ExitStatus};
use tidewire_proto::admin::v1 as pb;
use tidewire_shared::{Desired, Fault, FaultKind, Phase, Remedy, TaskSpec};

use crate::args::apply::WaiveArgs;
use crate::command::apply::{self, DocumentEntry};
use crate::command::task::change::{self, is_unstarted};
use crate::command::wait;
use crate::output::OutputFormat;

const COLUMNS_ITEM: &str = "column_types";
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

pub(super) struct RunDocument {
    pub(super) entry: DocumentEntry,
    state: State,
    /// The ID and the revision of the document's task, after the last attempt or change.
    seen_revision: Option<(String, u64)>,
}

enum State {
    Due,
    Applied,
    Failed {
        failure: CommandError,
        pause: Duration,
        retry_at: Instant,
    },
    /// A user has changed the task. The change lasts until the files are read again.
    Changed,
    /// A user has deleted the task. It stays deleted until the files are read again.
    Deleted,
}

impl RunDocument {
    pub(super) fn new(entry: DocumentEntry) -> Self {
        Self { entry, state: State::Due, seen_revision: None }
    }

    /// Returns the task of this document, unless it is being deleted.
    pub(super) fn task<'t>(&self, tasks: &'t [pb::Task]) -> Option<&'t pb::Task> {
        let name = self.entry.spec()?.name().as_str();
        tasks.iter().find(|task| task.name == name && task.desired() != Some(Desired::Deleted))
    }

    pub(super) fn failure(&self) -> Option<&CommandError> {
        if let State::Failed { failure, .. } = &self.state { Some(failure) } else { None }
    }

    /// Returns why the cluster differs from the document.
    pub(super) fn error(&self) -> Option<Fault> {
        let view = &self.entry.view;
        let changed = |verb: &str| {
            let message =
                format!("differs from task {}, which was {verb} through the API", view.name);
            Fault::new(FaultKind::Configuration, &view.location, message).remedy(
                Remedy::from(
                    "make the same change in the file, unless you want to undo the change",
                )
                .then("send SIGHUP to `tidewire run`"),
            )
        };
        match &self.state {
            State::Due | State::Applied => None,
            State::Failed { failure, .. } => Some(unapplied(&view.location, failure)),
            State::Changed => Some(changed("changed")),
            State::Deleted => Some(changed("deleted or renamed")),
        }
    }

    /// Updates the document's state if its task was changed or deleted through the API. Returns
    /// whether that happened.
    pub(super) fn observe(&mut self, task: Option<&pb::Task>) -> bool {
        if matches!(self.state, State::Due) || self.seen_revision == task.map(identity) {
            return false;
        }
        self.seen_revision = task.map(identity);
        self.state = match task {
            None => State::Deleted,
            Some(task) if may_stay_changed(task) && self.failure().is_none() => State::Changed,
            Some(_) => State::Due,
        };
        true
    }

    /// Whether the document is to be applied now.
    pub(super) fn is_due(&self, task: Option<&pb::Task>) -> bool {
        let is_due = match &self.state {
            State::Due => true,
            // Try again if the task has not started. Its precheck may have ended after this process
            // stopped waiting for the result.
            State::Applied => task.is_some_and(is_unstarted),
            State::Failed { retry_at, .. } => *retry_at <= Instant::now(),
            State::Changed | State::Deleted => false,
        };
        is_due && !task.is_some_and(is_prechecking)
    }

    /// Applies the document, and starts a new task. Returns the error, unless the last attempt had
    /// the same error.
    pub(super) async fn attempt(
        &mut self,
        client: &AdminClient,
        task: Option<&pb::Task>,
        waive: &WaiveArgs,
        format: OutputFormat,
    ) -> Option<CommandError> {
        let result = Box::pin(self.apply(client, task, waive, format)).await;
        self.seen_revision = self.entry.task.take().as_ref().or(task).map(identity);
        let Err(failure) = result else {
            self.state = State::Applied;
            return None;
        };
        let (pause, is_new) = match &self.state {
            State::Failed { failure: last, pause, .. } => {
                (LONGEST_PAUSE.min(*pause * 2), last.message != failure.message)
            }
            _ => (FIRST_PAUSE, true),
        };
        self.state =
            State::Failed { failure: failure.clone(), pause, retry_at: Instant::now() + pause };
        is_new.then_some(failure)
    }

    async fn apply(
        &mut self,
        client: &AdminClient,
        task: Option<&pb::Task>,
        waive: &WaiveArgs,
        format: OutputFormat,
    ) -> Result<(), CommandError> {
        apply::check_references(client, std::slice::from_ref(&self.entry)).await?;
        let was_refused =
            self.failure().is_some_and(|failure| failure.exit != ExitStatus::Unreachable);
        let is_held = task.and_then(|task| task.file.as_ref()).is_some_and(|file| file.is_held);
        // Precheck the document separately if it may well be refused, and would start or change the
        // task. Otherwise each retry could add a revision to the task's history.
        if (was_refused || is_held)
            && let Some((spec, task)) = self.entry.spec().zip(task)
            && (is_unstarted(task) || task.file.as_ref().is_none_or(|file| file.differs))
        {
            precheck(client, spec, waive).await?;
        }

        let entry = &mut self.entry;
        apply::apply(client, entry, waive, format).await?;
        tracing::info!("{} {} {}", entry.view.kind, entry.view.name, entry.view.outcome);
        // Start only a task that has not started yet. The leader retries a failed task, and a
        // paused task was paused on purpose.
        if let Some((spec, task)) = entry.spec().zip(entry.task.as_ref())
            && is_unstarted(task)
        {
            change::start(client, spec.name(), WaiveArgs::default(), format).await?;
            tracing::info!("task {} started", spec.name());
        }
        Ok(())
    }
}

/// Whether a task may keep a change that its document does not have. The document is applied again
/// if the task is held, because a held task would deliver nothing until the next reload.
fn may_stay_changed(task: &pb::Task) -> bool {
    task.file.as_ref().is_none_or(|file| file.differs && !file.is_held)
}

fn identity(task: &pb::Task) -> (String, u64) {
    (task.id.clone(), task.revision)
}

/// Whether the task or its new revision is being prechecked. The task accepts no other document
/// meanwhile.
fn is_prechecking(task: &pb::Task) -> bool {
    task.is(Phase::Prechecking)
        || task.modification.as_ref().is_some_and(|modification| modification.refused.is_none())
}

/// Prechecks a spec without applying it, so that a failure adds no revision to the task's history.
async fn precheck(
    client: &AdminClient,
    spec: &TaskSpec,
    waive: &WaiveArgs,
) -> Result<(), CommandError> {
    let object = format!("task {}", spec.name());
    let mut report = change::precheck(client, spec, waive).await?;
    // Ignore a stored override of the precheck item for columns, unless this run repeats the
    // override. The stored override would also accept a mask that has been mistyped since.
    for item in &mut report.items {
        if item.name == COLUMNS_ITEM && !waive.overrides.contains(&item.name) {
            item.waiver = None;
        }
    }
    if report.passed() { Ok(()) } else { Err(wait::precheck_failed(&object, &report)) }
}

/// Builds the error that says why the document at `location` is not applied.
pub(super) fn unapplied(location: &str, failure: &CommandError) -> Fault {
    let (message, remedy) = match failure.details.causes.as_slice() {
        [] => (failure.message.clone(), failure.remedy.clone()),
        causes => (
            causes
                .iter()
                .map(|cause| cause.message.replace('\n', ", "))
                .collect::<Vec<_>>()
                .join("; "),
            causes.iter().map(|cause| &cause.remedy).fold(Remedy::default(), Remedy::then),
        ),
    };
    Fault::new(FaultKind::Configuration, location, format!("is not applied: {message}"))
        .remedy(remedy)
}
