//! Node failure detection and lease timing, based on the leader's monotonic clock.
//!
//! By default a node is declared gone 1 s after its session closes (process exit), or after 3 s
//! without a heartbeat (freeze or network partition). A new leader gives every node 3 s to
//! reconnect. A false positive causes a short interruption but no data loss, because the old owner
//! is fenced in Kafka.

use tidewire_shared::NodeName;

use crate::command::DrainCause;
use crate::observed::{Observed, Session};
use crate::outcome::{Rejection, RejectionCode};
use crate::state::{ClusterState, Node};

/// Control plane timeouts and intervals, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// How often nodes send heartbeats.
    pub heartbeat_ms: u64,
    /// A node is gone this long after its session closed.
    pub gone_after_close_ms: u64,
    /// A node is gone this long after its last heartbeat.
    pub gone_after_silence_ms: u64,
    /// Grace period for nodes to reconnect after a leader election or a leader stall.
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

impl Default for Timing {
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

/// A node's liveness as seen by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeLiveness {
    /// Heartbeats arrive on time.
    Live,
    /// Heartbeats are overdue, but the node may still recover.
    Silent,
    /// The node is considered failed, and its shards are reassigned.
    Gone,
}

/// Computes a node's liveness at `now_ms` from its session.
#[must_use]
pub fn node_liveness(
    session: Option<&Session>,
    grace_from_ms: u64,
    timing: &Timing,
    now_ms: u64,
) -> NodeLiveness {
    let since = |then: u64| now_ms.saturating_sub(then);
    let grace = since(grace_from_ms) < timing.leader_grace_ms;
    let Some(session) = session else {
        return if grace { NodeLiveness::Silent } else { NodeLiveness::Gone };
    };
    if let Some(closed_ms) = session.closed_ms {
        let gone = since(closed_ms) >= timing.gone_after_close_ms;
        return if gone { NodeLiveness::Gone } else { NodeLiveness::Silent };
    }
    let silence = since(session.last_heartbeat_ms);
    if silence >= timing.gone_after_silence_ms && !grace {
        NodeLiveness::Gone
    } else if silence >= timing.heartbeat_ms.saturating_mul(3) {
        NodeLiveness::Silent
    } else {
        NodeLiveness::Live
    }
}

/// Returns whether a process's lease has certainly expired, so that its unfenced shards can be
/// reassigned.
///
/// If another process now uses the node name, the old process is assumed to have sent heartbeats
/// until the new session opened.
#[must_use]
pub fn lease_expired(
    session: Option<&Session>,
    instance: u64,
    grace_from_ms: u64,
    timing: &Timing,
    now_ms: u64,
) -> bool {
    let last_heartbeat_ms = match session {
        Some(session) if session.instance == instance => session.last_heartbeat_ms,
        Some(session) => session.opened_ms,
        None => grace_from_ms,
    };
    now_ms.saturating_sub(last_heartbeat_ms) >= timing.reassign_ms
}

/// Returns whether the leader may renew leases, which requires recent contact with a quorum.
///
/// `quorum_acked_ms` is the send time of the latest message acknowledged by a quorum.
#[must_use]
pub fn may_renew(quorum_acked_ms: Option<u64>, timing: &Timing, now_ms: u64) -> bool {
    quorum_acked_ms.is_some_and(|acked| now_ms.saturating_sub(acked) < timing.quorum_ms)
}

/// Checks that a process may register under `name`. Only one process at a time may use a node name.
///
/// # Errors
///
/// [`RejectionCode::AlreadyExists`] if another process has an active session under that name.
pub fn admit(
    observed: &Observed,
    name: &NodeName,
    instance: u64,
    now_ms: u64,
) -> Result<(), Rejection> {
    let name_in_use = observed.session(name).is_some_and(|session| {
        session.instance != instance
            && session.closed_ms.is_none()
            && observed.liveness(name, now_ms) != NodeLiveness::Gone
    });
    if name_in_use {
        let message = "another process is running under this name; stop it or choose another name";
        return Err(Rejection::new(
            RejectionCode::AlreadyExists,
            format_args!("node {name}"),
            message,
        ));
    }
    Ok(())
}

