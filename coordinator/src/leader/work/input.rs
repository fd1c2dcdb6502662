//! Describes tasks and their shards to the nodes that run work orders.

use std::sync::Arc;

use tidewire_coordinator_core::{Checkpoint, Task};
use tidewire_proto::node::v1::{CopyTask, ShardAtRest};
use tidewire_proto::task::v1 as wire;
use tidewire_shared::TaskSpec;

use super::call::WorkError;
use crate::leader::LeaderHandle;
use crate::leader::observation::wire_hint;

impl LeaderHandle {
    /// Returns the spec as sent to nodes, with connections and secrets resolved.
    ///
    /// # Errors
    /// Fails if a connection or secret is missing or incompatible, or cannot be decrypted.
    pub(crate) fn resolve_spec(&self, spec: &Arc<TaskSpec>) -> Result<wire::TaskSpec, WorkError> {
        let state = self.handle.state();
        let spec =
            state.resolve(spec).map_err(|rejection| WorkError::Unresolved(Box::new(rejection)))?;
        Ok(self.vault.for_node(&state, &spec)?)
    }

    /// Describes a copy task to a node that inspects it. Topics that are cut over stay selected.
    ///
    /// # Errors
    /// See [`Self::resolve_spec`].
    pub(crate) fn copy_task(&self, task: &Task) -> Result<CopyTask, WorkError> {
        let spec = Some(self.resolve_spec(task.spec())?);
        Ok(CopyTask { spec, task_id: task.id().to_string(), shards: copy_shards(task) })
    }
}

/// Returns the current and retired shards of a copy task, whose positions show what it has copied.
pub(crate) fn copy_shards(task: &Task) -> Vec<ShardAtRest> {
    if task.spec().as_copy().is_none() {
        return Vec::new();
    }
    let retired_shards = task.predecessors().iter().flat_map(|generation| {
        (generation.first()..)
            .zip(generation.shards())
            .map(|(number, shard)| shard_at_rest(number, shard.ordinal, shard.checkpoint.as_ref()))
    });
    let shards = task
        .shards()
        .map(|(id, shard)| shard_at_rest(id.index, shard.ordinal(), shard.checkpoint()));
    shards.chain(retired_shards).collect()
}

/// Describes a shard for an order that only reads its position. Such an order claims no shard, so
/// the epoch is left at 0.
pub(crate) fn shard_at_rest(
    number: u32,
    ordinal: u64,
    checkpoint: Option<&Checkpoint>,
) -> ShardAtRest {
    ShardAtRest {
        shard: number,
        ordinal,
        epoch: 0,
        hint: checkpoint.map(|checkpoint| wire_hint(checkpoint.hint)),
        record: checkpoint.map_or_else(Vec::new, |checkpoint| checkpoint.record.clone()),
    }
}
