//! Divides one memory budget among the record queues of a node.
//!
//! A queue may grow while it holds less than what remains of the budget. One busy queue thus gets
//! half of the budget, each of `n` busy queues gets `1 / (n + 1)`, and idle queues take nothing.
//! The remainder lets a queue that becomes busy start at once.

use std::sync::atomic::{AtomicU64, Ordering};

/// A queue may always hold this much, so that stalled queues cannot stop the others. It is enough
/// for one batch in flight and one being filled.
const MIN_QUEUE_BYTES: u64 = 2 << 20;
/// Sizes are rounded down to this unit, so that most records do not update the shared counter.
const UNIT_BYTES: u64 = 64 << 10;

/// The memory that all queues of a node share.
#[derive(Debug)]
pub struct MemoryBudget {
    total: u64,
    used: AtomicU64,
}

impl MemoryBudget {
    /// Creates a budget of `total` bytes.
    #[must_use]
    pub const fn new(total: u64) -> Self {
        Self { total, used: AtomicU64::new(0) }
    }

    /// Registers an empty queue.
    #[must_use]
    pub fn share(&self) -> MemoryShare<'_> {
        MemoryShare { budget: self, held: 0 }
    }
}

/// The part of a budget that one queue holds. It is returned on drop.
#[derive(Debug)]
pub struct MemoryShare<'a> {
    budget: &'a MemoryBudget,
    held: u64,
}

impl MemoryShare<'_> {
    /// Records the current size of the queue.
    pub fn resize(&mut self, bytes: u64) {
        let bytes = bytes - bytes % UNIT_BYTES;
        if bytes > self.held {
            self.budget.used.fetch_add(bytes - self.held, Ordering::Relaxed);
        } else if bytes < self.held {
            self.budget.used.fetch_sub(self.held - bytes, Ordering::Relaxed);
        }
        self.held = bytes;
    }

    /// Returns whether the queue must shrink before it accepts more.
    #[must_use]
    pub fn is_full(&self) -> bool {
        let free = self.budget.total.saturating_sub(self.budget.used.load(Ordering::Relaxed));
        self.held >= free.max(MIN_QUEUE_BYTES)
    }
}

impl Drop for MemoryShare<'_> {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets each queue drain and refill in turn, and returns the resulting sizes in whole MiB.
    fn saturate(queues: &mut [MemoryShare<'_>]) -> Vec<u64> {
        for _ in 0..1_000 {
            for queue in queues.iter_mut() {
                queue.resize(queue.held.saturating_sub(UNIT_BYTES));
                while !queue.is_full() {
                    queue.resize(queue.held + UNIT_BYTES);
                }
            }
        }
        queues.iter().map(|queue| (queue.held + (1 << 19)) >> 20).collect()
    }

    #[test]
    fn busy_queues_converge_on_equal_shares() {
        let budget = MemoryBudget::new(64 << 20);
        let _idle = budget.share();
        let mut queues = vec![budget.share()];
        assert_eq!(saturate(&mut queues), [32]);
        queues.extend([budget.share(), budget.share()]);
        assert_eq!(saturate(&mut queues), [16, 16, 16]);
        queues.truncate(1);
        assert_eq!(saturate(&mut queues), [32], "dropped queues return their memory");
    }

    #[test]
    fn stalled_queue_does_not_stop_the_others() {
        let budget = MemoryBudget::new(64 << 20);
        let mut stalled = budget.share();
        stalled.resize(100 << 20);
        assert!(stalled.is_full());
        assert_eq!(saturate(&mut [budget.share()]), [MIN_QUEUE_BYTES >> 20]);
    }
}
