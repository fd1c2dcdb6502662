//! A task in the replicated state, and the types that it consists of.

pub mod action;
pub mod generation;
pub mod history;
pub mod indicators;
pub mod lifecycle;
pub mod removed;
pub mod revision;
pub mod shard;

mod remedy;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidewire_shared::status::precheck::{PrecheckReport, Waivers};
use tidewire_shared::{
    Desired, Epoch, Fault, NodeName, ShardId, TaskId, TaskName, TaskSpec, WallTime,
};

use self::generation::Generation;
use self::history::TaskHistoryEntry;
use self::indicators::Indicators;
use self::revision::{Revision, SpecDraft};
use self::shard::Shard;
use super::collections::Ring;

/// A task is quarantined after a shard crashes on this many different nodes.
pub const QUARANTINE_NODES: usize = 3;

/// A task. Deleting and recreating it under the same name yields a new ID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    pub(crate) id: TaskId,
    #[serde(with = "crate::state::spec_text")]
    pub(crate) spec: Arc<TaskSpec>,
    pub(crate) revision: u64,
    pub(crate) desired: Desired,
    pub(crate) created_at_ms: i64,
    pub(crate) updated_at_ms: i64,
    pub(crate) clearance: PrecheckState,
    pub(crate) precheck: Option<Arc<PrecheckReport>>,
    pub(crate) waivers: Waivers,
    pub(crate) failure: Option<TaskFailure>,
    /// The highest revision number allocated so far.
    pub(crate) newest_revision: u64,
    pub(crate) draft: Option<SpecDraft>,
    pub(crate) revisions: Ring<Revision>,
    pub(crate) deeds: Ring<TaskHistoryEntry>,
    pub(crate) indicators: Ring<Indicators>,
    /// The next unused shard number.
    pub(crate) shard_numbers: u32,
    /// The current generation.
    pub(crate) shards: BTreeMap<u32, Shard>,
    /// Generations whose positions the current shards may still need, newest first.
    pub(crate) predecessors: Vec<Generation>,
    /// Ordinals of retired shards that have run, keyed by shard number.
    pub(crate) retired: BTreeMap<u32, u64>,
}

impl Task {
    /// Returns the task ID.
    #[must_use]
    pub fn id(&self) -> &TaskId {
        &self.id
    }

    /// Returns the user-facing name.
    #[must_use]
    pub fn name(&self) -> &TaskName {
        self.spec.name()
    }

    /// Returns the current spec.
    #[must_use]
    pub fn spec(&self) -> &Arc<TaskSpec> {
        &self.spec
    }

    /// Returns the current revision number, which starts at 1.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the desired state last requested by a user.
    #[must_use]
    pub fn desired(&self) -> Desired {
        self.desired
    }

    /// Returns the creation time, in Unix milliseconds.
    #[must_use]
    pub fn created_at_ms(&self) -> i64 {
        self.created_at_ms
    }

    /// Returns when a user or a failure last changed the task, in Unix milliseconds.
    #[must_use]
    pub fn updated_at_ms(&self) -> i64 {
        self.updated_at_ms
    }

    /// Returns whether the precheck allows the task to run.
    #[must_use]
    pub fn precheck_state(&self) -> PrecheckState {
        self.clearance
    }

    /// Returns the latest precheck report.
    #[must_use]
    pub fn precheck(&self) -> Option<&PrecheckReport> {
        self.precheck.as_deref()
    }

    /// Returns the precheck items that users ignored or overrode.
    #[must_use]
    pub fn waivers(&self) -> &Waivers {
        &self.waivers
    }

    /// Returns the draft revision, which is either pending or rejected by its precheck.
    #[must_use]
    pub fn draft(&self) -> Option<&SpecDraft> {
        self.draft.as_ref()
    }

    /// Returns the draft revision if its precheck is pending.
    #[must_use]
    pub fn unchecked_draft(&self) -> Option<&SpecDraft> {
        self.draft.as_ref().filter(|draft| draft.refused.is_none())
    }

    /// Returns the revision history, oldest first.
    pub fn revisions(&self) -> impl DoubleEndedIterator<Item = &Revision> {
        self.revisions.iter()
    }

    /// Returns the action history, oldest first.
    pub fn history(&self) -> impl DoubleEndedIterator<Item = &TaskHistoryEntry> {
        self.deeds.iter()
    }

    /// Returns the recent per-minute metrics, oldest first.
    pub fn indicators(&self) -> impl DoubleEndedIterator<Item = &Indicators> {
        self.indicators.iter()
    }

    /// Returns the failure details if the task has failed.
    #[must_use]
    pub fn failure(&self) -> Option<&TaskFailure> {
        self.failure.as_ref()
    }

    /// Returns the error if the task has failed.
    #[must_use]
    pub fn fault(&self) -> Option<&Fault> {
        self.failure.as_ref().map(|failure| &failure.fault)
    }

