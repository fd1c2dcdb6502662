//! The admin API handlers that start and cancel snapshots and repairs of a task's tables, and that
//! dismiss warnings.

use std::collections::BTreeMap;

use tidewire_coordinator_core::{
    ClusterState, CommandKind, ObservedCluster, TableWork, Task, phase_of,
};
use tidewire_proto::admin::v1 as pb;
use tidewire_shared::{Phase, Remedy, TableReport};
use tonic::Status;

use super::table_lookup::{find_dismissible, find_published};
use crate::api::context::{find_task, propose, request_id, view_task, with_term};
use crate::leader::LeaderHandle;
use crate::{clock, error};

/// A snapshot request or a repair request.
struct TableRequest {
    request_id: String,
    name: String,
    work: TableWork,
    tables: Vec<String>,
    cancel: bool,
}

impl TableRequest {
    fn is_dismissal(&self) -> bool {
        self.work == TableWork::Repair && self.cancel
    }

    fn command(&self, task: &Task, tables: BTreeMap<u32, String>) -> CommandKind {
        let task = task.id().clone();
        let cancel = self.cancel;
        match self.work {
            TableWork::Snapshot => CommandKind::RequestSnapshot { task, tables, cancel },
            TableWork::Repair => CommandKind::RequestRepair { task, tables, dismiss: cancel },
        }
    }
}

pub(crate) async fn request(
    leader: LeaderHandle,
    request: pb::SnapshotTaskRequest,
) -> Result<pb::TaskResponse, Status> {
    let pb::SnapshotTaskRequest { request_id, name, tables, cancel } = request;
    let request = TableRequest { request_id, name, work: TableWork::Snapshot, tables, cancel };
    let (task, _oids) = record(&leader, request).await?;
    Ok(pb::TaskResponse { task: Some(task) })
}

pub(crate) async fn repair(
    leader: LeaderHandle,
    request: pb::RepairTaskRequest,
) -> Result<pb::RepairTaskResponse, Status> {
    let pb::RepairTaskRequest { request_id, name, tables, dismiss: cancel } = request;
    let request = TableRequest { request_id, name, work: TableWork::Repair, tables, cancel };
    let (task, tables) = record(&leader, request).await?;
    Ok(pb::RepairTaskResponse { task: Some(task), tables })
}

/// Stores a request. Returns the task, and the OIDs of the tables that the request names.
async fn record(
    leader: &LeaderHandle,
    request: TableRequest,
) -> Result<(pb::Task, Vec<u32>), Status> {
    let request_id = request_id(request.request_id.clone())?;
    let state = leader.handle().state();
    let (task, object) = find_task(&state, &request.name)?;

    if request.is_dismissal() && task.spec().as_copy().is_some() {
        let command = copy_dismissal(&state, task, request.tables)?;
        propose(leader, request_id, command, &object).await?;
        return Ok((view_task(leader, task.id(), &object)?, Vec::new()));
    }

    // A retry must not look the tables up again: the first attempt may have changed them.
    // It returns the tables of the latest repair request, because only a repair reports tables.
    let tables = match state.outcome_of(&request_id) {
        Some(Ok(_)) => state
            .repair_requests(task.name())
            .last()
            .map(|last| last.tables.clone())
            .unwrap_or_default(),
        Some(Err(rejection)) => return Err(error::rejected(rejection)),
        None => {
            let tables = select(leader, task, &request)?;
            let oids = tables.keys().copied().collect();
            propose(leader, request_id, request.command(task, tables), &object).await?;
            oids
        }
    };
    Ok((view_task(leader, task.id(), &object)?, tables))
}

/// Returns the command that dismisses the verdicts on some `topics` of a copy. Without topics, it
/// dismisses all verdicts and the rejected records.
fn copy_dismissal(
    state: &ClusterState,
    task: &Task,
    topics: Vec<String>,
) -> Result<CommandKind, Status> {
    let id = task.id().clone();
    if topics.is_empty() {
        return Ok(CommandKind::DismissRejectedRecords { task: id });
    }

    let verdicts = state.verdicts(&id);
    for topic in &topics {
        if verdicts.and_then(|verdicts| verdicts.compared_at(topic)).is_none() {
            let describe = format!("tidewire task describe {}", task.name());
            let remedy = Remedy::run("list the source topics that have one", describe);
            return Err(error::refused(&format!("topic {topic}"), "has no verdict", remedy));
        }
    }
    Ok(CommandKind::DismissVerdicts { task: id, topics: topics.into_iter().collect() })
}

/// Checks that the task accepts the request, and returns the named tables by OID.
fn select(
    leader: &LeaderHandle,
    task: &Task,
    request: &TableRequest,
) -> Result<BTreeMap<u32, String>, Status> {
    let names = &request.tables;
    if names.is_empty() {
        // The state machine checks this request, and writes a refusal to the audit log.
        return Ok(BTreeMap::new());
    }
    task.check_table_request(request.work, request.cancel)
        .map_err(|rejection| error::rejected(&rejection))?;

    let tables = with_term(leader, |term| reported_tables(&term.observed, task))??;
    let mut found = Vec::new();
    for name in names {
        if request.is_dismissal() {
            found.extend(find_dismissible(&tables, name, task.name())?);
        } else {
            found.push(find_published(&tables, name, task.name())?);
        }
    }
    Ok(found.into_iter().map(|table| (table.oid, table.name.clone())).collect())
}

/// Returns the tables that the task's owner reports.
pub(super) fn reported_tables(
    observed: &ObservedCluster,
    task: &Task,
) -> Result<Vec<TableReport>, Status> {
    let now = clock::monotonic_now();
    let tables = observed.tables(task, now);
    let phase = phase_of(task, observed);
    // Until an accepted revision is in force, the report has the tables of the previous one.
    let is_outdated = phase == Phase::Modifying && task.unchecked_draft().is_none();
    if !is_outdated && (!tables.is_empty() || observed.is_streaming(task, now)) {
        return Ok(tables.to_vec());
    }
    let name = task.name();
    // The task may only be starting or taking a revision. Clients retry `unavailable` for longer
    // than that takes.
    let status = if phase == Phase::Retrying { error::refused } else { error::unavailable };
    Err(status(
        &format!("task {name}"),
        &format!("is {phase} and has not reported its tables"),
        Remedy::run("wait for the task", format!("tidewire task wait {name} --for Synchronizing"))
            .then("retry"),
    ))
}
