//! Stops a new task from silently skipping or repeating the work of a predecessor in another
//! cluster.
//!
//! After the loss of all coordinator data, a task that is applied again has new cluster and task
//! IDs, so it does not find its position records. A *predecessor* is a task that delivered the same
//! source to the same target topics. Only the most recent one counts, and only if it is *orphaned*:
//! it was not deleted, and belongs to another cluster or has not run since this one was restored
//! from a backup. The check passes once the document starts where that task stopped.

use tidewire_shared::status::precheck::CheckItem;
use tidewire_shared::{Fault, Remedy};

use super::PrecheckFinding;
use crate::shard_record::ShardRecord;

/// The name of the report item.
pub const ITEM: &str = "earlier_position";
/// What the item reports if the task has no predecessor.
pub const NONE_FOUND: &str = "no position left by another cluster";
/// The first step of a remedy that continues after a predecessor.
pub const STOP_OLD_NODES: &str = "stop any nodes of the earlier cluster";

/// Adds an alternative to `remedy`: restarting the `tidewire dev` that wrote the position. That is
/// often the intent, because each `tidewire dev` without `--dir` creates a new cluster.
pub fn or_restart_dev(remedy: Remedy) -> Remedy {
    let text = "if the earlier cluster was a `tidewire dev`, use that one and skip the other \
                steps. If it has stopped, start it again with the directory that it printed";
    Remedy::run(text, "tidewire dev --dir DIR").or(remedy)
}

/// The last position of one shard in the target's positions topic.
#[derive(Clone, Debug)]
pub struct EarlierPosition<P> {
    /// The record that holds it.
    pub record: ShardRecord,
    /// Whether the task was not deleted, and the record is from another cluster or predates a
    /// restore.
    pub orphaned: bool,
    /// The shard's position in its source.
    pub position: P,
}

/// A task that has not started yet and may have predecessors.
pub trait Successor {
    /// The position type of the task's source.
    type Position;

    /// Whether a predecessor of this task wrote `earlier`.
    fn follows(&self, earlier: &EarlierPosition<Self::Position>) -> bool;

    /// Compares the task's start with the records that [`Self::follows`] selected.
    fn check(&self, predecessors: &[EarlierPosition<Self::Position>]) -> CheckItem;
}

/// Returns the item to report when the positions topic could not be searched.
#[must_use]
pub fn unreadable(fault: &Fault) -> CheckItem {
    PrecheckFinding::fail(
        format!("{}: {}", fault.object, fault.message),
        "cannot determine whether another cluster left a position for this task",
        "run the precheck again when the positions topic is readable",
    )
    .overridable()
    .item(ITEM)
}
