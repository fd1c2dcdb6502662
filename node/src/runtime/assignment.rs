//! A shard's assignment to this node, and the parsing of its parts from the leader's messages.

use std::sync::Arc;

use tidewire_proto::node::v1 as pb;
use tidewire_proto::position::v1::Lineage;
use tidewire_shared::status::report::{AssignmentVersion, PositionHint};
use tidewire_shared::{
    Acknowledgement, Epoch, Fault, FaultKind, ShardId, ShardRank, SnapshotRequest, TaskId, TaskSpec,
};
use tokio::sync::watch;

/// A shard as assigned to this node.
#[derive(Clone, Debug)]
pub(crate) struct ShardAssignment {
    pub(crate) shard: ShardId,
    pub(crate) epoch: Epoch,
    pub(crate) spec: TaskSpec,
    /// The revision of the document that `spec` comes from. 0 for a stopped shard.
    pub(crate) revision: u64,
    /// Selects the shard's partition of the positions topic.
    pub(crate) ordinal: u64,
    /// The location of the latest position record known to the coordinators.
    pub(crate) hint: Option<PositionHint>,
    /// The latest position record of an at_least_once task, or empty if there is none.
    pub(crate) record: Vec<u8>,
    pub(crate) rank: ShardRank,
    /// Earlier generations of shards, newest first. The shard inherits their positions until it has
    /// its own.
    pub(crate) predecessors: Vec<Vec<RetiredShard>>,
    /// What the user has accepted by resuming the task.
    pub(crate) acknowledged: Vec<Acknowledgement>,
    /// Whether a new table waits if a task of another cluster writes to its topic.
    pub(crate) needs_own_topics: bool,
    /// Requests to start or cancel snapshots, oldest first.
    pub(crate) snapshot_requests: Vec<SnapshotRequest>,
    /// Requests to repair tables or dismiss their warnings, oldest first.
    pub(crate) repair_requests: Vec<SnapshotRequest>,
    /// Source topics that the shard keeps but does not read.
    pub(crate) paused_topics: Vec<String>,
    /// Source topics that `spec` excludes because they are cut over.
    pub(crate) cut_over_topics: Vec<String>,
    /// The cluster state to record with each position. `None` for a stopped shard.
    pub(crate) lineage: Option<Lineage>,
    /// The time of the last change in the backup that the cluster was restored from, or 0.
    pub(crate) backup_at_ms: i64,
    /// The tasks that have no position in the restored backup, and have not run since the restore.
    pub(crate) unstarted_tasks: Vec<TaskId>,
}

impl ShardAssignment {
    pub(crate) fn version(&self) -> AssignmentVersion {
        let requests = self.snapshot_requests.iter().chain(&self.repair_requests);
        let last_request = requests.map(|request| request.id).max().unwrap_or(0);
        AssignmentVersion { revision: self.revision, last_request }
    }

    /// Returns this assignment with the document and the requests of `update`, which has the same
    /// epoch. Returns `None` if `update` is a repetition, or was overtaken by this assignment.
    pub(crate) fn updated(&self, update: Self) -> Option<Self> {
        if update.version() == self.version() || !update.version().includes(self.version()) {
            return None;
        }
        Some(Self {
            spec: update.spec,
            revision: update.revision,
            lineage: update.lineage,
            needs_own_topics: update.needs_own_topics,
            snapshot_requests: update.snapshot_requests,
            repair_requests: update.repair_requests,
            ..self.clone()
        })
    }
}

/// The assignments that reach a shard after its pipeline has started. The default has none.
#[derive(Clone, Debug, Default)]
pub(crate) struct AssignmentUpdates(Option<watch::Receiver<Arc<ShardAssignment>>>);

impl AssignmentUpdates {
    /// Follows the values that `updates` has not marked as seen.
    pub(crate) fn new(updates: watch::Receiver<Arc<ShardAssignment>>) -> Self {
        Self(Some(updates))
    }

    /// Returns the newest assignment, unless an earlier call has returned it.
    pub(crate) fn take_new(&mut self) -> Option<Arc<ShardAssignment>> {
        let newest = self.0.as_mut()?.borrow_and_update();
        newest.has_changed().then(|| Arc::clone(&newest))
    }
}

/// A shard that was replaced by resharding.
#[derive(Clone, Debug)]
pub(crate) struct RetiredShard {
    pub(crate) shard: ShardId,
    pub(crate) ordinal: u64,
    pub(crate) hint: Option<PositionHint>,
    pub(crate) record: Vec<u8>,
}

/// Returns the rank of shard `index`, or an error if `index` is not one of the `count` shards
/// starting at `first`.
pub(crate) fn rank(index: u32, first: u32, count: u32) -> Result<ShardRank, Fault> {
    let number = index
        .checked_sub(first)
        .filter(|number| *number < count)
        .ok_or_else(|| unreadable("assignment", &"the shard index is out of range for its task"))?;
    Ok(ShardRank { number, count })
}

/// Parses a shard's predecessors, grouped by generation.
pub(crate) fn generations(
    successor: &ShardId,
    generations: Vec<pb::Generation>,
) -> Result<Vec<Vec<RetiredShard>>, Fault> {
    generations.into_iter().map(|retired| generation(successor, retired)).collect()
}

fn generation(successor: &ShardId, generation: pb::Generation) -> Result<Vec<RetiredShard>, Fault> {
    let mut shards = Vec::with_capacity(generation.shards.len());
    for (index, retired) in (generation.first..).zip(generation.shards) {
        let hint = retired.hint.map(TryInto::try_into).transpose();
        shards.push(RetiredShard {
            shard: ShardId { index, ..successor.clone() },
            ordinal: retired.ordinal,
            hint: hint.map_err(|error| unreadable("assignment", &error))?,
            record: retired.record,
        });
    }
    Ok(shards)
}

pub(crate) fn shard_id(task: &str, index: u32) -> Result<ShardId, Fault> {
    let task = task.parse().map_err(|error| unreadable("assignment", &error))?;
    Ok(ShardId { task, index })
}

pub(crate) fn unreadable(what: &str, problem: &dyn std::fmt::Display) -> Fault {
    Fault::new(FaultKind::Internal, what, format!("cannot be read: {problem}"))
        .remedy("run the same release on all coordinators and nodes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rank_is_relative_to_current_generation() {
        assert_eq!(rank(6, 6, 9).expect("the first"), ShardRank { number: 0, count: 9 });
        assert_eq!(rank(14, 6, 9).expect("the last"), ShardRank { number: 8, count: 9 });
        for (index, first, count) in [(5, 6, 9), (15, 6, 9), (0, 0, 0)] {
            let fault = rank(index, first, count).expect_err("out of range");
            assert!(fault.remedy.text().contains("same release"), "{fault}");
        }
    }

    #[test]
    fn retired_shards_keep_index_and_ordinal() {
        let successor = shard_id("k3v9", 7).expect("a shard");
        let retired = |ordinal| pb::RetiredShard { ordinal, ..pb::RetiredShard::default() };
        let wire = pb::Generation { first: 4, shards: vec![retired(11), retired(3)] };
        let shards = generation(&successor, wire).expect("readable");
        let actual: Vec<_> = shards.iter().map(|it| (it.shard.to_string(), it.ordinal)).collect();
        assert_eq!(actual, [("k3v9/4".to_owned(), 11), ("k3v9/5".to_owned(), 3)]);
    }
}
