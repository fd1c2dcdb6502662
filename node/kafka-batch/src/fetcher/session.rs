//! The fetch session with one broker (KIP-227). In a session, a request lists only the partitions
//! whose position has changed, and a response only the partitions that have new data or offsets.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{FetchRequest, FetchResponse, TopicName};
use tidewire_kafka::{Code, KafkaError, Settings, SourceLimits};
use uuid::Uuid;

pub(super) const READ_COMMITTED: i8 = 1;
/// The session epoch of a fetch that neither uses nor creates a session.
const NO_SESSION: i32 = -1;

/// The sizes and the wait of every fetch.
#[derive(Debug)]
pub(super) struct FetchLimits {
    pub(super) wait: Duration,
    min_bytes: i32,
    max_bytes: i32,
    partition_bytes: i32,
}

impl FetchLimits {
    pub(super) fn new(settings: &Settings, defaults: &SourceLimits) -> Self {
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
}

/// A partition to fetch.
pub(super) struct Wanted<'a> {
    pub(super) slot: usize,
    pub(super) topic: &'a TopicName,
    pub(super) topic_id: Uuid,
    pub(super) partition: i32,
    pub(super) offset: i64,
    pub(super) leader_epoch: i32,
}

/// A request, and the versions in which it can be sent. Version 13 names topics by ID.
pub(super) struct Fetch {
    pub(super) request: FetchRequest,
    pub(super) versions: &'static [i16],
}

impl Fetch {
    /// Creates a request that does not wait, and leaves the broker's session as it is.
    pub(super) fn of_backlog(
        wanted: &[Wanted<'_>],
        limits: &FetchLimits,
        rack: Option<&str>,
    ) -> Self {
        Self::without_session(wanted, limits, rack, has_ids(wanted))
    }

    fn without_session(
        wanted: &[Wanted<'_>],
        limits: &FetchLimits,
        rack: Option<&str>,
        has_ids: bool,
    ) -> Self {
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

        let request = FetchRequest::default()
            .with_max_wait_ms(0)
            .with_min_bytes(limits.min_bytes)
            .with_max_bytes(limits.max_bytes)
            .with_isolation_level(READ_COMMITTED)
            .with_rack_id(rack.unwrap_or_default().to_owned().into())
            .with_session_epoch(NO_SESSION)
            .with_topics(topics.collect());
        Self { request, versions: if has_ids { &[13, 11] } else { &[11] } }
    }
}

fn has_ids(wanted: &[Wanted<'_>]) -> bool {
    wanted.iter().all(|partition| !partition.topic_id.is_nil())
}

#[derive(Debug, Default)]
pub(super) struct Session {
    /// The session ID, or 0 if the broker has granted no session.
    id: i32,
    /// The session epoch of the next request. 0 asks for a new session.
    epoch: i32,
    /// The offset and leader epoch that the broker knows for each slot.
    known: BTreeMap<usize, (i64, i32)>,
    full_requests: usize,
    /// Whether the latest response was empty because a quota throttles the client.
    pub(super) is_withheld: bool,
}

impl Session {
    /// Returns the next request. `wanted` is sorted by slot. With a `rack`, the leader may redirect
    /// the client to a follower.
    pub(super) fn request(
        &mut self,
        mut wanted: Vec<Wanted<'_>>,
        limits: &FetchLimits,
        rack: Option<&str>,
    ) -> Fetch {
        let has_ids = has_ids(&wanted);
        if self.epoch == 0 || !self.known.keys().eq(wanted.iter().map(|it| &it.slot)) {
            self.epoch = 0;
            self.full_requests += 1;
            self.known.clear();
            // Each full request starts with another partition, because the first partitions can
            // fill a response. Within a session, the broker rotates them itself.
            let first = self.full_requests % wanted.len().max(1);
            wanted.rotate_left(first);
        }

        wanted.retain(|partition| {
            let position = (partition.offset, partition.leader_epoch);
            self.known.insert(partition.slot, position) != Some(position)
        });

        let mut fetch = Fetch::without_session(&wanted, limits, rack, has_ids);
        fetch.request.max_wait_ms = i32::try_from(limits.wait.as_millis()).unwrap_or(i32::MAX);
        fetch.request.session_id = self.id;
        fetch.request.session_epoch = self.epoch;
        fetch
    }

    /// Returns the number of partitions in the session.
    pub(super) fn partitions(&self) -> usize {
        self.known.len()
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
        self.epoch = if self.id == 0 { 0 } else { self.epoch.checked_add(1).unwrap_or(1) };
        self.is_withheld = response.throttle_time_ms > 0 && response.responses.is_empty();
        Ok(!self.is_withheld)
    }
}
