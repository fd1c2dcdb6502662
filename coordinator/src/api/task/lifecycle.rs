//! Admin API handlers for a task's history, logs, indicators and leftovers, and for moving its
//! shards.

use futures::stream::BoxStream;
use tidewire_coordinator_core::state::activity::LogLine;
use tidewire_coordinator_core::{CommandKind, Revision, RevisionVerdict, Task};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::convert::parsed;
use tidewire_shared::{NodeName, Remedy, ShardId};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::api::context::{find_task, propose, request_id, resolve, view_task, with_term};
use crate::error;
use crate::leader::LeaderHandle;

/// Number of log lines buffered per client.
const LOG_BUFFER_LINES: usize = 64;
/// Longest key shown in the history. A path can contain a user-supplied map key of any length.
const PATH_CHARS_MAX: usize = 1_000;

pub(crate) async fn history(
    leader: LeaderHandle,
    request: pb::GetTaskRequest,
) -> Result<pb::TaskHistoryResponse, Status> {
    let state = leader.handle().state();
    let (task, _) = find_task(&state, &request.name)?;
    let entries = task.history().map(|entry| pb::Deed {
        at_ms: entry.at_ms,
        by: entry.by.clone(),
        what: entry.what.clone(),
    });
    Ok(pb::TaskHistoryResponse {
        revisions: task.revisions().map(revision).collect(),
        deeds: entries.collect(),
    })
}

fn revision(revision: &Revision) -> pb::Revision {
    let failed = match &revision.verdict {
        RevisionVerdict::Refused(items) => items.clone(),
        RevisionVerdict::Checking | RevisionVerdict::Taken => Vec::new(),
    };
    let changes = revision.changes.iter().map(|change| pb::Change {
        path: change.path.chars().take(PATH_CHARS_MAX).collect(),
        old: change.old.clone(),
        new: change.new.clone(),
    });
    pb::Revision {
        number: revision.number,
        at_ms: revision.at_ms,
        by: revision.by.clone(),
        changes: changes.collect(),
        verdict: revision.verdict.as_str().to_owned(),
        failed,
    }
}

pub(crate) async fn indicators(
    leader: LeaderHandle,
    request: pb::GetTaskRequest,
) -> Result<pb::TaskIndicatorsResponse, Status> {
    let state = leader.handle().state();
    let (task, _) = find_task(&state, &request.name)?;
    let minutes = task.indicators().map(|minute| pb::Indicators {
        at_ms: minute.at_ms,
        phase: minute.phase.to_string(),
        delay_ms: minute.delay_ms,
        records_per_second: minute.records_per_second,
        bytes_per_second: minute.bytes_per_second,
        lag: minute.lag,
        wal_retained_bytes: minute.wal_retained_bytes,
    });
    Ok(pb::TaskIndicatorsResponse { minutes: minutes.collect() })
}

pub(crate) async fn move_task(
    leader: LeaderHandle,
    request: pb::MoveTaskRequest,
) -> Result<pb::TaskResponse, Status> {
    let request_id = request_id(request.request_id)?;
    let node: NodeName = parsed("node", &request.node)?;
    let state = leader.handle().state();
    let (task, object) = find_task(&state, &request.name)?;
    let shard = match request.shard {
        Some(index) => shard_of(task, index)?,
        None => only_shard(task)?,
    };
    with_term(&leader, |term| {
        term.observed.check_support(task, &node)?;
        term.observed.check_capacity(&state, &shard, &node)
    })?
    .map_err(|rejection| error::rejected(&rejection))?;
    propose(&leader, request_id, CommandKind::MoveShard { shard, node }, &object).await?;
    Ok(pb::TaskResponse { task: Some(view_task(&leader, task.id(), &object)?) })
}

fn shard_of(task: &Task, index: u32) -> Result<ShardId, Status> {
    let mut shards = task.shards().map(|(id, _)| id);
    if let Some(shard) = shards.find(|shard| shard.index == index) {
        return Ok(shard);
    }
    let name = task.name();
    let first = task.first_shard();
    let last = first + task.shard_count().saturating_sub(1);
    let remedy = if last == first {
        format!("the task has one shard, {name}/{first}")
    } else {
        format!("the task's shards are {name}/{first} to {name}/{last}")
    };
    Err(error::not_found(&format!("shard {name}/{index}"), &remedy))
}

