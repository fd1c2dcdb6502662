//! The fetch session with one broker (KIP-227). In a session, a request lists only the partitions
//! whose position has changed, and a response only the partitions that have new data or offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use kafka_protocol::messages::{FetchRequest, FetchResponse, TopicName};
use tidewire_kafka::{Code, KafkaError, KafkaSettings, SourceLimits};
use uuid::Uuid;

use super::activity::{MAX_BUSY_WAIT, SessionKind};

pub(super) const READ_COMMITTED: i8 = 1;

/// The sizes and the wait of a fetch.
#[derive(Clone, Copy, Debug)]
pub(super) struct FetchLimits {
    pub(super) wait: Duration,
    min_bytes: i32,
    max_bytes: i32,
    partition_bytes: i32,
}

impl FetchLimits {
    pub(super) fn new(settings: &KafkaSettings, defaults: &SourceLimits) -> Self {
        let bytes = |key, default: u64| {
            i32::try_from(settings.property(key).unwrap_or(default)).unwrap_or(i32::MAX)
        };
        Self {
            wait: settings.fetch_wait().unwrap_or(defaults.fetch_wait),
            min_bytes: bytes("fetch.min.bytes", 1),
            max_bytes: bytes("fetch.max.bytes", defaults.fetch_bytes),
            partition_bytes: bytes("fetch.message.max.bytes", defaults.partition_bytes),
        }
    }

    pub(super) fn of_session(self, kind: SessionKind) -> Self {
        match kind {
            SessionKind::Main => self,
            SessionKind::Busy => Self { wait: self.wait.min(MAX_BUSY_WAIT), ..self },
        }
    }
}

/// A partition to fetch.
pub(super) struct WantedPartition<'a> {
    pub(super) slot: usize,
    pub(super) topic: &'a TopicName,
    pub(super) topic_id: Uuid,
    pub(super) partition: i32,
    pub(super) offset: i64,
    pub(super) leader_epoch: i32,
}

/// A request, and the versions in which it can be sent. Version 13 names topics by ID.
pub(super) struct VersionedFetch {
    pub(super) request: FetchRequest,
    pub(super) versions: &'static [i16],
}

/// A partition as the broker's session has it.
#[derive(Debug)]
struct CachedPartition {
    topic: TopicName,
    topic_id: Uuid,
    partition: i32,
    offset: i64,
    leader_epoch: i32,
}

#[derive(Debug, Default)]
pub(super) struct FetchSession {
    /// The session ID, or 0 if the broker has granted no session.
    id: i32,
    /// The session epoch of the next request. 0 asks for a new session.
    epoch: i32,
    /// The partitions of the session, by slot.
    cached: BTreeMap<usize, CachedPartition>,
    /// Whether the session names topics by ID. A broker refuses a change of that.
    has_ids: bool,
    /// The number of requests that have asked for a new session, and so listed all partitions.
    full_requests: usize,
    /// Whether the latest response was empty because a quota throttles the client.
    pub(super) is_withheld: bool,
}

impl FetchSession {
    /// Returns the next request. With a `rack`, the leader may redirect
    /// the client to a follower.
    pub(super) fn request(
        &mut self,
        mut wanted: Vec<WantedPartition<'_>>,
        limits: &FetchLimits,
        rack: Option<&str>,
    ) -> VersionedFetch {
        let has_ids = wanted.iter().all(|partition| !partition.topic_id.is_nil());
        if self.epoch == 0 || has_ids != self.has_ids {
            self.epoch = 0;
            self.has_ids = has_ids;
            self.full_requests += 1;
            self.cached.clear();
            // Each full request starts with another partition, because the first partitions can
            // fill a response. Within a session, the broker rotates them itself.
            let first = self.full_requests % wanted.len().max(1);
            wanted.rotate_left(first);
        }

        let forgotten = self.forget_others(&wanted);
        // Omit the partitions whose position the broker's session already has.
        wanted.retain(|partition| !self.is_cached(partition));
        for partition in &wanted {
            self.cache(partition);
        }
        let request = FetchRequest::default()
            .with_session_id(self.id)
            .with_session_epoch(self.epoch)
            .with_max_wait_ms(i32::try_from(limits.wait.as_millis()).unwrap_or(i32::MAX))
            .with_min_bytes(limits.min_bytes)
            .with_max_bytes(limits.max_bytes)
            .with_isolation_level(READ_COMMITTED)
            .with_rack_id(rack.unwrap_or_default().to_owned().into())
            .with_topics(fetch_topics(&wanted, limits))
            .with_forgotten_topics_data(forgotten);
        VersionedFetch { request, versions: if has_ids { &[13, 11] } else { &[11] } }
    }

