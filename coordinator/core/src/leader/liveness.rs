//! Node failure detection and lease timing, based on the leader's monotonic clock.
//!
//! By default a node is declared gone 250 ms after its process has exited, 1 s after its session
//! closes for another reason, or after 3 s without a heartbeat (freeze or network partition). A new
//! leader gives every node 3 s to reconnect. A false positive causes a short interruption but no
//! data loss, because the old owner is fenced in Kafka.

use super::session::NodeSession;
use super::timing::LeaderTiming;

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
    session: Option<&NodeSession>,
    grace_from_ms: u64,
    timing: &LeaderTiming,
    now_ms: u64,
) -> NodeLiveness {
    let since = |then: u64| now_ms.saturating_sub(then);
    let grace = since(grace_from_ms) < timing.leader_grace_ms;
    let Some(session) = session else {
        return if grace { NodeLiveness::Silent } else { NodeLiveness::Gone };
    };
    if let Some(closed_ms) = session.closed_ms {
        // A live node closes its connection too if the leader has not been answering.
        let wait_ms = if session.has_exited && !grace {
            timing.gone_after_exit_ms()
        } else {
            timing.gone_after_close_ms
        };
        let gone = since(closed_ms) >= wait_ms;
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
    session: Option<&NodeSession>,
    instance: u64,
    grace_from_ms: u64,
    timing: &LeaderTiming,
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
pub fn may_renew(quorum_acked_ms: Option<u64>, timing: &LeaderTiming, now_ms: u64) -> bool {
    quorum_acked_ms.is_some_and(|acked| now_ms.saturating_sub(acked) < timing.quorum_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(last_heartbeat_ms: u64, closed_ms: Option<u64>) -> NodeSession {
        NodeSession {
            instance: 1,
            supported_version: 1,
            location: Default::default(),
            clock: Default::default(),
            opened_ms: 0,
            flapping_since_ms: 0,
            closed_ms,
            has_exited: false,
            last_heartbeat_ms,
            shards: None,
        }
    }

    fn liveness_at(session: Option<&NodeSession>, now_ms: u64) -> NodeLiveness {
        node_liveness(session, 0, &LeaderTiming::default(), now_ms)
    }

    #[test]
    fn closed_session_is_gone_after_one_second() {
        let closed = session(10_000, Some(10_000));
        assert_eq!(liveness_at(Some(&closed), 10_999), NodeLiveness::Silent);
        assert_eq!(liveness_at(Some(&closed), 11_000), NodeLiveness::Gone);
    }

    #[test]
    fn exited_process_is_gone_sooner_unless_the_leader_is_new_or_has_stalled() {
        let exited = NodeSession { has_exited: true, ..session(10_000, Some(10_000)) };
        assert_eq!(liveness_at(Some(&exited), 10_249), NodeLiveness::Silent);
        assert_eq!(liveness_at(Some(&exited), 10_250), NodeLiveness::Gone);

        let after_stall = node_liveness(Some(&exited), 10_000, &LeaderTiming::default(), 10_999);
        assert_eq!(after_stall, NodeLiveness::Silent);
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
        let timing = LeaderTiming::default();
        let expired = |session: Option<&NodeSession>, instance, now_ms| {
            lease_expired(session, instance, 1_000, &timing, now_ms)
        };
        let closed = session(10_000, Some(10_000));
        assert!(!expired(Some(&closed), 1, 16_999) && expired(Some(&closed), 1, 17_000));
        // Another process took the name, so the lease is counted from the start of its session.
        let other = NodeSession { opened_ms: 12_000, ..session(30_000, None) };
        assert!(!expired(Some(&other), 2, 18_999) && expired(Some(&other), 2, 19_000));
        // A new leader has no session for the node yet.
        assert!(!expired(None, 1, 7_999) && expired(None, 1, 8_000));
    }

    #[test]
    fn lease_renewal_requires_quorum() {
        let timing = LeaderTiming::default();
        assert!(may_renew(Some(10_000), &timing, 11_999));
        assert!(!may_renew(Some(10_000), &timing, 12_000));
        assert!(!may_renew(None, &timing, 0));
    }
}
