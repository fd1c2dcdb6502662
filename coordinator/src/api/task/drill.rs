//! Serves `DrillService`. A handler only stores a new drill; the leader's background task runs it.

use std::sync::Arc;

use tidewire_coordinator_core::state::drill::{Drill, DrillPlan, DrillReport};
use tidewire_coordinator_core::{ClusterState, CommandKind, RequestId};
use tidewire_proto::drill::v1 as pb;
use tidewire_proto::drill::v1::drill_service_client::DrillServiceClient;
use tidewire_proto::drill::v1::drill_service_server::DrillService;
use tidewire_shared::status::drill::DrillFault;
use tidewire_shared::{DrillStage, Remedy, whole_millis};
use tonic::Status;

use crate::api::context::{find_task, propose, request_id};
use crate::api::relay::leader_service;
use crate::leader::{DrillError, LeaderHandle};
use crate::startup::ApiContext;
use crate::{clock, error};

#[derive(Debug)]
pub(crate) struct DrillApi(pub(crate) ApiContext);

leader_service! {
    DrillService for DrillApi via DrillServiceClient;
    unary {
        Keyed run_drill(pb::RunDrillRequest) -> pb::Drill = run;
        Read get_drill(pb::GetDrillRequest) -> pb::Drill = get;
        Read list_drills(pb::ListDrillsRequest) -> pb::ListDrillsResponse = list;
    }
}

async fn run(leader: LeaderHandle, request: pb::RunDrillRequest) -> Result<pb::Drill, Status> {
    let request_id = request_id(request.request_id)?;
    let fault: DrillFault = tidewire_proto::convert::parsed("fault", &request.fault)?;
    let state = leader.handle().state();
    if state.outcome_of(&request_id).is_some_and(Result::is_ok) {
        return started_by(&state, &request_id, fault);
    }
    let id = state.next_drill_id().map_err(|rejection| error::rejected(&rejection))?;
    let plan = first_possible_plan(&leader, &state, fault, &request.task).await?;
    let default_limit_ms = whole_millis(plan.default_max_interruption(leader.timing()));
    let drill = Arc::new(Drill {
        id,
        request_id: request_id.clone(),
        by: leader.caller().to_owned(),
        plan,
        max_interruption_ms: request.max_interruption_ms.unwrap_or(default_limit_ms),
        started_at_ms: clock::wall_now().as_millis(),
        stage: DrillStage::Preparing,
        report: DrillReport::default(),
    });
    let kind = CommandKind::RecordDrill { drill: Arc::clone(&drill) };
    if request.dry_run {
        state.check_version(&kind).map_err(|rejection| error::rejected(&rejection))?;
        return Ok(pb::Drill { id: String::new(), ..view(&drill) });
    }
    propose(&leader, request_id.clone(), kind, "drill").await?;
    started_by(&leader.handle().state(), &request_id, fault)
}

fn started_by(
    state: &ClusterState,
    request: &RequestId,
    fault: DrillFault,
) -> Result<pb::Drill, Status> {
    let drill =
        state.drills().find(|drill| drill.request_id == *request && drill.plan.fault == fault);
    drill.map(view).ok_or_else(error::request_id_reused)
}

/// Plans the drill for the named task or, without a name, tries the running tasks in order.
async fn first_possible_plan(
    leader: &LeaderHandle,
    state: &ClusterState,
    fault: DrillFault,
    name: &str,
) -> Result<DrillPlan, Status> {
    let tasks = if name.is_empty() {
        let mut running: Vec<_> = state.tasks().filter(|task| task.may_run()).collect();
        running.sort_by(|a, b| a.name().cmp(b.name()));
        running.into_iter().map(|task| task.id().clone()).collect()
    } else {
        vec![find_task(state, name)?.0.id().clone()]
    };

    let coordinators = leader.count_coordinators().await;
    let mut first_refusal = None;
    for task in tasks {
        match Box::pin(leader.plan_drill(coordinators, fault, &task)).await {
            Ok(plan) => return Ok(plan),
            Err(DrillError::Refused(refusal)) => first_refusal = first_refusal.or(Some(refusal)),
            Err(cause) => {
                return Err(error::unavailable("drill", &cause.to_string(), "retry the request"));
            }
        }
    }

    Err(match first_refusal {
        Some(refusal) => error::rejected(&refusal),
        None => error::refused(
            "cluster",
            "has no running task, so a drill would have nothing to measure",
            Remedy::run("start one", "tidewire apply -f FILE --start --wait"),
        ),
    })
}

async fn get(leader: LeaderHandle, request: pb::GetDrillRequest) -> Result<pb::Drill, Status> {
    let state = leader.handle().state();
    let id = request.id;
    let drill = state.drills().rfind(|drill| id.is_empty() || drill.id.to_string() == id);
    let object = format!("drill {id}");
    let remedy = Remedy::run("list the drills", "tidewire drill list");
    drill.map(view).ok_or_else(|| error::not_found(object.trim_end(), remedy))
}

async fn list(
    leader: LeaderHandle,
    _: pb::ListDrillsRequest,
) -> Result<pb::ListDrillsResponse, Status> {
    Ok(pb::ListDrillsResponse { drills: leader.handle().state().drills().map(view).collect() })
}

fn view(drill: &Drill) -> pb::Drill {
    let Drill { plan, report, .. } = drill;
    let measured_from = report
        .interruption
        .map(|interruption| if interruption.between_records { "records" } else { "takeover" });
    let checks = report.checks.iter().cloned();
    pb::Drill {
        id: drill.id.to_string(),
        fault: plan.fault.to_string(),
        task: plan.task_name.to_string(),
        victim: plan.victim.name().to_owned(),
        observer: plan.observer.to_string(),
        stage: drill.stage.as_str().to_owned(),
        result: drill.result().map(|result| result.to_string()).unwrap_or_default(),
        interruption_ms: report.interruption.map(|interruption| interruption.ms),
        max_interruption_ms: drill.max_interruption_ms,
        measured_from: measured_from.unwrap_or_default().to_owned(),
        checks: checks
            .map(|check| pb::DrillCheck {
                name: check.name,
                passed: check.passed,
                detail: check.detail,
            })
            .collect(),
        records: report.records,
        by: drill.by.clone(),
        started_at_ms: drill.started_at_ms,
        injected_at_ms: report.injected_at_ms.unwrap_or_default(),
        finished_at_ms: report.finished_at_ms.unwrap_or_default(),
    }
}
