//! The queue from the reader of a copy task to its produce actor, bounded by the node's memory
//! budget.

use std::collections::VecDeque;

use tidewire_delivery::memory::MemoryShare;
use tokio::sync::mpsc;

use super::Polled;
use crate::copy::delivery::CopyBatch;
use crate::runtime::memory;
use crate::runtime::produce::produce;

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

    pub(super) async fn send(&mut self, batch: CopyBatch) {
        self.sizes.push_back(batch.fetched.as_ref().map_or(0, Polled::memory_bytes));
        produce(&self.sender, batch).await;
    }

    /// Waits while the queue is over its share of the budget.
    pub(super) async fn wait_for_capacity(&mut self) {
        loop {
            let free = self.sender.capacity();
            let received = self.sizes.len().saturating_sub(MAX_BATCHES - free);
            self.sizes.drain(..received);
            self.memory.resize(self.sizes.iter().sum());
            // One more slot becomes free when the produce actor takes a batch.
            if !self.memory.is_full() || self.sender.reserve_many(free + 1).await.is_err() {
                return;
            }
        }
    }
}
