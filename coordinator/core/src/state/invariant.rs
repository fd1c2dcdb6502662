//! Invariants of the replicated state and of its transitions.
//!
//! | name | statement |
//! |---|---|
//! | INV-01 | task names are unique |
//! | INV-02 | shard ordinals are unique, including those of predecessor generations |
//! | INV-03 | an assigned shard has an epoch above 0 |
//! | INV-04 | a shard's owner is a registered node |
//! | INV-05 | request outcomes, audit log, removed tasks, histories and messages are bounded |
//! | INV-06 | a task recorded as removed does not exist |
//! | INV-07 | the state is empty before bootstrap |
//! | INV-08 | a draft's revision is higher than the current revision |
//! | INV-09 | the connections of every spec that may be sent to a node resolve |
//! | INV-10 | every channel referenced by an alert rule exists |
//! | INV-11 | an epoch never decreases |
//! | INV-12 | a change of owner increases the epoch |
//! | INV-13 | a shard's checkpoint serial never decreases |
//! | INV-14 | an ordinal never changes |
//! | INV-15 | the cluster ID never changes, and the cluster version never decreases |
//! | INV-16 | a terminated or deleted task never runs again |
//! | INV-17 | a new owner is the latest registered process of a node that is not draining |
//! | INV-18 | shard numbers are consecutive and above those of all earlier generations |
//! | INV-19 | a shard that has run is either current or recorded as retired |
//! | INV-20 | predecessor generations are kept until every current shard has a checkpoint |
//! | INV-21 | no pending move targets a node where the shard crashed (it could not complete) |
//! | INV-22 | every secret referenced by a connection, channel or spec exists |
//! | INV-23 | source and target cluster IDs are stored only for existing tasks |
//! | INV-24 | snapshot requests are stored only for existing tasks, in the order of their IDs |

use std::collections::{BTreeMap, BTreeSet};

use tidewire_shared::{Desired, Epoch, NodeName};

use super::audit::MAX_AUDIT_ENTRIES;
use super::cluster::ClusterState;
use super::task::Task;
use super::task::generation::Generation;
use super::task::history::MAX_TASK_HISTORY;
use super::task::indicators::MINUTES_KEPT;
use super::task::removed::{MAX_LEFTOVERS, MAX_REMOVED_TASKS};
use super::task::revision::MAX_REVISIONS;
use super::task::shard::Shard;

/// An invariant violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvariantViolation {
    /// The invariant's name, such as `INV-01`.
    pub name: &'static str,
    /// A description of the offending state.
    pub found: String,
}

/// Collects violations.
#[derive(Default)]
struct Violations(Vec<InvariantViolation>);

impl Violations {
    fn require(&mut self, holds: bool, name: &'static str, found: impl FnOnce() -> String) {
        if !holds {
            self.0.push(InvariantViolation { name, found: found() });
        }
    }
}

