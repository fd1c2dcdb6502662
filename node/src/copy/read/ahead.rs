//! The queue from the reader of a copy task to its produce actor, bounded by the node's memory
//! budget.

use std::collections::VecDeque;

use futures::executor::block_on;
use tidewire_delivery::memory::MemoryShare;
use tokio::sync::mpsc;

use super::PolledRecords;
use crate::copy::delivery::CopyBatch;
use crate::runtime::memory;

/// Maximum number of queued batches. Small batches, as under a rate limit, reach this limit before
/// the queue's memory limit.
const MAX_BATCHES: usize = 32;

/// The sending half of the queue.
pub(crate) struct ReadAhead {
    sender: mpsc::Sender<CopyBatch>,
    /// The memory of each queued batch, oldest first.
    sizes: VecDeque<u64>,
    memory: MemoryShare<'static>,
}

impl ReadAhead {
    pub(crate) fn channel() -> (Self, mpsc::Receiver<CopyBatch>) {
        let (sender, receiver) = mpsc::channel(MAX_BATCHES);
        (Self { sender, sizes: VecDeque::new(), memory: memory::share() }, receiver)
    }

    /// Queues a batch, and blocks until there is room for it.
    pub(super) fn send(&mut self, batch: CopyBatch) {
        self.sizes.push_back(batch.fetched.as_ref().map_or(0, PolledRecords::memory_bytes));
        // The produce actor stops only after it has ended the pipeline.
        self.sender.blocking_send(batch).ok();
    }

    /// Blocks while the queue is over its share of the budget. Returns `false` if the produce actor
    /// has stopped.
    pub(super) fn wait_for_capacity(&mut self) -> bool {
        while !self.sender.is_closed() {
            let free = self.sender.capacity();
            let received = self.sizes.len().saturating_sub(MAX_BATCHES - free);
            self.sizes.drain(..received);
            self.memory.resize(self.sizes.iter().sum());
            if !self.memory.is_full() {
                return true;
            }
            // One more slot becomes free when the produce actor takes a batch.
            block_on(self.sender.reserve_many(free + 1)).ok();
        }
        false
    }
}
