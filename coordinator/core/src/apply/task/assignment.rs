//! Applies commands that change a shard's owner or epoch.

use tidewire_shared::{Epoch, NodeName, ShardId};

use super::refused;
use crate::state::cluster::ClusterState;
use crate::state::outcome::{ApplyResult, CommandOutcome, CommandRejection, RejectionCode};
use crate::state::task::Task;
use crate::state::task::action::allowed_actions;
use crate::state::task::lifecycle::settled_phase;
use crate::state::task::shard::{Shard, ShardOwner};

/// From this cluster version on, the leader checks a node's capacity before it proposes a move,
/// because only the leader knows which shards are empty. The replay of an older log checks it here.
const EMPTY_SHARDS_VERSION: u32 = 6;

/// The highest epoch that a claim may have. No cluster issues this many epochs, so a claim with a
/// higher epoch was not written by Tidewire.
const MAX_PLAUSIBLE_EPOCH: Epoch = Epoch(1 << 62);

impl Task {
    /// Has every shard reassigned to its owner, which then reads the requests in its assignment
    /// again.
    pub(crate) fn restart_shards(&mut self, at_ms: i64) {
        for owner in self.shards.values_mut().filter_map(|shard| shard.assignment.as_mut()) {
            owner.request_restart();
        }
        self.updated_at_ms = at_ms;
    }

    /// Requests a restart of each owner that was given an earlier revision. Once the cluster allows
    /// live updates, the leader would otherwise send it the new revision under the same epoch.
    pub(crate) fn restart_outdated_owners(&mut self) {
        let owners = self.shards.values_mut().filter_map(|shard| shard.assignment.as_mut());
        for owner in owners.filter(|owner| owner.given.task != self.revision) {
            owner.request_restart();
        }
    }
}

pub(crate) fn assign(
    state: &mut ClusterState,
    id: &ShardId,
    mut to: ShardOwner,
    expect: Epoch,
) -> ApplyResult {
    let node = state.nodes.get(&to.node).ok_or_else(|| CommandRejection::no_node(&to.node))?;
    // A draining node may still be reassigned its own shard, to receive a newer spec.
    let same_owner = state
        .shard(id)
        .and_then(Shard::assignment)
        .is_some_and(|owner| (&owner.node, owner.instance) == (&to.node, to.instance));
    if node.instance != to.instance || (node.is_draining() && !same_owner) {
        return Err(stale(id, format_args!("node {} is not accepting shards", to.node)));
    }

    to.given = state.task(&id.task).map(|task| state.revisions_of(task)).unwrap_or_default();
    let task = state.tasks.get_mut(&id.task).ok_or_else(|| CommandRejection::no_task(&id.task))?;
    if !task.may_run() {
        return Err(stale(id, "the task is not runnable"));
    }
    let shard = task.shards.get_mut(&id.index).ok_or_else(|| CommandRejection::no_shard(id))?;
    expect_epoch(id, shard, expect)?;

    let epoch = next_epoch(id, shard.epoch)?;
    shard.epoch = epoch;
    shard.assignment = Some(to);
    // Reassigning the shard to its owner with a newer spec does not cancel a pending move.
    if !same_owner {
        shard.wanted_on = None;
    }
    Ok(CommandOutcome::Epoch(epoch))
}

/// Raises the shard's epoch above `observed_epoch`, if that is higher than the stored epoch. The
/// owner stays. It is then sent a new assignment, which carries the current revisions.
pub(crate) fn raise_epoch(
    state: &mut ClusterState,
    id: &ShardId,
    observed_epoch: Epoch,
    at_ms: i64,
) -> ApplyResult {
    let revisions = state.task(&id.task).map(|task| state.revisions_of(task)).unwrap_or_default();
    let shard = shard_mut(state, id)?;
    if observed_epoch <= shard.epoch {
        return Ok(CommandOutcome::Epoch(shard.epoch));
    }
    let epoch = next_epoch(id, observed_epoch)?;
    shard.epoch = epoch;
    if let Some(owner) = &mut shard.assignment {
        owner.since_ms = at_ms;
        owner.given = revisions;
    }
    Ok(CommandOutcome::Epoch(epoch))
}

