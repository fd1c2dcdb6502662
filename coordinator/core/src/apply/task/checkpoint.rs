//! Applies a batch of shard checkpoints from one log entry.

use crate::state::cluster::ClusterState;
use crate::state::command::CheckpointReport;
use crate::state::outcome::CommandOutcome;
use crate::state::task::shard::Shard;

/// Stores the checkpoints that are newer and from the current epoch, and counts the rest as stale.
///
/// The command is never rejected, so that one stale report cannot discard the others.
pub(crate) fn record(state: &mut ClusterState, reports: &[CheckpointReport]) -> CommandOutcome {
    let mut accepted = 0_u32;
    let mut stale = 0_u32;
    for report in reports {
        let Some(task) = state.tasks.get_mut(&report.shard.task) else {
            stale = stale.saturating_add(1);
            continue;
        };
        let shard = task.shards.get_mut(&report.shard.index);
        match shard.filter(|shard| advances_checkpoint(shard, report)) {
            Some(shard) => {
                store(shard, report);
                task.prune_predecessors();
                accepted = accepted.saturating_add(1);
            }
            None => stale = stale.saturating_add(1),
        }
    }
    CommandOutcome::Checkpointed { accepted, stale }
}

/// Returns whether a report is from the current epoch, is newer than the stored checkpoint, and has
/// a valid offset in the positions topic.
pub(crate) fn advances_checkpoint(shard: &Shard, report: &CheckpointReport) -> bool {
    let stored = shard.checkpoint.as_ref().map_or(0, |stored| stored.hint.serial);
    let hint = &report.checkpoint.hint;
    report.epoch == shard.epoch && hint.serial > stored && hint.offset >= 0
}

/// Stores a checkpoint. Progress clears the crash history, because the shard has passed the
/// position at which it crashed.
fn store(shard: &mut Shard, report: &CheckpointReport) {
    let progressed =
        shard.checkpoint.as_ref().is_some_and(|stored| report.checkpoint.lsn > stored.lsn);
    if progressed {
        shard.crashed_on.clear();
    }
    shard.checkpoint = Some(report.checkpoint.clone());
}
