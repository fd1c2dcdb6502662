//! Batches the checkpoints reported by all nodes into one Raft log entry.
//!
//! A batch of all shards is proposed every ten seconds. With at_least_once tasks the interval is
//! one second, because their positions are stored only here and must be durable before they are
//! confirmed to the source.
//!
//! Between these periodic batches, a batch holds only the shards that cannot wait:
//!
//! * A shard reports its first position or loses its owner. A later leader estimates the delay
//!   from the checkpoint's time.
//! * A command is about to end a shard's epoch, after which the state machine would reject the
//!   owner's last position. An at_least_once shard would then repeat records.

use tidewire_shared::documents::spec::Delivery;
use tidewire_shared::{MonotonicTime, ShardId};

use super::plan::ReconcilePlan;
use crate::apply::task::checkpoint::advances_checkpoint;
use crate::state::command::{CheckpointReport, CommandKind};
use crate::state::task::shard::{Checkpoint, Shard};

pub(super) fn reconcile(plan: &mut ReconcilePlan<'_>) {
    let timing = plan.observed.timing();
    let stopping = plan.stopping_shards();
    let mut period = timing.checkpoint;
    let mut reports = Vec::new();
    let mut can_wait = Vec::new();
    for (id, task, shard) in plan.state.shards() {
        let Some(report) = report_of(plan, &id, shard) else { continue };
        if task.spec().delivery() == Delivery::AtLeastOnce {
            period = timing.at_least_once_checkpoint;
        }
        let is_urgent = stopping.contains(&id)
            || shard.checkpoint().is_none()
            || shard.assignment().is_some_and(|owner| plan.is_lost(task, owner));
        if is_urgent {
            reports.push(report);
        } else {
            can_wait.push(report);
        }
    }
    // The first batch of each interval has all shards, so that urgent batches do not postpone the
    // other shards.
    let interval_of = |time: MonotonicTime| {
        time.since(MonotonicTime::default()).as_millis() / period.as_millis().max(1)
    };
    if interval_of(plan.now.monotonic) > interval_of(plan.observed.checkpointed_at) {
        reports.append(&mut can_wait);
    }
    if reports.iter().any(|report| stopping.contains(&report.shard)) {
        plan.propose_first(CommandKind::Checkpoints { reports });
    } else if !reports.is_empty() {
        plan.propose(CommandKind::Checkpoints { reports });
    }
}

/// Returns the owner's reported checkpoint if it is newer than the stored one.
fn report_of(plan: &ReconcilePlan<'_>, id: &ShardId, shard: &Shard) -> Option<CheckpointReport> {
    let last = plan.observed.release_of(id, shard).and_then(|release| release.report.as_ref());
    let observation = last.or_else(|| plan.observed.owner_report(id, shard))?;
    let checkpoint = Checkpoint {
        lsn: observation.durable_lsn,
        hint: observation.hint,
        at_ms: plan.now.wall.as_millis(),
        record: observation.record.clone(),
    };
    let report = CheckpointReport { shard: id.clone(), epoch: observation.epoch, checkpoint };
    advances_checkpoint(shard, &report).then_some(report)
}
