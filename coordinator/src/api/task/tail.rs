//! Has a node read or compare a task's delivered records. They pass through the coordinators
//! without being logged or stored.

use tidewire_proto::compare::v1::{CompareTaskRequest, CompareTaskResponse};
use tidewire_proto::node::v1::{Compare, Tail};
use tidewire_proto::tail::v1::{TailTaskRequest, TailTaskResponse};
use tidewire_shared::Period;
use tonic::Status;

use crate::api::context::{find_task, work_failed};
use crate::error;
use crate::leader::{LeaderHandle, target_topic_rules};

const RECORDS_MAX: u32 = 1_000;
const DEFAULT_PERIOD: Period = Period::from_mins(10);

pub(crate) async fn read(
    leader: LeaderHandle,
    request: TailTaskRequest,
) -> Result<TailTaskResponse, Status> {
    if request.limit > RECORDS_MAX {
        let remedy = format!("request at most {RECORDS_MAX} records");
        return Err(error::invalid("limit", "is too large", &remedy));
    }
    let (object, order) = order_for(&leader, &request.name)?;
    let order = Tail { request: Some(request), ..order };
    leader.run_order(order).await.map_err(|error| work_failed(&object, error))
}

pub(crate) async fn compare(
    leader: LeaderHandle,
    request: CompareTaskRequest,
) -> Result<CompareTaskResponse, Status> {
    let (object, Tail { spec, topics, .. }) = order_for(&leader, &request.name)?;
    let period_ms = if request.period_ms == 0 { DEFAULT_PERIOD.0 } else { request.period_ms };
    let order = Compare { spec, topics, period_ms };
    let mut response =
        leader.run_order(order).await.map_err(|error| work_failed(&object, error))?;
    // A failed task is not reported as a match, because it may have failed on a change that
    // production delivered.
    let state = leader.handle().state();
    let (task, _) = find_task(&state, &request.name)?;
    if task.failure().is_some() {
        response.reasons.push("the task has failed".to_owned());
    }
    let result = if !response.counts.is_empty() {
        "differs"
    } else if !response.reasons.is_empty() {
        "inconclusive"
    } else {
        "match"
    };
    Ok(CompareTaskResponse { result: result.to_owned(), ..response })
}

/// Returns the task's name for errors, and an order with its spec and its topics.
fn order_for(leader: &LeaderHandle, name: &str) -> Result<(String, Tail), Status> {
    let state = leader.handle().state();
    let (task, object) = find_task(&state, name)?;
    let resolved = state.resolve(task.spec()).map_err(|rejection| error::rejected(&rejection))?;
    let rules = target_topic_rules(&state, task, &resolved)
        .map_err(|failure| error::invalid(&object, &failure.to_string(), failure.remedy()))?;
    let order = Tail {
        spec: Some(leader.resolve_spec(task.spec()).map_err(|error| work_failed(&object, error))?),
        topics: rules.into_iter().map(Into::into).collect(),
        request: None,
    };
    Ok((object, order))
}
