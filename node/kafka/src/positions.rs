//! The positions topic, which holds the authoritative progress of each shard.
//!
//! A position record is written in the same transaction as the output that it covers. Readers
//! continue to the high watermark: stopping at the last stable offset would miss a committed
//! position that follows another shard's open transaction.
//!
//! A large position is split into [parts](PositionParts), which have keys of their own. A hint is
//! the location of a position record that the coordinators know of.

mod catalog;
mod parts;
mod read;
mod scan;
mod section;
mod show;
mod topic;

use std::time::{Duration, Instant};

pub use catalog::{
    PositionDetails, catalog_key, close_detail_ranges, open_detail_range, restriction_key,
    schema_key,
};
pub use parts::{PartKind, PartsCollector, PositionParts, parse_part_key, part_key, pin_part};
use prost::Message;
pub use read::PositionRead;
pub use scan::ScannedPosition;
pub use section::PositionsSection;
pub use show::{ShownPosition, show};
use tidewire_delivery::facts::TopicFacts;
use tidewire_proto::position::v1::{PgPosition, PositionRecord, SplitPosition};
pub use tidewire_shared::documents::topic_name::POSITIONS as TOPIC;
use tidewire_shared::{Fault, PositionHint};
pub use topic::partition_of;
pub(crate) use topic::probe;

use crate::TransactionalClient as _;
use crate::config::{IsolationLevel, KafkaSettings, TRANSACTION_TIMEOUT};
use crate::ffi::ProducerRecord;
use crate::producer::TransactionalProducer;
use crate::topics::KafkaAdmin;

/// Default partition count of the positions topic.
pub const PARTITIONS: u32 = 64;

/// The key prefix of the record that lists the topics of a deleted shard. The rest of the key is
/// the shard's position key.
pub const FORMER_PREFIX: &str = "former/";
/// Longest useful timeout for [`PositionsTopic::read`]. Another shard's transaction ends within the
/// transaction timeout, and brokers check for expired transactions every 10 seconds.
pub const READ_TIMEOUT: Duration = TRANSACTION_TIMEOUT.saturating_add(Duration::from_secs(15));
/// How often a position is read before its parts count as lost.
const READ_ATTEMPTS: u32 = 3;

/// The validated positions topic of a target cluster.
#[derive(Clone, Debug)]
pub struct PositionsTopic {
    settings: KafkaSettings,
    facts: TopicFacts,
}

impl PositionsTopic {
    /// Creates the topic with `partitions` partitions if it is missing, then validates it.
    ///
    /// # Errors
    ///
    /// `TargetState`, with a repair command, if the topic's configuration can lose records.
    /// `TargetDenied`, `TargetUnreachable` or `TargetBusy` if it cannot be created or described.
    pub fn ensure(
        settings: &KafkaSettings,
        partitions: u32,
        timeout: Duration,
    ) -> Result<Self, Fault> {
        let facts = topic::ensure(settings, partitions, timeout)?;
        Ok(Self { settings: settings.clone(), facts })
    }

    /// Validates and returns the topic if it exists, without creating it.
    ///
    /// # Errors
    ///
    /// See [`Self::ensure`].
    pub fn existing(settings: &KafkaSettings, timeout: Duration) -> Result<Option<Self>, Fault> {
        let facts = topic::describe(&KafkaAdmin::new(settings)?, timeout)?;
        Ok(facts.map(|facts| Self { settings: settings.clone(), facts }))
    }

    /// Checks that the user may read and write the topic, if the brokers report that.
    ///
    /// # Errors
    ///
    /// See [`Self::ensure`].
    pub fn check_access(&self, timeout: Duration) -> Result<(), Fault> {
        probe(&KafkaAdmin::new(&self.settings)?, timeout).map(drop)
    }

    /// Returns the topic's metadata.
    #[must_use]
    pub fn facts(&self) -> &TopicFacts {
        &self.facts
    }

    /// Returns the partition of the shard with the given ordinal.
    #[must_use]
    pub fn partition_of(&self, ordinal: u64) -> u32 {
        partition_of(ordinal, self.facts.partitions)
    }

