//! Node failure detection and lease timing, based on the leader's monotonic clock.
//!
//! By default a node is declared gone 250 ms after its process has exited, 1 s after its session
//! closes for another reason, or after 3 s without a heartbeat (freeze or network partition). A new
//! leader gives every node 3 s to reconnect. A false positive causes a short interruption but no
//! data loss, because the old owner is fenced in Kafka.

use tidewire_shared::MonotonicTime;

use super::session::NodeSession;
use super::timing::LeaderTiming;

/// A node is silent after this many heartbeat intervals without a heartbeat.
const SILENT_AFTER_HEARTBEATS: u32 = 3;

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

/// Computes a node's liveness at `now` from its session. In the grace period that starts at
/// `grace_from`, a node is not gone merely because it is silent or has no session.
#[must_use]
pub fn node_liveness(
    session: Option<&NodeSession>,
    grace_from: MonotonicTime,
    timing: &LeaderTiming,
    now: MonotonicTime,
) -> NodeLiveness {
    let is_grace_period = now.since(grace_from) < timing.leader_grace;
    let Some(session) = session else {
        return if is_grace_period { NodeLiveness::Silent } else { NodeLiveness::Gone };
    };
    if let Some(closed_at) = session.closed_at {
        // A live node closes its connection too if the leader has not been answering.
        let wait = if session.has_exited && !is_grace_period {
            timing.gone_after_exit()
        } else {
            timing.gone_after_close
        };
        let gone = now.since(closed_at) >= wait;
        return if gone { NodeLiveness::Gone } else { NodeLiveness::Silent };
    }
    let silence = now.since(session.last_heartbeat_at);
    if silence >= timing.gone_after_silence && !is_grace_period {
        NodeLiveness::Gone
    } else if silence >= timing.heartbeat.saturating_mul(SILENT_AFTER_HEARTBEATS) {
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
    grace_from: MonotonicTime,
    timing: &LeaderTiming,
    now: MonotonicTime,
) -> bool {
    let last_heartbeat_at = match session {
        Some(session) if session.instance == instance => session.last_heartbeat_at,
        Some(session) => session.opened_at,
        None => grace_from,
    };
    now.since(last_heartbeat_at) >= timing.reassign
}

/// Returns whether the leader may renew leases, which requires recent contact with a quorum.
///
/// `quorum_acked_at` is the send time of the latest message acknowledged by a quorum.
#[must_use]
pub fn may_renew(
    quorum_acked_at: Option<MonotonicTime>,
    timing: &LeaderTiming,
    now: MonotonicTime,
) -> bool {
    quorum_acked_at.is_some_and(|acked| now.since(acked) < timing.quorum)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: i64) -> MonotonicTime {
        MonotonicTime::from_millis(millis)
    }

    fn session(last_heartbeat: i64, closed: Option<i64>) -> NodeSession {
        NodeSession {
            instance: 1,
            supported_version: 1,
            location: Default::default(),
            clock: Default::default(),
            opened_at: at(0),
            flapping_since: at(0),
            closed_at: closed.map(at),
            has_exited: false,
            last_heartbeat_at: at(last_heartbeat),
            shards: None,
        }
    }

    fn liveness_at(session: Option<&NodeSession>, millis: i64) -> NodeLiveness {
        node_liveness(session, at(0), &LeaderTiming::default(), at(millis))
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

        let after_stall =
            node_liveness(Some(&exited), at(10_000), &LeaderTiming::default(), at(10_999));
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
        let expired = |session: Option<&NodeSession>, instance, millis| {
            lease_expired(session, instance, at(1_000), &timing, at(millis))
        };
        let closed = session(10_000, Some(10_000));
        assert!(!expired(Some(&closed), 1, 16_999) && expired(Some(&closed), 1, 17_000));
        // Another process took the name, so the lease is counted from the start of its session.
        let other = NodeSession { opened_at: at(12_000), ..session(30_000, None) };
        assert!(!expired(Some(&other), 2, 18_999) && expired(Some(&other), 2, 19_000));
        // A new leader has no session for the node yet.
        assert!(!expired(None, 1, 7_999) && expired(None, 1, 8_000));
    }

    #[test]
    fn lease_renewal_requires_quorum() {
        let timing = LeaderTiming::default();
        assert!(may_renew(Some(at(10_000)), &timing, at(11_999)));
        assert!(!may_renew(Some(at(10_000)), &timing, at(12_000)));
        assert!(!may_renew(None, &timing, at(0)));
    }
}
