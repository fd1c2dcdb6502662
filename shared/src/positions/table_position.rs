//! The part of a CDC position that records which tables need a snapshot, and how far each has come.
//! Tables are identified by OID.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use crate::positions::lsn::Lsn;
use crate::positions::table_catalog::{
    Catalog, Changelog, ComparisonState, FormerColumns, PartitionOffsets, TableInTopic,
};
use crate::status::drift::{DriftCause, DriftClass, Repair};
use crate::{RestrictedSchemas, RestrictedTables, TableOid, TopicVerdict};

/// The state of a shard's tables. It is committed together with the records that it covers.
///
/// This is the stored form. A node changes it through `TableStates` of its core.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TablePositions {
    /// Every published table, with a hash of its name and topic. A table that is missing here, or
    /// has another hash, has just joined the task.
    pub known: Arc<BTreeMap<TableOid, u32>>,
    /// Joined tables whose changes may still be incomplete. The LSN is zero while transactions from
    /// before the publication may be open, and then the LSN past which the stream must reconnect.
    pub joining: BTreeMap<TableOid, Lsn>,
    /// Tables with rows that were never delivered.
    pub incomplete: BTreeSet<TableOid>,
    /// Tables whose snapshot is queued or running.
    pub pending: BTreeSet<TableOid>,
    /// The progress of those pending tables whose snapshot has begun.
    pub scans: BTreeMap<TableOid, TableScan>,
    /// ID of the last snapshot or repair request that was applied, so that each runs once.
    pub last_request: u64,
    /// What the task remembers about each table.
    pub catalog: Arc<Catalog>,
    /// The tables that the document restricts, under their present or a former name.
    pub restricted: Arc<RestrictedTables>,
    /// The schemas in which it can restrict tables, under their present or a former name.
    pub restricted_schemas: Arc<RestrictedSchemas>,
    /// Hashes of the most recent pairs of table name and topic under which records were written,
    /// but which no table uses any more. Oldest first.
    pub departed: Vec<u32>,
    /// For those of `departed` whose table had no key, its `truncate_offsets`. The next table with
    /// that name and topic takes them.
    pub departed_offsets: BTreeMap<u32, PartitionOffsets>,
    /// The decimal places of delivered `money` values. `None` for a task from release 0.2.0 or
    /// earlier, which delivers two.
    pub money_scale: Option<u32>,
    /// Why changes may have been left out, for which the tables have no warning yet.
    pub gap: Option<Gap>,
    /// For each pending outbox table, digests of the keys of the events that were streamed
    /// meanwhile.
    pub streamed_events: BTreeMap<TableOid, BTreeSet<u64>>,
    /// The rows whose last record lacks a TOASTed value, and which are still to be read.
    pub partial_rows: BTreeMap<TableOid, PartialRows>,
    /// The topics whose names do not tell which table they are for, each with a hash of the topic's
    /// name before any characters were replaced. An entry remains after its table has left the
    /// task.
    pub topic_origins: Arc<BTreeMap<String, u64>>,
    /// The latest tables that had records and have left the task, oldest first.
    pub former_tables: Vec<TableInTopic>,
    /// The columns of the latest tables that had hidden ones and have left the task, oldest first.
    pub former_columns: Vec<FormerColumns>,
    /// How many delete records were written for truncates, in the latest transaction whose
    /// truncates became deletes.
    pub truncate_deletes: TruncateDeletes,
}

/// What a transaction that is decoded again needs in order to continue its sequence numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct TruncateDeletes {
    /// The commit LSN of the transaction.
    pub final_lsn: Lsn,
    /// The number of deletes.
    pub count: u64,
}

impl TablePositions {
    /// Returns the tables whose catalog entry, snapshot or partial rows differ from those in
    /// `other`.
    #[must_use]
    pub fn differing_tables(&self, other: &Self) -> BTreeSet<TableOid> {
        let mut tables = BTreeSet::new();
        if !Arc::ptr_eq(&self.catalog, &other.catalog) {
            tables.extend(differing_keys(&self.catalog, &other.catalog));
        }
        tables.extend(differing_keys(&self.joining, &other.joining));
        tables.extend(differing_keys(&self.scans, &other.scans));
        tables.extend(differing_keys(&self.partial_rows, &other.partial_rows));
        tables.extend(self.pending.symmetric_difference(&other.pending));
        tables.extend(self.incomplete.symmetric_difference(&other.incomplete));
        tables
    }

