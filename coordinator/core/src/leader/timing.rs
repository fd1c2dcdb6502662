//! The leader's clocks, timeouts and intervals.

use std::time::Duration;

use tidewire_shared::{MonotonicTime, WallTime, whole_millis};

/// Minimum age of a node's session and a shard's assignment before they take part in rebalancing.
pub(crate) const STABLE_INTERVAL: Duration = Duration::from_secs(30);

/// The leader's monotonic and wall clocks, read together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderTime {
    /// The monotonic clock, which includes suspended time. Used for timeouts.
    pub monotonic: MonotonicTime,
    /// The wall clock. Written into commands and compared with replicated timestamps.
    pub wall: WallTime,
}

/// Control plane timeouts and intervals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderTiming {
    /// How often nodes send heartbeats.
    pub heartbeat: Duration,
    /// A node is gone this long after its session closed.
    pub gone_after_close: Duration,
    /// A node is gone this long after its last heartbeat.
    pub gone_after_silence: Duration,
    /// Grace period for nodes to reconnect after a leader election, a leader stall or the loss of
    /// the quorum.
    pub leader_grace: Duration,
    /// How long a node's assignments remain valid, counted from when it sent an acknowledged
    /// heartbeat.
    pub lease: Duration,
    /// Leases are renewed only if a quorum has acknowledged the leader within this time.
    pub quorum: Duration,
    /// A longer gap between ticks means that the leader itself was stalled.
    pub frozen_tick: Duration,
    /// Minimum interval before the same directive or proposal is repeated.
    pub repeat: Duration,
    /// Minimum interval before a revocation is repeated within a session. Allows time for a clean
    /// stop.
    pub revoke_repeat: Duration,
    /// Time for the next owner to prepare before the shard is revoked from the current one.
    pub prepare: Duration,
    /// Timeout after which a work order is reassigned.
    pub work: Duration,
    /// A node that owns no shards is removed after being gone for this long.
    pub forget: Duration,
    /// Interval between checkpoint batches in the Raft log.
    pub checkpoint: Duration,
    /// Interval between checkpoint batches if any task uses at_least_once delivery.
    pub at_least_once_checkpoint: Duration,
    /// Delay before an at_least_once shard may be reassigned, counted from its owner's last
    /// heartbeat or the start of this leader's term. Only lease expiry fences such an owner.
    pub reassign: Duration,
    /// Minimum time that a condition must be false before its alert resolves.
    pub alert_clear: Duration,
}

impl LeaderTiming {
    /// Returns how long after the exit of its process a node is gone. The wait lets a live node
    /// reconnect if a firewall has reset its connection.
    pub(crate) fn gone_after_exit(&self) -> Duration {
        Duration::from_millis(whole_millis(self.gone_after_close) / 4)
    }
}

impl Default for LeaderTiming {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(500),
            gone_after_close: Duration::from_secs(1),
            gone_after_silence: Duration::from_secs(3),
            leader_grace: Duration::from_secs(3),
            lease: Duration::from_millis(4_500),
            quorum: Duration::from_secs(2),
            frozen_tick: Duration::from_secs(1),
            repeat: Duration::from_millis(500),
            revoke_repeat: Duration::from_secs(5),
            prepare: Duration::from_millis(300),
            work: Duration::from_mins(2),
            forget: Duration::from_mins(10),
            checkpoint: Duration::from_secs(10),
            at_least_once_checkpoint: Duration::from_secs(1),
            reassign: Duration::from_secs(7),
            alert_clear: Duration::from_mins(1),
        }
    }
}
