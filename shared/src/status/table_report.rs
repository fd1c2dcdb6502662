//! The state of each table of a CDC task, and requests for snapshots of tables.

use serde::{Deserialize, Serialize};

use crate::errors::fault::Fault;
use crate::status::drift::{Drift, Repair};
use crate::status::verdict::TopicVerdict;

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
    /// The table cannot be published or has left the task, and the document accepts that.
    LeftOut,
}

impl TableState {
    /// All states.
    pub const ALL: [Self; 4] = [Self::Waiting, Self::Snapshotting, Self::Streaming, Self::LeftOut];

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
    /// The name, as [`TableName`](crate::documents::spec::TableName) displays it.
    pub name: String,
    /// What the task is doing with the table.
    pub state: TableState,
    /// Whether the table is in the publication.
    pub published: bool,
    /// Why the table cannot be published or read right now.
    pub fault: Option<Fault>,
    /// The table joined with rows that were not delivered, or its snapshot was cancelled.
    pub incomplete: bool,
    /// The progress of the table's queued or running snapshot. Also set for an unpublished table
    /// that will get a snapshot.
    pub snapshot: Option<SnapshotProgress>,
    /// Why the topic may not match the table.
    pub drift: Vec<Drift>,
    /// Whether the task can repair the table.
    pub repairable: bool,
    /// The running or the last repair.
    pub repair: Option<Repair>,
    /// What the running repair is doing, for display.
    pub repair_activity: String,
    /// The target topic, with `{route}` for an outbox table. Empty until the table is published.
    pub topic: String,
    /// The counts of the table's delivered changes. `None` until the shard adds them.
    pub activity: Option<TableActivity>,
    /// Whether its records are not a valid changelog, even if that warning was dismissed.
    pub has_broken_changelog: bool,
    /// Whether the task is going to repair the table without a request.
    pub will_be_repaired: bool,
    /// The results of the table's scheduled comparisons. `None` if the task has no such schedule.
    pub comparison: Option<ComparisonStatus>,
    /// Whether the topic is known to be right. `None` if the table is not published.
    pub verdict: Option<TopicVerdict>,
}

/// What the scheduled comparisons of a table with its topic have shown. A difference is a
/// [`Drift`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComparisonStatus {
    /// When the topic was last found to match the table, in Unix milliseconds.
    pub matched_at_ms: Option<i64>,
    /// Why the last attempt could not compare the table with its topic, as a sentence without a
    /// full stop.
    pub obstacle: Option<String>,
    /// Whether a comparison is running.
    pub is_running: bool,
}

/// The delivered changes of one table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableActivity {
    /// Inserted rows and the rows of snapshots.
    pub inserts: u64,
    /// Updated rows.
    pub updates: u64,
    /// Deleted rows.
    pub deletes: u64,
    /// Source commit time of the last streamed change in Unix milliseconds, or 0.
    pub last_change_ms: i64,
}

impl std::ops::AddAssign for TableActivity {
    #[inline]
    fn add_assign(&mut self, other: Self) {
        self.inserts += other.inserts;
        self.updates += other.updates;
        self.deletes += other.deletes;
        self.last_change_ms = self.last_change_ms.max(other.last_change_ms);
    }
}

impl TableReport {
    /// Returns the report of a published, streaming table without errors, warnings or a snapshot.
    #[must_use]
    pub fn streaming(oid: u32, name: String) -> Self {
        Self {
            oid,
            name,
            state: TableState::Streaming,
            published: true,
            fault: None,
            incomplete: false,
            snapshot: None,
            drift: Vec::new(),
            repairable: false,
            repair: None,
            repair_activity: String::new(),
            topic: String::new(),
            activity: None,
            has_broken_changelog: false,
            will_be_repaired: false,
            comparison: None,
            verdict: None,
        }
    }

    /// Whether the table is listed only because a topic still has its rows.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.state == TableState::LeftOut && self.oid == crate::TableOid::INVALID.0
    }

    /// Whether the table has something that a dismissal removes or accepts.
    #[must_use]
    pub fn is_dismissible(&self) -> bool {
        !self.drift.is_empty() || self.verdict.as_ref().is_some_and(TopicVerdict::is_problem)
    }

    /// Whether a repair is queued or running.
    #[must_use]
    pub fn is_being_repaired(&self) -> bool {
        self.repair.as_ref().is_some_and(|repair| repair.running)
    }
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

/// An operator's request to start or cancel snapshots or repairs. Stored with bincode, so it cannot
/// change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotRequest {
    /// Greater than the ID of every earlier request for the task.
    pub id: u64,
    /// OIDs of the tables. Empty selects all.
    pub tables: Vec<u32>,
    /// Whether to cancel the snapshots or repairs instead of starting them. Cancelling a repair
    /// dismisses the warnings.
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
