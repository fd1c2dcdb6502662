//! Checks that each position record of a shard continues the previous one.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use tidewire_shared::{KafkaPosition, Lsn, PgPosition, WallTime};

/// The parts of a position record that a drill verifies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardPosition {
    /// The record's serial.
    pub serial: u64,
    /// The writer's epoch.
    pub epoch: u64,
    /// Whether the record takes over the shard.
    pub claim: bool,
    /// Write time by the clock that also stamped the records before it.
    pub written_at: WallTime,
    /// How much of the source is delivered.
    pub source: SourcePoint,
}

/// A point in a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SourcePoint {
    /// A point in the WAL.
    Postgres {
        /// The end of the last complete transaction, and the delivered rows of the next one.
        wal: (Lsn, u64),
        /// Ordinal of the next record.
        next_ordinal: u64,
    },
    /// The next offset by topic and partition.
    Kafka(BTreeMap<(String, u32), i64>),
}

impl From<PgPosition> for SourcePoint {
    fn from(position: PgPosition) -> Self {
        let rows = position.inside.map_or(0, |inside| inside.sequence);
        Self::Postgres { wal: (position.lsn, rows), next_ordinal: position.next_ordinal }
    }
}

impl From<KafkaPosition> for SourcePoint {
    fn from(position: KafkaPosition) -> Self {
        let offsets = position.topics.iter().flat_map(|(name, topic)| {
            topic.partitions.iter().map(|(partition, at)| ((name.clone(), *partition), at.next))
        });
        Self::Kafka(offsets.collect())
    }
}

impl SourcePoint {
    /// Returns the next offset of a source partition.
    #[must_use]
    pub fn offset(&self, partition: &(String, u32)) -> Option<i64> {
        match self {
            Self::Postgres { .. } => None,
            Self::Kafka(offsets) => offsets.get(partition).copied(),
        }
    }

    pub(super) fn next_ordinal(&self) -> u64 {
        match self {
            Self::Postgres { next_ordinal, .. } => *next_ordinal,
            Self::Kafka(_) => 0,
        }
    }

    /// Returns whether any coordinate that both points have has moved in `direction`. Points in
    /// different kinds of source count as moved, so that they break the chain.
    fn has_moved(&self, direction: Ordering, previous: &Self) -> bool {
        match (self, previous) {
            (Self::Postgres { wal, next_ordinal }, Self::Postgres { wal: from, .. }) => {
                [wal.cmp(from), next_ordinal.cmp(&previous.next_ordinal())].contains(&direction)
            }
            (Self::Kafka(offsets), Self::Kafka(from)) => offsets
                .iter()
                .any(|(key, next)| from.get(key).is_some_and(|from| next.cmp(from) == direction)),
            _ => true,
        }
    }
}

/// The committed position records of one shard, in order.
#[derive(Clone, Debug)]
pub struct PositionChain {
    /// The latest record.
    pub last: ShardPosition,
    /// Number of records seen.
    pub length: u64,
    /// Describes the first record that broke the chain.
    pub error: Option<String>,
}

impl PositionChain {
    /// Starts a chain at `first`.
    #[must_use]
    pub fn new(first: ShardPosition) -> Self {
        Self { last: first, length: 1, error: None }
    }

    /// Appends the next record.
    pub fn push(&mut self, next: ShardPosition) {
        if let Some(problem) = discontinuity(&self.last, &next) {
            let from = &self.last;
            let to = &next;
            self.error.get_or_insert_with(|| {
                format!(
                    "serial {} (epoch {}) follows serial {} (epoch {}): {problem}",
                    to.serial, to.epoch, from.serial, from.epoch
                )
            });
        }
        self.last = next;
        self.length += 1;
    }
}

/// Returns why `next` does not continue `last`, or `None` if it does.
fn discontinuity(last: &ShardPosition, next: &ShardPosition) -> Option<&'static str> {
    let moved = |direction| next.source.has_moved(direction, &last.source);
    if next.epoch < last.epoch {
        Some("a former owner committed after it was fenced")
    } else if next.serial <= last.serial {
        Some("a position is repeated")
    } else if next.serial - last.serial > 1 {
        Some("a position is missing")
    } else if next.epoch > last.epoch && !next.claim {
        Some("the new owner wrote without a claim")
    } else if moved(Ordering::Less) {
        Some("the source position moved back, which repeats data")
    } else if next.claim && moved(Ordering::Greater) {
        Some("the claim is ahead of the last delivered position, which skips data")
    } else {
        None
    }
}
