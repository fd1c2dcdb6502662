//! Decides how a consumer of a task's topics recognizes that two records concern the same row.

use tidewire_shared::documents::spec::{Format, FormatKind, KeyChange, PartitionPolicy, RecordKey};

/// What makes a record replace an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowIdentity {
    /// The partition and the bytes of the record key, as in Kafka's compaction.
    Address,
    /// The partition and the values of the key columns. An update can change a key without a
    /// delete, or records have no keys, so consumers must read the rows.
    ColumnsInPartition,
    /// The values of the key columns. An update can also move a row to another partition.
    Columns,
}

impl RowIdentity {
    /// Returns the identity that follows from a task's settings. `has_partition_by` is whether any
    /// table of the topic has `partitionBy` columns.
    #[must_use]
    pub fn of(
        format: &Format,
        partition: PartitionPolicy,
        key_change: KeyChange,
        has_partition_by: bool,
    ) -> Self {
        let splits_key_changes = match partition {
            _ if format.kind == FormatKind::DebeziumJson => true,
            PartitionPolicy::ByRecordKey => true,
            PartitionPolicy::ByPrimaryKey => !has_partition_by,
            PartitionPolicy::ByTable | PartitionPolicy::AllToPartition0 => false,
        };
        match key_change {
            KeyChange::Keep => Self::Columns,
            KeyChange::Split if splits_key_changes && format.key == RecordKey::Json => {
                Self::Address
            }
            KeyChange::Split => Self::ColumnsInPartition,
        }
    }
}
