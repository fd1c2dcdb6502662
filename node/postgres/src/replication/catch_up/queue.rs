//! Buffers the end of a range's result, so that the server decodes the next range while the current
//! range is delivered.

use tidewire_delivery::memory::{MemoryBudget, MemoryShare};
use tokio::sync::{mpsc, watch};

use crate::RawBatch;

/// The memory for the queues of all backlogs in this process. A single backlog gets half.
static BUDGET: MemoryBudget = MemoryBudget::new(96 << 20);
/// The most batches in a queue. This limit matters only for ranges with few changes, each of which
/// is one small batch.
const MAX_BATCHES: usize = 256;

pub(in crate::replication) fn queue() -> (BacklogSender, BacklogReceiver) {
    let (batches, received) = mpsc::channel(MAX_BATCHES);
    let (taken, taken_receiver) = watch::channel(0);
    let sender = BacklogSender { batches, sent: 0, taken: taken_receiver, memory: BUDGET.share() };
    (sender, BacklogReceiver { batches: received, taken })
}

#[derive(Debug)]
pub(in crate::replication) struct BacklogSender {
    batches: mpsc::Sender<RawBatch>,
    /// The total bytes of the batches that were sent. `taken` counts the bytes that the receiver
    /// has taken.
    sent: u64,
    taken: watch::Receiver<u64>,
    memory: MemoryShare<'static>,
}

impl BacklogSender {
    /// Adds a batch, and waits until the queue is within its share of memory.
    pub(super) async fn push(&mut self, mut frames: Vec<u8>) {
        frames.shrink_to_fit();
        self.sent += frames.len() as u64;
        // A closed channel needs no handling, because dropping the receiver's owner aborts this
        // task.
        drop(self.batches.send(RawBatch { bytes: frames.into() }).await);
        // Whenever the receiver takes a batch, account for the bytes that are still queued.
        let room = self.taken.wait_for(|taken| {
            self.memory.resize(self.sent - taken);
            !self.memory.is_full()
        });
        drop(room.await);
    }

    /// Waits until the queue is empty.
    pub(super) async fn drained(&mut self) {
        drop(self.taken.wait_for(|taken| *taken == self.sent).await);
        self.memory.resize(0);
    }
}

#[derive(Debug)]
pub(in crate::replication) struct BacklogReceiver {
    batches: mpsc::Receiver<RawBatch>,
    taken: watch::Sender<u64>,
}

impl BacklogReceiver {
    /// Returns the next batch, or `None` after the sender's last batch. Cancel safe.
    pub(in crate::replication) async fn next(&mut self) -> Option<RawBatch> {
        let batch = self.batches.recv().await?;
        self.taken.send_modify(|taken| *taken += batch.bytes.len() as u64);
        Some(batch)
    }
}
