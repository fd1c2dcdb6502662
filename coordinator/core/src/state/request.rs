//! Request IDs, and the stored digests and outcomes that make client requests idempotent.

use std::fmt;
use std::str::FromStr;

use rpds::QueueSync;
use serde::{Deserialize, Serialize};

use super::collections::SharedMap;
use super::outcome::{ApplyResult, CommandOutcome, CommandRejection};

/// Maximum number of requests kept for deduplication.
pub const MAX_REQUEST_OUTCOMES: usize = 10_000;

/// The idempotency key of a client request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct RequestId(String);

/// The error for a request ID that is not 1 to 64 printable ASCII characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a request ID must be 1 to 64 printable ASCII characters")]
pub struct InvalidRequestId;

impl RequestId {
    /// Returns the ID as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for RequestId {
    type Error = InvalidRequestId;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let valid = (1..=64).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_graphic());
        if valid { Ok(Self(text)) } else { Err(InvalidRequestId) }
    }
}

impl FromStr for RequestId {
    type Err = InvalidRequestId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::try_from(text.to_owned())
    }
}

impl From<RequestId> for String {
    fn from(id: RequestId) -> Self {
        id.0
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A digest of a request's method and fields, which tells a retry from another request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestDigest(pub [u8; 16]);

/// Recent requests, evicted oldest first. Each has a digest, an outcome, or both.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecentRequests {
    order: QueueSync<RequestId>,
    outcomes: SharedMap<RequestId, ApplyResult>,
    /// Stored by [`StateV14`](super::stored::StateV14).
    #[serde(skip)]
    pub(super) digests: SharedMap<RequestId, RequestDigest>,
}

impl RecentRequests {
    pub(crate) fn outcome(&self, id: &RequestId) -> Option<&ApplyResult> {
        self.outcomes.get(id)
    }

    /// Binds an unused ID to a request. An ID with only an outcome is from before cluster version
    /// 8. It stays unbound, because a retry cannot be told from another request.
    pub(crate) fn claim(&mut self, id: &RequestId, digest: RequestDigest) -> ApplyResult {
        if !self.contains(id) {
            self.enqueue(id);
            self.digests.insert_mut(id.clone(), digest);
            return Ok(CommandOutcome::Done);
        }
        match self.digests.get(id) {
            Some(first) if *first != digest => Err(CommandRejection::request_id_reused()),
            Some(_) | None => Ok(CommandOutcome::Unchanged),
        }
    }

    pub(crate) fn record(&mut self, id: RequestId, outcome: ApplyResult) {
        if !self.contains(&id) {
            self.enqueue(&id);
        }
        self.outcomes.insert_mut(id, outcome);
    }

    fn contains(&self, id: &RequestId) -> bool {
        self.outcomes.contains_key(id) || self.digests.contains_key(id)
    }

    fn enqueue(&mut self, id: &RequestId) {
        self.order.enqueue_mut(id.clone());
        while self.order.len() > MAX_REQUEST_OUTCOMES
            && let Some(oldest) = self.order.peek()
        {
            self.outcomes.remove_mut(oldest);
            self.digests.remove_mut(oldest);
            self.order.dequeue_mut();
        }
    }

    pub(crate) fn is_consistent(&self) -> bool {
        let without_outcome = self.digests.keys().filter(|id| !self.outcomes.contains_key(*id));
        self.order.len() <= MAX_REQUEST_OUTCOMES
            && self.order.len() == self.outcomes.size() + without_outcome.count()
            && self.order.iter().all(|id| self.contains(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: RequestDigest = RequestDigest([1; 16]);
    const OTHER: RequestDigest = RequestDigest([2; 16]);

    fn id(number: usize) -> RequestId {
        format!("r-{number}").parse().expect("an ID")
    }

    #[test]
    fn id_belongs_to_its_first_request_until_it_is_evicted_with_its_outcome() {
        let mut requests = RecentRequests::default();
        assert_eq!(requests.claim(&id(0), FIRST), Ok(CommandOutcome::Done));
        requests.record(id(0), Ok(CommandOutcome::Done));
        for number in 1..MAX_REQUEST_OUTCOMES {
            requests.claim(&id(number), FIRST).expect("an unused ID");
        }
        assert_eq!(requests.claim(&id(0), FIRST), Ok(CommandOutcome::Unchanged));
        assert_eq!(requests.claim(&id(0), OTHER), Err(CommandRejection::request_id_reused()));

        requests.claim(&id(MAX_REQUEST_OUTCOMES), FIRST).expect("an unused ID");
        assert_eq!(requests.outcome(&id(0)), None);
        assert_eq!(requests.claim(&id(0), OTHER), Ok(CommandOutcome::Done));
        assert!(requests.is_consistent());
    }

    #[test]
    fn request_from_before_the_upgrade_can_be_retried() {
        let mut requests = RecentRequests::default();
        requests.record(id(0), Ok(CommandOutcome::Done));
        for digest in [OTHER, FIRST] {
            assert_eq!(requests.claim(&id(0), digest), Ok(CommandOutcome::Unchanged));
        }
    }
}