/// Returns the invariant violations in a single state.
#[must_use]
pub fn check(state: &ClusterState) -> Vec<InvariantViolation> {
    let mut found = Violations::default();
    let mut names = BTreeSet::new();
    for task in state.tasks() {
        let newer = task.draft().is_none_or(|draft| draft.revision > task.revision());
        found.require(newer && task.revision() <= task.newest_revision, "INV-08", || {
            format!("task {}", task.name())
        });
        found.require(names.insert(task.name()), "INV-01", || {
            format!("duplicate task name {}", task.name())
        });
        found.require(state.removed(task.id()).is_none(), "INV-06", || {
            format!("task {}", task.id())
        });
        check_numbers(&mut found, task);
    }

    for spec in state.documents() {
        let resolved = state.resolve(spec);
        found.require(resolved.is_ok(), "INV-09", || format!("{}: {resolved:?}", spec.name()));
    }

    let connections =
        state.connections().flat_map(|connection| connection.document().stored_secrets());
    let channels =
        state.alerts().channels().flat_map(|channel| channel.document().stored_secrets());
    let documents = state.documents().flat_map(|spec| spec.stored_secrets());
    let secret_check = state.check_secrets_exist(connections.chain(channels).chain(documents));
    found.require(secret_check.is_ok(), "INV-22", || format!("{secret_check:?}"));
    for spec in state.task_documents() {
        let channel_check = state.check_channels_exist(spec);
        found.require(channel_check.is_ok(), "INV-10", || {
            format!("{}: {channel_check:?}", spec.name())
        });
    }

    let mut ordinals = BTreeMap::new();
    for (id, _, shard) in state.shards() {
        let other = ordinals.insert(shard.ordinal(), id.clone());
        found.require(other.is_none(), "INV-02", || format!("{} of {id}", shard.ordinal()));
        let targets_crashed_node =
            shard.move_target().is_some_and(|node| shard.crashed_on().contains(node));
        found.require(!targets_crashed_node, "INV-21", || format!("shard {id}"));
        let Some(owner) = shard.assignment() else { continue };
        found.require(shard.epoch() > Epoch::default(), "INV-03", || format!("shard {id}"));
        let is_registered = state.node(&owner.node).is_some();
        found.require(is_registered, "INV-04", || format!("shard {id} on {}", owner.node));
    }

    for task in state.tasks() {
        for retired in task.predecessors.iter().flat_map(Generation::shards) {
            let free = !ordinals.contains_key(&retired.ordinal);
            found.require(free, "INV-02", || {
                format!("ordinal {} of a retired shard of task {}", retired.ordinal, task.name())
            });
        }
    }

    let bounded = state.requests.is_consistent()
        && state.audit.len() <= MAX_AUDIT_ENTRIES
        && state.removed.len() <= MAX_REMOVED_TASKS
        && state.leftovers.len() <= MAX_LEFTOVERS
        && state.alerts.is_within_limits()
        && state.tasks().all(|task| {
            task.revisions.len() <= MAX_REVISIONS
                && task.deeds.len() <= MAX_TASK_HISTORY
                && task.indicators.len() <= MINUTES_KEPT
        });

    let stray = state.clusters.keys().find(|id| !state.tasks.contains_key(*id));
    found.require(stray.is_none(), "INV-23", || format!("clusters of {stray:?}"));
    check_snapshot_requests(&mut found, state);
    found.require(bounded, "INV-05", || "a bounded list exceeds its limit".to_owned());

    let empty = state.nodes.is_empty()
        && state.tasks.is_empty()
        && state.connections.is_empty()
        && state.secrets.is_empty()
        && state.alerts.is_empty();
    found.require(state.cluster_id().is_some() || empty, "INV-07", || "not empty".to_owned());
    found.0
}

/// Returns the invariant violations in the transition from `before` to `after`.
#[must_use]
pub fn check_step(before: &ClusterState, after: &ClusterState) -> Vec<InvariantViolation> {
    let mut found = Violations::default();
    let same_identity = before.cluster_id().is_none() || before.cluster_id() == after.cluster_id();
    let old_version = before.cluster_version();
    let new_version = after.cluster_version();
    found.require(same_identity && old_version <= new_version, "INV-15", || {
        format!("({old_version}, {new_version})")
    });
    for (id, _, old) in before.shards() {
        if let Some(new) = after.shard(&id) {
            check_shard(&mut found, &id.to_string(), old, new);
            check_owner(&mut found, &id.to_string(), old, new, after);
        }
    }
    for old in before.tasks() {
        if let Some(new) = after.task(old.id()) {
            let legal = termination_rank(old) <= termination_rank(new);
            found.require(legal, "INV-16", || format!("task {}", old.name()));
            check_generations(&mut found, old, new);
        }
    }
    found.0
}

fn check_snapshot_requests(found: &mut Violations, state: &ClusterState) {
    for (name, requests) in state.snapshot_requests.iter().chain(&state.repair_requests) {
        let ordered = requests.is_sorted_by(|a, b| a.id < b.id);
        found.require(state.task_named(name).is_some() && ordered, "INV-24", || {
            format!("task {name}")
        });
    }
}