    /// Whether a table has no records yet, and a snapshot is going to deliver all its rows.
    #[must_use]
    pub fn is_unread(&self, table: TableOid) -> bool {
        self.pending.contains(&table) && !self.has_records(table)
    }

    /// Returns how far the delivery of a table's existing rows has come.
    #[must_use]
    pub fn snapshot_phase(&self, table: TableOid) -> SnapshotPhase {
        if self.joining.contains_key(&table) {
            SnapshotPhase::Joining
        } else if self.pending.contains(&table) {
            SnapshotPhase::Pending
        } else if self.incomplete.contains(&table) {
            SnapshotPhase::Incomplete
        } else {
            SnapshotPhase::Complete
        }
    }

    /// Returns the running or the last repair of a table.
    #[must_use]
    pub fn repair(&self, table: TableOid) -> Option<&Repair> {
        self.catalog.get(&table)?.repair.as_ref()
    }

    /// Returns the phase of a table's running or last repair.
    #[must_use]
    pub fn repair_phase(&self, table: TableOid) -> RepairPhase {
        match self.repair(table) {
            Some(Repair { running: true, .. }) => RepairPhase::Running,
            Some(Repair { failure: Some(_), .. }) => RepairPhase::Failed,
            _ => RepairPhase::Idle,
        }
    }

    /// Returns the state of a table's changelog, if it has one.
    #[must_use]
    pub fn changelog(&self, table: TableOid) -> Option<Changelog> {
        self.catalog.get(&table)?.changelog
    }

    /// Returns the state of a table's comparisons.
    #[must_use]
    pub fn comparison(&self, table: TableOid) -> Option<&ComparisonState> {
        self.catalog.get(&table)?.comparison.as_ref()
    }

    /// Returns the last verdict on a table's topic.
    #[must_use]
    pub fn verdict(&self, table: TableOid) -> Option<&TopicVerdict> {
        self.comparison(table)?.verdict.as_ref()
    }

    /// Whether a table has a warning that explains a difference from its topic.
    #[must_use]
    pub fn explains_difference(&self, table: TableOid) -> bool {
        self.drift(table)
            .any(|cause| cause != DriftCause::Unexplained && cause.implies_difference())
    }

    /// Returns the offsets of a table's last truncate, or no offsets if a warning may concern
    /// records before that truncate.
    #[must_use]
    pub fn offsets_after_truncate(&self, table: TableOid) -> PartitionOffsets {
        let concerns_earlier_records = self
            .drift(table)
            .any(|cause| cause != DriftCause::Rewritten && cause.class() == DriftClass::MayDiffer);
        match self.catalog.get(&table) {
            Some(entry) if !concerns_earlier_records => entry.truncate_offsets.clone(),
            _ => PartitionOffsets::new(),
        }
    }

    /// Whether a table has no snapshot, repair or warning that would explain a difference from its
    /// topic.
    #[must_use]
    pub fn is_settled(&self, table: TableOid) -> bool {
        self.catalog.contains_key(&table)
            && self.snapshot_phase(table) == SnapshotPhase::Complete
            && self.repair_phase(table) != RepairPhase::Running
            && !self.explains_difference(table)
    }

    /// Whether changes to a table's unread rows get no record of their own, because its snapshot
    /// delivers their result.
    #[must_use]
    pub fn is_folding(&self, table: TableOid) -> bool {
        self.changelog(table).is_some_and(|changelog| changelog.is_folding)
    }

    /// Whether a table's changes get no records, because its changelog is being repaired.
    #[must_use]
    pub fn is_withheld(&self, table: TableOid) -> bool {
        self.has_drift(table, DriftCause::ChangesWithheld)
    }

    /// Whether the topic may have records of a table.
    #[must_use]
    pub fn has_records(&self, table: TableOid) -> bool {
        self.catalog.get(&table).is_some_and(|entry| entry.has_records)
    }

    /// Returns the name under which a table was last published.
    #[must_use]
    pub fn published_name(&self, table: TableOid) -> Option<&String> {
        Some(&self.catalog.get(&table)?.published_as.as_ref()?.table)
    }

