//! Runs the shards assigned to this node.
//!
//! The [`manager`] holds one [`supervisor`] per shard. A supervisor performs the startup sequence
//! ([`start`]), runs the pipeline, and repeats both after a transient failure.

mod backoff;
pub(crate) mod manager;
mod start;
pub(crate) mod supervisor;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidewire_proto::convert::each;
use tidewire_proto::node::v1 as pb;
use tidewire_shared::{
    Acknowledgement, Epoch, Fault, FaultKind, Remedy, ShardId, TaskId, TaskSpec,
};

use crate::cdc::compare::VerifyOrder;
use crate::runtime::assignment::{ShardAssignment, generations, rank, shard_id, unreadable};
use crate::runtime::status::StatusRecorder;

/// A shard command from the leader.
#[derive(Debug)]
pub(crate) enum ShardCommand {
    /// Run the shard under the assignment's epoch, or update it if it already does.
    Run(Box<ShardAssignment>),
    /// Warm up connections ahead of an assignment, and log the reason for the move if there is one.
    Prepare { shard: ShardId, epoch: Epoch, spec: Box<TaskSpec>, reason: String },
    /// Stop the shard cleanly and confirm its release.
    Stop(ShardId, Epoch),
    /// Compare the tables of the shard with their topics.
    Verify(ShardId, Box<VerifyOrder>),
}

impl ShardCommand {
    /// Parses an assignment.
    pub(crate) fn assign(assign: pb::Assign) -> Result<Self, Fault> {
        // Such a cluster still admits nodes that cannot read what this one would store.
        if !assign.may_split_positions {
            let message = "its upgrade to 0.7.0 is not finalized";
            return Err(Fault::new(FaultKind::Configuration, "the cluster", message)
                .remedy(Remedy::run("finalize it", "tidewire cluster finalize-upgrade")));
        }

        let shard = shard_id(&assign.task_id, assign.shard)?;
        let unstarted = assign.unstarted_task_ids.iter().map(|id| id.parse::<TaskId>());
        let acknowledged = assign
            .acknowledgements
            .iter()
            .filter_map(|json| Acknowledgement::from_json(json))
            .collect();

        Ok(Self::Run(Box::new(ShardAssignment {
            predecessors: generations(&shard, assign.before)?,
            rank: rank(shard.index, assign.first_shard, assign.shard_count)?,
            shard,
            epoch: Epoch(assign.epoch),
            spec: assign
                .spec
                .ok_or_else(|| unreadable_assignment("the task is missing"))?
                .try_into()
                .map_err(unreadable_assignment)?,
            revision: assign.revision,
            ordinal: assign.ordinal,
            record: assign.record,
            lineage: assign.lineage,
            backup_at_ms: assign.backup_at_ms,
            unstarted_tasks: unstarted.collect::<Result<_, _>>().map_err(unreadable_assignment)?,
            acknowledged,
            needs_own_topics: assign.needs_own_topics,
            paused_topics: assign.paused_topics,
            cut_over_topics: assign.cut_over_topics,
            snapshot_requests: each("snapshot_requests", assign.snapshot_requests)
                .map_err(unreadable_assignment)?,
            repair_requests: each("repair_requests", assign.repair_requests)
                .map_err(unreadable_assignment)?,
            hint: assign.hint.map(TryInto::try_into).transpose().map_err(unreadable_assignment)?,
        })))
    }

    /// Parses a revocation.
    pub(crate) fn revoke(revoke: &pb::Revoke) -> Result<Self, Fault> {
        Ok(Self::Stop(shard_id(&revoke.task_id, revoke.shard)?, Epoch(revoke.epoch)))
    }

    /// Parses the advance notice of an assignment.
    pub(crate) fn prepare(prepare: pb::Prepare) -> Result<Self, Fault> {
        let spec =
            prepare.spec.ok_or_else(|| unreadable("prepare message", &"the task is missing"))?;
        let spec = spec.try_into().map_err(|error| unreadable("prepare message", &error))?;
        Ok(Self::Prepare {
            shard: shard_id(&prepare.task_id, prepare.shard)?,
            epoch: Epoch(prepare.epoch),
            spec: Box::new(spec),
            reason: prepare.reason,
        })
    }
}

fn unreadable_assignment(problem: impl std::fmt::Display) -> Fault {
    unreadable("assignment", &problem)
}

/// The current reports of all shards on this node.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReportBoard(Arc<Mutex<BTreeMap<ShardId, StatusRecorder>>>);

impl ReportBoard {
    fn statuses(&self) -> MutexGuard<'_, BTreeMap<ShardId, StatusRecorder>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the status of every shard.
    pub(crate) fn all(&self) -> Vec<StatusRecorder> {
        self.statuses().values().cloned().collect()
    }

    /// Like [`Self::all`], by shard.
    pub(crate) fn by_shard(&self) -> BTreeMap<ShardId, StatusRecorder> {
        self.statuses().clone()
    }

    pub(crate) fn put(&self, shard: ShardId, status: StatusRecorder) {
        self.statuses().insert(shard, status);
    }

    /// Removes a shard, unless it already runs on this node under a later epoch.
    pub(crate) fn remove(&self, shard: &ShardId, epoch: Epoch) {
        let mut statuses = self.statuses();
        if statuses.get(shard).is_some_and(|status| status.epoch() <= epoch) {
            statuses.remove(shard);
        }
    }

    /// Passes the coordinators' acknowledgement of a position to the shard that reported it.
    pub(crate) fn mark_persisted(&self, ack: &pb::Kept) {
        let Ok(shard) = shard_id(&ack.task_id, ack.shard) else { return };
        if let Some(status) = self.statuses().get(&shard)
            && status.epoch() == Epoch(ack.epoch)
        {
            status.mark_persisted(ack.serial);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.statuses().is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignment_of_a_cluster_below_the_oldest_version_is_refused() {
        let assign = pb::Assign { may_split_positions: false, ..pb::Assign::default() };

        let Err(fault) = ShardCommand::assign(assign) else { panic!("accepted") };

        assert!(fault.remedy.text().contains("cluster finalize-upgrade"), "{fault}");
    }
}
