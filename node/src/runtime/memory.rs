//! The node's memory budget for queued records (docs/adr/0029-size-batches-and-queues.md).

use tidewire_delivery::memory::{MemoryBudget, MemoryShare};

/// The budget for the producer queues and the read-ahead of all shards in this process.
static BUDGET: MemoryBudget = MemoryBudget::new(24 << 20);

/// Registers an empty queue with the node's budget.
pub(crate) fn share() -> MemoryShare<'static> {
    BUDGET.share()
}
