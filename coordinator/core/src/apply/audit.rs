//! Writes the audit log and task histories, which cover client requests and the cluster's own
//! actions on tasks.

use std::collections::BTreeMap;

use tidewire_shared::{Acknowledgement, TaskId, TopicHold};

use crate::state::audit::{AuditEntry, MAX_AUDIT_ENTRIES};
use crate::state::cluster::ClusterState;
use crate::state::command::{CommandKind, RaftCommand};
use crate::state::node::DrainCause;
use crate::state::outcome::ApplyResult;
use crate::state::task::action::TaskAction;
use crate::state::task::history::{MAX_TASK_HISTORY, TaskEvent, TaskHistoryEntry};

/// Maximum number of partitions or tables listed in one entry.
const MAX_LISTED_ITEMS: usize = 50;

/// Builds the audit entry for a command. Must run before the command, which may remove the task and
/// its name.
pub(super) fn prepare_entry(state: &ClusterState, command: &RaftCommand) -> Option<AuditEntry> {
    let (object, action) = describe(state, &command.kind)?;
    Some(AuditEntry {
        at_ms: command.at_ms,
        request_id: command.request_id.clone(),
        by: command.by.clone(),
        object,
        action,
        refused: match &command.kind {
            CommandKind::RecordAction { refused, .. } => refused.clone(),
            _ => None,
        },
    })
}

/// Appends the entry to the audit log and, on success, to the task's history. Rejected internal
/// commands are not logged.
pub(super) fn record(
    state: &mut ClusterState,
    prepared: Option<AuditEntry>,
    command: &RaftCommand,
    outcome: &ApplyResult,
) {
    let Some(mut entry) = prepared else { return };
    match outcome {
        Err(_) if entry.request_id.is_none() => return,
        Err(rejection) => entry.refused = Some(rejection.message.clone()),
        Ok(_) => append_task_history(state, &entry, command),
    }
    state.audit.push(entry, MAX_AUDIT_ENTRIES);
}

/// Appends the action to the task's history. Spec changes go to the revision history instead.
fn append_task_history(state: &mut ClusterState, entry: &AuditEntry, command: &RaftCommand) {
    let id = match &command.kind {
        CommandKind::SetDesired { task, .. }
        | CommandKind::ClearFault { task }
        | CommandKind::RecordMove { task, .. }
        | CommandKind::Reshard { task }
        | CommandKind::RequestSnapshot { task, .. }
        | CommandKind::RequestRepair { task, .. }
        | CommandKind::DismissRejectedRecords { task }
        | CommandKind::DismissVerdicts { task, .. }
        | CommandKind::HoldTopics { task, .. }
        | CommandKind::Waive { task, .. } => task,
        CommandKind::TaskFailed { shard, .. }
        | CommandKind::TaskAwaitsAcknowledgement { shard, .. }
        | CommandKind::MoveShard { shard, .. }
        | CommandKind::SlotDropped { shard, .. }
        | CommandKind::RecordRewind { shard, .. } => &shard.task,
        _ => return,
    };
    let Some(task) = state.tasks.get_mut(id) else { return };
    let history_entry = TaskHistoryEntry {
        at_ms: entry.at_ms,
        by: entry.by.clone(),
        what: entry.action.clone(),
        event: event(&command.kind),
    };
    task.deeds.push(history_entry, MAX_TASK_HISTORY);
}

/// Returns the event that a command adds to the task's history. Formats before 9 store only the
/// description of an entry, from which [`crate::state::stored`] must keep deriving the same event.
fn event(kind: &CommandKind) -> Option<TaskEvent> {
    Some(match kind {
        CommandKind::SetDesired { action: TaskAction::Start | TaskAction::Resume, .. } => {
            TaskEvent::Resumed
        }
        CommandKind::RecordRewind { .. } | CommandKind::RecordMove { .. } => TaskEvent::Rewound,
        CommandKind::TaskFailed { fault, .. } => {
            TaskEvent::Failed(Acknowledgement::ErrorText(fault.to_string()))
        }
        CommandKind::TaskAwaitsAcknowledgement { acknowledgement, .. } => {
            TaskEvent::Failed(acknowledgement.clone())
        }
        _ => return None,
    })
}

