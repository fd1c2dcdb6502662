//! Builds the work orders for the reconciler's steps in a task's lifecycle.

use tidewire_coordinator_core::{ClusterState, WorkKind};
use tidewire_proto::node::v1::work_order::Work;
use tidewire_proto::node::v1::{CleanUp, ShardPlace};
use tidewire_shared::{Fault, FaultKind, TaskId};

use super::precheck::precheck_order;
use crate::leader::neighbours::in_use;
use crate::leader::term::WorkPurpose;
use crate::vault::Vault;

/// Returns the order for a step, `None` if the step is no longer needed, or an error if a
/// connection or a secret is missing or cannot be decrypted.
pub(in crate::leader) fn step_order(
    state: &ClusterState,
    vault: &Vault,
    id: &TaskId,
    kind: WorkKind,
) -> Option<Result<(Work, WorkPurpose), Fault>> {
    let resolve = |spec| {
        let spec = state.resolve(spec).map_err(|rejection| {
            Fault::new(FaultKind::Configuration, rejection.object, rejection.message)
                .remedy(rejection.advice)
        })?;
        vault.for_node(state, &spec).map(|for_node| (spec, for_node))
    };

    let precheck = |spec, revision| {
        let task = state.task(id)?;
        Some(resolve(spec).map(|(spec, for_node)| {
            let mut order = precheck_order(state, vault, Some(task), &spec, for_node);
            if kind == WorkKind::Precheck {
                // The spec is the current one, so there is no change to check.
                order.before = None;
            }
            (Work::Precheck(order), WorkPurpose::Precheck(id.clone(), kind, revision))
        }))
    };

    // `shards` has the index and positions-topic ordinal of every shard that the task has ever had.
    let clean_up = |spec, shards: &[(u32, u64)]| {
        Some(resolve(spec).map(|(_, for_node)| {
            let order = CleanUp {
                spec: Some(for_node),
                task_id: id.to_string(),
                shards: shards
                    .iter()
                    .map(|&(shard, ordinal)| ShardPlace { shard, ordinal })
                    .collect(),
                in_use: in_use(state, id),
            };
            (Work::CleanUp(order), WorkPurpose::Step(id.clone(), kind))
        }))
    };

    match kind {
        WorkKind::Precheck => {
            let task = state.task(id)?;
            precheck(task.spec(), task.revision())
        }
        WorkKind::Revision => {
            let draft = state.task(id)?.unchecked_draft()?;
            precheck(&draft.document.spec, draft.revision)
        }
        WorkKind::CleanUp => {
            let task = state.task(id)?;
            clean_up(task.spec(), &task.all_shard_ordinals())
        }
        WorkKind::Sweep => {
            let leftovers = state.leftovers_of(id)?;
            clean_up(&leftovers.document.spec, &leftovers.shards)
        }
    }
}