/// Checks that the current shard numbers are consecutive and above all retired ones.
fn check_numbers(found: &mut Violations, task: &Task) {
    let numbers: Vec<u32> = task.shards.keys().copied().collect();
    let consecutive = numbers.iter().zip(numbers.iter().skip(1)).all(|(a, b)| a + 1 == *b);
    let highest = task.retired.keys().next_back();
    let above = highest.is_none_or(|highest| *highest < task.first_shard());
    let allocated = numbers.last().is_some_and(|last| *last < task.shard_numbers);
    found.require(consecutive && above && allocated, "INV-18", || {
        format!("task {}: {numbers:?} after {highest:?}", task.name())
    });
    let predecessors_are_retired = task
        .predecessors
        .iter()
        .flat_map(|generation| generation.shards.keys())
        .all(|number| task.retired.contains_key(number));
    found.require(predecessors_are_retired, "INV-19", || {
        format!("task {} has predecessors that are not among its retired shards", task.name())
    });
}

/// Checks that a transition forgets no shard that has run, and that the task keeps its earlier
/// generations until every current shard has a checkpoint, but no longer.
fn check_generations(found: &mut Violations, old: &Task, new: &Task) {
    let keeps_shards_that_ran = old.shards.iter().all(|(number, shard)| {
        let has_run = shard.epoch() > Epoch::default();
        !has_run || new.shards.contains_key(number) || new.retired.contains_key(number)
    });
    let keeps_retired_shards = old.retired.keys().all(|number| new.retired.contains_key(number));
    found.require(keeps_retired_shards && keeps_shards_that_ran, "INV-19", || {
        format!("task {} lost track of a shard", new.name())
    });

    let all_have_checkpoints = new.shards.values().all(|shard| shard.checkpoint().is_some());
    let has_right_predecessors = if all_have_checkpoints {
        new.predecessors.is_empty()
    } else {
        old.predecessors.iter().all(|predecessor| new.predecessors.contains(predecessor))
    };
    let retires_generation = old.first_shard() != new.first_shard() && old.generation_has_run();
    let keeps_retired_generation = !retires_generation
        || new.predecessors.first() == Some(&Generation::retire(old.shards.clone()));
    found.require(has_right_predecessors && keeps_retired_generation, "INV-20", || {
        format!("task {}: unexpected predecessors {:?}", new.name(), new.predecessors)
    });
}

/// Ranks a task's progress towards removal: 0 may run again, 1 is terminated, 2 is being deleted.
fn termination_rank(task: &Task) -> u8 {
    match task.desired() {
        Desired::Stopped | Desired::Running | Desired::Paused => 0,
        Desired::Terminated => 1,
        Desired::Deleted => 2,
    }
}

fn check_shard(found: &mut Violations, id: &str, old: &Shard, new: &Shard) {
    let old_epoch = old.epoch();
    let new_epoch = new.epoch();
    found.require(old_epoch <= new_epoch, "INV-11", || {
        format!("shard {id}: ({old_epoch:?}, {new_epoch:?})")
    });
    let has_new_owner = owner_process(new).is_some() && owner_process(new) != owner_process(old);
    found.require(!has_new_owner || old_epoch < new_epoch, "INV-12", || format!("shard {id}"));
    let old_serial = checkpoint_serial(old);
    let new_serial = checkpoint_serial(new);
    found.require(old_serial <= new_serial, "INV-13", || {
        format!("shard {id}: ({old_serial}, {new_serial})")
    });
    found.require(old.ordinal() == new.ordinal(), "INV-14", || format!("shard {id}"));
}

fn owner_process(shard: &Shard) -> Option<(&NodeName, u64)> {
    shard.assignment().map(|owner| (&owner.node, owner.instance))
}

fn checkpoint_serial(shard: &Shard) -> u64 {
    shard.checkpoint().map_or(0, |checkpoint| checkpoint.hint.serial)
}

fn check_owner(found: &mut Violations, id: &str, old: &Shard, new: &Shard, after: &ClusterState) {
    let Some(owner) = new.assignment() else { return };
    let same_owner = owner_process(old) == owner_process(new);
    let eligible = after
        .node(&owner.node)
        .is_some_and(|node| node.instance() == owner.instance && !node.is_draining());
    found.require(same_owner || eligible, "INV-17", || format!("shard {id} on {}", owner.node));
}
