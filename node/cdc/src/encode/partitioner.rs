//! Assigns records to partitions, and detects updates that change a row's partitioning columns or
//! key.

use tidewire_shared::documents::spec::{PartitionPolicy, RecordKey};

use crate::stream::batch::RowImage;
use crate::tables::relation::Relation;
use crate::values::change::{ColumnValue, OldRow};
use crate::values::hash::{self, JavaHash};

/// The index of a key or partitioning column that the server did not send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MissingColumn(pub(crate) usize);

/// A task's partitioning and record key settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Partitioner {
    pub(crate) policy: PartitionPolicy,
    pub(crate) record_key: RecordKey,
    /// Whether a change of record key splits an update, regardless of the partitioning policy.
    pub(crate) key_splits: bool,
}

impl Partitioner {
    /// Returns the partition for the row `image`. `table_hash` is the hash of
    /// `database.schema.table`, and `partitions` must be positive.
    #[inline]
    pub(crate) fn partition(
        self,
        relation: &Relation,
        table_hash: i32,
        image: RowImage<'_>,
        record_key: Option<&[u8]>,
        partitions: i32,
    ) -> Result<i32, MissingColumn> {
        match (self.policy, record_key) {
            (PartitionPolicy::AllToPartition0, _) => Ok(0),
            (PartitionPolicy::ByPrimaryKey, _) if relation.partition_columns.is_empty() => Ok(0),
            (PartitionPolicy::ByPrimaryKey, _) => {
                let hash = values_hash(&relation.partition_columns, image)?;
                Ok(hash::of_java_hash(hash, partitions))
            }
            (PartitionPolicy::ByRecordKey, Some(key)) => Ok(hash::of_record_key(key, partitions)),
            (PartitionPolicy::ByTable, _) | (PartitionPolicy::ByRecordKey, None) => {
                Ok(hash::of_java_hash(table_hash, partitions))
            }
        }
    }

    /// Returns the table's partition if the policy always uses one partition per table. Key-based
    /// policies return `None` even for a keyless table, because it may have had a key earlier.
    pub(crate) fn fixed_partition(self, table_hash: i32, partitions: i32) -> Option<i32> {
        match self.policy {
            PartitionPolicy::AllToPartition0 => Some(0),
            PartitionPolicy::ByTable => Some(hash::of_java_hash(table_hash, partitions)),
            PartitionPolicy::ByPrimaryKey | PartitionPolicy::ByRecordKey => None,
        }
    }

    /// Whether any change of the key or the partitioning columns splits an update.
    pub(crate) fn may_split(self) -> bool {
        let is_keyed = self.record_key == RecordKey::Json;
        self.policy == PartitionPolicy::ByPrimaryKey
            || (is_keyed && (self.key_splits || self.policy == PartitionPolicy::ByRecordKey))
    }

    /// The columns whose change splits an update.
    fn columns(self, relation: &Relation) -> impl Iterator<Item = &usize> {
        let partition: &[usize] = match (self.policy, self.record_key) {
            (PartitionPolicy::ByPrimaryKey, _) => &relation.partition_columns,
            (PartitionPolicy::ByRecordKey, RecordKey::Json) => &relation.key,
            _ => &[],
        };
        let key: &[usize] = match self.record_key {
            RecordKey::Json if self.key_splits => &relation.key,
            _ => &[],
        };
        partition.iter().chain(key)
    }

    /// Whether an update changed the partitioning columns or, if `key_splits` is set, the record
    /// key.
    #[inline]
    pub(crate) fn splits_update(
        self,
        relation: &Relation,
        old_row: OldRow,
        old: RowImage<'_>,
        new: RowImage<'_>,
    ) -> Result<bool, MissingColumn> {
        if relation.is_rekeyed() {
            if old_row == OldRow::Absent {
                return Ok(false);
            }
            // Like Debezium, this takes a column that a partial old row lacks for NULL.
            let differs =
                self.columns(relation).any(|index| match (old.value(*index), new.value(*index)) {
                    (_, ColumnValue::Missing) | (ColumnValue::Missing, ColumnValue::Null) => false,
                    (old, new) => old != new,
                });
            return Ok(differs);
        }

        for index in self.columns(relation) {
            let not_sent = Err(MissingColumn(*index));
            if old_row == OldRow::Absent {
                // No old row means that the replica identity is unchanged. Other columns may have
                // changed.
                match relation.columns.get(*index) {
                    Some(column) if column.in_identity => continue,
                    _ => return not_sent,
                }
            }
            match (old.value(*index), new.value(*index)) {
                (ColumnValue::Missing, _) | (_, ColumnValue::Missing) => return not_sent,
                (old, new) if old != new => return Ok(true),
                _ => {}
            }
        }
        Ok(false)
    }

    /// Fails when a column of the record key was not sent.
    #[inline]
    pub(crate) fn check_key(
        self,
        relation: &Relation,
        image: RowImage<'_>,
    ) -> Result<(), MissingColumn> {
        match relation.key.iter().find(|index| image.value(**index) == ColumnValue::Missing) {
            Some(index) if self.record_key == RecordKey::Json && !relation.is_rekeyed() => {
                Err(MissingColumn(*index))
            }
            _ => Ok(()),
        }
    }
}

/// Hashes the values joined by U+001F, treating NULL as an empty string.
fn values_hash(columns: &[usize], image: RowImage<'_>) -> Result<i32, MissingColumn> {
    let mut hash = JavaHash::default();
    for (position, index) in columns.iter().enumerate() {
        if position > 0 {
            hash.separator();
        }
        match image.value(*index) {
            ColumnValue::Text(text) => hash.text(text),
            ColumnValue::Null => {}
            ColumnValue::Missing => return Err(MissingColumn(*index)),
        }
    }
    Ok(hash.value())
}

/// Hashes the available key values to identify a row in errors.
pub(crate) fn key_hash(relation: &Relation, image: RowImage<'_>) -> i32 {
    let mut hash = JavaHash::default();
    for (position, index) in relation.key.iter().enumerate() {
        if position > 0 {
            hash.separator();
        }
        if let ColumnValue::Text(text) = image.value(*index) {
            hash.text(text);
        }
    }
    hash.value()
}
