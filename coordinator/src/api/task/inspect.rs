//! Calls that have a node inspect a task's source or target: prechecks and the end of the source.

use std::sync::Arc;

use tidewire_coordinator_core::{CommandKind, RaftCommand};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::convert::ConvertError;
use tidewire_proto::node::v1::ReadSourceEnd;
use tidewire_proto::position::v1::SourceEnd;
use tidewire_shared::TaskId;
use tonic::Status;

use super::waive::RequestedWaivers;
use crate::api::context::{resolve, with_term, work_failed};
use crate::api::{validate, view};
use crate::clock;
use crate::error::{self, task_not_found};
use crate::leader::LeaderHandle;

pub(crate) async fn precheck(
    leader: LeaderHandle,
    request: pb::PrecheckTaskRequest,
) -> Result<pb::PrecheckTaskResponse, Status> {
    use pb::precheck_task_request::Subject;
    let subject = request.subject.ok_or_else(|| ConvertError::new("subject", "is missing"))?;
    let decisions = RequestedWaivers::parse(request.waive)?;

    let report = match subject {
        Subject::Spec(spec) => {
            let spec = validate::task(&leader, Some(spec)).await?;
            let object = format!("task {}", spec.name());
            let state = leader.handle().state();
            let spec = state.dry_run_apply(&Arc::new(spec));
            let spec = spec.map_err(|rejection| error::rejected(&rejection))?;
            let existing = state.task_named(spec.name());
            let report = leader.run_precheck(&spec, existing).await;
            let (mut report, clusters) = report.map_err(|error| work_failed(&object, error))?;

            if let Some(task) = existing {
                leader.check_cluster_ids(task.id(), &spec, &mut report, clusters.as_ref());
            }
            let waivers = existing.map(|task| task.waivers().clone()).unwrap_or_default();
            report.waived(&decisions.merged_with(waivers, leader.caller()))
        }
        Subject::Name(name) => {
            let (id, object) = resolve(&leader, &name)?;
            decisions.store_for_precheck(&leader, &id, &object).await?;
            let state = leader.handle().state();
            let task = state.task(&id).ok_or_else(|| task_not_found(&object))?;
            let report = leader.run_precheck(task.spec(), Some(task)).await;
            let (report, clusters) = report.map_err(|error| work_failed(&object, error))?;
            let (report, cluster_update) = leader.finalize_report(&id, report, clusters);

            let revision = task.revision();
            let stored_report = report.clone();
            let record = CommandKind::RecordPrecheck { task: id, revision, report: stored_report };
            for kind in cluster_update.into_iter().chain([record]) {
                let command = RaftCommand::internal(clock::wall_now(), kind);
                if let Err(error) = leader.handle().propose(command).await {
                    return Err(error::propose_failed(leader.handle(), &object, error).await);
                }
            }
            report
        }
    };
    Ok(pb::PrecheckTaskResponse { report: Some(report.into()) })
}

pub(crate) async fn source_end(
    leader: LeaderHandle,
    request: pb::GetTaskRequest,
) -> Result<SourceEnd, Status> {
    let (id, object) = resolve(&leader, &request.name)?;
    read_source_end(&leader, &id, &object).await
}

pub(super) async fn read_source_end(
    leader: &LeaderHandle,
    id: &TaskId,
    object: &str,
) -> Result<SourceEnd, Status> {
    let state = leader.handle().state();
    let task = state.task(id).ok_or_else(|| task_not_found(object))?;
    let spec = leader.resolve_spec(task.spec()).map_err(|error| work_failed(object, error))?;
    let order = ReadSourceEnd { spec: Some(spec), task_id: task.id().to_string() };
    let end = leader.run_order(order).await.map_err(|error| work_failed(object, error))?;
    with_term(leader, |term| view::awaited_end(&state, task, term, end))
}
