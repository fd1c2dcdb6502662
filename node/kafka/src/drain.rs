//! Waits for a producer's queue to drain without making librdkafka busy-poll.
//!
//! With idempotence, librdkafka sends nothing more to a partition until its in-flight batch is
//! acknowledged. If a flush is in progress meanwhile, the broker thread spins for the whole round
//! trip. Full batches are sent without a flush, so producers flush only when the connections fall
//! idle, which means that only partial batches remain.

use std::time::{Duration, Instant};

use crate::ffi::Client;

/// How long to wait for a delivery before checking whether the connections are idle.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Duration of one flush, which bounds the time that a broker thread spins.
const FLUSH_INTERVAL: Duration = Duration::from_millis(2);

/// Waits until all records are delivered, a delivery fails or `timeout` expires. Returns whether
/// the queue is empty.
pub(crate) fn flush(client: &Client, batch_bytes: u64, timeout: Duration) -> bool {
    drain_to(0, client, batch_bytes, timeout);
    client.queued_bytes() == 0
}

/// Waits until an eighth of the queue has drained, a delivery fails or `timeout` expires. Returns
/// `false` if the queue holds records and none was delivered.
pub(crate) fn wait_for_capacity(client: &Client, batch_bytes: u64, timeout: Duration) -> bool {
    let before = client.queued_bytes();
    drain_to(before - before / 8, client, batch_bytes, timeout);
    client.queued_bytes() < before.max(1)
}

fn drain_to(target_bytes: u64, client: &Client, batch_bytes: u64, timeout: Duration) {
    let deadline = Instant::now() + timeout;
    let mut is_flushing = false;
    client.poll(Duration::ZERO);
    loop {
        let before = client.queued_bytes();
        let remaining = deadline.saturating_duration_since(Instant::now());
        if before <= target_bytes || remaining.is_zero() || client.failed_delivery().is_some() {
            return;
        }
        if before < batch_bytes {
            // No partition has a second batch that would have to wait.
            client.flush(remaining);
        } else if is_flushing {
            client.flush(FLUSH_INTERVAL);
        } else {
            client.poll(POLL_INTERVAL);
        }
        if client.queued_bytes() == before {
            is_flushing = !client.is_awaiting_response();
        }
    }
}
