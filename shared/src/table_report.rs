//! The state of each table of a CDC task, and requests for snapshots of tables.

use serde::{Deserialize, Serialize};

use crate::fault::Fault;

/// What a task is doing with a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum TableState {
    /// The table is not published yet, cannot be read, or its snapshot is queued.
    Waiting,
    /// Existing rows are being delivered, along with changes.
    Snapshotting,
    /// Changes are being delivered.
    Streaming,
}

impl TableState {
    /// All states.
    pub const ALL: [Self; 3] = [Self::Waiting, Self::Snapshotting, Self::Streaming];

    /// Returns the name used in JSON output and metric labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The status of one table, as reported by the shard's owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableReport {
    /// The table's OID in the source database.
    pub oid: u32,
    /// The name, as [`TableName`](crate::spec::TableName) displays it.
    pub name: String,
    /// What the task is doing with the table.
    pub state: TableState,
    /// Whether the table is in the publication.
    pub published: bool,
    /// Why the table cannot be published or read right now.
    pub fault: Option<Fault>,
    /// The table joined with rows that were not delivered, or its snapshot was cancelled.
    pub incomplete: bool,
    /// Set while a snapshot is queued or running, also for an unpublished table that will get one.
    pub snapshot: Option<SnapshotProgress>,
}

/// The progress of one table's snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotProgress {
    /// Rows read so far.
    pub rows: u64,
    /// Estimated number of rows in the table, if known.
    pub estimated_rows: Option<u64>,
    /// Estimated milliseconds until the snapshot is complete, if known.
    pub remaining_ms: Option<u64>,
}

impl SnapshotProgress {
    /// Returns the percentage done, or `None` without an estimate. It is at most 99, because the
    /// estimate may be too low and a finished snapshot has no progress.
    #[must_use]
    pub fn percent(&self) -> Option<u8> {
        let percent = u128::from(self.rows) * 100 / u128::from(self.estimated_rows?.max(1));
        Some(u8::try_from(percent).unwrap_or(u8::MAX).min(99))
    }
}

/// An operator's request to start or cancel snapshots. Stored with bincode, so it cannot change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotRequest {
    /// Greater than the ID of every earlier request for the task.
    pub id: u64,
    /// OIDs of the tables. Empty selects all.
    pub tables: Vec<u32>,
    /// Whether to cancel the snapshots instead of starting them.
    pub cancel: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percent_stays_below_100() {
        let percent = |rows, estimated_rows| {
            SnapshotProgress { rows, estimated_rows, remaining_ms: None }.percent()
        };
        assert_eq!(percent(5, None), None);
        assert_eq!(percent(0, Some(0)), Some(0));
        assert_eq!(percent(250, Some(1000)), Some(25));
        assert_eq!(percent(1000, Some(1000)), Some(99));
        assert_eq!(percent(u64::MAX, Some(1)), Some(99));
    }
}