/// The node status shown in listings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeState {
    /// Accepts shards.
    Ready,
    /// Heartbeats are overdue.
    Silent,
    /// Shards are being moved off the node.
    Draining,
    /// Owns no shards and accepts none.
    Drained,
    /// Considered failed.
    Gone,
}

impl NodeState {
    /// Returns the name used in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Silent => "silent",
            Self::Draining => "draining",
            Self::Drained => "drained",
            Self::Gone => "gone",
        }
    }
}

/// Returns the status of a node for listings.
#[must_use]
pub fn node_state(
    state: &ClusterState,
    observed: &Observed,
    node: &Node,
    now_ms: u64,
) -> NodeState {
    match (observed.liveness(node.name(), now_ms), node.drain()) {
        (NodeLiveness::Gone, _) => NodeState::Gone,
        (NodeLiveness::Silent, _) => NodeState::Silent,
        (NodeLiveness::Live, None) => NodeState::Ready,
        (NodeLiveness::Live, Some(DrainCause::Asked | DrainCause::Leaving)) => {
            if state.load_of(node.name()) == 0 { NodeState::Drained } else { NodeState::Draining }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(last_heartbeat_ms: u64, closed_ms: Option<u64>) -> Session {
        Session {
            instance: 1,
            supported_version: 1,
            opened_ms: 0,
            flapping_since_ms: 0,
            closed_ms,
            last_heartbeat_ms,
            shards: None,
        }
    }

    fn liveness_at(session: Option<&Session>, now_ms: u64) -> NodeLiveness {
        node_liveness(session, 0, &Timing::default(), now_ms)
    }

    #[test]
    fn closed_session_is_gone_after_one_second() {
        let closed = session(10_000, Some(10_000));
        assert_eq!(liveness_at(Some(&closed), 10_999), NodeLiveness::Silent);
        assert_eq!(liveness_at(Some(&closed), 11_000), NodeLiveness::Gone);
    }

    #[test]
    fn silent_session_is_gone_after_three_seconds() {
        let silent = session(10_000, None);
        assert_eq!(liveness_at(Some(&silent), 11_499), NodeLiveness::Live);
        assert_eq!(liveness_at(Some(&silent), 12_999), NodeLiveness::Silent);
        assert_eq!(liveness_at(Some(&silent), 13_000), NodeLiveness::Gone);
    }

    #[test]
    fn new_leader_grants_three_second_grace_period() {
        assert_eq!(liveness_at(None, 2_999), NodeLiveness::Silent);
        assert_eq!(liveness_at(None, 3_000), NodeLiveness::Gone);
    }

    #[test]
    fn backwards_clock_marks_no_node_gone() {
        assert_eq!(liveness_at(Some(&session(10_000, None)), 9_000), NodeLiveness::Live);
        assert_eq!(liveness_at(Some(&session(10_000, Some(10_000))), 9_000), NodeLiveness::Silent);
    }

    #[test]
    fn unfenced_owner_keeps_shard_until_lease_expires() {
        let timing = Timing::default();
        let expired = |session: Option<&Session>, instance, now_ms| {
            lease_expired(session, instance, 1_000, &timing, now_ms)
        };
        let closed = session(10_000, Some(10_000));
        assert!(!expired(Some(&closed), 1, 16_999) && expired(Some(&closed), 1, 17_000));
        // Another process took the name, so the lease is counted from the start of its session.
        let other = Session { opened_ms: 12_000, ..session(30_000, None) };
        assert!(!expired(Some(&other), 2, 18_999) && expired(Some(&other), 2, 19_000));
        // A new leader has no session for the node yet.
        assert!(!expired(None, 1, 7_999) && expired(None, 1, 8_000));
    }

    #[test]
    fn lease_renewal_requires_quorum() {
        let timing = Timing::default();
        assert!(may_renew(Some(10_000), &timing, 11_999));
        assert!(!may_renew(Some(10_000), &timing, 12_000));
        assert!(!may_renew(None, &timing, 0));
    }
}
