//! Parsing and logging that the work orders of both routes share.

use tidewire_proto::convert::ConvertError;
use tidewire_proto::node::v1 as pb;
use tidewire_shared::documents::spec::TopicRule;
use tidewire_shared::{Epoch, Fault, FaultKind, ShardId, ShardRank, TaskId, TaskSpec};

use super::assignment::ShardAssignment;
use crate::task_log::TaskLog;

/// Builds an assignment for a stopped shard from its description in a work order.
pub(crate) fn stopped_assignment(
    spec: &TaskSpec,
    first: &ShardId,
    shard: pb::ShardAtRest,
) -> Result<ShardAssignment, ConvertError> {
    Ok(ShardAssignment {
        shard: ShardId { index: shard.shard, ..first.clone() },
        epoch: Epoch(shard.epoch),
        spec: spec.clone(),
        revision: 0,
        rank: ShardRank::ONLY,
        predecessors: Vec::new(),
        acknowledged: Vec::new(),
        needs_own_topics: false,
        snapshot_requests: Vec::new(),
        repair_requests: Vec::new(),
        paused_topics: Vec::new(),
        cut_over_topics: Vec::new(),
        lineage: None,
        backup_at_ms: 0,
        unstarted_tasks: Vec::new(),
        ordinal: shard.ordinal,
        hint: shard.hint.map(TryInto::try_into).transpose()?,
        record: shard.record,
    })
}

/// Records the positions of a rewind in the task log.
pub(crate) fn log_rewind(log: &TaskLog, shard: &ShardAssignment, moved: &[String]) {
    let log = log.for_shard(&shard.shard, shard.epoch);
    moved.iter().for_each(|line| log.notice(format!("rewound: {line}")));
}

/// Returns the ID of a task's first shard. A document that has not been applied has no task ID, so
/// it gets a fixed one that matches no managed slot.
pub(crate) fn first_shard(task_id: &str) -> Result<ShardId, Fault> {
    let task: Result<TaskId, _> = if task_id.is_empty() { "precheck" } else { task_id }.parse();
    task.map(|task| ShardId { task, index: 0 }).map_err(invalid)
}

pub(crate) fn parse(spec: Option<tidewire_proto::task::v1::TaskSpec>) -> Result<TaskSpec, Fault> {
    spec.ok_or_else(|| invalid("has no task"))?.try_into().map_err(invalid)
}

pub(crate) fn parse_rules(
    rules: Vec<tidewire_proto::task::v1::TopicRule>,
) -> Result<Vec<TopicRule>, Fault> {
    rules.into_iter().map(|rule| rule.try_into().map_err(invalid)).collect()
}

/// Returns the error for a malformed work order.
pub(crate) fn invalid(reason: impl std::fmt::Display) -> Fault {
    Fault::new(FaultKind::Internal, "work order", reason)
}