    /// Returns whether the task has ever had a durable position, in which case its slot and
    /// publication must exist.
    #[must_use]
    pub fn started_before(&self) -> bool {
        self.shards.values().any(|shard| shard.checkpoint.is_some())
            || self
                .predecessors
                .iter()
                .flat_map(Generation::shards)
                .any(|shard| shard.checkpoint.is_some())
    }

    /// Returns whether the task may retain WAL at its source even while it is not streaming: it has
    /// run or was started, and is not being deleted. A slot retains WAL as soon as its creation
    /// begins.
    #[must_use]
    pub fn may_hold_wal(&self) -> bool {
        let was_started = matches!(self.desired, Desired::Running | Desired::Paused);
        self.spec.as_postgres().is_some()
            && (self.started_before() || was_started)
            && self.desired != Desired::Deleted
    }

    /// Returns whether the task's shards should be assigned to nodes.
    #[must_use]
    pub fn may_run(&self) -> bool {
        self.desired == Desired::Running
            && self.clearance == PrecheckState::Granted
            && self.failure.is_none()
            && !self.needs_reshard()
    }

    /// Returns the shards, ordered by number.
    pub fn shards(&self) -> impl Iterator<Item = (ShardId, &Shard)> {
        self.shards
            .iter()
            .map(|(index, shard)| (ShardId { task: self.id.clone(), index: *index }, shard))
    }

    /// Returns the name of the task's replication slot, or `None` if the source is not PostgreSQL.
    #[must_use]
    pub fn slot(&self) -> Option<String> {
        let managed_name = ShardId { task: self.id.clone(), index: 0 }.slot_name();
        self.spec.as_postgres().map(|spec| spec.source.slot.name(&managed_name))
    }
}

/// Whether the precheck allows a task to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PrecheckState {
    /// No precheck has run.
    None,
    /// The task was started and its precheck is pending.
    Wanted,
    /// The precheck failed.
    Refused,
    /// The precheck passed.
    Granted,
}

/// Details of a task failure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskFailure {
    /// The error.
    pub fault: Fault,
    /// The shard that failed.
    pub shard: ShardId,
    /// The node on which it last failed.
    pub node: NodeName,
    /// Whether the task was stopped after repeated crashes, to protect the remaining nodes.
    pub quarantined: bool,
    /// Time of the failure, in Unix milliseconds.
    pub at_ms: i64,
}

impl TaskFailure {
    /// The node name recorded in a failure that a restore has set, because no real node is
    /// involved.
    pub(crate) const RESTORE_NODE: &str = "restore";

    /// Returns the time of the failure.
    pub(crate) fn at(&self) -> WallTime {
        WallTime::from_millis(self.at_ms)
    }

    /// Whether a restore from a backup recorded this failure. Nodes cannot detect the cause of such
    /// a failure, so it would not recur once cleared.
    pub(crate) fn is_restore_hold(&self) -> bool {
        self.node.as_str() == Self::RESTORE_NODE
    }
}

/// Resharding.
impl Task {
    /// Returns whether the spec's shard count differs from the actual one. The task does not run
    /// until it is resharded.
    #[must_use]
    pub fn needs_reshard(&self) -> bool {
        let ended = matches!(self.desired, Desired::Terminated | Desired::Deleted);
        !ended && self.spec.shards() != self.shard_count()
    }

    /// Returns the current number of shards.
    #[must_use]
    pub fn shard_count(&self) -> u32 {
        u32::try_from(self.shards.len()).unwrap_or(u32::MAX)
    }

    /// Returns the number of the first shard in the current generation.
    #[must_use]
    pub fn first_shard(&self) -> u32 {
        self.shards.keys().next().copied().unwrap_or_default()
    }

    /// Returns the generations whose positions may still be needed, newest first.
    #[must_use]
    pub fn predecessors(&self) -> &[Generation] {
        &self.predecessors
    }

    /// Returns the number and ordinal of every current or retired shard that may have written to
    /// the target.
    #[must_use]
    pub fn all_shard_ordinals(&self) -> Vec<(u32, u64)> {
        let retired = self.retired.iter().map(|(number, ordinal)| (*number, *ordinal));
        retired.chain(self.shards.iter().map(|(number, shard)| (*number, shard.ordinal))).collect()
    }

    /// Returns whether the task may already have created anything at the source or target.
    pub fn has_run(&self) -> bool {
        !self.retired.is_empty() || self.generation_has_run()
    }

    /// Returns whether any current shard has ever been assigned.
    pub(crate) fn generation_has_run(&self) -> bool {
        self.shards.values().any(|shard| shard.epoch > Epoch::default())
    }

    /// Drops the predecessor generations once every shard has its own checkpoint.
    pub(crate) fn prune_predecessors(&mut self) {
        if self.shards.values().all(|shard| shard.checkpoint.is_some()) {
            self.predecessors.clear();
        }
    }
}