    /// Whether a table has a warning with this cause.
    #[must_use]
    pub fn has_drift(&self, table: TableOid, cause: DriftCause) -> bool {
        self.drift(table).any(|other| other == cause)
    }

    /// Returns the causes of a table's warnings.
    pub fn drift(&self, table: TableOid) -> impl Iterator<Item = DriftCause> {
        self.catalog
            .get(&table)
            .into_iter()
            .flat_map(|entry| &entry.drift)
            .map(|warning| warning.cause)
    }
}

/// Returns the tables that only one of two maps has, or for which they have different values.
pub fn differing_keys<'a, T: PartialEq>(
    one: &'a BTreeMap<TableOid, T>,
    other: &'a BTreeMap<TableOid, T>,
) -> impl Iterator<Item = TableOid> {
    let changed = one.iter().filter(|(table, value)| other.get(table) != Some(value));
    let added = other.keys().filter(|table| !one.contains_key(table));
    changed.map(|(table, _)| table).chain(added).copied()
}

/// How far the delivery of a table's existing rows has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotPhase {
    /// The stream may still lack changes of the table, so it cannot be read yet.
    Joining,
    /// The table's snapshot is queued or running.
    Pending,
    /// The table has rows that were never delivered.
    Incomplete,
    /// Nothing is left to read.
    Complete,
}

/// The phase of a table's repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairPhase {
    /// The table has had no repair, or its last repair succeeded.
    Idle,
    /// A repair is queued or running.
    Running,
    /// The last repair failed, and the table has had no new warning since.
    Failed,
}

/// Why a stream does not continue where it stopped. A later variant includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Gap {
    /// A rewind, after which the tables get a warning.
    Rewind,
    /// A recovery, after which the tables get a warning and are repaired.
    Recovery,
    /// A recovery on another database, which may be the wrong one.
    OtherDatabase,
}

/// The keys of one table's rows whose last record lacks a TOASTed value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PartialRows {
    /// The columns of the replica identity.
    pub columns: Vec<String>,
    /// The values of those columns in each row.
    pub keys: BTreeSet<RowKey>,
}

/// The progress of one table's snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TableScan {
    /// What is being read.
    pub range: ScanRange,
    /// The key of the last row read, or `None` before the first.
    pub cursor: Option<RowKey>,
    /// Whether every range of the table has been read.
    pub scanned: bool,
    /// Keys that a change introduced without all their values. These rows are read separately.
    pub reread: BTreeSet<RowKey>,
    /// Number of rows read.
    pub rows: u64,
    /// The heap pages before this one have been checked against the index.
    pub checked_pages: u64,
}

impl TableScan {
    /// The value of `checked_pages` once the check is complete.
    pub const CHECKED: u64 = u64::MAX;
}

/// The rows that a scan reads, and their order. A cursor is valid only within its range.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ScanRange {
    /// The table or, for a partitioned table without a key, one of its partitions.
    pub relation: TableOid,
    /// A hash of everything that determines the order: the key's definition, or the relation's
    /// file.
    pub order: u32,
    /// The table or its first partition, whose file reveals a rewrite. It is 0 if unknown.
    pub file_of: TableOid,
    /// The `relfilenode` of that relation.
    pub file: u32,
    /// The key columns. Empty for a table without a key, which is read in `ctid` order.
    pub key: Vec<String>,
    /// The largest key when the scan began, or `None` if there were no rows.
    pub upper: Option<RowKey>,
}

/// The values of a row's key columns, as the server prints them. Only the server can order keys:
/// `Ord` exists for use in sets. `Debug` hides the values.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RowKey(pub Vec<Vec<u8>>);

impl RowKey {
    /// Approximate size in a position record, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        // In protobuf, each value and the key itself have about two bytes of tag and length.
        self.0.iter().map(|value| value.len() + 2).sum::<usize>() + 2
    }
}

impl fmt::Debug for RowKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RowKey(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_has_no_key_values() {
        let scan = TableScan { cursor: Some(RowKey(vec![vec![201, 202]])), ..TableScan::default() };
        assert!(!format!("{scan:?}").contains("201"), "{scan:?}");
    }
}
