//! Spaces out the requests for a consumer group that the brokers keep denying.
//!
//! Each denied request costs a new client, and librdkafka never frees about 300 bytes of a denied
//! coordinator lookup (docs/adr/0071-wrap-librdkafka-directly.md).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidewire_copy::facts::AclOperation;

/// A request waits for the time since the first denial, divided by this. An ACL that is granted
/// soon therefore takes effect at once.
const PAUSE_DIVISOR: u32 = 10;
const MAX_PAUSE: Duration = Duration::from_mins(5);
/// A denial is forgotten after this long without a request.
const RETENTION: Duration = Duration::from_hours(1);

/// The operations on groups whose last request was denied.
#[derive(Debug, Default)]
pub(super) struct GroupDenials(BTreeMap<(String, AclOperation), Denial>);

#[derive(Debug)]
struct Denial {
    first_at: Instant,
    latest_at: Instant,
}

impl GroupDenials {
    /// Whether the caller should assume another denial instead of sending a request.
    pub(super) fn is_paused(&self, group: &str, operation: AclOperation, now: Instant) -> bool {
        self.0.get(&(group.to_owned(), operation)).is_some_and(|denial| {
            let pause = denial.latest_at.duration_since(denial.first_at) / PAUSE_DIVISOR;
            now.duration_since(denial.latest_at) < pause.min(MAX_PAUSE)
        })
    }

    pub(super) fn record(&mut self, group: &str, operation: AclOperation, now: Instant) {
        self.0.retain(|_, denial| now.duration_since(denial.latest_at) < RETENTION);
        self.0
            .entry((group.to_owned(), operation))
            .or_insert(Denial { first_at: now, latest_at: now })
            .latest_at = now;
    }

    pub(super) fn clear(&mut self, group: &str, operation: AclOperation) {
        self.0.remove(&(group.to_owned(), operation));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lasting_denial_is_retried_less_often_until_a_request_succeeds() {
        let mut denials = GroupDenials::default();
        let start = Instant::now();
        let mut requests = Vec::new();
        for second in (0..86_400).step_by(5) {
            let now = start + Duration::from_secs(second);
            if !denials.is_paused("billing", AclOperation::Describe, now) {
                denials.record("billing", AclOperation::Describe, now);
                requests.push(second);
            }
        }
        assert_eq!(requests[..4], [0, 5, 10, 15]);
        assert!(requests.len() < 350, "{} requests", requests.len());
        assert!(requests.windows(2).all(|pair| pair[1] - pair[0] <= 300));

        let now = start + Duration::from_secs(*requests.last().unwrap());
        assert!(denials.is_paused("billing", AclOperation::Describe, now));
        assert!(!denials.is_paused("billing", AclOperation::Delete, now));
        assert!(!denials.is_paused("shipping", AclOperation::Describe, now));
        denials.clear("billing", AclOperation::Describe);
        assert!(!denials.is_paused("billing", AclOperation::Describe, now));
    }
}
