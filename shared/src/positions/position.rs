//! Durable source positions from which shards resume.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::positions::lsn::Lsn;
use crate::positions::offset_map::OffsetMap;
use crate::positions::publication_mark::PublicationMark;
use crate::positions::table_position::TablePositions;
use crate::positions::topic_id::TopicId;
use crate::{TableOid, Xid};

/// The position of a PostgreSQL shard: everything before it is durable at the target.
///
/// The resume point is always a `Commit.end_lsn`; a `final_lsn` would deliver that transaction
/// again, and the header LSN of a row message means nothing for a restart
/// (docs/development/delivery.md).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PgPosition {
    /// `system_identifier` of the source cluster.
    pub system_id: u64,
    /// Timeline that `lsn` belongs to.
    pub timeline: u32,
    /// End of the last transaction that is wholly durable, or a keepalive position past it.
    pub lsn: Lsn,
    /// End of the last transaction that produced output. The WAL from here to `lsn` has no changes
    /// for the task. Equals `lsn` in positions from earlier releases, which did not record it.
    pub delivered: Lsn,
    /// Set while a transaction is partly durable.
    pub inside: Option<InTransaction>,
    /// Incremented when the source's history diverged and the user chose to continue.
    pub incarnation: u32,
    /// Fingerprint of the decoding settings. It must match to resume inside a transaction.
    pub fingerprint: u64,
    /// Ordinal of the next record of the task, counted from 1 over all restarts.
    pub next_ordinal: u64,
    /// Catalog state of the publications at the time of writing. Empty in positions from earlier
    /// releases.
    pub publications: Arc<Vec<PublicationMark>>,
    /// The slot's restart LSN as persisted by the server at the time of writing, or zero if
    /// unknown. A lower restart LSN on the same timeline indicates an older copy of the server.
    pub slot_restart: Lsn,
    /// The tables and their snapshots. `None` in positions from release 0.1.0.
    #[serde(skip)]
    pub tables: Option<Arc<TablePositions>>,
    /// The tables that have dead letters, for which `tables` has no warning yet. Each table maps to
    /// the reason for its first dead letter, if the reason was stored.
    #[serde(skip)]
    pub rejected_tables: BTreeMap<TableOid, Option<String>>,
    /// The highest `source.lsn` that `format.lsn: rising` has given a record, or 0.
    #[serde(skip)]
    pub last_version: u64,
}

/// The durable part of a transaction that is not finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct InTransaction {
    /// `Begin.final_lsn` of the transaction.
    pub final_lsn: Lsn,
    /// Transaction id.
    pub xid: Xid,
    /// One-based index of the last durable row message in the transaction.
    pub sequence: u64,
}

/// The position of a copy shard in every partition it has copied. All earlier records are durable
/// at the target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KafkaPosition {
    /// Topics of the source by name.
    pub topics: BTreeMap<String, TopicPosition>,
    /// Target records that the first claim marked for deletion and that may still exist.
    pub clearing: Vec<Clearing>,
    /// Source cluster ID, or `None` if it was not recorded or the brokers report none.
    #[serde(default)]
    pub cluster: Option<String>,
}

/// Positions in the partitions of one source topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TopicPosition {
    /// Topic ID, which is unknown before Kafka 2.8.
    pub id: TopicId,
    /// Target topic name, if recorded.
    #[serde(default)]
    pub target: Option<String>,
    /// Positions by partition number.
    pub partitions: BTreeMap<u32, PartitionPosition>,
    /// Partitions whose log was found not to continue from their position. Only a rewind clears
    /// this, because a truncated log can grow past the position again.
    #[serde(default)]
    pub diverged: BTreeSet<u32>,
    /// A time at which the partitions held no more than the position covers, in Unix milliseconds;
    /// 0 if unknown.
    #[serde(default)]
    pub complete_at_ms: i64,
    /// Whether compaction may have removed tombstones before they were copied.
    #[serde(default)]
    pub missed_tombstones: bool,
    /// A few points of each partition's offset map, including its first and its last. A partition
    /// that release 0.2.0 or earlier copied last has none.
    #[serde(skip)]
    pub maps: BTreeMap<u32, OffsetMap>,
}

/// The position in one source partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PartitionPosition {
    /// Offset of the next record to copy.
    pub next: i64,
    /// Leader epoch of the record at `next - 1`. `None` if that entry is not a data record or the
    /// brokers report no epoch.
    pub leader_epoch: Option<i32>,
}

/// Existing records in a target partition that the task deletes once before copying.
///
/// The first claim fixes the bound, so repeating the deletion never removes copied records.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Clearing {
    /// Target topic.
    pub topic: String,
    /// Partition number.
    pub partition: u32,
    /// Records below this offset are deleted.
    pub before: i64,
}

impl PartitionPosition {
    /// Advances to `later`, inheriting the leader epoch only if the offset is unchanged. A newer
    /// leader may have written the transaction markers after the record, and an offset past the end
    /// of the old epoch would be mistaken for log truncation.
    #[must_use]
    pub fn advanced_to(self, later: Self) -> Self {
        let inherited_epoch = if later.next == self.next { self.leader_epoch } else { None };
        Self { next: later.next, leader_epoch: later.leader_epoch.or(inherited_epoch) }
    }
}

impl KafkaPosition {
    /// Returns a partition's position, or `None` if it was never copied.
    #[must_use]
    pub fn of(&self, topic: &str, partition: u32) -> Option<PartitionPosition> {
        self.topics.get(topic)?.partitions.get(&partition).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_epoch_is_not_carried_past_its_record() {
        let at = |next, leader_epoch| PartitionPosition { next, leader_epoch };
        let record = at(100, Some(3));
        assert_eq!(record.advanced_to(at(100, None)), record, "the same offset keeps the epoch");
        assert_eq!(
            record.advanced_to(at(102, None)),
            at(102, None),
            "transaction markers have an unknown epoch"
        );
        assert_eq!(record.advanced_to(at(103, Some(5))), at(103, Some(5)));
        assert_eq!(record.advanced_to(at(100, Some(5))), at(100, Some(5)));
    }
}
