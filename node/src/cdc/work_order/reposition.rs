//! The work orders that move the position of a stopped PostgreSQL task, or release its slot.

use tidewire_proto::convert::required;
use tidewire_proto::node::v1 as pb;
use tidewire_proto::task::v1::TaskSpec;
use tidewire_shared::{ClusterId, Fault, NodeName};

use super::clean_up::{CleanUpOccasion, clean_source};
use super::parse_postgres;
use crate::cdc::startup::{RepositionGoal, StoppedCdcShard};
use crate::runtime::work_order::{first_shard, invalid, log_rewind, stopped_assignment};
use crate::task_log::TaskLog;

/// The node that executes an order.
#[derive(Clone, Copy)]
pub(crate) struct ExecutingNode<'a> {
    pub(crate) node: &'a NodeName,
    pub(crate) cluster: &'a ClusterId,
    pub(crate) log: &'a TaskLog,
}

impl ExecutingNode<'_> {
    pub(crate) async fn rewind(self, order: pb::RewindLog) -> Result<pb::RewindDone, Fault> {
        let goal = RepositionGoal::Rewind(required("at", order.at).map_err(invalid)?);
        self.reposition(order.spec, &order.task_id, order.shard, goal, order.look_only).await
    }

    pub(crate) async fn recover(self, order: pb::Recover) -> Result<pb::RewindDone, Fault> {
        let goal = RepositionGoal::Recover { is_automatic: order.is_automatic };
        self.reposition(order.spec, &order.task_id, order.shard, goal, order.dry_run).await
    }

    async fn reposition(
        self,
        spec: Option<TaskSpec>,
        task_id: &str,
        shard: Option<pb::ShardAtRest>,
        goal: RepositionGoal,
        dry_run: bool,
    ) -> Result<pb::RewindDone, Fault> {
        let spec = parse_postgres(spec)?;
        let first = first_shard(task_id)?;
        let shard = shard.ok_or_else(|| invalid("has no shard"))?;
        let assignment =
            stopped_assignment(&spec.clone().into(), &first, shard).map_err(invalid)?;
        let Self { node, cluster, log } = self;
        let shard = StoppedCdcShard { spec: &spec, assignment: &assignment, cluster, node };
        let done = Box::pin(shard.reposition(goal, dry_run)).await?;
        if !dry_run {
            log_rewind(log, &assignment, &done.moved);
        }
        Ok(done)
    }
}

/// Drops the managed slot, publications and heartbeat row of a stopped task. Returns the objects
/// that could not be dropped.
pub(crate) async fn release_slot(
    cluster: &ClusterId,
    order: pb::ReleaseSlot,
) -> Result<pb::CleanUpDone, Fault> {
    let spec = parse_postgres(order.spec)?;
    let shard = first_shard(&order.task_id)?;
    let left = clean_source(cluster, &spec, &shard, &order.in_use, CleanUpOccasion::Release).await;
    Ok(pb::CleanUpDone { left })
}
