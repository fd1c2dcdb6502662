//! Shard generations. A generation is the set of shards that a task has at one time, and changing
//! the shard count creates a new one. Shard numbers are never reused, so generations share no
//! transactional IDs or position record keys.
//!
//! A new shard resumes each partition from the latest earlier shard that owned the partition and
//! started. The coordinators keep earlier generations until every current shard has its own
//! checkpoint.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::shard::{Checkpoint, Shard};

/// Maximum number of predecessor generations. Resharding is rejected at this limit, because all
/// predecessors are sent to every new shard.
pub const PREDECESSORS_MAX: usize = 4;

/// A retired set of shards whose positions later generations inherit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation {
    /// Keyed by shard number. The numbers are consecutive.
    pub(crate) shards: BTreeMap<u32, StoredRetiredShard>,
}

/// A shard of a retired generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredRetiredShard {
    /// The shard's ordinal in the positions topic.
    pub ordinal: u64,
    /// The shard's last replicated checkpoint. The shard may have started even if this is `None`.
    pub checkpoint: Option<Checkpoint>,
}

impl Generation {
    /// Builds a retired generation from released shards.
    pub(crate) fn retire(shards: BTreeMap<u32, Shard>) -> Self {
        let retired = shards.into_iter().map(|(number, shard)| {
            (number, StoredRetiredShard { ordinal: shard.ordinal, checkpoint: shard.checkpoint })
        });
        Self { shards: retired.collect() }
    }

    /// Returns the number of the first shard.
    #[must_use]
    pub fn first(&self) -> u32 {
        self.shards.keys().next().copied().unwrap_or_default()
    }

    /// Returns the shards, ordered by number.
    pub fn shards(&self) -> impl Iterator<Item = &StoredRetiredShard> {
        self.shards.values()
    }
}
