//! Has a node read a task's delivered records. They pass through the coordinators without being
//! logged or stored.

use tidewire_proto::node::v1::Tail;
use tidewire_proto::tail::v1::{TailTaskRequest, TailTaskResponse};
use tonic::Status;

use crate::api::context::{find_task, work_failed};
use crate::error;
use crate::leader::{Leader, target_topic_rules};

const RECORDS_MAX: u32 = 1_000;

pub(crate) async fn read(
    leader: Leader,
    request: TailTaskRequest,
) -> Result<TailTaskResponse, Status> {
    if request.limit > RECORDS_MAX {
        let remedy = format!("request at most {RECORDS_MAX} records");
        return Err(error::invalid("limit", "is too large", &remedy));
    }
    let state = leader.handle().state();
    let (task, object) = find_task(&state, &request.name)?;
    let resolved = state.resolve(task.spec()).map_err(|rejection| error::rejected(&rejection))?;
    let rules = target_topic_rules(&state, task, &resolved)
        .map_err(|failure| error::invalid(&object, &failure.to_string(), failure.remedy()))?;
    let order = Tail {
        spec: Some(leader.resolve_spec(task.spec()).map_err(|error| work_failed(&object, error))?),
        topics: rules.into_iter().map(Into::into).collect(),
        request: Some(request),
    };
    leader.run_order(order).await.map_err(|error| work_failed(&object, error))
}