    /// Reads the latest committed record for `key`, with its catalog and its parts. Call this after
    /// InitProducerId, which ends the previous owner's open transaction, so that it waits only for
    /// other shards' transactions.
    ///
    /// # Errors
    ///
    /// `TargetHistory` if no committed record from the hint's offset onward has at least the hint's
    /// serial, the hint refers to another topic, a part is missing, or a record cannot be decoded.
    /// `TargetBusy` if a transaction stays open for `timeout`.
    pub fn read(
        &self,
        key: &str,
        partition: u32,
        hint: Option<&PositionHint>,
        timeout: Duration,
    ) -> Result<PositionRead, Fault> {
        // If the shard is running, compaction can remove a part after its position was read.
        for _ in 0..READ_ATTEMPTS {
            let read = read::read(&self.settings, &self.facts, key, partition, hint, timeout)?;
            if let Some(read) = read {
                return Ok(read);
            }
        }
        Err(read::history_error(partition, format!("is missing parts of position {key}")))
    }

    /// Fences the producer of a deleted shard and writes tombstones for its position, its parts and
    /// its catalog. The source and the topics of a PostgreSQL shard stay under [`FORMER_PREFIX`].
    ///
    /// # Errors
    ///
    /// Any error of [`TransactionalProducer`].
    pub fn erase(
        &self,
        transactional_id: &str,
        key: &str,
        partition: u32,
        timeout: Duration,
    ) -> Result<(), Fault> {
        let mut producer = TransactionalProducer::create(&self.settings, transactional_id)?;
        producer.init(timeout)?;
        let stored =
            self.scan(&[partition], IsolationLevel::Uncommitted, Instant::now() + timeout)?;
        // The keys of the shard's parts and catalog records.
        let keys = stored
            .iter()
            .map(|record| record.key.as_str())
            .filter(|stored_key| catalog::shard_of(stored_key) == Some(key));
        let topic = producer.topic(TOPIC);
        producer.begin()?;
        let last = stored.iter().find(|record| record.key == key);
        for (former_key, value) in last.map(former_writer).unwrap_or_default() {
            let key = Some(former_key.as_bytes());
            let record =
                ProducerRecord { partition, key, value: Some(&value), ..ProducerRecord::default() };
            producer.send_waiting(&topic, &record, timeout)?;
        }
        for key in keys.chain([key]) {
            let tombstone = ProducerRecord {
                partition,
                key: Some(key.as_bytes()),
                ..ProducerRecord::default()
            };
            producer.send_waiting(&topic, &tombstone, timeout)?;
        }
        producer.commit(timeout).outcome
    }
}

/// Returns the keys and values to keep for a deleted PostgreSQL shard. Of the position, only the
/// system ID remains, because a position can hold the keys of rows. Nothing remains of a
/// position that cannot be read, because it would fail every later search among the positions.
fn former_writer(last: &ScannedPosition) -> Vec<(String, Vec<u8>)> {
    let Ok(mut record) = last.record() else { return Vec::new() };
    let Some(PgPosition { system_id, .. }) = record.postgres.take() else { return Vec::new() };
    let postgres = Some(PgPosition { system_id, ..PgPosition::default() });
    let key = format!("{FORMER_PREFIX}{}", last.key);
    if last.parts.is_empty() {
        return vec![(key, PositionRecord { postgres, ..record }.encode_to_vec())];
    }

    let mut parts = PositionParts::default();
    for pin in std::mem::take(&mut record.topics) {
        parts.set(PartKind::TargetTopic, &pin.name.clone(), &pin_part(pin));
    }
    record.split = Some(SplitPosition { postgres, kafka: None, checksum: parts.checksum() });
    let mut records: Vec<_> = parts
        .take_unwritten()
        .filter_map(|(name, value)| Some((part_key(&key, &name), value?.to_vec())))
        .collect();
    records.push((key, record.encode_to_vec()));
    records
}