pub(crate) fn release(state: &mut ClusterState, id: &ShardId, epoch: Epoch) -> ApplyResult {
    let shard = shard_mut(state, id)?;
    expect_epoch(id, shard, epoch)?;
    if shard.assignment.take().is_none() {
        return Ok(CommandOutcome::Unchanged);
    }
    Ok(CommandOutcome::Done)
}

/// Records the destination of a shard move. The owner keeps the shard until the destination node is
/// ready.
pub(crate) fn move_shard(state: &mut ClusterState, id: &ShardId, to: &NodeName) -> ApplyResult {
    let node = state.nodes.get(to).ok_or_else(|| CommandRejection::no_node(to))?;
    let object = format!("node {to}");
    if node.is_draining() {
        return Err(CommandRejection::new(RejectionCode::Refused, object, "the node is draining")
            .with_remedy(format!("run `tidewire nodes resume {to}`, or choose another node")));
    }
    let full = state.cluster_version < EMPTY_SHARDS_VERSION && state.load_of(to) >= node.capacity;

    let task = state.tasks.get_mut(&id.task).ok_or_else(|| CommandRejection::no_task(&id.task))?;
    if !task.may_run() {
        let phase = settled_phase(task);
        return Err(refused(
            task,
            format!("cannot move: the task is {phase}"),
            allowed_actions(phase),
        ));
    }

    let shard = task.shards.get_mut(&id.index).ok_or_else(|| CommandRejection::no_shard(id))?;
    // A move to the current owner cancels the pending move.
    let destination = (!shard.is_on(to)).then(|| to.clone());
    if shard.wanted_on == destination {
        return Ok(CommandOutcome::Unchanged);
    }
    if full && destination.is_some() {
        return Err(CommandRejection::full_node(to));
    }

    // An explicit move to a node where the shard crashed is a request to retry there.
    if destination.is_some() {
        shard.crashed_on.remove(to);
    }
    shard.wanted_on = destination;
    Ok(CommandOutcome::Done)
}

/// Records that an unassigned shard was rewound.
pub(crate) fn record_rewind(state: &mut ClusterState, id: &ShardId) -> ApplyResult {
    if shard_mut(state, id)?.assignment.is_some() {
        return Err(stale(id, "the shard has been assigned to a node again"));
    }
    Ok(CommandOutcome::Done)
}

pub(super) fn shard_mut<'s>(
    state: &'s mut ClusterState,
    id: &ShardId,
) -> Result<&'s mut Shard, CommandRejection> {
    state
        .tasks
        .get_mut(&id.task)
        .and_then(|task| task.shards.get_mut(&id.index))
        .ok_or_else(|| CommandRejection::no_shard(id))
}

pub(super) fn expect_epoch(
    id: &ShardId,
    shard: &Shard,
    expect: Epoch,
) -> Result<(), CommandRejection> {
    if shard.epoch == expect {
        return Ok(());
    }
    Err(stale(id, format_args!("the current epoch is {}, expected {expect}", shard.epoch)))
}

pub(super) fn stale(id: &ShardId, message: impl std::fmt::Display) -> CommandRejection {
    CommandRejection::new(RejectionCode::Stale, format_args!("shard {id}"), message)
}

fn next_epoch(id: &ShardId, epoch: Epoch) -> Result<Epoch, CommandRejection> {
    if epoch < MAX_PLAUSIBLE_EPOCH {
        return Ok(epoch.next());
    }
    Err(CommandRejection::new(
        RejectionCode::Invalid,
        format_args!("shard {id}"),
        format_args!(
            "{epoch} is too high to be a valid epoch: the position records were not written by \
             Tidewire"
        ),
    ))
}
