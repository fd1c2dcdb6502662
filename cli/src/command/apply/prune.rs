//! Deletes the objects that a directory no longer declares.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use tidewire_client::{Admin, AdminClient, CommandError, ExitStatus, request_id};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::convert::required;
use tidewire_shared::{Remedy, TaskSpec};

use super::documents::{DocumentEntry, existing_objects, references};
use crate::command::confirm;
use crate::command::task::{self, WORK_TIMEOUT};
use crate::output::apply::{AppliedView, ObjectKind};
use crate::output::{OutputFormat, warn};

/// Returns the tasks, channels and connections that `entries` neither declare nor use. Each object
/// comes before the objects that it may use.
pub(super) async fn undeclared(
    client: &AdminClient,
    paths: &[PathBuf],
    entries: &[DocumentEntry],
) -> Result<Vec<AppliedView>, CommandError> {
    if !paths.iter().any(|path| path.is_dir()) {
        let reason = "would delete every task of the cluster that is not in these files";
        return Err(CommandError::invalid("--prune", reason)
            .remedy("pass the directory with all documents of the cluster to -f"));
    }
    paths
        .iter()
        .filter(|path| path.is_dir())
        .try_for_each(|directory| check_subdirectories(directory, paths))?;
    let declared = entries.iter().map(|entry| (entry.view.kind, entry.view.name.as_str()));
    let used = entries.iter().flat_map(|entry| references(&entry.resource));
    let kept: BTreeSet<_> = declared.chain(used).collect();
    let tasks = task::all(client).await?.tasks;
    for task in tasks.iter().filter(|task| !kept.contains(&(ObjectKind::Task, task.name.as_str())))
    {
        check_not_renamed(task, &tasks, entries)?;
    }
    let others =
        existing_objects(client).await?.into_iter().filter(|(kind, _)| *kind != ObjectKind::Secret);
    let existing = tasks.into_iter().map(|task| (ObjectKind::Task, task.name)).chain(others);
    let undeclared = existing.filter(|(kind, name)| !kept.contains(&(*kind, name.as_str())));
    Ok(undeclared.map(|(kind, name)| AppliedView::skipped(kind, name)).collect())
}

/// Refuses to prune `task` if a new document appears to be the same task under another name. The
/// new task would lack the position, and so skip or repeat changes.
fn check_not_renamed(
    task: &pb::Task,
    tasks: &[pb::Task],
    entries: &[DocumentEntry],
) -> Result<(), CommandError> {
    if !has_run(task) {
        return Ok(());
    }
    let stored: TaskSpec = required("spec", task.spec.clone())?;
    let successor = entries.iter().find(|entry| {
        entry.spec().is_some_and(|spec| spec.overlaps(&stored))
            && !tasks.iter().any(|task| task.name == entry.view.name && has_run(task))
    });
    let Some(AppliedView { name, location, .. }) = successor.map(|entry| &entry.view) else {
        return Ok(());
    };
    let reason = format!(
        "appears to have the name {name} in {location} now, and pruning it would lose its position"
    );
    let delete = Remedy::run("start over", format!("tidewire task delete {}", task.name));
    Err(CommandError::refused(format!("task {}", task.name), reason)
        .remedy(Remedy::rename(&task.name, name).or(delete)))
}

/// Whether a shard of the task has ever been assigned to a node.
fn has_run(task: &pb::Task) -> bool {
    task.shards.iter().any(|shard| shard.epoch > 0)
}

/// Fails if `directory` has a visible subdirectory that is not among the `given` paths.
/// Subdirectories are not read, so `--prune` would delete whatever they declare.
fn check_subdirectories(directory: &Path, given: &[PathBuf]) -> Result<(), CommandError> {
    let unreadable = |error| CommandError::invalid(directory.display().to_string(), error);
    for entry in directory.read_dir().map_err(unreadable)? {
        let entry = entry.map_err(unreadable)?;
        let is_hidden = entry.file_name().to_string_lossy().starts_with('.');
        let path = entry.path();
        if path.is_dir() && !is_hidden && !given.contains(&path) {
            let reason = "is a subdirectory, so --prune would delete whatever it declares";
            return Err(CommandError::invalid(path.display().to_string(), reason)
                .remedy("pass it to -f as well, or move it elsewhere"));
        }
    }
    Ok(())
}

pub(super) fn confirm(undeclared: &[AppliedView]) -> Result<(), CommandError> {
    if undeclared.is_empty() {
        return Ok(());
    }
    let objects: Vec<_> =
        undeclared.iter().map(|object| format!("{} {}", object.kind, object.name)).collect();
    let effects = "not declared; a deleted task loses its slot and its position";
    confirm::required(&objects.join(", "), effects, "Delete")
}

/// Deletes the objects in order, up to the first error.
pub(super) async fn delete(
    client: &AdminClient,
    undeclared: &mut [AppliedView],
    format: OutputFormat,
) -> Result<(), CommandError> {
    let client = client.with_default_timeout(WORK_TIMEOUT);
    for view in undeclared {
        let result = delete_one(&client, view, format).await;
        view.outcome = match &result {
            Ok(()) => "deleted",
            Err(failure) if failure.exit == ExitStatus::Unreachable => "unknown",
            Err(_) => "failed",
        }
        .into();
        result?;
    }
    Ok(())
}

async fn delete_one(
    client: &AdminClient,
    view: &AppliedView,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let object = format!("{} {}", view.kind, view.name);
    let request_id = request_id();
    let name = view.name.clone();
    match view.kind {
        ObjectKind::Task => {
            let request = pb::TaskRequest { request_id, name, waive: None };
            let left = client.call(&object, request, Admin::delete_task).await?.left;
            left.iter()
                .for_each(|leftover| warn(format, &format!("{object} left behind {leftover}")));
            Ok(())
        }
        ObjectKind::Channel => {
            let request = pb::ChannelRequest { request_id, name };
            client.call(&object, request, Admin::delete_channel).await.map(drop)
        }
        ObjectKind::Connection => {
            let request = pb::ConnectionRequest { request_id, name };
            client.call(&object, request, Admin::delete_connection).await.map(drop)
        }
        ObjectKind::Secret => unreachable!("`undeclared` returns no secrets"),
    }
}
