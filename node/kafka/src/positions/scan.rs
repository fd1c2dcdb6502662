//! Finds the last position record of every shard, including deleted shards and those of other
//! clusters.

use std::collections::BTreeMap;
use std::thread;
use std::time::Instant;

use prost::Message;
use tidewire_proto::convert::ConvertError;
use tidewire_proto::position::v1::PositionRecord;
use tidewire_shared::{Fault, FaultKind};

use super::read::{PositionsLog, client};
use super::{PartsCollector, PositionParts, PositionsTopic, TOPIC};
use crate::config::IsolationLevel;
use crate::topics::{KafkaAdmin, OffsetSpec};

/// Partitions read concurrently. Each prefetches up to 16 MiB.
const CONCURRENT_PARTITIONS: usize = 16;

/// The last value written under one key of the positions topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScannedPosition {
    /// `CLUSTER/TASK/SHARD`.
    pub key: String,
    /// The partition that holds the key.
    pub partition: u32,
    /// The encoded record.
    pub value: Vec<u8>,
    /// Its parts, if it is a split position.
    pub parts: PositionParts,
    /// Whether a tombstone follows the value. Compaction eventually removes both.
    pub deleted: bool,
}

impl ScannedPosition {
    /// Decodes the value as a position record, and joins it with its parts.
    ///
    /// # Errors
    ///
    /// If the record or one of its parts cannot be decoded.
    pub fn record(&self) -> Result<PositionRecord, ConvertError> {
        let record = PositionRecord::decode(self.value.as_slice())
            .map_err(|error| ConvertError::new("position record", error.to_string()))?;
        self.parts.join(record)
    }

    /// Like [`Self::record`], for a search among all shards. Returns `None` for a deleted position
    /// that cannot be read, because compaction removes its parts one by one.
    ///
    /// # Errors
    ///
    /// If any other position cannot be read. It may be the one that the search is for.
    pub fn readable_record(&self) -> Result<Option<PositionRecord>, Fault> {
        match self.record() {
            Ok(record) => Ok(Some(record)),
            Err(_) if self.deleted => Ok(None),
            Err(error) => {
                let object = format!("position record {}", self.key);
                let message =
                    format!("cannot be read, so its task and topics are unknown: {error}");
                Err(Fault::new(FaultKind::TargetState, object, message)
                    .remedy("if no task runs under this key, write a tombstone for it"))
            }
        }
    }
}

impl PositionsTopic {
    /// Reads `partitions` up to their high watermarks. [`IsolationLevel::Committed`] waits for open
    /// transactions to end; [`IsolationLevel::Uncommitted`] does not, but may return aborted
    /// records.
    ///
    /// # Errors
    ///
    /// When a partition cannot be read to its end before `deadline`.
    pub fn scan(
        &self,
        partitions: &[u32],
        isolation: IsolationLevel,
        deadline: Instant,
    ) -> Result<Vec<ScannedPosition>, Fault> {
        let client = &client(&self.settings, isolation)?;

        // Wait for the partition leaders. If another task has just created the topic, a busy broker
        // can take many seconds to become a leader.
        let topics = KafkaAdmin::new(&self.settings)?.waiting_for_leaders();
        let requested: Vec<_> = partitions.iter().map(|partition| (TOPIC, *partition)).collect();
        let offsets = |at| -> Result<Vec<i64>, Fault> {
            let remaining = deadline.saturating_duration_since(Instant::now());
            topics.offsets(&requested, at, remaining)?.into_iter().collect()
        };
        let starts = offsets(OffsetSpec::Earliest)?;
        let ends = offsets(OffsetSpec::Latest(IsolationLevel::Uncommitted))?;

        let mut logs = Vec::new();
        for ((&partition, start), end) in partitions.iter().zip(starts).zip(ends) {
            if start < end {
                let native_partition = i32::try_from(partition).unwrap_or(i32::MAX);
                logs.push((PositionsLog { client, partition, native_partition }, start, end));
            }
        }

        let mut scanned = Vec::new();
        for chunk in logs.chunks(CONCURRENT_PARTITIONS) {
            let results: Vec<_> = thread::scope(|scope| {
                let readers: Vec<_> = chunk
                    .iter()
                    .map(|(log, start, end)| {
                        scope.spawn(move || last_values(log, *start, *end, deadline))
                    })
                    .collect();
                readers.into_iter().map(thread::ScopedJoinHandle::join).collect()
            });
            for result in results {
                let Ok(positions) = result else {
                    return Err(Fault::new(FaultKind::Internal, "position scan", "panicked"));
                };
                scanned.extend(positions?);
            }
        }
        Ok(scanned)
    }
}

/// Returns the last value of each key between two offsets. A tombstone only marks the value as
/// deleted.
fn last_values(
    log: &PositionsLog<'_>,
    start: i64,
    end: i64,
    deadline: Instant,
) -> Result<Vec<ScannedPosition>, Fault> {
    let mut last = BTreeMap::new();
    let mut collector = PartsCollector::default();
    log.read_to(start, end, deadline, |_, key, value| {
        let key = String::from_utf8_lossy(key).into_owned();
        collector.accept(&key, value);
        if let Some(value) = value {
            last.insert(key, (value.to_vec(), false));
        } else if let Some((_, deleted)) = last.get_mut(&key) {
            *deleted = true;
        }
        Ok(())
    })?;
    let scanned = last.into_iter().map(|(key, (value, deleted))| ScannedPosition {
        parts: std::mem::take(collector.parts_of(&key)),
        key,
        partition: log.partition,
        value,
        deleted,
    });
    Ok(scanned.collect())
}
