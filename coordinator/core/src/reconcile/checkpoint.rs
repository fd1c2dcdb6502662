//! Batches the checkpoints reported by all nodes into one Raft log entry.
//!
//! A batch is proposed every ten seconds, or earlier when a shard reports its first position or
//! loses its owner; a later leader estimates the delay from the checkpoint's time. With
//! at_least_once tasks the interval is one second, because their positions are stored only here and
//! must be durable before they are confirmed to the source.
//!
//! A batch also precedes any command that ends an epoch, after which the state machine would reject
//! the owner's last position. An at_least_once shard would then repeat records.

use tidewire_shared::ShardId;
use tidewire_shared::spec::Delivery;

use super::plan::Plan;
use crate::apply::advances_checkpoint;
use crate::command::{Checkpoint, CheckpointReport, CommandKind};
use crate::state::Shard;

pub(super) fn reconcile(plan: &mut Plan<'_>) {
    let (mut early, mut period_ms) = (false, plan.observed.timing().checkpoint_ms);
    let mut reports = Vec::new();
    for (id, task, shard) in plan.state.shards() {
        let Some(report) = report_of(plan, &id, shard) else { continue };
        if task.spec().delivery() == Delivery::AtLeastOnce {
            period_ms = plan.observed.timing().at_least_once_checkpoint_ms;
        }
        early |= shard.checkpoint().is_none()
            || shard.assignment().is_some_and(|owner| plan.is_lost(task, owner));
        reports.push(report);
    }
    let since_ms = plan.now.mono_ms.saturating_sub(plan.observed.checkpointed_ms);
    let stopping = plan.stopping_shards();
    if reports.iter().any(|report| stopping.contains(&report.shard)) {
        plan.propose_first(CommandKind::Checkpoints { reports });
    } else if (early || since_ms >= period_ms) && !reports.is_empty() {
        plan.propose(CommandKind::Checkpoints { reports });
    }
}

/// Returns the owner's reported checkpoint if it is newer than the stored one.
fn report_of(plan: &Plan<'_>, id: &ShardId, shard: &Shard) -> Option<CheckpointReport> {
    let last = plan.observed.release_of(id, shard).and_then(|release| release.report.as_ref());
    let observation = last.or_else(|| plan.observed.owner_report(id, shard))?;
    let checkpoint = Checkpoint {
        lsn: observation.durable_lsn,
        hint: observation.hint,
        at_ms: plan.now.wall_ms,
        record: observation.record.clone(),
    };
    let report = CheckpointReport { shard: id.clone(), epoch: observation.epoch, checkpoint };
    advances_checkpoint(shard, &report).then_some(report)
}
