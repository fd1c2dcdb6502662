//! Decides how long a follower may serve a partition in place of its leader (KIP-392).

use std::time::{Duration, Instant};

/// How long a follower may take to offer an offset that its leader has. A healthy follower learns
/// the high watermark within `replica.fetch.wait.max.ms`, by default 500 ms.
const LAG_TIMEOUT: Duration = Duration::from_secs(5);
/// How many checks a follower may fail before it counts as lagging. Elapsed time alone does not
/// show a lag, because the caller may have paused the fetcher.
const LAG_CHECKS: u32 = 3;
/// How long a follower is used before the leader chooses again, because replicas move between
/// brokers.
const LEASE: Duration = Duration::from_secs(300);

/// What to do after the leader has reported its end offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FollowerVerdict {
    Continue,
    LeaseExpired,
    Lagging,
}

/// An end offset of the leader that the follower has not reached.
#[derive(Debug)]
struct Awaited {
    offset: i64,
    since: Instant,
    checks: u32,
}

#[derive(Debug)]
pub(super) struct Follower {
    pub(super) broker: i32,
    /// The follower's last stable offset, from its latest response.
    pub(super) stable_offset: i64,
    chosen_at: Instant,
    awaited: Option<Awaited>,
}

impl Follower {
    pub(super) fn new(broker: i32, now: Instant) -> Self {
        Self { broker, stable_offset: -1, chosen_at: now, awaited: None }
    }

    /// Compares the follower with its leader's last stable offset. `next` is the next offset to
    /// read.
    pub(super) fn check(&mut self, leader_end: i64, next: i64, now: Instant) -> FollowerVerdict {
        let reached = self.stable_offset.max(next);
        self.awaited.take_if(|awaited| awaited.offset <= reached);
        if leader_end > reached {
            let awaited =
                self.awaited.get_or_insert(Awaited { offset: leader_end, since: now, checks: 0 });
            awaited.checks += 1;
            if awaited.checks > LAG_CHECKS && now - awaited.since >= LAG_TIMEOUT {
                return FollowerVerdict::Lagging;
            }
        }
        if now - self.chosen_at >= LEASE {
            FollowerVerdict::LeaseExpired
        } else {
            FollowerVerdict::Continue
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks once a second. `offsets` gives the leader's end, the follower's end and the position.
    fn first_verdict(offsets: impl Fn(i64) -> [i64; 3]) -> Option<(i64, FollowerVerdict)> {
        let start = Instant::now();
        let mut follower = Follower::new(1, start);
        (0..400).find_map(|second: i64| {
            let [leader_end, follower_end, next] = offsets(second);
            follower.stable_offset = follower_end;
            let now = start + Duration::from_secs(second.cast_unsigned());
            let verdict = follower.check(leader_end, next, now);
            (verdict != FollowerVerdict::Continue).then_some((second, verdict))
        })
    }

    #[test]
    fn follower_that_keeps_up_serves_until_its_lease_expires() {
        let expiry = Some((300, FollowerVerdict::LeaseExpired));
        assert_eq!(first_verdict(|second| [second + 1, second, second]), expiry, "under load");
        assert_eq!(first_verdict(|second| [9_000, 9_000, second]), expiry, "with a backlog");
        assert_eq!(first_verdict(|_| [7, 3, 7]), expiry, "after the leader served the records");
    }

    #[test]
    fn stuck_or_slow_follower_lags() {
        assert_eq!(first_verdict(|_| [8, 7, 7]), Some((5, FollowerVerdict::Lagging)));
        assert_eq!(
            first_verdict(|second| [60 + second, second, 0]),
            Some((5, FollowerVerdict::Lagging))
        );
    }

    #[test]
    fn paused_caller_does_not_make_a_follower_lag() {
        let start = Instant::now();
        let mut follower = Follower::new(1, start);
        assert_eq!(follower.check(8, 7, start), FollowerVerdict::Continue);
        assert_eq!(follower.check(8, 7, start + 10 * LAG_TIMEOUT), FollowerVerdict::Continue);
    }
}
