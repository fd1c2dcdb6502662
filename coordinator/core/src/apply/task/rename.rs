//! Renames a task. Its slot, its transactional IDs and its position keys derive from its ID, and
//! stay.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidewire_shared::documents::spec::Encoding;
use tidewire_shared::version::Feature;
use tidewire_shared::{Desired, Phase, TaskId, TaskName};

use super::modify::RequestOrigin;
use super::{lifecycle, refused};
use crate::state::cluster::ClusterState;
use crate::state::outcome::{ApplyResult, CommandOutcome, CommandRejection, RejectionCode};
use crate::state::task::Task;
use crate::state::task::action::TaskAction;
use crate::state::task::lifecycle::settled_phase;
use crate::state::task::revision::{Revision, RevisionVerdict, difference, push_revision};

pub(crate) fn apply(
    state: &mut ClusterState,
    id: &TaskId,
    name: &TaskName,
    origin: RequestOrigin<'_>,
) -> ApplyResult {
    let task = state.task(id).ok_or_else(|| CommandRejection::no_task(id))?;
    let old = task.name().clone();
    if old == *name {
        return Ok(CommandOutcome::Unchanged);
    }
    check(task)?;
    remove_namesake(state, name, origin.at_ms)?;

    move_entry(&mut state.snapshot_requests, &old, name);
    move_entry(&mut state.repair_requests, &old, name);
    move_entry(&mut state.topic_holds, &old, name);

    let has_live_updates = state.allows(Feature::LIVE_UPDATES);
    let task = state.tasks.get_mut(id).ok_or_else(|| CommandRejection::no_task(id))?;
    let spec = Arc::new(task.spec.as_ref().clone().renamed(name.clone()));
    task.newest_revision = task.newest_revision.saturating_add(1);
    task.revision = task.newest_revision;
    let revision = Revision {
        number: task.revision,
        at_ms: origin.at_ms,
        by: origin.by.to_owned(),
        changes: difference(&task.spec, &spec),
        verdict: RevisionVerdict::Taken,
    };
    push_revision(&mut task.revisions, revision);
    task.spec = spec;
    task.draft = None;
    if has_live_updates {
        task.restart_outdated_owners();
    }
    task.updated_at_ms = origin.at_ms;
    Ok(CommandOutcome::Modified { task: id.clone(), revision: task.revision })
}

fn check(task: &Task) -> Result<(), CommandRejection> {
    let phase = settled_phase(task);
    if matches!(phase, Phase::Modifying | Phase::Prechecking) || task.desired == Desired::Deleted {
        return Err(refused(task, format_args!("cannot rename: the task is {phase}"), &[])
            .with_remedy("wait until that has ended"));
    }
    let has_name_in_schemas = task.spec.as_postgres().is_some_and(|spec| {
        let options = &spec.format.debezium;
        let has_schema = options
            .encodings()
            .iter()
            .any(|encoding| matches!(encoding, Encoding::JsonWithSchema | Encoding::Avro));
        options.topic_prefix.is_none() && has_schema
    });
    if has_name_in_schemas && task.has_run() {
        let message = "cannot rename: the schemas of its keys and values are named after the task";
        return Err(refused(task, message, &[]).with_remedy("keep the name, and set displayName"));
    }
    Ok(())
}

/// Removes the task that already has the new name, or fails if that task has run. It usually exists
/// because the user has applied the document with the new name before renaming.
fn remove_namesake(state: &mut ClusterState, name: &TaskName, at_ms: i64) -> ApplyResult {
    let Some(other) = state.task_named(name) else { return Ok(CommandOutcome::Unchanged) };
    if other.has_run() {
        let object = format!("task {name}");
        return Err(CommandRejection::new(
            RejectionCode::AlreadyExists,
            object,
            "exists, and has run",
        )
        .with_remedy("choose another name"));
    }
    let id = other.id.clone();
    lifecycle::set_desired(state, &id, TaskAction::Delete, at_ms)?;
    lifecycle::remove(state, &id, &[], at_ms)
}

fn move_entry<T>(map: &mut BTreeMap<TaskName, T>, old: &TaskName, new: &TaskName) {
    if let Some(value) = map.remove(old) {
        map.insert(new.clone(), value);
    }
}
