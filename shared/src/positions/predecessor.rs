//! What position records tell about a task whose cluster has lost its data.

use std::collections::BTreeMap;

use crate::{ClusterId, PositionHint, TaskId};

/// A task as its position records describe it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Predecessor {
    /// The cluster that ran it.
    pub cluster: ClusterId,
    /// Its ID, from which the names of its slot and publication derive.
    pub task: TaskId,
    /// When it was created, in Unix milliseconds.
    pub created_at_ms: i64,
    /// The last revision of its document that has run.
    pub revision: u64,
    /// The hash of the document keys that determined its record format and partitioning, or 0 if
    /// unknown.
    pub output_digest: u32,
    /// The location of the position record of each shard in the task's latest set of shards, by
    /// shard number. A hint has serial 0 if no record is known to be committed.
    pub shards: BTreeMap<u32, PositionHint>,
    /// The partition of the positions topic for each shard that a later set of shards has replaced,
    /// by shard number.
    pub retired: BTreeMap<u32, u32>,
    /// The number of partitions of the positions topic.
    pub partitions: u32,
}