fn describe_drain(cause: DrainCause) -> String {
    match cause {
        DrainCause::Asked => "drain".into(),
        DrainCause::Leaving => "leave".into(),
    }
}

fn describe_reshard(state: &ClusterState, id: &TaskId) -> String {
    let counts = state.task(id).map(|task| (task.shard_count(), task.spec().shards()));
    let (old, new) = counts.unwrap_or_default();
    format!("reshard from {old} to {new}")
}

fn describe(state: &ClusterState, kind: &CommandKind) -> Option<(String, String)> {
    let task = |id: &TaskId| match state.task(id) {
        Some(task) => format!("task {}", task.name()),
        None => format!("task {id}"),
    };
    let description = match kind {
        CommandKind::Bootstrap { cluster } => (format!("cluster {cluster}"), "bootstrap".into()),
        CommandKind::RaiseClusterVersion { .. } if state.cluster_id.is_none() => return None,
        CommandKind::RaiseClusterVersion { version } => {
            ("cluster".into(), format!("raise version to {version}"))
        }
        CommandKind::ForgetNode { node } => (format!("node {node}"), "forget".into()),
        CommandKind::DrainNode { node, cause } => (format!("node {node}"), describe_drain(*cause)),
        CommandKind::ResumeNode { node } => (format!("node {node}"), "resume".into()),
        CommandKind::CreateTask { spec, .. } => (format!("task {}", spec.name()), "create".into()),
        CommandKind::SetDesired { task: id, action } => (task(id), action.to_string()),
        CommandKind::TaskFailed { shard, node, fault, .. }
        | CommandKind::TaskAwaitsAcknowledgement { shard, node, fault, .. } => {
            (task(&shard.task), format!("failed on {node}: {fault}"))
        }
        CommandKind::SlotDropped { shard, node, fault } => {
            (task(&shard.task), format!("slot dropped by {node}: {fault}"))
        }
        CommandKind::ApplyConnection { connection } => {
            (format!("connection {}", connection.name), "apply".into())
        }
        CommandKind::DeleteConnection { name } => (format!("connection {name}"), "delete".into()),
        CommandKind::ApplyChannel { channel } => {
            (format!("channel {}", channel.name), "apply".into())
        }
        CommandKind::DeleteChannel { name } => (format!("channel {name}"), "delete".into()),
        CommandKind::SetSecret { name, .. } => (format!("secret {name}"), "set".into()),
        CommandKind::Token { command } => super::token::describe(&state.tokens, command)?,
        CommandKind::ResealSecrets { secrets } => {
            ("secrets".into(), format!("reseal {}", secrets.len()))
        }
        CommandKind::RecordDrill { drill } => super::drill::describe(drill)?,
        CommandKind::DeleteSecret { name } => (format!("secret {name}"), "delete".into()),
        CommandKind::ClearFault { task: id } => (task(id), "clear fault".into()),
        CommandKind::RemoveTask { task: id, .. } => (task(id), "remove".into()),
        CommandKind::Waive { task: id, ignore, overrides } => {
            (task(id), format!("{} in prechecks", describe_waivers(ignore, overrides)))
        }
        CommandKind::RenameTask { task: id, name } => (task(id), format!("rename to {name}")),
        CommandKind::ModifyTask { task: id, .. } => (task(id), "modify".into()),
        CommandKind::RecordRevision { task: id, revision, report } => {
            let verdict = if report.passed() { "take" } else { "refuse" };
            (task(id), format!("{verdict} revision {revision}"))
        }
        CommandKind::ForgetLeftovers { task: id } => (task(id), "forget leftovers".into()),
        CommandKind::MoveShard { shard, node } => {
            (task(&shard.task), format!("move shard {} to {node}", shard.index))
        }
        CommandKind::RecordRewind { shard, to } => {
            (task(&shard.task), format!("rewind shard {} to {to}", shard.index))
        }
        CommandKind::RecordMove { task: id, moved } => {
            (task(id), format!("rewind {}", bounded_list(moved.iter(), "; ")))
        }
        CommandKind::Reshard { task: id } => (task(id), describe_reshard(state, id)),
        CommandKind::RequestSnapshot { task: id, tables, cancel } => {
            let verb = if *cancel { "cancel snapshot of" } else { "snapshot" };
            (task(id), describe_tables(verb, tables))
        }
        CommandKind::RequestRepair { task: id, tables, dismiss } => (
            task(id),
            describe_tables(if *dismiss { "dismiss warnings of" } else { "repair" }, tables),
        ),
        CommandKind::DismissRejectedRecords { task: id } => {
            (task(id), "dismiss rejected records".to_owned())
        }
        CommandKind::DismissVerdicts { task: id, topics } => {
            (task(id), format!("dismiss the verdicts on {}", bounded_list(topics.iter(), ", ")))
        }
        CommandKind::HoldTopics { task: id, topics, hold, notes } => {
            (task(id), describe_hold(*hold, topics.iter(), notes))
        }
        CommandKind::RecordAction { object, action, .. } => (object.clone(), action.clone()),
        CommandKind::RevokeMember { member, .. } => {
            (member.to_string(), "revoke certificates".into())
        }
        CommandKind::RegisterNode { .. }
        | CommandKind::ClaimRequestId { .. }
        | CommandKind::RecordBackup { .. }
        | CommandKind::RecordTables { .. }
        | CommandKind::RecordVerdicts { .. }
        | CommandKind::RecordCutover { .. }
        | CommandKind::RemoveVerdicts { .. }
        | CommandKind::RecordLeftovers { .. }
        | CommandKind::RecordPrecheck { .. }
        | CommandKind::RecordClusters { .. }
        | CommandKind::Assign { .. }
        | CommandKind::RaiseEpoch { .. }
        | CommandKind::Release { .. }
        | CommandKind::MoveAlerts { .. }
        | CommandKind::RecordPush { .. }
        | CommandKind::RecordActivity { .. }
        | CommandKind::RecordIndicators { .. }
        | CommandKind::Checkpoints { .. } => return None,
    };
    Some(description)
}

