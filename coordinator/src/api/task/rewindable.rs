//! Decides which of a task's positions can be rewound in its current state.

use std::collections::BTreeSet;

use tidewire_coordinator_core::{ClusterState, Task, settled_phase};
use tidewire_shared::{Desired, Epoch, Phase, Remedy, ShardId, TopicHold};
use tonic::Status;

use crate::leader::LeaderTerm;
use crate::{clock, error};

/// Returns the topics that a running copy task can rewind, which are the paused and the blocked
/// topics.
pub(crate) fn idle_topics(
    state: &ClusterState,
    task: &Task,
    term: &LeaderTerm,
) -> BTreeSet<String> {
    if !task.may_run() {
        return BTreeSet::new();
    }
    let held =
        state.topic_holds(task.name()).iter().filter(|(_, hold)| **hold == TopicHold::Paused);
    let blocked = term
        .observed
        .topic_problems(task, clock::monotonic_now())
        .filter(|problem| problem.blocked);
    let topics = held.map(|(topic, _)| topic).chain(blocked.map(|problem| &problem.topic));
    topics.cloned().collect()
}

pub(crate) fn is_owned(task: &Task) -> bool {
    task.shards().any(|(_, shard)| shard.assignment().is_some())
}

pub(crate) fn should_stop(task: &Task) -> bool {
    // `PrecheckFailed` counts as stopped, because a start ends in that phase if its precheck finds
    // that source data has been lost.
    let precheck_failed = settled_phase(task) == Phase::PrecheckFailed;
    task.desired() == Desired::Paused || task.failure().is_some() || precheck_failed
}

/// Returns whether the task's state allows a rewind.
pub(crate) fn is_possible(task: &Task) -> bool {
    stopped_shards(task, "", "").is_ok()
}

/// Returns the task's shards if all are stopped and at least one may have a position. Checks epochs
/// rather than checkpoints: a shard that stopped just after its first claim has a position that the
/// Raft log does not record. `action` is the verb for the remedy.
pub(crate) fn stopped_shards(
    task: &Task,
    object: &str,
    action: &str,
) -> Result<Vec<ShardId>, Status> {
    let ended = matches!(task.desired(), Desired::Terminated | Desired::Deleted);
    let name = task.name();
    if ended {
        return Err(error::refused(
            object,
            "the task has been terminated or deleted",
            "create a new task",
        ));
    }

    if !should_stop(task) {
        let only = if task.spec().as_copy().is_some() {
            "; a running copy can rewind only topics that are blocked, or paused with --topic"
        } else {
            ""
        };
        let remedy = Remedy::run("pause the task", format!("tidewire task pause {name} --wait"))
            .then(format!("{action} it{only}"));
        return Err(error::refused(object, "only a paused or failed task allows this", remedy));
    }

    if is_owned(task) {
        return Err(error::refused(
            object,
            "a node is still stopping the task",
            "retry once the task has stopped",
        ));
    }

    if task.shards().all(|(_, shard)| shard.epoch() == Epoch::default()) {
        let verb = if task.desired() == Desired::Paused { "resume" } else { "start" };
        let remedy =
            Remedy::run(format!("{verb} the task"), format!("tidewire task {verb} {name}"))
                .then("pause it once it is running");
        return Err(error::refused(object, "the task has no position yet", remedy));
    }

    Ok(task.shards().map(|(id, _)| id).collect())
}
