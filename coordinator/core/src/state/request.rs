//! Request IDs, and the stored outcomes that make client requests idempotent.

use std::fmt;
use std::str::FromStr;

use rpds::QueueSync;
use serde::{Deserialize, Serialize};

use super::collections::SharedMap;
use super::outcome::{CommandOutcome, CommandRejection};

/// Maximum number of request outcomes kept for deduplication.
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

/// Recent request outcomes, evicted oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecentRequests {
    order: QueueSync<RequestId>,
    outcomes: SharedMap<RequestId, Result<CommandOutcome, CommandRejection>>,
}

impl RecentRequests {
    pub(crate) fn outcome(
        &self,
        id: &RequestId,
    ) -> Option<&Result<CommandOutcome, CommandRejection>> {
        self.outcomes.get(id)
    }

    pub(crate) fn record(
        &mut self,
        id: RequestId,
        outcome: Result<CommandOutcome, CommandRejection>,
    ) {
        if !self.outcomes.contains_key(&id) {
            self.order.enqueue_mut(id.clone());
        }
        self.outcomes.insert_mut(id, outcome);
        while self.order.len() > MAX_REQUEST_OUTCOMES
            && let Some(oldest) = self.order.peek()
        {
            self.outcomes.remove_mut(oldest);
            self.order.dequeue_mut();
        }
    }

    pub(crate) fn is_consistent(&self) -> bool {
        self.order.len() <= MAX_REQUEST_OUTCOMES
            && self.order.len() == self.outcomes.size()
            && self.order.iter().all(|id| self.outcomes.contains_key(id))
    }
}