fn describe_waivers(ignore: &[String], overrides: &[String]) -> String {
    let description = [("ignore", ignore), ("override", overrides)]
        .into_iter()
        .filter(|(_, items)| !items.is_empty())
        .map(|(verb, items)| format!("{verb} {}", items.join(", ")));
    description.collect::<Vec<_>>().join("; ")
}

fn bounded_list<'i>(items: impl ExactSizeIterator<Item = &'i String>, separator: &str) -> String {
    let omitted = items.len().saturating_sub(MAX_LISTED_ITEMS);
    let shown = items.take(MAX_LISTED_ITEMS).cloned().collect::<Vec<_>>().join(separator);
    match omitted {
        0 => shown,
        _ => format!("{shown}{separator}and {omitted} more"),
    }
}

fn describe_hold<'t>(
    hold: Option<TopicHold>,
    topics: impl ExactSizeIterator<Item = &'t String>,
    notes: &[String],
) -> String {
    let verb = match hold {
        None => "resume topics",
        Some(TopicHold::Paused) => "pause topics",
        Some(TopicHold::CuttingOver) => "begin cutover of",
        Some(TopicHold::CutOver) => "complete cutover of",
    };

    let topics = bounded_list(topics, ", ");
    let separator = if notes.is_empty() { "" } else { ": " };
    format!("{verb} {topics}{separator}{}", bounded_list(notes.iter(), "; "))
}

fn describe_tables(verb: &str, tables: &BTreeMap<u32, String>) -> String {
    if tables.is_empty() {
        format!("{verb} all tables")
    } else {
        format!("{verb} {}", bounded_list(tables.values(), ", "))
    }
}
