//! Shard generations. A generation is the set of shards that a task has at one time, and changing
//! the shard count creates a new one. Shard numbers are never reused, so generations share no
//! transactional IDs or position record keys.
//!
//! A new shard resumes each partition from the latest earlier shard that owned the partition and
//! started. The coordinators keep earlier generations until every current shard has its own
//! checkpoint.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidewire_shared::{Desired, Epoch};

use crate::command::Checkpoint;
use crate::state::{Shard, Task};

/// Maximum number of predecessor generations. Resharding is rejected at this limit, because all
/// predecessors are sent to every new shard.
pub const PREDECESSORS_MAX: usize = 4;

/// A retired set of shards whose positions later generations inherit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation {
    /// Keyed by shard number. The numbers are consecutive.
    pub(crate) shards: BTreeMap<u32, RetiredShard>,
}

/// A shard of a retired generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetiredShard {
    /// The shard's ordinal in the positions topic.
    pub ordinal: u64,
    /// The shard's last replicated checkpoint. The shard may have started even if this is `None`.
    pub checkpoint: Option<Checkpoint>,
}

impl Generation {
    /// Builds a retired generation from released shards.
    pub(crate) fn retire(shards: BTreeMap<u32, Shard>) -> Self {
        let retired =
            |shard: Shard| RetiredShard { ordinal: shard.ordinal, checkpoint: shard.checkpoint };
        Self {
            shards: shards.into_iter().map(|(number, shard)| (number, retired(shard))).collect(),
        }
    }

    /// Returns the number of the first shard.
    #[must_use]
    pub fn first(&self) -> u32 {
        self.shards.keys().next().copied().unwrap_or_default()
    }

    /// Returns the shards, ordered by number.
    pub fn shards(&self) -> impl Iterator<Item = &RetiredShard> {
        self.shards.values()
    }
}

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
