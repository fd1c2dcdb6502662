//! The admin API handler that starts and cancels snapshots of a task's tables.

use std::collections::BTreeMap;

use tidewire_coordinator_core::{ClusterState, CommandKind, Observed, Outcome, Task, phase_of};
use tidewire_proto::admin::v1 as pb;
use tidewire_shared::version::Feature;
use tidewire_shared::{Phase, TableReport};
use tonic::Status;

use super::table_lookup::find_published;
use crate::api::context::{find_task, propose, request_id, view_task, with_term};
use crate::leader::Leader;
use crate::{clock, error};

pub(crate) async fn request(
    leader: Leader,
    request: pb::SnapshotTaskRequest,
) -> Result<pb::TaskResponse, Status> {
    let request_id = request_id(request.request_id)?;
    let state = leader.handle().state();
    let (task, object) = find_task(&state, &request.name)?;
    // A retry must not look the tables up again: the first attempt has restarted the shard.
    match state.outcome_of(&request_id) {
        Some(Ok(Outcome::Done)) if state.last_snapshot_request(task.name()) > 0 => {}
        Some(Ok(_)) => return Err(error::request_id_reused()),
        Some(Err(rejection)) => return Err(error::rejected(rejection)),
        None => {
            let kind = command(&leader, &state, task, &request.tables, request.cancel)?;
            propose(&leader, request_id, kind, &object).await?;
        }
    }
    Ok(pb::TaskResponse { task: Some(view_task(&leader, task.id(), &object)?) })
}

/// Builds the command, with the OIDs of the named tables.
fn command(
    leader: &Leader,
    state: &ClusterState,
    task: &Task,
    names: &[String],
    cancel: bool,
) -> Result<CommandKind, Status> {
    let kind = |tables| CommandKind::RequestSnapshot { task: task.id().clone(), tables, cancel };
    state.check_version(&kind(BTreeMap::new())).map_err(|it| error::rejected(&it))?;
    match task.check_snapshot_request() {
        Ok(()) => with_term(leader, |term| check_owner(&term.observed, task))??,
        // The state machine refuses it too, and writes the refusal to the audit log.
        Err(_) if names.is_empty() => {}
        Err(rejection) => return Err(error::rejected(&rejection)),
    }
    if names.is_empty() {
        return Ok(kind(BTreeMap::new()));
    }
    let tables = with_term(leader, |term| reported_tables(&term.observed, task))??;
    let find = |name: &String| {
        find_published(&tables, name, task.name()).map(|table| (table.oid, table.name.clone()))
    };
    names.iter().map(find).collect::<Result<_, _>>().map(kind)
}

/// Refuses a request that would take the task off its node, because there may be no other.
fn check_owner(observed: &Observed, task: &Task) -> Result<(), Status> {
    let mut owners = task.shards().filter_map(|(_, shard)| Some(&shard.assignment()?.node));
    let too_old = owners.find(|node| {
        observed.session(node).is_some() && !observed.supports(node, Some(Feature::SNAPSHOTS))
    });
    let Some(node) = too_old else { return Ok(()) };
    let name = task.name();
    Err(error::refused(
        &format!("task {name}"),
        &format!("runs on node {node}, which does not support {}", Feature::SNAPSHOTS),
        &format!("upgrade the node, or run `tidewire task move {name} --to NODE`"),
    ))
}

/// Returns the tables that the task's owner reports.
fn reported_tables(observed: &Observed, task: &Task) -> Result<Vec<TableReport>, Status> {
    let now_ms = clock::mono_ms();
    let tables = observed.tables(task, now_ms);
    if !tables.is_empty() || observed.is_streaming(task, now_ms) {
        return Ok(tables.to_vec());
    }
    let (name, phase) = (task.name(), phase_of(task, observed));
    // Clients retry `unavailable`, which outlasts the restart that an earlier request has caused.
    let status = if phase == Phase::Retrying { error::refused } else { error::unavailable };
    Err(status(
        &format!("task {name}"),
        &format!("is {phase} and has not reported its tables"),
        &format!("retry after `tidewire task wait {name} --for Synchronizing`"),
    ))
}
