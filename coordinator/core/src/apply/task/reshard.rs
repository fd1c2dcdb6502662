//! Changes a task's shard count. A task that has never run is resized in place. Otherwise a new
//! generation is created once all old shards are released.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_shared::{Epoch, TaskId};

use super::refused;
use crate::state::cluster::ClusterState;
use crate::state::outcome::{ApplyResult, CommandOutcome, CommandRejection, RejectionCode};
use crate::state::task::Task;
use crate::state::task::generation::{Generation, PREDECESSORS_MAX};
use crate::state::task::shard::Shard;

/// Creates unassigned shards with the given numbers.
pub(super) fn new_shards(
    state: &ClusterState,
    numbers: std::ops::Range<u32>,
) -> BTreeMap<u32, Shard> {
    numbers
        .zip(free_ordinals(state))
        .map(|(number, ordinal)| (number, new_shard(ordinal)))
        .collect()
}

pub(crate) fn new_shard(ordinal: u64) -> Shard {
    Shard {
        assignment: None,
        epoch: Epoch::default(),
        ordinal,
        checkpoint: None,
        crashed_on: BTreeSet::new(),
        wanted_on: None,
    }
}

/// Returns the unused ordinals, lowest first. Dense ordinals minimize sharing of partitions in the
/// positions topic.
fn free_ordinals(state: &ClusterState) -> impl Iterator<Item = u64> + use<> {
    let before = state.tasks().flat_map(Task::predecessors).flat_map(Generation::shards);
    let used: BTreeSet<u64> = state
        .shards()
        .map(|(_, _, shard)| shard.ordinal)
        .chain(before.map(|retired| retired.ordinal))
        .collect();
    (0..).filter(move |ordinal| !used.contains(ordinal))
}

/// Resizes a task that has never run to the shard count in its spec.
pub(super) fn resize_if_never_run(state: &mut ClusterState, id: &TaskId) {
    let Some(task) = state.tasks.get(id).filter(|task| !task.has_run()) else { return };
    let count = task.spec.shards();
    let more = new_shards(state, task.shard_count()..count);
    if let Some(task) = state.tasks.get_mut(id) {
        task.shards.retain(|number, _| *number < count);
        task.shards.extend(more);
        task.shard_numbers = count;
    }
}

/// Rejects a new shard count if the task already has the maximum number of predecessor generations.
pub(super) fn check_reshard_allowed(task: &Task, count: u32) -> Result<(), CommandRejection> {
    let adds_generation = count != task.shard_count() && task.generation_has_run();
    if !adds_generation || task.predecessors.len() < PREDECESSORS_MAX {
        return Ok(());
    }
    let name = task.name();
    let message = "`shards` cannot change again until every shard has started";
    Err(refused(task, message, &[]).with_remedy(format!(
        "run the task until all shards have started; `tidewire task get {name} -o wide` shows \
         which have not"
    )))
}

/// Replaces a task's shards with a new generation sized by its spec. Shard numbers are never
/// reused.
pub(crate) fn reshard(state: &mut ClusterState, id: &TaskId, at_ms: i64) -> ApplyResult {
    let task = state.tasks.get(id).ok_or_else(|| CommandRejection::no_task(id))?;
    let stale = |message| {
        CommandRejection::new(RejectionCode::Stale, format!("task {}", task.name()), message)
    };
    if !task.needs_reshard() {
        return Err(stale("the task has ended or already has the requested shard count"));
    }
    if task.shards.values().any(|shard| shard.assignment.is_some()) {
        return Err(stale("a shard is still assigned to a node"));
    }
    let first = task.shard_numbers;
    let end = first
        .checked_add(task.spec.shards())
        .ok_or_else(|| stale("shard numbers are exhausted"))?;
    let shards = new_shards(state, first..end);
    let task = state.tasks.get_mut(id).ok_or_else(|| CommandRejection::no_task(id))?;
    let ran = task.generation_has_run();
    let old = std::mem::replace(&mut task.shards, shards);
    task.shard_numbers = end;
    // Shards that were never assigned have no positions to inherit or clean up.
    if ran {
        task.retired.extend(old.iter().map(|(number, shard)| (*number, shard.ordinal)));
        task.predecessors.insert(0, Generation::retire(old));
    }
    task.updated_at_ms = at_ms;
    Ok(CommandOutcome::Done)
}