    /// Removes the partitions that are not `wanted`, and returns them for the request.
    fn forget_others(&mut self, wanted: &[WantedPartition<'_>]) -> Vec<ForgottenTopic> {
        let slots: BTreeSet<_> = wanted.iter().map(|partition| partition.slot).collect();
        let removed = self.cached.extract_if(.., |slot, _| !slots.contains(slot));
        let mut by_topic = BTreeMap::<_, Vec<_>>::new();
        for (_, CachedPartition { topic, topic_id, partition, .. }) in removed {
            by_topic.entry((topic, topic_id)).or_default().push(partition);
        }
        let topics = by_topic.into_iter().map(|((topic, topic_id), partitions)| {
            ForgottenTopic::default()
                .with_topic(topic)
                .with_topic_id(topic_id)
                .with_partitions(partitions)
        });
        topics.collect()
    }

    /// Whether the broker's session has the partition at this offset and leader epoch.
    fn is_cached(&self, wanted: &WantedPartition<'_>) -> bool {
        self.cached.get(&wanted.slot).is_some_and(|cached| {
            cached.offset == wanted.offset && cached.leader_epoch == wanted.leader_epoch
        })
    }

    /// Notes the position that a request is about to give to the broker's session.
    fn cache(&mut self, wanted: &WantedPartition<'_>) {
        let &WantedPartition { slot, topic, topic_id, partition, offset, leader_epoch } = wanted;
        let topic = topic.clone();
        self.cached
            .insert(slot, CachedPartition { topic, topic_id, partition, offset, leader_epoch });
    }

    /// Updates the session from a response. Returns `false` if the response does not describe the
    /// partitions, because the session was evicted or a quota has emptied the response.
    pub(super) fn advance(&mut self, response: &FetchResponse) -> Result<bool, KafkaError> {
        let is_evicted =
            [Code::FetchSessionIdNotFound as i16, Code::InvalidFetchSessionEpoch as i16]
                .contains(&response.error_code);
        if is_evicted && self.epoch != 0 {
            self.id = 0;
            self.epoch = 0;
            return Ok(false);
        }
        KafkaError::check(response.error_code)?;
        self.id = response.session_id;
        // The epoch wraps to 1, because 0 would ask for a new session.
        self.epoch = if self.id == 0 { 0 } else { self.epoch.checked_add(1).unwrap_or(1) };
        self.is_withheld = response.throttle_time_ms > 0 && response.responses.is_empty();
        Ok(!self.is_withheld)
    }
}

fn fetch_topics(wanted: &[WantedPartition<'_>], limits: &FetchLimits) -> Vec<FetchTopic> {
    let topics = wanted.chunk_by(|a, b| a.topic == b.topic).map(|of_topic| {
        let partitions = of_topic.iter().map(|wanted| {
            FetchPartition::default()
                .with_partition(wanted.partition)
                .with_current_leader_epoch(wanted.leader_epoch)
                .with_fetch_offset(wanted.offset)
                .with_partition_max_bytes(limits.partition_bytes)
        });
        FetchTopic::default()
            .with_topic(of_topic[0].topic.clone())
            .with_topic_id(of_topic[0].topic_id)
            .with_partitions(partitions.collect())
    });
    topics.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::topic_name;

    /// Returns the epoch, the listed partitions and the forgotten ones of the next request.
    fn exchange(session: &mut FetchSession, offsets: &[(i32, i64)]) -> (i32, Vec<i32>, Vec<i32>) {
        let topic = topic_name("orders");
        let wanted = offsets.iter().map(|&(partition, offset)| WantedPartition {
            slot: usize::try_from(partition).unwrap(),
            topic: &topic,
            topic_id: Uuid::nil(),
            partition,
            offset,
            leader_epoch: 0,
        });
        let limits =
            FetchLimits { wait: Duration::ZERO, min_bytes: 1, max_bytes: 1, partition_bytes: 1 };
        let request = session.request(wanted.collect(), &limits, None).request;
        assert!(session.advance(&FetchResponse::default().with_session_id(7)).unwrap());

        let listed = request.topics.iter().flat_map(|topic| &topic.partitions);
        let forgotten = request.forgotten_topics_data.iter().flat_map(|topic| &topic.partitions);
        (
            request.session_epoch,
            listed.map(|listed| listed.partition).collect(),
            forgotten.copied().collect(),
        )
    }

    #[test]
    fn partitions_join_and_leave_without_a_full_request() {
        let session = &mut FetchSession::default();
        assert_eq!(exchange(session, &[(0, 5), (1, 5)]), (0, vec![1, 0], vec![]));
        assert_eq!(exchange(session, &[(0, 5), (1, 6)]), (1, vec![1], vec![]));
        assert_eq!(exchange(session, &[(0, 5), (2, 5)]), (2, vec![2], vec![1]));
        assert_eq!(exchange(session, &[(0, 5), (1, 6), (2, 5)]), (3, vec![1], vec![]));
    }
}
