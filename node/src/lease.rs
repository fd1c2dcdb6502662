//! The lease that limits how long this node's assignments stay valid. It runs from the send time of
//! the last acknowledged heartbeat, on a clock that includes suspended time.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use tidewire_shared::MonotonicTime;

use crate::clock::monotonic_now;

/// A handle to the node's lease. Once the lease expires, the handle stays invalid even after a
/// renewal, because the shards may have been reassigned. The lease is expired until the leader
/// first responds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lease {
    node: Arc<NodeLease>,
    /// The expiration count when this handle was created.
    expirations: u64,
}

#[derive(Debug, Default)]
struct NodeLease {
    /// The deadline, in milliseconds of the monotonic clock.
    until_ms: AtomicI64,
    expirations: AtomicU64,
}

impl NodeLease {
    fn until(&self) -> MonotonicTime {
        MonotonicTime::from_millis(self.until_ms.load(Ordering::Acquire))
    }
}

impl Lease {
    /// Returns a handle that ignores earlier expirations. The caller must confirm ownership
    /// afterwards.
    pub(crate) fn fresh_handle(&self) -> Self {
        let expirations = self.node.expirations.load(Ordering::Acquire);
        Self { node: Arc::clone(&self.node), expirations }
    }

    /// Extends the lease to `span` after `sent_at`, the send time of an acknowledged heartbeat.
    pub(crate) fn renew(&self, sent_at: MonotonicTime, span: Duration) {
        // Count the expiration first, so that no reader sees the new deadline with the old count.
        if monotonic_now() >= self.node.until() {
            self.node.expirations.fetch_add(1, Ordering::AcqRel);
        }
        self.node.until_ms.fetch_max((sent_at + span).as_millis(), Ordering::AcqRel);
    }

    /// Returns whether a leader with a quorum has renewed the lease recently.
    pub(crate) fn has_leader(&self) -> bool {
        self.fresh_handle().is_valid()
    }

    /// Returns whether the lease has been held continuously, so that no shard can have been
    /// reassigned.
    pub(crate) fn is_valid(&self) -> bool {
        monotonic_now() < self.node.until()
            && self.node.expirations.load(Ordering::Acquire) == self.expirations
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_runs_from_send_time_and_never_shrinks() {
        let node = Lease::default();
        assert!(!node.is_valid());
        let now = monotonic_now();
        node.renew(now, Duration::from_mins(1));
        node.renew(now - Duration::from_secs(1), Duration::from_millis(500));
        assert!(node.fresh_handle().is_valid());
        let expired = Lease::default();
        expired.renew(now - Duration::from_secs(5), Duration::from_millis(4_500));
        assert!(!expired.fresh_handle().is_valid());
    }

    #[test]
    fn expired_handle_stays_invalid_after_renewal() {
        let (node, now) = (Lease::default(), monotonic_now());
        node.renew(now - Duration::from_secs(5), Duration::from_millis(4_500));
        let before = node.fresh_handle();
        node.renew(now, Duration::from_mins(1));
        assert!(!before.is_valid());
        let after = node.fresh_handle();
        node.renew(now, Duration::from_secs(61));
        assert!(after.is_valid(), "the lease was renewed before it expired");
    }
}
