//! Translates consumer group offsets from the source to the target, so that consumers can migrate.
//!
//! Groups in use on the target are not modified. Kafka rejects commits for a group with active
//! members, and offsets that consumers committed earlier are recognized by their commit metadata.

pub(super) mod commit;
pub(crate) mod failback;
pub(super) mod search;
pub(super) mod sync;
mod tail;
pub(super) mod translator;

use std::time::Duration;

/// Timeout of one broker request.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A source partition and its target topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PartitionPair<'l> {
    topic: &'l str,
    partition: u32,
    target_topic: &'l str,
}

impl PartitionPair<'_> {
    fn key(&self) -> (String, u32) {
        (self.topic.to_owned(), self.partition)
    }

    fn target_key(&self) -> (String, u32) {
        (self.target_topic.to_owned(), self.partition)
    }

    fn reversed(self) -> Self {
        Self { topic: self.target_topic, target_topic: self.topic, ..self }
    }
}
