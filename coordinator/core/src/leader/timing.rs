//! The leader's clocks, timeouts and intervals.

/// Minimum age of a node's session and a shard's assignment before they take part in rebalancing.
pub(crate) const STABLE_INTERVAL_MS: u64 = 30_000;

/// The leader's monotonic and wall clocks, read together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderTime {
    /// Monotonic milliseconds, including suspended time. Used for timeouts.
    pub mono_ms: u64,
    /// Unix milliseconds. Written into commands and compared with replicated timestamps.
    pub wall_ms: i64,
}

/// Control plane timeouts and intervals, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderTiming {
    /// How often nodes send heartbeats.
    pub heartbeat_ms: u64,
    /// A node is gone this long after its session closed.
    pub gone_after_close_ms: u64,
    /// A node is gone this long after its last heartbeat.
    pub gone_after_silence_ms: u64,
    /// Grace period for nodes to reconnect after a leader election, a leader stall or the loss of
    /// the quorum.
    pub leader_grace_ms: u64,
    /// How long a node's assignments remain valid, counted from when it sent an acknowledged
    /// heartbeat.
    pub lease_ms: u64,
    /// Leases are renewed only if a quorum has acknowledged the leader within this time.
    pub quorum_ms: u64,
    /// A longer gap between ticks means that the leader itself was stalled.
    pub frozen_tick_ms: u64,
    /// Minimum interval before the same directive or proposal is repeated.
    pub repeat_ms: u64,
    /// Minimum interval before a revocation is repeated within a session. Allows time for a clean
    /// stop.
    pub revoke_repeat_ms: u64,
    /// Time for the next owner to prepare before the shard is revoked from the current one.
    pub prepare_ms: u64,
    /// Timeout after which a work order is reassigned.
    pub work_ms: u64,
    /// A node that owns no shards is removed after being gone for this long.
    pub forget_ms: u64,
    /// Interval between checkpoint batches in the Raft log.
    pub checkpoint_ms: u64,
    /// Interval between checkpoint batches if any task uses at_least_once delivery.
    pub at_least_once_checkpoint_ms: u64,
    /// Delay before an at_least_once shard may be reassigned, counted from its owner's last
    /// heartbeat or the start of this leader's term. Only lease expiry fences such an owner.
    pub reassign_ms: u64,
    /// Minimum time that a condition must be false before its alert resolves.
    pub alert_clear_ms: u64,
}

impl LeaderTiming {
    /// Returns how long after the exit of its process a node is gone. The wait lets a live node
    /// reconnect if a firewall has reset its connection.
    pub(crate) fn gone_after_exit_ms(&self) -> u64 {
        self.gone_after_close_ms / 4
    }
}

impl Default for LeaderTiming {
    fn default() -> Self {
        Self {
            heartbeat_ms: 500,
            gone_after_close_ms: 1_000,
            gone_after_silence_ms: 3_000,
            leader_grace_ms: 3_000,
            lease_ms: 4_500,
            quorum_ms: 2_000,
            frozen_tick_ms: 1_000,
            repeat_ms: 500,
            revoke_repeat_ms: 5_000,
            prepare_ms: 300,
            work_ms: 120_000,
            forget_ms: 600_000,
            checkpoint_ms: 10_000,
            at_least_once_checkpoint_ms: 1_000,
            reassign_ms: 7_000,
            alert_clear_ms: 60_000,
        }
    }
}