/// Returns the task's only shard. Fails if the task has several.
fn only_shard(task: &Task) -> Result<ShardId, Status> {
    let mut shards = task.shards().map(|(id, _)| id);
    match (shards.next(), shards.next()) {
        (Some(only), None) => Ok(only),
        (first, _) => {
            let name = task.name();
            let message =
                format!("has {} shards, which must be moved individually", task.shard_count());
            let number = first.map_or(0, |shard| shard.index);
            let remedy = Remedy::run("list the shards", format!("tidewire task describe {name}"))
                .then(format!("specify a shard, such as {name}/{number}"));
            Err(error::invalid(&format!("task {name}"), &message, remedy))
        }
    }
}

pub(crate) async fn forget_leftovers(
    leader: LeaderHandle,
    request: pb::TaskRequest,
) -> Result<pb::ForgetLeftoversResponse, Status> {
    let request_id = request_id(request.request_id)?;
    let object = format!("task {}", request.name);
    let state = leader.handle().state();
    match state.outcome_of(&request_id) {
        // A retry of a request that has already succeeded.
        Some(Ok(_)) => return Ok(pb::ForgetLeftoversResponse { left: Vec::new() }),
        Some(Err(rejection)) => return Err(error::rejected(rejection)),
        None => {}
    }
    let found = state.leftovers().find(|(id, left)| {
        left.document.spec.name().as_str() == request.name || id.as_str() == request.name
    });
    let Some((id, left)) = found else {
        let remedy = Remedy::run("list the leftovers", "tidewire task list --leftovers");
        return Err(error::not_found(&object, remedy));
    };
    let kind = CommandKind::ForgetLeftovers { task: id.clone() };
    propose(&leader, request_id, kind, &object).await?;
    Ok(pb::ForgetLeftoversResponse { left: left.left.clone() })
}

/// Streams a task's buffered log lines. With `follow`, also streams new lines until the task is
/// deleted or this coordinator loses leadership.
pub(crate) async fn logs(
    leader: LeaderHandle,
    request: pb::TaskLogsRequest,
) -> Result<BoxStream<'static, Result<pb::TaskLogLine, Status>>, Status> {
    let (task, _) = resolve(&leader, &request.name)?;
    let mut appended = with_term(&leader, |term| term.logs_appended.subscribe())?;
    let (sender, lines) = mpsc::channel(LOG_BUFFER_LINES);

    tokio::spawn(async move {
        let mut last = 0;
        loop {
            appended.borrow_and_update();
            let new_lines = with_term(&leader, |term| {
                let lines = term.activity.lines(&task);
                lines.filter(|(number, _)| *number > last).cloned().collect::<Vec<_>>()
            });
            let new_lines = match new_lines {
                Ok(lines) => lines,
                Err(_) if request.follow => return,
                Err(status) => {
                    drop(sender.send(Err(status)).await);
                    return;
                }
            };

            for (number, line) in new_lines {
                last = number;
                if sender.send(Ok(log_line(&line))).await.is_err() {
                    return;
                }
            }

            let exists = leader.handle().state().task(&task).is_some();
            if !request.follow || !exists || !leader.is_leader() {
                return;
            }
            tokio::select! {
                changed = appended.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(LOG_POLL_INTERVAL) => {}
                () = sender.closed() => return,
            }
        }
    });

    Ok(Box::pin(ReceiverStream::new(lines)))
}

fn log_line(line: &LogLine) -> pb::TaskLogLine {
    pb::TaskLogLine {
        at_ms: line.at_ms,
        node: line.node.to_string(),
        shard: line.shard.index,
        epoch: line.epoch.0,
        level: line.level.clone(),
        text: line.text.clone(),
        serial: line.serial,
        instance: line.instance,
    }
}

/// How often a followed log stream checks for leadership loss and task deletion.
const LOG_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);
