//! Has a node translate offsets that an application stores outside Kafka.

use tidewire_proto::cutover::v1::{TranslateOffsetsRequest, TranslateOffsetsResponse};
use tidewire_proto::node::v1::Translate;
use tonic::Status;

use crate::api::context::{find_task, work_failed};
use crate::error;
use crate::leader::LeaderHandle;

const OFFSETS_MAX: usize = 10_000;

pub(crate) async fn run(
    leader: LeaderHandle,
    request: TranslateOffsetsRequest,
) -> Result<TranslateOffsetsResponse, Status> {
    if !(1..=OFFSETS_MAX).contains(&request.offsets.len()) {
        let message = format!("has {} entries", request.offsets.len());
        let remedy = format!("translate 1 to {OFFSETS_MAX} offsets at once");
        return Err(error::invalid("offsets", &message, &remedy));
    }
    if request.offsets.iter().any(|offset| offset.offset < 0) {
        let remedy = "give the offset of the next record to read";
        return Err(error::invalid("offsets", "has a negative offset", remedy));
    }
    let state = leader.handle().state();
    let (task, object) = find_task(&state, &request.name)?;
    if task.spec().as_copy().is_none() {
        let message = "reads from PostgreSQL, so it has no source offsets";
        return Err(error::refused(&object, message, "name a kafka_to_kafka task"));
    }
    if !task.has_run() {
        return Err(error::refused(&object, "has not copied anything yet", "start the task first"));
    }
    let task = leader.copy_task(task).map_err(|error| work_failed(&object, error))?;
    let order = Translate { task: Some(task), request: Some(request) };
    leader.run_order(order).await.map_err(|error| work_failed(&object, error))
}
